//! Helpers that write stored members, fields and values to a reply.
//!
//! Must not know: keys, arguments.

use holdfast_resp::Reply;
use holdfast_storage::encoding::listpack::Item;

/// Writes an item as a bulk string.
#[inline]
pub(crate) fn bulk(reply: &mut Reply, item: Item<'_>) {
    match item {
        Item::Int(int) => reply.bulk_int(int),
        Item::Bytes(bytes) => reply.bulk(bytes),
    }
}
