//! A deterministic simulation of one node group whose members crash, hang, and return with more or less of their data.
//!
//! It uses the real [`elect`] and [`ClusterState`], and models logs and files. It checks these rules:
//!
//! - No election prefers a member with fewer acknowledged writes to one that is present.
//! - No election gives up an acknowledged write that a silent member has, until the configured time has passed.
//! - With `min-in-sync-replicas 1`, no acknowledged write is lost while any member has it.
//! - No full sync erases acknowledged writes that were not saved first.
//! - No election waits for longer than the configured time, or while all members are present.
//!
//! Set `SIMULATION_SEEDS=100000` for a long run.

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;
use crate::state::testing::{founded, newcomer, node};
use crate::state::{ClusterEntry, HistoryId};
use SeededBug::*;

const NODES: usize = 3;
/// A run is short enough for the node group to remember all of its histories.
const TICKS: u64 = 200;
const TICK_MS: u64 = 100;
const WAIT_MS: u64 = 1000;

/// A bug that is injected on purpose, to check that the simulation detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeededBug {
    ResumesWithoutComparing,
    ComparesPlainOffsets,
    AofHasNoPosition,
    ErasesWithoutSaving,
    NeverWaits,
    WaitsForever,
    WaitsOnlyWithAof,
}

/// A data set. Each write is a unique number.
#[derive(Clone, Debug, Default)]
struct Data {
    history: HistoryId,
    writes: Vec<u64>,
}

impl Data {
    fn position(&self) -> DataPosition {
        DataPosition {
            history: self.history,
            offset: self.writes.len() as u64,
        }
    }

    fn shared_with(&self, writes: &[u64]) -> usize {
        self.writes.iter().zip(writes).take_while(|(a, b)| a == b).count()
    }
}

#[derive(Default)]
struct ModelNode {
    /// The data in memory. While the node is down, the data that it will load.
    data: Data,
    /// The data at some earlier time: the last snapshot, or an old copy of the directory.
    older: Data,
    is_reachable: bool,
    /// True if the node has served or synced since it started.
    is_in_memory: bool,
}

struct Simulation {
    bug: Option<SeededBug>,
    rng: TestRng,
    profile: FailoverProfile,
    has_aof: bool,
    state: ClusterState,
    nodes: [ModelNode; NODES],
    /// The position of the primary's data when its history began.
    parent: DataPosition,
    /// The acknowledged writes of the current history.
    acked: Vec<u64>,
    /// The acknowledged writes that elections have given up, and that no node has saved.
    lost: Vec<u64>,
    waited_ms: u64,
    elections: u64,
}

fn id(member: usize) -> NodeId {
    node(member as u8 + 1)
}

fn member(id_of: NodeId) -> usize {
    (0..NODES).find(|member| id(*member) == id_of).unwrap()
}

impl Simulation {
    fn new(seed: u64, bug: Option<SeededBug>) -> Self {
        let profile = FailoverProfile {
            needs_replica: seed.is_multiple_of(3),
            wait_ms: WAIT_MS,
            ..FailoverProfile::default()
        };
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        let mut simulation = Self {
            bug,
            rng: TestRng::from_seed(RngAlgorithm::ChaCha, &bytes),
            profile,
            has_aof: seed.is_multiple_of(2),
            state: founded(),
            nodes: Default::default(),
            parent: DataPosition::default(),
            acked: Vec::new(),
            lost: Vec::new(),
            waited_ms: 0,
            elections: 0,
        };
        for member in 0..NODES {
            let (node, primary) = (id(member), id(0));
            if member > 0 {
                simulation.apply(ClusterEntry::NodeJoin(newcomer(member as u8 + 1, &[])));
                simulation.apply(ClusterEntry::SetReplica { node, primary });
            }
            simulation.apply(ClusterEntry::Profile { node, profile });
            simulation.nodes[member].is_reachable = true;
        }
        simulation
    }

    fn run(&mut self) -> Result<(), String> {
        for tick in 0..TICKS {
            (0..NODES).for_each(|member| self.disturb(member));
            let primary = member(self.group().primary);
            let step = match self.nodes[primary].is_reachable && self.nodes[primary].is_in_memory {
                true => self.serve(primary),
                false => self.hold_election(primary),
            };
            step.map_err(|what| format!("tick {tick}: {what}"))?;
        }
        Ok(())
    }

    fn group(&self) -> &NodeGroup {
        self.state.node_group_of(id(0)).unwrap()
    }

    fn apply(&mut self, entry: ClusterEntry) {
        self.state.apply(self.state.index + 1, &entry).unwrap();
    }

    fn chance(&mut self, one_in: u32) -> bool {
        self.rng.next_u32().is_multiple_of(one_in)
    }

    fn disturb(&mut self, member: usize) {
        let event = self.rng.next_u32() % 100;
        let node = &mut self.nodes[member];
        match event {
            0..10 => node.is_reachable = true,
            10..12 => node.is_reachable = false,
            12..15 => node.older = node.data.clone(),
            // The node crashes. It will return with its files, with an old copy of them, or with nothing.
            15..19 => {
                (node.is_reachable, node.is_in_memory) = (false, false);
                if event == 15 {
                    node.data = Data::default();
                } else if event == 16 || !self.has_aof {
                    node.data = node.older.clone();
                }
            }
            _ => {}
        }
    }

