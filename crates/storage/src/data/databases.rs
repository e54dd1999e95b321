//! Operations on whole databases and across databases: FLUSHDB, FLUSHALL, SWAPDB, MOVE, COPY.
//!
//! Must not know: commands, replies, the log.

use std::sync::Arc;

use holdfast_base_memory::request;

use super::Data;
use super::journal::OldState;
use crate::effects::{DatabaseChange, Event, Garbage};
use crate::encoding::undo::UndoLedger;
use crate::keyspace::Db;
use crate::snapshot::SnapshotCut;
use crate::value::{Kind, Value};

/// The keys that a flush has removed from one database in one stripe.
pub(super) struct FlushedKeys {
    stripe: u16,
    keys: Db,
    /// The size of the keys, which no longer count as data.
    bytes: usize,
    /// The snapshot that was running.
    snapshot: Option<Arc<SnapshotCut>>,
}

impl FlushedKeys {
    fn new(stripe: u16, mut keys: Db, snapshot: Option<Arc<SnapshotCut>>) -> Self {
        let bytes = keys.table.uncount();
        Self {
            stripe,
            keys,
            bytes,
            snapshot,
        }
    }

    /// Passes the keys to the snapshot if it still needs them. Everything else becomes `garbage`.
    pub(super) fn discard(self, garbage: &mut Vec<Garbage>) {
        /// Approximate memory of one pair in a `TagIndex`.
        const PAIR_BYTES: usize = 48;
        let mut keys = self.keys;
        garbage.extend(keys.copies.0.take().map(|copies| Garbage::table(*copies)));
        if let pairs @ 1.. = keys.tags.pairs() {
            garbage.push(Garbage::Other(Box::new(keys.tags), pairs * PAIR_BYTES));
        }
        match self.snapshot {
            Some(cut) if keys.unwalked.is_some() && !cut.is_over() => {
                cut.emptied(keys.cut_db, keys.table, self.bytes)
            }
            Some(_) | None => garbage.push(Garbage::Table(keys.table, self.bytes)),
        }
    }
}

impl Data<'_, '_> {
    /// Returns a copy of a key's value that shares no memory with it, and its expiry.
    pub fn duplicate(&mut self, key: &[u8]) -> Option<(Value, Option<i64>)> {
        let (s, pos) = self.find(key)?;
        let entry = self.entry(s, pos);
        Some((entry.value().deep_copy(), entry.expire_at_ms()))
    }

    /// Records that the command has changed one more key. Unlike [`Data::changed`], this does not increment the dirty
    /// counter.
    pub fn also_changed(&mut self, db: u32, key: &[u8], event: Event) {
        let before = self.effects.dirty;
        self.changed(db, key, event);
        self.effects.dirty = before;
    }

    /// Removes all keys from database `db`, or from all databases if `db` is `None`. Returns the number of removed
    /// keys. All stripes must be locked. The memory is freed later, after the stripes are unlocked. Clients that watch
    /// a removed key are notified. The command is propagated even if there were no keys.
    pub fn flush(&mut self, db: Option<u32>) -> u64 {
        debug_assert!(self.locked.holds_all(), "a flush takes every stripe");
        request::begin_change();
        let databases = match db {
            Some(db) => db..db + 1,
            None => 0..self.keyspace().databases(),
        };
        let keyspace = self.keyspace();
        let mut removed = self.remove_partly_scanned(databases.clone());
        for (s, stripe) in self.locked.each() {
            // The observer would take the next values for those before the transaction.
            stripe.observer = None;
            for db in databases.clone() {
                let table = &stripe.dbs[db as usize].table;
                if table.is_empty() {
                    continue;
                }
                stripe.touch_all(db, |key| table.find(keyspace.table_hash(key), key).is_some());
                let gone = stripe.awaited(db).filter(|key| {
                    let at = table.find(keyspace.table_hash(key), key);
                    at.is_some_and(|at| table.get(at).kind() == Kind::Stream)
                });
                self.effects.ready.extend(gone.map(|key| (db, key.into())));
                removed += table.len() as u64;
                let keys = keyspace.replace_keys(&mut stripe.dbs[db as usize], Db::default());
                let flushed = FlushedKeys::new(s, keys, stripe.snapshot.clone());
                match self.effects.journal.is_on() {
                    true => self
                        .effects
                        .journal
                        .push_for_database(db, OldState::Flushed(Box::new(flushed))),
                    false => flushed.discard(&mut self.effects.garbage),
                }
            }
        }
        self.effects.dirty += removed.max(1);
        let change = db.map_or(DatabaseChange::AllEmptied, DatabaseChange::Emptied);
        self.effects.database_changes.push(change);
        removed
    }

