//! A randomized scenario ("story"). The cluster forms, then suffers all kinds of temporary faults while its members and
//! slots change. Finally all faults are cleared, and the cluster must serve every slot again.

use std::collections::BTreeMap;

use holdfast_cluster_consensus::engine::{ProposeError, Token};
use holdfast_cluster_state::state::{ClusterEntry, FailoverKind, Fence, MigrationPhase};
use holdfast_cluster_state::{MigrationId, NodeGroupId, SlotSet};
use rand::RngExt;

use super::checks::PROBES;
use super::definitions::DefinitionWrites;
use super::world::World;

const SECOND: u64 = 1_000_000;
/// Maximum number of nodes in a scenario.
const MAX_MACHINES: usize = 10;

/// Statistics from one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimulationStats {
    pub steps: u64,
    pub faults: u64,
    /// Recovery time in microseconds. It starts when all faults are cleared, and ends when every slot is served again.
    pub healed_us: u64,
    pub acknowledged: usize,
}

/// Runs the scenario for one seed.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn run(seed: u64) -> Result<SimulationStats, String> {
    let mut story = RandomScenario {
        world: World::new(seed),
        is_mixed: seed % 3 == 2,
        settings: BTreeMap::new(),
        definitions: DefinitionWrites::default(),
        faults: 0,
    };
    // In half of the runs, leases and election timeouts follow the changing network.
    story.world.limits.max_failover_ms = seed % 2 * 3000;
    story.form()?;
    let seconds = story.world.random.random_range(10..30);
    let end = story.world.now + seconds * SECOND;
    while story.world.now < end {
        story.inject_fault();
        let pause = story.world.random.random_range(10_000..1_500_000);
        story.world.run(pause);
        story.check_no_violation()?;
    }
    story.heal()
}

struct RandomScenario {
    world: World,
    /// True if nodes may restart with different settings.
    is_mixed: bool,
    /// Maps each proposal to the name of the setting that it writes. At the end of the run, every successful proposal
    /// must have its setting in the cluster state.
    settings: BTreeMap<Token, String>,
    definitions: DefinitionWrites,
    faults: u64,
}

impl RandomScenario {
    fn check_no_violation(&self) -> Result<(), String> {
        self.world.checks.violation.clone().map_or(Ok(()), Err)
    }

    /// Forms a cluster of three primaries plus replicas. Each primary gets a third of the slots. No faults are injected
    /// during this phase.
    fn form(&mut self) -> Result<(), String> {
        let nodes = self.world.random.random_range(3..=8);
        if self.world.random.random_bool(0.4) {
            self.world.seeds = 3;
        }
        if self.world.seed % 2 == 1 {
            self.world.zones = (0..MAX_MACHINES).map(|node| (node + node / 3) % 3).collect();
        }
        for _ in 0..nodes {
            self.world.add();
        }
        self.world.run(SECOND);
        let ranges = [(0, 5460), (5461, 10922), (10923, 16383)];
        // Like redis-cli, assign slots before the nodes meet.
        for (node, range) in ranges.into_iter().enumerate() {
            let slots = SlotSet::from_ranges([range]).expect("a range");
            let id = self.world.id(node);
            self.world
                .propose(node, ClusterEntry::AssignSlots { node: id, slots });
        }
        self.world.run(SECOND / 2);
        for node in 1..nodes {
            self.world.meet(node, 0);
        }
        self.world
            .until(30 * SECOND, "all nodes in one cluster", |world| {
                (0..nodes).all(|n| {
                    world.engine(n).is_some_and(|engine| {
                        engine.state().nodes.len() == nodes && engine.state().assigned() == 16384
                    })
                })
            })?;
        for node in 3..nodes {
            let (id, primary) = (self.world.id(node), self.world.id(node % 3));
            self.world
                .propose(node, ClusterEntry::SetReplica { node: id, primary });
        }
        self.world
            .until(20 * SECOND, "all slots served after forming", all_served)?;
        self.check_no_violation()
    }

    fn any(&mut self) -> usize {
        self.world.random.random_range(0..self.world.machines.len())
    }

