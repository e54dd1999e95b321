//! Per-thread state that tells the panic hook (`panic_report`) whether to end a connection, a job or the whole server.
//! The server aborts if the data and the replication log may have diverged.
//!
//! | where the panic happens | what is terminated |
//! |---|---|
//! | a command that has changed nothing, a connection's input or output | the connection |
//! | a command that has changed data and has not logged the change | the server |
//! | a save, an AOF rewrite, a synchronization, a migration ([`contain`]) | that job, with an error |
//! | any other thread | the server, because that thread's work would stop |
//!
//! Stripes are unlocked while the panic unwinds. The append-only file is flushed before the server aborts, and a
//! restart loads it.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU8, Ordering};

thread_local! {
    /// True while this thread has changed data but not yet logged the change.
    static IS_UNLOGGED: Cell<bool> = const { Cell::new(false) };
    /// True while a panic on this thread would be caught by [`contain`].
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
    /// This thread's index in the per-thread statistics.
    static ROW: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Records this thread's index in the per-thread statistics.
pub fn note_row(row: usize) {
    ROW.set(Some(row));
}

/// Marks the start of a write command. The data may differ from the log until [`end_change`].
#[inline]
pub(crate) fn begin_change() {
    IS_UNLOGGED.set(true);
}

/// Marks this thread's changes as logged.
#[inline]
pub(crate) fn end_change() {
    IS_UNLOGGED.set(false);
}

/// Runs a job that can fail without harming the server.
///
/// # Errors
/// Returns an error if the job panicked. The report is in the server log.
pub fn contain<R>(job: impl FnOnce() -> R) -> Result<R, String> {
    let outer = IS_CONTAINED.replace(true);
    let result = std::panic::catch_unwind(AssertUnwindSafe(job));
    IS_CONTAINED.set(outer);
    result.map_err(|_| "it panicked: see the report in the log".to_owned())
}

/// DEBUG PANIC can make a later command or job panic. This enum selects where. Works only in debug builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PanicPhase {
    /// No panic has been requested.
    None,
    /// Panic in the next write, after the data has changed but before the change is logged.
    Changed,
    /// Panic in the next write, after the change is logged but before the stripes are unlocked.
    Logged,
    /// Panic in the next data command, after its locks are released.
    Unlocked,
    /// Panic in the periodic jobs.
    Cron,
    /// Panic in the next BGSAVE.
    Save,
}

static ARMED: AtomicU8 = AtomicU8::new(PanicPhase::None as u8);

/// Makes the first thread that reaches `phase` panic.
pub fn arm(phase: PanicPhase) {
    ARMED.store(phase as u8, Ordering::Relaxed);
}

/// Panics if [`arm`] has requested a panic in `phase`. Does nothing in release builds.
#[inline]
pub fn point(phase: PanicPhase) {
    if cfg!(debug_assertions)
        && ARMED.load(Ordering::Relaxed) == phase as u8
        && ARMED.swap(PanicPhase::None as u8, Ordering::Relaxed) == phase as u8
    {
        panic!("requested by DEBUG PANIC, in phase {phase:?}");
    }
}

/// Returns this thread's index in the per-thread statistics, or `None` if the thread runs no commands.
pub fn row() -> Option<usize> {
    ROW.get()
}

/// Returns `true` while this thread is inside a write that it has not logged yet.
pub fn has_unlogged_change() -> bool {
    IS_UNLOGGED.get()
}

/// Returns `true` inside [`contain`].
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs `job` on the job pool inside [`contain`], and then calls `finish` with the result. A panic in `job`
/// becomes an error. `state` is dropped only after `finish` returns.
///
/// # Errors
/// Logs and returns an error if the thread cannot be started. In that case, neither `job` nor `finish` is called.
pub fn spawn_job<S: Send + 'static, R>(
    name: &'static str,
    state: S,
    job: impl FnOnce(&S) -> R + Send + 'static,
    finish: impl FnOnce(&S, Result<R, String>) + Send + 'static,
) -> Result<(), String> {
    let thread = holdfast_base_threads::jobs::spawn(name, move || finish(&state, contain(|| job(&state))));
    thread.map_err(|error| {
        let text = format!("Can't start the thread '{name}': {error}");
        tracing::warn!("{text}");
        text
    })
}
