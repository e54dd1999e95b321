//! Runs one vector query, as a graph search or as an exact scan.
//!
//! A graph search gets a budget equal to the cost of a scan. If it exceeds the budget, the query falls back to a scan,
//! so no query costs much more than two scans.

use std::cell::Cell;
use std::ops::ControlFlow;

use holdfast_base_hnsw::{Graph, GraphFilter, GraphQuery, Neighbor};
use roaring::RoaringBitmap;

use super::collector::NearestDocuments;
use super::space::VectorSpace;
use super::table::VectorTable;
use crate::{QueryDeadline, QueryTimeout};

/// Maximum number of candidate vectors for which a scan is always used. At this size, a scan is exact and about as fast
/// as a graph search.
const ALWAYS_SCANNED: usize = 512;

/// Cost of reading a vector at a random position, relative to a sequential read.
const RANDOM_READ_COST: usize = 3;

/// Number of vector bytes compared per unit of work in `QueryDeadline::spend`.
const BYTES_PER_WORK: usize = 512;

/// The number of vectors that a scan prefetches at once.
const SCAN_BATCH: usize = 32;

/// Initial `ef` (the size of the HNSW candidate list) for a range search.
const FIRST_RANGE_EF: usize = 32;

/// The factor by which `ef` grows when a graph search is repeated.
const EF_GROWTH: usize = 4;

type FoundDocuments = Vec<(u32, f64)>;

pub(super) struct VectorSearch<'a> {
    space: &'a VectorSpace,
    table: &'a VectorTable,
    query: Vec<u8>,
    among: Option<&'a RoaringBitmap>,
    deadline: &'a QueryDeadline,
    /// The estimated number of nodes that pass the filter.
    matching: usize,
    /// The number of distances that graph searches may still compute. `None` once the budget or the time has run out.
    budget: Cell<Option<usize>>,
}

impl<'a> VectorSearch<'a> {
    pub(super) fn new(
        space: &'a VectorSpace,
        table: &'a VectorTable,
        query: &[u8],
        among: Option<&'a RoaringBitmap>,
        deadline: &'a QueryDeadline,
    ) -> Self {
        let nodes = table.node_count();
        let nodes_per_document = (nodes as f64 / table.document_count().max(1) as f64).max(1.0);
        let matching = among.map_or(nodes, |among| (among.len() as f64 * nodes_per_document) as usize);
        Self {
            space,
            table,
            query: space.row(query),
            among,
            deadline,
            matching: matching.min(nodes),
            budget: Cell::new(Some(matching.min(nodes / RANDOM_READ_COST))),
        }
    }

    /// Returns at least `count` near documents, or `None` if the caller must scan instead.
    pub(super) fn nearest_in_graph(
        &self,
        graph: &Graph,
        count: usize,
        ef: usize,
    ) -> Result<Option<FoundDocuments>, QueryTimeout> {
        let mut ef = ef.max(count);
        while let Some(nodes) = self.search_graph(graph, ef) {
            let found = self.collect(&nodes, NearestDocuments::new(count, f64::INFINITY))?;
            if found.len() >= count {
                return Ok(Some(found));
            }
            // Too few documents were found, because several nodes belong to the same document. Retry with a larger
            // `ef`.
            ef = ef.saturating_mul(EF_GROWTH);
        }
        Ok(None)
    }

    /// Returns the documents within `radius`, or `None` if the caller must scan instead.
    pub(super) fn range_in_graph(
        &self,
        graph: &Graph,
        radius: f64,
        epsilon: f64,
    ) -> Result<Option<FoundDocuments>, QueryTimeout> {
        let boundary = radius + radius.abs() * epsilon;
        let mut ef = FIRST_RANGE_EF;
        while let Some(nodes) = self.search_graph(graph, ef) {
            // An HNSW search is least accurate for its farthest results, so accept the results only if the farther half
            // lies beyond the boundary.
            if nodes
                .get(ef / 2)
                .is_some_and(|node| f64::from(node.distance) > boundary)
            {
                return self
                    .collect(&nodes, NearestDocuments::new(usize::MAX, radius))
                    .map(Some);
            }
            ef = ef.saturating_mul(EF_GROWTH);
        }
        Ok(None)
    }

