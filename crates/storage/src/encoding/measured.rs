//! Keeps the total size of a value's parts up to date, so that the value knows its size in constant time (ADR 0085).

use std::ops::{Deref, DerefMut};

/// A part of a value, such as a node or a chunk.
pub trait Part {
    /// Returns the heap usage in bytes. It must be the same for a clone, so it cannot depend on spare capacity.
    fn memory_usage(&self) -> usize;
}

/// Mutable access to a part. When this guard is dropped, the total has changed by as much as the part.
#[derive(Debug)]
pub struct Measured<'a, T: Part> {
    part: &'a mut T,
    total_bytes: &'a mut usize,
}

impl<'a, T: Part> Measured<'a, T> {
    /// Creates the guard. `total_bytes` must include the part.
    #[inline]
    pub fn new(part: &'a mut T, total_bytes: &'a mut usize) -> Self {
        *total_bytes -= part.memory_usage();
        Self { part, total_bytes }
    }
}

impl<T: Part> Deref for Measured<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.part
    }
}

impl<T: Part> DerefMut for Measured<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.part
    }
}

impl<T: Part> Drop for Measured<'_, T> {
    #[inline]
    fn drop(&mut self) {
        *self.total_bytes += self.part.memory_usage();
    }
}
