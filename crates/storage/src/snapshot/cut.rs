//! The state that write commands share with a running snapshot. Before a command changes a value, it saves the old
//! value (the pre-image) here. The state also tracks the current key of each big collection, because a collection can
//! be renamed while it is being scanned.
//!
//! Must not know: sinks; the scan order.

use std::any::Any;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::pressure::{Gauge, PressureWatcher};
use super::{KeyMeta, SnapshotError};
use crate::encoding::entry::Entry;
use crate::encoding::table::KeyTable;
use crate::encoding::undo::{UndoLedger, UndoOrigin};
use crate::value::{HeapStr, Value, ValueMut};

/// A key's value at the time the snapshot started (its pre-image), waiting to be written to the snapshot.
#[derive(Debug)]
pub(crate) struct Image {
    pub(super) db: u32,
    pub(super) key: Box<[u8]>,
    pub(super) expire_at_ms: Option<i64>,
    pub(super) access: u32,
    pub(super) is_protected: bool,
    pub(crate) value: Value,
    pub(super) bytes: usize,
    /// The rest of the value's size, which it shared with the key when it was saved.
    shared_bytes: usize,
    /// True if the value had cold nodes when it was saved. Writing it may take minutes, so it waits until the scan is
    /// over. No other images pile up then.
    is_postponed: bool,
}

impl Image {
    pub(super) fn new(entry: &Entry, db: u32, value: Value) -> Self {
        Self {
            db,
            key: entry.key().into(),
            expire_at_ms: entry.expire_at_ms(),
            access: entry.access(),
            is_protected: entry.is_protected(),
            value,
            bytes: 0,
            shared_bytes: 0,
            is_postponed: false,
        }
    }

    pub(super) fn meta(&self) -> KeyMeta<'_> {
        KeyMeta {
            db: self.db,
            key: &self.key,
            expire_at_ms: self.expire_at_ms,
            access: self.access,
            is_protected: self.is_protected,
        }
    }

    /// Returns the extra memory that this saved value uses, in bytes.
    ///
    /// Strings, lists and streams share memory with the key's current value. If a command `is_changing` the key, it may
    /// replace that value, so the shared memory counts too.
    fn cost(&self, is_changing: bool) -> usize {
        /// Estimated bytes lost to rounding per allocation.
        const ALLOC_OVERHEAD_BYTES: usize = 16;
        /// Most shared bytes counted for a value, because a change usually leaves most of a long one shared.
        const MAX_SHARED_BYTES: usize = 1 << 20;
        // Making writers wait would not free this image any sooner.
        if self.is_postponed {
            return 0;
        }
        let handles = || (self.value.free_effort() * size_of::<Value>()).min(MAX_SHARED_BYTES);
        let value = match &self.value {
            Value::Heap(_) if is_changing => self.value.as_ref().memory_usage(),
            Value::List(_) | Value::Stream(_) if is_changing => {
                handles() + self.value.as_ref().memory_usage().min(MAX_SHARED_BYTES)
            }
            Value::Heap(_) | Value::List(_) | Value::Stream(_) => handles(),
            Value::Str(text) | Value::RawStr(text) => text.len() + ALLOC_OVERHEAD_BYTES,
            Value::Int(_) => 0,
            Value::Cold(cold) => cold.0.allocation_size(),
            Value::Extension(value) if is_changing => value.duplicate_bytes(),
            Value::Extension(value) => value.duplicate_bytes().min(MAX_SHARED_BYTES),
            Value::Set(_) | Value::Hash(_) | Value::Zset(_) => self.value.as_ref().memory_usage(),
        };
        size_of::<Self>() + self.key.len() + ALLOC_OVERHEAD_BYTES + value
    }
}

/// An object waiting to be freed.
struct Spent {
    _freed: Box<dyn Send>,
}

impl std::fmt::Debug for Spent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Spent")
    }
}

/// A FIFO queue of old values saved for the snapshot. It uses batches to avoid large reallocations.
#[derive(Debug, Default)]
pub(super) struct ImageQueue(Mutex<VecDeque<Vec<Image>>>);

impl ImageQueue {
    const IMAGES_PER_BATCH: usize = 64;

