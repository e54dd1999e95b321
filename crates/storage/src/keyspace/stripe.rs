//! A stripe: the data that one lock protects. It holds the keys of some hash slots. For those keys, it also tracks
//! WATCH, blocked clients and migrations.
//!
//! Must not know: the other stripes, commands, time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::Locked;
use super::db_list::DbList;
use super::versions::KeyVersions;
use super::waiting::{WaitQueue, WaitTicket, Waiting};
use crate::cold::Copies;
use crate::data::ProtectedCounts;
use crate::encoding::entry::Entry;
use crate::encoding::table::KeyTable;
use crate::features::{DataFeatures, FeatureCounts};
use crate::field_expiry::FieldIndex;
use crate::snapshot::SnapshotCut;
use crate::tag_index::TagIndex;

/// The part of a database that is stored in one stripe.
#[derive(Debug, Default)]
#[repr(C)] // keeps the fields that every lookup uses at the start
pub struct Db {
    /// The keys.
    pub table: KeyTable,
    /// Hashes whose fields expire.
    pub fields: FieldIndex,
    /// Counts the keys that older RDB versions cannot store.
    pub(crate) features: FeatureCounts,
    /// The number that this database had when the running snapshot started. SWAPDB may have changed the number since.
    /// Unused if this part was created later, because the snapshot then needs none of its keys.
    pub(crate) cut_db: u32,
    /// The bucket at which eviction continues its sweep. Tables have far fewer than 2^32 buckets.
    pub(crate) eviction_hand: u32,
    /// The position in this table where the running snapshot continues its scan. `None` once the table is fully
    /// scanned.
    pub(crate) unwalked: Option<u64>,
    /// The cold copies of hot values.
    pub(crate) copies: Copies,
    /// The keys whose values have tags.
    pub tags: TagIndex,
    /// Counts the keys that are protected from eviction.
    pub protected: ProtectedCounts,
}

impl Db {
    /// Counts and indexes an entry that is about to be inserted into the table.
    #[inline(always)]
    pub(crate) fn note_added(&mut self, entry: &Entry) {
        self.protected.add(entry);
        let features = entry.counted_features();
        if features != DataFeatures::NONE {
            self.features.update(DataFeatures::NONE, features);
            self.tags.add(entry);
        }
    }

    /// Reverses [`Self::note_added`] for an entry that was removed from the table.
    #[inline(always)]
    pub(crate) fn note_removed(&mut self, entry: &Entry) {
        self.protected.remove(entry);
        let features = entry.counted_features();
        if features != DataFeatures::NONE {
            self.features.update(features, DataFeatures::NONE);
            self.tags.remove(entry);
        }
    }
}

/// Sees the keys of a stripe before they are changed or removed. It does not see flushes and swaps of databases.
pub trait PreImageObserver: std::fmt::Debug + Send + Sync {
    /// Called with the stripe locked, possibly several times for one change. Returns `false` to stop observing the
    /// stripe.
    fn before_change(&self, db: u32, entry: &Entry) -> bool;
}

/// A client's WATCH flag. It is set when a watched key changes.
pub type WatchFlag = Arc<AtomicBool>;

/// The parties that need to know when a key changes: clients that WATCH it, and a migration that is sending it.
#[derive(Debug, Default)]
struct KeyWatchers {
    /// The flags of the clients that WATCH this key, indexed by the flag's memory address. A flag is removed once it
    /// has been set.
    flags: BTreeMap<usize, WatchFlag>,
    /// `Some` while the key is being migrated to another server. The inner flag is set if the key changes during the
    /// migration.
    in_transit: Option<AtomicBool>,
}

impl KeyWatchers {
    fn touch(&self) {
        self.flags.values().for_each(|f| f.store(true, Ordering::Release));
        self.touch_quietly();
    }

    fn touch_quietly(&self) {
        if let Some(changed) = &self.in_transit {
            changed.store(true, Ordering::Release);
        }
    }

    fn is_over(&self) -> bool {
        self.flags.is_empty() && self.in_transit.is_none()
    }
}

