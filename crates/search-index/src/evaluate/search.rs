//! The second pass of a query in one partition.

use std::collections::BTreeMap;

use holdfast_search_query::tree::KnnClause;
use roaring::RoaringBitmap;

use super::condition::{BoundCondition, ConditionBinder, RangeDistances};
use super::patterns::KnownExpansions;
use super::ranking::{HitRank, PartitionHits, RankedHit, first_documents};
use super::scoring::DocumentScorer;
use super::select::ConditionEvaluator;
use crate::memory::preload;
use crate::short_bytes::ShortBytes;
use crate::store::{DocumentId, PartitionContent, order_key};
use crate::{
    HitOrder, QueryDeadline, QueryTimeout, ScoreExplanation, Scorer, SearchHit, SearchPlan, SearchStatistics,
};

const PRELOADED_DOCUMENTS: usize = 64;

/// A search plan resolved against one partition, ready to run.
pub(crate) struct PartitionSearch<'a> {
    evaluator: ConditionEvaluator<'a>,
    plan: &'a SearchPlan,
    root: BoundCondition<'a>,
    average_length: f64,
    /// The distances found by each vector clause, in the order of [`SearchHit::distances`].
    distances: Vec<RangeDistances>,
}

impl<'a> PartitionSearch<'a> {
    pub(crate) fn new(
        content: &'a PartitionContent,
        plan: &'a SearchPlan,
        statistics: &SearchStatistics,
        known_expansions: KnownExpansions,
        deadline: &'a QueryDeadline,
    ) -> Result<Self, QueryTimeout> {
        let mut binder = ConditionBinder::new(content, plan, statistics, known_expansions, deadline);
        Ok(Self {
            evaluator: ConditionEvaluator { content, deadline },
            plan,
            root: binder.bind(&plan.query.root)?,
            average_length: statistics.average_length(),
            distances: binder.distances,
        })
    }

    /// Counts the matches and returns the top `limit` hits. For KNN, returns the `limit` nearest hits.
    pub(crate) fn run(mut self, limit: usize) -> Result<PartitionHits, QueryTimeout> {
        let matches = self.select(&self.root)?;
        let mut found = PartitionHits {
            total: matches.len(),
            ..PartitionHits::default()
        };
        let first = match &self.plan.query.knn {
            Some(knn) => self.nearest(knn, &matches, limit)?,
            None => {
                found.highest_score = self.highest_score(&matches)?;
                self.first(&matches, limit)?
            }
        };
        found.hits.reserve_exact(first.len());
        for id in first {
            self.evaluator.deadline.spend(4 + self.plan.values.len())?;
            found.hits.push(RankedHit {
                rank: self.rank(id)?.cloned(),
                hit: self.hit(id)?,
            });
        }
        Ok(found)
    }

    /// Searches a partition that contains a single document. Returns its hit, or `None` if it does not match.
    pub(crate) fn only_hit(self) -> Result<Option<SearchHit>, QueryTimeout> {
        Ok(self.run(1)?.hits.pop().map(|ranked| ranked.hit))
    }

