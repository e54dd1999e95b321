//! A chunk of an array: a few elements sorted by index, with their values packed into one buffer.
//!
//! Must not know: other chunks.

use std::ops::{Range, RangeInclusive};

use holdfast_storage::encoding::measured::Part;
use holdfast_storage::encoding::size_class::round_up;

/// Maximum number of elements in a chunk.
pub(crate) const MAX_ELEMENTS: usize = 128;
/// Maximum total size of the values in a chunk. A larger value has a chunk of its own.
const MAX_BYTES: usize = 4096;
const _: () = assert!(MAX_BYTES <= u16::MAX as usize);

/// One or more elements in index order. An element's *position* is its rank within the chunk.
///
/// ```text
/// {7: "ab", 8: "", 9: "c"}     first 7   indexes []        starts [0, 2, 2]   bytes "abc"     (dense)
/// {7: "ab", 500: "c"}          first 7   indexes [7, 500]  starts [0, 2]      bytes "abc"     (sparse)
/// ```
#[derive(Clone, Debug)]
pub(crate) struct ArrayChunk {
    first: u64,
    /// The index of each element. Empty if the indexes are consecutive.
    indexes: Vec<u64>,
    /// The offset of each value in `bytes`.
    starts: Vec<u16>,
    bytes: Vec<u8>,
}

impl ArrayChunk {
    pub(crate) fn new(index: u64, value: &[u8]) -> Self {
        Self {
            first: index,
            indexes: Vec::new(),
            starts: vec![0],
            bytes: value.to_vec(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn last(&self) -> u64 {
        self.index(self.len() - 1)
    }

    pub(crate) fn is_dense(&self) -> bool {
        self.indexes.is_empty()
    }

    pub(crate) fn index(&self, position: usize) -> u64 {
        if self.is_dense() {
            self.first + position as u64
        } else {
            self.indexes[position]
        }
    }

    pub(crate) fn value(&self, position: usize) -> &[u8] {
        &self.bytes[self.start(position)..self.start(position + 1)]
    }

    /// Returns `Ok(position)` if `index` is present, or `Err(insertion position)` if not, like `binary_search`.
    pub(crate) fn find(&self, index: u64) -> Result<usize, usize> {
        if !self.is_dense() {
            return self.indexes.binary_search(&index);
        }
        match index.checked_sub(self.first) {
            None => Err(0),
            Some(position) if position < self.len() as u64 => Ok(position as usize),
            Some(_) => Err(self.len()),
        }
    }

    /// Returns the positions of the elements whose indexes are in `range`.
    pub(crate) fn positions(&self, range: &RangeInclusive<u64>) -> Range<usize> {
        let (Ok(start) | Err(start)) = self.find(*range.start());
        let (Ok(end) | Err(end)) = self.find(*range.end()).map(|position| position + 1);
        start..end
    }

    /// Returns `true` if `value` can be stored at `index` without exceeding the chunk's limits. Always returns `false`
    /// if the chunk is already oversized.
    pub(crate) fn can_set(&self, index: u64, value: &[u8]) -> bool {
        let Some(room) = MAX_BYTES.checked_sub(self.bytes.len()) else {
            return false;
        };
        match self.find(index) {
            Ok(position) => value.len() <= room + self.value(position).len(),
            Err(_) => value.len() <= room && self.len() < MAX_ELEMENTS,
        }
    }

    /// Sets an element and returns the size of its old value. [`Self::can_set`] must have returned `true`.
    pub(crate) fn set(&mut self, index: u64, value: &[u8]) -> Option<usize> {
        let found = self.find(index);
        let (Ok(position) | Err(position)) = found;
        if found.is_err() {
            if !(self.is_dense() && index == self.last() + 1) {
                self.edit_indexes(|indexes| {
                    indexes.reserve_exact(1);
                    indexes.insert(position, index);
                });
            }
            self.starts.insert(position, self.start(position) as u16);
        }
        let old_size = self.replace_bytes(position..position + 1, value);
        found.is_ok().then_some(old_size)
    }

    /// Removes the elements at `positions`. At least one element must remain.
    pub(crate) fn remove(&mut self, positions: Range<usize>) {
        self.edit_indexes(|indexes| drop(indexes.drain(positions.clone())));
        self.replace_bytes(positions.clone(), &[]);
        self.starts.drain(positions);
        self.starts.shrink_to_fit();
    }

    /// Moves the elements from `position` onward to a new chunk. Neither chunk may become empty.
    pub(crate) fn split_off(&mut self, position: usize) -> Self {
        let mut tail = self.clone();
        tail.remove(0..position);
        self.remove(position..self.len());
        tail
    }

    /// Returns `true` if the elements of both chunks fit into one.
    pub(crate) fn can_append(&self, next: &Self) -> bool {
        self.len() + next.len() <= MAX_ELEMENTS && self.bytes.len() + next.bytes.len() <= MAX_BYTES
    }

    /// Appends the elements of `next`, whose indexes must be higher than this chunk's. [`Self::can_append`] must have
    /// returned `true`.
    pub(crate) fn append(&mut self, next: &Self) {
        self.edit_indexes(|indexes| indexes.extend((0..next.len()).map(|position| next.index(position))));
        let offset = self.bytes.len() as u16;
        self.starts.extend(next.starts.iter().map(|start| start + offset));
        self.bytes.reserve_exact(next.bytes.len());
        self.bytes.extend_from_slice(&next.bytes);
    }

    fn start(&self, position: usize) -> usize {
        self.starts
            .get(position)
            .map_or(self.bytes.len(), |&start| start.into())
    }

    /// Replaces the bytes of the values at `positions` and updates the later offsets. Returns the old size.
    fn replace_bytes(&mut self, positions: Range<usize>, new: &[u8]) -> usize {
        let old = self.start(positions.start)..self.start(positions.end);
        self.bytes.reserve_exact(new.len().saturating_sub(old.len()));
        self.bytes.splice(old.clone(), new.iter().copied());
        self.bytes.shrink_to_fit();
        for start in &mut self.starts[positions.end..] {
            *start = *start - old.len() as u16 + new.len() as u16;
        }
        old.len()
    }

    /// Passes the full list of indexes to `edit`. If the edited indexes are consecutive, only the first index is
    /// stored.
    fn edit_indexes(&mut self, edit: impl FnOnce(&mut Vec<u64>)) {
        if self.is_dense() {
            self.indexes = (self.first..=self.last()).collect();
        }
        edit(&mut self.indexes);
        self.first = self.indexes[0];
        let last = self.indexes.len() - 1;
        if self.indexes[last] - self.first == last as u64 {
            self.indexes.clear();
        }
        self.indexes.shrink_to_fit();
    }
}

impl Part for ArrayChunk {
    fn memory_usage(&self) -> usize {
        /// Approximate size of a chunk's reference counts and B-tree entry.
        const OVERHEAD_BYTES: usize = 48;
        let buffers = [
            size_of_val(&*self.indexes),
            size_of_val(&*self.starts),
            self.bytes.len(),
        ];
        OVERHEAD_BYTES + size_of::<Self>() + buffers.map(round_up).iter().sum::<usize>()
    }
}
