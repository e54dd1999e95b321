//! The threads that run event loops (ADR 0038).
//!
//! If a task runs for more than a few milliseconds, a monitor thread gives its event loop to an idle thread. The old
//! thread finishes the slow task and then becomes idle.
//!
//! Must not know: what the tasks do.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::event_loop::EventLoop;
use holdfast_base_memory::allocated;

/// Interval between checks for slow tasks. If the same task is running at two consecutive checks, its event loop moves
/// to another thread.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The settings of a [`LoopPool`].
pub struct PoolOptions {
    /// Maximum number of standby threads. The pool has one thread per event loop, and starts standby threads on demand.
    pub standby_threads: usize,
    /// Stack size of each thread.
    pub stack_bytes: usize,
    /// Runs first on each new thread. The argument is the thread's number, starting at 0.
    pub on_thread_start: Box<dyn Fn(usize) + Send + Sync>,
    /// Runs on the monitor thread about once per [`CHECK_INTERVAL`], unless all loops are idle. It must not block.
    pub on_check: Box<dyn Fn() + Send + Sync>,
}

/// A pool of threads that keeps event loops running.
pub struct LoopPool {
    options: PoolOptions,
    state: Mutex<PoolState>,
    work_available: Condvar,
    monitor: OnceLock<Thread>,
    /// True while the monitor thread is parked. The next task to start unparks it. This avoids polling on an idle
    /// server.
    monitor_is_parked: AtomicBool,
    is_stopped: AtomicBool,
    takeovers: AtomicU64,
}

#[derive(Default)]
struct PoolState {
    /// Each event loop, with the id of the `poll` call that was in progress when the monitor last checked. If the
    /// monitor sees the same id at its next check, that call is still running, so the task is slow.
    loops: Vec<(Arc<EventLoop>, Option<u64>)>,
    /// The loops that are waiting for a thread.
    unattended: Vec<Arc<EventLoop>>,
    threads: Vec<JoinHandle<()>>,
    idle_threads: usize,
}

impl LoopPool {
    /// Creates a pool without event loops.
    ///
    /// # Errors
    /// Returns an error if the OS cannot create a thread.
    pub fn start(options: PoolOptions) -> io::Result<Arc<Self>> {
        let pool = Arc::new(Self {
            options,
            state: Mutex::default(),
            work_available: Condvar::new(),
            monitor: OnceLock::new(),
            monitor_is_parked: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            takeovers: AtomicU64::new(0),
        });
        let monitored = Arc::clone(&pool);
        let monitor = crate::spawn("loop-monitor", move || monitored.run_monitor())?;
        pool.monitor.get_or_init(|| monitor.thread().clone());
        Ok(pool)
    }

    /// Adds an event loop and one thread.
    ///
    /// # Errors
    /// Returns an error if the OS cannot create a thread.
    pub fn add(self: &Arc<Self>, event_loop: &Arc<EventLoop>) -> io::Result<()> {
        let mut state = self.state.lock();
        self.start_thread(&mut state)?;
        state.loops.push((Arc::clone(event_loop), None));
        state.unattended.push(Arc::clone(event_loop));
        Ok(())
    }

    /// Returns the total number of times that event loops have moved to another thread.
    pub fn takeovers(&self) -> u64 {
        self.takeovers.load(Relaxed)
    }

    /// Asks all threads to exit. Unfinished tasks are not dropped, so their sockets stay open.
    pub fn stop(&self) {
        let state = self.state.lock();
        self.is_stopped.store(true, SeqCst);
        state.loops.iter().for_each(|(event_loop, _)| event_loop.wake());
        self.work_available.notify_all();
        self.unpark_monitor();
    }

    /// Stops the pool and waits until no task is running.
    pub fn join(&self) {
        self.stop();
        let threads = std::mem::take(&mut self.state.lock().threads);
        for thread in threads {
            let _reported_by_panic_hook = thread.join();
        }
    }

    fn start_thread(self: &Arc<Self>, state: &mut PoolState) -> io::Result<()> {
        if self.is_stopped.load(SeqCst) {
            return Err(io::Error::other("the pool has stopped"));
        }
        let (pool, number) = (Arc::clone(self), state.threads.len());
        let thread =
            crate::spawn_with_stack(&format!("worker-{number}"), self.options.stack_bytes, move || {
                (pool.options.on_thread_start)(number);
                pool.run_loops();
            })?;
        state.threads.push(thread);
        state.idle_threads += 1;
        Ok(())
    }

