//! The keys whose next elements belong to a blocked client that cannot take them yet.
//!
//! A client that is blocked on several nodes takes its element with a transaction, a round trip after its
//! [probe](super::probe) has reported. Any other client may have to wait for a hold. Commands that write wait meanwhile,
//! because they could take or destroy that element. Pushes do not, so that a queue can fill.
//!
//! Each time that a key's clients are served, its promise ends unless one of them still needs it. It also ends after
//! `cluster-waiter-promise-time`, because the waiter's node may have failed.
//!
//! Must not know: how a command waits.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use holdfast_commands::key_positions::{KeyRef, KeyRefs, find_keys};
use holdfast_commands::spec::{Flags, KeyFlags};
use holdfast_resp::Frame;
use parking_lot::Mutex;

use super::Key;
use crate::registry::CommandEntry;
use crate::worker::Worker;

/// The promised keys.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    keys: Mutex<HashMap<Key, Promise>>,
    /// The length of `keys`.
    count: AtomicUsize,
    next_number: AtomicU64,
}

#[derive(Debug)]
struct Promise {
    number: u64,
    /// On the monotonic clock.
    until_ms: i64,
}

impl Promises {
    /// Returns `true` if any key is promised. The answer holds for the keys of the locked stripes.
    #[inline(always)]
    pub(crate) fn exist(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Promises a key, whose stripe must be locked.
    pub(super) fn make(&self, key: &Key, w: &Worker) {
        self.set(&mut self.keys.lock(), key, deadline_ms(w));
    }

    /// Like [`Self::make`], but an existing promise keeps its deadline.
    pub(super) fn confirm(&self, key: &Key, w: &Worker) {
        let mut keys = self.keys.lock();
        let until_ms = keys.get(key).map_or(deadline_ms(w), |old| old.until_ms);
        self.set(&mut keys, key, until_ms);
    }

    fn set(&self, keys: &mut HashMap<Key, Promise>, key: &Key, until_ms: i64) {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let promise = Promise { number, until_ms };
        keys.insert(key.clone(), promise);
        self.count.store(keys.len(), Ordering::Relaxed);
    }

    /// Returns the number of the key's promise, which changes whenever the promise is made or confirmed.
    pub(super) fn number(&self, key: &Key) -> Option<u64> {
        match self.exist() {
            true => self.keys.lock().get(key).map(|promise| promise.number),
            false => None,
        }
    }

    /// Ends the key's promise if it still has this number. Returns `true` if it did.
    pub(super) fn end(&self, key: &Key, number: u64) -> bool {
        let mut keys = self.keys.lock();
        let is_over = keys.get(key).is_some_and(|promise| promise.number == number);
        if is_over {
            keys.remove(key);
            self.count.store(keys.len(), Ordering::Relaxed);
        }
        is_over
    }

    /// Returns the longest time that a command must wait, in ms, if it may change what a promised key holds.
    pub(crate) fn delay_ms(
        &self,
        db: u32,
        entry: &CommandEntry,
        frame: &Frame<'_>,
        steady_ms: i64,
    ) -> Option<u64> {
        let left_ms = |name: &[u8]| {
            let until_ms = self.keys.lock().get(&(db, name.into()))?.until_ms;
            (until_ms > steady_ms).then(|| until_ms.abs_diff(steady_ms))
        };
        let mut keys = KeyRefs::new();
        let _reported_by_the_handler = find_keys(entry.spec, frame, &mut keys);
        let is_push = |key: &KeyRef| key.flags.has(KeyFlags::INSERT) && !key.flags.has(KeyFlags::DELETE);
        keys.iter()
            .filter(|key| entry.is(Flags::WRITE) && !is_push(key))
            .filter_map(|key| left_ms(frame.arg(key.index as usize)))
            .max()
    }
}

/// Returns the end of a promise that is made now, on the monotonic clock.
fn deadline_ms(w: &Worker) -> i64 {
    w.steady_ms
        .saturating_add_unsigned(w.engine.config.cluster_waiter_promise_ms())
}
