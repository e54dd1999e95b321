//! Words, phrases and patterns in text fields.
//!
//! Must not know: the operators between terms.

use std::borrow::Cow;

use super::state::{ParsedClause, QueryParser};
use super::words::union;
use super::{MAX_WILDCARD_BYTES, QueryParseError};
use crate::analysis::{fold_case, fold_word, other_spellings, unescape};
use crate::schema::{SchemaField, SchemaFieldKind};
use crate::tree::{QueryNode, TermMatcher, TextFields};

/// Maximum edit distance of a fuzzy term, which is written as the number of `%` signs on each side.
const MAX_FUZZY_DISTANCE: u8 = 3;

/// Records whether a term or tag has a leading or trailing `*`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct TermStars {
    pub(super) before: bool,
    pub(super) after: bool,
}

impl TermStars {
    pub(super) const NONE: Self = Self {
        before: false,
        after: false,
    };
}

impl<'a> QueryParser<'a> {
    /// Returns `true` if a word without pattern characters follows.
    pub(super) fn is_at_plain_word(&mut self) -> bool {
        self.peek();
        let mut ahead = self.scanner;
        ahead.wildcard().is_none()
            && !ahead.term_text().is_empty()
            && !matches!(ahead.peek(), Some(b'*' | b'('))
    }

    pub(super) fn term(&mut self) -> ParsedClause {
        if self.scanner.peek() == Some(b'%') {
            return self.fuzzy();
        }
        if let Some(pattern) = self.scanner.wildcard() {
            let matcher = match self.wildcard_matcher(pattern, false)? {
                TermMatcher::Wildcard(pattern) => TermMatcher::Wildcard(fold_word(&pattern).into()),
                other => other,
            };
            return Ok(Some(self.text_node(matcher)));
        }
        let before = self.scanner.eat_adjacent("*");
        let is_parameter = self.scanner.peek() == Some(b'$');
        let quoted = self.scanner.quoted();
        let mut ahead = self.scanner;
        let is_fraction = ahead.decimal().is_some_and(|number| number.contains(&b'.'));
        let text = match quoted {
            Some(text) => unescape_ascii(text),
            None => self.word_text()?,
        };
        let stars = TermStars {
            before,
            after: self.scanner.eat_adjacent("*"),
        };
        if text.is_empty() && stars == TermStars::NONE {
            return self.empty_text().map(Some);
        }
        let read = |parser: &mut Self, text: &[u8]| match quoted {
            _ if stars != TermStars::NONE => {
                let pattern = parser.pattern(whole_term(text), stars)?;
                parser.or_phrase(pattern, text, stars)
            }
            Some(_) => parser.quoted_phrase(text),
            None if is_parameter => parser.parameter_words(text),
            // A document is split at the period of `3.11`, unless that is escaped.
            None if is_fraction => {
                let readings = [parser.all_words(text)?, parser.quoted_phrase(text)?];
                Ok(union(readings.into_iter().flatten().collect()))
            }
            None => parser.all_words(text),
        };
        let text = quoted.filter(|_| stars == TermStars::NONE).unwrap_or(&text);
        let (clause, spellings) = (read(self, text)?, other_spellings(text, self.language));
        if clause.is_none() || spellings.is_empty() {
            return Ok(clause);
        }
        // The spellings are not expanded, because the stem would count several times in a score.
        let (mut alternatives, outer) = (
            Vec::from_iter(clause),
            std::mem::replace(&mut self.verbatim, true),
        );
        for spelling in spellings {
            alternatives.extend(read(self, spelling.as_bytes())?);
        }
        self.verbatim = outer;
        Ok(union(alternatives))
    }

    /// Lets `pattern` also match the words of `text` in a row, because a pattern matches only single terms.
    fn or_phrase(&mut self, pattern: QueryNode, text: &[u8], stars: TermStars) -> ParsedClause {
        let mut alternatives = vec![pattern];
        if self.needs_split(text) {
            alternatives.extend(self.phrase(text, stars)?);
        }
        Ok(union(alternatives))
    }

