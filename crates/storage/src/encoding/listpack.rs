//! The listpack: a sequence of small values in one allocation. It uses Redis's byte layout, so RDB files and `DUMP`
//! store it verbatim. It does not know whether it holds a list, a hash, a set or a sorted set.
//!
//! ```text
//!   +----------------+-------------+---------+---------+-----+------+
//!   | total bytes    | entries     | entry 0 | entry 1 | ... | 0xFF |
//!   | u32 LE         | u16 LE      |         |         |     |      |
//!   +----------------+-------------+---------+---------+-----+------+
//!   0                4             6
//! ```
//!
//! An entry count of 65535 means "65535 or more". The real count must then be found by scanning.
//!
//! A change reallocates only if the size moves to another of the allocator's size classes.
//!
//! Every entry uses the canonical encoding of its value (see [`entry`]), so a search can compare bytes without decoding
//! them.

pub(crate) mod dense;
mod entry;
pub(crate) mod records;
mod reverse;
#[cfg(test)]
mod tests;

use std::fmt;

use entry::{END, Encoded, check_at, item_at, span_at, span_of_first, start_before};
pub use entry::{Item, Needle};

use super::integer::MAX_INTEGER_TEXT_BYTES;
use super::relocate::Relocator;
use super::thin::{ThinBuf, ThinFormat};

/// Header size in bytes.
const HEADER: usize = 6;
/// Size of an empty listpack in bytes.
pub(crate) const EMPTY_BYTES: usize = HEADER + 1;
/// Special value of the header's count field. It means that the entries must be counted by scanning.
const UNKNOWN_COUNT: u16 = u16::MAX;

/// Maximum listpack size, enforced by callers: 1 GiB, as in Redis. The format itself allows 4 GiB.
pub const MAX_BYTES: usize = 1 << 30;

/// A listpack validation error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListpackError {
    /// The input is too short, or its length differs from the size in the header.
    #[error("listpack size does not match its bytes")]
    Size,
    /// An entry extends past the end of the listpack, has an unknown encoding, or has a wrong trailing length
    /// (`backlen`).
    #[error("listpack entry at byte {0} is damaged")]
    Entry(usize),
    /// The header's number of entries is wrong.
    #[error("listpack entry count does not match its entries")]
    Count,
}

struct ListpackFormat;

// SAFETY: `size` depends only on the first four bytes, and `TAG` is below 4.
#[allow(unsafe_code)]
unsafe impl ThinFormat for ListpackFormat {
    const LEAD: usize = 4;
    const TAG: usize = 1;

    #[inline]
    fn size(lead: &[u8]) -> usize {
        u32::from_le_bytes([lead[0], lead[1], lead[2], lead[3]]) as usize
    }
}

/// The byte offset of an entry. A position becomes stale when the listpack changes at or before that offset. Using a
/// stale position returns a wrong entry or panics, but is never undefined behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(u32);

impl Position {
    fn new(offset: usize) -> Self {
        Self(offset as u32)
    }

    /// Returns the offset in [`Listpack::as_bytes`].
    pub fn offset(self) -> usize {
        self.0 as usize
    }
}

/// An owned listpack: a non-null 8-byte pointer.
///
/// Callers keep it below [`MAX_BYTES`] by checking [`Listpack::has_room`]. A change that would exceed 4 GiB panics.
#[derive(Clone)]
#[repr(transparent)]
pub struct Listpack(ThinBuf<ListpackFormat>);

impl Listpack {
    pub(super) const POINTER_TAG: usize = ListpackFormat::TAG;

    /// Creates an empty listpack.
    pub fn new() -> Self {
        let mut buf = ThinBuf::zeroed(&(EMPTY_BYTES as u32).to_le_bytes());
        buf.body_mut().copy_from_slice(&[0, 0, END]);
        Self(buf)
    }

