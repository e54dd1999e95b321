//! Handles messages to and from other nodes.
//!
//! Must not know: the transport.

use holdfast_cluster_state::state::{Endpoint, MAX_NODES};
use holdfast_cluster_state::{BusAddress, NodeId, RaftId};
use raft::eraftpb::{Message, MessageType, Snapshot};

use super::{ConsensusEngine, ConsensusEvent, Contact, Outgoing, decode_snapshot_state, timing, wire};
use crate::codec::{self, Malformed};
use crate::proto::{self, envelope::Payload};

/// Maximum number of messages waiting for a disk write. Beyond this, incoming messages that need a write are dropped.
const MAX_MESSAGES_AWAITING_DISK: usize = 4096;
/// Maximum number of voter addresses that other nodes have reported and this node has not tried yet.
const MAX_VOTER_HINTS: usize = 16;

impl ConsensusEngine {
    pub(super) fn receive(&mut self, envelope: proto::Envelope) {
        if let Err(why) = self.handle_envelope(envelope) {
            self.refuse(why);
        }
    }

    pub(super) fn handle_envelope(&mut self, mut envelope: proto::Envelope) -> Result<(), Malformed> {
        let cluster = codec::cluster_id(&envelope.cluster)?;
        let endpoint = codec::decode_endpoint(envelope.endpoint.as_ref())?;
        let payload = envelope.payload.take().ok_or(Malformed("empty message"))?;
        let from = envelope.from;
        if from == 0 {
            return Err(Malformed("sender"));
        }
        if cluster == self.meta.cluster && from != self.meta.raft_id {
            self.note_commit_index(&envelope);
        }
        let payload = match payload {
            Payload::Meet(greeting) => return self.greeted(&envelope, &endpoint, &greeting, true),
            Payload::Met(greeting) => return self.greeted(&envelope, &endpoint, &greeting, false),
            Payload::Joined(reply) => return self.handle_join_reply(cluster, &endpoint, &reply),
            Payload::Join(request) => return self.handle_join_request(request),
            other => other,
        };
        if cluster != self.meta.cluster {
            // The sender is in another cluster. This node may have asked to join that cluster, and the reply may have
            // been lost. In that case, a Raft message from that cluster proves that this node was admitted.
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
                Some(_) | None => return Err(Malformed("a message from another cluster")),
            }
        }
        if !self.accepts_level(&envelope, &endpoint, &payload) {
            return Ok(());
        }
        if self.is_from_rival_leader(&envelope, &endpoint) {
            return Ok(());
        }
        if let Payload::Refusal(refusal) = &payload {
            return self.handle_refusal(refusal);
        }
        if from == self.meta.raft_id {
            self.handle_own_id(envelope.process.unwrap_or_default(), &endpoint);
            return Ok(());
        }
        if !self.accepts_log(&envelope, &endpoint) {
            return Ok(());
        }
        let may_be_copy = self.may_be_copy(&envelope, &endpoint);
        if !self.accepts_process(&envelope, &endpoint, may_be_copy) {
            return Ok(());
        }
        // The leader has just checked the sender, but the other nodes cannot.
        let may_be_copy = may_be_copy && self.leadership.is_none();
        let room = self.members.contains_key(&from) || self.learned.len() < 2 * MAX_NODES;
        // Learn the sender's address only from direct messages, not from relayed ones.
        if !self.relays.is_handling() && !may_be_copy {
            self.correct_address(from, &endpoint);
            if room && self.learned.get(&from) != Some(&endpoint) {
                self.learned.insert(from, endpoint.clone());
            }
        }
        if envelope.to != self.meta.raft_id && envelope.to != 0 {
            // The message is meant for another member, which had this node's address earlier. This node's next periodic
            // status message will correct the sender. Do not reply immediately: if both nodes had an outdated address,
            // they would correct each other in an endless loop.
            if may_be_copy {
                self.redirect_to_leader(from, &endpoint);
            } else if room {
                self.mistaken.insert(from);
            }
            return Ok(());
        }
        if !self.admit_era(envelope.era, &payload) {
            // The reply tells the sender about the newer era.
            if !self.is_superseded() {
                self.redirect_to_leader(from, &endpoint);
            }
            return Ok(());
        }
        if let Some(leadership) = &mut self.leadership
            && envelope.echo_term == leadership.term
        {
            leadership.acknowledged(from, envelope.echo, envelope.echo_fence_ms);
            leadership.reached(from, self.clock.patient.saturating_sub(envelope.silence_ms));
        }
        if !may_be_copy {
            self.offer_catch_up(&envelope, &payload);
        }
        match payload {
            Payload::Raft(message) if may_be_copy && wire::is_about_votes(&message) => Ok(()),
            Payload::Raft(message) => self.receive_raft(&envelope, message),
            Payload::Status(status) => {
                self.handle_status(from, &status);
                self.note_log(from, &status);
                self.redirect_to_leader(from, &endpoint);
                self.pass_on(envelope, status);
                Ok(())
            }
            Payload::Recovery(message) => self.handle_recovery(from, message),
            Payload::Relay(relay) => self.relayed(from, *relay),
            Payload::LeaderIs(peer) => {
                self.learned
                    .insert(peer.raft_id, codec::decode_endpoint(peer.endpoint.as_ref())?);
                self.hint = Some(peer.raft_id);
                Ok(())
            }
            Payload::VoterAt(peer) => {
                if self.named.len() < MAX_VOTER_HINTS {
                    let endpoint = codec::decode_endpoint(peer.endpoint.as_ref())?;
                    self.named.insert(peer.raft_id, endpoint);
                }
                Ok(())
            }
            Payload::Grant(grant) => self.handle_grant(from, &grant),
            Payload::Heartbeat(_) | Payload::RoleGrant(_) | Payload::CatchUp(_) if may_be_copy => Ok(()),
            Payload::CatchUp(message) => self.catch_up(from, message),
            Payload::Heartbeat(heartbeat) => {
                self.handle_heartbeat(from, &heartbeat);
                Ok(())
            }
            Payload::RoleGrant(grant) => {
                self.handle_role_grant(from, &grant);
                Ok(())
            }
            Payload::Propose(message) => {
                let proposal = message.proposal.ok_or(Malformed("proposal"))?;
                codec::decode_entry(proposal.entry.as_ref().ok_or(Malformed("proposal"))?)?;
                if self.members.contains_key(&proposal.origin) {
                    self.append_proposal(proposal);
                }
                Ok(())
            }
            Payload::NotMember(message) => {
                if message.index >= self.meta.floor.max(self.state.index) && message.index > 0 {
                    let was_replaced = message.replaced.contains(&self.meta.node.to_string());
                    self.removed(message.index, was_replaced);
                }
                Ok(())
            }
            Payload::ManualFailover(message) => {
                self.failover_requested(from, &message);
                Ok(())
            }
            // There is nothing to do for `Publish`, because Pub/Sub messages are delivered outside the consensus
            // engine.
            Payload::Publish(_)
            | Payload::Refusal(_)
            | Payload::Meet(_)
            | Payload::Met(_)
            | Payload::Join(_)
            | Payload::Joined(_) => Ok(()),
        }
    }

    /// Sends a manual failover request to this node's primary.
    pub(super) fn request_failover(&mut self, node_group_epoch: u64, offset: u64, is_indexing: bool) {
        let node_group = self.state.node_group_of(self.meta.node);
        let primary = node_group.and_then(|node_group| self.state.nodes.get(&node_group.primary));
        if let Some(to) = primary
            .map(|node| node.raft_id)
            .filter(|to| *to != self.meta.raft_id)
        {
            self.send(
                to,
                Payload::ManualFailover(proto::ManualFailover {
                    node_group_epoch,
                    offset,
                    is_indexing,
                }),
            );
        }
    }

    /// Asks one of this node's replicas to take over.
    pub(super) fn offer(&mut self, to: NodeId) {
        let node_group = self.state.node_group_of(self.meta.node);
        let node_group = node_group
            .filter(|node_group| node_group.primary == self.meta.node && node_group.replicas.contains(&to));
        if let (Some(node_group_epoch), Some(to)) = (
            node_group.map(|node_group| node_group.epoch),
            self.state.nodes.get(&to).map(|node| node.raft_id),
        ) {
            let offset = self.report.position.offset;
            self.send(
                to,
                Payload::ManualFailover(proto::ManualFailover {
                    node_group_epoch,
                    offset,
                    is_indexing: false,
                }),
            );
        }
    }

    /// Handles a message about a manual failover. The sender must be this node's primary or one of this node's
    /// replicas, and the message must carry the node group's current epoch. Any other message is outdated and is
    /// ignored.
    fn failover_requested(&mut self, from: RaftId, message: &proto::ManualFailover) {
        let (Some(to), Some(node_group)) = (
            self.members.get(&from).copied(),
            self.state.node_group_of(self.meta.node),
        ) else {
            return;
        };
        if node_group.epoch != message.node_group_epoch {
            return;
        }
        if node_group.primary == to {
            let epoch = node_group.epoch;
            self.out.events.push(ConsensusEvent::Offer { epoch });
        } else if node_group.primary == self.meta.node && node_group.replicas.contains(&to) {
            self.out.events.push(ConsensusEvent::ManualFailover {
                to,
                epoch: message.node_group_epoch,
                offset: message.offset,
                is_indexing: message.is_indexing,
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
                // This node has lost entries that the leader believes it still has. Ignore the message, because Raft
                // aborts the process if the commit index is beyond the end of the log. The leader corrects its record
                // when it accepts this process.
                return Ok(());
            }
            MessageType::MsgAppendResponse
                if !rejected && message.index > self.raft.raft.raft_log.last_index() =>
            {
                return Err(Malformed("an answer beyond the log"));
            }
            // Drop the message, because too much is already waiting for disk writes. The leader will resend it.
            MessageType::MsgAppend | MessageType::MsgSnapshot if self.is_disk_behind() => return Ok(()),
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote
                if self.abstains((message.log_term, message.index)) =>
            {
                return Ok(());
            }
            // Do not start an election while a received snapshot is still being written to disk. Before an election,
            // Raft reads its unapplied entries to look for membership changes. Those entries no longer exist, because
            // the snapshot has replaced them.
            MessageType::MsgTimeoutNow if self.installed.is_some() => return Ok(()),
            MessageType::MsgSnapshot => self.check_snapshot(message.get_snapshot())?,
            MessageType::MsgRequestVoteResponse if !rejected => {
                let left = envelope.fence_ms.saturating_sub(envelope.silence_ms);
                self.fences.retain(|_, (of_term, _)| *of_term == term);
                self.fences.insert(envelope.from, (term, left));
                self.count_vote(message);
                return Ok(());
            }
            _ => {}
        }
        // Ignore the error: `step` fails for responses from removed members.
        let _ = self.raft.step(message);
        let raft = &self.raft.raft;
        if leads && raft.term == term && raft.leader_id == envelope.from {
            let same = self.contact.term == term && self.contact.leader == envelope.from;
            self.note_fence(envelope.fence_ms);
            let echo = (envelope.stamp, envelope.fence_ms.min(self.saved_fence_ms()));
            let (stamp, fence_ms) = match same {
                true => echo.max((self.contact.stamp, self.contact.fence_ms)),
                false => echo,
            };
            if stamp == envelope.stamp {
                self.set_failover_time(envelope.failover_ms);
            }
            self.status_due |= !same;
            self.contact = Contact {
                term,
                leader: envelope.from,
                stamp,
                fence_ms,
                last_contact: self.clock.patient,
            };
        }
        Ok(())
    }

    /// Checks that a received snapshot can be decoded, is of this cluster, and has this node as a member.
    pub(super) fn check_snapshot(&self, snapshot: &Snapshot) -> Result<(), Malformed> {
        let (state, _) = decode_snapshot_state(&snapshot.data)?;
        let conf = snapshot.get_metadata().get_conf_state();
        let member = [&conf.voters, &conf.learners, &conf.voters_outgoing]
            .iter()
            .any(|members| members.contains(&self.meta.raft_id));
        if !member || state.cluster != self.meta.cluster {
            return Err(Malformed("a snapshot from another cluster"));
        }
        Ok(())
    }

    /// Returns `true` if the number or size of the entries that wait for the disk has reached its limit.
    fn is_disk_behind(&self) -> bool {
        let unwritten = || self.raft.store().bytes_after(self.raft.raft.raft_log.persisted);
        self.awaiting.len() >= MAX_MESSAGES_AWAITING_DISK || unwritten() >= self.log_budget()
    }

    /// Replies to the message that is being handled. `at` is its sender's address, which may not have been remembered.
    pub(super) fn reply_at(&mut self, to: RaftId, at: &Endpoint, payload: Payload) {
        match self.relays.is_handling() {
            true => self.send(to, payload),
            false => self.send_to(to, at, payload),
        }
    }

    /// Sends a message directly to a member, without a relay.
    pub(super) fn send_directly(&mut self, to: RaftId, payload: Payload) {
        if let Some(endpoint) = self.endpoint_of(to) {
            self.send_to(to, &endpoint, payload);
        }
    }

    pub(super) fn endpoint_of(&self, raft_id: RaftId) -> Option<Endpoint> {
        let known = || {
            let id = self.members.get(&raft_id)?;
            Some(self.state.nodes.get(id)?.endpoint.clone())
        };
        // Ignore an endpoint that has no host. A node that does not know its own IP yet announces only its port.
        let learned = self
            .learned
            .get(&raft_id)
            .filter(|endpoint| !BusAddress::from(*endpoint).host.is_empty());
        learned.cloned().or_else(known)
    }

    pub(super) fn send_to(&mut self, to: RaftId, endpoint: &Endpoint, payload: Payload) {
        self.send_address(to, endpoint.into(), payload);
    }

    pub(super) fn send_address(&mut self, to: RaftId, address: BusAddress, payload: Payload) {
        let envelope = self.envelope(to, payload);
        let node = self.members.get(&to).copied();
        self.out.messages.push(Outgoing {
            to: address,
            node,
            envelope,
        });
    }

    /// Wraps a payload in an envelope with the sender information that every message carries.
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
            echo_fence_ms: self.contact.fence_ms,
            failover_ms: if leads { self.timing.failover_ms } else { 0 },
            process: Some(self.own_process()),
            feature_level: self.config.feature_level,
            cluster_level: self.state.feature_level,
            silence_ms: if leads {
                0
            } else {
                self.clock.patient.saturating_sub(self.contact.last_contact)
            },
            fence_ms: if leads {
                self.timing.fence_ms
            } else {
                self.meta.fence_ms
            },
            era: self.state.era,
            reached_at: String::new(),
            payload: Some(payload),
        }
    }

    pub(super) fn send_raft(&mut self, message: Message) {
        let to = message.to;
        let campaigns = message.get_msg_type() == MessageType::MsgRequestPreVote;
        if to == self.meta.raft_id || (campaigns && self.abstains((message.log_term, message.index))) {
            return;
        }
        // Skip most heartbeats to learners (non-voters). They hear from the leader anyway, in the replies to their
        // status messages. Do not skip any if the learner lags behind, because heartbeats make Raft send the missing
        // entries.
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

    /// Returns an index that cycles through `0..count`, advancing once per heartbeat.
    pub(super) fn turn(&self, count: usize) -> usize {
        self.ticks as usize / timing::HEARTBEAT_TICKS % count.max(1)
    }

    /// Replies to a status message with the leader's address. Called when this node is not the leader. The sender may
    /// no longer be a member.
    ///
    /// If no leader is known, replies with another voter's address instead. This helps the sender and that voter find
    /// each other after their addresses have changed.
    fn redirect_to_leader(&mut self, to: RaftId, at: &Endpoint) {
        if !self.in_contact() {
            let candidate_voters: Vec<RaftId> = self
                .state
                .voters()
                .map(|node| node.raft_id)
                .filter(|voter| *voter != to && self.learned.contains_key(voter))
                .collect();
            if let Some(voter) = candidate_voters.get(self.turn(candidate_voters.len()))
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
            self.reply_at(
                to,
                at,
                Payload::LeaderIs(proto::Peer {
                    raft_id: leader,
                    endpoint,
                }),
            );
        }
    }

    pub(super) fn handle_grant(&mut self, from: RaftId, grant: &proto::Grant) -> Result<(), Malformed> {
        let open = codec::decode_slots(&grant.held)?;
        if grant.boot != self.meta.boot || grant.term < self.contact.term {
            return Ok(());
        }
        if grant.sent > 0 {
            self.relays.note_answer();
            self.agreed = grant.applied;
            self.applied_by_all = grant.applied_by_all;
        }
        // This reply may come from a leader that has just been replaced. The lease in it is still safe to use, because
        // a new leader waits for the old leader's leases to expire.
        let newer = grant.term > self.contact.term;
        let known = if newer { Contact::default() } else { self.contact };
        if newer || self.contact.leader == from {
            self.contact = Contact {
                term: grant.term,
                leader: from,
                last_contact: self.clock.patient,
                ..known
            };
        }
        self.take_leases(grant);
        self.note_stored(&grant.stored);
        self.view_stale |= self.serving.release(grant.safe_index, grant.applied, &open);
        if grant.has_down {
            if grant.health.abs_diff(self.health) > 1 {
                self.out.events.push(ConsensusEvent::MissedDownList);
            }
            let known = |members: &[RaftId]| -> Vec<NodeId> {
                let nodes = members.iter().filter_map(|id| self.members.get(id).copied());
                nodes.collect()
            };
            let (down, readable) = (known(&grant.down), known(&grant.readable));
            // The `down` and `readable` lists may name members that this node does not know yet, if it has just joined.
            // In that case, do not acknowledge the lists, so that the leader sends them again.
            if down.len() == grant.down.len() && readable.len() == grant.readable.len() {
                self.health = grant.health;
            }
            self.update_down_nodes(down);
            self.update_readable_replicas(readable);
        }
        Ok(())
    }

    pub(super) fn update_down_nodes(&mut self, down: Vec<NodeId>) {
        if down != self.down {
            self.down.clone_from(&down);
            self.out.events.push(ConsensusEvent::Down(down));
        }
    }

    pub(super) fn update_readable_replicas(&mut self, readable: Vec<NodeId>) {
        if self.readable.as_ref() != Some(&readable) {
            self.readable = Some(readable.clone());
            self.out.events.push(ConsensusEvent::Readable(readable));
        }
    }
}
