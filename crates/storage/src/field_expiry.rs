//! An index of the hashes that have expiring fields, ordered by earliest field expiry. Each shard has one index per
//! database. The index avoids having to search for expired fields, and costs nothing while it is empty.
//!
//! The mutating methods of [`crate::data`] keep the index up to date. Every hash with expiring fields is listed exactly
//! once, under its earliest expiry.

use std::collections::BTreeSet;

/// An index of hashes by their earliest field expiry.
#[derive(Debug)]
#[repr(C)] // keeps `next_ms`, which every lookup reads, next to the key table
pub struct FieldIndex {
    /// The earliest expiry in the index, or `i64::MAX` if it is empty.
    next_ms: i64,
    by_time: BTreeSet<(i64, Box<[u8]>)>,
}

impl Default for FieldIndex {
    fn default() -> Self {
        Self {
            by_time: BTreeSet::new(),
            next_ms: i64::MAX,
        }
    }
}

impl FieldIndex {
    /// Returns `true` if any hash has an expired field.
    #[inline]
    pub fn is_due(&self, now_ms: i64) -> bool {
        self.next_ms <= now_ms
    }

    /// Returns the number of hashes with fields that expire.
    pub fn len(&self) -> usize {
        self.by_time.len()
    }

    /// Returns `true` if no hash has expiring fields.
    pub fn is_empty(&self) -> bool {
        self.by_time.is_empty()
    }

    /// Returns the keys of hashes that have an expired field, earliest expiry first. `most` limits the number of keys.
    pub fn due(&self, now_ms: i64, most: usize) -> impl Iterator<Item = &[u8]> {
        let due = self.by_time.iter().take_while(move |(at, _)| *at <= now_ms);
        due.take(most).map(|(_, key)| &**key)
    }

    /// Updates the index when a key's earliest field expiry changes from `before` to `after`. `None` means that the key
    /// has no expiring fields. Returns the change in the number of indexed hashes (-1, 0 or 1).
    pub fn note(&mut self, key: &[u8], before: Option<i64>, after: Option<i64>) -> isize {
        if before == after {
            return 0;
        }
        let was = before.is_some_and(|at| self.by_time.remove(&(at, key.into())));
        let is = after.is_some_and(|at| self.by_time.insert((at, key.into())));
        self.next_ms = self.by_time.first().map_or(i64::MAX, |(at, _)| *at);
        isize::from(is) - isize::from(was)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_by_expiry() {
        let mut index = FieldIndex::default();
        assert!(index.is_empty() && !index.is_due(i64::MAX - 1));
        assert_eq!(index.note(b"a", None, Some(20)), 1);
        assert_eq!(index.note(b"b", None, Some(10)), 1);
        assert_eq!(index.note(b"a", Some(20), Some(5)), 0);
        assert_eq!(index.due(10, 9).collect::<Vec<_>>(), [b"a", b"b"]);
        assert_eq!(index.due(10, 1).count(), 1);
        assert!(index.is_due(5) && !index.is_due(4));
        assert_eq!(index.note(b"a", Some(5), None), -1);
        assert_eq!((index.len(), index.is_due(9), index.is_due(10)), (1, false, true));
        assert_eq!(index.note(b"c", None, None), 0);
    }
}
