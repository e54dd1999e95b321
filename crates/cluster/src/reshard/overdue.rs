//! Tracks the reserved IMPORTING marks whose source did not release its own marks in time.
//!
//! The source may have failed, so these slots are shown as open. If it was only slow, they are released after all.
//!
//! Must not know: how a release is committed.

use holdfast_consensus::state::{NodeGroup, View};

use crate::Cluster;

/// Returns the overdue slots that no longer have both marks.
pub(super) fn releasable(cluster: &Cluster, view: &View) -> Vec<u16> {
    let overdue = cluster.reshard.overdue.lock();
    overdue
        .iter()
        .filter(|(slot, own)| !view.state.is_moving_to(own.node_group, **slot))
        .map(|(slot, _)| *slot)
        .collect()
}

/// Reserves the releasable marks again, so that the next batch releases them. `committing` must be locked.
pub(super) fn reclaim(cluster: &Cluster) {
    let (view, keyspace) = (cluster.view(), &cluster.engine.keyspace);
    for slot in releasable(cluster, &view) {
        let own = cluster.reshard.overdue.lock().remove(&slot);
        if let Some(own) = own
            && view.my_node_group().map(NodeGroup::fence) == Some(own)
            && view.state.marks(slot).importing == Some(own.node_group)
        {
            // Lock the shard, because the routing of a slot must not change while a script uses it.
            let _shard = keyspace.lock_one(keyspace.shard_of(slot));
            cluster
                .routing
                .reserved
                .update(own, |reserved| reserved.insert(slot));
        }
    }
}
