//! ARGET, ARMGET, ARGETRANGE and ARSCAN. A range is read backward if its start is greater than its end.

use std::cell::LazyCell;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_storage::types::extension::ExtensionValue;

use super::syntax::{KEY, READ, parse_index, parse_limit, write_elements, write_slot};
use crate::array::SparseArray;

/// Maximum number of slots in a reply of ARGETRANGE.
const MAX_RANGE_SLOTS: u64 = 1_000_000;

/// `ARGET key index`
pub(super) const ARGET: Command = Command {
    spec: &Spec {
        name: "arget",
        arity: 3,
        flags: flags!(Flags: READONLY, FAST),
        summary: "Returns the content of one array slot.",
        complexity: "O(log N)",
        args: &[KEY, Arg::integer("index")],
        ..READ
    },
    cost: Cost::Constant,
    run: arget,
};

/// `ARMGET key index [index ...]`
pub(super) const ARMGET: Command = Command {
    spec: &Spec {
        name: "armget",
        arity: -3,
        flags: flags!(Flags: READONLY, FAST),
        summary: "Returns the contents of several array slots.",
        complexity: "O(log N) per index",
        args: &[KEY, Arg::integer("index").multi()],
        ..READ
    },
    cost: Cost::Arguments,
    run: armget,
};

/// `ARGETRANGE key start end`
pub(super) const ARGETRANGE: Command = Command {
    spec: &Spec {
        name: "argetrange",
        arity: 4,
        flags: flags!(Flags: READONLY),
        summary: "Returns every slot in an index range, with null for empty slots.",
        complexity: "O(log N + M), M: slots in the range",
        args: &[KEY, Arg::integer("start"), Arg::integer("end")],
        ..READ
    },
    cost: Cost::Value,
    run: argetrange,
};

/// `ARSCAN key start end [LIMIT limit]`
pub(super) const ARSCAN: Command = Command {
    spec: &Spec {
        name: "arscan",
        arity: -4,
        flags: flags!(Flags: READONLY),
        summary: "Lists the occupied slots in an index range.",
        complexity: "O(log N + M), M: elements returned",
        args: &[
            KEY,
            Arg::integer("start"),
            Arg::integer("end"),
            Arg::integer("limit").token("LIMIT").opt(),
        ],
        ..READ
    },
    cost: Cost::Value,
    run: arscan,
};

fn arget(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    let index = parse_index(args.get(2))?;
    write_slot(ctx.reply, array.and_then(|array| array.get(index)));
    Ok(Outcome::Done)
}

fn armget(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let max_end = ctx.reply.len().saturating_add(ctx.memory_limit());
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    // The reply may exceed the limit by the size of the array, so only repeated indexes can make the command fail.
    let array_bytes = LazyCell::new(|| array.map_or(0, |array| array.memory_usage()));
    ctx.reply.array(args.len() - 2);
    for index in args.from(2) {
        let index = parse_index(index)?;
        write_slot(ctx.reply, array.and_then(|array| array.get(index)));
        if ctx.reply.len() > max_end && ctx.reply.len() - max_end > *array_bytes {
            return Err(CmdError::MemoryLimit);
        }
    }
    Ok(Outcome::Done)
}

fn argetrange(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (start, end) = (parse_index(args.get(2))?, parse_index(args.get(3))?);
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    let slots = start.abs_diff(end) + 1;
    if slots > MAX_RANGE_SLOTS {
        return Err(CmdError::msg(format!(
            "ERR range exceeds maximum of {MAX_RANGE_SLOTS} items"
        )));
    }
    let mut elements = array
        .into_iter()
        .flat_map(|array| array.scan(start, end))
        .peekable();
    ctx.reply.array(slots as usize);
    for distance in 0..slots {
        let element = elements.next_if(|(index, _)| index.abs_diff(start) == distance);
        write_slot(ctx.reply, element.map(|(_, value)| value));
    }
    Ok(Outcome::Done)
}

fn arscan(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (start, end) = (parse_index(args.get(2))?, parse_index(args.get(3))?);
    let limit = match args.len() {
        4 => usize::MAX,
        6 if args.is(4, "LIMIT") => parse_limit(args.get(5))?,
        6 => return Err(CmdError::Syntax),
        _ => return Err(CmdError::Arity("arscan")),
    };
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    let elements = array.into_iter().flat_map(|array| array.scan(start, end));
    write_elements(ctx.reply, elements.take(limit), true);
    Ok(Outcome::Done)
}
