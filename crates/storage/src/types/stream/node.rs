//! A stream macro node: a sequence of entries. Ids are stored as deltas from the node's first id. The node starts with
//! a master entry, which holds the field names of the first entry. Entries with the same field names store only their
//! values. RDB files store a node as this listpack:
//!
//! ```text
//!   master     | live | deleted | fields n | field 1 | ... | field n | 0 |
//!   same       | flags | ms - first.ms | seq - first.seq | value 1 | ... | value n | n + 3 |
//!   other      | flags | ms - first.ms | seq - first.seq | m | field 1 | value 1 | ... | value m | 2m + 4 |
//! ```
//!
//! In `flags`, 1 marks a deleted entry, and 2 means that the field names match the master entry. The last listpack item
//! of each entry is the number of other items in that entry, which allows backward iteration. A deleted entry remains
//! stored until the whole node is removed.
//!
//! In memory, the field names and the entries are stored in a `RecordBuffer`, with one record per entry. The counts
//! are struct fields, and an entry's last item is omitted.

use std::sync::Arc;

use super::id::StreamId;
use crate::cold::{NodeRecord, unexpected_cold_node};
use crate::encoding::listpack::records::{self, RecordBuffer, RecordItems, listpack_bytes_of};
use crate::encoding::listpack::{EMPTY_BYTES, Item, Listpack};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// Number of listpack items at the start of every stream entry: the flags and the two parts of the id.
const FIXED_ITEMS: usize = 3;

/// The error for a node that fails validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stream node is damaged")]
pub struct DamagedNode;

/// A decoded stream entry.
#[derive(Clone, Debug)]
pub struct StreamEntry<'a> {
    /// The entry's id.
    pub id: StreamId,
    /// The entry's fields and values.
    pub fields: StreamFields<'a>,
}

/// An iterator over an entry's fields and values, in their original order.
#[derive(Clone, Debug)]
pub struct StreamFields<'a> {
    /// The field names stored in the node's master entry. `None` if this entry stores its own field names.
    names: Option<RecordItems<'a>>,
    items: RecordItems<'a>,
    left: usize,
}

