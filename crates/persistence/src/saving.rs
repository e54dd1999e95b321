//! RDB files of this server: when they are written, and what is known of the last ones.
//!
//! A save is a cut, a walk and a file ([`crate::snapshots`], [`holdfast_files::rdb`]); it runs on a thread of its own
//! while everybody works on.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Instant;

use holdfast_config::Param;
use holdfast_engine::crash::{self, Phase};
use holdfast_files::encryption::EncryptedFs;
use holdfast_files::fs::Fs;
use holdfast_files::rdb::{self, SaveError};
use holdfast_storage::keyspace::Locked;

use crate::Persistence;
use crate::neighbours::Neighbours;
use crate::snapshots::{self, Claim, Notes, Progress, Purpose};

/// After a save that failed, the next one by a save point comes no sooner.
const RETRY_S: i64 = 5;

/// Why BGSAVE cannot begin at once.
pub const ANOTHER: &str = "Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order \
                           to schedule a BGSAVE whenever possible.";

/// What is known of saves.
#[derive(Debug)]
pub struct Saving {
    /// Where files are: [`Saving::encryption`].
    pub fs: Arc<dyn Fs>,
    /// What encrypts them, if there are keys.
    pub encryption: Arc<EncryptedFs>,
    /// Who else may write there.
    pub neighbours: Neighbours,
    /// BGSAVE SCHEDULE waits for its turn.
    pub scheduled: AtomicBool,
    /// Unix seconds of the last good save, or of the start.
    last_save_s: AtomicI64,
    /// Steady clock at the last good save, or at the start, in ms.
    saved_at_ms: AtomicI64,
    /// Steady clock at the last attempt, in ms; 0: there was none.
    tried_at_ms: AtomicI64,
    /// The last background save failed.
    last_failed: AtomicBool,
    /// How long the last background save took, in seconds; -1: there was none.
    last_took_s: AtomicI64,
    /// Number of good saves.
    saves: AtomicU64,
    /// The server ends, and what is not saved yet is to be saved when everybody has stopped.
    save_at_end: AtomicBool,
}

impl Saving {
    /// Nothing has been saved yet; the start counts as a save, as in Redis.
    pub fn new(files: Arc<dyn Fs>, now_ms: i64) -> Self {
        let encryption = Arc::new(EncryptedFs::new(files, None));
        Self {
            fs: encryption.clone(),
            encryption,
            neighbours: Neighbours::default(),
            scheduled: AtomicBool::new(false),
            last_save_s: AtomicI64::new(now_ms / 1000),
            saved_at_ms: AtomicI64::new(now_ms),
            tried_at_ms: AtomicI64::new(0),
            last_failed: AtomicBool::new(false),
            last_took_s: AtomicI64::new(-1),
            saves: AtomicU64::new(0),
            save_at_end: AtomicBool::new(false),
        }
    }

    /// Unix time of the last good save in seconds.
    pub fn last_save_s(&self) -> i64 {
        self.last_save_s.load(Ordering::Relaxed)
    }

    /// Whether the last background save failed.
    pub fn last_failed(&self) -> bool {
        self.last_failed.load(Ordering::Relaxed)
    }

    /// Seconds that the last background save took, -1 if there was none.
    pub fn last_took_s(&self) -> i64 {
        self.last_took_s.load(Ordering::Relaxed)
    }

    /// Number of good saves.
    pub fn saves(&self) -> u64 {
        self.saves.load(Ordering::Relaxed)
    }

    /// Records whether the shutdown has saved a snapshot. If so, [`save_the_rest`] saves any later changes.
    pub fn set_saved_for_shutdown(&self, saved: bool) {
        self.save_at_end.store(saved, Ordering::Relaxed);
    }
}

/// Why there is no new file.
#[derive(Debug, thiserror::Error)]
pub enum NotSaved {
    /// The disk failed, or the snapshot was lost: the text is for the log.
    #[error("{0}")]
    Failed(String),
    /// It was told to stop, as the server ends.
    #[error("the save was cancelled")]
    Stopped,
}

/// Number of changes since the last save.
pub fn changes(persistence: &Persistence) -> u64 {
    let base = persistence.engine.stats.dirty_base.load(Ordering::Relaxed);
    u64::try_from(persistence.engine.totals().dirty as i64 - base).unwrap_or(0)
}

