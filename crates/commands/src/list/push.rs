//! LPUSH, RPUSH, LPUSHX, RPUSHX: <https://redis.io/commands/lpush>.

use holdfast_storage::types::list::{List, ListEnd};

use super::ends::{pushed, warm_end};
use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx};
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Reach, Spec};

/// `LPUSH key element [element ...]`
pub(crate) const LPUSH: Command = Command {
    spec: &Spec {
        name: "lpush",
        reach: Reach::Length,
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        acl: flags!(Acl: LIST),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, INSERT))],
        group: CommandGroup::List,
        since: "1.0.0",
        summary: "Puts elements at the front of a list.",
        complexity: "O(N), N: elements given",
        args: &[Arg::key("key", 0), Arg::string("element").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: lpush,
};

/// `RPUSH key element [element ...]`
pub(crate) const RPUSH: Command = Command {
    spec: &Spec {
        name: "rpush",
        reach: Reach::Length,
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        acl: flags!(Acl: LIST),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, INSERT))],
        group: CommandGroup::List,
        since: "1.0.0",
        summary: "Puts elements at the end of a list.",
        complexity: "O(N), N: elements given",
        args: &[Arg::key("key", 0), Arg::string("element").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: rpush,
};

/// `LPUSHX key element [element ...]`
pub(crate) const LPUSHX: Command = Command {
    spec: &Spec {
        name: "lpushx",
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        acl: flags!(Acl: LIST),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, INSERT))],
        group: CommandGroup::List,
        since: "2.2.0",
        summary: "Puts elements at the front of a list that exists.",
        complexity: "O(N), N: elements given",
        args: &[Arg::key("key", 0), Arg::string("element").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: lpushx,
};

/// `RPUSHX key element [element ...]`
pub(crate) const RPUSHX: Command = Command {
    spec: &Spec {
        name: "rpushx",
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        acl: flags!(Acl: LIST),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, INSERT))],
        group: CommandGroup::List,
        since: "2.2.0",
        summary: "Puts elements at the end of a list that exists.",
        complexity: "O(N), N: elements given",
        args: &[Arg::key("key", 0), Arg::string("element").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: rpushx,
};

fn lpush(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    push(ctx, args, ListEnd::Front)
}

fn rpush(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    push(ctx, args, ListEnd::Back)
}

fn lpushx(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    push_if_exists(ctx, args, ListEnd::Front)
}

fn rpushx(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    push_if_exists(ctx, args, ListEnd::Back)
}

fn push(ctx: &mut Ctx<'_, '_>, args: Args<'_>, end: ListEnd) -> CmdResult {
    let limits = &ctx.limits.list;
    warm_end(&mut ctx.data, args.get(1), end, 0)?;
    let mut list = ctx.data.edit_or_create::<List>(args.get(1))?;
    let elements = args.from(2);
    let count = elements.len() as u64;
    elements.for_each(|element| list.push(end, element, limits));
    let len = list.len();
    list.finish(pushed(end), count);
    ctx.done_int(len as i64)
}

fn push_if_exists(ctx: &mut Ctx<'_, '_>, args: Args<'_>, end: ListEnd) -> CmdResult {
    if ctx
        .data
        .edit::<List>(args.get(1))?
        .map(|list| list.unchanged())
        .is_none()
    {
        return ctx.done_int(0);
    }
    push(ctx, args, end)
}
