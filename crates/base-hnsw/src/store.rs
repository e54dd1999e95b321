//! Stores encoded vectors contiguously.

use std::borrow::Cow;
use std::ops::ControlFlow;

use crate::graph::GraphQuery;
use crate::rows::SharedRows;
use crate::vector::{EncodedVector, VectorFormat};

const CHUNK_BYTES: usize = 64 << 10;

/// Size of the `norm` and `range` fields, which are stored before each vector's components.
const HEADER_BYTES: usize = 8;

/// Vectors of one format, indexed by graph node ID.
#[derive(Clone, Debug)]
pub struct VectorStore {
    format: VectorFormat,
    rows: SharedRows<u8>,
}

impl VectorStore {
    /// Creates an empty store.
    pub fn new(format: VectorFormat) -> Self {
        Self {
            format,
            rows: SharedRows::new(HEADER_BYTES + format.encoded_len(), CHUNK_BYTES),
        }
    }

    /// Copies the memory that this store shares with a clone.
    pub fn unshare(&mut self) {
        self.rows.unshare();
    }

    /// Returns the format of the vectors.
    pub fn format(&self) -> VectorFormat {
        self.format
    }

    /// Returns the memory usage of one vector in bytes.
    pub fn bytes_per_vector(&self) -> usize {
        HEADER_BYTES + self.format.encoded_len()
    }

    /// Borrows a vector, which must exist.
    #[inline]
    pub fn get(&self, id: u32) -> EncodedVector<'_> {
        let (header, bytes) = self.rows.row(id).split_at(HEADER_BYTES);
        let field = |index: usize| f32::from_le_bytes(header.as_chunks().0[index]);
        EncodedVector {
            bytes: Cow::Borrowed(bytes),
            norm: field(0),
            range: field(1),
        }
    }

    /// Appends a vector, which must have the store's format.
    pub fn push(&mut self, vector: &EncodedVector<'_>) {
        let header = [vector.norm, vector.range].map(f32::to_le_bytes);
        self.rows
            .push(header.as_flattened().iter().chain(&*vector.bytes).copied());
    }

    /// Removes a vector. The last vector takes over the freed ID, as in `Vec::swap_remove`.
    pub fn swap_remove(&mut self, id: u32) {
        self.rows.swap_remove(id);
    }

    /// Returns a query that measures cosine distances from `vector` to the stored vectors.
    pub fn query<'a>(&'a self, vector: EncodedVector<'a>) -> impl GraphQuery + 'a {
        StoreQuery { store: self, vector }
    }

    /// Returns the cosine distance between two stored vectors.
    pub fn distance(&self, a: u32, b: u32) -> f32 {
        self.format.distance(&self.get(a), &self.get(b))
    }
}

struct StoreQuery<'a> {
    store: &'a VectorStore,
    vector: EncodedVector<'a>,
}

impl GraphQuery for StoreQuery<'_> {
    fn distance(&self, id: u32) -> f32 {
        self.store.format.distance(&self.vector, &self.store.get(id))
    }

    fn prepare(&self, ids: &[u32]) -> ControlFlow<()> {
        self.store.rows.prefetch(ids);
        ControlFlow::Continue(())
    }
}
