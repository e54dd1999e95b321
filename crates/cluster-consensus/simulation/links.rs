//! Breaks one link at a time, in one or both directions, while all nodes and all other links stay up. This must have no
//! visible effect: primaries do not change, every slot is always served, and no node is marked down. The nodes at both
//! ends of the link must still take part in consensus.
//!
//! A separate check cuts all inbound links of a primary. That primary must be replaced, even though it can still send.

use std::collections::BTreeMap;

use holdfast_cluster_state::state::ClusterEntry;
use holdfast_cluster_state::{NodeGroupId, NodeId};
use rand::RngExt;

use super::scenes::two_node_groups;
use super::story::all_served;
use super::world::World;

const SECOND: u64 = 1_000_000;
/// Number of consecutive link failures in one run.
const FAULTS_PER_RUN: usize = 8;

/// Runs the link failure scenario for one random seed.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn run(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    // Let the latest changes reach all nodes.
    world.run(SECOND);
    for fault in 0..FAULTS_PER_RUN {
        let (one, other) = pair(&mut world)?;
        let ways = [
            &[(one, other)][..],
            &[(other, one)],
            &[(one, other), (other, one)],
        ];
        let cut = ways[world.random.random_range(0..3)];
        world.network.cut = cut.iter().copied().collect();
        world.say(|| format!("cut {cut:?}"));
        let pause_duration = world.random.random_range(SECOND / 10..5 * SECOND);
        check_undisturbed(&mut world, pause_duration, &[one, other])
            .map_err(|what| format!("fault {fault}, {cut:?} is cut: {what}"))?;
        world.network.cut.clear();
        let pause = world.random.random_range(0..SECOND);
        world.run(pause);
    }
    cut_primary_inbound_links(&mut world)?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Picks two nodes, one of which is usually the leader.
fn pair(world: &mut World) -> Result<(usize, usize), String> {
    let count = world.machines.len();
    let one = match world.random.random_bool(0.8) {
        true => world.leader().ok_or("no leader")?,
        false => world.random.random_range(0..count),
    };
    let other = (one + world.random.random_range(1..count)) % count;
    Ok((one, other))
}

/// Returns the primary and epoch of each node group.
fn primaries(world: &World, node: usize) -> BTreeMap<NodeGroupId, (NodeId, u64)> {
    let node_groups = world.engine(node).map(|engine| &engine.state().node_groups);
    let node_groups = node_groups.into_iter().flatten();
    node_groups
        .map(|(id, node_group)| (*id, (node_group.primary, node_group.epoch)))
        .collect()
}

/// Checks that nothing changes for `pause_duration` microseconds, and that the nodes `ends` can commit proposals.
pub(super) fn check_undisturbed(
    world: &mut World,
    pause_duration: u64,
    ends: &[usize],
) -> Result<(), String> {
    let (before, leader, end) = (primaries(world, 0), world.leader(), world.now + pause_duration);
    let entry = |n: usize| ClusterEntry::setting(format!("s{n}"), "1");
    while world.now < end {
        // The nodes at both ends of the broken link must still be able to commit a proposal and learn its result.
        let proposals: Vec<_> = ends
            .iter()
            .map(|node| world.propose(*node, entry(*node)))
            .collect();
        let pause = end.min(world.now + 2 * SECOND);
        let whole = pause == world.now + 2 * SECOND;
        while world.now < pause {
            world.run(5_000);
            let at = format!("at {:.3} s", world.now as f64 / 1e6);
            if !all_served(world) {
                return Err(format!("{at} some slot is not served"));
            }
            if let Some(node) = (0..world.machines.len()).find(|n| !world.machines[*n].down.is_empty()) {
                return Err(format!("{at} n{node} considers other nodes dead"));
            }
            if world.leader() != leader {
                return Err(format!("{at} n{:?} leads instead of n{leader:?}", world.leader()));
            }
        }
        let is_agreed = |token| matches!(world.answers.get(token), Some(Ok(_)));
        if whole && !proposals.iter().all(is_agreed) {
            return Err("a proposal was not agreed on within 2 s".to_owned());
        }
    }
    for node in 0..world.machines.len() {
        if primaries(world, node) != before {
            return Err(format!("n{node} has other primaries"));
        }
    }
    Ok(())
}

/// Cuts all inbound links of a primary while its outbound links keep working. The primary cannot receive lease
/// renewals, so a replica must take over.
fn cut_primary_inbound_links(world: &mut World) -> Result<(), String> {
    let count = world.machines.len();
    let leader = world.leader();
    let Some(slot) = [0, 16383]
        .into_iter()
        .find(|slot| world.server_of(*slot) != leader)
    else {
        return Ok(());
    };
    let deaf = world.server_of(slot).ok_or("a primary")?;
    world.until(20 * SECOND, "its replicas are in sync", |world| {
        let node_group = world.engine(deaf).and_then(|engine| engine.state().owner(slot));
        node_group.is_some_and(|node_group| !node_group.in_sync.is_empty())
    })?;
    // Prevent the primary from removing replicas from its in-sync set. The primary will get no acknowledgements, but
    // the replicas will still receive its writes.
    world.machines[deaf].asked_in_sync = u64::MAX / 2;
    let others = (0..count).filter(|node| *node != deaf);
    world.network.cut = others.map(|node| (node, deaf)).collect();
    world.say(|| format!("n{deaf} hears nobody"));
    world.until(2 * SECOND, "a replica serves for a deaf primary", |world| {
        world.server_of(slot).is_some_and(|node| node != deaf)
    })?;
    world.network.cut.clear();
    world.machines[deaf].asked_in_sync = 0;
    world
        .until(5 * SECOND, "all slots served", all_served)
        .map(|_| ())
}
