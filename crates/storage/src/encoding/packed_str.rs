//! An owned byte string whose address and length share one word. Its allocation holds only the bytes, so a string that
//! fills a size class exactly wastes nothing.
//!
//! Must not know: entries, keys.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use super::relocate::Relocator;
use super::size_class;

/// Number of bits in an address (ADR 0046).
const ADDRESS_BITS: u32 = 48;

/// A string of 1 to 65,535 bytes. The length is in the upper 16 bits, and the address in the others.
///
/// Invariant: the address is that of a live allocation with `layout(len)`, whose first `len` bytes are initialized.
pub(super) struct PackedStr(u64);

impl PackedStr {
    /// Copies `bytes`.
    ///
    /// # Panics
    /// Panics if `bytes` is empty or longer than 65,535 bytes.
    pub(super) fn new(bytes: &[u8]) -> Self {
        assert!((1..=usize::from(u16::MAX)).contains(&bytes.len()));
        // SAFETY: the size is not 0.
        let text = Self::pack(unsafe { alloc(layout(bytes.len())) }, bytes.len());
        // SAFETY: the new allocation has room for the bytes, and cannot overlap them.
        unsafe { text.start().copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
        text
    }

    #[inline]
    pub(super) fn as_slice(&self) -> &[u8] {
        // SAFETY: see the invariant.
        unsafe { std::slice::from_raw_parts(self.start(), self.len()) }
    }

    #[inline]
    pub(super) fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: see the invariant. `&mut self` makes the borrow exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.start(), self.len()) }
    }

    /// Returns the size of the allocation in bytes.
    pub(super) fn allocation_size(&self) -> usize {
        layout(self.len()).size()
    }

    /// Lets the relocator move the bytes to reduce fragmentation.
    pub(super) fn relocate(&mut self, relocator: &mut Relocator) {
        // SAFETY: this value is the only owner of an allocation with this layout, and keeps only the new address.
        let start = unsafe { relocator.raw(NonNull::new_unchecked(self.start()), layout(self.len())) };
        std::mem::forget(std::mem::replace(self, Self::pack(start.as_ptr(), self.len())));
    }

    /// Aborts the process if the address is null or too long, as `Entry` does.
    fn pack(start: *mut u8, len: usize) -> Self {
        let address = start.expose_provenance() as u64;
        if start.is_null() || address >> ADDRESS_BITS != 0 {
            handle_alloc_error(layout(len));
        }
        Self((len as u64) << ADDRESS_BITS | address)
    }

    #[inline]
    fn start(&self) -> *mut u8 {
        std::ptr::with_exposed_provenance_mut((self.0 & ((1 << ADDRESS_BITS) - 1)) as usize)
    }

    #[inline]
    fn len(&self) -> usize {
        (self.0 >> ADDRESS_BITS) as usize
    }
}

impl Drop for PackedStr {
    fn drop(&mut self) {
        // SAFETY: see the invariant.
        unsafe { dealloc(self.start(), layout(self.len())) };
    }
}

#[inline]
fn layout(len: usize) -> Layout {
    Layout::array::<u8>(size_class::round_up(len)).expect("the length has 16 bits")
}
