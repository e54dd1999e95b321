//! Tracks this server's role (primary or replica) and the replication history of its log.
//!
//! The rules for replication ids and offsets are in [`holdfast_replication_log`], and the primary's side is in
//! [`primary`]. A role change is triggered by REPLICAOF, FAILOVER or PSYNC ... FAILOVER. This module handles the
//! consequences, such as updating the backlog and making replicas reconnect.

#![forbid(unsafe_code)]

pub mod failover;
pub mod files;
mod marker;
pub mod primary;
pub mod reconfigure;
pub mod replica;
pub mod sentinel;

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use holdfast_base_net::client::{ClientError, ClientLimits, RespClient};
use holdfast_cluster_state::NodeId;
use holdfast_config::ReplicationAcks;
use holdfast_engine::Engine;
use holdfast_engine::role::new_id;
use holdfast_persistence::Persistence;
use holdfast_persistence::loading::Loaded;
use holdfast_replication_log::{
    FullSyncReason, History, LogPosition, LogReader, PreviousReplId, PsyncAnswer, PsyncRequest, ReplId,
    ReplicationLog,
};
use holdfast_storage::keyspace::Locked;
use parking_lot::Mutex;

use failover::Failover;
use primary::Primary;
use replica::divergence::Divergence;
use sentinel::SentinelWatch;

/// This server's replication role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfiguredRole {
    /// Accepts writes.
    Primary,
    /// Replicates from another server.
    Replica {
        /// The primary's host name or address, as given.
        host: String,
        /// The primary's port.
        port: u16,
        /// The primary's node id in cluster mode. Any other node at this address is rejected.
        node: Option<NodeId>,
    },
}

/// This server's replication state: role, history, and the primary and replica sides.
pub struct Replication {
    /// The engine, which holds the keyspace and the clients.
    pub engine: Arc<Engine>,
    /// The persistence layer (snapshots and AOF).
    pub persistence: Arc<Persistence>,
    /// The cluster layer. Set once, in cluster mode only.
    pub hooks: OnceLock<Weak<dyn ClusterHooks>>,
    state: Mutex<ReplicationState>,
    /// The primary-side state, including the connected replicas.
    pub primary: Primary,
    /// The replica-side state.
    pub follower: replica::Follower,
    divergence: Divergence,
    /// The state of FAILOVER.
    pub failover: Failover,
    /// The signs that Sentinel is about to replace this primary.
    pub sentinel: SentinelWatch,
}

impl std::fmt::Debug for Replication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replication").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct ReplicationState {
    role: ConfiguredRole,
    /// True during shutdown. Commands such as PING are then no longer replicated, because the log must not grow past
    /// the offset saved in the final RDB or AOF.
    is_shutting_down: bool,
}

/// A connection to another node that is being opened.
pub type PendingConnection<'a> = Pin<Box<dyn Future<Output = Result<RespClient, ClientError>> + 'a>>;

/// Callbacks that replication uses to notify and query the cluster layer.
pub trait ClusterHooks: Send + Sync {
    /// Called after `replica` has acknowledged an offset.
    fn acknowledged(&self, replica: &Arc<primary::AttachedReplica>);
    /// Returns the offset that `node` has acknowledged. Returns `None` unless `node` is an in-sync replica or is
    /// becoming one.
    fn acknowledged_by(&self, node: NodeId) -> Option<u64>;
    /// Returns `true` if the full sync of `node` must not wait for other replicas, because there is next to nothing to
    /// send. The caller must hold no locks.
    fn is_sync_urgent(&self, node: NodeId) -> bool;
    /// Returns `false` while this node may be a copy of a running replica. Its connection to the primary would replace
    /// that of the original. The cluster wakes the replica thread when the result changes to `true`.
    fn may_connect(&self) -> bool;
    /// Connects to the client port of `node`. Fails unless that node confirms that it has `address`.
    fn connect<'a>(
        &'a self,
        node: NodeId,
        address: (&'a str, u16),
        timeout: Duration,
        limits: ClientLimits,
    ) -> PendingConnection<'a>;
    /// Returns the oldest log offset that a running slot migration still needs.
    fn migration_offset(&self) -> Option<u64>;
    /// Called on a replica before a full sync replaces its data with the history `id`. May block.
    ///
    /// # Errors
    /// Returns a message for the log if the data must not be replaced yet.
    fn before_full_sync(&self, id: ReplId) -> Result<(), String>;
    /// Called on a replica after its primary has accepted a partial resync.
    fn resumed(&self);
}

