//! The control runtime: one thread that runs the asynchronous background tasks of the whole process (ADR 0060).
//!
//! A task must never block on a stripe lock, a data file or DNS, because that would stop all other tasks. It passes
//! such work to [`crate::blocking`]. A panic is fatal in a task of [`spawn`], because nothing else would do its work.
//! The owner of a task of [`spawn_owned`] gets an error instead.
//!
//! Must not know: what the tasks do.

use std::io;
use std::sync::LazyLock;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle, JoinSet};

use holdfast_base_memory::allocated;

static RUNTIME: LazyLock<io::Result<Handle>> = LazyLock::new(|| {
    let runtime = crate::runtime().thread_name("resolve").enable_all().build()?;
    let handle = runtime.handle().clone();
    crate::spawn("control", move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
});

/// Returns the runtime, which has sockets and timers. The first call starts its thread, so it must not precede a `fork`.
///
/// # Errors
/// Returns an error if the runtime could not be started. The other functions of this module then panic, so the server
/// calls this function at startup.
pub fn start() -> Result<&'static Handle, &'static io::Error> {
    RUNTIME.as_ref()
}

fn handle() -> &'static Handle {
    start().expect("startup has checked that the control runtime runs")
}

tokio::task_local! {
    /// Set while a task of [`spawn`] runs.
    static ESSENTIAL: ();
}

/// Returns `true` inside a task of [`spawn`].
pub(crate) fn in_essential_task() -> bool {
    ESSENTIAL.try_with(|()| ()).is_ok()
}

/// Starts a background task. Any thread may call this.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    handle().spawn(ESSENTIAL.scope((), task))
}

/// Starts a task, and returns a future for its result. Dropping that future aborts the task.
pub fn spawn_owned<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    task: F,
) -> impl Future<Output = Result<T, JoinError>> + Send + use<T, F> {
    let mut tasks = JoinSet::new();
    tasks.spawn_on(task, handle());
    async move { tasks.join_next().await.expect("the set has one task") }
}

/// Runs `future` on the calling thread, which blocks until it completes. The control runtime provides the sockets and
/// timers that `future` creates.
///
/// # Panics
/// Panics if a tokio task calls it.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    allocated::publish();
    handle().block_on(future)
}

/// Runs `future` like [`block_on`]. Returns `None` if `deadline` passes first.
pub fn block_on_until<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Option<T> {
    block_on(async {
        match deadline {
            Some(deadline) => tokio::time::timeout_at(deadline.into(), future).await.ok(),
            None => Some(future.await),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_thread_without_a_runtime_can_wait_for_tasks_and_timers() {
        assert!(block_on(spawn(async { panic!("expected") })).is_err());
        assert_eq!(block_on(spawn(async { 1 })).unwrap(), 1);
        let deadline = Instant::now() + Duration::from_millis(1);
        assert_eq!(block_on_until(Some(deadline), pending::<()>()), None);
    }

    #[test]
    fn only_an_owned_task_may_panic() {
        let may_panic = || async { crate::event_loop::in_task() };
        assert!(block_on(spawn_owned(may_panic())).unwrap());
        assert!(!block_on(spawn(may_panic())).unwrap());
    }

    #[test]
    fn dropping_an_owned_task_aborts_it() {
        let (running, ended) = std::sync::mpsc::channel::<()>();
        drop(spawn_owned(async move {
            let _running = running;
            pending::<()>().await;
        }));
        ended.recv().unwrap_err();
    }
}
