//! Splits text into terms. Documents and queries use the same rules.
//!
//! Must not know: indexes, the query syntax.

mod language;
mod phonetic;
mod stop_words;

use std::borrow::Cow;
use std::ops::Range;

pub use language::{Language, LanguageError, stem};
pub use phonetic::phonetic_code;
pub use stop_words::StopWords;

/// One word of a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextToken<'a> {
    /// The word in lowercase, without escape characters.
    pub term: Cow<'a, [u8]>,
    /// The word's byte range in the original text.
    pub range: Range<usize>,
}

/// Calls `emit` for each word of `text` that is not a stop word. The text need not be valid UTF-8.
///
/// ASCII spaces, control characters and punctuation other than `_` separate words, unless a backslash precedes them.
/// In Chinese, each Han character is a word. A word of lowercase ASCII is borrowed from the text.
pub fn tokenize<'a>(
    text: &'a [u8],
    language: Language,
    stop_words: &StopWords,
    mut emit: impl FnMut(TextToken<'a>),
) {
    let mut emit_word = |range: Range<usize>, classes: u8| {
        let term = normalize(&text[range.clone()], classes);
        if !term.is_empty() && !stop_words.contains(&term) {
            emit(TextToken { term, range });
        }
    };
    let mut start = 0;
    while start < text.len() {
        let (end, classes) = scan_word(text, start);
        if language == Language::Chinese && classes & NON_ASCII != 0 {
            split_chinese(text, start..end, |range| emit_word(range, classes));
        } else if end > start {
            emit_word(start..end, classes);
        }
        start = end + 1;
    }
}

/// Calls `emit` for each tag of `text`, in lowercase unless the field is case-sensitive.
///
/// If the field has a separator, `text` is split at it and each tag is trimmed. Empty tags are emitted too, and an
/// empty `text` yields one empty tag. The caller must drop empty tags unless the field has INDEXEMPTY.
pub fn split_tags<'a>(
    text: &'a [u8],
    options: &crate::schema::TagOptions,
    mut emit: impl FnMut(Cow<'a, [u8]>),
) {
    let mut emit_tag = |tag: &'a [u8]| {
        emit(if options.case_sensitive {
            Cow::Borrowed(tag)
        } else {
            lowercase(tag)
        });
    };
    match options.separator {
        Some(separator) => text
            .split(|&byte| byte == separator)
            .for_each(|tag| emit_tag(tag.trim_ascii())),
        None => emit_tag(text),
    }
}

/// Converts text to lowercase. Bytes that are not valid UTF-8 stay as they are.
pub fn lowercase(text: &[u8]) -> Cow<'_, [u8]> {
    if text.is_ascii() {
        return if text.iter().any(u8::is_ascii_uppercase) {
            Cow::Owned(text.to_ascii_lowercase())
        } else {
            Cow::Borrowed(text)
        };
    }
    let mut lower = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        // Convert one character at a time, because `str::to_lowercase` treats a word-final sigma specially. A
        // lowercased prefix would then not always be a prefix of the lowercased word.
        for character in chunk.valid().chars().flat_map(char::to_lowercase) {
            lower.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        lower.extend_from_slice(chunk.invalid());
    }
    Cow::Owned(lower)
}

/// Returns `true` if `byte` can appear in a word without being escaped.
pub(crate) fn is_word_byte(byte: u8) -> bool {
    BYTE_CLASSES[usize::from(byte)] & (SEPARATOR | BACKSLASH) == 0
}

/// Removes each backslash and keeps the byte after it.
pub(crate) fn unescape(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        plain.extend(if *byte == b'\\' { bytes.next() } else { Some(byte) });
    }
    plain
}

const SEPARATOR: u8 = 1;
const BACKSLASH: u8 = 2;
const UPPERCASE: u8 = 4;
const NON_ASCII: u8 = 8;

/// Maps each byte to its class, one of the flags above. Word bytes that need no normalization have class 0.
static BYTE_CLASSES: [u8; 256] = {
    let mut classes = [0; 256];
    let mut byte = 0;
    while byte < classes.len() {
        classes[byte] = match byte as u8 {
            b'a'..=b'z' | b'0'..=b'9' | b'_' => 0,
            b'A'..=b'Z' => UPPERCASE,
            b'\\' => BACKSLASH,
            0x80.. => NON_ASCII,
            _ => SEPARATOR,
        };
        byte += 1;
    }
    classes
};

