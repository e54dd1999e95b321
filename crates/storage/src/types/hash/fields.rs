//! Hash fields and values. A small hash is stored in a listpack, and a larger hash in a packed table. This module
//! handles limits and encodings, but not field expiry.
//!
//! Encodings follow Redis (see `hash-max-listpack-entries`, `hash-max-listpack-value` and OBJECT ENCODING). A table
//! never converts back to a listpack, and removing fields never changes the encoding. A listpack keeps fields in
//! insertion order, and an updated field keeps its position.

use rand::{Rng, RngExt};

use crate::encoding::listpack::{self, Item, Listpack, Position};
use crate::encoding::packed_table::{self, HashTable};
use crate::encoding::prefetch::PrefetchStage;
use crate::encoding::relocate::{Defragment, Relocator};
use crate::encoding::sample::select;
use crate::encoding::size_class::round_up;
use crate::encoding::tagged::{OneOf2, Tagged2};
use crate::types::expiring::Elements;

/// Maximum listpack overhead per field/value pair, in bytes.
const LISTPACK_PAIR_OVERHEAD_BYTES: usize = 28;

use super::{HashLimits, Pair};

/// A map from fields to values. The struct itself is one 8-byte tagged pointer.
#[derive(Clone)]
#[repr(transparent)]
pub struct HashFields(Tagged2<Listpack, Box<HashTable>>);

impl Default for HashFields {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for HashFields {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fields")
            .field("encoding", &self.encoding())
            .field("len", &self.len())
            .finish()
    }
}

impl HashFields {
    /// Creates an empty hash.
    pub fn new() -> Self {
        HashFields::of_listpack(Listpack::new())
    }

    /// Creates a hash from a listpack of alternating fields and values. Uses a table instead if the listpack exceeds
    /// the entry limit. Returns `None` if a field is duplicated or has no value.
    pub fn from_listpack(pack: Listpack, limits: &HashLimits) -> Option<Self> {
        if !pack.len().is_multiple_of(2) {
            return None;
        }
        let mut table = HashTable::new();
        for (field, value) in Pairs(pack.iter()) {
            if !field.with_bytes(|field| value.with_bytes(|value| table.insert(field, value))) {
                return None;
            }
        }
        let packed = table.len() <= limits.max_listpack_entries;
        Some(if packed {
            HashFields::of_listpack(pack)
        } else {
            HashFields::from_table(table)
        })
    }

    /// Prepares for setting up to `additions` fields. Converts to a table immediately if `additions` exceeds the
    /// listpack limit. As in Redis 7.2, this happens even if some fields turn out to be duplicates.
    pub fn expect(&mut self, additions: usize, limits: &HashLimits) {
        if additions > limits.max_listpack_entries {
            self.convert_to_table();
        }
    }

    /// Returns the value of a field.
    pub fn get(&self, field: &[u8]) -> Option<Item<'_>> {
        match self.0.as_ref() {
            OneOf2::A(pack) => value_position(pack, field).map(|position| pack.at(position)),
            OneOf2::B(table) => table.get(field).map(Item::Bytes),
        }
    }

    /// Returns the length in bytes of the value of a field.
    pub fn value_len(&self, field: &[u8]) -> Option<usize> {
        self.get(field).map(|value| value.byte_len())
    }

    /// Sets the value of a field. Returns `true` if the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        match self.0.as_mut() {
            OneOf2::A(pack)
                if field.len().max(value.len()) <= limits.max_listpack_value
                    && pack.has_room(field.len() + value.len() + LISTPACK_PAIR_OVERHEAD_BYTES) =>
            {
                if let Some(position) = value_position(pack, field) {
                    pack.replace(position, value);
                    return false;
                }
                pack.push_back_pair(field, value);
                if pack.len() / 2 > limits.max_listpack_entries {
                    self.convert_to_table();
                }
                true
            }
            OneOf2::A(_) => self.convert_to_table().insert(field, value),
            OneOf2::B(table) => table.insert(field, value),
        }
    }

    /// Iterates over the fields and values, in insertion order for a listpack and in arbitrary order for a table.
    pub fn iter(&self) -> HashFieldsIter<'_> {
        HashFieldsIter(match self.0.as_ref() {
            OneOf2::A(pack) => HashIterSource::Listpack(Pairs(pack.iter())),
            OneOf2::B(table) => HashIterSource::Table(table.iter()),
        })
    }

    /// Returns a uniformly random field with its value.
    pub fn random<R: Rng + ?Sized>(&self, rng: &mut R) -> Option<Pair<'_>> {
        match self.0.as_ref() {
            OneOf2::A(pack) if pack.is_empty() => None,
            OneOf2::A(pack) => {
                let field = pack.seek(2 * rng.random_range(0..self.len()) as i64)?;
                Some((pack.at(field), pack.at(pack.next(field)?)))
            }
            OneOf2::B(table) => table.random(rng).map(as_pair),
        }
    }

    /// Returns a uniform sample of `count` distinct fields with their values, or all fields if there are fewer. The
    /// result is not shuffled and may be in storage order.
    pub fn sample<R: Rng + ?Sized>(&self, count: usize, rng: &mut R) -> Vec<Pair<'_>> {
        match self.0.as_ref() {
            OneOf2::A(pack) => select(Pairs(pack.iter()), self.len(), count, rng),
            OneOf2::B(table) => table.sample(count, rng).into_iter().map(as_pair).collect(),
        }
    }

    /// Visits some fields and values and returns the next cursor, or 0 at the end. Start with cursor 0; any number is
    /// valid.
    ///
    /// A table is scanned in whole buckets until at least `count` fields have been visited. A listpack is scanned in a
    /// single call. A field that is present for the whole scan is visited at least once, and possibly twice.
    pub fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(Item<'_>, Item<'_>)) -> u64 {
        match self.0.as_ref() {
            OneOf2::A(pack) => {
                Pairs(pack.iter()).for_each(|(field, value)| visit(field, value));
                0
            }
            OneOf2::B(table) => table.scan_some(cursor, count, |(field, value)| {
                visit(Item::Bytes(field), Item::Bytes(value))
            }),
        }
    }

    /// Prefetches the memory needed to look up `field`.
    #[inline]
    pub(crate) fn prefetch(&self, field: &[u8], stage: PrefetchStage) {
        match self.0.as_ref() {
            OneOf2::A(_) => {}
            OneOf2::B(table) => table.prefetch(field, stage),
        }
    }

    /// Returns the underlying listpack, or `None` if the hash uses a table. RDB stores the listpack's bytes verbatim.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match self.0.as_ref() {
            OneOf2::A(pack) => Some(pack),
            OneOf2::B(_) => None,
        }
    }

    /// Returns the underlying table, or `None` if the hash uses a listpack.
    pub(super) fn as_table(&self) -> Option<&HashTable> {
        match self.0.as_ref() {
            OneOf2::B(table) => Some(table),
            OneOf2::A(_) => None,
        }
    }

    /// Returns a mutable reference to the underlying table, or `None` if the hash uses a listpack.
    pub(super) fn as_table_mut(&mut self) -> Option<&mut HashTable> {
        match self.0.as_mut() {
            OneOf2::B(table) => Some(table),
            OneOf2::A(_) => None,
        }
    }

    fn of_listpack(pack: Listpack) -> Self {
        HashFields(Tagged2::from_a(pack))
    }

    fn from_table(table: HashTable) -> Self {
        HashFields(Tagged2::from_b(Box::new(table)))
    }

    /// Converts to the table encoding if necessary and returns the table.
    fn convert_to_table(&mut self) -> &mut HashTable {
        if let OneOf2::A(pack) = self.0.as_ref() {
            let mut table = HashTable::new();
            for (field, value) in Pairs(pack.iter()) {
                field.with_bytes(|field| value.with_bytes(|value| table.insert(field, value)));
            }
            *self = HashFields::from_table(table);
        }
        match self.0.as_mut() {
            OneOf2::B(table) => table,
            OneOf2::A(_) => unreachable!("made a table above"),
        }
    }
}

