//! Tracking by prefix (`BCAST`): clients are notified of every change to a key that starts with one of their prefixes.
//!
//! Must not know: messages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;

use crate::client::Client;

/// Two overlapping prefixes: one starts with the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collision {
    /// The requested prefix.
    pub new: Box<[u8]>,
    /// The prefix that `new` overlaps.
    pub other: Box<[u8]>,
    /// True if `other` is one of the client's existing prefixes, false if both prefixes are in the same request.
    pub existing: bool,
}

#[derive(Debug, Default)]
struct Index {
    clients: BTreeMap<Box<[u8]>, BTreeMap<u64, Arc<Client>>>,
    by_client: BTreeMap<u64, BTreeSet<Box<[u8]>>>,
    /// Number of prefixes of each length. Finding the prefixes that match a key takes one lookup per distinct length.
    lengths: BTreeMap<usize, usize>,
}

/// The changed keys that start with one prefix.
#[derive(Debug)]
pub struct ChangedKeys<'k> {
    /// The distinct names, sorted.
    pub names: Vec<&'k [u8]>,
    /// Each name with each database in which it has changed.
    pub with_databases: BTreeSet<(&'k [u8], u32)>,
}

/// The tracked prefixes and their clients.
#[derive(Debug, Default)]
pub struct Prefixes {
    index: RwLock<Index>,
    count: AtomicUsize,
}

impl Prefixes {
    /// Registers a prefix for a client.
    pub fn add(&self, client: &Arc<Client>, prefix: &[u8]) {
        let mut index = self.index.write();
        if !index
            .by_client
            .entry(client.id)
            .or_default()
            .insert(prefix.into())
        {
            return;
        }
        client.note_interest(prefix, true);
        let clients = index.clients.entry(prefix.into()).or_default();
        let is_new = clients.is_empty();
        clients.insert(client.id, Arc::clone(client));
        if is_new {
            *index.lengths.entry(prefix.len()).or_default() += 1;
        }
        self.count.store(index.clients.len(), Ordering::Relaxed);
    }

    /// Removes all of a client's prefixes.
    pub fn remove_client(&self, client: &Client) {
        let mut index = self.index.write();
        for prefix in index.by_client.remove(&client.id).unwrap_or_default() {
            client.note_interest(&prefix, false);
            let Some(clients) = index.clients.get_mut(&prefix) else {
                continue;
            };
            clients.remove(&client.id);
            if !clients.is_empty() {
                continue;
            }
            index.clients.remove(&prefix);
            if let Some(count) = index.lengths.get_mut(&prefix.len()) {
                *count -= 1;
                if *count == 0 {
                    index.lengths.remove(&prefix.len());
                }
            }
        }
        self.count.store(index.clients.len(), Ordering::Relaxed);
    }

    /// Returns the client's prefixes.
    pub fn of(&self, client: &Client) -> BTreeSet<Box<[u8]>> {
        self.index
            .read()
            .by_client
            .get(&client.id)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the number of distinct prefixes.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Implements [`super::Tracking::check_prefixes`].
    ///
    /// As in Redis, the error names two overlapping prefixes. One is the first prefix in `new` that has an overlap. The
    /// other is a prefix that the client already tracks, or else another prefix in `new`.
    pub fn check(&self, client: &Client, new: &[&[u8]]) -> Result<(), Collision> {
        let own = self.of(client);
        let own: BTreeSet<&[u8]> = own.iter().map(|p| &**p).collect();
        let mut later = BTreeSet::new();
        let mut first_pair = None;
        for (i, prefix) in new.iter().enumerate().rev() {
            if overlaps_any(&later, prefix) {
                first_pair = Some(i);
            }
            later.insert(*prefix);
        }
        let first_own = new.iter().position(|prefix| overlaps_any(&own, prefix));
        let (at, existing) = match (first_own, first_pair) {
            (None, None) => return Ok(()),
            (Some(own), Some(pair)) if pair < own => (pair, false),
            (None, Some(pair)) => (pair, false),
            (Some(own), _) => (own, true),
        };
        let collides = |other: &&&[u8]| overlap(new[at], other);
        let other = if existing {
            own.iter().find(collides)
        } else {
            new[at + 1..].iter().find(collides)
        };
        Err(Collision {
            new: new[at].into(),
            other: other.map_or_else(Box::default, |other| Box::from(*other)),
            existing,
        })
    }

    /// Calls `notify` once for each pair of a matching prefix and a client that tracks it. `notify` receives the keys
    /// that start with the prefix. Prefixes and keys are in sorted order.
    pub fn each_group(
        &self,
        keys: &[(u32, Box<[u8]>)],
        mut notify: impl FnMut(&Arc<Client>, &ChangedKeys<'_>),
    ) {
        if self.count() == 0 {
            return;
        }
        let index = self.index.read();
        let mut groups: BTreeMap<&[u8], BTreeSet<(&[u8], u32)>> = BTreeMap::new();
        for (db, key) in keys {
            for &length in index.lengths.keys().take_while(|&&length| length <= key.len()) {
                if let Some((prefix, _)) = index.clients.get_key_value(&key[..length]) {
                    groups.entry(prefix).or_default().insert((key, *db));
                }
            }
        }
        for (prefix, with_databases) in groups {
            let mut names: Vec<&[u8]> = with_databases.iter().map(|(name, _)| *name).collect();
            names.dedup();
            let keys = ChangedKeys {
                names,
                with_databases,
            };
            for client in index.clients.get(prefix).into_iter().flat_map(BTreeMap::values) {
                notify(client, &keys);
            }
        }
    }
}

fn overlap(a: &[u8], b: &[u8]) -> bool {
    a.starts_with(b) || b.starts_with(a)
}

/// Returns `true` if a member of `set` starts with `prefix`, or vice versa. Avoids a linear scan, because a client may
/// supply a million prefixes.
fn overlaps_any(set: &BTreeSet<&[u8]>, prefix: &[u8]) -> bool {
    let from = (Bound::Included(prefix), Bound::Unbounded);
    if set
        .range::<[u8], _>(from)
        .next()
        .is_some_and(|other| other.starts_with(prefix))
    {
        return true;
    }
    let mut upto = prefix;
    loop {
        let below = (Bound::Unbounded, Bound::Included(upto));
        match set.range::<[u8], _>(below).next_back() {
            None => return false,
            Some(other) if prefix.starts_with(other) => return true,
            // `other` is not a prefix of `prefix`. Search again with the bytes that `other` and `upto` both start with.
            // For example, if the search for "abd" finds "abc", only "ab" or a shorter string can still match.
            Some(other) => {
                let common = other.iter().zip(upto).take_while(|(a, b)| a == b).count();
                upto = &upto[..common];
            }
        }
    }
}
