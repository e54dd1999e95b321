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

    /// Calls `change` on a descendant. `positions` gives the child index to follow at each level. `bytes` is the size of
    /// the document, which this function updates for the ancestors and `change` for the descendant.
    ///
    /// # Panics
    /// Panics if there is no such descendant.
    pub(crate) fn update<R>(
        &mut self,
        positions: &[u32],
        bytes: &mut usize,
        change: impl FnOnce(&mut Self, &mut usize) -> R,
    ) -> R {
        let Some((&first, rest)) = positions.split_first() else {
            return change(self, bytes);
        };
        self.measured(bytes, |parent, bytes| {
            parent.update_child(first, |child| child.update(rest, bytes, change))
        })
    }

    /// Calls `change` on the child at `position`, which must exist.
    pub(crate) fn update_child<R>(&mut self, position: u32, change: impl FnOnce(&mut Self) -> R) -> R {
        if let Some(array) = self.array_mut() {
            return array.update(position as usize, change);
        }
        let object = self
            .object_mut()
            .expect("a node with children is an array or an object");
        change(object.value_mut(position as usize))
    }

    /// Calls `change`, which must not replace this value, and adds the change of [`JsonNode::own_bytes`] to `bytes`.
    pub(crate) fn measured<R>(
        &mut self,
        bytes: &mut usize,
        change: impl FnOnce(&mut Self, &mut usize) -> R,
    ) -> R {
        *bytes -= self.node().own_bytes();
        let result = change(self, bytes);
        *bytes += self.node().own_bytes();
        result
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
