//! The inner loops of distance functions. Each takes two little-endian vectors of equal length.
//!
//! The loops work on blocks of a fixed size, which the compiler turns into SIMD instructions. Each function is compiled
//! twice, and uses AVX2 if the CPU has it. The order of additions is fixed, so the results are identical on every CPU.

mod typed;

use multiversion::multiversion;

pub use typed::ComponentKernels;

/// Number of components in a block.
const LANES: usize = 16;

/// Returns the dot product of two `f32` vectors.
#[multiversion(targets("x86_64+avx2+popcnt"))]
pub fn dot_f32(a: &[u8], b: &[u8]) -> f32 {
    let product = |a: &[u8; 4], b: &[u8; 4]| f32::from_le_bytes(*a) * f32::from_le_bytes(*b);
    let (a, a_tail) = a.as_chunks::<4>().0.as_chunks::<LANES>();
    let (b, b_tail) = b.as_chunks::<4>().0.as_chunks::<LANES>();
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for lane in 0..LANES {
            sums[lane] += product(&a[lane], &b[lane]);
        }
    }
    let tail: f32 = a_tail.iter().zip(b_tail).map(|(a, b)| product(a, b)).sum();
    sums.iter().sum::<f32>() + tail
}

/// Returns the dot product of two `i8` vectors. It cannot overflow with fewer than 131,072 components.
#[multiversion(targets("x86_64+avx2+popcnt"))]
pub fn dot_i8(a: &[u8], b: &[u8]) -> i32 {
    let product = |a: u8, b: u8| i32::from(a as i8) * i32::from(b as i8);
    let ((a, a_tail), (b, b_tail)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut sum = 0i32;
    for (a, b) in a.iter().zip(b) {
        let mut block = 0i32;
        for lane in 0..LANES {
            block = block.wrapping_add(product(a[lane], b[lane]));
        }
        sum = sum.wrapping_add(block);
    }
    a_tail
        .iter()
        .zip(b_tail)
        .map(|(&a, &b)| product(a, b))
        .fold(sum, i32::wrapping_add)
}

/// Counts the bits that differ between two vectors of 64-bit words.
#[multiversion(targets("x86_64+avx2+popcnt"))]
pub fn hamming(a: &[u8], b: &[u8]) -> u32 {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    words
        .map(|(a, b)| (u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b)).count_ones())
        .fold(0, u32::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn dot_products_match_the_definition(pairs: Vec<(i8, i8)>) {
            let expected: i32 = pairs.iter().map(|&(a, b)| i32::from(a) * i32::from(b)).sum();
            let (a, b): (Vec<_>, Vec<_>) = pairs.iter().map(|&(a, b)| (a as u8, b as u8)).unzip();
            assert_eq!(dot_i8(&a, &b), expected);
            let floats = |v: &[u8]| v.iter().flat_map(|&x| f32::from(x as i8).to_le_bytes()).collect::<Vec<_>>();
            assert_eq!(dot_f32(&floats(&a), &floats(&b)), expected as f32);
        }
    }
}
