//! A scalable Bloom filter: a list of fixed-size layers. New items go into the last layer. When it is full, a new layer
//! with a lower error rate is added.
//!
//! The layers grow exactly as in valkey-bloom, so that both servers set the same bits when one replicates the other.
//! There the rates of the layers add up to more than the first layer's rate. A filter that must keep a total rate
//! therefore starts with a lower one, and records the total in its seed (ADR 0068).
//!
//! Source: Almeida et al., "Scalable Bloom Filters" (2007).
//!
//! Must not know: commands, encodings.

use holdfast_storage::data::ExtensionCollection;
use holdfast_storage::digest::ValueDigest;
use holdfast_storage::types::extension::{Extension, ExtensionValue};
use holdfast_storage::value::ExtensionKind;

use crate::layer::{BloomLayer, BloomSeed, LAYER_HEADER_BYTES};

/// Maximum number of layers in a filter. The limit exists because a lookup may visit every layer. With the default
/// tightening ratio, the error rate reaches zero before this limit.
pub(crate) const MAX_LAYERS: usize = 1024;

/// Maximum number of items in one layer. It ensures that the total capacity of a filter fits in an integer reply.
pub(crate) const MAX_CAPACITY: u64 = i64::MAX as u64 / MAX_LAYERS as u64;

/// The size of the allocation through which clones share a table, in bytes.
const SHARING_BYTES: usize = 40;

/// The position in a generated seed of the requested error rate, a little-endian `f64`. The rest is random.
const RATE_IN_SEED: usize = 24;

/// A scalable Bloom filter. A stored filter has at least one layer.
#[derive(Clone, Debug, Default)]
pub(crate) struct BloomFilter {
    pub(crate) growth: BloomGrowth,
    pub(crate) layers: Vec<BloomLayer>,
}

/// The parameters that determine the size of each new layer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct BloomGrowth {
    /// The false positive rate of the first layer.
    pub(crate) error_rate: f64,
    /// Each layer's error rate is the previous layer's rate times this factor.
    pub(crate) tightening: f64,
    /// Each layer's capacity is the previous layer's capacity times this factor. 0 means that the filter does not grow.
    pub(crate) expansion: u32,
}

/// The reason why a layer cannot be added to a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GrowthError {
    #[error("ERR non scaling filter is full")]
    Full,
    #[error("ERR bloom object reached max number of filters")]
    TooManyLayers,
    #[error("ERR false positive degrades to 0 on scale out")]
    ZeroErrorRate,
    #[error("ERR operation exceeds bloom object memory limit")]
    TooLarge,
}

impl BloomFilter {
    /// Creates an empty filter. Fails if its bitmap would exceed `max_bytes`. `capacity` must be positive.
    pub(crate) fn new(
        growth: BloomGrowth,
        capacity: u64,
        seed: &BloomSeed,
        max_bytes: usize,
    ) -> Result<Self, GrowthError> {
        let bytes = growth.layer_bytes(0, capacity, max_bytes)?;
        Ok(Self {
            growth,
            layers: vec![BloomLayer::new(bytes, capacity, seed)],
        })
    }

    /// Builds a filter from untrusted parts. Returns `None` if they are invalid. The caller must pass at most
    /// [`MAX_LAYERS`] layers.
    pub(crate) fn from_parts(growth: BloomGrowth, layers: Vec<BloomLayer>) -> Option<Self> {
        let (_, earlier) = layers.split_last()?;
        let is_valid = is_ratio(growth.error_rate)
            && is_ratio(growth.tightening)
            && earlier.iter().all(|layer| layer.items == layer.capacity);
        is_valid.then_some(Self { growth, layers })
    }

    /// Returns `false` if the item was definitely never added.
    pub(crate) fn may_contain(&self, item: &[u8]) -> bool {
        self.layers.iter().rev().any(|layer| layer.may_contain(item))
    }

    /// Adds an item. Returns `false` if it appears to be present already. `max_bytes` limits the total size of the
    /// bitmaps if a new layer is needed.
    pub(crate) fn add(&mut self, item: &[u8], max_bytes: usize) -> Result<bool, GrowthError> {
        if self.may_contain(item) {
            return Ok(false);
        }
        if self.last().items == self.last().capacity {
            self.grow(max_bytes)?;
        }
        let last = self.layers.last_mut().expect("a filter has a layer");
        last.add(item);
        Ok(true)
    }

    /// Returns the number of items that fit into the current layers.
    pub(crate) fn capacity(&self) -> u64 {
        self.layers.iter().map(|layer| layer.capacity).sum()
    }

