//! Bus connection state, for CLUSTER LINKS and INFO.
//!
//! Must not know: the content of messages.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_cluster_state::{BusAddress, NodeId};
use parking_lot::Mutex;

use super::send_queue::QueuedBytes;

/// Connection state for one peer.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerActivity {
    /// Time of the peer's last message, in Unix milliseconds.
    pub last_contact_ms: u64,
    /// The address to which this node sent its last message for the peer.
    pub address: Option<BusAddress>,
    /// Start time of the peer's inbound stream, in Unix milliseconds.
    pub inbound: Option<u64>,
    /// Size of the send queue.
    pub queued_bytes: QueuedBytes,
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    pub seen: Mutex<BTreeMap<NodeId, PeerActivity>>,
    /// The replication offsets by Raft ID. The leader learns them from the nodes, and the nodes from the leader.
    pub offsets: Mutex<BTreeMap<u64, u64>>,
    /// Nodes that the leader considers dead.
    pub down: Mutex<Vec<NodeId>>,
    /// The replicas that have data, as reported by the leader. `None` until a leader has sent the list.
    pub readable: Mutex<Option<Vec<NodeId>>>,
    /// Start time of each open connection, in Unix milliseconds, by address.
    pub open: Mutex<BTreeMap<BusAddress, u64>>,
    /// The last connection failure for each address: its time in Unix milliseconds, and its cause.
    pub last_errors: Mutex<BTreeMap<BusAddress, (u64, String)>>,
    /// Size of all send queues, including those for Pub/Sub.
    pub queued_bytes: QueuedBytes,
    pub sent: AtomicU64,
    pub received: AtomicU64,
    /// Number of messages dropped because a peer did not accept them.
    pub dropped: AtomicU64,
    /// Number of refused connections.
    pub refused: AtomicU64,
}

/// A connection failure is reported for this many milliseconds, even if the connection is open again.
const RECENT_MS: u64 = 2_000;
/// Maximum number of tracked peers.
const MAX_TRACKED_PEERS: usize = 4000;

impl Peers {
    pub(super) fn note(&self, node: NodeId, change: impl FnOnce(&mut PeerActivity)) {
        let mut seen = self.seen.lock();
        if seen.len() < MAX_TRACKED_PEERS || seen.contains_key(&node) {
            change(seen.entry(node).or_default());
        }
    }

    pub(super) fn note_offset(&self, raft_id: u64, offset: u64) {
        let mut offsets = self.offsets.lock();
        if offsets.len() >= MAX_TRACKED_PEERS {
            offsets.clear(); // most of these nodes have left, and the others report again
        }
        offsets.insert(raft_id, offset);
    }

    pub(super) fn record_failure(&self, address: &BusAddress, text: String) {
        self.last_errors.lock().insert(address.clone(), (unix_ms(), text));
    }

    /// Forgets an address that is no longer in use.
    pub(super) fn forget_address(&self, address: &BusAddress) {
        self.open.lock().remove(address);
        self.last_errors.lock().remove(address);
    }

    /// Returns the time at which the connection to this address was opened, in Unix milliseconds.
    pub(super) fn open_since(&self, address: &BusAddress) -> Option<u64> {
        self.open.lock().get(address).copied()
    }

    /// Returns the likely reason why an address did not reply.
    pub(super) fn no_reply_reason(&self, address: &BusAddress) -> Option<String> {
        let last_error = self.last_errors.lock().get(address).cloned();
        // An open connection does not prove that a recent failure is over. If the peer ends each stream, this node
        // keeps reconnecting, and each attempt opens the connection for a moment.
        let is_old = |at: u64| unix_ms().saturating_sub(at) > RECENT_MS;
        match (last_error, self.open.lock().contains_key(address)) {
            (Some((at, text)), open) if !open || !is_old(at) => Some(text),
            (_, true) => Some(
                "it was reached, but either it cannot reach this node at the address that this node announces, or the others \
                 cannot reach it at its own"
                    .to_owned(),
            ),
            (_, false) => None,
        }
    }

    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

pub(super) fn unix_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
