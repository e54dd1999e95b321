//! Messages from and to other nodes. Must not know: how they travel.

use raft::eraftpb::{Message, MessageType};

use super::{Address, Contact, Engine, Event, Outgoing, decode_snapshot_state, timing, wire};
use crate::codec::{self, Malformed};
use crate::ids::{NodeId, RaftId};
use crate::proto::{self, envelope::Payload};
use crate::state::{Endpoint, MAX_NODES};

/// Messages that may wait for the disk; beyond, what would be written is taken for lost.
const MAX_AWAITING: usize = 4096;
/// Addresses of voters that other nodes have named and that were not tried yet.
const MAX_NAMED: usize = 16;

impl Engine {
    pub(super) fn receive(&mut self, envelope: proto::Envelope) {
        if let Err(why) = self.take_in(envelope) {
            self.refuse(why);
        }
    }

    pub(super) fn take_in(&mut self, mut envelope: proto::Envelope) -> Result<(), Malformed> {
        let cluster = codec::cluster_id(&envelope.cluster)?;
        let endpoint = codec::decode_endpoint(envelope.endpoint.as_ref())?;
        let payload = envelope.payload.take().ok_or(Malformed("empty message"))?;
        let from = envelope.from;
        if from == 0 {
            return Err(Malformed("sender"));
        }
        let payload = match payload {
            Payload::Meet(greeting) => return self.greeted(&envelope, &endpoint, &greeting, true),
            Payload::Met(greeting) => return self.greeted(&envelope, &endpoint, &greeting, false),
            Payload::Joined(reply) => return self.join_answered(cluster, &endpoint, &reply),
            Payload::Join(request) => return self.join_requested(request),
            other => other,
        };
        if cluster != self.meta.cluster {
            // The cluster that this node asked to join speaks to its new member: the answer was lost.
            let raft = matches!(payload, Payload::Raft(_));
            match &self.meta.joining {
                Some(wanted) if raft && wanted.raft_id == envelope.to && wanted.is(cluster) => {
                    let raft_id = wanted.raft_id;
                    let leader = proto::Peer {
                        raft_id: from,
                        endpoint: envelope.endpoint.clone(),
                    };
                    self.join_cluster(cluster, raft_id, 0, &[leader]);
                }
                Some(_) | None => return Err(Malformed("a message of another cluster")),
            }
        }
        if from == self.meta.raft_id {
            // It was sent to the address of another member, which is this node's now.
            return Ok(());
        }
        let room = self.members.contains_key(&from) || self.learned.len() < 2 * MAX_NODES;
        // A relayed message does not show where its sender is reached.
        if !self.relays.is_handling() {
            self.correct_address(from, &endpoint);
            if room && self.learned.get(&from) != Some(&endpoint) {
                self.learned.insert(from, endpoint);
            }
        }
        if envelope.to != self.meta.raft_id && envelope.to != 0 {
            // This address was another member's when the sender heard of it. It is answered with the next status, not at once:
            // nodes that announce wrong addresses would send each other messages without end.
            if room {
                self.mistaken.insert(from);
            }
            return Ok(());
        }
        if let Some(leadership) = &mut self.leadership
            && envelope.echo_term == leadership.term
        {
            leadership.acknowledged(from, envelope.echo);
            leadership.reached(from, self.clock.patient.saturating_sub(envelope.silence_ms));
        }
        match payload {
            Payload::Raft(message) => self.receive_raft(&envelope, message),
            Payload::Status(status) => {
                self.heard_status(from, &status);
                self.point_to_leader(from);
                self.pass_on(envelope, status);
                Ok(())
            }
            Payload::Relay(relay) => self.relayed(from, *relay),
            Payload::LeaderIs(peer) => {
                self.learned
                    .insert(peer.raft_id, codec::decode_endpoint(peer.endpoint.as_ref())?);
                self.hint = Some(peer.raft_id);
                Ok(())
            }
            Payload::VoterAt(peer) => {
                if self.named.len() < MAX_NAMED {
                    let endpoint = codec::decode_endpoint(peer.endpoint.as_ref())?;
                    self.named.insert(peer.raft_id, endpoint);
                }
                Ok(())
            }
            Payload::Grant(grant) => {
                self.heard_grant(from, &grant);
                Ok(())
            }
            Payload::Propose(message) => {
                let proposal = message.proposal.ok_or(Malformed("proposal"))?;
                codec::decode_entry(proposal.entry.as_ref().ok_or(Malformed("proposal"))?)?;
                if self.members.contains_key(&proposal.origin) {
                    self.lead_proposal(proposal);
                }
                Ok(())
            }
            Payload::NotMember(message) => {
                if message.index >= self.meta.floor.max(self.state.index) && message.index > 0 {
                    self.forgotten(message.index);
                }
                Ok(())
            }
            Payload::HandOver(message) => {
                self.asked_to_give_way(from, &message);
                Ok(())
            }
            // What is published goes past the engine.
            Payload::Publish(_)
            | Payload::Meet(_)
            | Payload::Met(_)
            | Payload::Join(_)
            | Payload::Joined(_) => Ok(()),
        }
    }

