//! Access control lists: the commands, keys and channels that each user may use.
//!
//! ```text
//! catalog.rs    commands by name and category                rule.rs      rule errors
//! selector.rs   one set of permissions: rules in, text out   check.rs     permission checks
//! user.rs       a user: passwords, flags, selectors          users.rs     the user table and logins
//! file.rs       the ACL file format                          log.rs       the log of denials
//! ```
//!
//! The behavior follows the "ACL" and ACL SETUSER pages of the Redis documentation, and the replies match Redis 7.0.15.
//! As in Redis 7.2, rules are stored and displayed as they were given.
//!
//! Must not know: sessions, sockets, file locations, which commands exist.

#![forbid(unsafe_code)]

mod catalog;
mod check;
mod file;
mod log;
mod rule;
mod selector;
mod user;
mod users;

#[cfg(test)]
mod testing;

pub use catalog::{Catalog, Defaults};
pub use check::{Denied, SortOption};
pub use file::{Declared, parse_file, print_file};
pub use log::{AclLog, AclLogEntry, Context, Incident};
pub use rule::{RuleError, join_selectors};
pub use selector::{KeyPattern, Selector};
pub use user::{PasswordHash, Sanitize, User};
pub use users::{Account, Login, Replaced, SetUserError, Users, check_name, user_after};
