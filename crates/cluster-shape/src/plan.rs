//! Steps, the order in which the rules are tried, and the projection of all remaining steps.
//!
//! Must not know: how a step is performed.

use holdfast_cluster_state::state::{ClusterEntry, ClusterState, FailoverKind, Fence, Intent, Node};
use holdfast_cluster_state::{MigrationId, NodeGroupId, NodeId, SLOTS, SlotSet};

use crate::situation::{Shard, Situation};
use crate::{Facts, Health};

/// Maximum size of one migration, unless a single slot is larger. A pause or a failure then affects little work.
const MAX_MIGRATION_BYTES: u64 = 256 << 20;
/// Maximum length of a plan, per node of the cluster.
const MAX_STEPS_PER_NODE: usize = 16;

/// One change of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The name of this kind of step in CLUSTER STATUS.
    pub kind: &'static str,
    /// A sentence for the operator.
    pub description: String,
    /// What to do.
    pub action: StepAction,
}

/// The effect of a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// Records a decision, so that later steps and later leaders keep to it.
    Intend(Intent),
    /// Makes an empty node a replica.
    Replicate {
        /// The empty node.
        node: NodeId,
        /// Its new primary.
        primary: NodeId,
    },
    /// Starts an atomic migration.
    MoveSlots {
        /// The source.
        from: Fence,
        /// The target.
        to: Fence,
        /// The slots.
        slots: SlotSet,
        /// The size of their data.
        bytes: u64,
    },
    /// Promotes this replica by a manual failover.
    Failover(NodeId, Fence),
    /// Takes this replica out of its shard, which erases its copy.
    Release(NodeId),
    /// Removes this node, which belongs to no shard, from the cluster.
    Forget(NodeId),
}

/// The steps that remain if nothing fails.
#[derive(Debug)]
pub struct Plan {
    /// The steps, in order. A large move of slots is performed as several migrations.
    pub steps: Vec<Step>,
    /// What is still wrong after those steps, and what the operator can do.
    pub blocked: Option<String>,
    /// The ways in which a request lowers the protection or the capacity of the cluster.
    pub warnings: Vec<String>,
    /// The state after the steps.
    pub(crate) outcome: ClusterState,
}

/// Returns the step to perform now, or `None` if there is nothing to do or the cluster has to wait.
pub fn next_step(state: &ClusterState, facts: &Facts) -> Option<Step> {
    if state.intent.is_paused {
        return None;
    }
    Situation::new(state, facts).decide(MAX_MIGRATION_BYTES)
}