    /// Puts flushed keys back into the current database.
    pub(super) fn undo_flush(&mut self, mut flushed: FlushedKeys) {
        let (keyspace, stripe) = (self.keyspace(), flushed.stripe);
        flushed.keys.table.count_again(flushed.bytes);
        let rest = keyspace.replace_keys(
            &mut self.locked.stripe(stripe).dbs[self.db as usize],
            flushed.keys,
        );
        FlushedKeys::new(stripe, rest, None).discard(&mut self.effects.garbage);
    }

    /// Moves partly scanned collections out of the keyspace and into the running snapshot, which can then finish
    /// scanning them. Returns the number of these collections.
    fn remove_partly_scanned(&mut self, databases: std::ops::Range<u32>) -> u64 {
        let (keyspace, mut removed) = (self.keyspace(), 0);
        let Some(cut) = keyspace.running_snapshot() else {
            return 0;
        };
        for db in databases {
            for (_, key) in cut.big_collections_of(db) {
                let h = keyspace.hash(&key);
                let s = keyspace.stripe_of(h.slot);
                if let Some(pos) = self.locked.stripe(s).dbs[db as usize].table.find(h.hash, &key) {
                    let entry = self.remove_at(db, s, pos, &key);
                    self.effects.retire(db, &key, entry);
                    removed += 1;
                }
            }
        }
        removed
    }