/// Returns the end offset of the word that begins at `start`, and the bitwise OR of the classes of its bytes.
#[inline]
pub(crate) fn scan_word(text: &[u8], start: usize) -> (usize, u8) {
    let (mut end, mut classes) = (start, 0);
    while let Some(&byte) = text.get(end) {
        let class = BYTE_CLASSES[usize::from(byte)];
        if class == SEPARATOR {
            break;
        }
        classes |= class;
        let escapes = class == BACKSLASH && text.get(end + 1).is_some_and(|&next| !is_word_byte(next));
        end += 1 + usize::from(escapes);
    }
    (end, classes)
}

#[inline]
fn normalize(word: &[u8], classes: u8) -> Cow<'_, [u8]> {
    if classes == 0 {
        Cow::Borrowed(word)
    } else if classes & BACKSLASH == 0 {
        lowercase(word)
    } else {
        Cow::Owned(lowercase(&unescape(word)).into_owned())
    }
}

/// Splits `word` into single Han characters and runs of other characters, and calls `emit` with the range of each.
/// Non-ASCII punctuation is dropped.
fn split_chinese(text: &[u8], word: Range<usize>, mut emit: impl FnMut(Range<usize>)) {
    let (mut run_start, mut at) = (word.start, word.start);
    for chunk in text[word.clone()].utf8_chunks() {
        for character in chunk.valid().chars() {
            let end = at + character.len_utf8();
            let is_punctuation = is_wide_punctuation(character);
            if is_punctuation || is_han(character) {
                if run_start < at {
                    emit(run_start..at);
                }
                if !is_punctuation {
                    emit(at..end);
                }
                run_start = end;
            }
            at = end;
        }
        at += chunk.invalid().len();
    }
    if run_start < word.end {
        emit(run_start..word.end);
    }
}

/// Returns `true` if `word` contains a Han character or non-ASCII punctuation, at which Chinese text is split.
pub(crate) fn is_split_in_chinese(word: &[u8]) -> bool {
    let mut characters = word.utf8_chunks().flat_map(|chunk| chunk.valid().chars());
    characters.any(|character| is_han(character) || is_wide_punctuation(character))
}

fn is_wide_punctuation(character: char) -> bool {
    !character.is_ascii() && !character.is_alphanumeric()
}

fn is_han(character: char) -> bool {
    matches!(character, '\u{3400}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{3ffff}')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::schema::TagOptions;

    fn terms(text: &str, language: Language) -> Vec<String> {
        let mut terms = Vec::new();
        tokenize(text.as_bytes(), language, &StopWords::default(), |token| {
            terms.push(String::from_utf8(token.term.into_owned()).unwrap());
        });
        terms
    }

    #[test]
    fn punctuation_separates_words_unless_it_is_escaped() {
        let english = |text| terms(text, Language::English);
        assert_eq!(english("The foo-bar.Baz_1\nÉTÉ"), ["foo", "bar", "baz_1", "été"]);
        assert_eq!(english(r"a\-B c\\ d\ e f\g \"), ["a-b", r"c\", "d e", "fg"]);
    }

    #[test]
    fn each_han_character_is_a_word_in_chinese_only() {
        assert_eq!(
            terms("用Rust编程，好", Language::Chinese),
            ["用", "rust", "编", "程", "好"]
        );
        assert_eq!(terms("用Rust编程", Language::English), ["用rust编程"]);
    }

    #[test]
    fn lowercase_ascii_is_borrowed() {
        let mut borrowed = Vec::new();
        tokenize(b"one Two", Language::English, &StopWords::default(), |token| {
            borrowed.push(matches!(token.term, Cow::Borrowed(_)));
        });
        assert_eq!(borrowed, [true, false]);
    }

    #[test]
    fn lowercase_keeps_invalid_bytes() {
        assert_eq!(*lowercase(b"A\xff\xc3\x89"), *b"a\xff\xc3\xa9");
    }

    #[test]
    fn tags_are_split_and_trimmed_only_with_a_separator() {
        let tags = |separator, case_sensitive| {
            let options = TagOptions {
                separator,
                case_sensitive,
                suffix_trie: false,
            };
            let mut tags = Vec::new();
            split_tags(b" New York ,,b", &options, |tag| {
                tags.push(String::from_utf8(tag.into_owned()).unwrap());
            });
            tags
        };
        assert_eq!(tags(Some(b','), false), ["new york", "", "b"]);
        assert_eq!(tags(None, true), [" New York ,,b"]);
    }

    proptest! {
        #[test]
        fn ranges_ascend_and_hold_their_terms(text in r"[aB\\ ,编É，]{0,20}", chinese: bool) {
            let language = if chinese { Language::Chinese } else { Language::English };
            let mut end = 0;
            tokenize(text.as_bytes(), language, &StopWords::default(), |token| {
                assert!(end <= token.range.start);
                end = token.range.end;
                assert_eq!(token.term, lowercase(&unescape(text[token.range].as_bytes())));
            });
        }
    }
}
