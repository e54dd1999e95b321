//! Tests backing up a cluster during migrations and failovers. Also tests restoring a backup into a different topology.

use anyhow::Result;
use holdfast_tests::ask;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;

use super::support::*;

/// Starts a cluster of `count` nodes. Node `i` gets the slots in `ranges[i]`. Any further nodes get no slots.
pub fn cluster(count: usize, ranges: &[&str], destination: &str) -> Result<Cluster> {
    let nodes = Cluster::without_slots(
        count,
        &[
            ("backup-destination", destination),
            // Use a long timeout, so that high CPU load on the test machine does not trigger a failover.
            ("cluster-failover-time", "5000"),
            ("cluster-databases", "2"),
            ("enable-protected-configs", "yes"),
        ],
    )?;
    for (node, range) in nodes.iter().zip(ranges) {
        run(node.server()?, &[&format!("CLUSTER ADDSLOTSRANGE {range}")])?;
    }
    for node in nodes.iter() {
        wait_for_reply(node.server()?, "CLUSTER INFO", "cluster_state:ok")?;
    }
    Ok(nodes)
}

pub fn wait_for_reply(server: &Server, line: &str, part: &str) -> Result<()> {
    // An integer must be the whole reply, because `:2` is also part of a redirect to port 20000.
    let matches = |reply: String| reply == part || (!part.starts_with(':') && reply.contains(part));
    wait_until(part, || reply(server, line).map(matches))
}

/// Fills a cluster from a single server's backup. Returns the digest of the data.
fn fill(node: &Server) -> Result<String> {
    let (_dir, path) = directory()?;
    let source = start(&[("backup-destination", &path)])?;
    run(
        &source,
        &[
            "DEBUG POPULATE 6000",
            LIBRARY,
            "SELECT 2",
            "SET other 1",
            "HF.BACKUP START WAIT",
        ],
    )?;
    assert_has(&restore_error(&path, node, &[])?, "cluster-databases");
    run(&source, &["SWAPDB 1 2", "HF.BACKUP START WAIT"])?;
    restore(&path, node, &[])?;
    digest(&source)
}

/// Checks that the newest backup has each key once.
fn assert_complete(coordinator: &Server, path: &str, expected: &str) -> Result<()> {
    assert_has(&final_status(coordinator)?, "\"ok\"");
    assert_has(&reply(coordinator, "HF.BACKUP LIST")?, ":6001 ");
    let target = start(&[])?;
    restore(path, &target, &[])?;
    assert_eq!(digest(&target)?, expected);
    assert_eq!(reply(&target, "FCALL f 0")?, ":7");
    Ok(())
}

#[test]
fn every_node_refuses_clients_during_a_restore() -> Result<()> {
    let (_dir, path) = directory()?;
    let nodes = cluster(2, &["0 8000", "8001 16383"], &path)?;
    run(nodes[0].server()?, &["HF.BACKUP ACCESS", SET_MARKER])?;
    for node in nodes.iter() {
        wait_for_reply(node.server()?, "SCAN 0", INCOMPLETE)?;
    }
    Ok(())
}

