//! SEXPIRE, SPEXPIRE, SEXPIREAT, SPEXPIREAT: <https://redis.io/commands/sexpire>. Added in Redis 8.12.

use holdfast_storage::types::set::SetMembers;

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx};
use crate::element_expiry::{CONDITION, set_expiry};
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `SEXPIRE key seconds [NX|XX|GT|LT] MEMBERS nummembers member [member ...]`
pub(crate) const SEXPIRE: Command = Command {
    spec: &Spec {
        name: "sexpire",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Makes members of a set expire after a number of seconds.",
        complexity: "O(N), N: members given",
        args: &[Arg::key("key", 0), Arg::integer("seconds"), CONDITION, MEMBERS],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: sexpire,
};

/// `SPEXPIRE key milliseconds [NX|XX|GT|LT] MEMBERS nummembers member [member ...]`
pub(crate) const SPEXPIRE: Command = Command {
    spec: &Spec {
        name: "spexpire",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Makes members of a set expire after a number of milliseconds.",
        complexity: "O(N), N: members given",
        args: &[
            Arg::key("key", 0),
            Arg::integer("milliseconds"),
            CONDITION,
            MEMBERS,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: spexpire,
};

/// `SEXPIREAT key unix-time-seconds [NX|XX|GT|LT] MEMBERS nummembers member [member ...]`
pub(crate) const SEXPIREAT: Command = Command {
    spec: &Spec {
        name: "sexpireat",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Makes members of a set expire at a Unix time in seconds.",
        complexity: "O(N), N: members given",
        args: &[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-seconds"),
            CONDITION,
            MEMBERS,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: sexpireat,
};

/// `SPEXPIREAT key unix-time-milliseconds [NX|XX|GT|LT] MEMBERS nummembers member [member ...]`
pub(crate) const SPEXPIREAT: Command = Command {
    spec: &Spec {
        name: "spexpireat",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: SET),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Set,
        since: "8.12.0",
        summary: "Makes members of a set expire at a Unix time in milliseconds.",
        complexity: "O(N), N: members given",
        args: &[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-milliseconds"),
            CONDITION,
            MEMBERS,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: spexpireat,
};

/// `MEMBERS nummembers member [member ...]`
pub(crate) const MEMBERS: Arg = Arg::block(
    "members",
    &[Arg::integer("nummembers"), Arg::string("member").multi()],
)
.token("MEMBERS");

fn sexpire(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let now_ms = ctx.data.now_ms;
    set_expiry::<SetMembers>(ctx, args, "sexpire", 1000, now_ms)
}

fn spexpire(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let now_ms = ctx.data.now_ms;
    set_expiry::<SetMembers>(ctx, args, "spexpire", 1, now_ms)
}

fn sexpireat(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    set_expiry::<SetMembers>(ctx, args, "sexpireat", 1000, 0)
}

fn spexpireat(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    set_expiry::<SetMembers>(ctx, args, "spexpireat", 1, 0)
}
