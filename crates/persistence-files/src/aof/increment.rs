//! Writes an incremental AOF file, and finds the end of its valid data after a crash.
//!
//! Syncing a growing file is slow, because its new length must be made durable too. With `appendfsync always`, commands
//! are therefore written into preallocated space, called *room* in the code. This halves the sync time on ext4. The
//! space is padded with annotation lines, which Redis and all other readers skip. Each write to this space is a
//! *group*: a checksum line followed by commands.
//!
//! ```text
//! #INCREMENT:<id> commands #SUM:<bytes>:<crc> commands #SUM:.. commands ##### ##### #ROOM:<start>:<end>:<id>
//!                          | start                                      | write position               | end
//!                          \---------- group ---------/
//! ```
//!
//! A group is written only after the previous group is synced. A machine crash can therefore damage only the last
//! group, though any part of that group may be lost. The valid data ends after the last group whose checksum matches
//! ([`ending`]).
//!
//! Data is appended normally, without preallocation, in three cases:
//!
//! - The write is large.
//! - No client is waiting for the write.
//! - The file is encrypted and must therefore be written sequentially.
//!
//! The file's `<id>` is random, so a client cannot forge a value that looks like preallocated space.
//!
//! Must not know: when the file is synced, where the commands come from.

use std::io::{self, Write as _};
use std::path::Path;

use holdfast_rdb::crc64::Crc64;

use crate::fs::{Fs, MAX_ZERO_BYTES, SyncFile, WriteFile};

/// Number of bytes preallocated at a time.
const ROOM: u64 = 1 << 20;
/// Preallocation is turned off while the average write is larger than this many bytes. Preallocation only saves syncing
/// the file length, which is a small part of the cost of a large write.
const MAX_AVERAGE_GROUP_BYTES: u64 = 8 << 10;
/// Maximum size of one write to preallocated space, in bytes.
const MAX_GROUP_BYTES: u64 = 64 << 10;
/// Average write size assumed for a new file, in bytes.
const INITIAL_AVERAGE_BYTES: u64 = MAX_AVERAGE_GROUP_BYTES * 5 / 4;
/// Controls how fast the moving average of write sizes adapts. Each new write contributes 1/8 of the average.
const SMOOTHING_DIVISOR: u64 = 8;
/// Length of a padding line, in bytes. Each line ends at a file offset that is a multiple of this length.
const PADDING_LINE_BYTES: u64 = 64;
/// Alignment of the end of the preallocated space, in bytes.
const BLOCK: u64 = 4096;
/// Size of the unit that a disk writes atomically, in bytes.
const SECTOR_BYTES: u64 = 512;
/// Maximum length of the `#SUM:` line that precedes a group of commands, in bytes.
const MAX_HEADER_BYTES: u64 = 64;
const NO_SPACE: [io::ErrorKind; 3] = [
    io::ErrorKind::StorageFull,
    io::ErrorKind::QuotaExceeded,
    io::ErrorKind::FileTooLarge,
];
const GROUP: &[u8] = b"#SUM:";
const FIRST_LINE: &str = "#INCREMENT:";
const LAST_LINE: &str = "#ROOM:";

/// State for checking that padding appears only at the end of a file.
///
/// Padding in the middle means that commands are missing. This can happen if the file is copied while the server is
/// overwriting the padding with commands.
#[derive(Debug, Default)]
pub(super) struct LineTracker {
    /// True if the file was written by Holdfast.
    is_ours: bool,
    in_room: bool,
}

impl LineTracker {
    /// Returns `false` if data is missing between the previous line and `line`, which starts at file offset `at`.
    /// `line` is an annotation or the first line of a command, without the line ending.
    pub fn follows(&mut self, line: &[u8], at: u64) -> bool {
        if at == 0 {
            self.is_ours = line.starts_with(FIRST_LINE.as_bytes());
        }
        if !self.is_ours {
            return true;
        }
        let text = line
            .iter()
            .position(|byte| *byte != b'#')
            .map(|begin| &line[begin..]);
        match text {
            None => self.in_room = true,
            // This line ends the padding. Commands may follow it, because Redis may have appended to the file.
            Some(text) if text.starts_with(&LAST_LINE.as_bytes()[1..]) => self.in_room = false,
            Some(_) => return !self.in_room && !line.starts_with(b"##"),
        }
        true
    }

    /// Returns `true` if the last line was padding.
    pub fn is_padding(&self) -> bool {
        self.in_room
    }
}

