//! Removes a node and links its former neighbors to each other.

use super::{Graph, PairDistance};

/// Maximum number of new links considered for each neighbor of a removed node. It bounds the work in dense graphs.
const PARTNER_LIMIT: usize = 32;

impl Graph {
    /// Removes node `id`, and gives its ID to the node with the highest ID. The `distance` callback still receives the
    /// old IDs.
    pub fn swap_remove(&mut self, id: u32, distance: PairDistance<'_>) {
        let highest_link = (1..=self.level(id))
            .rev()
            .find_map(|layer| Some((*self.links(id, layer).first()?, layer)));
        for layer in 0..=self.level(id) {
            let neighbors: Vec<_> = self
                .sorted_links(id, layer, distance)
                .iter()
                .map(|link| link.id)
                .collect();
            neighbors
                .iter()
                .for_each(|&neighbor| self.unlink(id, neighbor, layer));
            self.reconnect(&neighbors, layer, distance);
        }
        let last = self.nodes.len() - 1;
        self.redirect_links(last, id);
        self.bytes -= self.node_bytes(id);
        self.nodes.swap_remove(id);
        if self.entry == Some(id) {
            self.entry = None;
            match highest_link {
                _ if self.has_split_layer => self.update_entry(0..last),
                // Every layer is connected, so the highest layer in which the removed entry point had a neighbor is now
                // the top layer.
                Some((neighbor, layer)) => {
                    let neighbor = if neighbor == last { id } else { neighbor };
                    self.update_entry(self.reachable(neighbor, layer));
                }
                None => self.update_entry((last > 0).then_some(0)),
            }
        } else if id != last {
            self.entry.take_if(|entry| *entry == last);
            self.update_entry([id]);
        }
    }

    /// Links `nodes` to each other, as if a neighbor that they share in `layer` had been removed. Ignores IDs that are
    /// not in that layer.
    pub fn bridge(&mut self, mut nodes: Vec<u32>, layer: usize, distance: PairDistance<'_>) {
        nodes.retain(|&id| id < self.nodes.len() && self.level(id) >= layer);
        nodes.sort_unstable();
        nodes.dedup();
        self.reconnect(&nodes, layer, distance);
    }

    /// Reconnects the former neighbors of a removed node. The nearest pairs are linked first, until all neighbors are
    /// connected (Kruskal's algorithm). Extra links are also added, because repeated removals would otherwise reduce
    /// the graph to a tree.
    fn reconnect(&mut self, nodes: &[u32], layer: usize, distance: PairDistance<'_>) {
        let mut components = DisjointSets::new(nodes.len());
        let mut pairs = Vec::new();
        for a in 0..nodes.len() {
            for b in (a + 1..nodes.len()).take(PARTNER_LIMIT) {
                if self.is_linked(nodes[a], nodes[b], layer) {
                    components.join(a, b);
                } else {
                    pairs.push((distance(nodes[a], nodes[b]), a, b));
                }
            }
        }
        pairs.sort_by(|x, y| x.0.total_cmp(&y.0));
        let mut is_replaced = vec![false; nodes.len()];
        let mut grown = Vec::new();
        for (_, a, b) in pairs {
            let is_sparse =
                |n: usize| !is_replaced[n] && self.links(nodes[n], layer).len() < self.min_links(layer);
            if components.join(a, b) || !(is_replaced[a] || is_replaced[b]) || is_sparse(a) || is_sparse(b) {
                self.link(nodes[a], nodes[b], layer);
                (is_replaced[a], is_replaced[b]) = (true, true);
                grown.extend([nodes[a], nodes[b]]);
            }
        }
        // Prune only a limited number of nodes. `grown` can be very long if the graph was loaded from a file, because
        // the removed node may then have had far more than `m` links.
        for &node in grown.iter().take(4 * self.capacity(layer)) {
            self.prune(node, layer, distance);
        }
    }

    /// Changes every link to `from` into a link to `to`.
    fn redirect_links(&mut self, from: u32, to: u32) {
        for layer in 0..=self.level(from) {
            let neighbors = self.links(from, layer).to_vec();
            for neighbor in neighbors {
                let links = self.links_mut(neighbor, layer).iter_mut();
                links.filter(|id| **id == from).for_each(|id| *id = to);
            }
        }
    }
}

/// A union-find structure. Each item holds the index of its parent.
pub(super) struct DisjointSets(Vec<usize>);

impl DisjointSets {
    /// Puts each of `count` items into a set of its own.
    pub(super) fn new(count: usize) -> Self {
        Self((0..count).collect())
    }

    /// Merges the sets of two items. Returns `false` if they were already in the same set.
    pub(super) fn join(&mut self, a: usize, b: usize) -> bool {
        let (a, b) = (self.root(a), self.root(b));
        self.0[b] = a;
        a != b
    }

    pub(super) fn root(&mut self, mut item: usize) -> usize {
        while self.0[item] != item {
            self.0[item] = self.0[self.0[item]];
            item = self.0[item];
        }
        item
    }
}
