//! A small blocking client for RESP2 and RESP3 over TCP or TLS.
//!
//! Every read has a deadline, so a hung server fails a test instead of stalling it. The client knows no specific
//! commands.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustls::ClientConnection;

use crate::reply::{DecodeError, Reply, encode_command};

/// How long a reply may take before the test fails.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(90);

/// One connection.
pub struct Client {
    stream: TcpStream,
    tls: Option<Box<ClientConnection>>,
    address: SocketAddr,
    /// Received bytes. Those before `read_at` have been consumed.
    buffer: Vec<u8>,
    read_at: usize,
    timeout: Duration,
}

impl Client {
    /// Connects to a server.
    ///
    /// # Errors
    /// Fails if no server is listening at `address`.
    pub fn connect(address: SocketAddr) -> Result<Client> {
        let stream = TcpStream::connect(address).with_context(|| format!("connecting to {address}"))?;
        Client::over(stream, address)
    }

    /// Connects to a server that may be unreachable, waiting at most `wait`.
    ///
    /// # Errors
    /// Fails if no server is listening at `address` or the attempt times out.
    pub fn connect_within(address: SocketAddr, wait: Duration) -> Result<Client> {
        let stream =
            TcpStream::connect_timeout(&address, wait).with_context(|| format!("connecting to {address}"))?;
        Client::over(stream, address)
    }

    fn over(stream: TcpStream, address: SocketAddr) -> Result<Client> {
        stream.set_nodelay(true)?;
        Ok(Client {
            stream,
            tls: None,
            address,
            buffer: Vec::new(),
            read_at: 0,
            timeout: REPLY_TIMEOUT,
        })
    }

    /// Uses TLS from now on, and accepts any certificate. The handshake takes place with the first command.
    ///
    /// # Errors
    /// Fails if the TLS library cannot be set up.
    pub fn start_tls(&mut self) -> Result<()> {
        let config = crate::tls::client_config(rustls::crypto::aws_lc_rs::default_provider())?;
        self.tls = Some(Box::new(ClientConnection::new(
            Arc::new(config),
            self.address.ip().into(),
        )?));
        Ok(self.stream.set_read_timeout(Some(self.timeout))?)
    }

    /// Continues the TLS handshake, if there is one. Returns `false` if the server is silent for `wait` before it ends.
    ///
    /// # Errors
    /// Fails on a broken connection or a failed handshake.
    pub fn handshake_within(&mut self, wait: Duration) -> Result<bool> {
        let Some(tls) = self.tls.as_mut().filter(|tls| tls.is_handshaking()) else {
            return Ok(true);
        };
        self.stream.set_read_timeout(Some(wait))?;
        match tls.complete_io(&mut self.stream) {
            Ok(_) => Ok(!tls.is_handshaking()),
            Err(error) if is_temporary(&error) => Ok(false),
            Err(error) => Err(error).with_context(|| format!("TLS handshake with {}", self.address)),
        }
    }

