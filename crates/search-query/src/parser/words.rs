//! Turns the text of a word, phrase or pattern into nodes. One such text can hold several words, as in `l’homme` or
//! `北京天气`.
//!
//! Must not know: the query syntax.

use std::collections::BTreeSet;
use std::ops::Range;

use super::state::{ParsedClause, QueryParser};
use super::terms::{TermStars, is_phonetic};
use super::{MAX_QUERY_ELEMENTS, QueryParseError};
use crate::analysis::{QueryWord, fold_word, has_word_boundary, next_word_boundary, query_words, stem};
use crate::tree::{Proximity, QueryNode, TermMatcher};

type ParsedNode = Result<QueryNode, QueryParseError>;

impl QueryParser<'_> {
    /// Returns the node for an unquoted `text`, which requires all of its words.
    pub(super) fn all_words(&mut self, text: &[u8]) -> ParsedClause {
        let (words, proximity) = (self.split(text)?, self.default_proximity());
        let compounds = self.find_compounds(text)?;
        let mut readings = Vec::new();
        // SLOP counts a union as one word, so the second reading may miss the text itself.
        if compounds.is_empty() || proximity.is_some() {
            readings.extend(intersection(self.expanded_words(words)?, proximity));
        }
        if !compounds.is_empty() {
            let (mut children, mut at) = (Vec::new(), 0);
            for compound in compounds {
                children.extend(self.expanded_words(self.words_of(&text[at..compound.start])?)?);
                at = compound.end;
                children.extend(self.compound_or_synonyms(&text[compound])?);
            }
            children.extend(self.expanded_words(self.words_of(&text[at..])?)?);
            readings.extend(intersection(children, proximity));
        }
        Ok(union(readings))
    }

    /// Returns the node for the value of a parameter. As in Redis, `é-a` also matches a document with `é\-a`.
    pub(super) fn parameter_words(&mut self, value: &[u8]) -> ParsedClause {
        let mut alternatives = Vec::from_iter(self.all_words(value)?);
        let has_only_punctuation =
            value.iter().any(u8::is_ascii_punctuation) && !value.iter().any(u8::is_ascii_whitespace);
        if has_only_punctuation && !alternatives.is_empty() && self.needs_split(value) {
            alternatives.push(self.text_node(TermMatcher::Exact(fold_word(value).into())));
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
        let mut children = Vec::new();
        for word in self.words_of(text)? {
            if !self.is_stop_word(&word) {
                children.push(self.exact_word(word)?);
            }
        }
        Ok(intersection(children, Some(Proximity::PHRASE)))
    }

    /// Returns `true` if `text` must be split before it can be compared with terms.
    pub(super) fn needs_split(&self, text: &[u8]) -> bool {
        !text.is_ascii() && has_word_boundary(text, &self.definition.separators)
    }

    pub(super) fn default_proximity(&self) -> Option<Proximity> {
        let (slop, in_order) = (self.options.slop, self.options.in_order);
        (slop.is_some() || in_order).then_some(Proximity {
            slop,
            in_order,
            is_one_word: false,
        })
    }

    /// Splits `text` like a document. As in Redis, ASCII text is one word, even with punctuation or spaces.
    fn split(&self, text: &[u8]) -> Result<Vec<QueryWord>, QueryParseError> {
        match text.is_ascii() {
            true => Ok(vec![QueryWord::whole(fold_word(text).into())]),
            false => self.words_of(text),
        }
    }

    fn words_of(&self, text: &[u8]) -> Result<Vec<QueryWord>, QueryParseError> {
        query_words(text, self.definition, MAX_QUERY_ELEMENTS).ok_or(QueryParseError::TooLarge)
    }

    fn is_stop_word(&self, word: &QueryWord) -> bool {
        !self.options.keep_stop_words && !word.is_attached && self.definition.stop_words.contains(&word.term)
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

    /// Returns the ranges of `text` that have synonyms and are not a single term, such as `数据库`. Prefers longer ones.
    fn find_compounds(&mut self, text: &[u8]) -> Result<Vec<Range<usize>>, QueryParseError> {
        let synonyms = self
            .options
            .synonyms
            .filter(|synonyms| !self.verbatim && !synonyms.is_empty());
        let Some(synonyms) = synonyms.filter(|_| self.needs_split(text)) else {
            return Ok(Vec::new());
        };
        let (mut compounds, mut start) = (Vec::new(), 0);
        let separators = &self.definition.separators;
        while start < text.len() {
            let (mut end, mut longest) = (start, None);
            while end < text.len() {
                end = next_word_boundary(text, end, separators);
                self.count(end - start)?;
                let folded = fold_word(&text[start..end]);
                if !synonyms.has_prefix(&folded) {
                    break;
                }
                if synonyms.members(&folded).next().is_some() {
                    longest = Some(start..end);
                }
            }
            let words = self.words_of(&text[longest.clone().unwrap_or_default()])?;
            let longest =
                longest.filter(|_| words.len() > 1 || words.iter().any(|word| !word.parts.is_empty()));
            start = longest
                .as_ref()
                .map_or_else(|| next_word_boundary(text, start, separators), |range| range.end);
            compounds.extend(longest);
        }
        Ok(compounds)
    }

    fn compound_or_synonyms(&mut self, compound: &[u8]) -> ParsedClause {
        let words = self.words_of(compound)?;
        let has_several_words = words.len() > 1;
        let mut alternatives = Vec::from_iter(intersection(
            self.expanded_words(words)?,
            self.default_proximity(),
        ));
        if has_several_words {
            for synonym in self.synonyms_of(&fold_word(compound))? {
                alternatives.extend(self.phrase(&synonym, TermStars::NONE)?);
            }
        }
        Ok(union(alternatives))
    }

    fn expanded_words(&mut self, words: Vec<QueryWord>) -> Result<Vec<QueryNode>, QueryParseError> {
        let mut nodes = Vec::new();
        for word in words {
            self.count(word.term.len())?;
            if !self.is_stop_word(&word) {
                nodes.push(self.expanded_word(word)?);
            }
        }
        Ok(nodes)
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
