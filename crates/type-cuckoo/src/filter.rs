//! A scalable cuckoo filter: a list of layers, each a table of buckets that hold 8-bit fingerprints. An item has two
//! buckets in each layer. If all are full, other fingerprints move to their second buckets, or a layer is added.
//!
//! The number of buckets is a power of two that never shrinks from layer to layer. Two items that a layer confuses are
//! therefore confused by all older layers too. A deletion starts at the newest layer, so it never loses another item.
//!
//! Source: Fan et al., "Cuckoo Filter: Practically Better Than Bloom" (2014).
//!
//! Must not know: commands.

use std::io;
use std::ops::{Range, RangeInclusive};

use holdfast_commands::error::CmdError;
use holdfast_rdb::RdbError;
use holdfast_rdb::module::{ModuleReader, ModuleWriter};
use holdfast_sketch_support::hash::{ItemHash, mix};
use holdfast_sketch_support::{SizeLimit, Sketch, Table, chunks};
use holdfast_storage::value::ExtensionKind;

pub(crate) const BUCKET_SIZES: RangeInclusive<usize> = 1..=255;
pub(crate) const ITERATIONS: RangeInclusive<usize> = 1..=65_535;
pub(crate) const EXPANSIONS: RangeInclusive<usize> = 0..=32_768;

/// Maximum number of layers. Each layer adds to the error rate and to the time of a lookup.
const MAX_LAYERS: usize = 32;
/// The number of moves that each added item earns for the rest of its command.
const MOVES_PER_ITEM: usize = 100;
const EMPTY: u8 = 0;

/// A cuckoo filter. It has at least one layer.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CuckooFilter {
    pub(crate) shape: CuckooShape,
    pub(crate) layers: Vec<Table>,
    pub(crate) items: u64,
    pub(crate) deletions: u64,
}

/// The parameters of a filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct CuckooShape {
    /// Number of buckets in the first layer, a power of two.
    pub(crate) buckets: usize,
    /// Number of fingerprints in a bucket.
    pub(crate) bucket_size: usize,
    /// Maximum number of fingerprints that one insertion moves.
    pub(crate) max_iterations: usize,
    /// Each layer is this many times as large as the previous one. It is a power of two, or 0 for no growth.
    pub(crate) expansion: usize,
}

/// Limits the time and the memory of all insertions of one command.
#[derive(Debug)]
pub(crate) struct InsertBudget {
    moves: usize,
    size: SizeLimit,
    /// Set by the first refusal. Later items then take only free slots. They get the same slots on a replica, which
    /// never sees the refused item.
    is_spent: bool,
}

/// What a filter knows about an item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fingerprint {
    byte: u8,
    /// The low bits select one of the item's buckets.
    bucket_hash: u64,
}

/// The shape, the number of layers, and the counters.
type Header = [u64; 7];

impl CuckooFilter {
    /// Creates a filter with `layers` empty layers. `shape` must be valid.
    pub(crate) fn new(shape: CuckooShape, layers: usize, limit: SizeLimit) -> Result<Self, CmdError> {
        let sizes = (0..layers).map(|index| shape.layer_bytes(index));
        limit.check(sizes.clone().fold(0, usize::saturating_add))?;
        Ok(Self {
            shape,
            layers: sizes.map(Table::zeroed).collect(),
            items: 0,
            deletions: 0,
        })
    }

    /// Returns how often the item may have been added. The result is never too low.
    pub(crate) fn count(&self, item: Fingerprint) -> usize {
        self.slots(item)
            .filter(|&(layer, slot)| self.layers[layer].get(slot) == item.byte)
            .count()
    }

    /// Returns `false` if the item is definitely absent.
    pub(crate) fn may_contain(&self, item: Fingerprint) -> bool {
        self.find(item, item.byte).is_some()
    }

    /// Adds an item, even if it is present. If there is no room, the filter stays unchanged.
    pub(crate) fn add(&mut self, item: Fingerprint, budget: &mut InsertBudget) -> Result<(), CmdError> {
        if let Some((layer, slot)) = self.find(item, EMPTY) {
            self.layers[layer].write(slot, &[item.byte]);
        } else if budget.is_spent {
            return Err(full());
        } else if !self.displace(item, &mut budget.moves) {
            self.grow(budget.size).inspect_err(|_| budget.is_spent = true)?;
            return self.add(item, budget);
        }
        budget.moves += MOVES_PER_ITEM;
        self.items = self.items.saturating_add(1);
        Ok(())
    }

    /// Removes one copy of an item. Returns `false` if there is none.
    pub(crate) fn remove(&mut self, item: Fingerprint) -> bool {
        let Some((layer, slot)) = self.find(item, item.byte) else {
            return false;
        };
        self.layers[layer].write(slot, &[EMPTY]);
        // The counts of a forged header may have any value.
        self.items = self.items.saturating_sub(1);
        self.deletions = self.deletions.saturating_add(1);
        true
    }

    /// Returns the first chunk of CF.SCANDUMP.
    pub(crate) fn header_chunk(&self) -> Vec<u8> {
        self.header().map(u64::to_le_bytes).concat()
    }

