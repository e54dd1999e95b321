//! The allocator's size classes. Up to 64 bytes, they are multiples of 8. Above that, there are four classes for each
//! power of two. `.cargo/config.toml` configures jemalloc accordingly.

/// The largest class that jemalloc packs into slabs, in bytes. A larger allocation starts at a random offset in its
/// first page, so it occupies an extra 4 KiB of resident memory.
pub(crate) const MAX_SLAB_CLASS_BYTES: usize = 14 << 10;

/// Returns the smallest class that holds `size` bytes.
#[inline]
pub fn round_up(size: usize) -> usize {
    round_down(size + spacing(size) - 1)
}

/// Rounds `size` down to a size class. Returns 0 if `size` is below the smallest class.
#[inline]
pub(super) fn round_down(size: usize) -> usize {
    size & !(spacing(size) - 1)
}

#[inline]
fn spacing(size: usize) -> usize {
    1 << ((size | 32).ilog2() - 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_round_to_the_neighboring_classes() {
        for pair in [
            0, 8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384, 448, 512, 640,
        ]
        .windows(2)
        {
            for size in pair[0]..pair[1] {
                assert_eq!((round_down(size), round_up(size + 1)), (pair[0], pair[1]));
            }
        }
    }
}
