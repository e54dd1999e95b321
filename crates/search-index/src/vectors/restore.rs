//! Saves the graph of a field, and gives loaded vectors their saved links (ADR 0065).
//!
//! 1. While the index is filled, vectors are only stored.
//! 2. The saved links between vectors that exist become the graph.
//! 3. The neighbors of each saved vector that does not exist are linked to each other, as after a removal.
//! 4. The vectors that are not in the graph are inserted.
//!
//! Writers may change the vectors between any two steps.
//!
//! Must not know: files, locks, other fields.

use std::sync::Arc;

use foldhash::HashMap;
use holdfast_base_hnsw::{Graph, GraphQuery, MAX_LEVEL, NodeLinks};

use super::saved::{GraphKey, SavedGraph, SavedGraphError, SavedNode, stable_hash, write_chunk};
use super::table::VectorId;
use super::{NodeQuery, VectorIndex};

/// Mending this many lost links takes about as long as one insertion.
const LOST_LINKS_PER_INSERTION: usize = 64;

/// The state of a field until step 3 has ended.
#[derive(Debug)]
pub(super) struct GraphRestore {
    saved: Arc<SavedGraph>,
    /// The work of step 3, sorted. `None` before step 2.
    lost_links: Option<Vec<LostLink>>,
}

/// A saved link to a vector that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LostLink {
    /// The layer, and the saved ID of the missing vector.
    target: (u8, VectorId),
    /// The current ID of the vector that has the link.
    source: VectorId,
}

/// The result of [`VectorIndex::match_graph`].
#[derive(Debug)]
pub(crate) struct MatchedGraph {
    graph: Graph,
    swaps: Vec<(u32, u32)>,
    lost_links: Vec<LostLink>,
}

/// How much of a field's graph has been saved.
#[derive(Debug)]
pub(crate) enum SavePosition {
    /// The nodes from this number up have been saved.
    Below(u32),
    /// The field was still being restored, so its saved graph is saved again. Holds the number of chunks done.
    Copying(Arc<SavedGraph>, usize),
}

impl VectorIndex {
    /// Returns the next chunk of the graph, or `None` at its end. `position` must be `None` in the first call.
    pub(crate) fn save_chunk(&self, key: GraphKey, position: &mut Option<SavePosition>) -> Option<Vec<u8>> {
        let start = || match &self.restore {
            Some(restore) => SavePosition::Copying(Arc::clone(&restore.saved), 0),
            None => SavePosition::Below(u32::MAX),
        };
        match position.get_or_insert_with(start) {
            SavePosition::Below(below) => write_chunk(key, &self.hnsw.as_ref()?.0, &self.table, below),
            SavePosition::Copying(saved, done) => {
                *done += 1;
                saved.chunks.get(*done - 1).cloned()
            }
        }
    }

    /// Starts step 1. The index must be empty.
    pub(crate) fn await_graph(&mut self, saved: Arc<SavedGraph>) {
        self.restore = Some(Box::new(GraphRestore {
            saved,
            lost_links: None,
        }));
    }

    /// Returns `true` during step 1.
    pub(crate) fn awaits_graph(&self) -> bool {
        (self.restore.as_ref()).is_some_and(|restore| restore.lost_links.is_none())
    }

    /// Prepares step 2, in time linear in the number of links. Returns `None` unless the index awaits its graph.
    pub(crate) fn match_graph(&self) -> Option<Result<MatchedGraph, SavedGraphError>> {
        let (restore, (_, options)) = (self.restore.as_ref()?, self.hnsw.as_ref()?);
        let matched = || self.translate_links(&self.find_saved_nodes(&restore.saved)?, options.m);
        self.awaits_graph().then(matched)
    }

    /// Performs step 2. The vectors must not have changed since [`Self::match_graph`]. Returns the number of vectors
    /// that have kept their links. After an error, step 4 inserts all vectors.
    pub(crate) fn install_graph(
        &mut self,
        matched: Result<MatchedGraph, SavedGraphError>,
    ) -> Result<usize, SavedGraphError> {
        let (restore, matched) = (self.restore.take(), matched?);
        let count = matched.graph.node_count() as usize;
        if let (Some(mut restore), Some((graph, _))) = (restore, &mut self.hnsw) {
            *graph = matched.graph;
            matched.swaps.iter().for_each(|&(a, b)| self.table.swap(a, b));
            if !matched.lost_links.is_empty() {
                restore.lost_links = Some(matched.lost_links);
                self.restore = Some(restore);
            }
        }
        Ok(count)
    }

