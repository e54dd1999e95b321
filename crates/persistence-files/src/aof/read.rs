//! Reads commands from an append-only file and tracks how much of the file is valid.
//!
//! After a machine crash, a file may end in the middle of a command or transaction. Truncating the file to
//! [`AofReader::valid_up_to`] removes the incomplete part.

use std::io::{self, BufRead, Read};

use super::increment::LineTracker;
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, Frame, OwnedFrame};

/// An item read from the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AofItem {
    /// A command name followed by its arguments. Never empty.
    Command(Vec<Vec<u8>>),
    /// A `#TS:` annotation, in Unix seconds. The commands after it were written at or after this time.
    Time(i64),
}

/// The reason reading cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum AofError {
    /// The file ends inside a command or transaction. It is valid up to offset `valid_up_to`.
    #[error("it ends within a command or a transaction, and is valid up to byte {valid_up_to}")]
    Truncated {
        /// Length of the valid prefix, in bytes.
        valid_up_to: u64,
    },
    /// The data is not a valid command.
    #[error("{what} at byte {at}")]
    Format {
        /// Byte offset of the error.
        at: u64,
        /// Description of the error.
        what: &'static str,
    },
    /// The file could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Maximum length of a number or annotation line, in bytes.
const LINE_MAX: usize = 128;
/// Maximum number of arguments per command. It matches the protocol limit, so every acknowledged command can be read
/// back.
const MAX_ARGS: u64 = i32::MAX as u64;
/// Maximum argument length, in bytes. The limit is huge because `proto-max-bulk-len` can be set very high. A corrupt
/// length cannot exhaust memory, because the buffer grows only as bytes are read.
const ARG_MAX: u64 = 1 << 40;
/// Maximum number of commands decoded per batch.
const MAX_BATCH_COMMANDS: usize = 256;
/// The limits used when decoding an AOF. They restrict the length of an argument and of a line, but not the total size
/// of a command.
const LIMITS: DecodeLimits = DecodeLimits {
    max_bulk_len: ARG_MAX as usize,
    max_inline_len: LINE_MAX,
    max_query_buffer: usize::MAX,
    authenticated: true,
};

/// A sequential reader of AOF commands and annotations.
#[derive(Debug)]
pub struct AofReader<R> {
    file: R,
    /// Bytes read.
    at: u64,
    lines: u64,
    valid_up_to: u64,
    in_multi: bool,
    last_annotation: Option<Note>,
    last_mark: Option<PositionMark>,
    room: LineTracker,
    scratch: DecodeScratch,
}

/// An AOF annotation (a line that starts with `#`) that this crate does not interpret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// Byte offset of the start of the line.
    pub at: u64,
    /// The line without the leading `#` and the terminator.
    pub text: Vec<u8>,
}

/// An annotation that starts with [`PositionMark::PREFIX`]. It stays of interest after further commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PositionMark {
    /// The line without the prefix and the terminator.
    pub text: Vec<u8>,
    /// Total size of the commands that were read after the line, in bytes.
    pub command_bytes: u64,
}

impl PositionMark {
    /// The beginning of the line.
    pub const PREFIX: &str = "#POSITION:";
}

impl<R: BufRead> AofReader<R> {
    /// Creates a reader for a file positioned at offset `at`, which is 0 or the end of an RDB preamble.
    pub fn new(file: R, at: u64) -> Self {
        Self {
            file,
            at,
            lines: 0,
            valid_up_to: at,
            in_multi: false,
            last_annotation: None,
            last_mark: None,
            room: LineTracker::default(),
            scratch: DecodeScratch::new(),
        }
    }

    /// Returns the most recent annotation. Returns `None` if a command or timestamp was read after it.
    pub fn last_annotation(&self) -> Option<&Note> {
        self.last_annotation.as_ref()
    }

    /// Returns the most recent [`PositionMark`].
    pub fn last_mark(&self) -> Option<&PositionMark> {
        self.last_mark.as_ref()
    }

    /// Returns the offset up to which the file has been read and found valid.
    pub fn valid_up_to(&self) -> u64 {
        self.valid_up_to
    }

    /// Returns the number of bytes read, for progress reports.
    pub fn position(&self) -> u64 {
        self.at
    }

