//! The per-group state of a reducer. Merging two states gives the state for their combined rows.
//!
//! Must not know: rows, slots.

use std::collections::BTreeSet;

use holdfast_base_algorithms::hll;
use serde::{Deserialize, Serialize};

use super::summary::{NumberStatistic, NumberSummary};
use crate::budget::RunBudget;
use crate::error::AggregateError;
use crate::ordering::{FirstItems, OrderKey, RowWindow};
use crate::value::RowValue;

/// Size of the first node that a `BTreeSet` allocates, in bytes. A node has room for 11 values.
const SET_NODE_BYTES: usize = 11 * size_of::<RowValue>();

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ReducerState {
    Count(u64),
    CountDistinct(BTreeSet<RowValue>),
    /// A HyperLogLog, as PFADD stores it.
    Estimate(Vec<u8>),
    List(BTreeSet<RowValue>),
    Statistic(NumberStatistic, NumberSummary),
    /// The requested quantile as a fraction, and all numbers seen so far.
    Quantile(f64, Vec<f64>),
    First(FirstItems<RowValue>),
    Sample(FirstItems<RowValue>),
    Collect {
        entries: FirstItems<RowValue>,
        distinct: bool,
        window: RowWindow,
    },
}

impl ReducerState {
    /// Adds one row's `value` to the state. `key` computes that row's sort key, for the reducers that order their rows.
    ///
    /// The numeric reducers and TOLIST treat an array as several values.
    pub fn add(
        &mut self,
        value: &RowValue,
        key: impl FnOnce() -> OrderKey,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        let numbers = value.elements().iter().filter_map(RowValue::number);
        match self {
            Self::Count(count) => *count = count.saturating_add(1),
            Self::CountDistinct(values) => insert_all(values, [value], budget)?,
            Self::List(values) => insert_all(values, value.elements(), budget)?,
            Self::Statistic(_, summary) => value.elements().iter().for_each(|element| summary.add(element)),
            Self::Quantile(_, all) => append_numbers(all, numbers, budget)?,
            Self::First(first) => first.offer(key(), || value.or_null(), budget)?,
            Self::Collect { entries, .. } => entries.offer(key(), || value.clone(), budget)?,
            Self::Estimate(_) | Self::Sample(_) if !value.exists() => {}
            Self::Estimate(sketch) => add_to_sketch(sketch, value, budget)?,
            Self::Sample(sample) => sample.offer(OrderKey::random(), || value.clone(), budget)?,
        }
        Ok(())
    }

    /// Merges in `other`, an untrusted state of the same reducer. The reducer arguments stored in `other`, such as the
    /// quantile's fraction, are ignored.
    pub fn merge(&mut self, other: Self, budget: &mut RunBudget) -> Result<(), AggregateError> {
        match (self, other) {
            (Self::Count(count), Self::Count(more)) => *count = count.saturating_add(more),
            (Self::CountDistinct(values), Self::CountDistinct(more))
            | (Self::List(values), Self::List(more)) => {
                insert_all(values, &more, budget)?;
            }
            (Self::Estimate(sketch), Self::Estimate(more)) => merge_sketches(sketch, &more, budget)?,
            (Self::Statistic(_, summary), Self::Statistic(_, more)) => summary.merge(&more),
            (Self::Quantile(_, all), Self::Quantile(_, more)) => append_numbers(all, more, budget)?,
            (Self::First(items), Self::First(more))
            | (Self::Sample(items), Self::Sample(more))
            | (Self::Collect { entries: items, .. }, Self::Collect { entries: more, .. }) => {
                items.merge(more, budget)?
            }
            (
                Self::Count(_)
                | Self::CountDistinct(_)
                | Self::Estimate(_)
                | Self::List(_)
                | Self::Statistic(..)
                | Self::Quantile(..)
                | Self::First(_)
                | Self::Sample(_)
                | Self::Collect { .. },
                _,
            ) => return Err(AggregateError::InvalidPartial),
        }
        Ok(())
    }

    /// Returns the result for the group.
    pub fn finish(self, budget: &mut RunBudget) -> Result<RowValue, AggregateError> {
        budget.spend(size_of::<Self>())?;
        Ok(match self {
            Self::Count(count) => RowValue::Number(count as f64),
            Self::CountDistinct(values) => RowValue::Number(values.len() as f64),
            Self::Estimate(sketch) => {
                budget.spend(sketch.len())?;
                RowValue::Number(hll::count(&sketch).map_err(|_| AggregateError::InvalidPartial)? as f64)
            }
            Self::List(values) => RowValue::Array(values.into_iter().collect()),
            Self::Statistic(statistic, summary) => summary.get(statistic),
            Self::Quantile(fraction, numbers) => RowValue::Number(nearest_rank(numbers, fraction)),
            Self::First(first) => first.into_sorted(budget)?.pop().unwrap_or(RowValue::Null),
            Self::Sample(sample) => RowValue::Array(sample.into_sorted(budget)?),
            Self::Collect {
                entries,
                distinct,
                window,
            } => {
                let mut seen = BTreeSet::new();
                let entries = entries
                    .into_sorted(budget)?
                    .into_iter()
                    .filter(|entry| !distinct || seen.insert(entry.clone()));
                RowValue::Array(window.select(entries).collect())
            }
        })
    }
}

