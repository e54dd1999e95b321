//! Decides whether a command must wait before it is admitted. There are three reasons to wait: CLIENT PAUSE
//! (<https://redis.io/commands/client-pause>), a [`crate::write_stop`], and write throttling.
//!
//! Must not know: how a connection waits.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use holdfast_commands::spec::Flags;

use super::Engine;
use crate::observe::runs_script;
use crate::registry::CommandEntry;
use crate::session::Multi;
use crate::wait::{Wait, WaitReason};

/// The commands that CLIENT PAUSE applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseMode {
    /// Commands that may change data.
    Write,
    /// All commands.
    All,
}

/// The state of CLIENT PAUSE.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// The end of CLIENT PAUSE on the monotonic clock, in ms, or 0.
    until_ms: AtomicI64,
    /// True if CLIENT PAUSE also applies to reads.
    is_for_all: AtomicBool,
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
        self.waits.wake(WaitReason::Pause);
    }

    /// Returns `true` during CLIENT PAUSE or an internal write pause.
    pub fn is_paused(&self) -> bool {
        self.write_stops.pauses_all_slots() || self.is_paused_by_client()
    }

    fn is_paused_by_client(&self) -> bool {
        self.client_pause_left_ms().is_some()
    }

    /// Returns the time until CLIENT PAUSE ends in ms, or `None` if there is no such pause.
    fn client_pause_left_ms(&self) -> Option<u64> {
        match self.pauses.until_ms.load(Ordering::Acquire) {
            0 => None,
            until => u64::try_from(until - self.steady_ms()).ok().filter(|ms| *ms > 0),
        }
    }

    /// Returns how a task waits for the end of the pauses, or `None` if there is none.
    pub fn wait_for_pauses(&self) -> Option<Wait> {
        let (reason, timeout_ms) = (WaitReason::Pause, self.client_pause_left_ms());
        (timeout_ms.is_some() || self.write_stops.pauses_all_slots()).then_some(Wait { reason, timeout_ms })
    }

    /// Like [`Self::wait_for_pauses`], for a running MIGRATE. That may finish during CLUSTER FAILOVER until the log is closed,
    /// because the replica catches up first.
    pub fn wait_for_pauses_of_key_transfer(&self) -> Option<Wait> {
        let is_exempt =
            |wait: &Wait| wait.timeout_ms.is_none() && self.write_stops.awaits_only_cluster_failover();
        self.wait_for_pauses().filter(|wait| !is_exempt(wait))
    }

    /// Returns the fields `paused_reason`, `paused_actions` and `paused_timeout_milliseconds` of INFO, as in Valkey. The
    /// server's own pauses have no timeout.
    pub fn describe_pause(&self) -> (&'static str, &'static str, u64) {
        match (self.client_pause_left_ms(), self.write_stops.reason()) {
            (_, Some(reason)) if self.write_stops.is_in_final_save() => (reason, "all", 0),
            (Some(ms), _) if self.pauses.is_for_all.load(Ordering::Relaxed) => ("client_pause", "all", ms),
            (_, Some(reason)) => (reason, "write", 0),
            (Some(ms), None) => ("client_pause", "write", ms),
            (None, None) => ("none", "none", 0),
        }
    }

    /// Returns `true` if a pause is active at the given monotonic time, in ms.
    #[inline]
    pub fn is_paused_at(&self, steady_ms: i64) -> bool {
        steady_ms < self.pauses.until_ms.load(Ordering::Acquire) || self.write_stops.pauses_all_slots()
    }

    /// Returns `true` if expiry and eviction are suspended. They are suspended while data is being loaded, while
    /// clients are paused, and while a cluster primary has no lease.
    ///
    /// A deletion during a load would reach neither the AOF nor the replicas, because the log starts after the load.
    /// Later commands in the AOF may also still need the key, for example to extend its TTL.
    ///
    /// A primary without a lease may already have been replaced. If it deleted keys, its log would diverge from the new
    /// primary's log, and it would need a full resynchronization.
    pub fn is_frozen_at(&self, steady_ms: i64) -> bool {
        let has_no_lease = || {
            let cluster = self.routing.get();
            cluster.is_some_and(|cluster| !cluster.plane().is_lease_valid())
        };
        self.is_loading() || self.is_paused_at(steady_ms) || has_no_lease()
    }

    /// Returns `true` if a pause is active or writers are being throttled.
    pub fn is_paused_or_throttled(&self) -> bool {
        self.is_paused() || self.throttle.is_on()
    }

    /// Returns `false` if [`Self::pauses`] would be `None` for every command. Does not read the clock.
    #[inline(always)]
    pub(crate) fn may_pause(&self) -> bool {
        self.write_stops.pauses_all_slots()
            || self.pauses.until_ms.load(Ordering::Acquire) != 0
            || self.throttle.is_on()
    }

    /// Returns how the command must wait, either because of a pause or because writes are throttled.
    ///
    /// Pass `true` for `waited` if the client has just finished waiting. The client is then not throttled again, unless
    /// the throttle has stopped writes completely.
    #[cold]
    pub fn pauses(&self, entry: &CommandEntry, multi: Option<&Multi>, waited: bool) -> Option<Wait> {
        let timeout_ms = self.client_pause_left_ms();
        let awaits_only_aof = timeout_ms.is_none() && self.write_stops.awaits_only_aof();
        let writes = |e: &CommandEntry| match awaits_only_aof {
            true => self.needs_aof(e),
            false => e.may_replicate(),
        };
        let runs_writes =
            || entry.is(Flags::RUNS_QUEUE) && multi.is_some_and(|m| m.queue.iter().any(|(e, _)| writes(e)));
        if timeout_ms.is_none() && !self.write_stops.pauses_all_slots() {
            // Throttling does not delay a write that is only being queued in MULTI, because no data changes until EXEC.
            let wait = self.throttle.wait(waited);
            return wait.filter(|_| (writes(entry) && multi.is_none()) || runs_writes());
        }
        let is_for_all = timeout_ms.is_some() && self.pauses.is_for_all.load(Ordering::Relaxed);
        let is_paused = match is_for_all || self.write_stops.is_in_final_save() {
            true => !entry.is(Flags::ALLOW_PAUSED),
            false => writes(entry) || runs_writes(),
        };
        let reason = WaitReason::Pause;
        is_paused.then_some(Wait { reason, timeout_ms })
    }

    /// Returns `true` if the command must wait while the AOF is from before a full sync.
    ///
    /// Messages need no file, and Sentinel replaces a primary that does not answer its PUBLISH. If the file cannot be
    /// written, a script runs, so that its first write gets the error.
    #[cold]
    pub(crate) fn needs_aof(&self, entry: &CommandEntry) -> bool {
        let is_exempt = entry.is(Flags::PUBLISHES) || (runs_script(entry) && self.aof_error().is_some());
        entry.may_replicate() && !is_exempt
    }
}
