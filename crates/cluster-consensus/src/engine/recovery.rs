//! Recovery from the loss of a majority of voters, at an operator's request (ADR 0050). The surviving node with the
//! newest log becomes the only voter, and its log becomes authoritative. Entries that only the lost voters had are lost.
//!
//! ```text
//! the operator's node               each member that it reaches
//! Ask, repeated               ->    LogEnd: its last entry, and whether it has a leader
//! Lead, to the newest log     ->    begins a new era as the only voter, and sends its state to the others
//! ```
//!
//! The lost voters may return, and are still a majority of their own configuration. Every message therefore carries the
//! sender's era. A node that learns of a newer era stops leading and voting until it has that era's state. An era's
//! terms and indexes are above those of all earlier eras, so Raft replaces the older log with a snapshot.
//!
//! Copies of a cluster's files cannot know whether their original still runs, and a new era would displace it. They
//! therefore recover only together with a node whose file is no copy. The nodes of a new fork (see `fork`) take the same
//! steps without an operator, but wait for the answers of all members.
//!
//! Must not know: files.

use std::collections::BTreeMap;

use holdfast_cluster_state::state::{ClusterEntry, ClusterState};
use holdfast_cluster_state::{NodeId, RaftId};
use prost::Message as _;
use raft::eraftpb::EntryType;
use raft::{INVALID_ID, StateRole};

use super::log::Log;
use super::ready::decode_proposal;
use super::serving::Loss;
use super::{
    ConsensusEngine, ConsensusEvent, NodeMetadata, ProposeError, Restored, Token, decode_meta, mix,
    raft_node, restore, wire,
};
use crate::codec::{self, Malformed};
use crate::proto::recovery::{Ask, Lead, LogEnd, Step};
use crate::proto::{self, envelope::Payload};

/// An era's first term is its number shifted left by this many bits.
const ERA_TERM_BITS: u32 = 20;
/// An era's first log index is its number shifted left by this many bits.
pub(super) const ERA_INDEX_BITS: u32 = 32;
/// Upper bound for eras, which keeps the indexes within the range that `wire` accepts.
const MAX_ERA: u64 = 1 << 27;
/// A recovery raises the era by a random step up to this size. If both sides of a partition recover, their eras then
/// differ, and the higher one prevails.
const MAX_ERA_STEP: u64 = 1000;
/// Duration of a census, in Raft ticks. It exceeds the longest election timeout, so a majority has time to elect a leader.
const CENSUS_TICKS: u64 = 30;
/// Interval between the questions of a census, in ticks.
const ASK_TICKS: u64 = 4;

/// The search for the surviving nodes. It is repeated for as long as the operator's barrier has no answer, or a
/// fork is forming.
#[derive(Debug, Default)]
pub(super) struct Census {
    /// The operator's barrier. Without one, the search ends only when all members have answered.
    token: Option<Token>,
    /// Number of ticks for which no known node has had a leader.
    ticks: u64,
    /// The answers, by sender.
    log_ends: BTreeMap<RaftId, LogEnd>,
}

impl Census {
    fn restart(&mut self) -> BTreeMap<RaftId, LogEnd> {
        self.ticks = 0;
        std::mem::take(&mut self.log_ends)
    }
}

impl ConsensusEngine {
    pub(super) fn begin_census(&mut self, token: Token) {
        self.propose(token, ClusterEntry::Barrier);
        let census = self.census.get_or_insert_default();
        if census.token.replace(token).is_none() {
            census.restart();
        }
    }

