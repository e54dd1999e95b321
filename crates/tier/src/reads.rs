//! Reads single records on a pool of threads, which also check, decompress and decode them. All callers that want the
//! same record share one read.
//!
//! Must not know: the keyspace, why a value is wanted.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use holdfast_storage::cold::{ColdError, ColdForm, ColdRead, ColdRef, ColdSource};
use holdfast_storage::user_data;
use holdfast_storage::value::Value;
use parking_lot::{Condvar, Mutex};

use crate::segment::{Place, Segment};
use crate::stats::{TierCounters, add};

/// A read gets the timeout once more for each of this many bytes.
const BYTES_PER_TIMEOUT: usize = 16 << 20;
/// The shortest interval between two log lines about failed reads.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Cancelled and finished reads are forgotten when the lists have doubled, and have grown by this many.
const MIN_PRUNED_READS: usize = 256;

/// The queue of reads.
#[derive(Debug)]
pub(crate) struct ReadPool {
    queue: Mutex<ReadQueue>,
    has_work: Condvar,
    pub(crate) timeout_ms: AtomicU64,
    /// When a thread last took a read from the queue.
    advanced_at: Mutex<Instant>,
    logged_at: Mutex<Option<Instant>>,
    counters: Arc<TierCounters>,
}

#[derive(Debug, Default)]
struct ReadQueue {
    jobs: VecDeque<ReadJob>,
    /// The reads by segment and offset.
    reads: HashMap<(u64, u64), Weak<Read>>,
    prune_at: usize,
    is_closed: bool,
}

#[derive(Debug)]
struct ReadJob {
    read: Weak<Read>,
    segment: Arc<Segment>,
    place: Place,
    key: Box<[u8]>,
    form: ColdForm,
}

#[derive(Debug)]
struct Read {
    pool: Arc<ReadPool>,
    queued_at: Instant,
    timeout: Duration,
    state: Mutex<ReadState>,
    has_finished: Condvar,
}

#[derive(Debug, Default)]
struct ReadState {
    started_at: Option<Instant>,
    /// `Ok(None)` once a caller has taken the value.
    result: Option<Result<Option<Value>, ColdError>>,
    has_timed_out: bool,
    wakers: Vec<Waker>,
}

impl ReadPool {
    /// Starts the threads. They run until [`Self::close`].
    pub(crate) fn start(threads: usize, counters: &Arc<TierCounters>) -> io::Result<Arc<Self>> {
        let pool = Arc::new(Self {
            queue: Mutex::default(),
            has_work: Condvar::new(),
            timeout_ms: AtomicU64::new(0),
            advanced_at: Mutex::new(Instant::now()),
            logged_at: Mutex::default(),
            counters: Arc::clone(counters),
        });
        for _ in 0..threads {
            let pool = Arc::clone(&pool);
            holdfast_base_threads::spawn("tier-read", move || pool.serve())?;
        }
        Ok(pool)
    }

