//! One index, which all threads share.

mod graphs;

pub use graphs::{GraphCursor, RestoreStep};

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_search_query::schema::{FieldId, IndexDefinition, SchemaFieldKind};
use holdfast_search_query::tree::TermMatcher;

use crate::evaluate::{MergedHits, PartitionSearch, count_expansions, partition_statistics};
use crate::fingerprint::{DocumentFingerprints, complete_fingerprint};
use crate::prepare::PreparedDocument;
use crate::queue::{MAX_QUEUE_BYTES, SharedPartition};
use crate::short_bytes::ShortBytes;
use crate::store::{IndexChange, PartitionContent};
use crate::{
    DocumentSize, DocumentTooLarge, IndexingError, QueryDeadline, QueryTimeout, ScoreExplanation, SearchHit,
    SearchHits, SearchPlan, SearchStatistics, SourceDocument,
};

/// Time limit for re-running a query against one changed document. The caller holds a shard lock during that time.
const RECHECK_TIME_LIMIT: Duration = Duration::from_millis(100);

/// The documents of one index, split into partitions that are locked independently.
#[derive(Debug)]
pub struct SearchIndex {
    partitions: Box<[SharedPartition]>,
    /// Random, so that a client cannot choose two values that have the same fingerprint.
    fingerprint_seed: foldhash::quality::RandomState,
}

/// A term and the number of documents that contain it.
pub type CountedTerm = (Box<[u8]>, u64);

/// The size of an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct IndexStats {
    /// The number of documents, including those that have expired but are not deleted yet.
    pub documents: u64,
    /// The number of words in the dictionaries. Each text field has one dictionary in each partition.
    pub terms: u64,
    /// The number of postings. A posting records that a document contains a word or tag.
    pub postings: u64,
    /// Bytes used by keys, other per-document metadata, and queued changes.
    pub document_bytes: u64,
    /// Bytes used by TEXT fields.
    pub text_bytes: u64,
    /// Bytes used by TAG fields.
    pub tag_bytes: u64,
    /// Bytes used by NUMERIC and GEO fields.
    pub numeric_bytes: u64,
    /// Bytes used by the values of SORTABLE fields that are not NUMERIC.
    pub sortable_bytes: u64,
    /// Bytes used by VECTOR fields.
    pub vector_bytes: u64,
    /// The number of document IDs that are allocated. The IDs of removed documents are reused.
    pub document_ids: u64,
    /// The part of `document_bytes` that maps keys to documents.
    pub key_bytes: u64,
    /// The number of word positions in TEXT fields.
    pub positions: u64,
    /// The part of `text_bytes` that holds the positions.
    pub position_bytes: u64,
}

impl SearchIndex {
    /// Creates an empty index with at least one partition.
    pub fn new(definition: Arc<IndexDefinition>, partitions: usize) -> Self {
        let partition = |_| SharedPartition::new(&definition, MAX_QUEUE_BYTES);
        Self {
            partitions: (0..partitions.max(1)).map(partition).collect(),
            fingerprint_seed: foldhash::quality::RandomState::default(),
        }
    }

    /// Returns the current definition.
    pub fn definition(&self) -> Arc<IndexDefinition> {
        Arc::clone(&self.partitions[0].definition.read())
    }

    /// Switches to a `definition` that has additional fields. The caller must then reindex every document with `put`.
    pub fn extend(&self, definition: Arc<IndexDefinition>) {
        for partition in &self.partitions {
            partition.submit(IndexChange::Extend(Arc::clone(&definition)));
        }
        // Writers and queries may use the new fields only after the change has been submitted to every partition. The
        // first partition is updated last, because callers build documents from its definition.
        for partition in self.partitions.iter().rev() {
            *partition.definition.write() = Arc::clone(&definition);
        }
    }

    /// Adds or replaces a document. If a value is invalid for its field, the key is removed from the index instead.
    pub fn put(&self, document: &SourceDocument<'_>) -> Result<(), IndexingError> {
        self.put_within(document, usize::MAX)
    }

    /// Works like [`Self::put`], but also fails if the document may need more than `max_bytes` in the index. That
    /// estimate depends only on the document and the definition.
    pub fn put_within(&self, document: &SourceDocument<'_>, max_bytes: usize) -> Result<(), IndexingError> {
        (self.try_put(document, max_bytes)).inspect_err(|_| self.remove(document.key, document.slot))
    }

    /// Lowers the limit on the changes that may be queued behind the queries of one partition to `max_bytes`.
    pub fn limit_queues(&self, max_bytes: usize) {
        for partition in &self.partitions {
            (partition.max_queued_bytes).store(max_bytes.min(MAX_QUEUE_BYTES), Ordering::Relaxed);
        }
    }

    /// Returns `true` if [`Self::put`] would accept a document.
    pub fn accepts(&self, document: &SourceDocument<'_>) -> bool {
        self.prepare(&self.definition(), document).is_ok()
    }

    /// Removes a document, if it is present.
    pub fn remove(&self, key: &[u8], slot: u16) {
        self.partition(slot)
            .submit(IndexChange::Remove(ShortBytes::new(key)));
    }