    /// Does a small part of step 3 or 4. Returns `false` if there is nothing to do.
    pub(crate) fn continue_restore(&mut self) -> bool {
        self.mend_gap() || self.link_next()
    }

    /// Returns the remaining work of steps 3 and 4, as a number of insertions.
    pub(crate) fn restore_work(&self) -> usize {
        let lost_links = self.restore.iter().flat_map(|restore| &restore.lost_links);
        let lost_links: usize = lost_links.map(Vec::len).sum();
        let linked = (self.hnsw.as_ref()).map(|(graph, _)| graph.node_count() as usize);
        lost_links.div_ceil(LOST_LINKS_PER_INSERTION)
            + linked.map_or(0, |linked| self.table.node_count() - linked)
    }

    /// Returns the saved node for each node of the table.
    fn find_saved_nodes<'s>(
        &self,
        saved: &'s SavedGraph,
    ) -> Result<Vec<Option<SavedNode<'s>>>, SavedGraphError> {
        let nodes = 0..self.table.node_count() as u32;
        let by_hash = HashMap::from_iter(nodes.map(|node| (stable_hash(self.table.row(node)), node)));
        let mut found = vec![None; self.table.node_count()];
        saved.for_each_node(|saved| {
            if let Some(&node) = by_hash.get(&saved.hash) {
                found[node as usize] = Some(saved);
            }
        })?;
        Ok(found)
    }

    fn translate_links(
        &self,
        saved: &[Option<SavedNode<'_>>],
        m: usize,
    ) -> Result<MatchedGraph, SavedGraphError> {
        let ids = (0_u32..)
            .zip(saved)
            .filter_map(|(node, saved)| Some(((*saved)?.id, node)));
        let by_saved_id = HashMap::from_iter(ids);
        let (limits, mut lost_links, mut kept_links) = (Graph::new(m), Vec::new(), 0);
        // Limits the memory that a forged graph can take with links on many layers.
        let max_lost_links = saved.len() * limits.max_links(0);
        let mut nodes = Vec::with_capacity(saved.len());
        for (node, saved) in (0..).zip(saved) {
            let layers = (0..=MAX_LEVEL).zip(saved.iter().flat_map(|saved| saved.layers()));
            let mut layers = layers.map(|(layer, ids)| {
                let ids = ids.take(limits.max_links(layer));
                let mut links = Vec::with_capacity(ids.len());
                for id in ids {
                    match by_saved_id.get(&id) {
                        Some(&target) => links.push(target),
                        None => lost_links.push(LostLink {
                            target: (layer as u8, id),
                            source: self.table.id(node),
                        }),
                    }
                }
                kept_links += links.len();
                links.into_boxed_slice()
            });
            let base = layers.next().unwrap_or_default();
            let upper = layers.collect();
            nodes.push(NodeLinks { base, upper });
            if lost_links.len() > max_lost_links {
                return Err(SavedGraphError::Outdated);
            }
        }
        if by_saved_id.is_empty() || lost_links.len() > kept_links {
            return Err(SavedGraphError::Outdated);
        }
        drop(by_saved_id);
        lost_links.sort_unstable();
        let (graph, swaps) = Graph::salvage(m, nodes);
        Ok(MatchedGraph {
            graph,
            swaps,
            lost_links,
        })
    }

    /// Links the neighbors of one missing vector to each other. Returns `false` if there is no such vector.
    fn mend_gap(&mut self) -> bool {
        let lost_links = (self.restore.as_mut()).and_then(|restore| restore.lost_links.as_mut());
        let (Some(lost_links), Some((graph, _))) = (lost_links, &mut self.hnsw) else {
            return false;
        };
        let target = lost_links.last().map(|link| link.target).unwrap_or_default();
        let layer = usize::from(target.0);
        let gap = std::iter::from_fn(|| lost_links.pop_if(|link| link.target == target));
        let sources = gap.take(graph.max_links(layer));
        let neighbors = sources.filter_map(|link| self.table.node(link.source)).collect();
        graph.bridge(neighbors, layer, &|a, b| {
            NodeQuery::new(&self.space, &self.table, a).distance(b)
        });
        if lost_links.is_empty() {
            self.restore = None;
        }
        true
    }
}
