//! Throughput, latency, memory and clients over the last hour, for the console's charts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_threads::control;
use holdfast_engine::observe::histogram::Distribution;
use holdfast_engine::{Engine, memory};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub const SAMPLE_INTERVAL_MS: i64 = 5000;
const MAX_SAMPLES: usize = (3_600_000 / SAMPLE_INTERVAL_MS) as usize;

/// The recent samples, oldest first.
#[derive(Debug, Default)]
pub struct LoadHistory(Mutex<VecDeque<LoadSample>>);

/// The server's load during one sampling interval. The latency percentiles are `None` if no command's latency was
/// recorded.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LoadSample {
    /// The Unix time. It is a multiple of the interval, so that the samples of several nodes can be added up.
    time_ms: i64,
    is_replica: bool,
    ops_per_sec: f64,
    p50_us: Option<f64>,
    p99_us: Option<f64>,
    p999_us: Option<f64>,
    used_memory: u64,
    clients: usize,
}

/// The cumulative statistics at one moment.
struct LoadTotals {
    at: Instant,
    commands: u64,
    times: Distribution,
}

impl LoadHistory {
    /// Starts to add a sample after every interval. That locks no keys.
    pub fn start(self: Arc<Self>, engine: Arc<Engine>) {
        let start = LoadTotals::read(&engine);
        control::spawn(async move { self.record(&engine, start).await });
    }

    /// Returns the latest `count` samples, oldest first.
    pub fn latest(&self, count: usize) -> Vec<LoadSample> {
        let samples = self.0.lock();
        samples
            .range(samples.len().saturating_sub(count)..)
            .copied()
            .collect()
    }

    async fn record(&self, engine: &Engine, mut start: LoadTotals) {
        loop {
            let now_ms = engine.now_ms();
            let next_ms = nearest_sample_time_ms(now_ms) + SAMPLE_INTERVAL_MS;
            tokio::time::sleep(Duration::from_millis(next_ms.abs_diff(now_ms))).await;
            let end = LoadTotals::read(engine);
            let sample = LoadSample::between(&start, &end, engine);
            let mut samples = self.0.lock();
            // The clock may have jumped back.
            samples.retain(|old| old.time_ms < sample.time_ms);
            if samples.len() == MAX_SAMPLES {
                samples.pop_front();
            }
            samples.push_back(sample);
            start = end;
        }
    }
}

fn nearest_sample_time_ms(time_ms: i64) -> i64 {
    (time_ms + SAMPLE_INTERVAL_MS / 2) / SAMPLE_INTERVAL_MS * SAMPLE_INTERVAL_MS
}

impl LoadSample {
    fn between(start: &LoadTotals, end: &LoadTotals, engine: &Engine) -> Self {
        // CONFIG RESETSTAT restarts the counter at 0.
        let commands = end.commands.checked_sub(start.commands).unwrap_or(end.commands);
        let times = end.times.since(&start.times);
        let percentile_us = |percent| (times.total() > 0).then(|| times.percentile(percent) as f64 / 1000.0);
        Self {
            time_ms: nearest_sample_time_ms(engine.now_ms()),
            is_replica: engine.role.is_replica(),
            ops_per_sec: commands as f64 / (end.at - start.at).as_secs_f64(),
            p50_us: percentile_us(50.0),
            p99_us: percentile_us(99.0),
            p999_us: percentile_us(99.9),
            used_memory: memory::used(),
            clients: engine.clients.count(),
        }
    }
}

impl LoadTotals {
    fn read(engine: &Engine) -> Self {
        Self {
            at: Instant::now(),
            commands: engine.totals().commands,
            times: engine.stats.all_times(),
        }
    }
}
