//! Keeps a cluster's only voter from leading with an old log (ADR 0051).
//!
//! No election compares that voter's log with another. If it led from restored files, it would commit new entries at
//! indexes that the learners have applied already, and the states would differ for good. After a start, it therefore waits
//! until it has heard the commit index of every member. A learner that is ahead sends it a snapshot. That is always safe,
//! because a snapshot has only committed entries.
//!
//! A plain restart must not depend on learners, so the wait for silent ones ends after one failover time. It has no limit
//! if the file is known to be a copy. An operator can then end it with a recovery or, if only copies are left, with a fork.
//!
//! Must not know: leases, data.

use std::collections::BTreeSet;

use holdfast_cluster_state::RaftId;
use raft::INVALID_ID;
use raft::eraftpb::{Message, MessageType};

use super::{ConsensusEngine, ConsensusEvent, timing, wire};
use crate::codec::Malformed;
use crate::proto::recovery::{Ask, Step};
use crate::proto::{self, envelope::Payload};

/// What this process knows about the logs of the other nodes.
#[derive(Debug, Default)]
pub(super) struct PeerLogs {
    /// The members that have reported their commit index.
    heard: BTreeSet<RaftId>,
    /// The highest commit index that any node has reported.
    commit_index: u64,
    /// The earliest time for the next snapshot to the only voter, on the `patient` clock.
    next_catch_up: u64,
}

impl ConsensusEngine {
    pub(super) fn is_sole_voter(&self, member: RaftId) -> bool {
        let voters = self.raft.raft.prs().conf().voters();
        voters.is_singleton() && voters.contains(member)
    }

    /// Returns `true` if this node could elect itself without any other.
    fn can_elect_itself(&self) -> bool {
        self.leadership.is_none() && self.is_sole_voter(self.meta.raft_id)
    }

    /// Records the commit index of a message's sender. An old log may not list the sender as a member yet.
    pub(super) fn note_commit_index(&mut self, envelope: &proto::Envelope) {
        if !self.can_elect_itself() {
            return;
        }
        let (logs, process) = (&mut self.peer_logs, envelope.process.unwrap_or_default());
        logs.commit_index = logs.commit_index.max(process.commit_index);
        if self.members.contains_key(&envelope.from) {
            logs.heard.insert(envelope.from);
        }
    }

    /// Returns `true` if this node is the only voter in its log, and that log lacks committed entries.
    pub(super) fn is_behind_learner(&self) -> bool {
        self.can_elect_itself() && self.peer_logs.commit_index > self.raft.raft.raft_log.last_index()
    }

    fn has_silent_learner(&self) -> bool {
        let is_silent = |id: &RaftId| *id != self.meta.raft_id && !self.peer_logs.heard.contains(id);
        self.can_elect_itself() && self.members.keys().any(is_silent)
    }

    /// Returns `true` if this node is the only voter, and waits for a learner without a time limit.
    pub(super) fn needs_learners(&self) -> bool {
        self.is_behind_learner() || (self.has_copied_log() && self.has_silent_learner())
    }

    /// Returns `true` if this node is the only voter, and must not lead yet.
    pub(super) fn awaits_learners(&self) -> bool {
        self.needs_learners() || (self.clock.patient < self.timing.status_ms && self.has_silent_learner())
    }

    /// Takes the place of Raft's tick during that wait.
    pub(super) fn ask_learners(&mut self) {
        // The first tick after the wait starts the election. Until then, this node may vote for another.
        self.raft.raft.election_elapsed = timing::ELECTION_TICKS + timing::ELECTION_JITTER_TICKS;
        if self.ticks.is_multiple_of(timing::HEARTBEAT_TICKS as u64) {
            let mut others: BTreeSet<RaftId> =
                self.members.keys().chain(self.learned.keys()).copied().collect();
            others.remove(&self.meta.raft_id);
            for to in others {
                self.send_step(to, Step::Ask(Ask {}));
            }
        }
    }

    /// Sends a snapshot to a message's sender, if that has lost committed entries, and is the only voter or believes so.
    pub(super) fn offer_catch_up(&mut self, envelope: &proto::Envelope, payload: &Payload) {
        let (leads, process) = (envelope.failover_ms != 0, envelope.process.unwrap_or_default());
        let asks =
            matches!(payload, Payload::Recovery(message) if matches!(message.step, Some(Step::Ask(_))));
        let is_waiting = self.is_sole_voter(envelope.from)
            || (asks && process.has_copied_log && self.members.contains_key(&envelope.from));
        if leads
            || process.last_index >= self.state.index
            || !is_waiting
            || self.clock.patient < self.peer_logs.next_catch_up
        {
            return;
        }
        let Some(snapshot) = self.snapshot_of_state() else {
            return;
        };
        self.peer_logs.next_catch_up = self.clock.patient + self.timing.status_ms;
        let mut message = Message {
            term: self.raft.raft.term,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgSnapshot);
        message.set_snapshot(snapshot);
        if let Some(message) = wire::encode_message(message) {
            self.send(envelope.from, Payload::CatchUp(message));
        }
    }

    /// Replaces the log with a learner's snapshot, if that reaches further.
    pub(super) fn catch_up(&mut self, from: RaftId, message: proto::RaftMessage) -> Result<(), Malformed> {
        let mut message = wire::decode_message(from, self.meta.raft_id, message)?;
        let snapshot = message.take_snapshot();
        let end = snapshot.get_metadata();
        if self.leadership.is_some() || end.index <= self.raft.raft.raft_log.last_index() {
            return Ok(());
        }
        self.check_snapshot(&snapshot)?;
        let raft = &mut self.raft.raft;
        raft.become_follower(raft.term.max(message.term).max(end.term), INVALID_ID);
        if raft.restore(snapshot) {
            self.out.events.push(ConsensusEvent::Restored);
        }
        Ok(())
    }
}
