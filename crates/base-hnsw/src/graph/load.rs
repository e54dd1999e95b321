//! Rebuilds a graph from each node's list of links. The lists are validated, because they are untrusted input.

use super::{Graph, MAX_LEVEL, NodeLinks};

/// The reason why a list of links is not a valid graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GraphError {
    /// A node's level exceeds [`MAX_LEVEL`].
    #[error("a node has too many layers")]
    Level,
    /// A node links to itself, or to a node that is not in the layer.
    #[error("a link has an invalid target")]
    Target,
    /// A node has two links to the same node in one layer.
    #[error("a link occurs twice")]
    Duplicate,
    /// A link exists in only one direction.
    #[error("a link exists in only one direction")]
    OneWay,
}

impl Graph {
    /// Builds a graph from the links of each node, in the order of their IDs. The layers need not be connected.
    ///
    /// # Errors
    /// Returns the first violated invariant.
    pub fn from_links(m: usize, nodes: impl IntoIterator<Item = NodeLinks>) -> Result<Self, GraphError> {
        let mut graph = Self::new(m);
        nodes.into_iter().for_each(|node| graph.push_node(node));
        graph.update_entry(0..graph.nodes.len());
        if graph.max_level() > MAX_LEVEL {
            return Err(GraphError::Level);
        }
        (0..=graph.max_level()).try_for_each(|layer| graph.validate(layer))?;
        graph.has_split_layer = (1..=graph.max_level()).any(|layer| !graph.is_connected(layer));
        Ok(graph)
    }

    pub(super) fn is_connected(&self, layer: usize) -> bool {
        let members = (0..self.nodes.len()).filter(|&id| self.level(id) >= layer);
        self.entry
            .is_none_or(|entry| self.reachable(entry, layer).len() == members.count())
    }

    fn validate(&self, layer: usize) -> Result<(), GraphError> {
        let (mut forward, mut backward) = (Vec::new(), Vec::new());
        for from in (0..self.nodes.len()).filter(|&id| self.level(id) >= layer) {
            for &to in self.links(from, layer) {
                if to == from || to >= self.nodes.len() || self.level(to) < layer {
                    return Err(GraphError::Target);
                }
                if from < to {
                    forward.push((from, to));
                } else {
                    backward.push((to, from));
                }
            }
        }
        forward.sort_unstable();
        backward.sort_unstable();
        if forward.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(GraphError::Duplicate);
        }
        if forward == backward {
            Ok(())
        } else {
            Err(GraphError::OneWay)
        }
    }
}
