//! AOF rewrite: writes a snapshot as the new base file, which replaces all older AOF files. A rewrite runs on
//! BGREWRITEAOF, when the AOF has grown enough, and when the AOF is turned on.
//!
//! It has three steps:
//!
//! - All stripes are locked briefly to fix the snapshot point. The writer starts a new incremental file at that point.
//! - The data is scanned into a temporary base file, which is then synced.
//! - The manifest is updated to list the new base and the incremental files after it. The old files are removed.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use holdfast_engine::crash;
use holdfast_persistence_files::aof::{AofDir, write_commands};
use holdfast_persistence_files::rdb;
use holdfast_replication_log::SnapshotContent;
use holdfast_tier::BaseSegments;
use parking_lot::Mutex;

use super::{Aof, AofState, Rotation};
use crate::snapshots::{
    self, Audience, Claim, HeaderOptions, Progress, Purpose, QueuePosition, SnapshotPoint,
};
use crate::{Persistence, lost_writes};

/// Snapshot options for an AOF base.
const BASE: HeaderOptions = HeaderOptions {
    aof_base: true,
    content: SnapshotContent::All,
    place: None,
    audience: Audience::File,
};
/// After this many consecutive failures, further automatic rewrites are delayed.
const FAILURES_BEFORE_BACKOFF: u64 = 3;
/// Maximum backoff between automatic rewrites, in minutes.
const MAX_BACKOFF_MINUTES: u64 = 60;

/// Rewrite status and statistics.
#[derive(Debug)]
pub struct Rewriting {
    /// True if a rewrite should start as soon as possible.
    pub scheduled: AtomicBool,
    last_failed: AtomicBool,
    last_duration_s: AtomicI64,
    /// Number of rewrites started.
    pub rewrites: AtomicU64,
    failures: AtomicU64,
    not_before_ms: AtomicI64,
    /// Size of the file after the last rewrite or at startup, in bytes.
    base_size: AtomicU64,
    /// Lets `CONFIG SET appendonly yes` wait until the snapshot for its AOF rewrite has started.
    begun: Mutex<Option<Result<Begun, String>>>,
}

impl Default for Rewriting {
    fn default() -> Self {
        Self {
            scheduled: AtomicBool::new(false),
            last_failed: AtomicBool::new(false),
            last_duration_s: AtomicI64::new(-1),
            rewrites: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            not_before_ms: AtomicI64::new(0),
            base_size: AtomicU64::new(0),
            begun: Mutex::new(None),
        }
    }
}

impl Rewriting {
    /// Returns `true` if the last rewrite failed.
    pub fn last_failed(&self) -> bool {
        self.last_failed.load(Ordering::Relaxed)
    }

    /// Returns the duration of the last rewrite in seconds, or -1 if there was none.
    pub fn last_duration_s(&self) -> i64 {
        self.last_duration_s.load(Ordering::Relaxed)
    }

    /// Returns the number of failures since the last successful rewrite.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns the size of the file after the last rewrite, in bytes.
    pub fn base_size(&self) -> u64 {
        self.base_size.load(Ordering::Relaxed)
    }

    /// Sets the baseline AOF size in bytes. Growth relative to this size triggers the next automatic rewrite.
    pub fn note_base(&self, bytes: u64) {
        self.base_size.store(bytes, Ordering::Relaxed);
    }

    /// Records the outcome of a rewrite. Repeated failures delay the next automatic attempt. The parameter `most` is
    /// the maximum delay, in minutes.
    fn note_end(&self, now_ms: i64, began: Instant, failed: bool, most: u64) {
        self.last_failed.store(failed, Ordering::Relaxed);
        self.last_duration_s
            .store(began.elapsed().as_secs() as i64, Ordering::Relaxed);
        if !failed {
            self.failures.store(0, Ordering::Relaxed);
            self.not_before_ms.store(0, Ordering::Relaxed);
            return;
        }
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        let minutes = match failures.checked_sub(FAILURES_BEFORE_BACKOFF) {
            None => 0,
            Some(more) => 1u64
                .checked_shl(more as u32)
                .unwrap_or(MAX_BACKOFF_MINUTES)
                .min(most),
        };
        if minutes > 0 {
            tracing::warn!(
                "The append only file could not be rewritten {failures} times: the next automatic attempt \
                 is in {minutes} minutes"
            );
        }
        let wait_ms = (minutes * 60_000).max(1000) as i64;
        self.not_before_ms.store(now_ms + wait_ms, Ordering::Relaxed);
    }

