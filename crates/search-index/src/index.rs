//! One index, which all threads share.

mod commit;
mod graphs;
mod view;

pub use commit::IndexCommit;
pub use graphs::{GraphCursor, RestoreStep};
pub use view::{CountedTerm, IndexView};

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_search_query::schema::{FieldId, IndexDefinition, SchemaFieldKind};
use parking_lot::Mutex;

use crate::evaluate::{KnownExpansions, PartitionSearch};
use crate::fingerprint::{DocumentFingerprints, complete_fingerprint};
use crate::prepare::PreparedDocument;
use crate::queue::{MAX_QUEUE_BYTES, SharedPartition};
use crate::store::{IndexChange, PartitionContent};
use crate::versions::IndexVersions;
use crate::{
    DocumentSize, IndexingError, QueryDeadline, QueryTimeout, SearchHit, SearchHits, SearchPlan,
    SearchStatistics, SourceDocument,
};

/// Time limit for re-running a query against one changed document. The caller holds a stripe lock during that time.
const RECHECK_TIME_LIMIT: Duration = Duration::from_millis(100);

/// The documents of one index, split into partitions that are locked independently.
#[derive(Debug)]
pub struct SearchIndex {
    partitions: Box<[SharedPartition]>,
    versions: Arc<IndexVersions>,
    /// The version of the latest view whose changes have all been applied.
    caught_up: Mutex<u64>,
    /// Random, so that a client cannot choose two values that have the same fingerprint.
    fingerprint_seed: foldhash::quality::RandomState,
}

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
    /// Bytes used by NUMERIC, GEO and GEOSHAPE fields.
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

impl IndexStats {
    /// Returns the size of the whole index, in bytes.
    pub fn total_bytes(&self) -> u64 {
        let parts = [
            self.document_bytes,
            self.text_bytes,
            self.tag_bytes,
            self.numeric_bytes,
            self.sortable_bytes,
            self.vector_bytes,
        ];
        parts.into_iter().fold(0, u64::saturating_add)
    }
}

impl SearchIndex {
    /// Creates an empty index with at least one partition.
    pub fn new(definition: Arc<IndexDefinition>, partitions: usize) -> Self {
        let versions = Arc::default();
        let partition = |_| SharedPartition::new(&definition, &versions);
        Self {
            partitions: (0..partitions.max(1)).map(partition).collect(),
            versions,
            caught_up: Mutex::new(0),
            fingerprint_seed: foldhash::quality::RandomState::default(),
        }
    }

    /// Returns the current definition.
    pub fn definition(&self) -> Arc<IndexDefinition> {
        Arc::clone(&self.partitions[0].definition.read())
    }

    /// Switches to a `definition` that has additional fields. The caller must then reindex every document with `put`.
    pub fn extend(&self, definition: Arc<IndexDefinition>) {
        // The commit keeps later queries out of the open view. Version 0 makes the change overtake all queued ones,
        // because a commit that has begun earlier may still prepare a document with the new fields.
        let commit = self.begin_commit(0);
        for partition in &self.partitions {
            partition.submit(IndexChange::Extend(Arc::clone(&definition)), 0);
        }
        drop(commit);
        // Writers and queries may use the new fields only after the change has been submitted to every partition. The
        // first partition is updated last, because callers build documents from its definition.
        for partition in self.partitions.iter().rev() {
            *partition.definition.write() = Arc::clone(&definition);
        }
    }

    /// Commits one [`IndexCommit::put`] without a memory limit.
    pub fn put(&self, document: &SourceDocument<'_>) -> Result<(), IndexingError> {
        self.begin_commit(document.slot).put(document, usize::MAX)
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

    /// Commits one [`IndexCommit::remove`].
    pub fn remove(&self, key: &[u8], slot: u16) {
        self.begin_commit(slot).remove(key, slot);
    }

    /// Returns `true` if `key` is in the index, even if it has expired. Applies any queued changes first, which may
    /// require waiting for running queries.
    pub fn contains(&self, key: &[u8], slot: u16) -> bool {
        // Without a deadline, a view fails only if writers interrupt it.
        while self.view(&QueryDeadline::after(None)).is_err() {}
        (self.partition(slot)).peek(|content| content.documents().find(key).is_some())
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
            SchemaFieldKind::Text(_)
            | SchemaFieldKind::Tag(_)
            | SchemaFieldKind::Geo
            | SchemaFieldKind::Shape(_) => field.sortable,
            SchemaFieldKind::Vector(_) => false,
        })
    }

    /// Runs one query in a view of its own.
    pub fn search(&self, plan: &SearchPlan, deadline: &QueryDeadline) -> Result<SearchHits, QueryTimeout> {
        self.view(deadline)?.search(plan, None)
    }

    /// Checks a hit against the values of its key, and updates its distances and values. These can differ from the
    /// indexed ones, for example if a hash field has expired. Returns `false` if the document does not match. Takes no
    /// partition lock, so the caller may hold the key's lock. For `must_stop`, see [`QueryDeadline::stopped_by`].
    pub fn recheck(
        &self,
        plan: &SearchPlan,
        hit: &mut SearchHit,
        document: &SourceDocument<'_>,
        must_stop: fn() -> bool,
    ) -> Result<bool, QueryTimeout> {
        // Hashing reads every value, so the size is checked first.
        if DocumentSize::check(document).is_ok()
            && complete_fingerprint(&self.fingerprint_seed, document) == hit.fingerprint
        {
            return Ok(document.expires_at_ms.is_none_or(|at_ms| at_ms > plan.now_ms));
        }
        let Some(current) = self.search_alone(plan, document, must_stop)? else {
            return Ok(false);
        };
        // Keep the old score, because a single document has no statistics.
        *hit = SearchHit {
            score: hit.score,
            ..current
        };
        Ok(true)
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

    /// Takes the index out of the count of data, because it is about to be freed.
    pub fn uncount(&self) {
        self.partitions
            .iter()
            .for_each(|partition| partition.write(PartitionContent::uncount));
    }

    fn partition(&self, slot: u16) -> &SharedPartition {
        &self.partitions[usize::from(slot) % self.partitions.len()]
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

    /// Runs a query against a temporary partition that contains only `document`.
    fn search_alone(
        &self,
        plan: &SearchPlan,
        document: &SourceDocument<'_>,
        must_stop: fn() -> bool,
    ) -> Result<Option<SearchHit>, QueryTimeout> {
        let definition = self.definition();
        let Ok(prepared) = self.prepare(&definition, document) else {
            return Ok(None);
        };
        let mut content = PartitionContent::new(definition);
        content.apply(IndexChange::Put(prepared));
        let deadline = QueryDeadline::after(Some(RECHECK_TIME_LIMIT)).stopped_by(must_stop);
        let statistics = SearchStatistics::default();
        PartitionSearch::new(&content, plan, &statistics, KnownExpansions::new(), &deadline)?.only_hit()
    }
}
