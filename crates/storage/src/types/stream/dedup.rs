//! Deduplication of messages that a producer sends again. For each producer, recent message ids are mapped to the ids
//! of the resulting stream entries. This history is limited by count and by age. A producer is forgotten once it has
//! been idle for longer than the age limit.
//!
//! Source: the documentation of XADD (IDMP), XCFGSET and "Idempotent message processing".

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::id::StreamId;
use crate::encoding::measured::{Measured, Part};

/// Retention limits for message ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupLimits {
    /// Retention time of a message id in seconds, from 1 to 86400.
    pub duration_s: u32,
    /// Maximum ids kept per producer, 1 to 10000.
    pub max_size: u32,
}

impl Default for DedupLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl DedupLimits {
    /// The default limits.
    pub const DEFAULT: Self = Self {
        duration_s: 100,
        max_size: 100,
    };
    /// Valid range of `duration_s`.
    pub const DURATION_RANGE_S: std::ops::RangeInclusive<u32> = 1..=86_400;
    /// Valid range of `max_size`.
    pub const MAX_SIZE: std::ops::RangeInclusive<u32> = 1..=10_000;
}

/// A stream's record of recently seen messages.
#[derive(Clone, Debug, Default)]
pub struct Dedup {
    limits: DedupLimits,
    producers: BTreeMap<Box<[u8]>, Producer>,
    /// The heap usage of `producers`.
    bytes: usize,
    /// Idle producers are removed when the number of producers reaches this value.
    sweep_at: usize,
    added: u64,
    duplicates: u64,
}

#[derive(Clone, Debug, Default)]
struct Producer {
    /// Arrival time and entry id of each message.
    by_id: HashMap<Box<[u8]>, (i64, StreamId), foldhash::fast::RandomState>,
    /// Arrival time and id of each message, oldest first.
    order: VecDeque<(i64, Box<[u8]>)>,
    /// The total length of the message ids.
    id_bytes: usize,
}

impl Part for Producer {
    fn memory_usage(&self) -> usize {
        /// The entries of one message in `by_id` and `order`.
        const MESSAGE_BYTES: usize = 80;
        size_of::<Self>() + 2 * self.id_bytes + self.order.len() * MESSAGE_BYTES
    }
}

impl Producer {
    fn expire(&mut self, before_ms: i64) {
        while self.order.front().is_some_and(|(at, _)| *at < before_ms) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((_, id)) = self.order.pop_front() {
            self.by_id.remove(&id);
            self.id_bytes -= id.len();
        }
    }

    /// Adds the newest message. Returns `false` if it replaces a message with the same id.
    fn push(&mut self, message: &[u8], id: StreamId, now_ms: i64, max_size: u32) -> bool {
        let previous_ms = self.order.back().map_or(0, |(at, _)| *at);
        let at_ms = i64::try_from(id.ms)
            .unwrap_or(i64::MAX)
            .max(now_ms)
            .max(previous_ms);
        let is_new = self.by_id.insert(message.into(), (at_ms, id)).is_none();
        if is_new {
            self.id_bytes += message.len();
        } else {
            self.order.retain(|(_, other)| **other != *message);
        }
        self.order.push_back((at_ms, message.into()));
        if self.order.len() > max_size as usize {
            self.forget_oldest();
        }
        is_new
    }
}

impl Dedup {
    pub(super) const fn new(limits: DedupLimits, added: u64, duplicates: u64) -> Self {
        Self {
            limits,
            producers: BTreeMap::new(),
            bytes: 0,
            sweep_at: 0,
            added,
            duplicates,
        }
    }

    /// Returns the limits.
    pub fn limits(&self) -> DedupLimits {
        self.limits
    }

    /// Returns `true` if the stream currently stores a message id, or has custom deduplication limits.
    pub fn is_in_use(&self) -> bool {
        !self.producers.is_empty() || self.limits != DedupLimits::DEFAULT
    }

    /// Yields the number of unexpired message ids for each producer. Skips producers whose ids have all expired.
    pub fn tracked(&self, now_ms: i64) -> impl Iterator<Item = usize> {
        let before_ms = self.oldest_ms(now_ms);
        self.producers
            .values()
            .map(move |Producer { order, .. }| order.len() - order.partition_point(|(at, _)| *at < before_ms))
            .filter(|&count| count > 0)
    }

