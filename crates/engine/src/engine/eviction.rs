//! Checks `maxmemory` and evicts keys to stay within it. [`holdfast_storage::evict`] chooses the keys.
//!
//! Must not know: how keys are chosen for eviction.

use std::ops::ControlFlow;
use std::time::Instant;

use holdfast_storage::evict::EvictionPolicy;

use super::Engine;
use crate::observe::latency::LatencyEvent;
use crate::worker::Worker;
use crate::{execute, memory};

/// The lowest result of [`Engine::cache_budget`].
const MIN_CACHE_BUDGET_BYTES: u64 = 16 << 20;

/// The result of one time-limited eviction run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictionOutcome {
    /// No more eviction is needed for now, so commands may run.
    Proceed,
    /// Eviction ran out of time, and memory use is still over `maxmemory`.
    Unfinished,
    /// Memory use is over `maxmemory`, and no key can be evicted.
    OutOfMemory,
}

/// The lowest memory usage seen at the end of an eviction run that ran out of time.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvictionLow {
    config_version: u64,
    used: u64,
}

impl Engine {
    /// Returns `true` if memory use exceeds `maxmemory`. The bytes reported by `uncounted_bytes` are excluded.
    #[inline]
    pub fn is_over(&self, maxmemory: u64) -> bool {
        memory::used() > maxmemory && self.is_over_without_transients(maxmemory)
    }

    fn is_over_without_transients(&self, maxmemory: u64) -> bool {
        let pending_free_bytes = self.pending_free_bytes();
        // Other threads can change the exempt bytes at any time, so sample them both before and after `used`. Take the
        // larger sample, because subtracting too little would evict keys needlessly.
        let exempt = self.exempt_bytes();
        let used = memory::used();
        let exempt = exempt.max(self.exempt_bytes());
        used.saturating_sub(pending_free_bytes + exempt) > maxmemory
    }

    /// Returns the number of bytes that will soon be freed: log data kept for slow replicas, and values queued for the
    /// `reclaim` thread.
    fn pending_free_bytes(&self) -> u64 {
        self.log.extent().held + self.reclaim.pending_bytes()
    }

    /// Returns the bytes that do not count toward `maxmemory`, because they will be freed without eviction ([ADR
    /// 0030]):
    ///
    /// - Log data beyond `repl-backlog-size` that replicas have yet to read. If this data counted, each eviction would
    ///   grow the log and cause another eviction, until no key was left.
    /// - Values waiting for the `reclaim` thread.
    /// - Memory that has its own budget, and is held under a [`memory::MemoryCharge`].
    /// - The buffers of clients, and the tracking table. Both have limits of their own.
    ///
    /// [ADR 0030]: ../../../../docs/internals/adr/0030-memory-accounting.md
    pub fn uncounted_bytes(&self) -> u64 {
        self.pending_free_bytes() + self.exempt_bytes()
    }

    /// Returns the bytes that have a budget of their own.
    fn exempt_bytes(&self) -> u64 {
        memory::charged() + memory::client_buffers() + self.tracking.bytes() as u64
    }

    /// Returns the budget of the script cache, and that of the tracking table, in bytes.
    pub fn cache_budget(&self) -> usize {
        (self.memory_limit() / 8).max(MIN_CACHE_BUDGET_BYTES) as usize
    }

    /// Updates the limits of client buffers and the tracking table, which follow the configuration and the free memory.
    pub fn update_budgets(&self) {
        let maxmemory = self.config.maxmemory();
        let used = memory::used().saturating_sub(memory::client_buffers());
        self.client_memory
            .set_limit(self.config.maxmemory_clients(), maxmemory);
        self.client_memory
            .set_automatic_limit(memory::process_limit(), used, maxmemory);
        self.tracking.set_budget(self.cache_budget());
    }

