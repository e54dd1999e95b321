//! Reads and combines the inputs of ZUNION, ZINTER and ZDIFF, which may be sets or sorted sets.
//!
//! Must not know: replies, destinations.

use std::collections::{HashMap, HashSet};

use holdfast_storage::data::Data;
use holdfast_storage::value::ValueRef;

use crate::error::CmdError;

/// The rule for combining the scores of a member that appears in several inputs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Aggregate {
    /// The sum of the scores.
    #[default]
    Sum,
    /// The lowest score.
    Min,
    /// The sum of the weights, ignoring the scores.
    Count,
    /// The highest score.
    Max,
}

impl Aggregate {
    fn join(self, score: f64, other: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => number(score + other),
            Self::Min if other < score => other,
            Self::Max if other > score => other,
            Self::Min | Self::Max => score,
        }
    }
}

/// Replaces NaN with 0. A score becomes NaN when infinity is multiplied by 0, or when `+inf` and `-inf` are added.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// One input key of ZUNION, ZINTER or ZDIFF.
#[derive(Clone, Copy, Debug)]
pub(super) struct CombineInput<'a> {
    key: &'a [u8],
    len: usize,
    /// Multiplier for this input's scores. Members of a plain set have the score 1.
    pub weight: f64,
    /// True if every score is treated as 1 (AGGREGATE COUNT).
    pub counts: bool,
}

/// Members with their scores, in no order.
pub(super) type Members = Vec<(Vec<u8>, f64)>;

impl<'a> CombineInput<'a> {
    /// Looks up an input key. A missing key is treated as an empty set.
    pub fn find(data: &mut Data<'_, '_>, key: &'a [u8]) -> Result<Self, CmdError> {
        let len = match data.get(key) {
            Some(ValueRef::Cold(cold)) => cold.unexpected(),
            None => 0,
            Some(ValueRef::Zset(set)) => set.len(),
            Some(ValueRef::Set(set)) => set.len(),
            Some(
                ValueRef::Int(_)
                | ValueRef::Str { .. }
                | ValueRef::Heap(_)
                | ValueRef::List(_)
                | ValueRef::Hash(_)
                | ValueRef::Stream(_)
                | ValueRef::Extension(_),
            ) => return Err(CmdError::WrongType),
        };
        Ok(Self {
            key,
            len,
            weight: 1.0,
            counts: false,
        })
    }

    /// Calls `each` with every member and its weighted score.
    fn each(&self, data: &mut Data<'_, '_>, mut each: impl FnMut(&[u8], f64)) {
        let weight = self.weight;
        match data.peek(self.key) {
            Some(ValueRef::Cold(cold)) => cold.unexpected(),
            Some(ValueRef::Zset(set)) => set.iter().for_each(|(member, score)| {
                let score = number(weight * self.counted(score));
                member.with_bytes(|member| each(member, score));
            }),
            Some(ValueRef::Set(set)) => set
                .iter()
                .for_each(|member| member.with_bytes(|member| each(member, number(weight)))),
            Some(
                ValueRef::Int(_)
                | ValueRef::Str { .. }
                | ValueRef::Heap(_)
                | ValueRef::List(_)
                | ValueRef::Hash(_)
                | ValueRef::Stream(_)
                | ValueRef::Extension(_),
            )
            | None => {}
        }
    }

    /// Applies this input's weight to `score`.
    fn weighted(&self, score: f64) -> f64 {
        self.counted(score) * self.weight
    }

