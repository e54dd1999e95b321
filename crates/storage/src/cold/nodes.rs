//! Cold nodes. A long list or stream goes to disk node by node, so it may be larger than memory (ADR 0074).
//!
//! ```text
//!  hot ---- the hand writes it ----> has a record ---- the hand frees it ----> cold
//!      <--- a command changes it ---              <--- a command needs it ----
//! ```
//!
//! A record holds an ordinary cold value: a list or stream of that one node. A cold node still knows how many elements
//! it has. Using its elements panics, so a command first names what it needs with [`crate::data::Data::warm_nodes`].
//!
//! Must not know: the keyspace, which nodes should go cold.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use super::{ColdError, ColdRead, ColdValue};
use crate::data::WarmError;
use crate::value::{Value, ValueMut, ValueRef};

/// A larger list or stream goes cold node by node, and a snapshot writes it in parts of this size, in bytes.
pub const LONG_VALUE_BYTES: usize = 1 << 20;
/// The nodes at each end that stay hot while the key is in use.
pub(crate) const END_NODES: usize = 2;
/// The memory of a cold node's record, in bytes.
pub(crate) const RECORD_BYTES: usize = 88;
/// The most bytes of a key that a read of a node keeps for the log.
const MAX_LOGGED_KEY_BYTES: usize = 128;

/// Identifies a node within its value. Positions ascend, and pushes and pops do not change them.
pub(crate) type NodePosition = u128;

/// Makes a value of one node cold. Returns `None` if the node is to stay hot.
pub type CoolNode<'a> = dyn FnMut(ValueRef<'_>) -> Option<ColdValue> + 'a;

/// The place of a node on disk. All copies of the node share it, so cleaning moves it for all, without a stripe lock.
#[derive(Debug, Default)]
pub struct NodeRecord {
    /// `None` until the node has been written.
    value: Mutex<Option<ColdValue>>,
    /// True if a command has needed the node since the hand last passed it.
    is_used: AtomicBool,
}

impl NodeRecord {
    /// Returns the node's cold value, if it has been written. The log names `key` if that cannot be read.
    pub fn get(&self, key: &[u8]) -> Option<ColdValue> {
        let key = &key[..key.len().min(MAX_LOGGED_KEY_BYTES)];
        Some(ColdValue(
            self.value.lock().as_ref()?.as_ref().to_entry(key, None),
        ))
    }

    /// Records where the node is now.
    pub fn set(self: &Arc<Self>, cold: ColdValue) {
        cold.as_ref().group().nodes.lock().push(Arc::downgrade(self));
        *self.value.lock() = Some(cold);
    }

    pub(crate) fn is_written(&self) -> bool {
        self.value.lock().is_some()
    }

    /// Returns `true` if a command has needed the node since the last call.
    pub(super) fn take_use(&self) -> bool {
        self.is_used.swap(false, Relaxed)
    }
}

/// What is known about a node without loading it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeInfo<'a> {
    pub(crate) position: NodePosition,
    pub(crate) record: Option<&'a Arc<NodeRecord>>,
    /// The memory of the node's elements in bytes, or `None` if the node is cold.
    pub(crate) hot_bytes: Option<usize>,
}

impl NodeInfo<'_> {
    /// Returns the value to load if the node is cold.
    pub(crate) fn cold(&self, key: &[u8]) -> Option<ColdValue> {
        self.record.filter(|_| self.hot_bytes.is_none())?.get(key)
    }
}

/// A value that consists of nodes. No method changes it in a way that a client can see.
pub(crate) trait NodeSequence {
    /// Returns `false` if no node has ever had a record.
    fn may_have_records(&self) -> bool;
    /// Iterates over the nodes that have elements, starting at `from`.
    fn nodes_from(&self, from: NodePosition) -> Box<dyn DoubleEndedIterator<Item = NodeInfo<'_>> + '_>;
    /// Returns a value that has only a copy of these nodes.
    fn slice(&self, positions: RangeInclusive<NodePosition>) -> Value;
    /// Gives a hot node a new record. The node loses it when it changes.
    fn attach(&mut self, position: NodePosition) -> Arc<NodeRecord>;
    /// Makes a node cold if its record has been written.
    fn release(&mut self, position: NodePosition);
    /// Makes a cold node hot. Returns `None` if `loaded` cannot be that node.
    fn install(&mut self, position: NodePosition, loaded: Value) -> Option<()>;
}

