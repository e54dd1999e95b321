//! Parses untrusted JSON text. The error messages match those of Redis.
//!
//! `serde_json` is not used, because its default float parser can be off by one bit. A document would then change when
//! it is saved and loaded.

use std::borrow::Cow;

use crate::value::{JsonArray, JsonNumber, JsonObject, JsonString, JsonValue, MAX_DEPTH};

const END_IN_VALUE: &str = "EOF while parsing a value";
const END_IN_STRING: &str = "EOF while parsing a string";
const END_IN_OBJECT: &str = "EOF while parsing an object";
const INVALID_NUMBER: &str = "invalid number";
const INVALID_ESCAPE: &str = "invalid escape";

/// The text is not valid JSON, or is nested too deeply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem} at line {line} column {column}")]
pub struct JsonSyntaxError {
    problem: &'static str,
    line: usize,
    column: usize,
}

/// The error is a description of the problem. On error, the scanner has already consumed the offending byte.
type ScanResult<T> = Result<T, &'static str>;

pub(crate) fn parse(bytes: &[u8]) -> Result<JsonValue, JsonSyntaxError> {
    let error = |problem, end: usize| {
        let mut lines = bytes[..end].rsplit(|&byte| byte == b'\n');
        let column = lines.next().map_or(0, <[u8]>::len);
        JsonSyntaxError {
            problem,
            line: lines.count() + 1,
            column,
        }
    };
    let text = str::from_utf8(bytes).map_err(|invalid| error("invalid UTF-8", invalid.valid_up_to() + 1))?;
    let mut scanner = TextScanner { text, offset: 0 };
    scanner
        .document()
        .map_err(|problem| error(problem, scanner.offset))
}

/// A cursor over JSON text. The path parser uses it too, because strings and numbers in paths have JSON syntax.
pub(crate) struct TextScanner<'a> {
    pub(crate) text: &'a str,
    /// Number of bytes consumed.
    pub(crate) offset: usize,
}

