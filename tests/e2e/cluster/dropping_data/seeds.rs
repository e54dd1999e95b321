//! Tests what a node with keys and `cluster-seeds` does when it starts without its cluster file, or after writes outside the cluster.

use anyhow::{Result, ensure};
use holdfast_tests::cluster::{Cluster, Formation, Node, Setup, have_settled};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

use super::{has_saved, saved_keys, set, set_outside_the_cluster, wait_for_info, wait_until_set_aside};

/// Starts one shard of three nodes with seeds, standalone ports and the key `k`.
fn start_seeded_shard() -> Result<Cluster> {
    let setup = Setup {
        formation: Formation::Seeds,
        ..Setup::standalone(1, 2)
    };
    let nodes = Cluster::start(setup.directive("appendonly", "yes"))?;
    set(&nodes, "k", "v")?;
    wait_until("all are in sync", || {
        let has_key = |node: &Node| node.call(&["DBSIZE"]).is_ok_and(|keys| keys == Reply::Integer(1));
        Ok(nodes.iter().all(has_key)
            && have_settled(&nodes, &["cluster_raft_voters:3", "cluster_in_sync_replicas:2"])?)
    })?;
    Ok(nodes)
}

#[test]
fn a_node_that_has_lost_only_its_cluster_file_joins_through_its_seeds() -> Result<()> {
    // Node 0 is the first seed.
    for node in [0, 2] {
        let mut nodes = start_seeded_shard()?;
        nodes.terminate(node)?;
        std::fs::remove_file(nodes.data_dir(node).join("nodes.conf"))?;
        nodes.restart_node(node)?;
        wait_for_info(&nodes[node], "cluster_known_nodes:4")?;
        wait_until_set_aside(&nodes, node, 1)?;
        ensure!(!nodes[node].text(&["CLUSTER", "NODES"])?.contains("-<-"));
    }
    Ok(())
}

#[test]
fn the_first_seed_takes_the_slots_of_its_keys_if_no_cluster_runs() -> Result<()> {
    let mut nodes = start_seeded_shard()?;
    (0..3).for_each(|node| nodes.kill(node));
    std::fs::remove_file(nodes.data_dir(0).join("nodes.conf"))?;
    nodes.restart_node(0)?;
    wait_for_info(&nodes[0], "cluster_state:ok")?;
    assert_eq!(nodes[0].text(&["GET", "k"])?, "v");
    ensure!(!has_saved(&nodes, 0));
    Ok(())
}

#[test]
fn writes_outside_the_cluster_win_no_election_and_are_saved() -> Result<()> {
    for is_primary in [false, true] {
        let mut nodes = start_seeded_shard()?;
        let primary = nodes.primaries()[0];
        let outsider = if is_primary { primary } else { (primary + 1) % 3 };
        (0..3).try_for_each(|node| nodes.stop(node))?;
        (0..3).for_each(|node| nodes.kill(node));
        set_outside_the_cluster(&nodes, outsider, "outside", &"x".repeat(10_000))?;
        (0..3).try_for_each(|node| nodes.restart_node(node))?;
        nodes.wait_until_healthy()?;
        assert_eq!(nodes.client().run(&["EXISTS", "outside"])?, Reply::Integer(0));
        wait_until("the node has synced", || {
            Ok(nodes[outsider].call(&["DBSIZE"])? == Reply::Integer(1))
        })?;
        assert_eq!(saved_keys(&nodes, outsider)?, Reply::Integer(2));
    }
    Ok(())
}

#[test]
fn the_first_seed_keeps_its_keys_if_new_nodes_start_with_it() -> Result<()> {
    let mut nodes = start_seeded_shard()?;
    (0..3).for_each(|node| nodes.kill(node));
    for node in 0..3 {
        std::fs::remove_file(nodes.data_dir(node).join("nodes.conf"))?;
    }
    for node in [1, 2] {
        std::fs::remove_dir_all(nodes.data_dir(node).join("appendonlydir"))?;
        nodes.restart_node(node)?;
    }
    // A layout would give the first seed only a third of the slots.
    nodes.set_at_next_start(0, "cluster-initial-primaries", "3");
    nodes.set_at_next_start(0, "cluster-replicas-per-primary", "0");
    nodes.restart_node(0)?;
    wait_for_info(&nodes[0], "cluster_state:ok")?;
    wait_for_info(&nodes[0], "cluster_known_nodes:3")?;
    assert_eq!(nodes.cluster_info(0, "cluster_size")?, "1");
    assert_eq!(nodes[0].text(&["GET", "k"])?, "v");
    Ok(())
}
