//! This node's pending proposals. The node numbers each proposal, and keeps sending it to the leader. Once the node has
//! applied the resulting entry, it passes the result to the proposer.
//!
//! Must not know: what the proposals change.

use std::collections::BTreeMap;

use holdfast_cluster_state::RaftId;
use holdfast_cluster_state::state::{Applied, ClusterEntry, ClusterState, MAX_STATE_BYTES, Rejected};

use super::{ConsensusEngine, ConsensusEvent, ConsensusOutput, ProposeError, Token};
use crate::codec;
use crate::proto::{self, envelope::Payload};

/// Maximum number of pending proposals.
const MAX_PENDING: usize = 4096;
/// Maximum number of proposals in flight. It must stay well below 64, because [`holdfast_cluster_state::state::Window`]
/// can detect duplicates only among a node's last 64 proposals.
const MAX_IN_FLIGHT: u64 = 32;
/// Raft ticks after which a proposal is sent again.
const RESEND_TICKS: u64 = 8;

/// The recipient of a proposal's answer.
#[derive(Clone, Debug)]
pub(super) enum ProposalOrigin {
    Local(Token),
    Internal,
    /// The proposal comes from a node's request to join the cluster.
    Join(Box<proto::JoinRequest>),
}

#[derive(Debug)]
pub(super) struct PendingProposal {
    pub entry: ClusterEntry,
    pub purpose: ProposalOrigin,
    created_tick: u64,
    sent: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Proposals {
    next: u64,
    pending: BTreeMap<u64, PendingProposal>,
}

/// Returns the upper 32 bits of a proposal number, which count how many times the proposing node has started.
pub(super) fn incarnation_of(number: u64) -> u64 {
    number >> 32
}

impl Proposals {
    /// Creates an empty queue. `boot` is how many times this node has started. It forms the upper 32 bits of each
    /// proposal number, so the numbers keep increasing across restarts.
    pub(super) fn new(boot: u64) -> Self {
        Self {
            next: boot << 32,
            pending: BTreeMap::new(),
        }
    }

    /// Renumbers the pending proposals for a new restart counter. None of them may have been sent.
    pub(super) fn renumber(&mut self, boot: u64) {
        for pending in std::mem::replace(self, Self::new(boot)).pending.into_values() {
            self.add_for(pending.purpose, pending.entry, pending.created_tick);
        }
    }

    pub(super) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Queues a proposal. Returns `false` if the queue is full. `token` lets the proposer recognize the answer. It is
    /// `None` if the engine itself is the proposer.
    pub(super) fn add(&mut self, token: Option<Token>, entry: ClusterEntry, tick: u64) -> bool {
        self.add_for(
            token.map_or(ProposalOrigin::Internal, ProposalOrigin::Local),
            entry,
            tick,
        )
    }

    pub(super) fn add_for(&mut self, purpose: ProposalOrigin, entry: ClusterEntry, tick: u64) -> bool {
        if self.pending.len() >= MAX_PENDING {
            return false;
        }
        let number = self.number();
        self.pending.insert(
            number,
            PendingProposal {
                entry,
                purpose,
                created_tick: tick,
                sent: None,
            },
        );
        true
    }

    /// Returns `true` if an identical entry is already pending.
    pub(super) fn holds(&self, entry: &ClusterEntry) -> bool {
        self.pending.values().any(|pending| pending.entry == *entry)
    }

    /// Returns `true` if a change of this node's profile is pending.
    pub(super) fn holds_profile(&self) -> bool {
        let mut entries = self.pending.values().map(|pending| &pending.entry);
        entries.any(|entry| matches!(entry, ClusterEntry::Profile { .. }))
    }

    /// Returns `true` if the proposal with this token has no answer yet.
    pub(super) fn awaits(&self, token: Token) -> bool {
        let mut origins = self.pending.values().map(|pending| &pending.purpose);
        origins.any(|origin| matches!(origin, ProposalOrigin::Local(own) if *own == token))
    }

    pub(super) fn joins(&self, raft_id: RaftId) -> bool {
        self.pending
            .values()
            .any(|pending| matches!(&pending.entry, ClusterEntry::NodeJoin(newcomer) if newcomer.raft_id == raft_id))
    }

    /// Completes the pending proposals that a newly installed snapshot already includes. These proposals were applied,
    /// but their results are unknown.
    pub(super) fn skipped(&mut self, state: &ClusterState, me: RaftId, out: &mut ConsensusOutput) {
        let Some(window) = state.windows.get(&me).copied() else {
            return;
        };
        let gone: Vec<u64> = self
            .pending
            .iter()
            .filter(|(number, pending)| pending.sent.is_some() && window.has(**number))
            .map(|(number, _)| *number)
            .collect();
        for number in gone {
            if let Some(PendingProposal {
                purpose: ProposalOrigin::Local(token),
                ..
            }) = self.pending.remove(&number)
            {
                out.events.push(ConsensusEvent::Answer {
                    token,
                    result: Err(ProposeError::Unknown),
                });
            }
        }
    }

    /// Drops pending automatic failovers when this node loses leadership. The next leader makes its own failover
    /// decisions.
    pub(super) fn drop_failovers(&mut self) {
        let is_automatic = |entry: &ClusterEntry| matches!(entry, ClusterEntry::Failover { kind, .. } if kind.is_automatic());
        self.pending.retain(|_, pending| !is_automatic(&pending.entry));
    }

