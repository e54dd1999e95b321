//! Turns the copy of a node's stored state into a node of a cluster of its own, a *fork* (ADR 0050).
//!
//! The fork's cluster ID is derived from the original's ID and a name. Copies that get the same name therefore accept
//! each other, and no other node. They keep their node IDs, roles and slots, which their data files refer to. They forget
//! all addresses, so that neither a node nor a redirected client connects to the original.
//!
//! The copies may be of different ages, so they cannot continue one Raft log. No node of a new fork can be elected.
//! Instead, the newest copy begins a new era once all members have answered (see `recovery`).
//!
//! Must not know: files.

use holdfast_cluster_state::state::{Endpoint, Fork, ForkName, MEMBER_KEY};
use holdfast_cluster_state::{ClusterId, RaftId};
use prost::Message as _;
use sha2::{Digest, Sha256};

use super::Restored;
use super::recovery::replayed;
use crate::codec::{self, Malformed};
use crate::proto;

/// The only voter of a new fork. No node has this ID.
const ABSENT_VOTER: RaftId = RaftId::MAX;

/// Rewrites the stored state of a stopped node, so that it belongs to the fork `name` of its cluster.
///
/// # Errors
/// Returns an error if the stored state cannot be decoded or the node is not a member of any cluster.
pub fn fork(restored: Restored, name: &ForkName) -> Result<Restored, Malformed> {
    let (meta, log, mut state) = replayed(&restored)?;
    if meta.joining.is_some() || !state.nodes.contains_key(&meta.node) {
        return Err(Malformed("this node is not a member of a cluster"));
    }
    let digest = Sha256::digest(format!("{} {name}", state.cluster).as_bytes());
    state.cluster = ClusterId::from_bytes(std::array::from_fn(|at| digest[at]));
    state.fork = Some(Fork {
        name: name.clone(),
        is_forming: true,
    });
    // The fork's key must not open the original's bus.
    if let Some(key) = state.settings.get_mut(MEMBER_KEY) {
        *key = Sha256::digest([key, &digest[..]].concat()).to_vec().into();
    }
    for node in state.nodes.values_mut() {
        node.endpoint = Endpoint {
            chosen_name: std::mem::take(&mut node.endpoint.chosen_name),
            placement: std::mem::take(&mut node.endpoint.placement),
            ..Endpoint::default()
        };
    }
    let (index, term) = (log.last(), log.last_term());
    Ok(Restored {
        meta: restored.meta.map(|meta| proto::NodeMeta {
            cluster: state.cluster.to_string(),
            peers: Vec::new(),
            file_id: restored.file_id,
            mount_id: restored.mount_id,
            ..meta
        }),
        hard_state: Some(proto::HardState {
            term: log.hard_state.term.max(term),
            vote: 0,
            commit: index,
        }),
        snapshot: Some(proto::Snapshot {
            index,
            term,
            members: Some(proto::Members {
                voters: vec![ABSENT_VOTER],
                learners: state.nodes.values().map(|node| node.raft_id).collect(),
                ..proto::Members::default()
            }),
            data: codec::encode_state(&state).encode_to_vec().into(),
        }),
        entries: Vec::new(),
        file_id: restored.file_id,
        mount_id: restored.mount_id,
    })
}