    /// Explains the score of `key`. Returns `None` if the key does not match the query.
    pub(crate) fn explain_score(&self, key: &[u8]) -> Result<Option<ScoreExplanation>, QueryTimeout> {
        match self.evaluator.content.documents().find(key) {
            Some(id) if self.evaluator.matches(&self.root, id)? => {
                let scorer = self.scorer(self.plan.scorer.unwrap_or_default());
                scorer.explain(id).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Counts the matches of each node of the query tree, in pre-order.
    pub(crate) fn count_per_node(&self) -> Result<Vec<u64>, QueryTimeout> {
        let mut counts = Vec::new();
        let mut pending = vec![&self.root];
        while let Some(condition) = pending.pop() {
            counts.push(self.select(condition)?.len());
            pending.extend(condition.children().iter().rev());
        }
        Ok(counts)
    }

    /// Returns the documents that meet `condition`, after applying the plan's INKEYS, expiry and slot filters.
    fn select(&self, condition: &BoundCondition<'_>) -> Result<RoaringBitmap, QueryTimeout> {
        let ConditionEvaluator { content, deadline } = self.evaluator;
        let documents = content.documents();
        let mut matches = match &self.plan.keys {
            Some(keys) => {
                deadline.spend(keys.len())?;
                let named = keys.iter().filter_map(|key| documents.find(key)).collect();
                self.evaluator.select(condition, &named)?
            }
            None => self.evaluator.select(condition, documents.all())?,
        };
        for id in documents.expired(self.plan.now_ms) {
            deadline.spend(1)?;
            matches.remove(id);
        }
        let Some(slots) = &self.plan.excluded_slots else {
            return Ok(matches);
        };
        // Usually no document is in an excluded slot. Checking each occupied slot is faster than checking many matches.
        let is_excluded = |slot: u16| slots.contains(slot.into());
        if matches.len() > documents.slots().len() as u64 && !documents.slots().any(is_excluded) {
            return Ok(matches);
        }
        (self.evaluator).filter(&matches, |id| Ok(!is_excluded(documents.details(id).slot)))
    }

    /// Returns the `limit` nearest matches, nearest first, and records their distances in `self.distances`.
    fn nearest(
        &mut self,
        knn: &KnnClause,
        matches: &RoaringBitmap,
        limit: usize,
    ) -> Result<Vec<DocumentId>, QueryTimeout> {
        let ConditionEvaluator { content, deadline } = self.evaluator;
        let documents = content.documents();
        let Some(vectors) = content
            .vectors(knn.field)
            .filter(|_| limit > 0 && !matches.is_empty())
        else {
            return Ok(Vec::new());
        };
        let among = (matches.len() < documents.len() as u64).then_some(matches);
        let found = match knn.is_exact {
            true => vectors.exactly_nearest(&knn.vector, limit, among, deadline)?,
            false => vectors.nearest(&knn.vector, limit, knn.ef_runtime, among, deadline)?,
        };
        let distances: RangeDistances = found.into_iter().collect();
        let rank_of = |id| Ok(order_key(distances[&id]));
        let nearest = first_documents(documents, distances.keys().copied(), limit, deadline, rank_of)?;
        self.distances.insert(0, distances);
        Ok(nearest)
    }

    /// Returns the first `limit` matches in the plan's order. Common sort orders get a specialized loop, because
    /// ranking runs once for every match.
    fn first(&self, matches: &RoaringBitmap, limit: usize) -> Result<Vec<DocumentId>, QueryTimeout> {
        let ConditionEvaluator { content, deadline } = self.evaluator;
        let documents = content.documents();
        if limit == 0 || self.plan.order == HitOrder::Any {
            return Ok(matches.iter().take(limit).collect());
        }
        if let HitOrder::Field { field, descending } = self.plan.order
            && let Some(numbers) = content.sort_numbers(field)
        {
            let rank_of = |id| Ok(HitRank::<()>::number(numbers.first(id), descending));
            return first_documents(documents, matches, limit, deadline, rank_of);
        }
        if self.plan.order != HitOrder::Score {
            return first_documents(documents, matches, limit, deadline, |id| self.rank(id));
        }
        match self
            .plan
            .scorer
            .filter(|&scorer| scorer == Scorer::DocScore || has_score(&self.root))
        {
            Some(scorer) => {
                let scorer = self.scorer(scorer);
                let rank_of = |id| Ok(!order_key(scorer.score(id)?));
                first_documents(
                    documents,
                    self.with_preloaded_words(matches),
                    limit,
                    deadline,
                    rank_of,
                )
            }
            None => first_documents(documents, matches, limit, deadline, |_| Ok(())),
        }
    }

    /// Iterates over `matches` in batches, prefetching the data needed to score each batch into the CPU cache.
    fn with_preloaded_words(&self, matches: &RoaringBitmap) -> impl Iterator<Item = DocumentId> {
        let mut fields = BTreeMap::new();
        let mut pending = vec![&self.root];
        while let Some(condition) = pending.pop() {
            if let BoundCondition::Words(terms) = condition {
                fields.extend(terms.fields.iter().map(|terms| (terms.id, terms.field)));
            }
            pending.extend(condition.children());
        }
        let documents = self.evaluator.content.documents();
        let mut remaining = matches.iter();
        let batches = std::iter::from_fn(move || {
            let mut batch = [0; PRELOADED_DOCUMENTS];
            let len = (batch.iter_mut().zip(&mut remaining))
                .map(|(cell, id)| *cell = id)
                .count();
            preload(
                batch[..len]
                    .iter()
                    .map(|&id| documents.ranking(id).length.to_bits()),
            );
            for field in fields.values() {
                preload(
                    batch[..len]
                        .iter()
                        .filter_map(|&id| field.terms(id).first().copied()),
                );
            }
            (len > 0).then(|| batch.into_iter().take(len))
        });
        batches.flatten()
    }

    fn rank(&self, id: DocumentId) -> Result<HitRank<&'a ShortBytes>, QueryTimeout> {
        let content = self.evaluator.content;
        Ok(match self.plan.order {
            HitOrder::Any => HitRank::Missing,
            HitOrder::Score => HitRank::number(Some(self.score(id)?), true),
            HitOrder::Field { field, descending } => match content.sort_numbers(field) {
                Some(numbers) => HitRank::number(numbers.first(id), descending),
                None => HitRank::text(content.sort_text(field, id), descending),
            },
            HitOrder::Distance { position, descending } => {
                let distance = self
                    .distances
                    .get(position)
                    .and_then(|distances| distances.get(&id));
                HitRank::number(distance.copied(), descending)
            }
        })
    }

    fn hit(&self, id: DocumentId) -> Result<SearchHit, QueryTimeout> {
        let content = self.evaluator.content;
        let details = content.documents().details(id);
        let values = self.plan.values.iter();
        Ok(SearchHit {
            key: details.key.clone(),
            score: self.score(id)?,
            distances: self
                .distances
                .iter()
                .map(|found| found.get(&id).copied())
                .collect(),
            values: values.map(|&field| content.stored_value(field, id)).collect(),
            fingerprint: details.fingerprints.complete,
        })
    }

    /// Returns the highest score among `matches` for BM25STD.NORM, or 0 for any other scorer.
    fn highest_score(&self, matches: &RoaringBitmap) -> Result<f64, QueryTimeout> {
        if self.plan.scorer != Some(Scorer::Bm25StdNorm) {
            return Ok(0.0);
        }
        matches.iter().try_fold(0.0, |highest, id| {
            self.evaluator.deadline.spend(1)?;
            Ok(self.score(id)?.max(highest))
        })
    }

    fn score(&self, id: DocumentId) -> Result<f64, QueryTimeout> {
        (self.plan.scorer).map_or(Ok(0.0), |scorer| self.scorer(scorer).score(id))
    }

    fn scorer(&self, scorer: Scorer) -> DocumentScorer<'_> {
        DocumentScorer::new(self.evaluator, &self.root, scorer, self.average_length)
    }
}

/// Returns `false` if `condition` consists only of filters, in which case every match scores 0.
fn has_score(condition: &BoundCondition<'_>) -> bool {
    matches!(condition, BoundCondition::All | BoundCondition::Words(_))
        || (!matches!(condition, BoundCondition::Not(_)) && condition.children().iter().any(has_score))
}
