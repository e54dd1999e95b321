//! A byte buffer that is referenced by a thin pointer. The buffer's size is encoded in its first few bytes, which are
//! called the "lead".
//!
//! The buffer does not interpret its bytes. A [`ThinFormat`] computes the size from the lead.
//!
//! ```text
//!   ThinBuf (8 bytes)            heap, aligned to 4
//!   +-----------------+         +--------------+---------------------------+
//!   | address + TAG   | ----->  | lead: LEAD   | body: size(lead) - LEAD   |
//!   +-----------------+         +--------------+---------------------------+
//! ```
//!
//! The two low bits of the pointer hold a tag that identifies the format, so one word can hold any of several pointer
//! types (see [`super::tagged`]). Removing the tag costs nothing, because the compiler folds the constant into the
//! offset of every access.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error, realloc};
use std::marker::PhantomData;
use std::ptr::NonNull;
use std::slice;

use super::relocate::Relocator;
use super::size_class;

/// Alignment of every thin allocation, in bytes. With 4, the two low bits of a pointer are free for a tag. The
/// allocator always provides this alignment, so it does not need its slow path for aligned allocations.
const ALIGN: usize = 4;

/// A format that computes a buffer's size from its leading bytes.
///
/// # Safety
///
/// `size` must be a pure function of the `LEAD` bytes in `lead`: the same bytes must always give the same size. `TAG`
/// must be below 4.
pub(super) unsafe trait ThinFormat {
    /// Length of the header in bytes. The header determines the size of the buffer.
    const LEAD: usize;
    /// The tag that is stored in the two low bits of the buffer's pointer.
    const TAG: usize;
    /// Returns the size of the whole buffer in bytes, given its header `lead`. The size includes the header, so it is
    /// at least `LEAD` for every allocated buffer.
    fn size(lead: &[u8]) -> usize;
}

/// An owned byte buffer, represented by one tagged, non-null pointer. Its first `F::LEAD` bytes are a header, called
/// the lead.
///
/// Invariants:
///
/// - `ptr` is the start address of a live allocation plus `F::TAG`.
/// - The allocation was made with `layout(size)`, and its first `size` bytes are initialized.
/// - `size` is `F::size(lead)`, which is at least `F::LEAD`.
/// - Only [`ThinBuf::set_lead`] writes the lead, and it resizes the allocation to match.
#[repr(transparent)]
pub(super) struct ThinBuf<F: ThinFormat> {
    ptr: NonNull<u8>,
    format: PhantomData<F>,
}

// SAFETY: the buffer exclusively owns plain bytes.
unsafe impl<F: ThinFormat> Send for ThinBuf<F> {}
// SAFETY: a shared reference only reads.
unsafe impl<F: ThinFormat> Sync for ThinBuf<F> {}

impl<F: ThinFormat> ThinBuf<F> {
    /// Creates a buffer that starts with the header `lead`. The remaining bytes are zeroed.
    pub(super) fn zeroed(lead: &[u8]) -> Self {
        const { assert!(F::TAG < ALIGN) };
        assert_eq!(lead.len(), F::LEAD);
        let layout = layout::<F>(F::size(lead));
        // SAFETY: `layout` checked that the size is at least LEAD, which is not zero.
        let base = unsafe { alloc_zeroed(layout) };
        let Some(base) = NonNull::new(base) else {
            handle_alloc_error(layout)
        };
        // SAFETY: the allocation holds at least `LEAD` bytes. `lead` is exactly `LEAD` bytes long and does not overlap
        // the new allocation.
        unsafe { base.copy_from_nonoverlapping(NonNull::from(lead).cast(), F::LEAD) };
        // SAFETY: `base + TAG` lies inside the allocation, because `TAG < ALIGN = 4 <= LEAD`.
        let ptr = unsafe { base.byte_add(F::TAG) };
        Self {
            ptr,
            format: PhantomData,
        }
    }

    /// Copies `bytes` into a buffer. Returns `None` if the size declared in the leading bytes differs from
    /// `bytes.len()`.
    pub(super) fn copy_of(bytes: &[u8]) -> Option<Self> {
        let lead = bytes.get(..F::LEAD)?;
        if F::size(lead) != bytes.len() {
            return None;
        }
        let mut buf = Self::zeroed(lead);
        buf.body_mut().copy_from_slice(&bytes[F::LEAD..]);
        Some(buf)
    }

