//! Checks `maxmemory` and evicts keys to stay within it. [`holdfast_storage::evict`] chooses the keys.
//!
//! Only data counts (ADR 0085). Its size is a sum over all threads, so a thread computes it only when it has used up its [`Headroom`].
//! Eviction frees a little more than necessary, so that the next commands find headroom too (ADR 0062).
//!
//! Must not know: how keys are chosen for eviction.

use std::time::Instant;

use holdfast_base_memory::data;
use holdfast_storage::evict::{EvictionPolicy, NoVictim};
use holdfast_tier::Conditions;

use super::Engine;
use crate::execute;
use crate::execute::Eviction;
use crate::observe::latency::LatencyEvent;
use crate::worker::Worker;

/// Eviction stops at most this fraction of `maxmemory` below the limit.
const SLACK_DIVISOR: u64 = 512;

/// The result of one time-limited eviction run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictionOutcome {
    /// No more eviction is needed for now, so commands may run.
    Proceed,
    /// Eviction ran out of time, and memory use is still over `maxmemory`.
    Unfinished,
    /// Memory use is over `maxmemory`, and values are moving to disk. No key is evicted.
    Cooling,
    /// Memory use is over `maxmemory`, and no key can be evicted.
    OutOfMemory,
}

/// The lowest memory usage seen at the end of an eviction run that ran out of time.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvictionLow {
    config_version: u64,
    used: u64,
}

/// How much memory use may still grow, as of a thread's last exact measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Headroom {
    /// The `maxmemory` that the measurement was compared with.
    maxmemory: u64,
    /// The value of [`data::growth`] above which memory use may exceed `maxmemory`.
    max_growth: i64,
    /// The monotonic time at which memory was last full and no key could be evicted, in ms.
    pub(crate) exhausted_ms: Option<i64>,
    /// The first and the last time of the current run of victims that transactions have held, in steady ms.
    held_victims_ms: Option<(i64, i64)>,
}

impl Headroom {
    /// Returns `true` if memory use is known to be within `maxmemory`, apart from the other threads' unreported growth.
    #[inline]
    pub(crate) fn remains(&self, maxmemory: u64) -> bool {
        self.maxmemory == maxmemory && data::growth() <= self.max_growth
    }

    /// Makes the thread measure again before its next write.
    pub fn forget(&mut self) {
        *self = Self::default();
    }
}

impl Engine {
    /// Returns `true` if the data exceeds `maxmemory`.
    pub fn is_over(&self, maxmemory: u64) -> bool {
        data::total() > maxmemory
    }

    /// Like [`Self::is_over`], but returns `false` if values can move to disk.
    pub fn lacks_room(&self, maxmemory: u64) -> bool {
        !self.cold.can_make_room() && self.is_over(maxmemory)
    }

    /// Measures and records the worker's headroom. Returns it in bytes; it is negative above `maxmemory`.
    fn measure_headroom(&self, w: &mut Worker) -> i64 {
        let maxmemory = w.settings.maxmemory;
        // Read the growth first. Anything that is allocated meanwhile then counts twice rather than not at all.
        let growth = data::growth();
        let counted_bytes = data::total();
        if self.cold.can_make_room() && Conditions::is_short_of_memory(counted_bytes, maxmemory) {
            self.cold.wake_cooler();
        }
        let headroom = i64::try_from(maxmemory).unwrap_or(i64::MAX) - counted_bytes as i64;
        w.headroom.maxmemory = maxmemory;
        // Growth that an exiting thread has not reported is lost, so rely on a measurement only for a little growth.
        w.headroom.max_growth = growth + headroom.min(2 * self.max_slack_bytes());
        headroom
    }

    /// Returns the headroom with which every worker can grow by one step before it measures again.
    fn max_slack_bytes(&self) -> i64 {
        data::GROWTH_STEP_BYTES * self.rows.io_threads as i64
    }

    /// Returns `true` on a replica that leaves eviction to its primary.
    pub fn ignores_maxmemory(&self) -> bool {
        self.role.is_replica() && self.config.replica_ignore_maxmemory()
    }

    /// Evicts keys until memory use is within `maxmemory` or the time limit is reached. Returns `false` if memory is
    /// full and no key can be evicted. The caller must hold no locks.
    pub fn make_room(&self, w: &mut Worker) -> bool {
        self.run_eviction(w) != EvictionOutcome::OutOfMemory
    }

    /// Like [`Engine::make_room`], but also reports whether the time limit was reached.
    #[inline]
    pub(crate) fn run_eviction(&self, w: &mut Worker) -> EvictionOutcome {
        if w.headroom.remains(w.settings.maxmemory) {
            EvictionOutcome::Proceed
        } else {
            self.measure_and_evict(w)
        }
    }

