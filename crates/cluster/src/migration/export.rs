//! The source side of slot migration: a thread that sends migrations one at a time. It retries a failed migration as
//! long as the cluster state lists it as running. It cancels a migration whose keys do not fit into the target, or
//! whose target has too few replicas in sync for `cluster-heal-delay`.
//!
//! ```text
//!  connect, target clears the slots -> snapshot -> send the log until little is left -> pause writes, send the rest -> Commit
//!                 ^                                                                                    |
//!                 +------------ any failure: restart after a delay that doubles each time -------------+
//! ```
//!
//! Must not know: how commands are encoded, which node serves which slot.

mod of_slots;
mod pause;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_base_notify::Subscription;
use holdfast_base_threads::control;
use holdfast_cluster_state::state::{ClusterEntry, Migration, MigrationPhase, View};
use holdfast_cluster_state::{MigrationId, NodeId};
use holdfast_engine::crash;
use holdfast_engine::routing::endpoint;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_persistence::snapshots::{self, Claim, Purpose, QueuePosition, SnapshotInProgress};
use holdfast_replication::primary::cron;
use holdfast_replication_log::LogReader;
use holdfast_storage::snapshot::{SnapshotError, WalkProgress};

use super::filter::{NoPart, SlotFilter};
use super::sender::{SendError, SlotSender};
use super::table::MigrationStage;
use super::{Migrations, is_outgoing};
use crate::plane::PlaneError;
use crate::{Cluster, history};
use of_slots::OfSlots;
use pause::Pause;

/// Initial and maximum delay before a retry.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Interval at which the waiting thread checks for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Chunk sizes for sending the snapshot and for reading the log, in bytes.
const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;
const LOG_CHUNK_BYTES: usize = 256 << 10;
/// Maximum time to wait while the target deletes its old keys in the migrating slots.
const CLEAR_SLOTS_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time to wait for a stalled target. Writers may be throttled during this wait.
const STALLED_TARGET_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for the target's replicas to catch up before slot ownership is transferred.
const REPLICAS: Duration = Duration::from_millis(1000);
/// A migration ends by pausing writes while it sends the last changes. To keep the pause short, its estimated length
/// must not exceed `elapsed / HANDOFF_TIME_DIVISOR`. Here, `elapsed` is the time spent sending changes so far.
const HANDOFF_TIME_DIVISOR: u32 = 10;
/// An attempt at the handoff that takes this long is logged.
const SLOW_HANDOFF: Duration = Duration::from_secs(1);
const CYCLE_REASON: &str =
    "earlier migrations lead from its target to this node. If one of them is stuck, cancel it on its source";
const NOT_SERVING_REASON: &str = "this node does not serve its data yet, and a replica may have newer keys";

/// The reason a migration attempt failed.
#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error(transparent)]
    Broken(#[from] SendError),
    #[error(transparent)]
    NoPart(#[from] NoPart),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    InProgress(#[from] SnapshotInProgress),
    #[error("the replication log was reset")]
    LogGone,
    #[error("the target node group has no known primary")]
    NoTarget,
    #[error("the target needs {0} more of its replicas in sync")]
    Replicas(i64),
    #[error("ownership transfer failed: {0}")]
    Plane(String),
}

/// Starts the export thread if there is a migration to send, unless the thread is already running.
pub fn follow(cluster: &Arc<Cluster>) {
    explain_waits(cluster);
    if ready_migrations(cluster, &cluster.view()).next().is_none()
        || cluster.migrations.exporting.swap(true, Ordering::AcqRel)
    {
        return;
    }
    let finish = |cluster: &Cluster| cluster.migrations.exporting.store(false, Ordering::Release);
    if crash::spawn_job("slot-export", Arc::clone(cluster), run, move |cluster, _| {
        finish(cluster)
    })
    .is_err()
    {
        finish(cluster);
    }
}

/// Says in the log and in their status why outgoing migrations do not start.
fn explain_waits(cluster: &Cluster) {
    let (view, now_ms) = (cluster.view(), cluster.engine.now_ms());
    for migration @ Migration { id, .. } in outgoing_migrations(&view) {
        let Some(reason) = reason_to_wait(cluster, &view, migration) else {
            continue;
        };
        cluster.migrations.table.note(*id, now_ms, |status| {
            if status.last_error != reason {
                tracing::info!("Migration {id} is waiting: {reason}");
                reason.clone_into(&mut status.last_error);
            }
        });
    }
}

/// Returns the migrations that this node has to send.
fn outgoing_migrations(view: &View) -> impl Iterator<Item = &Migration> {
    let all = view.state.migrations.values();
    all.filter(|migration| view.is_primary() && is_outgoing(view, migration))
}

/// Returns the outgoing migrations that may start.
fn ready_migrations<'v>(cluster: &Cluster, view: &'v View) -> impl Iterator<Item = &'v Migration> {
    outgoing_migrations(view).filter(move |migration| reason_to_wait(cluster, view, migration).is_none())
}

