//! Recovery from the permanent loss of a majority of voters. An operator runs the recovery on the most up-to-date node.
//! That node becomes the only voter, and its log becomes authoritative. Entries that only the lost voters had cannot be
//! recovered.
//!
//! Must not know: files.

use holdfast_topology::NodeId;
use holdfast_topology::state::{ClusterEntry, ClusterState};
use prost::Message as _;
use raft::eraftpb::EntryType;

use super::log::Log;
use super::ready::decode_proposal;
use super::{NodeMetadata, Restored, decode_meta, restore, wire};
use crate::codec::{self, Malformed};
use crate::proto;

/// Rewrites the stored state so that this node is the only voter. All other members become learners. If such a member
/// reconnects, it follows this node and later becomes a voter again.
///
/// # Errors
/// Returns an error if the stored state cannot be decoded or the node is not a member of any cluster.
pub fn recover_alone(restored: Restored) -> Result<Restored, Malformed> {
    let (meta, log, mut state) = replayed(&restored)?;
    // Apply the change at an index after the end of the old log. When another node rejoins, Raft then treats that node
    // as lagging and sends it a snapshot.
    let index = state.index + 1;
    state
        .apply(
            index,
            &ClusterEntry::SetVoters {
                voters: vec![meta.node],
            },
        )
        .map_err(|_| Malformed("this node is not a member of a cluster"))?;
    let learners = state
        .nodes
        .values()
        .map(|node| node.raft_id)
        .filter(|id| *id != meta.raft_id)
        .collect();
    let members = proto::Members {
        voters: vec![meta.raft_id],
        learners,
        ..proto::Members::default()
    };
    let mut hard_state = wire::encode_hard_state(&log.hard_state);
    // Skip many terms, so that this node's log is the newest. Otherwise a former voter could rejoin with an entry from
    // a later term, and win an election using the old set of voters.
    hard_state.term += 1000;
    hard_state.vote = meta.raft_id;
    hard_state.commit = index;
    let snapshot = proto::Snapshot {
        index,
        term: hard_state.term,
        members: Some(members),
        data: codec::encode_state(&state).encode_to_vec().into(),
    };
    Ok(Restored {
        meta: restored.meta,
        hard_state: Some(hard_state),
        snapshot: Some(snapshot),
        entries: Vec::new(),
    })
}

/// A summary of a node's stored state, to help an operator choose the node to recover from.
#[derive(Clone, Debug)]
pub struct StoredStateSummary {
    /// The id of the node whose stored state is summarized.
    pub node: NodeId,
    /// Term of the last entry. Logs are compared by this term first, then by index.
    pub last_term: u64,
    /// Index of the last log entry.
    pub last_index: u64,
    /// The state with all entries applied, including possibly uncommitted ones.
    pub state: ClusterState,
}

/// Summarizes the stored state.
///
/// # Errors
/// Returns an error if the state cannot be decoded, or if it has no metadata because the node has never started.
pub fn describe(restored: &Restored) -> Result<StoredStateSummary, Malformed> {
    let (meta, log, state) = replayed(restored)?;
    let last_index = log.last();
    let term = log.entry(last_index).map(|entry| entry.term);
    Ok(StoredStateSummary {
        node: meta.node,
        last_term: term.unwrap_or_else(|| log.snapshot.get_metadata().term),
        last_index,
        state,
    })
}

/// Returns the metadata, the log, and the state after applying every entry.
fn replayed(restored: &Restored) -> Result<(NodeMetadata, Log, ClusterState), Malformed> {
    let meta = decode_meta(
        restored
            .meta
            .as_ref()
            .ok_or(Malformed("no node has started here"))?,
    )?;
    let (log, mut state) = restore(restored, &meta)?;
    let last = log.last();
    for index in state.index + 1..=last {
        let Some(entry) = log.entry(index) else { break };
        let members = entry.get_entry_type() != EntryType::EntryNormal;
        let data = if members { &entry.context } else { &entry.data };
        state.index = index;
        if !data.is_empty() {
            let (origin, number, change) = decode_proposal(data)?;
            // It is safe to ignore an error. An entry that is rejected here is also rejected on every other node.
            let _ = state.apply_proposal(index, origin, number, &change);
        }
    }
    Ok((meta, log, state))
}