    fn may_begin(&self, now_ms: i64) -> bool {
        now_ms >= self.not_before_ms.load(Ordering::Relaxed)
    }
}

/// Error message for a CONFIG SET that could not turn the AOF on.
const NOT_ON: &str = "Unable to turn on AOF. Check server logs.";

/// Turns the AOF on, with the current data as its base. [`Aof::wait_until_started`] reports whether the AOF started.
pub(super) fn turn_on(persistence: &Arc<Persistence>, may_cut: bool) {
    let claim = may_cut
        .then(|| persistence.snapshots.claim(Purpose::Rewrite))
        .flatten()
        .filter(|_| !persistence.lacks_data());
    match claim {
        Some(claim) => {
            let begun = spawn(persistence, claim);
            *persistence.aof.rewriting.begun.lock() = Some(begun);
        }
        None => {
            tracing::info!(
                "AOF was enabled but there is already another background operation. An AOF background was scheduled to \
                 start when needed."
            );
            persistence.aof.rewriting.scheduled.store(true, Ordering::Relaxed);
        }
    }
}

/// Starts a rewrite on its own thread and waits until its snapshot has started. The caller must hold no locks.
///
/// # Errors
/// Returns an error if the rewrite could not start.
pub fn begin_in_background(persistence: &Arc<Persistence>, claim: Claim) -> Result<(), String> {
    spawn(persistence, claim)?.wait()
}

/// Starts the rewrite that a primary's [outdated](Aof::is_outdated) files need, unless it is running, and cancels any other
/// snapshot for it. Call this before a shutdown waits for the first base. The caller must hold no locks.
pub fn begin_if_outdated(persistence: &Arc<Persistence>) {
    let (engine, aof) = (&persistence.engine, &persistence.aof);
    let is_needless = || {
        let has_begun = !aof.is_incomplete.load(Ordering::Acquire) && aof.state() == AofState::Beginning;
        let is_wanted = engine.config.appendonly() && !engine.role.is_replica() && !persistence.lacks_data();
        has_begun || !is_wanted || !aof.is_outdated()
    };
    let snapshots = &persistence.snapshots;
    if let Some(claim) = snapshots.claim_unless(Purpose::Rewrite, QueuePosition::First, is_needless) {
        let _logged = begin_in_background(persistence, claim);
    }
}

/// A handle for waiting until a rewrite has started its snapshot.
#[derive(Debug)]
pub(super) struct Begun(Receiver<()>);

impl Begun {
    fn wait(self) -> Result<(), String> {
        self.0
            .recv()
            .map_err(|_| "the rewrite could not begin, see the log".to_owned())
    }
}

impl Aof {
    /// Waits for the AOF to start after CONFIG SET has enabled it.
    ///
    /// Calling this function with any lock held can deadlock. The AOF needs all stripe locks to start, and a thread
    /// that holds one of them could be waiting for the caller's lock.
    ///
    /// # Errors
    /// Returns an error message for the client if the AOF did not start.
    pub fn wait_until_started(&self) -> Result<(), String> {
        let begun = self.rewriting.begun.lock().take();
        match begun.map(|begun| begun?.wait()) {
            None | Some(Ok(())) => Ok(()),
            Some(Err(_)) => Err(NOT_ON.to_owned()),
        }
    }
}

