//! Which replicas of this node have every write that clients were told of. The primary decides this ([`rule`]), all nodes agree on it,
//! and only such a replica is promoted automatically. Replies wait for these replicas ([`watch`]).
//! Must not know: how replicas are fed.

pub mod messages;
pub mod rule;
#[cfg(test)]
mod simulation;
pub mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_consensus::NodeId;
use holdfast_consensus::state::View;

use crate::config::ReplicationAcks;
use crate::replication::primary::{Attached, Stage};
use crate::server::Server;

/// Returns `true` if this node, as a replica, acknowledges only what its append-only file has. After a promotion that file
/// is all that a restart finds.
pub fn acknowledges_from_file(server: &Server) -> bool {
    server.cluster.get().is_some() && server.config.replication_acks() == ReplicationAcks::InSync
}

/// Returns the offset of the log that this replica may acknowledge.
pub fn offset_to_acknowledge(server: &Server) -> u64 {
    let end = server.log.end_offset();
    let stored = server
        .aof
        .stored_to(server)
        .filter(|_| acknowledges_from_file(server));
    stored
        .filter(|stored| *stored < server.log.changed_to())
        .unwrap_or(end)
}

/// How many replicas in sync have not acknowledged everything before this offset of the log.
pub fn lacking(server: &Server, view: &View, offset: u64) -> usize {
    let Some(shard) = view.my_shard() else {
        return 0;
    };
    let connected = connected(server, &shard.in_sync);
    let have = connected
        .iter()
        .filter(|(_, replica)| replica.acked() >= offset)
        .count();
    shard.in_sync.len() - have
}

/// The replicas in sync that are connected, who has most first.
pub fn nearest(server: &Server, view: &View) -> Vec<NodeId> {
    let Some(shard) = view.my_shard().filter(|_| view.is_primary()) else {
        return Vec::new();
    };
    let mut connected = connected(server, &shard.in_sync);
    connected.sort_by_cached_key(|(node, replica)| (std::cmp::Reverse(replica.acked()), *node));
    connected.into_iter().map(|(node, _)| node).collect()
}

/// The connections of those of these replicas that follow the log.
fn connected(server: &Server, replicas: &BTreeSet<NodeId>) -> Vec<(NodeId, Arc<Attached>)> {
    let follows = |node: &NodeId| {
        let replica = server.replication.primary.replica(*node)?;
        // Before it has its snapshot it has nothing, however little there is to have.
        let has_data = replica.stage() == Stage::Online && replica.has_acked() && !replica.client.is_killed();
        has_data.then_some((*node, replica))
    };
    replicas.iter().filter_map(follows).collect()
}
