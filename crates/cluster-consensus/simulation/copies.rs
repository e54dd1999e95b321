//! Starts nodes from copies of their directories: instead of the original, and beside it.
//!
//! With `is_buggy`, a scenario disables the protection that it tests, and must then fail for some seed.

use holdfast_cluster_consensus::engine::{HaltReason, Restored};
use holdfast_cluster_consensus::storage::Store;
use holdfast_cluster_state::state::{ClusterEntry, FailoverKind, Fence};
use holdfast_cluster_state::{NodeGroupId, SlotSet};
use rand::RngExt;

use super::links::check_undisturbed;
use super::scenes::{has_members, is_whole, two_node_groups};
use super::story::all_served;
use super::world::World;

const SECOND: u64 = 1_000_000;

fn copy_of(world: &mut World, node: usize) -> Restored {
    let mut copy = world.machines[node].store.load().expect("a disk in memory");
    copy.file_id += 1;
    copy
}

/// Kills a node and replaces its files. The node loses its keys.
fn restore(world: &mut World, node: usize, copy: Restored) {
    world.kill(node);
    let machine = &mut world.machines[node];
    machine.store.replace(copy);
    (machine.data, machine.offset) = (None, 0);
}

/// Commits a setting through `node`.
fn commit(world: &mut World, node: usize, name: &str) -> Result<(), String> {
    let token = world.propose(node, ClusterEntry::setting(name, "1"));
    let is_committed = |world: &World| matches!(world.answers.get(&token), Some(Ok(_)));
    world
        .until(5 * SECOND, "a proposal is committed", is_committed)
        .map(drop)
}

