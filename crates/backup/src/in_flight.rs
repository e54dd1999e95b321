//! Keeps the bytes on their way to or from a store from evicting keys (ADR 0030).
//!
//! Must not know: what the bytes are, which thread frees them.

use bytes::Bytes;
use holdfast_base_threads::budget::{MemoryCharge, MemoryPool};

/// Returns `buffer`, which does not count toward `maxmemory` until it is freed. The calling thread must have allocated it.
///
/// Use this for every buffer that is passed to another thread. The thread that frees it then publishes its memory usage
/// automatically. Otherwise the buffer would count as used until that thread happens to publish.
pub fn hold(buffer: Vec<u8>) -> Bytes {
    Bytes::from_owner(MemoryPool::default().hold(buffer))
}

/// Returns a charge for buffers that other code is about to allocate, and that take at most `max_bytes`.
pub fn reserve(max_bytes: u64) -> MemoryCharge {
    let mut charge = MemoryCharge::default();
    charge.set(max_bytes);
    charge
}
