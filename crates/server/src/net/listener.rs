//! Listening sockets. Each new connection goes to the worker with the fewest connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use holdfast_config::Param;
use holdfast_engine::SPARE_ROW;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::worker::Worker;
use holdfast_wire::stream::ClientStream;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::mpsc;

use crate::net::connection::{self, Connection};
use crate::panic_report::AbortOnPanic;
use crate::server::Server;

/// Stack size of a worker thread, in bytes. The stack must be large because a Lua script can nest 200 C function calls,
/// and some of those functions keep buffers on the stack.
const WORKER_STACK: usize = 8 << 20;

/// An accepted connection being handed to a worker.
#[derive(Debug)]
pub enum Accepted {
    /// Over TCP.
    Tcp(std::net::TcpStream, SocketAddr),
    /// Over TLS, before the handshake.
    Tls(std::net::TcpStream, SocketAddr),
    /// Over a unix socket.
    Unix(std::os::unix::net::UnixStream),
}

/// A handle for passing connections to a worker.
#[derive(Debug, Clone)]
pub struct WorkerHandle {
    row: usize,
    sender: mpsc::UnboundedSender<Accepted>,
    connections: Arc<AtomicUsize>,
}

/// Starts the worker threads.
///
/// # Errors
/// Returns an error if a thread or its runtime cannot be created.
pub fn start_workers(
    server: &Arc<Server>,
) -> io::Result<(Vec<WorkerHandle>, Vec<std::thread::JoinHandle<()>>)> {
    let mut handles = Vec::new();
    let mut threads = Vec::new();
    for id in 0..server.engine.threads {
        let (handle, thread) = start_worker(server, id, &format!("worker-{id}"))?;
        handles.push(handle);
        threads.push(thread);
    }
    Ok((handles, threads))
}

/// Starts one worker thread. `row` is its index in the per-thread counters.
fn start_worker(
    server: &Arc<Server>,
    row: usize,
    name: &str,
) -> io::Result<(WorkerHandle, std::thread::JoinHandle<()>)> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let connections = Arc::new(AtomicUsize::new(0));
    let asked = Arc::clone(server);
    let runtime = holdfast_threads::runtime_with(move || connection::before_sleep(&asked, row))
        .enable_all()
        .event_interval(61)
        .build()?;
    let (server, count) = (Arc::clone(server), Arc::clone(&connections));
    let thread = holdfast_threads::spawn_with_stack(name, WORKER_STACK, move || {
        Worker::install(Worker::new(Arc::clone(&server.engine), row));
        let gate = Arc::clone(&server);
        runtime.block_on(async {
            tokio::spawn(async move {
                let _needed = AbortOnPanic;
                gate.engine.gate.serve(row).await;
            });
            work(server, receiver, count).await;
        });
        // Leak the runtime, so that connections stay open until the process exits, as in Redis. When the connection
        // closes after SHUTDOWN, the client can then be sure that the port and the files are free.
        std::mem::forget(runtime);
    })?;
    let handle = WorkerHandle {
        row,
        sender,
        connections,
    };
    Ok((handle, thread))
}

async fn work(server: Arc<Server>, mut receiver: mpsc::UnboundedReceiver<Accepted>, count: Arc<AtomicUsize>) {
    loop {
        let accepted = tokio::select! {
            () = server.engine.shutdown.cancelled() => return,
            accepted = receiver.recv() => accepted,
        };
        let Some(accepted) = accepted else { return };
        let count = Arc::clone(&count);
        let place = ConnectionCount(count);
        if let Accepted::Tls(stream, peer) = accepted {
            let server = Arc::clone(&server);
            tokio::spawn(async move {
                match shake_hands(&server, stream, peer).await {
                    Ok(connection) => connection::serve(connection).await,
                    Err(error) => {
                        tracing::warn!(
                            "Error accepting a client connection: TLS handshake failed: {error} (addr={peer}). Check that the client uses TLS."
                        );
                    }
                }
                drop(place);
            });
            continue;
        }
        match open(&server, accepted) {
            Ok(connection) => {
                tokio::spawn(async move {
                    connection::serve(connection).await;
                    drop(place);
                });
            }
            Err(error) => tracing::debug!(%error, "a connection closed during setup"),
        }
    }
}

/// A guard that decrements the worker's connection count on drop, even if a command panics.
struct ConnectionCount(Arc<AtomicUsize>);

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Performs the TLS handshake with a timeout. The connection already counts as a client during the handshake.
async fn shake_hands(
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
    ))
}

/// Creates a connection from a socket. Runs on the worker that will serve it.
fn open(server: &Arc<Server>, accepted: Accepted) -> io::Result<Connection> {
    match accepted {
        Accepted::Tcp(s, peer) | Accepted::Tls(s, peer) => {
            let laddr = s.local_addr()?.to_string();
            let fd = s.as_raw_fd();
            let stream = ClientStream::Tcp(tokio::net::TcpStream::from_std(s)?);
            Ok(enter(server, stream, peer.to_string(), laddr, fd))
        }
        Accepted::Unix(s) => {
            let path = String::from_utf8_lossy(&server.engine.config.text(Param::Unixsocket)).into_owned();
            let fd = s.as_raw_fd();
            let addr = format!("{path}:0");
            let stream = ClientStream::Unix(tokio::net::UnixStream::from_std(s)?);
            Ok(enter(server, stream, addr.clone(), addr, fd))
        }
    }
}