fn spawn(persistence: &Arc<Persistence>, claim: Claim) -> Result<Begun, String> {
    persistence.check_has_data().map_err(|e| e.to_string())?;
    let (cut, made) = std::sync::mpsc::sync_channel(1);
    persistence
        .aof
        .rewriting
        .scheduled
        .store(false, Ordering::Relaxed);
    let began = Instant::now();
    let was_on = persistence.aof.state() != AofState::Off;
    // `claim` must precede `cut` in this tuple, so that `claim` is dropped first. If the rewrite fails, dropping the
    // `cut` sender wakes the caller. The caller may then start another snapshot, and needs the claim to be free.
    crash::spawn_job(
        "aofrewrite",
        (Arc::clone(persistence), claim, cut),
        |(persistence, claim, cut)| {
            persistence.aof.rewriting.rewrites.fetch_add(1, Ordering::Relaxed);
            run(persistence, claim, || {
                tracing::info!("Background append only file rewriting started");
                let _asker_waits = cut.send(());
            })
        },
        move |(persistence, ..), result| {
            let rewriting = &persistence.aof.rewriting;
            let result = result.and_then(|result| result);
            let is_wanted = persistence.engine.config.appendonly();
            match &result {
                Ok(()) => tracing::info!(
                    seconds = began.elapsed().as_secs_f64(),
                    "Background AOF rewrite finished successfully"
                ),
                // As in Redis, this is no failure that monitoring should report.
                Err(error) if persistence.snapshots.is_cancelled() || (was_on && !is_wanted) => {
                    tracing::info!("Background AOF rewrite stopped: {error}");
                    // INFO must not suggest that a new AOF is complete.
                    rewriting
                        .scheduled
                        .fetch_or(is_wanted && !was_on, Ordering::Relaxed);
                    return;
                }
                Err(error) => tracing::warn!("Background AOF rewrite terminated with error: {error}"),
            }
            // If the AOF needs a new base file, clients cannot write until a rewrite succeeds. Retry sooner in that
            // case.
            let needs_new_base = persistence.aof.needs_new_base.load(Ordering::Acquire);
            let most = if needs_new_base { 1 } else { MAX_BACKOFF_MINUTES };
            rewriting.note_end(persistence.engine.steady_ms(), began, result.is_err(), most);
        },
    )?;
    Ok(Begun(made))
}

fn run(persistence: &Arc<Persistence>, claim: &Claim, cut_made: impl FnOnce()) -> Result<(), String> {
    persistence.aof.stop_if_incomplete(persistence);
    match persistence.aof.state() {
        AofState::Off if persistence.engine.config.appendonly() => begin(persistence, claim, cut_made)
            .inspect_err(|error| persistence.aof.mark_base_missing(persistence, error)),
        AofState::Off => rewrite_while_disabled(persistence, claim, cut_made),
        AofState::Beginning | AofState::On => {
            rewrite(persistence, claim, cut_made).inspect_err(|_| persistence.engine.cold.tier.abandon_base())
        }
    }
}

/// Replaces the existing AOF files with a new base. New commands are still appended to the AOF during the rewrite.
fn rewrite(persistence: &Arc<Persistence>, claim: &Claim, cut_made: impl FnOnce()) -> Result<(), String> {
    let dir = persistence
        .aof
        .dir()
        .ok_or("the append only file has just been turned off")?;
    let (reply, rotated) = channel();
    let cut = snapshots::cut_then(persistence, claim, BASE, |offset, selected| {
        persistence.aof.request_rotation(Rotation {
            at: offset,
            selected,
            reply,
        });
    });
    let cut = cut.map_err(|e| e.to_string())?;
    persistence.aof.begin_rotation();
    let first = rotated
        .recv()
        .map_err(|_| "the append only file has just been turned off".to_owned())??;
    cut_made();
    let temporary = dir.lock().temporary_base();
    // Only here may a base refer to segments, because a crash must leave an AOF that says which of them are needed.
    let segments = match may_refer(persistence) {
        true => persistence.engine.cold.tier.seal(),
        false => BaseSegments::default(),
    };
    let base = write_base(persistence, cut, &temporary, segments)?;
    let mut dir = dir.lock();
    dir.set_keep_history(persistence.engine.config.aof_disable_auto_gc());
    base.install(persistence, &mut dir, first)?;
    persistence.aof.note_finished(&dir);
    persistence
        .aof
        .rewriting
        .note_base(persistence.aof.current_size());
    Ok(())
}

/// Opens the directory of an AOF that is off, for a new base that will replace its files.
fn open_to_replace(persistence: &Persistence) -> Result<AofDir, String> {
    let dir = persistence.aof.open_dir(persistence).map_err(|e| e.to_string())?;
    lost_writes::keep_aof(persistence, &dir)?;
    Ok(dir)
}

