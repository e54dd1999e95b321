//! Reads an index as it was at one point in time.
//!
//! Must not know: how documents are changed.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_search_query::schema::FieldId;
use holdfast_search_query::tree::TermMatcher;

use super::SearchIndex;
use crate::evaluate::{KnownExpansions, MergedHits, PartitionSearch, count_words, partition_statistics};
use crate::store::PartitionContent;
use crate::versions::DEADLINE_CHECK_INTERVAL;
use crate::{
    QueryDeadline, QueryTimeout, ScoreExplanation, SearchHit, SearchHits, SearchPlan, SearchStatistics,
};

/// A term and the number of documents that contain it.
pub type CountedTerm = (Box<[u8]>, u64);

/// All partitions of an index at one point in time. Later commits are queued until the view is dropped.
///
/// Later queries, and writers whose queue is full, wait for the view. Its holder must therefore not wait for a writer,
/// and not open a second view.
#[derive(Debug)]
pub struct IndexView<'a> {
    index: &'a SearchIndex,
    version: u64,
    /// The query's deadline, which also fails if too many changes are queued.
    deadline: QueryDeadline,
}

impl SearchIndex {
    /// Opens a view that contains every commit that ended before this call.
    pub fn view(&self, deadline: &QueryDeadline) -> Result<IndexView<'_>, QueryTimeout> {
        let version = self.versions.enter(deadline)?;
        let view = IndexView {
            index: self,
            version,
            deadline: deadline.interrupted_by(&self.versions.interrupted, version),
        };
        view.catch_up()?;
        Ok(view)
    }
}

impl IndexView<'_> {
    /// Returns the view's version. The view contains exactly the commits with a lower one.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Finds and ranks the hits of a query. The scores use `statistics`, which may be merged from several cluster nodes,
    /// or else this view's own.
    pub fn search(
        &self,
        plan: &SearchPlan,
        statistics: Option<&SearchStatistics>,
    ) -> Result<SearchHits, QueryTimeout> {
        let mut merged = MergedHits::new(plan);
        self.search_each(plan, statistics, |search| {
            merged.add(search.run(merged.wanted())?, &self.deadline)
        })?;
        Ok(merged.finish())
    }

    /// Gathers the statistics that the scores of a query need. They include documents that the plan excludes.
    pub fn statistics(&self, plan: &SearchPlan) -> Result<SearchStatistics, QueryTimeout> {
        Ok(self.first_pass(plan)?.0)
    }

    /// Explains the score of each of `hits`. For `statistics`, see [`Self::search`].
    pub fn explain_scores(
        &self,
        plan: &SearchPlan,
        statistics: Option<&SearchStatistics>,
        hits: &[SearchHit],
    ) -> Result<BTreeMap<Vec<u8>, ScoreExplanation>, QueryTimeout> {
        let mut explanations = BTreeMap::new();
        self.search_each(plan, statistics, |search| {
            for SearchHit { key, .. } in hits {
                self.deadline.spend(1)?;
                explanations.extend(search.explain_score(key)?.map(|steps| (key.to_vec(), steps)));
            }
            Ok(())
        })?;
        Ok(explanations)
    }

    /// Returns the number of documents that match each node of the query tree, in pre-order.
    pub fn count_per_node(&self, plan: &SearchPlan) -> Result<Vec<u64>, QueryTimeout> {
        let mut sums = Vec::new();
        self.search_each(plan, Some(&SearchStatistics::default()), |search| {
            let counts = search.count_per_node()?;
            sums.resize(counts.len(), 0);
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
            Ok(())
        })?;
        Ok(sums)
    }

    /// Returns the distinct tags of a field in ascending order.
    pub fn tag_values(&self, field: FieldId) -> Result<Vec<Box<[u8]>>, QueryTimeout> {
        let mut tags = BTreeSet::new();
        self.read_each(|content| {
            let dictionary = content.terms(field).map(|field| field.dictionary().by_text());
            for (tag, _) in dictionary.into_iter().flat_map(|tags| tags.starting_with(&[])) {
                self.deadline.spend(1 + tag.len() / 64)?;
                tags.insert(Box::from(&**tag));
            }
            Ok(())
        })?;
        Ok(tags.into_iter().collect())
    }

    /// Returns the terms within Levenshtein distance `distance` of `term`, sorted, each with its document count.
    pub fn similar_terms(&self, term: &[u8], distance: u8) -> Result<Vec<CountedTerm>, QueryTimeout> {
        let pattern = TermMatcher::Fuzzy(term.into(), distance);
        let mut counts = BTreeMap::new();
        self.read_each(|content| {
            let (words, _) = count_words(
                content,
                content.text_fields(),
                &pattern,
                usize::MAX,
                &self.deadline,
            )?;
            for (form, count) in words {
                *counts.entry(Box::from(form.text())).or_default() += count;
            }
            Ok(())
        })?;
        Ok(counts.into_iter().collect())
    }

    /// Waits for the running commits of this view, and applies its queued changes. One query does so for all, because a
    /// second one would wait for the write lock of a partition that the first has begun to read.
    fn catch_up(&self) -> Result<(), QueryTimeout> {
        let SearchIndex {
            partitions,
            caught_up,
            ..
        } = self.index;
        let mut caught_up = loop {
            match caught_up.try_lock_for(DEADLINE_CHECK_INTERVAL) {
                Some(guard) => break guard,
                None => self.deadline.check()?,
            }
        };
        if *caught_up < self.version {
            // A commit that one partition lists can change all others, so all commits must end first.
            (partitions.iter())
                .try_for_each(|partition| partition.await_commits(self.version, &self.deadline))?;
            (partitions.iter()).try_for_each(|partition| partition.catch_up(&self.deadline))?;
            *caught_up = self.version;
        }
        Ok(())
    }

    /// Returns the statistics of a query, and the terms that it has found for the patterns in each partition.
    fn first_pass(
        &self,
        plan: &SearchPlan,
    ) -> Result<(SearchStatistics, Vec<KnownExpansions>), QueryTimeout> {
        let (mut statistics, mut expansions) = (SearchStatistics::default(), Vec::new());
        if plan.scorer.is_some() {
            self.read_each(|content| {
                let (share, found) = partition_statistics(content, plan, &self.deadline)?;
                statistics.merge(share);
                expansions.push(found);
                Ok(())
            })?;
        }
        Ok((statistics, expansions))
    }

    /// Resolves a query against each partition in turn, and passes the result to `run`.
    fn search_each(
        &self,
        plan: &SearchPlan,
        statistics: Option<&SearchStatistics>,
        mut run: impl FnMut(PartitionSearch<'_>) -> Result<(), QueryTimeout>,
    ) -> Result<(), QueryTimeout> {
        let (own_statistics, expansions) = match statistics {
            Some(_) => Default::default(),
            None => self.first_pass(plan)?,
        };
        let (statistics, mut expansions) = (statistics.unwrap_or(&own_statistics), expansions.into_iter());
        self.read_each(|content| {
            let known = expansions.next().unwrap_or_default();
            run(PartitionSearch::new(
                content,
                plan,
                statistics,
                known,
                &self.deadline,
            )?)
        })
    }

    fn read_each(
        &self,
        mut read: impl FnMut(&PartitionContent) -> Result<(), QueryTimeout>,
    ) -> Result<(), QueryTimeout> {
        (self.index.partitions.iter()).try_for_each(|partition| partition.read(&self.deadline, &mut read))
    }
}

impl Drop for IndexView<'_> {
    fn drop(&mut self) {
        self.index.versions.leave();
    }
}
