//! FT.AGGREGATE: feeds the matching documents to a pipeline. <https://redis.io/commands/ft.aggregate>
//!
//! Must not know: sessions, other nodes, what the steps do.

use std::time::Instant;

use holdfast_resp::Reply;
use holdfast_search_aggregate::{
    AggregateLimits, AggregateRows, PartialAggregate, PipelineRow, PipelineRun, RowValue,
};
use holdfast_search_index::{HitOrder, Scorer, SearchHit, SearchPlan};
use serde::{Deserialize, Serialize};

use super::arguments::SharedArguments;
use super::cursors::CursorOptions;
use super::error::{QueryError, QueryReader};
use super::layout::{PropertySource, SCORE_PROPERTY, SourceResolver};
use super::local::{LOAD_BATCH, LocalRun};
use super::meter;
use super::profile::QueryStage;
use super::reply::{ReplyAllowance, ResultEnvelope, write_properties};
use super::rows::{DocumentRow, DocumentRows, RowOrder};
use super::steps::{LoadedPipeline, StepArguments};
use crate::style::uses_maps;

/// A parsed FT.AGGREGATE.
#[derive(Debug)]
pub(super) struct Aggregation {
    pub plan: SearchPlan,
    pub steps: LoadedPipeline,
    pub cursor: Option<CursorOptions>,
}

/// One node's share of an aggregation.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AggregationPart {
    /// The number of matching documents, and the partial result of the pipeline's first stage.
    Reduced(u64, PartialAggregate),
    /// Unprocessed rows. With KNN or normalized scores, the pipeline can run only after the rows of all nodes are
    /// merged.
    Rows(DocumentRows),
}

