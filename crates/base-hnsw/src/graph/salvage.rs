//! Makes a valid graph from links that may be incomplete, inconsistent or hostile. It measures no distances.

use super::remove::DisjointSets;
use super::{Graph, MAX_LEVEL, NodeLinks};

impl Graph {
    /// Builds a graph from the usable part of `nodes`, which holds the links of each node in the order of their IDs.
    ///
    /// Invalid links are dropped, and one-way links get their other direction. Each layer keeps only its largest
    /// connected part, so some nodes may be left out. The remaining nodes need dense IDs, so the function also returns
    /// pairs of IDs that it has exchanged. The caller must exchange the vectors of each pair, and can then add the
    /// nodes that were left out with [`Self::push`].
    pub fn salvage(m: usize, mut nodes: Vec<NodeLinks>) -> (Self, Vec<(u32, u32)>) {
        let mut graph = Self::new(m);
        // The number of layers that each node is in. A node with 0 layers is left out.
        let mut heights = Vec::from_iter(nodes.iter().map(|node| node.upper.len().min(MAX_LEVEL) + 1));
        for layer in 0..=MAX_LEVEL {
            let members = Vec::from_iter((0..nodes.len() as u32).filter(|&id| heights[id as usize] > layer));
            let max_links = graph.max_links(layer);
            for &id in &members {
                let links = nodes[id as usize].layer_mut(layer);
                let mut valid = Vec::from(std::mem::take(links));
                valid
                    .retain(|&to| to != id && heights.get(to as usize).is_some_and(|&height| height > layer));
                valid.sort_unstable();
                valid.dedup();
                valid.truncate(max_links);
                *links = valid.into();
            }
            make_symmetric(&mut nodes, &members, layer, max_links);
            for id in outside_largest_part(&nodes, &members, layer) {
                heights[id as usize] = layer;
            }
        }

        let is_kept = |id: &u32| heights[*id as usize] > 0;
        let mut new_ids = Vec::from_iter(0..nodes.len() as u32);
        let count = new_ids.iter().copied().filter(is_kept).count() as u32;
        let holes = (0..count).filter(|id| !is_kept(id));
        let swaps = Vec::from_iter(holes.zip((count..nodes.len() as u32).filter(is_kept)));
        for &(hole, moved) in &swaps {
            nodes.swap(hole as usize, moved as usize);
            heights.swap(hole as usize, moved as usize);
            new_ids[moved as usize] = hole;
        }
        for (mut node, height) in nodes.into_iter().zip(heights).take(count as usize) {
            node.upper = node.upper.into_iter().take(height - 1).collect();
            let links = node.base.iter_mut().chain(node.upper.iter_mut().flatten());
            links.for_each(|id| *id = new_ids[*id as usize]);
            graph.push_node(node);
        }
        graph.update_entry(0..count);
        (graph, swaps)
    }

    /// Returns the number of links per node in `layer` that [`Self::salvage`] keeps at most. Insertions and removals
    /// stay well below it.
    pub fn max_links(&self, layer: usize) -> usize {
        4 * self.capacity(layer)
    }
}

/// Adds the other direction to each one-way link, or drops the link if its target is full. All lists must be sorted.
fn make_symmetric(nodes: &mut [NodeLinks], members: &[u32], layer: usize, max_links: usize) {
    let mut one_way = Vec::new();
    for &from in members {
        let targets = nodes[from as usize].layer(layer).iter();
        let lacking = targets.filter(|&&to| nodes[to as usize].layer(layer).binary_search(&from).is_err());
        one_way.extend(lacking.map(|&to| (from, to)));
    }
    for (from, to) in one_way {
        let back = nodes[to as usize].layer_mut(layer);
        if back.len() < max_links {
            *back = [&back[..], &[from]].concat().into();
        } else {
            let forth = nodes[from as usize].layer_mut(layer);
            *forth = forth.iter().copied().filter(|&id| id != to).collect();
        }
    }
}

/// Returns the members of a layer that are not in its largest connected part.
fn outside_largest_part(nodes: &[NodeLinks], members: &[u32], layer: usize) -> Vec<u32> {
    let Some(&last) = members.last() else {
        return Vec::new();
    };
    let mut parts = DisjointSets::new(last as usize + 1);
    for &from in members {
        for &to in nodes[from as usize].layer(layer).iter().filter(|&&to| to < from) {
            parts.join(to as usize, from as usize);
        }
    }
    let mut sizes = vec![0_u32; last as usize + 1];
    members.iter().for_each(|&id| sizes[parts.root(id as usize)] += 1);
    let largest = (0..sizes.len()).max_by_key(|&root| sizes[root]);
    let outside = members
        .iter()
        .filter(|&&id| Some(parts.root(id as usize)) != largest);
    outside.copied().collect()
}
