//! The sorted set: members with scores, ordered by score and then by bytes.
//!
//! This module knows nothing of commands. The caller handles replies, NaN scores, and flags such as NX or GT. A range
//! of scores or members is first converted to a range of ranks. Counting, iteration and removal then work on the ranks.

mod packed;
mod range;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::ops::Range;

use rand::seq::index;
use rand::{Rng, RngExt};

use crate::encoding::big_zset::{BigIter, BigZset};
use crate::encoding::listpack::{Item, Listpack};
use crate::encoding::prefetch::PrefetchStage;
use crate::encoding::relocate::{Defragment, Relocator};
use crate::encoding::size_class::round_up;
use crate::encoding::tagged::{OneOf2, Tagged2};
use packed::PackedIter;
pub use range::{LexBound, ScoreRange};

/// Size limits for keeping a sorted set in a listpack: `zset-max-listpack-entries` and `zset-max-listpack-value`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ZsetLimits {
    /// Maximum number of members in a listpack.
    pub max_listpack_entries: usize,
    /// The longest member a listpack holds, in bytes.
    pub max_listpack_value: usize,
}

impl Default for ZsetLimits {
    /// Returns the Redis defaults.
    fn default() -> Self {
        Self {
            max_listpack_entries: 128,
            max_listpack_value: 64,
        }
    }
}

/// The result of [`Zset::insert`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InsertOutcome {
    /// The member is new.
    Added,
    /// The member's score changed.
    Updated,
    /// The member already had this score.
    Unchanged,
}

/// Why a listpack is not a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ZsetError {
    /// A member is not followed by a score.
    #[error("a sorted set's listpack has an odd number of entries")]
    OddLength,
    /// A score is not a number.
    #[error("a sorted set's listpack has a score that is not a number")]
    Score,
    /// A member occurs twice.
    #[error("a sorted set's listpack has a member twice")]
    Duplicate,
}

/// A sorted set. The handle is 8 bytes. Scores are never NaN, and 0 equals -0.
///
/// A small set is a listpack. A large set is a counted B+tree with a hash index ([`BigZset`]), although OBJECT ENCODING
/// reports "skiplist". A large set does not convert back when it shrinks. A new set built with [`Zset::from_unsorted`]
/// gets the encoding that fits its size.
#[derive(Debug, Clone)]
pub struct Zset(Tagged2<Listpack, Box<BigZset>>);

impl Default for Zset {
    fn default() -> Self {
        Self::new()
    }
}

impl Zset {
    /// Creates an empty sorted set.
    pub fn new() -> Self {
        Self(Tagged2::from_a(Listpack::new()))
    }

    /// Builds a sorted set in the appropriate encoding. If a member is repeated, its last score wins.
    pub fn from_unsorted<M: AsRef<[u8]>>(
        members: impl IntoIterator<Item = (M, f64)>,
        limits: &ZsetLimits,
    ) -> Self {
        let members = members.into_iter();
        // Use the large encoding from the start if there are too many members for a listpack. Building a listpack first
        // would waste time, and would change a score of -0 to 0.
        let large = members.size_hint().0 > limits.max_listpack_entries;
        let mut zset = if large {
            Self(Tagged2::from_b(Box::default()))
        } else {
            Self::new()
        };
        for (member, score) in members {
            zset.insert(member.as_ref(), score, limits);
        }
        if large && zset.len() <= limits.max_listpack_entries {
            // The input had duplicates, so the set is small after all.
            let members = zset.iter().map(|(member, score)| (member.to_cow(), score));
            return members.fold(Self::new(), |mut small, (member, score)| {
                small.insert(&member, score, limits);
                small
            });
        }
        zset
    }