impl<'a> Iterator for StreamFields<'a> {
    type Item = (Item<'a>, Item<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        self.left -= 1;
        let name = match &mut self.names {
            Some(names) => names.next()?,
            None => self.items.next()?,
        };
        Some((name, self.items.next()?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for StreamFields<'_> {}

/// The number of live entries and the number of deleted entries in a node, as recorded in its master entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MasterEntryCounts {
    pub(super) live: u64,
    pub(super) deleted: u64,
}

/// A group of consecutive stream entries, which Redis calls a macro node. `u32` is enough for its fields, because a
/// node is saved as one listpack, and a listpack is smaller than 4 GiB.
#[derive(Clone, Debug, Default)]
pub(super) struct StreamNode {
    /// Empty if the node is cold.
    pub(super) buffer: RecordBuffer,
    /// The node's place on disk. A change removes it.
    pub(super) record: Option<Arc<NodeRecord>>,
    live: u32,
    deleted: u32,
    name_count: u32,
    /// Offset of the first entry, after the field names.
    entries_start: u32,
    /// Number of bytes that the field names and the entries would take if they were encoded as a listpack.
    content_bytes: u32,
}

impl StreamNode {
    /// Creates a node without entries. `names` are the field names of the first entry to be added.
    pub(super) fn new<'f>(names: impl Iterator<Item = Item<'f>>) -> Self {
        let mut node = Self::default();
        for name in names {
            node.push_item(name);
            node.name_count += 1;
        }
        node.entries_start = node.buffer.as_bytes().len() as u32;
        node
    }

    /// Converts a listpack that has passed [`check`].
    pub(super) fn from_listpack(pack: &Listpack) -> Self {
        let mut items = pack.iter();
        let [live, deleted, names] = [(); 3].map(|()| unsigned(items.next()) as usize);
        let mut node = Self::new(items.by_ref().take(names));
        (node.live, node.deleted) = (live as u32, deleted as u32);
        // `nth(1)` skips the last item of the previous entry, and returns the flags of the next entry.
        while let Some(flags) = items.nth(1) {
            let count = if signed(Some(flags)) & SAME_FIELDS != 0 {
                FIXED_ITEMS + names
            } else {
                FIXED_ITEMS + 1 + 2 * unsigned(items.clone().nth(2)) as usize
            };
            let start = node.buffer.as_bytes().len();
            node.push_item(flags);
            items
                .by_ref()
                .take(count - 1)
                .for_each(|item| node.push_item(item));
            node.end_entry(start, count);
        }
        node
    }

    /// Returns the node as RDB files store it.
    pub(super) fn to_listpack(&self) -> Listpack {
        let counts = [self.live, self.deleted, self.name_count].map(|count| Item::Int(count.into()));
        let master = counts.into_iter().chain(self.names()).chain([Item::Int(0)]);
        let entries = StreamNodeIter::new(StreamId::ZERO, self).flat_map(|raw| {
            let count = item_count(raw.entry.fields.names.is_some(), raw.entry.fields.len());
            RecordItems(&self.buffer.as_bytes()[raw.position..])
                .take(count)
                .chain([Item::Int(count as i64)])
        });
        Listpack::from_items(self.listpack_bytes(), master.chain(entries))
    }

    /// Returns the size in bytes that this node would have after [`StreamNode::to_listpack`]. `stream-node-max-bytes`
    /// is compared with this size. Streams are therefore split into nodes as in Redis, and approximate trimming removes
    /// the same entries.
    #[inline]
    pub(super) fn listpack_bytes(&self) -> usize {
        let bytes = |count: u32| listpack_bytes_of(count as usize);
        let master = bytes(self.live) + bytes(self.deleted) + bytes(self.name_count) + bytes(0);
        EMPTY_BYTES + master + self.content_bytes as usize
    }

    #[inline]
    pub(super) fn is_cold(&self) -> bool {
        self.record.is_some() && self.buffer.as_bytes().is_empty()
    }

    pub(super) fn counts(&self) -> MasterEntryCounts {
        MasterEntryCounts {
            live: self.live.into(),
            deleted: self.deleted.into(),
        }
    }

    /// Appends an entry. `first` is the node's first id. `id` must be greater than all live ids in the node.
    pub(super) fn push<'f>(
        &mut self,
        first: StreamId,
        id: StreamId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        let (start, field_count) = (self.buffer.as_bytes().len(), fields.len());
        let same = self.name_count as usize == field_count
            && fields
                .clone()
                .zip(self.names())
                .all(|((field, _), name)| name.eq_bytes(field));
        self.push_item(Item::Int(if same { SAME_FIELDS } else { 0 }));
        self.push_item(Item::Int(id.ms.wrapping_sub(first.ms) as i64));
        self.push_item(Item::Int(id.seq.wrapping_sub(first.seq) as i64));
        if !same {
            self.push_item(Item::Int(field_count as i64));
        }
        for (field, value) in fields {
            if !same {
                self.push_item(Item::Bytes(field));
            }
            self.push_item(Item::Bytes(value));
        }
        self.end_entry(start, item_count(same, field_count));
        self.live += 1;
        self.record = None;
    }

    /// Marks the live entry at `position` as deleted.
    pub(super) fn mark_deleted(&mut self, position: usize) {
        self.buffer.set_bits(position, DELETED as u8);
        self.live -= 1;
        self.deleted += 1;
        self.record = None;
    }

    fn names(&self) -> RecordItems<'_> {
        if self.is_cold() {
            unexpected_cold_node();
        }
        RecordItems(&self.buffer.as_bytes()[..self.entries_start as usize])
    }

    fn push_item(&mut self, item: Item<'_>) {
        self.content_bytes += self.buffer.push(item) as u32;
    }

    fn end_entry(&mut self, start: usize, item_count: usize) {
        self.buffer.end_record(start);
        self.content_bytes += listpack_bytes_of(item_count) as u32;
    }
}

/// Returns the number of items in an entry's record.
fn item_count(has_same_names: bool, fields: usize) -> usize {
    FIXED_ITEMS + if has_same_names { fields } else { 1 + 2 * fields }
}

/// An entry as stored in the node, possibly deleted.
#[derive(Clone, Debug)]
pub(super) struct RawEntry<'a> {
    pub(super) entry: StreamEntry<'a>,
    pub(super) deleted: bool,
    /// Position of the entry's flags.
    pub(super) position: usize,
}

/// A double-ended iterator over a node's entries, including deleted ones.
#[derive(Clone, Debug)]
pub(super) struct StreamNodeIter<'a> {
    first: StreamId,
    names: RecordItems<'a>,
    name_count: usize,
    /// The node's buffer, without the entries that the iterator has already returned from the back.
    bytes: &'a [u8],
    /// Offset of the first remaining entry.
    front: usize,
}

impl<'a> StreamNodeIter<'a> {
    pub(super) fn new(first: StreamId, node: &'a StreamNode) -> Self {
        Self {
            first,
            names: node.names(),
            name_count: node.name_count as usize,
            bytes: node.buffer.as_bytes(),
            front: node.entries_start as usize,
        }
    }

