//! What the decisions know beyond the cluster state: the health of the nodes over time, and their memory.
//!
//! Must not know: how the facts are gathered.

use std::collections::BTreeMap;

use holdfast_cluster_state::state::{ClusterState, Node};
use holdfast_cluster_state::{NodeId, SLOTS, SlotSet};

/// Time for which a node is [`Health::New`], in ms. Nodes that start together are then placed together.
const NEW_NODE_MS: u64 = 2000;
/// A node is flapping after this many outages.
const FLAPPING_OUTAGES: u32 = 3;

/// How far a node can be relied on, from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Down for `cluster-heal-delay`, or another node has its address.
    Lost,
    /// Down, but expected back.
    #[default]
    Down,
    /// Up, but it has failed repeatedly without staying up for the delay.
    Flapping,
    /// Up since a moment ago.
    New,
    /// Up.
    Up,
    /// Up, and in the same role, for the delay.
    Settled,
}

/// The facts about one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeFacts {
    /// The node's health.
    pub health: Health,
    /// True while the node loads its data. A replica is then up, but no copy. A primary counts as down, although it votes.
    pub is_loading: bool,
    /// True while a restarted primary waits for the election in its shard. It counts as down, although it votes.
    pub is_unconfirmed: bool,
    /// True if the node has any key.
    pub has_keys: bool,
    /// True if the node is a replica that is not in sync, by its own account.
    pub is_catching_up: bool,
    /// True while a primary without slots deletes or examines its former keys, or has open transactions over several shards.
    pub is_cleaning_up: bool,
    /// True if the node has received SIGTERM and waits to be drained.
    pub wants_to_leave: bool,
    /// The memory in use.
    pub used_bytes: u64,
}

/// The facts about a cluster.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The nodes. A missing one counts as down.
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// The size of each slot's data.
    pub slot_bytes: Vec<u64>,
    /// False while a primary is still measuring its slots.
    pub is_measured: bool,
    /// The result of [`crate::BalanceHistory::observe`].
    pub has_been_uneven: bool,
    /// The number of steps in the present rebalancing for which [`crate::Step::is_correction`] holds.
    pub corrections: usize,
    /// The replicas that a write needs by the directives of the node that gathers the facts.
    pub write_minimum: WriteMinimum,
}

/// The number of replicas below which a primary refuses writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteMinimum {
    /// The number that applies whatever the shape is.
    pub fixed: usize,
    /// True if [`Self::of_shape`] applies too.
    pub follows_shape: bool,
}

impl WriteMinimum {
    /// Returns the meaning of `min-in-sync-replicas auto`: a shape with two replicas or more needs one of them.
    pub fn of_shape(state: &ClusterState) -> usize {
        usize::from(state.intent.shape.is_some_and(|shape| shape.replicas >= 2))
    }

    /// Returns the number of replicas that a write needs in this state.
    pub fn replicas(self, state: &ClusterState) -> usize {
        match self.follows_shape {
            true => self.fixed.max(Self::of_shape(state)),
            false => self.fixed,
        }
    }
}

impl Default for Facts {
    fn default() -> Self {
        Self {
            nodes: BTreeMap::new(),
            slot_bytes: vec![0; SLOTS.into()],
            is_measured: true,
            has_been_uneven: false,
            corrections: 0,
            write_minimum: WriteMinimum::default(),
        }
    }
}

impl Facts {
    /// Returns the facts about a node.
    pub fn of(&self, node: NodeId) -> NodeFacts {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Returns the size of the data in `slots`.
    pub fn bytes(&self, slots: &SlotSet) -> u64 {
        slots.iter().map(|slot| self.slot_bytes[usize::from(slot)]).sum()
    }

    /// Returns `true` if the node is up and has all data of its node group.
    pub fn is_copy(&self, state: &ClusterState, node: &Node) -> bool {
        let (facts, group) = (self.of(node.id), &state.node_groups[&node.node_group]);
        // A replica that declines promotion is never in the in-sync set.
        let is_in_sync = group.in_sync.contains(&node.id) || node.profile.declines_promotion;
        let is_running = facts.health > Health::Down && !facts.is_loading;
        is_running && (group.primary == node.id || is_in_sync && !facts.is_catching_up)
    }
}

/// Derives each node's [`Health`] from periodic observations.
#[derive(Debug, Default)]
pub struct HealthHistory(BTreeMap<NodeId, NodeHistory>);

#[derive(Debug)]
struct NodeHistory {
    is_up: bool,
    is_primary: bool,
    /// Time of the last change of `is_up`.
    since_ms: u64,
    /// Time of the last change of `is_up` or `is_primary`.
    role_since_ms: u64,
    /// Outages since the node last stayed up for the delay.
    outages: u32,
}

impl HealthHistory {
    /// Records which nodes are up at `now_ms`, and returns their health. `delay_ms` is `cluster-heal-delay`.
    pub fn observe(
        &mut self,
        state: &ClusterState,
        is_up: impl Fn(NodeId) -> bool,
        now_ms: u64,
        delay_ms: u64,
    ) -> BTreeMap<NodeId, Health> {
        self.0.retain(|id, _| state.nodes.contains_key(id));
        let observe = |node: &Node| {
            let is_superseded = || predecessors(state, node).any(|other| is_up(other.id));
            let (is_up, is_primary) = (is_up(node.id), state.is_primary(node.id));
            let known = self.0.entry(node.id).or_insert(NodeHistory {
                is_up,
                is_primary,
                since_ms: now_ms,
                role_since_ms: now_ms,
                outages: 0,
            });
            if (known.is_up, known.is_primary) != (is_up, is_primary) {
                (known.is_primary, known.role_since_ms) = (is_primary, now_ms);
            }
            if known.is_up != is_up {
                (known.is_up, known.since_ms) = (is_up, now_ms);
                known.outages = known.outages.saturating_add((!is_up).into());
            }
            let lasted_ms = now_ms.saturating_sub(known.since_ms);
            if is_up && lasted_ms >= delay_ms {
                known.outages = 0;
            }
            let health = match is_up {
                false if lasted_ms >= delay_ms || is_superseded() => Health::Lost,
                false => Health::Down,
                true if known.outages >= FLAPPING_OUTAGES => Health::Flapping,
                true if lasted_ms < NEW_NODE_MS => Health::New,
                true if now_ms < known.role_since_ms + delay_ms => Health::Up,
                true => Health::Settled,
            };
            (node.id, health)
        };
        state.nodes.values().map(observe).collect()
    }
}

/// Iterates over the other members that have the address of `node`. A node that has lost its files leaves such a member.
pub fn predecessors<'s>(state: &'s ClusterState, node: &'s Node) -> impl Iterator<Item = &'s Node> {
    state.nodes.values().filter(|other| {
        let (own, theirs) = (&node.endpoint, &other.endpoint);
        // Several nodes may announce the host name of one proxy.
        let is_own_name = || {
            state
                .nodes
                .values()
                .filter(|any| {
                    (&any.endpoint.hostname, any.endpoint.bus_port) == (&own.hostname, own.bus_port)
                })
                .count()
                == 2
        };
        other.id != node.id
            && own.bus_port == theirs.bus_port
            && (own.ip == theirs.ip
                || !own.hostname.is_empty() && own.hostname == theirs.hostname && is_own_name())
    })
}
