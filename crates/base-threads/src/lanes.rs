//! Decides which event loop runs a connection's task (ADR 0088).
//!
//! A task belongs to a *lane*, and there is one lane for each event loop. While fewer loops are active, several lanes share one.
//! A task that keeps waiting for one lock is restricted to half as many loops, together with the other tasks that wait for it.
//!
//! The loop is chosen each time that a task is woken. All loops keep running, so a task's sockets and timers work wherever
//! they are registered. A task that has moved saves a thread wakeup if it registers them again: see [`current_loop`].
//!
//! Must not know: what the tasks do, how load is measured.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};

use crate::event_loop::EventLoop;

/// A restricted task may use twice as many loops again after this many periods.
const RESTRICTION_PERIODS: u32 = 25;

thread_local! {
    static CURRENT_LOOP: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Returns the index of the event loop that runs the calling task, or `None` if the task belongs to no lane.
#[inline]
pub fn current_loop() -> Option<usize> {
    CURRENT_LOOP.get()
}

/// Event loops, and as many lanes.
#[derive(Debug)]
pub struct Lanes {
    loops: Vec<Arc<EventLoop>>,
    /// The value of [`current_loop`] on the first loop.
    first_index: usize,
    /// The number of tasks in each lane.
    tasks: Vec<AtomicUsize>,
    active_loops: AtomicUsize,
    period: AtomicU32,
    may_restrict: AtomicBool,
    take_saturated_lock: fn() -> Option<u16>,
}

/// The state of one task. Only the thread that schedules or runs the task uses it.
struct Placement {
    lanes: Arc<Lanes>,
    lane: usize,
    /// The loop on which the task was last scheduled.
    chosen: AtomicU32,
    /// How often the number of the task's loops had been halved in the period `halved_in`, because of `lock`.
    halvings: AtomicU32,
    halved_in: AtomicU32,
    lock: AtomicU32,
}

impl Lanes {
    /// Creates a lane for each of `loops`. Only the first loop is active.
    ///
    /// `take_saturated_lock` is called after a task has run. It returns the number of a lock for which the thread keeps waiting.
    pub fn new(
        loops: Vec<Arc<EventLoop>>,
        first_index: usize,
        take_saturated_lock: fn() -> Option<u16>,
    ) -> Arc<Self> {
        Arc::new(Self {
            tasks: loops.iter().map(|_| AtomicUsize::new(0)).collect(),
            loops,
            first_index,
            active_loops: AtomicUsize::new(1),
            period: AtomicU32::new(0),
            may_restrict: AtomicBool::new(true),
            take_saturated_lock,
        })
    }

    /// Returns the number of lanes.
    pub fn count(&self) -> usize {
        self.loops.len()
    }

    /// Returns the number of loops that get tasks.
    pub fn active_loops(&self) -> usize {
        self.active_loops.load(Relaxed)
    }

    /// Returns the number of loops that are running a task at this moment.
    pub fn running_loops(&self) -> usize {
        self.loops
            .iter()
            .filter_map(|event_loop| event_loop.running_ticket())
            .count()
    }

    /// Sets the number of active loops for the next period. Restrictions last for a number of periods.
    pub fn begin_period(&self, active_loops: usize) {
        self.active_loops
            .store(active_loops.clamp(1, self.count()), Relaxed);
        self.period.fetch_add(1, Relaxed);
        self.may_restrict.store(true, Relaxed);
    }

    /// Gives each lane its own loop, without restrictions, until the next period begins.
    pub fn use_all_loops(&self) {
        self.active_loops.store(self.count(), Relaxed);
        self.may_restrict.store(false, Relaxed);
    }

    /// Returns the lane with the fewest tasks, or `None` if the loops of all lanes are stalled.
    pub fn least_used(&self) -> Option<usize> {
        let active = self.active_loops();
        (0..self.count())
            .filter(|lane| !self.loops[lane % active].is_stalled())
            .min_by_key(|lane| self.tasks[*lane].load(Relaxed))
    }

    /// Starts a task in a lane. It counts as a connection.
    pub fn spawn(self: &Arc<Self>, lane: usize, future: impl Future<Output = ()> + Send + 'static) {
        let placement = Arc::new(Placement::new(self, lane));
        let own = Arc::clone(&placement);
        let run = async move {
            // A waker may keep the placement alive after the task has ended.
            let _counted = CountedTask(&own);
            let mut future = pin!(future);
            poll_fn(|cx| {
                let _running = RunningTask::new(&own);
                future.as_mut().poll(cx)
            })
            .await;
        };
        self.tasks[lane].fetch_add(1, Relaxed);
        self.loops[lane].connections.fetch_add(1, Relaxed);
        let (runnable, task) = async_task::spawn(run, move |task| {
            placement.lanes.loops[placement.choose()].schedule(task)
        });
        task.detach();
        runnable.schedule();
    }
}

impl Placement {
    fn new(lanes: &Arc<Lanes>, lane: usize) -> Self {
        Self {
            lanes: Arc::clone(lanes),
            lane,
            chosen: AtomicU32::new(0),
            halvings: AtomicU32::new(0),
            halved_in: AtomicU32::new(0),
            lock: AtomicU32::new(0),
        }
    }

    /// Returns the index of the loop that is to run the task next.
    fn choose(&self) -> usize {
        let (lanes, active) = (&*self.lanes, self.lanes.active_loops());
        let mut index = match self.halvings() {
            halvings @ 1.. if lanes.may_restrict.load(Relaxed) => {
                (self.lock.load(Relaxed) as usize + self.lane % (active >> halvings).max(1)) % active
            }
            _ => self.lane % active,
        };
        if lanes.loops[index].is_stalled() {
            index = lanes
                .loops
                .iter()
                .position(|other| !other.is_stalled())
                .unwrap_or(index);
        }
        self.chosen.store(index as u32, Relaxed);
        index
    }

    fn periods_since_halving(&self) -> u32 {
        self.lanes
            .period
            .load(Relaxed)
            .wrapping_sub(self.halved_in.load(Relaxed))
    }

    fn halvings(&self) -> u32 {
        self.halvings
            .load(Relaxed)
            .saturating_sub(self.periods_since_halving() / RESTRICTION_PERIODS)
    }

    #[cold]
    fn restrict(&self, lock: u16) {
        let halvings = self.halvings();
        // The other tasks need time to move too.
        if halvings > 0 && self.periods_since_halving() == 0 {
            return;
        }
        self.halvings
            .store((halvings + 1).min(self.lanes.active_loops().ilog2()), Relaxed);
        self.halved_in.store(self.lanes.period.load(Relaxed), Relaxed);
        self.lock.store(lock.into(), Relaxed);
    }
}

/// Takes a task out of the counts when it ends, even by a panic.
struct CountedTask<'p>(&'p Placement);

