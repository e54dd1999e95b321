//! The nodes of a quicklist, with their total size.

use std::collections::VecDeque;
use std::ops::{Deref, Range};

use super::{ListEnd, ListNode};
use crate::encoding::measured::{Measured, Part};

/// Reads like a deque. Its own methods make all changes, and keep the size up to date.
#[derive(Clone, Debug, Default)]
pub(super) struct ListNodes {
    deque: VecDeque<ListNode>,
    bytes: usize,
}

impl ListNodes {
    /// Returns the heap usage in bytes.
    pub(super) fn memory_usage(&self) -> usize {
        self.bytes + self.deque.capacity() * size_of::<ListNode>()
    }

    /// Returns node `n`, which must exist.
    #[inline]
    pub(super) fn edit(&mut self, n: usize) -> Measured<'_, ListNode> {
        Measured::new(&mut self.deque[n], &mut self.bytes)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, n: usize) -> Option<Measured<'_, ListNode>> {
        Some(Measured::new(self.deque.get_mut(n)?, &mut self.bytes))
    }

    #[inline]
    pub(super) fn end_mut(&mut self, end: ListEnd) -> Option<Measured<'_, ListNode>> {
        self.get_mut(match end {
            ListEnd::Front => 0,
            ListEnd::Back => self.len().checked_sub(1)?,
        })
    }

    pub(super) fn insert(&mut self, n: usize, node: ListNode) {
        self.bytes += node.memory_usage();
        self.deque.insert(n, node);
    }

    pub(super) fn push_back(&mut self, node: ListNode) {
        self.insert(self.len(), node);
    }

    pub(super) fn remove(&mut self, n: usize) -> Option<ListNode> {
        self.deque
            .remove(n)
            .inspect(|node| self.bytes -= node.memory_usage())
    }

    /// Removes a range of nodes, and frees the deque's capacity if most of it is then unused.
    pub(super) fn remove_range(&mut self, range: Range<usize>) {
        self.bytes -= self
            .deque
            .drain(range)
            .map(|node| node.memory_usage())
            .sum::<usize>();
        if self.deque.capacity() > 64 && self.len() < self.deque.capacity() / 4 {
            self.deque.shrink_to(self.len() * 2);
        }
    }
}

impl Deref for ListNodes {
    type Target = VecDeque<ListNode>;

    fn deref(&self) -> &Self::Target {
        &self.deque
    }
}

impl FromIterator<ListNode> for ListNodes {
    fn from_iter<I: IntoIterator<Item = ListNode>>(nodes: I) -> Self {
        let deque: VecDeque<_> = nodes.into_iter().collect();
        let bytes = deque.iter().map(Part::memory_usage).sum();
        Self { deque, bytes }
    }
}

impl IntoIterator for ListNodes {
    type Item = ListNode;
    type IntoIter = std::collections::vec_deque::IntoIter<ListNode>;

    fn into_iter(self) -> Self::IntoIter {
        self.deque.into_iter()
    }
}
