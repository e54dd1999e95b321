//! A text scanner that is used to parse both filter expressions and JSON.

/// The unread part of a text.
pub(super) struct FilterScanner<'a>(pub(super) &'a [u8]);

impl<'a> FilterScanner<'a> {
    /// Skips white space and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Option<u8> {
        self.0 = self.0.trim_ascii_start();
        self.0.first().copied()
    }

    /// Skips white space, and consumes `word` if it comes next.
    pub(super) fn accept(&mut self, word: &str) -> bool {
        self.peek();
        self.0
            .strip_prefix(word.as_bytes())
            .inspect(|rest| self.0 = rest)
            .is_some()
    }

    pub(super) fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(len);
        self.0 = rest;
        taken
    }

    pub(super) fn take_while(&mut self, mut accepts: impl FnMut(u8) -> bool) -> &'a [u8] {
        self.take(self.0.iter().take_while(|&&byte| accepts(byte)).count())
    }

    /// Reads a decimal number with an optional sign and exponent.
    pub(super) fn number(&mut self) -> Option<f64> {
        let mut allows_sign = true;
        let text = self.take_while(|byte| {
            let is_sign = allows_sign && matches!(byte, b'+' | b'-');
            allows_sign = matches!(byte, b'e' | b'E');
            is_sign || matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E')
        });
        std::str::from_utf8(text).ok()?.parse().ok()
    }

    /// Reads a string whose opening quote is the next byte. Escapes are not decoded. Returns `None` if the string does
    /// not end.
    pub(super) fn quoted(&mut self) -> Option<&'a [u8]> {
        let &quote = self.0.split_off_first()?;
        let mut is_escaped = false;
        let text = self.take_while(|byte| {
            let is_content = is_escaped || byte != quote;
            is_escaped = !is_escaped && byte == b'\\';
            is_content
        });
        self.0.split_off_first().map(|_| text)
    }
}
