//! The hash function for fields and members. The process picks one random seed on first use, so that an attacker cannot
//! choose inputs that all land in the same bucket.
//!
//! Must not know: the meaning of the bytes.

use std::hash::{BuildHasher, Hasher};
use std::sync::OnceLock;

use foldhash::fast::SeedableRandomState;

static STATE: OnceLock<SeedableRandomState> = OnceLock::new();

/// Returns the 64-bit hash of a field or member. It is stable for the lifetime of the process.
#[inline]
pub fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = STATE.get_or_init(SeedableRandomState::random).build_hasher();
    hasher.write(bytes);
    hasher.finish()
}

/// Returns the tag stored with each entry: the top byte of the hash. The tag is independent of the bucket index as long
/// as there are fewer than 2^56 buckets.
#[inline]
pub(super) fn tag(hash: u64) -> u8 {
    (hash >> 56) as u8
}
