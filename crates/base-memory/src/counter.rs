//! A sum that many threads change without contending for one cache line.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicUsize};

/// Threads beyond this number share rows.
const ROWS: usize = 64;

/// The number of threads that have asked for a row.
static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static ROW: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// A number on a cache line of its own.
#[repr(align(128))]
pub(crate) struct Padded(pub(crate) AtomicI64);

/// A number of bytes. One thread may add what another subtracts. No method allocates.
pub(crate) struct StripedCounter([Padded; ROWS]);

impl StripedCounter {
    pub(crate) const fn new() -> Self {
        Self([const { Padded(AtomicI64::new(0)) }; ROWS])
    }

    #[inline]
    pub(crate) fn add(&self, bytes: i64) {
        let row = self.0.get(ROW.get()).unwrap_or_else(|| &self.0[claim_row()]);
        row.0.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn sum(&self) -> u64 {
        let rows = self.0.iter().take(THREADS.load(Relaxed));
        rows.map(|row| row.0.load(Relaxed)).sum::<i64>().max(0) as u64
    }
}

#[cold]
fn claim_row() -> usize {
    ROW.set(THREADS.fetch_add(1, Relaxed) % ROWS);
    ROW.get()
}
