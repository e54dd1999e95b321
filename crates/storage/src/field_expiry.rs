//! An index of the hashes and sets that have expiring elements, ordered by their earliest expiry. Each stripe has one
//! index per database. The index avoids having to search for expired elements, and costs nothing while it is empty.
//!
//! The mutating methods of [`crate::data`] keep the index up to date. Every such key is listed exactly once.

use std::collections::BTreeSet;

use crate::features::{DataFeature, DataFeatures};

/// The earliest expiry among the elements of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextExpiry {
    /// The Unix time in ms.
    pub at_ms: i64,
    /// True for a set, and false for a hash.
    pub is_set: bool,
}

/// An index of hashes and sets by their earliest expiry.
#[derive(Debug)]
#[repr(C)] // keeps `next_ms`, which every lookup reads, next to the key table
pub struct FieldIndex {
    /// The earliest expiry in the index, or `i64::MAX` if it is empty.
    next_ms: i64,
    by_time: BTreeSet<(i64, Box<[u8]>)>,
    /// Number of keys that are sets.
    sets: usize,
}

impl Default for FieldIndex {
    fn default() -> Self {
        Self {
            by_time: BTreeSet::new(),
            next_ms: i64::MAX,
            sets: 0,
        }
    }
}

impl FieldIndex {
    /// Returns `true` if any key has an expired element.
    #[inline]
    pub fn is_due(&self, now_ms: i64) -> bool {
        self.next_ms <= now_ms
    }

    /// Returns the number of keys with elements that expire.
    pub fn len(&self) -> usize {
        self.by_time.len()
    }

    /// Returns `true` if no key has expiring elements.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.next_ms == i64::MAX
    }

    /// Returns the keys that have an expired element, earliest expiry first. `most` limits the number of keys.
    pub fn due(&self, now_ms: i64, most: usize) -> impl Iterator<Item = &[u8]> {
        let due = self.by_time.iter().take_while(move |(at, _)| *at <= now_ms);
        due.take(most).map(|(_, key)| &**key)
    }

    /// Updates the index when a key's earliest expiry changes from `before` to `after`. `None` means that the key has
    /// no expiring elements. Returns the change in the number of indexed keys (-1, 0 or 1).
    pub fn note(&mut self, key: &[u8], before: Option<NextExpiry>, after: Option<NextExpiry>) -> isize {
        if before == after {
            return 0;
        }
        let was = before.filter(|next| self.by_time.remove(&(next.at_ms, key.into())));
        let is = after.filter(|next| self.by_time.insert((next.at_ms, key.into())));
        self.sets -= usize::from(was.is_some_and(|next| next.is_set));
        self.sets += usize::from(is.is_some_and(|next| next.is_set));
        self.next_ms = self.by_time.first().map_or(i64::MAX, |(at, _)| *at);
        isize::from(is.is_some()) - isize::from(was.is_some())
    }

    /// Adds the features of the indexed keys to `features`, and returns the result.
    pub(crate) fn add_to(&self, features: DataFeatures) -> DataFeatures {
        features
            .with(DataFeature::FieldExpiry, self.len() > self.sets)
            .with(DataFeature::MemberExpiry, self.sets > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(at_ms: i64) -> Option<NextExpiry> {
        Some(NextExpiry { at_ms, is_set: false })
    }

    #[test]
    fn keys_are_ordered_by_expiry() {
        let mut index = FieldIndex::default();
        assert!(index.is_empty() && !index.is_due(i64::MAX - 1));
        assert_eq!(index.note(b"a", None, hash(20)), 1);
        assert_eq!(index.note(b"b", None, hash(10)), 1);
        assert_eq!(index.note(b"a", hash(20), hash(5)), 0);
        assert_eq!(index.due(10, 9).collect::<Vec<_>>(), [b"a", b"b"]);
        assert_eq!(index.due(10, 1).count(), 1);
        assert!(index.is_due(5) && !index.is_due(4));
        assert_eq!(index.note(b"a", hash(5), None), -1);
        assert_eq!((index.len(), index.is_due(9), index.is_due(10)), (1, false, true));
        assert_eq!(index.note(b"c", None, None), 0);
    }

    #[test]
    fn features_follow_a_key_that_changes_its_type() {
        let mut index = FieldIndex::default();
        let features = |index: &FieldIndex| index.add_to(DataFeatures::NONE).iter().collect::<Vec<_>>();
        let set = Some(NextExpiry {
            at_ms: 5,
            is_set: true,
        });
        index.note(b"a", None, hash(5));
        assert_eq!(features(&index), [DataFeature::FieldExpiry]);
        index.note(b"a", hash(5), set);
        assert_eq!(features(&index), [DataFeature::MemberExpiry]);
        index.note(b"a", set, None);
        assert_eq!(features(&index), []);
    }
}
