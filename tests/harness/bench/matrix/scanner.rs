//! Counts and checks the replies in a stream of RESP2 or RESP3, without storing them.
//!
//! Must not know: sockets, commands.

use anyhow::{Context, Result, bail, ensure};

/// The position in one connection's input.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    /// True if a null reply is not a failure.
    may_miss: bool,
    /// The start of a line whose end has not arrived.
    line: Vec<u8>,
    /// The bytes of the current string that have not arrived.
    string_bytes: usize,
    /// The values of the current reply that have not ended, at any depth.
    open_values: usize,
    is_push: bool,
    /// The number of push messages so far.
    pub(super) pushes: u64,
}

impl Scanner {
    pub(super) fn new(may_miss: bool) -> Scanner {
        Scanner {
            may_miss,
            ..Scanner::default()
        }
    }

    /// Starts at the beginning of a new connection's input.
    pub(super) fn reset(&mut self) {
        *self = Scanner::new(self.may_miss);
    }

    /// Returns the number of replies that end in `input`.
    ///
    /// # Errors
    /// Fails on an error at any depth, on an unexpected null reply, and on a negative integer reply, which is how
    /// BullMQ's scripts report a failure.
    pub(super) fn scan(&mut self, mut input: &[u8]) -> Result<usize> {
        let mut replies = 0;
        while !input.is_empty() {
            if self.string_bytes > 0 {
                let skipped = self.string_bytes.min(input.len());
                self.string_bytes -= skipped;
                input = &input[skipped..];
            } else if let Some(end) = input.iter().position(|&byte| byte == b'\n') {
                if self.line.is_empty() {
                    self.start_value(&input[..end])?;
                } else {
                    let line = [&std::mem::take(&mut self.line), &input[..end]].concat();
                    self.start_value(&line)?;
                }
                input = &input[end + 1..];
            } else {
                self.line.extend_from_slice(input);
                break;
            }
            if self.string_bytes == 0 {
                self.open_values -= 1;
                if self.open_values == 0 {
                    replies += usize::from(!self.is_push);
                    self.pushes += u64::from(self.is_push);
                }
            }
        }
        Ok(replies)
    }

    fn start_value(&mut self, line: &[u8]) -> Result<()> {
        let is_outermost = self.open_values == 0;
        if is_outermost {
            (self.open_values, self.is_push) = (1, line.starts_with(b">"));
        }
        match line.trim_ascii_end() {
            [b'_'] | [b'$' | b'*', b'-', ..] => ensure!(self.may_miss || !is_outermost, "the reply is null"),
            [b':', b'-', ..] if is_outermost => {
                bail!("the reply is {}", line.trim_ascii_end().escape_ascii())
            }
            [b'+' | b':' | b',' | b'#' | b'(', ..] => {}
            [b'$' | b'=', digits @ ..] => self.string_bytes = length(digits)? + 2,
            [b'*' | b'~' | b'>', digits @ ..] => self.open_values += length(digits)?,
            [b'%', digits @ ..] => self.open_values += 2 * length(digits)?,
            line => bail!("the reply is {}", line.escape_ascii()),
        }
        Ok(())
    }
}

fn length(digits: &[u8]) -> Result<usize> {
    str::from_utf8(digits)?.parse().context("invalid length")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_counted_however_they_are_split() {
        let input =
            b"+OK\r\n>2\r\n$1\r\na\r\n_\r\n*3\r\n$4\r\n-\r\n-\r\n*0\r\n%1\r\n:-1\r\n$-1\r\n$0\r\n\r\n";
        for size in 1..=input.len() {
            let mut scanner = Scanner::new(false);
            let replies: usize = input.chunks(size).map(|chunk| scanner.scan(chunk).unwrap()).sum();
            assert_eq!((replies, scanner.pushes), (3, 1), "chunks of {size}");
        }
    }

    #[test]
    fn failures_are_reported() {
        for input in ["-OOM full\r\n", "*2\r\n:1\r\n-ERR no\r\n", ":-2\r\n", "$-1\r\n"] {
            assert!(Scanner::new(false).scan(input.as_bytes()).is_err(), "{input}");
        }
        assert_eq!(Scanner::new(true).scan(b"$-1\r\n").unwrap(), 1);
    }
}
