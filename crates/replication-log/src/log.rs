//! The log buffer. It stores the most recent bytes in blocks, and tracks the end offset and the readers.
//!
//! ```text
//!        first                            end
//!          v                               v
//!   gone | block | block | block | tail....|
//!                   ^                  ^
//!                 a reader           another
//! ```
//!
//! Writers append while holding the stripe locks of the changed keys, so the log order matches the order of changes to
//! each key. A worker appends through its [`LogWriter`], which does not take the log's lock for most commands. The
//! `append` methods of the log itself take it.
//!
//! All readers share the same blocks, so memory use depends only on the slowest reader. The newest `keep` bytes
//! (`repl-backlog-size`) are retained even if no reader needs them. The log also retains all unread data, without any
//! limit. The code that owns a reader must therefore limit that reader's lag. A [`GrowthWatcher`] can start
//! those checks as the log grows.
//!
//! Appending does not wake readers. The writer calls [`ReplicationLog::notify`] after each batch of commands.
//!
//! A server that has never had an AOF or a replica does not need the log. See [`ReplicationLog::try_skip`].

mod reader;
mod skipping;
mod staging;
#[cfg(test)]
mod tests;
mod unapplied;

use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::task::Waker;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

pub use reader::{LogChunk, LogReader, OffsetGone};
pub use staging::LogWriter;
pub use unapplied::{UnappliedPause, UnappliedWriter};

/// A group of commands for one database, appended together.
#[derive(Clone, Copy, Debug)]
pub struct LogRecord<'a> {
    /// Database that the commands are meant for.
    pub db: u32,
    /// Encoded commands.
    pub commands: &'a [u8],
}

/// The offsets and size of the retained part of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Offset of the oldest byte that is kept.
    pub first: u64,
    /// Offset just past the newest byte.
    pub end: u64,
    /// Backlog size: the number of bytes kept for future readers.
    pub keep: usize,
    /// Bytes kept beyond the backlog size because a reader has not read them.
    pub held: u64,
}

impl Extent {
    /// Returns the total number of bytes retained.
    pub fn stored(&self) -> u64 {
        self.end - self.first
    }
}

/// Observes the size of the log. The log calls it whenever an append completes a block, and when it drops old blocks.
pub trait GrowthWatcher: std::fmt::Debug + Send + Sync {
    /// Receives [`Extent::end`] and [`Extent::held`]. The log is locked, so this must not block or use the log.
    fn note_size(&self, end: u64, held_bytes: u64);
}

/// Size of a block of the log, in bytes. The size is small so that a log without readers fits in the CPU cache.
const BLOCK: usize = 16 << 10;
/// Size threshold for large appends, in bytes. Data of at least this size is copied into its own block before the log
/// is locked.
const MIN_OWN_BLOCK_BYTES: usize = 64 << 10;

/// The in-memory replication log, shared by all writers and readers.
///
/// Every command reads some of the fields. The fields that change often are therefore padded.
#[derive(Debug)]
pub struct ReplicationLog {
    inner: Padded<Mutex<LogBlocks>>,
    /// True once [`Self::start_recording`] has been called. Written only while `inner` is locked.
    is_recording: AtomicBool,
    /// True if the log is not recording yet and has already discarded at least one write. This flag changes only while
    /// `inner` is locked.
    is_skipping: AtomicBool,
    /// Offset just past the last reserved byte. The blocks may end earlier. See [`staging`].
    end: Padded<AtomicU64>,
    /// The last range of offsets that changed no data is `changed..unchanged_to`. All later bytes are changes.
    changed: AtomicU64,
    unchanged_to: AtomicU64,
    /// Copies of the values in [`Extent`], for threads that do not lock the log.
    first: Padded<AtomicU64>,
    held: Padded<AtomicU64>,
    keep: AtomicUsize,
    /// True if the log retains blocks beyond the backlog size because a reader still needs them.
    holding: Padded<AtomicBool>,
    /// True if a reader is waiting to be woken.
    asleep: Padded<AtomicBool>,
    sleepers: Padded<Mutex<Vec<Waker>>>,
    unapplied: Padded<unapplied::Unapplied>,
}

/// A value that shares its cache lines with no other.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Padded<T>(T);

impl<T> Deref for Padded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

#[derive(Debug)]
struct Block {
    at: u64,
    bytes: Bytes,
}

