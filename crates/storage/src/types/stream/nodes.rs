//! The nodes of a stream, with their total size, and the state from which changes to a stream are undone.

use std::collections::BTreeMap;
use std::ops::Deref;

use super::node::StreamNode;
use super::{Stream, StreamData, StreamId};
use crate::cold::RECORD_BYTES;
use crate::encoding::block_map::BlockMap;
use crate::encoding::measured::{Measured, Part};
use crate::encoding::relocate::Relocator;
use crate::encoding::size_class::round_up;

/// The nodes as they were before their first change. `None` means that there was no such node.
type OldNodes = Option<Box<BTreeMap<StreamId, Option<StreamNode>>>>;

/// A stream's nodes, indexed by the id of each node's first entry. The nodes are grouped into blocks of about 100 KiB.
/// Cloning a stream does not copy the blocks. Each block is shared until one of the streams modifies it.
///
/// Reads like the map. Its own methods make all changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Nodes {
    map: BlockMap<StreamId, StreamNode, 32>,
    bytes: usize,
    /// Present only during an edit that can be undone.
    old: OldNodes,
}

/// An earlier state of a stream. It holds only those nodes that have changed since.
pub(crate) struct OldStream {
    without_nodes: StreamData,
    nodes: OldNodes,
}

impl Part for StreamNode {
    #[inline]
    fn memory_usage(&self) -> usize {
        round_up(self.buffer.as_bytes().len()) + self.record.as_ref().map_or(0, |_| RECORD_BYTES)
    }
}

impl Nodes {
    /// Returns the heap usage in bytes.
    pub(super) fn memory_usage(&self) -> usize {
        self.bytes + self.map.memory_usage()
    }

    pub(super) fn get_mut(&mut self, first: &StreamId) -> Option<Measured<'_, StreamNode>> {
        self.save(*first);
        Some(Measured::new(self.map.get_mut(first)?, &mut self.bytes))
    }

    /// Returns the last node, if `accept` returns `true` for it.
    #[inline]
    pub(super) fn last_mut_if(
        &mut self,
        accept: impl FnOnce(&StreamNode) -> bool,
    ) -> Option<(StreamId, Measured<'_, StreamNode>)> {
        let (first, node) = self.map.last_mut_if(accept)?;
        if let Some(old) = &mut self.old {
            old.entry(first).or_insert_with(|| Some(node.clone()));
        }
        Some((first, Measured::new(node, &mut self.bytes)))
    }

    pub(super) fn insert(&mut self, first: StreamId, node: StreamNode) {
        self.save(first);
        self.bytes += node.memory_usage();
        self.bytes -= self.map.insert(first, node).map_or(0, |old| old.memory_usage());
    }

    pub(super) fn remove(&mut self, first: &StreamId) {
        let node = self.map.remove(first);
        self.bytes -= node.as_ref().map_or(0, Part::memory_usage);
        if let Some(old) = &mut self.old {
            old.entry(*first).or_insert(node);
        }
    }

    /// See [`BlockMap::relocate_block`].
    pub(super) fn relocate_block(&mut self, from: StreamId, relocator: &mut Relocator) -> Option<StreamId> {
        (self.map).relocate_block(from, relocator, |node, relocator| node.buffer.relocate(relocator))
    }

    fn save(&mut self, first: StreamId) {
        if let Some(old) = &mut self.old {
            old.entry(first).or_insert_with(|| self.map.get(&first).cloned());
        }
    }
}

impl Deref for Nodes {
    type Target = BlockMap<StreamId, StreamNode, 32>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl Stream {
    /// Returns the present state. Later changes to nodes must be made between two calls of [`Self::exchange_old_nodes`].
    pub(crate) fn save(&mut self) -> OldStream {
        let nodes = std::mem::take(&mut self.0.nodes);
        let without_nodes = StreamData::clone(&self.0);
        self.0.nodes = nodes;
        OldStream {
            without_nodes,
            nodes: Some(Box::default()),
        }
    }

    /// The first call makes the stream save each node before it changes. The second call hands those nodes to `old`.
    pub(crate) fn exchange_old_nodes(&mut self, old: &mut OldStream) {
        std::mem::swap(&mut self.0.nodes.old, &mut old.nodes);
    }

    /// Returns to an earlier state.
    pub(crate) fn undo(&mut self, old: OldStream) {
        let mut nodes = std::mem::take(&mut self.0.nodes);
        for (first, node) in *old.nodes.unwrap_or_default() {
            match node {
                Some(node) => nodes.insert(first, node),
                None => nodes.remove(&first),
            }
        }
        *self.0 = StreamData {
            nodes,
            ..old.without_nodes
        };
    }
}
