//! Judges the calls on standalone ports that got no regular reply. Each needs a fault that explains it.
//!
//! Must not know: commands, how faults are injected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::client::Client;
use crate::cluster::Cluster;
use crate::cluster::timeline::{Condition, Period, Timeline};

/// The value of `cluster-node-timeout`, for which an entry node hides an outage.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(15);
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A primary closes its connections within this time of reporting its new role.
const DEMOTION_TOLERANCE: Duration = Duration::from_secs(1);
/// A part of the error for a command that outlasted its node's lease.
const LEASE_EXPIRED: &str = "lease of this node expired";

/// A request that got an error or no reply.
#[derive(Clone, Debug)]
pub(super) struct Interruption {
    /// The entry node.
    pub node: usize,
    /// From the connection's last regular reply until the interruption was noticed.
    pub period: Period,
    pub symptom: Symptom,
    pub text: String,
}

/// What the client saw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symptom {
    /// The connection broke.
    Closed,
    /// The client timed out, or got an error that leaves the outcome open.
    Unknown,
    /// An error says that the command did not run.
    Refused,
    /// An error that only a cluster client can handle.
    Redirected,
}

/// The explanation of an interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The entry node was killed.
    EntryKilled,
    /// The outcome is unknown, and the entry node was frozen or cut off.
    EntryImpaired,
    /// The outage outlasted `cluster-node-timeout`. The outcome is unknown, or a primary closed the connection.
    LongOutage,
    /// The outcome is unknown, because a node served as a primary with data from its files, which hold no receipts.
    PrimaryRestarted,
    /// The outcome is unknown, because the entry node is a primary whose lease expired while it ran the command.
    LeaseExpired,
    /// A primary closed the connection because it was deposed.
    ClosedByDeposedPrimary,
    /// A command was refused, for example because a disk was full.
    Refused,
    /// A node that stayed up closed the connection.
    UnexplainedClose,
    /// The outcome is unknown without a reason.
    UnexplainedOutcome,
    /// A planned failover or a migration interrupted the call.
    DuringPlannedChange,
    /// The client got MOVED or ASK.
    Redirected,
}

/// Threads that note the roles of the nodes. They stop when this is dropped.
pub(super) struct RoleWatchers {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<(Condition, Period)>>>,
}

/// What a watcher has seen of one node.
#[derive(Debug, Default)]
struct RoleHistory {
    node: usize,
    conditions: Vec<(Condition, Period)>,
    /// The node's `run_id`, and when it last answered.
    process: Option<(String, Instant)>,
    /// When the node was first and last seen as a primary, while it is one.
    primary: Option<(Instant, Instant)>,
    /// When the previous process last answered, until the new one serves or follows a primary.
    restarted_after: Option<Instant>,
}

impl Verdict {
    /// Returns `true` if the standalone port breaks its promise.
    pub fn is_violation(self) -> bool {
        self >= Self::UnexplainedClose
    }
}

impl Timeline {
    fn had_full_disk(&self, Period(_, until): Period) -> bool {
        let mut earlier = self
            .0
            .iter()
            .filter(|(_, period)| until.is_none_or(|until| period.0 <= until));
        earlier.any(|(condition, _)| *condition == Condition::FullDisk)
    }

    pub(super) fn judge(&self, interruption: &Interruption) -> Verdict {
        let Interruption { node, period, .. } = *interruption;
        let find = |condition, period: Period| {
            let matches = |entry: &&(Condition, Period)| entry.0 == condition && entry.1.overlaps(period);
            self.0.iter().rfind(matches).map(|entry| entry.1)
        };
        let holds = |condition| find(condition, period).is_some();
        // An impaired primary learns of its successor only after it was healed.
        let until_demotion = match find(Condition::Impaired(node), period) {
            Some(Period(_, healed)) => Period(period.0, healed).extended(NODE_TIMEOUT),
            None => period.extended(DEMOTION_TOLERANCE),
        };
        let is_long_outage = holds(Condition::Fault) && period.1 >= Some(period.0 + NODE_TIMEOUT);
        match interruption.symptom {
            Symptom::Redirected => Verdict::Redirected,
            // After a full disk, a node refuses writes until its next save, which may be in the next episode.
            Symptom::Refused if interruption.text.contains("MISCONF") && self.had_full_disk(period) => {
                Verdict::Refused
            }
            _ if holds(Condition::PlannedChange) && !holds(Condition::Fault) => Verdict::DuringPlannedChange,
            Symptom::Refused => Verdict::Refused,
            _ if holds(Condition::Killed(node)) => Verdict::EntryKilled,
            Symptom::Closed if find(Condition::Deposed(node), until_demotion).is_some() => {
                Verdict::ClosedByDeposedPrimary
            }
            Symptom::Closed if is_long_outage && holds(Condition::Primary(node)) => Verdict::LongOutage,
            Symptom::Closed => Verdict::UnexplainedClose,
            Symptom::Unknown if holds(Condition::Impaired(node)) => Verdict::EntryImpaired,
            Symptom::Unknown if is_long_outage => Verdict::LongOutage,
            Symptom::Unknown if holds(Condition::PrimaryRestart) => Verdict::PrimaryRestarted,
            Symptom::Unknown
                if interruption.text.contains(LEASE_EXPIRED) && holds(Condition::Primary(node)) =>
            {
                Verdict::LeaseExpired
            }
            Symptom::Unknown => Verdict::UnexplainedOutcome,
        }
    }
}

