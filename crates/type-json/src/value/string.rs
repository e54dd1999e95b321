//! A 16-byte string type for string values and member names. Short strings are stored inline.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arcstr::ArcStr;
use holdfast_storage::encoding::size_class::round_up;

use super::REFERENCE_COUNT_BYTES;

const MAX_INLINE_BYTES: usize = 14;
/// Minimum length, in bytes, at which appending to a string reserves spare capacity. The spare capacity makes repeated
/// appends take linear time.
const MIN_GROWABLE_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub(crate) enum JsonString {
    Inline {
        len: u8,
        bytes: [u8; MAX_INLINE_BYTES],
    },
    /// One allocation without spare capacity.
    Exact(ArcStr),
    Growable(Arc<String>),
}

impl JsonString {
    pub(crate) fn new(text: &str) -> Self {
        if text.len() > MAX_INLINE_BYTES {
            return Self::Exact(text.into());
        }
        let mut bytes = [0; MAX_INLINE_BYTES];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Self::Inline {
            len: text.len() as u8,
            bytes,
        }
    }

    /// Returns the size of the allocation that [`JsonString::new`] makes for `text`, in bytes.
    pub(super) fn heap_bytes_of(text: &str) -> usize {
        if text.len() > MAX_INLINE_BYTES {
            round_up(REFERENCE_COUNT_BYTES + text.len())
        } else {
            0
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Inline { .. } => {
                str::from_utf8(self.as_bytes()).expect("the bytes were copied from a string")
            }
            Self::Exact(text) => text,
            Self::Growable(text) => text,
        }
    }

    /// Returns the bytes. This is faster than [`JsonString::as_str`], which must validate an inline string.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Exact(text) => text.as_bytes(),
            Self::Growable(text) => text.as_bytes(),
        }
    }

    pub(crate) fn append(&mut self, suffix: &str) {
        if let Self::Growable(text) = self {
            return Arc::make_mut(text).push_str(suffix);
        }
        let text = [self.as_str(), suffix].concat();
        *self = if text.len() < MIN_GROWABLE_BYTES {
            Self::new(&text)
        } else {
            Self::Growable(Arc::new(text))
        };
    }

    /// Keeps the first `len` bytes, which must end with a whole character.
    pub(crate) fn truncate(&mut self, len: usize) {
        match self {
            Self::Growable(text) if len >= MIN_GROWABLE_BYTES => Arc::make_mut(text).truncate(len),
            Self::Inline { .. } | Self::Exact(_) | Self::Growable(_) => {
                *self = Self::new(&self.as_str()[..len])
            }
        }
    }

    /// Returns the heap usage in bytes, without the spare capacity of a string that was appended to.
    pub(crate) fn heap_bytes(&self) -> usize {
        Self::heap_bytes_of(self.as_str())
    }
}

impl PartialEq for JsonString {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for JsonString {}

impl Hash for JsonString {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl Borrow<[u8]> for JsonString {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}