    /// Runs one write on the primary, after it has recorded its history and updated its in-sync set.
    fn serve(&mut self, primary: usize) -> Result<(), String> {
        self.waited_ms = 0;
        let (fence, history) = (self.group().fence(), self.nodes[primary].data.history);
        let parent = self.parent;
        self.apply(ClusterEntry::History {
            fence,
            history,
            parent,
        });
        let write = self.rng.next_u64();
        self.nodes[primary].data.writes.push(write);
        // A write that is still on its way when the primary fails.
        if self.chance(4) {
            return Ok(());
        }
        let (mut add, mut remove) = (Vec::new(), Vec::new());
        for replica in (0..NODES).filter(|member| *member != primary) {
            if self.nodes[replica].is_reachable && !self.chance(5) {
                self.sync(replica, primary)?;
                add.push(id(replica));
            } else {
                remove.push(id(replica));
            }
        }
        if !(self.profile.needs_replica && add.is_empty()) {
            self.apply(ClusterEntry::InSync { fence, add, remove });
            self.acked.clone_from(&self.nodes[primary].data.writes);
        }
        Ok(())
    }

    fn sync(&mut self, replica: usize, primary: usize) -> Result<(), String> {
        let old = &self.nodes[replica].data;
        if self.group().lineage.has_lost_writes(old.position()) && self.bug != Some(ErasesWithoutSaving) {
            self.lost.retain(|write| !old.writes.contains(write));
        }
        if old.writes.iter().any(|write| self.lost.contains(write)) {
            return Err(format!(
                "node {replica} at {:?} erases acknowledged writes",
                old.position()
            ));
        }
        self.nodes[replica].data = self.nodes[primary].data.clone();
        self.nodes[replica].is_in_memory = true;
        Ok(())
    }

    fn report(&self, member: usize) -> DataPlaneReport {
        let node = &self.nodes[member];
        let source = match (node.is_in_memory, node.data.writes.is_empty(), self.has_aof) {
            (true, ..) => DataSource::Memory,
            (false, true, _) => DataSource::Empty,
            (false, false, true) => DataSource::AppendOnlyFile,
            (false, false, false) => DataSource::Snapshot,
        };
        let mut position = node.data.position();
        match self.bug {
            Some(ComparesPlainOffsets) => position.history = self.group().lineage.current,
            Some(AofHasNoPosition) if source == DataSource::AppendOnlyFile => {
                position = DataPosition::default()
            }
            _ => {}
        }
        DataPlaneReport {
            source,
            position,
            ready: node.is_in_memory,
            priority: 100,
        }
    }

    fn hold_election(&mut self, primary: usize) -> Result<(), String> {
        let presence = |id| match self.nodes[member(id)].is_reachable {
            true => Presence::Present(self.report(member(id))),
            false => Presence::Absent,
        };
        let waited_ms = match self.bug {
            Some(WaitsForever) => 0,
            Some(NeverWaits) => u64::MAX,
            Some(WaitsOnlyWithAof) if !self.has_aof && !self.profile.needs_replica => u64::MAX,
            _ => self.waited_ms,
        };
        let mut verdict = elect(&self.state, self.group(), presence, waited_ms);
        let group = self.group();
        let had_all = [0, 1, 2].map(|node| node == primary || group.in_sync.contains(&id(node)));
        let is_in_sync = matches!(verdict, Verdict::Promote(_, FailoverKind::Automatic));
        if self.bug == Some(ResumesWithoutComparing) && self.nodes[primary].is_reachable && !is_in_sync {
            verdict = Verdict::Resume;
        }
        let winner = match verdict {
            Verdict::Resume => primary,
            Verdict::Promote(to, kind) => {
                let (fence, incarnation) = (self.group().fence(), 1);
                self.apply(ClusterEntry::Failover {
                    fence,
                    to,
                    kind,
                    incarnation,
                });
                member(to)
            }
            Verdict::WaitFor(_) => return self.check_wait(),
            Verdict::NoCandidate => return Ok(()),
            Verdict::Blocked(_) => return Err("every member may be promoted".into()),
        };
        let kept = self.nodes[winner].data.shared_with(&self.acked);
        // A member that is complete by the cluster state may have returned with an old copy of its files. The election
        // must then wait for the other complete members, but cannot know that any other one has more.
        let is_lossy = matches!(verdict, Verdict::Promote(_, FailoverKind::Lossy));
        let counts = |node: &usize| {
            let is_awaited = had_all[*node] || is_lossy || !self.has_aof;
            self.nodes[*node].is_reachable
                || self.profile.needs_replica
                || (is_awaited && self.waited_ms < WAIT_MS)
        };
        let has_more = |node: usize| self.nodes[node].data.shared_with(&self.acked) > kept;
        if (0..NODES).filter(counts).any(has_more) {
            return Err(format!("{verdict:?}, although another member has more"));
        }
        self.lost.extend(self.acked.split_off(kept));
        self.elections += 1;
        self.lost
            .retain(|write| !self.nodes[winner].data.writes.contains(write));
        self.parent = self.nodes[winner].data.position();
        self.nodes[winner].data.history = self.rng.next_u64();
        self.nodes[winner].is_in_memory = true;
        self.serve(winner)
    }

