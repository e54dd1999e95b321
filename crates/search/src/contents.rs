//! The documents and counters that all versions of one index share.
//!
//! Must not know: the catalog, how keys become documents.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use holdfast_engine::Engine;
use holdfast_search_index::SearchIndex;
use holdfast_search_query::schema::IndexDefinition;
use holdfast_storage::effects::Garbage;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::deferred::DeferredKeys;
use crate::history::OpenHistories;

/// Maximum number of partitions of an index (ADR 0044).
const MAX_PARTITIONS: usize = 8;
/// Maximum length of the key name and of the error message recorded for an indexing failure, in bytes.
const MAX_FAILURE_TEXT_BYTES: usize = 1024;

/// The documents and counters of one index.
#[derive(Debug)]
pub(crate) struct IndexContents {
    /// `None` only during `drop`.
    documents: Option<SearchIndex>,
    engine: Weak<Engine>,
    pub is_dropped: AtomicBool,
    /// True while a cluster node asks the primaries whether a TEMPORARY index has expired.
    pub is_expiring: AtomicBool,
    /// The number of commands that have opened the index.
    pub uses: AtomicU64,
    /// The monotonic time of the last query or write, in ms. It is maintained only for a TEMPORARY index.
    pub last_used_ms: AtomicI64,
    pub failures: Mutex<IndexingFailures>,
    pub deferred: DeferredKeys,
    pub histories: OpenHistories,
    /// Odd while the documents may contain a part of a transaction. That transaction holds all stripes. Modified only
    /// while a stripe is locked.
    pub partial_commits: AtomicU64,
    /// The number of vectors that got their links from a saved graph.
    pub restored_vectors: AtomicU64,
}

/// The keys that could not be indexed.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct IndexingFailures {
    pub count: u64,
    /// The key and the reason of the last failure.
    pub last: Option<(Vec<u8>, Vec<u8>)>,
}

impl IndexContents {
    pub(crate) fn new(engine: &Arc<Engine>, definition: &Arc<IndexDefinition>) -> Self {
        Self {
            documents: Some(SearchIndex::new(Arc::clone(definition), partition_count(engine))),
            engine: Arc::downgrade(engine),
            is_dropped: AtomicBool::new(false),
            is_expiring: AtomicBool::new(false),
            uses: AtomicU64::new(0),
            last_used_ms: AtomicI64::new(engine.steady_ms()),
            failures: Mutex::default(),
            deferred: DeferredKeys::default(),
            histories: OpenHistories::default(),
            partial_commits: AtomicU64::new(0),
            restored_vectors: AtomicU64::new(0),
        }
    }

    pub(crate) fn documents(&self) -> &SearchIndex {
        self.documents.as_ref().expect("only `drop` takes the documents")
    }

    pub(crate) fn reset_idle_time(&self) {
        if let Some(engine) = self.engine.upgrade() {
            self.last_used_ms.store(engine.steady_ms(), Relaxed);
        }
    }

    #[cold]
    pub(crate) fn note_failure(&self, key: &[u8], reason: &str) {
        let shortened = |text: &[u8]| text[..text.len().min(MAX_FAILURE_TEXT_BYTES)].to_vec();
        let mut failures = self.failures.lock();
        failures.count += 1;
        failures.last = Some((shortened(key), shortened(reason.as_bytes())));
    }
}

impl Drop for IndexContents {
    /// Frees the documents on the `reclaim` thread, because this may run on a worker thread, which must not stall.
    fn drop(&mut self) {
        if let (Some(documents), Some(engine)) = (self.documents.take(), self.engine.upgrade()) {
            documents.uncount();
            let bytes = documents.stats().total_bytes() as usize;
            engine
                .reclaim
                .free_in_background(vec![Garbage::Other(Box::new(documents), bytes)]);
        }
    }
}

/// Returns the number of partitions of each index. It is a power of two, so all keys of a stripe share a partition.
pub(crate) fn partition_count(engine: &Engine) -> usize {
    engine.rows.io_threads.next_power_of_two().min(MAX_PARTITIONS)
}
