//! Narrows stripe locks to a few keys, so that a slow command does not block the other keys of its stripes (ADR 0038).
//!
//! ```text
//! before    stripe lock: [ a b big c ]
//! after     stripe lock: [ big ]            remainder lock: [ a b c ]
//! ```
//!
//! The keys that the slow command does not need are moved to a "remainder", which has its own lock. Only
//! [`Keyspace::try_lock_keys`] can access the remainder. The slow command keeps the stripe lock until the keys are
//! moved back. Any operation that takes the stripe lock, such as a snapshot or a role change, therefore sees all keys.
//!
//! Must not know: which commands are slow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, MutexGuard};

use super::{GIVE_UP_CHECK_INTERVAL, Guards, Locked};
use crate::keyspace::{Keyspace, Stripe};

/// The part of a stripe that stays available during a slow command. It holds all keys except those that the slow
/// command uses, and has its own lock.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Remainder {
    keys: Mutex<Stripe>,
    /// Incremented when a slow command splits the stripe, and again when the parts are merged. An odd value means that
    /// the stripe is currently split.
    generation: AtomicU32,
}

impl Keyspace {
    /// Returns `Some` while a slow command has narrowed this stripe's lock with [`Locked::narrow`]. The number is
    /// different for each such command.
    pub fn narrowing(&self, stripe: u16) -> Option<u32> {
        Some(self.remainders[usize::from(stripe)].generation.load(Relaxed))
            .filter(|generation| generation % 2 == 1)
    }

    /// Locks a stripe for a step of background work. Returns `None` if a slow command has the stripe.
    pub fn lock_unless_slow(&self, stripe: u16) -> Option<Locked<'_>> {
        self.narrowing(stripe)
            .is_none()
            .then(|| self.lock_for_step(stripe))
    }

    /// Returns whether a slow command is using one of `keys`, or `None` if another thread has locked the stripe's
    /// remainder. This function never blocks.
    pub fn is_reserved(&self, stripe: u16, keys: &[&[u8]]) -> Option<bool> {
        let rest = self.remainders[usize::from(stripe)].keys.try_lock()?;
        Some(keys.iter().any(|key| rest.reserved.contains(*key)))
    }

    /// Locks `stripes`, which must be sorted. Returns `None` if any of them is already locked.
    pub fn try_lock(&self, stripes: &[u16]) -> Option<Locked<'_>> {
        if let [stripe] = stripes {
            return self.try_lock_one(*stripe);
        }
        self.lock_each(stripes, |stripe| self.stripes[usize::from(stripe)].0.try_lock())
            .ok()
    }

    /// Locks `keys`, even if a slow command is using other keys of the same stripes. `stripes` lists the stripes of the
    /// keys in ascending order. The caller must not access any other key.
    ///
    /// # Errors
    /// Returns the first stripe that did not become available within about a millisecond.
    pub fn try_lock_keys(&self, stripes: &[u16], keys: &[&[u8]]) -> Result<Locked<'_>, u16> {
        self.contended.0.fetch_add(1, Relaxed);
        self.lock_each(stripes, |stripe| {
            self.lock_remainder(stripe, keys)
                .or_else(|| self.wait_briefly(stripe.into()))
                .or_else(|| self.lock_remainder(stripe, keys))
        })
    }

    fn lock_remainder(&self, stripe: u16, keys: &[&[u8]]) -> Option<MutexGuard<'_, Stripe>> {
        self.narrowing(stripe)?;
        let rest = self.remainders[usize::from(stripe)]
            .keys
            .try_lock_for(GIVE_UP_CHECK_INTERVAL)?;
        let is_usable = !rest.reserved.is_empty() && !keys.iter().any(|key| rest.reserved.contains(*key));
        is_usable.then_some(rest)
    }

    fn lock_each<'k>(
        &'k self,
        stripes: &[u16],
        lock: impl Fn(u16) -> Option<MutexGuard<'k, Stripe>>,
    ) -> Result<Locked<'k>, u16> {
        let mut guards = Vec::with_capacity(stripes.len());
        for &stripe in stripes {
            guards.push((stripe, lock(stripe).ok_or(stripe)?));
        }
        Ok(Locked {
            keyspace: self,
            is_narrowed: false,
            guards: Guards::Some(guards),
        })
    }
}

