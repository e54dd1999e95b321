//! Splits text into terms. Documents and queries use the same rules.
//!
//! Must not know: indexes, the query syntax.

mod characters;
mod language;
mod phonetic;
mod separators;
mod stop_words;
mod unspaced;
mod words;

use std::borrow::Cow;

pub(crate) use characters::CharacterClass;
pub use characters::{fold_case, fold_word};
pub(crate) use language::other_spellings;
pub use language::{Language, LanguageError, stem};
pub use phonetic::phonetic_code;
pub(crate) use separators::DEFAULT_SEPARATORS;
pub use separators::WordSeparators;
pub use stop_words::StopWords;
pub(crate) use words::{QueryWord, has_word_boundary, is_unspaced, next_word_boundary, query_words};
pub use words::{TextToken, TokenPlacement, tokenize, try_tokenize};

/// Calls `emit` for each tag of `text`, case-folded unless the field is case-sensitive.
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
            fold_case(tag)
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

/// Removes each backslash and keeps the byte after it.
pub(crate) fn unescape(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        plain.extend(if *byte == b'\\' { bytes.next() } else { Some(byte) });
    }
    plain
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use proptest::prelude::*;

    use super::*;
    use crate::schema::{IndexDefinition, TagOptions};

    fn tokens(text: &[u8]) -> Vec<TextToken<'_>> {
        let definition = IndexDefinition::parse(&["i", "SCHEMA", "t", "TEXT"].map(str::as_bytes)).unwrap();
        let mut tokens = Vec::new();
        tokenize(text, &definition, |token| {
            tokens.push(token);
            ControlFlow::Continue(())
        });
        tokens
    }

    fn terms(text: &str) -> Vec<String> {
        let tokens = tokens(text.as_bytes()).into_iter();
        tokens
            .map(|token| String::from_utf8(token.term.into_owned()).unwrap())
            .collect()
    }

    #[test]
    fn punctuation_separates_words_unless_it_is_escaped() {
        assert_eq!(terms("The foo-bar.Baz_1\nÉTÉ"), ["foo", "bar", "baz_1", "été"]);
        assert_eq!(terms(r"a\-B c\\ d\ e f\g \"), ["a-b", r"c\", "d e", "fg"]);
        assert_eq!(terms("“l’eau”\u{202f}x\\’y"), ["l", "eau", "x’y"]);
    }

    #[test]
    fn a_chinese_text_has_its_words_and_its_characters() {
        assert_eq!(terms("用Rust编程，好"), ["用", "rust", "编程", "编", "程", "好"]);
    }

    #[test]
    fn lowercase_ascii_is_borrowed() {
        let tokens = tokens(b"one Two").into_iter();
        assert!(
            tokens
                .map(|token| matches!(token.term, Cow::Borrowed(_)))
                .eq([true, false])
        );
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
        fn ranges_ascend_and_hold_their_terms(text in r"[aB\\ ,编程É，ｶﾞกี서😀\u{301}\u{ad}]{0,20}") {
            let mut start = 0;
            for token in tokens(text.as_bytes()) {
                assert!(start <= token.range.start);
                start = token.range.start;
                assert_eq!(token.term, fold_word(&unescape(text[token.range].as_bytes())));
            }
        }
    }
}
