//! A pipeline that is ready to run, and what its caller needs to know about it.

use indexmap::IndexSet;

use crate::budget::AggregateLimits;
use crate::collector::BlockingStep;
use crate::columns::{PipelineInput, RowLayout};
use crate::run::PipelineRun;
use crate::stage::{PipelineStage, StreamingStep};

/// The steps of FT.AGGREGATE, ready to run.
#[derive(Debug)]
pub struct AggregatePipeline {
    pub(crate) inputs: Vec<PipelineInput>,
    /// The slot of each input, in ascending order.
    pub(crate) input_slots: Vec<usize>,
    /// The existing slots that steps read, up to the first GROUPBY. It shows which loaded properties are used.
    pub(crate) read_slots: IndexSet<usize>,
    pub(crate) loads_all: bool,
    /// The stages, never empty. In a cluster, every node runs the first stage, and the coordinator runs the rest.
    pub(crate) stages: Vec<PipelineStage>,
    pub(crate) output: RowLayout,
}

/// A SORTBY that is the first step and has one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadingSort {
    /// The position of the key in [`AggregatePipeline::inputs`].
    pub input: usize,
    /// True for DESC. Missing values come last in both directions.
    pub descending: bool,
    /// The number of rows that the step needs, including the offset.
    pub rows: usize,
}

impl AggregatePipeline {
    /// Returns what [`PipelineRow::values`](crate::PipelineRow::values) must contain, in order.
    pub fn inputs(&self) -> &[PipelineInput] {
        &self.inputs
    }

    /// Returns `true` if the result depends on [`PipelineRow::others`](crate::PipelineRow::others).
    pub fn needs_others(&self) -> bool {
        let first_group = self.stages.iter().find_map(|stage| match &stage.end {
            BlockingStep::Group(group) => Some(group),
            BlockingStep::Sort(..) | BlockingStep::Limit(_) | BlockingStep::Output => None,
        });
        self.loads_all && first_group.is_none_or(|group| group.reads_all_fields())
    }

    /// Returns `true` if any step reads the loaded property at index `input` of [`Self::inputs`].
    pub fn reads_loaded(&self, input: usize) -> bool {
        self.read_slots.contains(&self.input_slots[input])
    }

    /// Returns `true` if the order in which rows are pushed does not matter, because they are first sorted or grouped.
    pub fn ignores_row_order(&self) -> bool {
        matches!(
            self.stages[0].end,
            BlockingStep::Group(_) | BlockingStep::Sort(..)
        )
    }

    /// Returns `true` if there is neither FILTER nor GROUPBY, so that the total is the number of input rows.
    pub fn counts_input_rows(&self) -> bool {
        let changes_total =
            |stage: &PipelineStage| stage.has_filter() || matches!(stage.end, BlockingStep::Group(_));
        !self.stages.iter().any(changes_total)
    }

    /// Returns the number of input rows after which the result is complete, if that is known in advance.
    pub fn rows_needed(&self) -> Option<usize> {
        let first = &self.stages[0];
        first.end.rows_needed().filter(|_| !first.has_filter())
    }

    /// Describes the first step if it is a SORTBY on a single input. The caller may then push only the
    /// top `rows` rows of that order.
    pub fn leading_sort(&self) -> Option<LeadingSort> {
        let first = &self.stages[0];
        let BlockingStep::Sort(columns, window) = &first.end else {
            return None;
        };
        let ([], [column]) = (first.steps.as_slice(), columns.as_slice()) else {
            return None;
        };
        Some(LeadingSort {
            input: self.input_slots.binary_search(&column.slot).ok()?,
            descending: column.descending,
            rows: window.end(),
        })
    }

    /// Returns the name of each step, for FT.PROFILE.
    pub fn step_names(&self) -> Vec<&'static str> {
        let mut names = Vec::new();
        for stage in &self.stages {
            names.extend(stage.steps.iter().map(|step| match step {
                StreamingStep::Apply { .. } => "Projector",
                StreamingStep::Filter(_) => "Filter",
            }));
            names.extend(match stage.end {
                BlockingStep::Group(_) => Some("Grouper"),
                BlockingStep::Sort(..) => Some("Sorter"),
                BlockingStep::Limit(_) => Some("Pager/Limiter"),
                BlockingStep::Output => None,
            });
        }
        names
    }

    /// Starts a run.
    pub fn start(&self, limits: AggregateLimits) -> PipelineRun<'_> {
        PipelineRun::new(self, limits)
    }
}
