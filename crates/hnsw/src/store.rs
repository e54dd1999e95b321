//! Stores encoded vectors contiguously.

use std::borrow::Cow;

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

    /// Returns the cosine distance between a query and a stored vector.
    pub fn distance_to(&self, query: &EncodedVector<'_>, id: u32) -> f32 {
        self.format.distance(query, &self.get(id))
    }

    /// Returns the cosine distance between two stored vectors.
    pub fn distance(&self, a: u32, b: u32) -> f32 {
        self.distance_to(&self.get(a), b)
    }
}
