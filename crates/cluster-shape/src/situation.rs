//! The cluster as the rules see it: shards, spares, and the questions that several rules ask.
//!
//! Must not know: the rules.

use holdfast_cluster_state::state::{
    ClusterState, Departure, DepartureCause, DropRefusal, Dropped, Intent, Node, NodeGroup, Observed, Voting,
};
use holdfast_cluster_state::{NodeId, SlotSet};

use crate::{Facts, Health, Step, StepAction};

/// A node with this percentage of the memory of another counts as equally large, because equal machines differ a little.
const SAME_SIZE_PERCENT: u64 = 90;

/// A node group, with its nodes and slots.
pub(crate) struct Shard<'s> {
    pub group: &'s NodeGroup,
    /// The primary, and then the replicas.
    pub members: Vec<&'s Node>,
    pub slots: SlotSet,
}

impl<'s> Shard<'s> {
    pub(crate) fn primary(&self) -> &'s Node {
        self.members[0]
    }

    pub(crate) fn name(&self) -> String {
        format!("the shard of {}", self.primary().name())
    }
}

/// The inputs of one decision.
pub(crate) struct Situation<'s> {
    pub state: &'s ClusterState,
    pub intent: &'s Intent,
    pub facts: &'s Facts,
    /// The shards that stay, including new ones.
    pub active: Vec<Shard<'s>>,
    pub retiring: Vec<Shard<'s>>,
    /// The node groups that neither have slots nor get any.
    pub idle: Vec<Shard<'s>>,
}

impl<'s> Situation<'s> {
    pub(crate) fn new(state: &'s ClusterState, facts: &'s Facts) -> Self {
        let (intent, mut slots) = (&state.intent, state.slots_by_node_group());
        let (mut active, mut retiring, mut idle) = (Vec::new(), Vec::new(), Vec::new());
        for group in state.node_groups.values() {
            let shard = Shard {
                group,
                members: group.members().map(|id| &state.nodes[&id]).collect(),
                slots: slots.remove(&group.id).unwrap_or_default(),
            };
            let is_target = state
                .migrations
                .values()
                .any(|migration| migration.to == group.id)
                || state
                    .open_slots
                    .values()
                    .any(|marks| marks.targets().any(|target| target == group.id));
            if intent.retiring.contains(&group.id) {
                retiring.push(shard);
            } else if !shard.slots.is_empty() || intent.growing.contains(&group.id) {
                active.push(shard);
            } else if !is_target
                || facts.of(group.primary).health == Health::Lost && state.open_slots.is_empty()
            {
                idle.push(shard);
            }
        }
        Self {
            state,
            intent,
            facts,
            active,
            retiring,
            idle,
        }
    }

    pub(crate) fn health(&self, node: &Node) -> Health {
        self.facts.of(node.id).health
    }

    /// Returns the advice for a node that counts as down only because it has not finished its start.
    pub(crate) fn still_starting(&self, node: &Node) -> Option<String> {
        let (facts, name) = (self.facts.of(node.id), node.name());
        if facts.health > Health::Down {
            None
        } else if facts.is_loading {
            Some(format!("{name} is loading its data. Wait until it has finished"))
        } else if facts.is_unconfirmed {
            Some(format!(
                "{name} has restarted, and a replica may have newer data. Start its replicas, or see \"Failover\" in \
                 docs/guide/cluster.md"
            ))
        } else {
            None
        }
    }

