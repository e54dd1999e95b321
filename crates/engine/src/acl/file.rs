//! Loads users from the configuration or the ACL file, and saves that file.

use std::path::Path;

use holdfast_acl::{Declared, User, parse_file, print_file};
use holdfast_config::replace_file;
use holdfast_storage::keyspace::Locked;

use super::{declared, defaults, disconnect_denied_subscribers, disconnect_user};
use crate::Engine;

/// Maximum size of an ACL file, in bytes.
const MAX_FILE_BYTES: u64 = 16 << 20;

const NO_FILE: &str = "This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.";

/// Loads the users from the configuration file or the ACL file.
///
/// # Errors
/// Returns a message for the operator if both sources are configured or one is invalid.
pub fn load_at_start(engine: &Engine) -> Result<(), String> {
    load_declared(engine)?;
    let acl = &engine.acl;
    let accounts = acl.users.all().into_iter();
    let users = accounts.map(|account| (account.name().to_vec(), User::clone(&account.user())));
    acl.configured.replace_all(users);
    Ok(())
}

fn load_declared(engine: &Engine) -> Result<(), String> {
    let lines: Vec<_> = engine.config.user_lines().collect();
    let has_file = engine.config.aclfile().is_some();
    if has_file && !lines.is_empty() {
        return Err(
            "Users are declared in the configuration file and aclfile is also set. Use only one of the two."
                .to_owned(),
        );
    }
    if has_file {
        return match load(engine, None) {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("Aborting startup because of ACL errors: {error}")),
        };
    }
    let defaults = defaults(&engine.config);
    for words in lines {
        engine
            .acl
            .users
            .put(&words[0], user_of_line(engine, words)?, &defaults)
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Returns the user that the arguments of a `user` line define. The line defines the user from scratch, so a line for
/// the `default` user does not inherit that user's built-in permissions.
fn user_of_line(engine: &Engine, words: &[Vec<u8>]) -> Result<User, String> {
    let mut user = declared(words, &defaults(&engine.config))?;
    if words[0] == b"default" {
        honor_requirepass(engine, &mut user);
    }
    Ok(user)
}

/// Returns `true` if the arguments of a `user` line define an existing user as it is now.
pub fn is_current_line(engine: &Engine, words: &[Vec<u8>]) -> bool {
    engine.acl.users.get(&words[0]).is_some_and(|account| {
        user_of_line(engine, words).is_ok_and(|user| user.text() == account.user().text())
    })
}

/// Reloads the ACL file, replacing all users. Closes connections whose user was removed or whose subscriptions are no
/// longer allowed. Returns `true` if the calling client, `me`, is one of those connections.
///
/// # Errors
/// Returns the error message without its error code. No user has changed in that case.
pub fn load(engine: &Engine, me: Option<(u64, Option<&mut Locked<'_>>)>) -> Result<bool, String> {
    let users = with_requirepass(engine, read_users(engine)?);
    let defaults = defaults(&engine.config);
    let replaced = engine.acl.users.replace_all(users, &defaults);
    let (me, mut locked) = me.unwrap_or_default();
    let mut ends_me = false;
    for account in &replaced.gone {
        ends_me |= disconnect_user(engine, account, me, locked.as_deref_mut());
    }
    for account in &replaced.kept {
        ends_me |= disconnect_denied_subscribers(engine, account, me, locked.as_deref_mut());
    }
    Ok(ends_me)
}

/// Reads the users as the ACL file states them.
///
/// # Errors
/// Returns the error message without its error code.
pub fn read_users(engine: &Engine) -> Result<Vec<Declared>, String> {
    let path = engine.config.aclfile().ok_or(NO_FILE)?;
    let _reading = engine.acl.file.lock();
    let shown = path.display().to_string();
    let text = read(&path).map_err(|error| format!("Error loading ACLs, opening file '{shown}': {error}"))?;
    parse_file(&shown, &text, &defaults(&engine.config))
}

/// Applies `requirepass` to the users of the ACL file.
pub fn with_requirepass(engine: &Engine, mut users: Vec<Declared>) -> Vec<Declared> {
    let password = engine.config.requirepass();
    if let Some(default) = users.iter_mut().find(|declared| *declared.name == *b"default") {
        honor_requirepass(engine, &mut default.user);
    } else if !password.is_empty() {
        let (name, mut user) = (b"default"[..].into(), User::unlimited(&defaults(&engine.config)));
        user.set_password(&password);
        users.push(Declared { name, user });
    }
    users
}

/// Gives the declared default user the password of `requirepass` if it would need none. Redis and Valkey ignore
/// `requirepass` then, and serve without a login.
fn honor_requirepass(engine: &Engine, default: &mut User) {
    let password = engine.config.requirepass();
    if password.is_empty() {
        return;
    }
    if default.needs_no_password() {
        default.set_password(&password);
        tracing::warn!(
            "The user default is nopass in aclfile or its user line, but requirepass is set. Clients need that password. \
             Remove nopass to keep it so, or remove requirepass to open the server"
        );
    } else if default.is_enabled() && !default.accepts(&password) {
        tracing::warn!(
            "requirepass is not a password of the user default, because aclfile or its user line gives it others. Remove \
             requirepass, or add the password there"
        );
    }
}

/// Writes the ACL file. The new file is synced to disk and then atomically replaces the old one.
///
/// # Errors
/// Returns the error message without its error code.
pub fn save(engine: &Engine) -> Result<(), String> {
    let path = engine.config.aclfile().ok_or(NO_FILE)?;
    let _writing = engine.acl.file.lock();
    let accounts = engine.acl.users.all();
    let text = print_file(accounts.iter().map(|a| (a.name(), a.user().text())));
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(
            "The users need more than 16 megabytes, the largest ACL file that can be loaded".to_owned(),
        );
    }
    replace_file(&path, &text).map_err(|error| {
        tracing::warn!(path = %path.display(), %error, "Saving ACL file");
        "There was an error trying to save the ACLs. Please check the server logs for more information"
            .to_owned()
    })?;
    engine.acl.configured.note_saved(&accounts);
    Ok(())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    use std::io::Read;
    let words = |error: std::io::Error| match error.raw_os_error() {
        Some(code) => nix::errno::Errno::from_raw(code).desc().to_owned(),
        None => error.to_string(),
    };
    let mut text = Vec::new();
    let file = std::fs::File::open(path).map_err(words)?;
    file.take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut text)
        .map_err(words)?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err("larger than 16 megabytes".to_owned());
    }
    Ok(text)
}
