//! The commands that read or change one existing element.

use holdfast_base_hnsw::Quantization;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_resp::Reply;

use super::info::quantization_name;
use super::{ELEMENT, FAST_READ, KEY, READ, WRITE};
use crate::set::VectorSet;

pub(super) const VEMB: Command = Command {
    spec: &Spec {
        name: "vemb",
        arity: -3,
        summary: "Returns the stored vector of an element.",
        args: &[KEY, ELEMENT, Arg::word("raw", "RAW").opt()],
        ..FAST_READ
    },
    cost: Cost::Constant,
    run: vemb,
};

pub(super) const VGETATTR: Command = Command {
    spec: &Spec {
        name: "vgetattr",
        arity: 3,
        summary: "Returns an element's attributes.",
        args: &[KEY, ELEMENT],
        ..FAST_READ
    },
    cost: Cost::Constant,
    run: |ctx, args| read_element(ctx, args, write_attributes),
};

pub(super) const VISMEMBER: Command = Command {
    spec: &Spec {
        name: "vismember",
        arity: 3,
        since: "8.2.0",
        summary: "Tests whether an element is present.",
        args: &[KEY, ELEMENT],
        ..READ
    },
    cost: Cost::Constant,
    run: vismember,
};

pub(super) const VLINKS: Command = Command {
    spec: &Spec {
        name: "vlinks",
        arity: -3,
        summary: "Lists an element's graph links, top layer first.",
        args: &[KEY, ELEMENT, Arg::word("withscores", "WITHSCORES").opt()],
        ..FAST_READ
    },
    cost: Cost::Constant,
    run: vlinks,
};

pub(super) const VREM: Command = Command {
    spec: &Spec {
        name: "vrem",
        arity: 3,
        summary: "Deletes an element with its vector and attributes.",
        args: &[KEY, ELEMENT],
        ..WRITE
    },
    cost: Cost::Constant,
    run: |ctx, args| edit_element(ctx, args, VectorSet::remove),
};

pub(super) const VSETATTR: Command = Command {
    spec: &Spec {
        name: "vsetattr",
        arity: 4,
        flags: flags!(Flags: WRITE, MODULE, FAST),
        summary: "Replaces an element's attributes. An empty string removes them.",
        args: &[KEY, ELEMENT, Arg::string("json")],
        ..WRITE
    },
    cost: Cost::Constant,
    run: |ctx, args| edit_element(ctx, args, |set, id| set.members.set_attributes(id, args.get(3))),
};

fn vemb(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if !(3..args.len()).all(|index| args.is(index, "RAW")) {
        return Err(CmdError::msg("ERR invalid option"));
    }
    read_element(
        ctx,
        args,
        if args.len() > 3 {
            write_raw
        } else {
            write_embedding
        },
    )
}

fn vismember(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let set = ctx.data.read::<VectorSet>(args.get(1))?;
    ctx.reply
        .bool(set.and_then(|set| set.members.find(args.get(2))).is_some());
    Ok(Outcome::Done)
}

fn vlinks(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let with_scores = args.is(3, "WITHSCORES");
    if args.len() != 3 + usize::from(with_scores) {
        return Err(CmdError::Arity("VLINKS"));
    }
    read_element(ctx, args, |reply, set, id| {
        reply.array(set.graph.level(id) + 1);
        for layer in (0..=set.graph.level(id)).rev() {
            let links = set.graph.links(id, layer);
            if with_scores {
                reply.map(links.len());
            } else {
                reply.array(links.len());
            }
            for &neighbor in links {
                reply.bulk(set.members.name(neighbor));
                if with_scores {
                    reply.double((1.0 - set.vectors.distance(id, neighbor) / 2.0).into());
                }
            }
        }
    })
}

pub(super) fn write_attributes(reply: &mut Reply, set: &VectorSet, id: u32) {
    match set.members.attributes(id) {
        Some(attributes) => reply.bulk(attributes),
        None => reply.null(),
    }
}

fn write_embedding(reply: &mut Reply, set: &VectorSet, id: u32) {
    reply.array(set.format().dimensions);
    set.embedding(id).into_iter().for_each(|x| reply.double(x.into()));
}

fn write_raw(reply: &mut Reply, set: &VectorSet, id: u32) {
    let vector = set.vectors.get(id);
    let has_range = set.format().quantization == Quantization::Int8;
    reply.array(3 + usize::from(has_range));
    reply.simple(quantization_name(set));
    reply.bulk(&vector.bytes);
    reply.double(vector.norm.into());
    if has_range {
        reply.double(vector.range.into());
    }
}

/// Looks up the element given in the arguments and calls `write` on it. Replies with null if the element does not
/// exist.
fn read_element(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    write: impl FnOnce(&mut Reply, &VectorSet, u32),
) -> CmdResult {
    if let Some(set) = ctx.data.read::<VectorSet>(args.get(1))?
        && let Some(id) = set.members.find(args.get(2))
    {
        write(ctx.reply, set, id);
        return Ok(Outcome::Done);
    }
    ctx.done_null()
}

/// Looks up the element given in the arguments and calls `change` on it. The reply says whether the element existed.
fn edit_element(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    change: impl FnOnce(&mut VectorSet, u32),
) -> CmdResult {
    let Some(mut set) = ctx.data.edit::<VectorSet>(args.get(1))? else {
        ctx.reply.bool(false);
        return Ok(Outcome::Done);
    };
    let found = set.members.find(args.get(2));
    match found {
        Some(id) => {
            change(&mut set, id);
            set.finish_without_event();
        }
        None => set.unchanged(),
    }
    ctx.reply.bool(found.is_some());
    Ok(Outcome::Done)
}
