//! Client-side caching: tracks which clients have read which keys, and sends invalidations. See
//! <https://redis.io/docs/latest/develop/reference/client-side-caching/>.
//!
//! When a tracking client reads a key, its client id is added to that key's entry in the tracking table. When a command
//! changes a key (`effects.touched`), an invalidation is put in the mailbox of each client in that entry, and of each
//! client with a matching prefix.
//!
//! No invalidation is lost, because both steps happen while the key's stripe is locked. A write therefore either
//! happens before the read, or finds the key in the tracking table.
//!
//! An invalidation never overtakes the reply that it invalidates. The reply is in the connection's buffer before the
//! stripe is unlocked, and messages from the mailbox are appended after the reply.
//!
//! As in Redis, keys are tracked by name, regardless of database.
//!
//! Must not know: data, sessions, sockets.

mod prefixes;
mod table;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_resp::{Proto, Reply};

use holdfast_storage::effects::DatabaseChange;

use crate::changes::{ChangeContext, ChangeListener, KeyInterest};
use crate::client::{Client, Clients, flag};
use prefixes::{ChangedKeys, Prefixes};
use table::TrackingTable;

pub use prefixes::Collision;

/// The channel on which RESP2 clients receive redirected invalidations.
pub const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The options of CLIENT TRACKING ON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingOptions {
    /// Whether the client gets invalidations for all keys that match its prefixes, even keys that it has not read.
    pub bcast: bool,
    /// OPTIN mode: keys are not tracked by default. `CLIENT CACHING yes` turns tracking on for the next command.
    pub optin: bool,
    /// OPTOUT mode: keys are tracked by default. `CLIENT CACHING no` turns tracking off for the next command.
    pub optout: bool,
    /// Whether to skip invalidations for the client's own changes.
    pub noloop: bool,
    /// Id of the client that receives the invalidations, or 0 for no redirect.
    pub redirect: u64,
}

/// Tracking statistics for INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackingStats {
    /// Number of clients with tracking enabled.
    pub clients: usize,
    /// Number of tracked keys.
    pub keys: usize,
    /// Number of (key, client) pairs.
    pub items: usize,
    /// Number of distinct prefixes.
    pub prefixes: usize,
}

/// The tracked keys and prefixes of all clients.
#[derive(Debug, Default)]
pub struct Tracking {
    clients: AtomicUsize,
    table: TrackingTable,
    prefixes: Prefixes,
    key_interest: KeyInterest,
}

impl ChangeListener for Tracking {
    fn changed(&self, context: &ChangeContext<'_, '_>, keys: &[(u32, Box<[u8]>)]) {
        if self.is_used() {
            self.invalidate(context.clients, keys, context.client_id);
        }
    }

    fn tracks_reads(&self) -> bool {
        true
    }

    fn flushed(&self, context: &ChangeContext<'_, '_>, _: &[DatabaseChange]) {
        if self.is_used() {
            self.forget_all(context.clients);
        }
    }
}

impl Tracking {
    /// Creates an empty tracking table. The table uses `key_interest` to ask commands to report their changed keys. It
    /// asks only while at least one client has tracking enabled.
    pub fn new(key_interest: KeyInterest) -> Self {
        Self {
            key_interest,
            ..Self::default()
        }
    }

