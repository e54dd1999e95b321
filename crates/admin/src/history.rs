//! Throughput, latency, memory and clients over the last hour, for the console's charts.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use holdfast_engine::observe::histogram::Distribution;
use holdfast_engine::{Engine, memory};
use parking_lot::Mutex;
use serde::Serialize;

const SAMPLE_INTERVAL_MS: u64 = 5000;
const MAX_SAMPLES: usize = (3_600_000 / SAMPLE_INTERVAL_MS) as usize;

/// The recent samples, oldest first.
#[derive(Default)]
pub struct LoadHistory(Mutex<VecDeque<LoadSample>>);

/// The server's load during one sampling interval. The latency percentiles are `None` if no command's latency was
/// recorded.
#[derive(Serialize)]
struct LoadSample {
    time_ms: i64,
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
    /// Adds a sample after every interval. Locks no keys and never returns.
    pub async fn record(&self, engine: &Engine) {
        let mut start = LoadTotals::read(engine);
        loop {
            tokio::time::sleep(Duration::from_millis(SAMPLE_INTERVAL_MS)).await;
            let end = LoadTotals::read(engine);
            let mut samples = self.0.lock();
            if samples.len() == MAX_SAMPLES {
                samples.pop_front();
            }
            samples.push_back(LoadSample::between(&start, &end, engine));
            start = end;
        }
    }

    /// Returns the body of `GET /api/history`.
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({ "interval_ms": SAMPLE_INTERVAL_MS, "samples": *self.0.lock() })
    }
}

impl LoadSample {
    fn between(start: &LoadTotals, end: &LoadTotals, engine: &Engine) -> Self {
        // CONFIG RESETSTAT restarts the counter at 0.
        let commands = end.commands.checked_sub(start.commands).unwrap_or(end.commands);
        let times = end.times.since(&start.times);
        let percentile_us = |percent| (times.total() > 0).then(|| times.percentile(percent) as f64 / 1000.0);
        Self {
            time_ms: engine.now_ms(),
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
