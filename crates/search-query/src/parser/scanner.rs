//! Reads tokens from the query text. The parser asks for the kind of token that it expects, because the meaning of a
//! character depends on its context.
//!
//! Must not know: the grammar, the schema.

use super::QueryParseError;
use crate::analysis::{CharacterClass, DEFAULT_SEPARATORS, WordSeparators};
use crate::quoting::printable;

/// The punctuation that is part of the query syntax. All other punctuation only separates words.
const OPERATORS: &[u8] = b"\"$%()*-:;@[\\]{|}~";

/// A position in a query's text.
#[derive(Clone, Copy)]
pub(super) struct QueryScanner<'a> {
    text: &'a [u8],
    at: usize,
    separators: &'a WordSeparators,
}

impl<'a> QueryScanner<'a> {
    pub(super) fn new(text: &'a [u8], separators: &'a WordSeparators) -> Self {
        Self {
            text,
            at: 0,
            separators,
        }
    }

    pub(super) fn offset(&self) -> usize {
        self.at
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub(super) fn peek(&self) -> Option<u8> {
        self.rest().first().copied()
    }

    pub(super) fn take(&mut self, count: usize) -> &'a [u8] {
        let taken = &self.rest()[..count];
        self.at += count;
        taken
    }

    pub(super) fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(self.rest().iter().take_while(|&&byte| accepts(byte)).count())
    }

    pub(super) fn skip_spaces(&mut self) {
        self.take_while(|byte| byte.is_ascii_whitespace());
    }

    /// Skips whitespace, punctuation that is not query syntax, and accents or invisible characters outside a word. A single
    /// quote is skipped too, unless `single_quotes` is set and the quote has a matching closing quote.
    pub(super) fn skip_separators(&mut self, single_quotes: bool) {
        while let Some(byte) = self.peek() {
            let (bytes, class) = self.separators.classify(self.rest());
            let has_meaning = matches!(class, CharacterClass::Letter | CharacterClass::Unspaced(_))
                || OPERATORS.contains(&byte)
                || self.rest().starts_with(b"=>")
                || (byte == b'\'' && single_quotes && self.clone().quoted().is_some());
            if has_meaning {
                return;
            }
            self.at += bytes;
        }
    }

    /// Consumes `symbol` if it comes next, without skipping whitespace. Returns `true` if it was consumed.
    pub(super) fn eat_adjacent(&mut self, symbol: &str) -> bool {
        let found = self.rest().starts_with(symbol.as_bytes());
        self.at += if found { symbol.len() } else { 0 };
        found
    }

    /// Skips whitespace, then consumes `symbol` if it comes next. Returns `true` if it was consumed.
    pub(super) fn eat(&mut self, symbol: &str) -> bool {
        self.skip_spaces();
        self.eat_adjacent(symbol)
    }

    /// Consumes `first` and then `second`, each after optional whitespace. Returns `false` and consumes nothing unless
    /// both are present.
    pub(super) fn eat_both(&mut self, first: &str, second: &str) -> bool {
        self.attempt(|ahead| ahead.eat(first) && ahead.eat(second))
    }

    /// Skips whitespace, then consumes the next word if it is `keyword`, ignoring case. Returns `true`
    /// if it was consumed.
    pub(super) fn eat_keyword(&mut self, keyword: &str) -> bool {
        self.skip_spaces();
        self.attempt(|ahead| ahead.word().eq_ignore_ascii_case(keyword.as_bytes()))
    }

    /// Runs `read` and returns its result. If the result is `false`, the scanner's position stays unchanged.
    pub(super) fn attempt(&mut self, read: impl FnOnce(&mut Self) -> bool) -> bool {
        let mut ahead = *self;
        let found = read(&mut ahead);
        if found {
            *self = ahead;
        }
        found
    }

    pub(super) fn expect(&mut self, symbol: &str) -> Result<(), QueryParseError> {
        if self.eat(symbol) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Reads a word without unescaping it. Returns an empty slice if no word starts at this position.
    pub(super) fn word(&mut self) -> &'a [u8] {
        self.take(DEFAULT_SEPARATORS.scan(self.rest(), 0).0)
    }

    /// Reads the text of a term without unescaping it. It ends at whitespace, at an ASCII separator of the index, or at
    /// an operator other than `-`, `~` and `:`.
    pub(super) fn term_text(&mut self) -> &'a [u8] {
        let (rest, mut end) = (self.rest(), 0);
        while let Some(&byte) = rest.get(end) {
            let is_operator = (OPERATORS.contains(&byte) && (end == 0 || !b"-~:".contains(&byte)))
                || rest[end..].starts_with(b"=>");
            end += match self.separators.classify(&rest[end..]) {
                _ if byte == b'\\' => {
                    1 + self
                        .separators
                        .characters(&rest[end + 1..])
                        .next()
                        .map_or(0, |(bytes, _)| bytes)
                }
                (_, CharacterClass::Space) | (1, CharacterClass::Punctuation) => break,
                _ if is_operator => break,
                (bytes, _) => bytes,
            };
        }
        self.take(end)
    }

    /// Reads a word like [`Self::word`], and fails if there is none.
    pub(super) fn required_word(&mut self) -> Result<&'a [u8], QueryParseError> {
        match self.word() {
            [] => Err(self.syntax_error()),
            word => Ok(word),
        }
    }

    /// Reads a decimal number such as `-1.5`, unless it is only the start of a word.
    pub(super) fn decimal(&mut self) -> Option<&'a [u8]> {
        let digits = |ahead: &mut Self| !ahead.take_while(|byte| byte.is_ascii_digit()).is_empty();
        let mut ahead = *self;
        ahead.eat_adjacent("-");
        if !digits(&mut ahead) {
            return None;
        }
        ahead.attempt(|ahead| ahead.eat_adjacent(".") && digits(ahead));
        ahead
            .term_text()
            .is_empty()
            .then(|| self.take(ahead.at - self.at))
    }

    /// Reads a string in single or double quotes, and returns its content without unescaping it.
    pub(super) fn quoted(&mut self) -> Option<&'a [u8]> {
        let quote = self.peek().filter(|byte| b"'\"".contains(byte))?;
        let mut ahead = *self;
        ahead.at += 1;
        let content = ahead.until(&[quote]);
        ahead.peek()?;
        self.at = ahead.at + 1;
        Some(content)
    }

    /// Reads `w'pattern'`, and returns the pattern.
    pub(super) fn wildcard(&mut self) -> Option<&'a [u8]> {
        let mut ahead = *self;
        if !ahead.eat_adjacent("w") || ahead.peek() != Some(b'\'') {
            return None;
        }
        let pattern = ahead.quoted()?;
        *self = ahead;
        Some(pattern)
    }

    /// Reads up to the first unescaped byte that is in `delimiters`, or to the end of the text.
    pub(super) fn until(&mut self, delimiters: &[u8]) -> &'a [u8] {
        let rest = self.rest();
        let mut end = 0;
        while rest.get(end).is_some_and(|byte| !delimiters.contains(byte)) {
            end += if rest[end] == b'\\' { 2 } else { 1 };
        }
        self.take(end.min(rest.len()))
    }

    /// Returns a syntax error at the current position. The error quotes the word that starts there, or the previous
    /// word if none does.
    pub(super) fn syntax_error(&self) -> QueryParseError {
        let is_separator = |byte: &u8| !DEFAULT_SEPARATORS.is_word_byte(*byte);
        let is_word = |word: &&[u8]| !word.is_empty();
        let next = self.rest().split(is_separator).next().filter(is_word);
        let near = next.or_else(|| self.text[..self.at].rsplit(is_separator).find(is_word));
        QueryParseError::Syntax {
            offset: self.at,
            near: printable(near.unwrap_or_default()),
        }
    }
}
