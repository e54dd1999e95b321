//! RDB files of this server: when they are written, and what is known of the last ones.
//!
//! A save is a cut, a walk and a file ([`crate::snapshots`], [`holdfast_files::rdb`]); it runs on a thread of its own
//! while everybody works on.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_files::encryption::EncryptedFs;
use holdfast_files::fs::Fs;
use holdfast_files::rdb::{self, SaveError};
use holdfast_storage::keyspace::{Locked, ShardSet};

use crate::aof::State;
use crate::config::Param;
use crate::crash::{self, Phase};
use crate::neighbours::Neighbours;
use crate::server::Server;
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
    pub fn new(now_ms: i64) -> Self {
        #[cfg(not(test))]
        let files = holdfast_files::fs::RealFs;
        // Unit tests run in the folder of the sources.
        #[cfg(test)]
        let files = holdfast_files::fs::MemoryFs::new();
        let encryption = Arc::new(EncryptedFs::new(Arc::new(files), None));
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
pub fn changes(server: &Server) -> u64 {
    let base = server.stats.dirty_base.load(Ordering::Relaxed);
    u64::try_from(server.totals().dirty as i64 - base).unwrap_or(0)
}

/// The file's path. It begins with the working directory of now: a save ends where it began, also if CONFIG SET dir names
/// another place meanwhile.
pub fn path(server: &Server) -> PathBuf {
    let name = String::from_utf8_lossy(&server.config.text(Param::Dbfilename)).into_owned();
    // If the directory is gone, whoever uses the path finds that out.
    server.saving.fs.working_dir().unwrap_or_default().join(name)
}

/// What becomes the file at `path` when it is whole.
fn temporary(path: &Path) -> PathBuf {
    path.with_file_name(format!("temp-{}.rdb", std::process::id()))
}

/// Begins a background save on a thread of its own and waits for its cut. No lock may be held.
///
/// # Errors
/// No thread can be started, or another snapshot is under way.
pub fn begin_in_background(server: &Arc<Server>, claim: Claim) -> Result<(), String> {
    let (cut, made) = std::sync::mpsc::sync_channel(1);
    let thread = {
        let server = Arc::clone(server);
        holdfast_threads::spawn("bgsave", move || {
            let began = Instant::now();
            let saved = crash::contain(|| {
                crash::point(Phase::Save);
                save(&server, &claim, || {
                    let _asker_waits = cut.send(());
                })
            });
            let saved = saved.unwrap_or_else(|error| Err(NotSaved::Failed(error)));
            let saving = &server.saving;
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
            server.note_refusals();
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
pub fn save(server: &Server, claim: &Claim, cut_made: impl FnOnce()) -> Result<(), NotSaved> {
    let saving = &server.saving;
    let began = Instant::now();
    saving.tried_at_ms.store(server.steady_ms(), Ordering::Relaxed);
    // Who is told that it has begun may change the directory at once.
    let path = path(server);
    let cut = snapshots::cut(server, claim, Notes::default()).map_err(|e| NotSaved::Failed(e.to_string()))?;
    cut_made();
    let (walker, file, dirty) = (cut.walker, cut.file, cut.dirty);
    let watcher = Progress(server);
    let saved = rdb::save(&*saving.fs, &path, &temporary(&path), walker, file, &watcher);
    match saved {
        Ok(bytes) => {
            note_saved(server, dirty);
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
pub fn save_locked(server: &Server, locked: &mut Locked<'_>) -> Result<(), String> {
    let libraries = server.scripts.libraries.get();
    let file = snapshots::begin_file(server, locked, &libraries, Notes::default());
    let mut places = locked_places(locked).into_iter();
    let path = path(server);
    let saved = rdb::save_all(&*server.saving.fs, &path, &temporary(&path), file, |file| {
        let Some((shard, db)) = places.next() else {
            return false;
        };
        holdfast_storage::snapshot::write_all(locked.look(shard), db, file);
        true
    });
    match saved {
        Ok(()) => {
            note_saved(server, server.totals().dirty);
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

fn note_saved(server: &Server, dirty: u64) {
    let saving = &server.saving;
    saving
        .last_save_s
        .store(server.now_ms() / 1000, Ordering::Relaxed);
    saving.saved_at_ms.store(server.steady_ms(), Ordering::Relaxed);
    saving.saves.fetch_add(1, Ordering::Relaxed);
    server.stats.dirty_base.store(dirty as i64, Ordering::Relaxed);
    saving.last_failed.store(false, Ordering::Relaxed);
    server.note_refusals();
}

/// Everything was deleted: the file still has it, and is written anew soon if there are save points, as the data are not to come
/// back with a crash.
pub fn note_emptied(server: &Server) {
    if !server.config.save_points().is_empty() {
        server.saving.scheduled.store(true, Ordering::Relaxed);
    }
}

/// Once a second: saves that are due.
pub fn cron(server: &Arc<Server>) {
    let saving = &server.saving;
    if server.is_loading() || server.snapshots.running().is_some() {
        return;
    }
    let scheduled = saving.scheduled.load(Ordering::Relaxed);
    let seconds_since = |at_ms: &AtomicI64| (server.steady_ms() - at_ms.load(Ordering::Relaxed)) / 1000;
    let changes = changes(server);
    let since_save = seconds_since(&saving.saved_at_ms);
    let may_retry = !saving.last_failed() || seconds_since(&saving.tried_at_ms) > RETRY_S;
    let due = server
        .config
        .save_points()
        .into_iter()
        .find(|point| changes >= point.changes.max(1) && since_save > point.seconds as i64)
        .filter(|_| may_retry);
    if due.is_none() && !scheduled {
        return;
    }
    // Another walk may have begun: then both stay due.
    let Some(claim) = server.snapshots.claim(Purpose::BackgroundSave) else {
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
    if begin_in_background(server, claim).is_err() && scheduled {
        saving.scheduled.store(true, Ordering::Relaxed);
    }
}

/// How long the end waits for the first base of the append-only file.
const BASE_WAIT: Duration = if cfg!(test) {
    Duration::ZERO
} else {
    Duration::from_secs(5)
};

/// Before the end: saves if somebody asked for it, or if there are save points. Others are held back meanwhile.
///
/// # Errors
/// The save failed; the server goes on.
pub fn save_before_end(server: &Server, save_asked: Option<bool>) -> Result<(), String> {
    // Its base is not there yet: what a restart would find is the file of before, or nothing.
    let until = Instant::now() + BASE_WAIT;
    while server.aof.state() == State::Beginning && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(10));
    }
    if server.aof.state() == State::Beginning {
        tracing::warn!("Writing initial AOF, can't exit.");
        return Err("the append only file has no base yet".into());
    }
    if save_asked != Some(false)
        && !server.is_loading()
        && let Some(error) = server.aof.write_error()
    {
        // What it lacks is in memory only.
        tracing::warn!(
            error,
            "The append only file lacks acknowledged writes, can't exit. SHUTDOWN NOSAVE ends without them."
        );
        return Err("the append only file cannot be written".into());
    }
    let wanted = save_asked.unwrap_or_else(|| !server.config.save_points().is_empty());
    let is_unwritten = server.config.flag(Param::Appendonly) && server.aof.state() == State::Off;
    if is_unwritten
        && !wanted
        && save_asked.is_none()
        && !server.is_loading()
        && !server.replication.is_replica()
    {
        tracing::warn!(
            "The append only file could not be created, and there are no save points: can't exit. SHUTDOWN NOSAVE ends \
             without the data, SHUTDOWN SAVE writes a snapshot."
        );
        return Err("the append only file could not be created".into());
    }
    server.snapshots.cancel();
    if server.is_loading() {
        return Ok(());
    }
    if wanted || server.aof.state() == State::On {
        // Where the log ends now is where the files say that it does: replicas can go on from there.
        server.pause(i64::MAX / 2, crate::server::PauseMode::All);
        server.replication.set_at_end(true);
    }
    if !wanted {
        return Ok(());
    }
    tracing::warn!("Saving the final RDB snapshot before exiting.");
    // A primary's stream is not held by the pause: what came during the save would have to be saved again.
    let follower = &server.replication.follower;
    follower.halt(&mut server.keyspace.lock(&ShardSet::All));
    let claim = server.snapshots.claim_in_turn(Purpose::Save, true);
    let saved = save(server, &claim, || {}).map_err(|e| e.to_string());
    if saved.is_err() {
        tracing::warn!("Error trying to save the DB, can't exit.");
        server.replication.set_at_end(false);
        server.unpause();
        follower.resume();
    }
    server.saving.save_at_end.store(saved.is_ok(), Ordering::Relaxed);
    saved
}

/// At the very end, when nobody works any more: what was acknowledged between the cut of the last save and the pause
/// is saved as well. A save that was told to stop may still wait for the disk: what it has written goes, as nobody would use it.
pub fn save_the_rest(server: &Server) {
    if server.saving.save_at_end.load(Ordering::Relaxed)
        && changes(server) > 0
        && let Some(claim) = server.snapshots.claim(Purpose::Save)
    {
        let _logged = save(server, &claim, || {});
    }
    let _mostly_none = server.saving.fs.remove(&temporary(&path(server)));
}

#[cfg(test)]
mod tests {
    use holdfast_files::fs::MemoryFs;
    use holdfast_storage::snapshot::Walker;

    use super::*;
    use crate::session::tests::Desk;

    #[test]
    fn a_scheduled_save_whose_turn_another_walk_takes_stays_scheduled() {
        let desk = Desk::with_files(Arc::new(MemoryFs::new()), &[]);
        let server = Arc::clone(&desk.server);
        let saving = &server.saving;
        saving.scheduled.store(true, Ordering::Relaxed);
        let walker = Walker::begin(&mut server.keyspace.lock(&ShardSet::All)).expect("no other walks");
        cron(&server);
        assert!(saving.scheduled.load(Ordering::Relaxed), "it could not begin");
        drop(walker);
        let over = || {
            while server.snapshots.running().is_some() {
                std::thread::yield_now();
            }
        };
        over();
        cron(&server);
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
        let desk = Desk::with_files(Arc::new(disk.clone()), &[]);
        let unfinished = temporary(&path(&desk.server));
        drop(disk.create(&unfinished).expect("memory has room"));
        save_the_rest(&desk.server);
        assert_eq!(disk.content(&unfinished), None);
    }
}
