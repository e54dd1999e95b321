//! Undoes changes to a document at their own cost. A duplicate would have to copy each array and object above the change.
//!
//! Must not know: commands, why changes are undone.

use super::{JsonDocument, NodeAddress, NodeChange};
use crate::value::{JsonNode, JsonObject, JsonString, JsonValue};

const SAME_TYPE: &str = "later changes have been undone";

/// The steps that undo some changes, in the order of those changes.
#[derive(Debug, Default)]
pub(crate) struct Undo(Vec<(NodeAddress, UndoStep)>);

#[derive(Debug)]
enum UndoStep {
    Change(NodeChange),
    /// Puts a member back at its position.
    InsertMember(usize, JsonString, JsonValue),
    /// Shortens a string to this many bytes.
    TruncateText(usize),
}

impl Undo {
    /// Adds the steps that undo `change`, which is about to be applied to `target`.
    pub(super) fn prepare(&mut self, address: &NodeAddress, target: &JsonValue, change: &NodeChange) {
        let mut add = |change| self.0.push((address.clone(), UndoStep::Change(change)));
        match (change, target) {
            (NodeChange::Merge(patch), _) => self.prepare_merge(address, target, patch),
            (NodeChange::AddMember(..), JsonValue::Object(object)) => {
                add(NodeChange::RemoveChildren(vec![object.len()]));
            }
            (NodeChange::AppendText(_), JsonValue::String(text)) => {
                let step = UndoStep::TruncateText(text.as_bytes().len());
                self.0.push((address.clone(), step));
            }
            (NodeChange::Insert(index, _), JsonValue::Array(array)) if *index == array.len() => {
                add(NodeChange::Trim(0..*index));
            }
            (NodeChange::Insert(index, values), _) => {
                add(NodeChange::RemoveChildren(
                    (*index..index + values.len()).collect(),
                ));
            }
            (NodeChange::Trim(kept), JsonValue::Array(array)) => {
                add(NodeChange::Insert(
                    kept.end,
                    array.values(kept.end..array.len()).collect(),
                ));
                add(NodeChange::Insert(0, array.values(0..kept.start).collect()));
            }
            (NodeChange::RemoveChildren(positions), JsonValue::Array(array)) if positions.len() == 1 => {
                let position = positions[0];
                add(NodeChange::Insert(
                    position,
                    array.values(position..position + 1).collect(),
                ));
            }
            (NodeChange::RemoveChildren(positions), JsonValue::Object(object)) if positions.len() == 1 => {
                self.prepare_removal(address, object, positions[0]);
            }
            // A replaced value is not copied. The removal of several children visits all others anyway.
            (
                NodeChange::Replace(_)
                | NodeChange::RemoveChildren(_)
                | NodeChange::AddMember(..)
                | NodeChange::AppendText(_)
                | NodeChange::Trim(_),
                _,
            ) => add(NodeChange::Replace(target.clone())),
        }
    }

    /// A merge changes the existing members, then appends the new ones, and then removes those that are null in `patch`.
    fn prepare_merge(&mut self, address: &NodeAddress, target: &JsonValue, patch: &JsonValue) {
        let whole = NodeChange::Replace(JsonValue::Null);
        let (JsonValue::Object(object), JsonValue::Object(patch)) = (target, patch) else {
            return self.prepare(address, target, &whole);
        };
        let members = || {
            let position = |name: &JsonString| object.position(name.as_bytes());
            patch.members().map(move |(name, value)| (position(name), value))
        };
        let is_null = |value: &JsonValue| matches!(value, JsonValue::Null);
        let mut removed = members().filter_map(|(position, value)| position.filter(|_| is_null(value)));
        let (removed, None) = (removed.next(), removed.next()) else {
            return self.prepare(address, target, &whole);
        };
        let mut len = object.len();
        for (position, value) in members().filter(|(_, value)| !is_null(value)) {
            if let Some(position) = position {
                let mut child = address.clone();
                child.push(position as u32);
                self.prepare_merge(&child, object.at(position).1, value);
            } else {
                let step = UndoStep::Change(NodeChange::RemoveChildren(vec![len]));
                self.0.push((address.clone(), step));
                len += 1;
            }
        }
        if let Some(position) = removed {
            self.prepare_removal(address, object, position);
        }
    }

    fn prepare_removal(&mut self, address: &NodeAddress, object: &JsonObject, position: usize) {
        let (name, value) = object.at(position);
        let step = UndoStep::InsertMember(position, name.clone(), value.clone());
        self.0.push((address.clone(), step));
    }

    /// Undoes the changes. `document` must be as they have left it.
    pub(super) fn apply(self, document: &mut JsonDocument) {
        let JsonDocument { root, weight, bytes } = document;
        for (address, step) in self.0.into_iter().rev() {
            root.update(&address, bytes, |target, bytes| {
                let mut apply = |change: NodeChange, target: &mut JsonValue| {
                    *weight += change.added_weight();
                    *weight -= change.apply(target, bytes);
                };
                match step {
                    UndoStep::Change(change) => apply(change, target),
                    UndoStep::InsertMember(position, name, value) => {
                        apply(NodeChange::AddMember(name, value), target);
                        target.object_mut().expect(SAME_TYPE).move_last_to(position);
                    }
                    UndoStep::TruncateText(len) => target.measured(bytes, |target, _| {
                        let text = target.string_mut().expect(SAME_TYPE);
                        *weight -= JsonNode::text_weight(&text.as_bytes()[len..]);
                        text.truncate(len);
                    }),
                }
            });
        }
    }
}