    /// Drops all pending proposals and reports their outcome as unknown.
    pub(super) fn abandon(&mut self, out: &mut ConsensusOutput) {
        for pending in std::mem::take(&mut self.pending).into_values() {
            if let ProposalOrigin::Local(token) = pending.purpose {
                out.events.push(ConsensusEvent::Answer {
                    token,
                    result: Err(ProposeError::Unknown),
                });
            }
        }
    }

    /// Returns `true` if an unsent proposal can now be sent without exceeding `MAX_IN_FLIGHT`.
    pub(super) fn can_send_more(&self) -> bool {
        let first = self.pending.keys().next().copied().unwrap_or(0);
        let mut window = self.pending.range(first..first + MAX_IN_FLIGHT);
        window.any(|(_, pending)| pending.sent.is_none())
    }

    fn due(&mut self, tick: u64, resend_ticks: u64) -> Vec<(u64, ClusterEntry)> {
        let first = self.pending.keys().next().copied().unwrap_or(0);
        let mut due = Vec::new();
        for (number, pending) in self.pending.range_mut(first..first + MAX_IN_FLIGHT) {
            if pending.sent.is_none_or(|sent| tick >= sent + resend_ticks) {
                pending.sent = Some(tick);
                due.push((*number, pending.entry.clone()));
            }
        }
        due
    }

    fn expired(&mut self, before: u64) -> Vec<PendingProposal> {
        let old: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, p)| p.created_tick < before)
            .map(|(number, _)| *number)
            .collect();
        old.into_iter()
            .filter_map(|number| self.pending.remove(&number))
            .collect()
    }
}

impl ConsensusEngine {
    pub(super) fn propose(&mut self, token: Token, entry: ClusterEntry) {
        // Users and settings are exempt, because an administrator must be able to change them at any time.
        let is_exempt = matches!(
            entry,
            ClusterEntry::Acl { .. } | ClusterEntry::Settings { .. } | ClusterEntry::Guarded { .. }
        );
        let budget = self.state_budget();
        if !is_exempt && budget < MAX_STATE_BYTES && self.state.blob_bytes_after_growth(&entry) > Some(budget)
        {
            let result = Err(Rejected::MemoryBudget(budget).into());
            return self.out.events.push(ConsensusEvent::Answer { token, result });
        }
        if !self.proposals.add(Some(token), entry, self.ticks) {
            self.out.events.push(ConsensusEvent::Answer {
                token,
                result: Err(ProposeError::Busy),
            });
        }
        self.flush_proposals();
    }

    pub(super) fn tick_proposals(&mut self) {
        let lifetime = self.timing.proposal_ms / self.timing.tick_ms;
        for pending in self.proposals.expired(self.ticks.saturating_sub(lifetime)) {
            self.given_up(&pending.entry);
            if let ProposalOrigin::Local(token) = pending.purpose {
                self.out.events.push(ConsensusEvent::Answer {
                    token,
                    result: Err(ProposeError::Unknown),
                });
            }
        }
        self.flush_proposals();
    }

    pub(super) fn flush_proposals(&mut self) {
        let leader = self.contact.leader;
        let leads = self.established();
        // Send no proposal until the restart counter `boot` is on disk and confirmed, because proposal numbers are built
        // from it. Otherwise, after a crash or a restore, the node could reuse a number and mistake an old answer for a
        // new one.
        let are_new = self.persisted_number > 0 && self.identity.is_confirmed;
        if !are_new || self.joining.is_some() || !(leads || (leader != 0 && self.in_contact())) {
            return;
        }
        let resend_ticks = RESEND_TICKS * self.timing.raft_tick_ms / self.timing.tick_ms;
        for (number, entry) in self.proposals.due(self.ticks, resend_ticks) {
            self.role.note_proposal(number, &entry);
            let proposal = proto::Proposal {
                origin: self.meta.raft_id,
                number,
                entry: Some(codec::encode_entry(&entry)),
            };
            if leads {
                self.append_proposal(proposal);
            } else {
                self.send(
                    leader,
                    Payload::Propose(proto::Propose {
                        proposal: Some(proposal),
                    }),
                );
            }
        }
    }

    /// Delivers the result of one of this node's proposals after it has been applied locally.
    pub(super) fn answer(&mut self, number: u64, result: Result<Applied, Rejected>) {
        let is_sent = |pending: &PendingProposal| pending.sent.is_some();
        if !self.proposals.pending.get(&number).is_some_and(is_sent) {
            return;
        }
        let Some(pending) = self.proposals.pending.remove(&number) else {
            return;
        };
        if result.is_err() {
            self.given_up(&pending.entry);
        }
        match pending.purpose {
            ProposalOrigin::Local(token) => {
                self.out.events.push(ConsensusEvent::Answer {
                    token,
                    result: result.map_err(ProposeError::Rejected),
                });
            }
            ProposalOrigin::Internal => {}
            ProposalOrigin::Join(request) => self.answer_join(&request, result),
        }
    }

    /// Cleans up when one of this node's proposals will not take effect.
    pub(super) fn given_up(&mut self, entry: &ClusterEntry) {
        if let (ClusterEntry::Failover { fence, kind, .. }, Some(leadership)) = (entry, &mut self.leadership)
            && kind.is_automatic()
        {
            leadership.failover_failed(fence.node_group);
        }
    }
}
