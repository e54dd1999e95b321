//! What a node refuses to its own clients must not stop the rest of the cluster.

use anyhow::Result;
use holdfast_tests::ask::{info, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::wait::wait_until;

use super::{expect, fill, own_port};

const PRIMARY: usize = 0;
const REPLICA: usize = 1;

/// Disconnects both replicas of a primary, and waits until they are back.
fn reconnect_replicas(primary: &mut Client) -> Result<()> {
    expect(primary, &[("CLIENT KILL TYPE replica", ":2")])?;
    wait_until("the replicas are back", || {
        Ok(number(primary, "replication", "connected_slaves")? == 2)
    })
}

/// Sends commands that run on the entry node or on all nodes, through each of `nodes`.
fn expect_service(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let steps = [
        ("SELECT 1", "+OK"),
        ("CLIENT SETNAME worker", "+OK"),
        ("SCRIPT LOAD return(1)", "\""),
        ("SCRIPT FLUSH", "+OK"),
        ("HIMPORT PREPARE fields a", "+OK"),
        ("SUBSCRIBE news", "*3"),
        ("PING", r#"*2 "pong""#),
    ];
    nodes
        .iter()
        .try_for_each(|node| expect(&mut cluster.connect_standalone(*node)?, &steps))
}

#[test]
#[ignore = "slow"]
fn clients_do_not_notice_a_loading_replica() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(1, 2))?;
    fill(&mut cluster.connect_standalone(PRIMARY)?, 10_000)?;
    let slow = cluster.add_node(&[("key-load-delay", "20000"), ("repl-diskless-load", "disabled")])?;
    cluster.meet(slow, PRIMARY)?;
    let replica = &mut own_port(&cluster, slow)?;
    let follow = format!("CLUSTER REPLICATE {}", cluster.id(PRIMARY));
    wait_until("the node follows", || Ok(!replica.command(&follow)?.is_error()))?;
    wait_until("the replica loads", || {
        Ok(info(replica, "persistence", "loading")? == "1")
    })?;
    let status = own_port(&cluster, PRIMARY)?.text(&["CLUSTER", "STATUS"])?;
    assert!(status.contains("is loading its data"), "{status}");
    for (serves_stale_data, refusal) in [("yes", "-LOADING"), ("no", "-MASTERDOWN")] {
        replica.text(&["CONFIG", "SET", "replica-serve-stale-data", serves_stale_data])?;
        expect_service(&cluster, &[PRIMARY, slow])?;
        expect(replica, &[("SCRIPT FLUSH", refusal)])?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn replicas_connect_to_a_primary_at_maxclients() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 2))?;
    let primary = &mut own_port(&cluster, PRIMARY)?;
    expect(primary, &[("CONFIG SET maxclients 1", "+OK")])?;
    reconnect_replicas(primary)?;
    expect(
        &mut cluster.connect_standalone(REPLICA)?,
        &[("GET a", "-ERR max number of clients reached")],
    )
}

#[test]
#[ignore = "slow"]
fn replicas_connect_to_a_primary_that_cannot_save() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 2))?;
    let primary = &mut own_port(&cluster, PRIMARY)?;
    std::fs::create_dir_all(cluster.data_dir(PRIMARY).join("dump.rdb/obstacle"))?;
    primary.text(&["CONFIG", "SET", "save", "3600 1"])?;
    primary.text(&["BGSAVE", "SCHEDULE"])?;
    wait_until("the save has failed", || Ok(primary.command("PING")?.is_error()))?;
    reconnect_replicas(primary)
}

#[test]
#[ignore = "slow"]
fn clients_do_not_notice_a_busy_paused_or_full_replica() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 2).directive("busy-reply-threshold", "100"))?;
    let (replica, script) = (
        &mut own_port(&cluster, REPLICA)?,
        &mut own_port(&cluster, REPLICA)?,
    );
    script.send(&["EVAL", "while true do end", "0"])?;
    wait_until("the replica is busy", || Ok(replica.command("PING")?.is_error()))?;
    expect_service(&cluster, &[PRIMARY, REPLICA])?;
    expect(replica, &[("SCRIPT KILL", "+OK")])?;
    script.receive()?;

    expect(replica, &[("CLIENT PAUSE 600000 ALL", "+OK")])?;
    expect_service(&cluster, &[PRIMARY, REPLICA])?;

    let full = &mut own_port(&cluster, 2)?;
    expect(full, &[("CONFIG SET maxclients 1", "+OK")])?;
    expect_service(&cluster, &[PRIMARY])
}

#[test]
#[ignore = "slow"]
fn clients_do_not_notice_a_busy_or_full_spare() -> Result<()> {
    let setup = Setup {
        spares: 1,
        ..Setup::standalone(1, 1)
    };
    let cluster = Cluster::start(setup.directive("busy-reply-threshold", "100"))?;
    let (spare, script) = (&mut own_port(&cluster, 2)?, &mut own_port(&cluster, 2)?);
    script.send(&["EVAL", "while true do end", "0"])?;
    wait_until("the spare is busy", || Ok(spare.command("PING")?.is_error()))?;
    expect_service(&cluster, &[PRIMARY, 2])?;
    expect(spare, &[("SCRIPT FLUSH", "-BUSY"), ("SCRIPT KILL", "+OK")])?;
    script.receive()?;
    expect(spare, &[("CONFIG SET maxclients 1", "+OK")])?;
    expect_service(&cluster, &[PRIMARY])
}

#[test]
#[ignore = "slow"]
fn a_transaction_changes_the_connection_although_its_entry_node_is_paused() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    // The key `b` is on node 0.
    let client = &mut cluster.connect_standalone(1)?;
    let queued = [("MULTI", "+OK"), ("SELECT 1", "+QUEUED"), ("SET b 1", "+QUEUED")];
    expect(client, &queued)?;
    expect(&mut own_port(&cluster, 1)?, &[("CLIENT PAUSE 600000 ALL", "+OK")])?;
    expect(client, &[("EXEC", "*2 +OK +OK"), ("INCR b", ":2")])
}

#[test]
#[ignore = "slow"]
fn a_command_for_all_nodes_reaches_a_replica_that_was_down_earlier() -> Result<()> {
    // The replica must not count as failed, so that the entry node tries to reach it.
    let setup = Setup::standalone(1, 2)
        .directive("io-threads", "1")
        .directive("cluster-node-timeout", "15000")
        .directive("cluster-failover-time", "5000");
    let mut cluster = Cluster::start(setup)?;
    let client = &mut cluster.connect_standalone(PRIMARY)?;
    let replica = if cluster.leader() == Some(REPLICA) {
        2
    } else {
        REPLICA
    };
    cluster.kill(replica);
    expect(client, &[("CONFIG SET hz 11", "+OK")])?;
    cluster.restart_node(replica)?;
    cluster.wait_until_healthy()?;
    wait_until("the link is back", || {
        let log = cluster.server(PRIMARY)?.log();
        Ok(log.matches("Cannot forward requests").count() == log.matches("can be forwarded").count())
    })?;
    expect(client, &[("CONFIG SET hz 12", "+OK")])?;
    expect(
        &mut own_port(&cluster, replica)?,
        &[("CONFIG GET hz", r#"*2 "hz" "12""#)],
    )
}
