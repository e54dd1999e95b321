//! XACK, XACKDEL, XNACK: acknowledge or release delivered entries. <https://redis.io/commands/xack>

use holdfast_storage::types::stream::{Deleted, MAX_DELIVERIES, Stream};

use super::del::{self, all_missing, counted_ids, outcome, references_and_ids};
use super::logged::Removals;
use super::{events, id};
use crate::args::{ArgCursor, Args};
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `XACK key group id [id ...]`
pub(crate) const XACK: Command = Command {
    spec: &Spec {
        name: "xack",
        arity: -4,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Stream,
        since: "5.0.0",
        summary: "Acknowledges entries delivered to a group, and returns how many were pending.",
        complexity: "O(N), N: ids",
        args: &[
            Arg::key("key", 0),
            Arg::string("group"),
            Arg::string("id").multi(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: xack,
};

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
pub(crate) const XACKDEL: Command = Command {
    spec: &Spec {
        name: "xackdel",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE, DELETE))],
        group: CommandGroup::Stream,
        since: "8.2.0",
        summary: "Acknowledges entries delivered to a group, and deletes them.",
        complexity: "O(N*G), N: ids, G: groups",
        args: &[
            Arg::key("key", 0),
            Arg::string("group"),
            Arg::one_of(
                "condition",
                &[
                    Arg::word("keepref", "KEEPREF"),
                    Arg::word("delref", "DELREF"),
                    Arg::word("acked", "ACKED"),
                ],
            )
            .opt(),
            Arg::block("ids", &[Arg::integer("numids"), Arg::string("id").multi()]).token("IDS"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: xackdel,
};

/// `XNACK key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`
pub(crate) const XNACK: Command = Command {
    spec: &Spec {
        name: "xnack",
        arity: -7,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Stream,
        since: "8.8.0",
        summary: "Gives pending entries back to their group, for any of its consumers to claim at once.",
        complexity: "O(N), N: ids",
        args: &[
            Arg::key("key", 0),
            Arg::string("group"),
            Arg::one_of(
                "mode",
                &[
                    Arg::word("silent", "SILENT"),
                    Arg::word("fail", "FAIL"),
                    Arg::word("fatal", "FATAL"),
                ],
            ),
            Arg::block("ids", &[Arg::integer("numids"), Arg::string("id").multi()]).token("IDS"),
            Arg::integer("count").token("RETRYCOUNT").opt(),
            Arg::word("force", "FORCE").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: xnack,
};

/// Returns `true` if the command's stream and group exist. As in Redis, the lookup counts as a keyspace hit or miss.
fn has_group(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> Result<bool, CmdError> {
    let stream = ctx.data.read::<Stream>(args.get(1))?;
    Ok(stream.is_some_and(|stream| stream.group(args.get(2)).is_some()))
}

fn xack(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if !has_group(ctx, args)? {
        return ctx.done_int(0);
    }
    let ids = del::ids(args.from(3))?;
    let mut stream = ctx.data.edit::<Stream>(args.get(1))?.ok_or(CmdError::NoSuchKey)?;
    let acknowledged = stream.group_mut(args.get(2)).map_or(0, |mut group| {
        ids.into_iter().filter(|&id| group.acknowledge(id)).count()
    });
    if acknowledged > 0 {
        stream.finish_quietly(acknowledged as u64);
    } else {
        stream.unchanged();
    }
    ctx.done_int(acknowledged as i64)
}

fn xackdel(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let name = args.get(2);
    let exists = has_group(ctx, args)?;
    let (references, arguments) = references_and_ids(args.cursor(3))?;
    if !exists {
        return all_missing(ctx, arguments.len());
    }
    let ids = del::ids(arguments.into_iter())?;
    ctx.data
        .warm_nodes::<Stream>(args.get(1), |stream, needed| stream.need_removal(&ids, needed))?;
    let mut stream = ctx.data.edit::<Stream>(args.get(1))?.ok_or(CmdError::NoSuchKey)?;
    let mut removals = Removals::default();
    ctx.reply.array(ids.len());
    for id in ids {
        let became = if stream
            .group_mut(name)
            .is_some_and(|mut group| group.acknowledge(id))
        {
            removals.acknowledge(name, id);
            match stream.remove_with(id, references, |group| removals.acknowledge(group, id)) {
                Deleted::Gone => {
                    removals.delete(id);
                    Deleted::Gone
                }
                // The entry was still pending, but had already been deleted from the stream. Report it as deleted.
                Deleted::Missing => Deleted::Gone,
                Deleted::Referenced => Deleted::Referenced,
            }
        } else {
            Deleted::Missing
        };
        ctx.reply.int(outcome(became));
    }
    del::finish(ctx.log, stream, args.get(1), &removals);
    Ok(Outcome::Done)
}

/// The effect of XNACK on an entry's delivery count.
#[derive(Clone, Copy, Debug)]
enum Mode {
    Silent,
    Fail,
    Fatal,
}

impl Mode {
    fn deliveries(self, before: u64) -> u64 {
        match self {
            Self::Silent => before.saturating_sub(1),
            Self::Fail => before,
            Self::Fatal => MAX_DELIVERIES,
        }
    }
}

/// The arguments of XNACK after the group.
struct XnackArgs {
    mode: Mode,
    ids: del::Ids,
    retries: Option<u64>,
    force: bool,
}

impl XnackArgs {
    fn parse(mut rest: ArgCursor<'_>) -> Result<Self, CmdError> {
        let (_, mode) = [
            ("SILENT", Mode::Silent),
            ("FAIL", Mode::Fail),
            ("FATAL", Mode::Fatal),
        ]
        .into_iter()
        .find(|(word, _)| rest.accept(word))
        .ok_or(CmdError::msg("ERR mode must be SILENT, FAIL, or FATAL"))?;
        let (mut ids, mut retries, mut force) = (None, None, false);
        while rest.left() > 0 {
            if rest.left() > 1 && rest.accept("IDS") {
                ids = Some(counted_ids(
                    &mut rest,
                    "ERR numids must be a positive integer",
                    "ERR number of IDs doesn't match numids",
                )?);
            } else if rest.left() > 1 && rest.accept("RETRYCOUNT") {
                let count = u64::try_from(rest.int()?)
                    .map_err(|_| CmdError::msg("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                retries = Some(count);
            } else if rest.accept("FORCE") {
                force = true;
            } else {
                return Err(id::error_from_parts(&[
                    b"ERR Unrecognized XNACK option '",
                    rest.word()?,
                    b"'",
                ]));
            }
        }
        let ids = ids.ok_or(CmdError::msg("ERR syntax error, expected IDS keyword"))?;
        Ok(Self {
            mode,
            ids: del::ids(ids.into_iter())?,
            retries,
            force,
        })
    }
}

fn xnack(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (key, name) = (args.get(1), args.get(2));
    if del::lookup(ctx, key)?.is_none_or(|stream| stream.group(name).is_none()) {
        return Err(events::no_key_or_group(key, name));
    }
    let parsed = XnackArgs::parse(args.cursor(3))?;
    if parsed.force {
        ctx.data.warm_nodes::<Stream>(key, |stream, needed| {
            parsed
                .ids
                .iter()
                .for_each(|id| _ = stream.need_entry(*id, needed))
        })?;
    }
    let mut stream = ctx.data.edit::<Stream>(key)?.ok_or(CmdError::NoSuchKey)?;
    let mut released = 0;
    for id in parsed.ids {
        let before = match stream.group(name).and_then(|group| group.pending(id)) {
            Some(pending) => pending.deliveries,
            None if parsed.force && stream.contains(id) => 0,
            None => continue,
        };
        stream.release(name, id, parsed.retries.unwrap_or(parsed.mode.deliveries(before)));
        released += 1;
    }
    if released > 0 {
        stream.wake();
        stream.finish_quietly(released);
    } else {
        stream.unchanged();
    }
    ctx.done_int(released as i64)
}
