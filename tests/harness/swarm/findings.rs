//! What a run finds. Clients and checks report *suspicions*, each with the causes that would explain it. At the end of an
//! episode, a suspicion becomes a *finding* unless one of those causes was present.
//!
//! Must not know: servers.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use super::scenario::Features;

const KNOWN: &str = include_str!("../../swarm/known.txt");
const MAX_SYMPTOM_CHARS: usize = 110;
const MAX_DETAIL_CHARS: usize = 600;

/// The nine promises that every run checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Check {
    /// What was acknowledged is there, unless the durability tables permit the loss.
    Loss,
    /// Only data evicts, and about as much as arrived.
    Eviction,
    /// The process stays within its stated memory.
    Memory,
    /// Whatever ran can start again, and every successful backup restores.
    Restart,
    /// Atomic requests are atomic, on every copy and in every backup.
    Atomicity,
    /// A client sees only what one Redis could reply, or a documented error whose cause is present.
    Replies,
    /// SIGTERM ends the process, each request gets its reply, and nodes without load are idle.
    Ending,
    /// Copies agree, and the status tells the truth.
    Agreement,
    /// A right that was removed is gone.
    Rights,
}

/// Something that happened in an episode, and that the docs name as a reason for an error or a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// A fault, a restart, a pause, or a change of roles or slots.
    Disturbance,
    /// The machine kept a node from running.
    Stall,
    /// A step kept a node from running.
    ProcessPause,
    /// A shard or the whole cluster may have stopped serving for a while.
    Outage,
    /// This node was stopped, impaired or removed.
    NodeDown(usize),
    /// This node was told to leave the cluster.
    NodeRemoved(usize),
    /// A step changed roles or slots.
    PlannedChange,
    /// Roles or slots changed, and the clients use a port that does not hide that.
    VisibleChange,
    /// Slots moved.
    Migration,
    /// Slots moved key by key.
    KeyMigration,
    /// Another step was under way.
    OtherStep,
    /// A directive refuses writes without replicas, and one may have been late.
    TooFewReplicas,
    /// The data does not fit into `maxmemory`.
    MemoryFull,
    /// Wasteful clients ran, and a node has logged that it evicted clients from a nearly full reserve. Or
    /// `maxmemory-clients` is a percentage of a `maxmemory` that a step has lowered, or of that of a small spare.
    ReserveFull,
    /// Wasteful clients competed for the reserve of the smallest container that the guides permit.
    CompetingRequests,
    /// The data does not fit, and the policy evicts keys.
    Eviction,
    /// The nodes that could take over data are too small for it.
    SmallSpares,
    /// The data does not fit, and the policy may evict any key.
    EvictionOfAnyKey,
    /// A disk was slow, hung or full.
    DiskFault,
    /// A wall clock jumped.
    ClockStep,
    /// A read may have shown a write that was never acknowledged, or have come from a replica.
    UnsafeReads,
    /// The durability tables permit the loss of this episode's writes.
    LostWrites,
    /// The durability tables permit the loss of any data.
    LostData,
    /// A primary was killed while its disk was full. Reads may have shown unacknowledged writes that its AOF lacked.
    LostUnwrittenData,
    /// Like `LostWrites`, for the shard of this slot.
    LostWritesIn(u16),
    /// Like `LostData`, for the shard of this slot.
    LostDataIn(u16),
    /// Like `LostDataIn`, for a slot that has moved key by key. A snapshot from that time has only some of its keys.
    LostPartOf(u16),
}

/// The causes that explain a missing write of this episode.
pub(super) const LOSS: &[Cause] = &[Cause::LostWrites, Cause::EvictionOfAnyKey];
/// The causes that explain missing data of any age.
pub(super) const TOTAL_LOSS: &[Cause] = &[Cause::LostData, Cause::EvictionOfAnyKey];

/// A possible violation.
pub(super) struct Suspicion {
    pub check: Check,
    pub symptom: String,
    pub detail: String,
    /// Any of these explains it.
    pub excuses: Vec<Cause>,
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The promise.
    pub check: Check,
    /// What was seen, in words that are the same in each run.
    pub symptom: String,
    /// The keys, nodes and replies.
    pub detail: String,
    /// The index of the episode.
    pub episode: usize,
    /// The scenario's features, and the steps and causes of that episode.
    pub features: Features,
}

/// The result of a run.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// At most one finding per symptom and episode.
    pub findings: Vec<Finding>,
    /// For each episode that was judged: the scenario's features, the steps that were possible, and the causes.
    pub episodes: Vec<Features>,
    /// Number of requests that were answered while the episodes ran.
    pub requests: u64,
}

/// The faults that an open issue will mend, from `tests/swarm/known.txt`.
pub struct KnownFaults(Vec<KnownFault>);

struct KnownFault {
    issue: u32,
    /// The start of a signature.
    signature: String,
    needs: String,
}

