//! The replicas that were assigned to an empty primary, until they are in sync.
//!
//! Their full sync takes only a moment, so it starts at once, and replies to writes wait for the first of them. A new
//! shard then acknowledges no write that the loss of its primary would take with it.
//!
//! Must not know: how replies wait, how data is sent to replicas.

use std::collections::BTreeSet;

use holdfast_cluster_state::state::{Node, NodeGroup, View, Voting};
use holdfast_cluster_state::{NodeId, monotonic_ms};

use super::declines_promotion;
use crate::Cluster;

/// The smallest number of voters that survives the loss of one.
const MIN_TOLERANT_VOTERS: usize = 3;

/// The new replicas of an empty primary.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    nodes: BTreeSet<NodeId>,
    /// The end of the wait for replicas that cannot sync, from `monotonic_ms`.
    deadline_ms: u64,
    /// True while no replica is in sync, and one of `nodes` is expected to be soon.
    are_awaited: bool,
}

impl Newcomers {
    /// Adds replicas for at most `cluster-node-timeout`.
    pub(super) fn add(&mut self, cluster: &Cluster, nodes: Vec<NodeId>) {
        self.nodes.extend(nodes);
        self.deadline_ms = monotonic_ms().saturating_add(cluster.engine.config.cluster_node_timeout_ms());
    }

    /// Drops the replicas that are in sync, have left, or have had their time.
    pub(super) fn update(&mut self, cluster: &Cluster, view: &View, group: &NodeGroup) {
        self.nodes
            .retain(|node| group.replicas.contains(node) && !group.in_sync.contains(node));
        if !self.nodes.is_empty() && monotonic_ms() >= self.deadline_ms {
            if self.are_awaited {
                tracing::warn!(
                    "No new replica got in sync within cluster-node-timeout. Writes now have only one copy"
                );
            }
            self.nodes.clear();
        }
        let may_join =
            |node: &NodeId| !declines_promotion(view, *node) && !cluster.plane().peer(*node).failed;
        self.are_awaited = group.in_sync.is_empty() && self.nodes.iter().any(may_join);
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns `true` if replies to writes must wait.
    pub(super) fn are_awaited(&self) -> bool {
        self.are_awaited
    }

    /// Returns `true` if no replica may join the in-sync set yet. That would end the wait, but the voters could not
    /// survive the loss of the primary until the leader has added the new nodes to them.
    pub(super) fn wait_for_voters(&self, cluster: &Cluster, view: &View) -> bool {
        let may_vote = |node: &&Node| {
            let placement = &node.endpoint.placement;
            placement.voting != Voting::AsPrimary
                && !placement.is_stopping
                && !cluster.plane().peer(node.id).failed
        };
        self.are_awaited
            && view.state.voters().count() < MIN_TOLERANT_VOTERS
            && view.state.nodes.values().filter(may_vote).count() >= MIN_TOLERANT_VOTERS
    }
}
