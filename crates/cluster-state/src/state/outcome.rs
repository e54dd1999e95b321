//! The result of applying an entry: its changes, or the reason it was rejected.
//!
//! Must not know: how results are reported to clients.

use bytes::Bytes;

use crate::ids::{MigrationId, NodeGroupId, NodeId, RaftId};
use crate::slots::SlotSet;

/// A change made by an entry, reported to observers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// A node joined.
    Joined(NodeId),
    /// A node left the cluster and the Raft group.
    Left(NodeId, RaftId),
    /// A node's addresses changed.
    Moved(NodeId),
    /// The set of voters changed.
    Voters,
    /// Slots changed owner. `None` means unassigned.
    Slots {
        /// The slots.
        slots: SlotSet,
        /// The previous owner.
        from: Option<NodeGroupId>,
        /// The new owner.
        to: Option<NodeGroupId>,
    },
    /// A slot's MIGRATING or IMPORTING state changed (CLUSTER SETSLOT).
    Marks,
    /// A node group has a new primary.
    Promoted {
        /// The node group.
        node_group: NodeGroupId,
        /// The old primary.
        from: NodeId,
        /// The new primary.
        to: NodeId,
    },
    /// A node moved to another node group or changed its role, for a reason other than a failover.
    Role(NodeId),
    /// A node group's in-sync set changed.
    InSync(NodeGroupId),
    /// A node group has a new replication history.
    History(NodeGroupId),
    /// The settings of a node that decide failovers changed.
    Profile(NodeId),
    /// A migration changed its phase.
    Migration(MigrationId),
    /// A user changed.
    Acl(Bytes),
    /// Function libraries changed.
    Functions,
    /// A setting changed.
    Setting(String),
    /// Search definitions changed.
    Definitions,
    /// The feature level rose to this value.
    FeatureLevel(u32),
    /// The state of the conversion from Redis Cluster changed.
    Former,
    /// The intent changed.
    Intent,
}

/// The changes made by an entry. Empty if the entry was a no-op.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The entry's log index.
    pub index: u64,
    /// The changes, in order.
    pub changes: Vec<ClusterChange>,
}

/// The reason an entry was rejected. A rejected entry leaves the state unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// No such node.
    #[error("Unknown node {0}")]
    UnknownNode(NodeId),
    /// No such node group.
    #[error("Unknown shard {0}")]
    UnknownNodeGroup(NodeGroupId),
    /// The migration does not exist or has finished.
    #[error("No such migration is running: {0}")]
    UnknownMigration(MigrationId),
    /// The ID is already in use.
    #[error("The name is taken: {0}")]
    Taken(String),
    /// A node wants to join with the ID of a member, as after CLUSTER RESET SOFT.
    #[error(
        "The cluster still lists node {0}. Run CLUSTER FORGET for it on a member, and then repeat the join"
    )]
    StillMember(NodeId),
    /// The address is too long or contains invalid characters.
    #[error("Invalid address")]
    InvalidAddress,
    /// A limit was exceeded.
    #[error("Limit reached: {0}")]
    Limit(&'static str),
    /// The proposing node has too little memory for a larger state. The value is its budget, in bytes.
    #[error(
        "Limit reached: the cluster's users, functions, settings and search definitions can have at most {0} bytes, \
         an eighth of this node's memory. Delete some, or raise maxmemory"
    )]
    MemoryBudget(usize),
    /// A joining node does not understand the cluster's feature level.
    #[error(
        "The cluster uses feature level {cluster}, but the joining node supports only level {own}. Upgrade that node, \
         or raise its cluster-feature-level"
    )]
    FeatureLevel {
        /// The cluster's level.
        cluster: u32,
        /// The joining node's level.
        own: u32,
    },
    /// No slots were given.
    #[error("No slots")]
    NoSlots,
    /// Slots are already assigned, so an initial layout is not possible.
    #[error("The cluster has slots already")]
    LaidOut,
    /// The cluster cannot get an initial slot layout, because it is being converted from Redis Cluster. The conversion
    /// restores the old layout.
    #[error("The nodes had slots in a Redis Cluster, and are waiting for its other nodes")]
    HadSlots,
    /// The slot already has an owner.
    #[error("Slot {0} is already busy")]
    SlotBusy(u16),
    /// The slot has no owner.
    #[error("Slot {0} is already unassigned")]
    SlotUnassigned(u16),
    /// The slot is not owned by the given node.
    #[error("Slot {0} is not owned by the node")]
    NotOwner(u16),
    /// The slot is part of a running atomic migration.
    #[error("Slot {0} is being migrated")]
    SlotMigrating(u16),
    /// Source and target are the same.
    #[error("Source and target are the same node")]
    SameNode,
    /// The node is a replica, but the entry requires a primary.
    #[error("Node {0} is a replica, not a primary")]
    NotPrimary(NodeId),
    /// The node is not a replica in this node group.
    #[error("Node {0} is not a replica of the shard")]
    NotReplica(NodeId),
    /// The node is a primary, has keys, or does not allow replica migration.
    #[error("Node {0} is not a replica that may move")]
    NotMovable(NodeId),
    /// The node owns slots.
    #[error("To set a master the node must be empty and without assigned slots.")]
    HasSlots(NodeId),
    /// The node imports this slot key by key, so it may have the only copy of some keys.
    #[error(
        "Node {0} imports slot {1}, and may have the only copy of some keys. Let that move finish, or run \
         redis-cli --cluster fix"
    )]
    ImportsSlot(NodeId, u16),
    /// The node has replicas.
    #[error("Node {0} has replicas")]
    HasReplicas(NodeId),
    /// The node group had a failover after the proposer created this entry.
    #[error("Stale epoch {given} of shard {node_group}, it is {current}")]
    StaleEpoch {
        /// The node group.
        node_group: NodeGroupId,
        /// The epoch in the entry.
        given: u64,
        /// The current epoch.
        current: u64,
    },
    /// The replica may lack acknowledged writes.
    #[error("Replica {0} is not in sync")]
    NotInSync(NodeId),
    /// A node would drop data that must be kept.
    #[error("The data must stay where it is: {0}")]
    Drop(#[from] super::DropRefusal),
    /// The voter list would be empty or contain a duplicate.
    #[error("Invalid set of voters")]
    InvalidVoters,
    /// The last node cannot leave.
    #[error("The last node of a cluster cannot leave it")]
    LastNode,
    /// Another entry changed the definitions after the proposer had read them.
    #[error("The search definitions were changed concurrently")]
    DefinitionsChanged,
    /// Another entry changed the state after the proposer had read it.
    #[error("The cluster state was changed concurrently")]
    StateChanged,
    /// The proposal was already applied.
    #[error("The proposal was applied before")]
    Duplicate,
    /// A newer proposal from the same node was applied before this entry. This error applies only to kinds of entries
    /// that must be applied in order.
    #[error("A later proposal of the same node was applied first")]
    Overtaken,
}
