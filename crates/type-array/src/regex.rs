//! The regular expressions of ARGREP. Matching takes linear time in the length of the value.
//!
//! Redis accepts POSIX extended syntax with some Perl escapes, and matches bytes. This module translates that syntax
//! for `regex-lite`. That crate matches only UTF-8, so each byte is mapped to the character with the same number.
//!
//! Must not know: arrays, commands.

use regex_lite::{Regex, RegexBuilder};

const MAX_PATTERN_BYTES: usize = 2048;
/// Maximum size of a compiled pattern, in bytes. Larger patterns take longer to match each input byte, so this also
/// bounds the CPU time.
const MAX_COMPILED_BYTES: usize = 256 << 10;
const MAX_NESTING: u32 = 100;
const CLASS_NAMES: [&str; 12] = [
    "alnum", "alpha", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper",
    "xdigit",
];

/// The reason why a pattern is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegexError {
    #[error("regular expression is empty")]
    Empty,
    #[error("regular expression is too long, maximum is {MAX_PATTERN_BYTES} bytes")]
    TooLong,
    #[error("regular expression backreferences are not supported")]
    Backreference,
    #[error("invalid regular expression: {0}")]
    Syntax(&'static str),
    #[error("invalid regular expression: {0}")]
    Compile(#[from] regex_lite::Error),
}

/// A compiled pattern.
pub(crate) struct ByteRegex {
    regex: Regex,
    /// An upper bound on the size of the compiled pattern, to which the worst-case time per input byte is proportional.
    pub(crate) compiled_bytes: usize,
}

impl ByteRegex {
    pub(crate) fn new(pattern: &[u8], nocase: bool) -> Result<Self, RegexError> {
        if pattern.is_empty() {
            return Err(RegexError::Empty);
        }
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(RegexError::TooLong);
        }
        let translated = RegexTranslator {
            rest: pattern,
            out: String::new(),
            depth: 0,
        }
        .translate()?;
        let compile = |compiled_bytes| {
            let regex = RegexBuilder::new(&translated)
                .case_insensitive(nocase)
                .dot_matches_new_line(true)
                .size_limit(compiled_bytes)
                .nest_limit(MAX_NESTING)
                .build()?;
            Ok(Self {
                regex,
                compiled_bytes,
            })
        };
        // `regex-lite` does not report the size of a compiled pattern, so try increasing limits.
        let smaller = [2 << 10, 8 << 10, 32 << 10]
            .into_iter()
            .find_map(|bytes| compile(bytes).ok());
        smaller.map_or_else(|| compile(MAX_COMPILED_BYTES), Ok)
    }

    /// Returns `true` if the pattern matches any part of `value`.
    pub(crate) fn is_match(&self, value: &[u8]) -> bool {
        match str::from_utf8(value) {
            Ok(text) if text.is_ascii() => self.regex.is_match(text),
            _ => self
                .regex
                .is_match(&value.iter().copied().map(char::from).collect::<String>()),
        }
    }
}

struct RegexTranslator<'a> {
    rest: &'a [u8],
    out: String,
    /// The number of open groups.
    depth: usize,
}

impl<'a> RegexTranslator<'a> {
    fn translate(mut self) -> Result<String, RegexError> {
        while let Some(byte) = self.next() {
            match byte {
                b'\\' => self.escape()?,
                b'[' => self.bracket()?,
                b'(' => self.group()?,
                b')' if self.depth > 0 => {
                    self.depth -= 1;
                    self.out.push(')');
                }
                b'*' | b'+' | b'?' | b'{' => self.repetition(byte)?,
                b'.' | b'^' | b'$' | b'|' => self.out.push(byte.into()),
                _ => self.literal(byte),
            }
        }
        if self.depth > 0 {
            return Err(RegexError::Syntax("Missing ')'"));
        }
        Ok(self.out)
    }

    fn escape(&mut self) -> Result<(), RegexError> {
        match self.next().ok_or(RegexError::Syntax("Trailing backslash"))? {
            b'0'..=b'9' => return Err(RegexError::Backreference),
            // In Redis, both ends of a value always count as word boundaries.
            b'b' => self.out.push_str(r"(?:\b|\A|\z)"),
            b'e' => self.literal(0x1b),
            b'x' => self.hex_escape()?,
            b'Q' => {
                while !self.accept(br"\E")
                    && let Some(byte) = self.next()
                {
                    self.literal(byte);
                }
            }
            byte if b"afnrtdDsSwWB<>".contains(&byte) => self.out.extend(['\\', byte.into()]),
            byte => self.literal(byte),
        }
        Ok(())
    }

    fn hex_escape(&mut self) -> Result<(), RegexError> {
        let braced = self.accept(b"{");
        let digits = self.take_while(if braced { 8 } else { 2 }, u8::is_ascii_hexdigit);
        if braced && !self.accept(b"}") {
            return Err(RegexError::Syntax("Missing '}'"));
        }
        self.out += &format!(r"\x{{0{}}}", digits.escape_ascii());
        Ok(())
    }

