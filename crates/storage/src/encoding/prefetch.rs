//! CPU cache prefetching. A prefetch is only a hint: it reads nothing and cannot fault.

#![allow(unsafe_code)]

/// The step of an element lookup to prefetch for. The second step depends on the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrefetchStage {
    /// The table slot for the element's hash.
    Slot,
    /// The element that the slot points to.
    Element,
}

/// Fetches the line of an address into the first-level cache. Any address is allowed.
#[inline(always)]
pub(crate) fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: the instruction is a hint; it neither reads nor writes memory in the language's sense, and it cannot fault.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
