//! A seeded simulation: nodes join, fail, lose their files and are drained, while syncs and migrations take time and
//! steps arrive late. `SIMULATION_SEEDS=N` runs more seeds, and `SIMULATION_SEED=N` replays one.

mod world;

use holdfast_cluster_state::state::DepartureCause::{Drain, Stop};
use holdfast_cluster_state::state::testing::node;
use rand::RngExt;

use crate::{Health, ShapeChange, ShapeRequest};
use world::{Bug, DELAY_SECONDS, World};

fn seeds() -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    number("SIMULATION_SEED").map_or(0..number("SIMULATION_SEEDS").unwrap_or(12), |seed| seed..seed + 1)
}

fn drain(nodes: impl IntoIterator<Item = u8>) -> ShapeRequest {
    ShapeRequest::Drain(nodes.into_iter().map(node).collect(), Drain)
}

#[test]
fn three_shards_grow_to_six_and_shrink_again() {
    for seed in seeds() {
        let copies = 1 + (seed % 3) as u8;
        let mut world = World::new(seed, 3, copies);
        for n in 0..3 * copies {
            world.join(n / copies);
            let pause = world.rng.random_range(0..2);
            world.run(pause);
        }
        world.settle();
        world.assert_shape(6);
        world.assert_spread();
        // In each zone, either the old or the new node of a pair goes.
        let leaving: Vec<u8> = (1..=3 * copies)
            .map(|n| n + 3 * copies * world.rng.random_range(0..2))
            .collect();
        world.request(drain(leaving)).unwrap();
        world.settle();
        world.assert_shape(3);
        world.assert_spread();
        assert_eq!(world.state.nodes.len(), usize::from(3 * copies));
    }
}

#[test]
fn random_faults_end_in_the_stated_shape() {
    for seed in seeds() {
        let mut world = World::new(seed, 3, 2 + (seed % 2) as u8);
        for _ in 0..20 {
            let (id, zone) = (world.any_node(), world.rng.random_range(0..3));
            match world.rng.random_range(0..10) {
                0..3 => drop(world.join(zone)),
                3 => {
                    let new = world.join(zone);
                    world.own_keys.insert(new);
                }
                4 => drop(world.down.insert(id)),
                5 => world.down.clear(),
                6 => world.lose_files(id),
                7 => drop(world.request(ShapeRequest::Drain(vec![id], Drain))),
                8 => drop(world.request(ShapeRequest::CancelDrains)),
                _ => world.slot_bytes[..2000]
                    .iter_mut()
                    .for_each(|bytes| *bytes += 20_000),
            }
            let pause = world.rng.random_range(0..DELAY_SECONDS + 5);
            world.run(pause);
        }
        world.down.clear();
        (0..6).for_each(|n| {
            world.join(n % 3);
        });
        world.settle();
        world.assert_shape(world.state.first_slots().len().max(3));
    }
}

#[test]
fn a_flapping_node_causes_no_migration_and_few_syncs() {
    for seed in seeds() {
        let mut world = World::new(seed, 3, 2);
        let id = world.any_node();
        world.join(id.to_bytes()[0].div_ceil(2) - 1);
        for _ in 0..15 {
            let seconds =
                [DELAY_SECONDS * (1 + seed % 2), DELAY_SECONDS].map(|max| world.rng.random_range(1..max));
            world.down.insert(id);
            world.run(seconds[0]);
            world.down.clear();
            world.run(seconds[1]);
        }
        assert_eq!(world.count("move-slots"), 0);
        // Only an outage longer than the delay starts a sync. The node keeps its place if it is back in sync first.
        assert!(world.count("replicate") as u64 <= 3 * (seed % 2));
        assert!(world.count("failover") <= 2);
    }
}

#[test]
fn a_node_without_its_files_replaces_its_old_id_before_the_delay() {
    let mut world = World::new(1, 3, 2);
    world.delay_seconds = 10_000;
    world.lose_files(node(1));
    world.settle();
    world.assert_shape(3);
    assert_eq!(world.state.replaced, [node(1)]);
}

