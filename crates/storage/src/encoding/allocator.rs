//! The global allocator: jemalloc with size classes in steps of 8 bytes (ADR 0046).
//!
//! `tikv_jemallocator` assumes that every allocation of 16 bytes or more is aligned to 16. That is not true for the
//! classes of 24, 40 and 56 bytes. This wrapper rounds each size up to a multiple of its alignment, which selects a
//! class with that alignment. It also keeps the total of allocated bytes up to date (ADR 0085).
//!
//! Must not know: what the allocations contain.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};

use holdfast_base_memory::allocated::note_traffic;
use tikv_jemallocator::Jemalloc;

/// The value for `#[global_allocator]`. Never use `Jemalloc` directly.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

// SAFETY: each method passes the caller's arguments to jemalloc, with the size padded in the same way. A padded size
// cannot overflow, because `Layout` and the contract of `realloc` forbid that.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let start = unsafe { Jemalloc.alloc(layout.pad_to_align()) };
        note_traffic(layout.size());
        start
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let start = unsafe { Jemalloc.alloc_zeroed(layout.pad_to_align()) };
        note_traffic(layout.size());
        start
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        unsafe { Jemalloc.dealloc(start, layout.pad_to_align()) };
        note_traffic(layout.size());
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let start = unsafe {
            let new = Layout::from_size_align_unchecked(new_size, layout.align()).pad_to_align();
            Jemalloc.realloc(start, layout.pad_to_align(), new.size())
        };
        note_traffic(new_size.abs_diff(layout.size()));
        start
    }
}

#[cfg(test)]
mod tests {
    use super::super::size_class;
    use super::*;

    #[test]
    fn every_size_gets_its_alignment() {
        for (size, align) in (1..200).flat_map(|size| [8, 16, 32, 64].map(|align| (size, align))) {
            let layout = |size| Layout::from_size_align(size, align).unwrap();
            // SAFETY: no size is 0, and each block is resized and freed once, with its current layout.
            unsafe {
                let blocks = [(); 8].map(|()| Allocator.alloc(layout(size)));
                let grown = blocks.map(|start| Allocator.realloc(start, layout(size), size + 8));
                assert!(blocks.iter().chain(&grown).all(|start| start.addr() % align == 0));
                grown
                    .iter()
                    .for_each(|start| Allocator.dealloc(*start, layout(size + 8)));
            }
        }
    }

    #[test]
    fn jemalloc_has_the_size_classes_that_the_encodings_expect() {
        for size in 1..=size_class::MAX_SLAB_CLASS_BYTES {
            // SAFETY: the size is not 0. The function allocates nothing.
            assert_eq!(
                unsafe { tikv_jemalloc_sys::nallocx(size, 0) },
                size_class::round_up(size)
            );
        }
    }
}
