//! Simulated regression tests for nodes that join and leave at awkward moments.

#[path = "../simulation/lib.rs"]
#[allow(dead_code)]
mod simulation;

use holdfast_cluster_consensus::engine::{ConsensusInput, ConsensusLimits, HaltReason};
use holdfast_cluster_consensus::storage::{MemoryStore, Store};
use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::{ClusterEntry, Rejected, Voting};
use simulation::world::World;

/// One second, in microseconds.
const SECOND: u64 = 1_000_000;

fn known(world: &World, node: usize) -> usize {
    world.engine(node).map_or(0, |engine| engine.state().nodes.len())
}

/// Forms a cluster of `count` nodes without slots.
fn formed(seed: u64, count: usize) -> World {
    formed_in(World::new(seed), count)
}

/// Forms a cluster whose nodes keep their votes when other nodes get the slots.
fn formed_by_witnesses(mut world: World, count: usize) -> World {
    world.voting = Voting::Witness;
    formed_in(world, count)
}

fn formed_in(mut world: World, count: usize) -> World {
    for _ in 0..count {
        world.add();
    }
    world.run(SECOND);
    (1..count).for_each(|node| world.meet(node, 0));
    let voters = match count {
        0..3 => 1,
        3 | 4 => 3,
        _ => 5,
    };
    world
        .until(60 * SECOND, "the cluster is formed", |world| {
            (0..count).all(|node| known(world, node) == count)
                && world
                    .engine(0)
                    .is_some_and(|engine| engine.state().voters().count() == voters)
        })
        .expect("nodes that meet form a cluster");
    world.run(2 * SECOND);
    world
}

fn part(world: &mut World, these: &[usize], count: usize) {
    for here in these {
        for there in (0..count).filter(|node| !these.contains(node)) {
            world.network.cut.insert((*here, there));
            world.network.cut.insert((there, *here));
        }
    }
}

#[test]
fn the_only_voter_can_be_forgotten() {
    let mut world = formed(1, 2);
    let leader = world.leader().unwrap();
    let node = world.id(leader);
    let asked = world.propose(1 - leader, ClusterEntry::NodeLeave { node });
    world.run(8 * SECOND);
    assert!(world.answers[&asked].is_ok(), "{:?}", world.answers[&asked]);
    assert_eq!(known(&world, 1 - leader), 1);
}

#[test]
fn forgotten_leader_hands_over_to_a_live_node() {
    for seed in 1..=5 {
        for dies in 0..2 {
            let mut world = formed(seed, 3);
            let leader = world.leader().unwrap();
            let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
            world.kill(others[dies]);
            world.run(3 * SECOND);
            let node = world.id(leader);
            let asked = world.propose(others[1 - dies], ClusterEntry::NodeLeave { node });
            world.run(8 * SECOND);
            let answer = world.answers.get(&asked);
            assert!(matches!(answer, Some(Ok(_))), "seed {seed}, {dies}: {answer:?}");
        }
    }
}

#[test]
fn deposed_leader_does_not_repropose_after_reelection() {
    let mut world = formed(2, 5);
    let leader = world.leader().unwrap();
    let asks = (leader + 1) % 5;
    let stays = (leader + 2) % 5;
    part(&mut world, &[leader, asks], 5);
    let node = world.id(stays);
    let asked = world.propose(asks, ClusterEntry::NodeLeave { node });
    world.run(10 * SECOND);
    assert!(
        world.answers[&asked].is_err(),
        "the caller was told that the outcome is unknown"
    );
    world.network.cut.clear();
    world.run(10 * SECOND);
    // Pause each new leader in turn until the original one is re-elected.
    for _ in 0..60 {
        let now = world.leader().unwrap_or(asks);
        if now == leader {
            break;
        }
        world.pause(now, 2 * SECOND);
        world.run(4 * SECOND);
    }
    assert_eq!(world.leader(), Some(leader));
    world.run(10 * SECOND);
    assert_eq!((known(&world, asks), known(&world, stays)), (5, 5));
}

