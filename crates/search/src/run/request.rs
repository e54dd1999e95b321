//! The three phases of a query command: parsing, running on each node, and merging.
//!
//! Must not know: sessions, how requests and partial results reach other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_engine::client::Client;
use holdfast_engine::memory;
use holdfast_engine::session::ServerError;
use holdfast_resp::{ModuleStyle, Reply};
use holdfast_search_aggregate::{AggregateLimits, AggregateRows};
use holdfast_search_index::{QueryDeadline, QueryTimeout, SearchStatistics};
use serde::{Deserialize, Serialize};

use super::aggregate::{Aggregation, AggregationPart, write_rows};
use super::arguments::QueryEnvironment;
use super::cursors::QueryCursor;
use super::error::QueryError;
use super::hybrid::{self, HybridPart, HybridSearch};
use super::local::{LocalRun, QueryScope};
use super::meter;
use super::parsed::{ProfileDetail, QueryCommand, QueryKind};
use super::profile::{NodeProfile, write_flat_profile, write_time};
use super::reply::{QueryWarnings, ReplyAllowance, ResultEnvelope};
use super::rows::DocumentRows;
use super::settings::QuerySettings;
use super::spelling::SpellingPart;
use crate::catalog::SearchCatalog;
use crate::style::uses_maps;
use crate::{LiveIndex, SearchService};

/// One call of a query command.
#[derive(Debug)]
pub struct QueryRequest {
    index: Arc<LiveIndex>,
    settings: QuerySettings,
    command: QueryCommand,
    started: Instant,
    parsing: Duration,
    /// The memory of `command`, in bytes.
    parsed_bytes: i64,
}

/// What one node contributes to a reply.
#[derive(Debug, Serialize, Deserialize)]
pub struct PartialResult {
    findings: NodeFindings,
    warnings: QueryWarnings,
    profile: NodeProfile,
}

#[derive(Debug, Serialize, Deserialize)]
enum NodeFindings {
    Search(DocumentRows),
    Aggregate(AggregationPart),
    Hybrid(HybridPart),
    TagValues(Vec<Box<[u8]>>),
    Spelling(SpellingPart),
}

/// Unwraps `$variant` from each node's findings. Returns an error from the enclosing function if any node sent a
/// different variant.
macro_rules! expect_all {
    ($findings:expr, $variant:ident) => {
        $findings
            .into_iter()
            .map(|findings| {
                let NodeFindings::$variant(part) = findings else {
                    return Err(QueryError::InvalidPartial);
                };
                Ok(part)
            })
            .collect::<Result<Vec<_>, _>>()?
    };
}

impl QueryRequest {
    /// Parses a command for an index. `name` is the command's declared name, and `arguments` are those after the
    /// index name.
    ///
    /// # Errors
    /// Fails if the arguments are invalid.
    pub fn parse(
        index: Arc<LiveIndex>,
        settings: QuerySettings,
        name: &str,
        arguments: &[&[u8]],
    ) -> Result<Self, QueryError> {
        let (started, start_bytes) = (Instant::now(), memory::allocated_by_thread());
        let command = QueryCommand::parse(name, arguments, QueryEnvironment::of(&index, &settings))?;
        Ok(Self {
            index,
            settings: QuerySettings {
                returns_on_timeout: command.returns_on_timeout,
                ..settings
            },
            command,
            started,
            parsing: started.elapsed(),
            parsed_bytes: memory::allocated_by_thread() - start_bytes,
        })
    }

    /// Returns the index.
    pub fn index(&self) -> &Arc<LiveIndex> {
        &self.index
    }

    /// Returns `true` if the command has LOCALONLY.
    pub(crate) fn is_local(&self) -> bool {
        self.command.is_local
    }

    /// Returns the names of the dictionaries on which the reply depends.
    pub(crate) fn dictionary_names(&self) -> Vec<&[u8]> {
        let QueryKind::Spelling(check) = &self.command.kind else {
            return Vec::new();
        };
        check.dictionary_names()
    }

    /// Returns the settings that were in effect when the command was parsed.
    pub fn settings(&self) -> QuerySettings {
        self.settings
    }

    /// Returns the memory of the parsed command in bytes, for [`SearchService::metered`].
    pub(crate) fn meter_start(&self) -> i64 {
        self.parsed_bytes
    }

    /// Returns TIMEOUT, capped at `search-max-timeout`, or else `search-timeout`. `None` means no limit.
    pub fn time_limit(&self) -> Option<Duration> {
        self.time_cap().or(self.command.time_limit)
    }

