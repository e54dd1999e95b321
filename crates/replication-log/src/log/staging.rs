//! Lets threads append in parallel ([ADR 0063](../../../../docs/internals/adr/0063-parallel-log-appends.md)).
//!
//! ```text
//!                        merged                 end
//!                          v                     v
//!   blocks   ..............|
//!   buffer of writer A     |aaa|  |aaaaaa|
//!   buffer of writer B         |bb|      |bbbbbbb|
//! ```
//!
//! A writer locks its own buffer, reserves offsets with one atomic addition, and copies its record into the buffer. A
//! thread that needs the bytes locks the log and *merges* the buffers into the blocks. It finds every reserved byte,
//! because a writer unlocks its buffer only after the copy.
//!
//! A buffer accepts records only while it is *open*, and only for the database that the log has selected. Any other
//! change to the log closes all buffers first, and therefore has the end of the log to itself.
//!
//! The lock order is: the log, then one buffer.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::{BLOCK, LogRecord, Padded, ReplicationLog};

/// Records of at least this size go directly into the blocks, in bytes. A second copy would cost more than the lock.
const MIN_UNSTAGED_BYTES: usize = BLOCK;
/// A writer whose buffer holds this many bytes merges the buffers, unless another thread has locked the log.
const MERGE_THRESHOLD_BYTES: usize = BLOCK;
/// A writer whose buffer holds this many bytes waits for the log's lock. This limits the size of the buffer.
const MAX_STAGED_BYTES: usize = 4 * BLOCK;

/// One thread's handle for appending. Writers share no lock while they use the same database.
#[derive(Debug)]
pub struct LogWriter {
    log: Arc<ReplicationLog>,
    buffer: Arc<Padded<Mutex<Buffer>>>,
}

#[derive(Debug, Default)]
struct Buffer {
    /// The database that the log has selected, or `None` if the buffer is closed. Changes only while the log is locked.
    open_for: Option<u32>,
    records: Records,
}

/// Records of one writer, in the order of their offsets.
#[derive(Debug, Default)]
struct Records {
    bytes: Vec<u8>,
    /// The log offsets of `bytes`. Adjacent records form one run.
    runs: Vec<Range<u64>>,
    merged_bytes: usize,
    merged_runs: usize,
}

/// The part of the log that is not in its blocks yet. The log's lock protects it.
#[derive(Debug, Default)]
pub(super) struct Staging {
    open: Vec<Arc<Padded<Mutex<Buffer>>>>,
    /// Records that were taken from the buffers, each with the offset of its next run. Some may remain after a merge,
    /// because they follow a record that was added to another buffer during that merge.
    taken: Vec<(u64, Records)>,
    /// Empty records that keep their memory. There are at most two for each buffer that was open at the same time.
    spare: Vec<Records>,
}

impl LogWriter {
    /// Creates a writer. It allocates its buffer when it is first used.
    pub fn new(log: Arc<ReplicationLog>) -> Self {
        Self {
            log,
            buffer: Arc::default(),
        }
    }

    /// Appends like [`ReplicationLog::append`]. Returns the offset just past the record.
    pub fn append(&mut self, record: LogRecord<'_>) -> u64 {
        if !(1..MIN_UNSTAGED_BYTES).contains(&record.commands.len()) {
            return self.log.append(record);
        }
        let mut buffer = self.buffer.lock();
        if buffer.open_for != Some(record.db) {
            drop(buffer);
            return self.append_and_open(record);
        }
        let end = self.stage(&mut buffer, record.commands);
        let staged_bytes = buffer.records.bytes.len();
        drop(buffer);
        if staged_bytes >= MERGE_THRESHOLD_BYTES {
            self.merge(staged_bytes);
        }
        end
    }

    /// Appends like [`ReplicationLog::append_block`]. Returns the offset just past the commands.
    pub fn append_block(&mut self, first_db: u32, last_db: u32, commands: &[u8]) -> u64 {
        if first_db == last_db {
            self.append(LogRecord {
                db: first_db,
                commands,
            })
        } else {
            self.log.append_block(first_db, last_db, commands)
        }
    }

