//! The append-only file in the running server: its state, the writer thread, and the values reported by INFO.
//!
//! | what | where |
//! |---|---|
//! | writing the log to the file | [`writer`] |
//! | loading the files into the keyspace | [`load`] |
//! | writing a new base, automatically or on BGREWRITEAOF | [`rewrite`] |
//! | inline writes by a worker whose clients are waiting | [`commit`] |
//! | one server per directory | [`lock`] |
//! | the position where replicas resume after a clean shutdown | [`last_line`] |
//!
//! The AOF is *off*, *beginning* or *on*. In the *beginning* state, incremental files are already being written, but
//! they cannot be loaded until the base file is complete. `appendonly` sets the desired state, and [`rewrite::cron`]
//! makes the actual state match.

pub mod commit;
mod last_line;
pub mod load;
pub mod lock;
mod position;
pub mod rewrite;
mod sync;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use holdfast_config::Appendfsync;
use holdfast_engine::gate;
use holdfast_engine::memory::Share;
use holdfast_engine::throttle::Cause;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_persistence_files::aof::{AofDir, AofDirError};
use holdfast_persistence_files::fs::{Fs, WriteFile};
use holdfast_replication_log::{LogPosition, LogReader};
use holdfast_storage::keyspace::StripeSet;
use parking_lot::{Condvar, Mutex};

use crate::Persistence;
use writer::{Message, Writer, WriterExit};

/// A log offset and the corresponding position in the incremental file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AofPosition {
    offset: u64,
    /// Length of the incremental file, in bytes.
    len: u64,
}

/// Client writes are throttled when more than this many bytes of the log are waiting for the disk.
const MAX_UNSYNCED_BYTES: u64 = 64 << 20;

/// The state of the append-only file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum AofState {
    /// The file is not being written.
    Off,
    /// The AOF is starting. Incremental files are being written, but the base file does not exist yet.
    Beginning,
    /// The base file exists, so a restart can load all synced data.
    On,
}

/// A request to close the incremental file at a log offset and start the next one.
#[derive(Debug)]
struct Rotation {
    at: u64,
    /// The database to select at the start of the new file.
    selected: Option<u32>,
    reply: Sender<Result<u64, String>>,
}

impl Rotation {
    fn done(self, result: Result<u64, String>) {
        let _asker_left = self.reply.send(result);
    }
}

#[derive(Debug)]
struct WriterHandle {
    messages: Sender<Message>,
    thread: JoinHandle<WriterExit>,
    writer: Weak<Mutex<Writer>>,
    dir: Arc<Mutex<AofDir>>,
}

/// Error message when a new incremental file is requested after the AOF was turned off.
const TURNED_OFF: &str = "the append only file has just been turned off";

/// Shared state of the append-only file.
#[derive(Debug)]
pub struct Aof {
    state: AtomicU8,
    /// Signals a change of `state`. The state cannot change while the mutex is held.
    state_changed: (Mutex<()>, Condvar),
    running: Mutex<Option<WriterHandle>>,
    rotation: Mutex<Option<Rotation>>,
    rotates: AtomicBool,
    /// True if a full sync has replaced the data, so the files are stale until a new base is written.
    needs_new_base: AtomicBool,
    /// True if the files lack the local writes of a promoted replica, and the rewrite for them has not started. A rewrite
    /// that is already running may be too old, so its end must not count.
    is_incomplete: AtomicBool,
    /// The [`AofDir::path_prefix`] of the files that a rewrite may replace, because this process has loaded them, written
    /// them or set them aside.
    pub(crate) replaceable: Mutex<Option<std::path::PathBuf>>,
    /// `Some` while the writes of a primary wait for a new base.
    write_stop: Mutex<Option<WriteStop>>,
    /// The log offset up to which the AOF is synced to disk. With `appendfsync no`, this is the written offset instead.
    safe: AtomicU64,
    /// The log offset up to which the AOF is synced to disk, with every `appendfsync` policy.
    synced: AtomicU64,
    /// The log has been written to the operating system up to this offset. That data survives a process crash.
    written: AtomicU64,
    /// The log offset up to which clients may have received replies without waiting for an fsync.
    relied_on: AtomicU64,
    /// Total size of the base file and the finished incremental files, in bytes. The current incremental file is
    /// counted separately, in `len`.
    finished: AtomicU64,
    len: AtomicU64,
    syncing: AtomicBool,
    /// Number of syncs that took too long.
    pub delayed_fsync: AtomicU64,
    /// State that lets workers write and sync the AOF directly, without the writer thread.
    commits: commit::Commits,
    /// Rewrite status and statistics.
    pub rewriting: rewrite::Rewriting,
    /// The lock on the AOF directory.
    lock: Mutex<Option<lock::DirLock>>,
    /// The log position to record in the file's last line. It is set at shutdown.
    last_place: Mutex<Option<LogPosition>>,
}

