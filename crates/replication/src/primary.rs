//! The primary's side of replication: tracks this server's replicas and sends them data.
//!
//! - [`attached`]: the shared state of a replica
//! - [`link`]: its connection task, which sends the snapshot and then the log
//! - [`sync`]: full syncs, including grouping replicas and producing the snapshot
//! - [`cron`]: periodic work such as pings, timeouts and limits

pub mod attached;
pub mod cron;
pub mod link;
pub mod sync;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use holdfast_base_notify::Notifier;
use holdfast_cluster_state::NodeId;
use holdfast_engine::UNREAD_LOG_BYTES;
use holdfast_engine::acks::Acked;
use holdfast_engine::client::flag;
use holdfast_engine::session::Session;
use holdfast_replication_log::{FullSyncReason, LogReader, PsyncRequest, ReplconfOutcome, to_psync_offset};
use parking_lot::{Mutex, RwLock};

use crate::Replication;

pub use attached::{AttachedReplica, ReplicaStage};

/// `REPLCONF GETACK *`, which asks the replicas to report their offsets.
pub(super) const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// Replication counters since startup or the last CONFIG RESETSTAT.
#[derive(Debug, Default)]
pub struct SyncCounts {
    /// Number of full syncs requested.
    pub full: AtomicU64,
    /// Number of accepted partial resyncs.
    pub partial: AtomicU64,
    /// Number of rejected partial resyncs.
    pub refused: AtomicU64,
    /// Number of replicas dropped for lagging too far.
    pub lagged: AtomicU64,
    /// Number of replicas dropped because they went silent or stopped reading.
    pub timed_out: AtomicU64,
    /// Number of times that a replica had to wait for its full sync because it was earlier disconnected for lagging.
    pub put_off: AtomicU64,
    /// Bytes sent to replicas.
    pub sent: AtomicU64,
}

/// The primary-side replication state.
#[derive(Debug, Default)]
pub struct Primary {
    replicas: RwLock<BTreeMap<u64, Arc<AttachedReplica>>>,
    /// The state of full synchronizations with replicas.
    pub syncs: sync::Syncs,
    /// Replication counters.
    pub counts: SyncCounts,
    /// Replicas that were dropped for lagging.
    lagged: Mutex<cron::Lagged>,
    /// The log offset just after the last GETACK.
    asked_at: AtomicU64,
    /// The time when the last replica disconnected, in monotonic ms.
    alone_since_ms: AtomicI64,
    /// Cached number of replicas that count toward `min-replicas-to-write`.
    good: AtomicU64,
    clock: Mutex<cron::CronTimes>,
    /// True while the `sync-pace` job is running. That job throttles writers.
    pacing: AtomicBool,
    /// Memory that full syncs are using, in bytes, as last measured by the throttling thread.
    pub held: AtomicU64,
    /// Notified when a replica may have received or acknowledged data, or has disconnected. FAILOVER and SHUTDOWN wait
    /// for this, so aborting them notifies it too.
    pub progress: Notifier,
}

/// The initial state of a replica's connection task.
#[derive(Debug)]
pub struct Attachment {
    /// The replica.
    pub replica: Arc<AttachedReplica>,
    /// What the replica receives first: the log or a snapshot.
    pub start: Begin,
}

/// The data that a newly attached replica receives first. See [`Attachment`].
#[derive(Debug)]
pub enum Begin {
    /// The log, starting at the replica's offset.
    Log(LogReader),
    /// A snapshot. The channel delivers it when the full sync starts.
    Snapshot(tokio::sync::oneshot::Receiver<sync::Start>),
}

impl Primary {
    /// Returns the replica whose connection has the client id `id`.
    pub fn replica_by_client(&self, id: u64) -> Option<Arc<AttachedReplica>> {
        self.replicas.read().get(&id).cloned()
    }

    /// Returns the replicas in connection order.
    pub fn replicas(&self) -> Vec<Arc<AttachedReplica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// Returns the replica with this cluster node id. Picks its newest connection, because any older one is about to
    /// close.
    pub fn replica(&self, node: NodeId) -> Option<Arc<AttachedReplica>> {
        let replicas = self.replicas.read();
        replicas
            .values()
            .rfind(|replica| replica.node == Some(node))
            .cloned()
    }

    /// Returns the number of replicas.
    pub fn count(&self) -> usize {
        self.replicas.read().len()
    }

