//! Starts a node in one of three ways: as a new node, from its state on disk, or as a cluster member whose Raft log is
//! empty.
//!
//! Must not know: what happens after startup.

use std::collections::BTreeMap;

use holdfast_cluster_state::state::{ClusterState, Newcomer};
use holdfast_cluster_state::{NodeId, RaftId, SlotSet};
use raft::RawNode;

use super::log::Log;
use super::serving::Loss;
use super::{NodeMetadata, timing, wire};
use crate::codec::{self, Malformed};
use crate::proto;

use super::io::{ConsensusConfig, Restored};

/// Creates the log and state of a single-node cluster.
pub(super) fn founded(
    meta: &NodeMetadata,
    config: &ConsensusConfig,
) -> Result<(Log, ClusterState), Malformed> {
    let founder = Newcomer {
        id: meta.node,
        raft_id: meta.raft_id,
        endpoint: config.endpoint.clone(),
        node_group: meta.node_group,
        slots: SlotSet::new(),
    };
    let mut state = ClusterState::founded(meta.cluster, founder).map_err(|_| Malformed("own address"))?;
    state.feature_level = config.feature_level;
    let message = proto::Snapshot {
        index: 1,
        term: 1,
        members: Some(proto::Members {
            voters: vec![meta.raft_id],
            ..proto::Members::default()
        }),
        data: prost::Message::encode_to_vec(&codec::encode_state(&state)).into(),
    };
    let hard_state = wire::decode_hard_state(&proto::HardState {
        term: 1,
        vote: 0,
        commit: 1,
    });
    Ok((Log::new(wire::decode_snapshot(message)?, hard_state), state))
}

/// Restores the log and state from the previous run.
pub(super) fn restore(restored: &Restored, meta: &NodeMetadata) -> Result<(Log, ClusterState), Malformed> {
    let hard_state = restored
        .hard_state
        .as_ref()
        .map(wire::decode_hard_state)
        .unwrap_or_default();
    let Some(snapshot) = restored.snapshot.clone() else {
        // The node was joining a cluster and had not received anything yet.
        if hard_state.commit > 0 {
            return Err(Malformed("a commit index without a log"));
        }
        return Ok((
            Log::new(Default::default(), hard_state),
            ClusterState::empty(meta.cluster),
        ));
    };
    let snapshot = wire::decode_snapshot(snapshot)?;
    let (mut state, _) = decode_snapshot_state(&snapshot.data)?;
    state.index = snapshot.get_metadata().index;
    let mut log = Log::new(snapshot, hard_state);
    let entries: Vec<_> = restored
        .entries
        .iter()
        .filter(|entry| entry.index > state.index)
        .cloned()
        .map(wire::decode_entry)
        .collect();
    if entries
        .iter()
        .zip(state.index + 1..)
        .any(|(entry, index)| entry.index != index)
    {
        return Err(Malformed("a gap in the log"));
    }
    log.append(&entries);
    // Keep the commit index between the snapshot's index and the last log entry. The stored value may be outside this
    // range after a crash, because the node does not wait for it to reach the disk.
    log.hard_state.commit = log.hard_state.commit.clamp(state.index, log.last());
    Ok((log, state))
}

/// Returns the state in a snapshot, and the losses that were open when the snapshot was taken.
pub(super) fn decode_snapshot_state(data: &[u8]) -> Result<(ClusterState, Vec<Loss>), Malformed> {
    let message = <proto::State as prost::Message>::decode(data).map_err(|_| Malformed("snapshot"))?;
    let losses = message.losses.iter().map(Loss::decode);
    Ok((codec::decode_state(&message)?, losses.collect::<Result<_, _>>()?))
}

/// Returns the losses that were open when the log's snapshot was taken.
pub(super) fn losses_in(log: &Log) -> Result<Vec<Loss>, Malformed> {
    match log.snapshot.data.is_empty() {
        true => Ok(Vec::new()),
        false => decode_snapshot_state(&log.snapshot.data).map(|(_, losses)| losses),
    }
}

pub(super) fn raft_node(meta: &NodeMetadata, log: Log, applied: u64) -> RawNode<Log> {
    let config = raft::Config {
        id: meta.raft_id,
        election_tick: timing::ELECTION_TICKS,
        heartbeat_tick: timing::HEARTBEAT_TICKS,
        min_election_tick: timing::ELECTION_TICKS,
        max_election_tick: timing::ELECTION_TICKS + timing::ELECTION_JITTER_TICKS,
        applied,
        max_size_per_msg: 1 << 20,
        max_inflight_msgs: 64,
        check_quorum: true,
        pre_vote: true,
        max_uncommitted_size: 256 << 20,
        ..raft::Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, log, &logger).expect("the configuration is valid and the log is in memory")
}

pub(super) fn members_of(state: &ClusterState) -> BTreeMap<RaftId, NodeId> {
    state.nodes.values().map(|node| (node.raft_id, node.id)).collect()
}
