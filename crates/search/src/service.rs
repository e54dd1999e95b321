//! The context of the FT commands.
//!
//! Must not know: any single command.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use holdfast_commands::args::Args;
use holdfast_commands::spec::KeyFlags;
use holdfast_engine::execute::{self, Change, ChangeKind};
use holdfast_engine::memory::MemoryPool;
use holdfast_engine::registry::ServiceCommand;
use holdfast_engine::session::{ServerError, ServerRequest, ServerResult};
use holdfast_engine::worker::{Source, Worker};
use holdfast_engine::{Engine, acl};
use holdfast_resp::{ModuleStyle, OwnedFrame};
use holdfast_search_query::schema::IndexDefinition;

use crate::backfill;
use crate::catalog::SearchCatalog;
use crate::change::CatalogChange;
use crate::deletion::{DeletionInterrupted, DeletionJob, KeyDeletion};
use crate::distributed::KeyScanner;
use crate::distributed::changes;
use crate::entries::{CatalogEntries, CatalogError};
use crate::keeper::CatalogKeeper;
use crate::live::{INDEXED_DB, LiveIndex};
use crate::progress::BuildReason;
use crate::run::{CursorTable, meter};
use crate::style::catalog_error;

/// The stripe that is locked while a catalog change is made and logged, to exclude snapshots, flushes and role changes.
/// Any stripe would do, because those operations lock all stripes.
pub(crate) const CATALOG_STRIPE: u16 = 0;

/// The changes that are queued behind one query may take `reserve-shares queries` divided by this number.
const QUEUE_LIMIT_DIVISOR: u64 = 8;

/// The declaration of an FT command or subcommand.
pub(crate) type SearchCommand = ServiceCommand<SearchHandler>;

/// The handler of an FT command. [`SearchService::run`] calls it.
pub(crate) type SearchHandler = fn(&Arc<SearchService>, &mut ServerRequest<'_, '_>, Args<'_>) -> ServerResult;

/// The search indexes of one server.
pub struct SearchService {
    /// The data, the clients and the configuration.
    pub engine: Arc<Engine>,
    pub(crate) keeper: Arc<CatalogKeeper>,
    pub(crate) cursors: CursorTable,
    /// The memory of all running queries and open cursors.
    pub(crate) query_memory: MemoryPool,
    /// The number of queries whose reply had a warning.
    pub(crate) partial_replies: AtomicU64,
    /// See [`Self::answer_scans_with`].
    pub(crate) scanner: OnceLock<KeyScanner>,
}

impl std::fmt::Debug for SearchService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SearchService").finish_non_exhaustive()
    }
}

impl SearchService {
    /// Creates an empty catalog and connects it to the engine.
    pub fn new(engine: &Arc<Engine>) -> Arc<Self> {
        Arc::new(Self {
            engine: Arc::clone(engine),
            keeper: CatalogKeeper::new(engine),
            cursors: CursorTable::default(),
            query_memory: MemoryPool::default(),
            partial_replies: AtomicU64::new(0),
            scanner: OnceLock::new(),
        })
    }

    /// Returns the current catalog.
    pub fn catalog(&self) -> Arc<SearchCatalog> {
        self.keeper.catalog()
    }

    /// Makes the catalog match `entries`, and builds new indexes in the background. Does not append to the command log
    /// or lock any stripe.
    pub fn install(&self, entries: CatalogEntries, reason: BuildReason) {
        self.keeper.lock().install(entries, reason);
    }

    /// Returns the catalog that a command must see. Inside a transaction or script, first applies its earlier writes to
    /// the catalog and its indexes. Outside, waits for a transaction that has changed the catalog.
    pub(crate) fn catalog_for(
        &self,
        request: &mut ServerRequest<'_, '_>,
    ) -> Result<Arc<SearchCatalog>, ServerError> {
        if let Some(locked) = &request.locked {
            self.keeper
                .apply_writes_now(request.w, locked, request.session.is_standalone);
        } else if request.w.source == Source::Clients {
            // A replayed command must not fail with BUSY, and no other transaction changes the catalog beside it.
            return Ok(self.keeper.settled_catalog(&self.engine)?);
        }
        Ok(self.catalog())
    }

    /// Finds the index named by argument `name_at`, and checks that the user may read its keys. Resets the idle timer of
    /// a TEMPORARY index. Also returns the catalog that has the index.
    ///
    /// # Errors
    /// Returns the error reply for an unknown index or a missing permission.
    pub fn open_index(
        &self,
        request: &mut ServerRequest<'_, '_>,
        args: Args<'_>,
        name_at: usize,
    ) -> Result<(Arc<LiveIndex>, Arc<SearchCatalog>), ServerError> {
        let (catalog, name) = (self.catalog_for(request)?, args.get(name_at));
        let index = catalog.index(name).cloned();
        let index = index.ok_or_else(|| match request.w.reply.library_style {
            ModuleStyle::Redis => ServerError(format!("{}: no such index", String::from_utf8_lossy(name))),
            ModuleStyle::Valkey => catalog_error(&CatalogError::UnknownIndex, ModuleStyle::Valkey, name),
        })?;
        permit(request, (args, name_at), &index.definition, KeyFlags::ACCESS)?;
        index.contents.uses.fetch_add(1, Relaxed);
        index.reset_idle_time();
        Ok((index, catalog))
    }