    fn measure_and_evict(&self, w: &mut Worker) -> EvictionOutcome {
        if self.is_eviction_suspended(w) {
            return EvictionOutcome::Proceed;
        }
        let headroom = self.measure_headroom(w);
        if headroom >= 0 {
            return EvictionOutcome::Proceed;
        }
        if self.cold.can_make_room() {
            return EvictionOutcome::Cooling;
        }
        let outcome = if w.settings.policy == EvictionPolicy::NoEviction || w.settings.import_mode {
            EvictionOutcome::OutOfMemory
        } else {
            let cycle = self.observe.begin_event(&self.config);
            let outcome = self.evict_until_time_limit(w, headroom);
            self.observe
                .end_event(LatencyEvent::EvictionCycle, cycle, w.now_ms);
            w.meter.skip(); // eviction does not count toward the command's duration
            outcome
        };
        if outcome != EvictionOutcome::Proceed {
            self.stats.note_exceeded(true, w.steady_ms);
        }
        w.headroom.exhausted_ms = (outcome == EvictionOutcome::OutOfMemory).then_some(w.steady_ms);
        outcome
    }

    /// Returns `true` if no key may be evicted now, as during a pause. Full memory then causes no OOM errors either.
    fn is_eviction_suspended(&self, w: &Worker) -> bool {
        self.ignores_maxmemory() || self.is_frozen_at(w.steady_ms)
    }

    /// Evicts keys until there is some headroom again. `headroom` is the current one, in bytes.
    fn evict_until_time_limit(&self, w: &mut Worker, mut headroom: i64) -> EvictionOutcome {
        const KEYS_PER_TIME_CHECK: u64 = 16;
        let began = Instant::now();
        let limit_us = eviction_limit_us(self.config.maxmemory_eviction_tenacity());
        let slack = ((w.settings.maxmemory / SLACK_DIVISOR) as i64).min(self.max_slack_bytes());
        // Between measurements, this thread's own counters tell how much it has freed.
        let (mut keys, mut freed_bytes, mut unmeasured_bytes) = (0, 0, 0);
        while !self.is_eviction_suspended(w) {
            // Evicting a key on disk frees disk space. Once there is enough of that, values in memory can move there.
            if self.cold.resume_if_reclaimable() {
                return EvictionOutcome::Cooling;
            }
            let before = data::by_thread();
            match execute::evict(w) {
                Ok(Eviction::Held) => return wait_for_victim(w),
                Ok(Eviction::Done) => {}
                Err(NoVictim::NoKeys) if self.measure_headroom(w) < 0 => return EvictionOutcome::OutOfMemory,
                Err(NoVictim::NoKeys | NoVictim::TryLater) => break,
            }
            let bytes = before - data::by_thread();
            w.headroom.held_victims_ms = None;
            keys += 1;
            freed_bytes += bytes.max(0);
            unmeasured_bytes += bytes;
            let is_late = keys % KEYS_PER_TIME_CHECK == 0
                && limit_us.is_some_and(|us| began.elapsed().as_micros() as u64 > us);
            let is_due = unmeasured_bytes >= (slack - headroom).min(data::GROWTH_STEP_BYTES);
            if is_due || is_late {
                (headroom, unmeasured_bytes) = (self.measure_headroom(w), 0);
                // Other threads may use up the slack as fast as this thread frees it.
                if headroom >= slack || (headroom >= 0 && (is_late || freed_bytes >= slack)) {
                    break;
                }
                if is_late {
                    return EvictionOutcome::Unfinished;
                }
            }
        }
        EvictionOutcome::Proceed
    }

    /// Returns `true` if eviction is freeing memory fast enough. One of two conditions must hold:
    ///
    /// - Memory use exceeds `maxmemory` by at most 0.5%.
    /// - Memory use is still falling: it has not been lower since the last configuration change. This lets writes
    ///   continue while eviction works toward a newly lowered `maxmemory`.
    #[cold]
    pub(crate) fn eviction_keeps_up(&self, maxmemory: u64) -> bool {
        let used = data::total();
        let config_version = self.config.version();
        let mut low = self.eviction_low.lock();
        if low.is_none_or(|low| low.config_version != config_version || used <= low.used) {
            *low = Some(EvictionLow { config_version, used });
            return true;
        }
        used.saturating_sub(maxmemory) <= maxmemory / 200
    }
}

/// Handles a victim that a transaction holds. Most holds end within milliseconds, but those in doubt may not.
fn wait_for_victim(w: &mut Worker) -> EvictionOutcome {
    const MAX_WAIT_MS: i64 = 1000;
    let run = w
        .headroom
        .held_victims_ms
        .filter(|(_, last_ms)| w.steady_ms - last_ms < MAX_WAIT_MS);
    let first_ms = run.map_or(w.steady_ms, |(first_ms, _)| first_ms);
    w.headroom.held_victims_ms = Some((first_ms, w.steady_ms));
    match w.steady_ms - first_ms < MAX_WAIT_MS {
        true => EvictionOutcome::Unfinished,
        false => EvictionOutcome::OutOfMemory,
    }
}

/// Converts `maxmemory-eviction-tenacity` to a time limit in µs. The limit rises linearly to 500 µs at tenacity 10,
/// then by 15% per step. Returns `None` (no limit) for tenacity 100.
fn eviction_limit_us(tenacity: u8) -> Option<u64> {
    match tenacity {
        ..=10 => Some(50 * u64::from(tenacity)),
        100.. => None,
        t => Some((500.0 * 1.15f64.powi(i32::from(t) - 10)) as u64),
    }
}