impl Elements for HashFields {
    fn contains(&self, field: &[u8]) -> bool {
        match self.0.as_ref() {
            OneOf2::A(pack) => pack.find_first(field, 1).is_some(),
            OneOf2::B(table) => table.contains(field),
        }
    }

    fn remove(&mut self, field: &[u8]) -> bool {
        match self.0.as_mut() {
            OneOf2::A(pack) => match pack.find_first(field, 1) {
                Some(position) => {
                    pack.remove_at(position, 2);
                    true
                }
                None => false,
            },
            OneOf2::B(table) => table.remove(field),
        }
    }

    fn len(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(pack) => pack.len() / 2,
            OneOf2::B(table) => table.len(),
        }
    }

    fn is_empty(&self) -> bool {
        match self.0.as_ref() {
            OneOf2::A(pack) => pack.is_empty(),
            OneOf2::B(table) => table.is_empty(),
        }
    }

    fn encoding(&self) -> &'static str {
        match self.0.as_ref() {
            OneOf2::A(_) => "listpack",
            OneOf2::B(_) => "hashtable",
        }
    }

    fn memory_usage(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(pack) => round_up(pack.total_bytes()),
            OneOf2::B(table) => size_of::<HashTable>() + table.heap_bytes(),
        }
    }

    fn free_effort(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(_) => 1,
            OneOf2::B(table) => table.allocations(),
        }
    }

    fn is_being_scanned(&self) -> bool {
        self.as_table().is_some_and(HashTable::is_being_scanned)
    }

    fn save_for_snapshot(&mut self, name: &[u8], at_ms: Option<i64>) {
        if let Some(table) = self.as_table_mut() {
            table.save_old_with_expiry(name, at_ms);
        }
    }
}

impl Defragment for HashFields {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        match self.0.as_mut() {
            OneOf2::A(pack) => pack.relocate(relocator),
            OneOf2::B(table) => return table.defragment(step, relocator),
        }
        false
    }
}

fn value_position(pack: &Listpack, field: &[u8]) -> Option<Position> {
    pack.next(pack.find_first(field, 1)?)
}

fn as_pair<'a>((field, value): packed_table::Entry<'a>) -> Pair<'a> {
    (Item::Bytes(field), Item::Bytes(value))
}

/// An iterator over a hash's fields and values.
#[derive(Clone)]
pub struct HashFieldsIter<'a>(HashIterSource<'a>);

#[derive(Clone)]
enum HashIterSource<'a> {
    Listpack(Pairs<'a>),
    Table(packed_table::PackedTableIter<'a, true>),
}

/// An iterator that yields a listpack's entries as (field, value) pairs.
#[derive(Clone)]
struct Pairs<'a>(listpack::ListpackIter<'a>);

impl<'a> Iterator for Pairs<'a> {
    type Item = Pair<'a>;

    fn next(&mut self) -> Option<Pair<'a>> {
        Some((self.0.next()?, self.0.next()?))
    }
}

impl<'a> Iterator for HashFieldsIter<'a> {
    type Item = Pair<'a>;

    fn next(&mut self) -> Option<Pair<'a>> {
        match &mut self.0 {
            HashIterSource::Listpack(pairs) => pairs.next(),
            HashIterSource::Table(entries) => entries.next().map(as_pair),
        }
    }
}
