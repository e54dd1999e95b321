//! The append-only file in the running server: its state, the thread that writes it, what INFO says of it.
//!
//! | what | where |
//! |---|---|
//! | from the log into the file | [`writer`] |
//! | from the files into the data | [`load`] |
//! | a new base, by itself or by BGREWRITEAOF | [`rewrite`] |
//! | in place, by the worker whose clients wait | [`commit`] |
//! | one server for each directory | [`lock`] |
//! | where replicas go on after an orderly end | [`last_line`] |
//!
//! States: off; *beginning* (the writer writes increments whose base is still being made: nothing of it counts yet);
//! *on*. `appendonly` says what is wanted; what differs from the state is brought about by [`rewrite::cron`].

pub mod commit;
mod last_line;
pub mod load;
pub mod lock;
pub mod rewrite;
mod sync;
mod writer;

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Instant;

use holdfast_files::aof::{AofDir, AofDirError};
use holdfast_files::fs::{Fs, WriteFile};
use holdfast_log::LogReader;
use holdfast_storage::keyspace::ShardSet;
use parking_lot::Mutex;

use crate::config::{Appendfsync, Param};
use crate::gate;
use crate::replication::LogPlace;
use crate::server::Server;
use crate::throttle::Cause;
use writer::{End, Message, Writer};

/// A place in the log and in the increment that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place {
    offset: u64,
    /// Bytes of the increment.
    len: u64,
}

/// Bytes of the log that may wait for the disk; beyond this, writers wait as well.
const MOST_UNSAFE: u64 = 64 << 20;

/// Where the append-only file stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum State {
    /// Nobody writes it.
    Off,
    /// Increments are written, their base is not there yet.
    Beginning,
    /// What is synced would be found after a crash.
    On,
}

/// The increment is to end at a place, and the next to begin.
#[derive(Debug)]
struct Rotation {
    at: u64,
    /// The database that must be selected first.
    selected: Option<u32>,
    reply: Sender<Result<u64, String>>,
}

impl Rotation {
    fn done(self, result: Result<u64, String>) {
        let _asker_left = self.reply.send(result);
    }
}

#[derive(Debug)]
struct Running {
    messages: Sender<Message>,
    thread: JoinHandle<End>,
    writer: Weak<Mutex<Writer>>,
    dir: Arc<Mutex<AofDir>>,
}

/// Why there is no rotation.
const TURNED_OFF: &str = "the append only file has just been turned off";

/// See the module's documentation.
#[derive(Debug)]
pub struct Aof {
    state: AtomicU8,
    running: Mutex<Option<Running>>,
    rotation: Mutex<Option<Rotation>>,
    rotates: AtomicBool,
    /// Why the file cannot be written; None: it can.
    write_error: Mutex<Option<String>>,
    /// The data have been replaced (a full synchronization), and the files are those of before until there is a new base.
    is_owed: AtomicBool,
    /// The log is safe up to here.
    safe: AtomicU64,
    /// The operating system has the log up to here: the end of this process does not take it away.
    written: AtomicU64,
    /// Replies may have left that depend on the log up to here being written, not synced.
    relied_on: AtomicU64,
    /// Bytes of the parts before the current increment, and of this.
    finished: AtomicU64,
    len: AtomicU64,
    syncing: AtomicBool,
    /// A sync is under way for longer than it should.
    late: AtomicBool,
    /// How often one was.
    pub delayed_fsync: AtomicU64,
    /// Workers that sync by themselves.
    commits: commit::Commits,
    /// What is known of rewrites.
    pub rewriting: rewrite::Rewriting,
    /// Holds the directory.
    lock: Mutex<Option<lock::DirLock>>,
    /// The server ends: where its log does, for the last line.
    last_place: Mutex<Option<LogPlace>>,
}