#[derive(Debug, Default)]
struct LogBlocks {
    /// Full blocks, oldest first, without gaps.
    blocks: VecDeque<Block>,
    /// Bytes written after the last full block.
    tail: BytesMut,
    tail_at: u64,
    staging: staging::Staging,
    keep: usize,
    selected: Option<u32>,
    /// The database that is selected after the last command in the log. `None` unless the log is a copy of another
    /// server's replication stream.
    mirrored: Option<u32>,
    /// Changes of the selected database, as (offset, new database). The database is `None` if it is unknown.
    selections: VecDeque<(u64, Option<u32>)>,
    /// Offset ranges of control commands, such as PING, that change no data. See [`ReplicationLog::append_control`].
    control_ranges: VecDeque<Range<u64>>,
    /// Each reader's position.
    readers: Vec<Arc<AtomicU64>>,
    /// Number of times the log has been reset. A reset invalidates all existing readers.
    generation: u64,
    watcher: Option<Arc<dyn GrowthWatcher>>,
}

impl ReplicationLog {
    /// Creates an empty log. The log retains its newest `keep` bytes, and may exceed that size by one block. A `keep`
    /// below 16 KiB is treated as 16 KiB, the minimum of `repl-backlog-size`.
    pub fn new(keep: usize) -> Self {
        let keep = keep.max(BLOCK);
        Self {
            inner: Padded(Mutex::new(LogBlocks {
                keep,
                ..LogBlocks::default()
            })),
            is_recording: AtomicBool::new(false),
            is_skipping: AtomicBool::new(false),
            end: Padded::default(),
            changed: AtomicU64::new(0),
            unchanged_to: AtomicU64::new(0),
            first: Padded::default(),
            held: Padded::default(),

            keep: AtomicUsize::new(keep),
            holding: Padded::default(),
            asleep: Padded::default(),
            sleepers: Padded::default(),
            unapplied: Padded::default(),
        }
    }

    /// Sets the only watcher of the log's size.
    pub fn set_watcher(&self, watcher: Arc<dyn GrowthWatcher>) {
        self.inner.lock().watcher = Some(watcher);
    }

    /// Appends commands, preceded by a SELECT if the database has changed. Returns the new end offset.
    pub fn append(&self, record: LogRecord<'_>) -> u64 {
        self.append_between(|inner| inner.select(record.db), record.commands, |_| {})
    }

    /// Appends a sequence of commands that contains its own SELECT commands. `first_db` is the database selected at the
    /// start of the sequence, and `last_db` is the database selected at its end. Returns the new end offset.
    pub fn append_block(&self, first_db: u32, last_db: u32, commands: &[u8]) -> u64 {
        self.append_between(
            |inner| inner.select(first_db),
            commands,
            |inner| {
                inner.selected = Some(last_db);
                inner.note_selection(Some(last_db));
            },
        )
    }

    /// Appends complete commands from another server's log verbatim. `db` is the database selected after these
    /// commands. Returns the new end offset.
    pub fn append_mirrored(&self, db: u32, bytes: &[u8]) -> u64 {
        self.append_between(
            |_| {},
            bytes,
            |inner| {
                inner.selected = None;
                inner.mirrored = Some(db);
                inner.note_selection(Some(db));
            },
        )
    }

    /// Appends complete commands that are part of the stream but change no data (PING, REPLCONF GETACK). Readers may
    /// skip them. Returns the new end offset.
    pub fn append_control(&self, commands: &[u8]) -> u64 {
        self.append_between(
            |_| {},
            commands,
            |inner| {
                let end = inner.end();
                let start = end - commands.len() as u64;
                match inner.control_ranges.back_mut() {
                    Some(last) if last.end == start => last.end = end,
                    Some(_) | None => inner.control_ranges.push_back(start..end),
                }
            },
        )
    }

    /// Forces a SELECT before the next record, and returns the end offset. Call this when a new file or a replica's
    /// stream starts at the current end of the log.
    pub fn force_select(&self) -> u64 {
        self.cut().0
    }

    /// Prepares the log for a new AOF file or replica, which will start reading at the current end of the log.
    ///
    /// Returns the end offset and the currently selected database. The database is `None` if the next write will be
    /// preceded by a SELECT.
    pub fn cut(&self) -> (u64, Option<u32>) {
        let mut inner = self.inner.lock();
        let end = self.write_locked(&mut inner, |inner| inner.selected = None);
        (end, inner.mirrored)
    }

