//! A borrowed view of one node in a document, with functions that compute the size and depth of its subtree.

use std::cmp::Ordering;

use super::{JsonArray, JsonNumber, JsonObject, JsonString};

/// The fixed part of each node's weight (its maximum size as JSON text), in bytes. It is enough for the longest number
/// plus a comma. String content and children are counted separately.
pub(crate) const NODE_WEIGHT: usize = 25;

/// A node of a JSON document. `Display` formats it as compact JSON text.
#[derive(Clone, Copy, Debug)]
pub enum JsonNode<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer or a float.
    Number(JsonNumber),
    /// A string.
    String(&'a str),
    /// An array.
    Array(&'a JsonArray),
    /// An object.
    Object(&'a JsonObject),
}

impl<'a> JsonNode<'a> {
    /// Returns the name that JSON.TYPE reports.
    pub fn type_name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Number(JsonNumber::Integer(_) | JsonNumber::Unsigned(_)) => "integer",
            Self::Number(JsonNumber::Float(_)) => "number",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    /// Returns the number, if the node is one.
    pub fn as_number(self) -> Option<JsonNumber> {
        if let Self::Number(number) = self {
            Some(number)
        } else {
            None
        }
    }

    /// Returns the string, if the node is one.
    pub fn as_str(self) -> Option<&'a str> {
        if let Self::String(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// Returns the array, if the node is one.
    pub fn as_array(self) -> Option<&'a JsonArray> {
        if let Self::Array(array) = self {
            Some(array)
        } else {
            None
        }
    }

    /// Returns the object, if the node is one.
    pub fn as_object(self) -> Option<&'a JsonObject> {
        if let Self::Object(object) = self {
            Some(object)
        } else {
            None
        }
    }

    /// Returns `true` for an array or an object.
    pub(crate) fn is_container(self) -> bool {
        matches!(self, Self::Array(_) | Self::Object(_))
    }

    /// Returns the number of elements or members. A scalar has none.
    pub(crate) fn child_count(self) -> usize {
        match self {
            Self::Null | Self::Bool(_) | Self::Number(_) | Self::String(_) => 0,
            Self::Array(array) => array.len(),
            Self::Object(object) => object.len(),
        }
    }

    /// Returns an element or a member's value. Panics if `position` is not below [`JsonNode::child_count`].
    pub(crate) fn child(self, position: usize) -> Self {
        match self {
            Self::Null | Self::Bool(_) | Self::Number(_) | Self::String(_) => {
                panic!("a scalar has no children")
            }
            Self::Array(array) => array.at(position),
            Self::Object(object) => object.at(position).1.node(),
        }
    }

    /// Returns the maximum nesting depth of arrays and objects in the subtree. A scalar has depth 0.
    pub(crate) fn depth(self) -> usize {
        let children = (0..self.child_count()).map(|position| self.child(position).depth());
        children.max().unwrap_or(0) + usize::from(matches!(self, Self::Array(_) | Self::Object(_)))
    }

    /// Returns the subtree's weight: an upper bound on the length of its compact JSON text, in bytes. The size limits
    /// are based on the weight. It does not depend on the representation in memory.
    pub(crate) fn weight(self) -> usize {
        NODE_WEIGHT
            + match self {
                Self::Null | Self::Bool(_) | Self::Number(_) => 0,
                Self::String(text) => Self::text_weight(text.as_bytes()),
                Self::Array(array) => array.elements_weight(),
                Self::Object(object) => object
                    .members()
                    .map(|(name, value)| Self::name_weight(name) + value.node().weight())
                    .sum(),
            }
    }

    /// Returns the weight of a member's name, including the quotes and the colon.
    pub(crate) fn name_weight(name: &JsonString) -> usize {
        Self::text_weight(name.as_bytes()) + 3
    }

    /// Returns an upper bound on the length of `text` after JSON escaping.
    pub(crate) fn text_weight(text: &[u8]) -> usize {
        let escaped = text
            .iter()
            .filter(|&&byte| byte < b' ' || byte == b'"' || byte == b'\\');
        text.len() + 5 * escaped.count()
    }

    /// Returns the total size of the subtree's heap allocations, in bytes.
    pub(crate) fn heap_bytes(self) -> usize {
        self.own_bytes()
            + match self {
                Self::Null | Self::Bool(_) | Self::Number(_) | Self::String(_) => 0,
                Self::Array(array) => array.elements_bytes(),
                Self::Object(object) => object
                    .members()
                    .map(|(name, value)| name.heap_bytes() + value.node().heap_bytes())
                    .sum(),
            }
    }

    /// Returns [`Self::heap_bytes`] without the children and their names, in constant time.
    pub(crate) fn own_bytes(self) -> usize {
        match self {
            Self::Null | Self::Bool(_) | Self::Number(_) => 0,
            Self::String(text) => JsonString::heap_bytes_of(text),
            Self::Array(array) => array.own_bytes(),
            Self::Object(object) => object.own_bytes(),
        }
    }

    /// Compares two subtrees like `==`, except that `1` equals `1.0`.
    pub(crate) fn has_same_value(self, other: JsonNode<'_>) -> bool {
        self.equals(other, |left, right| left.compare(right) == Some(Ordering::Equal))
    }

    fn equals(self, other: JsonNode<'_>, same_number: fn(JsonNumber, JsonNumber) -> bool) -> bool {
        match self {
            Self::Null => matches!(other, JsonNode::Null),
            Self::Bool(left) => matches!(other, JsonNode::Bool(right) if left == right),
            Self::Number(left) => other.as_number().is_some_and(|right| same_number(left, right)),
            Self::String(left) => other.as_str() == Some(left),
            Self::Array(left) => other.as_array().is_some_and(|right| {
                left.len() == right.len()
                    && left
                        .iter()
                        .zip(right.iter())
                        .all(|(a, b)| a.equals(b, same_number))
            }),
            Self::Object(left) => other.as_object().is_some_and(|right| {
                left.len() == right.len()
                    && left
                        .iter()
                        .all(|(name, a)| right.get(name).is_some_and(|b| a.equals(b, same_number)))
            }),
        }
    }
}

/// Compares two subtrees. The order of object members does not matter.
impl PartialEq for JsonNode<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.equals(*other, |left, right| left == right)
    }
}