impl Situation<'_> {
    fn decide(&self, max_migration_bytes: u64) -> Option<Step> {
        if self.state.assigned() < SLOTS.into() {
            return None;
        }
        let rules = [
            Self::withdraw,
            Self::resize,
            Self::dissolve,
            Self::add_replica,
            Self::trim,
            Self::release,
            Self::forget,
            Self::abandon_new_shard,
            Self::replace_small_node,
            Self::spread_copies,
            Self::add_shard,
        ];
        let step = rules.iter().find_map(|rule| rule(self));
        step.or_else(|| self.move_slots(max_migration_bytes).ok()?)
            .or_else(|| self.spread_primaries())
    }

    /// Explains why the cluster is not as intended although no step is possible.
    fn obstacle(&self) -> Option<String> {
        if self.intent.shape.is_none() && !self.intent.is_changing() {
            return None;
        }
        if self.state.assigned() < SLOTS.into() {
            return Some(
                "some slots have no owner. Assign them, for example with redis-cli --cluster fix".to_owned(),
            );
        }
        if let Some(shard) = self.active.iter().find(|shard| !self.is_copy(shard.primary())) {
            return Some(self.still_starting(shard.primary()).unwrap_or_else(|| {
                format!(
                    "the primary {} is down, and no replica has taken over. Start it, or see \"Failover\" in docs/guide/cluster.md",
                    shard.primary().name()
                )
            }));
        }
        let moves = self.move_slots(u64::MAX).err();
        if !self.retiring.is_empty() {
            return moves;
        }
        if let Some(advice) = self.unfinished_import() {
            return Some(advice);
        }
        if let Some(shard) = self.active.iter().find(|shard| self.is_short(shard)) {
            return Some(self.lacks_copies(shard));
        }
        let is_stuck = |shard: &&Shard<'_>| shard.members.iter().any(|node| !self.stays(node));
        let stuck = self
            .active
            .iter()
            .chain(
                self.idle
                    .iter()
                    .filter(|group| group.members.len() > 1 || self.departure(group.primary()).is_some()),
            )
            .find(is_stuck);
        stuck.map(|shard| self.unhealthy(shard)).or(moves).or_else(|| {
            let (shape, shards) = (self.intent.shape?, self.active.len());
            (shards < shape.min_shards).then(|| {
                format!(
                    "the cluster has {shards} of {} shards. Add {} empty nodes for each missing shard",
                    shape.min_shards,
                    shape.replicas + 1
                )
            })
        })
    }

    /// Explains why a node without slots cannot leave, if it is the target of a slot that moves key by key.
    fn unfinished_import(&self) -> Option<String> {
        let open = self.state.open_slots.iter();
        let (slot, _) = open
            .flat_map(|(slot, marks)| marks.targets().map(|id| (*slot, &self.state.node_groups[&id])))
            .find(|(_, group)| {
                !self.state.has_slots(group.id)
                    && group.members().any(|id| self.intent.departures.contains_key(&id))
            })?;
        Some(self.open_slot_advice(slot))
    }

    fn lacks_copies(&self, shard: &Shard<'_>) -> String {
        let is_missed =
            |node: &&&Node| self.health(node) <= Health::Down && !self.intent.is_draining(node.id);
        let remedy = if let Some(node) = self.empty_nodes().find(|node| !self.fits(node, shard)) {
            format!(
                "{} has too little memory for a copy. Raise its maxmemory",
                node.name()
            )
        } else if let Some(node) = self.empty_nodes().find(|node| !self.suits(node, shard)) {
            format!(
                "{} has less memory than the nodes of that shard. Raise its maxmemory, or name it in CLUSTER REPLACE",
                node.name()
            )
        } else if let Some(node) = self.loners().find(|node| self.facts.of(node.id).has_keys) {
            format!(
                "{} is not used, because it has keys of its own. Add an empty node",
                node.name()
            )
        } else if let Some(node) = shard.members.iter().find(is_missed) {
            format!("Start {} again, or add an empty node", node.name())
        } else if self.intent.shape.is_some() {
            "Add an empty node, or lower the shape with CLUSTER SHAPE".to_owned()
        } else {
            "Add an empty node, or drain all nodes of that shard together".to_owned()
        };
        format!(
            "too few copies: {} is left with {} of {}. {remedy}",
            shard.name(),
            self.staying(shard).len(),
            self.wanted(shard)
        )
    }
}

impl Step {
    /// Returns `true` for a migration that is not part of a larger move.
    pub fn is_correction(&self) -> bool {
        matches!(self.action, StepAction::MoveSlots { bytes, .. } if bytes < MAX_MIGRATION_BYTES / 2)
    }

    pub(crate) fn release(state: &ClusterState, node: &Node, shard: &Shard<'_>) -> Self {
        Self {
            kind: "release",
            description: format!("Take {} out of {}", state.name_of(node.id), shard.name()),
            action: StepAction::Release(node.id),
        }
    }

    pub(crate) fn failover(to: &Node, shard: &Shard<'_>) -> Self {
        Self {
            kind: "failover",
            description: format!("Fail over from {} to {}", shard.primary().name(), to.name()),
            action: StepAction::Failover(to.id, shard.group.fence()),
        }
    }
}

