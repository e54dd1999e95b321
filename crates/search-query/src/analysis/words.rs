//! Splits the text of a document or a query into words.
//!
//! Must not know: indexes, the query syntax.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

use super::characters::{CharacterClass, fold_word};
use super::separators::{BACKSLASH, NON_ASCII, WordSeparators};
use super::unescape;
use super::unspaced::{UnspacedRun, UnspacedScript};
use crate::schema::IndexDefinition;

/// Maximum number of characters without a separator that are split into words together. It bounds the memory for that.
const MAX_RUN_CHARACTERS: usize = 1 << 16;

/// One term of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextToken<'a> {
    /// The folded word, without escape characters.
    pub term: Cow<'a, [u8]>,
    /// The word's byte range in the original text.
    pub range: Range<usize>,
    /// The positions that the term takes.
    pub placement: TokenPlacement,
}

/// The positions of a term, relative to the terms before it. Phrases and SLOP count positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenPlacement {
    /// The number of positions. In a script without spaces, each character outside a stop word has one.
    pub width: u8,
    /// True if the next term starts at the same position.
    pub overlaps: bool,
    /// True for a term at the start of a run of characters in a script without spaces.
    pub starts_run: bool,
}

impl TokenPlacement {
    /// The placement of a word in a script with spaces.
    pub const NEXT: Self = Self {
        width: 1,
        overlaps: false,
        starts_run: false,
    };
}

/// One word of a query.
#[derive(Debug)]
pub(crate) struct QueryWord {
    pub(crate) term: Box<[u8]>,
    /// Empty if every document with this word has `term`. Otherwise the terms that such a document has in a row.
    pub(crate) parts: Vec<Box<[u8]>>,
    pub(crate) is_unspaced: bool,
}

impl QueryWord {
    /// Returns a word that is searched as one term.
    pub(crate) fn whole(term: Box<[u8]>) -> Self {
        Self {
            term,
            parts: Vec::new(),
            is_unspaced: false,
        }
    }
}

/// A part of a text between two word boundaries.
enum TextSegment<'a> {
    Word(Cow<'a, [u8]>, Range<usize>),
    Run(UnspacedRun),
}

/// Calls `emit` for the terms of a document's `text`, ordered by their start, until it breaks. Takes linear time. The
/// text need not be valid UTF-8.
///
/// Whitespace, control characters, symbols and punctuation other than `_` separate words, unless a backslash precedes
/// them. In scripts without spaces, the terms overlap (ADR 0066).
pub fn tokenize<'a>(
    text: &'a [u8],
    definition: &IndexDefinition,
    mut emit: impl FnMut(TextToken<'a>) -> ControlFlow<()>,
) {
    let stop_words = &definition.stop_words;
    _ = segments(text, &definition.separators, |segment| match segment {
        TextSegment::Word(term, _) if term.is_empty() || stop_words.contains(&term) => {
            ControlFlow::Continue(())
        }
        TextSegment::Word(term, range) => emit(TextToken {
            term,
            range,
            placement: TokenPlacement::NEXT,
        }),
        TextSegment::Run(run) => run.index(stop_words, &mut emit),
    });
}

