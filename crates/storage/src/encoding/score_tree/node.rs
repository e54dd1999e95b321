//! The nodes of the score tree, and the code that splits and merges them.
//!
//! All leaves are at the same depth. A non-root node is never empty and is normally at least a quarter full. The
//! leftmost or rightmost node of a level may be emptier, if entries were inserted at that end of the tree.
//!
//! Must not know: ranks outside a node's own subtree.

use std::ops::Range;

use super::search::SCORES_PER_LINE;
use super::{ScoreEntry, TreeSearch};
use crate::encoding::relocate::Relocator;

/// Maximum number of entries per leaf, chosen so that a leaf fills the allocator's 768-byte size class. A leaf takes 12
/// bytes per entry, plus one unused score slot and a length field.
const LEAF_CAPACITY: usize = 63;
/// Maximum number of children per inner node, chosen so that a node fills 1024 bytes. A node takes 32 bytes per child,
/// plus one unused score slot and a length field.
const INNER_CAPACITY: usize = 31;

/// Length of the score arrays, rounded up to whole cache lines. The last slot is always vacant.
const LEAF_SCORES: usize = LEAF_CAPACITY.next_multiple_of(SCORES_PER_LINE);
const INNER_SCORES: usize = INNER_CAPACITY.next_multiple_of(SCORES_PER_LINE);

const _: () = assert!(size_of::<Leaf>() <= 768 && size_of::<InnerNode>() <= 1024);

/// The tree's node counts.
#[derive(Debug, Clone)]
pub(super) struct NodeCounts {
    pub(super) leaves: usize,
    pub(super) inners: usize,
}

impl NodeCounts {
    pub(super) fn heap_bytes(&self) -> usize {
        self.leaves * size_of::<Leaf>() + self.inners * size_of::<InnerNode>()
    }
}

/// Records whether a node is the leftmost or rightmost one on its level of the tree.
///
/// A full node is normally split in half. But if the new entry goes at either end of the tree, the node stays full and
/// the entry gets a new node. This saves memory when members are added in score order, as with timestamps.
#[derive(Debug, Clone, Copy)]
pub(super) struct Edge {
    pub(super) first: bool,
    pub(super) last: bool,
}

#[derive(Debug, Clone)]
pub(super) enum TreeNode {
    Leaf(Box<Leaf>),
    Inner(Box<InnerNode>),
}

#[derive(Debug, Clone)]
pub(super) struct Leaf {
    /// The entries' scores. Vacant slots hold NaN, so that every comparison with them is false.
    scores: [f64; LEAF_SCORES],
    ids: [u32; LEAF_CAPACITY],
    len: u16,
}

#[derive(Debug, Clone)]
pub(super) struct InnerNode {
    /// `scores[i]` and `ids[i]` describe the first entry under child `i`. `counts[i]` is the number of entries under
    /// that child. Unused elements of `scores` hold NaN.
    scores: [f64; INNER_SCORES],
    ids: [u32; INNER_CAPACITY],
    counts: [u32; INNER_CAPACITY],
    children: [Option<TreeNode>; INNER_CAPACITY],
    len: u16,
}

/// The summary that an inner node stores for each child.
#[derive(Debug, Clone, Copy, PartialEq)]
struct ChildSummary {
    first: ScoreEntry,
    count: u32,
}

impl TreeNode {
    pub(super) fn new_leaf() -> Self {
        TreeNode::Leaf(Box::new(Leaf::empty()))
    }

    pub(super) fn new_inner(left: TreeNode, right: TreeNode) -> Self {
        let mut inner = Box::new(InnerNode::empty());
        inner.insert_child(0, left);
        inner.insert_child(1, right);
        TreeNode::Inner(inner)
    }

