//! Tests of whole pipelines, through the public interface.

mod limits;
mod model;
mod steps;

use holdfast_search_aggregate::{
    AggregateError, AggregateLimits, AggregatePipeline, AggregateRows, PipelineBuilder, PipelineError,
    PipelineInput, PipelineRow, PipelineRun, PipelineScope, RowValue,
};

const NO_LIMITS: AggregateLimits = AggregateLimits {
    memory_bytes: usize::MAX,
    deadline: None,
    must_stop: || false,
};

/// A key and its properties.
type TestDocument = (String, Vec<(&'static str, RowValue)>);

/// A schema with the fields `k`, `n` and `t`, and the parameter `$two`.
struct TestScope;

impl PipelineScope for TestScope {
    fn has_property(&self, name: &[u8]) -> bool {
        matches!(name, b"k" | b"n" | b"t")
    }

    fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        (name == b"two").then_some(b"2")
    }
}

fn text(text: &str) -> RowValue {
    RowValue::Bytes(text.into())
}

/// Builds a pipeline from words that are separated by spaces. LOAD takes one name or `*`, without a count.
fn build(command: &str) -> Result<AggregatePipeline, PipelineError> {
    let words: Vec<_> = command.split_whitespace().map(str::as_bytes).collect();
    let (mut builder, mut rest) = (PipelineBuilder::default(), words.as_slice());
    while !rest.is_empty() {
        match rest {
            [b"LOAD", b"*", ..] => builder.load_all(),
            [b"LOAD", name, ..] => builder.load(name),
            _ => {
                rest = &rest[builder.parse_step(rest)?.expect("a step")..];
                continue;
            }
        }
        rest = &rest[2..];
    }
    builder.build(&TestScope)
}

fn feed<'a>(
    pipeline: &'a AggregatePipeline,
    documents: &[TestDocument],
    limits: AggregateLimits,
) -> Result<PipelineRun<'a>, AggregateError> {
    let mut run = pipeline.start(limits);
    for (key, properties) in documents {
        let values = pipeline.inputs().iter().map(|input| match input {
            PipelineInput::Loaded(name) | PipelineInput::Implicit(name) => {
                let found = properties.iter().find(|(known, _)| known.as_bytes() == name);
                found.map(|(_, value)| value.clone()).unwrap_or_default()
            }
            PipelineInput::MatchedTerms => RowValue::Array(vec![text("red"), text("fox")]),
        });
        let others = properties.iter().filter(|_| pipeline.needs_others());
        let others = others
            .map(|(name, value)| (name.as_bytes().to_vec(), value.clone()))
            .collect();
        if !run.push(PipelineRow {
            rank: text(key),
            values: values.collect(),
            others,
        })? {
            break;
        }
    }
    Ok(run)
}

/// Returns the total and the rows, such as `2: k=a n=1; k=b n=[2 3]`.
fn show_rows(rows: AggregateRows) -> String {
    let total = rows.total();
    format!(
        "{total}: {}",
        rows.map(|row| show_entries(&row)).collect::<Vec<_>>().join("; ")
    )
}

fn show_entries(entries: &[(Vec<u8>, RowValue)]) -> String {
    let entries = entries
        .iter()
        .map(|(name, value)| format!("{}={}", name.escape_ascii(), show(value)));
    entries.collect::<Vec<_>>().join(" ")
}

fn show(value: &RowValue) -> String {
    match value {
        RowValue::Missing => "missing".into(),
        RowValue::Null => "null".into(),
        RowValue::Number(_) | RowValue::Integer(_) | RowValue::Bytes(_) => {
            value.text().expect("a scalar").escape_ascii().to_string()
        }
        RowValue::Array(elements) => format!("[{}]", elements.iter().map(show).collect::<Vec<_>>().join(" ")),
        RowValue::Map(entries) => format!("{{{}}}", show_entries(entries)),
    }
}