type KeyMap<T> = HashMap<(u32, Box<[u8]>), T, foldhash::fast::RandomState>;
type Queues = HashMap<Box<[u8]>, WaitQueue, foldhash::fast::RandomState>;

/// The data protected by one lock: the keys of some hash slots in all databases, with their watchers and blocked
/// clients.
#[derive(Debug, Default)]
#[repr(C)] // keeps the fields that every command uses next to the lock
pub struct Stripe {
    /// Log offset just past this stripe's most recent change, or 0 if no change has been logged.
    pub(super) logged_to: u64,
    /// True if `snapshot`, `observer` or `keeps_copies` may be set, so that a write needs only one test for all.
    pub(crate) saves_pre_images: bool,
    /// True if a database may have [`Copies`].
    pub(crate) keeps_copies: bool,
    /// Keys that are being watched for changes.
    watched: KeyMap<KeyWatchers>,
    /// This stripe's part of each database.
    pub dbs: DbList<Db>,
    /// Empty until [`Locked::may_have_changed_since`] is first called.
    pub(super) versions: OnceLock<Arc<KeyVersions>>,
    /// Snapshot generation number, incremented when a snapshot starts. The snapshot copies this number into each entry
    /// that it saves, so that no entry is saved twice.
    pub(crate) epoch: u8,
    /// Number of snapshots aborted since the last completed one.
    pub(crate) unfinished: u8,
    /// Queues of blocked clients, indexed by database and key. A queue is removed when it becomes empty.
    awaited: BTreeMap<u32, Queues>,
    /// The keys that a slow command is using. [`Stripe::split_off`] has temporarily moved them out of this stripe.
    /// Empty at all other times.
    pub(super) reserved: BTreeSet<Box<[u8]>>,
    /// The running snapshot, if it has not yet finished scanning this stripe.
    pub(crate) snapshot: Option<Arc<SnapshotCut>>,
    pub(crate) observer: Option<Arc<dyn PreImageObserver>>,
}

impl Locked<'_> {
    /// Runs `work`, whose changes no watcher notices. It must undo them.
    pub fn unwatched<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let in_use = self.each().filter(|(_, stripe)| !stripe.watched.is_empty());
        let taken: Vec<_> = in_use
            .map(|(number, stripe)| (number, std::mem::take(&mut stripe.watched)))
            .collect();
        let result = work(self);
        for (number, watched) in taken {
            self.stripe(number).watched = watched;
        }
        result
    }

    /// Returns a key's expiry in Unix ms, even if that time has passed. The key's stripe must be locked.
    pub fn stored_expiry_ms(&self, db: u32, key: &[u8]) -> Option<i64> {
        let hash = self.keyspace().hash(key);
        let table = &self.stripe_ref(self.keyspace().stripe_of(hash.slot)).dbs[db as usize].table;
        table.find_entry(hash.hash, key)?.1.expire_at_ms()
    }
}

impl Stripe {
    /// Creates an empty stripe.
    pub(super) fn new(databases: u32) -> Self {
        Self {
            dbs: DbList::new(databases as usize),
            ..Self::default()
        }
    }

    /// Moves `keys` into a new stripe and returns that stripe. Each key name is moved in all databases, together with
    /// its watchers and blocked clients.
    pub(super) fn split_off(&mut self, keys: BTreeSet<Box<[u8]>>, hash: impl Fn(&[u8]) -> u64) -> Self {
        let empty = |db: &Db| Db {
            cut_db: db.cut_db,
            unwalked: db.unwalked,
            ..Db::default()
        };
        let mut part = Self {
            dbs: self.dbs.map(empty),
            logged_to: self.logged_to,
            versions: self.versions.clone(),
            saves_pre_images: self.saves_pre_images,
            snapshot: self.snapshot.clone(),
            observer: self.observer.clone(),
            epoch: self.epoch,
            ..Self::default()
        };
        keys.iter().for_each(|key| self.move_key(key, &mut part, &hash));
        self.reserved = keys;
        part
    }

