//! Random commands on hash fields that expire.

use super::{Maker, options};
use crate::differential::oracle::{CURRENT, REDIS8, VALKEY9};
use crate::differential::pool::Kind::Hash;
use crate::differential::pool::{Args, Command, Pool, cmd};

const GENERATORS: &[Maker] = &[
    set,
    set,
    expire,
    expire,
    |p| {
        let options = options::some(p, 2, |p| {
            if p.chance(1, 4) {
                cmd(p.one_of(&["PERSIST", "PERSIST", "KEEPTTL"]))
            } else {
                options::expiry(p)
            }
        });
        arrange(cmd("HGETEX").arg(p.key(Hash)), options, fields(p, false), p)
    },
    |p| {
        cmd(p.one_of(&["HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME"]))
            .arg(p.key(Hash))
            .args(fields(p, false))
    },
    |p| {
        cmd(p.one_of(&["HPERSIST", "HGETDEL"]))
            .arg(p.key(Hash))
            .args(fields(p, false))
    },
    |p| {
        cmd(p.one_of(&["HSET", "HINCRBY", "HINCRBYFLOAT"]))
            .arg(p.key(Hash))
            .arg(field(p))
            .arg("1")
    },
];

pub(super) fn command(p: &mut Pool) -> Command {
    p.require(CURRENT);
    p.one_of(GENERATORS)(p)
}

fn set(p: &mut Pool) -> Command {
    let options = options::some(p, 3, |p| match p.below(6) {
        0 => cmd(p.one_of(&["FNX", "FXX"])),
        1 => cmd(p.one_of(&["KEEPTTL", "KEEPTTL", "PERSIST"])),
        2 => {
            p.require(VALKEY9);
            cmd(p.one_of(&["NX", "XX"]))
        }
        _ => options::expiry(p),
    });
    arrange(cmd("HSETEX").arg(p.key(Hash)), options, fields(p, true), p)
}

fn expire(p: &mut Pool) -> Command {
    let (name, time) = match p.below(4) {
        0 => ("HEXPIRE", p.far_seconds()),
        1 => ("HPEXPIRE", p.far_milliseconds()),
        2 => ("HEXPIREAT", p.far_instant()),
        _ => ("HPEXPIREAT", p.far_instant_milliseconds()),
    };
    // Use GT and LT only with absolute times. With a relative time, their result would depend on the clock.
    let conditions: &[&str] = if name.ends_with("AT") {
        &["NX", "XX", "GT", "lt"]
    } else {
        &["NX", "XX"]
    };
    let options = options::some(p, 2, |p| cmd(p.one_of(conditions)));
    arrange(cmd(name).arg(p.key(Hash)).arg(time), options, fields(p, false), p)
}

/// Appends the options and the fields. Redis accepts them in either order.
fn arrange(command: Command, options: Args, fields: Args, p: &mut Pool) -> Command {
    if p.knows(REDIS8) && p.chance(1, 4) {
        command.args(fields).args(options)
    } else {
        command.args(options).args(fields)
    }
}

fn fields(p: &mut Pool, with_values: bool) -> Args {
    let count = 1 + p.below(3);
    let mut clause = if p.chance(1, 15) {
        cmd("FIELDS").arg(p.count())
    } else {
        cmd("FIELDS").number(count)
    };
    for _ in 0..count {
        clause = clause
            .arg(field(p))
            .when(with_values, |clause| clause.arg(p.value()));
    }
    clause.0
}

fn field(p: &mut Pool) -> Vec<u8> {
    if p.chance(1, 5) {
        p.member()
    } else {
        format!("m{}", p.below(4)).into_bytes()
    }
}
