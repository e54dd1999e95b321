//! Starts copies of all nodes beside their original cluster, as for staging.
//!
//! With `is_buggy`, a scenario disables the protection that it tests, and must then fail for some seed.

use std::sync::Arc;

use holdfast_cluster_consensus::engine::{Restored, fork};
use holdfast_cluster_consensus::proto::envelope::Payload;
use holdfast_cluster_consensus::proto::recovery::Step;
use holdfast_cluster_consensus::storage::Store;
use holdfast_cluster_state::state::{ClusterEntry, Dropped, MEMBER_KEY, Observed};
use holdfast_cluster_state::{MigrationId, SlotSet};

use super::scenes::two_node_groups;
use super::world::World;

const SECOND: u64 = 1_000_000;
const ORIGINALS: [usize; 5] = [0, 1, 2, 3, 4];

/// Tells copies behind a firewall to take over, and opens the firewall. The original must not change.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn take_over_from_copies(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    if is_buggy {
        // The copies pass for originals. The answer to the first copy is enough for that.
        world.seeded_bug = Some(|envelope| {
            if let Some(Payload::Recovery(recovery)) = &mut envelope.payload
                && let Some(Step::LogEnd(end)) = &mut recovery.step
            {
                end.is_copy = false;
            }
        });
    }
    let copies = start_copies(&mut world, 2, |mut files| {
        files.file_id += 1;
        files
    })?;
    // The copies accept each other's addresses only after their originals have been silent for long.
    world.run(30 * SECOND);
    world.meet(copies[1], copies[0]);
    commit(&mut world, 0, "original")?;
    world.take_over(copies[0]);
    world.run(5 * SECOND);
    stall_originals(&mut world);
    check_after_contact(&mut world)
}

/// Starts copies of a majority without making a fork, and opens the firewall. They have a leader of their own, which keeps
/// calling the nodes that were not copied. The files are volume snapshots, which no node recognizes as copies. With an odd
/// seed, one of those nodes restarts as the firewall opens.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn resume_from_copies(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let copies = start_copies(&mut world, 3, |files| files)?;
    world.run(5 * SECOND);
    copies[1..].iter().for_each(|copy| world.meet(*copy, copies[0]));
    world.meet(copies[1], copies[2]);
    commit(&mut world, 0, "original")?;
    commit(&mut world, copies[0], "fork")?;
    if is_buggy {
        // No node notices that a message comes from a leader.
        world.seeded_bug = Some(|envelope| envelope.failover_ms = 0);
    }
    let restarted = [3, 4].into_iter().find(|node| !leads(&world, *node));
    if let Some(node) = restarted.filter(|_| seed % 2 == 1) {
        world.kill(node);
        world.start(node);
    }
    check_after_contact(&mut world)?;
    // The copies have become known, so a long election is no opening for them.
    stall_originals(&mut world);
    check_after_contact(&mut world)
}

/// Recovers a cluster from one survivor, which has moved to another address. The lost voters then return, and elect a leader.
/// The recovery must prevail.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn recover_at_a_new_address(seed: u64) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    world.checks.off = true;
    ORIGINALS.iter().for_each(|node| world.kill(*node));
    world.machines[4].moves += 1;
    world.start(4);
    world.run(SECOND);
    world.take_over(4);
    world.run(3 * SECOND);
    commit(&mut world, 4, "recovered")?;
    (0..4).for_each(|node| world.start(node));
    let has_prevailed = |world: &World| ORIGINALS.iter().all(|node| has(world, *node, "recovered"));
    world
        .until(10 * SECOND, "all nodes have the recovered state", has_prevailed)
        .map(drop)
}

/// Makes a fork of copies of different ages, and lets it reach its original. With an odd seed, two nodes are not copied,
/// so the fork needs a takeover. The files look like volume snapshots, which no node recognizes as copies.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn fork_copies(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = two_node_groups(seed)?;
    let (name, is_partial) = ("staging".parse()?, seed % 2 == 1);
    // The primaries of a partial fork give up the in-sync replicas that were not copied.
    world.primary_wait_ms = 1000;
    commit(&mut world, 0, MEMBER_KEY)?;
    let strays = migrate_a_slot(&mut world)?;
    let copies = start_copies(&mut world, if is_partial { 3 } else { 5 }, |files| {
        // The bug: the copies keep their identity.
        match is_buggy {
            true => files,
            false => fork(files, &name).expect("a member of a cluster"),
        }
    })?;
    copies[1..].iter().for_each(|copy| world.meet(*copy, copies[0]));
    commit(&mut world, 0, "original")?;
    if is_partial {
        world.run(2 * SECOND);
        world.take_over(copies[0]);
    }
    world.run(5 * SECOND);
    let token = world.propose(copies[0], ClusterEntry::setting("fork", "1"));
    world.run(2 * SECOND);
    stall_originals(&mut world);
    world.isolate(&[]);
    for (copy, original) in copies.iter().zip([1, 2, 3, 4, 0]) {
        world.meet(*copy, original);
    }
    check_after_contact(&mut world)?;
    let newest = format!("before copy {}", copies.len() - 1);
    let is_separate = |copy: &usize| {
        has(&world, *copy, &newest) && has(&world, *copy, "fork") && !has(&world, *copy, "original")
    };
    if !copies.iter().all(is_separate) {
        return Err(format!(
            "the fork lacks its own state: {:?}",
            world.answers.get(&token)
        ));
    }
    let state = |node| {
        world
            .engine(node)
            .map(|engine| Arc::clone(engine.state()))
            .ok_or("a node is down")
    };
    let (original, fork) = (state(0)?, state(copies[0])?);
    if fork.settings.get(MEMBER_KEY) == original.settings.get(MEMBER_KEY) {
        return Err("the fork has the key of the original's bus".into());
    }
    if fork.check_drop(strays, Observed::NOTHING).is_ok() {
        return Err("the fork relies on a migration that its copies may lack".into());
    }
    let serves = |slot| copies.iter().any(|copy| world.serves(*copy, slot));
    match serves(0) && serves(16383) {
        true => Ok(()),
        false => Err("the fork does not serve".into()),
    }
}

