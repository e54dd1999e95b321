//! Periodic replication work on the primary. Starts scheduled snapshots, pings the replicas, and enforces timeouts and
//! lag limits. Also throttles writers during full syncs.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_engine::memory;
use holdfast_engine::rows::RowOwner;
use holdfast_engine::stats::Counters;
use holdfast_engine::throttle::Cause;
use holdfast_replication_log::{FullSyncThrottle, ThrottleSample};

use super::{AttachedReplica, ReplicaStage, sync};
use crate::Replication;

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// The times at which the periodic tasks last ran.
#[derive(Debug, Default)]
pub struct CronTimes {
    second_ms: i64,
    /// Start of the current ping period. `None` before the first tick.
    ping_ms: Option<i64>,
}

/// Runs the periodic replication tasks. Called on every cron tick.
pub fn run(replication: &Arc<Replication>, steady_ms: i64) {
    sync::start_if_due(replication);
    limit_lag(replication, steady_ms);
    replication.sentinel.expire(&replication.engine);
    let primary = &replication.primary;
    let mut clock = primary.clock.lock();
    if steady_ms - clock.second_ms < 1000 {
        return;
    }
    clock.second_ms = steady_ms;
    end_silent(replication, steady_ms);
    primary.refresh_good(replication);
    let period_ms = replication.engine.config.repl_ping_replica_period_s() * 1000;
    if steady_ms - *clock.ping_ms.get_or_insert(steady_ms) >= period_ms {
        clock.ping_ms = Some(steady_ms);
        if primary.count() > 0 && replication.append_control(PING).is_some() {
            replication.engine.log.notify();
        }
    }
    let ttl_s = replication.engine.config.repl_backlog_ttl_s();
    if primary.drop_unused_backlog(replication, steady_ms, ttl_s) {
        tracing::info!("Replication backlog freed after {ttl_s} seconds without connected replicas.");
    }
}

/// Disconnects replicas whose lag exceeds `client-output-buffer-limit replica`. The limit does not apply while a
/// replica catches up after starting a full sync. During that time, the primary throttles writers instead.
pub fn limit_lag(replication: &Replication, steady_ms: i64) {
    let primary = &replication.primary;
    for replica in primary.replicas() {
        let lag = match replica.stage() {
            ReplicaStage::Online => replication
                .engine
                .log
                .end_offset()
                .saturating_sub(replica.place()),
            ReplicaStage::Waiting | ReplicaStage::Sending | ReplicaStage::Sent => 0,
        };
        let client = &replica.client;
        client.output.store(lag as usize, Ordering::Relaxed);
        if replica.is_catching_up() || client.is_killed() {
            continue;
        }
        if replication.engine.over_hard_limit(client, lag as usize)
            || replication.engine.over_soft_limit(client, steady_ms)
        {
            disconnect_lagging(replication, &replica, lag, steady_ms);
        }
    }
}

/// Disconnects a replica for lagging by `lag` bytes.
fn disconnect_lagging(replication: &Replication, replica: &AttachedReplica, lag: u64, steady_ms: i64) {
    let primary = &replication.primary;
    // Several threads check the lag. Only the first one counts the disconnect.
    let mut lagged = primary.lagged.lock();
    if replica.client.is_killed() {
        return;
    }
    tracing::warn!(
        "Client {} scheduled to be closed ASAP for overcoming of output buffer limits: replica {} is {lag} bytes behind.",
        holdfast_engine::client::client_line(&replica.client, steady_ms),
        replica.name()
    );
    primary.counts.lagged.fetch_add(1, Ordering::Relaxed);
    lagged.note(replica, steady_ms);
    let mut counters = Counters {
        output_limit_disconnections: 1,
        ..Counters::default()
    };
    replication
        .engine
        .stats
        .add(replication.engine.rows.of(RowOwner::Shared), &mut counters);
    replica.client.kill();
}

/// Enforces `repl-timeout`. Disconnects a replica if it has sent nothing for that long, or if its snapshot transfer has
/// been stuck for that long.
fn end_silent(replication: &Replication, steady_ms: i64) {
    let timeout_ms = replication.engine.config.repl_timeout().as_millis() as i64;
    let primary = &replication.primary;
    for replica in primary.replicas() {
        let what = match replica.stage() {
            ReplicaStage::Online if !replica.is_old && replica.silent_ms(steady_ms) > timeout_ms => {
                "streaming sync"
            }
            ReplicaStage::Sending if replica.stuck_ms(steady_ms) > timeout_ms => "full sync",
            ReplicaStage::Online | ReplicaStage::Sending | ReplicaStage::Waiting | ReplicaStage::Sent => {
                continue;
            }
        };
        if !replica.client.is_killed() {
            tracing::warn!("Disconnecting timedout replica ({what}): {}", replica.name());
            primary.counts.timed_out.fetch_add(1, Ordering::Relaxed);
            replica.client.kill();
        }
    }
}

