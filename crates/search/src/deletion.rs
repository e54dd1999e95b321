//! Deletes the keys of a dropped index, in steps that each lock one stripe briefly. The deletions are logged as DEL.
//!
//! Must not know: the catalog, commands.

use std::fmt::Debug;
use std::sync::Arc;

use holdfast_engine::cold::command::read_keys;
use holdfast_engine::execute;
use holdfast_engine::execute::Removable;
use holdfast_engine::worker::Worker;
use holdfast_search_index::SourceDocument;
use holdfast_storage::cold::ColdError;
use holdfast_storage::encoding::entry::Entry;
use holdfast_storage::keyspace::Locked;

use crate::jobs::{JobProgress, SearchJob};
use crate::keeper::CatalogKeeper;
use crate::live::{BEFORE_ANY_EXPIRY_MS, INDEXED_DB, LiveIndex, find_entry};
use crate::progress::StripeCursor;
use crate::reader::has_indexed_type;

/// Maximum number of keys that one step deletes.
const KEYS_PER_STEP: usize = 64;

/// The reason why some keys of a dropped index were not deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeletionInterrupted {
    /// The server became a read-only replica.
    #[error(
        "READONLY The index was dropped, but this server became a replica before it had deleted all keys"
    )]
    ReadOnly,
    /// The database was flushed, swapped or reloaded, so its current keys no longer belong to the index.
    #[error("ERR The index was dropped, but the database was replaced before all keys were deleted")]
    DataReplaced,
    /// A value cannot be read from disk, so it is unknown whether the index covers its key. The other keys are deleted.
    #[error("{0}. The index was dropped, but such keys were not deleted")]
    Unreadable(ColdError),
    /// A transaction over nodes holds some keys, and the caller cannot wait. The other keys are deleted.
    #[error("ERR The index was dropped, but keys that another transaction is using were not deleted")]
    Held,
}

/// The progress of deleting the keys of one index.
#[derive(Debug)]
pub(crate) struct KeyDeletion {
    index: Arc<LiveIndex>,
    /// True if the index was fully built when the deletion began.
    is_complete: bool,
    cursor: StripeCursor,
    /// The error of the last key that was kept because its value could not be read.
    read_error: Option<ColdError>,
}

/// A background job that runs a [`KeyDeletion`].
pub(crate) struct DeletionJob<F> {
    pub deletion: KeyDeletion,
    pub keeper: Arc<CatalogKeeper>,
    /// Receives the result. `None` once it has been called.
    pub report: Option<F>,
}

impl KeyDeletion {
    pub(crate) fn new(index: Arc<LiveIndex>, stripes: usize) -> Self {
        Self {
            is_complete: index.build.is_complete(),
            index,
            cursor: StripeCursor::new(0, 1, stripes),
            read_error: None,
        }
    }

    /// Deletes all keys at once. The caller holds all stripes.
    pub(crate) fn run_locked(
        mut self,
        locked: &mut Locked<'_>,
        w: &mut Worker,
    ) -> Result<(), DeletionInterrupted> {
        let mut skips_held = false;
        while self.cursor.stripe.is_some() {
            let keys = self.next_keys(locked);
            let keys = self.keep_indexed(keys, w);
            let removable: Vec<_> = keys
                .iter()
                .filter_map(|key| Removable::check(&w.engine, locked, key))
                .collect();
            skips_held |= removable.len() < keys.len();
            self.delete(&removable, locked, w);
            self.cursor.advance();
        }
        if skips_held {
            return Err(DeletionInterrupted::Held);
        }
        self.result()
    }

    fn result(&self) -> Result<(), DeletionInterrupted> {
        self.read_error
            .map(DeletionInterrupted::Unreadable)
            .map_or(Ok(()), Err)
    }

    /// Returns the next batch of keys that match the index's prefixes. The caller must have locked the cursor's stripe.
    fn next_keys(&mut self, locked: &Locked<'_>) -> Vec<Box<[u8]>> {
        if let Some(stripe) = self.cursor.stripe {
            let table = &locked.stripe_ref(stripe).dbs[INDEXED_DB as usize].table;
            self.cursor.refill(table, |key| self.index.has_prefix_of(key));
        }
        self.cursor
            .keys
            .split_off(self.cursor.keys.len().saturating_sub(KEYS_PER_STEP))
    }

