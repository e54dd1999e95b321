//! Words, phrases and patterns in text fields.
//!
//! Must not know: the operators between terms.

use std::collections::BTreeSet;

use super::state::{ParsedClause, QueryParser};
use super::{MAX_QUERY_ELEMENTS, MAX_WILDCARD_BYTES, QueryParseError};
use crate::analysis::{Language, StopWords, is_split_in_chinese, lowercase, tokenize, unescape};
use crate::schema::{SchemaField, SchemaFieldKind};
use crate::tree::{Proximity, QueryNode, TermMatcher, TextFields};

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

impl QueryParser<'_> {
    /// Returns `true` if a word without pattern characters follows.
    pub(super) fn is_at_plain_word(&mut self) -> bool {
        self.peek();
        let mut ahead = self.scanner;
        ahead.wildcard().is_none() && !ahead.word().is_empty() && !matches!(ahead.peek(), Some(b'*' | b'('))
    }

    pub(super) fn term(&mut self) -> ParsedClause {
        if self.scanner.peek() == Some(b'%') {
            return self.fuzzy().map(Some);
        }
        if let Some(pattern) = self.scanner.wildcard() {
            let matcher = self.wildcard_matcher(pattern, false)?;
            return Ok(Some(self.text_node(matcher)));
        }
        let before = self.scanner.eat_adjacent("*");
        let quoted = self.scanner.quoted();
        let term = match quoted {
            Some(text) => lowercase(&unescape(text)).into(),
            None => self.normalized_word()?,
        };
        let stars = TermStars {
            before,
            after: self.scanner.eat_adjacent("*"),
        };
        match quoted {
            _ if term.is_empty() && stars == TermStars::NONE => self.empty_text().map(Some),
            Some(text) if stars == TermStars::NONE => self.phrase(text),
            // Search for a Chinese word as a phrase, because each of its characters is indexed as a separate term.
            _ if self.language == Language::Chinese && is_split_in_chinese(&term) => self.phrase(&term),
            _ if stars == TermStars::NONE => self.word_node(term),
            _ => Ok(Some(
                self.literal_matcher(term, stars)?
                    .map_or(QueryNode::Nothing, |it| self.text_node(it)),
            )),
        }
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
            lowercase(pattern).into()
        }))
    }

    /// Returns `true` if any of `fields` satisfies `test`.
    pub(super) fn any_field(&self, fields: &TextFields, test: impl Fn(&SchemaField) -> bool) -> bool {
        fields
            .iter()
            .any(|&id| test(&self.definition.fields[usize::from(id)]))
    }

    /// Reads a word, a number or a parameter.
    fn normalized_word(&mut self) -> Result<Box<[u8]>, QueryParseError> {
        if let Some(value) = self.parameter()? {
            return Ok(lowercase(value).into());
        }
        let word = match self.scanner.decimal() {
            Some(number) => number,
            None => self.scanner.required_word()?,
        };
        if word == b"\\" {
            return Err(self.scanner.syntax_error());
        }
        Ok(lowercase(&unescape(word)).into())
    }

    fn fuzzy(&mut self) -> Result<QueryNode, QueryParseError> {
        let mut distance = 0;
        while distance < MAX_FUZZY_DISTANCE && self.scanner.eat("%") {
            distance += 1;
        }
        self.scanner.skip_spaces();
        let term = self.normalized_word()?;
        self.count(term.len())?;
        (0..distance).try_for_each(|_| self.scanner.expect("%"))?;
        Ok(self.text_node(TermMatcher::Fuzzy(term, distance)))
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

    fn phrase(&mut self, text: &[u8]) -> ParsedClause {
        self.count(text.len())?;
        let no_stop_words = StopWords::new([]);
        let stop_words = if self.options.keep_stop_words {
            &no_stop_words
        } else {
            &self.definition.stop_words
        };
        let mut children = Vec::new();
        tokenize(text, self.language, stop_words, |token| {
            if children.len() <= MAX_QUERY_ELEMENTS {
                children.push(self.text_node(TermMatcher::Exact(token.term.into())));
            }
        });
        children.iter().try_for_each(|_| self.count(0))?;
        if children.len() < 2 {
            return Ok(children.pop());
        }
        Ok(Some(QueryNode::Intersection {
            children,
            proximity: Some(Proximity::PHRASE),
        }))
    }

    fn word_node(&mut self, term: Box<[u8]>) -> ParsedClause {
        self.count(term.len())?;
        if !self.options.keep_stop_words && self.definition.stop_words.contains(&term) {
            return Ok(None);
        }
        if self.verbatim {
            return Ok(Some(self.text_node(TermMatcher::Exact(term))));
        }
        let synonyms = self.synonyms_of(&term)?;
        let phonetic = self.any_field(self.text_fields(), is_phonetic);
        Ok(Some(self.text_node(TermMatcher::Expanded {
            term,
            synonyms,
            phonetic,
        })))
    }

    fn synonyms_of(&mut self, term: &[u8]) -> Result<Vec<Box<[u8]>>, QueryParseError> {
        let mut others = BTreeSet::new();
        for member in self
            .options
            .synonyms
            .into_iter()
            .flat_map(|synonyms| synonyms.members(term))
        {
            self.count(member.len())?;
            others.insert(member);
        }
        others.remove(term);
        Ok(others.into_iter().map(Box::from).collect())
    }

    fn text_fields(&self) -> &TextFields {
        self.selected_fields.as_ref().unwrap_or(&self.default_fields)
    }

    fn text_node(&self, matcher: TermMatcher) -> QueryNode {
        match self.text_fields() {
            fields if fields.is_empty() => QueryNode::Nothing,
            fields => QueryNode::Text {
                fields: fields.clone(),
                matcher,
            },
        }
    }
}

pub(super) fn is_phonetic(field: &SchemaField) -> bool {
    matches!(&field.kind, SchemaFieldKind::Text(text) if text.phonetic.is_some())
}
