//! The intset: a sorted array of integers in one allocation. This module does not deal with strings.
//!
//! ```text
//!   +------------------+-----------+--------------------------------------------+
//!   | bytes per member | count     | members, ascending, little-endian, signed  |
//!   | u32 LE: 1 to 8   | u32 LE    |                                            |
//!   +------------------+-----------+--------------------------------------------+
//!   0                  4           8
//! ```
//!
//! RDB files use the same layout, but allow only the widths 2, 4 and 8. The width grows when a new member does not fit,
//! and never shrinks.

use std::cmp::Ordering;
use std::fmt;

use rand::{Rng, RngExt};

use super::relocate::Relocator;
use super::thin::{ThinBuf, ThinFormat};

/// Header size in bytes.
const HEADER: usize = 8;

/// An intset validation error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IntsetError {
    /// The width is not 2, 4 or 8.
    #[error("intset width is not 2, 4 or 8")]
    Width,
    /// The input is too short, or its length differs from the size given by the header.
    #[error("intset size does not match its bytes")]
    Size,
    /// Members are not strictly ascending.
    #[error("intset members are not in order")]
    Order,
}

struct IntsetFormat;

// SAFETY: `size` depends only on the eight header bytes, and `TAG` is below 4.
#[allow(unsafe_code)]
unsafe impl ThinFormat for IntsetFormat {
    const LEAD: usize = HEADER;
    const TAG: usize = 2;

    #[inline]
    fn size(lead: &[u8]) -> usize {
        let width = u32::from_le_bytes([lead[0], lead[1], lead[2], lead[3]]);
        let len = u32::from_le_bytes([lead[4], lead[5], lead[6], lead[7]]);
        (width as usize)
            .saturating_mul(len as usize)
            .saturating_add(HEADER)
    }
}

/// Size of one member in bytes, from 1 to 8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Width(u8);

impl Width {
    fn of(value: i64) -> Self {
        let magnitude_bits = i64::BITS - (value ^ (value >> 63)).leading_zeros();
        Self(magnitude_bits as u8 / 8 + 1)
    }

    /// Rounds up to a width that RDB files allow.
    fn serialized(self) -> Self {
        Self(self.0.next_power_of_two().max(2))
    }

    fn bytes(self) -> usize {
        usize::from(self.0)
    }

    /// Returns the member at `index`. `bytes` must include the header, because the read starts before the member. It
    /// loads an 8-byte word that ends where the member ends, and then shifts the extra bytes away.
    #[inline]
    fn read(self, bytes: &[u8], index: usize) -> i64 {
        let end = HEADER + (index + 1) * self.bytes();
        let mut word = [0; 8];
        word.copy_from_slice(&bytes[end - 8..end]);
        i64::from_le_bytes(word) >> (64 - 8 * self.bytes())
    }

    fn write(self, members: &mut [u8], index: usize, value: i64) {
        let at = index * self.bytes();
        members[at..at + self.bytes()].copy_from_slice(&value.to_le_bytes()[..self.bytes()]);
    }
}

/// An owned intset: a non-null 8-byte pointer.
///
/// It holds at most `u32::MAX` members. Callers switch to another encoding long before that limit.
#[derive(Clone)]
#[repr(transparent)]
pub struct Intset(ThinBuf<IntsetFormat>);

impl Intset {
    pub(super) const POINTER_TAG: usize = IntsetFormat::TAG;

    /// Creates an empty set.
    pub fn new() -> Self {
        Self(ThinBuf::zeroed(&lead(Width(1), 0)))
    }

