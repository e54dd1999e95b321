//! Implements ACL SETUSER, DELUSER and LOAD in a cluster. When a user changes, all rules of that user are committed
//! through Raft. Passwords are included only as hashes.
//!
//! Must not know: what rules mean.

use std::sync::Arc;

use holdfast_acl::{Account, Declared, PasswordHash, User, user_after};
use holdfast_cluster::cluster_wide::stored_user;
use holdfast_cluster::plane::PlaneError;
use holdfast_cluster_state::state::{ClusterEntry, is_deleted_user};
use holdfast_engine::acl::{self, defaults};

use super::{Answer, Effect, Outcome, later, propose, propose_derived};
use crate::commands::{Call, ServerResult};
use crate::server::Server;

pub(in super::super) fn set(call: &mut Call<'_, '_>, name: &[u8], rules: Vec<Vec<u8>>) -> ServerResult {
    let (server, name) = (Arc::clone(call.server), name.to_vec());
    later(call, Effect::RemovesRights, async move {
        // Only the attempt that commits can tell, because another client may create the user first.
        let mut is_new = false;
        let derive = || {
            is_new = server.engine.acl.users.get(&name).is_none();
            Ok(entry(&name, text_after(&server, &name, &rules)?))
        };
        propose_derived(&server, derive)
            .await
            .map_err(|error| error.to_string())?;
        let engine = &server.engine;
        engine
            .acl
            .configured
            .note_rules(&name, &rules, &defaults(&engine.config));
        Ok(if is_new { Answer::NewUser } else { Answer::Ok })
    })
}

pub(in super::super) fn delete(call: &mut Call<'_, '_>, mut names: Vec<Vec<u8>>) -> ServerResult {
    // Each name takes a Raft commit.
    names.sort_unstable();
    names.dedup();
    let server = Arc::clone(call.server);
    later(call, Effect::RemovesRights, async move {
        let mut count = 0;
        for name in names {
            count += i64::from(server.engine.acl.users.get(&name).is_some());
            // A user that this node lacks may be in the files of another.
            propose(&server, put(&server, &name, None)).await?;
        }
        Ok(Answer::Int(count))
    })
}

/// Loads the users from this node's ACL file and applies them on all nodes.
pub(in super::super) fn load(call: &mut Call<'_, '_>) -> ServerResult {
    let server = Arc::clone(call.server);
    later(
        call,
        Effect::RemovesRights,
        async move { load_file(&server).await },
    )
}

async fn load_file(server: &Arc<Server>) -> Outcome {
    let stated = acl::read_users(&server.engine).map_err(|error| format!("ERR {error}"))?;
    let default_of = |users: &[Declared]| {
        let default = users.iter().find(|declared| *declared.name == *b"default");
        default.map(|declared| declared.user.clone())
    };
    let stated_default = default_of(&stated);
    let declared = acl::with_requirepass(&server.engine, stated);
    // Once the user is cluster-wide, this node's `requirepass` may be outdated or missing. Only the file counts then.
    let keeps_default_login = is_default_cluster_wide(server)
        && (stated_default.is_none() || stated_default != default_of(&declared));
    let is_loaded = |name: &[u8]| !keeps_default_login || name != b"default";
    let now = server.engine.acl.users.all();
    // The cluster's rules come first, because this node may have added a password that the other nodes lack.
    let text_now = |name: &[u8]| {
        let account = now.iter().find(|account| account.name() == name);
        (shared_text(server, name).map(|text| stored_user::current_rules(&text).to_vec()))
            .or_else(|| account.map(|account| account.user().text()))
    };
    let mut changes: Vec<ClusterEntry> = declared
        .iter()
        .filter(|declared| {
            is_loaded(&declared.name) && text_now(&declared.name) != Some(declared.user.text())
        })
        .map(|declared| put(server, &declared.name, Some(&declared.user)))
        .collect();
    let is_declared = |account: &Account| declared.iter().any(|d| *d.name == *account.name());
    for account in now
        .iter()
        .filter(|account| is_loaded(account.name()) && !is_declared(account))
    {
        let first = User::unlimited(&defaults(&server.engine.config));
        match account.name() {
            b"default" if account.user().text() == first.text() => {}
            b"default" => changes.push(put(server, account.name(), Some(&first))),
            name => changes.push(put(server, name, None)),
        }
    }
    if let Some(stated) = stated_default.filter(|_| keeps_default_login) {
        propose_derived(server, || default_with_shared_login(server, &stated))
            .await
            .map_err(|error| error.to_string())?;
    }
    for change in changes {
        propose(server, change).await?;
    }
    let users = declared
        .into_iter()
        .map(|declared| (declared.name.to_vec(), declared.user));
    server.engine.acl.configured.replace_all(users);
    Ok(Answer::Ok)
}