    fn run_loops(&self) {
        while let Some(event_loop) = self.next_loop() {
            let on_task = || {
                if self.monitor_is_parked.load(SeqCst) && self.monitor_is_parked.swap(false, SeqCst) {
                    self.unpark_monitor();
                }
            };
            if event_loop.run(&self.is_stopped, on_task).is_err() {
                // Another thread took over the loop while this thread ran a slow task. The task may have left work for
                // the loop's `before_sleep` hook, such as writing the AOF. Wake the loop so that the hook runs again.
                event_loop.wake();
            }
            self.state.lock().idle_threads += 1;
        }
    }

    /// Waits for a loop that needs a thread. Returns `None` once the pool has stopped.
    fn next_loop(&self) -> Option<Arc<EventLoop>> {
        allocated::publish();
        let mut state = self.state.lock();
        while !self.is_stopped.load(SeqCst) {
            if let Some(event_loop) = state.unattended.pop() {
                state.idle_threads -= 1;
                return Some(event_loop);
            }
            self.work_available.wait(&mut state);
        }
        None
    }

    fn unpark_monitor(&self) {
        if let Some(monitor) = self.monitor.get() {
            monitor.unpark();
        }
    }

    fn run_monitor(self: &Arc<Self>) {
        let started_tasks = || -> u64 {
            let state = self.state.lock();
            state
                .loops
                .iter()
                .map(|(event_loop, _)| event_loop.started_tasks())
                .sum()
        };
        let mut started_before = 0;
        while !self.is_stopped.load(SeqCst) {
            // Set the flag before checking for running tasks. A task that starts just after the check then sees the
            // flag and unparks this thread.
            self.monitor_is_parked.store(true, SeqCst);
            // Under steady load, parking would only add a wakeup.
            if self.check_loops() || started_tasks() != started_before {
                self.monitor_is_parked.store(false, SeqCst);
            } else {
                allocated::publish();
                std::thread::park();
            }
            started_before = started_tasks();
            std::thread::sleep(CHECK_INTERVAL);
            (self.options.on_check)();
        }
    }

    /// Moves each event loop that is blocked by a slow task to another thread. Returns `true` if any task is running.
    fn check_loops(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        for index in 0..state.loops.len() {
            let (event_loop, previous) = state.loops[index].clone();
            let running = event_loop.running_ticket();
            state.loops[index].1 = running;
            let slow = running.filter(|_| running == previous);
            if slow.is_some() {
                event_loop.release_other_loops();
            }
            let has_thread = state.idle_threads > state.unattended.len();
            let may_grow = state.threads.len() < state.loops.len() + self.options.standby_threads;
            event_loop
                .is_stalled
                .store(slow.is_some() && !has_thread && !may_grow, Relaxed);
            if let Some(ticket) = slow
                && event_loop.connections.load(Relaxed) > 1
                && (has_thread || may_grow && self.start_thread(&mut state).is_ok())
                && event_loop.claim(ticket)
            {
                self.takeovers.fetch_add(1, Relaxed);
                state.unattended.push(event_loop);
                self.work_available.notify_one();
            }
        }
        state.loops.iter().any(|(_, running)| running.is_some())
    }
}

