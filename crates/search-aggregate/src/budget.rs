//! Tracks the memory and time that one run of a pipeline uses.

use std::time::Instant;

use crate::error::AggregateError;

/// Number of bytes to process between deadline checks, so that the clock is read only occasionally.
const BYTES_PER_CLOCK_READ: usize = 64 * 1024;

/// The resource limits for one run of a pipeline.
#[derive(Clone, Copy, Debug)]
pub struct AggregateLimits {
    /// Approximate memory limit for rows and groups, in bytes.
    pub memory_bytes: usize,
    /// The time at which the run fails with a timeout, or `None` for no time limit.
    pub deadline: Option<Instant>,
    /// Called whenever the deadline is checked. If it returns `true`, the run fails with [`AggregateError::Stopped`].
    pub must_stop: fn() -> bool,
}

/// The resources that a run has used so far.
#[derive(Debug)]
pub(crate) struct RunBudget {
    limits: AggregateLimits,
    used_bytes: usize,
    /// The work since the clock was last read, in bytes processed.
    work_bytes: usize,
    /// The work before the clock was last read, in bytes processed.
    earlier_work_bytes: usize,
    max_work_bytes: usize,
}

impl RunBudget {
    pub fn new(limits: AggregateLimits) -> Self {
        Self {
            limits,
            used_bytes: 0,
            work_bytes: 0,
            earlier_work_bytes: 0,
            max_work_bytes: usize::MAX,
        }
    }

    /// Returns a budget that limits only the bytes processed. Its outcome does not depend on the machine's speed.
    pub fn of_work(max_work_bytes: usize) -> Self {
        Self {
            max_work_bytes,
            ..Self::new(AggregateLimits {
                memory_bytes: usize::MAX,
                deadline: None,
                must_stop: || false,
            })
        }
    }

    /// Records that `bytes` were processed, and fails if the deadline has passed.
    pub fn spend(&mut self, bytes: usize) -> Result<(), AggregateError> {
        self.work_bytes = self.work_bytes.saturating_add(bytes);
        if self.work_bytes < BYTES_PER_CLOCK_READ {
            return Ok(());
        }
        self.earlier_work_bytes =
            (self.earlier_work_bytes).saturating_add(std::mem::take(&mut self.work_bytes));
        if self.earlier_work_bytes > self.max_work_bytes {
            return Err(AggregateError::WorkLimit(self.max_work_bytes));
        }
        if (self.limits.must_stop)() {
            return Err(AggregateError::Stopped);
        }
        if self
            .limits
            .deadline
            .is_some_and(|deadline| Instant::now() >= deadline)
        {
            return Err(AggregateError::Timeout);
        }
        Ok(())
    }

    /// Fails if `bytes` of additional memory would exceed the limit.
    pub fn check_room(&self, bytes: usize) -> Result<(), AggregateError> {
        if self.used_bytes.saturating_add(bytes) > self.limits.memory_bytes {
            return Err(AggregateError::MemoryLimit(self.limits.memory_bytes));
        }
        Ok(())
    }

    /// Counts `bytes` as both memory in use and work done. Fails if the memory limit or the deadline is exceeded.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), AggregateError> {
        self.check_room(bytes)?;
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        self.spend(bytes)
    }

    pub fn release(&mut self, bytes: usize) {
        self.used_bytes = self.used_bytes.saturating_sub(bytes);
    }

    pub fn release_all(&mut self) {
        self.used_bytes = 0;
    }
}