/// Returns the entry that gives the `default` user the permissions of `stated`, and turns it off if that is off.
fn default_with_shared_login(server: &Server, stated: &User) -> Result<ClusterEntry, PlaneError> {
    let (name, mut user) = (b"default", stated.clone());
    if let Some(shared) = shared_user(server, name)? {
        user.copy_login(&shared);
    }
    if !stated.is_enabled() {
        let _always_valid = user.apply(b"off", &defaults(&server.engine.config));
    }
    let in_effect = server.engine.acl.users.default_account().user();
    Ok(entry(
        name,
        stored_text(server, name, Some(&user), in_effect.passwords()),
    ))
}

/// Returns `true` if the `default` user is stored in the cluster state. `requirepass` then changes that user on all
/// nodes. Otherwise the password is local to this node.
pub(crate) fn is_default_cluster_wide(server: &Server) -> bool {
    shared_text(server, b"default").is_some()
}

/// Returns the rules that the `default` user has once `requirepass` is set to `password`.
pub(super) fn default_rules_with_password(
    server: &Server,
    password: &[u8],
) -> Result<bytes::Bytes, PlaneError> {
    let rule = match password {
        [] => b"nopass".to_vec(),
        password => [b">", password].concat(),
    };
    text_after(server, b"default", &[b"resetpass".to_vec(), rule])
}

/// Returns the text for the cluster state after `rules`. They apply to the cluster's user if there is one, because the
/// user in effect may have an outdated login from this node's configuration.
fn text_after(server: &Server, name: &[u8], rules: &[Vec<u8>]) -> Result<bytes::Bytes, PlaneError> {
    let after = |before: Option<&User>| {
        let rules = rules.iter().map(Vec::as_slice);
        user_after(name, before, rules, &defaults(&server.engine.config))
            .map_err(|error| PlaneError::Failed(error.to_string()))
    };
    let in_effect = server.engine.acl.users.get(name).map(|account| account.user());
    let Some(shared) = shared_user(server, name)? else {
        return Ok(stored_text(
            server,
            name,
            Some(&after(in_effect.as_deref())?),
            &[],
        ));
    };
    let mut user = after(Some(&shared))?;
    let kept = match (after(in_effect.as_deref()), &in_effect) {
        // An open user has revoked no password, so its first one is added to those that this node accepts.
        (Ok(local), _) if shared.is_open() && local.is_enabled() && !user.passwords().is_empty() => {
            user.copy_login(&local);
            Vec::new()
        }
        (Ok(local), _) => local.passwords().to_vec(),
        (Err(_), local) => local
            .iter()
            .flat_map(|local| local.passwords().to_vec())
            .collect(),
    };
    Ok(stored_text(server, name, Some(&user), &kept))
}

/// Returns the user as the cluster state has it, or `None` if it is deleted or only files define it.
fn shared_user(server: &Server, name: &[u8]) -> Result<Option<User>, PlaneError> {
    let parse = |text: bytes::Bytes| {
        let rules = stored_user::current_rules(&text);
        acl::user_from_rules(name, rules, &defaults(&server.engine.config)).map_err(PlaneError::Failed)
    };
    let text = shared_text(server, name).filter(|text| !is_deleted_user(text));
    text.map(parse).transpose()
}

fn shared_text(server: &Server, name: &[u8]) -> Option<bytes::Bytes> {
    server.cluster.get()?.view().state.acl.get(name).cloned()
}

/// Returns the text of `user` for the cluster state. It replaces the passwords that the cluster has, and this node's own
/// except for those in `kept`.
fn stored_text(server: &Server, name: &[u8], user: Option<&User>, kept: &[PasswordHash]) -> bytes::Bytes {
    let acl = &server.engine.acl;
    let in_effect = acl.users.get(name).map(|account| User::clone(&account.user()));
    let own = acl.configured.protected(name).into_iter().chain(in_effect);
    let mut replaced: Vec<_> = own.flat_map(|user| user.passwords().to_vec()).collect();
    replaced.retain(|hash| !kept.contains(hash));
    stored_user::encode(user, &shared_text(server, name).unwrap_or_default(), &replaced)
}

/// Returns the entry that sets the user, or deletes it if `user` is `None`.
fn put(server: &Server, name: &[u8], user: Option<&User>) -> ClusterEntry {
    entry(name, stored_text(server, name, user, &[]))
}

fn entry(name: &[u8], text: bytes::Bytes) -> ClusterEntry {
    ClusterEntry::Acl {
        user: name.to_vec().into(),
        rules: Some(text),
    }
}
