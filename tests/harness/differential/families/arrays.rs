//! Random commands on arrays. Only Redis 8.8 has them.

use super::Maker;
use crate::differential::pool::{Args, Command, Pool, cmd};

pub(super) const GENERATORS: &[Maker] = &[
    |p| on_array(p, "ARSET").arg(index(p)).args(values(p)),
    |p| on_array(p, "ARMSET").args([index(p), p.value(), index(p), p.float()]),
    |p| on_array(p, "ARINSERT").args(values(p)),
    |p| on_array(p, "ARRING").number(p.below(12)).args(values(p)),
    |p| on_array(p, "ARSEEK").arg(index(p)),
    |p| on_array(p, "ARDEL").args([index(p), index(p)]),
    |p| on_range(p, "ARDELRANGE"),
    |p| on_array(p, "ARCOUNT"),
    |p| on_array(p, "ARLEN"),
    |p| on_array(p, "ARNEXT"),
    |p| on_array(p, "ARGET").arg(index(p)),
    |p| on_array(p, "ARMGET").args([index(p), index(p)]),
    |p| on_range(p, "ARGETRANGE"),
    |p| on_range(p, "ARSCAN").when(p.chance(1, 2), |c| c.arg("LIMIT").arg(p.count())),
    |p| {
        on_array(p, "ARLASTITEMS")
            .arg(p.count())
            .when(p.chance(1, 2), |c| c.arg("REV"))
    },
    |p| on_range(p, "AROP").arg(p.one_of(&["SUM", "MIN", "MAX", "AND", "OR", "XOR", "USED"])),
    |p| on_range(p, "AROP").arg("MATCH").arg(p.value()),
    grep,
];

fn grep(p: &mut Pool) -> Command {
    let mut command = if p.chance(1, 2) {
        on_range(p, "ARGREP")
    } else {
        on_array(p, "ARGREP").arg("-").arg("+")
    };
    for _ in 0..=p.below(4) {
        command = match p.below(7) {
            0 => command.arg("EXACT").arg(p.member()),
            1 => command.arg("MATCH").arg(p.one_of(&["", "1", "LL", "o"])),
            2 => command.arg("GLOB").arg(p.one_of(&["*", "?", "h*", "*[0-5]"])),
            3 => command.arg("RE").arg(p.one_of(&[
                r"^-?\d+$",
                "[A-H].l",
                "o{2}|ar",
                r"\<w",
                "[[:space:]]",
                "(",
            ])),
            4 => command.arg("LIMIT").arg(p.count()),
            _ => command.arg(p.one_of(&["AND", "OR", "NOCASE", "WITHVALUES"])),
        };
    }
    command
}

fn on_array(p: &mut Pool, name: &str) -> Command {
    cmd(name).arg(format!("array:{}", p.below(6)))
}

fn on_range(p: &mut Pool, name: &str) -> Command {
    on_array(p, name).args([index(p), index(p)])
}

fn index(p: &mut Pool) -> Vec<u8> {
    let bound = p.one_of(&[12, 12, 12, 400]);
    p.below(bound).to_string().into_bytes()
}

fn values(p: &mut Pool) -> Args {
    if p.chance(1, 10) {
        p.many()
    } else {
        (0..=p.below(4)).map(|_| p.value()).collect()
    }
}
