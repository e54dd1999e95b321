//! The cold copies of hot values. A value that was read from disk keeps its place there until it changes, so it can go
//! cold again without a write.
//!
//! Must not know: which values should go cold.

use super::{ColdRecord, ColdRef, ColdValue, CoolNode, NodePosition};
use crate::encoding::entry::Entry;
use crate::encoding::packed_table::hash::hash;
use crate::encoding::table::{EntryMut, KeyTable, Pos};
use crate::keyspace::{Db, Keyspace, Locked, Stripe};
use crate::value::{Value, ValueRef};

/// Holds an entry for each key that has not changed since a certain moment. Any change to the key removes the entry.
///
/// A cold entry is the key's entry from before it was warmed. Any other entry is a *marker*: the [`super::Hand`] has
/// encoded the value, and is compressing or writing it without the lock.
#[derive(Debug, Default)]
pub(crate) struct Copies(pub(crate) Option<Box<KeyTable>>);

impl Copies {
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Entry> {
        Some(self.0.as_ref()?.find_entry(hash(key), key)?.1)
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let table = self.0.as_mut()?;
        Some(table.remove(table.find(hash(key), key)?, hash))
    }
}

impl Db {
    /// Returns the number of hot values that also have a cold copy.
    pub fn cold_copies(&self) -> usize {
        self.copies.0.as_ref().map_or(0, |table| table.len())
    }

    /// Replaces a hot value with its cold copy. Returns the hot entry, or `None` if there is no copy.
    pub(super) fn restore_copy(&mut self, pos: Pos) -> Option<Entry> {
        let mut entry = self.table.get_mut(pos);
        if self.copies.get(entry.key())?.cold().is_none() || entry.is_being_saved() {
            return None;
        }
        let copy = self.copies.remove(entry.key())?;
        Some(entry.swap_payload(copy))
    }

    /// Replaces a value with `cold`, which must be equal to it. Returns the old entry.
    pub(super) fn install(&mut self, pos: Pos, cold: ColdRef<'_>) -> Option<Entry> {
        let mut entry = self.table.get_mut(pos);
        self.copies.remove(entry.key());
        (!entry.is_being_saved()).then(|| {
            let cold = cold.to_entry(entry.key(), entry.expire_at_ms());
            entry.swap_payload(cold)
        })
    }
}

impl Entry {
    /// Returns `true` if a snapshot is in the middle of scanning the value.
    pub(super) fn is_being_saved(&mut self) -> bool {
        self.value_mut().into_undoable_open().is_some()
    }
}

impl Stripe {
    /// Adds a copy or a marker, in place of any earlier one.
    pub(crate) fn keep_copy(&mut self, db: u32, copy: Entry) {
        (self.keeps_copies, self.saves_pre_images) = (true, true);
        let copies = &mut self.dbs[db as usize].copies;
        copies.remove(copy.key());
        (copies.0.get_or_insert_default()).insert(hash(copy.key()), copy, hash);
    }

    /// Finds the key whose value is `record`. SWAPDB may have moved it to any database.
    pub(crate) fn find_record(&mut self, hash: u64, record: &dyn ColdRecord) -> Option<(&mut Db, Pos)> {
        self.dbs.iter_mut().find_map(|db| {
            let (pos, entry) = db.table.find_entry(hash, record.key())?;
            (entry.is_on_disk() && record.is_for(entry.cold()?)).then_some((db, pos))
        })
    }
}

