//! A short run of the simulation. For the long one, use `cargo run --release -p holdfast-consensus --example simulate
//! -- --seeds 10000`.

#[path = "../simulation/mod.rs"]
#[allow(dead_code)]
mod simulation;

#[test]
fn clusters_survive_what_happens_to_them() {
    for seed in 1..=12 {
        if let Err(what) = simulation::story::run(seed) {
            panic!("seed {seed}: {what}");
        }
    }
}

/// Replays the random seeds that exposed past bugs. Changing the scenario generator changes what these seeds test.
#[test]
fn what_once_failed_fails_no_more() {
    // These seeds exposed two bugs:
    //
    // - Nodes that knew only each other's former addresses forwarded join requests in a loop.
    // - A node reused its start count when it started twice with an unwritable disk. It then accepted answers meant for
    //   its earlier run.
    for seed in [114, 7302, 8419] {
        if let Err(what) = simulation::story::run(seed) {
            panic!("seed {seed}: {what}");
        }
    }
}

#[test]
fn a_failover_is_done_within_a_second() {
    let figures = simulation::scale::run(12, 1).unwrap();
    assert!(
        figures.failover_ms <= 1000 && figures.both_ms <= 1500,
        "{figures:?}"
    );
}

#[test]
fn one_node_can_be_made_the_truth_when_a_majority_is_lost() {
    simulation::scenes::lose_the_majority(1).unwrap();
}

#[test]
fn a_leader_that_comes_back_empty_does_not_serve_what_its_replica_has() {
    for seed in 1..=6 {
        simulation::scenes::lose_the_data_of_the_leader(seed).unwrap();
    }
}

#[test]
fn nobody_notices_one_broken_link() {
    for seed in 1..=12 {
        if let Err(what) = simulation::links::run(seed) {
            panic!("seed {seed}: {what}");
        }
    }
}

#[test]
fn a_full_disk_under_the_leader_costs_a_failover_and_no_more() {
    for seed in 1..=3 {
        simulation::scenes::fill_the_leaders_disk(seed).unwrap();
    }
}

#[test]
fn nodes_that_return_with_each_others_addresses_find_each_other() {
    for seed in 1..=20 {
        if let Err(what) = simulation::scenes::swap_addresses(seed) {
            panic!("seed {seed}: {what}");
        }
    }
}
