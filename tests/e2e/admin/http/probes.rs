//! Tests the responses of `/livez` and `/readyz` when the server cannot serve clients.

use std::io::Read;
use std::time::Duration;

use anyhow::Result;
use holdfast_tests::ports::free_port;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use serde_json::json;

use super::metrics::start_node_group;
use super::{AdminFixture, assert_contains, connect};

/// Waits until `/readyz` fails with a message that contains `reason`. Then asserts that `/livez` still succeeds.
pub fn wait_until_unready(admin: &AdminFixture, reason: &str) -> Result<()> {
    wait_until(reason, || {
        Ok(admin
            .get("/readyz", &[])
            .is_ok_and(|reply| reply.status == 503 && reply.body.contains(reason)))
    })?;
    assert_eq!(admin.get("/livez", &[])?.status, 200);
    Ok(())
}

pub fn wait_until_ready(admin: &AdminFixture) -> Result<()> {
    wait_until("the server is ready", || {
        Ok(admin.get("/readyz", &[])?.status == 200)
    })
}

#[test]
fn probes_answer_during_loading() -> Result<()> {
    let source = AdminFixture::start(Options::new())?;
    source.run("DEBUG POPULATE 10000")?;
    source.run("SAVE")?;
    let port = free_port()?;
    let options = Options::new()
        .files_of(source.server.dir())
        .directive("key-load-delay", "20000")
        .directive("admin-port", &port.to_string());
    let server = Server::launch(Role::Subject, &options)?;
    let admin = AdminFixture { server, port };
    wait_until_unready(&admin, "LOADING")?;
    assert_contains(&admin.get("/metrics", &[])?.body, "redis_loading_dump_file 1");
    admin.server.kill()
}

#[test]
fn a_server_is_not_ready_while_it_rebuilds_a_search_index() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.run("FT.CREATE idx SCHEMA t TEXT")?;
    // The transaction keeps its locks while it sleeps, so the rebuild cannot begin.
    let mut client = admin.server.connect()?;
    for line in ["MULTI", "SWAPDB 0 1", "FT._LIST", "DEBUG SLEEP 1"] {
        client.command(line)?;
    }
    client.send(&["EXEC"])?;
    wait_until_unready(&admin, "search indexes")?;
    wait_until_ready(&admin)
}

#[test]
fn a_busy_script_can_be_seen_and_killed() -> Result<()> {
    let admin = AdminFixture::start(Options::new().threads(1).directive("busy-reply-threshold", "50"))?;
    let mut client = admin.server.connect()?;
    client.send(&["EVAL", "while true do end", "1", "k"])?;
    wait_until_unready(&admin, "BUSY")?;
    assert_contains(&admin.get("/metrics", &[])?.body, "holdfast_script_busy 1");
    assert_eq!(
        admin.replies(&[], json!([["SCRIPT", "KILL"]]))?,
        json!([{"status": "OK"}])
    );
    wait_until_ready(&admin)
}

#[test]
fn a_replica_without_data_is_not_ready() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.run(&format!("REPLICAOF 127.0.0.1 {}", free_port()?))?;
    wait_until_unready(&admin, "replica")
}

#[test]
fn a_cluster_replica_is_ready_only_when_in_sync() -> Result<()> {
    // A new primary adds no replica to the in-sync set until a fraction of `replica-lag-max` has passed.
    let (primary, replica) = start_node_group(2_000_000_000)?;
    let mut client = replica.server.connect()?;
    wait_until("the replica is connected", || {
        Ok(client
            .text(&["INFO", "replication"])?
            .contains("master_link_status:up"))
    })?;
    wait_until_unready(&replica, "not in sync")?;
    wait_until_ready(&primary)?;
    primary.run("CONFIG SET replica-lag-max 500")?;
    wait_until_ready(&replica)
}

#[test]
fn a_server_with_an_incomplete_restore_is_not_ready() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    let marker = "#!lua name=holdfast_restore_incomplete\nredis.register_function('f', function() end)";
    admin.replies(
        &[],
        json!([["HF.BACKUP", "ACCESS"], ["FUNCTION", "LOAD", marker]]),
    )?;
    wait_until_unready(&admin, "LOADING A restore is incomplete")?;
    assert_contains(&admin.get("/metrics", &[])?.body, "holdfast_restore_incomplete 1");
    admin.replies(&[], json!([["HF.BACKUP", "ACCESS"], ["FUNCTION", "FLUSH"]]))?;
    wait_until_ready(&admin)
}

#[test]
fn idle_connections_do_not_lock_out_probes() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    let mut idle = (0..200)
        .map(|_| connect(admin.port))
        .collect::<Result<Vec<_>>>()?;
    assert_eq!(admin.get("/livez", &[])?.status, 200);
    idle[0].set_read_timeout(Some(Duration::from_secs(1)))?;
    assert_eq!(idle[0].read(&mut [0])?, 0, "the oldest connection is closed");
    Ok(())
}
