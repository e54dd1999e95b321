//! Generates random stream commands.
//!
//! `XADD key *` normally derives the ID from the clock, so two servers would choose different IDs. The generators
//! therefore use `*` only if the stream's last ID is in the future. Both servers then just increment that ID.

use super::Maker;
use crate::differential::oracle::REDIS8;
use crate::differential::pool::Kind::Log;
use crate::differential::pool::{Command, Pool, cmd};

pub(super) const GENERATORS: &[Maker] = &[
    add,
    add,
    add,
    add,
    add,
    add,
    |p| {
        trim(cmd("XADD").arg(p.key(Log)), p)
            .args(new_id(p))
            .arg("f")
            .arg("v")
    },
    |p| trim(cmd("XTRIM").arg(p.key(Log)), p),
    |p| cmd("XLEN").arg(p.key(Log)),
    |p| {
        let (from, to) = (bound(p), bound(p));
        counted(cmd("XRANGE").arg(p.key(Log)).arg(from).arg(to), p)
    },
    |p| {
        let (from, to) = (bound(p), bound(p));
        counted(cmd("XREVRANGE").arg(p.key(Log)).arg(to).arg(from), p)
    },
    |p| cmd("XDEL").arg(p.key(Log)).args(ids(p)),
    |p| cmd("XDEL").arg(p.key(Log)).args(ids(p)),
    set_id,
    read,
    group,
    group,
    read_group,
    read_group,
    read_group,
    |p| cmd("XACK").arg(p.key(Log)).arg(group_name(p)).args(ids(p)),
    pending,
    claim,
    auto_claim,
    delete_with_references,
    release,
    idempotent,
    idempotent,
    |p| cmd("XINFO").arg("STREAM").arg(p.key(Log)),
    |p| counted(cmd("XINFO").arg("STREAM").arg(p.key(Log)).arg("FULL"), p),
    |p| cmd("XINFO").arg("GROUPS").arg(p.key(Log)),
    |p| cmd("XINFO").arg("GROUPS").arg(p.key(Log)),
    |p| cmd("XINFO").arg("CONSUMERS").arg(p.key(Log)).arg(group_name(p)),
    |p| {
        let name = p.one_of(&["DEL", "COPY", "RENAME", "TYPE", "EXISTS", "UNLINK"]);
        let command = cmd(name).arg(p.key_of(Log));
        if matches!(name, "COPY" | "RENAME") {
            command.arg(p.key_of(Log))
        } else {
            command
        }
    },
    |p| cmd("OBJECT").arg("ENCODING").arg(p.key(Log)),
];

/// Number of recent IDs to choose from.
const RECENT_IDS: u64 = 60;

/// Returns an ID that is usually greater than all earlier ones.
fn new_id(p: &mut Pool) -> Vec<Vec<u8>> {
    let ms = p.ticket();
    let id = match p.below(20) {
        0 => near_id(p),
        1 => p.edge_case_id(),
        2 => format!("{ms}-*").into_bytes(),
        3 => format!("{ms}-{}", p.below(4)).into_bytes(),
        4 => format!("{ms}-18446744073709551615").into_bytes(),
        _ => ms.to_string().into_bytes(),
    };
    vec![id]
}

/// Returns a recent ID that may exist.
fn near_id(p: &mut Pool) -> Vec<u8> {
    let ms = p.last_ticket().saturating_sub(p.below(RECENT_IDS));
    if p.chance(1, 8) {
        format!("{ms}-{}", p.below(3)).into_bytes()
    } else {
        ms.to_string().into_bytes()
    }
}

fn id(p: &mut Pool) -> Vec<u8> {
    match p.below(24) {
        0 => p.edge_case_id(),
        1 | 2 => b"0".to_vec(),
        _ => near_id(p),
    }
}

fn ids(p: &mut Pool) -> Vec<Vec<u8>> {
    let count = if p.chance(1, 2) { 1 } else { 1 + p.below(8) };
    (0..count).map(|_| id(p)).collect()
}

fn bound(p: &mut Pool) -> Vec<u8> {
    match p.below(8) {
        0 | 1 => b"-".to_vec(),
        2 | 3 => b"+".to_vec(),
        4 => [b"(".to_vec(), id(p)].concat(),
        _ => id(p),
    }
}

fn counted(command: Command, p: &mut Pool) -> Command {
    if p.chance(1, 2) {
        command.arg("COUNT").arg(p.count())
    } else {
        command
    }
}

fn add(p: &mut Pool) -> Command {
    let key = p.key(Log);
    let mut command = cmd("XADD").arg(key);
    if p.chance(1, 10) {
        command = command.arg("NOMKSTREAM");
    }
    command = command.args(new_id(p));
    if p.chance(1, 2) {
        return command.arg("field").arg(p.value()).arg("7").arg(p.value());
    }
    for _ in 0..1 + p.below(4) {
        command = command.arg(p.member()).arg(p.value());
    }
    command
}

