//! Closes connections that are no longer allowed after an ACL user is changed or removed.

use std::sync::Arc;

use holdfast_acl::Account;
use holdfast_storage::keyspace::Locked;

use crate::client::{Client, flag};
use crate::{Engine, blocking};

/// Closes the connections of a removed user. Returns `true` if the calling client, `me`, is one of them. The calling
/// client still gets its reply.
pub fn disconnect_user(
    engine: &Engine,
    account: &Arc<Account>,
    me: u64,
    locked: Option<&mut Locked<'_>>,
) -> bool {
    disconnect_where(engine, account, me, locked, |_| true)
}

/// Closes a user's connections, except for those that have logged in with one of its current passwords. Returns `true`
/// if the calling client, `me`, is one of them.
pub fn disconnect_revoked_logins(engine: &Engine, account: &Arc<Account>, me: u64) -> bool {
    let user = account.user();
    disconnect_where(engine, account, me, None, |client| {
        let used = *client.password.lock();
        !(user.is_enabled() && used.is_some_and(|hash| user.passwords().contains(&hash)))
    })
}

/// Closes a user's connections if they are subscribed to a channel that the user may no longer access. Returns `true`
/// if the calling client, `me`, is one of them.
pub fn disconnect_denied_subscribers(
    engine: &Engine,
    account: &Arc<Account>,
    me: u64,
    locked: Option<&mut Locked<'_>>,
) -> bool {
    let user = account.user();
    disconnect_where(engine, account, me, locked, |client| {
        // A relay must pass the new rules on to the node where the client is blocked, and a guest must check them.
        if client.has_flag(flag::FORWARDING) || client.has_flag(flag::GUEST) {
            client.waker.wake();
        }
        client.has_flag(flag::PUBSUB)
            && engine
                .pubsub
                .has_forbidden_subscription(client.id, |name, is_pattern| {
                    user.may_subscribe(name, is_pattern)
                })
    })
}

fn disconnect_where(
    engine: &Engine,
    account: &Arc<Account>,
    me: u64,
    mut locked: Option<&mut Locked<'_>>,
    must_go: impl Fn(&Client) -> bool,
) -> bool {
    let mut ends_me = false;
    for client in engine.clients.open() {
        let is_theirs = client.account().is_some_and(|its| Arc::ptr_eq(&its, account));
        if !is_theirs || !must_go(&client) {
            continue;
        }
        if client.id == me {
            ends_me = true;
            continue;
        }
        if let Some(has_ended) = &mut *client.deferred_logout.lock() {
            *has_ended = true;
            continue;
        }
        client.kill();
        if let Some(waiter) = client.waiter() {
            blocking::unblock(engine, locked.as_deref_mut(), &waiter, b"");
        }
    }
    ends_me
}
