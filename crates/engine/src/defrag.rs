//! Decides when active defragmentation runs and how much time it gets (ADR 0040).
//!
//! Must not know: how values are stored.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use holdfast_config::{Config, Param};
use holdfast_storage::defrag::{DefragCounts, DefragPass};
use holdfast_storage::keyspace::Keyspace;

use crate::memory;

/// Delay after a pass that moved little, because the remaining waste is then outside the keyspace.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A pass that moves at most this percentage of the examined allocations is followed by [`RETRY_DELAY`].
const LOW_HIT_PERCENT: u64 = 1;
/// Upper bound on the work per tick, because the other periodic jobs wait meanwhile.
const MAX_WORK_PER_TICK: Duration = Duration::from_millis(100);

/// The defragmentation fields of INFO.
#[derive(Debug, Default)]
pub struct DefragStats {
    /// Allocations moved.
    pub hits: AtomicU64,
    /// Allocations left in place.
    pub misses: AtomicU64,
    /// Keys with at least one moved allocation.
    pub key_hits: AtomicU64,
    /// Keys with no moved allocation.
    pub key_misses: AtomicU64,
    /// Elapsed time of all passes, in ms.
    pub total_ms: AtomicU64,
    /// Elapsed time of the running pass, in ms.
    pub current_ms: AtomicU64,
    /// Target CPU percentage of the running pass, or 0 if there is none.
    pub cpu_percent: AtomicU64,
}

impl DefragStats {
    pub(crate) fn reset(&self) {
        for counter in [
            &self.hits,
            &self.misses,
            &self.key_hits,
            &self.key_misses,
            &self.total_ms,
        ] {
            counter.store(0, Relaxed);
        }
    }

    fn add(&self, counts: DefragCounts) {
        self.hits.fetch_add(counts.hits, Relaxed);
        self.misses.fetch_add(counts.misses, Relaxed);
        self.key_hits.fetch_add(counts.key_hits, Relaxed);
        self.key_misses.fetch_add(counts.key_misses, Relaxed);
    }
}

/// The state of the periodic defragmentation job.
#[derive(Debug, Default)]
pub struct DefragJob {
    running: Option<RunningPass>,
    retry_at: Option<Instant>,
}

#[derive(Debug)]
struct RunningPass {
    pass: DefragPass,
    started: Instant,
    /// The highest fragmentation during the pass, in percent. Using it keeps the pass from slowing down as it succeeds.
    peak_percent: i64,
    moved: u64,
    examined: u64,
}

impl DefragJob {
    /// Starts, continues or ends a pass. The caller sleeps for `pause` between calls.
    pub fn tick(&mut self, keyspace: &Keyspace, config: &Config, stats: &DefragStats, pause: Duration) {
        if !config.flag(Param::Activedefrag) {
            return self.stop(stats, None);
        }
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let percent = excess_fragmentation_percent(config);
        if self.running.is_none() && percent.is_some() {
            self.running = DefragPass::new().map(|pass| RunningPass {
                pass,
                started: Instant::now(),
                peak_percent: 0,
                moved: 0,
                examined: 0,
            });
        }
        let Some(running) = &mut self.running else { return };
        running.peak_percent = running.peak_percent.max(percent.unwrap_or(0));
        running.work(keyspace, config, stats, pause);
        if running.pass.is_complete(keyspace) {
            let moved_little = running.moved * 100 <= running.examined * LOW_HIT_PERCENT;
            let retry_at = moved_little.then(|| Instant::now() + RETRY_DELAY);
            self.stop(stats, retry_at);
        }
    }

    fn stop(&mut self, stats: &DefragStats, retry_at: Option<Instant>) {
        self.retry_at = retry_at;
        if self.running.take().is_some() {
            stats.current_ms.store(0, Relaxed);
            stats.cpu_percent.store(0, Relaxed);
        }
    }
}

impl RunningPass {
    fn work(&mut self, keyspace: &Keyspace, config: &Config, stats: &DefragStats, pause: Duration) {
        let thresholds = [
            Param::ActiveDefragThresholdLower,
            Param::ActiveDefragThresholdUpper,
        ]
        .map(|param| config.int(param));
        let efforts =
            [Param::ActiveDefragCycleMin, Param::ActiveDefragCycleMax].map(|param| config.int(param));
        let percent = cpu_percent(self.peak_percent, thresholds, efforts);
        stats.cpu_percent.store(percent.into(), Relaxed);
        let deadline = Instant::now() + (pause * percent / (100 - percent)).min(MAX_WORK_PER_TICK);
        let lock_time = Duration::from_micros(config.int(Param::ActiveDefragCycleUs) as u64);
        let max_allocations = config.int(Param::ActiveDefragMaxScanFields) as u64;
        while !self.pass.is_complete(keyspace) && Instant::now() < deadline {
            let unlock_at = deadline.min(Instant::now() + lock_time);
            let counts = self
                .pass
                .advance(keyspace, max_allocations, || Instant::now() >= unlock_at);
            // Waiting for a locked shard would delay the other periodic jobs.
            let Some(counts) = counts else { break };
            self.moved += counts.hits;
            self.examined += counts.hits + counts.misses;
            stats.add(counts);
        }
        let elapsed_ms = self.started.elapsed().as_millis() as u64;
        stats
            .total_ms
            .fetch_add(elapsed_ms - stats.current_ms.swap(elapsed_ms, Relaxed), Relaxed);
    }
}

/// Returns the unused slab space as a percentage of the allocated bytes, if it reaches both thresholds.
fn excess_fragmentation_percent(config: &Config) -> Option<i64> {
    let figures = memory::figures();
    let wasted = figures.active.saturating_sub(figures.allocated);
    let percent = (wasted * 100).checked_div(figures.allocated)? as i64;
    let is_excessive = wasted >= config.int(Param::ActiveDefragIgnoreBytes) as u64
        && percent >= config.int(Param::ActiveDefragThresholdLower);
    is_excessive.then_some(percent)
}

/// Interpolates the CPU percentage between the two fragmentation thresholds.
fn cpu_percent(fragmentation: i64, [lower, upper]: [i64; 2], [min, max]: [i64; 2]) -> u32 {
    let percent = min + (fragmentation - lower) * (max - min) / (upper - lower).max(1);
    percent.max(min).min(max) as u32
}
