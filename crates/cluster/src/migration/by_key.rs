//! The source side of a key-by-key migration: decides whether MIGRATE may delete the keys that it has sent.
//!
//! Must not know: how keys are sent.

use std::time::Duration;

use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::{DropRefusal, Dropped, Observed};

use crate::Cluster;

/// Returns the number of the target's replicas that must have a key of `slot` before this node deletes it. That is 0
/// unless the slot is migrating or importing, because the target is then no known node.
///
/// # Errors
/// Returns the reason why the keys must stay.
pub fn required_replicas(cluster: &Cluster, slot: u16) -> Result<usize, DropRefusal> {
    let view = cluster.view();
    let (Some(own), Some(marks)) = (view.my_node_group(), view.state.open_slots.get(&slot)) else {
        return Ok(0);
    };
    let owner = view.state.owner(slot).map(|group| group.id);
    let mut groups = (marks.migrating_to.into_iter())
        .chain(owner)
        .chain(marks.targets());
    let Some(to) = groups.find(|id| *id != own.id) else {
        return Ok(0);
    };
    // The target's primary shows that it is up and has room by accepting the keys.
    let observed = Observed {
        has_data: &|node: NodeId| view.state.is_primary(node) || cluster.is_up(&view, node),
        needed_bytes: 0,
    };
    let copies = view
        .state
        .check_drop(Dropped::Keys { from: own.id, to }, observed)?;
    Ok(copies - 1)
}

/// Waits until [`required_replicas`] succeeds, for at most `timeout` and `cluster-node-timeout`.
pub async fn wait_for_replicas(cluster: &Cluster, slot: u16, timeout: Duration) {
    let timeout = timeout.min(cluster.engine.config.cluster_node_timeout());
    let are_in_sync = cluster
        .view_changed
        .until(|| required_replicas(cluster, slot).ok());
    let _caller_checks_again = tokio::time::timeout(timeout, are_in_sync).await;
}
