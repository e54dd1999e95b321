//! The shared keyspace. Each hash slot belongs to a stripe, and each stripe has a lock that protects its part of every
//! database. Any thread may lock and operate on any stripes.
//!
//! Lock order: [`Keyspace::lock`] acquires all required stripes in one call, in ascending order. A thread that holds
//! stripe locks never requests more, so threads cannot deadlock. A lock is never held across an await, because
//! [`Locked`] is not `Send`.
//!
//! Must not know: commands, time, effects.

mod contention;
mod db_list;
mod exchange;
mod hashed;
mod hidden;
mod locks;
mod stripe;
mod versions;
mod waiting;

use std::hash::{BuildHasher, Hasher};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use contention::ParkedThreads;
pub use contention::take_saturated_lock;
pub use db_list::DbList;
pub use hashed::{HashCache, HashedKey};
pub use hidden::Hidden;
use holdfast_base_memory::data::DataBytes;
use holdfast_base_notify::Notifier;
use locks::Remainder;
pub use locks::{Locked, StripeSet};
use parking_lot::Mutex;
pub use stripe::{Db, PreImageObserver, Stripe, WatchFlag};
pub use versions::next_version;
pub use waiting::{WaitQueue, WaitTicket, Waiting};

use crate::cold::ColdStore;
use crate::encoding::prefetch::{PrefetchStage, prefetch};
use crate::encoding::table::KeyTable;
use crate::encoding::undo::UndoLedger;
use crate::features::DataFeatures;
use crate::field_expiry::NextExpiry;
use crate::slot;
use crate::snapshot::SnapshotCut;
use crate::value::ValueRef;

/// Minimum and maximum number of keys in a group. [`Keyspace::prefetch_keys`] locks the stripes of one group at a time.
const MIN_PREFETCH_GROUP: usize = 4;
const MAX_PREFETCH_GROUP: usize = 16;

/// A key's cluster slot and its hash for table lookups, cached so that they are computed only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash {
    /// Redis Cluster hash slot.
    pub slot: u16,
    /// Hash for the table.
    pub hash: u64,
}

/// A value that shares its cache lines with no other. Writing it does not slow down the readers of its neighbours.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Padded<T>(T);

/// All data of the process.
#[derive(Debug)]
pub struct Keyspace {
    stripes: Box<[Padded<Mutex<Stripe>>]>,
    /// One entry per stripe. While a slow command has the stripe locked, the entry gives other clients access to the
    /// keys that the command does not need. See [`Locked::narrow`].
    remainders: Box<[Remainder]>,
    /// One entry per stripe.
    parked: Box<[ParkedThreads]>,
    hasher: foldhash::fast::SeedableRandomState,
    databases: u32,
    /// Number of lock attempts that found the lock held by another thread.
    contended: Padded<AtomicU64>,
    /// Number of threads that have been waiting for a stripe lock for more than a millisecond.
    stalled_threads: AtomicU64,
    /// Notified when a narrowed lock ends, and when [`Keyspace::is_congested`] becomes false.
    pub slow_commands: Arc<Notifier>,
    /// Number of hashes and sets with expiring elements, across all stripes.
    timed_keys: AtomicIsize,
    /// See [`Keyspace::may_have_cold_values`].
    allows_cold_values: AtomicBool,
    /// The files that hold values, if there are any.
    pub cold_store: OnceLock<Arc<dyn ColdStore>>,
    /// The slots that are being imported. Their keys are hidden from keyspace scans.
    pub hidden: Hidden,
    /// The most recently started snapshot.
    cut: Mutex<Weak<SnapshotCut>>,
    /// The empty stripes count as data, so that a very low `maxmemory` is exceeded without keys too.
    _stripe_bytes: DataBytes,
}

/// Prefetches the first two cache lines of `value`.
#[inline(always)]
fn prefetch_start<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    prefetch(start);
    prefetch(start.wrapping_add(64));
}

impl Locked<'_> {
    /// Returns the newer features that the data uses, such as expiring hash fields. Older RDB versions cannot store
    /// these features. All stripes must be locked.
    pub fn features(&mut self) -> DataFeatures {
        let mut features = DataFeatures::NONE;
        for (_, stripe) in self.each() {
            for db in stripe.dbs.iter().filter(|db| !db.table.is_empty()) {
                features = db.fields.add_to(db.features.add_to(features));
            }
        }
        features
    }
}

