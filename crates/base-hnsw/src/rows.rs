//! A growable table whose clones share memory.

use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

/// A table of rows of equal width, stored in chunks. A clone copies one pointer per chunk. A shared chunk is copied
/// before it is modified.
///
/// Indexing returns the first item of a row, which is convenient for a width of 1. All methods panic if a row does not
/// exist.
#[derive(Clone, Debug)]
pub struct SharedRows<T> {
    chunks: Vec<Arc<Vec<T>>>,
    width: usize,
    rows_per_chunk: u32,
    len: u32,
}

impl<T: Clone> SharedRows<T> {
    /// Creates a table with `width` items per row. Rows are allocated in chunks of at most `chunk_bytes`. If a row is
    /// larger than that, each chunk holds one row.
    pub fn new(width: usize, chunk_bytes: usize) -> Self {
        let rows_per_chunk = (chunk_bytes / (width * size_of::<T>())).max(1) as u32;
        Self {
            chunks: Vec::new(),
            width,
            rows_per_chunk,
            len: 0,
        }
    }

    /// Returns the number of rows.
    pub fn len(&self) -> u32 {
        self.len
    }

    /// Returns `true` if there are no rows.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Borrows a row.
    #[inline]
    pub fn row(&self, row: u32) -> &[T] {
        let (chunk, items) = self.locate(row);
        &self.chunks[chunk][items]
    }

    /// Copies the chunks that this table shares with a clone.
    pub fn unshare(&mut self) {
        self.chunks.iter_mut().for_each(|chunk| _ = Arc::make_mut(chunk));
    }

    /// Appends a row.
    ///
    /// # Panics
    /// Panics if the row has the wrong width.
    pub fn push(&mut self, row: impl IntoIterator<Item = T>) {
        let (chunk, items) = self.locate(self.len);
        if chunk == self.chunks.len() {
            self.chunks.push(Arc::default());
        }
        let chunk = Arc::make_mut(&mut self.chunks[chunk]);
        if chunk.capacity() < items.end {
            let remaining = self.rows_per_chunk as usize * self.width - items.start;
            chunk.reserve_exact(items.start.clamp(self.width, remaining));
        }
        chunk.extend(row);
        assert_eq!(chunk.len(), items.end, "the row has the wrong width");
        self.len += 1;
    }

    /// Removes a row and moves the last row into its place.
    pub fn swap_remove(&mut self, row: u32) {
        assert!(row < self.len, "the row does not exist");
        self.len -= 1;
        let (chunk, items) = self.locate(self.len);
        let mut last = Arc::make_mut(&mut self.chunks[chunk]).split_off(items.start);
        if items.start == 0 {
            self.chunks.pop();
        }
        if row < self.len {
            self.row_mut(row).swap_with_slice(&mut last);
        }
    }

    /// Exchanges two rows.
    pub fn swap(&mut self, a: u32, b: u32) {
        let mut items = self.row(a).to_vec();
        self.row_mut(b).swap_with_slice(&mut items);
        self.row_mut(a).swap_with_slice(&mut items);
    }

    fn row_mut(&mut self, row: u32) -> &mut [T] {
        let (chunk, items) = self.locate(row);
        &mut Arc::make_mut(&mut self.chunks[chunk])[items]
    }

    #[inline]
    fn locate(&self, row: u32) -> (usize, Range<usize>) {
        let start = (row % self.rows_per_chunk) as usize * self.width;
        ((row / self.rows_per_chunk) as usize, start..start + self.width)
    }
}

impl SharedRows<u8> {
    /// Prefetches the start of each row in `rows` into the CPU cache. The loads are independent, so their cache misses
    /// overlap. They are ordinary reads, because a prefetch instruction needs `unsafe`.
    pub fn prefetch(&self, rows: &[u32]) {
        const CACHE_LINE_BYTES: usize = 64;
        /// Maximum number of bytes to prefetch per row. The hardware prefetcher loads the rest of a longer row.
        const PREFETCH_BYTES: usize = 512;
        const BATCH: usize = 32;
        let mut bits = 0;
        for batch in rows.chunks(BATCH) {
            let mut slices: [&[u8]; BATCH] = [&[]; BATCH];
            for (slice, &row) in slices.iter_mut().zip(batch) {
                *slice = self.row(row);
            }
            // The inner loop runs over the rows, so that their page table lookups overlap too.
            for offset in (0..self.width.min(PREFETCH_BYTES)).step_by(CACHE_LINE_BYTES) {
                bits = slices[..batch.len()]
                    .iter()
                    .fold(bits, |bits, row| bits | row[offset]);
            }
        }
        std::hint::black_box(bits);
    }
}

impl<T: Clone> Index<u32> for SharedRows<T> {
    type Output = T;

    #[inline]
    fn index(&self, row: u32) -> &T {
        &self.row(row)[0]
    }
}

impl<T: Clone> IndexMut<u32> for SharedRows<T> {
    fn index_mut(&mut self, row: u32) -> &mut T {
        &mut self.row_mut(row)[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_copies_only_the_chunks_that_it_changes() {
        let mut rows = SharedRows::new(2, 20);
        (0..100u8).for_each(|n| rows.push([n, n]));
        let copy = rows.clone();
        rows.swap_remove(15);
        assert_eq!(rows.row(15), [99, 99]);
        assert!((0..100u8).all(|n| copy.row(n.into()) == [n, n]));
        assert_eq!(
            copy.chunks
                .iter()
                .filter(|chunk| Arc::strong_count(chunk) == 1)
                .count(),
            2
        );
    }
}