    /// Reads an intset from untrusted bytes, validating width, size and order.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, IntsetError> {
        let buf = ThinBuf::copy_of(bytes).ok_or(IntsetError::Size)?;
        if ![2, 4, 8].contains(&bytes[0]) || bytes[1..4] != [0; 3] {
            return Err(IntsetError::Width);
        }
        let set = Self(buf);
        if !set.iter().is_sorted_by(|a, b| a < b) {
            return Err(IntsetError::Order);
        }
        let needed = set.iter().map(Width::of).max().unwrap_or(Width(1));
        // Shrink the set to the smallest width only if saving it would restore the input's width. Otherwise keep the
        // input's width, so that the set serializes to the same bytes again.
        Ok(if needed.serialized() == set.width() {
            set.with_width(needed)
        } else {
            set
        })
    }

    /// Returns the serialized form used by RDB and DUMP.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.with_width(self.width().serialized()).0.bytes().to_vec()
    }

    /// Returns the size of the allocation.
    pub fn total_bytes(&self) -> usize {
        self.0.size()
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        let bytes = self.0.bytes();
        u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]) as usize
    }

    /// Returns `true` if there are no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn width(&self) -> Width {
        Width(self.0.bytes()[0])
    }

    /// Returns a copy with another width, which must be large enough for all members.
    fn with_width(&self, width: Width) -> Self {
        let mut copy = ThinBuf::zeroed(&lead(width, self.len() as u32));
        let members = copy.body_mut();
        for (index, member) in self.iter().enumerate() {
            width.write(members, index, member);
        }
        Self(copy)
    }

    /// Returns the member at `index` in ascending order.
    pub fn get(&self, index: usize) -> Option<i64> {
        (index < self.len()).then(|| self.width().read(self.0.bytes(), index))
    }

    /// Returns `true` if `value` is a member.
    pub fn contains(&self, value: i64) -> bool {
        self.find(value).is_ok()
    }

    /// Returns `Ok` with the index of `value`, or `Err` with its insertion point.
    fn find(&self, value: i64) -> Result<usize, usize> {
        let (width, bytes) = (self.width(), self.0.bytes());
        let (mut low, mut high) = (0, self.len());
        // Numbers often arrive in ascending order, so check for an append first.
        if high > 0 && width.read(bytes, high - 1) < value {
            return Err(high);
        }
        while low < high {
            let middle = low + (high - low) / 2;
            match width.read(bytes, middle).cmp(&value) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Adds `value`. Returns `false` if it was already a member.
    pub fn insert(&mut self, value: i64) -> bool {
        let Err(index) = self.find(value) else {
            return false;
        };
        if Width::of(value) > self.width() {
            *self = self.with_width(Width::of(value));
        }
        let (width, len) = (self.width(), self.len());
        let grown = u32::try_from(len + 1).expect("an intset is converted long before 4 billion members");
        self.0.set_lead(&lead(width, grown));
        let members = self.0.body_mut();
        let bytes = width.bytes();
        members.copy_within(index * bytes..len * bytes, (index + 1) * bytes);
        width.write(members, index, value);
        true
    }

    /// Removes `value`. Returns `false` if it was not a member.
    pub fn remove(&mut self, value: i64) -> bool {
        let Ok(index) = self.find(value) else { return false };
        let (width, len) = (self.width(), self.len());
        let bytes = width.bytes();
        self.0
            .body_mut()
            .copy_within((index + 1) * bytes.., index * bytes);
        self.0.set_lead(&lead(width, (len - 1) as u32));
        true
    }

    /// Returns a uniformly random member.
    pub fn random<R: Rng + ?Sized>(&self, rng: &mut R) -> Option<i64> {
        if self.is_empty() {
            return None;
        }
        self.get(rng.random_range(0..self.len()))
    }

    /// Returns a double-ended iterator over the members in ascending order.
    pub fn iter(&self) -> IntsetIter<'_> {
        IntsetIter {
            width: self.width(),
            bytes: self.0.bytes(),
            range: 0..self.len(),
        }
    }

    /// Lets `relocator` move the set's allocation, for defragmentation.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator) {
        self.0.relocate(relocator);
    }
}

fn lead(width: Width, len: u32) -> [u8; HEADER] {
    let mut lead = [0; HEADER];
    lead[0] = width.0;
    lead[4..].copy_from_slice(&len.to_le_bytes());
    lead
}

impl Default for Intset {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Intset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl<'a> IntoIterator for &'a Intset {
    type Item = i64;
    type IntoIter = IntsetIter<'a>;

    fn into_iter(self) -> IntsetIter<'a> {
        self.iter()
    }
}

/// A double-ended iterator over the members of an intset, in ascending order.
#[derive(Clone, Debug)]
pub struct IntsetIter<'a> {
    width: Width,
    bytes: &'a [u8],
    range: std::ops::Range<usize>,
}

impl Iterator for IntsetIter<'_> {
    type Item = i64;

    fn next(&mut self) -> Option<i64> {
        self.range.next().map(|index| self.width.read(self.bytes, index))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl DoubleEndedIterator for IntsetIter<'_> {
    fn next_back(&mut self) -> Option<i64> {
        self.range
            .next_back()
            .map(|index| self.width.read(self.bytes, index))
    }
}

