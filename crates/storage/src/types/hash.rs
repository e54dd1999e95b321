//! The hash type. It stores fields and values in [`HashFields`], and adds expiry times only once a field has an expiry.
//! This module handles limits and encodings. It does not deal with keys, clients, replies or the clock.
//!
//! ```text
//!   Hash, one word
//!   | a Listpack or a table of fields |                         no field expires: no extra memory
//!   | MarkedBox of  fields | times: a sorted set of fields by time | which fields are hidden
//! ```
//!
//! Encodings follow Redis (see `hash-max-listpack-entries`, `hash-max-listpack-value` and OBJECT ENCODING). A table
//! never converts back to a listpack, and removing fields never changes the encoding. A listpack keeps fields in
//! insertion order, and an updated field keeps its position.
//!
//! An expired field remains stored until it is removed ([`Hash::take_due`]). Until then, the keyspace's access methods
//! hide it from all reads ([`Hash::hide_until`]).

mod fields;
mod times;

use std::sync::Arc;

use rand::Rng;

use crate::encoding::listpack::{Item, Listpack};
use crate::encoding::packed_table::HashTable;
use crate::encoding::prefetch::PrefetchStage;
use crate::encoding::relocate::{Defragment, Relocator};
use crate::encoding::sample::select;
use crate::encoding::tagged::{MarkedBox, OneOf2, Tagged2};
use crate::encoding::undo::{UndoOrigin, Undoable};
use crate::snapshot::Element;
use crate::value::Kind;
pub use fields::HashFields;
use times::FieldTimes;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod timed_tests;

/// The latest allowed expiry time of a field, in Unix ms. Redis 7.4 cannot store a larger value.
pub const FIELD_EXPIRY_MAX_MS: i64 = (1 << 46) - 1;

/// Size limits for keeping a hash in a listpack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashLimits {
    /// Maximum number of fields in a listpack.
    pub max_listpack_entries: usize,
    /// Maximum length in bytes of a field or value in a listpack.
    pub max_listpack_value: usize,
}

impl Default for HashLimits {
    /// Returns the defaults of Redis 7.0 and 7.2.
    fn default() -> Self {
        HashLimits {
            max_listpack_entries: 512,
            max_listpack_value: 64,
        }
    }
}

/// A field and its value.
pub type Pair<'a> = (Item<'a>, Item<'a>);

/// A map from fields to values. The handle is 8 bytes.
#[derive(Clone)]
pub struct Hash(Tagged2<HashFields, MarkedBox<Timed>>);

/// A hash with expiring fields. `times` is never empty.
#[derive(Clone)]
struct Timed {
    fields: HashFields,
    times: FieldTimes,
}

impl Timed {
    /// Notifies a running snapshot that a field or its expiry is about to change.
    fn save_old_value(&mut self, field: &[u8]) {
        if let Some(table) = self.fields.as_table_mut()
            && table.is_being_scanned()
        {
            table.save_old_with_expiry(field, self.times.get(field));
        }
    }
}

impl Undoable for Hash {
    fn kind(&self) -> Kind {
        Kind::Hash
    }

    fn elements(&self) -> usize {
        // Count expired fields too, because the snapshot includes them.
        self.fields().as_table().map_or(0, HashTable::len)
    }

    fn bytes(&self) -> usize {
        self.fields().as_table().map_or(0, HashTable::heap_bytes)
    }

    fn open(&mut self, origin: Arc<UndoOrigin>) {
        if let Some(table) = self.fields_mut().as_table_mut() {
            table.undo.open(origin);
        }
    }

    fn origin(&self) -> Option<&Arc<UndoOrigin>> {
        self.fields().as_table()?.undo.origin()
    }

    fn walk(&mut self, most: usize, each: &mut dyn FnMut(Element<'_>)) -> bool {
        let (fields, times) = match self.0.as_mut() {
            OneOf2::A(fields) => (fields, None),
            OneOf2::B(timed) => {
                let Timed { fields, times } = &mut **timed;
                (fields, Some(&*times))
            }
        };
        fields.as_table_mut().is_none_or(|table| {
            table.walk(most, |field, value, old_time| {
                // If no old expiry was saved, the field has not changed since the snapshot started, so use its current
                // expiry.
                let at_ms = old_time.unwrap_or_else(|| times.and_then(|times| times.get(field)));
                each(Element::Field(field, value, at_ms));
            })
        })
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hash")
            .field("encoding", &self.encoding())
            .field("len", &self.len())
            .field("expiring", &self.expiring_len())
            .finish()
    }
}

impl From<HashFields> for Hash {
    fn from(fields: HashFields) -> Self {
        Hash(Tagged2::from_a(fields))
    }
}

impl Hash {
    /// Creates an empty hash.
    pub fn new() -> Self {
        HashFields::new().into()
    }

