//! Scenarios for nine nodes in three zones, in which whole zones fail.

use holdfast_cluster_state::state::ClusterEntry;
use rand::RngExt;
use rand::seq::SliceRandom;

use super::checks::PROBES;
use super::story::all_served;
use super::world::{PlacementBug, World};

const SECOND: u64 = 1_000_000;
const NODES: usize = 9;

/// Kills each zone in turn. Every slot must be served while the zone stays away.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn lose_each_zone(seed: u64, bug: Option<PlacementBug>) -> Result<(), String> {
    let mut world = three_zones(seed, bug)?;
    for zone in 0..3 {
        let lost = world.zone(zone);
        lost.iter().for_each(|node| world.kill(*node));
        world.until(2 * SECOND, "all slots served without a zone", all_served)?;
        // Some absences are long enough for the leader to replace the zone's voters.
        let away = world.random.random_range(0..8 * SECOND);
        world.run(away);
        lost.iter().for_each(|node| world.start(*node));
        settle(&mut world)?;
    }
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Kills two zones, and asks two surviving nodes at once for a recovery. The lost nodes then return as a majority of the
/// old voters. They must not become a second cluster.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn recover_from_two_lost_zones(seed: u64, bug: Option<PlacementBug>) -> Result<(), String> {
    let mut world = three_zones(seed, bug)?;
    let (lost, survivors) = ([world.zone(0), world.zone(1)].concat(), world.zone(2));
    // The first survivor misses a committed entry, but stays in sync.
    world
        .machines
        .iter_mut()
        .for_each(|machine| machine.asked_in_sync = u64::MAX / 2);
    cut(&mut world, &survivors[..1], &Vec::from_iter(0..NODES));
    write(&mut world, survivors[2], "before");
    world.until(3 * SECOND, "the entry is committed", |world| {
        has_setting(world, survivors[2], "before")
    })?;
    lost.iter().for_each(|node| world.kill(*node));
    world.network.cut.clear();
    world
        .machines
        .iter_mut()
        .for_each(|machine| machine.asked_in_sync = 0);
    survivors[..2].iter().for_each(|node| world.take_over(*node));
    world.until(5 * SECOND, "all slots served by one zone", |world| {
        world.leader().is_some() && is_recovered(world, &survivors) && all_served(world)
    })?;
    world.run(SECOND);
    // Only one survivor is left to tell the old voters about the recovery, and it has no leader.
    survivors[1..].iter().for_each(|node| world.kill(*node));
    // Their primaries would otherwise wait for the survivors, whatever the voters do.
    world.primary_wait_ms = 0;
    lost.iter().for_each(|node| world.start(*node));
    world.primary_wait_ms = u64::MAX;
    let serves = |world: &World| {
        PROBES
            .iter()
            .any(|slot| lost.iter().any(|node| world.serves(*node, *slot)))
    };
    if world.until(3 * SECOND, "a served slot", serves).is_ok() {
        return Err("the old voters have formed a second cluster".to_owned());
    }
    survivors[1..].iter().for_each(|node| world.start(*node));
    settle(&mut world)?;
    if !has_setting(&world, 0, "before") {
        return Err("an entry that a surviving node had is lost".to_owned());
    }
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Separates the zones, and recovers two of them independently. When the network heals, one cluster must remain.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn recover_on_both_sides(seed: u64) -> Result<(), String> {
    let mut world = three_zones(seed, None)?;
    // The operator has accepted that two nodes serve one slot.
    world.checks.off = true;
    let zones = [0, 1, 2].map(|zone| world.zone(zone));
    (0..3).for_each(|zone| cut(&mut world, &zones[zone], &zones[(zone + 1) % 3]));
    zones[..2].iter().for_each(|zone| world.take_over(zone[0]));
    world.until(5 * SECOND, "two recoveries", |world| {
        zones[..2].iter().all(|zone| is_recovered(world, zone))
    })?;
    (0..50).for_each(|n| write(&mut world, zones[0][0], &format!("s{n}")));
    world.run(2 * SECOND);
    world.network.cut.clear();
    settle(&mut world)
}

/// Asks for a recovery although a majority is alive. That must change nothing.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn recover_without_need(seed: u64) -> Result<(), String> {
    let mut world = three_zones(seed, None)?;
    let leader = world.leader().ok_or("no leader")?;
    world.kill(leader);
    (0..NODES).for_each(|node| world.take_over(node));
    world.run(6 * SECOND);
    match (0..NODES).find(|node| is_recovered(&world, &[*node])) {
        Some(node) => Err(format!("n{node} has begun a new era")),
        None => Ok(()),
    }
}

/// Builds three shards that each have one node in every zone. The nodes join in a random order of zones.
fn three_zones(seed: u64, bug: Option<PlacementBug>) -> Result<World, String> {
    let mut world = World::new(seed);
    world.placement_bug = bug;
    world.zones = (0..NODES).map(|node| node % 3).collect();
    world.zones.shuffle(&mut world.random);
    for _ in 0..NODES {
        let node = world.add();
        world.machines[node].persists = true;
    }
    world.run(SECOND);
    (1..NODES).for_each(|node| world.meet(node, 0));
    world.until(60 * SECOND, "all nodes joined", |world| {
        world
            .engine(0)
            .is_some_and(|engine| engine.state().nodes.len() == NODES)
    })?;
    let id = |shard: usize, copy: usize| world.id(world.zone((shard + copy) % 3)[shard]);
    let node_groups = (0..3)
        .map(|shard| (id(shard, 0), vec![id(shard, 1), id(shard, 2)]))
        .collect();
    world.propose(0, ClusterEntry::Layout { node_groups });
    settle(&mut world)?;
    Ok(world)
}

/// Waits until all nodes have one state, in which every replica is in sync and five nodes vote.
fn settle(world: &mut World) -> Result<(), String> {
    world.run(2 * SECOND);
    world.until(20 * SECOND, "one healthy state on all nodes", |world| {
        let states: Vec<_> = (0..NODES)
            .filter_map(|node| Some(world.engine(node)?.state()))
            .collect();
        let mut shards = states[0].node_groups.values();
        states.iter().all(|state| *state == states[0])
            && shards.all(|shard| shard.in_sync.len() == 2)
            && states[0].voters().count() == 5
            && all_served(world)
    })?;
    world.run(SECOND);
    Ok(())
}

fn is_recovered(world: &World, nodes: &[usize]) -> bool {
    nodes
        .iter()
        .all(|node| world.engine(*node).is_some_and(|engine| engine.state().era > 0))
}

fn has_setting(world: &World, node: usize, name: &str) -> bool {
    world
        .engine(node)
        .is_some_and(|engine| engine.state().settings.contains_key(name))
}

fn cut(world: &mut World, these: &[usize], those: &[usize]) {
    for here in these {
        world
            .network
            .cut
            .extend(those.iter().flat_map(|there| [(*here, *there), (*there, *here)]));
    }
}

fn write(world: &mut World, node: usize, name: &str) {
    world.propose(node, ClusterEntry::setting(name, "1"));
}