    /// Translates the start of a group. All groups become non-capturing, because captures would slow down matching.
    fn group(&mut self) -> Result<(), RegexError> {
        const INVALID: RegexError = RegexError::Syntax("Invalid regexp");
        if self.accept(b"?#") {
            self.take_while(usize::MAX, |&byte| byte != b')');
            return self.next().map(drop).ok_or(INVALID);
        }
        let mut flag = "";
        if self.accept(b"?") {
            flag = ["i", "-i"]
                .into_iter()
                .find(|flag| self.accept(flag.as_bytes()))
                .unwrap_or("");
            if !flag.is_empty() && self.accept(b")") {
                self.out += &format!("(?{flag})(?:)");
                return Ok(());
            }
            if !self.accept(b":") {
                return Err(INVALID);
            }
        }
        self.depth += 1;
        self.out += &format!("(?{flag}:");
        Ok(())
    }

    fn repetition(&mut self, operator: u8) -> Result<(), RegexError> {
        // A repetition operator such as `*` has nothing to repeat if it starts a pattern, group or alternative. Insert
        // an empty group as its operand.
        if self.out.is_empty() || self.out.ends_with([':', '|']) {
            self.out.push_str("(?:)");
        }
        if operator == b'{' {
            self.bounds()?;
        } else {
            self.out.push(operator.into());
        }
        if matches!(self.rest, [b'*' | b'+', ..]) {
            return Err(RegexError::Syntax("Invalid use of repetition operators"));
        }
        // Always write the lazy form, for example `*?` for `*`. Both forms match the same values. If this wrote a plain
        // `*` and the next operator were `?`, `regex-lite` would read the two as one lazy operator.
        self.accept(b"?");
        self.out.push('?');
        Ok(())
    }

    fn bounds(&mut self) -> Result<(), RegexError> {
        let min = self.count()?;
        let has_comma = self.accept(b",");
        let max = if has_comma { self.count()? } else { min };
        let closing = self.next().ok_or(RegexError::Syntax("Missing '}'"))?;
        if closing != b'}' || (min.is_none() && !has_comma) || (max.is_some() && min > max) {
            return Err(RegexError::Syntax("Invalid contents of {}"));
        }
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        self.out += &format!("{{{},{max}}}", min.unwrap_or(0));
        Ok(())
    }

    fn count(&mut self) -> Result<Option<u8>, RegexError> {
        match self.take_while(usize::MAX, u8::is_ascii_digit) {
            [] => Ok(None),
            digits => String::from_utf8_lossy(digits)
                .parse()
                .map(Some)
                .map_err(|_| RegexError::Syntax("Maximum repetition in {} larger than 255")),
        }
    }

    /// Translates a bracket expression. As in POSIX, a backslash and a leading `]` are ordinary characters.
    fn bracket(&mut self) -> Result<(), RegexError> {
        const INVALID_RANGE: RegexError = RegexError::Syntax("Invalid character range");
        self.out.push('[');
        if self.accept(b"^") {
            self.out.push('^');
        }
        let mut is_first = true;
        while is_first || !self.accept(b"]") {
            match *self.rest {
                [] => return Err(RegexError::Syntax("Missing ']'")),
                [low, b'-', high, ..] if high != b']' => {
                    if low > high {
                        return Err(INVALID_RANGE);
                    }
                    self.literal(low);
                    self.out.push('-');
                    self.literal(high);
                    self.rest = &self.rest[3..];
                }
                [b'[', b'.' | b'=', ..] => return Err(RegexError::Syntax("Unknown collating element")),
                [b'[', b':', ..] => self.named_class()?,
                [b'-', next, ..] if !is_first && next != b']' => return Err(INVALID_RANGE),
                [byte, ..] => {
                    self.literal(byte);
                    self.next();
                }
            }
            is_first = false;
        }
        self.out.push(']');
        Ok(())
    }

    fn named_class(&mut self) -> Result<(), RegexError> {
        let class = CLASS_NAMES
            .iter()
            .map(|name| format!("[:{name}:]"))
            .find(|class| self.accept(class.as_bytes()))
            .ok_or(RegexError::Syntax("Unknown character class name"))?;
        self.out += &class;
        Ok(())
    }

    fn literal(&mut self, byte: u8) {
        // Do not escape letters. `regex-lite` rejects a case-insensitive range whose upper bound is an escaped letter,
        // such as `[a-\x7a]`.
        if byte.is_ascii_alphabetic() {
            self.out.push(byte.into());
        } else {
            self.out += &format!(r"\x{byte:02x}");
        }
    }

    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn accept(&mut self, prefix: &[u8]) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_while(&mut self, limit: usize, wanted: impl Fn(&u8) -> bool) -> &'a [u8] {
        let len = self
            .rest
            .iter()
            .take(limit)
            .take_while(|byte| wanted(byte))
            .count();
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_patterns_are_rejected() {
        for pattern in [
            "((a{255}){255}){255}".to_owned(),
            "((((){255}){255}){255}){255}".to_owned(),
            "(".repeat(1000) + &")".repeat(1000),
            "a".to_owned() + &"?".repeat(2000),
            "a".repeat(MAX_PATTERN_BYTES + 1),
        ] {
            assert!(ByteRegex::new(pattern.as_bytes(), false).is_err(), "{pattern}");
        }
        assert!(ByteRegex::new(&[b'a'; MAX_PATTERN_BYTES], true).is_ok());
    }

    #[test]
    fn nested_repetition_does_not_backtrack() {
        assert!(
            !ByteRegex::new(b"(a+)+b", false)
                .unwrap()
                .is_match(&[b'a'; 10_000])
        );
    }
}