    pub(super) fn tick_census(&mut self) {
        let is_fork = self.state.is_forming_fork();
        if let Some(census) = &mut self.census {
            census.token.take_if(|token| !self.proposals.awaits(*token));
        }
        self.census.take_if(|census| census.token.is_none() && !is_fork);
        if is_fork {
            self.census.get_or_insert_default();
        }
        let (me, own) = (self.meta.raft_id, self.log_end());
        let Some(census) = &mut self.census else { return };
        if own.has_leader {
            census.restart();
            return;
        }
        census.ticks += 1;
        let is_complete = is_fork && census.log_ends.len() + 1 == self.members.len();
        let has_waited = census.ticks >= CENSUS_TICKS * self.timing.raft_tick_ms / self.timing.tick_ms;
        if !is_complete && (!has_waited || census.token.is_none()) {
            if census.ticks % ASK_TICKS == 1 {
                let others: Vec<RaftId> = self.members.keys().copied().filter(|id| *id != me).collect();
                others
                    .into_iter()
                    .for_each(|to| self.send_step(to, Step::Ask(Ask {})));
            }
            return;
        }
        let mut log_ends = census.restart();
        log_ends.insert(me, own);
        let voting = log_ends
            .iter()
            .filter(|(_, end)| !end.abstains)
            .map(|(id, _)| *id);
        if self.raft.raft.prs().has_quorum(&voting.collect()) {
            return; // an election will restore the cluster without risk
        }
        if !is_fork
            && log_ends.values().all(|end| end.is_copy)
            && let Some(token) = census.token.take()
        {
            let result = Err(ProposeError::OnlyCopies);
            return self.out.events.push(ConsensusEvent::Answer { token, result });
        }
        // Break ties by ID, so that requests on several nodes choose the same node.
        match log_ends
            .into_iter()
            .max_by_key(|(id, end)| (end.term, end.index, *id))
        {
            Some((newest, _)) if newest != me => self.send_step(newest, Step::Lead(Lead {})),
            Some(_) | None => self.lead_alone(),
        }
    }

    pub(super) fn handle_recovery(
        &mut self,
        from: RaftId,
        message: proto::Recovery,
    ) -> Result<(), Malformed> {
        if !self.members.contains_key(&from) {
            return Ok(());
        }
        match (
            message.step.ok_or(Malformed("step of a recovery"))?,
            &mut self.census,
        ) {
            (Step::Ask(_), _) => self.send_step(from, Step::LogEnd(self.log_end())),
            (Step::LogEnd(end), Some(census)) if end.has_leader => drop(census.restart()),
            (Step::LogEnd(end), Some(census)) => drop(census.log_ends.insert(from, end)),
            (Step::LogEnd(_), None) => {}
            (Step::Lead(_), _) => self.lead_alone(),
        }
        Ok(())
    }

    /// Records the era of a message's sender. Returns `false` if the message must be dropped, because it claims an
    /// authority that a recovery has ended.
    pub(super) fn admit_era(&mut self, era: u64, payload: &Payload) -> bool {
        self.newest_era = self.newest_era.max(era);
        if era > self.state.era {
            // The recovery may have applied entries that take this node's slots.
            self.serving.shorten(u64::MAX);
        }
        let raft = &mut self.raft.raft;
        if era > self.state.era && raft.state != StateRole::Follower {
            raft.become_follower(raft.term, INVALID_ID);
            self.pump();
        }
        era >= self.newest_era.max(self.state.era)
            || match payload {
                Payload::Raft(message) => wire::is_answer_to_leader(message),
                Payload::Recovery(message) => !matches!(message.step, Some(Step::Lead(_))),
                Payload::Status(_) | Payload::Relay(_) => true,
                _ => false,
            }
    }

    /// Returns `true` if this node knows of a recovery whose state it has not received yet.
    pub(super) fn is_superseded(&self) -> bool {
        self.newest_era > self.state.era
    }

    fn log_end(&self) -> LogEnd {
        let log = &self.raft.raft.raft_log;
        LogEnd {
            term: log.last_term(),
            index: log.last_index(),
            has_leader: self.leader().is_some(),
            abstains: self.lacks_logs(),
            is_copy: self.has_copied_log(),
        }
    }

    pub(super) fn send_step(&mut self, to: RaftId, step: Step) {
        self.send(to, Payload::Recovery(proto::Recovery { step: Some(step) }));
    }

    /// Makes this running node the only voter, unless it has a leader.
    fn lead_alone(&mut self) {
        if self.leader().is_some() || self.joining.is_some() {
            return;
        }
        let mut state = ClusterState::clone(&self.state);
        state.era = state.era.max(self.newest_era);
        let log = replay(self.raft.store(), state)
            .and_then(|state| begin_era(&self.meta, self.raft.store(), state, &self.serving.losses));
        let log = match log {
            Ok(log) => log,
            Err(why) => return self.refuse(why),
        };
        let snapshot = log.snapshot.clone();
        self.raft = raft_node(&self.meta, log, snapshot.get_metadata().index);
        self.awaiting.clear();
        self.install(&snapshot);
        // Raft starts from this snapshot, so it does not wait for the write.
        self.installed = None;
        self.persist_meta(true);
        self.begin_raft();
        // No learner is ahead of a new era, so there is nothing to wait for. A voter's campaign cannot fail.
        let _ = self.raft.campaign();
    }
}