    /// Iterates over the producers in name order. Yields each producer with its (message id, entry id) pairs, oldest
    /// first.
    pub fn producers(
        &self,
    ) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = (&[u8], StreamId)>)> {
        self.producers.iter().map(|(name, producer)| {
            let messages = producer.order.iter();
            (
                &**name,
                messages.map(|(_, message)| (&**message, producer.by_id[message].1)),
            )
        })
    }

    /// Restores a producer's messages from an RDB. `messages` must be ordered oldest first. The timestamp in each entry
    /// id is used as the message's arrival time. Returns `false` if the producer or a message id is a duplicate.
    pub fn restore_producer(&mut self, name: &[u8], messages: &[(Vec<u8>, StreamId)]) -> bool {
        let mut producer = Producer::default();
        let is_valid = messages
            .iter()
            .all(|(message, id)| producer.push(message, *id, 0, self.limits.max_size));
        is_valid && self.add_producer(name, producer)
    }

    fn add_producer(&mut self, name: &[u8], producer: Producer) -> bool {
        self.bytes += name.len() + producer.memory_usage();
        self.producers.insert(name.into(), producer).is_none()
    }

    /// Restores the `added` and `duplicates` counters from an RDB.
    pub fn restore_counters(&mut self, added: u64, duplicates: u64) {
        (self.added, self.duplicates) = (added, duplicates);
    }

    /// Returns the number of message ids ever added.
    pub fn added(&self) -> u64 {
        self.added
    }

    /// Returns the number of duplicates detected.
    pub fn duplicates(&self) -> u64 {
        self.duplicates
    }

    fn oldest_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(i64::from(self.limits.duration_s) * 1000)
    }

    /// Returns the id of the stream entry created for this message, or `None` if the message is not a known duplicate.
    pub fn find(&self, producer: &[u8], message: &[u8], now_ms: i64) -> Option<StreamId> {
        let &(at_ms, id) = self.producers.get(producer)?.by_id.get(message)?;
        (at_ms >= self.oldest_ms(now_ms)).then_some(id)
    }

    /// Removes producers whose message ids have all expired. Checks the producers in name order, and stops at the first
    /// one that must be kept.
    pub(super) fn remove_expired_producers(&mut self, now_ms: i64) {
        let before_ms = self.oldest_ms(now_ms);
        while let Some(first) = self.producers.first_entry()
            && first.get().order.back().is_none_or(|(at, _)| *at < before_ms)
        {
            self.bytes -= first.key().len() + first.get().memory_usage();
            first.remove();
        }
    }

    /// Increments the duplicate counter.
    pub fn count_duplicate(&mut self) {
        self.duplicates = self.duplicates.saturating_add(1);
    }

    /// Records that `message` from `producer` was stored as the stream entry `id`.
    pub fn record(&mut self, producer: &[u8], message: &[u8], id: StreamId, now_ms: i64) {
        let before_ms = self.oldest_ms(now_ms);
        if !self.producers.contains_key(producer) {
            if self.producers.len() >= self.sweep_at {
                self.producers
                    .retain(|_, known| known.order.back().is_some_and(|(at, _)| *at >= before_ms));
                self.sweep_at = 2 * self.producers.len();
                self.bytes = self
                    .producers
                    .iter()
                    .map(|(name, known)| name.len() + known.memory_usage())
                    .sum();
            }
            self.add_producer(producer, Producer::default());
        }
        let Some(known) = self.producers.get_mut(producer) else {
            return;
        };
        let mut known = Measured::new(known, &mut self.bytes);
        known.expire(before_ms);
        known.push(message, id, now_ms, self.limits.max_size);
        self.added = self.added.saturating_add(1);
    }

    pub(super) fn memory_usage(&self) -> usize {
        size_of::<Self>() + self.bytes
    }

    pub(super) fn free_effort(&self) -> usize {
        1 + self
            .producers
            .values()
            .map(|producer| 1 + 2 * producer.order.len())
            .sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_by_count_and_age() {
        let limits = DedupLimits {
            duration_s: 10,
            max_size: 2,
        };
        let mut dedup = Dedup::new(limits, 0, 0);
        for (i, name) in [b"a", b"b", b"c"].iter().enumerate() {
            dedup.record(b"p", *name, StreamId::new(i as u64, 0), 1000 * i as i64);
        }
        assert_eq!(dedup.find(b"p", b"a", 3000), None);
        assert_eq!(dedup.find(b"p", b"b", 11_000), Some(StreamId::new(1, 0)));
        assert_eq!(dedup.find(b"q", b"b", 11_000), None);
        assert_eq!(dedup.find(b"p", b"b", 11_001), None);
        assert_eq!((dedup.tracked(11_001).sum::<usize>(), dedup.added()), (1, 3));
        dedup.record(b"q", b"x", StreamId::MAX, 12_001);
        assert_eq!(dedup.producers().len(), 1, "p has been silent for too long");
    }
}
