//! JSON.DEBUG.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{KeySpec, Spec};

use super::READ;
use super::access::{JsonReply, JsonTarget};
use crate::value::{JsonNode, JsonValue};

/// `JSON.DEBUG`
pub(super) const JSON_DEBUG: Command = Command {
    spec: &Spec {
        name: "json.debug",
        flags: flags!(Flags: MODULE),
        keys: &[],
        summary: "Groups the subcommands that inspect how documents are stored.",
        complexity: "Depends on the subcommand",
        args: &[],
        ..READ
    },
    cost: Cost::Constant,
    run: |_, _| Err(CmdError::Arity("json.debug")),
};

/// `JSON.DEBUG FIELDS key [path]`, from valkey-json.
pub(super) const JSON_DEBUG_FIELDS: Command = Command {
    spec: &Spec {
        name: "json.debug|fields",
        summary: "Returns the number of members and elements in the selected nodes, at any depth.",
        arity: -3,
        keys: &[KeySpec::one(2, flags!(KeyFlags: RO))],
        complexity: "O(N) for the size N of the selected nodes",
        ..READ
    },
    cost: Cost::Value,
    run: fields,
};

/// `JSON.DEBUG HELP`
pub(super) const JSON_DEBUG_HELP: Command = Command {
    spec: &Spec {
        name: "json.debug|help",
        arity: 2,
        keys: &[],
        summary: "Lists the subcommands of JSON.DEBUG.",
        complexity: "O(1)",
        args: &[],
        ..READ
    },
    cost: Cost::Constant,
    run: help,
};

/// `JSON.DEBUG MEMORY key [path]`
pub(super) const JSON_DEBUG_MEMORY: Command = Command {
    spec: &Spec {
        name: "json.debug|memory",
        arity: -3,
        keys: &[KeySpec::one(2, flags!(KeyFlags: RO))],
        summary: "Returns the memory usage of the selected nodes in bytes.",
        complexity: "O(N) for the size N of the selected nodes",
        ..READ
    },
    cost: Cost::Value,
    run: memory,
};

fn help(ctx: &mut Ctx<'_, '_>, _: Args<'_>) -> CmdResult {
    let lines = [
        "FIELDS <key> [path] - Return the number of members and elements in the selected nodes.",
        "MEMORY <key> [path] - Return the memory usage of the selected nodes in bytes.",
        "HELP                - Print this help.",
    ];
    ctx.reply.array(lines.len());
    lines.iter().for_each(|line| ctx.reply.bulk(line.as_bytes()));
    Ok(Outcome::Done)
}

fn fields(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if args.len() > 4 {
        return Err(CmdError::Arity("json.debug|fields"));
    }
    let target = JsonTarget::new(args.get(2), args.opt(3))?;
    let write = |reply: &mut JsonReply<'_>, node: &JsonNode<'_>| {
        let count = if node.is_container() {
            count_descendants(*node)
        } else {
            1
        };
        reply.limits.work.spend(count)?;
        reply.length(count)
    };
    target.read(ctx, |reply, nodes| match nodes {
        Some(nodes) if !target.path.is_legacy() => reply.list(nodes.iter().map(Some), write),
        Some([first, ..]) => write(reply, first),
        Some([]) => Err(target.missing_path()),
        None => reply.null(),
    })
}

fn count_descendants(node: JsonNode<'_>) -> usize {
    let children = (0..node.child_count()).map(|position| node.child(position));
    children.map(|child| 1 + count_descendants(child)).sum()
}

fn memory(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if args.len() > 4 {
        return Err(CmdError::Arity("json.debug|memory"));
    }
    let target = JsonTarget::new(args.get(2), args.opt(3))?;
    let write = |reply: &mut JsonReply<'_>, node: &JsonNode<'_>| {
        let bytes = size_of::<JsonValue>() + node.heap_bytes();
        reply.limits.work.spend_on_bytes(bytes)?;
        reply.length(bytes)
    };
    target.read(ctx, |reply, nodes| match nodes {
        _ if !target.path.is_legacy() => reply.list(nodes.unwrap_or_default().iter().map(Some), write),
        Some([first, ..]) => write(reply, first),
        Some([]) => Err(target.missing_path()),
        None => reply.length(0),
    })
}
