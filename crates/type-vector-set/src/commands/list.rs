//! The commands that list element names.

use std::ops::{Bound, RangeBounds};

use holdfast_commands::args::Args;
use holdfast_commands::cost::{self, Cost};
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::draw;
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_resp::Reply;
use rand::RngExt;

use super::{KEY, READ, parse};
use crate::set::VectorSet;

pub(super) const VRANDMEMBER: Command = Command {
    spec: &Spec {
        name: "vrandmember",
        arity: -2,
        summary: "Samples element names at random.",
        args: &[KEY, Arg::integer("count").opt()],
        ..READ
    },
    cost: Cost::COUNT_ARGUMENT,
    run: vrandmember,
};

pub(super) const VRANGE: Command = Command {
    spec: &Spec {
        name: "vrange",
        arity: -4,
        since: "8.4.0",
        summary: "Lists the element names between two bounds, in byte order.",
        args: &[
            KEY,
            Arg::string("start"),
            Arg::string("end"),
            Arg::integer("count").opt(),
        ],
        ..READ
    },
    cost: Cost::Part(|args, all| cost::count(args, 4).unwrap_or(all)),
    run: vrange,
};

fn vrandmember(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let count = match args.len() {
        2 => None,
        3 => Some(
            args.int(2)
                .map_err(|_| CmdError::msg("ERR COUNT value is not an integer"))?,
        ),
        _ => return Err(CmdError::Arity("VRANDMEMBER")),
    };
    let mut rng = draw::fork(ctx);
    // With a count of 0, Redis does not check the key's type.
    let set = if count == Some(0) {
        None
    } else {
        ctx.data.read::<VectorSet>(args.get(1))?
    };
    match (set.map(|set| &set.members), count) {
        (None, None) => ctx.reply.null(),
        (None, Some(_)) => ctx.reply.array(0),
        (Some(members), None) => ctx.reply.bulk(members.name(rng.random_range(0..members.len()))),
        (Some(members), Some(count @ 0..)) => {
            let len = members.len() as usize;
            let ids = rand::seq::index::sample(&mut rng, len, len.min(count as usize));
            write_names(ctx.reply, ids.iter().map(|id| members.name(id as u32)));
        }
        (Some(members), Some(negative)) => {
            let count = negative.saturating_neg() as usize;
            ctx.reply.array(count);
            let max_bytes = ctx.limits.max_string.min(ctx.limits.command_memory_bytes);
            let drawn = draw::repeat(ctx.reply, (count, 1, max_bytes), |reply| {
                reply.bulk(members.name(rng.random_range(0..members.len())));
            });
            drawn.map_err(|error| match max_bytes < ctx.limits.max_string {
                true => CmdError::MemoryLimit,
                false => error,
            })?;
        }
    }
    Ok(Outcome::Done)
}

fn vrange(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let count = match args.len() {
        4 => -1,
        5 => args.int(4).map_err(|_| parse::invalid("COUNT value"))?,
        _ => return Err(CmdError::Arity("VRANGE")),
    };
    let start = bound(args.get(2)).ok_or_else(|| parse::invalid("start range format"))?;
    let end = bound(args.get(3)).ok_or_else(|| parse::invalid("end range format"))?;
    if args.is(2, "+") || args.is(3, "-") {
        return Err(CmdError::msg(
            "ERR '-' can only be used as first argument, '+' only as second",
        ));
    }
    let Some(set) = ctx.data.read::<VectorSet>(args.get(1))? else {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    };
    let names = set
        .members
        .starting_at(&args.get(2)[1..])
        .map(|id| set.members.name(id))
        .skip_while(|&name| start == Bound::Excluded(name))
        .take_while(|name| RangeBounds::<[u8]>::contains(&(start, end), *name))
        .take(usize::try_from(count).unwrap_or(usize::MAX));
    write_names(ctx.reply, names);
    Ok(Outcome::Done)
}

fn bound(text: &[u8]) -> Option<Bound<&[u8]>> {
    match text {
        b"-" | b"+" => Some(Bound::Unbounded),
        [b'[', name @ ..] if !name.is_empty() => Some(Bound::Included(name)),
        [b'(', name @ ..] if !name.is_empty() => Some(Bound::Excluded(name)),
        _ => None,
    }
}

fn write_names<'a>(reply: &mut Reply, names: impl Iterator<Item = &'a [u8]>) {
    let header = reply.defer();
    let mut count = 0;
    for name in names {
        reply.bulk(name);
        count += 1;
    }
    reply.finish_array(header, count);
}
