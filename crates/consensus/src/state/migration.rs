//! State of slot migrations between node groups: atomic migrations, where one entry changes the owner, and the legacy
//! CLUSTER SETSLOT MIGRATING / IMPORTING marks. Must not know: how keys are transferred.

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

/// The CLUSTER SETSLOT marks on one slot. They refer to node groups, so they survive a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct OpenSlot {
    /// The target node group of SETSLOT MIGRATING. If the owner no longer has a key, it redirects the client there with
    /// ASK.
    pub migrating_to: Option<NodeGroupId>,
    /// SETSLOT IMPORTING: the node group that serves the slot to clients that send ASKING.
    pub importing: Option<NodeGroupId>,
}
