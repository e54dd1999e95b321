//! Opens listening sockets as the configuration says.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use holdfast_config::{Config, Param};
use socket2::{Domain, Protocol, Socket, Type};

/// A socket that is listened on.
#[derive(Debug)]
pub struct Listening {
    /// The socket.
    pub socket: std::net::TcpListener,
    /// Those who connect speak TLS.
    pub tls: bool,
}

/// Binds `bind` x `port` and `bind` x `tls-port`. Addresses behind `-` may be missing.
///
/// # Errors
/// An address cannot be bound; the text names it.
pub fn bind_tcp(config: &Config) -> io::Result<Vec<Listening>> {
    let mut listeners = Vec::new();
    for (param, tls) in [(Param::Port, false), (Param::TlsPort, true)] {
        let port = config.int(param) as u16;
        if port != 0 {
            let sockets = bind_port(config, port)?;
            listeners.extend(sockets.into_iter().map(|socket| Listening { socket, tls }));
        }
    }
    Ok(listeners)
}

/// The cluster bus listens on the addresses that clients are taken on; on all if these have none but a Unix socket.
///
/// # Errors
/// The text names the address.
pub fn bind_bus(config: &Config, port: u16) -> io::Result<Vec<std::net::TcpListener>> {
    let listeners = bind_port(config, port)?;
    if !listeners.is_empty() {
        return Ok(listeners);
    }
    Ok(vec![bind_address(SocketAddr::from(([0; 4], port)), config)?])
}

fn bind_port(config: &Config, port: u16) -> io::Result<Vec<std::net::TcpListener>> {
    let backlog = config.int(Param::TcpBacklog) as i32;
    let mut listeners = Vec::new();
    for (address, optional) in config.bind() {
        match bind_one(&address, port, backlog) {
            Ok(l) => listeners.push(l),
            Err(e) if optional && is_missing(&e) => {
                tracing::debug!(%address, error = %e, "skipping an optional address");
            }
            Err(e) => {
                return Err(io::Error::new(
                    e.kind(),
                    format!("Could not create server TCP listening socket {address}:{port}: bind: {e}"),
                ));
            }
        }
    }
    Ok(listeners)
}

/// Whether clients are taken on this address of the machine. Other servers may have the same port on others.
pub fn is_own(config: &Config, address: SocketAddr) -> bool {
    let ports = [Param::Port, Param::TlsPort].map(|param| config.int(param));
    ports.contains(&address.port().into())
        && config.bind().iter().any(|(host, _)| match &host[..] {
            "*" | "0.0.0.0" => address.is_ipv4(),
            "::*" | "::" => address.is_ipv6(),
            name => (name, address.port())
                .to_socket_addrs()
                .is_ok_and(|mut found| found.any(|found| found == address)),
        })
}

fn is_missing(e: &io::Error) -> bool {
    matches!(
        e.kind(),
        io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput
    ) || matches!(
        e.raw_os_error(),
        Some(nix::libc::EAFNOSUPPORT | nix::libc::EPROTONOSUPPORT)
    )
}

fn bind_one(address: &str, port: u16, backlog: i32) -> io::Result<std::net::TcpListener> {
    let address: SocketAddr = match address {
        "*" => (IpAddr::from([0u8; 4]), port).into(),
        "::*" => (IpAddr::from([0u16; 8]), port).into(),
        name => (name, port)
            .to_socket_addrs()?
            .next()
            .ok_or_else(|| io::Error::new(io::ErrorKind::AddrNotAvailable, "no such address"))?,
    };
    bind_socket(address, backlog)
}

/// Listens on one address.
///
/// # Errors
/// As the system says.
pub fn bind_address(address: SocketAddr, config: &Config) -> io::Result<std::net::TcpListener> {
    bind_socket(address, config.int(Param::TcpBacklog) as i32)
}

fn bind_socket(address: SocketAddr, backlog: i32) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Binds the unix socket, if one is configured. A file that is left over is replaced.
///
/// # Errors
/// As the system says, with the path.
pub fn bind_unix(config: &Config) -> io::Result<Option<std::os::unix::net::UnixListener>> {
    let path = config.text(Param::Unixsocket);
    if path.is_empty() {
        return Ok(None);
    }
    let path = String::from_utf8_lossy(&path).into_owned();
    let named =
        |e: io::Error| io::Error::new(e.kind(), format!("Failed opening Unix socket: bind: {path}: {e}"));
    if Path::new(&path).exists() {
        std::fs::remove_file(&path).map_err(named)?;
    }
    let listener = std::os::unix::net::UnixListener::bind(&path).map_err(named)?;
    let mode = config.int(Param::Unixsocketperm) as u32;
    if mode != 0 {
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).map_err(named)?;
    }
    listener.set_nonblocking(true)?;
    Ok(Some(listener))
}
