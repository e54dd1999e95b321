//! The RDB encoding of streams.
//!
//! ```text
//!   nodes      count, then each: id of the first entry (a string of 16 bytes), listpack (a string)
//!   numbers    entries, last id; since 7.0: first id, greatest deleted id, entries ever added
//!   groups     count, then each: name, last id; since 7.0: entries read
//!     pending    count, then each: id (16 bytes), delivered at (8 bytes), deliveries
//!     consumers  count, then each: name, seen at (8 bytes); since 7.2: active at (8 bytes); count of ids, ids (16 bytes)
//!     released   since 8.8: count, then ids (16 bytes) in order of release
//!   IDMP       since 8.6: duration, maximum size, producers, ids ever added, duplicates
//!     producers  count, then each: name, count of messages, then each: idempotent ID, entry id
//! ```

use std::collections::BTreeSet;
use std::io::{self, Write};

use holdfast_storage::cold::CoolNode;
use holdfast_storage::types::stream::{
    ConsumerGroup, Damaged, Dedup, DedupLimits, Restore, Stream, StreamId,
};

use crate::error::RdbError;
use crate::input::RdbInput;
use crate::read;
use crate::types::Type;
use crate::value::packed_bytes;
use crate::write::RdbWriter;

/// Sentinel values: `UNKNOWN` for an unknown entries-read counter, and `NEVER` for a timestamp that was never set.
const UNKNOWN: u64 = u64::MAX;
const NEVER: i64 = -1;

/// Name and `seen-time` of a placeholder consumer. Earlier Holdfast versions saved the entries released by XNACK as if
/// this consumer owned them.
const PLACEHOLDER_CONSUMER: (&[u8], i64) = (b"", 0);

/// The optional sections that an RDB stream type contains. Each newer type has all sections of the older types.
#[derive(Clone, Copy)]
pub(crate) struct StreamLayout {
    pub(crate) counters: bool,
    pub(crate) active_times: bool,
    pub(crate) dedup: bool,
    pub(crate) released: bool,
}

impl StreamLayout {
    pub(crate) fn of(ty: Type) -> Self {
        let since = |first: Type| ty.code() >= first.code();
        Self {
            counters: since(Type::StreamListpacks2),
            active_times: since(Type::StreamListpacks3),
            dedup: since(Type::StreamListpacks4),
            released: since(Type::StreamListpacks5),
        }
    }
}

/// Writes a stream as type `ty`, which must be [`Type::StreamListpacks2`] or newer.
pub(crate) fn write<W: Write>(w: &mut RdbWriter<W>, stream: &Stream, ty: Type) -> io::Result<()> {
    w.len(stream.node_count() as u64)?;
    write_nodes(w, stream)?;
    write_state(w, stream, ty)
}

/// Writes the nodes of a stream without their number.
pub(crate) fn write_nodes<W: Write>(w: &mut RdbWriter<W>, stream: &Stream) -> io::Result<()> {
    for (first, pack) in stream.nodes() {
        w.string(&first.to_bytes())?;
        w.string(pack.as_bytes())?;
    }
    Ok(())
}

/// Writes all that follows the nodes.
pub(crate) fn write_state<W: Write>(w: &mut RdbWriter<W>, stream: &Stream, ty: Type) -> io::Result<()> {
    let layout = StreamLayout::of(ty);
    w.len(stream.len())?;
    put_id(w, stream.last_id())?;
    put_id(w, stream.first_id())?;
    put_id(w, stream.max_deleted_id())?;
    w.len(stream.entries_added())?;
    w.len(stream.group_count() as u64)?;
    for (name, group) in stream.groups() {
        w.string(name)?;
        write_group(w, group, layout)?;
    }
    if layout.dedup {
        write_dedup(w, stream.dedup())?;
    }
    Ok(())
}