    /// Creates a sorted set from an RDB listpack. Sorts the members if they are out of order, and uses the large
    /// encoding if there are too many for a listpack.
    pub fn from_listpack(pack: Listpack, limits: &ZsetLimits) -> Result<Self, ZsetError> {
        let items = pack.len();
        if !items.is_multiple_of(2) {
            return Err(ZsetError::OddLength);
        }
        if pack
            .iter()
            .skip(1)
            .step_by(2)
            .any(|item| packed::score_of(item).is_none())
        {
            return Err(ZsetError::Score);
        }
        // Limit the initial capacity, so that a crafted input cannot force a huge allocation. An entry of just 2 bytes
        // in the listpack needs over 20 bytes in the `HashSet`.
        let mut seen = HashSet::with_capacity((items / 2).min(limits.max_listpack_entries));
        if !packed::pairs(&pack).all(|pair| seen.insert(pair.member.to_cow())) {
            return Err(ZsetError::Duplicate);
        }
        drop(seen);
        let mut previous: Option<packed::ScoredPair<'_>> = None;
        let sorted = packed::pairs(&pack).all(|pair| {
            let in_order = previous.as_ref().is_none_or(|previous| {
                pair.member
                    .with_bytes(|bytes| packed::sorts_before(previous, pair.score, bytes))
            });
            previous = Some(pair);
            in_order
        });
        if sorted && items / 2 <= limits.max_listpack_entries {
            return Ok(Self(Tagged2::from_a(pack)));
        }
        let members = packed::pairs(&pack).map(|pair| (pair.member.to_cow(), pair.score));
        let limits = ZsetLimits {
            max_listpack_value: usize::MAX,
            ..*limits
        };
        Ok(Self::from_unsorted(members, &limits))
    }

