//! GROUPBY: finds the groups of each row, and updates their reducers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};

use crate::budget::RunBudget;
use crate::columns::{ColumnResolver, RowLayout};
use crate::error::{AggregateError, PipelineError};
use crate::expression::ExpressionNames;
use crate::reducers::{GroupReducer, ReducerState};
use crate::row::PipelineRow;
use crate::steps::WrittenReducer;
use crate::value::{RowValue, values_bytes};

/// Estimated memory per group, excluding its key values and reducer states, in bytes.
const GROUP_OVERHEAD_BYTES: usize = 128;

/// Maximum number of groups that one row may join. A row with array keys joins one group per combination of elements.
const MAX_GROUPS_PER_ROW: usize = 1_000_000;

/// A GROUPBY whose property names are resolved to slots. Each output row holds the keys, then the reducer results.
#[derive(Debug)]
pub(crate) struct GroupStep {
    key_slots: Vec<usize>,
    reducers: Vec<GroupReducer>,
    input_layout: RowLayout,
}

/// The groups so far. They are ordered by key, so that the result does not depend on the order of the rows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupTable(BTreeMap<Vec<RowValue>, Vec<ReducerState>>);

impl GroupStep {
    /// Resolves the property names of a GROUPBY to slots. Afterwards `names` describes the step's output rows.
    pub fn resolve(
        keys: &[Vec<u8>],
        reducers: &[WrittenReducer],
        names: &mut ColumnResolver<'_>,
    ) -> Result<Self, PipelineError> {
        let mut output = RowLayout::default();
        for name in keys.iter().chain(reducers.iter().map(|reducer| &reducer.alias)) {
            output.define_once(name)?;
        }
        Ok(Self {
            key_slots: keys
                .iter()
                .map(|key| names.property(key))
                .collect::<Result<_, _>>()?,
            reducers: reducers
                .iter()
                .map(|reducer| GroupReducer::resolve(reducer, names))
                .collect::<Result<_, _>>()?,
            input_layout: names.enter_groups(output),
        })
    }

    /// Returns the number of slots in the rows that the step consumes.
    pub fn input_width(&self) -> usize {
        self.input_layout.width()
    }

    pub fn reads_all_fields(&self) -> bool {
        self.reducers.iter().any(GroupReducer::reads_all_fields)
    }

    /// Adds a row to the reducer states of one group.
    fn reduce(
        &self,
        states: &mut [ReducerState],
        row: &PipelineRow,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        (self.reducers.iter().zip(states))
            .try_for_each(|(reducer, state)| reducer.add(state, row, &self.input_layout, budget))
    }
}

impl GroupTable {
    /// Adds `row` to its group. If its keys are arrays, the row joins one group per combination of their elements.
    pub fn add(
        &mut self,
        step: &GroupStep,
        row: &PipelineRow,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        // Fast path: most rows have a single scalar key and join an existing group, so the key need not be copied.
        if let [slot] = step.key_slots[..]
            && let key @ [RowValue::Number(_) | RowValue::Integer(_) | RowValue::Bytes(_)] =
                &row.values[slot..=slot]
            && let Some(states) = self.0.get_mut(key)
        {
            budget.spend(values_bytes(key) + size_of_val(states.as_slice()))?;
            return step.reduce(states, row, budget);
        }
        let choices = |key: usize| row.values[step.key_slots[key]].elements();
        // Limit the combinations explicitly. Duplicate array elements create no new groups, so the memory limit alone
        // would not bound the loop below.
        let combinations = (0..step.key_slots.len())
            .map(|key| choices(key).len().max(1))
            .fold(1, usize::saturating_mul);
        if combinations > MAX_GROUPS_PER_ROW {
            return Err(AggregateError::TooManyCombinations(MAX_GROUPS_PER_ROW));
        }
        let mut chosen = smallvec::SmallVec::<usize, 8>::from_elem(0, step.key_slots.len());
        loop {
            let key = chosen.iter().enumerate().map(|(key, &element)| {
                choices(key)
                    .get(element)
                    .map_or(RowValue::Null, RowValue::or_null)
            });
            let states = self.states(step, key.collect(), budget)?;
            step.reduce(states, row, budget)?;
            let Some(next) = (0..chosen.len()).rfind(|&key| chosen[key] + 1 < choices(key).len()) else {
                return Ok(());
            };
            chosen[next] += 1;
            chosen[next + 1..].fill(0);
        }
    }

    /// Merges in the groups of `other`, which is untrusted. Fails if their keys or reducers do not match `step`.
    pub fn merge(
        &mut self,
        step: &GroupStep,
        other: Self,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        for (key, more) in other.0 {
            if key.len() != step.key_slots.len() || more.len() != step.reducers.len() {
                return Err(AggregateError::InvalidPartial);
            }
            for (state, more) in self.states(step, key, budget)?.iter_mut().zip(more) {
                state.merge(more, budget)?;
            }
        }
        Ok(())
    }

    /// Returns one row for each group.
    pub fn into_rows(self, budget: &mut RunBudget) -> Result<Vec<PipelineRow>, AggregateError> {
        let mut rows = Vec::with_capacity(self.0.len());
        for (mut values, states) in self.0 {
            values.reserve_exact(states.len());
            for state in states {
                values.push(state.finish(budget)?);
            }
            rows.push(PipelineRow {
                values,
                ..PipelineRow::default()
            });
        }
        Ok(rows)
    }

    /// Returns the reducer states of the group for `key`, creating the group if needed.
    fn states(
        &mut self,
        step: &GroupStep,
        key: Vec<RowValue>,
        budget: &mut RunBudget,
    ) -> Result<&mut [ReducerState], AggregateError> {
        let bytes =
            GROUP_OVERHEAD_BYTES + values_bytes(&key) + step.reducers.len() * size_of::<ReducerState>();
        match self.0.entry(key) {
            Entry::Occupied(group) => {
                budget.spend(bytes)?;
                Ok(group.into_mut())
            }
            Entry::Vacant(group) => {
                budget.reserve(bytes)?;
                Ok(group.insert(
                    step.reducers
                        .iter()
                        .map(|reducer| reducer.empty.clone())
                        .collect(),
                ))
            }
        }
    }
}
