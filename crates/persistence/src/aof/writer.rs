//! The thread that writes the append-only file. It copies the replication log into the current incremental file.
//!
//! ```text
//! log      ...............|.........................|............> end
//!                         safe (synced)             written
//! reader                  holds from here
//! ```
//!
//! The log keeps all data after the *safe* position, which is the end of the synced data. After any disk error, the
//! incremental file is truncated at that position, and the later data is written again from the log. This ensures that
//! no torn record is left in the middle of the file. It also avoids relying on the page cache after a failed sync.
//!
//! While the disk is fast, workers with waiting clients write the file inline ([`super::commit`]). This thread handles
//! the rest: the once-a-second sync, rotations, errors, and changes that no client waits for.
//!
//! Must not know: clients, values.

mod syncing;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, TryRecvError};
use std::task::{Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_config::Appendfsync;
use holdfast_persistence_files::aof::{AofDir, AofDirError, Increment};
use holdfast_persistence_files::fs::WriteFile;
use holdfast_replication_log::{LogPosition, LogReader, OffsetGone};
use holdfast_resp::encode_command;
use parking_lot::Mutex;

use super::commit::{DiskLatency, MAX_INLINE_WRITE_BYTES};
use super::position::{self, WrittenPosition};
use super::sync::{Done, Syncer};
use super::{AofPosition, Rotation, last_line};
use crate::Persistence;

/// How long the writer thread collects changes before it writes them. The delay applies only if `appendfsync` is
/// `everysec` or `no`, and no client is waiting. Without the delay, every batch of commands would wake the thread.
/// Those wake-ups would cost the clients more time than the writes do.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Maximum time that the thread sleeps.
const MAX_IDLE_SLEEP: Duration = Duration::from_millis(500);
/// Interval between log messages about a persistent error.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Error message when a new incremental file is requested after a write error.
const CANNOT_WRITE: &str = "the append only file cannot be written";

/// A message to the writer thread.
#[derive(Debug)]
pub enum Message {
    /// A background sync has finished.
    Synced(Done),
    /// Write and sync the pending log, then exit. The result reports whether everything reached the disk.
    End(Sender<Result<(), String>>),
    /// Write and sync the pending log.
    Sync(Sender<Result<(), String>>),
    /// Wakes the thread, so that it notices a change of `appendfsync` or a request for a new incremental file.
    Wake,
}

/// Why the writer thread exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterExit {
    /// The thread was asked to stop.
    Asked,
    /// The replication log was reset, so the file no longer matches it.
    LogGone,
}

/// The reason why the writer could not copy the log to the file.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteFailure {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Dir(#[from] AofDirError),
    #[error(transparent)]
    Gone(#[from] OffsetGone),
}

/// Retry state during a disk failure.
#[derive(Debug)]
pub(super) struct RetryState {
    retry_at: Instant,
    logged_at: Instant,
}

/// The writer that copies the replication log into the append-only file.
#[derive(Debug)]
pub struct Writer {
    pub(super) persistence: Arc<Persistence>,
    dir: Arc<Mutex<AofDir>>,
    inbox: Receiver<Message>,
    pub(super) reader: LogReader,
    /// The current incremental file, or `None` after an error.
    pub(super) file: Option<Increment>,
    syncer: Syncer,
    pub(super) written: AofPosition,
    pub(super) safe: AofPosition,
    /// True if some data was written under `appendfsync no` and has not been synced since.
    is_unsynced: bool,
    /// `Some` while a background sync runs. Holds the time when the sync started, and a flag that is true once the sync
    /// has been counted as late.
    pub(super) syncing: Option<(Instant, bool)>,
    last_sync: Instant,
    /// Average duration of a sync.
    pub(super) pace: DiskLatency,
    /// Average duration of a write that is not followed by a sync.
    write_pace: DiskLatency,
    pub(super) retry_state: Option<RetryState>,
    /// The last timestamp written to the file, as Unix time in seconds.
    stamped_s: i64,
    position: WrittenPosition,
    /// True if this server is outside a cluster, and the current file has ended the position that was loaded.
    has_ended_position: bool,
    /// The number of fsync attempts by workers, as read by the last call to [`Self::workers_are_syncing`].
    seen_visits: u64,
    /// The value of `written.offset` when the writer thread last went to sleep.
    offset_at_last_sleep: u64,
    /// `Some` once the writer has been asked to stop. The writer sends its final result through this channel.
    pub(super) ending: Option<Sender<Result<(), String>>>,
    waker: Waker,
}

