//! The options HIGHLIGHT and SUMMARIZE of FT.SEARCH. They rewrite loaded values, after the stripes are unlocked.
//!
//! Must not know: the keyspace, replies.

use std::collections::HashSet;

use holdfast_search_aggregate::RowValue;
use holdfast_search_query::highlight::{
    FieldText, HighlightTags, Highlighter, MAX_MARKUP_BYTES, SummaryOptions,
};
use holdfast_search_query::schema::{FieldId, SchemaFieldKind};
use holdfast_search_query::tree::ParsedQuery;

use crate::run::arguments::QueryEnvironment;
use crate::run::error::{QueryError, QueryReader};
use crate::run::layout::check_property_count;
use crate::run::local::LocalRun;
use crate::run::rows::DocumentRow;

/// The options of HIGHLIGHT and SUMMARIZE, each with its FIELDS list. An empty list selects all TEXT fields.
#[derive(Debug, Default)]
pub(super) struct TextMarkup {
    highlight: Option<(HighlightTags, HashSet<Vec<u8>>)>,
    summary: Option<(SummaryOptions, HashSet<Vec<u8>>)>,
    /// The values that may be rewritten.
    targets: Vec<MarkupTarget>,
}

/// One value of a row, and what is done to it.
#[derive(Debug)]
struct MarkupTarget {
    place: ValuePlace,
    field: Option<FieldId>,
    is_highlighted: bool,
    is_summarized: bool,
}

#[derive(Debug)]
enum ValuePlace {
    /// The position among the row's values.
    Column(usize),
    /// The name within the row's content.
    Content(Vec<u8>),
}

impl TextMarkup {
    /// Returns `true` if the command has HIGHLIGHT or SUMMARIZE.
    pub fn is_used(&self) -> bool {
        self.highlight.is_some() || self.summary.is_some()
    }

    /// Reads `[FIELDS count name...] [TAGS open close]`.
    pub fn read_highlight(&mut self, reader: &mut QueryReader<'_>) -> Result<(), QueryError> {
        let (tags, names) = self.highlight.get_or_insert_default();
        read_fields(reader, names)?;
        if reader.accept("TAGS") {
            (tags.open, tags.close) = (read_markup(reader)?, read_markup(reader)?);
        }
        Ok(())
    }

    /// Reads `[FIELDS count name...] [FRAGS count] [LEN words] [SEPARATOR text]`.
    pub fn read_summarize(&mut self, reader: &mut QueryReader<'_>) -> Result<(), QueryError> {
        let (options, names) = self.summary.get_or_insert_default();
        read_fields(reader, names)?;
        loop {
            if reader.accept("FRAGS") {
                options.fragments = reader.integer::<u16>()?.into();
            } else if reader.accept("LEN") {
                options.context_words = reader.integer::<u16>()?.into();
            } else if reader.accept("SEPARATOR") {
                options.separator = read_markup(reader)?;
            } else {
                return Ok(());
            }
        }
    }

    /// Selects the values to rewrite. Each of `columns` is a pair of a property name and its name in the reply.
    pub fn for_columns(mut self, columns: &[(Vec<u8>, Vec<u8>)], environment: QueryEnvironment<'_>) -> Self {
        if !self.is_used() {
            return self;
        }
        let fields = || (0..).zip(&environment.definition.fields);
        let is_text = |kind: &SchemaFieldKind| matches!(kind, SchemaFieldKind::Text(_));
        for (position, (name, shown)) in columns.iter().enumerate() {
            let field = environment
                .field(name)
                .or_else(|| fields().find(|(_, field)| field.identifier.as_bytes() == name));
            let field = field.filter(|(_, field)| is_text(&field.kind)).map(|(id, _)| id);
            self.add_target(ValuePlace::Column(position), field, [name, shown]);
        }
        let mut identifiers = HashSet::new();
        for (id, field) in fields().filter(|(_, field)| is_text(&field.kind)) {
            let identifier = field.identifier.as_bytes();
            if identifiers.insert(identifier) {
                let names = [identifier, field.name.as_bytes()];
                self.add_target(ValuePlace::Content(identifier.to_vec()), Some(id), names);
            }
        }
        self
    }

    fn add_target(&mut self, place: ValuePlace, field: Option<FieldId>, names: [&[u8]; 2]) {
        let is_selected = |selected: &HashSet<Vec<u8>>| {
            (selected.is_empty() && field.is_some()) || names.iter().any(|&name| selected.contains(name))
        };
        let is_highlighted = self
            .highlight
            .as_ref()
            .is_some_and(|(_, names)| is_selected(names));
        let is_summarized = self.summary.as_ref().is_some_and(|(_, names)| is_selected(names));
        if is_highlighted || is_summarized {
            self.targets.push(MarkupTarget {
                place,
                field,
                is_highlighted,
                is_summarized,
            });
        }
    }

    /// Rewrites the selected values of the rows.
    pub fn apply(
        &self,
        run: &LocalRun<'_, '_>,
        query: &ParsedQuery,
        rows: &mut [DocumentRow],
    ) -> Result<(), QueryError> {
        let highlighter = Highlighter::new(query, &run.live.definition);
        for row in rows {
            let language = row.language;
            for target in &self.targets {
                let Some(RowValue::Bytes(text)) = target.place.find(row) else {
                    continue;
                };
                let tags = self.highlight.as_ref().filter(|_| target.is_highlighted);
                let summary = self.summary.as_ref().filter(|_| target.is_summarized);
                let (tags, summary) = (tags.map(|(tags, _)| tags), summary.map(|(options, _)| options));
                // Worst case: every second byte starts a word, and each word gets the tags and a separator.
                let bytes_per_word = tags.map_or(0, |tags| tags.open.len() + tags.close.len())
                    + summary.map_or(0, |summary| summary.separator.len());
                let allowance = &run.allowance;
                allowance.check_room(text.len().div_ceil(2).saturating_mul(bytes_per_word))?;
                allowance.check_time()?;
                let value = FieldText {
                    field: target.field,
                    language,
                    text,
                };
                let rendered = highlighter.render(value, tags, summary, || allowance.deadline.spend(1))?;
                allowance.charge(rendered.len().saturating_sub(text.len()))?;
                *text = rendered;
            }
        }
        Ok(())
    }
}

impl ValuePlace {
    fn find<'r>(&self, row: &'r mut DocumentRow) -> Option<&'r mut RowValue> {
        match self {
            Self::Column(position) => row.values.get_mut(*position),
            Self::Content(name) => {
                let (_, value) = row.content.iter_mut().find(|(other, _)| other == name)?;
                Some(value)
            }
        }
    }
}

fn read_markup(reader: &mut QueryReader<'_>) -> Result<Vec<u8>, QueryError> {
    let markup = reader.word()?;
    if markup.len() > MAX_MARKUP_BYTES {
        return Err(QueryError::AboveMaximum(
            "The length of a tag or separator",
            MAX_MARKUP_BYTES,
        ));
    }
    Ok(markup.to_vec())
}

fn read_fields(reader: &mut QueryReader<'_>, names: &mut HashSet<Vec<u8>>) -> Result<(), QueryError> {
    if reader.accept("FIELDS") {
        let list = reader.list()?;
        check_property_count(names.len() + list.len())?;
        names.extend(list.iter().map(|name| name.to_vec()));
    }
    Ok(())
}
