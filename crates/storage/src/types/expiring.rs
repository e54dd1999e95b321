//! A hash or a set whose elements may expire. Expiry times are stored only once an element has one (ADR 0077).
//!
//! ```text
//!   Expiring, one word
//!   | the elements |                                      no element expires: no extra memory
//!   | MarkedBox of  elements | times: a sorted set of names by time | which elements are hidden
//! ```
//!
//! An expired element remains stored until it is removed ([`Expiring::take_due`]). Until then, the keyspace's access
//! methods hide it from all reads ([`Expiring::hide_until`]).
//!
//! Must not know: keys, replies, the clock.

mod times;

use crate::encoding::relocate::{Defragment, Relocator};
use crate::encoding::tagged::{MarkedBox, OneOf2, Tagged2, ThinOwner};
pub(super) use times::ExpiryTimes;

/// The latest allowed expiry time of a field or member, in Unix ms. Redis 7.4 cannot store a larger value.
pub const ELEMENT_EXPIRY_MAX_MS: i64 = (1 << 46) - 1;

/// The fields of a hash or the members of a set, without expiry times.
pub trait Elements: ThinOwner + Clone + Default {
    /// Returns `true` if the element exists.
    fn contains(&self, name: &[u8]) -> bool;
    /// Removes an element. Returns `true` if it existed.
    fn remove(&mut self, name: &[u8]) -> bool;
    /// Returns the number of elements.
    fn len(&self) -> usize;
    /// Returns `true` if there are no elements.
    fn is_empty(&self) -> bool;
    /// Returns the name reported by OBJECT ENCODING.
    fn encoding(&self) -> &'static str;
    /// Returns the heap usage in bytes.
    fn memory_usage(&self) -> usize;
    /// Returns the number of allocations.
    fn free_effort(&self) -> usize;
    /// Returns `true` while a snapshot is partway through the elements.
    fn is_being_scanned(&self) -> bool;
    /// Saves an element that expires at `at_ms` for the snapshot that is partway through the elements.
    fn save_for_snapshot(&mut self, name: &[u8], at_ms: Option<i64>);
}

/// Elements with optional expiry times. The handle is 8 bytes.
#[derive(Clone)]
pub struct Expiring<E: Elements>(pub(super) Tagged2<E, MarkedBox<Timed<E>>>);

/// Elements of which some expire. `times` is never empty.
#[derive(Clone)]
pub(super) struct Timed<E> {
    pub(super) elements: E,
    pub(super) times: ExpiryTimes,
}

impl<E: Elements> Timed<E> {
    /// Notifies a running snapshot that an element or its expiry is about to change.
    pub(super) fn save_old_value(&mut self, name: &[u8]) {
        if self.elements.is_being_scanned() {
            self.elements.save_for_snapshot(name, self.times.get(name));
        }
    }
}

impl<E: Elements> Default for Expiring<E> {
    fn default() -> Self {
        E::default().into()
    }
}

impl<E: Elements> From<E> for Expiring<E> {
    fn from(elements: E) -> Self {
        Self(Tagged2::from_a(elements))
    }
}

impl<E: Elements> std::fmt::Debug for Expiring<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Expiring")
            .field("encoding", &self.encoding())
            .field("len", &self.len())
            .field("expiring", &self.expiring_len())
            .finish()
    }
}

impl<E: Elements> Expiring<E> {
    /// Creates an empty collection.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns `true` if the element exists.
    pub fn contains(&self, name: &[u8]) -> bool {
        match self.0.as_ref() {
            OneOf2::A(elements) => elements.contains(name),
            OneOf2::B(timed) => timed.elements.contains(name) && !timed.times.hides(name),
        }
    }