/// Starts a new append-only file. Existing files are replaced once the base is complete.
fn begin(persistence: &Arc<Persistence>, claim: &Claim, cut_made: impl FnOnce()) -> Result<(), String> {
    let mut dir = open_to_replace(persistence)?;
    dir.mark_obsolete();
    let temporary = dir.temporary_base();
    let file = dir.begin_increment().map_err(|e| e.to_string())?;
    let first = dir.last_increment();
    let mut reader = None;
    let cut = snapshots::cut_then(persistence, claim, BASE, |offset, _| {
        reader = persistence.engine.log.reader(offset);
    });
    let (Ok(cut), Some(reader)) = (cut, reader) else {
        dir.give_up();
        return Err("another snapshot is under way".into());
    };
    let started = persistence
        .aof
        .start(persistence, dir, Ok(file), reader, cut.selected);
    started.map_err(|e| e.to_string())?;
    cut_made();
    let finished = write_base(persistence, cut, &temporary, BaseSegments::default()).and_then(|base| {
        let dir = persistence
            .aof
            .dir()
            .ok_or("the append only file has just been turned off")?;
        let mut dir = dir.lock();
        base.install(persistence, &mut dir, first)?;
        persistence.aof.note_finished(&dir);
        Ok(())
    });
    match finished {
        Ok(()) => {
            persistence.aof.begun(persistence);
            schedule_references(persistence);
            persistence
                .aof
                .rewriting
                .note_base(persistence.aof.current_size());
            Ok(())
        }
        Err(error) => {
            // The new incremental file is useless without a base file. Stop the AOF, so that the next attempt starts
            // over.
            let _of_no_use = persistence.aof.stop(persistence);
            // Remove the temporary base file, because it can be as large as the dataset. It is normally gone by now,
            // but may remain if another thread stopped the AOF.
            let _mostly_gone = persistence.saving.fs.remove(&temporary);
            Err(error)
        }
    }
}

/// Handles BGREWRITEAOF while the AOF is off. Writes the current data to the AOF directory, where the server will find
/// it if restarted with `appendonly yes`.
fn rewrite_while_disabled(
    persistence: &Arc<Persistence>,
    claim: &Claim,
    cut_made: impl FnOnce(),
) -> Result<(), String> {
    let mut dir = open_to_replace(persistence)?;
    let result = (|| {
        dir.make_dir().map_err(|e| e.to_string())?;
        let cut = snapshots::cut(persistence, claim, BASE).map_err(|e| e.to_string())?;
        cut_made();
        let base = write_base(persistence, cut, &dir.temporary_base(), BaseSegments::default())?;
        let behind = dir.last_increment() + 1;
        base.install(persistence, &mut dir, behind)
    })();
    persistence.aof.release();
    result
}

/// Creates the first base and incremental file at startup, before any other work runs.
pub(super) fn create_at_startup(persistence: &Arc<Persistence>, mut dir: AofDir) -> Result<(), String> {
    let claim = persistence
        .snapshots
        .claim_when_free(Purpose::Rewrite, QueuePosition::Last);
    tracing::info!("Creating the base of the append only file on server start");
    dir.make_dir().map_err(|e| e.to_string())?;
    let mut reader = None;
    let cut = snapshots::cut_then(persistence, &claim, BASE, |offset, _| {
        reader = persistence.engine.log.reader(offset);
    });
    let cut = cut.map_err(|e| e.to_string())?;
    let reader = reader.ok_or("the log has no end")?;
    let selected = cut.selected;
    let base = write_base(persistence, cut, &dir.temporary_base(), BaseSegments::default())?;
    let first = dir.last_increment() + 1;
    base.install(persistence, &mut dir, first)?;
    let file = dir.begin_increment();
    persistence.aof.note_finished(&dir);
    persistence
        .aof
        .start(persistence, dir, file, reader, selected)
        .map_err(|e| e.to_string())?;
    persistence
        .aof
        .rewriting
        .note_base(persistence.aof.current_size());
    schedule_references(persistence);
    Ok(())
}

/// Returns `true` if a rewrite may refer to values on disk.
fn may_refer(persistence: &Persistence) -> bool {
    let config = &persistence.engine.config;
    config.tier_durable() && config.aof_use_rdb_preamble()
}

/// Schedules a rewrite after the first base of an AOF, which contains all values, so that the next start is fast.
fn schedule_references(persistence: &Persistence) {
    if may_refer(persistence) && persistence.engine.cold.tier.usage().disk_values > 0 {
        persistence.aof.rewriting.scheduled.store(true, Ordering::Relaxed);
    }
}