    /// Returns the database selected at `offset`, which must be the start of a retained record. Returns `None` if the
    /// database is unknown or the next command is a SELECT.
    pub fn selected_at(&self, offset: u64) -> Option<u32> {
        let inner = self.inner.lock();
        let behind = inner.selections.partition_point(|(at, _)| *at <= offset);
        let last = inner.selections.get(behind.checked_sub(1)?)?;
        last.1
    }

    /// Discards the log's contents and restarts it at `offset`. Used when the contents belong to an obsolete
    /// replication ID. Existing readers get an error on their next read.
    pub fn start_at(&self, offset: u64) {
        self.start_recording();
        let mut inner = self.inner.lock();
        self.close_buffers(&mut inner);
        inner.blocks.clear();
        inner.tail.clear();
        inner.control_ranges.clear();
        inner.tail_at = offset;
        inner.selected = None;
        inner.mirrored = None;
        inner.selections.clear();
        inner.readers.clear();
        inner.generation += 1;
        self.trim(&mut inner);
        self.changed.store(offset, Ordering::SeqCst);
        self.unchanged_to.store(offset, Ordering::SeqCst);
        self.end.store(offset, Ordering::SeqCst);
        drop(inner);
        self.notify();
    }

    /// Records that the log is a copy of another server's replication stream from now on. `db` is the database
    /// currently selected in that stream.
    pub fn start_mirroring(&self, db: u32) {
        self.append_mirrored(db, &[]);
    }

