//! Changes a document in two phases. A command first collects and checks its changes in a [`ChangePlan`]. Applying the
//! plan cannot fail, so a failed command changes nothing.

use std::ops::Range;
use std::sync::Arc;

use holdfast_storage::data::Edit;

use super::undo::Undo;
use super::{JsonDocument, NodeAddress};
use crate::value::{JsonNode, JsonObject, JsonString, JsonValue};

const OTHER_TYPE: &str = "the change was planned for a node of this type";

/// A change to one node.
#[derive(Clone, Debug)]
pub(crate) enum NodeChange {
    Replace(JsonValue),
    /// Applies a JSON Merge Patch (RFC 7396).
    Merge(JsonValue),
    /// Adds a member that the object does not have yet.
    AddMember(JsonString, JsonValue),
    AppendText(JsonString),
    /// Inserts elements before an index.
    Insert(usize, Arc<[JsonValue]>),
    /// Removes all elements outside the range.
    Trim(Range<usize>),
    /// Removes the elements or members at the positions, which are sorted and unique.
    RemoveChildren(Vec<usize>),
}

/// The changes of one command to one document. All addresses refer to the unchanged document.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangePlan(Vec<(NodeAddress, NodeChange)>);

impl NodeChange {
    /// Returns an upper bound on the weight (bytes of JSON text) that the change adds.
    pub(crate) fn added_weight(&self) -> usize {
        match self {
            Self::Replace(value) | Self::Merge(value) => value.node().weight(),
            Self::AddMember(name, value) => JsonNode::name_weight(name) + value.node().weight(),
            Self::AppendText(text) => JsonNode::text_weight(text.as_bytes()),
            Self::Insert(_, values) => values.iter().map(|value| value.node().weight()).sum(),
            Self::Trim(_) | Self::RemoveChildren(_) => 0,
        }
    }

    /// Returns the depth of the new content, measured from the changed node.
    pub(crate) fn added_depth(&self) -> usize {
        match self {
            Self::Replace(value) | Self::Merge(value) => value.node().depth(),
            Self::AddMember(_, value) => 1 + value.node().depth(),
            Self::Insert(_, values) => 1 + values.iter().map(|value| value.node().depth()).max().unwrap_or(0),
            Self::AppendText(_) | Self::Trim(_) | Self::RemoveChildren(_) => 0,
        }
    }

    /// Returns the change with deep copies of its values, for a command that stores one value in several nodes. If the
    /// nodes shared the value, the document would take far more memory after a restart.
    fn unshared(self) -> Self {
        let copy = |value: &JsonValue| JsonValue::copy_of(value.node());
        match self {
            Self::Replace(value) => Self::Replace(copy(&value)),
            Self::Merge(patch) => Self::Merge(copy(&patch)),
            Self::Insert(index, values) => Self::Insert(index, values.iter().map(copy).collect()),
            Self::AddMember(..) | Self::AppendText(_) | Self::Trim(_) | Self::RemoveChildren(_) => self,
        }
    }

    /// Applies the change to `target`. Returns the amount to subtract from [`NodeChange::added_weight`] to get the net
    /// change in weight. Updates `bytes`, the size of the document.
    pub(super) fn apply(self, target: &mut JsonValue, bytes: &mut usize) -> usize {
        match self {
            Self::Replace(value) => return replace(target, value, bytes),
            Self::Merge(patch) => return merge(target, &patch, bytes),
            Self::Trim(kept) => return target.measured(bytes, |target, bytes| trim(target, kept, bytes)),
            Self::RemoveChildren(positions) => {
                return target.measured(bytes, |target, bytes| remove_children(target, &positions, bytes));
            }
            Self::AddMember(name, value) => target.measured(bytes, |target, bytes| {
                *bytes += name.heap_bytes() + value.node().heap_bytes();
                target.object_mut().expect(OTHER_TYPE).insert(name, value);
            }),
            Self::AppendText(suffix) => target.measured(bytes, |target, _| {
                target.string_mut().expect(OTHER_TYPE).append(suffix.as_str())
            }),
            Self::Insert(index, values) => target.measured(bytes, |target, bytes| {
                *bytes += values
                    .iter()
                    .map(|value| value.node().heap_bytes())
                    .sum::<usize>();
                target
                    .array_mut()
                    .expect(OTHER_TYPE)
                    .splice(index..index, &values);
            }),
        }
        0
    }
}

impl ChangePlan {
    /// Plans the removal of nodes. The addresses must be unique and in document order, and must not include the root.
    pub(crate) fn removing(mut addresses: Vec<NodeAddress>) -> Self {
        fn parent(address: &NodeAddress) -> &[u32] {
            &address[..address.len() - 1]
        }
        addresses.sort_by(|a, b| parent(a).cmp(parent(b)));
        let families = addresses.chunk_by(|a, b| parent(a) == parent(b));
        let changes = families.map(|siblings| {
            let positions = siblings.iter().map(|address| address[address.len() - 1] as usize);
            (
                parent(&siblings[0]).into(),
                NodeChange::RemoveChildren(positions.collect()),
            )
        });
        Self(changes.collect())
    }

