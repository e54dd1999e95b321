//! Which replicas of this node have every write that clients were told of. The primary decides this ([`rule`]), all nodes agree on it,
//! and only such a replica is promoted automatically. Replies wait for these replicas ([`watch`]).
//! Must not know: how replicas are fed.

pub mod rule;
pub mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_consensus::NodeId;
use holdfast_consensus::state::View;
use holdfast_replication::primary::{Attached, Stage};

use crate::Cluster;

/// How many replicas in sync have not acknowledged everything before this offset of the log.
pub fn lacking(cluster: &Cluster, view: &View, offset: u64) -> usize {
    let Some(shard) = view.my_shard() else {
        return 0;
    };
    let connected = connected(cluster, &shard.in_sync);
    let have = connected
        .iter()
        .filter(|(_, replica)| replica.acked() >= offset)
        .count();
    shard.in_sync.len() - have
}

/// The replicas in sync that are connected, who has most first.
pub fn nearest(cluster: &Cluster, view: &View) -> Vec<NodeId> {
    let Some(shard) = view.my_shard().filter(|_| view.is_primary()) else {
        return Vec::new();
    };
    let mut connected = connected(cluster, &shard.in_sync);
    connected.sort_by_cached_key(|(node, replica)| (std::cmp::Reverse(replica.acked()), *node));
    connected.into_iter().map(|(node, _)| node).collect()
}

/// The connections of those of these replicas that follow the log.
fn connected(cluster: &Cluster, replicas: &BTreeSet<NodeId>) -> Vec<(NodeId, Arc<Attached>)> {
    let follows = |node: &NodeId| {
        let replica = cluster.replication.primary.replica(*node)?;
        // Before it has its snapshot it has nothing, however little there is to have.
        let has_data = replica.stage() == Stage::Online && replica.has_acked() && !replica.client.is_killed();
        has_data.then_some((*node, replica))
    };
    replicas.iter().filter_map(follows).collect()
}