    /// Makes a random node propose a new setting. Each call uses a different setting name.
    fn write(&mut self) {
        let node = self.any();
        let member = self
            .world
            .engine(node)
            .is_some_and(|engine| engine.state().assigned() > 0);
        if member {
            let name = format!("s{}", self.settings.len());
            let token = self.world.propose(node, ClusterEntry::setting(&name, "1"));
            self.settings.insert(token, name);
            self.definitions.append(&mut self.world, node);
        }
    }

    fn inject_fault(&mut self) {
        self.faults += 1;
        self.write();
        match self.world.random.random_range(0..100) {
            0..20 => self.partition(),
            20..32 => self.world.network.cut.clear(),
            32..35 if !self.world.zones.is_empty() => {
                let node = self.any();
                for node in self.world.zone(self.world.zones[node]) {
                    self.world.kill(node);
                }
            }
            32..44 => {
                let node = match self.world.leader() {
                    Some(leader) if self.world.random.random_bool(0.4) => leader,
                    Some(_) | None => self.any(),
                };
                self.world.kill(node);
            }
            44..58 => {
                let dead: Vec<usize> = (0..self.world.machines.len())
                    .filter(|n| !self.world.alive(*n))
                    .collect();
                for node in dead {
                    if self.world.random.random_bool(0.7) {
                        // A node may get a new address only if seeds are configured. Without seeds, the nodes would
                        // lose contact once every address had changed.
                        let moves = self.world.seeds > 0 && self.world.random.random_bool(0.3);
                        self.world.machines[node].moves += u8::from(moves);
                        if self.is_mixed {
                            let draw = self.world.random.random_range(1..=3);
                            self.world.machines[node].failover_ms = draw * 1000;
                        }
                        self.world.start(node);
                    }
                }
            }
            58..64 => {
                let (node, micros) = (self.any(), self.world.random.random_range(10_000..3 * SECOND));
                self.world.pause(node, micros);
            }
            64..70 => {
                let node = self.any();
                // A monotonic clock can jump forward (after a machine sleeps), but never backward.
                let jump = self.world.random.random_range(0..20_000);
                self.world.machines[node].jumped += jump;
                self.world.say(|| format!("n{node}'s clock jumps by {jump} ms"));
            }
            70..76 => self.randomize_network(),
            76..80 => {
                let node = self.any();
                match self.world.machines[node].full {
                    true => self.world.free_disk(node),
                    false => self.world.fill_disk(node),
                }
            }
            80..84 => self.grow(),
            84..100 => self.change(),
            _ => {}
        }
    }

    fn partition(&mut self) {
        let count = self.world.machines.len();
        let mut cut = std::mem::take(&mut self.world.network.cut);
        match self.world.random.random_range(0..5) {
            // Split the cluster in two.
            0 => {
                let side: Vec<bool> = (0..count).map(|_| self.world.random.random_bool(0.5)).collect();
                for a in 0..count {
                    cut.extend((0..count).filter(|b| side[a] != side[*b]).map(|b| (a, b)));
                }
            }
            // Isolate one node: the leader, if there is one.
            1 => {
                let lonely = self.world.leader().unwrap_or(0);
                for other in (0..count).filter(|n| *n != lonely) {
                    cut.extend([(lonely, other), (other, lonely)]);
                }
            }
            // Form a ring in which each node reaches only its neighbours.
            2 => {
                for a in 0..count {
                    for b in 0..count {
                        let apart = (a + count - b) % count;
                        if apart > 1 && apart < count - 1 {
                            cut.insert((a, b));
                        }
                    }
                }
            }
            // Cut either all incoming links or all outgoing links of one node.
            3 => {
                let node = self.any();
                let deaf = self.world.random.random_bool(0.5);
                for other in (0..count).filter(|n| *n != node) {
                    cut.insert(if deaf { (other, node) } else { (node, other) });
                }
            }
            // Cut randomly chosen links. Each cut affects only one direction.
            _ => {
                for _ in 0..count {
                    let pair = (self.any(), self.any());
                    cut.insert(pair);
                }
            }
        }
        self.world.say(|| format!("cut {cut:?}"));
        self.world.network.cut = cut;
    }