/// A base file that is synced, but not in the manifest yet.
struct NewBase {
    /// The suffix for the file's name.
    suffix: &'static str,
    segments: BaseSegments,
}

impl NewBase {
    /// Calls [`AofDir::finish_rewrite`].
    fn install(self, persistence: &Persistence, dir: &mut AofDir, first: u64) -> Result<(), String> {
        let finish = || dir.finish_rewrite(first, self.suffix).map_err(|e| e.to_string());
        if let Err(error) = persistence.engine.cold.tier.replace_base(&self.segments, finish) {
            let _mostly_gone = persistence.saving.fs.remove(&dir.temporary_base());
            return Err(error);
        }
        lost_writes::unmark_snapshot(persistence);
        Ok(())
    }
}

/// Writes the snapshot to a new base file and syncs it. Values in `segments` are written as references.
fn write_base(
    persistence: &Persistence,
    mut cut: SnapshotPoint<'_>,
    temporary: &Path,
    segments: BaseSegments,
) -> Result<NewBase, String> {
    let fs = &*persistence.saving.fs;
    let watcher = Progress(persistence);
    let unfinished = temporary.with_extension("tmp");
    if persistence.engine.config.aof_use_rdb_preamble() {
        if let Some(list) = segments.list() {
            cut.file.refer_to(&list, segments.groups());
            cut.walker.skip_sweep();
        }
        rdb::save(fs, temporary, &unfinished, cut.walker, cut.file, &watcher).map_err(|e| e.to_string())?;
        return Ok(NewBase {
            suffix: "rdb",
            segments,
        });
    }
    let mut prelude = [cut.definitions, cut.transactions].concat();
    for code in &cut.libraries {
        holdfast_resp::encode_command(&mut prelude, &[b"FUNCTION", b"LOAD", code]);
    }
    let ending = cut.recorded_id.map(|id| super::position::line(id, cut.offset));
    let ending = ending.unwrap_or_default();
    write_commands(
        fs,
        temporary,
        &unfinished,
        cut.walker,
        &prelude,
        &ending,
        &watcher,
    )
    .map_err(|e| e.to_string())?;
    Ok(NewBase {
        suffix: "aof",
        segments,
    })
}

/// Starts a deferred rewrite, or an automatic one if the file has grown enough.
pub fn cron(persistence: &Arc<Persistence>) {
    persistence.aof.balance(persistence);
    let rewriting = &persistence.aof.rewriting;
    if persistence.lacks_data()
        || persistence.snapshots.running().is_some()
        || !rewriting.may_begin(persistence.engine.steady_ms())
    {
        return;
    }
    let wanted = persistence.engine.config.appendonly();
    // An AOF that was turned off gets a last base with all values, because it would keep its segments for ever.
    let needs_base = wanted || persistence.engine.cold.tier.is_needed_by_aof();
    let missing = needs_base && persistence.aof.state() == AofState::Off;
    let is_incomplete = persistence.aof.is_incomplete.load(Ordering::Acquire);
    let due =
        missing || is_incomplete || rewriting.scheduled.load(Ordering::Relaxed) || has_grown(persistence);
    if due && let Some(claim) = persistence.snapshots.claim(Purpose::Rewrite) {
        let _logged = begin_in_background(persistence, claim);
    }
}

fn has_grown(persistence: &Persistence) -> bool {
    let percentage = persistence.engine.config.auto_aof_rewrite_percentage();
    let least = persistence.engine.config.auto_aof_rewrite_min_size();
    if percentage == 0 || persistence.aof.state() != AofState::On {
        return false;
    }
    let tier = &persistence.engine.cold.tier;
    if tier.waits_for_new_base() {
        tracing::info!("Starting automatic rewriting of AOF to free space in tier-dir");
        return true;
    }
    // A rewrite also frees the segments that only the old base needs.
    let size = persistence.aof.current_size() + tier.usage().retained_bytes;
    if size <= least {
        return false;
    }
    let base = persistence.aof.rewriting.base_size().max(1);
    let growth = (u128::from(size) * 100 / u128::from(base)).saturating_sub(100);
    if growth < u128::from(percentage) {
        return false;
    }
    tracing::info!("Starting automatic rewriting of AOF on {growth}% growth");
    true
}

#[cfg(test)]
mod tests {
    use holdfast_persistence_files::fs::{FailingFs, InjectedFault, MemoryFs};

