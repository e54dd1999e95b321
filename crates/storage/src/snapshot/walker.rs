//! Scans the data as it was when the snapshot started. The scan runs in short steps, called slices.
//!
//! Must not know: what the sink does with the data.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::cut::{Image, SnapshotCut, defer};
use super::{KeyMeta, SnapshotError, SnapshotSink, WalkProgress, meta_of};
use crate::cold::{ColdRead, ColdSweep, PartCursor};
use crate::encoding::entry::Entry;
use crate::encoding::table::KeyTable;
use crate::encoding::undo::Undoable;
use crate::keyspace::{Keyspace, Locked, Stripe};
use crate::value::{Value, ValueMut, ValueRef};

/// Minimum size of a long string, in bytes. The walker keeps a reference to a long string, and writes it to the sink
/// only after unlocking the stripe.
const LONG_STRING_BYTES: usize = 32 << 10;
/// Maximum number of keys processed in one scan step. Within a big collection, the limit applies to elements instead.
const SLICE_ENTRIES: usize = if cfg!(test) { 16 } else { 256 };
/// A scan step ends once it has written this many bytes to the sink.
const SLICE_BYTES: usize = 32 << 10;
/// The bytes of saved old values that are read from disk at the same time, unless one value is larger.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// A scanner that reads the data as it was when the scanner was created.
///
/// If a `Walker` is dropped before it finishes, all snapshot state is cleaned up and the next snapshot can start
/// immediately. The cleanup locks the stripes, so the thread that drops the `Walker` must not hold any stripe lock.
#[derive(Debug)]
pub struct Walker<'k> {
    keyspace: &'k Keyspace,
    cut: Arc<SnapshotCut>,
    next_stripe: u16,
    /// The `UndoOrigin::id` of the big collection that is currently being written to the sink.
    open: Option<u64>,
    /// The records on disk that have not been looked up yet.
    sweep: Option<Box<dyn ColdSweep>>,
    /// The rest of a batch of saved old values.
    images: VecDeque<Image>,
    /// The long value that is being written in parts.
    long: Option<(Arc<Mutex<Image>>, PartCursor)>,
}

impl<'k> Walker<'k> {
    /// Starts a snapshot of the current keyspace. The call takes only microseconds. `locked` must hold all stripes.
    /// Returns `None` if another snapshot is running.
    ///
    /// # Panics
    /// Panics if any stripe is not locked.
    pub fn begin(locked: &mut Locked<'k>) -> Option<Self> {
        assert!(locked.holds_all(), "starting a snapshot locks every stripe");
        if locked.keyspace().running_snapshot().is_some() {
            return None;
        }
        let cut = Arc::new(SnapshotCut::default());
        for (_, stripe) in locked.each() {
            stripe.begin_snapshot(&cut);
        }
        locked.keyspace().set_running_snapshot(&cut);
        Some(Self {
            keyspace: locked.keyspace(),
            cut,
            next_stripe: 0,
            open: None,
            sweep: locked.keyspace().cold_store.get().map(|store| store.sweep()),
            images: VecDeque::new(),
            long: None,
        })
    }

    /// Reads values from disk one by one instead of reading all files. This is faster if the sink needs few.
    pub fn skip_sweep(&mut self) {
        self.sweep = None;
    }

    /// Returns the snapshot state that this walker shares with threads that run write commands.
    pub fn cut(&self) -> &Arc<SnapshotCut> {
        &self.cut
    }

    /// Returns the error if the snapshot has failed. The next scan step will return the same error.
    pub fn error(&self) -> Option<SnapshotError> {
        self.cut.failed.get().copied()
    }

    /// Returns the progress as (stripes scanned, total stripes).
    pub fn position(&self) -> (usize, usize) {
        (self.next_stripe as usize, self.keyspace.stripe_count())
    }