    /// Returns the underlying listpack, or `None` if the set uses the large encoding. RDB stores the listpack's bytes
    /// verbatim.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match self.0.as_ref() {
            OneOf2::A(pack) => Some(pack),
            OneOf2::B(_) => None,
        }
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(pack) => pack.len() / 2,
            OneOf2::B(big) => big.len(),
        }
    }

    /// Returns `true` if there are no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub fn encoding(&self) -> &'static str {
        match self.0.as_ref() {
            OneOf2::A(_) => "listpack",
            OneOf2::B(_) => "skiplist",
        }
    }

    /// Returns the score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self.0.as_ref() {
            OneOf2::A(pack) => packed::find(pack, member).map(|(_, score)| score),
            OneOf2::B(big) => big.score(member),
        }
    }

    /// Adds a member or changes its score. `score` must not be NaN.
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &ZsetLimits) -> InsertOutcome {
        debug_assert!(!score.is_nan(), "the caller refuses NaN");
        let pack = match self.0.as_mut() {
            OneOf2::A(pack) => pack,
            OneOf2::B(big) => {
                return match big.insert(member, score) {
                    None => InsertOutcome::Added,
                    Some(old) if old == score => InsertOutcome::Unchanged,
                    Some(_) => InsertOutcome::Updated,
                };
            }
        };
        if let Some((at, old)) = packed::find(pack, member) {
            if old == score {
                return InsertOutcome::Unchanged;
            }
            packed::update(pack, at, member, score);
            return InsertOutcome::Updated;
        }
        let fits = pack.len() / 2 < limits.max_listpack_entries
            && member.len() <= limits.max_listpack_value
            && pack.has_room(member.len() + PAIR_OVERHEAD_BYTES);
        if fits {
            packed::insert(pack, member, score);
        } else {
            let mut big = BigZset::new();
            for pair in packed::pairs(pack) {
                pair.member.with_bytes(|bytes| big.insert(bytes, pair.score));
            }
            big.insert(member, score);
            self.0 = Tagged2::from_b(Box::new(big));
        }
        InsertOutcome::Added
    }

    /// Removes a member; returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match self.0.as_mut() {
            OneOf2::A(pack) => {
                let (at, score) = packed::find(pack, member)?;
                pack.remove_at(at, 2);
                Some(score)
            }
            OneOf2::B(big) => big.remove(member),
        }
    }

    /// Returns the member's zero-based rank in ascending score order.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        match self.0.as_ref() {
            OneOf2::A(pack) => packed::pairs(pack).position(|pair| pair.member.eq_bytes(member)),
            OneOf2::B(big) => big.rank(member),
        }
    }

    /// Returns the member's zero-based rank in descending score order.
    pub fn rev_rank(&self, member: &[u8]) -> Option<usize> {
        self.rank(member).map(|rank| self.len() - 1 - rank)
    }

    /// Returns the ranks of the members whose scores are in `range`. The result's length is the number of matching
    /// members. Takes O(log n) for a large set.
    pub fn score_range(&self, range: &ScoreRange) -> Range<usize> {
        let (start, end) = match self.0.as_ref() {
            OneOf2::A(pack) => (
                packed::count(pack, |pair| range.starts_after(pair.score)),
                packed::count(pack, |pair| range.ends_after(pair.score)),
            ),
            OneOf2::B(big) => (
                big.count_below(range.min, range.min_excl),
                big.count_below(range.max, !range.max_excl),
            ),
        };
        start..end.max(start)
    }

    /// Returns the ranks of the members between `min` and `max`. The result's length is the number of matching members.
    /// Takes O(log n) for a large set. As in Redis, the result is meaningful only if all scores are equal.
    pub fn lex_range(&self, min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
        let (start, end) = match self.0.as_ref() {
            OneOf2::A(pack) => (
                packed::count(pack, |pair| {
                    pair.member.with_bytes(|bytes| min.starts_after(bytes))
                }),
                packed::count(pack, |pair| pair.member.with_bytes(|bytes| max.ends_after(bytes))),
            ),
            OneOf2::B(big) => (
                big.count_by_member(|member| min.starts_after(member)),
                big.count_by_member(|member| max.ends_after(member)),
            ),
        };
        start..end.max(start)
    }

    /// Returns the member with this rank, and its score.
    pub fn get(&self, rank: usize) -> Option<(Item<'_>, f64)> {
        match self.0.as_ref() {
            OneOf2::A(_) => self.range(rank..rank.saturating_add(1)).next(),
            OneOf2::B(big) => big.get(rank).map(|(member, score)| (Item::Bytes(member), score)),
        }
    }

    /// Returns a double-ended iterator over all members and scores.
    pub fn iter(&self) -> ZsetIter<'_> {
        self.range(0..usize::MAX)
    }

    /// Returns a double-ended iterator over the members with these ranks (use `rev()` for descending order). The range
    /// is clamped to the set's size.
    pub fn range(&self, ranks: Range<usize>) -> ZsetIter<'_> {
        ZsetIter(match self.0.as_ref() {
            OneOf2::A(pack) => Either::Packed(PackedIter::new(pack, ranks, pack.len() / 2)),
            OneOf2::B(big) => Either::Big(big.iter(ranks)),
        })
    }

    /// Removes the members with these ranks and passes them to `each` in ascending order. Returns the number removed.
    /// The range is clamped to the set's size.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut each: impl FnMut(Item<'_>, f64)) -> usize {
        let removed = self.range(ranks.clone()).len();
        match self.0.as_mut() {
            OneOf2::A(pack) => {
                PackedIter::new(pack, ranks.clone(), pack.len() / 2)
                    .for_each(|(member, score)| each(member, score));
                if removed > 0 {
                    let first = pack.seek(2 * ranks.start as i64);
                    first.map(|at| pack.remove_at(at, 2 * removed));
                }
            }
            OneOf2::B(big) => {
                big.remove_range(ranks, |member, score| each(Item::Bytes(member), score));
            }
        }
        removed
    }

    /// Removes the member with the lowest score.
    pub fn pop_min(&mut self) -> Option<(Vec<u8>, f64)> {
        self.pop(0)
    }

    /// Removes the member with the highest score.
    pub fn pop_max(&mut self) -> Option<(Vec<u8>, f64)> {
        self.pop(self.len().checked_sub(1)?)
    }

    fn pop(&mut self, rank: usize) -> Option<(Vec<u8>, f64)> {
        let mut popped = None;
        self.remove_range(rank..rank + 1, |member, score| {
            popped = Some((member.to_vec(), score))
        });
        popped
    }

    /// Returns a uniformly random member.
    pub fn random<R: Rng + ?Sized>(&self, rng: &mut R) -> Option<(Item<'_>, f64)> {
        let len = self.len();
        (len > 0).then(|| self.get(rng.random_range(0..len))).flatten()
    }

    /// Passes `count` distinct random members to `each`, in no particular order. If the set has fewer members, passes
    /// them all.
    pub fn random_distinct<R: Rng + ?Sized>(
        &self,
        count: usize,
        rng: &mut R,
        mut each: impl FnMut(Item<'_>, f64),
    ) {
        let len = self.len();
        if count >= len {
            self.iter().for_each(|(member, score)| each(member, score));
            return;
        }
        for rank in index::sample(rng, len, count) {
            if let Some((member, score)) = self.get(rank) {
                each(member, score);
            }
        }
    }

    /// Performs one ZSCAN step: passes some members to `each` and returns the next cursor, or 0 at the end. A listpack
    /// is scanned in a single call. A member that is present for the whole scan is visited at least once, even if the
    /// set grows or shrinks.
    pub fn scan(&self, cursor: u64, mut each: impl FnMut(Item<'_>, f64)) -> u64 {
        match self.0.as_ref() {
            OneOf2::A(_) => {
                self.iter().for_each(|(member, score)| each(member, score));
                0
            }
            OneOf2::B(big) => big.scan(cursor, |member, score| each(Item::Bytes(member), score)),
        }
    }

    /// Returns the underlying `BigZset`, or `None` for a listpack. A snapshot uses it to scan the set incrementally.
    pub(crate) fn undoable(&mut self) -> Option<&mut BigZset> {
        match self.0.as_mut() {
            OneOf2::B(big) => Some(big),
            OneOf2::A(_) => None,
        }
    }

    /// Returns the heap usage in bytes.
    pub fn memory_usage(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(pack) => round_up(pack.total_bytes()),
            OneOf2::B(big) => size_of::<BigZset>() + big.heap_bytes(),
        }
    }

    /// Prefetches the memory needed to look up `element`.
    #[inline]
    pub(crate) fn prefetch(&self, element: &[u8], stage: PrefetchStage) {
        match self.0.as_ref() {
            OneOf2::A(_) => {}
            OneOf2::B(big) => big.prefetch(element, stage),
        }
    }

    /// Returns the number of heap allocations, which measures the cost of dropping the set.
    pub fn free_effort(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(_) => 1,
            OneOf2::B(big) => 1 + big.allocations(),
        }
    }
}