impl std::fmt::Debug for LoopPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoopPool")
            .field("takeovers", &self.takeovers)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::time::Instant;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn start(standby_threads: usize) -> (Arc<LoopPool>, Arc<EventLoop>) {
        let pool = LoopPool::start(PoolOptions {
            standby_threads,
            stack_bytes: 1 << 20,
            on_thread_start: Box::new(|_| {}),
            on_check: Box::new(|| {}),
        })
        .unwrap();
        let event_loop = EventLoop::new(crate::runtime().build().unwrap(), Arc::default(), || {});
        event_loop.connections.store(2, Relaxed);
        pool.add(&event_loop).unwrap();
        (pool, event_loop)
    }

    /// Spawns a task that blocks its thread. The returned receiver gets a message when the task starts. Drop the
    /// returned sender to unblock the task.
    fn block(event_loop: &Arc<EventLoop>) -> (Receiver<()>, Sender<()>) {
        let ((start, started), (release, released)) = (channel(), channel());
        event_loop.spawn(async move {
            start.send(()).unwrap();
            released.recv().unwrap_err();
        });
        (started, release)
    }

    #[test]
    fn slow_tasks_stall_the_loop_only_when_all_standby_threads_are_busy() {
        let (pool, event_loop) = start(2);
        let mut running: Vec<_> = (0..3).map(|_| block(&event_loop)).collect();
        running
            .iter()
            .for_each(|(started, _)| started.recv_timeout(TIMEOUT).unwrap());
        let (started, release) = block(&event_loop);
        let deadline = Instant::now() + TIMEOUT;
        while !event_loop.is_stalled() {
            assert!(Instant::now() < deadline);
            std::thread::yield_now();
        }
        assert!(started.try_recv().is_err());
        running.remove(0);
        started.recv_timeout(TIMEOUT).unwrap();
        drop((running, release));
        pool.join();
        assert!(pool.takeovers() >= 3);
    }

    #[test]
    fn a_roaming_task_returns_from_a_loop_that_no_thread_can_take_over() {
        let (pool, home) = start(0);
        // Rule out a takeover of `home`, after which it could sleep while the task is still in its first poll.
        home.connections.store(1, Relaxed);
        let host = EventLoop::new(crate::runtime().build().unwrap(), Arc::default(), || {});
        host.connections.store(1, Relaxed);
        pool.add(&host).unwrap();
        let ((wake, woken), (report, reports)) = (tokio::sync::oneshot::channel(), channel());
        let (start, started) = channel();
        home.spawn(crate::event_loop::roam(async move {
            start.send(()).unwrap();
            woken.await.unwrap();
            report.send(()).unwrap();
        }));
        started.recv_timeout(TIMEOUT).unwrap();
        let (release, released) = channel::<()>();
        let deadline = Instant::now() + TIMEOUT;
        while !home.is_asleep() {
            assert!(Instant::now() < deadline);
            std::thread::yield_now();
        }
        host.spawn(async move {
            wake.send(()).unwrap();
            released.recv().unwrap_err();
        });
        reports.recv_timeout(TIMEOUT).unwrap();
        drop(release);
        pool.join();
    }

    #[test]
    fn a_deferred_wakeup_follows_the_ready_tasks_and_survives_a_slow_one() {
        struct Signal(Sender<&'static str>);
        impl std::task::Wake for Signal {
            fn wake(self: Arc<Self>) {
                self.0.send("woken").unwrap();
            }
        }
        // Defers a wakeup behind a task that ends when the returned sender is dropped.
        let defer = |event_loop: &Arc<EventLoop>, stop: Arc<AtomicBool>| {
            let ((send, events), (release, released)) = (channel(), channel::<()>());
            event_loop.spawn(async move {
                let waker = Arc::new(Signal(send.clone())).into();
                crate::event_loop::spawn(async move {
                    send.send("ready task").unwrap();
                    released.recv().unwrap_err();
                    stop.store(true, SeqCst);
                });
                crate::event_loop::wake_after_ready_tasks(waker);
            });
            (events, release)
        };

        // The order is certain only without a monitor.
        let event_loop = EventLoop::new(crate::runtime().build().unwrap(), Arc::default(), || {});
        event_loop.connections.store(2, Relaxed);
        let stop = Arc::<AtomicBool>::default();
        let (events, release) = defer(&event_loop, Arc::clone(&stop));
        drop(release);
        assert!(event_loop.run(&stop, || {}).is_ok());
        assert_eq!(events.try_iter().collect::<Vec<_>>(), ["ready task", "woken"]);

        let (pool, event_loop) = start(0);
        let (events, release) = defer(&event_loop, stop);
        let events = [(); 2].map(|()| events.recv_timeout(TIMEOUT).unwrap());
        assert!(events.contains(&"woken"));
        drop(release);
        pool.join();
    }

    #[test]
    fn a_panic_ends_only_its_task() {
        let (pool, event_loop) = start(0);
        event_loop.spawn(async { panic!("expected") });
        block(&event_loop).0.recv_timeout(TIMEOUT).unwrap();
        pool.join();
    }
}
