//! JSON.TYPE, JSON.STRLEN, JSON.ARRLEN, JSON.OBJLEN and JSON.OBJKEYS.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Spec;

use super::access::{JsonReply, JsonTarget};
use super::error::{missing_key, wrong_node_type};
use super::{READ, SELECTED_NODES};
use crate::value::JsonNode;

/// `JSON.TYPE key [path]`
pub(super) const JSON_TYPE: Command = Command {
    spec: &Spec {
        name: "json.type",
        summary: "Returns the types of the selected nodes.",
        ..READ
    },
    cost: SELECTED_NODES,
    run: node_type,
};

/// `JSON.STRLEN key [path]`
pub(super) const JSON_STRLEN: Command = Command {
    spec: &Spec {
        name: "json.strlen",
        summary: "Returns the lengths of the selected strings in bytes.",
        ..READ
    },
    cost: SELECTED_NODES,
    run: strlen,
};

/// `JSON.ARRLEN key [path]`
pub(super) const JSON_ARRLEN: Command = Command {
    spec: &Spec {
        name: "json.arrlen",
        summary: "Returns the lengths of the selected arrays.",
        ..READ
    },
    cost: SELECTED_NODES,
    run: arrlen,
};

/// `JSON.OBJLEN key [path]`
pub(super) const JSON_OBJLEN: Command = Command {
    spec: &Spec {
        name: "json.objlen",
        summary: "Counts the members of each selected object.",
        ..READ
    },
    cost: SELECTED_NODES,
    run: objlen,
};

/// `JSON.OBJKEYS key [path]`
pub(super) const JSON_OBJKEYS: Command = Command {
    spec: &Spec {
        name: "json.objkeys",
        summary: "Returns the member names of each selected object.",
        complexity: "O(N) for the number N of members",
        ..READ
    },
    cost: Cost::Value,
    run: objkeys,
};

fn node_type(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.type", 3)?;
    // In RESP3, Redis wraps the reply in another array.
    if ctx.resp3() && !ctx.expects_valkey_modules() {
        ctx.reply.array(1);
    }
    let write = |reply: &mut JsonReply<'_>, node: &JsonNode<'_>| {
        reply.out.bulk(node.type_name().as_bytes());
        Ok(())
    };
    target.read(ctx, |reply, nodes| match nodes {
        Some(nodes) if !target.path.is_legacy() => reply.list(nodes.iter().map(Some), write),
        Some([first, ..]) => write(reply, first),
        Some([]) | None => reply.null(),
    })
}

fn strlen(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.strlen", 3)?;
    target.read(ctx, |reply, nodes| {
        describe(
            reply,
            &target,
            nodes,
            "string",
            JsonNode::as_str,
            |reply, text| reply.length(text.len()),
        )
    })
}

fn arrlen(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.arrlen", 3)?;
    target.read(ctx, |reply, nodes| {
        describe(
            reply,
            &target,
            nodes,
            "array",
            JsonNode::as_array,
            |reply, array| reply.length(array.len()),
        )
    })
}

fn objlen(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.objlen", 3)?;
    target.read(ctx, |reply, nodes| match nodes {
        Some([]) if target.path.is_legacy() => reply.null(),
        _ => describe(
            reply,
            &target,
            nodes,
            "object",
            JsonNode::as_object,
            |reply, object| reply.length(object.len()),
        ),
    })
}

fn objkeys(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.objkeys", 3)?;
    target.read(ctx, |reply, nodes| match nodes {
        Some([]) if target.path.is_legacy() => reply.null(),
        _ => describe(
            reply,
            &target,
            nodes,
            "object",
            JsonNode::as_object,
            |reply, object| {
                reply.out.array(object.len());
                object
                    .members()
                    .for_each(|(name, _)| reply.out.bulk(name.as_bytes()));
                Ok(())
            },
        ),
    })
}

/// Writes the reply of a command that inspects nodes of one type. `extract` returns `None` for a node of any other
/// type, and `write` writes the result for one node. A legacy path uses only the first node, and fails unless it has
/// the `expected` type. `nodes` is `None` if the key does not exist.
pub(super) fn describe<'a, T>(
    reply: &mut JsonReply<'_>,
    target: &JsonTarget<'_>,
    nodes: Option<&[JsonNode<'a>]>,
    expected: &str,
    extract: fn(JsonNode<'a>) -> Option<T>,
    mut write: impl FnMut(&mut JsonReply<'_>, T) -> Result<(), CmdError>,
) -> Result<(), CmdError> {
    match (nodes, target.path.is_legacy()) {
        (None, true) => reply.null(),
        (None, false) => Err(missing_key()),
        (Some([]), true) => Err(target.missing_path()),
        (Some(&[first, ..]), true) => write(
            reply,
            extract(first).ok_or_else(|| wrong_node_type(expected, first))?,
        ),
        (Some(nodes), false) => reply.list(nodes.iter().copied().map(extract), write),
    }
}
