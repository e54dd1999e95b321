//! The cold nodes of a quicklist, and the nodes that each kind of access needs.
//!
//! Must not know: keys, how a node is read from disk.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use super::{ListEnd, ListNode, Quicklist};
use crate::cold::{
    ColdError, LONG_VALUE_BYTES, NeededNodes, NodeInfo, NodePosition, NodeRecord, NodeSequence,
};
use crate::encoding::listpack::Needle;
use crate::encoding::measured::Part;
use crate::types::list::List;
use crate::value::Value;

/// The position of the first node of a new list. It leaves room for pushes to the front.
const FIRST_POSITION: i128 = 1 << 64;

/// The elements that LREM, LPOS or LINSERT looks for.
#[derive(Clone, Copy, Debug)]
pub struct ListSearch<'a> {
    /// The element to find.
    pub element: &'a [u8],
    /// The end at which the search starts.
    pub end: ListEnd,
    /// The search ends after this many matches.
    pub max_matches: usize,
    /// The search ends after this many elements.
    pub max_len: usize,
}

impl Quicklist {
    fn info(&self, n: usize) -> NodeInfo<'_> {
        let node = &self.nodes[n];
        NodeInfo {
            position: (FIRST_POSITION + i128::from(self.origin) + n as i128) as NodePosition,
            record: node.record(),
            hot_bytes: (!node.is_cold()).then(|| node.memory_usage()),
        }
    }

    /// Returns the number of nodes before `position`.
    fn index_of(&self, position: NodePosition) -> usize {
        let first = (FIRST_POSITION + i128::from(self.origin)) as NodePosition;
        position.saturating_sub(first).min(self.nodes.len() as u128) as usize
    }

    /// Names the nodes that hold the elements in `range`.
    pub(crate) fn need(&self, range: Range<usize>, needed: &mut NeededNodes<'_>) {
        let Some((first, entry)) = self.seek(range.start).filter(|_| !range.is_empty()) else {
            return;
        };
        let mut left = range.len().saturating_add(entry);
        for n in first..self.nodes.len() {
            needed.add(self.info(n));
            left = left.saturating_sub(self.nodes[n].count());
            if left == 0 {
                break;
            }
        }
    }

    /// Names the nodes in which `search` finds a match. If many nodes are cold, this reads them to find that out.
    pub(crate) fn need_matches(&self, search: &ListSearch<'_>, needed: &mut NeededNodes<'_>) {
        let mut few = NeededNodes::new(needed.key, LONG_VALUE_BYTES);
        let has_few = (0..self.nodes.len()).all(|n| {
            few.add(self.info(n));
            few.error.is_none()
        });
        if has_few {
            return self.need(0..self.len, needed);
        }
        needed.is_final = true;
        if let Err(error) = self.find_matches(search, needed) {
            needed.error = Some(error.into());
        }
    }

    fn find_matches(&self, search: &ListSearch<'_>, needed: &mut NeededNodes<'_>) -> Result<(), ColdError> {
        let (needle, count) = (Needle::new(search.element), self.nodes.len());
        let index = |k| match search.end {
            ListEnd::Front => k,
            ListEnd::Back => count - 1 - k,
        };
        let (mut matches, mut len, mut reads) = (0, 0, VecDeque::new());
        for k in 0..count {
            if matches >= search.max_matches || len >= search.max_len || needed.error.is_some() {
                break;
            }
            let (node, info) = (&self.nodes[index(k)], self.info(index(k)));
            let found = match info.cold(needed.key) {
                None => node
                    .iter_from_end(search.end)
                    .filter(|item| needle.matches(item))
                    .count(),
                Some(cold) => {
                    let (mut later, mut bytes) = ((k..count).map(|k| self.info(index(k))), 0);
                    let is_due = reads.is_empty();
                    while is_due
                        && bytes < LONG_VALUE_BYTES
                        && let Some(later) = later.find_map(|info| info.cold(needed.key))
                    {
                        bytes += later.as_ref().loaded_size();
                        reads.extend(later.as_ref().start_read());
                    }
                    let _own_read = reads.pop_front();
                    let Value::List(loaded) = cold.as_ref().load()? else {
                        return Err(ColdError::Damaged);
                    };
                    loaded.iter().filter(|item| needle.matches(item)).count()
                }
            };
            if found > 0 {
                needed.add(info);
            }
            (matches, len) = (matches + found, len + node.count());
        }
        Ok(())
    }
}

impl NodeSequence for Quicklist {
    fn may_have_records(&self) -> bool {
        self.may_have_records
    }

    fn nodes_from(&self, from: NodePosition) -> Box<dyn DoubleEndedIterator<Item = NodeInfo<'_>> + '_> {
        Box::new((self.index_of(from)..self.nodes.len()).map(|n| self.info(n)))
    }

    fn slice(&self, positions: RangeInclusive<NodePosition>) -> Value {
        let range = self.index_of(*positions.start())..self.index_of(positions.end().saturating_add(1));
        let nodes: super::ListNodes = self.nodes.range(range).cloned().collect();
        Value::List(List::from_quicklist(Self {
            len: nodes.iter().map(ListNode::count).sum(),
            nodes,
            ..*self
        }))
    }

    fn attach(&mut self, position: NodePosition) -> Arc<NodeRecord> {
        let n = self.index_of(position);
        self.may_have_records = true;
        self.nodes.edit(n).attach()
    }

    fn release(&mut self, position: NodePosition) {
        let n = self.index_of(position);
        if let Some(mut node) = self.nodes.get_mut(n) {
            node.release();
        }
    }

    fn install(&mut self, position: NodePosition, loaded: Value) -> Option<()> {
        let Value::List(mut loaded) = loaded else {
            return None;
        };
        let n = self.index_of(position);
        (self.nodes.get_mut(n)?).install(loaded.as_quicklist_mut()?.nodes.remove(0)?)
    }
}
