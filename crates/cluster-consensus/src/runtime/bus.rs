//! The cluster bus: one outbound message stream per peer, plus inbound streams. A message is dropped if the peer does
//! not accept it in time. The engine resends important messages.
//!
//! Must not know: what the messages mean.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use holdfast_cluster_state::{BusAddress, NodeId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status, Streaming};

use super::accept::Acceptor;
use super::answer::{Answering, is_for};
use super::auth::{Admitted, Purpose, Security};
use super::chunks::Chunks;
use super::connect::connect;
use super::driver::DriverCommand;
use super::handle::DriverShared;
use super::notices::{chain, chain_of_status};
use super::peers::{Peers, unix_ms};
use super::send_queue::{Queued, SendQueue};
use crate::engine::Outgoing;
use crate::proto::bus_client::BusClient;
use crate::proto::bus_server::{Bus, BusServer};
use crate::proto::envelope::Payload;
use crate::proto::{CallChunk, Envelope, Publish, SendEnd};

/// Maximum message size, in bytes. It is large because a snapshot is sent as one message.
pub(super) const MAX_MESSAGE_BYTES: usize = 256 << 20;
/// Maximum number of open HTTP/2 streams per connection. Each request in progress uses one stream.
const MAX_STREAMS: u32 = 128;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which an unanswered ping closes an inbound connection. It only frees resources, because the sender decides
/// when to reconnect.
const INBOUND_TIMEOUT: Duration = Duration::from_secs(15);
const BACK_OFF: Duration = Duration::from_millis(50);
const MAX_BACK_OFF: Duration = Duration::from_millis(500);
/// Timeout after which an idle connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of admitted connections that wait for their gRPC server.
const MAX_WAITING_CONNECTIONS: usize = 16;

/// The resources needed to start the bus.
pub(super) struct Parts {
    pub listeners: Vec<TcpListener>,
    pub security: Security,
    pub inputs: mpsc::Sender<DriverCommand>,
    /// Queue for pub/sub messages received from other nodes.
    pub published: mpsc::Sender<Publish>,
    pub calls: Arc<Answering>,
    pub links: super::BusLinks,
}

/// The sending side: a queue and a task for each address.
pub(super) struct BusSender {
    purpose: Purpose,
    security: Security,
    shared: Arc<DriverShared>,
    /// The registry that tracks this sender's connections.
    peers: Arc<Peers>,
    queues: BTreeMap<BusAddress, SendQueue>,
}

impl BusSender {
    pub(super) fn new(
        purpose: Purpose,
        security: Security,
        shared: Arc<DriverShared>,
        peers: Arc<Peers>,
    ) -> Self {
        Self {
            purpose,
            security,
            shared,
            peers,
            queues: BTreeMap::new(),
        }
    }

    /// Returns the send queue for an address.
    pub(super) fn queue(&mut self, to: &BusAddress) -> SendQueue {
        if self.queues.get(to).is_none_or(SendQueue::is_closed) {
            self.queues.retain(|_, queue| !queue.is_closed());
        }
        if let Some(queue) = self.queues.get(to) {
            return queue.clone();
        }
        let (queue, messages) = SendQueue::new(&self.shared.peers.queued_bytes);
        let peer = PeerSender {
            address: to.clone(),
            purpose: self.purpose,
            security: self.security.clone(),
            shared: Arc::clone(&self.shared),
            peers: Arc::clone(&self.peers),
        };
        tokio::spawn(peer.run(messages));
        self.queues.insert(to.clone(), queue.clone());
        queue
    }

    pub(super) fn send(&mut self, message: Outgoing) {
        let Outgoing { to, node, envelope } = message;
        if to.port == 0 || to.host.is_empty() {
            return;
        }
        let queue = self.queue(&to);
        match queue.push(envelope) {
            true => Peers::count(&self.shared.peers.sent),
            false => Peers::count(&self.shared.peers.dropped),
        }
        if let Some(node) = node {
            self.shared.peers.note(node, |seen| {
                seen.queued_bytes = queue.bytes;
                if seen.address.as_ref() != Some(&to) {
                    seen.address = Some(to);
                }
            });
        }
    }
}

/// One peer's sending task.
struct PeerSender {
    address: BusAddress,
    purpose: Purpose,
    security: Security,
    shared: Arc<DriverShared>,
    peers: Arc<Peers>,
}

