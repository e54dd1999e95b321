//! The shared state of one attached replica: its identity, progress and sync stage. Its connection task is in
//! [`super::link`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};

use holdfast_cluster_state::NodeId;
use holdfast_engine::client::Client;
use holdfast_rdb::envelope::Codec;
use holdfast_replication_log::Introduction;

/// A replica's synchronization stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaStage {
    /// Waiting for a snapshot.
    Waiting,
    /// The primary is sending a snapshot to the replica.
    Sending,
    /// The primary is streaming its log to the replica.
    Online,
    /// The replica asked only for a snapshot (`rdb-only`) and has received it.
    Sent,
}

const STAGES: [(ReplicaStage, &str); 4] = [
    (ReplicaStage::Waiting, "wait_bgsave"),
    (ReplicaStage::Sending, "send_bulk"),
    (ReplicaStage::Online, "online"),
    (ReplicaStage::Sent, "rdb_transmitted"),
];

impl ReplicaStage {
    /// Returns the name shown in INFO.
    pub fn name(self) -> &'static str {
        STAGES[self as usize].1
    }
}

/// A replica attached to this server.
#[derive(Debug)]
pub struct AttachedReplica {
    /// The replica's connection.
    pub client: Arc<Client>,
    /// The details that the replica sent in its handshake.
    pub who: Introduction,
    /// The node id from the handshake, or `None` if the replica is not a cluster node.
    pub node: Option<NodeId>,
    /// True if the replica used the legacy `SYNC`, which has no offsets.
    pub is_old: bool,
    /// The codec of the snapshot and the stream, if they are compressed.
    pub codec: Option<Codec>,
    /// Number of bytes of the log that have been compressed for this replica.
    pub uncompressed_bytes: AtomicU64,
    /// Number of bytes that their compression has produced.
    pub compressed_bytes: AtomicU64,
    /// Address of the connection, without the port.
    peer: String,
    stage: AtomicU8,
    /// The offset that the replica has acknowledged.
    acked: AtomicU64,
    /// The part of `acked` that the replica has applied.
    applied: AtomicU64,
    /// The offset that the replica has synced to its AOF.
    synced: AtomicU64,
    /// True once the replica has sent an acknowledgement after its snapshot.
    has_acked: AtomicBool,
    /// When the replica last sent anything, in monotonic ms.
    last_contact_ms: AtomicI64,
    /// When the socket last accepted data, in monotonic ms.
    last_send_ms: AtomicI64,
    /// True once the whole snapshot has been written to the socket.
    has_snapshot: AtomicBool,
    /// The end offset of the log data that has been written to the socket. Meaningless until the primary starts
    /// streaming the log.
    place: AtomicU64,
    /// True from the start of a full sync until the replica has caught up. During that time, the primary keeps all data
    /// that it has not yet sent to the replica, and may throttle writers.
    is_catching_up: AtomicBool,
    /// True from a call of [`Self::probe_link`] until the link's task runs.
    has_pending_probe: AtomicBool,
    /// The replica's name in the cluster, when it connected.
    pub(super) node_name: Option<String>,
}

impl AttachedReplica {
    /// Creates the state for a replica that has just requested a sync. `codecs` are those that this server allows, best
    /// first.
    pub fn new(
        client: Arc<Client>,
        who: Introduction,
        is_old: bool,
        codecs: &[Codec],
        steady_ms: i64,
    ) -> Self {
        let codec = codecs.iter().copied().find(|codec| match codec {
            Codec::Lz4 => who.lz4,
            Codec::Zstd => who.zstd,
        });
        let peer = client.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let peer = peer.trim_matches(['[', ']']).to_owned();
        Self {
            client,
            node: who.node.as_deref().and_then(NodeId::parse),
            who,
            is_old,
            codec,
            uncompressed_bytes: AtomicU64::new(0),
            compressed_bytes: AtomicU64::new(0),
            peer,
            stage: AtomicU8::new(ReplicaStage::Waiting as u8),
            acked: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            has_acked: AtomicBool::new(false),
            last_contact_ms: AtomicI64::new(steady_ms),
            last_send_ms: AtomicI64::new(steady_ms),
            has_snapshot: AtomicBool::new(false),
            place: AtomicU64::new(0),
            is_catching_up: AtomicBool::new(false),
            has_pending_probe: AtomicBool::new(false),
            node_name: None,
        }
    }

    /// Returns the replica's announced IP, or else its peer address.
    pub fn ip(&self) -> &str {
        self.who.ip.as_deref().unwrap_or(&self.peer)
    }

