//! The hash table for big sets and hashes. It stores plain bytes and knows nothing about data types, limits or the
//! protocol.
//!
//! The table uses linear hashing (Litwin, "Linear hashing: a new tool for file and table addressing", 1980), which
//! splits one bucket at a time. It therefore grows and shrinks in steps of about ten entries and is never fully
//! rehashed:
//!
//! ```text
//! buckets = 2^level + split      hash -> low level+1 bits, or low level bits if that bucket does not exist yet
//!
//! chunks  |  512 buckets |  512 buckets | .. |     a bucket: 16 bytes, a pointer to one packed blob
//! ```
//!
//! The entries of a bucket share one allocation (see [`bucket`]), so a 17-byte set member costs about 24 bytes. A table
//! of pointers would need an allocation and a pointer per entry. A bucket holds [`ENTRIES_PER_BUCKET`] entries on
//! average, or fewer if they are long, so an insertion moves at most a few hundred bytes.
//!
//! `scan` orders entries by their bit-reversed hash, and the cursor is a position in that order. Each bucket covers one
//! contiguous range of positions. Splitting or merging buckets changes the range boundaries, but never an entry's
//! position. An entry that is present for the whole scan is therefore returned at least once.

pub(crate) mod bucket;
pub mod hash;

#[cfg(test)]
mod tests;

use std::collections::HashSet;

use holdfast_base_memory::request::checkpoint;
use rand::{Rng, RngExt};

pub use bucket::Entry;

use super::prefetch::{PrefetchStage, prefetch};
use super::relocate::{Defragment, Relocator};
use super::sample::select;
use super::undo::{OldEntry, UndoSlot, weight};
use bucket::{BucketPosition, BucketPositions, BucketView, PackedBucket, Sizes};

/// A table of members.
pub type SetTable = PackedTable<false>;
/// A table of fields and values.
pub type HashTable = PackedTable<true>;

/// A bucket is split when the average number of entries per bucket exceeds this value.
const ENTRIES_PER_BUCKET: usize = 8;
/// A bucket is split when the average bucket size exceeds this many bytes. This rule applies only while the table has
/// more entries than buckets.
const BYTES_PER_BUCKET: usize = 208;
/// The merge thresholds. Two buckets are merged when the average bucket is below both the entry limit and the byte
/// limit. The split thresholds are much higher, so small fluctuations cause no resizing.
const ENTRIES_PER_BUCKET_MIN: usize = 3;
const BYTES_PER_BUCKET_MIN: usize = 96;

/// Log2 of the number of buckets per chunk. A chunk then takes 8 KiB, which is small enough for the allocator's slabs
/// (see `size_class`).
const CHUNK_BITS: u32 = 9;
const CHUNK: usize = 1 << CHUNK_BITS;

/// Maximum number of attempts to pick a random entry by rejection sampling. If all attempts fail, a linear search is
/// used instead, so that a broken random number generator cannot hang a command. With a working generator, the
/// probability of reaching this limit is below 10^-40.
const RANDOM_TRIES: usize = 1000;

/// A hash table that maps fields to values if `VALUES` is true. If `VALUES` is false, it stores only set members and
/// uses no space for values.
#[derive(Clone)]
pub struct PackedTable<const VALUES: bool> {
    chunks: Vec<Vec<PackedBucket>>,
    buckets: usize,
    len: usize,
    sizes: Sizes,
    /// The largest number of entries in any bucket since the table was last empty.
    max_in_bucket: usize,
    /// The state of a snapshot that is scanning this table: its cursor, and the old values of entries that changed
    /// before the scan reached them. The cursor is a bit-reversed hash.
    pub(crate) undo: UndoSlot<u64, OldEntry>,
}

impl<const VALUES: bool> Default for PackedTable<VALUES> {
    fn default() -> Self {
        Self::new()
    }
}

