//! Writes stream entries to a reply.
//!
//! Must not know: keys, arguments.

use holdfast_resp::Reply;
use holdfast_storage::types::stream::{StreamEntry, StreamFields};

use super::id;
use crate::items;

/// Writes an entry's ID and its list of fields and values.
pub(super) fn entry(reply: &mut Reply, entry: StreamEntry<'_>) {
    reply.array(2);
    id::write(reply, entry.id);
    fields(reply, entry.fields);
}

/// Writes alternating fields and values.
pub(super) fn fields(reply: &mut Reply, fields: StreamFields<'_>) {
    reply.array(2 * fields.len());
    for (field, value) in fields {
        items::bulk(reply, field);
        items::bulk(reply, value);
    }
}

/// Writes up to `count` entries (0 means all) and returns the number written.
pub(super) fn entries<'a>(
    reply: &mut Reply,
    entries: impl Iterator<Item = StreamEntry<'a>>,
    count: usize,
) -> usize {
    let deferred = reply.defer();
    let most = if count == 0 { usize::MAX } else { count };
    let mut written = 0;
    for one in entries.take(most) {
        entry(reply, one);
        written += 1;
    }
    reply.finish_array(deferred, written);
    written
}