/// Returns why an outgoing migration must not start yet.
fn reason_to_wait(cluster: &Cluster, view: &View, migration: &Migration) -> Option<&'static str> {
    // A primary that has restarted keeps its place in the cluster state until a failover, which cancels the migration.
    if history::may_lack_keys(cluster) {
        return Some(NOT_SERVING_REASON);
    }
    closes_cycle(view, migration).then_some(CYCLE_REASON)
}

/// Returns `true` if earlier migrations lead from the target of `migration` back to its source. It must then wait for one of
/// them to end.
///
/// A source throttles its writers while its target lags, and an import is such a writer. The nodes of a cycle would throttle
/// each other to a standstill.
fn closes_cycle(view: &View, migration: &Migration) -> bool {
    let is_earlier = |other: &&Migration| (other.begun, other.id) < (migration.begun, migration.id);
    let earlier = view.state.migrations.values().filter(is_earlier);
    let (mut reached, mut to_visit) = (BTreeSet::new(), vec![migration.to]);
    while let Some(group) = to_visit.pop() {
        if reached.insert(group) {
            let onward = earlier.clone().filter(|other| other.from == group);
            to_visit.extend(onward.map(|other| other.to));
        }
    }
    reached.contains(&migration.from)
}

/// The time of the next attempt and the failure count for each migration.
type Due = BTreeMap<MigrationId, (Instant, u32)>;

fn run(cluster: &Arc<Cluster>) {
    let mut due = Due::new();
    let mut views = Subscription::new(&*cluster.view_changed);
    while !cluster.engine.shutdown.is_cancelled() {
        let view = cluster.view();
        due.retain(|id, _| view.state.migrations.contains_key(id));
        let now = Instant::now();
        let at = |migration: &&Migration| due.get(&migration.id).map_or(now, |(at, _)| *at);
        // Pick the migration that has waited longest. Ties go to the one created first.
        let Some(migration) = ready_migrations(cluster, &view).min_by_key(|m| (at(m), m.begun)) else {
            return; // a migration that becomes ready later gets a new job
        };
        if at(&migration) > now {
            control::block_on_until(Some(at(&migration)), views.changed());
            continue;
        }
        let (id, now_ms) = (migration.id, cluster.engine.now_ms());
        cluster.migrations.table.note(id, now_ms, |status| {
            if status.started_ms == 0 {
                status.started_ms = now_ms;
                status.last_error.clear(); // it may have waited
            }
        });
        let result = ExportAttempt::new(cluster, migration).and_then(ExportAttempt::run);
        cluster.migrations.set_position(None);
        let result = result.or_else(|error| cancel_if_retry_is_useless(cluster, id, error));
        let failures = due.get(&id).map_or(0, |(_, failures)| *failures);
        match result {
            Ok(()) => {}
            Err(ExportError::Broken(SendError::Stopped)) => {
                // The migration was cancelled, or this node is no longer a primary. Delay the retry in case the view is
                // stale.
                due.insert(id, (Instant::now() + INITIAL_RETRY_DELAY, failures));
            }
            Err(error) => {
                let pause = INITIAL_RETRY_DELAY
                    .saturating_mul(1 << failures.min(8))
                    .min(MAX_RETRY_DELAY);
                tracing::warn!("Migration {id}: {error}. Retrying in {} ms.", pause.as_millis());
                due.insert(id, (Instant::now() + pause, failures + 1));
                cluster
                    .migrations
                    .table
                    .note(id, cluster.engine.now_ms(), |status| {
                        status.stage = MigrationStage::Waiting;
                        status.retries += 1;
                        status.last_error = error.to_string();
                    });
            }
        }
    }
}

/// Cancels the migration if the target is out of memory, has keys of its own in the slots, or has lost replicas.
/// Returns an error if the migration should be retried.
fn cancel_if_retry_is_useless(
    cluster: &Cluster,
    id: MigrationId,
    error: ExportError,
) -> Result<(), ExportError> {
    let reason = if matches!(&error, ExportError::Broken(SendError::Refused(reply)) if reply.starts_with("OOM "))
    {
        format!("{error} Raise maxmemory on the target, or migrate fewer slots.")
    } else if matches!(&error, ExportError::Broken(SendError::Refused(reply)) if reply.starts_with("BUSYKEY "))
    {
        format!("{error} Run redis-cli --cluster fix first.")
    } else if matches!(error, ExportError::Replicas(_)) {
        format!("{error}, and cluster-heal-delay has passed. Start, add or forget replicas of the target")
    } else {
        return Err(error);
    };
    tracing::warn!("Migration {id} failed: {reason}");
    propose(cluster, ClusterEntry::MigrationCancel { id, reason }).map_err(|_| error)
}

