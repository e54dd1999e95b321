//! A quicklist node (a listpack or one large element) and its size limits. It knows nothing of its neighbors.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use super::iter::{ListNodeIter, QuicklistIter};
use super::{ListEnd, Quicklist};
use crate::cold::{CoolNode, NodeRecord, RECORD_BYTES, unexpected_cold_node};
use crate::encoding::listpack::dense::DensePack;
use crate::encoding::listpack::{Item, Listpack, Position};
use crate::encoding::measured::Part;
use crate::encoding::relocate::Relocator;
use crate::encoding::size_class::round_up;
use crate::types::list::List;
use crate::value::ValueRef;

/// Size limit of a node, in bytes. Applies only if `list-max-listpack-size` specifies an entry count.
const SAFETY_BYTES: usize = 8 * 1024;
/// Maximum entries per node, regardless of configuration.
const MAX_NODE_ENTRIES: usize = (1 << 15) - 1;

/// The node size limit, set by `list-max-listpack-size`.
///
/// `list-compress-depth` is accepted but ignored: nodes are never compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListLimits {
    /// The node size limit. The values -1 to -5 mean 4, 8, 16, 32 and 64 KiB. A positive value is a maximum entry
    /// count, and the node is then also limited to 8 KiB.
    pub max_listpack_size: i32,
}

impl Default for ListLimits {
    fn default() -> Self {
        Self {
            max_listpack_size: -2,
        }
    }
}

impl ListLimits {
    /// Returns the maximum node size in bytes.
    pub(crate) fn max_bytes(self) -> usize {
        match self.max_listpack_size {
            0.. => SAFETY_BYTES,
            size => 2048 << size.unsigned_abs().min(5),
        }
    }

    /// Returns the maximum entries per node, if the limit is an entry count.
    pub(crate) fn max_entries(self) -> Option<usize> {
        usize::try_from(self.max_listpack_size)
            .ok()
            .map(|entries| entries.clamp(1, MAX_NODE_ENTRIES))
    }

    /// Returns `true` if a node of this many bytes and entries is within the limit.
    pub(crate) fn allows(self, bytes: usize, entries: usize) -> bool {
        bytes <= self.max_bytes() && self.max_entries().is_none_or(|max| entries <= max)
    }

    /// Returns `true` if an element of `len` bytes needs its own node.
    pub(super) fn is_large(self, len: usize) -> bool {
        len > self.max_bytes()
    }
}

/// A node of a big list. The RDB format uses the same node structure.
#[derive(Clone, Debug)]
pub struct ListNode {
    pub(super) inner: ListNodeStorage,
    /// Number of elements. It is cached here so that a search does not have to read the listpack.
    count: u32,
}

#[derive(Clone, Debug)]
pub(super) enum ListNodeStorage {
    Packed(Listpack),
    /// A listpack with its elements in reverse order. Pushing to the front of the list appends to the listpack, so no
    /// existing elements move.
    Reversed(Listpack),
    Plain(Box<[u8]>),
    /// A listpack shared with a snapshot. It is copied on the first change.
    SharedPacked(Arc<Listpack>),
    SharedPlain(Arc<Box<[u8]>>),
    /// A compact form for a node that is in the middle of the list and has short elements. The node is converted back
    /// to a listpack when it is modified.
    Dense(Arc<DensePack>),
    /// One of the forms above, which has not changed since it got its record on disk.
    Recorded(Box<(ListNodeStorage, Arc<NodeRecord>)>),
    /// The content is only on disk.
    Cold(Arc<NodeRecord>),
}

impl ListNodeStorage {
    /// Makes the content writable. Shared content is copied. Reversed or dense content becomes a normal listpack.
    pub(super) fn own(&mut self) -> &mut Self {
        match self {
            Self::Reversed(pack) => *self = Self::Packed(pack.reversed()),
            Self::SharedPacked(pack) => *self = Self::Packed(Listpack::clone(pack)),
            Self::SharedPlain(element) => *self = Self::Plain(Box::clone(element)),
            Self::Dense(pack) => *self = Self::Packed(pack.to_listpack()),
            Self::Recorded(recorded) => {
                *self = recorded.0.take();
                return self.own();
            }
            Self::Packed(_) | Self::Plain(_) | Self::Cold(_) => {}
        }
        self
    }

    fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Plain(Box::default()))
    }

    #[inline]
    fn content(&self) -> ListNodeContent<'_> {
        let mut storage = self;
        loop {
            return match storage {
                Self::Packed(pack) => ListNodeContent::Packed(pack),
                Self::Reversed(pack) => ListNodeContent::Reversed(pack),
                Self::Dense(pack) => ListNodeContent::Dense(pack),
                Self::Plain(element) => ListNodeContent::Plain(element),
                Self::SharedPacked(pack) => ListNodeContent::Packed(pack),
                Self::SharedPlain(element) => ListNodeContent::Plain(element),
                Self::Recorded(recorded) => {
                    storage = &recorded.0;
                    continue;
                }
                Self::Cold(_) => unexpected_cold_node(),
            };
        }
    }
}

/// A node's content.
#[derive(Clone, Debug)]
pub enum NodeRef<'a> {
    /// Several elements.
    Packed(Cow<'a, Listpack>),
    /// One large element.
    Plain(&'a [u8]),
}

/// A node's content as stored, possibly reversed.
enum ListNodeContent<'a> {
    Packed(&'a Listpack),
    Reversed(&'a Listpack),
    Dense(&'a DensePack),
    Plain(&'a [u8]),
}

impl ListNode {
    /// Creates a packed node. Empty nodes are dropped when a list is built.
    pub fn packed(pack: Listpack) -> Self {
        let count = pack.len() as u32;
        Self {
            inner: ListNodeStorage::Packed(pack),
            count,
        }
    }

    /// Creates a single-element node.
    pub fn plain(element: impl Into<Box<[u8]>>) -> Self {
        Self {
            inner: ListNodeStorage::Plain(element.into()),
            count: 1,
        }
    }

    pub(super) fn of_value(value: &[u8], limits: ListLimits) -> Self {
        if limits.is_large(value.len()) {
            return Self::plain(value);
        }
        let mut pack = Listpack::new();
        pack.push_back(value);
        Self::packed(pack)
    }

    /// Creates a node with one element for the front of a list. If the node is a listpack, it stores its elements in
    /// reverse order, so that LPUSH becomes a cheap append.
    pub(super) fn new_head(value: &[u8], limits: ListLimits) -> Self {
        let mut node = Self::of_value(value, limits);
        if let ListNodeStorage::Packed(pack) = &mut node.inner {
            node.inner = ListNodeStorage::Reversed(std::mem::take(pack));
        }
        node
    }

    /// Returns the node's content in normal order. This makes a copy if the node is reversed or dense.
    pub fn view(&self) -> NodeRef<'_> {
        match self.content() {
            ListNodeContent::Packed(pack) => NodeRef::Packed(Cow::Borrowed(pack)),
            ListNodeContent::Reversed(pack) => NodeRef::Packed(Cow::Owned(pack.reversed())),
            ListNodeContent::Dense(pack) => NodeRef::Packed(Cow::Owned(pack.to_listpack())),
            ListNodeContent::Plain(element) => NodeRef::Plain(element),
        }
    }

    /// Returns the node as a cold one, unless `cool` refuses.
    #[must_use]
    pub fn cooled(mut self, cool: &mut CoolNode<'_>) -> Self {
        let alone = List::from_quicklist(Quicklist::from_nodes([self.clone()]));
        if let Some(cold) = cool(ValueRef::List(&alone)) {
            self.attach().set(cold);
            self.release();
        }
        self
    }

    pub(super) fn is_cold(&self) -> bool {
        matches!(self.inner, ListNodeStorage::Cold(_))
    }

    pub(super) fn record(&self) -> Option<&Arc<NodeRecord>> {
        if let ListNodeStorage::Recorded(recorded) = &self.inner {
            return Some(&recorded.1);
        }
        let ListNodeStorage::Cold(record) = &self.inner else {
            return None;
        };
        Some(record)
    }

    /// Returns the record of a hot node, which is new unless it has one.
    pub(super) fn attach(&mut self) -> Arc<NodeRecord> {
        self.record().cloned().unwrap_or_else(|| {
            let record = Arc::default();
            self.inner = ListNodeStorage::Recorded(Box::new((self.inner.take(), Arc::clone(&record))));
            record
        })
    }

    /// Makes the node cold if its record has been written.
    pub(super) fn release(&mut self) {
        if let Some(record) = self.record().filter(|record| record.is_written()) {
            self.inner = ListNodeStorage::Cold(Arc::clone(record));
        }
    }

    /// Makes a cold node hot. Returns `None` if `loaded` cannot be its content.
    pub(super) fn install(&mut self, loaded: Self) -> Option<()> {
        let record = Arc::clone(self.record().filter(|_| loaded.count == self.count)?);
        self.inner = ListNodeStorage::Recorded(Box::new((loaded.inner, record)));
        Some(())
    }

    /// Puts the elements of a reversed node back in normal order. This is needed, for example, when the node is no
    /// longer the first in its list.
    pub(super) fn restore_order(&mut self) {
        if let ListNodeStorage::Reversed(_) = self.inner {
            self.inner.own();
        }
    }

    /// Converts the node to the dense form if that saves memory.
    pub(super) fn compact(&mut self) {
        if let ListNodeStorage::Packed(pack) = &self.inner
            && let Some(dense) = DensePack::new(pack)
        {
            self.inner = ListNodeStorage::Dense(Arc::new(dense));
        }
    }

    /// Returns a copy of the node that shares its content copy-on-write, or that is cold.
    pub(super) fn fork(&mut self) -> Self {
        if let Some(record) = self.record().filter(|record| record.is_written()) {
            return Self {
                inner: ListNodeStorage::Cold(Arc::clone(record)),
                count: self.count,
            };
        }
        self.restore_order();
        match self.inner.take() {
            ListNodeStorage::Packed(pack) => self.inner = ListNodeStorage::SharedPacked(Arc::new(pack)),
            ListNodeStorage::Plain(element) => self.inner = ListNodeStorage::SharedPlain(Arc::new(element)),
            shared @ (ListNodeStorage::Reversed(_)
            | ListNodeStorage::Dense(_)
            | ListNodeStorage::SharedPacked(_)
            | ListNodeStorage::SharedPlain(_)
            | ListNodeStorage::Recorded(_)
            | ListNodeStorage::Cold(_)) => self.inner = shared,
        }
        self.clone()
    }

    /// Returns the number of elements.
    pub(super) fn count(&self) -> usize {
        self.count as usize
    }

    pub(super) fn bytes(&self) -> usize {
        match self.content() {
            ListNodeContent::Packed(pack) | ListNodeContent::Reversed(pack) => pack.total_bytes(),
            ListNodeContent::Dense(pack) => pack.listpack_bytes(),
            ListNodeContent::Plain(element) => element.len(),
        }
    }

    pub(super) fn at(&self, entry: usize) -> Option<Item<'_>> {
        match self.content() {
            ListNodeContent::Packed(pack) => pack.get(entry as i64),
            ListNodeContent::Reversed(pack) => pack.get(-1 - entry as i64),
            ListNodeContent::Dense(pack) => pack.iter_from(entry).next(),
            ListNodeContent::Plain(element) => (entry == 0).then_some(Item::Bytes(element)),
        }
    }

    /// Iterates over the elements starting at index `entry`.
    pub(super) fn iter_from(&self, entry: usize) -> ListNodeIter<'_> {
        match self.content() {
            _all if entry == 0 => self.iter(),
            ListNodeContent::Packed(pack) => match pack.seek(entry as i64) {
                Some(pos) => ListNodeIter::Packed(pack.iter_from(pos)),
                None => ListNodeIter::Done,
            },
            ListNodeContent::Reversed(pack) => match pack.seek(-(entry as i64)) {
                Some(pos) => ListNodeIter::Reversed(pack.iter_before(pos)),
                None => ListNodeIter::Done,
            },
            ListNodeContent::Dense(pack) => ListNodeIter::Dense(pack.iter_from(entry)),
            ListNodeContent::Plain(_) => ListNodeIter::Done,
        }
    }

    pub(super) fn iter(&self) -> ListNodeIter<'_> {
        match self.content() {
            ListNodeContent::Packed(pack) => ListNodeIter::Packed(pack.iter()),
            ListNodeContent::Reversed(pack) => ListNodeIter::Reversed(pack.iter()),
            ListNodeContent::Dense(pack) => ListNodeIter::Dense(pack.iter_from(0)),
            ListNodeContent::Plain(element) => ListNodeIter::Plain(element),
        }
    }

    /// Iterates over the elements starting from `end`.
    pub(super) fn iter_from_end(&self, end: ListEnd) -> QuicklistIter<'_> {
        QuicklistIter {
            nodes: Default::default(),
            current: self.iter(),
            left: self.count(),
            end,
        }
    }

    fn content(&self) -> ListNodeContent<'_> {
        self.inner.content()
    }

    /// Inserts `value` before the element at index `entry`, or appends it if the index is past the end. Returns `false`
    /// if the value does not fit in this node.
    pub(super) fn try_insert(&mut self, entry: usize, value: &[u8], limits: ListLimits) -> bool {
        let count = self.count as usize;
        if entry > 0 {
            self.inner.own();
        }
        let (pack, reversed) = match &mut self.inner {
            ListNodeStorage::Reversed(pack) => (pack, true),
            inner => {
                let ListNodeStorage::Packed(pack) = inner.own() else {
                    return false;
                };
                (pack, false)
            }
        };
        let bytes = pack.total_bytes() + Listpack::entry_bound(value.len());
        if limits.is_large(value.len()) || !limits.allows(bytes, count + 1) {
            return false;
        }
        if reversed {
            pack.push_back(value);
        } else if entry == 0 {
            pack.push_front(value);
        } else if entry == count {
            pack.push_back(value);
        } else if let Some(pos) = pack.seek(entry as i64) {
            pack.insert_before(pos, value);
        }
        self.count += 1;
        true
    }

    /// Removes the elements in `range`.
    pub(super) fn remove(&mut self, range: Range<usize>) {
        if let ListNodeStorage::Reversed(pack) = &mut self.inner
            && range.start == 0
        {
            pack.remove_range(-(range.len() as i64), range.len());
            self.count -= range.len() as u32;
            return;
        }
        match self.inner.own() {
            ListNodeStorage::Packed(pack) => {
                pack.remove_range(range.start as i64, range.len());
                self.count -= range.len() as u32;
            }
            ListNodeStorage::Plain(_)
            | ListNodeStorage::Reversed(_)
            | ListNodeStorage::Dense(_)
            | ListNodeStorage::SharedPacked(_)
            | ListNodeStorage::SharedPlain(_)
            | ListNodeStorage::Recorded(_) => *self = Self::packed(Listpack::new()),
            ListNodeStorage::Cold(_) => unexpected_cold_node(),
        }
    }

    /// Removes the element at one end.
    pub(super) fn pop(&mut self, end: ListEnd) {
        match (&mut self.inner, end) {
            (ListNodeStorage::Packed(pack), ListEnd::Back)
            | (ListNodeStorage::Reversed(pack), ListEnd::Front) => {
                pack.pop_back();
                self.count -= 1;
            }
            (_, ListEnd::Back) => self.remove(self.count() - 1..self.count()),
            (_, ListEnd::Front) => self.remove(0..1),
        }
    }

    /// Tries to append the elements of `next` to this node. Returns `next` if the nodes were not merged.
    ///
    /// The merged node may fill at most three quarters of the size limit, because a fuller node might soon have to be
    /// split again.
    pub(super) fn try_join(&mut self, next: Self, limits: ListLimits) -> Option<Self> {
        if self.is_cold() || next.is_cold() {
            return Some(next);
        }
        let bytes = self.bytes() + next.bytes();
        if !limits.allows(bytes + limits.max_bytes() / 4, (self.count + next.count) as usize) {
            return Some(next);
        }
        let (NodeRef::Packed(_), NodeRef::Packed(tail)) = (self.view(), next.view()) else {
            return Some(next);
        };
        if let ListNodeStorage::Packed(pack) = self.inner.own() {
            pack.append(&tail);
        }
        self.count += next.count;
        None
    }

    /// Splits the node before element `entry` and returns the tail.
    pub(super) fn split_off(&mut self, entry: usize) -> Self {
        let ListNodeStorage::Packed(pack) = self.inner.own() else {
            return Self::packed(Listpack::new());
        };
        let tail = pack.split_off(entry);
        let count = self.count - entry as u32;
        self.count = entry as u32;
        Self {
            inner: ListNodeStorage::Packed(tail),
            count,
        }
    }

    /// Removes up to `most` elements equal to `value`, starting from `end`. Returns the number removed.
    pub(super) fn remove_equal(&mut self, end: ListEnd, value: &[u8], most: usize) -> usize {
        // Without a match, avoid `own`, which would copy the content or drop its record.
        let is_owned = matches!(
            self.inner,
            ListNodeStorage::Packed(_) | ListNodeStorage::Reversed(_)
        );
        if self.is_cold() || (!is_owned && self.iter_from_end(end).position_of(value).is_none()) {
            return 0;
        }
        match self.inner.own() {
            ListNodeStorage::Packed(pack) => {
                let removed = remove_equal(pack, end, value, most);
                self.count -= removed as u32;
                removed
            }
            ListNodeStorage::Plain(element) if **element == *value => {
                self.remove(0..1);
                1
            }
            ListNodeStorage::Plain(_)
            | ListNodeStorage::Reversed(_)
            | ListNodeStorage::Dense(_)
            | ListNodeStorage::SharedPacked(_)
            | ListNodeStorage::SharedPlain(_)
            | ListNodeStorage::Recorded(_)
            | ListNodeStorage::Cold(_) => 0,
        }
    }

    /// Lets defragmentation move the node's content to a new allocation. Skips content that is shared with a snapshot.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator) {
        let mut storage = &mut self.inner;
        if let ListNodeStorage::Recorded(recorded) = storage {
            storage = &mut recorded.0;
        }
        match storage {
            ListNodeStorage::Recorded(_) | ListNodeStorage::Cold(_) => {}
            ListNodeStorage::Packed(pack) | ListNodeStorage::Reversed(pack) => pack.relocate(relocator),
            ListNodeStorage::Plain(element) => relocator.bytes(element),
            ListNodeStorage::SharedPacked(pack) => {
                if let Some(pack) = Arc::get_mut(pack) {
                    pack.relocate(relocator);
                }
            }
            ListNodeStorage::SharedPlain(element) => {
                if let Some(element) = Arc::get_mut(element) {
                    relocator.bytes(element);
                }
            }
            ListNodeStorage::Dense(pack) => {
                if let Some(pack) = Arc::get_mut(pack) {
                    pack.relocate(relocator);
                }
            }
        }
    }
}

/// Removes up to `most` entries equal to `value` from a listpack, starting from `end`. Returns the number removed.
pub fn remove_equal(pack: &mut Listpack, end: ListEnd, value: &[u8], most: usize) -> usize {
    let mut hits: Vec<Position> = Vec::new();
    let mut from = pack.first();
    while let Some(pos) = from.and_then(|from| pack.find(value, from, 0)) {
        if end == ListEnd::Front && hits.len() == most {
            break;
        }
        hits.push(pos);
        from = pack.next(pos);
    }
    let kept = match end {
        ListEnd::Front => 0,
        ListEnd::Back => hits.len().saturating_sub(most),
    };
    pack.remove_many(&hits[kept..]);
    hits.len() - kept
}

impl Part for ListNode {
    #[inline]
    fn memory_usage(&self) -> usize {
        if self.is_cold() {
            return RECORD_BYTES;
        }
        match self.content() {
            ListNodeContent::Packed(pack) | ListNodeContent::Reversed(pack) => round_up(pack.total_bytes()),
            ListNodeContent::Dense(pack) => pack.memory_usage(),
            ListNodeContent::Plain(element) => round_up(element.len()),
        }
    }
}
