//! Double-ended iteration over a stream's entries between two ids.

use super::Nodes;
use super::id::StreamId;
use super::node::{StreamEntry, StreamNode, StreamNodeIter};
use crate::encoding::block_map::BlockMapIter;

/// An iterator over the live entries between two ids.
#[derive(Clone, Debug)]
pub struct Range<'a> {
    from: StreamId,
    to: StreamId,
    nodes: BlockMapIter<'a, StreamId, StreamNode>,
    front: Option<StreamNodeIter<'a>>,
    back: Option<StreamNodeIter<'a>>,
}

impl<'a> Range<'a> {
    pub(super) fn new(nodes: &'a Nodes, from: StreamId, to: StreamId) -> Self {
        if from > to {
            return Self {
                from,
                to,
                nodes: BlockMapIter::default(),
                front: None,
                back: None,
            };
        }
        // Start at the last node that begins at or before `from`, because it may contain entries inside the range.
        let begin = nodes.range(..=from).next_back().map_or(from, |(first, _)| first);
        Self {
            from,
            to,
            nodes: nodes.range(begin..=to),
            front: None,
            back: None,
        }
    }
}

impl<'a> Range<'a> {
    /// Marks the iterator as exhausted at both ends.
    fn finish(&mut self) -> Option<StreamEntry<'a>> {
        self.nodes = BlockMapIter::default();
        self.front = None;
        self.back = None;
        None
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = StreamEntry<'a>;

    fn next(&mut self) -> Option<StreamEntry<'a>> {
        loop {
            if self.front.is_none()
                && let Some((first, node)) = self.nodes.next()
            {
                self.front = Some(StreamNodeIter::new(first, node));
            }
            // If no unread node is left, continue with `back`. `next_back` has started to read that node from its end,
            // but it may still have entries.
            let node = self.front.as_mut().or(self.back.as_mut())?;
            match node.find(|raw| !raw.deleted && raw.entry.id >= self.from) {
                Some(raw) if raw.entry.id <= self.to => return Some(raw.entry),
                Some(_) => return self.finish(),
                None if self.front.is_some() => self.front = None,
                None => return self.finish(),
            }
        }
    }
}

impl<'a> DoubleEndedIterator for Range<'a> {
    fn next_back(&mut self) -> Option<StreamEntry<'a>> {
        loop {
            if self.back.is_none()
                && let Some((first, node)) = self.nodes.next_back()
            {
                self.back = Some(StreamNodeIter::new(first, node));
            }
            let node = self.back.as_mut().or(self.front.as_mut())?;
            match node.rfind(|raw| !raw.deleted && raw.entry.id <= self.to) {
                Some(raw) if raw.entry.id >= self.from => return Some(raw.entry),
                Some(_) => return self.finish(),
                None if self.back.is_some() => self.back = None,
                None => return self.finish(),
            }
        }
    }
}