    fn push(&self, image: Image) {
        let mut pieces = self.0.lock();
        match pieces.back_mut() {
            Some(piece) if piece.len() < Self::IMAGES_PER_BATCH => piece.push(image),
            Some(_) | None => {
                let mut piece = Vec::with_capacity(Self::IMAGES_PER_BATCH);
                piece.push(image);
                pieces.push_back(piece);
            }
        }
    }

    /// Removes and returns the oldest batch.
    pub(super) fn pop(&self) -> Option<Vec<Image>> {
        self.0.lock().pop_front()
    }
}

/// The images of long values. The postponed ones are at the back.
#[derive(Debug, Default)]
pub(crate) struct LongImages(pub(crate) VecDeque<Arc<Mutex<Image>>>);

impl LongImages {
    fn push(&mut self, image: Image) {
        match image.is_postponed {
            true => self.0.push_back(Arc::new(Mutex::new(image))),
            false => self.0.push_front(Arc::new(Mutex::new(image))),
        }
    }

    /// Returns the image to write next.
    pub(super) fn next(&self, is_scan_over: bool) -> Option<Arc<Mutex<Image>>> {
        let is_due = |image: &&Arc<Mutex<Image>>| is_scan_over || !image.lock().is_postponed;
        self.0.front().filter(is_due).cloned()
    }

    /// Removes an image. Returns `false` if the snapshot has been aborted.
    pub(super) fn remove(&mut self, image: &Arc<Mutex<Image>>) -> bool {
        let at = self.0.iter().position(|other| Arc::ptr_eq(other, image));
        at.and_then(|at| self.0.remove(at)).is_some()
    }
}

/// The location of a collection: its current database number and key name.
pub(super) type KeyLocation = (u32, Box<[u8]>);

/// The state shared between a snapshot's scanner (`Walker`) and the threads that modify the data.
#[derive(Debug, Default)]
pub struct SnapshotCut {
    pub(super) images: ImageQueue,
    /// The images of long lists and streams. They are written in parts. Their nodes go cold like those of
    /// keys, because they would otherwise keep all the memory that the keys give up.
    pub(crate) long_images: Mutex<LongImages>,
    pub(super) pressure: Gauge,
    /// Collections that were removed from the keyspace while being scanned, indexed by `UndoOrigin::id`.
    pub(super) removed: Mutex<HashMap<u64, Image>>,
    /// Key tables that FLUSHDB or FLUSHALL removed before the snapshot had fully scanned them. The numbers are the
    /// table's database at the start of the snapshot, and its size in bytes.
    tables: Mutex<Vec<(u32, KeyTable, usize)>>,
    retained_bytes: AtomicUsize,
    /// The locations of the large collections that are not fully scanned yet. The map's key is `UndoOrigin::id`.
    pub(super) bigs: Mutex<HashMap<u64, KeyLocation>>,
    /// Undo state that is no longer needed, because its collection has been fully scanned. The `Walker` frees this
    /// state after it has released its locks.
    spent: Mutex<Vec<Spent>>,
    next_id: AtomicU64,
    pub(super) over: AtomicBool,
    /// The reason the snapshot failed, if it did.
    pub(super) failed: OnceLock<SnapshotError>,
}

impl UndoLedger for SnapshotCut {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    fn add_bytes(&self, bytes: usize) {
        self.pressure.add(bytes);
    }

    fn sub_bytes(&self, bytes: usize) {
        self.pressure.sub(bytes);
    }

    fn dispose(&self, spent: Box<dyn Send>) {
        self.spent.lock().push(Spent { _freed: spent });
    }

    fn fail(&self, why: SnapshotError) {
        let _first = self.failed.set(why);
    }
}

impl SnapshotCut {
    /// Returns the snapshot that created `origin`.
    pub(crate) fn of(origin: &UndoOrigin) -> &Self {
        let ledger: &dyn Any = &*origin.cut;
        ledger.downcast_ref().expect("only a `Cut` creates origins")
    }

    /// Returns the size in bytes of the old values that are waiting to be written to the snapshot.
    pub fn waiting_bytes(&self) -> usize {
        self.pressure.bytes()
    }