fn write_group<W: Write>(
    w: &mut RdbWriter<W>,
    group: &ConsumerGroup,
    layout: StreamLayout,
) -> io::Result<()> {
    assert!(
        layout.released || group.unowned_len() == 0,
        "the format must cover released entries, or the file would not load"
    );
    put_id(w, group.last_id)?;
    w.len(group.entries_read.unwrap_or(UNKNOWN))?;
    w.len(group.pending_len() as u64)?;
    for (id, pending) in group.pending_range(..) {
        w.raw(&id.to_bytes())?;
        w.millis(pending.delivered_ms)?;
        w.len(pending.deliveries)?;
    }
    w.len(group.consumers().len() as u64)?;
    for (_, consumer) in group.consumers() {
        w.string(consumer.name())?;
        w.millis(consumer.seen_ms)?;
        if layout.active_times {
            w.millis(consumer.active_ms.unwrap_or(NEVER))?;
        }
        w.len(consumer.pending().len() as u64)?;
        for id in consumer.pending().iter() {
            w.raw(&id.to_bytes())?;
        }
    }
    if layout.released {
        w.len(group.unowned_len() as u64)?;
        for id in group.in_claim_order(|pending| pending.owner.is_none()) {
            w.raw(&id.to_bytes())?;
        }
    }
    Ok(())
}

fn write_dedup<W: Write>(w: &mut RdbWriter<W>, dedup: &Dedup) -> io::Result<()> {
    w.len(dedup.limits().duration_s.into())?;
    w.len(dedup.limits().max_size.into())?;
    w.len(dedup.producers().len() as u64)?;
    for (producer, messages) in dedup.producers() {
        w.string(producer)?;
        w.len(messages.len() as u64)?;
        for (message, id) in messages {
            w.string(message)?;
            put_id(w, id)?;
        }
    }
    w.len(dedup.added())?;
    w.len(dedup.duplicates())
}

fn put_id<W: Write>(w: &mut RdbWriter<W>, id: StreamId) -> io::Result<()> {
    w.len(id.ms)?;
    w.len(id.seq)
}

pub(crate) fn read(
    input: &mut impl RdbInput,
    ty: Type,
    mut cool: Option<&mut CoolNode<'_>>,
) -> Result<Stream, RdbError> {
    let layout = StreamLayout::of(ty);
    let mut stream = Stream::new();
    for _ in 0..read::len(input)? {
        let first = read::string(input)?;
        let first = <[u8; 16]>::try_from(first).map_err(|_| Damaged::Node)?;
        stream.restore_node(StreamId::from_bytes(first), &packed_bytes(input)?)?;
        if let Some(cool) = &mut cool {
            stream.cool_restored(cool);
        }
    }
    let (len, last_id) = (read::len(input)?, id(input)?);
    if layout.counters {
        let _first = id(input)?; // derived from the nodes
        let numbers = Restore {
            len,
            last_id,
            max_deleted_id: id(input)?,
            entries_added: read::len(input)?,
        };
        stream.restore_metadata(&numbers)?;
    } else {
        stream.restore_legacy_metadata(len, last_id)?;
    }
    for _ in 0..read::len(input)? {
        let (name, last_id) = (read::string(input)?, id(input)?);
        let entries_read = if layout.counters {
            Some(read::len(input)?).filter(|&n| n != UNKNOWN)
        } else {
            stream.entries_read_at(last_id)
        };
        let mut group = ConsumerGroup::new(last_id, entries_read);
        read_group(input, &mut group, layout)?;
        stream.restore_group(&name, group)?;
    }
    if layout.dedup {
        read_dedup(input, &mut stream)?;
    }
    Ok(stream)
}

