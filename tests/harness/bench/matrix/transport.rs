//! A non-blocking client socket, with or without TLS.
//!
//! Must not know: RESP.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Result, ensure};
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::{ClientConfig, ClientConnection};

use super::configurations::Tls;

pub(super) struct Transport {
    socket: TcpStream,
    tls: Option<Box<ClientConnection>>,
}

impl Transport {
    pub(super) fn connect(
        address: SocketAddr,
        tls: Option<&Arc<ClientConfig>>,
        registry: &Registry,
        token: Token,
    ) -> Result<Transport> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        let tls = tls.map(|config| ClientConnection::new(Arc::clone(config), address.ip().into()));
        let mut tls = tls.transpose()?.map(Box::new);
        if let Some(tls) = &mut tls {
            tls.set_buffer_limit(None);
        }
        Ok(Transport { socket, tls })
    }

    /// Sends as much as the socket accepts. Returns the number of bytes that were taken from `bytes`.
    pub(super) fn send(&mut self, bytes: &[u8]) -> Result<usize> {
        let Some(tls) = &mut self.tls else {
            let mut sent = 0;
            while sent < bytes.len()
                && let Some(count) = ready(self.socket.write(&bytes[sent..]))?
            {
                sent += count;
            }
            return Ok(sent);
        };
        tls.writer().write_all(bytes)?;
        while tls.wants_write() && ready(tls.write_tls(&mut self.socket))?.is_some() {}
        Ok(bytes.len())
    }

    /// Passes all input that has arrived to `consume`. Fails if the server has closed the connection.
    pub(super) fn receive(
        &mut self,
        buffer: &mut [u8],
        mut consume: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        while let Some(count) = ready(self.socket.read(buffer))? {
            ensure!(count > 0, "the server closed the connection");
            let mut input = &buffer[..count];
            match &mut self.tls {
                None => consume(input)?,
                Some(tls) => {
                    while !input.is_empty() {
                        ensure!(tls.read_tls(&mut input)? > 0, "the server ended the TLS session");
                        tls.process_new_packets()?;
                        while let Some(chunk @ [_, ..]) = ready(tls.reader().into_first_chunk())? {
                            let length = chunk.len();
                            consume(chunk)?;
                            io::BufRead::consume(&mut tls.reader(), length);
                        }
                    }
                }
            }
            // After a short read the socket is empty, and new input causes a new event.
            if count < buffer.len() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns `None` if the operation would block.
fn ready<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the TLS configuration of one client, which has its own session cache.
pub(super) fn tls_config(tls: Tls) -> Result<Arc<ClientConfig>> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    // The order of OpenSSL, on which most clients are built.
    provider.kx_groups = match tls.has_only_x25519 {
        true => vec![X25519],
        false => vec![X25519, SECP256R1, SECP384R1],
    };
    let mut config = crate::tls::client_config(provider)?;
    if !tls.resumes {
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}
