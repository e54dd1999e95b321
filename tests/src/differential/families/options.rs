//! Generates options in random order, including repeated and conflicting ones.

use crate::differential::oracle::CURRENT;
use crate::differential::pool::{Args, Command, Pool, cmd};

/// Returns up to `most` options drawn with `make`.
pub(super) fn some(p: &mut Pool, most: u64, make: impl Fn(&mut Pool) -> Command) -> Args {
    (0..p.below(most + 1))
        .flat_map(|_| p.known_command(&make).0)
        .collect()
}

/// Returns EX, PX, EXAT or PXAT with a time that is either invalid or far in the future.
pub(super) fn future_expiry(p: &mut Pool) -> Command {
    match p.below(4) {
        0 => cmd("EX").arg(p.far_seconds()),
        1 => cmd("px").arg(p.far_milliseconds()),
        2 => cmd("EXAT").arg(p.far_instant()),
        _ => cmd("PXAT").arg(p.far_instant_milliseconds()),
    }
}

/// Returns an expiry option whose time may also be in the past. Redis 7.0 gets no such times, because it stores the
/// key and expires it at an unpredictable moment.
pub(super) fn expiry(p: &mut Pool) -> Command {
    if p.knows(CURRENT) && p.chance(1, 8) {
        cmd(p.one_of(&["EXAT", "PXAT"])).arg("1")
    } else {
        future_expiry(p)
    }
}
