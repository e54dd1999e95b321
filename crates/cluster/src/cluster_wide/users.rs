//! Applies the cluster-wide ACL users to this node. A cluster-wide user overrides a user of the same name in the node's
//! own files, but replaces the login that those files require only if it descends from that login.
//!
//! Must not know: what ACL rules mean.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_cluster_state::state::is_deleted_user;
use holdfast_engine::Engine;
use holdfast_engine::acl::{self, User, defaults};

use super::{ClusterWideState, stored_user};

type Table = BTreeMap<Bytes, Bytes>;

/// Compares the cluster's user tables `before` and `now`, and applies the differences to this node's ACL users.
/// `has_joined` is true if the tables belong to different clusters.
pub(super) fn follow(
    engine: &Arc<Engine>,
    cluster_wide: &ClusterWideState,
    before: Option<&Table>,
    now: &Table,
    has_joined: bool,
) {
    let known = |name: &Bytes| before.and_then(|before| before.get(name));
    for (name, rules) in now.iter().filter(|(name, rules)| known(name) != Some(*rules)) {
        if is_deleted_user(rules) {
            remove(engine, cluster_wide, name);
        } else {
            set(engine, cluster_wide, name, rules, has_joined);
        }
    }
    let left = before
        .into_iter()
        .flatten()
        .filter(|(name, rules)| !is_deleted_user(rules) && !now.contains_key(*name))
        .map(|(name, _)| name.clone());
    cluster_wide.leftover_users.lock().extend(left);
}

/// Removes the users that earlier clusters have created and that `now` lacks, because the other nodes do not show these
/// logins. Call this only if the cluster has other nodes, because a node that is alone may need them.
///
/// A founder keeps them, because its clients may be using them. A user of the node's files is not reset to what they state,
/// because that could bring back a revoked password.
pub(super) fn discard_leftovers(
    engine: &Arc<Engine>,
    cluster_wide: &ClusterWideState,
    now: &Table,
    is_founder: bool,
) {
    let mut names = std::mem::take(&mut *cluster_wide.leftover_users.lock());
    names.retain(|name| !now.contains_key(name));
    // If `default` was restricted, one of the others may be the only administrator.
    let keeps_all = is_founder || names.contains(&b"default"[..]);
    let (kept, removed): (Vec<_>, Vec<_>) =
        (names.iter()).partition(|name| keeps_all || engine.acl.configured.is_in_files(name));
    let list =
        |names: &[&Bytes]| Vec::from_iter(names.iter().map(|name| String::from_utf8_lossy(name))).join(", ");
    if !kept.is_empty() {
        tracing::warn!(
            "These users are unknown to the cluster: {}. This node keeps them as they are until it restarts. Run ACL \
             SETUSER NAME here to give a user to all nodes, or ACL DELUSER NAME",
            list(&kept)
        );
    }
    if !removed.is_empty() {
        tracing::warn!(
            "These users were created outside this cluster, and are removed: {}. Run ACL SETUSER to create them on all nodes",
            list(&removed)
        );
    }
    for name in removed {
        remove(engine, cluster_wide, name);
    }
}

/// Applies the users in `names` again, because this node's configuration of them has changed.
pub(super) fn reapply(
    engine: &Arc<Engine>,
    cluster_wide: &ClusterWideState,
    names: &BTreeSet<Vec<u8>>,
    now: &Table,
) {
    for name in names {
        if let Some(rules) = now.get(&name[..]).filter(|rules| !is_deleted_user(rules)) {
            set(engine, cluster_wide, name, rules, false);
        }
    }
}

fn set(engine: &Arc<Engine>, cluster_wide: &ClusterWideState, name: &[u8], rules: &[u8], has_joined: bool) {
    let users = &engine.acl.users;
    let mut user = acl::user_from_rules(name, stored_user::current_rules(rules), &defaults(&engine.config))
        .unwrap_or_else(|error| {
            // The rules could not be parsed, perhaps because a newer server version wrote them. Deny everything rather than
            // risk granting too much.
            let name = String::from_utf8_lossy(name);
            tracing::error!("Cluster user {name} has no permissions on this node: {error}");
            acl::nobody(&engine.config)
        });
    if let Some(configured) = engine.acl.configured.protected(name) {
        keep_protected(&String::from_utf8_lossy(name), &mut user, rules, &configured);
    }
    let old = users.get(name).map(|account| account.user());
    if old.as_deref() == Some(&user) {
        return;
    }
    // Outside the cluster or without the lease, a client may have logged in with a password that the cluster had removed.
    let was_behind = has_joined || !engine.acl.lease.is_valid(engine.steady_ms());
    let ends_logins = was_behind && old.is_some_and(|old| !user.accepts_logins_of(&old));
    let me = requester(cluster_wide);
    match users.put(name, user, &defaults(&engine.config)) {
        Ok(account) => {
            if ends_logins {
                note(cluster_wide, acl::disconnect_revoked_logins(engine, &account, me));
            }
            note(
                cluster_wide,
                acl::disconnect_denied_subscribers(engine, &account, me, None),
            );
        }
        Err(error) => tracing::error!("Failed to apply a cluster-wide user: {error}"),
    }
}

/// Gives `user`, whose text is `rules`, the login of this node's configuration if the two contradict each other.
fn keep_protected(name: &str, user: &mut User, rules: &[u8], configured: &User) {
    let own = configured.passwords();
    if user.is_open() {
        user.copy_login(configured);
        tracing::error!(
            "User {name} needs no password in the cluster state, but this node's configuration gives it one or turns it \
             off. This node keeps the configured login; other nodes may be open. To protect all nodes, run ACL SETUSER \
             {name} on >PASSWORD. To open this node, run ACL SETUSER {name} on nopass here, and remove the setting from \
             requirepass, the user lines or aclfile"
        );
    } else if user.is_enabled() && !configured.is_enabled() {
        user.copy_login(configured);
        tracing::error!(
            "User {name} is on in the cluster state, but off in this node's configuration, so it stays off here. To turn it \
             off on all nodes, run ACL SETUSER {name} off. To turn it on here, run ACL SETUSER {name} on on this node, and \
             change its user line or aclfile"
        );
    } else if user.is_enabled() && !own.is_empty() && !stored_user::may_have_had(rules, own) {
        user.copy_login(configured);
        tracing::error!(
            "User {name} has a password in this node's configuration that the cluster state never had. This node accepts \
             only that password, and not those of the cluster. To agree on one, run ACL SETUSER {name} resetpass >PASSWORD \
             on this node. If you do not know who set the cluster's password, check ACL LIST for unknown users"
        );
    } else if user.is_enabled() && !user.accepts_logins_of(configured) {
        tracing::warn!(
            "A password of user {name} in this node's configuration is no longer valid, because a command has replaced it \
             on all nodes. Update requirepass, the user line or aclfile"
        );
    }
}

fn remove(engine: &Arc<Engine>, cluster_wide: &ClusterWideState, name: &[u8]) {
    if let Some(account) = engine.acl.users.remove(name, &defaults(&engine.config)) {
        note(
            cluster_wide,
            acl::disconnect_user(engine, &account, requester(cluster_wide), None),
        );
    }
}

fn requester(cluster_wide: &ClusterWideState) -> u64 {
    cluster_wide.requester.load(Ordering::Acquire)
}

fn note(cluster_wide: &ClusterWideState, disconnects_requester: bool) {
    if disconnects_requester {
        cluster_wide.disconnects_requester.store(true, Ordering::Release);
    }
}
