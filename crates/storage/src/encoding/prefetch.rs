//! CPU cache prefetching. A prefetch is only a hint: it reads nothing and cannot fault.

#![allow(unsafe_code)]

/// Selects which step of an element lookup is prefetched. Prefetch `Slot` first, because the slot is needed to locate
/// the element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrefetchStage {
    /// The table slot for the element's hash.
    Slot,
    /// The element that the slot points to.
    Element,
}

/// Prefetches the cache line containing `address` into the L1 cache. The address need not be valid.
#[inline(always)]
pub(crate) fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: the instruction is only a hint. It is not a memory access in Rust's memory model, and it cannot fault.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: PRFM is only a hint. It changes no register or memory, and it cannot fault.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}
