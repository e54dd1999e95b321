//! Writing in place: a worker that is about to sleep while replies of its clients wait at the gate writes what the log has,
//! and syncs it if `appendfsync` is `always`. One write serves all clients that wait. Another worker that comes meanwhile waits
//! for a moment, and mostly finds that its part has been written, too. This saves the way to the writer's thread and back,
//! which costs more than a quick disk.
//!
//! A worker that waits for the disk serves nobody. So the writer's thread does the work if the disk is slow, if a sync is
//! under way on another thread (it can hold up writes to the same file), and if there is more to do than a write and a sync.
//!
//! Must not know: who waits, and for what.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::writer::Writer;
use super::{Aof, State};
use crate::config::Appendfsync;
use crate::server::Server;

/// Syncs that take longer than this on the average are left to the thread. Of 50 clients without pipeline on two cores, in
/// thousand writes a second, in place and by the thread: 61 and 48 with syncs of 115 us, 34 and 39 with 415 us.
const QUICK: Duration = Duration::from_micros(300);
/// A single sync counts as this at most: after a hiccup of the disk its usual time shows again within some syncs.
const WORST: Duration = Duration::from_millis(8);
/// So much of the average is the last sync: one part in eight.
const WEIGHT: u32 = 8;
/// For so long whoever comes waits for the one who syncs.
const PATIENCE: Duration = Duration::from_millis(1);
/// More bytes than this are left to the thread.
pub const MOST: u64 = 1 << 20;
/// Writes without a sync that take longer than this on the average are left to the thread.
const QUICK_WRITE: Duration = Duration::from_millis(1);
/// Number of waiting clients from which on a worker writes the log without waiting until it has nothing else to do.
pub const CROWD: u32 = 64;

/// How long an operation of the disk takes, on the average of the last ones.
#[derive(Clone, Copy, Debug)]
pub struct Pace(Duration);

impl Pace {
    /// Of syncs. Nothing is known: the thread finds out.
    pub fn of_syncs() -> Self {
        Self(QUICK)
    }

    /// Of writes. They are quick until one is slow.
    pub fn of_writes() -> Self {
        Self(Duration::ZERO)
    }

    /// The operation has taken this.
    pub fn note(&mut self, took: Duration) {
        self.0 = self.0 * (WEIGHT - 1) / WEIGHT + took.min(WORST) / WEIGHT;
    }

    /// The average.
    pub fn usual(self) -> Duration {
        self.0
    }

    /// Whether a worker may sync by itself.
    pub fn is_quick(self) -> bool {
        self.0 < QUICK
    }
}

/// What workers and the writer's thread know of each other.
#[derive(Debug, Default)]
pub struct Commits {
    quick: AtomicBool,
    /// Writes without a sync are slow.
    slow_writes: AtomicBool,
    usual_ns: AtomicU64,
    visits: AtomicU64,
    called: AtomicBool,
    /// Wakes the thread in [`Aof::commit_and_wait`].
    progress: Condvar,
    progress_lock: Mutex<()>,
}

impl Commits {
    /// Announces that the file has more of the log.
    pub fn note_progress(&self) {
        let _guard = self.progress_lock.lock();
        self.progress.notify_all();
    }

    /// How long syncs take. Workers may sync by themselves while that is not long.
    pub fn set_pace(&self, pace: Pace) {
        let usual = u64::try_from(pace.usual().as_nanos()).unwrap_or(u64::MAX);
        self.usual_ns.store(usual, Ordering::Relaxed);
        self.quick.store(pace.is_quick(), Ordering::Release);
    }

    /// How long writes without a sync take. Workers may write by themselves while that is not long.
    pub fn set_write_pace(&self, pace: Pace) {
        let is_slow = pace.usual() > QUICK_WRITE;
        if self.slow_writes.load(Ordering::Relaxed) != is_slow {
            self.slow_writes.store(is_slow, Ordering::Relaxed);
        }
    }

    /// How often workers came to sync.
    pub fn visits(&self) -> u64 {
        self.visits.load(Ordering::Acquire)
    }

    /// Whether a worker has left something to the thread.
    pub fn take_call(&self) -> bool {
        self.called.swap(false, Ordering::AcqRel)
    }
}

