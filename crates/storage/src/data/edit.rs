//! Mutable access to collections, through a guard that records the change.
//!
//! Must not know: commands, replies, the log.

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use super::journal::OldState;
use super::{Collection, Data, ExtensionCollection, WrongType, note_touched, remove_entry, save_pre_image};
use crate::effects::{Effects, Event};
use crate::encoding::table::Pos;
use crate::features::DataFeatures;
use crate::field_expiry::NextExpiry;
use crate::keyspace::{Keyspace, Stripe};
use crate::snapshot::SnapshotCut;
use crate::value::{Kind, ValueMut, ValueRef};

/// A guard for modifying a collection. Release the guard with [`Edit::finish`] or [`Edit::unchanged`]. Both methods
/// remove the key if the collection is empty.
#[derive(Debug)]
pub struct Edit<'d, T: Collection> {
    keyspace: &'d Keyspace,
    stripe: &'d mut Stripe,
    effects: &'d mut Effects,
    db: u32,
    pos: Pos,
    key: &'d [u8],
    /// True if the key is new and its `new` event has not been recorded yet.
    unannounced: bool,
    new: bool,
    done: bool,
    /// True while the journal needs to know what this edit destroys.
    needs_undo: bool,
    /// The collection's size in bytes before its first change. `None` until then.
    bytes_before: Option<usize>,
    /// The earliest expiry among the elements of a hash or set before this edit.
    next_expiry: Option<NextExpiry>,
    /// The [`DataFeatures`] that a stream used before this edit. They determine which RDB version can store the value.
    features: DataFeatures,
    kind: PhantomData<T>,
}

impl Data<'_, '_> {
    /// Returns a guard for modifying a collection, if the key exists.
    pub fn edit<'d, T: Collection>(&'d mut self, key: &'d [u8]) -> Result<Option<Edit<'d, T>>, WrongType> {
        let Some((s, pos)) = self.find_collection(key, T::KIND)? else {
            return Ok(None);
        };
        Ok(Some(self.guard(s, pos, key, false)))
    }

    /// Returns a guard for modifying a collection. If the key does not exist, the collection starts empty, and the key
    /// is created only if elements are added.
    pub fn edit_or_create<'d, T: Collection>(&'d mut self, key: &'d [u8]) -> Result<Edit<'d, T>, WrongType> {
        match self.find_collection(key, T::KIND)? {
            None => {
                let (s, pos) = self.insert_entry(self.db, key, T::empty().into_value(), None);
                Ok(self.guard(s, pos, key, true))
            }
            Some((s, pos)) => Ok(self.guard(s, pos, key, false)),
        }
    }

    /// Finds a collection that is about to be modified, and records the access.
    #[inline(never)]
    fn find_collection(&mut self, key: &[u8], kind: Kind) -> Result<Option<(u16, Pos)>, WrongType> {
        let found = self.find_for_write(key);
        match found {
            Some((s, pos)) if self.touch(s, pos).kind() != kind => Err(WrongType),
            Some(_) | None => Ok(found),
        }
    }

    #[inline(always)]
    fn guard<'d, T: Collection>(&'d mut self, s: u16, pos: Pos, key: &'d [u8], new: bool) -> Edit<'d, T> {
        let keyspace = self.keyspace();
        let db = self.db;
        let stripe = self.locked.stripe(s);
        let entry = || stripe.dbs[db as usize].table.get(pos);
        let next_expiry = if matches!(T::KIND, Kind::Hash | Kind::Set) {
            entry().next_element_expiry()
        } else {
            None
        };
        let features = if T::KIND == Kind::Stream {
            entry().counted_features()
        } else {
            DataFeatures::NONE
        };
        Edit {
            keyspace,
            stripe,
            needs_undo: self.effects.journal.needs(db, key),
            bytes_before: None,
            effects: self.effects,
            next_expiry,
            features,
            db,
            pos,
            key,
            unannounced: new,
            new,
            done: false,
            kind: PhantomData,
        }
    }
}

