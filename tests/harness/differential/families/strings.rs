//! Random commands on strings.

use super::{Maker, options};
use crate::differential::oracle::{CURRENT, REDIS8, VALKEY9};
use crate::differential::pool::Kind::Text;
use crate::differential::pool::{Command, Pool, cmd};

pub(super) const GENERATORS: &[Maker] = &[
    |p| cmd("SET").arg(p.key(Text)).arg(p.value()),
    |p| cmd("SET").arg(p.key(Text)).arg(p.value()),
    set_with_options,
    set_with_options,
    |p| cmd("SETNX").arg(p.key(Text)).arg(p.value()),
    |p| cmd("SETEX").arg(p.key(Text)).arg(p.far_seconds()).arg(p.value()),
    |p| {
        cmd("PSETEX")
            .arg(p.key(Text))
            .arg(p.far_milliseconds())
            .arg(p.value())
    },
    |p| cmd("GET").arg(p.key(Text)),
    |p| cmd("GET").arg(p.key(Text)),
    |p| cmd("GETSET").arg(p.key(Text)).arg(p.value()),
    |p| cmd("GETDEL").arg(p.key(Text)),
    getex,
    |p| {
        let keys: Vec<_> = (0..1 + p.below(5)).map(|_| p.key(Text)).collect();
        cmd("MGET").args(keys)
    },
    |p| pairs("MSET", p),
    |p| pairs("MSETNX", p),
    |p| cmd("APPEND").arg(p.key(Text)).arg(p.value()),
    |p| cmd("STRLEN").arg(p.key(Text)),
    |p| cmd("GETRANGE").arg(p.key(Text)).arg(p.index()).arg(p.index()),
    |p| cmd("SUBSTR").arg(p.key(Text)).arg(p.index()).arg(p.index()),
    |p| cmd("SETRANGE").arg(p.key(Text)).arg(p.index()).arg(p.value()),
    |p| cmd("INCR").arg(p.key(Text)),
    |p| cmd("DECR").arg(p.key(Text)),
    |p| cmd("INCRBY").arg(p.key(Text)).arg(p.step()),
    |p| cmd("DECRBY").arg(p.key(Text)).arg(p.step()),
    |p| cmd("INCRBYFLOAT").arg(p.key(Text)).arg(p.float()),
    lcs,
    msetex,
    increx,
    increx,
    increx,
    |p| cmd("SET").arg(p.key(Text)).arg(p.one_of(&KNOWN).0),
    |p| {
        p.require(REDIS8);
        cmd("DELEX").arg(p.key(Text)).args(options::some(p, 2, condition))
    },
    |p| {
        p.require(REDIS8);
        cmd("DIGEST").arg(p.key(Text))
    },
    |p| {
        p.require(VALKEY9);
        cmd("DELIFEQ").arg(p.key(Text)).arg(p.one_of(&KNOWN).0)
    },
    |p| cmd("OBJECT").arg("ENCODING").arg(p.key(Text)),
];

/// Values and their digests, for use in conditions such as IFEQ and IFDEQ.
const KNOWN: [(&str, &str); 2] = [("a", "e6c632b61e964e1f"), ("10", "D0698444ED39C832")];

fn set_with_options(p: &mut Pool) -> Command {
    cmd("SET")
        .arg(p.key(Text))
        .arg(p.value())
        .args(options::some(p, 3, |p| match p.below(12) {
            0..=4 => cmd(p.one_of(&["NX", "XX", "GET", "GET", "KEEPTTL"])),
            5..=7 => options::expiry(p),
            8..=10 => {
                p.require(CURRENT);
                condition(p)
            }
            _ => Command(vec![p.edge_case()]),
        }))
}

fn condition(p: &mut Pool) -> Command {
    let (value, digest) = p.one_of(&KNOWN);
    if !p.knows(REDIS8) {
        return cmd("IFEQ").arg(value);
    }
    if p.chance(1, 2) {
        return cmd(p.one_of(&["IFEQ", "IFNE"])).arg(value);
    }
    cmd(p.one_of(&["IFDEQ", "IFDNE"])).arg(p.one_of(&[digest, digest, "abc", "not hexadecimal!"]))
}

fn getex(p: &mut Pool) -> Command {
    cmd("GETEX").arg(p.key(Text)).args(options::some(p, 2, |p| {
        if p.chance(1, 4) {
            cmd("PERSIST")
        } else {
            options::expiry(p)
        }
    }))
}

fn msetex(p: &mut Pool) -> Command {
    p.require(CURRENT);
    let mut command = pairs("MSETEX", p);
    let count = if p.chance(1, 10) {
        p.count()
    } else {
        (command.0.len() / 2).to_string().into_bytes()
    };
    command.0.insert(1, count);
    command.args(options::some(p, 3, |p| {
        if p.chance(1, 2) {
            cmd(p.one_of(&["NX", "XX", "KEEPTTL", "GET"]))
        } else {
            options::future_expiry(p)
        }
    }))
}

fn increx(p: &mut Pool) -> Command {
    p.require(REDIS8);
    cmd("INCREX")
        .arg(p.key(Text))
        .args(options::some(p, 4, |p| match p.below(8) {
            0 => cmd("BYINT").arg(p.step()),
            1 => cmd("BYFLOAT").arg(p.score()),
            2 => cmd("LBOUND").arg(p.step()),
            3 => cmd("UBOUND").arg(p.step()),
            4 => cmd("SATURATE"),
            5 => cmd(p.one_of(&["ENX", "PERSIST"])),
            _ => options::expiry(p),
        }))
}

fn pairs(name: &str, p: &mut Pool) -> Command {
    let mut command = cmd(name);
    for _ in 0..1 + p.below(4) {
        command = command.arg(p.key_of(Text)).arg(p.value());
    }
    command
}

fn lcs(p: &mut Pool) -> Command {
    let command = cmd("LCS").arg(p.key(Text)).arg(p.key(Text));
    let command = match p.below(4) {
        0 => command,
        1 => command.arg("LEN"),
        _ => command.arg("IDX"),
    };
    let command = if p.chance(1, 3) {
        command.arg("MINMATCHLEN").arg(p.count())
    } else {
        command
    };
    if p.chance(1, 3) {
        command.arg("WITHMATCHLEN")
    } else {
        command
    }
}
