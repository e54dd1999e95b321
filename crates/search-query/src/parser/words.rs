//! Turns the text of a word, phrase or pattern into nodes. One such text can hold several words, as in `l’homme` or
//! `北京天气`.
//!
//! Must not know: the query syntax.

use std::collections::BTreeSet;

use super::state::{ParsedClause, QueryParser};
use super::terms::{TermStars, is_phonetic};
use super::{MAX_QUERY_ELEMENTS, QueryParseError};
use crate::analysis::{QueryWord, fold_word, has_unicode_boundary, query_words, stem};
use crate::tree::{Proximity, QueryNode, TermMatcher};

type ParsedNode = Result<QueryNode, QueryParseError>;

impl QueryParser<'_> {
    /// Returns the node for an unquoted `text`, which requires all of its words.
    pub(super) fn all_words(&mut self, text: &[u8]) -> ParsedClause {
        let words = self.split(text)?;
        let is_compound = words.len() > 1;
        let mut children = Vec::new();
        for word in words {
            self.count(word.term.len())?;
            if !self.is_stop_word(&word) {
                children.push(self.expanded_word(word)?);
            }
        }
        let node = intersection(children, self.default_proximity());
        if !is_compound {
            return Ok(node);
        }
        let mut alternatives = Vec::from_iter(node);
        for synonym in self.synonyms_of(&fold_word(text))? {
            alternatives.extend(self.phrase(&synonym, TermStars::NONE)?);
        }
        Ok(union(alternatives))
    }

    /// Returns the node for the words of `text` in a row. `stars` apply to the first and the last word.
    pub(super) fn phrase(&mut self, text: &[u8], stars: TermStars) -> ParsedClause {
        self.count(text.len())?;
        let words = self.split(text)?;
        let (last, mut children) = (words.len().saturating_sub(1), Vec::new());
        for (position, word) in words.into_iter().enumerate() {
            // In a script without spaces, any part of a word is found without a pattern.
            let stars = TermStars {
                before: stars.before && position == 0 && !word.is_unspaced,
                after: stars.after && position == last && !word.is_unspaced,
            };
            if stars != TermStars::NONE {
                children.push(self.pattern(word.term, stars)?);
            } else if !self.is_stop_word(&word) {
                children.push(self.exact_word(word)?);
            }
        }
        Ok(intersection(children, Some(Proximity::PHRASE)))
    }

    pub(super) fn pattern(&mut self, term: Box<[u8]>, stars: TermStars) -> ParsedNode {
        let matcher = self.literal_matcher(term, stars)?;
        Ok(matcher.map_or(QueryNode::Nothing, |matcher| self.text_node(matcher)))
    }

    /// Returns the node for a quoted `text`, in which ASCII punctuation separates words too.
    pub(super) fn quoted_phrase(&mut self, text: &[u8]) -> ParsedClause {
        self.count(text.len())?;
        let words =
            query_words(text, self.definition, MAX_QUERY_ELEMENTS).ok_or(QueryParseError::TooLarge)?;
        let mut children = Vec::new();
        for word in words {
            if !self.is_stop_word(&word) {
                children.push(self.exact_word(word)?);
            }
        }
        Ok(intersection(children, Some(Proximity::PHRASE)))
    }

    /// Returns `true` if the unescaped `text` must be split before it can be compared with terms.
    pub(super) fn needs_split(&self, text: &[u8]) -> bool {
        has_unicode_boundary(text, &self.definition.separators)
    }

    pub(super) fn default_proximity(&self) -> Option<Proximity> {
        let (slop, in_order) = (self.options.slop, self.options.in_order);
        (slop.is_some() || in_order).then_some(Proximity {
            slop,
            in_order,
            is_one_word: false,
        })
    }

    /// Splits a text that [`Self::needs_split`]. Any other text is one word, even with ASCII punctuation.
    fn split(&self, text: &[u8]) -> Result<Vec<QueryWord>, QueryParseError> {
        if self.needs_split(text) {
            return query_words(text, self.definition, MAX_QUERY_ELEMENTS).ok_or(QueryParseError::TooLarge);
        }
        Ok(vec![QueryWord::whole(fold_word(text).into())])
    }

    fn is_stop_word(&self, word: &QueryWord) -> bool {
        !self.options.keep_stop_words && self.definition.stop_words.contains(&word.term)
    }

    fn exact_word(&mut self, word: QueryWord) -> ParsedNode {
        let terms = if word.parts.is_empty() {
            vec![word.term]
        } else {
            word.parts
        };
        terms.iter().try_for_each(|_| self.count(0))?;
        let children = terms
            .into_iter()
            .map(|term| self.text_node(TermMatcher::Exact(term)));
        Ok(intersection(children.collect(), Some(Proximity::WORD)).unwrap_or(QueryNode::Nothing))
    }

    /// Returns the node for a word with its stem, synonyms and sound, unless the query is verbatim.
    fn expanded_word(&mut self, word: QueryWord) -> ParsedNode {
        let is_short =
            !self.definition.is_stemmed(&word.term) && *stem(&word.term, self.language) != *word.term;
        let is_expanded = !self.verbatim && word.parts.is_empty() && !is_short;
        let (synonyms, phrases): (Vec<_>, Vec<_>) = (self.synonyms_of(&word.term)?.into_iter())
            .partition(|synonym| is_expanded && !self.needs_split(synonym));
        let mut alternatives = vec![match (is_expanded, word.parts.is_empty()) {
            (true, _) => self.text_node(TermMatcher::Expanded {
                term: word.term,
                synonyms,
                phonetic: self.any_field(self.text_fields(), is_phonetic),
            }),
            (false, true) => self.text_node(TermMatcher::Exact(word.term)),
            (false, false) => self.exact_word(word)?,
        }];
        for synonym in phrases {
            alternatives.extend(self.phrase(&synonym, TermStars::NONE)?);
        }
        Ok(union(alternatives).unwrap_or(QueryNode::Nothing))
    }

    fn synonyms_of(&mut self, term: &[u8]) -> Result<Vec<Box<[u8]>>, QueryParseError> {
        let mut others = BTreeSet::new();
        let synonyms = self.options.synonyms.filter(|_| !self.verbatim);
        for member in synonyms.into_iter().flat_map(|synonyms| synonyms.members(term)) {
            self.count(member.len())?;
            others.insert(member);
        }
        others.remove(term);
        Ok(others.into_iter().map(Box::from).collect())
    }
}

pub(super) fn union(mut children: Vec<QueryNode>) -> Option<QueryNode> {
    match children.len() {
        0 | 1 => children.pop(),
        _ => Some(QueryNode::Union(children)),
    }
}

fn intersection(mut children: Vec<QueryNode>, proximity: Option<Proximity>) -> Option<QueryNode> {
    match children.len() {
        0 | 1 => children.pop(),
        _ => Some(QueryNode::Intersection { children, proximity }),
    }
}
