//! The state of slot migrations between node groups. In an atomic migration, a single log entry changes the slots'
//! owner. A legacy migration uses the marks set by CLUSTER SETSLOT MIGRATING and IMPORTING.
//!
//! Must not know: how keys are transferred.

use std::collections::BTreeSet;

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
    /// The slots in which the [group with the strays](Migration::group_with_strays) may have keys that no other group has.
    /// These are all slots until the target has accepted the migration, and later those that the group has used again.
    /// After a recovery, they are all slots again.
    pub unproven: SlotSet,
}

impl Migration {
    /// Returns the group whose keys in the slots are not needed after the migration has ended.
    pub fn group_with_strays(&self) -> NodeGroupId {
        match self.phase {
            MigrationPhase::Committed => self.from,
            MigrationPhase::Running | MigrationPhase::Cancelled(_) => self.to,
        }
    }

    /// Returns the data that the source drops after the commit.
    pub fn dropped(&self) -> super::Dropped {
        super::Dropped::Slots {
            from: self.from,
            to: self.to,
        }
    }
}

/// The MIGRATING and IMPORTING marks that CLUSTER SETSLOT has set on one slot. The marks survive a failover because
/// they refer to node groups rather than nodes.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct OpenSlot {
    /// The node group that CLUSTER SETSLOT MIGRATING named as the target. If a client asks the slot's owner for a
    /// missing key, the owner replies with an ASK redirect to this group.
    pub migrating_to: Option<NodeGroupId>,
    /// The node groups that import the slot. They accept commands for it after ASKING, and may have the only copy of some
    /// keys. A group's mark ends only when it gets the slot, or by [`super::ClusterEntry::EndImports`].
    pub importers: BTreeSet<NodeGroupId>,
}

impl OpenSlot {
    /// Iterates over the node groups that a mark names as a target. Usually the same one comes twice.
    pub fn targets(&self) -> impl Iterator<Item = NodeGroupId> {
        self.migrating_to.iter().chain(&self.importers).copied()
    }
}