fn trim(command: Command, p: &mut Pool) -> Command {
    let command = references(command, p);
    let by_number = p.chance(1, 2);
    let command = command.arg(if by_number { "MAXLEN" } else { "MINID" });
    let operator = p.below(3);
    let command = match operator {
        0 => command.arg("~"),
        1 => command.arg("="),
        _ => command,
    };
    let command = if by_number {
        command.number(p.below(60))
    } else {
        command.arg(id(p))
    };
    if (operator == 0 && p.chance(1, 2)) || p.chance(1, 20) {
        command.arg("LIMIT").arg(p.count())
    } else {
        command
    }
}

fn set_id(p: &mut Pool) -> Command {
    let last = p.ticket();
    let command = cmd("XSETID").arg(p.key(Log)).number(last);
    let command = if p.chance(1, 3) {
        // Keep ENTRIESADDED above the `entries-read` of every consumer group. Otherwise Redis 8 would report a negative
        // lag.
        let added = if p.knows(REDIS8) { last * 100 } else { p.below(200) };
        command.arg("ENTRIESADDED").number(added)
    } else {
        command
    };
    if p.chance(1, 3) {
        command.arg("MAXDELETEDID").arg(near_id(p))
    } else {
        command
    }
}

fn read(p: &mut Pool) -> Command {
    let command = counted(cmd("XREAD"), p).arg("STREAMS");
    let keys: Vec<_> = (0..1 + p.below(3)).map(|_| p.key(Log)).collect();
    let ids: Vec<_> = keys
        .iter()
        .map(|_| match p.below(10) {
            0 => b"$".to_vec(),
            // Use the ID `+` (the last entry) only with Redis 8. Valkey sometimes returns no entry for `+`, even if the
            // stream is not empty.
            1 if p.knows(REDIS8) => b"+".to_vec(),
            _ => id(p),
        })
        .collect();
    command.args(keys).args(ids)
}

fn group_name(p: &mut Pool) -> Vec<u8> {
    if p.chance(1, 12) {
        return b"nobody".to_vec();
    }
    format!("g{}", p.below(2)).into_bytes()
}

fn consumer(p: &mut Pool) -> Vec<u8> {
    format!("c{}", p.below(3)).into_bytes()
}

fn group(p: &mut Pool) -> Command {
    let what = p.one_of(&[
        "CREATE",
        "CREATE",
        "CREATE",
        "SETID",
        "DESTROY",
        "CREATECONSUMER",
        "DELCONSUMER",
    ]);
    let command = cmd("XGROUP").arg(what).arg(p.key(Log)).arg(group_name(p));
    match what {
        "CREATE" | "SETID" => {
            let at = if p.chance(1, 3) { b"$".to_vec() } else { id(p) };
            let command = command.arg(at);
            let make = what == "CREATE" && p.chance(1, 2);
            let command = command.when(make, |command| command.arg("MKSTREAM"));
            if p.chance(1, 4) {
                // Avoid a positive ENTRIESREAD with Redis 8, because the servers handle a high value differently. Redis
                // 8 lets `entries-read` exceed `entries-added`, whereas Holdfast recomputes `entries-read`.
                let max = if p.knows(REDIS8) { 0 } else { 50 };
                command.arg("ENTRIESREAD").number(p.between(-2, max))
            } else {
                command
            }
        }
        "CREATECONSUMER" | "DELCONSUMER" => command.arg(consumer(p)),
        _ => command,
    }
}

fn read_group(p: &mut Pool) -> Command {
    let command = cmd("XREADGROUP").arg("GROUP").arg(group_name(p)).arg(consumer(p));
    // Do not combine CLAIM with COUNT, because the choice of claimed entries would then depend on timing.
    let command = if p.knows(REDIS8) && p.chance(1, 3) {
        command.arg("CLAIM").arg(idle(p))
    } else {
        counted(command, p)
    };
    let command = command.when(p.chance(1, 5), |command| command.arg("NOACK"));
    let keys: Vec<_> = (0..1 + p.below(8) / 7).map(|_| p.key(Log)).collect();
    let ids: Vec<_> = keys
        .iter()
        .map(|_| if p.chance(3, 4) { b">".to_vec() } else { id(p) })
        .collect();
    command.arg("STREAMS").args(keys).args(ids)
}

fn pending(p: &mut Pool) -> Command {
    let command = cmd("XPENDING").arg(p.key(Log)).arg(group_name(p));
    if p.chance(1, 3) {
        return command;
    }
    let command = if p.chance(1, 4) {
        command.arg("IDLE").arg(idle(p))
    } else {
        command
    };
    let (from, to) = (bound(p), bound(p));
    let command = command.arg(from).arg(to).arg(p.count());
    if p.chance(1, 3) {
        command.arg(consumer(p))
    } else {
        command
    }
}