    /// Returns the end offset: the starting offset (0 on a new server) plus all bytes appended since.
    pub fn end_offset(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// Returns the end offset, and synchronizes with the writers: a thread that appends after this offset sees everything
    /// that the caller has done before.
    pub fn end_offset_with_barrier(&self) -> u64 {
        let _inner = self.inner.lock();
        self.end.fetch_add(0, Ordering::AcqRel)
    }

    /// Returns the offset just past the last data change. Unlike [`Self::end_offset`], this excludes trailing [control
    /// commands](Self::append_control).
    pub fn last_change_offset(&self) -> u64 {
        // These three values are loaded in the opposite order of their stores.
        let end = self.end_offset();
        if end > self.unchanged_to.load(Ordering::Acquire) {
            end
        } else {
            self.changed.load(Ordering::Acquire)
        }
    }

    /// Returns the extent of the retained data. Takes no lock, so the fields may be from slightly different times.
    pub fn extent(&self) -> Extent {
        let (first, end) = (self.first.load(Ordering::Acquire), self.end_offset());
        Extent {
            first: first.min(end),
            end,
            keep: self.keep.load(Ordering::Relaxed),
            held: self.held_bytes(),
        }
    }

    /// Returns [`Extent::held`]. Every write may call this, because it does not read the end offset, which all writers
    /// change.
    #[inline]
    pub fn held_bytes(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Copies up to `max` bytes starting at `offset`. Returns `None` if the offset is no longer retained or is past the
    /// end.
    pub fn read(&self, offset: u64, max: usize) -> Option<Vec<u8>> {
        let mut inner = self.inner.lock();
        self.merge(&mut inner);
        if offset < inner.first() || offset > inner.end() {
            return None;
        }
        let pieces = inner.pieces(offset, max);
        Some(pieces.concat())
    }

    /// Creates a reader starting at `offset`. Returns `None` if the offset is no longer retained or is past the end.
    pub fn reader(self: &Arc<Self>, offset: u64) -> Option<LogReader> {
        self.start_recording();
        let mut inner = self.inner.lock();
        self.merge(&mut inner);
        if offset < inner.first() || offset > inner.end() {
            return None;
        }
        let place = Arc::new(AtomicU64::new(offset));
        inner.readers.push(Arc::clone(&place));
        let generation = inner.generation;
        drop(inner);
        Some(LogReader::new(Arc::clone(self), place, generation))
    }

    /// Returns the number of readers.
    pub fn readers(&self) -> usize {
        self.inner.lock().readers.len()
    }

    /// Changes the backlog size, keeping the newest bytes.
    pub fn resize(&self, keep: usize) {
        let mut inner = self.inner.lock();
        inner.keep = keep.max(BLOCK);
        self.keep.store(inner.keep, Ordering::Relaxed);
        self.merge(&mut inner);
        self.trim(&mut inner);
    }

    /// Wakes the readers waiting for data. Call this after each batch of commands. It is almost free if no reader is
    /// waiting.
    pub fn notify(&self) {
        // Pairs with the fence in `register`. Either this thread sees the waiting reader, or that reader sees the
        // appended data.
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Relaxed) {
            let sleepers = {
                let mut sleepers = self.sleepers.lock();
                self.asleep.store(false, Ordering::Relaxed);
                std::mem::take(&mut *sleepers)
            };
            sleepers.into_iter().for_each(Waker::wake);
        }
    }

    /// Registers `waker` for the next [`Self::notify`]. Returns `true` if there is already data after `offset`, in
    /// which case the caller must not wait for a wakeup.
    pub fn register(&self, offset: u64, waker: &Waker) -> bool {
        let mut sleepers = self.sleepers.lock();
        if !sleepers.iter().any(|w| w.will_wake(waker)) {
            sleepers.push(waker.clone());
        }
        self.asleep.store(true, Ordering::Relaxed);
        drop(sleepers);
        fence(Ordering::SeqCst);
        self.end.load(Ordering::Relaxed) != offset
    }

    /// Appends `bytes` directly to the blocks, and calls `before` and `after` under the same lock.
    fn append_between(
        &self,
        before: impl FnOnce(&mut LogBlocks),
        bytes: &[u8],
        after: impl FnOnce(&mut LogBlocks),
    ) -> u64 {
        let large = bytes.len() >= MIN_OWN_BLOCK_BYTES;
        let own = (large && !self.inner.lock().readers.is_empty()).then(|| Bytes::copy_from_slice(bytes));
        self.write(|inner| {
            before(inner);
            match own {
                Some(own) => inner.push(own),
                None if bytes.len() > inner.keep && inner.readers.is_empty() => inner.write_end(bytes),
                None => inner.write(bytes),
            }
            after(inner);
        })
    }

    /// Lets `change` append to the blocks or change the selected database. Returns the new end offset.
    fn write(&self, change: impl FnOnce(&mut LogBlocks)) -> u64 {
        self.write_locked(&mut self.inner.lock(), change)
    }

    /// Works like [`Self::write`] for a caller that has locked the log.
    fn write_locked(&self, inner: &mut LogBlocks, change: impl FnOnce(&mut LogBlocks)) -> u64 {
        let tail_at = inner.tail_at;
        self.close_buffers(inner);
        change(inner);
        let end = inner.end();
        if inner
            .control_ranges
            .back()
            .is_some_and(|control| control.end == end)
        {
            self.changed.store(self.last_change_offset(), Ordering::Release);
            self.unchanged_to.store(end, Ordering::Release);
        }
        self.end.store(end, Ordering::Release);
        if inner.tail_at != tail_at {
            self.trim(inner);
        }
        end
    }

    /// Moves all records into the blocks. The log cannot grow afterwards until it is unlocked.
    fn close_buffers(&self, inner: &mut LogBlocks) {
        inner.staging.collect(true);
        inner.merge_collected(self.end_offset());
    }

    /// Moves all records whose offsets were reserved before this call into the blocks.
    fn merge(&self, inner: &mut LogBlocks) {
        let end = self.end_offset();
        if inner.end() < end {
            inner.staging.collect(false);
            inner.merge_collected(end);
        }
    }

    fn merge_and_trim(&self, inner: &mut LogBlocks) {
        let tail_at = inner.tail_at;
        self.merge(inner);
        if inner.tail_at != tail_at {
            self.trim(inner);
        }
    }

    /// Drops the blocks that are no longer needed.
    fn trim(&self, inner: &mut LogBlocks) {
        let keep_from = inner.end().saturating_sub(inner.keep as u64);
        let held_from = inner.readers.iter().map(|r| r.load(Ordering::Acquire)).min();
        let floor = held_from.map_or(keep_from, |held| held.min(keep_from));
        while let Some(block) = inner.blocks.front()
            && block.at + block.bytes.len() as u64 <= floor
        {
            inner.drop_first();
        }
        let first = inner.first();
        while inner
            .control_ranges
            .front()
            .is_some_and(|control| control.end <= first)
        {
            inner.control_ranges.pop_front();
        }
        while inner.selections.get(1).is_some_and(|(at, _)| *at <= first) {
            inner.selections.pop_front();
        }
        let holding = held_from.is_some_and(|held| held < keep_from);
        self.holding.store(holding, Ordering::Relaxed);
        self.first.store(first, Ordering::Release);
        let held = (inner.end() - first).saturating_sub(inner.keep as u64 + BLOCK as u64);
        if held != self.held_bytes() {
            self.held.store(held, Ordering::Relaxed);
        }
        if let Some(watcher) = &inner.watcher {
            watcher.note_size(self.end_offset(), held);
        }
    }
}

impl LogBlocks {
    fn first(&self) -> u64 {
        self.blocks.front().map_or(self.tail_at, |block| block.at)
    }