    /// Returns the number of lines that [`Self::next_item`] has read. Line breaks inside a command argument are not
    /// counted.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Returns the next item, or `None` at the end of a complete file.
    pub fn next_item(&mut self) -> Result<Option<AofItem>, AofError> {
        loop {
            let start = self.at;
            let Some(line) = self.line()? else {
                if self.in_multi {
                    return Err(self.truncated());
                }
                self.end_of_item();
                return Ok(None);
            };
            self.last_annotation = None;
            if !self.room.follows(&line, start) {
                return Err(self.truncated());
            }
            let item = match line.split_first() {
                Some((b'#', note)) => annotation(note).map(AofItem::Time),
                Some((b'*', count)) => Some(AofItem::Command(self.command(count, start)?)),
                Some(_) | None => return Err(format_error(start, "expected '*' or '#'")),
            };
            if let Some(AofItem::Command(args)) = &item {
                note_transaction(&mut self.in_multi, &args[0], start)?;
                self.count_commands(self.at - start);
            } else if let Some(text) = line.strip_prefix(PositionMark::PREFIX.as_bytes()) {
                self.last_mark = Some(PositionMark {
                    text: text.to_vec(),
                    command_bytes: 0,
                });
            }
            if !self.room.is_padding() {
                self.end_of_item();
            }
            if item.is_some() {
                return Ok(item);
            }
            // Skip unknown annotations, as Redis does.
            self.last_annotation = Some(Note {
                at: start,
                text: line[1..].to_vec(),
            });
        }
    }

    /// Calls `apply` for each command in the next batch. The commands come straight from the read buffer, which is
    /// several times faster than reading them one by one. `apply` can return `false` to leave the remaining commands
    /// unread.
    ///
    /// Returns `false` at the end of a complete file.
    pub fn next_commands(&mut self, mut apply: impl FnMut(Frame<'_>) -> bool) -> Result<bool, AofError> {
        if let Err(error) = self.file.fill_buf().map(<[u8]>::len)
            && error.kind() != io::ErrorKind::Interrupted
        {
            return self.whole(Err(error));
        }
        let bytes = self.file.fill_buf()?;
        let found = match self.room.is_padding() {
            true => 0,
            false => CommandDecoder::new().batch(bytes, &mut self.scratch, &LIMITS, MAX_BATCH_COMMANDS),
        };
        let mut start = 0;
        let found = (self.scratch.frames(bytes).take(found))
            .take_while(|(frame, end)| has_line_endings(&bytes[std::mem::replace(&mut start, *end)..], frame))
            .count();
        if found == 0 {
            // Slow path: an annotation, a command that crosses the end of the buffer, or invalid data.
            return match self.next_item()? {
                None => Ok(false),
                Some(AofItem::Time(_)) => Ok(true),
                Some(AofItem::Command(args)) => {
                    let owned = OwnedFrame::from_args(args.iter().map(Vec::as_slice));
                    let _detached = owned.frame().is_none_or(&mut apply);
                    Ok(true)
                }
            };
        }
        self.last_annotation = None;
        let mut used = 0;
        for (frame, end) in self.scratch.frames(bytes).take(found) {
            note_transaction(&mut self.in_multi, frame.name(), self.at)?;
            self.at += (end - used) as u64;
            used = end;
            if !self.in_multi {
                self.valid_up_to = self.at;
            }
            if !apply(frame) {
                break;
            }
        }
        self.file.consume(used);
        self.count_commands(used as u64);
        Ok(true)
    }

    fn count_commands(&mut self, bytes: u64) {
        if let Some(mark) = &mut self.last_mark {
            mark.command_bytes += bytes;
        }
    }

    fn end_of_item(&mut self) {
        if !self.in_multi {
            self.valid_up_to = self.at;
        }
    }

    fn command(&mut self, count: &[u8], start: u64) -> Result<Vec<Vec<u8>>, AofError> {
        let count = number(count, MAX_ARGS).ok_or(format_error(start, "invalid argument count"))?;
        if count == 0 {
            return Err(format_error(start, "a command without a name"));
        }
        let mut args = Vec::with_capacity(count.min(64) as usize);
        for _ in 0..count {
            let at = self.at;
            let line = self.line()?.ok_or_else(|| self.truncated())?;
            let len = line.strip_prefix(b"$").and_then(|digits| number(digits, ARG_MAX));
            args.push(self.argument(len.ok_or(format_error(at, "invalid length"))?)?);
        }
        Ok(args)
    }

    fn argument(&mut self, len: u64) -> Result<Vec<u8>, AofError> {
        // Grow the buffer as data is read instead of trusting the declared length.
        let mut bytes = Vec::with_capacity(len.min(64 << 10) as usize);
        let got = self.file.by_ref().take(len).read_to_end(&mut bytes);
        let got = self.whole(got)? as u64;
        self.at += got;
        if got < len {
            return Err(self.truncated());
        }
        self.lines += 1;
        let mut end = [0; 2];
        for byte in &mut end {
            let got = self.file.by_ref().take(1).read(std::slice::from_mut(byte));
            if self.whole(got)? == 0 {
                return Err(self.truncated());
            }
            self.at += 1;
        }
        if end != *b"\r\n" {
            return Err(format_error(
                self.at - 2,
                "an argument that does not match its length",
            ));
        }
        Ok(bytes)
    }

    /// Returns the next line without its terminator, or `None` at the end of the file.
    fn line(&mut self) -> Result<Option<Vec<u8>>, AofError> {
        let start = self.at;
        let mut line = Vec::new();
        let got = self
            .file
            .by_ref()
            .take(LINE_MAX as u64)
            .read_until(b'\n', &mut line);
        let got = self.whole(got)?;
        self.at += got as u64;
        if got == 0 {
            return Ok(None);
        }
        match line.strip_suffix(b"\r\n") {
            Some(text) => {
                self.lines += 1;
                Ok(Some(text.to_vec()))
            }
            None if got == LINE_MAX || line.ends_with(b"\n") => Err(format_error(start, "unterminated line")),
            None => Err(self.truncated()),
        }
    }

    /// Maps an unexpected EOF to a truncation error. Reading an encrypted file gives an unexpected EOF if the file ends
    /// inside a block.
    fn whole<T>(&self, read: io::Result<T>) -> Result<T, AofError> {
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.truncated(),
            _ => AofError::Io(error),
        })
    }

    fn truncated(&self) -> AofError {
        AofError::Truncated {
            valid_up_to: self.valid_up_to,
        }
    }
}

