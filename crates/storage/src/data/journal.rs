//! Records the earlier states of keys while they are changed, and restores them (ADR 0086). The stripes stay locked
//! from the first change to the end, so nothing else sees the changes.
//!
//! Every method of [`Data`] and [`super::Edit`] that changes a key writes to the journal, so a command declares nothing.
//!
//! Must not know: commands, why changes are undone.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::ops::Range;

use super::databases::FlushedKeys;
use super::{Data, OnExpired, discard, discard_entry, note_touched};
use crate::effects::Effects;
use crate::encoding::entry::Entry;
use crate::encoding::table::Pos;
use crate::snapshot::SnapshotCut;
use crate::types::extension::Extension;
use crate::types::hash::HashLimits;
use crate::types::list::{ListEnd, ListLimits};
use crate::types::set::SetLimits;
use crate::types::stream::OldStream;
use crate::types::zset::ZsetLimits;
use crate::value::{Value, ValueMut, ValueRef};

/// A journal with room for more records frees its buffers when it ends.
const MAX_KEPT_RECORDS: usize = 128;

/// The earlier states of keys, oldest first.
#[derive(Default)]
pub struct Journal {
    is_on: bool,
    records: Vec<Record>,
    /// The names of the records' keys.
    names: Vec<u8>,
    /// The latest record of each key, among those for which [`OldState::is_indexed`] holds. The map's key is a hash. A
    /// collision only causes a key to be saved twice.
    latest: HashMap<u64, usize, foldhash::fast::RandomState>,
}

struct Record {
    db: u32,
    name: Range<usize>,
    old: OldState,
}

/// What one change has destroyed.
pub(super) enum OldState {
    /// The key did not exist.
    Missing,
    /// The whole key.
    Entry(Entry),
    /// The key's value has left for another name, with the next [`Self::Put`]. This entry has everything else.
    Taken(Entry),
    /// The key has got a value that may have come from another name.
    Put,
    Expiry(Option<i64>),
    Protection(bool),
    /// A long string had this length, and these bytes at this offset.
    Text(usize, usize, Box<[u8]>),
    /// A field or member, and its state unless it was missing.
    Element(Box<[u8]>, Option<OldElement>),
    /// An element was added to a list.
    Pushed(ListEnd),
    /// An element was removed from a list.
    Popped(ListEnd, Vec<u8>),
    /// The element of a list at an index.
    Item(i64, Vec<u8>),
    Stream(Box<OldStream>),
    /// Undoes a change to a value of an extension type.
    Extension(Box<dyn FnOnce(&mut Extension) + Send + Sync>),
    /// The database had these keys.
    Flushed(Box<FlushedKeys>),
    /// The database was swapped with this one.
    Swapped(u32),
}

/// An element with its expiry in Unix ms, or with its score.
pub(super) enum OldElement {
    Field(Vec<u8>, Option<i64>),
    Member(Option<i64>),
    Scored(f64),
}

impl OldState {
    /// Returns the present state of an element of a hash, set or sorted set.
    pub(super) fn element(value: ValueRef<'_>, name: &[u8]) -> Self {
        let old = match value {
            ValueRef::Hash(hash) => (hash.get(name))
                .map(|value| OldElement::Field(value.to_vec(), hash.expiry_ms(name).flatten())),
            ValueRef::Set(set) => set.expiry_ms(name).map(OldElement::Member),
            ValueRef::Zset(zset) => zset.score(name).map(OldElement::Scored),
            _ => unreachable!("only hashes, sets and sorted sets have named elements"),
        };
        Self::Element(name.into(), old)
    }

    /// Returns a copy of a whole key. It shares as much memory with the original as its type allows.
    pub(super) fn copy(entry: &mut Entry) -> Self {
        let value = match entry.value_mut() {
            ValueMut::List(list) => Value::List(list.fork()),
            ValueMut::Extension(value) => Value::Extension(value.fork()),
            _ => entry.value().duplicate(),
        };
        Self::Entry(with_value(entry, value))
    }

    /// Returns `true` if this record decides what later changes to the key must save.
    fn is_indexed(&self) -> bool {
        matches!(self, Self::Missing | Self::Entry(_) | Self::Put | Self::Stream(_))
    }
}

impl Journal {
    /// Starts to record changes. [`Effects::keep_changes`] or [`Data::undo`] ends that.
    pub fn begin(&mut self) {
        debug_assert!(self.records.is_empty(), "the last journal has ended");
        self.is_on = true;
    }

