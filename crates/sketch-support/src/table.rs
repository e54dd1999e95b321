//! The bytes of a filter or sketch. A clone costs what is changed afterward, not what the table holds, because a
//! transaction keeps one to undo its changes (ADR 0086).
//!
//! ```text
//! base     [ 0 0 7 0 0 0 ]   shared by all clones
//! changes  { 4: 9 }          this clone's own bytes, while the base is shared
//! ```
//!
//! Must not know: what the bytes mean.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use holdfast_rdb::module::ModuleWriter;

/// A shared base is copied when it has one change for this many bytes.
const BYTES_PER_CHANGE: usize = 1024;
/// At most this many bytes of a table with changes are copied at a time, to save it or to compute its digest.
const PIECE_BYTES: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };

/// A byte array of fixed length. Its methods panic if an index is out of range.
#[derive(Clone, Debug)]
pub struct Table {
    base: Arc<Vec<u8>>,
    changes: BTreeMap<usize, u8>,
}

impl Table {
    /// Creates a table of `len` zeros.
    pub fn zeroed(len: usize) -> Self {
        vec![0; len].into()
    }

    /// Returns the length in bytes.
    pub fn size(&self) -> usize {
        self.base.len()
    }

    /// Returns one byte.
    #[inline]
    pub fn get(&self, index: usize) -> u8 {
        *self.changes.get(&index).unwrap_or(&self.base[index])
    }

    /// Fills `out` with the bytes from `offset` on.
    #[inline]
    pub fn read(&self, offset: usize, out: &mut [u8]) {
        out.copy_from_slice(&self.base[offset..][..out.len()]);
        for (index, byte) in self.changes.range(offset..offset + out.len()) {
            out[index - offset] = *byte;
        }
    }

    /// Returns a range of bytes. They are copied if the table has changes.
    pub fn slice(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        if self.changes.is_empty() {
            return Cow::Borrowed(&self.base[range]);
        }
        let mut bytes = vec![0; range.len()];
        self.read(range.start, &mut bytes);
        Cow::Owned(bytes)
    }

    /// Returns all bytes, in pieces whose sizes depend only on the length.
    pub fn pieces(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let starts = (0..self.size()).step_by(PIECE_BYTES);
        starts.map(|start| self.slice(start..self.size().min(start + PIECE_BYTES)))
    }

    /// Replaces the bytes from `offset` on.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        let range = offset..offset + bytes.len();
        let has_room = self.changes.len() + bytes.len() <= self.size() / BYTES_PER_CHANGE;
        if self.is_shared() && has_room && range.end <= self.size() {
            self.changes.extend(range.zip(bytes.iter().copied()));
        } else {
            self.unshare()[range].copy_from_slice(bytes);
        }
    }

    /// Moves the changes into the base, unless a clone still needs it. The next clone then has none to copy.
    pub fn settle(&mut self) {
        if !self.is_shared() {
            self.unshare();
        }
    }

    /// Gives the table its own base, and returns that.
    pub fn unshare(&mut self) -> &mut [u8] {
        let base = Arc::make_mut(&mut self.base);
        while let Some((index, byte)) = self.changes.pop_first() {
            base[index] = byte;
        }
        base
    }

    /// Saves the table as one string. A large table with changes is not compressed, because that would need a copy of it.
    pub fn save(&self, fields: &mut ModuleWriter<'_, '_>) -> io::Result<()> {
        match self.changes.is_empty() || self.size() <= PIECE_BYTES {
            true => fields.string(&self.slice(0..self.size())),
            false => fields.string_from_pieces(self.size(), self.pieces()),
        }
    }

    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.base) > 1
    }
}

impl From<Vec<u8>> for Table {
    fn from(mut bytes: Vec<u8>) -> Self {
        bytes.shrink_to_fit();
        Self {
            base: Arc::new(bytes),
            changes: BTreeMap::new(),
        }
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.pieces().eq(other.pieces())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use holdfast_rdb::module::ModuleReader;
    use holdfast_rdb::write::RdbWriter;

    use super::*;
    use crate::hash::mix;

    #[test]
    fn clones_keep_their_own_bytes() {
        const LEN: usize = 20 * BYTES_PER_CHANGE;
        let mut versions = vec![(Table::zeroed(LEN), vec![0; LEN])];
        for step in 0..3_000 {
            let random = mix(step) as usize;
            let (at, offset) = (random % versions.len(), (random >> 16) % 100);
            let (table, model) = &mut versions[at];
            match (random >> 8) % 16 {
                0 => table.settle(),
                1 => {
                    versions.push(versions[at].clone());
                    versions.drain(..versions.len().saturating_sub(3));
                }
                _ => {
                    let bytes = &random.to_le_bytes()[5..];
                    table.write(offset, bytes);
                    model[offset..][..bytes.len()].copy_from_slice(bytes);
                }
            }
            for (table, model) in &versions {
                assert!(table.slice(0..LEN) == *model && table.get(offset) == model[offset]);
            }
        }
    }

    #[test]
    fn a_series_of_small_transactions_copies_nothing() {
        let mut table = Table::zeroed(8 * BYTES_PER_CHANGE);
        let address = table.base.as_ptr();
        for index in 0..100 {
            table.settle();
            let earlier = table.clone();
            table.write(index, &[1]);
            assert_eq!((earlier.get(index), table.changes.len()), (0, 1));
            assert_eq!(table.base.as_ptr(), address);
        }
    }

    #[test]
    fn a_large_table_is_saved_with_its_changes() {
        let earlier = Table::zeroed(2 * PIECE_BYTES + 1);
        let (mut table, mut saved) = (earlier.clone(), Vec::new());
        table.write(PIECE_BYTES - 1, &[1, 2]);
        let out = &mut RdbWriter::new(&mut saved as &mut dyn Write, true);
        table.save(&mut ModuleWriter(out)).unwrap();
        let loaded = Table::from(ModuleReader(&mut &saved[..]).string().unwrap());
        assert!(loaded == table && loaded != earlier);
    }
}