#[test]
fn forgotten_node_serves_lost_slots_only_until_lease_expiry() {
    for seed in 1..=5 {
        let mut world = formed(seed, 7);
        let votes =
            |world: &World, node: usize| world.engine(0).unwrap().state().nodes[&world.id(node)].voter;
        let loses = (0..7).find(|node| !votes(&world, *node)).unwrap();
        let gains = (0..7)
            .find(|node| *node != loses && Some(*node) != world.leader())
            .unwrap();
        let (node, to) = (world.id(loses), world.id(gains));
        let slots = SlotSet::all;
        world.propose(loses, ClusterEntry::AssignSlots { node, slots: slots() });
        world
            .until(10 * SECOND, "they are served", |world| world.serves(loses, 5))
            .unwrap();
        world.run(SECOND);
        part(&mut world, &[loses], 7);
        let moved = ClusterEntry::MoveSlots {
            to,
            slots: slots(),
            fences: Vec::new(),
        };
        let moved = world.propose(gains, moved);
        world
            .until(SECOND, "they have moved", |world| {
                world.answers.contains_key(&moved)
            })
            .unwrap();
        world.propose(gains, ClusterEntry::NodeLeave { node });
        for _ in 0..800 {
            world.run(1_000);
            assert!(!(world.serves(loses, 5) && world.serves(gains, 5)), "seed {seed}");
        }
        world
            .until(10 * SECOND, "the new owner serves the slots", |world| {
                world.serves(gains, 5)
            })
            .unwrap();
    }
}

#[test]
fn join_target_does_not_join_another_cluster() {
    for seed in 1..=20 {
        let mut world = World::new(seed);
        for _ in 0..3 {
            world.add();
            world.run(SECOND / 3);
        }
        world.run(SECOND);
        world.meet(2, 1);
        while world.engine(1).unwrap().status().pending == 0 {
            world.step();
        }
        world.meet(1, 0);
        world.run(30 * SECOND);
        let cluster = |node: usize| world.engine(node).unwrap().cluster_id();
        assert!((0..3).all(|node| cluster(node) == cluster(0)), "seed {seed}");
        assert_eq!(known(&world, 2), 3, "seed {seed}");
    }
}

/// Returns `true` if a joining node has received the cluster's challenge value. The node must echo this value to be
/// admitted.
fn has_answer(world: &World, node: usize) -> bool {
    let engine = world.engine(node).expect("it runs");
    engine.is_joining() && !engine.explain(0).contains("challenge: 0,")
}

/// Builds a three-node cluster. A fourth node then sends a join request to node 0. Node 0 is killed as soon as the new
/// node has received the first reply.
fn join_via_dead_node(seed: u64) -> World {
    let mut world = formed(seed, 3);
    let new = world.add();
    world.run(SECOND / 2);
    world.meet(new, 0);
    while !has_answer(&world, new) {
        world.step();
    }
    world.kill(0);
    world
}

#[test]
fn join_retries_another_node_when_its_contact_dies() {
    for seed in 1..=10 {
        for comes_back_elsewhere in [false, true] {
            for restarts in [false, true] {
                let mut world = join_via_dead_node(seed);
                if comes_back_elsewhere {
                    world.machines[0].moves = 1;
                    world.start(0);
                }
                if restarts {
                    world.run(SECOND);
                    world.kill(3);
                    world.run(SECOND);
                    world.start(3);
                }
                world
                    .until(20 * SECOND, "it is a member", |world| known(world, 3) == 4)
                    .unwrap_or_else(|what| panic!("seed {seed}, {comes_back_elsewhere}, {restarts}: {what}"));
            }
        }
    }
}

#[test]
fn joining_node_follows_its_contact_to_another_cluster() {
    let mut world = formed(1, 3);
    let (asked, asks) = (world.add(), world.add());
    world.run(SECOND / 2);
    world.meet(asks, asked);
    let (asked, asks) = loop {
        world.step();
        match (has_answer(&world, asks), has_answer(&world, asked)) {
            (true, _) => break (asked, asks),
            (_, true) => break (asks, asked),
            (false, false) => {}
        }
    };
    // Drop the joining node's messages so that it is not admitted.
    world.network.cut.insert((asks, asked));
    world.meet(asked, 0);
    world
        .until(20 * SECOND, "the one that was asked joins", |world| {
            known(world, asked) >= 4
        })
        .unwrap();
    world.network.cut.clear();
    world
        .until(20 * SECOND, "the other one is not left waiting", |world| {
            known(world, asks) == 5
        })
        .unwrap();
}

/// Builds a three-node cluster in which node 0 owns all slots and node 1 is its in-sync replica.
fn with_a_replica(seed: u64) -> World {
    replicated(formed(seed, 3))
}

fn replicated(world: World) -> World {
    replicated_by(world, 0, 1)
}

