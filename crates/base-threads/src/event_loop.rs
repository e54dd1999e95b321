//! An event loop that another thread can take over while one of its tasks is still running (ADR 0038).
//!
//! A tokio runtime provides the sockets and timers. The tasks are kept in a separate queue and run outside that
//! runtime. A slow task therefore blocks only its own thread, and another thread can take over the runtime and the
//! queue.
//!
//! Must not know: what the tasks do, which thread takes over.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::{Poll, Waker};

use async_task::{Runnable, ScheduleInfo, WithInfo};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

/// Maximum number of tasks that run between two checks of the sockets and timers.
const MAX_TASKS_PER_ROUND: usize = 128;

thread_local! {
    static IN_TASK: Cell<bool> = const { Cell::new(false) };
    static CURRENT: RefCell<Option<Arc<EventLoop>>> = const { RefCell::new(None) };
}

/// Starts a task on this thread's event loop, or on its tokio runtime if it has no event loop.
///
/// Use this instead of `tokio::spawn` if the task may wait for a lock. A task from `tokio::spawn` would block the whole
/// runtime while waiting, so that no other thread could take over the event loop.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    match CURRENT.with_borrow(Clone::clone) {
        Some(event_loop) => event_loop.spawn(future),
        None => drop(tokio::task::spawn(future)),
    }
}

/// Runs `future` as a task that follows its wakers. If another event loop wakes the task while this loop sleeps, the task
/// runs on that other loop, after the tasks that are queued there. This saves a thread wakeup, and lets the task handle
/// the work of all those tasks at once. If one of them is slow, the task returns to this loop.
///
/// The task must not depend on the loop that runs it. Its sockets and timers stay with this loop.
pub async fn roam(future: impl Future<Output = ()> + Send + 'static) {
    let Some(home) = CURRENT.with_borrow(Clone::clone) else {
        return future.await;
    };
    let schedule = move |task: Runnable, info: ScheduleInfo| match CURRENT.with_borrow(Clone::clone) {
        // A task that has yielded goes home, because only there does it let the sockets be polled first.
        Some(host) if !info.woken_while_running && !Arc::ptr_eq(&host, &home) && home.is_asleep() => {
            host.add_guest(task, Arc::clone(&home));
        }
        Some(_) | None => home.schedule(task),
    };
    let (runnable, task) = async_task::spawn(future, WithInfo(schedule));
    runnable.schedule();
    task.fallible().await;
}

/// Wakes a task after the tasks that are now ready on this thread's event loop have run. Those tasks may have more work
/// for it, which it can then do in one batch. Wakes it at once if no other connection is ready.
pub fn wake_after_ready_tasks(waker: Waker) {
    CURRENT.with_borrow(|current| match current {
        // A loop with one connection does not move to another thread, so a slow task would delay the wakeup.
        Some(event_loop) if event_loop.connections.load(Relaxed) > 1 => event_loop.defer(waker),
        Some(_) | None => waker.wake(),
    });
}

/// Returns `true` if other tasks are ready to run on this thread's event loop.
pub fn has_ready_tasks() -> bool {
    CURRENT.with_borrow(|current| {
        current
            .as_ref()
            .is_some_and(|event_loop| !event_loop.queue.lock().tasks.is_empty())
    })
}

/// Returns `true` if this thread is running an async task, or a job that a task awaits. A panic then ends the task or
/// the job, but not the server. Returns `false` in a task of [`crate::control::spawn`], which has no owner.
pub fn in_task() -> bool {
    let is_tokio_task = tokio::task::try_id().is_some() && !crate::control::in_essential_task();
    IN_TASK.get() || crate::jobs::is_awaited() || is_tokio_task
}

/// A set of tasks with their sockets and timers. Any thread of a [`crate::pool::LoopPool`] can run the loop, but only
/// one at a time.
#[repr(align(128))]
pub struct EventLoop {
    /// Number of connections that may use this loop. With only one, the loop never moves to another thread, because a slow
    /// command delays no other client.
    pub connections: Arc<AtomicUsize>,
    runtime: Runtime,
    before_sleep: Box<dyn Fn() + Send + Sync>,
    queue: Mutex<RunQueue>,
    /// Incremented before and after each task runs, so it is odd while a task is running.
    progress: AtomicU64,
    pub(crate) is_stalled: AtomicBool,
}

#[derive(Debug, Default)]
struct RunQueue {
    tasks: VecDeque<Runnable>,
    /// Wakes the loop's thread if it is waiting for a task.
    sleeper: Option<Waker>,
    /// See [`wake_after_ready_tasks`]. If this is not empty, the task that wakes them has been started.
    deferred: Vec<Waker>,
    /// The tasks of [`roam`] that wait here, each with its own loop. For each, a task that runs it has been started.
    guests: Vec<(Runnable, Arc<EventLoop>)>,
}

/// Another thread took over the event loop while this thread was running a task.
pub(crate) struct TakenOver;

