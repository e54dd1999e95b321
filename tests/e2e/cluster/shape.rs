//! Tests that a cluster keeps its stated shape and carries out drains, under writes and with a password.

mod fleet;

use anyhow::{Context, Result};
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;
use serde_json::Value;

use fleet::{Fleet, list};

fn assert_even(status: &Value) {
    let mut sizes: Vec<_> = list(&status["shards"])
        .iter()
        .filter_map(|shard| shard["data_bytes"].as_u64())
        .collect();
    sizes.sort_unstable();
    assert!(sizes.iter().all(|size| size * 100 < sizes[0] * 110), "{sizes:?}");
}

fn terminate_together(fleet: &mut Fleet, nodes: std::ops::Range<usize>) -> Result<()> {
    let servers: Vec<_> = fleet.servers[nodes].iter_mut().filter_map(Option::take).collect();
    servers
        .iter()
        .try_for_each(|server| server.signal(Signal::SIGTERM))?;
    servers
        .into_iter()
        .try_for_each(|mut server: Server| wait_until("the node exits", || Ok(!server.is_running()?)))
}

#[test]
#[ignore = "slow"]
fn the_shards_double_and_shrink_again_on_sigterm() -> Result<()> {
    let shards: usize = std::env::var("SHAPE_SHARDS").map_or(Ok(2), |text| text.parse())?;
    let (few, many) = (2 * shards, 4 * shards);
    let mut fleet = Fleet::start(
        shards,
        &[
            ("cluster-shards", "auto"),
            ("cluster-drain-on-sigterm", "yes"),
            ("appendonly", "yes"),
        ],
    )?;
    let writes = fleet.write()?;
    let check = |fleet: &Fleet, shards| {
        assert_even(&fleet.wait_for_shape(shards, 2 * shards)?);
        fleet.wait_for_status("no zone is a risk", |status| list(&status["risks"]).is_empty())
    };
    fleet.launch(few..many)?;
    check(&fleet, 2 * shards)?;

    // Neither the restart of one node nor that of all nodes is a scale-down.
    for nodes in [few..few + 1, 0..many] {
        terminate_together(&mut fleet, nodes.clone())?;
        fleet.launch(nodes)?;
        check(&fleet, 2 * shards)?;
        assert!(!fleet.steps().contains("Remove"), "{}", fleet.steps());
    }

    terminate_together(&mut fleet, few..many)?;
    check(&fleet, shards)?;
    fleet.launch([few])?;
    fleet.wait_for_shape(shards, few + 1)?;
    writes.verify(&fleet)
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_without_volumes_loses_nothing() -> Result<()> {
    let mut fleet = Fleet::start(1, &[("cluster-shards", "1")])?;
    fleet.launch([2])?;
    fleet.wait_for_shape(1, 3)?;
    fleet.expect("CLUSTER INFO", "cluster_raft_voters:3")?;
    let writes = fleet.write()?;
    for node in 0..3 {
        fleet.servers[node] = None;
        fleet.erase(node)?;
        fleet.launch([node])?;
        wait_until("the node is ready", || {
            let info = fleet.text(node, "CLUSTER INFO")?;
            Ok(info.contains("cluster_state:ok") && info.contains("cluster_catching_up:0"))
        })
        .with_context(|| fleet.steps())?;
    }
    fleet.wait_for_shape(1, 3)?;
    writes.verify(&fleet)
}

#[test]
#[ignore = "slow"]
fn a_spare_replaces_a_dead_leader_unless_paused() -> Result<()> {
    let mut fleet = Fleet::start(2, &[("cluster-shards", "2"), ("appendonly", "yes")])?;
    let writes = fleet.write()?;
    fleet.expect("CLUSTER INFO", "cluster_raft_voters:3")?;
    fleet.json("CLUSTER SHAPE PAUSE")?;
    fleet.expect("CONFIG SET cluster-heal-delay 1000", "OK")?;
    let dead = fleet
        .node_of(&fleet.wait_for_status("a node leads", |status| status["leader"].is_string())?["leader"])?;
    fleet.servers[dead] = None;
    fleet.expect("CLUSTER STATUS", "too few copies")?;
    fleet.expect("CLUSTER STATUS", "no in-sync copy elsewhere")?;
    fleet.launch([4])?;
    fleet.wait_for_status("the repair is planned", |status| {
        status["state"] == "paused" && status["steps"][0]["kind"] == "replicate"
    })?;
    wait_until("the spare is not ready", || {
        Ok(fleet.text(4, "CLUSTER INFO")?.contains("cluster_catching_up:1"))
    })?;
    fleet.expect("CLUSTER INFO", "cluster_shape_missing_replicas:1")?;

    fleet.json("CLUSTER SHAPE RESUME")?;
    fleet.wait_for_shape(2, 4)?;

    // The node returns, and learns of its removal while it still loads its files.
    fleet.options = fleet.options.clone().directive("key-load-delay", "1000");
    fleet.launch([dead])?;
    fleet.wait_for_shape(2, 5)?;
    fleet.wait_for_status("the node is an empty spare", |status| {
        list(&status["nodes"])
            .iter()
            .any(|node| node["role"] == "spare" && node["keys"] == 0)
    })?;
    writes.verify(&fleet)
}

#[test]
#[ignore = "slow"]
fn without_a_shape_only_requests_change_the_cluster() -> Result<()> {
    let mut fleet = Fleet::start(2, &[("cluster-heal-delay", "1000")])?;
    let writes = fleet.write()?;
    let status = fleet.wait_for_shape(2, 4)?;
    let members = |shard: &Value| {
        Ok([
            fleet.node_of(&shard["primary"])?,
            fleet.node_of(&shard["replicas"][0])?,
        ])
    };
    let mut shards: Vec<_> = list(&status["shards"])
        .iter()
        .map(members)
        .collect::<Result<_>>()?;
    shards.sort_by_key(|nodes| !nodes.contains(&0));
    let [primary, replica] = shards[1];
    let drain = |fleet: &Fleet, [one, other]: [usize; 2]| {
        format!("CLUSTER DRAIN {} {}", fleet.ids[one], fleet.ids[other])
    };
    fleet.expect(&drain(&fleet, [primary; 2]), "ERR Cannot drain: too few copies")?;
    fleet.expect("CONFIG SET maxmemory 2mb", "OK")?;
    fleet.expect(
        &(drain(&fleet, shards[1]) + " DRYRUN"),
        "ERR Cannot drain: too little memory",
    )?;
    fleet.expect("CONFIG SET maxmemory 0", "OK")?;
    fleet.expect(&(drain(&fleet, shards[1]) + " DRYRUN"), "Move 8192 slots")?;

    fleet.launch([4, 5])?;
    assert_eq!(fleet.wait_for_shape(2, 6)?["state"], "off");
    assert_eq!(fleet.steps(), "");
    fleet.expect(&format!("CLUSTER FORGET {}", fleet.ids[5]), "OK")?;
    fleet.json(&format!(
        "CLUSTER REPLACE {} {}",
        fleet.ids[primary], fleet.ids[4]
    ))?;
    fleet.wait_for_shape(2, 4)?;
    wait_until("the node has left", || {
        Ok(fleet
            .text(primary, "CLUSTER INFO")?
            .contains("cluster_known_nodes:1\r"))
    })?;
    terminate_together(&mut fleet, primary..primary + 1)?;
    fleet.launch([primary])?;

    // The removed nodes have seeds, but stay out during the rest of the test.
    fleet.json(&drain(&fleet, [replica, 4]))?;
    fleet.wait_for_shape(1, 2)?;
    for node in [replica, 4] {
        wait_until("the node has left", || {
            Ok(fleet
                .text(node, "CLUSTER INFO")?
                .contains("cluster_known_nodes:1\r"))
        })?;
        assert_eq!(fleet.meet(0, node)?, "OK");
    }
    assert_eq!(
        fleet.text(4, &format!("CLUSTER REPLICATE {}", fleet.ids[replica]))?,
        "OK"
    );
    fleet.expect("CLUSTER REBALANCE", "move-slots")?;
    assert_even(&fleet.wait_for_shape(2, 4)?);
    writes.verify(&fleet)
}

#[test]
#[ignore = "slow"]
fn the_last_node_of_a_shard_is_drained_and_a_removed_primary_claims_no_slots() -> Result<()> {
    let mut fleet = Fleet::start(3, &[("cluster-drain-on-sigterm", "yes"), ("appendonly", "yes")])?;
    let writes = fleet.write()?;
    fleet.json("CLUSTER SHAPE SHARDS auto MIN-SHARDS 2")?;
    fleet.expect("CLUSTER INFO", "cluster_raft_voters:5")?;
    let shard = &fleet.wait_for_shape(3, 6)?["shards"][2];
    let (dead, last) = (
        fleet.node_of(&shard["primary"])?,
        fleet.node_of(&shard["replicas"][0])?,
    );
    fleet.servers[dead] = None;
    terminate_together(&mut fleet, last..last + 1)?;
    fleet.wait_for_shape(2, 4)?;

    fleet.launch([dead])?;
    wait_until("the node has left", || {
        Ok(fleet
            .text(dead, "CLUSTER INFO")?
            .contains("cluster_known_nodes:1\r"))
    })?;
    terminate_together(&mut fleet, dead..dead + 1)?;
    fleet.launch([dead])?;
    fleet.wait_for_shape(2, 5)?;
    let copy = fleet.server(dead)?.dir().join("dump.rdb.lost-writes");
    wait_until("the outdated keys are saved", || Ok(copy.exists()))?;
    writes.verify(&fleet)
}

#[test]
#[ignore = "slow"]
fn the_status_says_why_a_replica_cannot_sync() -> Result<()> {
    let fleet = Fleet::start(1, &[("cluster-shards", "1")])?;
    let replica = fleet.node_of(&fleet.wait_for_shape(1, 2)?["shards"][0]["replicas"][0])?;
    let mut client = fleet::connect(fleet.server(replica)?.address())?;
    client.command("CONFIG SET masterauth wrong")?;
    client.command("CLIENT KILL TYPE master")?;
    let status = fleet.wait_for_status("the sync fails", |status| {
        status["blocked"].to_string().contains("cannot sync")
    })?;
    assert_eq!(status["state"], "blocked");
    client.call(&["CONFIG", "SET", "masterauth", fleet::PASSWORD])?;
    fleet.wait_for_shape(1, 2).map(drop)
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_drained_while_down_rejoins_at_its_next_start() -> Result<()> {
    let mut fleet = Fleet::start(
        1,
        &[("cluster-shards", "1"), ("cluster-rejoin-on-restart", "yes")],
    )?;
    fleet.launch(2..4)?;
    fleet.wait_for_shape(1, 4)?;
    fleet.expect("CLUSTER INFO", "cluster_raft_voters:3")?;
    fleet.servers[3] = None;
    fleet.json(&format!("CLUSTER DRAIN {}", fleet.ids[3]))?;
    fleet.wait_for_shape(1, 3)?;
    fleet.launch([3])?;
    fleet.wait_for_shape(1, 4).map(drop)
}

#[test]
#[ignore = "slow"]
fn the_status_names_a_primary_that_runs_but_does_not_serve() -> Result<()> {
    let mut fleet = Fleet::start(2, &[])?;
    fleet.expect("CLUSTER INFO", "cluster_raft_voters:3")?;
    let primary = fleet.node_of(&fleet.wait_for_shape(2, 4)?["shards"][0]["primary"])?;
    for node in (0..4).filter(|node| *node != primary) {
        fleet.servers[node] = None;
    }
    fleet
        .expect("CLUSTER STATUS", "already refuses requests")
        .map(drop)
}
