//! Finds command boundaries in a primary's stream, regardless of how the stream is split into reads. Each byte is
//! examined once.
//!
//! A primary sends only arrays of bulk strings, plus empty lines as keepalives. The client decoder could parse these,
//! but it does not preserve the raw bytes of a command that spans several reads. A replica needs those bytes in one
//! piece to append them to its log.

use std::ops::ControlFlow;

use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, Frame, parse_i64};

/// A protocol error in the replication stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadStream {
    /// An unexpected byte at the start of a command or argument.
    #[error("a byte that begins neither a command nor an argument: {0:#04x}")]
    Byte(u8),
    /// A length is malformed or out of range.
    #[error("invalid length")]
    Length,
    /// A command exceeds the size limit.
    #[error("a command of more than {MAX_COMMAND_BYTES} bytes")]
    TooLong,
}

/// Maximum command size in bytes. 4 GB allows for several arguments of 512 MB, the default limit per argument.
const MAX_COMMAND_BYTES: usize = 4 << 30;
/// Maximum length of a `*` or `$` line, in bytes.
const MAX_LINE_BYTES: usize = 32;
/// Maximum number of arguments, as in Redis.
const MAX_ARGUMENTS: i64 = i32::MAX as i64;

/// Maximum number of commands that are decoded in one step.
const BATCH_COMMANDS: usize = 64;

/// Splits the stream into commands and decodes them.
#[derive(Default)]
pub struct StreamParser {
    scan: Scan,
    decoder: CommandDecoder,
    scratch: DecodeScratch,
}

impl StreamParser {
    /// Calls `each` with every complete command in `input` and its bytes. Bytes that are not a command, such as
    /// keepalives, come with `None`. Stops after the command for which `each` breaks. Returns the number of bytes
    /// consumed. The next `input` must start with the rest.
    ///
    /// # Errors
    /// Returns the first error of `each`, or a [`BadStream`]. The parser must not be used afterwards.
    pub fn parse<E: From<BadStream>>(
        &mut self,
        input: &[u8],
        mut each: impl FnMut(Option<Frame<'_>>, &[u8]) -> Result<ControlFlow<()>, E>,
    ) -> Result<usize, E> {
        const LIMITS: DecodeLimits = DecodeLimits {
            max_bulk_len: usize::MAX,
            max_inline_len: 64 << 10,
            max_query_buffer: usize::MAX,
            authenticated: true,
        };
        let mut at = 0;
        while at < input.len() {
            let rest = &input[at..];
            let ahead = match self.scan.is_mid_command() {
                true => 0,
                false => self
                    .decoder
                    .batch(rest, &mut self.scratch, &LIMITS, BATCH_COMMANDS),
            };
            let mut begin = 0;
            for (frame, end) in self.scratch.frames(rest).take(ahead) {
                if each(Some(frame), &rest[begin..end])?.is_break() {
                    return Ok(at + end);
                }
                begin = end;
            }
            at += begin;
            if ahead > 0 {
                continue;
            }
            let (flow, len) = match self.scan.next(rest)? {
                None => break,
                Some(StreamItem::Nothing(len)) => (each(None, &rest[..len])?, len),
                Some(StreamItem::Command(len)) => {
                    let raw = &rest[..len];
                    let mut decoder = std::mem::take(&mut self.decoder);
                    // An empty command is decoded as `None`.
                    let frame = decoder.next(&mut &*raw, &mut self.scratch, &LIMITS);
                    (each(frame.map_err(|_| BadStream::Length)?, raw)?, len)
                }
            };
            at += len;
            if flow.is_break() {
                break;
            }
        }
        Ok(at)
    }
}

/// A piece of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamItem {
    /// A command, with its length in bytes.
    Command(usize),
    /// The stream has this many bytes that are not a command, such as a newline sent as a keepalive.
    Nothing(usize),
}

/// The scanner's position within an incomplete command. It is kept from one socket read to the next.
#[derive(Debug, Default)]
struct Scan {
    at: usize,
    /// Number of arguments of the current command that are still to be scanned. `None` until its `*` line has been
    /// read.
    left: Option<i64>,
}

impl Scan {
    /// Returns `true` if a command has been partly scanned.
    fn is_mid_command(&self) -> bool {
        self.at > 0
    }

