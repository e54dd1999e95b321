//! JSON.DEL, JSON.FORGET and JSON.CLEAR.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx};
use holdfast_commands::flags;
use holdfast_commands::spec::{KeySpec, Spec};
use holdfast_storage::effects::{Class, Event};

use super::WRITE;
use super::access::{JsonTarget, change_document};
use super::error::{missing_key, wrong_key_type};
use crate::document::{ChangePlan, JsonDocument, NodeChange};
use crate::value::{JsonArray, JsonNode, JsonObject, JsonValue};

const DELETE: Spec = Spec {
    keys: &[KeySpec::one(1, flags!(KeyFlags: RW, DELETE))],
    complexity: "O(N) for the size N of the removed values and the length of their parents",
    ..WRITE
};

/// `JSON.DEL key [path]`
pub(super) const JSON_DEL: Command = Command {
    spec: &Spec {
        name: "json.del",
        summary: "Deletes the selected nodes. Deleting the root deletes the key.",
        ..DELETE
    },
    cost: Cost::Value,
    run: |ctx, args| delete(ctx, &JsonTarget::parse(args, "json.del", 3)?),
};

/// `JSON.FORGET key [path]`
pub(super) const JSON_FORGET: Command = Command {
    spec: &Spec {
        name: "json.forget",
        summary: "Deletes the selected nodes, like JSON.DEL.",
        ..DELETE
    },
    cost: Cost::Value,
    run: |ctx, args| delete(ctx, &JsonTarget::parse(args, "json.forget", 3)?),
};

/// `JSON.CLEAR key [path]`
pub(super) const JSON_CLEAR: Command = Command {
    spec: &Spec {
        name: "json.clear",
        since: "2.0.0",
        summary: "Empties the selected arrays and objects, and sets the selected numbers to 0.",
        complexity: "O(N) for the size N of the removed values",
        ..WRITE
    },
    cost: Cost::Value,
    run: clear,
};

fn delete(ctx: &mut Ctx<'_, '_>, target: &JsonTarget<'_>) -> CmdResult {
    if target.path.is_root() {
        return delete_key(ctx, target.key);
    }
    change_document(ctx, target.key, "json.del", |reply, document| {
        let matches = document.map(|document| target.path.locate_outermost(document, &mut reply.limits.work));
        let matches = matches.transpose()?.unwrap_or_default();
        reply.length(matches.len())?;
        Ok(ChangePlan::removing(
            matches.into_iter().map(|(address, _)| address).collect(),
        ))
    })
}

fn delete_key(ctx: &mut Ctx<'_, '_>, key: &[u8]) -> CmdResult {
    let Some(mut document) = ctx.data.edit::<JsonDocument>(key).map_err(wrong_key_type)? else {
        return ctx.done_int(0);
    };
    document.note(Event(Class::Module, "json.del"));
    document.unchanged();
    ctx.data.delete(key);
    ctx.done_int(1)
}

fn clear(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let target = JsonTarget::parse(args, "json.clear", 3)?;
    change_document(ctx, target.key, "json.clear", |reply, document| {
        let matches = target
            .path
            .locate_outermost(document.ok_or_else(missing_key)?, &mut reply.limits.work)?;
        let mut plan = ChangePlan::default();
        for (address, node) in matches {
            if let Some(value) = cleared(node) {
                plan.push(address, NodeChange::Replace(value));
            }
        }
        reply.length(plan.changes().len())?;
        Ok(plan)
    })
}

/// Returns the value that JSON.CLEAR stores in place of `node`. Returns `None` if the node's type cannot be cleared, or
/// if it is already empty or 0.
fn cleared(node: JsonNode<'_>) -> Option<JsonValue> {
    match node {
        JsonNode::Null | JsonNode::Bool(_) | JsonNode::String(_) => None,
        JsonNode::Number(number) => (number.to_f64() != 0.0).then_some(JsonValue::Integer(0)),
        JsonNode::Array(array) => (!array.is_empty()).then(|| JsonArray::new(Vec::new()).into()),
        JsonNode::Object(object) => (!object.is_empty()).then(|| JsonObject::new(std::iter::empty()).into()),
    }
}
