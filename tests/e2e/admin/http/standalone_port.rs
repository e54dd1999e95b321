//! Tests the API, the probes and the metrics of nodes that have a standalone port.

use anyhow::Result;
use holdfast_tests::ports::{free_cluster_ports, free_port};
use holdfast_tests::server::Options;
use holdfast_tests::wait::wait_until;
use serde_json::json;

use super::metrics::scrape;
use super::probes::wait_until_ready;
use super::{AdminFixture, assert_contains};

const PROBE: &str = "/readyz/standalone";

fn wait_for_probe(node: &AdminFixture, status: u16, text: &str) -> Result<()> {
    wait_until(text, || {
        let reply = node.get(PROBE, &[])?;
        Ok(reply.status == status && reply.body.contains(text))
    })
}

#[test]
fn a_witness_forwards_until_it_is_isolated() -> Result<()> {
    let ports = [
        free_cluster_ports()?,
        free_cluster_ports()?,
        free_cluster_ports()?,
    ];
    let seeds = ports.map(|(port, _)| format!("127.0.0.1:{port}")).join(",");
    let start = |node: usize, voting| {
        AdminFixture::start(
            Options::new()
                .port(ports[node].0)
                .directive("standalone-port", &free_port()?.to_string())
                .directive("cluster-enabled", "yes")
                .directive("cluster-seeds", &seeds)
                .directive("cluster-initial-primaries", "1")
                .directive("cluster-replicas-per-primary", "1")
                .directive("cluster-voting", voting)
                .directive("repl-diskless-sync-delay", "0"),
        )
    };
    let witness = start(0, "witness")?;
    wait_for_probe(&witness, 503, "cluster is down")?;
    let others = [start(1, "auto")?, start(2, "auto")?];
    for node in others.iter().chain([&witness]) {
        wait_until_ready(node)?;
        wait_for_probe(node, 200, "ok")?;
    }
    wait_until("three nodes vote", || {
        Ok(scrape(&witness)?["redis_cluster_raft_voters"] == 3.0)
    })?;

    let batch =
        json!({"db": 9, "whole_cluster": true, "commands": [["MSET", "a", "1", "b", "2"], ["DBSIZE"]]});
    let replies = witness.post("/api/commands", &[], &batch)?.json()?;
    assert_eq!(replies["replies"], json!([{"status": "OK"}, 2]));
    assert!(
        !witness
            .replies(&[], json!([["INFO", "keyspace"]]))?
            .to_string()
            .contains("db9")
    );
    wait_until("the requests are counted", || {
        let samples = scrape(&witness)?;
        Ok(samples["holdfast_forwarded_requests_total"] >= 2.0
            && samples["holdfast_forwarded_requests_seconds_total"] > 0.0)
    })?;

    witness.run("CONFIG SET cluster-node-timeout 100")?;
    drop(others);
    wait_for_probe(&witness, 503, "no contact")?;
    assert_eq!(witness.get("/readyz", &[])?.status, 503);
    let batch = json!({"whole_cluster": true, "commands": [["GET", "a"]]});
    assert_contains(&witness.post("/api/commands", &[], &batch)?.body, "CLUSTERDOWN");
    wait_until("the failure is counted", || {
        Ok(scrape(&witness)?["holdfast_forwarded_requests_failed_total"] == 1.0)
    })
}

#[test]
fn a_server_without_the_port_says_so() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    wait_for_probe(&admin, 503, "no standalone port")?;
    let reply = admin.post(
        "/api/commands",
        &[],
        &json!({"whole_cluster": true, "commands": [["PING"]]}),
    )?;
    assert_eq!(reply.status, 400);
    assert_contains(&reply.body, "no standalone port");
    Ok(())
}