    /// Finds the `count` nearest documents within `radius` by brute force, plus any that tie with the last result.
    pub(super) fn scan(&self, count: usize, radius: f64) -> Result<FoundDocuments, QueryTimeout> {
        let mut nearest = NearestDocuments::new(count, radius);
        match self.among {
            Some(among) if among.len() as usize * RANDOM_READ_COST < self.table.document_count() => {
                self.scan_documents(among, &mut nearest)?;
            }
            _ => (0..self.table.node_count() as u32).try_for_each(|node| self.offer(node, &mut nearest))?,
        }
        Ok(nearest.finish())
    }

    fn scan_documents(
        &self,
        among: &RoaringBitmap,
        nearest: &mut NearestDocuments,
    ) -> Result<(), QueryTimeout> {
        let (mut documents, mut nodes) = (Vec::new(), Vec::new());
        let mut remaining = among.iter().peekable();
        while let Some(document) = remaining.next() {
            self.deadline.spend(1)?;
            nodes.extend(self.table.nodes_of(document));
            documents.resize(nodes.len(), document);
            if nodes.len() >= SCAN_BATCH || remaining.peek().is_none() {
                self.table.prefetch(&nodes);
                for (document, node) in documents.drain(..).zip(nodes.drain(..)) {
                    self.spend(1)?;
                    nearest.offer(document, self.distance_to(node));
                }
            }
        }
        Ok(())
    }

    /// Returns up to `ef` matching nodes. Returns `None` if a scan is cheaper or the time is up.
    fn search_graph(&self, graph: &Graph, ef: usize) -> Option<Vec<Neighbor>> {
        if self.matching <= ALWAYS_SCANNED {
            return None;
        }
        // Estimate the nodes to expand: about `ef` that pass the filter, plus the rejected nodes that are equally
        // close.
        let expansions = ef.saturating_mul(self.table.node_count()) / self.matching;
        if expansions.saturating_mul(graph.capacity(0)) > self.budget.get()? {
            return None;
        }
        let filter = GraphFilter {
            accepts: &|node| self.among.is_none_or(|among| self.table.is_used_by(node, among)),
            ..GraphFilter::NONE
        };
        let nodes = graph.search(self, ef, filter);
        self.budget.get().map(|_| nodes)
    }

    /// Maps `nodes` to their documents. Recomputes each distance, because the graph's distances have only `f32`
    /// precision.
    fn collect(
        &self,
        nodes: &[Neighbor],
        mut nearest: NearestDocuments,
    ) -> Result<FoundDocuments, QueryTimeout> {
        nodes
            .iter()
            .try_for_each(|node| self.offer(node.id, &mut nearest))?;
        Ok(nearest.finish())
    }

    /// Adds to `nearest` each document that has the vector of `node` and passes the filter.
    fn offer(&self, node: u32, nearest: &mut NearestDocuments) -> Result<(), QueryTimeout> {
        self.spend(1)?;
        let distance = self.distance_to(node);
        if !nearest.is_in_range(distance) {
            return Ok(());
        }
        self.table.try_for_each_document(node, |document| {
            if self.among.is_none_or(|among| among.contains(document)) {
                nearest.offer(document, distance);
            }
            self.deadline.spend(1)
        })
    }

    #[inline]
    fn distance_to(&self, node: u32) -> f64 {
        self.space.distance(&self.query, self.table.row(node))
    }

    fn spend(&self, distances: usize) -> Result<(), QueryTimeout> {
        self.deadline
            .spend(distances * self.query.len().div_ceil(BYTES_PER_WORK))
    }
}

impl GraphQuery for VectorSearch<'_> {
    fn distance(&self, node: u32) -> f32 {
        self.distance_to(node) as f32
    }

    fn prepare(&self, nodes: &[u32]) -> ControlFlow<()> {
        let budget = self
            .budget
            .get()
            .and_then(|budget| budget.checked_sub(nodes.len()));
        // A timeout only clears the budget here. The caller then falls back to a scan, which reports the timeout.
        self.budget
            .set(budget.filter(|_| self.spend(nodes.len()).is_ok()));
        if self.budget.get().is_none() {
            return ControlFlow::Break(());
        }
        self.table.prefetch(nodes);
        ControlFlow::Continue(())
    }
}
