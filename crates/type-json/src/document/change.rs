//! Changes a document in two phases. A command first collects and checks its changes in a [`ChangePlan`]. Applying the
//! plan cannot fail, so a failed command changes nothing.

use std::ops::Range;
use std::rc::Rc;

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
    Insert(usize, Rc<[JsonValue]>),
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
    /// nodes shared the value, a document could grow to gigabytes of text without counting toward `maxmemory`.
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
    /// change in weight.
    fn apply(self, target: &mut JsonValue) -> usize {
        match self {
            Self::Replace(value) => return std::mem::replace(target, value).node().weight(),
            Self::Merge(patch) => return merge(target, &patch),
            Self::Trim(kept) => return trim(target, kept),
            Self::RemoveChildren(positions) => return remove_children(target, &positions),
            Self::AddMember(name, value) => target.object_mut().expect(OTHER_TYPE).insert(name, value),
            Self::AppendText(suffix) => target.string_mut().expect(OTHER_TYPE).append(suffix.as_str()),
            Self::Insert(index, values) => target
                .array_mut()
                .expect(OTHER_TYPE)
                .splice(index..index, &values),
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

    pub(crate) fn apply(mut self, document: &mut JsonDocument) {
        // Apply the changes in reverse document order, so that descendants come before their ancestors. This keeps the
        // remaining addresses valid, because a change can only move the descendants of the changed node.
        self.0.sort_unstable_by(|a, b| b.0.cmp(&a.0));
        self.0.dedup_by(|a, b| a.0 == b.0);
        for (number, (address, change)) in self.0.into_iter().enumerate() {
            let change = if number == 0 { change } else { change.unshared() };
            document.weight += change.added_weight();
            document.weight -= document.root.update(&address, |target| change.apply(target));
        }
    }
}

/// Returns the result of a JSON Merge Patch for a node that does not exist yet.
pub(crate) fn without_null_members(patch: &JsonValue) -> JsonValue {
    let mut result = JsonValue::Null;
    merge(&mut result, patch);
    result
}

/// Removes the array elements outside `kept`, and returns their total weight.
fn trim(target: &mut JsonValue, kept: Range<usize>) -> usize {
    let array = target.array_mut().expect(OTHER_TYPE);
    let removed = (0..kept.start).chain(kept.end..array.len());
    let weight = removed.map(|index| array.at(index).weight()).sum();
    array.splice(kept.end..array.len(), &[]);
    array.splice(0..kept.start, &[]);
    weight
}

/// Removes the elements or members at `positions`, and returns their total weight.
fn remove_children(target: &mut JsonValue, positions: &[usize]) -> usize {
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
    object.remove(positions);
    names + values
}

/// Applies a JSON Merge Patch to `target`. Returns the weight that was removed from `target`, plus the weight of the
/// parts of `patch` that were not added.
fn merge(target: &mut JsonValue, patch: &JsonValue) -> usize {
    let JsonValue::Object(patch) = patch else {
        return std::mem::replace(target, patch.clone()).node().weight();
    };
    let mut excess = if let JsonValue::Object(_) = target {
        JsonNode::Null.weight()
    } else {
        std::mem::replace(target, JsonObject::new(std::iter::empty()).into())
            .node()
            .weight()
    };
    let object = target.object_mut().expect("the target is an object by now");
    let mut removed = Vec::new();
    for (name, value) in patch.members() {
        let position = object.position(name.as_bytes());
        if let JsonValue::Null = value {
            excess += JsonNode::name_weight(name) + JsonNode::Null.weight();
            removed.extend(position);
        } else if let Some(position) = position {
            excess += JsonNode::name_weight(name) + merge(object.value_mut(position), value);
        } else {
            let mut added = JsonValue::Null;
            excess += merge(&mut added, value) - JsonNode::Null.weight();
            object.insert(name.clone(), added);
        }
    }
    removed.sort_unstable();
    excess + remove_children(target, &removed)
}
