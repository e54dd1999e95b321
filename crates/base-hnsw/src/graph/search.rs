//! Approximate and exact searches, with optional filters.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use super::Graph;
use super::visited::VisitedNodes;

/// The target of a nearest-neighbor search. Any function from a node ID to a distance implements this trait.
pub trait GraphQuery {
    /// Returns the distance to a node. It must never be NaN.
    fn distance(&self, id: u32) -> f32;

    /// Called with the nodes whose distances the search will request next, so that their vectors can be prefetched.
    /// Returning `Break` ends the search of the current layer with the results found so far.
    fn prepare(&self, _ids: &[u32]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

impl<F: Fn(u32) -> f32> GraphQuery for F {
    fn distance(&self, id: u32) -> f32 {
        self(id)
    }
}

/// A node and its distance from a query. Nearer neighbors sort first. At equal distance, the higher ID sorts first.
#[derive(Clone, Copy, Debug)]
pub struct Neighbor {
    /// The node.
    pub id: u32,
    /// The distance from the query.
    pub distance: f32,
}

/// Restricts the results of a search. The search still follows the links of rejected nodes.
#[derive(Clone, Copy)]
pub struct GraphFilter<'a> {
    /// Returns `true` if the search is allowed to return the node with this ID.
    pub accepts: &'a dyn Fn(u32) -> bool,
    /// The search stops after it has followed the links of this many nodes. Without the limit, a filter that rejects
    /// most nodes could make the search visit the whole graph.
    pub max_expansions: usize,
}

impl GraphFilter<'_> {
    /// Accepts every node.
    pub const NONE: Self = Self {
        accepts: &|_| true,
        max_expansions: usize::MAX,
    };
}

impl Graph {
    /// Returns up to `ef` nodes near a query, nearest first. A larger `ef` makes the search more accurate.
    pub fn search(&self, query: &dyn GraphQuery, ef: usize, filter: GraphFilter<'_>) -> Vec<Neighbor> {
        self.search_layer(query, &self.descend(query, 0), 0, ef, filter)
    }

    /// Returns the `count` nearest nodes, nearest first, by measuring the distance to every node.
    pub fn search_exact(
        &self,
        query: &dyn GraphQuery,
        count: usize,
        filter: GraphFilter<'_>,
    ) -> Vec<Neighbor> {
        let mut nearest = NearestNodes::new(count, filter);
        for id in 0..self.nodes.len() {
            nearest.offer(Neighbor {
                id,
                distance: query.distance(id),
            });
        }
        nearest.heap.into_sorted_vec()
    }

    /// Searches from the top layer down, and returns the starting nodes for a search in layer `target`.
    pub(super) fn descend(&self, query: &dyn GraphQuery, target: usize) -> Vec<Neighbor> {
        /// Number of candidates that the search keeps in each upper layer. A search with a single candidate often gets
        /// stuck in a local minimum.
        const UPPER_EF: usize = 4;
        let entry = Vec::from_iter(self.entry.map(|id| Neighbor {
            id,
            distance: query.distance(id),
        }));
        (target + 1..=self.max_level())
            .rev()
            .fold(entry, |starts, layer| {
                self.search_layer(query, &starts, layer, UPPER_EF, GraphFilter::NONE)
            })
    }

    /// Runs a best-first search in one layer.
    pub(super) fn search_layer(
        &self,
        query: &dyn GraphQuery,
        starts: &[Neighbor],
        layer: usize,
        ef: usize,
        filter: GraphFilter<'_>,
    ) -> Vec<Neighbor> {
        let mut visited = VisitedNodes::new(self.nodes.len());
        let mut nearest = NearestNodes::new(ef, filter);
        let mut frontier = BinaryHeap::new();
        for &start in starts {
            visited.insert_all(&[start.id]);
            nearest.offer(start);
            frontier.push(Reverse(start));
        }
        for _ in 0..filter.max_expansions {
            let Some(Reverse(next)) = frontier.pop().filter(|next| nearest.is_in_range(next.0)) else {
                break;
            };
            let unvisited = visited.insert_all(self.links(next.id, layer));
            self.prefetch_links(frontier.peek().map(|following| following.0.id), layer);
            if query.prepare(unvisited).is_break() {
                break;
            }
            for &id in unvisited {
                let found = Neighbor {
                    id,
                    distance: query.distance(id),
                };
                if nearest.offer(found) {
                    frontier.push(Reverse(found));
                }
            }
        }
        nearest.heap.into_sorted_vec()
    }
}

/// The results so far: the nearest nodes that have passed the filter.
struct NearestNodes<'a> {
    heap: BinaryHeap<Neighbor>,
    limit: usize,
    filter: GraphFilter<'a>,
}

impl<'a> NearestNodes<'a> {
    fn new(limit: usize, filter: GraphFilter<'a>) -> Self {
        Self {
            heap: BinaryHeap::new(),
            limit,
            filter,
        }
    }

    /// Returns `true` if more results are needed, or if `node` is at least as near as the farthest result.
    fn is_in_range(&self, node: Neighbor) -> bool {
        self.heap.len() < self.limit || self.heap.peek().is_some_and(|farthest| node <= *farthest)
    }

    /// Returns `true` if `node` is near enough to be a result. If it also passes the filter, it is added to the
    /// results.
    ///
    /// Once the results are full, a node must be strictly nearer than the farthest result. If ties were accepted, the
    /// search would visit every copy of a duplicated vector.
    fn offer(&mut self, node: Neighbor) -> bool {
        let is_full = self.heap.len() == self.limit;
        if is_full
            && self
                .heap
                .peek()
                .is_none_or(|farthest| node.distance >= farthest.distance)
        {
            return false;
        }
        if (self.filter.accepts)(node.id) {
            if !is_full {
                self.heap.push(node);
            } else if let Some(mut farthest) = self.heap.peek_mut() {
                *farthest = node;
            }
        }
        true
    }
}

impl Ord for Neighbor {
    fn cmp(&self, other: &Self) -> Ordering {
        self.distance
            .total_cmp(&other.distance)
            .then(other.id.cmp(&self.id))
    }
}

impl PartialOrd for Neighbor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Neighbor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Neighbor {}
