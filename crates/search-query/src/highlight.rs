//! HIGHLIGHT and SUMMARIZE: finds a query's terms in a text by tokenizing the text again.
//!
//! Must not know: the query syntax, indexes.

mod fragments;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;

use crate::analysis::{Language, TextToken, TokenPlacement, is_unspaced, phonetic_code, stem, try_tokenize};
use crate::matching::edit_distance;
use crate::schema::{FieldId, IndexDefinition, SchemaFieldKind, TextOptions, has_characters};
use crate::tree::{ParsedQuery, Proximity, QueryNode, TermMatcher};
use fragments::MatchedWord;

/// Maximum length of a highlight tag or summary separator, in bytes. Commands must enforce it, because the output
/// repeats this markup for each match.
pub const MAX_MARKUP_BYTES: usize = 256;

/// Maximum number of patterns (prefix, suffix, infix, wildcard and fuzzy terms) that are highlighted. Any further
/// patterns are ignored, because each pattern must be compared with every word of the text.
const MAX_PATTERNS: usize = 64;

/// Maximum number of byte comparisons spent on pattern matching in one text. Once it is reached, only
/// plain terms are highlighted.
const MAX_PATTERN_WORK: usize = 1 << 27;

/// The options of HIGHLIGHT. The default tags are `<b>` and `</b>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HighlightTags {
    /// The text before each match.
    pub open: Vec<u8>,
    /// The text after each match.
    pub close: Vec<u8>,
}

impl Default for HighlightTags {
    fn default() -> Self {
        Self {
            open: b"<b>".into(),
            close: b"</b>".into(),
        }
    }
}

/// The options of SUMMARIZE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SummaryOptions {
    /// FRAGS: the maximum number of fragments.
    pub fragments: usize,
    /// LEN: the number of words of context in a fragment.
    pub context_words: usize,
    /// SEPARATOR: the text after each fragment.
    pub separator: Vec<u8>,
}

impl Default for SummaryOptions {
    fn default() -> Self {
        Self {
            fragments: 3,
            context_words: 20,
            separator: b"... ".into(),
        }
    }
}

/// Highlights and summarizes the text fields of one query's results.
#[derive(Debug)]
pub struct Highlighter<'a> {
    definition: &'a IndexDefinition,
    language: Language,
    /// Maps each word, stem or phonetic code in the query to the lists of fields in which it is searched.
    forms: HashMap<SearchedForm<'a>, Vec<&'a [FieldId]>>,
    patterns: Vec<(&'a TermMatcher, &'a [FieldId])>,
    /// The lengths in bytes of the words and phrases in `forms` that documents have only in parts.
    joined_lengths: BTreeSet<usize>,
    /// True if a phrase may match with other characters between its words. Its words are then marked separately.
    has_unspaced_stop_words: bool,
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum SearchedForm<'a> {
    Word(Cow<'a, [u8]>),
    Stem(Cow<'a, [u8]>),
    Sound(Vec<u8>),
    /// The characters of a phrase in a script without spaces.
    Phrase(Cow<'a, [u8]>),
}

/// A value to highlight or summarize.
#[derive(Clone, Copy, Debug)]
pub struct FieldText<'t> {
    /// `None` for a field that is not in the schema. Only TEXT fields can have matches.
    pub field: Option<FieldId>,
    /// The language of the document.
    pub language: Language,
    /// The field's value.
    pub text: &'t [u8],
}

/// A match that may overlap others.
struct MatchCandidate<'t> {
    word: MatchedWord<'t>,
    /// The position after the word.
    end: usize,
    /// 0 for a word of the query. For a pattern, it grows with the difference from the word.
    distance: usize,
}

impl<'a> Highlighter<'a> {
    /// Collects the terms of a query, except for negated ones.
    pub fn new(query: &'a ParsedQuery, definition: &'a IndexDefinition) -> Self {
        let mut highlighter = Self {
            definition,
            language: query.language,
            forms: HashMap::new(),
            patterns: Vec::new(),
            joined_lengths: BTreeSet::new(),
            has_unspaced_stop_words: definition
                .stop_words
                .custom()
                .into_iter()
                .flatten()
                .any(|word| is_unspaced(word)),
        };
        highlighter.collect(&query.root);
        highlighter
    }