    /// Returns the error rate that the filter's creator asked for.
    pub(crate) fn requested_rate(&self) -> f64 {
        let first = &self.layers[0];
        let recorded = first.seed[RATE_IN_SEED..].try_into().map(f64::from_le_bytes);
        let explains_first_layer = |&error_rate: &f64| {
            let requested = BloomGrowth {
                error_rate,
                ..self.growth
            };
            requested.within_total_rate(first.capacity) == self.growth
        };
        recorded
            .ok()
            .filter(explains_first_layer)
            .unwrap_or(self.growth.error_rate)
    }

    /// Returns the number of items that were added.
    pub(crate) fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    /// Replaces the bytes at `offset` in the bitmap of layer number `index`. They must lie within the bitmap.
    pub(crate) fn overwrite(&mut self, index: usize, offset: usize, piece: &[u8]) {
        self.layers[index].table.write(LAYER_HEADER_BYTES + offset, piece);
    }

    fn last(&self) -> &BloomLayer {
        self.layers.last().expect("a filter has a layer")
    }

    fn grow(&mut self, max_bytes: usize) -> Result<(), GrowthError> {
        let used: usize = self.layers.iter().map(BloomLayer::bit_bytes).sum();
        let capacity = self.growth.next_capacity(self.last().capacity);
        let bytes = self
            .growth
            .layer_bytes(self.layers.len(), capacity, max_bytes.saturating_sub(used))?;
        let layer = BloomLayer::new(bytes, capacity, &self.last().seed);
        self.layers.push(layer);
        Ok(())
    }
}

impl BloomGrowth {
    /// Returns the growth with which all layers together stay within `self.error_rate`. `capacity` is that of the first
    /// layer.
    pub(crate) fn within_total_rate(self, capacity: u64) -> Self {
        if self.expansion == 0 {
            return self;
        }
        // Small layers exceed their nominal rates, because the bit positions of an item are not independent. The margin
        // comes from a simulation.
        let margin = (0.9 / (1.0 + 1.0 / (self.error_rate * capacity as f64))).max(0.25);
        Self {
            error_rate: self.error_rate * (1.0 - self.tightening) * margin,
            ..self
        }
    }

    /// Returns `random` with the error rate in it, for [`BloomFilter::requested_rate`].
    pub(crate) fn recorded_in(&self, mut random: BloomSeed) -> BloomSeed {
        random[RATE_IN_SEED..].copy_from_slice(&self.error_rate.to_le_bytes());
        random
    }

    /// Returns the number of items that a filter can hold after it has grown as far as possible, and the reason why it
    /// cannot grow further.
    pub(crate) fn max_capacity(&self, first_capacity: u64, max_bytes: usize) -> (u64, GrowthError) {
        let (mut position, mut capacity, mut total, mut free_bytes) = (0, first_capacity, 0, max_bytes);
        loop {
            match self.layer_bytes(position, capacity, free_bytes) {
                Ok(bytes) => free_bytes -= bytes,
                Err(error) => return (total, error),
            }
            position += 1;
            total += capacity;
            capacity = self.next_capacity(capacity);
        }
    }

    fn next_capacity(&self, capacity: u64) -> u64 {
        capacity.saturating_mul(self.expansion.into())
    }

    /// Returns the bitmap size in bytes for a layer at index `position`, or the reason why that layer cannot be
    /// created.
    fn layer_bytes(&self, position: usize, capacity: u64, max_bytes: usize) -> Result<usize, GrowthError> {
        if capacity == 0 {
            return Err(GrowthError::Full);
        }
        if position >= MAX_LAYERS {
            return Err(GrowthError::TooManyLayers);
        }
        let error_rate = self.error_rate * self.tightening.powi(position as i32);
        if error_rate <= f64::MIN_POSITIVE {
            return Err(GrowthError::ZeroErrorRate);
        }
        if capacity > MAX_CAPACITY {
            return Err(GrowthError::TooLarge);
        }
        let bytes = BloomLayer::bytes_for(capacity, error_rate);
        (bytes <= max_bytes).then_some(bytes).ok_or(GrowthError::TooLarge)
    }
}

impl Default for BloomGrowth {
    fn default() -> Self {
        Self {
            error_rate: 0.01,
            tightening: 0.5,
            expansion: 2,
        }
    }
}

/// Returns `true` if `number` is strictly between 0 and 1.
pub(crate) fn is_ratio(number: f64) -> bool {
    number > 0.0 && number < 1.0
}

