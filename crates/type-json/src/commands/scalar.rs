//! Commands that change numbers, strings and booleans.

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{CmdResult, Command, Ctx};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Arg, Spec};

use super::access::{JsonReply, JsonTarget, NodeUpdate};
use super::error::wrong_node_type;
use super::get::write_resp;
use super::limits::ArgumentBudget;
use super::{GROW, KEY, PATH, SELECTED_NODES, VALUE, WRITE};
use crate::document::NodeChange;
use crate::value::{JsonArray, JsonNode, JsonNumber, JsonValue};

const ARITHMETIC: Spec = Spec {
    arity: 4,
    args: &[KEY, PATH, Arg::double("value")],
    ..WRITE
};

/// `JSON.NUMINCRBY key path value`
pub(super) const JSON_NUMINCRBY: Command = Command {
    spec: &Spec {
        name: "json.numincrby",
        summary: "Adds a value to the selected numbers.",
        ..ARITHMETIC
    },
    cost: SELECTED_NODES,
    run: |ctx, args| calculate(ctx, args, "json.numincrby", i128::checked_add, |a, b| a + b),
};

/// `JSON.NUMMULTBY key path value`
pub(super) const JSON_NUMMULTBY: Command = Command {
    spec: &Spec {
        name: "json.nummultby",
        summary: "Multiplies the selected numbers by a value.",
        ..ARITHMETIC
    },
    cost: SELECTED_NODES,
    run: |ctx, args| calculate(ctx, args, "json.nummultby", i128::checked_mul, |a, b| a * b),
};

/// `JSON.NUMPOWBY key path value`
pub(super) const JSON_NUMPOWBY: Command = Command {
    spec: &Spec {
        name: "json.numpowby",
        summary: "Raises the selected numbers to a power.",
        ..ARITHMETIC
    },
    cost: SELECTED_NODES,
    run: |ctx, args| {
        calculate(
            ctx,
            args,
            "json.numpowby",
            |a, b| a.checked_pow(b.try_into().ok()?),
            f64::powf,
        )
    },
};

/// `JSON.STRAPPEND key [path] value`
pub(super) const JSON_STRAPPEND: Command = Command {
    spec: &Spec {
        name: "json.strappend",
        arity: -3,
        summary: "Appends a JSON string to the selected strings and returns their lengths.",
        complexity: "O(N) per selected node, for the length N of the value",
        args: &[KEY, PATH.opt(), VALUE],
        ..GROW
    },
    cost: SELECTED_NODES,
    run: strappend,
};

/// `JSON.TOGGLE key [path]`
pub(super) const JSON_TOGGLE: Command = Command {
    spec: &Spec {
        name: "json.toggle",
        since: "2.0.0",
        summary: "Inverts the selected booleans.",
        ..WRITE
    },
    cost: SELECTED_NODES,
    run: toggle,
};

/// Applies an arithmetic operation to each selected number. The result is an integer if both operands are integers, and
/// a float otherwise.
fn calculate(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    name: &'static str,
    on_integers: fn(i128, i128) -> Option<i128>,
    on_floats: fn(f64, f64) -> f64,
) -> CmdResult {
    let target = JsonTarget::parse(args, name, 4)?;
    let operand = ArgumentBudget::new(ctx)
        .value(args.get(3))?
        .node()
        .as_number()
        .ok_or(CmdError::msg("ERR bad input number"))?;
    let apply = |number: JsonNumber| match (number.to_i128(), operand.to_i128()) {
        (Some(left), Some(right)) => on_integers(left, right)
            .and_then(JsonNumber::from_i128)
            .ok_or(CmdError::msg("ERR numeric overflow")),
        _ => JsonNumber::from_f64(on_floats(number.to_f64(), operand.to_f64()))
            .ok_or(CmdError::msg("ERR result is not a number")),
    };
    let plan = |node: JsonNode<'_>| {
        let result = node.as_number().map(apply).transpose()?;
        Ok(result.map(|result| NodeUpdate {
            change: Some(NodeChange::Replace(result.into())),
            result,
        }))
    };
    let is_array = ctx.resp3() && !ctx.expects_valkey_modules();
    target.update(ctx, name, plan, |reply, results| {
        write_numbers(reply, &target, results, is_array)
    })
}

/// Writes the results of an arithmetic command: as JSON text, or as an array even for a legacy path.
fn write_numbers(
    reply: &mut JsonReply<'_>,
    target: &JsonTarget<'_>,
    results: Vec<Option<JsonNumber>>,
    is_array: bool,
) -> Result<(), CmdError> {
    if is_array {
        return reply.list(results.into_iter(), |reply, number| {
            write_resp(reply.out, JsonNode::Number(number));
            Ok(())
        });
    }
    if target.path.is_legacy() {
        return target.write_results(
            reply,
            results,
            " or does not contains a number",
            |reply, number| {
                reply.out.bulk(&JsonNode::Number(number).to_json());
                Ok(())
            },
        );
    }
    let values = results
        .into_iter()
        .map(|result| result.map_or(JsonValue::Null, JsonValue::from));
    reply
        .out
        .bulk(&JsonNode::Array(&JsonArray::new(values.collect())).to_json());
    Ok(())
}

fn strappend(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if args.len() > 4 {
        return Err(CmdError::Arity("json.strappend"));
    }
    let target = JsonTarget::new(args.get(1), (args.len() == 4).then(|| args.get(2)))?;
    let value = ArgumentBudget::new(ctx).value(args.get(args.len() - 1))?;
    let JsonValue::String(suffix) = &value else {
        return Err(wrong_node_type("string", value.node()));
    };
    let plan = |node: JsonNode<'_>| {
        Ok(node.as_str().map(|text| NodeUpdate {
            change: Some(NodeChange::AppendText(suffix.clone())),
            result: text.len() + suffix.as_bytes().len(),
        }))
    };
    target.update(ctx, "json.strappend", plan, |reply, lengths| {
        target.write_results(reply, lengths, " or not a string", |reply, length| {
            reply.length(length)
        })
    })
}

fn toggle(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.toggle", 3)?;
    let plan = |node: JsonNode<'_>| {
        let JsonNode::Bool(value) = node else {
            return Ok(None);
        };
        Ok(Some(NodeUpdate {
            change: Some(NodeChange::Replace(JsonValue::Bool(!value))),
            result: !value,
        }))
    };
    target.update(ctx, "json.toggle", plan, |reply, values| {
        target.write_results(reply, values, " or not a bool", |reply, value| {
            if target.path.is_legacy() {
                reply.out.bulk(&JsonNode::Bool(value).to_json());
            } else {
                reply.out.int(value.into());
            }
            Ok(())
        })
    })
}
