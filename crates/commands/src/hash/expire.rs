//! HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT: <https://redis.io/commands/hexpire>. Added in Redis 7.4 and Valkey 9.0.

use holdfast_storage::data::OnExpired;
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::types::hash::Hash;

use super::field_args::{check_type, expiry_ms, field_count, log_expiry, log_removed};
use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// The event for setting an expiry on fields.
pub(super) const HEXPIRE_EVENT: Event = Event(Class::Hash, "hexpire");
/// The `hdel` keyspace event. It is emitted when fields are deleted because their new expiry time is in the past.
pub(super) const HDEL_EVENT: Event = Event(Class::Hash, "hdel");

/// `HEXPIRE key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(crate) const HEXPIRE: Command = Command {
    spec: &Spec {
        name: "hexpire",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: HASH),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Hash,
        since: "7.4.0",
        summary: "Sets hash fields to expire after a number of seconds.",
        complexity: "O(N), N: fields given",
        args: &[Arg::key("key", 0), Arg::integer("seconds"), CONDITION, FIELDS],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: hexpire,
};

/// `HPEXPIRE key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(crate) const HPEXPIRE: Command = Command {
    spec: &Spec {
        name: "hpexpire",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: HASH),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Hash,
        since: "7.4.0",
        summary: "Sets hash fields to expire after a number of milliseconds.",
        complexity: "O(N), N: fields given",
        args: &[
            Arg::key("key", 0),
            Arg::integer("milliseconds"),
            CONDITION,
            FIELDS,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: hpexpire,
};

/// `HEXPIREAT key unix-time-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(crate) const HEXPIREAT: Command = Command {
    spec: &Spec {
        name: "hexpireat",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: HASH),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Hash,
        since: "7.4.0",
        summary: "Sets hash fields to expire at a Unix time in seconds.",
        complexity: "O(N), N: fields given",
        args: &[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-seconds"),
            CONDITION,
            FIELDS,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: hexpireat,
};