    /// Swaps two databases. All stripes must be locked.
    ///
    /// A watched key counts as changed if it exists in either database. The exception is a missing key that is replaced
    /// by an expired key, because clients see no difference.
    ///
    /// Clients that are blocked on a key are woken if the key exists after the swap. They are also woken if the key was
    /// a stream and no longer exists.
    pub fn swap_databases(&mut self, a: u32, b: u32) {
        debug_assert!(self.locked.holds_all(), "a swap takes every stripe");
        request::begin_change();
        self.effects.dirty += 1;
        if a == b {
            return;
        }
        self.effects.database_changes.push(DatabaseChange::Swapped(a, b));
        if self.effects.journal.is_on() {
            self.effects.journal.push_for_database(a, OldState::Swapped(b));
        }
        let (keyspace, now_ms) = (self.keyspace(), self.now_ms);
        if let Some(cut) = keyspace.running_snapshot() {
            cut.swapped(a, b);
        }
        for (_, stripe) in self.locked.each() {
            let in_db = |db: u32, key: &[u8], since_ms: i64| {
                let table = &stripe.dbs[db as usize].table;
                let entry = table.find(keyspace.table_hash(key), key).map(|at| table.get(at));
                entry.is_some_and(|e| e.expire_at_ms().is_none_or(|at| at > since_ms))
            };
            for (db, other) in [(a, b), (b, a)] {
                stripe.touch_all(db, |key| in_db(db, key, i64::MIN) || in_db(other, key, now_ms));
            }
            for (db, other) in [(a, b), (b, a)] {
                let kind_in = |db: u32, key: &[u8]| {
                    let table = &stripe.dbs[db as usize].table;
                    let at = table.find(keyspace.table_hash(key), key);
                    at.map(|at| table.get(at).kind())
                };
                let ready = stripe
                    .awaited(db)
                    .filter(|key| kind_in(other, key).is_some() || kind_in(db, key) == Some(Kind::Stream))
                    .map(|key| (db, key.into()));
                self.effects.ready.extend(ready);
            }
            stripe.observer = None; // as in a flush
            stripe.dbs.swap(a as usize, b as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use crate::data::{Data, Expiry};
    use crate::effects::{Effects, Event};
    use crate::keyspace::{Keyspace, StripeSet, WaitTicket, Waiting, WatchFlag};

    fn with_data<R>(keyspace: &Keyspace, effects: &mut Effects, f: impl FnOnce(&mut Data<'_, '_>) -> R) -> R {
        let mut locked = keyspace.lock(&StripeSet::All);
        let mut rng = SmallRng::seed_from_u64(1);
        f(&mut Data::new(&mut locked, 0, 1_000, effects, &mut rng))
    }

    fn set(d: &mut Data<'_, '_>, db: u32, key: &[u8]) {
        d.db = db;
        d.set_string(key, b"v", Expiry::Clear, Event::SET);
    }

    fn watch(d: &mut Data<'_, '_>, db: u32, key: &[u8]) -> WatchFlag {
        let flag = Arc::new(AtomicBool::new(false));
        let stripe = d.keyspace().stripe_of(d.keyspace().hash(key).slot);
        d.locked().stripe(stripe).watch(db, key, &flag);
        flag
    }

    #[test]
    fn flush_empties_the_database_and_notifies_watchers_of_existing_keys() {
        let (keyspace, mut effects) = (Keyspace::new(4, 8), Effects::default());
        with_data(&keyspace, &mut effects, |d| {
            (0..50).for_each(|i| set(d, 1, format!("k{i}").as_bytes()));
            set(d, 2, b"other");
            let (there, absent, elsewhere) =
                (watch(d, 1, b"k1"), watch(d, 1, b"none"), watch(d, 2, b"other"));
            d.effects.clear();
            assert_eq!(d.flush(Some(1)), 50);
            assert_eq!(d.effects.dirty, 50);
            assert_eq!(
                [&there, &absent, &elsewhere].map(|f| f.load(Ordering::Relaxed)),
                [true, false, false]
            );
            assert!(!d.exists_in(1, b"k1") && d.exists_in(2, b"other"));
            assert_eq!((d.flush(None), d.flush(None)), (1, 0));
            assert!(elsewhere.load(Ordering::Relaxed));
            assert_eq!(d.effects.dirty, 52);
        });
    }

    #[test]
    fn swap_wakes_clients_blocked_on_swapped_in_keys() {
        let (keyspace, mut effects) = (Keyspace::new(4, 8), Effects::default());
        with_data(&keyspace, &mut effects, |d| {
            set(d, 1, b"k");
            let stripe = d.keyspace().stripe_of(d.keyspace().hash(b"k").slot);
            let client: Waiting = Arc::new(());
            d.locked()
                .stripe(stripe)
                .wait_for(0, b"k", WaitTicket::default(), &client);
            let (here, there, none) = (watch(d, 0, b"k"), watch(d, 1, b"k"), watch(d, 0, b"none"));
            d.effects.clear();
            d.swap_databases(0, 1);
            assert_eq!(d.effects.ready, [(0, Box::from(&b"k"[..]))]);
            assert_eq!(
                [&here, &there, &none].map(|f| f.load(Ordering::Relaxed)),
                [true, true, false]
            );
            assert!(d.exists_in(0, b"k") && !d.exists_in(1, b"k"));
        });
    }

    #[test]
    fn a_copy_is_independent_of_the_original() {
        let (keyspace, mut effects) = (Keyspace::new(1, 8), Effects::default());
        with_data(&keyspace, &mut effects, |d| {
            let long = vec![b'x'; 5_000];
            d.set_string(b"a", &long, Expiry::At(5_000), Event::SET);
            let (value, at) = d.duplicate(b"a").expect("set above");
            assert_eq!(at, Some(5_000));
            d.put(0, b"b", value, at);
            let edit = d.edit_string(b"a").expect("a string").expect("set above");
            edit.finish(Event::SET, |text| text.push(b'y'));
            let length = |d: &mut Data<'_, '_>, key: &[u8]| d.string(key).expect("a string").map(|s| s.len());
            assert_eq!((length(d, b"a"), length(d, b"b")), (Some(5_001), Some(5_000)));
        });
    }
}