    /// Returns the next item of the stream. `input` must begin where the previous item ended. Returns `None` if the
    /// item is incomplete. In that case, call again with the same bytes followed by new data.
    ///
    /// # Errors
    /// See [`BadStream`].
    fn next(&mut self, input: &[u8]) -> Result<Option<StreamItem>, BadStream> {
        if self.at == 0 {
            match input {
                [] => return Ok(None),
                [b'\n', ..] => return Ok(Some(StreamItem::Nothing(1))),
                [b'\r', b'\n', ..] => return Ok(Some(StreamItem::Nothing(2))),
                [b'\r'] => return Ok(None),
                [b'*', ..] => {}
                [other, ..] => return Err(BadStream::Byte(*other)),
            }
        }
        loop {
            match self.left {
                None => {
                    let Some((count, end)) = number(input, 1)? else {
                        return Ok(None);
                    };
                    if count > MAX_ARGUMENTS {
                        return Err(BadStream::Length);
                    }
                    (self.left, self.at) = (Some(count), end);
                }
                Some(..=0) => {
                    let end = std::mem::take(self).at;
                    return Ok(Some(StreamItem::Command(end)));
                }
                Some(left) => {
                    match input.get(self.at) {
                        None => return Ok(None),
                        Some(b'$') => {}
                        Some(other) => return Err(BadStream::Byte(*other)),
                    }
                    let Some((len, start)) = number(input, self.at + 1)? else {
                        return Ok(None);
                    };
                    let len = usize::try_from(len).map_err(|_| BadStream::Length)?;
                    let end = start.saturating_add(len).saturating_add(2);
                    if end > MAX_COMMAND_BYTES {
                        return Err(BadStream::TooLong);
                    }
                    if end > input.len() {
                        return Ok(None);
                    }
                    (self.left, self.at) = (Some(left - 1), end);
                }
            }
        }
    }
}

/// Parses the integer on the line that starts at `at`. Returns the integer and the offset just after the line.
fn number(input: &[u8], at: usize) -> Result<Option<(i64, usize)>, BadStream> {
    let rest = &input[at.min(input.len())..];
    let line = &rest[..rest.len().min(MAX_LINE_BYTES)];
    match line.windows(2).position(|w| w == b"\r\n") {
        Some(end) => {
            let value = parse_i64(&line[..end]).ok_or(BadStream::Length)?;
            Ok(Some((value, at + end + 2)))
        }
        None if line.len() == MAX_LINE_BYTES => Err(BadStream::Length),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nhe\r\nl\r\n";

    fn pieces(all: &[u8], step: usize) -> Vec<StreamItem> {
        let (mut scan, mut seen, mut from) = (Scan::default(), Vec::new(), 0);
        for end in (0..all.len()).step_by(step).skip(1).chain([all.len()]) {
            while let Some(piece) = scan.next(&all[from..end]).unwrap() {
                from += match piece {
                    StreamItem::Command(n) | StreamItem::Nothing(n) => n,
                };
                seen.push(piece);
            }
        }
        assert_eq!(from, all.len(), "in steps of {step}");
        seen
    }

    #[test]
    fn finds_commands_across_any_split() {
        let all = [SET, b"\n", SET, b"\r\n", b"*0\r\n", b"*1\r\n$0\r\n\r\n", SET].concat();
        let want = [
            StreamItem::Command(SET.len()),
            StreamItem::Nothing(1),
            StreamItem::Command(SET.len()),
            StreamItem::Nothing(2),
            StreamItem::Command(4),
            StreamItem::Command(10),
            StreamItem::Command(SET.len()),
        ];
        for step in 1..all.len() {
            assert_eq!(pieces(&all, step), want);
        }
    }

    #[test]
    fn rejects_invalid_stream_data() {
        for (bad, why) in [
            (&b"PING\r\n"[..], BadStream::Byte(b'P')),
            (b"$3\r\n", BadStream::Byte(b'$')),
            (b"\rx", BadStream::Byte(b'\r')),
            (b"*x\r\n", BadStream::Length),
            (b"*99999999999\r\n", BadStream::Length),
            (b"*1\r\n$-1\r\n", BadStream::Length),
            (b"*1\r\n:1\r\n", BadStream::Byte(b':')),
            (b"*1\r\n$9999999999999\r\n", BadStream::TooLong),
            (&[b'*'; 64], BadStream::Length),
        ] {
            assert_eq!(Scan::default().next(bad), Err(why), "{}", bad.escape_ascii());
        }
    }
}
