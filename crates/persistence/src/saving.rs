//! Schedules RDB saves and tracks their status.
//!
//! Each save runs on its own thread while the server keeps serving clients. The thread starts a snapshot, scans the
//! data and writes the file (see [`crate::snapshots`] and [`holdfast_persistence_files::rdb`]).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Instant;

use holdfast_engine::crash::{self, PanicPhase};
use holdfast_persistence_files::encryption::EncryptedFs;
use holdfast_persistence_files::fs::Fs;
use holdfast_persistence_files::rdb::{self, SaveError};
use holdfast_storage::keyspace::Locked;
use holdfast_storage::snapshot::SnapshotError;

use crate::directory_lock::Neighbours;
use crate::snapshots::{self, Claim, HeaderOptions, Progress, Purpose, QueuePosition};
use crate::{LacksData, Persistence, leftovers, lost_writes};

/// Minimum time between a failed save and the next automatic attempt, in seconds.
const RETRY_DELAY_S: i64 = 5;

/// Error message for a BGSAVE that cannot start immediately.
pub const SNAPSHOT_BUSY_ERROR: &str = "Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order \
                           to schedule a BGSAVE whenever possible.";

/// Save status and statistics.
#[derive(Debug)]
pub struct Saving {
    /// The file system for reading and writing data files. This is [`Saving::encryption`] as a trait object.
    pub fs: Arc<dyn Fs>,
    /// The file system wrapper that encrypts files. It encrypts only if encryption keys are configured.
    pub encryption: Arc<EncryptedFs>,
    /// Detects other servers that use the same data directory.
    pub neighbours: Neighbours,
    /// True if a BGSAVE SCHEDULE is pending.
    pub scheduled: AtomicBool,
    /// True from a full sync until the next successful save.
    has_unsaved_sync: AtomicBool,
    /// Unix time of the last successful save, in seconds. Initially the startup time.
    last_save_s: AtomicI64,
    /// Steady clock time of the last successful save, in ms. Initially the startup time.
    saved_at_ms: AtomicI64,
    /// Steady clock time of the last attempt in ms, or 0 if there was none.
    tried_at_ms: AtomicI64,
    /// True if the last background save failed.
    last_failed: AtomicBool,
    /// Duration of the last background save in seconds, or -1 if there was none.
    last_duration_s: AtomicI64,
    /// Number of successful saves.
    saves: AtomicU64,
    /// True once the shutdown sequence has saved a snapshot. If the data changes afterwards, it must be saved again
    /// when all workers have stopped.
    saved_for_shutdown: AtomicBool,
}

impl Saving {
    /// Creates the initial state. As in Redis, the time of the last save is initialized to the startup time.
    pub fn new(files: Arc<dyn Fs>, now_ms: i64) -> Self {
        let encryption = Arc::new(EncryptedFs::new(files, None));
        Self {
            fs: encryption.clone(),
            encryption,
            neighbours: Neighbours::default(),
            scheduled: AtomicBool::new(false),
            has_unsaved_sync: AtomicBool::new(false),
            last_save_s: AtomicI64::new(now_ms / 1000),
            saved_at_ms: AtomicI64::new(now_ms),
            tried_at_ms: AtomicI64::new(0),
            last_failed: AtomicBool::new(false),
            last_duration_s: AtomicI64::new(-1),
            saves: AtomicU64::new(0),
            saved_for_shutdown: AtomicBool::new(false),
        }
    }

    /// Returns the Unix time of the last successful save, in seconds.
    pub fn last_save_s(&self) -> i64 {
        self.last_save_s.load(Ordering::Relaxed)
    }

    /// Returns `true` if the last background save failed.
    pub fn last_failed(&self) -> bool {
        self.last_failed.load(Ordering::Relaxed)
    }

    /// Returns the duration of the last background save in seconds, or -1 if there was none.
    pub fn last_duration_s(&self) -> i64 {
        self.last_duration_s.load(Ordering::Relaxed)
    }

    /// Returns the number of successful saves.
    pub fn saves(&self) -> u64 {
        self.saves.load(Ordering::Relaxed)
    }

    /// Records whether a snapshot has been saved for the coming shutdown. If the data changes after that snapshot,
    /// [`save_remaining_changes`] saves another one.
    pub fn set_saved_for_shutdown(&self, saved: bool) {
        self.saved_for_shutdown.store(saved, Ordering::Relaxed);
    }
}