fn read_group(
    input: &mut impl RdbInput,
    group: &mut ConsumerGroup,
    layout: StreamLayout,
) -> Result<(), RdbError> {
    for _ in 0..read::len(input)? {
        let id = StreamId::from_bytes(read::bytes(input)?);
        let (delivered_ms, deliveries) = (read::millis(input)?, read::len(input)?);
        if !group.restore_pending(id, delivered_ms, deliveries) {
            return Err(Damaged::Twice.into());
        }
    }
    let mut released = Vec::new();
    for _ in 0..read::len(input)? {
        read_consumer(input, group, layout, &mut released)?;
    }
    // Restore the order in which XNACK released the entries. Earlier Holdfast versions encoded that order in the
    // delivery times (see `PLACEHOLDER_CONSUMER`).
    released.sort_by_key(|&id| group.pending(id).map(|pending| pending.delivered_ms));
    if layout.released {
        released = raw_ids(input)?;
    }
    // Every unowned pending entry must appear exactly once in `released`.
    if released.len() != group.unowned_len() || released.len() != BTreeSet::from_iter(&released).len() {
        return Err(RdbError::Pending);
    }
    for id in released {
        let pending = group.pending(id).filter(|pending| pending.owner.is_none());
        let deliveries = pending.ok_or(RdbError::Pending)?.deliveries;
        group.redeliver(id, 0, deliveries);
    }
    Ok(())
}

/// Reads one consumer. If it is the [`PLACEHOLDER_CONSUMER`], no consumer is created, and its pending ids are appended
/// to `released` instead.
fn read_consumer(
    input: &mut impl RdbInput,
    group: &mut ConsumerGroup,
    layout: StreamLayout,
    released: &mut Vec<StreamId>,
) -> Result<(), RdbError> {
    let (name, seen_ms) = (read::string(input)?, read::millis(input)?);
    let active_ms = if layout.active_times {
        read::millis(input)?
    } else {
        seen_ms
    };
    let ids = raw_ids(input)?;
    let may_be_placeholder = !layout.active_times && name == PLACEHOLDER_CONSUMER.0;
    if may_be_placeholder && seen_ms == PLACEHOLDER_CONSUMER.1 {
        released.extend(ids);
        return Ok(());
    }
    let consumer = group.create_consumer(&name, seen_ms).ok_or(Damaged::Twice)?;
    group.consumer_mut(consumer).active_ms = Some(active_ms).filter(|&ms| ms != NEVER);
    for id in ids {
        if !group.restore_owner(id, consumer) {
            return Err(RdbError::Pending);
        }
    }
    Ok(())
}

fn read_dedup(input: &mut impl RdbInput, stream: &mut Stream) -> Result<(), RdbError> {
    let mut limit = |range: std::ops::RangeInclusive<u32>| {
        let value = u32::try_from(read::len(input)?).ok();
        value
            .filter(|value| range.contains(value))
            .ok_or(RdbError::Stream(Damaged::Dedup))
    };
    stream.set_dedup_limits(DedupLimits {
        duration_s: limit(DedupLimits::DURATION_RANGE_S)?,
        max_size: limit(DedupLimits::MAX_SIZE)?,
    });
    for _ in 0..read::len(input)? {
        let (producer, mut messages) = (read::string(input)?, Vec::new());
        for _ in 0..read::len(input)? {
            messages.push((read::string(input)?, id(input)?));
        }
        if !messages.is_empty() && !stream.dedup_mut().restore_producer(&producer, &messages) {
            return Err(Damaged::Dedup.into());
        }
    }
    let (added, duplicates) = (read::len(input)?, read::len(input)?);
    if (added, duplicates) != (0, 0) {
        stream.dedup_mut().restore_counters(added, duplicates);
    }
    Ok(())
}

/// Reads a count and that many 16-byte ids.
fn raw_ids(input: &mut impl RdbInput) -> Result<Vec<StreamId>, RdbError> {
    (0..read::len(input)?)
        .map(|_| read::bytes(input).map(StreamId::from_bytes))
        .collect()
}

fn id(input: &mut impl RdbInput) -> Result<StreamId, RdbError> {
    Ok(StreamId::new(read::len(input)?, read::len(input)?))
}

#[cfg(test)]
mod tests;