    /// Returns the start of the allocation.
    fn base(&self) -> NonNull<u8> {
        // SAFETY: by the type's invariant, `ptr` is the allocation's start plus `TAG`. Subtracting `TAG` therefore
        // stays inside the allocation.
        unsafe { self.ptr.byte_sub(F::TAG) }
    }

    /// Returns the size of the allocation in bytes.
    pub(super) fn size(&self) -> usize {
        // SAFETY: the first LEAD bytes exist and are initialized (invariant), and cannot be written while `self` is
        // borrowed.
        F::size(unsafe { slice::from_raw_parts(self.base().as_ptr(), F::LEAD) })
    }

    /// Returns all bytes, including the header.
    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: the allocation has `size()` initialized bytes (invariant), which cannot be written while `self` is
        // borrowed.
        unsafe { slice::from_raw_parts(self.base().as_ptr(), self.size()) }
    }

    /// Returns the bytes after the header (the lead) as a mutable slice.
    pub(super) fn body_mut(&mut self) -> &mut [u8] {
        let len = self.size() - F::LEAD;
        // SAFETY: by the type's invariant, the allocation has `LEAD + len` initialized bytes. `&mut self` makes the
        // borrow exclusive. The slice excludes the header, so the caller cannot change the stored size.
        unsafe { slice::from_raw_parts_mut(self.base().as_ptr().add(F::LEAD), len) }
    }

    /// Replaces the header with `lead` and resizes the buffer to the size that the new header specifies. The body is
    /// padded with zeros or truncated as needed.
    pub(super) fn set_lead(&mut self, lead: &[u8]) {
        assert_eq!(lead.len(), F::LEAD);
        let old = self.size();
        let new = F::size(lead);
        let mut base = self.base();
        let (old_layout, new_layout) = (layout::<F>(old), layout::<F>(new));
        if new_layout != old_layout {
            // SAFETY: the allocation was made with `old_layout` (invariant). `layout` checked that the new size is not
            // zero and does not overflow.
            let moved = unsafe { realloc(base.as_ptr(), old_layout, new_layout.size()) };
            base = NonNull::new(moved).unwrap_or_else(|| handle_alloc_error(new_layout));
        }
        if new > old {
            // SAFETY: bytes old..new lie inside the allocation.
            unsafe { base.add(old).write_bytes(0, new - old) };
        }
        // SAFETY: the allocation holds at least `LEAD` bytes. `lead` cannot overlap the allocation, because `self` is
        // borrowed mutably.
        unsafe { base.copy_from_nonoverlapping(NonNull::from(lead).cast(), F::LEAD) };
        // SAFETY: `base + TAG` lies inside the allocation, because `TAG < ALIGN = 4 <= LEAD`.
        self.ptr = unsafe { base.byte_add(F::TAG) };
    }

    /// Lets the relocator move the allocation to reduce fragmentation.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator) {
        // SAFETY: the buffer owns an allocation with this layout (invariant), and `TAG` is an offset inside it.
        self.ptr = unsafe {
            relocator
                .raw(self.base(), layout::<F>(self.size()))
                .byte_add(F::TAG)
        };
    }
}

impl<F: ThinFormat> Drop for ThinBuf<F> {
    fn drop(&mut self) {
        let layout = layout::<F>(self.size());
        // SAFETY: the allocation was made with exactly this layout (invariant) and is not used again.
        unsafe { dealloc(self.base().as_ptr(), layout) };
    }
}

impl<F: ThinFormat> Clone for ThinBuf<F> {
    fn clone(&self) -> Self {
        let bytes = self.bytes();
        let mut copy = Self::zeroed(&bytes[..F::LEAD]);
        copy.body_mut().copy_from_slice(&bytes[F::LEAD..]);
        copy
    }
}

/// Returns the layout for a buffer of `size` bytes. The size is rounded up to the allocator's size class, so a small
/// resize usually needs no reallocation.
fn layout<F: ThinFormat>(size: usize) -> Layout {
    const { assert!(F::LEAD >= ALIGN) };
    assert!(size >= F::LEAD, "a thin buffer holds at least its lead");
    Layout::from_size_align(size_class::round_up(size), ALIGN)
        .expect("a thin buffer is smaller than the address space")
}
