//! Log entries, which describe changes to the cluster state. An entry is only a request and may be rejected. Every node
//! runs the same validation when it applies the entry.
//!
//! Must not know: the encoding (see `codec`), Raft.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::former::Former;
use super::intent::Intent;
use super::lineage::{DataPosition, HistoryId};
use super::node::{Endpoint, FailoverProfile};
use super::patch::Piece;
use crate::ids::{MigrationId, NodeGroupId, NodeId, RaftId};
use crate::slots::SlotSet;

/// A joining node and the slots that it already owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    /// The node's ID.
    pub id: NodeId,
    /// The node's Raft ID, generated for this cluster.
    pub raft_id: RaftId,
    /// The node's addresses.
    pub endpoint: Endpoint,
    /// ID of the node group that has this node as its primary.
    pub node_group: NodeGroupId,
    /// The slots that the node served before joining.
    pub slots: SlotSet,
}

/// The cause of a failover. Each kind of failover has its own preconditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverKind {
    /// Started by the leader because the primary is dead. Requires an in-sync replica.
    Automatic,
    /// CLUSTER FAILOVER: both nodes cooperate, and the replica has all the data. Requires an in-sync replica.
    Manual,
    /// CLUSTER FAILOVER FORCE or TAKEOVER: the operator accepts that writes may be lost.
    Forced,
    /// Started by the leader while no in-sync replica has its data in memory. The replica's history is at least as long
    /// as that of a member that had every acknowledged write.
    LongestHistory,
    /// Started by the leader although the chosen member may lack acknowledged writes. That member may be the restarted
    /// primary.
    Lossy,
}

impl FailoverKind {
    /// Returns `true` if the leader starts this kind of failover.
    pub fn is_automatic(self) -> bool {
        match self {
            Self::Automatic | Self::LongestHistory | Self::Lossy => true,
            Self::Manual | Self::Forced => false,
        }
    }
}

/// A fencing token. It records the epoch that a node group had when the proposer decided on a change. The change is
/// rejected if the group has failed over since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The node group.
    pub node_group: NodeGroupId,
    /// The epoch that the node group had when the proposer created the change.
    pub epoch: u64,
}

