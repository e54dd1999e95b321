//! An increment that is being written, and its end after a crash.
//!
//! A file that grows is slow to sync: its new length has to be durable, too. So what is synced at once (`appendfsync always`)
//! goes over *room* that is there already, which costs half the time on ext4. In the room are annotations, which everybody who
//! reads the file passes over, Redis as well:
//!
//! ```text
//! #INCREMENT:<id> commands #SUM:<bytes>:<crc> commands #SUM:.. commands ##### ##### #ROOM:<start>:<end>:<id>
//!                          | start                                      | where it goes on             | end
//!                          \---------- group ---------/
//! ```
//!
//! A group is written when the one before it is synced. If the machine stops then, any part of that one group may be there and
//! any other not: where the sums end, the file does ([`ending`]). Large writes, those that nobody waits for, and files that can
//! only be written in order (encrypted ones) have no room: they are appended. The id is by chance, so that no client can write
//! a value that looks like room.
//!
//! Must not know: when it is synced, where the commands come from.

use std::io::{self, Write as _};
use std::path::Path;

use holdfast_rdb::crc64::Crc64;

use crate::fs::{Fs, SyncFile, WriteFile};

/// Bytes of room that are made at once.
const ROOM: u64 = 1 << 20;
/// There is room for groups that usually have no more bytes than this: the own bytes of larger ones take longer than the length.
const SMALL: u64 = 8 << 10;
/// A single group may have so many,
const MOST: u64 = 64 << 10;
/// and those of a file that has just been begun are taken for this.
const UNKNOWN: u64 = SMALL * 5 / 4;
/// So much of the usual size is the last group: one part in eight.
const WEIGHT: u64 = 8;
/// Lines of room have this length, in bytes, and end where it divides the place.
const LINE: u64 = 64;
/// The room ends where this divides the length of the file.
const BLOCK: u64 = 4096;
/// Smallest part of a file of which a disk writes all or nothing.
const SECTOR: u64 = 512;
/// Longest header of a group.
const HEADER_MAX: u64 = 64;
/// So many zeros may be a torn end.
const ZEROS_MAX: u64 = 256 << 20;
const NO_SPACE: [io::ErrorKind; 3] = [
    io::ErrorKind::StorageFull,
    io::ErrorKind::QuotaExceeded,
    io::ErrorKind::FileTooLarge,
];
const GROUP: &[u8] = b"#SUM:";
const FIRST_LINE: &str = "#INCREMENT:";
const LAST_LINE: &str = "#ROOM:";

/// Follows the lines of a file: room stands at its end. A copy that was made while the file was written may have it in the middle,
/// and lacks what came in its place.
#[derive(Debug, Default)]
pub(super) struct Lines {
    /// The file is one of ours.
    is_ours: bool,
    in_room: bool,
}