    /// Returns a field's text with tags around the matches, or its summary, or both.
    ///
    /// If there are no matches, the summary is the beginning of the text. Calls `spend` for each word, and stops at its
    /// first error.
    pub fn render<E>(
        &self,
        value: FieldText<'_>,
        tags: Option<&HighlightTags>,
        summary: Option<&SummaryOptions>,
        spend: impl Fn() -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        let (text, matches) = (value.text, self.find_matches(value, spend)?);
        let (mut output, separators) = (Vec::new(), &self.definition.separators);
        match summary {
            None => write_marked(
                &mut output,
                text,
                0..text.len(),
                &matches,
                tags,
                Vec::extend_from_slice,
            ),
            Some(summary) if matches.is_empty() => {
                output.extend_from_slice(fragments::beginning(text, summary, separators))
            }
            Some(summary) => {
                for (range, matches) in fragments::select(text, &matches, summary, separators) {
                    write_marked(&mut output, text, range, matches, tags, write_single_spaced);
                    output.extend_from_slice(&summary.separator);
                }
            }
        }
        Ok(output)
    }

    fn collect(&mut self, node: &'a QueryNode) {
        if let QueryNode::Text { fields, matcher } = node {
            self.add(matcher, fields);
        } else if let Some((word, fields)) = node.joined_word() {
            self.joined_lengths.insert(word.len());
            self.forms
                .entry(SearchedForm::Word(word.into()))
                .or_default()
                .push(fields);
        } else if let Some((phrase, fields)) = unspaced_phrase(node).filter(|_| !self.has_unspaced_stop_words)
        {
            self.joined_lengths.insert(phrase.len());
            self.forms
                .entry(SearchedForm::Phrase(phrase.into()))
                .or_default()
                .push(fields);
        } else if !matches!(node, QueryNode::Not(_)) {
            node.children().iter().for_each(|child| self.collect(child));
        }
    }

    fn add(&mut self, matcher: &'a TermMatcher, fields: &'a [FieldId]) {
        let mut add_form = |form| self.forms.entry(form).or_default().push(fields);
        match matcher {
            TermMatcher::Exact(term) => add_form(SearchedForm::Word(Cow::Borrowed(term))),
            TermMatcher::Expanded {
                term,
                synonyms,
                phonetic,
            } => {
                synonyms
                    .iter()
                    .chain([term])
                    .for_each(|word| add_form(SearchedForm::Word(Cow::Borrowed(word))));
                add_form(SearchedForm::Stem(stem(term, self.language)));
                if let Some(code) = phonetic_code(term).filter(|_| *phonetic) {
                    add_form(SearchedForm::Sound(code));
                }
            }
            TermMatcher::Prefix(_)
            | TermMatcher::Suffix(_)
            | TermMatcher::Infix(_)
            | TermMatcher::Wildcard(_)
            | TermMatcher::Fuzzy(..) => {
                if self.patterns.len() < MAX_PATTERNS {
                    self.patterns.push((matcher, fields));
                }
            }
        }
    }

