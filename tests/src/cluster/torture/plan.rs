//! Derives episodes from a seed. An episode is a group of overlapping faults.
//!
//! Must not know: the state of the cluster.

use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

use super::TortureSettings;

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
    /// SIGSTOP for one node.
    Stop,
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
    /// The test kills one node and leaves an incomplete command at the end of its append-only file.
    TornFile,
    /// A power loss, in which nodes lose their unsynced data. With `appendfsync always`, the test cuts power to any
    /// number of nodes. With `everysec`, it cuts power to only one node.
    PowerLoss,
    /// One node loses its disk and is removed with CLUSTER FORGET. A new node replaces it.
    ReplaceNode,
    /// A slot that clients are using is migrated with CLUSTER MIGRATESLOTS.
    MigrateSlot,
    /// A slot that clients are using is migrated with CLUSTER SETSLOT and MIGRATE.
    MigrateKeys,
    /// A replica gets CLUSTER FAILOVER.
    PlannedFailover,
}

/// Faults that start one after the other and are healed together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Episode {
    /// The faults in order, each with the time to wait after injecting it.
    pub faults: Vec<(ClusterFault, Duration)>,
    /// True if the cluster must fully recover from earlier faults before these faults start.
    pub starts_healthy: bool,
    /// The random seed that selects the affected nodes and the parameters of each fault.
    pub seed: u64,
}

/// A generator of faults. It draws them from a shuffled list, so that even a short run covers most kinds of fault.
pub(super) struct FaultPlan<'s> {
    settings: &'s TortureSettings,
    rng: SmallRng,
    deck: Vec<ClusterFault>,
    needs_recovery: bool,
}

impl<'s> FaultPlan<'s> {
    pub fn new(settings: &'s TortureSettings) -> Self {
        Self {
            settings,
            rng: SmallRng::seed_from_u64(settings.seed),
            deck: Vec::new(),
            needs_recovery: false,
        }
    }

    pub fn next_episode(&mut self) -> Episode {
        let mut faults = vec![self.deal()];
        let runs_alone = self.runs_alone(faults[0]);
        for _ in 0..self.rng.random_range(0..4) {
            let fault = self.deal();
            if runs_alone || self.runs_alone(fault) {
                self.deck.push(fault);
                break;
            }
            faults.push(fault);
        }
        let needs_recovery = std::mem::replace(&mut self.needs_recovery, runs_alone);
        let mut pause = || {
            self.settings
                .failover_time
                .mul_f64(self.rng.random_range(0.0..1.7f64).powi(2))
        };
        Episode {
            faults: faults.into_iter().map(|fault| (fault, pause())).collect(),
            starts_healthy: self.rng.random_bool(0.7) || runs_alone || needs_recovery,
            seed: self.rng.random(),
        }
    }

    fn deal(&mut self) -> ClusterFault {
        if self.deck.is_empty() {
            self.deck = match self.settings.faults.as_slice() {
                [] => ClusterFault::value_variants().to_vec(),
                chosen => chosen.to_vec(),
            };
            self.deck.shuffle(&mut self.rng);
        }
        self.deck.pop().expect("the deck was refilled")
    }

    /// Returns `true` if `fault` must not be combined with another fault. Such a fault either destroys one copy of the
    /// data or is not atomic. A second fault could then make even a correct server lose data.
    fn runs_alone(&self, fault: ClusterFault) -> bool {
        matches!(fault, ClusterFault::ReplaceNode | ClusterFault::MigrateKeys)
            || (fault == ClusterFault::PowerLoss && !self.settings.syncs_always)
    }
}