impl Default for Aof {
    fn default() -> Self {
        Self {
            state: AtomicU8::new(AofState::Off as u8),
            state_changed: Default::default(),
            running: Mutex::new(None),
            rotation: Mutex::new(None),
            rotates: AtomicBool::new(false),
            needs_new_base: AtomicBool::new(false),
            is_incomplete: AtomicBool::new(false),
            replaceable: Mutex::new(None),
            write_stop: Mutex::new(None),
            safe: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            written: AtomicU64::new(0),
            relied_on: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            len: AtomicU64::new(0),
            syncing: AtomicBool::new(false),
            delayed_fsync: AtomicU64::new(0),
            commits: commit::Commits::default(),
            rewriting: rewrite::Rewriting::default(),
            lock: Mutex::new(None),
            last_place: Mutex::new(None),
        }
    }
}

impl Aof {
    /// Returns the state of the append-only file.
    pub fn state(&self) -> AofState {
        match self.state.load(Ordering::Acquire) {
            0 => AofState::Off,
            1 => AofState::Beginning,
            _ => AofState::On, // the only remaining state
        }
    }

    /// Waits until the state is not [`AofState::Beginning`]. Returns `false` if `timeout` expires first.
    pub fn wait_for_first_base(&self, timeout: Duration) -> bool {
        let (order, changed) = &self.state_changed;
        let is_beginning = || self.state() == AofState::Beginning;
        changed.wait_while_for(&mut order.lock(), |()| is_beginning(), timeout);
        !is_beginning()
    }

    fn set_state(&self, state: AofState) {
        let (order, changed) = &self.state_changed;
        let _order = order.lock();
        self.state.store(state as u8, Ordering::Release);
        changed.notify_all();
    }

    /// Returns the total size of the base and incremental files, in bytes.
    pub fn current_size(&self) -> u64 {
        self.finished.load(Ordering::Relaxed) + self.len.load(Ordering::Relaxed)
    }

    /// Returns `true` if a background sync is in progress.
    pub fn is_syncing(&self) -> bool {
        self.syncing.load(Ordering::Relaxed)
    }

    /// Returns the number of log bytes that have not been synced yet. With `appendfsync no`, counts the unwritten bytes
    /// instead.
    pub fn behind(&self, persistence: &Persistence) -> u64 {
        match self.state() {
            AofState::Off => 0,
            AofState::Beginning | AofState::On => persistence
                .engine
                .log
                .end_offset()
                .saturating_sub(self.safe.load(Ordering::Acquire)),
        }
    }

    /// Returns the AOF directory while the writer is running.
    fn dir(&self) -> Option<Arc<Mutex<AofDir>>> {
        self.running.lock().as_ref().map(|r| Arc::clone(&r.dir))
    }

    /// Returns the paths of the base and the incremental files, oldest first. Empty while the AOF is off.
    pub fn paths(&self) -> Vec<std::path::PathBuf> {
        self.dir()
            .map_or_else(Vec::new, |dir| dir.lock().parts().map(|(path, _)| path).collect())
    }

