//! The sparse array. Gaps between indexes cost neither time nor memory, regardless of their size.
//!
//! Must not know: keys, RESP, RDB.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use holdfast_storage::encoding::measured::{Measured, Part};

use crate::chunk::ArrayChunk;

/// The highest valid index. With this limit, the length of an array fits into a `u64`.
pub(crate) const MAX_INDEX: u64 = u64::MAX - 1;

/// An ordered map from indexes to strings. The elements are stored in chunks, which clones share copy-on-write.
///
/// Adjacent chunks are merged whenever their elements fit into one chunk, so the array stays compact.
#[derive(Clone, Debug, Default)]
pub(crate) struct SparseArray {
    /// The chunks, keyed by their first index.
    chunks: BTreeMap<u64, Arc<ArrayChunk>>,
    /// The heap usage of the chunks.
    bytes: usize,
    count: usize,
    /// The index that ARINSERT writes next. It exceeds [`MAX_INDEX`] when no index is left.
    pub(crate) cursor: u64,
}

impl SparseArray {
    /// Returns the number of elements.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the highest index plus one, or 0 for an empty array.
    pub(crate) fn len(&self) -> u64 {
        self.chunks
            .last_key_value()
            .map_or(0, |(_, chunk)| chunk.last() + 1)
    }

    /// Returns the cursor, or `None` if it is past the highest valid index.
    pub(crate) fn next_index(&self) -> Option<u64> {
        (self.cursor <= MAX_INDEX).then_some(self.cursor)
    }

    pub(crate) fn chunks(&self) -> impl ExactSizeIterator<Item = &ArrayChunk> {
        self.chunks.values().map(Arc::as_ref)
    }

    /// Returns the heap usage of all chunks.
    pub(crate) fn chunk_bytes(&self) -> usize {
        self.bytes
    }

    fn add_chunk(&mut self, chunk: Arc<ArrayChunk>) {
        self.bytes += chunk.memory_usage();
        self.chunks.insert(chunk.first(), chunk);
    }

    fn take_chunk(&mut self, key: u64) -> Option<Arc<ArrayChunk>> {
        self.chunks
            .remove(&key)
            .inspect(|chunk| self.bytes -= chunk.memory_usage())
    }

    /// Copies the chunks that this array shares with a clone.
    pub(crate) fn unshare(&mut self) {
        (self.chunks.values_mut()).for_each(|chunk| _ = Arc::make_mut(chunk));
    }

    pub(crate) fn get(&self, index: u64) -> Option<&[u8]> {
        let (_, chunk) = self.chunks.range(..=index).next_back()?;
        chunk.find(index).ok().map(|position| chunk.value(position))
    }

