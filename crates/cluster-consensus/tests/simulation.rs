//! A short run of the simulation. For the long one, use `cargo run --release -p holdfast-cluster-consensus --example
//! simulate -- --seeds 10000`.

#[path = "../simulation/lib.rs"]
#[allow(dead_code)]
mod simulation;

#[test]
fn clusters_survive_random_faults() {
    for seed in 1..=12 {
        if let Err(what) = simulation::story::run(seed) {
            panic!("seed {seed}: {what}");
        }
    }
}

/// Runs the simulation with seeds that found bugs in the past. If the scenario generator is modified, these seeds may
/// no longer reproduce the same scenarios.
#[test]
fn regression_seeds() {
    // These seeds exposed two bugs:
    //
    // - Nodes that knew only each other's former addresses forwarded join requests in a loop.
    // - A node reused its restart counter when it started twice with an unwritable disk. It then accepted answers
    //   meant for its earlier run.
    for seed in [114, 7302, 8419] {
        if let Err(what) = simulation::story::run(seed) {
            panic!("seed {seed}: {what}");
        }
    }
}

#[test]
fn an_idle_node_sends_the_leader_little() {
    let [small, large] = [32, 64].map(|nodes| simulation::scale::run(nodes, 1).unwrap());
    // A status and a heartbeat per second, each with its answer.
    let per_node = large
        .leader_messages_per_second
        .saturating_sub(small.leader_messages_per_second)
        / 32;
    assert!(per_node <= 5, "{small:?} {large:?}");
}

#[test]
fn a_failover_is_done_within_a_second() {
    let figures = simulation::scale::run(16, 1).unwrap();
    assert!(
        figures.failover_ms <= 1000 && figures.both_ms <= 1500 && figures.zone_ms <= 1500,
        "{figures:?}"
    );
}

#[test]
fn cluster_recovers_from_one_node_after_majority_loss() {
    simulation::scenes::lose_the_majority(1).unwrap();
}

#[test]
fn leader_restarted_empty_does_not_serve_if_its_replica_has_data() {
    for seed in 1..=6 {
        simulation::scenes::lose_leader_data(seed).unwrap();
    }
}

#[test]
fn one_broken_link_causes_no_disruption() {
    for seed in 1..=12 {
        if let Err(what) = simulation::links::run(seed) {
            panic!("seed {seed}: {what}");
        }
    }
}

#[test]
fn full_leader_disk_causes_only_a_failover() {
    for seed in 1..=3 {
        simulation::scenes::fill_the_leaders_disk(seed).unwrap();
    }
}

#[test]
fn a_stalled_primary_is_replaced_only_if_a_replica_can_take_over() {
    for seed in 1..=3 {
        simulation::scenes::stall_primaries(seed, true).unwrap();
    }
    assert!(simulation::scenes::stall_primaries(1, false).is_err());
}

#[test]
fn a_stalled_leader_with_a_hung_disk_hands_over_quickly() {
    for seed in 1..=3 {
        simulation::scenes::hang_the_leaders_disk(seed).unwrap();
    }
}

#[test]
fn primaries_keep_their_leases_while_most_disks_hang() {
    check_with_seeded_bug(9, simulation::scenes::hang_most_disks, "not served");
}

