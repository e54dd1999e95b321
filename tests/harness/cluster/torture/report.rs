//! The result of one or more torture runs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::ClusterFault;
use super::plan::PlannedFault;
use super::probes::FaultEffect;
use crate::failover::median_and_worst;
use crate::history::{self, Anomaly, AnomalyKind, CallOutcome, ClientOperation, RecordedCall};

/// Statistics from one or more runs of the cluster torture test.
#[derive(Debug, Default)]
pub struct TortureReport {
    /// Time from the first group of faults to the last.
    pub duration: Duration,
    /// Number of completed episodes.
    pub episodes: usize,
    /// The errors that ended runs early. The history of such a run is not checked.
    pub failures: Vec<String>,
    /// The effect of each single fault, in order.
    pub(super) outages: Vec<Outage>,
    /// Number of injected faults of each kind.
    pub faults: BTreeMap<ClusterFault, usize>,
    /// Number of processes that ended without being killed.
    pub crashes: usize,
    /// Number of write calls that got a reply.
    pub writes: usize,
    /// Number of read-only calls that got a reply.
    pub reads: usize,
    /// Number of calls that were refused.
    pub failed: usize,
    /// Number of calls with an unknown outcome.
    pub unknown: usize,
    /// Number of anomalies of each kind.
    pub anomalies: BTreeMap<AnomalyKind, usize>,
    /// The duration of each period of data loss. During such a period, the cluster acknowledged writes to a slot and
    /// later lost them.
    pub loss_windows: Vec<Duration>,
}

/// The effect of one single fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub fault: PlannedFault,
    pub effect: FaultEffect,
    /// True if a slot could not be written for longer than the limit.
    pub is_too_long: bool,
}

impl TortureReport {
    /// Returns `true` if the runs finished without an anomaly, a crash, or an outage over the limit.
    pub fn is_clean(&self) -> bool {
        self.failures.is_empty()
            && self.anomalies.is_empty()
            && self.crashes == 0
            && self
                .outages
                .iter()
                .all(|outage| !outage.is_too_long && !outage.effect.has_lost)
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: Self) {
        self.episodes += other.episodes;
        self.failures.extend(other.failures);
        self.outages.extend(other.outages);
        self.duration += other.duration;
        self.crashes += other.crashes;
        self.writes += other.writes;
        self.reads += other.reads;
        self.failed += other.failed;
        self.unknown += other.unknown;
        self.loss_windows.extend(other.loss_windows);
        for (fault, count) in other.faults {
            *self.faults.entry(fault).or_default() += count;
        }
        for (kind, count) in other.anomalies {
            *self.anomalies.entry(kind).or_default() += count;
        }
    }

    /// Checks a history. If it has anomalies, writes them and the history to the folder `output`.
    pub(super) fn check_history(&mut self, history: &[RecordedCall], output: &Path) -> Result<()> {
        let anomalies = history::check(history);
        self.loss_windows = loss_windows(history, &anomalies);
        for call in history {
            match call.outcome {
                CallOutcome::Answered if call.operation.is_write() => self.writes += 1,
                CallOutcome::Answered => self.reads += 1,
                CallOutcome::Failed => self.failed += 1,
                CallOutcome::Unknown => self.unknown += 1,
            }
        }
        for anomaly in &anomalies {
            *self.anomalies.entry(anomaly.kind).or_default() += 1;
        }
        let lines = anomalies
            .iter()
            .map(|anomaly| format!("{:?} {}", anomaly.kind, describe(&history[anomaly.call])));
        write_lines(&output.join("anomalies.log"), lines)?;
        if !anomalies.is_empty() {
            write_lines(&output.join("history.log"), history.iter().map(describe))?;
        }
        Ok(())
    }
}