    /// Filters out the keys that were never indexed, for example because of SKIPINITIALSCAN or an indexing failure. If
    /// the index was not fully built, returns all `keys`, and [`Self::delete`] checks their values instead.
    fn keep_indexed(&self, mut keys: Vec<Box<[u8]>>, w: &Worker) -> Vec<Box<[u8]>> {
        if self.is_complete {
            keys.retain(|key| {
                self.index.contents.deferred.contains(key)
                    || self
                        .index
                        .documents()
                        .contains(key, w.engine.keyspace.hash(key).slot)
            });
        }
        keys
    }

    /// Deletes the keys that the index still covers. A client may have replaced a key since the index was dropped.
    fn delete(&mut self, keys: &[Removable<'_>], locked: &mut Locked<'_>, w: &mut Worker) {
        let keyspace = locked.keyspace();
        let fits =
            |document: &SourceDocument<'_>| self.is_complete || self.index.documents().accepts(document);
        let is_covered = |key: &Removable<'_>| {
            let key = key.name();
            let entry = find_entry(locked, key, keyspace.hash(key)).filter(|_| !keyspace.hidden.has(key));
            let check = |entry: &Entry| self.index.with_document(entry, BEFORE_ANY_EXPIRY_MS, fits);
            let entry = entry.filter(|entry| has_indexed_type(&self.index.definition, entry));
            let checked = entry.map_or(Ok(None), |entry| entry.with_loaded(check));
            self.read_error = checked.err().or(self.read_error);
            checked == Ok(Some(true))
        };
        let keys: Vec<_> = keys.iter().copied().filter(is_covered).collect();
        if !keys.is_empty() {
            execute::delete_keys(w, INDEXED_DB, &keys, locked);
        }
    }

    fn step(&mut self, w: &mut Worker, keeper: &CatalogKeeper) -> Result<JobProgress, DeletionInterrupted> {
        let (engine, Some(stripe)) = (w.engine_handle(), self.cursor.stripe) else {
            return Ok(JobProgress::Done);
        };
        let keys = self.next_keys(&engine.keyspace.lock_for_step(stripe));
        // Filter without holding the stripe's lock, because the index lookup may have to wait for a running query.
        let keys = self.keep_indexed(keys, w);
        let _values = read_keys(&engine, INDEXED_DB, keys.iter().map(|key| &**key));
        let mut locked = engine.keyspace.lock_for_step(stripe);
        if engine.is_read_only() {
            return Err(DeletionInterrupted::ReadOnly);
        }
        if keeper.has_other_data_than(&self.index) {
            return Err(DeletionInterrupted::DataReplaced);
        }
        // Wait while slots or the primary role are being handed over, because the new owner would miss the deletions.
        let hands_over = engine.write_stops.may_lose_writes();
        let must_wait = hands_over || engine.is_frozen_at(w.steady_ms) || engine.is_paused_or_throttled();
        let removable: Option<Vec<_>> = keys
            .iter()
            .map(|key| Removable::check(&engine, &locked, key))
            .collect();
        let Some(removable) = removable.filter(|_| !must_wait) else {
            self.cursor.keys.extend(keys);
            return Ok(JobProgress::Waiting);
        };
        self.delete(&removable, &mut locked, w);
        drop(locked);
        execute::react(w);
        self.cursor.advance();
        Ok(JobProgress::Running)
    }
}

impl<F: FnOnce(Result<(), DeletionInterrupted>) + Send> SearchJob for DeletionJob<F> {
    fn step(&mut self, w: &mut Worker) -> JobProgress {
        let result = match self.deletion.step(w, &self.keeper) {
            Ok(progress @ (JobProgress::Running | JobProgress::Waiting)) => return progress,
            Ok(JobProgress::Done) => self.deletion.result(),
            Err(error) => Err(error),
        };
        if let Some(report) = self.report.take() {
            report(result);
        }
        JobProgress::Done
    }
}

impl<F> Debug for DeletionJob<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.deletion.fmt(f)
    }
}
