//! The in-sync set: the replicas that are known to have all writes that were acknowledged to clients.
//!
//! The primary chooses the members ([`rule`]), and the cluster commits the choice through Raft. Only members are
//! promoted automatically. A reply to a client is delayed until the members have the writes that it depends on
//! ([`watch`]).
//!
//! Must not know: how data is sent to replicas.

mod link_delay;
pub mod messages;
mod newcomers;
pub mod rule;
#[cfg(test)]
mod simulation;
pub mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_cluster_shape::WriteMinimum;
use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::View;
use holdfast_config::{Config, ReplicationAcks};
use holdfast_replication::primary::{AttachedReplica, ReplicaStage};

use crate::Cluster;
use crate::requests::{self, NodeRequest};

/// Returns the number of replicas that this node's directives require for a write.
pub(crate) fn write_minimum(config: &Config) -> WriteMinimum {
    let in_sync = config.min_in_sync_replicas();
    let connected = match config.min_replicas_max_lag_s() {
        0 => 0,
        _ => config.min_replicas_to_write(),
    };
    WriteMinimum {
        fixed: in_sync.unwrap_or(0).max(connected),
        follows_shape: in_sync.is_none() && config.replication_acks() == ReplicationAcks::InSync,
    }
}

/// Returns the value of `min-in-sync-replicas` that applies to this node's group.
///
/// `auto` requires nothing of a shard that has no slots or still waits for its first replica, so that creating and
/// removing shards refuses no writes.
pub(crate) fn required_replicas(config: &Config, view: &View) -> usize {
    config.min_in_sync_replicas().unwrap_or_else(|| {
        let is_required = WriteMinimum::of_shape(&view.state) > 0
            && config.replication_acks() == ReplicationAcks::InSync
            && view
                .my_node_group()
                .is_some_and(|group| group.was_protected && view.state.has_slots(group.id));
        usize::from(is_required)
    })
}

/// Returns the number of in-sync replicas that could take over now. A dead one stays in the set until it misses a write.
pub fn live_members(cluster: &Cluster, view: &View) -> usize {
    let members = view.my_node_group().into_iter().flat_map(|group| &group.in_sync);
    members
        .filter(|node| cluster.is_up(view, **node) && !cluster.in_sync.is_missing(**node))
        .count()
}

/// Waits until `primary` knows that this node is its replica. If the primary is empty, its next write then waits for
/// this node. Gives up after the failover time.
pub async fn notify_primary(cluster: &Cluster, primary: NodeId) {
    let timeout = cluster.routing.failover_time(&cluster.engine.config);
    let _learns_it_later = requests::send(cluster, primary, NodeRequest::ApplyState, timeout).await;
}

/// Returns this primary's replicas that have acknowledged the log up to `offset`.
pub(crate) fn having(cluster: &Cluster, view: &View, offset: u64) -> BTreeSet<NodeId> {
    let replicas = view
        .my_node_group()
        .map(|group| connected(cluster, &group.replicas));
    let acked = replicas
        .into_iter()
        .flatten()
        .filter(|(_, replica)| replica.acked() >= offset);
    acked.map(|(node, _)| node).collect()
}

/// Returns the number of in-sync replicas that must still acknowledge the log up to `offset`.
pub fn lacking(cluster: &Cluster, view: &View, offset: u64) -> usize {
    let having = having(cluster, view, offset);
    view.my_node_group()
        .map_or(0, |group| group.in_sync.difference(&having).count())
}

/// Returns `true` if this node is a replica that could not take over its primary's slots at a shutdown. To take over,
/// it must be connected and in the in-sync set, regardless of `replication-acks`. A replica that declines
/// promotion only has to be connected.
pub fn is_catching_up(cluster: &Cluster, view: &View) -> bool {
    let Some(node_group) = view.my_node_group().filter(|_| !view.is_primary()) else {
        return false;
    };
    let is_settled = node_group.in_sync.contains(&view.me) || declines_promotion(view, view.me);
    view.state.may_have_keys(node_group.id) && !(is_settled && cluster.replication.follower.is_up())
}

/// Returns `true` if this node is a connected replica whose acknowledgements the primary waits for.
pub fn is_awaited(cluster: &Cluster, view: &View) -> bool {
    let is_member = view
        .my_node_group()
        .is_some_and(|group| group.in_sync.contains(&view.me));
    is_member && cluster.replication.follower.is_up()
}

/// Returns `true` if the node does not want to be promoted, by its configuration or because it is shutting down.
pub(crate) fn declines_promotion(view: &View, node: NodeId) -> bool {
    let node = view.state.nodes.get(&node);
    node.is_some_and(|node| node.profile.declines_promotion)
}

/// Returns the connected in-sync replicas, most up to date first.
pub fn nearest(cluster: &Cluster, view: &View) -> Vec<NodeId> {
    let Some(node_group) = view.my_node_group().filter(|_| view.is_primary()) else {
        return Vec::new();
    };
    let mut connected = connected(cluster, &node_group.in_sync);
    connected.sort_by_cached_key(|(node, replica)| (std::cmp::Reverse(replica.acked()), *node));
    connected.into_iter().map(|(node, _)| node).collect()
}

/// Returns the nodes in `replicas` that are receiving the replication stream, each with its connection.
pub(crate) fn connected(
    cluster: &Cluster,
    replicas: &BTreeSet<NodeId>,
) -> Vec<(NodeId, Arc<AttachedReplica>)> {
    let follows = |node: &NodeId| {
        let replica = cluster.replication.primary.replica(*node)?;
        // `Online` only means that the snapshot was sent. Also require an acknowledgement, which shows that the replica
        // has loaded the snapshot.
        let has_data =
            replica.stage() == ReplicaStage::Online && replica.has_acked() && !replica.client.is_killed();
        has_data.then_some((*node, replica))
    };
    replicas.iter().filter_map(follows).collect()
}
