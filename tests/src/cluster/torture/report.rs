//! The result of one or more torture runs.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::ClusterFault;
use crate::failover::median_and_worst;
use crate::history::{self, Anomaly, AnomalyKind, CallOutcome, ClientOperation, RecordedCall};

/// Statistics from one or more runs of the cluster torture test.
#[derive(Debug, Default)]
pub struct TortureReport {
    /// Time from the first group of faults to the last.
    pub duration: Duration,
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

impl TortureReport {
    /// Returns `true` if there was no anomaly and no crash.
    pub fn is_clean(&self) -> bool {
        self.anomalies.is_empty() && self.crashes == 0
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: Self) {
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
    pub(super) fn from_history(history: &[RecordedCall], output: &Path) -> Result<Self> {
        let anomalies = history::check(history);
        let mut report = Self {
            loss_windows: loss_windows(history, &anomalies),
            ..Self::default()
        };
        for call in history {
            match call.outcome {
                CallOutcome::Answered if call.operation.is_write() => report.writes += 1,
                CallOutcome::Answered => report.reads += 1,
                CallOutcome::Failed => report.failed += 1,
                CallOutcome::Unknown => report.unknown += 1,
            }
        }
        for anomaly in &anomalies {
            *report.anomalies.entry(anomaly.kind).or_default() += 1;
        }
        let lines = anomalies
            .iter()
            .map(|anomaly| format!("{:?} {}", anomaly.kind, describe(&history[anomaly.call])));
        write_lines(&output.join("anomalies.log"), lines)?;
        if !anomalies.is_empty() {
            write_lines(&output.join("history.log"), history.iter().map(describe))?;
        }
        Ok(report)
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
        Ok(())
    }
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