/// Registers a new client and creates its connection.
fn enter(server: &Arc<Server>, stream: ClientStream, addr: String, laddr: String, fd: i32) -> Connection {
    let unix = matches!(stream, ClientStream::Unix(_));
    let client = Arc::new(Client::new(
        server.engine.clients.next_id(),
        addr,
        laddr,
        fd,
        server.engine.steady_ms(),
        unix,
    ));
    client.set_flag(flag::TLS, matches!(stream, ClientStream::Tls(_)));
    server.engine.apply_output_limit(&client);
    server.engine.clients.add(Arc::clone(&client));
    tracing::debug!(client = client.id, addr = client.addr, "accepted");
    Connection::new(stream, Arc::clone(server), client)
}

/// Accepts TCP connections until shutdown.
pub async fn accept_tcp(server: Arc<Server>, listener: TcpListener, tls: bool, workers: Vec<WorkerHandle>) {
    let _needed = AbortOnPanic;
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => match stream.into_std() {
                Ok(stream) => {
                    if let Err(error) = admit_tcp(&server, stream, peer, tls, &workers) {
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
pub async fn accept_unix(server: Arc<Server>, listener: UnixListener, workers: Vec<WorkerHandle>) {
    let _needed = AbortOnPanic;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => match stream.into_std() {
                Ok(stream) if server.engine.clients.count() < max_clients(&server) => {
                    count_connection(&server, true);
                    give(&server, &workers, Accepted::Unix(stream));
                }
                Ok(stream) => refuse(&server, SockRef::from(&stream), TOO_MANY),
                Err(error) => tracing::debug!(%error, "a connection could not be set up"),
            },
            Err(error) => accept_failed(&error).await,
        }
    }
}

/// Waits briefly after `accept` has failed. The usual cause is a lack of file descriptors, and the wait gives other
/// connections time to close.
async fn accept_failed(error: &io::Error) {
    tracing::warn!(%error, "cannot accept a connection");
    tokio::time::sleep(Duration::from_millis(100)).await;
}

const TOO_MANY: &str = "-ERR max number of clients reached\r\n";
const PROTECTED: &str = "-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers, either set a password with 'requirepass' (CONFIG SET requirepass <password>, also in the configuration file), or disable protected mode with CONFIG SET protected-mode no after making sure that the server cannot be reached from the internet.\r\n";

fn max_clients(server: &Server) -> usize {
    server.engine.config.int(Param::Maxclients) as usize
}

fn admit_tcp(
    server: &Arc<Server>,
    stream: std::net::TcpStream,
    peer: SocketAddr,
    tls: bool,
    workers: &[WorkerHandle],
) -> io::Result<()> {
    if server.engine.clients.count() >= max_clients(server) {
        refuse(server, SockRef::from(&stream), if tls { "" } else { TOO_MANY });
        return Ok(());
    }
    if server.engine.config.flag(Param::ProtectedMode)
        && server.engine.acl.users.default_is_open()
        && !is_loopback(&peer)
    {
        refuse(server, SockRef::from(&stream), if tls { "" } else { PROTECTED });
        return Ok(());
    }
    stream.set_nodelay(true)?;
    let seconds = server.engine.config.int(Param::TcpKeepalive);
    if seconds > 0 {
        let idle = Duration::from_secs(seconds as u64);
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
    give(server, workers, accepted);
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
    server.engine.stats.add(server.engine.threads, &mut counters);
}

fn give(server: &Arc<Server>, workers: &[WorkerHandle], accepted: Accepted) {
    if let Some(worker) = choose(server, workers) {
        worker.connections.fetch_add(1, Ordering::Relaxed);
        if worker.sender.send(accepted).is_err() {
            tracing::debug!("the worker has ended");
        }
    }
}

/// Returns the worker with the fewest connections, skipping workers that are busy with a script.
///
/// While a script is over its time limit, returns the spare worker instead. The regular workers may be blocked on the
/// script's locks, and a client that connects to kill the script must still be served.
fn choose<'w>(server: &'w Arc<Server>, workers: &'w [WorkerHandle]) -> Option<&'w WorkerHandle> {
    let busy = &server.engine.scripts.busy;
    let fewest = |free: bool| {
        workers
            .iter()
            .filter(|w| !free || !busy.is_stalled(w.row))
            .min_by_key(|w| w.connections.load(Ordering::Relaxed))
    };
    let free = if busy.text().is_none() { fewest(true) } else { None };
    free.or_else(|| spare(server)).or_else(|| fewest(false))
}

fn spare(server: &Arc<Server>) -> Option<&WorkerHandle> {
    if server.spare.get().is_none() {
        match start_worker(server, server.engine.threads + SPARE_ROW, "worker-spare") {
            // The thread exits with the server and does not need to be joined.
            Ok((handle, _thread)) => drop(server.spare.set(handle)),
            Err(error) => tracing::warn!(%error, "no further worker can be started while a script runs"),
        }
    }
    server.spare.get()
}
