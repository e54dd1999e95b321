//! STTL, SPTTL, SEXPIRETIME, SPEXPIRETIME and SPERSIST: <https://redis.io/commands/sttl>. Added in Redis 8.12.

use holdfast_storage::types::set::SetMembers;

use super::expire::MEMBERS;
use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx};
use crate::element_expiry::{persist, seconds, tell};
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `STTL key MEMBERS nummembers member [member ...]`
pub(crate) const STTL: Command = Command {
    spec: &Spec {
        name: "sttl",
        arity: -5,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Returns the TTL of set members, in seconds.",
        complexity: "O(N), N: members given",
        tips: &["nondeterministic_output"],
        args: &[Arg::key("key", 0), MEMBERS],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: sttl,
};

/// `SPTTL key MEMBERS nummembers member [member ...]`
pub(crate) const SPTTL: Command = Command {
    spec: &Spec {
        name: "spttl",
        arity: -5,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Returns the TTL of set members, in milliseconds.",
        complexity: "O(N), N: members given",
        tips: &["nondeterministic_output"],
        args: &[Arg::key("key", 0), MEMBERS],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: spttl,
};

/// `SEXPIRETIME key MEMBERS nummembers member [member ...]`
pub(crate) const SEXPIRETIME: Command = Command {
    spec: &Spec {
        name: "sexpiretime",
        arity: -5,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Reports when members of a set expire, as a Unix time in seconds.",
        complexity: "O(N), N: members given",
        args: &[Arg::key("key", 0), MEMBERS],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: sexpiretime,
};

/// `SPEXPIRETIME key MEMBERS nummembers member [member ...]`
pub(crate) const SPEXPIRETIME: Command = Command {
    spec: &Spec {
        name: "spexpiretime",
        arity: -5,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Reports when members of a set expire, as a Unix time in milliseconds.",
        complexity: "O(N), N: members given",
        args: &[Arg::key("key", 0), MEMBERS],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: spexpiretime,
};

/// `SPERSIST key MEMBERS nummembers member [member ...]`
pub(crate) const SPERSIST: Command = Command {
    spec: &Spec {
        name: "spersist",
        arity: -5,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Removes the expiry of set members.",
        complexity: "O(N), N: members given",
        args: &[Arg::key("key", 0), MEMBERS],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: persist::<SetMembers>,
};

fn sttl(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let now_ms = ctx.data.now_ms;
    tell::<SetMembers>(ctx, args, |at_ms| seconds(at_ms - now_ms))
}

fn spttl(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let now_ms = ctx.data.now_ms;
    tell::<SetMembers>(ctx, args, |at_ms| at_ms - now_ms)
}

fn sexpiretime(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    tell::<SetMembers>(ctx, args, seconds)
}

fn spexpiretime(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    tell::<SetMembers>(ctx, args, |at_ms| at_ms)
}
