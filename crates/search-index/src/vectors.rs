//! The vectors of one field in one partition.
//!
//! Each distinct vector is one *node*, which any number of documents share. A graph with a node per document would
//! trap searches among the copies of a frequent vector, such as a placeholder of zeros.
//!
//! Must not know: other fields, the query language.

mod collector;
mod restore;
mod saved;
mod search;
mod space;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use restore::{MatchedGraph, SavePosition};
pub(crate) use saved::GraphKey;
pub use saved::{SavedGraphError, SavedGraphs};

use std::hash::BuildHasher;
use std::ops::ControlFlow;

use holdfast_base_hnsw::{Graph, GraphQuery};
use holdfast_search_query::schema::{HnswOptions, VectorOptions};
use roaring::RoaringBitmap;

use self::restore::GraphRestore;
use self::search::VectorSearch;
use self::space::VectorSpace;
use self::table::VectorTable;
use crate::{FieldInput, QueryDeadline, QueryTimeout};

/// Upper limit of EF_CONSTRUCTION. An insertion has no deadline, and it runs while the key is locked.
const MAX_EF_CONSTRUCTION: usize = 4096;

/// The vectors of one document, checked and in their stored form.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct DocumentVectors(Vec<u8>);

impl DocumentVectors {
    /// Checks and converts a field's value. Returns `None` if it has no vector, and a message if it is invalid.
    pub(crate) fn prepare(options: &VectorOptions, input: &FieldInput<'_>) -> Result<Option<Self>, String> {
        let space = VectorSpace::new(options);
        let mut rows = Vec::new();
        match input {
            FieldInput::Missing => {}
            FieldInput::Bytes(blob) => rows = space.row(space.check_blob(blob)?),
            FieldInput::Vectors(vectors) => {
                for numbers in vectors {
                    rows.extend(space.row(&space.encode(numbers)?));
                }
            }
            FieldInput::Strings(_) | FieldInput::Numbers(_) => {
                return Err("Invalid vector: expected an array of numbers".into());
            }
        }
        Ok((!rows.is_empty()).then_some(Self(rows)))
    }

    /// Returns the size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// A FLAT or HNSW index. A document may have several vectors, and its distance is that of the nearest one.
#[derive(Debug)]
pub(crate) struct VectorIndex {
    space: VectorSpace,
    table: VectorTable,
    /// The graph over the table's nodes, or `None` for FLAT. During a restore, it has only the first nodes.
    hnsw: Option<(Graph, HnswOptions)>,
    restore: Option<Box<GraphRestore>>,
    /// The seed is random, so that a client cannot choose the levels of nodes by choosing vectors.
    level_hasher: foldhash::quality::RandomState,
}

impl VectorIndex {
    pub(crate) fn new(options: &VectorOptions) -> Self {
        let space = VectorSpace::new(options);
        Self {
            table: VectorTable::new(space.row_bytes()),
            space,
            hnsw: options.hnsw.map(|hnsw| (Graph::new(hnsw.m), hnsw)),
            restore: None,
            level_hasher: Default::default(),
        }
    }

    /// Replaces or removes a document's vectors. Does nothing if they are unchanged.
    pub(crate) fn set(&mut self, document: u32, vectors: Option<DocumentVectors>) {
        let rows = vectors.map(|vectors| vectors.0).unwrap_or_default();
        let mut ids = table::VectorIds::new();
        for row in rows.chunks_exact(self.space.row_bytes()) {
            let (id, is_new) = self.table.acquire(row, document);
            ids.push(id);
            if is_new {
                self.link_next();
            }
        }
        for id in self.table.replace_ids(document, ids) {
            if let Some(node) = self.table.release(id, document) {
                self.remove(node);
            }
        }
    }

    /// Returns the `count` nearest documents and their distances, nearest first. If `among` is set, only those
    /// documents are considered.
    ///
    /// Documents that tie with the last result are also returned, so that the caller can break the tie by key.
    pub(crate) fn nearest(
        &self,
        query: &[u8],
        count: usize,
        ef: Option<usize>,
        among: Option<&RoaringBitmap>,
        deadline: &QueryDeadline,
    ) -> Result<Vec<(u32, f64)>, QueryTimeout> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let search = VectorSearch::new(&self.space, &self.table, query, among, deadline);
        if let Some((graph, options)) = self.complete_graph()
            && let Some(found) = search.nearest_in_graph(graph, count, ef.unwrap_or(options.ef_runtime))?
        {
            return Ok(found);
        }
        search.scan(count, f64::INFINITY)
    }

