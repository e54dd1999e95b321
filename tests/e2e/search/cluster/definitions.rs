//! Tests that all nodes have the same definitions, whichever primary changes them.

use anyhow::{Context, Result};
use holdfast_tests::ask::number;
use holdfast_tests::cluster::{Cluster, FAULT_TIMEOUT, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;

use super::shop::{ask, connect, expect_ok, keys, routed, words};
use super::without_failovers;

const KEYS: i64 = 30;

#[test]
#[ignore = "needs redis-cli"]
fn changes_through_any_primary_apply_to_all() -> Result<()> {
    let cluster = Cluster::start(without_failovers())?;
    let (nodes, primaries) = (0..cluster.count(), cluster.primaries());
    let created = at_once(&cluster, |node| {
        format!("FT.CREATE idx PREFIX 1 a: SCHEMA t TEXT first{node} TAG")
    })?;
    assert_eq!(created.iter().filter(|reply| **reply == Reply::ok()).count(), 1);
    let refused = created.iter().filter(|reply| says(reply, "already exists"));
    assert_eq!(refused.count(), 2, "{created:?}");

    let altered = at_once(&cluster, |node| {
        format!("FT.ALTER idx SCHEMA ADD added{node} NUMERIC")
    })?;
    assert!(altered.iter().all(|reply| *reply == Reply::ok()), "{altered:?}");
    let added = at_once(&cluster, |node| format!("FT.DICTADD words common own{node}"))?;
    assert_eq!(added.iter().filter_map(Reply::integer).sum::<i64>(), 4);
    for node in nodes.clone() {
        let info = ask(&cluster, node, "FT.INFO idx")?;
        assert!(
            primaries
                .iter()
                .all(|other| says(&info, &format!("added{other}"))),
            "{info:?}"
        );
        assert_eq!(
            ask(&cluster, node, "FT.DICTDUMP words")?
                .elements()
                .context("terms")?
                .len(),
            4
        );
    }

    expect_ok(&cluster, primaries[1], "FT.ALIASADD alias idx")?;
    expect_ok(&cluster, primaries[2], "FT.SYNUPDATE idx group sofa couch")?;
    fill(&cluster)?;
    for node in nodes.clone() {
        assert_eq!(
            ask(&cluster, node, "FT.SEARCH alias couch LIMIT 0 0")?,
            count(KEYS)
        );
    }

    let mut client = connect(&cluster, primaries[0])?;
    for command in ["FT.SEARCH idx *", "FT.DROPINDEX idx"] {
        let replies = client.pipeline(&[words("MULTI"), words(command), words("EXEC")])?;
        assert!(says(&replies[2], "transaction or script"), "{replies:?}");
    }

    for node in cluster.primaries() {
        expect_ok(&cluster, node, "FLUSHALL")?;
    }
    assert_eq!(ask(&cluster, 5, "FT.SEARCH idx * LIMIT 0 0")?, count(0));
    fill(&cluster)?;
    routed(
        &cluster,
        &mut cluster.client_with_timeout(FAULT_TIMEOUT),
        &words("HSET b:1 t sofa"),
    )?;
    expect_ok(&cluster, primaries[0], "FT.DROPINDEX idx DD")?;
    assert_eq!(keys(&cluster)?, Some(1));
    for node in nodes {
        assert_eq!(ask(&cluster, node, "FT._LIST")?.elements(), Some(Vec::new()));
    }

    fill(&cluster)?;
    expect_ok(
        &cluster,
        primaries[0],
        "FT.CREATE brief PREFIX 1 a: TEMPORARY 1 SCHEMA t TEXT",
    )?;
    wait_until("the temporary index expires", || {
        Ok(ask(&cluster, primaries[1], "FT._LIST")?.elements() == Some(Vec::new()))
    })?;
    assert_eq!(keys(&cluster)?, Some(1));
    Ok(())
}

#[test]
fn a_new_node_gets_the_definitions_and_removed_slots_leave_the_index() -> Result<()> {
    let mut cluster = Cluster::one_owner(1, &[])?;
    let mut first = cluster[0].connect()?;
    first.command("FT.CREATE idx SCHEMA t TEXT")?;
    for key in ["{3560}a", "{3560}b", "c"] {
        first.call(&["HSET", key, "t", "sofa"])?;
    }
    let search = "FT.SEARCH idx sofa LIMIT 0 0";
    let replies = first.pipeline(&[words("MULTI"), words(search), words("EXEC")])?;
    assert_eq!(
        replies[2],
        Reply::Array(vec![count(3)]),
        "the only primary needs no other node"
    );

    let late = cluster.add_node(&[])?;
    cluster.join(late)?;
    let mut late = cluster[late].connect()?;
    wait_until("the new node answers", || Ok(late.command(search)? == count(3)))?;
    assert_eq!(first.command("CLUSTER FLUSHSLOT 0")?, Reply::ok());
    assert_eq!(late.command(search)?, count(1));
    Ok(())
}

#[test]
fn a_restarted_node_uses_its_saved_graphs() -> Result<()> {
    let mut cluster = Cluster::one_owner(1, &[])?;
    let mut client = cluster[0].connect()?;
    client.command("FT.CREATE idx SCHEMA v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2")?;
    for n in 10..90 {
        assert_eq!(client.command(&format!("HSET {n} v {n}"))?, Reply::Integer(1));
    }
    assert_eq!(client.command("SAVE")?, Reply::ok());
    cluster.kill(0);
    cluster.restart_node(0)?;
    let mut client = cluster[0].connect()?;
    wait_until("the graphs are restored", || {
        Ok(number(&mut client, "search", "search_restored_vectors")? == 80)
    })
}

#[test]
#[ignore = "needs redis-cli"]
fn the_first_definitions_come_from_the_files() -> Result<()> {
    let standalone = Server::subject()?;
    let mut client = standalone.connect()?;
    for command in ["FT.CREATE restored SCHEMA t TEXT", "SAVE"] {
        assert_eq!(client.command(command)?, Reply::ok());
    }
    let dir = standalone.dir().to_owned();
    let empty = [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?];
    std::fs::copy(dir.join("dump.rdb"), empty[1].path().join("dump.rdb"))?;
    let cluster = Cluster::start(Setup {
        replicas: 0,
        dirs: empty.iter().map(|dir| dir.path().to_owned()).collect(),
        ..without_failovers()
    })?;
    fill(&cluster)?;
    wait_until("another node has the index", || {
        Ok(ask(&cluster, 2, "FT.SEARCH restored sofa LIMIT 0 0")? == count(KEYS))
    })
}

#[test]
fn an_expiry_keeps_a_skipped_key_that_a_migration_has_indexed() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[])?;
    nodes[0].call(&["HSET", "{3560}old", "t", "sofa"])?;
    nodes[0].ok("FT.CREATE idx TEMPORARY 3 SKIPINITIALSCAN SCHEMA t TEXT")?;
    let migration = nodes.migrate(0, 1, 0, 0)?;
    assert_eq!(nodes.wait_for_migration(0, &migration)?, "success");
    wait_until("the index has expired", || {
        Ok(!says(&nodes[1].call(&["FT._LIST"])?, "idx"))
    })?;
    assert_eq!(nodes[1].call(&["DBSIZE"])?, Reply::Integer(1));
    Ok(())
}