    /// Asks the primary of this node's shard to give way to it.
    pub(super) fn ask_to_give_way(&mut self, shard_epoch: u64, offset: u64) {
        let shard = self.state.shard_of(self.meta.node);
        let primary = shard.and_then(|shard| self.state.nodes.get(&shard.primary));
        if let Some(to) = primary
            .map(|node| node.raft_id)
            .filter(|to| *to != self.meta.raft_id)
        {
            self.send(to, Payload::HandOver(proto::HandOver { shard_epoch, offset }));
        }
    }

    /// Asks a replica of this node's shard to take over.
    pub(super) fn offer(&mut self, to: NodeId) {
        let shard = self.state.shard_of(self.meta.node);
        let shard = shard.filter(|shard| shard.primary == self.meta.node && shard.replicas.contains(&to));
        if let (Some(shard_epoch), Some(to)) = (
            shard.map(|shard| shard.epoch),
            self.state.nodes.get(&to).map(|node| node.raft_id),
        ) {
            let offset = self.report.offset;
            self.send(to, Payload::HandOver(proto::HandOver { shard_epoch, offset }));
        }
    }

    /// One of this node's replicas asks, or its primary does. What is about another epoch of the shard, or comes from
    /// elsewhere, is old.
    fn asked_to_give_way(&mut self, from: RaftId, message: &proto::HandOver) {
        let (Some(to), Some(shard)) = (
            self.members.get(&from).copied(),
            self.state.shard_of(self.meta.node),
        ) else {
            return;
        };
        if shard.epoch != message.shard_epoch {
            return;
        }
        if shard.primary == to {
            let epoch = shard.epoch;
            self.out.events.push(Event::Offer { epoch });
        } else if shard.primary == self.meta.node && shard.replicas.contains(&to) {
            self.out.events.push(Event::HandOver {
                to,
                epoch: message.shard_epoch,
                offset: message.offset,
            });
        }
    }

    fn receive_raft(
        &mut self,
        envelope: &proto::Envelope,
        message: proto::RaftMessage,
    ) -> Result<(), Malformed> {
        let message = wire::decode_message(envelope.from, self.meta.raft_id, message)?;
        let (kind, term, rejected) = (message.get_msg_type(), message.term, message.reject);
        let leads = matches!(
            kind,
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
        );
        match kind {
            MessageType::MsgHeartbeat if message.commit > self.raft.raft.raft_log.last_index() => {
                // The leader takes what this node had for kept; it lost it. Raft would stop the process.
                return Err(Malformed("a commit index beyond the log"));
            }
            MessageType::MsgAppendResponse
                if !rejected && message.index > self.raft.raft.raft_log.last_index() =>
            {
                return Err(Malformed("an answer beyond the log"));
            }
            // It comes again; what waits for the disk must have an end.
            MessageType::MsgAppend | MessageType::MsgSnapshot if self.awaiting.len() >= MAX_AWAITING => {
                return Ok(());
            }
            // Raft looks through what is not applied yet for changes of members, and that is in the snapshot alone.
            MessageType::MsgTimeoutNow if self.installed.is_some() => return Ok(()),
            MessageType::MsgSnapshot => {
                let state = decode_snapshot_state(&message.get_snapshot().data)?;
                let conf = message.get_snapshot().get_metadata().get_conf_state();
                let member = [&conf.voters, &conf.learners, &conf.voters_outgoing]
                    .iter()
                    .any(|members| members.contains(&self.meta.raft_id));
                if !member || state.cluster != self.meta.cluster {
                    return Err(Malformed("a snapshot of another cluster"));
                }
            }
            MessageType::MsgRequestVoteResponse if !rejected => {
                // An older version does not tell, and has this node's times.
                let fence = envelope.fence_ms.max(self.timing.fence_ms);
                let left = fence.saturating_sub(envelope.silence_ms);
                self.fences.retain(|_, (of_term, _)| *of_term == term);
                self.fences.insert(envelope.from, (term, left));
            }
            _ => {}
        }
        // It fails for answers of members that are gone.
        let _ = self.raft.step(message);
        let raft = &self.raft.raft;
        if leads && raft.term == term && raft.leader_id == envelope.from {
            let same = self.contact.term == term && self.contact.leader == envelope.from;
            let answered = if same { self.contact.stamp } else { 0 };
            let stamp = if self.note_fence(envelope.fence_ms) {
                answered.max(envelope.stamp)
            } else {
                answered
            };
            self.status_due |= !same;
            self.contact = Contact {
                term,
                leader: envelope.from,
                stamp,
                heard: self.clock.patient,
            };
        }
        Ok(())
    }