    /// Creates a hash from a listpack of alternating fields and values. Uses a table instead if the listpack exceeds
    /// the entry limit. Returns `None` if a field is duplicated or has no value.
    pub fn from_listpack(pack: Listpack, limits: &HashLimits) -> Option<Self> {
        HashFields::from_listpack(pack, limits).map(Self::from)
    }

    /// Prepares the hash for a command that sets `additions` fields. If that number exceeds the listpack limit,
    /// converts the hash to a table. As in Redis 7.2, duplicate fields count toward the limit.
    pub fn expect(&mut self, additions: usize, limits: &HashLimits) {
        self.fields_mut().expect(additions, limits);
    }

    /// Returns the value of a field.
    pub fn get(&self, field: &[u8]) -> Option<Item<'_>> {
        match self.0.as_ref() {
            OneOf2::A(fields) => fields.get(field),
            OneOf2::B(timed) if timed.times.hides(field) => None,
            OneOf2::B(timed) => timed.fields.get(field),
        }
    }

    /// Returns the length in bytes of the value of a field.
    pub fn value_len(&self, field: &[u8]) -> Option<usize> {
        self.get(field).map(|value| value.byte_len())
    }

    /// Returns `true` if the field exists.
    pub fn contains(&self, field: &[u8]) -> bool {
        match self.0.as_ref() {
            OneOf2::A(fields) => fields.contains(field),
            OneOf2::B(timed) => timed.fields.contains(field) && !timed.times.hides(field),
        }
    }

