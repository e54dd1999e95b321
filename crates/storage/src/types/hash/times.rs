//! The expiry times of one hash's fields. They are stored in a sorted set, with the fields as members and the times as
//! scores. This allows lookups by field and by time. A score can represent any time up to
//! [`super::FIELD_EXPIRY_MAX_MS`] exactly.
//!
//! Must not know: field values, the clock.

use crate::encoding::relocate::{Defragment, Relocator};
use crate::types::zset::{ScoreRange, Zset, ZsetLimits};

/// The expiry times of one hash's fields.
#[derive(Clone)]
pub(super) struct FieldTimes {
    by_time: Zset,
    /// Fields that expire at or before this time (Unix ms) are hidden from reads.
    hidden_until_ms: i64,
    /// Number of expired fields that are hidden from reads.
    hidden: usize,
}

/// Listpack limits for the sorted set that holds the expiry times. They equal the defaults for ordinary sorted sets.
/// Within these limits, the set needs only one allocation.
const LIMITS: ZsetLimits = ZsetLimits {
    max_listpack_entries: 128,
    max_listpack_value: 64,
};

impl Default for FieldTimes {
    fn default() -> Self {
        FieldTimes {
            by_time: Zset::new(),
            hidden_until_ms: i64::MIN,
            hidden: 0,
        }
    }
}

impl FieldTimes {
    /// Returns a field's expiry time.
    pub(super) fn get(&self, field: &[u8]) -> Option<i64> {
        self.by_time.score(field).map(|score| score as i64)
    }

    /// Sets a field's expiry time.
    pub(super) fn set(&mut self, field: &[u8], at_ms: i64) {
        let was_hidden = self.hides(field);
        self.by_time.insert(field, at_ms as f64, &LIMITS);
        self.hidden += usize::from(at_ms <= self.hidden_until_ms);
        self.hidden -= usize::from(was_hidden);
    }

    /// Removes a field's expiry time. Called when the field is deleted or its TTL is cleared.
    pub(super) fn remove(&mut self, field: &[u8]) {
        if let Some(score) = self.by_time.remove(field) {
            self.hidden -= usize::from(score as i64 <= self.hidden_until_ms);
        }
    }

    /// Returns the number of fields that expire.
    pub(super) fn len(&self) -> usize {
        self.by_time.len()
    }

    /// Returns the earliest expiry time.
    pub(super) fn next_ms(&self) -> Option<i64> {
        self.by_time.get(0).map(|(_, score)| score as i64)
    }

    /// Returns the number of fields that are expired at `now_ms`.
    pub(super) fn due_len(&self, now_ms: i64) -> usize {
        let range = ScoreRange {
            max: now_ms as f64,
            ..ScoreRange::ALL
        };
        self.by_time.score_range(&range).len()
    }

    /// Returns up to `most` fields that are expired at `now_ms`, earliest first.
    pub(super) fn due(&self, now_ms: i64, most: usize) -> Vec<Box<[u8]>> {
        let count = self.due_len(now_ms).min(most);
        let due = self.by_time.range(0..count);
        due.map(|(field, _)| field.with_bytes(|field| field.into()))
            .collect()
    }

    /// Removes up to `most` fields that are expired at `now_ms` and returns their names, earliest first.
    pub(super) fn take_due(&mut self, now_ms: i64, most: usize) -> Vec<Box<[u8]>> {
        let count = self.due_len(now_ms).min(most);
        let mut due = Vec::with_capacity(count);
        self.by_time.remove_range(0..count, |field, _| {
            due.push(field.with_bytes(|field| field.into()))
        });
        self.hidden = self.due_len(self.hidden_until_ms);
        due
    }

    /// Hides the fields that have expired by `now_ms`, and makes all other fields visible.
    pub(super) fn hide_until(&mut self, now_ms: i64) {
        self.hidden_until_ms = now_ms;
        self.hidden = self.due_len(now_ms);
    }

    /// Returns the number of expired fields that are hidden from reads.
    pub(super) fn hidden(&self) -> usize {
        self.hidden
    }

    /// Returns `true` if the field has expired and is hidden from reads.
    pub(super) fn hides(&self, field: &[u8]) -> bool {
        self.hidden > 0 && self.get(field).is_some_and(|at_ms| at_ms <= self.hidden_until_ms)
    }

    /// Returns the heap usage in bytes.
    pub(super) fn memory_usage(&self) -> usize {
        self.by_time.memory_usage(0)
    }

    /// Returns the number of allocations to free.
    pub(super) fn free_effort(&self) -> usize {
        self.by_time.free_effort()
    }
}

impl Defragment for FieldTimes {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        self.by_time.defragment(step, relocator)
    }
}