/// A writer for an incremental AOF file.
#[derive(Debug)]
pub struct Increment {
    file: Box<dyn WriteFile>,
    id: u64,
    /// The write position, in bytes.
    len: u64,
    /// The file's length, if it has preallocated space.
    room_to: Option<u64>,
    is_synced: bool,
    /// Whether to try preallocation. Set to `false` once the file turns out not to support it.
    can_preallocate: bool,
    /// Moving average of the write size, in bytes.
    average_write_bytes: u64,
    group: Vec<u8>,
}

impl Increment {
    /// Wraps a newly created file.
    pub fn new(file: Box<dyn WriteFile>) -> Self {
        Self {
            file,
            id: rand::random(),
            len: 0,
            room_to: None,
            is_synced: true,
            can_preallocate: true,
            average_write_bytes: INITIAL_AVERAGE_BYTES,
            group: Vec::new(),
        }
    }

    /// Returns the write position, in bytes. The file itself may be longer.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns `true` if nothing has been written.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Writes the header line if the file is empty. If this is not called, the header is written with the first
    /// commands.
    ///
    /// # Errors
    /// Fails like [`Self::write`].
    pub fn begin(&mut self) -> io::Result<()> {
        if self.is_empty() {
            self.is_synced = false;
            self.append(first_line(self.id).as_bytes())?;
        }
        Ok(())
    }

    /// Writes `pieces` and flushes them to the OS. Together, the pieces must form whole commands, but one command may
    /// span several pieces. Set `waits` if a client is waiting for a [`Self::sync`] that follows this write.
    ///
    /// # Errors
    /// Returns an error if the disk fails. Everything written since the last sync is then unusable.
    pub fn write(&mut self, pieces: &[impl AsRef<[u8]>], waits: bool) -> io::Result<()> {
        self.begin()?;
        let bytes = pieces.iter().map(|piece| piece.as_ref().len() as u64).sum();
        self.average_write_bytes = self.average_write_bytes / SMOOTHING_DIVISOR * (SMOOTHING_DIVISOR - 1)
            + bytes / SMOOTHING_DIVISOR;
        if waits
            && self.is_synced
            && self.average_write_bytes <= MAX_AVERAGE_GROUP_BYTES
            && bytes <= MAX_GROUP_BYTES
            && self.has_room(bytes)?
        {
            self.is_synced = false;
            return self.write_group(pieces, bytes);
        }
        self.trim_preallocation()?;
        self.is_synced = false;
        if pieces.len() > 1 && bytes <= MAX_GROUP_BYTES {
            // Join the pieces, because copying a small write is cheaper than an extra system call.
            let mut joined = std::mem::take(&mut self.group);
            joined.clear();
            pieces
                .iter()
                .for_each(|piece| joined.extend_from_slice(piece.as_ref()));
            self.append(&joined)?;
            self.group = joined;
        } else {
            for piece in pieces {
                self.append(piece.as_ref())?;
            }
        }
        self.file.flush()
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    /// Makes everything written so far durable against power loss.
    ///
    /// # Errors
    /// Returns an error if the data may not be durable.
    pub fn sync(&mut self) -> io::Result<()> {
        self.file.sync()?;
        self.is_synced = true;
        Ok(())
    }

    /// Returns a handle for syncing the file. See [`WriteFile::handle`].
    pub fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
        self.file.handle()
    }

    /// Removes the preallocated space by truncating the file at the write position.
    ///
    /// # Errors
    /// Fails like [`Self::write`].
    pub fn trim_preallocation(&mut self) -> io::Result<()> {
        if self.room_to.is_none() {
            return Ok(());
        }
        if !self.is_synced {
            // Sync before removing the padding, because crash recovery needs the padding to detect an incomplete last
            // write.
            self.sync()?;
        }
        self.cut()
    }

    fn cut(&mut self) -> io::Result<()> {
        self.file.cut(self.len)?;
        self.room_to = None;
        Ok(())
    }

    /// Returns `true` if a write of `bytes` bytes fits in the preallocated space. If there is too little space, first
    /// tries to preallocate more.
    fn has_room(&mut self, bytes: u64) -> io::Result<bool> {
        let to = self.len + MAX_HEADER_BYTES + bytes + PADDING_LINE_BYTES;
        if self.room_to.is_some_and(|end| to <= end) {
            return Ok(true);
        }
        if self.can_preallocate {
            self.make_room()
        } else {
            Ok(false)
        }
    }