/// Returns `true` if each line of `frame`, with which `bytes` starts, ends with CRLF. The decoder does not check that.
fn has_line_endings(bytes: &[u8], frame: &Frame<'_>) -> bool {
    let header_len = |number: usize| 2 + number.checked_ilog10().unwrap_or(0) as usize;
    let mut end = 0;
    let mut is_line = |len: usize| {
        end += len + 2;
        bytes.get(end - 2..end) == Some(b"\r\n")
    };
    is_line(header_len(frame.len()))
        && frame
            .iter()
            .all(|arg| is_line(header_len(arg.len())) && is_line(arg.len()))
}

/// Tracks transaction boundaries (MULTI and EXEC).
fn note_transaction(in_multi: &mut bool, name: &[u8], start: u64) -> Result<(), AofError> {
    let begins = name.eq_ignore_ascii_case(b"multi");
    let ends = name.eq_ignore_ascii_case(b"exec");
    match (begins, ends, *in_multi) {
        (true, _, true) => return Err(format_error(start, "a transaction within a transaction")),
        (_, true, false) => return Err(format_error(start, "EXEC without MULTI")),
        (true, _, false) => *in_multi = true,
        (_, true, true) => *in_multi = false,
        (false, false, _) => {}
    }
    Ok(())
}

fn format_error(at: u64, what: &'static str) -> AofError {
    AofError::Format { at, what }
}

fn number(digits: &[u8], max: u64) -> Option<u64> {
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (number <= max).then_some(number)
}

