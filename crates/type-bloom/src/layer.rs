//! One Bloom filter of fixed size. It has the bytes and the hash functions of the crate `bloomfilter`, which valkey-bloom
//! uses. That crate cannot undo a change.
//!
//! ```text
//! version u8 | length of the bitmap u64 | number of hash functions u32 | seed, 32 bytes | bitmap
//! ```
//!
//! The numbers are little-endian.
//!
//! Must not know: other layers, commands.

use std::f64::consts::LN_2;
use std::hash::{Hash, Hasher};

use holdfast_sketch_support::Table;
use siphasher::sip::SipHasher13;

/// The size of the header in [`BloomLayer::table`].
pub(crate) const LAYER_HEADER_BYTES: usize = 45;
const VERSION: u8 = 1;
/// Maximum number of hash functions in a loaded layer. Even the smallest possible error rate needs slightly fewer.
const MAX_HASH_FUNCTIONS: u32 = 1100;
/// The largest prime below 2^64.
const HASH_MODULUS: u64 = u64::MAX - 58;

/// The seed of the hash functions. It is random by default, so that clients cannot choose items that collide.
pub(crate) type BloomSeed = [u8; 32];

/// A layer of a scalable filter.
#[derive(Clone, Debug)]
pub(crate) struct BloomLayer {
    /// The header and the bitmap.
    pub(crate) table: Table,
    pub(crate) seed: BloomSeed,
    pub(crate) hash_functions: u32,
    pub(crate) capacity: u64,
    pub(crate) items: u64,
}

impl BloomLayer {
    /// Creates an empty layer whose bitmap has `bytes`. That and `capacity` must be positive.
    pub(crate) fn new(bytes: usize, capacity: u64, seed: &BloomSeed) -> Self {
        let bits_per_item = (8 * bytes) as f64 / capacity as f64;
        let hash_functions = ((bits_per_item * LN_2).round() as u32).max(1);
        let header: [&[u8]; 4] = [
            &[VERSION],
            &(bytes as u64).to_le_bytes(),
            &hash_functions.to_le_bytes(),
            seed,
        ];
        let mut table = Table::zeroed(LAYER_HEADER_BYTES + bytes);
        table.write(0, &header.concat());
        Self {
            table,
            seed: *seed,
            hash_functions,
            capacity,
            items: 0,
        }
    }

    /// Restores a layer from its untrusted header and bitmap. Returns `None` if it is invalid.
    pub(crate) fn from_bytes(bytes: Vec<u8>, capacity: u64, items: u64) -> Option<Self> {
        let rest = bytes.strip_prefix(&[VERSION])?;
        let (length, rest) = rest.split_first_chunk()?;
        let (hash_functions, rest) = rest.split_first_chunk()?;
        let (&seed, bitmap) = rest.split_first_chunk()?;
        let hash_functions = u32::from_le_bytes(*hash_functions);
        let is_valid = !bitmap.is_empty()
            && u64::from_le_bytes(*length) == bitmap.len() as u64
            && (1..=MAX_HASH_FUNCTIONS).contains(&hash_functions)
            && (1..=crate::filter::MAX_CAPACITY).contains(&capacity)
            && items <= capacity;
        is_valid.then(|| Self {
            table: bytes.into(),
            seed,
            hash_functions,
            capacity,
            items,
        })
    }

    /// Returns the size of the bitmap that holds `capacity` items with `error_rate`, in bytes.
    pub(crate) fn bytes_for(capacity: u64, error_rate: f64) -> usize {
        ((capacity as f64 * error_rate.ln() / (-8.0 * (LN_2 * LN_2))).ceil() as usize).max(1)
    }

    /// Returns the size of the bitmap, in bytes.
    pub(crate) fn bit_bytes(&self) -> usize {
        self.table.size() - LAYER_HEADER_BYTES
    }

    pub(crate) fn may_contain(&self, item: &[u8]) -> bool {
        self.bits_of(item)
            .all(|(index, mask)| self.table.get(index) & mask != 0)
    }

    pub(crate) fn add(&mut self, item: &[u8]) {
        for (index, mask) in self.bits_of(item) {
            self.table.write(index, &[self.table.get(index) | mask]);
        }
        self.items += 1;
    }

    /// Returns each bit of an item, as an index into the table and a mask.
    fn bits_of<'a>(&self, item: &'a [u8]) -> impl Iterator<Item = (usize, u8)> + use<'a> {
        let (seed, bits, mut first_two) = (self.seed, 8 * self.bit_bytes() as u64, [0; 2]);
        (0..self.hash_functions as usize).map(move |number| {
            let hash = match seed.as_chunks().0.get(number) {
                Some(key) => {
                    let mut hasher = SipHasher13::new_with_key(key);
                    item.hash(&mut hasher);
                    first_two[number] = hasher.finish();
                    first_two[number]
                }
                None => first_two[0].wrapping_add(first_two[1].wrapping_mul(number as u64)) % HASH_MODULUS,
            };
            let bit = (hash % bits) as usize;
            (LAYER_HEADER_BYTES + bit / 8, 1 << (bit % 8))
        })
    }
}

#[cfg(test)]
mod tests {
    use bloomfilter::Bloom;

    use super::*;

    proptest::proptest! {
        #[test]
        fn a_layer_has_the_bytes_that_valkey_gives_it(capacity in 1..5_000usize, rate in 1e-9..0.99, seed: [u8; 32], items: Vec<Vec<u8>>) {
            let mut oracle = Bloom::<[u8]>::new_for_fp_rate_with_seed(capacity, rate, &seed).unwrap();
            let mut layer = BloomLayer::new(BloomLayer::bytes_for(capacity as u64, rate), capacity as u64, &seed);
            for item in &items {
                assert_eq!(layer.may_contain(item), oracle.check_and_set(item));
                layer.add(item);
            }
            assert_eq!(layer.table.slice(0..layer.table.size()), oracle.as_slice());
        }
    }
}
