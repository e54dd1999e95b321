//! Narrowed stripe locks (ADR 0038): no change is lost, and a thread with the stripe lock sees all keys.

use std::sync::Arc;

use holdfast_models::keyspace::{Keyspace, Locked, StripeSet};
use shuttle::future::block_on;
use shuttle::thread;

/// Two keys of stripe 0, and one of stripe 1.
const BIG: &[u8] = b"0big";
const SMALL: &[u8] = b"0small";
const OTHER: &[u8] = b"1other";

fn stripe_of(key: &[u8]) -> u16 {
    u16::from(key[0] % 2)
}

fn counter<'l>(locked: &'l mut Locked<'_>, key: &[u8]) -> &'l mut u32 {
    let counters = &mut locked.stripe(stripe_of(key)).counters;
    counters.get_mut(key).expect("the lock covers the key")
}

fn keyspace() -> Arc<Keyspace> {
    let keyspace = Keyspace::default();
    for key in [BIG, SMALL, OTHER] {
        let stripe = stripe_of(key);
        keyspace
            .lock_one(stripe)
            .stripe(stripe)
            .counters
            .insert(key.into(), 0);
    }
    Arc::new(keyspace)
}

/// Starts a command that increments `keys`. They must be in different stripes, in ascending order.
fn increment(keyspace: &Arc<Keyspace>, keys: &'static [&[u8]], is_slow: bool) -> thread::JoinHandle<()> {
    let keyspace = Arc::clone(keyspace);
    thread::spawn(move || {
        let stripes: Vec<_> = keys.iter().map(|key| stripe_of(key)).collect();
        let mut locked = loop {
            if let Ok(locked) = keyspace.try_lock_keys(&stripes, keys) {
                break locked;
            }
        };
        if is_slow {
            locked.narrow(keys.iter().copied());
        }
        for key in keys {
            thread::yield_now();
            *counter(&mut locked, key) += 1;
        }
    })
}

#[test]
fn commands_beside_a_slow_one_lose_no_change() {
    super::check(|| {
        let keyspace = keyspace();
        let commands = [
            increment(&keyspace, &[BIG, OTHER], true),
            increment(&keyspace, &[SMALL], true),
            increment(&keyspace, &[SMALL, OTHER], false),
            increment(&keyspace, &[BIG], false),
        ];
        let read_all = || {
            let mut all = keyspace.lock(&StripeSet::All);
            [BIG, SMALL, OTHER].map(|key| *counter(&mut all, key))
        };
        read_all();
        commands.into_iter().for_each(|command| command.join().unwrap());
        assert_eq!(read_all(), [2, 2, 2]);
        assert_eq!((keyspace.narrowing(0), keyspace.narrowing(1)), (None, None));
    });
}

#[test]
fn the_end_of_a_slow_command_wakes_the_commands_that_need_its_keys() {
    super::check(|| {
        let keyspace = keyspace();
        increment(&keyspace, &[BIG], true);
        increment(&keyspace, &[SMALL], false);
        let is_free = || keyspace.narrowing(0).is_none() || keyspace.is_reserved(0, &[BIG]) == Some(false);
        block_on(keyspace.slow_commands.until(|| is_free().then_some(())));
    });
}