    /// Reverses [`Stripe::split_off`]: moves the keys from `part` back into this stripe. Both stripes may have changed
    /// since the split, and those changes are kept.
    pub(super) fn join(&mut self, part: &mut Self, hash: impl Fn(&[u8]) -> u64) {
        for key in std::mem::take(&mut self.reserved) {
            part.move_key(&key, self, &hash);
            // A table of versions that is younger than the split has not seen the changes in `part`.
            if part.versions.get().map(Arc::as_ptr) != self.versions.get().map(Arc::as_ptr) {
                self.note_version(&key);
            }
        }
        self.logged_to = self.logged_to.max(part.logged_to);
        debug_assert!(
            part.dbs.iter().all(|db| db.table.is_empty()),
            "a command created an undeclared key"
        );
    }

    fn move_key(&mut self, key: &[u8], target: &mut Self, hash: &impl Fn(&[u8]) -> u64) {
        let key_hash = hash(key);
        for db in 0..self.dbs.len() as u32 {
            if let Some(pos) = self.dbs[db as usize].table.find(key_hash, key) {
                let (from, to) = (&mut self.dbs[db as usize], &mut target.dbs[db as usize]);
                let entry = from.table.remove(pos, hash);
                from.fields.note(key, entry.next_element_expiry(), None);
                to.fields.note(key, None, entry.next_element_expiry());
                from.note_removed(&entry);
                to.note_added(&entry);
                to.table.insert(key_hash, entry, hash);
                if let Some(copy) = from.copies.remove(key) {
                    target.keep_copy(db, copy);
                }
            }
            if !self.watched.is_empty() {
                target
                    .watched
                    .extend(self.watched.remove_entry(&(db, key.into())));
            }
        }
        self.awaited.retain(|db, queues| {
            if let Some((key, queue)) = queues.remove_entry(key) {
                target.awaited.entry(*db).or_default().insert(key, queue);
            }
            !queues.is_empty()
        });
    }

    /// Sets the stripe's only observer.
    pub fn observe(&mut self, observer: Arc<dyn PreImageObserver>) {
        (self.observer, self.saves_pre_images) = (Some(observer), true);
    }

    /// Registers `flag` to be set when the key changes.
    pub fn watch(&mut self, db: u32, key: &[u8], flag: &WatchFlag) {
        self.watched
            .entry((db, key.into()))
            .or_default()
            .flags
            .insert(Arc::as_ptr(flag).addr(), Arc::clone(flag));
    }

    /// Returns `true` if `flag` is registered for the key, and the key has not changed since.
    pub fn is_watched_by(&self, db: u32, key: &[u8], flag: &WatchFlag) -> bool {
        let watched = self.watched.get(&(db, Box::from(key)));
        watched.is_some_and(|watched| watched.flags.contains_key(&Arc::as_ptr(flag).addr()))
            && !flag.load(Ordering::Acquire)
    }

    /// Unregisters `flag` from the key.
    pub fn unwatch(&mut self, db: u32, key: &[u8], flag: &WatchFlag) {
        let id = (db, Box::from(key));
        if let Some(watched) = self.watched.get_mut(&id) {
            watched.flags.remove(&Arc::as_ptr(flag).addr());
            if watched.is_over() {
                self.watched.remove(&id);
            }
        }
    }

    /// Marks the key as migrating to another server, and tracks its changes until [`Stripe::end_transfer`] is called.
    /// Until then, commands on the key still belong to this server, even if the key is deleted here.
    pub fn begin_transfer(&mut self, db: u32, key: &[u8]) {
        self.watched.entry((db, key.into())).or_default().in_transit = Some(AtomicBool::new(false));
    }

    /// Clears the key's "migrating" mark when its transfer ends or restarts. Returns `true` if the key changed during
    /// the transfer. This includes changes that WATCH ignores.
    pub fn end_transfer(&mut self, db: u32, key: &[u8]) -> bool {
        let id = (db, Box::from(key));
        let Some(watched) = self.watched.get_mut(&id) else {
            return false;
        };
        let changed = watched.in_transit.take();
        if watched.is_over() {
            self.watched.remove(&id);
        }
        changed.is_some_and(AtomicBool::into_inner)
    }

