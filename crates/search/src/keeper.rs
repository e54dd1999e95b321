//! Publishes the current catalog, and keeps its indexes in sync with the keyspace.
//!
//! The lock order is: stripes, then [`CatalogKeeper::lock`], then the references to the catalog.
//!
//! Must not know: commands, files.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};

use holdfast_base_memory::budget::MIN_SHARE_BYTES;
use holdfast_base_memory::{allocated, reserve};
use holdfast_engine::Engine;
use holdfast_engine::changes::{ChangeContext, ChangeListener};
use holdfast_engine::client::flag;
use holdfast_engine::definitions::{DefinitionKeeper, DefinitionLoad, GraphChunks};
use holdfast_engine::execute::{self, undo};
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_search_index::SavedGraphs;
use holdfast_storage::effects::DatabaseChange;
use holdfast_storage::keyspace::Locked;
use parking_lot::{Mutex, MutexGuard, RwLock};
use smallvec::SmallVec;

use crate::catalog::SearchCatalog;
use crate::distributed::SearchCluster;
use crate::distributed::changes;
use crate::entries::{CatalogEntries, CatalogEntryKind};
use crate::history::{self, OldValueObserver};
use crate::jobs::SearchJobs;
use crate::live::{INDEXED_DB, LiveIndex, find_entry, key_budget};
use crate::progress::BuildReason;
use crate::run::{QueryError, lock_stripe};
use crate::service::CATALOG_STRIPE;
use crate::{backfill, deferred, saved};

/// Owns the current catalog. It is registered with the engine as a change listener, and the engine keeps it alive.
#[derive(Debug)]
pub(crate) struct CatalogKeeper {
    pub engine: Weak<Engine>,
    pub this: Weak<Self>,
    pub jobs: Arc<SearchJobs>,
    pub observer: Arc<OldValueObserver>,
    /// Set on a cluster node, where definitions are added and removed only through the cluster.
    pub cluster: OnceLock<Weak<dyn SearchCluster>>,
    /// The number of flushes whose definitions the cluster has yet to drop.
    pub pending_drops: AtomicU64,
    /// The number of times that the indexed database has been flushed or replaced.
    data_version: AtomicU64,
    /// The number of times that the catalog has been replaced.
    version: AtomicU64,
    /// The lock for replacing the catalog. It holds the graphs of the last load, because a full sync creates the
    /// indexes twice: when it loads the definitions, and when it replaces the keys.
    changing: Mutex<SavedGraphs>,
    current: RwLock<Arc<SearchCatalog>>,
    /// One reference to the current catalog per thread, so that writes do not contend for a lock.
    per_thread: Box<[ThreadCatalog]>,
}

#[repr(align(128))]
#[derive(Debug, Default)]
struct ThreadCatalog(RwLock<Arc<SearchCatalog>>);

/// A lock guard that allows its holder to replace the catalog.
#[derive(Debug)]
pub(crate) struct CatalogUpdate<'k> {
    keeper: &'k CatalogKeeper,
    pub current: Arc<SearchCatalog>,
    /// Set this if the caller holds all stripes, and may make more changes before it unlocks them.
    pub is_provisional: bool,
    graphs: MutexGuard<'k, SavedGraphs>,
}

