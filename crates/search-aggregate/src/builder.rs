//! Collects the steps of a command, and turns them into the stages of a pipeline.

use crate::collector::BlockingStep;
use crate::columns::{ColumnResolver, PipelineScope};
use crate::error::{PipelineError, check_count};
use crate::expression;
use crate::groups::GroupStep;
use crate::ordering::RowWindow;
use crate::pipeline::AggregatePipeline;
use crate::reducers::resolve_order;
use crate::stage::{PipelineStage, StreamingStep};
use crate::steps::{WrittenStep, parse_step};

/// Maximum number of steps in a pipeline. It also limits how deeply reducers can nest values.
const MAX_STEPS: usize = 128;

/// The rows that a SORTBY keeps if it has neither MAX nor LIMIT.
const DEFAULT_SORT_WINDOW: RowWindow = RowWindow::first(10);

/// Collects the steps of a command, in their order.
#[derive(Debug, Default)]
pub struct PipelineBuilder {
    loaded: Vec<Vec<u8>>,
    loads_all: bool,
    steps: Vec<WrittenStep>,
}

impl PipelineBuilder {
    /// Adds a property that the caller supplies and the reply includes: a LOAD field, a vector distance or a score.
    /// `name` has no `@`, and is the property's alias if it has one. A repeated name is ignored.
    pub fn load(&mut self, name: &[u8]) {
        self.loaded.push(name.to_vec());
    }

    /// Records `LOAD *`. Steps may then read any property.
    pub fn load_all(&mut self) {
        self.loads_all = true;
    }

    /// Returns `true` if there is a GROUPBY, after which LOAD is not allowed.
    pub fn has_groups(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step, WrittenStep::Group { .. }))
    }

    /// Parses the step at the start of `args`: GROUPBY, SORTBY, APPLY, FILTER or LIMIT. Returns the number of arguments
    /// consumed, including the keyword, or `None` if `args` does not start with one of these keywords.
    ///
    /// # Errors
    /// Fails if the arguments are invalid, or if there are too many steps.
    pub fn parse_step(&mut self, args: &[&[u8]]) -> Result<Option<usize>, PipelineError> {
        let Some((step, length)) = parse_step(args)? else {
            return Ok(None);
        };
        match step {
            WrittenStep::Limit(window) => self.add_limit(window),
            WrittenStep::Sort { keys, window } => {
                let window = window.or(self.take_last_limit());
                self.steps.push(WrittenStep::Sort { keys, window });
            }
            WrittenStep::Apply { .. } | WrittenStep::Filter(_) | WrittenStep::Group { .. } => {
                self.steps.push(step)
            }
        }
        check_count("steps", self.steps.len(), MAX_STEPS)?;
        Ok(Some(length))
    }

    /// Parses the expressions and resolves all names.
    ///
    /// # Errors
    /// Fails if an expression or a reducer is invalid, or if a step reads a property that is not available.
    pub fn build(self, scope: &dyn PipelineScope) -> Result<AggregatePipeline, PipelineError> {
        let mut names = ColumnResolver::new(scope, self.loaded, self.loads_all)?;
        let mut stages = resolve_stages(&self.steps, &mut names)?;
        set_widths(&mut stages, names.layout.width());
        let (inputs, input_slots) = names.inputs.into_iter().unzip();
        Ok(AggregatePipeline {
            inputs,
            input_slots,
            read_slots: names.read_slots,
            loads_all: self.loads_all,
            stages,
            output: names.layout,
        })
    }

    /// Adds a LIMIT. If only APPLY steps separate it from the preceding SORTBY, it becomes that SORTBY's window instead
    /// of a step. If a FILTER is also in between, a SORTBY without a window keeps all rows instead of the default 10.
    fn add_limit(&mut self, limit: RowWindow) {
        let mut is_filtered = false;
        for step in self.steps.iter_mut().rev() {
            match step {
                WrittenStep::Apply { .. } => {}
                WrittenStep::Filter(_) => is_filtered = true,
                WrittenStep::Sort { window, .. } if is_filtered => {
                    window.get_or_insert(RowWindow::ALL);
                    break;
                }
                WrittenStep::Sort { window, .. } => {
                    *window = Some(limit);
                    return;
                }
                WrittenStep::Group { .. } | WrittenStep::Limit(_) => break,
            }
        }
        self.steps.push(WrittenStep::Limit(limit));
    }

    /// Removes the last step if it is a LIMIT, and returns its window. A following SORTBY uses that window, because
    /// clients that send `LIMIT ... SORTBY` expect a page of the sorted rows.
    fn take_last_limit(&mut self) -> Option<RowWindow> {
        let &WrittenStep::Limit(window) = self.steps.last()? else {
            return None;
        };
        self.steps.pop();
        Some(window)
    }
}

fn resolve_stages(
    written: &[WrittenStep],
    names: &mut ColumnResolver<'_>,
) -> Result<Vec<PipelineStage>, PipelineError> {
    let (mut stages, mut steps) = (Vec::new(), Vec::new());
    for step in written {
        let end = match step {
            WrittenStep::Apply { expression, alias } => {
                let expression = expression::parse(expression, names)?;
                steps.push(StreamingStep::Apply {
                    expression,
                    slot: names.layout.define(alias)?,
                });
                continue;
            }
            WrittenStep::Filter(expression) => {
                steps.push(StreamingStep::Filter(expression::parse(expression, names)?));
                continue;
            }
            WrittenStep::Group { keys, reducers } => {
                BlockingStep::Group(GroupStep::resolve(keys, reducers, names)?)
            }
            WrittenStep::Sort { keys, window } => {
                BlockingStep::Sort(resolve_order(keys, names)?, window.unwrap_or(DEFAULT_SORT_WINDOW))
            }
            WrittenStep::Limit(window) => BlockingStep::Limit(*window),
        };
        stages.push(PipelineStage {
            steps: std::mem::take(&mut steps),
            end,
            width: 0,
        });
    }
    if stages.is_empty() || !steps.is_empty() {
        stages.push(PipelineStage {
            steps,
            end: BlockingStep::Output,
            width: 0,
        });
    }
    Ok(stages)
}

/// Sets the number of slots in each stage's rows. It works backwards, because steps can keep adding slots until the
/// next GROUPBY or the end of the pipeline.
fn set_widths(stages: &mut [PipelineStage], output_width: usize) {
    let mut width = output_width;
    for stage in stages.iter_mut().rev() {
        if let BlockingStep::Group(group) = &stage.end {
            width = group.input_width();
        }
        stage.width = width;
    }
}
