//! Tests the API's commands for another node of the cluster.

use anyhow::{Context, Result};
use holdfast_tests::ports::free_cluster_ports;
use holdfast_tests::server::Options;
use holdfast_tests::wait::wait_until;
use serde_json::{Value, json};

use super::probes::wait_until_ready;
use super::{API_HEADER, AdminFixture, assert_contains, basic};

#[test]
fn commands_run_on_another_node_with_the_rules_of_the_user() -> Result<()> {
    let ports = [free_cluster_ports()?, free_cluster_ports()?];
    let seeds = ports.map(|(port, _)| format!("127.0.0.1:{port}")).join(",");
    let start = |node: usize| {
        AdminFixture::start(
            Options::new()
                .port(ports[node].0)
                .directive("cluster-enabled", "yes")
                .directive("cluster-seeds", &seeds)
                .directive("cluster-initial-primaries", "1")
                .directive("cluster-replicas-per-primary", "1")
                .directive("enable-debug-command", "local")
                .directive("repl-diskless-sync-delay", "0"),
        )
    };
    let mut nodes = [start(0)?, start(1)?];
    nodes.iter().try_for_each(wait_until_ready)?;
    let ask = |node: &AdminFixture, command: Value| -> Result<String> {
        let replies = node.replies(&[], json!([command]))?;
        Ok(replies[0].as_str().context("not a string")?.to_owned())
    };
    let is_replica = |node| ask(node, json!(["INFO"])).is_ok_and(|info| info.contains("role:slave"));
    wait_until("a node is the replica", || Ok(nodes.iter().any(is_replica)))?;
    if is_replica(&nodes[0]) {
        nodes.reverse();
    }
    let [primary, replica] = nodes;
    let [primary_id, replica_id] = [&primary, &replica].map(|node| ask(node, json!(["CLUSTER", "MYID"])));
    let (primary_id, replica_id) = (primary_id?, replica_id?);
    wait_until("the replica is listed as in sync", || {
        let line = format!("cluster_in_sync_ids:{replica_id}\r\n");
        Ok(ask(&primary, json!(["CLUSTER", "INFO"]))?.contains(&line))
    })?;
    let on = |from: &AdminFixture, node: &str, headers: &[&str], commands: Value| {
        from.post(
            "/api/commands",
            headers,
            &json!({"node": node, "commands": commands}),
        )
    };

    // The value exceeds a channel's window in both directions.
    let value = "v".repeat(600_000);
    let commands = json!([["CLUSTER", "MYID"], ["SET", "open:1", value], ["GET", "open:1"]]);
    let replies = on(&replica, &primary_id, &[], commands)?.json()?;
    assert!(replies["replies"] == json!([primary_id, {"status": "OK"}, value]));

    // A client on the loopback interface of one node is not local on another.
    let debug = json!([["DEBUG", "SLEEP", "0"]]);
    assert_contains(&on(&replica, &replica_id, &[], debug.clone())?.body, "OK");
    assert_contains(&on(&replica, &primary_id, &[], debug)?.body, "not allowed");

    replica.run("ACL SETUSER reader on >secret ~open:* +strlen +acl|whoami")?;
    let login = basic("reader:secret");
    let commands = json!([
        ["ACL", "WHOAMI"],
        ["STRLEN", "open:1"],
        ["STRLEN", "closed"],
        ["FLUSHALL"]
    ]);
    let replies = &on(&replica, &primary_id, &[&login], commands)?.json()?["replies"];
    assert_eq!((&replies[0], &replies[1]), (&json!("reader"), &json!(600_000)));
    assert_contains(&replies[2], "NOPERM");
    assert_contains(&replies[3], "NOPERM");

    let history = format!("/api/history?node={replica_id}&last=1");
    assert_eq!(replica.get(&history, &[API_HEADER, &login])?.status, 403);
    wait_until("the primary shows a sample of the replica", || {
        Ok(primary.get(&history, &[API_HEADER])?.json()?["samples"][0]["is_replica"] == true)
    })?;

    let ping = || json!([["PING"]]);
    assert_contains(&on(&primary, &"0".repeat(40), &[], ping())?.body, "no member");
    drop(replica);
    wait_until("the node is reported as unreachable", || {
        let reply = on(&primary, &replica_id, &[], ping())?;
        Ok(reply.status == 503 && reply.body.contains("No command has run"))
    })
}
