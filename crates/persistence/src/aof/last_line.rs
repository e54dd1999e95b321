//! The last line of an append-only file after a clean shutdown. It records the replication ID and offset of the data,
//! so that replication can resume from there.
//!
//! ```text
//! #HISTORY:<id>:<offset of the log>:<database selected there>:<bytes of the file before this line>
//! ```
//!
//! The line is an annotation, so other AOF readers skip it.
//!
//! The line stays valid until something is appended after it. A restart alone does not invalidate it, because the
//! restarted server begins a new replication history at the recorded offset.
//!
//! The byte count detects manual edits, such as removing a FLUSHALL. Replication must not resume after such an edit,
//! because the data would differ from the replicas' data.

use holdfast_persistence_files::aof::Note;
use holdfast_replication_log::{LogPosition, MAX_OFFSET, ReplId};

const NAME: &str = "HISTORY:";

/// Formats the `#HISTORY` line, including its line ending. `before` is the number of bytes that precede the line,
/// summed over all AOF files.
pub fn write(place: LogPosition, before: u64) -> String {
    let LogPosition { id, offset, db } = place;
    format!("#{NAME}{id}:{offset}:{db}:{before}\r\n")
}

/// Parses the log position from `note`, the last annotation in an AOF file. `before` is the total size of the earlier
/// AOF files, in bytes. Returns `None` if `note` is not a `#HISTORY` line, or if the byte count in that line is wrong.
pub fn read(note: &Note, before: u64) -> Option<LogPosition> {
    let text = std::str::from_utf8(&note.text).ok()?.strip_prefix(NAME)?;
    let mut fields = text.split(':');
    let id = ReplId::parse(fields.next()?.as_bytes())?;
    let offset = fields
        .next()?
        .parse()
        .ok()
        .filter(|offset| *offset < MAX_OFFSET)?;
    let db = fields.next()?.parse().ok()?;
    let bytes: u64 = fields.next()?.parse().ok()?;
    let is_whole = fields.next().is_none() && Some(bytes) == before.checked_add(note.at);
    is_whole.then_some(LogPosition { id, offset, db })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_valid_only_where_it_was_written() {
        let place = LogPosition {
            id: ReplId::new([0xa7; 20]),
            offset: MAX_OFFSET - 1,
            db: u32::MAX,
        };
        let line = write(place, u64::MAX);
        assert!(
            line.len() < 128,
            "redis-server reads lines of so many bytes: {line}"
        );
        let note = |at, text: &str| Note {
            at,
            text: text.trim_end().trim_start_matches('#').into(),
        };
        assert_eq!(read(&note(u64::MAX - 5, &line), 5), Some(place));
        assert_eq!(read(&note(u64::MAX - 5, &line), 4), None, "the file was changed");
        assert_eq!(read(&note(u64::MAX - 5, &line), 6), None);
        let line = write(LogPosition { offset: 7, ..place }, 100);
        assert!(read(&note(100, &line), 0).is_some());
        for wrong in [
            "HISTORY:",
            "TS:5",
            &line[..line.len() - 4],
            &line.replace("a7", "x7"),
            &format!("{}:1", line.trim_end()),
        ] {
            assert_eq!(read(&note(100, wrong), 0), None, "{wrong}");
        }
    }
}
