//! The state of slot migrations between node groups. In an atomic migration, a single log entry changes the slots'
//! owner. A legacy migration uses the marks set by CLUSTER SETSLOT MIGRATING and IMPORTING.
//!
//! Must not know: how keys are transferred.

use super::Fence;
use crate::ids::{MigrationId, NodeGroupId};
use crate::slots::SlotSet;

/// Number of finished migrations kept for CLUSTER GETSLOTMIGRATIONS.
pub const REMEMBERED_MIGRATIONS: usize = 64;
/// Maximum number of concurrent migrations.
pub const MAX_MIGRATIONS: usize = 1024;

/// The phase of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MigrationPhase {
    /// The source is sending keys and still owns the slots.
    Running,
    /// The target owns the slots.
    Committed,
    /// Cancelled for the given reason. The source kept the slots.
    Cancelled(String),
}

/// An atomic migration of slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migration {
    /// The migration's ID.
    pub id: MigrationId,
    /// The source node group.
    pub from: NodeGroupId,
    /// The target node group.
    pub to: NodeGroupId,
    /// The slots.
    pub slots: SlotSet,
    /// The current phase.
    pub phase: MigrationPhase,
    /// Log index of the entry that started the migration.
    pub begun: u64,
}

/// The MIGRATING and IMPORTING marks that CLUSTER SETSLOT has set on one slot. The marks survive a failover because
/// they refer to node groups rather than nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct OpenSlot {
    /// The node group that CLUSTER SETSLOT MIGRATING named as the target. If a client asks the slot's owner for a
    /// missing key, the owner replies with an ASK redirect to this group.
    pub migrating_to: Option<NodeGroupId>,
    /// The node group marked with SETSLOT IMPORTING. It accepts commands for the slot after ASKING.
    pub importing: Option<NodeGroupId>,
}

/// The source and the target of a key-by-key migration, as seen by the node that proposes the Raft entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReshardPair {
    /// The proposer's node group.
    pub own: Fence,
    /// The other node group.
    pub partner: Fence,
    /// True if the slots move from `own` to `partner`.
    pub is_source: bool,
}

impl ReshardPair {
    /// Returns the node group that gives up the slots.
    pub fn source(&self) -> NodeGroupId {
        if self.is_source {
            self.own.node_group
        } else {
            self.partner.node_group
        }
    }

    /// Returns the node group that receives the slots.
    pub fn target(&self) -> NodeGroupId {
        if self.is_source {
            self.partner.node_group
        } else {
            self.own.node_group
        }
    }
}

/// A batch of SETSLOT changes, committed as one Raft entry (ADR 0037). Either the source or the target of a reshard
/// proposes the batch. Each slot set below has a precondition, and slots that do not meet it are skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReshardBatch {
    /// The source and target node groups. If `pair.partner` has had a failover since the batch was proposed, `reserve`
    /// and `finish` are ignored.
    pub pair: ReshardPair,
    /// Slots to prepare for migration. First the target marks a slot as IMPORTING. Only then may the source mark it as
    /// MIGRATING.
    pub reserve: SlotSet,
    /// Slots to return to their normal state. First the source clears a slot's MIGRATING state. Only then may the
    /// target clear its IMPORTING state.
    pub release: SlotSet,
    /// Slots to transfer to the target. Each must be MIGRATING on the source and IMPORTING on the target.
    pub finish: SlotSet,
}