/// Tracks the replicas that were disconnected because they lagged. If that happens to a replica twice, its next full
/// sync is delayed. Each further disconnect increases the delay. Otherwise, a replica that is too slow would cause one
/// full sync after another.
#[derive(Debug, Default)]
pub struct Lagged(HashMap<String, (u32, i64)>);

impl Lagged {
    /// How long a disconnect is remembered, in ms.
    const RETENTION_MS: i64 = 3600 * 1000;
    const INITIAL_DELAY: Duration = Duration::from_secs(10);
    const MAX_DELAY: Duration = Duration::from_secs(600);
    const MAX_ENTRIES: usize = 128;

    fn note(&mut self, replica: &AttachedReplica, steady_ms: i64) {
        self.note_name(replica.name(), steady_ms);
    }

    fn note_name(&mut self, name: String, steady_ms: i64) {
        self.0.retain(|_, (_, at)| steady_ms - *at < Self::RETENTION_MS);
        if self.0.len() < Self::MAX_ENTRIES {
            let (times, at) = self.0.entry(name).or_default();
            *times = times.saturating_add(1);
            *at = steady_ms;
        }
    }

    /// Returns the delay before the replica's next full sync, if any.
    pub fn penalty(&mut self, replica: &AttachedReplica, steady_ms: i64) -> Option<Duration> {
        self.penalty_of(&replica.name(), steady_ms)
    }

    fn penalty_of(&self, name: &str, steady_ms: i64) -> Option<Duration> {
        let (times, at) = self.0.get(name)?;
        let again = times
            .checked_sub(2)
            .filter(|_| steady_ms - at < Self::RETENTION_MS)?;
        let wait = Self::INITIAL_DELAY.saturating_mul(1u32.checked_shl(again).unwrap_or(u32::MAX));
        Some(wait.min(Self::MAX_DELAY))
    }
}

// ---- writer throttling ----

/// Fixed part of the default memory budget for full syncs, in bytes. The budget is this value plus 5% of used memory.
const BASE_BUDGET_BYTES: u64 = 64 << 20;
/// How long a replica may stall while writers are throttled, in ms. After that, the replica is disconnected.
const STALL_TIMEOUT_MS: i64 = 10_000;
/// Minimum and maximum time between throttle updates, in ms. The minimum is used once more than a quarter of the memory
/// budget for full syncs is taken.
const MIN_PACING_INTERVAL_MS: u64 = 2;
const MAX_PACING_INTERVAL_MS: u64 = 20;
/// Assumed peak write rate, in bytes per ms. It determines how often the throttle is updated. Between two updates,
/// clients that write at this rate should fill at most a quarter of the budget for full syncs.
const PEAK_WRITE_BYTES_PER_MS: u64 = 800_000;

/// Starts a thread that throttles writers while replicas are catching up. The thread exits once no replica is catching
/// up.
pub fn begin_pacing(replication: &Arc<Replication>) {
    let primary = &replication.primary;
    if primary.pacing.swap(true, Ordering::AcqRel) {
        return;
    }
    let paced = Arc::clone(replication);
    let thread = holdfast_base_threads::jobs::spawn("sync-pace", move || pace(&paced));
    if let Err(error) = thread {
        primary.pacing.store(false, Ordering::Release);
        tracing::warn!(%error, "Cannot start the thread that throttles writers during a full synchronization");
    }
}