    /// Returns `true` if the key is migrating to another server.
    pub fn in_transit(&self, db: u32, key: &[u8]) -> bool {
        let watched = || self.watched.get(&(db, Box::from(key)));
        !self.watched.is_empty() && watched().is_some_and(|watched| watched.in_transit.is_some())
    }

    /// Returns `true` if any key is migrating to another server. Visits all watched keys.
    pub fn has_keys_in_transit(&self) -> bool {
        self.watched.values().any(|watched| watched.in_transit.is_some())
    }

    /// Notifies a key's watchers that it has changed.
    #[inline]
    pub fn touch(&mut self, db: u32, key: &[u8]) {
        self.note_version(key);
        if !self.watched.is_empty() {
            self.touch_slow(db, key);
        }
    }

    #[inline(always)]
    fn note_version(&self, key: &[u8]) {
        if let Some(versions) = self.versions.get() {
            versions.note_change(key);
        }
    }

    #[cold]
    fn touch_slow(&mut self, db: u32, key: &[u8]) {
        let id = (db, Box::from(key));
        if let Some(watched) = self.watched.get_mut(&id) {
            watched.touch();
            // These clients' transactions are now certain to fail, so later changes need not notify them.
            watched.flags.clear();
            if watched.is_over() {
                self.watched.remove(&id);
            }
        }
    }

    /// Marks the key as changed for a migration and for optimistic reads. Transactions that WATCH the key are not affected.
    pub fn touch_quietly(&self, db: u32, key: &[u8]) {
        self.note_version(key);
        if !self.watched.is_empty()
            && let Some(watched) = self.watched.get(&(db, Box::from(key)))
        {
            watched.touch_quietly();
        }
    }

    /// Notifies watchers that a whole database is changing (FLUSHDB, SWAPDB). As in Redis, a key's watchers are
    /// notified only if the key exists before or after the change. The `exists` callback checks that condition.
    pub fn touch_all(&self, db: u32, exists: impl Fn(&[u8]) -> bool) {
        if let Some(versions) = self.versions.get() {
            versions.note_change_of_all();
        }
        for ((d, key), watched) in &self.watched {
            if *d == db && exists(key) {
                watched.touch();
            }
        }
    }

    /// Adds a client to a key's wait queue.
    pub fn wait_for(&mut self, db: u32, key: &[u8], place: WaitTicket, client: &Waiting) {
        let queues = self.awaited.entry(db).or_default();
        match queues.get_mut(key) {
            Some(queue) => queue.enter(place, client),
            None => queues.entry(key.into()).or_default().enter(place, client),
        }
    }

    /// Removes a client from a key's wait queue.
    pub fn stop_waiting(&mut self, db: u32, key: &[u8], place: WaitTicket) {
        let Some(queues) = self.awaited.get_mut(&db) else {
            return;
        };
        if queues.get_mut(key).is_some_and(|queue| queue.leave(place)) {
            queues.remove(key);
            if queues.is_empty() {
                self.awaited.remove(&db);
            }
        }
    }

    /// Returns the queue of clients blocked on a key, if any.
    pub fn queue(&self, db: u32, key: &[u8]) -> Option<&WaitQueue> {
        self.awaited.get(&db)?.get(key)
    }

    /// Returns `true` if a client is blocked on the key.
    #[inline]
    pub fn is_awaited(&self, db: u32, key: &[u8]) -> bool {
        !self.awaited.is_empty() && self.queue(db, key).is_some()
    }

    /// Returns each key in database `db` that has blocked clients.
    pub fn awaited(&self, db: u32) -> impl Iterator<Item = &[u8]> {
        let queues = self.awaited.get(&db).into_iter();
        queues.flat_map(HashMap::keys).map(|key| &**key)
    }

    /// Returns all keys that clients are blocked on, with their database numbers.
    pub fn all_awaited(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let queues = self.awaited.iter();
        queues.flat_map(|(db, queues)| queues.keys().map(|key| (*db, &**key)))
    }

    /// Returns the number of watched keys and the number of keys with blocked clients.
    pub fn interest(&self) -> (usize, usize) {
        let awaited = self.awaited.values().map(HashMap::len).sum();
        (self.watched.len(), awaited)
    }
}