fn replicated_by(mut world: World, serves: usize, follows: usize) -> World {
    let (primary, replica) = (world.id(serves), world.id(follows));
    let slots = SlotSet::all();
    world.propose(serves, ClusterEntry::AssignSlots { node: primary, slots });
    world.propose(
        follows,
        ClusterEntry::SetReplica {
            node: replica,
            primary,
        },
    );
    world
        .until(20 * SECOND, "the replica is in sync", |world| {
            let engine = world.engine(serves).expect("it runs");
            let node_group = engine.state().node_group_of(engine.node_id());
            node_group.is_some_and(|node_group| !node_group.in_sync.is_empty()) && world.serves(serves, 5)
        })
        .expect("the condition is reached");
    world.run(SECOND);
    world
}

fn last_index(world: &World, node: usize) -> u64 {
    world.engine(node).expect("it runs").status().last_index
}

#[test]
fn a_primary_is_replaced_also_if_too_many_proposals_wait_at_that_moment() {
    let mut world = with_a_replica(3);
    // Make sure that the node to be killed is not the leader.
    while world.leader() == Some(0) {
        world.pause(0, SECOND);
        world.run(3 * SECOND);
    }
    let leader = world.leader().unwrap();
    world.kill(0);
    for _ in 0..3000 {
        world.run(500);
        while world.engine(leader).unwrap().status().pending < 4096 {
            world.propose(leader, ClusterEntry::setting("a", "1"));
        }
    }
    world
        .until(10 * SECOND, "the replica serves", |world| world.serves(1, 5))
        .unwrap();
}

#[test]
fn stepping_down_causes_no_downtime() {
    for seed in 1..=10 {
        let mut world = with_a_replica(seed);
        let leader = world.leader().unwrap();
        while world.leader() == Some(leader) {
            world.input(leader, ConsensusInput::StepDown);
            world.run(1_000);
            assert!(world.serves(0, 5), "seed {seed}");
        }
        for _ in 0..2_000 {
            world.run(1_000);
            assert!(world.serves(0, 5), "seed {seed}");
        }
    }
}

#[test]
fn a_replica_that_has_started_again_reaches_a_primary_that_did_not_know_its_own_address() {
    for seed in 1..=5 {
        let mut world = World::new(seed);
        world.seeds = 3;
        let mut world = replicated(formed_in(world, 3));
        world.kill(1);
        // Leadership alternates between the two remaining nodes.
        for _ in 0..10 {
            if let Some(leader) = world.leader().filter(|leader| *leader != 2) {
                world.input(leader, ConsensusInput::StepDown);
            }
            world.run(SECOND);
        }
        assert_eq!(world.leader(), Some(2), "seed {seed}");
        world.start(1);
        world.run(5 * SECOND);
        let replica = world.engine(1).unwrap();
        let epoch = replica.state().node_group_of(replica.node_id()).unwrap().epoch;
        world.input(
            1,
            ConsensusInput::ManualFailover {
                epoch,
                offset: 0,
                is_indexing: false,
            },
        );
        world.run(SECOND);
        assert!(world.failover_requested.contains(&0), "seed {seed}");
    }
}

/// Scenario: a node is both the Raft leader and a primary, and holds a long lease. The node is then isolated, and the
/// other nodes restart with a shorter lease time. They must still wait until the long lease has expired, no matter when
/// they restarted.
#[test]
fn new_leader_with_different_failover_time_waits_for_old_leases() {
    for seed in 1..=4 {
        for restart_at_once in [false, true] {
            let mut world = World::new(seed);
            world.failover_ms = 3000;
            let world = formed_by_witnesses(world, 7);
            let leader = world.leader().unwrap();
            let votes = |node: &usize| world.engine(0).unwrap().state().nodes[&world.id(*node)].voter;
            let replica = (0..7).find(|node| !votes(node)).unwrap();
            let others: Vec<usize> = (0..7).filter(|node| *node != leader && votes(node)).collect();
            let mut world = replicated_by(world, leader, replica);
            for node in others.iter().copied() {
                world.machines[node].failover_ms = 1000;
                if !restart_at_once {
                    world.kill(node);
                    world.start(node);
                    world.run(2 * SECOND);
                }
            }
            assert!(
                world.leader() == Some(leader) && world.serves(leader, 5),
                "seed {seed}"
            );
            part(&mut world, &[leader], 7);
            if restart_at_once {
                others.iter().for_each(|node| world.kill(*node));
                others.iter().for_each(|node| world.start(*node));
            }
            world
                .until(10 * SECOND, "the replica serves", |world| {
                    world.serves(replica, 5)
                })
                .unwrap();
            assert_eq!(world.checks.violation, None, "seed {seed}, {restart_at_once}");
        }
    }
}

