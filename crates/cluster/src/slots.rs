//! Counts and lists the keys of hash slots. All keys of a slot are in one stripe, which holds only a few slots. Finding
//! the keys therefore requires scanning only that stripe.
//!
//! Must not know: which node owns a slot.

use std::collections::BTreeSet;

use holdfast_cluster_state::SlotSet;
use holdfast_storage::keyspace::{Keyspace, Locked};
use holdfast_storage::slot::key_slot;
use parking_lot::Mutex;

/// Returns the number of keys of a slot in one database. The slot's stripe must be locked.
pub fn count(locked: &Locked<'_>, db: u32, slot: u16) -> usize {
    let table = &locked.stripe_ref(locked.keyspace().stripe_of(slot)).dbs[db as usize].table;
    table.iter().filter(|entry| key_slot(entry.key()) == slot).count()
}

/// Remembers where the previous CLUSTER GETKEYSINSLOT found its first key, so that the next call can start there. A
/// resharding tool repeatedly lists a few keys and moves them. Without this cursor, each call would rescan the part of
/// the stripe that has no keys of the slot left.
#[derive(Debug, Default)]
pub struct SlotCursor {
    /// The slot and the scan cursor.
    position: Mutex<(u16, u64)>,
}

impl SlotCursor {
    /// Returns up to `most` keys of a slot in one database. The slot's stripe must be locked.
    pub fn keys(&self, locked: &Locked<'_>, db: u32, slot: u16, most: usize) -> Vec<Box<[u8]>> {
        let table = &locked.stripe_ref(locked.keyspace().stripe_of(slot)).dbs[db as usize].table;
        let (last_slot, resume_at) = *self.position.lock();
        let mut keys = Vec::new();
        // Scan from the saved cursor first. If that scan finds too few keys, scan again from cursor 0.
        for start in [if last_slot == slot { resume_at } else { 0 }, 0] {
            keys.clear();
            let (mut cursor, mut first) = (start, 0);
            while keys.len() < most {
                if keys.is_empty() {
                    first = cursor;
                }
                cursor = table.scan(cursor, |entry| {
                    if keys.len() < most && key_slot(entry.key()) == slot {
                        keys.push(Box::from(entry.key()));
                    }
                });
                if cursor == 0 {
                    break;
                }
            }
            if keys.len() == most || start == 0 {
                *self.position.lock() = (slot, if keys.len() == most { first } else { 0 });
                break;
            }
        }
        keys
    }
}

/// Returns those of `slots` that have keys in any database, locking one stripe at a time.
pub fn with_keys(keyspace: &Keyspace, slots: &SlotSet) -> SlotSet {
    let stripes: BTreeSet<u16> = slots.iter().map(|slot| keyspace.stripe_of(slot)).collect();
    let mut found = SlotSet::new();
    for stripe in stripes {
        let locked = keyspace.lock_for_step(stripe);
        for db in locked.stripe_ref(stripe).dbs.iter() {
            let used = db.table.iter().map(|entry| key_slot(entry.key()));
            used.filter(|slot| slots.contains(*slot))
                .for_each(|slot| found.insert(slot));
        }
    }
    found
}

/// Returns the total number of keys, locking one stripe at a time.
pub fn total(keyspace: &Keyspace) -> u64 {
    let stripe = |stripe: u16| {
        let locked = keyspace.lock_one(stripe);
        let dbs = &locked.stripe_ref(stripe).dbs;
        dbs.iter().map(|db| db.table.len() as u64).sum::<u64>()
    };
    (0..keyspace.stripe_count() as u16).map(stripe).sum()
}

/// Returns the number of keys in each slot, locking one stripe at a time.
pub fn count_all(keyspace: &Keyspace) -> Box<[u64]> {
    let mut counts = vec![0u64; usize::from(holdfast_cluster_state::SLOTS)].into_boxed_slice();
    for stripe in 0..keyspace.stripe_count() {
        let locked = keyspace.lock_one(stripe as u16);
        for db in locked.stripe_ref(stripe as u16).dbs.iter() {
            for entry in db.table.iter() {
                counts[usize::from(key_slot(entry.key()))] += 1;
            }
        }
    }
    counts
}

/// Returns the number of keys in each slot. All stripes must be locked.
pub fn count_locked(keyspace: &Keyspace, locked: &Locked<'_>) -> Box<[u64]> {
    let mut counts = vec![0u64; usize::from(holdfast_cluster_state::SLOTS)].into_boxed_slice();
    for stripe in 0..keyspace.stripe_count() {
        for db in locked.stripe_ref(stripe as u16).dbs.iter() {
            for entry in db.table.iter() {
                counts[usize::from(key_slot(entry.key()))] += 1;
            }
        }
    }
    counts
}