impl CatalogKeeper {
    pub(crate) fn new(engine: &Arc<Engine>) -> Arc<Self> {
        let keeper = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            engine: Arc::downgrade(engine),
            jobs: Arc::default(),
            observer: OldValueObserver::new(Weak::clone(this)),
            cluster: OnceLock::new(),
            pending_drops: AtomicU64::new(0),
            version: AtomicU64::new(0),
            data_version: AtomicU64::new(0),
            changing: Mutex::default(),
            current: RwLock::default(),
            per_thread: (0..engine.rows.count())
                .map(|_| ThreadCatalog::default())
                .collect(),
        });
        engine.listeners.add_for_keys(&keeper);
        engine.definitions.set_keeper(Arc::<Self>::clone(&keeper));
        keeper
    }

    pub(crate) fn catalog(&self) -> Arc<SearchCatalog> {
        Arc::clone(&self.current.read())
    }

    /// Returns a catalog that shows no part of a running transaction. May wait for that transaction, so the caller must
    /// hold no stripe lock.
    pub(crate) fn settled_catalog(&self, engine: &Engine) -> Result<Arc<SearchCatalog>, QueryError> {
        let catalog = self.catalog();
        if !catalog.is_provisional.load(SeqCst) {
            return Ok(catalog);
        }
        let _transaction_has_ended = lock_stripe(engine, CATALOG_STRIPE)?;
        let catalog = self.catalog();
        catalog.is_provisional.store(false, SeqCst);
        Ok(catalog)
    }

    /// Takes the lock for replacing the catalog. Blocks while another thread holds it.
    pub(crate) fn lock(&self) -> CatalogUpdate<'_> {
        let graphs = self.changing.lock();
        CatalogUpdate {
            keeper: self,
            current: self.catalog(),
            is_provisional: false,
            graphs,
        }
    }

    /// Applies the running transaction's writes to the catalog and its indexes, in a way that can be undone.
    pub(crate) fn apply_writes_now(
        self: &Arc<Self>,
        w: &mut Worker,
        locked: &Locked<'_>,
        is_standalone: bool,
    ) {
        let pending = &w.command.effects.database_changes;
        let has_flushed = pending.iter().any(empties);
        if w.command.effects.journal.is_on() && (has_flushed || pending.iter().any(replaces)) {
            let (keeper, entries) = (Arc::clone(self), self.catalog().entries().clone());
            if has_flushed && is_standalone {
                let (keeper, entries) = (Weak::clone(&self.this), entries.clone());
                execute::after_logging(w, move |_| changes::drop_after_flush(&keeper, &entries));
            }
            undo::on_undo(w, move |_| {
                let update = keeper.lock();
                update.rebuild(match keeper.cluster.get() {
                    Some(_) => update.current.entries().clone(),
                    None => entries,
                });
            });
        }
        execute::report_changes_now(w, locked);
    }

    /// Returns `true` if the indexed database was emptied or replaced after `index` was created.
    pub(crate) fn has_other_data_than(&self, index: &LiveIndex) -> bool {
        self.data_version.load(Relaxed) != index.data_version
    }

    pub(crate) fn cluster(&self) -> Option<Arc<dyn SearchCluster>> {
        self.cluster.get()?.upgrade()
    }
}

impl CatalogUpdate<'_> {
    /// Makes the catalog match `entries`. An index that exists already keeps its documents.
    pub(crate) fn install(self, entries: CatalogEntries, reason: BuildReason) {
        self.replace(entries, &self.current, reason);
    }

    /// Makes the catalog match `entries`, and builds all indexes again.
    fn rebuild(&self, entries: CatalogEntries) {
        self.keeper.data_version.fetch_add(1, Relaxed);
        self.replace(entries, &SearchCatalog::default(), BuildReason::Loaded);
    }

    fn replace(&self, entries: CatalogEntries, reusable: &SearchCatalog, reason: BuildReason) {
        let Some(engine) = self.keeper.engine.upgrade() else {
            return;
        };
        let reason = if engine.is_loading() {
            BuildReason::Loaded
        } else {
            reason
        };
        let data_version = self.keeper.data_version.load(Relaxed);
        let indexes = live_indexes(&engine, &entries, reusable, reason, data_version, &self.graphs);
        let old = &self.current;
        let new = Arc::new(old.successor(entries, indexes, self.is_provisional));
        for index in old.indexes() {
            retire(index, new.index_named(index.definition.name.as_bytes()));
        }
        match (old.indexes().len(), new.indexes().len()) {
            (0, 1..) => engine.listeners.key_interest().register(),
            (1.., 0) => engine.listeners.key_interest().unregister(),
            _ => {}
        }
        for reference in &self.keeper.per_thread {
            *reference.0.write() = Arc::clone(&new);
        }
        *self.keeper.current.write() = Arc::clone(&new);
        self.keeper.version.fetch_add(1, SeqCst);
        engine.waits.wake(WaitReason::Index);
        for index in new.indexes() {
            let previous = old.index_named(index.definition.name.as_bytes());
            if previous.is_none_or(|previous| !Arc::ptr_eq(&previous.build, &index.build)) {
                backfill::start(&engine, &self.keeper.this, &self.keeper.jobs, index);
            }
        }
    }
}

impl ChangeListener for CatalogKeeper {
    fn changed(&self, context: &ChangeContext<'_, '_>, keys: &[(u32, Box<[u8]>)]) {
        let catalog = self.per_thread[context.row].0.read();
        let in_indexed_db = keys.iter().filter(|(db, _)| *db == INDEXED_DB);
        let mut keys: SmallVec<&[u8], 8> = in_indexed_db.map(|(_, key)| &**key).collect();
        // A transaction or script may have written a key many times.
        keys.sort_unstable();
        keys.dedup();
        // One commit per index, so that a query sees all of these keys or none.
        let mut commits = BTreeMap::new();
        let start_bytes = allocated::by_thread();
        for key in keys {
            let indexes: SmallVec<_, 4> = catalog.indexes_for(key).collect();
            if !indexes.is_empty() {
                let hash = context.locked.keyspace().hash(key);
                let entry = find_entry(context.locked, key, hash);
                let taken_bytes = (allocated::by_thread() - start_bytes).max(0) as u64;
                let must_defer =
                    entry.is_some() && taken_bytes > MIN_SHARE_BYTES && taken_bytes > reserve::room();
                let max_bytes = key_budget(context.memory_limit_bytes, indexes.len());
                for index in indexes {
                    let commit = commits.entry(Arc::as_ptr(index)).or_insert_with(|| {
                        if context.is_partial {
                            index.contents.partial_commits.fetch_or(1, SeqCst);
                        }
                        index.documents().begin_commit(hash.slot)
                    });
                    index.contents.histories.commit(key, commit.version());
                    if must_defer {
                        commit.remove(key, hash.slot);
                        deferred::add(self, index, key);
                    } else {
                        index.update(commit, key, hash.slot, entry, max_bytes);
                    }
                }
            }
        }
        if !commits.is_empty() {
            history::end_change();
        }
    }

