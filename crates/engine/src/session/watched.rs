//! WATCH: the keys that a connection watches, and whether one of them has changed.
//!
//! Must not know: how EXEC reacts to a change.

use std::collections::btree_map::Entry::Vacant;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_storage::keyspace::Locked;

use super::{Session, Watching};
use crate::execute;
use crate::worker::Worker;

impl Session {
    /// Starts watching keys in the selected database, taking the necessary locks. Expired keys are removed first,
    /// because a later removal would look like a change.
    ///
    /// # Errors
    /// Returns the BUSY error if a key is locked by a script that has exceeded its time limit.
    pub fn watch(&mut self, w: &mut Worker, keys: &[&[u8]]) -> Result<(), &'static str> {
        let dirty = Arc::clone(
            self.watching
                .dirty
                .get_or_insert_with(|| Arc::new(AtomicBool::new(false))),
        );
        *self.client.watch_flag.lock() = Some(Arc::clone(&dirty));
        let busy = &self.engine.scripts.busy;
        for key in keys {
            let keyspace = &self.engine.keyspace;
            let stripe = keyspace.stripe_of(keyspace.hash(key).slot);
            if keyspace.lock_one_unless(stripe, &busy.flag).is_none() {
                return Err(busy.text_now());
            }
            if let Vacant(place) = self.watching.keys.entry((self.db, Box::from(*key))) {
                place.insert(w.now_ms);
                self.client.note_interest(key, true);
                execute::expire(w, self.db, key);
                keyspace
                    .lock_one(stripe)
                    .stripe(stripe)
                    .watch(self.db, key, &dirty);
            }
        }
        self.client
            .watched
            .store(self.watching.keys.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Makes the watched keys count as unchanged again, after this session's own writes were undone. Their stripes must
    /// have stayed locked since [`Self::watched_changed`] returned `false`.
    pub fn restore_watches(&self, locked: &mut Locked<'_>) {
        let Some(dirty) = &self.watching.dirty else { return };
        let keyspace = locked.keyspace();
        for (db, key) in self.watching.keys.keys() {
            let stripe = keyspace.stripe_of(keyspace.hash(key).slot);
            locked.stripe(stripe).watch(*db, key, dirty);
        }
        dirty.store(false, Ordering::Release);
    }

    /// Returns `true` if a key has changed or expired since it was watched. The keys' stripes must be locked.
    pub fn watched_changed(&self, locked: &mut Locked<'_>, now_ms: i64) -> bool {
        if self
            .watching
            .dirty
            .as_ref()
            .is_some_and(|d| d.load(Ordering::Acquire))
        {
            return true;
        }
        let keyspace = locked.keyspace();
        self.watching.keys.iter().any(|((db, key), since_ms)| {
            let hash = keyspace.hash(key);
            let table = &locked.stripe(keyspace.stripe_of(hash.slot)).dbs[*db as usize].table;
            let at = table
                .find(hash.hash, key)
                .and_then(|pos| table.get(pos).expire_at_ms());
            // A key that had already expired when it was watched does not count as changed.
            at.is_some_and(|at| at <= now_ms && at > *since_ms)
        })
    }

    /// Stops watching all keys. The caller must hold no locks.
    pub fn unwatch(&mut self) {
        let Watching { keys, dirty, .. } = std::mem::take(&mut self.watching);
        if let Some(dirty) = dirty {
            *self.client.watch_flag.lock() = None;
            let mut left = Vec::new();
            for (db, key) in keys.into_keys() {
                self.client.note_interest(&key, false);
                let keyspace = &self.engine.keyspace;
                let stripe = keyspace.stripe_of(keyspace.hash(&key).slot);
                match keyspace.lock_one_unless(stripe, &self.engine.scripts.busy.flag) {
                    Some(mut locked) => locked.stripe(stripe).unwatch(db, &key, &dirty),
                    None => left.push((db, key, stripe)),
                }
            }
            if !left.is_empty() {
                // A script that is over its time limit holds these stripes. Unwatch the keys on another thread, because
                // this thread must stay free to serve SCRIPT KILL.
                let engine = Arc::clone(&self.engine);
                let unwatch = move || {
                    for (db, key, stripe) in left {
                        let mut locked = engine.keyspace.lock_one(stripe);
                        locked.stripe(stripe).unwatch(db, &key, &dirty);
                    }
                };
                if let Err(error) = holdfast_base_threads::jobs::spawn("unwatch", unwatch) {
                    tracing::warn!(%error, "Cannot start a thread to release watched keys: they stay in memory");
                }
            }
        }
        self.client.watched.store(0, Ordering::Relaxed);
    }
}