impl RoleWatchers {
    pub fn start(cluster: &Cluster) -> Self {
        let is_stopped = Arc::<AtomicBool>::default();
        let watch = |(node, address)| {
            let (connect, is_stopped) = (cluster.connect_from(node, NODE_TIMEOUT), Arc::clone(&is_stopped));
            std::thread::spawn(move || {
                let mut history = RoleHistory {
                    node,
                    ..RoleHistory::default()
                };
                let mut connection = None;
                while !is_stopped.load(Ordering::Relaxed) {
                    let client = connection.take().or_else(|| connect(address).ok());
                    connection =
                        client.and_then(|mut client| history.poll(&mut client).ok().map(|()| client));
                    std::thread::sleep(ROLE_POLL_INTERVAL);
                }
                let term = history.primary.map(|(first, _)| Period(first, None));
                history
                    .conditions
                    .extend(term.map(|term| (Condition::Primary(node), term)));
                history.conditions
            })
        };
        Self {
            threads: cluster.addresses().into_iter().enumerate().map(watch).collect(),
            is_stopped,
        }
    }

    /// Stops the threads, and returns what they saw.
    pub fn finish(&mut self) -> Vec<(Condition, Period)> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let join = |thread: JoinHandle<_>| thread.join().unwrap_or_default();
        self.threads.drain(..).flat_map(join).collect()
    }
}

impl RoleHistory {
    fn poll(&mut self, client: &mut Client) -> Result<()> {
        let sent = Instant::now();
        let info = client.text(&["INFO", "server", "replication"])?;
        let run_id = info.lines().find(|line| line.starts_with("run_id:"));
        let process = (run_id.context("INFO has no run_id")?.to_owned(), sent);
        if let Some((old_id, answered_at)) = self.process.replace(process)
            && Some(old_id.as_str()) != run_id
        {
            self.restarted_after.get_or_insert(answered_at);
        }
        let now = Some(Instant::now());
        if info.contains("role:master") {
            self.primary.get_or_insert((sent, sent)).1 = sent;
            if let Some(since) = self.restarted_after
                && client.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok")
            {
                self.conditions
                    .push((Condition::PrimaryRestart, Period(since, now)));
                self.restarted_after = None;
            }
        } else if let Some((first, last)) = self.primary.take() {
            let demotion = Period(last, now).extended(DEMOTION_TOLERANCE);
            self.conditions
                .push((Condition::Primary(self.node), Period(first, now)));
            self.conditions.push((Condition::Deposed(self.node), demotion));
        }
        if info.contains("master_link_status:up") {
            self.restarted_after = None;
        }
        Ok(())
    }
}

impl Drop for RoleWatchers {
    fn drop(&mut self) {
        self.finish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_matching_fault_explains_an_interruption() {
        let start = Instant::now();
        let period = |from, to| {
            Period(
                start + Duration::from_secs(from),
                Some(start + Duration::from_secs(to)),
            )
        };
        let timeline = Timeline(vec![
            (Condition::Fault, period(10, 40)),
            (Condition::Killed(0), period(10, 20)),
            (Condition::Impaired(1), period(10, 20)),
            (Condition::Deposed(1), period(21, 22)),
            (Condition::Impaired(2), period(10, 20)),
            (Condition::Primary(2), period(0, 40)),
            (Condition::PrimaryRestart, period(30, 32)),
            (Condition::PlannedChange, period(50, 60)),
            (Condition::Deposed(0), period(51, 52)),
        ]);
        for (node, from, to, symptom, expected) in [
            (0, 9, 11, Symptom::Closed, Verdict::EntryKilled),
            (0, 30, 31, Symptom::Closed, Verdict::UnexplainedClose),
            (1, 11, 12, Symptom::Closed, Verdict::ClosedByDeposedPrimary),
            (2, 11, 12, Symptom::Closed, Verdict::UnexplainedClose),
            (2, 11, 12, Symptom::Unknown, Verdict::EntryImpaired),
            (3, 11, 12, Symptom::Unknown, Verdict::UnexplainedOutcome),
            (3, 11, 27, Symptom::Unknown, Verdict::LongOutage),
            (2, 11, 27, Symptom::Closed, Verdict::LongOutage),
            (3, 11, 27, Symptom::Closed, Verdict::UnexplainedClose),
            (3, 29, 33, Symptom::Unknown, Verdict::PrimaryRestarted),
            (3, 70, 99, Symptom::Unknown, Verdict::UnexplainedOutcome),
            (3, 11, 12, Symptom::Refused, Verdict::Refused),
            (0, 11, 12, Symptom::Redirected, Verdict::Redirected),
            (0, 51, 52, Symptom::Closed, Verdict::DuringPlannedChange),
            (3, 51, 52, Symptom::Refused, Verdict::DuringPlannedChange),
        ] {
            let interruption = Interruption {
                node,
                period: period(from, to),
                symptom,
                text: String::new(),
            };
            assert_eq!(timeline.judge(&interruption), expected, "{interruption:?}");
        }
    }
}
