//! Chooses the values that go cold. A hand sweeps the tables one after another, as in the CLOCK algorithm.
//!
//! ```text
//! stripe locked     choose values, encode them, leave a marker for each
//! unlocked         the caller compresses or writes them
//! stripe locked     replace the values whose markers are still there
//! ```
//!
//! Must not know: how much memory is used, how a value becomes cold.

mod long;

use self::long::{ChosenNodes, LongValue};
use super::copies::marker;
use super::{ColdForm, ColdValue};
use crate::access::{AccessPolicy, Usage};
use crate::encoding::entry::Entry;
use crate::encoding::table::{Pos, Selection};
use crate::keyspace::{Db, Keyspace};
use crate::value::ValueRef;

/// Smaller values stay hot, because a cold entry needs up to 16 bytes itself.
pub const MIN_COLD_BYTES: usize = 64;
/// A larger value is encoded while only its own key is locked.
const LARGE_VALUE_BYTES: usize = 256 << 10;
/// A step ends when it has chosen this many bytes, or has visited this many keys and buckets.
const STEP_BYTES: usize = 128 << 10;
const STEP_VISITS: usize = 1024;
/// Number of buckets whose entries are prefetched together.
const BUCKETS_PER_VISIT: usize = 4;
/// Number of turns for which a value stays hot without an access, by its number of hits.
const SPARED_TURNS: [u8; 4] = [1, 1, 3, 7];

/// Which values a [`Hand`] chooses.
#[derive(Clone, Copy, Debug)]
pub enum CoolingRule {
    /// The hot values that have not been used for a while.
    Idle {
        /// The idle time, in ms.
        min_idle_ms: u64,
        /// How accesses are recorded.
        access: AccessPolicy,
        /// The Unix time in ms.
        now_ms: i64,
        /// True to also choose the values that did not shrink at an earlier attempt.
        retries: bool,
    },
    /// The values in memory that are used least. Those with a copy on disk go cold at once.
    LeastUsed {
        /// False to choose only values that have a copy.
        may_write: bool,
        /// False to choose values however recently they were used.
        spares_used: bool,
    },
}

/// A position in the sweep over all tables.
#[derive(Debug, Default)]
pub struct Hand {
    stripe: u16,
    db: u32,
    bucket: usize,
    positions: Vec<Pos>,
    /// The long lists and streams whose nodes must be visited before the next key.
    long: Vec<LongValue>,
    /// True if all tables have been visited, so that the turn ends when `long` is empty.
    is_ending: bool,
}

/// The result of [`Hand::step`].
#[derive(Debug)]
#[must_use = "the chosen keys keep their markers until `finish`"]
pub struct HandStep<T> {
    stripe: u16,
    chosen: Vec<(Box<[u8]>, T)>,
    nodes: Option<ChosenNodes<T>>,
    /// The replaced entries. They are freed without the lock.
    replaced: Vec<Entry>,
    /// The memory of the visited values that could go cold now or in a later turn, in bytes.
    pub coolable_bytes: usize,
    /// True if a slow command had the stripe, so that none of its values was visited.
    pub was_skipped: bool,
    /// True if the hand has passed all tables, and starts again.
    pub ends_turn: bool,
}

