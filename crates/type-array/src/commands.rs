//! The AR* commands. They are deterministic, so every write is replicated verbatim.

mod aggregate;
mod cursor;
mod delete;
mod get;
mod grep;
mod info;
mod set;
mod syntax;

use holdfast_commands::ctx::Command;

/// All array commands.
pub const COMMANDS: &[&Command] = &[
    &aggregate::AROP,
    &cursor::ARINSERT,
    &cursor::ARLASTITEMS,
    &cursor::ARNEXT,
    &cursor::ARRING,
    &cursor::ARSEEK,
    &delete::ARDEL,
    &delete::ARDELRANGE,
    &get::ARGET,
    &get::ARGETRANGE,
    &get::ARMGET,
    &get::ARSCAN,
    &grep::ARGREP,
    &info::ARCOUNT,
    &info::ARINFO,
    &info::ARLEN,
    &set::ARMSET,
    &set::ARSET,
];