impl<T: Collection> Edit<'_, T> {
    /// Returns `true` if the key did not exist before.
    pub fn is_new(&self) -> bool {
        self.new
    }

    /// Records the modification as `event` and adds `changes` to `rdb_changes_since_last_save`.
    pub fn finish(mut self, event: Event, changes: u64) {
        self.record(Some(event), changes.max(1));
    }

    /// Records the modification like [`Edit::finish`], but with two events.
    pub fn finish_with_two_events(mut self, first: Event, second: Event, changes: u64) {
        self.note(first);
        self.record(Some(second), changes.max(1));
    }

    /// Records one modification without emitting any keyspace event. Even an emptied collection causes no `del` event.
    pub fn finish_without_event(mut self) {
        self.record(None, 1);
    }

    /// Records a change that affects only the value's metadata, such as a stream's consumer groups. Adds `changes` to
    /// the dirty counter.
    ///
    /// The change is written to the replication log, but clients that watch or cache the key are not notified. To emit
    /// keyspace events, call [`Edit::note`] first.
    pub fn finish_quietly(mut self, changes: u64) {
        if self.new {
            return self.record(None, changes.max(1));
        }
        self.close();
        self.stripe.touch_quietly(self.db, self.key);
        self.effects.dirty += changes.max(1);
    }

    /// Records a keyspace event, without finishing the edit.
    pub fn note(&mut self, event: Event) {
        self.announce();
        self.effects.event(self.db, event, self.key);
    }

    /// Wakes the clients that are blocked on this key, so that they retry. Without this call, they are woken only when
    /// the key is created.
    pub fn wake(&mut self) {
        if !self.new && self.stripe.is_awaited(self.db, self.key) {
            self.effects.ready.push((self.db, self.key.into()));
        }
    }

    /// Makes a change that may alter the value's tags.
    pub fn retag(&mut self, change: impl FnOnce(&mut T)) {
        let db = &mut self.stripe.dbs[self.db as usize];
        db.tags.remove(db.table.get(self.pos));
        change(self);
        let db = &mut self.stripe.dbs[self.db as usize];
        db.tags.add(db.table.get(self.pos));
    }

    /// Replaces the whole collection and returns the old one.
    pub fn replace(&mut self, new: T) -> T {
        let old = std::mem::replace(&mut **self, new);
        let mut value = old.into_value();
        if let Some(origin) = ValueMut::of(&mut value)
            .into_undoable_open()
            .and_then(|big| big.origin().cloned())
        {
            // A running snapshot still needs the old value. Give the original to the snapshot and a copy to the caller.
            let copy = value.as_ref().duplicate();
            SnapshotCut::of(&origin).removed(&origin, std::mem::replace(&mut value, copy));
        }
        T::from_value(value).unwrap_or_else(T::empty)
    }

    /// Releases the guard without recording a change.
    pub fn unchanged(mut self) {
        self.close();
        if self.new || self.is_empty() {
            self.remove_key();
        }
    }

    /// Marks the edit as finished. Updates the count of data, the database's index of expiring elements, and its counts of
    /// the keys that need a newer RDB version.
    fn close(&mut self) {
        self.done = true;
        if let Some(before) = self.bytes_before {
            let after = self.heap_bytes();
            self.stripe.dbs[self.db as usize]
                .table
                .note_resized(before, after);
            if T::KIND == Kind::Stream && self.effects.journal.needs(self.db, self.key) {
                self.exchange_old_nodes();
            }
        }
        if matches!(T::KIND, Kind::Hash | Kind::Set) {
            let db = &mut self.stripe.dbs[self.db as usize];
            let next_expiry = db.table.get(self.pos).next_element_expiry();
            self.keyspace
                .note_fields(db, self.key, self.next_expiry, next_expiry);
        }
        if T::KIND == Kind::Stream {
            let db = &mut self.stripe.dbs[self.db as usize];
            db.features
                .update(self.features, db.table.get(self.pos).counted_features());
        }
    }

    fn record(&mut self, event: Option<Event>, changes: u64) {
        self.close();
        self.effects.dirty += changes;
        self.stripe.touch(self.db, self.key);
        note_touched(self.effects, self.db, self.key);
        if self.new && !self.is_empty() {
            if self.stripe.is_awaited(self.db, self.key) {
                self.effects.ready.push((self.db, self.key.into()));
            }
            self.announce();
        }
        // A blocked client may be waiting for an existing list to grow (BLMOVEM EXACTLY).
        if T::KIND == Kind::List {
            self.wake();
        }
        if let Some(event) = event {
            self.effects.event(self.db, event, self.key);
        }
        if self.is_empty() {
            self.remove_key();
            if !self.unannounced && event.is_some() {
                self.effects.event(self.db, Event::DEL, self.key);
            }
        }
    }

    /// Records the `new` keyspace event if this edit creates the key. The event is recorded only once, before any other
    /// event for the key.
    fn announce(&mut self) {
        if std::mem::take(&mut self.unannounced) {
            self.effects.event(self.db, Event::NEW, self.key);
        }
    }

    fn remove_key(&mut self) {
        save_pre_image(self.stripe, self.db, self.pos);
        let entry = remove_entry(self.keyspace, &mut self.stripe.dbs[self.db as usize], self.pos);
        self.effects.retire(self.db, self.key, entry);
    }
}

impl<T: Collection> Edit<'_, T> {
    /// Adds the names in `fields` to the keyspace events for this edit. Does nothing unless the collection is a hash
    /// and subkey notifications are enabled.
    #[inline]
    pub fn note_fields<'f>(&mut self, fields: impl IntoIterator<Item = &'f [u8]>) {
        if T::KIND == Kind::Hash && self.effects.want_subkeys {
            self.effects.subkeys.extend(fields.into_iter().map(Box::from));
        }
    }
}

impl<T: Collection> Deref for Edit<'_, T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        T::of(self.stripe.dbs[self.db as usize].table.get(self.pos).value())
            .expect("the type was checked when the Edit was created")
    }
}

