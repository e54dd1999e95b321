//! The text of a user in the cluster state. It starts with the hashes of the passwords that the user had before:
//!
//! ```text
//! #earlier #earlier resetpass on #current ~* +@all
//! ```
//!
//! As ACL rules, these first words have no effect. They tell a node whether its configured password was replaced by an
//! administrator that had it, or whether the cluster never knew it (ADR 0021). A deleted user keeps them too, so that
//! a file's password stays revoked when the name is used again.
//!
//! Must not know: what a node does about a password that the cluster never knew.

use bytes::Bytes;
use holdfast_engine::acl::{PasswordHash, User};

const SEPARATOR: &[u8] = b" resetpass ";
/// The text keeps this many of the oldest passwords, and as many of the newest. A file usually has one of those.
const KEPT_AT_EACH_END: usize = 50;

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
    if earlier.is_empty() {
        return rules.into();
    }
    if earlier.len() > 2 * KEPT_AT_EACH_END {
        earlier.drain(KEPT_AT_EACH_END..earlier.len() - KEPT_AT_EACH_END);
    }
    let words: Vec<String> = earlier.iter().map(|hash| format!("#{}", hash.hex())).collect();
    [words.join(" ").as_bytes(), SEPARATOR, &rules].concat().into()
}

/// Returns the text without the earlier passwords.
pub fn current_rules(text: &[u8]) -> &[u8] {
    let separator = text
        .windows(SEPARATOR.len())
        .position(|window| window == SEPARATOR);
    separator.map_or(text, |at| &text[at + SEPARATOR.len()..])
}

/// Returns the earlier and the current passwords.
pub(super) fn passwords(text: &[u8]) -> impl Iterator<Item = PasswordHash> + '_ {
    let words = text.split(|byte| *byte == b' ');
    words.filter_map(|word| PasswordHash::parse(word.strip_prefix(b"#")?).ok())
}