    /// Adds the directive to a timeout error if the query had less time than its TIMEOUT asked for.
    pub(crate) fn explain_timeout(&self, mut error: ServerError) -> ServerError {
        if let Some(cap) = self.time_cap()
            && error.0.starts_with(&QueryTimeout::Elapsed.to_string())
        {
            error.0 += &format!(" (search-max-timeout limits TIMEOUT to {} ms)", cap.as_millis());
        }
        error
    }

    /// Returns the longest allowed time if TIMEOUT asks for more.
    fn time_cap(&self) -> Option<Duration> {
        let cap = Duration::from_millis(self.settings.max_timeout_ms);
        (!cap.is_zero() && self.command.time_limit.is_none_or(|limit| limit > cap)).then_some(cap)
    }

    /// Returns the deadline, which is counted from the start of parsing.
    pub fn deadline(&self) -> QueryDeadline {
        QueryDeadline::after(
            self.time_limit()
                .map(|limit| limit.saturating_sub(self.started.elapsed())),
        )
        .stopped_by(meter::must_stop)
    }

    /// Returns `true` if the query would miss documents, because a build has not indexed its fields for all keys yet.
    pub(crate) fn needs_build(&self) -> bool {
        let complete = self.index.complete_fields();
        complete == 0
            || self.index.is_rebuilding()
            || self.index.contents.deferred.is_awaited()
            || (complete < self.index.definition.fields.len() && self.command.uses_fields_from(complete))
    }

    /// Returns `true` if the query searches an incomplete index after it has waited for the build, instead of failing.
    pub(crate) fn accepts_incomplete_index(&self) -> bool {
        self.settings.returns_on_timeout && !self.index.is_rebuilding()
    }

    /// Returns the part of the time limit that the query must not spend waiting for a build.
    pub(crate) fn reserved_time(&self) -> Duration {
        let limit = self.time_limit().filter(|_| self.accepts_incomplete_index());
        limit.unwrap_or_default() / 2
    }

    /// Returns `true` if the query computes scores, which depend on term statistics.
    pub fn uses_statistics(&self) -> bool {
        self.command.plans().iter().any(|plan| plan.scorer.is_some())
    }

    /// Returns this node's statistics for the query's terms, or `None` if the query does not need them or returns
    /// on a timeout. The caller must sum the statistics of all nodes and pass the sum in [`QueryScope::statistics`].
    ///
    /// # Errors
    /// Fails if the time is up.
    pub fn statistics(&self, scope: &QueryScope<'_, '_>) -> Result<Option<SearchStatistics>, QueryError> {
        let Some(plan) = self.command.plans().iter().find(|plan| plan.scorer.is_some()) else {
            return Ok(None);
        };
        let mut run = LocalRun::new(scope, &self.index, &self.settings, None);
        let plan = run.prepare(plan);
        let statistics = run.view().and_then(|view| Ok(view.statistics(&plan)?));
        run.unless_timed_out(statistics)
    }

    /// Runs the query on this node's documents. Any thread may call it.
    ///
    /// # Errors
    /// Fails if the query exceeds a limit, or if an expression cannot be evaluated.
    pub fn run_locally(&self, scope: &QueryScope<'_, '_>) -> Result<PartialResult, QueryError> {
        let may_read_keys = match &self.command.kind {
            QueryKind::Search(search) => search.layout.may_read_keys(),
            QueryKind::Aggregate(aggregation) => aggregation.steps.layout.may_read_keys(),
            QueryKind::Hybrid(hybrid) => hybrid.steps.layout.may_read_keys(),
            QueryKind::TagValues(_) | QueryKind::Spelling(_) => false,
        };
        let service = scope.service;
        // All attempts share one history, so that only a write that has begun before the first can escape it.
        let history = (may_read_keys && scope.locked.is_none())
            .then(|| self.index.contents.histories.open(service.query_budget()));
        let result = loop {
            let result = self.attempt(LocalRun::new(
                scope,
                &self.index,
                &self.settings,
                history.as_ref(),
            ));
            let Err(QueryError::KeyChanged(stripe)) = result else {
                break result;
            };
            service.keeper.observer.start(&service.engine, stripe)?;
        };
        meter::drop_unmetered(history);
        result
    }

