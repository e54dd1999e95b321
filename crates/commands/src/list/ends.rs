//! Helpers for the two ends of a list: LEFT and RIGHT arguments, keyspace events, and element replies.
//!
//! Must not know: which command calls it.

use holdfast_resp::Reply;
use holdfast_storage::data::{Data, WarmError};
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::types::list::{List, ListEnd, ListSearch};

use crate::args::ArgCursor;
use crate::error::CmdError;

/// Consumes LEFT or RIGHT.
pub(super) fn take_end(rest: &mut ArgCursor<'_>) -> Result<ListEnd, CmdError> {
    if rest.accept("LEFT") {
        Ok(ListEnd::Front)
    } else if rest.accept("RIGHT") {
        Ok(ListEnd::Back)
    } else {
        Err(CmdError::Syntax)
    }
}

/// Returns LEFT or RIGHT, depending on `end`. Used when writing to the replication log.
pub(super) const fn end_word(end: ListEnd) -> &'static [u8] {
    match end {
        ListEnd::Front => b"LEFT",
        ListEnd::Back => b"RIGHT",
    }
}

/// Returns LPOP or RPOP, depending on `end`. Used when writing to the replication log.
pub(super) const fn pop_word(end: ListEnd) -> &'static [u8] {
    match end {
        ListEnd::Front => b"LPOP",
        ListEnd::Back => b"RPOP",
    }
}

/// Returns the event for a push to `end`.
pub(super) const fn pushed(end: ListEnd) -> Event {
    match end {
        ListEnd::Front => Event(Class::List, "lpush"),
        ListEnd::Back => Event(Class::List, "rpush"),
    }
}

/// Returns the event for a pop from `end`.
pub(super) const fn popped(end: ListEnd) -> Event {
    match end {
        ListEnd::Front => Event(Class::List, "lpop"),
        ListEnd::Back => Event(Class::List, "rpop"),
    }
}

/// Writes an element as a bulk string.
pub(super) fn write(reply: &mut Reply, item: Item<'_>) {
    match item {
        Item::Int(i) => reply.bulk_int(i),
        Item::Bytes(bytes) => reply.bulk(bytes),
    }
}

/// Makes the nodes hot that are needed to pop `count` elements from `end`, or to push there.
#[inline(always)]
pub(super) fn warm_end(
    data: &mut Data<'_, '_>,
    key: &[u8],
    end: ListEnd,
    count: usize,
) -> Result<(), WarmError> {
    data.warm_nodes::<List>(key, |list, needed| list.need_end(end, count, needed))
}

/// Makes the nodes hot in which `search` finds a match.
pub(super) fn warm_matches(
    data: &mut Data<'_, '_>,
    key: &[u8],
    search: &ListSearch<'_>,
) -> Result<(), WarmError> {
    data.warm_nodes::<List>(key, |list, needed| list.need_matches(search, needed))
}