impl<const VALUES: bool> PackedTable<VALUES> {
    /// Creates an empty table with one bucket.
    pub fn new() -> Self {
        let chunks = vec![vec![PackedBucket::default()]];
        PackedTable {
            chunks,
            buckets: 1,
            len: 0,
            sizes: Sizes::default(),
            max_in_bucket: 0,
            undo: UndoSlot::default(),
        }
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns `true` if the table is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns `true` if the field exists.
    pub fn contains(&self, field: &[u8]) -> bool {
        self.find(field).is_some()
    }

    /// Returns the value of a field.
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        let (view, place) = self.find(field)?;
        Some(view.entry(&place).1)
    }

    /// Sets the value of a field. Returns `true` if the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        debug_assert!(VALUES || value.is_empty(), "a set has no values");
        let hash = hash::hash(field);
        let tag = hash::tag(hash);
        let found = self.view(self.index_of(hash)).find(tag, field);
        if self.undo.is_open() {
            self.save_old_value(hash, field, found.as_ref());
        }
        self.edit(self.index_of(hash), |bucket| match &found {
            Some(place) => bucket.set_value::<VALUES>(place, value),
            None => bucket.push::<VALUES>(tag, field, value),
        });
        if found.is_none() {
            self.len += 1;
        }
        // Allow two bucket splits, because one may not be enough after a long entry is inserted.
        for _ in 0..2 {
            if !self.should_split() {
                break;
            }
            self.split_one();
        }
        found.is_none()
    }

    /// Removes a field. Returns `true` if it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let hash = hash::hash(field);
        let index = self.index_of(hash);
        match self.view(index).find(hash::tag(hash), field) {
            Some(place) => {
                self.remove_at(index, &place);
                true
            }
            None => false,
        }
    }

    /// Prefetches the cache lines needed to look up `field`.
    #[inline]
    pub(crate) fn prefetch(&self, field: &[u8], stage: PrefetchStage) {
        let index = self.index_of(hash::hash(field));
        let bucket = &self.chunks[index >> CHUNK_BITS][index & (CHUNK - 1)];
        match stage {
            PrefetchStage::Slot => prefetch((&raw const *bucket).cast()),
            PrefetchStage::Element => bucket.prefetch(),
        }
    }

    /// Iterates over all entries in bucket order, without allocating or copying.
    pub fn iter(&self) -> PackedTableIter<'_, VALUES> {
        PackedTableIter {
            table: self,
            next_bucket: 0,
            view: None,
            left: self.len,
        }
    }

    /// Passes the entries of one bucket to `visit` and returns the next cursor, or 0 at the end. Start with cursor 0.
    ///
    /// Any number is a valid cursor. An entry that is present for the whole scan is visited at least once, regardless
    /// of other insertions and removals. An entry may be visited twice.
    pub fn scan(&self, cursor: u64, mut visit: impl FnMut(Entry<'_>)) -> u64 {
        let index = self.index_of(cursor);
        let view = self.view(index);
        view.places().for_each(|place| visit(view.entry(&place)));
        let interval_bits = 64 - self.depth_of(index);
        let Some(width) = 1u64.checked_shl(interval_bits) else {
            return 0;
        };
        let start = cursor.reverse_bits() & !(width - 1);
        start.checked_add(width).map_or(0, u64::reverse_bits)
    }

    /// Repeats [`PackedTable::scan`] until `count` entries have been visited. Always scans at least one bucket. Stops
    /// after `10 * count` buckets, so that a sparse table does not stall clients.
    pub fn scan_some(&self, cursor: u64, count: usize, mut visit: impl FnMut(Entry<'_>)) -> u64 {
        let (mut cursor, mut visited) = (cursor, 0);
        for _ in 0..count.saturating_mul(10).max(1) {
            cursor = self.scan(cursor, |entry| {
                visited += 1;
                visit(entry);
            });
            if cursor == 0 || visited >= count {
                break;
            }
        }
        cursor
    }

    /// Returns a uniformly random entry.
    pub fn random<R: Rng + ?Sized>(&self, rng: &mut R) -> Option<Entry<'_>> {
        let (index, nth) = self.random_position(rng)?;
        let view = self.view(index);
        view.nth(nth).map(|place| view.entry(&place))
    }

    /// Returns `count` distinct entries chosen uniformly at random, or all entries if the table has fewer. The order of
    /// the result is not necessarily random.
    pub fn sample<R: Rng + ?Sized>(&self, count: usize, rng: &mut R) -> Vec<Entry<'_>> {
        let count = count.min(self.len);
        if count * 3 <= self.len
            && let Some(chosen) = self.sample_few(count, rng)
        {
            return chosen;
        }
        select(self.iter(), self.len, count, rng)
    }

    /// Passes a uniformly random entry to `take`, then removes it.
    pub fn pop_random<R: Rng + ?Sized, T>(
        &mut self,
        rng: &mut R,
        take: impl FnOnce(Entry<'_>) -> T,
    ) -> Option<T> {
        let (index, nth) = self.random_position(rng)?;
        let view = self.view(index);
        let place = view.nth(nth)?;
        let taken = take(view.entry(&place));
        self.remove_at(index, &place);
        Some(taken)
    }

    /// Returns the heap usage in bytes. Cheap, because the totals are maintained
    /// incrementally.
    pub fn heap_bytes(&self) -> usize {
        let full = self.chunks.len().saturating_sub(1) * CHUNK;
        let last = self.chunks.last().map_or(0, Vec::capacity);
        self.chunks.capacity() * size_of::<Vec<PackedBucket>>()
            + (full + last) * size_of::<PackedBucket>()
            + self.sizes.packed
            + self.sizes.rest
    }

    /// Returns the number of allocations, as an estimate of how expensive the table is to drop.
    pub fn allocations(&self) -> usize {
        1 + self.chunks.len() + self.buckets.min(self.len) + self.sizes.large_len
    }

    fn find(&self, field: &[u8]) -> Option<(BucketView<'_, VALUES>, BucketPosition)> {
        let hash = hash::hash(field);
        let view = self.view(self.index_of(hash));
        view.find(hash::tag(hash), field).map(|place| (view, place))
    }

    /// Picks random entries until `count` distinct ones are found. Returns `None` if the random number generator
    /// appears to be stuck.
    fn sample_few<R: Rng + ?Sized>(&self, count: usize, rng: &mut R) -> Option<Vec<Entry<'_>>> {
        let mut chosen = Vec::with_capacity(count);
        let mut seen = HashSet::with_capacity(count);
        for _ in 0..RANDOM_TRIES + 10 * count {
            if chosen.len() == count {
                return Some(chosen);
            }
            let position = self.random_position(rng)?;
            if seen.insert(position) {
                let view = self.view(position.0);
                chosen.extend(view.nth(position.1).map(|place| view.entry(&place)));
            }
        }
        None
    }

    fn random_position<R: Rng + ?Sized>(&self, rng: &mut R) -> Option<(usize, usize)> {
        if self.len == 0 {
            return None;
        }
        // Treat the table as a grid with `buckets` rows and `max_in_bucket` columns. Pick random cells until one holds
        // an entry. This makes all entries equally likely.
        for _ in 0..RANDOM_TRIES {
            let index = rng.random_range(0..self.buckets);
            let nth = rng.random_range(0..self.max_in_bucket.max(1));
            if nth < self.view(index).len() {
                return Some((index, nth));
            }
        }
        let start = rng.random_range(0..self.buckets);
        let mut indexes = (start..self.buckets).chain(0..start);
        indexes
            .find(|index| self.view(*index).len() > 0)
            .map(|index| (index, 0))
    }

    /// Notifies a running snapshot that an entry is about to be changed or added.
    #[cold]
    fn save_old_value(&mut self, hash: u64, field: &[u8], found: Option<&BucketPosition>) {
        let old = found.map(|place| OldEntry {
            value: self.view(self.index_of(hash)).entry(place).1.into(),
            expire_at_ms: None,
        });
        if let Some(undo) = self.undo.get()
            && hash.reverse_bits() >= undo.cursor
        {
            undo.note(field, old, true);
        }
    }

    /// Returns `true` while a snapshot is partway through the table.
    pub(crate) fn is_being_scanned(&self) -> bool {
        self.undo.is_open()
    }

    /// Notifies a running snapshot that an entry or its expiry is about to change.
    pub(crate) fn save_old_with_expiry(&mut self, field: &[u8], expire_at_ms: Option<i64>) {
        let hash = hash::hash(field);
        let old = self.get(field).map(|value| OldEntry {
            value: value.into(),
            expire_at_ms,
        });
        if let Some(undo) = self.undo.get()
            && hash.reverse_bits() >= undo.cursor
        {
            undo.note(field, old, true);
        }
    }

    /// Continues the snapshot scan: calls `each` for about `most` more entries. Returns `true` when the scan is
    /// complete.
    ///
    /// `each` receives the field and value as they were when the scan began. If the entry has changed since then,
    /// `each` also receives its original expiry time.
    pub(crate) fn walk(
        &mut self,
        most: usize,
        mut each: impl FnMut(&[u8], &[u8], Option<Option<i64>>),
    ) -> bool {
        let Some(undo) = self.undo.get() else { return true };
        let old = undo.take_old();
        if !old.is_empty() {
            old.iter()
                .for_each(|(field, old)| each(field, &old.value, Some(old.expire_at_ms)));
            return false;
        }
        let mut slot = self.undo.take();
        let Some(undo) = slot.get() else { return true };
        let mut visited = 0;
        let done = loop {
            let from = undo.cursor;
            let next = self.scan(from.reverse_bits(), |(field, value)| {
                visited += weight(field.len() + value.len());
                // Skip entries before the cursor, because this bucket may have been merged with one that was already
                // scanned.
                if hash::hash(field).reverse_bits() >= from && !undo.is_changed(field) {
                    each(field, value, None);
                }
            });
            if next == 0 {
                break true;
            }
            undo.cursor = next.reverse_bits();
            if visited >= most {
                break false;
            }
        };
        self.undo = slot;
        if done {
            self.undo.finish();
        }
        done
    }

    fn remove_at(&mut self, index: usize, place: &BucketPosition) {
        if self.undo.is_open() {
            let field: Box<[u8]> = self.view(index).entry(place).0.into();
            self.save_old_value(hash::hash(&field), &field, Some(place));
        }
        self.edit(index, |bucket| bucket.remove::<VALUES>(place));
        self.len -= 1;
        if self.len == 0 {
            *self = Self {
                undo: self.undo.take(),
                ..Self::new()
            };
        }
        // Two bucket merges per removed entry are enough for the bucket count to keep up with the falling entry count.
        for _ in 0..2 {
            if !self.should_merge() {
                break;
            }
            self.merge_one();
        }
    }

    fn weight(&self) -> usize {
        self.sizes.packed + self.sizes.large_len * bucket::LARGE_ENTRY_BYTES
    }

    fn should_split(&self) -> bool {
        self.len > self.buckets * ENTRIES_PER_BUCKET
            || (self.len > self.buckets && self.weight() > self.buckets * BYTES_PER_BUCKET)
    }

    fn should_merge(&self) -> bool {
        let light = self.len < self.buckets * ENTRIES_PER_BUCKET_MIN
            && self.weight() < self.buckets * BYTES_PER_BUCKET_MIN;
        self.buckets > 1 && (light || self.len < self.buckets / 2)
    }

    /// Splits one bucket: appends a new bucket and redistributes the entries between the two.
    fn split_one(&mut self) {
        let new = self.buckets;
        let bit = top_bit(new);
        let buddy = new ^ bit;
        let mut moved = PackedBucket::default();
        self.edit(buddy, |bucket| {
            moved = bucket.split::<VALUES>(|field| hash::hash(field) & bit as u64 != 0);
        });
        match self.chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK => chunk.push(PackedBucket::default()),
            _ => {
                let mut chunk = Vec::with_capacity(CHUNK);
                chunk.push(PackedBucket::default());
                self.chunks.push(chunk);
            }
        }
        self.buckets += 1;
        self.edit(new, |bucket| *bucket = moved);
    }

    /// Merges the last bucket back into the bucket it was split from.
    fn merge_one(&mut self) {
        let last = self.buckets - 1;
        let buddy = last ^ top_bit(last);
        let mut moved = PackedBucket::default();
        self.edit(last, |bucket| moved = std::mem::take(bucket));
        self.edit(buddy, |bucket| bucket.absorb::<VALUES>(moved));
        self.buckets -= 1;
        if let Some(chunk) = self.chunks.last_mut() {
            chunk.pop();
            if chunk.is_empty() {
                self.chunks.pop();
            } else if self.chunks.len() == 1 {
                let chunk = &mut self.chunks[0];
                if chunk.len() < chunk.capacity() / 4 {
                    chunk.shrink_to(chunk.len() * 2);
                }
            }
        }
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
    }

    #[inline]
    fn view(&self, index: usize) -> BucketView<'_, VALUES> {
        self.chunks[index >> CHUNK_BITS][index & (CHUNK - 1)].view()
    }

    /// Modifies a bucket and updates the size totals. All bucket changes go through here.
    fn edit(&mut self, index: usize, change: impl FnOnce(&mut PackedBucket)) {
        let bucket = &mut self.chunks[index >> CHUNK_BITS][index & (CHUNK - 1)];
        let before = bucket.sizes();
        change(bucket);
        let after = bucket.sizes();
        self.max_in_bucket = self.max_in_bucket.max(bucket.view::<VALUES>().len());
        self.sizes = Sizes {
            packed: self.sizes.packed + after.packed - before.packed,
            rest: self.sizes.rest + after.rest - before.rest,
            large_len: self.sizes.large_len + after.large_len - before.large_len,
        };
    }

    /// Returns the bucket index for a hash.
    #[inline]
    fn index_of(&self, hash: u64) -> usize {
        let low = top_bit(self.buckets);
        let index = hash as usize & (low << 1).wrapping_sub(1);
        if index < self.buckets { index } else { index ^ low }
    }

    /// Returns the number of low hash bits that select this bucket.
    fn depth_of(&self, index: usize) -> u32 {
        let low = top_bit(self.buckets);
        let split = self.buckets - low;
        low.trailing_zeros() + u32::from(index >= low || index < split)
    }
}