    /// Returns `true` if `key` is in the index, even if it has expired. Applies any queued changes first, which may
    /// require waiting for running queries.
    pub fn contains(&self, key: &[u8], slot: u16) -> bool {
        let (partition, deadline) = (self.partition(slot), QueryDeadline::after(None));
        let find =
            |content: &PartitionContent, _: &QueryDeadline| Ok(content.documents().find(key).is_some());
        partition
            .catch_up(&deadline)
            .and_then(|()| partition.read(&deadline, find))
            == Ok(true)
    }

    /// Applies changes that writers queued while a query was running. Called by a periodic job. Never waits for a
    /// partition lock, and leaves the rest of a long queue for later calls.
    pub fn apply_queued_changes(&self) {
        self.partitions.iter().for_each(SharedPartition::catch_up_if_idle);
    }

    /// Returns `true` if `field` is NUMERIC or SORTABLE, which means that the index can sort by it and return its
    /// value.
    pub fn stores(&self, field: FieldId) -> bool {
        let definition = self.definition();
        (definition.fields.get(usize::from(field))).is_some_and(|field| match field.kind {
            SchemaFieldKind::Numeric => true,
            SchemaFieldKind::Text(_) | SchemaFieldKind::Tag(_) | SchemaFieldKind::Geo => field.sortable,
            SchemaFieldKind::Vector(_) => false,
        })
    }

    /// Runs a query. It sees every `put` and `remove` that returned before this call.
    pub fn search(&self, plan: &SearchPlan, deadline: &QueryDeadline) -> Result<SearchHits, QueryTimeout> {
        self.find_hits(plan, &self.statistics(plan, deadline)?, deadline)
    }

    /// Runs the first pass of a query, which gathers the statistics for scoring and pattern expansion. The statistics
    /// include documents that the plan excludes.
    pub fn statistics(
        &self,
        plan: &SearchPlan,
        deadline: &QueryDeadline,
    ) -> Result<SearchStatistics, QueryTimeout> {
        let mut statistics = SearchStatistics::default();
        let shares = self.read_all(deadline, |content, deadline| {
            partition_statistics(content, plan, deadline)
        })?;
        shares.into_iter().for_each(|share| statistics.merge(share));
        Ok(statistics)
    }

    /// Runs the second pass of a query, which finds and ranks the hits. `statistics` may be merged from several cluster
    /// nodes.
    pub fn search_with(
        &self,
        plan: &SearchPlan,
        statistics: &SearchStatistics,
        deadline: &QueryDeadline,
    ) -> Result<SearchHits, QueryTimeout> {
        for partition in &self.partitions {
            partition.catch_up(deadline)?;
        }
        self.find_hits(plan, statistics, deadline)
    }

    /// Explains the score of a key. Returns `None` if the key does not match.
    pub fn explain_score(
        &self,
        plan: &SearchPlan,
        statistics: &SearchStatistics,
        key: &[u8],
        slot: u16,
        deadline: &QueryDeadline,
    ) -> Result<Option<ScoreExplanation>, QueryTimeout> {
        self.partition(slot).read(deadline, |content, deadline| {
            PartitionSearch::new(content, plan, statistics, deadline)?.explain_score(key)
        })
    }

    /// Returns the number of documents that match each node of the query tree, in pre-order.
    pub fn count_per_node(
        &self,
        plan: &SearchPlan,
        deadline: &QueryDeadline,
    ) -> Result<Vec<u64>, QueryTimeout> {
        let statistics = self.statistics(plan, deadline)?;
        let counts = self.read_all(deadline, |content, deadline| {
            PartitionSearch::new(content, plan, &statistics, deadline)?.count_per_node()
        })?;
        let add =
            |sums: Vec<u64>, more: Vec<u64>| sums.iter().zip(more).map(|(sum, count)| sum + count).collect();
        Ok(counts.into_iter().reduce(add).unwrap_or_default())
    }

    /// Checks a hit against the current value of its key, and updates its distances and values. Returns `false` if the
    /// document no longer matches. Takes no partition lock, so the caller may hold the key's lock. For
    /// `must_stop`, see [`QueryDeadline::stopped_by`].
    pub fn recheck(
        &self,
        plan: &SearchPlan,
        hit: &mut SearchHit,
        document: &SourceDocument<'_>,
        must_stop: fn() -> bool,
    ) -> bool {
        // Hashing reads every value, so the size is checked first.
        if DocumentSize::check(document).is_ok()
            && complete_fingerprint(&self.fingerprint_seed, document) == hit.fingerprint
        {
            return document.expires_at_ms.is_none_or(|at_ms| at_ms > plan.now_ms);
        }
        let Some(current) = self.search_alone(plan, document, must_stop) else {
            return false;
        };
        // Keep the old score, because a score based on the statistics of a single document is not comparable.
        *hit = SearchHit {
            score: hit.score,
            ..current
        };
        true
    }

