//! Dot products and Euclidean distances of vectors that are not quantized, for each type of component.

use std::ops::{Add, Mul, Sub};

use multiversion::multiversion;

use super::LANES;

/// The kernels for one type of component. Each takes two little-endian vectors of equal length.
#[derive(Clone, Copy, Debug)]
pub struct ComponentKernels {
    /// Returns the dot product.
    pub dot: fn(&[u8], &[u8]) -> f64,
    /// Returns the squared Euclidean distance.
    pub squared_distance: fn(&[u8], &[u8]) -> f64,
}

/// Builds the kernels from a function that sums terms and a function that decodes one component.
macro_rules! kernels {
    ($sum:ident, $decode:expr) => {{
        #[multiversion(targets("x86_64+avx2"))]
        fn dot(a: &[u8], b: &[u8]) -> f64 {
            $sum(a, b, $decode, Mul::mul)
        }
        #[multiversion(targets("x86_64+avx2"))]
        fn squared_distance(a: &[u8], b: &[u8]) -> f64 {
            $sum(a, b, $decode, squared_difference)
        }
        ComponentKernels {
            dot,
            squared_distance,
        }
    }};
}

impl ComponentKernels {
    /// For `f64`.
    pub const FLOAT64: Self = kernels!(sum_floats, f64::from_le_bytes);
    /// For `f32`. The sums have the precision of `f32`.
    pub const FLOAT32: Self = kernels!(sum_floats, f32::from_le_bytes);
    /// For IEEE 754 half-precision floats. The sums have the precision of `f32`.
    pub const FLOAT16: Self = kernels!(sum_floats, decode_float16);
    /// For bfloat16, which is the upper half of an `f32`. The sums have the precision of `f32`.
    pub const BFLOAT16: Self = kernels!(sum_floats, decode_bfloat16);
    /// For `i8`. The sums are exact.
    pub const INT8: Self = kernels!(sum_integers, |byte| i32::from(byte as i8));
    /// For `u8`. The sums are exact.
    pub const UINT8: Self = kernels!(sum_integers, i32::from);
}

#[inline(always)]
fn sum_floats<const BYTES: usize, T: Copy + Default + Add<Output = T> + Into<f64>>(
    a: &[u8],
    b: &[u8],
    decode: impl Fn([u8; BYTES]) -> T,
    term: impl Fn(T, T) -> T,
) -> f64 {
    let (a, a_tail) = a.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let (b, b_tail) = b.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let mut sums = [T::default(); LANES];
    for (a, b) in a.iter().zip(b) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term(decode(a[lane]), decode(b[lane]));
        }
    }
    let tail = a_tail.iter().zip(b_tail);
    tail.fold(add_lanes(&sums), |sum, (&a, &b)| sum + term(decode(a), decode(b)))
        .into()
}

/// Sums the lanes pairwise. Not inlined, because inlining makes the compiler use narrower SIMD registers for the
/// caller's loop.
#[inline(never)]
fn add_lanes<T: Copy + Add<Output = T>>(sums: &[T; LANES]) -> T {
    let eight: [T; 8] = std::array::from_fn(|lane| sums[lane] + sums[lane + 8]);
    let four: [T; 4] = std::array::from_fn(|lane| eight[lane] + eight[lane + 4]);
    (four[0] + four[2]) + (four[1] + four[3])
}

#[inline(always)]
fn sum_integers(a: &[u8], b: &[u8], decode: impl Fn(u8) -> i32, term: impl Fn(i32, i32) -> i32) -> f64 {
    /// Maximum number of terms per partial sum, chosen so that the sum cannot overflow an `i32`.
    const BLOCK: usize = 1 << 15;
    let mut sum = 0.0;
    for (a, b) in a.chunks(BLOCK).zip(b.chunks(BLOCK)) {
        let terms = a.iter().zip(b).map(|(&a, &b)| term(decode(a), decode(b)));
        sum += f64::from(terms.fold(0, i32::wrapping_add));
    }
    sum
}

#[inline(always)]
fn squared_difference<T: Copy + Sub<Output = T> + Mul<Output = T>>(a: T, b: T) -> T {
    (a - b) * (a - b)
}

/// Converts a half-precision float to `f32`, using only operations that the compiler can vectorize.
#[inline(always)]
fn decode_float16(bytes: [u8; 2]) -> f32 {
    const EXPONENT_MASK: u32 = 0x7c00;
    const EXPONENT_BIAS_DIFFERENCE: u32 = 127 - 15;
    const SMALLEST_SUBNORMAL: f32 = 1.0 / (1 << 24) as f32;
    let bits = u32::from(u16::from_le_bytes(bytes));
    let (sign, magnitude) = (bits & 0x8000, bits & 0x7fff);
    let widened = match bits & EXPONENT_MASK {
        0 => (magnitude as f32 * SMALLEST_SUBNORMAL).to_bits(),
        EXPONENT_MASK => (magnitude << 13) | f32::INFINITY.to_bits(),
        _ => (magnitude << 13) + (EXPONENT_BIAS_DIFFERENCE << 23),
    };
    f32::from_bits((sign << 16) | widened)
}

#[inline(always)]
fn decode_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_sums_do_not_overflow() {
        let (zeros, ones) = (vec![0; 100_000], vec![255; 100_000]);
        assert_eq!((ComponentKernels::UINT8.dot)(&ones, &ones), 65_025e5);
        assert_eq!(
            (ComponentKernels::UINT8.squared_distance)(&zeros, &ones),
            65_025e5
        );
    }
}
