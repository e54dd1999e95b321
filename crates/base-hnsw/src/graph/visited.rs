//! The set of nodes that a search has visited.

use std::cell::Cell;

thread_local! {
    /// An all-zero bit set that searches reuse. Allocating a new one would be wasteful, because a search visits only a
    /// small part of a large graph.
    static SPARE_BITS: Cell<Vec<u64>> = const { Cell::new(Vec::new()) };
}

/// A set of node IDs. The time to fill and clear it depends on the number of members, not on the size of the graph.
pub(super) struct VisitedNodes {
    bits: Vec<u64>,
    ids: Vec<u32>,
}

impl VisitedNodes {
    /// Creates an empty set for IDs below `nodes`.
    pub(super) fn new(nodes: u32) -> Self {
        let mut bits = SPARE_BITS.take();
        bits.resize(bits.len().max(nodes.div_ceil(64) as usize), 0);
        Self {
            bits,
            ids: Vec::with_capacity(256),
        }
    }

    /// Returns the members in the order of their insertion.
    pub(super) fn ids(&self) -> &[u32] {
        &self.ids
    }

    /// Adds `ids` to the set, and returns the IDs that were not already present.
    pub(super) fn insert_all(&mut self, ids: &[u32]) -> &[u32] {
        let start = self.ids.len();
        self.ids.extend_from_slice(ids);
        let mut end = start;
        // The loop is branchless, because the CPU could not predict whether a node was already visited.
        for &id in ids {
            let (word, bit) = (&mut self.bits[id as usize / 64], 1 << (id % 64));
            self.ids[end] = id;
            end += usize::from(*word & bit == 0);
            *word |= bit;
        }
        self.ids.truncate(end);
        &self.ids[start..]
    }
}

impl Drop for VisitedNodes {
    fn drop(&mut self) {
        self.ids.iter().for_each(|&id| self.bits[id as usize / 64] = 0);
        SPARE_BITS.set(std::mem::take(&mut self.bits));
    }
}