#[test]
fn an_index_stops_being_temporary_when_it_enters_or_leaves_a_cluster() -> Result<()> {
    let mut nodes = Cluster::single(&[("cluster-enabled", "no")])?;
    for (name, is_next_in_cluster) in [("entering", "yes"), ("leaving", "no")] {
        nodes[0].ok(&format!("FT.CREATE {name} TEMPORARY 4 SCHEMA t TEXT"))?;
        nodes[0].ok("SAVE")?;
        nodes.set_at_next_start(0, "cluster-enabled", is_next_in_cluster);
        nodes.restart_on_new_port(0)?;
        if is_next_in_cluster == "yes" {
            nodes[0].ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
        }
        wait_until("the node serves", || {
            Ok(nodes[0].ok("FT.CREATE timer TEMPORARY 5 SCHEMA t TEXT").is_ok())
        })?;
        let exists = |name| anyhow::Ok(says(&nodes[0].call(&["FT._LIST"])?, name));
        wait_until("the later index has expired", || Ok(!exists("timer")?))?;
        assert!(exists(name)?, "{name}");
    }
    Ok(())
}

/// Sends a command to every primary before reading any reply, so that the commands run concurrently.
fn at_once(cluster: &Cluster, command: impl Fn(usize) -> String) -> Result<Vec<Reply>> {
    let primaries = cluster.primaries();
    let clients = primaries.iter().map(|node| connect(cluster, *node));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    for (node, client) in primaries.into_iter().zip(&mut clients) {
        client.send(&words(&command(node)))?;
    }
    clients.iter_mut().map(|client| client.receive()).collect()
}

fn fill(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client_with_timeout(FAULT_TIMEOUT);
    (0..KEYS).try_for_each(|n| routed(cluster, &mut client, &words(&format!("HSET a:{n} t sofa"))).map(drop))
}

fn count(total: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(total)])
}

fn says(reply: &Reply, text: &str) -> bool {
    reply.lines().iter().any(|line| line.contains(text))
}
