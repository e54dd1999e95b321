//! The vector set commands, and the declarations that they share.

mod add;
mod element;
mod info;
mod list;
mod parse;
mod similar;

use holdfast_commands::ctx::Command;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, KeySpec, Spec};

/// All vector set commands.
pub const COMMANDS: &[&Command] = &[
    &add::VADD,
    &element::VEMB,
    &element::VGETATTR,
    &element::VISMEMBER,
    &element::VLINKS,
    &element::VREM,
    &element::VSETATTR,
    &info::VCARD,
    &info::VDIM,
    &info::VINFO,
    &list::VRANDMEMBER,
    &list::VRANGE,
    &similar::VSIM,
];

const KEY: Arg = Arg::key("key", 0);
const ELEMENT: Arg = Arg::string("element");

/// Defaults for a command that reads a set.
const READ: Spec = Spec {
    flags: flags!(Flags: READONLY, MODULE),
    keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
    group: CommandGroup::VectorSet,
    since: "8.0.0",
    ..Spec::DEFAULT
};

/// Defaults for a fast command that reads a set.
const FAST_READ: Spec = Spec {
    flags: flags!(Flags: READONLY, MODULE, FAST),
    ..READ
};

/// Defaults for a command that changes a set.
const WRITE: Spec = Spec {
    flags: flags!(Flags: WRITE, MODULE),
    keys: &[KeySpec::one(1, flags!(KeyFlags: RW, ACCESS, UPDATE))],
    ..READ
};