fn select_command(db: u32) -> Bytes {
    let mut select = Vec::new();
    encode_command(&mut select, &[b"SELECT", db.to_string().as_bytes()]);
    select.into()
}

struct Parked(Thread);

impl Wake for Parked {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Writer {
    /// Creates a writer that copies from `reader` into incremental files in `dir`. [`Self::open`] supplies the first
    /// file.
    pub fn new(
        persistence: &Arc<Persistence>,
        dir: Arc<Mutex<AofDir>>,
        reader: LogReader,
        inbox: Receiver<Message>,
        own: Sender<Message>,
    ) -> io::Result<Self> {
        let here = std::thread::current();
        let place = AofPosition {
            offset: reader.place(),
            len: 0,
        };
        Ok(Self {
            persistence: Arc::clone(persistence),
            dir,
            inbox,
            reader,
            file: None,
            syncer: Syncer::start(own, here.clone())?,
            written: place,
            safe: place,
            is_unsynced: false,
            syncing: None,
            last_sync: Instant::now(),
            pace: DiskLatency::for_syncs(),
            write_pace: DiskLatency::for_writes(),
            retry_state: None,
            stamped_s: 0,
            position: WrittenPosition::default(),
            has_ended_position: false,
            seen_visits: 0,
            offset_at_last_sleep: place.offset,
            ending: None,
            waker: Waker::from(Arc::new(Parked(here))),
        })
    }

    /// Starts writing to a new incremental file. If `select` is given, the file begins with a SELECT of that database.
    /// If `file` is an error or the write fails, the writer retries later with another file.
    pub fn open(&mut self, file: Result<Box<dyn WriteFile>, AofDirError>, select: Option<u32>) {
        let begun = file.map_err(WriteFailure::from).and_then(|file| {
            self.begin(file, self.written.offset);
            self.select(select)
        });
        if let Err(failure) = begun {
            self.fail(&failure);
        }
    }

    /// Runs the writer thread until it is asked to stop or the log is reset. The thread unlocks `shared` while idle, so
    /// that workers can write to the file directly.
    pub fn run(shared: &Mutex<Self>) -> WriterExit {
        loop {
            // The lock is released before the thread sleeps.
            let sleep_duration = match shared.lock().round() {
                Ok(sleep_duration) => sleep_duration,
                Err(end) => return end,
            };
            if !sleep_duration.is_zero() {
                std::thread::park_timeout(sleep_duration);
            }
        }
    }

    /// Handles messages and does pending work. Returns how long to sleep, or the reason to exit.
    fn round(&mut self) -> Result<Duration, WriterExit> {
        loop {
            match self.inbox.try_recv() {
                Ok(Message::Synced(done)) => self.synced(done),
                Ok(Message::End(reply)) => self.ending = Some(reply),
                Ok(Message::Sync(reply)) => {
                    let synced = self.write_new().and_then(|()| self.sync_now());
                    if let Err(failure) = &synced {
                        self.fail(failure);
                    }
                    let _asker_left = reply.send(synced.map_err(|e| e.to_string()));
                }
                Ok(Message::Wake) => {}
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Err(WriterExit::Asked),
            }
        }
        if let Some(reply) = self.ending.take() {
            let _asker_left = reply.send(self.end());
            return Err(WriterExit::Asked);
        }
        let called = self.persistence.aof.commits.take_handoff()
            || self.persistence.aof.rotates.load(Ordering::Acquire);
        if self.workers_are_syncing() && !called {
            return Ok(BATCH_DELAY);
        }
        let sleep = match self.turn() {
            Ok(sleep) => sleep,
            Err(WriteFailure::Gone(_)) => {
                tracing::warn!("The replication log was reset: the append only file will be rewritten");
                self.persistence
                    .aof
                    .refuse_rotation("the replication log was reset");
                return Err(WriterExit::LogGone);
            }
            Err(failure) => {
                self.fail(&failure);
                self.persistence.disk.retry_interval
            }
        };
        self.publish_progress();
        Ok(self.sleep_duration(sleep))
    }

