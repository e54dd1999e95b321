//! Tests that a new shard survives the loss of its primary from its first acknowledged write on.

use anyhow::{Result, ensure};
use holdfast_tests::cluster::{Cluster, Formation, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::{wait_for, wait_until};

/// No test can pass by waiting for the delay or for the timeout.
const DIRECTIVES: [(&str, &str); 3] = [
    ("repl-diskless-sync-delay", "3600"),
    ("cluster-node-timeout", "3600000"),
    ("cluster-failover-time", "2000"),
];

/// Kills the first node that acknowledges a write, and checks that another node then serves that write.
fn ensure_first_write_survives(mut nodes: Cluster) -> Result<()> {
    let primary = wait_for("a node acknowledges a write", || {
        for (number, node) in nodes.iter().enumerate() {
            if node.call(&["SET", "k", "first"])? == Reply::ok() {
                return Ok(Some(number));
            }
        }
        Ok(None)
    })?;
    nodes.kill(primary);
    wait_until("a replica serves the write", || {
        for node in nodes.iter().filter(|node| node.server().is_ok()) {
            let (reply, log) = (node.call(&["GET", "k"])?, node.log());
            ensure!(!log.contains("no replica with data"), "{log}");
            if !reply.is_error() {
                ensure!(reply.text() == Some("first"), "{reply:?}");
                return Ok(true);
            }
        }
        Ok(false)
    })
}

#[test]
fn the_first_write_of_a_cluster_from_seeds_survives_its_primary() -> Result<()> {
    let setup = Setup {
        replicas: 2,
        ..Setup::nodes(1, Formation::Seeds, &DIRECTIVES)
    };
    ensure_first_write_survives(Cluster::start_without_waiting(setup)?)
}

#[test]
fn the_first_write_after_cluster_replicate_survives_its_primary() -> Result<()> {
    let nodes = Cluster::without_slots(3, &DIRECTIVES)?;
    nodes[0].text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    nodes[1].text(&["CLUSTER", "REPLICATE", nodes[0].id()])?;
    ensure_first_write_survives(nodes)
}

#[test]
fn writes_stop_waiting_for_a_first_replica_that_cannot_sync() -> Result<()> {
    let nodes = Cluster::without_slots(2, &[("cluster-node-timeout", "2000")])?;
    nodes[0].text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    nodes[1].text(&["CONFIG", "SET", "masteruser", "unknown", "masterauth", "wrong"])?;
    nodes[1].text(&["CLUSTER", "REPLICATE", nodes[0].id()])?;
    wait_until("the primary acknowledges a write", || {
        Ok(nodes[0].call(&["SET", "k", "first"])? == Reply::ok())
    })?;
    ensure!(
        nodes[0]
            .text(&["CLUSTER", "INFO"])?
            .contains("cluster_in_sync_replicas:0")
    );
    Ok(())
}
