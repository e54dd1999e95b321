//! The big list encoding: a deque of listpacks. It knows nothing of keys, negative indexes, or when a list is small
//! enough to be a single listpack.
//!
//! ```text
//!   nodes: VecDeque   [ Packed, n ] [ Packed, n ] [ Plain ] [ Packed, n ] ...
//!                         |             |            |
//!                     listpack      listpack     one element above the limit
//! ```
//!
//! When a push to the front creates a new head node, that node stores its elements in reverse order. Further pushes to
//! the front can then append to its listpack. Without this, each push moved up to 8 KiB, which was half the cost of
//! LPUSH. The node is converted to normal order once it is full.
//!
//! Each node's entry count is stored next to its pointer. Finding element `k` therefore reads only the contiguous node
//! array and one listpack. A million short elements take 2,500 nodes.
//!
//! A change moves bytes within one node and may shift node pointers. It never moves the elements of other nodes. After
//! a change in the middle of the list, small neighboring nodes are merged.

mod cold;
mod iter;
mod node;
mod nodes;

pub use cold::ListSearch;
use iter::ListNodeIter;
pub use iter::QuicklistIter;
use node::ListNodeStorage;
pub use node::{ListLimits, ListNode, NodeRef, remove_equal};
use nodes::ListNodes;

use super::listpack::{self, Item, Listpack};
use super::relocate::{Defragment, Relocator};

/// Number of nodes at each end of a list that are never converted to the dense form. A short queue has only such nodes,
/// so it avoids the cost of conversion.
const UNCOMPACTED_END_NODES: usize = 2;

/// Which end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEnd {
    /// The head of the list, which commands call LEFT.
    Front,
    /// The tail of the list, which commands call RIGHT.
    Back,
}

/// A list of any length. The node size limits are passed to each call and may change. Lowering them does not split
/// existing nodes.
#[derive(Clone, Debug, Default)]
pub struct Quicklist {
    nodes: ListNodes,
    len: usize,
    /// Counts the nodes removed from the front, minus those added there. Positions of cold nodes depend on it.
    origin: i64,
    /// False if no node has ever had a record on disk.
    may_have_records: bool,
}

/// A node index and an element index within that node.
type ElementPosition = (usize, usize);

impl Quicklist {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a list of the elements of `nodes`, in order.
    pub fn from_nodes(nodes: impl IntoIterator<Item = ListNode>) -> Self {
        let nodes: ListNodes = nodes.into_iter().filter(|node| node.count() > 0).collect();
        let len = nodes.iter().map(ListNode::count).sum();
        let mut list = Self {
            may_have_records: nodes.iter().any(|node| node.record().is_some()),
            nodes,
            len,
            origin: 0,
        };
        (0..list.nodes.len()).for_each(|n| list.compact_inner_node(n));
        list
    }

