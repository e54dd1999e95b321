//! The projection matrix that the REDUCE option uses to lower a vector's number of dimensions.

use std::sync::Arc;

use holdfast_commands::error::CmdError;

/// Maximum number of entries in a new matrix (64 MiB). Without this limit, one VADD of 256 KiB could allocate 16 GiB.
const MAX_ENTRIES: usize = 1 << 24;

/// A matrix with one row per output dimension.
#[derive(Clone, Debug)]
pub(crate) struct Projection {
    pub(crate) input_dimensions: usize,
    pub(crate) matrix: Arc<[f32]>,
}

impl Projection {
    /// Creates the same projection as Redis 8.8: the upper left corner of a Hadamard matrix, multiplied by a scale
    /// factor. Fails if the matrix would have too many entries, or more than `max_bytes`.
    pub(crate) fn hadamard(
        input_dimensions: usize,
        output_dimensions: usize,
        max_bytes: usize,
    ) -> Result<Self, CmdError> {
        let entries = input_dimensions
            .checked_mul(output_dimensions)
            .filter(|&n| n <= MAX_ENTRIES)
            .ok_or_else(|| CmdError::WorkLimit("ERR projection matrix is too large".into()))?;
        if entries * size_of::<f32>() > max_bytes {
            return Err(CmdError::MemoryLimit);
        }
        let scale = 1.0 / (input_dimensions as f32).sqrt();
        let entry = |index: usize| {
            let (row, column) = (index / input_dimensions, index % input_dimensions);
            if (row & column).count_ones().is_multiple_of(2) {
                scale
            } else {
                -scale
            }
        };
        Ok(Self {
            input_dimensions,
            matrix: (0..entries).map(entry).collect(),
        })
    }

    /// Multiplies the matrix by `input`. Each row is summed from left to right, to get the same floating-point rounding
    /// as Redis.
    pub(crate) fn apply(&self, input: &[f32]) -> Vec<f32> {
        let rows = self.matrix.chunks_exact(self.input_dimensions);
        rows.map(|row| row.iter().zip(input).fold(0.0, |sum, (a, b)| sum + a * b))
            .collect()
    }
}
