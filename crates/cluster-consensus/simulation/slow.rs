//! Runs clusters on slow networks and overloaded machines, where leases and elections must adapt.

use holdfast_cluster_consensus::engine::ConsensusLimits;
use rand::RngExt;

use super::scenes::{is_whole, two_node_groups};
use super::story::all_served;
use super::world::{Network, World};

const SECOND: u64 = 1_000_000;

/// A condition that is too slow for the configured failover time of one second.
#[derive(Clone, Copy, Debug)]
pub enum Trouble {
    /// Every round trip takes about this many milliseconds.
    RoundTrip(u64),
    /// A fifth of the messages is lost, and another fifth is up to 600 ms late.
    Loss,
    /// Once a second, each node stalls for up to 600 ms.
    Stalls,
}

fn adaptive_cluster(seed: u64) -> Result<World, String> {
    let mut world = two_node_groups(seed)?;
    world
        .machines
        .iter_mut()
        .for_each(|machine| machine.persists = true);
    world.set_limits(ConsensusLimits {
        max_failover_ms: 15_000,
        ..world.limits
    });
    Ok(world)
}

/// Runs for `seconds` under `trouble`. Returns the time during which some slot was not served, in microseconds.
fn suffer(world: &mut World, trouble: Trouble, seconds: u64) -> u64 {
    let mut outage_us = 0;
    for _ in 0..seconds {
        match trouble {
            Trouble::RoundTrip(ms) => world.network.delay = (ms * 490, ms * 510),
            Trouble::Loss => (world.network.loss, world.network.late) = (200, (200, 600_000)),
            Trouble::Stalls => (0..5).for_each(|node| {
                let micros = world.random.random_range(0..600_000);
                world.pause(node, micros);
            }),
        }
        for _ in 0..100 {
            world.run(SECOND / 100);
            outage_us += u64::from(!all_served(world)) * SECOND / 100;
        }
    }
    outage_us
}

/// Kills the primary of slot 0, and restarts it when a replica has taken over within `micros`.
fn fail_over(world: &mut World, micros: u64) -> Result<(), String> {
    world.until(20 * SECOND, "all replicas in sync", |world| {
        all_served(world) && is_whole(world)
    })?;
    let primary = world.server_of(0).ok_or("no primary")?;
    world.kill(primary);
    world.until(micros, "a replica takes over", all_served)?;
    world.start(primary);
    Ok(())
}

/// Checks that the cluster adapts to `trouble` and then serves without a gap, even after a restart of all nodes. When the
/// trouble ends, failovers must become fast again.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn adapt(seed: u64, trouble: Trouble) -> Result<(), String> {
    let mut world = adaptive_cluster(seed)?;
    for phase in ["running", "restarted"] {
        suffer(&mut world, trouble, 15);
        let outage_us = suffer(&mut world, trouble, 15);
        if outage_us > 0 {
            return Err(format!("the {phase} cluster was down for {outage_us} µs"));
        }
        fail_over(&mut world, 10 * SECOND)?;
        (0..5).for_each(|node| world.kill(node));
        (0..5).for_each(|node| world.start(node));
    }
    suffer(&mut world, trouble, 10);
    world.network = Network::default();
    world.run(60 * SECOND);
    fail_over(&mut world, SECOND)?;
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Isolates the leader together with a primary, at a random time while the leases grow or shrink. No slot may have two
/// owners. With `is_buggy`, the leader lengthens its leases without telling the voters.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn partition_while_leases_change(seed: u64, is_buggy: bool) -> Result<(), String> {
    let mut world = adaptive_cluster(seed)?;
    if is_buggy {
        world.seeded_bug = Some(|envelope| {
            (envelope.fence_ms, envelope.echo_fence_ms) = (envelope.fence_ms.min(720), u64::MAX);
            envelope.failover_ms = 0;
        });
    }
    suffer(&mut world, Trouble::RoundTrip(200), 1);
    if seed.is_multiple_of(2) {
        suffer(&mut world, Trouble::RoundTrip(200), 2);
        world.network = Network::default();
        world.until(60 * SECOND, "the leases shrink", |world| {
            let leader = world.leader().and_then(|node| world.engine(node));
            leader.is_some_and(|engine| engine.timing().failover_ms < 2000)
        })?;
    }
    let micros = world.random.random_range(0..SECOND / 2);
    world.run(micros);
    world.network = Network::default();
    let leader = world.leader().ok_or("no leader")?;
    let primary = world.server_of(0).unwrap_or(0);
    world.isolate(&[leader, primary]);
    world.run(5 * SECOND);
    world.checks.violation.clone().map_or(Ok(()), Err)
}

/// Injects an outage every five seconds. Depending on the seed, the leader is killed, or a primary stalls, is isolated or
/// loses its link to the leader. The failover time must not grow.
///
/// # Errors
/// Returns a description of the check that failed.
pub fn repeated_outages(seed: u64) -> Result<(), String> {
    let mut world = adaptive_cluster(seed)?;
    for round in 0..10 {
        let leader = world.leader().ok_or("no leader")?;
        let primary = world.server_of(16383).ok_or("no primary")?;
        let micros = world.random.random_range(SECOND / 5..2 * SECOND);
        match seed % 4 {
            0 => world.kill(leader),
            1 => world.pause(primary, micros),
            2 => world.isolate(&[primary]),
            _ => world.network.cut = [(leader, primary), (primary, leader)].into(),
        }
        world.run(micros);
        world.network.cut.clear();
        if !world.alive(leader) {
            world.start(leader);
        }
        world.run(5 * SECOND - micros);
        let leader = world.leader().and_then(|node| world.engine(node));
        let failover_ms = leader.ok_or("no leader")?.timing().failover_ms;
        if failover_ms > 1000 {
            return Err(format!(
                "the failover time is {failover_ms} ms after round {round}"
            ));
        }
    }
    fail_over(&mut world, SECOND)
}