    /// Returns a copy of the list that shares its nodes copy-on-write.
    pub fn fork(&mut self) -> Self {
        Self {
            nodes: (0..self.nodes.len()).map(|n| self.nodes.edit(n).fork()).collect(),
            ..*self
        }
    }

    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns `true` if there are no elements.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the nodes in order.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = NodeRef<'_>> {
        self.nodes.iter().map(ListNode::view)
    }

    /// Returns the heap usage in bytes.
    pub fn memory_usage(&self) -> usize {
        self.nodes.memory_usage()
    }

    /// If the list is a single packed node that is at most half full, removes and returns that node's listpack. An
    /// empty list yields an empty listpack. Otherwise returns `None`.
    pub fn take_if_small(&mut self, limits: ListLimits) -> Option<Listpack> {
        if self.nodes.is_empty() {
            return Some(Listpack::new());
        }
        let node = self
            .nodes
            .front()
            .filter(|node| self.nodes.len() == 1 && !node.is_cold())?;
        let small = match limits.max_entries() {
            Some(entries) => node.count() <= entries / 2,
            None => node.bytes() <= limits.max_bytes() / 2,
        };
        if small { self.take_only_pack() } else { None }
    }

    /// Takes the listpack out of a list that consists of one packed node. Otherwise returns `None` and leaves the list
    /// unchanged.
    pub fn take_only_pack(&mut self) -> Option<Listpack> {
        if self.nodes.len() != 1 {
            return None;
        }
        if !matches!(self.nodes.edit(0).inner.own(), ListNodeStorage::Packed(_)) {
            return None;
        }
        let ListNodeStorage::Packed(pack) = self.nodes.remove(0)?.inner else {
            return None;
        };
        *self = Self::new();
        Some(pack)
    }

    /// Locates element `index`, scanning from the nearer end.
    fn seek(&self, index: usize) -> Option<ElementPosition> {
        if index >= self.len {
            return None;
        }
        let (head, tail) = self.nodes.as_slices();
        if index < self.len / 2 {
            return match seek_forward(head, index) {
                Ok(place) => Some(place),
                Err(rest) => seek_forward(tail, rest)
                    .ok()
                    .map(|(n, entry)| (n + head.len(), entry)),
            };
        }
        let from_end = self.len - index;
        match seek_backward(tail, from_end) {
            Ok((n, entry)) => Some((n + head.len(), entry)),
            Err(rest) => seek_backward(head, rest).ok(),
        }
    }

    /// Returns the element at `index`.
    pub fn get(&self, index: usize) -> Option<Item<'_>> {
        let (n, entry) = self.seek(index)?;
        self.nodes[n].at(entry)
    }

    /// Returns the element at one end.
    pub fn peek(&self, end: ListEnd) -> Option<Item<'_>> {
        match end {
            ListEnd::Front => self.nodes.front()?.at(0),
            ListEnd::Back => self.nodes.back().and_then(|node| node.at(node.count() - 1)),
        }
    }

    /// Adds an element at one end.
    pub fn push(&mut self, end: ListEnd, value: &[u8], limits: ListLimits) {
        let added = self.nodes.end_mut(end).is_some_and(|mut node| {
            let entry = if end == ListEnd::Front { 0 } else { node.count() };
            node.try_insert(entry, value, limits)
        });
        if !added {
            match end {
                ListEnd::Front => {
                    if let Some(mut full) = self.nodes.get_mut(0) {
                        full.restore_order();
                    }
                    self.nodes.insert(0, ListNode::new_head(value, limits));
                    self.origin -= 1;
                }
                ListEnd::Back => self.nodes.push_back(ListNode::of_value(value, limits)),
            }
            self.compact_inner_node(match end {
                ListEnd::Front => UNCOMPACTED_END_NODES,
                ListEnd::Back => self.nodes.len().saturating_sub(UNCOMPACTED_END_NODES + 1),
            });
        }
        self.len += 1;
    }

    /// Compacts node `n`, unless it is near an end of the list.
    fn compact_inner_node(&mut self, n: usize) {
        if n >= UNCOMPACTED_END_NODES && n + UNCOMPACTED_END_NODES < self.nodes.len() {
            self.nodes.edit(n).compact();
        }
    }

    /// Removes the element at one end, if there is one.
    pub fn pop(&mut self, end: ListEnd) {
        let Some(mut node) = self.nodes.end_mut(end) else {
            return;
        };
        self.len -= 1;
        if node.count() > 1 {
            return node.pop(end);
        }
        drop(node);
        let n = if end == ListEnd::Front {
            0
        } else {
            self.nodes.len() - 1
        };
        self.nodes.remove_range(n..n + 1);
        self.origin += i64::from(end == ListEnd::Front);
    }

    /// Removes up to `count` elements starting at index `start`.
    pub fn remove_range(&mut self, start: usize, count: usize) {
        let count = count.min(self.len.saturating_sub(start));
        let Some((first, mut entry)) = self.seek(start).filter(|_| count > 0) else {
            return;
        };
        let mut left = count;
        // `whole` collects the nodes that lie entirely within the range, so that one `drain` call can remove them. Only
        // the first and last node can be partly within the range. Those are trimmed instead.
        let mut whole = first..first;
        let mut n = first;
        while left > 0 {
            let mut node = self.nodes.edit(n);
            let part = left.min(node.count() - entry);
            if part == node.count() {
                whole = if whole.is_empty() {
                    n..n + 1
                } else {
                    whole.start..n + 1
                };
            } else {
                node.remove(entry..entry + part);
            }
            left -= part;
            entry = 0;
            n += 1;
        }
        if whole.start == 0 {
            self.origin += whole.end as i64;
        }
        self.nodes.remove_range(whole);
        self.len -= count;
    }

    /// Replaces element `index`. Returns `false` if it does not exist.
    pub fn set(&mut self, index: usize, value: &[u8], limits: ListLimits) -> bool {
        let Some((n, entry)) = self.seek(index) else {
            return false;
        };
        let count = self.nodes[n].count();
        if let ListNodeStorage::Packed(pack) = self.nodes.edit(n).inner.own()
            && let Some(pos) = pack.seek(entry as i64)
        {
            let bytes = pack.total_bytes() - pack.span(pos) + Listpack::entry_bound(value.len());
            if limits.allows(bytes, count) {
                pack.replace(pos, value);
                return true;
            }
        }
        if self.nodes[n].count() == 1 {
            *self.nodes.edit(n) = ListNode::of_value(value, limits);
            return true;
        }
        self.nodes.edit(n).remove(entry..entry + 1);
        self.len -= 1;
        self.insert_at((n, entry), value, limits);
        true
    }

    /// Inserts `value` before element `index`, or appends it if `index` is at or past the end.
    pub fn insert(&mut self, index: usize, value: &[u8], limits: ListLimits) {
        match self.seek(index) {
            Some(place) => self.insert_at(place, value, limits),
            None => self.push(ListEnd::Back, value, limits),
        }
    }

    /// Inserts `value` before element `entry` of node `n`. `entry` may equal the node's length, to insert after its
    /// last element.
    fn insert_at(&mut self, (n, entry): ElementPosition, value: &[u8], limits: ListLimits) {
        self.len += 1;
        if self.nodes.edit(n).try_insert(entry, value, limits) {
            return;
        }
        let count = self.nodes[n].count();
        if entry == 0 {
            let before = n.checked_sub(1).and_then(|before| self.nodes.get_mut(before));
            if !before.is_some_and(|mut node| {
                let end = node.count();
                node.try_insert(end, value, limits)
            }) {
                self.nodes.insert(n, ListNode::of_value(value, limits));
            }
            return;
        }
        if entry == count {
            if !self
                .nodes
                .get_mut(n + 1)
                .is_some_and(|mut node| node.try_insert(0, value, limits))
            {
                self.nodes.insert(n + 1, ListNode::of_value(value, limits));
            }
            return;
        }
        let mut tail = self.nodes.edit(n).split_off(entry);
        let added = self.nodes.edit(n).try_insert(entry, value, limits) || tail.try_insert(0, value, limits);
        self.nodes.insert(n + 1, tail);
        if !added {
            self.nodes.insert(n + 1, ListNode::of_value(value, limits));
        }
        let last = if added { n + 1 } else { n + 2 };
        self.join(last, limits);
        self.join(n, limits);
    }

    /// Merges node `n` with a neighbor if their combined size is small enough.
    fn join(&mut self, n: usize, limits: ListLimits) {
        for left in [n.checked_sub(1), Some(n)].into_iter().flatten() {
            if left + 1 >= self.nodes.len() {
                continue;
            }
            let Some(right) = self.nodes.remove(left + 1) else {
                return;
            };
            let left_over = self.nodes.edit(left).try_join(right, limits);
            match left_over {
                None => return,
                Some(right) => self.nodes.insert(left + 1, right),
            }
        }
    }

    /// Removes elements equal to `value`, and returns the number removed. `most` limits that number. `end` selects
    /// whether the search starts at the head or the tail. Skips cold nodes.
    pub fn remove_equal(&mut self, end: ListEnd, value: &[u8], most: usize, limits: ListLimits) -> usize {
        let mut removed = 0;
        let count = self.nodes.len();
        let mut touched = false;
        for k in 0..count {
            if removed == most {
                break;
            }
            let n = match end {
                ListEnd::Front => k,
                ListEnd::Back => count - 1 - k,
            };
            let hits = self.nodes.edit(n).remove_equal(end, value, most - removed);
            removed += hits;
            touched |= hits > 0;
        }
        if touched {
            self.len -= removed;
            self.join_all(limits);
        }
        removed
    }

    /// Drops empty nodes and joins small neighbours, in one pass.
    fn join_all(&mut self, limits: ListLimits) {
        for node in std::mem::take(&mut self.nodes)
            .into_iter()
            .filter(|node| node.count() > 0)
        {
            let left_over = match self.nodes.end_mut(ListEnd::Back) {
                Some(mut last) => last.try_join(node, limits),
                None => Some(node),
            };
            if let Some(node) = left_over {
                self.nodes.push_back(node);
            }
        }
    }

    /// Iterates over the elements in order.
    pub fn iter(&self) -> QuicklistIter<'_> {
        QuicklistIter {
            nodes: self.nodes.iter(),
            current: ListNodeIter::Done,
            left: self.len,
            end: ListEnd::Front,
        }
    }

    /// Iterates over the elements in reverse order.
    pub fn iter_rev(&self) -> QuicklistIter<'_> {
        QuicklistIter {
            end: ListEnd::Back,
            ..self.iter()
        }
    }

    /// Iterates over up to `count` elements starting at index `start`.
    pub fn iter_range(&self, start: usize, count: usize) -> QuicklistIter<'_> {
        match self.seek(start).filter(|_| count > 0) {
            Some((n, entry)) => QuicklistIter {
                nodes: self.nodes.range(n + 1..),
                current: self.nodes[n].iter_from(entry),
                left: count.min(self.len - start),
                end: ListEnd::Front,
            },
            None => QuicklistIter::from_pack(listpack::ListpackIter::default(), 0, ListEnd::Front),
        }
    }
}

