//! A keyspace whose values are counters. It has the fields and methods that the real stripe locks use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;

use super::locks::Remainder;
use crate::stand_ins::contention::ParkedThreads;
use crate::{Mutex, Notifier};

/// Two stripes. A key's first byte selects its stripe.
#[derive(Debug, Default)]
pub struct Keyspace {
    pub(super) stripes: [(Mutex<Stripe>,); 2],
    pub(super) remainders: [Remainder; 2],
    pub(super) parked: [ParkedThreads; 2],
    pub(super) contended: (AtomicU64,),
    pub(super) stalled_threads: AtomicU64,
    /// Notified when a narrowed lock ends.
    pub slow_commands: Notifier,
}

/// The keys of one stripe, or of one part of a narrowed stripe.
#[derive(Debug, Default)]
pub struct Stripe {
    /// The value of each key.
    pub counters: BTreeMap<Box<[u8]>, u32>,
    pub(super) reserved: BTreeSet<Box<[u8]>>,
    pub(super) logged_to: u64,
}

pub(super) struct KeyHash {
    pub slot: u16,
}

impl Keyspace {
    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash { slot: key[0].into() }
    }

    pub(super) fn table_hash(&self, _: &[u8]) -> u64 {
        0
    }

    pub(super) fn stripe_of(&self, slot: u16) -> u16 {
        slot % 2
    }
}

impl Stripe {
    pub(super) fn split_off(&mut self, keys: BTreeSet<Box<[u8]>>, _: impl Fn(&[u8]) -> u64) -> Self {
        let counters = keys.iter().filter_map(|key| self.counters.remove_entry(key));
        let part = Self {
            counters: counters.collect(),
            ..Self::default()
        };
        self.reserved = keys;
        part
    }

    pub(super) fn join(&mut self, part: &mut Self, _: impl Fn(&[u8]) -> u64) {
        for key in std::mem::take(&mut self.reserved) {
            self.counters.extend(part.counters.remove_entry(&key));
        }
    }
}
