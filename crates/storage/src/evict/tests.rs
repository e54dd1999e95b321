//! Tests of the quality of eviction. A fixed hash seed makes every run the same.

use std::collections::{BTreeMap, HashMap};

use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::*;
use crate::access::AccessPolicy;
use crate::data::{Data, Expiry};
use crate::effects::{Effects, Event};

use EvictionPolicy::*;

/// A keyspace with an evictor and a clock.
struct Cache {
    keyspace: Keyspace,
    evictor: Evictor,
    rules: EvictionRules,
    rng: SmallRng,
}

impl Cache {
    fn new(policy: EvictionPolicy) -> Self {
        Self {
            keyspace: Keyspace::with_fixed_hashes(2, 64),
            evictor: Evictor::default(),
            rules: EvictionRules {
                spares_disk: false,
                policy,
                samples: 5,
                lfu_decay_minutes: 1,
                now_ms: 0,
            },
            rng: SmallRng::seed_from_u64(1),
        }
    }

    fn with<R>(&mut self, db: u32, key: &str, run: impl FnOnce(&mut Data<'_, '_>, &[u8]) -> R) -> R {
        let stripe = self.keyspace.stripe_of(self.keyspace.hash(key.as_bytes()).slot);
        let (mut locked, mut effects) = (self.keyspace.lock_one(stripe), Effects::default());
        let mut data = Data::new(&mut locked, db, self.rules.now_ms, &mut effects, &mut self.rng);
        data.access = AccessPolicy {
            lfu: self.rules.policy.is_lfu(),
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
            ..AccessPolicy::default()
        };
        run(&mut data, key.as_bytes())
    }

    fn set(&mut self, db: u32, key: &str, expiry: Expiry) {
        self.with(db, key, |data, key| {
            data.set_string(key, b"v", expiry, Event::SET)
        });
    }

    fn get(&mut self, db: u32, key: &str) -> bool {
        self.with(db, key, |data, key| data.get(key).is_some())
    }

    /// Evicts a key and returns its name.
    fn evict(&mut self) -> Result<String, NoVictim> {
        let (mut locked, victim) = self.evictor.choose(&self.keyspace, self.rules, &mut self.rng)?;
        let mut effects = Effects::default();
        Data::new(&mut locked, 0, self.rules.now_ms, &mut effects, &mut self.rng).evict(victim);
        Ok(String::from_utf8_lossy(&effects.removals[0].key).into_owned())
    }

    /// Reads each key and stores it on a miss. The clock stands still. Returns the number of misses.
    fn misses(mut self, requests: &[u32]) -> usize {
        let mut misses = 0;
        for key in requests.iter().map(u32::to_string) {
            if !self.get(0, &key) {
                misses += 1;
                self.set(0, &key, Expiry::At(i64::MAX - 1));
                if misses > CAPACITY {
                    self.evict().unwrap();
                }
            }
        }
        misses
    }
}

const CAPACITY: usize = 1000;

/// Returns requests for 20,000 keys with a Zipf distribution, interrupted by scans of keys that never return.
fn zipf_with_scans() -> Vec<u32> {
    let mut rng = SmallRng::seed_from_u64(2);
    let request = |i: u32| match i % 10_000 {
        ..9000 => 20_000_f64.powf(rng.random()) as u32,
        _ => 20_000 + i,
    };
    (0..40_000).map(request).collect()
}

fn exact_lru_misses(requests: &[u32]) -> usize {
    let (mut last_use, mut by_time, mut misses) = (HashMap::new(), BTreeMap::new(), 0);
    for (time, key) in requests.iter().enumerate() {
        match last_use.insert(key, time) {
            Some(before) => drop(by_time.remove(&before)),
            None => misses += 1,
        }
        by_time.insert(time, key);
        if by_time.len() > CAPACITY {
            last_use.remove(by_time.pop_first().unwrap().1);
        }
    }
    misses
}

