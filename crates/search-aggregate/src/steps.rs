//! Parses the steps as written in the command. Property and parameter names are resolved later, because LOAD and PARAMS
//! may come after the steps that use them.

use crate::columns::MAX_COLUMNS;
use crate::error::{PipelineError, check_count};
use crate::ordering::RowWindow;
use crate::words::{StepReader, list, marked_property, without_at};

/// Maximum number of properties in one SORTBY.
const MAX_SORT_KEYS: usize = 64;

#[derive(Debug)]
pub(crate) enum WrittenStep {
    Apply {
        expression: Vec<u8>,
        alias: Vec<u8>,
    },
    Filter(Vec<u8>),
    Group {
        keys: Vec<Vec<u8>>,
        reducers: Vec<WrittenReducer>,
    },
    /// A SORTBY. Its window comes from MAX or from a LIMIT.
    Sort {
        keys: Vec<WrittenSortKey>,
        window: Option<RowWindow>,
    },
    Limit(RowWindow),
}

#[derive(Debug)]
pub(crate) struct WrittenReducer {
    pub name: Vec<u8>,
    pub arguments: Vec<Vec<u8>>,
    pub alias: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct WrittenSortKey {
    pub name: Vec<u8>,
    pub descending: bool,
}

type StepParser = fn(&mut StepReader<'_>) -> Result<WrittenStep, PipelineError>;

const STEPS: [(&str, StepParser); 5] = [
    ("APPLY", parse_apply),
    ("FILTER", |words| Ok(WrittenStep::Filter(words.word()?.to_vec()))),
    ("GROUPBY", parse_group),
    ("SORTBY", parse_sort),
    ("LIMIT", parse_limit),
];

/// Parses the step at the start of `args`. Returns the step and the number of arguments consumed, or `None` if `args`
/// does not start with a step.
pub(crate) fn parse_step(args: &[&[u8]]) -> Result<Option<(WrittenStep, usize)>, PipelineError> {
    for (keyword, parse) in STEPS {
        let mut words = StepReader::new(keyword.as_bytes(), args);
        if words.accept(keyword) {
            let step = parse(&mut words)?;
            return Ok(Some((step, args.len() - words.rest().len())));
        }
    }
    Ok(None)
}

/// Parses `offset count`.
pub(crate) fn parse_window(words: &mut StepReader<'_>) -> Result<RowWindow, PipelineError> {
    Ok(RowWindow {
        offset: words.count()?,
        count: words.count()?,
    })
}

/// Parses all of `words` as one or more of `property [ASC | DESC]`. `read_name` reads the property.
pub(crate) fn parse_sort_keys<'a>(
    words: &mut StepReader<'a>,
    read_name: fn(&mut StepReader<'a>) -> Result<&'a [u8], PipelineError>,
) -> Result<Vec<WrittenSortKey>, PipelineError> {
    let mut keys = Vec::new();
    while keys.is_empty() || !words.rest().is_empty() {
        keys.push(WrittenSortKey {
            name: read_name(words)?.to_vec(),
            descending: !words.accept("ASC") && words.accept("DESC"),
        });
        check_count("sort keys", keys.len(), MAX_SORT_KEYS)?;
    }
    Ok(keys)
}

/// Parses `expression [AS alias]`. The alias defaults to the text of the expression.
fn parse_apply(words: &mut StepReader<'_>) -> Result<WrittenStep, PipelineError> {
    let expression = words.word()?;
    let alias = words.alias()?.unwrap_or(expression);
    Ok(WrittenStep::Apply {
        expression: expression.to_vec(),
        alias: alias.to_vec(),
    })
}

fn parse_limit(words: &mut StepReader<'_>) -> Result<WrittenStep, PipelineError> {
    let window = parse_window(words)?;
    if window.count == 0 && window.offset > 0 {
        return Err(words.bad("The offset must be 0 if the count is 0"));
    }
    Ok(WrittenStep::Limit(window))
}

fn parse_sort(words: &mut StepReader<'_>) -> Result<WrittenStep, PipelineError> {
    let keys = parse_sort_keys(&mut list(words)?, marked_property)?;
    // MAX 0 means the same as no MAX.
    let max = if words.accept("MAX") { words.count()? } else { 0 };
    Ok(WrittenStep::Sort {
        keys,
        window: (max > 0).then_some(RowWindow::first(max)),
    })
}

fn parse_group(words: &mut StepReader<'_>) -> Result<WrittenStep, PipelineError> {
    let mut names = list(words)?;
    let keys = (0..names.rest().len())
        .map(|_| marked_property(&mut names).map(<[u8]>::to_vec))
        .collect::<Result<_, _>>()?;
    let mut reducers = Vec::new();
    while words.accept("REDUCE") {
        let name = words.word()?.to_vec();
        let arguments = list(words)?.rest().iter().map(|word| word.to_vec());
        let arguments: Vec<_> = arguments.collect();
        let alias = words
            .alias()?
            .map_or_else(|| default_alias(&name, &arguments), <[u8]>::to_vec);
        reducers.push(WrittenReducer {
            name,
            arguments,
            alias,
        });
        check_count("reducers", reducers.len(), MAX_COLUMNS)?;
    }
    Ok(WrittenStep::Group { keys, reducers })
}

/// Returns the name that Redis gives to a reducer without AS, such as `__generated_aliasquantileprice,0.5`.
fn default_alias(reducer: &[u8], arguments: &[Vec<u8>]) -> Vec<u8> {
    let arguments: Vec<_> = arguments.iter().map(|argument| without_at(argument)).collect();
    [b"__generated_alias", reducer, &arguments.join(&b',')]
        .concat()
        .to_ascii_lowercase()
}
