//! Indexes, in the background, the keys of a request whose indexing has used up the reserve. The write has happened, so it
//! cannot be refused. Between two keys, eviction can make room.
//!
//! Must not know: commands.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::task::Poll;

use holdfast_base_memory::reserve::{self, Share};
use holdfast_engine::Engine;
use holdfast_engine::cold::command::read_keys;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_storage::cold::{ColdError, ColdRef};
use parking_lot::Mutex;

use crate::backfill::is_memory_full;
use crate::contents::IndexContents;
use crate::jobs::{JobProgress, SearchJob};
use crate::keeper::CatalogKeeper;
use crate::live::{INDEXED_DB, LiveIndex, find_entry, key_budget};

/// The keys that one index has yet to add. A [`DeferredIndexing`] exists while there are any.
#[derive(Debug, Default)]
pub(crate) struct DeferredKeys {
    keys: Mutex<BTreeSet<Box<[u8]>>>,
    is_awaited: AtomicBool,
}

impl DeferredKeys {
    /// Returns `true` if queries should wait for the keys. They do not while the job is stuck, which may last forever.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(SeqCst)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.keys.lock().contains(key)
    }

    fn release_queries(&self, engine: &Engine) {
        if self.is_awaited.swap(false, SeqCst) {
            engine.waits.wake(WaitReason::Index);
        }
    }
}

/// Lets a job add `key` to `index`. The key's stripe must be locked.
#[cold]
pub(crate) fn add(keeper: &CatalogKeeper, index: &LiveIndex, key: &[u8]) {
    let deferred = &index.contents.deferred;
    let mut keys = deferred.keys.lock();
    if keys.is_empty()
        && let Some(engine) = keeper.engine.upgrade()
    {
        deferred.is_awaited.store(true, SeqCst);
        let job = DeferredIndexing {
            keeper: Weak::clone(&keeper.this),
            name: index.definition.name.to_string(),
            contents: Arc::clone(&index.contents),
            last_tried: Box::default(),
            has_warned: false,
        };
        keeper.jobs.add(&engine, job);
    }
    keys.insert(key.into());
}

/// The job that adds the deferred keys of one index.
#[derive(Debug)]
struct DeferredIndexing {
    keeper: Weak<CatalogKeeper>,
    name: String,
    contents: Arc<IndexContents>,
    /// The keys take turns, so that an unreadable one does not hold up the others.
    last_tried: Box<[u8]>,
    has_warned: bool,
}

impl DeferredIndexing {
    fn next_key(&mut self) -> Option<Box<[u8]>> {
        let keys = self.contents.deferred.keys.lock();
        let mut later = keys.range::<[u8], _>((Bound::Excluded(&*self.last_tried), Bound::Unbounded));
        self.last_tried = later.next().or(keys.first())?.clone();
        Some(self.last_tried.clone())
    }

    fn pause(&mut self, engine: &Engine, reason: &str) -> JobProgress {
        if !std::mem::replace(&mut self.has_warned, true) {
            self.contents.note_failure(
                &self.last_tried,
                &format!("indexing is delayed, because {reason}"),
            );
            tracing::warn!(
                "Search index {} lacks some keys for now, because {reason}",
                self.name
            );
        }
        self.contents.deferred.release_queries(engine);
        JobProgress::Waiting
    }
}

impl SearchJob for DeferredIndexing {
    fn step(&mut self, w: &mut Worker) -> JobProgress {
        let (engine, next) = (w.engine_handle(), self.next_key());
        let (Some(keeper), Some(key), false) =
            (self.keeper.upgrade(), next, self.contents.is_dropped.load(SeqCst))
        else {
            return JobProgress::Done;
        };
        let is_full = is_memory_full(&engine, w.settings.maxmemory) && !engine.make_room(w);
        if is_full || reserve::room() < engine.share(Share::Commands) {
            return self.pause(&engine, "memory is full");
        }
        let _loaded = read_keys(&engine, INDEXED_DB, std::iter::once(&*key));
        let hash = engine.keyspace.hash(&key);
        let locked = engine
            .keyspace
            .lock_for_step(engine.keyspace.stripe_of(hash.slot));
        let read = locked
            .value_on_disk(INDEXED_DB, &key)
            .and_then(ColdRef::start_read);
        if !matches!(
            read.as_ref().map(|read| read.status()),
            None | Some(Poll::Ready(Ok(()) | Err(ColdError::Damaged)))
        ) {
            return self.pause(&engine, "a value cannot be read from disk");
        }
        let deferred = &self.contents.deferred;
        deferred.is_awaited.store(true, SeqCst);
        // FT.ALTER may have added fields.
        let catalog = keeper.catalog();
        if let Some(index) = catalog.index_named(self.name.as_bytes())
            && Arc::ptr_eq(&index.contents, &self.contents)
        {
            let max_bytes = key_budget(engine.command_memory_limit(), catalog.indexes_for(&key).count());
            let commit = index.documents().begin_commit(hash.slot);
            index.update(
                &commit,
                &key,
                hash.slot,
                find_entry(&locked, &key, hash),
                max_bytes,
            );
        }
        let mut keys = deferred.keys.lock();
        keys.remove(&key);
        if !keys.is_empty() {
            return JobProgress::Running;
        }
        deferred.release_queries(&engine);
        JobProgress::Done
    }
}