impl StepAction {
    /// Returns the entry that has this effect on the state at `revision`. `unique` becomes the ID of a new migration or
    /// node group. Only the primary may propose the entry of a failover, after it has stopped its writes.
    pub fn entry(&self, revision: u64, unique: [u8; 20]) -> ClusterEntry {
        let entry = match self.clone() {
            Self::Intend(intent) => ClusterEntry::SetIntent(intent),
            Self::Replicate { node, primary } => ClusterEntry::SetReplica { node, primary },
            Self::MoveSlots { from, to, slots, .. } => ClusterEntry::MigrationBegin {
                id: MigrationId::from_bytes(unique),
                from,
                to,
                slots,
            },
            Self::Release(node) => ClusterEntry::Detach {
                node,
                node_group: NodeGroupId::from_bytes(unique),
            },
            Self::Failover(to, fence) => {
                return ClusterEntry::Failover {
                    fence,
                    to,
                    kind: FailoverKind::Manual,
                    incarnation: 1,
                };
            }
            Self::Forget(node) => return ClusterEntry::NodeLeave { node },
        };
        ClusterEntry::Guarded {
            revision,
            entry: Box::new(entry),
        }
    }
}

impl Plan {
    /// Projects the steps, as if the cluster were not paused and every sync and migration succeeded.
    pub fn new(state: &ClusterState, facts: &Facts) -> Self {
        let (mut state, mut facts, mut steps) = (state.clone(), facts.clone(), Vec::new());
        for number in 0..MAX_STEPS_PER_NODE * state.nodes.len() {
            complete_running_work(&mut state, &mut facts);
            let Some(step) = Situation::new(&state, &facts).decide(u64::MAX) else {
                break;
            };
            match step.action {
                StepAction::Release(node) => facts.nodes.entry(node).or_default().is_cleaning_up = true,
                StepAction::Replicate { node, primary } => {
                    facts.nodes.entry(node).or_default().used_bytes = facts.of(primary).used_bytes
                }
                StepAction::Forget(node) => state
                    .nodes
                    .values_mut()
                    .for_each(|other| other.voter &= other.id != node),
                StepAction::Intend(_) | StepAction::MoveSlots { .. } | StepAction::Failover(..) => {}
            }
            let mut unique = [0xff; 20];
            unique[..8].copy_from_slice(&(number as u64).to_le_bytes());
            if state
                .apply(0, &step.action.entry(state.revision, unique))
                .is_err()
            {
                break;
            }
            steps.push(step);
        }
        Self {
            steps,
            blocked: Situation::new(&state, &facts).obstacle(),
            warnings: Vec::new(),
            outcome: state,
        }
    }
}

/// Lets all migrations, syncs and cleanups of live nodes finish. A migration that needs a dead replica fails.
fn complete_running_work(state: &mut ClusterState, facts: &mut Facts) {
    let is_up = |id: &NodeId| facts.of(*id).health > Health::Down;
    for group in state
        .node_groups
        .values_mut()
        .filter(|group| is_up(&group.primary))
    {
        group.in_sync = group.replicas.iter().copied().filter(is_up).collect();
    }
    for migration in state.migrations.clone().into_values() {
        let id = migration.id;
        if let Err(why) = state.apply(0, &ClusterEntry::MigrationCommit { id }) {
            let reason = why.to_string();
            let _cannot_fail = state.apply(0, &ClusterEntry::MigrationCancel { id, reason });
            continue;
        }
        let bytes = facts.bytes(&migration.slots) as i64;
        for (group, change) in [(migration.from, -bytes), (migration.to, bytes)] {
            for id in state.node_groups[&group].members() {
                let node = facts.nodes.entry(id).or_default();
                node.used_bytes = node.used_bytes.saturating_add_signed(change);
                node.is_cleaning_up = !state.has_slots(group);
            }
        }
    }
    facts.is_measured = true;
    for node in facts.nodes.values_mut() {
        node.is_catching_up = false;
        // The size of a loading primary's data is not known, so no plan can count on it.
        node.is_loading &= node.health <= Health::Down;
        if std::mem::take(&mut node.is_cleaning_up) {
            (node.has_keys, node.used_bytes) = (false, 0);
        }
        if node.health == Health::New {
            node.health = Health::Up;
        }
    }
}
