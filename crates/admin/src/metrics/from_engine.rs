//! Metrics that are not in INFO. They cover latency histograms, waiting for locks, delayed replies and the slow log.

use holdfast_engine::Engine;
use holdfast_engine::observe::command_log::LogKind;
use holdfast_engine::registry::{CommandEntry, Registry};

use super::page::MetricsPage;

/// Upper bounds of the histogram buckets.
const BUCKET_BOUNDS_US: [u64; 14] = [
    1, 3, 10, 30, 100, 300, 1000, 3000, 10_000, 30_000, 100_000, 300_000, 1_000_000, 10_000_000,
];

/// Adds all metrics of this module.
pub fn add(page: &mut MetricsPage, engine: &Engine) {
    page.gauge(
        "redis_up",
        "Always 1. Use Prometheus's own metric `up` to detect an outage.",
        1.0,
    );
    page.gauge(
        "redis_start_time_seconds",
        "Unix time of startup.",
        (engine.clock.started_ms() / 1000) as f64,
    );
    for (name, value) in [
        ("redis_config_io_threads", engine.config.io_threads() as f64),
        ("redis_config_maxclients", engine.config.maxclients() as f64),
        ("redis_config_maxmemory", engine.config.maxmemory() as f64),
    ] {
        page.gauge(name, "Value of the directive.", value);
    }
    add_waits(page, engine);
    add_slow_log(page, engine);
    add_latency_spikes(page, engine);
    Registry::get()
        .all()
        .for_each(|entry| add_durations(page, engine, entry));
}

fn add_waits(page: &mut MetricsPage, engine: &Engine) {
    page.counter(
        "holdfast_lock_waits_total",
        "Attempts to lock a stripe that another thread held.",
        engine.keyspace.contended() as f64,
    );
    page.counter("holdfast_lock_wait_seconds_total", "Time that data commands outside scripts and transactions blocked a thread while waiting for their keys.", engine.totals().lock_wait_nanos as f64 / 1e9);
    page.gauge(
        "holdfast_held_replies",
        "Connections whose replies wait for the AOF or the in-sync replicas.",
        engine.gate.waiting() as f64,
    );
    page.gauge(
        "holdfast_script_busy",
        "Whether a script has exceeded busy-reply-threshold.",
        engine.scripts.busy.text().is_some().into(),
    );
}

fn add_slow_log(page: &mut MetricsPage, engine: &Engine) {
    let log = engine.observe.logs.of(LogKind::Slow);
    let (id, duration_us) = log
        .newest(1)
        .first()
        .map_or((0, 0), |entry| (entry.id, entry.value));
    page.gauge(
        "redis_slowlog_length",
        "Entries in the slow log.",
        log.len() as f64,
    );
    page.gauge(
        "redis_slowlog_last_id",
        "ID of the newest slow log entry.",
        id as f64,
    );
    page.gauge(
        "redis_last_slow_execution_duration_seconds",
        "Duration of the newest slow log entry.",
        duration_us as f64 / 1e6,
    );
}

fn add_latency_spikes(page: &mut MetricsPage, engine: &Engine) {
    for (event, series) in engine.observe.latency.all() {
        let Some(latest) = series.samples.back() else {
            continue;
        };
        let labels = [("event_name", event.name().to_owned())];
        page.family(
            "redis_latency_spike_last",
            "gauge",
            "Unix time of the latest latency spike.",
        )
        .add(&labels, latest.time as f64);
        page.family(
            "redis_latency_spike_duration_seconds",
            "gauge",
            "Duration of the latest latency spike.",
        )
        .add(&labels, latest.latency as f64 / 1e3);
    }
}

/// Adds a command's execution times in two forms: a histogram, and a summary in the format of redis_exporter.
fn add_durations(page: &mut MetricsPage, engine: &Engine, entry: &CommandEntry) {
    let total = engine.stats.command_total(entry.id);
    if total.calls == 0 || !engine.config.latency_tracking() {
        return;
    }
    let times = engine.stats.times(entry.id);
    let count = times.total() as f64;
    let command = || ("cmd", entry.spec.name.to_owned());

    let histogram = page.family(
        "holdfast_command_duration_seconds",
        "histogram",
        "Execution time of the command.",
    );
    for bound_us in BUCKET_BOUNDS_US {
        let labels = [command(), ("le", (bound_us as f64 / 1e6).to_string())];
        histogram.add_part("_bucket", &labels, times.count_up_to(bound_us * 1000) as f64);
    }
    histogram.add_part("_bucket", &[command(), ("le", "+Inf".to_owned())], count);
    histogram.add_part("_sum", &[command()], total.nanos as f64 / 1e9);
    histogram.add_part("_count", &[command()], count);

    let summary = page.family(
        "redis_latency_percentiles_usec",
        "summary",
        "Percentiles of the command's execution time.",
    );
    // The configuration may list a percentile twice. Remove duplicates, because each Prometheus series must be unique.
    let mut percents = engine.config.latency_percentiles();
    percents.sort_by(f64::total_cmp);
    percents.dedup();
    for percent in &percents {
        summary.add(
            &[command(), ("quantile", percent.to_string())],
            times.percentile(*percent) as f64 / 1e3,
        );
    }
    summary.add_part("_sum", &[command()], (total.nanos / 1000) as f64);
    summary.add_part("_count", &[command()], count);
}
