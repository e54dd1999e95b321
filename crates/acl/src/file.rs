//! The ACL file format, one user per line: `user <name> <rule> <rule> ...`. A file is accepted or rejected as a whole.

use std::collections::BTreeSet;

use crate::catalog::Defaults;
use crate::rule::{RuleError, join_selectors};
use crate::user::User;
use crate::users::check_name;

/// Maximum number of errors reported for one file.
const MAX_REPORTED_ERRORS: usize = 32;

/// A user declared in an ACL file.
#[derive(Clone, Debug)]
pub struct Declared {
    /// The name.
    pub name: Box<[u8]>,
    /// The user's flags, passwords and permissions.
    pub user: User,
}

/// Parses an ACL file. `path` is used only in error messages.
///
/// # Errors
/// Returns a message listing the invalid lines, worded as in redis-server 7.0.15.
pub fn parse_file(path: &str, text: &[u8], defaults: &Defaults<'_>) -> Result<Vec<Declared>, String> {
    let mut users: Vec<Declared> = Vec::new();
    let mut names: BTreeSet<Box<[u8]>> = BTreeSet::new();
    let mut faults: Vec<String> = Vec::new();
    for (index, line) in text.split(|&b| b == b'\n').enumerate() {
        let (number, line) = (index + 1, line.trim_ascii());
        if line.is_empty() {
            continue;
        }
        if faults.len() >= MAX_REPORTED_ERRORS {
            break;
        }
        let words: Vec<&[u8]> = line.split(|&b| b == b' ').collect();
        let [b"user", name, rules @ ..] = words.as_slice() else {
            faults.push(format!(
                "{path}:{number} should start with user keyword followed by the username. "
            ));
            continue;
        };
        if check_name(name).is_err() {
            let name = String::from_utf8_lossy(name);
            faults.push(format!(
                "{path}:{number}: username '{name}' contains invalid characters. "
            ));
            continue;
        }
        if !names.insert((*name).into()) {
            let name = String::from_utf8_lossy(name);
            faults.push(format!(
                "WARNING: Duplicate user '{name}' found on line {number}. "
            ));
            continue;
        }
        match user(rules, defaults) {
            Ok(user) => users.push(Declared {
                name: (*name).into(),
                user,
            }),
            Err(AclLineFault::Open) => faults.push(format!(
                "{path}:{number}: Unmatched parenthesis in selector definition. "
            )),
            Err(AclLineFault::Rule(rule, error)) if error.is_public() => faults.push(format!(
                "{path}:{number}: Error in applying operation '{rule}': {error}. "
            )),
            Err(AclLineFault::Rule(_, error)) => faults.push(format!("{path}:{number}: {error}. ")),
        }
    }
    if faults.is_empty() {
        return Ok(users);
    }
    faults.push(
        "WARNING: ACL errors detected, no change to the previously active ACL rules was performed".into(),
    );
    Err(faults.concat())
}

/// Serializes the users as an ACL file.
pub fn print_file<'a>(users: impl IntoIterator<Item = (&'a [u8], Vec<u8>)>) -> Vec<u8> {
    let line = |(name, rules): (&[u8], Vec<u8>)| [b"user ", name, b" ", &rules, b"\n"].concat();
    users.into_iter().flat_map(line).collect()
}

enum AclLineFault {
    Open,
    Rule(String, RuleError),
}

fn user(rules: &[&[u8]], defaults: &Defaults<'_>) -> Result<User, AclLineFault> {
    let mut user = User::new(defaults);
    let words = rules.iter().map(|word| word.trim_ascii());
    for rule in join_selectors(words).map_err(|_| AclLineFault::Open)? {
        user.apply(&rule, defaults)
            .map_err(|error| AclLineFault::Rule(String::from_utf8_lossy(&rule).into_owned(), error))?;
    }
    Ok(user)
}

#[cfg(test)]
mod tests;
