//! Normalizes and quantizes vectors, and measures their cosine distance.
//!
//! The order of the floating-point operations matters: it reproduces the bytes that Redis 8.8 reports for VEMB RAW.

use std::borrow::Cow;

use crate::kernels;

/// The largest magnitude of an 8-bit component.
const INT8_MAX: f32 = 127.0;

/// The representation of a vector's components.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Quantization {
    /// Little-endian 32-bit floats.
    Float32,
    /// Signed bytes, scaled so that the largest magnitude is 127.
    #[default]
    Int8,
    /// One bit per component, set if it is positive. The vector is padded to a multiple of 64 bits.
    Binary,
}

/// The format of a vector. Two vectors can be compared only if they have the same format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VectorFormat {
    /// The number of components.
    pub dimensions: usize,
    /// The representation of each component.
    pub quantization: Quantization,
}

/// A vector that has been scaled to length 1 and then quantized.
#[derive(Clone, Debug)]
pub struct EncodedVector<'a> {
    /// The quantized components.
    pub bytes: Cow<'a, [u8]>,
    /// The Euclidean length of the original vector, or 1 for a zero vector.
    pub norm: f32,
    /// For [`Quantization::Int8`], the component value that the byte 127 represents. For other formats, this is 0.
    pub range: f32,
}

impl VectorFormat {
    /// Returns the length of [`EncodedVector::bytes`].
    pub fn encoded_len(self) -> usize {
        match self.quantization {
            Quantization::Float32 => self.dimensions * 4,
            Quantization::Int8 => self.dimensions,
            Quantization::Binary => self.dimensions.div_ceil(64) * 8,
        }
    }

    /// Normalizes and quantizes a vector.
    ///
    /// # Panics
    /// Panics if the number of components is wrong.
    pub fn encode(self, components: &[f32]) -> EncodedVector<'static> {
        assert_eq!(components.len(), self.dimensions);
        let norm = norm(components);
        let unit = components.iter().map(|x| x / norm);
        let mut range = 0.0;
        let bytes = match self.quantization {
            Quantization::Float32 => unit.flat_map(f32::to_le_bytes).collect(),
            Quantization::Int8 => {
                range = unit.clone().map(f32::abs).fold(0.0, f32::max);
                unit.map(|x| (x * (INT8_MAX / range)).round() as i8 as u8)
                    .collect()
            }
            Quantization::Binary => {
                let mut bits = vec![0; self.encoded_len()];
                unit.enumerate()
                    .for_each(|(i, x)| bits[i / 8] |= u8::from(x > 0.0) << (i % 8));
                bits
            }
        };
        EncodedVector {
            bytes: Cow::Owned(bytes),
            norm,
            range,
        }
    }

    /// Reconstructs an approximation of the original vector. With binary quantization, each returned component is 1 or
    /// -1.
    pub fn decode(self, vector: &EncodedVector<'_>) -> Vec<f32> {
        let EncodedVector { bytes, norm, range } = vector;
        match self.quantization {
            Quantization::Float32 => bytes
                .as_chunks()
                .0
                .iter()
                .map(|x| f32::from_le_bytes(*x) * norm)
                .collect(),
            Quantization::Int8 => bytes
                .iter()
                .map(|&x| f32::from(x as i8) * range / INT8_MAX * norm)
                .collect(),
            Quantization::Binary => (0..self.dimensions)
                .map(|i| {
                    if bytes[i / 8] & (1 << (i % 8)) == 0 {
                        -1.0
                    } else {
                        1.0
                    }
                })
                .collect(),
        }
    }

    /// Returns the cosine distance: 0 for the same direction and 2 for opposite directions. An undefined distance is
    /// reported as 1, so the result is never NaN.
    #[inline]
    pub fn distance(self, a: &EncodedVector<'_>, b: &EncodedVector<'_>) -> f32 {
        let distance = match self.quantization {
            Quantization::Float32 => 1.0 - kernels::dot_f32(&a.bytes, &b.bytes),
            Quantization::Int8 => {
                let scale = (a.range / INT8_MAX) * (b.range / INT8_MAX);
                1.0 - kernels::dot_i8(&a.bytes, &b.bytes) as f32 * scale
            }
            Quantization::Binary => {
                kernels::hamming(&a.bytes, &b.bytes) as f32 * 2.0 / self.dimensions as f32
            }
        };
        if distance.is_nan() {
            1.0
        } else {
            distance.clamp(0.0, 2.0)
        }
    }
}

fn norm(components: &[f32]) -> f32 {
    let (groups, tail) = components.as_chunks::<4>();
    let groups = groups
        .iter()
        .map(|group| group.iter().map(|x| x * x).sum::<f32>());
    let squares: f32 = groups.chain(tail.iter().map(|x| x * x)).sum();
    if squares == 0.0 { 1.0 } else { squares.sqrt() }
}