    /// Returns `true` if the replica has this address.
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        self.ip().eq_ignore_ascii_case(host) && self.who.port == i64::from(port)
    }

    /// Returns the node's name in a cluster, or `ip:port`, or the client id if the replica's port is not known yet.
    pub fn name(&self) -> String {
        if let Some(name) = &self.node_name {
            return name.clone();
        }
        match self.who.port {
            0 => format!("client id #{}", self.client.id),
            port => format!("{}:{port}", self.ip()),
        }
    }

    /// Returns the replica's synchronization stage.
    pub fn stage(&self) -> ReplicaStage {
        STAGES[usize::from(self.stage.load(Ordering::Acquire)) % STAGES.len()].0
    }

    pub(super) fn set_stage(&self, stage: ReplicaStage) {
        self.stage.store(stage as u8, Ordering::Release);
    }

    /// Returns the log offset that the replica has acknowledged.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Acquire)
    }

    /// Returns the log offset up to which a read on the replica sees the writes. WAIT uses this offset.
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Records that the replica has stored the log up to `offset`, without having applied it.
    pub(super) fn note_stored(&self, offset: u64) {
        self.acked.fetch_max(offset, Ordering::AcqRel);
    }

    /// Returns the log offset that the replica has synced to its AOF.
    pub fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Records an acknowledgement. Offsets lower than earlier ones are ignored.
    pub(super) fn note_ack(&self, received: Option<u64>, synced: Option<u64>) {
        if let Some(offset) = received {
            self.note_stored(offset);
            self.applied.fetch_max(offset, Ordering::AcqRel);
            self.has_acked.store(true, Ordering::Release);
        }
        if let Some(offset) = synced {
            self.synced.fetch_max(offset, Ordering::AcqRel);
        }
    }

    /// Returns `true` if the replica has sent an acknowledgement.
    pub fn has_acked(&self) -> bool {
        self.has_acked.load(Ordering::Acquire)
    }

    /// Records activity from the replica: an acknowledgement, or the keepalive newline that it sends while loading.
    pub(super) fn record_activity(&self, steady_ms: i64) {
        self.last_contact_ms.store(steady_ms, Ordering::Relaxed);
    }

    /// Returns the time since the replica last sent anything, in ms.
    pub fn silent_ms(&self, steady_ms: i64) -> i64 {
        (steady_ms - self.last_contact_ms.load(Ordering::Relaxed)).max(0)
    }

    /// Records that the socket accepted data.
    pub(super) fn record_send_progress(&self, steady_ms: i64) {
        self.last_send_ms.store(steady_ms, Ordering::Relaxed);
    }

    /// Records that the whole snapshot has been written to the socket.
    pub(super) fn note_snapshot(&self) {
        self.has_snapshot.store(true, Ordering::Relaxed);
    }

    /// Returns the time since the full sync last made progress, in ms.
    ///
    /// While the snapshot is being sent, only a successful socket write counts as progress. Keepalives are ignored,
    /// because a replica can send them without reading any data. After the snapshot is sent, keepalives count too.
    pub(super) fn stuck_ms(&self, steady_ms: i64) -> i64 {
        let stuck_ms = (steady_ms - self.last_send_ms.load(Ordering::Relaxed)).max(0);
        match self.has_snapshot.load(Ordering::Relaxed) {
            true => stuck_ms.min(self.silent_ms(steady_ms)),
            false => stuck_ms,
        }
    }

    /// Returns the offset up to which the log has been written to the socket.
    pub fn place(&self) -> u64 {
        self.place.load(Ordering::Acquire)
    }

    pub(super) fn set_position(&self, offset: u64) {
        self.place.store(offset, Ordering::Release);
    }

    /// Returns `true` if writers may be throttled so that this replica can catch up.
    pub fn is_catching_up(&self) -> bool {
        self.is_catching_up.load(Ordering::Acquire)
    }

    pub(super) fn set_catching_up(&self, on: bool) {
        self.is_catching_up.store(on, Ordering::Release);
    }

    /// Wakes the task that serves this replica's link. Returns `false` if that task has not run since the previous call,
    /// so that the primary has neither sent its log nor read an acknowledgement.
    pub fn probe_link(&self) -> bool {
        let has_run = !self.has_pending_probe.swap(true, Ordering::AcqRel);
        self.client.waker.wake();
        has_run
    }

    /// Records that the link's task runs. It must have registered its waker, or it could miss the next probe.
    pub(super) fn answer_probe(&self) {
        self.has_pending_probe.store(false, Ordering::Release);
    }

    /// Returns `true` if the replica counts toward `min-replicas-to-write`.
    pub fn is_good(&self, steady_ms: i64, max_lag_s: i64) -> bool {
        self.stage() == ReplicaStage::Online
            && !self.client.is_killed()
            && self.silent_ms(steady_ms) / 1000 <= max_lag_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepalives_count_as_progress_only_after_the_snapshot() {
        let client = Client::new(1, "127.0.0.1:2".into(), "127.0.0.1:1".into(), -1, 0, false);
        let replica = AttachedReplica::new(Arc::new(client), Introduction::default(), false, &[], 0);
        replica.record_send_progress(1_000);
        replica.record_activity(9_000);
        assert_eq!(replica.stuck_ms(10_000), 9_000);
        replica.note_snapshot();
        assert_eq!(replica.stuck_ms(10_000), 1_000);
    }
}