    /// Inserts an entry. Returns the new right sibling if the node split.
    pub(super) fn insert<S: TreeSearch>(
        &mut self,
        entry: ScoreEntry,
        edge: Edge,
        search: &mut S,
        totals: &mut NodeCounts,
    ) -> Option<TreeNode> {
        match self {
            TreeNode::Leaf(leaf) => {
                let right = leaf.insert(entry, edge, search)?;
                totals.leaves += 1;
                Some(TreeNode::Leaf(right))
            }
            TreeNode::Inner(inner) => {
                let right = inner.insert(entry, edge, search, totals)?;
                totals.inners += 1;
                Some(TreeNode::Inner(right))
            }
        }
    }

    /// Removes consecutive entries from one leaf, and returns the number removed. `most` limits that number. The
    /// removal starts with the entry at `rank`, which must exist.
    pub(super) fn remove_run<F: FnMut(ScoreEntry)>(
        &mut self,
        rank: usize,
        most: usize,
        each: &mut F,
        totals: &mut NodeCounts,
    ) -> usize {
        match self {
            TreeNode::Leaf(leaf) => leaf.remove_run(rank, most, each),
            TreeNode::Inner(inner) => inner.remove_run(rank, most, each, totals),
        }
    }

    /// Sets the score of the entry at `rank`, which must exist.
    pub(super) fn set_score(&mut self, rank: usize, score: f64) {
        match self {
            TreeNode::Leaf(leaf) => leaf.scores[rank] = score,
            TreeNode::Inner(inner) => {
                let (at, within) = inner.child_at_rank(rank);
                inner.child_mut(at).set_score(within, score);
                inner.refresh_first(at);
            }
        }
    }

    /// Removes and returns the child if this is an inner node with exactly one child.
    pub(super) fn only_child(&mut self) -> Option<TreeNode> {
        match self {
            TreeNode::Leaf(_) => None,
            TreeNode::Inner(inner) if inner.len == 1 => inner.children[0].take(),
            TreeNode::Inner(_) => None,
        }
    }

    fn head(&self) -> ChildSummary {
        match self {
            TreeNode::Leaf(leaf) => ChildSummary {
                first: leaf.get(0),
                count: u32::from(leaf.len),
            },
            TreeNode::Inner(inner) => ChildSummary {
                first: inner.first(0),
                count: inner.counts[..inner.len()].iter().sum(),
            },
        }
    }

    fn first(&self) -> ScoreEntry {
        match self {
            TreeNode::Leaf(leaf) => leaf.get(0),
            TreeNode::Inner(inner) => inner.first(0),
        }
    }

    fn is_underfull(&self) -> bool {
        match self {
            TreeNode::Leaf(leaf) => leaf.len() < LEAF_CAPACITY / 4,
            TreeNode::Inner(inner) => inner.len() < INNER_CAPACITY / 4,
        }
    }

    /// Defragments part of this subtree. A node is passed to `relocator` if the rank of its first entry is in `ranks`.
    /// `first_rank` is the rank of the subtree's first entry.
    pub(crate) fn relocate(&mut self, first_rank: usize, ranks: &Range<usize>, relocator: &mut Relocator) {
        match self {
            TreeNode::Leaf(leaf) if ranks.contains(&first_rank) => relocator.boxed(leaf),
            TreeNode::Leaf(_) => {}
            TreeNode::Inner(inner) => {
                if ranks.contains(&first_rank) {
                    relocator.boxed(inner);
                }
                let mut start = first_rank;
                for at in 0..inner.len() {
                    let end = start + inner.counts[at] as usize;
                    if start < ranks.end && ranks.start < end {
                        inner.child_mut(at).relocate(start, ranks, relocator);
                    }
                    start = end;
                }
            }
        }
    }
}

impl Leaf {
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn get(&self, at: usize) -> ScoreEntry {
        ScoreEntry {
            score: self.scores[at],
            id: self.ids[at],
        }
    }

    pub(super) fn rank<S: TreeSearch>(&self, search: &mut S) -> usize {
        search.place(&self.scores, &self.ids[..self.len()])
    }

    fn empty() -> Self {
        Self {
            scores: [f64::NAN; LEAF_SCORES],
            ids: [0; LEAF_CAPACITY],
            len: 0,
        }
    }