    /// Sends to a member, not by way of another one.
    pub(super) fn send_directly(&mut self, to: RaftId, payload: Payload) {
        if let Some(endpoint) = self.endpoint_of(to) {
            self.send_to(to, &endpoint, payload);
        }
    }

    fn endpoint_of(&self, raft_id: RaftId) -> Option<Endpoint> {
        let known = || {
            let id = self.members.get(&raft_id)?;
            Some(self.state.nodes.get(id)?.endpoint.clone())
        };
        // A node that has told of itself before it knew its address has given a port alone.
        let learned = self
            .learned
            .get(&raft_id)
            .filter(|endpoint| !Address::from(*endpoint).host.is_empty());
        learned.cloned().or_else(known)
    }

    pub(super) fn send_to(&mut self, to: RaftId, endpoint: &Endpoint, payload: Payload) {
        self.send_address(to, endpoint.into(), payload);
    }

    pub(super) fn send_address(&mut self, to: RaftId, address: Address, payload: Payload) {
        let envelope = self.envelope(to, payload);
        let node = self.members.get(&to).copied();
        self.out.messages.push(Outgoing {
            to: address,
            node,
            envelope,
        });
    }

    /// A message with what each one tells of its sender.
    pub(super) fn envelope(&self, to: RaftId, payload: Payload) -> proto::Envelope {
        let leads = self.leadership.is_some();
        proto::Envelope {
            node: self.meta.node.to_string(),
            cluster: self.meta.cluster.to_string(),
            from: self.meta.raft_id,
            to,
            endpoint: Some(codec::encode_endpoint(&self.config.endpoint)),
            stamp: if leads { self.clock.eager } else { 0 },
            echo: self.contact.stamp,
            echo_term: self.contact.term,
            silence_ms: if leads {
                0
            } else {
                self.clock.patient.saturating_sub(self.contact.heard)
            },
            fence_ms: if leads {
                self.timing.fence_ms
            } else {
                self.meta.fence_ms
            },
            reached_at: String::new(),
            payload: Some(payload),
        }
    }

    pub(super) fn send_raft(&mut self, message: Message) {
        let to = message.to;
        if to == self.meta.raft_id {
            return;
        }
        // Learners hear of the leader by the answers to their statuses. One that lags gets what it lacks after a heartbeat.
        if message.get_msg_type() == MessageType::MsgHeartbeat && self.leadership.is_some() {
            let round = self.ticks / timing::HEARTBEAT_TICKS as u64;
            let learner = self.raft.raft.prs().conf().learners().contains(&to);
            let index = self.state.index;
            let lags = self.leadership.as_ref().is_some_and(|l| l.lags(to, index));
            if learner && !lags && !(round + to).is_multiple_of(timing::LEARNER_HEARTBEATS) {
                return;
            }
        }
        if let Some(message) = wire::encode_message(message) {
            self.send(to, Payload::Raft(message));
        }
    }

