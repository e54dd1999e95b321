//! Applies a change of directives to this node. This module adds the effects on the process: its working directory,
//! its limits and its listening sockets. Each lower layer has a module `reconfigure` for its own effects.

use std::sync::Arc;

use holdfast_config::{Config, Param, SetError, Update};
use holdfast_persistence::aof::AofState;
use holdfast_persistence::snapshots::Purpose;
use tokio_util::sync::CancellationToken;

use crate::commands::cluster_wide::users;
use crate::server::Server;
use crate::startup;

/// Sets all directives on this node, or none. `may_snapshot` is false inside EXEC, because a snapshot needs the stripe
/// locks that EXEC holds.
///
/// # Errors
/// Returns the error reply.
pub fn set(
    server: &Server,
    pairs: &[(&[u8], &[u8])],
    is_local_client: bool,
    may_snapshot: bool,
) -> Result<(), SetError> {
    let config = &server.engine.config;
    // A new listener must not accept clients under the old password, protected mode or TLS settings.
    let ended = CancellationToken::new();
    let _ends_on_return = ended.clone().drop_guard();
    let update = |pairs: &[(&[u8], &[u8])]| {
        config.update(pairs, is_local_client, |update| {
            prepare(server, may_snapshot, &ended, update)
        })
    };
    let current = |&(name, _): &(_, _)| Some((name, config.print(Param::find(name)?)));
    let before: Vec<_> = pairs.iter().filter_map(current).collect();
    let changed = update(pairs)?;
    // The start of the AOF is the one effect that fails after the commit. Its first snapshot needs the stripe locks, so
    // an update cannot wait for it. A second update restores the old values.
    if may_snapshot
        && changed.contains(&Param::Appendonly)
        && config.appendonly()
        && let Err(reason) = server.persistence.aof.wait_until_started()
    {
        let before: Vec<_> = before.iter().map(|(name, value)| (*name, &value[..])).collect();
        if let Err(error) = update(&before) {
            tracing::warn!(%error, "Failed to restore the configuration");
        }
        return Err(SetError::failed(Param::Appendonly.name().as_bytes(), reason));
    }
    // The password changes last, because restoring `requirepass` would erase a password that ACL SETUSER has set.
    let acl = &server.engine.acl;
    if pairs
        .iter()
        .any(|(name, _)| Param::find(name) == Some(Param::Requirepass))
    {
        let defaults = holdfast_engine::acl::defaults(config);
        acl.configured
            .set_default_password(&config.requirepass(), &defaults);
    }
    // A cluster-wide user changes only through Raft, so that all nodes apply its changes in the same order.
    if changed.contains(&Param::Requirepass) && !users::is_default_cluster_wide(server) {
        acl.apply_requirepass(config);
    }
    for param in changed {
        if let Some(reason) = config.why_ignored(param) {
            tracing::warn!("CONFIG SET {} has no effect: {reason}", param.name());
        }
    }
    Ok(())
}

/// Adds the effects of all layers to `update`. The system offers no way to test most changes to the process, so they
/// are made here and undone if a later step fails.
fn prepare<'a>(
    server: &'a Server,
    may_snapshot: bool,
    ended: &CancellationToken,
    update: &mut Update<'a>,
) -> Result<(), SetError> {
    let config = &server.engine.config;
    update.refuse_unsupported()?;
    // The directory changes first, because the paths of certificates and keys can be relative to it.
    update.prepare(&[Param::Dir], |next| change_dir(server, next))?;
    update.on_abort(&[Param::Dir], || {
        if let Err(error) = std::env::set_current_dir(config.dir()) {
            tracing::warn!(%error, "Failed to return to the previous working directory");
        }
    });
    holdfast_replication::reconfigure::prepare(&server.replication, may_snapshot, update)?;
    // A file limit that is higher than necessary does no harm, so it is not lowered again.
    update.prepare(&[Param::Maxclients], |next| startup::allow_clients(next))?;
    let oom_score = [Param::OomScoreAdj, Param::OomScoreAdjValues];
    update.on_abort(&oom_score, || {
        server.update_oom_score(config);
    });
    update.prepare(&oom_score, |next| match server.update_oom_score(next) {
        true => Ok(()),
        false => Err("Failed to set current oom_score_adj. Check server logs.".to_owned()),
    })?;
    // The periodic job can have set the score from the old values again.
    update.on_commit(&oom_score, || {
        server.update_oom_score(config);
    });
    // This step must be the last one that can fail, because it closes the old sockets.
    let addresses = [Param::Bind, Param::Port, Param::TlsPort];
    let is_bind = update.changed(&addresses) == Some(Param::Bind);
    update.prepare(&addresses, |next| {
        server.rebind(Arc::clone(next), ended.clone()).map_err(|error| {
            tracing::warn!("{error}");
            match is_bind {
                true => "Failed to bind to specified addresses.".to_owned(),
                false => "Unable to listen on this port. Check server logs.".to_owned(),
            }
        })
    })?;
    Ok(())
}

/// Changes the working directory, where new files are created. Fails while the AOF is enabled, because all AOF files
/// must stay in one directory. Also fails while the old AOF may need `tier-dir`, because only a rewrite in its own directory
/// may free its segments.
fn change_dir(server: &Server, next: &Config) -> Result<(), String> {
    if next.appendonly() {
        return Err("the append only file is in the old directory: turn it off first".to_owned());
    }
    let (persistence, tier) = (&server.persistence, &server.engine.cold.tier);
    let may_get_new_base = persistence.aof.state() != AofState::Off
        || persistence.snapshots.running_for(&[Purpose::Rewrite]).is_some();
    if (tier.has_disk() && may_get_new_base) || tier.is_needed_by_aof() {
        return Err("the append only file in the old directory may need tier-dir: turn it off first, and wait for its last rewrite".to_owned());
    }
    std::env::set_current_dir(next.dir()).map_err(|error| error.to_string())
}