    /// Performs one short scan step. Locks at most one stripe, and releases it before returning.
    pub fn step(&mut self, sink: &mut impl SnapshotSink) -> Result<WalkProgress, SnapshotError> {
        self.cut.pressure.check_for_drop();
        if let Some(error) = self.cut.failed.get() {
            return Err(*error);
        }
        if let Some(id) = self.open {
            if self.walk_big(id, sink)? {
                self.open = None;
            }
            return Ok(WalkProgress::More);
        }
        if self.long.is_some() {
            self.emit_part(sink)?;
            return Ok(WalkProgress::More);
        }
        if self.images.is_empty() {
            self.images = self.cut.images.pop().unwrap_or_default().into();
        }
        if !self.images.is_empty() {
            self.emit_images(sink)?;
            return Ok(WalkProgress::More);
        }
        if let Some((db, table)) = self.cut.pop_table() {
            self.emit_table(db, table, sink);
            return Ok(WalkProgress::More);
        }
        // Scan deleted collections first. Only the snapshot still needs them, so finishing them frees memory.
        let removed = self.cut.removed.lock().keys().next().copied();
        let next_big = removed.or_else(|| self.cut.bigs.lock().keys().next().copied());
        if let Some(id) = next_big {
            if !self.begin_big(id, sink)? {
                self.open = Some(id);
            }
            return Ok(WalkProgress::More);
        }
        let is_scan_over = self.next_stripe as usize == self.keyspace.stripe_count();
        if let Some(image) = self.cut.long_images.lock().next(is_scan_over) {
            self.long = Some((image, PartCursor::default()));
            return Ok(WalkProgress::More);
        }
        if self.sweep.is_some() {
            self.sweep_records(sink)?;
            return Ok(WalkProgress::More);
        }
        if (self.next_stripe as usize) < self.keyspace.stripe_count() {
            self.walk_stripe(sink);
            return Ok(WalkProgress::More);
        }
        // An abort in the meantime has emptied the queues.
        if let Some(error) = self.error() {
            return Err(error);
        }
        self.cut.over.store(true, Ordering::Release);
        self.cut.pressure.close();
        Ok(WalkProgress::Done)
    }

    /// Writes saved old values to the sink. No lock is held.
    fn emit_images(&mut self, sink: &mut impl SnapshotSink) -> Result<(), SnapshotError> {
        let mut reads: Vec<Arc<dyn ColdRead>> = Vec::new();
        let (mut count, mut cold_bytes) = (0, 0);
        for image in &self.images {
            count += 1;
            if let Value::Cold(cold) = &image.value
                && sink.wants(&image.key)
                && !sink.accepts_cold(cold.as_ref())
            {
                reads.extend(cold.as_ref().start_read());
                cold_bytes += cold.as_ref().loaded_size();
                if cold_bytes >= READ_AHEAD_BYTES {
                    break;
                }
            }
        }
        reads.iter().try_for_each(|read| read.wait())?;
        for image in self.images.drain(..count) {
            let meta = image.meta();
            match image.value.as_ref() {
                ValueRef::Cold(_) if !sink.wants(&image.key) => {}
                ValueRef::Cold(cold) if !sink.accepts_cold(cold) => sink.value(&meta, cold.load()?.as_ref()),
                value => sink.value(&meta, value),
            }
            self.cut.uncount(&image);
        }
        Ok(())
    }

    /// Writes the next part of the open long value, or else lets go of that value.
    fn emit_part(&mut self, sink: &mut impl SnapshotSink) -> Result<(), SnapshotError> {
        let Some((image, cursor)) = &mut self.long else {
            return Ok(());
        };
        let locked = image.lock();
        let part = sink
            .wants(&locked.key)
            .then(|| cursor.next(locked.value.as_ref()));
        let key = locked.key.clone();
        drop(locked);
        if let Some(part) = part.flatten() {
            let (part, image) = (part.load(&key)?, image.lock());
            // An abort in the meantime has freed the value.
            if let Some(error) = self.cut.failed.get() {
                return Err(*error);
            }
            sink.part(&image.meta(), image.value.as_ref(), &part);
            return Ok(());
        }
        let is_queued = self.cut.long_images.lock().remove(image);
        if is_queued {
            self.cut.uncount(&image.lock());
        }
        self.long = None;
        Ok(())
    }

