//! The reducers of GROUPBY: their arguments, and the value that each takes from a row.

mod state;
mod summary;

use std::collections::BTreeSet;

use holdfast_base_algorithms::hll;
use holdfast_base_algorithms::numeric::parse_f64;

pub(crate) use self::state::ReducerState;
use self::summary::{NumberStatistic, NumberSummary};
use crate::budget::RunBudget;
use crate::columns::{ColumnResolver, RowLayout};
use crate::error::{AggregateError, PipelineError, quote};
use crate::expression::ExpressionNames;
use crate::ordering::{FirstItems, OrderKey, RowWindow, SortColumn};
use crate::row::PipelineRow;
use crate::steps::{WrittenReducer, WrittenSortKey, parse_sort_keys, parse_window};
use crate::value::RowValue;
use crate::words::{StepReader, list, marked_property, property};

/// A REDUCE clause whose property names are resolved to slots.
#[derive(Debug)]
pub(crate) struct GroupReducer {
    source: ReducerSource,
    /// The order of the rows, for FIRST_VALUE and COLLECT.
    order: Vec<SortColumn>,
    /// The reducer's initial state, which is cloned for each new group.
    pub empty: ReducerState,
}

/// The value that a reducer takes from each row.
#[derive(Debug)]
enum ReducerSource {
    Nothing,
    Property(usize),
    /// A map of the listed properties, each given as its name and slot.
    Fields(Vec<(Vec<u8>, usize)>),
    /// A map of all properties.
    AllFields,
}

type ParsedReducer = Result<GroupReducer, PipelineError>;
type ReducerParser = fn(&mut StepReader<'_>, &mut ColumnResolver<'_>) -> ParsedReducer;

const REDUCERS: [(&str, ReducerParser); 13] = [
    ("COUNT", |_, _| {
        Ok(unordered(ReducerSource::Nothing, ReducerState::Count(0)))
    }),
    ("COUNT_DISTINCT", |words, names| {
        plain(words, names, ReducerState::CountDistinct(BTreeSet::new()))
    }),
    ("COUNT_DISTINCTISH", |words, names| {
        plain(words, names, ReducerState::Estimate(hll::new_sparse()))
    }),
    ("TOLIST", |words, names| {
        plain(words, names, ReducerState::List(BTreeSet::new()))
    }),
    ("SUM", |words, names| {
        statistic(words, names, NumberStatistic::Sum)
    }),
    ("AVG", |words, names| {
        statistic(words, names, NumberStatistic::Average)
    }),
    ("MIN", |words, names| {
        statistic(words, names, NumberStatistic::Minimum)
    }),
    ("MAX", |words, names| {
        statistic(words, names, NumberStatistic::Maximum)
    }),
    ("STDDEV", |words, names| {
        statistic(words, names, NumberStatistic::StandardDeviation)
    }),
    ("QUANTILE", quantile),
    ("FIRST_VALUE", first_value),
    ("RANDOM_SAMPLE", random_sample),
    ("COLLECT", collect),
];

impl GroupReducer {
    pub fn resolve(written: &WrittenReducer, names: &mut ColumnResolver<'_>) -> ParsedReducer {
        let (name, parse) = REDUCERS
            .into_iter()
            .find(|(name, _)| written.name.eq_ignore_ascii_case(name.as_bytes()))
            .ok_or_else(|| PipelineError::UnknownReducer(quote(&written.name)))?;
        let arguments: Vec<_> = written.arguments.iter().map(Vec::as_slice).collect();
        let mut words = StepReader::new(name.as_bytes(), &arguments);
        let reducer = parse(&mut words, names)?;
        match words.rest().first() {
            Some(word) => Err(words.bad(format!("Unknown argument `{}`", quote(word)))),
            None => Ok(reducer),
        }
    }

    /// Returns `true` if the reducer reads every property of a row, including those from `LOAD *`.
    pub fn reads_all_fields(&self) -> bool {
        matches!(self.source, ReducerSource::AllFields)
    }

    /// Adds `row` to `state`, the reducer's state for the row's group. `layout` gives the names of the row's slots.
    pub fn add(
        &self,
        state: &mut ReducerState,
        row: &PipelineRow,
        layout: &RowLayout,
        budget: &mut RunBudget,
    ) -> Result<(), AggregateError> {
        let value = match &self.source {
            ReducerSource::Nothing => &RowValue::Null,
            ReducerSource::Property(slot) => &row.values[*slot],
            ReducerSource::Fields(fields) => &RowValue::Map(
                fields
                    .iter()
                    .filter(|(_, slot)| !matches!(row.values[*slot], RowValue::Missing))
                    .map(|(name, slot)| (name.clone(), row.values[*slot].clone()))
                    .collect(),
            ),
            ReducerSource::AllFields => {
                &RowValue::Map(layout.name_values(row.values.clone(), row.others.clone()))
            }
        };
        budget.spend(value.memory_bytes())?;
        state.add(value, || OrderKey::of(row, &self.order), budget)
    }
}

