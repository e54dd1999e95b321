//! Listening sockets. Each new connection goes to the worker with the fewest connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use holdfast_acl::Account;
use holdfast_admin::HttpPeer;
use holdfast_base_net::stream::ClientStream;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::rows::RowOwner;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, UnixListener};

use crate::net::connection::{self, Connection};
use crate::net::workers;
use crate::panic_report::AbortOnPanic;
use crate::server::Server;

/// An accepted connection being handed to a worker.
#[derive(Debug)]
pub enum Accepted {
    /// A TCP connection without TLS.
    Tcp(std::net::TcpStream, SocketAddr),
    /// A TLS connection whose handshake has not run yet.
    Tls(std::net::TcpStream, SocketAddr),
    /// A connection over a Unix socket.
    Unix(UnixStream),
    /// A client of the web console. The admin port connects it to the server through a socket pair.
    Console(UnixStream, Box<HttpPeer>, Arc<Account>),
}

/// Serves an accepted socket on event loop number `lane` until the connection closes.
async fn serve(server: Arc<Server>, accepted: Accepted, lane: usize) {
    let opened = match accepted {
        // Box the handshake, because its large future would otherwise increase the size of every connection's task.
        Accepted::Tls(stream, peer) => Box::pin(perform_handshake(&server, stream, peer))
            .await
            .inspect_err(|error| {
                let cause = holdfast_base_net::tls::explain(error);
                tracing::warn!(
                    "Error accepting a client connection: TLS handshake failed: {cause} (addr={peer})"
                );
            }),
        Accepted::Tcp(..) | Accepted::Unix(_) | Accepted::Console(..) => open(&server, accepted)
            .inspect_err(|error| tracing::debug!(%error, "a connection closed during setup")),
    }
    .map(Box::new);
    if let Ok(connection) = opened {
        connection::serve(connection, lane).await;
    }
}

/// Performs the TLS handshake with a timeout. The connection already counts as a client during the handshake.
async fn perform_handshake(
    server: &Arc<Server>,
    stream: std::net::TcpStream,
    peer: SocketAddr,
) -> io::Result<Connection> {
    /// Timeout for the TLS handshake.
    const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
    let _counted = server.engine.clients.handshake();
    let laddr = stream.local_addr()?.to_string();
    let fd = stream.as_raw_fd();
    let Some(config) = server.engine.tls.current().server else {
        return Err(io::Error::other("TLS has been switched off"));
    };
    let stream = tokio::net::TcpStream::from_std(stream)?;
    let handshake = tokio_rustls::TlsAcceptor::from(config).accept(stream);
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no handshake within ten seconds"))??;
    Ok(enter(
        server,
        ClientStream::Tls(Box::new(stream)),
        peer.to_string(),
        laddr,
        fd,
        false,
    ))
}

/// Creates a connection from a socket. Runs on the worker that will serve it.
fn open(server: &Arc<Server>, accepted: Accepted) -> io::Result<Connection> {
    match accepted {
        Accepted::Tcp(s, peer) | Accepted::Tls(s, peer) => {
            let laddr = s.local_addr()?.to_string();
            let fd = s.as_raw_fd();
            let stream = ClientStream::Tcp(tokio::net::TcpStream::from_std(s)?);
            Ok(enter(server, stream, peer.to_string(), laddr, fd, false))
        }
        Accepted::Unix(s) => {
            let path = server.engine.config.unixsocket();
            let fd = s.as_raw_fd();
            let addr = format!("{path}:0");
            let stream = ClientStream::Unix(tokio::net::UnixStream::from_std(s)?);
            Ok(enter(server, stream, addr.clone(), addr, fd, true))
        }
        Accepted::Console(s, peer, account) => {
            let fd = s.as_raw_fd();
            let stream = ClientStream::Unix(tokio::net::UnixStream::from_std(s)?);
            // The console uses a Unix socket pair, but do not register it as a Unix socket client. Such clients always
            // count as local, whereas the HTTP client may be remote.
            let (addr, laddr) = (peer.remote.to_string(), peer.local.to_string());
            let mut connection = enter(server, stream, addr, laddr, fd, false);
            match connection.log_in_console(account) {
                true => Ok(connection),
                false => Err(io::Error::other("the user has been deleted")),
            }
        }
    }
}

/// Registers a new client and creates its connection.
fn enter(
    server: &Arc<Server>,
    stream: ClientStream,
    addr: String,
    laddr: String,
    fd: i32,
    unix: bool,
) -> Connection {
    let client = Arc::new(Client::new(
        server.engine.clients.next_id(),
        addr,
        laddr,
        fd,
        server.engine.steady_ms(),
        unix,
    ));
    client.set_flag(flag::TLS, matches!(stream, ClientStream::Tls(_)));
    if server.engine.config.cluster_announce_client_external_only() {
        let is_local = unix || client.addr.parse().is_ok_and(holdfast_base_net::subnet::is_local);
        client.set_flag(flag::LOCAL_SUBNET, is_local);
    }
    server.engine.apply_output_limit(&client);
    server.engine.clients.add(Arc::clone(&client));
    tracing::debug!(client = client.id, addr = client.addr, "accepted");
    Connection::new(stream, Arc::clone(server), client)
}

