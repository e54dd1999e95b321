//! Data access. Every read and write of a key goes through [`Data`], which expires keys lazily, records accesses,
//! notifies watchers and records [`Effects`]. The caller passes in the current time.
//!
//! Values can be modified only through an [`Edit`] guard, so every change is recorded. The guard assumes that the value
//! has changed unless the caller explicitly reports otherwise.
//!
//! Must not know: commands, replies, the log, the clock.

mod collection;
mod databases;
mod edit;
mod elements;
mod fields;
mod journal;
mod load;
mod protection;
mod read;

mod string;
mod text;
mod warm;

pub use collection::{Collection, ExtensionCollection};
pub use edit::Edit;
pub use journal::Journal;
pub use load::NewValue;
pub use protection::ProtectedCounts;

pub use string::{EditStr, StrRef};
pub use text::raw_string;
pub use warm::{WarmError, Warming};

use holdfast_base_memory::request;
use rand::rngs::SmallRng;

use self::journal::OldState;
use crate::access::AccessPolicy;
use crate::effects::{Class, Effects, Event, Garbage, Removal, RemovalCause};
use crate::encoding::entry::Entry;
use crate::encoding::table::Pos;
use crate::evict::Victim;
use crate::features::DataFeatures;
use crate::keyspace::{Db, HashCache, HashedKey, KeyHash, Keyspace, Locked, Stripe};
use crate::slot::key_slot;
use crate::snapshot::{self, SnapshotCut};
use crate::value::{Kind, Value, ValueMut, ValueRef};

/// The key holds a value of another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Operation against a key holding the wrong kind of value")]
pub struct WrongType;

/// How the expiry is handled when a value is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Remove the expiry.
    Clear,
    /// Keep the current expiry.
    Keep,
    /// Expire at this Unix time, in milliseconds.
    At(i64),
}

/// How a lookup handles an expired key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnExpired {
    /// Remove the key (on a primary).
    Remove,
    /// Treat the key as missing, but do not delete it. Replicas do this, because only the primary deletes expired keys.
    Hide,
    /// Treat the key as not expired (while loading or applying the primary's stream).
    Ignore,
}

/// The handle through which one command reads and writes keys. It covers only the stripes that the command has locked.
#[derive(Debug)]
pub struct Data<'a, 'k> {
    locked: &'a mut Locked<'k>,
    /// Selected database.
    pub db: u32,
    /// Unix time in milliseconds, the same for the whole command.
    pub now_ms: i64,
    /// The command's recorded effects.
    pub effects: &'a mut Effects,
    /// How accesses are recorded.
    pub access: AccessPolicy,
    /// How expired keys are handled.
    pub on_expired: OnExpired,
    /// True if the command is a write. [`Data::get`] then hides no element of a hash or set, because a replica that
    /// repeats the command would see that element.
    pub is_write: bool,
    /// Random number generator.
    pub rng: &'a mut SmallRng,
    hashes: HashCache<'a>,
}

impl<'a, 'k> Data<'a, 'k> {
    /// Creates a view of database `db` in the locked stripes at time `now_ms`.
    #[inline]
    pub fn new(
        locked: &'a mut Locked<'k>,
        db: u32,
        now_ms: i64,
        effects: &'a mut Effects,
        rng: &'a mut SmallRng,
    ) -> Self {
        Self {
            locked,
            db,
            now_ms,
            effects,
            access: AccessPolicy::default(),
            on_expired: OnExpired::Remove,
            is_write: false,
            rng,
            hashes: HashCache::default(),
        }
    }

