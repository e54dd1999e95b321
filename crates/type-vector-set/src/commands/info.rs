//! The commands that describe a whole set.

use holdfast_base_hnsw::Quantization;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Spec;

use super::{FAST_READ, KEY};
use crate::set::VectorSet;

pub(super) const VCARD: Command = Command {
    spec: &Spec {
        name: "vcard",
        arity: 2,
        summary: "Counts the elements.",
        args: &[KEY],
        ..FAST_READ
    },
    cost: Cost::Constant,
    run: vcard,
};

pub(super) const VDIM: Command = Command {
    spec: &Spec {
        name: "vdim",
        arity: 2,
        summary: "Returns the number of components of each stored vector.",
        args: &[KEY],
        ..FAST_READ
    },
    cost: Cost::Constant,
    run: vdim,
};

pub(super) const VINFO: Command = Command {
    spec: &Spec {
        name: "vinfo",
        arity: 2,
        summary: "Reports a set's options and counters.",
        args: &[KEY],
        ..FAST_READ
    },
    cost: Cost::Constant,
    run: vinfo,
};

fn vcard(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let count = ctx
        .data
        .read::<VectorSet>(args.get(1))?
        .map_or(0, |set| set.members.len());
    ctx.done_int(count.into())
}

fn vdim(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let set = ctx.data.read::<VectorSet>(args.get(1))?;
    let format = set.ok_or(CmdError::msg("ERR key does not exist"))?.format();
    ctx.done_int(format.dimensions as i64)
}

fn vinfo(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let Some(set) = ctx.data.read::<VectorSet>(args.get(1))? else {
        ctx.reply.null_array();
        return Ok(Outcome::Done);
    };
    let input_dimensions = set
        .projection
        .as_ref()
        .map_or(0, |projection| projection.input_dimensions);
    let numbers = [
        ("hnsw-m", set.m as i64),
        ("vector-dim", set.format().dimensions as i64),
        ("projection-input-dim", input_dimensions as i64),
        ("size", set.members.len().into()),
        ("max-level", set.graph.max_level() as i64),
        ("attributes-count", set.members.with_attributes() as i64),
        ("vset-uid", set.uid as i64),
        ("hnsw-max-node-uid", set.insertions as i64),
    ];
    ctx.reply.map(1 + numbers.len());
    ctx.reply.simple("quant-type");
    ctx.reply.simple(quantization_name(set));
    for (name, number) in numbers {
        ctx.reply.simple(name);
        ctx.reply.int(number);
    }
    Ok(Outcome::Done)
}

pub(super) fn quantization_name(set: &VectorSet) -> &'static str {
    match set.format().quantization {
        Quantization::Float32 => "f32",
        Quantization::Int8 => "int8",
        Quantization::Binary => "bin",
    }
}