impl Replication {
    /// Creates the replication layer. The server starts as a primary with a new replication id and no replicas.
    pub fn new(persistence: &Arc<Persistence>) -> Arc<Self> {
        let replication = Arc::new(Self {
            engine: Arc::clone(&persistence.engine),
            persistence: Arc::clone(persistence),
            hooks: OnceLock::new(),
            state: Mutex::new(ReplicationState {
                role: ConfiguredRole::Primary,
                is_shutting_down: false,
            }),
            primary: Primary::default(),
            follower: replica::Follower::default(),
            divergence: Divergence::load(persistence),
            failover: Failover::default(),
            sentinel: SentinelWatch::new(persistence),
        });
        let this = Arc::downgrade(&replication);
        let is_link_up = move || this.upgrade().is_some_and(|this| this.follower.is_up());
        replication.engine.role.set_link_hook(is_link_up);
        replication.primary.refresh_good(&replication);
        replication
    }

    /// Returns `true` if this replica must write commands to its AOF before it acknowledges them. Otherwise a replica
    /// that is promoted and then restarted could lose acknowledged writes.
    pub fn acks_after_aof_write(&self) -> bool {
        self.engine.routing.get().is_some()
            && self.engine.config.replication_acks() == ReplicationAcks::InSync
    }

    /// Returns the log offset that this replica may acknowledge.
    pub fn offset_to_acknowledge(&self) -> u64 {
        let end = self.engine.log.end_offset();
        let stored = self.persistence.aof.stored_offset(&self.persistence);
        stored
            .filter(|stored| self.acks_after_aof_write() && *stored < self.engine.log.last_change_offset())
            .unwrap_or(end)
    }

    /// Returns the offset that this replica names when it asks for a planned failover. It counts only what is applied,
    /// because clients would otherwise wait for the rest.
    pub fn offset_to_take_over(&self) -> u64 {
        let valid = self.offset_to_report().min(self.offset_to_acknowledge());
        valid.min(self.engine.log.applied_offset())
    }

    /// Returns `true` on a replica whose data must not be used for a failover: the replica has failed to apply a write,
    /// or has dropped its data for a full sync.
    pub fn lacks_valid_data(&self) -> bool {
        self.engine.role.is_replica() && (self.divergence.is_set() || self.persistence.loading.is_discarded())
    }

    /// Returns the offset by which a failover judges this replica: the end of the log, or 0 if the
    /// server [lacks valid data](Self::lacks_valid_data).
    pub fn offset_to_report(&self) -> u64 {
        match self.lacks_valid_data() {
            true => 0,
            false => self.engine.log.end_offset(),
        }
    }

    /// Records that this replica has failed to apply its primary's stream. See [`Divergence`].
    fn note_diverged(&self) {
        {
            let state = self.state.lock();
            if state.role == ConfiguredRole::Primary || self.divergence.is_set() {
                return;
            }
            let mut history = self.persistence.history.lock();
            history.ids.replaced(new_id());
            self.divergence.set();
            self.follower.set_whole(false);
        }
        self.divergence.save();
    }

    fn hooks(&self) -> Option<Arc<dyn ClusterHooks>> {
        self.hooks.get()?.upgrade()
    }

    /// Returns this server's role.
    pub fn role(&self) -> ConfiguredRole {
        self.state.lock().role.clone()
    }

    /// Handles a replica's request for a partial resync. Returns a log reader that starts at the requested offset.
    ///
    /// # Errors
    /// Returns the reason ([`FullSyncReason`]) that a full sync is needed instead.
    pub fn answer(&self, log: &Arc<ReplicationLog>, ask: PsyncRequest) -> Result<LogReader, FullSyncReason> {
        let mut history = self.persistence.history.lock();
        let extent = log.extent();
        match history.ids.answer(ask, extent.first, extent.end) {
            PsyncAnswer::Continue(offset) => {
                history.restored_position = None; // the peer is sent our replication id
                log.reader(offset).ok_or(FullSyncReason::NotKept {
                    wanted: holdfast_replication_log::to_psync_offset(offset) as i64,
                })
            }
            PsyncAnswer::Full(why) => Err(why),
        }
    }

    /// Returns `true` if the replica that sends `ask` has data from another history, which a full sync would replace.
    pub fn would_replace_other_history(&self, ask: PsyncRequest) -> bool {
        let (history, extent) = (self.history(), self.engine.log.extent());
        matches!(ask, PsyncRequest::Rest { id, .. } if id != Some(history.id()))
            && matches!(
                history.answer(ask, extent.first, extent.end),
                PsyncAnswer::Full(_)
            )
    }