    /// Deletes the keys of a dropped index in the background, and then calls `report`.
    pub fn delete_keys(
        &self,
        index: Arc<LiveIndex>,
        report: impl FnOnce(Result<(), DeletionInterrupted>) + Send + 'static,
    ) {
        let job = DeletionJob {
            deletion: KeyDeletion::new(index, self.engine.keyspace.stripe_count()),
            keeper: Arc::clone(&self.keeper),
            report: Some(report),
        };
        self.keeper.jobs.add(&self.engine, job);
    }

    /// Returns the reason why the server is not ready for queries, if any. The text names no index, because the
    /// readiness probe is unauthenticated. A paused rebuild is ignored, because it may never finish.
    pub fn unready_reason(&self) -> Option<String> {
        let is_awaited =
            |index: &Arc<LiveIndex>| index.is_rebuilding() && !index.build.is_paused.load(Relaxed);
        let is_rebuilding = self.catalog().indexes().any(is_awaited);
        is_rebuilding.then(|| "The search indexes are being rebuilt.".to_owned())
    }

    /// Resets the counters of INFO.
    pub fn reset_stats(&self) {
        self.partial_replies.store(0, Relaxed);
    }

    /// Runs the periodic work. Called once per cron tick.
    pub fn cron(self: &Arc<Self>, w: &mut Worker) {
        self.cursors.remove_expired();
        self.keeper.observer.stop_if_idle(&self.catalog(), w.steady_ms);
        self.keeper.jobs.start_thread(&self.engine);
        let max_queued_bytes = meter::total_limit(&self.engine) / QUEUE_LIMIT_DIVISOR;
        for index in self.catalog().indexes() {
            index.documents().limit_queues(max_queued_bytes as usize);
            index.documents().apply_queued_changes();
            backfill::log_progress(index);
            if self.engine.role.is_replica() || self.engine.is_loading() {
                // Only a primary expires indexes. Keep resetting the timer, so that it starts from zero after a
                // failover or load.
                index.reset_idle_time();
            } else if index.has_expired(w.steady_ms) {
                match self.keeper.cluster() {
                    // The index is from this node's files, and loses its limit when the cluster adopts it.
                    Some(cluster) if !cluster.has_definitions() => {}
                    Some(cluster) => changes::expire(self, &cluster, index),
                    None => self.drop_expired(w, index),
                }
            }
        }
    }

    /// Drops a TEMPORARY index and deletes its keys, unless writes are not possible now.
    fn drop_expired(&self, w: &mut Worker, index: &Arc<LiveIndex>) {
        let Some(mut catalog_stripe) = self.engine.keyspace.try_lock_one(CATALOG_STRIPE) else {
            return;
        };
        let (update, name) = (self.keeper.lock(), index.definition.name.as_bytes());
        // FT.ALTER may have replaced `index` with a version that scans existing keys.
        let is_current = update
            .current
            .index_named(name)
            .is_some_and(|current| Arc::ptr_eq(current, index));
        if !is_current || !execute::may_expire(w) {
            return;
        }
        let outcome = CatalogChange::parse("ft.dropindex", &[name])
            .and_then(|drop| drop.apply(update.current.entries()));
        let Ok(outcome) = outcome else { return };
        let change = Change::begin(w, ChangeKind::Write);
        log_drop(w, index);
        change.commit(w, &mut catalog_stripe);
        update.install(outcome.entries, BuildReason::Created);
        w.notify_log();
        tracing::info!("Temporary search index {} has expired", index.definition.name);
        if index.may_expire_keys(false) {
            self.delete_keys(Arc::clone(index), |_| {});
        }
    }
}

/// Checks that the user may access all keys that an index can cover. The ACL log records a denial with argument
/// `name_at` as its object.
pub(crate) fn permit(
    request: &mut ServerRequest<'_, '_>,
    (args, name_at): (Args<'_>, usize),
    definition: &IndexDefinition,
    access: KeyFlags,
) -> Result<(), ServerError> {
    let prefixes: Vec<&[u8]> = match &definition.prefixes[..] {
        [] => vec![b""],
        prefixes => prefixes.iter().map(|prefix| &**prefix).collect(),
    };
    acl::permit_prefixes(request, (&args.frame(), name_at), INDEXED_DB, &prefixes, access)
        .map_err(ServerError)
}

/// Checks that the user may access a dictionary, which needs the same permissions as the keys that start with its name.
/// `name` must be one of `args`.
pub(crate) fn permit_dictionary(
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
    name: &[u8],
    access: KeyFlags,
) -> Result<(), ServerError> {
    let name_at = args.from(0).position(|arg| arg == name).unwrap_or(0);
    acl::permit_prefixes(request, (&args.frame(), name_at), INDEXED_DB, &[name], access).map_err(ServerError)
}

/// Appends FT.DROPINDEX to the command log. DD is omitted, because the key deletions are logged separately.
pub(crate) fn log_drop(w: &mut Worker, index: &LiveIndex) {
    let command = OwnedFrame::from_args([b"FT.DROPINDEX", index.definition.name.as_bytes()]);
    if let Some(frame) = command.frame() {
        execute::log_call(w, INDEXED_DB, Args::new(&frame));
    }
}