    /// Removes an element. Returns `true` if it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        match self.0.as_mut() {
            OneOf2::A(elements) => elements.remove(name),
            OneOf2::B(timed) if timed.times.hides(name) => false,
            OneOf2::B(timed) => {
                timed.save_old_value(name);
                let removed = timed.elements.remove(name);
                timed.times.remove(name);
                self.drop_empty_expiries();
                removed
            }
        }
    }

    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        match self.0.as_ref() {
            OneOf2::A(elements) => elements.len(),
            OneOf2::B(timed) => timed.elements.len() - timed.times.hidden(),
        }
    }

    /// Returns `true` if there are no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub fn encoding(&self) -> &'static str {
        match (self.times(), self.stored().encoding()) {
            (Some(_), "listpack") => "listpackex",
            (_, encoding) => encoding,
        }
    }

    /// Returns the heap usage in bytes.
    #[inline]
    pub fn memory_usage(&self) -> usize {
        /// The key's entry in the index of expiring elements.
        const INDEX_BYTES: usize = 64;
        let times = self.times().map(ExpiryTimes::memory_usage);
        times.map_or(0, |bytes| size_of::<Timed<E>>() + INDEX_BYTES + bytes) + self.stored().memory_usage()
    }

    /// Returns the number of allocations, which measures the cost of dropping the collection.
    pub fn free_effort(&self) -> usize {
        self.times().map_or(0, |times| 1 + times.free_effort()) + self.stored().free_effort()
    }

    /// Returns an element's expiry in Unix ms: `None` if the element does not exist, `Some(None)` if it has no expiry.
    pub fn expiry_ms(&self, name: &[u8]) -> Option<Option<i64>> {
        self.contains(name).then(|| self.times()?.get(name))
    }

    /// Sets an element's expiry (Unix ms, 0 to [`ELEMENT_EXPIRY_MAX_MS`]), or removes it if `at_ms` is `None`. Returns
    /// `false` if the element does not exist.
    pub fn set_expiry_ms(&mut self, name: &[u8], at_ms: Option<i64>) -> bool {
        if !self.contains(name) {
            return false;
        }
        match (self.0.as_mut(), at_ms) {
            (OneOf2::A(_), None) => {}
            (OneOf2::A(elements), Some(at_ms)) => {
                let mut timed = Timed {
                    elements: std::mem::take(elements),
                    times: ExpiryTimes::default(),
                };
                timed.save_old_value(name);
                timed.times.set(name, at_ms);
                self.0 = Tagged2::from_b(MarkedBox::new(timed));
            }
            (OneOf2::B(timed), Some(at_ms)) => {
                timed.save_old_value(name);
                timed.times.set(name, at_ms);
            }
            (OneOf2::B(timed), None) => {
                timed.save_old_value(name);
                timed.times.remove(name);
                self.drop_empty_expiries();
            }
        }
        true
    }

    /// Returns the earliest expiry in Unix ms, including elements that have already expired.
    #[inline]
    pub fn next_expiry_ms(&self) -> Option<i64> {
        self.times()?.next_ms()
    }

    /// Returns the number of elements with an expiry, including those already expired.
    pub fn expiring_len(&self) -> usize {
        self.times().map_or(0, ExpiryTimes::len)
    }

    /// Returns `true` if every element is expired at `now_ms`.
    pub fn all_due(&self, now_ms: i64) -> bool {
        self.times()
            .is_some_and(|times| times.due_len(now_ms) == self.stored().len())
    }

    /// Returns the names that [`Self::take_due`] would remove.
    pub(crate) fn due(&self, now_ms: i64, most: usize) -> Vec<Box<[u8]>> {
        self.times()
            .map_or_else(Vec::new, |times| times.due(now_ms, most))
    }

    /// Removes up to `most` elements that are expired at `now_ms` and returns their names, earliest first.
    pub fn take_due(&mut self, now_ms: i64, most: usize) -> Vec<Box<[u8]>> {
        let OneOf2::B(timed) = self.0.as_mut() else {
            return Vec::new();
        };
        if timed.elements.is_being_scanned() {
            for name in timed.times.due(now_ms, most) {
                timed.save_old_value(&name);
            }
        }
        let due = timed.times.take_due(now_ms, most);
        for name in &due {
            timed.elements.remove(name);
        }
        self.drop_empty_expiries();
        due
    }

    /// Makes subsequent reads ignore the elements that have expired by `now_ms`. Pass `i64::MIN` to make all elements
    /// visible.
    pub fn hide_until(&mut self, now_ms: i64) {
        if let OneOf2::B(timed) = self.0.as_mut() {
            timed.times.hide_until(now_ms);
        }
    }

    /// Returns `true` if any expired element is still stored but hidden from reads.
    pub fn has_hidden(&self) -> bool {
        self.times_if_any_hidden().is_some()
    }

    /// Returns the elements, including the hidden ones.
    #[inline]
    pub(super) fn stored(&self) -> &E {
        match self.0.as_ref() {
            OneOf2::A(elements) => elements,
            OneOf2::B(timed) => &timed.elements,
        }
    }

    /// Returns the elements, including the hidden ones, and their expiry times.
    #[inline]
    pub(super) fn stored_mut(&mut self) -> (&mut E, Option<&ExpiryTimes>) {
        match self.0.as_mut() {
            OneOf2::A(elements) => (elements, None),
            OneOf2::B(timed) => {
                let Timed { elements, times } = &mut **timed;
                (elements, Some(&*times))
            }
        }
    }

    /// Returns the elements, or `None` if any of them expires.
    #[inline]
    pub(super) fn untimed(&self) -> Option<&E> {
        match self.0.as_ref() {
            OneOf2::A(elements) => Some(elements),
            OneOf2::B(_) => None,
        }
    }

    #[inline]
    pub(super) fn times(&self) -> Option<&ExpiryTimes> {
        match self.0.as_ref() {
            OneOf2::A(_) => None,
            OneOf2::B(timed) => Some(&timed.times),
        }
    }

    #[inline]
    pub(super) fn times_if_any_hidden(&self) -> Option<&ExpiryTimes> {
        self.times().filter(|times| times.hidden() > 0)
    }

    /// Frees the expiry times if no element has one any more.
    pub(super) fn drop_empty_expiries(&mut self) {
        if let OneOf2::B(timed) = self.0.as_mut()
            && timed.times.len() == 0
        {
            *self = std::mem::take(&mut timed.elements).into();
        }
    }
}

impl<E: Elements + Defragment> Defragment for Expiring<E> {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        match self.0.as_mut() {
            OneOf2::A(elements) => elements.defragment(step, relocator),
            OneOf2::B(timed) => {
                if step == 0 {
                    timed.relocate(relocator);
                }
                timed.elements.defragment(step, relocator) | timed.times.defragment(step, relocator)
            }
        }
    }
}