/// The file's path. It begins with the working directory of now: a save ends where it began, also if CONFIG SET dir names
/// another place meanwhile.
pub fn path(persistence: &Persistence) -> PathBuf {
    let name = String::from_utf8_lossy(&persistence.engine.config.text(Param::Dbfilename)).into_owned();
    // If the directory is gone, whoever uses the path finds that out.
    persistence.saving.fs.working_dir().unwrap_or_default().join(name)
}

/// What becomes the file at `path` when it is whole.
fn temporary(path: &Path) -> PathBuf {
    path.with_file_name(format!("temp-{}.rdb", std::process::id()))
}

/// Begins a background save on a thread of its own and waits for its cut. No lock may be held.
///
/// # Errors
/// No thread can be started, or another snapshot is under way.
pub fn begin_in_background(persistence: &Arc<Persistence>, claim: Claim) -> Result<(), String> {
    let (cut, made) = std::sync::mpsc::sync_channel(1);
    let thread = {
        let persistence = Arc::clone(persistence);
        holdfast_threads::spawn("bgsave", move || {
            let began = Instant::now();
            let saved = crash::contain(|| {
                crash::point(Phase::Save);
                save(&persistence, &claim, || {
                    let _asker_waits = cut.send(());
                })
            });
            let saved = saved.unwrap_or_else(|error| Err(NotSaved::Failed(error)));
            let saving = &persistence.saving;
            saving
                .last_took_s
                .store(began.elapsed().as_secs() as i64, Ordering::Relaxed);
            match &saved {
                Ok(()) => tracing::info!("Background saving terminated with success"),
                Err(NotSaved::Failed(error)) => tracing::warn!(error, "Background saving error"),
                Err(NotSaved::Stopped) => tracing::warn!("Background saving was told to stop"),
            }
            match saved {
                Ok(()) => saving.last_failed.store(false, Ordering::Relaxed),
                Err(NotSaved::Failed(_)) => saving.last_failed.store(true, Ordering::Relaxed),
                // Nothing is wrong with the disk: writes are not refused for it.
                Err(NotSaved::Stopped) => {}
            }
            persistence.engine.set_save_failed(saving.last_failed());
            drop(claim);
        })
    };
    if let Err(error) = thread {
        tracing::warn!(%error, "Can't save in background");
        return Err("Can't start a thread for the save".into());
    }
    // It ends without a word if the cut was not to be had: another walk is under way.
    made.recv().map_err(|_| ANOTHER)?;
    tracing::info!("Background saving started");
    Ok(())
}

/// Saves the data as they are now; `cut_made` is called when later changes do not count any more. No lock may be held.
///
/// # Errors
/// See [`NotSaved`]. The old file is as it was.
pub fn save(persistence: &Persistence, claim: &Claim, cut_made: impl FnOnce()) -> Result<(), NotSaved> {
    let saving = &persistence.saving;
    let began = Instant::now();
    saving
        .tried_at_ms
        .store(persistence.engine.steady_ms(), Ordering::Relaxed);
    // Who is told that it has begun may change the directory at once.
    let path = path(persistence);
    let cut =
        snapshots::cut(persistence, claim, Notes::default()).map_err(|e| NotSaved::Failed(e.to_string()))?;
    cut_made();
    let (walker, file, dirty) = (cut.walker, cut.file, cut.dirty);
    let watcher = Progress(persistence);
    let saved = rdb::save(&*saving.fs, &path, &temporary(&path), walker, file, &watcher);
    match saved {
        Ok(bytes) => {
            note_saved(persistence, dirty);
            tracing::info!(bytes, seconds = began.elapsed().as_secs_f64(), "DB saved on disk");
            Ok(())
        }
        Err(SaveError::Io(error)) => {
            tracing::warn!("Write error saving DB on disk: {error}");
            Err(NotSaved::Failed(error.to_string()))
        }
        Err(SaveError::Cancelled) => Err(NotSaved::Stopped),
        Err(error @ SaveError::Snapshot(_)) => Err(NotSaved::Failed(error.to_string())),
    }
}

