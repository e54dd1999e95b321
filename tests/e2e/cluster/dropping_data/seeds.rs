//! Tests what a node with keys does when it starts without its cluster file, or after writes outside the cluster.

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

/// Starts a killed node, and checks that it waits for the cluster that has written its data files.
fn restart_as_former_member(nodes: &mut Cluster, node: usize) -> Result<()> {
    nodes.restart_node(node)?;
    wait_until("the node has decided", || {
        Ok(nodes[node].log().contains("keys of a cluster member")
            || nodes.cluster_info(node, "cluster_slots_assigned")? != "0")
    })?;
    assert_eq!(nodes.cluster_info(node, "cluster_slots_assigned")?, "0");
    ensure!(nodes[node].call(&["SET", "k", "w"])?.is_error());
    Ok(())
}

#[test]
fn a_first_seed_that_has_lost_its_cluster_file_waits_for_the_other_seeds() -> Result<()> {
    let mut nodes = start_seeded_shard()?;
    (0..3).for_each(|node| nodes.kill(node));
    std::fs::remove_file(nodes.data_dir(0).join("nodes.conf"))?;
    restart_as_former_member(&mut nodes, 0)?;
    (1..3).try_for_each(|node| nodes.restart_node(node))?;
    wait_for_info(&nodes[0], "cluster_known_nodes:4")?;
    wait_until_set_aside(&nodes, 0, 1)
}

#[test]
fn a_former_member_without_seeds_takes_slots_only_from_an_operator() -> Result<()> {
    for (appendonly, preamble) in [("no", "yes"), ("yes", "yes"), ("yes", "no")] {
        let mut nodes = Cluster::single(&[
            ("appendonly", appendonly),
            ("aof-use-rdb-preamble", preamble),
            ("cluster-initial-primaries", "1"),
            ("cluster-replicas-per-primary", "0"),
        ])?;
        wait_for_info(&nodes[0], "cluster_state:ok")?;
        set(&nodes, "k", "v")?;
        nodes[0].ok("SAVE")?;
        nodes.kill(0);
        std::fs::remove_file(nodes.data_dir(0).join("nodes.conf"))?;
        restart_as_former_member(&mut nodes, 0)?;

        // The files that the waiting node writes still belong to the cluster.
        nodes[0].ok("SAVE")?;
        nodes[0].call(&["BGREWRITEAOF"])?;
        wait_until("the rewrite has ended", || {
            let info = nodes[0].text(&["INFO", "persistence"])?;
            Ok(info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0"))
        })?;
        nodes.kill(0);
        restart_as_former_member(&mut nodes, 0)?;

        nodes[0].ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
        wait_for_info(&nodes[0], "cluster_state:ok")?;
        assert_eq!(nodes[0].text(&["GET", "k"])?, "v");
    }
    Ok(())
}

#[test]
fn the_first_seed_takes_the_slots_of_a_standalone_server_if_no_cluster_runs() -> Result<()> {
    let mut nodes = start_seeded_shard()?;
    (0..3).for_each(|node| nodes.kill(node));
    std::fs::remove_file(nodes.data_dir(0).join("nodes.conf"))?;
    set_outside_the_cluster(&nodes, 0, "k", "v")?;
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
    set_outside_the_cluster(&nodes, 0, "k", "v")?;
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
