//! Coordinates snapshots. Only one snapshot runs at a time, whatever its purpose, and the others wait in a queue. Each
//! captures the data as of one instant, the snapshot point (`cut` in the code).
//!
//! All stripes are briefly locked at that point, so the data, the log offset and the functions are consistent. The
//! snapshot file plus the log from that offset is therefore the complete state.
//!
//! Must not know: where the bytes go.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use holdfast_engine::definitions::{DEFINITIONS_AUX_FIELD, GRAPH_AUX_FIELD};
use holdfast_engine::transactions::records::RECORDS_AUX_FIELD;
use holdfast_engine::{REDIS_VERSION, VERSION};
use holdfast_persistence_files::rdb::Watcher;
use holdfast_rdb::RdbFormat;
use holdfast_rdb::envelope::Codec;
use holdfast_rdb::file::{Clocks, FileWriter};
use holdfast_replication_log::ReplId;
use holdfast_replication_log::SnapshotContent;
use holdfast_storage::keyspace::Locked;
use holdfast_storage::snapshot::Walker;
use parking_lot::{Condvar, Mutex};

use crate::Persistence;
use crate::images::Images;

/// Interval between progress lines in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The purpose of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A foreground save, for SAVE or shutdown. The caller waits until it completes.
    Save,
    /// A background save, started by BGSAVE or by the `save` directive.
    BackgroundSave,
    /// An AOF rewrite. The snapshot becomes the AOF's new base file.
    Rewrite,
    /// A replica's full synchronization.
    FullSync,
    /// A snapshot of the slots that are being migrated to another node.
    SlotMigration,
    /// BACKUP, HF.BACKUP, or a scheduled backup.
    Backup,
}

/// The position at which a snapshot joins the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueuePosition {
    /// After the running snapshot and all waiting ones.
    Last,
    /// Before all waiting snapshots. The running snapshot is cancelled.
    First,
}

/// The queue of snapshots, and the state of the running one.
#[derive(Debug, Default)]
pub struct Snapshots {
    queue: Mutex<SnapshotQueue>,
    queue_changed: Condvar,
    keys_done: AtomicU64,
    keys_total: AtomicU64,
    cancelled: AtomicBool,
    logged_at: Mutex<Option<Instant>>,
    /// The old values of keys that were changed before the snapshot scanned them.
    pub images: Images,
    /// Peak memory, in bytes, that the last RDB save used to keep the old values of keys that changed while it ran.
    pub last_save_images: AtomicU64,
    /// Peak memory, in bytes, that the last AOF rewrite used to keep the old values of keys that changed while it ran.
    pub last_rewrite_images: AtomicU64,
}

#[derive(Debug, Default)]
struct SnapshotQueue {
    running: Option<(Purpose, Instant)>,
    /// The threads that wait for a [`Claim`], next one first.
    waiting: VecDeque<ThreadId>,
}

/// The exclusive right to take a snapshot, released on drop.
#[derive(Debug)]
pub struct Claim(Arc<Snapshots>);

impl Drop for Claim {
    fn drop(&mut self) {
        let bytes = self.0.images.end();
        let mut queue = self.0.queue.lock();
        match queue.running.take() {
            Some((Purpose::Rewrite, _)) => self.0.last_rewrite_images.store(bytes, Ordering::Relaxed),
            Some((
                Purpose::Save
                | Purpose::BackgroundSave
                | Purpose::FullSync
                | Purpose::SlotMigration
                | Purpose::Backup,
                _,
            )) => {
                self.0.last_save_images.store(bytes, Ordering::Relaxed);
            }
            None => {}
        }
        drop(queue);
        self.0.queue_changed.notify_all();
    }
}

impl Snapshots {
    pub(crate) fn new(images: Images) -> Self {
        Self {
            images,
            ..Self::default()
        }
    }

    /// Claims the right to take a snapshot. Returns `None` if one is running or waiting.
    pub fn claim(self: &Arc<Self>, purpose: Purpose) -> Option<Claim> {
        let mut queue = self.queue.lock();
        (queue.running.is_none() && queue.waiting.is_empty()).then(|| self.begin(&mut queue, purpose))
    }

