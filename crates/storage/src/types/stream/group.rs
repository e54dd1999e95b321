//! A consumer group. It stores the group's read position, its consumers, and the pending entries list (entries that
//! were delivered but not acknowledged). This module does not access the stream's entries.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::RangeBounds;

use super::id::StreamId;
use crate::encoding::block_map::BlockMap;
use crate::encoding::measured::Part;

/// A consumer's id within its group, stable for the consumer's lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(NonZeroU32);

impl ConsumerId {
    fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// Maximum delivery count. Commands and files represent the count as a signed 64-bit number.
pub const MAX_DELIVERIES: u64 = i64::MAX as u64;

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingEntry {
    /// Time of the last delivery, in Unix ms, or 0 if the entry was released back to the group.
    pub delivered_ms: i64,
    /// Delivery count, at most [`MAX_DELIVERIES`].
    pub deliveries: u64,
    /// The consumer that last received the entry, or `None` if it was released back to the group (XNACK).
    pub owner: Option<ConsumerId>,
    /// A sequence number that breaks ties between entries with the same delivery time.
    sequence: u32,
}

/// An ordered set of stream ids.
#[derive(Clone, Debug, Default)]
pub struct IdSet(BlockMap<StreamId, (), 256>);

impl IdSet {
    /// Returns the number of ids.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns `true` if the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over all ids in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = StreamId> {
        self.range(..)
    }

    /// Iterates over the ids in a range.
    pub fn range(&self, range: impl RangeBounds<StreamId>) -> impl DoubleEndedIterator<Item = StreamId> {
        self.0.range(range).map(|(id, ())| id)
    }
}

/// A consumer in a group.
#[derive(Clone, Debug)]
pub struct Consumer {
    name: Box<[u8]>,
    /// Time at which a command last used this consumer, in Unix ms.
    pub seen_ms: i64,
    /// Time at which this consumer last received entries.
    pub active_ms: Option<i64>,
    pending: IdSet,
}

impl Consumer {
    /// Returns the consumer's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the ids of the consumer's unacknowledged entries, in ascending order.
    pub fn pending(&self) -> &IdSet {
        &self.pending
    }
}

/// A consumer group.
#[derive(Clone, Debug)]
pub struct ConsumerGroup {
    /// The last id that was delivered.
    pub last_id: StreamId,
    /// Number of entries that the group has read, counted from the first entry ever added to the stream. `None` if the
    /// number is unknown.
    pub entries_read: Option<u64>,
    pending: BlockMap<StreamId, PendingEntry, 256>,
    names: BTreeMap<Box<[u8]>, ConsumerId>,
    /// The total length of the consumers' names.
    name_bytes: usize,
    consumers: Vec<Option<Consumer>>,
    /// Reusable slots of deleted consumers.
    free: Vec<ConsumerId>,
    /// Number of pending entries without an owner.
    unowned: usize,
    /// Sequence number of the latest delivery or release. It wraps around.
    sequence: u32,
}

impl ConsumerGroup {
    /// Creates a group without consumers.
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> Self {
        Self {
            last_id,
            entries_read,
            pending: BlockMap::default(),
            names: BTreeMap::new(),
            name_bytes: 0,
            consumers: Vec::new(),
            free: Vec::new(),
            unowned: 0,
            sequence: 0,
        }
    }

    // ---- consumers ----

    /// Finds a consumer by name.
    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerId> {
        self.names.get(name).copied()
    }

    /// Returns the consumer with this id.
    ///
    /// # Panics
    /// Panics if the consumer no longer exists.
    pub fn consumer(&self, id: ConsumerId) -> &Consumer {
        self.consumers[id.index()]
            .as_ref()
            .expect("a consumer's id is used only while the consumer exists")
    }

