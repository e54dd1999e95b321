//! JSON.ARRAPPEND, JSON.ARRINSERT, JSON.ARRPOP, JSON.ARRTRIM and JSON.ARRINDEX.

use std::ops::Range;
use std::sync::Arc;

use holdfast_commands::args::{self, Args};
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Arg, Spec};

use super::access::{JsonTarget, NodeUpdate, change_document};
use super::error::missing_key;
use super::inspect::describe;
use super::limits::ArgumentBudget;
use super::{GROW, KEY, PATH, READ, SELECTED_NODES, VALUE, WRITE};
use crate::document::{ChangePlan, NodeChange};
use crate::value::{JsonNode, JsonValue};

/// The suffix of the error message when a legacy path selects no array.
const NOT_AN_ARRAY: &str = " or not an array";

/// `JSON.ARRAPPEND key path value [value ...]`
pub(super) const JSON_ARRAPPEND: Command = Command {
    spec: &Spec {
        name: "json.arrappend",
        arity: -4,
        summary: "Appends values to the selected arrays and returns their lengths.",
        complexity: "O(N) per selected node, for the size N of the values",
        args: &[KEY, PATH, VALUE.multi()],
        ..GROW
    },
    cost: SELECTED_NODES,
    run: |ctx, args| insert(ctx, args, "json.arrappend", None),
};

/// `JSON.ARRINSERT key path index value [value ...]`
pub(super) const JSON_ARRINSERT: Command = Command {
    spec: &Spec {
        name: "json.arrinsert",
        arity: -5,
        summary: "Inserts values into the selected arrays and returns their lengths.",
        complexity: "O(N) per selected node, for the length N of the array",
        args: &[KEY, PATH, Arg::integer("index"), VALUE.multi()],
        ..GROW
    },
    cost: Cost::Value,
    run: |ctx, args| insert(ctx, args, "json.arrinsert", Some(args.int(3)?)),
};

/// `JSON.ARRPOP key [path [index]]`
pub(super) const JSON_ARRPOP: Command = Command {
    spec: &Spec {
        name: "json.arrpop",
        summary: "Removes and returns one element of each selected array, by default the last.",
        complexity: "O(N) per selected node, for the number N of elements after the index",
        args: &[
            KEY,
            Arg::block("element", &[PATH, Arg::integer("index").opt()]).opt(),
        ],
        ..WRITE
    },
    cost: Cost::Value,
    run: arrpop,
};

/// `JSON.ARRTRIM key path start stop`
pub(super) const JSON_ARRTRIM: Command = Command {
    spec: &Spec {
        name: "json.arrtrim",
        arity: 5,
        summary: "Reduces the selected arrays to a range of indexes and returns their lengths.",
        complexity: "O(N) per selected node, for the length N of the array",
        args: &[KEY, PATH, Arg::integer("start"), Arg::integer("stop")],
        ..WRITE
    },
    cost: Cost::Value,
    run: arrtrim,
};

/// `JSON.ARRINDEX key path value [start [stop]]`
pub(super) const JSON_ARRINDEX: Command = Command {
    spec: &Spec {
        name: "json.arrindex",
        arity: -4,
        summary: "Returns the first index of a value in each selected array, or -1.",
        complexity: "O(N) per selected node, for the size N of the array",
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::block("range", &[Arg::integer("start"), Arg::integer("stop").opt()]).opt(),
        ],
        ..READ
    },
    cost: Cost::Value,
    run: arrindex,
};