    /// Keeps only the members for which `decide` returns `true`. `decide` receives the member's score so far, and its
    /// weighted score in this input. The second score is `None` if the member is not in this input.
    fn retain(
        &self,
        data: &mut Data<'_, '_>,
        members: &mut Members,
        mut decide: impl FnMut(&mut f64, Option<f64>) -> bool,
    ) {
        let weight = self.weight;
        match data.peek(self.key) {
            Some(ValueRef::Cold(cold)) => cold.unexpected(),
            Some(ValueRef::Zset(set)) => {
                members.retain_mut(|(member, score)| {
                    decide(score, set.score(member).map(|score| self.weighted(score)))
                });
            }
            Some(ValueRef::Set(set)) => {
                members.retain_mut(|(member, score)| decide(score, set.contains(member).then_some(weight)));
            }
            Some(
                ValueRef::Int(_)
                | ValueRef::Str { .. }
                | ValueRef::Heap(_)
                | ValueRef::List(_)
                | ValueRef::Hash(_)
                | ValueRef::Stream(_)
                | ValueRef::Extension(_),
            )
            | None => members.retain_mut(|(_, score)| decide(score, None)),
        }
    }

    fn counted(&self, score: f64) -> f64 {
        if self.counts { 1.0 } else { score }
    }

    fn collect(&self, data: &mut Data<'_, '_>) -> Members {
        let mut members = Vec::with_capacity(self.len);
        self.each(data, |member, score| members.push((member.to_vec(), score)));
        members
    }
}

/// Returns the union of the inputs, processing the smallest input first. The order matters because it affects the
/// rounding of floating-point sums.
pub(super) fn union(
    data: &mut Data<'_, '_>,
    sources: &mut [CombineInput<'_>],
    aggregate: Aggregate,
) -> Members {
    sources.sort_by_key(|source| source.len);
    if let [only] = sources {
        return only.collect(data);
    }
    let largest = sources.last().map_or(0, |source| source.len);
    let mut union: HashMap<Vec<u8>, f64> = HashMap::with_capacity(largest);
    for source in sources {
        source.each(data, |member, score| match union.get_mut(member) {
            Some(old) => *old = aggregate.join(*old, score),
            None => {
                union.insert(member.to_vec(), score);
            }
        });
    }
    union.into_iter().collect()
}

/// Returns the intersection of the inputs.
pub(super) fn inter(
    data: &mut Data<'_, '_>,
    sources: &mut [CombineInput<'_>],
    aggregate: Aggregate,
) -> Members {
    sources.sort_by_key(|source| source.len);
    let Some((smallest, others)) = sources.split_first().filter(|(smallest, _)| smallest.len > 0) else {
        return Members::new();
    };
    // The key of the smallest input may be listed several times. Handle those duplicates without lookups, because their
    // members and scores are already known.
    let (same, others): (Vec<&CombineInput<'_>>, Vec<&CombineInput<'_>>) =
        others.iter().partition(|source| source.key == smallest.key);
    let plain = CombineInput {
        weight: 1.0,
        counts: false,
        ..*smallest
    };
    let mut members = plain.collect(data);
    for (_, score) in &mut members {
        let first = number(smallest.weighted(*score));
        let further = same.iter().map(|source| source.weighted(*score));
        *score = further.fold(first, |sum, further| aggregate.join(sum, further));
    }
    for source in others {
        source.retain(data, &mut members, |score, other| match other {
            Some(other) => {
                *score = aggregate.join(*score, other);
                true
            }
            None => false,
        });
    }
    members
}

/// Returns the members of the first input that are in no other input.
pub(super) fn diff(data: &mut Data<'_, '_>, sources: &[CombineInput<'_>]) -> Members {
    let Some((first, others)) = sources.split_first() else {
        return Members::new();
    };
    let mut members = first.collect(data);
    let mut seen = HashSet::new();
    let (large, small): (Vec<&CombineInput<'_>>, Vec<&CombineInput<'_>>) = others
        .iter()
        .filter(|source| source.len > 0 && seen.insert(source.key))
        .partition(|source| source.len >= first.len / 2);
    for source in large {
        source.retain(data, &mut members, |_, other| other.is_none());
    }
    if small.is_empty() {
        return members;
    }
    // Scan each small input once. Looking up every member in every input would take `O(members * inputs)` time.
    let mut left: HashMap<Vec<u8>, f64> = members.into_iter().collect();
    for source in small {
        source.each(data, |member, _| {
            left.remove(member);
        });
    }
    left.into_iter().collect()
}
