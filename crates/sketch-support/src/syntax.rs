//! The declarations and argument parsers that the commands of sketches share.

use std::ops::RangeInclusive;

use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Acl, Arg, CommandGroup, KeySpec, Spec};
use holdfast_commands::{args, flags};

/// The first argument of every command.
pub const KEY: Arg = Arg::key("key", 0);
/// An item to add or to look up.
pub const ITEM: Arg = Arg::string("item");
/// The repeated arguments of an INCRBY command.
pub const INCREMENTS: Arg = Arg::block("items", &[ITEM, Arg::integer("increment")]).multi();

/// Maximum number of rows in a table. The limit exists because each item visits every row.
pub const MAX_DEPTH: usize = 1024;

const READ_KEY: &[KeySpec] = &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))];
const WRITTEN_KEY: KeySpec = KeySpec::one(1, flags!(KeyFlags: RW, ACCESS, UPDATE));
const MERGED_KEYS: &[KeySpec] = &[WRITTEN_KEY, KeySpec::counted(2, flags!(KeyFlags: RO, ACCESS))];

/// Returns the default `Spec` fields of a command that reads a sketch.
pub const fn read_spec(group: CommandGroup, acl: Acl) -> Spec {
    Spec {
        flags: flags!(Flags: READONLY, MODULE),
        acl,
        keys: READ_KEY,
        group,
        since: "2.0.0",
        ..Spec::DEFAULT
    }
}

/// Returns the default `Spec` fields of a command that changes a sketch.
pub const fn write_spec(read: Spec) -> Spec {
    Spec {
        flags: flags!(Flags: WRITE, DENYOOM, MODULE),
        keys: &[WRITTEN_KEY],
        ..read
    }
}

/// Returns the default `Spec` fields of a command that starts with `destination numkeys source...`.
pub const fn merge_spec(write: Spec) -> Spec {
    Spec {
        arity: -4,
        flags: write.flags.or(flags!(Flags: MOVABLEKEYS)),
        keys: MERGED_KEYS,
        ..write
    }
}

/// Parses an integer within `range`. The error names the argument and the range.
pub fn integer(text: &[u8], name: &str, range: RangeInclusive<usize>) -> Result<usize, CmdError> {
    let number = args::int(text)
        .ok()
        .and_then(|number| usize::try_from(number).ok());
    number.filter(|number| range.contains(number)).ok_or_else(|| {
        let (min, max) = range.into_inner();
        CmdError::msg(match max {
            usize::MAX => format!("ERR {name} must be an integer of at least {min}"),
            _ => format!("ERR {name} must be an integer from {min} to {max}"),
        })
    })
}

/// Parses a number that satisfies `is_valid`. `rule` is the text of the error.
pub fn float(text: &[u8], rule: &str, is_valid: impl FnOnce(f64) -> bool) -> Result<f64, CmdError> {
    let number = args::float(text).ok().filter(|number| is_valid(*number));
    number.ok_or_else(|| CmdError::msg(format!("ERR {rule}")))
}

/// Parses the arguments of an INCRBY command after its key. `name` is the command's name.
pub fn increments<'a>(
    args: args::Args<'a>,
    name: &'static str,
    range: RangeInclusive<usize>,
) -> Result<Vec<(&'a [u8], u64)>, CmdError> {
    if !args.len().is_multiple_of(2) {
        return Err(CmdError::Arity(name));
    }
    let parse = |(item, text)| Ok((item, integer(text, "increment", range.clone())? as u64));
    args.pairs(2).map(parse).collect()
}