    /// Returns the number of replicas that count toward `min-replicas-to-write`.
    pub fn good(&self) -> u64 {
        self.good.load(Ordering::Relaxed)
    }

    /// Starts keeping a backlog for reconnecting replicas.
    pub fn keep_backlog(&self, replication: &Replication) {
        // Start recording writes in the log before enabling the backlog. Once the backlog is enabled, a snapshot saves
        // the log offset so that replicas can resume from it. No write may be missing from the log by then.
        replication.engine.log.start_recording();
        self.prepare_backlog(replication);
    }

    /// Enables the backlog before a data file is loaded. This does not start the replication log. The loader starts it
    /// if the file contains a replication offset.
    pub(crate) fn prepare_backlog(&self, replication: &Replication) {
        let _prevents_drop = self.replicas.read();
        replication.engine.role.set_backlog(true);
        replication
            .engine
            .log
            .resize(replication.engine.config.repl_backlog_size());
    }

    /// Applies a change to `repl-backlog-size`.
    pub fn resize_backlog(&self, replication: &Replication) {
        if replication.engine.role.has_backlog() {
            self.keep_backlog(replication);
        }
    }

    /// Records that no replicas are left, which starts the `repl-backlog-ttl` timer.
    pub fn record_no_replicas(&self, replication: &Replication) {
        self.alone_since_ms
            .store(replication.engine.steady_ms(), Ordering::Relaxed);
    }

    /// Drops the backlog.
    pub fn drop_backlog(&self, replication: &Replication) {
        replication.engine.role.set_backlog(false);
        replication.engine.log.resize(UNREAD_LOG_BYTES);
    }

    /// Drops the backlog if this server is a primary and has had no replicas for `ttl_s` seconds. Returns `true` if
    /// this call dropped it.
    pub fn drop_unused_backlog(&self, replication: &Replication, steady_ms: i64, ttl_s: i64) -> bool {
        if !replication.engine.role.has_backlog() || ttl_s <= 0 {
            return false;
        }
        // Hold the lock until the backlog is dropped, to avoid a race with REPLICAOF or an attaching replica. Both
        // operations first change the role or the replica list, and then enable the backlog. So either the check below
        // sees the change and keeps the backlog, or the other operation re-enables the backlog after it is dropped.
        //
        // The lock also protects `alone_since_ms` when a replica disconnects.
        let replicas = self.replicas.write();
        if !replicas.is_empty() || replication.engine.role.is_replica() {
            return false;
        }
        let alone_ms = steady_ms - self.alone_since_ms.load(Ordering::Relaxed);
        let is_over = alone_ms > ttl_s.saturating_mul(1000);
        if is_over {
            self.drop_backlog(replication);
        }
        is_over
    }

    /// Registers a client that has sent PSYNC or SYNC as a replica. `is_old` is `true` if the command was SYNC.
    pub fn attach(
        &self,
        replication: &Arc<Replication>,
        session: &mut Session,
        ask: PsyncRequest,
        is_old: bool,
    ) -> Attachment {
        let steady_ms = replication.engine.steady_ms();
        let client = Arc::clone(&session.client);
        let who = session.introduction.take().map(|who| *who).unwrap_or_default();
        let codecs = replication.engine.config.repl_compression().codecs();
        let mut replica = AttachedReplica::new(Arc::clone(&client), who, is_old, codecs, steady_ms);
        if let (Some(routing), Some(node)) = (replication.engine.routing.get(), replica.node) {
            replica.node_name = Some(routing.view().state.name_of(node));
        }
        let replica = Arc::new(replica);
        let name = replica.name();
        tracing::info!("Replica {name} asks for synchronization");
        session.is_replica = true;
        // Set the REPLICA flag before choosing between a full and a partial sync. A concurrent role change would
        // invalidate that choice. The flag ensures that such a role change disconnects this client.
        client.set_flag(flag::REPLICA, true);
        replication.engine.apply_output_limit(&client);
        replication.engine.client_memory.forget(&client);
        self.replicas.write().insert(client.id, Arc::clone(&replica));
        if !replication.engine.role.has_backlog() {
            self.keep_backlog(replication);
            tracing::info!(
                "Replication backlog created, my new replication IDs are '{}' and '{}'",
                replication.history().id(),
                second_id(replication)
            );
        }
        let ask = if has_lost_writes(replication, &replica, ask) {
            PsyncRequest::Everything
        } else {
            ask
        };
        let start = match replication.answer(&replication.engine.log, ask) {
            Ok(reader) => {
                self.counts.partial.fetch_add(1, Ordering::Relaxed);
                replica.set_position(reader.place());
                // The replica has the log up to its PSYNC offset, so count that offset as acknowledged. This is not
                // safe for a cluster node, which may not have written all of it to its AOF yet. A cluster node must
                // acknowledge explicitly.
                if replica.node.is_none() {
                    replica.note_ack(Some(reader.place()), None);
                }
                replica.set_catching_up(false);
                replica.set_stage(ReplicaStage::Online);
                tracing::info!(
                    "Partial resynchronization request from {name} accepted. Sending {} bytes of backlog starting from offset {}.",
                    reader.behind(),
                    to_psync_offset(reader.place())
                );
                Begin::Log(reader)
            }
            Err(why) => {
                log_refusal(replication, &name, ask, why);
                if matches!(ask, PsyncRequest::Rest { .. }) {
                    self.counts.refused.fetch_add(1, Ordering::Relaxed);
                }
                self.counts.full.fetch_add(1, Ordering::Relaxed);
                Begin::Snapshot(sync::wait(replication, &replica))
            }
        };
        self.refresh_good(replication);
        Attachment { replica, start }
    }

