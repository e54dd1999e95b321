//! Forwards pub/sub messages to and from other nodes. A task of the control runtime sends them, and a thread delivers
//! those that arrive. The messages share neither a thread nor connections with Raft, so a flood of them cannot delay
//! consensus traffic.
//!
//! Publishers should be throttled if another node is slow, but not if that node has stopped accepting messages
//! entirely.
//!
//! Must not know: the subscribers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_base_memory::reserve;
use holdfast_base_notify::Notifier;
use holdfast_base_threads::control;
use holdfast_cluster_state::state::{Node, View};
use holdfast_cluster_state::{BusAddress, NodeId};
use tokio::sync::mpsc;

use super::auth::{Purpose, Security};
use super::bus::{BusSender, MAX_MESSAGE_BYTES};
use super::handle::DriverShared;
use super::peers::Peers;
use super::send_queue::{MAX_QUEUED_MESSAGES, SendQueue};
use crate::proto::envelope::Payload;
use crate::proto::{Envelope, Publish};

/// Callback for a message published on another node. Its arguments are the channel, the message, and whether the
/// channel is sharded.
pub type Published = Arc<dyn Fn(&[u8], &[u8], bool) + Send + Sync>;

/// Maximum number of queued outbound messages. The limit is high because a transaction or script can publish many
/// messages without being throttled.
const MAX_WAITING: usize = 1 << 17;
/// Maximum total size of queued outbound messages, in bytes.
const MAX_WAITING_BYTES: usize = 256 << 20;
/// Sets the queue size at which publishers are throttled. A value of 4 means a quarter of the queue's limit, in either
/// messages or bytes.
const THROTTLE_DIVISOR: usize = 4;
/// Maximum number of bytes queued for one peer. The number of queued bytes is only an estimate: it assumes that every
/// queued message is as large as the one being added.
const MAX_PEER_BYTES: usize = 64 << 20;
/// Maximum size of a message that is forwarded to other nodes, in bytes. A larger message reaches only local
/// subscribers. Forwarding it would exceed the bus's size limit, so the stream would be closed and all queued messages
/// lost. The default output buffer limits are too small for such a message anyway.
const MAX_LEN: usize = MAX_MESSAGE_BYTES - (1 << 16);
/// How long to wait for space in a slow node's queue. There is no wait if the node is known to be dead.
const SLOW_PEER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Capacity of the inbound message queue. When it is full, further messages wait on the sending node.
const MAX_INBOUND_MESSAGES: usize = 16;

/// Handle for publishing messages to other nodes.
pub(super) struct Publisher {
    queue: mpsc::Sender<Publish>,
    bytes: Arc<AtomicUsize>,
    shared: Arc<DriverShared>,
    publishers: Arc<Notifier>,
}

impl Publisher {
    /// Sends a message to the other nodes, if any. The message is dropped if it is too large or the queue is full.
    pub(super) fn publish(&self, channel: &[u8], message: &[u8], sharded: bool) {
        if self.shared.view.get().state.nodes.len() < 2 {
            return;
        }
        let size = channel.len() + message.len();
        if size > MAX_LEN {
            Peers::count(&self.shared.peers.dropped);
            return;
        }
        let lost = self.bytes.fetch_add(size, Ordering::Relaxed) > reserve::scaled(MAX_WAITING_BYTES)
            || self
                .queue
                .try_send(publication(channel, message, sharded))
                .is_err();
        if lost {
            self.bytes.fetch_sub(size, Ordering::Relaxed);
            // The sending task may have seen these bytes as congestion after its last message.
            self.publishers.notify();
            Peers::count(&self.shared.peers.dropped);
        }
    }

    /// Returns the size of the messages that are not in the peers' queues yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_congested(&self) -> bool {
        is_congested(self.queue.capacity(), &self.bytes)
    }
}

/// Returns `true` if publishers should wait. `room` is the number of messages that the queue can still take.
fn is_congested(room: usize, bytes: &AtomicUsize) -> bool {
    room < MAX_WAITING - MAX_WAITING / THROTTLE_DIVISOR
        || bytes.load(Ordering::Relaxed) > reserve::scaled(MAX_WAITING_BYTES) / THROTTLE_DIVISOR
}

fn publication(channel: &[u8], message: &[u8], sharded: bool) -> Publish {
    Publish {
        channel: Bytes::copy_from_slice(channel),
        message: Bytes::copy_from_slice(message),
        sharded,
    }
}

