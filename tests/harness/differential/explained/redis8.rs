//! Intentional differences from Redis 8.8.

use super::Entry::{self, Encodings, Replies, Skip};
use super::{HEXPIRES, lines_without, same_numbers};

pub(super) const ENTRIES: &[Entry] = &[
    Skip(
        "very high array indexes: Redis's DEBUG DIGEST hashes every empty slot",
        |call| {
            let is_high = |word: &Vec<u8>| {
                String::from_utf8_lossy(word)
                    .parse::<i128>()
                    .is_ok_and(|index| index.abs() > 100_000)
            };
            (call.is(&["ARSET", "ARSEEK"]) && call.0.get(2).is_some_and(is_high))
                || (call.is(&["ARMSET"]) && call.0.iter().step_by(2).any(is_high))
        },
    ),
    Skip("BITCOUNT accepts a start without an end, as in Valkey", |call| {
        call.is(&["BITCOUNT"]) && call.0.len() == 3
    }),
    Skip("ZSCAN accepts NOSCORES, as in Valkey", |call| {
        call.is(&["ZSCAN"]) && call.has("NOSCORES")
    }),
    Skip("HSETEX accepts NX and XX, as in Valkey", |call| {
        call.is(&["HSETEX"]) && (call.has("NX") || call.has("XX"))
    }),
    Skip("HEXPIRE accepts XX with GT or LT, as in Valkey", |call| {
        call.is(HEXPIRES) && call.has("XX") && (call.has("GT") || call.has("LT"))
    }),
    Skip(
        "HSETEX with a past expiry never converts a hash to a hashtable, as in Valkey",
        |call| {
            let is_past = |at| call.has_at(at, "0") || call.has_at(at, "1");
            let is_expiry = |at| {
                ["EX", "PX", "EXAT", "PXAT"]
                    .iter()
                    .any(|option| call.has_at(at, option))
            };
            call.is(&["HSETEX"])
                && (2..call.0.len()).any(|at| is_expiry(at) && is_past(at + 1))
                && call.has_long_element()
        },
    ),
    Encodings(
        "a small set can be a listpack after SDIFFSTORE with a repeated key",
        &[("listpack", "hashtable")],
        |call| call.is(&["SDIFFSTORE"]) && (3..call.0.len()).any(|at| call.0[2..at].contains(&call.0[at])),
    ),
    Replies("the key pattern `%RW~*` is not shortened to `~*`", |c| {
        c.call.is(&["ACL"])
            && c.subject.lines().concat().contains("%RW~*")
            && lines_without(c.subject, &[]) == lines_without(c.oracle, &[])
    }),
    Replies(
        "in a cluster, EXEC reports an earlier error before keys in different slots",
        |c| c.subject_says("EXECABORT") && c.oracle_says("CROSSSLOT"),
    ),
    Replies("coordinates have 17 decimals, as in Valkey", |c| {
        (c.call.is(&["GEOPOS"]) || c.call.has("WITHCOORD"))
            && same_numbers(c.subject, c.oracle, |a, b| (a - b).abs() < 2e-17)
    }),
    Encodings(
        "a hash returns to a plain listpack when its last field TTL is removed",
        &[("listpack", "listpackex")],
        |call| {
            call.is(HEXPIRES)
                || call.is(&["HSETEX", "HGETEX", "HPERSIST", "HDEL", "HGETDEL", "HSET", "HMSET"])
        },
    ),
    Replies(
        "COMMAND GETKEYS rejects PFMERGE without sources, as in Valkey",
        |c| {
            c.call.inner().is(&["PFMERGE"])
                && c.call.inner().0.len() == 2
                && c.subject_says("Invalid arguments specified")
        },
    ),
    Encodings(
        "Redis counts the key and the TTL toward the size limit of `embstr`",
        &[("embstr", "raw")],
        // A value near the limit of 44 bytes, a long key, or a computed value.
        |call| {
            call.0
                .iter()
                .any(|arg| (30..=44).contains(&arg.len()) || arg.len() == 300)
                || call.is(&["INCRBYFLOAT", "INCREX"])
        },
    ),
    Skip(
        "Redis sends two replies to SET with GET and a malformed digest",
        |call| {
            call.is(&["SET"])
                && call.has("GET")
                && (3..call.0.len()).any(|at| {
                    (call.has_at(at - 1, "IFDEQ") || call.has_at(at - 1, "IFDNE")) && call.0[at].len() != 16
                })
        },
    ),
];
