//! A merging t-digest: a sorted list of centroids, each the mean of some neighboring values, and a buffer of new values.
//! Centroids near both ends are small, so extreme quantiles are the most exact.
//!
//! Only writes merge the buffer into the centroids, because a replica does not see reads. The arithmetic is limited to
//! operations that IEEE 754 defines exactly, so all platforms get the same bytes.
//!
//! Source: Dunning and Ertl, "Computing Extremely Accurate Quantiles Using t-Digests" (2019).
//!
//! Must not know: commands.

use std::io;
use std::ops::RangeInclusive;

use holdfast_commands::error::CmdError;
use holdfast_rdb::RdbError;
use holdfast_rdb::module::{ModuleReader, ModuleWriter};
use holdfast_sketch_support::Sketch;
use holdfast_storage::value::ExtensionKind;

/// The valid compressions. With the highest, a query still fits into the lowest automatic memory limit of a command.
pub(crate) const COMPRESSIONS: RangeInclusive<usize> = 1..=50_000;
/// Maximum number of values in a digest. Up to here, an `f64` holds each rank and each half rank exactly.
const MAX_WEIGHT: u64 = 1 << 52;

/// A t-digest. All its numbers are finite.
#[derive(Clone, Debug)]
pub(crate) struct TDigest {
    pub(crate) compression: usize,
    /// Sorted by mean.
    pub(crate) centroids: Vec<Centroid>,
    pub(crate) buffer: Vec<f64>,
    /// The number of values, including those in the buffer.
    pub(crate) weight: u64,
    /// The smallest and the largest value. They are NaN while the digest is empty.
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// How often the buffer was merged.
    pub(crate) compressions: u64,
}

/// Neighboring values that are stored as one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Centroid {
    pub(crate) mean: f64,
    pub(crate) weight: u64,
}

impl TDigest {
    /// Creates an empty digest.
    pub(crate) fn new(compression: usize) -> Self {
        Self {
            compression,
            centroids: Vec::new(),
            buffer: Vec::new(),
            weight: 0,
            min: f64::NAN,
            max: f64::NAN,
            compressions: 0,
        }
    }

    /// Returns a digest with the values of all `sources`, each repeated the given positive number of times.
    pub(crate) fn merged(compression: usize, sources: &[(&Self, i64)]) -> Result<Self, CmdError> {
        let mut merged = Self::new(compression);
        merged
            .centroids
            .reserve_exact(sources.iter().map(|(source, _)| source.nodes()).sum());
        for &(source, times) in sources.iter().filter(|(source, _)| source.weight > 0) {
            merged.weight = merged.weight_with(source.weight.saturating_mul(times as u64))?;
            merged.min = merged.min.min(source.min);
            merged.max = merged.max.max(source.max);
            let repeat = |Centroid { mean, weight }| Centroid {
                mean,
                weight: weight * times as u64,
            };
            merged.centroids.extend(source.all_nodes().map(repeat));
        }
        merged.compress();
        Ok(merged)
    }

    /// Adds finite values. Fails without a change if the digest would have too many.
    pub(crate) fn add(&mut self, values: &[f64]) -> Result<(), CmdError> {
        self.weight_with(values.len() as u64)?;
        // Adding zero turns -0 into 0, because `min` and `max` may return either of the two.
        for value in values.iter().map(|value| value + 0.0) {
            if self.nodes() >= self.capacity() && self.buffer.len() >= self.compression {
                self.compress();
            }
            self.buffer.push(value);
            self.weight += 1;
            self.min = self.min.min(value);
            self.max = self.max.max(value);
        }
        Ok(())
    }

    /// Returns the number of centroids and buffered values at which the buffer is merged.
    pub(crate) fn capacity(&self) -> usize {
        6 * self.compression + 10
    }

    /// Returns the number of centroids and buffered values.
    pub(crate) fn nodes(&self) -> usize {
        self.centroids.len() + self.buffer.len()
    }

    /// Returns the centroids that merging the buffer would give.
    pub(crate) fn compressed(&self) -> Vec<Centroid> {
        let mut nodes: Vec<_> = self.all_nodes().collect();
        nodes.sort_by(|a, b| a.mean.total_cmp(&b.mean));
        let (total, mut before) = (self.weight as f64, 0);
        // At quantile q, a centroid may hold this share of the values: 2 * sqrt(q * (1 - q)) / compression. That is
        // the slope of the paper's scale function k1, which itself would need an arcsine.
        let max_weight =
            |rank: u64| 2.0 * (rank as f64 * (total - rank as f64)).sqrt() / self.compression as f64;
        nodes.dedup_by(|next, current| {
            let weight = current.weight + next.weight;
            let fits = weight as f64 <= max_weight(before).min(max_weight(before + weight));
            if fits {
                current.mean = interpolate(current.mean, next.mean, next.weight as f64 / weight as f64);
                current.weight = weight;
            } else {
                before += current.weight;
            }
            fits
        });
        nodes
    }