    fn randomize_network(&mut self) {
        let random = &mut self.world.random;
        let network = &mut self.world.network;
        network.loss = [0, 0, 10, 100, 300][random.random_range(0..5)];
        network.double = [0, 0, 50, 200][random.random_range(0..4)];
        network.late = [(0, 0), (50, 2 * SECOND), (10, 10 * SECOND)][random.random_range(0..3)];
        network.delay = [(50, 500), (1_000, 30_000), (50, 120_000)][random.random_range(0..3)];
        self.world.disk_us = [(100, 3_000), (1_000, 80_000)][random.random_range(0..2)];
    }

    /// Adds a node and introduces it to a random existing node, as CLUSTER MEET does.
    fn grow(&mut self) {
        if self.world.machines.len() < MAX_MACHINES {
            let other = self.any();
            let node = self.world.add();
            self.world.meet(node, other);
        }
    }

    /// Makes a random administrative change.
    fn change(&mut self) {
        let node = self.any();
        let Some(engine) = self.world.engine(node) else {
            return;
        };
        let state = std::sync::Arc::clone(engine.state());
        if state.nodes.len() < 2 {
            let other = self.any();
            return self.world.meet(node, other);
        }
        let node_groups: Vec<_> = state.node_groups.values().cloned().collect();
        let nodes: Vec<_> = state.nodes.keys().copied().collect();
        let random = &mut self.world.random;
        let node_group = &node_groups[random.random_range(0..node_groups.len())];
        let other = &node_groups[random.random_range(0..node_groups.len())];
        let some_node = nodes[random.random_range(0..nodes.len())];
        let fence = |node_group: &holdfast_cluster_state::state::NodeGroup| Fence {
            node_group: node_group.id,
            epoch: node_group.epoch,
        };
        let owned = state.slots_of(node_group.id);
        let slots: SlotSet = match owned.ranges().first() {
            Some((first, last)) => {
                SlotSet::from_ranges([(*first, (*first + 2000).min(*last))]).expect("a range")
            }
            None => SlotSet::new(),
        };
        let entry = match random.random_range(0..8) {
            0 => ClusterEntry::MoveSlots {
                to: other.primary,
                slots,
                fences: vec![fence(node_group)],
            },
            1 => ClusterEntry::MigrationBegin {
                id: MigrationId::from_bytes(random.random()),
                from: fence(node_group),
                to: fence(other),
                slots,
            },
            2 | 3 => match state.migrations.values().next() {
                Some(migration) if migration.phase == MigrationPhase::Running => {
                    match random.random_bool(0.8) {
                        true => ClusterEntry::MigrationCommit { id: migration.id },
                        false => ClusterEntry::MigrationCancel {
                            id: migration.id,
                            reason: "by hand".to_owned(),
                        },
                    }
                }
                Some(_) | None => ClusterEntry::Barrier,
            },
            4 => match node_group.replicas.first() {
                Some(to) => ClusterEntry::Failover {
                    fence: fence(node_group),
                    to: *to,
                    kind: FailoverKind::Manual,
                    incarnation: 0,
                },
                None => ClusterEntry::SetReplica {
                    node: some_node,
                    primary: node_group.primary,
                },
            },
            5 => ClusterEntry::SetReplica {
                node: some_node,
                primary: node_group.primary,
            },
            6 => ClusterEntry::NodeLeave { node: some_node },
            7 => ClusterEntry::Detach {
                node: some_node,
                node_group: NodeGroupId::from_bytes(random.random()),
            },
            _ => ClusterEntry::Detach {
                node: some_node,
                node_group: NodeGroupId::from_bytes(random.random()),
            },
        };
        self.world.say(|| format!("n{node} is asked for {entry:?}"));
        self.world.propose(node, entry);
    }

