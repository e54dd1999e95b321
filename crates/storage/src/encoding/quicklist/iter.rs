//! One-directional iteration over a quicklist or a single listpack.

use std::collections::vec_deque;

use super::{End, Node};
use crate::encoding::listpack::{self, Item, Needle};

/// The remaining elements of the current node.
#[derive(Clone, Debug)]
pub(super) enum NodeIter<'a> {
    Packed(listpack::Iter<'a>),
    /// A node stored in reverse order.
    Reversed(listpack::Iter<'a>),
    Plain(&'a [u8]),
    Done,
}

/// A one-directional iterator over all or part of a list.
#[derive(Clone, Debug)]
pub struct Iter<'a> {
    pub(super) nodes: vec_deque::Iter<'a, Node>,
    pub(super) current: NodeIter<'a>,
    pub(super) left: usize,
    pub(super) end: End,
}

impl<'a> Iter<'a> {
    /// Creates an iterator over the next `left` values of a single listpack, starting from `end`.
    pub(crate) fn of_pack(pack: listpack::Iter<'a>, left: usize, end: End) -> Self {
        Self {
            nodes: vec_deque::Iter::default(),
            current: NodeIter::Packed(pack),
            left,
            end,
        }
    }

    /// Advances past the first element equal to `value` and returns its index relative to the iterator's starting
    /// position.
    pub fn position_of(&mut self, value: &[u8]) -> Option<usize> {
        let needle = Needle::new(value);
        self.position(|item| needle.matches(&item))
    }

    fn next_of_node(&mut self) -> Option<Item<'a>> {
        match &mut self.current {
            NodeIter::Packed(pack) => match self.end {
                End::Front => pack.next(),
                End::Back => pack.next_back(),
            },
            NodeIter::Reversed(pack) => match self.end {
                End::Front => pack.next_back(),
                End::Back => pack.next(),
            },
            NodeIter::Plain(element) => {
                let item = Item::Bytes(element);
                self.current = NodeIter::Done;
                Some(item)
            }
            NodeIter::Done => None,
        }
    }
}

impl<'a> Iterator for Iter<'a> {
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
            let node = match self.end {
                End::Front => self.nodes.next(),
                End::Back => self.nodes.next_back(),
            };
            self.current = node?.iter();
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Iter<'_> {}
impl std::iter::FusedIterator for Iter<'_> {}
