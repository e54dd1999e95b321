//! Tests of cluster node processes: state that survives a restart, startup failures, and redis-cli's view of the
//! cluster.

use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{redis_cli, run_redis_cli};
use holdfast_tests::ports::free_cluster_ports;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

/// Starts a cluster node in `dir`.
fn node(dir: &Path) -> Result<Server> {
    Server::start(Role::Subject, &options(dir)?)
}

fn options(dir: &Path) -> Result<Options> {
    Ok(Options::new()
        .dir(dir)
        .directive("cluster-enabled", "yes")
        .directive("cluster-port", &free_cluster_ports()?.1.to_string()))
}

fn is_ok(reply: &Reply) -> bool {
    reply.text() == Some("OK")
}

#[test]
fn a_node_is_the_same_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = node(dir.path())?;
    let mut client = server.connect()?;
    let id = client.text(&["CLUSTER", "MYID"])?;
    let shard = client.text(&["CLUSTER", "MYSHARDID"])?;
    ensure!(is_ok(&client.call(&[
        "CLUSTER",
        "ADDSLOTSRANGE",
        "0",
        "16383"
    ])?));
    serves(&mut client)?;
    ensure!(is_ok(&client.call(&["SET", "a", "1"])?));
    ensure!(is_ok(&client.call(&["CLUSTER", "DELSLOTS", "5"])?));
    ensure!(is_ok(&client.call(&["CLUSTER", "ADDSLOTS", "5"])?));
    drop(server); // kill -9: acknowledged changes are on disk
    let server = node(dir.path())?;
    let mut client = server.connect()?;
    assert_eq!(client.text(&["CLUSTER", "MYID"])?, id);
    assert_eq!(client.text(&["CLUSTER", "MYSHARDID"])?, shard);
    // Wait until the restarted node is the Raft leader. Before that, it may not have applied the latest committed
    // cluster state.
    serves(&mut client)?;
    let nodes = client.text(&["CLUSTER", "NODES"])?;
    assert!(nodes.trim_end().ends_with("connected 0-16383"), "{nodes}");
    Ok(())
}

/// Waits until the node serves its slots. The node needs a lease for that, which it gets shortly after startup.
fn serves(client: &mut Client) -> Result<()> {
    wait_until("the cluster is up", || {
        Ok(client.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok"))
    })
}

/// Tries to start a node, expects the startup to fail, and returns the error.
fn refusal(dir: &Path) -> Result<String> {
    match node(dir) {
        Ok(_) => anyhow::bail!("the node has started"),
        Err(error) => Ok(format!("{error:#}")),
    }
}

#[test]
fn a_node_whose_file_is_damaged_foreign_or_in_use_does_not_start() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = node(dir.path())?;
    let text = refusal(dir.path())?;
    assert!(
        text.contains("already used by a different cluster node"),
        "{text}"
    );
    drop(server);
    let path = dir.path().join("nodes.conf");
    let good = std::fs::read(&path)?;
    let mut damaged = good.clone();
    damaged[64..].fill(0x55);
    std::fs::write(&path, &damaged)?;
    let text = refusal(dir.path())?;
    assert!(text.contains("The cluster configuration file"), "{text}");
    std::fs::write(&path, "somebody else's")?;
    let text = refusal(dir.path())?;
    assert!(
        text.contains("neither Holdfast nor a node of a Redis Cluster has written it"),
        "{text}"
    );
    let redis = "9099e5c38fcadd9b5ce9a29d168594e53afebd79 :1@2 myself,master - 0 0 0 connected 0-16384\n";
    std::fs::write(&path, redis)?;
    let text = refusal(dir.path())?;
    assert!(text.contains("line 1: invalid slots"), "{text}");
    assert_eq!(std::fs::read_to_string(&path)?, redis);
    std::fs::write(&path, good)?;
    node(dir.path())?;
    Ok(())
}

#[test]
fn a_hard_reset_gives_another_name_and_a_soft_one_does_not() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = node(dir.path())?;
    let mut client = server.connect()?;
    let mut name = client.text(&["CLUSTER", "MYID"])?;
    for (how, is_new) in [("SOFT", false), ("HARD", true), ("SOFT", false)] {
        ensure!(is_ok(&client.call(&["CLUSTER", "RESET", how])?), "{how}");
        let now = client.text(&["CLUSTER", "MYID"])?;
        ensure!(now.len() == 40 && (now != name) == is_new, "{how}: {name}, {now}");
        name = now;
    }
    Ok(())
}

