//! Errors in ACL rules, and a helper for selectors that span several arguments.

use std::borrow::Cow;

/// The reason why a rule was rejected. The messages match redis-server 7.0.15.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// No such command, subcommand or category.
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    /// The text is not a valid rule.
    #[error("Syntax error")]
    Syntax,
    /// The rule adds a key pattern, but all keys are already allowed.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AllKeys,
    /// The rule adds a channel pattern, but all channels are already allowed.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AllChannels,
    /// The password to remove does not exist.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// The database list is malformed.
    #[error("The databases must be numbers, separated by commas")]
    Database,
    /// The hash is not a SHA-256 digest in lowercase hex.
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    BadHash,
    /// The rule has a third part after the command and the subcommand, as in `+config|get|x`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgOfSubcommand,
    /// The user would exceed the limit on passwords, patterns and selectors.
    #[error("The user would have too many passwords, patterns or selectors")]
    TooMany,
}

impl RuleError {
    /// Returns `true` if the rule that caused this error is safe to display. With other errors, the rule may contain a
    /// password.
    pub fn is_public(self) -> bool {
        self == Self::UnknownCommand
    }
}

/// Joins the arguments of each parenthesized selector. For example, `(+get` and `~a)` become one rule.
///
/// # Errors
/// Fails if a parenthesis is never closed. The error value is the argument that opened the parenthesis.
pub fn join_selectors<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Cow<'a, [u8]>>, &'a [u8]> {
    let mut rules = Vec::new();
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for word in words {
        let closes = word.ends_with(b")");
        match &mut open {
            None if word.starts_with(b"(") && !closes => open = Some((word, word.to_vec())),
            None => rules.push(Cow::Borrowed(word)),
            Some((_, joined)) => {
                joined.push(b' ');
                joined.extend_from_slice(word);
                if closes {
                    rules.push(Cow::Owned(std::mem::take(joined)));
                    open = None;
                }
            }
        }
    }
    match open {
        None => Ok(rules),
        Some((first, _)) => Err(first),
    }
}

/// Returns `true` if the text contains whitespace or NUL. These bytes would end a token in an ACL file.
pub(crate) fn has_space(text: &[u8]) -> bool {
    text.iter()
        .any(|&b| b == 0 || b == 0x0b || b.is_ascii_whitespace())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(words: &[&str]) -> Result<Vec<String>, String> {
        match join_selectors(words.iter().map(|w| w.as_bytes())) {
            Ok(rules) => Ok(rules
                .iter()
                .map(|r| String::from_utf8_lossy(r).into_owned())
                .collect()),
            Err(word) => Err(String::from_utf8_lossy(word).into_owned()),
        }
    }

    #[test]
    fn words_between_parentheses_are_one_rule() {
        assert_eq!(
            joined(&["on", "(+get", "~a)", "~b"]).unwrap(),
            ["on", "(+get ~a)", "~b"]
        );
        assert_eq!(joined(&["(", "(", "~a", ")"]).unwrap(), ["( ( ~a )"]);
        assert_eq!(joined(&["()", ")"]).unwrap(), ["()", ")"]);
        assert_eq!(joined(&["on", "(+get", "~a"]).unwrap_err(), "(+get");
    }
}