impl Default for Aof {
    fn default() -> Self {
        Self {
            state: AtomicU8::new(State::Off as u8),
            running: Mutex::new(None),
            rotation: Mutex::new(None),
            rotates: AtomicBool::new(false),
            write_error: Mutex::new(None),
            is_owed: AtomicBool::new(false),
            safe: AtomicU64::new(0),
            written: AtomicU64::new(0),
            relied_on: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            len: AtomicU64::new(0),
            syncing: AtomicBool::new(false),
            late: AtomicBool::new(false),
            delayed_fsync: AtomicU64::new(0),
            commits: commit::Commits::default(),
            rewriting: rewrite::Rewriting::default(),
            lock: Mutex::new(None),
            last_place: Mutex::new(None),
        }
    }
}

impl Aof {
    /// Where it stands.
    pub fn state(&self) -> State {
        match self.state.load(Ordering::Acquire) {
            0 => State::Off,
            1 => State::Beginning,
            _ => State::On, // the third of three
        }
    }

    fn set_state(&self, state: State) {
        self.state.store(state as u8, Ordering::Release);
    }

    /// Bytes of all its parts.
    pub fn current_size(&self) -> u64 {
        self.finished.load(Ordering::Relaxed) + self.len.load(Ordering::Relaxed)
    }

    /// Whether a sync is under way beside the writing.
    pub fn is_syncing(&self) -> bool {
        self.syncing.load(Ordering::Relaxed)
    }

    /// Bytes of the log that are not safe yet.
    pub fn behind(&self, server: &Server) -> u64 {
        match self.state() {
            State::Off => 0,
            State::Beginning | State::On => server
                .log
                .end_offset()
                .saturating_sub(self.safe.load(Ordering::Acquire)),
        }
    }

    /// Why the file cannot be written; None: it can.
    pub fn write_error(&self) -> Option<String> {
        self.write_error.lock().clone()
    }

    /// The directory's parts, while the file is written.
    fn dir(&self) -> Option<Arc<Mutex<AofDir>>> {
        self.running.lock().as_ref().map(|r| Arc::clone(&r.dir))
    }

