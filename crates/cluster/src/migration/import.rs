//! Starts and confirms the session that receives migrating slots.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_consensus::MigrationId;
use holdfast_engine::routing::import::Importing;

use super::{Migrations, comes_here};
use crate::{Cluster, react};

/// Why a session cannot begin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotHere {
    /// This node does not know the migration, yet or any more.
    #[error("TRYAGAIN this node knows of no such migration")]
    Unknown,
    /// Its slots do not come here.
    #[error("ERR the slots of this migration do not come to this node")]
    NotTarget,
}

/// A new try: those before are over. What they have brought is to be removed before anything comes.
///
/// # Errors
/// See [`NotHere`].
pub fn begin(cluster: &Arc<Cluster>, id: MigrationId) -> Result<Importing, NotHere> {
    // What expires and what is removed goes by what has been taken note of.
    react::to_view(cluster);
    let migrations = &cluster.migrations;
    let view = cluster.view();
    let migration = view.state.migrations.get(&id).ok_or(NotHere::Unknown)?;
    if !comes_here(&view, migration) || !view.is_primary() || cluster.engine.role.is_replica() {
        return Err(NotHere::NotTarget);
    }
    if !cluster
        .routing
        .coming()
        .is_some_and(|coming| migration.slots.iter().all(|slot| coming.contains(slot)))
    {
        return Err(NotHere::Unknown); // it has just begun
    }
    let over = Arc::new(AtomicBool::new(false));
    if let Some(earlier) = migrations.sessions.lock().insert(id, Arc::clone(&over)) {
        earlier.store(true, Ordering::Release);
    }
    // It may have ended between the look and the entry.
    if !cluster.view().state.migrations.contains_key(&id) {
        over.store(true, Ordering::Release);
    }
    let now_ms = cluster.engine.now_ms();
    migrations.table.note(id, now_ms, |told| {
        if told.started_ms == 0 {
            told.started_ms = now_ms;
        } else {
            told.retries += 1;
        }
        told.stage = super::table::Stage::Snapshot;
    });
    Ok(Importing::new(
        id,
        migration.slots.clone(),
        over,
        migrations.flushes(),
    ))
}

/// Whether everything so far is here.
///
/// # Errors
/// Why not, as a reply.
pub fn confirm(importing: &Importing, migrations: &Migrations, now_ms: i64) -> Result<(), String> {
    if let Some(failed) = importing.failure() {
        return Err(format!("ERR a command of the migration failed: {failed}"));
    }
    if importing.over().load(Ordering::Acquire) {
        return Err("ERR the migration is over, or was begun anew".to_owned());
    }
    if importing.flushes != migrations.flushes() {
        return Err("ERR the data of the target were emptied or exchanged".to_owned());
    }
    migrations.table.heard(importing.id, now_ms);
    Ok(())
}
