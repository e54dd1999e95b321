//! Member storage for a large sorted set: (score, bytes) packed into pages and addressed by 32-bit ids.
//!
//! [`ScoreTree`](super::score_tree) and [`MemberIndex`](super::member_index) hold only ids, so each member's bytes are
//! stored once. Compared with pointers, ids halve the size of both structures and need no `unsafe`. The cost is one
//! extra lookup in a small page directory.
//!
//! Must not know: ordering, hashing.

use super::chunked::Chunked;
use super::prefetch::prefetch;
use super::relocate::{Defragment, Relocator};
use super::size_class;

/// Maximum number of pages that 32-bit ids can address. These pages hold at least 469 million members. A key that
/// reaches the limit would use over 60 GB.
const MAX_PAGES: u32 = 1 << (u32::BITS - SLOT_BITS);

/// Number of bits in a member id that hold the slot number. With up to 1024 slots per page, the page directory for a
/// million members fits in the L2 cache.
const SLOT_BITS: u32 = 10;
/// Maximum number of slots per page. A page of small members may have fewer slots, so that its buffer stays within
/// [`MAX_PAGE_BYTES`] and fits an allocator size class.
const PAGE_SLOTS: usize = 1 << SLOT_BITS;
/// Maximum size of a page's buffer in bytes. This limits how much is copied when the buffer doubles in size.
const MAX_PAGE_BYTES: usize = size_class::MAX_SLAB_CLASS_BYTES;
/// Initial number of slots in a page. The page grows by doubling.
const INITIAL_PAGE_SLOTS: usize = 8;
/// Maximum size of a packed slot in bytes. Longer members get their own allocation.
const MAX_SMALL_SLOT_BYTES: usize = 128;
/// Size in bytes of the header before a packed member: the score and a length byte.
const SLOT_HEADER_BYTES: usize = 9;
/// Number of size classes: one per even slot size up to [`MAX_SMALL_SLOT_BYTES`], plus one for large members.
const CLASSES: usize = MAX_SMALL_SLOT_BYTES / 2 + 2;
const LARGE_CLASS: usize = CLASSES - 1;
/// End-of-list markers: `NO_PAGE` for lists of pages, and `NO_SLOT` for a page's list of vacant slots.
const NO_PAGE: u32 = u32::MAX;
const NO_SLOT: u16 = u16::MAX;

/// A member's location: the page number in the high bits and the slot in the low bits.
pub(crate) type MemberId = u32;

/// Storage for (score, member) pairs with stable ids.
///
/// ```text
/// id = page (22 bits) | slot (10 bits)
///
/// page of class "26 bytes":  [ score f64 | len u8 | bytes.. | pad ][ .. ][ .. ]    vacant slot: [ next u16 | .. ]
/// page of class "large":     [ Held { score, Box<[u8]> } ][ Vacant { next } ]..
/// ```
///
/// Each size class has a doubly linked list of its pages that have a vacant slot. New members go into the first page of
/// that list. When a page becomes empty, its buffer is freed immediately and its page number can be reused.
#[derive(Debug)]
pub(crate) struct MemberSlab {
    pages: Chunked<Page>,
    /// For each size class, the first page with a vacant slot.
    open: Box<[u32; CLASSES]>,
    /// Head of the list of unused pages. They have no buffer and are linked through `next`.
    vacant_pages: u32,
    /// Total size in bytes of the page buffers and the large members.
    bytes: usize,
    /// Number of heap allocations for pages and large members.
    allocations: usize,
}

#[derive(Debug, Clone)]
struct Page {
    body: SlabBody,
    /// Number of members in the page.
    used: u16,
    /// Head of the page's list of freed slots.
    vacant: u16,
    previous: u32,
    next: u32,
}

#[derive(Debug, Clone)]
enum SlabBody {
    /// Fixed-size slots of `slot_len` bytes, stored in one buffer. Freeing a slot does not shorten the buffer.
    Small {
        slot_len: u8,
        buffer: Vec<u8>,
    },
    Large(Vec<LargeSlot>),
}

#[derive(Debug, Clone)]
enum LargeSlot {
    Held { score: f64, member: Box<[u8]> },
    Vacant { next: u16 },
}

