//! One index in a running server.
//!
//! Must not know: the catalog, commands, threads.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::Engine;
use holdfast_engine::session::ServerError;
use holdfast_search_index::{IndexCommit, SavedGraphs, SearchIndex, SourceDocument};
use holdfast_search_query::schema::IndexDefinition;
use holdfast_search_query::synonyms::Synonyms;
use holdfast_storage::encoding::entry::Entry;
use holdfast_storage::keyspace::{KeyHash, Locked};
use holdfast_storage::slot::key_slot;

use crate::contents::{IndexContents, partition_count};
use crate::entries::{CatalogError, IndexRecord};
use crate::prefixes::PrefixTable;
use crate::progress::{BuildReason, IndexBuild};
use crate::reader::DocumentReader;

/// The only database that indexes cover, as in Redis.
pub const INDEXED_DB: u32 = 0;

/// A timestamp before every possible expiry time, so that no hash field counts as expired. An expired field stays
/// indexed until it is actually deleted, because a replica must have the same documents as its primary.
pub(crate) const BEFORE_ANY_EXPIRY_MS: i64 = i64::MIN;

/// One version of an index. FT.ALTER and FT.SYNUPDATE create a new version that shares the documents.
#[derive(Debug)]
pub struct LiveIndex {
    /// The definition.
    pub definition: Arc<IndexDefinition>,
    /// The synonym groups.
    pub synonyms: Synonyms,
    /// The catalog entry that this version was created from.
    pub(crate) entry: Arc<[u8]>,
    pub(crate) contents: Arc<IndexContents>,
    /// The latest scan for existing keys.
    pub(crate) build: Arc<IndexBuild>,
    /// A random number that distinguishes this index from earlier ones with the same name.
    pub(crate) id: u64,
    /// Identifies the contents of the database that the index was built from. A flush, swap or load changes it.
    pub(crate) data_version: u64,
    /// The number of leading fields for which an earlier version has completed a scan.
    earlier_complete_fields: usize,
    scanned_fields: usize,
    /// True if this version or an earlier one has started a scan of existing keys.
    has_scanned: bool,
    prefixes: PrefixTable<()>,
    reader: DocumentReader,
}

impl LiveIndex {
    /// Returns the documents.
    pub fn documents(&self) -> &SearchIndex {
        self.contents.documents()
    }

    /// Returns `true` if the index was dropped, or replaced because the data was reloaded.
    pub fn is_dropped(&self) -> bool {
        self.contents.is_dropped.load(Relaxed)
    }

    /// Calls `f` with the indexed values of a key. Hash fields that have expired at `now_ms` count as missing. Returns
    /// `None` if the index does not cover the key, because of its type, its FILTER or a value that cannot be read.
    /// Does not check the prefix or the expiry of the key.
    pub fn with_document<R>(
        &self,
        entry: &Entry,
        now_ms: i64,
        f: impl FnOnce(&SourceDocument<'_>) -> R,
    ) -> Option<R> {
        let slot = key_slot(entry.key());
        self.reader.read(&self.definition, (entry, slot), now_ms, f)?.ok()
    }

    /// Returns `true` while the index is being rebuilt after a load.
    pub fn is_rebuilding(&self) -> bool {
        self.build.reason == BuildReason::Loaded && !self.build.is_complete()
    }

    /// Returns the error reply for a query that would miss documents.
    pub(crate) fn incomplete_error(&self) -> ServerError {
        let (name, progress) = (&self.definition.name, self.build.describe());
        let verb = match self.build.reason {
            BuildReason::Created => "built",
            BuildReason::Loaded => "rebuilt",
        };
        ServerError(format!("LOADING Index {name} is being {verb}: {progress}"))
    }

    /// Returns `true` if this TEMPORARY index has exceeded its idle limit at the monotonic time `steady_ms`.
    pub fn has_expired(&self, steady_ms: i64) -> bool {
        let idle_ms = steady_ms.saturating_sub(self.contents.last_used_ms.load(Relaxed));
        let idle_s = u64::try_from(idle_ms / 1000).unwrap_or(0);
        self.definition
            .idle_limit_s
            .is_some_and(|limit_s| idle_s >= limit_s)
    }

    /// Returns `true` if the expiry of this TEMPORARY index may delete its keys, and warns otherwise. An index with
    /// SKIPINITIALSCAN can come to cover the keys that it has skipped: by a scan, or in a cluster by a slot migration.
    pub(crate) fn may_expire_keys(&self, is_in_cluster: bool) -> bool {
        let may_cover_skipped =
            self.definition.flags.skip_initial_scan && (self.has_scanned || is_in_cluster);
        if may_cover_skipped {
            tracing::warn!(
                "Keeping the keys of temporary search index {}, because some may be older than the index, which has \
                 SKIPINITIALSCAN",
                self.definition.name
            );
        }
        !may_cover_skipped
    }

    /// Restarts the timer of a TEMPORARY index.
    pub fn reset_idle_time(&self) {
        if self.definition.idle_limit_s.is_some() {
            self.contents.reset_idle_time();
        }
    }

    /// Creates an index from its catalog entry. Keeps the documents of `previous` if that is an earlier version of
    /// the same index. The caller must publish the index before it starts a new scan.
    pub(crate) fn new(
        engine: &Arc<Engine>,
        entry: &Arc<[u8]>,
        previous: Option<&Self>,
        reason: BuildReason,
        data_version: u64,
        graphs: &SavedGraphs,
    ) -> Result<Self, CatalogError> {
        let record = IndexRecord::decode(entry)?;
        let reader = DocumentReader::new(&record.definition)?;
        let previous = previous.filter(|old| {
            old.id == record.id && record.definition.fields.starts_with(&old.definition.fields)
        });
        let definition = Arc::new(record.definition.clone());
        let contents = match previous {
            Some(old) => Arc::clone(&old.contents),
            None => Arc::new(IndexContents::new(engine, &definition)),
        };
        let has_graphs =
            previous.is_none() && reason == BuildReason::Loaded && contents.documents().restore_from(graphs);
        let (build, starts_scan) = next_build(engine, &record, previous, reason, has_graphs);
        if previous.is_some_and(|old| old.definition.fields.len() < definition.fields.len()) {
            contents.documents().extend(Arc::clone(&definition));
        }
        Ok(Self {
            prefixes: PrefixTable::new([((), &*definition.prefixes)].into_iter()),
            definition,
            synonyms: record.synonyms,
            entry: Arc::clone(entry),
            contents,
            build,
            id: record.id,
            data_version,
            earlier_complete_fields: previous.map_or(0, Self::complete_fields),
            scanned_fields: record.scanned_fields,
            has_scanned: starts_scan || previous.is_some_and(|old| old.has_scanned),
            reader,
        })
    }

    /// Returns the number of leading fields that are indexed for all keys. It is 0 until the first scan has completed.
    pub(crate) fn complete_fields(&self) -> usize {
        match self.build.is_complete() {
            true => self.definition.fields.len(),
            false => self.earlier_complete_fields,
        }
    }

    pub(crate) fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefixes.matching(key).next().is_some()
    }