    /// Writes the keys whose values are the next records on disk.
    fn sweep_records(&mut self, sink: &mut impl SnapshotSink) -> Result<(), SnapshotError> {
        let end = sink.written() + SLICE_BYTES;
        for _ in 0..SLICE_ENTRIES {
            let Some(record) = self.sweep.as_mut().and_then(|sweep| sweep.next_record()) else {
                self.sweep = None;
                break;
            };
            let hash = self.keyspace.hash(record.key());
            let number = self.keyspace.stripe_of(hash.slot);
            let mut locked = self.keyspace.lock_for_step(number);
            let stripe = locked.stripe(number);
            let (epoch, is_running) = (stripe.epoch, stripe.is_scanned_by(&self.cut));
            let Some((db, pos)) = stripe.find_record(hash.hash, record) else {
                continue;
            };
            let entry = db.table.get_mut_unmeasured(pos);
            if let Some(form) = entry.cold().map(|cold| cold.form())
                && is_running
                && entry.epoch() != epoch
            {
                entry.set_epoch(epoch);
                let meta = KeyMeta {
                    db: db.cut_db,
                    key: record.key(),
                    expire_at_ms: entry.expire_at_ms(),
                    access: entry.access(),
                    is_protected: entry.is_protected(),
                };
                drop(locked);
                if sink.wants(meta.key) {
                    sink.value(&meta, record.decode(form)?.as_ref());
                }
            }
            if sink.written() >= end {
                break;
            }
        }
        Ok(())
    }

    /// Scans the next batch of keys in the first unfinished stripe.
    fn walk_stripe(&mut self, sink: &mut impl SnapshotSink) {
        let mut locked = self.keyspace.lock_for_step(self.next_stripe);
        let stripe = locked.stripe(self.next_stripe);
        let end = sink.written() + SLICE_BYTES;
        let mut visited = 0;
        while let Some(db) = stripe.dbs.iter().position(|db| db.unwalked.is_some()) {
            while let Some(cursor) = stripe.dbs[db].unwalked {
                if visited >= SLICE_ENTRIES || sink.written() >= end {
                    return;
                }
                visited += 1;
                let (epoch, cut_db) = (stripe.epoch, stripe.dbs[db].cut_db);
                let next = stripe.dbs[db].table.walk(cursor, |entry| {
                    if entry.epoch() != epoch {
                        // A packed value is copied, but the sink does not see it yet.
                        visited += 1 + entry.cold().map_or(0, |cold| cold.data().len() >> 10);
                        take(&self.cut, entry, epoch, db as u32, cut_db, sink);
                    }
                });
                stripe.dbs[db].unwalked = (next != 0).then_some(next);
            }
        }
        stripe.end_snapshot();
        stripe.unfinished = 0;
        self.next_stripe += 1;
    }

    /// Writes the former contents of a flushed database.
    fn emit_table(&self, db: u32, mut table: KeyTable, sink: &mut impl SnapshotSink) {
        let Some(epoch) = self.keyspace_epoch() else {
            return;
        };
        let mut cursor = 0;
        loop {
            cursor = table.walk(cursor, |entry| {
                if entry.epoch() != epoch && (entry.is_cold() || entry.value().is_long(usize::MAX)) {
                    defer(&self.cut, entry, epoch, db, db);
                } else if entry.epoch() != epoch {
                    entry.set_epoch(epoch);
                    sink.value(&meta_of(entry, db), entry.value());
                }
            });
            if cursor == 0 {
                break;
            }
        }
    }

    /// Returns this snapshot's generation number. Entries that carry this number have already been saved.
    fn keyspace_epoch(&self) -> Option<u8> {
        Some(self.keyspace.lock_one(0).stripe(0).epoch)
    }

    /// Writes the header and the first batch of elements of a big collection to the sink. Returns `true` if no elements
    /// remain.
    fn begin_big(&mut self, id: u64, sink: &mut impl SnapshotSink) -> Result<bool, SnapshotError> {
        self.with_big(id, |big| {
            let origin = big.origin().ok_or(SnapshotError::Lost)?;
            sink.begin(&origin.meta(), big.kind(), origin.len);
            Ok(())
        })?;
        self.walk_big(id, sink)
    }

    /// Writes the next batch of elements of a big collection. Returns `true` if none remain.
    fn walk_big(&mut self, id: u64, sink: &mut impl SnapshotSink) -> Result<bool, SnapshotError> {
        let done = self.with_big(id, |big| {
            Ok(big.walk(SLICE_ENTRIES, &mut |element| sink.element(element)))
        })?;
        if done {
            sink.end();
            self.cut.bigs.lock().remove(&id);
            let removed = self.cut.removed.lock().remove(&id);
            if let Some(image) = removed {
                self.cut.uncount(&image);
            }
            self.cut.free_spent();
        }
        Ok(done)
    }

