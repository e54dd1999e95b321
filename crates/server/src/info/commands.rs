//! `# Commandstats`, `# Errorstats` and `# Latencystats`: the counters of [`holdfast_engine::stats`], per command and
//! per error code.

use holdfast_engine::registry::Registry;

use super::row::InfoUnit::{Microseconds, Number};
use super::row::{InfoLines, InfoValue, counter, fixed2, gauge};
use super::snapshot::{Snapshot, ratio};

pub(super) fn commandstats(s: &Snapshot<'_>, out: &mut InfoLines) {
    for entry in Registry::get().all() {
        let sum = s.server.engine.stats.command_total(entry.id);
        if sum.calls == 0 && sum.rejected == 0 {
            continue;
        }
        let rows = vec![
            counter("calls", Number, sum.calls).help("Calls of the command."),
            counter("usec", Microseconds, sum.nanos / 1000).help("Time spent in the command."),
            gauge(
                "usec_per_call",
                Microseconds,
                fixed2(ratio(sum.nanos, sum.calls) / 1000.0),
            )
            .help("Mean duration of a call."),
            counter("rejected_calls", Number, sum.rejected).help("Calls refused before they ran."),
            counter("failed_calls", Number, sum.failed).help("Calls that ran and returned an error."),
        ];
        out.group("cmdstat_", entry.spec.name, rows);
    }
}

/// Writes each command's latency percentiles, in microseconds.
pub(super) fn latencystats(s: &Snapshot<'_>, out: &mut InfoLines) {
    if !s.server.engine.config.latency_tracking() {
        return;
    }
    let percentiles = s.server.engine.config.latency_percentiles();
    for entry in Registry::get().all() {
        let times = s.server.engine.stats.times(entry.id);
        if times.total() == 0 {
            continue;
        }
        let rows = percentiles.iter().map(|p| {
            let time = InfoValue::Decimal(times.percentile(*p) as f64 / 1000.0, 3);
            gauge(format!("p{p}"), Microseconds, time).help("Percentile of the command's duration.")
        });
        out.group("latency_percentiles_usec_", entry.spec.name, rows.collect());
    }
}

pub(super) fn errorstats(s: &Snapshot<'_>, out: &mut InfoLines) {
    for (code, count) in s.server.engine.stats.error_totals() {
        let row = counter("count", Number, count).help("Error replies with this code.");
        out.group("errorstat_", code, vec![row]);
    }
}