impl Keyspace {
    /// Number of stripes per server. It is large enough that sixteen threads rarely contend for a lock, and small
    /// enough that locking all stripes takes only microseconds.
    pub const STRIPES: usize = 512;

    /// Creates an empty keyspace.
    ///
    /// # Panics
    /// Panics if `stripes` is not a power of two from 1 to 16384.
    pub fn new(databases: u32, stripes: usize) -> Self {
        assert!(stripes.is_power_of_two() && stripes <= slot::SLOTS as usize);
        let stripe = || Padded(Mutex::new(Stripe::new(databases)));
        Self {
            stripes: (0..stripes).map(|_| stripe()).collect(),
            remainders: (0..stripes).map(|_| Remainder::default()).collect(),
            parked: (0..stripes).map(|_| ParkedThreads::default()).collect(),
            hasher: foldhash::fast::SeedableRandomState::random(),
            databases,
            contended: Padded::default(),
            stalled_threads: AtomicU64::new(0),
            slow_commands: Arc::default(),
            timed_keys: AtomicIsize::new(0),
            allows_cold_values: AtomicBool::new(false),
            cold_store: OnceLock::new(),
            hidden: Hidden::default(),
            cut: Mutex::new(Weak::new()),
            _stripe_bytes: DataBytes::new(stripes * size_of::<Stripe>()),
        }
    }

    /// Creates an empty keyspace whose tables have the same order in every run.
    #[cfg(test)]
    pub(crate) fn with_fixed_hashes(databases: u32, stripes: usize) -> Self {
        Self {
            hasher: foldhash::fast::SeedableRandomState::fixed(),
            ..Self::new(databases, stripes)
        }
    }

    /// Returns the running snapshot, if any.
    pub(crate) fn running_snapshot(&self) -> Option<Arc<SnapshotCut>> {
        self.cut.lock().upgrade().filter(|cut| !cut.is_over())
    }

    pub(crate) fn set_running_snapshot(&self, cut: &Arc<SnapshotCut>) {
        *self.cut.lock() = Arc::downgrade(cut);
    }

    /// Returns the number of databases.
    pub fn databases(&self) -> u32 {
        self.databases
    }

    /// Returns the number of stripes.
    pub fn stripe_count(&self) -> usize {
        self.stripes.len()
    }

    /// Returns `true` if all databases are empty. Locks each stripe in turn, so the caller must not hold any stripe
    /// lock.
    pub fn is_empty(&self) -> bool {
        (0..self.stripe_count() as u16).all(|stripe| {
            let locked = self.lock_one(stripe);
            locked.stripe_ref(stripe).dbs.iter().all(|db| db.table.is_empty())
        })
    }

    /// Returns the number of lock attempts that found the lock held by another thread.
    pub fn contended(&self) -> u64 {
        self.contended.0.load(Ordering::Relaxed)
    }

    /// Returns `false` if no value has ever been cold. The answer holds for the stripes that the caller has locked.
    #[inline(always)]
    pub fn may_have_cold_values(&self) -> bool {
        self.allows_cold_values.load(Ordering::Relaxed)
    }

    /// Must be called before the first cold value enters this keyspace.
    pub fn allow_cold_values(&self) {
        if !self.may_have_cold_values() {
            self.allows_cold_values.store(true, Ordering::Relaxed);
        }
    }

    /// Returns `true` if any hash or set has expiring elements.
    pub fn has_expiring_fields(&self) -> bool {
        self.timed_keys.load(Ordering::Relaxed) > 0
    }

    /// Records that the earliest expiry time among a key's elements has changed from `before` to `after`. See
    /// [`crate::field_expiry::FieldIndex::note`].
    #[inline(always)]
    pub(crate) fn note_fields(
        &self,
        db: &mut Db,
        key: &[u8],
        before: Option<NextExpiry>,
        after: Option<NextExpiry>,
    ) {
        if before != after {
            let more = db.fields.note(key, before, after);
            self.timed_keys.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// Replaces the keys in one stripe's part of a database with those of `new`, and returns the old ones. The position
    /// of a running snapshot stays.
    pub(crate) fn replace_keys(&self, db: &mut Db, mut new: Db) -> Db {
        let more = new.fields.len() as isize - db.fields.len() as isize;
        self.timed_keys.fetch_add(more, Ordering::Relaxed);
        (new.cut_db, new.unwalked) = (db.cut_db, db.unwalked);
        std::mem::replace(db, new)
    }

    /// Returns the slot and hash of a key.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash {
            slot: slot::key_slot(key),
            hash: self.table_hash(key),
        }
    }