    /// Returns the most bytes that the snapshot keeps alive besides `waiting_bytes`: flushed tables, deleted big
    /// collections, and the memory that old values have shared with their keys. None of it was allocated for the snapshot.
    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    /// Returns the highest value that `waiting_bytes` has reached.
    pub fn peak_bytes(&self) -> usize {
        self.pressure.peak()
    }

    /// Sets the memory budget for the snapshot's copies of old values to `limit` bytes. `watcher` is notified as usage
    /// approaches the limit, and when usage drops again.
    pub fn watch(&self, limit: usize, watcher: Arc<dyn PressureWatcher>) {
        self.pressure.watch(limit, watcher);
    }

    /// Changes the memory budget that [`Self::watch`] has set, in bytes.
    pub fn set_limit(&self, limit: usize) {
        self.pressure.set_limit(limit);
    }

    /// Aborts the snapshot and frees the old values saved for it. The next `Walker::step` fails.
    pub fn give_up(&self) {
        self.fail(SnapshotError::GivenUp);
        self.over.store(true, Ordering::Release);
        self.pressure.close();
        self.free();
    }

    /// Frees all data that is queued for the snapshot. Call this only when the snapshot no longer needs the data.
    pub(super) fn free(&self) {
        while let Some(images) = self.images.pop() {
            images.iter().for_each(|image| self.uncount(image));
        }
        let long = std::mem::take(&mut *self.long_images.lock());
        for image in long.0 {
            let mut image = image.lock();
            self.uncount(&image);
            // A walker that waits for the disk may still hold the image.
            image.value = Value::Int(0);
        }
        let removed = std::mem::take(&mut *self.removed.lock());
        removed.values().for_each(|image| self.uncount(image));
        drop(removed);
        while self.pop_table().is_some() {}
        self.free_spent();
    }

    /// Stops counting an image that has left its queue.
    pub(super) fn uncount(&self, image: &Image) {
        self.sub_bytes(image.bytes);
        self.retained_bytes
            .fetch_sub(image.shared_bytes, Ordering::Relaxed);
    }

    /// Removes a flushed table, and returns it with its database.
    pub(super) fn pop_table(&self) -> Option<(u32, KeyTable)> {
        let (db, table, bytes) = self.tables.lock().pop()?;
        self.retained_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some((db, table))
    }

    pub(super) fn free_spent(&self) {
        let spent = std::mem::take(&mut *self.spent.lock());
        drop(spent);
    }

    fn push(&self, mut image: Image, is_changing: bool) {
        image.is_postponed = image.value.as_ref().has_cold_nodes();
        image.bytes = image.cost(is_changing);
        if matches!(
            image.value,
            Value::Heap(_) | Value::List(_) | Value::Stream(_) | Value::Extension(_)
        ) {
            image.shared_bytes = image.value.as_ref().memory_usage().saturating_sub(image.bytes);
            self.retained_bytes
                .fetch_add(image.shared_bytes, Ordering::Relaxed);
        }
        self.add_bytes(image.bytes);
        match image.value.as_ref().is_long(usize::MAX) {
            true => self.long_images.lock().push(image),
            false => self.images.push(image),
        }
        if self.is_over() {
            self.free(); // the snapshot was aborted in the meantime
        }
    }

    /// Records the new location of a collection that is being scanned.
    pub(crate) fn moved(&self, id: u64, db: u32, key: &[u8]) {
        self.bigs.lock().insert(id, (db, key.into()));
    }

    /// Keeps a collection alive after a command has removed it from the keyspace, so that the snapshot can finish
    /// scanning it.
    pub(crate) fn removed(&self, origin: &UndoOrigin, value: Value) {
        let mut image = Image {
            db: origin.db,
            key: origin.key.clone(),
            expire_at_ms: origin.expire_at_ms,
            access: origin.access,
            is_protected: origin.is_protected,
            value,
            bytes: 0,
            shared_bytes: 0,
            is_postponed: false,
        };
        image.shared_bytes = image.cost(true);
        self.retained_bytes
            .fetch_add(image.shared_bytes, Ordering::Relaxed);
        self.removed.lock().insert(origin.id, image);
        // The order matters: add to `removed` first, then remove from `bigs`. The snapshot thread then always finds the
        // collection in at least one of the two maps.
        self.bigs.lock().remove(&origin.id);
    }