fn pace(replication: &Arc<Replication>) {
    let began = Instant::now();
    let mut throttle = FullSyncThrottle::default();
    let primary = &replication.primary;
    loop {
        let end = replication.engine.log.end_offset();
        let replicas = primary.replicas();
        let oldest = replicas
            .iter()
            .filter(|r| r.is_catching_up())
            .map(|r| r.place())
            .chain(oldest_migration_offset(replication))
            .min();
        let Some(oldest) = oldest.filter(|_| !replication.engine.shutdown.is_cancelled()) else {
            replication.engine.throttle.set(Cause::FullSync, false);
            primary.pacing.store(false, Ordering::Release);
            // Check for work once more before exiting. If a replica attached just before `pacing` was cleared,
            // `begin_pacing` did not start a new thread, so this thread must keep running.
            if (primary.replicas().iter().any(|r| r.is_catching_up())
                || oldest_migration_offset(replication).is_some())
                && !replication.engine.shutdown.is_cancelled()
                && !primary.pacing.swap(true, Ordering::AcqRel)
            {
                continue;
            }
            return;
        };
        let sample = ThrottleSample {
            now_ms: began.elapsed().as_millis() as u64,
            held: end.saturating_sub(oldest) + replication.persistence.snapshots.images.bytes().0,
            bound: bound(replication),
            end,
        };
        primary.held.store(sample.held, Ordering::Relaxed);
        let open = throttle.is_open(sample);
        replication.engine.throttle.set(Cause::FullSync, !open);
        if sample.is_full() {
            drop_most_lagging(replication, &replicas, oldest, end.saturating_sub(oldest));
        }
        // If writes are blocked for any reason, disconnect stalled replicas, because they may be the indirect cause.
        // While a replica is stalled, the snapshot scan cannot advance. The snapshot must then keep the old value of
        // each unscanned key that changes. Once those values reach the memory limit, writes are blocked.
        if replication.engine.throttle.stops() {
            drop_stalled(replication, &replicas);
        }
        let little_ms = (sample.bound / 4 / PEAK_WRITE_BYTES_PER_MS)
            .clamp(MIN_PACING_INTERVAL_MS, MAX_PACING_INTERVAL_MS);
        let ms = if sample.held > sample.bound / 4 {
            MIN_PACING_INTERVAL_MS
        } else {
            little_ms
        };
        std::thread::sleep(Duration::from_millis(ms));
    }
}

/// Returns the oldest log offset that a slot migration still needs. Writers are throttled if a migration's target lags,
/// just as they are for a replica that is catching up.
fn oldest_migration_offset(replication: &Replication) -> Option<u64> {
    replication.hooks()?.migration_offset()
}

/// Disconnects each replica that is still catching up and is at log offset `place`. The caller passes the offset of the
/// slowest replica.
fn drop_most_lagging(replication: &Replication, replicas: &[Arc<AttachedReplica>], place: u64, lag: u64) {
    for replica in replicas {
        if replica.is_catching_up() && replica.place() == place && !replica.client.is_killed() {
            disconnect_lagging(replication, replica, lag, replication.engine.steady_ms());
        }
    }
}

/// Disconnects replicas that have stalled while catching up, so that they no longer keep writers throttled.
fn drop_stalled(replication: &Replication, replicas: &[Arc<AttachedReplica>]) {
    let timeout_ms = STALL_TIMEOUT_MS.min(replication.engine.config.repl_timeout().as_millis() as i64);
    let steady_ms = replication.engine.steady_ms();
    for replica in replicas.iter().filter(|r| r.is_catching_up()) {
        if replica.stuck_ms(steady_ms) > timeout_ms && !replica.client.is_killed() {
            tracing::warn!(
                "Disconnecting timedout replica (full sync): {}. Writers were throttled for it, and it has read nothing for {} s",
                replica.name(),
                timeout_ms / 1000
            );
            replication
                .primary
                .counts
                .timed_out
                .fetch_add(1, Ordering::Relaxed);
            replica.client.kill();
        }
    }
}

/// Returns the memory budget for full syncs in bytes.
fn bound(replication: &Replication) -> u64 {
    let wanted_bytes = BASE_BUDGET_BYTES + memory::used() / 20;
    // A replica may lag by twice the budget.
    replication
        .engine
        .share_up_to(memory::Share::Log, 2 * wanted_bytes)
        / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_disconnects_increase_the_delay() {
        let mut lagged = Lagged::default();
        let mut waits = Vec::new();
        for _ in 0..12 {
            lagged.note_name("a".to_owned(), 1000);
            waits.push(lagged.penalty_of("a", 2000).map_or(0, |wait| wait.as_secs()));
        }
        assert_eq!(waits[..8], [0, 10, 20, 40, 80, 160, 320, 600]);
        assert!(waits[8..].iter().all(|wait| *wait == 600));
        assert_eq!(lagged.penalty_of("b", 2000), None);
        assert_eq!(lagged.penalty_of("a", 1000 + Lagged::RETENTION_MS), None);
        lagged.note_name("a".to_owned(), 1000 + Lagged::RETENTION_MS);
        assert_eq!(
            lagged.penalty_of("a", 1000 + Lagged::RETENTION_MS),
            None,
            "it restarts"
        );
        for i in 0..1000 {
            lagged.note_name(i.to_string(), 1000 + Lagged::RETENTION_MS);
        }
        assert!(lagged.0.len() <= Lagged::MAX_ENTRIES);
    }
}
