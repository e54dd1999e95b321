//! Builds the message that tells operators why this node does not serve clients. The message appears in the log and in
//! CLUSTER INFO. Must not know: the caller.

use std::fmt::Write;

use holdfast_cluster_state::SLOTS;
use holdfast_cluster_state::election::DataSource;
use holdfast_cluster_state::state::{Node, View};
use holdfast_config::Config;

use super::{Cluster, history};

/// Maximum number of nodes listed in one message.
const MAX_LISTED_NODES: usize = 10;

impl Cluster {
    /// Returns the reason why `cluster_state` is `fail`, as far as this node knows. Returns `None` if the state is
    /// `ok`.
    pub fn down_reason(&self, config: &Config, view: &View) -> Option<String> {
        if self.routing.is_ok(config, view) {
            // A node whose disk has failed can still have its slot lease, but it refuses its clients.
            let lacks_rights = !self.engine.acl.lease.is_valid(self.engine.steady_ms());
            let status = lacks_rights.then(|| self.plane().group())?;
            return status.fault.filter(|_| status.is_log_failing);
        }
        if self.is_flush_pending() && !self.routing.is_up(config, view) {
            return Some(
                "this node must first save and flush the keys of its former shard. See its log".to_owned(),
            );
        }
        if !self.routing.is_up(config, view) {
            return Some(
                self.plane()
                    .group()
                    .fault
                    .unwrap_or_else(|| self.missing_majority(view)),
            );
        }
        let unassigned = usize::from(SLOTS) - view.state.assigned();
        if unassigned > 0 {
            return Some(format!("{unassigned} slots are not assigned to any node"));
        }
        let dead: Vec<&Node> = view
            .state
            .node_groups
            .values()
            .filter(|node_group| {
                view.state.has_slots(node_group.id) && self.plane().peer(node_group.primary).failed
            })
            .filter_map(|node_group| view.state.nodes.get(&node_group.primary))
            .collect();
        if dead.is_empty() {
            return Some("a primary was dead until just now".to_owned());
        }
        Some(format!(
            "primaries are dead, and no replica can be promoted automatically: {}. The cluster may be waiting for a \
             node with newer data. The leader's log says for which",
            names(&dead)
        ))
    }

    /// Explains why no Raft leader has granted this node the lease that it needs to serve clients.
    fn missing_majority(&self, view: &View) -> String {
        if view.state.is_forming_fork() {
            return format!(
                "this fork waits for the copies of all {} nodes. Start them, and introduce them with cluster-seeds or CLUSTER \
                 MEET. To continue without some, send CLUSTER FAILOVER TAKEOVER to one node",
                view.state.nodes.len()
            );
        }
        let voters: Vec<&Node> = view.state.voters().collect();
        let silent: Vec<&Node> = voters
            .iter()
            .copied()
            .filter(|node| self.plane().peer(node.id).suspected)
            .collect();
        if 2 * (voters.len() - silent.len()) > voters.len() {
            let stalled = crate::stall::reason(self).map(|reason| format!(", because {reason}"));
            let has_replicas = view.is_primary()
                && view
                    .my_node_group()
                    .is_some_and(|group| !group.replicas.is_empty());
            let waits = (history::data(self).0 != DataSource::Memory && has_replicas).then(|| {
                ". It has restarted, and a replica may have newer data; the leader's log has the details"
                    .to_owned()
            });
            let is_new = (!self.plane().group().is_confirmed).then(|| {
                ". No leader has accepted this process yet. If it was started from a copy of a node's files, that \
                 takes about cluster-node-timeout, and may need all nodes to run"
                    .to_owned()
            });
            let cause = stalled.or(is_new).or(waits).unwrap_or_default();
            return format!("this node has no serving lease from a leader{cause}");
        }
        format!(
            "{} of {} voters are unreachable: {}. Start them; if they are lost, send CLUSTER FAILOVER TAKEOVER to one node: see \"A lost majority\" in docs/guide/cluster.md",
            silent.len(),
            voters.len(),
            names(&silent)
        )
    }
}

fn names(nodes: &[&Node]) -> String {
    let mut text = String::new();
    for node in nodes.iter().take(MAX_LISTED_NODES) {
        let comma = if text.is_empty() { "" } else { ", " };
        let _always = write!(text, "{comma}{}", node.name());
    }
    if nodes.len() > MAX_LISTED_NODES {
        let _always = write!(text, " and {} more", nodes.len() - MAX_LISTED_NODES);
    }
    text
}