/// The same while all shards are locked by the caller.
///
/// # Errors
/// As [`save`].
pub fn save_locked(persistence: &Persistence, locked: &mut Locked<'_>) -> Result<(), String> {
    let libraries = persistence.engine.scripts.libraries.get();
    let file = snapshots::begin_file(persistence, locked, &libraries, Notes::default());
    let mut places = locked_places(locked).into_iter();
    let path = path(persistence);
    let saved = rdb::save_all(&*persistence.saving.fs, &path, &temporary(&path), file, |file| {
        let Some((shard, db)) = places.next() else {
            return false;
        };
        holdfast_storage::snapshot::write_all(locked.look(shard), db, file);
        true
    });
    match saved {
        Ok(()) => {
            note_saved(persistence, persistence.engine.totals().dirty);
            tracing::info!("DB saved on disk");
            Ok(())
        }
        Err(error) => {
            tracing::warn!("Write error saving DB on disk: {error}");
            Err(error.to_string())
        }
    }
}

/// Shards and databases, the databases one after the other.
fn locked_places(locked: &mut Locked<'_>) -> Vec<(u16, u32)> {
    let shards: Vec<u16> = locked.each().map(|(number, _)| number).collect();
    let databases = locked.keyspace().databases();
    (0..databases)
        .flat_map(|db| shards.iter().map(move |shard| (*shard, db)))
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
    persistence
        .engine
        .stats
        .dirty_base
        .store(dirty as i64, Ordering::Relaxed);
    saving.last_failed.store(false, Ordering::Relaxed);
    persistence.engine.set_save_failed(saving.last_failed());
}

/// Once a second: saves that are due.
pub fn cron(persistence: &Arc<Persistence>) {
    let saving = &persistence.saving;
    if persistence.engine.is_loading() || persistence.snapshots.running().is_some() {
        return;
    }
    let scheduled = saving.scheduled.load(Ordering::Relaxed);
    let seconds_since =
        |at_ms: &AtomicI64| (persistence.engine.steady_ms() - at_ms.load(Ordering::Relaxed)) / 1000;
    let changes = changes(persistence);
    let since_save = seconds_since(&saving.saved_at_ms);
    let may_retry = !saving.last_failed() || seconds_since(&saving.tried_at_ms) > RETRY_S;
    let due = persistence
        .engine
        .config
        .save_points()
        .into_iter()
        .find(|point| changes >= point.changes.max(1) && since_save > point.seconds as i64)
        .filter(|_| may_retry);
    if due.is_none() && !scheduled {
        return;
    }
    // Another walk may have begun: then both stay due.
    let Some(claim) = persistence.snapshots.claim(Purpose::BackgroundSave) else {
        return;
    };
    if let Some(point) = due {
        tracing::info!(
            "{} changes in {} seconds. Saving...",
            point.changes,
            point.seconds
        );
    }
    // Before the cut: who asks from now on asks for a later one.
    let scheduled = saving.scheduled.swap(false, Ordering::Relaxed);
    if begin_in_background(persistence, claim).is_err() && scheduled {
        saving.scheduled.store(true, Ordering::Relaxed);
    }
}

/// At the very end, when nobody works any more: what was acknowledged between the cut of the last save and the pause
/// is saved as well. A save that was told to stop may still wait for the disk: what it has written goes, as nobody would use it.
pub fn save_the_rest(persistence: &Persistence) {
    if persistence.saving.save_at_end.load(Ordering::Relaxed)
        && changes(persistence) > 0
        && let Some(claim) = persistence.snapshots.claim(Purpose::Save)
    {
        let _logged = save(persistence, &claim, || {});
    }
    let _mostly_none = persistence.saving.fs.remove(&temporary(&path(persistence)));
}

#[cfg(test)]
mod tests {
    use holdfast_files::fs::MemoryFs;
    use holdfast_storage::keyspace::ShardSet;
    use holdfast_storage::snapshot::Walker;

    use super::*;

    #[test]
    fn a_scheduled_save_whose_turn_another_walk_takes_stays_scheduled() {
        let persistence = crate::testing::persistence(Arc::new(MemoryFs::new()), &[]);

        let saving = &persistence.saving;
        saving.scheduled.store(true, Ordering::Relaxed);
        let walker =
            Walker::begin(&mut persistence.engine.keyspace.lock(&ShardSet::All)).expect("no other walks");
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

    /// Its name has the process's number: no later save would replace it.
    #[test]
    fn what_an_unfinished_save_has_written_goes_at_the_end() {
        let disk = MemoryFs::new();
        let persistence = crate::testing::persistence(Arc::new(disk.clone()), &[]);
        let unfinished = temporary(&path(&persistence));
        drop(disk.create(&unfinished).expect("memory has room"));
        save_the_rest(&persistence);
        assert_eq!(disk.content(&unfinished), None);
    }
}
