//! The expiry times of the elements of one hash or set. They are stored in a sorted set, with the times as
//! scores. This allows lookups by name and by time. A score can represent any time up to
//! [`super::ELEMENT_EXPIRY_MAX_MS`] exactly.
//!
//! Must not know: values, the clock.

use crate::encoding::relocate::{Defragment, Relocator};
use crate::types::zset::{ScoreRange, Zset, ZsetLimits};

/// The expiry times of the elements of one hash or set.
#[derive(Clone)]
pub(in crate::types) struct ExpiryTimes {
    by_time: Zset,
    /// Elements that expire at or before this time (Unix ms) are hidden from reads.
    hidden_until_ms: i64,
    /// Number of expired elements that are hidden from reads.
    hidden: usize,
}

/// Listpack limits for the sorted set that holds the expiry times. They equal the defaults for ordinary sorted sets.
/// Within these limits, the set needs only one allocation.
const LIMITS: ZsetLimits = ZsetLimits {
    max_listpack_entries: 128,
    max_listpack_value: 64,
};

impl Default for ExpiryTimes {
    fn default() -> Self {
        ExpiryTimes {
            by_time: Zset::new(),
            hidden_until_ms: i64::MIN,
            hidden: 0,
        }
    }
}

impl ExpiryTimes {
    /// Returns an element's expiry time.
    pub(in crate::types) fn get(&self, name: &[u8]) -> Option<i64> {
        self.by_time.score(name).map(|score| score as i64)
    }

    /// Sets an element's expiry time.
    pub(in crate::types) fn set(&mut self, name: &[u8], at_ms: i64) {
        let was_hidden = self.hides(name);
        self.by_time.insert(name, at_ms as f64, &LIMITS);
        self.hidden += usize::from(at_ms <= self.hidden_until_ms);
        self.hidden -= usize::from(was_hidden);
    }

    /// Removes an element's expiry time. Called when the element is deleted or its TTL is cleared.
    pub(in crate::types) fn remove(&mut self, name: &[u8]) {
        if let Some(score) = self.by_time.remove(name) {
            self.hidden -= usize::from(score as i64 <= self.hidden_until_ms);
        }
    }

    /// Returns the number of elements that expire.
    pub(in crate::types) fn len(&self) -> usize {
        self.by_time.len()
    }

    /// Returns the earliest expiry time.
    pub(in crate::types) fn next_ms(&self) -> Option<i64> {
        self.by_time.get(0).map(|(_, score)| score as i64)
    }

    /// Returns the number of elements that are expired at `now_ms`.
    pub(in crate::types) fn due_len(&self, now_ms: i64) -> usize {
        let range = ScoreRange {
            max: now_ms as f64,
            ..ScoreRange::ALL
        };
        self.by_time.score_range(&range).len()
    }

    /// Returns up to `most` elements that are expired at `now_ms`, earliest first.
    pub(in crate::types) fn due(&self, now_ms: i64, most: usize) -> Vec<Box<[u8]>> {
        let count = self.due_len(now_ms).min(most);
        let due = self.by_time.range(0..count);
        due.map(|(name, _)| name.with_bytes(|name| name.into())).collect()
    }

    /// Removes up to `most` elements that are expired at `now_ms` and returns their names, earliest first.
    pub(in crate::types) fn take_due(&mut self, now_ms: i64, most: usize) -> Vec<Box<[u8]>> {
        let count = self.due_len(now_ms).min(most);
        let mut due = Vec::with_capacity(count);
        self.by_time
            .remove_range(0..count, |name, _| due.push(name.with_bytes(|name| name.into())));
        self.hidden = self.due_len(self.hidden_until_ms);
        due
    }

    /// Hides the elements that have expired by `now_ms`, and makes all other elements visible.
    pub(in crate::types) fn hide_until(&mut self, now_ms: i64) {
        self.hidden_until_ms = now_ms;
        self.hidden = if now_ms == i64::MIN {
            0
        } else {
            self.due_len(now_ms)
        };
    }

    /// Returns the number of expired elements that are hidden from reads.
    pub(in crate::types) fn hidden(&self) -> usize {
        self.hidden
    }

    /// Returns `true` if the element has expired and is hidden from reads.
    pub(in crate::types) fn hides(&self, name: &[u8]) -> bool {
        self.hidden > 0 && self.get(name).is_some_and(|at_ms| at_ms <= self.hidden_until_ms)
    }

    /// Returns the heap usage in bytes.
    pub(in crate::types) fn memory_usage(&self) -> usize {
        self.by_time.memory_usage()
    }

    /// Returns the number of allocations to free.
    pub(in crate::types) fn free_effort(&self) -> usize {
        self.by_time.free_effort()
    }
}

impl Defragment for ExpiryTimes {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        self.by_time.defragment(step, relocator)
    }
}