    /// Takes ownership of a flushed database's key table, which no longer counts as data. `db` is the number that the
    /// database had when the snapshot started.
    pub(crate) fn emptied(&self, db: u32, table: KeyTable, bytes: usize) {
        self.retained_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.tables.lock().push((db, table, bytes));
    }

    /// Returns (id, key) for each tracked big collection that is currently in database `db`.
    pub(crate) fn big_collections_of(&self, db: u32) -> Vec<(u64, Box<[u8]>)> {
        let bigs = self.bigs.lock();
        let of_db = bigs.iter().filter(|(_, (d, _))| *d == db);
        of_db.map(|(id, (_, key))| (*id, key.clone())).collect()
    }

    /// Records that two databases were swapped.
    pub(crate) fn swapped(&self, a: u32, b: u32) {
        for (db, _) in self.bigs.lock().values_mut() {
            if *db == a {
                *db = b;
            } else if *db == b {
                *db = a;
            }
        }
    }
}

/// Saves an entry's value for the snapshot. Called before a command changes an entry that has not been scanned yet.
///
/// `db` is the current number of the entry's database. `cut_db` is the number that the database had when the snapshot
/// started. The two differ after a SWAPDB.
#[cold]
pub(crate) fn keep(cut: &Arc<SnapshotCut>, entry: &mut Entry, epoch: u8, db: u32, cut_db: u32) {
    if let Some(image) = set_aside(cut, entry, epoch, db, cut_db) {
        cut.push(image, true);
    }
}

/// Queues a large value that the scan has reached, so that the scan can write it after unlocking the stripe.
pub(super) fn defer(cut: &Arc<SnapshotCut>, entry: &mut Entry, epoch: u8, db: u32, cut_db: u32) {
    if let Some(image) = set_aside(cut, entry, epoch, db, cut_db) {
        cut.push(image, false);
    }
}

/// Marks `entry` as saved. Returns its pre-image, unless it is a big collection or the snapshot is over.
fn set_aside(cut: &Arc<SnapshotCut>, entry: &mut Entry, epoch: u8, db: u32, cut_db: u32) -> Option<Image> {
    entry.set_epoch(epoch);
    if cut.is_over() || open_big(cut, entry, db, cut_db) {
        return None;
    }
    let value = image_of(entry);
    Some(Image::new(entry, cut_db, value))
}

/// Prepares a big collection for incremental scanning. Returns `false` if the value is not a big collection.
fn open_big(cut: &Arc<SnapshotCut>, entry: &mut Entry, db: u32, cut_db: u32) -> bool {
    let is_protected = entry.is_protected();
    let (key, expire_at_ms, access): (Box<[u8]>, _, _) =
        (entry.key().into(), entry.expire_at_ms(), entry.access());
    let Some(big) = entry.value_mut().into_undoable() else {
        return false;
    };
    let id = cut.next_id.fetch_add(1, Ordering::Relaxed);
    cut.moved(id, db, &key);
    big.open(Arc::new(UndoOrigin {
        id,
        db: cut_db,
        key,
        expire_at_ms,
        access,
        is_protected,
        len: big.elements(),
        cut: Arc::<SnapshotCut>::clone(cut),
    }));
    true
}

/// Returns a cheap copy of the value. Long strings and long lists share their bytes with the original.
fn image_of(entry: &mut Entry) -> Value {
    match entry.value_mut() {
        ValueMut::Heap(text) => Value::Heap(Box::new(HeapStr::Shared(text.share()))),
        ValueMut::List(list) => Value::List(list.fork()),
        ValueMut::Int(_)
        | ValueMut::Str(_)
        | ValueMut::Set(_)
        | ValueMut::Hash(_)
        | ValueMut::Zset(_)
        | ValueMut::Stream(_)
        | ValueMut::Extension(_)
        | ValueMut::Cold => entry.value().duplicate(),
    }
}