impl Defragment for Quicklist {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        if let Some(mut node) = self.nodes.get_mut(step) {
            node.relocate(relocator);
        }
        step + 1 < self.nodes.len()
    }
}

/// Number of nodes that a search by index can skip in one step. The search skips groups of this size until a group
/// contains the index. Then it checks each node of that group.
const STRIDE: usize = 16;

/// Locates element `index` in `nodes`. If `nodes` has too few elements, returns `Err` with the remaining index, so that
/// the caller can continue in the following nodes.
fn seek_forward(nodes: &[ListNode], mut index: usize) -> Result<ElementPosition, usize> {
    let mut base = 0;
    for chunk in nodes.chunks(STRIDE) {
        let count: usize = chunk.iter().map(ListNode::count).sum();
        if index >= count {
            index -= count;
            base += chunk.len();
            continue;
        }
        for (k, node) in chunk.iter().enumerate() {
            match index.checked_sub(node.count()) {
                None => return Ok((base + k, index)),
                Some(rest) => index = rest,
            }
        }
    }
    Err(index)
}

/// Locates an element in `nodes`, counting backward (`from_end` is 1 for the last element). If `nodes` has too few
/// elements, returns `Err` with the remaining distance, so that the caller can continue in the preceding nodes.
fn seek_backward(nodes: &[ListNode], mut from_end: usize) -> Result<ElementPosition, usize> {
    let mut end = nodes.len();
    for chunk in nodes.rchunks(STRIDE) {
        let count: usize = chunk.iter().map(ListNode::count).sum();
        end -= chunk.len();
        if from_end > count {
            from_end -= count;
            continue;
        }
        for (k, node) in chunk.iter().enumerate().rev() {
            match node.count().checked_sub(from_end) {
                Some(entry) => return Ok((end + k, entry)),
                None => from_end -= node.count(),
            }
        }
    }
    Err(from_end)
}
