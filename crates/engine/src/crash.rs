//! What a panic leaves behind: a report in the log and, if the data and the log may differ, no server.
//!
//! | where it happens | what ends |
//! |---|---|
//! | a command that has changed nothing, a connection's input or output | the connection |
//! | a command that has changed data and has not logged the change | the server |
//! | a save, a rewrite of the append-only file, a synchronization, a migration ([`contain`]) | that job, with an error |
//! | any other thread | the server: nothing does its work any more |
//!
//! Shards are unlocked while the panic unwinds. The append-only file is written to its end before the server ends, and a
//! restart loads it.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU8, Ordering};

thread_local! {
    /// This thread has changed data and has not logged it.
    static IS_UNLOGGED: Cell<bool> = const { Cell::new(false) };
    /// A panic of this thread is caught by [`contain`].
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
    /// The row of this thread's worker.
    static ROW: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Names the row of this thread's worker.
pub fn note_row(row: usize) {
    ROW.set(Some(row));
}

/// A command begins that changes data: they differ from the log until [`end_change`].
#[inline]
pub fn begin_change() {
    IS_UNLOGGED.set(true);
}

/// What this thread has changed is in the log.
#[inline]
pub fn end_change() {
    IS_UNLOGGED.set(false);
}

/// Runs a job that can fail without harm to the server.
///
/// # Errors
/// It has panicked, which the log tells.
pub fn contain<R>(job: impl FnOnce() -> R) -> Result<R, String> {
    let outer = IS_CONTAINED.replace(true);
    let result = std::panic::catch_unwind(AssertUnwindSafe(job));
    IS_CONTAINED.set(outer);
    result.map_err(|_| "it has panicked: see the report in the log".to_owned())
}

/// Where DEBUG PANIC makes a later command or job panic, in debug builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// Nowhere.
    None,
    /// The next write: the data are changed, and the log has nothing of it.
    Changed,
    /// The next write: the log has been appended to, and the shards are still locked.
    Logged,
    /// The next command on data, behind its locks.
    Unlocked,
    /// The periodic jobs.
    Cron,
    /// The next BGSAVE.
    Save,
}

static ARMED: AtomicU8 = AtomicU8::new(Phase::None as u8);

/// Makes the first thread that comes to a phase panic.
pub fn arm(phase: Phase) {
    ARMED.store(phase as u8, Ordering::Relaxed);
}

/// A place where [`arm`] can make a thread panic. Costs nothing in release builds.
#[inline]
pub fn point(phase: Phase) {
    if cfg!(debug_assertions)
        && ARMED.load(Ordering::Relaxed) == phase as u8
        && ARMED.swap(Phase::None as u8, Ordering::Relaxed) == phase as u8
    {
        panic!("as DEBUG PANIC asked for, in phase {phase:?}");
    }
}

/// Returns the counter row of this thread, if it runs commands.
pub fn row() -> Option<usize> {
    ROW.get()
}

/// Returns `true` between [`begin_change`] and [`end_change`].
pub fn has_unlogged_change() -> bool {
    IS_UNLOGGED.get()
}

/// Returns `true` inside [`contain`].
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}
