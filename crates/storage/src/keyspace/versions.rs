//! Tells whether a key has changed since an earlier moment, without storing anything in the key (ADR 0087).
//!
//! A change stores the process's current version in a small table of its stripe, under the hash of the key's name. Keys
//! that share a cell therefore seem to change together. The tables are created by the first query.
//!
//! Must not know: who asks, other nodes.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use foldhash::fast::RandomState;

use super::Locked;

/// Number of cells in one stripe's table. The tables of all stripes take 512 KiB.
const CELLS: usize = 128;

static CURRENT_VERSION: AtomicU64 = AtomicU64::new(0);

/// The versions of the last changes to one stripe's keys. The stripe's lock orders the accesses for each key.
#[derive(Debug)]
pub(super) struct KeyVersions {
    hasher: RandomState,
    cells: [AtomicU64; CELLS],
}

/// Starts a new version, and returns it. All earlier changes have lower versions.
pub fn next_version() -> u64 {
    CURRENT_VERSION.fetch_add(1, SeqCst) + 1
}

impl KeyVersions {
    /// Creates a table in which every key has just changed.
    fn new() -> Arc<Self> {
        let version = CURRENT_VERSION.load(SeqCst);
        Arc::new(Self {
            hasher: RandomState::default(),
            cells: std::array::from_fn(|_| AtomicU64::new(version)),
        })
    }

    #[inline(never)]
    pub(super) fn note_change(&self, key: &[u8]) {
        // The two parts of a narrowed stripe share the table, so a plain store could lower a cell.
        self.cell(key).fetch_max(CURRENT_VERSION.load(SeqCst), Relaxed);
    }

    pub(super) fn note_change_of_all(&self) {
        let version = CURRENT_VERSION.load(SeqCst);
        self.cells.iter().for_each(|cell| cell.store(version, Relaxed));
    }

    fn cell(&self, key: &[u8]) -> &AtomicU64 {
        &self.cells[self.hasher.hash_one(key) as usize % CELLS]
    }
}

impl Locked<'_> {
    /// Returns `false` if no key of this name has changed since [`next_version`] returned `version`. The key's stripe
    /// must be locked.
    pub fn may_have_changed_since(&self, key: &[u8], version: u64) -> bool {
        let stripe = self.stripe_ref(self.keyspace().stripe_of(crate::slot::key_slot(key)));
        let Some(versions) = stripe.versions.get() else {
            self.start_recording_versions();
            return true;
        };
        versions.cell(key).load(Relaxed) >= version
    }

    /// Creates the tables of all stripes that no other thread has locked.
    #[cold]
    fn start_recording_versions(&self) {
        for stripe in 0..self.keyspace().stripe_count() as u16 {
            if self.holds(stripe) {
                self.stripe_ref(stripe).versions.get_or_init(KeyVersions::new);
            } else if let Some(locked) = self.keyspace().try_lock_one(stripe) {
                locked.stripe_ref(stripe).versions.get_or_init(KeyVersions::new);
            }
        }
    }

    /// Returns `true` if a key or one of its elements may be live at `from_ms`, and expired at `to_ms`. Both are Unix
    /// times. The key's stripe must be locked.
    pub fn has_expired_between(&self, db: u32, key: &[u8], from_ms: i64, to_ms: i64) -> bool {
        let hash = self.keyspace().hash(key);
        let table = &self.stripe_ref(self.keyspace().stripe_of(hash.slot)).dbs[db as usize].table;
        table.find_entry(hash.hash, key).is_some_and(|(_, entry)| {
            entry
                .expire_at_ms()
                .is_some_and(|at_ms| from_ms < at_ms && at_ms <= to_ms)
                || entry
                    .next_element_expiry()
                    .is_some_and(|next| next.at_ms <= to_ms)
        })
    }
}