    /// Returns a mutable reference to a consumer, for updating its timestamps.
    ///
    /// # Panics
    /// Panics if the consumer no longer exists.
    pub fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        self.consumers[id.index()]
            .as_mut()
            .expect("a consumer's id is used only while the consumer exists")
    }

    /// Creates a consumer. Returns `None` if the name is taken.
    pub fn create_consumer(&mut self, name: &[u8], seen_ms: i64) -> Option<ConsumerId> {
        if self.names.contains_key(name) {
            return None;
        }
        let consumer = Consumer {
            name: name.into(),
            seen_ms,
            active_ms: None,
            pending: IdSet::default(),
        };
        let id = self.free.pop().unwrap_or_else(|| {
            self.consumers.push(None);
            let number = u32::try_from(self.consumers.len()).ok().and_then(NonZeroU32::new);
            ConsumerId(number.expect("the number of consumers fits in a consumer id"))
        });
        self.consumers[id.index()] = Some(consumer);
        self.names.insert(name.into(), id);
        self.name_bytes += name.len();
        Some(id)
    }

    /// Removes a consumer and its pending entries. Returns the number of those entries, or `None` if the consumer does
    /// not exist.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let id = self.names.remove(name)?;
        self.name_bytes -= name.len();
        let consumer = self.consumers[id.index()].take()?;
        for entry in consumer.pending.iter() {
            self.pending.remove(&entry);
        }
        self.free.push(id);
        if self.names.is_empty() {
            (self.consumers, self.free) = (Vec::new(), Vec::new());
        }
        Some(consumer.pending.len())
    }

    /// Iterates over the consumers in name order.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (ConsumerId, &Consumer)> {
        self.names.values().map(|&id| (id, self.consumer(id)))
    }

    // ---- pending entries ----

    /// Returns the number of entries that are pending.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the number of pending entries that were released back to the group and therefore have no owner.
    pub fn unowned_len(&self) -> usize {
        self.unowned
    }

    /// Returns the ids of the pending entries that match `filter`. Entries released by XNACK come first, in the order
    /// in which they were released. The other entries follow in the order in which they were delivered.
    pub fn in_claim_order(&self, mut filter: impl FnMut(&PendingEntry) -> bool) -> Vec<StreamId> {
        let mut entries: Vec<_> = self
            .pending_range(..)
            .filter(|(_, entry)| filter(entry))
            .collect();
        entries.sort_unstable_by_key(|(_, entry)| {
            let age = self.sequence.wrapping_sub(entry.sequence);
            (entry.owner.is_some(), entry.delivered_ms, std::cmp::Reverse(age))
        });
        entries.into_iter().map(|(id, _)| id).collect()
    }

    /// Returns the pending entry with this id.
    pub fn pending(&self, id: StreamId) -> Option<&PendingEntry> {
        self.pending.get(&id)
    }

    /// Iterates over the pending entries in a range of ids, in ascending order.
    pub fn pending_range(
        &self,
        range: impl RangeBounds<StreamId>,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &PendingEntry)> {
        self.pending.range(range)
    }

    /// Makes the entry pending for `owner`, replacing any previous owner.
    ///
    /// # Panics
    /// Panics if the consumer does not exist.
    pub fn assign(&mut self, id: StreamId, owner: ConsumerId, delivered_ms: i64, deliveries: u64) {
        self.set_pending(id, Some(owner), delivered_ms, deliveries);
    }

    /// Releases the entry back to the group, leaving it pending without an owner.
    pub(super) fn release(&mut self, id: StreamId, deliveries: u64) {
        self.set_pending(id, None, 0, deliveries);
    }

    /// Updates a pending entry's delivery time and count.
    pub fn redeliver(&mut self, id: StreamId, delivered_ms: i64, deliveries: u64) {
        if let Some(pending) = self.pending(id) {
            self.set_pending(id, pending.owner, delivered_ms, deliveries);
        }
    }

    /// Removes an entry from the pending list. Returns `false` if it was not pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else {
            return false;
        };
        self.remove_from_owner(id, pending.owner);
        true
    }

    fn set_pending(&mut self, id: StreamId, owner: Option<ConsumerId>, delivered_ms: i64, deliveries: u64) {
        self.sequence = self.sequence.wrapping_add(1);
        let pending = PendingEntry {
            delivered_ms,
            deliveries: deliveries.min(MAX_DELIVERIES),
            owner,
            sequence: self.sequence,
        };
        match self.pending.insert(id, pending) {
            Some(before) if before.owner == owner => return,
            Some(before) => self.remove_from_owner(id, before.owner),
            None => {}
        }
        match owner {
            Some(owner) => _ = self.consumer_mut(owner).pending.0.insert(id, ()),
            None => self.unowned += 1,
        }
    }

    fn remove_from_owner(&mut self, id: StreamId, owner: Option<ConsumerId>) {
        match owner {
            Some(owner) => _ = self.consumer_mut(owner).pending.0.remove(&id),
            None => self.unowned -= 1,
        }
    }

    // ---- loading ----

    /// Adds a pending entry whose owner is set later by [`ConsumerGroup::restore_owner`]. Returns `false` if the id is already
    /// pending.
    pub fn restore_pending(&mut self, id: StreamId, delivered_ms: i64, deliveries: u64) -> bool {
        let before = self.pending.len();
        self.set_pending(id, None, delivered_ms, deliveries);
        self.pending.len() > before
    }

    /// Sets the owner of a restored pending entry. Returns `false` if the entry is not pending or already has an owner.
    pub fn restore_owner(&mut self, id: StreamId, owner: ConsumerId) -> bool {
        match self.pending.get_mut(&id) {
            Some(pending) if pending.owner.is_none() => {
                pending.owner = Some(owner);
                self.unowned -= 1;
                self.consumer_mut(owner).pending.0.insert(id, ()).is_none()
            }
            Some(_) | None => false,
        }
    }

    // ---- sizes ----

    /// Returns the approximate number of allocations to free.
    pub(super) fn free_effort(&self) -> usize {
        1 + 2 * self.pending.allocations() + 2 * self.names.len()
    }
}

impl Part for ConsumerGroup {
    /// Estimates the unused parts of the B-trees, and of the consumers' sets of ids.
    fn memory_usage(&self) -> usize {
        const GROUP_BYTES: usize = size_of::<ConsumerGroup>() + 512;
        const CONSUMER_BYTES: usize = size_of::<Option<Consumer>>() + 256;
        const OWNED_ID_BYTES: usize = size_of::<StreamId>() * 9 / 8;
        let consumers = self.consumers.len() * CONSUMER_BYTES + 2 * self.name_bytes;
        GROUP_BYTES
            + consumers
            + self.pending.memory_usage()
            + (self.pending.len() - self.unowned) * OWNED_ID_BYTES
    }
}
