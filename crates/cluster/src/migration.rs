//! Atomic slot migration.
//!
//! The source sends the target a snapshot of the slots, followed by the logged writes to those slots. The target does
//! not serve the slots yet. The source then briefly pauses writes to the slots and sends the remaining changes.
//! Finally, a single Raft entry transfers ownership
//! ([ADR 0020](../../../docs/internals/adr/0020-atomic-slot-migration.md)).
//!
//! ```text
//! entry Begin  -> export   the source's thread: connects, snapshot, log, handoff, entry Commit
//!                 sender   its connection       filter   the slots' part of the log
//!              -> import   the target's session: writes to slots that it does not serve yet
//! by_key       the condition under which MIGRATE deletes a key
//! table        status for CLUSTER GETSLOTMIGRATIONS and CLUSTER MIGRATION STATUS
//! ```
//!
//! The write pause is implemented in the engine's `write_stop`.
//!
//! Must not know: how nodes agree.

pub mod by_key;
mod export;
pub mod filter;
mod sender;

pub mod import;
pub mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_cluster_state::state::{Migration, View};
use holdfast_cluster_state::{MigrationId, SlotSet};
use holdfast_engine::Engine;
use holdfast_engine::routing::SlotRouting;
use parking_lot::Mutex;

use table::MigrationTable;

pub(crate) use export::follow;

/// The reason recorded when an operator cancels a migration.
pub const CANCELLED_BY_OPERATOR: &str = "cancelled by an operator";

/// The migrations that this node takes part in.
#[derive(Debug)]
pub struct Migrations {
    /// The reported status of each migration.
    pub table: MigrationTable,
    /// True while the export thread is running.
    exporting: AtomicBool,
    /// The oldest log offset that the migration target still needs, or [`u64::MAX`] if no target needs the log.
    place: AtomicU64,
    /// A stop flag for each incoming migration. Setting the flag tells the import session to end.
    sessions: Mutex<BTreeMap<MigrationId, Arc<AtomicBool>>>,
    /// Number of times the dataset was flushed or swapped.
    flushes: AtomicU64,
}

impl Default for Migrations {
    fn default() -> Self {
        Self {
            table: MigrationTable::default(),
            exporting: AtomicBool::new(false),
            place: AtomicU64::new(u64::MAX),
            sessions: Mutex::default(),
            flushes: AtomicU64::new(0),
        }
    }
}

impl Migrations {
    /// Returns the oldest log offset that a migration target still needs, if any.
    pub fn place(&self) -> Option<u64> {
        Some(self.place.load(Ordering::Acquire)).filter(|place| *place != u64::MAX)
    }

    fn set_position(&self, place: Option<u64>) {
        self.place.store(place.unwrap_or(u64::MAX), Ordering::Release);
    }

    /// Records a FLUSHALL or FLUSHDB. A flush also deletes the keys that running migrations have imported.
    pub fn note_flush(&self) {
        self.flushes.fetch_add(1, Ordering::AcqRel);
    }

    fn flushes(&self) -> u64 {
        self.flushes.load(Ordering::Acquire)
    }
}

/// Returns `true` if this node group is the source of the migration.
pub fn is_outgoing(view: &View, migration: &Migration) -> bool {
    view.my_node_group()
        .is_some_and(|node_group| node_group.id == migration.from)
}

/// Returns `true` if this node group is the target of the migration.
pub fn is_incoming(view: &View, migration: &Migration) -> bool {
    view.my_node_group()
        .is_some_and(|node_group| node_group.id == migration.to)
}

/// Updates the migrations from a new cluster view. Import sessions whose migration is over are told to stop, but may
/// still be running a command when this function returns.
///
/// Returns the slots whose import was abandoned. The keys already imported into these slots must be removed.
pub fn on_view_change(
    engine: &Engine,
    routing: &SlotRouting,
    migrations: &Migrations,
    before: Option<&View>,
    view: &View,
) -> SlotSet {
    let incoming_slots = view.incoming_slots();
    migrations.sessions.lock().retain(|id, over| {
        let runs = view.is_primary()
            && view
                .state
                .migrations
                .get(id)
                .is_some_and(|m| is_incoming(view, m));
        over.fetch_or(!runs, Ordering::AcqRel);
        runs
    });
    let mut left = SlotSet::new();
    if let Some(before) = before {
        let over = before.state.migrations.values();
        for migration in over.filter(|m| is_incoming(before, m) && !view.state.migrations.contains_key(&m.id))
        {
            left.extend_from(&migration.slots);
        }
        left = left
            .iter()
            .filter(|slot| !incoming_slots.contains(*slot))
            .collect();
    }
    // Hide imported keys until this node serves their slots. Hidden keys are not expired or evicted here, because the
    // source of the migration still does that.
    routing.update_hidden(&engine.keyspace.hidden);
    routing.set_incoming_slots(incoming_slots);
    migrations.table.on_view_change(view, engine.now_ms());
    left
}