impl PeerSender {
    async fn run(self, mut messages: mpsc::Receiver<Queued>) {
        let mut back_off = BACK_OFF;
        loop {
            let Ok(Some(first)) = tokio::time::timeout(IDLE_TIMEOUT, messages.recv()).await else {
                self.peers.forget_address(&self.address);
                return;
            };
            let reached = connect(
                &self.address,
                self.purpose,
                &self.security,
                &self.shared,
                KEEPALIVE_INTERVAL,
            )
            .await;
            if let Err(error) = &reached {
                let (notice, why) = (self.notice(), chain(error));
                if self.shared.notices.due(&format!("{notice}: {why}")) {
                    tracing::warn!("Cluster bus: {notice} is unreachable: {why}");
                }
                self.peers.record_failure(&self.address, why);
            }
            if let Ok(client) = reached {
                let client = client.max_encoding_message_size(MAX_MESSAGE_BYTES);
                back_off = BACK_OFF;
                self.shared.notices.over(&format!("{}:", self.notice()));
                self.peers.open.lock().insert(self.address.clone(), unix_ms());
                let idle = self.stream(client, first, &mut messages).await;
                if idle {
                    self.peers.forget_address(&self.address);
                    return;
                }
                self.peers.open.lock().remove(&self.address);
            }
            // Drop the queued messages, which will be stale by the time the peer is back.
            tokio::time::sleep(back_off).await;
            back_off = (back_off * 2).min(MAX_BACK_OFF);
            while messages.try_recv().is_ok() {
                Peers::count(&self.peers.dropped);
            }
        }
    }

    fn notice(&self) -> String {
        let (view, BusAddress { host, port }) = (self.shared.view.get(), &self.address);
        let mut endpoints = view.state.nodes.values().map(|node| &node.endpoint);
        match endpoints.find(|at| !at.chosen_name.is_empty() && BusAddress::from(*at) == self.address) {
            Some(at) => format!("peer {} at {host}:{port}", at.chosen_name),
            None => format!("peer {host}:{port}"),
        }
    }

    /// Logs a warning if a stream ended with an error. The warning is rate-limited, even across reconnects.
    fn ended(&self, result: &Result<Response<SendEnd>, Status>) {
        let Err(status) = result else { return };
        let notice = self.notice();
        let why = chain_of_status(status);
        if self.shared.notices.due(&format!("{notice} broke off")) {
            tracing::warn!("Cluster bus: {notice} broke off: {why}");
        }
        self.peers
            .record_failure(&self.address, format!("it broke off: {why}"));
    }

    /// Sends messages until the stream breaks or the idle timeout expires. Returns `true` on idle timeout.
    async fn stream(
        &self,
        mut client: BusClient<Channel>,
        first: Queued,
        messages: &mut mpsc::Receiver<Queued>,
    ) -> bool {
        let (into, stream) = mpsc::channel(16);
        let call = client.send(ReceiverStream::new(stream).map(Queued::take));
        tokio::pin!(call);
        let mut next = Some(first);
        loop {
            if let Some(message) = next.take() {
                tokio::select! {
                    biased;
                    result = &mut call => {
                        self.ended(&result);
                        return false;
                    }
                    sent = into.send(message) => if sent.is_err() {
                        let result = call.await;
                        self.ended(&result);
                        return false;
                    },
                }
            }
            tokio::select! {
                message = messages.recv() => match message {
                    Some(message) => next = Some(message),
                    None => return true,
                },
                result = &mut call => {
                    self.ended(&result);
                    return false;
                }
                () = tokio::time::sleep(IDLE_TIMEOUT) => return true,
            }
        }
    }
}

/// The receiving side.
#[derive(Clone)]
struct Receiver {
    published: mpsc::Sender<Publish>,
    calls: Arc<Answering>,
    inputs: mpsc::Sender<DriverCommand>,
    shared: Arc<DriverShared>,
}

/// A guard that unregisters an inbound stream on drop, so that the cleanup also runs after an error.
struct Inbound {
    shared: Arc<DriverShared>,
    /// Start time of the stream, in Unix milliseconds.
    since: u64,
    node: Option<NodeId>,
}

impl Drop for Inbound {
    fn drop(&mut self) {
        if let Some(node) = self.node {
            self.shared.peers.note(node, |seen| {
                // Clear `inbound` only if it holds this stream's start time. The peer may already have opened a newer
                // stream.
                seen.inbound = seen.inbound.filter(|since| *since != self.since);
            });
        }
    }
}

#[tonic::async_trait]
impl Bus for Receiver {
    type CallStream = Chunks;

    async fn call(&self, request: Request<Streaming<CallChunk>>) -> Result<Response<Chunks>, Status> {
        self.calls.answer(request.into_inner()).await.map(Response::new)
    }

