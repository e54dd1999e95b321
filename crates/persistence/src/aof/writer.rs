//! The thread that writes the append-only file: from a reader of the replication log into the current increment.
//!
//! ```text
//! log      ...............|.........................|............> end
//!                         safe (synced)             written
//! reader                  holds from here
//! ```
//!
//! What is not safe is still in the log. So when the disk fails, in whatever way, the increment is cut off behind what is
//! safe and the rest is written again: there is never a torn record in the middle, and no page of the system's cache is
//! trusted after a sync that failed.
//!
//! Workers whose clients wait for the file write to it by themselves while the disk is quick ([`super::commit`]). The thread does
//! the rest: the sync of each second, rotations, errors, and changes that no client waits for.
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
use holdfast_engine::memory;
use holdfast_files::aof::{AofDir, AofDirError, Increment};
use holdfast_files::fs::WriteFile;
use holdfast_log::{Gone, LogPlace, LogReader};
use holdfast_resp::encode_command;
use parking_lot::Mutex;

use super::commit::{MOST, Pace};
use super::sync::{Done, Syncer};
use super::{Place, Rotation, last_line};
use crate::Persistence;

/// With `everysec` and `no`, changes that no client waits for are gathered for so long: waking the thread for each batch of
/// commands costs the clients more than the writing.
pub(super) const GATHER: Duration = Duration::from_millis(5);
/// The longest time for which the thread sleeps.
const IDLE: Duration = Duration::from_millis(500);
/// An error that goes on is logged again after this time.
const TELL_AGAIN: Duration = Duration::from_secs(30);

/// Why there is no rotation after an error.
const CANNOT_WRITE: &str = "the append only file cannot be written";

/// What others ask of the thread.
#[derive(Debug)]
pub enum Message {
    /// A sync on the other thread is over.
    Synced(Done),
    /// Write and sync what there is, and end; the result says whether everything is on the disk.
    End(Sender<Result<(), String>>),
    /// Write and sync what there is.
    Sync(Sender<Result<(), String>>),
    /// Something is to be looked at: the policy, or a rotation.
    Look,
}

