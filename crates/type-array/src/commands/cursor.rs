//! ARINSERT, ARRING, ARSEEK, ARNEXT and ARLASTITEMS: the commands that use an array's cursor.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_resp::parse_i64;
use holdfast_storage::effects::{Class, Event};

use super::syntax::{KEY, READ, UPDATE, parse_cursor, write_index, write_slot};
use crate::array::SparseArray;

/// `ARINSERT key value [value ...]`
pub(super) const ARINSERT: Command = Command {
    spec: &Spec {
        name: "arinsert",
        arity: -3,
        flags: flags!(Flags: WRITE, DENYOOM, FAST),
        summary: "Writes values at the cursor and advances it.",
        complexity: "O(log N) per value",
        args: &[KEY, Arg::string("value").multi()],
        ..UPDATE
    },
    cost: Cost::Arguments,
    run: arinsert,
};

/// `ARRING key size value [value ...]`
pub(super) const ARRING: Command = Command {
    spec: &Spec {
        name: "arring",
        arity: -4,
        flags: flags!(Flags: WRITE, DENYOOM),
        summary: "Writes values at the cursor, which wraps around at the given size.",
        complexity: "O(log N) per value, plus O(N log N) if the size changes",
        args: &[KEY, Arg::integer("size"), Arg::string("value").multi()],
        ..UPDATE
    },
    cost: Cost::Arguments,
    run: arring,
};

/// `ARSEEK key index`
pub(super) const ARSEEK: Command = Command {
    spec: &Spec {
        name: "arseek",
        arity: 3,
        flags: flags!(Flags: WRITE, FAST),
        summary: "Moves an array's cursor.",
        complexity: "O(1)",
        args: &[KEY, Arg::integer("index")],
        ..UPDATE
    },
    cost: Cost::Constant,
    run: arseek,
};

/// `ARNEXT key`
pub(super) const ARNEXT: Command = Command {
    spec: &Spec {
        name: "arnext",
        arity: 2,
        flags: flags!(Flags: READONLY, FAST),
        summary: "Returns an array's cursor.",
        complexity: "O(1)",
        args: &[KEY],
        ..READ
    },
    cost: Cost::Constant,
    run: arnext,
};

/// `ARLASTITEMS key count [REV]`
pub(super) const ARLASTITEMS: Command = Command {
    spec: &Spec {
        name: "arlastitems",
        arity: -3,
        flags: flags!(Flags: READONLY),
        summary: "Returns the slots just before the cursor.",
        complexity: "O(log N) per slot returned",
        args: &[KEY, Arg::integer("count"), Arg::word("rev", "REV").opt()],
        ..READ
    },
    cost: Cost::COUNT_ARGUMENT,
    run: arlastitems,
};

fn arinsert(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let mut array = ctx.data.edit_or_create::<SparseArray>(args.get(1))?;
    let start = array.cursor;
    let Some(end) = start.checked_add(args.len() as u64 - 2) else {
        array.unchanged();
        return Err(CmdError::msg("ERR insert index overflow"));
    };
    for (index, value) in (start..end).zip(args.from(2)) {
        array.set(index, value);
    }
    array.cursor = end;
    array.finish(Event(Class::Array, "arinsert"), end - start);
    write_index(ctx.reply, end - 1);
    Ok(Outcome::Done)
}

fn arring(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let size = match parse_i64(args.get(2)) {
        None => return Err(CmdError::msg("ERR invalid size")),
        Some(..=0) => return Err(CmdError::msg("ERR size must be positive")),
        Some(size) => size as u64,
    };
    let mut array = ctx.data.edit_or_create::<SparseArray>(args.get(1))?;
    array.resize_ring(size);
    for value in args.from(3) {
        let index = array.cursor % size;
        array.set(index, value);
        array.cursor = index + 1;
    }
    write_index(ctx.reply, array.cursor - 1);
    array.finish(Event(Class::Array, "arring"), args.len() as u64 - 3);
    Ok(Outcome::Done)
}

fn arseek(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let cursor = parse_cursor(args.get(2))?;
    let Some(mut array) = ctx.data.edit::<SparseArray>(args.get(1))? else {
        return ctx.done_int(0);
    };
    array.cursor = cursor;
    array.finish(Event(Class::Array, "arseek"), 1);
    ctx.done_int(1)
}

fn arnext(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    match array.map_or(Some(0), SparseArray::next_index) {
        Some(index) => write_index(ctx.reply, index),
        None => ctx.reply.null(),
    }
    Ok(Outcome::Done)
}

fn arlastitems(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let count = parse_i64(args.get(2)).ok_or(CmdError::msg("ERR invalid COUNT"))?;
    if count <= 0 {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    }
    let newest_first = match args.len() {
        3 => false,
        4 if args.is(3, "REV") => true,
        4 => return Err(CmdError::Syntax),
        _ => return Err(CmdError::Arity("arlastitems")),
    };
    let mut slots = Vec::new();
    if let Some(array) = ctx.data.read::<SparseArray>(args.get(1))? {
        slots.extend(
            array
                .slots_before(array.cursor)
                .take(array.count().min(count as usize)),
        );
    }
    if !newest_first {
        slots.reverse();
    }
    ctx.reply.array(slots.len());
    for slot in slots {
        write_slot(ctx.reply, slot);
    }
    Ok(Outcome::Done)
}