impl Defragment for Zset {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        match self.0.as_mut() {
            OneOf2::A(pack) => pack.relocate(relocator),
            OneOf2::B(big) => return big.defragment(step, relocator),
        }
        false
    }
}

/// Upper bound on the extra bytes that a listpack needs per member, for the score and the entry headers.
const PAIR_OVERHEAD_BYTES: usize = 64;

/// An ordered iterator over members and scores, returned by [`Zset::range`].
#[derive(Debug, Clone)]
pub struct ZsetIter<'a>(Either<'a>);

#[derive(Debug, Clone)]
enum Either<'a> {
    Packed(PackedIter<'a>),
    Big(BigIter<'a>),
}

impl<'a> Iterator for ZsetIter<'a> {
    type Item = (Item<'a>, f64);

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Packed(pairs) => pairs.next(),
            Either::Big(big) => big.next().map(|(member, score)| (Item::Bytes(member), score)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = match &self.0 {
            Either::Packed(pairs) => pairs.len(),
            Either::Big(big) => big.len(),
        };
        (len, Some(len))
    }
}

impl DoubleEndedIterator for ZsetIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Packed(pairs) => pairs.next_back(),
            Either::Big(big) => big
                .next_back()
                .map(|(member, score)| (Item::Bytes(member), score)),
        }
    }
}

impl ExactSizeIterator for ZsetIter<'_> {}

impl<'a> IntoIterator for &'a Zset {
    type Item = (Item<'a>, f64);
    type IntoIter = ZsetIter<'a>;

    fn into_iter(self) -> ZsetIter<'a> {
        self.iter()
    }
}
