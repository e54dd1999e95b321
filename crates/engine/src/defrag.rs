//! Decides when active defragmentation runs and how much time it gets (ADR 0040).
//!
//! Must not know: how values are stored.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use holdfast_config::Config;
use holdfast_storage::defrag::{DefragCounts, DefragPass};
use holdfast_storage::keyspace::Keyspace;

use crate::{cold, memory};

/// Delay before the next pass if the last pass moved few allocations. In that case, the remaining fragmentation is
/// outside the keyspace, so another pass would not help.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// If a pass moves at most this percentage of the allocations that it examines, the next pass waits for
/// [`RETRY_DELAY`].
const LOW_HIT_PERCENT: u64 = 1;
/// Maximum time spent on defragmentation in one tick. The other periodic jobs cannot run during this time.
const MAX_WORK_PER_TICK: Duration = Duration::from_millis(100);

/// The highest effective `active-defrag-ignore-bytes` while values go cold.
const MAX_IGNORED_WITH_COLD_BYTES: u64 = 4 << 20;

/// The defragmentation fields of INFO.
#[derive(Debug, Default)]
pub struct DefragStats {
    /// Allocations moved.
    pub hits: AtomicU64,
    /// Number of allocations that were examined but not moved.
    pub misses: AtomicU64,
    /// Keys with at least one moved allocation.
    pub key_hits: AtomicU64,
    /// Number of scanned keys for which no allocation was moved.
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
    /// True if the running pass has been urgent, so that it runs to its end.
    was_urgent: bool,
}

#[derive(Debug)]
struct RunningPass {
    pass: DefragPass,
    started: Instant,
    /// The highest fragmentation seen during this pass, in percent. The pass's share of CPU time is based on this peak.
    /// If it were based on the current value, the pass would slow down as the fragmentation drops.
    peak_percent: i64,
    moved: u64,
    examined: u64,
}

impl DefragJob {
    /// Does one step of defragmentation: starts, continues or ends a pass over the keyspace. `pause` is how long the
    /// caller sleeps between two calls. If `is_urgent`, the process is near its limit, and `activedefrag` does not matter.
    pub fn tick(
        &mut self,
        keyspace: &Keyspace,
        config: &Config,
        stats: &DefragStats,
        pause: Duration,
        is_urgent: bool,
    ) {
        self.was_urgent = is_urgent || (self.was_urgent && self.running.is_some());
        // Values that go cold leave holes, so the resident set would not fall without this.
        if !config.activedefrag() && !cold::is_enabled(config) && !self.was_urgent {
            return self.stop(stats, None);
        }
        if self.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let percent = excess_fragmentation_percent(config, is_urgent);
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
            config.active_defrag_threshold_lower(),
            config.active_defrag_threshold_upper(),
        ];
        let efforts = [config.active_defrag_cycle_min(), config.active_defrag_cycle_max()];
        let percent = cpu_percent(self.peak_percent, thresholds, efforts);
        stats.cpu_percent.store(percent.into(), Relaxed);
        let deadline = Instant::now() + (pause * percent / (100 - percent)).min(MAX_WORK_PER_TICK);
        let lock_time = config.active_defrag_cycle();
        let max_allocations = config.active_defrag_max_scan_fields();
        while !self.pass.is_complete(keyspace) && Instant::now() < deadline {
            let unlock_at = deadline.min(Instant::now() + lock_time);
            let counts = self
                .pass
                .advance(keyspace, max_allocations, || Instant::now() >= unlock_at);
            // Stop for now if another thread has locked the stripe. Waiting for the lock would delay the other periodic
            // jobs.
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

/// Returns the fragmentation: the unused space in the allocator's slabs, as a percentage of the allocated bytes.
/// Returns `None` if the unused space is below the configured minimum, either in bytes or in percent.
fn excess_fragmentation_percent(config: &Config, is_urgent: bool) -> Option<i64> {
    let figures = memory::figures();
    let wasted = figures.active.saturating_sub(figures.allocated);
    let percent = (wasted * 100).checked_div(figures.allocated)? as i64;
    let ignored = match cold::is_enabled(config) || is_urgent {
        true => config
            .active_defrag_ignore_bytes()
            .min(MAX_IGNORED_WITH_COLD_BYTES),
        false => config.active_defrag_ignore_bytes(),
    };
    let is_excessive = wasted >= ignored && percent >= config.active_defrag_threshold_lower();
    is_excessive.then_some(percent)
}

/// Returns the percentage of CPU time to spend on defragmentation. It grows linearly from `min` to `max` as
/// `fragmentation` grows from `lower` to `upper`.
fn cpu_percent(fragmentation: i64, [lower, upper]: [i64; 2], [min, max]: [i64; 2]) -> u32 {
    let percent = min + (fragmentation - lower) * (max - min) / (upper - lower).max(1);
    percent.max(min).min(max) as u32
}
