//! Chooses the keys to evict (ADR 0062).
//!
//! ```text
//! census   lists the tables that have keys, with their sizes          once per turn of the hands, or in 5 s
//! round    advances the hands of about 17 tables by about 19 keys     once per 64 evictions, with 5 samples
//!          and keeps the worst of every `maxmemory-samples` keys
//! choice   locks the worst candidate and checks it again              once per eviction
//! ```
//!
//! Each table has a hand that sweeps its buckets, as in the CLOCK algorithm. Tables are visited in proportion to their
//! size, so all hands take equally long for a turn. Unlike random sampling, a sweep overlooks no key. It also reads
//! whole buckets, so the CPU waits for many entries at once.
//!
//! Must not know: how much memory is used, or where evictions are reported.

use rand::{Rng, RngExt};

use crate::access::{self, Usage};
use crate::encoding::entry::Entry;
use crate::encoding::table::{Pos, Selection};
use crate::keyspace::{Keyspace, Locked};

/// Number of keys that a round compares. This is also the highest effective `maxmemory-samples`.
const ROUND_KEYS: usize = 320;
/// Number of buckets after which a round may end early. It limits the pause if few keys have an expiry.
const ROUND_BUCKETS: usize = 16_384;
/// Number of keys that a visit to a table should find, on average.
const VISIT_KEYS: usize = 16;
/// Time after which a census and the candidates are discarded, in ms.
const CENSUS_LIFETIME_MS: i64 = 5000;
/// Time by which other threads' clocks may be ahead of the caller's, in ms. Idle times are measured from that far ahead.
const CLOCK_LEAD_MS: i64 = 60_000;
/// Number of sweeps without an access that weigh as much as one step of the LFU counter.
const SWEEPS_PER_LFU_STEP: u64 = 32;
/// 2^64 divided by the golden ratio. Its multiples are spread evenly over any range.
const GOLDEN_STEP: u64 = 0x9E37_79B9_7F4A_7C15;

/// `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum EvictionPolicy {
    #[default]
    NoEviction,
    AllKeysLru,
    AllKeysLfu,
    AllKeysLrfu,
    AllKeysRandom,
    VolatileLru,
    VolatileLfu,
    VolatileLrfu,
    VolatileRandom,
    VolatileTtl,
}

impl EvictionPolicy {
    /// Returns `true` if only keys with an expiry may be evicted.
    pub const fn volatile_only(self) -> bool {
        match self {
            Self::VolatileLru
            | Self::VolatileLfu
            | Self::VolatileLrfu
            | Self::VolatileRandom
            | Self::VolatileTtl => true,
            Self::NoEviction
            | Self::AllKeysLru
            | Self::AllKeysLfu
            | Self::AllKeysLrfu
            | Self::AllKeysRandom => false,
        }
    }

    /// Returns `true` if the policy tracks access frequency rather than access time.
    pub const fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }

    /// Returns `true` if the policy uses the idle time of keys.
    pub const fn uses_idle_time(self) -> bool {
        matches!(
            self,
            Self::AllKeysLru | Self::VolatileLru | Self::AllKeysLrfu | Self::VolatileLrfu
        )
    }
}

/// The settings and the time for choosing a key.
#[derive(Clone, Copy, Debug)]
pub struct EvictionRules {
    /// `maxmemory-policy`.
    pub policy: EvictionPolicy,
    /// `maxmemory-samples`: the number of keys to compare per evicted key.
    pub samples: usize,
    /// `lfu-decay-time` in minutes.
    pub lfu_decay_minutes: u32,
    /// The time of the access clock, in ms.
    pub now_ms: i64,
    /// True to spare the keys whose values are on disk, because removing them would free neither memory nor disk space.
    /// They are still chosen if no other key is found.
    pub spares_disk: bool,
}

/// The place of a key to evict. Pass it to [`crate::data::Data::evict`].
#[derive(Clone, Copy, Debug)]
pub struct Victim {
    pub(crate) stripe: u16,
    pub(crate) db: u32,
    pub(crate) pos: Pos,
}