    fn find_matches<'t, E>(
        &self,
        value: FieldText<'t>,
        spend: impl Fn() -> Result<(), E>,
    ) -> Result<Vec<MatchedWord<'t>>, E> {
        let kind = value
            .field
            .map(|field| (field, &self.definition.fields[usize::from(field)].kind));
        let Some((field, SchemaFieldKind::Text(options))) = kind else {
            return Ok(Vec::new());
        };
        // Cache the result for each distinct word, because words repeat and stemming is slow.
        let mut known = HashMap::new();
        let mut work_left = MAX_PATTERN_WORK;
        let (mut candidates, mut position) = (Vec::new(), 0);
        let mut characters = CharacterRun::default();
        let mut visit = |token: TextToken<'t>| {
            spend()?;
            let end = position + usize::from(token.placement.width);
            if !self.joined_lengths.is_empty() && !token.placement.overlaps {
                characters.push(&token, position);
                for &bytes in self
                    .joined_lengths
                    .range(..=characters.folded.len().min(work_left))
                {
                    spend()?;
                    work_left = work_left.saturating_sub(bytes);
                    if let Some((joined, start, position)) = characters.ending(bytes)
                        && (self.is_searched(SearchedForm::Phrase(joined.into()), field)
                            || (bytes <= characters.unseparated_bytes
                                && self.is_searched(SearchedForm::Word(joined.into()), field)))
                    {
                        // The term only ranks fragments, so its last character is enough.
                        let (term, range) = (token.term.clone(), start..token.range.end);
                        let token = TextToken {
                            term,
                            range,
                            placement: TokenPlacement::NEXT,
                        };
                        candidates.push(MatchCandidate {
                            word: MatchedWord { token, position },
                            end,
                            distance: 0,
                        });
                    }
                }
            }
            let next = if token.placement.overlaps { position } else { end };
            let distance = known.entry(token.term.clone()).or_insert_with(|| {
                match self.matches_term(&token.term, field, options, value.language) {
                    true => Some(0),
                    false => self.pattern_distance(&token.term, field, &mut work_left),
                }
            });
            if let Some(distance) = *distance {
                candidates.push(MatchCandidate {
                    word: MatchedWord { token, position },
                    end,
                    distance,
                });
            }
            position = next;
            Ok(())
        };
        try_tokenize(value.text, self.definition, &mut visit)?;
        let mut matches = merge_overlaps(candidates);
        drop_stray_characters(&mut matches, value.text);
        Ok(matches)
    }

    fn matches_term(&self, word: &[u8], field: FieldId, options: &TextOptions, language: Language) -> bool {
        let is_searched = |form| self.is_searched(form, field);
        let has_searched_stem = || {
            is_searched(SearchedForm::Stem(word.into()))
                || (self.definition.is_stemmed(word) && is_searched(SearchedForm::Stem(stem(word, language))))
        };
        is_searched(SearchedForm::Word(word.into()))
            || (!options.no_stem && has_searched_stem())
            || (options.phonetic.is_some()
                && phonetic_code(word)
                    .map(SearchedForm::Sound)
                    .is_some_and(is_searched))
    }

    fn is_searched(&self, form: SearchedForm<'_>, field: FieldId) -> bool {
        let lists = self.forms.get(&form);
        lists.is_some_and(|lists| lists.iter().any(|fields| fields.binary_search(&field).is_ok()))
    }

    /// Returns the distance of `word` from the first pattern that it matches. The nearest word is the shortest one. For a
    /// fuzzy term, it is the longest of those with the fewest edits.
    fn pattern_distance(&self, word: &[u8], field: FieldId, work_left: &mut usize) -> Option<usize> {
        let (matcher, _) = self.patterns.iter().find(|(matcher, fields)| {
            fields.binary_search(&field).is_ok() && {
                *work_left = work_left.saturating_sub(matcher.work(word));
                *work_left > 0 && matcher.matches(word)
            }
        })?;
        let TermMatcher::Fuzzy(term, limit) = matcher else {
            return Some(word.len());
        };
        let edits = usize::from(edit_distance(term, word, *limit)?);
        Some(((1 + edits) << u16::BITS) - word.len().min(u16::MAX.into()))
    }
}

/// Returns the characters and the fields of `node` if it is a phrase in scripts without spaces. Its words may be single
/// characters, which must not be marked wherever they occur.
fn unspaced_phrase(node: &QueryNode) -> Option<(Vec<u8>, &[FieldId])> {
    if let QueryNode::Text {
        fields,
        matcher: TermMatcher::Exact(term),
    } = node
    {
        return is_unspaced(term).then(|| (term.to_vec(), &**fields));
    }
    let QueryNode::Intersection {
        children,
        proximity: Some(Proximity::PHRASE | Proximity::WORD),
    } = node
    else {
        return None;
    };
    let mut parts = children.iter().map(unspaced_phrase);
    let (mut phrase, fields) = parts.next()??;
    for part in parts {
        phrase.extend(part.filter(|(_, other)| *other == fields)?.0);
    }
    Some((phrase, fields))
}

/// The latest consecutive characters in scripts without spaces.
#[derive(Default)]
struct CharacterRun {
    folded: Vec<u8>,
    /// For each character: its offset in `folded`, its offset in the text, and its position.
    starts: Vec<(usize, usize, usize)>,
    /// The length of the end of `folded` that has no separator in the text.
    unseparated_bytes: usize,
}

