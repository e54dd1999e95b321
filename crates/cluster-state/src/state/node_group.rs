//! A node group: one primary and its replicas. The group also records which replicas have every acknowledged write
//! (ADR 0026).
//!
//! Must not know: the current replication offsets of the members.

use std::collections::BTreeSet;

use crate::ids::{NodeGroupId, NodeId};

/// One primary and its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeGroup {
    /// The node group's ID.
    pub id: NodeGroupId,
    /// The group's number in the slot owner table. Never 0. It may be reused after the group is removed.
    pub number: u16,
    /// The node that serves the group's slots.
    pub primary: NodeId,
    /// All members of the group except the primary.
    pub replicas: BTreeSet<NodeId>,
    /// The replicas that have every acknowledged write and so may be promoted.
    pub in_sync: BTreeSet<NodeId>,
    /// True once a replica has been in sync. A forced failover resets it, because the operator accepts a single copy.
    pub was_protected: bool,
    /// The config epoch, which is unique among node groups. The group gets a new epoch whenever its primary changes.
    /// Leases and proposals that carry the old epoch are then invalid.
    pub epoch: u64,
    /// The primary's restart counter at the time of its promotion, or 0 if unknown. If the counter is higher now, the
    /// primary has restarted and may have lost its data.
    pub incarnation: u64,
    /// The replication histories that the group has followed.
    pub lineage: super::Lineage,
}

impl NodeGroup {
    /// Returns a fencing token that holds the node group's current epoch.
    pub fn fence(&self) -> super::Fence {
        super::Fence {
            node_group: self.id,
            epoch: self.epoch,
        }
    }

    /// Iterates over the primary and then the replicas.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        std::iter::once(self.primary).chain(self.replicas.iter().copied())
    }
}