impl Victim {
    /// Returns the key's name. Its stripe must have stayed locked.
    pub fn key<'l>(&self, locked: &'l Locked<'_>) -> &'l [u8] {
        let table = &locked.stripe_ref(self.stripe).dbs[self.db as usize].table;
        table.get(self.pos).key()
    }
}

/// The reason why no key was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoVictim {
    /// The policy allows no existing key to be evicted.
    NoKeys,
    /// The sampled keys are in hidden slots, or other threads have used or removed them. A later call may succeed.
    TryLater,
}

/// One thread's state for choosing keys. Threads share only the hands, which the stripe locks protect.
#[derive(Debug, Default)]
pub struct Evictor {
    census: Census,
    /// Keys to evict, with their scores, in ascending order of score.
    candidates: Vec<(u64, Victim)>,
    /// [`EvictionRules::spares_disk`] of the last call.
    spares_disk: bool,
    /// Selects the next table to visit, as a fraction of 2^64 of the total weight.
    turn: u64,
    /// Scratch space for one visit.
    positions: Vec<Pos>,
}

/// The tables that have eligible keys.
#[derive(Debug, Default)]
struct Census {
    policy: EvictionPolicy,
    taken_ms: i64,
    tables: Vec<WeightedTable>,
    /// Number of buckets by which a visit advances a hand.
    visit_buckets: usize,
    /// Number of keys that may still be sampled before the census is outdated.
    keys_left: usize,
}

#[derive(Debug)]
struct WeightedTable {
    stripe: u16,
    db: u32,
    /// The sum of the weights of this table and all before it.
    weight_end: usize,
}

/// What to do about a stripe that a slow command has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlowStripes {
    Skip,
    Wait,
}

