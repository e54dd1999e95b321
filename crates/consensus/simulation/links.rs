//! Single links break, one way or both, while all nodes live and every other link works. Nobody may notice: the primaries stay, every
//! slot is served at every moment, no node is taken for dead, and both ends take part in what is agreed on. A primary that hears
//! nobody is replaced, though all others hear it.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_consensus::state::Entry;
use holdfast_consensus::{NodeId, ShardId};
use rand::Rng;

use super::scenes::two_shards;
use super::story::all_served;
use super::world::World;

const SECOND: u64 = 1_000_000;
/// Links that break in one run, one after the other.
const FAULTS: usize = 8;

/// Runs one seed.
///
/// # Errors
/// What did not hold.
pub fn run(seed: u64) -> Result<(), String> {
    let mut world = two_shards(seed)?;
    // It takes a while until all have heard of the last changes.
    world.run(SECOND);
    for fault in 0..FAULTS {
        let (one, other) = pair(&mut world)?;
        let ways = [
            &[(one, other)][..],
            &[(other, one)],
            &[(one, other), (other, one)],
        ];
        let cut = ways[world.random.random_range(0..3)];
        world.network.cut = cut.iter().copied().collect();
        world.say(|| format!("cut {cut:?}"));
        let lasts = world.random.random_range(SECOND / 10..5 * SECOND);
        nobody_notices(&mut world, lasts, &[one, other])
            .map_err(|what| format!("fault {fault}, {cut:?} is cut: {what}"))?;
        world.network.cut.clear();
        let pause = world.random.random_range(0..SECOND);
        world.run(pause);
    }
    silence_around_a_primary(&mut world)?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Two nodes: mostly the leader and another one.
fn pair(world: &mut World) -> Result<(usize, usize), String> {
    let count = world.machines.len();
    let one = match world.random.random_bool(0.8) {
        true => world.leader().ok_or("no leader")?,
        false => world.random.random_range(0..count),
    };
    let other = (one + world.random.random_range(1..count)) % count;
    Ok((one, other))
}

/// The primary of each shard, with its epoch.
fn primaries(world: &World, node: usize) -> BTreeMap<ShardId, (NodeId, u64)> {
    let shards = world.engine(node).map(|engine| &engine.state().shards);
    let shards = shards.into_iter().flatten();
    shards
        .map(|(id, shard)| (*id, (shard.primary, shard.epoch)))
        .collect()
}

fn nobody_notices(world: &mut World, lasts: u64, ends: &[usize]) -> Result<(), String> {
    let (before, leader, end) = (primaries(world, 0), world.leader(), world.now + lasts);
    let entry = |n: usize| Entry::Setting {
        name: format!("s{n}"),
        value: Some(Bytes::from_static(b"1")),
    };
    while world.now < end {
        // What either end wants agreed on is agreed on, and it learns that.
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
                return Err(format!("{at} n{node} takes others for dead"));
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

/// A primary hears nothing, but all others hear it. It cannot renew its lease by any way, so a replica takes over.
fn silence_around_a_primary(world: &mut World) -> Result<(), String> {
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
        let shard = world.engine(deaf).and_then(|engine| engine.state().owner(slot));
        shard.is_some_and(|shard| !shard.in_sync.is_empty())
    })?;
    // Its replicas still get its data, so that it has no reason to take them out of the in-sync set.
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
