//! Loads the data files at startup and closes the AOF at shutdown, together with the replication id and offset that
//! they record.
//!
//! Must not know: the formats of the files.

use holdfast_persistence::aof::load::StartError;
use holdfast_persistence::aof::{self, load};
use holdfast_persistence::loading::Loaded;
use holdfast_replication_log::LogPosition;
use holdfast_storage::keyspace::StripeSet;

use crate::Replication;

/// Loads the existing data and starts the AOF writer if `appendonly` is set. The append-only file takes precedence over
/// a snapshot. If only a snapshot exists, it becomes the first AOF base.
///
/// # Errors
/// See [`StartError`].
pub fn load(replication: &Replication) -> Result<(), StartError> {
    let persistence = &replication.persistence;
    let Some(dir) = load::open_dir(persistence)? else {
        return load_snapshot(replication).map(drop);
    };
    if dir.is_empty() {
        if load_snapshot(replication)? {
            tracing::warn!(
                "Found a snapshot but no append only file: creating the append only file from the snapshot"
            );
        }
        return load::create_aof(persistence, dir);
    }
    let end = load::load_aof(persistence, &dir)?;
    if let Some(place) = end.place {
        restore_position(replication, place);
    }
    load::resume_aof(persistence, dir, end)
}

/// Closes the AOF at shutdown. Its last line records the end of the log, unless no other server shares this history,
/// or the files may differ from the data of that history.
pub fn close_aof(replication: &Replication) {
    let (engine, persistence) = (&replication.engine, &replication.persistence);
    aof::end(persistence, || {
        if !engine.role.is_replica() && !engine.role.has_backlog() {
            return None;
        }
        if engine.role.has_local_writes() || persistence.aof.is_outdated() {
            return None;
        }
        let (offset, selected) = engine.log.cut();
        let history = persistence.history.lock();
        history.id_before_crash(offset).is_none().then(|| LogPosition {
            id: history.id_at(offset),
            offset,
            db: selected.unwrap_or(0),
        })
    });
}

/// Loads the snapshot file, including its replication position. Returns `false` if the file does not exist.
fn load_snapshot(replication: &Replication) -> Result<bool, StartError> {
    let (engine, persistence) = (&replication.engine, &replication.persistence);
    if !engine.role.is_replica() {
        replication.primary.record_no_replicas(replication);
        // Loading may append key deletions to the log. Enable the backlog, so that replicas can receive these
        // deletions later.
        replication.primary.prepare_backlog(replication);
    }
    let loaded = load::load_snapshot(persistence)?;
    let all = engine.keyspace.lock(&StripeSet::All);
    let has_place = loaded
        .as_ref()
        .is_some_and(|loaded| replication.restore(&all, loaded));
    if !has_place && !engine.role.is_replica() {
        replication.primary.drop_backlog(replication);
    }
    let mut files = persistence.loading.at_start.lock();
    files.position = loaded.as_ref().and_then(Loaded::place);
    files.is_from_cluster = loaded.as_ref().is_some_and(|loaded| loaded.is_from_cluster);
    files.shard = loaded.as_ref().and_then(|loaded| loaded.shard);
    Ok(loaded.is_some())
}

/// Restores the replication history from `place`, the log position recorded in the AOF's last line. Must be called
/// before anything is logged.
fn restore_position(replication: &Replication, place: LogPosition) {
    let engine = &replication.engine;
    // Lock all stripes, because a cluster may change the role at any time.
    let _all = engine.keyspace.lock(&StripeSet::All);
    engine.log.start_at(place.offset);
    if !engine.role.is_replica() {
        replication.primary.keep_backlog(replication);
    }
    replication.resume(place);
}