    /// Waits in the queue for the right to take a snapshot.
    pub fn claim_when_free(self: &Arc<Self>, purpose: Purpose, position: QueuePosition) -> Claim {
        let claim = self.claim_unless(purpose, position, || false);
        claim.expect("the snapshot never becomes obsolete")
    }

    /// Waits in the queue for the right to take a snapshot. Returns `None` if `is_obsolete` reports that the snapshot is
    /// no longer needed. That is checked whenever the queue changes, and after [`Self::wake_waiting`].
    pub fn claim_unless(
        self: &Arc<Self>,
        purpose: Purpose,
        position: QueuePosition,
        is_obsolete: impl Fn() -> bool,
    ) -> Option<Claim> {
        let me = std::thread::current().id();
        let mut queue = self.queue.lock();
        match position {
            QueuePosition::Last => queue.waiting.push_back(me),
            QueuePosition::First => queue.waiting.push_front(me),
        }
        let claim = loop {
            if is_obsolete() {
                break None;
            }
            if queue.running.is_none() && queue.waiting.front() == Some(&me) {
                break Some(self.begin(&mut queue, purpose));
            }
            if queue.running.is_some() && position == QueuePosition::First {
                self.cancel();
            }
            self.queue_changed.wait(&mut queue);
        };
        queue.waiting.retain(|thread| *thread != me);
        self.queue_changed.notify_all();
        claim
    }

    /// Makes the threads in [`Self::claim_unless`] check whether their snapshots are still needed.
    pub fn wake_waiting(&self) {
        let _not_between_check_and_wait = self.queue.lock();
        self.queue_changed.notify_all();
    }

    fn begin(self: &Arc<Self>, queue: &mut SnapshotQueue, purpose: Purpose) -> Claim {
        queue.running = Some((purpose, Instant::now()));
        *self.logged_at.lock() = Some(Instant::now());
        self.keys_done.store(0, Ordering::Relaxed);
        self.keys_total.store(0, Ordering::Relaxed);
        self.cancelled.store(false, Ordering::Relaxed);
        Claim(Arc::clone(self))
    }

    /// Returns the purpose and elapsed time of the running snapshot.
    pub fn running(&self) -> Option<(Purpose, Duration)> {
        let running = self.queue.lock().running;
        running.map(|(purpose, since)| (purpose, since.elapsed()))
    }

    /// Returns how long the current snapshot has been running. Returns `None` if there is no snapshot, or if its
    /// purpose is not in `purposes`.
    pub fn running_for(&self, purposes: &[Purpose]) -> Option<Duration> {
        let (purpose, time) = self.running()?;
        purposes.contains(&purpose).then_some(time)
    }

    /// Returns the running snapshot's progress as (keys processed, total keys). Returns zeros if no snapshot is
    /// running.
    pub fn keys(&self) -> (u64, u64) {
        if self.running().is_none() {
            return (0, 0);
        }
        (
            self.keys_done.load(Ordering::Relaxed),
            self.keys_total.load(Ordering::Relaxed),
        )
    }

    /// Logs the snapshot's progress once a second.
    fn log_progress(&self, done: u64) {
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_some_and(|logged_at| logged_at.elapsed() >= PROGRESS_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            let total = self.keys_total.load(Ordering::Relaxed);
            let percent = 100.0 * done as f64 / total.max(done).max(1) as f64;
            tracing::info!("Saving DB: {percent:.1}%, {done} keys");
        }
    }

    /// Returns `true` if the running snapshot has been cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Cancels the running snapshot if it is an AOF rewrite.
    pub fn cancel_rewrite(&self) {
        if matches!(self.queue.lock().running, Some((Purpose::Rewrite, _))) {
            self.cancel();
        }
    }

    /// Cancels the running snapshot if it is a background save. Returns `true` if it was.
    pub fn cancel_background_save(&self) -> bool {
        // Hold the lock until the cancel flag is set. Otherwise another snapshot could start and be cancelled by
        // mistake.
        let queue = self.queue.lock();
        let is_saving = matches!(queue.running, Some((Purpose::BackgroundSave, _)));
        if is_saving {
            self.cancel();
        }
        is_saving
    }

