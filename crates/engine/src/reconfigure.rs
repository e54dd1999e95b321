//! The effects that a change of directives has on the engine and the crates below it.
//!
//! Most directives need no entry here, because they are read each time they are used. The workers copy the ones that
//! every command needs, and do so again when the version of the configuration changes.

use holdfast_base_net::tls::PreparedTls;
use holdfast_base_os::logging;
use holdfast_config::{Param, SetError, Update};

use crate::{Engine, cold};

/// Adds the engine's effects to `update`.
///
/// # Errors
/// Returns the error reply if the TLS configuration cannot be loaded.
pub fn prepare<'a>(engine: &'a Engine, update: &mut Update<'a>) -> Result<(), SetError> {
    let tls = update.prepare(PreparedTls::DIRECTIVES, |next| {
        PreparedTls::load(next).map_err(|error| {
            tracing::warn!("{error}");
            "Unable to update TLS configuration. Check server logs.".to_owned()
        })
    })?;
    if let Some(tls) = tls {
        update.on_commit(PreparedTls::DIRECTIVES, || engine.tls.commit(tls));
    }
    let log = [
        Param::Loglevel,
        Param::LogFormat,
        Param::LogTimestampFormat,
        Param::HideUserDataFromLog,
    ];
    update.on_commit(&log, || logging::configure(&engine.config));
    update.on_commit(&[Param::ClientOutputBufferLimit], || {
        for client in engine.clients.all() {
            engine.apply_output_limit(&client);
        }
    });
    update.on_commit(&[Param::Maxmemory, Param::MaxmemoryClients], || {
        engine.update_budgets();
        engine.client_memory.note_all(&engine.clients);
    });
    update.on_commit(cold::DIRECTIVES, || cold::configure(engine));
    update.on_commit(&[Param::AcllogMaxLen], || {
        engine.acl.log.lock().trim(engine.config.acllog_max_len())
    });
    Ok(())
}
