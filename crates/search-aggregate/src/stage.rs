//! A stage is a series of steps that handle one row at a time, followed by one blocking step.

use crate::budget::RunBudget;
use crate::collector::{BlockingStep, CollectedRows, RowCollector};
use crate::error::AggregateError;
use crate::expression::{ExpressionTree, evaluate};
use crate::row::PipelineRow;
use crate::value::RowValue;

#[derive(Debug)]
pub(crate) struct PipelineStage {
    pub steps: Vec<StreamingStep>,
    pub end: BlockingStep,
    /// The number of slots in the stage's rows. It is the same for all stages between two GROUPBY steps.
    pub width: usize,
}

#[derive(Debug)]
pub(crate) enum StreamingStep {
    Apply { expression: ExpressionTree, slot: usize },
    Filter(ExpressionTree),
}

/// One execution of a stage.
#[derive(Debug)]
pub(crate) struct StageRun<'a> {
    stage: &'a PipelineStage,
    pub collector: RowCollector<'a>,
    /// The number of rows that have reached the blocking step.
    pub received: u64,
}

impl PipelineStage {
    pub fn has_filter(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step, StreamingStep::Filter(_)))
    }

    pub fn start(&self) -> StageRun<'_> {
        StageRun {
            stage: self,
            collector: self.end.start(),
            received: 0,
        }
    }

    /// Runs the streaming steps. Returns `false` if a filter drops the row.
    fn transform(&self, values: &mut [RowValue], budget: &mut RunBudget) -> Result<bool, AggregateError> {
        let mut added_bytes = 0;
        for step in &self.steps {
            match step {
                StreamingStep::Apply { expression, slot } => {
                    let value = evaluate(expression, values, budget)?;
                    added_bytes += value.memory_bytes();
                    budget.check_room(added_bytes)?;
                    values[*slot] = value.into_owned();
                }
                StreamingStep::Filter(expression) => {
                    if !evaluate(expression, values, budget)?.is_true() {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }
}

impl StageRun<'_> {
    /// Returns `true` if further rows cannot change the result.
    pub fn is_complete(&self) -> bool {
        self.stage
            .end
            .rows_needed()
            .is_some_and(|needed| self.received >= needed as u64)
    }

    pub fn push(&mut self, mut row: PipelineRow, budget: &mut RunBudget) -> Result<(), AggregateError> {
        if self.is_complete() {
            return Ok(());
        }
        widen(&mut row.values, self.stage.width);
        budget.spend(size_of::<PipelineRow>() + size_of_val(row.values.as_slice()))?;
        if self.stage.transform(&mut row.values, budget)? {
            self.received = self.received.saturating_add(1);
            self.collector.add(row, budget)?;
        }
        Ok(())
    }

    /// Merges in `rows`, the untrusted state of another run of this stage. `received` is the number of rows that
    /// reached that run's blocking step.
    pub fn merge(
        &mut self,
        rows: CollectedRows,
        received: u64,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        // Cap the merged count, because a single run stops counting once its LIMIT has enough rows.
        let most = self
            .stage
            .end
            .rows_needed()
            .map_or(u64::MAX, |needed| needed as u64);
        self.received = self.received.saturating_add(received).min(most);
        self.collector.merge(rows, self.stage.width, budget)
    }
}

/// Pads `values` to `width` with missing values, without allocating spare capacity.
pub(crate) fn widen(values: &mut Vec<RowValue>, width: usize) {
    values.reserve_exact(width.saturating_sub(values.len()));
    values.resize(width, RowValue::Missing);
}