/// Returns the words of a query's `text`, including stop words, or `None` if there are more than `limit`.
pub(crate) fn query_words(text: &[u8], definition: &IndexDefinition, limit: usize) -> Option<Vec<QueryWord>> {
    let (mut words, mut parts) = (Vec::new(), 0);
    let flow = segments(text, &definition.separators, |segment| {
        match segment {
            TextSegment::Word(term, _) => {
                words.extend((!term.is_empty()).then(|| QueryWord::whole(term.into())))
            }
            TextSegment::Run(run) => {
                words.extend(
                    (run.query_words(&definition.stop_words)).inspect(|word| parts += word.parts.len()),
                );
            }
        }
        match words.len() + parts > limit {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    flow.is_continue().then_some(words)
}

/// Returns `true` if `text` has a separator that is not ASCII, or a character of a script without spaces.
pub(crate) fn has_unicode_boundary(text: &[u8], separators: &WordSeparators) -> bool {
    let mut characters = separators.characters(text);
    characters.any(|(bytes, class)| {
        bytes > 1 && !matches!(class, CharacterClass::Letter | CharacterClass::Extension)
    })
}

/// Returns `true` if `term` starts with a character of a script without spaces.
pub(crate) fn is_unspaced(term: &[u8]) -> bool {
    let first = super::DEFAULT_SEPARATORS.characters(term).next();
    matches!(first, Some((_, CharacterClass::Unspaced(_))))
}

#[inline]
fn segments<'a>(
    text: &'a [u8],
    separators: &WordSeparators,
    mut emit: impl FnMut(TextSegment<'a>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let mut start = 0;
    while start < text.len() {
        let (end, flags) = separators.scan(text, start);
        if flags & NON_ASCII != 0 {
            unicode_segments(&text[..end], start, separators, &mut emit)?;
        } else if end > start {
            emit(TextSegment::Word(normalize(&text[start..end], flags), start..end))?;
        }
        start = end + 1;
    }
    ControlFlow::Continue(())
}

/// Splits `text[at..]`, which has no unescaped ASCII separator.
fn unicode_segments<'a>(
    text: &'a [u8],
    mut at: usize,
    separators: &WordSeparators,
    emit: &mut dyn FnMut(TextSegment<'a>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    while at < text.len() {
        let (start, (bytes, class)) = (at, escaped_class(&text[at..], separators));
        match class {
            CharacterClass::Space | CharacterClass::Punctuation | CharacterClass::Extension => at += bytes,
            CharacterClass::Letter => {
                at = skip(text, at, separators, CharacterClass::Letter);
                emit(TextSegment::Word(
                    normalize(&text[start..at], BACKSLASH),
                    start..at,
                ))?;
            }
            CharacterClass::Unspaced(script) => {
                emit(TextSegment::Run(read_run(text, &mut at, script, separators)))?;
            }
        }
    }
    ControlFlow::Continue(())
}

fn read_run(text: &[u8], at: &mut usize, script: UnspacedScript, separators: &WordSeparators) -> UnspacedRun {
    let mut run = UnspacedRun::new(script, *at);
    while *at < text.len() && run.len() < MAX_RUN_CHARACTERS {
        let (bytes, class) = separators.classify(&text[*at..]);
        if class != CharacterClass::Unspaced(script) {
            break;
        }
        let end = skip(text, *at + bytes, separators, CharacterClass::Extension);
        run.push(&text[*at..end], end);
        *at = end;
    }
    run
}

/// Returns the offset of the first character from `at` on that is neither of class `wanted` nor an extension.
fn skip(text: &[u8], mut at: usize, separators: &WordSeparators, wanted: CharacterClass) -> usize {
    while at < text.len() {
        match escaped_class(&text[at..], separators) {
            (bytes, class) if class == wanted || class == CharacterClass::Extension => at += bytes,
            _ => break,
        }
    }
    at
}

/// Classifies the first character. A backslash and the separator after it count as one letter.
fn escaped_class(text: &[u8], separators: &WordSeparators) -> (usize, CharacterClass) {
    let [b'\\', rest @ ..] = text else {
        return separators.classify(text);
    };
    match separators.characters(rest).next() {
        Some((bytes, CharacterClass::Space | CharacterClass::Punctuation)) => {
            (1 + bytes, CharacterClass::Letter)
        }
        _ => (1, CharacterClass::Letter),
    }
}

#[inline]
fn normalize(word: &[u8], flags: u8) -> Cow<'_, [u8]> {
    if flags == 0 {
        Cow::Borrowed(word)
    } else if flags & BACKSLASH == 0 || !word.contains(&b'\\') {
        fold_word(word)
    } else {
        Cow::Owned(fold_word(&unescape(word)).into_owned())
    }
}