    /// Cancels the running snapshot. The scan stops before its next batch of keys.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}

/// The error returned when a snapshot cannot start because an earlier one has not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another snapshot is under way")]
pub struct SnapshotInProgress;

/// A snapshot that has just started: the data, log offset and functions as of one instant.
#[derive(Debug)]
pub struct SnapshotPoint<'k> {
    /// The iterator over the data as of the snapshot point.
    pub walker: Walker<'k>,
    /// The RDB writer. Everything that comes before the keys has already been written to it.
    pub file: FileWriter,
    /// Log offset of the snapshot point. The data includes all earlier changes.
    pub offset: u64,
    /// The replication ID that the file records with `offset`, if it has a position.
    pub recorded_id: Option<ReplId>,
    /// The database that a reader must select before it applies the log from `offset`. `None` if the log has its own
    /// SELECT before the next write.
    pub selected: Option<u32>,
    /// The source code of the function libraries.
    pub libraries: Vec<Vec<u8>>,
    /// The commands that create the search indexes.
    pub definitions: Vec<u8>,
    /// The commands that restore the open records of transactions over nodes.
    pub transactions: Vec<u8>,
    /// Number of changes up to the snapshot point, as counted by [`holdfast_engine::stats::Counters::dirty`].
    pub dirty: u64,
}

/// Header information for a snapshot file, beyond the standard fields.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeaderOptions {
    /// True if the file is an AOF base.
    pub aof_base: bool,
    /// The content to include in the snapshot. Keys are included only if the full content is requested.
    pub content: SnapshotContent,
    /// The log offset, and the database selected at that offset.
    pub place: Option<(u64, u32)>,
    /// Who reads the snapshot.
    pub audience: Audience,
}

/// The reader of a snapshot, which decides how it is compressed.
#[derive(Clone, Copy, Debug, Default)]
pub enum Audience {
    /// A file or backup. It follows `rdbcompression`.
    #[default]
    File,
    /// Replicas, with the codec that they have negotiated.
    Replicas(Option<Codec>),
}

/// Starts a snapshot of the current data. The caller must hold no locks.
///
/// # Errors
/// Returns [`SnapshotInProgress`] if an earlier snapshot has not finished.
pub fn cut<'k>(
    persistence: &'k Persistence,
    claim: &Claim,
    notes: HeaderOptions,
) -> Result<SnapshotPoint<'k>, SnapshotInProgress> {
    cut_then(persistence, claim, notes, |_, _| {})
}

/// Starts a snapshot and calls `at_cut`. The arguments of `at_cut` are the log offset of the snapshot point and the
/// database that is selected there. No changes can be appended to the log while `at_cut` runs.
///
/// # Errors
/// Fails in the same cases as [`cut`]. `at_cut` is then not called.
pub fn cut_then<'k>(
    persistence: &'k Persistence,
    claim: &Claim,
    notes: HeaderOptions,
    at_cut: impl FnOnce(u64, Option<u32>),
) -> Result<SnapshotPoint<'k>, SnapshotInProgress> {
    cut_keys(persistence, claim, |walker, locked| {
        let dirty = persistence.engine.totals().dirty;
        // Lock the function libraries too. Commands such as FUNCTION LOAD change a library and write to the log without
        // locking any stripe.
        let libraries = persistence.engine.scripts.libraries.change();
        let (offset, selected) = persistence.engine.log.cut();
        let has_place = !notes.aof_base || persistence.engine.routing.get().is_some();
        let notes = HeaderOptions {
            place: has_place.then_some((offset, selected.unwrap_or(0))),
            ..notes
        };
        at_cut(offset, selected);
        SnapshotPoint {
            walker,
            file: begin_file(persistence, locked, &libraries.set, notes),
            offset,
            recorded_id: id_to_record(persistence, offset, notes.aof_base).filter(|_| has_place),
            selected,
            libraries: libraries.set.iter().map(|library| library.code.clone()).collect(),
            definitions: persistence.engine.definitions.save(),
            transactions: persistence.engine.transactions.save_as_commands(),
            dirty,
        }
    })
}