impl dyn NodeSequence + '_ {
    /// Makes a hot node cold, with its record or else with the result of `cool`.
    pub(crate) fn cool(&mut self, position: NodePosition, cool: &mut CoolNode<'_>) {
        let Some(node) = self.nodes_from(position).next() else {
            return;
        };
        let position = node.position;
        if !node.record.is_some_and(|record| record.is_written())
            && let Some(cold) = cool(self.slice(position..=position).as_ref())
        {
            self.attach(position).set(cold);
        }
        self.release(position);
    }

    /// Loads the cold nodes in `needed`. May wait for the disk.
    pub(crate) fn warm(&mut self, needed: &NeededNodes<'_>) -> Result<(), ColdError> {
        let reads = needed.start_reads();
        for (position, cold) in &needed.cold {
            let loaded = cold.as_ref().load()?;
            self.install(*position, loaded).ok_or(ColdError::Damaged)?;
        }
        drop(reads);
        Ok(())
    }
}

/// Collects the nodes of one value that a command needs.
#[derive(Debug)]
pub struct NeededNodes<'k> {
    pub(crate) key: &'k [u8],
    pub(crate) cold: BTreeMap<NodePosition, ColdValue>,
    pub(crate) bytes: usize,
    max_bytes: usize,
    pub(crate) error: Option<WarmError>,
    /// True if finding the nodes has needed the disk, so that it must not be repeated.
    pub(crate) is_final: bool,
}

impl<'k> NeededNodes<'k> {
    /// Creates an empty set. It fails if it gets several cold nodes of more than `max_bytes`.
    pub(crate) fn new(key: &'k [u8], max_bytes: usize) -> Self {
        Self {
            key,
            cold: BTreeMap::new(),
            bytes: 0,
            max_bytes,
            error: None,
            is_final: false,
        }
    }

    pub(crate) fn add(&mut self, node: NodeInfo<'_>) {
        let Some(record) = node.record.filter(|_| self.error.is_none()) else {
            return;
        };
        record.is_used.store(true, Relaxed);
        if !self.cold.contains_key(&node.position)
            && let Some(cold) = node.cold(self.key)
        {
            self.bytes += cold.as_ref().loaded_size();
            self.cold.insert(node.position, cold);
            if self.bytes > self.max_bytes && self.cold.len() > 1 {
                self.error = Some(WarmError::TooLarge);
            }
        }
    }

    /// Adds all nodes of `value`.
    pub fn add_all(&mut self, value: ValueRef<'_>) {
        let nodes = value.nodes().into_iter().flat_map(|nodes| nodes.nodes_from(0));
        nodes.for_each(|node| self.add(node));
    }

    pub(crate) fn start_reads(&self) -> Vec<Arc<dyn ColdRead>> {
        (self.cold.values().filter_map(|cold| cold.as_ref().start_read())).collect()
    }
}

/// Consecutive nodes of a long list or stream.
#[derive(Debug)]
pub struct Part {
    /// A value of the same type, with only these nodes.
    pub nodes: Value,
    /// True for the value's first part.
    pub is_first: bool,
    /// True for its last part.
    pub is_last: bool,
}

impl Part {
    /// Makes the part's nodes hot. May wait for the disk. The log names `key` if that fails.
    ///
    /// # Errors
    /// See [`ColdError`].
    pub fn load(mut self, key: &[u8]) -> Result<Self, ColdError> {
        let mut needed = NeededNodes::new(key, usize::MAX);
        needed.add_all(self.nodes.as_ref());
        if let Some(nodes) = ValueMut::of(&mut self.nodes).nodes() {
            nodes.warm(&needed)?;
        }
        Ok(self)
    }
}

/// Divides a list or stream into parts of about [`LONG_VALUE_BYTES`].
#[derive(Debug, Default)]
pub struct PartCursor {
    next: NodePosition,
    is_done: bool,
}

