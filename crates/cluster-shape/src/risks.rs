//! Names the single failures that would hurt now. Only live voters and in-sync copies count.
//!
//! Must not know: how to remove a risk.

use holdfast_base_algorithms::numeric::bytes_human;
use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::{ClusterState, Node};

use crate::balance::MAX_FILL_PERCENT;
use crate::situation::{Shard, Situation, limit_bytes};
use crate::{Facts, Health};

/// Describes each way in which the loss of one node, host or zone would stop the cluster or a shard, or cause
/// evictions.
pub fn risks(state: &ClusterState, facts: &Facts) -> Vec<String> {
    let now = Situation::new(state, facts);
    let voters: Vec<&Node> = state
        .voters()
        .filter(|node| now.health(node) > Health::Down || now.still_starting(node).is_some())
        .collect();
    let (all, up) = (state.voters().count(), voters.len());
    let mut risks = Vec::from_iter(match up.saturating_sub(all / 2) {
        0 => Some(format!(
            "The cluster has no majority: {up} of {all} voters are up"
        )),
        1 if up > 1 => Some(format!(
            "The loss of one more voter stops the cluster: {up} of {all} voters are up"
        )),
        margin => place_with(&voters, margin).map(|place| {
            format!("The loss of {place} stops the cluster, because no majority of the voters would remain")
        }),
    });
    for shard in now
        .active
        .iter()
        .chain(&now.retiring)
        .filter(|shard| !shard.slots.is_empty())
    {
        let copies: Vec<&Node> = shard
            .members
            .iter()
            .copied()
            .filter(|node| now.is_copy(node))
            .collect();
        risks.extend(match copies.len() {
            0 => Some(format!("No in-sync copy of {} is up", shard.name())),
            count => place_with(&copies, count).map(|place| {
                format!(
                    "The loss of {place} stops {}, which has no in-sync copy elsewhere",
                    shard.name()
                )
            }),
        });
        risks.extend(refused_writes(
            shard,
            &copies,
            facts.write_minimum.replicas(state),
        ));
        risks.extend(outgrown_members(&now, shard));
    }
    risks
}

/// Describes a loss that leaves a shard with a copy, but with fewer than `min_replicas` replicas.
fn refused_writes(shard: &Shard<'_>, copies: &[&Node], min_replicas: usize) -> Option<String> {
    if min_replicas == 0 || copies.len() <= min_replicas {
        return None;
    }
    let place = match copies.len() - min_replicas {
        1 => "any of its nodes".to_owned(),
        // The loss of a place with all copies is a risk of its own.
        count => place_with(copies, count)
            .filter(|place| Some(place) != place_with(copies, copies.len()).as_ref())?,
    };
    Some(format!(
        "Writes to {} stop with the loss of {place}, because of min-in-sync-replicas or min-replicas-to-write",
        shard.name()
    ))
}

/// Describes the members that the data fills or nearly fills, although another member has more memory.
fn outgrown_members(now: &Situation<'_>, shard: &Shard<'_>) -> Vec<String> {
    let used_bytes = shard
        .members
        .iter()
        .map(|node| now.facts.of(node.id).used_bytes)
        .max()
        .unwrap_or(0);
    let is_outgrown = |node: &&&Node| {
        used_bytes > limit_bytes(node) / 100 * MAX_FILL_PERCENT
            && shard
                .members
                .iter()
                .any(|other| limit_bytes(other) > limit_bytes(node))
    };
    let describe = |node: &&Node| {
        format!(
            "Node {} has too little memory for {}: {} for {} of data. As the primary, it evicts keys or refuses \
             writes. Raise its maxmemory, or replace it",
            node.name(),
            shard.name(),
            bytes_human(limit_bytes(node)),
            bytes_human(used_bytes)
        )
    };
    shard.members.iter().filter(is_outgrown).map(describe).collect()
}

/// Names the smallest failure domain that has `count` of `nodes`.
fn place_with(nodes: &[&Node], count: usize) -> Option<String> {
    let find = |kind: &str, domain: fn(&Node) -> &str| {
        let mut names = nodes
            .iter()
            .map(|node| domain(node))
            .filter(|name| !name.is_empty());
        let name = names.find(|name| nodes.iter().filter(|node| domain(node) == *name).count() >= count)?;
        Some(format!("{kind} {name}"))
    };
    match count {
        1 => Some(format!("node {}", nodes.first()?.name())),
        _ => find("host", Node::host).or_else(|| find("zone", Node::zone)),
    }
}

/// Returns how many live nodes the shards lack for the stated shape.
pub fn missing_replicas(state: &ClusterState, is_up: impl Fn(NodeId) -> bool) -> usize {
    let Some(shape) = state.intent.shape else { return 0 };
    let alive = |id| {
        state.node_groups[&id]
            .members()
            .filter(|node| is_up(*node))
            .count()
    };
    state
        .first_slots()
        .into_keys()
        .map(|id| (shape.replicas + 1).saturating_sub(alive(id)))
        .sum()
}
