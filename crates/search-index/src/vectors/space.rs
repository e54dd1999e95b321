//! Converts vectors to their stored form, and measures distances.
//!
//! Must not know: documents, graphs.

use half::{bf16, f16};
use holdfast_base_hnsw::kernels::ComponentKernels;
use holdfast_search_query::schema::{ComponentType, DistanceMetric, VectorOptions};

const NORM_BYTES: usize = size_of::<f64>();

/// The component type, dimensions and metric of a field.
///
/// The stored form of a vector is a *row*: the components as a client sends them and, for COSINE, the squared norm.
#[derive(Debug)]
pub(super) struct VectorSpace {
    component: ComponentType,
    dimensions: usize,
    metric: DistanceMetric,
    kernels: ComponentKernels,
}

impl VectorSpace {
    pub(super) fn new(options: &VectorOptions) -> Self {
        Self {
            component: options.component,
            dimensions: options.dimensions,
            metric: options.metric,
            kernels: match options.component {
                ComponentType::Float32 => ComponentKernels::FLOAT32,
                ComponentType::Float64 => ComponentKernels::FLOAT64,
                ComponentType::Float16 => ComponentKernels::FLOAT16,
                ComponentType::BFloat16 => ComponentKernels::BFLOAT16,
                ComponentType::Int8 => ComponentKernels::INT8,
                ComponentType::Uint8 => ComponentKernels::UINT8,
            },
        }
    }

    pub(super) fn row_bytes(&self) -> usize {
        self.blob_bytes() + usize::from(self.metric == DistanceMetric::Cosine) * NORM_BYTES
    }

    /// Returns `blob` if its size is correct for this field's vectors, or an error message otherwise.
    pub(super) fn check_blob<'a>(&self, blob: &'a [u8]) -> Result<&'a [u8], String> {
        let (actual, expected) = (blob.len(), self.blob_bytes());
        if actual != expected {
            return Err(format!(
                "Could not add vector with blob size {actual} (expected size {expected})"
            ));
        }
        Ok(blob)
    }

    /// Converts a JSON array to a blob. Fails if its length is wrong, or if a number does not fit an integer type.
    pub(super) fn encode(&self, numbers: &[f64]) -> Result<Vec<u8>, String> {
        let (actual, expected) = (numbers.len(), self.dimensions);
        if actual != expected {
            return Err(format!(
                "Invalid vector length. Expected {expected}, got {actual}"
            ));
        }
        let mut blob = Vec::with_capacity(self.blob_bytes());
        for (position, &number) in numbers.iter().enumerate() {
            match self.component {
                ComponentType::Float64 => blob.extend(number.to_le_bytes()),
                ComponentType::Float32 => blob.extend((number as f32).to_le_bytes()),
                ComponentType::Float16 => blob.extend(f16::from_f64(number).to_le_bytes()),
                ComponentType::BFloat16 => blob.extend(bf16::from_f64(number).to_le_bytes()),
                ComponentType::Int8 if f64::from(number as i8) == number => blob.push(number as i8 as u8),
                ComponentType::Uint8 if f64::from(number as u8) == number => blob.push(number as u8),
                ComponentType::Int8 | ComponentType::Uint8 => {
                    return Err(format!("Invalid vector element at index {position}"));
                }
            }
        }
        Ok(blob)
    }

    /// Converts a blob to a row. All vectors whose distances are undefined (for example, with a NaN component) map to
    /// the same row, so they share one graph node.
    pub(super) fn row(&self, blob: &[u8]) -> Vec<u8> {
        /// These bytes form a NaN in every floating-point type. The norm of an integer vector is always finite.
        const NAN_BYTE: u8 = 0xff;
        let squared_norm = (self.kernels.dot)(blob, blob);
        // L2 does not use the norm, so it only needs finite components. A vector's distance to itself is 0 if all its
        // components are finite, and NaN otherwise.
        let is_finite = squared_norm.is_finite()
            || (self.metric == DistanceMetric::L2 && (self.kernels.squared_distance)(blob, blob) == 0.0);
        if !is_finite {
            return vec![NAN_BYTE; self.row_bytes()];
        }
        match self.metric {
            DistanceMetric::L2 | DistanceMetric::InnerProduct => blob.to_vec(),
            DistanceMetric::Cosine => [blob, &squared_norm.to_le_bytes()].concat(),
        }
    }

    /// Returns the distance between two rows. An undefined distance is infinite, so the result is never NaN.
    #[inline]
    pub(super) fn distance(&self, a: &[u8], b: &[u8]) -> f64 {
        let distance = match self.metric {
            DistanceMetric::L2 => (self.kernels.squared_distance)(a, b),
            DistanceMetric::InnerProduct => 1.0 - (self.kernels.dot)(a, b),
            DistanceMetric::Cosine => 1.0 - self.cosine(a, b),
        };
        if distance.is_nan() {
            f64::INFINITY
        } else {
            self.round(distance)
        }
    }

    /// Rounds a distance to the precision of replies, which is that of `f32` for all types except FLOAT64.
    #[inline]
    pub(super) fn round(&self, distance: f64) -> f64 {
        if self.component == ComponentType::Float64 {
            distance
        } else {
            f64::from(distance as f32)
        }
    }

    /// Returns the cosine similarity of two rows: exactly 1 for equal vectors, and 0 if either vector is zero.
    fn cosine(&self, a: &[u8], b: &[u8]) -> f64 {
        let ((a, a_squared), (b, b_squared)) = (split_norm(a), split_norm(b));
        let product = a_squared * b_squared;
        // One square root is more accurate. Take two only if `product` overflowed or underflowed.
        let norms = if product.is_normal() {
            product.sqrt()
        } else {
            a_squared.sqrt() * b_squared.sqrt()
        };
        if norms == 0.0 {
            return 0.0;
        }
        ((self.kernels.dot)(a, b) / norms).clamp(-1.0, 1.0)
    }

    fn blob_bytes(&self) -> usize {
        self.dimensions * self.component.bytes()
    }
}

fn split_norm(row: &[u8]) -> (&[u8], f64) {
    let (blob, norm) = row.split_last_chunk().expect("a COSINE row ends with its norm");
    (blob, f64::from_le_bytes(*norm))
}
