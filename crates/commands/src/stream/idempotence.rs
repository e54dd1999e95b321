//! Detects duplicates when a producer resends a message. Implements XCFGSET, XIDMPRECORD, and the IDMP and IDMPAUTO
//! options of XADD. <https://redis.io/docs/latest/develop/data-types/streams/idempotency>

use std::borrow::Cow;

use holdfast_storage::types::stream::{DedupLimits, Stream, StreamId};
use twox_hash::XxHash3_128;

use super::id;
use crate::args::{ArgCursor, Args};
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
pub(crate) const XCFGSET: Command = Command {
    spec: &Spec {
        name: "xcfgset",
        arity: -2,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Stream,
        since: "8.6.0",
        summary: "Sets how many messages of a producer a stream remembers, and for how long.",
        complexity: "O(1)",
        args: &[
            Arg::key("key", 0),
            Arg::integer("idmp-duration").token("IDMP-DURATION").opt(),
            Arg::integer("idmp-maxsize").token("IDMP-MAXSIZE").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: xcfgset,
};

/// `XIDMPRECORD key producer message id`
pub(crate) const XIDMPRECORD: Command = Command {
    spec: &Spec {
        name: "xidmprecord",
        arity: 5,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Stream,
        since: "8.8.0",
        summary: "Remembers under which id a producer's message was added; for logs and replicas.",
        complexity: "O(1)",
        args: &[
            Arg::key("key", 0),
            Arg::string("pid"),
            Arg::string("iid"),
            Arg::string("stream-id"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: xidmprecord,
};

/// Identifies a message for deduplication, by its producer and the name that the producer gave it.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdempotencyKey<'a> {
    producer: &'a [u8],
    /// The name that identifies the message for deduplication. It is `None` with IDMPAUTO, which derives the name from
    /// the entry's fields.
    name: Option<&'a [u8]>,
    /// Argument index of the IDMP or IDMPAUTO keyword.
    at: usize,
}

impl<'a> IdempotencyKey<'a> {
    /// Consumes IDMP or IDMPAUTO and its arguments. Returns `false` if the next argument is neither.
    pub(super) fn take(into: &mut Option<Self>, rest: &mut ArgCursor<'a>) -> Result<bool, CmdError> {
        let at = rest.at();
        let named = rest.left() > 2 && rest.accept("IDMP");
        let automatic = !named && rest.left() > 1 && rest.accept("IDMPAUTO");
        if !named && !automatic {
            return Ok(false);
        }
        let producer = rest.word()?;
        let name = if named { Some(rest.word()?) } else { None };
        let problem = match (producer, name) {
            _ if into.is_some() => "IDMP/IDMPAUTO specified multiple times",
            (b"", None) => "IDMPAUTO requires a non-empty producer ID",
            (b"", Some(_)) => "IDMP requires a non-empty producer ID",
            (_, Some(b"")) => "IDMP requires a non-empty idempotent ID",
            _ => {
                *into = Some(Self { producer, name, at });
                return Ok(true);
            }
        };
        Err(CmdError::msg(format!("ERR syntax error, {problem}")))
    }

    /// Returns `true` if the argument at index `at` is the IDMP or IDMPAUTO keyword, or one of its values.
    pub(super) fn covers(&self, at: usize) -> bool {
        let words = if self.name.is_some() { 3 } else { 2 };
        (self.at..self.at + words).contains(&at)
    }

    /// Returns the producer ID and the message name.
    pub(super) fn identify<'f>(
        &self,
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])>,
    ) -> (&'a [u8], Cow<'a, [u8]>) {
        let name = self
            .name
            .map_or_else(|| Cow::Owned(fingerprint(fields)), Cow::Borrowed);
        (self.producer, name)
    }
}

/// Derives the idempotent ID for IDMPAUTO from an entry's fields and values, regardless of their order. Redis 8.8
/// derives the same ID, so duplicates are still detected after a stream moves between Redis and Holdfast.
fn fingerprint<'f>(fields: impl Iterator<Item = (&'f [u8], &'f [u8])>) -> Vec<u8> {
    let (mut sums, mut xors) = ([0_u64; 2], [0_u64; 2]);
    for (field, value) in fields {
        let hash = XxHash3_128::oneshot(&[field, &(field.len() as u64).to_le_bytes(), value].concat());
        for (i, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[i] = sums[i].wrapping_add(half);
            xors[i] ^= half;
        }
    }
    [sums[0] ^ xors[1].rotate_left(1), sums[1] ^ xors[0].rotate_left(1)]
        .map(u64::to_le_bytes)
        .concat()
}

