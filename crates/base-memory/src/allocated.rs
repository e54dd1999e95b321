//! The bytes that the process has allocated, from jemalloc's counters of each thread.
//!
//! The global allocator calls [`note_traffic`], so the total is never more than [`STEP_BYTES`] per thread behind. Nothing
//! here may allocate.

use std::cell::Cell;

use tikv_jemalloc_ctl::thread::{self, ThreadLocal};

use crate::counter::StripedCounter;
use crate::{pages, request};

/// A thread publishes its counters each time it has allocated or freed this many bytes.
pub const STEP_BYTES: usize = 64 << 10;

static TOTAL: StripedCounter = StripedCounter::new();

thread_local! {
    /// The bytes that this thread may still allocate or free before it publishes.
    static UNTIL_STEP: Cell<usize> = const { Cell::new(0) };
    static PUBLISHED: Cell<i64> = const { Cell::new(0) };
    /// jemalloc's counters of allocated and of freed bytes.
    static COUNTERS: Cell<Option<[ThreadLocal<u64>; 2]>> = const { Cell::new(None) };
    static AT_EXIT: PublishOnDrop = const { PublishOnDrop };
}

struct PublishOnDrop;

impl Drop for PublishOnDrop {
    fn drop(&mut self) {
        publish();
    }
}

/// Records that this thread has just allocated or freed `bytes`. Only the global allocator calls this.
#[inline(always)]
pub fn note_traffic(bytes: usize) {
    match UNTIL_STEP.get().checked_sub(bytes) {
        Some(left) => UNTIL_STEP.set(left),
        None => step(bytes),
    }
}

#[cold]
#[inline(never)]
fn step(bytes: usize) {
    UNTIL_STEP.set(STEP_BYTES);
    add_to_total();
    request::note_step();
    pages::note_traffic(STEP_BYTES + bytes);
}

/// Adds what this thread has allocated and freed so far to [`total`], and returns the room that its requests have claimed. A
/// thread does so after each batch of requests, and before it sleeps.
#[inline]
pub fn publish() {
    add_to_total();
    request::release_claim();
}

#[inline]
fn add_to_total() {
    let bytes = by_thread();
    let change = bytes - PUBLISHED.replace(bytes);
    if change != 0 {
        TOTAL.add(change);
    }
}

/// Makes this thread call [`publish`] when it exits, so that small errors do not add up over many threads.
pub fn publish_at_exit() {
    AT_EXIT.with(|_| ());
}

/// Returns the bytes that this thread has allocated minus those that it has freed. The difference between two calls is
/// the exact memory growth of the code that ran between them.
#[inline]
pub fn by_thread() -> i64 {
    let counters = COUNTERS.get().or_else(find_counters);
    counters.map_or(0, |[allocated, freed]| {
        allocated.get().wrapping_sub(freed.get()) as i64
    })
}

#[cold]
fn find_counters() -> Option<[ThreadLocal<u64>; 2]> {
    COUNTERS.set(Some([
        thread::allocatedp::read().ok()?,
        thread::deallocatedp::read().ok()?,
    ]));
    COUNTERS.get()
}

/// Returns the bytes that all threads together have allocated.
pub fn total() -> u64 {
    add_to_total();
    TOTAL.sum()
}
