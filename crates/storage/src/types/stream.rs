//! The stream type: a log of entries with ascending ids, packed into macro nodes, plus its consumer groups.
//!
//! ```text
//!   nodes, ordered by the id of their first entry        groups, by name
//!   1-0 -> [ 1-0 | 1-1 | 4-0 | .. ]                      last id, entries read
//!   9-3 -> [ 9-3 | 9-4 | .. ]                            pending: id -> delivery time, delivery count, consumer
//!   ...                                                  consumers -> ids
//! ```
//!
//! Entries are appended to the last node until it exceeds `stream-node-max-bytes` or `stream-node-max-entries`. An
//! entry is removed by marking it as deleted or by dropping its whole node. With two small fields per entry, 100
//! entries share one allocation and take about 8 bytes each. An empty stream is a valid value and keeps its key.
//!
//! Must not know: keys, clients, clocks, replies.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::encoding::listpack::{Item, Listpack, MAX_BYTES};
use crate::encoding::measured::{Measured, Part};
use crate::encoding::relocate::{Defragment, Relocator};

mod cold;
mod cursor;
mod dedup;
mod group;
mod id;
mod lag;
mod node;
mod nodes;
mod refs;
mod restore;
mod trim;

#[cfg(test)]
mod tests;

pub use cursor::Range;
pub use dedup::{Dedup, DedupLimits};
pub use group::{Consumer, ConsumerGroup, ConsumerId, IdSet, MAX_DELIVERIES, PendingEntry};
pub use id::StreamId;
use node::StreamNode;
pub use node::{StreamEntry, StreamFields};
use nodes::Nodes;
pub(crate) use nodes::OldStream;
pub use refs::{Deleted, References};
pub use restore::{Damaged, Restore};
pub use trim::{Bound, Trim};

/// Maximum value of the entries-added counter. Commands and files represent the counter as a signed 64-bit number.
pub const MAX_ENTRIES_ADDED: u64 = i64::MAX as u64;

/// Size limits of a macro node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamLimits {
    /// Maximum node size in bytes (`stream-node-max-bytes`). If 0, only the listpack size limit applies.
    pub node_max_bytes: usize,
    /// Maximum number of entries per node (`stream-node-max-entries`). 0 means no limit.
    pub node_max_entries: u64,
}

impl Default for StreamLimits {
    fn default() -> Self {
        Self {
            node_max_bytes: 4096,
            node_max_entries: 100,
        }
    }
}

/// Why an entry cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The id is not greater than the stream's last id.
    #[error("the id is not greater than the last one")]
    NotNewer,
    /// The entry is too large for any node.
    #[error("the entry is larger than a node can be")]
    TooLarge,
}

/// A stream, represented by an 8-byte handle. Cloning is copy-on-write: the clone shares the original's nodes and
/// pending entries.
#[derive(Clone)]
pub struct Stream(Box<StreamData>);

#[derive(Clone, Default)]
struct StreamData {
    nodes: Nodes,
    /// Number of live entries.
    len: u64,
    /// Id of the first live entry, or `0-0` if there is none.
    first_id: StreamId,
    /// The greatest id ever used.
    last_id: StreamId,
    /// The greatest id of any explicitly deleted entry. Entries removed by trimming do not count.
    max_deleted_id: StreamId,
    /// Number of entries ever added, at most [`MAX_ENTRIES_ADDED`].
    entries_added: u64,
    groups: BTreeMap<Box<[u8]>, Arc<ConsumerGroup>>,
    /// The heap usage of `groups`.
    group_bytes: usize,
    /// The message ids that producers have supplied, used to detect duplicate messages. `None` until it is needed.
    dedup: Option<Arc<Dedup>>,
    /// True if a consumer group may contain entries that were released by XNACK. If false, there is no need to search
    /// the groups for such entries.
    may_have_released: bool,
    /// False if no node has ever had a record on disk.
    may_have_records: bool,
}

impl Default for Stream {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream")
            .field("len", &self.0.len)
            .field("last_id", &self.0.last_id)
            .field("groups", &self.0.groups.len())
            .finish()
    }
}

impl Stream {
    /// Creates a stream with no entries or groups.
    pub fn new() -> Self {
        Self(Box::default())
    }

    // ---- metadata ----

    /// Returns the number of entries.
    pub fn len(&self) -> u64 {
        self.0.len
    }

    /// Returns `true` if there are no entries; the stream itself may still have groups and a last id.
    pub fn is_empty(&self) -> bool {
        self.0.len == 0
    }

    /// Returns the id of the first entry, `0-0` if there is none.
    pub fn first_id(&self) -> StreamId {
        self.0.first_id
    }

    /// Returns the greatest id ever used.
    pub fn last_id(&self) -> StreamId {
        self.0.last_id
    }

    /// Returns the greatest id of any explicitly deleted entry. Entries removed by trimming do not count.
    pub fn max_deleted_id(&self) -> StreamId {
        self.0.max_deleted_id
    }

    /// Returns how many entries were ever added.
    pub fn entries_added(&self) -> u64 {
        self.0.entries_added
    }