    /// Preallocates space at the end of the file and syncs it. Returns `false` if the disk is too full or the file does
    /// not support preallocation. The caller must have synced all earlier writes.
    fn make_room(&mut self) -> io::Result<bool> {
        let end = (self.len + ROOM).next_multiple_of(BLOCK);
        let made = self.file.write_at(self.len, &room(self.len, end, self.id));
        match made.and_then(|()| self.file.sync()) {
            Ok(()) => {
                self.room_to = Some(end);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.can_preallocate = false;
                Ok(false)
            }
            // The disk is too full for preallocation. Fall back to a normal append, which needs less space.
            Err(error) if NO_SPACE.contains(&error.kind()) => {
                // Disable preallocation for the next few hundred writes. Space is preallocated only while the average
                // write is small, so a huge average turns it off.
                self.average_write_bytes = u64::MAX / SMOOTHING_DIVISOR;
                self.cut()?;
                // Sync the truncation. Otherwise pieces of the removed padding could reappear after a machine crash.
                self.file.sync()?;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn write_group(&mut self, pieces: &[impl AsRef<[u8]>], bytes: u64) -> io::Result<()> {
        let sum = sum(self.id, self.len, pieces);
        self.group.clear();
        self.group.extend_from_slice(GROUP);
        write!(self.group, "{bytes}:{sum:016x}\r\n")?;
        for piece in pieces {
            self.group.extend_from_slice(piece.as_ref());
        }
        let end = self.len + self.group.len() as u64;
        let torn = torn_line(end);
        self.group.resize(self.group.len() + torn, b'#');
        self.file.write_at(self.len, &self.group)?;
        self.len = end;
        Ok(())
    }
}

fn first_line(id: u64) -> String {
    format!("{FIRST_LINE}{id:016x}\r\n")
}

/// Computes the checksum of a group of commands. The file ID and offset are included, so the checksum does not match in
/// another file or at another offset.
fn sum(id: u64, at: u64, pieces: &[impl AsRef<[u8]>]) -> u64 {
    let mut sum = Crc64::new();
    sum.update(&id.to_le_bytes());
    sum.update(&at.to_le_bytes());
    for piece in pieces {
        sum.update(piece.as_ref());
    }
    sum.get()
}

/// Returns how many bytes of a padding line's CRLF would stand alone after a write that ends at offset `at`. The result
/// is 2 if the write overwrites everything but CRLF, 1 if it leaves only LF, and 0 otherwise. Without a leading `#`,
/// these bytes are not a valid AOF annotation.
fn torn_line(at: u64) -> usize {
    match PADDING_LINE_BYTES - at % PADDING_LINE_BYTES {
        left @ 1..=2 => left as usize,
        _ => 0,
    }
}

/// Returns the padding bytes that fill the file offsets `start..end`. The file must end at `end`.
fn room(start: u64, end: u64, id: u64) -> Vec<u8> {
    let mut bytes = vec![b'#'; (end - start) as usize];
    let first = (PADDING_LINE_BYTES - start % PADDING_LINE_BYTES) as usize;
    for line_end in (first..=bytes.len()).step_by(PADDING_LINE_BYTES as usize) {
        if line_end > 2 {
            // End each padding line with CRLF. If the first line is too short to hold `#` and CRLF, it is merged with
            // the second line.
            bytes[line_end - 2..line_end].copy_from_slice(b"\r\n");
        }
    }
    let last = bytes.len() - PADDING_LINE_BYTES as usize;
    let text = format!("{LAST_LINE}{start}:{end}:{id:016x}");
    bytes[last..last + text.len()].copy_from_slice(text.as_bytes());
    bytes
}

/// Describes how an incremental file ends if it was not closed cleanly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncrementTail {
    /// The data ends at this offset. The rest of the file is unused preallocated space.
    Room(u64),
    /// The valid data ends at this offset, and the bytes after it are a partial write. Either the machine crashed, or
    /// the file was copied during the write.
    Torn(u64),
    /// The data at this offset is corrupt. It had already been synced, so a crash does not explain the damage.
    Damaged(u64),
}

/// Finds where the valid data ends in a file that was not closed cleanly, and classifies the bytes after it. Returns
/// `None` if the file ends normally, or if another program modified the file after this server wrote it.
///
/// # Errors
/// Returns an error if the file cannot be read.
pub fn ending(fs: &dyn Fs, path: &Path) -> io::Result<Option<IncrementTail>> {
    let len = fs.len(path)?;
    let Some(last) = len.checked_sub(PADDING_LINE_BYTES) else {
        return Ok(None);
    };
    let line = fs.read_at(path, last, PADDING_LINE_BYTES as usize)?;
    // If a plaintext file of commands ends with zeros, a write was lost. Such a file starts with `#` or `*`. The rule
    // does not apply to RDB files or encrypted files, whose last byte may well be zero.
    if line.last() == Some(&0) && matches!(fs.read_at(path, 0, 1)?[..], [b'#' | b'*' | 0]) {
        return Ok(trailing_zeros_start(fs, path, len)?.map(IncrementTail::Torn));
    }
    let Some((start, id)) = last_line(&line, len) else {
        return Ok(None);
    };
    let expected = first_line(id);
    let bytes = fs.read_at(path, start, (len - start) as usize)?;
    if fs.read_at(path, 0, expected.len())? != expected.as_bytes() || bytes.len() as u64 != len - start {
        return Ok(None);
    }
    let groups = &bytes[..bytes.len() - PADDING_LINE_BYTES as usize];
    let mut good = 0;
    while let Some(group) = group(&groups[good..], id, start + good as u64) {
        good += group;
    }
    let at = start + good as u64;
    let (rest, empty) = (&groups[good..], &room(at, len, id)[..groups.len() - good]);
    if rest == empty {
        return Ok(Some(IncrementTail::Room(at)));
    }
    // Distinguish a lost write from corruption. Disks write whole sectors, so after a lost write the rest of the sector
    // still holds padding. If only one byte of the sector is left, that byte could look like padding by chance. In that
    // case, check the next sector too.
    let sector = match SECTOR_BYTES - at % SECTOR_BYTES {
        1 => 1 + SECTOR_BYTES,
        left => left,
    };
    let sector = rest.len().min(sector as usize);
    let is_missing = rest[..sector] == empty[..sector];
    let has_later_group = || (1..rest.len()).any(|next| group(&rest[next..], id, at + next as u64).is_some());
    Ok(Some(if !is_missing && has_later_group() {
        IncrementTail::Damaged(at)
    } else {
        IncrementTail::Torn(at)
    }))
}

/// Returns the offset at which the trailing zeros start. Returns `None` if there are more zeros than a crash can
/// explain.
///
/// A crash can leave zeros because some file systems persist the new file length without the appended bytes. Trailing
/// zeros are never valid data, because commands end with a newline.
fn trailing_zeros_start(fs: &dyn Fs, path: &Path, len: u64) -> io::Result<Option<u64>> {
    let mut end = len;
    while end > 0 {
        if len - end > MAX_ZERO_BYTES {
            return Ok(None);
        }
        let from = end.saturating_sub(ROOM);
        let bytes = fs.read_at(path, from, (end - from) as usize)?;
        if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
            return Ok(Some(from + last as u64 + 1));
        }
        end = from;
    }
    Ok(Some(0))
}

/// Parses the last padding line of a file of length `len`. Returns the start of the preallocated space and the file's
/// ID, or `None` if the line does not match.
fn last_line(line: &[u8], len: u64) -> Option<(u64, u64)> {
    let text = std::str::from_utf8(line).ok()?.strip_prefix(LAST_LINE)?;
    let mut fields = text.trim_end_matches(['#', '\r', '\n']).split(':');
    let start: u64 = fields.next()?.parse().ok()?;
    let end: u64 = fields.next()?.parse().ok()?;
    let id = u64::from_str_radix(fields.next()?, 16).ok()?;
    let size = end.checked_sub(start)?;
    (end == len && (PADDING_LINE_BYTES..=ROOM + BLOCK).contains(&size)).then_some((start, id))
}

/// Returns the length of the checksummed group of commands at the start of `bytes`, including its header. Returns
/// `None` if there is no complete group.
fn group(bytes: &[u8], id: u64, at: u64) -> Option<usize> {
    let header = bytes.strip_prefix(GROUP)?;
    let line = header
        .iter()
        .take(MAX_HEADER_BYTES as usize)
        .position(|byte| *byte == b'\n')?;
    let text = std::str::from_utf8(&header[..line]).ok()?.strip_suffix('\r')?;
    let (len, expected) = text.split_once(':')?;
    let len: u64 = len.parse().ok().filter(|len| *len <= MAX_GROUP_BYTES)?;
    let begin = GROUP.len() + line + 1;
    let end = begin + len as usize;
    let content = bytes.get(begin..end)?;
    (u64::from_str_radix(expected, 16).ok()? == sum(id, at, &[content])).then_some(end)
}

#[cfg(test)]
mod tests;
