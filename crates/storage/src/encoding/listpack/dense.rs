//! A read-only form of a listpack that saves one byte per entry. Long lists use it for their inner nodes.
//!
//! It holds only integers and strings of up to 63 bytes, whose first byte (the tag) determines their length. The tags
//! are stored together, so backward iteration needs no trailing lengths.
//!
//! ```text
//!   main:  | data 0 | data 1 | ... | data k-1 |
//!   rest:  | tag 0 ... tag n-1 | data k | ... | data n-1 |
//! ```
//!
//! The data is split over two allocations so that `main` can fill one of the allocator's size classes. A single
//! allocation would be rounded up to the next size class, which would waste the saved bytes.

use super::entry::{item_from_parts, span_of_first};
use super::{EMPTY_BYTES, HEADER, Item, Listpack};
use crate::encoding::relocate::Relocator;
use crate::encoding::size_class;
use crate::encoding::size_class::round_up;

/// A compact form of a listpack. It omits the length field (backlen) that a listpack stores after each entry.
#[derive(Debug)]
pub(crate) struct DensePack {
    main: Box<[u8]>,
    rest: Box<[u8]>,
    len: usize,
}

impl DensePack {
    /// Converts a listpack. Returns `None` if it contains a long string, or if the result would not be smaller.
    pub(crate) fn new(pack: &Listpack) -> Option<Self> {
        /// Number of bytes that an `Arc<DensePack>` allocates, excluding the entries.
        const OVERHEAD_BYTES: usize = 64;
        let (len, mut entries) = (pack.len(), &pack.as_bytes()[HEADER..pack.end()]);
        let mut main = Vec::with_capacity(size_class::round_down(entries.len() - 2 * len));
        let mut rest = vec![0; len];
        for index in 0..len {
            let entry = entries.split_off(..span_of_first(entries[0])?)?;
            let data = &entry[1..entry.len() - 1];
            rest[index] = entry[0];
            if rest.len() == len && main.len() + data.len() <= main.capacity() {
                main.extend_from_slice(data);
            } else {
                rest.extend_from_slice(data);
            }
        }
        let bytes = size_class::round_up(main.len()) + size_class::round_up(rest.len()) + OVERHEAD_BYTES;
        (bytes < size_class::round_up(pack.total_bytes())).then(|| Self {
            main: main.into(),
            rest: rest.into(),
            len,
        })
    }

    pub(crate) fn to_listpack(&self) -> Listpack {
        let mut pack = Listpack::new();
        let mut out = pack.resize(HEADER, 0, self.listpack_bytes() - EMPTY_BYTES);
        let mut entries = self.iter_from(0);
        while let Some((tag, data)) = entries.next_parts() {
            let data_end = 1 + data.len();
            out[0] = tag;
            out[1..data_end].copy_from_slice(data);
            out[data_end] = data_end as u8;
            out = &mut out[data_end + 1..];
        }
        pack.set_count(self.len);
        pack
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory_usage(&self) -> usize {
        size_of::<Self>() + round_up(self.main.len()) + round_up(self.rest.len())
    }

    /// Returns the size of [`DensePack::to_listpack`].
    pub(crate) fn listpack_bytes(&self) -> usize {
        EMPTY_BYTES + self.main.len() + self.rest.len() + self.len
    }

    /// Iterates over the entries from `index` to the end.
    pub(crate) fn iter_from(&self, index: usize) -> DenseIter<'_> {
        let (tags, rest) = self.rest.split_at(self.len);
        let (skipped, tags) = tags.split_at(index.min(self.len));
        let offset: usize = skipped.iter().map(|&tag| data_bytes(tag)).sum();
        let in_main = offset.min(self.main.len());
        DenseIter {
            tags,
            main: &self.main[in_main..],
            rest: &rest[offset - in_main..],
        }
    }

    /// Lets active defragmentation move the two allocations.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator) {
        relocator.bytes(&mut self.main);
        relocator.bytes(&mut self.rest);
    }
}

/// A double-ended iterator over a [`DensePack`].
#[derive(Clone, Debug)]
pub(crate) struct DenseIter<'a> {
    tags: &'a [u8],
    main: &'a [u8],
    rest: &'a [u8],
}

impl<'a> DenseIter<'a> {
    #[inline]
    fn next_parts(&mut self) -> Option<(u8, &'a [u8])> {
        let tag = *self.tags.split_off_first()?;
        let part = if self.main.is_empty() {
            &mut self.rest
        } else {
            &mut self.main
        };
        Some((tag, part.split_off(..data_bytes(tag))?))
    }
}

impl<'a> Iterator for DenseIter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        self.next_parts().map(|(tag, data)| item_from_parts(tag, data))
    }
}

impl DoubleEndedIterator for DenseIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let tag = *self.tags.split_off_last()?;
        let part = if self.rest.is_empty() {
            &mut self.main
        } else {
            &mut self.rest
        };
        Some(item_from_parts(
            tag,
            part.split_off(part.len() - data_bytes(tag)..)?,
        ))
    }
}

#[inline]
fn data_bytes(tag: u8) -> usize {
    span_of_first(tag).map_or(0, |span| span - 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_as_its_listpack(start in 0..500_usize, values in prop::collection::vec(prop_oneof![
            (any::<u8>(), 0..64_usize).prop_map(|(byte, len)| vec![byte; len]),
            (any::<i64>(), 0..64_u32).prop_map(|(int, shift)| (int >> shift).to_string().into_bytes()),
        ], 200..500)) {
            let mut pack = Listpack::new();
            values.iter().for_each(|value| pack.push_back(value));
            let dense = DensePack::new(&pack);
            prop_assume!(dense.is_some());
            let dense = dense.unwrap();
            let expected: Vec<_> = pack.iter().skip(start).collect();
            prop_assert!(dense.iter_from(start).eq(expected.iter().copied()));
            prop_assert!(dense.iter_from(start).rev().eq(expected.into_iter().rev()));
            prop_assert!(dense.to_listpack().as_bytes() == pack.as_bytes());
            pack.push_back(&[b'x'; 64]);
            prop_assert!(DensePack::new(&pack).is_none());
        }
    }
}
