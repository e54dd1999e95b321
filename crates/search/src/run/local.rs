//! Runs the steps of a query that need this node's data: searching the index, and loading the hits from the keyspace.
//!
//! The index has released its partition locks before any shard is locked (ADR 0044). Loading neither updates access
//! times nor counts keyspace hits, and it deletes no expired keys.
//!
//! Must not know: sessions, replies, any single command.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use holdfast_engine::Engine;
use holdfast_search_index::{
    QueryDeadline, ScoreExplanation, SearchHit, SearchHits, SearchPlan, SearchStatistics, StoredValue,
};
use holdfast_storage::keyspace::{KeyHash, Locked};
use holdfast_storage::slot::key_slot;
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
use crate::live::{LiveIndex, find_entry};

/// Number of hits per batch, for queries that process rows in batches instead of keeping them all.
pub(super) const LOAD_BATCH: usize = 1024;
/// Maximum number of keys to read per acquisition of a shard's lock.
const KEYS_PER_LOCK: usize = 8;

/// The context in which one node runs a query.
#[derive(Debug)]
pub struct QueryScope<'a, 'k> {
    /// The server's data.
    pub engine: &'a Engine,
    /// The locks on all shards, inside a transaction or a script. If `None`, the thread must hold no shard lock.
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
    /// The number of hits that were left out, because their keys had vanished or no longer matched.
    pub stale_hits: u64,
}

impl<'a, 'k> LocalRun<'a, 'k> {
    /// Starts a run.
    pub fn new(scope: &'a QueryScope<'a, 'k>, live: &'a LiveIndex, settings: &'a QuerySettings) -> Self {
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
        }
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
        let (index, deadline) = (self.live.documents(), self.scope.deadline);
        // KNN collects all its neighbors before the limit applies.
        let neighbors = plan.query.knn.as_ref().map_or(0, |knn| knn.count);
        if neighbors > room && index.stats().documents > room as u64 {
            return Err(QueryError::Memory);
        }
        let found = match self.scope.statistics.filter(|_| plan.scorer.is_some()) {
            Some(statistics) => index.search_with(plan, statistics, deadline),
            None => index.search(plan, deadline),
        };
        let found = self.unless_timed_out(found)?.unwrap_or_default();
        if wanted > room && found.total > room as u64 {
            return Err(QueryError::Memory);
        }
        *self.allowance.bytes_left.get_mut() -= found.hits.len() * hit_bytes;
        self.warnings.expansions_truncated |= found.expansions_truncated;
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

    /// Searches the index, and loads all the hits that it returns.
    pub fn search_and_load(
        &mut self,
        plan: &mut SearchPlan,
        layout: &LoadLayout,
    ) -> Result<DocumentRows, QueryError> {
        let mut found = self.search(plan)?;
        let stale_before = self.stale_hits;
        let rows = self.load(plan, layout, &mut found.hits)?;
        Ok(DocumentRows {
            total: found.total.saturating_sub(self.stale_hits - stale_before),
            skipped: 0,
            score_divisor: found.score_divisor,
            rows: rows.into_iter().flatten().collect(),
        })
    }

    /// Adds the EXPLAINSCORE explanation to each row.
    pub fn explain_scores(&mut self, plan: &SearchPlan, rows: &mut [DocumentRow]) -> Result<(), QueryError> {
        let result = self.try_explain_scores(plan, rows);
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

    /// Builds the rows that require reading the keyspace, shard by shard, and passes each to `emit` with its hit's
    /// position.
    fn load_keys(
        &self,
        plan: &SearchPlan,
        builder: &RowBuilder<'_>,
        hits: &mut [SearchHit],
        mut emit: impl FnMut(usize, Option<DocumentRow>),
    ) -> Result<(), QueryError> {
        let Engine {
            keyspace, scripts, ..
        } = self.scope.engine;
        let locate = |(position, hit): (usize, &SearchHit)| {
            let hash = keyspace.hash(&hit.key);
            (keyspace.shard_of(hash.slot), position, hash)
        };
        let needing_keys = hits
            .iter()
            .enumerate()
            .filter(|(_, hit)| builder.layout.reads_key(hit));
        let mut places: Vec<_> = needing_keys.map(locate).collect();
        places.sort_unstable_by_key(|&(shard, ..)| shard);
        let shards = places.chunk_by(|a, b| a.0 == b.0);
        for group in shards.flat_map(|places| places.chunks(KEYS_PER_LOCK)) {
            let mut load_group = |locked: &Locked<'_>| {
                group.iter().try_for_each(|&(_, position, hash)| {
                    let row = self.load_key(plan, builder, &mut hits[position], hash, locked);
                    row.map(|row| emit(position, row))
                })
            };
            if let Some(locked) = self.scope.locked {
                load_group(locked)?;
            } else {
                let locked = keyspace.lock_one_unless(group[0].0, &scripts.busy.flag);
                load_group(&locked.ok_or_else(|| QueryError::Busy(scripts.busy.text_now()))?)?;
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
        let entry = find_entry(locked, &hit.key, hash);
        let Some(entry) = entry.filter(|entry| entry.expire_at_ms().is_none_or(|at| at > plan.now_ms)) else {
            return Ok(None);
        };
        let row = self.live.with_document(entry, plan.now_ms, |indexed| {
            let value = entry.value();
            let matches = self
                .live
                .documents()
                .recheck(plan, hit, indexed, meter::must_stop);
            matches.then(|| builder.build(hit, Some(LockedDocument { value, indexed })))
        });
        row.flatten().transpose()
    }

    fn try_explain_scores(&self, plan: &SearchPlan, rows: &mut [DocumentRow]) -> Result<(), QueryError> {
        let (index, deadline) = (self.live.documents(), self.scope.deadline);
        let own_statistics;
        let statistics = match self.scope.statistics {
            Some(statistics) => statistics,
            None => {
                own_statistics = index.statistics(plan, deadline)?;
                &own_statistics
            }
        };
        for row in rows {
            let explanation =
                index.explain_score(plan, statistics, &row.key, key_slot(&row.key), deadline)?;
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