impl ExactSizeIterator for IntsetIter<'_> {}
impl std::iter::FusedIterator for IntsetIter<'_> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use rand::{SeedableRng, rngs::SmallRng};

    use super::*;

    fn value() -> impl Strategy<Value = i64> {
        prop_oneof![
            -20..20_i64,
            any::<i16>().prop_map(i64::from),
            any::<i32>().prop_map(i64::from),
            (any::<i64>(), 0..64).prop_map(|(value, shift)| value >> shift)
        ]
    }

    #[test]
    fn bytes_match_redis() {
        // The expected bytes are the DUMP output of redis-server 7.0.15 after `SADD s 1 2 -3` and after `SADD s 1
        // 65536`, without the type byte and footer.
        let mut set = Intset::new();
        assert!(set.insert(1) && set.insert(2) && set.insert(-3) && !set.insert(2));
        assert_eq!(set.to_bytes(), b"\x02\0\0\0\x03\0\0\0\xfd\xff\x01\0\x02\0");
        let mut set = Intset::new();
        assert!(set.insert(1) && set.insert(65536));
        assert_eq!(set.to_bytes(), b"\x04\0\0\0\x02\0\0\0\x01\0\0\0\0\0\x01\0");
    }

    #[test]
    fn members_take_the_fewest_bytes_before_and_after_loading() {
        for width in 1..8 {
            let limit = 1_i64 << (8 * width - 1);
            for (value, bytes) in [
                (limit - 1, width),
                (-limit, width),
                (limit, width + 1),
                (-limit - 1, width + 1),
            ] {
                let mut set = Intset::new();
                set.insert(value);
                for set in [Intset::from_bytes(&set.to_bytes()).unwrap(), set] {
                    assert_eq!((set.get(0), set.total_bytes()), (Some(value), HEADER + bytes));
                }
            }
        }
    }

    #[test]
    fn damaged_bytes_are_refused() {
        for (bytes, error) in [
            (&b""[..], IntsetError::Size),
            (b"\x02\0\0\0\x01\0\0", IntsetError::Size),
            (b"\x02\0\0\0\x02\0\0\0\x01\0", IntsetError::Size),
            (b"\x03\0\0\0\x00\0\0\0", IntsetError::Width),
            (b"\x02\x01\0\0\0\0\0\0", IntsetError::Width),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff", IntsetError::Size),
            (b"\x02\0\0\0\x02\0\0\0\x02\0\x01\0", IntsetError::Order),
            (b"\x02\0\0\0\x02\0\0\0\x01\0\x01\0", IntsetError::Order),
        ] {
            assert_eq!(Intset::from_bytes(bytes).err(), Some(error), "{bytes:?}");
        }
    }

    #[test]
    fn random_reaches_every_member() {
        let mut set = Intset::new();
        let mut rng = SmallRng::seed_from_u64(1);
        assert_eq!(set.random(&mut rng), None);
        (0..10).for_each(|value| assert!(set.insert(value * 1000)));
        let seen: BTreeSet<_> = (0..1000).filter_map(|_| set.random(&mut rng)).collect();
        assert_eq!(seen.len(), 10);
    }

    proptest! {
        #[test]
        fn behaves_as_a_sorted_set(ops in prop::collection::vec((any::<bool>(), value()), 0..200)) {
            let (mut set, mut model) = (Intset::new(), BTreeSet::new());
            for (add, value) in ops {
                if add {
                    prop_assert_eq!(set.insert(value), model.insert(value));
                } else {
                    prop_assert_eq!(set.remove(value), model.remove(&value));
                }
                prop_assert_eq!(set.contains(value), add);
                prop_assert_eq!(set.len(), model.len());
            }
            prop_assert!(set.iter().eq(model.iter().copied()));
            prop_assert!(set.iter().rev().eq(model.iter().rev().copied()));
            prop_assert_eq!(set.get(0), model.first().copied());
            prop_assert_eq!(set.get(set.len()), None);
            let read = Intset::from_bytes(&set.to_bytes()).unwrap();
            prop_assert_eq!(read.to_bytes(), set.to_bytes());
        }

        #[test]
        fn arbitrary_bytes_never_panic(width in prop::sample::select(vec![0_u32, 2, 3, 4, 8, 16]), len in 0..5_u32, mut tail in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut bytes = [width.to_le_bytes(), len.to_le_bytes()].concat();
            bytes.append(&mut tail);
            if let Ok(set) = Intset::from_bytes(&bytes) {
                prop_assert_eq!(set.iter().count(), set.len());
                prop_assert!(set.iter().all(|value| set.contains(value)));
            }
        }
    }
}