impl Drop for CountedTask<'_> {
    fn drop(&mut self) {
        let Placement { lanes, lane, .. } = self.0;
        lanes.tasks[*lane].fetch_sub(1, Relaxed);
        lanes.loops[*lane].connections.fetch_sub(1, Relaxed);
    }
}

/// Exists while a task is polled.
struct RunningTask<'p>(&'p Placement);

impl<'p> RunningTask<'p> {
    fn new(placement: &'p Placement) -> Self {
        CURRENT_LOOP.set(Some(
            placement.lanes.first_index + placement.chosen.load(Relaxed) as usize,
        ));
        Self(placement)
    }
}

impl Drop for RunningTask<'_> {
    fn drop(&mut self) {
        CURRENT_LOOP.set(None);
        if let Some(lock) = (self.0.lanes.take_saturated_lock)() {
            self.0.restrict(lock);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn tasks_that_keep_colliding_come_together_step_by_step_and_part_again() {
        let new_loop = |_| EventLoop::new(crate::runtime().build().unwrap(), Arc::default(), || {});
        let lanes = Lanes::new((0..8).map(new_loop).collect(), 0, || None);
        let tasks = Vec::from_iter((0..8).map(|lane| Placement::new(&lanes, lane)));
        let used_loops = || BTreeSet::from_iter(tasks.iter().map(Placement::choose)).len();
        assert_eq!(used_loops(), 1);
        for expected in [4, 2, 1, 1] {
            lanes.begin_period(8);
            tasks.iter().chain(&tasks).for_each(|task| task.restrict(13));
            assert_eq!(used_loops(), expected);
        }
        assert_eq!((tasks[0].choose(), Placement::new(&lanes, 3).choose()), (5, 3));
        for expected in [2, 4, 8] {
            (0..RESTRICTION_PERIODS).for_each(|_| lanes.begin_period(8));
            assert_eq!(used_loops(), expected);
        }
    }
}