    /// Returns an exact, prefix, suffix or infix matcher for the normalized `text`, depending on `stars`. Returns
    /// `None` if `text` has a star and is shorter than `min_prefix_bytes`.
    pub(super) fn literal_matcher(
        &mut self,
        text: Box<[u8]>,
        stars: TermStars,
    ) -> Result<Option<TermMatcher>, QueryParseError> {
        self.count(text.len())?;
        Ok(match (stars.before, stars.after) {
            (false, false) => Some(TermMatcher::Exact(text)),
            _ if text.len() < self.options.min_prefix_bytes => None,
            (false, true) => Some(TermMatcher::Prefix(text)),
            (true, false) => Some(TermMatcher::Suffix(text)),
            (true, true) => Some(TermMatcher::Infix(text)),
        })
    }

    /// Returns the matcher for the content of `w'...'`, which is a pattern or a parameter.
    pub(super) fn wildcard_matcher(
        &mut self,
        content: &[u8],
        case_sensitive: bool,
    ) -> Result<TermMatcher, QueryParseError> {
        let parameter = content
            .strip_prefix(b"$")
            .and_then(|name| self.params.get(name).copied());
        let pattern = parameter.unwrap_or(content);
        self.count(pattern.len())?;
        if pattern.len() > MAX_WILDCARD_BYTES {
            return Err(QueryParseError::WildcardTooLong);
        }
        Ok(TermMatcher::Wildcard(if case_sensitive {
            pattern.into()
        } else {
            fold_case(pattern).into()
        }))
    }

    /// Returns `true` if any of `fields` satisfies `test`.
    pub(super) fn any_field(&self, fields: &TextFields, test: impl Fn(&SchemaField) -> bool) -> bool {
        fields
            .iter()
            .any(|&id| test(&self.definition.fields[usize::from(id)]))
    }

    /// Reads a word, a number or a parameter.
    fn word_text(&mut self) -> Result<Cow<'a, [u8]>, QueryParseError> {
        if let Some(value) = self.parameter()? {
            return Ok(Cow::Borrowed(value));
        }
        match self.scanner.decimal().unwrap_or_else(|| self.scanner.term_text()) {
            b"" | b"\\" => Err(self.scanner.syntax_error()),
            word => Ok(unescape_ascii(word)),
        }
    }

    fn fuzzy(&mut self) -> ParsedClause {
        let mut distance = 0;
        while distance < MAX_FUZZY_DISTANCE && self.scanner.eat("%") {
            distance += 1;
        }
        self.scanner.skip_spaces();
        let text = self.word_text()?;
        self.count(text.len())?;
        (0..distance).try_for_each(|_| self.scanner.expect("%"))?;
        let pattern = self.text_node(TermMatcher::Fuzzy(whole_term(&text), distance));
        self.or_phrase(pattern, &text, TermStars::NONE)
    }

    fn empty_text(&mut self) -> Result<QueryNode, QueryParseError> {
        self.count(0)?;
        match &self.selected_fields {
            Some(fields) if !fields.is_empty() && !self.any_field(fields, |field| field.index_empty) => {
                Err(QueryParseError::EmptyNotIndexed)
            }
            Some(_) | None => Ok(self.text_node(TermMatcher::Exact(Box::default()))),
        }
    }

    pub(super) fn text_fields(&self) -> &TextFields {
        self.selected_fields.as_ref().unwrap_or(&self.default_fields)
    }

    pub(super) fn text_node(&self, matcher: TermMatcher) -> QueryNode {
        match self.text_fields() {
            fields if fields.is_empty() => QueryNode::Nothing,
            fields => QueryNode::Text {
                fields: fields.clone(),
                matcher,
            },
        }
    }
}

/// Unescapes ASCII text. Other text is split into words later, which must see the escapes.
fn unescape_ascii(text: &[u8]) -> Cow<'_, [u8]> {
    match text.is_ascii() {
        true => Cow::Owned(unescape(text)),
        false => Cow::Borrowed(text),
    }
}

/// Returns the result of [`unescape_ascii`], or the value of a parameter, as one term.
fn whole_term(text: &[u8]) -> Box<[u8]> {
    match text.is_ascii() {
        true => fold_word(text).into(),
        false => fold_word(&unescape(text)).into(),
    }
}

pub(super) fn is_phonetic(field: &SchemaField) -> bool {
    matches!(&field.kind, SchemaFieldKind::Text(text) if text.phonetic.is_some())
}
