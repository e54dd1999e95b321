//! The pool of threads for one-off jobs that may block on a lock, a disk or the network (ADR 0060).
//!
//! A job never waits for another job: if no thread is idle, the pool starts one. Tokio's pool is not used, because it
//! panics or queues the job if the OS cannot create a thread. Here, the caller gets an error.
//!
//! Must not know: what the jobs do.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use holdfast_base_memory::allocated;

/// Time after which an idle thread exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

static POOL: Mutex<JobPool> = Mutex::new(JobPool {
    handed_over: VecDeque::new(),
    idle_threads: 0,
});
static HANDED_OVER: Condvar = Condvar::new();

thread_local! {
    static NAME: Cell<Option<&'static str>> = const { Cell::new(None) };
    static IS_AWAITED: Cell<bool> = const { Cell::new(false) };
}

type Job = Box<dyn FnOnce() + Send>;

struct JobPool {
    /// The jobs that idle threads are about to take. There are never more than `idle_threads`.
    handed_over: VecDeque<Job>,
    idle_threads: usize,
}

/// The future result of [`blocking`]. Dropping it does not stop the job.
#[derive(Debug)]
pub struct BlockingJob<T>(oneshot::Receiver<T>);

/// Starts a job that nothing waits for. A panic is not caught. `name` identifies the job in a crash report.
///
/// # Errors
/// Returns an error if the OS cannot create a thread.
pub fn spawn(name: &'static str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let job: Job = Box::new(move || {
        NAME.set(Some(name));
        work();
    });
    let mut pool = POOL.lock();
    if pool.handed_over.len() < pool.idle_threads {
        pool.handed_over.push_back(job);
        HANDED_OVER.notify_one();
        return Ok(());
    }
    drop(pool);
    let run = move || {
        job();
        while let Some(job) = next_job() {
            job();
        }
    };
    crate::spawn("job", run).map(drop)
}

/// Starts a job, and returns a future for its result. The future fails if the job panics or gets no thread.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingJob<T> {
    let (sender, result) = oneshot::channel();
    let _reported_by_the_future = spawn("job", move || {
        IS_AWAITED.set(true);
        let outcome = catch_unwind(AssertUnwindSafe(work));
        IS_AWAITED.set(false);
        allocated::publish();
        if let Ok(value) = outcome {
            let _no_longer_awaited = sender.send(value);
        }
    });
    BlockingJob(result)
}

/// Returns the name of the job that this thread runs, or `None` if the thread does not belong to the pool.
pub fn current_name() -> Option<&'static str> {
    NAME.get()
}

/// Returns `true` if this thread runs a job from [`blocking`].
pub(crate) fn is_awaited() -> bool {
    IS_AWAITED.get()
}

/// Waits for a job. Returns `None` if the thread should exit.
fn next_job() -> Option<Job> {
    allocated::publish();
    let mut pool = POOL.lock();
    pool.idle_threads += 1;
    HANDED_OVER.wait_while_for(&mut pool, |pool| pool.handed_over.is_empty(), IDLE_TIMEOUT);
    pool.idle_threads -= 1;
    pool.handed_over.pop_front()
}

impl<T> Future for BlockingJob<T> {
    type Output = io::Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let failed = |_| io::Error::other("the job panicked, or no thread could be started for it");
        Pin::new(&mut self.0).poll(cx).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;
    use crate::control::block_on;

    #[test]
    fn no_job_waits_for_another() {
        // Each round finds the idle threads of the previous one, and needs more.
        for count in 1..20 {
            let barrier = Arc::new(Barrier::new(count + 1));
            for _ in 0..count {
                let barrier = Arc::clone(&barrier);
                spawn("test", move || _ = barrier.wait()).unwrap();
            }
            barrier.wait();
        }
    }

    #[test]
    fn a_panic_fails_only_its_future() {
        assert!(block_on(blocking(|| panic!("expected"))).is_err());
        assert!(block_on(blocking(crate::event_loop::in_task)).unwrap());
    }
}