fn wait_until_healthy(world: &mut World) -> Result<(), String> {
    world.run(2 * SECOND);
    world.until(10 * SECOND, "all nodes are up and in sync", |world| {
        all_served(world) && is_whole(world) && world.machines.iter().all(|machine| machine.down.is_empty())
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Restores a replica from a copy that is up to three restarts old. It must rejoin, and replace its primary. It is then
/// restored again while all nodes are down, and must not serve without its data.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn restore_a_node(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    world
        .machines
        .iter_mut()
        .for_each(|machine| machine.persists = true);
    let mut copy = copy_of(&mut world, 4);
    // A restored volume looks like the original file.
    copy.file_id -= seed % 2;
    for round in 0..seed % 4 {
        world.kill(4);
        world.start(4);
        commit(&mut world, 4, &format!("s{round}"))?;
    }
    commit(&mut world, 4, "before")?;
    restore(&mut world, 4, copy);
    world.start(4);
    commit(&mut world, 4, "after")?;
    wait_until_healthy(&mut world)?;

    let copy = copy_of(&mut world, 4);
    world.kill(4);
    world.start(4);
    wait_until_healthy(&mut world)?;
    world.kill(1);
    world.until(2 * SECOND, "the restored node is promoted", |world| {
        world.serves(4, 16383)
    })?;
    world.start(1);
    wait_until_healthy(&mut world)?;

    // The copy starts with the same restart counter as the process that was promoted.
    if is_buggy {
        world.seeded_bug = Some(|envelope| envelope.process.get_or_insert_default().is_unconfirmed = false);
    }
    restore(&mut world, 4, copy);
    (0..5).for_each(|node| world.kill(node));
    (0..5).for_each(|node| world.start(node));
    wait_until_healthy(&mut world)
}

/// Commits an entry on three of five voters. Two of them fail, and the third is restored from an older copy. The three
/// running voters lack the entry, so they must not elect a leader. The wait ends when the failed voters return, or with
/// a takeover. With an odd seed, the copy is a volume snapshot, which only the other voters can recognize.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn restore_a_voter(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let leader = world.leader().ok_or("no leader")?;
    let [witness, restored, first, second] = [1, 2, 3, 4].map(|n| (leader + n) % 5);
    let mut copy = copy_of(&mut world, restored);
    copy.file_id -= seed % 2;
    if is_buggy {
        world.seeded_bug = Some(|envelope| envelope.process.get_or_insert_default().last_index = u64::MAX);
    }
    commit(&mut world, leader, "seen by all")?;
    world.run(SECOND / 5);
    world.isolate(&[first, second]);
    commit(&mut world, leader, "kept")?;
    world.kill(leader);
    world.kill(witness);
    restore(&mut world, restored, copy);
    world.start(restored);
    world.isolate(&[]);
    world.run(20 * SECOND);
    world.checks.violation.clone().map_or(Ok(()), Err)?;
    let is_taken_over = seed % 4 >= 2;
    if is_taken_over {
        world.take_over(first);
        world.until(3 * SECOND, "a leader after the takeover", |world| {
            world.leader().is_some()
        })?;
    }
    world.start(leader);
    world.start(witness);
    commit(&mut world, restored, "after")?;
    let wanted = if is_taken_over { "after" } else { "kept" };
    world.until(5 * SECOND, "all nodes have the entry", |world| {
        (0..5).all(|n| {
            world
                .engine(n)
                .is_some_and(|engine| engine.state().settings.contains_key(wanted))
        })
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Builds a cluster of two nodes. Node 0 is the primary and the only voter.
fn primary_and_replica(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed);
    for _ in 0..2 {
        let node = world.add();
        world.machines[node].persists = true;
    }
    world.run(SECOND);
    let (primary, node) = (world.id(0), world.id(1));
    let slots = SlotSet::from_ranges([(0, 16383)]).expect("a range");
    world.propose(0, ClusterEntry::AssignSlots { node: primary, slots });
    world.run(SECOND / 2);
    world.meet(1, 0);
    world.until(60 * SECOND, "two nodes", |world| has_members(world, 2))?;
    world.propose(1, ClusterEntry::SetReplica { node, primary });
    wait_until_healthy(&mut world)?;
    Ok(world)
}

/// Promotes the replica of [`primary_and_replica`], which moves the only vote too.
fn promote(world: &mut World, node: usize) -> Result<(), String> {
    let to = world.id(node);
    let group = world
        .engine(node)
        .and_then(|engine| engine.state().node_group_of(to))
        .ok_or("no group")?;
    let fence = Fence {
        node_group: group.id,
        epoch: group.epoch,
    };
    world.propose(
        node,
        ClusterEntry::Failover {
            fence,
            to,
            kind: FailoverKind::Manual,
            incarnation: 0,
        },
    );
    world.until(10 * SECOND, "the new primary leads", |world| {
        world.leader() == Some(node)
    })?;
    wait_until_healthy(world)
}

/// Restores one of two nodes. No committed entry may be lost. The bits of the seed decide whether the copy is a volume
/// snapshot, which node is restored, whether the vote has moved since the copy, and whether the other node restarts too.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn restore_one_of_two(seed: u64, is_buggy: bool) -> Result<(), String> {
    let [is_snapshot, was_learner, has_vote_moved, is_other_down] = [1, 2, 4, 8].map(|bit| seed & bit != 0);
    let mut world = primary_and_replica(seed)?;
    let (restored, other) = if was_learner { (1, 0) } else { (0, 1) };
    let mut copy = copy_of(&mut world, restored);
    copy.file_id -= u64::from(is_snapshot);
    if world.random.random() {
        world.kill(restored);
        world.start(restored);
        wait_until_healthy(&mut world)?;
    }
    if has_vote_moved && let Some(leader) = world.leader() {
        promote(&mut world, 1 - leader)?;
    }
    commit(&mut world, other, "kept")?;
    world.run(SECOND);
    if is_buggy {
        world.seeded_bug = Some(|envelope| envelope.process.get_or_insert_default().commit_index = 0);
    }
    restore(&mut world, restored, copy);
    if is_other_down {
        world.kill(other);
    }
    world.start(restored);
    if is_other_down {
        // A snapshot looks like a plain restart, which waits only briefly.
        world.run(if is_snapshot { SECOND / 2 } else { 20 * SECOND });
        world.start(other);
    }
    let result = wait_until_healthy(&mut world).and_then(|()| commit(&mut world, restored, "after"));
    world.checks.violation.clone().map_or(result, Err)
}

/// Restores a voter from the time when it was the only one, while the only other holder of an entry is down. It must
/// neither lead nor elect the third voter.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn restore_a_former_sole_voter(seed: u64) -> Result<(), String> {
    let mut world = primary_and_replica(seed)?;
    let copy = copy_of(&mut world, 0);
    let third = world.add();
    world.run(SECOND);
    world.meet(third, 0);
    world.until(60 * SECOND, "three voters", |world| {
        world.engine(1).is_some_and(|engine| engine.status().voters == 3)
    })?;
    world.run(SECOND);
    world.isolate(&[1]);
    commit(&mut world, third, "kept")?;
    world.kill(third);
    restore(&mut world, 0, copy);
    world.start(0);
    world.isolate(&[]);
    world.run(20 * SECOND);
    if world.leader().is_some() {
        return Err("a leader without the entry".into());
    }
    world.start(third);
    commit(&mut world, 0, "after")?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Starts the only voter without its learner. From its own file, it must lead. From a copy, it must wait for the learner.
/// That returns from a copy too, which is the newer one with an odd seed.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn start_the_only_voter_alone(seed: u64) -> Result<(), String> {
    let mut world = primary_and_replica(seed)?;
    (0..2).for_each(|node| world.kill(node));
    world.start(0);
    world.until(3 * SECOND / 2, "a leader without the learner", |world| {
        world.leader().is_some()
    })?;
    world.start(1);
    wait_until_healthy(&mut world)?;

    let voter = world.leader().ok_or("no leader")?;
    let newer = (voter + seed as usize) % 2;
    let old_copy = copy_of(&mut world, 1 - newer);
    commit(&mut world, newer, "kept")?;
    world.run(SECOND);
    let new_copy = copy_of(&mut world, newer);
    restore(&mut world, 1 - newer, old_copy);
    restore(&mut world, newer, new_copy);
    world.start(voter);
    world.run(20 * SECOND);
    if world.leader().is_some() {
        return Err("a copy leads without its learner".into());
    }
    world.start(1 - voter);
    wait_until_healthy(&mut world)
}

/// Restores all nodes from copies of different ages, some of which are volume snapshots. The cluster must serve again
/// without an operator.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn restore_all_nodes(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let mut copies = Vec::new();
    for node in 0..5 {
        commit(&mut world, node, &format!("s{node}"))?;
        let mut copy = copy_of(&mut world, node);
        copy.file_id -= world.random.random_range(0..2);
        copy.mount_id += world.random.random_range(0..2);
        copies.push(copy);
    }
    // The cluster goes back in time as a whole.
    world.checks.off = true;
    for (node, copy) in copies.into_iter().enumerate() {
        restore(&mut world, node, copy);
    }
    (0..5).for_each(|node| world.start(node));
    wait_until_healthy(&mut world)
}