impl<T: Collection> Edit<'_, T> {
    /// Returns the collection for a change whose earlier state the caller has saved.
    #[inline]
    pub(super) fn unsaved(&mut self) -> &mut T {
        if self.bytes_before.is_none() {
            save_pre_image(self.stripe, self.db, self.pos);
            self.bytes_before = Some(self.heap_bytes());
        }
        let entry = self.stripe.dbs[self.db as usize]
            .table
            .get_mut_unmeasured(self.pos);
        T::of_mut(entry.value_mut()).expect("the type was checked when the Edit was created")
    }

    /// Returns `true` if the caller must pass what it destroys to [`Self::save_part`]. A collection in a compact encoding
    /// is saved as a whole instead, which also keeps its order.
    #[inline]
    pub(super) fn saves_parts(&mut self) -> bool {
        if self.needs_undo && !matches!(self.value().encoding(), "hashtable" | "skiplist" | "quicklist") {
            self.save_whole();
        }
        self.needs_undo
    }

    pub(super) fn save_part(&mut self, old: OldState) {
        self.effects.journal.push(self.db, self.key, old);
    }

    pub(super) fn value(&self) -> ValueRef<'_> {
        self.stripe.dbs[self.db as usize].table.get(self.pos).value()
    }

    /// Lets the journal undo any change that this edit makes.
    #[inline(never)]
    fn save_whole(&mut self) {
        self.needs_undo = false;
        self.unsaved();
        let entry = self.stripe.dbs[self.db as usize]
            .table
            .get_mut_unmeasured(self.pos);
        let journal = &mut self.effects.journal;
        if let ValueMut::Stream(stream) = entry.value_mut() {
            if journal.stream(self.db, self.key).is_none() {
                journal.push(self.db, self.key, OldState::Stream(Box::new(stream.save())));
            }
            self.exchange_old_nodes();
        } else {
            journal.push(self.db, self.key, OldState::copy(entry));
        }
    }

    fn exchange_old_nodes(&mut self) {
        let entry = self.stripe.dbs[self.db as usize]
            .table
            .get_mut_unmeasured(self.pos);
        if let (ValueMut::Stream(stream), Some(old)) =
            (entry.value_mut(), self.effects.journal.stream(self.db, self.key))
        {
            stream.exchange_old_nodes(old);
        }
    }
}

impl<T: ExtensionCollection> Edit<'_, T> {
    /// Calls `change`, which returns a function that undoes it. That saves the journal a duplicate of the value. The second
    /// argument of `change` is `false` if the function will not be called.
    pub fn change_with_undo<U>(&mut self, change: impl FnOnce(&mut T, bool) -> U)
    where
        U: FnOnce(&mut T) + Send + Sync + 'static,
    {
        let needs_undo = self.needs_undo;
        let undo = change(self.unsaved(), needs_undo);
        if needs_undo {
            self.save_part(OldState::Extension(Box::new(|value| {
                undo(value.downcast_mut().expect("later changes have been undone"));
            })));
        }
    }
}

/// Allows any change. The journal then saves the whole value, unless it is a stream. The methods in `elements.rs` save less.
impl<T: Collection> DerefMut for Edit<'_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        if self.needs_undo {
            self.save_whole();
        }
        self.unsaved()
    }
}

impl<T: Collection> Drop for Edit<'_, T> {
    fn drop(&mut self) {
        if !self.done {
            debug_assert!(
                std::thread::panicking(),
                "an Edit must be finished or given back as unchanged"
            );
            // A command that is refused for its memory unwinds before its first change.
            if self.new || self.bytes_before.is_some() {
                self.record(None, 1);
            }
        }
        if T::KIND == Kind::Hash {
            self.effects.subkeys.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::keyspace::StripeSet;
    use crate::types::set::{Set, SetLimits};

    #[test]
    fn quiet_change_marks_a_migrating_key_without_triggering_watch() {
        let (keyspace, mut effects) = (Keyspace::new(1, 1), Effects::default());
        let (mut locked, mut rng) = (keyspace.lock(&StripeSet::All), SmallRng::seed_from_u64(1));
        let mut d = Data::new(&mut locked, 0, 1_000, &mut effects, &mut rng);
        let change = |d: &mut Data<'_, '_>, member: &[u8]| {
            let mut set = d.edit_or_create::<Set>(b"k").expect("a set");
            set.insert(member, &SetLimits::default());
            set.finish_quietly(1);
        };
        change(&mut d, b"1");
        let flag = Arc::new(AtomicBool::new(false));
        d.locked().stripe(0).watch(0, b"k", &flag);
        d.locked().stripe(0).begin_transfer(0, b"k");
        assert!(d.locked().stripe(0).in_transit(0, b"k"));
        assert!(!d.locked().stripe(0).end_transfer(0, b"k"));
        d.locked().stripe(0).begin_transfer(0, b"k");
        change(&mut d, b"2");
        assert!(d.locked().stripe(0).end_transfer(0, b"k") && !flag.load(Ordering::Relaxed));
        d.locked().stripe(0).unwatch(0, b"k", &flag);
        assert_eq!(d.locked().stripe(0).interest(), (0, 0));
    }
}