#[test]
fn a_huge_slot_stays_and_the_other_shards_are_even() {
    let mut world = World::new(1, 3, 2);
    world.slot_bytes[7] = 10 << 30;
    world.settle();
    let sizes = world.sizes();
    assert!(
        sizes[1] * 100 < sizes[0] * 110 && sizes[2] < (10 << 30) + sizes[0] / 50,
        "{sizes:?}"
    );
}

#[test]
fn a_drain_needs_enough_copies_and_memory() {
    let mut world = World::new(1, 3, 2);
    assert!(
        world
            .request(drain([1, 3]))
            .unwrap_err()
            .contains("too few copies")
    );
    world
        .request(ShapeRequest::Shape(ShapeChange {
            min_shards: Some(2),
            ..ShapeChange::default()
        }))
        .unwrap();
    let size = world.sizes()[2];
    world.set_limits(size * 3 / 2);
    assert!(
        world
            .request(drain([1, 3]))
            .unwrap_err()
            .contains("too little memory")
    );
    world.set_limits(size * 2);
    world.request(drain([1, 3])).unwrap();
    world.settle();
    world.assert_shape(2);
}

/// Removes a shard. During the first migration, the target loses its replica, or else the slots outgrow it.
fn disturb_a_migration(seed: u64, loses_replica: bool, bug: Option<Bug>) {
    let mut world = World::new(seed, 3, 2);
    world.bug = bug;
    let limit_bytes = world.sizes()[2] * 4;
    world.set_limits(limit_bytes);
    let fewer = ShapeChange {
        shards: Some(Some(2)),
        ..ShapeChange::default()
    };
    world.request(ShapeRequest::Shape(fewer)).unwrap();
    let started = (0..10 * DELAY_SECONDS).find_map(|_| {
        world.run(1);
        world.state.migrations.values().next().cloned()
    });
    let migration = started.unwrap();
    if loses_replica {
        world
            .down
            .extend(&world.state.node_groups[&migration.to].replicas);
    } else {
        world.slot_bytes[usize::from(migration.slots.iter().next().unwrap())] += limit_bytes;
    }
    world.run(2 * DELAY_SECONDS);
}

#[test]
fn a_migration_stops_if_its_target_loses_a_replica_or_runs_out_of_memory() {
    for seed in seeds().take(4) {
        disturb_a_migration(seed, seed.is_multiple_of(2), None);
    }
}

#[test]
#[should_panic(expected = "a migration dropped a copy")]
fn the_simulation_finds_copies_that_are_counted_only_when_planning() {
    disturb_a_migration(1, true, Some(Bug::CountsCopiesOnlyWhenPlanning));
}

#[test]
#[should_panic(expected = "a migration dropped a copy")]
fn the_simulation_finds_memory_that_is_checked_only_when_planning() {
    disturb_a_migration(1, false, Some(Bug::ChecksMemoryOnlyWhenPlanning));
}

#[test]
fn a_small_spare_only_stands_in_for_a_missing_copy() {
    let mut world = World::new(1, 3, 2);
    let size = world.sizes()[2];
    let small = world.join(0);
    world.set_limits(8 * size);
    world.set_limit(small, 2 * size);
    world.settle();
    assert!(world.request(drain([1])).unwrap_err().contains("less memory"));

    world.down.insert(node(1));
    world.settle();
    assert!(world.is_in_shard(small) && !world.risks().contains("memory"));
    world.slot_bytes.iter_mut().for_each(|bytes| *bytes *= 3);
    assert!(world.risks().contains("too little memory"));

    let large = world.join(0);
    world.set_limit(large, 8 * size);
    world.settle();
    assert!(world.is_in_shard(large) && !world.is_in_shard(small) && !world.risks().contains("memory"));
}

