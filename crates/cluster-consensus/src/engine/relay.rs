//! Relays messages through a third member while the direct link between the leader and a member is down. If a single
//! link breaks, primaries therefore keep their leases, and all members keep receiving the log.
//!
//! ```text
//! member ---- status ---X   leader     no answer
//! member -- status -> voter -- relay(status) -> leader
//! member <- relay(grant) -- voter <- relay(grant) -- leader
//! ```
//!
//! A member that gets no reply from the leader also sends each status to one of the other voters, round-robin. That
//! voter forwards the status, and the leader replies along the same route. For a while afterwards, the member and the
//! leader send each other all other messages twice: directly and through the voter.
//!
//! Correctness does not depend on the route, because direct messages can also be lost, delayed, duplicated or
//! reordered. A delay cannot extend a lease, because the lease starts when the primary sends its status.
//!
//! Must not know: what the messages mean.

use std::collections::BTreeMap;

use holdfast_cluster_state::RaftId;

use super::{ConsensusEngine, timing};
use crate::codec::Malformed;
use crate::proto::{self, envelope::Payload};

/// How long a node waits for a direct reply from the leader before it uses a relay, in Raft ticks. The first repetition
/// of a status is then relayed, unless the failover time has grown.
const UNANSWERED_TICKS: u64 = timing::HEARTBEAT_TICKS as u64 - 1;
/// Idle timeout of a relay route, in ticks. Each message that shows a need for the route restarts the timeout.
const ROUTE_TTL_TICKS: u64 = 12;

/// A node's relay routes.
#[derive(Debug, Default)]
pub(super) struct Relays {
    /// Time of the first status since the leader's last direct reply, on the `patient` clock.
    asked_at: Option<u64>,
    /// Maps a destination member to `(relay, time)`. `relay` is the member that forwards the messages. `time` is when
    /// the route was last needed, on the `patient` clock.
    routes: BTreeMap<RaftId, (RaftId, u64)>,
    /// `Some((original sender, forwarder))` while this node is handling a relayed message.
    handled: Option<(RaftId, RaftId)>,
}

impl Relays {
    /// Returns `true` if the message currently being handled was relayed.
    pub(super) fn is_handling(&self) -> bool {
        self.handled.is_some()
    }

    /// Records that the leader replied to a status message from this node.
    pub(super) fn note_answer(&mut self) {
        if !self.is_handling() {
            self.asked_at = None;
        }
    }

    /// Returns `true` if the leader has not replied directly since this node's last status.
    pub(super) fn awaits_answer(&self) -> bool {
        self.asked_at.is_some()
    }

    /// Removes idle relay routes.
    pub(super) fn tick(&mut self, now: u64, tick_ms: u64) {
        self.routes
            .retain(|_, (_, at)| now.saturating_sub(*at) < ROUTE_TTL_TICKS * tick_ms);
    }
}

impl ConsensusEngine {
    /// Sends a message to a member, or drops it if the address is unknown.
    ///
    /// A reply to a relayed message goes back through the same relay. Other messages are sent directly. If the member
    /// has recently used a relay, a second copy goes through that relay.
    pub(super) fn send(&mut self, to: RaftId, payload: Payload) {
        let answers = self.relays.handled.filter(|(sender, _)| *sender == to);
        let route = self.relays.routes.get(&to).map(|(via, _)| *via);
        if let Some(via) = answers.map(|(_, via)| via).or(route) {
            let envelope = self.envelope(to, payload.clone());
            self.send_directly(via, wrapped(envelope));
        }
        if answers.is_none() {
            self.send_directly(to, payload);
        }
    }

    /// Handles a relayed message, or forwards it if it is for another member.
    pub(super) fn relayed(&mut self, via: RaftId, relay: proto::Relay) -> Result<(), Malformed> {
        let envelope = relay.envelope.ok_or(Malformed("an empty relay"))?;
        if self.relays.is_handling() {
            return Err(Malformed("a relay within a relay"));
        }
        let from = envelope.from;
        if envelope.to != self.meta.raft_id {
            // Forward only messages received directly from their sender, to prevent loops.
            if from == via {
                self.send_directly(envelope.to, wrapped(*envelope));
            }
            return Ok(());
        }
        // If every message renewed the route, heartbeats and their responses would keep it forever.
        let is_needed = match self.leadership {
            Some(_) => matches!(envelope.payload, Some(Payload::Status(_))),
            None => self.lacks_direct_answer(),
        };
        if is_needed && self.members.contains_key(&from) {
            self.relays.routes.insert(from, (via, self.clock.patient));
        }
        self.relays.handled = Some((from, via));
        let taken = self.handle_envelope(*envelope);
        self.relays.handled = None;
        taken
    }

    /// Forwards a status message to the leader on behalf of a node that cannot reach the leader directly.
    pub(super) fn pass_on(&mut self, mut envelope: proto::Envelope, status: proto::Status) {
        let leader = self.contact.leader;
        let knows = self.leadership.is_none() && self.in_contact() && leader != 0 && leader != envelope.from;
        if status.pass_on && knows && !self.relays.is_handling() {
            envelope.to = leader;
            envelope.payload = Some(Payload::Status(status));
            self.send_directly(leader, wrapped(envelope));
        }
    }

    /// Asks another voter to forward this node's status message to the leader. Does nothing if the leader has answered
    /// recently.
    pub(super) fn send_status_via_relay(&mut self, status: &proto::Status) {
        self.relays.asked_at.get_or_insert(self.clock.patient);
        if !self.lacks_direct_answer() {
            return;
        }
        let not_asked = [self.meta.raft_id, self.contact.leader];
        let voters = self.state.voters().map(|node| node.raft_id);
        let others: Vec<RaftId> = voters.filter(|voter| !not_asked.contains(voter)).collect();
        let turn = self.ticks as usize / timing::HEARTBEAT_TICKS;
        if let Some(voter) = others.get(turn % others.len().max(1)) {
            let status = proto::Status {
                pass_on: true,
                ..status.clone()
            };
            self.send_directly(*voter, Payload::Status(status));
        }
    }

    fn lacks_direct_answer(&self) -> bool {
        let limit_ms = UNANSWERED_TICKS * self.timing.raft_tick_ms;
        self.relays
            .asked_at
            .is_some_and(|at| self.clock.patient >= at + limit_ms)
    }
}

fn wrapped(envelope: proto::Envelope) -> Payload {
    let envelope = Some(Box::new(envelope));
    Payload::Relay(Box::new(proto::Relay { envelope }))
}
