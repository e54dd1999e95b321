//! Limits the time that a query may take.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_search_query::matching::MAX_WILDCARD_STEPS;

/// Units of work between clock reads. One unit is roughly the cost of examining one document.
const WORK_PER_CLOCK_READ: usize = 1024;

/// The time at which a query must stop. Every loop whose length depends on the data calls [`Self::spend`].
#[derive(Debug)]
pub struct QueryDeadline {
    end: Option<Instant>,
    work: Cell<usize>,
    /// The version of the latest interrupted view, and that of this query's view. The query stops if they are equal.
    interruption: Option<(Arc<AtomicU64>, u64)>,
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
    /// One comparison of a wildcard pattern has taken too long. It cannot be interrupted, so it has a limit of its own.
    #[error("A wildcard pattern needs more than {MAX_WILDCARD_STEPS} steps for one word or tag")]
    WildcardSteps,
}

impl QueryDeadline {
    /// Starts the clock. `None` means no limit.
    pub fn after(limit: Option<Duration>) -> Self {
        Self {
            end: limit.and_then(|limit| Instant::now().checked_add(limit)),
            work: Cell::new(0),
            interruption: None,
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
        match &self.interruption {
            Some((latest, own)) if latest.load(Ordering::Relaxed) == *own => Err(QueryTimeout::Interrupted),
            _ => Ok(()),
        }
    }

    /// Returns a copy of this deadline that also fails once `interrupted` holds `version`.
    pub(crate) fn interrupted_by(&self, interrupted: &Arc<AtomicU64>, version: u64) -> Self {
        Self {
            end: self.end,
            work: Cell::new(0),
            interruption: Some((Arc::clone(interrupted), version)),
            must_stop: self.must_stop,
        }
    }
}
