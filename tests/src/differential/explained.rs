//! The table of intentional differences between Holdfast and Redis.
//!
//! Each entry is also listed in docs/compatibility.md. A test run prints how often each entry matched. An entry that
//! never matches should be removed.

use std::collections::BTreeMap;

use crate::reply::Reply;

/// An intentional difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// OBJECT ENCODING of a small set.
    SetListpack,
    /// OBJECT ENCODING of a small list.
    ListListpack,
    /// OBJECT ENCODING of a set after SPOP with a count.
    SetRebuilt,
    /// The order of ties in SORT.
    SortTies,
    /// ZRANK with a third argument.
    RankWithScore,
    /// COMMAND GETKEYS of a command with an invalid key count.
    KeyCount,
    /// The way that ACL LIST and ACL GETUSER display command permissions.
    AclRules,
    /// ACL DRYRUN of a command whose keys cannot all be determined from its arguments.
    AclKeys,
    /// Arguments that are invalid regardless of the key's value.
    CheckedFirst,
    /// SORT by values that are numbers only under lenient parsing.
    SortNumbers,
    /// An error that quotes an argument with a zero byte.
    ZeroByteInError,
    /// An error that quotes a script.
    ScriptText,
}

/// Every intentional difference, with its explanation.
pub const EXPLAINED: &[(Reason, &str)] = &[
    (
        Reason::SetListpack,
        "small sets of strings are listpacks since Redis 7.2, hashtables in the oracle",
    ),
    (
        Reason::ListListpack,
        "small lists are listpacks since Redis 7.2, quicklists in the oracle",
    ),
    (
        Reason::SetRebuilt,
        "SPOP with a count may build the set anew; the oracle is told which members went with SREM, which never does",
    ),
    (
        Reason::SortTies,
        "SORT leaves the order among equal weights open (C's qsort decides it in the oracle)",
    ),
    (
        Reason::RankWithScore,
        "ZRANK and ZREVRANK take WITHSCORE since Redis 7.2; the oracle refuses another word",
    ),
    (
        Reason::KeyCount,
        "COMMAND GETKEYS refuses a number of keys that is none, as Redis 7.2 does; the oracle takes its leading digits",
    ),
    (
        Reason::AclRules,
        "rules about commands are kept as they were given since Redis 7.2; the oracle makes them up from what is allowed",
    ),
    (
        Reason::AclKeys,
        "ACL checks the keys that are found although others are not; the oracle checks none then, as in PFMERGE with one key",
    ),
    (
        Reason::CheckedFirst,
        "BITCOUNT, BITPOS, LPOS and COMMAND GETKEYS check their arguments before the key, as Redis 8 and Valkey 9 do",
    ),
    (
        Reason::SortNumbers,
        "SORT refuses empty texts, and texts with white space, as numbers, as Redis 8 and Valkey 9 do",
    ),
    (
        Reason::ZeroByteInError,
        "an error that quotes an argument ends the quotation at a zero byte in the oracle",
    ),
    (
        Reason::ScriptText,
        "an error that quotes a script shows bytes that are no UTF-8 as U+FFFD",
    ),
];

