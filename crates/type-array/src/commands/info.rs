//! ARCOUNT, ARLEN and ARINFO.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};

use super::syntax::{KEY, READ, write_index};
use crate::array::SparseArray;
use crate::chunk::MAX_ELEMENTS;

/// `ARCOUNT key`
pub(super) const ARCOUNT: Command = Command {
    spec: &Spec {
        name: "arcount",
        arity: 2,
        flags: flags!(Flags: READONLY, FAST),
        summary: "Counts the occupied slots of an array.",
        complexity: "O(1)",
        args: &[KEY],
        ..READ
    },
    cost: Cost::Constant,
    run: arcount,
};

/// `ARLEN key`
pub(super) const ARLEN: Command = Command {
    spec: &Spec {
        name: "arlen",
        arity: 2,
        flags: flags!(Flags: READONLY, FAST),
        summary: "Returns the highest occupied index plus one.",
        complexity: "O(log N)",
        args: &[KEY],
        ..READ
    },
    cost: Cost::Constant,
    run: arlen,
};

/// `ARINFO key [FULL]`
pub(super) const ARINFO: Command = Command {
    spec: &Spec {
        name: "arinfo",
        arity: -2,
        flags: flags!(Flags: READONLY),
        summary: "Describes an array's size and memory layout.",
        complexity: "O(log N), or O(N) with FULL",
        args: &[KEY, Arg::word("full", "FULL").opt()],
        ..READ
    },
    cost: Cost::Value,
    run: arinfo,
};

fn arcount(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    ctx.reply.int(array.map_or(0, SparseArray::count) as i64);
    Ok(Outcome::Done)
}

fn arlen(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let array = ctx.data.read::<SparseArray>(args.get(1))?;
    write_index(ctx.reply, array.map_or(0, SparseArray::len));
    Ok(Outcome::Done)
}

/// Handles ARINFO, using Redis's field names. The "slice" fields describe Holdfast's chunks, and the "directory" fields
/// describe the map of chunks.
fn arinfo(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let mut options = args.cursor(2);
    let full = options.accept("FULL");
    options.end()?;
    let array = ctx
        .data
        .read::<SparseArray>(args.get(1))?
        .ok_or(CmdError::NoSuchKey)?;
    let chunks = array.chunks().len() as u64;
    let mut counters = vec![
        ("count", array.count() as u64),
        ("len", array.len()),
        ("next-insert-index", array.next_index().unwrap_or(0)),
        ("slices", chunks),
        ("directory-size", chunks),
        ("super-dir-entries", 0),
        ("slice-size", MAX_ELEMENTS as u64),
    ];
    let mut averages = Vec::new();
    if full {
        let (dense, dense_size) = chunk_statistics(array, true);
        let (sparse, sparse_size) = chunk_statistics(array, false);
        counters.extend([("dense-slices", dense), ("sparse-slices", sparse)]);
        averages.extend([
            ("avg-dense-size", dense_size),
            ("avg-dense-fill", dense_size / MAX_ELEMENTS as f64),
            ("avg-sparse-size", sparse_size),
        ]);
    }
    ctx.reply.map(counters.len() + averages.len());
    for (name, value) in counters {
        ctx.reply.bulk(name.as_bytes());
        write_index(ctx.reply, value);
    }
    for (name, value) in averages {
        ctx.reply.bulk(name.as_bytes());
        ctx.reply.double(value);
    }
    Ok(Outcome::Done)
}

/// Returns the number of chunks of one kind, and the average number of elements in them. `dense` selects the kind:
/// dense or sparse.
fn chunk_statistics(array: &SparseArray, dense: bool) -> (u64, f64) {
    let (mut chunks, mut elements) = (0u64, 0);
    for chunk in array.chunks().filter(|chunk| chunk.is_dense() == dense) {
        chunks += 1;
        elements += chunk.len();
    }
    (chunks, elements as f64 / chunks.max(1) as f64)
}
