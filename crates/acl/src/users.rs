//! The user table, and the handle that links each connection to its user.
//!
//! ```text
//! Users ── name ──> Account { user, version, unrestricted } <── Login { account, cached user }, one per connection
//! ```
//!
//! Modifying a user replaces the account's `user` and increments its `version`. Each connection notices the new version
//! before its next command. For an unrestricted user, the permission check only has to read the `unrestricted` flag.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;

use crate::catalog::Defaults;
use crate::file::Declared;
use crate::rule::{RuleError, has_space, join_selectors};
use crate::user::User;

/// Name of the user that every new connection starts as.
const DEFAULT: &[u8] = b"default";
/// Maximum length of a user name, in bytes.
const MAX_NAME_BYTES: usize = 1024;
/// Maximum number of users.
const MAX_USERS: usize = 100_000;

/// The reason why ACL SETUSER failed and made no changes. The messages match redis-server 7.0.15.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetUserError {
    /// The name cannot be stored in an ACL file.
    #[error("Usernames can't contain spaces or null characters")]
    Name,
    /// The name is longer than [`MAX_NAME_BYTES`].
    #[error("Usernames can't be longer than {MAX_NAME_BYTES} bytes")]
    LongName,
    /// The user limit has been reached.
    #[error("There can't be more than {MAX_USERS} users")]
    TooManyUsers,
    /// A selector has no closing parenthesis.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Open(String),
    /// A rule is invalid.
    #[error("Error in ACL SETUSER modifier '{rule}': {error}")]
    Rule {
        /// The text of the invalid rule.
        rule: String,
        /// The reason why the rule is invalid.
        error: RuleError,
    },
}

/// An entry in the user table.
#[derive(Debug)]
pub struct Account {
    name: Box<[u8]>,
    user: RwLock<Arc<User>>,
    version: AtomicU64,
    login_version: AtomicU64,
    unrestricted: AtomicBool,
    gone: AtomicBool,
}

impl Account {
    /// Creates an account that is in no table, so that no ACL command can change it.
    pub fn new(name: &[u8], user: User, defaults: &Defaults<'_>) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            unrestricted: AtomicBool::new(user.is_unrestricted(defaults)),
            user: RwLock::new(Arc::new(user)),
            version: AtomicU64::new(0),
            login_version: AtomicU64::new(0),
            gone: AtomicBool::new(false),
        })
    }

    /// The user's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the user's current permissions.
    pub fn user(&self) -> Arc<User> {
        Arc::clone(&self.user.read())
    }

    /// Returns `true` if the user currently has no restrictions.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.unrestricted.load(Ordering::Acquire)
    }

    /// Returns `true` once the user has been removed. Its clients must then be disconnected.
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::SeqCst)
    }

    /// Returns a number that rises when the user is enabled, disabled, removed or given other passwords. Read it before
    /// checking a password.
    pub fn login_version(&self) -> u64 {
        self.login_version.load(Ordering::Acquire)
    }

    fn replace(&self, user: User, defaults: &Defaults<'_>) {
        let unrestricted = user.is_unrestricted(defaults);
        let user = Arc::new(user);
        let old = std::mem::replace(&mut *self.user.write(), Arc::clone(&user));
        if old.is_enabled() != user.is_enabled()
            || old.passwords() != user.passwords()
            || old.needs_no_password() != user.needs_no_password()
        {
            self.login_version.fetch_add(1, Ordering::Release);
        }
        self.version.fetch_add(1, Ordering::Release);
        self.unrestricted.store(unrestricted, Ordering::Release);
    }

    /// Revokes all permissions and marks the account as removed.
    fn end(&self, defaults: &Defaults<'_>) {
        self.replace(
            User::new(&Defaults {
                all_channels: false,
                ..*defaults
            }),
            defaults,
        );
        self.gone.store(true, Ordering::SeqCst);
    }
}