    fn attempt(&self, mut run: LocalRun<'_, '_>) -> Result<PartialResult, QueryError> {
        let started = Instant::now();
        run.warnings.is_building = self.needs_build();
        let findings = match &self.command.kind {
            QueryKind::Search(search) => NodeFindings::Search(search.run_locally(&mut run)?),
            QueryKind::Aggregate(aggregation) => NodeFindings::Aggregate(aggregation.run_locally(&mut run)?),
            QueryKind::Hybrid(hybrid) => NodeFindings::Hybrid(hybrid.run_locally(&mut run)?),
            QueryKind::TagValues(field) => NodeFindings::TagValues(run.view()?.tag_values(*field)?),
            QueryKind::Spelling(check) => NodeFindings::Spelling(check.run_locally(&mut run)?),
        };
        (run.profile.parsing, run.profile.total) = (self.parsing, started.elapsed());
        for plan in self
            .command
            .plans()
            .iter()
            .filter(|_| self.command.profile.is_some())
        {
            let prepared = run.prepare(plan);
            let counts = run.view().and_then(|view| Ok(view.count_per_node(&prepared)?));
            let counts = run.unless_timed_out(counts)?.unwrap_or_default();
            run.profile
                .record_conditions(&plan.query, counts, &self.index.definition);
        }
        Ok(PartialResult {
            findings,
            warnings: run.warnings,
            profile: run.profile,
        })
    }

    /// Merges the results of all nodes, and appends the reply. Any thread may call it. The results may come from an
    /// untrusted source. Their order matters only for an aggregation without SORTBY, whose rows follow that order.
    /// `warnings` are those that arose while the results were collected.
    ///
    /// # Errors
    /// Fails if the query exceeds a limit, or if a result does not match the request. `reply` is then unchanged.
    pub(crate) fn finish(
        &self,
        source: (&SearchService, &SearchCatalog),
        client: &Client,
        results: Vec<PartialResult>,
        mut warnings: QueryWarnings,
        reply: &mut Reply,
    ) -> Result<(), QueryError> {
        let (started, mark) = (Instant::now(), reply.mark());
        let split = |result: PartialResult| (result.findings, (result.profile, result.warnings));
        let (findings, nodes): (Vec<_>, Vec<_>) = results.into_iter().map(split).unzip();
        nodes.iter().for_each(|(_, other)| warnings.merge(*other));
        if self.command.profile.is_some() {
            begin_profile(reply);
        }
        self.write_result(source, client, findings, &mut warnings, reply)
            .inspect_err(|_| reply.truncate_to(mark))?;
        if warnings != QueryWarnings::default() {
            let (service, _) = source;
            service.partial_replies.fetch_add(1, Relaxed);
        }
        if let Some(detail) = self.command.profile {
            self.end_profile(reply, &nodes, detail, started.elapsed());
        }
        Ok(())
    }

    fn write_result(
        &self,
        (service, catalog): (&SearchService, &SearchCatalog),
        client: &Client,
        findings: Vec<NodeFindings>,
        warnings: &mut QueryWarnings,
        reply: &mut Reply,
    ) -> Result<(), QueryError> {
        let allowance = ReplyAllowance::new(reply, self.settings.memory_bytes);
        match &self.command.kind {
            QueryKind::Search(search) => {
                search.finish(expect_all!(findings, Search), *warnings, allowance, reply)
            }
            QueryKind::Aggregate(aggregation) => {
                let merged = aggregation.merge(expect_all!(findings, Aggregate), self.merge_limits());
                let (envelope, rows) = self.check_rows(merged, warnings)?;
                self.write_aggregation(service, client, aggregation, envelope, rows, reply)
            }
            QueryKind::Hybrid(hybrid) if hybrid.cursor.is_some() => {
                let parts = expect_all!(findings, Hybrid);
                warnings.timed_out |= !HybridSearch::timeout_warnings(&parts).is_empty();
                let [text, vector] = hybrid.rankings(parts)?.map(|ranking| {
                    let (envelope, rows) =
                        self.check_rows(hybrid.run_steps(ranking, self.merge_limits()), warnings)?;
                    let user = client.names.lock().user.clone();
                    Ok::<_, QueryError>(QueryCursor::new(&self.index, user, envelope, rows))
                });
                let options = hybrid.cursor.unwrap_or_default();
                service.reply_with_cursors(
                    [("SEARCH", text?), ("VSIM", vector?)],
                    options,
                    &self.settings,
                    reply,
                )
            }
            QueryKind::Hybrid(hybrid) => {
                let parts = expect_all!(findings, Hybrid);
                let timeouts = HybridSearch::timeout_warnings(&parts);
                let (envelope, mut rows) =
                    self.check_rows(hybrid.merge(parts, self.merge_limits()), warnings)?;
                // The reply lists these timeouts under their own texts, so `envelope` must not have them.
                warnings.timed_out |= !timeouts.is_empty();
                if reply.library_style == ModuleStyle::Valkey {
                    return write_rows(reply, envelope, rows.as_mut(), usize::MAX, allowance);
                }
                hybrid::write_reply(
                    reply,
                    envelope,
                    rows,
                    &timeouts,
                    self.started.elapsed(),
                    allowance,
                )
            }
            QueryKind::TagValues(_) => {
                let tags: BTreeSet<_> = expect_all!(findings, TagValues).into_iter().flatten().collect();
                reply.set(tags.len());
                tags.iter().try_for_each(|tag| {
                    reply.bulk(tag);
                    allowance.check(reply)
                })
            }
            QueryKind::Spelling(check) => {
                let parts = expect_all!(findings, Spelling);
                check.finish(&parts, catalog, &self.deadline(), allowance, reply)
            }
        }
    }

