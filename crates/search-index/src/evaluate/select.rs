//! Finds the documents that meet a condition.
//!
//! A condition can be evaluated in two ways: for a whole set of documents using bitmaps, or for a single document using
//! its stored values. An intersection starts with its most selective child, and switches to checking documents one by
//! one once few candidates are left.

use holdfast_search_query::tree::Proximity;
use roaring::RoaringBitmap;

use super::condition::{BoundCondition, NumberCondition};
use super::term_set::TermSet;
use crate::store::{DocumentId, IdCollector, PartitionContent, Postings};
use crate::{QueryDeadline, QueryTimeout};

/// Cost of checking one document's terms, relative to adding one posting to a union.
const POSTINGS_PER_TERM_CHECK: usize = 16;

/// Cost of checking one document's number, relative to collecting one entry from the number tree.
const ENTRIES_PER_NUMBER_CHECK: usize = 6;

/// Evaluates conditions in one partition.
#[derive(Clone, Copy)]
pub(super) struct ConditionEvaluator<'a> {
    pub(super) content: &'a PartitionContent,
    pub(super) deadline: &'a QueryDeadline,
}

impl ConditionEvaluator<'_> {
    /// Returns the candidates that meet the condition.
    pub(super) fn select(
        self,
        condition: &BoundCondition<'_>,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap, QueryTimeout> {
        self.deadline.spend(1 + candidates.len() as usize / 64)?;
        if candidates.is_empty() {
            return Ok(RoaringBitmap::new());
        }
        match condition {
            BoundCondition::All | BoundCondition::Optional(_) => Ok(candidates.clone()),
            BoundCondition::Nothing => Ok(RoaringBitmap::new()),
            BoundCondition::Words(terms) | BoundCondition::Tags(terms) => {
                self.select_terms(terms, candidates)
            }
            BoundCondition::Numbers(numbers) => self.select_numbers(numbers, candidates),
            BoundCondition::Listed(documents) => Ok(&**documents & candidates),
            BoundCondition::Intersection(children, proximity) => {
                self.select_intersection(children, *proximity, candidates)
            }
            BoundCondition::Union(children) => (children.iter())
                .try_fold(RoaringBitmap::new(), |union, child| {
                    Ok(union | self.select(child, candidates)?)
                }),
            BoundCondition::Not(child) => Ok(candidates - self.select(child, candidates)?),
            BoundCondition::Weighted(_, child) => self.select(child, candidates),
        }
    }

    /// Returns `true` if one document meets the condition.
    pub(super) fn matches(
        self,
        condition: &BoundCondition<'_>,
        document: DocumentId,
    ) -> Result<bool, QueryTimeout> {
        self.deadline.spend(1)?;
        match condition {
            BoundCondition::All | BoundCondition::Optional(_) => Ok(true),
            BoundCondition::Nothing => Ok(false),
            BoundCondition::Words(terms) | BoundCondition::Tags(terms) => {
                terms.matches(document, self.deadline)
            }
            BoundCondition::Numbers(numbers) => numbers.matches(document, self.deadline),
            BoundCondition::Listed(documents) => Ok(documents.contains(document)),
            BoundCondition::Intersection(children, Some(proximity)) => {
                self.are_near(children, *proximity, document)
            }
            BoundCondition::Intersection(children, None) => Ok(!self.any_is(false, children, document)?),
            BoundCondition::Union(children) => self.any_is(true, children, document),
            BoundCondition::Not(child) => Ok(!self.matches(child, document)?),
            BoundCondition::Weighted(_, child) => self.matches(child, document),
        }
    }

    /// Returns the candidates for which `keeps` returns `true`.
    pub(super) fn filter(
        self,
        candidates: &RoaringBitmap,
        keeps: impl Fn(DocumentId) -> Result<bool, QueryTimeout>,
    ) -> Result<RoaringBitmap, QueryTimeout> {
        let mut kept = IdCollector::new(candidates.len() as usize, self.content.documents().id_limit());
        for document in candidates {
            self.deadline.spend(1)?;
            kept.extend(keeps(document)?.then_some(document).into_iter());
        }
        Ok(kept.finish())
    }

    fn select_terms(
        self,
        terms: &TermSet<'_>,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap, QueryTimeout> {
        let union_work: usize = terms.postings.iter().map(|set| set.union_work()).sum();
        if candidates.len() as usize * POSTINGS_PER_TERM_CHECK < union_work {
            return self.filter(candidates, |document| terms.matches(document, self.deadline));
        }
        Ok(self.restrict(self.union(&terms.postings)?, candidates))
    }

    fn select_numbers(
        self,
        numbers: &NumberCondition<'_>,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap, QueryTimeout> {
        let check = |candidates| self.filter(candidates, |document| numbers.matches(document, self.deadline));
        if candidates.len() as usize * ENTRIES_PER_NUMBER_CHECK < numbers.field.estimate(&numbers.ranges) {
            return check(candidates);
        }
        let in_ranges = self.restrict(numbers.field.select(&numbers.ranges, self.deadline)?, candidates);
        match numbers.circle {
            Some(_) => check(&in_ranges),
            None => Ok(in_ranges),
        }
    }

    fn select_intersection(
        self,
        children: &[BoundCondition<'_>],
        proximity: Option<Proximity>,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap, QueryTimeout> {
        let mut rarest_first: Vec<_> = children.iter().collect();
        rarest_first.sort_by_cached_key(|child| estimate(child));
        let mut selected = candidates.clone();
        for child in rarest_first {
            selected = self.select(child, &selected)?;
        }
        match proximity {
            Some(proximity) => {
                self.filter(&selected, |document| self.are_near(children, proximity, document))
            }
            None => Ok(selected),
        }
    }

    fn any_is(
        self,
        outcome: bool,
        conditions: &[BoundCondition<'_>],
        document: DocumentId,
    ) -> Result<bool, QueryTimeout> {
        for condition in conditions {
            if self.matches(condition, document)? == outcome {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn union(self, sets: &[&Postings]) -> Result<RoaringBitmap, QueryTimeout> {
        Postings::union(sets, self.content.documents().id_limit(), self.deadline)
    }

    /// Intersects two sets. Skips the work if all documents are candidates.
    fn restrict(self, documents: RoaringBitmap, candidates: &RoaringBitmap) -> RoaringBitmap {
        match candidates.len() == self.content.documents().len() as u64 {
            true => documents,
            false => documents & candidates,
        }
    }
}

/// Returns an approximate upper bound on the number of documents that meet `condition`.
fn estimate(condition: &BoundCondition<'_>) -> usize {
    match condition {
        BoundCondition::All | BoundCondition::Optional(_) | BoundCondition::Not(_) => usize::MAX,
        BoundCondition::Nothing => 0,
        BoundCondition::Words(terms) | BoundCondition::Tags(terms) => {
            terms.postings.iter().map(|set| set.len()).sum()
        }
        BoundCondition::Numbers(numbers) => numbers.field.estimate(&numbers.ranges),
        BoundCondition::Listed(documents) => documents.len() as usize,
        BoundCondition::Intersection(children, _) => {
            children.iter().map(estimate).min().unwrap_or(usize::MAX)
        }
        BoundCondition::Union(children) => children.iter().map(estimate).fold(0, usize::saturating_add),
        BoundCondition::Weighted(_, child) => estimate(child),
    }
}