impl Hand {
    /// Visits some keys of one stripe, or some nodes of one value. Calls `encode` with each chosen value and its size
    /// in memory, which is at most `max_bytes`. The caller must hold no lock, and must finish the step before any hand
    /// takes the next one.
    pub fn step<T>(
        &mut self,
        keyspace: &Keyspace,
        rule: CoolingRule,
        max_bytes: usize,
        encode: impl FnMut(ValueRef<'_>, usize) -> T,
    ) -> HandStep<T> {
        keyspace.allow_cold_values();
        let mut step = HandStep {
            stripe: self.stripe,
            chosen: Vec::new(),
            nodes: None,
            replaced: Vec::new(),
            coolable_bytes: 0,
            was_skipped: false,
            ends_turn: false,
        };
        match self.long.pop() {
            Some(long) => self
                .long
                .extend(long.step(keyspace, rule, max_bytes, encode, &mut step)),
            None => {
                self.visit_keys(keyspace, rule, max_bytes, encode, &mut step);
                if self.is_ending && matches!(rule, CoolingRule::LeastUsed { .. }) {
                    self.long.extend(LongValue::of_snapshot(keyspace));
                }
            }
        }
        step.ends_turn = self.long.is_empty() && std::mem::take(&mut self.is_ending);
        step
    }

    fn visit_keys<T>(
        &mut self,
        keyspace: &Keyspace,
        rule: CoolingRule,
        max_bytes: usize,
        mut encode: impl FnMut(ValueRef<'_>, usize) -> T,
        step: &mut HandStep<T>,
    ) {
        let (number, db) = (self.stripe, self.db);
        let Some(mut locked) = keyspace.lock_unless_slow(number) else {
            (step.was_skipped, self.is_ending) = (true, self.next_stripe(keyspace));
            return;
        };
        let stripe = locked.stripe(number);
        let (mut visits, mut chosen_bytes, mut large) = (0, 0, None);
        while visits < STEP_VISITS && chosen_bytes < STEP_BYTES {
            let Some(d) = stripe.dbs.get_mut(db as usize) else {
                break;
            };
            let count = (d.table.bucket_count().saturating_sub(self.bucket)).min(BUCKETS_PER_VISIT);
            if count == 0 {
                let mut later = (0..).zip(stripe.dbs.iter()).skip(db as usize + 1);
                self.db = later
                    .find(|(_, d)| !d.table.is_empty())
                    .map_or(u32::MAX, |(db, _)| db);
                self.bucket = 0;
                break;
            }
            self.positions.clear();
            (d.table).sweep(
                self.bucket,
                count,
                Selection::InMemory,
                usize::MAX,
                &mut self.positions,
            );
            self.bucket += count;
            visits += count + self.positions.len();
            for &pos in &self.positions {
                let d = &mut stripe.dbs[db as usize];
                if matches!(rule, CoolingRule::LeastUsed { .. })
                    && d.table.get(pos).value().is_long(max_bytes)
                {
                    let entry = d.table.get_mut_unmeasured(pos);
                    let is_used = is_spared(entry);
                    self.long.push(LongValue::of_key(db, entry.key(), is_used));
                    continue;
                }
                let Some(bytes) = step.choose(d, pos, rule, max_bytes) else {
                    continue;
                };
                chosen_bytes += bytes;
                let key = Box::<[u8]>::from(d.table.get(pos).key());
                if bytes > LARGE_VALUE_BYTES {
                    large = Some((key, bytes)); // any other large value waits for the next turn
                    continue;
                }
                let encoded = encode(d.table.get(pos).value(), bytes);
                stripe.keep_copy(db, marker(&key));
                step.chosen.push((key, encoded));
            }
        }
        if stripe.dbs.get_mut(self.db as usize).is_none() {
            self.is_ending = self.next_stripe(keyspace);
        }
        if let Some((key, bytes)) = large {
            locked.stripe(number).keep_copy(db, marker(&key));
            locked.narrow([&*key].into_iter());
            let table = &locked.stripe(number).dbs[db as usize].table;
            if let Some((_, entry)) = table.find_entry(keyspace.table_hash(&key), &key) {
                let encoded = encode(entry.value(), bytes);
                step.chosen.push((key, encoded));
            }
        }
    }

    /// Returns `true` if the hand is back at the first stripe.
    fn next_stripe(&mut self, keyspace: &Keyspace) -> bool {
        self.stripe = (self.stripe + 1) % keyspace.stripe_count() as u16;
        (self.db, self.bucket) = (0, 0);
        self.stripe == 0
    }
}

impl<T> HandStep<T> {
    /// Calls `cool` for each chosen key without a lock, and installs the results where the key has not changed. Returns
    /// the number of values and nodes that went cold in this step. The key of a node is empty.
    pub fn finish(
        mut self,
        keyspace: &Keyspace,
        mut cool: impl FnMut(&[u8], T) -> Option<ColdValue>,
    ) -> usize {
        if let Some(nodes) = self.nodes {
            return nodes.finish(keyspace, |node| cool(b"", node));
        }
        let chosen = self.chosen.into_iter();
        let results: Vec<_> = chosen.map(|(key, value)| (cool(&key, value), key)).collect();
        if results.is_empty() {
            return self.replaced.len();
        }
        let mut locked = keyspace.lock_for_step(self.stripe);
        for (cold, key) in &results {
            let has_marker = |db: &&mut Db| db.copies.get(key).is_some_and(|copy| !copy.is_cold());
            let Some(db) = locked.stripe(self.stripe).dbs.iter_mut().find(has_marker) else {
                continue;
            };
            db.copies.remove(key);
            match (db.table.find(keyspace.table_hash(key), key), cold) {
                (Some(pos), Some(cold)) => self.replaced.extend(db.install(pos, cold.as_ref())),
                (Some(pos), None) => db.table.get_mut(pos).set_incompressible(true),
                (None, _) => {}
            }
        }
        drop(locked);
        self.replaced.len()
    }

    /// Applies `rule` to one key. Returns the size of its value if that must be encoded.
    fn choose(&mut self, db: &mut Db, pos: Pos, rule: CoolingRule, max_bytes: usize) -> Option<usize> {
        let entry = db.table.get_mut_unmeasured(pos);
        match rule {
            CoolingRule::Idle {
                min_idle_ms,
                access,
                now_ms,
                retries,
            } => {
                if access.idle_ms(entry.access(), now_ms) < min_idle_ms {
                    entry.set_incompressible(false);
                    return None;
                }
                if entry.is_cold() || (entry.is_incompressible() && !retries) {
                    return None;
                }
                coolable_bytes(entry, max_bytes).filter(|_| db.copies.get(entry.key()).is_none())
            }
            CoolingRule::LeastUsed {
                may_write,
                spares_used,
            } => {
                let bytes = coolable_bytes(entry, max_bytes)?;
                self.coolable_bytes += bytes;
                if is_spared(entry) && spares_used {
                    return None;
                }
                // Forget the hits, or in time every key would have the most.
                entry.set_usage(Usage::new(entry.is_protected()).aged());
                let hot = db.restore_copy(pos);
                let must_write = may_write && hot.is_none();
                self.replaced.extend(hot);
                must_write.then_some(bytes)
            }
        }
    }
}

/// Counts a turn of the hand. Returns `true` if the key has been used so recently that it should stay hot.
fn is_spared(entry: &mut Entry) -> bool {
    let usage = entry.usage();
    const { assert!(SPARED_TURNS[3] <= Usage::MAX_PROTECTED_AGE) };
    let is_spared = usage.age() < SPARED_TURNS[usize::from(usage.hits())];
    if is_spared {
        entry.set_usage(usage.aged());
    }
    is_spared
}

/// Returns the size of a value in memory, or `None` if it must stay as it is.
fn coolable_bytes(entry: &mut Entry, max_bytes: usize) -> Option<usize> {
    let bytes = entry.value().estimated_bytes();
    let fits = (MIN_COLD_BYTES..=max_bytes).contains(&bytes);
    (fits && ColdForm::of(entry.value()).is_some() && !entry.is_being_saved()).then_some(bytes)
}
