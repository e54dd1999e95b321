//! Opens the configured listening sockets.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};

use holdfast_config::Config;
use socket2::{Domain, Protocol, Socket, Type};

/// A listening socket.
#[derive(Debug)]
pub struct Listening {
    /// The socket.
    pub socket: std::net::TcpListener,
    /// How clients on this socket are served.
    pub kind: PortKind,
}

/// How the clients of a port are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortKind {
    /// True if the clients use TLS.
    pub tls: bool,
    /// What the server is to the clients.
    pub service: Service,
}

/// What a server is to the clients of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// This node, in the mode that it runs in (`port` and `tls-port`).
    Node,
    /// The whole cluster, acting as one standalone server (`standalone-port` and `standalone-tls-port`).
    Standalone,
    /// A sentinel that monitors that standalone server (`sentinel-port` and `sentinel-tls-port`).
    Sentinel,
}

/// Returns the configured client ports.
pub fn client_ports(config: &Config) -> impl Iterator<Item = (u16, PortKind)> {
    let ports = [
        (config.port(), false, Service::Node),
        (config.tls_port(), true, Service::Node),
        (config.standalone_port(), false, Service::Standalone),
        (config.standalone_tls_port(), true, Service::Standalone),
        (config.sentinel_port(), false, Service::Sentinel),
        (config.sentinel_tls_port(), true, Service::Sentinel),
    ];
    let ports = ports.into_iter().filter(|(port, ..)| *port != 0);
    ports.map(|(port, tls, service)| (port, PortKind { tls, service }))
}

/// Binds every `bind` address on each client port. An address prefixed with `-` is skipped if it is unavailable.
///
/// # Errors
/// Returns an error that includes the address that could not be bound.
pub fn bind_tcp(config: &Config) -> io::Result<Vec<Listening>> {
    let mut listeners = Vec::new();
    for (port, kind) in client_ports(config) {
        let sockets = bind_port(config, port)?;
        listeners.extend(sockets.into_iter().map(|socket| Listening { socket, kind }));
    }
    Ok(listeners)
}

/// Opens the listening sockets of the cluster bus. They use the IP addresses on which the server listens for clients.
/// If the server accepts clients only on a Unix socket, the bus listens on all addresses.
///
/// # Errors
/// Returns an error naming the address that could not be bound.
pub fn bind_bus(config: &Config, port: u16) -> io::Result<Vec<std::net::TcpListener>> {
    let listeners = bind_port(config, port)?;
    if !listeners.is_empty() {
        return Ok(listeners);
    }
    Ok(vec![bind_address(SocketAddr::from(([0; 4], port)), config)?])
}

/// Binds every `admin-bind` address on `admin-port`. Returns no sockets if the admin port is disabled.
///
/// # Errors
/// Returns an error naming the address that could not be bound.
pub fn bind_admin(config: &Config) -> io::Result<Vec<std::net::TcpListener>> {
    let port = config.admin_port();
    if port == 0 {
        return Ok(Vec::new());
    }
    let listeners = bind_each(config, config.admin_bind(), port)?;
    if listeners.is_empty() {
        return Err(io::Error::other("admin-bind contains no available address"));
    }
    Ok(listeners)
}

fn bind_port(config: &Config, port: u16) -> io::Result<Vec<std::net::TcpListener>> {
    bind_each(config, config.bind(), port)
}

/// Binds `port` on each of `addresses`. The `bool` is true if the address is optional.
fn bind_each(
    config: &Config,
    addresses: Vec<(String, bool)>,
    port: u16,
) -> io::Result<Vec<std::net::TcpListener>> {
    let backlog = config.tcp_backlog();
    let mut listeners = Vec::new();
    for (address, optional) in addresses {
        match bind_one(&address, port, backlog) {
            Ok(l) => listeners.push(l),
            Err(e) if optional && is_missing(&e) => {
                tracing::debug!(%address, error = %e, "skipping an optional address");
            }
            Err(e) => {
                let remedy = match e.kind() {
                    io::ErrorKind::AddrInUse => {
                        ". Stop the program that uses this port, or choose another port"
                    }
                    _ => "",
                };
                return Err(io::Error::new(
                    e.kind(),
                    format!(
                        "Could not create server TCP listening socket {address}:{port}: bind: {e}{remedy}"
                    ),
                ));
            }
        }
    }
    Ok(listeners)
}

/// Returns `true` if this server accepts clients on the given local address. Comparing only the port is not enough,
/// because another server may use the same port on a different address.
pub fn is_own(config: &Config, address: SocketAddr) -> bool {
    client_ports(config).any(|(port, _)| port == address.port())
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
/// Returns the operating system's error.
pub fn bind_address(address: SocketAddr, config: &Config) -> io::Result<std::net::TcpListener> {
    bind_socket(address, config.tcp_backlog())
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

/// Binds the Unix socket, if one is configured. Replaces a leftover socket, but no other file.
///
/// # Errors
/// Returns the operating system's error, with the path added.
pub fn bind_unix(config: &Config) -> io::Result<Option<std::os::unix::net::UnixListener>> {
    let path = config.unixsocket();
    if path.is_empty() {
        return Ok(None);
    }
    let named =
        |e: io::Error| io::Error::new(e.kind(), format!("Failed opening Unix socket: bind: {path}: {e}"));
    if let Ok(file) = std::fs::metadata(&path) {
        if !file.file_type().is_socket() {
            return Err(named(io::Error::other(
                "the file is no socket. Set unixsocket to another path",
            )));
        }
        std::fs::remove_file(&path).map_err(named)?;
    }
    let listener = std::os::unix::net::UnixListener::bind(&path).map_err(named)?;
    let group = config.unixsocketgroup();
    if !group.is_empty() {
        set_group(&path, &group).map_err(named)?;
    }
    let mode = config.unixsocketperm();
    if mode != 0 {
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).map_err(named)?;
    }
    listener.set_nonblocking(true)?;
    Ok(Some(listener))
}

fn set_group(path: &str, name: &str) -> io::Result<()> {
    let group = nix::unistd::Group::from_name(name)?
        .ok_or_else(|| io::Error::other(format!("unixsocketgroup: no group is named '{name}'")))?;
    std::os::unix::fs::lchown(path, None, Some(group.gid.as_raw()))
}