    /// Sets the last id. The caller must ensure that no entry has a greater id.
    pub fn set_last_id(&mut self, id: StreamId) {
        self.0.last_id = id;
        // Later nodes have only deleted entries. A new entry would join one, and have an id below the node's.
        while let Some((first, _)) = self.0.nodes.iter().next_back().filter(|(first, _)| *first > id) {
            self.0.nodes.remove(&first);
        }
    }

    /// Sets how many entries were ever added.
    pub fn set_entries_added(&mut self, count: u64) {
        self.0.entries_added = count.min(MAX_ENTRIES_ADDED);
    }

    /// Sets the greatest id that was deleted.
    pub fn set_max_deleted_id(&mut self, id: StreamId) {
        self.0.max_deleted_id = id;
    }

    // ---- entries ----

    /// Appends an entry.
    ///
    /// # Errors
    /// Returns an error if the entry is too large, or if `id` is not greater than the stream's last id. The stream is
    /// then unchanged.
    pub fn append<'f>(
        &mut self,
        id: StreamId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
        limits: &StreamLimits,
    ) -> Result<(), AppendError> {
        let inner = &mut *self.0;
        if id <= inner.last_id {
            return Err(AppendError::NotNewer);
        }
        let (mut size, mut bound) = (0_usize, 0_usize);
        for (field, value) in fields.clone() {
            size = size.saturating_add(field.len()).saturating_add(value.len());
            let both = Listpack::entry_bound(field.len()).saturating_add(Listpack::entry_bound(value.len()));
            bound = bound.saturating_add(both);
        }
        // Reserve space for the entry's metadata, and for the master entry in case this entry starts a new node.
        const ENTRY_METADATA_BYTES: usize = 128;
        if bound.saturating_add(ENTRY_METADATA_BYTES) > MAX_BYTES {
            return Err(AppendError::TooLarge);
        }
        let max_bytes = match limits.node_max_bytes {
            0 => MAX_BYTES,
            bytes => bytes.min(MAX_BYTES),
        };
        let fits = |node: &StreamNode| {
            let (bytes, counts) = (node.listpack_bytes(), node.counts());
            bytes + size < max_bytes
                && !node.is_cold()
                && bytes + bound + ENTRY_METADATA_BYTES <= MAX_BYTES
                && (limits.node_max_entries == 0 || counts.live + counts.deleted < limits.node_max_entries)
        };
        let last = inner.nodes.last_mut_if(fits);
        match last.map(|(first, mut node)| node.push(first, id, fields.clone())) {
            Some(()) => {}
            None => {
                let mut node = StreamNode::new(fields.clone().map(|(field, _)| Item::Bytes(field)));
                node.push(id, id, fields);
                inner.nodes.insert(id, node);
            }
        }
        if inner.len == 0 {
            inner.first_id = id;
        }
        inner.len += 1;
        inner.last_id = id;
        inner.entries_added = inner.entries_added.saturating_add(1).min(MAX_ENTRIES_ADDED);
        Ok(())
    }

    /// Returns the entry with this id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id, id).next()
    }

    /// Returns `true` if an entry with this id exists.
    pub fn contains(&self, id: StreamId) -> bool {
        self.get(id).is_some()
    }

    /// Returns a double-ended iterator over the entries in `from..=to`.
    pub fn range(&self, from: StreamId, to: StreamId) -> Range<'_> {
        Range::new(&self.0.nodes, from, to)
    }

    /// Iterates over all entries.
    pub fn iter(&self) -> Range<'_> {
        self.range(StreamId::ZERO, StreamId::MAX)
    }

    /// Returns the id of the last live entry, or `0-0` if there is none.
    pub fn last_entry_id(&self) -> StreamId {
        self.iter().next_back().map_or(StreamId::ZERO, |entry| entry.id)
    }

    /// Deletes the entry with this id. Returns `false` if it does not exist.
    pub fn remove(&mut self, id: StreamId) -> bool {
        if !self.unlink(id) {
            return false;
        }
        self.0.max_deleted_id = self.0.max_deleted_id.max(id);
        true
    }

    /// Removes an entry without updating `max_deleted_id`.
    fn unlink(&mut self, id: StreamId) -> bool {
        let inner = &mut *self.0;
        let Some((first, node)) = inner.nodes.range(..=id).next_back() else {
            return false;
        };
        let found = node::StreamNodeIter::new(first, node)
            // Filter out deleted entries before `take_while`, which needs ascending ids. A deleted entry can break that
            // order. For example, after XDEL of 9-0 and XSETID to 5-0, a new entry 6-0 is stored after the deleted 9-0.
            .filter(|raw| !raw.deleted)
            .take_while(|raw| raw.entry.id <= id)
            .find(|raw| raw.entry.id == id)
            .map(|raw| raw.position);
        let Some(position) = found else { return false };
        if node.counts().live <= 1 {
            inner.nodes.remove(&first);
        } else if let Some(mut node) = inner.nodes.get_mut(&first) {
            node.mark_deleted(position);
        }
        inner.len -= 1;
        if id == inner.first_id {
            self.find_first();
        }
        true
    }

    /// Recomputes `first_id`.
    fn find_first(&mut self) {
        self.0.first_id = self.iter().next().map_or(StreamId::ZERO, |entry| entry.id);
    }

    // ---- groups ----

    /// Returns the number of groups.
    pub fn group_count(&self) -> usize {
        self.0.groups.len()
    }

    /// Iterates over the groups in name order.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &ConsumerGroup)> {
        self.0.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    /// Returns the group with this name.
    pub fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        self.0.groups.get(name).map(Arc::as_ref)
    }

    /// Returns a mutable reference to the group with this name.
    pub fn group_mut(&mut self, name: &[u8]) -> Option<Measured<'_, ConsumerGroup>> {
        let StreamData {
            groups, group_bytes, ..
        } = &mut *self.0;
        Some(Measured::new(Arc::make_mut(groups.get_mut(name)?), group_bytes))
    }

    /// Adds a group. Returns `false` if the name is taken.
    pub fn create_group(&mut self, name: &[u8], group: ConsumerGroup) -> bool {
        if self.0.groups.contains_key(name) {
            return false;
        }
        self.0.group_bytes += name.len() + group.memory_usage();
        self.0.groups.insert(name.into(), Arc::new(group));
        true
    }

    /// Removes a group. Returns `false` if it does not exist.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let group = self.0.groups.remove(name);
        group
            .inspect(|group| self.0.group_bytes -= name.len() + group.memory_usage())
            .is_some()
    }

    // ---- deduplication ----

    /// Returns the deduplication state.
    pub fn dedup(&self) -> &Dedup {
        static UNUSED: Dedup = Dedup::new(DedupLimits::DEFAULT, 0, 0);
        self.0.dedup.as_deref().unwrap_or(&UNUSED)
    }

    /// Sets the deduplication limits. A change clears all tracked ids. Returns `false` if the limits are unchanged.
    pub fn set_dedup_limits(&mut self, limits: DedupLimits) -> bool {
        let old = self.dedup();
        if limits == old.limits() {
            return false;
        }
        self.0.dedup = Some(Arc::new(Dedup::new(limits, old.added(), old.duplicates())));
        true
    }

    /// Returns a mutable reference to the deduplication state, creating it if necessary.
    pub fn dedup_mut(&mut self) -> &mut Dedup {
        Arc::make_mut(self.0.dedup.get_or_insert_default())
    }

    // ---- encoding ----

    /// Iterates over the stream's nodes in their RDB form. Each item holds the id of the node's first entry, and a
    /// listpack of the node's entries.
    pub fn nodes(&self) -> impl Iterator<Item = (StreamId, Listpack)> {
        self.0
            .nodes
            .iter()
            .map(|(first, node)| (first, node.to_listpack()))
    }

    /// Returns the number of macro nodes.
    pub fn node_count(&self) -> usize {
        self.0.nodes.len()
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub fn encoding(&self) -> &'static str {
        "stream"
    }

    /// Returns the heap usage in bytes.
    pub fn memory_usage(&self) -> usize {
        let dedup = self.0.dedup.as_deref().map_or(0, Dedup::memory_usage);
        size_of::<StreamData>() + self.0.nodes.memory_usage() + self.0.group_bytes + dedup
    }

    /// Returns the approximate number of allocations to free.
    pub fn free_effort(&self) -> usize {
        let groups: usize = self.groups().map(|(_, group)| group.free_effort()).sum();
        1 + self.0.nodes.len() + groups + self.0.dedup.as_deref().map_or(0, Dedup::free_effort)
    }

    /// Returns the `radix-tree-nodes` field of XINFO STREAM. Redis indexes a stream with a radix tree. Holdfast has no
    /// such tree, so this function calculates how many nodes the tree would have.
    pub fn radix_tree_nodes(&self) -> usize {
        let keys: Vec<[u8; 16]> = self.0.nodes.iter().map(|(first, _)| first.to_bytes()).collect();
        match keys.as_slice() {
            [] => 1,
            keys => radix_nodes(keys, 0),
        }
    }
}

impl Defragment for Stream {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        if step == 0 {
            relocator.boxed(&mut self.0);
            relocator.bookmark = [0; 16];
        }
        let from = StreamId::from_bytes(relocator.bookmark);
        let Some(next) = self.0.nodes.relocate_block(from, relocator) else {
            return false;
        };
        relocator.bookmark = next.to_bytes();
        true
    }
}

/// Counts the nodes of the radix subtree for `keys`, which all share their first `depth` bytes. The keys must be sorted
/// and distinct.
fn radix_nodes(keys: &[[u8; 16]], depth: usize) -> usize {
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
        return 0;
    };
    let shared = (depth..16).take_while(|&i| first[i] == last[i]).count();
    if depth + shared == 16 {
        // This subtree has a single key, which needs one leaf. If the key is longer than `depth`, one more node holds
        // its remaining bytes.
        return usize::from(shared > 0) + 1;
    }
    let at = depth + shared;
    let below: usize = keys
        .chunk_by(|a, b| a[at] == b[at])
        .map(|same| radix_nodes(same, at + 1))
        .sum();
    usize::from(shared > 0) + 1 + below
}