/// Inserts `values` into `set`, skipping missing and null values, and counts the added memory against `budget`.
fn insert_all<'a>(
    set: &mut BTreeSet<RowValue>,
    values: impl IntoIterator<Item = &'a RowValue>,
    budget: &mut RunBudget,
) -> Result<(), AggregateError> {
    for value in values {
        budget.spend(value.memory_bytes())?;
        if value.exists() && !set.contains(value) {
            // The first value allocates a whole node. Later values count an extra slot, as B-tree nodes
            // can be half empty.
            let overhead = if set.is_empty() {
                SET_NODE_BYTES
            } else {
                size_of::<RowValue>()
            };
            budget.reserve(value.memory_bytes() + overhead)?;
            set.insert(value.clone());
        }
    }
    Ok(())
}

/// Appends `numbers` to `all`. Skips NaN, because it cannot be ordered.
fn append_numbers(
    all: &mut Vec<f64>,
    numbers: impl IntoIterator<Item = f64>,
    budget: &mut RunBudget,
) -> Result<(), AggregateError> {
    for number in numbers.into_iter().filter(|number| !number.is_nan()) {
        budget.reserve(size_of::<f64>())?;
        all.push(number);
    }
    Ok(())
}

/// Returns the `fraction` quantile of `numbers` by the nearest-rank method, or NaN if `numbers` is empty.
fn nearest_rank(mut numbers: Vec<f64>, fraction: f64) -> f64 {
    if numbers.is_empty() {
        return f64::NAN;
    }
    // Scale down slightly before `ceil` to cancel rounding errors: in floating point, 0.07 * 100 is just above 7.
    let rank = (fraction * numbers.len() as f64 * (1.0 - 2.0 * f64::EPSILON)).ceil() as usize;
    let index = rank.clamp(1, numbers.len()) - 1;
    *numbers.select_nth_unstable_by(index, f64::total_cmp).1
}

fn add_to_sketch(
    sketch: &mut Vec<u8>,
    value: &RowValue,
    budget: &mut RunBudget,
) -> Result<(), AggregateError> {
    let mut element = Vec::new();
    push_identity(&mut element, value);
    update_sketch(sketch, budget, |sketch| {
        hll::add(sketch, &element, hll::DEFAULT_SPARSE_MAX_BYTES).map(drop)
    })
}

fn merge_sketches(sketch: &mut Vec<u8>, other: &[u8], budget: &mut RunBudget) -> Result<(), AggregateError> {
    budget.spend(hll::REGISTERS)?;
    update_sketch(sketch, budget, |sketch| {
        let mut union = hll::Union::default();
        union.add(sketch)?;
        union.add(other)?;
        union.merge_into(sketch, hll::DEFAULT_SPARSE_MAX_BYTES)
    })
}

/// Runs `update`, and counts the growth of the sketch. Only a sketch from another node can make it fail.
fn update_sketch(
    sketch: &mut Vec<u8>,
    budget: &mut RunBudget,
    update: impl FnOnce(&mut Vec<u8>) -> Result<(), hll::HllError>,
) -> Result<(), AggregateError> {
    budget.release(sketch.len());
    update(sketch).map_err(|_| AggregateError::InvalidPartial)?;
    budget.reserve(sketch.len())
}

/// Appends a canonical encoding of `value` for hashing. Equal values have the same encoding on every node, and
/// different values have different encodings.
fn push_identity(out: &mut Vec<u8>, value: &RowValue) {
    let mut header = |tag: u8, word: u64| {
        out.push(tag);
        out.extend_from_slice(&word.to_le_bytes());
    };
    match value {
        RowValue::Missing | RowValue::Null => header(0, 0),
        RowValue::Number(number) if number.is_nan() => header(1, 0),
        // Adding zero turns -0 into 0.
        RowValue::Number(number) => header(2, (number + 0.0).to_bits()),
        RowValue::Integer(integer) => {
            header(2, (*integer as f64).to_bits());
            if value.rounding_error() != 0.0 {
                header(6, value.rounding_error().to_bits());
            }
        }
        RowValue::Bytes(bytes) => {
            header(3, bytes.len() as u64);
            out.extend_from_slice(bytes);
        }
        RowValue::Array(elements) => {
            header(4, elements.len() as u64);
            elements.iter().for_each(|element| push_identity(out, element));
        }
        RowValue::Map(entries) => {
            header(5, entries.len() as u64);
            for (name, value) in entries {
                push_identity(out, &RowValue::Bytes(name.clone()));
                push_identity(out, value);
            }
        }
    }
}