    /// Returns the distinct tags of a field in ascending order.
    pub fn tag_values(
        &self,
        field: FieldId,
        deadline: &QueryDeadline,
    ) -> Result<Vec<Box<[u8]>>, QueryTimeout> {
        let mut tags = BTreeSet::new();
        self.read_all(deadline, |content, deadline| {
            let dictionary = content.terms(field).map(|field| field.dictionary().by_text());
            for (tag, _) in dictionary.into_iter().flat_map(|tags| tags.starting_with(&[])) {
                deadline.spend(1 + tag.len() / 64)?;
                tags.insert(Box::from(&**tag));
            }
            Ok(())
        })?;
        Ok(tags.into_iter().collect())
    }

    /// Returns the terms within Levenshtein distance `distance` of `term`, sorted, each with its document count.
    pub fn similar_terms(
        &self,
        term: &[u8],
        distance: u8,
        deadline: &QueryDeadline,
    ) -> Result<Vec<CountedTerm>, QueryTimeout> {
        let pattern = TermMatcher::Fuzzy(term.into(), distance);
        let mut counts = std::collections::BTreeMap::new();
        self.read_all(deadline, |content, deadline| {
            for (form, count) in
                count_expansions(content, content.text_fields(), &pattern, usize::MAX, deadline)?
            {
                *counts.entry(Box::from(form.text())).or_default() += count;
            }
            Ok(())
        })?;
        Ok(counts.into_iter().collect())
    }

    /// Returns the size of the index. The cost is independent of the number of documents, and the call does not wait
    /// for queries. Queued changes are included in the memory usage, but not in the counts.
    pub fn stats(&self) -> IndexStats {
        let mut stats = IndexStats::default();
        for partition in &self.partitions {
            partition.add_to_stats(&mut stats);
        }
        stats
    }

    fn partition(&self, slot: u16) -> &SharedPartition {
        &self.partitions[usize::from(slot) % self.partitions.len()]
    }

    fn try_put(&self, document: &SourceDocument<'_>, max_bytes: usize) -> Result<(), IndexingError> {
        let partition = self.partition(document.slot);
        let definition = partition.definition.read();
        let fingerprints = self.fingerprints(&definition, document)?;
        // Fast path for writes that change only numbers or the expiry time. Such writes are common, and can skip the
        // expensive processing of text and vectors.
        if (partition.lock_if_idle())
            .is_some_and(|mut content| content.update_numbers(document, fingerprints))
        {
            return Ok(());
        }
        let prepared = PreparedDocument::new(&definition, document, fingerprints)?;
        drop(definition);
        if prepared.stored_bytes() > max_bytes {
            return Err(DocumentTooLarge::Memory.into());
        }
        partition.submit(IndexChange::Put(prepared));
        Ok(())
    }

    fn prepare(
        &self,
        definition: &IndexDefinition,
        document: &SourceDocument<'_>,
    ) -> Result<PreparedDocument, IndexingError> {
        PreparedDocument::new(definition, document, self.fingerprints(definition, document)?)
    }

    /// Computes a document's fingerprints. Checks the size limits first, because hashing reads every value.
    fn fingerprints(
        &self,
        definition: &IndexDefinition,
        document: &SourceDocument<'_>,
    ) -> Result<DocumentFingerprints, IndexingError> {
        DocumentSize::check(document)?;
        Ok(DocumentFingerprints::new(
            &self.fingerprint_seed,
            definition,
            document,
        ))
    }

    /// Runs `query` on each partition in turn, after applying that partition's queued changes.
    fn read_all<T>(
        &self,
        deadline: &QueryDeadline,
        mut query: impl FnMut(&PartitionContent, &QueryDeadline) -> Result<T, QueryTimeout>,
    ) -> Result<Vec<T>, QueryTimeout> {
        let read = |partition: &SharedPartition| {
            partition.catch_up(deadline)?;
            partition.read(deadline, &mut query)
        };
        self.partitions.iter().map(read).collect()
    }

    fn find_hits(
        &self,
        plan: &SearchPlan,
        statistics: &SearchStatistics,
        deadline: &QueryDeadline,
    ) -> Result<SearchHits, QueryTimeout> {
        let mut merged = MergedHits::new(plan);
        for partition in &self.partitions {
            let found = partition.read(deadline, |content, deadline| {
                PartitionSearch::new(content, plan, statistics, deadline)?.run(merged.wanted())
            })?;
            merged.add(found, deadline)?;
        }
        Ok(merged.finish(statistics.exceeds_expansions(plan.expansion_limit())))
    }

    /// Runs a query against a temporary partition that contains only `document`.
    fn search_alone(
        &self,
        plan: &SearchPlan,
        document: &SourceDocument<'_>,
        must_stop: fn() -> bool,
    ) -> Option<SearchHit> {
        let definition = self.definition();
        let prepared = self.prepare(&definition, document).ok()?;
        let mut content = PartitionContent::new(definition);
        content.apply(IndexChange::Put(prepared));
        let deadline = QueryDeadline::after(Some(RECHECK_TIME_LIMIT)).stopped_by(must_stop);
        let statistics = partition_statistics(&content, plan, &deadline).ok()?;
        let search = PartitionSearch::new(&content, plan, &statistics, &deadline);
        search.and_then(PartitionSearch::only_hit).ok()?
    }
}
