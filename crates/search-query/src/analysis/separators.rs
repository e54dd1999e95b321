//! Decides which characters separate words.
//!
//! Must not know: dictionaries, stop words.

use super::characters::{CharacterClass, first_character};

pub(super) const SEPARATOR: u8 = 1;
pub(super) const BACKSLASH: u8 = 2;
pub(super) const UPPERCASE: u8 = 4;
pub(super) const NON_ASCII: u8 = 8;

/// The characters between words: whitespace, control characters and punctuation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WordSeparators {
    /// Maps each byte to one of the flags above. Word bytes that need no normalization have 0.
    flags: [u8; 256],
    /// The characters of PUNCTUATION in ascending order, or `None` for all punctuation and symbols except `_`.
    punctuation: Option<Vec<char>>,
}

/// The separators of an index without PUNCTUATION.
pub(crate) static DEFAULT_SEPARATORS: WordSeparators = WordSeparators {
    flags: {
        let mut flags = [0; 256];
        let mut byte = 0;
        while byte < flags.len() {
            flags[byte] = match byte as u8 {
                b'a'..=b'z' | b'0'..=b'9' | b'_' => 0,
                b'A'..=b'Z' => UPPERCASE,
                b'\\' => BACKSLASH,
                0x80.. => NON_ASCII,
                _ => SEPARATOR,
            };
            byte += 1;
        }
        flags
    },
    punctuation: None,
};

impl WordSeparators {
    /// Creates the separators for the option PUNCTUATION. A backslash remains the escape character.
    pub fn new(punctuation: &str) -> Self {
        let mut flags = DEFAULT_SEPARATORS.flags;
        for byte in (b'!'..=b'~').filter(|&byte| byte != b'\\') {
            if punctuation.as_bytes().contains(&byte) {
                flags[usize::from(byte)] = SEPARATOR;
            } else if byte.is_ascii_punctuation() {
                flags[usize::from(byte)] = 0;
            }
        }
        let characters: std::collections::BTreeSet<char> = punctuation.chars().collect();
        Self {
            flags,
            punctuation: Some(characters.into_iter().collect()),
        }
    }

    /// Returns the characters of PUNCTUATION, or `None` for the default.
    pub fn custom(&self) -> Option<String> {
        self.punctuation.as_ref().map(String::from_iter)
    }

    /// Returns `true` if `byte` is not an ASCII separator or a backslash.
    pub(crate) fn is_word_byte(&self, byte: u8) -> bool {
        self.flags[usize::from(byte)] & (SEPARATOR | BACKSLASH) == 0
    }

    /// Returns the offset of the first unescaped ASCII separator from `start` on, and the bitwise OR of the flags of the
    /// bytes before it.
    #[inline]
    pub(crate) fn scan(&self, text: &[u8], start: usize) -> (usize, u8) {
        let (mut end, mut flags) = (start, 0);
        while let Some(&byte) = text.get(end) {
            let flag = self.flags[usize::from(byte)];
            if flag == SEPARATOR {
                break;
            }
            flags |= flag;
            let escapes =
                flag == BACKSLASH && text.get(end + 1).is_some_and(|&next| !self.is_word_byte(next));
            end += 1 + usize::from(escapes);
        }
        (end, flags)
    }

    /// Returns the length in bytes and the class of the first character of `text`, which must not be empty. A backslash
    /// is punctuation.
    pub(crate) fn classify(&self, text: &[u8]) -> (usize, CharacterClass) {
        let Some(character) = first_character(text) else {
            return (1, CharacterClass::Letter);
        };
        let class = match character {
            '\0'..=' ' | '\x7f' => CharacterClass::Space,
            '!'..='~' if self.is_word_byte(text[0]) => CharacterClass::Letter,
            '!'..='~' => CharacterClass::Punctuation,
            _ => match (CharacterClass::of(character), &self.punctuation) {
                (CharacterClass::Space, _) => CharacterClass::Space,
                (_, Some(list)) if list.binary_search(&character).is_ok() => CharacterClass::Punctuation,
                (CharacterClass::Punctuation, Some(_)) => CharacterClass::Letter,
                (class, _) => class,
            },
        };
        (character.len_utf8(), class)
    }

    /// Returns the length in bytes and the class of each character of `text`.
    pub(crate) fn characters(&self, mut text: &[u8]) -> impl Iterator<Item = (usize, CharacterClass)> {
        std::iter::from_fn(move || {
            let (bytes, class) = (!text.is_empty()).then(|| self.classify(text))?;
            text = &text[bytes..];
            Some((bytes, class))
        })
    }
}

impl Default for WordSeparators {
    fn default() -> Self {
        DEFAULT_SEPARATORS.clone()
    }
}