    /// Sets a field's value and clears its expiry. Returns `true` if the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        match self.0.as_mut() {
            OneOf2::A(fields) => fields.set(field, value, limits),
            OneOf2::B(timed) => {
                timed.save_old_value(field);
                let hidden = timed.times.hides(field);
                let new = timed.fields.set(field, value, limits);
                timed.times.remove(field);
                self.drop_empty_expiries();
                new || hidden
            }
        }
    }

    /// Sets a field's value and keeps any existing expiry. Returns `true` if the field is new.
    pub fn update(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        match self.0.as_mut() {
            OneOf2::A(fields) => fields.set(field, value, limits),
            OneOf2::B(timed) if timed.times.hides(field) => self.set(field, value, limits),
            OneOf2::B(timed) => {
                timed.save_old_value(field);
                timed.fields.set(field, value, limits)
            }
        }
    }

    /// Removes a field. Returns `true` if it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self.0.as_mut() {
            OneOf2::A(fields) => fields.remove(field),
            OneOf2::B(timed) if timed.times.hides(field) => false,
            OneOf2::B(timed) => {
                timed.save_old_value(field);
                let removed = timed.fields.remove(field);
                timed.times.remove(field);
                self.drop_empty_expiries();
                removed
            }
        }
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(fields) => fields.len(),
            OneOf2::B(timed) => timed.fields.len() - timed.times.hidden(),
        }
    }

    /// Returns `true` if there are no fields.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the fields and values, in insertion order for a listpack and in arbitrary order for a table.
    pub fn iter(&self) -> HashIter<'_> {
        HashIter {
            fields: self.fields().iter(),
            hidden: self.times_if_any_hidden(),
        }
    }

    /// Returns a uniformly random field with its value.
    pub fn random<R: Rng + ?Sized>(&self, rng: &mut R) -> Option<Pair<'_>> {
        match self.times_if_any_hidden() {
            None => self.fields().random(rng),
            Some(_) => select(self.iter(), self.len(), 1, rng).pop(),
        }
    }

    /// Returns a uniform sample of `count` distinct fields with their values, or all fields if there are fewer. The
    /// result is not shuffled and may be in storage order.
    pub fn sample<R: Rng + ?Sized>(&self, count: usize, rng: &mut R) -> Vec<Pair<'_>> {
        match self.times_if_any_hidden() {
            None => self.fields().sample(count, rng),
            Some(_) => select(self.iter(), self.len(), count, rng),
        }
    }

    /// Calls `visit` for the next batch of fields and their values. Returns the next cursor, or 0 at the end. Pass
    /// cursor 0 to start a scan. An arbitrary cursor is not an error.
    ///
    /// A table is scanned in whole buckets until at least `count` fields have been visited. A listpack is scanned in a
    /// single call. A field that is present for the whole scan is visited at least once, and possibly twice.
    pub fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(Item<'_>, Item<'_>)) -> u64 {
        match self.times_if_any_hidden() {
            None => self.fields().scan(cursor, count, visit),
            Some(times) => self.fields().scan(cursor, count, |field, value| {
                if !field.with_bytes(|field| times.hides(field)) {
                    visit(field, value);
                }
            }),
        }
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub fn encoding(&self) -> &'static str {
        match (self.0.as_ref(), self.fields().encoding()) {
            (OneOf2::B(_), "listpack") => "listpackex",
            (OneOf2::A(_) | OneOf2::B(_), encoding) => encoding,
        }
    }

    /// Returns the heap usage in bytes, excluding allocator overhead. The result is exact, so the `samples` argument of
    /// MEMORY USAGE is ignored.
    pub fn memory_usage(&self, samples: usize) -> usize {
        let times = match self.0.as_ref() {
            OneOf2::A(_) => 0,
            OneOf2::B(timed) => size_of::<Timed>() + timed.times.memory_usage(),
        };
        times + self.fields().memory_usage(samples)
    }

    /// Prefetches the memory needed to look up `field`.
    #[inline]
    pub(crate) fn prefetch(&self, field: &[u8], stage: PrefetchStage) {
        self.fields().prefetch(field, stage);
    }

    /// Returns the number of allocations, which measures the cost of dropping the hash.
    pub fn free_effort(&self) -> usize {
        let times = match self.0.as_ref() {
            OneOf2::A(_) => 0,
            OneOf2::B(timed) => 1 + timed.times.free_effort(),
        };
        times + self.fields().free_effort()
    }

    /// Returns the underlying listpack, or `None` if the hash uses a table or has expiring fields. RDB stores the
    /// listpack's bytes verbatim.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match self.0.as_ref() {
            OneOf2::A(fields) => fields.as_listpack(),
            OneOf2::B(_) => None,
        }
    }

    // ---- fields that expire ----

    /// Returns a field's expiry in Unix ms: `None` if the field does not exist, `Some(None)` if it has no expiry.
    pub fn expiry_ms(&self, field: &[u8]) -> Option<Option<i64>> {
        if !self.contains(field) {
            return None;
        }
        Some(match self.0.as_ref() {
            OneOf2::A(_) => None,
            OneOf2::B(timed) => timed.times.get(field),
        })
    }

    /// Sets a field's expiry (Unix ms, 0 to [`FIELD_EXPIRY_MAX_MS`]), or removes it if `at_ms` is `None`. Returns
    /// `false` if the field does not exist.
    pub fn set_expiry_ms(&mut self, field: &[u8], at_ms: Option<i64>) -> bool {
        if !self.contains(field) {
            return false;
        }
        match (self.0.as_mut(), at_ms) {
            (OneOf2::A(_), None) => {}
            (OneOf2::A(fields), Some(at_ms)) => {
                if let Some(table) = fields.as_table_mut() {
                    table.save_old_with_expiry(field, None);
                }
                let fields = std::mem::take(fields);
                let mut times = FieldTimes::default();
                times.set(field, at_ms);
                self.0 = Tagged2::from_b(MarkedBox::new(Timed { fields, times }));
            }
            (OneOf2::B(timed), Some(at_ms)) => {
                timed.save_old_value(field);
                timed.times.set(field, at_ms);
            }
            (OneOf2::B(timed), None) => {
                timed.save_old_value(field);
                timed.times.remove(field);
                self.drop_empty_expiries();
            }
        }
        true
    }

    /// Returns the earliest field expiry in Unix ms, including fields that have already expired.
    #[inline]
    pub fn next_expiry_ms(&self) -> Option<i64> {
        match self.0.as_ref() {
            OneOf2::A(_) => None,
            OneOf2::B(timed) => timed.times.next_ms(),
        }
    }

    /// Returns the number of fields with an expiry, including those already expired.
    pub fn expiring_len(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(_) => 0,
            OneOf2::B(timed) => timed.times.len(),
        }
    }

    /// Returns `true` if every field is expired at `now_ms`.
    pub fn all_due(&self, now_ms: i64) -> bool {
        match self.0.as_ref() {
            OneOf2::A(_) => false,
            OneOf2::B(timed) => timed.times.due_len(now_ms) == timed.fields.len(),
        }
    }

    /// Removes up to `most` fields that are expired at `now_ms` and returns their names, earliest first.
    pub fn take_due(&mut self, now_ms: i64, most: usize) -> Vec<Box<[u8]>> {
        let OneOf2::B(timed) = self.0.as_mut() else {
            return Vec::new();
        };
        if timed.fields.as_table().is_some_and(HashTable::is_being_scanned) {
            timed
                .times
                .due(now_ms, most)
                .iter()
                .for_each(|field| timed.save_old_value(field));
        }
        let due = timed.times.take_due(now_ms, most);
        for field in &due {
            timed.fields.remove(field);
        }
        self.drop_empty_expiries();
        due
    }

    /// Makes subsequent reads ignore the fields that have expired by `now_ms`. Pass `i64::MIN` to make all fields
    /// visible.
    pub fn hide_until(&mut self, now_ms: i64) {
        if let OneOf2::B(timed) = self.0.as_mut() {
            timed.times.hide_until(now_ms);
        }
    }

    /// Returns `true` if any expired field is still stored but hidden from reads.
    pub fn has_hidden_fields(&self) -> bool {
        self.times_if_any_hidden().is_some()
    }

    /// Iterates over all fields, including expired fields that are hidden from reads. Yields each field with its value
    /// and expiry (Unix ms). Used for dumps and digests. The hash can be rebuilt from the output with [`Hash::set`] and
    /// [`Hash::set_expiry_ms`].
    pub fn iter_all(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>, Option<i64>)> {
        let times = match self.0.as_ref() {
            OneOf2::A(_) => None,
            OneOf2::B(timed) => Some(&timed.times),
        };
        self.fields().iter().map(move |(field, value)| {
            let at_ms = times.and_then(|times| field.with_bytes(|field| times.get(field)));
            (field, value, at_ms)
        })
    }

    fn fields(&self) -> &HashFields {
        match self.0.as_ref() {
            OneOf2::A(fields) => fields,
            OneOf2::B(timed) => &timed.fields,
        }
    }

    fn fields_mut(&mut self) -> &mut HashFields {
        match self.0.as_mut() {
            OneOf2::A(fields) => fields,
            OneOf2::B(timed) => &mut timed.fields,
        }
    }

    /// Returns the expiry times of the fields, or `None` if no field is hidden. A hidden field has expired but is still
    /// stored.
    fn times_if_any_hidden(&self) -> Option<&FieldTimes> {
        match self.0.as_ref() {
            OneOf2::B(timed) if timed.times.hidden() > 0 => Some(&timed.times),
            OneOf2::A(_) | OneOf2::B(_) => None,
        }
    }

    /// Converts back to a plain hash if no field has an expiry any more.
    fn drop_empty_expiries(&mut self) {
        if let OneOf2::B(timed) = self.0.as_mut()
            && timed.times.len() == 0
        {
            let fields = std::mem::take(&mut timed.fields);
            *self = fields.into();
        }
    }
}

impl Defragment for Hash {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        match self.0.as_mut() {
            OneOf2::A(fields) => fields.defragment(step, relocator),
            OneOf2::B(timed) => {
                if step == 0 {
                    timed.relocate(relocator);
                }
                timed.fields.defragment(step, relocator) | timed.times.defragment(step, relocator)
            }
        }
    }
}

/// An iterator over a hash's fields and values.
#[derive(Clone)]
pub struct HashIter<'a> {
    fields: fields::HashFieldsIter<'a>,
    hidden: Option<&'a FieldTimes>,
}

impl<'a> Iterator for HashIter<'a> {
    type Item = Pair<'a>;

    fn next(&mut self) -> Option<Pair<'a>> {
        match self.hidden {
            None => self.fields.next(),
            Some(times) => self
                .fields
                .find(|(field, _)| !field.with_bytes(|field| times.hides(field))),
        }
    }
}