impl Reason {
    /// Returns the known reason, if any, why the two servers reply differently to `args`. Used for differences that the
    /// comparison rules do not cover.
    pub fn for_replies(args: &[Vec<u8>], subject: &Reply, oracle: &Reply) -> Option<Reason> {
        let name = args.first()?.to_ascii_uppercase();
        if name == b"ACL" && args.len() > 4 && oracle.is_error() && !subject.is_error() {
            // ACL DRYRUN validates the arguments of the inner command.
            return Reason::for_replies(&args[3..], subject, oracle);
        }
        if matches!(name.as_slice(), b"ZRANK" | b"ZREVRANK") && args.len() == 4 && oracle.is_error() {
            return Some(Reason::RankWithScore);
        }
        let is_refused = |words: &[u8]| matches!(subject, Reply::Error(error) if error.starts_with(words));
        let is_checked_first = match name.as_slice() {
            b"BITCOUNT" | b"BITPOS" => {
                is_refused(b"ERR value is not an integer") || is_refused(b"ERR syntax error")
            }
            b"LPOS" => is_refused(b"ERR value is out of range, value must"),
            b"COMMAND" => {
                oracle.is_error()
                    && (is_refused(b"ERR The command has no key") || is_refused(b"ERR Invalid number of"))
            }
            _ => false,
        };
        if is_checked_first {
            return Some(Reason::CheckedFirst);
        }
        if name.starts_with(b"SORT") && is_refused(b"ERR One or more scores") {
            return Some(Reason::SortNumbers);
        }
        if name == b"COMMAND" && subject.is_error() && oracle.elements().is_some() {
            let refused = *subject == Reply::Error(b"ERR Invalid arguments specified for command".to_vec());
            return refused.then_some(Reason::KeyCount);
        }
        if name == b"ACL" && subject.text().is_some() && *oracle == Reply::ok() {
            return has_untold_keys(args.get(3..)?).then_some(Reason::AclKeys);
        }
        if matches!(name.as_slice(), b"EVAL" | b"EVAL_RO" | b"SCRIPT")
            && subject.is_error()
            && args.iter().any(|arg| !arg.is_ascii())
        {
            return same_first_words(subject, oracle).then_some(Reason::ScriptText);
        }
        let quotes = subject.is_error() || name == b"ACL";
        let quotes_zero =
            quotes && args.iter().any(|arg| arg.contains(&0)) && same_first_words(subject, oracle);
        quotes_zero.then_some(Reason::ZeroByteInError)
    }
}

/// Returns `true` if some of the command's keys cannot be determined from its arguments. This happens if no source keys
/// are given or the key count is invalid.
fn has_untold_keys(args: &[Vec<u8>]) -> bool {
    let name = args
        .first()
        .map(|name| name.to_ascii_uppercase())
        .unwrap_or_default();
    let number = |at: usize| -> Option<usize> { std::str::from_utf8(args.get(at)?).ok()?.parse().ok() };
    let wrong_count = |at: usize| number(at).is_none_or(|n| n == 0 || at + n >= args.len());
    match name.as_slice() {
        b"PFMERGE" => args.len() == 2,
        b"ZUNIONSTORE" | b"ZINTERSTORE" | b"ZDIFFSTORE" => wrong_count(2),
        _ => false,
    }
}

/// Returns `true` if the replies are both errors or both strings, and have the same prefix.
fn same_first_words(subject: &Reply, oracle: &Reply) -> bool {
    const COMMON_PREFIX_BYTES: usize = 10;
    match (subject, oracle) {
        (Reply::Error(left), Reply::Error(right)) => {
            left.len() >= COMMON_PREFIX_BYTES
                && left.get(..COMMON_PREFIX_BYTES) == right.get(..COMMON_PREFIX_BYTES)
        }
        // ACL DRYRUN replies with a string instead of an error.
        (Reply::Bulk(left), Reply::Bulk(right)) => {
            left.len() >= COMMON_PREFIX_BYTES
                && left.get(..COMMON_PREFIX_BYTES) == right.get(..COMMON_PREFIX_BYTES)
        }
        _ => false,
    }
}

/// How often each reason was used.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    counts: BTreeMap<Reason, u64>,
}

impl Usage {
    /// Counts one use.
    pub fn add(&mut self, reason: Reason) {
        *self.counts.entry(reason).or_default() += 1;
    }

    /// Formats the table with one line and count per reason.
    pub fn to_text(&self) -> String {
        EXPLAINED
            .iter()
            .map(|(reason, text)| format!("{:>8} x {text}", self.counts.get(reason).copied().unwrap_or(0)))
            .collect::<Vec<_>>()
            .join("\n")
    }
}
