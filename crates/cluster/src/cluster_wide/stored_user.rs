//! The text of a user in the cluster state. It starts with the hashes of the passwords that the user had before:
//!
//! ```text
//! #earlier #earlier resetpass on #current ~* +@all
//! ```
//!
//! These first words are not applied as ACL rules. They tell a node whether its configured password was replaced by an
//! administrator that had it, or whether the cluster never knew it (ADR 0021). A deleted user keeps them too, so that
//! a file's password stays revoked when the name is used again.
//!
//! Must not know: what a node does about a password that the cluster never knew.

use bytes::Bytes;
use holdfast_engine::acl::{PasswordHash, User};

const SEPARATOR: &[u8] = b" resetpass ";
/// The text keeps this many of the oldest passwords, and as many of the newest. A file usually has one of those.
const KEPT_AT_EACH_END: usize = 50;
/// The first word of a text that lacks some of the earlier passwords.
const INCOMPLETE: &str = "...";

/// Returns the text for `user`, which replaces the text `previous` and the passwords in `replaced`. `None` is a deleted
/// user.
pub fn encode(user: Option<&User>, previous: &[u8], replaced: &[PasswordHash]) -> Bytes {
    let rules = user.map(User::text).unwrap_or_default();
    let mut earlier = Vec::new();
    for hash in passwords(previous).chain(replaced.iter().copied()) {
        // Any client can change an open user, so its next password does not descend from the earlier ones.
        let is_replaced = user.is_none_or(|user| !user.is_open() && !user.passwords().contains(&hash));
        if is_replaced && !earlier.contains(&hash) {
            earlier.push(hash);
        }
    }
    let mut words = Vec::new();
    let is_too_long = earlier.len() > 2 * KEPT_AT_EACH_END;
    if is_too_long {
        earlier.drain(KEPT_AT_EACH_END..earlier.len() - KEPT_AT_EACH_END);
    }
    if is_too_long || (is_incomplete(previous) && !user.is_some_and(User::is_open)) {
        words.push(INCOMPLETE.to_owned());
    }
    words.extend(earlier.iter().map(|hash| format!("#{}", hash.hex())));
    if words.is_empty() {
        return rules.into();
    }
    [words.join(" ").as_bytes(), SEPARATOR, &rules].concat().into()
}

/// Returns the text without the earlier passwords.
pub fn current_rules(text: &[u8]) -> &[u8] {
    let separator = text
        .windows(SEPARATOR.len())
        .position(|window| window == SEPARATOR);
    separator.map_or(text, |at| &text[at + SEPARATOR.len()..])
}

/// Returns `false` if the user has certainly never had any of the passwords in `hashes`.
pub(super) fn may_have_had(text: &[u8], hashes: &[PasswordHash]) -> bool {
    is_incomplete(text) || passwords(text).any(|hash| hashes.contains(&hash))
}

fn is_incomplete(text: &[u8]) -> bool {
    text.starts_with(INCOMPLETE.as_bytes())
}

/// Returns the earlier and the current passwords.
fn passwords(text: &[u8]) -> impl Iterator<Item = PasswordHash> + '_ {
    let words = text.split(|byte| *byte == b' ');
    words.filter_map(|word| PasswordHash::parse(word.strip_prefix(b"#")?).ok())
}