    fn insert<S: TreeSearch>(&mut self, entry: ScoreEntry, edge: Edge, search: &mut S) -> Option<Box<Leaf>> {
        let at = self.rank(search);
        if self.len() < LEAF_CAPACITY {
            self.insert_at(at, entry);
            return None;
        }
        let keep = match edge {
            Edge { last: true, .. } if at == LEAF_CAPACITY => LEAF_CAPACITY,
            Edge { first: true, .. } if at == 0 => 0,
            Edge { .. } => LEAF_CAPACITY / 2,
        };
        let mut right = Box::new(Leaf::empty());
        self.move_tail(keep, &mut right);
        if at <= keep && keep < LEAF_CAPACITY {
            self.insert_at(at, entry);
        } else {
            right.insert_at(at - keep, entry);
        }
        Some(right)
    }

    fn insert_at(&mut self, at: usize, entry: ScoreEntry) {
        let len = self.len();
        self.scores.copy_within(at..len, at + 1);
        self.ids.copy_within(at..len, at + 1);
        self.scores[at] = entry.score;
        self.ids[at] = entry.id;
        self.len += 1;
    }

    fn remove_run<F: FnMut(ScoreEntry)>(&mut self, from: usize, most: usize, each: &mut F) -> usize {
        let to = self.len().min(from.saturating_add(most));
        (from..to).for_each(|at| each(self.get(at)));
        self.close_gap(from, to);
        to - from
    }

    fn close_gap(&mut self, from: usize, to: usize) {
        let len = self.len();
        self.scores.copy_within(to..len, from);
        self.scores[len - (to - from)..len].fill(f64::NAN);
        self.ids.copy_within(to..len, from);
        self.len -= (to - from) as u16;
    }

    /// Moves the entries `from..` to the front of `right`.
    fn move_tail(&mut self, from: usize, right: &mut Leaf) {
        let (len, moved, held) = (self.len(), self.len() - from, right.len());
        right.scores.copy_within(..held, moved);
        right.ids.copy_within(..held, moved);
        right.scores[..moved].copy_from_slice(&self.scores[from..len]);
        self.scores[from..len].fill(f64::NAN);
        right.ids[..moved].copy_from_slice(&self.ids[from..len]);
        self.len = from as u16;
        right.len += moved as u16;
    }

    /// Moves the first `moved` entries of `right` to the end of this leaf.
    fn move_head(&mut self, right: &mut Leaf, moved: usize) {
        let len = self.len();
        self.scores[len..len + moved].copy_from_slice(&right.scores[..moved]);
        self.ids[len..len + moved].copy_from_slice(&right.ids[..moved]);
        self.len += moved as u16;
        right.close_gap(0, moved);
    }
}

impl InnerNode {
    /// Returns the index of the child that the search descends into.
    #[inline]
    pub(super) fn child_towards<S: TreeSearch>(&self, search: &mut S) -> usize {
        // If the target precedes every entry, descend into the first child.
        search
            .place(&self.scores, &self.ids[..self.len()])
            .saturating_sub(1)
    }

    /// Finds the entry at position `rank` in this subtree. Returns the child index and the position within that child.
    /// `rank` must be in range.
    pub(super) fn child_at_rank(&self, mut rank: usize) -> (usize, usize) {
        let mut at = 0;
        while rank >= self.counts[at] as usize {
            rank -= self.counts[at] as usize;
            at += 1;
        }
        (at, rank)
    }

    pub(super) fn count_before(&self, at: usize) -> usize {
        self.counts[..at].iter().sum::<u32>() as usize
    }

    pub(super) fn child(&self, at: usize) -> &TreeNode {
        self.children[at].as_ref().expect("children are at 0..len")
    }

    fn child_mut(&mut self, at: usize) -> &mut TreeNode {
        self.children[at].as_mut().expect("children are at 0..len")
    }

    fn len(&self) -> usize {
        self.len as usize
    }

    fn empty() -> Self {
        Self {
            scores: [f64::NAN; INNER_SCORES],
            ids: [0; INNER_CAPACITY],
            counts: [0; INNER_CAPACITY],
            children: [const { None }; INNER_CAPACITY],
            len: 0,
        }
    }

