//! Runs the steps of a query that need this node's data: searching the index, and loading the hits from the keyspace.
//!
//! A query closes its view of the index before it locks a stripe (ADR 0067). Loading neither updates access
//! times nor counts keyspace hits, and it deletes no expired keys.
//!
//! Must not know: sessions, replies, any single command.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use holdfast_engine::Engine;
use holdfast_engine::cold::command::read_keys;
use holdfast_search_index::{
    IndexView, QueryDeadline, ScoreExplanation, SearchHit, SearchHits, SearchPlan, SearchStatistics,
    StoredValue,
};
use holdfast_storage::encoding::entry::Entry;
use holdfast_storage::keyspace::{KeyHash, Locked};
use roaring::RoaringBitmap;

use super::allowance::QueryAllowance;
use super::content::{LockedDocument, RowBuilder};
use super::error::QueryError;
use super::layout::LoadLayout;
use super::meter;
use super::profile::{NodeProfile, QueryStage};
use super::reply::QueryWarnings;
use super::rows::{DocumentRow, DocumentRows};
use super::settings::QuerySettings;
use super::tree::distance_names;
use crate::SearchService;
use crate::catalog::SearchCatalog;
use crate::history::KeyHistory;
use crate::live::{INDEXED_DB, LiveIndex, find_entry};
use crate::service::CATALOG_STRIPE;

/// Number of hits per batch, for queries that process rows in batches instead of keeping them all.
pub(super) const LOAD_BATCH: usize = 1024;
/// Maximum number of keys to read per acquisition of a stripe's lock.
const KEYS_PER_LOCK: usize = 8;

/// The explanation of each key's score.
type Explanations = BTreeMap<Vec<u8>, ScoreExplanation>;

/// The context in which one node runs a query.
#[derive(Debug)]
pub struct QueryScope<'a, 'k> {
    /// The server's data and indexes.
    pub service: &'a SearchService,
    /// The locks on all stripes, inside a transaction or a script. If `None`, the thread must hold no stripe lock.
    pub locked: Option<&'a Locked<'k>>,
    /// The Unix time in ms at which keys are tested for expiry.
    pub now_ms: i64,
    /// The time at which the query must stop.
    pub deadline: &'a QueryDeadline,
    /// The hash slots to leave out of this node's results.
    pub excluded_slots: Option<Arc<RoaringBitmap>>,
    /// The term statistics of the whole cluster, or `None` to score with this node's statistics.
    pub statistics: Option<&'a SearchStatistics>,
    /// True if no other node contributes results. This node can then skip loading the rows before the LIMIT offset.
    pub is_only_node: bool,
    /// How the command has found its index. `None` if another node has chosen the index.
    pub(crate) lookup: Option<IndexLookup<'a>>,
}

/// What a query has read from the catalog. It must still hold when the query opens its first view.
#[derive(Debug)]
pub(crate) struct IndexLookup<'a> {
    pub catalog: &'a SearchCatalog,
    /// The name or alias in the command.
    pub name: &'a [u8],
    pub reads_dictionaries: bool,
}

/// One query on one node.
#[derive(Debug)]
pub(super) struct LocalRun<'a, 'k> {
    pub scope: &'a QueryScope<'a, 'k>,
    pub live: &'a LiveIndex,
    pub settings: &'a QuerySettings,
    pub allowance: QueryAllowance<'a>,
    pub warnings: QueryWarnings,
    pub profile: NodeProfile,
    /// The number of hits that were left out, because their keys no longer match without their expired fields.
    pub stale_hits: u64,
    view: Option<IndexView<'a>>,
    /// True once the first view has been opened. Keys are loaded as they were in that view.
    has_had_view: bool,
    /// `None` if the query reads no keys, or holds all stripes.
    history: Option<&'a KeyHistory<'a>>,
}

