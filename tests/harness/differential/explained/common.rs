//! Intentional differences between Holdfast and all reference servers.

use super::Entry::{self, Encodings, Events, Replies, Skip};
use super::{Case, message};
use crate::differential::replies::sorted;
use crate::reply::Reply;

/// These differences also occur between two Holdfast servers.
pub(super) const BY_CHANCE: &[Entry] = &[
    Encodings(
        "SPOP with a count may rebuild the set; the oracle gets SREM instead, which never does",
        &[
            ("intset", "hashtable"),
            ("intset", "listpack"),
            ("listpack", "hashtable"),
        ],
        |call| call.is(&["SPOP"]) && call.0.len() == 3,
    ),
    Events(
        "the oracle gets SREM instead of SPOP",
        &["spop", "srem"],
        |call| call.is(&["SPOP"]),
    ),
    Replies("SORT leaves the order of equal weights undefined", differ_in_ties),
    Events(
        "SORT looks up the weights of a set's members in an undefined order",
        &["keymiss"],
        |call| call.is(&["SORT", "SORT_RO"]) && (call.has("BY") || call.has("GET")),
    ),
];

pub(super) const ENTRIES: &[Entry] = &[
    Replies(
        "the error for unbalanced streams has the wording of Redis 8.8",
        |c| c.subject_says("Unbalanced") && c.oracle_says("Unbalanced"),
    ),
    Replies(
        "ACL checks the keys that are found even if others are not; the oracle then checks none, or others first",
        |c| {
            c.call.is(&["ACL"])
                && c.subject.text().is_some()
                && (*c.oracle == Reply::ok() || c.oracle_says("no permissions to access"))
                && has_undeclared_keys(c.call.inner().0)
        },
    ),
    Replies(
        "an error that quotes a script shows invalid UTF-8 as U+FFFD",
        |c| {
            c.call.is(&["EVAL", "EVAL_RO", "SCRIPT"])
                && c.both_fail()
                && c.call.0.iter().any(|arg| !arg.is_ascii())
                && start_alike(c)
        },
    ),
    Replies(
        "the oracle truncates an argument at a zero byte when it quotes it in an error",
        |c| {
            (c.both_fail() || c.call.is(&["ACL"]))
                && c.call.0.iter().any(|arg| arg.contains(&0))
                && start_alike(c)
        },
    ),
    Skip(
        "the oracle validates a client name only up to a zero byte",
        |call| call.is(&["CLIENT"]) && call.has_at(1, "SETNAME") && call.0.iter().any(|arg| arg.contains(&0)),
    ),
    Events(
        "BITFIELD reports a change if it lengthens the string, even if all its writes fail",
        &["setbit"],
        |call| call.is(&["BITFIELD"]) && call.has("FAIL"),
    ),
    Replies(
        "only Redis 8 omits the empty argument list of an unknown command",
        |c| c.call.0.len() == 1 && c.subject_says("unknown command") && c.oracle_says("unknown command"),
    ),
    Skip(
        "Redis 8 and Valkey truncate the index of LSET to 32 bits",
        |call| {
            let index = call
                .0
                .get(2)
                .and_then(|arg| std::str::from_utf8(arg).ok()?.parse::<i64>().ok());
            call.is(&["LSET"]) && index.is_some_and(|index| i32::try_from(index).is_err())
        },
    ),
];

fn differ_in_ties(c: &Case<'_>) -> bool {
    if !c.call.is(&["SORT", "SORT_RO"]) || !(c.call.has("BY") || c.call.has("ALPHA")) {
        return false;
    }
    let is_partial = c.call.has("LIMIT") || c.call.has("GET");
    sorted(c.subject, 1)
        .zip(sorted(c.oracle, 1))
        .is_some_and(|(left, right)| left == right || (is_partial && left.len() == right.len()))
}

/// Returns `true` if both replies are errors or strings, and their first 10 characters are equal.
fn start_alike(c: &Case<'_>) -> bool {
    const PREFIX_CHARS: usize = 10;
    message(c.subject)
        .zip(message(c.oracle))
        .is_some_and(|(left, right)| {
            left.chars()
                .take(PREFIX_CHARS)
                .eq(right.chars().take(PREFIX_CHARS))
        })
}

/// Returns `true` if some of the command's keys cannot be determined from its arguments. This happens if no source keys
/// are given or the key count is invalid.
fn has_undeclared_keys(args: &[Vec<u8>]) -> bool {
    let name = args
        .first()
        .map(|name| name.to_ascii_uppercase())
        .unwrap_or_default();
    let number = |at: usize| -> Option<usize> {
        std::str::from_utf8(args.get(at).filter(|text| !text.starts_with(b"+"))?)
            .ok()?
            .parse()
            .ok()
    };
    let wrong_count = |at: usize| number(at).is_none_or(|n| n == 0 || at + n >= args.len());
    match name.as_slice() {
        b"PFMERGE" => args.len() == 2,
        b"ZUNIONSTORE" | b"ZINTERSTORE" | b"ZDIFFSTORE" => wrong_count(2),
        b"BLMPOP" | b"BZMPOP" | b"EVAL" | b"EVAL_RO" | b"EVALSHA" => number(2).is_none(),
        b"ZUNION" | b"ZINTER" | b"ZDIFF" | b"ZINTERCARD" | b"SINTERCARD" | b"LMPOP" | b"ZMPOP"
        | b"MSETEX" => number(1).is_none(),
        _ => false,
    }
}
