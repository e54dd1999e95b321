//! The list type: a single listpack while small, and a quicklist otherwise.
//!
//! Conversions follow Redis 7.2. A listpack becomes a quicklist when a change would exceed the node size limit
//! (`list-max-listpack-size`). A quicklist converts back when it shrinks to a single node of at most half that limit.
//!
//! Must not know: keys, replies, blocked clients.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::Range;

use holdfast_base_memory::request::checkpoint;

use crate::cold::NeededNodes;
use crate::encoding::listpack::{Item, Listpack};
pub use crate::encoding::quicklist::{ListEnd, ListLimits, ListNode, ListSearch, NodeRef, QuicklistIter};
use crate::encoding::quicklist::{Quicklist, remove_equal};
use crate::encoding::relocate::{Defragment, Relocator};
use crate::encoding::size_class::round_up;
use crate::encoding::tagged::{OneOf2, Tagged2};

/// A list of byte strings. The handle is 8 bytes.
///
/// An empty list is a valid value here. The keyspace is responsible for removing its key.
#[derive(Clone, Debug)]
pub struct List(Tagged2<Listpack, Box<Quicklist>>);

/// Where LINSERT puts the new element, relative to the pivot element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Immediately before the pivot.
    Before,
    /// Immediately after the pivot.
    After,
}

