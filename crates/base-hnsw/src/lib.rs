//! Approximate nearest neighbor search with a hierarchical navigable small world (HNSW) graph.
//!
//! [`Graph`] stores only links and gets distances from its caller, so it works with any metric. [`VectorStore`] holds
//! quantized vectors and measures cosine distances. Both are deterministic, and their clones are copy-on-write.
//!
//! Source: Malkov and Yashunin, <https://arxiv.org/abs/1603.09320>. ADR 0035 lists the differences from that paper.
//!
//! Must not know: keys, commands, file formats.

#![forbid(unsafe_code)]

mod graph;
pub mod kernels;
mod rows;
mod store;
mod vector;

pub use graph::{Graph, GraphError, GraphFilter, GraphQuery, MAX_LEVEL, Neighbor, NodeLinks, PairDistance};
pub use rows::SharedRows;
pub use store::VectorStore;
pub use vector::{EncodedVector, Quantization, VectorFormat};