impl EventLoop {
    /// Creates a loop that uses the sockets and timers of a current-thread runtime. Loops that exchange tasks must share
    /// `connections`.
    ///
    /// The loop calls `before_sleep` whenever it has no task left. If that call wakes tasks, they run at once, without
    /// another system call for the sockets.
    pub fn new(
        runtime: Runtime,
        connections: Arc<AtomicUsize>,
        before_sleep: impl Fn() + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            connections,
            runtime,
            before_sleep: Box::new(before_sleep),
            queue: Mutex::default(),
            progress: AtomicU64::new(0),
            is_stalled: AtomicBool::new(false),
        })
    }

    /// Starts a task on this loop. Tokio forces a task to yield if its socket is always ready, but this loop does not.
    pub fn spawn(self: &Arc<Self>, future: impl Future<Output = ()> + Send + 'static) {
        let this = Arc::clone(self);
        let (runnable, task) = async_task::spawn(future, move |runnable| this.schedule(runnable));
        task.detach();
        runnable.schedule();
    }

    /// Returns `true` if a slow task is blocking the loop and no thread is free to take over.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Relaxed)
    }

    /// Wakes the loop's thread by queuing an empty task.
    pub(crate) fn wake(self: &Arc<Self>) {
        self.spawn(async {});
    }

    /// Returns `true` if the loop's thread is waiting for a task.
    pub(crate) fn is_asleep(&self) -> bool {
        self.queue.lock().sleeper.is_some()
    }

    fn defer(self: &Arc<Self>, waker: Waker) {
        let mut queue = self.queue.lock();
        if queue.tasks.is_empty() {
            drop(queue);
            return waker.wake();
        }
        queue.deferred.push(waker);
        if queue.deferred.len() == 1 {
            drop(queue);
            let this = Arc::clone(self);
            self.spawn(async move {
                let deferred = take(&mut this.queue.lock().deferred);
                deferred.into_iter().for_each(Waker::wake);
            });
        }
    }

    fn add_guest(self: &Arc<Self>, task: Runnable, home: Arc<Self>) {
        self.queue.lock().guests.push((task, home));
        let this = Arc::clone(self);
        self.spawn(async move {
            let guest = this.queue.lock().guests.pop();
            if let Some((task, _)) = guest {
                task.run();
            }
        });
    }

    /// Sends the guests home and performs the deferred wakeups, so that a slow task here delays no other loop.
    pub(crate) fn release_other_loops(&self) {
        let mut queue = self.queue.lock();
        let (guests, deferred) = (take(&mut queue.guests), take(&mut queue.deferred));
        drop(queue);
        guests.into_iter().for_each(|(task, home)| home.schedule(task));
        deferred.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn schedule(&self, task: Runnable) {
        let mut queue = self.queue.lock();
        queue.tasks.push_back(task);
        let sleeper = queue.sleeper.take();
        drop(queue);
        if let Some(sleeper) = sleeper {
            sleeper.wake();
        }
    }

    /// Runs the tasks until `stop` is set. Calls `on_task` as each task starts.
    pub(crate) fn run(self: &Arc<Self>, stop: &AtomicBool, on_task: impl Fn()) -> Result<(), TakenOver> {
        CURRENT.set(Some(Arc::clone(self)));
        let _context = self.runtime.enter();
        // After a takeover, the previous thread's tasks may have left work for the hook.
        (self.before_sleep)();
        while !stop.load(SeqCst) {
            let ready = self.runtime.block_on(self.ready_tasks());
            let mut has_yielded = false;
            for done in 0.. {
                let mut queue = self.queue.lock();
                if queue.tasks.is_empty() {
                    drop(queue);
                    (self.before_sleep)();
                    queue = self.queue.lock();
                }
                // If a task has yielded, poll the sockets before running that task again.
                if done == MAX_TASKS_PER_ROUND || (has_yielded && done >= ready) {
                    break;
                }
                let Some(task) = queue.tasks.pop_front() else {
                    break;
                };
                drop(queue);
                has_yielded |= self.run_task(task, &on_task)?;
            }
        }
        Ok(())
    }

    /// Checks the sockets and timers until a task is ready. Returns the number of ready tasks.
    async fn ready_tasks(&self) -> usize {
        let is_busy = !self.queue.lock().tasks.is_empty();
        if is_busy {
            tokio::task::yield_now().await;
        }
        poll_fn(|cx| {
            let mut queue = self.queue.lock();
            if queue.tasks.is_empty() {
                queue.sleeper = Some(cx.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(queue.tasks.len())
        })
        .await
    }

    /// Polls a task once. Returns `true` if the task is already queued again.
    fn run_task(&self, task: Runnable, on_task: impl Fn()) -> Result<bool, TakenOver> {
        let ticket = self.progress.fetch_add(1, SeqCst) + 1;
        on_task();
        IN_TASK.set(true);
        let has_yielded = catch_unwind(AssertUnwindSafe(|| task.run())).unwrap_or(false);
        IN_TASK.set(false);
        self.claim(ticket).then_some(has_yielded).ok_or(TakenOver)
    }

    /// Returns the current ticket, or `None` if no task is running. A *ticket* is a number that identifies one call to
    /// a task's `poll`.
    pub(crate) fn running_ticket(&self) -> Option<u64> {
        Some(self.progress.load(SeqCst)).filter(|progress| progress % 2 == 1)
    }

    /// Returns how often a task has begun to run.
    pub(crate) fn started_tasks(&self) -> u64 {
        self.progress.load(SeqCst).div_ceil(2)
    }

    /// Tries to take ownership of the loop. Only the first call with a given `ticket` returns `true`.
    ///
    /// Two threads can race here. The thread that runs a task calls this when the task returns. The monitor thread
    /// calls this if the task has been running for too long.
    pub(crate) fn claim(&self, ticket: u64) -> bool {
        self.progress
            .compare_exchange(ticket, ticket + 1, SeqCst, SeqCst)
            .is_ok()
    }
}

impl std::fmt::Debug for EventLoop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventLoop")
            .field("connections", &self.connections)
            .finish_non_exhaustive()
    }
}
