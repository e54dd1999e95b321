//! Inline AOF writes: a worker writes the file instead of waiting for the writer thread. This avoids a round trip to
//! the writer thread, which costs more than a write to a fast disk.
//!
//! A worker writes inline when it is about to sleep and has replies that are waiting for the AOF. It writes the pending
//! log, and syncs the file if `appendfsync` is `always`. One write serves all waiting clients. If a second worker needs
//! the file meanwhile, it waits briefly and usually finds that its data has been written too.
//!
//! A worker cannot serve clients while it waits for the disk, so it leaves the work to the writer thread in these
//! cases:
//!
//! - The disk is slow.
//! - Another thread is syncing, which can stall writes to the same file.
//! - Extra work is needed, such as switching to a new incremental file.
//!
//! Must not know: which clients are waiting, and for what.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_config::Appendfsync;
use parking_lot::{Condvar, Mutex};

use super::writer::Writer;
use super::{Aof, AofState};
use crate::Persistence;

/// If the average sync takes longer than this, workers leave syncing to the writer thread.
///
/// Measured with 50 unpipelined clients on two cores. At 115 µs per sync, inline syncing reached 61k writes/s and the
/// writer thread 48k. At 415 µs, inline syncing reached 34k and the writer thread 39k.
const MAX_INLINE_SYNC_TIME: Duration = Duration::from_micros(300);
/// Measured durations are capped at this value, so that one disk stall distorts the average for only a few syncs.
const MAX_SAMPLE_TIME: Duration = Duration::from_millis(8);
/// Controls how fast the moving average adapts. Each new sample contributes 1/8 of the average.
const AVERAGE_DIVISOR: u32 = 8;
/// Maximum time that a worker waits for another thread's sync.
const WRITER_LOCK_TIMEOUT: Duration = Duration::from_millis(1);
/// Maximum number of bytes that a worker writes to the AOF at once. Larger writes are left to the writer thread.
pub const MAX_INLINE_WRITE_BYTES: u64 = 1 << 20;
/// If the average write (without its sync) takes longer than this, workers leave writing to the writer thread.
const MAX_INLINE_WRITE_TIME: Duration = Duration::from_millis(1);
/// A worker writes the AOF immediately once this many of its clients are waiting for that write. With fewer clients,
/// the worker writes when it becomes idle.
pub const COMMIT_THRESHOLD_CLIENTS: u32 = 64;

/// Moving average of the duration of a disk operation.
#[derive(Clone, Copy, Debug)]
pub struct DiskLatency(Duration);

impl DiskLatency {
    /// Creates the moving average for sync times. It starts high, so syncs count as slow until the writer thread has
    /// measured fast ones.
    pub fn for_syncs() -> Self {
        Self(MAX_INLINE_SYNC_TIME)
    }

    /// Creates the moving average for write times. It starts at zero, so the disk counts as fast until slow writes are
    /// measured.
    pub fn for_writes() -> Self {
        Self(Duration::ZERO)
    }

    /// Adds a measured duration to the average.
    pub fn note(&mut self, took: Duration) {
        self.0 =
            self.0 * (AVERAGE_DIVISOR - 1) / AVERAGE_DIVISOR + took.min(MAX_SAMPLE_TIME) / AVERAGE_DIVISOR;
    }

    /// Returns the average duration.
    pub fn usual(self) -> Duration {
        self.0
    }

    /// Returns `true` if fsync is fast enough for workers to call it directly instead of using the writer thread.
    pub fn is_fast(self) -> bool {
        self.0 < MAX_INLINE_SYNC_TIME
    }
}

/// State shared between the workers and the writer thread.
#[derive(Debug, Default)]
pub struct Commits {
    quick: AtomicBool,
    /// True if writes are slow even without a sync.
    slow_writes: AtomicBool,
    usual_ns: AtomicU64,
    visits: AtomicU64,
    called: AtomicBool,
    /// Wakes the thread in [`Aof::commit_and_wait`].
    progress: Condvar,
    progress_lock: Mutex<()>,
}

impl Commits {
    /// Wakes the threads that are waiting for data to be written to the file.
    pub fn note_progress(&self) {
        let _guard = self.progress_lock.lock();
        self.progress.notify_all();
    }

    /// Stores the average fsync time. As long as fsync is fast, workers call it directly instead of using the writer
    /// thread.
    pub fn set_sync_time(&self, pace: DiskLatency) {
        let usual = u64::try_from(pace.usual().as_nanos()).unwrap_or(u64::MAX);
        self.usual_ns.store(usual, Ordering::Relaxed);
        self.quick.store(pace.is_fast(), Ordering::Release);
    }

    /// Decides from the average write time `pace`, which excludes fsync, whether the disk is slow. If it is, workers
    /// leave all writing to the writer thread.
    pub fn set_write_time(&self, pace: DiskLatency) {
        let is_slow = pace.usual() > MAX_INLINE_WRITE_TIME;
        if self.slow_writes.load(Ordering::Relaxed) != is_slow {
            self.slow_writes.store(is_slow, Ordering::Relaxed);
        }
    }