/// Starts a snapshot of the keys, without a file. Every snapshot starts here. Calls `at_cut` while all stripes are
/// locked and the whole log is applied.
///
/// # Errors
/// Fails in the same cases as [`cut`]. `at_cut` is then not called.
pub fn cut_keys<'k, T>(
    persistence: &'k Persistence,
    _claim: &Claim,
    at_cut: impl FnOnce(Walker<'k>, &mut Locked<'k>) -> T,
) -> Result<T, SnapshotInProgress> {
    let (mut locked, _applied) = persistence.engine.lock_all_applied();
    let walker = Walker::begin(&mut locked).ok_or(SnapshotInProgress)?;
    persistence.snapshots.images.begin(persistence, walker.cut());
    Ok(at_cut(walker, &mut locked))
}

/// Returns the replication ID of a snapshot at `offset`, or `None` if its file is to have no position.
fn id_to_record(persistence: &Persistence, offset: u64, is_aof_base: bool) -> Option<ReplId> {
    // Omit the replication position if this server is a primary that has never had a replica. No replica could use that
    // position for a partial resync. Redis 7.0.15 omits it too. A cluster also needs the position to compare copies.
    let role = &persistence.engine.role;
    let routing = persistence.engine.routing.get();
    // An AOF without a position wins an election, so an unconfirmed primary must not write one.
    let is_unconfirmed = routing.is_some_and(|routing| routing.is_unconfirmed(&routing.view()));
    let is_known = role.is_replica() || role.has_backlog() || is_unconfirmed;
    if role.has_local_writes() {
        // The data differs from that of the primary's history. An ID that no server knows rules out a partial resync.
        return Some(holdfast_engine::role::new_id());
    }
    let history = persistence.history.lock();
    // The position in a base is never used for a partial resync.
    let before_crash = history.id_before_crash(offset).filter(|_| is_aof_base);
    (is_known || (routing.is_some() && offset > 0)).then(|| before_crash.unwrap_or(history.id_at(offset)))
}

/// Returns `true` if this server is a node of a cluster with slots, or is a node that has loaded the files of one.
fn has_cluster_data(persistence: &Persistence) -> bool {
    persistence.engine.routing.get().is_some_and(|routing| {
        routing.view().state.assigned() > 0 || persistence.loading.at_start.lock().is_from_cluster
    })
}

/// Returns the ID of this node's shard if the data is that of its primary. An election can then trust the snapshot's offset,
/// even if the cluster has not recorded its replication ID.
fn shard_of_data(persistence: &Persistence) -> Option<String> {
    let routing = persistence.engine.routing.get()?;
    let view = routing.view();
    let group = view.my_node_group()?;
    let id = group.id.to_string();
    // Until the node has served or replicated, it has only the data of its files.
    let has_joined = routing.has_joined.load(Ordering::Acquire);
    let is_primary = view.is_primary() && (has_joined || routing.is_up(&persistence.engine.config, &view));
    let is_own = is_primary || (!has_joined && persistence.loading.at_start.lock().is_of_shard(&id));
    is_own.then_some(id)
}