    /// Reads a listpack from untrusted bytes, validating every entry. Non-canonical entries are accepted and
    /// re-encoded. Examples are an integer stored as text, or an entry header that is longer than necessary.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ListpackError> {
        if bytes.len() < EMPTY_BYTES
            || bytes[bytes.len() - 1] != END
            || ListpackFormat::size(bytes) != bytes.len()
        {
            return Err(ListpackError::Size);
        }
        let end = bytes.len() - 1;
        let (mut pos, mut count, mut canonical) = (HEADER, 0_usize, true);
        while pos < end {
            let (span, as_we_write) = check_at(bytes, pos, end).ok_or(ListpackError::Entry(pos))?;
            pos += span;
            count += 1;
            canonical &= as_we_write;
        }
        let announced = u16::from_le_bytes([bytes[4], bytes[5]]);
        if announced != UNKNOWN_COUNT && usize::from(announced) != count {
            return Err(ListpackError::Count);
        }
        let mut pack = if canonical {
            Self(ThinBuf::copy_of(bytes).ok_or(ListpackError::Size)?)
        } else {
            Self::reencoded(&ListpackIter {
                bytes,
                front: HEADER,
                back: end,
            })
        };
        pack.set_count(count);
        Ok(pack)
    }

    /// Builds a listpack with every value in canonical encoding. The caller must set the entry count.
    ///
    /// Each value is encoded twice: once to measure it and once to write it. The results of the first pass are not
    /// cached, because for short values the cache would be many times larger than the data.
    fn reencoded(items: &ListpackIter<'_>) -> Self {
        let entries = || items.clone().map(Encoded::from_item);
        let mut pack = Self::new();
        let mut gap = pack.resize(HEADER, 0, entries().map(|entry| entry.span()).sum());
        for entry in entries() {
            let len = entry.write(gap);
            gap = &mut gap[len..];
        }
        pack
    }

    /// Returns the serialized form used by RDB and DUMP.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.bytes()
    }

    /// Returns the size of the allocation.
    pub fn total_bytes(&self) -> usize {
        self.0.size()
    }

    /// Returns `true` if the listpack can grow by `extra` bytes without exceeding [`MAX_BYTES`]. An entry needs at most
    /// 14 bytes in addition to its value.
    pub fn has_room(&self, extra: usize) -> bool {
        self.total_bytes().saturating_add(extra) <= MAX_BYTES
    }

    /// Returns an upper bound on the entry size for a value of `len` bytes. Exact for strings below 4 KiB.
    pub fn entry_bound(len: usize) -> usize {
        match len {
            0..=0x3F => len + 2,
            0x40..=0x7D => len + 3,
            0x7E..=0xFFF => len + 4,
            _ => len.saturating_add(10),
        }
    }

    /// Returns the number of entries. With 65535 or more entries, this requires a full scan.
    pub fn len(&self) -> usize {
        match self.count_field() {
            UNKNOWN_COUNT => self.iter().count(),
            count => usize::from(count),
        }
    }

    /// Returns `true` if there are no entries.
    pub fn is_empty(&self) -> bool {
        self.total_bytes() == EMPTY_BYTES
    }

    fn count_field(&self) -> u16 {
        let bytes = self.as_bytes();
        u16::from_le_bytes([bytes[4], bytes[5]])
    }

    fn set_count(&mut self, count: usize) {
        let count = u16::try_from(count).unwrap_or(UNKNOWN_COUNT);
        self.0.body_mut()[..2].copy_from_slice(&count.to_le_bytes());
    }

    /// Returns the offset of the byte after the last entry.
    fn end(&self) -> usize {
        self.total_bytes() - 1
    }

    // ---- reading ----

    /// Returns a double-ended iterator over all values.
    pub fn iter(&self) -> ListpackIter<'_> {
        let bytes = self.as_bytes();
        ListpackIter {
            bytes,
            front: HEADER,
            back: bytes.len() - 1,
        }
    }

    /// Returns the values from `start` to the end.
    pub fn iter_from(&self, start: Position) -> ListpackIter<'_> {
        ListpackIter {
            front: start.offset(),
            ..self.iter()
        }
    }

    /// Returns the position of the first entry.
    pub fn first(&self) -> Option<Position> {
        (!self.is_empty()).then_some(Position::new(HEADER))
    }

    /// Returns the position of the last entry.
    pub fn last(&self) -> Option<Position> {
        (!self.is_empty()).then(|| Position::new(start_before(self.as_bytes(), self.end())))
    }

    /// Returns the position of the entry after `pos`.
    pub fn next(&self, pos: Position) -> Option<Position> {
        let next = pos.offset() + span_at(self.as_bytes(), pos.offset());
        (next < self.end()).then_some(Position::new(next))
    }

    /// Returns the position of the entry before `pos`.
    pub fn prev(&self, pos: Position) -> Option<Position> {
        (pos.offset() > HEADER).then(|| Position::new(start_before(self.as_bytes(), pos.offset())))
    }

    /// Returns the value of the entry at `pos`.
    pub fn at(&self, pos: Position) -> Item<'_> {
        item_at(self.as_bytes(), pos.offset())
    }

    /// Returns the size in bytes of the entry at `pos`.
    pub fn span(&self, pos: Position) -> usize {
        span_at(self.as_bytes(), pos.offset())
    }

    /// Returns the position of entry `index`, scanning from the nearer end. Negative indexes count from the end (-1 is
    /// the last entry).
    pub fn seek(&self, index: i64) -> Option<Position> {
        let count = self.count_field();
        if count != UNKNOWN_COUNT {
            let count = i64::from(count);
            let from_front = if index < 0 { index + count } else { index };
            if from_front < 0 || from_front >= count {
                return None;
            }
            let nearer = if from_front < count / 2 {
                from_front
            } else {
                from_front - count
            };
            return self.walk(nearer);
        }
        self.walk(index)
    }

    /// Returns the position of entry `index`. Scans from the back if `index` is negative, and from the front otherwise.
    fn walk(&self, index: i64) -> Option<Position> {
        let (bytes, end) = (self.as_bytes(), self.end());
        if index < 0 {
            let mut pos = end;
            for _ in 0..index.unsigned_abs() {
                if pos == HEADER {
                    return None;
                }
                pos = start_before(bytes, pos);
            }
            return Some(Position::new(pos));
        }
        let mut pos = HEADER;
        let mut passed = Stride::default();
        for _ in 0..index {
            if pos == end {
                return None;
            }
            pos += passed.span(bytes, pos);
        }
        (pos < end).then_some(Position::new(pos))
    }

    /// Returns the value of entry `index`; negative numbers count from the end.
    pub fn get(&self, index: i64) -> Option<Item<'_>> {
        self.seek(index).map(|pos| self.at(pos))
    }

    /// Finds the first entry at or after `start` that equals `value`, skipping `skip` entries after each comparison. To
    /// search only the fields of field/value pairs, start at a field and set `skip` to 1.
    pub fn find(&self, value: &[u8], start: Position, skip: usize) -> Option<Position> {
        // If `value` is longer than the whole listpack, no entry can match. Integers are an exception, because their
        // encoding can be shorter than their text. So return early only if `value` is also too long to be an integer.
        if value.len() > self.total_bytes().max(MAX_INTEGER_TEXT_BYTES) {
            return None;
        }
        let wanted = Encoded::of(value);
        let bytes = self.as_bytes();
        let mut pos = start.offset();
        let mut compared = Stride::like(wanted.first());
        let mut passed = Stride::default();
        loop {
            let first = bytes[pos];
            if first == wanted.first() {
                if wanted.matches(&bytes[pos..]) {
                    return Some(Position::new(pos));
                }
            } else if first == END {
                return None;
            }
            pos += compared.span(bytes, pos);
            for _ in 0..skip {
                if bytes[pos] == END {
                    return None;
                }
                pos += passed.span(bytes, pos);
            }
        }
    }

    /// Calls [`Listpack::find`] starting at the first entry.
    pub fn find_first(&self, value: &[u8], skip: usize) -> Option<Position> {
        self.find(value, self.first()?, skip)
    }

    // ---- changing ----

    /// Appends a value.
    pub fn push_back(&mut self, value: &[u8]) {
        self.splice(self.end(), 0, 0, &[Encoded::of(value)]);
    }

    /// Appends an integer.
    pub fn push_back_int(&mut self, value: i64) {
        self.splice(self.end(), 0, 0, &[Encoded::from_int(value)]);
    }

    /// Appends a field and its value with one reallocation.
    pub fn push_back_pair(&mut self, first: &[u8], second: &[u8]) {
        self.splice(self.end(), 0, 0, &[Encoded::of(first), Encoded::of(second)]);
    }

    /// Prepends a value.
    pub fn push_front(&mut self, value: &[u8]) {
        self.splice(HEADER, 0, 0, &[Encoded::of(value)]);
    }

    /// Inserts a value before the entry at `pos`. Returns the new entry's position, which equals `pos`.
    pub fn insert_before(&mut self, pos: Position, value: &[u8]) -> Position {
        self.splice(pos.offset(), 0, 0, &[Encoded::of(value)]);
        pos
    }

    /// Inserts two values before the entry at `pos`, shifting the later entries only once. Returns the position of the
    /// first new entry.
    pub fn insert_pair_before(&mut self, pos: Position, first: &[u8], second: &[u8]) -> Position {
        self.splice(pos.offset(), 0, 0, &[Encoded::of(first), Encoded::of(second)]);
        pos
    }

    /// Replaces the value at `pos`; the position stays valid.
    pub fn replace(&mut self, pos: Position, value: &[u8]) {
        let span = span_at(self.as_bytes(), pos.offset());
        self.splice(pos.offset(), span, 1, &[Encoded::of(value)]);
    }

    /// Replaces the value at `pos` by an integer; the position stays valid.
    pub fn replace_int(&mut self, pos: Position, value: i64) {
        let span = span_at(self.as_bytes(), pos.offset());
        self.splice(pos.offset(), span, 1, &[Encoded::from_int(value)]);
    }

    /// Removes the entry at `pos` and returns the position of the next entry, if any.
    pub fn remove(&mut self, pos: Position) -> Option<Position> {
        self.remove_at(pos, 1)
    }

    /// Removes up to `count` entries starting at `pos` and returns the position of the next entry.
    pub fn remove_at(&mut self, pos: Position, count: usize) -> Option<Position> {
        let (bytes, end) = (self.as_bytes(), self.end());
        let (mut to, mut removed) = (pos.offset(), 0);
        while removed < count && to < end {
            to += span_at(bytes, to);
            removed += 1;
        }
        self.splice(pos.offset(), to - pos.offset(), removed, &[]);
        (pos.offset() < self.end()).then_some(pos)
    }

    /// Removes up to `count` entries starting at `index`. A negative index counts from the end.
    pub fn remove_range(&mut self, index: i64, count: usize) {
        if let Some(pos) = self.seek(index) {
            self.remove_at(pos, count);
        }
    }

    /// Removes the entries at `positions` in one pass. The positions must be ascending.
    pub fn remove_many(&mut self, positions: &[Position]) {
        let Some(first) = positions.first() else { return };
        let (end, count) = (self.end(), self.count_field());
        // Close the gaps by moving the remaining entries toward the front. All entries between two gaps are moved in
        // one copy. `to` is the destination offset of the next copy.
        let mut to = first.offset();
        for (k, pos) in positions.iter().enumerate() {
            let from = pos.offset() + span_at(self.as_bytes(), pos.offset());
            let run_end = positions.get(k + 1).map_or(end, |next| next.offset());
            self.0.body_mut().copy_within(
                from - ListpackFormat::LEAD..run_end - ListpackFormat::LEAD,
                to - ListpackFormat::LEAD,
            );
            to += run_end - from;
        }
        self.resize(to, end - to, 0);
        if count != UNKNOWN_COUNT {
            self.set_count(usize::from(count) - positions.len());
        }
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Appends all entries of `other`.
    pub fn append(&mut self, other: &Self) {
        let at = self.end();
        let count = self.len() + other.len();
        let entries = &other.as_bytes()[HEADER..other.end()];
        self.resize(at, 0, entries.len())[..entries.len()].copy_from_slice(entries);
        self.set_count(count);
    }

    /// Splits off and returns the entries from `index` onward. The result is empty if `index` is at or past the end.
    pub fn split_off(&mut self, index: usize) -> Self {
        let mut tail = Self::new();
        let Some(pos) = i64::try_from(index).ok().and_then(|index| self.walk(index)) else {
            return tail;
        };
        let (at, end, count) = (pos.offset(), self.end(), self.len());
        tail.resize(HEADER, 0, end - at)[..end - at].copy_from_slice(&self.as_bytes()[at..end]);
        tail.set_count(count - index);
        self.resize(at, end - at, 0);
        self.set_count(index);
        tail
    }

    /// Replaces the `span` bytes at offset `at` with `entries`. `removed` is the number of entries in the replaced
    /// bytes. This is the common path for modifying entries.
    fn splice(&mut self, at: usize, span: usize, removed: usize, entries: &[Encoded<'_>]) {
        let count = self.count_field();
        let added = entries.iter().map(Encoded::span).sum();
        let mut gap = self.resize(at, span, added);
        for entry in entries {
            let len = entry.write(gap);
            gap = &mut gap[len..];
        }
        // Update the entry count in the header, unless it is `UNKNOWN_COUNT`. In that case, `len()` scans the entries.
        if count != UNKNOWN_COUNT {
            self.set_count(usize::from(count) + entries.len() - removed);
        }
    }

    /// Changes the size of the region at offset `at` from `old` to `new` bytes, and shifts the bytes that follow it.
    /// Returns the slice from offset `at` to the end.
    fn resize(&mut self, at: usize, old: usize, new: usize) -> &mut [u8] {
        let total = self.total_bytes();
        let resized = u32::try_from(total - old + new).expect("callers keep a listpack below MAX_BYTES");
        let (from, to) = (at + old - ListpackFormat::LEAD, at + new - ListpackFormat::LEAD);
        let tail = total - at - old;
        if new < old {
            self.0.body_mut().copy_within(from..from + tail, to);
        }
        if new != old {
            self.0.set_lead(&resized.to_le_bytes());
        }
        if new > old && tail == 1 {
            // When appending, only the terminator byte needs to move. Write it directly instead of copying it.
            self.0.body_mut()[to] = END;
        } else if new > old {
            self.0.body_mut().copy_within(from..from + tail, to);
        }
        &mut self.0.body_mut()[at - ListpackFormat::LEAD..]
    }

    /// Lets `relocator` move the listpack's allocation to reduce fragmentation.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator) {
        self.0.relocate(relocator);
    }
}

