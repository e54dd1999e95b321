//! Starts nodes from copies of their directories: instead of the original, and beside it.
//!
//! With `is_buggy`, a scenario disables the protection that it tests, and must then fail for some seed.

use bytes::Bytes;
use holdfast_consensus::engine::{ConsensusLimits, HaltReason, Restored};
use holdfast_consensus::storage::Store;
use holdfast_topology::state::ClusterEntry;
use rand::Rng;

use super::links::check_undisturbed;
use super::scenes::{is_whole, two_node_groups};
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
    let (name, value) = (name.to_owned(), Some(Bytes::from_static(b"1")));
    let token = world.propose(node, ClusterEntry::Setting { name, value });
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
/// running voters lack the entry, so they must not elect a leader.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn restore_a_voter(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    world.set_limits(ConsensusLimits {
        max_failover_ms: 15_000,
        ..world.limits
    });
    let leader = world.leader().ok_or("no leader")?;
    let [witness, restored, first, second] = [1, 2, 3, 4].map(|n| (leader + n) % 5);
    let mut copy = copy_of(&mut world, restored);
    copy.file_id -= u64::from(is_buggy);
    world.isolate(&[first, second]);
    commit(&mut world, leader, "kept")?;
    world.kill(leader);
    world.kill(witness);
    restore(&mut world, restored, copy);
    world.start(restored);
    world.isolate(&[]);
    world.run(5 * SECOND);
    world.checks.violation.clone().map_or(Ok(()), Err)?;
    world.start(leader);
    world.start(witness);
    world.until(5 * SECOND, "all nodes have the entry", |world| {
        (0..5).all(|n| {
            world
                .engine(n)
                .is_some_and(|engine| engine.state().settings.contains_key("kept"))
        })
    })?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Starts a copy of a running node. The copy must halt, and nothing else may change.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn start_a_copy(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    world.run(SECOND);
    let original = (seed % 5) as usize;
    let mut files = copy_of(&mut world, original);
    // With the original's configuration, the copy announces the original's address and never gets a reply.
    let has_same_address = is_buggy || seed.is_multiple_of(3);
    let is_leader = world.leader() == Some(original);
    let copy = world.add();
    if has_same_address {
        world.machines[copy].place = original;
    } else {
        files.file_id -= seed % 2;
    }
    if is_buggy {
        world.seeded_bug = Some(|envelope| envelope.process.get_or_insert_default().has_copied_log = false);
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
