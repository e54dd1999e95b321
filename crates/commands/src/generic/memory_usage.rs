//! MEMORY USAGE, the only subcommand of MEMORY that uses a key. <https://redis.io/commands/memory-usage>

use crate::args::Args;
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec, ValueNeed};

/// `MEMORY USAGE key [SAMPLES count]`
pub(crate) const MEMORY_USAGE: Command = Command {
    spec: &Spec {
        name: "memory|usage",
        arity: -3,
        flags: flags!(Flags: READONLY),
        keys: &[KeySpec::one(2, flags!(KeyFlags: RO))],
        values: ValueNeed::Never,
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Estimates the memory used by a key.",
        complexity: "O(1)",
        args: &[Arg::key("key", 0), Arg::integer("count").token("SAMPLES").opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: usage,
};

fn usage(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    // Values know their size, so the number of samples is only checked.
    let mut words = args.cursor(3);
    while words.left() > 0 {
        if !words.accept("SAMPLES") {
            return Err(CmdError::Syntax);
        }
        usize::try_from(words.int()?).map_err(|_| CmdError::Syntax)?;
    }
    let entry = ctx.data.peek_entry(args.get(2));
    match entry.map(|entry| entry.memory_usage()) {
        None => ctx.done_null(),
        Some(bytes) => ctx.done_int(bytes as i64),
    }
}