impl PartCursor {
    /// Returns the next part of `value`, which may have cold nodes. `value` must not change between calls.
    pub fn next(&mut self, value: ValueRef<'_>) -> Option<Part> {
        let nodes = value.nodes().filter(|_| !self.is_done)?;
        let (first, mut bytes) = (self.next, 0);
        let after = nodes.nodes_from(first).find(|node| {
            let is_full = bytes >= LONG_VALUE_BYTES;
            let cold_bytes = || Some(node.cold(b"")?.as_ref().loaded_size());
            bytes += node.hot_bytes.or_else(cold_bytes).unwrap_or(0);
            is_full
        });
        let after = after.map(|node| node.position);
        (self.next, self.is_done) = (after.unwrap_or_default(), after.is_none());
        Some(Part {
            nodes: nodes.slice(first..=after.map_or(NodePosition::MAX, |after| after - 1)),
            is_first: first == 0,
            is_last: self.is_done,
        })
    }
}

impl<'a> ValueRef<'a> {
    pub(crate) fn nodes(self) -> Option<&'a dyn NodeSequence> {
        if let Self::Stream(stream) = self {
            return Some(stream);
        }
        let Self::List(list) = self else { return None };
        Some(list.as_quicklist()?)
    }

    /// Returns `true` for a list or stream of which some nodes are on disk.
    pub fn has_cold_nodes(self) -> bool {
        self.nodes().is_some_and(|nodes| {
            nodes.may_have_records() && nodes.nodes_from(0).any(|node| node.hot_bytes.is_none())
        })
    }

    /// Returns `true` for a list or stream that has cold nodes, or is larger than `max_bytes` or [`LONG_VALUE_BYTES`].
    pub fn is_long(self, max_bytes: usize) -> bool {
        let is_large = || self.estimated_bytes() > max_bytes.min(LONG_VALUE_BYTES);
        self.nodes().is_some() && (is_large() || self.has_cold_nodes())
    }

    /// Returns a hot copy if the value or any of its nodes is cold. May wait for the disk. The log names `key` if that
    /// fails.
    ///
    /// # Errors
    /// Fails if a read does, or if the cold nodes have more than `max_bytes`.
    pub fn loaded(self, key: &[u8], max_bytes: usize) -> Result<Option<Value>, WarmError> {
        if let Self::Cold(cold) = self {
            return Ok(Some(cold.load()?));
        }
        let mut needed = NeededNodes::new(key, max_bytes);
        needed.add_all(self);
        needed.error.map_or(Ok(()), Err)?;
        let mut copy = (!needed.cold.is_empty()).then(|| self.duplicate());
        if let Some(nodes) = copy.as_mut().and_then(|copy| ValueMut::of(copy).nodes()) {
            nodes.warm(&needed)?;
        }
        Ok(copy)
    }
}

impl<'a> ValueMut<'a> {
    pub(crate) fn nodes(self) -> Option<&'a mut dyn NodeSequence> {
        match self {
            Self::Stream(stream) => Some(stream),
            Self::List(list) => Some(list.as_quicklist_mut()?),
            Self::Int(_)
            | Self::Str(_)
            | Self::Heap(_)
            | Self::Set(_)
            | Self::Hash(_)
            | Self::Zset(_)
            | Self::Extension(_)
            | Self::Cold => None,
        }
    }

    /// Makes all nodes of a list or stream cold, unless `cool` refuses them.
    pub fn cool_nodes(self, cool: &mut CoolNode<'_>) {
        let Some(nodes) = self.nodes() else { return };
        let hot = nodes.nodes_from(0).filter(|node| node.hot_bytes.is_some());
        let positions: Vec<_> = hot.map(|node| node.position).collect();
        (positions.into_iter()).for_each(|position| nodes.cool(position, cool));
    }
}

/// Reports that code which needs a node's elements has not named the node.
#[cold]
#[track_caller]
pub(crate) fn unexpected_cold_node() -> ! {
    unreachable!("a cold node was not loaded")
}
