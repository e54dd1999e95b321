//! Measures what the running request allocates, and refuses it before the reserve runs out.
//!
//! A request may hold half of what all others have left, so the largest one fails first and some room always remains.
//! Code that can return an error calls [`check`]. Command handlers need not: the iterators of large collections call
//! [`checkpoint`], which unwinds to [`refusable`] as long as the handler has changed nothing.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::budget::MIN_SHARE_BYTES;
use crate::{allocated, data, reserve};

thread_local! {
    /// This thread's allocated bytes and bytes of data when the request began.
    static START: Cell<(i64, i64)> = const { Cell::new((0, 0)) };
    /// True if the thread has allocated enough since the last checkpoint to make another one worthwhile.
    static IS_DUE: Cell<bool> = const { Cell::new(false) };
    /// True while a checkpoint may unwind.
    static IS_REFUSABLE: Cell<bool> = const { Cell::new(false) };
}

/// The error for a request that needs too much memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "ERR the request needs more than the {limit_bytes} bytes that it may take of the memory beside maxmemory. Ask for \
     less at a time, or give the server more memory"
)]
pub struct Refused {
    /// The most that the request could have taken.
    pub limit_bytes: u64,
}

/// Starts to measure a request on this thread.
#[inline]
pub fn begin() {
    START.set((allocated::by_thread(), data::by_thread()));
}

/// Returns what the request has allocated and not freed, apart from the data that it has added.
fn held_bytes() -> u64 {
    let (allocated, data) = START.get();
    (allocated::by_thread() - allocated - (data::by_thread() - data).max(0)).max(0) as u64
}

/// Checks that the request may allocate `more` bytes.
///
/// # Errors
/// Fails if it would then hold more than [`MIN_SHARE_BYTES`], and more than would remain.
pub fn check(more: usize) -> Result<(), Refused> {
    let held = held_bytes();
    let wanted = held.saturating_add(more as u64);
    if wanted <= MIN_SHARE_BYTES {
        return Ok(());
    }
    let limit_bytes = (reserve::room().saturating_add(held) / 2).max(MIN_SHARE_BYTES);
    (wanted <= limit_bytes)
        .then_some(())
        .ok_or(Refused { limit_bytes })
}

/// Calls `work`, and ends it at a [`checkpoint`] if the request needs too much memory.
///
/// # Errors
/// Fails only if `work` has not called [`begin_change`].
#[inline(always)]
pub fn refusable<R>(is_refusable: bool, work: impl FnOnce() -> R) -> Result<R, Refused> {
    IS_REFUSABLE.set(is_refusable);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_REFUSABLE.set(false);
    result.map_err(|payload| match payload.downcast() {
        Ok(refused) => *refused,
        Err(panic) => resume_unwind(panic),
    })
}

/// Makes the rest of the [`refusable`] work run to its end, because it is about to change data.
#[inline(always)]
pub fn begin_change() {
    IS_REFUSABLE.set(false);
}

/// Ends the [`refusable`] work with `refused`. Returns if the work must run to its end.
pub fn refuse(refused: Refused) {
    // Destructors may pass checkpoints, so the flag is cleared first.
    if IS_REFUSABLE.replace(false) {
        resume_unwind(Box::new(refused));
    }
}

/// Calls `work`, which runs to its end. The code after it can be refused if the code before it could.
pub fn uninterrupted<R>(work: impl FnOnce() -> R) -> R {
    let was_refusable = IS_REFUSABLE.replace(false);
    let result = work();
    IS_REFUSABLE.set(was_refusable);
    result
}

/// Ends the [`refusable`] work if the request holds too much memory.
#[inline(always)]
pub fn checkpoint() {
    if IS_DUE.get() {
        refuse_unless_room_for(0);
    }
}

/// Like [`checkpoint`], before an allocation of `bytes`.
#[inline(always)]
pub fn checkpoint_before(bytes: usize) {
    if bytes >= allocated::STEP_BYTES || IS_DUE.get() {
        refuse_unless_room_for(bytes);
    }
}

#[cold]
#[inline(never)]
fn refuse_unless_room_for(bytes: usize) {
    IS_DUE.set(false);
    if IS_REFUSABLE.get()
        && let Err(refused) = check(bytes)
    {
        refuse(refused);
    }
}

pub(crate) fn make_check_due() {
    IS_DUE.set(true);
}
