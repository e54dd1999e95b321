//! Outgoing connections to another server. Replicas and slot migrations have their own threads and use the blocking
//! [`PeerStream`]. MIGRATE runs on a worker and uses [`AsyncPeerStream`].
//!
//! Must not know: the protocol spoken on them.

mod asynchronous;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use holdfast_config::Config;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

pub use self::asynchronous::{AsyncPeerStream, PeerConnectError};
use crate::tls::{Tls, explain};

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// A connection to another server, encrypted if `tls-replication` is on.
#[derive(Debug)]
pub enum PeerStream {
    /// An unencrypted connection.
    Plain(TcpStream),
    /// A TLS connection.
    Tls(Box<TlsStream>),
}

/// The timeouts of a [`PeerStream`].
#[derive(Clone, Copy, Debug)]
pub struct PeerTimeouts {
    /// Timeout of each read during the TLS handshake.
    pub handshake: Duration,
    /// Read timeout. [`PeerStream::read`] returns after this long without data, so that the caller can check for
    /// cancellation.
    pub poll: Duration,
    /// Timeout of each write.
    pub write: Duration,
}

impl PeerStream {
    /// Sets the socket options on a connection from [`connect`], and performs the TLS handshake if `tls-replication` is
    /// on. `host` is the TLS server name.
    ///
    /// # Errors
    /// Returns an error if a socket option or the TLS handshake fails.
    pub fn open(
        config: &Config,
        tls: &Tls,
        host: &str,
        tcp: TcpStream,
        timeouts: PeerTimeouts,
    ) -> io::Result<Self> {
        tcp.set_nodelay(true)?;
        tcp.set_write_timeout(Some(timeouts.write))?;
        let stream = match config.tls_replication() {
            true => Self::Tls(Box::new(over_tls(tls, host, tcp, timeouts.handshake)?)),
            false => Self::Plain(tcp),
        };
        stream.tcp().set_read_timeout(Some(timeouts.poll))?;
        Ok(stream)
    }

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

/// Calls `attempt` with each address of `host`, and returns the first success.
///
/// # Errors
/// Returns an error if the name cannot be resolved. If all attempts fail, returns the error from the last one.
pub fn try_addresses<T>(
    host: &str,
    port: u16,
    attempt: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut last = io::Error::new(ErrorKind::NotFound, "the name has no address");
    for address in (host, port).to_socket_addrs()? {
        match attempt(address) {
            Ok(connected) => return Ok(connected),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Connects to `address`, using `bind-source-addr` as the local address. `within` is the timeout.
///
/// # Errors
/// Returns an error if the connection fails or times out.
pub fn connect(config: &Config, address: SocketAddr, within: Duration) -> io::Result<TcpStream> {
    let socket = socket2::Socket::new(
        socket2::Domain::for_address(address),
        socket2::Type::STREAM,
        Some(socket2::Protocol::TCP),
    )?;
    let local = config.bind_source_addr();
    if let Ok(ip) = local.parse::<IpAddr>() {
        socket.bind(&SocketAddr::new(ip, 0).into())?;
    }
    socket.connect_timeout(&address.into(), within)?;
    socket.set_keepalive(true)?;
    Ok(socket.into())
}

/// Wraps a connection in TLS for `tls-replication`. `within` is the read timeout for the handshake, and stays set
/// afterwards.
///
/// # Errors
/// Returns an error if no CA is configured, `host` is not a valid server name, or the peer's certificate is rejected.
fn over_tls(tls: &Tls, host: &str, mut tcp: TcpStream, within: Duration) -> io::Result<TlsStream> {
    let missing = || io::Error::other("tls-replication is on, but no CA certificates are configured");
    let config = tls.current().client.ok_or_else(missing)?;
    let mut session = ClientConnection::new(config, server_name(host)?).map_err(io::Error::other)?;
    tcp.set_read_timeout(Some(within))?;
    while session.is_handshaking() {
        session
            .complete_io(&mut tcp)
            .map_err(|error| io::Error::new(error.kind(), explain(&error)))?;
    }
    Ok(StreamOwned::new(session, tcp))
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

fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}