/// Rewrites the stored state of a stopped node so that it is the only voter.
///
/// # Errors
/// Returns an error if the stored state cannot be decoded or the node is not a member of any cluster.
pub fn recover_alone(restored: Restored) -> Result<Restored, Malformed> {
    let (meta, log, state) = replayed(&restored)?;
    let log = begin_era(&meta, &log, state, &[])?;
    Ok(Restored {
        meta: restored.meta,
        hard_state: Some(wire::encode_hard_state(&log.hard_state)),
        snapshot: Some(wire::encode_snapshot(&log.snapshot)),
        entries: Vec::new(),
        file_id: restored.file_id,
        mount_id: restored.mount_id,
    })
}

/// Returns the log of a new era, in which this node is the only voter. All other members become learners. If such a
/// member reconnects, it follows this node and may later become a voter again. The open `losses` stay open.
fn begin_era(
    meta: &NodeMetadata,
    log: &Log,
    mut state: ClusterState,
    losses: &[Loss],
) -> Result<Log, Malformed> {
    let reached = state
        .era
        .max(log.hard_state.term >> ERA_TERM_BITS)
        .max(state.index >> ERA_INDEX_BITS);
    if reached >= MAX_ERA {
        return Err(Malformed("era"));
    }
    state.era = reached + 1 + mix(meta.raft_id, state.index) % MAX_ERA_STEP;
    if let Some(fork) = &mut state.fork {
        fork.is_forming = false;
    }
    // The lost voters may have moved slots since. In a fork, the copy of a target may be older than its migration.
    state.distrust_migrations();
    let (term, index) = (state.era << ERA_TERM_BITS, state.era << ERA_INDEX_BITS);
    let voters = vec![meta.node];
    state
        .apply(index, &ClusterEntry::SetVoters { voters })
        .map_err(|_| Malformed("this node is not a member of a cluster"))?;
    let members = state.nodes.values().map(|node| node.raft_id);
    let mut encoded = codec::encode_state(&state);
    encoded.losses = losses.iter().map(Loss::encode).collect();
    let snapshot = wire::decode_snapshot(proto::Snapshot {
        index,
        term,
        members: Some(proto::Members {
            voters: vec![meta.raft_id],
            learners: members.filter(|id| *id != meta.raft_id).collect(),
            ..proto::Members::default()
        }),
        data: encoded.encode_to_vec().into(),
    })?;
    let (vote, commit) = (meta.raft_id, index);
    Ok(Log::new(
        snapshot,
        wire::decode_hard_state(&proto::HardState { term, vote, commit }),
    ))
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
    /// True if the file is a copy of the one that the node has written.
    pub is_copy: bool,
    /// The state with all entries applied, including possibly uncommitted ones.
    pub state: ClusterState,
}

/// Summarizes the stored state.
///
/// # Errors
/// Returns an error if the state cannot be decoded, or if it has no metadata because the node has never started.
pub fn describe(restored: &Restored) -> Result<StoredStateSummary, Malformed> {
    let (meta, log, state) = replayed(restored)?;
    Ok(StoredStateSummary {
        node: meta.node,
        last_term: log.last_term(),
        last_index: log.last(),
        is_copy: meta.file_id != restored.file_id,
        state,
    })
}

/// Returns the metadata, the log, and the state after applying every entry.
pub(super) fn replayed(restored: &Restored) -> Result<(NodeMetadata, Log, ClusterState), Malformed> {
    let meta = decode_meta(
        restored
            .meta
            .as_ref()
            .ok_or(Malformed("no node has started here"))?,
    )?;
    let (log, state) = restore(restored, &meta)?;
    let state = replay(&log, state)?;
    Ok((meta, log, state))
}

/// Applies the rest of the log to `state`, including the entries that may be uncommitted.
fn replay(log: &Log, mut state: ClusterState) -> Result<ClusterState, Malformed> {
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
    Ok(state)
}
