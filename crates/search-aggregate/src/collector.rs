//! The blocking steps, which accumulate rows before producing output, and their state.

use serde::{Deserialize, Serialize};

use crate::budget::RunBudget;
use crate::error::AggregateError;
use crate::groups::{GroupStep, GroupTable};
use crate::ordering::{FirstItems, OrderKey, RowWindow, SortColumn};
use crate::row::{PipelineRow, rows_bytes};
use crate::value::RowValue;

/// A step whose result depends on more than one row.
#[derive(Debug)]
pub(crate) enum BlockingStep {
    Group(GroupStep),
    Sort(Vec<SortColumn>, RowWindow),
    Limit(RowWindow),
    /// Keeps all rows, at the end of a pipeline.
    Output,
}

/// A blocking step together with the rows that it has received.
#[derive(Debug)]
pub(crate) enum RowCollector<'a> {
    Groups(&'a GroupStep, GroupTable),
    Sorted(&'a [SortColumn], RowWindow, FirstItems<PipelineRow>),
    Unsorted(RowWindow, Vec<PipelineRow>),
}

/// The part of a [`RowCollector`] that is sent to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum CollectedRows {
    Groups(GroupTable),
    Sorted(FirstItems<PipelineRow>),
    Unsorted(Vec<PipelineRow>),
}

impl BlockingStep {
    /// Returns the number of input rows that the step needs, or `None` if it needs all of them. `LIMIT 0 0` needs all
    /// rows, because it counts them.
    pub fn rows_needed(&self) -> Option<usize> {
        match self {
            Self::Limit(window) => (window.count > 0).then(|| window.end()),
            Self::Group(_) | Self::Sort(..) | Self::Output => None,
        }
    }

    pub fn start(&self) -> RowCollector<'_> {
        match self {
            Self::Group(step) => RowCollector::Groups(step, GroupTable::default()),
            Self::Sort(columns, window) => {
                RowCollector::Sorted(columns, *window, FirstItems::new(window.end()))
            }
            Self::Limit(window) => RowCollector::Unsorted(*window, Vec::new()),
            Self::Output => RowCollector::Unsorted(RowWindow::ALL, Vec::new()),
        }
    }
}

impl RowCollector<'_> {
    pub fn add(&mut self, row: PipelineRow, budget: &mut RunBudget) -> Result<(), AggregateError> {
        match self {
            Self::Groups(step, groups) => groups.add(step, &row, budget),
            Self::Sorted(columns, _, first) => first.offer(OrderKey::of(&row, columns), || row, budget),
            Self::Unsorted(window, rows) => {
                if rows.len() < window.end() {
                    budget.reserve(row.memory_bytes())?;
                    rows.push(row);
                }
                Ok(())
            }
        }
    }

    /// Merges in `other`, the untrusted state of another collector. Fails if `other` comes from a different kind of
    /// step, or if a row does not have `width` slots.
    pub fn merge(
        &mut self,
        other: CollectedRows,
        width: usize,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        let fits = |row: &PipelineRow| row.values.len() == width;
        match (self, other) {
            (Self::Groups(step, groups), CollectedRows::Groups(more)) => groups.merge(step, more, budget),
            (Self::Sorted(_, _, first), CollectedRows::Sorted(more)) if more.items().all(fits) => {
                first.merge(more, budget)
            }
            (this @ Self::Unsorted(..), CollectedRows::Unsorted(more)) if more.iter().all(fits) => {
                more.into_iter().try_for_each(|row| this.add(row, budget))
            }
            (Self::Groups(..) | Self::Sorted(..) | Self::Unsorted(..), _) => {
                Err(AggregateError::InvalidPartial)
            }
        }
    }

    pub fn into_partial(self) -> CollectedRows {
        match self {
            Self::Groups(_, groups) => CollectedRows::Groups(groups),
            Self::Sorted(_, _, first) => CollectedRows::Sorted(first),
            Self::Unsorted(_, rows) => CollectedRows::Unsorted(rows),
        }
    }

    /// Returns the step's output rows. Afterwards, `budget` counts only the memory of those rows.
    pub fn into_rows(self, budget: &mut RunBudget) -> Result<Vec<PipelineRow>, AggregateError> {
        let rows = match self {
            Self::Groups(_, groups) => ranked(groups.into_rows(budget)?),
            Self::Sorted(_, window, first) => ranked(window.select(first.into_sorted(budget)?).collect()),
            Self::Unsorted(window, rows) => window.select(rows).collect(),
        };
        budget.release_all();
        budget.reserve(rows_bytes(&rows))?;
        Ok(rows)
    }
}

/// Sets the rank of each row to its position, so that later steps break ties in this order.
fn ranked(mut rows: Vec<PipelineRow>) -> Vec<PipelineRow> {
    for (position, row) in rows.iter_mut().enumerate() {
        row.rank = RowValue::Number(position as f64);
    }
    rows
}
