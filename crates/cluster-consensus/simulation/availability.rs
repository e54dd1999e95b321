//! Checks what the two leases promise (ADR 0019): node groups serve without a leader, and still never serve one slot
//! twice. Also checks that failovers back off, and that elections succeed on slow disks.
//!
//! With `is_buggy`, a scenario disables the mechanism that it tests, and must then fail for some seed.

use holdfast_cluster_consensus::engine::ConsensusLimits;
use holdfast_cluster_consensus::proto::Envelope;
use holdfast_cluster_consensus::proto::envelope::Payload;
use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::ClusterEntry;
use rand::RngExt;

use super::scenes::{is_whole, two_node_groups_in};
use super::story::all_served;
use super::world::World;

const SECOND: u64 = 1_000_000;
/// The default `cluster-node-timeout`, in ms.
const NODE_TIMEOUT_MS: u64 = 15_000;
/// A slot of the group with the primary 0 and the replicas 2 and 3.
const FIRST_SLOT: u16 = 0;
/// A slot of the group with the primary 1 and the replica 4.
const LAST_SLOT: u16 = 16383;

/// Builds two node groups with the default settings.
fn cluster(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed);
    world.slot_lease_ms = NODE_TIMEOUT_MS + world.failover_ms;
    world.limits.max_failover_ms = NODE_TIMEOUT_MS;
    let mut world = two_node_groups_in(world)?;
    let micros = world.random.random_range(2 * SECOND..3 * SECOND);
    world.run(micros);
    Ok(world)
}

/// Runs for `micros`, and fails if `slot` is not served at some time.
fn check_served(world: &mut World, slot: u16, micros: u64) -> Result<(), String> {
    match world.until(micros, "an outage", |world| world.server_of(slot).is_none()) {
        Ok(after) => Err(format!("slot {slot} is not served after {} ms", after / 1000)),
        Err(_) => Ok(()),
    }
}

fn epoch_of(world: &World, slot: u16) -> Option<u64> {
    let engines = (0..world.machines.len()).filter_map(|node| world.engine(node));
    engines.filter_map(|e| Some(e.state().owner(slot)?.epoch)).max()
}

fn withhold_role_leases(envelope: &mut Envelope) {
    if let Some(Payload::RoleGrant(grant)) = &mut envelope.payload {
        grant.lease_ms = 0;
    }
}

/// Kills, pauses or cuts off all nodes but those of one group, which leaves no majority. The group must serve for
/// `cluster-node-timeout`, and then stop.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn lose_the_majority(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = cluster(seed)?;
    if is_buggy {
        world.seeded_bug = Some(withhold_role_leases);
    }
    match seed % 3 {
        0 => [0, 2, 3].into_iter().for_each(|node| world.kill(node)),
        1 => [0, 2, 3]
            .into_iter()
            .for_each(|node| world.pause(node, 20 * SECOND)),
        _ => world.isolate(&[1, 4]),
    }
    // The clocks of the machines are up to 1 % fast.
    check_served(&mut world, LAST_SLOT, NODE_TIMEOUT_MS * 985)?;
    world.until(2 * SECOND, "the slot lease expires", |world| !world.has_lease(1))?;
    world.isolate(&[]);
    for node in 0..5 {
        if !world.alive(node) {
            world.start(node);
        }
    }
    world.until(10 * SECOND, "all slots are served again", all_served)?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Cuts off a primary and one of its two replicas. The other replica must take over within about a second, although the
