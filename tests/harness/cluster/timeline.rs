//! A record of when the nodes of a cluster were killed, impaired or changed their roles.

use std::time::{Duration, Instant};

/// A period of time. It has no end while it lasts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Period(pub Instant, pub Option<Instant>);

/// The state of a node or of the cluster during a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Killed(usize),
    /// The node is frozen or cut off, or its disk hangs.
    Impaired(usize),
    /// The node's role changes from primary to replica.
    Deposed(usize),
    /// The node is a primary.
    Primary(usize),
    /// A node restarts, and then serves as a primary without having followed another one.
    PrimaryRestart,
    /// A node's disk is full.
    FullDisk,
    /// The cluster has not recovered from a fault.
    Fault,
    /// The cluster has not recovered from a planned failover or a migration.
    PlannedChange,
}

/// What happened to the cluster during a run.
#[derive(Debug, Default)]
pub(crate) struct Timeline(pub Vec<(Condition, Period)>);

impl Period {
    pub fn overlaps(self, other: Self) -> bool {
        self.1.is_none_or(|end| other.0 <= end) && other.1.is_none_or(|end| self.0 <= end)
    }

    pub fn extended(self, margin: Duration) -> Self {
        Self(self.0, self.1.map(|end| end + margin))
    }
}

impl Timeline {
    /// Ends the conditions of single nodes. If the cluster `has_recovered`, ends all conditions.
    pub fn heal(&mut self, has_recovered: bool) {
        for (condition, Period(_, end)) in &mut self.0 {
            if has_recovered || !matches!(condition, Condition::Fault | Condition::PlannedChange) {
                end.get_or_insert_with(Instant::now);
            }
        }
    }
}
