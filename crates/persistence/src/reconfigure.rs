//! The effects that a change of directives has on snapshots, the append-only file and loading.

use std::sync::Arc;

use holdfast_config::{Param, SetError, Update};

use crate::{Persistence, encryption};

/// Adds the effects on this layer and the engine to `update`.
///
/// `may_snapshot` is false if the caller holds stripe locks. Turning the AOF on is then left to the periodic job.
/// Otherwise [`Aof::wait_until_started`](crate::aof::Aof::wait_until_started) reports the result after the update.
///
/// # Errors
/// Returns the error reply if the key file is invalid, or the engine's error.
pub fn prepare<'a>(
    persistence: &'a Arc<Persistence>,
    may_snapshot: bool,
    update: &mut Update<'a>,
) -> Result<(), SetError> {
    holdfast_engine::reconfigure::prepare(&persistence.engine, update)?;
    let config = &persistence.engine.config;
    let keys = update.prepare(&[Param::EncryptionKeyFile], |next| {
        encryption::read_keys(persistence, next).map_err(|error| error.to_string())
    })?;
    if let Some(keys) = keys {
        update.on_commit(&[Param::EncryptionKeyFile], || {
            encryption::use_keys(persistence, keys)
        });
    }
    update.on_commit(&[Param::Dir], || persistence.saving.neighbours.enter(config));
    update.on_commit(&[Param::KeyLoadDelay], || {
        persistence.loading.set_key_delay(config.key_load_delay())
    });
    update.on_commit(&[Param::Appendonly], move || {
        persistence.aof.apply_appendonly(persistence, may_snapshot)
    });
    update.on_commit(&[Param::Appendfsync], || {
        persistence.aof.apply_policy(persistence)
    });
    Ok(())
}