#[test]
fn a_resent_proposal_is_appended_once() {
    for seed in 1..=3 {
        assert_eq!(
            simulation::scenes::propose_on_slow_disks(seed),
            Ok(1),
            "seed {seed}"
        );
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

#[test]
fn the_cluster_survives_the_loss_of_each_zone() {
    use simulation::{world::PlacementBug, zones::lose_each_zone};
    for seed in 1..=4 {
        assert_eq!(lose_each_zone(seed, None), Ok(()), "seed {seed}");
    }
    let found = (1..=10).find_map(|seed| lose_each_zone(seed, Some(PlacementBug::IgnoresZones)).err());
    assert!(
        found.as_ref().is_some_and(|what| what.contains("without a zone")),
        "{found:?}"
    );
}

#[test]
fn voters_that_return_after_a_recovery_do_not_form_a_second_cluster() {
    use simulation::{world::PlacementBug, zones::recover_from_two_lost_zones as run};
    for seed in 1..=4 {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
    let found = (1..=10).find_map(|seed| run(seed, Some(PlacementBug::IgnoresEras)).err());
    assert!(
        found.as_ref().is_some_and(|what| what.contains("old voters")),
        "{found:?}"
    );
}

#[test]
fn a_recovery_that_was_not_needed_leaves_one_cluster() {
    for seed in 1..=3 {
        assert_eq!(
            simulation::zones::recover_without_need(seed),
            Ok(()),
            "seed {seed}"
        );
        assert_eq!(
            simulation::zones::recover_on_both_sides(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}

/// Checks that a scenario passes for all seeds, and that it finds its seeded bug with at least one of them.
fn check_with_seeded_bug(seeds: u64, scenario: fn(u64, bool) -> Result<(), String>, symptom: &str) {
    for seed in 1..=seeds {
        assert_eq!(scenario(seed, false), Ok(()), "seed {seed}");
    }
    let is_found = |seed| scenario(seed, true).is_err_and(|what| what.contains(symptom));
    assert!((1..=seeds).any(is_found), "the seeded bug was not found");
}

#[test]
fn a_restored_node_rejoins_and_is_promoted_only_with_data() {
    check_with_seeded_bug(8, simulation::copies::restore_a_node, "without its data");
}

#[test]
fn a_restored_voter_does_not_help_to_lose_an_entry() {
    check_with_seeded_bug(4, simulation::copies::restore_a_voter, "differs");
}

#[test]
fn the_only_voter_does_not_lead_with_an_old_log() {
    check_with_seeded_bug(32, simulation::copies::restore_one_of_two, "differs");
}

#[test]
fn the_only_voter_needs_its_learner_only_after_a_restore() {
    for seed in 1..=4 {
        assert_eq!(
            simulation::copies::start_the_only_voter_alone(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_voter_that_was_the_only_one_in_its_copy_abstains() {
    for seed in 1..=4 {
        assert_eq!(
            simulation::copies::restore_a_former_sole_voter(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_copy_of_a_running_node_is_refused_and_disturbs_nothing() {
    check_with_seeded_bug(15, simulation::copies::start_a_copy, "considers other nodes dead");
}

#[test]
fn rebooted_machines_rejoin() {
    for seed in 1..=10 {
        assert_eq!(simulation::copies::reboot_machines(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_copy_that_starts_during_an_election_does_not_displace_its_original() {
    check_with_seeded_bug(
        8,
        simulation::copies::start_a_copy_during_an_election,
        "displaced",
    );
}

#[test]
fn a_replaced_original_gets_no_lease_beside_its_copy() {
    for seed in 1..=10 {
        assert_eq!(
            simulation::copies::return_during_an_election(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_takeover_among_copies_does_not_displace_their_original() {
    check_with_seeded_bug(3, simulation::forks::take_over_from_copies, "displaced");
}

#[test]
fn copies_that_elect_a_leader_do_not_displace_their_original() {
    check_with_seeded_bug(12, simulation::forks::resume_from_copies, "displaced");
}

#[test]
fn a_survivor_that_has_moved_prevails_over_the_lost_voters() {
    for seed in 1..=6 {
        assert_eq!(
            simulation::forks::recover_at_a_new_address(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_fork_serves_and_leaves_its_original_alone() {
    check_with_seeded_bug(4, simulation::forks::fork_copies, "displaced");
}

#[test]
fn a_cluster_that_is_restored_as_a_whole_serves_again() {
    for seed in 1..=8 {
        assert_eq!(simulation::copies::restore_all_nodes(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_slot_has_one_owner_while_leases_grow_and_shrink() {
    check_with_seeded_bug(8, simulation::slow::partition_while_leases_change, "both serve");
}

#[test]
fn timing_follows_the_network() {
    use simulation::slow::Trouble::{Loss, RoundTrip, Stalls};
    for (seed, trouble) in (1..).zip([RoundTrip(180), RoundTrip(250), Loss, Stalls]) {
        assert_eq!(simulation::slow::adapt(seed, trouble), Ok(()), "{trouble:?}");
    }
}

#[test]
fn repeated_outages_do_not_slow_down_failovers() {
    for seed in 1..=4 {
        assert_eq!(simulation::slow::repeated_outages(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_node_group_serves_without_a_majority_for_the_node_timeout() {
    check_with_seeded_bug(6, simulation::availability::lose_the_majority, "not served");
}

#[test]
fn an_in_sync_replica_fences_its_primary() {
    check_with_seeded_bug(6, simulation::availability::split_a_group, "both serve");
}

#[test]
fn only_the_slots_of_a_silent_group_wait_for_its_lease() {
    check_with_seeded_bug(
        4,
        simulation::availability::take_slots_from_a_silent_group,
        "both serve",
    );
}

#[test]
fn a_primary_needs_a_role_lease_from_a_replica_that_it_has_proposed() {
    for seed in 1..=4 {
        assert_eq!(
            simulation::availability::cut_off_during_an_addition(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn failovers_between_slow_nodes_back_off() {
    check_with_seeded_bug(4, simulation::availability::pause_each_primary, "failovers in");
}

#[test]
fn a_leader_keeps_its_role_through_pauses_that_are_shorter_than_an_election() {
    for seed in 1..=6 {
        assert_eq!(
            simulation::availability::pause_the_leader_on_slow_disks(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn node_groups_serve_through_an_election_on_slow_disks() {
    check_with_seeded_bug(
        6,
        simulation::availability::lose_the_leader_on_slow_disks,
        "not served",
    );
}

#[test]
fn a_replaced_primary_cannot_make_its_replicas_count_as_dead() {
    for seed in 1..=3 {
        assert_eq!(
            simulation::availability::report_from_an_outdated_view(seed),
            Ok(()),
            "seed {seed}"
        );
    }
}
