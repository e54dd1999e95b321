//! ARSET and ARMSET.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_storage::effects::{Class, Event};

use super::syntax::{KEY, UPDATE, parse_index};
use crate::array::SparseArray;

/// `ARSET key index value [value ...]`
pub(super) const ARSET: Command = Command {
    spec: &Spec {
        name: "arset",
        arity: -4,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        summary: "Stores values at consecutive indexes and counts the new elements.",
        complexity: "O(log N) per value",
        args: &[KEY, Arg::integer("index"), Arg::string("value").multi()],
        ..UPDATE
    },
    cost: Cost::Arguments,
    run: arset,
};

/// `ARMSET key index value [index value ...]`
pub(super) const ARMSET: Command = Command {
    spec: &Spec {
        name: "armset",
        arity: -4,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        summary: "Stores each value at its own index and counts the new elements.",
        complexity: "O(log N) per value",
        args: &[
            KEY,
            Arg::block("data", &[Arg::integer("index"), Arg::string("value")]).multi(),
        ],
        ..UPDATE
    },
    cost: Cost::Arguments,
    run: armset,
};

fn arset(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let start = parse_index(args.get(2))?;
    let values = args.from(3);
    let end = start
        .checked_add(values.len() as u64)
        .ok_or(CmdError::msg("ERR array index overflow"))?;
    store(ctx, args.get(1), (start..end).zip(values), "arset")
}

fn armset(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if !args.len().is_multiple_of(2) {
        return Err(CmdError::Arity("armset"));
    }
    let elements = args
        .pairs(2)
        .map(|(index, value)| Ok((parse_index(index)?, value)))
        .collect::<Result<Vec<_>, CmdError>>()?;
    store(ctx, args.get(1), elements, "armset")
}

fn store<'a>(
    ctx: &mut Ctx<'_, '_>,
    key: &[u8],
    elements: impl IntoIterator<Item = (u64, &'a [u8])>,
    event: &'static str,
) -> CmdResult {
    let mut array = ctx.data.edit_or_create::<SparseArray>(key)?;
    let (mut added, mut changes) = (0, 0);
    for (index, value) in elements {
        added += i64::from(array.set(index, value));
        changes += 1;
    }
    array.finish(Event(Class::Array, event), changes);
    ctx.done_int(added)
}
