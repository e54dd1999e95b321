//! Measures failover time and network traffic in large clusters.

use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::ClusterEntry;

use super::world::World;

const SECOND: u64 = 1_000_000;

/// Measurements from one run.
#[derive(Clone, Copy, Debug)]
pub struct Figures {
    pub nodes: usize,
    /// Time from the death of a primary until its slots are served again, in milliseconds.
    pub failover_ms: u64,
    /// Failover time when the leader and a primary die simultaneously, in milliseconds.
    pub both_ms: u64,
    /// Failover time of all slots when one of three zones is lost, in milliseconds.
    pub zone_ms: u64,
    /// Messages per second that the leader sends or receives, with no faults.
    pub leader_messages_per_second: u64,
    /// Messages per second across all nodes, with no faults.
    pub messages_per_second: u64,
    pub bytes_per_second: u64,
}

/// Simulates a cluster of `nodes` nodes, half of them replicas, in three zones.
///
/// # Errors
/// Returns an error if the cluster fails to form or to recover.
pub fn run(nodes: usize, seed: u64) -> Result<Figures, String> {
    let mut world = World::new(seed);
    world.checks.off = true;
    let primaries = nodes / 2;
    // Each replica is in the zone after that of its primary.
    world.zones = (0..nodes)
        .map(|node| (node % primaries + node / primaries) % 3)
        .collect();
    world.slot_lease_ms = 16_000;
    for _ in 0..nodes {
        world.add();
    }
    world.run(SECOND);
    let share = 16384 / primaries;
    for node in 0..primaries {
        let last = if node + 1 == primaries {
            16383
        } else {
            (node + 1) * share - 1
        };
        let slots = SlotSet::from_ranges([((node * share) as u16, last as u16)]).expect("a range");
        let id = world.id(node);
        world.propose(node, ClusterEntry::AssignSlots { node: id, slots });
    }
    world.run(SECOND);
    for node in 1..nodes {
        world.meet(node, 0);
    }
    let formed = |world: &World| {
        world
            .engine(0)
            .is_some_and(|engine| engine.state().nodes.len() == nodes)
    };
    world.until(300 * SECOND, "all nodes joined", formed)?;
    world.run(3 * SECOND);
    for node in primaries..nodes {
        let (id, primary) = (world.id(node), world.id(node - primaries));
        world.propose(node, ClusterEntry::SetReplica { node: id, primary });
    }
    let in_sync = |world: &World| {
        world.engine(0).is_some_and(|engine| {
            let served = engine.state().node_groups.values();
            served
                .filter(|node_group| !node_group.replicas.is_empty())
                .filter(|s| !s.in_sync.is_empty())
                .count()
                >= nodes - primaries
        })
    };
    world.until(300 * SECOND, "all replicas in sync", in_sync)?;
    world.run(4 * SECOND);

    world.count_bytes = true;
    world.traffic = Default::default();
    world.run(2 * SECOND);
    let traffic = world.traffic;
    world.count_bytes = false;

    let leader = world.leader().ok_or("somebody leads")?;
    let victim = (0..primaries).rev().find(|n| *n != leader).ok_or("a primary")?;
    let served =
        |slot: u16, dead: usize| move |world: &World| world.server_of(slot).is_some_and(|n| n != dead);
    let slot = (victim * share) as u16;
    world.kill(victim);
    let failover_us = world.until(
        20 * SECOND,
        "the slots of the dead primary served",
        served(slot, victim),
    )?;
    world.run(2 * SECOND);
    let leader = world.leader().ok_or("somebody leads")?;
    // Pick a primary that will be killed together with the Raft leader. The leader must not be this primary's replica,
    // because the replica has to survive and take over. If possible, the primary is not a Raft voter.
    let votes = |world: &World, node: usize| {
        let engine = world.engine(node);
        engine.is_some_and(|engine| engine.state().voters().any(|voter| voter.id == engine.node_id()))
    };
    let victim = (0..primaries)
        .rev()
        .filter(|n| world.alive(*n) && *n != leader && *n + primaries != leader)
        .min_by_key(|n| votes(&world, *n))
        .ok_or("a primary")?;
    let slot = (victim * share) as u16;
    world.kill(leader);
    world.kill(victim);
    let both_us = world.until(
        20 * SECOND,
        "the slots served after losing both",
        served(slot, victim),
    )?;
    for node in 0..nodes {
        if !world.alive(node) {
            world.start(node);
        }
    }
    world.run(2 * SECOND);
    world.until(30 * SECOND, "all replicas in sync again", in_sync)?;
    world.run(5 * SECOND);
    let zone = world.zones[world.leader().ok_or("somebody leads")?];
    world.zone(zone).into_iter().for_each(|node| world.kill(node));
    let all_served = |world: &World| {
        let is_served = |shard: usize| {
            let members = [shard, shard + primaries];
            members
                .into_iter()
                .any(|node| world.serves(node, (shard * share) as u16))
        };
        (0..primaries).all(is_served)
    };
    let zone_us = world.until(30 * SECOND, "all slots served without a zone", all_served)?;
    Ok(Figures {
        zone_ms: zone_us / 1000,
        leader_messages_per_second: traffic.at_leader / 2,
        nodes,
        failover_ms: failover_us / 1000,
        both_ms: both_us / 1000,
        messages_per_second: traffic.messages / 2,
        bytes_per_second: traffic.bytes / 2,
    })
}