impl fmt::Display for TortureReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            writes,
            reads,
            failed,
            unknown,
            crashes,
            anomalies,
            ..
        } = self;
        let (seconds, faults) = (self.duration.as_secs(), self.faults.values().sum::<usize>());
        write!(
            f,
            "{seconds} s, {faults} faults, {writes} writes and {reads} reads answered, "
        )?;
        write!(
            f,
            "{failed} failed, {unknown} unknown, {crashes} crashes, anomalies: {anomalies:?}"
        )?;
        if !self.loss_windows.is_empty() {
            let (median, worst) = median_and_worst(&self.loss_windows);
            write!(
                f,
                ", {} loss windows: median {median:.0?}, longest {worst:.2?}",
                self.loss_windows.len()
            )?;
        }
        if !self.outages.is_empty() {
            write!(f, ", unavailable: {}", summary(self.outages.iter()))?;
        }
        self.failures
            .iter()
            .try_for_each(|failure| write!(f, "\n  did not finish: {failure}"))
    }
}

/// Returns a Markdown table with a row for each kind of single fault, and a column for each named report.
pub fn outage_table(reports: &[(String, TortureReport)]) -> String {
    let outages = reports.iter().flat_map(|(_, report)| &report.outages);
    let faults: BTreeSet<PlannedFault> = outages.map(|outage| outage.fault).collect();
    let mut table = "| unavailable after | target |".to_owned();
    table.extend(reports.iter().map(|(name, _)| format!(" {name} |")));
    table += &format!("\n|{}", "---|".repeat(2 + reports.len()));
    for fault in faults {
        table += &format!("\n| {:?} | {:?} |", fault.0, fault.1);
        for (_, report) in reports {
            let outages = report.outages.iter().filter(|outage| outage.fault == fault);
            table += &format!(" {} |", summary(outages));
        }
    }
    table
}

fn summary<'o>(outages: impl Iterator<Item = &'o Outage> + Clone) -> String {
    let seconds = outages
        .clone()
        .map(|outage| outage.effect.unavailable.as_secs_f64());
    let count = seconds.clone().count();
    if count == 0 {
        return "not run".to_owned();
    }
    let (mean, worst) = (
        seconds.clone().sum::<f64>() / count as f64,
        seconds.fold(0.0, f64::max),
    );
    let mut text = format!("{mean:.2} s (worst of {count}: {worst:.2} s)");
    let mut add = |what: &str, applies: fn(&Outage) -> bool| {
        let count = outages.clone().filter(|outage| applies(outage)).count();
        if count > 0 {
            text += &format!(", {count} {what}");
        }
    };
    add("over the limit", |outage| outage.is_too_long);
    add("lost writes", |outage| outage.effect.has_lost);
    add("erased a copy", |outage| outage.effect.has_erased);
    text
}

fn loss_windows(history: &[RecordedCall], anomalies: &[Anomaly]) -> Vec<Duration> {
    let lost = anomalies
        .iter()
        .filter(|anomaly| anomaly.kind == AnomalyKind::Lost);
    let lost: HashSet<usize> = lost.map(|anomaly| anomaly.call).collect();
    let mut appends = Vec::new();
    for (index, call) in history.iter().enumerate() {
        if call.is_answered()
            && call.operation.is_write()
            && matches!(call.operation, ClientOperation::Lists(_))
        {
            appends.push((call.operation.object().group, call.end_us, lost.contains(&index)));
        }
    }
    appends.sort_unstable();
    let series = appends.chunk_by(|(group, _, is_lost), next| (*group, *is_lost) == (next.0, next.2));
    series
        .filter_map(|series| {
            let ((_, first_us, is_lost), (_, last_us, _)) = (series.first()?, series.last()?);
            is_lost.then(|| Duration::from_micros(last_us - first_us))
        })
        .collect()
}

fn describe(call: &RecordedCall) -> String {
    let (start, end) = (call.start_us as f64 / 1e6, call.end_us as f64 / 1e6);
    format!("{start:.6} {end:.6} {:?} {:?}", call.outcome, call.operation)
}

fn write_lines(path: &Path, mut lines: impl Iterator<Item = String>) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    lines.try_for_each(|line| writeln!(file, "{line}"))?;
    Ok(file.flush()?)
}
