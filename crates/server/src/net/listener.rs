//! Listening sockets. Each new connection goes to the lane with the fewest connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use holdfast_acl::Account;
use holdfast_admin::HttpPeer;
use holdfast_base_net::bind::{PortKind, Service};
use holdfast_base_net::stream::ClientStream;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::rows::RowOwner;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
use tokio::net::UnixListener;

use crate::net::connection::{self, Connection};
use crate::net::workers;
use crate::panic_report::AbortOnPanic;
use crate::server::Server;

/// The addresses of a cluster's nodes may exceed `maxclients` by this many connections, so that clients cannot lock out
/// the replicas.
pub const NODE_CONNECTIONS: usize = 16;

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

/// A listening TCP socket. Its connections are not registered with this thread's runtime, because a worker serves them.
///
/// A connection inherits the listener's socket options, which saves five system calls.
#[derive(Debug)]
pub struct TcpAcceptor {
    listener: mio::net::TcpListener,
    /// The same socket, used only to wait for a connection. Tokio's listener cannot wait without accepting, and its
    /// `AsyncFd` needs `unsafe`.
    readiness: tokio::net::TcpStream,
    /// The value of `tcp-keepalive` in the listener's options, once they are set.
    keepalive: Option<Duration>,
    /// True while the backlog may hold connections that are older than the listener's options.
    has_old_connections: bool,
}

impl TcpAcceptor {
    /// Registers a non-blocking listener with this thread's runtime.
    pub fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        Ok(Self {
            readiness: tokio::net::TcpStream::from_std(OwnedFd::from(listener.try_clone()?).into())?,
            listener: mio::net::TcpListener::from_std(listener),
            keepalive: None,
            has_old_connections: true,
        })
    }

    async fn accept(&mut self) -> io::Result<(std::net::TcpStream, SocketAddr)> {
        let accept = || {
            let accepted = self.listener.accept();
            self.has_old_connections &= !matches!(&accepted, Err(e) if e.kind() == io::ErrorKind::WouldBlock);
            accepted
        };
        let (stream, peer) = self.readiness.async_io(Interest::READABLE, accept).await?;
        Ok((stream.into(), peer))
    }

    /// Ensures that a connection that was just accepted has the current socket options.
    fn configure(&mut self, stream: &std::net::TcpStream, keepalive: Duration) -> io::Result<()> {
        if self.keepalive != Some(keepalive) {
            set_options(&self.listener, keepalive)?;
            (self.keepalive, self.has_old_connections) = (Some(keepalive), true);
        }
        // On macOS, a connection does not inherit the listener's idle time.
        match self.has_old_connections || !cfg!(target_os = "linux") {
            true => set_options(stream, keepalive),
            false => Ok(()),
        }
    }
}