    /// Unregisters a replica whose connection has closed.
    pub fn detach(&self, replication: &Replication, replica: &AttachedReplica) {
        {
            let mut replicas = self.replicas.write();
            replicas.remove(&replica.client.id);
            if replicas.is_empty() {
                self.record_no_replicas(replication);
            }
        }
        replication.engine.acks.forget(replica.client.id);
        self.progress.notify();
        tracing::info!("Connection with replica {} lost.", replica.name());
        self.refresh_good(replication);
    }

    /// Handles an offset reported by an attached replica.
    pub fn handle_replconf(
        &self,
        replication: &Replication,
        replica: &Arc<AttachedReplica>,
        replconf_outcome: ReplconfOutcome,
    ) {
        if let ReplconfOutcome::Received(offset)
        | ReplconfOutcome::Stored(offset)
        | ReplconfOutcome::Synced(offset) = replconf_outcome
            && offset > replication.engine.log.end_offset()
        {
            // The replica has acknowledged an offset beyond the end of this server's log. It must have data from
            // another replication history, so none of its acknowledgements can be trusted.
            tracing::warn!(
                "Closing the connection of replica {}: it acknowledges offset {offset}, which is beyond the end of the log",
                replica.name()
            );
            replica.client.kill();
            return;
        }
        match replconf_outcome {
            ReplconfOutcome::Received(offset) => replica.note_ack(Some(offset), None),
            ReplconfOutcome::Stored(offset) => replica.note_stored(offset),
            ReplconfOutcome::Synced(offset) => replica.note_ack(None, Some(offset)),
            ReplconfOutcome::Noted | ReplconfOutcome::AckWanted => return,
        }
        replica.record_activity(replication.engine.steady_ms());
        if replica.stage() == ReplicaStage::Online {
            if let Some(cluster) = replication.hooks() {
                cluster.acknowledged(replica);
                return;
            }
            let acked = Acked {
                received: replica.applied(),
                synced: replica.synced(),
            };
            replication
                .engine
                .acks
                .acknowledged(&replication.engine, replica.client.id, acked);
        }
    }

    /// Forgets the offset of the last GETACK. Called after the log has been reset, which invalidates that offset.
    pub fn reset_getack_offset(&self) {
        self.asked_at.store(0, Ordering::Release);
    }

    /// Asks all replicas for an acknowledgement. `offset` is the log offset that the caller is waiting for.
    pub fn request_acks(&self, replication: &Replication, offset: u64) {
        // If the log already has a GETACK after `offset`, the replies to that GETACK are enough. Do not add another.
        if self.count() == 0 || self.asked_at.load(Ordering::Acquire) > offset {
            return;
        }
        if let Some(end) = replication.append_control(GETACK) {
            self.asked_at.store(end, Ordering::Release);
            replication.engine.log.notify();
        }
    }