    /// Tells the leader of this node, or whoever may know the leader.
    pub(super) fn send_status(&mut self) {
        let shard = self.state.shard_of(self.meta.node);
        let shard_epoch = shard.map_or(0, |shard| shard.epoch);
        let follows = shard.is_some_and(|shard| shard.primary != self.meta.node);
        let status = proto::Status {
            sent: self.clock.eager,
            boot: self.meta.boot,
            applied: self.state.index,
            shard_epoch,
            offset: self.report.offset,
            // What it agrees to would be lost: it must not be relied on.
            // Nor before this life's number is on disk, which the next one must not have again.
            ready: self.report.ready
                && self.persisted_number > 0
                && !self.stuck(self.timing.replace_voter_ms),
            priority: self.report.priority,
            health: self.health,
            admitted: self.serving.had_lease(shard_epoch),
            kept: self.kept == Some(true) || (follows && self.report.ready),
            loaded: self.kept.is_some() || self.report.ready,
            pass_on: false,
        };
        if self.leadership.is_some() {
            self.heard_status(self.meta.raft_id, &status);
            return;
        }
        self.send_status_by_others(status);
        if self.contact.leader != 0 && self.in_contact() {
            self.send(self.contact.leader, Payload::Status(status));
        } else {
            let turn = self.turn(self.state.nodes.len());
            let voters = self.state.voters().map(|node| node.raft_id);
            let mut others: Vec<RaftId> = voters.chain(self.hint.take()).collect();
            // All voters that this node knows may have left since: one member more, each in turn.
            let next = self.state.nodes.values().nth(turn);
            others.extend(next.map(|node| node.raft_id));
            // Members may have each other's addresses since they started again: whichever is reached there answers. One of them may
            // have the former address of this node.
            let mine = self.state.nodes.get(&self.meta.node);
            let former = next.into_iter().chain(mine);
            let mut former: Vec<_> = former.map(|node| (node.raft_id, node.endpoint.clone())).collect();
            former.extend(std::mem::take(&mut self.named));
            if self.state.nodes.is_empty() {
                // It joined and has heard nothing yet. It may have been made to leave since, and only these can say so.
                others.extend(self.learned.keys());
            }
            others.retain(|raft_id| *raft_id != self.meta.raft_id);
            for to in others {
                self.send(to, Payload::Status(status));
            }
            for (to, endpoint) in former {
                if self.endpoint_of(to).as_ref() != Some(&endpoint) || to == self.meta.raft_id {
                    self.send_to(to, &endpoint, Payload::Status(status));
                }
            }
        }
        for to in std::mem::take(&mut self.mistaken) {
            self.send(to, Payload::Status(status));
        }
    }

    /// Goes through `0..count` with the heartbeats.
    fn turn(&self, count: usize) -> usize {
        self.ticks as usize / timing::HEARTBEAT_TICKS % count.max(1)
    }

    /// Answers a status that this node got though it does not lead: the sender does not know the leader, and may not even be a
    /// member any more. While nobody leads, it is told where another voter is: the two may not know each other's new addresses.
    fn point_to_leader(&mut self, to: RaftId) {
        if !self.in_contact() {
            let heard: Vec<RaftId> = self
                .state
                .voters()
                .map(|node| node.raft_id)
                .filter(|voter| *voter != to && self.learned.contains_key(voter))
                .collect();
            if let Some(voter) = heard.get(self.turn(heard.len()))
                && let Some(endpoint) = self.learned.get(voter)
            {
                let peer = proto::Peer {
                    raft_id: *voter,
                    endpoint: Some(codec::encode_endpoint(endpoint)),
                };
                self.send(to, Payload::VoterAt(peer));
            }
            return;
        }
        let leader = self.contact.leader;
        if self.leadership.is_none()
            && leader != 0
            && leader != to
            && self.in_contact()
            && let Some(endpoint) = self.endpoint_of(leader)
        {
            let endpoint = Some(codec::encode_endpoint(&endpoint));
            self.send(
                to,
                Payload::LeaderIs(proto::Peer {
                    raft_id: leader,
                    endpoint,
                }),
            );
        }
    }

    pub(super) fn heard_grant(&mut self, from: RaftId, grant: &proto::Grant) {
        if grant.boot != self.meta.boot || grant.term < self.contact.term {
            return;
        }
        if grant.sent > 0 {
            self.relays.note_answer(self.clock.patient);
            self.agreed = grant.applied;
        }
        // An older term's leader may still speak to a node that has not heard of the new one. Its word holds: the new
        // leader has waited for that.
        let newer = grant.term > self.contact.term;
        let stamp = if newer { 0 } else { self.contact.stamp };
        if newer || self.contact.leader == from {
            self.contact = Contact {
                term: grant.term,
                leader: from,
                stamp,
                heard: self.clock.patient,
            };
        }
        if grant.serve {
            self.serving
                .granted(grant.sent + grant.lease_ms, grant.shard_epoch);
        }
        self.view_stale |= self.serving.safe_up_to(grant.safe_index);
        if grant.has_down {
            let known = |members: &[RaftId]| -> Vec<NodeId> {
                let nodes = members.iter().filter_map(|id| self.members.get(id).copied());
                nodes.collect()
            };
            let (down, readable) = (known(&grant.down), known(&grant.readable));
            // A newcomer may not know all members yet: it is told again until it does.
            if down.len() == grant.down.len() && readable.len() == grant.readable.len() {
                self.health = grant.health;
            }
            self.told_down(down);
            self.told_readable(readable);
        }
    }

    pub(super) fn told_down(&mut self, down: Vec<NodeId>) {
        if down != self.down {
            self.down.clone_from(&down);
            self.out.events.push(Event::Down(down));
        }
    }

    pub(super) fn told_readable(&mut self, readable: Vec<NodeId>) {
        if self.readable.as_ref() != Some(&readable) {
            self.readable = Some(readable.clone());
            self.out.events.push(Event::Readable(readable));
        }
    }
}
