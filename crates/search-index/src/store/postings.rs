//! Posting lists: how a term's set of documents is stored, and how the union of many such sets is computed.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use crate::memory::{bitmap_bytes, vec_bytes};
use crate::{QueryDeadline, QueryTimeout};

/// Identifies a document within its partition. The IDs of removed documents are reused.
pub(crate) type DocumentId = u32;

const INLINE_IDS: usize = 5;

/// Number of documents above which a full `PostingLog` is converted to a bitmap instead of growing.
const MAX_LOG_DOCUMENTS: usize = 6000;

/// Number of documents below which a bitmap is converted back to a `PostingLog`.
const MIN_BITMAP_DOCUMENTS: usize = 2000;

/// Lower and upper bound on the number of changes that a bitmap buffers before it applies them. Every query for the
/// term has to sort the buffered changes.
const BITMAP_CHANGES: RangeInclusive<usize> = 256..=4096;

/// The set of documents that contain a term.
#[derive(Debug)]
pub(crate) enum Postings {
    Inline { len: u8, ids: [DocumentId; INLINE_IDS] },
    Log(PostingLog),
    Bitmap(Box<PostingBitmap>),
}

/// An append-only posting list. Both adding and removing a document append its ID, so a document is present if its ID
/// occurs an odd number of times.
///
/// The postings of most terms are rarely in the CPU cache. Searching a sorted list would stall on several cache misses,
/// whereas appending does not stall. Pairs of equal IDs are dropped when the log is full.
#[derive(Debug)]
pub(crate) struct PostingLog {
    ids: Vec<DocumentId>,
    documents: usize,
}

/// The postings of a frequent term. Changes are buffered in the format of a [`PostingLog`], and applied in batches.
#[derive(Debug)]
pub(crate) struct PostingBitmap {
    ids: RoaringBitmap,
    changes: Vec<DocumentId>,
    documents: usize,
    /// The cached size of `ids` in bytes.
    bitmap_bytes: usize,
}

/// Builds a bitmap from IDs that arrive in any order.
#[derive(Debug)]
pub(crate) enum IdCollector {
    Sparse(Vec<DocumentId>),
    /// One bit for each possible ID.
    Dense(Vec<u8>),
}

impl Postings {
    /// Adds a document that is not present.
    #[inline]
    pub(super) fn insert(&mut self, id: DocumentId) {
        match self {
            Self::Inline { len, ids } if usize::from(*len) < INLINE_IDS => {
                ids[usize::from(*len)] = id;
                *len += 1;
            }
            Self::Inline { ids, .. } => {
                let mut log = Vec::with_capacity(16);
                log.extend(ids.iter().chain([&id]));
                *self = Self::log(log);
            }
            Self::Log(log) if log.is_full() && log.documents > MAX_LOG_DOCUMENTS => {
                log.compact();
                *self = Self::Bitmap(Box::new(PostingBitmap::new(&log.ids)));
                self.insert(id);
            }
            Self::Log(log) => log.append(id, log.documents + 1),
            Self::Bitmap(bitmap) => bitmap.append(id, bitmap.documents + 1),
        }
    }

    /// Removes a document that is present.
    pub(super) fn remove(&mut self, id: DocumentId) {
        match self {
            Self::Inline { len, ids } => {
                let position = ids.iter().position(|&other| other == id);
                *len -= 1;
                ids[position.expect("the document is present")] = ids[usize::from(*len)];
            }
            Self::Log(log) if log.documents == 1 => *self = Self::default(),
            Self::Log(log) => {
                log.append(id, log.documents - 1);
                if log.documents * 8 < log.ids.capacity() {
                    log.compact();
                    log.ids.shrink_to(log.documents * 2);
                }
            }
            Self::Bitmap(bitmap) => {
                bitmap.append(id, bitmap.documents - 1);
                if bitmap.documents < MIN_BITMAP_DOCUMENTS {
                    *self = Self::log(bitmap.present().iter().collect());
                }
            }
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Inline { len, .. } => usize::from(*len),
            Self::Log(log) => log.documents,
            Self::Bitmap(bitmap) => bitmap.documents,
        }
    }

    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Inline { .. } => 0,
            Self::Log(log) => vec_bytes(&log.ids),
            Self::Bitmap(bitmap) => {
                size_of::<PostingBitmap>() + bitmap.bitmap_bytes + vec_bytes(&bitmap.changes)
            }
        }
    }

    /// Returns the cost of adding this set to a union. One unit is the cost of adding a single ID from a list.
    pub(crate) fn union_work(&self) -> usize {
        match self {
            Self::Inline { len, .. } => usize::from(*len),
            Self::Log(log) => log.ids.len(),
            Self::Bitmap(bitmap) => bitmap.bitmap_bytes / 16 + bitmap.changes.len(),
        }
    }

    /// Returns the union of sets whose IDs are all below `id_limit`.
    pub(crate) fn union(
        sets: &[&Self],
        id_limit: usize,
        deadline: &QueryDeadline,
    ) -> Result<RoaringBitmap, QueryTimeout> {
        let lists = sets.iter().filter(|set| !matches!(set, Self::Bitmap(_)));
        let mut listed = IdCollector::new(lists.map(|set| set.len()).sum(), id_limit);
        let mut union = RoaringBitmap::new();
        for set in sets {
            deadline.spend(1 + set.union_work())?;
            match set {
                Self::Inline { len, ids } => listed.extend(ids[..usize::from(*len)].iter().copied()),
                Self::Log(log) => listed.extend(log.present().iter().copied()),
                Self::Bitmap(bitmap) => union |= bitmap.present(),
            }
        }
        Ok(union | listed.finish())
    }

    fn log(ids: Vec<DocumentId>) -> Self {
        let documents = ids.len();
        Self::Log(PostingLog { ids, documents })
    }
}