impl ExtensionCollection for BloomFilter {
    const KIND: ExtensionKind = ExtensionKind::Bloom;
}

impl ExtensionValue for BloomFilter {
    fn kind(&self) -> ExtensionKind {
        Self::KIND
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    /// Counts layers instead of items, because a count of 0 would delete the key of an empty filter.
    fn elements(&self) -> usize {
        self.layers.len()
    }

    fn deep_copy(&self) -> Extension {
        let mut copy = self.clone();
        copy.layers.iter_mut().for_each(|layer| _ = layer.table.unshare());
        Extension::new(copy)
    }

    fn duplicate(&self) -> Extension {
        Extension::new(self.clone())
    }

    /// Counts only the last layer, because only BF.LOADCHUNK changes the others.
    fn duplicate_bytes(&self) -> usize {
        size_of_val(&*self.layers) + self.layers.last().map_or(0, BloomLayer::bit_bytes)
    }

    fn fork(&mut self) -> Extension {
        self.layers.iter_mut().for_each(|layer| layer.table.settle());
        self.duplicate()
    }

    fn memory_usage(&self) -> usize {
        let layer_bytes = |layer: &BloomLayer| size_of_val(layer) + SHARING_BYTES + layer.table.size();
        size_of::<Self>() + self.layers.iter().map(layer_bytes).sum::<usize>()
    }

    fn free_effort(&self) -> usize {
        self.layers.len()
    }

    fn digest(&self, digest: &mut ValueDigest) {
        digest.item(&self.growth.error_rate.to_le_bytes());
        digest.item(&self.growth.tightening.to_le_bytes());
        digest.item(&self.growth.expansion.to_le_bytes());
        for layer in &self.layers {
            layer.table.pieces().for_each(|piece| digest.item(&piece));
            digest.item(&layer.capacity.to_le_bytes());
            digest.item(&layer.items.to_le_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each half of the seed is the key of one hash function, so the halves must differ.
    const SEED: BloomSeed = *b"0123456789abcdefghijklmnopqrstuv";

    #[test]
    fn a_growing_filter_keeps_every_item_and_the_requested_error_rate() {
        for (error_rate, capacity, expansion, tightening) in [
            (0.01, 100, 2, 0.5),
            (0.01, 200, 1, 0.9),
            (0.1, 10, 4, 0.5),
            (0.05, 400, 2, 0.5),
        ] {
            let requested = BloomGrowth {
                error_rate,
                tightening,
                expansion,
            };
            let (growth, seed) = (requested.within_total_rate(capacity), requested.recorded_in(SEED));
            let mut filter = BloomFilter::new(growth, capacity, &seed, usize::MAX).unwrap();
            for n in 0..3_000u32 {
                filter.add(&n.to_le_bytes(), usize::MAX).unwrap();
            }
            let found = |numbers: std::ops::Range<u32>| {
                numbers.filter(|n| filter.may_contain(&n.to_le_bytes())).count()
            };
            assert!(filter.layers.len() >= 4);
            assert_eq!((found(0..3_000), filter.requested_rate()), (3_000, error_rate));
            let rate = found(3_000..13_000) as f64 / 10_000.0;
            assert!(rate <= error_rate, "{requested:?}: {rate}");
        }
    }

    #[test]
    fn a_filter_of_valkey_reports_the_rate_of_its_first_layer() {
        let filter = BloomFilter::new(BloomGrowth::default(), 100, &SEED, usize::MAX).unwrap();
        assert_eq!(filter.requested_rate(), 0.01);
    }

    #[test]
    fn a_copy_does_not_see_later_items() {
        let mut filter = BloomFilter::new(BloomGrowth::default(), 100, &SEED, usize::MAX).unwrap();
        let copy = filter.clone();
        filter.add(b"a", usize::MAX).unwrap();
        assert!(filter.may_contain(b"a") && !copy.may_contain(b"a"));
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(32))]
        #[test]
        fn the_predicted_capacity_is_reached(expansion in 0..4u32, capacity in 1..50u64, max_bytes in 200..1_000usize) {
            let growth = BloomGrowth { expansion, error_rate: 0.001, ..BloomGrowth::default() };
            let mut filter = BloomFilter::new(growth, capacity, &SEED, max_bytes).unwrap();
            let error = (0..u32::MAX).find_map(|n| filter.add(&n.to_le_bytes(), max_bytes).err());
            assert_eq!((filter.items(), error.unwrap()), growth.max_capacity(capacity, max_bytes));
        }
    }
}