    /// Adds a change to the plan. If an address is pushed more than once, only one of its changes is applied.
    pub(crate) fn push(&mut self, address: NodeAddress, change: NodeChange) {
        self.0.push((address, change));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn changes(&self) -> &[(NodeAddress, NodeChange)] {
        &self.0
    }

    /// Changes a stored document.
    pub(crate) fn apply_to_key(self, document: &mut Edit<'_, JsonDocument>) {
        document.change_with_undo(|document, needs_undo| {
            let mut undo = Undo::default();
            self.apply(document, needs_undo.then_some(&mut undo));
            move |document: &mut JsonDocument| undo.apply(document)
        });
    }

    /// Changes a document, and adds to `undo` what that destroys.
    pub(crate) fn apply(mut self, document: &mut JsonDocument, mut undo: Option<&mut Undo>) {
        // Apply the changes in reverse document order, so that descendants come before their ancestors. This keeps the
        // remaining addresses valid, because a change can only move the descendants of the changed node.
        self.0.sort_unstable_by(|a, b| b.0.cmp(&a.0));
        self.0.dedup_by(|a, b| a.0 == b.0);
        for (number, (address, change)) in self.0.into_iter().enumerate() {
            let change = if number == 0 { change } else { change.unshared() };
            document.weight += change.added_weight();
            document.weight -= document
                .root
                .update(&address, &mut document.bytes, |target, bytes| {
                    if let Some(undo) = &mut undo {
                        undo.prepare(&address, target, &change);
                    }
                    change.apply(target, bytes)
                });
        }
    }
}

/// Returns the result of a JSON Merge Patch for a node that does not exist yet.
pub(crate) fn without_null_members(patch: &JsonValue) -> JsonValue {
    let mut result = JsonValue::Null;
    merge(&mut result, patch, &mut 0);
    result
}

/// Replaces `target`, and returns its old weight.
fn replace(target: &mut JsonValue, value: JsonValue, bytes: &mut usize) -> usize {
    *bytes = *bytes + value.node().heap_bytes() - target.node().heap_bytes();
    std::mem::replace(target, value).node().weight()
}

/// Removes the array elements outside `kept`, and returns their total weight.
fn trim(target: &mut JsonValue, kept: Range<usize>, bytes: &mut usize) -> usize {
    let array = target.array_mut().expect(OTHER_TYPE);
    let removed = (0..kept.start).chain(kept.end..array.len());
    *bytes -= removed
        .clone()
        .map(|index| array.at(index).heap_bytes())
        .sum::<usize>();
    let weight = removed.map(|index| array.at(index).weight()).sum();
    array.splice(kept.end..array.len(), &[]);
    array.splice(0..kept.start, &[]);
    weight
}

/// Removes the elements or members at `positions`, and returns their total weight.
fn remove_children(target: &mut JsonValue, positions: &[usize], bytes: &mut usize) -> usize {
    *bytes -= positions
        .iter()
        .map(|&position| target.node().child(position).heap_bytes())
        .sum::<usize>();
    let values: usize = positions
        .iter()
        .map(|&position| target.node().child(position).weight())
        .sum();
    if let Some(array) = target.array_mut() {
        array.remove(positions);
        return values;
    }
    let object = target.object_mut().expect(OTHER_TYPE);
    let names: usize = positions
        .iter()
        .map(|&position| JsonNode::name_weight(object.at(position).0))
        .sum();
    *bytes -= positions
        .iter()
        .map(|&position| object.at(position).0.heap_bytes())
        .sum::<usize>();
    object.remove(positions);
    names + values
}

/// Applies a JSON Merge Patch to `target`. Returns the weight that was removed from `target`, plus the weight of the
/// parts of `patch` that were not added.
fn merge(target: &mut JsonValue, patch: &JsonValue, bytes: &mut usize) -> usize {
    let JsonValue::Object(patch) = patch else {
        return replace(target, patch.clone(), bytes);
    };
    let excess = match target {
        JsonValue::Object(_) => JsonNode::Null.weight(),
        _ => replace(target, JsonObject::new(std::iter::empty()).into(), bytes),
    };
    excess + target.measured(bytes, |target, bytes| merge_members(target, patch, bytes))
}

/// Like [`merge`], for two objects.
fn merge_members(target: &mut JsonValue, patch: &JsonObject, bytes: &mut usize) -> usize {
    let mut excess = 0;
    let object = target.object_mut().expect("the target is an object by now");
    let mut removed = Vec::new();
    for (name, value) in patch.members() {
        let position = object.position(name.as_bytes());
        if let JsonValue::Null = value {
            excess += JsonNode::name_weight(name) + JsonNode::Null.weight();
            removed.extend(position);
        } else if let Some(position) = position {
            excess += JsonNode::name_weight(name) + merge(object.value_mut(position), value, bytes);
        } else {
            let mut added = JsonValue::Null;
            excess += merge(&mut added, value, bytes) - JsonNode::Null.weight();
            *bytes += name.heap_bytes();
            object.insert(name.clone(), added);
        }
    }
    removed.sort_unstable();
    excess + remove_children(target, &removed, bytes)
}