/// A report of how the existing accounts were affected when the user table was replaced.
#[derive(Debug)]
pub struct Replaced {
    /// Accounts that remain, possibly with different permissions.
    pub kept: Vec<Arc<Account>>,
    /// Accounts that were removed.
    pub gone: Vec<Arc<Account>>,
}

/// A connection's handle to its user.
#[derive(Clone, Debug)]
pub struct Login {
    account: Arc<Account>,
    seen: u64,
    user: Arc<User>,
    is_pinned: bool,
}

impl Login {
    /// Creates a login for the account.
    pub fn new(account: Arc<Account>) -> Self {
        // Read the version before the user. If the user changes between the two reads, the next check sees a newer
        // version and reloads the user.
        let seen = account.version.load(Ordering::Acquire);
        let user = account.user();
        Self {
            account,
            seen,
            user,
            is_pinned: false,
        }
    }

    /// Returns the user's entry in the table.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Freezes or unfreezes this connection's permissions. They are frozen during a script, so that an ACL change
    /// cannot make the script fail halfway.
    pub fn pin(&mut self, on: bool) {
        self.user();
        self.is_pinned = on;
    }

    /// Returns the user's permissions, reloading them first if they have changed. Permissions frozen by `pin` are not
    /// reloaded.
    pub fn user(&mut self) -> &User {
        if !self.is_pinned && self.account.version.load(Ordering::Acquire) != self.seen {
            *self = Self::new(Arc::clone(&self.account));
        }
        &self.user
    }
}

type Table = BTreeMap<Box<[u8]>, Arc<Account>>;

/// All users by name. Always includes `default`.
#[derive(Debug)]
pub struct Users {
    by_name: RwLock<Table>,
    default: Arc<Account>,
    default_is_open: AtomicBool,
}

impl Users {
    /// Creates a table containing only the `default` user, with full access and no password.
    pub fn new(defaults: &Defaults<'_>) -> Self {
        let default = Account::new(DEFAULT, User::unlimited(defaults), defaults);
        Self {
            by_name: RwLock::new(BTreeMap::from([(DEFAULT.into(), Arc::clone(&default))])),
            default,
            default_is_open: AtomicBool::new(true),
        }
    }

    /// Returns the account that new connections start with.
    pub fn default_account(&self) -> &Arc<Account> {
        &self.default
    }

    /// Returns `true` if connections do not need to authenticate.
    #[inline]
    pub fn default_is_open(&self) -> bool {
        self.default_is_open.load(Ordering::Acquire)
    }

    /// Looks up a user by name.
    pub fn get(&self, name: &[u8]) -> Option<Arc<Account>> {
        self.by_name.read().get(name).cloned()
    }

    /// Returns all users, sorted by name.
    pub fn all(&self) -> Vec<Arc<Account>> {
        self.by_name.read().values().cloned().collect()
    }