    /// Returns `true` if any client has tracking enabled. If no client has, commands skip all other tracking work.
    ///
    /// The command's stripes must be locked. Otherwise the check could miss a client that has just enabled tracking and
    /// read the command's keys.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.clients.load(Ordering::Relaxed) > 0
    }

    /// Enables tracking for a client, or changes its options. In `bcast` mode, `prefixes` are added to the client's
    /// existing ones.
    pub fn enable(&self, client: &Arc<Client>, options: TrackingOptions, prefixes: &[&[u8]]) {
        if !client.has_flag(flag::TRACKING) {
            self.clients.fetch_add(1, Ordering::Relaxed);
            self.key_interest.register();
        }
        client.set_flag(flag::TRACKING_MODES | flag::TRACKING_BROKEN, false);
        let modes = [
            (flag::TRACKING, true),
            (flag::TRACKING_BCAST, options.bcast),
            (flag::TRACKING_OPTIN, options.optin),
            (flag::TRACKING_OPTOUT, options.optout),
            (flag::TRACKING_NOLOOP, options.noloop),
        ];
        let bits = modes
            .iter()
            .filter(|(_, on)| *on)
            .fold(0, |all, (bit, _)| all | bit);
        client.redirect.store(options.redirect, Ordering::Relaxed);
        client.set_flag(bits, true);
        if options.bcast {
            let everything: &[&[u8]] = &[b""];
            for prefix in if prefixes.is_empty() { everything } else { prefixes } {
                self.prefixes.add(client, prefix);
            }
        }
    }

    /// Disables tracking for a client. The tracking table is cleaned up lazily: a key's entry keeps the client's id
    /// until the key changes.
    pub fn disable(&self, client: &Client) {
        if !client.has_flag(flag::TRACKING) {
            return;
        }
        if client.has_flag(flag::TRACKING_BCAST) {
            self.prefixes.remove_client(client);
        }
        client.set_flag(
            flag::TRACKING | flag::TRACKING_MODES | flag::TRACKING_BROKEN | flag::TRACKING_CACHING,
            false,
        );
        self.clients.fetch_sub(1, Ordering::Relaxed);
        self.key_interest.unregister();
    }

    /// Returns a client's prefixes, sorted.
    pub fn prefixes_of(&self, client: &Client) -> BTreeSet<Box<[u8]>> {
        self.prefixes.of(client)
    }

    /// Checks that no prefix starts with another, because overlapping prefixes would cause duplicate invalidations. The
    /// `new` prefixes are compared with each other and with the client's existing prefixes.
    ///
    /// # Errors
    /// Returns the two prefixes that overlap.
    pub fn check_prefixes(&self, client: &Client, new: &[&[u8]]) -> Result<(), Collision> {
        self.prefixes.check(client, new)
    }

    /// Records that a client has read these keys. Their stripes must be locked.
    pub fn remember<'k>(
        &self,
        clients: &Clients,
        client: &Client,
        keys: impl Iterator<Item = &'k [u8]>,
        max_keys: usize,
    ) {
        /// Maximum number of tracked keys that one new key evicts. The cron job handles the rest.
        const MAX_EVICTIONS_PER_KEY: usize = 16;
        for key in keys {
            self.table.remember(key, client.id, clients);
            self.limit(clients, max_keys, MAX_EVICTIONS_PER_KEY);
        }
    }

    /// Sets the limit for [`Self::bytes`].
    pub fn set_budget(&self, bytes: usize) {
        self.table.budget.store(bytes, Ordering::Relaxed);
    }

    /// Returns the approximate memory of the tracked keys, in bytes.
    pub fn bytes(&self) -> usize {
        self.table.bytes()
    }

    /// Evicts tracked keys until they fit the budget and at most `max_keys` remain (0 means any number). Sends
    /// invalidations to their readers. One call evicts at most `steps` keys.
    pub fn limit(&self, clients: &Clients, max_keys: usize, steps: usize) {
        for _ in 0..steps {
            if !self.table.is_over(max_keys) {
                break;
            }
            self.table
                .evict_any(|key, ids| notify_readers(clients, key, ids, None));
        }
    }

    /// Sends invalidations to the clients that have read these keys or registered a matching prefix. `by` is the id of
    /// the client that changed the keys, or 0 if the server did.
    pub fn invalidate(&self, clients: &Clients, keys: &[(u32, Box<[u8]>)], by: u64) {
        for (_, key) in keys {
            self.table
                .forget(key, |ids| notify_readers(clients, key, ids, Some(by)));
        }
        self.prefixes.each_group(keys, |client, keys| {
            let own = client.has_flag(flag::TRACKING_NOLOOP) && client.id == by;
            if !own && !client.has_flag(flag::NO_LOCAL_EVENTS) {
                broadcast(clients, client, keys);
            }
        });
    }

    /// Invalidates the tracked keys for which `is_selected` returns `true`, because this node will not see their changes.
    pub fn forget_where(&self, clients: &Clients, is_selected: impl Fn(&[u8]) -> bool) {
        self.table
            .forget_where(is_selected, |key, ids| notify_readers(clients, key, ids, None));
    }

    /// Clears the table and tells all tracking clients to invalidate everything.
    pub fn forget_all(&self, clients: &Clients) {
        self.table.clear(|| {
            for client in clients.all() {
                if client.has_flag(flag::TRACKING) && !client.has_flag(flag::NO_LOCAL_EVENTS) {
                    send(clients, &client, None);
                }
            }
        });
    }

    /// Returns the statistics for INFO.
    pub fn figures(&self) -> TrackingStats {
        let (keys, items) = self.table.figures();
        TrackingStats {
            clients: self.clients.load(Ordering::Relaxed),
            keys,
            items,
            prefixes: self.prefixes.count(),
        }
    }
}

