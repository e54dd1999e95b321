//! Runs the stages of a pipeline, on one node or on several.

use serde::{Deserialize, Serialize};

use crate::budget::{AggregateLimits, RunBudget};
use crate::collector::{BlockingStep, CollectedRows};
use crate::columns::RowLayout;
use crate::error::AggregateError;
use crate::pipeline::AggregatePipeline;
use crate::row::{PipelineRow, rows_bytes};
use crate::stage::{StageRun, widen};
use crate::value::RowValue;

/// One execution of a pipeline. Call `push` and `merge` any number of times, and then `finish` or `into_partial`.
#[derive(Debug)]
pub struct PipelineRun<'a> {
    pipeline: &'a AggregatePipeline,
    first_stage: StageRun<'a>,
    budget: RunBudget,
}

/// The intermediate result from one cluster node, to be passed to [`PipelineRun::merge`].
#[derive(Debug, Serialize, Deserialize)]
pub struct PartialAggregate {
    received: u64,
    rows: CollectedRows,
}

/// The result of a pipeline. It yields each row as names and values, without missing values.
#[derive(Clone, Debug)]
pub struct AggregateRows {
    layout: RowLayout,
    rows: std::vec::IntoIter<PipelineRow>,
    total: u64,
    memory_bytes: usize,
}

impl<'a> PipelineRun<'a> {
    pub(crate) fn new(pipeline: &'a AggregatePipeline, limits: AggregateLimits) -> Self {
        Self {
            pipeline,
            first_stage: pipeline.stages[0].start(),
            budget: RunBudget::new(limits),
        }
    }

    /// Adds an input row. Returns `false` if further rows cannot change the result.
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated for the row, or if the run exceeds its limits.
    pub fn push(&mut self, mut row: PipelineRow) -> Result<bool, AggregateError> {
        widen(&mut row.values, self.pipeline.stages[0].width);
        // Move each input value to its slot. A slot is never lower than the input's index, so going from last to first
        // does not displace a value that has yet to be moved.
        for (input, &slot) in self.pipeline.input_slots.iter().enumerate().rev() {
            row.values.swap(input, slot);
        }
        self.first_stage.push(row, &mut self.budget)?;
        Ok(!self.first_stage.is_complete())
    }

    /// Merges in `partial`, the state from running the same pipeline over other rows. It may come from
    /// an untrusted source.
    ///
    /// # Errors
    /// Fails if the state does not fit the pipeline, or if the run exceeds its limits.
    pub fn merge(&mut self, partial: PartialAggregate) -> Result<(), AggregateError> {
        self.first_stage
            .merge(partial.rows, partial.received, &mut self.budget)
    }

    /// Returns the state of the first GROUPBY, SORTBY or LIMIT, or all rows if there is no such step.
    pub fn into_partial(self) -> PartialAggregate {
        PartialAggregate {
            received: self.first_stage.received,
            rows: self.first_stage.collector.into_partial(),
        }
    }

    /// Runs the remaining steps.
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated for a row, or if the run exceeds its limits.
    pub fn finish(self) -> Result<AggregateRows, AggregateError> {
        let Self {
            pipeline,
            first_stage,
            mut budget,
        } = self;
        let mut total = first_stage.received;
        let mut first_stage = Some(first_stage);
        let mut rows = Vec::<PipelineRow>::new();
        for stage in &pipeline.stages {
            let mut run = first_stage.take().unwrap_or_else(|| stage.start());
            for row in rows {
                budget.release(row.memory_bytes());
                run.push(row, &mut budget)?;
            }
            if stage.has_filter() {
                total = run.received;
            }
            rows = run.collector.into_rows(&mut budget)?;
            if matches!(stage.end, BlockingStep::Group(_)) {
                total = rows.len() as u64;
            }
        }
        // Check that the reply fits in the memory limit too, because it repeats the property names in every row.
        budget.check_room(pipeline.output.names_bytes().saturating_mul(rows.len()))?;
        Ok(AggregateRows {
            layout: pipeline.output.clone(),
            total,
            memory_bytes: rows_bytes(&rows) - size_of_val(rows.as_slice()),
            rows: rows.into_iter(),
        })
    }
}

impl AggregateRows {
    /// Returns the total that the reply starts with: the number of rows that the last GROUPBY or FILTER produced, or
    /// the number of input rows if there is neither. A LIMIT without SORTBY stops the count once it has enough rows.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns a lower bound on the memory that reading the remaining rows frees, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

impl Iterator for AggregateRows {
    type Item = Vec<(Vec<u8>, RowValue)>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.rows.next()?;
        self.memory_bytes -= row.memory_bytes() - size_of::<PipelineRow>();
        Some(self.layout.name_values(row.values, row.others))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.rows.size_hint()
    }
}

impl ExactSizeIterator for AggregateRows {}
