//! The layered graph and its invariants.
//!
//! - Node IDs are dense: they run from 0 to the number of nodes minus 1.
//! - Every link exists in both directions, so a removal finds all references to a node.
//! - No insertion or removal disconnects a layer, so a search can reach every node.
//! - The links are the only state. A graph that is rebuilt from them behaves exactly like the original.

mod insert;
mod load;
mod prune;
mod remove;
mod salvage;
mod search;
#[cfg(test)]
mod tests;
mod visited;

pub use load::GraphError;
pub use search::{GraphFilter, GraphQuery, Neighbor};

use std::cmp::Reverse;

use self::visited::VisitedNodes;
use crate::rows::SharedRows;

/// The highest layer that a node can be in.
pub const MAX_LEVEL: usize = 16;

/// Upper limit of `m`, the number of links per node. Insertion time grows at least quadratically with `m`.
const MAX_M: usize = 128;

/// Size of a copy-on-write chunk of nodes. It is small, because one insertion may copy dozens of chunks.
const CHUNK_BYTES: usize = 4 << 10;

/// A function that returns the distance between two nodes. The distance must be symmetric and never NaN.
pub type PairDistance<'a> = &'a dyn Fn(u32, u32) -> f32;

/// An HNSW graph. Methods panic if they are given a node or a layer that does not exist.
#[derive(Clone, Debug)]
pub struct Graph {
    nodes: SharedRows<NodeLinks>,
    m: usize,
    /// The node at which searches start: the one with the lowest ID in the top layer.
    entry: Option<u32>,
    /// The sum of [`Self::node_bytes`] over all nodes.
    bytes: usize,
    /// True if the graph was loaded with a disconnected upper layer, in which some nodes cannot reach each other.
    has_split_layer: bool,
}

/// The IDs of a node's neighbors in each of its layers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLinks {
    /// The neighbors in layer 0.
    pub base: Box<[u32]>,
    /// The neighbors in layers 1 and above. Most nodes have no such layers.
    pub upper: Box<[Box<[u32]>]>,
}

impl NodeLinks {
    #[inline]
    fn layer(&self, layer: usize) -> &[u32] {
        if layer == 0 {
            &self.base
        } else {
            &self.upper[layer - 1]
        }
    }

    fn layer_mut(&mut self, layer: usize) -> &mut Box<[u32]> {
        if layer == 0 {
            &mut self.base
        } else {
            &mut self.upper[layer - 1]
        }
    }
}

impl Graph {
    /// Creates an empty graph. The soft limit on a node's links is `2 * m` in layer 0, and `m` in the other layers. `m`
    /// is clamped to `4..=128`.
    pub fn new(m: usize) -> Self {
        Self {
            nodes: SharedRows::new(1, CHUNK_BYTES),
            m: m.clamp(4, MAX_M),
            entry: None,
            bytes: 0,
            has_split_layer: false,
        }
    }

    /// Copies the memory that this graph shares with a clone.
    pub fn unshare(&mut self) {
        self.nodes.unshare();
    }

    /// Returns the number of nodes.
    pub fn node_count(&self) -> u32 {
        self.nodes.len()
    }

    /// Returns the highest non-empty layer, or 0 if the graph is empty.
    pub fn max_level(&self) -> usize {
        self.entry.map_or(0, |entry| self.level(entry))
    }

    /// Returns the highest layer that contains node `id`.
    pub fn level(&self, id: u32) -> usize {
        self.nodes[id].upper.len()
    }

    /// Returns a node's neighbors in one layer.
    #[inline]
    pub fn links(&self, id: u32, layer: usize) -> &[u32] {
        self.nodes[id].layer(layer)
    }

    /// Returns the soft limit on the number of links per node in `layer`.
    pub fn capacity(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.m } else { self.m }
    }

    /// Returns the memory usage of one node in bytes.
    pub fn node_bytes(&self, id: u32) -> usize {
        let links: usize = (0..=self.level(id))
            .map(|layer| size_of_val(self.links(id, layer)))
            .sum();
        size_of::<NodeLinks>() + size_of_val(&*self.nodes[id].upper) + links
    }

    /// Returns the memory usage of all nodes in bytes, in constant time.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn push_node(&mut self, links: NodeLinks) {
        self.nodes.push([links]);
        self.bytes += self.node_bytes(self.nodes.len() - 1);
    }

    /// Prefetches the neighbor lists of `nodes` in `layer` into the CPU cache. See [`SharedRows::prefetch`].
    #[inline]
    fn prefetch_links(&self, nodes: impl IntoIterator<Item = u32>, layer: usize) {
        let ends = nodes.into_iter().map(|id| match *self.links(id, layer) {
            [first, .., last] => first | last,
            _ => 0,
        });
        std::hint::black_box(ends.fold(0, |bits, end| bits | end));
    }

    fn has_room(&self, id: u32, layer: usize) -> bool {
        self.links(id, layer).len() < self.capacity(layer)
    }

    fn links_mut(&mut self, id: u32, layer: usize) -> &mut Box<[u32]> {
        self.nodes[id].layer_mut(layer)
    }

    fn is_linked(&self, a: u32, b: u32, layer: usize) -> bool {
        self.links(a, layer).contains(&b)
    }

    fn link(&mut self, a: u32, b: u32, layer: usize) {
        for (from, to) in [(a, b), (b, a)] {
            let links = self.links_mut(from, layer);
            *links = [&links[..], &[to]].concat().into();
            self.bytes += size_of::<u32>();
        }
    }

    fn unlink(&mut self, a: u32, b: u32, layer: usize) {
        for (from, to) in [(a, b), (b, a)] {
            let links = self.links_mut(from, layer);
            let at = links
                .iter()
                .position(|&id| id == to)
                .expect("links exist in both directions");
            *links = [&links[..at], &links[at + 1..]].concat().into();
            self.bytes -= size_of::<u32>();
        }
    }

    /// Returns a node's neighbors, nearest first.
    fn sorted_links(&self, node: u32, layer: usize, distance: PairDistance<'_>) -> Vec<Neighbor> {
        let links = self.links(node, layer).iter();
        let mut sorted: Vec<_> = links
            .map(|&id| Neighbor {
                id,
                distance: distance(node, id),
            })
            .collect();
        sorted.sort_unstable();
        sorted
    }

    /// Returns the nodes that can be reached from `start` in one layer, including `start`.
    fn reachable(&self, start: u32, layer: usize) -> Vec<u32> {
        let mut visited = VisitedNodes::new(self.nodes.len());
        visited.insert_all(&[start]);
        let mut next = 0;
        while let Some(&id) = visited.ids().get(next) {
            visited.insert_all(self.links(id, layer));
            next += 1;
        }
        visited.ids().to_vec()
    }

    /// Updates the node at which searches start. Picks the node with the highest level among `candidates` and the
    /// current entry point. On a tie, the lowest ID wins.
    fn update_entry(&mut self, candidates: impl IntoIterator<Item = u32>) {
        self.entry = candidates
            .into_iter()
            .chain(self.entry)
            .max_by_key(|&id| (self.level(id), Reverse(id)));
    }
}
