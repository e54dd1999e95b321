//! Implements the interface that lets the keyspace store a sparse array.
//!
//! Must not know: commands, RDB.

use holdfast_storage::data::ExtensionCollection;
use holdfast_storage::digest::ValueDigest;
use holdfast_storage::types::extension::{Extension, ExtensionValue};
use holdfast_storage::value::ExtensionKind;

use crate::array::SparseArray;

/// Approximate size of the B-tree's root node.
const ROOT_BYTES: usize = 192;
/// DEBUG DIGEST matches Redis only for arrays with at most this many empty slots. Redis hashes every empty slot, which
/// takes too long for a very sparse array.
const MAX_DIGESTED_EMPTY_SLOTS: u64 = 1 << 20;

impl ExtensionCollection for SparseArray {
    const KIND: ExtensionKind = ExtensionKind::Array;
}

impl ExtensionValue for SparseArray {
    fn kind(&self) -> ExtensionKind {
        Self::KIND
    }

    fn encoding(&self) -> &'static str {
        "sliced-array"
    }

    fn elements(&self) -> usize {
        self.count()
    }

    fn deep_copy(&self) -> Extension {
        let mut copy = self.clone();
        copy.unshare();
        Extension::new(copy)
    }

    fn duplicate(&self) -> Extension {
        Extension::new(self.clone())
    }

    fn memory_usage(&self) -> usize {
        size_of::<Self>() + ROOT_BYTES + self.chunk_bytes()
    }

    fn free_effort(&self) -> usize {
        self.chunks().len()
    }

    fn digest(&self, digest: &mut ValueDigest) {
        let hash_empty_slots = self.len() - self.count() as u64 <= MAX_DIGESTED_EMPTY_SLOTS;
        let mut next = 0;
        for (index, value) in self.iter() {
            if hash_empty_slots {
                (next..index).for_each(|_| digest.item(b"(null)"));
            } else {
                digest.item(&index.to_be_bytes());
            }
            digest.item(value);
            next = index + 1;
        }
    }
}