/// Proposes `entry` and blocks until the control plane answers.
fn propose(cluster: &Cluster, entry: ClusterEntry) -> Result<(), PlaneError> {
    control::block_on(cluster.plane().propose(entry)).map(drop)
}

/// One attempt to send a migration.
struct ExportAttempt<'a> {
    cluster: &'a Arc<Cluster>,
    migration: &'a Migration,
    target: NodeId,
    host: String,
    port: u16,
    began: Instant,
}

/// State for sending the changes that follow the snapshot.
struct CatchUp<'a> {
    sender: SlotSender<'a>,
    reader: LogReader,
    filter: SlotFilter,
    /// The offset of the next byte to read from the replication log.
    read_to: u64,
    part: Vec<u8>,
    /// The time since which the target has lacked replicas with the keys.
    lacks_replicas_since: Option<Instant>,
}

impl<'a> ExportAttempt<'a> {
    fn new(cluster: &'a Arc<Cluster>, migration: &'a Migration) -> Result<Self, ExportError> {
        let state = &cluster.view().state;
        let node_group = state
            .node_groups
            .get(&migration.to)
            .ok_or(ExportError::NoTarget)?;
        let node = state
            .nodes
            .get(&node_group.primary)
            .ok_or(ExportError::NoTarget)?;
        Ok(Self {
            cluster,
            migration,
            target: node.id,
            host: node.endpoint.ip.clone(),
            port: endpoint::port(&node.endpoint, cluster.engine.config.tls_replication()),
            began: Instant::now(),
        })
    }

