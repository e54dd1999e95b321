//! Starts threads and runtimes. No other server code may do that; `tests/e2e/architecture` checks it.
//!
//! Background work is a task of the [`control`] runtime or, if it may block, one of the [`jobs`]. A thread or a runtime
//! of its own needs a reason (ADR 0060).
//!
//! Must not know: what the threads do.

pub mod control;
pub mod event_loop;
pub mod jobs;
pub mod lanes;
pub mod pool;

use std::io;
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

use holdfast_base_memory::allocated;

pub use jobs::blocking;

/// Starts a thread. Its memory statistics are published when it exits.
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
        allocated::publish_at_exit();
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
        allocated::publish_at_exit();
        run()
    })
}

/// Returns a builder for a current-thread runtime that publishes its memory usage whenever it goes idle.
pub fn runtime() -> tokio::runtime::Builder {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .on_thread_start(allocated::publish_at_exit) // runs on the threads in which tokio resolves host names
        .on_thread_park(allocated::publish);
    builder
}