impl Suspicion {
    /// Creates a suspicion. Numbers, addresses and IDs in `symptom` are masked, so that it can quote an error.
    pub fn new(check: Check, symptom: &str, detail: impl fmt::Display, excuses: &[Cause]) -> Suspicion {
        let words = symptom.split_whitespace().map(|word| {
            if word.contains(|c: char| c.is_ascii_digit()) {
                "N"
            } else {
                word
            }
        });
        let shorten = |text: String, length| {
            text.replace(['\n', '\r', '\t'], " ")
                .chars()
                .take(length)
                .collect()
        };
        Suspicion {
            check,
            symptom: shorten(Vec::from_iter(words).join(" "), MAX_SYMPTOM_CHARS),
            detail: shorten(detail.to_string(), MAX_DETAIL_CHARS),
            excuses: excuses.to_vec(),
        }
    }

    pub fn is_explained_by(&self, causes: &BTreeSet<Cause>) -> bool {
        self.excuses.iter().any(|cause| causes.contains(cause))
    }
}

impl Finding {
    /// Returns the check and the symptom, as in `loss: old keys are missing`.
    pub fn signature(&self) -> String {
        format!("{}: {}", self.check, self.symptom)
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "episode {}: {} ({})",
            self.episode + 1,
            self.signature(),
            self.detail
        )
    }
}

impl Report {
    /// Writes the report for the campaign, with tabs between the fields of a line.
    pub(super) fn write(&self, file: &Path) -> Result<()> {
        let names = |features: &Features| Vec::from_iter(features.0.iter().cloned()).join(" ");
        let mut text = format!("requests\t{}\n", self.requests);
        for features in &self.episodes {
            text += &format!("episode\t{}\n", names(features));
        }
        for Finding {
            check,
            symptom,
            detail,
            episode,
            features,
        } in &self.findings
        {
            text += &format!(
                "finding\t{check}\t{symptom}\t{detail}\t{episode}\t{}\n",
                names(features)
            );
        }
        Ok(std::fs::write(file, text)?)
    }

    pub(super) fn read(file: &Path) -> Result<Report> {
        let features = |names: &str| Features(names.split(' ').map(str::to_owned).collect());
        let mut report = Report::default();
        for line in std::fs::read_to_string(file)?.lines() {
            match Vec::from_iter(line.split('\t'))[..] {
                ["requests", count] => report.requests = count.parse()?,
                ["episode", names] => report.episodes.push(features(names)),
                ["finding", check, symptom, detail, episode, names] => report.findings.push(Finding {
                    check: Check::from_str(check, false).map_err(anyhow::Error::msg)?,
                    symptom: symptom.to_owned(),
                    detail: detail.to_owned(),
                    episode: episode.parse()?,
                    features: features(names),
                }),
                _ => bail!("malformed line in {}: {line}", file.display()),
            }
        }
        Ok(report)
    }
}

impl KnownFaults {
    /// Returns the list of this commit.
    ///
    /// # Errors
    /// Fails if a line is malformed.
    pub fn listed() -> Result<KnownFaults> {
        KnownFaults::parse(KNOWN)
    }

    /// Returns an empty list.
    pub fn none() -> KnownFaults {
        KnownFaults(Vec::new())
    }

    fn parse(text: &str) -> Result<KnownFaults> {
        let parse = |line: &str| {
            let [issue, signature, needs] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
                return None;
            };
            Check::from_str(signature.split_once(':')?.0, false).ok()?;
            Some(KnownFault {
                issue: issue.parse().ok()?,
                signature: signature.to_owned(),
                needs: needs.to_owned(),
            })
        };
        let lines = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let faults = lines.map(|line| {
            parse(line).with_context(|| format!("expected `issue | check: symptom | features`: {line}"))
        });
        faults.collect::<Result<_>>().map(KnownFaults)
    }

    /// Returns the issue that will mend a finding, or `None` if the finding is new.
    pub fn issue_of(&self, finding: &Finding) -> Option<u32> {
        let signature = finding.signature();
        let matches = |fault: &&KnownFault| {
            signature.starts_with(&fault.signature) && finding.features.satisfy(&fault.needs)
        };
        self.0.iter().find(matches).map(|fault| fault.issue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_fault_hides_only_findings_with_its_symptom_and_its_features() {
        KnownFaults::listed().unwrap();
        let known = KnownFaults::parse("53 | replies: error OOM at N | maxmemory kill/freeze !tls").unwrap();
        let issue = |symptom: &str, names: &[&str]| {
            let Suspicion {
                check,
                symptom,
                detail,
                ..
            } = Suspicion::new(Check::Replies, symptom, "", &[]);
            let features = Features(names.iter().map(|name| (*name).to_owned()).collect());
            known.issue_of(&Finding {
                check,
                symptom,
                detail,
                episode: 0,
                features,
            })
        };
        assert_eq!(
            issue("error OOM at 127.0.0.1:7000 now", &["maxmemory", "freeze"]),
            Some(53)
        );
        assert_eq!(issue("error OOM at 1", &["maxmemory"]), None);
        assert_eq!(issue("error OOM at 1", &["maxmemory", "kill", "tls"]), None);
        assert_eq!(issue("error IOERR", &["maxmemory", "kill"]), None);
    }
}