    /// Starts the writer thread, which copies the log from `reader` to the incremental file in `dir`. `file` is the
    /// result of creating that file. If it is an error, the thread starts writing once the disk recovers. If the AOF
    /// has already been turned off again, the thread is stopped immediately.
    fn start(
        &self,
        persistence: &Arc<Persistence>,
        dir: AofDir,
        file: Result<Box<dyn WriteFile>, AofDirError>,
        reader: LogReader,
        select: Option<u32>,
    ) -> std::io::Result<()> {
        let state = if dir.is_unsaved() {
            AofState::Beginning
        } else {
            AofState::On
        };
        self.safe.store(reader.place(), Ordering::Release);
        self.synced.store(reader.place(), Ordering::Release);
        self.written.store(reader.place(), Ordering::Release);
        self.relied_on.store(0, Ordering::Release);
        *self.replaceable.lock() = Some(dir.path_prefix());
        let dir = Arc::new(Mutex::new(dir));
        let (messages, inbox) = channel();
        let (own, for_writer, parts) = (messages.clone(), Arc::clone(persistence), Arc::clone(&dir));
        let (ready, began) = channel();
        let thread = holdfast_base_threads::spawn("aof", move || {
            let writer = Writer::new(&for_writer, parts, reader, inbox, own);
            let end = match writer {
                Ok(mut writer) => {
                    writer.open(file, select);
                    let writer = Arc::new(Mutex::new(writer));
                    let _asker_waits = ready.send(Ok(Arc::downgrade(&writer)));
                    Writer::run(&writer)
                }
                Err(error) => {
                    let _asker_waits = ready.send(Err(error));
                    WriterExit::Asked
                }
            };
            if end == WriterExit::LogGone {
                for_writer.aof.needs_new_base.store(true, Ordering::Release);
                for_writer.aof.update_write_stop(&for_writer);
                for_writer.aof.ended(&for_writer);
            }
            end
        })?;
        let writer = began
            .recv()
            .unwrap_or_else(|_| Err(std::io::Error::other("the AOF thread has exited")))?;
        *self.running.lock() = Some(WriterHandle {
            messages,
            thread,
            writer,
            dir,
        });
        self.set_state(state);
        self.apply_policy(persistence);
        self.note_synced(persistence, 0);
        // A client may have run `CONFIG SET appendonly no` while the writer thread was starting. That command found no
        // writer to stop, so apply the setting again.
        self.apply_appendonly(persistence, false);
        Ok(())
    }

    /// Records that the base file is complete. From now on, a restart can recover all synced data.
    fn begun(&self, persistence: &Persistence) {
        {
            // The AOF may have been turned off in the meantime.
            let running = self.running.lock();
            if running.is_none() {
                return;
            }
            self.set_state(AofState::On);
        }
        // Replies must wait for the file before any paused write runs.
        self.apply_policy(persistence);
        self.needs_new_base.store(false, Ordering::Release);
        self.report_error(persistence, None);
        self.note_safe(persistence, self.safe.load(Ordering::Acquire));
        self.note_synced(persistence, 0);
    }

    /// Records that the writer has stopped.
    fn ended(&self, persistence: &Persistence) {
        let asked = {
            let mut asked = self.rotation.lock();
            self.set_state(AofState::Off);
            asked.take()
        };
        // Fail any pending request for a new incremental file, because no writer is left to handle it.
        self.refuse(asked, TURNED_OFF);
        persistence.engine.gate.turn_off(gate::GateSource::AppendOnlyFile);
        if self.needs_new_base.load(Ordering::Acquire) {
            persistence.engine.gate.set_stuck(false); // keep any error until a base file exists
        } else {
            self.set_write_error(persistence, None);
        }
        self.balance(persistence);
        persistence.engine.acks.on_aof_disabled(&persistence.engine);
        self.finished.store(0, Ordering::Relaxed);
        self.len.store(0, Ordering::Relaxed);
    }

