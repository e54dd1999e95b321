//! A byte string that needs no allocation if it is short, as most keys and terms are.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// Maximum length of an inline string, in bytes. This is what fits in the 24 bytes that the type occupies anyway.
const INLINE_BYTES: usize = 22;

/// An immutable byte string. The unused inline bytes are zero, so equal strings have equal representations.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ShortBytes {
    #[non_exhaustive]
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    #[non_exhaustive]
    Shared(Arc<[u8]>),
}

impl ShortBytes {
    #[inline]
    pub(crate) fn new(text: &[u8]) -> Self {
        if text.len() > INLINE_BYTES {
            return Self::Shared(text.into());
        }
        let mut bytes = [0; INLINE_BYTES];
        bytes[..text.len()].copy_from_slice(text);
        Self::Inline {
            len: text.len() as u8,
            bytes,
        }
    }

    /// Returns the size of the allocation, including its two reference counts.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Inline { .. } => 0,
            Self::Shared(bytes) => (2 * size_of::<usize>() + bytes.len()).next_multiple_of(16),
        }
    }

    #[inline]
    fn start(&self) -> u64 {
        match self {
            Self::Inline { bytes, .. } => leading_bytes(bytes),
            Self::Shared(bytes) => leading_bytes(bytes),
        }
    }
}

/// Returns the first 8 bytes of `text` as a zero-padded big-endian number. If the results for two strings differ, they
/// compare in the same order as the strings.
#[inline]
pub(crate) fn leading_bytes(text: &[u8]) -> u64 {
    u64::from_be_bytes(text.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 8];
        padded[..text.len()].copy_from_slice(text);
        padded
    }))
}

impl Default for ShortBytes {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl From<&[u8]> for ShortBytes {
    fn from(text: &[u8]) -> Self {
        Self::new(text)
    }
}

impl Deref for ShortBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Hash for ShortBytes {
    /// Hashes an inline string as two fixed-size integers, which avoids branching on its length.
    #[inline]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        match self {
            Self::Inline { len, bytes } => {
                let [first @ .., _, _, _, _, _, _] = *bytes;
                let [.., a, b, c, d, e, f] = *bytes;
                hasher.write_u128(u128::from_le_bytes(first));
                hasher.write_u64(u64::from_le_bytes([a, b, c, d, e, f, *len, 0]));
            }
            Self::Shared(bytes) => hasher.write(bytes),
        }
    }
}

impl Ord for ShortBytes {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        (self.start().cmp(&other.start())).then_with(|| (**self).cmp(other))
    }
}

impl PartialOrd for ShortBytes {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn compares_like_a_slice(start in vec(0..2_u8, 0..24), left in vec(0..2_u8, 0..4), right in vec(0..2_u8, 0..4)) {
            let (left, right) = ([&start[..], &left].concat(), [&start[..], &right].concat());
            prop_assert_eq!(ShortBytes::new(&left).cmp(&ShortBytes::new(&right)), left.cmp(&right));
            prop_assert_eq!(ShortBytes::new(&left) == ShortBytes::new(&right), left == right);
        }
    }
}