    /// Reads the entry at `position`.
    fn read(&self, position: usize) -> RawEntry<'a> {
        let mut items = RecordItems(&self.bytes[position..]);
        let flags = signed(items.next());
        let id = StreamId {
            ms: self.first.ms.wrapping_add(signed(items.next()) as u64),
            seq: self.first.seq.wrapping_add(signed(items.next()) as u64),
        };
        let (names, left) = if flags & SAME_FIELDS != 0 {
            (Some(self.names.clone()), self.name_count)
        } else {
            (None, unsigned(items.next()) as usize)
        };
        let fields = StreamFields { items, left, names };
        RawEntry {
            entry: StreamEntry { id, fields },
            deleted: flags & DELETED != 0,
            position,
        }
    }
}

impl<'a> Iterator for StreamNodeIter<'a> {
    type Item = RawEntry<'a>;

    #[inline]
    fn next(&mut self) -> Option<RawEntry<'a>> {
        if self.front == self.bytes.len() {
            return None;
        }
        let raw = self.read(self.front);
        let StreamFields {
            names,
            mut items,
            left,
        } = raw.entry.fields.clone();
        items.skip_items(if names.is_some() { left } else { 2 * left });
        self.front += records::record_bytes(self.bytes.len() - items.0.len() - self.front);
        Some(raw)
    }
}

impl DoubleEndedIterator for StreamNodeIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front == self.bytes.len() {
            return None;
        }
        let raw = self.read(records::last_record(self.bytes));
        self.bytes = &self.bytes[..raw.position];
        Some(raw)
    }
}

/// Validates a node from untrusted input. The stored counts must match the actual entries. The ids of live entries must
/// be in ascending order, and none may be less than `first`.
///
/// Returns the counts and the id of the last live entry. Returns `first` as the id if no entry is live.
///
/// # Errors
/// Returns an error if the node is inconsistent.
pub(super) fn check(first: StreamId, pack: &Listpack) -> Result<(MasterEntryCounts, StreamId), DamagedNode> {
    let mut items = pack.iter();
    let live = number(items.next())?;
    let deleted = number(items.next())?;
    let names = number(items.next())?;
    for _ in 0..names {
        items.next().ok_or(DamagedNode)?;
    }
    if number(items.next())? != 0 {
        return Err(DamagedNode);
    }
    let mut seen = MasterEntryCounts { live: 0, deleted: 0 };
    let (mut last, mut any) = (None, false);
    while let Some(flags) = items.next() {
        let flags = number(Some(flags))?;
        if flags > 3 {
            return Err(DamagedNode);
        }
        let id = StreamId {
            ms: first.ms.wrapping_add(integer(items.next())? as u64),
            seq: first.seq.wrapping_add(integer(items.next())? as u64),
        };
        any = true;
        // Deleted entries may be out of order, so skip them. After an entry is deleted, XSETID can lower the stream's
        // last id, and XADD can then add smaller ids.
        if flags & DELETED as u64 == 0 {
            if id < first || last.is_some_and(|last| id <= last) {
                return Err(DamagedNode);
            }
            last = Some(id);
        }
        let same = flags & SAME_FIELDS as u64 != 0;
        let fields = if same { names } else { number(items.next())? };
        // XADD cannot add such an entry, so a long stream could not be written as commands.
        if flags & DELETED as u64 == 0 && (fields == 0 || id.is_zero()) {
            return Err(DamagedNode);
        }
        let (each, fixed) = if same {
            (1, FIXED_ITEMS)
        } else {
            (2, FIXED_ITEMS + 1)
        };
        let body = fields.checked_mul(each).ok_or(DamagedNode)?;
        for _ in 0..body {
            items.next().ok_or(DamagedNode)?;
        }
        if number(items.next())? != body.saturating_add(fixed as u64) {
            return Err(DamagedNode);
        }
        if flags & DELETED as u64 != 0 {
            seen.deleted += 1;
        } else {
            seen.live += 1;
        }
    }
    if !any || (seen.live, seen.deleted) != (live, deleted) {
        return Err(DamagedNode);
    }
    Ok((seen, last.unwrap_or(first)))
}

fn integer(item: Option<Item<'_>>) -> Result<i64, DamagedNode> {
    match item {
        Some(Item::Int(int)) => Ok(int),
        Some(Item::Bytes(_)) | None => Err(DamagedNode),
    }
}

fn number(item: Option<Item<'_>>) -> Result<u64, DamagedNode> {
    u64::try_from(integer(item)?).map_err(|_| DamagedNode)
}

/// Returns the item's integer value. The item is known to be an integer, because this server has either built or
/// validated the stream node.
fn signed(item: Option<Item<'_>>) -> i64 {
    integer(item).unwrap_or(0)
}

fn unsigned(item: Option<Item<'_>>) -> u64 {
    signed(item).max(0) as u64
}