    async fn send(&self, request: Request<Streaming<Envelope>>) -> Result<Response<SendEnd>, Status> {
        let ip = |address: SocketAddr| address.ip().to_canonical().to_string();
        let from = request.remote_addr().map(ip);
        let mut inbound = Inbound {
            shared: Arc::clone(&self.shared),
            since: unix_ms(),
            node: None,
        };
        let to = request.local_addr().map(ip).unwrap_or_default();
        let mut stream = request.into_inner();
        while let Some(mut envelope) = stream.message().await? {
            if let Some(ip) = &from {
                fill_address(&mut envelope, ip);
            }
            envelope.reached_at = match &envelope.payload {
                Some(Payload::Meet(_)) => to.clone(),
                Some(_) | None => String::new(),
            };
            Peers::count(&self.shared.peers.received);
            if let Some(Payload::Publish(message)) = envelope.payload {
                let is_ours = is_for(&self.shared.view.get(), &envelope.cluster, envelope.to);
                if is_ours && self.published.send(message).await.is_err() {
                    return Err(Status::unavailable("the node is shutting down"));
                }
                continue;
            }
            if let Some(node) = NodeId::parse(&envelope.node) {
                match &envelope.payload {
                    Some(Payload::Status(status)) => {
                        self.shared.peers.note_offset(envelope.from, status.offset)
                    }
                    Some(Payload::Grant(grant)) => {
                        for reported in &grant.offsets {
                            self.shared.peers.note_offset(reported.node, reported.offset);
                        }
                    }
                    Some(_) | None => {}
                }
                inbound.node = Some(node);
                self.shared.peers.note(node, |seen| {
                    seen.last_contact_ms = unix_ms();
                    seen.inbound.get_or_insert(inbound.since);
                });
            }
            if self
                .inputs
                .send(DriverCommand::Message(Box::new(envelope)))
                .await
                .is_err()
            {
                return Err(Status::unavailable("the node is shutting down"));
            }
        }
        Ok(Response::new(SendEnd {}))
    }
}

/// Replaces an empty sender IP in the message with `ip`, the source IP of the connection. A sender leaves its IP empty
/// if it does not know its own address.
fn fill_address(envelope: &mut Envelope, ip: &str) {
    let fill = |endpoint: &mut Option<crate::proto::Endpoint>| {
        if let Some(endpoint) = endpoint
            && endpoint.ip.is_empty()
        {
            endpoint.ip = ip.to_owned();
        }
    };
    fill(&mut envelope.endpoint);
    if let Some(Payload::Join(request)) = &mut envelope.payload {
        fill(&mut request.reply_to);
        if let Some(newcomer) = &mut request.newcomer {
            fill(&mut newcomer.endpoint);
        }
    }
}

/// The part of the bus that runs on the engine's thread, before it has started.
pub(super) struct RaftBus {
    receiver: Receiver,
    connections: mpsc::Receiver<Admitted>,
    security: Security,
}

/// Starts the thread that accepts connections. It ends with the runtime that runs the returned part.
pub(super) fn listen(parts: Parts, shared: Arc<DriverShared>) -> std::io::Result<(RaftBus, JoinHandle<()>)> {
    let receiver = Receiver {
        published: parts.published,
        calls: parts.calls,
        inputs: parts.inputs,
        shared: Arc::clone(&shared),
    };
    let (raft, connections) = mpsc::channel(MAX_WAITING_CONNECTIONS);
    let (bulk, bulk_connections) = mpsc::channel(MAX_WAITING_CONNECTIONS);
    let acceptor = Acceptor::new(parts.security.clone(), shared, raft, bulk, parts.links);
    let serve_bulk = receiver.clone().serve(ReceiverStream::new(bulk_connections));
    let thread = acceptor.start(parts.listeners, serve_bulk)?;
    let bus = RaftBus {
        receiver,
        connections,
        security: parts.security,
    };
    Ok((bus, thread))
}

impl RaftBus {
    /// Starts to receive messages on the caller's runtime.
    pub(super) fn start(self) -> BusSender {
        let shared = Arc::clone(&self.receiver.shared);
        // If a socket cannot be moved, it is closed, and the peer connects again.
        let moved = |mut stream: Admitted| stream.move_to_this_runtime().ok().map(|()| stream);
        let connections = ReceiverStream::new(self.connections).filter_map(moved);
        tokio::spawn(self.receiver.serve(connections));
        let peers = Arc::clone(&shared.peers);
        BusSender::new(Purpose::Raft, self.security, shared, peers)
    }
}

impl Receiver {
    async fn serve(self, connections: impl Stream<Item = Admitted>) {
        let service = BusServer::new(self).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let server = Server::builder()
            .max_concurrent_streams(MAX_STREAMS)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(INBOUND_TIMEOUT));
        let connections = connections.map(Ok::<_, std::io::Error>);
        if let Err(error) = server.serve_with_incoming(service, connections).await {
            tracing::error!("the cluster bus: {error}");
        }
    }
}
