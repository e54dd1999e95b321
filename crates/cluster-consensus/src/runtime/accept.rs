//! The `cluster-accept` thread. It accepts the connections of the bus, performs their handshakes, and receives calls and
//! Pub/Sub messages. The engine's thread gets only the Raft connections of admitted peers, so neither strangers nor large
//! messages can delay the detection of failures.
//!
//! Must not know: how peers authenticate (see `auth`).

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::auth::{Admitted, HandshakeError, Purpose, Security, TICKET_MARK, Ticket, ticket};
use super::handle::DriverShared;
use super::links::BusLinks;
use super::peers::Peers;
use super::preauth::{PreauthPool, Stay};

/// The first byte of a TLS connection: the handshake record type.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
/// Delay before retrying a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The share of a core for the handshakes of connections without this cluster's ticket, in percent.
const STRANGERS_CPU_PERCENT: u32 = 10;
/// The share of a core for the handshakes of connections with this cluster's ticket, in percent.
const MEMBERS_CPU_PERCENT: u32 = 50;

/// Admits connections, and passes each to the code for its purpose.
pub(super) struct Acceptor {
    security: Security,
    shared: Arc<DriverShared>,
    strangers: Arc<PreauthPool>,
    members: Arc<PreauthPool>,
    raft: mpsc::Sender<Admitted>,
    bulk: mpsc::Sender<Admitted>,
    links: BusLinks,
}

impl Acceptor {
    pub(super) fn new(
        security: Security,
        shared: Arc<DriverShared>,
        raft: mpsc::Sender<Admitted>,
        bulk: mpsc::Sender<Admitted>,
        links: BusLinks,
    ) -> Self {
        Self {
            security,
            shared,
            strangers: PreauthPool::new(STRANGERS_CPU_PERCENT),
            members: PreauthPool::new(MEMBERS_CPU_PERCENT),
            raft,
            bulk,
            links,
        }
    }

    /// Starts the thread, which also runs `serve_bulk`. It ends when the receiver of the Raft connections is dropped.
    pub(super) fn start(
        self,
        listeners: Vec<std::net::TcpListener>,
        serve_bulk: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<std::thread::JoinHandle<()>> {
        let runtime = holdfast_base_threads::runtime().enable_all().build()?;
        let this = Arc::new(self);
        for listener in listeners {
            let _context = runtime.enter();
            listener.set_nonblocking(true)?;
            runtime.spawn(Arc::clone(&this).listen(TcpListener::from_std(listener)?));
        }
        runtime.spawn(serve_bulk);
        holdfast_base_threads::spawn("cluster-accept", move || runtime.block_on(this.raft.closed()))
    }

    async fn listen(self: Arc<Self>, listener: TcpListener) {
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                // Retry after a delay. The error is probably temporary, such as running out of file descriptors.
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let ip = from.ip().to_canonical();
            let (this, stay) = (Arc::clone(&self), self.strangers.enter(ip));
            tokio::spawn(async move {
                match this.admit(stream, ip, stay).await {
                    Some(stream) => this.pass_on(stream).await,
                    None => Peers::count(&this.shared.peers.refused),
                }
            });
            // Let the connection show its ticket before a flood evicts it.
            tokio::task::yield_now().await;
        }
    }

    async fn pass_on(&self, stream: Admitted) {
        match stream.purpose {
            Purpose::Raft => drop(self.raft.send(stream).await),
            Purpose::Bulk => drop(self.bulk.send(stream).await),
            Purpose::Link => self.links.accept(stream),
        }
    }

    async fn admit(&self, mut stream: TcpStream, ip: IpAddr, mut stay: Stay) -> Option<Admitted> {
        let shown = stay.run(read_ticket(&mut stream)).await?.ok()?;
        if shown == Some(ticket(self.shared.view.get().state.cluster)) {
            stay = self.members.enter(ip);
        }
        stay.run_paced(self.handshake(stream, ip)).await?
    }

    /// Performs the handshake of one connection. Logs a failure, unless the peer just disconnected, as in a port scan.
    async fn handshake(&self, stream: TcpStream, ip: IpAddr) -> Option<Admitted> {
        let is_due = |what: &str| self.shared.notices.due(&format!("{what} {ip}"));
        if first_byte(&stream).await.ok()? != TLS_HANDSHAKE_RECORD {
            if is_due("stranger") {
                tracing::warn!(
                    "Cluster bus: {ip} was disconnected because it does not speak the bus's protocol; this port is for nodes only"
                );
            }
            return None;
        }
        // Without TCP_NODELAY, small messages wait for ACKs.
        let _ = stream.set_nodelay(true);
        match self.security.accept(stream, ip).await {
            Ok(stream) => return Some(stream),
            Err(HandshakeError::Tls(why)) if is_due("handshake") => {
                tracing::warn!("Cluster bus: the handshake with {ip} failed: {why}");
            }
            Err(HandshakeError::Refused(why)) if is_due("proof") => {
                tracing::warn!("Cluster bus: {ip} was refused because it {why}");
            }
            Err(_) => {}
        }
        None
    }
}

/// Reads the ticket, if the connection starts with one.
async fn read_ticket(stream: &mut TcpStream) -> io::Result<Option<Ticket>> {
    if first_byte(stream).await? != TICKET_MARK {
        return Ok(None);
    }
    let mut ticket = Ticket::default();
    stream.read_exact(&mut ticket).await?;
    Ok(Some(ticket))
}

/// Returns the next byte without consuming it.
async fn first_byte(stream: &TcpStream) -> io::Result<u8> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0]),
    }
}
