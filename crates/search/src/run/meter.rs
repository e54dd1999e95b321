//! Measures the memory of the query that runs on this thread, and stops it if it is over its budget or if its client was
//! killed (ADR 0054).
//!
//! The meter reads the allocator's counters for the thread, so it sees every allocation, whichever code makes it.
//!
//! Must not know: what a query does.

use std::cell::RefCell;
use std::sync::Arc;

use holdfast_base_memory::budget::{MIN_SHARE_BYTES, MemoryBudget};
use holdfast_engine::Engine;
use holdfast_engine::client::Client;
use holdfast_engine::memory::{self, MemoryCharge};
use tokio_util::sync::CancellationToken;

use super::error::QueryError;
use crate::SearchService;

/// A query's charge is updated when it differs from the measured memory by this many bytes.
const CHARGE_STEP_BYTES: u64 = 256 << 10;

thread_local! {
    static METER: RefCell<Option<QueryMeter>> = const { RefCell::new(None) };
}

struct QueryMeter {
    /// The thread's allocated bytes at the start of the query.
    start_bytes: i64,
    budget: MemoryBudget,
    charge: MemoryCharge,
    requester: QueryRequester,
    /// The error for which [`must_stop`] has returned `true`.
    stop_reason: Option<QueryError>,
}

/// The receiver of a query's result. The query stops when the result is no longer wanted.
pub(crate) enum QueryRequester {
    Client(Arc<Client>),
    /// The node that coordinates the query. The token is cancelled when that node stops waiting.
    Coordinator(CancellationToken),
}

/// Removes this thread's meter when dropped, even if the query panics.
struct MeterGuard;

impl SearchService {
    /// Returns the budget of all queries and cursors together.
    pub fn query_budget(&self) -> MemoryBudget {
        MemoryBudget {
            pool: self.query_memory.clone(),
            limit_bytes: total_limit(&self.engine),
        }
    }

    /// Runs `query` under a meter. `parsed_bytes` is the memory of the parsed command, which was allocated before this
    /// call.
    pub(crate) fn metered<T, E: From<QueryError>>(
        &self,
        parsed_bytes: i64,
        requester: QueryRequester,
        query: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        METER.set(Some(QueryMeter {
            start_bytes: memory::allocated_by_thread() - parsed_bytes,
            budget: self.query_budget(),
            charge: self.query_memory.charge(),
            requester,
            stop_reason: None,
        }));
        let _guard = MeterGuard;
        let result = query();
        let stop_reason = METER.with_borrow_mut(|meter| meter.as_mut()?.stop_reason.take());
        stop_reason.map_or(result, |reason| Err(reason.into()))
    }
}

/// Returns the budget of all queries and cursors together, in bytes.
pub(crate) fn total_limit(engine: &Engine) -> u64 {
    engine.share_up_to(memory::Share::Queries, u64::MAX)
}

/// Fails if this thread's query must stop, or if it has no room for `more_bytes`.
pub(crate) fn check_room(more_bytes: usize) -> Result<(), QueryError> {
    METER.with_borrow_mut(|meter| meter.as_mut().map_or(Ok(()), |meter| meter.check(more_bytes)))
}

/// Returns `true` if this thread's query must stop. [`SearchService::metered`] then returns the reason, in place of the
/// query's own result.
pub(crate) fn must_stop() -> bool {
    METER.with_borrow_mut(|meter| {
        meter.as_mut().is_some_and(|meter| {
            meter.stop_reason = meter.stop_reason.take().or_else(|| meter.check(0).err());
            meter.stop_reason.is_some()
        })
    })
}

/// Frees `value`, which has a charge of its own. The freed bytes do not lower the measured memory of this thread's query.
pub(crate) fn drop_unmetered<T>(value: T) {
    let before = memory::allocated_by_thread();
    drop(value);
    let freed_bytes = before - memory::allocated_by_thread();
    METER.with_borrow_mut(|meter| {
        if let Some(meter) = meter {
            meter.start_bytes -= freed_bytes;
        }
    });
}

impl QueryMeter {
    fn used_bytes(&self) -> u64 {
        (memory::allocated_by_thread() - self.start_bytes).max(0) as u64
    }

    fn check(&mut self, more_bytes: usize) -> Result<(), QueryError> {
        let is_unwanted = match &self.requester {
            QueryRequester::Client(client) => client.is_killed(),
            QueryRequester::Coordinator(token) => token.is_cancelled(),
        };
        if is_unwanted {
            return Err(QueryError::Killed);
        }
        let used = self.used_bytes();
        let needed = used.saturating_add(more_bytes as u64);
        if needed.max(self.charge.bytes()) <= MIN_SHARE_BYTES {
            return Ok(());
        }
        if used.abs_diff(self.charge.bytes()) >= CHARGE_STEP_BYTES {
            self.charge.set(used);
        }
        let within_share = self.budget.check(&self.charge, needed);
        within_share.map_err(|exceeded| QueryError::TotalMemory(exceeded.0))
    }
}

impl Drop for MeterGuard {
    fn drop(&mut self) {
        METER.set(None);
    }
}
