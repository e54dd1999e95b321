//! Outgoing connections to another server, opened by a replica or a migration source. They use blocking I/O.
//!
//! Must not know: the protocol spoken on them.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use holdfast_config::{Config, Param};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use crate::tls::Tls;

/// Connects from `bind-source-addr`, with `within` as the timeout.
///
/// # Errors
/// Returns an error if the connection fails or times out.
pub fn connect(config: &Config, address: SocketAddr, within: Duration) -> io::Result<TcpStream> {
    let socket = socket2::Socket::new(
        socket2::Domain::for_address(address),
        socket2::Type::STREAM,
        Some(socket2::Protocol::TCP),
    )?;
    let local = String::from_utf8_lossy(&config.text(Param::BindSourceAddr)).into_owned();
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
pub fn over_tls(
    tls: &Tls,
    host: &str,
    mut tcp: TcpStream,
    within: Duration,
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let missing =
        || io::Error::other("tls-replication is on, but no certificates of authorities are configured");
    let config = tls.current().client.ok_or_else(missing)?;
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    tcp.set_read_timeout(Some(within))?;
    while session.is_handshaking() {
        session.complete_io(&mut tcp)?;
    }
    Ok(StreamOwned::new(session, tcp))
}
