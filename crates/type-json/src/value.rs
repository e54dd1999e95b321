//! The tree of a JSON document in memory.
//!
//! ```text
//! JsonValue, 16 bytes:  | tag | length | up to 14 bytes of text |   short string
//!                       | tag |        | number                 |   number
//!                       | tag |        | shared pointer         |   long string, array, object
//! ```
//!
//! Cloning a value copies 16 bytes. A later change copies only the shared arrays and objects on the path from the root
//! to the changed node.
//!
//! Must not know: paths, commands, RDB.

mod array;
mod node;
mod number;
mod object;
mod string;

use std::sync::Arc;

pub use array::JsonArray;
pub use node::JsonNode;
pub(crate) use node::NODE_WEIGHT;
pub use number::JsonNumber;
pub use object::JsonObject;
pub(crate) use string::JsonString;

/// Maximum nesting depth of arrays and objects. The recursive functions on values rely on it to avoid a stack overflow.
pub(crate) const MAX_DEPTH: usize = 128;

/// Size of the reference counts in a shared allocation.
const REFERENCE_COUNT_BYTES: usize = 2 * size_of::<usize>();

const _: () = assert!(size_of::<JsonValue>() == 16);

/// An owned JSON value. To inspect it, call [`JsonValue::node`].
#[derive(Clone, Debug, Default)]
pub(crate) enum JsonValue {
    #[default]
    Null,
    Bool(bool),
    // The variants of `JsonNumber` are repeated here, because a nested enum's own tag would not fit in 16 bytes.
    Integer(i64),
    Unsigned(u64),
    Float(f64),
    String(JsonString),
    Array(Arc<JsonArray>),
    Object(Arc<JsonObject>),
}

impl JsonValue {
    pub(crate) fn node(&self) -> JsonNode<'_> {
        match self {
            Self::Null => JsonNode::Null,
            Self::Bool(value) => JsonNode::Bool(*value),
            Self::Integer(value) => JsonNode::Number(JsonNumber::Integer(*value)),
            Self::Unsigned(value) => JsonNode::Number(JsonNumber::Unsigned(*value)),
            Self::Float(value) => JsonNode::Number(JsonNumber::Float(*value)),
            Self::String(text) => JsonNode::String(text.as_str()),
            Self::Array(array) => JsonNode::Array(array),
            Self::Object(object) => JsonNode::Object(object),
        }
    }

    /// Returns a copy of `node` that shares no memory with it.
    pub(crate) fn copy_of(node: JsonNode<'_>) -> Self {
        match node {
            JsonNode::Null => Self::Null,
            JsonNode::Bool(value) => Self::Bool(value),
            JsonNode::Number(number) => number.into(),
            JsonNode::String(text) => Self::String(JsonString::new(text)),
            JsonNode::Array(array) => JsonArray::new(array.iter().map(Self::copy_of).collect()).into(),
            JsonNode::Object(object) => {
                let members = object
                    .iter()
                    .map(|(name, value)| (JsonString::new(name), Self::copy_of(value)));
                JsonObject::new(members).into()
            }
        }
    }

    pub(crate) fn string_mut(&mut self) -> Option<&mut JsonString> {
        if let Self::String(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// Returns the array for modification, and copies it first if it is shared.
    pub(crate) fn array_mut(&mut self) -> Option<&mut JsonArray> {
        if let Self::Array(array) = self {
            Some(Arc::make_mut(array))
        } else {
            None
        }
    }

    /// Returns the object for modification, and copies it first if it is shared.
    pub(crate) fn object_mut(&mut self) -> Option<&mut JsonObject> {
        if let Self::Object(object) = self {
            Some(Arc::make_mut(object))
        } else {
            None
        }
    }

    /// Calls `change` on a descendant. `positions` gives the child index to follow at each level.
    ///
    /// # Panics
    /// Panics if there is no such descendant.
    pub(crate) fn update<R>(&mut self, positions: &[u32], change: impl FnOnce(&mut Self) -> R) -> R {
        let Some((&first, rest)) = positions.split_first() else {
            return change(self);
        };
        if let Some(array) = self.array_mut() {
            return array.update(first as usize, |element| element.update(rest, change));
        }
        let object = self
            .object_mut()
            .expect("a node with children is an array or an object");
        object.value_mut(first as usize).update(rest, change)
    }

    /// Returns the total size of the value's heap allocations, in bytes. See [`JsonNode::heap_bytes`].
    pub(crate) fn heap_bytes(&self, max_leaves: Option<usize>) -> usize {
        if let Self::String(text) = self {
            text.heap_bytes()
        } else {
            self.node().heap_bytes(max_leaves)
        }
    }
}

impl From<JsonNumber> for JsonValue {
    fn from(number: JsonNumber) -> Self {
        match number {
            JsonNumber::Integer(value) => Self::Integer(value),
            JsonNumber::Unsigned(value) => Self::Unsigned(value),
            JsonNumber::Float(value) => Self::Float(value),
        }
    }
}

impl From<JsonArray> for JsonValue {
    fn from(array: JsonArray) -> Self {
        Self::Array(Arc::new(array))
    }
}

impl From<JsonObject> for JsonValue {
    fn from(object: JsonObject) -> Self {
        Self::Object(Arc::new(object))
    }
}

/// Returns a predicate for `retain` that rejects the items at `positions`, which must be sorted and unique.
fn keep_all_except(positions: &[usize]) -> impl FnMut() -> bool {
    let (mut removed, mut position) = (positions.iter().peekable(), 0);
    move || {
        position += 1;
        removed.next_if_eq(&&(position - 1)).is_none()
    }
}

/// Estimates the total size of `len` children by measuring an evenly spaced sample, or all of them if `max_leaves` is
/// `None`. The budget `max_leaves` is split equally among the sampled children. `child_bytes` receives a child's index
/// and its share of the budget.
fn children_bytes(
    len: usize,
    max_leaves: Option<usize>,
    child_bytes: impl Fn(usize, Option<usize>) -> usize,
) -> usize {
    let samples = max_leaves.map_or(len, |max| max.min(len));
    let sizes =
        (0..samples).map(|sample| child_bytes(sample * len / samples, max_leaves.map(|max| max / samples)));
    (sizes.sum::<usize>() as u128 * len as u128 / samples.max(1) as u128) as usize
}
