//! JSON.SET, JSON.MSET and JSON.MERGE.

use std::collections::HashMap;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, KeySpec, Spec, Split};
use holdfast_storage::data::{Collection, WrongType};
use holdfast_storage::effects::{Class, Event};

use super::access::{JsonReply, JsonTarget, change_document};
use super::error::wrong_key_type;
use super::limits::{ArgumentBudget, JsonLimits};
use super::precision::FloatPrecision;
use super::{GROW, KEY, PATH, VALUE};
use crate::document::{ChangePlan, JsonDocument, NodeAddress, NodeChange, without_null_members};
use crate::path::{JsonPath, WorkBudget};
use crate::value::{JsonString, JsonValue};

/// `JSON.SET key path value [NX | XX] [FPHA BF16 | FP16 | FP32 | FP64]`
pub(super) const JSON_SET: Command = Command {
    spec: &Spec {
        name: "json.set",
        arity: -4,
        summary: "Creates a document, replaces the selected nodes, or adds a member to an object.",
        complexity: "O(N) per selected node, for the size N of the old and new values",
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).opt(),
            Arg::one_of(
                "precision",
                &[
                    Arg::word("bf16", "BF16"),
                    Arg::word("fp16", "FP16"),
                    Arg::word("fp32", "FP32"),
                    Arg::word("fp64", "FP64"),
                ],
            )
            .token("FPHA")
            .opt(),
        ],
        ..GROW
    },
    cost: Cost::Value,
    run: set,
};

/// `JSON.MSET key path value [key path value ...]`
pub(super) const JSON_MSET: Command = Command {
    spec: &Spec {
        name: "json.mset",
        arity: -4,
        keys: &[KeySpec::range(1, -1, 3, flags!(KeyFlags: RW, ACCESS, UPDATE))],
        split: Split::AllOrNothing,
        since: "2.6.0",
        summary: "Sets several values like JSON.SET, either all or none.",
        complexity: "O(N) per selected node, for the size N of the old and new values",
        args: &[Arg::block("triplet", &[KEY, PATH, VALUE]).multi()],
        ..GROW
    },
    cost: Cost::Value,
    run: mset,
};

/// `JSON.MERGE key path value`
pub(super) const JSON_MERGE: Command = Command {
    spec: &Spec {
        name: "json.merge",
        arity: 4,
        since: "2.6.0",
        summary: "Applies a JSON Merge Patch (RFC 7396) to the selected nodes.",
        complexity: "O(N) per selected node, for the size N of the patch and the replaced values",
        args: &[KEY, PATH, VALUE],
        ..GROW
    },
    cost: Cost::Value,
    run: merge,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeCondition {
    Always,
    IfMissing,
    IfPresent,
}

/// A value and the place to store it.
struct NodeAssignment<'a> {
    path: &'a JsonPath,
    value: JsonValue,
    condition: NodeCondition,
    /// True if the value is a JSON Merge Patch.
    is_patch: bool,
}

fn set(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (mut condition, mut precision) = (NodeCondition::Always, None);
    let mut options = args.cursor(4);
    while options.left() > 0 {
        if condition == NodeCondition::Always && options.accept("NX") {
            condition = NodeCondition::IfMissing;
        } else if condition == NodeCondition::Always && options.accept("XX") {
            condition = NodeCondition::IfPresent;
        } else if options.accept("FPHA") {
            precision = Some(FloatPrecision::parse(options.word()?)?);
        } else {
            return Err(CmdError::Syntax);
        }
    }
    let (path, mut value) = (
        &JsonPath::parse(args.get(2))?,
        ArgumentBudget::new(ctx).value(args.get(3))?,
    );
    if let Some(precision) = precision {
        precision.round_arrays(&mut value)?;
    }
    let assignment = NodeAssignment {
        path,
        value,
        condition,
        is_patch: false,
    };
    change_document(ctx, args.get(1), "json.set", |reply, document| {
        assignment.plan_and_reply(reply, document)
    })
}

fn merge(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let assignment = NodeAssignment {
        path: &JsonPath::parse(args.get(2))?,
        value: ArgumentBudget::new(ctx).value(args.get(3))?,
        condition: NodeCondition::Always,
        is_patch: true,
    };
    change_document(ctx, args.get(1), "json.merge", |reply, document| {
        assignment.plan_and_reply(reply, document)
    })
}

fn mset(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if args.len() % 3 != 1 {
        return Err(CmdError::Arity("json.mset"));
    }
    for (key, plan) in plan_mset(ctx, args)? {
        let mut document = ctx.data.edit_or_create::<JsonDocument>(key)?;
        plan.apply_to_key(&mut document);
        document.finish(Event(Class::Module, "json.mset"), 1);
    }
    ctx.done_ok()
}