    fn compress(&mut self) {
        self.centroids = self.compressed();
        self.centroids.shrink_to_fit();
        self.buffer.clear();
        self.compressions = self.compressions.saturating_add(1);
    }

    fn all_nodes(&self) -> impl Iterator<Item = Centroid> {
        let buffered = self.buffer.iter().map(|&mean| Centroid { mean, weight: 1 });
        self.centroids.iter().copied().chain(buffered)
    }

    fn weight_with(&self, more: u64) -> Result<u64, CmdError> {
        let weight = self
            .weight
            .checked_add(more)
            .filter(|weight| *weight <= MAX_WEIGHT);
        weight.ok_or(CmdError::msg("ERR T-Digest: overflow detected"))
    }
}

/// Returns the number at `share` of the way from `low` to `high`. It cannot overflow.
pub(crate) fn interpolate(low: f64, high: f64, share: f64) -> f64 {
    (low * (1.0 - share) + high * share).clamp(low, high) + 0.0
}

/// The encoding is the compression, the number of compressions, the minimum, the maximum, a string with the mean and
/// the weight of each centroid, and a string with the buffer. The strings hold little-endian numbers of 8 bytes.
impl Sketch for TDigest {
    const KIND: ExtensionKind = ExtensionKind::TDigest;
    const MODULE_TYPE: &[u8; 9] = b"hf-tdiges";
    const MISSING: &str = "ERR T-Digest: key does not exist";
    const EXISTS: &str = "ERR T-Digest: key already exists";

    fn content_bytes(&self) -> usize {
        size_of_val(&*self.centroids) + size_of_val(&*self.buffer)
    }

    fn spare_bytes(&self) -> usize {
        (self.buffer.capacity() - self.buffer.len()) * size_of::<f64>()
    }

    fn read(fields: &mut ModuleReader<'_>) -> Result<Option<Self>, RdbError> {
        let mut digest = Self::new(fields.unsigned()? as usize);
        digest.compressions = fields.unsigned()?;
        let (min, max) = (fields.double()?, fields.double()?);
        let (centroids, buffer) = (fields.string()?, fields.string()?);
        let ((numbers, []), (buffer, [])) = (centroids.as_chunks(), buffer.as_chunks()) else {
            return Ok(None);
        };
        let (pairs, []) = numbers.as_chunks() else {
            return Ok(None);
        };
        let centroid = |&[mean, weight]: &[[u8; 8]; 2]| Centroid {
            mean: f64::from_le_bytes(mean),
            weight: u64::from_le_bytes(weight),
        };
        digest.centroids = pairs.iter().map(centroid).collect();
        digest.buffer = buffer.iter().copied().map(f64::from_le_bytes).collect();
        digest.weight = digest
            .all_nodes()
            .map(|node| node.weight)
            .fold(0, u64::saturating_add);
        if digest.weight > 0 {
            (digest.min, digest.max) = (min, max);
        }
        let is_valid = COMPRESSIONS.contains(&digest.compression)
            && digest.weight <= MAX_WEIGHT
            && (digest.weight == 0 || min.is_finite() && max.is_finite())
            && digest
                .all_nodes()
                .all(|node| node.weight > 0 && (min..=max).contains(&node.mean));
        Ok(is_valid.then_some(digest))
    }

    fn write(&self, fields: &mut ModuleWriter<'_, '_>) -> io::Result<()> {
        fields.unsigned(self.compression as u64)?;
        fields.unsigned(self.compressions)?;
        // The bits of a NaN may differ between platforms.
        for bound in [self.min, self.max] {
            fields.double(if self.weight == 0 { 0.0 } else { bound })?;
        }
        let pairs = self
            .centroids
            .iter()
            .flat_map(|node| [node.mean.to_le_bytes(), node.weight.to_le_bytes()]);
        fields.string(pairs.collect::<Vec<_>>().as_flattened())?;
        let values = self.buffer.iter().map(|value| value.to_le_bytes());
        fields.string(values.collect::<Vec<_>>().as_flattened())
    }
}