impl MemberSlab {
    pub(crate) fn new() -> Self {
        Self {
            pages: Chunked::new(),
            open: Box::new([NO_PAGE; CLASSES]),
            vacant_pages: NO_PAGE,
            bytes: 0,
            allocations: 0,
        }
    }

    /// Stores a member and returns its id, which stays valid until [`free`](Self::free).
    pub(crate) fn alloc(&mut self, score: f64, member: &[u8]) -> MemberId {
        let class = class_of(member.len());
        let number = match self.open[class] {
            NO_PAGE => self.open_page(class),
            number => number,
        };
        let page = &mut self.pages[number as usize];
        let before = page.body.heap_bytes();
        let slot = page.put(score, member);
        self.bytes += page.body.heap_bytes() - before;
        if class == LARGE_CLASS {
            self.bytes += member.len();
            self.allocations += 1;
        }
        if page.is_full() {
            self.unlink(class, number);
        }
        number << SLOT_BITS | slot as u32
    }

    /// Removes a member. Its id may be reused.
    pub(crate) fn free(&mut self, id: MemberId) {
        let (number, slot) = split(id);
        let page = &mut self.pages[number as usize];
        let was_full = page.is_full();
        let (class, owned) = page.take(slot);
        let now_empty = page.used == 0;
        if class == LARGE_CLASS {
            self.bytes -= owned;
            self.allocations -= 1;
        }
        if was_full {
            self.link(class, number);
        }
        if now_empty {
            self.close_page(class, number);
        }
    }

    /// Prefetches the slot of member `id`.
    #[inline]
    pub(crate) fn prefetch(&self, id: MemberId) {
        let (number, slot) = split(id);
        match &self.pages[number as usize].body {
            SlabBody::Small { slot_len, buffer } => {
                prefetch(buffer.as_ptr().wrapping_add(slot * *slot_len as usize));
            }
            SlabBody::Large(slots) => prefetch(slots.as_ptr().wrapping_add(slot).cast()),
        }
    }

    /// Returns the score and bytes of the member `id`.
    #[inline]
    pub(crate) fn get(&self, id: MemberId) -> (f64, &[u8]) {
        let (number, slot) = split(id);
        match &self.pages[number as usize].body {
            SlabBody::Small { slot_len, buffer } => {
                let slot = &buffer[slot * *slot_len as usize..][..*slot_len as usize];
                (read_score(slot), &slot[SLOT_HEADER_BYTES..][..slot[8] as usize])
            }
            SlabBody::Large(slots) => match &slots[slot] {
                LargeSlot::Held { score, member } => (*score, member),
                LargeSlot::Vacant { .. } => (0.0, &[]),
            },
        }
    }

    /// Returns the bytes of the member `id`.
    #[inline]
    pub(crate) fn member(&self, id: MemberId) -> &[u8] {
        self.get(id).1
    }

    /// Changes the score of the member `id`.
    pub(crate) fn set_score(&mut self, id: MemberId, new: f64) {
        let (number, slot) = split(id);
        match &mut self.pages[number as usize].body {
            SlabBody::Small { slot_len, buffer } => {
                let start = slot * *slot_len as usize;
                buffer[start..start + 8].copy_from_slice(&new.to_le_bytes());
            }
            SlabBody::Large(slots) => match &mut slots[slot] {
                LargeSlot::Held { score, .. } => *score = new,
                LargeSlot::Vacant { .. } => {}
            },
        }
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes + self.pages.heap_bytes() + size_of_val(&*self.open)
    }

    /// Returns the number of heap allocations.
    pub(crate) fn allocations(&self) -> usize {
        self.allocations + self.pages.allocations() + 1
    }

    /// Creates an empty page and puts it at the head of the list for `class`. Returns the page number.
    fn open_page(&mut self, class: usize) -> u32 {
        let body = if class == LARGE_CLASS {
            SlabBody::Large(Vec::new())
        } else {
            SlabBody::Small {
                slot_len: (class * 2) as u8,
                buffer: Vec::new(),
            }
        };
        let page = Page {
            body,
            used: 0,
            vacant: NO_SLOT,
            previous: NO_PAGE,
            next: NO_PAGE,
        };
        let number = if self.vacant_pages == NO_PAGE {
            let number = u32::try_from(self.pages.len()).unwrap_or(NO_PAGE);
            assert!(number < MAX_PAGES, "a sorted set has run out of member ids");
            self.pages.push(page);
            number
        } else {
            let number = self.vacant_pages;
            self.vacant_pages = std::mem::replace(&mut self.pages[number as usize], page).next;
            number
        };
        self.allocations += 1;
        self.link(class, number);
        number
    }

