//! What everybody may know of one replica: who it is, how far it has come, how it is being served. Its own task is
//! [`super::link`]'s.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};

use holdfast_consensus::NodeId;
use holdfast_engine::client::Client;
use holdfast_log::Introduction;

/// How far a replica is on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It waits for a snapshot.
    Waiting,
    /// It is being sent one.
    Sending,
    /// It follows the log.
    Online,
    /// It wanted a snapshot alone, and has it.
    Sent,
}

const STAGES: [(Stage, &str); 4] = [
    (Stage::Waiting, "wait_bgsave"),
    (Stage::Sending, "send_bulk"),
    (Stage::Online, "online"),
    (Stage::Sent, "rdb_transmitted"),
];

impl Stage {
    /// As INFO writes it.
    pub fn name(self) -> &'static str {
        STAGES[self as usize].1
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Attached {
    /// Its connection.
    pub client: Arc<Client>,
    /// What it has said of itself.
    pub who: Introduction,
    /// Its node id, as its handshake names it; None: it is no node of a cluster.
    pub node: Option<NodeId>,
    /// It does not speak of offsets: `SYNC`.
    pub is_old: bool,
    /// Address of the connection, without the port.
    peer: String,
    stage: AtomicU8,
    /// Offset that it has acknowledged.
    acked: AtomicU64,
    /// The same, of what it has synced to its append-only file.
    synced: AtomicU64,
    /// It has acknowledged something since its snapshot.
    has_acked: AtomicBool,
    /// Steady clock at its last sign of life, in ms.
    heard_ms: AtomicI64,
    /// Steady clock when its socket took something last, in ms.
    took_ms: AtomicI64,
    /// Its socket has taken the whole snapshot.
    has_snapshot: AtomicBool,
    /// Offset of the log up to which the socket has taken everything; meaningless before it is sent the log.
    place: AtomicU64,
    /// It is on its way through a full synchronization: what it has yet to get is kept, and writers are slowed for it.
    is_catching_up: AtomicBool,
}

impl Attached {
    /// A replica that has just asked for data.
    pub fn new(client: Arc<Client>, who: Introduction, is_old: bool, steady_ms: i64) -> Self {
        let peer = client.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let peer = peer.trim_matches(['[', ']']).to_owned();
        Self {
            client,
            node: who.node.as_deref().and_then(NodeId::parse),
            who,
            is_old,
            peer,
            stage: AtomicU8::new(Stage::Waiting as u8),
            acked: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            has_acked: AtomicBool::new(false),
            heard_ms: AtomicI64::new(steady_ms),
            took_ms: AtomicI64::new(steady_ms),
            has_snapshot: AtomicBool::new(false),
            place: AtomicU64::new(0),
            is_catching_up: AtomicBool::new(false),
        }
    }

    /// The address that it is known by.
    pub fn ip(&self) -> &str {
        self.who.ip.as_deref().unwrap_or(&self.peer)
    }

    /// Whether it is known by this address.
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        self.ip().eq_ignore_ascii_case(host) && self.who.port == i64::from(port)
    }

    /// `ip:port`, or the client's id while its port is not known.
    pub fn name(&self) -> String {
        match self.who.port {
            0 => format!("client id #{}", self.client.id),
            port => format!("{}:{port}", self.ip()),
        }
    }

    /// How far it is.
    pub fn stage(&self) -> Stage {
        STAGES[usize::from(self.stage.load(Ordering::Acquire)) % STAGES.len()].0
    }

    pub(super) fn set_stage(&self, stage: Stage) {
        self.stage.store(stage as u8, Ordering::Release);
    }

    /// Offset of the log that it has acknowledged.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Acquire)
    }

    /// The same, of what it has synced to its append-only file.
    pub fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Notes what it says that it has; less than before does not count.
    pub(super) fn note_ack(&self, received: Option<u64>, synced: Option<u64>) {
        if let Some(offset) = received {
            self.acked.fetch_max(offset, Ordering::AcqRel);
            self.has_acked.store(true, Ordering::Release);
        }
        if let Some(offset) = synced {
            self.synced.fetch_max(offset, Ordering::AcqRel);
        }
    }

    /// It has acknowledged something.
    pub fn has_acked(&self) -> bool {
        self.has_acked.load(Ordering::Acquire)
    }

    /// A sign of life: an acknowledgement, or the newline that a replica sends while it loads.
    pub(super) fn note_heard(&self, steady_ms: i64) {
        self.heard_ms.store(steady_ms, Ordering::Relaxed);
    }

    /// Time since its last sign of life, in ms.
    pub fn silent_ms(&self, steady_ms: i64) -> i64 {
        (steady_ms - self.heard_ms.load(Ordering::Relaxed)).max(0)
    }

    /// Its socket has taken something.
    pub(super) fn note_took(&self, steady_ms: i64) {
        self.took_ms.store(steady_ms, Ordering::Relaxed);
    }

    /// Its socket has taken the whole snapshot.
    pub(super) fn note_snapshot(&self) {
        self.has_snapshot.store(true, Ordering::Relaxed);
    }

    /// Time since it went on with its full synchronization, in ms: since its socket took something, or, once that has taken the
    /// whole snapshot, it said that it loads. Before that, signs of life are no excuse for a replica that does not read.
    pub(super) fn stuck_ms(&self, steady_ms: i64) -> i64 {
        let stuck_ms = (steady_ms - self.took_ms.load(Ordering::Relaxed)).max(0);
        match self.has_snapshot.load(Ordering::Relaxed) {
            true => stuck_ms.min(self.silent_ms(steady_ms)),
            false => stuck_ms,
        }
    }

    /// Offset up to which its socket has taken the log.
    pub fn place(&self) -> u64 {
        self.place.load(Ordering::Acquire)
    }

    pub(super) fn set_place(&self, offset: u64) {
        self.place.store(offset, Ordering::Release);
    }

    /// Writers are slowed for it, so that it reaches the log's end.
    pub fn is_catching_up(&self) -> bool {
        self.is_catching_up.load(Ordering::Acquire)
    }

    pub(super) fn set_catching_up(&self, on: bool) {
        self.is_catching_up.store(on, Ordering::Release);
    }

    /// True if it counts for `min-replicas-to-write`.
    pub fn is_good(&self, steady_ms: i64, max_lag_s: i64) -> bool {
        self.stage() == Stage::Online
            && !self.client.is_killed()
            && self.silent_ms(steady_ms) / 1000 <= max_lag_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signs_of_life_excuse_only_who_has_its_snapshot() {
        let client = Client::new(1, "127.0.0.1:2".into(), "127.0.0.1:1".into(), -1, 0, false);
        let replica = Attached::new(Arc::new(client), Introduction::default(), false, 0);
        replica.note_took(1_000);
        replica.note_heard(9_000);
        assert_eq!(replica.stuck_ms(10_000), 9_000);
        replica.note_snapshot();
        assert_eq!(replica.stuck_ms(10_000), 1_000);
    }
}