impl<'a> TextScanner<'a> {
    pub(crate) fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.offset).copied()
    }

    /// Consumes `expected` if it comes next.
    pub(crate) fn accept(&mut self, expected: &str) -> bool {
        let is_next = self.text.as_bytes()[self.offset..].starts_with(expected.as_bytes());
        self.offset += if is_next { expected.len() } else { 0 };
        is_next
    }

    /// Consumes bytes while `wanted` accepts them. `wanted` must treat all non-ASCII bytes alike.
    pub(crate) fn take_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a str {
        let rest = &self.text[self.offset..];
        let len = rest.bytes().position(|byte| !wanted(byte)).unwrap_or(rest.len());
        self.offset += len;
        &rest[..len]
    }

    pub(crate) fn skip_whitespace(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.offset += 1;
        }
    }

    /// Reads a number. An integer that needs more than 64 bits becomes a float.
    pub(crate) fn number(&mut self) -> ScanResult<JsonNumber> {
        let start = self.offset;
        self.accept("-");
        if !self.accept("0") {
            self.digits()?;
        } else if self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.offset += 1;
            return Err(INVALID_NUMBER);
        }
        let integer_end = self.offset;
        if self.accept(".") {
            self.digits()?;
        }
        if self.accept("e") || self.accept("E") {
            _ = self.accept("+") || self.accept("-");
            self.digits()?;
        }
        let text = &self.text[start..self.offset];
        let is_integer = self.offset == integer_end && text != "-0";
        let integer = is_integer.then(|| text.parse().ok().and_then(JsonNumber::from_i128));
        integer
            .flatten()
            .or_else(|| text.parse().ok().and_then(JsonNumber::from_f64))
            .ok_or("number out of range")
    }

    /// Reads the rest of a string. The caller has consumed the opening `quote`.
    pub(crate) fn string(&mut self, quote: u8) -> ScanResult<Cow<'a, str>> {
        let is_plain = |byte| byte >= b' ' && byte != quote && byte != b'\\';
        let mut text = Cow::Borrowed(self.take_while(is_plain));
        loop {
            match self.next_byte().ok_or(END_IN_STRING)? {
                b'\\' => text.to_mut().push(self.escape(quote)?),
                byte if byte == quote => return Ok(text),
                _ => return Err("control character (\\u0000-\\u001F) found while parsing a string"),
            }
            text.to_mut().push_str(self.take_while(is_plain));
        }
    }

    fn document(&mut self) -> ScanResult<JsonValue> {
        let value = self.value(0)?;
        self.next_token()
            .map_or(Ok(value), |_| Err("trailing characters"))
    }

    /// Reads a value. `depth` is the number of enclosing arrays and objects.
    fn value(&mut self, depth: usize) -> ScanResult<JsonValue> {
        match self.next_token().ok_or(END_IN_VALUE)? {
            b'n' => self.keyword("ull", JsonValue::Null),
            b't' => self.keyword("rue", JsonValue::Bool(true)),
            b'f' => self.keyword("alse", JsonValue::Bool(false)),
            b'"' => Ok(JsonValue::String(JsonString::new(&self.string(b'"')?))),
            b'-' | b'0'..=b'9' => {
                self.offset -= 1;
                self.number().map(JsonValue::from)
            }
            b'[' | b'{' if depth == MAX_DEPTH => Err("recursion limit exceeded"),
            b'[' => self.array(depth + 1),
            b'{' => self.object(depth + 1),
            _ => Err("expected value"),
        }
    }

    fn array(&mut self, depth: usize) -> ScanResult<JsonValue> {
        let mut elements = Vec::new();
        while self.has_item(
            elements.is_empty(),
            "]",
            "EOF while parsing a list",
            "expected `,` or `]`",
        )? {
            elements.push(self.value(depth)?);
        }
        Ok(JsonArray::new(elements).into())
    }

    fn object(&mut self, depth: usize) -> ScanResult<JsonValue> {
        let mut members = Vec::new();
        while self.has_item(members.is_empty(), "}", END_IN_OBJECT, "expected `,` or `}`")? {
            if self.next_token().ok_or(END_IN_VALUE)? != b'"' {
                return Err("key must be a string");
            }
            let name = JsonString::new(&self.string(b'"')?);
            if self.next_token().ok_or(END_IN_OBJECT)? != b':' {
                return Err("expected `:`");
            }
            members.push((name, self.value(depth)?));
        }
        Ok(JsonObject::new(members.into_iter()).into())
    }

    /// Advances to the next element or member, consuming the comma unless `is_first` is set. If the closing bracket
    /// `close` comes next instead, consumes it and returns `false`.
    fn has_item(
        &mut self,
        is_first: bool,
        close: &str,
        end_error: &'static str,
        comma_error: &'static str,
    ) -> ScanResult<bool> {
        self.skip_whitespace();
        self.peek().ok_or(end_error)?;
        if self.accept(close) {
            return Ok(false);
        }
        if !is_first && self.next_byte() != Some(b',') {
            return Err(comma_error);
        }
        self.skip_whitespace();
        if self.accept(close) {
            Err("trailing comma")
        } else {
            Ok(true)
        }
    }

    fn keyword(&mut self, rest: &str, value: JsonValue) -> ScanResult<JsonValue> {
        for expected in rest.bytes() {
            if self.next_byte().ok_or(END_IN_VALUE)? != expected {
                return Err("expected ident");
            }
        }
        Ok(value)
    }

    fn digits(&mut self) -> ScanResult<()> {
        if self.take_while(|byte| byte.is_ascii_digit()).is_empty() {
            return Err(self.next_byte().map_or(END_IN_VALUE, |_| INVALID_NUMBER));
        }
        Ok(())
    }

    /// Reads an escape sequence. The caller has consumed the backslash.
    fn escape(&mut self, quote: u8) -> ScanResult<char> {
        Ok(match self.next_byte().ok_or(END_IN_STRING)? {
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => self.unicode_escape()?,
            byte if byte == quote || byte == b'\\' || byte == b'/' => byte.into(),
            _ => return Err(INVALID_ESCAPE),
        })
    }

    fn unicode_escape(&mut self) -> ScanResult<char> {
        let first = self.code_unit()?;
        let is_pair = (0xD800..0xDC00).contains(&first) && self.accept("\\u");
        let second = is_pair.then(|| self.code_unit()).transpose()?;
        let decoded = char::decode_utf16([first].into_iter().chain(second)).next();
        decoded
            .and_then(Result::ok)
            .ok_or("lone leading surrogate in hex escape")
    }

    fn code_unit(&mut self) -> ScanResult<u16> {
        (0..4).try_fold(0, |unit, _| {
            let digit = char::from(self.next_byte().ok_or(END_IN_STRING)?).to_digit(16);
            Ok(unit << 4 | digit.ok_or(INVALID_ESCAPE)? as u16)
        })
    }

    fn next_token(&mut self) -> Option<u8> {
        self.skip_whitespace();
        self.next_byte()
    }

    fn next_byte(&mut self) -> Option<u8> {
        self.peek().inspect(|_| self.offset += 1)
    }
}
