//! A HeavyKeeper sketch: a table of buckets, each with the fingerprint and the count of one item. An item raises the
//! count of each of its buckets that it owns. It lowers the count of the others with a probability of
//! `decay ^ count`, and takes a bucket over at zero. Frequent items therefore keep their buckets.
//!
//! Source: Gong et al., "HeavyKeeper: An Accurate Algorithm for Finding Top-k Elephant Flows" (2018).
//!
//! Must not know: commands.

use std::io;

use holdfast_commands::error::CmdError;
use holdfast_rdb::RdbError;
use holdfast_rdb::module::{ModuleReader, ModuleWriter};
use holdfast_sketch_support::hash::{ItemHash, mix};
use holdfast_sketch_support::{SizeLimit, Sketch, Table};
use holdfast_storage::value::ExtensionKind;

use crate::heap::{TopHeap, TopItem};

/// Maximum number of rows. An increment takes up to 40 random draws in each.
pub(crate) const MAX_DEPTH: usize = 32;
/// Maximum number of items in the list.
pub(crate) const MAX_K: usize = 100_000;
/// The largest count that fits in an integer reply.
const MAX_COUNT: u64 = i64::MAX as u64;

/// A Top-K list with its sketch.
#[derive(Clone, Debug)]
pub(crate) struct TopK {
    pub(crate) shape: TopKShape,
    pub(crate) heap: TopHeap,
    /// The buckets row by row, each in the form of [`Bucket::to_bytes`].
    buckets: Table,
    /// The number of random numbers drawn. It determines the next one, so a replica draws the same.
    draws: u64,
}

/// The parameters of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopKShape {
    pub(crate) width: usize,
    pub(crate) depth: usize,
    pub(crate) decay: f64,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    fingerprint: u32,
    count: u32,
}

impl TopK {
    /// Creates an empty list. `k` and `shape` must be valid.
    pub(crate) fn new(k: usize, shape: TopKShape, limit: SizeLimit) -> Result<Self, CmdError> {
        limit.check(shape.bytes().saturating_add(k * TopHeap::SLOT_BYTES))?;
        Ok(Self {
            shape,
            heap: TopHeap::from_slots(vec![None; k]).expect("k is positive"),
            buckets: Table::zeroed(shape.bytes()),
            draws: 0,
        })
    }

    /// Counts an item. Returns the item that it has expelled from the list.
    pub(crate) fn add(&mut self, item: &[u8], increment: u32) -> Option<Box<[u8]>> {
        let (hash, mut estimate) = (ItemHash::of(item), 0);
        let fingerprint = fingerprint(hash);
        for index in hash.cells(self.shape.width, self.shape.depth) {
            let mut bucket = self.bucket(index);
            if bucket.fingerprint == fingerprint || bucket.count == 0 {
                bucket = Bucket {
                    fingerprint,
                    count: bucket.count.saturating_add(increment),
                };
            } else {
                bucket = self.contest(bucket, fingerprint, increment);
            }
            self.buckets
                .write(index * size_of::<Bucket>(), &bucket.to_bytes());
            estimate = estimate.max(bucket.count_of(fingerprint));
        }
        // An item is counted exactly while it is in the list.
        let listed = self
            .heap
            .count(hash)
            .map_or(0, |count| count + u64::from(increment));
        self.heap.offer(item, hash, estimate.max(listed).min(MAX_COUNT))
    }

    /// Returns the estimated count of an item. It is too high only if another item has the same fingerprint.
    pub(crate) fn estimate(&self, item: &[u8]) -> u64 {
        let hash = ItemHash::of(item);
        let count = |index: usize| self.bucket(index).count_of(fingerprint(hash));
        let in_table = || {
            hash.cells(self.shape.width, self.shape.depth)
                .map(count)
                .fold(0, u64::max)
        };
        self.heap.count(hash).unwrap_or_else(in_table)
    }

    fn bucket(&self, index: usize) -> Bucket {
        let mut bytes = [0; size_of::<Bucket>()];
        self.buckets.read(index * size_of::<Bucket>(), &mut bytes);
        Bucket::from_bytes(bytes)
    }

    /// Returns another item's bucket after `attempts` chances to lower its count. The attempts are made in shrinking
    /// batches, so the time is logarithmic in their number.
    fn contest(&mut self, mut bucket: Bucket, fingerprint: u32, mut attempts: u32) -> Bucket {
        while attempts > 0 {
            let (batch, chance) = (attempts.div_ceil(4), power(self.shape.decay, bucket.count));
            let successes = ((f64::from(batch) * chance + self.draw()) as u32).min(batch);
            if successes >= bucket.count {
                // The attempt that empties the bucket is the first that counts for the new item.
                let used = ((f64::from(bucket.count) / chance) as u32).clamp(1, batch);
                return Bucket {
                    fingerprint,
                    count: attempts - used + 1,
                };
            }
            bucket.count -= successes;
            attempts -= batch;
        }
        bucket
    }

    /// Returns a random number from 0 up to 1.
    fn draw(&mut self) -> f64 {
        self.draws = self.draws.wrapping_add(1);
        (mix(self.draws) >> 11) as f64 / (1u64 << 53) as f64
    }
}

fn fingerprint(hash: ItemHash) -> u32 {
    // No row uses this hash function.
    hash.nth(u64::MAX) as u32
}

/// Works like `f64::powi`, whose result may differ between platforms.
fn power(mut base: f64, mut exponent: u32) -> f64 {
    let mut result = 1.0;
    while exponent > 0 {
        if exponent & 1 == 1 {
            result *= base;
        }
        base *= base;
        exponent >>= 1;
    }
    result
}