/// A change of the cluster's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterEntry {
    /// An entry that changes nothing. A node proposes it in order to catch up: after applying the barrier, the node has
    /// applied all earlier entries too.
    Barrier,
    /// Adds a node as the primary of a new node group (CLUSTER MEET). It joins the Raft group as a learner.
    NodeJoin(Newcomer),
    /// Removes a node that neither owns nor imports slots (CLUSTER FORGET).
    NodeLeave {
        /// The node to remove.
        node: NodeId,
    },
    /// Changes a node's addresses.
    NodeInfo {
        /// The node whose addresses change.
        node: NodeId,
        /// The new addresses.
        endpoint: Endpoint,
    },
    /// Sets the voters. All other nodes become learners.
    SetVoters {
        /// The new voters. The list must not be empty. The proposer is responsible for choosing an odd number of
        /// voters.
        voters: Vec<NodeId>,
    },
    /// Assigns unowned slots to a node (CLUSTER ADDSLOTS).
    AssignSlots {
        /// The primary that receives the slots.
        node: NodeId,
        /// The slots.
        slots: SlotSet,
    },
    /// Gives slots to a primary without moving any keys, even if another node group owns them. This implements CLUSTER
    /// DELSLOTS plus ADDSLOTS in one transaction. If another node group may still have keys in one of the slots, that
    /// group gets an IMPORTING mark for the slot.
    TakeSlots {
        /// The primary that receives the slots.
        node: NodeId,
        /// The slots.
        slots: SlotSet,
    },
    /// Unassigns slots (CLUSTER DELSLOTS).
    RemoveSlots {
        /// The slots; each must have an owner.
        slots: SlotSet,
        /// The expected owner, for CLUSTER FLUSHSLOTS. The entry is rejected unless the given node's group owns all of
        /// `slots`. `None` skips the check.
        node: Option<NodeId>,
    },
    /// Reassigns slots immediately, regardless of their current owner, and clears their MIGRATING marks (CLUSTER SETSLOT
    /// NODE). As in Redis, only the new owner stops importing. Another importer may still have keys of the slot.
    MoveSlots {
        /// The primary that receives the slots.
        to: NodeId,
        /// The slots.
        slots: SlotSet,
        /// The expected epochs of node groups. The change is rejected if any of these groups has failed over in the
        /// meantime.
        fences: Vec<Fence>,
    },
    /// Marks a slot as migrating away from its owner, or clears that mark (CLUSTER SETSLOT MIGRATING).
    MarkMigrating {
        /// The slot.
        slot: u16,
        /// The migration target. It must be the primary of another node group. `None` clears the MIGRATING state.
        to: Option<NodeId>,
    },
    /// Adds a node group to the importers of a slot (CLUSTER SETSLOT IMPORTING).
    MarkImporting {
        /// The slot.
        slot: u16,
        /// The primary that imports the slot. It must not be the slot's owner.
        importer: NodeId,
    },
    /// Removes a node group from the importers of slots. Only its primary knows whether it has keys in them, so only that
    /// node proposes this, unless an operator gives it up with CLUSTER FORGET.
    EndImports {
        /// The primary that imports the slots.
        importer: NodeId,
        /// The slots.
        slots: SlotSet,
    },
    /// Atomically sets up a cluster that has no assigned slots: divides all slots among the primaries and attaches
    /// their replicas (`cluster-initial-primaries`).
    Layout {
        /// Each primary with its replicas. Every listed node must currently be alone in its node group.
        node_groups: Vec<(NodeId, Vec<NodeId>)>,
    },
    /// Reports the role that a node had before the conversion from Redis Cluster. The entry is rejected if any slot is
    /// assigned. When every node of the old cluster has reported, the old roles and slots are restored.
    Former {
        /// The node that reports its former role.
        node: NodeId,
        /// The node's former role and slots.
        former: Former,
        /// All nodes that the reporting node knew in the Redis Cluster.
        others: Vec<NodeId>,
    },
    /// Stops waiting for a missing node, so that the conversion from Redis Cluster can continue (CLUSTER FORGET).
    GiveUp {
        /// A node that has not reported its former role.
        node: NodeId,
    },
    /// Makes a node a replica (CLUSTER REPLICATE). If the node has replicas, they also move to the new primary.
    SetReplica {
        /// The node that becomes a replica. It must own no slots, or already be a replica.
        node: NodeId,
        /// The primary that `node` will replicate.
        primary: NodeId,
    },
    /// Exchanges the node groups of two replicas. Both must have announced that they may move.
    SwapReplicas {
        /// A replica.
        one: NodeId,
        /// A replica of another node group.
        other: NodeId,
    },
    /// Makes a replica the primary of a new, empty node group (CLUSTER RESET, REPLICATE NO ONE).
    Detach {
        /// The replica that leaves its node group.
        node: NodeId,
        /// ID of the new node group.
        node_group: NodeGroupId,
    },
    /// Updates the in-sync set, which contains the replicas that have every acknowledged write. The primary proposes
    /// this entry.
    InSync {
        /// The node group and its epoch, as seen by the primary.
        fence: Fence,
        /// Replicas that have caught up.
        add: Vec<NodeId>,
        /// Replicas that no longer keep up.
        remove: Vec<NodeId>,
    },
    /// Records the replication history of a node group's primary. The primary proposes this entry.
    History {
        /// The node group and its epoch, as seen by the primary.
        fence: Fence,
        /// The primary's history.
        history: HistoryId,
        /// The position of the primary's data when that history began.
        parent: DataPosition,
    },
    /// Records the settings of a node that decide failovers.
    Profile {
        /// The node.
        node: NodeId,
        /// The new settings.
        profile: FailoverProfile,
    },
    /// Promotes a replica and demotes its primary.
    Failover {
        /// The node group and its epoch, as seen by the proposer.
        fence: Fence,
        /// The replica to promote.
        to: NodeId,
        /// The trigger of the failover.
        kind: FailoverKind,
        /// The replica's restart counter, or 0 if unknown. The leader fills it in when it appends the entry. A
        /// different counter later means that the replica restarted after the leader checked its data.
        incarnation: u64,
    },
    /// Starts a slot migration (CLUSTER MIGRATESLOTS, CLUSTER MIGRATION IMPORT).
    MigrationBegin {
        /// A new, unused ID.
        id: MigrationId,
        /// The source node group. It must own all of `slots`.
        from: Fence,
        /// The target node group.
        to: Fence,
        /// The slots.
        slots: SlotSet,
    },
    /// Records that the target of a migration has no keys of its own in the slots. It imports nothing before this entry.
    MigrationAccept {
        /// The migration.
        id: MigrationId,
    },
    /// Completes a migration by transferring ownership of the slots.
    MigrationCommit {
        /// The migration.
        id: MigrationId,
    },
    /// Cancels a migration, leaving the slots with the source (CLUSTER CANCELSLOTMIGRATIONS, or a failure).
    MigrationCancel {
        /// The migration.
        id: MigrationId,
        /// The reason, shown to operators.
        reason: String,
    },
    /// Sets or deletes a cluster-wide user (ACL SETUSER, DELUSER).
    Acl {
        /// The user's name.
        user: Bytes,
        /// The complete rules in ACL SAVE format, with hashed passwords.
        ///
        /// A value that [`is_deleted_user`] deletes the user on all nodes. The cluster keeps it as a tombstone, because some
        /// nodes may still define the user in their files. `None` removes the cluster's record of the user.
        rules: Option<Bytes>,
    },
    /// Loads or deletes a function library (FUNCTION LOAD, DELETE).
    Function {
        /// The library's name.
        library: Bytes,
        /// The library's code, or `None` to delete the library.
        code: Option<Bytes>,
    },
    /// Replaces all libraries (FUNCTION FLUSH, RESTORE).
    ReplaceFunctions {
        /// Library code by name.
        libraries: BTreeMap<Bytes, Bytes>,
    },
    /// Atomically sets configuration values for the whole cluster (CONFIG SET).
    Settings {
        /// The values by the names of their directives.
        values: BTreeMap<String, Bytes>,
        /// New rules for the user `default`, as in [`ClusterEntry::Acl`]. `requirepass` changes that user's password.
        default_user: Option<Bytes>,
    },
    /// Atomically sets and deletes search definitions, for commands such as FT.CREATE.
    Definitions {
        /// The [`super::ClusterState::definitions_index`] that the proposer saw when it computed the changes. The entry
        /// is rejected if any definition has changed since then.
        based_on: u64,
        /// The new values by name. `None` deletes the definition.
        changes: BTreeMap<Bytes, Option<Bytes>>,
    },
    /// Edits one search definition, for commands such as FT.DICTADD.
    PatchDefinition {
        /// The [`super::ClusterState::definitions_index`] of the old value.
        based_on: u64,
        /// The definition's name.
        name: Bytes,
        /// The parts of the new value.
        pieces: Vec<Piece>,
    },
    /// Raises the cluster's feature level. The leader proposes this entry when all members understand the level.
    RaiseLevel {
        /// The new level.
        level: u32,
    },
    /// Replaces the cluster's intent.
    SetIntent(Intent),
    /// Applies an entry only to the state for which it was planned.
    Guarded {
        /// The result of [`super::ClusterState::revision_for`] that the proposer saw.
        revision: u64,
        /// An entry for which [`ClusterEntry::can_be_guarded`] holds.
        entry: Box<ClusterEntry>,
    },
}

