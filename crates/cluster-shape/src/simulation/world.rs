//! The simulated cluster. It advances by seconds, and checks the safety of each step.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_cluster_state::state::testing::{newcomer, set_voters};
use holdfast_cluster_state::state::{
    ClusterEntry, ClusterState, DropRefusal, Migration, NodeGroup, Observed, Rejected, Shape,
};
use holdfast_cluster_state::{ClusterId, NodeId, SLOTS, placement};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::{
    BalanceHistory, Facts, HealthHistory, NodeFacts, Plan, ShapeRequest, Step, StepAction, next_step,
};

pub(super) const DELAY_SECONDS: u64 = 10;
/// The delay for balancing, which waits ten times as long. It is short, so that `settle` outlasts that wait.
const BALANCE_DELAY_MS: u64 = 1500;

/// A fault that is put into the simulated server, to show that the simulation finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    CountsCopiesOnlyWhenPlanning,
    ChecksMemoryOnlyWhenPlanning,
}

pub(super) struct World {
    pub rng: StdRng,
    pub state: ClusterState,
    pub slot_bytes: Vec<u64>,
    pub bug: Option<Bug>,
    pub delay_seconds: u64,
    pub down: BTreeSet<NodeId>,
    /// The nodes that have received SIGTERM, and wait for their drain.
    pub stopping: BTreeSet<NodeId>,
    pub own_keys: BTreeSet<NodeId>,
    pub steps: Vec<Step>,
    seed: u64,
    copies: usize,
    /// The nodes that never return.
    erased: BTreeSet<NodeId>,
    history: HealthHistory,
    balance: BalanceHistory,
    seconds: u64,
    joined: u8,
}