impl Locked<'_> {
    /// Returns the value of a key if it is on disk. Returns `None` if the key's stripe is not locked.
    pub fn value_on_disk(&self, db: u32, key: &[u8]) -> Option<ColdRef<'_>> {
        let hash = self.keyspace().hash(key);
        let stripe = Some(self.keyspace().stripe_of(hash.slot)).filter(|stripe| self.holds(*stripe))?;
        let (_, entry) = self.stripe_ref(stripe).dbs[db as usize]
            .table
            .find_entry(hash.hash, key)?;
        entry.cold().filter(|cold| cold.is_on_disk())
    }

    /// Makes the value of a locked key cold, with its copy or else with the result of `cool`. Does nothing if the key
    /// is missing or cold, or if `cool` returns `None`.
    pub fn cool(&mut self, db: u32, key: &[u8], cool: impl FnOnce(ValueRef<'_>) -> Option<ColdValue>) {
        let (keyspace, hash) = (self.keyspace(), self.keyspace().hash(key));
        let db = &mut self.stripe(keyspace.stripe_of(hash.slot)).dbs[db as usize];
        if let Some(pos) = db.table.find(hash.hash, key)
            && db.table.get(pos).cold().is_none()
            && db.restore_copy(pos).is_none()
            && let Some(cold) = cool(db.table.get(pos).value())
        {
            keyspace.allow_cold_values();
            db.install(pos, cold.as_ref());
        }
    }

    /// Returns the entry of a locked key for cooling its nodes, which is no change.
    pub(super) fn entry_to_cool(&mut self, db: u32, key: &[u8]) -> Option<EntryMut<'_>> {
        let (keyspace, hash) = (self.keyspace(), self.keyspace().hash(key));
        let table = &mut self.stripe(keyspace.stripe_of(hash.slot)).dbs[db as usize].table;
        Some(table.get_mut(table.find(hash.hash, key)?))
    }

    /// Makes all nodes of a locked key cold if it has several. Tests use this.
    pub fn cool_nodes(&mut self, db: u32, key: &[u8], cool: &mut CoolNode<'_>) {
        if let Some(mut entry) = self.entry_to_cool(db, key)
            && (entry.value().nodes()).is_some_and(|nodes| nodes.nodes_from(0).nth(1).is_some())
        {
            entry.value_mut().cool_nodes(cool);
        }
    }

    /// Makes those of a locked key's nodes at `positions` cold that have not changed since they were on disk.
    pub fn release_nodes(&mut self, db: u32, key: &[u8], positions: &[NodePosition]) {
        if let Some(mut entry) = self.entry_to_cool(db, key)
            && let Some(nodes) = entry.value_mut().nodes()
        {
            positions.iter().for_each(|position| nodes.release(*position));
        }
    }

    /// Frees the packed copy of a locked key that is to stay hot.
    pub fn drop_packed_copy(&mut self, db: u32, key: &[u8]) {
        let stripe = self.keyspace().stripe_of(self.keyspace().hash(key).slot);
        let copies = &mut self.stripe(stripe).dbs[db as usize].copies;
        if copies
            .get(key)
            .is_some_and(|copy| copy.is_cold() && !copy.is_on_disk())
        {
            copies.remove(key);
        }
    }
}

impl Keyspace {
    /// Makes the key that uses `record` stop using it. A cold key gets the result of `write_again`, which is called
    /// without a lock. A hot key loses its copy. Does nothing if a slow command has the stripe.
    ///
    /// # Errors
    /// Returns the error of `write_again`.
    pub fn move_record<E>(
        &self,
        record: &dyn ColdRecord,
        write_again: impl FnOnce(super::ColdForm) -> Result<ColdValue, E>,
    ) -> Result<(), E> {
        let hash = self.hash(record.key());
        let number = self.stripe_of(hash.slot);
        let find_form = |stripe: &mut Stripe| {
            for db in stripe.dbs.iter_mut() {
                let copy = db.copies.get(record.key()).and_then(Entry::cold);
                if copy.is_some_and(|copy| record.is_for(copy)) {
                    db.copies.remove(record.key());
                }
            }
            let (db, pos) = stripe.find_record(hash.hash, record)?;
            Some(db.table.get(pos).cold()?.form())
        };
        let locked = self.lock_unless_slow(number);
        let Some(form) = locked.and_then(|mut locked| find_form(locked.stripe(number))) else {
            return Ok(());
        };
        let moved = write_again(form)?;
        if let Some(mut locked) = self.lock_unless_slow(number)
            && find_form(locked.stripe(number)).is_some()
            && let Some((db, pos)) = locked.stripe(number).find_record(hash.hash, record)
        {
            db.install(pos, moved.as_ref());
        }
        Ok(())
    }
}

/// Returns a marker for `key`. See [`Copies`].
pub(super) fn marker(key: &[u8]) -> Entry {
    Entry::new(key, Value::Int(0), None)
}
