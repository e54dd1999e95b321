//! Node metadata stored alongside the log, and its encoding.
//!
//! Must not know: when the metadata is written.

use holdfast_cluster_state::{ClusterId, NodeGroupId, NodeId, RaftId};

use super::io::Persist;
use super::joining::JoinTarget;
use super::{ConsensusEngine, wire};
use crate::codec::{self, Malformed};
use crate::proto;

/// Shortest interval between two writes of the safe index, in ticks.
const SAFE_INDEX_SAVE_TICKS: u64 = 40;

/// Node metadata stored alongside the log.
#[derive(Clone, Debug)]
pub(super) struct NodeMetadata {
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) raft_id: RaftId,
    /// The incarnation number: how many times the node has started.
    pub(super) boot: u64,
    pub(super) created_ms: u64,
    /// ID of this node's initial node group. Every node gets a new node group when it joins or creates a cluster.
    pub(super) node_group: NodeGroupId,
    /// This node's pending request to join another cluster.
    pub(super) joining: Option<JoinTarget>,
    /// The log index at which this node became a member.
    pub(super) floor: u64,
    /// Once a leader has been silent for this many milliseconds, all leases that it granted have expired. See the
    /// `fence` module.
    pub(super) fence_ms: u64,
    /// The longest role lease that this node has granted as a replica and that may still be valid, in ms.
    pub(super) role_lease_ms: u64,
    /// Identifies the last log file that was known to be complete. See the `identity` module.
    pub(super) file_id: u64,
    /// The `Restored::mount_id` of the last process that a leader has accepted.
    pub(super) mount_id: u64,
    /// True if an operator has removed the node from a cluster, and it has not joined one since.
    pub(super) stays_out: bool,
    /// True if a cluster has ever removed this node. Its files may then have outdated keys.
    pub(super) was_removed: bool,
}

impl ConsensusEngine {
    pub(super) fn persist_meta(&mut self, reset: bool) {
        self.saved_safe_index = self.serving.safe_index;
        let log = self.raft.store();
        let (snapshot, hard_state) = if reset {
            let has = log.snapshot.get_metadata().index > 0;
            (
                has.then(|| wire::encode_snapshot(&log.snapshot)),
                Some(wire::encode_hard_state(&log.hard_state)),
            )
        } else {
            (None, None)
        };
        let persist = Persist {
            sync: true,
            reset,
            meta: Some(self.encode_meta()),
            hard_state,
            snapshot,
            ..Persist::default()
        };
        self.write(persist);
    }

    /// Stores the safe index now and then. After a restart of all nodes, the leader would otherwise take old losses for
    /// open ones, and wait for the slot leases of nodes that are long gone.
    pub(super) fn save_safe_index(&mut self) {
        let is_due = self.ticks.is_multiple_of(SAFE_INDEX_SAVE_TICKS);
        if is_due && self.unwritten_since.is_none() && self.serving.safe_index > self.saved_safe_index {
            self.persist_meta(false);
        }
    }

    fn encode_meta(&self) -> proto::NodeMeta {
        let meta = &self.meta;
        let wanted = meta.joining.as_ref();
        let joining_cluster = wanted.and_then(|wanted| wanted.cluster);
        proto::NodeMeta {
            node: meta.node.to_string(),
            cluster: meta.cluster.to_string(),
            raft_id: meta.raft_id,
            boot: meta.boot,
            created_ms: meta.created_ms,
            node_group: meta.node_group.to_string(),
            joining_as: wanted.map_or(0, |wanted| wanted.raft_id),
            joining_at: wanted
                .iter()
                .flat_map(|wanted| &wanted.join_endpoints)
                .map(codec::encode_endpoint)
                .collect(),
            joining_cluster: joining_cluster.map_or_else(String::new, |cluster| cluster.to_string()),
            joining_founder: wanted
                .and_then(|wanted| wanted.founder)
                .map_or_else(String::new, |founder| founder.to_string()),
            joining_unanswered: wanted.is_some_and(|wanted| !wanted.has_answered),
            floor: meta.floor,
            fence_ms: meta.fence_ms,
            role_lease_ms: meta.role_lease_ms,
            file_id: meta.file_id,
            mount_id: meta.mount_id,
            stays_out: meta.stays_out,
            was_removed: meta.was_removed,
            safe_index: self.serving.safe_index,
            peers: self
                .learned
                .iter()
                .map(|(raft_id, endpoint)| proto::Peer {
                    raft_id: *raft_id,
                    endpoint: Some(codec::encode_endpoint(endpoint)),
                })
                .collect(),
        }
    }
}

pub(super) fn decode_meta(meta: &proto::NodeMeta) -> Result<NodeMetadata, Malformed> {
    let join_endpoints = meta.joining_at.iter().map(|at| codec::decode_endpoint(Some(at)));
    let joining = JoinTarget {
        raft_id: meta.joining_as,
        cluster: match meta.joining_cluster.as_str() {
            "" => None,
            cluster => Some(codec::cluster_id(cluster)?),
        },
        join_endpoints: join_endpoints.collect::<Result<_, _>>()?,
        founder: match meta.joining_founder.as_str() {
            "" => None,
            founder => Some(codec::node_id(founder)?),
        },
        has_answered: !meta.joining_unanswered,
    };
    let is_joining = joining.raft_id != 0 && !joining.join_endpoints.is_empty();
    if meta.raft_id == 0 {
        return Err(Malformed("raft id"));
    }
    Ok(NodeMetadata {
        node: codec::node_id(&meta.node)?,
        cluster: codec::cluster_id(&meta.cluster)?,
        raft_id: meta.raft_id,
        boot: meta.boot,
        created_ms: meta.created_ms,
        node_group: codec::node_group_id(&meta.node_group)?,
        joining: is_joining.then_some(joining),
        floor: meta.floor,
        fence_ms: meta.fence_ms,
        role_lease_ms: meta.role_lease_ms,
        file_id: meta.file_id,
        mount_id: meta.mount_id,
        stays_out: meta.stays_out,
        was_removed: meta.was_removed,
    })
}