    /// Creates a filter with empty layers from the untrusted first chunk of CF.SCANDUMP.
    pub(crate) fn from_header_chunk(bytes: &[u8], limit: SizeLimit) -> Result<Self, CmdError> {
        let (numbers, []) = bytes.as_chunks() else {
            return Err(chunks::invalid());
        };
        let numbers: [[u8; 8]; 7] = numbers.try_into().map_err(|_| chunks::invalid())?;
        let (bare, layers) =
            Self::from_header(numbers.map(u64::from_le_bytes)).ok_or_else(chunks::invalid)?;
        Ok(Self {
            layers: Self::new(bare.shape, layers, limit)?.layers,
            ..bare
        })
    }

    fn header(&self) -> Header {
        let CuckooShape {
            buckets,
            bucket_size,
            max_iterations,
            expansion,
        } = self.shape;
        let [a, b, c, d, e] =
            [buckets, bucket_size, max_iterations, expansion, self.layers.len()].map(|n| n as u64);
        [a, b, c, d, e, self.items, self.deletions]
    }

    /// Returns a filter without layers, and the number of layers that it needs. Returns `None` if `header` is invalid.
    fn from_header(header: Header) -> Option<(Self, usize)> {
        let [buckets, bucket_size, max_iterations, expansion, layers, ..] = header.map(|n| n as usize);
        let [.., items, deletions] = header;
        let is_valid = buckets.is_power_of_two()
            && BUCKET_SIZES.contains(&bucket_size)
            && ITERATIONS.contains(&max_iterations)
            && EXPANSIONS.contains(&expansion)
            && (expansion.is_power_of_two() || (expansion, layers) == (0, 1))
            && (1..=MAX_LAYERS).contains(&layers);
        let shape = CuckooShape {
            buckets,
            bucket_size,
            max_iterations,
            expansion,
        };
        is_valid.then_some((
            Self {
                shape,
                layers: Vec::new(),
                items,
                deletions,
            },
            layers,
        ))
    }

    /// Returns the layer and the position of the first of the item's slots that holds `byte`.
    fn find(&self, item: Fingerprint, byte: u8) -> Option<(usize, usize)> {
        self.slots(item)
            .find(|&(layer, slot)| self.layers[layer].get(slot) == byte)
    }

    /// Returns the layer and the position of each slot that may hold the item, from the newest layer to the oldest.
    fn slots(&self, item: Fingerprint) -> impl Iterator<Item = (usize, usize)> {
        (0..self.layers.len()).rev().flat_map(move |layer| {
            let (first, second) = (
                self.bucket(layer, item),
                self.bucket(layer, item.in_other_bucket()),
            );
            let second = if first == second { 0..0 } else { second };
            first.chain(second).map(move |slot| (layer, slot))
        })
    }

    fn bucket(&self, layer: usize, item: Fingerprint) -> Range<usize> {
        let size = self.shape.bucket_size;
        let start = (item.bucket_hash as usize & (self.layers[layer].size() / size - 1)) * size;
        start..start + size
    }

    /// Makes room for the item in the newest layer by moving other fingerprints. Returns `false` and undoes the moves
    /// if it finds no free slot.
    fn displace(&mut self, mut item: Fingerprint, moves: &mut usize) -> bool {
        let (last, seed) = (self.layers.len() - 1, item.bucket_hash);
        let mut moved = Vec::new();
        for step in 0..self.shape.max_iterations.min(*moves) {
            *moves -= 1;
            let choice = mix(seed.wrapping_add(step as u64)) as usize % self.shape.bucket_size;
            let slot = self.bucket(last, item).start + choice;
            item.byte = exchange(&mut self.layers[last], slot, item.byte);
            moved.push(slot);
            item = item.in_other_bucket();
            let mut bucket = self.bucket(last, item);
            if let Some(free) = bucket.find(|slot| self.layers[last].get(*slot) == EMPTY) {
                self.layers[last].write(free, &[item.byte]);
                return true;
            }
        }
        for slot in moved.into_iter().rev() {
            item.byte = exchange(&mut self.layers[last], slot, item.byte);
        }
        false
    }

    fn grow(&mut self, limit: SizeLimit) -> Result<(), CmdError> {
        if self.shape.expansion == 0 {
            return Err(full());
        }
        if self.layers.len() == MAX_LAYERS {
            return Err(CmdError::msg("ERR Maximum expansions reached"));
        }
        let bytes = self.shape.layer_bytes(self.layers.len());
        limit.check(bytes.saturating_add(self.content_bytes()))?;
        self.layers.push(Table::zeroed(bytes));
        Ok(())
    }
}

/// Stores `byte` in a slot, and returns what was there.
fn exchange(layer: &mut Table, slot: usize, byte: u8) -> u8 {
    let old = layer.get(slot);
    layer.write(slot, &[byte]);
    old
}

fn full() -> CmdError {
    CmdError::msg("ERR Filter is full")
}

