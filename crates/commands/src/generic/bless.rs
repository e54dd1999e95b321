//! BLESS, which protects single keys from eviction: <https://redis.io/commands/bless>.

use holdfast_storage::effects::{Class, Event};

use super::scan::{parse_cursor, scan_protected};
use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::Scope;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec, ValueNeed};

const NO_EVICT: &str = "NO-EVICT";
const DEFAULT_SCAN_COUNT: usize = 1024;

const COMMON: Spec = Spec {
    group: CommandGroup::Generic,
    since: "8.12.0",
    complexity: "O(1)",
    ..Spec::DEFAULT
};

const CHANGE: Spec = Spec {
    arity: 4,
    flags: flags!(Flags: WRITE, FAST),
    acl: flags!(Acl: DANGEROUS),
    keys: &[KeySpec::one(2, flags!(KeyFlags: RW, UPDATE))],
    values: ValueNeed::Never,
    args: &[Arg::key("key", 0), Arg::word("no-evict", NO_EVICT)],
    ..COMMON
};

pub(super) const BLESS: Command = Command {
    spec: &Spec {
        name: "bless",
        arity: -2,
        summary: "Groups the subcommands that protect keys from eviction.",
        complexity: "Depends on the subcommand",
        ..COMMON
    },
    cost: Cost::Constant,
    run: |_, _| Err(CmdError::Arity("bless")),
};

pub(super) const SET: Command = Command {
    spec: &Spec {
        name: "bless|set",
        flags: CHANGE.flags.or(flags!(Flags: DENYOOM)),
        summary: "Protects a key from eviction.",
        ..CHANGE
    },
    cost: Cost::Constant,
    run: |ctx, args| change(ctx, args, true, Event(Class::Generic, "bless")),
};

pub(super) const CLEAR: Command = Command {
    spec: &Spec {
        name: "bless|clear",
        summary: "Lets a key be evicted again.",
        ..CHANGE
    },
    cost: Cost::Constant,
    run: |ctx, args| change(ctx, args, false, Event(Class::Generic, "unbless")),
};

pub(super) const GET: Command = Command {
    spec: &Spec {
        name: "bless|get",
        arity: 3,
        flags: flags!(Flags: READONLY, FAST),
        acl: flags!(Acl: KEYSPACE),
        keys: &[KeySpec::one(2, flags!(KeyFlags: RO))],
        values: ValueNeed::Never,
        summary: "Shows whether a key is protected from eviction.",
        args: &[Arg::key("key", 0)],
        ..COMMON
    },
    cost: Cost::Constant,
    run: get,
};

pub(super) const SCAN: Command = Command {
    spec: &Spec {
        name: "bless|scan",
        arity: -4,
        scope: Scope::Cursor,
        flags: flags!(Flags: READONLY, STRIPE_BY_STRIPE),
        acl: flags!(Acl: KEYSPACE),
        complexity: super::scan::SCAN.spec.complexity,
        tips: super::scan::SCAN.spec.tips,
        summary: "Iterates over the names of the protected keys, using a cursor.",
        args: &[
            Arg::integer("cursor"),
            Arg::word("no-evict", NO_EVICT),
            Arg::integer("count").token("COUNT").opt(),
        ],
        ..COMMON
    },
    cost: Cost::Global,
    run: scan,
};

pub(super) const HELP: Command = Command {
    spec: &Spec {
        name: "bless|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        summary: "Lists the subcommands of BLESS.",
        ..COMMON
    },
    cost: Cost::Constant,
    run: help,
};

fn change(ctx: &mut Ctx<'_, '_>, args: Args<'_>, is_protected: bool, event: Event) -> CmdResult {
    if !args.is(3, NO_EVICT) {
        return Err(CmdError::Syntax);
    }
    let (db, key) = (ctx.data.db, args.get(2));
    let changes = ctx.data.protection(key).ok_or(CmdError::NoSuchKey)? != is_protected;
    if changes {
        ctx.data.set_protection(db, key, is_protected);
        ctx.data.changed(db, key, event);
    }
    ctx.done_int(changes.into())
}

fn get(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let is_protected = ctx.data.protection(args.get(2)).ok_or(CmdError::NoSuchKey)?;
    ctx.reply.array(is_protected.into());
    if is_protected {
        ctx.reply.bulk(NO_EVICT.as_bytes());
    }
    Ok(Outcome::Done)
}

fn scan(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (cursor, mut rest, mut count) = (parse_cursor(args.get(2))?, args.cursor(4), DEFAULT_SCAN_COUNT);
    if rest.accept("COUNT") {
        count = usize::try_from(rest.int()?).unwrap_or(0);
    }
    if !args.is(3, NO_EVICT) || count == 0 || rest.left() > 0 {
        return Err(CmdError::Syntax);
    }
    scan_protected(ctx, cursor, count)
}

fn help(ctx: &mut Ctx<'_, '_>, _: Args<'_>) -> CmdResult {
    let rows = [
        ("SET <key> NO-EVICT", SET),
        ("CLEAR <key> NO-EVICT", CLEAR),
        ("GET <key>", GET),
        ("SCAN <cursor> NO-EVICT [COUNT <count>]", SCAN),
        ("HELP", HELP),
    ];
    ctx.reply.array(1 + 2 * rows.len());
    ctx.reply
        .simple("BLESS <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    for (usage, command) in rows {
        ctx.reply.simple(usage);
        ctx.reply.simple(&format!("    {}", command.spec.summary));
    }
    Ok(Outcome::Done)
}
