//! Estimates the heap usage of collections, and prefetches memory into the CPU cache.

use std::collections::{BTreeSet, HashMap};

use roaring::RoaringBitmap;

/// Returns the size of a vector's buffer.
pub(crate) fn vec_bytes<T>(vec: &Vec<T>) -> usize {
    vec.capacity() * size_of::<T>()
}

/// Estimates the size of a B-tree's nodes in bytes. They are a little more than half full on average.
pub(crate) fn tree_bytes<T>(tree: &BTreeSet<T>) -> usize {
    tree.len() * size_of::<T>() * 7 / 4
}

/// Returns the size of a hash table. It has one control byte per entry, and keeps an eighth of the entries free.
pub(crate) fn map_bytes<K, V, S>(map: &HashMap<K, V, S>) -> usize {
    map.capacity() * (size_of::<(K, V)>() + 1) * 8 / 7
}

/// Returns the size of a bitmap's containers. Each is a bit set of 8 KB, or an array with 2 bytes per entry that is
/// about two-thirds full.
pub(crate) fn bitmap_bytes(bitmap: &RoaringBitmap) -> usize {
    const CONTAINER_HEADER_BYTES: usize = 48;
    let counts = bitmap.statistics();
    counts.n_containers as usize * CONTAINER_HEADER_BYTES
        + counts.n_bitset_containers as usize * 8192
        + counts.n_values_array_containers as usize * 3
}

/// Prefetches `values` into the CPU cache by reading them. In this tight loop, the cache misses overlap. The code that
/// later uses the values has unpredictable branches, so it would stall on each miss in turn.
#[inline]
pub(crate) fn preload(values: impl Iterator<Item = u32>) {
    std::hint::black_box(values.fold(0, u32::wrapping_add));
}
