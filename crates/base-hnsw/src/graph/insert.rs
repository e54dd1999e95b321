//! Adds a node and chooses its neighbors.

use super::{Graph, GraphFilter, GraphQuery, MAX_LEVEL, Neighbor, NodeLinks, PairDistance};

/// Hash bits used per level. With 3 bits, each layer has 1/8 of the nodes of the layer below.
const BITS_PER_LEVEL: u32 = 3;

impl Graph {
    /// Adds a node with the next free ID. `from_new` measures distances from the new node. The `distance` callback
    /// must already work for the new ID.
    ///
    /// `hash` determines the node's level and must be uniformly distributed. `ef` is the number of candidates from
    /// which the neighbors are chosen.
    pub fn push(&mut self, hash: u64, ef: usize, from_new: &dyn GraphQuery, distance: PairDistance<'_>) {
        let id = self.nodes.len();
        let level = ((hash.trailing_zeros() / BITS_PER_LEVEL) as usize).min(MAX_LEVEL);
        self.push_node(NodeLinks {
            base: Box::default(),
            upper: vec![Box::default(); level].into(),
        });
        let mut candidates = self.descend(from_new, level);
        for layer in (0..=level.min(self.max_level())).rev() {
            candidates = self.search_layer(from_new, &candidates, layer, ef.max(self.m), GraphFilter::NONE);
            let neighbors = self.select_neighbors(&candidates, layer, distance);
            neighbors
                .iter()
                .for_each(|&neighbor| self.link(id, neighbor, layer));
            neighbors
                .iter()
                .for_each(|&neighbor| self.prune(neighbor, layer, distance));
        }
        self.update_entry([id]);
    }

    /// Selects a new node's neighbors from the sorted `candidates`, preferring nodes that lie in different directions.
    /// A candidate is skipped if it is nearer to a selected neighbor than to the new node. Skipped candidates are used
    /// if too few others remain.
    fn select_neighbors(
        &self,
        candidates: &[Neighbor],
        layer: usize,
        distance: PairDistance<'_>,
    ) -> Vec<u32> {
        let (mut selected, mut skipped) = (Vec::new(), Vec::new());
        for candidate in candidates {
            if selected.len() == self.m {
                break;
            }
            if selected
                .iter()
                .any(|&other| distance(other, candidate.id) < candidate.distance)
            {
                skipped.push(candidate.id);
            } else {
                selected.push(candidate.id);
            }
        }
        let missing = self.min_links(layer).saturating_sub(selected.len());
        selected.extend(skipped.into_iter().take(missing));
        selected
    }
}
