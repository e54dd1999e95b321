//! Tests that a cluster keeps its stated shape and carries out drains, under writes and with a password.

mod support;

use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::Server;
use holdfast_tests::wait::{wait_until, wait_within};
use nix::sys::signal::Signal;
use serde_json::Value;

use support::*;

fn assert_even(status: &Value) {
    let mut sizes: Vec<_> = list(&status["shards"])
        .iter()
        .filter_map(|shard| shard["data_bytes"].as_u64())
        .collect();
    sizes.sort_unstable();
    assert!(sizes.iter().all(|size| size * 100 < sizes[0] * 110), "{sizes:?}");
}

fn terminate_together(cluster: &mut Cluster, nodes: std::ops::Range<usize>) -> Result<()> {
    let servers: Vec<_> = nodes.filter_map(|node| cluster.take_server(node).ok()).collect();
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
    let mut cluster = start(
        shards,
        &[
            ("cluster-shards", "auto"),
            ("cluster-drain-on-sigterm", "yes"),
            ("appendonly", "yes"),
        ],
    )?;
    let writes = write(&cluster)?;
    let check = |cluster: &Cluster, shards| {
        assert_even(&wait_for_shape(cluster, shards, 2 * shards)?);
        wait_for_status(cluster, "no zone is a risk", |status| {
            status["serving"] == true && list(&status["risks"]).is_empty()
        })
    };
    launch(&mut cluster, few..many)?;
    check(&cluster, 2 * shards)?;

    // Neither the restart of one node nor that of all nodes is a scale-down.
    for nodes in [few..few + 1, 0..many] {
        terminate_together(&mut cluster, nodes.clone())?;
        launch(&mut cluster, nodes)?;
        check(&cluster, 2 * shards)?;
        assert!(!steps(&cluster).contains("Remove"), "{}", steps(&cluster));
    }

    terminate_together(&mut cluster, few..many)?;
    check(&cluster, shards)?;
    launch(&mut cluster, [few])?;
    wait_for_shape(&cluster, shards, few + 1)?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn a_scale_down_after_the_loss_of_a_node_keeps_serving() -> Result<()> {
    let mut cluster = start(
        2,
        &[("cluster-shards", "auto"), ("cluster-drain-on-sigterm", "yes")],
    )?;
    let writes = write(&cluster)?;
    launch(&mut cluster, 4..6)?;
    wait_for_shape(&cluster, 3, 6)?;
    expect(&cluster, "CLUSTER INFO", "cluster_raft_voters:5")?;
    cluster.kill(3);
    json(&cluster, &format!("CLUSTER DRAIN {}", cluster.id(3)))?;
    wait_for_shape(&cluster, 2, 5)?;

    terminate_together(&mut cluster, 4..6)?;
    let status = json(&cluster, "CLUSTER STATUS")?;
    assert_eq!(list(&status["shards"]).len(), 1, "{status}");
    launch(&mut cluster, [4])?;
    wait_for_shape(&cluster, 2, 4)?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn nodes_that_stop_together_do_not_count_on_each_other_to_stay() -> Result<()> {
    let rounds: usize = std::env::var("SHAPE_ROUNDS").map_or(Ok(2), |text| text.parse())?;
    let mut cluster = start(2, &[("cluster-drain-on-sigterm", "yes"), ("appendonly", "yes")])?;
    let writes = write(&cluster)?;
    json(&cluster, "CLUSTER SHAPE SHARDS auto MIN-SHARDS 2")?;
    launch(&mut cluster, 4..8)?;
    for _ in 0..rounds {
        wait_for_shape(&cluster, 4, 8)?;
        let servers = (2..8).map(|node| cluster.take_server(node));
        let mut servers: Vec<_> = servers.collect::<Result<_>>()?;
        for server in &servers {
            server.signal(Signal::SIGTERM)?;
        }
        for server in &mut servers {
            wait_until("the node exits", || Ok(!server.is_running()?))?;
            let log = server.log();
            let stop = log.rsplit("Received SIGTERM").next().unwrap_or_default();
            assert!(stop.contains("the nodes that keep running are too few"), "{stop}");
        }
        launch(&mut cluster, 2..8)?;
    }
    wait_for_shape(&cluster, 4, 8)?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_without_volumes_loses_nothing() -> Result<()> {
    let mut cluster = start(1, &[("cluster-shards", "1")])?;
    launch(&mut cluster, [2])?;
    wait_for_shape(&cluster, 1, 3)?;
    expect(&cluster, "CLUSTER INFO", "cluster_raft_voters:3")?;
    let writes = write(&cluster)?;
    for node in 0..3 {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data_dir(node))?;
        std::fs::create_dir(cluster.data_dir(node))?;
        launch(&mut cluster, [node])?;
        wait_until("the node is ready", || {
            let info = text(&cluster[node], "CLUSTER INFO")?;
            Ok(info.contains("cluster_state:ok") && info.contains("cluster_catching_up:0"))
        })
        .with_context(|| cluster.logs())?;
    }
    wait_for_shape(&cluster, 1, 3)?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn a_spare_replaces_a_dead_leader_unless_paused() -> Result<()> {
    let mut cluster = start(2, &[("cluster-shards", "2"), ("appendonly", "yes")])?;
    let writes = write(&cluster)?;
    expect(&cluster, "CLUSTER INFO", "cluster_raft_voters:3")?;
    json(&cluster, "CLUSTER SHAPE PAUSE")?;
    expect(&cluster, "CONFIG SET cluster-heal-delay 1000", "OK")?;
    let dead = node_of(
        &cluster,
        &wait_for_status(&cluster, "a node leads", |status| status["leader"].is_string())?["leader"],
    )?;
    cluster.kill(dead);
    expect(&cluster, "CLUSTER STATUS", "too few copies")?;
    expect(&cluster, "CLUSTER STATUS", "no in-sync copy elsewhere")?;
    launch(&mut cluster, [4])?;
    wait_for_status(&cluster, "the repair is planned", |status| {
        status["state"] == "paused" && status["steps"][0]["kind"] == "replicate"
    })?;
    wait_until("the spare is not ready", || {
        Ok(text(&cluster[4], "CLUSTER INFO")?.contains("cluster_catching_up:1"))
    })?;
    expect(&cluster, "CLUSTER INFO", "cluster_shape_missing_replicas:1")?;

    json(&cluster, "CLUSTER SHAPE RESUME")?;
    wait_for_shape(&cluster, 2, 4)?;

    // The node returns, and learns of its removal while it still loads its files.
    cluster.set_at_next_start(dead, "key-load-delay", "1000");
    launch(&mut cluster, [dead])?;
    wait_for_shape(&cluster, 2, 5)?;
    wait_for_status(&cluster, "the node is an empty spare", |status| {
        list(&status["nodes"])
            .iter()
            .any(|node| node["role"] == "spare" && node["keys"] == 0)
    })?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn without_a_shape_only_requests_change_the_cluster() -> Result<()> {
    let mut cluster = start(2, &[("cluster-heal-delay", "1000")])?;
    let writes = write(&cluster)?;
    let status = wait_for_shape(&cluster, 2, 4)?;
    let members = |shard: &Value| {
        Ok([
            node_of(&cluster, &shard["primary"])?,
            node_of(&cluster, &shard["replicas"][0])?,
        ])
    };
    let mut shards: Vec<_> = list(&status["shards"])
        .iter()
        .map(members)
        .collect::<Result<_>>()?;
    shards.sort_by_key(|nodes| !nodes.contains(&0));
    let [primary, replica] = shards[1];
    let drain = |cluster: &Cluster, [one, other]: [usize; 2]| {
        format!("CLUSTER DRAIN {} {}", cluster.id(one), cluster.id(other))
    };
    expect(
        &cluster,
        &drain(&cluster, [primary; 2]),
        "ERR Cannot drain: too few copies",
    )?;
    expect(&cluster, "CONFIG SET maxmemory 2mb", "OK")?;
    expect(
        &cluster,
        &(drain(&cluster, shards[1]) + " DRYRUN"),
        "ERR Cannot drain: too little memory",
    )?;
    expect(&cluster, "CONFIG SET maxmemory 0", "OK")?;
    expect(
        &cluster,
        &(drain(&cluster, shards[1]) + " DRYRUN"),
        "Move 8192 slots",
    )?;

    launch(&mut cluster, [4, 5])?;
    assert_eq!(wait_for_shape(&cluster, 2, 6)?["state"], "off");
    assert_eq!(steps(&cluster), "");
    expect(&cluster, &format!("CLUSTER FORGET {}", cluster.id(5)), "OK")?;
    json(
        &cluster,
        &format!("CLUSTER REPLACE {} {}", cluster.id(primary), cluster.id(4)),
    )?;
    wait_for_shape(&cluster, 2, 4)?;
    wait_until("the node has left", || {
        Ok(text(&cluster[primary], "CLUSTER INFO")?.contains("cluster_known_nodes:1\r"))
    })?;
    terminate_together(&mut cluster, primary..primary + 1)?;
    launch(&mut cluster, [primary])?;

    // The removed nodes have seeds, but stay out during the rest of the test.
    json(&cluster, &drain(&cluster, [replica, 4]))?;
    wait_for_shape(&cluster, 1, 2)?;
    for node in [replica, 4] {
        wait_until("the node has left", || {
            Ok(text(&cluster[node], "CLUSTER INFO")?.contains("cluster_known_nodes:1\r"))
        })?;
        cluster[0].meet(&cluster[node])?;
    }
    cluster[4].ok(&format!("CLUSTER REPLICATE {}", cluster.id(replica)))?;
    expect(&cluster, "CLUSTER REBALANCE", "move-slots")?;
    assert_even(&wait_for_shape(&cluster, 2, 4)?);
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn the_last_node_of_a_shard_is_drained_and_a_removed_primary_claims_no_slots() -> Result<()> {
    let mut cluster = start(3, &[("cluster-drain-on-sigterm", "yes"), ("appendonly", "yes")])?;
    let writes = write(&cluster)?;
    json(&cluster, "CLUSTER SHAPE SHARDS auto MIN-SHARDS 2")?;
    expect(&cluster, "CLUSTER INFO", "cluster_raft_voters:5")?;
    let shard = &wait_for_shape(&cluster, 3, 6)?["shards"][2];
    let (dead, last) = (
        node_of(&cluster, &shard["primary"])?,
        node_of(&cluster, &shard["replicas"][0])?,
    );
    cluster.kill(dead);
    terminate_together(&mut cluster, last..last + 1)?;
    wait_for_shape(&cluster, 2, 4)?;

    launch(&mut cluster, [dead])?;
    wait_until("the node has left", || {
        Ok(text(&cluster[dead], "CLUSTER INFO")?.contains("cluster_known_nodes:1\r"))
    })?;
    terminate_together(&mut cluster, dead..dead + 1)?;
    launch(&mut cluster, [dead])?;
    wait_for_shape(&cluster, 2, 5)?;
    let copy = cluster.server(dead)?.dir().join("dump.rdb.lost-writes");
    wait_until("the outdated keys are saved", || Ok(copy.exists()))?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn a_node_that_imports_a_slot_is_removed_only_if_it_is_dead() -> Result<()> {
    let mut cluster = start(1, &[])?;
    launch(&mut cluster, 2..4)?;
    let source = node_of(&cluster, &wait_for_shape(&cluster, 1, 4)?["shards"][0]["primary"])?;
    let (from, to, slot) = (cluster.id(source), cluster.id(3), 7);
    cluster[3].ok(&format!("CLUSTER SETSLOT {slot} IMPORTING {from}"))?;
    let forget = format!("CLUSTER FORGET {to}");
    let reply = text(&cluster[source], &forget)?;
    assert!(reply.contains(&format!("imports slot {slot}")), "{reply}");
    expect(
        &cluster,
        &format!("CLUSTER DRAIN {to}"),
        &format!("slot {slot} is importing or migrating"),
    )?;

    // An importer without keys may become a replica.
    cluster[2].ok(&format!("CLUSTER SETSLOT {} IMPORTING {from}", slot + 1))?;
    cluster[2].ok(&format!("CLUSTER REPLICATE {from}"))?;
    cluster[2].ok("CLUSTER REPLICATE NO ONE")?;

    cluster.kill(3);
    expect(&cluster, &forget, "OK")?;
    wait_for_shape(&cluster, 1, 3).map(drop)
}

#[test]
#[ignore = "slow"]
fn the_status_says_why_a_replica_cannot_sync() -> Result<()> {
    let cluster = start(1, &[("cluster-shards", "1")])?;
    let replica = node_of(
        &cluster,
        &wait_for_shape(&cluster, 1, 2)?["shards"][0]["replicas"][0],
    )?;
    let mut client = cluster[replica].connect()?;
    client.command("CONFIG SET masterauth wrong")?;
    client.command("CLIENT KILL TYPE master")?;
    let status = wait_for_status(&cluster, "the sync fails", |status| {
        status["blocked"].to_string().contains("cannot sync")
    })?;
    assert_eq!(status["state"], "blocked");
    client.call(&["CONFIG", "SET", "masterauth", PASSWORD])?;
    wait_for_shape(&cluster, 1, 2).map(drop)
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_drained_while_down_rejoins_at_its_next_start() -> Result<()> {
    let mut cluster = start(
        1,
        &[("cluster-shards", "1"), ("cluster-rejoin-on-restart", "yes")],
    )?;
    launch(&mut cluster, 2..4)?;
    wait_for_shape(&cluster, 1, 4)?;
    expect(&cluster, "CLUSTER INFO", "cluster_raft_voters:3")?;
    cluster.kill(3);
    json(&cluster, &format!("CLUSTER DRAIN {}", cluster.id(3)))?;
    wait_for_shape(&cluster, 1, 3)?;
    launch(&mut cluster, [3])?;
    wait_for_shape(&cluster, 1, 4).map(drop)
}

#[test]
#[ignore = "slow"]
fn the_status_names_a_primary_that_runs_but_does_not_serve() -> Result<()> {
    let mut cluster = start(2, &[])?;
    expect(&cluster, "CLUSTER INFO", "cluster_raft_voters:3")?;
    let primary = node_of(&cluster, &wait_for_shape(&cluster, 2, 4)?["shards"][0]["primary"])?;
    for node in (0..4).filter(|node| *node != primary) {
        cluster.kill(node);
    }
    let outage = format!("{}: ", cluster.address(primary));
    expect(&cluster, "CLUSTER STATUS", r#""unserved_slots":16384"#)?;
    expect(&cluster, "CLUSTER STATUS", &outage).map(drop)
}

#[test]
fn a_small_replica_is_a_risk_until_a_larger_spare_takes_its_place() -> Result<()> {
    let mut cluster = start(1, &[("cluster-shards", "1")])?;
    let status = wait_for_shape(&cluster, 1, 2)?;
    let small = status["shards"][0]["replicas"][0].clone();
    cluster[node_of(&cluster, &small)?].ok("CONFIG SET maxmemory 2mb")?;
    cluster.client().run(&["SET", "k", &"v".repeat(3 << 20)])?;
    expect(&cluster, "CLUSTER STATUS", "has too little memory for the shard")?;
    launch(&mut cluster, [2])?;
    wait_for_status(&cluster, "the spare replaces the replica", |status| {
        status["shards"][0]["replicas"] == serde_json::json!([cluster.id(2)])
            && !status["risks"].to_string().contains("memory")
    })
    .map(drop)
}

/// Adds a node that answers LOADING during a full sync, for `delay_us` per key.
fn add_slow_loader(cluster: &mut Cluster, delay_us: &str) -> Result<usize> {
    cluster.add_node(&[("repl-diskless-load", "disabled"), ("key-load-delay", delay_us)])
}

#[test]
#[ignore = "slow"]
fn a_spare_that_loads_slowly_takes_the_place_of_a_small_replica() -> Result<()> {
    let mut cluster = start(1, &[("cluster-shards", "1")])?;
    let writes = write(&cluster)?;
    let small = wait_for_shape(&cluster, 1, 2)?["shards"][0]["replicas"][0].clone();
    cluster[node_of(&cluster, &small)?].ok("CONFIG SET maxmemory 50mb")?;
    let spare = add_slow_loader(&mut cluster, "1500")?;
    wait_for_status(&cluster, "the spare replaces the replica", |status| {
        status["shards"][0]["replicas"] == serde_json::json!([cluster.id(spare)])
    })?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn a_rebalancing_is_accepted_while_a_replica_loads() -> Result<()> {
    let mut cluster = start(1, &[])?;
    let writes = write(&cluster)?;
    let primary = node_of(&cluster, &wait_for_shape(&cluster, 1, 2)?["shards"][0]["primary"])?;
    let replica = add_slow_loader(&mut cluster, "1000000")?;
    wait_for_shape(&cluster, 1, 3)?;
    cluster.replicate(replica, primary)?;
    expect(&cluster, "CLUSTER STATUS", "is loading its data")?;
    json(&cluster, "CLUSTER REBALANCE")?;
    let status = json(&cluster, "CLUSTER STATUS")?;
    let mut nodes = list(&status["nodes"]).iter();
    assert!(
        nodes.any(|node| node["id"] == cluster.id(replica) && node["in_sync"] == false),
        "{status}"
    );
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn a_primary_is_drained_on_sigterm_while_its_only_replica_loads() -> Result<()> {
    let mut cluster = start(3, &[("cluster-drain-on-sigterm", "yes"), ("save", "")])?;
    let writes = write(&cluster)?;
    json(&cluster, "CLUSTER SHAPE SHARDS auto MIN-SHARDS 2")?;
    let shard = &wait_for_shape(&cluster, 3, 6)?["shards"][2];
    let (primary, replica) = (
        node_of(&cluster, &shard["primary"])?,
        node_of(&cluster, &shard["replicas"][0])?,
    );
    cluster.kill(replica);
    cluster.set_at_next_start(replica, "repl-diskless-load", "disabled");
    cluster.set_at_next_start(replica, "key-load-delay", "1000000");
    launch(&mut cluster, [replica])?;
    expect(&cluster, "CLUSTER STATUS", "is loading its data")?;
    terminate_together(&mut cluster, primary..primary + 1)?;
    cluster[replica].ok("CONFIG SET key-load-delay 0")?;
    wait_for_shape(&cluster, 2, 5)?;
    verify(&cluster, writes)
}

#[test]
#[ignore = "slow"]
fn a_drain_on_sigterm_is_given_up_if_its_migration_keeps_failing() -> Result<()> {
    let directives = [
        ("cluster-drain-on-sigterm", "yes"),
        ("cluster-slot-migration-max-rate", "1kb"),
    ];
    let mut cluster = start(2, &directives)?;
    cluster.verify([write(&cluster)?])?;
    json(&cluster, "CLUSTER SHAPE SHARDS auto MIN-SHARDS 1")?;
    let shards = &wait_for_shape(&cluster, 2, 4)?["shards"];
    let (primary, replica) = (
        node_of(&cluster, &shards[1]["primary"])?,
        node_of(&cluster, &shards[1]["replicas"][0])?,
    );
    cluster.kill(replica);
    let mut client = cluster[primary].connect()?;
    let mut server = cluster.take_server(primary)?;
    server.signal(Signal::SIGTERM)?;
    // The drain is given up 90 s after the fifth failure.
    wait_within(Duration::from_secs(400), "the node exits", || {
        let _fails_at_the_exit = client.command("CLUSTER CANCELSLOTMIGRATIONS");
        Ok((!server.is_running()?).then_some(()))
    })?;
    let log = server.log();
    assert!(log.contains("stays a member of the cluster: the step"), "{log}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn only_a_lasting_imbalance_moves_slots() -> Result<()> {
    let cluster = start(2, &[("cluster-shards", "2"), ("cluster-heal-delay", "1000")])?;
    let began = std::time::Instant::now();
    cluster.client().run(&["SET", "queue", &"v".repeat(6 << 20)])?;
    wait_until("rebalancing starts", || {
        Ok(steps(&cluster).contains("Start rebalancing"))
    })?;
    assert!(began.elapsed().as_secs() >= 10, "{:?}", began.elapsed());
    Ok(())
}

#[test]
fn a_short_pause_is_no_outage() -> Result<()> {
    let cluster = start(1, &[("cluster-shards", "1")])?;
    let status = wait_for_status(&cluster, "it serves", |status| status["serving"] == true)?;
    let primary = &cluster[node_of(&cluster, &status["shards"][0]["primary"])?];
    for (ms, is_outage) in [(400, false), (600_000, true)] {
        text(primary, &format!("CLIENT PAUSE {ms} WRITE"))?;
        let status = text(primary, "CLUSTER STATUS")?;
        assert_eq!(status.contains("Writes are paused"), is_outage, "{status}");
    }
    Ok(())
}