#[test]
fn a_leader_that_is_seen_at_two_addresses_keeps_one() {
    for seed in 1..=3 {
        let mut world = World::new(seed);
        world.seeds = 3;
        let mut world = formed_in(world, 5);
        let leader = world.leader().unwrap();
        world.machines[leader].has_two_addresses = true;
        world.run(2 * SECOND);
        let before = last_index(&world, leader);
        world.run(5 * SECOND);
        assert_eq!(last_index(&world, leader), before, "seed {seed}");
    }
}

#[test]
fn nodes_that_have_lost_their_files_leave_each_other_for_the_cluster_with_the_slots() {
    for seed in 1..=5 {
        let mut world = World::new(seed);
        world.seeds = 3;
        let mut world = replicated_by(formed_in(world, 5), 2, 3);
        (0..5).for_each(|node| world.kill(node));
        for node in 0..2 {
            world.machines[node].store = MemoryStore::default();
            world.start(node);
        }
        world
            .until(10 * SECOND, "they find each other", |world| {
                (0..2).all(|node| known(world, node) == 2)
            })
            .unwrap();
        (2..5).for_each(|node| world.start(node));
        // Expect seven members on five machines, because two nodes are listed under both their old and new IDs.
        world
            .until(20 * SECOND, "one cluster", |world| {
                (0..5).all(|node| known(world, node) == 7)
            })
            .unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

#[test]
fn primary_suspected_only_by_a_previous_leader_stays() {
    let mut decided = 0;
    for seed in 1..=6 {
        let mut world = replicated(formed_by_witnesses(World::new(seed), 5));
        while let Some(leader) = world.leader().filter(|leader| *leader < 2) {
            world.input(leader, ConsensusInput::StepDown);
            world.run(SECOND);
        }
        let leader = world.leader().unwrap();
        // Drop the primary's outbound messages, so that the leader decides on a failover. Then drop the leader's
        // messages too, so that this decision is never replicated.
        world.network.cut.extend((1..5).map(|other| (0, other)));
        world.run(430_000);
        world.network.cut.extend((0..5).map(|other| (leader, other)));
        let proposes = |world: &World| world.engine(leader).unwrap().status().pending > 0;
        decided += u32::from(world.until(SECOND / 4, "it decides", proposes).is_ok());
        world
            .until(5 * SECOND, "another one leads", |world| {
                world.leader() != Some(leader)
            })
            .unwrap();
        world.network.cut.clear();
        world.run(5 * SECOND);
        assert!(world.serves(0, 5), "seed {seed}");
    }
    assert!(decided > 0);
}

#[test]
fn repeated_proposal_from_a_node_with_full_disk_is_one_entry() {
    let mut world = formed(1, 3);
    let leader = world.leader().unwrap();
    let asks = (leader + 1) % 3;
    world.fill_disk(asks);
    let before = last_index(&world, leader);
    world.propose(asks, ClusterEntry::setting("a", "1"));
    world.run(4 * SECOND);
    assert_eq!(last_index(&world, leader), before + 1);
}

/// `redis-cli --cluster reshard` refuses a target that its first node does not list, or lists as failed.
#[test]
fn meet_returns_when_every_member_knows_the_new_node_as_alive() {
    for seed in 1..=10 {
        let mut world = formed(seed, 4);
        world.network.delay = (1_000, 30_000);
        world.disk_us = (1_000, 60_000);
        let new = world.add();
        world.run(SECOND / 2);
        let before = world.meetings;
        match seed % 2 {
            0 => world.meet(new, 1),
            _ => world.meet(1, new),
        }
        let deadline = world.now + 3 * SECOND;
        while world.meetings == before {
            world.step();
            assert!(world.now < deadline, "seed {seed}");
            assert!(
                world.machines.iter().all(|machine| machine.down.is_empty()),
                "seed {seed}"
            );
        }
        assert!((0..5).all(|node| known(&world, node) == 5), "seed {seed}");
    }
}

#[test]
fn a_new_leader_forgets_that_a_node_was_dead_in_an_earlier_term() {
    for seed in 1..=10 {
        let mut world = formed(seed, 3);
        let leader = world.leader().unwrap();
        let (dead, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
        world.kill(dead);
        world
            .until(30 * SECOND, "the node is missed", |world| {
                !world.machines[survivor].down.is_empty()
            })
            .unwrap();
        world.kill(leader);
        world.run(5 * SECOND);
        world.start(dead);
        world.start(leader);
        world.run(10 * SECOND);
        assert!(
            world.machines.iter().all(|machine| machine.down.is_empty()),
            "seed {seed}"
        );
    }
}

#[test]
fn the_feature_level_rises_with_the_last_member_and_then_excludes_older_nodes() {
    let mut world = World::new(1);
    world.feature_level = 1;
    let mut world = formed_in(world, 3);
    let restart = |world: &mut World, node: usize, level| {
        world.kill(node);
        world.machines[node].feature_level = level;
        world.start(node);
        world.run(3 * SECOND);
    };
    let level = |world: &World| world.engine(0).unwrap().state().feature_level;
    restart(&mut world, 0, 2);
    restart(&mut world, 1, 2);
    world.kill(2);
    world.run(3 * SECOND);
    assert_eq!(
        level(&world),
        1,
        "a member that is down may return with its old version"
    );
    let old_files = world.machines[2].store.load().unwrap();
    restart(&mut world, 2, 2);
    assert_eq!(level(&world), 2);

    let too_old = Some(HaltReason::FeatureLevel { cluster: 2, own: 1 });
    restart(&mut world, 2, 1);
    assert_eq!(world.engine(2).unwrap().status().halted, too_old);
    world.kill(2);
    world.machines[2].store.replace(old_files);
    restart(&mut world, 2, 1);
    assert_eq!(world.engine(2).unwrap().status().halted, too_old);

    let newcomer = world.add();
    world.meet(newcomer, 0);
    world.run(3 * SECOND);
    assert_eq!(known(&world, 0), 3);
    let refusal = world.refusals.last().unwrap();
    assert!(
        refusal.contains("joining node supports only level 1"),
        "{refusal}"
    );
}

#[test]
fn the_log_and_the_state_stay_within_their_budgets() {
    const MIB: usize = 1 << 20;
    let mut world = formed(1, 3);
    world.set_limits(ConsensusLimits {
        memory_bytes: 64 << 20,
        ..world.limits
    });
    let load = |world: &mut World, name: u8, bytes: usize| {
        let (library, code) = (vec![name].into(), Some(vec![name; bytes].into()));
        let token = world.propose(1, ClusterEntry::Function { library, code });
        world.run(SECOND / 10);
        world.answers.remove(&token).unwrap()
    };
    for _ in 0..40 {
        load(&mut world, 0, MIB / 2).unwrap();
        for node in 0..3 {
            // The log may have 2 MiB. The state and its snapshot each hold the library.
            assert!(world.engine(node).unwrap().memory_bytes() < 3 * MIB + 10_000);
        }
    }
    assert_eq!(
        load(&mut world, 1, 8 * MIB),
        Err(Rejected::MemoryBudget(8 * MIB).into())
    );
}

#[test]
fn a_node_that_restarts_alone_has_the_last_change_of_a_user() {
    let mut world = formed(1, 3);
    let change = ClusterEntry::Acl {
        user: "default".into(),
        rules: Some("on #0123".into()),
    };
    world.propose(0, change);
    world.run(SECOND / 4);
    (0..3).for_each(|node| world.kill(node));
    for node in 0..3 {
        world.start(node);
        world.run(SECOND);
        assert_eq!(world.engine(node).unwrap().state().acl.len(), 1);
        world.kill(node);
    }
}

#[test]
fn the_traffic_returns_to_normal_after_a_broken_link() {
    let mut world = formed(1, 7);
    let count_messages = |world: &mut World| {
        world.run(3 * SECOND);
        let start = world.traffic.messages;
        world.run(2 * SECOND);
        world.traffic.messages - start
    };
    let normal = count_messages(&mut world);
    let leader = world.leader().unwrap();
    for node in (0..7).filter(|node| *node != leader) {
        for link in [(leader, node), (node, leader)] {
            world.network.cut.insert(link);
            world.run(SECOND);
            world.network.cut.clear();
            let messages = count_messages(&mut world);
            assert!(
                messages * 10 < normal * 11,
                "{messages} instead of {normal} after {link:?}"
            );
        }
    }
}

#[test]
fn a_primary_reaches_a_replica_that_has_restarted_at_another_address() {
    for seed in 1..=5 {
        let mut world = replicated(formed(seed, 3));
        world.kill(1);
        world.run(2 * SECOND);
        world.input(0, ConsensusInput::StepDown);
        world.run(2 * SECOND);
        assert_eq!(world.leader(), Some(2), "seed {seed}");
        world.machines[1].moves += 1;
        world.start(1);
        world.run(5 * SECOND);
        world.input(0, ConsensusInput::Offer { to: world.id(1) });
        world.run(SECOND);
        assert!(world.failover_requested.contains(&1), "seed {seed}");
    }
}