#[test]
fn miss_ratios_compare_well_with_exact_lru() {
    let requests = zipf_with_scans();
    let exact = exact_lru_misses(&requests) as f64;
    for (policy, highest) in [
        (AllKeysLru, 1.01),
        (VolatileLru, 1.01),
        (AllKeysLfu, 0.93),
        (AllKeysLrfu, 0.93),
        (VolatileLrfu, 0.93),
        (AllKeysRandom, 1.12),
    ] {
        let ratio = Cache::new(policy).misses(&requests) as f64 / exact;
        assert!(ratio < highest, "{policy:?}: {ratio}");
    }
}

#[test]
fn more_samples_choose_older_keys() {
    let newest_evicted = |samples| {
        let mut cache = Cache::new(AllKeysLru);
        for second in 0..2000 {
            cache.rules.now_ms = second * 1000;
            cache.set(0, &second.to_string(), Expiry::Clear);
        }
        cache.rules.samples = samples;
        (0..200)
            .map(|_| cache.evict().unwrap().parse::<u32>().unwrap())
            .max()
    };
    let newest = [1, 5, usize::MAX].map(newest_evicted);
    assert!(newest[0] > newest[1] && newest[1] > newest[2], "{newest:?}");
}

#[test]
fn old_keys_go_first_however_they_are_spread_over_stripes_and_databases() {
    for (old_db, old, new) in [(0, "{tag}old", "new"), (0, "old", "{tag}new"), (1, "old", "new")] {
        let mut cache = Cache::new(AllKeysLru);
        (0..3000).for_each(|i| cache.set(old_db, &format!("{old}{i}"), Expiry::Clear));
        cache.rules.now_ms = 10_000;
        (0..3000).for_each(|i| cache.set(0, &format!("{new}{i}"), Expiry::Clear));
        let wrong = (0..1000)
            .filter(|_| cache.evict().unwrap().starts_with(new))
            .count();
        assert!(wrong < 20, "{old} in database {old_db}: {wrong}");
    }
}

#[test]
fn volatile_policies_find_the_few_keys_with_an_expiry_and_no_others() {
    for policy in [
        VolatileLru,
        VolatileLfu,
        VolatileLrfu,
        VolatileRandom,
        VolatileTtl,
    ] {
        let mut cache = Cache::new(policy);
        (0..3000).for_each(|i| cache.set(0, &format!("{{tag}}{i}"), Expiry::Clear));
        for (key, at) in [("{tag}late", 9000), ("{tag}soon", 5000), ("other", i64::MAX)] {
            cache.set(0, key, Expiry::At(at));
        }
        let mut evicted = [(); 3].map(|()| cache.evict().unwrap());
        assert!(policy != VolatileTtl || evicted == ["{tag}soon", "{tag}late", "other"]);
        evicted.sort();
        assert_eq!(evicted, ["other", "{tag}late", "{tag}soon"]);
        assert_eq!(cache.evict(), Err(NoVictim::NoKeys));
    }
}

#[test]
fn a_candidate_is_spared_if_it_is_used_or_loses_its_expiry() {
    for policy in [AllKeysLru, VolatileRandom] {
        let mut cache = Cache::new(policy);
        (0..1000).for_each(|i| cache.set(0, &i.to_string(), Expiry::At(9000)));
        cache.evict().unwrap();
        assert!(cache.evictor.candidates.len() > 50);
        cache.rules.now_ms = 1000;
        (0..1000).for_each(|i| cache.set(0, &i.to_string(), Expiry::Clear));
        let chosen = cache
            .evictor
            .next_candidate(&cache.keyspace, cache.rules, SlowStripes::Wait);
        assert!(chosen.is_none(), "{policy:?}");
    }
}

#[test]
fn a_key_in_a_new_table_is_found_unless_its_slot_is_hidden() {
    let mut cache = Cache::new(AllKeysLru);
    for i in 0..20 {
        cache.set(i % 2, &i.to_string(), Expiry::Clear);
        assert_eq!(cache.evict(), Ok(i.to_string()));
    }
    cache.set(0, "imported", Expiry::Clear);
    let slot = cache.keyspace.hash(b"imported").slot;
    cache.keyspace.hidden.set([slot].into_iter());
    assert_eq!(cache.evict(), Err(NoVictim::TryLater));
}