    /// Supplies hashes that the caller has already computed, in the order in which the command uses the keys.
    #[inline]
    pub fn cache_hashes(&mut self, keys: &'a [HashedKey<'a>]) {
        self.hashes = HashCache::new(keys);
    }

    /// Returns the keyspace.
    pub fn keyspace(&self) -> &'k Keyspace {
        self.locked.keyspace()
    }

    /// Returns the locked stripes, for commands that work on whole databases.
    pub fn locked(&mut self) -> &mut Locked<'k> {
        self.locked
    }

    /// Releases the current stripe and locks `stripe` instead. This lets a command scan all stripes without blocking
    /// other commands. See [`Locked::switch_stripe`].
    pub fn switch_stripe(&mut self, stripe: u16) {
        self.locked.switch_stripe(stripe);
    }

    /// Returns `true` if MIGRATE is moving the key to another server.
    pub fn is_in_transit(&self, key: &[u8]) -> bool {
        let stripe = self.keyspace().stripe_of(self.hash(key).slot);
        self.locked.stripe_ref(stripe).in_transit(self.db, key)
    }

    #[inline(always)]
    fn hash(&self, key: &[u8]) -> KeyHash {
        self.hashes.hash(self.keyspace(), key)
    }

    /// Finds a key, even if it has expired.
    fn locate(&mut self, db: u32, key: &[u8]) -> Option<(u16, Pos)> {
        let h = self.hash(key);
        let s = self.keyspace().stripe_of(h.slot);
        Some((s, self.locked.stripe(s).dbs[db as usize].table.find(h.hash, key)?))
    }

    /// Finds a live key. An expired key is handled according to `on_expired`.
    #[inline]
    fn find(&mut self, key: &[u8]) -> Option<(u16, Pos)> {
        self.find_in(self.db, key)
    }

    #[inline(never)]
    fn find_in(&mut self, db: u32, key: &[u8]) -> Option<(u16, Pos)> {
        self.find_inline(db, key)
    }

    /// Finds a live key in database `db`. Only the most frequent callers inline this code.
    #[inline(always)]
    fn find_inline(&mut self, db: u32, key: &[u8]) -> Option<(u16, Pos)> {
        let h = self.hash(key);
        let s = self.keyspace().stripe_of(h.slot);
        let d = &self.locked.stripe(s).dbs[db as usize];
        let (pos, entry) = d.table.find_entry(h.hash, key)?;
        match entry.expire_at_ms() {
            Some(at) if at <= self.now_ms => self.expired(db, s, pos),
            Some(_) | None if d.fields.is_due(self.now_ms) => self.expire_fields(db, s, pos, key),
            Some(_) | None => Some((s, pos)),
        }
    }

    #[cold]
    fn expired(&mut self, db: u32, s: u16, pos: Pos) -> Option<(u16, Pos)> {
        match self.on_expired {
            OnExpired::Ignore => Some((s, pos)),
            OnExpired::Hide => None,
            OnExpired::Remove => {
                request::uninterrupted(|| self.remove_silently(db, s, pos, RemovalCause::Expired));
                None
            }
        }
    }

    fn remove_silently(&mut self, db: u32, s: u16, pos: Pos, why: RemovalCause) {
        let keyspace = self.keyspace();
        let stripe = self.locked.stripe(s);
        save_pre_image(stripe, db, pos);
        let entry = remove_entry(keyspace, &mut stripe.dbs[db as usize], pos);
        let key: Box<[u8]> = entry.key().into();
        stripe.touch(db, &key);
        signal_key_removed(self.effects, stripe, db, &key, &entry);
        let kind = entry.kind();
        self.effects.retire(db, &key, entry);
        note_touched(self.effects, db, &key);
        match why {
            RemovalCause::Expired => self.effects.event(db, Event::EXPIRED, &key),
            RemovalCause::Evicted => self.effects.event(db, Event::EVICTED, &key),
            RemovalCause::Emptied => self.notify_emptied(db, &key, kind),
        }
        self.effects.removals.push(Removal { db, key, why });
    }

    fn entry(&mut self, s: u16, pos: Pos) -> &Entry {
        let db = self.db as usize;
        self.locked.stripe(s).dbs[db].table.get(pos)
    }

    /// Sets a key to a value of any type.
    pub fn set(&mut self, key: &[u8], value: Value, expiry: Expiry, event: Event) {
        self.set_with(key, expiry, event, |_, _| false, |at| Entry::new(key, value, at));
    }

    /// Sets a key. `overwrite` tries to do so without changing the entry's size, and `create` returns a new entry.
    fn set_with(
        &mut self,
        key: &[u8],
        expiry: Expiry,
        event: Event,
        overwrite: impl FnOnce(&mut Entry, Option<i64>) -> bool,
        create: impl FnOnce(Option<i64>) -> Entry,
    ) {
        let db = self.db;
        match self.find_inline(db, key) {
            Some((s, pos)) => {
                let (access, now_ms, keyspace) = (&self.access, self.now_ms, self.keyspace());
                let stripe = self.locked.stripe(s);
                save_pre_image(stripe, db, pos);
                let d = &mut stripe.dbs[db as usize];
                let table = &mut d.table;
                let mut entry = table.get_mut_unmeasured(pos);
                let had = entry.expire_at_ms();
                let next_field = entry.next_element_expiry();
                let at = match expiry {
                    Expiry::Clear => None,
                    Expiry::Keep => had,
                    Expiry::At(ms) => Some(ms),
                };
                let old_kind = entry.kind();
                let old_features = entry.counted_features();
                if old_features != DataFeatures::NONE {
                    d.tags.remove(entry);
                }
                if self.effects.journal.needs(db, key) || !overwrite(entry, at) {
                    let old = table.get_mut(pos).swap_payload(create(at));
                    self.effects.retire(db, key, old);
                    entry = table.get_mut_unmeasured(pos);
                }
                let new_features = entry.counted_features();
                d.features.update(old_features, new_features);
                if new_features != DataFeatures::NONE {
                    d.tags.add(entry);
                }
                access.record(entry, now_ms, self.rng);
                let changed_kind = entry.kind() != old_kind;
                let new_next_field = entry.next_element_expiry();
                if at != had {
                    d.protected.note_expiry(entry, had.is_some());
                    table.note_expiry(pos, had.is_some());
                }
                keyspace.note_fields(d, key, next_field, new_next_field);
                if changed_kind && stripe.is_awaited(db, key) {
                    self.effects.ready.push((db, key.into()));
                }

                // Incrementing or appending to a string does not count as overwriting it.
                if event.0 != Class::String || event == Event::SET {
                    self.effects.overwritten(db, key, changed_kind);
                }
                record_change(stripe, self.effects, db, key, event);
            }
            None => {
                let at = match expiry {
                    Expiry::Clear | Expiry::Keep => None,
                    Expiry::At(ms) => Some(ms),
                };
                let (s, _) = self.insert_prebuilt(db, key, create(at));
                self.announce_new(db, key);
                self.changed_in_stripe(s, db, key, event);
            }
        }
    }

    /// Deletes a key. Returns `false` if it did not exist.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let Some((s, pos)) = self.find(key) else {
            return false;
        };
        let entry = self.remove_at(self.db, s, pos, key);
        self.effects.retire(self.db, key, entry);
        self.changed(self.db, key, Event::DEL);
        true
    }

    /// Removes a key and returns its value and expiry. The caller must pass the value to [`Data::put`] next, and
    /// record the change with [`Data::changed`].
    pub fn take(&mut self, key: &[u8]) -> Option<(Value, Option<i64>)> {
        let (s, pos) = self.find(key)?;
        let entry = self.remove_at(self.db, s, pos, key);
        let header = || OldState::Taken(journal::with_value(&entry, Value::Int(0)));
        self.effects.journal.note(self.db, key, header);
        let at = entry.expire_at_ms();
        Some((entry.into_value(), at))
    }

    fn remove_at(&mut self, db: u32, s: u16, pos: Pos, key: &[u8]) -> Entry {
        let keyspace = self.keyspace();
        let stripe = self.locked.stripe(s);
        save_pre_image(stripe, db, pos);
        let entry = remove_entry(keyspace, &mut stripe.dbs[db as usize], pos);
        stripe.touch(db, key);
        signal_key_removed(self.effects, stripe, db, key, &entry);
        entry
    }

    /// Stores a value under a key in any database, replacing any existing value. The caller records the change with
    /// [`Data::changed`].
    ///
    /// Returns `None` if the key is new, or `Some(type_changed)` if a value was replaced. The caller records its own
    /// events first, and then passes `type_changed` to [`Effects::overwritten`].
    pub fn put(&mut self, db: u32, key: &[u8], value: Value, expire_at_ms: Option<i64>) -> Option<bool> {
        let (mut old_kind, mut is_protected) = (None, false);
        if let Some((s, pos)) = self.find_in(db, key) {
            let entry = self.locked.stripe(s).dbs[db as usize].table.get(pos);
            (old_kind, is_protected) = (Some(entry.kind()), entry.is_protected());
            let old = self.remove_at(db, s, pos, key);
            self.effects.retire(db, key, old);
        }
        let mut value = value;
        journal::note_moved(&mut value, db, key);
        let mut entry = Entry::new(key, value, expire_at_ms);
        entry.set_access(self.access.fresh(self.now_ms));
        let (s, pos) = self.insert_as_is(db, key, entry);
        if self.effects.journal.is_on() {
            self.effects.journal.push(db, key, OldState::Put);
        }
        let kind = self.locked.stripe(s).dbs[db as usize].table.get(pos).kind();
        if is_protected {
            self.set_protection(db, key, true);
        }
        self.announce_new(db, key);
        old_kind.map(|old_kind| old_kind != kind)
    }

    fn insert_entry(&mut self, db: u32, key: &[u8], value: Value, expire_at_ms: Option<i64>) -> (u16, Pos) {
        self.insert_prebuilt(db, key, Entry::new(key, value, expire_at_ms))
    }

    fn insert_prebuilt(&mut self, db: u32, key: &[u8], mut entry: Entry) -> (u16, Pos) {
        entry.set_access(self.access.fresh(self.now_ms));
        self.effects.journal.note(db, key, || OldState::Missing);
        self.insert_as_is(db, key, entry)
    }

    /// Inserts the entry of a missing key, without a record in the journal.
    #[inline]
    fn insert_as_is(&mut self, db: u32, key: &[u8], mut entry: Entry) -> (u16, Pos) {
        request::begin_change();
        let h = self.hash(key);
        let keyspace = self.keyspace();
        let s = keyspace.stripe_of(h.slot);
        let stripe = self.locked.stripe(s);
        entry.set_epoch(stripe.epoch);
        let d = &mut stripe.dbs[db as usize];
        d.note_added(&entry);
        keyspace.note_fields(d, key, None, entry.next_element_expiry());
        let pos = d.table.insert(h.hash, entry, |k| keyspace.table_hash(k));
        (s, pos)
    }

    fn announce_new(&mut self, db: u32, key: &[u8]) {
        let h = self.hash(key);
        let s = self.keyspace().stripe_of(h.slot);
        if self.locked.stripe(s).is_awaited(db, key) {
            self.effects.ready.push((db, key.into()));
        }
        self.effects.event(db, Event::NEW, key);
    }

    /// Sets the expiry (Unix ms), or removes it if `at` is `None`. Returns `false` if the key does not exist. The
    /// caller must record the event with [`Data::changed`], because the event name depends on the command.
    pub fn set_expire_at_ms(&mut self, key: &[u8], at: Option<i64>) -> bool {
        let Some((s, pos)) = self.find(key) else {
            return false;
        };
        let db = self.db as usize;
        let stripe = self.locked.stripe(s);
        save_pre_image(stripe, self.db, pos);
        let Db { table, protected, .. } = &mut stripe.dbs[db];
        let mut entry = table.get_mut(pos);
        let had = entry.has_expiry();
        (self.effects.journal).note(self.db, key, || OldState::Expiry(entry.expire_at_ms()));
        entry.set_expire_at_ms(at);
        protected.note_expiry(&entry, had);
        drop(entry);
        table.note_expiry(pos, had);
        true
    }

    /// Sets a key's LRU or LFU access clock, for example for RESTORE.
    pub fn set_access(&mut self, key: &[u8], clock: u32) {
        if let Some((s, pos)) = self.find(key) {
            let db = self.db as usize;
            self.locked.stripe(s).dbs[db].table.get_mut(pos).set_access(clock);
        }
    }

    /// Records one change to a key: notifies watchers, records the event and marks the command for propagation.
    pub fn changed(&mut self, db: u32, key: &[u8], event: Event) {
        let h = self.hash(key);
        let s = self.keyspace().stripe_of(h.slot);
        self.changed_in_stripe(s, db, key, event);
    }

    #[inline]
    fn changed_in_stripe(&mut self, s: u16, db: u32, key: &[u8], event: Event) {
        record_change(self.locked.stripe(s), self.effects, db, key, event);
    }

    /// Removes a key that was chosen for eviction. Its stripe must have stayed locked since then. A key that has
    /// already expired is reported as expired.
    pub fn evict(&mut self, victim: Victim) {
        let Victim { stripe, db, pos } = victim;
        let entry = self.locked.stripe(stripe).dbs[db as usize].table.get(pos);
        let why = match entry.expire_at_ms() {
            Some(at) if at <= self.now_ms => RemovalCause::Expired,
            Some(_) | None => RemovalCause::Evicted,
        };
        self.remove_silently(db, stripe, pos, why);
    }

    /// Returns the keys in the slot of `key` that its value links to (ADR 0078).
    pub fn links_in_slot(&mut self, db: u32, key: &[u8]) -> Vec<Box<[u8]>> {
        let (slot, mut links) = (self.hash(key).slot, Vec::new());
        if let Some((s, pos)) = self.locate(db, key)
            && let ValueRef::Extension(value) = self.locked.stripe(s).dbs[db as usize].table.get(pos).value()
        {
            value.for_each_link(&mut |link| links.extend((key_slot(link) == slot).then(|| link.into())));
        }
        links
    }

    /// Removes a key if it has expired.
    pub fn expire_if_due(&mut self, key: &[u8]) {
        let _gone = self.find(key);
    }

    /// Removes the expired keys from the table bucket that `hash` maps to.
    ///
    /// Each call also makes progress on field expiry: it removes expired fields from at most one key in the same
    /// stripe.
    pub fn expire_in_bucket(&mut self, hash: KeyHash) {
        /// Maximum number of keys removed per call. The limit is larger than a bucket's capacity, because each removal
        /// can move another key from the overflow list into the bucket.
        const MAX_EXPIRED_KEYS: usize = 16;
        let s = self.keyspace().stripe_of(hash.slot);
        let (db, now_ms, keyspace) = (self.db, self.now_ms, self.keyspace());
        for _ in 0..MAX_EXPIRED_KEYS {
            let table = &self.locked.stripe(s).dbs[db as usize].table;
            let Some(pos) = table.expired_in_bucket(hash.hash, now_ms) else {
                break;
            };
            if keyspace.hidden.has(table.get(pos).key()) {
                break;
            }
            self.remove_silently(db, s, pos, RemovalCause::Expired);
        }
        let fields = &self.locked.stripe(s).dbs[db as usize].fields;
        let key: Option<Box<[u8]>> = fields.due(now_ms, 1).next().map(Into::into);
        if let Some(key) = key.filter(|key| !self.keyspace().hidden.has(key)) {
            self.expire_fields_if_due(&key);
        }
    }
}