    /// Appends commands that do not modify data, such as PING, to the log. Returns the new end offset. Returns `None`
    /// if this server is a replica or the log is frozen for a failover.
    pub fn append_control(&self, commands: &[u8]) -> Option<u64> {
        if self.failover.is_running() {
            return None;
        }
        self.append_message(commands)
    }

    /// Appends commands that change no data, such as GETACK or PUBLISH, to the log. This also works during FAILOVER,
    /// which then waits for the replica to receive these commands. It does not work during CLUSTER FAILOVER.
    pub fn append_message(&self, commands: &[u8]) -> Option<u64> {
        let state = self.state.lock();
        let may_grow = state.role == ConfiguredRole::Primary
            && !state.is_shutting_down
            && !self.engine.write_stops.has_cluster_failover();
        may_grow.then(|| self.engine.log.append_control(commands))
    }

    /// Ends the LOADING errors, and lets a replica connect to its primary.
    pub fn finish_loading(&self) {
        self.engine.set_loading(false);
        self.follower.note_may_connect();
    }

    /// Sets whether the server is shutting down. During shutdown, commands that change no data are not appended to the
    /// log. The log must not grow past the offset that is saved in the final data file.
    pub fn set_shutting_down(&self, on: bool) {
        self.state.lock().is_shutting_down = on;
    }

    /// Returns `true` once a shutdown has fixed the end of the log.
    pub fn is_shutting_down(&self) -> bool {
        self.state.lock().is_shutting_down
    }

    /// Returns the log's replication history.
    pub fn history(&self) -> History {
        self.persistence.history.lock().ids
    }

    /// Forgets the replication id and offset that were loaded from the files. Call this before sending the server's
    /// current replication id to a replica.
    pub fn mark_id_shared(&self) {
        self.persistence.history.lock().restored_position = None;
    }

    /// Makes this server a replica. `all` must hold every stripe lock.
    ///
    /// The log is kept, so a partial resync is possible if the new primary has the same history. A server may start as
    /// a primary and learn only later that it is a replica. If it has written nothing in between, it can still resync
    /// from the position saved in its files.
    ///
    /// This function does not disconnect this server's own replicas. That happens later, if the replication history
    /// changes. A wrong address for the new primary therefore does not disconnect them.
    pub fn become_replica(&self, all: &Locked<'_>, host: String, port: u16, node: Option<NodeId>) {
        assert!(all.holds_all(), "a role change requires all stripe locks");
        let known = {
            let mut state = self.state.lock();
            let mut history = self.persistence.history.lock();
            state.role = ConfiguredRole::Replica { host, port, node };
            self.engine.role.set_replica(true);
            let known = history.loaded_position(self.engine.log.end_offset());
            history.restored_position = None;
            known
        };
        if let Some(place) = known {
            self.resume(place);
            self.disconnect_replicas();
        }
        self.persistence.aof.update_write_stop(&self.persistence);
        self.engine.note_role(true);
        self.sentinel.reset(&self.engine);
        if self.engine.role.has_backlog() {
            // Allow a partial resync even at offset 0, because the new primary may be a former replica of this server
            // and share its history.
            self.follower.has_synced.store(true, Ordering::Relaxed);
        }
        self.primary.keep_backlog(self);
    }

    /// Makes this server a primary. The server gets a new replication id, and its log continues from the replicated
    /// history. Returns `false` if the server was already a primary.
    ///
    /// The stream from the old primary must already be stopped, and `all` must hold every stripe lock.
    pub fn become_primary(&self, all: &Locked<'_>) -> bool {
        assert!(all.holds_all(), "a role change requires all stripe locks");
        {
            let mut state = self.state.lock();
            if state.role == ConfiguredRole::Primary {
                return false;
            }
            let mut history = self.persistence.history.lock();
            // Restart the `repl-backlog-ttl` timer, so that the old primary's other replicas have time to connect.
            self.primary.record_no_replicas(self);
            let end = self.engine.log.force_select();
            history.ids.promoted(new_id(), end);
            if self.engine.role.has_local_writes() {
                // New writes may depend on the local ones, which neither the other replicas nor the AOF have.
                history.ids.close_second();
                self.persistence.aof.mark_incomplete(&self.persistence);
                self.engine.role.set_local_writes(false);
            }
            state.role = ConfiguredRole::Primary;
            self.engine.role.set_replica(false);
            // Disconnect the replicas before anything is appended to the log. Otherwise they would store the new
            // entries under the old replication id. When they reconnect, they learn the new id and resume from their
            // offset.
            self.disconnect_replicas();
        }
        self.divergence.clear();
        if self.persistence.loading.is_discarded() {
            // A primary must be able to save, but its files may hold the last copy of the data.
            self.persistence.dropped_files.set_kept(true);
            self.persistence.loading.set_discarded(false);
        }
        self.persistence.aof.update_write_stop(&self.persistence);
        self.engine.note_role(false);
        self.sentinel.reset(&self.engine);
        // Update the replica count for `min-replicas-to-write` now, so that the check is correct for the very first
        // write. No replica is connected yet.
        self.primary.refresh_good(self);
        true
    }

