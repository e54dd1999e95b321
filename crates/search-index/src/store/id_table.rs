//! A hash table that finds the ID of a byte string. The caller stores the strings.
//!
//! It uses linear probing and keeps the hash next to the ID. A lookup therefore reads one cache line, and the table
//! grows without reading the strings.

use std::hash::BuildHasher;

use crate::memory::vec_bytes;
use crate::short_bytes::ShortBytes;

const MIN_CELLS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct IdTable {
    /// The length is zero or a power of two. At least a quarter of the cells are vacant.
    cells: Vec<IdCell>,
    len: usize,
    hasher: foldhash::fast::RandomState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IdCell {
    hash: u32,
    id: u32,
}

const VACANT: IdCell = IdCell {
    hash: 0,
    id: u32::MAX,
};

impl IdTable {
    #[inline]
    pub(super) fn hash(&self, text: &ShortBytes) -> u32 {
        let hash = self.hasher.hash_one(text);
        (hash ^ (hash >> 32)) as u32
    }

    /// Returns the first ID with this hash for which `accepts` is true.
    #[inline]
    pub(super) fn find(&self, hash: u32, accepts: impl Fn(u32) -> bool) -> Option<u32> {
        let position = self.probe(hash, |cell| cell.hash == hash && accepts(cell.id))?;
        Some(self.cells[position].id).filter(|&id| id != VACANT.id)
    }

    /// Returns the ID in the first cell probed for `hash`, as a prefetch hint. It may be another string's ID, or
    /// invalid.
    #[inline]
    pub(super) fn likely_id(&self, hash: u32) -> u32 {
        let position = hash as usize & self.cells.len().wrapping_sub(1);
        self.cells.get(position).unwrap_or(&VACANT).id
    }

    /// Adds an ID that is not in the table.
    pub(super) fn insert(&mut self, hash: u32, id: u32) {
        self.len += 1;
        if self.len * 4 > self.cells.len() * 3 {
            let larger = vec![VACANT; (self.cells.len() * 2).max(MIN_CELLS)];
            let cells = std::mem::replace(&mut self.cells, larger);
            for cell in cells.into_iter().filter(|&cell| cell != VACANT) {
                self.place(cell);
            }
        }
        self.place(IdCell { hash, id });
    }

    /// Removes an ID that is in the table.
    pub(super) fn remove(&mut self, hash: u32, id: u32) {
        let Some(mut hole) = self.probe(hash, |cell| cell.id == id) else {
            return;
        };
        debug_assert_eq!(self.cells[hole].id, id);
        self.len -= 1;
        // Backward-shift deletion: a lookup stops at a vacant cell, so any later entry whose probe sequence crosses the
        // hole must move into it.
        let mask = self.cells.len() - 1;
        let mut next = (hole + 1) & mask;
        while self.cells[next] != VACANT {
            let probed = next.wrapping_sub(self.cells[next].hash as usize) & mask;
            if probed >= next.wrapping_sub(hole) & mask {
                self.cells[hole] = self.cells[next];
                hole = next;
            }
            next = (next + 1) & mask;
        }
        self.cells[hole] = VACANT;
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        vec_bytes(&self.cells)
    }

    fn place(&mut self, cell: IdCell) {
        let position = self.probe(cell.hash, |_| false).expect("the table has cells");
        self.cells[position] = cell;
    }

    /// Probes from `hash` and returns the index of the first cell that is vacant or satisfies `wanted`. Returns `None`
    /// if the table has no cells.
    #[inline]
    fn probe(&self, hash: u32, wanted: impl Fn(IdCell) -> bool) -> Option<usize> {
        let mask = self.cells.len().checked_sub(1)?;
        let mut position = hash as usize & mask;
        while self.cells[position] != VACANT && !wanted(self.cells[position]) {
            position = (position + 1) & mask;
        }
        Some(position)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn finds_ids_whose_hashes_collide(toggled in proptest::collection::vec(0..40_u32, 0..200)) {
            // These hashes form one cluster that wraps around the end of the table.
            let hash = |id: u32| (id % 7).wrapping_sub(4);
            let (mut table, mut model) = (IdTable::default(), BTreeSet::new());
            for id in toggled {
                if model.remove(&id) {
                    table.remove(hash(id), id);
                } else {
                    model.insert(id);
                    table.insert(hash(id), id);
                }
                let found = (0..40).filter_map(|id| table.find(hash(id), |other| other == id));
                prop_assert_eq!(&found.collect::<BTreeSet<_>>(), &model);
            }
        }
    }
}
