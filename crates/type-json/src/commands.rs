//! The JSON.* commands. They are deterministic, so every write is replicated verbatim.
//!
//! Most commands have two reply shapes. With a JSONPath, the reply is an array with one entry per selected node, and a
//! node of the wrong type yields null. With a legacy path, the reply is a single result, and a wrong type is an error.

mod access;
mod array;
mod debug;
mod delete;
mod error;
mod get;
mod inspect;
mod limits;
mod precision;
mod scalar;
mod set;
#[cfg(test)]
mod tests;

use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::Command;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, KeySpec, Spec};

/// All JSON commands.
pub const COMMANDS: &[&Command] = &[
    &array::JSON_ARRAPPEND,
    &array::JSON_ARRINDEX,
    &array::JSON_ARRINSERT,
    &array::JSON_ARRPOP,
    &array::JSON_ARRTRIM,
    &debug::JSON_DEBUG,
    &debug::JSON_DEBUG_FIELDS,
    &debug::JSON_DEBUG_HELP,
    &debug::JSON_DEBUG_MEMORY,
    &delete::JSON_CLEAR,
    &delete::JSON_DEL,
    &delete::JSON_FORGET,
    &get::JSON_GET,
    &get::JSON_MGET,
    &get::JSON_RESP,
    &inspect::JSON_ARRLEN,
    &inspect::JSON_OBJKEYS,
    &inspect::JSON_OBJLEN,
    &inspect::JSON_STRLEN,
    &inspect::JSON_TYPE,
    &scalar::JSON_NUMINCRBY,
    &scalar::JSON_NUMMULTBY,
    &scalar::JSON_NUMPOWBY,
    &scalar::JSON_STRAPPEND,
    &scalar::JSON_TOGGLE,
    &set::JSON_MERGE,
    &set::JSON_MSET,
    &set::JSON_SET,
];

const KEY: Arg = Arg::key("key", 0);
const PATH: Arg = Arg::string("path");
const VALUE: Arg = Arg::string("value");

/// The cost of a command that does little for each node that its path selects. Only a path with a wildcard, a filter, a
/// slice or a recursive descent can visit many nodes.
const SELECTED_NODES: Cost = Cost::Part(|args, all| {
    let path = args.opt(2).unwrap_or_default();
    let searches = path.iter().any(|byte| b"*?:".contains(byte)) || path.windows(2).any(|pair| pair == b"..");
    if searches { all } else { 1 }
});

/// Default `Spec` fields for commands that read the nodes at an optional path.
const READ: Spec = Spec {
    arity: -2,
    flags: flags!(Flags: READONLY, MODULE),
    acl: flags!(Acl: JSON),
    keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
    group: CommandGroup::Json,
    complexity: "O(1) per selected node",
    args: &[KEY, PATH.opt()],
    ..Spec::DEFAULT
};

/// Default `Spec` fields for commands that modify a document without enlarging it.
const WRITE: Spec = Spec {
    flags: flags!(Flags: WRITE, MODULE),
    keys: &[KeySpec::one(1, flags!(KeyFlags: RW, ACCESS, UPDATE))],
    ..READ
};

/// Default `Spec` fields for commands that may enlarge a document.
const GROW: Spec = Spec {
    flags: flags!(Flags: WRITE, DENYOOM, MODULE),
    ..WRITE
};