    use super::*;

    #[test]
    fn backoff_grows_on_failure_and_resets_on_success() {
        let rewriting = Rewriting::default();
        let (began, mut now_ms) = (Instant::now(), 1_000_000);
        assert!(rewriting.may_begin(now_ms));
        for seconds in [1, 1, 60, 120, 240, 480, 960, 1920, 3600, 3600, 3600] {
            rewriting.note_end(now_ms, began, true, MAX_BACKOFF_MINUTES);
            assert!(!rewriting.may_begin(now_ms + seconds * 1000 - 1), "{seconds}");
            now_ms += seconds * 1000;
            assert!(rewriting.may_begin(now_ms), "{seconds}");
        }
        assert_eq!((rewriting.failures(), rewriting.last_failed()), (11, true));
        for _ in 0..200 {
            rewriting.note_end(now_ms, began, true, MAX_BACKOFF_MINUTES);
        }
        assert!(
            rewriting.may_begin(now_ms + 3_600_000),
            "never longer than an hour"
        );
        rewriting.note_end(now_ms, began, false, MAX_BACKOFF_MINUTES);
        assert!(rewriting.may_begin(now_ms));
        rewriting.note_end(now_ms, began, true, MAX_BACKOFF_MINUTES);
        assert!(rewriting.may_begin(now_ms + 1000), "it is the first again");
    }

    #[test]
    fn a_cancelled_rewrite_is_no_failure_but_a_first_base_is_still_due() {
        for has_base in [true, false] {
            let persistence =
                crate::testing::persistence(Arc::new(MemoryFs::new()), &["--appendonly", "yes"]);
            if has_base {
                let dir = persistence.aof.open_dir(&persistence).expect("a directory");
                create_at_startup(&persistence, dir).expect("it starts");
            }
            let (snapshots, rewriting) = (&persistence.snapshots, &persistence.aof.rewriting);
            let claim = snapshots.claim_when_free(Purpose::Rewrite, QueuePosition::Last);
            snapshots.cancel();
            begin_in_background(&persistence, claim).expect("it begins");
            drop(snapshots.claim_when_free(Purpose::Save, QueuePosition::Last));
            assert!(!rewriting.last_failed());
            assert_eq!(rewriting.scheduled.load(Ordering::Relaxed), !has_base);
            let _disk_works = persistence.aof.stop(&persistence);
        }
    }

    #[test]
    fn automatic_rewrite_respects_backoff() {
        let disk = MemoryFs::new();
        let failing = FailingFs::new(disk, u64::MAX, InjectedFault::Full);
        let words = ["--appendonly", "yes", "--auto-aof-rewrite-min-size", "1"];
        let persistence = crate::testing::persistence(Arc::new(failing.clone()), &words);
        let dir = persistence.aof.open_dir(&persistence).expect("a directory");
        create_at_startup(&persistence, dir).expect("it starts");

        let rewriting = &persistence.aof.rewriting;
        let mut set = Vec::new();
        holdfast_resp::encode_command(&mut set, &[b"SET", b"k", &[b'x'; 1000]]);
        let log = &persistence.engine.log;
        log.append(holdfast_replication_log::LogRecord {
            db: 0,
            commands: &set,
        });
        log.notify();
        while !has_grown(&persistence) {
            std::thread::yield_now();
        }
        let ended = || {
            while persistence.snapshots.running().is_some() {
                std::thread::yield_now();
            }
        };
        failing.fail_from_now_on();
        for begun in 1..=3 {
            rewriting.not_before_ms.store(0, Ordering::Relaxed);
            cron(&persistence);
            ended();
            assert_eq!(
                (rewriting.rewrites.load(Ordering::Relaxed), rewriting.failures()),
                (begun, begun)
            );
        }
        for _ in 0..10 {
            cron(&persistence);
        }
        assert_eq!(
            rewriting.rewrites.load(Ordering::Relaxed),
            3,
            "no retry within a minute"
        );
        failing.heal();
        // An explicit request ignores the backoff.
        let claim = persistence
            .snapshots
            .claim_when_free(Purpose::Rewrite, QueuePosition::Last);
        begin_in_background(&persistence, claim).expect("it begins");
        ended();
        assert_eq!(rewriting.failures(), 0);
        let _disk_works = persistence.aof.stop(&persistence);
    }
}
