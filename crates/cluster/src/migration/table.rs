//! Keeps the progress of this node group's migrations in memory. The cluster state is the authority on whether a
//! migration is running and how it ended.
//!
//! Must not know: sockets, data.

use std::collections::BTreeMap;

use holdfast_cluster_state::MigrationId;
use holdfast_cluster_state::state::{Migration, MigrationPhase, View};
use parking_lot::Mutex;

use super::{CANCELLED_BY_OPERATOR, is_incoming, is_outgoing};

/// The stage of a migration on the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationStage {
    /// Queued, or waiting for a retry.
    #[default]
    Waiting,
    /// Connecting, and waiting for the target to clear the slots.
    Connecting,
    /// Sending the point-in-time snapshot.
    Snapshot,
    /// Sending the writes made since the snapshot.
    Changes,
    /// Writes are paused and ownership is about to change.
    Handoff,
}

impl MigrationStage {
    /// Returns the name shown by CLUSTER GETSLOTMIGRATIONS.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting-to-connect",
            Self::Connecting => "connecting",
            Self::Snapshot => "snapshotting",
            Self::Changes => "replicating",
            Self::Handoff => "failover-paused",
        }
    }
}

/// The reported status of one migration. Times are in Unix ms, or 0 if the event has not happened yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationStatus {
    /// When this node learned of the migration.
    pub created_ms: i64,
    /// When the first attempt started.
    pub started_ms: i64,
    /// When the migration ended.
    pub ended_ms: i64,
    /// When this status was last updated.
    pub updated_ms: i64,
    /// When the last message from the peer was received.
    pub ack_ms: i64,
    /// The current stage.
    pub stage: MigrationStage,
    /// Number of failed attempts.
    pub retries: u64,
    /// The error of the last failed attempt.
    pub last_error: String,
    /// How long writes were paused during the last attempt to transfer ownership, in ms.
    pub pause_ms: u64,
    /// Peak size of the old values kept for the snapshot, in bytes.
    pub images: u64,
}

/// The status of each migration, by id.
#[derive(Debug, Default)]
pub struct MigrationTable(Mutex<BTreeMap<MigrationId, MigrationStatus>>);

/// Returns the name of a migration's final state and the reason for that state. Returns `None` if the migration is
/// still running.
pub fn ended(migration: &Migration) -> Option<(&'static str, &str)> {
    match &migration.phase {
        MigrationPhase::Running => None,
        MigrationPhase::Committed => Some(("success", "")),
        MigrationPhase::Cancelled(why) if why == CANCELLED_BY_OPERATOR => Some(("cancelled", why)),
        MigrationPhase::Cancelled(why) => Some(("failed", why)),
    }
}

impl MigrationTable {
    /// Records migrations that have started or ended, and drops those no longer in the cluster state.
    pub(super) fn on_view_change(&self, view: &View, now_ms: i64) {
        let mut table = self.0.lock();
        let all = || {
            let state = &view.state;
            state.migrations.values().chain(&state.finished_migrations)
        };
        let here = |migration: &&Migration| is_outgoing(view, migration) || is_incoming(view, migration);
        for migration in all().filter(here) {
            let status = table.entry(migration.id).or_insert_with(|| MigrationStatus {
                created_ms: now_ms,
                updated_ms: now_ms,
                ..MigrationStatus::default()
            });
            if migration.phase != MigrationPhase::Running && status.ended_ms == 0 {
                (status.ended_ms, status.updated_ms) = (now_ms, now_ms);
            }
        }
        let known: std::collections::BTreeSet<MigrationId> = all().map(|m| m.id).collect();
        table.retain(|id, _| known.contains(id));
    }

    /// Returns the status of a migration.
    pub fn get(&self, id: MigrationId) -> MigrationStatus {
        self.0.lock().get(&id).cloned().unwrap_or_default()
    }

    /// Updates the status of a migration, if it is known.
    pub(super) fn note(&self, id: MigrationId, now_ms: i64, note: impl FnOnce(&mut MigrationStatus)) {
        if let Some(status) = self.0.lock().get_mut(&id) {
            note(status);
            status.updated_ms = now_ms;
        }
    }

    /// Records that a message from the peer was received.
    pub(super) fn record_contact(&self, id: MigrationId, now_ms: i64) {
        if let Some(status) = self.0.lock().get_mut(&id) {
            status.ack_ms = now_ms;
        }
    }
}
