//! Turns the text of a workload into the bytes of its round trips.
//!
//! Each line is a command, quoted as in `redis-cli`. A line that starts with `+ ` is sent together with the line before
//! it, and a line that starts with `#` is a comment. The commands may contain these placeholders:
//!
//! | placeholder | meaning |
//! |---|---|
//! | `__value__` | as a whole argument: a value of the workload's size |
//! | `__script_N__` | the SHA-1 of the workload's script number N |
//! | `__rand_int__` | a random number |
//! | `__pass_int__` | a random number that stays the same during one pass through the commands |
//! | `__clientid__` | the number of the client |
//!
//! A number has as many digits as its placeholder has letters, so a request is encoded once and then updated in place.
//!
//! Must not know: sockets.

use anyhow::{Context, Result};

use crate::reply::encode_command;
use crate::words;

pub(super) const VALUE: &str = "__value__";
pub(super) const RANDOM: &str = "__rand_int__";
const DIGITS: usize = RANDOM.len();

/// The commands that a client sends before it waits for their replies.
#[derive(Debug, Clone, Default)]
pub(super) struct Request {
    pub(super) bytes: Vec<u8>,
    /// The number of replies to wait for.
    pub(super) replies: usize,
    /// The number of commands that count as work.
    pub(super) commands: u64,
    /// The position of each number in `bytes`.
    numbers: Vec<(usize, Number)>,
}

/// The kinds of numbers in a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Number {
    Random,
    Pass,
    Client,
}

impl Request {
    /// Parses the round trips in `text`. Each one repeats its commands `pipeline` times.
    pub(super) fn parse(text: &str, value_bytes: usize, pipeline: usize) -> Result<Vec<Request>> {
        let mut round_trips: Vec<Vec<_>> = Vec::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            match line.strip_prefix("+ ") {
                Some(line) => round_trips
                    .last_mut()
                    .context("`+` in the first line")?
                    .push(line),
                None => round_trips.push(vec![line]),
            }
        }
        let encode = |lines: &Vec<&str>| {
            let mut request = Request::default();
            for line in lines.repeat(pipeline) {
                request.push(&arguments(line, value_bytes)?);
                request.commands += 1;
            }
            Ok(request)
        };
        round_trips.iter().map(encode).collect()
    }

    /// Appends a command that does not count as work.
    pub(super) fn push<A: AsRef<[u8]>>(&mut self, arguments: &[A]) {
        let start = self.bytes.len();
        encode_command(arguments, &mut self.bytes);
        let mut at = start;
        while let Some(window) = self.bytes.get(at..at + DIGITS) {
            let number = match window {
                b"__rand_int__" => Number::Random,
                b"__pass_int__" => Number::Pass,
                b"__clientid__" => Number::Client,
                _ => {
                    at += 1;
                    continue;
                }
            };
            self.numbers.push((at, number));
            at += DIGITS;
        }
        // In RESP3, the confirmation of a subscription is a push message and not a reply.
        self.replies += usize::from(!arguments[0].as_ref().ends_with(b"SUBSCRIBE"));
    }

    /// Writes new values into the numeric placeholders.
    pub(super) fn update(&mut self, mut value_of: impl FnMut(Number) -> u64) {
        for &(at, number) in &self.numbers {
            let mut value = value_of(number);
            for digit in self.bytes[at..at + DIGITS].iter_mut().rev() {
                *digit = b'0' + (value % 10) as u8;
                value /= 10;
            }
        }
    }
}

/// Splits a command into its arguments, and inserts the values.
pub(super) fn arguments(line: &str, value_bytes: usize) -> Result<Vec<Vec<u8>>> {
    let expand = |word: Vec<u8>| match word == VALUE.as_bytes() {
        true => vec![b'x'; value_bytes],
        false => word,
    };
    Ok(words::split(line)?.into_iter().map(expand).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_become_round_trips_with_numbers() {
        let text = "# comment\nSET k:__pass_int__ __value__\n+ GET __rand_int__\nPING";
        let mut requests = Request::parse(text, 3, 2).unwrap();
        let replies: Vec<_> = requests.iter().map(|request| request.replies).collect();
        assert_eq!(replies, [4, 2]);
        requests[0].update(|number| if matches!(number, Number::Pass) { 7 } else { 42 });
        let once = "*3\r\n$3\r\nSET\r\n$14\r\nk:000000000007\r\n$3\r\nxxx\r\n*2\r\n$3\r\nGET\r\n$12\r\n000000000042\r\n";
        assert_eq!(requests[0].bytes, once.repeat(2).as_bytes());
    }
}
