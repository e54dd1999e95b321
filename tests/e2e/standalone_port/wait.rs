//! WAIT and WAITAOF never confirm a write that may be lost, although the connection outlives its primary.

use anyhow::Result;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::wait::wait_until;

use super::{expect, own_port};

const MAY_BE_LOST: &str = "-ERR a primary has failed or restarted";

fn start() -> Result<Cluster> {
    Cluster::start(Setup::standalone(1, 2).directive("cluster-node-timeout", "60000"))
}

/// Connects to `node`, and writes without waiting for the replicas.
fn write_without_replicas(cluster: &Cluster, node: usize) -> Result<Client> {
    let mut client = cluster.connect_standalone(node)?;
    expect(
        &mut client,
        &[("CLIENT REPLICATION-ACKS none", "+OK"), ("SET a 1", "+OK")],
    )?;
    Ok(client)
}

fn promote(cluster: &Cluster, node: usize, command: &str) -> Result<()> {
    wait_until("the node is the primary", || {
        own_port(cluster, node)?.command(command)?;
        Ok(cluster.primaries() == [node])
    })?;
    cluster.wait_until_healthy()
}

#[test]
#[ignore = "slow"]
fn a_failure_is_reported_only_for_writes_that_it_may_have_lost() -> Result<()> {
    let mut cluster = start()?;
    let waiting = &mut cluster.connect_standalone(1)?;
    expect(waiting, &[("SET a 1", "+OK")])?;
    let confirmed = &mut write_without_replicas(&cluster, 1)?;
    expect(confirmed, &[("WAIT 2 0", ":2")])?;
    // One of the two entry nodes is promoted.
    let mut unconfirmed = [
        write_without_replicas(&cluster, 1)?,
        write_without_replicas(&cluster, 2)?,
    ];
    cluster.kill(0);
    expect(waiting, &[("SET b 1", "+OK"), ("WAIT 1 0", ":1")])?;
    expect(confirmed, &[("WAIT 1 0", ":1")])?;
    for client in &mut unconfirmed {
        expect(
            client,
            &[("SET b 1", "+OK"), ("WAIT 1 0", MAY_BE_LOST), ("WAIT 1 0", ":1")],
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_deposed_primary_reports_only_an_unplanned_failover() -> Result<()> {
    let cluster = start()?;
    let mut clients = [
        write_without_replicas(&cluster, 0)?,
        write_without_replicas(&cluster, 2)?,
    ];
    promote(&cluster, 1, "CLUSTER FAILOVER")?;
    for client in &mut clients {
        expect(client, &[("WAIT 2 0", ":2")])?;
    }
    let client = &mut write_without_replicas(&cluster, 1)?;
    promote(&cluster, 2, "CLUSTER FAILOVER FORCE")?;
    expect(client, &[("WAIT 2 0", MAY_BE_LOST), ("WAIT 2 0", ":2")])
}

#[test]
#[ignore = "slow"]
fn a_restart_is_reported_unless_the_write_was_synced() -> Result<()> {
    let setup = Setup::standalone(3, 0)
        .directive("cluster-node-timeout", "60000")
        .directive("appendonly", "yes");
    let mut cluster = Cluster::start(setup)?;
    let [synced, unsynced] = &mut [cluster.connect_standalone(0)?, cluster.connect_standalone(0)?];
    expect(synced, &[("SET a 1", "+OK"), ("WAITAOF 1 0 0", "*2 :1 :0")])?;
    // The owner of `b` coordinates, and `a` is on the third node.
    expect(unsynced, &[("MSET b 2 a 2", "+OK")])?;
    cluster.kill(2);
    cluster.restart_node(2)?;
    expect(synced, &[("WAITAOF 1 0 0", "*2 :1 :0")])?;
    expect(
        unsynced,
        &[("WAITAOF 1 0 0", MAY_BE_LOST), ("WAITAOF 1 0 0", "*2 :1 :0")],
    )
}

#[test]
#[ignore = "slow"]
fn a_transaction_or_script_confirms_no_write() -> Result<()> {
    let mut cluster = start()?;
    // One of the two entry nodes is promoted.
    let mut clients = [
        write_without_replicas(&cluster, 1)?,
        write_without_replicas(&cluster, 2)?,
    ];
    let other = &mut cluster.connect_standalone(1)?;
    cluster.kill(0);
    expect(other, &[("SET b 1", "+OK"), ("WAIT 1 0", ":1")])?;
    for client in &mut clients {
        expect(
            client,
            &[
                ("MULTI", "+OK"),
                ("WAIT 1 0", "+QUEUED"),
                ("EXEC", "*1 :0"),
                ("EVAL return(redis.call('WAIT',1,0)) 0", ":0"),
                ("WAIT 1 0", MAY_BE_LOST),
            ],
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_transaction_or_script_over_shards_confirms_no_write() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("appendonly", "yes"))?;
    let script = "EVAL redis.call('GET',KEYS[2]);return(redis.call('WAITAOF',1,0,0)) 2 b a";
    expect(
        &mut cluster.connect_standalone(0)?,
        &[
            ("SET b 1", "+OK"),
            ("WAITAOF 1 0 0", "*2 :1 :0"),
            ("SET a 1", "+OK"),
            (script, "*2 :0 :0"),
            ("MULTI", "+OK"),
            ("EXISTS b a", "+QUEUED"),
            ("WAITAOF 1 0 0", "+QUEUED"),
            ("EXEC", "*2 :2 *2 :0 :0"),
        ],
    )
}

#[test]
#[ignore = "slow"]
fn a_failure_is_reported_if_only_the_owner_did_not_wait_for_replicas() -> Result<()> {
    let mut cluster = start()?;
    cluster[0].ok("CONFIG SET replication-acks none")?;
    cluster[0].ok("CONFIG SET replica-lag-max 600000")?;
    // The setting is in effect once a write is answered without one of the replicas.
    cluster.stop(2)?;
    expect(&mut own_port(&cluster, 0)?, &[("SET b 1", "+OK")])?;
    cluster.resume(2)?;
    // One of the two entry nodes is promoted.
    let mut clients = [cluster.connect_standalone(1)?, cluster.connect_standalone(2)?];
    for client in &mut clients {
        expect(client, &[("SET a 1", "+OK")])?;
    }
    cluster.kill(0);
    for client in &mut clients {
        expect(client, &[("WAIT 1 0", MAY_BE_LOST), ("WAIT 1 0", ":1")])?;
    }
    Ok(())
}