    /// Returns the hash used to look up `key` in a key table.
    #[inline]
    pub fn table_hash(&self, key: &[u8]) -> u64 {
        let mut h = self.hasher.build_hasher();
        h.write(key);
        h.finish()
    }

    /// Returns the stripe of a slot.
    #[inline]
    pub fn stripe_of(&self, slot: u16) -> u16 {
        slot & (self.stripes.len() - 1) as u16
    }

    /// Prefetches the entries of keys that will be looked up soon. Skips stripes that another thread has locked.
    ///
    /// Looking up a key follows three pointers, and each can cause a cache miss. This function follows the first pointer
    /// for a whole group of keys, then the second, and so on. The CPU can then wait for several cache misses at once.
    /// The group's stripes stay locked throughout, because taking a lock between the steps would stall the CPU. The
    /// larger `threads` is, the smaller the groups are, to limit lock contention.
    pub fn prefetch_keys(&self, db: u32, keys: &[HashedKey<'_>], threads: usize) {
        let lock_of = |key: &HashedKey<'_>| &self.stripes[usize::from(self.stripe_of(key.hash.slot))].0;
        for key in keys {
            prefetch_start(lock_of(key));
        }
        let group_len = (2 * MAX_PREFETCH_GROUP / threads.max(2)).max(MIN_PREFETCH_GROUP);
        for group in keys.chunks(group_len) {
            let mut guards = [const { None }; MAX_PREFETCH_GROUP];
            for (guard, key) in guards.iter_mut().zip(group) {
                *guard = lock_of(key).try_lock();
            }
            let mut tables: [Option<&KeyTable>; MAX_PREFETCH_GROUP] = [None; MAX_PREFETCH_GROUP];
            for ((table, guard), key) in tables.iter_mut().zip(&guards).zip(group) {
                // Locking fails if this thread has already locked the stripe for an earlier key. In that case, use the
                // earlier key's guard.
                let earlier = || {
                    let first = group
                        .iter()
                        .position(|other| std::ptr::eq(lock_of(other), lock_of(key)));
                    guards[first?].as_ref()
                };
                if let Some(stripe) = guard.as_ref().or_else(earlier) {
                    let db = &stripe.dbs[db as usize];
                    prefetch_start(db);
                    *table = Some(&db.table);
                }
            }
            for (table, key) in tables.iter().zip(group) {
                if let Some(table) = table {
                    table.prefetch_bucket(key.hash.hash);
                }
            }
            for (table, key) in tables.iter().zip(group) {
                if let Some(table) = table {
                    table.prefetch_entry(key.hash.hash);
                }
            }
        }
    }

    /// Prefetches the elements of one collection that the next commands will look up. Does nothing if the stripe is
    /// locked.
    pub fn prefetch_elements<'e>(
        &self,
        db: u32,
        key: HashedKey<'_>,
        elements: impl Iterator<Item = &'e [u8]> + Clone,
    ) {
        let HashedKey { key, hash } = key;
        let Some(stripe) = self.stripes[self.stripe_of(hash.slot) as usize].0.try_lock() else {
            return;
        };
        let table = &stripe.dbs[db as usize].table;
        let Some((_, entry)) = table.find_entry(hash.hash, key) else {
            return;
        };
        for stage in [PrefetchStage::Slot, PrefetchStage::Element] {
            for element in elements.clone() {
                match entry.value() {
                    ValueRef::Hash(hash) => hash.prefetch(element, stage),
                    ValueRef::Set(set) => set.prefetch(element, stage),
                    ValueRef::Zset(zset) => zset.prefetch(element, stage),
                    ValueRef::Int(_)
                    | ValueRef::Str { .. }
                    | ValueRef::Heap(_)
                    | ValueRef::List(_)
                    | ValueRef::Stream(_)
                    | ValueRef::Extension(_)
                    | ValueRef::Cold(_) => return,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
