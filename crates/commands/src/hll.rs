//! The HyperLogLog commands.

mod counting;
mod debug;

use crate::ctx::Command;

/// All HyperLogLog commands.
pub const COMMANDS: &[&Command] = &[
    &counting::PFADD,
    &counting::PFCOUNT,
    &counting::PFMERGE,
    &debug::PFDEBUG,
    &debug::PFSELFTEST,
];