/// Reboots the machines of one to five nodes, which changes their mounts. The cluster must elect a leader without the last
/// of them, and serve again.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn reboot_machines(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let last = (seed % 5) as usize;
    for node in 0..=last {
        world.machines[node].persists = true;
        world.kill(node);
        let store = &mut world.machines[node].store;
        let mut files = store.load().expect("a disk in memory");
        files.mount_id += 1;
        store.replace(files);
    }
    (0..last).for_each(|node| world.start(node));
    world.until(5 * SECOND, "a leader", |world| world.leader().is_some())?;
    world.start(last);
    wait_until_healthy(&mut world)
}

/// Kills the leader, and starts a copy of a primary before a new leader has heard from that primary. The copy must be
/// refused. With an odd seed, the copy is a volume snapshot.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn start_a_copy_during_an_election(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    world.run(SECOND);
    let leader = world.leader().ok_or("no leader")?;
    let original = usize::from(leader == 0);
    let mut files = copy_of(&mut world, original);
    files.file_id -= seed % 2;
    if is_buggy {
        world.seeded_bug = Some(|envelope| envelope.process.get_or_insert_default().is_unconfirmed = false);
    }
    let copy = world.add();
    restore(&mut world, copy, files);
    // The original misses the election, but is back before its lease has certainly expired.
    world.isolate(&[original]);
    world.kill(leader);
    let micros = world.random.random_range(0..SECOND / 4);
    world.run(micros);
    world.start(copy);
    world.run(SECOND / 2 - micros);
    // The original cannot refuse the copy itself.
    world.network.cut = [(copy, original)].into();
    world.run(3 * SECOND);
    let halted = |node| world.engine(node).and_then(|engine| engine.status().halted);
    if halted(original).is_some() || !world.has_lease(original) {
        return Err("the original was displaced".into());
    }
    // Only a leader that the copy reaches can refuse it.
    if world.leader() != Some(original) && !matches!(halted(copy), Some(HaltReason::Copy(_))) {
        return Err("the copy was not refused".into());
    }
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Cuts off a primary without replicas, so that a copy takes its place. As soon as the copy has a lease, the leader dies
/// and the original returns. The two must never have leases at the same time.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn return_during_an_election(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let (node, node_group) = (world.id(4), NodeGroupId::from_bytes([4; 20]));
    world.propose(4, ClusterEntry::Detach { node, node_group });
    world.run(SECOND);
    let (original, files, copy) = (1, copy_of(&mut world, 1), world.add());
    restore(&mut world, copy, files);
    world.isolate(&[original]);
    world.start(copy);
    world.until(5 * SECOND, "the copy has a lease", |world| world.has_lease(copy))?;
    let leader = world.leader().ok_or("no leader")?;
    world.kill(leader);
    world.network.cut = [(copy, original), (original, copy)].into();
    // A new leader hears from the original first.
    world.network.cut.extend((0..5).map(|node| (copy, node)));
    for _ in 0..3000 {
        world.run(SECOND / 1000);
        if world.has_lease(original) && world.has_lease(copy) {
            return Err("two processes of one node have leases".into());
        }
    }
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Starts a copy of a running node. The copy must halt, and nothing else may change. With an odd seed, the copy is a
/// clone of the volume.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn start_a_copy(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    world.run(SECOND);
    let original = (seed % 5) as usize;
    let mut files = copy_of(&mut world, original);
    files.file_id -= seed % 2;
    files.mount_id += 1;
    // With the original's configuration, the copy announces the original's address and never gets a reply.
    let has_same_address = is_buggy || seed.is_multiple_of(3);
    let is_leader = world.leader() == Some(original);
    let copy = world.add();
    if has_same_address {
        world.machines[copy].place = original;
    }
    if is_buggy {
        world.seeded_bug = Some(|envelope| envelope.process.get_or_insert_default().has_new_mount = false);
    }
    if !is_leader && world.random.random() {
        // Only the leader can notice the copy.
        world.network.cut.insert((copy, original));
    }
    restore(&mut world, copy, files);
    world.start(copy);
    check_undisturbed(&mut world, 4 * SECOND, &[original])?;
    let halted = world.engine(copy).and_then(|engine| engine.status().halted);
    if !has_same_address && !matches!(halted, Some(HaltReason::Copy(_))) {
        return Err(format!("the copy was not refused: {halted:?}"));
    }
    world.checks.violation.clone().map_or(Ok(()), Err)
}