    /// Writes and syncs the pending log before the process exits with its workers still running. Later writes are never
    /// answered, because their replies keep waiting for the file.
    ///
    /// # Errors
    /// Returns an error if the write or sync fails.
    pub fn close_before_exit(&self) -> Result<(), String> {
        self.stop_writer().unwrap_or(Ok(()))
    }

    /// Writes and syncs the pending log, then turns the AOF off, which releases all replies that wait for it. Returns an
    /// error if the write or sync fails.
    fn stop(&self, persistence: &Persistence) -> Result<(), String> {
        let Some(result) = self.stop_writer() else {
            return Ok(());
        };
        self.ended(persistence);
        result
    }

    /// Stops the writer thread, and returns the result of its last write and sync. Returns `None` if there is no writer.
    fn stop_writer(&self) -> Option<Result<(), String>> {
        let running = self.running.lock().take()?;
        self.refuse_rotation(TURNED_OFF);
        let (reply, result) = channel();
        let asked = running.messages.send(Message::End(reply));
        running.thread.thread().unpark();
        let result = match asked {
            Ok(()) => result.recv().unwrap_or(Ok(())),
            Err(_) => Ok(()), // the thread has already exited
        };
        let _end = running.thread.join();
        let unfinished = running.dir.lock().is_unsaved();
        if let Some(dir) = Arc::into_inner(running.dir).filter(|_| unfinished) {
            dir.into_inner().give_up();
        }
        Some(result)
    }

    /// Wakes the writer thread to check for work.
    fn wake(&self) {
        if let Some(running) = &*self.running.lock() {
            let _it_ends = running.messages.send(Message::Wake);
            running.thread.thread().unpark();
        }
    }

    /// Configures the reply gate for the current `appendfsync` and AOF state, and wakes the writer thread. Call this
    /// after either one changes.
    pub fn apply_policy(&self, persistence: &Persistence) {
        let unchanged_state = self.state_changed.0.lock();
        if self.state() == AofState::On {
            persistence
                .engine
                .gate
                .turn_on(gate::GateSource::AppendOnlyFile, self.open_to(persistence));
            // Report the AOF offset to the reply gate again, because the gate ignored updates while it was turned off.
            persistence
                .engine
                .gate
                .advance(gate::GateSource::AppendOnlyFile, self.open_to(persistence));
        } else {
            persistence.engine.gate.turn_off(gate::GateSource::AppendOnlyFile);
        }
        drop(unchanged_state);
        self.wake();
    }

    /// Returns the log offset up to which writes may be acknowledged to clients. With `appendfsync always`, these
    /// writes survive a power loss. With the other policies, they survive a process crash.
    fn open_to(&self, persistence: &Persistence) -> u64 {
        let reached = match persistence.engine.config.appendfsync() {
            Appendfsync::Always => &self.safe,
            Appendfsync::EverySecond | Appendfsync::No => &self.written,
        };
        reached.load(Ordering::Acquire)
    }

    /// Returns how much of the log the AOF has stored, as an offset. The first matching case applies:
    ///
    /// - `Some(0)` if the files still hold the data from before a full sync
    /// - `None` if the AOF is not on
    /// - the synced offset with `appendfsync always`
    /// - the written offset otherwise
    pub fn stored_offset(&self, persistence: &Persistence) -> Option<u64> {
        if self.is_outdated() {
            return Some(0);
        }
        (self.state() == AofState::On).then(|| self.open_to(persistence))
    }

    /// Returns the log offset up to which the AOF is synced to disk. Returns 0 if the AOF is not on, or still holds the
    /// data from before a full synchronization.
    pub fn synced_offset(&self) -> u64 {
        let is_current = !self.is_outdated() && self.state() == AofState::On;
        if is_current {
            self.synced.load(Ordering::Acquire)
        } else {
            0
        }
    }

    /// Returns `true` if the files still hold the data from before a full synchronization, or lack the local writes of a
    /// promoted replica.
    pub fn is_outdated(&self) -> bool {
        self.is_incomplete.load(Ordering::Acquire) || self.needs_new_base.load(Ordering::Acquire)
    }

