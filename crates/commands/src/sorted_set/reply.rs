//! Writes members and scores to a reply.
//!
//! Must not know: keys, arguments.

use holdfast_resp::{Proto, Reply, format_double};
use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::numeric;

/// Writes a member.
pub(crate) fn member(reply: &mut Reply, member: Item<'_>) {
    match member {
        Item::Int(i) => reply.bulk_int(i),
        Item::Bytes(b) => reply.bulk(b),
    }
}

/// Writes the array header for `len` members. If `scores` is true, the array holds member-score pairs. The pairs are
/// nested arrays in RESP3 and are flattened in RESP2.
pub(super) fn begin(reply: &mut Reply, len: usize, scores: bool) {
    if scores && reply.proto() == Proto::Resp2 {
        reply.array(len * 2);
    } else {
        reply.array(len);
    }
}

/// Writes one element of an array started by [`begin`].
pub(super) fn element(reply: &mut Reply, name: Item<'_>, score: f64, scores: bool) {
    if scores && reply.proto() == Proto::Resp3 {
        reply.array(2);
    }
    member(reply, name);
    if scores {
        reply.double(score);
    }
}

/// Writes a score for ZSCAN. The score is a string in both RESP2 and RESP3. As in Redis and Valkey, its format depends
/// on the encoding: the usual score format for a listpack, and `%.17g` otherwise.
pub(super) fn score_text(reply: &mut Reply, score: f64, in_listpack: bool) {
    if in_listpack {
        let mut text = Vec::new();
        format_double(score, &mut text);
        reply.bulk(&text);
    } else {
        reply.bulk(&numeric::format_f64_17g(score));
    }
}
