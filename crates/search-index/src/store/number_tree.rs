//! Finds the documents whose numbers are in a range.
//!
//! ```text
//! starts:   0              (17, doc 4)    (17, doc 902)
//! buckets:  [9, 3, 17, 5]  [17, 17, 17]   [40, 17, 23]
//! ```
//!
//! The buckets are ordered, but their entries are not, so an insertion only appends. A query reads the document IDs
//! of whole buckets and compares numbers only in the first and the last one. Entries are ordered by number and then by
//! document, so a bucket of equal numbers can be split too.

use std::ops::RangeInclusive;

use super::postings::{DocumentId, IdCollector};
use crate::memory::vec_bytes;
use crate::{QueryDeadline, QueryTimeout};

/// Number of entries at which a bucket is split. Bounds the cost of a removal, which scans one bucket.
const BUCKET_ENTRIES: usize = 256;

/// A set of `(key, document)` pairs, where `key` is a number encoded with `order_key`.
#[derive(Debug, Default)]
pub(super) struct NumberTree {
    /// The inclusive lower bound of each bucket, as a [`rank`]. The first bound is 0.
    starts: Vec<u128>,
    buckets: Vec<NumberBucket>,
    bucket_bytes: usize,
}

#[derive(Debug, Default)]
struct NumberBucket {
    keys: Vec<u64>,
    documents: Vec<DocumentId>,
}

impl NumberTree {
    /// Adds a pair that is not in the tree.
    pub(super) fn insert(&mut self, key: u64, document: DocumentId) {
        if self.buckets.is_empty() {
            self.starts.push(0);
            self.buckets.push(NumberBucket::default());
        }
        let position = self.position(rank(key, document));
        let bucket = &mut self.buckets[position];
        self.bucket_bytes -= bucket.bytes();
        bucket.keys.push(key);
        bucket.documents.push(document);
        self.bucket_bytes += bucket.bytes();
        if bucket.keys.len() == BUCKET_ENTRIES {
            self.split(position);
        }
    }

    /// Removes a pair that is in the tree.
    pub(super) fn remove(&mut self, key: u64, document: DocumentId) {
        let position = self.position(rank(key, document));
        let bucket = &mut self.buckets[position];
        let entry = (bucket.documents.iter().zip(&bucket.keys))
            .position(|(&other, other_key)| other == document && *other_key == key)
            .expect("the column and the tree have the same numbers");
        bucket.keys.swap_remove(entry);
        bucket.documents.swap_remove(entry);
        self.merge_if_small(position);
        if position > 0 {
            self.merge_if_small(position - 1);
        }
    }

    /// Returns the approximate number of entries in a range.
    pub(super) fn estimate(&self, keys: &RangeInclusive<u64>) -> usize {
        self.overlapping(keys).len() * BUCKET_ENTRIES * 2 / 3
    }

    pub(super) fn collect(
        &self,
        keys: &RangeInclusive<u64>,
        collector: &mut IdCollector,
        deadline: &QueryDeadline,
    ) -> Result<(), QueryTimeout> {
        let buckets = self.overlapping(keys);
        for (position, bucket) in buckets.iter().enumerate() {
            deadline.spend(bucket.keys.len())?;
            let documents = bucket.documents.iter().copied();
            if position == 0 || position + 1 == buckets.len() {
                let entries = documents.zip(&bucket.keys);
                collector.extend(entries.filter_map(|(id, key)| keys.contains(key).then_some(id)));
            } else {
                collector.extend(documents);
            }
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        vec_bytes(&self.starts) + vec_bytes(&self.buckets) + self.bucket_bytes
    }

    fn overlapping(&self, keys: &RangeInclusive<u64>) -> &[NumberBucket] {
        if keys.is_empty() || self.buckets.is_empty() {
            return &[];
        }
        let (lowest, highest) = (rank(*keys.start(), 0), rank(*keys.end(), DocumentId::MAX));
        &self.buckets[self.position(lowest)..=self.position(highest)]
    }

    fn position(&self, rank: u128) -> usize {
        self.starts.partition_point(|&start| start <= rank) - 1
    }

    fn split(&mut self, position: usize) {
        let full = std::mem::take(&mut self.buckets[position]);
        let entries = full.keys.iter().zip(&full.documents);
        let mut ranks: Vec<u128> = entries.map(|(&key, &document)| rank(key, document)).collect();
        let middle = ranks.len() / 2;
        let start = *ranks.select_nth_unstable(middle).1;
        let [lower, upper] = [&ranks[..middle], &ranks[middle..]].map(NumberBucket::new);
        self.bucket_bytes = self.bucket_bytes + lower.bytes() + upper.bytes() - full.bytes();
        self.buckets[position] = lower;
        self.buckets.insert(position + 1, upper);
        self.starts.insert(position + 1, start);
    }

    /// Merges the bucket at `position` with the next bucket if the result would be at most half full.
    fn merge_if_small(&mut self, position: usize) {
        let Some([lower, upper]) = self.buckets.get_mut(position..position + 2) else {
            return;
        };
        if lower.keys.len() + upper.keys.len() > BUCKET_ENTRIES / 2 {
            return;
        }
        self.bucket_bytes -= lower.bytes() + upper.bytes();
        lower.keys.append(&mut upper.keys);
        lower.documents.append(&mut upper.documents);
        self.bucket_bytes += lower.bytes();
        self.buckets.remove(position + 1);
        self.starts.remove(position + 1);
    }
}

impl NumberBucket {
    fn new(ranks: &[u128]) -> Self {
        Self {
            keys: ranks.iter().map(|rank| (rank >> 64) as u64).collect(),
            documents: ranks.iter().map(|&rank| rank as DocumentId).collect(),
        }
    }

    fn bytes(&self) -> usize {
        vec_bytes(&self.keys) + vec_bytes(&self.documents)
    }
}

fn rank(key: u64, document: DocumentId) -> u128 {
    u128::from(key) << 64 | u128::from(document)
}

#[cfg(test)]
mod tests {
    use roaring::RoaringBitmap;

    use super::*;

    const COUNT: u32 = 6007;

    fn check(tree: &NumberTree, key_of: fn(u32) -> u64, present: &RoaringBitmap) {
        for keys in [0..=u64::MAX, 0..=0, 3..=3, 2..=5, 700..=4100, 6000..=u64::MAX] {
            let mut collector = IdCollector::new(tree.estimate(&keys), COUNT as usize);
            (tree.collect(&keys, &mut collector, &QueryDeadline::after(None))).unwrap();
            let expected = present.iter().filter(|&id| keys.contains(&key_of(id)));
            assert!(collector.finish().iter().eq(expected), "{keys:?}");
        }
    }

    #[test]
    fn finds_ranges_while_buckets_split_and_merge() {
        let patterns: [fn(u32) -> u64; 4] = [
            u64::from,
            |_| 3,
            |id| u64::from(id % 7),
            |id| u64::from(id * 911 % COUNT),
        ];
        for key_of in patterns {
            let (mut tree, mut present) = (NumberTree::default(), RoaringBitmap::new());
            for id in 0..COUNT {
                tree.insert(key_of(id), id);
                present.insert(id);
            }
            assert!(tree.buckets.len() > COUNT as usize / BUCKET_ENTRIES);
            for turn in 0..COUNT {
                if turn % 1000 == 0 {
                    check(&tree, key_of, &present);
                }
                let id = turn * 1237 % COUNT;
                tree.remove(key_of(id), id);
                present.remove(id);
            }
            assert_eq!(tree.buckets.len(), 1);
            assert_eq!(tree.bucket_bytes, tree.buckets[0].bytes());
        }
    }
}