impl CharacterRun {
    /// Appends a character. Any other token with a position ends the run.
    fn push(&mut self, token: &TextToken<'_>, position: usize) {
        if is_unspaced(&token.term) {
            let before = if token.placement.starts_run {
                0
            } else {
                self.unseparated_bytes
            };
            self.unseparated_bytes = before + token.term.len();
            self.starts.push((self.folded.len(), token.range.start, position));
            self.folded.extend_from_slice(&token.term);
        } else if token.placement.width > 0 {
            self.folded.clear();
            self.starts.clear();
        }
    }

    /// Returns the last `bytes` of the run, with their offset in the text and their position.
    fn ending(&self, bytes: usize) -> Option<(&[u8], usize, usize)> {
        let start = self.folded.len().checked_sub(bytes)?;
        let (_, offset, position) = self.starts[self.starts.binary_search_by_key(&start, |it| it.0).ok()?];
        Some((&self.folded[start..], offset, position))
    }
}

/// Of two matches that overlap, keeps the nearer one, or merges them if they are equally near. Renumbers the positions so
/// that each match takes one.
fn merge_overlaps(mut candidates: Vec<MatchCandidate<'_>>) -> Vec<MatchedWord<'_>> {
    candidates.sort_by_key(|candidate| candidate.word.token.range.start);
    candidates.dedup_by(|next, kept| {
        let competes =
            next.word.token.range.start < kept.word.token.range.end && next.distance != kept.distance;
        if competes && next.distance < kept.distance {
            std::mem::swap(next, kept);
        }
        competes
    });
    let (mut merged, mut previous_end) = (Vec::<MatchedWord<'_>>::new(), 0);
    for MatchCandidate { mut word, end, .. } in candidates {
        match merged.last_mut() {
            Some(last) if word.token.range.start < last.token.range.end => {
                last.token.range.end = last.token.range.end.max(word.token.range.end);
            }
            last => {
                word.position =
                    last.map_or(0, |last| last.position + 1) + word.position.saturating_sub(previous_end);
                merged.push(word);
            }
        }
        previous_end = end.max(previous_end);
    }
    merged
}

/// Drops the matches of a single character that stand alone, if that character also occurs directly beside another
/// match. The query `计算机` is split into `计算` and `机`, but it does not mean the `机` of `手机`.
fn drop_stray_characters(matches: &mut Vec<MatchedWord<'_>>, text: &[u8]) {
    let neighbors = (matches.windows(2)).filter(|pair| pair[0].token.range.end == pair[1].token.range.start);
    let attached: HashSet<_> = neighbors.flatten().map(|word| word.token.range.clone()).collect();
    let is_character = |word: &&[u8]| is_unspaced(word) && !has_characters(word, 2);
    let characters: HashSet<_> = (attached.iter().map(|range| &text[range.clone()]))
        .filter(is_character)
        .collect();
    matches.retain(|word| {
        attached.contains(&word.token.range) || !characters.contains(&text[word.token.range.clone()])
    });
}

/// Appends `text[range]` to `output`, with `tags` around each match. `write` appends the text outside the tags.
fn write_marked(
    output: &mut Vec<u8>,
    text: &[u8],
    range: Range<usize>,
    matches: &[MatchedWord<'_>],
    tags: Option<&HighlightTags>,
    write: fn(&mut Vec<u8>, &[u8]),
) {
    let mut written = range.start;
    if let Some(tags) = tags {
        for word in matches.iter().map(|word| word.token.range.clone()) {
            write(output, &text[written..word.start]);
            written = word.end;
            output.extend([&tags.open[..], &text[word], &tags.close].into_iter().flatten());
        }
    }
    write(output, &text[written..range.end]);
}

/// Appends `text` to `output`, collapsing each run of whitespace to a single space.
fn write_single_spaced(output: &mut Vec<u8>, text: &[u8]) {
    for run in text.chunk_by(|left, right| left.is_ascii_whitespace() == right.is_ascii_whitespace()) {
        output.extend_from_slice(if run[0].is_ascii_whitespace() { b" " } else { run });
    }
}