    /// Writes the new log data to the file. Also syncs the file if it is time to do so. Returns how long the thread
    /// should sleep.
    fn turn(&mut self) -> Result<Duration, WriteFailure> {
        if let Some(retry_state) = &self.retry_state {
            let left = retry_state.retry_at.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                return Ok(left);
            }
            self.recover()?;
        }
        self.write_new()?;
        let sleep = self.sync_if_due()?;
        if self.retry_state.take().is_some() {
            tracing::warn!("AOF write error looks solved, Holdfast can write again.");
            self.persistence.aof.set_write_error(&self.persistence, None);
        }
        Ok(sleep)
    }

    /// Writes up to the end of the log, which is always a record boundary.
    fn write_new(&mut self) -> Result<(), WriteFailure> {
        let chunk = self.reader.read_changes(self.written.offset, usize::MAX)?;
        // Read the log first, and only then check for a pending switch to a new incremental file. In the opposite
        // order, a switch could be requested between the two steps, and commands for the new file would go to the old
        // file.
        let rotation = self.persistence.aof.take_rotation();
        if let Some(rotation) = rotation {
            // The old file must end at offset `rotation.at`, so read the log only up to there. The writer may already
            // be past that offset, in which case nothing is read. Even then, the old file contains nothing that belongs
            // in the new file: past that offset, the writer has only skipped commands that the AOF omits, such as PING.
            let before = rotation.at.saturating_sub(self.written.offset) as usize;
            let chunk = self.reader.read_changes(self.written.offset, before)?;
            let written = self.write_chunk(&chunk.pieces, chunk.end);
            return match written.and_then(|()| self.rotate(&rotation)) {
                Ok(first) => {
                    rotation.done(Ok(first));
                    self.write_new()
                }
                Err(failure) => {
                    rotation.done(Err(failure.to_string()));
                    Err(failure)
                }
            };
        }
        self.write_chunk(&chunk.pieces, chunk.end)
    }

    pub(super) fn write_chunk(&mut self, pieces: &[Bytes], end: u64) -> Result<(), WriteFailure> {
        if !pieces.is_empty() {
            let waits = self.policy() == Appendfsync::Always;
            // Measure only small writes. The duration of a large write depends more on its size than on the disk's
            // speed.
            let is_small = end - self.written.offset <= MAX_INLINE_WRITE_BYTES;
            let began = (!waits && is_small).then(Instant::now);
            match (self.stamp(), self.position_line(pieces, end)?) {
                (None, None) => self.write(pieces, waits)?,
                (stamp, position) => {
                    let all: Vec<Bytes> = stamp
                        .into_iter()
                        .chain(pieces.iter().cloned())
                        .chain(position)
                        .collect();
                    self.write(&all, waits)?;
                }
            }
            if let Some(began) = began {
                self.write_pace.note(began.elapsed());
                self.persistence.aof.commits.set_write_time(self.write_pace);
            }
        }
        self.written.offset = end;
        self.persistence.aof.note_written(&self.persistence, end);
        Ok(())
    }

    fn file(&mut self) -> io::Result<&mut Increment> {
        self.file
            .as_mut()
            .ok_or_else(|| io::Error::other("the incremental file is closed after an error"))
    }

    /// Writes `pieces` to the current file. `waits` is true if a sync will directly follow this write and a client is
    /// waiting for that sync.
    fn write(&mut self, pieces: &[impl AsRef<[u8]>], waits: bool) -> Result<(), WriteFailure> {
        let file = self.file()?;
        file.write(pieces, waits)?;
        self.written.len = file.len();
        Ok(())
    }

    /// Returns the timestamp annotation to put before the next write. Returns `None` if `aof-timestamp-enabled` is off,
    /// or if the file already has a timestamp for the current second.
    fn stamp(&mut self) -> Option<Bytes> {
        let now_s = self.persistence.engine.now_ms() / 1000;
        if !self.persistence.engine.config.aof_timestamp_enabled() || now_s <= self.stamped_s {
            return None;
        }
        self.stamped_s = now_s;
        Some(format!("#TS:{now_s}\r\n").into())
    }