/// `HPEXPIREAT key unix-time-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]`
pub(crate) const HPEXPIREAT: Command = Command {
    spec: &Spec {
        name: "hpexpireat",
        arity: -6,
        flags: flags!(Flags: WRITE, FAST),
        acl: flags!(Acl: HASH),
        keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
        group: CommandGroup::Hash,
        since: "7.4.0",
        summary: "Sets hash fields to expire at a Unix time in milliseconds.",
        complexity: "O(N), N: fields given",
        args: &[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-milliseconds"),
            CONDITION,
            FIELDS,
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: hpexpireat,
};

const CONDITION: Arg = Arg::one_of(
    "condition",
    &[
        Arg::word("nx", "NX"),
        Arg::word("xx", "XX"),
        Arg::word("gt", "GT"),
        Arg::word("lt", "LT"),
    ],
)
.opt();

/// `FIELDS numfields field [field ...]`
pub(super) const FIELDS: Arg = Arg::block(
    "fields",
    &[Arg::integer("numfields"), Arg::string("field").multi()],
)
.token("FIELDS");

fn hexpire(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let now_ms = ctx.data.now_ms;
    set_expiry(ctx, args, "hexpire", 1000, now_ms)
}

fn hpexpire(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let now_ms = ctx.data.now_ms;
    set_expiry(ctx, args, "hpexpire", 1, now_ms)
}

fn hexpireat(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    set_expiry(ctx, args, "hexpireat", 1000, 0)
}

fn hpexpireat(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    set_expiry(ctx, args, "hpexpireat", 1, 0)
}

/// The condition (NX, XX, GT or LT) that a field's current expiry must meet before the command changes it. A persistent
/// field has the expiry `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldExpireCondition {
    Always,
    Nx,
    Xx,
    Gt,
    Lt,
    XxLt,
}

/// The arguments that follow the expiry time in HEXPIRE and its variants.
struct FieldExpireOptions {
    condition: FieldExpireCondition,
    /// Index of the argument that holds the first field name.
    first: usize,
    count: usize,
}

impl FieldExpireOptions {
    /// Parses the condition (NX, XX, GT or LT) and the FIELDS clause, in any order.
    fn parse(args: Args<'_>) -> Result<Self, CmdError> {
        let (mut condition, mut fields) = (Some(FieldExpireCondition::Always), None);
        let mut rest = args.cursor(3);
        while let Some(word) = rest.peek() {
            if let Some((_, found)) = FieldExpireCondition::WORDS
                .into_iter()
                .find(|(word, _)| rest.accept(word))
            {
                condition = condition.and_then(|condition| condition.and(found));
            } else if rest.accept("FIELDS") {
                if fields.is_some() {
                    return Err(CmdError::msg("ERR FIELDS keyword specified multiple times"));
                }
                if rest.left() < 2 {
                    return Err(CmdError::msg(
                        "ERR FIELDS requires at least numfields and one field argument",
                    ));
                }
                let count = field_count(&mut rest).ok_or(CmdError::msg(
                    "ERR Parameter `numFields` should be greater than 0",
                ))?;
                if count > rest.left() {
                    return Err(CmdError::msg("ERR wrong number of arguments"));
                }
                fields = Some((rest.at(), count));
                rest = args.cursor(rest.at() + count);
            } else {
                let word = String::from_utf8_lossy(word);
                return Err(CmdError::msg(format!("ERR unknown argument: {word}")));
            }
        }
        let (first, count) = fields.ok_or(CmdError::msg("ERR missing FIELDS argument"))?;
        Ok(Self {
            condition: condition.ok_or(CmdError::msg("ERR Multiple condition flags specified"))?,
            first,
            count,
        })
    }
}

impl FieldExpireCondition {
    const WORDS: [(&'static str, Self); 4] = [
        ("NX", Self::Nx),
        ("XX", Self::Xx),
        ("GT", Self::Gt),
        ("LT", Self::Lt),
    ];

    /// Combines two conditions, or returns `None` if they conflict. As in Valkey, XX may accompany GT or LT.
    fn and(self, other: Self) -> Option<Self> {
        match (self, other) {
            (Self::Always, other) => Some(other),
            (Self::Xx, Self::Gt) | (Self::Gt, Self::Xx) => Some(Self::Gt),
            (Self::Xx | Self::XxLt, Self::Lt) | (Self::Lt | Self::XxLt, Self::Xx) => Some(Self::XxLt),
            (first, second) => (first == second).then_some(first),
        }
    }

    fn holds(self, current: Option<i64>, new: i64) -> bool {
        match self {
            Self::Always => true,
            Self::Nx => current.is_none(),
            Self::Xx => current.is_some(),
            Self::Gt => current.is_some_and(|at_ms| new > at_ms),
            Self::XxLt => current.is_some_and(|at_ms| new < at_ms),
            Self::Lt => current.is_none_or(|at_ms| new < at_ms),
        }
    }
}

/// Sets each field's expiry to `base_ms + time * unit_ms`, where `time` is the command's time argument.
fn set_expiry(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    command: &'static str,
    unit_ms: i64,
    base_ms: i64,
) -> CmdResult {
    let key = args.get(1);
    check_type(ctx, key)?;
    let at_ms = expiry_ms(args.int(2)?, (unit_ms, base_ms), command, ctx.is_replaying())?;
    let options = FieldExpireOptions::parse(args)?;
    let (condition, fields) = (options.condition, args.from(options.first).take(options.count));
    // An expiry time in the past normally deletes the fields. However, a server does not expire fields while it is
    // loading or replicating from a primary. In that case, only set the expiry.
    let over = at_ms <= ctx.data.now_ms && ctx.data.on_expired == OnExpired::Remove;
    ctx.reply.array(fields.len());
    let Some(mut hash) = ctx.data.edit::<Hash>(key)? else {
        fields.for_each(|_| ctx.reply.int(-2));
        return Ok(Outcome::Done);
    };
    let mut changed = Vec::new();
    for field in fields {
        let result = match hash.expiry_ms(field) {
            None => -2,
            Some(current) if !condition.holds(current, at_ms) => 0,
            Some(_) if over => 2,
            Some(_) => 1,
        };
        match result {
            1 => hash.set_expiry_ms(field, Some(at_ms)),
            2 => hash.remove(field),
            _unmet => false,
        };
        if result > 0 {
            changed.push(field);
        }
        ctx.reply.int(result);
    }
    hash.note_fields(changed.iter().copied());
    if changed.is_empty() {
        hash.unchanged();
    } else if over {
        hash.finish(HDEL_EVENT, changed.len() as u64);
        log_removed(ctx, key, &changed);
    } else {
        hash.finish(HEXPIRE_EVENT, changed.len() as u64);
        log_expiry(ctx, key, at_ms, &changed);
    }
    Ok(Outcome::Done)
}