/// Checks that WAIT ignores a replica that is not a cluster member. Such a replica can never be promoted.
#[test]
fn non_member_replica_does_not_count_for_wait() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = node(dir.path())?;
    let mut client = server.connect()?;
    ensure!(is_ok(&client.call(&[
        "CLUSTER",
        "ADDSLOTSRANGE",
        "0",
        "16383"
    ])?));
    let outside = Server::start(Role::Subject, &Options::new())?;
    let port = server.address().port().to_string();
    let mut reader = outside.connect()?;
    ensure!(is_ok(&reader.call(&["REPLICAOF", "127.0.0.1", &port])?));
    wait_until("a write is taken", || {
        Ok(is_ok(&client.call(&["SET", "k", "1"])?))
    })?;
    wait_until("it has the key", || {
        Ok(reader.call(&["GET", "k"])?.text() == Some("1"))
    })?;
    ensure!(client.call(&["WAIT", "1", "200"])? == Reply::Integer(0));
    ensure!(
        client
            .text(&["INFO", "replication"])?
            .contains("connected_slaves:1")
    );
    let received = reader.text(&["INFO", "stats"])?;
    ensure!(!received.contains("total_net_repl_input_bytes:0\r"), "{received}");
    Ok(())
}

#[test]
fn a_node_takes_the_slots_of_the_keys_that_it_has() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    let mut client = server.connect()?;
    client.call(&["MSET", "a", "1", "{a}b", "2", "b", "3"])?;
    ensure!(is_ok(&client.call(&["SAVE"])?));
    drop(server);
    let server = node(dir.path())?;
    let mut client = server.connect()?;
    let nodes = client.text(&["CLUSTER", "NODES"])?;
    assert!(nodes.trim_end().ends_with("connected 3300 15495"), "{nodes}");
    assert_eq!(
        client.call(&["CLUSTER", "COUNTKEYSINSLOT", "15495"])?,
        Reply::Integer(2)
    );
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_checks_and_fixes_a_node() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = node(dir.path())?;
    let mut client = server.connect()?;
    ensure!(is_ok(&client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "8000"])?));
    ensure!(is_ok(&client.call(&[
        "CLUSTER",
        "ADDSLOTSRANGE",
        "8002",
        "16383"
    ])?));
    let address = server.address().to_string();
    let (found, _) = run_redis_cli(&["--cluster", "check", &address])?;
    assert!(
        found.contains("Not all 16384 slots are covered by nodes"),
        "{found}"
    );
    // redis-cli assigns the empty slot to the node, using a transaction.
    run_redis_cli(&["--cluster", "fix", &address])?;
    let found = redis_cli(&["--cluster", "check", &address])?;
    assert!(found.contains("[OK] All 16384 slots covered."), "{found}");
    let called = redis_cli(&["--cluster", "call", &address, "PING"])?;
    assert!(called.contains("PONG"), "{called}");
    let info = redis_cli(&["--cluster", "info", &address])?;
    assert!(info.contains("[OK] 0 keys in 1 masters."), "{info}");
    Ok(())
}

#[test]
fn countkeysinslot_counts_the_selected_database() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(
        Role::Subject,
        &options(dir.path())?.directive("cluster-databases", "3"),
    )?;
    let mut client = server.connect()?;
    ensure!(is_ok(&client.command("CLUSTER ADDSLOTSRANGE 0 16383")?));
    serves(&mut client)?;
    for line in ["SET a 1", "SELECT 1", "MSET {a}1 1 {a}2 2"] {
        ensure!(is_ok(&client.command(line)?), "{line}");
    }
    for (db, keys) in [(0, 1), (1, 2), (2, 0)] {
        client.command(&format!("SELECT {db}"))?;
        let count = "CLUSTER COUNTKEYSINSLOT 15495";
        assert_eq!(client.command(count)?, Reply::Integer(keys));
        client.command("MULTI")?;
        client.command(count)?;
        assert_eq!(client.command("EXEC")?, Reply::Array(vec![Reply::Integer(keys)]));
    }
    Ok(())
}
