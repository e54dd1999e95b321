//! Remembers the users that this node's own configuration protects with a password, or turns off. The state of a cluster
//! replaces the node's users, but must not open these or ignore their passwords (ADR 0021). Also remembers the names of
//! all users in the node's files, to tell them from those of an earlier cluster.
//!
//! Must not know: the cluster state, when it is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_acl::{Account, Defaults, PasswordHash, User};
use parking_lot::Mutex;

/// The users of `requirepass`, the `user` lines and the ACL file.
#[derive(Debug, Default)]
pub struct ConfiguredUsers(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    protected: BTreeMap<Vec<u8>, User>,
    /// The names of all users that were last loaded from the node's files, or saved to them.
    in_files: BTreeSet<Vec<u8>>,
    /// The names that have changed since the last [`ConfiguredUsers::take_changed`].
    changed: BTreeSet<Vec<u8>>,
}

impl ConfiguredUsers {
    /// Returns the user as it is configured, or `None` if it is open or not configured.
    pub fn protected(&self, name: &[u8]) -> Option<User> {
        self.0.lock().protected.get(name).cloned()
    }

    /// Returns `true` if the node's files define the user.
    pub fn is_in_files(&self, name: &[u8]) -> bool {
        self.0.lock().in_files.contains(name)
    }

    /// Records that ACL SAVE or CONFIG REWRITE has written `accounts` to the node's files.
    pub fn note_saved(&self, accounts: &[Arc<Account>]) {
        self.0.lock().in_files = accounts.iter().map(|account| account.name().to_vec()).collect();
    }

    /// Returns the user as it is configured, if that admits a client's login. `current` is the user in effect. Unless the password
    /// that the client has `used` is known, all of that user's passwords must be configured.
    pub fn with_same_login(&self, name: &[u8], current: &User, used: Option<PasswordHash>) -> Option<User> {
        let Some(configured) = self.protected(name) else {
            return (name == b"default" && current.is_open()).then(|| current.clone());
        };
        let is_configured = |password| configured.passwords().contains(password);
        let is_same = used.as_ref().is_some_and(is_configured)
            || (!current.is_open() && current.passwords().iter().all(is_configured));
        (is_same && configured.is_enabled()).then_some(configured)
    }

    /// Returns `true` if the configuration gives some user this password.
    pub fn has_password(&self, password: &PasswordHash) -> bool {
        let table = self.0.lock();
        table
            .protected
            .values()
            .any(|user| user.passwords().contains(password))
    }

    /// Returns the names whose protection has changed since the last call.
    pub fn take_changed(&self) -> BTreeSet<Vec<u8>> {
        std::mem::take(&mut self.0.lock().changed)
    }

    /// Records all users of the configuration, at startup or after ACL LOAD.
    pub fn replace_all(&self, users: impl Iterator<Item = (Vec<u8>, User)>) {
        let Table {
            protected,
            in_files,
            changed,
        } = &mut *self.0.lock();
        changed.extend(std::mem::replace(protected, users.collect()).into_keys());
        *in_files = protected.keys().cloned().collect();
        protected.retain(|_, user| !user.is_open());
        changed.extend(protected.keys().cloned());
    }

    /// Records a new value of `requirepass`. An empty password means that none is required.
    pub fn set_default_password(&self, password: &[u8], defaults: &Defaults<'_>) {
        let Table {
            protected, changed, ..
        } = &mut *self.0.lock();
        let name = b"default".to_vec();
        let mut user = protected
            .remove(&name)
            .unwrap_or_else(|| User::unlimited(defaults));
        user.set_password(password);
        changed.insert(name.clone());
        if !user.is_open() {
            protected.insert(name, user);
        }
    }

    /// Applies `rules` to the configured user if they turn it on or open it. Call this after ACL SETUSER on this node,
    /// because that command overrides the node's configuration, as it does in Redis.
    pub fn note_rules(&self, name: &[u8], rules: &[Vec<u8>], defaults: &Defaults<'_>) {
        let Table {
            protected, changed, ..
        } = &mut *self.0.lock();
        let Some(mut user) = protected.get(name).cloned() else {
            return;
        };
        let was_enabled = user.is_enabled();
        for rule in rules {
            let _cannot_open_if_it_fails = user.apply(rule, defaults);
        }
        if user.is_open() {
            protected.remove(name);
            changed.insert(name.to_vec());
        } else if user.is_enabled() && !was_enabled {
            protected.insert(name.to_vec(), user);
            changed.insert(name.to_vec());
        }
    }
}