/// Tells the target of a client's redirected invalidations that it needs them from every primary. Only the standalone port
/// calls this.
pub fn note_target(clients: &Clients, client: &Client) {
    if let Some(target) = clients.get(client.redirect.load(Ordering::Relaxed)) {
        target.set_flag(flag::TRACKING_TARGET, true);
        target.waker.wake();
    }
}

/// Invalidates all keys of a client that may have missed invalidations, its own or those of others. `has_channel` is
/// true if the client is subscribed to [`CHANNEL`].
pub fn invalidate_all(clients: &Clients, client: &Client, has_channel: bool) {
    let redirect = client.redirect.load(Ordering::Relaxed);
    if has_channel || (client.has_flag(flag::TRACKING_TARGET) && is_resp3(client)) {
        client.send(&message(
            if is_resp3(client) {
                Proto::Resp3
            } else {
                Proto::Resp2
            },
            None,
        ));
    } else if client.has_flag(flag::TRACKING) && (redirect == 0 || clients.get(redirect).is_some()) {
        send(clients, client, None);
    }
}

/// Sends an invalidation to the clients that have read `key`. `by` is the id of the client that changed the key. Pass
/// `None` if the key did not change, but was evicted from the tracking table.
fn notify_readers(clients: &Clients, key: &[u8], ids: &[u64], by: Option<u64>) {
    for client in ids.iter().filter_map(|&id| clients.get(id)) {
        let own = client.has_flag(flag::TRACKING_NOLOOP) && by == Some(client.id);
        if client.has_flag(flag::TRACKING) && !client.has_flag(flag::TRACKING_BCAST) && !own {
            send(clients, &client, Some(&[key]));
        }
    }
}

/// Sends an invalidation for those of `keys` that the client's user may read, because a key's name can be a secret.
fn broadcast(clients: &Clients, client: &Client, keys: &ChangedKeys<'_>) {
    let Some(account) = client.account().filter(|account| !account.is_unrestricted()) else {
        return send(clients, client, Some(&keys.names));
    };
    let user = account.user();
    let mut readable: Vec<&[u8]> = keys
        .with_databases
        .iter()
        .filter(|(name, db)| user.may_read_key(*db, name))
        .map(|(name, _)| *name)
        .collect();
    readable.dedup();
    if !readable.is_empty() {
        send(clients, client, Some(&readable));
    }
}

/// Sends an invalidation to a tracking client or its redirect target. If `keys` is `None`, all keys are invalidated.
fn send(clients: &Clients, client: &Client, keys: Option<&[&[u8]]>) {
    let id = client.redirect.load(Ordering::Relaxed);
    if id == 0 {
        if is_resp3(client) {
            client.send(&message(Proto::Resp3, keys));
        }
        return;
    }
    match clients.get(id).filter(|target| !target.is_killed()) {
        Some(target) if is_resp3(&target) => target.send(&message(Proto::Resp3, keys)),
        Some(target) if target.has_flag(flag::PUBSUB) => target.send(&message(Proto::Resp2, keys)),
        // A RESP2 client outside pub/sub mode cannot receive the message.
        Some(_) => {}
        None => {
            client.set_flag(flag::TRACKING_BROKEN, true);
            if is_resp3(client) {
                let mut reply = Reply::new(Vec::new(), Proto::Resp3);
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.int(id as i64);
                client.send(reply.as_bytes());
            }
        }
    }
}

fn is_resp3(client: &Client) -> bool {
    client.resp.load(Ordering::Relaxed) == 3
}

/// Encodes an invalidation as a RESP3 push or a RESP2 pub/sub message.
fn message(proto: Proto, keys: Option<&[&[u8]]>) -> Vec<u8> {
    let mut reply = Reply::new(Vec::new(), proto);
    match proto {
        Proto::Resp3 => {
            reply.push(2);
            reply.bulk(b"invalidate");
        }
        Proto::Resp2 => {
            reply.array(3);
            reply.bulk(b"message");
            reply.bulk(CHANNEL);
        }
    }
    match keys {
        Some(keys) => {
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
        None => reply.null(),
    }
    reply.into_inner()
}

#[cfg(test)]
mod tests;