/// Accepts TCP connections until shutdown.
pub async fn accept_tcp(server: Arc<Server>, listener: TcpListener, tls: bool) {
    let _needed = AbortOnPanic;
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => match stream.into_std() {
                Ok(stream) => {
                    if let Err(error) = admit_tcp(&server, stream, peer, tls) {
                        tracing::debug!(%error, "a connection could not be set up");
                    }
                }
                Err(error) => tracing::debug!(%error, "a connection could not be set up"),
            },
            Err(error) => accept_failed(&error).await,
        }
    }
}

/// Accepts Unix socket connections until shutdown.
pub async fn accept_unix(server: Arc<Server>, listener: UnixListener) {
    let _needed = AbortOnPanic;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => match stream.into_std() {
                Ok(stream) if server.engine.clients.count() < max_clients(&server) => {
                    count_connection(&server, true);
                    give(&server, Accepted::Unix(stream));
                }
                Ok(stream) => refuse(&server, SockRef::from(&stream), MAX_CLIENTS_ERROR),
                Err(error) => tracing::debug!(%error, "a connection could not be set up"),
            },
            Err(error) => accept_failed(&error).await,
        }
    }
}

/// Connects the web console to this server through a new socket pair. A worker serves one socket as an ordinary client
/// connection. The other socket is returned.
pub fn connect_console(
    server: &Arc<Server>,
    peer: HttpPeer,
    account: Arc<Account>,
) -> io::Result<UnixStream> {
    let has_room = server.engine.clients.count() < max_clients(server);
    count_connection(server, has_room);
    if !has_room {
        return Err(io::Error::other("max number of clients reached"));
    }
    let (admin_end, worker_end) = UnixStream::pair()?;
    admin_end.set_nonblocking(true)?;
    worker_end.set_nonblocking(true)?;
    give(server, Accepted::Console(worker_end, Box::new(peer), account));
    Ok(admin_end)
}

/// Waits briefly after `accept` has failed. The usual cause is a lack of file descriptors, and the wait gives other
/// connections time to close.
async fn accept_failed(error: &io::Error) {
    tracing::warn!(%error, "cannot accept a connection");
    tokio::time::sleep(Duration::from_millis(100)).await;
}

const MAX_CLIENTS_ERROR: &str = "-ERR max number of clients reached\r\n";
const PROTECTED: &str = "-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers, either set a password with 'requirepass' (CONFIG SET requirepass <password>, also in the configuration file), or disable protected mode with CONFIG SET protected-mode no after making sure that the server cannot be reached from the internet.\r\n";

fn max_clients(server: &Server) -> usize {
    server.engine.config.maxclients()
}

fn admit_tcp(
    server: &Arc<Server>,
    stream: std::net::TcpStream,
    peer: SocketAddr,
    tls: bool,
) -> io::Result<()> {
    if server.engine.clients.count() >= max_clients(server) {
        refuse(
            server,
            SockRef::from(&stream),
            if tls { "" } else { MAX_CLIENTS_ERROR },
        );
        return Ok(());
    }
    if server.engine.config.protected_mode()
        && server.engine.acl.users.default_is_open()
        && !is_loopback(&peer)
    {
        refuse(server, SockRef::from(&stream), if tls { "" } else { PROTECTED });
        return Ok(());
    }
    stream.set_nodelay(true)?;
    let idle = server.engine.config.tcp_keepalive();
    if !idle.is_zero() {
        let probe = TcpKeepalive::new()
            .with_time(idle)
            .with_interval((idle / 3).max(Duration::from_secs(1)))
            .with_retries(3);
        SockRef::from(&stream).set_tcp_keepalive(&probe)?;
    }
    count_connection(server, true);
    let accepted = if tls {
        Accepted::Tls(stream, peer)
    } else {
        Accepted::Tcp(stream, peer)
    };
    give(server, accepted);
    Ok(())
}

fn is_loopback(peer: &SocketAddr) -> bool {
    match peer.ip() {
        IpAddr::V4(ip) => ip.is_loopback(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.to_ipv4_mapped().is_some_and(|v4| v4.is_loopback()),
    }
}

fn refuse(server: &Server, socket: SockRef<'_>, text: &str) {
    count_connection(server, false);
    // For TLS connections, `text` is empty. A plaintext error would only break the handshake, so the connection is just
    // closed.
    let _best_effort = socket.send(text.as_bytes());
}

fn count_connection(server: &Server, welcome: bool) {
    let mut counters = holdfast_engine::stats::Counters::default();
    if welcome {
        counters.connections = 1;
    } else {
        counters.rejected_connections = 1;
    }
    server
        .engine
        .stats
        .add(server.engine.rows.of(RowOwner::Shared), &mut counters);
}

fn give(server: &Arc<Server>, accepted: Accepted) {
    workers::assign(server, |lane| serve(Arc::clone(server), accepted, lane));
}
