//! Automatic cluster formation (`cluster-initial-primaries`).
//!
//! Once enough nodes have discovered each other through `cluster-seeds`, the Raft leader proposes which nodes become
//! primaries and which become replicas. The proposal is a single Raft entry. It takes effect only if no slot has an
//! owner yet, so a cluster is never formed twice. See docs/adr/0022-forming.md for the rationale.
//!
//! Must not know: how nodes agree.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_config::Param;
use holdfast_topology::NodeId;
use holdfast_topology::state::{ClusterEntry, ClusterState, Node};

use crate::Cluster;

/// Forms the cluster if that is still needed and this node is the leader. Called once a second.
pub fn form(cluster: &Arc<Cluster>) {
    let count = |param| usize::try_from(cluster.engine.config.int(param)).unwrap_or(0);
    let primaries = count(Param::ClusterInitialPrimaries);
    let view = cluster.view();
    let leads = || cluster.plane().group().leader == Some(view.me);
    let has_been_formed =
        || view.state.assigned() > 0 || !view.state.former.is_empty() || cluster.is_converting();
    if primaries == 0 || has_been_formed() || cluster.engine.is_loading() || !leads() {
        return;
    }
    let is_present = |node: &Node| node.id == view.me || is_present(cluster, node.id);
    let replicas = count(Param::ClusterReplicasPerPrimary);
    let Some(node_groups) = plan(&view.state, primaries, replicas, is_present) else {
        return;
    };
    if cluster.forming.swap(true, Ordering::AcqRel) {
        return;
    }
    let pending = cluster.plane().propose(ClusterEntry::Layout { node_groups });
    let cluster = Arc::clone(cluster);
    tokio::spawn(async move {
        match pending.await {
            Ok(_) => tracing::info!(
                "Cluster formed automatically: {primaries} primaries, {replicas} replicas each"
            ),
            Err(error) => tracing::warn!("Automatic cluster formation failed: {error}"),
        }
        cluster.forming.store(false, Ordering::Release);
    });
}

fn is_present(cluster: &Cluster, node: NodeId) -> bool {
    let peer = cluster.plane().peer(node);
    peer.linked && !peer.failed
}

/// Returns the primaries with their replicas, or `None` if there are too few nodes. Nodes are ordered by name and
/// address, so every node computes the same plan. Where possible, a replica is assigned to a primary on another host.
fn plan(
    state: &ClusterState,
    primaries: usize,
    replicas: usize,
    is_present: impl Fn(&Node) -> bool,
) -> Option<Vec<(NodeId, Vec<NodeId>)>> {
    let alone = |node: &&Node| {
        state
            .node_group_of(node.id)
            .is_some_and(|node_group| node_group.primary == node.id && node_group.replicas.is_empty())
    };
    let mut nodes: Vec<&Node> = state
        .nodes
        .values()
        .filter(alone)
        .filter(|node| is_present(node))
        .collect();
    nodes.sort_by_key(|node| {
        let at = &node.endpoint;
        (
            at.hostname.clone(),
            at.ip.parse::<IpAddr>().ok(),
            at.port,
            node.id,
        )
    });
    let wanted = primaries.checked_mul(replicas.checked_add(1)?)?;
    if wanted == 0 || nodes.len() < wanted {
        return None;
    }
    // Spread the primaries over as many hosts as possible.
    let mut rest: Vec<&Node> = nodes[..wanted].to_vec();
    let mut node_groups: Vec<Vec<&Node>> = Vec::new();
    for _ in 0..primaries {
        let taken: Vec<&str> = node_groups.iter().map(|node_group| host(node_group[0])).collect();
        node_groups.push(vec![take(&mut rest, |node| !taken.contains(&host(node)))]);
    }
    for _ in 0..replicas {
        for node_group in &mut node_groups {
            let hosts: Vec<&str> = node_group.iter().map(|node| host(node)).collect();
            node_group.push(take(&mut rest, |node| !hosts.contains(&host(node))));
        }
    }
    let ids = |node_group: Vec<&Node>| {
        let mut ids = node_group.into_iter().map(|node| node.id);
        ids.next().map(|primary| (primary, ids.collect()))
    };
    node_groups.into_iter().map(ids).collect()
}

