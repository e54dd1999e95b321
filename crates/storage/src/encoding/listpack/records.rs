//! An append-only buffer of records, each a sequence of items. The items are encoded as in a listpack, but only a whole
//! record has a trailing length. A small integer therefore takes one byte instead of two.
//!
//! ```text
//!   | item | item | ... | backlen | item | item | ... | backlen |
//! ```
//!
//! Must not know: what the items mean, or how many a record has.

use super::entry::{Encoded, backlen_size, data_len_at, item_at, start_before, write_backlen};
use super::{HEADER, Item, Listpack};
use crate::encoding::relocate::Relocator;
use crate::encoding::size_class;

/// The encoded records.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordBuffer(Vec<u8>);

impl RecordBuffer {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Appends an item to the current record. Returns the number of bytes that the item would take in a regular
    /// listpack.
    #[inline]
    pub(crate) fn push(&mut self, item: Item<'_>) -> usize {
        if let Item::Int(small @ 0..=0x7F) = item {
            self.push_byte(small as u8);
            return 2;
        }
        let encoded = Encoded::from_item(item);
        self.reserve(encoded.data_len());
        encoded.append_data(&mut self.0);
        encoded.span()
    }

    /// Ends the record that starts at offset `start`.
    #[inline]
    pub(crate) fn end_record(&mut self, start: usize) {
        let end = self.0.len();
        (0..backlen_size(end - start)).for_each(|_| self.push_byte(0));
        write_backlen(end - start, &mut self.0[end..]);
    }

    /// ORs `bits` into the integer stored at `offset`. Both `bits` and that integer must be below 128, so that the
    /// result still fits the one-byte encoding.
    pub(crate) fn set_bits(&mut self, offset: usize, bits: u8) {
        self.0[offset] |= bits;
    }

    #[inline]
    fn push_byte(&mut self, byte: u8) {
        self.reserve(1);
        self.0.push(byte);
    }

    /// Makes room for `extra` more bytes. The capacity is rounded up only to the allocator's next size class, so there
    /// is no excess capacity to release later.
    #[inline]
    fn reserve(&mut self, extra: usize) {
        let len = self.0.len();
        if len + extra > self.0.capacity() {
            self.0.reserve_exact(size_class::round_up(len + extra) - len);
        }
    }

    /// Lets `relocator` move the buffer to a new allocation, to defragment memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator) {
        relocator.vec(&mut self.0);
    }
}

/// An iterator over the items in a part of a [`RecordBuffer`]. The caller must not read past the end of a record.
#[derive(Clone, Debug)]
pub(crate) struct RecordItems<'a>(pub(crate) &'a [u8]);

impl RecordItems<'_> {
    /// Skips `count` items without decoding them.
    #[inline]
    pub(crate) fn skip_items(&mut self, count: usize) {
        for _ in 0..count {
            self.0 = &self.0[data_len_at(self.0, 0)..];
        }
    }
}

impl<'a> Iterator for RecordItems<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        if self.0.is_empty() {
            return None;
        }
        let item = item_at(self.0, 0);
        self.skip_items(1);
        Some(item)
    }
}

/// Returns the size of a record whose items take `item_bytes`.
#[inline]
pub(crate) fn record_bytes(item_bytes: usize) -> usize {
    item_bytes + backlen_size(item_bytes)
}

/// Returns the offset of the last record in `bytes`.
#[inline]
pub(crate) fn last_record(bytes: &[u8]) -> usize {
    start_before(bytes, bytes.len())
}

/// Returns how many bytes `number` takes when it is stored as a listpack element.
#[inline]
pub(crate) fn listpack_bytes_of(number: usize) -> usize {
    if number <= 0x7F {
        2
    } else {
        Encoded::from_int(number as i64).span()
    }
}

impl Listpack {
    /// Builds a listpack with one allocation. `total_bytes` must be the exact size of the result.
    pub(crate) fn from_items<'a>(total_bytes: usize, items: impl Iterator<Item = Item<'a>>) -> Self {
        let mut pack = Self::new();
        let body = pack.resize(HEADER, 0, total_bytes - super::EMPTY_BYTES);
        let (written, count) = items.fold((0, 0), |(at, count), item| {
            (at + Encoded::from_item(item).write(&mut body[at..]), count + 1)
        });
        assert_eq!(
            written + super::EMPTY_BYTES,
            total_bytes,
            "the items must fill the listpack"
        );
        pack.set_count(count);
        pack
    }
}
