//! The cold nodes of a stream, and the nodes that each kind of access needs. A node without live entries stays hot.
//!
//! Must not know: keys, how a node is read from disk.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::node::StreamNode;
use super::{Stream, StreamData, StreamId};
use crate::cold::{CoolNode, NeededNodes, NodeInfo, NodePosition, NodeRecord, NodeSequence};
use crate::value::Value;

fn id_at(position: NodePosition) -> StreamId {
    StreamId::from_bytes(position.to_be_bytes())
}

pub(super) fn info((first, node): (StreamId, &StreamNode)) -> NodeInfo<'_> {
    NodeInfo {
        position: NodePosition::from_be_bytes(first.to_bytes()),
        record: node.record.as_ref(),
        hot_bytes: (!node.is_cold()).then(|| node.buffer.as_bytes().len()),
    }
}

/// Names nodes until they certainly hold `count` entries. The entries of the first count only if `is_first_whole`.
pub(super) fn need_count<'a>(
    nodes: impl Iterator<Item = (StreamId, &'a StreamNode)>,
    is_first_whole: bool,
    count: usize,
    needed: &mut NeededNodes<'_>,
) {
    let mut left = count as u64;
    for (n, (first, node)) in nodes.enumerate() {
        if left == 0 {
            break;
        }
        needed.add(info((first, node)));
        if n > 0 || is_first_whole {
            left = left.saturating_sub(node.counts().live);
        }
    }
}

impl Stream {
    /// Returns the id under which the node is stored that would hold `id`.
    fn node_of(&self, id: StreamId) -> Option<StreamId> {
        Some(self.0.nodes.range(..=id).next_back()?.0)
    }

    /// Names the nodes for the first `count` entries of [`Self::range`].
    pub fn need_range(&self, from: StreamId, to: StreamId, count: usize, needed: &mut NeededNodes<'_>) {
        let begin = self.node_of(from).unwrap_or(from);
        let is_first_whole = from <= begin.max(self.0.first_id);
        need_count(self.0.nodes.range(begin..=to), is_first_whole, count, needed);
    }

    /// Names the nodes for the last `count` entries of [`Self::range`].
    pub fn need_range_rev(&self, from: StreamId, to: StreamId, count: usize, needed: &mut NeededNodes<'_>) {
        let nodes = self.0.nodes.range(self.node_of(from).unwrap_or(from)..=to);
        need_count(nodes.rev(), to >= self.0.last_id, count, needed);
    }

    /// Names the node for [`Self::last_entry_id`] and [`Self::append`].
    pub fn need_last(&self, needed: &mut NeededNodes<'_>) {
        need_count(self.0.nodes.iter().rev(), true, 1, needed);
    }

    /// Names the node for [`Self::get`]. Returns `false` if the entry certainly does not exist.
    pub fn need_entry(&self, id: StreamId, needed: &mut NeededNodes<'_>) -> bool {
        let Some((first, node)) = self.0.nodes.range(..=id).next_back() else {
            return false;
        };
        needed.add(info((first, node)));
        node.is_cold() || self.contains(id)
    }

    /// Names the nodes for deleting `ids`.
    pub fn need_removal(&self, ids: &[StreamId], needed: &mut NeededNodes<'_>) {
        for id in ids {
            let mut nodes = self.0.nodes.range(..=*id).rev();
            let Some((first, node)) = nodes.next() else {
                continue;
            };
            needed.add(info((first, node)));
            // A node goes with its last entry. A later id is then looked up in the node before it.
            if node.counts().live < ids.len() as u64
                && let Some(previous) = nodes.next()
            {
                needed.add(info(previous));
            }
        }
        if ids.contains(&self.0.first_id) {
            need_count(self.0.nodes.iter(), true, ids.len() + 1, needed);
        }
    }

    /// Makes the last node but one cold, after [`Self::restore_node`]. The last node with live entries stays hot.
    pub fn cool_restored(&mut self, cool: &mut CoolNode<'_>) {
        let mut nodes = self.0.nodes.iter().rev().take(2);
        let mut next_live = || nodes.next().filter(|(_, node)| node.counts().live > 0);
        if let Some(position) = next_live().and(next_live()).map(|node| info(node).position) {
            <dyn NodeSequence>::cool(self, position, cool);
        }
    }

    /// Returns the stream without its entries, and with a last id that lets XADD add them again.
    #[must_use]
    pub fn without_entries(&self) -> Self {
        Self(Box::new(StreamData {
            entries_added: self.0.entries_added,
            groups: self.0.groups.clone(),
            group_bytes: self.0.group_bytes,
            dedup: self.0.dedup.clone(),
            may_have_released: self.0.may_have_released,
            ..StreamData::default()
        }))
    }
}

impl NodeSequence for Stream {
    fn may_have_records(&self) -> bool {
        self.0.may_have_records
    }

    fn nodes_from(&self, from: NodePosition) -> Box<dyn DoubleEndedIterator<Item = NodeInfo<'_>> + '_> {
        let nodes = self.0.nodes.range(id_at(from)..);
        Box::new(nodes.filter(|(_, node)| node.counts().live > 0).map(info))
    }

    fn slice(&self, positions: RangeInclusive<NodePosition>) -> Value {
        let mut slice = StreamData {
            last_id: StreamId::MAX,
            may_have_records: self.0.may_have_records,
            ..StreamData::default()
        };
        for (first, node) in (self.0.nodes).range(id_at(*positions.start())..=id_at(*positions.end())) {
            slice.len += node.counts().live;
            slice.nodes.insert(first, node.clone());
        }
        slice.entries_added = slice.len;
        Value::Stream(Self(Box::new(slice)))
    }

    fn attach(&mut self, position: NodePosition) -> Arc<NodeRecord> {
        let record = Arc::default();
        self.0.may_have_records = true;
        if let Some(mut node) = self.0.nodes.get_mut(&id_at(position)) {
            node.record = Some(Arc::clone(&record));
        }
        record
    }

    fn release(&mut self, position: NodePosition) {
        if let Some(mut node) = self.0.nodes.get_mut(&id_at(position))
            && node.record.as_ref().is_some_and(|record| record.is_written())
        {
            node.buffer = Default::default();
        }
    }

    fn install(&mut self, position: NodePosition, loaded: Value) -> Option<()> {
        let Value::Stream(loaded) = loaded else {
            return None;
        };
        let hot = loaded.0.nodes.get(&id_at(position))?.clone();
        let mut node =
            (self.0.nodes.get_mut(&id_at(position))).filter(|node| node.counts() == hot.counts())?;
        let record = std::mem::replace(&mut *node, hot).record;
        node.record = record;
        Some(())
    }
}
