//! Intentional differences from Redis 7.0. In each case, Holdfast follows later versions.

use super::Entry::{self, Encodings, Replies, Skip};
use super::{SCANS, same_numbers};
use crate::reply::Reply;

pub(super) const ENTRIES: &[Entry] = &[
    Replies("scores have only as many digits as they need", |c| {
        (c.call.starts_with("Z") || c.call.starts_with("BZ"))
            && same_numbers(c.subject, c.oracle, |a, b| a.to_bits() == b.to_bits())
    }),
    // Redis 7.0 has no other encoding for a list, and only a list can be a quicklist.
    Encodings("small lists are listpacks", &[("listpack", "quicklist")], |_| {
        true
    }),
    Skip("ZRANK and ZREVRANK take a third argument", |call| {
        call.inner().is(&["ZRANK", "ZREVRANK"]) && call.inner().0.len() > 3
    }),
    Skip("LREM and LPOS reject the smallest integer", |call| {
        call.is(&["LREM", "LPOS"]) && call.has("-9223372036854775808")
    }),
    Replies(
        "COMMAND GETKEYS rejects an invalid key count instead of using its leading digits",
        |c| {
            c.call.is(&["COMMAND"])
                && c.subject_says("Invalid arguments specified")
                && c.oracle.elements().is_some()
        },
    ),
    Replies("COMMAND GETKEYS accepts a command without arguments", |c| {
        c.call.is(&["COMMAND"])
            && c.oracle_says("wrong number")
            && (c.subject_says("has no key") || c.subject_says("Invalid number of"))
    }),
    Replies("ACL DRYRUN names the user", |c| {
        let denial = c.oracle.text().and_then(|text| text.strip_prefix("This user"));
        // The error message contains the key. Redis 7.0 prints the key only up to its first zero byte, so compare the
        // two messages only that far.
        denial.is_some_and(|denial| c.subject_says(denial.trim_end_matches("' key")))
    }),
    Replies("ACL command rules are shown as entered", |c| {
        c.call.is(&["ACL"])
            && (c.call.has_at(1, "LIST") || c.call.has_at(1, "GETUSER"))
            && same_users(c.subject, c.oracle)
    }),
    Replies("BITCOUNT and BITPOS check their arguments before the key", |c| {
        c.call.is(&["BITCOUNT", "BITPOS"])
            && (c.subject_says("not an integer") || c.subject_says("syntax error"))
    }),
    Replies("SORT rejects numbers that are empty or contain whitespace", |c| {
        c.call.is(&["SORT", "SORT_RO"]) && c.subject_says("One or more scores")
    }),
    Skip("BITCOUNT accepts a start without an end", |call| {
        call.is(&["BITCOUNT"]) && call.0.len() == 3
    }),
    Replies("negative and empty cursors are invalid", |c| {
        c.call.is(SCANS) && (c.call.has("-1") || c.call.has("")) && c.subject_says("invalid cursor")
    }),
    Replies("a huge timeout is out of range instead of negative", |c| {
        c.subject_says("timeout is out of range") && c.oracle_says("timeout is negative")
    }),
];

/// Returns `true` if two ACL replies describe the same users. The comparison ignores:
///
/// - Rules for individual commands and categories.
/// - The flag `sanitize-payload`, which is set by default but which Redis 7.0 does not print.
/// - The lengths of arrays, because that flag adds an element.
fn same_users(subject: &Reply, oracle: &Reply) -> bool {
    let is_rule = |word: &str| {
        let word = word.trim_matches(['"', '(', ')']);
        word.starts_with(['+', '-']) && !word.ends_with("@all")
    };
    // When dropping a rule, keep any parentheses and quotes attached to it. For example, the `)` in `+get)` closes a
    // selector and must still be compared.
    let rest = |line: String| -> String {
        let words = line
            .split(' ')
            .filter(|word| word.trim_matches('"') != "sanitize-payload")
            .map(|word| {
                let end = word.chars().filter(|c| matches!(c, '(' | ')' | '"'));
                if is_rule(word) {
                    end.collect()
                } else {
                    // Holdfast prints `%RW~*` where Redis 7.0 prints `~*`, so that the rule parses back correctly. See
                    // docs/reference/compatibility.md.
                    word.replace("%RW~*", "~*")
                }
            });
        words.collect()
    };
    let is_value = |line: &String| !line.is_empty() && !line.starts_with(['*', '~']);
    let text = |reply: &Reply| {
        reply
            .lines()
            .into_iter()
            .map(rest)
            .filter(is_value)
            .collect::<Vec<_>>()
    };
    !subject.is_error() && !oracle.is_error() && text(subject) == text(oracle)
}
