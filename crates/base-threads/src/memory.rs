//! Tracks the total memory allocated by all threads.
//!
//! ```text
//! rows   | worker-0 | worker-1 | cron | ... |     one cache line each, so threads never contend
//! rest   net bytes allocated by exited threads and by threads without a row
//! ```
//!
//! Each thread publishes its counters in its own row of a shared table. The thread claims the row on first use and
//! releases it on exit.
//!
//! The total is a sum over all rows. A caller that checks a limit before every write reads [`growth`] instead, and
//! computes the total again only when it may have reached the limit.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tikv_jemalloc_ctl::thread::{self, ThreadLocal};

/// A thread adds its growth to the shared counter once it has reached this many bytes.
pub const GROWTH_STEP_BYTES: i64 = 32 << 10;

const ROWS: usize = 256;

static TABLE: [MemoryRow; ROWS] = [const { MemoryRow::new() }; ROWS];
static FREE_ROWS: Mutex<[bool; ROWS]> = Mutex::new([true; ROWS]);
/// Number of rows of `TABLE` that have been assigned to a thread at least once.
static USED_ROWS: AtomicUsize = AtomicUsize::new(0);
static REST: AtomicI64 = AtomicI64::new(0);
static GROWTH: SharedGrowth = SharedGrowth(AtomicI64::new(0));

/// The growth that all threads have reported, in bytes. It has its own cache line, because every thread reads it.
#[repr(align(128))]
struct SharedGrowth(AtomicI64);

#[repr(align(128))]
struct MemoryRow {
    /// Bytes allocated minus bytes freed by the thread.
    allocated: AtomicI64,
    /// Total size of the input and output buffers of this thread's connections, in bytes.
    client_buffers: AtomicI64,
}

impl MemoryRow {
    const fn new() -> Self {
        Self {
            allocated: AtomicI64::new(0),
            client_buffers: AtomicI64::new(0),
        }
    }
}

/// One thread's memory accounting state.
struct ThreadAccount {
    counters: Option<(ThreadLocal<u64>, ThreadLocal<u64>)>,
    /// The index of this thread's counters in `TABLE`. If the table is full, this is `None` and the thread adds its
    /// bytes to the shared counter [`REST`].
    row: Option<usize>,
    /// Number of bytes that this thread has added to the shared counter [`REST`]. Used only if `row` is `None`.
    added: Cell<i64>,
    client_buffers: Cell<i64>,
    /// The net change of memory charges on this thread, in bytes.
    charged: Cell<i64>,
    /// The lowest number of counted bytes since this thread last reported growth.
    low_water: Cell<i64>,
}

thread_local! {
    static ACCOUNT: ThreadAccount = ThreadAccount::open();
}

impl ThreadAccount {
    fn open() -> Self {
        let mut free = FREE_ROWS.lock();
        let row = free.iter().position(|is_free| *is_free);
        if let Some(row) = row {
            free[row] = false;
            USED_ROWS.fetch_max(row + 1, Ordering::Relaxed);
        }
        Self {
            counters: thread::allocatedp::read()
                .and_then(|allocated| Ok((allocated, thread::deallocatedp::read()?)))
                .ok(),
            row,
            added: Cell::new(0),
            client_buffers: Cell::new(0),
            charged: Cell::new(0),
            low_water: Cell::new(0),
        }
    }

    fn bytes(&self) -> i64 {
        let counters = self.counters.as_ref();
        counters.map_or(0, |(allocated, freed)| {
            allocated.get().wrapping_sub(freed.get()) as i64
        })
    }

    /// Updates this thread's row. Returns the growth that it has not reported yet, in bytes.
    #[inline]
    fn publish(&self) -> i64 {
        let bytes = self.bytes();
        match self.row {
            Some(row) => {
                TABLE[row].allocated.store(bytes, Ordering::Relaxed);
                TABLE[row]
                    .client_buffers
                    .store(self.client_buffers.get(), Ordering::Relaxed);
            }
            None => {
                REST.fetch_add(bytes - self.added.replace(bytes), Ordering::Relaxed);
            }
        }
        let counted = bytes - self.client_buffers.get() - self.charged.get();
        let grown = counted - self.low_water.get();
        if (0..GROWTH_STEP_BYTES).contains(&grown) {
            return grown;
        }
        if grown > 0 {
            // A thread that sees the growth must also see the row.
            GROWTH.0.fetch_add(grown, Ordering::Release);
        }
        self.low_water.set(counted);
        0
    }
}

impl Drop for ThreadAccount {
    fn drop(&mut self) {
        let Some(row) = self.row else {
            self.publish();
            return;
        };
        // Zero this thread's counters before adding its bytes to the shared counter `REST`. In the opposite order,
        // `used` could count the bytes twice and cause needless evictions.
        TABLE[row].allocated.store(0, Ordering::Relaxed);
        TABLE[row].client_buffers.store(0, Ordering::Relaxed);
        REST.fetch_add(self.bytes(), Ordering::Release);
        FREE_ROWS.lock()[row] = true;
    }
}

/// Updates the process-wide memory total with the bytes that this thread has allocated and freed so far.
#[inline]
pub fn publish() {
    // The thread-local may already be destroyed if the thread is exiting.
    let _closed = ACCOUNT.try_with(ThreadAccount::publish);
}

/// Calls [`publish`], and returns a counter of bytes that rises whenever memory use does. Client buffers and charged
/// memory are left out. Between two calls, use has grown by at most the counter's difference, plus less than
/// [`GROWTH_STEP_BYTES`] for each other thread, plus what other threads have not published.
#[inline]
pub fn growth() -> i64 {
    let unreported = ACCOUNT.try_with(ThreadAccount::publish).unwrap_or(0);
    GROWTH.0.load(Ordering::Acquire) + unreported
}

/// Records that this thread has changed a memory charge by `bytes`. Memory whose charge ends counts as growth.
pub(crate) fn note_charge(bytes: i64) {
    let _closed = ACCOUNT.try_with(|account| account.charged.set(account.charged.get() + bytes));
}

/// Adds `bytes` to the size of this thread's client buffers. `bytes` may be negative. The change becomes visible at
/// the next [`publish`].
#[inline]
pub fn note_client_buffers(bytes: i64) {
    let _closed =
        ACCOUNT.try_with(|account| account.client_buffers.set(account.client_buffers.get() + bytes));
}

/// Returns the bytes that this thread has allocated minus those that it has freed. The difference between two calls is
/// the exact memory growth of the code that ran between them.
#[inline]
pub fn allocated_by_thread() -> i64 {
    ACCOUNT.try_with(ThreadAccount::bytes).unwrap_or(0)
}

/// Returns the bytes currently allocated across all threads.
pub fn used() -> u64 {
    let rest = REST.load(Ordering::Acquire);
    let rows = &TABLE[..USED_ROWS.load(Ordering::Relaxed)];
    let rows: i64 = rows.iter().map(|row| row.allocated.load(Ordering::Relaxed)).sum();
    (rest + rows).max(0) as u64
}

/// Returns the total size of the clients' input and output buffers, in bytes.
pub fn client_buffers() -> u64 {
    let rows = &TABLE[..USED_ROWS.load(Ordering::Relaxed)];
    let rows: i64 = rows
        .iter()
        .map(|row| row.client_buffers.load(Ordering::Relaxed))
        .sum();
    rows.max(0) as u64
}
