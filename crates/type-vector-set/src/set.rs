//! The vector set value.
//!
//! Must not know: commands, the RDB encoding.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_base_hnsw::{Graph, VectorFormat, VectorStore};
use holdfast_storage::data::ExtensionCollection;
use holdfast_storage::digest::{Digest, ValueDigest};
use holdfast_storage::types::extension::{Extension, ExtensionValue};
use holdfast_storage::value::ExtensionKind;
use twox_hash::XxHash3_64;

use crate::members::VectorMembers;
use crate::projection::Projection;

/// The allowed range for a vector's number of dimensions.
pub(crate) const DIMENSIONS: RangeInclusive<usize> = 1..=65_536;
/// The valid values of the M option.
pub(crate) const M_RANGE: RangeInclusive<usize> = 4..=4096;
pub(crate) const DEFAULT_M: usize = 16;

/// A set of named vectors, plus an index for similarity search. Each element has one ID, which is used in `members`,
/// `vectors` and `graph`.
#[derive(Clone, Debug)]
pub(crate) struct VectorSet {
    pub(crate) members: VectorMembers,
    pub(crate) vectors: VectorStore,
    pub(crate) graph: Graph,
    pub(crate) projection: Option<Projection>,
    /// The M option with which the set was created.
    pub(crate) m: usize,
    /// The serial number that VINFO reports. It is assigned when this process creates the set. A copy of the set has
    /// the same number as the original.
    pub(crate) uid: u64,
    /// Number of vectors that were loaded or inserted, for VINFO.
    pub(crate) insertions: u64,
}

impl VectorSet {
    pub(crate) fn new(format: VectorFormat, m: usize, projection: Option<Projection>) -> Self {
        static NEXT_UID: AtomicU64 = AtomicU64::new(0);
        let uid = NEXT_UID.fetch_add(1, Ordering::Relaxed);
        Self {
            vectors: VectorStore::new(format),
            graph: Graph::new(m),
            projection,
            m,
            uid,
            ..Self::default()
        }
    }

    pub(crate) fn format(&self) -> VectorFormat {
        self.vectors.format()
    }

    /// Adds or replaces an element, and returns `true` if it is new. A replaced element keeps its attributes unless new
    /// ones are given. `input` is the vector before any projection.
    pub(crate) fn insert(
        &mut self,
        name: &[u8],
        input: &[f32],
        attributes: Option<&[u8]>,
        ef: usize,
    ) -> bool {
        let old = self.members.find(name);
        let old_attributes = old
            .and_then(|id| self.members.attributes(id))
            .unwrap_or_default()
            .to_vec();
        if let Some(id) = old {
            self.remove(id);
        }
        let projected = self.projection.as_ref().map(|projection| projection.apply(input));
        let vector = self.format().encode(projected.as_deref().unwrap_or(input));
        self.vectors.push(&vector);
        self.members.push(name, attributes.unwrap_or(&old_attributes));
        // Derive the node's HNSW level from a hash of its name, so that replicas build the same graph.
        let (hash, from_new) = (XxHash3_64::oneshot(name), self.vectors.query(vector));
        self.graph
            .push(hash, ef, &from_new, &|a, b| self.vectors.distance(a, b));
        self.insertions += 1;
        old.is_none()
    }

    /// Removes an element. The last element takes over the freed ID, as in `Vec::swap_remove`.
    pub(crate) fn remove(&mut self, id: u32) {
        self.graph.swap_remove(id, &|a, b| self.vectors.distance(a, b));
        self.vectors.swap_remove(id);
        self.members.swap_remove(id);
    }

    /// Decodes an element's stored vector. The result may differ from the input of VADD, because quantization and the
    /// REDUCE projection cannot be reversed.
    pub(crate) fn embedding(&self, id: u32) -> Vec<f32> {
        self.format().decode(&self.vectors.get(id))
    }
}

impl Default for VectorSet {
    fn default() -> Self {
        Self {
            members: VectorMembers::new(),
            vectors: VectorStore::new(VectorFormat::default()),
            graph: Graph::new(DEFAULT_M),
            projection: None,
            m: DEFAULT_M,
            uid: 0,
            insertions: 0,
        }
    }
}

impl ExtensionCollection for VectorSet {
    const KIND: ExtensionKind = ExtensionKind::VectorSet;
}

impl ExtensionValue for VectorSet {
    fn kind(&self) -> ExtensionKind {
        Self::KIND
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn elements(&self) -> usize {
        self.members.len() as usize
    }

    fn deep_copy(&self) -> Extension {
        let mut copy = self.clone();
        copy.members.unshare();
        copy.vectors.unshare();
        copy.graph.unshare();
        if let Some(projection) = &mut copy.projection {
            projection.matrix = (*projection.matrix).into();
        }
        Extension::new(copy)
    }

    fn duplicate(&self) -> Extension {
        Extension::new(self.clone())
    }

    fn duplicate_bytes(&self) -> usize {
        /// When a cloned set is first modified, about this many bytes must be copied (copy-on-write).
        const FIRST_WRITE_BYTES: usize = 1 << 20;
        // A set shares its chunks with its clone, but each needs its own pointers to them. Add about one byte per
        // element for these pointers.
        self.memory_usage().min(FIRST_WRITE_BYTES + self.elements())
    }

    fn memory_usage(&self) -> usize {
        let vectors = self.elements() * self.vectors.bytes_per_vector();
        let matrix = self
            .projection
            .as_ref()
            .map_or(0, |projection| size_of_val(&*projection.matrix));
        size_of::<Self>() + matrix + vectors + self.members.memory_usage() + self.graph.bytes()
    }

    fn free_effort(&self) -> usize {
        2 * self.elements() + self.members.with_attributes()
    }

    /// Computes the same digest as Redis 8.8, which omits the graph links and the vector norms.
    fn digest(&self, digest: &mut ValueDigest) {
        let mut header = Digest::default();
        header.mix(self.elements().to_string().as_bytes());
        header.mix(self.format().dimensions.to_string().as_bytes());
        let mut content = Digest::default();
        content.xor(header.as_bytes());
        for id in 0..self.members.len() {
            let mut element = Digest::default();
            element.mix(&self.vectors.get(id).bytes);
            element.mix(self.members.name(id));
            if let Some(attributes) = self.members.attributes(id) {
                element.mix(attributes);
            }
            content.xor(element.as_bytes());
        }
        digest.member(content.as_bytes());
    }
}

/// Decodes little-endian floats. Returns `None` if the last one is incomplete.
pub(crate) fn floats(bytes: &[u8]) -> Option<Vec<f32>> {
    let (floats, rest) = bytes.as_chunks();
    rest.is_empty()
        .then(|| floats.iter().copied().map(f32::from_le_bytes).collect())
}
