//! Approximate and exact searches, with optional filters.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use super::{Graph, QueryDistance};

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
    pub fn search(&self, distance: QueryDistance<'_>, ef: usize, filter: GraphFilter<'_>) -> Vec<Neighbor> {
        self.search_layer(distance, &self.descend(distance, 0), 0, ef, filter)
    }

    /// Returns the `count` nearest nodes, nearest first, by measuring the distance to every node.
    pub fn search_exact(
        &self,
        distance: QueryDistance<'_>,
        count: usize,
        filter: GraphFilter<'_>,
    ) -> Vec<Neighbor> {
        let mut nearest = NearestNodes::new(count, filter);
        for id in 0..self.nodes.len() {
            nearest.offer(Neighbor {
                id,
                distance: distance(id),
            });
        }
        nearest.heap.into_sorted_vec()
    }

    /// Searches from the top layer down, and returns the starting nodes for a search in layer `target`.
    pub(super) fn descend(&self, distance: QueryDistance<'_>, target: usize) -> Vec<Neighbor> {
        /// Number of candidates that the search keeps in each upper layer. A search with a single candidate often gets
        /// stuck in a local minimum.
        const UPPER_EF: usize = 4;
        let entry = Vec::from_iter(self.entry.map(|id| Neighbor {
            id,
            distance: distance(id),
        }));
        (target + 1..=self.max_level())
            .rev()
            .fold(entry, |starts, layer| {
                self.search_layer(distance, &starts, layer, UPPER_EF, GraphFilter::NONE)
            })
    }

    /// Runs a best-first search in one layer.
    pub(super) fn search_layer(
        &self,
        distance: QueryDistance<'_>,
        starts: &[Neighbor],
        layer: usize,
        ef: usize,
        filter: GraphFilter<'_>,
    ) -> Vec<Neighbor> {
        let mut visited = VisitedNodes(vec![0; self.nodes.len().div_ceil(64) as usize]);
        let mut nearest = NearestNodes::new(ef, filter);
        let mut frontier = BinaryHeap::new();
        for &start in starts {
            visited.insert(start.id);
            nearest.offer(start);
            frontier.push(Reverse(start));
        }
        for _ in 0..filter.max_expansions {
            let Some(Reverse(next)) = frontier.pop().filter(|next| nearest.is_in_range(next.0)) else {
                break;
            };
            for &id in self
                .links(next.id, layer)
                .iter()
                .filter(|&&id| visited.insert(id))
            {
                let found = Neighbor {
                    id,
                    distance: distance(id),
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
            if is_full {
                self.heap.pop();
            }
            self.heap.push(node);
        }
        true
    }
}

/// A bit set of node IDs.
struct VisitedNodes(Vec<u64>);

impl VisitedNodes {
    /// Adds a node. Returns `false` if it was already present.
    fn insert(&mut self, id: u32) -> bool {
        let (word, bit) = (&mut self.0[id as usize / 64], 1 << (id % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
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