impl Evictor {
    /// Returns the next key to evict, with its stripe locked. The caller must not hold any lock.
    ///
    /// # Errors
    /// See [`NoVictim`].
    pub fn choose<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        rules: EvictionRules,
        rng: &mut impl Rng,
    ) -> Result<(Locked<'k>, Victim), NoVictim> {
        if rules.spares_disk && !self.spares_disk {
            self.candidates.clear();
        }
        self.spares_disk = rules.spares_disk;
        match self.search(keyspace, rules, rng) {
            Err(NoVictim::TryLater) if rules.spares_disk => {
                let spares_disk = false;
                self.search(keyspace, EvictionRules { spares_disk, ..rules }, rng)
            }
            chosen => chosen,
        }
    }

    /// Returns the next candidate, and runs rounds if there is none.
    fn search<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        rules: EvictionRules,
        rng: &mut impl Rng,
    ) -> Result<(Locked<'k>, Victim), NoVictim> {
        if rules.policy == EvictionPolicy::NoEviction {
            return Err(NoVictim::NoKeys);
        }
        if rules.policy != self.census.policy || rules.now_ms - self.census.taken_ms >= CENSUS_LIFETIME_MS {
            self.candidates.clear();
            self.census.keys_left = 0;
        }
        if let Some(chosen) = self.next_candidate(keyspace, rules, SlowStripes::Skip) {
            return Ok(chosen);
        }
        for slow in [SlowStripes::Skip, SlowStripes::Wait] {
            if self.census.keys_left == 0 || slow == SlowStripes::Wait {
                let is_complete = self.census.take(keyspace, rules, slow);
                if is_complete && self.census.tables.is_empty() {
                    return Err(NoVictim::NoKeys);
                }
            }
            self.run_round(keyspace, rules, slow, rng);
            if let Some(chosen) = self.next_candidate(keyspace, rules, slow) {
                return Ok(chosen);
            }
        }
        Err(NoVictim::TryLater)
    }

    /// Returns the worst candidate that has not been used since its round. Another key may have taken a candidate's
    /// position. That key is chosen only if it scores at least as high, so no key names need to be copied.
    fn next_candidate<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        rules: EvictionRules,
        slow: SlowStripes,
    ) -> Option<(Locked<'k>, Victim)> {
        while let Some((score, victim)) = self.candidates.pop() {
            let Some(locked) = slow.lock(keyspace, victim.stripe) else {
                continue;
            };
            let table = &locked.stripe_ref(victim.stripe).dbs[victim.db as usize].table;
            let is_still_due = |entry: &Entry| {
                (entry.has_expiry() || !rules.policy.volatile_only())
                    && !entry.is_protected()
                    && rules.score(entry).is_none_or(|now| now >= score)
                    && !keyspace.hidden.has(entry.key())
            };
            if table.get_if_present(victim.pos).is_some_and(is_still_due) {
                return Some((locked, victim));
            }
        }
        None
    }

    /// Sweeps about [`ROUND_KEYS`] keys, and keeps the worst as candidates.
    fn run_round(
        &mut self,
        keyspace: &Keyspace,
        rules: EvictionRules,
        slow: SlowStripes,
        rng: &mut impl Rng,
    ) {
        let samples = rules.samples();
        // A visit that finds nothing counts as one key, so that the round ends even if the tables have been emptied.
        let (mut keys, mut buckets) = (0, 0);
        while keys < ROUND_KEYS && (buckets < ROUND_BUCKETS || self.candidates.len() < samples) {
            self.turn = self.turn.wrapping_add(GOLDEN_STEP);
            let Some(&WeightedTable { stripe, db, .. }) = self.census.table_at(self.turn) else {
                return;
            };
            self.positions.clear();
            if let Some(mut locked) = slow.lock(keyspace, stripe) {
                let d = &mut locked.stripe(stripe).dbs[db as usize];
                let (hand, count) = (d.eviction_hand as usize, self.census.visit_buckets);
                let selection = match rules.policy.volatile_only() {
                    true => Selection::Volatile,
                    false if rules.spares_disk => Selection::InMemory,
                    false => Selection::All,
                };
                let enough = if d.protected.is_empty() {
                    ROUND_KEYS
                } else {
                    usize::MAX
                };
                d.eviction_hand = d.table.sweep(hand, count, selection, enough, &mut self.positions) as u32;
                if !d.protected.is_empty() {
                    self.positions.retain(|pos| !d.table.get(*pos).is_protected());
                    self.positions.truncate(ROUND_KEYS);
                    self.positions.shrink_to(2 * ROUND_KEYS);
                }
                buckets += count.min(d.table.bucket_count());
                for &pos in &self.positions {
                    let entry = d.table.get_mut_unmeasured(pos);
                    if !(keyspace.hidden.has(entry.key()) || (rules.spares_disk && entry.is_on_disk())) {
                        entry.set_usage(entry.usage().aged());
                        let score = rules.score(entry).unwrap_or_else(|| rng.random());
                        self.candidates.push((score, Victim { stripe, db, pos }));
                    }
                }
            }
            keys += self.positions.len().max(1);
        }
        self.census.keys_left = self.census.keys_left.saturating_sub(keys);
        let spared = self.candidates.len() - self.candidates.len().div_ceil(samples);
        if spared > 0 {
            self.candidates
                .select_nth_unstable_by_key(spared, |(score, _)| *score);
            self.candidates.drain(..spared);
        }
        self.candidates.sort_unstable_by_key(|(score, _)| *score);
    }
}

impl EvictionRules {
    /// Returns how much a key deserves to be evicted, or `None` if the policy chooses randomly. A key's score does not
    /// fall unless the key is used.
    #[inline(always)]
    fn score(self, entry: &Entry) -> Option<u64> {
        let (age, hits) = (u64::from(entry.usage().age()), u64::from(entry.usage().hits()));
        let idle_ms = || access::lru_idle_ms(entry.access(), self.now_ms + CLOCK_LEAD_MS);
        match self.policy {
            // The idle time is a multiple of 1,000, so the age only orders the keys of one second.
            EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru => Some(idle_ms() + age),
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => {
                let counter = access::lfu_counter(entry.access(), self.now_ms, self.lfu_decay_minutes);
                Some(u64::from(u8::MAX - counter) * SWEEPS_PER_LFU_STEP + age)
            }
            EvictionPolicy::AllKeysLrfu | EvictionPolicy::VolatileLrfu => {
                // With 1, 2 or 3 hits, a key may stay unused 3, 5 or 7 times as long as a key without hits. An age of n
                // stands for n - 1/2 turns, because the last access was somewhere between two sweeps.
                const WEIGHTS: [u64; 4] = [105, 105 / 3, 105 / 5, 105 / 7];
                let is_stale = age == u64::from(Usage::MAX_AGE);
                let weight = WEIGHTS[if is_stale { 0 } else { hits as usize }];
                Some(((2 * age).saturating_sub(1) * weight) << 40 | idle_ms())
            }
            EvictionPolicy::VolatileTtl => Some(i64::MAX.abs_diff(entry.expire_at_ms().unwrap_or(i64::MAX))),
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom | EvictionPolicy::NoEviction => {
                None
            }
        }
    }