#[test]
fn without_a_shape_only_requests_are_carried_out() {
    let mut world = World::new(1, 3, 2);
    world.request(ShapeRequest::Off).unwrap();
    let (_, new) = (world.join(0), world.join(1));
    world.down.insert(node(1));
    world.slot_bytes[..2000].fill(1 << 20);
    world.settle();
    assert_eq!(world.steps, []);
    world.request(ShapeRequest::Replace(node(1), new)).unwrap();
    world.settle();
    assert_eq!(world.count("move-slots"), 0);
    let shard = world.state.node_group_of(new).unwrap().members().collect();
    world.request(ShapeRequest::Drain(shard, Drain)).unwrap();
    world.request(ShapeRequest::Rebalance).unwrap();
    world.settle();
    world.assert_shape(2);
}

#[test]
fn a_request_waits_for_a_loading_replica_and_names_a_loading_primary() {
    let mut world = World::new(1, 3, 2);
    let spare = world.join(0);
    world.settle();
    let facts = world.facts();
    let group = world.state.node_group_of(node(1)).unwrap();
    let (primary, replica) = (group.primary, *group.replicas.first().unwrap());
    let check = |loading, health, request: ShapeRequest| {
        let mut facts = facts.clone();
        let node = facts.nodes.get_mut(&loading).unwrap();
        (node.is_loading, node.health) = (true, health);
        assert!(!facts.is_copy(&world.state, &world.state.nodes[&loading]));
        request.check(&world.state, &facts).map(drop)
    };
    assert_eq!(check(replica, Health::Up, ShapeRequest::Rebalance), Ok(()));
    for (loading, request) in [
        (primary, ShapeRequest::Rebalance),
        (spare, ShapeRequest::Replace(replica, spare)),
    ] {
        let refusal = check(loading, Health::Down, request).unwrap_err();
        assert!(refusal.contains("is loading its data"), "{refusal}");
    }
}

#[test]
fn a_paused_cluster_takes_no_step() {
    let mut world = World::new(1, 3, 2);
    world.request(ShapeRequest::Pause(true)).unwrap();
    world.lose_files(node(1));
    world.settle();
    assert_eq!(world.steps, []);
    world.request(ShapeRequest::Pause(false)).unwrap();
    world.settle();
    world.assert_shape(3);
}

#[test]
fn rebalancing_ends_although_the_data_keeps_changing() {
    let mut world = World::new(1, 3, 2);
    for second in 0..100 {
        world.slot_bytes.fill(0);
        let first = world.rng.random_range(0..16_000);
        world.slot_bytes[first..first + 300].fill(1000);
        if second == 0 {
            world.request(ShapeRequest::Rebalance).unwrap();
        }
        world.run(1);
    }
    assert!((1..=6).contains(&world.count("move-slots")) && !world.state.intent.is_rebalancing);
}

#[test]
fn queues_that_come_and_go_move_no_slots() {
    let mut world = World::new(1, 3, 2);
    for slot in [7, 8000, 16_000, 7, 8000] {
        world.slot_bytes[slot] += 1 << 30;
        world.run(DELAY_SECONDS);
        world.slot_bytes[slot] -= 1 << 30;
    }
    assert_eq!(world.count("move-slots"), 0);
}

#[test]
fn draining_one_node_removes_a_shard_only_if_the_node_is_dead() {
    let mut world = World::new(1, 3, 2);
    world.join(0);
    world.join(1);
    world.settle();
    assert!(world.request(drain([2])).unwrap_err().contains("no spare"));
    world.down.insert(node(2));
    world.settle();
    world.request(drain([2])).unwrap();
    world.settle();
    world.assert_shape(3);
}

#[test]
fn stopping_nodes_are_drained_although_another_node_is_missing() {
    for seed in seeds() {
        let mut world = World::new(seed, 3, 2);
        let extra = Vec::from_iter((0..2 + 2 * (seed % 3) as u8).map(|n| world.join(n % 3)));
        world.settle();
        let dead = node(world.rng.random_range(1..=6));
        world.down.insert(dead);
        world.run(2 * DELAY_SECONDS);
        world.stopping.extend(&extra);
        world.request(ShapeRequest::Drain(extra.clone(), Stop)).unwrap();
        world.settle();
        assert!(extra.iter().all(|id| !world.state.nodes.contains_key(id)));

        world.join(0);
        world.settle();
        world.assert_shape(3);
    }
}
