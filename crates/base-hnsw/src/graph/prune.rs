//! Limits the number of links of a node without disconnecting the graph.

use super::{Graph, Neighbor, PairDistance};

/// Maximum number of neighbors examined when choosing a link to remove. It bounds the work in dense graphs.
const SCAN_LIMIT: usize = 32;

impl Graph {
    /// Returns the desired minimum number of links per node on `layer`. The minimum is not guaranteed.
    pub(super) fn min_links(&self, layer: usize) -> usize {
        (self.capacity(layer) / 4).max(2)
    }

    /// Removes one link if `node` exceeds its link capacity on `layer`. Does nothing if no link is safe to remove, so
    /// the node can remain over capacity.
    pub(super) fn prune(&mut self, node: u32, layer: usize, distance: PairDistance<'_>) {
        if self.links(node, layer).len() <= self.capacity(layer) {
            return;
        }
        self.prefetch_links(self.links(node, layer).iter().copied(), layer);
        let neighbors = self.sorted_links(node, layer, distance);
        if let Some(redundant) = self.redundant_link(&neighbors, layer, distance) {
            self.unlink(node, redundant, layer);
        } else if let Some((moved, target)) = self.movable_link(&neighbors, layer, distance) {
            self.unlink(node, moved, layer);
            if !self.is_linked(target, moved, layer) {
                self.link(target, moved, layer);
            }
        }
    }

    /// Finds the longest redundant link of a node. A link A-C is redundant if there are links A-B and B-C that are both
    /// shorter than A-C.
    fn redundant_link(
        &self,
        neighbors: &[Neighbor],
        layer: usize,
        distance: PairDistance<'_>,
    ) -> Option<u32> {
        neighbors
            .iter()
            .enumerate()
            .rev()
            .take(SCAN_LIMIT)
            .find_map(|(rank, far)| {
                let links = self.links(far.id, layer);
                let mut nearer = neighbors[..rank].iter().take(SCAN_LIMIT);
                let is_redundant = links.len() > self.min_links(layer)
                    && nearer
                        .any(|near| links.contains(&near.id) && distance(near.id, far.id) <= far.distance);
                is_redundant.then_some(far.id)
            })
    }

    /// Finds a link that can be moved from this node to one of its neighbors. Returns `(far, target)`. The caller can
    /// then replace the link between this node and `far` with a link between `target` and `far`.
    fn movable_link(
        &self,
        neighbors: &[Neighbor],
        layer: usize,
        distance: PairDistance<'_>,
    ) -> Option<(u32, u32)> {
        neighbors.iter().rev().take(SCAN_LIMIT).find_map(|far| {
            let target = neighbors
                .iter()
                .map(|other| other.id)
                .filter(|&id| id != far.id && (self.has_room(id, layer) || self.is_linked(far.id, id, layer)))
                .map(|id| Neighbor {
                    id,
                    distance: distance(far.id, id),
                })
                .min()?;
            Some((far.id, target.id))
        })
    }
}