/// Returns a `min-idle-time` argument that gives the same result regardless of timing: 0, a huge number, a negative
/// number or invalid text. An entry reaches the huge idle time only if a command has set its delivery time explicitly.
fn idle(p: &mut Pool) -> &'static str {
    p.one_of(&["0", "0", "0", "1000000000", "-1", "x"])
}

fn claim(p: &mut Pool) -> Command {
    let mut command = cmd("XCLAIM")
        .arg(p.key(Log))
        .arg(group_name(p))
        .arg(consumer(p))
        .arg(idle(p))
        .args(ids(p));
    for _ in 0..p.below(3) {
        command = match p.below(6) {
            0 => command.arg("IDLE").arg(p.one_of(&["0", "2000000000", "-5", "y"])),
            1 => command.arg("TIME").arg(p.one_of(&["5", "0", "-5", "y"])),
            2 => command.arg("RETRYCOUNT").arg(p.count()),
            3 => command.arg("LASTID").arg(id(p)),
            4 => command.arg("FORCE"),
            _ => command.arg("JUSTID"),
        };
    }
    command
}

fn auto_claim(p: &mut Pool) -> Command {
    let command = cmd("XAUTOCLAIM")
        .arg(p.key(Log))
        .arg(group_name(p))
        .arg(consumer(p))
        .arg(idle(p))
        .arg(bound(p));
    let command = if p.chance(1, 2) {
        command.arg("COUNT").number(p.between(-1, 6))
    } else {
        command
    };
    command.when(p.chance(1, 3), |command| command.arg("JUSTID"))
}

fn references(command: Command, p: &mut Pool) -> Command {
    command.when(p.knows(REDIS8) && p.chance(1, 2), |command| {
        command.arg(p.one_of(&["KEEPREF", "DELREF", "ACKED"]))
    })
}

/// Appends `IDS numids id [id ...]`, sometimes with a wrong count.
fn counted_ids(command: Command, p: &mut Pool) -> Command {
    let ids = ids(p);
    let count = if p.chance(1, 12) {
        p.below(4)
    } else {
        ids.len() as u64
    };
    command.arg("IDS").number(count).args(ids)
}

fn delete_with_references(p: &mut Pool) -> Command {
    p.require(REDIS8);
    let command = if p.chance(1, 2) {
        cmd("XDELEX").arg(p.key(Log))
    } else {
        cmd("XACKDEL").arg(p.key(Log)).arg(group_name(p))
    };
    counted_ids(references(command, p), p).when(p.chance(1, 8), |command| references(command, p))
}

fn release(p: &mut Pool) -> Command {
    p.require(REDIS8);
    let mode = p.one_of(&["SILENT", "FAIL", "FATAL"]);
    counted_ids(cmd("XNACK").arg(p.key(Log)).arg(group_name(p)).arg(mode), p)
        .when(p.chance(1, 4), |command| command.arg("RETRYCOUNT").arg(p.count()))
        .when(p.chance(1, 2), |command| command.arg("FORCE"))
}

/// Returns a command that tests idempotent XADD (IDMP). The entry IDs are in the future, so the stream's deduplication
/// records never expire during a run.
fn idempotent(p: &mut Pool) -> Command {
    const KEY: &str = "idempotent";
    const FUTURE_MS: u64 = 9_000_000_000_000;
    p.require(REDIS8);
    let producer = p.one_of(&["p", "p", "p", "q", "q", ""]);
    let message = p.one_of(&["a", "b", "c", "d", "e", ""]);
    let add = cmd("XADD").arg(KEY);
    let add = match p.below(8) {
        0 => return cmd("XINFO").arg("STREAM").arg(KEY),
        1 => {
            return cmd("XCFGSET")
                .arg(KEY)
                .arg(p.one_of(&["IDMP-DURATION", "IDMP-MAXSIZE"]))
                .arg(p.count());
        }
        2 => {
            return cmd("XIDMPRECORD")
                .arg(KEY)
                .arg(producer)
                .arg(message)
                .arg(format!("{FUTURE_MS}-{}", p.below(9)));
        }
        3 => add.arg(format!("{FUTURE_MS}-*")),
        4 | 5 => add.arg("NOMKSTREAM").arg("IDMPAUTO").arg(producer).arg("*"),
        _ => add
            .arg("NOMKSTREAM")
            .arg("IDMP")
            .arg(producer)
            .arg(message)
            .arg("*"),
    };
    (0..=p.below(2)).fold(add, |add, _| add.arg(p.one_of(&["f", "g"])).arg("v"))
}