    /// Returns the account if the user exists, is enabled and accepts the password.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<Arc<Account>> {
        self.get(name).filter(|account| account.user().accepts(password))
    }

    /// Creates or modifies a user, applying all rules atomically.
    ///
    /// # Errors
    /// Returns an error if the name or a rule is invalid, or there are too many users. Nothing is changed in that case.
    pub fn set<'a>(
        &self,
        name: &[u8],
        rules: impl IntoIterator<Item = &'a [u8]>,
        defaults: &Defaults<'_>,
    ) -> Result<Arc<Account>, SetUserError> {
        let mut by_name = self.by_name.write();
        let before = by_name.get(name).map(|account| account.user());
        let user = user_after(name, before.as_deref(), rules, defaults)?;
        self.insert(&mut by_name, name, user, defaults)
    }

    /// Creates or replaces a user.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or there are too many users.
    pub fn put(
        &self,
        name: &[u8],
        user: User,
        defaults: &Defaults<'_>,
    ) -> Result<Arc<Account>, SetUserError> {
        check_name(name)?;
        self.insert(&mut self.by_name.write(), name, user, defaults)
    }

    fn insert(
        &self,
        by_name: &mut Table,
        name: &[u8],
        user: User,
        defaults: &Defaults<'_>,
    ) -> Result<Arc<Account>, SetUserError> {
        if let Some(account) = by_name.get(name) {
            self.replace(account, user, defaults);
            return Ok(Arc::clone(account));
        }
        if by_name.len() >= MAX_USERS {
            return Err(SetUserError::TooManyUsers);
        }
        let account = Account::new(name, user, defaults);
        by_name.insert(name.into(), Arc::clone(&account));
        Ok(account)
    }

    /// Sets the password of `default` (`requirepass`). An empty password means that none is required.
    pub fn set_default_password(&self, password: &[u8], defaults: &Defaults<'_>) {
        let _writing = self.by_name.write();
        let mut user = User::clone(&self.default.user());
        user.set_password(password);
        self.replace(&self.default, user, defaults);
    }

    /// Removes a user. The `default` user cannot be removed. The account is marked as removed, so that the server can
    /// find the clients that are still logged in to it.
    pub fn remove(&self, name: &[u8], defaults: &Defaults<'_>) -> Option<Arc<Account>> {
        if name == DEFAULT {
            return None;
        }
        let account = self.by_name.write().remove(name)?;
        account.end(defaults);
        Some(account)
    }

    /// Replaces all users with `users`. A user that exists both before and after the call keeps its `Account`. If
    /// `users` does not include the `default` user, that user is reset to its initial state.
    pub fn replace_all(&self, users: Vec<Declared>, defaults: &Defaults<'_>) -> Replaced {
        let mut by_name = self.by_name.write();
        let mut old = std::mem::take(&mut *by_name);
        let mut kept = Vec::new();
        if !users.iter().any(|declared| *declared.name == *DEFAULT) {
            self.replace(&self.default, User::unlimited(defaults), defaults);
            kept.push(Arc::clone(&self.default));
        }
        for Declared { name, user } in users {
            let account = match old.remove(&name) {
                Some(account) => {
                    self.replace(&account, user, defaults);
                    kept.push(Arc::clone(&account));
                    account
                }
                None => Account::new(&name, user, defaults),
            };
            by_name.insert(name, account);
        }
        by_name.insert(DEFAULT.into(), Arc::clone(&self.default));
        old.remove(DEFAULT);
        let gone: Vec<_> = old.into_values().collect();
        gone.iter().for_each(|account| account.end(defaults));
        Replaced { kept, gone }
    }

    fn replace(&self, account: &Arc<Account>, user: User, defaults: &Defaults<'_>) {
        if Arc::ptr_eq(account, &self.default) {
            self.default_is_open.store(user.is_open(), Ordering::Release);
        }
        account.replace(user, defaults);
    }
}

/// Returns the user that results from applying the rules to `before`, or to a new user.
///
/// # Errors
/// Returns an error if the name or a rule is invalid.
pub fn user_after<'a>(
    name: &[u8],
    before: Option<&User>,
    rules: impl IntoIterator<Item = &'a [u8]>,
    defaults: &Defaults<'_>,
) -> Result<User, SetUserError> {
    check_name(name)?;
    let rules = join_selectors(rules).map_err(|word| SetUserError::Open(shown(word)))?;
    let mut user = before.cloned().unwrap_or_else(|| User::new(defaults));
    for rule in &rules {
        user.apply(rule, defaults).map_err(|error| SetUserError::Rule {
            rule: shown(rule),
            error,
        })?;
    }
    Ok(user)
}

/// Validates a user name.
///
/// # Errors
/// Returns an error if the name is too long or cannot be stored in an ACL file.
pub fn check_name(name: &[u8]) -> Result<(), SetUserError> {
    if has_space(name) {
        return Err(SetUserError::Name);
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(SetUserError::LongName);
    }
    Ok(())
}

/// Formats a rule for an error message.
fn shown(rule: &[u8]) -> String {
    String::from_utf8_lossy(rule).into_owned()
}

#[cfg(test)]
mod tests;