    fn end(&self) -> u64 {
        self.tail_at + self.tail.len() as u64
    }

    /// Moves the collected records into the blocks. They must reach at least to offset `end`.
    fn merge_collected(&mut self, end: u64) {
        if self.end() < end {
            let mut staging = std::mem::take(&mut self.staging);
            staging.drain(self.end(), |bytes| self.write(bytes));
            self.staging = staging;
            assert!(self.end() >= end, "a reserved part of the log is in no buffer");
        }
    }

    fn select(&mut self, db: u32) {
        self.mirrored = None;
        if self.selected != Some(db) {
            self.selected = Some(db);
            let db = db.to_string();
            self.write(format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{db}\r\n", db.len()).as_bytes());
            self.note_selection(self.selected);
        }
    }

    fn note_selection(&mut self, db: Option<u32>) {
        if self.selections.back().map(|(_, db)| *db) != Some(db) {
            self.selections.push_back((self.end(), db));
        }
    }

    fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = self.tail.capacity() - self.tail.len();
            if room == 0 {
                self.freeze_tail();
                if self.tail.capacity() == 0 {
                    self.tail = BytesMut::with_capacity(BLOCK);
                }
                continue;
            }
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.tail.extend_from_slice(now);
            bytes = later;
        }
    }

    /// Appends `bytes` when they are larger than the whole backlog and the log has no readers. Only the last `keep`
    /// bytes are copied, because the rest would be dropped immediately.
    fn write_end(&mut self, bytes: &[u8]) {
        let gone = bytes.len() - self.keep;
        self.tail_at = self.end() + gone as u64;
        self.tail.clear();
        self.blocks.clear();
        self.write(&bytes[gone..]);
    }

    /// Moves the bytes in `tail` into a new immutable block. `tail` keeps its unused capacity.
    fn freeze_tail(&mut self) {
        if !self.tail.is_empty() {
            let bytes = self.tail.split().freeze();
            let at = self.tail_at;
            self.tail_at += bytes.len() as u64;
            self.blocks.push_back(Block { at, bytes });
        }
    }

    fn push(&mut self, bytes: Bytes) {
        self.freeze_tail();
        let at = self.tail_at;
        self.tail_at += bytes.len() as u64;
        self.blocks.push_back(Block { at, bytes });
    }

    /// Drops the oldest block. If `tail` has no space left, the block's buffer is reused as the new `tail`.
    fn drop_first(&mut self) {
        let Some(block) = self.blocks.pop_front() else {
            return;
        };
        if self.tail.capacity() == 0
            && let Ok(mut memory) = block.bytes.try_into_mut()
            && memory.capacity() == BLOCK
        {
            memory.clear();
            self.tail = memory;
        }
    }

    /// Returns up to `max` bytes starting at `offset`, which must still be retained.
    fn pieces(&mut self, mut offset: u64, max: usize) -> Vec<Bytes> {
        // If a reader needs only a few bytes from `tail`, it gets a copy. To share the bytes, `tail` would have to
        // become a block, so every small read would create a tiny block.
        const COPY_THRESHOLD_BYTES: usize = 4 << 10;
        let mut pieces = Vec::new();
        let mut left = max;
        if offset < self.tail_at {
            let from = self
                .blocks
                .partition_point(|block| block.at + block.bytes.len() as u64 <= offset);
            for block in self.blocks.range(from..) {
                let start = (offset - block.at) as usize;
                let end = block.bytes.len().min(start.saturating_add(left));
                pieces.push(block.bytes.slice(start..end));
                left -= end - start;
                offset += (end - start) as u64;
                if left == 0 {
                    return pieces;
                }
            }
        }
        let start = (offset - self.tail_at) as usize;
        let count = (self.tail.len() - start).min(left);
        if count >= COPY_THRESHOLD_BYTES {
            let at = self.tail_at;
            self.freeze_tail();
            if let Some(block) = self.blocks.back() {
                debug_assert_eq!(block.at, at, "the tail is the last block now");
                pieces.push(block.bytes.slice(start..start + count));
            }
        } else if count > 0 {
            pieces.push(Bytes::copy_from_slice(&self.tail[start..start + count]));
        }
        pieces
    }
}