    /// Returns the deadline of a phase that starts now. If `search-on-timeout` is `return`, the time limit starts over, so
    /// that a query that has timed out in one phase can still return rows.
    pub(crate) fn phase_deadline(&self) -> Option<Instant> {
        match self.settings.returns_on_timeout {
            true => QueryDeadline::after(self.time_limit()).end(),
            false => self.deadline().end(),
        }
    }

    /// Returns the limits for the merge phase.
    fn merge_limits(&self) -> AggregateLimits {
        AggregateLimits {
            memory_bytes: self.settings.memory_bytes,
            deadline: self.phase_deadline(),
            must_stop: meter::must_stop,
        }
    }

    /// Applies `search-on-timeout` and `search-max-aggregate-results` to the outcome of a pipeline.
    fn check_rows(
        &self,
        merged: Result<(u64, AggregateRows), QueryError>,
        warnings: &mut QueryWarnings,
    ) -> Result<(ResultEnvelope, Option<AggregateRows>), QueryError> {
        let (total, rows) = warnings.absorb_timeout(merged, &self.settings)?.unzip();
        let maximum = self.settings.max_aggregate_results;
        if rows.as_ref().is_some_and(|rows| rows.len() > maximum) {
            return Err(QueryError::AboveMaximum("The number of rows", maximum));
        }
        let total = total.unwrap_or(0);
        Ok((
            ResultEnvelope {
                total,
                warnings: *warnings,
            },
            rows,
        ))
    }

    fn write_aggregation(
        &self,
        service: &SearchService,
        client: &Client,
        aggregation: &Aggregation,
        envelope: ResultEnvelope,
        mut rows: Option<AggregateRows>,
        reply: &mut Reply,
    ) -> Result<(), QueryError> {
        let Some(options) = aggregation.cursor else {
            let allowance = ReplyAllowance::new(reply, self.settings.memory_bytes);
            return write_rows(reply, envelope, rows.as_mut(), usize::MAX, allowance);
        };
        let user = client.names.lock().user.clone();
        let cursor = QueryCursor::new(&self.index, user, envelope, rows);
        service.reply_with_page(None, cursor, options, &self.settings, reply)
    }

    fn end_profile(
        &self,
        reply: &mut Reply,
        nodes: &[(NodeProfile, QueryWarnings)],
        detail: ProfileDetail,
        merging: Duration,
    ) {
        if reply.library_style == ModuleStyle::Valkey {
            return write_flat_profile(reply, nodes.iter().map(|(profile, _)| profile), merging);
        }
        if uses_maps(reply) {
            reply.simple("Profile");
        }
        reply.map(2);
        reply.simple("Shards");
        reply.array(nodes.len());
        for (profile, warnings) in nodes {
            profile.write(reply, *warnings, detail == ProfileDetail::Limited);
        }
        reply.simple("Coordinator");
        reply.map(2);
        write_time(reply, "Total Coordinator time", merging);
        reply.simple("Steps");
        let steps = self.command.step_names();
        reply.array(steps.len());
        steps.iter().for_each(|step| reply.simple(step));
    }
}

fn begin_profile(reply: &mut Reply) {
    if !uses_maps(reply) {
        return reply.array(2);
    }
    reply.map(2);
    reply.simple("Results");
}
