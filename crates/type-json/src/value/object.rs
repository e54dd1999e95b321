//! JSON objects. Members are kept in insertion order.

use holdfast_storage::encoding::size_class::round_up;
use indexmap::IndexMap;

use super::{JsonNode, JsonString, JsonValue, REFERENCE_COUNT_BYTES, keep_all_except};

/// Maximum number of members that are searched linearly. A larger object uses a hash table.
const MAX_SCANNED_MEMBERS: usize = 32;

type MemberTable = IndexMap<JsonString, JsonValue, foldhash::fast::RandomState>;

/// A JSON object.
#[derive(Clone, Debug)]
pub struct JsonObject(ObjectStorage);

#[derive(Clone, Debug)]
enum ObjectStorage {
    Scanned(Vec<(JsonString, JsonValue)>),
    Hashed(Box<MemberTable>),
}

impl JsonObject {
    /// Returns the number of members.
    pub fn len(&self) -> usize {
        match &self.0 {
            ObjectStorage::Scanned(members) => members.len(),
            ObjectStorage::Hashed(table) => table.len(),
        }
    }

    /// Returns `true` if the object has no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value of a member.
    pub fn get(&self, name: &str) -> Option<JsonNode<'_>> {
        self.position(name.as_bytes())
            .map(|position| self.at(position).1.node())
    }

    /// Iterates over the names and values.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, JsonNode<'_>)> + Clone {
        self.members().map(|(name, value)| (name.as_str(), value.node()))
    }

    /// Creates an object. A duplicate name keeps the position of its first occurrence and the value of its last.
    pub(crate) fn new(members: impl ExactSizeIterator<Item = (JsonString, JsonValue)>) -> Self {
        if members.len() > MAX_SCANNED_MEMBERS {
            return Self(ObjectStorage::Hashed(Box::new(members.collect())));
        }
        let mut object = Self(ObjectStorage::Scanned(Vec::with_capacity(members.len())));
        members.for_each(|(name, value)| object.insert(name, value));
        object
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = (&JsonString, &JsonValue)> + Clone {
        (0..self.len()).map(|position| self.at(position))
    }

    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        match &self.0 {
            ObjectStorage::Scanned(members) => members.iter().position(|member| member.0.as_bytes() == name),
            ObjectStorage::Hashed(table) => table.get_index_of(name),
        }
    }

    /// Returns a member. Panics if `position` is out of range.
    pub(crate) fn at(&self, position: usize) -> (&JsonString, &JsonValue) {
        match &self.0 {
            ObjectStorage::Scanned(members) => (&members[position].0, &members[position].1),
            ObjectStorage::Hashed(table) => table.get_index(position).expect("the position is in range"),
        }
    }

    pub(crate) fn value_mut(&mut self, position: usize) -> &mut JsonValue {
        match &mut self.0 {
            ObjectStorage::Scanned(members) => &mut members[position].1,
            ObjectStorage::Hashed(table) => &mut table[position],
        }
    }

    /// Replaces the value of a member, or appends a new member.
    pub(crate) fn insert(&mut self, name: JsonString, value: JsonValue) {
        if let Some(position) = self.position(name.as_bytes()) {
            *self.value_mut(position) = value;
            return;
        }
        match &mut self.0 {
            ObjectStorage::Scanned(members) if members.len() < MAX_SCANNED_MEMBERS => {
                members.reserve_exact(1);
                members.push((name, value));
            }
            ObjectStorage::Scanned(members) => {
                self.0 = ObjectStorage::Hashed(Box::new(members.drain(..).chain([(name, value)]).collect()));
            }
            ObjectStorage::Hashed(table) => drop(table.insert(name, value)),
        }
    }

    /// Moves the last member to `position`.
    pub(crate) fn move_last_to(&mut self, position: usize) {
        match &mut self.0 {
            ObjectStorage::Scanned(members) => members[position..].rotate_right(1),
            ObjectStorage::Hashed(table) => table.move_index(table.len() - 1, position),
        }
    }

    /// Removes the members at `positions`, which must be sorted and unique.
    pub(crate) fn remove(&mut self, positions: &[usize]) {
        let mut keep = keep_all_except(positions);
        match &mut self.0 {
            ObjectStorage::Scanned(members) => members.retain(|_| keep()),
            ObjectStorage::Hashed(table) => {
                match *positions {
                    [] => {}
                    [position] => drop(table.shift_remove_index(position)),
                    [..] => table.retain(|_, _| keep()),
                }
                if table.len() < table.capacity() / 4 {
                    table.shrink_to(table.len() * 2);
                }
            }
        }
    }

    /// See [`super::JsonNode::own_bytes`].
    pub(super) fn own_bytes(&self) -> usize {
        const MEMBER_BYTES: usize = size_of::<(JsonString, JsonValue)>();
        /// Hash table overhead per member, in bytes: the stored hash, plus an index and a control byte in a table that
        /// is at most 7/8 full.
        const HASHING_BYTES: usize = 18;
        let storage = match &self.0 {
            ObjectStorage::Scanned(members) => round_up(members.capacity() * MEMBER_BYTES),
            ObjectStorage::Hashed(table) => {
                size_of::<MemberTable>() + table.capacity() * (MEMBER_BYTES + HASHING_BYTES)
            }
        };
        REFERENCE_COUNT_BYTES + size_of::<Self>() + storage
    }
}
