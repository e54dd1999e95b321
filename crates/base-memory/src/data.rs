//! The count of data, which `maxmemory` limits: keys, values, indexes and function libraries.
//!
//! Only a [`DataBytes`] adds to the count. Memory whose owner has none cannot evict a key.

use std::cell::Cell;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::{Acquire, Release};

use crate::counter::{Padded, StripedCounter};

/// A thread adds its growth to the shared counter once it has reached this many bytes.
pub const GROWTH_STEP_BYTES: i64 = 32 << 10;

static TOTAL: StripedCounter = StripedCounter::new();
/// The growth that all threads have reported, in bytes.
static GROWTH: Padded = Padded(AtomicI64::new(0));

thread_local! {
    /// The bytes that this thread has added, minus those that it has removed.
    static ADDED: Cell<i64> = const { Cell::new(0) };
    /// The lowest value of `ADDED` since this thread last reported growth.
    static LOW_WATER: Cell<i64> = const { Cell::new(0) };
/// The number of this thread's [`Provisional`] guards, and the change that they hold back.
static GUARDS: Cell<u32> = const { Cell::new(0) };
static HELD_BACK: Cell<i64> = const { Cell::new(0) };
}

/// Bytes that count as data until this value is dropped, on whichever thread.
#[derive(Debug, Default)]
pub struct DataBytes(i64);

impl DataBytes {
    /// Counts `bytes`.
    pub fn new(bytes: usize) -> Self {
        let mut counted = Self::default();
        counted.set(bytes);
        counted
    }

    /// Returns the counted bytes.
    pub fn get(&self) -> usize {
        self.0.max(0) as usize
    }

    /// Changes the counted bytes to `bytes`.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        self.change(self.0 as usize, bytes);
    }

    /// Records that one part of the data has changed its size from `before` to `after` bytes.
    #[inline]
    pub fn change(&mut self, before: usize, after: usize) {
        if before != after {
            let bytes = after.wrapping_sub(before) as i64;
            self.0 += bytes;
            add(bytes);
        }
    }
}

impl Drop for DataBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// While this guard exists, other threads do not see how this thread changes the count. Data that is loaded for one
/// command, or whose changes may be undone, therefore evicts nothing. The guard must stay on its thread.
#[derive(Debug)]
pub struct Provisional(());

impl Provisional {
    /// Begins to hold back changes. Guards may nest.
    #[inline]
    pub fn begin() -> Self {
        GUARDS.set(GUARDS.get() + 1);
        Self(())
    }
}

impl Drop for Provisional {
    #[inline]
    fn drop(&mut self) {
        GUARDS.set(GUARDS.get() - 1);
        if HELD_BACK.get() != 0 {
            add(HELD_BACK.take());
        }
    }
}

#[inline(never)]
fn add(bytes: i64) {
    if GUARDS.get() > 0 {
        return HELD_BACK.set(HELD_BACK.get() + bytes);
    }
    TOTAL.add(bytes);
    let added = ADDED.get() + bytes;
    ADDED.set(added);
    let grown = added - LOW_WATER.get();
    if !(0..GROWTH_STEP_BYTES).contains(&grown) {
        LOW_WATER.set(added);
        if grown > 0 {
            // A thread that sees the growth must also see the total.
            GROWTH.0.fetch_add(grown, Release);
        }
    }
}

/// Returns the bytes of data in the process. It reads one cache line for each thread.
pub fn total() -> u64 {
    TOTAL.sum().saturating_add_signed(HELD_BACK.get())
}

/// Returns a counter of bytes that is cheap to read, and rises whenever [`total`] does. Between two calls, the total has
/// grown by at most the counter's difference, plus less than [`GROWTH_STEP_BYTES`] for each other thread.
#[inline]
pub fn growth() -> i64 {
    GROWTH.0.load(Acquire) + ADDED.get() - LOW_WATER.get() + HELD_BACK.get()
}

/// Returns the bytes that this thread has added to [`total`], minus those that it has removed. Leaves out
/// provisional changes.
#[inline]
pub fn by_thread() -> i64 {
    ADDED.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_count_until_any_thread_drops_them() {
        let (mut first, second) = (DataBytes::new(100_000), DataBytes::new(30));
        first.change(1000, 400);
        assert_eq!((total(), growth() >= 100_000), (99_430, true));
        std::thread::spawn(|| drop(first)).join().unwrap();
        assert_eq!((total(), second.get()), (30, 30));

        let seen_by_others = || std::thread::spawn(total).join().unwrap();
        let guard = Provisional::begin();
        let _third = DataBytes::new(5);
        assert_eq!((total(), seen_by_others()), (35, 30));
        drop(guard);
        assert_eq!(seen_by_others(), 35);
    }
}