/// Returns `true` if `number` is a valid decay.
pub(crate) fn is_decay(number: f64) -> bool {
    number > 0.0 && number <= 1.0
}

impl TopKShape {
    /// Returns the size of the table, or `usize::MAX` on overflow.
    fn bytes(self) -> usize {
        self.width
            .saturating_mul(self.depth)
            .saturating_mul(size_of::<Bucket>())
    }
}

impl Default for TopKShape {
    fn default() -> Self {
        Self {
            width: 8,
            depth: 7,
            decay: 0.9,
        }
    }
}

impl Bucket {
    fn from_bytes(bytes: [u8; 8]) -> Self {
        let word = u64::from_le_bytes(bytes);
        Self {
            fingerprint: (word >> 32) as u32,
            count: word as u32,
        }
    }

    fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.fingerprint) << 32 | u64::from(self.count)).to_le_bytes()
    }

    fn count_of(self, fingerprint: u32) -> u64 {
        if self.fingerprint == fingerprint {
            self.count.into()
        } else {
            0
        }
    }
}

/// The encoding is the width, the depth, the decay, the draws, a string with the buckets, k, and the slots of the heap.
/// A slot is a count, followed by a name unless the count is 0.
impl Sketch for TopK {
    const KIND: ExtensionKind = ExtensionKind::TopK;
    const MODULE_TYPE: &[u8; 9] = b"hf-topkhk";
    const MISSING: &str = "TopK: key does not exist";
    const EXISTS: &str = "TopK: key already exists";

    fn content_bytes(&self) -> usize {
        self.shape.bytes() + self.heap.bytes()
    }

    fn tables(&mut self) -> &mut [Table] {
        std::slice::from_mut(&mut self.buckets)
    }

    fn read(fields: &mut ModuleReader<'_>) -> Result<Option<Self>, RdbError> {
        let shape = TopKShape {
            width: fields.unsigned()? as usize,
            depth: fields.unsigned()? as usize,
            decay: fields.double()?,
        };
        let (draws, table, k) = (fields.unsigned()?, fields.string()?, fields.unsigned()?);
        let is_valid = shape.width > 0
            && (1..=MAX_DEPTH).contains(&shape.depth)
            && is_decay(shape.decay)
            && table.len() == shape.bytes()
            && k <= MAX_K as u64;
        if !is_valid {
            return Ok(None);
        }
        let mut slots = Vec::new();
        for _ in 0..k {
            slots.push(match fields.unsigned()? {
                0 => None,
                count @ 1..=MAX_COUNT => Some(TopItem::new(fields.string()?, count)),
                _ => return Ok(None),
            });
        }
        slots.shrink_to_fit();
        let buckets = Table::from(table);
        Ok(TopHeap::from_slots(slots).map(|heap| Self {
            shape,
            heap,
            buckets,
            draws,
        }))
    }

    fn write(&self, fields: &mut ModuleWriter<'_, '_>) -> io::Result<()> {
        fields.unsigned(self.shape.width as u64)?;
        fields.unsigned(self.shape.depth as u64)?;
        fields.double(self.shape.decay)?;
        fields.unsigned(self.draws)?;
        self.buckets.save(fields)?;
        fields.unsigned(self.heap.slots().len() as u64)?;
        for slot in self.heap.slots() {
            fields.unsigned(slot.as_ref().map_or(0, |item| item.count))?;
            if let Some(item) = slot {
                fields.string(&item.name)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_frequent_of_a_million_items_are_listed() {
        const DISTINCT: usize = 50_000;
        const K: usize = 100;
        let shape = TopKShape {
            width: 1000,
            depth: 5,
            decay: 0.9,
        };
        let (mut top, mut counts) = (TopK::new(K, shape, SizeLimit::FIXED).unwrap(), vec![0; DISTINCT]);
        for n in 0..1_000_000 {
            // The frequencies follow Zipf's law.
            let item = (DISTINCT as f64).powf(mix(!n) as f64 / 2f64.powi(64)) as usize - 1;
            counts[item] += 1;
            top.add(&item.to_le_bytes(), 1);
        }
        let mut sorted = counts.clone();
        sorted.sort_unstable();
        let (mut right, mut worst) = (0, 0.0f64);
        for item in top.heap.sorted() {
            let count: u64 = counts[usize::from_le_bytes(item.name[..].try_into().unwrap())];
            assert!(item.count <= count);
            right += usize::from(count >= sorted[DISTINCT - K]);
            worst = worst.max(1.0 - item.count as f64 / count as f64);
        }
        println!("{right} of {K} items are right, and the largest error of a count is {worst}");
        assert!(right >= 99 && worst <= 0.02);
    }

    #[test]
    fn a_large_increment_acts_like_many_small_ones() {
        for (decay, held) in [(1.0, 300), (0.999, 300), (0.9, 30), (0.9, 300)] {
            let [at_once, singly] = [1000, 1].map(|increment| {
                let mut top = TopK::new(
                    1,
                    TopKShape {
                        width: 1,
                        depth: 1,
                        decay,
                    },
                    SizeLimit::FIXED,
                )
                .unwrap();
                top.add(b"old", held);
                (0..1000 / increment).for_each(|_| _ = top.add(b"new", increment));
                top.estimate(b"new")
            });
            assert!(
                at_once.abs_diff(singly) <= 200,
                "{decay} {held}: {at_once} {singly}"
            );
        }
    }
}