/// A Raft membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange<'a> {
    /// Adds a node. See [`ClusterEntry::NodeJoin`].
    Join(&'a Newcomer),
    /// Removes a node. See [`ClusterEntry::NodeLeave`].
    Leave(NodeId),
    /// Replaces the set of voters. See [`ClusterEntry::SetVoters`].
    Voters(&'a [NodeId]),
}

/// Returns `true` if the text of a cluster-wide user marks it as deleted: no rule follows its earlier passwords.
pub fn is_deleted_user(text: &[u8]) -> bool {
    text.is_empty() || text.ends_with(b" resetpass ")
}

impl ClusterEntry {
    /// Returns the entry that changes one setting.
    pub fn setting(name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Self::Settings {
            values: [(name.into(), value.into())].into(),
            default_user: None,
        }
    }

    /// Returns `true` if the entry may be inside [`ClusterEntry::Guarded`], where the Raft leader does not inspect it.
    pub fn can_be_guarded(&self) -> bool {
        matches!(
            self,
            Self::SetIntent(_)
                | Self::SetReplica { .. }
                | Self::Detach { .. }
                | Self::MigrationBegin { .. }
                | Self::ReplaceFunctions { .. }
        ) || self.user().is_some()
    }

    /// Returns the name of the user that the entry changes, if any.
    pub fn user(&self) -> Option<&[u8]> {
        if let Self::Acl { user, .. } = self {
            return Some(user);
        }
        matches!(
            self,
            Self::Settings {
                default_user: Some(_),
                ..
            }
        )
        .then_some(b"default")
    }

    /// Returns `true` if the entry changes Raft membership and so must be proposed as a configuration change.
    pub fn changes_members(&self) -> bool {
        self.member_change().is_some()
    }

    /// Returns the entry's Raft membership change, if any.
    pub fn member_change(&self) -> Option<MemberChange<'_>> {
        match self {
            ClusterEntry::NodeJoin(newcomer) => Some(MemberChange::Join(newcomer)),
            ClusterEntry::NodeLeave { node } => Some(MemberChange::Leave(*node)),
            ClusterEntry::SetVoters { voters } => Some(MemberChange::Voters(voters)),
            ClusterEntry::Barrier
            | ClusterEntry::NodeInfo { .. }
            | ClusterEntry::AssignSlots { .. }
            | ClusterEntry::TakeSlots { .. }
            | ClusterEntry::RemoveSlots { .. }
            | ClusterEntry::MoveSlots { .. }
            | ClusterEntry::MarkMigrating { .. }
            | ClusterEntry::MarkImporting { .. }
            | ClusterEntry::EndImports { .. }
            | ClusterEntry::Layout { .. }
            | ClusterEntry::Former { .. }
            | ClusterEntry::GiveUp { .. }
            | ClusterEntry::SetReplica { .. }
            | ClusterEntry::SwapReplicas { .. }
            | ClusterEntry::Detach { .. }
            | ClusterEntry::InSync { .. }
            | ClusterEntry::History { .. }
            | ClusterEntry::Profile { .. }
            | ClusterEntry::Failover { .. }
            | ClusterEntry::MigrationBegin { .. }
            | ClusterEntry::MigrationAccept { .. }
            | ClusterEntry::MigrationCommit { .. }
            | ClusterEntry::MigrationCancel { .. }
            | ClusterEntry::Acl { .. }
            | ClusterEntry::Function { .. }
            | ClusterEntry::ReplaceFunctions { .. }
            | ClusterEntry::Settings { .. }
            | ClusterEntry::PatchDefinition { .. }
            | ClusterEntry::RaiseLevel { .. }
            | ClusterEntry::SetIntent(_)
            | ClusterEntry::Guarded { .. }
            | ClusterEntry::Definitions { .. } => None,
        }
    }
}