    /// Finds the big collection `id` and calls `f` on it. This works even if the collection's key was renamed, moved or
    /// deleted during the snapshot.
    fn with_big<R>(
        &mut self,
        id: u64,
        f: impl FnOnce(&mut dyn Undoable) -> Result<R, SnapshotError>,
    ) -> Result<R, SnapshotError> {
        // The collection may be renamed between looking up its location and locking its stripe. If so, look it up
        // again.
        loop {
            let place = self.cut.bigs.lock().get(&id).cloned();
            let Some((db, key)) = place else {
                let mut removed = self.cut.removed.lock();
                let image = removed.get_mut(&id);
                let big = image.and_then(|image| ValueMut::of(&mut image.value).into_undoable_open());
                return f(big.ok_or(SnapshotError::Lost)?);
            };
            let hash = self.keyspace.hash(&key);
            let number = self.keyspace.stripe_of(hash.slot);
            let mut locked = self.keyspace.lock_for_step(number);
            let table = &mut locked.stripe(number).dbs[db as usize].table;
            if let Some(pos) = table.find(hash.hash, &key)
                && let Some(big) = table.get_mut(pos).value_mut().into_undoable_open()
                && big.origin().is_some_and(|origin| origin.id == id)
            {
                return f(big);
            }
            if self.cut.bigs.lock().get(&id) == Some(&(db, key)) {
                return Err(SnapshotError::Lost);
            }
        }
    }
}

impl Drop for Walker<'_> {
    fn drop(&mut self) {
        self.cut.over.store(true, Ordering::Release);
        self.cut.pressure.close();
        for number in self.next_stripe..self.keyspace.stripe_count() as u16 {
            self.keyspace
                .lock_one(number)
                .stripe(number)
                .end_snapshot_of(&self.cut);
        }
        // Writers have stopped saving old values for this snapshot, so those values can be freed.
        self.cut.free();
    }
}

/// Writes `entry` to the sink, or queues it for later if it is large or cold. The snapshot must not contain the entry yet.
fn take(
    cut: &Arc<SnapshotCut>,
    entry: &mut Entry,
    epoch: u8,
    db: u32,
    cut_db: u32,
    sink: &mut impl SnapshotSink,
) {
    let large = match entry.value() {
        ValueRef::Heap(text) => text.as_slice().len() >= LONG_STRING_BYTES,
        ValueRef::List(list) => list.node_count() > 1 || entry.value().has_cold_nodes(),
        ValueRef::Stream(stream) => stream.node_count() > 1 || entry.value().has_cold_nodes(),
        ValueRef::Extension(value) => value.elements() > 1,
        ValueRef::Cold(_) if !sink.wants(entry.key()) => return entry.set_epoch(epoch),
        ValueRef::Cold(cold) => !sink.accepts_cold(cold),
        ValueRef::Int(_)
        | ValueRef::Str { .. }
        | ValueRef::Set(_)
        | ValueRef::Hash(_)
        | ValueRef::Zset(_) => false,
    };
    if large || entry.value_mut().into_undoable().is_some() {
        return defer(cut, entry, epoch, db, cut_db);
    }
    entry.set_epoch(epoch);
    sink.value(&meta_of(entry, cut_db), entry.value());
}

impl Stripe {
    fn begin_snapshot(&mut self, cut: &Arc<SnapshotCut>) {
        // An entry counts as saved if its `epoch` equals the stripe's epoch. An aborted snapshot leaves some entries
        // with an old epoch. If the stripe's 8-bit epoch wrapped around to that value, those entries would wrongly
        // count as saved. Reset all entries before that can happen.
        if self.unfinished == u8::MAX - 1 {
            let epoch = self.epoch;
            for db in self.dbs.iter_mut() {
                let mut cursor = 0;
                loop {
                    cursor = db.table.walk(cursor, |entry| entry.set_epoch(epoch));
                    if cursor == 0 {
                        break;
                    }
                }
            }
            self.unfinished = 0;
        }
        self.unfinished += 1;
        self.epoch = self.epoch.wrapping_add(1);
        (self.snapshot, self.saves_pre_images) = (Some(Arc::clone(cut)), true);
        for (number, db) in self.dbs.iter_mut().enumerate() {
            db.cut_db = number as u32;
            db.unwalked = Some(0);
        }
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }

    fn end_snapshot_of(&mut self, cut: &Arc<SnapshotCut>) {
        if self.is_scanned_by(cut) {
            self.end_snapshot();
        }
    }

    fn is_scanned_by(&self, cut: &Arc<SnapshotCut>) -> bool {
        self.snapshot.as_ref().is_some_and(|own| Arc::ptr_eq(own, cut))
    }
}