    /// Returns `true` if all changes since [`Self::begin`] can be undone.
    #[inline(always)]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns `true` if a change to this key must be recorded, because the journal lacks its whole earlier state.
    #[inline(always)]
    pub(super) fn needs(&self, db: u32, key: &[u8]) -> bool {
        let is_whole = |at: usize| matches!(self.records[at].old, OldState::Missing | OldState::Entry(_));
        self.is_on() && !self.find(db, key).is_some_and(is_whole)
    }

    /// Adds a record if [`Self::needs`] it.
    #[inline(always)]
    pub(super) fn note(&mut self, db: u32, key: &[u8], old: impl FnOnce() -> OldState) {
        if self.needs(db, key) {
            self.push(db, key, old());
        }
    }

    #[inline(never)]
    pub(super) fn push(&mut self, db: u32, key: &[u8], old: OldState) {
        if old.is_indexed() {
            let hash = self.latest.hasher().hash_one((db, key));
            self.latest.insert(hash, self.records.len());
        }
        let name = self.names.len()..self.names.len() + key.len();
        self.names.extend_from_slice(key);
        self.records.push(Record { db, name, old });
    }

    /// Adds a record of a change to a whole database. Names then refer to other keys, which must be saved again.
    pub(super) fn push_for_database(&mut self, db: u32, old: OldState) {
        self.latest.clear();
        self.push(db, b"", old);
    }

    /// Returns the earlier state of a stream, unless the key has been replaced since.
    pub(super) fn stream(&mut self, db: u32, key: &[u8]) -> Option<&mut OldStream> {
        let at = self.find(db, key)?;
        match &mut self.records[at].old {
            OldState::Stream(old) => Some(old),
            _ => None,
        }
    }

    #[inline(never)]
    fn find(&self, db: u32, key: &[u8]) -> Option<usize> {
        if self.latest.is_empty() {
            return None;
        }
        let at = *self.latest.get(&self.latest.hasher().hash_one((db, key)))?;
        let record = &self.records[at];
        (record.db == db && self.names[record.name.clone()] == *key).then_some(at)
    }
}

impl std::fmt::Debug for Journal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Journal(on: {}, {} records)", self.is_on, self.records.len())
    }
}

impl Effects {
    /// Ends the journal, if there is one. The changes so far can no longer be undone.
    pub fn keep_changes(&mut self) {
        self.journal.is_on = false;
        while let Some(record) = self.journal.records.pop() {
            if let OldState::Entry(entry) = record.old {
                discard_entry(self, entry);
            } else if let OldState::Flushed(keys) = record.old {
                keys.discard(&mut self.garbage);
            }
        }
        let journal = &mut self.journal;
        if journal.records.capacity() > MAX_KEPT_RECORDS || journal.names.capacity() > 64 * MAX_KEPT_RECORDS {
            *journal = Journal::default();
        }
        journal.names.clear();
        journal.latest.clear();
    }

    /// Takes an entry that was replaced or removed. It is freed unless the journal needs it.
    #[inline]
    pub(super) fn retire(&mut self, db: u32, key: &[u8], entry: Entry) {
        match self.journal.needs(db, key) {
            true => self.journal.push(db, key, OldState::Entry(entry)),
            false => discard_entry(self, entry),
        }
    }
}

impl Data<'_, '_> {
    /// Undoes all changes in the journal, and ends it. Reports their keys as touched once more. The caller must discard
    /// all other effects of the changes.
    pub fn undo(&mut self) {
        let journal = std::mem::take(&mut self.effects.journal);
        self.on_expired = OnExpired::Ignore;
        let mut moving = None;
        for Record { db, name, old } in journal.records.into_iter().rev() {
            let key = &journal.names[name];
            self.db = db;
            match old {
                OldState::Flushed(keys) => self.undo_flush(*keys),
                OldState::Swapped(other) => self.swap_databases(db, other),
                of_key => {
                    self.restore(key, of_key, &mut moving);
                    note_touched(self.effects, db, key);
                }
            }
        }
        if let Some(value) = moving {
            discard(self.effects, value);
        }
    }

