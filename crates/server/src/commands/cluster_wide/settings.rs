//! CONFIG SET with cluster-wide directives. One Raft entry holds all of them. The command's local directives are set
//! only after that entry is committed, because some effects cannot be undone: a lower `maxmemory` evicts keys.
//!
//! Must not know: what the directives do.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use holdfast_acl::PasswordHash;
use holdfast_cluster::cluster_wide::rights;
use holdfast_cluster::plane::PlaneError;
use holdfast_cluster_state::state::ClusterEntry;
use holdfast_config::{Param, Scope, SetError};

use super::{Answer, Effect, Outcome, later, propose_derived, users};
use crate::commands::{Call, ServerError, ServerResult};
use crate::reconfigure;
use crate::server::Server;

/// Returns `true` if setting this directive can change other nodes.
pub(in super::super) fn may_be_cluster_wide(name: &[u8]) -> bool {
    Param::find(name).is_some_and(|param| param.row().scope == Scope::Cluster || param == Param::Requirepass)
}

/// Sets all directives or none of them.
pub(in super::super) fn set(call: &mut Call<'_, '_>, pairs: &[(&[u8], &[u8])]) -> ServerResult {
    let (server, is_local_client) = (Arc::clone(call.server), call.session.client.is_local());
    server
        .engine
        .config
        .check(pairs, is_local_client)
        .map_err(ServerError::new)?;
    let (mut values, mut local) = (BTreeMap::new(), Vec::new());
    for (name, value) in pairs {
        let value = Bytes::copy_from_slice(value);
        match Param::find(name).filter(|param| param.row().scope == Scope::Cluster) {
            Some(param) => drop(values.insert(param.name().to_owned(), value)),
            None => local.push((name.to_vec(), value)),
        }
    }
    let password = local
        .iter()
        .find(|(name, _)| Param::find(name) == Some(Param::Requirepass))
        .map(|(_, password)| password);
    // With a password of its own choice, a client that needed none could log in here, and then change the users everywhere.
    let chosen = password
        .filter(|password| !password.is_empty() && call.session.has_open_user())
        .map(|password| {
            (
                Arc::clone(call.session.login.account()),
                PasswordHash::of(password),
            )
        });
    let effect = if password.is_some() && users::is_default_cluster_wide(&server) {
        Effect::RemovesRights
    } else if values.is_empty() {
        Effect::Local
    } else {
        Effect::Shared
    };
    later(call, effect, async move {
        if let Some(((account, password), cluster)) = chosen.zip(server.cluster.get()) {
            let checked = rights::check_open_user(cluster, account.name(), Some(password)).await;
            checked.map_err(|error| error.to_string())?;
        }
        let local: Vec<_> = local
            .iter()
            .map(|(name, value)| (&name[..], &value[..]))
            .collect();
        commit_and_set(&server, values, &local, is_local_client).await
    })
}

async fn commit_and_set(
    server: &Arc<Server>,
    values: BTreeMap<String, Bytes>,
    local: &[(&[u8], &[u8])],
    is_local_client: bool,
) -> Outcome {
    let password = local
        .iter()
        .find(|(name, _)| Param::find(name) == Some(Param::Requirepass))
        .filter(|_| users::is_default_cluster_wide(server))
        .map(|(_, password)| *password);
    if !values.is_empty() || password.is_some() {
        // A committed entry cannot be taken back, so nothing after the commit may fail.
        if let Some((name, _)) = local
            .iter()
            .find(|(name, _)| Param::find(name).is_some_and(|param| param.row().fallible))
        {
            let reason = "set it in a separate command, because it can fail after cluster-wide directives have changed";
            return Err(SetError::failed(name, reason).to_string());
        }
        commit(server, values, password).await?;
    }
    reconfigure::set(server, local, is_local_client, true).map_err(|error| error.to_string())?;
    Ok(Answer::Ok)
}

/// Commits the values and the default user's new password, if any, and applies them on this node.
async fn commit(
    server: &Server,
    values: BTreeMap<String, Bytes>,
    password: Option<&[u8]>,
) -> Result<(), String> {
    let Some(cluster) = server.cluster.get() else {
        return Ok(());
    };
    // A proposal that times out can still be committed when the majority returns. Let that be an empty one.
    if let Err(error) = cluster.plane().propose(ClusterEntry::Barrier).await {
        return Err(match error {
            PlaneError::Unknown(reason) => format!("CLUSTERDOWN CONFIG SET changed nothing: {reason}"),
            error => error.to_string(),
        });
    }
    let derive = || {
        let rules = password.map(|password| users::default_rules_with_password(server, password));
        Ok(ClusterEntry::Settings {
            values: values.clone(),
            default_user: rules.transpose()?,
        })
    };
    if let Err(error) = propose_derived(server, derive).await {
        return Err(match error {
            PlaneError::Unknown(_) => format!(
                "{error}. The cluster-wide directives may still change, all together. The others are unchanged. \
                 Repeat the command"
            ),
            error => error.to_string(),
        });
    }
    Ok(())
}