impl CuckooShape {
    /// Sets the number of buckets, so that the first layer has at least `capacity` slots.
    pub(crate) fn with_capacity(self, capacity: usize) -> Self {
        Self {
            buckets: capacity.div_ceil(self.bucket_size).next_power_of_two(),
            ..self
        }
    }

    /// Returns the size of layer number `index`, or `usize::MAX` on overflow.
    fn layer_bytes(self, index: usize) -> usize {
        let factor = self.expansion.saturating_pow(index as u32);
        self.buckets
            .saturating_mul(self.bucket_size)
            .saturating_mul(factor)
    }
}

impl Default for CuckooShape {
    fn default() -> Self {
        Self {
            buckets: 512,
            bucket_size: 2,
            max_iterations: 20,
            expansion: 1,
        }
    }
}

impl InsertBudget {
    pub(crate) fn new(size: SizeLimit) -> Self {
        Self {
            moves: *ITERATIONS.end(),
            size,
            is_spent: false,
        }
    }
}

impl Fingerprint {
    pub(crate) fn of(item: &[u8]) -> Self {
        let hash = ItemHash::of(item);
        Self {
            byte: (hash.nth(0) % 255 + 1) as u8,
            bucket_hash: hash.nth(1),
        }
    }

    fn in_other_bucket(self) -> Self {
        // The odd offset makes the two buckets differ in every layer that has more than one.
        Self {
            bucket_hash: self.bucket_hash ^ (mix(self.byte.into()) | 1),
            ..self
        }
    }
}

/// The encoding is the numbers of the header, followed by one string for each layer.
impl Sketch for CuckooFilter {
    const KIND: ExtensionKind = ExtensionKind::Cuckoo;
    const MODULE_TYPE: &[u8; 9] = b"hf-cuckoo";
    const MISSING: &str = "ERR not found";
    const EXISTS: &str = "ERR item exists";

    fn content_bytes(&self) -> usize {
        self.layers.iter().map(Table::size).sum()
    }

    fn tables(&mut self) -> &mut [Table] {
        &mut self.layers
    }

    fn read(fields: &mut ModuleReader<'_>) -> Result<Option<Self>, RdbError> {
        let mut header = Header::default();
        for number in &mut header {
            *number = fields.unsigned()?;
        }
        let Some((mut filter, layers)) = Self::from_header(header) else {
            return Ok(None);
        };
        for index in 0..layers {
            let layer = fields.string()?;
            if layer.len() != filter.shape.layer_bytes(index) {
                return Ok(None);
            }
            filter.layers.push(layer.into());
        }
        Ok(Some(filter))
    }

    fn write(&self, fields: &mut ModuleWriter<'_, '_>) -> io::Result<()> {
        self.header()
            .into_iter()
            .try_for_each(|number| fields.unsigned(number))?;
        self.layers.iter().try_for_each(|layer| layer.save(fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(n: usize) -> Fingerprint {
        Fingerprint::of(&n.to_le_bytes())
    }

    fn filled(shape: CuckooShape, items: usize) -> CuckooFilter {
        let mut filter = CuckooFilter::new(shape, 1, SizeLimit::FIXED).unwrap();
        let budget = &mut InsertBudget::new(SizeLimit::FIXED);
        (0..items).for_each(|n| filter.add(item(n), budget).unwrap());
        filter
    }

    #[test]
    fn a_million_items_stay_within_the_error_rate() {
        const ITEMS: usize = 1_000_000;
        const PROBES: usize = 200_000;
        let filter = filled(CuckooShape::default().with_capacity(ITEMS), ITEMS);
        assert!((0..ITEMS).step_by(5).all(|n| filter.may_contain(item(n))));
        let wrong = (ITEMS..ITEMS + PROBES)
            .filter(|n| filter.may_contain(item(*n)))
            .count();
        let (rate, layers) = (wrong as f64 / PROBES as f64, filter.layers.len());
        let bound = 2.0 * filter.shape.bucket_size as f64 / 255.0;
        println!("false positives: {rate} in {layers} layers, bound {bound} for each layer");
        assert!(rate <= bound);
    }

    #[test]
    fn deletions_lose_no_other_item_in_a_grown_filter() {
        for expansion in [1, 2, 4] {
            let shape = CuckooShape {
                expansion,
                ..CuckooShape::default()
            };
            let mut filter = filled(shape.with_capacity(256), 4_000);
            assert!(filter.layers.len() >= 3);
            assert!((0..4_000).all(|n| filter.remove(item(n))));
            assert!(
                filter
                    .layers
                    .iter()
                    .all(|layer| *layer == Table::zeroed(layer.size()))
            );
        }
    }

    #[test]
    fn a_refused_item_leaves_the_filter_unchanged() {
        let shape = CuckooShape {
            expansion: 0,
            ..CuckooShape::default()
        };
        let (mut filter, mut refusals) = (filled(shape.with_capacity(64), 0), 0);
        for n in 0..200 {
            let before = filter.clone();
            if filter
                .add(item(n), &mut InsertBudget::new(SizeLimit::FIXED))
                .is_err()
            {
                assert_eq!(filter, before);
                refusals += 1;
            }
        }
        assert!((136..150).contains(&refusals), "{refusals}");
    }
}