    /// Marks the files as outdated, because the data has writes that were never logged. All stripes must be locked, and
    /// [`Self::update_write_stop`] must follow.
    pub fn mark_incomplete(&self, persistence: &Persistence) {
        if persistence.engine.config.appendonly() {
            self.is_incomplete.store(true, Ordering::Release);
        }
    }

    /// Stops the AOF if it is [incomplete](Self::mark_incomplete), so that the calling rewrite starts a new one.
    fn stop_if_incomplete(&self, persistence: &Persistence) {
        if self.is_incomplete.load(Ordering::Acquire) {
            self.needs_new_base.store(true, Ordering::Release);
            self.is_incomplete.store(false, Ordering::Release);
            let _replaced_next = self.stop(persistence);
        }
    }

    /// Marks the files as outdated right after a full synchronization. The writer thread also detects the
    /// synchronization, but only when it next reads the log.
    pub fn mark_outdated(&self, persistence: &Persistence) {
        if persistence.engine.config.appendonly() {
            self.needs_new_base.store(true, Ordering::Release);
            self.update_write_stop(persistence);
        }
    }

    /// Pauses writes while this server is a primary with outdated files, and resumes them otherwise. Call this at a role
    /// change, with all stripes locked.
    pub fn update_write_stop(&self, persistence: &Persistence) {
        let (engine, mut stop) = (&persistence.engine, self.write_stop.lock());
        if !self.is_outdated() || !engine.config.appendonly() || engine.role.is_replica() {
            *stop = None;
        } else if stop.is_none() {
            tracing::warn!(
                "Writes wait until the append only file has been rewritten, because it lacks the last full sync or this former replica's own writes. To accept them without a file, run CONFIG SET appendonly no."
            );
            *stop = Some(WriteStop::paused(engine, StopCause::OutdatedAof));
        }
    }

    /// Turns the AOF on or off to match `appendonly`. Steps that cannot run immediately are scheduled for later.
    pub(crate) fn apply_appendonly(&self, persistence: &Arc<Persistence>, may_cut: bool) {
        if !persistence.engine.config.appendonly() {
            self.rewriting.scheduled.store(false, Ordering::Relaxed);
            persistence.snapshots.cancel_rewrite();
            if let Err(error) = self.stop(persistence) {
                tracing::warn!(error, "the end of the append only file could not be written");
            }
            let was_incomplete = self.is_incomplete.swap(false, Ordering::AcqRel);
            if self.needs_new_base.swap(false, Ordering::AcqRel) || was_incomplete {
                self.report_error(persistence, None);
            }
            self.release();
        } else if self.state() == AofState::Off && !persistence.engine.is_loading() {
            rewrite::turn_on(persistence, may_cut);
        }
    }

