//! Chooses the parts of a text that SUMMARIZE returns. The sizes follow the observed output of Redis.
//!
//! Must not know: queries, tags.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ops::Range;

use super::SummaryOptions;
use crate::analysis::{CharacterClass, TextToken, WordSeparators};

/// Assumed length of a word, in bytes. It converts LEN, which counts words, into a context size in bytes.
const BYTES_PER_WORD: usize = 6;

/// A word of the text that matches the query.
pub(super) struct MatchedWord<'a> {
    pub(super) token: TextToken<'a>,
    /// The word's zero-based position in the text, not counting stop words.
    pub(super) position: usize,
}

/// Returns the byte range and the matches of each of the best fragments, in text order. The fragments do not overlap.
pub(super) fn select<'m, 'a>(
    text: &[u8],
    matches: &'m [MatchedWord<'a>],
    options: &SummaryOptions,
    separators: &WordSeparators,
) -> Vec<(Range<usize>, &'m [MatchedWord<'a>])> {
    let mut groups = group(matches, options.context_words);
    groups.sort_by_cached_key(|group| Reverse((distinct_terms(&matches[group.clone()]), group.len())));
    groups.truncate(options.fragments);
    groups.sort_unstable_by_key(|group| group.start);

    let mut fragments = Vec::with_capacity(groups.len());
    let mut previous_end = 0;
    for group in groups {
        // The context stops before the neighboring matches, which would otherwise appear without tags.
        let previous_match = matches[..group.start]
            .last()
            .map_or(0, |word| word.token.range.end);
        let next_match = matches
            .get(group.end)
            .map_or(text.len(), |word| word.token.range.start);
        let words = &matches[group];
        let range = with_context(
            text,
            words,
            previous_end.max(previous_match)..next_match,
            options,
            separators,
        );
        previous_end = range.end;
        fragments.push((range, words));
    }
    fragments
}

/// Returns the beginning of `text`, cut to roughly the combined length of the fragments that `options` asks for.
pub(super) fn beginning<'t>(
    text: &'t [u8],
    options: &SummaryOptions,
    separators: &WordSeparators,
) -> &'t [u8] {
    let limit = options
        .context_words
        .saturating_mul(options.fragments)
        .saturating_mul(BYTES_PER_WORD);
    if text.len() <= limit {
        return text;
    }
    let (mut at, mut word_end, mut character_end) = (0, None, 0);
    for (bytes, class) in separators.characters(text) {
        if at > limit {
            break;
        }
        character_end = at;
        if !is_in_spaced_word(class) {
            word_end = Some(at);
        }
        at += bytes;
    }
    text[..word_end.unwrap_or(character_end)].trim_ascii_end()
}

/// Splits `matches` into groups of nearby matches, and returns each group's index range. A group spans at most
/// `max_other_words` non-matching words in total.
fn group(matches: &[MatchedWord<'_>], max_other_words: usize) -> Vec<Range<usize>> {
    let mut groups: Vec<Range<usize>> = Vec::new();
    for index in 0..matches.len() {
        match groups.last_mut() {
            Some(last) if other_words(&matches[last.start..=index]) <= max_other_words => last.end += 1,
            _ => groups.push(index..index + 1),
        }
    }
    groups
}

/// Returns the number of non-matching words between the first and last match of `group`.
fn other_words(group: &[MatchedWord<'_>]) -> usize {
    group[group.len() - 1].position - group[0].position + 1 - group.len()
}

fn distinct_terms(group: &[MatchedWord<'_>]) -> usize {
    group
        .iter()
        .map(|word| &word.token.term)
        .collect::<HashSet<_>>()
        .len()
}

/// Returns the byte range of `group` plus the context on both sides. The range stays within `limits`.
///
/// The outermost word on each side is dropped, because it may be truncated. This applies even to the first and last
/// word of the text, because Redis drops them too and client test suites expect that.
fn with_context(
    text: &[u8],
    group: &[MatchedWord<'_>],
    limits: Range<usize>,
    options: &SummaryOptions,
    separators: &WordSeparators,
) -> Range<usize> {
    let (first, last) = (group[0].token.range.start, group[group.len() - 1].token.range.end);
    let context_bytes = ((options.context_words - other_words(group)) / 2).saturating_mul(BYTES_PER_WORD);
    let before = &text[first.saturating_sub(context_bytes).max(limits.start)..first];
    let after = &text[last..last
        .saturating_add(context_bytes)
        .saturating_add(1)
        .min(limits.end)];
    let start = first - whole_words(separators.characters(before));
    let after_characters: Vec<_> = separators.characters(after).collect();
    match whole_words(after_characters.into_iter().rev()) {
        0 if after.first().is_some_and(u8::is_ascii_whitespace) => start..last + 1,
        bytes => start..last + bytes,
    }
}

/// Returns the length of a context in bytes, after dropping its outermost word and the adjacent separators.
/// `from_outside` yields the length and class of each character, from the outer edge toward the match. The bytes of a
/// truncated character count as letters.
fn whole_words(from_outside: impl Iterator<Item = (usize, CharacterClass)>) -> usize {
    from_outside
        .skip_while(|&(_, class)| is_in_spaced_word(class))
        .skip_while(|(_, class)| matches!(class, CharacterClass::Space | CharacterClass::Punctuation))
        .map(|(bytes, _)| bytes)
        .sum()
}

fn is_in_spaced_word(class: CharacterClass) -> bool {
    matches!(class, CharacterClass::Letter | CharacterClass::Extension)
}
