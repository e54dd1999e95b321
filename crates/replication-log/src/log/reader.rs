//! Log readers. Each reader has a position, and the log retains all data after that position.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use bytes::Bytes;

use super::ReplicationLog;

/// The error that a reader gets after the log was reset. The log is reset when a full synchronization replaces the
/// data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the replication log was reset")]
pub struct OffsetGone;

/// The result of a read: consecutive slices that share the log's memory.
#[derive(Clone, Debug, Default)]
pub struct LogChunk {
    /// The bytes that were read. Control commands such as PING may have been skipped, so there can be fewer bytes than
    /// the offsets suggest.
    pub pieces: Vec<Bytes>,
    /// Offset just past the chunk.
    pub end: u64,
}

/// A cursor into the log. The log retains all data after the cursor, without any limit. The code that owns the reader
/// must therefore monitor its lag with [`Self::behind`].
#[derive(Debug)]
pub struct LogReader {
    log: Arc<ReplicationLog>,
    place: Arc<AtomicU64>,
    generation: u64,
}

impl LogReader {
    pub(super) fn new(log: Arc<ReplicationLog>, place: Arc<AtomicU64>, generation: u64) -> Self {
        Self {
            log,
            place,
            generation,
        }
    }

    /// Returns the offset of the next byte to read.
    pub fn place(&self) -> u64 {
        self.place.load(Ordering::Acquire)
    }

    /// Returns the number of bytes between the reader's position and the end of the log.
    pub fn behind(&self) -> u64 {
        self.log.end_offset().saturating_sub(self.place())
    }

    /// Returns up to `max` bytes from the current position. The chunk is empty if the reader is at the end of the log.
    /// Reading does not move the position: use [`Self::advance_to`] for that.
    ///
    /// # Errors
    /// Returns [`OffsetGone`] if the log was reset.
    pub fn read(&self, max: usize) -> Result<LogChunk, OffsetGone> {
        let place = self.place();
        self.read_from(place, max)
    }

    /// Returns up to `max` bytes starting at `offset`, without moving the reader. `offset` may be ahead of the reader's
    /// position. The caller can therefore read ahead, and move the reader only when it has safely stored the data. The
    /// log retains that data until the reader moves past it.
    ///
    /// # Errors
    /// Returns [`OffsetGone`] if the log was reset.
    pub fn read_from(&self, offset: u64, max: usize) -> Result<LogChunk, OffsetGone> {
        let mut inner = self.log.inner.lock();
        if inner.generation != self.generation {
            return Err(OffsetGone);
        }
        self.log.merge_and_trim(&mut inner);
        debug_assert!(offset >= self.place() && offset <= inner.end());
        let pieces = inner.pieces(offset, max);
        let end = offset + pieces.iter().map(|p| p.len() as u64).sum::<u64>();
        Ok(LogChunk { pieces, end })
    }

    /// Reads like [`Self::read_from`], but skips control commands that change no data.
    ///
    /// # Errors
    /// Returns [`OffsetGone`] if the log was reset.
    pub fn read_changes(&self, offset: u64, max: usize) -> Result<LogChunk, OffsetGone> {
        let mut chunk = self.read_from(offset, max)?;
        let control_ranges: Vec<Range<u64>> = {
            let inner = self.log.inner.lock();
            let from = inner
                .control_ranges
                .partition_point(|control| control.end <= offset);
            let control_ranges = inner.control_ranges.range(from..);
            control_ranges
                .take_while(|control| control.start < chunk.end)
                .cloned()
                .collect()
        };
        if !control_ranges.is_empty() {
            chunk.pieces = without(&chunk.pieces, offset, &control_ranges);
        }
        Ok(chunk)
    }

    /// Advances the position to `offset`, releasing the data before it.
    pub fn advance_to(&mut self, offset: u64) {
        self.place.fetch_max(offset, Ordering::AcqRel);
        if self.log.holding.load(Ordering::Relaxed) {
            let mut inner = self.log.inner.lock();
            self.log.trim(&mut inner);
        }
    }

    /// Arranges for `waker` to be woken when the log grows past `offset`. Returns `true` if the caller must not wait,
    /// because the log is already past `offset` or has been reset.
    pub fn register(&self, offset: u64, waker: &Waker) -> bool {
        self.log.register(offset, waker)
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        let mut inner = self.log.inner.lock();
        inner.readers.retain(|r| !Arc::ptr_eq(r, &self.place));
        self.log.trim(&mut inner);
    }
}

/// Removes control commands from data that was read from the log. `pieces` is the data, which starts at log offset
/// `offset`. `control_ranges` lists the offset ranges to remove, and must be sorted.
fn without(pieces: &[Bytes], offset: u64, control_ranges: &[Range<u64>]) -> Vec<Bytes> {
    let mut kept = Vec::new();
    let mut at = offset;
    for piece in pieces {
        let end = at + piece.len() as u64;
        let mut from = at;
        for control in control_ranges.iter().filter(|a| a.start < end && a.end > at) {
            let start = control.start.max(from);
            if start > from {
                kept.push(piece.slice((from - at) as usize..(start - at) as usize));
            }
            from = from.max(control.end.min(end));
        }
        if from < end {
            kept.push(piece.slice((from - at) as usize..));
        }
        at = end;
    }
    kept
}
