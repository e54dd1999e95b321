//! DEL, UNLINK: <https://redis.io/commands/del>. The two commands behave identically: both free large values after
//! releasing the stripe locks.

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx};
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec, Split, ValueNeed};

/// `DEL key [key ...]`
pub(crate) const DEL: Command = Command {
    spec: &Spec {
        name: "del",
        arity: -2,
        flags: flags!(Flags: WRITE, DELETES_KEYS),
        acl: flags!(Acl: KEYSPACE),
        keys: &[KeySpec::range(1, -1, 1, flags!(KeyFlags: RM, DELETE))],
        values: ValueNeed::Never,
        split: Split::Sum,
        group: CommandGroup::Generic,
        since: "1.0.0",
        summary: "Deletes keys.",
        complexity: "O(N), N: keys, plus O(M) for each collection of M elements",
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        args: &[Arg::key("key", 0).multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: del,
};

/// `UNLINK key [key ...]`
pub(crate) const UNLINK: Command = Command {
    spec: &Spec {
        name: "unlink",
        arity: -2,
        flags: flags!(Flags: WRITE, FAST, DELETES_KEYS),
        acl: flags!(Acl: KEYSPACE),
        keys: &[KeySpec::range(1, -1, 1, flags!(KeyFlags: RM, DELETE))],
        values: ValueNeed::Never,
        split: Split::Sum,
        group: CommandGroup::Generic,
        since: "4.0.0",
        summary: "Deletes keys and frees their memory in the background.",
        complexity: "O(1) per key; freeing takes O(N) in the background for N allocations",
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        args: &[Arg::key("key", 0).multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: del,
};

fn del(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let deleted = args.from(1).filter(|key| ctx.data.delete(key)).count();
    ctx.done_int(deleted as i64)
}