impl Aggregation {
    /// Parses the query and the options that follow it.
    pub fn parse<'a>(
        mut reader: QueryReader<'a>,
        shared: &mut SharedArguments<'a>,
    ) -> Result<Self, QueryError> {
        let query = reader.word()?;
        let mut steps = StepArguments::default();
        let (mut adds_scores, mut cursor) = (false, None);
        while let Some(keyword) = steps.read_until_keyword(&mut reader)? {
            match &keyword[..] {
                b"ADDSCORES" => adds_scores = true,
                b"WITHCURSOR" => cursor = Some(CursorOptions::parse(&mut reader)?),
                _ => shared.read(&keyword, &mut reader)?,
            }
        }
        let mut plan = shared.plan(query)?;
        plan.scorer = shared.scorer().filter(|_| adds_scores);
        let mut resolver = SourceResolver::for_plan(shared.environment, &plan);
        let distance_names = resolver.distance_names.clone();
        let score = adds_scores.then_some((SCORE_PROPERTY, PropertySource::Score));
        let distances = distance_names.iter().map(Vec::as_slice);
        let leading: Vec<_> = distances.chain(score.iter().map(|(name, _)| *name)).collect();
        let steps = steps.build(&leading, score.as_slice(), shared, &mut resolver)?;
        plan.values = resolver.stored_fields;
        let mut aggregation = Self { plan, steps, cursor };
        if aggregation.late_order().is_none() {
            (aggregation.plan.order, aggregation.plan.limit) = aggregation.needed_hits();
        }
        Ok(aggregation)
    }

    /// Returns the order in which merged rows enter the pipeline, or `None` if each node can start the pipeline
    /// locally.
    fn late_order(&self) -> Option<RowOrder> {
        if self.plan.query.knn.is_some() {
            return Some(RowOrder::Distance);
        }
        (self.plan.scorer == Some(Scorer::Bm25StdNorm)).then_some(RowOrder::Score)
    }

    /// Returns the order and the number of the hits that the pipeline needs.
    fn needed_hits(&self) -> (HitOrder, usize) {
        let LoadedPipeline { pipeline, layout } = &self.steps;
        if let Some(sort) = pipeline.leading_sort() {
            let order = layout.sources[sort.input].index_order(&self.plan, sort.descending);
            return (
                order,
                if order == HitOrder::Any {
                    usize::MAX
                } else {
                    sort.rows
                },
            );
        }
        if pipeline.ignores_row_order() {
            return (HitOrder::Any, usize::MAX);
        }
        // Without a scorer, this is the order of the keys.
        (HitOrder::Score, pipeline.rows_needed().unwrap_or(usize::MAX))
    }

    /// Finds and loads this node's documents, and runs the first stage of the pipeline if that is possible.
    pub fn run_locally(&self, run: &mut LocalRun<'_, '_>) -> Result<AggregationPart, QueryError> {
        let mut plan = run.prepare(&self.plan);
        if self.late_order().is_some() {
            let found = run.search(&mut plan)?;
            return run
                .load_all(&plan, &self.steps.layout, found)
                .map(AggregationPart::Rows);
        }
        let mut found = run.search(&mut plan)?;
        // The index rounds large integers, so the pipeline also needs the hits that tie with the last wanted one.
        while self.may_cut_rounded_ties(&found.hits, plan.limit) {
            plan.limit = plan.limit.saturating_mul(2);
            found = run.search(&mut plan)?;
        }
        let mut pipeline = self.steps.pipeline.start(AggregateLimits {
            memory_bytes: run.allowance.bytes_left.get(),
            deadline: run.scope.deadline.end(),
            must_stop: meter::must_stop,
        });
        for batch in found.hits.chunks_mut(LOAD_BATCH) {
            if !self.push_batch(run, &plan, batch, &mut pipeline)? {
                break;
            }
        }
        let total = found.total.saturating_sub(run.stale_hits);
        Ok(AggregationPart::Reduced(total, pipeline.into_partial()))
    }

    /// Returns `true` if `hits` end at `limit` with the same rounded sort value as the last row of a leading SORTBY.
    fn may_cut_rounded_ties(&self, hits: &[SearchHit], limit: usize) -> bool {
        let Some(sort) = self.steps.pipeline.leading_sort().filter(|_| hits.len() == limit) else {
            return false;
        };
        let source = &self.steps.layout.sources[sort.input];
        let wanted = sort.rows.checked_sub(1).and_then(|last| hits.get(last));
        matches!((source, wanted, hits.last()), (PropertySource::Number(position, _), Some(wanted), Some(last))
            if source.reads_key(Some(wanted)) && wanted.values[*position] == last.values[*position])
    }

    /// Loads `hits` and pushes their rows into `pipeline`. Returns `false` if it needs no more rows, or on a timeout.
    fn push_batch(
        &self,
        run: &mut LocalRun<'_, '_>,
        plan: &SearchPlan,
        hits: &mut [SearchHit],
        pipeline: &mut PipelineRun<'_>,
    ) -> Result<bool, QueryError> {
        let bytes_left = run.allowance.bytes_left.get();
        let rows = run.load(plan, &self.steps.layout, hits)?;
        // Refund the memory of the loaded rows, because the pipeline accounts for the rows that it keeps.
        run.allowance.bytes_left.set(bytes_left);
        let (started, mut count, mut needs_more) = (Instant::now(), 0, true);
        for row in rows.into_iter().flatten() {
            count += 1;
            needs_more = run.unless_timed_out(pipeline.push(ranked_by_key(row)))? == Some(true);
            if !needs_more {
                break;
            }
        }
        run.profile.record(QueryStage::Pipeline, started, count);
        Ok(needs_more && !run.warnings.timed_out)
    }

    /// Merges the parts from all nodes and runs the remaining steps. Returns the reply's total count and its rows.
    pub fn merge(
        &self,
        parts: Vec<AggregationPart>,
        limits: AggregateLimits,
    ) -> Result<(u64, AggregateRows), QueryError> {
        let LoadedPipeline { pipeline, layout } = &self.steps;
        let mut run = pipeline.start(limits);
        let (mut matches, mut unprocessed) = (0u64, Vec::new());
        for part in parts {
            match (part, self.late_order()) {
                (AggregationPart::Reduced(count, state), None) => {
                    matches = matches.saturating_add(count);
                    run.merge(state)?;
                }
                (AggregationPart::Rows(rows), Some(_)) => unprocessed.push(rows),
                (AggregationPart::Reduced(..), Some(_)) | (AggregationPart::Rows(_), None) => {
                    return Err(QueryError::InvalidPartial);
                }
            }
        }
        if let Some(order) = self.late_order() {
            let nearest = self.plan.query.knn.as_ref().map(|knn| knn.count);
            let mut merged = DocumentRows::merge(unprocessed, layout.sources.len(), nearest)?;
            order.sort(&mut merged.rows);
            matches = merged.total;
            self.steps.push_in_order(&mut run, merged.rows)?;
        }
        let rows = run.finish()?;
        Ok((
            if pipeline.counts_input_rows() {
                matches
            } else {
                rows.total()
            },
            rows,
        ))
    }
}

/// Writes the next `count` rows in the format of FT.AGGREGATE. `rows` is `None` if the query has timed out.
pub(super) fn write_rows(
    reply: &mut Reply,
    envelope: ResultEnvelope,
    rows: Option<&mut AggregateRows>,
    count: usize,
    allowance: ReplyAllowance,
) -> Result<(), QueryError> {
    let count = rows.as_ref().map_or(0, |rows| rows.len().min(count));
    envelope.begin(reply, count, 1);
    for row in rows.into_iter().flatten().take(count) {
        if !uses_maps(reply) {
            write_properties(reply, &row);
        } else {
            reply.map(2);
            reply.simple("extra_attributes");
            write_properties(reply, &row);
            reply.simple("values");
            reply.array(0);
        }
        allowance.check(reply)?;
    }
    envelope.end(reply);
    Ok(())
}

/// Converts a row for the pipeline. Its rank is the key's length followed by the key, so that the pipeline breaks ties
/// as the index does.
fn ranked_by_key(row: DocumentRow) -> PipelineRow {
    let length = (row.key.len() as u32).to_be_bytes();
    PipelineRow {
        rank: RowValue::Bytes([&length, &row.key[..]].concat()),
        values: row.values,
        others: row.content,
    }
}
