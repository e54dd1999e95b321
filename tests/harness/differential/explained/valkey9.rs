//! Intentional differences from Valkey 9.1. Where Valkey and Redis 8.8 disagree, Holdfast follows Redis.

use super::Entry::{self, Encodings, Events, Replies, Skip};
use super::{Call, Case, HEXPIRES, lines_without, message};

const FIELD_OPTIONS: &[&str] = &[
    "EX", "PX", "EXAT", "PXAT", "KEEPTTL", "PERSIST", "FNX", "FXX", "NX", "XX", "GT", "LT",
];

pub(super) const ENTRIES: &[Entry] = &[
    Replies("Valkey words script errors differently", same_script_error),
    Replies("Valkey names the missing member of a geo search", |c| {
        c.subject_says("could not decode requested") && c.oracle_says("does not exist")
    }),
    Replies("Valkey lists BYPOLYGON among the missing shapes", |c| {
        c.subject_says("exactly one of BYRADIUS") && c.oracle_says("exactly one of BYRADIUS")
    }),
    Replies("Valkey has a special error for a misplaced NOSCORES", |c| {
        c.subject_says("syntax error") && c.oracle_says("NOSCORES option")
    }),
    Replies("Valkey checks the time of GETEX before the key", |c| {
        c.call.is(&["GETEX"])
            && (c.subject.is_null() || c.subject_says("WRONGTYPE"))
            && (c.oracle_says("invalid expire time") || c.oracle_says("not an integer"))
    }),
    Replies(
        "Valkey has its own errors for MSETEX and for hash field expiry",
        |c| (c.call.is(&["MSETEX"]) || has_fields_clause(&c.call)) && c.both_fail(),
    ),
    Encodings(
        "Valkey converts a hash to a hashtable when a field gets a TTL",
        &[("listpackex", "hashtable"), ("listpack", "hashtable")],
        has_fields_clause,
    ),
    Replies("Valkey's SORT rejects hexadecimal numbers", |c| {
        c.call.is(&["SORT", "SORT_RO"]) && c.oracle_says("One or more scores")
    }),
    Skip(
        "Valkey rejects scores that are hexadecimal or start with a space",
        |call| call.starts_with("Z") && ["0x10", "(0x10", " 2", "( 2"].iter().any(|score| call.has(score)),
    ),
    Skip("Valkey rejects SET with another condition after IFEQ", |call| {
        call.is(&["SET"]) && call.has("IFEQ") && call.count("IFEQ") + call.count("NX") + call.count("XX") > 1
    }),
    Skip("Valkey accepts repeated options in HSETEX and HGETEX", |call| {
        call.is(&["HSETEX", "HGETEX"]) && FIELD_OPTIONS.iter().any(|option| call.count(option) > 1)
    }),
    Skip(
        "Valkey accepts any word in place of FIELDS, and no options after the fields",
        |call| has_fields_clause(call) && !ends_with_fields(call),
    ),
    Skip(
        "Valkey's HSETEX mistakes a key for an option in its events",
        |call| call.is(&["HSETEX"]) && FIELD_OPTIONS.iter().any(|option| call.has_at(1, option)),
    ),
    Skip("Valkey has no upper limit for the expiry of a field", |call| {
        has_fields_clause(call) && (call.has("9223372036854775807") || call.has("4611686018427387904"))
    }),
    Events(
        "Valkey checks the arguments before it looks up the key",
        &["keymiss"],
        |call| call.is(&["GETEX"]) || has_fields_clause(call),
    ),
    Events(
        "Valkey reports a key with a past expiry as expired, not deleted",
        &["del", "expired"],
        |call| {
            call.is(&["EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"])
                || (call.is(&["SET", "GETEX"]) && (call.has("EXAT") || call.has("PXAT")))
        },
    ),
    Events(
        "Valkey reports a field with a past expiry as expired, not deleted",
        &["hdel", "hexpire", "hexpired"],
        |call| call.is(HEXPIRES) || call.is(&["HSETEX", "HGETEX"]),
    ),
    Events(
        "Valkey's MSETEX publishes `expire` after `set`",
        &["expire"],
        |call| call.is(&["MSETEX"]),
    ),
    Encodings(
        "Valkey embeds a string if it fits in 128 bytes together with its key",
        &[("raw", "embstr"), ("embstr", "raw"), ("int", "raw")],
        |call| call.0.iter().any(|arg| arg.len() > 44),
    ),
    Encodings(
        "Valkey leaves some integers in the encoding `embstr`",
        &[("int", "embstr")],
        |call| {
            call.starts_with("SET")
                || call.starts_with("MSET")
                || call.starts_with("INCR")
                || call.starts_with("DECR")
                || call.is(&["GETSET", "PSETEX", "APPEND", "EVAL"])
        },
    ),
    Replies("Valkey's HGETEX needs no write permission for its key", |c| {
        c.call.inner().is(&["HGETEX"])
            && c.subject_says("no permissions to access")
            && c.oracle.text() == Some("OK")
    }),
    Skip(
        "Valkey's ZADD converts to a skiplist before it adds any member, which matters for XX and the score -0",
        |call| call.is(&["ZADD"]) && call.has_long_element() && (call.has("-0") || call.has("XX")),
    ),
    Replies("Valkey checks the conditions of HSETEX before the time", |c| {
        c.call.is(&["HSETEX"])
            && c.oracle.integer() == Some(0)
            && (c.subject_says("invalid expire time") || c.subject_says("not an integer"))
    }),
    Replies(
        "Valkey shows the databases of users who may access all of them, and shortens `%RW~*`",
        |c| {
            c.call.is(&["ACL"])
                && lines_without(c.subject, &["databases", "alldbs"])
                    == lines_without(c.oracle, &["databases", "alldbs"])
        },
    ),
    Replies("Valkey checks the unit of BITCOUNT before the end", |c| {
        c.call.is(&["BITCOUNT"]) && c.subject_says("not an integer") && c.oracle_says("syntax error")
    }),
    Skip(
        "Valkey counts a negative LIMIT offset from the end of a large sorted set",
        |call| {
            call.starts_with("ZR")
                && (1..call.0.len()).any(|at| call.has_at(at - 1, "LIMIT") && call.0[at].starts_with(b"-"))
        },
    ),
];

fn has_fields_clause(call: &Call<'_>) -> bool {
    call.is(HEXPIRES)
        || call.is(&["HSETEX", "HGETEX", "HGETDEL", "HPERSIST"])
        || call.is(&["HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME"])
}

/// Returns `true` if the command has the keyword FIELDS and no option after it.
fn ends_with_fields(call: &Call<'_>) -> bool {
    (2..call.0.len())
        .find(|at| call.has_at(*at, "FIELDS"))
        .is_some_and(|at| !FIELD_OPTIONS.iter().any(|option| Call(&call.0[at..]).has(option)))
}

/// Returns `true` if two script errors are equal, apart from the server's name and the script's hash.
fn same_script_error(c: &Case<'_>) -> bool {
    const HASH_AND_COMMA_BYTES: usize = 41;
    let words = |reply| {
        let text = message(reply)?.replace(" Please use EVAL.", "").to_lowercase();
        let kept = text.split(' ').filter(|word| {
            !["redis", "valkey", "lua", "lib"].contains(word) && word.len() != HASH_AND_COMMA_BYTES
        });
        Some(kept.collect::<Vec<_>>().join(" "))
    };
    c.call.starts_with("EVAL")
        && (c.both_fail() || c.subject_says("ERR "))
        && words(c.subject) == words(c.oracle)
}
