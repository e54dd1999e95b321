//! A long string that a snapshot is scanning in fixed-size pieces. Commands still modify the string in place. Before a
//! command changes an unscanned piece, the piece's pre-image (old content) is saved.
//!
//! ```text
//!   | seen | seen | not seen | changed | not seen | added since the snapshot point
//!                 ^ cursor     kept in `old`      ^ length at the snapshot point
//! ```
//!
//! Must not know: keys, files.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::undo::UndoOrigin;
use crate::snapshot::SnapshotError;
use crate::value::HeapStr;

/// Size in bytes of the pieces that a long string is divided into. Old content is always saved in whole pieces, and
/// each scan step reads one piece.
pub(crate) const PIECE_BYTES: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };

/// A long string that a snapshot is reading one piece at a time. If a command changes a piece that the snapshot has not
/// read yet, the original bytes are saved in `old`.
#[derive(Debug)]
pub struct WalkedStr {
    pub(crate) text: HeapStr,
    pub(crate) origin: Arc<UndoOrigin>,
    /// Index of the first piece not yet scanned.
    cursor: usize,
    old: BTreeMap<usize, Box<[u8]>>,
    old_bytes: usize,
}

impl WalkedStr {
    pub(crate) fn new(text: HeapStr, origin: Arc<UndoOrigin>) -> Self {
        Self {
            text,
            origin,
            cursor: 0,
            old: BTreeMap::new(),
            old_bytes: 0,
        }
    }

    /// Saves the old content of a byte range that is about to change, if the snapshot still needs it.
    pub(crate) fn note(&mut self, bytes: &Range<usize>) {
        if self.origin.cut.is_over() {
            return;
        }
        let end = bytes.end.min(self.origin.len);
        if bytes.start >= end {
            return;
        }
        for piece in (bytes.start / PIECE_BYTES).max(self.cursor)..end.div_ceil(PIECE_BYTES) {
            if !self.old.contains_key(&piece)
                && let Some(text) = self.text.as_slice().get(self.bytes_of(piece))
            {
                let text: Box<[u8]> = text.into();
                self.old_bytes += text.len();
                self.origin.cut.add_bytes(text.len());
                self.old.insert(piece, text);
            }
        }
    }

    fn bytes_of(&self, piece: usize) -> Range<usize> {
        piece * PIECE_BYTES..self.origin.len.min((piece + 1) * PIECE_BYTES)
    }

    fn is_seen(&self) -> bool {
        self.cursor * PIECE_BYTES >= self.origin.len
    }

    /// Passes the next piece to `each`. Returns `true` if it was the last.
    pub(crate) fn walk(&mut self, each: impl FnOnce(&[u8])) -> bool {
        let piece = self.cursor;
        self.cursor += 1;
        if let Some(old) = self.old.remove(&piece) {
            self.old_bytes -= old.len();
            self.origin.cut.sub_bytes(old.len());
            each(&old);
        } else if let Some(text) = self.text.as_slice().get(self.bytes_of(piece)) {
            each(text);
        } else {
            // Fail the snapshot, because it needs bytes that no longer exist. A command truncated the string without
            // saving them first.
            self.origin.cut.fail(SnapshotError::Lost);
            self.cursor = usize::MAX / PIECE_BYTES;
        }
        self.is_seen()
    }
}

impl Drop for WalkedStr {
    fn drop(&mut self) {
        self.origin.cut.sub_bytes(self.old_bytes);
        if !self.is_seen() && !self.origin.cut.is_over() {
            self.origin.cut.fail(SnapshotError::Lost);
        }
    }
}