    /// Describes the state of all nodes, for a failure report.
    fn describe(&self) -> String {
        let mut text = String::new();
        for slot in PROBES
            .into_iter()
            .filter(|slot| self.world.server_of(*slot).is_none())
        {
            text.push_str(&format!("slot {slot} is not served\n"));
        }
        for node in 0..self.world.machines.len() {
            let Some(engine) = self.world.engine(node) else {
                continue;
            };
            let state = engine.state();
            let node_group = state.node_group_of(engine.node_id());
            text.push_str(&format!(
                "n{node} {:?} of {:?}: {:?}\n  {node_group:?} slots {:?}\n  {}\n",
                engine.node_id(),
                engine.cluster_id(),
                engine.status(),
                node_group.map(|node_group| state.slots_of(node_group.id)),
                engine.explain(self.world.clock(node)),
            ));
        }
        text
    }

    /// Clears all faults. The cluster must then serve every slot, and all nodes must have the same log, including every
    /// acknowledged entry.
    fn heal(mut self) -> Result<SimulationStats, String> {
        let healed_weather = super::world::Network::default();
        self.world.network = healed_weather;
        self.world.disk_us = (100, 3_000);
        for node in 0..self.world.machines.len() {
            self.world.free_disk(node);
            if !self.world.alive(node) {
                self.world.start(node);
            }
        }
        self.world.say(|| "all faults end".into());
        let healed_us = self
            .world
            .until(15 * SECOND, "all slots served after healing", all_served)
            .map_err(|what| format!("{what}\n{}", self.describe()))?;
        // Compare only the nodes of the cluster that serves the slots. Each removed node now has a single-node cluster
        // of its own.
        let cluster = self
            .world
            .server_of(0)
            .and_then(|n| self.world.engine(n))
            .map(|e| e.cluster_id());
        self.world
            .until(20 * SECOND, "one state on all nodes after healing", |world| {
                let engines = (0..world.machines.len()).filter_map(|n| world.engine(n));
                let states: Vec<_> = engines
                    .filter(|e| Some(e.cluster_id()) == cluster)
                    .map(|e| e.status())
                    .collect();
                let commit = states.iter().map(|status| status.commit_index).max();
                states
                    .iter()
                    .all(|status| Some(status.applied_index) == commit && status.leader.is_some())
            })
            .map_err(|what| format!("{what}\n{}", self.describe()))?;
        self.world
            .until(30 * SECOND, "no node waiting to join", |world| {
                (0..world.machines.len()).all(|n| !world.engine(n).is_some_and(|engine| engine.is_joining()))
            })
            .map_err(|what| format!("{what}\n{}", self.describe()))?;
        // Wait again until all slots are served. A failover may just have started if a primary's disk was unavailable
        // for a long time.
        self.world
            .until(5 * SECOND, "all slots still served", all_served)
            .map_err(|what| format!("{what}\n{}", self.describe()))?;
        self.check_no_violation()?;
        // Some nodes may lag behind, so check the node with the highest applied index. That node has applied every
        // proposal that was answered.
        let engines = (0..self.world.machines.len()).filter_map(|n| self.world.engine(n));
        let state = engines
            .filter(|engine| Some(engine.cluster_id()) == cluster)
            .map(|engine| engine.state())
            .max_by_key(|state| state.index)
            .ok_or("a live node")?;
        self.definitions.check(&self.world, state)?;
        let mut acknowledged = 0;
        for (token, name) in &self.settings {
            match self.world.answers.get(token) {
                // Ignore proposals that were committed in another cluster. For example, a node may be removed while it
                // is paused. When it resumes, it forms its own cluster and commits its buffered proposals there.
                Some(Ok(_)) if self.world.agreed_in.get(token).copied() != cluster => {}
                Some(Ok(_)) => {
                    acknowledged += 1;
                    if !state.settings.contains_key(name) {
                        return Err(format!("{name} was acknowledged and is lost"));
                    }
                }
                Some(Err(ProposeError::Rejected(why))) => return Err(format!("{name} was rejected: {why}")),
                Some(Err(ProposeError::Busy | ProposeError::Unknown | ProposeError::OnlyCopies)) | None => {}
            }
        }
        let steps = self.world.checks.steps;
        Ok(SimulationStats {
            steps,
            faults: self.faults,
            healed_us,
            acknowledged,
        })
    }
}

pub fn all_served(world: &World) -> bool {
    PROBES.iter().all(|slot| world.server_of(*slot).is_some())
}
