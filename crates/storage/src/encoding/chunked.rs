//! A vector that grows and shrinks one chunk at a time, so that a push never moves all elements.
//!
//! Only the list of chunks is ever reallocated as a whole. That list takes 24 bytes per [`CHUNK`] elements, so with 100
//! million members a reallocation copies about 2 MB.
//!
//! Must not know: what the elements are.

use std::ops::{Index, IndexMut};

use super::relocate::{Defragment, Relocator};

/// Number of elements per chunk. It is a power of two, so that indexing needs only a shift and a mask. It must also be
/// small enough that a chunk of 64-byte elements is still allocated from a slab (see `size_class`).
pub(crate) const CHUNK: usize = 128;

/// A growable array in chunks of [`CHUNK`] elements. The first chunk grows by doubling, so small arrays stay small.
///
/// ```text
/// chunks: [ *0 | *1 | *2 ]
///            |    |    +-> [ 256 .. len        ]   the last may be partly filled
///            |    +------> [ 128 .. 255        ]   the others are full
///            +-----------> [ 0   .. 127        ]
/// ```
#[derive(Debug)]
pub(crate) struct Chunked<T> {
    chunks: Vec<Vec<T>>,
}

impl<T> Chunked<T> {
    /// Creates an empty array without allocating.
    pub(crate) fn new() -> Self {
        Self { chunks: Vec::new() }
    }

    /// Returns the number of elements.
    pub(crate) fn len(&self) -> usize {
        match self.chunks.last() {
            Some(last) => (self.chunks.len() - 1) * CHUNK + last.len(),
            None => 0,
        }
    }

    /// Appends `value`. If this needs a reallocation, at most [`CHUNK`] existing elements are copied.
    pub(crate) fn push(&mut self, value: T) {
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(value),
            Some(_) => {
                let mut chunk = Vec::with_capacity(CHUNK);
                chunk.push(value);
                self.chunks.push(chunk);
            }
            None => self.chunks.push(vec![value]),
        }
    }

    /// Removes and returns the last element. Frees the last chunk if it is now empty.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let last = self.chunks.last_mut()?;
        let value = last.pop();
        if last.is_empty() {
            self.chunks.pop();
        }
        value
    }

    /// Returns the number of heap allocations.
    pub(crate) fn allocations(&self) -> usize {
        self.chunks.len() + usize::from(!self.chunks.is_empty())
    }

    /// Returns the heap usage in bytes, excluding memory owned by the elements.
    pub(crate) fn heap_bytes(&self) -> usize {
        let first = self.chunks.first().map_or(0, Vec::capacity);
        let others = self.chunks.len().saturating_sub(1) * CHUNK;
        (first + others) * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }
}

impl<T> Defragment for Chunked<T> {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        if step == 0 {
            relocator.vec(&mut self.chunks);
        }
        if let Some(chunk) = self.chunks.get_mut(step) {
            relocator.vec(chunk);
        }
        step + 1 < self.chunks.len()
    }
}

impl<T: Clone> Clone for Chunked<T> {
    /// Clones the array. `Vec::clone` drops spare capacity, so this restores a capacity of [`CHUNK`] for every chunk
    /// except the first.
    fn clone(&self) -> Self {
        let mut chunks = self.chunks.clone();
        chunks
            .iter_mut()
            .skip(1)
            .for_each(|chunk| chunk.reserve_exact(CHUNK - chunk.len()));
        Self { chunks }
    }
}

impl<T> Index<usize> for Chunked<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: usize) -> &T {
        &self.chunks[index / CHUNK][index % CHUNK]
    }
}

impl<T> IndexMut<usize> for Chunked<T> {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut T {
        &mut self.chunks[index / CHUNK][index % CHUNK]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grows_and_shrinks_across_chunks() {
        let mut array = Chunked::new();
        for value in 0..3 * CHUNK + 1 {
            assert_eq!(array.len(), value);
            array.push(value);
        }
        assert!((0..array.len()).all(|index| array[index] == index));
        assert_eq!(array.allocations(), 5);
        while let Some(value) = array.pop() {
            assert_eq!(array.len(), value);
        }
        assert_eq!((array.len(), array.allocations()), (0, 0));
    }
}