impl List {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self(Tagged2::from_a(Listpack::new()))
    }

    /// Creates a list from `nodes` in order, as when loading an RDB. A single small node becomes a listpack.
    pub fn from_nodes(nodes: impl IntoIterator<Item = ListNode>, limits: &ListLimits) -> Self {
        let mut list = Quicklist::from_nodes(nodes);
        if list.is_empty() {
            return Self::new();
        }
        let fits = list.nodes().len() == 1
            && matches!(list.nodes().next(), Some(NodeRef::Packed(pack)) if limits.allows(pack.total_bytes(), pack.len()));
        if fits && let Some(pack) = list.take_only_pack() {
            return Self(Tagged2::from_a(pack));
        }
        Self::from_quicklist(list)
    }

    pub(crate) fn from_quicklist(list: Quicklist) -> Self {
        Self(Tagged2::from_b(Box::new(list)))
    }

    pub(crate) fn as_quicklist(&self) -> Option<&Quicklist> {
        match self.0.as_ref() {
            OneOf2::A(_) => None,
            OneOf2::B(list) => Some(list),
        }
    }

    pub(crate) fn as_quicklist_mut(&mut self) -> Option<&mut Quicklist> {
        match self.0.as_mut() {
            OneOf2::A(_) => None,
            OneOf2::B(list) => Some(list),
        }
    }

    /// Creates a list with the encoding `listpack`, whatever its size.
    pub fn from_listpack(pack: Listpack) -> Self {
        Self(Tagged2::from_a(pack))
    }

    /// Returns the list with the encoding `quicklist`, whatever its size. The list must not be empty.
    #[must_use]
    pub fn into_quicklist(self) -> Self {
        let node = self.as_listpack().map(|pack| ListNode::packed(pack.clone()));
        node.map_or(self, |node| {
            Self(Tagged2::from_b(Box::new(Quicklist::from_nodes([node]))))
        })
    }

    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(pack) => pack.len(),
            OneOf2::B(list) => list.len(),
        }
    }

    /// Returns `true` if there are no elements.
    pub fn is_empty(&self) -> bool {
        match self.0.as_ref() {
            OneOf2::A(pack) => pack.is_empty(),
            OneOf2::B(list) => list.is_empty(),
        }
    }

    /// Returns the encoding's name: `listpack` or `quicklist`.
    pub fn encoding(&self) -> &'static str {
        match self.0.as_ref() {
            OneOf2::A(_) => "listpack",
            OneOf2::B(_) => "quicklist",
        }
    }

    /// Returns the heap usage in bytes.
    pub fn memory_usage(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(pack) => round_up(pack.total_bytes()),
            OneOf2::B(list) => size_of::<Quicklist>() + list.memory_usage(),
        }
    }

    /// Returns the number of allocations, which determines whether the list is freed lazily.
    pub fn free_effort(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(_) => 1,
            OneOf2::B(list) => list.nodes().len(),
        }
    }

    /// Returns the listpack if that is the encoding.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match self.0.as_ref() {
            OneOf2::A(pack) => Some(pack),
            OneOf2::B(_) => None,
        }
    }

    /// Iterates over the nodes in order, as RDB writes them. A listpack counts as one node.
    pub fn nodes(&self) -> impl Iterator<Item = NodeRef<'_>> {
        let (pack, list) = match self.0.as_ref() {
            OneOf2::A(pack) => (Some(NodeRef::Packed(Cow::Borrowed(pack))), None),
            OneOf2::B(list) => (None, Some(list.nodes())),
        };
        pack.into_iter().chain(list.into_iter().flatten())
    }

    /// Returns a copy-on-write copy that shares its nodes with this list. The cost is proportional to the number of
    /// nodes.
    pub fn fork(&mut self) -> Self {
        match self.0.as_mut() {
            OneOf2::A(pack) => Self(Tagged2::from_a(pack.clone())),
            OneOf2::B(list) => Self(Tagged2::from_b(Box::new(list.fork()))),
        }
    }

    /// Returns the number of nodes that [`List::nodes`] yields.
    pub fn node_count(&self) -> usize {
        self.free_effort()
    }

    // ---- cold nodes ----

    /// Names the nodes that hold the elements in `range`.
    pub fn need(&self, range: Range<usize>, needed: &mut NeededNodes<'_>) {
        self.as_quicklist().inspect(|list| list.need(range, needed));
    }

    /// Names the node that holds the element at `index`. Negative indexes count from the end.
    pub fn need_index(&self, index: i64, needed: &mut NeededNodes<'_>) {
        self.resolve(index)
            .inspect(|index| self.need(*index..index + 1, needed));
    }

    /// Names the nodes for popping `count` elements from `end`, and for a push there. That includes the next element,
    /// because its node decides whether the list becomes a listpack.
    pub fn need_end(&self, end: ListEnd, count: usize, needed: &mut NeededNodes<'_>) {
        let (len, count) = (self.len(), count.saturating_add(1));
        match end {
            ListEnd::Front => self.need(0..count, needed),
            ListEnd::Back => self.need(len.saturating_sub(count)..len, needed),
        }
    }

    /// Names the nodes in which `search` finds a match. Searches skip all other cold nodes. May wait for the disk.
    pub fn need_matches(&self, search: &ListSearch<'_>, needed: &mut NeededNodes<'_>) {
        self.as_quicklist()
            .inspect(|list| list.need_matches(search, needed));
    }

    // ---- reading ----

    /// Converts the inclusive `start` and `stop` of LRANGE and LTRIM to an index range. Negative values count from the
    /// end.
    pub fn resolve_range(&self, start: i64, stop: i64) -> Range<usize> {
        let len = self.len() as i64;
        let from_front = |index: i64| {
            if index < 0 {
                index.saturating_add(len)
            } else {
                index
            }
        };
        let start = from_front(start).max(0);
        let stop = from_front(stop).min(len - 1);
        if start > stop {
            0..0
        } else {
            start as usize..stop as usize + 1
        }
    }

    /// Converts a possibly negative `index` to an index from the front. Returns `None` if it is out of range.
    fn resolve(&self, index: i64) -> Option<usize> {
        let len = self.len();
        let index = if index < 0 {
            len.checked_sub(index.unsigned_abs() as usize)?
        } else {
            index as usize
        };
        (index < len).then_some(index)
    }

    /// Returns the element at `index`. Negative indexes count from the end.
    pub fn get(&self, index: i64) -> Option<Item<'_>> {
        match self.0.as_ref() {
            OneOf2::A(pack) => pack.get(index),
            OneOf2::B(list) => list.get(self.resolve(index)?),
        }
    }

    /// Returns the element at one end.
    pub fn peek(&self, end: ListEnd) -> Option<Item<'_>> {
        match (self.0.as_ref(), end) {
            (OneOf2::A(pack), ListEnd::Front) => pack.get(0),
            (OneOf2::A(pack), ListEnd::Back) => pack.get(-1),
            (OneOf2::B(list), end) => list.peek(end),
        }
    }

    /// Iterates over the elements in order.
    pub fn iter(&self) -> QuicklistIter<'_> {
        match self.0.as_ref() {
            OneOf2::A(pack) => QuicklistIter::from_pack(pack.iter(), pack.len(), ListEnd::Front),
            OneOf2::B(list) => list.iter(),
        }
    }

    /// Iterates over the elements in reverse order.
    pub fn iter_rev(&self) -> QuicklistIter<'_> {
        match self.0.as_ref() {
            OneOf2::A(pack) => QuicklistIter::from_pack(pack.iter(), pack.len(), ListEnd::Back),
            OneOf2::B(list) => list.iter_rev(),
        }
    }

    /// Iterates over the elements starting from `end`.
    pub fn iter_end(&self, end: ListEnd) -> QuicklistIter<'_> {
        match end {
            ListEnd::Front => self.iter(),
            ListEnd::Back => self.iter_rev(),
        }
    }

    /// Iterates over up to `count` elements starting at index `start`.
    pub fn iter_range(&self, start: usize, count: usize) -> QuicklistIter<'_> {
        match self.0.as_ref() {
            OneOf2::A(pack) => match pack.seek(start as i64) {
                Some(pos) => QuicklistIter::from_pack(
                    pack.iter_from(pos),
                    count.min(pack.len() - start),
                    ListEnd::Front,
                ),
                None => QuicklistIter::from_pack(pack.iter(), 0, ListEnd::Front),
            },
            OneOf2::B(list) => list.iter_range(start, count),
        }
    }

    // ---- changing ----

    /// Adds an element at one end.
    pub fn push(&mut self, end: ListEnd, value: &[u8], limits: &ListLimits) {
        checkpoint(); // for a list that is built before it is stored
        self.make_room(value, limits);
        match (self.0.as_mut(), end) {
            (OneOf2::A(pack), ListEnd::Front) => pack.push_front(value),
            (OneOf2::A(pack), ListEnd::Back) => pack.push_back(value),
            (OneOf2::B(list), end) => list.push(end, value, *limits),
        }
    }

    /// Prepends an element.
    pub fn push_front(&mut self, value: &[u8], limits: &ListLimits) {
        self.push(ListEnd::Front, value, limits);
    }

    /// Appends an element.
    pub fn push_back(&mut self, value: &[u8], limits: &ListLimits) {
        self.push(ListEnd::Back, value, limits);
    }

    /// Passes the element at `end` to `take` without copying it, then removes it.
    pub fn pop<R>(
        &mut self,
        end: ListEnd,
        limits: &ListLimits,
        take: impl FnOnce(Item<'_>) -> R,
    ) -> Option<R> {
        let taken = take(self.peek(end)?);
        self.remove_end(end, 1, limits);
        Some(taken)
    }

    /// Pops up to `count` elements from the given end of the list. Passes them to `take` in pop order before removing
    /// them. Returns the number removed.
    pub fn pop_many(
        &mut self,
        end: ListEnd,
        count: usize,
        limits: &ListLimits,
        take: impl FnMut(Item<'_>),
    ) -> usize {
        let count = count.min(self.len());
        self.iter_end(end).take(count).for_each(take);
        self.remove_end(end, count, limits);
        count
    }

    /// Removes the first element and returns it.
    pub fn pop_front(&mut self, limits: &ListLimits) -> Option<Vec<u8>> {
        self.pop(ListEnd::Front, limits, |item| item.to_vec())
    }

    /// Removes the last element and returns it.
    pub fn pop_back(&mut self, limits: &ListLimits) -> Option<Vec<u8>> {
        self.pop(ListEnd::Back, limits, |item| item.to_vec())
    }

    /// Removes `count` elements from one end. `count` must not exceed the length.
    fn remove_end(&mut self, end: ListEnd, count: usize, limits: &ListLimits) {
        match self.0.as_mut() {
            OneOf2::B(list) if count == 1 => list.pop(end),
            OneOf2::A(_) | OneOf2::B(_) => {
                let start = match end {
                    ListEnd::Front => 0,
                    ListEnd::Back => self.len() - count,
                };
                self.remove_range(start, count);
            }
        }
        self.shrink(limits);
    }

    fn remove_range(&mut self, start: usize, count: usize) {
        match self.0.as_mut() {
            OneOf2::A(pack) => pack.remove_range(start as i64, count),
            OneOf2::B(list) => list.remove_range(start, count),
        }
    }

    /// Keeps only the elements from `start` to `stop` inclusive. Negative indexes count from the end.
    pub fn trim(&mut self, start: i64, stop: i64, limits: &ListLimits) {
        let kept = self.resolve_range(start, stop);
        let len = self.len();
        self.remove_range(kept.end, len - kept.end);
        self.remove_range(0, kept.start);
        self.shrink(limits);
    }

    /// Replaces the element at `index`. Negative indexes count from the end. Returns `false` if the index is out of
    /// range.
    pub fn set(&mut self, index: i64, value: &[u8], limits: &ListLimits) -> bool {
        let Some(index) = self.resolve(index) else {
            return false;
        };
        self.make_room(value, limits);
        match self.0.as_mut() {
            OneOf2::A(pack) => match pack.seek(index as i64) {
                Some(pos) => pack.replace(pos, value),
                None => return false,
            },
            OneOf2::B(list) => {
                list.set(index, value, *limits);
                self.shrink(limits);
            }
        }
        true
    }

    /// Inserts `value` next to the first element equal to `pivot`. Returns `false` if the pivot is not found.
    pub fn insert(&mut self, side: Side, pivot: &[u8], value: &[u8], limits: &ListLimits) -> bool {
        let Some(index) = self.iter().position_of(pivot) else {
            return false;
        };
        self.make_room(value, limits);
        let index = match side {
            Side::Before => index,
            Side::After => index + 1,
        };
        match self.0.as_mut() {
            OneOf2::A(pack) => match pack.seek(index as i64) {
                Some(pos) => _ = pack.insert_before(pos, value),
                None => pack.push_back(value),
            },
            OneOf2::B(list) => list.insert(index, value, *limits),
        }
        true
    }

    /// Removes elements equal to `value` and returns the number removed. As in LREM, a positive `count` removes up to
    /// that many from the head, a negative `count` removes from the tail, and 0 removes all matches.
    pub fn remove(&mut self, count: i64, value: &[u8], limits: &ListLimits) -> usize {
        let end = if count < 0 { ListEnd::Back } else { ListEnd::Front };
        let most = if count == 0 {
            usize::MAX
        } else {
            count.unsigned_abs() as usize
        };
        let removed = match self.0.as_mut() {
            OneOf2::A(pack) => remove_equal(pack, end, value, most),
            OneOf2::B(list) => list.remove_equal(end, value, most, *limits),
        };
        if removed > 0 {
            self.shrink(limits);
        }
        removed
    }

    /// Converts the list to a quicklist if adding `value` would exceed the listpack limit.
    fn make_room(&mut self, value: &[u8], limits: &ListLimits) {
        let OneOf2::A(pack) = self.0.as_mut() else { return };
        let bytes = pack.total_bytes().saturating_add(value.len());
        if bytes <= limits.max_bytes() && limits.max_entries().is_none_or(|max| pack.len() < max) {
            return;
        }
        let list = Quicklist::from_nodes([ListNode::packed(std::mem::take(pack))]);
        self.0 = Tagged2::from_b(Box::new(list));
    }

    /// Converts the list back to a listpack if only one small node remains.
    fn shrink(&mut self, limits: &ListLimits) {
        if let OneOf2::B(list) = self.0.as_mut()
            && let Some(pack) = list.take_if_small(*limits)
        {
            self.0 = Tagged2::from_a(pack);
        }
    }
}

impl Defragment for List {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        match self.0.as_mut() {
            OneOf2::A(pack) => pack.relocate(relocator),
            OneOf2::B(list) => return list.defragment(step, relocator),
        }
        false
    }
}

impl Default for List {
    fn default() -> Self {
        Self::new()
    }
}
