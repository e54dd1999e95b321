//! Lazy expiry of hash fields and set members.
//!
//! A lookup removes up to [`MAX_ELEMENTS_PER_LOOKUP`] expired elements. Any other expired elements stay in memory, but
//! are hidden from reads. The limit keeps clients from stalling when many elements expire together. A write that uses
//! the elements removes all the expired ones.

use holdfast_base_memory::request;

use super::journal::OldState;
use super::{Collection, Data, OnExpired, note_touched};
use crate::effects::{Class, Event, FieldRemoval, RemovalCause};
use crate::encoding::table::Pos;
use crate::types::expiring::{Elements, Expiring};
use crate::types::hash::HashFields;
use crate::types::set::SetMembers;
use crate::value::{Kind, ValueMut, ValueRef};

/// Maximum number of elements removed per lookup.
const MAX_ELEMENTS_PER_LOOKUP: usize = 1024;

impl Data<'_, '_> {
    /// Removes a batch of expired elements from a hash or set. Returns `true` if more remain.
    pub fn expire_fields_if_due(&mut self, key: &[u8]) -> bool {
        self.find(key)
            .is_some_and(|(s, pos)| self.has_more_to_remove(s, pos))
    }

    /// Looks up a key that is about to be modified. Afterwards, none of its elements is hidden.
    #[inline(always)]
    pub(super) fn find_for_write(&mut self, key: &[u8]) -> Option<(u16, Pos)> {
        let (s, pos) = self.find_inline(self.db, key)?;
        self.prepare_for_write(s, pos, key)
    }

    /// Removes or shows the hidden elements of a key that has been found. Returns the key's new position.
    #[inline(always)]
    pub(super) fn prepare_for_write(&mut self, s: u16, pos: Pos, key: &[u8]) -> Option<(u16, Pos)> {
        match self.locked.stripe(s).dbs[self.db as usize].fields.is_empty() {
            true => Some((s, pos)),
            false => self.clear_hidden(s, pos, key),
        }
    }

    #[inline(never)]
    fn clear_hidden(&mut self, mut s: u16, mut pos: Pos, key: &[u8]) -> Option<(u16, Pos)> {
        while self.has_more_to_remove(s, pos) {
            (s, pos) = self.find(key)?;
        }
        // A reader on another thread may have hidden elements at a later time than this command's.
        match self.locked.stripe(s).dbs[self.db as usize]
            .table
            .get_mut_unmeasured(pos)
            .value_mut()
        {
            ValueMut::Hash(hash) => hash.hide_until(i64::MIN),
            ValueMut::Set(set) => set.hide_until(i64::MIN),
            _ => {}
        }
        Some((s, pos))
    }

    /// Returns `true` if a lookup has hidden expired elements that a further lookup would remove.
    fn has_more_to_remove(&mut self, s: u16, pos: Pos) -> bool {
        let (db, now_ms) = (self.db as usize, self.now_ms);
        let d = &self.locked.stripe(s).dbs[db];
        d.fields.is_due(now_ms)
            && self.on_expired == OnExpired::Remove
            && (d.table.get(pos).next_element_expiry()).is_some_and(|next| next.at_ms <= now_ms)
    }

    /// Handles any expired elements of the key that is being looked up. This slow path runs whenever some key in the
    /// same stripe and database has expired elements.
    #[cold]
    pub(super) fn expire_fields(&mut self, db: u32, s: u16, pos: Pos, key: &[u8]) -> Option<(u16, Pos)> {
        let entry = self.locked.stripe(s).dbs[db as usize].table.get(pos);
        let next = entry.next_element_expiry();
        let is_live = request::uninterrupted(|| match next {
            None => true,
            Some(next) if next.is_set => self.expire_elements::<SetMembers>(db, s, pos, key),
            Some(_) => self.expire_elements::<HashFields>(db, s, pos, key),
        });
        is_live.then_some((s, pos))
    }

    /// Returns `false` if all elements have expired.
    fn expire_elements<E: Elements>(&mut self, db: u32, s: u16, pos: Pos, key: &[u8]) -> bool
    where
        Expiring<E>: Collection,
    {
        let (keyspace, now_ms, kind) = (self.keyspace(), self.now_ms, Expiring::<E>::KIND);
        let stripe = self.locked.stripe(s);
        let before = stripe.dbs[db as usize].table.get(pos).next_element_expiry();
        let removes = self.on_expired == OnExpired::Remove && before.is_some_and(|next| next.at_ms <= now_ms);
        if removes {
            super::save_pre_image(stripe, db, pos);
        }
        let d = &mut stripe.dbs[db as usize];
        let value = Expiring::<E>::of_mut(d.table.get_mut_unmeasured(pos).value_mut())
            .expect("the caller checked the type");
        if !removes {
            value.hide_until(if self.on_expired == OnExpired::Hide {
                now_ms
            } else {
                i64::MIN
            });
            return !value.is_empty();
        }
        let wants_subkeys = self.effects.want_subkeys && kind == Kind::Hash;
        if value.all_due(now_ms) {
            self.effects.expired_fields += value.expiring_len() as u64;
            if wants_subkeys && let ValueRef::Hash(hash) = d.table.get(pos).value() {
                let fields = hash
                    .iter_all()
                    .map(|(field, ..)| field.to_vec().into_boxed_slice());
                self.effects.subkeys.extend(fields);
            }
            self.remove_silently(db, s, pos, RemovalCause::Emptied);
            return false;
        }
        value.hide_until(i64::MIN);
        if self.effects.journal.needs(db, key) {
            for name in value.due(now_ms, MAX_ELEMENTS_PER_LOOKUP) {
                let old = OldState::element(d.table.get(pos).value(), &name);
                self.effects.journal.push(db, key, old);
            }
        }
        let mut entry = d.table.get_mut(pos);
        let value = Expiring::<E>::of_mut(entry.value_mut()).expect("the caller checked the type");
        let fields = value.take_due(now_ms, MAX_ELEMENTS_PER_LOOKUP);
        value.hide_until(now_ms);
        drop(entry);
        let after = d.table.get(pos).next_element_expiry();
        keyspace.note_fields(d, key, before, after);
        stripe.touch(db, key);
        note_touched(self.effects, db, key);
        self.effects.expired_fields += fields.len() as u64;
        if wants_subkeys {
            self.effects.subkeys.clone_from(&fields);
        }
        self.effects.field_removals.push(FieldRemoval {
            db,
            key: key.into(),
            kind,
            fields,
        });
        self.effects.event(db, expired_event(kind), key);
        self.effects.subkeys.clear();
        true
    }

    /// Records the events for a hash or set that was deleted because all its elements expired.
    pub(super) fn notify_emptied(&mut self, db: u32, key: &[u8], kind: Kind) {
        self.effects.event(db, expired_event(kind), key);
        self.effects.subkeys.clear();
        self.effects.event(db, Event::DEL, key);
    }
}

fn expired_event(kind: Kind) -> Event {
    match kind == Kind::Set {
        true => Event(Class::Set, "sexpired"),
        false => Event(Class::Hash, "hexpired"),
    }
}
