//! An asynchronous connection to another server. Use it where the thread must not block.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::server_name;

/// Data is written in chunks of this many bytes. The timeout applies to each chunk separately.
const WRITE_CHUNK_BYTES: usize = 64 << 10;

/// An asynchronous connection to another server, with or without TLS.
#[derive(Debug)]
pub struct AsyncPeerStream(Either<TcpStream, Box<TlsStream<TcpStream>>>);

/// The step of [`AsyncPeerStream::connect`] that failed or timed out.
#[derive(Debug, thiserror::Error)]
pub enum PeerConnectError {
    /// The host name could not be resolved.
    #[error("cannot resolve the host name: {0}")]
    Resolve(io::Error),
    /// The TCP connection could not be opened.
    #[error("cannot connect: {0}")]
    Tcp(io::Error),
    /// The TLS handshake failed.
    #[error("the TLS handshake failed: {0}")]
    Tls(io::Error),
}

impl AsyncPeerStream {
    /// Resolves `host`, connects, and performs the TLS handshake if `tls` is set. `timeout` applies to each step.
    ///
    /// # Errors
    /// Returns the step that failed.
    pub async fn connect(
        host: &str,
        port: u16,
        tls: Option<Arc<ClientConfig>>,
        timeout: Duration,
    ) -> Result<Self, PeerConnectError> {
        let addresses = within(timeout, lookup_host((host, port)));
        let addresses: Vec<_> = addresses.await.map_err(PeerConnectError::Resolve)?.collect();
        let tcp = within(timeout, TcpStream::connect(&addresses[..]));
        let tcp = tcp.await.map_err(PeerConnectError::Tcp)?;
        let _best_effort = tcp.set_nodelay(true);
        let Some(config) = tls else {
            return Ok(Self(Either::Left(tcp)));
        };
        let name = server_name(host).map_err(PeerConnectError::Tls)?;
        let handshake = within(timeout, TlsConnector::from(config).connect(name, tcp));
        let stream = handshake.await.map_err(PeerConnectError::Tls)?;
        Ok(Self(Either::Right(Box::new(stream))))
    }

    /// Returns the underlying socket.
    pub fn tcp(&self) -> &TcpStream {
        match &self.0 {
            Either::Left(tcp) => tcp,
            Either::Right(tls) => tls.get_ref().0,
        }
    }

    /// Writes and flushes all of `bytes`. `timeout` applies to each chunk, so a large value may take longer in total.
    ///
    /// # Errors
    /// Returns an error if the connection breaks or a write times out.
    pub async fn send(&mut self, bytes: &[u8], timeout: Duration) -> io::Result<()> {
        for chunk in bytes.chunks(WRITE_CHUNK_BYTES) {
            within(timeout, self.0.write_all(chunk)).await?;
        }
        within(timeout, self.0.flush()).await
    }

    /// Appends received bytes to `buf`. Returns their number, or 0 if the peer has closed the connection.
    ///
    /// # Errors
    /// Returns an error if the connection breaks.
    pub async fn read_buf(&mut self, buf: &mut Vec<u8>) -> io::Result<usize> {
        self.0.read_buf(buf).await
    }
}

async fn within<T>(timeout: Duration, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, operation).await?
}
