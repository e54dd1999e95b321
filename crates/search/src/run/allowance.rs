//! The time and memory that one node may spend on a query.
//!
//! Must not know: what they are spent on.

use std::cell::Cell;

use holdfast_search_index::QueryDeadline;

use super::error::QueryError;
use super::meter;

/// Number of copied bytes that count as one unit of work for a [`QueryDeadline`].
const BYTES_PER_UNIT_OF_WORK: usize = 256;
/// Allocations of at least this many bytes are checked against the meter in advance. It sees smaller ones afterwards.
const LARGE_ALLOCATION_BYTES: usize = 1 << 20;

/// Tracks the remaining memory budget and the deadline of a query.
#[derive(Debug)]
pub(super) struct QueryAllowance<'a> {
    pub deadline: &'a QueryDeadline,
    /// The memory that is left, in bytes.
    pub bytes_left: Cell<usize>,
}

impl QueryAllowance<'_> {
    /// Records that `bytes` were allocated and filled. Fails if the memory or the time is used up.
    pub fn charge(&self, bytes: usize) -> Result<(), QueryError> {
        let left = self.bytes_left.get().checked_sub(bytes);
        let (before, left) = (self.bytes_left.get(), left.ok_or(QueryError::Memory)?);
        self.bytes_left.set(left);
        if before / LARGE_ALLOCATION_BYTES != left / LARGE_ALLOCATION_BYTES {
            meter::check_room(0)?;
        }
        Ok(self.deadline.spend(1 + bytes / BYTES_PER_UNIT_OF_WORK)?)
    }

    /// Fails if `bytes` exceeds the remaining memory budget.
    pub fn check_room(&self, bytes: usize) -> Result<(), QueryError> {
        if bytes > self.bytes_left.get() {
            return Err(QueryError::Memory);
        }
        if bytes >= LARGE_ALLOCATION_BYTES {
            meter::check_room(bytes)?;
        }
        Ok(())
    }

    /// Fails if the time is up. Call it before work whose size is not known.
    pub fn check_time(&self) -> Result<(), QueryError> {
        Ok(self.deadline.check()?)
    }
}
