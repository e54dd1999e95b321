//! Derives episodes from a seed. An episode is a single fault, or a group of overlapping faults.
//!
//! Must not know: the state of the cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{FaultSchedule, PersistenceMode, TortureSettings};

/// Minimum duration of a single fault. An isolated primary must have stopped accepting writes by then.
const SINGLE_FAULT_TIME: Duration = Duration::from_secs(3);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum ClusterFault {
    /// SIGKILL for one node.
    KillOne,
    /// SIGKILL for several nodes.
    KillSeveral,
    /// SIGKILL for all nodes.
    KillAll,
    /// One node is killed with SIGKILL and restarts before its failure is detected.
    Restart,
    /// SIGTERM for one node.
    Shutdown,
    /// SIGSTOP for one node.
    Stop,
    /// SIGKILL for all nodes of one zone.
    KillZone,
    /// One zone is cut off from the other two.
    IsolateZone,
    /// The replicas of a primary are stopped for 0.8 failover times. One failover time later, the primary is killed.
    LateReplica,
    /// One node is cut off from all other nodes.
    Isolate,
    /// The network splits into two partitions.
    Split,
    /// The network splits into two partitions, but one node can reach both.
    Bridge,
    /// Each node reaches only its two neighbours in a ring.
    Ring,
    /// One node loses either all outgoing or all incoming packets.
    OneWay,
    /// A primary loses one link, either to its replica or to the Raft leader.
    SingleLink,
    /// Each direction of each link is cut with a probability of one third.
    RandomLinks,
    /// The packets of one node are delayed by up to 400 ms.
    SlowLinks,
    /// The wall clock of one node jumps by up to a day.
    ClockStep,
    /// The disk of one node has no free space.
    FullDisk,
    /// On one node, every fsync is delayed by up to 1.5 s.
    SlowDisk,
    /// Every write to the disk of one node blocks.
    HungDisk,
    /// The test kills one node and leaves an incomplete command at the end of its append-only file.
    TornFile,
    /// A power loss, in which one node loses its unsynced data. Among overlapping faults and with `appendfsync always`,
    /// it hits any number of nodes.
    PowerLoss,
    /// One node is killed, and returns with its cluster file but without data.
    ReturnEmpty,
    /// One node is killed, and returns with an old copy of its directory.
    ReturnOldCopy,
    /// One node is killed, and returns without any file. Later, it joins as a new node and the old one is forgotten.
    ReplaceNode,
    /// A slot that clients are using is migrated with CLUSTER MIGRATESLOTS.
    MigrateSlot,
    /// A slot that clients are using is migrated with CLUSTER SETSLOT and MIGRATE.
    MigrateKeys,
    /// A replica gets CLUSTER FAILOVER.
    PlannedFailover,
}

/// The node that a fault hits. It is given as a role, so that the schedule means the same for every server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultTarget {
    Primary,
    Replica,
    /// A primary, its replica, the Raft leader or a random node.
    Any,
}

/// A fault and its target.
pub(super) type PlannedFault = (ClusterFault, FaultTarget);

/// Faults that start one after the other and are healed together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Episode {
    /// The faults in order, each with the time to wait after injecting it.
    pub faults: Vec<(PlannedFault, Duration)>,
    /// True if the cluster must fully recover from earlier faults before these faults start.
    pub starts_healthy: bool,
    /// The random seed that selects the affected nodes and the parameters of each fault.
    pub seed: u64,
}

/// A generator of faults. It draws them from a shuffled list, so that even a short run covers most kinds of fault.
pub(super) struct FaultPlan<'s> {
    settings: &'s TortureSettings,
    rng: SmallRng,
    /// The faults that suit the settings.
    full_deck: Vec<PlannedFault>,
    deck: Vec<PlannedFault>,
    needs_recovery: bool,
}

impl<'s> FaultPlan<'s> {
    pub fn new(settings: &'s TortureSettings) -> Result<Self> {
        let kinds = match settings.faults.as_slice() {
            [] => ClusterFault::value_variants(),
            chosen => chosen,
        };
        let full_deck: Vec<PlannedFault> = kinds
            .iter()
            .flat_map(|&fault| fault.targets(settings).iter().map(move |&target| (fault, target)))
            .collect();
        ensure!(
            !full_deck.is_empty(),
            "none of the faults {kinds:?} suits these settings: choose another --schedule or --persistence"
        );
        Ok(Self {
            settings,
            rng: SmallRng::seed_from_u64(settings.seed),
            full_deck,
            deck: Vec::new(),
            needs_recovery: false,
        })
    }