/// Parses the options of XCFGSET and applies them to `current`.
fn parse_limits(mut rest: ArgCursor<'_>, current: DedupLimits) -> Result<DedupLimits, CmdError> {
    if rest.left() == 0 {
        return Err(CmdError::msg("ERR At least one parameter must be specified"));
    }
    let (mut duration_s, mut max_size) = (None, None);
    while rest.left() > 0 {
        let (option, value, range, unit) = if rest.left() > 1 && rest.accept("IDMP-DURATION") {
            (
                "IDMP-DURATION",
                &mut duration_s,
                DedupLimits::DURATION_RANGE_S,
                "seconds",
            )
        } else if rest.left() > 1 && rest.accept("IDMP-MAXSIZE") {
            ("IDMP-MAXSIZE", &mut max_size, DedupLimits::MAX_SIZE, "entries")
        } else {
            return Err(CmdError::Syntax);
        };
        if value.is_some() {
            return Err(CmdError::msg(format!("ERR {option} specified multiple times")));
        }
        *value = u32::try_from(rest.int()?).ok().filter(|n| range.contains(n));
        if value.is_none() {
            let (min, max) = range.into_inner();
            return Err(CmdError::msg(format!(
                "ERR {option} must be between {min} and {max} {unit}"
            )));
        }
    }
    Ok(DedupLimits {
        duration_s: duration_s.unwrap_or(current.duration_s),
        max_size: max_size.unwrap_or(current.max_size),
    })
}

fn xcfgset(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let mut stream = ctx.data.edit::<Stream>(args.get(1))?.ok_or(CmdError::NoSuchKey)?;
    let limits = parse_limits(args.cursor(2), stream.dedup().limits());
    if limits
        .as_ref()
        .is_ok_and(|limits| stream.set_dedup_limits(*limits))
    {
        stream.finish_quietly(1);
    } else {
        stream.unchanged();
    }
    limits?;
    ctx.done_ok()
}

fn xidmprecord(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (producer, message) = (args.get(2), args.get(3));
    let id = id::strict(args.get(4), 0)?;
    if producer.is_empty() {
        return Err(CmdError::msg("ERR producer ID must be non-empty"));
    }
    if message.is_empty() {
        return Err(CmdError::msg("ERR idempotent ID must be non-empty"));
    }
    let (now_ms, is_replaying) = (ctx.data.now_ms, ctx.is_replaying());
    ctx.data
        .warm_nodes::<Stream>(args.get(1), |stream, needed| _ = stream.need_entry(id, needed))?;
    let mut stream = ctx.data.edit::<Stream>(args.get(1))?.ok_or(CmdError::NoSuchKey)?;
    // Skip the next two checks when replaying a log, because they could reject a valid command. The first check fails
    // if the entry has since been trimmed. The second fails if the primary reused an idempotent ID that had expired.
    if !is_replaying && !stream.contains(id) {
        stream.unchanged();
        return Err(CmdError::msg("ERR No such message in stream"));
    }
    match stream.dedup().find(producer, message, now_ms) {
        Some(known) if known == id => stream.unchanged(),
        Some(_) if !is_replaying => {
            stream.unchanged();
            return Err(CmdError::msg(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        Some(_) | None => {
            stream
                .dedup_mut()
                .record(producer, message, id, arrival_ms(id, now_ms, is_replaying));
            stream.finish_quietly(1);
        }
    }
    ctx.done_ok()
}

/// Returns the arrival time of a message in Unix ms. This is normally `now_ms`. During log replay, it is the earlier of
/// `now_ms` and the timestamp in `id`.
pub(super) fn arrival_ms(id: StreamId, now_ms: i64, is_replaying: bool) -> i64 {
    match i64::try_from(id.ms) {
        Ok(ms) if is_replaying => ms.min(now_ms),
        Ok(_) | Err(_) => now_ms,
    }
}