    /// Flushes pending writes so that the data can be reloaded from the file. The caller holds all stripes, so no new
    /// writes can follow.
    ///
    /// # Errors
    /// Returns an error if the file cannot be written or does not exist.
    pub fn settle(&self, persistence: &Persistence) -> Result<(), String> {
        if self.state() == AofState::Off {
            let found = self.open_dir(persistence).map(|dir| !dir.is_empty());
            self.release();
            return match found {
                Ok(true) => Ok(()),
                Ok(false) => Err("there is no append only file".to_owned()),
                Err(error) => Err(error.to_string()),
            };
        }
        if self.state() == AofState::Beginning {
            return Err("the append only file is not ready yet: its first base is being written".to_owned());
        }
        let unwritten = || self.behind(persistence) > 0 && persistence.engine.aof_error().is_none();
        while self.state() == AofState::On && unwritten() {
            let (reply, synced) = channel();
            match &*self.running.lock() {
                Some(running) => {
                    let _it_ends = running.messages.send(Message::Sync(reply));
                    running.thread.thread().unpark();
                }
                None => break,
            }
            synced.recv().unwrap_or_else(|_| Err("it has ended".into()))?;
        }
        match persistence.engine.aof_error() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    // ---- rotation ----

    /// Requests a switch to a new incremental file. Called with all stripes locked, so no changes can be appended.
    fn request_rotation(&self, rotation: Rotation) {
        *self.rotation.lock() = Some(rotation);
        self.rotates.store(true, Ordering::Release);
    }

    fn take_rotation(&self) -> Option<Rotation> {
        if !self.rotates.load(Ordering::Acquire) {
            return None;
        }
        self.rotates.store(false, Ordering::Release);
        self.rotation.lock().take()
    }

    /// Returns the log offset at which the next incremental file must start, if one has been requested.
    fn rotation_at(&self) -> Option<u64> {
        self.rotation.lock().as_ref().map(|rotation| rotation.at)
    }

    fn refuse_rotation(&self, why: &str) {
        let asked = self.rotation.lock().take();
        self.refuse(asked, why);
    }

    fn refuse(&self, asked: Option<Rotation>, why: &str) {
        if let Some(rotation) = asked {
            self.rotates.store(false, Ordering::Release);
            rotation.done(Err(why.to_owned()));
        }
    }

    /// Wakes the writer to start the requested incremental file. Fails the request if the writer has stopped.
    fn begin_rotation(&self) {
        self.wake();
        let refused = {
            let mut asked = self.rotation.lock();
            // The writer thread may stop right after this check. That is safe, because it rejects any pending request
            // when it exits.
            (self.state() == AofState::Off).then(|| asked.take()).flatten()
        };
        self.refuse(refused, TURNED_OFF);
    }

    // ---- progress reports from the writer ----

    fn note_safe(&self, persistence: &Persistence, offset: u64) {
        self.safe.store(offset, Ordering::Release);
        if self.state() == AofState::On {
            persistence
                .engine
                .gate
                .advance(gate::GateSource::AppendOnlyFile, offset);
            self.commits.note_progress();
        }
    }

    /// Records that the log is on disk up to at least `offset`, and reports the synced offset to WAITAOF.
    fn note_synced(&self, persistence: &Persistence, offset: u64) {
        let synced = self.synced.fetch_max(offset, Ordering::AcqRel).max(offset);
        if self.state() == AofState::On {
            persistence.engine.acks.synced(&persistence.engine, synced);
        }
    }

    /// Records that the log has been written up to `offset`. Releases the waiting replies unless `appendfsync` is
    /// `always`.
    ///
    /// This function checks the current `appendfsync`, because a client may have just set the directive to `always`. If
    /// it used a value from before the disk write, that client's next command could be acknowledged without an fsync.
    fn note_written(&self, persistence: &Persistence, offset: u64) {
        self.written.fetch_max(offset, Ordering::AcqRel);
        if self.state() == AofState::On && persistence.engine.config.appendfsync() != Appendfsync::Always {
            self.relied_on.fetch_max(offset, Ordering::AcqRel);
            persistence
                .engine
                .gate
                .advance(gate::GateSource::AppendOnlyFile, offset);
            self.commits.note_progress();
        }
    }

    fn note_len(&self, len: u64) {
        self.len.store(len, Ordering::Relaxed);
    }

    /// Recomputes the total size of all AOF files except the current one. The size is informational, so a failure is
    /// only logged.
    fn note_finished(&self, dir: &AofDir) {
        match dir.finished_len() {
            Ok(len) => self.finished.store(len, Ordering::Relaxed),
            Err(error) => tracing::warn!("The size of the append only file is not known: {error}"),
        }
    }

    fn note_syncing(&self, on: bool) {
        self.syncing.store(on, Ordering::Relaxed);
    }

    /// Handles a failure to write the base file, without which a restart cannot load the data. If a full sync has made
    /// the previous files outdated, clients still expect durability. The server then refuses writes until a new base
    /// file exists. A cancelled rewrite is no failure: writes keep waiting for the next one.
    fn mark_base_missing(&self, persistence: &Persistence, error: &str) {
        if self.is_outdated()
            && persistence.engine.config.appendonly()
            && !persistence.snapshots.is_cancelled()
        {
            self.report_error(persistence, Some(error));
            // The paused writes get the error too.
            persistence.engine.waits.wake(WaitReason::Pause);
        }
    }

    fn set_write_error(&self, persistence: &Persistence, error: Option<&str>) {
        self.report_error(persistence, error);
        persistence.engine.gate.set_stuck(error.is_some());
    }

    fn report_error(&self, persistence: &Persistence, error: Option<&str>) {
        // Keep only the strerror text, like Redis.
        let plain = |text: &str| text.split(" (os error").next().unwrap_or(text).to_owned();
        persistence.engine.set_aof_error(error.map(plain));
        self.update_write_stop(persistence);
    }

    /// Throttles client writes while too much data is waiting for the disk.
    pub fn balance(&self, persistence: &Persistence) {
        let behind = self.behind(persistence);
        let limit = MAX_UNSYNCED_BYTES.min(persistence.engine.share(Share::Log));
        let throttle = &persistence.engine.throttle;
        let on = behind > limit || (behind > limit / 2 && throttle.is_on_for(Cause::AppendOnlyFile));
        throttle.set(Cause::AppendOnlyFile, on && self.state() != AofState::Off);
    }

    // ---- the directory ----

    /// Locks and opens the AOF directory.
    ///
    /// # Errors
    /// Returns an error if another server holds the directory or its contents are unusable.
    fn open_dir(&self, persistence: &Persistence) -> Result<AofDir, OpenError> {
        let fs: Arc<dyn Fs> = Arc::clone(&persistence.saving.fs);
        let config = &persistence.engine.config;
        let (dirname, filename) = (config.appenddirname(), config.appendfilename());
        // Resolve `dir` once, here. If the setting changes later, the AOF stays in this directory.
        let parent = persistence.engine.config.dir();
        let mut lock = self.lock.lock();

        if lock.is_none() && persistence.disk.lock_directory {
            *lock = lock::DirLock::take(&parent.join(&dirname).join(format!("{filename}.lock")))?;
        }
        let mut dir = AofDir::open(fs, &parent, &dirname, &filename)?;
        dir.set_keep_history(persistence.engine.config.aof_disable_auto_gc());
        Ok(dir)
    }

    /// Releases the directory lock.
    fn release(&self) {
        *self.lock.lock() = None;
    }
}

/// Why the AOF directory could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory or its contents are unusable.
    #[error(transparent)]
    Dir(#[from] AofDirError),
    /// The directory could not be locked.
    #[error(transparent)]
    Lock(#[from] lock::LockError),
}

/// Closes the file at shutdown, after writing and syncing all pending data. The last line records the position from
/// which replicas can resume. `place` returns that position, and is called with all stripes locked.
pub fn end(persistence: &Persistence, place: impl FnOnce() -> Option<LogPosition>) {
    if persistence.aof.state() == AofState::Off {
        return;
    }
    tracing::info!("Calling fsync() on the AOF file.");
    let began = Instant::now();
    // Lock all stripes, so that no replicated command is applied after the final offset has been read.
    let all = persistence.engine.keyspace.lock(&StripeSet::All);
    let is_on = persistence.aof.state() == AofState::On;
    if is_on {
        *persistence.aof.last_place.lock() = place();
    }
    let tier = &persistence.engine.cold.tier;
    let dir_with_segments = persistence.aof.dir().filter(|_| is_on && tier.is_needed_by_aof());
    let stopped = persistence.aof.stop(persistence);
    drop(all);
    match stopped {
        Ok(()) => tracing::debug!(
            seconds = began.elapsed().as_secs_f64(),
            "the append only file is synced"
        ),
        Err(error) => {
            tracing::warn!(error, "Fail to fsync the AOF file");
            return;
        }
    }
    if let Some(dir) = dir_with_segments {
        // The lock keeps a rewrite from installing its base meanwhile.
        let dir = dir.lock();
        if let Ok(bytes) = dir.parts().map(|(path, _)| dir.fs().len(&path)).sum() {
            tier.note_closed_aof(bytes);
        }
    }
}
