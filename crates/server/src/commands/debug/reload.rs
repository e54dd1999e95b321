//! DEBUG RELOAD and DEBUG LOADAOF.
//!
//! RELOAD saves, flushes and reloads the data. It holds all stripe locks throughout, so other clients see it as atomic.
//! LOADAOF reloads the data from the append-only file. Other clients get a LOADING error meanwhile.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_engine::definitions::DefinitionLoad;
use holdfast_engine::execute;
use holdfast_engine::worker::Worker;
use holdfast_persistence::loading::{self, Existing};
use holdfast_persistence::saving;
use holdfast_persistence::snapshots::Purpose;
use holdfast_storage::keyspace::Locked;

use crate::commands::{Call, ServerError, ServerResult};

pub(super) fn reload(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let (mut save, mut flush, mut existing) = (true, true, Existing::Refuse);
    for word in args.from(2) {
        match word.to_ascii_uppercase().as_slice() {
            b"NOSAVE" => save = false,
            b"NOFLUSH" => flush = false,
            b"MERGE" => existing = Existing::Replace,
            _ => {
                return Err(ServerError::new(
                    "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
                ));
            }
        }
    }
    let server = Arc::clone(call.server);
    let claim = server
        .persistence
        .snapshots
        .claim(Purpose::Save)
        .ok_or_else(|| ServerError::new("ERR Background save already in progress"))?;
    call.with_all(|locked, w| {
        execute::split_transaction(w, locked);
        // Update the server's change counter before saving. This worker may not have reported earlier writes of the
        // same pipeline yet. If it reported them after the save, they would count as unsaved.
        server.engine.stats.add(w.id, &mut w.counters);
        if save {
            saving::save_locked(&server.persistence, locked).map_err(|_| ServerError::new("ERR"))?;
        } else if server.engine.config.backup_log_interval_s() > 0 {
            // The log does not lead to the loaded data, so its archive must start again from a backup.
            server.replication.change_id();
        }
        if flush {
            remove_everything(locked, w);
        }
        let unreadable = "ERR Error trying to load the RDB dump, check server logs.";
        match loading::load(&server.persistence, Some((locked, w)), existing) {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(ServerError::new(unreadable)),
            Err(error) => {
                tracing::warn!(%error, "Error trying to load the RDB dump");
                // Rebuild the search indexes, because some keys may have been loaded.
                let _nothing_to_parse =
                    server
                        .engine
                        .definitions
                        .load(&[], Vec::new(), DefinitionLoad::Merge);
                Err(ServerError::new(unreadable))
            }
        }
    })?;
    drop(claim);
    tracing::warn!("DB reloaded by DEBUG RELOAD");
    call.ok()
}

pub(super) fn load_aof(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    if call.locked.is_some() {
        return Err(ServerError::new(
            "ERR DEBUG LOADAOF is not possible inside a transaction",
        ));
    }
    // Prevent a rewrite from changing the AOF files during the load.
    let claim = server
        .persistence
        .snapshots
        .claim(Purpose::Rewrite)
        .ok_or_else(|| ServerError::new("ERR Background save already in progress"))?;
    // A replica's AOF may have commands that are not applied yet. They must not run twice.
    let applied = server.engine.log.pause_unapplied();
    applied.wait_until_applied();
    server.engine.set_loading(true);
    let loaded = call.with_all(|locked, w| {
        server.engine.stats.add(w.id, &mut w.counters);
        // Finish writing the AOF before emptying the databases, so that a failure loses no data.
        server.persistence.aof.settle(&server.persistence)?;
        remove_everything(locked, w);
        server
            .persistence
            .aof
            .reload_aof(&server.persistence, (locked, &mut w.command.effects))
    });
    server.replication.finish_loading();
    drop(claim);
    loaded.map_err(|error| {
        tracing::warn!("Error trying to load the AOF files: {error}");
        ServerError::new("ERR Error trying to load the AOF files, check server logs.")
    })?;
    tracing::warn!("Append Only File loaded by DEBUG LOADAOF");
    call.ok()
}

/// Removes the keys, search indexes and function libraries before they are loaded again.
fn remove_everything(locked: &mut Locked<'_>, w: &mut Worker) {
    w.data(locked, 0).flush(None);
    let mut libraries = w.engine.scripts.libraries.change();
    libraries.set.clear();
    libraries.commit(&w.engine, || {});
    // Do not log the flush, because the AOF and the replicas already have the data that will be loaded.
    w.command.effects.dirty = 0;
    // Report the flush to the listeners now. If it were reported after the load, it would drop the newly loaded search
    // indexes.
    execute::report_changes_now(w, locked);
}