impl World {
    /// Forms a cluster in three zones, each of which is one host.
    pub(super) fn new(seed: u64, shards: u8, copies: u8) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = Self {
            slot_bytes: (0..SLOTS).map(|_| rng.random_range(0..200_000)).collect(),
            rng,
            state: ClusterState::empty(ClusterId::from_bytes([9; 20])),
            bug: None,
            delay_seconds: DELAY_SECONDS,
            down: BTreeSet::new(),
            stopping: BTreeSet::new(),
            own_keys: BTreeSet::new(),
            steps: Vec::new(),
            seed,
            copies: copies.into(),
            erased: BTreeSet::new(),
            history: HealthHistory::default(),
            balance: BalanceHistory::default(),
            seconds: 0,
            joined: 0,
        };
        for n in 0..shards * copies {
            world.join(n / copies % 3);
        }
        set_voters(&mut world.state, &[1]);
        let (min_shards, replicas) = (shards.into(), world.copies - 1);
        let node_groups = placement::plan(&world.state, min_shards, replicas, |_| true).unwrap();
        world.apply(ClusterEntry::Layout { node_groups });
        world.state.intent.shape = Some(Shape {
            replicas,
            min_shards,
            max_shards: None,
        });
        world.settle();
        world
    }

    pub(super) fn join(&mut self, zone: u8) -> NodeId {
        self.joined += 1;
        let mut new = newcomer(self.joined, &[]);
        new.endpoint.ip = format!("10.0.{zone}.{}", self.joined);
        new.endpoint.placement.zone = zone.to_string();
        new.endpoint.placement.host_id = zone.to_string();
        let id = new.id;
        self.apply(ClusterEntry::NodeJoin(new));
        id
    }

    /// Replaces a node with an empty one at the same address, unless it has the only copy of some data.
    pub(super) fn lose_files(&mut self, id: NodeId) {
        let group = self.state.node_group_of(id).unwrap();
        if self.live_copies(group) > 1 && self.erased.insert(id) {
            let (node, endpoint) = (self.join(0), self.state.nodes[&id].endpoint.clone());
            self.apply(ClusterEntry::NodeInfo { node, endpoint });
            self.progress();
        }
    }

    pub(super) fn set_limit(&mut self, node: NodeId, bytes: u64) {
        let mut profile = self.state.nodes[&node].profile;
        profile.memory_limit_bytes = bytes;
        self.apply(ClusterEntry::Profile { node, profile });
    }

    pub(super) fn set_limits(&mut self, bytes: u64) {
        for node in self.state.nodes.clone().into_keys() {
            self.set_limit(node, bytes);
        }
    }

    pub(super) fn any_node(&mut self) -> NodeId {
        let at = self.rng.random_range(0..self.state.nodes.len());
        *self.state.nodes.keys().nth(at).unwrap()
    }

    pub(super) fn request(&mut self, request: ShapeRequest) -> Result<(), String> {
        let facts = self.facts();
        let (intent, _) = request.check(&self.state, &facts)?;
        self.apply(ClusterEntry::SetIntent(intent));
        Ok(())
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.seconds += 1;
            let (facts, revision) = (self.facts(), self.state.revision);
            let step = next_step(&self.state, &facts);
            // The state may change between the decision and its entry.
            self.progress();
            if let Some(step) = step {
                self.perform(step, revision);
            }
        }
    }

    /// Runs until nothing has changed for longer than the delay.
    pub(super) fn settle(&mut self) {
        for _ in 0..60 {
            let revision = self.state.revision;
            self.run(3 * DELAY_SECONDS);
            if revision == self.state.revision {
                return;
            }
        }
        panic!("the steps do not end");
    }

    pub(super) fn count(&self, kind: &str) -> usize {
        self.steps.iter().filter(|step| step.kind == kind).count()
    }

    /// Returns the sizes of the shards, smallest first.
    pub(super) fn sizes(&mut self) -> Vec<u64> {
        let facts = self.facts();
        let mut sizes: Vec<_> = self
            .state
            .slots_by_node_group()
            .values()
            .map(|slots| facts.bytes(slots))
            .collect();
        sizes.sort_unstable();
        sizes
    }

    pub(super) fn risks(&mut self) -> String {
        let facts = self.facts();
        crate::risks(&self.state, &facts).join("\n")
    }

    pub(super) fn is_in_shard(&self, id: NodeId) -> bool {
        self.state.has_slots(self.state.nodes[&id].node_group)
    }

    pub(super) fn assert_shape(&mut self, shards: usize) {
        let (sizes, facts) = (self.sizes(), self.facts());
        let plan = Plan::new(&self.state, &facts);
        assert!(
            plan.steps.is_empty() && plan.blocked.is_none() && !self.state.intent.is_changing(),
            "{plan:?}"
        );
        assert_eq!(sizes.len(), shards);
        assert!(sizes[shards - 1] * 100 <= sizes[0] * 110, "{sizes:?}");
        for id in self.state.first_slots().keys() {
            let group = &self.state.node_groups[id];
            assert_eq!(
                [self.live_copies(group), group.members().count()],
                [self.copies; 2]
            );
        }
        assert!(self.state.nodes.keys().all(|id| self.is_up(*id)));
    }

    pub(super) fn assert_spread(&self) {
        let mut primaries = BTreeMap::new();
        for group in self.state.node_groups.values() {
            let zones: BTreeSet<_> = group.members().map(|id| self.state.nodes[&id].zone()).collect();
            assert_eq!(zones.len(), self.copies, "copies share a zone");
            *primaries
                .entry(self.state.nodes[&group.primary].host())
                .or_insert(0) += 1;
        }
        assert!(
            primaries
                .values()
                .all(|count| 3 * count == self.state.node_groups.len()),
            "{primaries:?}"
        );
    }

    fn is_up(&self, id: NodeId) -> bool {
        !self.down.contains(&id) && !self.erased.contains(&id)
    }

    fn live_copies(&self, group: &NodeGroup) -> usize {
        group
            .in_sync
            .iter()
            .chain([&group.primary])
            .filter(|id| self.is_up(**id))
            .count()
    }

    fn apply(&mut self, entry: ClusterEntry) {
        self.state.apply(1, &entry).unwrap();
    }

    pub(super) fn facts(&mut self) -> Facts {
        let mut history = std::mem::take(&mut self.history);
        let health = history.observe(
            &self.state,
            |id| self.is_up(id),
            self.seconds * 1000,
            self.delay_seconds * 1000,
        );
        self.history = history;
        let mut facts = Facts {
            slot_bytes: self.slot_bytes.clone(),
            ..Facts::default()
        };
        let slots = self.state.slots_by_node_group();
        for (id, health) in health {
            let used_bytes = slots
                .get(&self.state.nodes[&id].node_group)
                .map_or(0, |slots| facts.bytes(slots));
            let has_keys = self.is_up(id) && (used_bytes > 0 || self.own_keys.contains(&id));
            facts.nodes.insert(
                id,
                NodeFacts {
                    health,
                    has_keys,
                    used_bytes,
                    wants_to_leave: self.stopping.contains(&id),
                    ..NodeFacts::default()
                },
            );
        }
        let moves = self
            .steps
            .iter()
            .rev()
            .take_while(|step| step.kind == "move-slots");
        facts.corrections = moves.filter(|step| step.is_correction()).count();
        facts.has_been_uneven =
            self.balance
                .observe(&self.state, &facts, self.seconds * 1000, BALANCE_DELAY_MS);
        facts
    }

    /// Does what the rest of the server does: failovers, syncs, migrations and the choice of voters.
    fn progress(&mut self) {
        for group in self.state.node_groups.clone().into_values() {
            let (mut add, remove): (Vec<_>, _) = group.replicas.iter().partition(|id| self.is_up(**id));
            add.retain(|_| self.rng.random_bool(0.5));
            if self.is_up(group.primary) {
                self.apply(ClusterEntry::InSync {
                    fence: group.fence(),
                    add,
                    remove,
                });
            } else if let Some(heir) = group.in_sync.iter().find(|id| self.is_up(**id)) {
                self.apply(StepAction::Failover(*heir, group.fence()).entry(0, [0; 20]));
            }
        }
        for migration in self.state.migrations.clone().into_values() {
            let can_run = [migration.from, migration.to]
                .iter()
                .all(|id| self.is_up(self.state.node_groups[id].primary));
            if can_run && self.rng.random_bool(0.5) {
                self.finish(&migration);
            }
        }
        let voters: Vec<_> = self
            .state
            .nodes
            .keys()
            .copied()
            .filter(|id| self.is_up(*id))
            .collect();
        if voters.len() > 1 {
            self.apply(ClusterEntry::SetVoters { voters });
        }
    }

    /// Commits a migration as its source does, or waits for the target's replicas, or cancels it.
    fn finish(&mut self, migration: &Migration) {
        let [from, to] = [migration.from, migration.to].map(|id| self.state.node_groups[&id].clone());
        let mut slots = self.state.slots_of(to.id);
        slots.extend_from(&migration.slots);
        let bytes: u64 = slots.iter().map(|slot| self.slot_bytes[usize::from(slot)]).sum();
        let needed = self.live_copies(&from).min(self.copies);
        if self.bug == Some(Bug::CountsCopiesOnlyWhenPlanning) {
            // With a single copy on the source, any target is enough.
            self.state.node_groups.get_mut(&from.id).unwrap().in_sync.clear();
        }
        let observed = Observed {
            has_data: &|id: NodeId| self.is_up(id),
            needed_bytes: bytes * u64::from(self.bug != Some(Bug::ChecksMemoryOnlyWhenPlanning)),
        };
        let id = migration.id;
        match self.state.check_drop(migration.dropped(), observed) {
            Ok(_) => {
                self.apply(ClusterEntry::MigrationCommit { id });
                let fits = |id: &NodeId| self.state.nodes[id].profile.memory_limit_bytes >= bytes;
                let heirs = to.in_sync.iter().chain([&to.primary]);
                let copies = heirs.filter(|id| self.is_up(**id) && fits(id)).count();
                assert!(copies >= needed, "a migration dropped a copy");
            }
            Err(DropRefusal::Copies(_)) if !self.seconds.is_multiple_of(DELAY_SECONDS) => {}
            Err(refusal) => {
                let reason = refusal.to_string();
                self.apply(ClusterEntry::MigrationCancel { id, reason });
            }
        }
    }

    fn perform(&mut self, step: Step, revision: u64) {
        let before = self.state.clone();
        match self
            .state
            .apply(1, &step.action.entry(revision, self.rng.random()))
        {
            Err(Rejected::StateChanged) => return,
            result => assert!(!result.unwrap().changes.is_empty(), "{}", step.description),
        }
        self.steps.push(step.clone());
        self.state.check().unwrap();
        assert!(self.state.migrations.len() <= 1);
        let needed = |id| self.live_copies(&before.node_groups[id]).min(self.copies);
        match &step.action {
            StepAction::MoveSlots { from, to, .. } => {
                assert!(needed(&to.node_group) >= needed(&from.node_group))
            }
            // The old primary keeps its data, and returns to the in-sync set.
            StepAction::Failover(..) => return,
            StepAction::Intend(_)
            | StepAction::Replicate { .. }
            | StepAction::Release(_)
            | StepAction::Forget(_) => {}
        }
        for group in before
            .node_groups
            .values()
            .filter(|group| before.has_slots(group.id))
        {
            assert!(
                self.live_copies(&self.state.node_groups[&group.id]) >= needed(&group.id),
                "a copy was dropped"
            );
        }
        for group in self
            .own_keys
            .iter()
            .filter_map(|id| self.state.node_group_of(*id))
        {
            assert!(
                group.replicas.is_empty() && !self.state.has_slots(group.id),
                "a node with keys was used"
            );
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let last = &self.steps[self.steps.len().saturating_sub(50)..];
            let steps: Vec<_> = last.iter().map(|step| &step.description).collect();
            eprintln!("SIMULATION_SEED={} ended with {steps:#?}", self.seed);
        }
    }
}