/// Writes everything that precedes the keys in a snapshot file. All stripes must be locked.
pub fn begin_file(
    persistence: &Persistence,
    locked: &mut Locked<'_>,
    libraries: &holdfast_engine::scripting::libraries::LibrarySet,
    notes: HeaderOptions,
) -> FileWriter {
    let policy = persistence.engine.policy();
    let clocks = Clocks {
        now_ms: persistence.engine.steady_ms(),
        lfu: policy.is_lfu(),
        lfu_decay_minutes: persistence.engine.config.lfu_decay_minutes(),
        lru: policy.uses_idle_time(),
    };
    let config = &persistence.engine.config;
    let dialect = config.rdb_dialect().into();
    let format = RdbFormat::new(locked.features(), dialect);
    if format.dialect() != dialect {
        tracing::warn!("Ignoring 'rdb-dialect valkey' to keep all data: the snapshot uses {format}");
    }
    let (compression, checked) = (config.rdbcompression(), config.rdbchecksum());
    let codec = match notes.audience {
        Audience::File => compression.codec(),
        Audience::Replicas(codec) => codec,
    };
    let mut file = match codec {
        Some(codec) => FileWriter::compressed(codec, checked, format, clocks),
        None => FileWriter::new(compression.compresses_strings(), checked, format, clocks),
    };
    file.aux("redis-ver", REDIS_VERSION.as_bytes());
    file.aux("redis-bits", usize::BITS.to_string().as_bytes());
    file.aux(
        "ctime",
        (persistence.engine.now_ms() / 1000).to_string().as_bytes(),
    );
    // A replica uses this figure to decide whether the data can fit.
    file.aux(
        "used-mem",
        holdfast_base_memory::data::total().to_string().as_bytes(),
    );
    if let Some((offset, db)) = notes.place
        && let Some(id) = id_to_record(persistence, offset, notes.aof_base)
    {
        file.aux("repl-stream-db", db.to_string().as_bytes());
        file.aux("repl-id", id.as_str().as_bytes());
        file.aux("repl-offset", offset.to_string().as_bytes());
    }
    file.aux("aof-base", if notes.aof_base { b"1" } else { b"0" });
    file.aux("holdfast-ver", VERSION.as_bytes());
    if has_cluster_data(persistence) {
        file.aux("holdfast-cluster", b"1");
    }
    if let Some(shard) = shard_of_data(persistence) {
        file.aux("holdfast-shard", shard.as_bytes());
    }
    if notes.content == SnapshotContent::Nothing {
        return file;
    }
    for library in libraries.iter() {
        file.function(&library.code);
    }
    if notes.content == SnapshotContent::Functions {
        return file;
    }
    let records = persistence.engine.transactions.save();
    if !records.is_empty() {
        file.aux(RECORDS_AUX_FIELD, &records);
    }
    let definitions = persistence.engine.definitions.save();
    if !definitions.is_empty() {
        file.aux(DEFINITIONS_AUX_FIELD, &definitions);
        // The graphs come last, because the old values of changed keys pile up until the keys are written.
        file.aux_after_keys(GRAPH_AUX_FIELD, persistence.engine.definitions.save_graphs());
    }
    let mut total = 0;
    for db in 0..locked.keyspace().databases() {
        let (mut keys, mut expiring) = (0, 0);
        for (_, stripe) in locked.each() {
            let table = &stripe.dbs[db as usize].table;
            keys += table.len() as u64;
            expiring += table.volatile_len() as u64;
        }
        if keys > 0 {
            file.resize(db, keys, expiring);
        }
        total += keys;
    }
    persistence.snapshots.keys_total.store(total, Ordering::Relaxed);
    file
}

/// Reports a scan's progress for INFO, and stops the scan when it is cancelled.
#[derive(Debug)]
pub struct Progress<'a>(pub &'a Persistence);

