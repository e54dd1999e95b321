//! A stream macro node: a listpack of entries. Ids are stored as deltas from the node's first id. The node starts with
//! a master entry, which holds the field names of the first entry. Entries with the same field names store only their
//! values. The layout matches Redis 5 to 7.2, so RDB files store it verbatim.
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

use smallvec::SmallVec;

use super::id::StreamId;
use crate::encoding::listpack::{Item, Listpack, ListpackIter, Position};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// Number of listpack items at the start of every stream entry: the flags and the two parts of the id.
const FIXED_ITEMS: usize = 3;

/// The error for a node that fails validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stream node is damaged")]
pub struct DamagedNode;

/// A buffer for the listpack items of the stream entry being written.
type Items<'a> = SmallVec<[Item<'a>; 16]>;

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
    /// The master entry's field names, if this entry shares them.
    names: Option<ListpackIter<'a>>,
    items: ListpackIter<'a>,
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

/// The live and deleted entry counts stored in a master entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MasterEntryCounts {
    pub(super) live: u64,
    pub(super) deleted: u64,
}

/// Creates a node that contains only a master entry. `fields` are the field names of the first entry to be added.
pub(super) fn create<'f>(fields: impl Iterator<Item = &'f [u8]>) -> Listpack {
    let mut items: Items<'_> = SmallVec::new();
    items.extend([Item::Int(0), Item::Int(0), Item::Int(0)]);
    items.extend(fields.map(Item::Bytes));
    items[2] = Item::Int(items.len() as i64 - 3);
    items.push(Item::Int(0));
    let mut pack = Listpack::new();
    pack.extend(&items);
    pack
}

/// Reads the entry counts from the master entry. They are never negative in a valid node.
pub(super) fn counts(pack: &Listpack) -> MasterEntryCounts {
    let mut items = pack.iter();
    MasterEntryCounts {
        live: unsigned(items.next()),
        deleted: unsigned(items.next()),
    }
}

/// Appends an entry to the node that starts at `first`. `id` must be greater than all other ids in the node.
pub(super) fn push<'f>(
    pack: &mut Listpack,
    first: StreamId,
    id: StreamId,
    fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
) {
    let mut master = pack.iter();
    let live = unsigned(master.next());
    master.pass(1);
    let names = unsigned(master.next()) as usize;
    let same = names == fields.len()
        && fields
            .clone()
            .zip(master)
            .all(|((field, _), name)| name.eq_bytes(field));
    let mut items: Items<'_> = SmallVec::new();
    items.extend([
        Item::Int(if same { SAME_FIELDS } else { 0 }),
        Item::Int(id.ms.wrapping_sub(first.ms) as i64),
        Item::Int(id.seq.wrapping_sub(first.seq) as i64),
    ]);
    if same {
        items.extend(fields.map(|(_, value)| Item::Bytes(value)));
    } else {
        items.push(Item::Int(fields.len() as i64));
        for (field, value) in fields {
            items.push(Item::Bytes(field));
            items.push(Item::Bytes(value));
        }
    }
    items.push(Item::Int(items.len() as i64));
    pack.extend(&items);
    set_count(pack, 0, live + 1);
}

/// Marks the entry whose flags are at `position` as deleted. The caller must update the node's counts.
pub(super) fn mark(pack: &mut Listpack, position: Position) {
    let flags = signed(Some(pack.at(position)));
    pack.replace_int(position, flags | DELETED);
}

/// Subtracts `marked` from the node's count of live entries, and adds it to the count of deleted entries.
pub(super) fn count_deleted(pack: &mut Listpack, marked: u64) {
    let counts = counts(pack);
    set_count(pack, 1, counts.deleted + marked);
    set_count(pack, 0, counts.live.saturating_sub(marked));
}

fn set_count(pack: &mut Listpack, which: i64, count: u64) {
    let position = pack
        .seek(which)
        .expect("a node begins with the two numbers of its entries");
    pack.replace_int(position, i64::try_from(count).unwrap_or(i64::MAX));
}

/// An entry as stored in the node, possibly deleted.
#[derive(Clone, Debug)]
pub(super) struct RawEntry<'a> {
    pub(super) entry: StreamEntry<'a>,
    pub(super) deleted: bool,
    /// Position of the entry's flags.
    pub(super) position: Position,
}

/// A double-ended iterator over a node's entries, including deleted ones.
#[derive(Clone, Debug)]
pub(super) struct StreamNodeIter<'a> {
    first: StreamId,
    names: ListpackIter<'a>,
    name_count: usize,
    entries: ListpackIter<'a>,
}

impl<'a> StreamNodeIter<'a> {
    pub(super) fn new(first: StreamId, pack: &'a Listpack) -> Self {
        let mut items = pack.iter();
        items.pass(2);
        let name_count = unsigned(items.next()) as usize;
        let names = items.clone();
        items.pass(name_count.saturating_add(1));
        Self {
            first,
            names,
            name_count,
            entries: items,
        }
    }

    /// Reads and consumes the entry at the front of `items`. Returns `None` if there is no entry.
    fn read(&self, items: &mut ListpackIter<'a>) -> Option<RawEntry<'a>> {
        let position = ListpackIter::position(items)?;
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
        let fields = StreamFields {
            items: items.clone(),
            left,
            names,
        };
        let each = if fields.names.is_some() { 1 } else { 2 };
        items.pass(left.saturating_mul(each).saturating_add(1));
        Some(RawEntry {
            entry: StreamEntry { id, fields },
            deleted: flags & DELETED != 0,
            position,
        })
    }
}

impl<'a> Iterator for StreamNodeIter<'a> {
    type Item = RawEntry<'a>;

    #[inline]
    fn next(&mut self) -> Option<RawEntry<'a>> {
        let mut items = self.entries.clone();
        let entry = self.read(&mut items)?;
        self.entries = items;
        Some(entry)
    }
}

impl DoubleEndedIterator for StreamNodeIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let count = unsigned(Some(self.entries.next_back()?)) as usize;
        let mut items = self.entries.rewind(count)?;
        self.read(&mut items)
    }
}

/// Validates a node from untrusted input. The stored counts must match the actual entries. The ids of live entries must
/// be ascending and at least `first`.
///
/// Returns the counts and the greatest live id. If the node has no live entries, that id is `first`.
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
        // Check the order of live entries only. A deleted entry may be followed by smaller ids, because XSETID can
        // lower the last id.
        if flags & DELETED as u64 == 0 {
            if id < first || last.is_some_and(|last| id <= last) {
                return Err(DamagedNode);
            }
            last = Some(id);
        }
        let same = flags & SAME_FIELDS as u64 != 0;
        let fields = if same { names } else { number(items.next())? };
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

/// Reads an integer from a node that was validated or created locally.
fn signed(item: Option<Item<'_>>) -> i64 {
    integer(item).unwrap_or(0)
}

fn unsigned(item: Option<Item<'_>>) -> u64 {
    signed(item).max(0) as u64
}