    /// Returns the `#POSITION` line to put after `commands`, which end at log offset `end`. Returns `None` if no line
    /// is needed.
    fn position_line(&mut self, commands: &[Bytes], end: u64) -> Result<Option<Bytes>, WriteFailure> {
        if self.persistence.engine.routing.get().is_none() {
            return Ok(self.end_position());
        }
        let id = self.persistence.history.lock().id_at(end);
        let line = self.position.line_after(commands, id, end);
        if line.is_some() {
            // Fail if a full sync has just replaced the log, because the ID then belongs to other data.
            self.reader.read_changes(end, 0)?;
        }
        Ok(line)
    }

    /// Returns the line that ends a loaded position, once for each file of a server outside a cluster.
    fn end_position(&mut self) -> Option<Bytes> {
        let is_first = !std::mem::replace(&mut self.has_ended_position, true);
        let is_due = is_first && self.persistence.loading.at_start.lock().must_end_position;
        is_due.then(position::none_line)
    }

    fn select(&mut self, db: Option<u32>) -> Result<(), WriteFailure> {
        match db {
            Some(db) => self.write(&[select_command(db)], false),
            None => Ok(()),
        }
    }

    /// Closes the incremental file and starts the next one. Returns the new file's number.
    fn rotate(&mut self, rotation: &Rotation) -> Result<u64, WriteFailure> {
        self.finish()?;
        let (file, number) = {
            let mut dir = self.dir.lock();
            let file = dir.begin_increment()?;
            self.persistence.aof.note_finished(&dir);
            (file, dir.last_increment())
        };
        self.begin(file, self.written.offset);
        self.select(rotation.selected)?;
        // A rewrite removes the earlier files, and this one may get no commands.
        if let Some(line) = self.end_position() {
            self.write(&[line], false)?;
        }
        Ok(number)
    }

    /// Trims the incremental file to the written data and syncs it.
    fn finish(&mut self) -> Result<(), WriteFailure> {
        self.file()?.trim_preallocation()?;
        self.sync_now()
    }

    fn begin(&mut self, file: Box<dyn WriteFile>, offset: u64) {
        self.file = Some(Increment::new(file));
        self.stamped_s = 0;
        (self.position, self.has_ended_position) = (WrittenPosition::default(), false);
        self.written = AofPosition { offset, len: 0 };
        self.safe = self.written;
        self.is_unsynced = false;
        self.syncer.forget_handle();
        self.persistence.aof.note_len(0);
    }

    pub(super) fn fail(&mut self, failure: &WriteFailure) {
        // After an I/O error, the part of the file after `self.safe` may be damaged. `recover` will write that data
        // again.
        self.file = None;
        let now = Instant::now();
        let last_logged = self.retry_state.as_ref().map(|retry_state| retry_state.logged_at);
        let logged_at = match last_logged.filter(|last_logged| now - *last_logged < ERROR_LOG_INTERVAL) {
            Some(last_logged) => last_logged,
            None => {
                tracing::warn!("Error writing to the AOF file: {failure}");
                now
            }
        };
        self.retry_state = Some(RetryState {
            retry_at: now + self.persistence.disk.retry_interval,
            logged_at,
        });
        self.persistence.aof.refuse_rotation(CANNOT_WRITE);
        self.persistence
            .aof
            .set_write_error(&self.persistence, Some(&failure.to_string()));
    }

