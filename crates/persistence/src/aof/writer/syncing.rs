//! Implements `appendfsync`: when the incremental file is synced, and which data then counts as safe.
//!
//! Must not know: what is written.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_config::Appendfsync;

use super::{MAX_IDLE_SLEEP, Message, WriteFailure, Writer};
use crate::aof::AofPosition;
use crate::aof::sync::Done;

/// Interval between syncs under `everysec`.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Amount of unsynced data that triggers an early sync under `everysec`, in bytes.
const EARLY_SYNC_BYTES: u64 = 16 << 20;
/// A sync that takes longer than this is logged and counted in `aof_delayed_fsync`.
const LATE_SYNC_THRESHOLD: Duration = Duration::from_secs(2);

impl Writer {
    pub(in crate::aof) fn policy(&self) -> Appendfsync {
        let config = &self.persistence.engine.config;
        // If configured, skip syncs while a snapshot is using the disk.
        if config.no_appendfsync_on_rewrite() && self.persistence.snapshots.running().is_some() {
            return Appendfsync::No;
        }
        config.appendfsync()
    }

    /// Syncs if a sync is due. Returns how long to sleep.
    pub(super) fn sync_if_due(&mut self) -> Result<Duration, WriteFailure> {
        match self.policy() {
            Appendfsync::No => {
                if self.syncing.is_none() {
                    self.leave_unsynced();
                }
                Ok(MAX_IDLE_SLEEP)
            }
            Appendfsync::Always => {
                if self.written != self.safe || self.is_unsynced {
                    self.sync_now()?;
                }
                Ok(MAX_IDLE_SLEEP)
            }
            Appendfsync::EverySecond => self.sync_each_second(),
        }
    }

    /// Releases the written data from the log without syncing it, for `appendfsync no`.
    pub(in crate::aof) fn leave_unsynced(&mut self) {
        self.is_unsynced |= self.written.len != self.safe.len;
        self.make_safe(self.written);
    }

    fn sync_each_second(&mut self) -> Result<Duration, WriteFailure> {
        if let Some((since, counted)) = &mut self.syncing {
            let left = LATE_SYNC_THRESHOLD.saturating_sub(since.elapsed());
            if left.is_zero() && !*counted {
                *counted = true;
                self.persistence.aof.delayed_fsync.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(
                    "Asynchronous AOF fsync is taking too long (disk is busy?). Until it is done, a power failure can \
                     lose more than two seconds of writes."
                );
            }
            return Ok(if left.is_zero() { MAX_IDLE_SLEEP } else { left });
        }
        if self.written == self.safe && !self.is_unsynced {
            return Ok(MAX_IDLE_SLEEP);
        }
        let left = SYNC_INTERVAL.saturating_sub(self.last_sync.elapsed());
        if !left.is_zero() && self.written.offset - self.safe.offset < EARLY_SYNC_BYTES {
            return Ok(left);
        }
        let file = self
            .file
            .as_mut()
            .ok_or_else(|| io::Error::other("the incremental file is closed after an error"))?;
        // Sync and trim any preallocated space before the background fsync starts. If a write to that space has failed,
        // this call reports the error.
        file.trim_preallocation()?;
        self.syncer.begin(file, self.written)?;
        self.syncing = Some((Instant::now(), false));
        self.persistence.aof.note_syncing(true);
        self.last_sync = Instant::now();
        Ok(SYNC_INTERVAL)
    }

    /// Handles the result of a background sync.
    pub(super) fn synced(&mut self, done: Done) {
        if self.syncing.take().is_some() {
            self.persistence.aof.note_syncing(false);
        }
        match self.syncer.take_result(done) {
            Some((place, Ok(()))) => {
                self.is_unsynced = false;
                self.make_safe(place);
            }
            Some((_, Err(error))) => self.fail(&WriteFailure::Io(error)),
            None => {} // the result is for a previous incremental file
        }
    }

    pub(in crate::aof) fn sync_now(&mut self) -> Result<(), WriteFailure> {
        self.wait_for_syncer();
        let began = Instant::now();
        self.file()?.sync()?;
        self.last_sync = Instant::now();
        self.pace.note(self.last_sync - began);
        self.persistence.aof.commits.set_sync_time(self.pace);
        self.is_unsynced = false;
        self.make_safe(self.written);
        Ok(())
    }

    /// Waits until the sync thread is idle.
    pub(super) fn wait_for_syncer(&mut self) {
        while self.syncing.is_some() {
            match self.inbox.recv() {
                Ok(Message::Synced(done)) => self.synced(done),
                Ok(Message::Wake) => {}
                Ok(Message::Sync(reply)) => {
                    let _asker_left = reply.send(Err("the disk is busy".into()));
                }
                Ok(Message::End(reply)) => self.ending = Some(reply),
                Err(_) => return,
            }
        }
    }

    pub(in crate::aof) fn make_safe(&mut self, place: AofPosition) {
        // Ignore this fsync if the writer closed the file because of an I/O error. After such an error, the data may
        // not be on disk even if fsync succeeds.
        if self.file.is_none() || place.offset < self.safe.offset {
            return;
        }
        self.safe = place;
        self.reader.advance_to(place.offset);
        self.persistence.aof.note_safe(&self.persistence, place.offset);
        if !self.is_unsynced {
            self.persistence.aof.note_synced(&self.persistence, place.offset);
        }
    }
}
