//! The replication position in the append-only file of a cluster node. After a crash, the cluster compares the
//! positions of a node group's members to find the longest history (ADR 0048).
//!
//! ```text
//! #POSITION:<id>:<offset of the log at this line>
//! ```
//!
//! The file holds the bytes of the log, so the commands after such a line advance the offset by their size. A new line
//! is needed only in a new file, for a new replication ID, or after commands that the file omits, such as PING. A base
//! of commands ends with such a line.
//!
//! A server outside a cluster that continues a file with a position writes `#POSITION:none` with its first commands. They would
//! otherwise count as part of the cluster's history.
//!
//! A torn write can make the position slightly wrong. It is therefore never used for a partial resync.

use bytes::Bytes;
use holdfast_persistence_files::aof::PositionMark;
use holdfast_replication_log::{MAX_OFFSET, ReplId};

/// The text of a line that ends the position.
const NONE: &str = "none";

/// The position that a reader would compute at the end of the file that is being written.
#[derive(Debug, Default)]
pub(super) struct WrittenPosition(Option<(ReplId, u64)>);

impl WrittenPosition {
    /// Returns the line that must follow `commands`, if any. They end at `offset` in the history `id`.
    pub(super) fn line_after(&mut self, commands: &[Bytes], id: ReplId, offset: u64) -> Option<Bytes> {
        let bytes: u64 = commands.iter().map(|piece| piece.len() as u64).sum();
        let computed = self
            .0
            .replace((id, offset))
            .map(|(id, start)| (id, start + bytes));
        (computed != self.0).then(|| line(id, offset))
    }
}

/// Returns a `#POSITION` line with its line ending.
pub(super) fn line(id: ReplId, offset: u64) -> Bytes {
    format!("{}{id}:{offset}\r\n", PositionMark::PREFIX).into()
}

/// Returns the line which says that the data has changed outside a cluster.
pub(super) fn none_line() -> Bytes {
    format!("{}{NONE}\r\n", PositionMark::PREFIX).into()
}

/// Returns `true` if `mark` is a [`none_line`].
pub(super) fn is_none(mark: &PositionMark) -> bool {
    mark.text[..] == *NONE.as_bytes()
}

/// Returns the position at the end of a file whose last `#POSITION` line is `mark`.
pub(super) fn read(mark: &PositionMark) -> Option<(ReplId, u64)> {
    let (id, offset) = std::str::from_utf8(&mark.text).ok()?.split_once(':')?;
    let offset = offset.parse::<u64>().ok()?.checked_add(mark.command_bytes)?;
    ReplId::parse(id.as_bytes()).zip(Some(offset).filter(|offset| *offset < MAX_OFFSET))
}

#[cfg(test)]
mod tests {
    use holdfast_persistence_files::aof::AofReader;

    use super::*;

    #[test]
    fn a_reader_finds_the_position_after_every_write() {
        let command = [Bytes::from_static(b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n")];
        let (mut written, mut file, mut offset) = (WrittenPosition::default(), Vec::new(), 0);
        // Each step has the history, the number of omitted bytes, and whether a line is needed.
        for (history, omitted, needs_line) in [
            (1, 9, true),
            (1, 0, false),
            (1, 14, true),
            (2, 0, true),
            (2, 0, false),
        ] {
            let id = ReplId::new([history; 20]);
            offset += omitted + command[0].len() as u64;
            let line = written.line_after(&command, id, offset);
            assert_eq!(line.is_some(), needs_line);
            file.extend(command[0].iter().chain(&line.unwrap_or_default()));
            let mut reader = AofReader::new(&file[..], 0);
            while reader.next_commands(|_| true).unwrap() {}
            assert_eq!(reader.last_mark().and_then(read), Some((id, offset)));
        }
    }
}