    /// Adds, updates or removes the document for `key`, which must match one of the index's prefixes. `entry` is `None`
    /// if the key does not exist. The key is not indexed if it may need more than `max_bytes`.
    pub(crate) fn update(
        &self,
        commit: &IndexCommit<'_>,
        key: &[u8],
        slot: u16,
        entry: Option<&Entry>,
        max_bytes: usize,
    ) {
        let put = |document: &SourceDocument<'_>| commit.put(document, max_bytes);
        let read = |entry| {
            self.reader
                .read(&self.definition, (entry, slot), BEFORE_ANY_EXPIRY_MS, put)
        };
        match entry.and_then(read) {
            Some(Ok(Ok(()))) => self.reset_idle_time(),
            Some(Ok(Err(error))) => self.contents.note_failure(key, &error.message),
            Some(Err(error)) => {
                commit.remove(key, slot);
                self.contents.note_failure(key, &error.message);
            }
            None => commit.remove(key, slot),
        }
    }
}

/// Returns the memory that a key may take in each of the `indexes` whose prefixes match it, in bytes. The parts are equal,
/// so that a write and a scan index the same keys, in whatever order they reach the indexes.
pub(crate) fn key_budget(limit_bytes: usize, indexes: usize) -> usize {
    limit_bytes / indexes.max(1)
}

/// Finds a key of the indexed database, even if it has expired. Its stripe must be locked.
pub(crate) fn find_entry<'l>(locked: &'l Locked<'_>, key: &[u8], hash: KeyHash) -> Option<&'l Entry> {
    let stripe = locked.stripe_ref(locked.keyspace().stripe_of(hash.slot));
    let table = &stripe.dbs[INDEXED_DB as usize].table;
    Some(table.get(table.find(hash.hash, key)?))
}

/// Returns the scan for a new version of an index. Reuses the scan of `previous` if no fields were added. If existing
/// keys need no scan, the result is already complete. The flag is `true` if a new scan is needed.
fn next_build(
    engine: &Engine,
    record: &IndexRecord,
    previous: Option<&LiveIndex>,
    reason: BuildReason,
    has_graphs: bool,
) -> (Arc<IndexBuild>, bool) {
    let (reason, scans) = match previous {
        None => (
            reason,
            reason == BuildReason::Loaded || !record.definition.flags.skip_initial_scan,
        ),
        Some(old) if old.definition.fields.len() == record.definition.fields.len() => {
            return (Arc::clone(&old.build), false);
        }
        Some(old) if old.is_rebuilding() => (BuildReason::Loaded, true),
        // Restart an unfinished scan, because the old scan would write documents that lack the new fields.
        Some(old) => (
            BuildReason::Created,
            record.scanned_fields > old.scanned_fields || !old.build.is_complete(),
        ),
    };
    let stripes = if scans { engine.keyspace.stripe_count() } else { 0 };
    let build = IndexBuild::new(reason, stripes, partition_count(engine), has_graphs);
    (Arc::new(build), scans)
}