    fn flushed(&self, context: &ChangeContext<'_, '_>, changes: &[DatabaseChange]) {
        let mut update = self.lock();
        update.is_provisional = context.is_partial;
        if changes.iter().any(empties) && self.cluster.get().is_none() {
            update.rebuild(CatalogEntries::new());
        } else if changes.iter().any(|change| empties(change) || replaces(change)) {
            update.rebuild(update.current.entries().clone());
        }
        let client = context.clients.get(context.client_id);
        let is_standalone = client.is_some_and(|client| client.has_flag(flag::STANDALONE));
        if changes.iter().any(empties) && is_standalone && !context.may_be_undone {
            changes::drop_after_flush(&self.this, update.current.entries());
        }
    }
}

impl DefinitionKeeper for CatalogKeeper {
    fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    fn save(&self) -> Vec<u8> {
        saved::to_commands(&self.catalog(), self.cluster.get().is_some())
    }

    fn covers(&self, db: u32, key: &[u8]) -> bool {
        db == INDEXED_DB && self.catalog().indexes_for(key).next().is_some()
    }

    fn save_graphs(&self) -> GraphChunks {
        saved::graph_chunks(&self.catalog())
    }

    fn load(&self, commands: &[u8], graphs: Vec<Vec<u8>>, mode: DefinitionLoad) -> Result<(), String> {
        let mut update = self.lock();
        let mut entries = update.current.entries().clone();
        if !self.cluster().is_some_and(|cluster| cluster.has_definitions()) {
            if mode == DefinitionLoad::Replace {
                entries.clear();
            }
            entries.extend(saved::to_entries(commands).map_err(|error| error.to_string())?);
        }
        *update.graphs = SavedGraphs::new(graphs);
        update.rebuild(entries);
        if let unused @ 1.. = update.graphs.drop_unused() {
            tracing::warn!(
                "Ignoring {unused} saved graphs of search indexes, because they are damaged or were saved with another \
                 definition or number of threads. Their vectors are inserted again"
            );
        }
        Ok(())
    }
}

/// Returns `true` if `change` empties the indexed database.
fn empties(change: &DatabaseChange) -> bool {
    matches!(
        change,
        DatabaseChange::AllEmptied | DatabaseChange::Emptied(INDEXED_DB)
    )
}

/// Returns `true` if `change` gives the indexed database other keys.
fn replaces(change: &DatabaseChange) -> bool {
    use DatabaseChange::{AllReplaced, Swapped};
    matches!(
        change,
        AllReplaced | Swapped(INDEXED_DB, _) | Swapped(_, INDEXED_DB)
    )
}

/// Returns the indexes that `entries` describe. Takes unchanged indexes and existing documents from `reusable`.
fn live_indexes(
    engine: &Arc<Engine>,
    entries: &CatalogEntries,
    reusable: &SearchCatalog,
    reason: BuildReason,
    data_version: u64,
    graphs: &SavedGraphs,
) -> BTreeMap<Vec<u8>, Arc<LiveIndex>> {
    let live = |name: &[u8], entry: &Arc<[u8]>| match reusable.index_named(name) {
        Some(index) if index.entry == *entry => Some(Arc::clone(index)),
        previous => LiveIndex::new(
            engine,
            entry,
            previous.map(|index| &**index),
            reason,
            data_version,
            graphs,
        )
        .inspect_err(|error| tracing::error!("Cannot load search index {}: {error}", name.escape_ascii()))
        .ok()
        .map(Arc::new),
    };
    CatalogEntryKind::Index
        .entries(entries)
        .filter_map(|(name, entry)| Some((name.to_vec(), live(name, entry)?)))
        .collect()
}

/// Cancels the scan of `index` and marks its documents as dropped, except for whichever of these `successor` reuses.
fn retire(index: &LiveIndex, successor: Option<&Arc<LiveIndex>>) {
    if successor.is_none_or(|next| !Arc::ptr_eq(&next.build, &index.build)) {
        index.build.is_cancelled.store(true, Relaxed);
    }
    if successor.is_none_or(|next| !Arc::ptr_eq(&next.contents, &index.contents)) {
        index.contents.is_dropped.store(true, Relaxed);
    }
}