impl Aof {
    /// Blocks until the file has all changes in the log, for `timeout` at most. Returns at once if the file cannot be written.
    pub fn commit_and_wait(&self, server: &Server, timeout: Duration) {
        let offset = server.log.changed_to();
        let is_behind = || self.stored_to(server).is_some_and(|stored| stored < offset);
        if !is_behind() || self.is_outdated() || self.write_error().is_some() {
            return;
        }
        self.commit(server, offset);
        let mut guard = self.commits.progress_lock.lock();
        self.commits
            .progress
            .wait_while_for(&mut guard, |()| is_behind(), timeout);
    }

    /// How long a sync takes, on the average; zero while workers do not sync by themselves.
    pub fn usual_sync(&self, server: &Server) -> Duration {
        let always = server.config.appendfsync() == Appendfsync::Always;
        match always && self.commits.quick.load(Ordering::Acquire) {
            true => Duration::from_nanos(self.commits.usual_ns.load(Ordering::Relaxed)),
            false => Duration::ZERO,
        }
    }

    /// Clients of this thread wait until the gate is open for `offset`: writes what the log has, and syncs it if they wait for
    /// that, or leaves it to the writer's thread.
    pub fn commit(&self, server: &Server, offset: u64) {
        let in_place = match server.config.appendfsync() {
            // The thread is woken by each batch of commands while syncs are slow.
            Appendfsync::Always if !self.commits.quick.load(Ordering::Acquire) => return,
            Appendfsync::Always => true,
            Appendfsync::EverySecond | Appendfsync::No => {
                !self.is_syncing() && !self.commits.slow_writes.load(Ordering::Relaxed)
            }
        };
        if self.state() != State::On || self.open_to(server) >= offset {
            return;
        }
        let Some((writer, thread)) = self.running.lock().as_ref().map(|running| {
            let thread = running.thread.thread().clone();
            (running.writer.clone(), thread)
        }) else {
            return;
        };
        self.commits.visits.fetch_add(1, Ordering::AcqRel);
        let done = in_place
            && writer.upgrade().is_some_and(|writer: Arc<_>| {
                let writer = writer.try_lock_for(PATIENCE);
                writer.is_some_and(|mut writer| writer.commit(offset))
            });
        if !done {
            self.commits.called.store(true, Ordering::Release);
            thread.unpark();
        }
    }
}

impl Writer {
    /// Writes what there is, and syncs it if the policy says so. Returns `false` if that is left to the thread.
    fn commit(&mut self, offset: u64) -> bool {
        let aof = &self.server.aof;
        if aof.open_to(&self.server) >= offset {
            return true;
        }
        let is_simple = self.trouble.is_none() && self.ending.is_none() && self.syncing.is_none();
        if !is_simple || self.file.is_none() {
            return false;
        }
        // To the log's end: a place between two records.
        let Ok(chunk) = self.reader.read_changes(self.written.offset, usize::MAX) else {
            return false;
        };
        // As the thread does: who has read what is behind a rotation's place sees the rotation.
        if chunk.end - self.written.offset > MOST || aof.rotates.load(Ordering::Acquire) {
            return false;
        }
        let written = self.write_chunk(&chunk.pieces, chunk.end);
        let done = written.and_then(|()| match self.policy() {
            Appendfsync::Always => self.sync_now(),
            Appendfsync::No => {
                self.leave_unsynced();
                Ok(())
            }
            // The thread does that, once a second.
            Appendfsync::EverySecond => Ok(()),
        });
        match done {
            Ok(()) => {
                let aof = &self.server.aof;
                aof.note_len(self.written.len);
                aof.balance(&self.server);
                aof.open_to(&self.server) >= offset
            }
            Err(failure) => {
                self.fail(&failure);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_quick_when_its_syncs_are_and_again_soon_after_a_hiccup() {
        let mut pace = Pace::of_syncs();
        assert!(!pace.is_quick(), "nothing is known");
        pace.note(QUICK / 5);
        assert!(pace.is_quick());
        pace.note(Duration::from_secs(5));
        assert!(!pace.is_quick());
        let quick_again = (1..100).find(|_| {
            pace.note(QUICK / 5);
            pace.is_quick()
        });
        assert!(quick_again.is_some_and(|syncs| syncs < 25), "{quick_again:?}");
        for _ in 0..100 {
            pace.note(QUICK * 2);
        }
        assert!(!pace.is_quick());
    }
}
