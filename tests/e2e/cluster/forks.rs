//! Tests that copies of a whole cluster become a cluster of their own, and leave their original alone.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::info;
use holdfast_tests::cluster::{Cluster, Node, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::copy_folder;
use holdfast_tests::wait::wait_until;

const ORIGINALS: [usize; 3] = [0, 1, 2];
const COPIES: [usize; 3] = [3, 4, 5];

/// Starts a primary, its replica and a spare, and writes the key `a`. Then kills them, and copies their files.
fn start_and_copy(directives: &[(&str, &str)]) -> Result<Cluster> {
    let mut nodes = Cluster::start(Setup::one_shard(1, directives).directive("appendonly", "yes"))?;
    nodes.client().run(&["SET", "a", "copied"])?;
    ORIGINALS.into_iter().for_each(|node| nodes.kill(node));
    for (original, copy) in ORIGINALS.into_iter().zip(COPIES) {
        copy_folder(&nodes.data_dir(original), &nodes.data_dir(copy))?;
    }
    Ok(nodes)
}

/// Waits until one of the first two `members` serves `a`, and returns that node and the value.
fn value_at(nodes: &Cluster, members: [usize; 3]) -> Result<(usize, String)> {
    let mut found = None;
    wait_until("the key is served", || {
        for node in members[..2].iter().filter(|node| nodes.runs(**node)) {
            if let reply @ Reply::Bulk(_) = nodes[*node].call(&["GET", "a"])? {
                found = reply.text().map(|value| (*node, value.to_owned()));
            }
        }
        Ok(found.is_some())
    })
    .with_context(|| nodes.logs())?;
    found.context("it was found")
}

fn wait_for_reason(node: &Node, text: &str) -> Result<()> {
    wait_until(text, || Ok(node.field("cluster_fail_reason")?.contains(text))).with_context(|| node.log())
}

#[test]
fn copies_take_over_only_as_a_fork() -> Result<()> {
    let mut nodes = start_and_copy(&[])?;
    let copy = nodes.add_node(&[])?;
    let refusal = nodes[copy].call(&["CLUSTER", "FAILOVER", "TAKEOVER"])?;
    ensure!(
        matches!(&refusal, Reply::Error(text) if String::from_utf8_lossy(text).contains("fork-cluster")),
        "{refusal:?}"
    );
    ensure!(nodes.fork("restored", &[copy]).is_err(), "the node is running");

    // The cluster is lost, and only this copy is left.
    nodes.kill(copy);
    nodes.fork("restored", &[copy])?;
    nodes.restart_node(copy)?;
    wait_for_reason(&nodes[copy], "waits for the copies of all 3 nodes")?;
    nodes[copy].ok("CLUSTER FAILOVER TAKEOVER")?;
    nodes[copy].ok(&format!("CLUSTER FORGET {}", nodes.id(1)))?;
    wait_until("the copy serves", || {
        Ok(nodes[copy].call(&["GET", "a"])?.text() == Some("copied"))
    })
    .with_context(|| nodes[copy].log())
}

#[test]
fn a_fork_serves_beside_its_original_and_has_its_own_backups() -> Result<()> {
    let store = tempfile::tempdir()?;
    let mut nodes = start_and_copy(&[("backup-destination", &store.path().display().to_string())])?;
    ORIGINALS
        .into_iter()
        .try_for_each(|node| nodes.restart_node(node))?;
    // Repeating the command changes nothing.
    nodes.fork("staging", &COPIES[..1])?;
    nodes.fork("staging", &COPIES)?;
    for _ in COPIES {
        let copy = nodes.add_node(&[])?;
        let table = nodes[copy].text(&["CLUSTER", "NODES"])?;
        let is_listed = |node: &usize| table.contains(&format!(":{}@", nodes.address(*node).port()));
        ensure!(!ORIGINALS.iter().any(is_listed), "{table}");
        nodes[copy].meet(&nodes[COPIES[0]])?;
    }
    let (primary, value) = value_at(&nodes, COPIES)?;
    assert_eq!(value, "copied");
    nodes[primary].ok("SET a staging")?;
    ensure!(nodes[primary].meet(&nodes[2]).is_err(), "they are two clusters");
    let (original, value) = value_at(&nodes, ORIGINALS)?;
    assert_eq!(value, "copied");
    assert_eq!(nodes[original].field("cluster_raft_era")?, "0");

    let name = nodes[primary].text(&["HF.BACKUP", "START", "WAIT"])?;
    ensure!(store.path().join("fork-staging").join(name).is_dir());
    assert_eq!(
        nodes[original]
            .call(&["HF.BACKUP", "LIST"])?
            .elements()
            .map(|rows| rows.len()),
        Some(0)
    );

    // The fork's primary gets the address of the original's, which has the same node ID.
    let replica = 1 - original;
    wait_until("the replica is connected", || {
        Ok(info(
            &mut nodes[replica].connect()?,
            "replication",
            "master_link_status",
        )? == "up")
    })?;
    let twin = COPIES[original];
    [original, 2, twin].into_iter().for_each(|node| nodes.kill(node));
    nodes.start_at(twin, nodes.place(original))?;
    wait_until("the original's replica is refused", || {
        let log = nodes[replica].log();
        Ok(log
            .lines()
            .any(|line| line.contains("nothing was sent") && line.contains("another node has its address")))
    })
    .with_context(|| nodes[replica].log())
}
