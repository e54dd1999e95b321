//! Key hashes that are computed once and reused for prefetching, locking and lookups.
//!
//! Must not know: commands, stripes.

use std::cell::Cell;

use super::{KeyHash, Keyspace};

/// A key with its hash.
#[derive(Clone, Copy, Debug)]
pub struct HashedKey<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The result of [`Keyspace::hash`] for the key.
    pub hash: KeyHash,
}

/// The known hashes of one command's keys. The cache helps if the keys are requested in their original order.
#[derive(Debug, Default)]
pub struct HashCache<'a> {
    keys: &'a [HashedKey<'a>],
    /// Index of the key that was requested last.
    at: Cell<usize>,
}

impl<'a> HashCache<'a> {
    /// Creates a cache of these hashes.
    #[inline]
    pub fn new(keys: &'a [HashedKey<'a>]) -> Self {
        Self {
            keys,
            at: Cell::new(0),
        }
    }

    /// Returns the hash of `key`. A cached hash is used only for a slice with the same address and length.
    #[inline(always)]
    pub fn hash(&self, keyspace: &Keyspace, key: &[u8]) -> KeyHash {
        self.cached(self.at.get(), key)
            .unwrap_or_else(|| self.next_hash(keyspace, key))
    }

    #[inline(never)]
    fn next_hash(&self, keyspace: &Keyspace, key: &[u8]) -> KeyHash {
        let next = self.at.get() + 1;
        self.cached(next, key)
            .inspect(|_| self.at.set(next))
            .unwrap_or_else(|| keyspace.hash(key))
    }

    #[inline(always)]
    fn cached(&self, index: usize, key: &[u8]) -> Option<KeyHash> {
        let known = self.keys.get(index)?;
        std::ptr::eq(known.key, key).then_some(known.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_right_in_any_order_and_for_unknown_keys() {
        let (keyspace, text) = (Keyspace::new(1, 1), b"abcdef");
        let keys = [&text[..2], &text[..3], &text[3..], &text[..0]];
        let hashed = keys.map(|key| HashedKey {
            key,
            hash: keyspace.hash(key),
        });
        let cache = HashCache::new(&hashed[..3]);
        for index in [0, 0, 2, 1, 3, 0, 2, 2, 3, 1] {
            assert_eq!(cache.hash(&keyspace, keys[index]), keyspace.hash(keys[index]));
        }
    }
}
