//! An operator's requests. A request changes only the intent, and is refused if its plan would not reach the goal.
//!
//! Must not know: the syntax of commands.

use holdfast_cluster_state::state::{ClusterState, Departure, DepartureCause, Intent, Rejected, Shape};
use holdfast_cluster_state::{NodeId, SLOTS};

use crate::situation::Situation;
use crate::{Facts, Health, Plan};

/// Without a shape, a drain leaves a shard this many copies, if it had that many.
const MIN_COPIES: usize = 2;
/// Number of nodes from which a majority survives the loss of one.
const NODES_FOR_FAILOVER: usize = 3;

/// A request to change the cluster.
#[derive(Clone, Debug)]
pub enum ShapeRequest {
    /// Removes these nodes from the cluster.
    Drain(Vec<NodeId>, DepartureCause),
    /// Withdraws all drains and replacements.
    CancelDrains,
    /// Removes the first node, and gives its place to the second.
    Replace(NodeId, NodeId),
    /// Evens out the shards now.
    Rebalance,
    /// States or changes the shape.
    Shape(ShapeChange),
    /// Removes the shape, and withdraws all changes that are under way.
    Off,
    /// Pauses or resumes all steps.
    Pause(bool),
}

/// New values for a shape. An omitted value comes from the present shape, or else from the present layout.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShapeChange {
    /// The exact number of shards, or `Some(None)` for as many as the nodes allow.
    pub shards: Option<Option<usize>>,
    /// The lower limit, if the number of shards is not exact.
    pub min_shards: Option<usize>,
    /// Replicas per shard.
    pub replicas: Option<usize>,
}

impl ShapeRequest {
    /// Returns `true` if the request is checked against the sizes of the slots.
    pub fn needs_sizes(&self) -> bool {
        !matches!(self, Self::CancelDrains | Self::Off | Self::Pause(_))
    }

    /// Returns the intent after this request, and the plan that follows from it.
    ///
    /// # Errors
    /// Returns the reason for a refusal.
    pub fn check(&self, state: &ClusterState, facts: &Facts) -> Result<(Intent, Plan), String> {
        if self.needs_sizes() && state.assigned() < SLOTS.into() {
            return Err("Some slots have no owner. Create or repair the cluster first".to_owned());
        }
        let mut after = state.clone();
        after.intent = self.intent(&Situation::new(state, facts))?;
        let mut plan = Plan::new(&after, facts);
        plan.warnings = warnings(state, &plan.outcome, facts);
        if let Self::Drain(nodes, DepartureCause::Drain) = self {
            check_shrinking(&Situation::new(&after, facts), nodes, &plan)?;
        }
        let left = &plan.outcome.intent;
        let (fails, goal) = match self {
            Self::Drain(nodes, _) => (nodes.iter().any(|node| left.is_draining(*node)), "drain"),
            Self::Replace(old, _) => (left.is_draining(*old), "replace the node"),
            Self::Rebalance => (left.is_rebalancing, "rebalance"),
            Self::Shape(_) => (!left.retiring.is_empty(), "remove shards"),
            Self::CancelDrains | Self::Off | Self::Pause(_) => return Ok((after.intent, plan)),
        };
        match fails {
            true => Err(format!(
                "Cannot {goal}: {}",
                plan.blocked
                    .as_deref()
                    .unwrap_or("another tool is moving slots. Try again later")
            )),
            false => Ok((after.intent, plan)),
        }
    }

    fn intent(&self, now: &Situation<'_>) -> Result<Intent, String> {
        let mut intent = now.intent.clone();
        let members = |id: &NodeId| {
            let group = now
                .state
                .node_group_of(*id)
                .ok_or_else(|| Rejected::UnknownNode(*id).to_string())?;
            Ok::<_, String>(group.members().count())
        };
        match self {
            Self::Drain(nodes, cause) => {
                for id in nodes.iter().filter(|id| !now.intent.is_draining(**id)) {
                    intent.departures.insert(
                        *id,
                        Departure {
                            cause: *cause,
                            successor: None,
                            copies: members(id)?.min(MIN_COPIES),
                        },
                    );
                }
                if intent.shape.is_some() && intent.departures != now.intent.departures {
                    // Choose again, because removing the shards of these nodes copies the least data.
                    intent.retiring.clear();
                }
                let emptied = now.active.iter().filter(|shard| {
                    !shard.slots.is_empty() && shard.group.members().all(|id| nodes.contains(&id))
                });
                if intent.shape.is_none() && emptied.clone().count() < now.active.len() {
                    intent.retiring.extend(emptied.map(|shard| shard.group.id));
                }
            }
            Self::CancelDrains => {
                intent.departures.retain(|id, _| !now.intent.is_draining(*id));
                intent.retiring.clear();
            }
            Self::Replace(old, new)
                if intent
                    .departures
                    .get(old)
                    .is_some_and(|known| known.successor == Some(*new))
                    && intent.is_draining(*old) => {}
            Self::Replace(old, new) => {
                let copies = members(new).and(members(old))?;
                check_successor(now, *old, *new)?;
                intent.departures.insert(
                    *old,
                    Departure {
                        cause: DepartureCause::Drain,
                        successor: Some(*new),
                        copies,
                    },
                );
            }
            Self::Rebalance => {
                intent.is_rebalancing = true;
                let fewest = now.active.iter().map(|shard| shard.members.len()).min();
                let complete = now
                    .idle
                    .iter()
                    .filter(|group| now.intent.shape.is_none() && Some(group.members.len()) >= fewest);
                let usable = complete.filter(|group| {
                    now.may_get_data(group.primary())
                        && now.stays(group.primary())
                        && now.is_copy(group.primary())
                });
                intent.growing.extend(usable.map(|group| group.group.id));
            }
            Self::Shape(change) => {
                (intent.shape, intent.is_stated) = (Some(change.applied_to(now.state)?), true)
            }
            Self::Off => {
                intent = Intent {
                    is_stated: true,
                    ..Intent::default()
                }
            }
            Self::Pause(is_paused) => intent.is_paused = *is_paused,
        }
        Ok(intent)
    }
}

