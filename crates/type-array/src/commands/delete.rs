//! ARDEL and ARDELRANGE. The remaining elements keep their indexes.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_storage::effects::{Class, Event};

use super::syntax::{DELETE, KEY, parse_index};
use crate::array::SparseArray;

/// `ARDEL key index [index ...]`
pub(super) const ARDEL: Command = Command {
    spec: &Spec {
        name: "ardel",
        arity: -3,
        flags: flags!(Flags: WRITE, FAST),
        summary: "Empties the given slots of an array.",
        complexity: "O(log N) per index",
        args: &[KEY, Arg::integer("index").multi()],
        ..DELETE
    },
    cost: Cost::Arguments,
    run: ardel,
};

/// `ARDELRANGE key start end [start end ...]`
pub(super) const ARDELRANGE: Command = Command {
    spec: &Spec {
        name: "ardelrange",
        arity: -4,
        flags: flags!(Flags: WRITE),
        summary: "Empties all slots in the given index ranges.",
        complexity: "O(log N) per range and per removed element",
        args: &[
            KEY,
            Arg::block("range", &[Arg::integer("start"), Arg::integer("end")]).multi(),
        ],
        ..DELETE
    },
    cost: Cost::Value,
    run: ardelrange,
};

fn ardel(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    delete(
        ctx,
        args.get(1),
        args.from(2).map(|index| (index, index)),
        "ardel",
    )
}

fn ardelrange(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if !args.len().is_multiple_of(2) {
        return Err(CmdError::Arity("ardelrange"));
    }
    delete(ctx, args.get(1), args.pairs(2), "ardelrange")
}

fn delete<'a>(
    ctx: &mut Ctx<'_, '_>,
    key: &[u8],
    bounds: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    event: &'static str,
) -> CmdResult {
    let mut ranges = Vec::new();
    for (start, end) in bounds {
        let (start, end) = (parse_index(start)?, parse_index(end)?);
        ranges.push(start.min(end)..=start.max(end));
    }
    let Some(mut array) = ctx.data.edit::<SparseArray>(key)? else {
        return ctx.done_int(0);
    };
    let removed: usize = ranges.into_iter().map(|range| array.remove(range)).sum();
    if removed == 0 {
        array.unchanged();
    } else {
        array.finish(Event(Class::Array, event), removed as u64);
    }
    ctx.done_int(removed as i64)
}