    /// Iterates over all elements in index order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.scan(0, MAX_INDEX)
    }

    /// Iterates over the elements from `start` to `end` inclusive. Runs backward if `start` is greater than `end`.
    pub(crate) fn scan(&self, start: u64, end: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let range = start.min(end)..=start.max(end);
        let mut elements = self
            .chunks
            .range(self.keys_for(&range))
            .flat_map(move |(_, chunk)| {
                chunk
                    .positions(&range)
                    .map(move |position| (chunk.index(position), chunk.value(position)))
            });
        std::iter::from_fn(move || {
            if start <= end {
                elements.next()
            } else {
                elements.next_back()
            }
        })
    }

    /// Sets the element at `index`, which must not exceed [`MAX_INDEX`]. Returns `true` if the element is new.
    pub(crate) fn set(&mut self, index: u64, value: &[u8]) -> bool {
        if let Some((_, chunk)) = self.chunks.range_mut(..=index).next_back()
            && chunk.can_set(index, value)
        {
            let old_size = Measured::new(Arc::make_mut(chunk), &mut self.bytes).set(index, value);
            if old_size.is_some_and(|size| size > value.len()) {
                self.merge_around(index);
            }
            self.count += usize::from(old_size.is_none());
            return old_size.is_none();
        }
        let is_new = self.remove(index..=index) == 0;
        self.split_at(index);
        self.add_chunk(Arc::new(ArrayChunk::new(index, value)));
        self.count += 1;
        self.merge_around(index);
        is_new
    }

    /// Removes the elements whose indexes are in `range`, and returns how many were removed. The range's start must not
    /// be greater than its end.
    pub(crate) fn remove(&mut self, range: RangeInclusive<u64>) -> usize {
        let affected: Vec<_> = self
            .chunks
            .range(self.keys_for(&range))
            .map(|(&key, chunk)| (key, chunk.positions(&range)))
            .filter(|(_, positions)| !positions.is_empty())
            .collect();
        let mut removed = 0;
        for (key, positions) in affected {
            removed += positions.len();
            if let Some(mut chunk) = self.take_chunk(key)
                && positions.len() < chunk.len()
            {
                Arc::make_mut(&mut chunk).remove(positions);
                self.add_chunk(chunk);
            }
        }
        if removed > 0 {
            self.count -= removed;
            self.merge_around(*range.start());
        }
        removed
    }

    /// Iterates backward from index `end - 1`, yielding `None` for empty slots. After index 0, the iterator wraps
    /// around to the highest index. It is therefore infinite for a non-empty array.
    pub(crate) fn slots_before(&self, end: u64) -> impl Iterator<Item = Option<&[u8]>> {
        (0..end)
            .rev()
            .chain((0..self.len()).rev().cycle())
            .map(|index| self.get(index))
    }

    /// Prepares the array for use as a ring buffer with `size` slots.
    ///
    /// The array is rebuilt if the ring shrinks, or if it grows after wrapping around. The rebuild walks backward from
    /// the cursor and collects up to `size` elements, stopping at the first empty slot. It stores these elements from
    /// index 0, oldest first.
    pub(crate) fn resize_ring(&mut self, size: u64) {
        let len = self.len();
        let has_wrapped = (1..len).contains(&self.cursor);
        if size == len || (size > len && !has_wrapped) {
            return;
        }
        let newest: Vec<&[u8]> = (0..size.min(len))
            .zip(self.slots_before(self.cursor % len))
            .map_while(|(_, slot)| slot)
            .collect();
        let mut ring = Self::default();
        for value in newest.into_iter().rev() {
            ring.set(ring.cursor, value);
            ring.cursor += 1;
        }
        *self = ring;
    }

    /// Returns the keys of the chunks that may contain the array indexes in `range`.
    fn keys_for(&self, range: &RangeInclusive<u64>) -> RangeInclusive<u64> {
        let first = self.chunks.range(..=*range.start()).next_back();
        first.map_or(0, |(&key, _)| key)..=*range.end()
    }

    /// Splits the chunk that has elements on both sides of `index`, if there is one.
    fn split_at(&mut self, index: u64) {
        if let Some((_, chunk)) = self.chunks.range_mut(..index).next_back()
            && chunk.last() > index
        {
            let (Ok(position) | Err(position)) = chunk.find(index);
            let tail = Measured::new(Arc::make_mut(chunk), &mut self.bytes).split_off(position);
            self.add_chunk(Arc::new(tail));
        }
    }

    /// Merges adjacent chunks near `index` where they fit into one.
    fn merge_around(&mut self, index: u64) {
        // Check two chunks on each side of `index`. The caller may have shrunk the direct neighbors. A neighbor may
        // then be small enough to merge with the chunk beyond it.
        let Some(mut key) = self
            .chunks
            .range(..=index)
            .nth_back(2)
            .or(self.chunks.first_key_value())
            .map(|(&key, _)| key)
        else {
            return;
        };
        for _ in 0..4 {
            let mut pair = self.chunks.range_mut(key..);
            let (Some((_, chunk)), Some((&next_key, next))) = (pair.next(), pair.next()) else {
                return;
            };
            if chunk.can_append(next) {
                Measured::new(Arc::make_mut(chunk), &mut self.bytes).append(next);
                self.take_chunk(next_key);
            } else {
                key = next_key;
            }
        }
    }
}