impl PostingLog {
    /// Records that `id` was added or removed. `documents` is the number of documents after the change.
    #[inline]
    fn append(&mut self, id: DocumentId, documents: usize) {
        // Compact only if that frees at least a quarter of the log, to amortize the cost. Otherwise let the log grow.
        if self.is_full() && self.documents * 4 <= self.ids.len() * 3 {
            self.compact();
        }
        self.ids.push(id);
        self.documents = documents;
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.ids.len() == self.ids.capacity()
    }

    fn compact(&mut self) {
        sort_and_drop_pairs(&mut self.ids);
    }

    /// Returns the documents in any order.
    fn present(&self) -> Cow<'_, [DocumentId]> {
        let mut ids = Cow::from(&self.ids);
        if ids.len() > self.documents {
            sort_and_drop_pairs(ids.to_mut());
        }
        ids
    }
}

fn sort_and_drop_pairs(ids: &mut Vec<DocumentId>) {
    // The stable sort is faster here, because it detects the prefix that the previous compaction left sorted.
    ids.sort();
    let mut kept = 0;
    for position in 0..ids.len() {
        if kept > 0 && ids[kept - 1] == ids[position] {
            kept -= 1;
        } else {
            ids[kept] = ids[position];
            kept += 1;
        }
    }
    ids.truncate(kept);
}

impl Default for Postings {
    fn default() -> Self {
        Self::Inline {
            len: 0,
            ids: [0; INLINE_IDS],
        }
    }
}

impl PostingBitmap {
    fn new(list: &[DocumentId]) -> Self {
        let ids = list.iter().collect();
        Self {
            bitmap_bytes: bitmap_bytes(&ids),
            ids,
            changes: Vec::new(),
            documents: list.len(),
        }
    }

    /// Records that `id` was added or removed. `documents` is the number of documents after the change.
    #[inline]
    fn append(&mut self, id: DocumentId, documents: usize) {
        self.changes.push(id);
        self.documents = documents;
        // Applying changes can rewrite the whole bitmap, so a larger bitmap buffers more changes first.
        if self.changes.len() >= (documents / 32).clamp(*BITMAP_CHANGES.start(), *BITMAP_CHANGES.end()) {
            self.ids ^= self.changed();
            self.changes.clear();
            self.bitmap_bytes = bitmap_bytes(&self.ids);
        }
    }

    fn present(&self) -> RoaringBitmap {
        &self.ids ^ self.changed()
    }

    fn changed(&self) -> RoaringBitmap {
        let mut changed = self.changes.clone();
        sort_and_drop_pairs(&mut changed);
        RoaringBitmap::from_sorted_iter(changed).expect("the IDs are sorted and distinct")
    }
}

impl IdCollector {
    /// Creates a collector for about `expected` IDs, which must all be below `id_limit`.
    pub(crate) fn new(expected: usize, id_limit: usize) -> Self {
        // Sorting one ID takes about as long as clearing and reading 256 bits.
        if expected.saturating_mul(256) <= id_limit {
            Self::Sparse(Vec::with_capacity(expected))
        } else {
            Self::Dense(vec![0; id_limit.div_ceil(8)])
        }
    }

    #[inline]
    pub(crate) fn extend(&mut self, ids: impl Iterator<Item = DocumentId>) {
        match self {
            Self::Sparse(list) => list.extend(ids),
            Self::Dense(bits) => ids.for_each(|id| bits[id as usize / 8] |= 1 << (id % 8)),
        }
    }

    pub(crate) fn finish(self) -> RoaringBitmap {
        match self {
            Self::Sparse(mut list) => {
                list.sort_unstable();
                list.into_iter().collect()
            }
            Self::Dense(bits) => RoaringBitmap::from_lsb0_bytes(0, &bits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT: u32 = 9001;
    const SPACING: u32 = 40;

    fn toggle(postings: &mut Postings, model: &mut RoaringBitmap, number: u32) {
        let id = number * SPACING;
        if model.remove(id) {
            postings.remove(id);
        } else {
            model.insert(id);
            postings.insert(id);
        }
        assert_eq!(postings.len() as u64, model.len());
        if model.len() % 1000 < 8 {
            let union = Postings::union(
                &[postings],
                (COUNT * SPACING) as usize,
                &QueryDeadline::after(None),
            );
            assert!(union.unwrap().iter().eq(model.iter()));
        }
    }

    #[test]
    fn keeps_its_documents_while_it_changes_form() {
        let (mut postings, mut model) = (Postings::default(), RoaringBitmap::new());
        for (step, growing) in [(1237, true), (2741, false)] {
            for turn in 0..COUNT {
                for _ in 0..1 + turn % 2 * 2 {
                    toggle(&mut postings, &mut model, turn * step % COUNT);
                }
            }
            assert_eq!(matches!(postings, Postings::Bitmap(_)), growing);
        }
        assert_eq!(postings.heap_bytes(), 0);
    }

    #[test]
    fn a_log_does_not_grow_with_the_number_of_changes() {
        let (mut postings, mut model) = (Postings::default(), RoaringBitmap::new());
        for number in (0..100).chain((0..10_000).map(|turn| turn % 7)) {
            toggle(&mut postings, &mut model, number);
        }
        assert!(postings.heap_bytes() <= 1024);
    }
}
