//! One-directional iteration over a quicklist or a single listpack.

use std::collections::vec_deque;

use holdfast_base_memory::request::checkpoint;

use super::{ListEnd, ListNode};
use crate::encoding::listpack::dense::DenseIter;
use crate::encoding::listpack::{self, Item, Needle};

/// The remaining elements of the current node.
#[derive(Clone, Debug)]
pub(super) enum ListNodeIter<'a> {
    Packed(listpack::ListpackIter<'a>),
    /// A node stored in reverse order.
    Reversed(listpack::ListpackIter<'a>),
    Dense(DenseIter<'a>),
    Plain(&'a [u8]),
    Done,
}

/// A one-directional iterator over all or part of a list.
#[derive(Clone, Debug)]
pub struct QuicklistIter<'a> {
    pub(super) nodes: vec_deque::Iter<'a, ListNode>,
    pub(super) current: ListNodeIter<'a>,
    pub(super) left: usize,
    pub(super) end: ListEnd,
}

impl<'a> QuicklistIter<'a> {
    /// Creates an iterator over a single listpack. `left` is the number of values to yield, and `end` selects whether
    /// to start at the front or the back.
    pub(crate) fn from_pack(pack: listpack::ListpackIter<'a>, left: usize, end: ListEnd) -> Self {
        Self {
            nodes: vec_deque::Iter::default(),
            current: ListNodeIter::Packed(pack),
            left,
            end,
        }
    }

    /// Ends the iterator after at most `count` more elements.
    pub fn limit(&mut self, count: usize) {
        self.left = self.left.min(count);
    }

    /// Advances past the first element equal to `value`. Returns the number of elements skipped before the match. Cold
    /// nodes are skipped as a whole.
    pub fn position_of(&mut self, value: &[u8]) -> Option<usize> {
        let (needle, before) = (Needle::new(value), self.left);
        while self.left > 0 {
            if let Some(item) = self.next_of_node() {
                self.left -= 1;
                if needle.matches(&item) {
                    return Some(before - self.left - 1);
                }
                continue;
            }
            match self.next_node()? {
                node if node.is_cold() => self.left = self.left.saturating_sub(node.count()),
                node => self.current = node.iter(),
            }
        }
        None
    }

    fn next_node(&mut self) -> Option<&'a ListNode> {
        checkpoint();
        match self.end {
            ListEnd::Front => self.nodes.next(),
            ListEnd::Back => self.nodes.next_back(),
        }
    }

    fn next_of_node(&mut self) -> Option<Item<'a>> {
        match &mut self.current {
            ListNodeIter::Packed(pack) => match self.end {
                ListEnd::Front => pack.next(),
                ListEnd::Back => pack.next_back(),
            },
            ListNodeIter::Reversed(pack) => match self.end {
                ListEnd::Front => pack.next_back(),
                ListEnd::Back => pack.next(),
            },
            ListNodeIter::Dense(pack) => match self.end {
                ListEnd::Front => pack.next(),
                ListEnd::Back => pack.next_back(),
            },
            ListNodeIter::Plain(element) => {
                let item = Item::Bytes(element);
                self.current = ListNodeIter::Done;
                Some(item)
            }
            ListNodeIter::Done => None,
        }
    }
}

impl<'a> Iterator for QuicklistIter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        if self.left == 0 {
            return None;
        }
        loop {
            if let Some(item) = self.next_of_node() {
                self.left -= 1;
                return Some(item);
            }
            self.current = self.next_node()?.iter();
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for QuicklistIter<'_> {}
impl std::iter::FusedIterator for QuicklistIter<'_> {}
