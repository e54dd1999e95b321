//! Runs long jobs, such as building an index, on background threads that exist only while there is work.
//!
//! The jobs take turns, so a small job does not wait for a large one.
//!
//! Must not know: what a job does.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_engine::Engine;
use holdfast_engine::rows::RowOwner;
use holdfast_engine::worker::Worker;
use parking_lot::{Condvar, Mutex};

use crate::contents::partition_count;

/// Length of a job's time slice. After it, the next job runs.
const TURN: Duration = Duration::from_millis(5);
/// Delay before a waiting job is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Work that consists of short steps.
pub(crate) trait SearchJob: Debug + Send {
    /// Performs one step. The thread holds no locks.
    fn step(&mut self, w: &mut Worker) -> JobProgress;
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobProgress {
    /// There is more to do.
    Running,
    /// The job cannot continue at the moment.
    Waiting,
    /// The job has ended.
    Done,
}

/// The background jobs of one server.
#[derive(Debug, Default)]
pub(crate) struct SearchJobs {
    queue: Mutex<SearchJobQueue>,
    added: Condvar,
}

#[derive(Debug, Default)]
struct SearchJobQueue {
    ready: VecDeque<Box<dyn SearchJob>>,
    /// The waiting jobs, each with the time of its next attempt, in ascending order.
    waiting: VecDeque<(Instant, Box<dyn SearchJob>)>,
    threads: usize,
}

impl SearchJobs {
    pub(crate) fn add(self: &Arc<Self>, engine: &Arc<Engine>, job: impl SearchJob + 'static) {
        self.queue.lock().ready.push_back(Box::new(job));
        self.added.notify_one();
        self.start_thread(engine);
    }

    /// Starts a thread if a job is ready, up to one thread per partition. Also called periodically, because starting a
    /// thread can fail.
    pub(crate) fn start_thread(self: &Arc<Self>, engine: &Arc<Engine>) {
        let mut queue = self.queue.lock();
        if queue.ready.is_empty() || queue.threads >= partition_count(engine) {
            return;
        }
        let (jobs, engine) = (Arc::clone(self), Arc::clone(engine));
        match holdfast_base_threads::jobs::spawn("search-job", move || jobs.run(&engine)) {
            Ok(()) => queue.threads += 1,
            Err(error) => tracing::warn!(%error, "Cannot start a thread for search indexes"),
        }
    }

    fn run(&self, engine: &Arc<Engine>) {
        let mut w = Worker::new(Arc::clone(engine), engine.rows.of(RowOwner::Shared));
        while let Some(mut job) = self.next().filter(|_| !engine.shutdown.is_cancelled()) {
            match take_turn(&mut *job, &mut w) {
                JobProgress::Running => self.queue.lock().ready.push_back(job),
                JobProgress::Waiting => self
                    .queue
                    .lock()
                    .waiting
                    .push_back((Instant::now() + RETRY_INTERVAL, job)),
                JobProgress::Done => {}
            }
        }
    }

    /// Waits for the next runnable job. Returns `None` if no jobs are queued, in which case the thread must exit.
    fn next(&self) -> Option<Box<dyn SearchJob>> {
        let mut queue = self.queue.lock();
        loop {
            let retry_at = queue.waiting.front().map(|(at, _)| *at);
            if retry_at.is_some_and(|at| at <= Instant::now()) {
                let due = queue.waiting.pop_front();
                queue.ready.extend(due.map(|(_, job)| job));
            }
            match (queue.ready.pop_front(), retry_at) {
                (Some(job), _) => return Some(job),
                (None, Some(at)) => _ = self.added.wait_until(&mut queue, at),
                (None, None) => {
                    queue.threads -= 1;
                    return None;
                }
            }
        }
    }
}

fn take_turn(job: &mut dyn SearchJob, w: &mut Worker) -> JobProgress {
    let end = Instant::now() + TURN;
    loop {
        w.begin_batch();
        let progress = job.step(w);
        w.end_batch();
        if progress != JobProgress::Running || Instant::now() >= end {
            return progress;
        }
    }
}