    /// Records that a full sync has replaced the data, and restarts the log at `offset`. The caller must ensure that no
    /// write can run during this call.
    pub fn full_sync_done(&self, id: ReplId, offset: u64) {
        {
            let mut history = self.persistence.history.lock();
            history.ids.replaced(id);
            self.engine.log.start_at(offset);
        }
        self.engine.role.set_local_writes(false);
        self.engine.role.replacements.fetch_add(1, Ordering::Relaxed);
        self.primary.reset_getack_offset();
        self.follower.has_synced.store(true, Ordering::Relaxed);
        self.disconnect_replicas();
    }

    /// Records a successful partial resync, adopting the primary's replication id if it has changed.
    pub fn partial_sync_done(&self, id: Option<ReplId>) {
        {
            let mut history = self.persistence.history.lock();
            match id {
                Some(id) if id != history.ids.id() => history.ids.renamed(id, self.engine.log.end_offset()),
                Some(_) | None => return,
            }
        }
        // Make this server's own replicas reconnect, so that they learn the new id. They need it for later partial
        // resyncs.
        self.disconnect_replicas();
    }

    /// Restores the replication id and offset from the metadata of a loaded file.
    ///
    /// A replica keeps the id, and can partially resync if its primary's backlog still contains the offset. A primary
    /// takes a new id, because other servers may have logged more writes under the old id. As in Redis 7.0.15, the old
    /// id becomes the secondary id. Replicas can therefore partially resync unless they are past the file's offset.
    ///
    /// Returns `false` if the file records no id and offset. `all` must hold every stripe lock, so that the role cannot
    /// change.
    pub fn restore(&self, all: &Locked<'_>, loaded: &Loaded) -> bool {
        assert!(all.holds_all(), "a cluster may change the role at any time");
        let Some((id, offset)) = loaded.place() else {
            return false;
        };
        let db = loaded.repl_stream_db.and_then(|db| u32::try_from(db).ok());
        let place = LogPosition {
            id,
            offset,
            db: db.unwrap_or(0),
        };
        if self.engine.role.is_replica() || !loaded.is_logged {
            self.engine.log.start_at(offset);
        }
        self.resume(place);
        true
    }

    /// Restores the replication id and selected database from `place`. The caller must already have loaded the data and
    /// set the log's offset.
    fn resume(&self, place: LogPosition) {
        let LogPosition { id, offset, db } = place;
        if self.engine.role.is_replica() {
            self.persistence.history.lock().ids = History::new(id);
            self.select_in_stream(db);
            self.follower.has_synced.store(true, Ordering::Relaxed);
        } else {
            let second = Some(PreviousReplId { id, end: offset });
            let history = History::restored(new_id(), second);
            {
                let mut current = self.persistence.history.lock();
                current.ids = history;
                current.restored_position = Some(place);
            }
            if self.engine.log.end_offset() == offset {
                // Remember the selected database, so that it is stored in any RDB or AOF written at this offset. A
                // later partial resync from this offset needs it, because the primary will not send SELECT again.
                self.engine.log.start_mirroring(db);
            }
            self.primary.record_no_replicas(self);
            tracing::info!(
                "The history {id} continues as {} from offset {}",
                history.id(),
                holdfast_replication_log::to_psync_offset(offset)
            );
        }
    }

    /// Selects the database for commands from the primary. It stays selected until the primary sends a SELECT.
    pub fn select_in_stream(&self, db: u32) {
        self.follower.set_stream_db(db);
        self.engine.log.start_mirroring(db);
    }

    /// Generates a new replication id, and forgets the earlier ones. Replicas that have one of those then need a full sync.
    pub fn change_id(&self) {
        let mut history = self.persistence.history.lock();
        history.ids.replaced(new_id());
        history.restored_position = None;
    }

    /// Disconnects all replicas, which then reconnect and request a new sync.
    pub fn disconnect_replicas(&self) {
        for client in self.engine.clients.all() {
            if client.class() == holdfast_engine::client::ClientClass::Replica {
                client.kill();
            }
        }
    }
}