impl<const VALUES: bool> Defragment for PackedTable<VALUES> {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        if step == 0 {
            relocator.vec(&mut self.chunks);
        }
        if step < self.buckets {
            let chunk = &mut self.chunks[step / CHUNK];
            if step.is_multiple_of(CHUNK) {
                relocator.vec(chunk);
            }
            chunk[step % CHUNK].relocate(relocator);
        }
        step + 1 < self.buckets
    }
}

/// Rounds `number`, which must not be 0, down to a power of two.
#[inline]
fn top_bit(number: usize) -> usize {
    1 << number.ilog2()
}

/// An iterator over a table's entries, in bucket order.
#[derive(Clone)]
pub struct PackedTableIter<'a, const VALUES: bool> {
    table: &'a PackedTable<VALUES>,
    next_bucket: usize,
    view: Option<(BucketView<'a, VALUES>, BucketPositions<'a, VALUES>)>,
    left: usize,
}

impl<'a, const VALUES: bool> Iterator for PackedTableIter<'a, VALUES> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            if let Some((view, places)) = &mut self.view
                && let Some(place) = places.next()
            {
                self.left -= 1;
                return Some(view.entry(&place));
            }
            if self.next_bucket == self.table.buckets {
                return None;
            }
            checkpoint();
            let view = self.table.view(self.next_bucket);
            self.next_bucket += 1;
            self.view = Some((view, view.places()));
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<const VALUES: bool> ExactSizeIterator for PackedTableIter<'_, VALUES> {}
impl<const VALUES: bool> std::iter::FusedIterator for PackedTableIter<'_, VALUES> {}
