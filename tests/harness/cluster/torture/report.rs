//! The result of one or more torture runs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::ClusterFault;
use super::interruptions::{Interruption, Verdict};
use super::plan::PlannedFault;
use super::probes::FaultEffect;
use super::workload::ClientRecords;
use crate::cluster::timeline::{Period, Timeline};
use crate::failover::median_and_worst;
use crate::history::{self, Anomaly, AnomalyKind, CallOutcome, ClientOperation, RecordedCall};

/// Maximum number of interruptions that the report of one run shows.
const MAX_REPORTED_VIOLATIONS: usize = 5;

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
    /// Number of processes that ended without being killed, plus the panics that a process survived.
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
    /// Number of calls on standalone ports that got an error or no reply, by their explanation.
    pub interruptions: BTreeMap<Verdict, usize>,
    /// The first few interruptions of each run that break a promise.
    violations: Vec<String>,
    /// Number of pipelines on standalone ports whose replies were exact.
    pub pipelines: usize,
    /// The pipelines whose commands did not take effect once and in order.
    pub pipeline_violations: Vec<String>,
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
    /// Returns `true` if the runs finished without an anomaly, a crash, an outage over the limit, or a violation on a
    /// standalone port.
    pub fn is_clean(&self) -> bool {
        self.failures.is_empty()
            && self.anomalies.is_empty()
            && self.crashes == 0
            && self.pipeline_violations.is_empty()
            && !self.interruptions.keys().any(|verdict| verdict.is_violation())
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
        self.violations.extend(other.violations);
        self.pipelines += other.pipelines;
        self.pipeline_violations.extend(other.pipeline_violations);
        for (verdict, count) in other.interruptions {
            *self.interruptions.entry(verdict).or_default() += count;
        }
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
            .map(|anomaly| format!("{:?} {}", anomaly.kind, history[anomaly.call]));
        write_lines(&output.join("anomalies.log"), lines)?;
        if !anomalies.is_empty() {
            write_lines(
                &output.join("history.log"),
                history.iter().map(RecordedCall::to_string),
            )?;
        }
        Ok(())
    }

    /// Judges what only clients of standalone ports record. Lists their interruptions in the folder `output`.
    pub(super) fn check_standalone(
        &mut self,
        records: &ClientRecords,
        timeline: &Timeline,
        started: Instant,
        output: &Path,
    ) -> Result<()> {
        self.pipelines = records.pipelines;
        self.pipeline_violations.clone_from(&records.pipeline_violations);
        let lines = records.interruptions.iter().map(|interruption| {
            let verdict = timeline.judge(interruption);
            *self.interruptions.entry(verdict).or_default() += 1;
            let Interruption {
                node,
                period: Period(from, to),
                text,
                ..
            } = interruption;
            let [from, to] = [*from, to.unwrap_or(*from)].map(|time| (time - started).as_secs_f64());
            let line = format!("{from:.3} {to:.3} node {node}: {verdict:?}: {text}");
            if verdict.is_violation() && self.violations.len() < MAX_REPORTED_VIOLATIONS {
                self.violations.push(line.clone());
            }
            line
        });
        write_lines(&output.join("interruptions.log"), lines)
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
        if self.pipelines > 0 {
            write!(
                f,
                ", {} exact pipelines, interruptions: {:?}",
                self.pipelines, self.interruptions
            )?;
        }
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
        for violation in &self.violations {
            write!(f, "\n  interruption: {violation}")?;
        }
        for violation in &self.pipeline_violations {
            write!(f, "\n  pipeline: {violation}")?;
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

fn write_lines(path: &Path, mut lines: impl Iterator<Item = String>) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    lines.try_for_each(|line| writeln!(file, "{line}"))?;
    Ok(file.flush()?)
}