fn annotation(note: &[u8]) -> Option<i64> {
    std::str::from_utf8(note.strip_prefix(b"TS:")?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn all(bytes: &[u8]) -> (Vec<AofItem>, Result<(), AofError>, u64) {
        let mut reader = AofReader::new(bytes, 0);
        let mut items = Vec::new();
        let end = loop {
            match reader.next_item() {
                Ok(Some(item)) => items.push(item),
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        (items, end, reader.valid_up_to())
    }

    fn command(args: &[&str]) -> AofItem {
        AofItem::Command(args.iter().map(|arg| arg.as_bytes().to_vec()).collect())
    }

    const SET: &str = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$0\r\n\r\n";
    const MULTI: &str = "*1\r\n$5\r\nMULTI\r\n";
    const EXEC: &str = "*1\r\n$4\r\nEXEC\r\n";

    #[test]
    fn commands_and_times() {
        let text = format!("#TS:1700000000\r\n{SET}#a note\r\n{MULTI}{SET}{EXEC}");
        let (items, end, valid_up_to) = all(text.as_bytes());
        end.unwrap();
        assert_eq!(valid_up_to, text.len() as u64);
        assert_eq!(
            items,
            [
                AofItem::Time(1_700_000_000),
                command(&["SET", "a", ""]),
                command(&["MULTI"]),
                command(&["SET", "a", ""]),
                command(&["EXEC"]),
            ]
        );
    }

    #[test]
    fn last_annotation_must_be_trailing() {
        let last = |text: &str| {
            let mut reader = AofReader::new(text.as_bytes(), 10);
            while reader.next_commands(|_| true).unwrap() {}
            reader.last_annotation().cloned()
        };
        let note = |at: usize, text: &str| {
            Some(Note {
                at: 10 + at as u64,
                text: text.into(),
            })
        };
        assert_eq!(
            last(&format!("{SET}#one\r\n#two\r\n")),
            note(SET.len() + 6, "two")
        );
        assert_eq!(last("#one\r\n"), note(0, "one"));
        for behind in [SET, "#TS:5\r\n"] {
            assert_eq!(last(&format!("{SET}#one\r\n{behind}")), None, "{behind}");
        }
    }

    #[test]
    fn truncated_file_is_valid_up_to_a_transaction_boundary() {
        let text = format!("{SET}{MULTI}{SET}{EXEC}{SET}");
        let ends = [0, SET.len(), text.len() - SET.len(), text.len()];
        for len in 0..text.len() {
            let (_, end, valid_up_to) = all(&text.as_bytes()[..len]);
            let whole = ends.iter().rev().find(|end| **end <= len).unwrap();
            assert_eq!(valid_up_to, *whole as u64, "{len} bytes");
            match end {
                Ok(()) => assert_eq!(len, *whole),
                Err(AofError::Truncated { valid_up_to }) => assert_eq!(valid_up_to, *whole as u64),
                Err(other) => panic!("{len} bytes: {other}"),
            }
        }
    }

    #[test]
    fn many_commands_at_once_are_the_same_as_one_by_one() {
        let text = format!("{SET}{MULTI}{SET}{SET}{EXEC}#TS:5\r\n{SET}").repeat(50);
        for buffer in [16, 64, 100, 4096] {
            for len in (0..text.len()).rev().step_by(37) {
                let cut = &text.as_bytes()[..len];
                let (items, end, valid_up_to) = all(cut);
                let commands = items
                    .iter()
                    .filter(|item| matches!(item, AofItem::Command(_)))
                    .count();
                let mut reader = AofReader::new(io::BufReader::with_capacity(buffer, cut), 0);
                let mut seen = 0;
                let fast_end = loop {
                    match reader.next_commands(|frame| {
                        seen += usize::from(frame.len() > 0);
                        true
                    }) {
                        Ok(true) => {}
                        Ok(false) => break Ok(()),
                        Err(error) => break Err(error),
                    }
                };
                assert_eq!(
                    (seen, reader.valid_up_to()),
                    (commands, valid_up_to),
                    "{len} bytes, buffer of {buffer}"
                );
                assert_eq!(end.is_ok(), fast_end.is_ok());
            }
        }
        let mut reader = AofReader::new(text.as_bytes(), 0);
        let mut seen = 0;
        let more = reader.next_commands(|_| {
            seen += 1;
            seen < 3
        });
        assert!(more.is_ok_and(|more| more));
        assert_eq!(reader.position(), (SET.len() * 2 + MULTI.len()) as u64);
    }

    #[test]
    fn invalid_command_is_reported_with_its_offset() {
        for (text, at) in [
            ("*0\r\n", 0),
            ("*-1\r\n", 0),
            ("SET a b\r\n", 0),
            ("*1\r\n$-1\r\n", 4),
            ("*1\r\n$2\r\nabc\r\n", 10),
            ("*1\n$1\r\na\r\n", 0),
            ("*99999999999\r\n", 0),
            ("*1\r\n$9999999999999\r\n", 4),
            (EXEC, 0),
            (&[MULTI, MULTI].concat(), 15),
        ] {
            let (_, end, valid_up_to) = all(text.as_bytes());
            assert!(
                matches!(end, Err(AofError::Format { at: found, .. }) if found == at),
                "{text:?}: {end:?}"
            );
            assert_eq!(valid_up_to, 0);
        }
        let (items, end, _) = all("#a note\r\n".repeat(100_000).as_bytes());
        assert!(items.is_empty() && end.is_ok());
        let endless = [b'#'; 4096];
        assert!(matches!(all(&endless).1, Err(AofError::Format { .. })));
    }

    #[test]
    fn a_wrong_line_ending_stops_a_batch() {
        for (at, _) in SET.match_indices(['\r', '\n']) {
            let mut bytes = SET.repeat(4).into_bytes();
            bytes[2 * SET.len() + at] = b'x';
            let mut reader = AofReader::new(&bytes[..], 0);
            assert!(reader.next_commands(|_| true).unwrap());
            assert!(reader.next_commands(|_| true).is_err(), "byte {at}");
            assert_eq!(reader.valid_up_to(), all(&bytes).2);
        }
    }

    #[test]
    fn a_claimed_length_takes_no_memory() {
        let (_, end, _) = all(b"*1\r\n$536870912\r\nabc");
        assert!(matches!(end, Err(AofError::Truncated { valid_up_to: 0 })));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let (_, _, valid_up_to) = all(&bytes);
            prop_assert!(valid_up_to <= bytes.len() as u64);
        }
    }
}