    /// Returns how many times workers have tried to fsync the AOF directly.
    pub fn visits(&self) -> u64 {
        self.visits.load(Ordering::Acquire)
    }

    /// Returns `true` if a worker has handed work to the writer thread, and clears the flag.
    pub fn take_handoff(&self) -> bool {
        self.called.swap(false, Ordering::AcqRel)
    }
}

impl Aof {
    /// Blocks until all logged changes are in the append-only file, or until `timeout` expires. Returns immediately if
    /// the file cannot be written.
    pub fn commit_and_wait(&self, persistence: &Persistence, timeout: Duration) {
        let offset = persistence.engine.log.last_change_offset();
        let is_behind = || {
            self.stored_offset(persistence)
                .is_some_and(|stored| stored < offset)
        };
        if !is_behind() || self.is_outdated() || persistence.engine.aof_error().is_some() {
            return;
        }
        self.commit(persistence, offset);
        let mut guard = self.commits.progress_lock.lock();
        self.commits
            .progress
            .wait_while_for(&mut guard, |()| is_behind(), timeout);
    }

    /// Returns the average duration of an fsync. Returns zero unless the workers currently sync the AOF on their own
    /// threads.
    pub fn average_sync_time(&self, persistence: &Persistence) -> Duration {
        let always = persistence.engine.config.appendfsync() == Appendfsync::Always;
        match always && self.commits.quick.load(Ordering::Acquire) {
            true => Duration::from_nanos(self.commits.usual_ns.load(Ordering::Relaxed)),
            false => Duration::ZERO,
        }
    }

    /// Brings the AOF up to the log offset `offset`. A worker calls this when its replies are waiting for that offset.
    /// The write and any required sync either happen in this call or are left to the writer thread.
    pub fn commit(&self, persistence: &Persistence, offset: u64) {
        let in_place = match persistence.engine.config.appendfsync() {
            // Leave slow syncs to the writer thread. There is no need to wake that thread here, because every batch of
            // commands already does so.
            Appendfsync::Always if !self.commits.quick.load(Ordering::Acquire) => return,
            Appendfsync::Always => true,
            Appendfsync::EverySecond | Appendfsync::No => {
                !self.is_syncing() && !self.commits.slow_writes.load(Ordering::Relaxed)
            }
        };
        if self.state() != AofState::On || self.open_to(persistence) >= offset {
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
                let writer = writer.try_lock_for(WRITER_LOCK_TIMEOUT);
                writer.is_some_and(|mut writer| writer.commit(offset))
            });
        if !done {
            self.commits.called.store(true, Ordering::Release);
            thread.unpark();
        }
    }
}

impl Writer {
    /// Writes the new part of the log to the AOF, and syncs the file if `appendfsync` requires it. Returns `false` if
    /// this work must be left to the writer thread.
    fn commit(&mut self, offset: u64) -> bool {
        let aof = &self.persistence.aof;
        if aof.open_to(&self.persistence) >= offset {
            return true;
        }
        let is_simple = self.retry_state.is_none() && self.ending.is_none() && self.syncing.is_none();
        if !is_simple || self.file.is_none() {
            return false;
        }
        // Read all the way to the end of the log, so that the chunk never ends in the middle of a record.
        let Ok(chunk) = self.reader.read_changes(self.written.offset, usize::MAX) else {
            return false;
        };
        // Read the log first, and only then check for a pending switch to a new incremental file. In the opposite
        // order, a switch could be requested between the two steps, and commands for the new file would go to the old
        // file.
        if chunk.end - self.written.offset > MAX_INLINE_WRITE_BYTES || aof.rotates.load(Ordering::Acquire) {
            return false;
        }
        let written = self.write_chunk(&chunk.pieces, chunk.end);
        let done = written.and_then(|()| match self.policy() {
            Appendfsync::Always => self.sync_now(),
            Appendfsync::No => {
                self.leave_unsynced();
                Ok(())
            }
            // The writer thread handles the sync, once a second.
            Appendfsync::EverySecond => Ok(()),
        });
        match done {
            Ok(()) => {
                let aof = &self.persistence.aof;
                aof.note_len(self.written.len);
                aof.balance(&self.persistence);
                aof.open_to(&self.persistence) >= offset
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
    fn sync_average_detects_fast_disk_and_recovers_after_a_spike() {
        let mut pace = DiskLatency::for_syncs();
        assert!(!pace.is_fast(), "nothing is known");
        pace.note(MAX_INLINE_SYNC_TIME / 5);
        assert!(pace.is_fast());
        pace.note(Duration::from_secs(5));
        assert!(!pace.is_fast());
        let quick_again = (1..100).find(|_| {
            pace.note(MAX_INLINE_SYNC_TIME / 5);
            pace.is_fast()
        });
        assert!(quick_again.is_some_and(|syncs| syncs < 25), "{quick_again:?}");
        for _ in 0..100 {
            pace.note(MAX_INLINE_SYNC_TIME * 2);
        }
        assert!(!pace.is_fast());
    }
}
