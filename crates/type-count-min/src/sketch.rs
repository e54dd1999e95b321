//! A count-min sketch: a table of counters. An item increments one counter in each row, and the smallest of them is its
//! estimate.
//!
//! Source: Cormode and Muthukrishnan, "An Improved Data Stream Summary: The Count-Min Sketch and its Applications"
//! (2005).
//!
//! Must not know: commands.

use std::io;

use holdfast_commands::error::CmdError;
use holdfast_rdb::RdbError;
use holdfast_rdb::module::{ModuleReader, ModuleWriter};
use holdfast_sketch_support::hash::ItemHash;
use holdfast_sketch_support::syntax::MAX_DEPTH;
use holdfast_sketch_support::{SizeLimit, Sketch, Table};
use holdfast_storage::value::ExtensionKind;

/// The valid sizes of a counter, in bytes.
pub(crate) const CELL_SIZES: [usize; 4] = [1, 2, 4, 8];
const DEFAULT_CELL_BYTES: usize = 4;
/// The largest count that fits in an integer reply.
const MAX_COUNT: u64 = i64::MAX as u64;

/// A count-min sketch.
#[derive(Clone, Debug)]
pub(crate) struct CountMin {
    pub(crate) shape: CountMinShape,
    /// The sum of all increments.
    pub(crate) count: u64,
    /// The little-endian counters, row by row.
    cells: Table,
}

/// The dimensions of a sketch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CountMinShape {
    pub(crate) width: usize,
    pub(crate) depth: usize,
    /// The size of a counter in bytes, if the sketch's creator chose one.
    pub(crate) cell_size: Option<usize>,
}

impl CountMin {
    /// Creates an empty sketch. `shape` must be valid.
    pub(crate) fn new(shape: CountMinShape, limit: SizeLimit) -> Result<Self, CmdError> {
        limit.check(shape.bytes())?;
        Ok(Self {
            shape,
            count: 0,
            cells: Table::zeroed(shape.bytes()),
        })
    }

    /// Returns the weighted sum of `sources`. Fails if their dimensions differ from `shape`, or if a sum is negative or
    /// does not fit its counter.
    pub(crate) fn merged(shape: CountMinShape, sources: &[(&Self, i64)]) -> Result<Self, CmdError> {
        if sources
            .iter()
            .any(|(source, _)| (source.shape.width, source.shape.depth) != (shape.width, shape.depth))
        {
            return Err(CmdError::msg("CMS: width/depth is not equal"));
        }
        let sum = |max: u64, term: &dyn Fn(&Self) -> u64| {
            let add = |sum: i128, &(source, weight): &(&Self, i64)| {
                sum.checked_add(i128::from(term(source)) * i128::from(weight))
            };
            let sum = sources
                .iter()
                .try_fold(0, add)
                .and_then(|sum| u64::try_from(sum).ok());
            sum.filter(|sum| *sum <= max)
                .ok_or_else(|| CmdError::msg("CMS: MERGE overflow"))
        };
        let count = sum(MAX_COUNT, &|source| source.count)?;
        let mut merged = Self {
            shape,
            count,
            cells: Table::zeroed(shape.bytes()),
        };
        for index in 0..shape.width * shape.depth {
            merged.set_cell(index, sum(shape.max_cell(), &|source| source.cell(index))?);
        }
        Ok(merged)
    }

    /// Returns the estimated count of an item. It is never too low, unless it is the maximum of a counter.
    pub(crate) fn estimate(&self, item: &[u8]) -> u64 {
        let cells = ItemHash::of(item).cells(self.shape.width, self.shape.depth);
        cells.map(|index| self.cell(index)).fold(MAX_COUNT, u64::min)
    }

    /// Counts an item, and returns its new estimate. Returns `None` if that does not fit a counter. A full counter
    /// stays at its maximum.
    pub(crate) fn add(&mut self, item: &[u8], increment: u64) -> Option<u64> {
        let (mut estimate, max) = (u64::MAX, self.shape.max_cell());
        for index in ItemHash::of(item).cells(self.shape.width, self.shape.depth) {
            let sum = self.cell(index).saturating_add(increment);
            self.set_cell(index, sum.min(max));
            estimate = estimate.min(sum);
        }
        self.count = self.count.saturating_add(increment).min(MAX_COUNT);
        (estimate <= max).then_some(estimate)
    }

    fn cell(&self, index: usize) -> u64 {
        let (size, mut bytes) = (self.shape.cell_bytes(), [0; 8]);
        self.cells.read(index * size, &mut bytes[..size]);
        u64::from_le_bytes(bytes)
    }