    /// Returns the result of [`Self::nearest`] without using the graph. `count` must not be 0.
    pub(crate) fn exactly_nearest(
        &self,
        query: &[u8],
        count: usize,
        among: Option<&RoaringBitmap>,
        deadline: &QueryDeadline,
    ) -> Result<Vec<(u32, f64)>, QueryTimeout> {
        VectorSearch::new(&self.space, &self.table, query, among, deadline).scan(count, f64::INFINITY)
    }

    /// Returns the documents within `radius` with their distances, in any order.
    pub(crate) fn within(
        &self,
        query: &[u8],
        radius: f64,
        epsilon: Option<f64>,
        deadline: &QueryDeadline,
    ) -> Result<Vec<(u32, f64)>, QueryTimeout> {
        // Round `radius` like the distances, because a client may pass a distance from an earlier reply, which has
        // fewer digits than an `f64`.
        let radius = self.space.round(radius);
        let search = VectorSearch::new(&self.space, &self.table, query, None, deadline);
        if let Some((graph, options)) = self.complete_graph()
            && let Some(found) = search.range_in_graph(graph, radius, epsilon.unwrap_or(options.epsilon))?
        {
            return Ok(found);
        }
        search.scan(usize::MAX, radius)
    }

    /// Returns the memory usage in bytes, in constant time.
    pub(crate) fn bytes(&self) -> usize {
        self.table.bytes() + self.hnsw.as_ref().map_or(0, |(graph, _)| graph.bytes())
    }

    /// Returns the graph if it has all nodes.
    fn complete_graph(&self) -> Option<&(Graph, HnswOptions)> {
        (self.hnsw.as_ref()).filter(|(graph, _)| graph.node_count() as usize == self.table.node_count())
    }

    /// Adds the first node that the graph lacks. Returns `false` if there is none, or if a saved graph is awaited.
    fn link_next(&mut self) -> bool {
        let must_wait = self.awaits_graph() || self.complete_graph().is_some();
        let Some((graph, options)) = self.hnsw.as_mut().filter(|_| !must_wait) else {
            return false;
        };
        let node = graph.node_count();
        let query = |node| NodeQuery::new(&self.space, &self.table, node);
        let ef = options.ef_construction.min(MAX_EF_CONSTRUCTION);
        let level_hash = self.level_hasher.hash_one(self.table.id(node));
        graph.push(level_hash, ef, &query(node), &|a, b| query(a).distance(b));
        true
    }

    fn remove(&mut self, mut node: u32) {
        if let Some((graph, _)) = self.hnsw.as_mut().filter(|(graph, _)| node < graph.node_count()) {
            graph.swap_remove(node, &|a, b| {
                NodeQuery::new(&self.space, &self.table, a).distance(b)
            });
            // The graph has moved its own last node, which is not the table's last node during a restore.
            let moved = graph.node_count();
            if moved as usize + 1 < self.table.node_count() {
                self.table.swap(node, moved);
                node = moved;
            }
        }
        self.table.swap_remove(node);
    }
}

/// Measures distances from a stored vector.
struct NodeQuery<'a> {
    space: &'a VectorSpace,
    table: &'a VectorTable,
    row: &'a [u8],
}

impl<'a> NodeQuery<'a> {
    fn new(space: &'a VectorSpace, table: &'a VectorTable, node: u32) -> Self {
        let row = table.row(node);
        Self { space, table, row }
    }
}

impl GraphQuery for NodeQuery<'_> {
    fn distance(&self, node: u32) -> f32 {
        self.space.distance(self.row, self.table.row(node)) as f32
    }

    fn prepare(&self, nodes: &[u32]) -> ControlFlow<()> {
        self.table.prefetch(nodes);
        ControlFlow::Continue(())
    }
}
