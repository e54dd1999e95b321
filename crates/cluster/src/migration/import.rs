//! The target side of slot migration: starts the import session and confirms that the data was imported.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_cluster_state::state::{ClusterEntry, DropRefusal, Observed};
use holdfast_cluster_state::{MigrationId, NodeId};
use holdfast_engine::routing::import::{Importing, RESERVE_DIVISOR};

use super::{Migrations, is_incoming};
use crate::{Cluster, claim, in_sync};

/// The reason why this node cannot start importing a migration's slots.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotHere {
    /// The migration is not in this node's view. The view may be behind, or the migration may have ended.
    #[error("TRYAGAIN this node knows of no such migration")]
    Unknown,
    /// This node is not the target of the migration.
    #[error("ERR this node is not the target of this migration")]
    NotTarget,
    /// This node has not yet saved or flushed the keys of a node group that it has left.
    #[error("TRYAGAIN this node still has the keys of its former shard. See its log")]
    Discarding,
    /// This node has restarted, and a replica may have newer data. An import would make its own files look newer.
    #[error("TRYAGAIN the target does not serve its data yet")]
    Unconfirmed,
    /// This node has restarted, and an import could delete keys that it has to save first.
    #[error("TRYAGAIN {}", claim::UNSAVED_STRAYS)]
    UnsavedStrays,
}

/// Starts a new import attempt and ends all earlier attempts. The keys from those attempts must be removed before new
/// data arrives.
///
/// # Errors
/// See [`NotHere`].
pub fn begin(cluster: &Arc<Cluster>, id: MigrationId) -> Result<Importing, NotHere> {
    // Apply the latest cluster state first. Key expiry and the cleanup of unowned slots must know about this migration,
    // or they could delete the imported keys.
    cluster.view_owner.wait_until_applied();
    let migrations = &cluster.migrations;
    let view = cluster.view();
    let migration = view.state.migrations.get(&id).ok_or(NotHere::Unknown)?;
    if !is_incoming(&view, migration) || !view.is_primary() || cluster.engine.role.is_replica() {
        return Err(NotHere::NotTarget);
    }
    if cluster.routing.is_unconfirmed(&view) {
        return Err(NotHere::Unconfirmed);
    }
    if cluster.is_discarding() {
        return Err(NotHere::Discarding);
    }
    if claim::is_checking_strays(cluster) {
        return Err(NotHere::UnsavedStrays);
    }
    if !cluster
        .routing
        .incoming_slots()
        .is_some_and(|incoming_slots| migration.slots.iter().all(|slot| incoming_slots.contains(slot)))
    {
        return Err(NotHere::Unknown); // the migration has only just started
    }
    let over = Arc::new(AtomicBool::new(false));
    if let Some(earlier) = migrations.sessions.lock().insert(id, Arc::clone(&over)) {
        earlier.store(true, Ordering::Release);
    }
    // The migration may have ended between the check above and registering the session.
    if !cluster.view().state.migrations.contains_key(&id) {
        over.store(true, Ordering::Release);
    }
    let now_ms = cluster.engine.now_ms();
    migrations.table.note(id, now_ms, |status| {
        if status.started_ms == 0 {
            status.started_ms = now_ms;
        } else {
            status.retries += 1;
        }
        status.stage = super::table::MigrationStage::Snapshot;
    });
    Ok(Importing::new(
        id,
        migration.slots.clone(),
        over,
        migrations.flushes(),
    ))
}

/// Confirms that everything sent so far has been imported.
///
/// # Errors
/// Returns an error reply with the reason if the import has failed or was interrupted.
pub fn confirm(importing: &Importing, migrations: &Migrations, now_ms: i64) -> Result<(), String> {
    if let Some(failed) = importing.failure() {
        // Keep the error code OOM, because it tells the source not to retry.
        return Err(
            match failed.strip_prefix('-').filter(|error| error.starts_with("OOM ")) {
                Some(error) => error.to_owned(),
                None => format!("ERR a command of the migration failed: {failed}"),
            },
        );
    }
    if importing.over().load(Ordering::Acquire) {
        return Err("ERR the migration has finished or was restarted".to_owned());
    }
    if importing.flushes != migrations.flushes() {
        return Err("ERR the target's data was flushed or swapped".to_owned());
    }
    migrations.table.record_contact(importing.id, now_ms);
    Ok(())
}

/// Returns the number of replicas that must still acknowledge the log up to `offset`, before the source of the migration
/// may drop its keys.
///
/// # Errors
/// Returns an error reply if waiting for replicas cannot help.
pub fn lacking_replicas(cluster: &Cluster, id: MigrationId, offset: u64) -> Result<usize, String> {
    let view = cluster.view();
    let Some(migration) = view.state.migrations.get(&id) else {
        return Err("ERR the migration has finished".to_owned());
    };
    let (having, used_bytes) = (in_sync::having(cluster, &view, offset), cluster.used_bytes());
    let is_own_replica = |node| {
        view.my_node_group()
            .is_some_and(|group| group.replicas.contains(&node))
    };
    let observed = Observed {
        has_data: &|node: NodeId| !is_own_replica(node) || having.contains(&node),
        needed_bytes: used_bytes + used_bytes / (RESERVE_DIVISOR - 1),
    };
    let missing = match view.state.check_drop(migration.dropped(), observed) {
        Ok(_) => 0,
        Err(DropRefusal::Copies(missing)) => missing,
        Err(DropRefusal::Memory(node)) => {
            let node = view.state.name_of(node);
            return Err(format!(
                "OOM on node {node}, the imported keys would fill more than 95 % of 'maxmemory'."
            ));
        }
        Err(refusal @ DropRefusal::NotCopied) => return Err(format!("ERR {refusal}")),
    };
    // Any in-sync replica may be promoted, so all of them need the keys.
    Ok(missing.max(in_sync::lacking(cluster, &view, offset)))
}

/// Commits that this node has no keys of its own in the slots. Returns `false` if that fails or the migration has finished.
///
/// The target must call this before it deletes the keys of an earlier attempt. Just after a restart, the target's
/// cluster state can be stale and show a completed migration as still running. Deleting the keys would then destroy
/// their only copy.
pub async fn accept(cluster: &Cluster, id: MigrationId) -> bool {
    let is_committed = cluster
        .plane()
        .propose(ClusterEntry::MigrationAccept { id })
        .await
        .is_ok();
    is_committed && cluster.view().state.migrations.contains_key(&id)
}