    /// Opens the buffer and appends to it, if the log has selected the record's database. Otherwise appends a SELECT and
    /// the record directly. The buffer then stays closed, because the next record may be for another database again.
    #[cold]
    fn append_and_open(&mut self, record: LogRecord<'_>) -> u64 {
        let mut inner = self.log.inner.lock();
        if inner.selected != Some(record.db) {
            return self.log.write_locked(&mut inner, |inner| {
                inner.select(record.db);
                inner.write(record.commands);
            });
        }
        inner.staging.open.push(Arc::clone(&self.buffer));
        let mut buffer = self.buffer.lock();
        buffer.open_for = Some(record.db);
        self.stage(&mut buffer, record.commands)
    }

    #[inline]
    fn stage(&self, buffer: &mut Buffer, commands: &[u8]) -> u64 {
        let len = commands.len() as u64;
        let start = self.log.end.fetch_add(len, Ordering::AcqRel);
        buffer.records.push(start, commands);
        start + len
    }

    #[cold]
    fn merge(&self, staged_bytes: usize) {
        let inner = match staged_bytes {
            ..MAX_STAGED_BYTES => self.log.inner.try_lock(),
            _ => Some(self.log.inner.lock()),
        };
        if let Some(mut inner) = inner {
            self.log.merge_and_trim(&mut inner);
        }
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        let is_open = self.buffer.lock().open_for.is_some();
        if is_open {
            self.log.write(|_| {});
        }
    }
}

impl Records {
    #[inline]
    fn push(&mut self, start: u64, bytes: &[u8]) {
        let end = start + bytes.len() as u64;
        self.bytes.extend_from_slice(bytes);
        match self.runs.last_mut() {
            Some(run) if run.end == start => run.end = end,
            Some(_) | None => self.runs.push(start..end),
        }
    }

    /// Returns the bytes of the next run, and counts them as merged.
    fn take_run(&mut self) -> &[u8] {
        let (run, from) = (&self.runs[self.merged_runs], self.merged_bytes);
        self.merged_bytes += (run.end - run.start) as usize;
        self.merged_runs += 1;
        &self.bytes[from..self.merged_bytes]
    }

    fn next_offset(&self) -> Option<u64> {
        self.runs.get(self.merged_runs).map(|run| run.start)
    }

    fn cleared(mut self) -> Self {
        self.bytes.clear();
        self.runs.clear();
        // A buffer grows beyond this size only while the log is busy.
        self.bytes.shrink_to(MERGE_THRESHOLD_BYTES + MIN_UNSTAGED_BYTES);
        (self.merged_bytes, self.merged_runs) = (0, 0);
        self
    }
}

impl Staging {
    /// Takes the records out of all open buffers. If `close` is set, no writer can reserve offsets afterwards.
    pub(super) fn collect(&mut self, close: bool) {
        for buffer in &self.open {
            let mut buffer = buffer.lock();
            if close {
                buffer.open_for = None;
            }
            if let Some(offset) = buffer.records.next_offset() {
                let empty = self.spare.pop().unwrap_or_default();
                let records = std::mem::replace(&mut buffer.records, empty);
                self.taken.push((offset, records));
            }
        }
        if close {
            self.open.clear();
        }
    }

    /// Passes the collected bytes to `write` in the order of their offsets, from `offset` to the first gap.
    pub(super) fn drain(&mut self, mut offset: u64, mut write: impl FnMut(&[u8])) {
        while let Some(at) = self.taken.iter().position(|(next, _)| *next == offset) {
            let (next, records) = &mut self.taken[at];
            let bytes = records.take_run();
            offset += bytes.len() as u64;
            write(bytes);
            match records.next_offset() {
                Some(offset) => *next = offset,
                None => self.spare.push(self.taken.swap_remove(at).1.cleared()),
            }
        }
    }
}