/// Starts the sending task, which ends when the publisher is dropped.
pub(super) fn start(security: Security, shared: Arc<DriverShared>, publishers: Arc<Notifier>) -> Publisher {
    let (queue, published) = mpsc::channel(MAX_WAITING);
    let bytes = Arc::new(AtomicUsize::new(0));
    let delivery = PublishDelivery {
        // These connections do not appear in CLUSTER LINKS.
        sender: BusSender::new(Purpose::Bulk, security, Arc::clone(&shared), Arc::default()),
        shared: Arc::clone(&shared),
        slow: BTreeSet::new(),
        publishers: Arc::clone(&publishers),
    };
    control::spawn(delivery.run(published, Arc::clone(&bytes)));
    Publisher {
        queue,
        bytes,
        shared,
        publishers,
    }
}

/// Starts the thread that delivers messages from other nodes to local subscribers. A separate thread is used because
/// delivery to many subscribers is slow. The thread exits when the returned sender and its clones are dropped.
pub(super) fn receive(published: Published) -> std::io::Result<mpsc::Sender<Publish>> {
    let (queue, mut arrived) = mpsc::channel::<Publish>(MAX_INBOUND_MESSAGES);
    holdfast_base_threads::spawn("cluster-heard", move || {
        while let Some(message) = arrived.blocking_recv() {
            published(&message.channel, &message.message, message.sharded);
            drop(message);
        }
    })?;
    Ok(queue)
}

struct PublishDelivery {
    sender: BusSender,
    shared: Arc<DriverShared>,
    /// Peers for which a send timed out. A peer is removed from this set when it accepts a message again.
    slow: BTreeSet<BusAddress>,
    publishers: Arc<Notifier>,
}

impl PublishDelivery {
    async fn run(mut self, mut published: mpsc::Receiver<Publish>, waiting: Arc<AtomicUsize>) {
        while let Some(message) = published.recv().await {
            let size = message.channel.len() + message.message.len();
            self.deliver(&message).await;
            waiting.fetch_sub(size, Ordering::Relaxed);
            if !is_congested(published.capacity(), &waiting) {
                self.publishers.notify();
            }
        }
    }

    async fn deliver(&mut self, message: &Publish) {
        let view = self.shared.view.get();
        let down = self.shared.peers.down.lock().clone();
        for node in receivers(&view, message.sharded).filter(|node| !down.contains(&node.id)) {
            let to = BusAddress::from(&node.endpoint);
            if to.host.is_empty() || to.port == 0 {
                continue; // the address is not known yet
            }
            let queue = self.sender.queue(&to);
            let envelope = Envelope {
                node: view.me.to_string(),
                cluster: view.state.cluster.to_string(),
                to: node.raft_id,
                payload: Some(Payload::Publish(message.clone())),
                ..Envelope::default()
            };
            let has_room = self.has_room(&queue, node.id, &to, message.message.len()).await;
            let taken = has_room && queue.push(envelope);
            let counter = if taken {
                &self.shared.peers.sent
            } else {
                &self.shared.peers.dropped
            };
            Peers::count(counter);
        }
    }

    /// Waits until a node's queue has space for a message of `len` bytes. Returns `false` if no space becomes available
    /// in time.
    async fn has_room(&mut self, queue: &SendQueue, node: NodeId, to: &BusAddress, len: usize) -> bool {
        let is_full = || {
            let waiting = queue.waiting();
            waiting == MAX_QUEUED_MESSAGES || waiting * len > reserve::scaled(MAX_PEER_BYTES)
        };
        let begin = Instant::now();
        while is_full() {
            let is_down = self.shared.peers.down.lock().contains(&node);
            if is_down || self.slow.contains(to) || begin.elapsed() > SLOW_PEER_TIMEOUT {
                self.slow.insert(to.clone());
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if !self.slow.is_empty() {
            self.slow.remove(to);
        }
        true
    }
}

/// Returns all other nodes. If `sharded` is true, returns only the other members of this node's group.
fn receivers(view: &View, sharded: bool) -> impl Iterator<Item = &Node> {
    let mine = view.state.nodes.get(&view.me).map(|node| node.node_group);
    let others = view.state.nodes.values().filter(|node| node.id != view.me);
    others.filter(move |node| !sharded || Some(node.node_group) == mine)
}
