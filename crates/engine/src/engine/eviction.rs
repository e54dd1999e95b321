//! `maxmemory`: whether there is room, and making some.
//!
//! Must not know: which key goes; see [`holdfast_storage::evict`].

use std::sync::atomic::Ordering;
use std::time::Instant;

use holdfast_config::Param;
use holdfast_storage::evict::Policy;

use super::Engine;
use super::output::CROWDED;
use crate::observe::latency::Event;
use crate::worker::Worker;
use crate::{execute, memory};

impl Engine {
    /// True if more memory is in use than `maxmemory`, without what does not count for it.
    #[inline]
    pub fn is_over(&self, maxmemory: u64) -> bool {
        memory::used() > maxmemory && self.is_over_without_transients(maxmemory)
    }

    fn is_over_without_transients(&self, maxmemory: u64) -> bool {
        let soon_free = self.soon_free();
        // Looked at before and after, as other threads allocate and free replies meanwhile: in doubt nothing is evicted.
        let unsent = memory::unsent();
        let used = memory::used();
        let unsent = unsent.max(memory::unsent());
        used.saturating_sub(soon_free + excused(unsent, maxmemory)) > maxmemory
    }

    /// Bytes that the log keeps for slow replicas, and that wait for the thread `reclaim`.
    fn soon_free(&self) -> u64 {
        self.log.extent().held + self.reclaim.pending_bytes()
    }

    /// Bytes that do not count for `maxmemory`, because they will be free without any eviction ([ADR 0030]):
    ///
    /// - what the log keeps beyond `repl-backlog-size` for replicas that have yet to read it. Each eviction would write more to
    ///   the log, and so on until no key is left;
    /// - values that wait for the thread `reclaim`;
    /// - replies that clients have yet to read, up to `maxmemory` and [`CROWDED`]. More than that counts, so many clients that
    ///   do not read cannot multiply the memory in use.
    ///
    /// [ADR 0030]: ../../../../docs/adr/0030-memory-that-counts.md
    pub fn not_counted(&self) -> u64 {
        let maxmemory = self.config.int(Param::Maxmemory) as u64;
        self.soon_free() + excused(memory::unsent(), maxmemory)
    }

    /// True on a replica whose primary decides what goes.
    pub fn leaves_eviction(&self) -> bool {
        self.role.is_replica() && self.config.flag(Param::ReplicaIgnoreMaxmemory)
    }

    /// Evicts until there is room. False if there is not. No lock may be held.
    pub fn make_room(&self, w: &mut Worker) -> bool {
        memory::publish();
        if !self.is_over(w.maxmemory) {
            return true;
        }
        if self.leaves_eviction() {
            return true;
        }
        if w.import_mode || self.stands_still_at(w.steady_ms) {
            // The data stands still; what would use more memory is held back, or let in as before.
            return true;
        }
        if w.policy == Policy::NoEviction {
            self.stats.note_exceeded(true, w.steady_ms);
            return false;
        }
        self.evicting.store(true, Ordering::Relaxed);
        let began = Instant::now();
        let cycle = self.observe.begin_event(&self.config);
        let samples = self.config.int(Param::MaxmemorySamples) as usize;
        let limit_us = eviction_limit_us(self.config.int(Param::MaxmemoryEvictionTenacity));
        let mut done = false;
        for round in 0u32.. {
            memory::publish();
            if !self.is_over(w.maxmemory) || self.leaves_eviction() {
                done = true;
                break;
            }
            if round.is_multiple_of(16) && limit_us.is_some_and(|us| began.elapsed().as_micros() as u64 > us)
            {
                // Over the time: the command may go on, the next one will evict further.
                self.stats.note_exceeded(true, w.steady_ms);
                done = true;
                break;
            }
            if !self.evict_one(w, samples) {
                break;
            }
        }
        self.evicting.store(false, Ordering::Relaxed);
        self.observe.end_event(Event::EvictionCycle, cycle, w.now_ms);
        w.meter.skip(); // it is not the command's time
        done
    }

    fn evict_one(&self, w: &mut Worker, samples: usize) -> bool {
        let decay = w.access.lfu_decay_minutes;
        for _ in 0..32 {
            let chosen = w
                .pool
                .choose(&self.keyspace, w.policy, samples, decay, w.steady_ms, &mut w.rng);
            let Some(candidate) = chosen else { return false };
            let began = self.observe.begin_event(&self.config);
            if execute::evict(w, candidate.db, &candidate.key) {
                self.observe.end_event(Event::EvictionDel, began, w.now_ms);
                return true;
            }
        }
        // All candidates were gone already: others evict as well.
        true
    }
}

/// The part of unread replies that does not count for `maxmemory`.
fn excused(unsent: u64, maxmemory: u64) -> u64 {
    unsent.min(maxmemory).min(CROWDED as u64)
}

/// `maxmemory-eviction-tenacity` as a time limit: 500 us up to 10, then growing by 15 % a step, none at 100.
fn eviction_limit_us(tenacity: i64) -> Option<u64> {
    match tenacity {
        ..=10 => Some(50 * tenacity.max(0) as u64),
        100.. => None,
        t => Some((500.0 * 1.15f64.powi(t as i32 - 10)) as u64),
    }
}
