//! Tests six-node clusters whose primaries fail under write load. The faults are partitions, frozen processes, slow
//! links, changed addresses, skewed clocks and full disks.
//!
//! These tests do not depend on timing. They check that only the right node acknowledges a write, and that no
//! acknowledged write is lost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_tests::cluster::moved;
use holdfast_tests::cluster::odd::{CLOCKS, clocks_jump, log_on_a_full_disk};
use holdfast_tests::cluster::partitions::{Cut, cut_off, freeze_primary, slow_links};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::server::Role;
use holdfast_tests::wait::wait_until;

use crate::run_exclusively;

/// Returns a setup with long timeouts, because a node can stall on a busy machine and would otherwise be declared dead.
fn setup() -> Setup {
    Setup::new(Role::Subject)
        .directive("cluster-failover-time", "3000")
        .directive("replica-lag-max", "3000")
}

/// Checks that a scenario has verified enough writes to mean something.
fn ensure_enough(acknowledged: usize) -> Result<()> {
    ensure!(acknowledged > 60, "only {acknowledged} writes");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_primary_that_is_cut_off_acknowledges_nothing_once_another_serves() -> Result<()> {
    let _one = run_exclusively();
    ensure_enough(cut_off(setup(), Cut::Both)?)
}

/// Cuts only the link between a primary and the Raft leader, for longer than the failover time. The primary must keep
/// its role.
#[test]
#[ignore = "needs root"]
fn one_broken_link_replaces_no_primary() -> Result<()> {
    const LINK_DOWN_TIME: Duration = Duration::from_secs(6);
    let _one = run_exclusively();
    let cluster = Cluster::start(setup().on_hosts())?;
    let leader = cluster.leader().context("a leader")?;
    let primaries = cluster.primaries();
    let other = primaries.iter().find(|node| **node != leader);
    let writers = cluster.start_writers();
    writers.iter().try_for_each(|writer| writer.wait_for(20))?;
    cluster.network()?.cut(leader, *other.context("another primary")?);
    let begin = Instant::now();
    while begin.elapsed() < LINK_DOWN_TIME {
        writers.iter().try_for_each(|writer| writer.wait_for(20))?;
        let now = cluster.primaries();
        ensure!(
            now == primaries,
            "{primaries:?} became {now:?}: {}",
            cluster.logs()
        );
    }
    cluster.network()?.heal_all();
    cluster.wait_until_healthy()?;
    ensure_enough(cluster.verify(writers)?)
}

#[test]
#[ignore = "needs root"]
fn primary_with_one_way_partition_is_replaced() -> Result<()> {
    let _one = run_exclusively();
    ensure_enough(cut_off(setup(), Cut::Deaf)?)?;
    ensure_enough(cut_off(setup(), Cut::Mute)?)
}

#[test]
#[ignore = "needs redis-cli"]
fn resumed_primary_rejects_queued_writes() -> Result<()> {
    let _one = run_exclusively();
    ensure_enough(freeze_primary(setup())?)
}

#[test]
#[ignore = "needs root"]
fn slow_links_cause_no_failover() -> Result<()> {
    let _one = run_exclusively();
    let patient = Setup::new(Role::Subject).directive("cluster-failover-time", "20000");
    ensure_enough(slow_links(patient, Duration::from_millis(20))?)
}

#[test]
#[ignore = "needs root"]
fn the_failover_time_grows_until_a_round_trip_of_250_ms_works() -> Result<()> {
    let _one = run_exclusively();
    let mut setup = Setup::new(Role::Subject).on_hosts();
    setup.replicas = 0;
    let cluster = Cluster::start(setup)?;
    let network = cluster.network()?;
    (0..cluster.count()).for_each(|node| network.slow(node, Duration::from_millis(125)));
    for node in 0..cluster.count() {
        wait_until("the node has adapted and serves", || {
            let failover_ms: u64 = cluster.cluster_info(node, "cluster_failover_time_ms")?.parse()?;
            Ok(failover_ms >= 2000 && cluster.cluster_info(node, "cluster_state")? == "ok")
        })
        .with_context(|| cluster.logs())?;
    }
    // Continue for longer than any lease that was granted before the network became slow.
    let mut client = cluster.connect(0)?;
    client.set_timeout(holdfast_tests::wait::WAIT_TIMEOUT);
    let begin = Instant::now();
    wait_until("a write succeeds after three seconds", || {
        let reply = client.call(&["SET", "b", "1"])?;
        Ok(begin.elapsed() > Duration::from_secs(3) && !reply.is_error())
    })
}

#[test]
#[ignore = "needs faketime"]
fn wall_clock_jumps_cause_no_failover() -> Result<()> {
    let _one = run_exclusively();
    let patient = Setup::new(Role::Subject).directive("cluster-failover-time", "20000");
    ensure_enough(clocks_jump(patient)?)
}

/// Checks that failover works when the nodes' wall clocks differ. Failure detection and leases must not depend on
/// wall-clock time.
#[test]
#[ignore = "needs faketime"]
fn primaries_are_replaced_as_well_where_wall_clocks_differ() -> Result<()> {
    let _one = run_exclusively();
    ensure_enough(freeze_primary(setup().clocks(&CLOCKS))?)
}

#[test]
#[ignore = "needs unshare"]
fn node_with_full_log_disk_reports_it_fails_over_and_recovers() -> Result<()> {
    let _one = run_exclusively();
    ensure_enough(log_on_a_full_disk(setup())?)
}

#[test]
#[ignore = "needs redis-cli"]
fn nodes_that_return_with_each_others_addresses_keep_their_data() -> Result<()> {
    let _one = run_exclusively();
    let report = moved::campaign(setup(), 1..=3)?;
    ensure!(report.keys > 100 && report.lost.is_empty(), "{report:?}");
    Ok(())
}