    fn migrations(&self) -> &'a Migrations {
        &self.cluster.migrations
    }

    fn is_stopped(&self) -> bool {
        let view = self.cluster.view();
        self.cluster.engine.shutdown.is_cancelled()
            || !outgoing_migrations(&view).any(|m| m.id == self.migration.id)
    }

    fn check(&self) -> Result<(), ExportError> {
        match self.is_stopped() {
            true => Err(SendError::Stopped.into()),
            false => Ok(()),
        }
    }

    fn stage(&self, stage: MigrationStage) {
        let (id, now_ms) = (self.migration.id, self.cluster.engine.now_ms());
        self.migrations()
            .table
            .note(id, now_ms, |status| status.stage = stage);
    }

    fn time_limit(&self) -> Duration {
        let timeout = self.cluster.engine.config.repl_timeout();
        timeout.min(STALLED_TARGET_TIMEOUT)
    }

    fn run(self) -> Result<(), ExportError> {
        let stopped = || self.is_stopped();
        self.stage(MigrationStage::Connecting);
        let mut sender = SlotSender::connect(
            self.cluster,
            self.target,
            &self.host,
            self.port,
            self.time_limit(),
            &stopped,
        )?;
        let id = self.migration.id;
        sender.request_ok(
            &[b"CLUSTER", b"SYNCSLOTS", b"BEGIN", id.as_str().as_bytes()],
            CLEAR_SLOTS_TIMEOUT,
        )?;
        self.stage(MigrationStage::Snapshot);
        let rest = self.send_snapshot(sender)?;
        self.stage(MigrationStage::Changes);
        self.send_changes(rest)
    }

    fn claim(&self) -> Result<Claim, ExportError> {
        let snapshots = &self.cluster.persistence.snapshots;
        let claim = snapshots.claim_unless(Purpose::SlotMigration, QueuePosition::Last, || self.is_stopped());
        // Do not start after the save of a shutdown, because the shutdown may have to save once more.
        let claim = claim.filter(|_| !self.cluster.replication.is_shutting_down());
        Ok(claim.ok_or(SendError::Stopped)?)
    }

    fn send_snapshot<'c>(&self, mut sender: SlotSender<'c>) -> Result<CatchUp<'c>, ExportError> {
        let cluster = self.cluster;
        let claim = self.claim()?;
        let (mut walker, reader, db) = snapshots::cut_keys(&cluster.persistence, &claim, |walker, _| {
            let (offset, selected) = cluster.engine.log.cut();
            (walker, cluster.engine.log.reader(offset), selected.unwrap_or(0))
        })?;
        let reader = reader.ok_or(ExportError::LogGone)?;
        let place = reader.place();
        self.migrations().set_position(Some(place));
        cron::begin_pacing(&cluster.replication);
        let mut sink = OfSlots::new(&self.migration.slots);
        walker.skip_sweep();
        loop {
            let progress = walker.step(&mut sink)?;
            if sink.commands.pending() >= SNAPSHOT_CHUNK_BYTES || progress == WalkProgress::Done {
                let bytes = sink.commands.take();
                sender.send(&bytes, sink.commands.is_whole())?;
                self.limit_rate(sender.sent, || cluster.persistence.snapshots.is_cancelled())?;
            }
            self.check()?;
            if cluster.persistence.snapshots.is_cancelled() {
                return Err(SnapshotError::GivenUp.into());
            }
            if progress == WalkProgress::Done {
                break;
            }
        }
        let images = cluster.persistence.snapshots.images.bytes().1;
        let (id, now_ms) = (self.migration.id, cluster.engine.now_ms());
        self.migrations()
            .table
            .note(id, now_ms, |status| status.images = images);
        drop(walker);
        drop(claim);
        Ok(CatchUp {
            sender,
            reader,
            filter: SlotFilter::new(self.migration.slots.clone(), db),
            read_to: place,
            part: Vec::new(),
            lacks_replicas_since: None,
        })
    }

    /// Sleeps until the average transfer rate is within `cluster-slot-migration-max-rate`. Returns early if `is_urgent`
    /// returns `true`.
    fn limit_rate(&self, sent: u64, is_urgent: impl Fn() -> bool) -> Result<(), ExportError> {
        loop {
            let rate = self.cluster.engine.config.cluster_slot_migration_max_rate();
            if rate == 0 || sent as f64 / rate as f64 <= self.began.elapsed().as_secs_f64() || is_urgent() {
                return Ok(());
            }
            self.check()?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Reads a chunk of the log and sends the commands for the migrating slots. Returns `false` if there was nothing to
    /// read.
    fn send_log(&self, rest: &mut CatchUp<'_>) -> Result<bool, ExportError> {
        let chunk = rest
            .reader
            .read_changes(rest.read_to, LOG_CHUNK_BYTES)
            .map_err(|_| ExportError::LogGone)?;
        if chunk.end == rest.read_to {
            return Ok(false);
        }
        for piece in &chunk.pieces {
            rest.filter.take(piece, &mut rest.part)?;
        }
        rest.read_to = chunk.end;
        if !rest.part.is_empty() {
            rest.sender.send(&rest.part, true)?;
            rest.part.clear();
        }
        // Release the part of the log that was sent. A retry will not need it, because each retry starts from a new
        // snapshot.
        rest.reader.advance_to(rest.read_to);
        self.migrations().set_position(Some(rest.read_to));
        Ok(true)
    }

    fn send_changes(&self, mut rest: CatchUp<'_>) -> Result<(), ExportError> {
        let (began, mut read, id) = (Instant::now(), 0u64, self.migration.id);
        let from = rest.read_to;
        let end = || self.cluster.engine.log.end_offset();
        let first_end = end();
        loop {
            self.check()?;
            let more = self.send_log(&mut rest)?;
            // Apply the rate limit only while the migration reads the log at least twice as fast as the log grows. A
            // slower migration might never catch up.
            let done = rest.read_to - from;
            self.limit_rate(rest.sender.sent, || done < (end() - first_end).saturating_mul(2))?;
            let left = end().saturating_sub(rest.read_to);
            read = read.max(rest.read_to - from);
            // Estimate the remaining time from the throughput so far.
            let took = began.elapsed();
            let will_take = took.mul_f64(left as f64 / read.max(1) as f64);
            let limit = self
                .cluster
                .engine
                .config
                .cluster_slot_migration_handoff_max_lag_bytes();
            if more && left > limit && will_take * HANDOFF_TIME_DIVISOR > took {
                continue;
            }
            rest.sender.settle()?;
            self.migrations()
                .table
                .record_contact(id, self.cluster.engine.now_ms());
            if !self.replicas_caught_up(&mut rest, REPLICAS)? {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            let handoff_began = Instant::now();
            let is_done = self.transfer_ownership(&mut rest);
            let paused = handoff_began.elapsed();
            if paused >= SLOW_HANDOFF {
                tracing::warn!("Migration {id} has delayed writes to its slots for {paused:.1?}");
            }
            if is_done? {
                return Ok(());
            }
        }
    }

    /// Returns `true` if the target's in-sync replicas have all the data sent so far, and are enough for the commit.
    /// Fails once that has not been so for `cluster-heal-delay`.
    fn replicas_caught_up(&self, rest: &mut CatchUp<'_>, time_limit: Duration) -> Result<bool, ExportError> {
        let ms = time_limit.as_millis().to_string();
        let words: [&[u8]; 4] = [b"CLUSTER", b"SYNCSLOTS", b"REPLICAS", ms.as_bytes()];
        let lacking = rest
            .sender
            .request_integer(&words, time_limit + self.time_limit())?;
        if lacking == 0 {
            rest.lacks_replicas_since = None;
            return Ok(true);
        }
        let (id, now_ms) = (self.migration.id, self.cluster.engine.now_ms());
        let error = ExportError::Replicas(lacking);
        let since = rest.lacks_replicas_since.get_or_insert_with(|| {
            tracing::warn!("Migration {id} is waiting: {error}");
            Instant::now()
        });
        if since.elapsed() >= self.cluster.engine.config.cluster_heal_delay() {
            return Err(error);
        }
        self.migrations()
            .table
            .note(id, now_ms, |status| status.last_error = error.to_string());
        Ok(false)
    }

    /// Waits for the transactions that hold keys of the slots. Then pauses writes, sends the remaining changes and
    /// transfers ownership. Returns `false` on timeout, in
    /// which case writes resume and streaming continues.
    fn transfer_ownership(&self, rest: &mut CatchUp<'_>) -> Result<bool, ExportError> {
        self.stage(MigrationStage::Handoff);
        let timeout = self
            .cluster
            .engine
            .config
            .cluster_slot_migration_write_pause_timeout();
        let mut stop = WriteStop::new(
            &self.cluster.engine,
            StopCause::Handoff(self.migration.slots.clone()),
        );
        if !control::block_on(stop.drain(timeout)) || !stop.refuses_transactions() {
            let (id, now_ms) = (self.migration.id, self.cluster.engine.now_ms());
            let error = "a transaction over several shards holds keys of the slots".to_owned();
            self.migrations()
                .table
                .note(id, now_ms, |status| status.last_error = error);
            self.stage(MigrationStage::Changes);
            drop(stop);
            std::thread::sleep(INITIAL_RETRY_DELAY);
            return Ok(false);
        }
        let pause = Pause::begin(&self.cluster.engine, stop, self.migrations(), self.migration);
        let left = || timeout.saturating_sub(pause.pause_duration());
        let end = self.cluster.engine.log.end_offset();
        while rest.read_to < end {
            if left().is_zero() {
                self.stage(MigrationStage::Changes);
                return Ok(false);
            }
            self.send_log(rest)?;
        }
        if !rest.filter.is_between_commands() {
            return Err(NoPart::Malformed("the last command is incomplete".to_owned()).into());
        }
        rest.sender.settle()?;
        if left().is_zero() || !self.replicas_caught_up(rest, left())? {
            self.stage(MigrationStage::Changes);
            return Ok(false);
        }
        self.commit()?;
        // Apply the new view first, so that paused clients are redirected to the new owner.
        self.cluster.view_owner.wait_until_applied();
        drop(pause);
        tracing::info!(
            "Migration {} of {} slots is done: {} bytes were sent in {:.3} s",
            self.migration.id,
            self.migration.slots.len(),
            rest.sender.sent,
            self.began.elapsed().as_secs_f64()
        );
        Ok(true)
    }

    /// Commits the change of ownership. Writes stay paused while the outcome is unknown.
    fn commit(&self) -> Result<(), ExportError> {
        let id = self.migration.id;
        let failed = |error: &dyn std::fmt::Display| ExportError::Plane(error.to_string());
        loop {
            let Err(error) = propose(self.cluster, ClusterEntry::MigrationCommit { id }) else {
                return Ok(());
            };
            // An earlier proposal may have been committed even though its response was lost.
            let view = self.cluster.view();
            let over = view.state.finished_migrations.iter().find(|m| m.id == id);
            match (over.map(|m| &m.phase), &error) {
                (Some(MigrationPhase::Committed), _) => return Ok(()),
                (Some(MigrationPhase::Cancelled(_)), _) => return Err(SendError::Stopped.into()),
                (
                    Some(MigrationPhase::Running) | None,
                    PlaneError::Rejected(..) | PlaneError::Unavailable(_) | PlaneError::TryAgain(_),
                ) => {
                    return Err(failed(&error));
                }
                (Some(MigrationPhase::Running) | None, PlaneError::Unknown(_) | PlaneError::Failed(_)) => {
                    if self.cluster.engine.shutdown.is_cancelled() {
                        return Err(failed(&error));
                    }
                    tracing::warn!(
                        "Migration {id}: {error}. Writes to its slots are paused until the outcome is known."
                    );
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
        }
    }
}
