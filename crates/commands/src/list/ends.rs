//! Helpers for the two ends of a list: LEFT and RIGHT arguments, keyspace events, and element replies.
//!
//! Must not know: which command calls it.

use holdfast_resp::Reply;
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::types::list::End;

use crate::args::Cursor;
use crate::error::CmdError;

/// Consumes LEFT or RIGHT.
pub(super) fn take_end(rest: &mut Cursor<'_>) -> Result<End, CmdError> {
    if rest.accept("LEFT") {
        Ok(End::Front)
    } else if rest.accept("RIGHT") {
        Ok(End::Back)
    } else {
        Err(CmdError::Syntax)
    }
}

/// Returns the keyword for `end`, for the replication log.
pub(super) const fn end_word(end: End) -> &'static [u8] {
    match end {
        End::Front => b"LEFT",
        End::Back => b"RIGHT",
    }
}

/// Returns the name of the command that pops from `end`, for the replication log.
pub(super) const fn pop_word(end: End) -> &'static [u8] {
    match end {
        End::Front => b"LPOP",
        End::Back => b"RPOP",
    }
}

/// Returns the event for a push to `end`.
pub(super) const fn pushed(end: End) -> Event {
    match end {
        End::Front => Event(Class::List, "lpush"),
        End::Back => Event(Class::List, "rpush"),
    }
}

/// Returns the event for a pop from `end`.
pub(super) const fn popped(end: End) -> Event {
    match end {
        End::Front => Event(Class::List, "lpop"),
        End::Back => Event(Class::List, "rpop"),
    }
}

/// Writes an element as a bulk string.
pub(super) fn write(reply: &mut Reply, item: Item<'_>) {
    match item {
        Item::Int(i) => reply.bulk_int(i),
        Item::Bytes(bytes) => reply.bulk(bytes),
    }
}