    /// Begins to write what `reader` reads into the increment `file` of `dir`; if that could not be made, as soon as the disk
    /// lets it. Ends at once if the file has been turned off meanwhile.
    fn start(
        &self,
        server: &Arc<Server>,
        dir: AofDir,
        file: Result<Box<dyn WriteFile>, AofDirError>,
        reader: LogReader,
        select: Option<u32>,
    ) -> std::io::Result<()> {
        let state = if dir.is_unsaved() {
            State::Beginning
        } else {
            State::On
        };
        self.safe.store(reader.place(), Ordering::Release);
        self.written.store(reader.place(), Ordering::Release);
        self.relied_on.store(0, Ordering::Release);
        let dir = Arc::new(Mutex::new(dir));
        let (messages, inbox) = channel();
        let (own, for_writer, parts) = (messages.clone(), Arc::clone(server), Arc::clone(&dir));
        let (ready, began) = channel();
        let thread = holdfast_threads::spawn("aof", move || {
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
                    End::Asked
                }
            };
            if end == End::LogGone {
                for_writer.aof.is_owed.store(true, Ordering::Release);
                for_writer.aof.ended(&for_writer);
            }
            end
        })?;
        let writer = began.recv().unwrap_or_else(|_| {
            Err(std::io::Error::other(
                "the thread of the append only file has ended",
            ))
        })?;
        *self.running.lock() = Some(Running {
            messages,
            thread,
            writer,
            dir,
        });
        self.set_state(state);
        self.apply_policy(server);
        // Who has turned it off up to here has found nothing to stop.
        self.apply_wanted(server, false).map_err(std::io::Error::other)
    }

    /// The base is there: from now on what is synced counts.
    fn begun(&self, server: &Server) {
        {
            // It may have been turned off meanwhile.
            let running = self.running.lock();
            if running.is_none() {
                return;
            }
            self.set_state(State::On);
        }
        self.is_owed.store(false, Ordering::Release);
        self.tell_error(server, None);
        self.apply_policy(server);
        self.note_safe(server, self.safe.load(Ordering::Acquire));
    }

    /// Nobody writes it any more.
    fn ended(&self, server: &Server) {
        let asked = {
            let mut asked = self.rotation.lock();
            self.set_state(State::Off);
            asked.take()
        };
        // Somebody has asked since the writer looked last.
        self.refuse(asked, TURNED_OFF);
        server.gate.turn_off(gate::Source::AppendOnlyFile);
        if self.is_owed.load(Ordering::Acquire) {
            server.gate.set_stuck(false); // an error stays until there is a base
        } else {
            self.set_write_error(server, None);
        }
        self.late.store(false, Ordering::Relaxed);
        self.balance(server);
        server.acks.no_local(server);
        self.finished.store(0, Ordering::Relaxed);
        self.len.store(0, Ordering::Relaxed);
    }

    /// Writes and syncs what there is, and ends the thread. The error is what kept it from that.
    pub fn stop(&self, server: &Server) -> Result<(), String> {
        let Some(running) = self.running.lock().take() else {
            return Ok(());
        };
        self.refuse_rotation(TURNED_OFF);
        let (reply, result) = channel();
        let asked = running.messages.send(Message::End(reply));
        running.thread.thread().unpark();
        let result = match asked {
            Ok(()) => result.recv().unwrap_or(Ok(())),
            Err(_) => Ok(()), // it has ended by itself
        };
        let _end = running.thread.join();
        let unfinished = running.dir.lock().is_unsaved();
        if let Some(dir) = Arc::into_inner(running.dir).filter(|_| unfinished) {
            dir.into_inner().give_up();
        }
        self.ended(server);
        result
    }

    /// Has the thread look at what it is to do.
    fn wake(&self) {
        if let Some(running) = &*self.running.lock() {
            let _it_ends = running.messages.send(Message::Look);
            running.thread.thread().unpark();
        }
    }

    /// `appendfsync` has changed, or what it is about.
    pub fn apply_policy(&self, server: &Server) {
        if self.state() == State::On {
            server
                .gate
                .turn_on(gate::Source::AppendOnlyFile, self.open_to(server));
            // Progress that was reported before the gate was on has had no effect.
            server
                .gate
                .advance(gate::Source::AppendOnlyFile, self.open_to(server));
        } else {
            server.gate.turn_off(gate::Source::AppendOnlyFile);
        }
        self.wake();
    }

    /// The offset up to which replies may depend on the log: what they promise survives a loss of power with `appendfsync
    /// always`, and the end of this process with the other policies.
    fn open_to(&self, server: &Server) -> u64 {
        let reached = match server.config.appendfsync() {
            Appendfsync::Always => &self.safe,
            Appendfsync::EverySecond | Appendfsync::No => &self.written,
        };
        reached.load(Ordering::Acquire)
    }

    /// Returns the offset up to which the files have the log as `appendfsync` demands, or `None` if there are no files.
    pub fn stored_to(&self, server: &Server) -> Option<u64> {
        if self.is_outdated() {
            return Some(0);
        }
        (self.state() == State::On).then(|| self.open_to(server))
    }

    /// Returns `true` if the files still hold the data from before a full synchronization.
    pub fn is_outdated(&self) -> bool {
        self.is_owed.load(Ordering::Acquire)
    }

    /// Notes a full synchronization at once, because the writer thread finds out only at its next read of the log.
    pub fn mark_outdated(&self) {
        if self.state() == State::On {
            self.is_owed.store(true, Ordering::Release);
        }
    }

    /// Brings about what `appendonly` says, as far as that is done at once.
    ///
    /// # Errors
    /// The text is for the client.
    pub fn apply_wanted(&self, server: &Arc<Server>, may_cut: bool) -> Result<(), String> {
        if !server.config.flag(Param::Appendonly) {
            self.rewriting.scheduled.store(false, Ordering::Relaxed);
            server.snapshots.cancel_rewrite();
            if let Err(error) = self.stop(server) {
                tracing::warn!(error, "the append only file's end could not be written");
            }
            if self.is_owed.swap(false, Ordering::AcqRel) {
                self.tell_error(server, None);
            }
            self.release();
            return Ok(());
        }
        if self.state() != State::Off || server.is_loading() {
            return Ok(());
        }
        rewrite::turn_on(server, may_cut)
    }

    /// Puts what is on its way to the file there, so that it can take the place of the data. The caller holds all shards:
    /// nothing comes behind it.
    ///
    /// # Errors
    /// It cannot be written, or there is none.
    pub fn settle(&self, server: &Server) -> Result<(), String> {
        if self.state() == State::Off {
            let found = self.open_dir(server).map(|dir| !dir.is_empty());
            self.release();
            return match found {
                Ok(true) => Ok(()),
                Ok(false) => Err("there is no append only file".to_owned()),
                Err(error) => Err(error.to_string()),
            };
        }
        if self.state() == State::Beginning {
            return Err("the append only file is not there yet: its first base is being written".to_owned());
        }
        let unwritten = || self.behind(server) > 0 && self.write_error().is_none();
        while self.state() == State::On && unwritten() {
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
        match self.write_error() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Loads everything that is in the file into data that have been emptied, of which the caller holds all shards.
    ///
    /// # Errors
    /// There is no file, or it cannot be read.
    pub fn load_again(&self, server: &Arc<Server>, held: load::Held<'_, '_>) -> Result<(), String> {
        let dir = self.dir().filter(|_| self.state() == State::On);
        match dir {
            Some(dir) => load::load_parts(server, &dir.lock(), Some(held))
                .map(drop)
                .map_err(|e| e.to_string()),
            None => {
                let dir = self.open_dir(server).map_err(|e| e.to_string())?;
                let loaded = load::load_parts(server, &dir, Some(held))
                    .map(drop)
                    .map_err(|e| e.to_string());
                if self.state() == State::Off {
                    self.release();
                }
                loaded
            }
        }
    }

    // ---- rotation ----

    /// Called with all shards locked: nothing can be appended.
    fn ask_for_rotation(&self, rotation: Rotation) {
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

    /// The place of a rotation that is to come.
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

    /// A rotation has been asked for: has it done, or refuses it if there is nobody any more to do it.
    fn begin_rotation(&self) {
        self.wake();
        let refused = {
            let mut asked = self.rotation.lock();
            // Who ends after this look takes what was asked.
            (self.state() == State::Off).then(|| asked.take()).flatten()
        };
        self.refuse(refused, TURNED_OFF);
    }

    // ---- what the writer tells ----

    fn note_safe(&self, server: &Server, offset: u64) {
        self.safe.store(offset, Ordering::Release);
        if self.state() == State::On {
            server.gate.advance(gate::Source::AppendOnlyFile, offset);
            server.acks.synced(server, offset);
            self.commits.note_progress();
        }
    }

    /// Called after the write. So a policy that was set before the newest change in the file is the one that counts.
    fn note_written(&self, server: &Server, offset: u64) {
        self.written.fetch_max(offset, Ordering::AcqRel);
        if self.state() == State::On && server.config.appendfsync() != Appendfsync::Always {
            self.relied_on.fetch_max(offset, Ordering::AcqRel);
            server.gate.advance(gate::Source::AppendOnlyFile, offset);
            self.commits.note_progress();
        }
    }

    fn note_len(&self, len: u64) {
        self.len.store(len, Ordering::Relaxed);
    }

    /// Looks how large the parts are before the last. That is told, and nothing else depends on it: an error changes nothing.
    fn note_finished(&self, dir: &AofDir) {
        match dir.finished_len() {
            Ok(len) => self.finished.store(len, Ordering::Relaxed),
            Err(error) => tracing::warn!("The size of the append only file is not known: {error}"),
        }
    }

    fn note_syncing(&self, on: bool) {
        self.syncing.store(on, Ordering::Relaxed);
    }

    fn note_late(&self, server: &Server, on: bool) {
        self.late.store(on, Ordering::Relaxed);
        if on {
            self.delayed_fsync.fetch_add(1, Ordering::Relaxed);
        }
        self.balance(server);
    }

    /// There is no base, and so no file that a restart could load the data from. If there was one before, clients rely on it: their
    /// writes are refused until it is back.
    fn no_base(&self, server: &Server, error: &str) {
        if self.is_owed.load(Ordering::Acquire) && server.config.flag(Param::Appendonly) {
            self.tell_error(server, Some(error));
        }
    }

    fn set_write_error(&self, server: &Server, error: Option<&str>) {
        self.tell_error(server, error);
        server.gate.set_stuck(error.is_some());
    }

    fn tell_error(&self, server: &Server, error: Option<&str>) {
        // As strerror says it, like Redis.
        let plain = |text: &str| text.split(" (os error").next().unwrap_or(text).to_owned();
        *self.write_error.lock() = error.map(plain);
        server.note_aof_error(error.is_some());
    }

    /// Holds writers back while too much waits for the disk.
    pub fn balance(&self, server: &Server) {
        let behind = self.behind(server);
        let on = self.late.load(Ordering::Relaxed)
            || behind > MOST_UNSAFE
            || (behind > MOST_UNSAFE / 2 && server.throttle.is_on());
        server.throttle.set(
            &server.clients,
            Cause::AppendOnlyFile,
            on && self.state() != State::Off,
        );
    }

    // ---- the directory ----

    /// Looks at what is there.
    ///
    /// # Errors
    /// Another server has the directory, or what is there cannot be used.
    fn open_dir(&self, server: &Server) -> Result<AofDir, OpenError> {
        let fs: Arc<dyn Fs> = Arc::clone(&server.saving.fs);
        let name = |param| String::from_utf8_lossy(&server.config.text(param)).into_owned();
        let (dirname, filename) = (name(Param::Appenddirname), name(Param::Appendfilename));
        // `dir` may change while the server runs; the files stay where they are.
        let parent = server.config.dir();
        let mut lock = self.lock.lock();
        // Unit tests have their files in memory.
        if lock.is_none() && !cfg!(test) {
            *lock = lock::DirLock::take(&parent.join(&dirname).join(format!("{filename}.lock")))?;
        }
        let mut dir = AofDir::open(fs, &parent, &dirname, &filename)?;
        dir.set_keep_history(server.config.aof_disable_auto_gc());
        Ok(dir)
    }

    /// Others may use the directory.
    fn release(&self) {
        *self.lock.lock() = None;
    }
}

/// Why the directory is not to be had.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// See there.
    #[error(transparent)]
    Dir(#[from] AofDirError),
    /// See there.
    #[error(transparent)]
    Lock(#[from] lock::LockError),
}

/// The end: everything is written and synced, and the last line says where replicas can go on.
pub fn end(server: &Server) {
    if server.aof.state() == State::Off {
        return;
    }
    tracing::info!("Calling fsync() on the AOF file.");
    let began = Instant::now();
    // A primary's stream may still come; what the last line says must be so.
    let all = server.keyspace.lock(&ShardSet::All);
    if server.aof.state() == State::On {
        *server.aof.last_place.lock() = server.replication.place(server, &all);
    }
    let stopped = server.aof.stop(server);
    drop(all);
    match stopped {
        Ok(()) => tracing::debug!(
            seconds = began.elapsed().as_secs_f64(),
            "the append only file is synced"
        ),
        Err(error) => tracing::warn!(error, "Fail to fsync the AOF file"),
    }
}
