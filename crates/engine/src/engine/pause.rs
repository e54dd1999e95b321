//! Decides whether a command must wait before it is admitted. There are three reasons to wait: CLIENT PAUSE
//! (<https://redis.io/commands/client-pause>), a write pause that the server started, and write throttling.
//!
//! Must not know: how a connection waits.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};

use holdfast_commands::spec::Flags;

use super::Engine;
use crate::registry::CommandEntry;
use crate::session::Multi;

/// The commands that CLIENT PAUSE applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseMode {
    /// Commands that may change data.
    Write,
    /// All commands.
    All,
}

/// A reason for pausing writes, other than CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WritePause {
    /// A FAILOVER command is in progress.
    Failover = 1,
    /// The server is waiting for its replicas before shutdown.
    Shutdown = 2,
    /// This primary is handing over to a replica in a manual cluster failover.
    ManualFailover = 4,
}

/// The pauses that are in effect.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// The end of CLIENT PAUSE on the monotonic clock, in ms, or 0.
    until_ms: AtomicI64,
    /// True if CLIENT PAUSE also applies to reads.
    is_for_all: AtomicBool,
    /// The reasons why writes are paused, as bits of [`WritePause`].
    holds: AtomicU8,
}

impl Engine {
    /// Pauses commands until `until_ms` on the monotonic clock. If a pause is already active, this call can extend it
    /// or make it stricter, but never shortens or relaxes it.
    pub fn pause(&self, until_ms: i64, mode: PauseMode) {
        if !self.is_paused_by_client() {
            self.pauses.is_for_all.store(false, Ordering::Relaxed);
        }
        if mode == PauseMode::All {
            self.pauses.is_for_all.store(true, Ordering::Relaxed);
        }
        self.pauses.until_ms.fetch_max(until_ms, Ordering::Release);
    }

    /// Ends the pause.
    pub fn unpause(&self) {
        self.pauses.until_ms.store(0, Ordering::Release);
        self.wake_all();
    }

    /// Starts or ends the write pause identified by `why`. CLIENT UNPAUSE has no effect on these pauses.
    pub fn set_write_pause(&self, why: WritePause, on: bool) {
        if on {
            self.pauses.holds.fetch_or(why as u8, Ordering::AcqRel);
        } else {
            self.pauses.holds.fetch_and(!(why as u8), Ordering::AcqRel);
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        for client in self.clients.all() {
            client.waker.wake();
        }
    }

    /// Returns `true` during CLIENT PAUSE or an internal write pause.
    pub fn is_paused(&self) -> bool {
        self.has_write_pause() || self.is_paused_by_client()
    }

    fn has_write_pause(&self) -> bool {
        self.pauses.holds.load(Ordering::Acquire) != 0
    }

    fn is_paused_by_client(&self) -> bool {
        let until = self.pauses.until_ms.load(Ordering::Acquire);
        until > 0 && self.steady_ms() < until
    }

    /// Returns `true` if a pause is active at the given monotonic time, in ms.
    #[inline]
    pub fn is_paused_at(&self, steady_ms: i64) -> bool {
        steady_ms < self.pauses.until_ms.load(Ordering::Acquire) || self.has_write_pause()
    }

    /// Returns `true` if expiry and eviction are suspended. They are suspended while clients are paused, and while a
    /// cluster primary has no lease.
    ///
    /// A primary without a lease may already have been replaced. If it deleted keys, its log would diverge from the new
    /// primary's log, and it would need a full resynchronization.
    pub fn is_frozen_at(&self, steady_ms: i64) -> bool {
        let has_no_lease = || {
            let cluster = self.routing.get();
            cluster.is_some_and(|cluster| !cluster.plane().is_lease_valid())
        };
        self.is_paused_at(steady_ms) || has_no_lease()
    }

    /// Returns `true` if a pause is active or writers are being throttled.
    pub fn is_paused_or_throttled(&self) -> bool {
        self.is_paused() || self.throttle.is_on()
    }

    /// Returns the time until the pause ends in ms, or 0 if there is no pause.
    pub fn pause_left_ms(&self) -> u64 {
        /// Polling interval during an internal write pause, in ms. Clients are also woken when the pause ends.
        const POLL_INTERVAL_MS: u64 = 100;
        if self.has_write_pause() {
            return POLL_INTERVAL_MS;
        }
        match self.pauses.until_ms.load(Ordering::Acquire) {
            0 => 0,
            until => (until - self.steady_ms()).max(0) as u64,
        }
    }

    /// Returns `false` if [`Self::pauses`] would be `false` for every command. Does not read the clock.
    #[inline(always)]
    pub(crate) fn may_pause(&self) -> bool {
        self.has_write_pause() || self.pauses.until_ms.load(Ordering::Acquire) != 0 || self.throttle.is_on()
    }

    /// Returns `true` if the command must wait, either because of a pause or because writes are throttled.
    ///
    /// Pass `true` for `waited` if the client has just finished waiting. The client is then not throttled again, unless
    /// the throttle has stopped writes completely.
    #[cold]
    pub fn pauses(&self, entry: &CommandEntry, multi: Option<&Multi>, waited: bool) -> bool {
        let paused = self.has_write_pause()
            || (self.pauses.until_ms.load(Ordering::Acquire) != 0 && self.is_paused_by_client());
        if !paused && (!self.throttle.is_on() || (waited && !self.throttle.stops())) {
            return false;
        }
        self.must_wait(paused, entry, multi)
    }

    #[cold]
    fn must_wait(&self, paused: bool, entry: &CommandEntry, multi: Option<&Multi>) -> bool {
        let writes = |e: &CommandEntry| e.spec.flags.any(Flags::WRITE.or(Flags::MAY_REPLICATE));
        if self.pauses.is_for_all.load(Ordering::Relaxed) && self.is_paused_by_client() {
            return !entry.is(Flags::ALLOW_PAUSED);
        }
        // Throttling does not delay a write that is only being queued in MULTI, because no data changes until EXEC.
        (writes(entry) && (paused || multi.is_none()))
            || (entry.is(Flags::RUNS_QUEUE) && multi.is_some_and(|m| m.queue.iter().any(|(e, _)| writes(e))))
    }
}
