//! Limits the time that a query may take.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Units of work between clock reads. One unit is roughly the cost of examining one document.
const WORK_PER_CLOCK_READ: usize = 1024;

/// The time at which a query must stop. Every loop whose length depends on the data calls [`Self::spend`].
#[derive(Debug)]
pub struct QueryDeadline {
    end: Option<Instant>,
    work: Cell<usize>,
    /// The number of writers that are blocked because this partition's queue is full. If nonzero, the query must stop.
    blocked_writers: Option<Arc<AtomicUsize>>,
    must_stop: fn() -> bool,
}

/// The query has run out of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryTimeout {
    /// The query's own time limit has passed.
    #[error("Timeout limit was reached")]
    Elapsed,
    /// The query was stopped because the queue of writes waiting for it reached its size limit.
    #[error("The query was interrupted because too many writes were waiting for the index")]
    Interrupted,
    /// The function given to [`QueryDeadline::stopped_by`] has returned `true`.
    #[error("The query was stopped")]
    Stopped,
}

impl QueryDeadline {
    /// Starts the clock. `None` means no limit.
    pub fn after(limit: Option<Duration>) -> Self {
        Self {
            end: limit.and_then(|limit| Instant::now().checked_add(limit)),
            work: Cell::new(0),
            blocked_writers: None,
            must_stop: || false,
        }
    }

    /// Returns a deadline that calls `must_stop` whenever it reads the clock, and fails if the result is `true`.
    #[must_use]
    pub fn stopped_by(self, must_stop: fn() -> bool) -> Self {
        Self { must_stop, ..self }
    }

    /// Returns the time at which the query must stop, if there is a limit.
    pub fn end(&self) -> Option<Instant> {
        self.end
    }

    /// Records `work` units of work, and fails if the time is up. Reads the clock only once enough work has
    /// accumulated.
    #[inline]
    pub fn spend(&self, work: usize) -> Result<(), QueryTimeout> {
        let total = self.work.get().saturating_add(work);
        if total < WORK_PER_CLOCK_READ {
            self.work.set(total);
            return Ok(());
        }
        self.work.set(0);
        self.check()
    }

    /// Fails if the time is up. Unlike [`Self::spend`], it always reads the clock.
    pub fn check(&self) -> Result<(), QueryTimeout> {
        if (self.must_stop)() {
            return Err(QueryTimeout::Stopped);
        }
        if self.end.is_some_and(|end| Instant::now() >= end) {
            return Err(QueryTimeout::Elapsed);
        }
        match &self.blocked_writers {
            Some(writers) if writers.load(Ordering::Relaxed) > 0 => Err(QueryTimeout::Interrupted),
            _ => Ok(()),
        }
    }

    /// Returns a copy of this deadline that also fails while `blocked_writers` is nonzero.
    pub(crate) fn interrupted_by(&self, blocked_writers: &Arc<AtomicUsize>) -> Self {
        Self {
            end: self.end,
            work: Cell::new(0),
            blocked_writers: Some(Arc::clone(blocked_writers)),
            must_stop: self.must_stop,
        }
    }
}