impl Lines {
    /// The next line, without its end, is that of an annotation or a command. False: something is missing before it.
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
            // Others may go on behind it.
            Some(text) if text.starts_with(&LAST_LINE.as_bytes()[1..]) => self.in_room = false,
            Some(_) => return !self.in_room && !line.starts_with(b"##"),
        }
        true
    }

    /// Whether the last line was one of room.
    pub fn are_room(&self) -> bool {
        self.in_room
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Increment {
    file: Box<dyn WriteFile>,
    id: u64,
    /// Where writing goes on.
    len: u64,
    /// Length of the file, if there is room.
    room_to: Option<u64>,
    is_synced: bool,
    /// The file may have room.
    has_places: bool,
    /// Bytes of a group, on the average of the last ones.
    usual: u64,
    group: Vec<u8>,
}

impl Increment {
    /// Goes on with a file that has just been made.
    pub fn new(file: Box<dyn WriteFile>) -> Self {
        Self {
            file,
            id: rand::random(),
            len: 0,
            room_to: None,
            is_synced: true,
            has_places: true,
            usual: UNKNOWN,
            group: Vec::new(),
        }
    }

    /// Bytes up to where writing goes on. The file may be longer.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether nothing has been written.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Writes the first line, unless there is something. Else it comes with the first commands.
    ///
    /// # Errors
    /// As for [`Self::write`].
    pub fn begin(&mut self) -> io::Result<()> {
        if self.is_empty() {
            self.is_synced = false;
            self.append(first_line(self.id).as_bytes())?;
        }
        Ok(())
    }

    /// Writes whole commands, which may lie in pieces, and hands them over to the system. `waits`: [`Self::sync`] comes next,
    /// and somebody waits for it.
    ///
    /// # Errors
    /// The disk failed. What is behind the last sync is of no use.
    pub fn write(&mut self, pieces: &[impl AsRef<[u8]>], waits: bool) -> io::Result<()> {
        self.begin()?;
        let bytes = pieces.iter().map(|piece| piece.as_ref().len() as u64).sum();
        self.usual = self.usual / WEIGHT * (WEIGHT - 1) + bytes / WEIGHT;
        if waits && self.is_synced && self.usual <= SMALL && bytes <= MOST && self.has_room(bytes)? {
            self.is_synced = false;
            return self.write_group(pieces, bytes);
        }
        self.leave_room()?;
        self.is_synced = false;
        if pieces.len() > 1 && bytes <= MOST {
            // One call of the system costs more than a copy of so few bytes.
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

    /// Returns once everything that was written would survive a loss of power.
    ///
    /// # Errors
    /// It may not.
    pub fn sync(&mut self) -> io::Result<()> {
        self.file.sync()?;
        self.is_synced = true;
        Ok(())
    }

    /// As [`WriteFile::handle`].
    pub fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
        self.file.handle()
    }

    /// The file ends where writing goes on.
    ///
    /// # Errors
    /// As for [`Self::write`].
    pub fn leave_room(&mut self) -> io::Result<()> {
        if self.room_to.is_none() {
            return Ok(());
        }
        if !self.is_synced {
            // Without room behind it, a group that is half there could not be told from a whole one.
            self.sync()?;
        }
        self.cut()
    }

    fn cut(&mut self) -> io::Result<()> {
        self.file.cut(self.len)?;
        self.room_to = None;
        Ok(())
    }

    /// Whether so many bytes go over what is there; makes room if there is too little.
    fn has_room(&mut self, bytes: u64) -> io::Result<bool> {
        let to = self.len + HEADER_MAX + bytes + LINE;
        if self.room_to.is_some_and(|end| to <= end) {
            return Ok(true);
        }
        if self.has_places {
            self.make_room()
        } else {
            Ok(false)
        }
    }

    /// Everything before it is synced, and it is, too, before anything goes over it.
    fn make_room(&mut self) -> io::Result<bool> {
        let end = (self.len + ROOM).next_multiple_of(BLOCK);
        let made = self.file.write_at(self.len, &room(self.len, end, self.id));
        match made.and_then(|()| self.file.sync()) {
            Ok(()) => {
                self.room_to = Some(end);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.has_places = false;
                Ok(false)
            }
            // There may be space for the commands.
            Err(error) if NO_SPACE.contains(&error.kind()) => {
                // For some hundred groups nobody tries again.
                self.usual = u64::MAX / WEIGHT;
                self.cut()?;
                // Else a part of it may stand behind what is appended next, if the machine stops then.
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

/// Of the file and the place as well: what was written elsewhere does not count.
fn sum(id: u64, at: u64, pieces: &[impl AsRef<[u8]>]) -> u64 {
    let mut sum = Crc64::new();
    sum.update(&id.to_le_bytes());
    sum.update(&at.to_le_bytes());
    for piece in pieces {
        sum.update(piece.as_ref());
    }
    sum.get()
}

/// So many bytes are left of a line's end at this place: without the `#` they would be a line of their own, and no annotation.
fn torn_line(at: u64) -> usize {
    match LINE - at % LINE {
        left @ 1..=2 => left as usize,
        _ => 0,
    }
}

/// What stands in the room between two places, the second being the end of the file.
fn room(start: u64, end: u64, id: u64) -> Vec<u8> {
    let mut bytes = vec![b'#'; (end - start) as usize];
    let first = (LINE - start % LINE) as usize;
    for line_end in (first..=bytes.len()).step_by(LINE as usize) {
        if line_end > 2 {
            // Fewer would be a line of their own, and no annotation: see `torn_line`.
            bytes[line_end - 2..line_end].copy_from_slice(b"\r\n");
        }
    }
    let last = bytes.len() - LINE as usize;
    let text = format!("{LAST_LINE}{start}:{end}:{id:016x}");
    bytes[last..last + text.len()].copy_from_slice(text.as_bytes());
    bytes
}

/// How an increment ends that nobody has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Behind this byte there is nothing but room.
    Room(u64),
    /// Behind this byte there is a group of which only a part is there: the machine has stopped, or the file was copied while it
    /// was written.
    Torn(u64),
    /// At this byte something has changed that had been synced.
    Damaged(u64),
}

/// Looks how a file ends. None: as it was written, or somebody else has changed it since.
///
/// # Errors
/// It cannot be read.
pub fn ending(fs: &dyn Fs, path: &Path) -> io::Result<Option<Ending>> {
    let len = fs.len(path)?;
    let Some(last) = len.checked_sub(LINE) else {
        return Ok(None);
    };
    let line = fs.read_at(path, last, LINE as usize)?;
    // An RDB, and what is encrypted, may well end with a zero.
    if line.last() == Some(&0) && matches!(fs.read_at(path, 0, 1)?[..], [b'#' | b'*' | 0]) {
        return Ok(end_of_zeros(fs, path, len)?.map(Ending::Torn));
    }
    let Some((start, id)) = last_line(&line, len) else {
        return Ok(None);
    };
    let expected = first_line(id);
    let bytes = fs.read_at(path, start, (len - start) as usize)?;
    if fs.read_at(path, 0, expected.len())? != expected.as_bytes() || bytes.len() as u64 != len - start {
        return Ok(None);
    }
    let groups = &bytes[..bytes.len() - LINE as usize];
    let mut good = 0;
    while let Some(group) = group(&groups[good..], id, start + good as u64) {
        good += group;
    }
    let at = start + good as u64;
    let (rest, empty) = (&groups[good..], &room(at, len, id)[..groups.len() - good]);
    if rest == empty {
        return Ok(Some(Ending::Room(at)));
    }
    // A disk writes whole sectors, and who copies whole blocks: what is missing is as it was up to the end of one. A single byte
    // says nothing.
    let sector = match SECTOR - at % SECTOR {
        1 => 1 + SECTOR,
        left => left,
    };
    let sector = rest.len().min(sector as usize);
    let is_missing = rest[..sector] == empty[..sector];
    let goes_on = (1..rest.len()).any(|next| group(&rest[next..], id, at + next as u64).is_some());
    Ok(Some(if goes_on && !is_missing {
        Ending::Damaged(at)
    } else {
        Ending::Torn(at)
    }))
}

/// Some file systems keep the length of what was appended last, and not the bytes. Commands end with a line. None: there is more
/// than anybody leaves unsynced.
fn end_of_zeros(fs: &dyn Fs, path: &Path, len: u64) -> io::Result<Option<u64>> {
    let mut end = len;
    while end > 0 {
        if len - end > ZEROS_MAX {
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

/// Where the room of a file of this length begins, and the file's id, if this is its last line.
fn last_line(line: &[u8], len: u64) -> Option<(u64, u64)> {
    let text = std::str::from_utf8(line).ok()?.strip_prefix(LAST_LINE)?;
    let mut fields = text.trim_end_matches(['#', '\r', '\n']).split(':');
    let start: u64 = fields.next()?.parse().ok()?;
    let end: u64 = fields.next()?.parse().ok()?;
    let id = u64::from_str_radix(fields.next()?, 16).ok()?;
    let size = end.checked_sub(start)?;
    (end == len && (LINE..=ROOM + BLOCK).contains(&size)).then_some((start, id))
}

/// Length of the group that these bytes begin with, with its header. None: there is none, or it is not whole.
fn group(bytes: &[u8], id: u64, at: u64) -> Option<usize> {
    let header = bytes.strip_prefix(GROUP)?;
    let line = header
        .iter()
        .take(HEADER_MAX as usize)
        .position(|byte| *byte == b'\n')?;
    let text = std::str::from_utf8(&header[..line]).ok()?.strip_suffix('\r')?;
    let (len, expected) = text.split_once(':')?;
    let len: u64 = len.parse().ok().filter(|len| *len <= MOST)?;
    let begin = GROUP.len() + line + 1;
    let end = begin + len as usize;
    let content = bytes.get(begin..end)?;
    (u64::from_str_radix(expected, 16).ok()? == sum(id, at, &[content])).then_some(end)
}

#[cfg(test)]
mod tests;