/// Removes and returns the first node that matches `is_preferred`. Falls back to the first node in the list if there is
/// no match. `nodes` must not be empty.
fn take<'n>(nodes: &mut Vec<&'n Node>, is_preferred: impl Fn(&Node) -> bool) -> &'n Node {
    let at = nodes.iter().position(|node| is_preferred(node)).unwrap_or(0);
    nodes.remove(at)
}

fn host(node: &Node) -> &str {
    &node.endpoint.ip
}

/// Logs a startup warning if cluster formation is misconfigured.
pub fn warn(cluster: &Cluster) {
    let config = &cluster.engine.config;
    let seeds = !config.text(Param::ClusterSeeds).is_empty();
    if config.int(Param::ClusterInitialPrimaries) > 1 && !seeds {
        tracing::warn!(
            "cluster-initial-primaries needs other nodes, but no cluster-seeds are set to discover them"
        );
    }
}

#[cfg(test)]
mod tests {
    use holdfast_topology::state::{Endpoint, Newcomer};
    use holdfast_topology::{ClusterId, NodeGroupId, SlotSet};

    use super::*;

    fn newcomer(n: u8, ip: &str) -> Newcomer {
        Newcomer {
            id: NodeId::from_bytes([n; 20]),
            raft_id: u64::from(n),
            endpoint: Endpoint {
                ip: ip.to_owned(),
                port: 6379,
                bus_port: 16379,
                ..Endpoint::default()
            },
            node_group: NodeGroupId::from_bytes([n; 20]),
            slots: SlotSet::new(),
        }
    }

    fn state(ips: &[&str]) -> ClusterState {
        let mut ips = ips.iter().zip(1..);
        let (ip, n) = ips.next().expect("a node");
        let mut state =
            ClusterState::founded(ClusterId::from_bytes([9; 20]), newcomer(n, ip)).expect("a cluster");
        for (ip, n) in ips {
            state
                .apply(u64::from(n), &ClusterEntry::NodeJoin(newcomer(n, ip)))
                .expect("it joins");
        }
        state
    }

    fn numbers(shards: Option<Vec<(NodeId, Vec<NodeId>)>>) -> Option<Vec<Vec<u8>>> {
        let number = |id: NodeId| u8::from_str_radix(&id.as_str()[..2], 16).expect("hex");
        let all = |(primary, replicas): (NodeId, Vec<NodeId>)| {
            std::iter::once(primary).chain(replicas).map(number).collect()
        };
        shards.map(|shards| shards.into_iter().map(all).collect())
    }

    #[test]
    fn orders_nodes_by_address_and_places_replicas_on_other_hosts() {
        let all = |_: &Node| true;
        let hosts = state(&[
            "10.0.0.10",
            "10.0.0.9",
            "10.0.0.2",
            "10.0.0.3",
            "10.0.0.4",
            "10.0.0.5",
            "10.0.0.6",
        ]);
        assert_eq!(
            numbers(plan(&hosts, 3, 1, all)),
            Some(vec![vec![3, 6], vec![4, 7], vec![5, 2]])
        );
        let shared = state(&["10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.2"]);
        assert_eq!(
            numbers(plan(&shared, 2, 1, all)),
            Some(vec![vec![1, 4], vec![3, 2]])
        );
        let one_host = state(&["10.0.0.1"; 4]);
        assert_eq!(
            numbers(plan(&one_host, 2, 1, all)),
            Some(vec![vec![1, 3], vec![2, 4]])
        );
        assert_eq!(numbers(plan(&one_host, 1, 0, all)), Some(vec![vec![1]]));
    }

    #[test]
    fn waits_for_enough_reachable_unassigned_nodes() {
        let mut three = state(&["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
        assert_eq!(plan(&three, 2, 1, |_| true), None);
        assert_eq!(plan(&three, 3, 0, |node| node.endpoint.ip != "10.0.0.2"), None);
        assert_eq!(plan(&three, usize::MAX, usize::MAX, |_| true), None);
        let set = ClusterEntry::SetReplica {
            node: NodeId::from_bytes([2; 20]),
            primary: NodeId::from_bytes([1; 20]),
        };
        three.apply(9, &set).expect("a replica");
        assert_eq!(plan(&three, 3, 0, |_| true), None);
    }
}