    /// Returns the server's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes how long [`Client::receive`] waits.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sends one command and waits for its reply. An error reply is returned as `Ok`.
    ///
    /// # Errors
    /// Fails on a broken connection, a timeout or a malformed reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Reply> {
        self.send(args)?;
        self.receive()
    }

    /// Splits a command line with [`crate::words::split`], sends it and waits for the reply.
    ///
    /// # Errors
    /// Fails if [`Client::call`] fails.
    pub fn command(&mut self, line: &str) -> Result<Reply> {
        self.call(&crate::words::split(line)?)
            .with_context(|| line.to_owned())
    }

    /// Sends one command and returns its reply as text.
    ///
    /// # Errors
    /// Fails if [`Client::call`] fails or the reply is not text.
    pub fn text(&mut self, words: &[&str]) -> Result<String> {
        let reply = self.call(words)?;
        let text = reply.text().map(str::to_owned);
        text.with_context(|| format!("{words:?}: {reply:?}"))
    }

    /// Sends one command without waiting for the reply.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<()> {
        let mut bytes = Vec::new();
        encode_command(args, &mut bytes);
        self.send_raw(&bytes)
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        let written = match &mut self.tls {
            Some(tls) => {
                let mut stream = rustls::Stream::new(&mut **tls, &mut self.stream);
                stream.write_all(bytes).and_then(|()| stream.flush())
            }
            None => self.stream.write_all(bytes),
        };
        written.with_context(|| format!("writing to {}", self.address))
    }

    /// Sends commands in one write and reads one reply for each.
    ///
    /// Keep a batch under a few hundred kilobytes. No reply is read until the write finishes, so the replies must fit
    /// in the kernel's buffers.
    ///
    /// # Errors
    /// Fails in the same cases as [`Client::call`].
    pub fn pipeline<A: AsRef<[u8]>>(&mut self, commands: &[Vec<A>]) -> Result<Vec<Reply>> {
        let mut bytes = Vec::new();
        for args in commands {
            encode_command(args, &mut bytes);
        }
        self.send_raw(&bytes)?;
        commands.iter().map(|_| self.receive()).collect()
    }

    /// Waits for the next reply.
    ///
    /// # Errors
    /// Fails on a closed connection, a timeout or a malformed reply.
    pub fn receive(&mut self) -> Result<Reply> {
        let deadline = Instant::now() + self.timeout;
        loop {
            if let Some(reply) = self.buffered()? {
                return Ok(reply);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                bail!("no reply from {} within {:?}", self.address, self.timeout);
            }
            if self.fill(left)? == Some(0) {
                return Err(self.closed());
            }
        }
    }

    /// Returns the next reply, or `None` if it does not arrive within `wait`.
    ///
    /// # Errors
    /// Fails on a closed connection or a malformed reply.
    pub fn receive_within(&mut self, wait: Duration) -> Result<Option<Reply>> {
        let deadline = Instant::now() + wait;
        loop {
            if let Some(reply) = self.buffered()? {
                return Ok(Some(reply));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            if self.fill(left)? == Some(0) {
                return Err(self.closed());
            }
        }
    }

    /// Reads until the server closes the connection or is silent for `quiet`. Returns the bytes and whether the
    /// connection was closed.
    ///
    /// # Errors
    /// Never fails: a socket error, such as a reset by the server, counts as a close.
    pub fn drain(&mut self, quiet: Duration) -> Result<(Vec<u8>, bool)> {
        let closed = loop {
            match self.fill(quiet) {
                Ok(Some(0)) | Err(_) => break true,
                Ok(Some(_)) => {}
                Ok(None) => break false,
            }
        };
        let bytes = self.buffer.split_off(self.read_at);
        self.buffer.clear();
        self.read_at = 0;
        Ok((bytes, closed))
    }

    /// Returns the announced length of the next reply in bytes, if it is a bulk string whose start has arrived.
    pub fn pending_bulk_len(&self) -> Option<usize> {
        bulk_header(&self.buffer[self.read_at..]).map(|(_, len)| len)
    }

    /// Returns the underlying socket, for tests that deliberately misuse it.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn closed(&self) -> anyhow::Error {
        let message = format!("{} closed the connection", self.address);
        std::io::Error::new(ErrorKind::UnexpectedEof, message).into()
    }

    fn buffered(&mut self) -> Result<Option<Reply>> {
        let pending = &self.buffer[self.read_at..];
        if pending.is_empty() {
            return Ok(None);
        }
        if !could_be_complete(pending) {
            return Ok(None);
        }
        match Reply::decode(pending) {
            Ok((reply, used)) => {
                self.read_at += used;
                if self.read_at == self.buffer.len() {
                    self.buffer.clear();
                    self.read_at = 0;
                }
                Ok(Some(reply))
            }
            Err(DecodeError::Incomplete) => Ok(None),
            Err(DecodeError::Malformed) => {
                let head = &pending[..pending.len().min(200)];
                bail!(
                    "{} sent an invalid reply: {}",
                    self.address,
                    crate::words::quote(head)
                )
            }
        }
    }

    /// Reads once. Returns the number of bytes, or `None` if nothing arrived within `wait`.
    fn fill(&mut self, wait: Duration) -> Result<Option<usize>> {
        const CHUNK: usize = 64 * 1024;
        const BIG_CHUNK_BYTES: usize = 4 * 1024 * 1024;
        if self.read_at > 0 {
            self.buffer.drain(..self.read_at);
            self.read_at = 0;
        }
        let old = self.buffer.len();
        // Read large replies in larger chunks, because the client tries to decode the reply after every read. With 64
        // KB chunks, a 512 MB reply would need thousands of attempts.
        let chunk = if old > BIG_CHUNK_BYTES {
            BIG_CHUNK_BYTES
        } else {
            CHUNK
        };
        // Append a zeroed vector instead of calling `resize`, which is slow in an unoptimized build.
        self.buffer.append(&mut vec![0; chunk]);
        self.stream
            .set_read_timeout(Some(wait.max(Duration::from_millis(1))))?;
        let outcome = match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.stream).read(&mut self.buffer[old..]),
            None => self.stream.read(&mut self.buffer[old..]),
        };
        self.buffer.truncate(old + *outcome.as_ref().unwrap_or(&0));
        match outcome {
            Ok(count) => Ok(Some(count)),
            Err(error) if is_temporary(&error) => Ok(None),
            Err(error) => Err(error).with_context(|| format!("reading from {}", self.address)),
        }
    }
}

/// Returns `true` if a read has only timed out or been interrupted.
fn is_temporary(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
    )
}

/// Returns `false` if `pending` starts with a bulk string that has not fully arrived. The caller can then skip
/// decoding, instead of trying to decode a large string after every read.
fn could_be_complete(pending: &[u8]) -> bool {
    bulk_header(pending).is_none_or(|(header_len, len)| pending.len() >= header_len + len + 2)
}

/// Returns the lengths of the header and of the contents in bytes, if `pending` starts with the header of a bulk string.
fn bulk_header(pending: &[u8]) -> Option<(usize, usize)> {
    let end = pending.iter().take(32).position(|&byte| byte == b'\r')?;
    let digits = std::str::from_utf8(pending[..end].strip_prefix(b"$")?).ok()?;
    Some((end + 2, digits.parse().ok()?))
}