    /// `moving` is the value that the last undone [`OldState::Put`] had stored.
    fn restore(&mut self, key: &[u8], old: OldState, moving: &mut Option<Value>) {
        let db = self.db;
        let found = self.locate(db, key);
        let mut remove = || found.map(|(s, pos)| self.remove_at(db, s, pos, key));
        let (removed, entry) = match old {
            OldState::Missing => (remove(), None),
            OldState::Entry(entry) => (remove(), Some(entry)),
            OldState::Taken(entry) => {
                let mut value = moving.take().expect("a value that is taken is put");
                note_moved(&mut value, db, key);
                (remove(), Some(with_value(&entry, value)))
            }
            OldState::Put => {
                if let Some(unused) = std::mem::replace(moving, remove().map(Entry::into_value)) {
                    discard(self.effects, unused);
                }
                return;
            }
            OldState::Expiry(at) => {
                self.set_expire_at_ms(key, at);
                return;
            }
            OldState::Protection(is_protected) => return self.set_protection(db, key, is_protected),
            part => return self.restore_part(found.expect("later changes have been undone"), key, part),
        };
        if let Some(removed) = removed {
            discard_entry(self.effects, removed);
        }
        if let Some(entry) = entry {
            self.insert_as_is(db, key, entry);
        }
    }

    /// Undoes a change inside a value. A collection may be empty in between, so this does not use an edit.
    fn restore_part(&mut self, (s, pos): (u16, Pos), key: &[u8], old: OldState) {
        let keyspace = self.keyspace();
        let d = &mut self.locked.stripe(s).dbs[self.db as usize];
        let mut entry = d.table.get_mut(pos);
        let before = (entry.next_element_expiry(), entry.counted_features());
        put_back(entry.value_mut(), old);
        let after = (entry.next_element_expiry(), entry.counted_features());
        drop(entry);
        keyspace.note_fields(d, key, before.0, after.0);
        d.features.update(before.1, after.1);
    }
}

/// Undoes one change to a value. The limits only decide about encodings, so the defaults do.
fn put_back(value: ValueMut<'_>, old: OldState) {
    match (value, old) {
        (ValueMut::Heap(text), OldState::Text(len, start, bytes)) => {
            let text = text.make_mut();
            text.truncate(len);
            text[start..][..bytes.len()].copy_from_slice(&bytes);
        }
        (ValueMut::Hash(hash), OldState::Element(name, old)) => {
            hash.hide_until(i64::MIN);
            match old {
                Some(OldElement::Field(value, at_ms)) => {
                    hash.set(&name, &value, &HashLimits::default());
                    hash.set_expiry_ms(&name, at_ms);
                }
                _ => _ = hash.remove(&name),
            }
        }
        (ValueMut::Set(set), OldState::Element(name, old)) => {
            set.hide_until(i64::MIN);
            match old {
                Some(OldElement::Member(at_ms)) => {
                    set.insert(&name, &SetLimits::default());
                    set.set_expiry_ms(&name, at_ms);
                }
                _ => _ = set.remove(&name),
            }
        }
        (ValueMut::Zset(zset), OldState::Element(name, old)) => match old {
            Some(OldElement::Scored(score)) => _ = zset.insert(&name, score, &ZsetLimits::default()),
            _ => _ = zset.remove(&name),
        },
        (ValueMut::List(list), OldState::Pushed(end)) => _ = list.pop(end, &ListLimits::default(), |_| ()),
        (ValueMut::List(list), OldState::Popped(end, item)) => list.push(end, &item, &ListLimits::default()),
        (ValueMut::List(list), OldState::Item(index, item)) => {
            _ = list.set(index, &item, &ListLimits::default())
        }
        (ValueMut::Stream(stream), OldState::Stream(old)) => stream.undo(*old),
        (ValueMut::Extension(value), OldState::Extension(undo)) => undo(value),
        _ => unreachable!("a value keeps its type and stays hot while the journal has a part of it"),
    }
}

/// Returns an entry that differs from `entry` only in its value.
pub(super) fn with_value(entry: &Entry, value: Value) -> Entry {
    let mut new = Entry::new(entry.key(), value, entry.expire_at_ms());
    new.set_access(entry.access());
    new.set_usage(entry.usage());
    new
}

/// Tells a snapshot that is partway through `value` under which key it is now.
pub(super) fn note_moved(value: &mut Value, db: u32, key: &[u8]) {
    if let Some(big) = ValueMut::of(value).into_undoable_open()
        && let Some(origin) = big.origin()
    {
        SnapshotCut::of(origin).moved(origin.id, db, key);
    }
}