impl Watcher for Progress<'_> {
    fn keys(&self, done: u64) -> bool {
        let snapshots = &self.0.snapshots;
        snapshots.keys_done.store(done, Ordering::Relaxed);
        snapshots.log_progress(done);
        snapshots.images.note_scan(self.0);
        // The scan frees old values, which would count toward `maxmemory` until they are published.
        !snapshots.cancelled.load(Ordering::Relaxed)
    }

    /// Returns the delay per key from `rdb-key-save-delay`. A value of `-n` means one microsecond per `n` keys.
    fn delay(&self) -> Duration {
        match self.0.engine.config.rdb_key_save_delay() {
            us @ 0.. => Duration::from_micros(us as u64),
            keys => Duration::from_nanos(1000 / keys.unsigned_abs().max(1)),
        }
    }

    /// Returns `aof-rewrite-incremental-fsync` for a rewrite, and `rdb-save-incremental-fsync` otherwise.
    fn incremental_fsync(&self) -> bool {
        let rewrites = self.0.snapshots.running_for(&[Purpose::Rewrite]).is_some();
        match rewrites {
            true => self.0.engine.config.aof_rewrite_incremental_fsync(),
            false => self.0.engine.config.rdb_save_incremental_fsync(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_snapshot_at_a_time() {
        let snapshots = Arc::new(Snapshots::default());
        let claim = snapshots
            .claim(Purpose::Rewrite)
            .expect("no other snapshot is running");
        assert!(snapshots.claim(Purpose::Save).is_none());
        assert!(snapshots.running_for(&[Purpose::Rewrite]).is_some());
        assert!(
            snapshots
                .running_for(&[Purpose::Save, Purpose::FullSync])
                .is_none()
        );
        let other = Arc::clone(&snapshots);
        let waiting = std::thread::spawn(move || {
            let claim = other.claim_when_free(Purpose::Save, QueuePosition::First);
            assert!(
                !other.cancelled.load(Ordering::Relaxed),
                "that was for the one before"
            );
            drop(claim);
        });
        while !snapshots.cancelled.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
        drop(claim);
        waiting.join().expect("its assertion holds");
        assert!(snapshots.running().is_none());
    }

    #[test]
    fn waiting_snapshots_start_in_order_and_may_leave_the_queue() {
        let snapshots = Arc::new(Snapshots::default());
        let claim = snapshots.claim(Purpose::Rewrite).unwrap();
        let (started, is_aborted) = (Mutex::new(Vec::new()), AtomicBool::new(false));
        let wait_for_length = |length| {
            while snapshots.queue.lock().waiting.len() != length {
                std::thread::yield_now();
            }
        };
        let joining = [
            (Purpose::Backup, QueuePosition::Last),
            (Purpose::SlotMigration, QueuePosition::Last),
            (Purpose::Save, QueuePosition::Last),
            (Purpose::FullSync, QueuePosition::First),
        ];
        std::thread::scope(|scope| {
            for (ahead, (purpose, position)) in joining.into_iter().enumerate() {
                let (snapshots, started, is_aborted) = (&snapshots, &started, &is_aborted);
                scope.spawn(move || {
                    let is_obsolete = || purpose == Purpose::Backup && is_aborted.load(Ordering::SeqCst);
                    if let Some(_claim) = snapshots.claim_unless(purpose, position, is_obsolete) {
                        started.lock().push(purpose);
                    }
                });
                wait_for_length(ahead + 1);
                assert_eq!(snapshots.is_cancelled(), position == QueuePosition::First);
            }
            is_aborted.store(true, Ordering::SeqCst);
            snapshots.wake_waiting();
            wait_for_length(3);
            drop(claim);
        });
        assert_eq!(
            *started.lock(),
            [Purpose::FullSync, Purpose::SlotMigration, Purpose::Save]
        );
    }

    #[test]
    fn a_snapshot_starts_only_when_the_log_is_applied() {
        let persistence =
            crate::testing::persistence(Arc::new(holdfast_persistence_files::fs::MemoryFs::new()), &[]);
        let log = &persistence.engine.log;
        log.unapplied_writer().unwrap().append(Some(0), b"write");
        std::thread::scope(|scope| {
            let cutting = scope.spawn(|| {
                let claim = persistence.snapshots.claim(Purpose::Save).unwrap();
                let at_cut = |offset, _| assert_eq!((offset, log.applied_offset()), (5, 5));
                cut_then(&persistence, &claim, HeaderOptions::default(), at_cut).unwrap();
            });
            while log.unapplied_writer().is_some() && !cutting.is_finished() {
                std::thread::yield_now();
            }
            let _stripe = persistence.engine.keyspace.lock_one(0);
            log.append_applied(Some(0), b"write");
        });
    }

    #[test]
    fn obsolete_claim_cancels_no_snapshot() {
        let snapshots = Arc::new(Snapshots::default());
        let claim = snapshots
            .claim(Purpose::Save)
            .expect("no other snapshot is running");
        assert!(
            snapshots
                .claim_unless(Purpose::FullSync, QueuePosition::First, || true)
                .is_none()
        );
        assert!(!snapshots.cancelled.load(Ordering::Relaxed));
        drop(claim);
        assert!(
            snapshots
                .claim_unless(Purpose::FullSync, QueuePosition::First, || true)
                .is_none()
        );
        assert!(
            snapshots
                .claim_unless(Purpose::FullSync, QueuePosition::First, || false)
                .is_some()
        );
    }
}