    fn check_wait(&mut self) -> Result<(), String> {
        let is_useless = self.nodes.iter().all(|node| node.is_reachable);
        if is_useless || (!self.profile.needs_replica && self.waited_ms >= WAIT_MS) {
            return Err(format!("still waiting after {} ms", self.waited_ms));
        }
        self.waited_ms += TICK_MS;
        Ok(())
    }
}

#[test]
fn elections_keep_the_longest_history() {
    let seeds = std::env::var("SIMULATION_SEEDS").map_or(600, |seeds| seeds.parse().unwrap());
    let (mut elections, mut lossy) = (0, 0);
    for seed in 0..seeds {
        let mut simulation = Simulation::new(seed, None);
        assert_eq!(simulation.run(), Ok(()), "seed {seed}");
        elections += simulation.elections;
        lossy += simulation.state.lossy_failovers;
    }
    println!("{seeds} seeds, {elections} elections, {lossy} of them lossy");
    assert!(
        elections > 5 * seeds && lossy > seeds / 2,
        "the faults are severe enough"
    );
}

#[test]
fn a_bug_in_any_rule_is_found() {
    for bug in [
        ResumesWithoutComparing,
        ComparesPlainOffsets,
        AofHasNoPosition,
        ErasesWithoutSaving,
        NeverWaits,
        WaitsForever,
        WaitsOnlyWithAof,
    ] {
        let seed = (0..2000).find(|seed| Simulation::new(*seed, Some(bug)).run().is_err());
        println!("{bug:?}: found by seed {seed:?}");
        assert!(seed.is_some(), "{bug:?} was not found");
    }
}

#[test]
fn a_longer_replica_that_cannot_be_promoted_blocks_an_outdated_primary() {
    // Seed 0 has `min-in-sync-replicas 1`, and seed 2 does not.
    for (seed, source, is_blocked) in [
        (2, DataSource::Empty, true),
        (2, DataSource::Snapshot, true),
        (2, DataSource::AppendOnlyFile, false),
        (0, DataSource::AppendOnlyFile, true),
    ] {
        let mut simulation = Simulation::new(seed, None);
        let (fence, add, remove) = (simulation.group().fence(), vec![id(1)], Vec::new());
        let (history, parent) = (7, DataPosition::default());
        simulation.apply(ClusterEntry::History {
            fence,
            history,
            parent,
        });
        simulation.apply(ClusterEntry::InSync { fence, add, remove });
        let presence = |node| {
            let (source, offset) =
                [(source, 10), (DataSource::Memory, 20), (DataSource::Empty, 0)][member(node)];
            Presence::Present(DataPlaneReport {
                source,
                position: DataPosition { history, offset },
                ready: true,
                priority: 0,
            })
        };
        let expected = if is_blocked {
            Verdict::Blocked(id(1))
        } else {
            Verdict::Resume
        };
        assert_eq!(
            elect(&simulation.state, simulation.group(), presence, 0),
            expected,
            "{source:?}"
        );
    }
}

#[test]
fn a_new_primary_resumes_from_the_snapshot_of_its_unrecorded_history() {
    // The old primary is behind after a planned failover. After an automatic one, it may be ahead with discarded writes.
    for (source, old_offset, winner) in [
        (DataSource::OwnSnapshot, 100, 1),
        (DataSource::OwnSnapshot, 200, 1),
        (DataSource::Snapshot, 100, 0),
    ] {
        let mut simulation = Simulation::new(2, None);
        let (fence, add, remove) = (simulation.group().fence(), vec![id(1)], Vec::new());
        let (history, parent) = (7, DataPosition::default());
        simulation.apply(ClusterEntry::History {
            fence,
            history,
            parent,
        });
        simulation.apply(ClusterEntry::InSync { fence, add, remove });
        simulation.apply(ClusterEntry::Failover {
            fence,
            to: id(1),
            kind: FailoverKind::Automatic,
            incarnation: 1,
        });
        let presence = |node| {
            let reports = [
                (DataSource::OwnSnapshot, 7, old_offset),
                (source, 8, 150),
                (DataSource::Empty, 0, 0),
            ];
            let (source, history, offset) = reports[member(node)];
            Presence::Present(DataPlaneReport {
                source,
                position: DataPosition { history, offset },
                ready: false,
                priority: 100,
            })
        };
        let expected = match winner {
            1 => Verdict::Resume,
            _ => Verdict::Promote(id(winner), FailoverKind::Lossy),
        };
        let verdict = elect(&simulation.state, simulation.group(), presence, 0);
        assert_eq!(verdict, expected, "{source:?} {old_offset}");
    }
}