impl Locked<'_> {
    /// Reduces the locks from whole stripes to just `keys`, so that other clients can use the stripes' other keys.
    /// `keys` stay locked in every database. The caller must not access any other key afterwards.
    ///
    /// Does nothing if all stripes are locked, or if the locks are already narrowed.
    #[cold]
    pub fn narrow<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.holds_all() || std::mem::replace(&mut self.is_narrowed, true) {
            return;
        }
        let keyspace = self.keyspace;
        let mut by_stripe: BTreeMap<u16, BTreeSet<Box<[u8]>>> = BTreeMap::new();
        for key in keys {
            by_stripe
                .entry(keyspace.stripe_of(keyspace.hash(key).slot))
                .or_default()
                .insert(key.into());
        }
        for (number, keys) in by_stripe {
            let stripe = self.stripe(number);
            // Skip this stripe if another slow command has already narrowed its lock.
            if stripe.reserved.is_empty() {
                let part = stripe.split_off(keys, |key| keyspace.table_hash(key));
                let remainder = &keyspace.remainders[usize::from(number)];
                *remainder.keys.lock() = std::mem::replace(stripe, part);
                remainder.generation.fetch_add(1, Relaxed);
            }
        }
    }

    /// Reverses [`Locked::narrow`], if it was called. Waits for commands that are using the other keys of the stripes.
    #[cold]
    pub fn rejoin(&mut self) {
        if !std::mem::take(&mut self.is_narrowed) {
            return;
        }
        let keyspace = self.keyspace;
        for (number, stripe) in self.each() {
            if stripe.reserved.is_empty() && keyspace.narrowing(number).is_some() {
                let remainder = &keyspace.remainders[usize::from(number)];
                let mut part = std::mem::replace(stripe, std::mem::take(&mut *remainder.keys.lock()));
                remainder.generation.fetch_add(1, Relaxed);
                stripe.join(&mut part, |key| keyspace.table_hash(key));
            }
        }
        keyspace.slow_commands.notify();
    }
}

impl Drop for Locked<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.is_narrowed {
            self.rejoin();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::data::{Data, Expiry};
    use crate::effects::{Effects, Event};
    use crate::keyspace::{WaitTicket, Waiting, WatchFlag, next_version};

    fn with_data<R>(locked: &mut Locked<'_>, run: impl FnOnce(&mut Data<'_, '_>) -> R) -> R {
        run(&mut Data::new(
            locked,
            1,
            0,
            &mut Effects::default(),
            &mut SmallRng::seed_from_u64(1),
        ))
    }

    /// Sets a key, and returns the number of keys whose blocked clients can now be served.
    fn set(locked: &mut Locked<'_>, key: &[u8]) -> usize {
        with_data(locked, |data| {
            data.set_string(key, b"v", Expiry::At(9), Event::SET);
            data.effects.ready.len()
        })
    }

    #[test]
    fn other_keys_stay_available_and_all_changes_are_kept() {
        let keyspace = Keyspace::new(2, 1);
        let mut slow = keyspace.lock_one(0);
        set(&mut slow, b"source");
        set(&mut slow, b"other");
        assert!(keyspace.try_lock_keys(&[0], &[b"other"]).is_err());
        slow.narrow([&b"source"[..], b"target"].into_iter());
        assert!(keyspace.try_lock_one(0).is_none());
        assert!(keyspace.try_lock_keys(&[0], &[b"other", b"target"]).is_err());

        let mut fast = keyspace.try_lock_keys(&[0], &[b"other", b"new"]).unwrap();
        fast.narrow([&b"other"[..], b"new"].into_iter());
        assert!(with_data(&mut fast, |data| data.delete(b"other")));
        set(&mut fast, b"new");
        fast.note_logged(7);
        drop(fast);
        set(&mut slow, b"target");
        slow.note_logged(8);
        drop(slow);

        let mut whole = keyspace.lock_one(0);
        let expiries = ["source", "target", "new", "other"]
            .map(|key| with_data(&mut whole, |data| data.expire_at_ms(key.as_bytes()).flatten()));
        assert_eq!(expiries, [Some(9), Some(9), Some(9), None]);
        assert_eq!((whole.logged_to(), keyspace.narrowing(0)), (8, None));
    }

    #[test]
    fn a_change_is_recorded_if_the_first_version_query_came_after_the_split() {
        let keyspace = Keyspace::new(2, 1);
        let mut slow = keyspace.lock_one(0);
        slow.narrow([&b"slow"[..]].into_iter());
        let fast = keyspace.try_lock_keys(&[0], &[b"other"]).unwrap();
        assert!(fast.may_have_changed_since(b"other", next_version()));
        drop(fast);
        let version = next_version();
        set(&mut slow, b"slow");
        drop(slow);
        assert!(keyspace.lock_one(0).may_have_changed_since(b"slow", version));
    }

    #[test]
    fn watchers_and_blocked_clients_move_with_their_keys() {
        let keyspace = Keyspace::new(2, 1);
        let mut slow = keyspace.lock_one(0);
        let keys = [&b"during"[..], b"after"];
        let flags = keys.map(|key| {
            let (flag, client): (_, Waiting) = (WatchFlag::default(), Arc::new(()));
            slow.stripe(0).watch(1, key, &flag);
            slow.stripe(0).wait_for(1, key, WaitTicket::default(), &client);
            flag
        });
        slow.narrow(keys.into_iter());
        assert_eq!(set(&mut slow, b"during"), 1);
        drop(slow);
        assert_eq!(flags.each_ref().map(|flag| flag.load(Relaxed)), [true, false]);
        assert_eq!(set(&mut keyspace.lock_one(0), b"after"), 1);
        assert!(flags[1].load(Relaxed));
    }
}