    /// Recovers from a disk error. `self.safe` marks the end of the synced data. All later log data is copied to a new
    /// incremental file, and the old file is truncated at `self.safe`.
    ///
    /// The old file is normally truncated first, because a full disk may not have space for both copies. With
    /// `everysec`, however, its unsynced part may contain writes that were already acknowledged. In that case, the new
    /// file is written first, so that those writes are not lost.
    fn recover(&mut self) -> Result<(), WriteFailure> {
        self.wait_for_syncer();
        self.file = None;
        let selected = self.persistence.engine.log.selected_at(self.safe.offset);
        if !self.dir.lock().has_begun() {
            let file = self.dir.lock().begin_increment()?;
            self.begin(file, self.safe.offset);
            return self.select(selected);
        }
        if self.persistence.aof.relied_on.load(Ordering::Acquire) <= self.safe.offset {
            self.dir.lock().cut_off(self.safe.len)?;
        }
        let mut file = Increment::new(self.dir.lock().begin_successor()?);
        let from = self.safe.offset;
        let mut chunk = self.reader.read_changes(from, usize::MAX)?;
        // If a switch to a new incremental file is pending, shorten the chunk so that it ends at the offset of the
        // switch. `rotation_at` must be called after the log is read, for the same reason as in `write_new`.
        if let Some(at) = self.persistence.aof.rotation_at() {
            chunk = self.reader.read_changes(from, at.saturating_sub(from) as usize)?;
        }
        self.stamped_s = 0;
        (self.position, self.has_ended_position) = (WrittenPosition::default(), false);
        let position = self.position_line(&chunk.pieces, chunk.end)?;
        let select = selected.map(select_command);
        let before = select.into_iter().chain(self.stamp());
        file.write(
            &before.chain(chunk.pieces).chain(position).collect::<Vec<_>>(),
            false,
        )?;
        file.sync()?;
        {
            let mut dir = self.dir.lock();
            dir.finish_successor(self.safe.len)?;
            self.persistence.aof.note_finished(&dir);
        }
        tracing::warn!("The append only file continues in a new incremental file");
        let place = AofPosition {
            offset: chunk.end,
            len: file.len(),
        };
        self.syncer.forget_handle();
        self.file = Some(file);
        self.written = place;
        self.is_unsynced = false;
        self.make_safe(place);
        self.persistence.aof.note_written(&self.persistence, place.offset);
        Ok(())
    }

    /// Writes and syncs everything before the thread exits.
    fn end(&mut self) -> Result<(), String> {
        self.wait_for_syncer();
        if self.retry_state.is_some() {
            self.recover().map_err(|e| e.to_string())?;
        }
        self.write_new().map_err(|e| e.to_string())?;
        self.finish().map_err(|e| e.to_string())?;
        self.write_last_line();
        self.publish_progress();
        Ok(())
    }

    /// Writes the replication position as the file's last line at shutdown. Does nothing if the position is outdated
    /// because more data has been written.
    fn write_last_line(&mut self) {
        let place = self.persistence.aof.last_place.lock().take();
        let Some(place) = place.filter(|place| place.offset == self.written.offset) else {
            return;
        };
        if let Err(failure) = self.try_last_line(place) {
            tracing::warn!("Replicas will have to synchronize fully after a restart: {failure}");
            // Remove any partial line, because it would be mistaken for a truncated command.
            self.file = None;
            let _the_data_are_safe = self.dir.lock().cut_off(self.safe.len);
        }
    }

    fn try_last_line(&mut self, place: LogPosition) -> Result<(), WriteFailure> {
        let file = self.file()?;
        file.begin()?;
        let here = file.len();
        let before = self.dir.lock().finished_len()? + here;
        self.write(&[last_line::write(place, before)], false)?;
        self.sync_now()
    }

    fn publish_progress(&self) {
        self.persistence.aof.note_len(self.written.len);
        self.persistence.aof.balance(&self.persistence);
    }

    /// Returns `true` if the worker threads currently sync the AOF themselves. A worker must have committed since the
    /// last call, the policy must be `always`, and the disk must be fast and working.
    fn workers_are_syncing(&mut self) -> bool {
        let visits = self.persistence.aof.commits.visits();
        let came = std::mem::replace(&mut self.seen_visits, visits) != visits;
        came && self.policy() == Appendfsync::Always && self.pace.is_fast() && self.retry_state.is_none()
    }

    /// Returns how long the thread should sleep, at most `most`. New data in the log normally interrupts the sleep. The
    /// exception is a sleep of `BATCH_DELAY`, whose purpose is to let changes accumulate.
    fn sleep_duration(&mut self, most: Duration) -> Duration {
        if self.retry_state.is_some() || most.is_zero() {
            return most;
        }
        let wrote =
            std::mem::replace(&mut self.offset_at_last_sleep, self.written.offset) != self.written.offset;
        if wrote && self.policy() != Appendfsync::Always {
            return BATCH_DELAY.min(most);
        }
        if self.reader.register(self.written.offset, &self.waker) {
            return Duration::ZERO;
        }
        most
    }
}
