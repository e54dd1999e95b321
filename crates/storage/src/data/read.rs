//! Read access to values, entries and expiry times, with or without recording the lookup.
//!
//! Must not know: commands, replies, the log.

use super::{Collection, Data, OnExpired, WrongType};
use crate::effects::Event;
use crate::encoding::entry::Entry;
use crate::encoding::table::Pos;
use crate::value::{Kind, ValueRef};

impl Data<'_, '_> {
    /// Returns the value of a key and records the access.
    #[inline(never)]
    pub fn get(&mut self, key: &[u8]) -> Option<ValueRef<'_>> {
        let found = match self.find_inline(self.db, key) {
            Some((s, pos)) if self.is_write => self.prepare_for_write(s, pos, key),
            found => found,
        };
        let Some((s, pos)) = found else {
            self.effects.misses += 1;
            self.effects.event(self.db, Event::KEYMISS, key);
            return None;
        };
        self.effects.hits += 1;
        if self.access.writes_only {
            return Some(self.entry(s, pos).value());
        }
        self.lend(s, pos)
    }

    /// Returns one value for each item in `keys`, including duplicates. Updates the hit and miss counters like
    /// [`Data::get`]. Keys after the first value that is not of type `kind` are not counted, because the command fails
    /// with WRONGTYPE at that value.
    pub fn get_all<'q>(
        &mut self,
        kind: Kind,
        keys: impl Iterator<Item = &'q [u8]> + Clone,
    ) -> Vec<Option<ValueRef<'_>>> {
        for key in keys.clone() {
            if self.get(key).is_some_and(|value| value.kind() != kind) {
                break;
            }
        }
        keys.map(|key| self.live_value(key)).collect()
    }

    /// Returns the value of a live key, without side effects.
    fn live_value(&self, key: &[u8]) -> Option<ValueRef<'_>> {
        let h = self.hash(key);
        let stripe = self.locked.stripe_ref(self.keyspace().stripe_of(h.slot));
        let table = &stripe.dbs[self.db as usize].table;
        let (_, entry) = table.find_entry(h.hash, key)?;
        let over = entry.expire_at_ms().is_some_and(|at| at <= self.now_ms);
        (!over || self.on_expired == OnExpired::Ignore).then(|| entry.value())
    }

    /// Looks up a key's value on behalf of a write command. Unlike [`Data::get`], this does not count toward
    /// `keyspace_hits` or `keyspace_misses`.
    pub fn get_for_write(&mut self, key: &[u8]) -> Option<ValueRef<'_>> {
        let (s, pos) = self.find(key)?;
        self.lend(s, pos)
    }

    /// Looks up two keys like [`Data::get_for_write`], and returns both values.
    pub fn get_pair_for_write(&mut self, first: &[u8], second: &[u8]) -> [Option<ValueRef<'_>>; 2] {
        let found = [first, second].map(|key| self.get_for_write(key).map(|_| key));
        found.map(|key| self.live_value(key?))
    }

    #[inline(always)]
    pub(super) fn lend(&mut self, s: u16, pos: Pos) -> Option<ValueRef<'_>> {
        Some(self.touch(s, pos).value())
    }

    /// Records an access to an entry, and returns the entry.
    #[inline(always)]
    pub(super) fn touch(&mut self, s: u16, pos: Pos) -> &Entry {
        let entry = self.locked.stripe(s).dbs[self.db as usize]
            .table
            .get_mut_unmeasured(pos);
        self.access.record(entry, self.now_ms, self.rng);
        entry
    }

    /// Returns the value of a key without recording an access.
    pub fn peek(&mut self, key: &[u8]) -> Option<ValueRef<'_>> {
        let (s, pos) = self.find(key)?;
        Some(self.entry(s, pos).value())
    }

    /// Returns the value of a key without updating its LRU/LFU clock. The lookup still counts as a keyspace hit or
    /// miss. Used by EXISTS, TYPE and TTL.
    pub fn peek_counted(&mut self, key: &[u8]) -> Option<ValueRef<'_>> {
        match self.find(key) {
            Some((s, pos)) => {
                self.effects.hits += 1;
                Some(self.entry(s, pos).value())
            }
            None => {
                self.effects.misses += 1;
                self.effects.event(self.db, Event::KEYMISS, key);
                None
            }
        }
    }

    /// Returns a key's whole entry for introspection, without recording an access.
    pub fn peek_entry(&mut self, key: &[u8]) -> Option<&Entry> {
        let (s, pos) = self.find(key)?;
        Some(self.entry(s, pos))
    }

    /// Returns `true` if the key exists. Does not record an access.
    pub fn exists(&mut self, key: &[u8]) -> bool {
        self.find(key).is_some()
    }

    /// Returns `true` if the key exists in another database.
    pub fn exists_in(&mut self, db: u32, key: &[u8]) -> bool {
        self.find_in(db, key).is_some()
    }

    /// Returns a key's expiry time: `None` if the key does not exist, `Some(None)` if it has no expiry.
    pub fn expire_at_ms(&mut self, key: &[u8]) -> Option<Option<i64>> {
        let (s, pos) = self.find(key)?;
        Some(self.entry(s, pos).expire_at_ms())
    }

    /// Returns [`ValueRef::length`] of a value of type `kind`, which may be cold, or 0 if the key does not exist.
    ///
    /// # Errors
    /// Returns an error if the key holds another type.
    #[inline]
    pub fn length(&mut self, key: &[u8], kind: Kind) -> Result<usize, WrongType> {
        match self.get(key) {
            Some(value) if value.kind() != kind => Err(WrongType),
            value => Ok(value.map_or(0, |value| value.length())),
        }
    }

    /// Returns a collection for reading: `data.read::<List>(key)?`.
    pub fn read<T: Collection>(&mut self, key: &[u8]) -> Result<Option<&T>, WrongType> {
        match self.get(key) {
            None => Ok(None),
            Some(v) => T::of(v).map(Some).ok_or(WrongType),
        }
    }
}
