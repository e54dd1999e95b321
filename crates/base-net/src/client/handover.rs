//! Hands a client's socket over to a thread that blocks on it. A replica reads the replication stream this way, because
//! a blocking read takes one system call, and a runtime would add a second one before each acknowledgement.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use rustls::{ClientConnection, StreamOwned};

use super::{RespClient, Transport};

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// The blocking socket of a former [`RespClient`].
#[derive(Debug)]
pub enum BlockingStream {
    /// An unencrypted connection.
    Plain(TcpStream),
    /// A TLS connection.
    Tls(Box<TlsStream>),
}

impl RespClient {
    /// Returns the socket in blocking mode, and the bytes that were received but not read. The client's timeout becomes
    /// the socket's write timeout. Commands that are still queued are dropped.
    ///
    /// # Errors
    /// Returns an error for a Unix socket, or if a socket option cannot be set.
    pub fn into_blocking(mut self) -> io::Result<(BlockingStream, Vec<u8>)> {
        let stream = match self.transport {
            Transport::Tcp(tcp) => BlockingStream::Plain(tcp.into_std()?),
            Transport::Tls(tls) => {
                let (tcp, session) = tls.into_inner();
                BlockingStream::Tls(Box::new(StreamOwned::new(session, tcp.into_std()?)))
            }
            Transport::Unix(_) => return Err(ErrorKind::Unsupported.into()),
        };
        stream.tcp().set_nonblocking(false)?;
        stream.tcp().set_write_timeout(Some(self.limits.timeout))?;
        Ok((stream, self.input.split_off(self.taken)))
    }
}

impl BlockingStream {
    /// Returns the underlying socket.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(tls) => &tls.sock,
        }
    }

    /// Writes and flushes all of `bytes`.
    ///
    /// # Errors
    /// Returns an error if the connection breaks or the write times out.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(tcp) => tcp.write_all(bytes),
            Self::Tls(tls) => tls.write_all(bytes).and_then(|()| tls.flush()),
        }
    }

    /// Returns the number of bytes read, 0 if the peer has closed the connection, or `None` if nothing arrived in time.
    ///
    /// # Errors
    /// Returns an error if the connection breaks.
    pub fn read(&mut self, buf: &mut [u8]) -> io::Result<Option<usize>> {
        use ErrorKind::{Interrupted, TimedOut, WouldBlock};
        let read = match self {
            Self::Plain(tcp) => tcp.read(buf),
            Self::Tls(tls) => read_tls(tls, buf),
        };
        match read {
            Err(error) if matches!(error.kind(), WouldBlock | TimedOut | Interrupted) => Ok(None),
            read => read.map(Some),
        }
    }
}

/// Reads from the TLS stream without flushing pending writes. `TlsStream::read` is avoided because it flushes first. If
/// that flush failed, the caller could not read the data that has already arrived.
fn read_tls(tls: &mut TlsStream, buf: &mut [u8]) -> io::Result<usize> {
    loop {
        match tls.conn.reader().read(buf) {
            Err(e) if e.kind() == ErrorKind::WouldBlock => {}
            read => return read,
        }
        tls.conn.read_tls(&mut tls.sock)?;
        tls.conn.process_new_packets().map_err(io::Error::other)?;
    }
}