/// Why a save did not produce a file.
#[derive(Debug, thiserror::Error)]
pub enum NotSaved {
    /// The file could not be written. Holds a message for the server log.
    #[error("{0}")]
    Failed(String),
    /// The snapshot was aborted, for example because it blocked writers for too long.
    #[error(transparent)]
    Aborted(#[from] SnapshotError),
    /// The save was cancelled by BGSAVE CANCEL, FLUSHALL or a shutdown.
    #[error("the save was cancelled")]
    Stopped,
    /// The keyspace is incomplete.
    #[error(transparent)]
    LacksData(#[from] LacksData),
}

/// Returns the number of changes since the last save.
pub fn changes(persistence: &Persistence) -> u64 {
    let base = persistence.engine.stats.dirty_base.load(Ordering::Relaxed);
    u64::try_from(persistence.engine.totals().dirty as i64 - base).unwrap_or(0)
}

/// Returns the absolute path of the RDB file. Because the path is absolute, CONFIG SET dir does not affect a save that
/// is already running.
pub fn path(persistence: &Persistence) -> PathBuf {
    let name = persistence.engine.config.dbfilename();
    // Ignore the error if the working directory was deleted. The caller gets an error later, when it uses the path.
    persistence.saving.fs.working_dir().unwrap_or_default().join(name)
}

/// Returns the temporary file that is renamed to `path` when complete.
fn temporary(persistence: &Persistence, path: &Path) -> PathBuf {
    path.with_file_name(leftovers::temporary_name(persistence, "temp"))
}

/// Starts a background save on its own thread and waits until its snapshot has started. The caller must hold no locks.
///
/// # Errors
/// Returns an error if the thread cannot be started, another snapshot is in progress, or the server lacks data.
pub fn begin_in_background(persistence: &Arc<Persistence>, claim: Claim) -> Result<(), String> {
    persistence.check_has_data().map_err(|e| e.to_string())?;
    let (cut, made) = std::sync::mpsc::sync_channel(1);
    let began = Instant::now();
    crash::spawn_job(
        "bgsave",
        (Arc::clone(persistence), claim, cut),
        |(persistence, claim, cut)| {
            crash::point(PanicPhase::Save);
            save(persistence, claim, || {
                let _asker_waits = cut.send(());
            })
        },
        move |(persistence, ..), saved| {
            let saved = saved.unwrap_or_else(|error| Err(NotSaved::Failed(error)));
            let saving = &persistence.saving;
            saving
                .last_duration_s
                .store(began.elapsed().as_secs() as i64, Ordering::Relaxed);
            match &saved {
                Ok(()) => tracing::info!("Background saving terminated with success"),
                Err(error @ (NotSaved::Failed(_) | NotSaved::Aborted(_) | NotSaved::LacksData(_))) => {
                    tracing::warn!(error = error.to_string(), "Background saving error");
                }
                Err(NotSaved::Stopped) => tracing::warn!("Background saving was cancelled"),
            }
            // Only a disk failure makes the server refuse writes.
            match saved {
                Ok(()) | Err(NotSaved::Stopped | NotSaved::LacksData(_)) => {}
                Err(NotSaved::Aborted(_)) => saving.last_failed.store(true, Ordering::Relaxed),
                Err(NotSaved::Failed(_)) => {
                    saving.last_failed.store(true, Ordering::Relaxed);
                    persistence.engine.set_save_failed(true);
                }
            }
        },
    )?;
    // If another snapshot is still in progress, the save thread exits without sending a message, and `recv` fails.
    made.recv().map_err(|_| SNAPSHOT_BUSY_ERROR)?;
    tracing::info!("Background saving started");
    Ok(())
}

/// Saves the current data. Calls `cut_made` as soon as the snapshot's point in time has been chosen. Later changes are
/// not saved. The caller must not hold any lock.
///
/// # Errors
/// See [`NotSaved`]. The old file is unchanged.
pub fn save(persistence: &Persistence, claim: &Claim, cut_made: impl FnOnce()) -> Result<(), NotSaved> {
    persistence.check_has_data()?;
    let saving = &persistence.saving;
    let began = Instant::now();
    saving
        .tried_at_ms
        .store(persistence.engine.steady_ms(), Ordering::Relaxed);
    // Resolve the path before reporting that the save has started. After that report, the client may run CONFIG SET
    // dir.
    let path = path(persistence);
    let cut = snapshots::cut(persistence, claim, HeaderOptions::default())
        .map_err(|e| NotSaved::Failed(e.to_string()))?;
    cut_made();
    let (walker, file, dirty) = (cut.walker, cut.file, cut.dirty);
    let watcher = Progress(persistence);
    let saved = lost_writes::prepare_save(persistence, &path)
        .map_err(SaveError::Io)
        .and_then(|()| {
            rdb::save(
                &*saving.fs,
                &path,
                &temporary(persistence, &path),
                walker,
                file,
                &watcher,
            )
        });
    match saved {
        Ok(bytes) => {
            note_saved(persistence, dirty);
            tracing::info!(bytes, seconds = began.elapsed().as_secs_f64(), "DB saved on disk");
            Ok(())
        }
        Err(SaveError::Io(error)) => {
            tracing::warn!("Write error saving DB on disk: {error} (file {})", path.display());
            Err(NotSaved::Failed(error.to_string()))
        }
        Err(SaveError::Cancelled) => Err(NotSaved::Stopped),
        Err(SaveError::Snapshot(error)) => Err(error.into()),
    }
}

/// Saves a snapshot to `path`, which the server never loads. It does not count as a save. The caller must not hold any
/// lock.
///
/// # Errors
/// Returns a message for the log.
pub fn save_copy(persistence: &Persistence, path: &Path) -> Result<(), String> {
    let claim = persistence
        .snapshots
        .claim_when_free(Purpose::Save, QueuePosition::Last);
    let cut = snapshots::cut(persistence, &claim, HeaderOptions::default()).map_err(|e| e.to_string())?;
    let (fs, watcher) = (&*persistence.saving.fs, Progress(persistence));
    let saved = rdb::save(
        fs,
        path,
        &temporary(persistence, path),
        cut.walker,
        cut.file,
        &watcher,
    );
    saved.map(drop).map_err(|e| e.to_string())
}

/// Saves the current data while the caller holds the claim and all stripes.
///
/// # Errors
/// Fails for the same reasons as [`save`].
pub fn save_locked(persistence: &Persistence, locked: &mut Locked<'_>) -> Result<(), String> {
    persistence.check_has_data().map_err(|e| e.to_string())?;
    let libraries = persistence.engine.scripts.libraries.get();
    let file = snapshots::begin_file(persistence, locked, &libraries, HeaderOptions::default());
    let mut places = locked_stripe_dbs(locked).into_iter();
    let mut writer = holdfast_storage::snapshot::LockedWriter::default();
    let path = path(persistence);
    let failed = |error: &dyn std::error::Error| {
        tracing::warn!("Write error saving DB on disk: {error} (file {})", path.display());
        error.to_string()
    };
    lost_writes::prepare_save(persistence, &path).map_err(|error| failed(&error))?;
    let saved = rdb::save_all(
        &*persistence.saving.fs,
        &path,
        &temporary(persistence, &path),
        file,
        |file| {
            if writer.write_part(file).map_err(std::io::Error::other)? {
                return Ok(true);
            }
            let Some((stripe, db)) = places.next() else {
                return Ok(false);
            };
            let written = writer.write_keys(locked.stripe_ref(stripe), db, file);
            written.map(|()| true).map_err(std::io::Error::other)
        },
    );
    saved.map_err(|error| failed(&error))?;
    note_saved(persistence, persistence.engine.totals().dirty);
    tracing::info!("DB saved on disk");
    Ok(())
}

/// Returns all (stripe, database) pairs, ordered by database.
fn locked_stripe_dbs(locked: &mut Locked<'_>) -> Vec<(u16, u32)> {
    let stripes: Vec<u16> = locked.each().map(|(number, _)| number).collect();
    let databases = locked.keyspace().databases();
    (0..databases)
        .flat_map(|db| stripes.iter().map(move |stripe| (*stripe, db)))
        .collect()
}

fn note_saved(persistence: &Persistence, dirty: u64) {
    let saving = &persistence.saving;
    saving
        .last_save_s
        .store(persistence.engine.now_ms() / 1000, Ordering::Relaxed);
    saving
        .saved_at_ms
        .store(persistence.engine.steady_ms(), Ordering::Relaxed);
    saving.saves.fetch_add(1, Ordering::Relaxed);
    saving.has_unsaved_sync.store(false, Ordering::Relaxed);
    persistence
        .engine
        .stats
        .dirty_base
        .store(dirty as i64, Ordering::Relaxed);
    saving.last_failed.store(false, Ordering::Relaxed);
    persistence.engine.set_save_failed(saving.last_failed());
}

/// Makes the save points due, if snapshots are what a restart loads. The file has none of the new data, and the next save
/// may be an hour away.
pub fn note_full_sync(persistence: &Persistence) {
    let is_due = !persistence.engine.config.appendonly();
    persistence
        .saving
        .has_unsaved_sync
        .store(is_due, Ordering::Relaxed);
}

/// Starts a save if one is due. Runs once a second.
pub fn cron(persistence: &Arc<Persistence>) {
    let saving = &persistence.saving;
    if persistence.lacks_data() || persistence.snapshots.running().is_some() {
        return;
    }
    let scheduled = saving.scheduled.load(Ordering::Relaxed);
    let seconds_since =
        |at_ms: &AtomicI64| (persistence.engine.steady_ms() - at_ms.load(Ordering::Relaxed)) / 1000;
    let has_unsaved_sync = saving.has_unsaved_sync.load(Ordering::Relaxed);
    let changes = changes(persistence);
    let since_save = seconds_since(&saving.saved_at_ms);
    let may_retry = !saving.last_failed() || seconds_since(&saving.tried_at_ms) > RETRY_DELAY_S;
    // A save reads all values from disk, so saves may take only a tenth of the time, even those that fail.
    let has_rested = !persistence.engine.cold.tier.has_disk()
        || since_save.min(seconds_since(&saving.tried_at_ms) - saving.last_duration_s())
            >= 9 * saving.last_duration_s();
    let due = persistence
        .engine
        .config
        .save_points()
        .into_iter()
        .find(|point| {
            has_unsaved_sync || changes >= point.changes.max(1) && since_save > point.seconds as i64
        })
        .filter(|_| may_retry && has_rested);
    if due.is_none() && !scheduled {
        return;
    }
    // The claim fails if another snapshot has just started. In that case, a later call tries the save again.
    let Some(claim) = persistence.snapshots.claim(Purpose::BackgroundSave) else {
        return;
    };
    if due.is_some() && has_unsaved_sync {
        tracing::info!("Saving the data of the full sync");
    } else if let Some(point) = due {
        tracing::info!(
            "{} changes in {} seconds. Saving...",
            point.changes,
            point.seconds
        );
    }
    // Clear the flag before the save starts. A BGSAVE SCHEDULE that arrives during the save then sets the flag again
    // and causes a second save.
    let scheduled = saving.scheduled.swap(false, Ordering::Relaxed);
    if begin_in_background(persistence, claim).is_err() && scheduled {
        saving.scheduled.store(true, Ordering::Relaxed);
    }
}

/// Saves the data again if it has changed since the shutdown's first save. This can happen because clients may write
/// between the start of that save and the moment when writes are paused. Called at the end of shutdown, after all work
/// has stopped.
///
/// Also removes the temporary file of a cancelled save. The thread that created the file may be blocked on the disk and
/// unable to remove it.
pub fn save_remaining_changes(persistence: &Persistence) {
    if persistence.saving.saved_for_shutdown.load(Ordering::Relaxed) && changes(persistence) > 0 {
        // A client's SAVE may have waited in the queue behind the first save.
        let claim = persistence
            .snapshots
            .claim_when_free(Purpose::Save, QueuePosition::First);
        let _logged = save(persistence, &claim, || {});
    }
    let _mostly_none = persistence
        .saving
        .fs
        .remove(&temporary(persistence, &path(persistence)));
}

#[cfg(test)]
mod tests {
    use holdfast_persistence_files::fs::MemoryFs;
    use holdfast_storage::keyspace::StripeSet;
    use holdfast_storage::snapshot::Walker;

    use super::*;

    #[test]
    fn scheduled_save_stays_scheduled_if_another_snapshot_starts() {
        let persistence = crate::testing::persistence(Arc::new(MemoryFs::new()), &[]);

        let saving = &persistence.saving;
        saving.scheduled.store(true, Ordering::Relaxed);
        let walker = Walker::begin(&mut persistence.engine.keyspace.lock(&StripeSet::All))
            .expect("no other snapshot is running");
        cron(&persistence);
        assert!(saving.scheduled.load(Ordering::Relaxed), "it could not begin");
        drop(walker);
        let over = || {
            while persistence.snapshots.running().is_some() {
                std::thread::yield_now();
            }
        };
        over();
        cron(&persistence);
        over();
        assert_eq!(
            (saving.saves(), saving.scheduled.load(Ordering::Relaxed)),
            (1, false)
        );
    }

    /// Checks that shutdown removes the temporary file of an unfinished save. The file's name contains the pid, so a
    /// later process would never overwrite it.
    #[test]
    fn unfinished_save_is_removed_at_shutdown() {
        let disk = MemoryFs::new();
        let persistence = crate::testing::persistence(Arc::new(disk.clone()), &[]);
        let unfinished = temporary(&persistence, &path(&persistence));
        drop(disk.create(&unfinished).expect("memory has room"));
        save_remaining_changes(&persistence);
        assert_eq!(disk.content(&unfinished), None);
    }
}