    fn set_cell(&mut self, index: usize, value: u64) {
        let size = self.shape.cell_bytes();
        self.cells.write(index * size, &value.to_le_bytes()[..size]);
    }
}

impl CountMinShape {
    /// Returns the dimensions with which an estimate exceeds the true count by more than `error` times the sum of all
    /// counts with at most `probability`. Both must be between 0 and 1.
    pub(crate) fn for_error(error: f64, probability: f64) -> Self {
        // Each row fails with a probability of at most one half. Halving is exact, unlike a logarithm, so a replica on
        // another platform gets the same depth.
        let chances = std::iter::successors(Some(1.0), |chance| Some(chance / 2.0));
        Self {
            width: (2.0 / error).ceil() as usize,
            depth: chances
                .take(MAX_DEPTH)
                .take_while(|chance| *chance > probability)
                .count(),
            cell_size: None,
        }
    }

    /// Returns the size of the table, or `usize::MAX` on overflow.
    pub(crate) fn bytes(self) -> usize {
        self.width
            .saturating_mul(self.depth)
            .saturating_mul(self.cell_bytes())
    }

    fn cell_bytes(self) -> usize {
        self.cell_size.unwrap_or(DEFAULT_CELL_BYTES)
    }

    fn max_cell(self) -> u64 {
        (u64::MAX >> (64 - 8 * self.cell_bytes())).min(MAX_COUNT)
    }
}

/// The encoding is the width, the depth, the chosen cell size or 0, the count, and a string with the counters.
impl Sketch for CountMin {
    const KIND: ExtensionKind = ExtensionKind::CountMin;
    const MODULE_TYPE: &[u8; 9] = b"hf-cmsket";
    const MISSING: &str = "CMS: key does not exist";
    const EXISTS: &str = "CMS: key already exists";

    fn content_bytes(&self) -> usize {
        self.cells.size()
    }

    fn tables(&mut self) -> &mut [Table] {
        std::slice::from_mut(&mut self.cells)
    }

    fn read(fields: &mut ModuleReader<'_>) -> Result<Option<Self>, RdbError> {
        let shape = CountMinShape {
            width: fields.unsigned()? as usize,
            depth: fields.unsigned()? as usize,
            cell_size: Some(fields.unsigned()? as usize).filter(|size| *size > 0),
        };
        let (count, cells) = (fields.unsigned()?, Table::from(fields.string()?));
        let is_valid = shape.width > 0
            && (1..=MAX_DEPTH).contains(&shape.depth)
            && CELL_SIZES.contains(&shape.cell_bytes())
            && count <= MAX_COUNT
            && cells.size() == shape.bytes();
        Ok(is_valid.then_some(Self { shape, count, cells }))
    }

    fn write(&self, fields: &mut ModuleWriter<'_, '_>) -> io::Result<()> {
        fields.unsigned(self.shape.width as u64)?;
        fields.unsigned(self.shape.depth as u64)?;
        fields.unsigned(self.shape.cell_size.unwrap_or(0) as u64)?;
        fields.unsigned(self.count)?;
        self.cells.save(fields)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_sketch_support::hash::mix;

    use super::*;

    #[test]
    fn a_million_items_stay_within_the_requested_error() {
        const DISTINCT: u64 = 50_000;
        let (error, probability) = (0.001, 0.01);
        let shape = CountMinShape::for_error(error, probability);
        assert_eq!((shape.width, shape.depth), (2000, 7));
        let mut sketch = CountMin::new(shape, SizeLimit::FIXED).unwrap();
        let mut counts = vec![0; DISTINCT as usize];
        for n in 0..1_000_000 {
            // The frequencies follow Zipf's law.
            let item = (DISTINCT as f64).powf(mix(n) as f64 / 2f64.powi(64)) as usize - 1;
            counts[item] += 1;
            sketch.add(&item.to_le_bytes(), 1).unwrap();
        }
        let excess = |(item, count): (usize, &u64)| sketch.estimate(&item.to_le_bytes()).checked_sub(*count);
        let excesses: Vec<u64> = counts
            .iter()
            .enumerate()
            .map(excess)
            .collect::<Option<_>>()
            .unwrap();
        let allowed = (error * sketch.count as f64) as u64;
        let beyond = excesses.iter().filter(|excess| **excess > allowed).count();
        println!(
            "largest excess: {:?}, allowed: {allowed}, items beyond: {beyond}",
            excesses.iter().max()
        );
        assert!(beyond as f64 <= probability * DISTINCT as f64);
    }
}
