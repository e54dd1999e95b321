//! The classes of Unicode characters, and the folding that makes two spellings of a word equal.
//!
//! Must not know: how text is split into terms.

use std::borrow::Cow;

use icu_casemap::CaseMapper;
use icu_normalizer::{ComposingNormalizer, DecomposingNormalizer};
use icu_properties::props::{
    DefaultIgnorableCodePoint, Emoji, EmojiPresentation, GeneralCategory, GeneralCategoryGroup, Script,
    WordBreak,
};
use icu_properties::{CodePointMapData, CodePointSetData};

use super::lowercase;
use super::unspaced::UnspacedScript;

/// Maximum length of a text whose accents are composed, in bytes. It bounds the cost of a long run of accents.
const MAX_COMPOSED_BYTES: usize = 1024;

/// The role of a character in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CharacterClass {
    /// Whitespace or a control character.
    Space,
    /// Punctuation or a symbol.
    Punctuation,
    /// A part of a word in a script with spaces between words. An invalid byte has this class too.
    Letter,
    /// An accent or an invisible character, which belongs to the character before it (rule WB4 of UAX #29).
    Extension,
    /// A character of a script in which spaces do not show where a word ends.
    Unspaced(UnspacedScript),
}

impl CharacterClass {
    /// Returns the class of a character that is not ASCII.
    pub(super) fn of(character: char) -> Self {
        match character {
            '\u{4e00}'..='\u{9fff}' => return Self::Unspaced(UnspacedScript::ChineseOrJapanese),
            '\u{200b}' => return Self::Space,
            // The vowels and final consonants of a decomposed Hangul syllable.
            '\u{1160}'..='\u{11ff}' => return Self::Extension,
            _ if character.is_whitespace() || character.is_control() => return Self::Space,
            _ => {}
        }
        let category = CodePointMapData::<GeneralCategory>::new().get(character);
        let word_break = CodePointMapData::<WordBreak>::new().get(character);
        if matches!(word_break, WordBreak::Extend | WordBreak::Format | WordBreak::ZWJ)
            || is_invisible(character)
        {
            Self::Extension
        } else if GeneralCategoryGroup::Symbol.contains(category) {
            match is_emoji(character) {
                true => Self::Unspaced(UnspacedScript::Emoji),
                false => Self::Punctuation,
            }
        } else if GeneralCategoryGroup::Punctuation.contains(category) {
            Self::Punctuation
        } else if word_break == WordBreak::Katakana {
            Self::Unspaced(UnspacedScript::ChineseOrJapanese)
        } else {
            Self::Unspaced(match CodePointMapData::<Script>::new().get(character) {
                _ if word_break == WordBreak::Numeric => return Self::Letter,
                Script::Han | Script::Hiragana => UnspacedScript::ChineseOrJapanese,
                Script::Hangul => UnspacedScript::Korean,
                Script::Thai => UnspacedScript::Thai,
                Script::Lao => UnspacedScript::Lao,
                Script::Khmer => UnspacedScript::Khmer,
                Script::Myanmar => UnspacedScript::Burmese,
                _ => return Self::Letter,
            })
        }
    }
}

fn is_invisible(character: char) -> bool {
    CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(character)
}

/// Returns `true` for a pictograph, even if it needs a variation selector to appear in color, as `❤` does. Those before
/// U+2600 are usually typography, such as `©` and `™`.
fn is_emoji(character: char) -> bool {
    match character {
        ..'\u{2600}' => CodePointSetData::new::<EmojiPresentation>().contains(character),
        _ => CodePointSetData::new::<Emoji>().contains(character),
    }
}

/// Returns the character that `text` starts with, or `None` if `text` is empty or starts with an invalid byte.
pub(super) fn first_character(text: &[u8]) -> Option<char> {
    let bytes = (text.first()?.leading_ones() as usize).max(1);
    str::from_utf8(text.get(..bytes)?).ok()?.chars().next()
}

/// Applies Unicode's full case folding and composes accents (NFC). `İ` becomes `i`. Invalid bytes stay as they are.
pub fn fold_case(text: &[u8]) -> Cow<'_, [u8]> {
    if text.is_ascii() {
        return lowercase(text);
    }
    map_valid_parts(text, fold_valid)
}

/// Returns the term for a word. In addition to [`fold_case`], it removes invisible characters such as the soft hyphen,
/// and replaces full-width and half-width forms by the usual ones.
pub fn fold_word(word: &[u8]) -> Cow<'_, [u8]> {
    if word.is_ascii() {
        return lowercase(word);
    }
    // The most frequent characters of Chinese, Japanese and Korean have no other form.
    if let (3, Some('\u{3041}'..='\u{3096}' | '\u{4e00}'..='\u{9fff}' | '\u{ac00}'..='\u{d7a3}')) =
        (word.len(), first_character(word))
    {
        return Cow::Borrowed(word);
    }
    map_valid_parts(word, |part| {
        let mut plain = String::with_capacity(part.len());
        for character in part.chars().filter(|&character| !is_invisible(character)) {
            if ('\u{ff00}'..='\u{ffef}').contains(&character) {
                plain.extend(DecomposingNormalizer::new_nfkd().normalize_iter([character].into_iter()));
            } else {
                plain.push(character);
            }
        }
        fold_valid(&plain)
    })
}

fn fold_valid(text: &str) -> String {
    let folded = CaseMapper::new().fold_string(text).replace("i\u{307}", "i");
    if folded.len() > MAX_COMPOSED_BYTES {
        return folded;
    }
    ComposingNormalizer::new_nfc().normalize(&folded).into_owned()
}

fn map_valid_parts(text: &[u8], map: impl Fn(&str) -> String) -> Cow<'_, [u8]> {
    let mut mapped = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        if !chunk.valid().is_empty() {
            mapped.extend_from_slice(map(chunk.valid()).as_bytes());
        }
        mapped.extend_from_slice(chunk.invalid());
    }
    Cow::Owned(mapped)
}