/// How the thread has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It was asked to.
    Asked,
    /// The log has begun anew: the file holds another history.
    LogGone,
}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Dir(#[from] AofDirError),
    #[error(transparent)]
    Gone(#[from] Gone),
}

/// A disk that does not work.
#[derive(Debug)]
pub(super) struct Trouble {
    retry_at: Instant,
    told_at: Instant,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Writer {
    pub(super) persistence: Arc<Persistence>,
    dir: Arc<Mutex<AofDir>>,
    inbox: Receiver<Message>,
    pub(super) reader: LogReader,
    /// The current increment; None after an error.
    pub(super) file: Option<Increment>,
    syncer: Syncer,
    pub(super) written: Place,
    pub(super) safe: Place,
    /// Some of what counts as safe was only written, as nobody wanted a sync then.
    is_unsynced: bool,
    /// Since when a sync is under way on the other thread, and whether it has been counted as late.
    pub(super) syncing: Option<(Instant, bool)>,
    last_sync: Instant,
    /// How long syncs take.
    pub(super) pace: Pace,
    /// How long writes take that no sync follows.
    write_pace: Pace,
    pub(super) trouble: Option<Trouble>,
    /// Unix second of the last timestamp in the file.
    stamped_s: i64,
    /// As [`Self::others_are_at_work`] saw it last.
    seen_visits: u64,
    /// What was written when the thread slept last.
    napped_at: u64,
    /// Who wants it to end.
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
    /// Writes what `reader` reads into increments of `dir`, of which [`Self::open`] gives it the first.
    pub fn new(
        persistence: &Arc<Persistence>,
        dir: Arc<Mutex<AofDir>>,
        reader: LogReader,
        inbox: Receiver<Message>,
        own: Sender<Message>,
    ) -> io::Result<Self> {
        let here = std::thread::current();
        let place = Place {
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
            pace: Pace::of_syncs(),
            write_pace: Pace::of_writes(),
            trouble: None,
            stamped_s: 0,
            seen_visits: 0,
            napped_at: place.offset,
            ending: None,
            waker: Waker::from(Arc::new(Parked(here))),
        })
    }

    /// Begins a new increment, with a SELECT if it must. If there is none, or it cannot be written, another is tried later.
    pub fn open(&mut self, file: Result<Box<dyn WriteFile>, AofDirError>, select: Option<u32>) {
        let begun = file.map_err(Failure::from).and_then(|file| {
            self.begin(file, self.written.offset);
            self.select(select)
        });
        if let Err(failure) = begun {
            self.fail(&failure);
        }
    }

    /// Works until it is told to end, or the log is gone. The writer is free for others while there is nothing to do.
    pub fn run(shared: &Mutex<Self>) -> End {
        loop {
            // The lock is given back before the thread sleeps.
            let nap = match shared.lock().round() {
                Ok(nap) => nap,
                Err(end) => return end,
            };
            if !nap.is_zero() {
                std::thread::park_timeout(nap);
            }
        }
    }

    /// Hears what is asked, and does what is to be done. For how long there is nothing to do, or the end.
    fn round(&mut self) -> Result<Duration, End> {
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
                Ok(Message::Look) => {}
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Err(End::Asked),
            }
        }
        if let Some(reply) = self.ending.take() {
            let _asker_left = reply.send(self.end());
            return Err(End::Asked);
        }
        let called =
            self.persistence.aof.commits.take_call() || self.persistence.aof.rotates.load(Ordering::Acquire);
        if self.others_are_at_work() && !called {
            return Ok(GATHER);
        }
        let sleep = match self.turn() {
            Ok(sleep) => sleep,
            Err(Failure::Gone(_)) => {
                tracing::warn!("The replication log has begun anew: the append only file is to be rewritten");
                self.persistence.aof.refuse_rotation("the log has begun anew");
                return Err(End::LogGone);
            }
            Err(failure) => {
                self.fail(&failure);
                self.persistence.disk.retry_interval
            }
        };
        self.tell();
        Ok(self.nap(sleep))
    }

    /// One round: writes what is new, syncs what is due. For how long there is nothing to do.
    fn turn(&mut self) -> Result<Duration, Failure> {
        if let Some(trouble) = &self.trouble {
            let left = trouble.retry_at.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                return Ok(left);
            }
            self.recover()?;
        }
        self.write_new()?;
        let sleep = self.sync_as_due()?;
        if self.trouble.take().is_some() {
            tracing::warn!("AOF write error looks solved, Holdfast can write again.");
            self.persistence.aof.set_write_error(&self.persistence, None);
        }
        Ok(sleep)
    }

    /// Writes what the log has, to its end: a place between two records.
    fn write_new(&mut self) -> Result<(), Failure> {
        let chunk = self.reader.read_changes(self.written.offset, usize::MAX)?;
        // A rotation is announced before any change behind its place is appended: who has read that sees it.
        let rotation = self.persistence.aof.take_rotation();
        if let Some(rotation) = rotation {
            // Its place may be behind what was read. Or it has been passed: what is appended aside needs no shards, and may come
            // before the announcement.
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

    pub(super) fn write_chunk(&mut self, pieces: &[Bytes], end: u64) -> Result<(), Failure> {
        if !pieces.is_empty() {
            let waits = self.policy() == Appendfsync::Always;
            // What a larger write takes says more of its size than of the disk.
            let is_small = end - self.written.offset <= MOST;
            let began = (!waits && is_small).then(Instant::now);
            match self.stamp() {
                None => self.write(pieces, waits)?,
                Some(stamp) => {
                    let all: Vec<Bytes> = std::iter::once(stamp).chain(pieces.iter().cloned()).collect();
                    self.write(&all, waits)?;
                }
            }
            if let Some(began) = began {
                self.write_pace.note(began.elapsed());
                self.persistence.aof.commits.set_write_pace(self.write_pace);
            }
        }
        self.written.offset = end;
        self.persistence.aof.note_written(&self.persistence, end);
        Ok(())
    }

    fn file(&mut self) -> io::Result<&mut Increment> {
        self.file
            .as_mut()
            .ok_or_else(|| io::Error::other("the increment is closed after an error"))
    }

    /// `waits`: it is synced next, and somebody waits for that.
    fn write(&mut self, pieces: &[impl AsRef<[u8]>], waits: bool) -> Result<(), Failure> {
        let file = self.file()?;
        file.write(pieces, waits)?;
        self.written.len = file.len();
        Ok(())
    }

    /// `aof-timestamp-enabled`: says when what follows was written.
    fn stamp(&mut self) -> Option<Bytes> {
        let now_s = self.persistence.engine.now_ms() / 1000;
        if !self.persistence.engine.config.aof_timestamp_enabled() || now_s <= self.stamped_s {
            return None;
        }
        self.stamped_s = now_s;
        Some(format!("#TS:{now_s}\r\n").into())
    }

    fn select(&mut self, db: Option<u32>) -> Result<(), Failure> {
        match db {
            Some(db) => self.write(&[select_command(db)], false),
            None => Ok(()),
        }
    }

    /// The increment ends here and the next begins; its number.
    fn rotate(&mut self, rotation: &Rotation) -> Result<u64, Failure> {
        self.finish()?;
        let (file, number) = {
            let mut dir = self.dir.lock();
            let file = dir.begin_increment()?;
            self.persistence.aof.note_finished(&dir);
            (file, dir.last_increment())
        };
        self.begin(file, self.written.offset);
        self.select(rotation.selected)?;
        Ok(number)
    }

    /// The increment ends with what has been written, and that is on the disk.
    fn finish(&mut self) -> Result<(), Failure> {
        self.file()?.leave_room()?;
        self.sync_now()
    }

    fn begin(&mut self, file: Box<dyn WriteFile>, offset: u64) {
        self.file = Some(Increment::new(file));
        self.stamped_s = 0;
        self.written = Place { offset, len: 0 };
        self.safe = self.written;
        self.is_unsynced = false;
        self.syncer.forget_handle();
        self.persistence.aof.note_len(0);
    }

    pub(super) fn fail(&mut self, failure: &Failure) {
        // What was behind the safe place is of no use: it is written again.
        self.file = None;
        let now = Instant::now();
        let told = self.trouble.as_ref().map(|trouble| trouble.told_at);
        let told_at = match told.filter(|told| now - *told < TELL_AGAIN) {
            Some(told) => told,
            None => {
                tracing::warn!("Error writing to the AOF file: {failure}");
                now
            }
        };
        self.trouble = Some(Trouble {
            retry_at: now + self.persistence.disk.retry_interval,
            told_at,
        });
        self.persistence.aof.refuse_rotation(CANNOT_WRITE);
        self.persistence
            .aof
            .set_write_error(&self.persistence, Some(&failure.to_string()));
    }

    /// Writes what is not safe to a new increment, and cuts the old one off behind what is safe.
    ///
    /// With `everysec`, clients rely on what was written and not synced. So the old increment keeps it until the new one has it. What
    /// nobody relies on is cut off first, because a full disk may have no room for both.
    fn recover(&mut self) -> Result<(), Failure> {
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
        // As in `write_new`: a rotation is announced before any change behind its place is appended.
        if let Some(at) = self.persistence.aof.rotation_at() {
            chunk = self.reader.read_changes(from, at.saturating_sub(from) as usize)?;
        }
        self.stamped_s = 0;
        let select = selected.map(select_command);
        let before = select.into_iter().chain(self.stamp());
        file.write(&before.chain(chunk.pieces).collect::<Vec<_>>(), false)?;
        file.sync()?;
        {
            let mut dir = self.dir.lock();
            dir.finish_successor(self.safe.len)?;
            self.persistence.aof.note_finished(&dir);
        }
        tracing::warn!("The append only file goes on in a new increment");
        let place = Place {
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

    /// The end: everything is written and synced.
    fn end(&mut self) -> Result<(), String> {
        self.wait_for_syncer();
        if self.trouble.is_some() {
            self.recover().map_err(|e| e.to_string())?;
        }
        self.write_new().map_err(|e| e.to_string())?;
        self.finish().map_err(|e| e.to_string())?;
        self.write_last_line();
        self.tell();
        Ok(())
    }

    /// Says where in a history the data are, if the server ends and nothing has come since that was asked.
    fn write_last_line(&mut self) {
        let place = self.persistence.aof.last_place.lock().take();
        let Some(place) = place.filter(|place| place.offset == self.written.offset) else {
            return;
        };
        if let Err(failure) = self.try_last_line(place) {
            tracing::warn!("Replicas will have to synchronize fully after a restart: {failure}");
            // Half a line would be taken for half a command.
            self.file = None;
            let _the_data_are_safe = self.dir.lock().cut_off(self.safe.len);
        }
    }

    fn try_last_line(&mut self, place: LogPlace) -> Result<(), Failure> {
        let file = self.file()?;
        file.begin()?;
        let here = file.len();
        let before = self.dir.lock().finished_len()? + here;
        self.write(&[last_line::write(place, before)], false)?;
        self.sync_now()
    }

    fn tell(&self) {
        self.persistence.aof.note_len(self.written.len);
        memory::publish();
        self.persistence.aof.balance(&self.persistence);
    }

    /// Returns `true` if workers have synced by themselves since the last call, and will do so again.
    fn others_are_at_work(&mut self) -> bool {
        let visits = self.persistence.aof.commits.visits();
        let came = std::mem::replace(&mut self.seen_visits, visits) != visits;
        came && self.policy() == Appendfsync::Always && self.pace.is_quick() && self.trouble.is_none()
    }

    /// For how long to sleep if there is nothing to do for `most`. Who appends wakes the thread, unless what is new is
    /// gathered first.
    fn nap(&mut self, most: Duration) -> Duration {
        if self.trouble.is_some() || most.is_zero() {
            return most;
        }
        let wrote = std::mem::replace(&mut self.napped_at, self.written.offset) != self.written.offset;
        if wrote && self.policy() != Appendfsync::Always {
            return GATHER.min(most);
        }
        if self.reader.register(self.written.offset, &self.waker) {
            return Duration::ZERO;
        }
        most
    }
}
