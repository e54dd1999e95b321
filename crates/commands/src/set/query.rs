//! SCARD, SISMEMBER, SMISMEMBER and SMEMBERS: <https://redis.io/commands/smembers>.

use holdfast_storage::types::set::Set;
use holdfast_storage::value::Kind;

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::flags;
use crate::items;
use crate::spec::{Arg, CommandGroup, KeySpec, Reach, Spec, ValueNeed};

/// `SCARD key`
pub(crate) const SCARD: Command = Command {
    spec: &Spec {
        name: "scard",
        arity: 2,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO))],
        values: ValueNeed::Never,
        group: CommandGroup::Set,
        since: "1.0.0",
        summary: "Returns the number of members.",
        complexity: "O(1)",
        args: &[Arg::key("key", 0)],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: scard,
};

/// `SISMEMBER key member`
pub(crate) const SISMEMBER: Command = Command {
    spec: &Spec {
        name: "sismember",
        reach: Reach::Elements(1),
        arity: 3,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO))],
        element: Some(2),
        group: CommandGroup::Set,
        since: "1.0.0",
        summary: "Reports whether a set has a member.",
        complexity: "O(1)",
        args: &[Arg::key("key", 0), Arg::string("member")],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: sismember,
};

/// `SMISMEMBER key member [member ...]`
pub(crate) const SMISMEMBER: Command = Command {
    spec: &Spec {
        name: "smismember",
        reach: Reach::Elements(1),
        arity: -3,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        element: Some(2),
        group: CommandGroup::Set,
        since: "6.2.0",
        summary: "Checks several values for membership in a set.",
        complexity: "O(N), N: members given",
        args: &[Arg::key("key", 0), Arg::string("member").multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: smismember,
};

/// `SMEMBERS key`
pub(crate) const SMEMBERS: Command = Command {
    spec: &Spec {
        name: "smembers",
        arity: 2,
        flags: flags!(Flags: READONLY),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Set,
        since: "1.0.0",
        summary: "Returns all members of a set.",
        complexity: "O(N), N: members of the set",
        tips: &["nondeterministic_output_order"],
        args: &[Arg::key("key", 0)],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: smembers,
};

fn scard(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let len = ctx.data.length(args.get(1), Kind::Set)?;
    ctx.done_int(len as i64)
}

fn sismember(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let set = ctx.data.read::<Set>(args.get(1))?;
    let there = set.is_some_and(|set| set.contains(args.get(2)));
    ctx.done_int(there.into())
}

fn smismember(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let set = ctx.data.read::<Set>(args.get(1))?;
    ctx.reply.array(args.len() - 2);
    for member in args.from(2) {
        let there = set.is_some_and(|set| set.contains(member));
        ctx.reply.int(there.into());
    }
    Ok(Outcome::Done)
}

fn smembers(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let Some(set) = ctx.data.read::<Set>(args.get(1))? else {
        ctx.reply.set(0);
        return Ok(Outcome::Done);
    };
    ctx.reply.set(set.len());
    for member in set.iter() {
        items::bulk(ctx.reply, member);
    }
    Ok(Outcome::Done)
}
