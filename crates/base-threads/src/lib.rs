//! Starts threads and runtimes so that their memory counts towards `maxmemory`. No other server code may start a thread
//! or build a runtime; `tests/e2e/architecture` checks that.
//!
//! Background work is a task of the [`control`] runtime or, if it may block, one of the [`jobs`]. A thread or a runtime
//! of its own needs a reason (ADR 0060).
//!
//! The allocator counts allocated and freed bytes per thread. One thread may allocate a buffer that another thread
//! frees, so only the sum over all threads is meaningful. That sum is correct only if every thread publishes its
//! counters, including when it exits.
//!
//! Must not know: what the threads do.

pub mod budget;
pub mod control;
pub mod event_loop;
pub mod jobs;
pub mod memory;
pub mod pool;

use std::io;
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

pub use jobs::blocking;

/// Starts a thread. If the thread is long-lived, it must call [`memory::publish`] each time before it blocks, so that
/// its allocations are counted. A runtime built by this crate does this automatically.
///
/// # Errors
/// Returns an error if the OS cannot create a thread.
pub fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    begin(Builder::new().name(name.to_owned()), run)
}

/// Starts a thread like [`spawn`], with a stack of `stack_bytes` bytes.
///
/// # Errors
/// Returns an error if the OS cannot create a thread.
pub fn spawn_with_stack<T: Send + 'static>(
    name: &str,
    stack_bytes: usize,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    begin(Builder::new().name(name.to_owned()).stack_size(stack_bytes), run)
}

fn begin<T: Send + 'static>(
    builder: Builder,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    builder.spawn(move || {
        memory::publish();
        run()
    })
}

/// Starts a scoped thread, which is joined before `scope` ends.
///
/// # Errors
/// Returns an error if the OS cannot create a thread.
pub fn spawn_scoped<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    run: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    Builder::new().name(name.to_owned()).spawn_scoped(scope, move || {
        memory::publish();
        run()
    })
}

/// Returns a builder for a current-thread runtime that publishes its memory usage whenever it goes idle.
pub fn runtime() -> tokio::runtime::Builder {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .on_thread_start(memory::publish) // runs on the threads in which tokio resolves host names
        .on_thread_park(memory::publish);
    builder
}