/// Resolves the keys of a SORTBY. Drops a repeated key, because it costs memory and cannot change the order.
pub(crate) fn resolve_order(
    keys: &[WrittenSortKey],
    names: &mut ColumnResolver<'_>,
) -> Result<Vec<SortColumn>, PipelineError> {
    let mut order = Vec::<SortColumn>::new();
    for key in keys {
        let slot = names.property(&key.name)?;
        if order.iter().all(|column| column.slot != slot) {
            order.push(SortColumn {
                slot,
                descending: key.descending,
            });
        }
    }
    Ok(order)
}

fn unordered(source: ReducerSource, empty: ReducerState) -> GroupReducer {
    GroupReducer {
        source,
        order: Vec::new(),
        empty,
    }
}

fn source(
    words: &mut StepReader<'_>,
    names: &mut ColumnResolver<'_>,
) -> Result<ReducerSource, PipelineError> {
    names.property(property(words)?).map(ReducerSource::Property)
}

/// Parses `property`.
fn plain(words: &mut StepReader<'_>, names: &mut ColumnResolver<'_>, empty: ReducerState) -> ParsedReducer {
    Ok(unordered(source(words, names)?, empty))
}

fn statistic(
    words: &mut StepReader<'_>,
    names: &mut ColumnResolver<'_>,
    statistic: NumberStatistic,
) -> ParsedReducer {
    plain(
        words,
        names,
        ReducerState::Statistic(statistic, NumberSummary::EMPTY),
    )
}

/// Parses `property fraction`.
fn quantile(words: &mut StepReader<'_>, names: &mut ColumnResolver<'_>) -> ParsedReducer {
    let source = source(words, names)?;
    let fraction = parse_f64(words.word()?)
        .filter(|fraction| (0.0..=1.0).contains(fraction))
        .ok_or_else(|| words.bad("Percentage must be between 0.0 and 1.0"))?;
    Ok(unordered(source, ReducerState::Quantile(fraction, Vec::new())))
}

/// Parses `property size`.
fn random_sample(words: &mut StepReader<'_>, names: &mut ColumnResolver<'_>) -> ParsedReducer {
    Ok(unordered(
        source(words, names)?,
        ReducerState::Sample(FirstItems::new(words.count()?)),
    ))
}

/// Parses `property [BY property [ASC | DESC] ...]`.
fn first_value(words: &mut StepReader<'_>, names: &mut ColumnResolver<'_>) -> ParsedReducer {
    let mut reducer = plain(words, names, ReducerState::First(FirstItems::new(1)))?;
    if words.accept("BY") {
        reducer.order = resolve_order(&parse_sort_keys(words, property)?, names)?;
    }
    Ok(reducer)
}

/// Parses `FIELDS (* | count property ...) [DISTINCT] [SORTBY count key ...] [LIMIT offset count]`.
fn collect(words: &mut StepReader<'_>, names: &mut ColumnResolver<'_>) -> ParsedReducer {
    if !words.accept("FIELDS") {
        return Err(words.bad("FIELDS is required"));
    }
    let source = collected_fields(words, names)?;
    let distinct = words.accept("DISTINCT");
    let mut order = Vec::new();
    if words.accept("SORTBY") {
        order = resolve_order(&parse_sort_keys(&mut list(words)?, marked_property)?, names)?;
    }
    let window = if words.accept("LIMIT") {
        parse_window(words)?
    } else {
        RowWindow::ALL
    };
    // With DISTINCT, keep every entry. Duplicates are only removed at the end, so any entry may end up in the window.
    let entries = FirstItems::new(if distinct { usize::MAX } else { window.end() });
    Ok(GroupReducer {
        source,
        order,
        empty: ReducerState::Collect {
            entries,
            distinct,
            window,
        },
    })
}

fn collected_fields(
    words: &mut StepReader<'_>,
    names: &mut ColumnResolver<'_>,
) -> Result<ReducerSource, PipelineError> {
    if words.accept("*") {
        return Ok(ReducerSource::AllFields);
    }
    let mut listed = list(words)?;
    if listed.rest().len() == 1 && listed.accept("*") {
        return Ok(ReducerSource::AllFields);
    }
    let (mut fields, mut seen) = (Vec::new(), RowLayout::default());
    while fields.is_empty() || !listed.rest().is_empty() {
        let name = property(&mut listed)?;
        seen.define_once(name)?;
        fields.push((name.to_vec(), names.property(name)?));
    }
    Ok(ReducerSource::Fields(fields))
}
