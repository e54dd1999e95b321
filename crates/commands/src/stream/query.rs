//! XLEN, XRANGE, XREVRANGE: <https://redis.io/commands/xrange>.

use holdfast_storage::types::stream::Stream;
use holdfast_storage::value::Kind;

use super::id::{self, IntervalEnd};
use super::reply;
use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec, ValueNeed};

/// `XLEN key`
pub(crate) const XLEN: Command = Command {
    spec: &Spec {
        name: "xlen",
        arity: 2,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO))],
        values: ValueNeed::Never,
        group: CommandGroup::Stream,
        since: "5.0.0",
        summary: "Returns the number of entries of a stream.",
        complexity: "O(1)",
        args: &[Arg::key("key", 0)],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: xlen,
};

/// `XRANGE key start end [COUNT count]`
pub(crate) const XRANGE: Command = Command {
    spec: &Spec {
        name: "xrange",
        arity: -4,
        flags: flags!(Flags: READONLY),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Stream,
        since: "5.0.0",
        summary: "Returns the entries between two ids.",
        complexity: "O(N), N: entries returned",
        args: &[
            Arg::key("key", 0),
            Arg::string("start"),
            Arg::string("end"),
            Arg::integer("count").token("COUNT").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::LIMITED,
    run: xrange,
};

/// `XREVRANGE key end start [COUNT count]`
pub(crate) const XREVRANGE: Command = Command {
    spec: &Spec {
        name: "xrevrange",
        arity: -4,
        flags: flags!(Flags: READONLY),
        acl: flags!(Acl: STREAM),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Stream,
        since: "5.0.0",
        summary: "Returns the entries between two ids, the last one first.",
        complexity: "O(N), N: entries returned",
        args: &[
            Arg::key("key", 0),
            Arg::string("end"),
            Arg::string("start"),
            Arg::integer("count").token("COUNT").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::LIMITED,
    run: xrevrange,
};

fn xlen(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let len = ctx.data.length(args.get(1), Kind::Stream)?;
    ctx.done_int(i64::try_from(len).unwrap_or(i64::MAX))
}

fn xrange(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    range(ctx, args, false)
}

fn xrevrange(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    range(ctx, args, true)
}

fn range(ctx: &mut Ctx<'_, '_>, args: Args<'_>, backwards: bool) -> CmdResult {
    let (first, last) = if backwards { (3, 2) } else { (2, 3) };
    let from = id::interval(args.get(first), IntervalEnd::Start)?;
    let to = id::interval(args.get(last), IntervalEnd::End)?;
    let mut count = None;
    let mut rest = args.cursor(4);
    while rest.left() > 0 {
        if rest.left() < 2 || !rest.accept("COUNT") {
            return Err(CmdError::Syntax);
        }
        count = Some(usize::try_from(rest.int()?).unwrap_or(0));
    }
    ctx.data
        .warm_nodes::<Stream>(args.get(1), |stream, needed| match backwards {
            true => stream.need_range_rev(from, to, count.unwrap_or(usize::MAX), needed),
            false => stream.need_range(from, to, count.unwrap_or(usize::MAX), needed),
        })?;
    let Some(stream) = ctx.data.read::<Stream>(args.get(1))? else {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    };
    if count == Some(0) {
        ctx.reply.null_array();
        return Ok(Outcome::Done);
    }
    let range = stream.range(from, to);
    let count = count.unwrap_or(0);
    if backwards {
        reply::entries(ctx.reply, range.rev(), count);
    } else {
        reply::entries(ctx.reply, range, count);
    }
    Ok(Outcome::Done)
}