impl Db {
    /// Returns `true` if [`Data::expire_in_bucket`] has expired keys or fields to remove. If nothing has expired, the
    /// check costs only two comparisons.
    #[inline]
    pub fn has_expired_in_bucket(&self, hash: KeyHash, now_ms: i64) -> bool {
        self.fields.is_due(now_ms) || self.table.expired_in_bucket(hash.hash, now_ms).is_some()
    }
}

/// Called before an entry is changed or removed. If a snapshot is in progress and has not reached the entry yet, saves
/// the current value for that snapshot. Also shows it to the stripe's observer, and drops its cold copy.
#[inline(always)]
fn save_pre_image(stripe: &mut Stripe, db: u32, pos: Pos) {
    request::begin_change();
    if stripe.saves_pre_images {
        save_for_readers(stripe, db, pos);
    }
}

#[cold]
fn save_for_readers(stripe: &mut Stripe, db: u32, pos: Pos) {
    let Db {
        table,
        cut_db,
        copies,
        ..
    } = &mut stripe.dbs[db as usize];
    let entry = &mut *table.get_mut(pos);
    copies.remove(entry.key());
    (stripe.observer).take_if(|observer| !observer.before_change(db, entry));
    stripe.saves_pre_images = stripe.observer.is_some() || stripe.snapshot.is_some() || stripe.keeps_copies;
    if let Some(cut) = &stripe.snapshot
        && entry.epoch() != stripe.epoch
    {
        snapshot::keep(cut, entry, stripe.epoch, db, *cut_db);
    }
}