/// Moves a slot from the first node group to the last. Returns the keys that the source may then drop.
fn migrate_a_slot(world: &mut World) -> Result<Dropped, String> {
    let state = Arc::clone(world.engine(0).ok_or("a node is down")?.state());
    let fence = |slot| {
        state
            .owner(slot)
            .map(|group| group.fence())
            .ok_or("a slot has no owner")
    };
    let (id, slot, from, to) = (MigrationId::from_bytes([1; 20]), 1, fence(0)?, fence(16383)?);
    let slots = SlotSet::from_iter([slot]);
    for entry in [
        ClusterEntry::MigrationBegin { id, from, to, slots },
        ClusterEntry::MigrationCommit { id },
    ] {
        let token = world.propose(0, entry);
        let is_committed = |world: &World| matches!(world.answers.get(&token), Some(Ok(_)));
        world.until(5 * SECOND, "a step of the migration is committed", is_committed)?;
    }
    Ok(Dropped::Strays {
        group: from.node_group,
        slot,
    })
}

/// Copies the first `count` nodes, one after the other, and starts the copies behind a firewall.
fn start_copies(
    world: &mut World,
    count: usize,
    prepare: impl Fn(Restored) -> Restored,
) -> Result<Vec<usize>, String> {
    // Each slot has two owners from now on.
    world.checks.off = true;
    let mut copies = Vec::new();
    for original in 0..count {
        commit(world, original, &format!("before copy {original}"))?;
        let files = world.machines[original].store.load().expect("a disk in memory");
        let (data, offset) = (world.machines[original].data, world.machines[original].offset);
        let copy = world.add();
        world.kill(copy);
        let machine = &mut world.machines[copy];
        machine.store.replace(prepare(files));
        (machine.data, machine.offset, machine.persists) = (data, offset, true);
        copies.push(copy);
    }
    world.isolate(&ORIGINALS);
    copies.iter().for_each(|copy| world.start(*copy));
    Ok(copies)
}

/// Leaves the last nodes of the original without a leader for so long that they would follow one that they do not know.
fn stall_originals(world: &mut World) {
    let leader = [3, 4].into_iter().find(|node| leads(world, *node));
    for node in [0, 1, 2].into_iter().chain(leader) {
        world.pause(node, 4 * SECOND);
    }
}

/// Opens the firewall, and checks that the original keeps its state and its slots.
fn check_after_contact(world: &mut World) -> Result<(), String> {
    world.isolate(&[]);
    world.run(10 * SECOND);
    let is_intact = |node: &usize| {
        let status = world.engine(*node).map(|engine| engine.status());
        let is_member = status.is_some_and(|status| status.halted.is_none() && status.in_contact);
        is_member && has(world, *node, "original") && !has(world, *node, "fork")
    };
    let is_served = |slot| ORIGINALS.iter().any(|node| world.serves(*node, slot));
    match ORIGINALS.iter().all(is_intact) && is_served(0) && is_served(16383) {
        true => Ok(()),
        false => Err("the original was displaced".into()),
    }
}

fn commit(world: &mut World, node: usize, setting: &str) -> Result<(), String> {
    world.propose(node, ClusterEntry::setting(setting, "1"));
    let is_committed = |world: &World| has(world, node, setting);
    world
        .until(5 * SECOND, "a proposal is committed", is_committed)
        .map(drop)
}

fn leads(world: &World, node: usize) -> bool {
    world
        .engine(node)
        .is_some_and(|engine| engine.status().role == "leader")
}

fn has(world: &World, node: usize, setting: &str) -> bool {
    world
        .engine(node)
        .is_some_and(|engine| engine.state().settings.contains_key(setting))
}