#[test]
fn a_restore_follows_slots_that_move() -> Result<()> {
    let (_dir, path) = directory()?;
    let source = start(&[("backup-destination", &path)])?;
    run(
        &source,
        &[
            "DEBUG POPULATE 3000",
            "SELECT 1",
            "DEBUG POPULATE 100",
            "HF.BACKUP START WAIT",
        ],
    )?;
    let nodes = cluster(3, &["0 8000", "8001 16383"], &path)?;
    let (first, second, third) = (nodes[0].server()?, nodes[1].server()?, nodes[2].server()?);
    // The tool has read the owners when it waits for the first node to accept the marker.
    let paused = if first.address() < second.address() {
        first
    } else {
        second
    };
    let (other, range) = if std::ptr::eq(paused, first) {
        (second, "9000 16383")
    } else {
        (first, "0 7000")
    };
    run(paused, &["CLIENT PAUSE 600000 WRITE"])?;
    std::thread::scope(|scope| {
        let tool = scope.spawn(|| restore(&path, first, &[]));
        // CLUSTER STATUS blocks the tool too, but before it sends SELECT.
        wait_for_reply(paused, "INFO commandstats", "cmdstat_select")?;
        wait_for_reply(paused, "INFO clients", "blocked_clients:1")?;
        let id = nodes[2].text(&["CLUSTER", "MYID"])?;
        run(
            other,
            &[&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {range} NODE {id}")],
        )?;
        wait_for_reply(other, "CLUSTER INFO", "cluster_size:3")?;
        run(paused, &["CLIENT UNPAUSE"])?;
        tool.join().expect("no panic")
    })?;
    assert_has(&reply(other, "INFO errorstats")?, "MOVED");
    back_up(third)?;
    let target = start(&[])?;
    restore(&path, &target, &[])?;
    assert_eq!(digest(&target)?, digest(&source)?);
    Ok(())
}

#[test]
fn slots_that_move_are_backed_up_once() -> Result<()> {
    let (_dir, path) = directory()?;
    let nodes = cluster(2, &["0 8000", "8001 16383"], &path)?;
    let (first, second) = (nodes[0].server()?, nodes[1].server()?);
    let second_id = nodes[1].text(&["CLUSTER", "MYID"])?;
    let expected = fill(first)?;

    // Scenario: some slots end up in the backup files of both nodes. A slow BGSAVE delays the second node's backup.
    // Meanwhile, the first node writes its file and then migrates slots to the second node.
    run(second, &[SLOW, "BGSAVE"])?;
    run(first, &["HF.BACKUP START"])?;
    wait_until("the first file is written", || {
        Ok(info(first, "backup_bytes_written")? != "0")
    })?;
    run(
        first,
        &[&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 999 NODE {second_id}")],
    )?;
    // This key is in slot 0.
    wait_for_reply(second, "EXISTS {06S}", ":0")?;
    run(second, &[FAST])?;
    assert_complete(first, &path, &expected)?;
    assert_has(&first.log(), "slot 0 is in two files");

    run(
        first,
        &[
            &format!("CLUSTER SETSLOT 5000 MIGRATING {second_id}"),
            "HF.BACKUP START",
        ],
    )?;
    wait_until("the backup waits", || {
        Ok(first.log().contains("is MIGRATING or IMPORTING"))
    })?;
    run(first, &["CLUSTER SETSLOT 5000 STABLE"])?;
    assert_complete(first, &path, &expected)?;

    let (_other, other_path) = directory()?;
    run(second, &[&format!("CONFIG SET backup-destination {other_path}")])?;
    assert_has(&reply(first, "HF.BACKUP START WAIT")?, "must share");

    let (_third, path_of_three) = directory()?;
    let three = cluster(3, &["0 99", "100 12000", "12001 16383"], &path_of_three)?;
    restore(&path, three[1].server()?, &[])?;
    for node in three.iter() {
        run(node.server()?, &["SCAN 0"])?;
    }
    back_up(three[2].server()?)?;
    assert_complete(three[2].server()?, &path_of_three, &expected)
}

#[test]
fn backups_and_the_schedule_survive_a_failover() -> Result<()> {
    let (dir, path) = directory()?;
    let mut nodes = cluster(3, &["0 8000", "8001 16383"], &path)?;
    nodes[2].text(&["CLUSTER", "REPLICATE", nodes[0].id()])?;
    wait_for_reply(nodes[2].server()?, "INFO replication", "master_link_status:up")?;
    let expected = fill(nodes[2].server()?)?;
    for node in nodes.iter() {
        run(node.server()?, &["CONFIG SET backup-interval 2000000000"])?;
    }
    wait_for_reply(nodes[0].server()?, "INFO persistence", "backup_last_status:ok")?;

    run(nodes[0].server()?, &[SLOW])?;
    run(nodes[1].server()?, &["HF.BACKUP START"])?;
    wait_for_snapshot(nodes[0].server()?)?;
    wait_for_reply(nodes[0].server()?, "CLUSTER INFO", "cluster_in_sync_replicas:1")?;
    nodes.kill(0);
    assert_complete(nodes[1].server()?, &path, &expected)?;
    wait_for_reply(nodes[2].server()?, "INFO persistence", "backup_last_status:ok")?;
    assert_eq!(
        entries(&dir)?.len(),
        2,
        "one scheduled backup and one manual backup"
    );
    Ok(())
}

#[test]
fn restore_is_incomplete_until_the_replicas_have_the_keys() -> Result<()> {
    let (_dir, path) = directory()?;
    let source = start(&[("backup-destination", &path)])?;
    run(&source, &["DEBUG POPULATE 100", "HF.BACKUP START WAIT"])?;
    let nodes = cluster(2, &["0 16383"], &path)?;
    let (primary, replica) = (nodes[0].server()?, nodes[1].server()?);
    nodes[1].text(&["CLUSTER", "REPLICATE", nodes[0].id()])?;
    wait_for_reply(primary, "CLUSTER INFO", "cluster_in_sync_replicas:1")?;
    // The replica stays a live member, but cannot connect to its primary.
    run(
        primary,
        &["ACL SETUSER default -psync", "CLIENT KILL TYPE replica"],
    )?;
    assert_has(
        &restore_error(&path, primary, &["--timeout", "5"])?,
        "0 of 1 replicas",
    );
    assert_eq!(info(primary, "restore_incomplete")?, "1");
    run(primary, &["ACL SETUSER default +psync"])?;
    restore(&path, primary, &[])?;
    assert_eq!(reply(replica, "DBSIZE")?, ":100");
    Ok(())
}

#[test]
fn only_a_connection_with_access_abandons_a_restore() -> Result<()> {
    let (_dir, path) = directory()?;
    let nodes = cluster(2, &["0 8000", "8001 16383"], &path)?;
    let primaries = [nodes[0].server()?, nodes[1].server()?];
    run(primaries[0], &["HF.BACKUP ACCESS", SET_MARKER, "SET b 1"])?;
    for primary in primaries {
        wait_for_reply(primary, "INFO persistence", "restore_incomplete:1")?;
        assert_has(&reply(primary, "FLUSHALL")?, INCOMPLETE);
        run(primary, &["HF.BACKUP ACCESS", "FLUSHALL"])?;
    }
    run(primaries[1], &["HF.BACKUP ACCESS", "FUNCTION FLUSH"])?;
    wait_for_reply(primaries[0], "EXISTS b", ":0")
}

/// Restores 16 databases through the standalone port of a replica, and backs them up through it again.
fn restore_through_a_standalone_port(primaries: usize) -> Result<()> {
    let ((_first, path), (_second, second_path)) = (directory()?, directory()?);
    let source = start(&[("backup-destination", &path)])?;
    for db in 0..16 {
        run(
            &source,
            &[&format!("SELECT {db}"), &format!("DEBUG POPULATE 50 db{db}")],
        )?;
    }
    // These three keys are in different thirds of the slots.
    for key in ["a", "b", "c"] {
        run(&source, &[&format!("SETRANGE {key} 2000000 x")])?;
    }
    back_up(&source)?;
    let setup = Setup::standalone(primaries, 1)
        .directive("backup-destination", &second_path)
        .directive("cluster-failover-time", "5000");
    let cluster = Cluster::start(setup)?;
    let owners = cluster.primaries();
    let replicas: Vec<_> = (0..cluster.count())
        .filter(|node| !owners.contains(node))
        .collect();
    let (entry, port) = (
        cluster.server(replicas[0])?,
        cluster.standalone_address(replicas[0]).port().to_string(),
    );
    let mut client = cluster.connect_standalone(replicas[0])?;

    // A restore that fails on one primary leaves the marker, and can be repeated.
    let last = cluster.server(owners[primaries - 1])?;
    run(last, &["CONFIG SET proto-max-bulk-len 1mb"])?;
    let error = restore_error(&path, entry, &["--port", &port])?;
    assert_has(&error, &format!("too large for {}", last.address()));
    assert_has(&ask::text(&mut client, "GET db0:1")?, INCOMPLETE);
    run(last, &["CONFIG SET proto-max-bulk-len 512mb"])?;

    restore(&path, entry, &["--port", &port])?;
    let mut keys_on_replicas = 0;
    for replica in &replicas {
        let mut client = cluster.connect(*replica)?;
        for db in 0..16 {
            client.command(&format!("SELECT {db}"))?;
            keys_on_replicas += ask::text(&mut client, "DBSIZE")?[1..].parse::<usize>()?;
        }
    }
    assert_eq!(keys_on_replicas, 16 * 50 + 3);

    client.text(&["HF.BACKUP", "START", "WAIT"])?;
    let target = start(&[])?;
    restore(&second_path, &target, &[])?;
    assert_eq!(digest(&target)?, digest(&source)?);
    Ok(())
}

#[test]
fn one_shard_is_restored_through_a_standalone_port() -> Result<()> {
    restore_through_a_standalone_port(1)
}

#[test]
fn several_shards_are_restored_through_a_standalone_port() -> Result<()> {
    restore_through_a_standalone_port(3)
}
