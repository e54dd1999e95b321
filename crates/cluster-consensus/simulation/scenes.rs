//! Scripted scenarios, each of which exercises one specific event.

use holdfast_cluster_consensus::engine::ConsensusInput;
use holdfast_cluster_consensus::proto::envelope::Payload;
use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::ClusterEntry;
use rand::RngExt;
use rand::seq::SliceRandom;

use super::checks::PROBES;
use super::story::all_served;
use super::world::World;

const SECOND: u64 = 1_000_000;

/// Destroys two of three voters along with their disks. An operator makes the third voter's log authoritative, and the
/// cluster must resume.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn lose_the_majority(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed);
    (0..3).for_each(|_| {
        world.add();
    });
    world.run(SECOND);
    world.meet(1, 0);
    world.meet(2, 0);
    world.until(20 * SECOND, "three voters", |world| {
        (0..3).all(|n| {
            world
                .engine(n)
                .is_some_and(|engine| engine.state().voters().count() == 3)
        })
    })?;
    let id = world.id(2);
    world.propose(
        2,
        ClusterEntry::AssignSlots {
            node: id,
            slots: SlotSet::all(),
        },
    );
    world.until(5 * SECOND, "the slots served", |world| world.serves(2, 7))?;
    world.kill(0);
    world.kill(1);
    world.until(5 * SECOND, "no lease without a majority", |world| {
        !world.serves(2, 7)
    })?;
    world.kill(2);
    world.recover(2);
    world.start(2);
    world.until(10 * SECOND, "the slots served again", |world| world.serves(2, 7))?;
    // Restart one of the voters that were presumed lost. It must follow the new leader.
    world.start(1);
    world.until(10 * SECOND, "the one that came back follows", |world| {
        world.engine(1).is_some_and(|engine| engine.leader() == Some(id))
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

pub(super) fn has_members(world: &World, count: usize) -> bool {
    (0..count).all(|node| {
        world
            .engine(node)
            .is_some_and(|engine| engine.state().nodes.len() == count)
    })
}

fn has_five_voters(world: &World) -> bool {
    world
        .engine(0)
        .is_some_and(|engine| engine.state().voters().count() == 5)
}

/// Builds a healthy five-node cluster with two primaries and three replicas.
pub fn two_node_groups(seed: u64) -> Result<World, String> {
    two_node_groups_in(World::new(seed))
}

/// Builds the cluster of [`two_node_groups`] in an empty world. Node 0 has the replicas 2 and 3, and node 1 has node 4.
pub fn two_node_groups_in(mut world: World) -> Result<World, String> {
    (0..5).for_each(|_| {
        world.add();
    });
    world.run(SECOND);
    for (node, range) in [(0, (0, 8000)), (1, (8001, 16383))] {
        let slots = SlotSet::from_ranges([range]).expect("a range");
        let id = world.id(node);
        world.propose(node, ClusterEntry::AssignSlots { node: id, slots });
    }
    world.run(SECOND / 2);
    (1..5).for_each(|node| world.meet(node, 0));
    world.until(60 * SECOND, "five nodes", |world| has_members(world, 5))?;
    for (node, primary) in [(2, 0), (3, 0), (4, 1)] {
        let (id, primary) = (world.id(node), world.id(primary));
        world.propose(node, ClusterEntry::SetReplica { node: id, primary });
    }
    let in_sync = |world: &World| {
        let replicas = |engine: &holdfast_cluster_consensus::engine::ConsensusEngine| -> usize {
            engine
                .state()
                .node_groups
                .values()
                .map(|node_group| node_group.in_sync.len())
                .sum()
        };
        (0..5).all(|n| world.engine(n).is_some_and(|engine| replicas(engine) == 3))
    };
    world.until(60 * SECOND, "all replicas in sync", in_sync)?;
    world.until(10 * SECOND, "five voters", has_five_voters)?;
    world.until(10 * SECOND, "all slots served", all_served)?;
    Ok(world)
}

/// Kills a node that is both the leader and a primary, and restarts it without data before another leader is elected.
///
/// A replica with all the data must take over, and no node may serve an empty data set. An empty data set is allowed
/// only if every node in the group has lost its data.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn lose_leader_data(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    for machine in &mut world.machines {
        machine.persists = false;
    }
    while world.leader() != Some(0) {
        let leader = world.leader().ok_or("somebody leads")?;
        world.kill(leader);
        world.until(5 * SECOND, "another one leads", |world| {
            world.leader().is_some_and(|now| now != leader)
        })?;
        world.start(leader);
        world.until(20 * SECOND, "the cluster recovered", |world| {
            all_served(world)
                && is_whole(world)
                && world.machines.iter().all(|machine| machine.data.is_some())
        })?;
    }
    let (leader, slot) = (0, PROBES.into_iter().find(|slot| world.serves(0, *slot)));
    let Some(slot) = slot else {
        return Ok(()); // the leader serves no slots, because it was offline
    };
    world.kill(leader);
    let away = world.random.random_range(0..500_000);
    world.run(away);
    world.start(leader);
    world.until(5 * SECOND, "a replica serves", |world| {
        world.server_of(slot).is_some_and(|node| node != leader)
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)?;
    world.until(20 * SECOND, "all in sync again", |world| {
        all_served(world) && is_whole(world)
    })?;
    (0..5).for_each(|node| world.kill(node));
    (0..5).for_each(|node| world.start(node));
    world.until(10 * SECOND, "all slots served by restarted nodes", all_served)?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Returns `true` if every replica is in sync.
pub(super) fn is_whole(world: &World) -> bool {
    let whole = |engine: &holdfast_cluster_consensus::engine::ConsensusEngine| {
        let mut node_groups = engine.state().node_groups.values();
        node_groups.all(|node_group| node_group.in_sync == node_group.replicas)
    };
    (0..world.machines.len()).all(|n| world.engine(n).is_some_and(whole))
}

/// Fills the disk that holds the leader's log. Another node must become leader, failover must keep working, and a
/// primary with a full disk must fail over to a replica. Once space is freed, all logs must converge.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn fill_the_leaders_disk(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let leader = world.leader().ok_or("somebody leads")?;
    world.fill_disk(leader);
    // Propose an entry, because the leader notices that its disk is full only when it tries to write.
    let entry = ClusterEntry::setting("a", "1");
    world.propose(leader, entry);
    world.until(5 * SECOND, "another one leads", |world| {
        world.leader().is_some_and(|now| now != leader)
    })?;
    let other = (0..2).find(|node| *node != leader).ok_or("another primary")?;
    let slot = [0, 16383][other];
    world.kill(other);
    world.until(5 * SECOND, "the dead primary is replaced", |world| {
        world.server_of(slot).is_some_and(|now| now != other)
    })?;
    world.until(15 * SECOND, "no slot is served over a full disk", |world| {
        all_served(world) && PROBES.iter().all(|slot| world.server_of(*slot) != Some(leader))
    })?;
    let is_stale = |node| world.engine(node).is_some_and(|engine| engine.status().is_stale);
    if (0..5).any(|node| is_stale(node) != (node == leader)) {
        return Err("only the node with the full disk must report a stale view".to_owned());
    }
    world.free_disk(leader);
    world.start(other);
    world.until(20 * SECOND, "one log", |world| {
        let index = |n| world.engine(n).map(|engine| engine.status().applied_index);
        index(0) == index(leader) && (1..5).all(|n| index(n) == index(0)) && all_served(world)
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Stalls two primaries that are still alive. One has a replica and must be replaced. The other has lost its replica
/// and must keep its lease. `is_reported` is false for a seeded bug: the stall goes unnoticed.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn stall_primaries(seed: u64, is_reported: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    world.kill(4);
    world.run(3 * SECOND);
    for node in [0, 1] {
        world.input(node, ConsensusInput::Stalled(is_reported));
    }
    world.until(SECOND, "a replica serves", |world| {
        world.server_of(0).is_some_and(|node| node != 0)
    })?;
    world.run(3 * SECOND);
    if !world.serves(1, 16383) {
        return Err("a primary gave up its slots although no replica can take them".into());
    }
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Hangs the disk of the leader, whose server then reports a stall. Another node must lead well within the failover
/// time, because no failover can complete until then.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn hang_the_leaders_disk(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let leader = world.leader().ok_or("somebody leads")?;
    world.fill_disk(leader);
    world.input(leader, ConsensusInput::Stalled(true));
    world.propose(leader, ClusterEntry::Barrier);
    world.until(SECOND / 2, "another one leads", |world| {
        world.leader().is_some_and(|now| now != leader)
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Hangs the disks of three to five voters, and kills a replica. Nothing can be committed, but every primary must keep its
/// lease. With `is_buggy`, the leader does not learn that the disks hang.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn hang_most_disks(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    if is_buggy {
        world.seeded_bug = Some(|envelope| {
            if let Some(Payload::Status(status)) = &mut envelope.payload {
                status.is_disk_stuck = false;
            }
        });
    }
    let mut nodes: Vec<usize> = (0..5).collect();
    nodes.shuffle(&mut world.random);
    for node in &nodes[..3 + seed as usize % 3] {
        world.fill_disk(*node);
    }
    let replica = if world.leader() == Some(2) { 3 } else { 2 };
    world.kill(replica);
    if let Ok(micros) = world.until(15 * SECOND, "an outage", |world| !all_served(world)) {
        return Err(format!("a slot is not served after {} ms", micros / 1000));
    }
    (0..5).for_each(|node| world.free_disk(node));
    world.start(replica);
    world.run(SECOND);
    world.until(10 * SECOND, "the cluster recovered", |world| {
        all_served(world) && is_whole(world)
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Proposes one entry while every disk needs two seconds per write, so that the node sends the proposal many times.
/// Returns the number of entries that the cluster commits.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn propose_on_slow_disks(seed: u64) -> Result<u64, String> {
    let mut world = two_node_groups(seed)?;
    world.run(5 * SECOND);
    let index = |world: &World| world.engine(4).map_or(0, |engine| engine.state().index);
    let before = index(&world);
    let fast = std::mem::replace(&mut world.disk_us, (2 * SECOND, 2 * SECOND));
    world.propose(4, ClusterEntry::Barrier);
    world.run(2 * SECOND);
    world.disk_us = fast;
    world.run(10 * SECOND);
    Ok(index(&world) - before)
}

/// Builds a healthy cluster of three primaries with one replica each. No node knows its own address.
fn three_node_groups(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed);
    world.hides_addresses = true;
    (0..6).for_each(|_| {
        world.add();
    });
    world.run(SECOND);
    for (node, range) in [(0, (0, 5460)), (1, (5461, 10922)), (2, (10923, 16383))] {
        let slots = SlotSet::from_ranges([range]).expect("a range");
        let id = world.id(node);
        world.propose(node, ClusterEntry::AssignSlots { node: id, slots });
    }
    world.run(SECOND / 2);
    (1..6).for_each(|node| world.meet(node, 0));
    world.until(60 * SECOND, "six nodes", |world| has_members(world, 6))?;
    for node in 3..6 {
        let (id, primary) = (world.id(node), world.id(node - 3));
        world.propose(node, ClusterEntry::SetReplica { node: id, primary });
    }
    world.until(60 * SECOND, "all replicas in sync", has_three_replicas)?;
    world.until(10 * SECOND, "five voters", has_five_voters)?;
    world.until(10 * SECOND, "all slots served", all_served)?;
    for machine in &mut world.machines {
        machine.persists = true;
    }
    Ok(world)
}

/// Returns `true` if all six nodes see three in-sync replicas.
fn has_three_replicas(world: &World) -> bool {
    (0..6).all(|node| {
        world.engine(node).is_some_and(|engine| {
            let node_groups = engine.state().node_groups.values();
            node_groups
                .map(|node_group| node_group.in_sync.len())
                .sum::<usize>()
                == 3
        })
    })
}

/// Restarts all nodes several times, in random order and with their addresses shuffled. Some nodes start late, and some
/// get previously unused addresses. As long as one node is at a known address, the nodes must find each other without
/// `cluster-seeds`.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn swap_addresses(seed: u64) -> Result<(), String> {
    let mut world = three_node_groups(seed)?;
    for round in 0..3 {
        let mut order: Vec<usize> = (0..6).collect();
        order.iter().for_each(|node| world.kill(*node));
        let mut places: Vec<usize> = world.machines.iter().map(|machine| machine.place).collect();
        places.shuffle(&mut world.random);
        order.shuffle(&mut world.random);
        let strangers = world.random.random_range(0..=5);
        for (node, place) in places.into_iter().enumerate() {
            world.machines[node].place = place;
        }
        // Move the nodes that start last to addresses that the cluster has never used. The nodes that start earlier
        // stay at known addresses, because the nodes cannot find each other unless one of them runs at a known address.
        for node in order.iter().rev().take(strangers) {
            world.machines[*node].place = 10 + world.machines.iter().map(|m| m.place).max().unwrap_or(0);
        }
        for node in order {
            let pause = match world.random.random_range(0..4) {
                0 => world.random.random_range(0..15 * SECOND),
                _ => world.random.random_range(0..SECOND),
            };
            world.run(pause);
            world.start(node);
        }
        let what = format!("round {round}: all slots served and all replicas in sync at the new addresses");
        world.until(15 * SECOND, &what, |world| {
            all_served(world) && has_three_replicas(world)
        })?;
        world.until(15 * SECOND, "all addresses are known", |world| {
            (0..6).all(|node| world.knows_addresses(node))
        })?;
        // Wait until the nodes have written the commit index to disk, which they do after a short delay.
        world.run(2 * SECOND);
    }
    world.checks.violation.clone().map_or(Ok(()), Err)
}
