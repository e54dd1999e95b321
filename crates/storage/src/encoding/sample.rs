//! Single-pass random sampling. Knows nothing about the items it samples.

use rand::{Rng, RngExt};

/// Picks up to `count` items uniformly at random, and returns them in their original order. `len` is the number of
/// items in `all`.
///
/// Uses selection sampling (Knuth, TAOCP 2, algorithm 3.4.2 S). The algorithm never retries, so it needs at most `len`
/// random numbers.
pub fn select<T, R: Rng + ?Sized>(
    all: impl Iterator<Item = T>,
    len: usize,
    count: usize,
    rng: &mut R,
) -> Vec<T> {
    let count = count.min(len);
    let mut chosen = Vec::with_capacity(count);
    for (seen, one) in all.take(len).enumerate() {
        if chosen.len() == count {
            break;
        }
        if rng.random_range(0..len - seen) < count - chosen.len() {
            chosen.push(one);
        }
    }
    chosen
}