    fn first(&self, at: usize) -> ScoreEntry {
        ScoreEntry {
            score: self.scores[at],
            id: self.ids[at],
        }
    }

    fn set_first(&mut self, at: usize, first: ScoreEntry) {
        self.scores[at] = first.score;
        self.ids[at] = first.id;
    }

    fn refresh_first(&mut self, at: usize) {
        self.set_first(at, self.child(at).first());
    }

    fn refresh(&mut self, at: usize) {
        let ChildSummary { first, count } = self.child(at).head();
        self.set_first(at, first);
        self.counts[at] = count;
    }

    fn insert<S: TreeSearch>(
        &mut self,
        entry: ScoreEntry,
        edge: Edge,
        search: &mut S,
        totals: &mut NodeCounts,
    ) -> Option<Box<InnerNode>> {
        let at = self.child_towards(search);
        let child_edge = Edge {
            first: edge.first && at == 0,
            last: edge.last && at + 1 == self.len(),
        };
        let Some(right) = self.child_mut(at).insert(entry, child_edge, search, totals) else {
            self.counts[at] += 1;
            self.refresh_first(at);
            return None;
        };
        self.refresh(at);
        self.insert_or_split(at + 1, right, edge)
    }

    fn insert_or_split(&mut self, at: usize, child: TreeNode, edge: Edge) -> Option<Box<InnerNode>> {
        if self.len() < INNER_CAPACITY {
            self.insert_child(at, child);
            return None;
        }
        let keep = match edge {
            Edge { last: true, .. } if at == INNER_CAPACITY => INNER_CAPACITY,
            Edge { first: true, .. } if at == 1 => 1,
            Edge { .. } => INNER_CAPACITY / 2,
        };
        let mut right = Box::new(InnerNode::empty());
        self.move_tail(keep, &mut right);
        if at <= keep && keep < INNER_CAPACITY {
            self.insert_child(at, child);
        } else {
            right.insert_child(at - keep, child);
        }
        Some(right)
    }

    fn remove_run<F: FnMut(ScoreEntry)>(
        &mut self,
        rank: usize,
        most: usize,
        each: &mut F,
        totals: &mut NodeCounts,
    ) -> usize {
        let (at, within) = self.child_at_rank(rank);
        let removed = self.child_mut(at).remove_run(within, most, each, totals);
        self.counts[at] -= removed as u32;
        if self.counts[at] == 0 {
            self.remove_child(at, totals);
            return removed;
        }
        self.refresh_first(at);
        if self.child(at).is_underfull() && self.len() > 1 {
            self.rebalance(at.saturating_sub(1), totals);
        }
        removed
    }

    /// Merges the child at index `at` with its right sibling. If their entries do not fit in one node, divides the
    /// entries evenly between the two instead.
    fn rebalance(&mut self, at: usize, totals: &mut NodeCounts) {
        let (left, right) = self.children.split_at_mut(at + 1);
        let merged = match (&mut left[at], &mut right[0]) {
            (Some(TreeNode::Leaf(left)), Some(TreeNode::Leaf(right))) => {
                let half = (left.len() + right.len()) / 2;
                if left.len() + right.len() <= LEAF_CAPACITY {
                    left.move_head(right, right.len());
                } else if left.len() > half {
                    left.move_tail(half, right);
                } else {
                    left.move_head(right, half - left.len());
                }
                right.len == 0
            }
            (Some(TreeNode::Inner(left)), Some(TreeNode::Inner(right))) => {
                let half = (left.len() + right.len()) / 2;
                if left.len() + right.len() <= INNER_CAPACITY {
                    left.move_head(right, right.len());
                } else if left.len() > half {
                    left.move_tail(half, right);
                } else {
                    left.move_head(right, half - left.len());
                }
                right.len == 0
            }
            (Some(TreeNode::Leaf(_)), Some(TreeNode::Inner(_)) | None)
            | (Some(TreeNode::Inner(_)), Some(TreeNode::Leaf(_)) | None)
            | (None, _) => return,
        };
        self.refresh(at);
        if merged {
            self.remove_child(at + 1, totals);
        } else {
            self.refresh(at + 1);
        }
    }

