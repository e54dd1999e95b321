//! A staging keyspace for replicas. A replica loads the primary's data into the staging keyspace, and then swaps the
//! staged data with the live data.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use super::{Keyspace, Locked, StripeSet};
use crate::effects::{DatabaseChange, Effects, Garbage};
use crate::encoding::undo::UndoLedger;
use crate::snapshot::SnapshotError;
use crate::value::Kind;

impl Keyspace {
    /// Creates an empty staging keyspace. Once filled, it can replace the data of `self` through [`Locked::exchange`].
    pub fn twin(&self) -> Self {
        Self {
            // Use the same hasher, so that keys are still found after the exchange.
            hasher: self.hasher.clone(),
            ..Self::new(self.databases, self.stripes.len())
        }
    }
}

impl Locked<'_> {
    /// Replaces this keyspace's data with the data in `twin`, and queues the old data to be freed. All stripes must be
    /// locked. If a snapshot is running, that snapshot fails.
    ///
    /// Clients that watch a key are notified if the key exists in the old or new data. Blocked clients are woken if
    /// their key now exists or their stream is gone. Client tracking invalidates all keys.
    ///
    /// # Panics
    /// Panics if any stripe is not locked, or if `twin` was not created by this keyspace's `twin` method.
    pub fn exchange(&mut self, twin: Keyspace, effects: &mut Effects) {
        let keyspace = self.keyspace();
        assert!(self.holds_all(), "an exchange takes every stripe");
        assert!(
            twin.stripes.len() == keyspace.stripes.len()
                && twin.databases == keyspace.databases
                && twin.table_hash(b"twin") == keyspace.table_hash(b"twin"),
            "both keyspaces must hash keys the same way"
        );
        if let Some(cut) = keyspace.running_snapshot() {
            cut.fail(SnapshotError::Replaced);
            *keyspace.cut.lock() = Weak::new();
        }
        let timed = twin.timed_keys.load(Ordering::Relaxed);
        keyspace.timed_keys.store(timed, Ordering::Relaxed);
        let mut new = twin.lock(&StripeSet::All);
        for (number, stripe) in self.each() {
            let new = new.stripe(number);
            for db in 0..keyspace.databases {
                let (before, after) = (&stripe.dbs[db as usize].table, &new.dbs[db as usize].table);
                let kind_in = |table: &crate::encoding::table::KeyTable, key: &[u8]| {
                    let at = table.find(keyspace.table_hash(key), key);
                    at.map(|at| table.get(at).kind())
                };
                stripe.touch_all(db, |key| {
                    kind_in(before, key).is_some() || kind_in(after, key).is_some()
                });
                let ready = stripe.awaited(db).filter(|key| {
                    kind_in(after, key).is_some() || kind_in(before, key) == Some(Kind::Stream)
                });
                effects.ready.extend(ready.map(|key| (db, key.into())));
            }
            let old = std::mem::replace(&mut stripe.dbs, std::mem::take(&mut new.dbs));
            (stripe.epoch, stripe.unfinished, stripe.snapshot) = (new.epoch, new.unfinished, None);
            let tables = old
                .into_values()
                .flat_map(|db| [db.table, db.copies.0.map(|table| *table).unwrap_or_default()])
                .filter(|table| !table.is_empty());
            effects.garbage.extend(tables.map(Garbage::table));
        }
        effects.database_changes.push(DatabaseChange::AllReplaced);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::data::{Data, Expiry};
    use crate::effects::Event;
    use crate::keyspace::{WaitTicket, Waiting};
    use crate::snapshot::{Element, KeyMeta, SnapshotSink, WalkProgress, Walker};
    use crate::value::ValueRef;

    /// A snapshot sink that only counts the keys it receives.
    struct Keys(usize);

    impl SnapshotSink for Keys {
        fn value(&mut self, _: &KeyMeta<'_>, _: ValueRef<'_>) {
            self.0 += 1;
        }
        fn part(&mut self, _: &KeyMeta<'_>, _: ValueRef<'_>, part: &crate::cold::Part) {
            self.0 += usize::from(part.is_first);
        }
        fn begin(&mut self, _: &KeyMeta<'_>, _: Kind, _: usize) {
            self.0 += 1;
        }
        fn element(&mut self, _: Element<'_>) {}
        fn end(&mut self) {}
        fn written(&self) -> usize {
            self.0
        }
    }

    fn set(keyspace: &Keyspace, db: u32, key: &str) {
        let (mut effects, mut rng) = (Effects::default(), SmallRng::seed_from_u64(1));
        let mut locked = keyspace.lock(&StripeSet::All);
        let mut data = Data::new(&mut locked, db, 1_000, &mut effects, &mut rng);
        data.set_string(key.as_bytes(), b"v", Expiry::Clear, Event::SET);
    }

    fn exists(keyspace: &Keyspace, db: u32, key: &str) -> bool {
        let (mut effects, mut rng) = (Effects::default(), SmallRng::seed_from_u64(1));
        let mut locked = keyspace.lock(&StripeSet::All);
        Data::new(&mut locked, db, 1_000, &mut effects, &mut rng).exists(key.as_bytes())
    }

    #[test]
    fn exchange_installs_new_data_and_discards_the_old() {
        let keyspace = Keyspace::new(2, 8);
        let twin = keyspace.twin();
        (0..100).for_each(|i| set(&keyspace, 0, &format!("old{i}")));
        (0..200).for_each(|i| set(&twin, 1, &format!("new{i}")));
        set(&keyspace, 0, "both");
        set(&twin, 0, "both");
        let watch = |db: u32, key: &str| {
            let flag = Arc::new(AtomicBool::new(false));
            let stripe = keyspace.stripe_of(keyspace.hash(key.as_bytes()).slot);
            keyspace
                .lock_one(stripe)
                .stripe(stripe)
                .watch(db, key.as_bytes(), &flag);
            flag
        };
        let flags = [
            watch(0, "old1"),
            watch(1, "new1"),
            watch(0, "both"),
            watch(0, "none"),
        ];
        let stripe = keyspace.stripe_of(keyspace.hash(b"new7").slot);
        let client: Waiting = Arc::new(());
        keyspace
            .lock_one(stripe)
            .stripe(stripe)
            .wait_for(1, b"new7", WaitTicket::default(), &client);
        let mut effects = Effects::default();
        keyspace.lock(&StripeSet::All).exchange(twin, &mut effects);
        assert!((0..100).all(|i| !exists(&keyspace, 0, &format!("old{i}"))));
        assert!((0..200).all(|i| exists(&keyspace, 1, &format!("new{i}"))));
        assert_eq!(
            flags.map(|f| f.load(Ordering::Relaxed)),
            [true, true, true, false]
        );
        assert_eq!(effects.ready, [(1, Box::from(&b"new7"[..]))]);
        assert_eq!(effects.database_changes, [DatabaseChange::AllReplaced]);
        assert!(!effects.garbage.is_empty());
    }

    #[test]
    fn running_snapshot_fails_and_the_next_is_complete() {
        let keyspace = Keyspace::new(1, 8);
        (0..500).for_each(|i| set(&keyspace, 0, &format!("old{i}")));
        let mut walker = Walker::begin(&mut keyspace.lock(&StripeSet::All)).unwrap();
        let mut sink = Keys(0);
        walker.step(&mut sink).unwrap();
        let twin = keyspace.twin();
        (0..500).for_each(|i| set(&twin, 0, &format!("new{i}")));
        keyspace
            .lock(&StripeSet::All)
            .exchange(twin, &mut Effects::default());
        assert!(walker.step(&mut sink).is_err());
        drop(walker);
        for _ in 0..3 {
            let mut walker = Walker::begin(&mut keyspace.lock(&StripeSet::All)).unwrap();
            let mut sink = Keys(0);
            while walker.step(&mut sink).unwrap() == WalkProgress::More {}
            assert_eq!(sink.0, 500);
        }
    }
}