    /// Frees an empty page's buffer and keeps its number for reuse.
    fn close_page(&mut self, class: usize, number: u32) {
        self.unlink(class, number);
        let page = &mut self.pages[number as usize];
        self.bytes -= page.body.heap_bytes();
        self.allocations -= 1;
        page.body = SlabBody::Large(Vec::new());
        page.next = std::mem::replace(&mut self.vacant_pages, number);
    }

    fn link(&mut self, class: usize, number: u32) {
        let head = std::mem::replace(&mut self.open[class], number);
        if head != NO_PAGE {
            self.pages[head as usize].previous = number;
        }
        let page = &mut self.pages[number as usize];
        page.previous = NO_PAGE;
        page.next = head;
    }

    fn unlink(&mut self, class: usize, number: u32) {
        let page = &mut self.pages[number as usize];
        let (previous, next) = (page.previous, page.next);
        if next != NO_PAGE {
            self.pages[next as usize].previous = previous;
        }
        if previous == NO_PAGE {
            self.open[class] = next;
        } else {
            self.pages[previous as usize].next = next;
        }
    }
}

impl Defragment for MemberSlab {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        if step == 0 {
            relocator.boxed(&mut self.open);
        }
        self.pages.defragment(step, relocator);
        if step < self.pages.len() {
            self.pages[step].body.relocate(relocator);
        }
        step + 1 < self.pages.len()
    }
}

impl Clone for MemberSlab {
    /// Copies all pages. Recomputes the memory usage, because the copied buffers have no spare capacity.
    fn clone(&self) -> Self {
        let pages = self.pages.clone();
        let buffers = |pages: &Chunked<Page>| -> usize {
            (0..pages.len())
                .map(|number| pages[number].body.heap_bytes())
                .sum()
        };
        Self {
            bytes: self.bytes - buffers(&self.pages) + buffers(&pages),
            pages,
            open: self.open.clone(),
            vacant_pages: self.vacant_pages,
            allocations: self.allocations,
        }
    }
}

impl Page {
    fn is_full(&self) -> bool {
        self.vacant == NO_SLOT
            && match &self.body {
                SlabBody::Small { slot_len, buffer } => {
                    buffer.len() >= page_slots(*slot_len as usize) * *slot_len as usize
                }
                SlabBody::Large(slots) => slots.len() >= PAGE_SLOTS,
            }
    }

    /// Stores a member in a vacant or a new slot. The page must not be full.
    fn put(&mut self, score: f64, member: &[u8]) -> usize {
        self.used += 1;
        match &mut self.body {
            SlabBody::Small { slot_len, buffer } => {
                let slot_len = *slot_len as usize;
                let slot = if self.vacant == NO_SLOT {
                    let end = buffer.len() + slot_len;
                    if end > buffer.capacity() {
                        let slots =
                            (buffer.len() / slot_len * 2).clamp(INITIAL_PAGE_SLOTS, page_slots(slot_len));
                        buffer.reserve_exact(slots * slot_len - buffer.len());
                    }
                    buffer.resize(end, 0);
                    end / slot_len - 1
                } else {
                    let slot = self.vacant as usize;
                    self.vacant = read_next(&buffer[slot * slot_len..]);
                    slot
                };
                let bytes = &mut buffer[slot * slot_len..][..slot_len];
                bytes[..8].copy_from_slice(&score.to_le_bytes());
                bytes[8] = member.len() as u8;
                bytes[SLOT_HEADER_BYTES..][..member.len()].copy_from_slice(member);
                slot
            }
            SlabBody::Large(slots) => {
                let held = LargeSlot::Held {
                    score,
                    member: member.into(),
                };
                if self.vacant == NO_SLOT {
                    slots.push(held);
                    slots.len() - 1
                } else {
                    let slot = self.vacant as usize;
                    if let LargeSlot::Vacant { next } = std::mem::replace(&mut slots[slot], held) {
                        self.vacant = next;
                    }
                    slot
                }
            }
        }
    }

