//! The ordered index of a large sorted set: a counted B+tree over (score, id). Finding an entry's rank and finding the
//! entry at a rank are both O(log n).
//!
//! The caller's [`TreeSearch`] guides each search by reporting which entries precede the target position.
//!
//! Must not know: the members, or how ties are broken.

mod node;
mod search;
#[cfg(test)]
mod tests;

use super::member_slab::MemberId;
use super::relocate::{Defragment, Relocator};
use holdfast_base_memory::request::checkpoint;
use node::{Edge, Leaf, NodeCounts, TreeNode};
pub(crate) use search::{ById, ByScore, TreeSearch};
use std::ops::Range;

/// A tree entry, consisting of a member's score and id.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ScoreEntry {
    /// The member's score, which is never NaN.
    pub(crate) score: f64,
    pub(crate) id: MemberId,
}

/// A tree of entries that can be accessed by zero-based rank. The caller defines the order.
///
/// ```text
/// inner: first entry, count and pointer of each child      first entries are kept up to date, so a search never
///          |            |                                  compares against a removed entry
///        inner        inner
///        |   |        |   |
///      leaf leaf ... leaf leaf     scores (63 x 8 bytes) are separate from ids (63 x 4), so a search reads only scores
/// ```
///
/// Leaves are not linked. An iterator looks up the next leaf by rank, which costs a few nanoseconds per entry.
#[derive(Debug, Clone)]
pub(crate) struct ScoreTree {
    root: TreeNode,
    len: usize,
    totals: NodeCounts,
}

impl ScoreTree {
    pub(crate) fn new() -> Self {
        Self {
            root: TreeNode::new_leaf(),
            len: 0,
            totals: NodeCounts { leaves: 1, inners: 0 },
        }
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of entries before the position that `search` finds.
    #[inline]
    pub(crate) fn rank(&self, mut search: impl TreeSearch) -> usize {
        let mut rank = 0;
        let mut node = &self.root;
        loop {
            match node {
                TreeNode::Leaf(leaf) => return rank + leaf.rank(&mut search),
                TreeNode::Inner(inner) => {
                    let at = inner.child_towards(&mut search);
                    rank += inner.count_before(at);
                    node = inner.child(at);
                }
            }
        }
    }

    /// Returns the entry with this rank.
    pub(crate) fn get(&self, rank: usize) -> Option<ScoreEntry> {
        let (leaf, at) = self.leaf(rank)?;
        Some(leaf.get(at))
    }

    /// Inserts an entry at the search position.
    pub(crate) fn insert(&mut self, entry: ScoreEntry, mut search: impl TreeSearch) {
        self.len += 1;
        let edge = Edge {
            first: true,
            last: true,
        };
        if let Some(right) = self.root.insert(entry, edge, &mut search, &mut self.totals) {
            let left = std::mem::replace(&mut self.root, TreeNode::new_leaf());
            self.root = TreeNode::new_inner(left, right);
            self.totals.inners += 1;
        }
    }

    /// Removes up to `most` entries starting at `rank`, but stops at the end of the leaf. Passes the entries to `each`
    /// in order. Returns the number removed, which is 0 only if `rank` is out of range or `most` is 0.
    pub(crate) fn remove_run(&mut self, rank: usize, most: usize, mut each: impl FnMut(ScoreEntry)) -> usize {
        if rank >= self.len || most == 0 {
            return 0;
        }
        let removed = self.root.remove_run(rank, most, &mut each, &mut self.totals);
        self.len -= removed;
        while let Some(root) = self.root.only_child() {
            self.root = root;
            self.totals.inners -= 1;
        }
        if self.len == 0 {
            *self = Self::new();
        }
        removed
    }

    /// Changes the score of the entry at `rank`. The new score must not change its rank.
    pub(crate) fn set_score(&mut self, rank: usize, score: f64) {
        if rank < self.len {
            self.root.set_score(rank, score);
        }
    }

    /// Returns a double-ended iterator over the entries with these ranks. The range is clamped to the tree's size.
    pub(crate) fn iter(&self, ranks: Range<usize>) -> TreeIter<'_> {
        let end = ranks.end.min(self.len);
        TreeIter {
            tree: self,
            ranks: ranks.start.min(end)..end,
            front: None,
            back: None,
        }
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.totals.heap_bytes()
    }

    /// Returns the number of heap allocations.
    pub(crate) fn allocations(&self) -> usize {
        self.totals.leaves + self.totals.inners
    }

    /// Finds the entry at `rank`. Returns its leaf, and its index in that leaf.
    fn leaf(&self, mut rank: usize) -> Option<(&Leaf, usize)> {
        if rank >= self.len {
            return None;
        }
        let mut node = &self.root;
        loop {
            match node {
                TreeNode::Leaf(leaf) => return Some((leaf, rank)),
                TreeNode::Inner(inner) => {
                    let (at, within) = inner.child_at_rank(rank);
                    rank = within;
                    node = inner.child(at);
                }
            }
        }
    }
}

impl Defragment for ScoreTree {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        const RANKS_PER_STEP: usize = 512;
        let ranks = step * RANKS_PER_STEP..(step + 1) * RANKS_PER_STEP;
        self.root.relocate(0, &ranks, relocator);
        ranks.end < self.len
    }
}

/// Iterator of [`ScoreTree::iter`].
#[derive(Debug, Clone)]
pub(crate) struct TreeIter<'a> {
    tree: &'a ScoreTree,
    ranks: Range<usize>,
    /// The leaf that holds the entry at rank `ranks.start`, and the entry's index in that leaf.
    front: Option<(&'a Leaf, usize)>,
    /// The cursor for reverse iteration: the leaf that holds the last remaining entry, and that entry's index plus one.
    back: Option<(&'a Leaf, usize)>,
}

impl Iterator for TreeIter<'_> {
    type Item = ScoreEntry;

    fn next(&mut self) -> Option<ScoreEntry> {
        let rank = self.ranks.next()?;
        let (leaf, at) = match self.front {
            Some((leaf, at)) if at < leaf.len() => (leaf, at),
            Some(_) | None => {
                checkpoint();
                self.tree.leaf(rank)?
            }
        };
        self.front = Some((leaf, at + 1));
        Some(leaf.get(at))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for TreeIter<'_> {
    fn next_back(&mut self) -> Option<ScoreEntry> {
        let rank = self.ranks.next_back()?;
        let (leaf, at) = match self.back {
            Some((leaf, end)) if end > 0 => (leaf, end - 1),
            Some(_) | None => {
                checkpoint();
                self.tree.leaf(rank)?
            }
        };
        self.back = Some((leaf, at));
        Some(leaf.get(at))
    }
}

impl ExactSizeIterator for TreeIter<'_> {}
