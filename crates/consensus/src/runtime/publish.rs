//! Messages that were published here, on their way to subscribers on other nodes, and those that come from there. Both ways
//! have a thread of their own, and the way out has its own connections: no flood of them keeps what the engine has to say or to
//! hear waiting. Who publishes faster than the others take it should wait; a node that takes nothing is not waited for. Must not
//! know: who listens.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_threads::memory;
use tokio::sync::mpsc;

use super::auth::Security;
use super::bus::{MAX_MESSAGE, MAX_QUEUE, Sender};
use super::connect::Connector;
use super::handle::Shared;
use super::peers::Peers;
use crate::engine::Address;
use crate::ids::NodeId;
use crate::proto::envelope::Payload;
use crate::proto::{Envelope, Publish};
use crate::state::{Node, View};

/// Takes what was published on another node: channel, message, and whether the channel is a shard's.
pub type Published = Arc<dyn Fn(&[u8], &[u8], bool) + Send + Sync>;

/// Messages that may wait here; a transaction or a script may publish many that nobody can hold back.
const MAX_WAITING: usize = 1 << 17;
/// The same in bytes.
const MAX_WAITING_BYTES: usize = 256 << 20;
/// From this part of both on publishers should wait.
const CROWDED: usize = 4;
/// Bytes that may wait for one node, taking each message for as long as the next one.
const MAX_PEER_BYTES: usize = 64 << 20;
/// A longer message than this reaches the subscribers of its own node alone: the bus would take it for an attack, and end the
/// stream with all that waits in it. No subscriber gets one with the output limits that servers start with.
const MAX_LEN: usize = MAX_MESSAGE - (1 << 16);
/// How long a node is waited for that is not known to be dead.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(1);
/// Messages from other nodes that may wait here; further ones wait where they come from.
const MAX_ARRIVED: usize = 16;

/// What publishers hold.
pub(super) struct Publisher {
    queue: mpsc::Sender<Publish>,
    bytes: Arc<AtomicUsize>,
    shared: Arc<Shared>,
}

impl Publisher {
    /// Sends it to the others, if there are any; lost if too much waits or it is too long.
    pub(super) fn publish(&self, channel: &[u8], message: &[u8], sharded: bool) {
        if self.shared.view.get().state.nodes.len() < 2 {
            return;
        }
        let size = channel.len() + message.len();
        if size > MAX_LEN {
            Peers::count(&self.shared.peers.dropped);
            return;
        }
        let lost = self.bytes.fetch_add(size, Ordering::Relaxed) > MAX_WAITING_BYTES
            || self
                .queue
                .try_send(publication(channel, message, sharded))
                .is_err();
        if lost {
            self.bytes.fetch_sub(size, Ordering::Relaxed);
            Peers::count(&self.shared.peers.dropped);
        }
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.queue.capacity() < MAX_WAITING - MAX_WAITING / CROWDED
            || self.bytes.load(Ordering::Relaxed) > MAX_WAITING_BYTES / CROWDED
    }
}

fn publication(channel: &[u8], message: &[u8], sharded: bool) -> Publish {
    Publish {
        channel: Bytes::copy_from_slice(channel),
        message: Bytes::copy_from_slice(message),
        sharded,
    }
}

/// Starts the thread. It ends when the publisher is gone.
pub(super) fn start(
    security: Security,
    tls: Option<Connector>,
    shared: Arc<Shared>,
) -> std::io::Result<Publisher> {
    let (queue, published) = mpsc::channel(MAX_WAITING);
    let bytes = Arc::new(AtomicUsize::new(0));
    let runtime = holdfast_threads::runtime().enable_all().build()?;
    let delivery = Delivery {
        // Its connections are not those that CLUSTER LINKS shows.
        sender: Sender::new(security, tls, Arc::clone(&shared), Arc::default()),
        shared: Arc::clone(&shared),
        slow: BTreeSet::new(),
    };
    let waiting = Arc::clone(&bytes);
    holdfast_threads::spawn("cluster-publish", move || {
        runtime.block_on(delivery.run(published, &waiting));
    })?;
    Ok(Publisher { queue, bytes, shared })
}

/// Starts the thread that gives what comes from other nodes to those who listen here: that takes as long as they are many. It
/// ends when the queue is gone.
pub(super) fn receive(published: Published) -> std::io::Result<mpsc::Sender<Publish>> {
    let (queue, mut arrived) = mpsc::channel::<Publish>(MAX_ARRIVED);
    holdfast_threads::spawn("cluster-heard", move || {
        while let Some(message) = arrived.blocking_recv() {
            published(&message.channel, &message.message, message.sharded);
            drop(message);
            memory::publish();
        }
    })?;
    Ok(queue)
}

struct Delivery {
    sender: Sender,
    shared: Arc<Shared>,
    /// Those that were waited for in vain, and have not taken anything since.
    slow: BTreeSet<Address>,
}

impl Delivery {
    async fn run(mut self, mut published: mpsc::Receiver<Publish>, waiting: &AtomicUsize) {
        while let Some(message) = published.recv().await {
            let size = message.channel.len() + message.message.len();
            self.deliver(&message).await;
            waiting.fetch_sub(size, Ordering::Relaxed);
        }
    }

    async fn deliver(&mut self, message: &Publish) {
        let view = self.shared.view.get();
        let down = self.shared.peers.down.lock().clone();
        for node in receivers(&view, message.sharded).filter(|node| !down.contains(&node.id)) {
            let to = Address::from(&node.endpoint);
            if to.host.is_empty() || to.port == 0 {
                continue; // nobody knows it yet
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
            let taken = has_room && queue.try_send(envelope).is_ok();
            let counter = if taken {
                &self.shared.peers.sent
            } else {
                &self.shared.peers.dropped
            };
            Peers::count(counter);
        }
    }

    /// Whether a node has room for a message of this length, or has soon.
    async fn has_room(
        &mut self,
        queue: &mpsc::Sender<Envelope>,
        node: NodeId,
        to: &Address,
        len: usize,
    ) -> bool {
        let is_full = || {
            let waiting = MAX_QUEUE - queue.capacity();
            waiting == MAX_QUEUE || waiting * len > MAX_PEER_BYTES
        };
        let begin = Instant::now();
        while is_full() {
            let is_down = self.shared.peers.down.lock().contains(&node);
            if is_down || self.slow.contains(to) || begin.elapsed() > PATIENCE {
                self.slow.insert(to.clone());
                return false;
            }
            tokio::time::sleep(PAUSE).await;
        }
        if !self.slow.is_empty() {
            self.slow.remove(to);
        }
        true
    }
}

/// The other nodes; of this node's shard alone, if `sharded`.
fn receivers(view: &View, sharded: bool) -> impl Iterator<Item = &Node> {
    let mine = view.state.nodes.get(&view.me).map(|node| node.shard);
    let others = view.state.nodes.values().filter(|node| node.id != view.me);
    others.filter(move |node| !sharded || Some(node.shard) == mine)
}
