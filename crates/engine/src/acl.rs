//! Access control in the running server: permission checks, disconnecting clients when users change, and the ACL log.
//!
//! [`holdfast_acl`] decides what a user may do. This module connects it to sessions, the registry and files.

mod configured;
mod disconnect;
mod file;
pub mod lease;
mod permit;

use std::sync::{Arc, OnceLock};

use holdfast_acl::{Account, AclLog, Catalog, Defaults, RuleError, Users, join_selectors};
use holdfast_commands::spec::Flags;
use holdfast_config::{AclPubsubDefault, Config};
use parking_lot::Mutex;

use crate::registry::Registry;

pub use configured::ConfiguredUsers;
pub use disconnect::{disconnect_denied_subscribers, disconnect_revoked_logins, disconnect_user};
pub use file::{is_current_line, load, load_at_start, read_users, save, with_requirepass};
pub use holdfast_acl::{PasswordHash, User};
pub use permit::{Origin, allows, note_wrong_password, permit, permit_prefixes, permit_waiter};

/// The users and the log of denied requests.
#[derive(Debug)]
pub struct Acl {
    /// The users.
    pub users: Users,
    /// The users that the cluster state must not open.
    pub configured: ConfiguredUsers,
    /// Says whether a cluster node may still trust `users`.
    pub lease: lease::RightsLease,
    /// The entries of ACL LOG.
    pub log: Mutex<AclLog>,
    /// Held while the ACL file is read or written.
    file: Mutex<()>,
}

/// Returns the catalog of commands that ACL rules can refer to. It uses the same command ids as the registry.
pub fn catalog() -> &'static Catalog {
    static CATALOG: OnceLock<Catalog> = OnceLock::new();
    CATALOG.get_or_init(|| {
        let registry = Registry::get();
        let specs = (0..registry.count()).filter_map(|id| Some(registry.by_id(id)?.spec));
        Catalog::new(specs.take_while(|spec| !spec.flags.has(Flags::ONLY_SENTINEL)))
    })
}

/// Returns the settings needed to parse ACL rules: the command catalog and the value of `acl-pubsub-default`.
pub fn defaults(config: &Config) -> Defaults<'static> {
    Defaults {
        catalog: catalog(),
        all_channels: config.acl_pubsub_default() == AclPubsubDefault::AllChannels,
    }
}

impl Acl {
    /// Creates an ACL containing only the default user, with the configured password.
    pub fn new(config: &Config) -> Self {
        let acl = Self {
            users: Users::new(&defaults(config)),
            configured: ConfiguredUsers::default(),
            lease: lease::RightsLease::default(),
            log: Mutex::default(),
            file: Mutex::default(),
        };
        acl.apply_requirepass(config);
        acl
    }

    /// Returns an internal account with all permissions, independent of the configured users.
    pub fn internal_account(config: &Config) -> Arc<Account> {
        Arc::clone(Users::new(&defaults(config)).default_account())
    }

    /// Returns `true` if a client can administer the server without logging in.
    pub fn is_open_to_administer(&self) -> bool {
        self.users.default_is_open() && is_administrator(&self.users.default_account().user())
    }

    /// Returns the password hashes of the enabled administrators.
    pub fn administrator_passwords(&self) -> Vec<PasswordHash> {
        let users = self.users.all().into_iter().map(|account| account.user());
        let administrators = users.filter(|user| user.is_enabled() && is_administrator(user));
        administrators
            .flat_map(|user| user.passwords().to_vec())
            .collect()
    }

    /// Sets the default user's password from `requirepass`.
    pub fn apply_requirepass(&self, config: &Config) {
        let password = config.requirepass();
        if !password.is_empty() || !self.users.default_is_open() {
            self.users.set_default_password(&password, &defaults(config));
        }
    }
}

/// Returns `true` if the user may run ACL SETUSER, and can therefore obtain every permission.
fn is_administrator(user: &User) -> bool {
    let command = Registry::get().find_full(b"acl|setuser");
    command.is_some_and(|command| user.may_run(command.id))
}

/// Validates a `user` line of the configuration file. The first argument is the user name.
///
/// # Errors
/// Returns Redis's error message if the line is invalid.
pub fn check_declaration(words: &[Vec<u8>]) -> Result<(), String> {
    let defaults = Defaults {
        catalog: catalog(),
        all_channels: false,
    };
    declared(words, &defaults).map(drop)
}

/// Builds a user from a name and rules in ACL SAVE format.
///
/// # Errors
/// Returns Redis's error message if the name or a rule is invalid.
pub fn user_from_rules(name: &[u8], rules: &[u8], defaults: &Defaults<'_>) -> Result<User, String> {
    let rules = rules.split(|byte| *byte == b' ').map(<[u8]>::to_vec);
    let words: Vec<Vec<u8>> = std::iter::once(name.to_vec()).chain(rules).collect();
    declared(&words, defaults)
}

/// Returns a user that has no permissions and cannot log in.
pub fn nobody(config: &Config) -> User {
    User::new(&Defaults {
        all_channels: false,
        ..defaults(config)
    })
}

fn declared(words: &[Vec<u8>], defaults: &Defaults<'_>) -> Result<User, String> {
    let Some((name, rules)) = words.split_first() else {
        return Err("a user needs a name".to_owned());
    };
    if holdfast_acl::check_name(name).is_err() {
        return Err("Spaces not allowed in ACL usernames".to_owned());
    }
    let fault = |rule: &[u8], error: &str| {
        format!(
            "Error in user declaration '{}': {error}",
            String::from_utf8_lossy(rule)
        )
    };
    let rules = join_selectors(rules.iter().map(Vec::as_slice))
        .map_err(|word| fault(word, "Unmatched parenthesis in selector definition."))?;
    let mut user = User::new(defaults);
    for rule in rules {
        user.apply(&rule, defaults)
            .map_err(|error: RuleError| fault(&rule, &error.to_string()))?;
    }
    Ok(user)
}
