//! Selects keys to evict by sampling random shards and keeping the best candidates in a small pool, like Redis's
//! approximated LRU and LFU.
//!
//! Must not know: how much memory is used, or where evictions are reported.

use rand::{Rng, RngExt};

use crate::access;
use crate::keyspace::Keyspace;

/// `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum EvictionPolicy {
    #[default]
    NoEviction,
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
}

impl EvictionPolicy {
    /// Returns `true` if only keys with an expiry may be evicted.
    pub const fn volatile_only(self) -> bool {
        match self {
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl => true,
            Self::NoEviction | Self::AllKeysLru | Self::AllKeysLfu | Self::AllKeysRandom => false,
        }
    }

    /// Returns `true` if the policy tracks access frequency rather than access time.
    pub const fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }
}

/// An eviction candidate. Higher scores are evicted first.
#[derive(Clone, Debug)]
pub struct EvictionCandidate {
    /// The eviction score. For LRU, it is the idle time in ms. For LFU, it is 255 minus the access frequency. For
    /// `volatile-ttl`, an earlier expiry gives a higher score.
    pub score: u64,
    /// Database.
    pub db: u32,
    /// Key.
    pub key: Box<[u8]>,
}

const POOL_CAPACITY: usize = 16;
/// Maximum number of random shards to try when choosing one key to evict.
const MAX_RANDOM_PROBES: usize = 64;

/// The best candidates seen so far.
#[derive(Debug, Default)]
pub struct Pool {
    /// Candidates in ascending order of score.
    best: Vec<EvictionCandidate>,
}

impl Pool {
    /// Samples keys and returns the best candidate, or `None` if no key can be evicted. The caller must not hold any
    /// lock.
    pub fn choose(
        &mut self,
        keyspace: &Keyspace,
        policy: EvictionPolicy,
        samples: usize,
        lfu_decay_minutes: u32,
        now_ms: i64,
        rng: &mut impl Rng,
    ) -> Option<EvictionCandidate> {
        if policy == EvictionPolicy::NoEviction {
            return None;
        }
        let shards = keyspace.shard_count();
        let start = rng.random_range(0..shards);
        // Pick a random shard for each sample, so that the pool is not filled from a single shard. If few shards have
        // keys, fall back to scanning all shards once.
        let mut found = 0;
        for step in 0..MAX_RANDOM_PROBES + shards {
            if found >= samples.max(1) {
                break;
            }
            let shard = if step < MAX_RANDOM_PROBES {
                rng.random_range(0..shards)
            } else {
                (start + step) % shards
            };
            // During random sampling, skip a shard that a slow command has locked. The later scan over all shards does
            // not skip it, but waits for the lock.
            if step < MAX_RANDOM_PROBES && keyspace.narrowing(shard as u16).is_some() {
                continue;
            }
            found += self.sample(keyspace, shard as u16, policy, lfu_decay_minutes, now_ms, rng);
        }
        self.best.pop()
    }

    fn sample(
        &mut self,
        keyspace: &Keyspace,
        shard: u16,
        policy: EvictionPolicy,
        lfu_decay_minutes: u32,
        now_ms: i64,
        rng: &mut impl Rng,
    ) -> usize {
        let mut locked = keyspace.lock_one(shard);
        let mut found = 0;
        for (db, d) in locked.shard(shard).dbs.iter().enumerate() {
            let Some(entry) = d.table.random(rng, policy.volatile_only()) else {
                continue;
            };
            found += 1;
            let score = match policy {
                EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru => {
                    access::lru_idle_ms(entry.access(), now_ms)
                }
                EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => {
                    255 - u64::from(access::lfu_counter(entry.access(), now_ms, lfu_decay_minutes))
                }
                EvictionPolicy::VolatileTtl => {
                    u64::MAX - entry.expire_at_ms().unwrap_or(i64::MAX).max(0) as u64
                }
                EvictionPolicy::AllKeysRandom
                | EvictionPolicy::VolatileRandom
                | EvictionPolicy::NoEviction => rng.random(),
            };
            self.offer(EvictionCandidate {
                score,
                db: db as u32,
                key: entry.key().into(),
            });
        }
        found
    }

    fn offer(&mut self, c: EvictionCandidate) {
        if self.best.iter().any(|b| b.db == c.db && b.key == c.key) {
            return;
        }
        let at = self.best.partition_point(|b| b.score < c.score);
        if self.best.len() < POOL_CAPACITY {
            self.best.insert(at, c);
        } else if at > 0 {
            self.best.remove(0);
            self.best.insert(at - 1, c);
        }
    }
}