/// Plans all assignments of a JSON.MSET without changing any key. If a key is repeated, each later assignment is
/// planned against a temporary copy of the document that includes the earlier changes.
fn plan_mset<'a>(ctx: &mut Ctx<'_, '_>, args: Args<'a>) -> Result<Vec<(&'a [u8], ChangePlan)>, CmdError> {
    let starts = (1..args.len()).step_by(3);
    let last_start: HashMap<_, _> = starts.clone().map(|start| (args.get(start), start)).collect();
    let (mut limits, mut drafts, mut plans) = (JsonLimits::new(ctx), HashMap::new(), Vec::new());
    let budget = ArgumentBudget::new(ctx);
    for start in starts {
        let target = JsonTarget::new(args.get(start), args.opt(start + 1))?;
        let assignment = NodeAssignment {
            path: &target.path,
            value: budget.value(args.get(start + 2))?,
            condition: NodeCondition::Always,
            is_patch: false,
        };
        let draft = match drafts.remove(target.key) {
            Some(draft) => Some(draft),
            None => stored_document(ctx, target.key)?.inspect(|stored| limits.allow_for(stored)),
        };
        limits.work.allow_for_path(target.path_text.len());
        let plan = assignment.plan(draft.as_ref(), &mut limits.work)?;
        // A missing parent is not an error in a replayed command, because a Redis primary skips such an assignment.
        if plan.is_empty() && !ctx.is_replaying() {
            return Err(target.missing_path());
        }
        let mut draft = draft.unwrap_or_default();
        limits.check(&plan, &draft)?;
        if last_start[target.key] != start {
            plan.clone().apply(&mut draft, None);
            drafts.insert(target.key, draft);
        }
        plans.push((target.key, plan));
    }
    Ok(plans)
}

fn stored_document(ctx: &mut Ctx<'_, '_>, key: &[u8]) -> Result<Option<JsonDocument>, CmdError> {
    let document = ctx
        .data
        .get_for_write(key)
        .map(|value| <JsonDocument as Collection>::of(value).cloned().ok_or(WrongType));
    document.transpose().map_err(wrong_key_type)
}

impl NodeAssignment<'_> {
    fn plan_and_reply(
        self,
        reply: &mut JsonReply<'_>,
        document: Option<&JsonDocument>,
    ) -> Result<ChangePlan, CmdError> {
        let plan = self.plan(document, &mut reply.limits.work)?;
        if plan.is_empty() {
            reply.out.null();
        } else {
            reply.out.ok();
        }
        Ok(plan)
    }

    /// Plans the assignment. The plan is empty if the NX or XX condition fails, or if the parent of a new member is
    /// missing.
    fn plan(self, document: Option<&JsonDocument>, work: &mut WorkBudget) -> Result<ChangePlan, CmdError> {
        let matches = document
            .map(|document| self.path.locate(document, work))
            .transpose()?
            .unwrap_or_default();
        let mut plan = ChangePlan::default();
        match (self.condition, matches.is_empty()) {
            (NodeCondition::IfMissing, false) | (NodeCondition::IfPresent, true) => {}
            (NodeCondition::Always | NodeCondition::IfPresent, false) => {
                for (address, _) in matches {
                    plan.push(address, self.change());
                }
            }
            (NodeCondition::Always | NodeCondition::IfMissing, true) => match document {
                Some(document) => self.plan_new_member(document, work, &mut plan)?,
                None if self.path.is_root() => plan.push(NodeAddress::new(), self.change()),
                None => return Err(CmdError::msg("ERR new objects must be created at the root")),
            },
        }
        Ok(plan)
    }

    fn plan_new_member(
        self,
        document: &JsonDocument,
        work: &mut WorkBudget,
        plan: &mut ChangePlan,
    ) -> Result<(), CmdError> {
        if !self.path.is_singular() {
            return Err(CmdError::msg("ERR wrong static path"));
        }
        let name = self
            .path
            .last_name()
            .ok_or(CmdError::msg("ERR array index out of range"))?;
        if let Some((address, parent)) = self.path.locate_parents(document, work)?.pop()
            && parent.as_object().is_some()
        {
            let value = if self.is_patch {
                without_null_members(&self.value)
            } else {
                self.value
            };
            plan.push(address, NodeChange::AddMember(JsonString::new(name), value));
        }
        Ok(())
    }

    fn change(&self) -> NodeChange {
        let change = if self.is_patch {
            NodeChange::Merge
        } else {
            NodeChange::Replace
        };
        change(self.value.clone())
    }
}