    pub(crate) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.has_work.notify_all();
    }

    fn read(self: &Arc<Self>, segment: &Arc<Segment>, cold: ColdRef<'_>) -> Arc<Read> {
        let place = Place::decode(cold.data());
        let mut queue = self.queue.lock();
        let shared = queue
            .reads
            .get(&(segment.id, place.offset))
            .and_then(Weak::upgrade);
        if let Some(read) = shared.filter(|read| !matches!(read.state.lock().result, Some(Ok(None)))) {
            return read;
        }
        if queue.reads.len().max(queue.jobs.len()) >= queue.prune_at {
            queue.reads.retain(|_, read| read.strong_count() > 0);
            queue.jobs.retain(|job| job.read.strong_count() > 0);
            queue.prune_at = 2 * queue.reads.len().max(queue.jobs.len()) + MIN_PRUNED_READS;
            let capacity = queue.prune_at;
            queue.reads.shrink_to(capacity);
            queue.jobs.shrink_to(capacity);
        }
        let timeout = Duration::from_millis(self.timeout_ms.load(Relaxed));
        let read = Arc::new(Read {
            pool: Arc::clone(self),
            queued_at: Instant::now(),
            timeout: timeout * (1 + place.len / BYTES_PER_TIMEOUT) as u32,
            state: Mutex::default(),
            has_finished: Condvar::new(),
        });
        queue
            .reads
            .insert((segment.id, place.offset), Arc::downgrade(&read));
        queue.jobs.push_back(ReadJob {
            read: Arc::downgrade(&read),
            segment: Arc::clone(segment),
            place,
            key: cold.key().into(),
            form: cold.form(),
        });
        drop(queue);
        self.has_work.notify_one();
        read
    }

    fn serve(&self) {
        while let Some(job) = self.next_job() {
            let Some(read) = job.read.upgrade() else { continue };
            let now = Instant::now();
            *self.advanced_at.lock() = now;
            read.state.lock().started_at = Some(now);
            let result = job.run().inspect_err(|error| self.report(&job, *error));
            add(&self.counters.reads, 1);
            add(&self.counters.read_bytes, job.place.len);
            add(
                &self.counters.read_us,
                read.queued_at.elapsed().as_micros() as usize,
            );
            let mut state = read.state.lock();
            state.result = Some(result.map(Some));
            let wakers = std::mem::take(&mut state.wakers);
            drop(state);
            read.has_finished.notify_all();
            wakers.into_iter().for_each(Waker::wake);
        }
    }

    fn next_job(&self) -> Option<ReadJob> {
        let mut queue = self.queue.lock();
        self.has_work
            .wait_while(&mut queue, |queue| queue.jobs.is_empty() && !queue.is_closed);
        queue.jobs.pop_front()
    }

    fn report(&self, job: &ReadJob, error: ColdError) {
        add(&self.counters.read_errors, 1);
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= ERROR_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            let (segment, offset) = (job.segment.id, job.place.offset);
            let key = user_data::redact(job.key.escape_ascii());
            tracing::error!(
                segment,
                offset,
                "Cannot load the key '{key}': {error}. HF.UNREADABLE lists all such keys"
            );
        }
    }
}

impl ReadJob {
    fn run(&self) -> Result<Value, ColdError> {
        let bytes = self.segment.read(self.place.offset, self.place.len)?;
        let record = self
            .segment
            .open(self.place.offset, &bytes)
            .ok_or(ColdError::Damaged)?;
        drop(bytes);
        self.segment.dictionary.decode(record.parts().1, self.form)
    }
}

impl Read {
    /// Returns the result, or else the time until the read times out. Time in the queue counts only while the queue
    /// does not move, so that a command may read any number of values.
    fn check(&self, state: &mut ReadState) -> Result<Result<(), ColdError>, Duration> {
        if let Some(result) = &state.result {
            return Ok(result.as_ref().map(|_| ()).map_err(|error| *error));
        }
        let since = (state.started_at).unwrap_or_else(|| self.queued_at.max(*self.pool.advanced_at.lock()));
        if let Some(left) = self.timeout.checked_sub(since.elapsed()) {
            return Err(left);
        }
        add(
            &self.pool.counters.read_timeouts,
            usize::from(!state.has_timed_out),
        );
        state.has_timed_out = true;
        Ok(Err(ColdError::Timeout))
    }
}

impl ColdRead for Read {
    fn status(&self) -> Poll<Result<(), ColdError>> {
        self.check(&mut self.state.lock())
            .map_or(Poll::Pending, Poll::Ready)
    }

    fn poll_finished(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.result.is_some() {
            return Poll::Ready(());
        }
        if !state.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    fn wait(&self) -> Result<(), ColdError> {
        let mut state = self.state.lock();
        loop {
            match self.check(&mut state) {
                Ok(result) => return result,
                Err(left) => _ = self.has_finished.wait_for(&mut state, left),
            }
        }
    }
}

/// Loads the values of one segment.
#[derive(Debug)]
pub(crate) struct SegmentSource(pub(crate) Arc<Segment>, pub(crate) Arc<ReadPool>);

impl ColdSource for SegmentSource {
    fn load(&self, cold: ColdRef<'_>) -> Result<Value, ColdError> {
        // Another caller may take the value of a shared read first.
        loop {
            let read = self.1.read(&self.0, cold);
            add(
                &self.1.counters.blocking_reads,
                usize::from(read.status().is_pending()),
            );
            read.wait()?;
            let mut state = read.state.lock();
            if let Some(Ok(value)) = &mut state.result
                && let Some(value) = value.take()
            {
                return Ok(value);
            }
        }
    }

    fn start_read(&self, cold: ColdRef<'_>) -> Option<Arc<dyn ColdRead>> {
        Some(self.1.read(&self.0, cold))
    }

    fn size(&self, data: &[u8]) -> usize {
        Place::decode(data).len
    }

    fn loaded_size(&self, data: &[u8]) -> usize {
        Place::plain_len(data)
    }
}
