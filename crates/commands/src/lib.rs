//! Command declarations, the argument cursor and the handlers of the data commands.
//!
//! A handler is synchronous and deterministic. It can use the keyspace, the clock and a random generator, write its
//! reply, and record its effects. It has no access to sockets, sessions or the process.
//!
//! Each command or group of related commands has one file with its declaration, handler and tests. A new command must
//! also be added to its module's `COMMANDS` list. Otherwise the build fails with a dead code error.

#![forbid(unsafe_code)]

pub mod args;
mod bitmap;
pub mod cost;
pub mod ctx;
pub mod docs_page;
pub mod draw;
mod element_expiry;
pub mod error;
mod generic;
mod geo;
mod hash;
mod hll;
pub mod introspect;
mod items;
pub mod key_positions;
pub mod limits;
mod list;
mod set;
mod sorted_set;
pub mod spec;
pub mod split;
mod stream;
mod string;
#[cfg(test)]
mod testing;
mod timeout;
pub mod working_memory;

use ctx::Command;
pub use element_expiry::removal_command;
pub use generic::scan::{ScanOptions, SlotCursor};
pub use hash::import::{BOUND_FIELDSET, bind_fieldset};

/// Iterates over all data commands, grouped by family.
pub fn all() -> impl Iterator<Item = &'static Command> {
    [
        bitmap::COMMANDS,
        generic::COMMANDS,
        geo::COMMANDS,
        list::COMMANDS,
        hash::COMMANDS,
        hll::COMMANDS,
        set::COMMANDS,
        sorted_set::COMMANDS,
        stream::COMMANDS,
        string::COMMANDS,
    ]
    .into_iter()
    .flatten()
    .copied()
}
