//! The way by a third member, for the time in which the direct way between the leader and a member is broken. So one broken link
//! costs no primary its lease and no member its log.
//!
//! ```text
//! member ---- status ---X   leader     no answer
//! member -- status -> voter -- relay(status) -> leader
//! member <- relay(grant) -- voter <- relay(grant) -- leader
//! ```
//!
//! A member that the leader does not answer sends each status to one of the other voters, too, in turn. This voter passes it on. The
//! leader answers by the way that the status came, and for a while both send whatever else they have for each other both ways.
//!
//! Nothing depends on the way of a message, because messages on the direct way may also be lost, late, doubled and out of order: a
//! lease counts from when its status was sent.
//!
//! Must not know: what the messages mean.

use std::collections::BTreeMap;

use super::{Engine, timing};
use crate::codec::Malformed;
use crate::ids::RaftId;
use crate::proto::{self, envelope::Payload};

/// Ticks since the last direct answer of the leader after which the way by others is used: two statuses are not answered.
const UNANSWERED_TICKS: u64 = 2 * timing::HEARTBEAT_TICKS as u64 + 1;
/// Ticks for which a way is used after the last message that came by it.
const WAY_TICKS: u64 = 12;

/// What one node knows of the ways by others.
#[derive(Debug, Default)]
pub(super) struct Relays {
    /// When the leader last answered a status directly, on the patient clock.
    answered: u64,
    /// Members whose messages come by way of another: this other one, and when the last of them came, on the patient clock.
    ways: BTreeMap<RaftId, (RaftId, u64)>,
    /// The sender of the relayed message that is being handled, and the member that passed it on.
    handled: Option<(RaftId, RaftId)>,
}

impl Relays {
    /// Whether the message that is being handled came by way of another member.
    pub(super) fn is_handling(&self) -> bool {
        self.handled.is_some()
    }

    /// The leader has answered a status of this node.
    pub(super) fn note_answer(&mut self, now: u64) {
        if !self.is_handling() {
            self.answered = now;
        }
    }

    /// Forgets the ways by which nothing comes any more.
    pub(super) fn tick(&mut self, now: u64, tick_ms: u64) {
        self.ways
            .retain(|_, (_, at)| now.saturating_sub(*at) < WAY_TICKS * tick_ms);
    }
}

impl Engine {
    /// Sends to a member: directly, by the way that its own messages come, or both. One whose address is not known gets nothing.
    pub(super) fn send(&mut self, to: RaftId, payload: Payload) {
        let answers = self.relays.handled.filter(|(sender, _)| *sender == to);
        let way = self.relays.ways.get(&to).map(|(via, _)| *via);
        if let Some(via) = answers.map(|(_, via)| via).or(way) {
            let envelope = self.envelope(to, payload.clone());
            self.send_directly(via, wrapped(envelope));
        }
        if answers.is_none() {
            self.send_directly(to, payload);
        }
    }

    /// Takes a message that came by way of another member, or passes it on.
    pub(super) fn relayed(&mut self, via: RaftId, relay: proto::Relay) -> Result<(), Malformed> {
        let envelope = relay.envelope.ok_or(Malformed("an empty relay"))?;
        if self.relays.is_handling() {
            return Err(Malformed("a relay within a relay"));
        }
        let from = envelope.from;
        if envelope.to != self.meta.raft_id {
            // Only what its sender gave to this node is passed on, so that nothing goes in circles.
            if from == via {
                self.send_directly(envelope.to, wrapped(*envelope));
            }
            return Ok(());
        }
        if self.members.contains_key(&from) {
            self.relays.ways.insert(from, (via, self.clock.patient));
        }
        self.relays.handled = Some((from, via));
        let taken = self.take_in(*envelope);
        self.relays.handled = None;
        taken
    }

    /// Passes a status on to the leader, which its sender does not reach.
    pub(super) fn pass_on(&mut self, mut envelope: proto::Envelope, status: proto::Status) {
        let leader = self.contact.leader;
        let knows = self.leadership.is_none() && self.in_contact() && leader != 0 && leader != envelope.from;
        if status.pass_on && knows && !self.relays.is_handling() {
            envelope.to = leader;
            envelope.payload = Some(Payload::Status(status));
            self.send_directly(leader, wrapped(envelope));
        }
    }

    /// Sends a status by way of another voter, if the leader does not answer this node.
    pub(super) fn send_status_by_others(&mut self, status: proto::Status) {
        let unanswered = self.clock.patient.saturating_sub(self.relays.answered);
        if unanswered < UNANSWERED_TICKS * self.timing.tick_ms {
            return;
        }
        let not_asked = [self.meta.raft_id, self.contact.leader];
        let voters = self.state.voters().map(|node| node.raft_id);
        let others: Vec<RaftId> = voters.filter(|voter| !not_asked.contains(voter)).collect();
        let turn = self.ticks as usize / timing::HEARTBEAT_TICKS;
        if let Some(voter) = others.get(turn % others.len().max(1)) {
            let status = proto::Status {
                pass_on: true,
                ..status
            };
            self.send_directly(*voter, Payload::Status(status));
        }
    }
}

fn wrapped(envelope: proto::Envelope) -> Payload {
    let envelope = Some(Box::new(envelope));
    Payload::Relay(Box::new(proto::Relay { envelope }))
}
