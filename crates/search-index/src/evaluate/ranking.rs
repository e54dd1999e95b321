//! Orders hits: selects the top hits of each partition, and merges the results of all partitions.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use crate::short_bytes::ShortBytes;
use crate::store::{DocumentId, DocumentTable, order_key};
use crate::{HitOrder, QueryDeadline, QueryTimeout, Scorer, SearchHit, SearchHits, SearchPlan, compare_keys};

/// The sort key of a hit. Lower ranks come first. `T` is borrowed or owned text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HitRank<T> {
    Number(u64),
    Ascending(T),
    Descending(Reverse<T>),
    Missing,
}

/// A candidate for the top hits. The derived `Ord` compares the fields in declaration order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankedDocument<'a, R> {
    rank: R,
    key_start: u64,
    key: TiedKey<'a>,
    id: DocumentId,
}

/// A key name used as a tie-breaker, ordered by [`compare_keys`]. Its bytes are read only when a tie must be broken.
#[derive(PartialEq, Eq)]
struct TiedKey<'a>(&'a ShortBytes);

/// The result of a search in one partition.
#[derive(Debug, Default)]
pub(crate) struct PartitionHits {
    pub(super) total: u64,
    pub(super) hits: Vec<RankedHit>,
    /// The highest score of any match. Only set for BM25STD.NORM.
    pub(super) highest_score: f64,
}

#[derive(Debug)]
pub(super) struct RankedHit {
    pub(super) rank: HitRank<ShortBytes>,
    pub(super) hit: SearchHit,
}

/// The top hits of the partitions that have been searched so far.
#[derive(Debug)]
pub(crate) struct MergedHits<'a> {
    plan: &'a SearchPlan,
    merged: PartitionHits,
    /// Used instead of `merged.hits` when the hits do not need to be sorted.
    unordered: Vec<SearchHit>,
}

impl<T> HitRank<T> {
    #[inline]
    pub(super) fn number(number: Option<f64>, descending: bool) -> Self {
        match number.map(order_key) {
            Some(key) => Self::Number(if descending { !key } else { key }),
            None => Self::Missing,
        }
    }

    #[inline]
    pub(super) fn text(text: Option<T>, descending: bool) -> Self {
        match text {
            Some(text) if descending => Self::Descending(Reverse(text)),
            Some(text) => Self::Ascending(text),
            None => Self::Missing,
        }
    }
}

impl HitRank<&ShortBytes> {
    pub(super) fn cloned(self) -> HitRank<ShortBytes> {
        match self {
            Self::Number(key) => HitRank::Number(key),
            Self::Ascending(text) => HitRank::Ascending(text.clone()),
            Self::Descending(Reverse(text)) => HitRank::Descending(Reverse(text.clone())),
            Self::Missing => HitRank::Missing,
        }
    }
}

/// Returns the `limit` documents with the lowest ranks in ascending order. Ties are ordered by key.
pub(super) fn first_documents<R: Ord>(
    table: &DocumentTable,
    documents: impl IntoIterator<Item = DocumentId>,
    limit: usize,
    deadline: &QueryDeadline,
    mut rank_of: impl FnMut(DocumentId) -> Result<R, QueryTimeout>,
) -> Result<Vec<DocumentId>, QueryTimeout> {
    let mut first = BinaryHeap::<RankedDocument<'_, R>>::new();
    for id in documents {
        deadline.spend(1)?;
        let rank = rank_of(id)?;
        // Most documents are rejected by rank alone, which avoids reading their keys.
        if first.len() == limit && first.peek().is_none_or(|last| rank > last.rank) {
            continue;
        }
        let document = RankedDocument {
            rank,
            key_start: table.ranking(id).key_start,
            key: TiedKey(&table.details(id).key),
            id,
        };
        if first.len() < limit {
            first.push(document);
        } else if let Some(mut last) = first.peek_mut()
            && document < *last
        {
            *last = document;
        }
    }
    let mut ordered = Vec::with_capacity(first.len());
    while let Some(document) = first.pop() {
        deadline.spend(1)?;
        ordered.push(document.id);
    }
    ordered.reverse();
    Ok(ordered)
}

impl<'a> MergedHits<'a> {
    pub(crate) fn new(plan: &'a SearchPlan) -> Self {
        Self {
            plan,
            merged: PartitionHits::default(),
            unordered: Vec::new(),
        }
    }

    /// Returns the maximum number of hits to request from the next partition.
    pub(crate) fn wanted(&self) -> usize {
        match &self.plan.query.knn {
            None if self.plan.order == HitOrder::Any => self.capacity() - self.unordered.len(),
            Some(_) | None => self.capacity(),
        }
    }

    /// Merges in the hits of one partition. They must be sorted by distance for KNN, and otherwise in the plan's order.
    pub(crate) fn add(&mut self, found: PartitionHits, deadline: &QueryDeadline) -> Result<(), QueryTimeout> {
        self.merged.total += found.total;
        self.merged.highest_score = self.merged.highest_score.max(found.highest_score);
        let order = match self.plan.query.knn {
            Some(_) => RankedHit::by_distance,
            None if self.plan.order == HitOrder::Any => {
                let hits = found.hits.into_iter().map(|ranked| ranked.hit);
                // For the first partition, `collect` reuses the allocation of `found.hits`.
                match self.unordered.is_empty() {
                    true => self.unordered = hits.collect(),
                    false => self.unordered.extend(hits),
                }
                return Ok(());
            }
            None => RankedHit::by_rank,
        };
        let mut earlier = std::mem::take(&mut self.merged.hits).into_iter().peekable();
        let mut added = found.hits.into_iter().peekable();
        while self.merged.hits.len() < self.capacity() {
            deadline.spend(1)?;
            let precedes = |hit: &RankedHit| earlier.peek().is_none_or(|other| order(hit, other).is_lt());
            let Some(hit) = added.next_if(precedes).or_else(|| earlier.next()) else {
                break;
            };
            self.merged.hits.push(hit);
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> SearchHits {
        let PartitionHits {
            mut total,
            mut hits,
            mut highest_score,
        } = self.merged;
        if self.plan.query.knn.is_some() {
            total = hits.len() as u64;
            highest_score = hits.iter().map(|ranked| ranked.hit.score).fold(0.0, f64::max);
            if self.plan.order != HitOrder::Any {
                hits.sort_by(RankedHit::by_rank);
            }
            hits.truncate(self.plan.limit);
        }
        let ordered = hits.into_iter().map(|ranked| ranked.hit);
        let mut hits = self.unordered;
        hits.extend(ordered);
        let normalized = self.plan.scorer == Some(Scorer::Bm25StdNorm) && highest_score.is_normal();
        if normalized {
            hits.iter_mut().for_each(|hit| hit.score /= highest_score);
        }
        SearchHits {
            total,
            hits,
            score_divisor: if normalized { highest_score } else { 0.0 },
        }
    }

    fn capacity(&self) -> usize {
        self.plan
            .query
            .knn
            .as_ref()
            .map_or(self.plan.limit, |knn| knn.count)
    }
}

impl RankedHit {
    fn by_rank(&self, other: &Self) -> Ordering {
        (self.rank.cmp(&other.rank)).then_with(|| compare_keys(&self.hit.key, &other.hit.key))
    }

    fn by_distance(&self, other: &Self) -> Ordering {
        let distance = |ranked: &Self| ranked.hit.distances[0].map(order_key);
        (distance(self).cmp(&distance(other))).then_with(|| compare_keys(&self.hit.key, &other.hit.key))
    }
}

impl Ord for TiedKey<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_keys(self.0, other.0)
    }
}

impl PartialOrd for TiedKey<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