/// Describes what the cluster loses on its way from `before` to `after`.
fn warnings(before: &ClusterState, after: &ClusterState, facts: &Facts) -> Vec<String> {
    let mut warnings = Vec::new();
    let shards = after.first_slots();
    let fewer_replicas = match after.intent.shape {
        Some(new) => (new.replicas < present_shape(before).replicas).then_some(new.replicas),
        None => shards
            .keys()
            .filter_map(|id| {
                let left = after.node_groups[id].replicas.len();
                (left < before.node_groups.get(id)?.replicas.len()).then_some(left)
            })
            .min(),
    };
    warnings.extend(fewer_replicas.map(|replicas| {
        match replicas {
            0 => "No replica remains. A failed node then stops its shard, and a lost disk loses its data"
                .to_owned(),
            _ => format!(
                "A shard is left with {} copies of its data, so it survives fewer failures",
                replicas + 1
            ),
        }
    }));
    let replicas = after.intent.shape.map(|shape| shape.replicas).or(fewer_replicas);
    if replicas.is_some_and(|replicas| replicas < facts.write_minimum.replicas(after)) {
        warnings.push(
            "Writes will be refused, because min-in-sync-replicas or min-replicas-to-write requires more replicas. \
             Lower that on every node first"
                .to_owned(),
        );
    }
    let shards_before = before.first_slots().len();
    if shards.len() < shards_before {
        warnings.push(format!(
            "The number of shards falls from {shards_before} to {}",
            shards.len()
        ));
    }
    if after.nodes.len() < before.nodes.len().min(NODES_FOR_FAILOVER) {
        warnings.push("With fewer than three nodes, the cluster cannot fail over automatically".to_owned());
    }
    if before.intent.shape.is_some() && after.intent.shape.is_none() {
        warnings.push("The cluster no longer replaces dead nodes".to_owned());
    }
    warnings
}

/// Refuses to remove a shard for fewer running nodes than a shard has. The operator of such a drain wants to empty a
/// machine, not to shrink the cluster.
fn check_shrinking(now: &Situation<'_>, nodes: &[NodeId], plan: &Plan) -> Result<(), String> {
    let Some(shape) = now.intent.shape else {
        return Ok(());
    };
    let kept = now
        .state
        .first_slots()
        .len()
        .min(shape.max_shards.unwrap_or(usize::MAX));
    let leaving = now
        .state
        .nodes
        .values()
        .filter(|node| now.intent.is_draining(node.id) || now.is_lost(node));
    if plan.outcome.first_slots().len() < kept
        && leaving.count() <= shape.replicas
        && nodes.iter().all(|id| now.facts.of(*id).health > Health::Down)
    {
        return Err(format!(
            "Cannot drain: no spare can take over. Add an empty node, or drain {} nodes together to remove a shard",
            shape.replicas + 1
        ));
    }
    Ok(())
}

fn check_successor(now: &Situation<'_>, old: NodeId, new: NodeId) -> Result<(), String> {
    let (old, new) = (&now.state.nodes[&old], &now.state.nodes[&new]);
    let Some(shard) = now.active.iter().find(|shard| shard.group.id == old.node_group) else {
        return Err(format!(
            "{} belongs to no shard that stays. Drain it instead",
            old.name()
        ));
    };
    if let Some(advice) = now.still_starting(new) {
        return Err(format!("Cannot replace the node: {advice}"));
    }
    let is_reserved = now
        .intent
        .departures
        .values()
        .any(|departure| departure.successor == Some(new.id));
    let fault = if now.loners().all(|node| node.id != new.id)
        || is_reserved
        || !now.stays(new)
        || !now.may_get_data(new)
    {
        "is not an empty, unused node"
    } else if now.health(new) < Health::New {
        "is down or keeps failing"
    } else if !now.fits(new, shard) {
        "has too little memory"
    } else {
        return Ok(());
    };
    Err(format!(
        "Cannot replace the node: {} {fault}. Choose another one",
        new.name()
    ))
}

impl ShapeChange {
    /// Returns the changed shape.
    ///
    /// # Errors
    /// Returns a message if the values contradict each other.
    pub fn applied_to(&self, state: &ClusterState) -> Result<Shape, String> {
        let old = present_shape(state);
        let max_shards = self.shards.unwrap_or(old.max_shards);
        if max_shards.is_some() && self.min_shards.is_some() {
            return Err("MIN-SHARDS needs SHARDS auto".to_owned());
        }
        Ok(Shape {
            replicas: self.replicas.unwrap_or(old.replicas),
            min_shards: max_shards.or(self.min_shards).unwrap_or(old.min_shards),
            max_shards,
        })
    }
}

/// Returns the stated shape, or else the one that the cluster has.
fn present_shape(state: &ClusterState) -> Shape {
    let shards = state.first_slots();
    state.intent.shape.unwrap_or(Shape {
        replicas: shards
            .keys()
            .map(|id| state.node_groups[id].replicas.len())
            .max()
            .unwrap_or(0),
        min_shards: shards.len(),
        max_shards: Some(shards.len()),
    })
}