    /// Frees a slot. Returns the page's size class and the size in bytes of the member's separate allocation. That size
    /// is 0 if the member was stored in the page itself.
    fn take(&mut self, slot: usize) -> (usize, usize) {
        self.used -= 1;
        let next = std::mem::replace(&mut self.vacant, slot as u16);
        match &mut self.body {
            SlabBody::Small { slot_len, buffer } => {
                let slot_len = *slot_len as usize;
                buffer[slot * slot_len..][..2].copy_from_slice(&next.to_le_bytes());
                (slot_len / 2, 0)
            }
            SlabBody::Large(slots) => match std::mem::replace(&mut slots[slot], LargeSlot::Vacant { next }) {
                LargeSlot::Held { member, .. } => (LARGE_CLASS, member.len()),
                LargeSlot::Vacant { .. } => (LARGE_CLASS, 0),
            },
        }
    }
}

impl SlabBody {
    fn heap_bytes(&self) -> usize {
        match self {
            SlabBody::Small { buffer, .. } => buffer.capacity(),
            SlabBody::Large(slots) => slots.capacity() * size_of::<LargeSlot>(),
        }
    }

    /// Lets `relocator` move this page's allocations to reduce fragmentation.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator) {
        match self {
            SlabBody::Small { buffer, .. } => relocator.vec(buffer),
            SlabBody::Large(slots) => {
                relocator.vec(slots);
                for slot in slots {
                    if let LargeSlot::Held { member, .. } = slot {
                        relocator.bytes(member);
                    }
                }
            }
        }
    }
}

fn class_of(member_len: usize) -> usize {
    let slot_len = (SLOT_HEADER_BYTES + member_len).next_multiple_of(2);
    if slot_len <= MAX_SMALL_SLOT_BYTES {
        slot_len / 2
    } else {
        LARGE_CLASS
    }
}

/// Returns the number of slots per page. The page size is rounded down to one of the allocator's size classes, so that
/// little memory is wasted. The allocator has four size classes each time the size doubles.
fn page_slots(slot_len: usize) -> usize {
    let bytes = (PAGE_SLOTS * slot_len).min(MAX_PAGE_BYTES);
    size_class::round_down(bytes) / slot_len
}

fn split(id: MemberId) -> (u32, usize) {
    (id >> SLOT_BITS, id as usize % PAGE_SLOTS)
}

fn read_score(slot: &[u8]) -> f64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&slot[..8]);
    f64::from_le_bytes(bytes)
}

fn read_next(slot: &[u8]) -> u16 {
    u16::from_le_bytes([slot[0], slot[1]])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashMap;

    proptest! {
        #[test]
        fn behaves_as_a_map_from_id(steps in prop::collection::vec((any::<u16>(), 0usize..300, 0u8..5), 1..1500)) {
            let mut slab = MemberSlab::new();
            let mut model: HashMap<MemberId, (f64, Vec<u8>)> = HashMap::new();
            let mut ids = Vec::new();
            for (pick, len, kind) in steps {
                if kind < 3 || ids.is_empty() {
                    let member: Vec<u8> = (0..if kind == 0 { len } else { len % 7 }).map(|at| at as u8 ^ pick as u8).collect();
                    let id = slab.alloc(pick as f64, &member);
                    prop_assert!(model.insert(id, (pick as f64, member)).is_none());
                    ids.push(id);
                } else {
                    let id = ids[pick as usize % ids.len()];
                    if kind == 3 {
                        slab.set_score(id, len as f64);
                        model.get_mut(&id).expect("held").0 = len as f64;
                    } else {
                        ids.swap_remove(pick as usize % ids.len());
                        slab.free(id);
                        model.remove(&id);
                    }
                }
            }
            for (id, (score, member)) in &model {
                prop_assert_eq!(slab.get(*id), (*score, &member[..]));
            }
            for mut slab in [slab.clone(), slab] {
                for &id in &ids {
                    slab.free(id);
                }
                prop_assert_eq!((slab.bytes, slab.allocations), (0, 0));
            }
        }
    }

    #[test]
    fn pages_fill_their_allocation() {
        for slot_len in (10..=MAX_SMALL_SLOT_BYTES).step_by(2) {
            let slots = page_slots(slot_len);
            assert!((112..=PAGE_SLOTS).contains(&slots), "{slot_len}: {slots}");
            assert!(slots * slot_len <= MAX_PAGE_BYTES);
        }
    }
}