impl<'a, 'k> LocalRun<'a, 'k> {
    /// Starts an attempt.
    pub fn new(
        scope: &'a QueryScope<'a, 'k>,
        live: &'a LiveIndex,
        settings: &'a QuerySettings,
        history: Option<&'a KeyHistory<'a>>,
    ) -> Self {
        Self {
            scope,
            live,
            settings,
            allowance: QueryAllowance {
                deadline: scope.deadline,
                bytes_left: Cell::new(settings.memory_bytes),
            },
            warnings: QueryWarnings::default(),
            profile: NodeProfile::default(),
            stale_hits: 0,
            view: None,
            has_had_view: false,
            history,
        }
    }

    /// Returns the view of the index, which stays the same until [`Self::load`] closes it.
    pub fn view(&mut self) -> Result<&IndexView<'a>, QueryError> {
        let view = match self.view.take() {
            Some(view) => view,
            None => self.open_view()?,
        };
        if !std::mem::replace(&mut self.has_had_view, true)
            && let Some(history) = self.history
        {
            history.set_view(view.version());
        }
        Ok(self.view.insert(view))
    }

    /// Opens a view. Waits for a transaction that has committed a part of its changes for a query of its own. Fails if the
    /// view is newer than the definition with which the query was parsed.
    fn open_view(&self) -> Result<IndexView<'a>, QueryError> {
        let (documents, partial_commits) = (self.live.documents(), &self.live.contents.partial_commits);
        if self.scope.locked.is_some() {
            return Ok(documents.view(self.scope.deadline)?);
        }
        loop {
            let mut before = partial_commits.load(SeqCst);
            if before % 2 == 1 {
                let _transaction_has_ended = lock_stripe(&self.scope.service.engine, CATALOG_STRIPE)?;
                before = partial_commits.load(SeqCst).next_multiple_of(2);
                partial_commits.store(before, SeqCst);
            }
            let view = documents.view(self.scope.deadline)?;
            if self.live.is_dropped() || (!self.has_had_view && self.is_lookup_outdated()) {
                return Err(QueryError::IndexReplaced);
            }
            if partial_commits.load(SeqCst) == before {
                return Ok(view);
            }
        }
    }

    fn is_lookup_outdated(&self) -> bool {
        let current = self.scope.service.catalog();
        (self.scope.lookup.as_ref()).is_some_and(|lookup| match lookup.reads_dictionaries {
            true => !std::ptr::eq(Arc::as_ptr(&current), lookup.catalog),
            false => !current.has_kept_index(lookup.catalog, lookup.name),
        })
    }

    /// Returns a copy of `plan` with the scope's excluded slots and current time filled in.
    pub fn prepare(&self, plan: &SearchPlan) -> SearchPlan {
        SearchPlan {
            excluded_slots: self.scope.excluded_slots.clone(),
            now_ms: self.scope.now_ms,
            ..plan.clone()
        }
    }

    /// Searches the index. Fails if the hits that the plan asks for do not fit into memory.
    pub fn search(&mut self, plan: &mut SearchPlan) -> Result<SearchHits, QueryError> {
        let started = Instant::now();
        let hit_bytes = size_of::<SearchHit>()
            + plan.values.len() * size_of::<StoredValue>()
            + distance_names(&plan.query).count() * size_of::<Option<f64>>();
        let (wanted, room) = (plan.limit, self.allowance.bytes_left.get() / hit_bytes);
        plan.limit = wanted.min(room);
        let index = self.live.documents();
        // KNN collects all its neighbors before the limit applies.
        let neighbors = plan.query.knn.as_ref().map_or(0, |knn| knn.count);
        if neighbors > room && index.stats().documents > room as u64 {
            return Err(QueryError::Memory);
        }
        let statistics = self.scope.statistics.filter(|_| plan.scorer.is_some());
        let found = self.view().and_then(|view| Ok(view.search(plan, statistics)?));
        let found = self.unless_timed_out(found)?.unwrap_or_default();
        if wanted > room && found.total > room as u64 {
            return Err(QueryError::Memory);
        }
        *self.allowance.bytes_left.get_mut() -= found.hits.len() * hit_bytes;
        self.profile.record(QueryStage::Index, started, found.total);
        Ok(found)
    }

    /// Returns one row per hit. The row is `None` if the hit is stale, or if the query timed out before loading it.
    pub fn load(
        &mut self,
        plan: &SearchPlan,
        layout: &LoadLayout,
        hits: &mut [SearchHit],
    ) -> Result<Vec<Option<DocumentRow>>, QueryError> {
        let started = Instant::now();
        // A writer may wait for the view while it holds a stripe.
        self.view = None;
        let builder = RowBuilder {
            layout,
            query: &plan.query,
            definition: &self.live.definition,
            now_ms: self.scope.now_ms,
            allowance: &self.allowance,
        };
        self.allowance.check_room(hits.len() * size_of::<DocumentRow>())?;
        let mut rows: Vec<_> = hits.iter().map(|_| None).collect();
        let mut stale_hits = 0;
        let mut emit = |position: usize, row: Option<DocumentRow>| {
            stale_hits += u64::from(row.is_none());
            rows[position] = row;
        };
        let result = (hits.iter().enumerate())
            .filter(|(_, hit)| !layout.reads_key(hit))
            .try_for_each(|(position, hit)| builder.build(hit, None).map(|row| emit(position, Some(row))))
            .and_then(|()| self.load_keys(plan, &builder, hits, emit));
        self.unless_timed_out(result)?;
        self.stale_hits += stale_hits;
        let count = rows.iter().flatten().count() as u64;
        self.profile.record(QueryStage::Loader, started, count);
        Ok(rows)
    }

    /// Loads all the hits of a search.
    pub fn load_all(
        &mut self,
        plan: &SearchPlan,
        layout: &LoadLayout,
        mut found: SearchHits,
    ) -> Result<DocumentRows, QueryError> {
        let stale_before = self.stale_hits;
        let rows = self.load(plan, layout, &mut found.hits)?;
        Ok(DocumentRows {
            total: found.total.saturating_sub(self.stale_hits - stale_before),
            skipped: 0,
            score_divisor: found.score_divisor,
            rows: rows.into_iter().flatten().collect(),
        })
    }

    /// Returns the EXPLAINSCORE explanation for the key of each hit.
    pub fn explain_scores(
        &mut self,
        plan: &SearchPlan,
        hits: &[SearchHit],
    ) -> Result<Explanations, QueryError> {
        if hits.is_empty() {
            return Ok(Explanations::new());
        }
        let statistics = self.scope.statistics;
        let result = (self.view()).and_then(|view| Ok(view.explain_scores(plan, statistics, hits)?));
        Ok(self.unless_timed_out(result)?.unwrap_or_default())
    }

    /// Moves the explanations into their rows.
    pub fn add_explanations(
        &mut self,
        explanations: Explanations,
        rows: &mut [DocumentRow],
    ) -> Result<(), QueryError> {
        let result = self.try_add_explanations(explanations, rows);
        self.unless_timed_out(result).map(drop)
    }

    /// Turns a timeout into a warning if `search-on-timeout` is `return`.
    pub fn unless_timed_out<T>(
        &mut self,
        result: Result<T, impl Into<QueryError>>,
    ) -> Result<Option<T>, QueryError> {
        self.warnings
            .absorb_timeout(result.map_err(Into::into), self.settings)
    }

    /// Builds the rows that require reading the keyspace, stripe by stripe, and passes each to `emit` with its hit's
    /// position.
    fn load_keys(
        &self,
        plan: &SearchPlan,
        builder: &RowBuilder<'_>,
        hits: &mut [SearchHit],
        mut emit: impl FnMut(usize, Option<DocumentRow>),
    ) -> Result<(), QueryError> {
        let engine = &*self.scope.service.engine;
        let keyspace = &engine.keyspace;
        let locate = |(position, hit): (usize, &SearchHit)| {
            let hash = keyspace.hash(&hit.key);
            (keyspace.stripe_of(hash.slot), position, hash)
        };
        let needing_keys = hits
            .iter()
            .enumerate()
            .filter(|(_, hit)| builder.layout.reads_key(hit));
        let mut places: Vec<_> = needing_keys.map(locate).collect();
        places.sort_unstable_by_key(|&(stripe, ..)| stripe);
        let may_read_ahead = self.scope.locked.is_none() && engine.cold.tier.has_disk();
        let (mut loaded, mut read_to, mut _reads) = (0, 0, Vec::new());
        let stripes = places.chunk_by(|a, b| a.0 == b.0);
        for group in stripes.flat_map(|places| places.chunks(KEYS_PER_LOCK)) {
            if may_read_ahead && loaded + group.len() > read_to {
                let mut keys = places[loaded..]
                    .iter()
                    .map(|&(_, position, _)| &*hits[position].key);
                _reads = read_keys(engine, INDEXED_DB, &mut keys);
                read_to = places.len() - keys.len();
            }
            loaded += group.len();
            let mut load_group = |locked: &Locked<'_>| {
                group.iter().try_for_each(|&(_, position, hash)| {
                    let row = self.load_key(plan, builder, &mut hits[position], hash, locked);
                    row.map(|row| emit(position, row))
                })
            };
            if let Some(locked) = self.scope.locked {
                load_group(locked)?;
            } else {
                let locked = lock_stripe(engine, group[0].0)?;
                // The history of a dropped index is incomplete.
                if self.live.is_dropped() {
                    return Err(QueryError::IndexReplaced);
                }
                load_group(&locked)?;
            }
        }
        Ok(())
    }

    fn load_key(
        &self,
        plan: &SearchPlan,
        builder: &RowBuilder<'_>,
        hit: &mut SearchHit,
        hash: KeyHash,
        locked: &Locked<'_>,
    ) -> Result<Option<DocumentRow>, QueryError> {
        // Check the deadline for every key, because reading a document can be slow even if its row is small.
        self.allowance.check_time()?;
        let old_entry = match self.history {
            Some(history) => history.old_entry(&hit.key, locked.keyspace().stripe_of(hash.slot))?,
            None => None,
        };
        let old_entry = old_entry.as_ref().map(|entry| entry.lock());
        let entry = old_entry
            .as_deref()
            .or_else(|| find_entry(locked, &hit.key, hash));
        let Some(entry) = entry.filter(|entry| entry.expire_at_ms().is_none_or(|at| at > plan.now_ms)) else {
            return Ok(None);
        };
        let build = |entry: &Entry| {
            self.live.with_document(entry, plan.now_ms, |indexed| {
                let value = entry.value();
                let matches = self
                    .live
                    .documents()
                    .recheck(plan, hit, indexed, meter::must_stop)?;
                let row = matches.then(|| builder.build(hit, Some(LockedDocument { value, indexed })));
                row.transpose()
            })
        };
        entry.with_loaded(build)?.unwrap_or(Ok(None))
    }

    fn try_add_explanations(
        &self,
        mut explanations: Explanations,
        rows: &mut [DocumentRow],
    ) -> Result<(), QueryError> {
        for row in rows {
            let explanation = explanations.remove(&row.key);
            let mut pending: Vec<_> = explanation.into_iter().map(|root| (0, root)).collect();
            while let Some((depth, ScoreExplanation { text, children })) = pending.pop() {
                self.allowance.charge(size_of::<String>() + text.len())?;
                row.explanation.push(depth, text);
                pending.extend(children.into_iter().rev().map(|child| (depth + 1, child)));
            }
        }
        Ok(())
    }
}

/// Locks a stripe for a query. Fails if a script that holds it exceeds its time limit.
pub(crate) fn lock_stripe(engine: &Engine, stripe: u16) -> Result<Locked<'_>, QueryError> {
    let busy = &engine.scripts.busy;
    (engine.keyspace.lock_one_unless(stripe, &busy.flag)).ok_or_else(|| QueryError::Busy(busy.text_now()))
}