    /// Returns the limit of which memory budgets are a fraction, in bytes: the lowest of `maxmemory`, the cgroup's limit
    /// and the machine's memory.
    pub fn memory_limit(&self) -> u64 {
        holdfast_base_threads::budget::effective_limit(self.config.maxmemory())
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
    pub(crate) fn run_eviction(&self, w: &mut Worker) -> EvictionOutcome {
        if !self.should_evict(w) {
            return EvictionOutcome::Proceed;
        }
        if w.settings.policy == EvictionPolicy::NoEviction || w.settings.import_mode {
            self.stats.note_exceeded(true, w.steady_ms);
            return EvictionOutcome::OutOfMemory;
        }
        let cycle = self.observe.begin_event(&self.config);
        let outcome = self.evict_until_time_limit(w);
        self.observe
            .end_event(LatencyEvent::EvictionCycle, cycle, w.now_ms);
        w.meter.skip(); // eviction does not count toward the command's duration
        outcome
    }

    /// Returns `true` if memory is full and eviction is allowed. When eviction is suspended, as during a pause, full
    /// memory causes no OOM errors either.
    fn should_evict(&self, w: &Worker) -> bool {
        memory::publish();
        self.is_over(w.settings.maxmemory) && !self.ignores_maxmemory() && !self.is_frozen_at(w.steady_ms)
    }

    fn evict_until_time_limit(&self, w: &mut Worker) -> EvictionOutcome {
        const KEYS_PER_TIME_CHECK: usize = 16;
        let began = Instant::now();
        let samples = self.config.maxmemory_samples();
        let limit_us = eviction_limit_us(self.config.maxmemory_eviction_tenacity());
        loop {
            for _ in 0..KEYS_PER_TIME_CHECK {
                if let ControlFlow::Break(outcome) = self.evict_one(w, samples) {
                    return outcome;
                }
                if !self.should_evict(w) {
                    return EvictionOutcome::Proceed;
                }
            }
            if limit_us.is_some_and(|us| began.elapsed().as_micros() as u64 > us) {
                self.stats.note_exceeded(true, w.steady_ms);
                return EvictionOutcome::Unfinished;
            }
        }
    }

    /// Returns `true` if eviction is freeing memory fast enough. One of two conditions must hold:
    ///
    /// - Memory use exceeds `maxmemory` by at most 0.5%.
    /// - Memory use is still falling: it has not been lower since the last configuration change. This lets writes
    ///   continue while eviction works toward a newly lowered `maxmemory`.
    #[cold]
    pub(crate) fn eviction_keeps_up(&self, maxmemory: u64) -> bool {
        let used = memory::used().saturating_sub(self.uncounted_bytes());
        let config_version = self.config.version();
        let mut low = self.eviction_low.lock();
        if low.is_none_or(|low| low.config_version != config_version || used <= low.used) {
            *low = Some(EvictionLow { config_version, used });
            return true;
        }
        used.saturating_sub(maxmemory) <= maxmemory / 200
    }

    /// Tries to evict one key. Returns `Continue` on success, and otherwise `Break` with the outcome of the eviction
    /// run.
    fn evict_one(&self, w: &mut Worker, samples: usize) -> ControlFlow<EvictionOutcome> {
        let decay = w.settings.access.lfu_decay_minutes;
        for _ in 0..32 {
            let chosen = w.pool.choose(
                &self.keyspace,
                w.settings.policy,
                samples,
                decay,
                w.steady_ms,
                &mut w.rng,
            );
            let Some(candidate) = chosen else {
                return ControlFlow::Break(EvictionOutcome::OutOfMemory);
            };
            let began = self.observe.begin_event(&self.config);
            if execute::evict(w, candidate.db, &candidate.key) {
                self.observe.end_event(LatencyEvent::EvictionDel, began, w.now_ms);
                return ControlFlow::Continue(());
            }
        }
        // No key was evicted: the chosen keys are in hidden slots, or other threads evicted them first. The next
        // command will try again.
        ControlFlow::Break(EvictionOutcome::Proceed)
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
