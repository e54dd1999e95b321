//! Lazy expiry of hash fields.
//!
//! A lookup removes up to [`MAX_FIELDS_PER_LOOKUP`] expired fields. Any other expired fields stay in memory, but are
//! hidden from reads. The limit keeps clients from stalling when many fields expire together. A write to the hash
//! removes all its expired fields.

use super::{Data, OnExpired, note_touched};
use crate::effects::{Class, Event, FieldRemoval, RemovalCause};
use crate::encoding::table::Pos;
use crate::value::{ValueMut, ValueRef};

/// Maximum number of fields removed per lookup.
const MAX_FIELDS_PER_LOOKUP: usize = 1024;

const HEXPIRED: Event = Event(Class::Hash, "hexpired");

impl Data<'_, '_> {
    /// Removes a batch of expired fields from a hash. Returns `true` if more remain.
    pub fn expire_fields_if_due(&mut self, key: &[u8]) -> bool {
        self.find(key).is_some_and(|(s, pos)| self.hides_fields(s, pos))
    }

    /// Looks up a key that is about to be modified. If the key is a hash, first removes all its expired fields. This
    /// can take several calls to [`Data::find`], because each call removes a limited number.
    #[inline(always)]
    pub(super) fn find_for_write(&mut self, key: &[u8]) -> Option<(u16, Pos)> {
        let (mut s, mut pos) = self.find_inline(self.db, key)?;
        while self.hides_fields(s, pos) {
            (s, pos) = self.find(key)?;
        }
        Some((s, pos))
    }

    #[inline]
    fn hides_fields(&mut self, s: u16, pos: Pos) -> bool {
        let (db, now_ms) = (self.db as usize, self.now_ms);
        let d = &self.locked.shard(s).dbs[db];
        // A hidden field has expired but is still stored. In `OnExpired::Remove` mode, such fields must be removed
        // before the hash is modified. In the other modes, a hash with hidden fields is never modified.
        d.fields.is_due(now_ms)
            && self.on_expired == OnExpired::Remove
            && matches!(d.table.get(pos).value(), ValueRef::Hash(hash) if hash.has_hidden_fields())
    }

    /// Handles any expired fields of the key that is being looked up. This slow path runs whenever some hash in the
    /// same shard and database has expired fields, even if that hash is a different key.
    #[cold]
    pub(super) fn expire_fields(&mut self, db: u32, s: u16, pos: Pos, key: &[u8]) -> Option<(u16, Pos)> {
        let (keyspace, now_ms) = (self.keyspace(), self.now_ms);
        let shard = self.locked.shard(s);
        if self.on_expired == OnExpired::Remove
            && matches!(shard.dbs[db as usize].table.get(pos).value(), ValueRef::Hash(hash) if hash.next_expiry_ms().is_some_and(|at| at <= now_ms))
        {
            super::save_pre_image(shard, db, pos);
        }
        let d = &mut shard.dbs[db as usize];
        let ValueMut::Hash(hash) = d.table.get_mut(pos).value_mut() else {
            return Some((s, pos));
        };
        let before = hash.next_expiry_ms();
        if before.is_none() {
            return Some((s, pos));
        }
        match self.on_expired {
            OnExpired::Ignore => {
                hash.hide_until(i64::MIN);
                return Some((s, pos));
            }
            OnExpired::Hide => {
                hash.hide_until(now_ms);
                return (!hash.is_empty()).then_some((s, pos));
            }
            OnExpired::Remove => {}
        }
        if hash.all_due(now_ms) {
            self.effects.expired_fields += hash.expiring_len() as u64;
            if self.effects.want_subkeys {
                let fields = hash
                    .iter_all()
                    .map(|(field, ..)| field.to_vec().into_boxed_slice());
                self.effects.subkeys.extend(fields);
            }
            self.remove_silently(db, s, pos, RemovalCause::Emptied);
            return None;
        }
        hash.hide_until(i64::MIN);
        let fields = hash.take_due(now_ms, MAX_FIELDS_PER_LOOKUP);
        if fields.is_empty() {
            return Some((s, pos));
        }
        hash.hide_until(now_ms);
        let after = hash.next_expiry_ms();
        keyspace.note_fields(d, key, before, after);
        shard.touch(db, key);
        note_touched(self.effects, db, key);
        self.effects.expired_fields += fields.len() as u64;
        if self.effects.want_subkeys {
            self.effects.subkeys.clone_from(&fields);
        }
        self.effects.field_removals.push(FieldRemoval {
            db,
            key: key.into(),
            fields,
        });
        self.effects.event(db, HEXPIRED, key);
        self.effects.subkeys.clear();
        Some((s, pos))
    }

    /// Records the events for a hash that was deleted because all its fields expired.
    pub(super) fn notify_emptied(&mut self, db: u32, key: &[u8]) {
        self.effects.event(db, HEXPIRED, key);
        self.effects.subkeys.clear();
        self.effects.event(db, Event::DEL, key);
    }
}