    /// Returns the number of keys to sweep per evicted key.
    fn samples(self) -> usize {
        /// The random policies ignore `maxmemory-samples`. With fewer samples, the buckets just ahead of a hand would
        /// overflow, and those behind it would be empty.
        const RANDOM_SAMPLES: usize = 3;
        match self.policy {
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => RANDOM_SAMPLES,
            EvictionPolicy::NoEviction
            | EvictionPolicy::AllKeysLru
            | EvictionPolicy::AllKeysLfu
            | EvictionPolicy::AllKeysLrfu
            | EvictionPolicy::VolatileLru
            | EvictionPolicy::VolatileLfu
            | EvictionPolicy::VolatileLrfu
            | EvictionPolicy::VolatileTtl => self.samples.max(1),
        }
    }
}

impl Census {
    /// Lists the tables, locking one stripe at a time. Returns `false` if a stripe was skipped.
    fn take(&mut self, keyspace: &Keyspace, rules: EvictionRules, slow: SlowStripes) -> bool {
        let (mut keys, mut buckets, mut is_complete) = (0, 0, true);
        self.tables.clear();
        for stripe in 0..keyspace.stripe_count() as u16 {
            let Some(locked) = slow.lock(keyspace, stripe) else {
                is_complete = false;
                continue;
            };
            for (db, d) in (0..).zip(locked.stripe_ref(stripe).dbs.iter()) {
                let eligible = match rules.policy.volatile_only() {
                    true => d.table.volatile_len() - d.protected.volatile as usize,
                    false => d.table.len() - d.protected.all as usize,
                };
                if eligible > 0 {
                    let weight_end = d.table.bucket_count();
                    self.tables.push(WeightedTable {
                        stripe,
                        db,
                        weight_end,
                    });
                    keys += eligible;
                    buckets += weight_end;
                }
            }
        }
        // Keep each database's tables together, so that every round takes its share from each database.
        self.tables.sort_unstable_by_key(|table| (table.db, table.stripe));
        self.visit_buckets = (VISIT_KEYS * buckets).div_ceil(keys.max(1));
        // A visit turns the hand of a small table only once, so all such tables need equally many visits.
        let mut total = 0;
        for table in &mut self.tables {
            total += table.weight_end.max(self.visit_buckets);
            table.weight_end = total;
        }
        (self.policy, self.taken_ms, self.keys_left) = (rules.policy, rules.now_ms, keys);
        is_complete
    }

    /// Returns the table at `fraction` / 2^64 of the total weight, or `None` if there are no tables.
    fn table_at(&self, fraction: u64) -> Option<&WeightedTable> {
        let total = self.tables.last()?.weight_end;
        let at = ((u128::from(fraction) * total as u128) >> 64) as usize;
        self.tables
            .get(self.tables.partition_point(|table| table.weight_end <= at))
    }
}

impl SlowStripes {
    #[inline]
    fn lock(self, keyspace: &Keyspace, stripe: u16) -> Option<Locked<'_>> {
        keyspace.try_lock_one(stripe).or_else(|| {
            (self == Self::Wait || keyspace.narrowing(stripe).is_none()).then(|| keyspace.lock_one(stripe))
        })
    }
}

#[cfg(test)]
mod tests;