/// Removes an entry from a database's table and from the field expiry index.
fn remove_entry(keyspace: &Keyspace, db: &mut Db, pos: Pos) -> Entry {
    let entry = db.table.remove(pos, |k| keyspace.table_hash(k));
    db.note_removed(&entry);
    keyspace.note_fields(db, entry.key(), entry.next_element_expiry(), None);
    entry
}

#[inline(always)]
fn record_change(stripe: &mut Stripe, effects: &mut Effects, db: u32, key: &[u8], event: Event) {
    stripe.touch(db, key);
    note_touched(effects, db, key);
    effects.dirty += 1;
    effects.event(db, event, key);
}

#[inline(always)]
fn note_touched(effects: &mut Effects, db: u32, key: &[u8]) {
    if effects.want_touched {
        effects.push_touched(db, key);
    }
}

/// Wakes the clients blocked on a removed key, if the key held a stream. Clients in XREADGROUP must get an error,
/// because their consumer group was removed with the stream.
fn signal_key_removed(effects: &mut Effects, stripe: &Stripe, db: u32, key: &[u8], entry: &Entry) {
    if entry.kind() == Kind::Stream && stripe.is_awaited(db, key) {
        effects.ready.push((db, key.into()));
    }
}

/// A value is freed immediately if it consists of at most this many allocations (see `free_effort`). Larger values are
/// queued and freed later.
const MAX_INLINE_FREE_EFFORT: usize = 64;

#[inline]
fn discard_entry(effects: &mut Effects, entry: Entry) {
    if let Some(value) = entry.into_owned() {
        discard(effects, value);
    }
}

fn discard(effects: &mut Effects, mut value: Value) {
    if let Some(big) = ValueMut::of(&mut value).into_undoable_open()
        && let Some(origin) = big.origin().cloned()
    {
        return SnapshotCut::of(&origin).removed(&origin, value);
    }
    if value.free_effort() > MAX_INLINE_FREE_EFFORT
        || matches!(&value, Value::Heap(h) if h.as_slice().len() > 1 << 20)
    {
        effects.garbage.push(Garbage::Value(value));
    }
}