/// Caches the length of the previous entry, so that a search can skip similar entries faster.
///
/// If the next entry starts with the same byte, the cached length is used. The CPU predicts that the byte will match,
/// so it can advance without waiting for the memory read. This reduced the time to search 64 equally sized pairs from
/// 320 ns to 190 ns.
#[derive(Default)]
struct Stride {
    first: u8,
    /// The entry length implied by the byte `first`, in bytes. It is 0 if that byte alone does not determine the
    /// length.
    span: usize,
}

impl Stride {
    fn like(first: u8) -> Self {
        Self {
            first,
            span: span_of_first(first).unwrap_or(0),
        }
    }

    /// Returns the length of the entry at `pos`.
    #[inline]
    fn span(&mut self, bytes: &[u8], pos: usize) -> usize {
        let first = bytes[pos];
        if first == self.first && self.span != 0 {
            return self.span;
        }
        *self = Self::like(first);
        if self.span == 0 {
            span_at(bytes, pos)
        } else {
            self.span
        }
    }
}

impl Default for Listpack {
    fn default() -> Self {
        Self::new()
    }
}

impl PartialEq for Listpack {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes()[HEADER..] == other.as_bytes()[HEADER..]
    }
}

impl Eq for Listpack {}

impl fmt::Debug for Listpack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<'a> IntoIterator for &'a Listpack {
    type Item = Item<'a>;
    type IntoIter = ListpackIter<'a>;

    fn into_iter(self) -> ListpackIter<'a> {
        self.iter()
    }
}

/// A double-ended iterator over the values of a listpack.
#[derive(Clone, Debug, Default)]
pub struct ListpackIter<'a> {
    bytes: &'a [u8],
    /// Byte offset of the entry that `next` will return.
    front: usize,
    /// Byte offset just past the entry that `next_back` will return.
    back: usize,
}

impl ListpackIter<'_> {
    /// Returns the position of the entry that `next` will return.
    pub fn position(&self) -> Option<Position> {
        (self.front < self.back).then_some(Position::new(self.front))
    }
}

impl<'a> Iterator for ListpackIter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        if self.front >= self.back {
            return None;
        }
        let item = item_at(self.bytes, self.front);
        self.front += span_at(self.bytes, self.front);
        Some(item)
    }
}

impl DoubleEndedIterator for ListpackIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        self.back = start_before(self.bytes, self.back);
        Some(item_at(self.bytes, self.back))
    }
}

impl std::iter::FusedIterator for ListpackIter<'_> {}