    /// Counts the replicas whose lag is within `min-replicas-max-lag`. If the count is below `min-replicas-to-write`,
    /// the server starts refusing writes.
    pub fn refresh_good(&self, replication: &Replication) {
        let (least, max_lag_s) = (
            replication.engine.config.min_replicas_to_write(),
            replication.engine.config.min_replicas_max_lag_s(),
        );
        if least == 0 || max_lag_s == 0 {
            replication.engine.set_too_few_replicas(false);
            return;
        }
        let steady_ms = replication.engine.steady_ms();
        let replicas = self.replicas.read();
        let good = replicas
            .values()
            .filter(|r| r.is_good(steady_ms, max_lag_s))
            .count();
        drop(replicas);
        self.good.store(good as u64, Ordering::Relaxed);
        replication
            .engine
            .set_too_few_replicas(!replication.engine.role.is_replica() && good < least);
    }

    /// Resets the counters for CONFIG RESETSTAT.
    pub fn reset_counts(&self) {
        let SyncCounts {
            full,
            partial,
            refused,
            lagged,
            timed_out,
            put_off,
            sent,
        } = &self.counts;
        for count in [full, partial, refused, lagged, timed_out, put_off, sent] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

/// Returns the number of [lagging](lagging_replicas) replicas.
pub fn behind(replication: &Replication, offset: u64) -> usize {
    lagging_replicas(&replication.primary.replicas(), offset).count()
}

/// Returns the online replicas that have not acknowledged the log up to `offset`.
fn lagging_replicas(
    replicas: &[Arc<AttachedReplica>],
    offset: u64,
) -> impl Iterator<Item = &Arc<AttachedReplica>> {
    let online = replicas
        .iter()
        .filter(|r| r.stage() == ReplicaStage::Online && !r.client.is_killed());
    online.filter(move |r| r.acked() < offset)
}

/// Logs the replicas that are [lagging](lagging_replicas) at shutdown.
pub fn log_lagging_replicas(replication: &Replication, offset: u64) {
    for replica in lagging_replicas(&replication.primary.replicas(), offset) {
        tracing::info!(
            "Lagging replica {} reported offset {} behind master, lag={}, state={}.",
            replica.name(),
            offset - replica.acked(),
            replica.silent_ms(replication.engine.steady_ms()) / 1000,
            replica.stage().name()
        );
    }
}

/// Returns `true` if an in-sync replica has lost writes, for example by restarting from an older file. Its PSYNC then
/// asks for a part of the log that it has already acknowledged.
///
/// Such a replica needs a full sync. During a partial resync, it could be promoted while it still lacks those writes.
fn has_lost_writes(replication: &Replication, replica: &AttachedReplica, ask: PsyncRequest) -> bool {
    let (Some(cluster), Some(node), PsyncRequest::Rest { offset, .. }) =
        (replication.hooks(), replica.node, ask)
    else {
        return false;
    };
    // PSYNC offsets start at 1. If `offset == acked`, the replica is asking for the last byte that it has already
    // acknowledged.
    cluster
        .acknowledged_by(node)
        .is_some_and(|acked| offset.unsigned_abs() <= acked)
}

fn second_id(replication: &Replication) -> String {
    let second = replication.history().second();
    second.map_or_else(|| "0".repeat(40), |second| second.id.to_string())
}

fn log_refusal(replication: &Replication, name: &str, ask: PsyncRequest, why: FullSyncReason) {
    match why {
        FullSyncReason::Asked => tracing::info!("Full resync requested by replica {name}"),
        FullSyncReason::OtherHistory => {
            let id = match ask {
                PsyncRequest::Rest { id: Some(id), .. } => id.to_string(),
                PsyncRequest::Rest { id: None, .. } | PsyncRequest::Everything => "?".to_owned(),
            };
            tracing::info!(
                "Partial resynchronization not accepted: Replication ID mismatch (Replica asked for '{id}', my replication IDs are '{}' and '{}')",
                replication.history().id(),
                second_id(replication)
            );
        }
        FullSyncReason::PastPreviousId { wanted, end } => tracing::info!(
            "Partial resynchronization not accepted: Requested offset for second ID was {wanted}, but I can reply up to {end}"
        ),
        FullSyncReason::NotKept { wanted } => tracing::info!(
            "Unable to partial resync with replica {name} for lack of backlog (Replica request was: {wanted})."
        ),
        FullSyncReason::NotYet { wanted } => {
            tracing::info!(
                "Unable to partial resync with replica {name} for lack of backlog (Replica request was: {wanted})."
            );
            tracing::warn!(
                "Warning: replica {name} tried to PSYNC with an offset that is greater than the master replication offset."
            );
        }
    }
}