    fn insert_child(&mut self, at: usize, child: TreeNode) {
        let len = self.len();
        self.scores.copy_within(at..len, at + 1);
        self.ids.copy_within(at..len, at + 1);
        self.counts.copy_within(at..len, at + 1);
        self.children[at..=len].rotate_right(1);
        self.children[at] = Some(child);
        self.len += 1;
        self.refresh(at);
    }

    /// Drops an emptied child.
    fn remove_child(&mut self, at: usize, totals: &mut NodeCounts) {
        match &self.children[at] {
            Some(TreeNode::Leaf(_)) => totals.leaves -= 1,
            Some(TreeNode::Inner(_)) => totals.inners -= 1,
            None => {}
        }
        self.children[at] = None;
        self.close_gap(at, at + 1);
    }

    /// Closes the gap left by removed children.
    fn close_gap(&mut self, from: usize, to: usize) {
        let len = self.len();
        self.scores.copy_within(to..len, from);
        self.scores[len - (to - from)..len].fill(f64::NAN);
        self.ids.copy_within(to..len, from);
        self.counts.copy_within(to..len, from);
        self.children[from..len].rotate_left(to - from);
        self.len -= (to - from) as u16;
    }

    /// Moves the children `from..` to the front of `right`.
    fn move_tail(&mut self, from: usize, right: &mut InnerNode) {
        let (len, moved, held) = (self.len(), self.len() - from, right.len());
        right.scores.copy_within(..held, moved);
        right.ids.copy_within(..held, moved);
        right.counts.copy_within(..held, moved);
        right.scores[..moved].copy_from_slice(&self.scores[from..len]);
        self.scores[from..len].fill(f64::NAN);
        right.ids[..moved].copy_from_slice(&self.ids[from..len]);
        right.counts[..moved].copy_from_slice(&self.counts[from..len]);
        right.children[..held + moved].rotate_right(moved);
        right.children[..moved].swap_with_slice(&mut self.children[from..len]);
        self.len = from as u16;
        right.len += moved as u16;
    }

    /// Moves the first `moved` children of `right` to the end of this node.
    fn move_head(&mut self, right: &mut InnerNode, moved: usize) {
        let len = self.len();
        self.scores[len..len + moved].copy_from_slice(&right.scores[..moved]);
        self.ids[len..len + moved].copy_from_slice(&right.ids[..moved]);
        self.counts[len..len + moved].copy_from_slice(&right.counts[..moved]);
        self.children[len..len + moved].swap_with_slice(&mut right.children[..moved]);
        self.len += moved as u16;
        right.close_gap(0, moved);
    }
}

#[cfg(test)]
impl TreeNode {
    /// Checks that every `ChildSummary` in this subtree matches its child. Adds the nodes to `totals`, and returns the
    /// subtree's depth.
    pub(super) fn audit(&self, totals: &mut NodeCounts) -> usize {
        match self {
            TreeNode::Leaf(leaf) => {
                totals.leaves += 1;
                assert!(leaf.scores[leaf.len()..].iter().all(|score| score.is_nan()));
                0
            }
            TreeNode::Inner(inner) => {
                totals.inners += 1;
                let depths: Vec<usize> = (0..inner.len())
                    .map(|at| {
                        let known = ChildSummary {
                            first: inner.first(at),
                            count: inner.counts[at],
                        };
                        let found = inner.child(at).head();
                        assert_eq!(known, found);
                        assert!(known.count > 0);
                        inner.child(at).audit(totals)
                    })
                    .collect();
                assert!(depths.windows(2).all(|pair| pair[0] == pair[1]));
                assert!(inner.scores[inner.len()..].iter().all(|score| score.is_nan()));
                assert!(inner.children[inner.len()..].iter().all(Option::is_none));
                depths[0] + 1
            }
        }
    }
}