/// primary keeps its slot lease. With `is_buggy`, the primary's role leases are longer than its replicas believe.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn split_a_group(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = cluster(seed)?;
    if is_buggy {
        world.seeded_bug = Some(|envelope| {
            if let Some(Payload::RoleGrant(grant)) = &mut envelope.payload {
                grant.lease_ms *= 4;
            }
        });
        world.run(SECOND);
    }
    world.isolate(&[0, 2]);
    world.until(3 * SECOND / 2, "the other replica serves", |world| {
        world.serves(3, FIRST_SLOT)
    })?;
    world.run(SECOND);
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Takes slots from a group that is cut off. The new owner must wait for the slot lease of that group, and a failover of
/// its other slots must not wait. With `is_buggy`, the new owner is not told which slots are held.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn take_slots_from_a_silent_group(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = cluster(seed)?;
    // The remaining voters must survive a failover, so add spares that can replace the silent ones.
    for _ in 0..2 {
        let spare = world.add();
        world.meet(spare, 0);
    }
    world.run(3 * SECOND);
    if is_buggy {
        world.seeded_bug = Some(|envelope| {
            if let Some(Payload::Grant(grant)) = &mut envelope.payload {
                grant.held.clear();
            }
        });
    }
    world.isolate(&[1, 4]);
    world.run(2 * SECOND);
    let state = world.engine(0).ok_or("a live node")?.state();
    let fences = Vec::from_iter(state.owner(LAST_SLOT).map(|group| group.fence()));
    let (to, slots) = (world.id(0), SlotSet::from_iter([LAST_SLOT]));
    world.propose(0, ClusterEntry::MoveSlots { to, slots, fences });
    check_served(&mut world, FIRST_SLOT, 6 * SECOND)?;
    world.checks.violation.clone().map_or(Ok(()), Err)?;
    world.kill(0);
    world.until(3 * SECOND / 2, "a failover beside the held slot", |world| {
        world.server_of(FIRST_SLOT).is_some()
    })?;
    world.until(20 * SECOND, "the new owner serves", |world| {
        world.server_of(LAST_SLOT).is_some_and(|node| node != 1)
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Lets a primary add its only replica to the in-sync set, and cuts it off before it learns that the entry is committed.
/// The replica is promoted, so the primary must stop serving although its own in-sync set is empty.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn cut_off_during_an_addition(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed)?;
    if world.leader() == Some(1) {
        return Ok(()); // the entry needs a leader on the other side
    }
    world.machines[1].asked_in_sync = u64::MAX / 2;
    let state = world.engine(1).ok_or("a live node")?.state();
    let fence = state.owner(LAST_SLOT).ok_or("an owner")?.fence();
    let replica = vec![world.id(4)];
    let change = |add, remove| ClusterEntry::InSync { fence, add, remove };
    world.propose(1, change(Vec::new(), replica.clone()));
    world.run(SECOND);
    world.propose(1, change(replica, Vec::new()));
    world.isolate(&[1]);
    world.until(3 * SECOND / 2, "the replica serves", |world| {
        world.serves(4, LAST_SLOT)
    })?;
    world.run(SECOND);
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Pauses whichever node is the primary of one group, again and again. The role must not keep moving, and the other
/// group's failover must stay fast. With `is_buggy`, no wait may grow.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn pause_each_primary(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = cluster(seed)?;
    if is_buggy {
        world.set_limits(ConsensusLimits {
            max_failover_ms: 0,
            ..world.limits
        });
    }
    let mut failovers = 0;
    for _ in 0..10 {
        world.until(5 * SECOND, "the group is whole", |world| {
            all_served(world) && is_whole(world)
        })?;
        let (epoch, primary) = (epoch_of(&world, LAST_SLOT), world.server_of(LAST_SLOT));
        let micros = world.random.random_range(9 * SECOND / 10..3 * SECOND / 2);
        world.pause(primary.ok_or("no primary")?, micros);
        world.run(micros + SECOND / 2);
        failovers += u32::from(epoch_of(&world, LAST_SLOT) != epoch);
    }
    if failovers > 4 {
        return Err(format!("{failovers} failovers in ten pauses"));
    }
    world.kill(0);
    world.until(SECOND, "a failover of the other group", all_served)?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Makes every write to disk take up to three seconds, and kills or pauses the leader. The group without the leader must
/// keep serving, and the cluster must commit again. With `is_buggy`, primaries depend on the leader.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn lose_the_leader_on_slow_disks(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = cluster(seed)?;
    if is_buggy {
        world.seeded_bug = Some(withhold_role_leases);
    }
    let write_us = [300_000, SECOND, 3 * SECOND][seed as usize % 3];
    world.disk_us = (write_us, write_us);
    let leader = world.leader().ok_or("no leader")?;
    let slot = if [1, 4].contains(&leader) {
        FIRST_SLOT
    } else {
        LAST_SLOT
    };
    match seed % 2 {
        0 => {
            world.kill(leader);
            // The candidate and its voters write at the same time.
            world.until(write_us + SECOND, "a new leader", |world| {
                world.leader().is_some()
            })?;
        }
        _ => world.pause(leader, 7 * SECOND / 10),
    }
    // An election takes few writes, so the slot lease is renewed in time.
    check_served(&mut world, slot, 30 * SECOND)?;
    world.until(15 * write_us, "all slots are served", all_served)?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Hangs the disk of a primary with two replicas, so that it never learns that it was replaced. It then misses both, but
/// neither may count as dead.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn report_from_an_outdated_view(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed)?;
    world.fill_disk(0);
    world.propose(1, ClusterEntry::Barrier);
    world.until(15 * SECOND, "a replica serves", |world| {
        world.server_of(FIRST_SLOT).is_some_and(|node| node != 0)
    })?;
    let replicas = [world.id(2), world.id(3)];
    let is_any_dead = |world: &World| replicas.iter().any(|id| world.machines[1].down.contains(id));
    match world.until(5 * SECOND, "a dead replica", is_any_dead) {
        Ok(_) => Err("a healthy replica counts as dead".to_owned()),
        Err(_) => world.checks.violation.clone().map_or(Ok(()), Err),
    }
}

/// Makes all disks slow, and pauses the leader again and again. Once the nodes have noticed their disks, a pause must cause
/// no election. After the disks have recovered, a dead leader must be replaced as fast as before.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn pause_the_leader_on_slow_disks(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed)?;
    let write_us = [300_000, SECOND, 3 * SECOND][seed as usize % 3];
    let fast = std::mem::replace(&mut world.disk_us, (write_us, write_us * 11 / 10));
    for name in ["first", "second"] {
        world.propose(0, ClusterEntry::setting(name, "1"));
        world.run(4 * write_us);
    }
    let leader = world.leader().ok_or("no leader")?;
    let term = |world: &World| world.engine(leader).map(|engine| engine.status().term);
    let before = term(&world);
    for _ in 0..8 {
        world.pause(leader, 7 * SECOND / 10);
        world.run(6 * SECOND);
    }
    if term(&world) != before {
        return Err("a short pause has caused an election".into());
    }
    world.disk_us = fast;
    world.run(40 * SECOND);
    world.kill(leader);
    world.until(SECOND, "a new leader", |world| world.leader().is_some())?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}