    pub fn next_episode(&mut self) -> Episode {
        let settings = self.settings;
        let mut faults = vec![self.deal()];
        if settings.schedule == FaultSchedule::Single {
            return Episode {
                faults: vec![(faults[0], SINGLE_FAULT_TIME.max(settings.failover_time))],
                starts_healthy: true,
                seed: self.rng.random(),
            };
        }
        for _ in 0..self.rng.random_range(0..4) {
            let next = self.deal();
            if faults
                .iter()
                .any(|(fault, _)| !fault.may_overlap(next.0, settings))
            {
                self.deck.push(next);
                break;
            }
            faults.push(next);
        }
        let is_exclusive = faults
            .iter()
            .any(|(fault, _)| !fault.may_overlap(*fault, settings));
        let needs_recovery = std::mem::replace(&mut self.needs_recovery, is_exclusive);
        let mut pause = || {
            settings
                .failover_time
                .mul_f64(self.rng.random_range(0.0..1.7f64).powi(2))
        };
        Episode {
            faults: faults.into_iter().map(|fault| (fault, pause())).collect(),
            starts_healthy: self.rng.random_bool(0.7) || is_exclusive || needs_recovery,
            seed: self.rng.random(),
        }
    }

    fn deal(&mut self) -> PlannedFault {
        if self.deck.is_empty() {
            self.deck.clone_from(&self.full_deck);
            self.deck.shuffle(&mut self.rng);
        }
        self.deck.pop().expect("the deck was refilled")
    }
}

impl ClusterFault {
    /// Returns `true` for an operator's action that clients should not notice.
    pub(super) fn is_planned(self) -> bool {
        matches!(
            self,
            Self::MigrateSlot | Self::MigrateKeys | Self::PlannedFailover
        )
    }

    /// Returns the targets of this fault, or none if it does not suit the settings. A single fault must leave a majority
    /// and one copy of every node group.
    fn targets(self, settings: &TortureSettings) -> &'static [FaultTarget] {
        use ClusterFault::*;
        let has_aof = settings.persistence.has_aof();
        match (settings.schedule, self) {
            // Three nodes form neither a bridge with two sides nor a ring.
            (_, MigrateSlot | MigrateKeys | Bridge | Ring) if settings.primaries == 1 => &[],
            // Without an AOF, a full disk does not cause a failover: after a failed snapshot, the primary refuses writes.
            (FaultSchedule::Single, FullDisk) if !has_aof => &[],
            (_, TornFile | KillSeveral | KillAll) if !has_aof => &[],
            (
                FaultSchedule::Single,
                KillOne | Restart | Shutdown | Stop | Isolate | FullDisk | HungDisk | TornFile | PowerLoss
                | ReturnEmpty | ReturnOldCopy | ReplaceNode,
            ) => &[FaultTarget::Primary, FaultTarget::Replica],
            (FaultSchedule::Single, KillZone | IsolateZone | LateReplica | PlannedFailover) => {
                &[FaultTarget::Primary]
            }
            (
                FaultSchedule::Single,
                KillSeveral | KillAll | Split | Bridge | Ring | OneWay | SingleLink | RandomLinks | SlowLinks
                | ClockStep | SlowDisk | MigrateSlot | MigrateKeys,
            ) => &[],
            // A node may refuse to shut down while it cannot save.
            (FaultSchedule::Overlapping, Shutdown) => &[],
            // Without `min-in-sync-replicas`, an earlier fault can leave a write with only one copy.
            (FaultSchedule::Overlapping, _) if self.destroys_copy(settings) && !settings.requires_replica => {
                &[]
            }
            (FaultSchedule::Overlapping, _) => &[FaultTarget::Any],
        }
    }

    /// Returns `false` if even a correct server could lose data when both faults happen without a recovery between them.
    /// A key-by-key migration is not atomic, and one copy of each write must survive.
    fn may_overlap(self, other: Self, settings: &TortureSettings) -> bool {
        let destroys_two_copies = self.destroys_copy(settings) && other.destroys_copy(settings);
        !destroys_two_copies && ![self, other].contains(&Self::MigrateKeys)
    }

    /// Returns `true` if the fault can take acknowledged writes from a node. It does so to at most one node per group.
    fn destroys_copy(self, settings: &TortureSettings) -> bool {
        use ClusterFault::*;
        matches!(self, ReturnEmpty | ReturnOldCopy | ReplaceNode)
            || (self == PowerLoss && settings.persistence != PersistenceMode::Always)
            || (matches!(self, KillOne | Restart | KillZone | LateReplica) && !settings.persistence.has_aof())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::cluster::torture::{FixedSettings, RunLength};

    #[test]
    fn the_long_run_has_every_fault_and_always_leaves_a_copy() -> Result<()> {
        let mut seen = BTreeSet::new();
        for seed in 0..24 {
            let settings =
                TortureSettings::new(seed, FixedSettings::default(), RunLength::Episodes(0), "".into())?;
            let (mut plan, mut destroyed) = (FaultPlan::new(&settings)?, 0);
            for episode in std::iter::repeat_with(|| plan.next_episode()).take(100) {
                if episode.starts_healthy {
                    destroyed = 0;
                }
                for ((fault, _), _) in episode.faults {
                    seen.insert(fault);
                    destroyed += usize::from(fault.destroys_copy(&settings));
                    assert!(destroyed <= 1, "{settings}");
                }
            }
        }
        assert_eq!(Vec::from_iter(seen), ClusterFault::value_variants());
        Ok(())
    }
}