/// Serves an accepted socket in `lane` until the connection closes.
async fn serve(server: Arc<Server>, accepted: Accepted, service: Service, lane: usize) {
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
    if let Ok(mut connection) = opened {
        match (service, server.forwarding.get()) {
            (Service::Standalone, Some(forwarding)) => forwarding.enter(&mut connection.session, lane),
            (Service::Sentinel, _) => crate::sentinel::enter(&server, &mut connection.session),
            (Service::Node, _) | (Service::Standalone, None) => {}
        }
        connection::serve(connection).await;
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

/// Creates the client and the connection for a socket.
fn enter(
    server: &Arc<Server>,
    stream: ClientStream,
    addr: String,
    laddr: String,
    fd: i32,
    unix: bool,
) -> Connection {
    let client = Client::new(
        server.engine.clients.next_id(),
        addr,
        laddr,
        fd,
        server.engine.steady_ms(),
        unix,
    );
    client.set_flag(flag::TLS, matches!(stream, ClientStream::Tls(_)));
    if server.engine.config.cluster_announce_client_external_only() {
        let is_local = unix || client.addr.parse().is_ok_and(holdfast_base_net::subnet::is_local);
        client.set_flag(flag::LOCAL_SUBNET, is_local);
    }
    register(server, stream, client)
}

/// Adds a client to the server, and creates its connection.
pub(super) fn register(server: &Arc<Server>, stream: ClientStream, client: Client) -> Connection {
    let client = Arc::new(client);
    server.engine.apply_output_limit(&client);
    server.engine.clients.add(Arc::clone(&client));
    tracing::debug!(client = client.id, addr = client.addr, "accepted");
    Connection::new(stream, Arc::clone(server), client)
}

/// Accepts TCP connections until shutdown.
pub async fn accept_tcp(server: Arc<Server>, mut listener: TcpAcceptor, kind: PortKind) {
    let _needed = AbortOnPanic;
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => match listener.configure(&stream, server.engine.config.tcp_keepalive()) {
                Ok(()) => admit_tcp(&server, stream, peer, kind),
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
                    give(&server, Accepted::Unix(stream), Service::Node);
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
    service: Service,
) -> io::Result<UnixStream> {
    let has_room = server.engine.clients.count() < max_clients(server);
    count_connection(server, has_room);
    if !has_room {
        return Err(io::Error::other("max number of clients reached"));
    }
    let (admin_end, worker_end) = UnixStream::pair()?;
    admin_end.set_nonblocking(true)?;
    worker_end.set_nonblocking(true)?;
    give(
        server,
        Accepted::Console(worker_end, Box::new(peer), account),
        service,
    );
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

/// Returns `true` if a TCP connection is within the limit on clients.
fn has_room(server: &Server, peer: IpAddr, service: Service) -> bool {
    let Some(excess) = server.engine.clients.count().checked_sub(max_clients(server)) else {
        return true;
    };
    service == Service::Node && excess < NODE_CONNECTIONS && is_cluster_member(server, peer)
}

fn is_cluster_member(server: &Server, peer: IpAddr) -> bool {
    server.cluster.get().is_some_and(|cluster| {
        let view = cluster.view();
        let mut nodes = view.state.nodes.values();
        nodes.any(|node| node.endpoint.ip.parse() == Ok(peer.to_canonical()))
    })
}

fn admit_tcp(server: &Arc<Server>, stream: std::net::TcpStream, peer: SocketAddr, kind: PortKind) {
    let PortKind { tls, service } = kind;
    if !has_room(server, peer.ip(), service) {
        refuse(
            server,
            SockRef::from(&stream),
            if tls { "" } else { MAX_CLIENTS_ERROR },
        );
        return;
    }
    if server.engine.config.protected_mode()
        && server.engine.acl.users.default_is_open()
        && !is_loopback(&peer)
    {
        refuse(server, SockRef::from(&stream), if tls { "" } else { PROTECTED });
        return;
    }
    count_connection(server, true);
    let accepted = if tls {
        Accepted::Tls(stream, peer)
    } else {
        Accepted::Tcp(stream, peer)
    };
    give(server, accepted, service);
}

/// Sets `TCP_NODELAY`, and the idle time after which keepalive probes start. Zero disables the probes.
fn set_options(socket: &impl AsFd, keepalive: Duration) -> io::Result<()> {
    /// Linux rejects longer times.
    const MAX_KEEPALIVE: Duration = Duration::from_secs(32_767);
    let (socket, keepalive) = (SockRef::from(socket), keepalive.min(MAX_KEEPALIVE));
    socket.set_tcp_nodelay(true)?;
    if keepalive.is_zero() {
        return socket.set_keepalive(false);
    }
    let probes = TcpKeepalive::new()
        .with_time(keepalive)
        .with_interval((keepalive / 3).max(Duration::from_secs(1)))
        .with_retries(3);
    socket.set_tcp_keepalive(&probes)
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

fn give(server: &Arc<Server>, accepted: Accepted, service: Service) {
    workers::assign(server, |lane| serve(Arc::clone(server), accepted, service, lane));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_connection_gets_the_current_options() -> io::Result<()> {
        holdfast_base_threads::runtime()
            .enable_all()
            .build()?
            .block_on(async {
                let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
                listener.set_nonblocking(true)?;
                let address = listener.local_addr()?;
                let mut acceptor = TcpAcceptor::new(listener)?;
                for keepalive in [300, 300, 60, 60, 0, 0].map(Duration::from_secs) {
                    let _clients = [(); 2].map(|()| std::net::TcpStream::connect(address).unwrap());
                    for _ in 0..2 {
                        let (stream, _) = acceptor.accept().await?;
                        acceptor.configure(&stream, keepalive)?;
                        let socket = SockRef::from(&stream);
                        assert!(socket.tcp_nodelay()?);
                        assert_eq!(socket.keepalive()?, !keepalive.is_zero());
                        assert!(keepalive.is_zero() || socket.tcp_keepalive_time()? == keepalive);
                    }
                    assert!(futures_util::FutureExt::now_or_never(acceptor.accept()).is_none());
                    assert!(!acceptor.has_old_connections);
                }
                Ok(())
            })
    }
}