    pub(crate) fn departure(&self, node: &Node) -> Option<&'s Departure> {
        self.intent.departures.get(&node.id)
    }

    /// Returns `true` if the node is to be replaced because it is dead. That needs a shape.
    pub(crate) fn is_lost(&self, node: &Node) -> bool {
        self.intent.shape.is_some() && self.health(node) == Health::Lost
    }

    pub(crate) fn stays(&self, node: &Node) -> bool {
        self.departure(node).is_none() && !self.is_lost(node)
    }

    pub(crate) fn staying(&self, shard: &Shard<'s>) -> Vec<&'s Node> {
        shard
            .members
            .iter()
            .copied()
            .filter(|node| self.stays(node))
            .collect()
    }

    pub(crate) fn is_copy(&self, node: &Node) -> bool {
        self.facts.is_copy(self.state, node)
    }

    pub(crate) fn copies(&self, shard: &Shard<'_>) -> usize {
        shard.members.iter().filter(|node| self.is_copy(node)).count()
    }

    /// Returns the number of copies that a shard must have.
    pub(crate) fn wanted(&self, shard: &Shard<'_>) -> usize {
        self.state.intended_copies(shard.group)
    }

    /// Checks that the data may be dropped by the facts, and also by the state alone, which decides the step's entry.
    pub(crate) fn check_drop(&self, dropped: Dropped, needed_bytes: u64) -> Result<usize, DropRefusal> {
        let has_data = &|id: NodeId| self.is_copy(&self.state.nodes[&id]);
        self.state.check_drop(dropped, Observed::NOTHING)?;
        self.state.check_drop(
            dropped,
            Observed {
                has_data,
                needed_bytes,
            },
        )
    }

    /// Returns `true` if the shard needs another node.
    pub(crate) fn is_short(&self, shard: &Shard<'s>) -> bool {
        self.staying(shard).len() < self.wanted(shard)
    }

    /// Returns `true` if the shard is complete, and all its nodes are reliable and in sync.
    pub(crate) fn is_healthy(&self, shard: &Shard<'s>) -> bool {
        let is_fine =
            |node: &&Node| self.stays(node) && self.health(node) >= Health::Up && self.is_copy(node);
        !self.is_short(shard) && shard.members.iter().all(is_fine)
    }

    /// Iterates over the nodes that belong to no shard and have no replicas.
    pub(crate) fn loners(&self) -> impl Iterator<Item = &'s Node> {
        self.idle
            .iter()
            .filter(|group| group.members.len() == 1)
            .map(Shard::primary)
    }

    /// Returns `false` for a node outside the shards that must never get data: a witness, or one with keys of its own.
    pub(crate) fn may_get_data(&self, node: &Node) -> bool {
        let facts = self.facts.of(node.id);
        node.endpoint.placement.voting != Voting::Witness && (!facts.has_keys || facts.is_cleaning_up)
    }

    /// Iterates over the empty nodes that can join a shard now.
    pub(crate) fn empty_nodes(&self) -> impl Iterator<Item = &'s Node> {
        self.loners().filter(|node| {
            self.stays(node)
                && self.may_get_data(node)
                && self.health(node) >= Health::Up
                && !self.facts.of(node.id).is_cleaning_up
        })
    }

    /// Returns the empty nodes that are not reserved as a successor.
    pub(crate) fn spares(&self) -> Vec<&'s Node> {
        let is_reserved = |node: &Node| {
            self.intent
                .departures
                .values()
                .any(|departure| departure.successor == Some(node.id))
        };
        self.empty_nodes().filter(|node| !is_reserved(node)).collect()
    }

    /// Returns `true` if more spares are about to appear, so a better choice may be possible soon.
    pub(crate) fn expects_spares(&self) -> bool {
        let is_coming =
            |node: &Node| self.health(node) == Health::New || self.facts.of(node.id).is_cleaning_up;
        !self.retiring.is_empty()
            || self
                .intent
                .departures
                .values()
                .any(|departure| departure.cause == DepartureCause::Move)
            || self.idle.iter().map(Shard::primary).any(is_coming)
    }

    /// Returns the memory that a copy of the shard needs, in bytes.
    pub(crate) fn needed_bytes(&self, shard: &Shard<'_>) -> u64 {
        let used_bytes = self.facts.of(shard.group.primary).used_bytes;
        used_bytes.min(limit_bytes(shard.primary()))
    }

    /// Returns `true` if `node` has the memory for a copy of the shard.
    pub(crate) fn fits(&self, node: &Node, shard: &Shard<'_>) -> bool {
        shard.slots.is_empty() || limit_bytes(node) >= self.needed_bytes(shard)
    }

    /// Returns `true` if `node` fits, and would not lower the size to which the shard can grow.
    pub(crate) fn suits(&self, node: &Node, shard: &Shard<'_>) -> bool {
        self.fits(node, shard) && !is_smallest(node, &shard.members)
    }

    /// Returns the number of primaries on the host of `node`.
    pub(crate) fn primaries_beside(&self, node: &Node) -> usize {
        self.active
            .iter()
            .filter(|shard| shard.primary().host() == node.host())
            .count()
    }

    /// Returns a step that changes the intent.
    pub(crate) fn intend<T>(
        &self,
        kind: &'static str,
        description: String,
        change: impl FnOnce(&mut Intent) -> T,
    ) -> Step {
        let mut intent = self.intent.clone();
        change(&mut intent);
        Step {
            kind,
            description,
            action: StepAction::Intend(intent),
        }
    }

    /// Returns a step that marks a node as leaving.
    pub(crate) fn depart(
        &self,
        node: &Node,
        cause: DepartureCause,
        successor: Option<&Node>,
        description: String,
    ) -> Step {
        let departure = Departure {
            cause,
            successor: successor.map(|node| node.id),
            copies: self.intent.shape.map_or(1, |shape| shape.replicas + 1),
        };
        self.intend("note", description, |intent| {
            intent.departures.insert(node.id, departure)
        })
    }
}

/// Returns the memory that the node may use.
pub(crate) fn limit_bytes(node: &Node) -> u64 {
    node.profile.memory_limit_bytes
}

/// Returns `true` if `node` has clearly less memory than `other`.
pub(crate) fn is_smaller(node: &Node, other: &Node) -> bool {
    limit_bytes(node) < limit_bytes(other) / 100 * SAME_SIZE_PERCENT
}

/// Returns `true` if `node` has clearly less memory than all other `members`.
pub(crate) fn is_smallest(node: &Node, members: &[&Node]) -> bool {
    let mut others = members.iter().filter(|other| other.id != node.id);
    others.all(|other| is_smaller(node, other))
}
