//! The keys whose next elements belong to a client that is blocked on several nodes.
//!
//! Such a client takes its element with a transaction, a round trip after its [probe](super::probe) has reported. Commands
//! that write wait meanwhile, because they could take or destroy that element. Pushes do not, so that a queue can fill.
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

/// A promise delays commands for at most this time, because the waiter's node may have failed.
pub const MAX_PROMISE_MS: i64 = 1000;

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
    /// Returns `true` if any key is promised. The answer holds for the keys of the locked shards.
    #[inline(always)]
    pub(crate) fn exist(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Promises a key, whose shard must be locked.
    pub(super) fn make(&self, key: &Key, steady_ms: i64) {
        let mut keys = self.keys.lock();
        let promise = Promise {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            until_ms: steady_ms + MAX_PROMISE_MS,
        };
        keys.insert(key.clone(), promise);
        self.count.store(keys.len(), Ordering::Relaxed);
    }

    /// Ends the promises of `ended` after calling `serve`, except those that it makes. No command gets in between.
    pub(super) fn pass_on(&self, ended: impl Iterator<Item = Key>, serve: impl FnOnce()) {
        let first_new = self.next_number.load(Ordering::Relaxed);
        serve();
        let mut keys = self.keys.lock();
        for key in ended {
            if keys.get(&key).is_some_and(|promise| promise.number < first_new) {
                keys.remove(&key);
            }
        }
        self.count.store(keys.len(), Ordering::Relaxed);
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