/// Inserts the values before `index`, or appends them if there is no index.
fn insert(ctx: &mut Ctx<'_, '_>, args: Args<'_>, name: &'static str, index: Option<i64>) -> CmdResult {
    let target = JsonTarget::new(args.get(1), args.opt(2))?;
    let budget = ArgumentBudget::new(ctx);
    let values = args
        .from(if index.is_some() { 4 } else { 3 })
        .map(|text| budget.value(text));
    let values: Arc<[JsonValue]> = values.collect::<Result<_, _>>()?;
    update_arrays(ctx, &target, name, |len| {
        let index = index.unwrap_or(len as i64);
        if index.unsigned_abs() > len as u64 {
            return Err(CmdError::msg("ERR index out of bounds"));
        }
        Ok(NodeUpdate {
            change: Some(NodeChange::Insert(clamp_index(index, len), values.clone())),
            result: len + values.len(),
        })
    })
}

fn arrtrim(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (target, start, stop) = (
        JsonTarget::new(args.get(1), args.opt(2))?,
        args.int(3)?,
        args.int(4)?,
    );
    update_arrays(ctx, &target, "json.arrtrim", |len| {
        let end = (clamp_index(stop, len) + 1).min(len);
        let kept = clamp_index(start, len).min(end)..end;
        Ok(NodeUpdate {
            result: kept.len(),
            change: (kept.len() < len).then_some(NodeChange::Trim(kept)),
        })
    })
}

/// Calls `plan` with the length of each selected array, applies the changes that it returns, and replies with the new
/// lengths.
fn update_arrays(
    ctx: &mut Ctx<'_, '_>,
    target: &JsonTarget<'_>,
    event: &'static str,
    plan: impl Fn(usize) -> Result<NodeUpdate<usize>, CmdError>,
) -> CmdResult {
    let plan = |node: JsonNode<'_>| node.as_array().map(|array| plan(array.len())).transpose();
    target.update(ctx, event, plan, |reply, lengths| {
        target.write_results(reply, lengths, NOT_AN_ARRAY, |reply, length| reply.length(length))
    })
}

fn arrpop(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.arrpop", 4)?;
    let index = args.opt(3).map_or(Ok(-1), args::int)?;
    change_document(ctx, target.key, "json.arrpop", |reply, document| {
        let (mut plan, mut results) = (ChangePlan::default(), Vec::new());
        for (address, node) in target
            .path
            .locate(document.ok_or_else(missing_key)?, &mut reply.limits.work)?
        {
            results.push(node.as_array().map(|array| {
                let index = clamp_index(index, array.len()).min(array.len().checked_sub(1)?);
                plan.push(address, NodeChange::RemoveChildren(vec![index]));
                Some(array.at(index))
            }));
        }
        target.write_results(reply, results, NOT_AN_ARRAY, |reply, element| {
            match element {
                Some(element) => reply.out.bulk(&element.to_json()),
                None => reply.out.null(),
            }
            Ok(())
        })?;
        Ok(plan)
    })
}

fn arrindex(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (target, wanted) = (
        JsonTarget::parse(args, "json.arrindex", 6)?,
        ArgumentBudget::new(ctx).value(args.get(3))?,
    );
    let (start, stop) = (
        args.opt(4).map_or(Ok(0), args::int)?,
        args.opt(5).map_or(Ok(0), args::int)?,
    );
    target.read(ctx, |reply, nodes| {
        let nodes = nodes.ok_or_else(missing_key)?;
        describe(
            reply,
            &target,
            Some(nodes),
            "array",
            JsonNode::as_array,
            |reply, array| {
                for index in search_range(start, stop, array.len()) {
                    reply.limits.work.spend_on_bytes(array.at(index).weight())?;
                    if array.at(index) == wanted.node() {
                        return reply.length(index);
                    }
                }
                reply.out.int(-1);
                Ok(())
            },
        )
    })
}

/// Returns the indexes that JSON.ARRINDEX searches. `stop` is exclusive, and a `stop` of 0 means the end of the array.
fn search_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    clamp_index(start, len)..if stop == 0 { len } else { clamp_index(stop, len) }
}

/// Clamps `index` to `0..=len`. A negative index counts from the end.
fn clamp_index(index: i64, len: usize) -> usize {
    let len = len as i64;
    (if index < 0 { index + len } else { index }).clamp(0, len) as usize
}
