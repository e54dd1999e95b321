//! Removes stray keys. A key is a stray if this node no longer owns its slot, or imported the slot only partly. Stripes
//! are scanned one at a time, and the stripe lock is released after each small batch of removals.
//!
//! Must not know: why the keys are unwanted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_cluster_state::SlotSet;
use holdfast_engine::execute::Removable;
use holdfast_engine::worker::Worker;
use holdfast_engine::{Engine, execute};
use holdfast_storage::keyspace::{Keyspace, Locked};
use holdfast_storage::slot::key_slot;

/// Number of keys removed per lock acquisition.
const BATCH_KEYS: usize = 64;
/// Time budget for one call of `Search::turn`. The call may exceed it by one batch.
const TURN_TIME_BUDGET: Duration = Duration::from_millis(5);

/// Keys that were found in one stripe and are to be removed.
#[derive(Debug, Default)]
pub struct Found {
    stripe: u16,
    keys: Vec<(u32, Box<[u8]>)>,
}

/// Returns the keys in `stripe` that belong to one of `slots`.
fn find(keyspace: &Keyspace, stripe: u16, slots: &SlotSet) -> Found {
    if !slots.iter().any(|slot| keyspace.stripe_of(slot) == stripe) {
        return Found::default();
    }
    let locked = keyspace.lock_one(stripe);
    let mut keys = Vec::new();
    for (db, data) in (0..).zip(locked.stripe_ref(stripe).dbs.iter()) {
        let all = data.table.iter().map(|entry| entry.key());
        keys.extend(
            all.filter(|key| slots.contains(key_slot(key)))
                .map(|key| (db, key.into())),
        );
    }
    Found { stripe, keys }
}

/// Removes one batch of the keys in `found`. A key is kept if `wanted` returns `true` for its slot. `wanted` is called
/// while the stripe is locked.
fn remove(engine: &Engine, w: &mut Worker, found: &mut Found, wanted: impl Fn(u16) -> bool) {
    let Some((db, _)) = found.keys.last() else { return };
    let db = *db;
    let first = found.keys.len().saturating_sub(BATCH_KEYS);
    let mut batch = found.keys.split_off(first);
    let other = batch.iter().rposition(|(d, _)| *d != db).map_or(0, |at| at + 1);
    let mine = batch.split_off(other);
    found.keys.append(&mut batch);
    let mut locked = engine.keyspace.lock_for_step(found.stripe);
    let keys: Vec<_> = mine
        .iter()
        .filter(|(_, key)| !wanted(key_slot(key)))
        .map(|(_, key)| Removable::in_dropped_slot(key))
        .collect();
    execute::delete_keys(w, db, &keys, &mut locked);
    drop(locked);
    execute::react(w);
}

/// An incremental scan that removes keys from slots that this node no longer owns. It runs in short time slices.
#[derive(Debug, Default)]
pub struct Search {
    found: Found,
    next_stripe: usize,
    /// The slots covered by the current pass over the stripes.
    round: SlotSet,
}

impl Search {
    /// Restarts the scan from the first stripe. Call this whenever this node loses slots, because stripes that were
    /// already scanned may contain keys of those slots.
    pub fn restart(&mut self) {
        *self = Self::default();
    }

    /// Continues the scan for a few milliseconds, and removes the keys that it finds in `slots`. Skips any slot for
    /// which `wanted` returns `true`. Returns `None` until all stripes are scanned, and then the slots that are now
    /// empty.
    pub fn turn(
        &mut self,
        engine: &Engine,
        w: &mut Worker,
        slots: &SlotSet,
        wanted: impl Fn(u16) -> bool,
    ) -> Option<SlotSet> {
        let began = Instant::now();
        while began.elapsed() < TURN_TIME_BUDGET {
            if !self.found.keys.is_empty() {
                remove(engine, w, &mut self.found, &wanted);
                continue;
            }
            let stripes = engine.keyspace.stripe_count();
            if self.next_stripe == 0 {
                self.round.clone_from(slots);
            }
            if self.next_stripe >= stripes {
                self.next_stripe = 0;
                return Some(std::mem::take(&mut self.round)).filter(|round| !round.is_empty());
            }
            self.found = find(&engine.keyspace, self.next_stripe as u16, &self.round);
            self.next_stripe += 1;
        }
        None
    }
}

/// Removes all keys in `slots`. Works in batches, and lets other connections run between them. Stops early if `is_over`
/// returns `true`. `is_over` may be called while a stripe is locked.
pub async fn purge(engine: Arc<Engine>, slots: Arc<SlotSet>, is_over: impl Fn() -> bool) {
    for stripe in 0..engine.keyspace.stripe_count() as u16 {
        let mut found = find(&engine.keyspace, stripe, &slots);
        while !found.keys.is_empty() {
            if is_over() {
                return;
            }
            Worker::with(|w, _| {
                w.begin_batch();
                remove(&engine, w, &mut found, |_| is_over());
                w.end_batch();
            });
            tokio::task::yield_now().await;
        }
    }
}

/// Removes all keys of these slots from every database. Their stripes must be locked.
pub fn flush_slots(w: &mut Worker, locked: &mut Locked<'_>, slots: &SlotSet) {
    let stripes: BTreeSet<u16> = slots
        .iter()
        .map(|slot| locked.keyspace().stripe_of(slot))
        .collect();
    for stripe in stripes {
        flush_slots_of_stripe(w, locked, stripe, slots);
    }
}

fn flush_slots_of_stripe(w: &mut Worker, locked: &mut Locked<'_>, stripe: u16, slots: &SlotSet) {
    for db in 0..locked.stripe_ref(stripe).dbs.len() {
        let all = locked.stripe_ref(stripe).dbs[db]
            .table
            .iter()
            .map(|entry| entry.key());
        let keys: Vec<Box<[u8]>> = all
            .filter(|key| slots.contains(key_slot(key)))
            .map(Box::from)
            .collect();
        for batch in keys.chunks(BATCH_KEYS) {
            let batch: Vec<_> = batch.iter().map(|key| Removable::in_dropped_slot(key)).collect();
            execute::delete_keys(w, db as u32, &batch, locked);
        }
    }
}
