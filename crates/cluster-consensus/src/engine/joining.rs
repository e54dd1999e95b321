//! Merges two nodes into one cluster when they meet.
//!
//! The nodes exchange greeting messages. Both nodes compare the greetings by the same rules, so they agree on which
//! node joins the other. A multi-node cluster never joins another cluster. The joining node's state must not change
//! while its request is in flight, so the node freezes the state until it gets a reply.
//!
//! Must not know: network latency.

use std::cmp::Reverse;

use holdfast_cluster_state::state::{Applied, ClusterEntry, ClusterState, Endpoint, Newcomer, Rejected};
use holdfast_cluster_state::{BusAddress, ClusterId, NodeGroupId, NodeId, RaftId, Seeds};

use super::proposals::ProposalOrigin;
use super::{
    ConsensusEngine, ConsensusEvent, Contact, Pace, Serving, founded, members_of, mix, raft_node,
    random_bytes, random_id,
};
use crate::codec::{self, Malformed};
use crate::proto::{self, envelope::Payload};
use std::net::IpAddr;
use std::sync::Arc;

/// Prefix of the reason in [`ConsensusEvent::JoinRefused`] when the peer never replied.
pub const NO_ANSWER: &str = "no answer";
/// The error for this case: `nodes.conf` lists an address, but the node that answers there has an ID that the file does
/// not list.
const UNKNOWN_NODE_REASON: &str = "the node at that address is not listed in nodes.conf; if it was a member, its copy of that file is missing";
/// Retry interval for greetings and join requests, in ticks.
const RETRY_TICKS: u64 = 16;
/// Number of times that the first seed greets the others before it may assign slots alone. They may be a running cluster.
const FOUNDER_GREETINGS: u64 = 3;
/// Maximum number of times that CLUSTER MEET tries to contact a node before giving up.
const MAX_GREETINGS: u64 = 20;
/// Number of join requests to send to an unresponsive node before trying the next node.
const JOIN_ATTEMPTS_PER_NODE: u64 = 3;
/// Maximum number of endpoints remembered for the cluster being joined.
const MAX_JOIN_ENDPOINTS: usize = 8;
/// Maximum time for which CLUSTER MEET waits until all members know the new node, in ticks.
const INTRODUCTION_TICKS: u64 = 200;
/// Maximum number of CLUSTER MEET requests in progress at once.
const MAX_MEETINGS: usize = 2000;

/// The cluster that this node has asked to join. That cluster may already list the node as a member, so the join must
/// complete even if the node restarts. This record is therefore saved to disk.
#[derive(Clone, Debug)]
pub(super) struct JoinTarget {
    /// The Raft ID that this node will have after joining.
    pub(super) raft_id: RaftId,
    /// The cluster ID, or `None` if an older version did not record it.
    pub(super) cluster: Option<ClusterId>,
    /// Addresses of the target cluster's nodes. The next join request goes to the first one. Never empty.
    pub(super) join_endpoints: Vec<Endpoint>,
    /// If the target cluster has just one node, the ID of that node. Otherwise `None`. The join is abandoned if that
    /// node moves to another cluster.
    pub(super) founder: Option<NodeId>,
    /// True once the target cluster has replied. From then on, this node must not abandon the join, because the cluster
    /// may have admitted it.
    pub(super) has_answered: bool,
}

impl JoinTarget {
    /// Returns `true` if this node is joining `cluster`. If no cluster ID was recorded, any cluster matches.
    pub(super) fn is(&self, cluster: ClusterId) -> bool {
        self.cluster.is_none_or(|wanted| wanted == cluster)
    }

    /// Replaces the fallback endpoints, which are tried when the first endpoint does not reply. Returns `true` if the
    /// list changed.
    fn note_all(&mut self, join_endpoints: impl Iterator<Item = Endpoint>) -> bool {
        let before = self.join_endpoints.split_off(self.join_endpoints.len().min(1));
        for join_endpoint in join_endpoints {
            let is_new = !BusAddress::from(&join_endpoint).host.is_empty()
                && !self.join_endpoints.contains(&join_endpoint);
            if is_new && self.join_endpoints.len() < MAX_JOIN_ENDPOINTS {
                self.join_endpoints.push(join_endpoint);
            }
        }
        self.join_endpoints[self.join_endpoints.len().min(1)..] != before
    }
}

/// An in-flight request to join another cluster.
#[derive(Debug, Default)]
pub(super) struct Joining {
    /// Sequence number of the write that must be on disk before the request is sent.
    persist: u64,
    /// True if the join request has not been sent yet. It is sent when the disk write numbered `persist` completes.
    is_due: bool,
    /// The challenge number sent by the target cluster, or 0 if it has not arrived yet. The join request echoes this
    /// number to prove that the cluster can reach this node.
    challenge: u64,
    /// Number of join requests sent since the last reply.
    unanswered: u64,
}

/// The state of a CLUSTER MEET that is in progress.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MeetTarget {
    greetings: u64,
}

/// A CLUSTER MEET whose nodes are in one cluster. The reply waits until all live members know both nodes, because the
/// caller's next command may name the new node to any member.
#[derive(Debug)]
pub(super) struct UnconfirmedMeet {
    with: BusAddress,
    /// The node that this node's state may still lack.
    node: NodeId,
    /// A log index at which `node` is a member, once this node has applied one.
    index: Option<u64>,
    until_tick: u64,
}

impl ConsensusEngine {
    pub(super) fn meet(&mut self, address: BusAddress) {
        if self.meeting.len() + self.introductions.len() < MAX_MEETINGS {
            self.meeting.insert(address.clone(), MeetTarget { greetings: 1 });
            self.greet(address, false, true);
        }
    }

    pub(super) fn tick_joining(&mut self) {
        // The leader's reply to a status tells how far the other members are.
        self.status_due |= !self.introductions.is_empty();
        if !self.ticks.is_multiple_of(RETRY_TICKS) {
            return;
        }
        self.request_join();
        self.founder_greetings = if self.founder {
            self.founder_greetings + 1
        } else {
            0
        };
        let (over, going): (Vec<_>, Vec<_>) = self
            .meeting
            .iter_mut()
            .map(|(address, m)| (address.clone(), m))
            .partition(|(_, m)| m.greetings >= MAX_GREETINGS);
        let over: Vec<BusAddress> = over.into_iter().map(|(address, _)| address).collect();
        let going: Vec<BusAddress> = going
            .into_iter()
            .map(|(address, meeting)| {
                meeting.greetings += 1;
                address
            })
            .collect();
        for address in over {
            self.meeting.remove(&address);
            self.report_join_refused(address, NO_ANSWER);
        }
        for address in going {
            self.greet(address, false, true);
        }
        // Keep contacting the `cluster-seeds` in two cases. If this cluster has no slots, the seeds may belong to an
        // established cluster that this node should join. If this node is joining or cannot reach the leader, the
        // addresses that it knows may be out of date.
        if !self.stays_out() && (self.is_empty() || self.joining.is_some() || !self.in_contact()) {
            for seed in self.config.seeds.at.clone() {
                self.greet(seed, true, true);
            }
        }
    }

    /// Returns `true` if all proposals and log entries have been applied. This node must wait for that before it joins
    /// another cluster. A pending entry could otherwise add a member to the old cluster after this node has decided to
    /// leave.
    fn is_settled(&self) -> bool {
        self.proposals.len() == 0 && self.raft.raft.raft_log.last_index() == self.state.index
    }

    /// Returns `true` if this node was removed from a cluster and is still alone. It then ignores `cluster-seeds`.
    fn stays_out(&self) -> bool {
        self.meta.stays_out && self.state.nodes.len() == 1
    }

    /// Returns `true` if this node is joining a cluster. Also if it is alone, and was removed, is not the first of its seeds,
    /// or still waits for their answers.
    pub(super) fn must_join(&self) -> bool {
        let is_joining = self.joining.is_some() || self.state.nodes.is_empty();
        let has_asked = self.founder && self.founder_greetings >= FOUNDER_GREETINGS;
        let may_found = has_asked || self.config.seeds.at.is_empty();
        is_joining || self.state.nodes.len() == 1 && (self.meta.was_removed || !may_found)
    }

    fn is_empty(&self) -> bool {
        self.state.assigned() == 0
    }

    fn greet(&mut self, address: BusAddress, seed: bool, first: bool) {
        let mut greeting = self.greeting(seed);
        greeting.host.clone_from(&address.host);
        greeting.port = address.port.into();
        self.send_greeting(address, greeting, first);
    }

    fn send_greeting(&mut self, address: BusAddress, greeting: proto::Greeting, first: bool) {
        let payload = if first {
            Payload::Meet(greeting)
        } else {
            Payload::Met(greeting)
        };
        self.send_address(0, address, payload);
    }

    fn greeting(&self, seed: bool) -> proto::Greeting {
        proto::Greeting {
            nodes: self.state.nodes.len() as u32,
            slots: self.state.assigned() as u32,
            created_ms: self.meta.created_ms,
            seed,
            founder: self.founder && !self.stays_out(),
            joining: self.joining.is_some() || self.state.nodes.is_empty(),
            led: self.established() || (self.contact.leader != 0 && self.in_contact()),
            ..proto::Greeting::default()
        }
    }

    /// Handles another node's greeting. `asks` is true if that node expects a greeting in return.
    pub(super) fn greeted(
        &mut self,
        envelope: &proto::Envelope,
        endpoint: &Endpoint,
        theirs: &proto::Greeting,
        asks: bool,
    ) -> Result<(), Malformed> {
        let node = codec::node_id(&envelope.node)?;
        let cluster = codec::cluster_id(&envelope.cluster)?;
        let port = u16::try_from(theirs.port).map_err(|_| Malformed("port"))?;
        let greeted = BusAddress {
            host: theirs.host.clone(),
            port,
        };
        // If the peer greeted first, identify it by the address that it announces. If the peer is replying, use the
        // address to which this node sent its own greeting.
        let address = if asks {
            BusAddress::from(endpoint)
        } else {
            greeted.clone()
        };
        if node == self.meta.node {
            // This node has connected to its own address. If that address is listed first in `cluster-seeds`, this node
            // is responsible for creating the cluster.
            self.founder |= theirs.seed && self.config.seeds.at.first() == Some(&greeted);
            self.met(&greeted, node);
            return Ok(());
        }
        if asks {
            self.reached_at(&theirs.host, &envelope.reached_at);
            let mut greeting = self.greeting(theirs.seed);
            greeting.host = greeted.host;
            greeting.port = theirs.port;
            self.send_greeting(address.clone(), greeting, false);
        }
        if cluster == self.meta.cluster {
            if !self.may_be_copy(envelope, endpoint) {
                self.learned.insert(envelope.from, endpoint.clone());
            }
            self.met(&address, node);
            return Ok(());
        }
        if !theirs.joining {
            self.handle_greeting_while_joining(node, cluster, endpoint);
        }
        let mine = self.greeting(false);
        if theirs.joining || mine.joining {
            return Ok(());
        }
        let founder = (theirs.nodes == 1).then_some(node);
        if theirs.seed {
            if asks || self.stays_out() {
                return Ok(());
            }
            let known = &self.config.seeds.known;
            if known.as_ref().is_some_and(|known| !known.contains(&node)) {
                if !self.meeting.contains_key(&address) {
                    self.report_join_refused(address, UNKNOWN_NODE_REASON);
                }
                return Ok(());
            }
            let formed = theirs.nodes > 1 || theirs.slots > 0;
            // This node and the sender may have formed separate clusters. Decide which cluster to keep. The sender's
            // cluster is preferred if it has slots. Without slots, it needs several nodes, a leader, and the higher
            // cluster ID.
            let is_first =
                theirs.slots > 0 || (theirs.nodes > 1 && theirs.led && cluster > self.meta.cluster);
            if mine.nodes > 1 && mine.slots == 0 && is_first {
                // This node's cluster has no slots, so this node leaves and joins the sender's cluster. This is also
                // how a node returns to its original cluster after losing its files.
                self.forgotten(self.state.index);
                self.founder = false;
                self.start_joining(cluster, founder, endpoint.clone());
                return Ok(());
            }
            let alone = mine.nodes == 1 && mine.slots == 0;
            // The first node in `cluster-seeds` normally creates the cluster. If that node finds an existing cluster,
            // it must have restarted without its files. In that case it joins like any other node.
            let free = !self.founder || formed;
            if alone && free && self.is_settled() && (formed || theirs.founder) {
                self.founder = false;
                self.start_joining(cluster, founder, endpoint.clone());
            }
            return Ok(());
        }
        if mine.nodes > 1 && theirs.nodes > 1 {
            self.meeting.remove(&address);
            self.report_join_refused(address, "both nodes belong to clusters of several nodes");
            return Ok(());
        }
        let rank = |greeting: &proto::Greeting, cluster: ClusterId| {
            (
                greeting.nodes > 1,
                greeting.slots > 0,
                Reverse(greeting.created_ms),
                cluster,
            )
        };
        if self.is_settled() && rank(theirs, cluster) > rank(&mine, self.meta.cluster) {
            self.start_joining(cluster, founder, endpoint.clone());
        }
        Ok(())
    }

    /// Learns this node's own IP address from a peer's greeting. Does nothing if the IP is already configured or known.
    ///
    /// `given` is the host that the peer connected to. `at` is the local address on which the message arrived, and is
    /// used if `given` is not an IP address.
    fn reached_at(&mut self, given: &str, at: &str) {
        let Some(known) = self.state.nodes.get(&self.meta.node) else {
            return;
        };
        if !self.config.endpoint.ip.is_empty() || !known.endpoint.ip.is_empty() || self.joining.is_some() {
            return;
        }
        let usable = |text: &&str| {
            text.parse::<IpAddr>()
                .is_ok_and(|ip| !ip.is_unspecified() && !ip.is_multicast())
        };
        if let Some(ip) = [given, at].into_iter().find(usable) {
            let endpoint = Endpoint {
                ip: ip.to_owned(),
                ..self.config.endpoint.clone()
            };
            let node = self.meta.node;
            self.proposals
                .add(None, ClusterEntry::NodeInfo { node, endpoint }, self.ticks);
            self.flush_proposals();
        }
    }

    fn met(&mut self, address: &BusAddress, node: NodeId) {
        if self.meeting.remove(address).is_some() {
            self.introductions.push(UnconfirmedMeet {
                with: address.clone(),
                node,
                index: None,
                until_tick: self.ticks + INTRODUCTION_TICKS,
            });
        }
    }

    /// Answers each CLUSTER MEET whose new node is known to all live members, or whose wait has timed out.
    pub(super) fn complete_introductions(&mut self) {
        self.introductions.retain_mut(|introduction| {
            if self.state.nodes.contains_key(&introduction.node) {
                introduction.index.get_or_insert(self.state.index);
            }
            let is_known = introduction
                .index
                .is_some_and(|index| index <= self.applied_by_all);
            // A fork has no leader until its last node has been introduced.
            let is_over = is_known || self.state.is_forming_fork() || self.ticks >= introduction.until_tick;
            if is_over {
                let with = introduction.with.clone();
                self.out.events.push(ConsensusEvent::Met { with });
            }
            !is_over
        });
    }

    fn report_join_refused(&mut self, with: BusAddress, reason: &str) {
        self.out.events.push(ConsensusEvent::JoinRefused {
            with,
            reason: reason.to_owned(),
        });
    }

    /// Handles a greeting received while this node is joining a cluster.
    fn handle_greeting_while_joining(&mut self, node: NodeId, cluster: ClusterId, endpoint: &Endpoint) {
        let Some(wanted) = &mut self.meta.joining else {
            return;
        };
        if wanted.is(cluster) {
            // This message shows that the sender is reachable. Make the sender the next node to try if the current one
            // does not reply.
            let known = std::mem::take(&mut wanted.join_endpoints);
            let (first, others) = known.split_at(known.len().min(1));
            let join_endpoints = [first, std::slice::from_ref(endpoint), others].concat();
            wanted.note_all(join_endpoints.into_iter());
        } else if wanted.founder == Some(node) {
            // The sender was the only member of the cluster that this node is joining, but has now moved to another
            // cluster. Abandon the join, so that this node can follow the sender.
            (self.joining, self.meta.joining) = (None, None);
            self.persist_meta(false);
        }
    }

    fn start_joining(&mut self, cluster: ClusterId, founder: Option<NodeId>, at: Endpoint) {
        let raft_id = random_id(mix(self.config.random, self.meta.boot), self.persist_number + 100);
        self.meta.joining = Some(JoinTarget {
            raft_id,
            cluster: Some(cluster),
            join_endpoints: vec![at],
            founder,
            has_answered: false,
        });
        self.joining = Some(Joining {
            is_due: true,
            ..Joining::default()
        });
        self.persist_joining();
    }

    /// Saves to disk which cluster this node is joining. The join request is sent only after this write completes.
    fn persist_joining(&mut self) {
        self.persist_meta(false);
        if let Some(joining) = &mut self.joining {
            joining.persist = self.persist_number;
        }
    }

    /// Sends the join request if it was waiting for a disk write. Called when a write completes.
    pub(super) fn request_join_if_due(&mut self) {
        if self.joining.as_ref().is_some_and(|joining| joining.is_due) {
            self.request_join();
        }
    }

    /// Sends the join request. Does nothing until the `JoinTarget` is saved to disk and this node has applied its whole
    /// Raft log.
    fn request_join(&mut self) {
        let still = self.raft.raft.raft_log.last_index() == self.state.index;
        let (Some(joining), Some(wanted)) = (&mut self.joining, &mut self.meta.joining) else {
            return;
        };
        let written = self.awaiting.is_empty() && self.persisted_number >= joining.persist;
        if !(still && written) {
            return;
        }
        joining.is_due = false;
        if joining.unanswered > 0 && joining.unanswered.is_multiple_of(JOIN_ATTEMPTS_PER_NODE) {
            wanted.join_endpoints.rotate_left(1);
        }
        joining.unanswered += 1;
        let (raft_id, challenge) = (wanted.raft_id, joining.challenge);
        let cluster = wanted.cluster;
        let Some(at) = wanted.join_endpoints.first().cloned() else {
            return;
        };
        if joining.unanswered.is_multiple_of(MAX_GREETINGS) {
            if !wanted.has_answered {
                self.abort_join(&format!("{NO_ANSWER} to the request to join"));
                return;
            }
            self.out.events.push(ConsensusEvent::JoinUnanswered {
                with: BusAddress::from(&at),
            });
        }
        let node_group = self
            .state
            .node_group_of(self.meta.node)
            .map_or(self.meta.node_group, |node_group| node_group.id);
        let newcomer = Newcomer {
            id: self.meta.node,
            raft_id,
            endpoint: self.config.endpoint.clone(),
            node_group,
            slots: self.state.slots_of(node_group),
        };
        let request = proto::JoinRequest {
            newcomer: Some(codec::encode_newcomer(&newcomer)),
            reply_to: Some(codec::encode_endpoint(&self.config.endpoint)),
            old_cluster: self.meta.cluster.to_string(),
            challenge,
            cluster: cluster.map_or_else(String::new, |cluster| cluster.to_string()),
            forwarded: false,
            feature_level: self.config.feature_level,
        };
        self.send_to(0, &at, Payload::Join(request));
    }

    /// Corrects a member's recorded address when its messages arrive from a different address. This is needed because a
    /// node can restart with a new address. Without `cluster-announce-ip`, the node does not know its own address.
    ///
    /// The leader corrects the addresses of the other members. Only one member corrects the leader's address, because
    /// members that see the leader at different addresses would keep overwriting each other's corrections.
    pub(super) fn correct_address(&mut self, from: RaftId, endpoint: &Endpoint) {
        let Some(node) = self.members.get(&from).and_then(|id| self.state.nodes.get(id)) else {
            return;
        };
        if node.endpoint == *endpoint || endpoint.ip.is_empty() || self.joining.is_some() {
            return;
        }
        let is_witness = || {
            let others = self.state.nodes.values().filter(|other| other.raft_id != from);
            let mut alive = others.filter(|other| !self.down.contains(&other.id));
            alive.next().is_some_and(|first| first.id == self.meta.node)
        };
        let is_mine_to_tell = self.established() || (self.contact.leader == from && is_witness());
        let entry = ClusterEntry::NodeInfo {
            node: node.id,
            endpoint: endpoint.clone(),
        };
        if is_mine_to_tell && !self.proposals.holds(&entry) {
            self.proposals.add(None, entry, self.ticks);
        }
    }

    /// Handles a node's request to join this cluster.
    pub(super) fn handle_join_request(&mut self, mut request: proto::JoinRequest) -> Result<(), Malformed> {
        let newcomer = codec::decode_newcomer(request.newcomer.as_ref().ok_or(Malformed("newcomer"))?)?;
        codec::decode_endpoint(request.reply_to.as_ref())?;
        if newcomer.id == self.meta.node || self.joining.is_some() {
            return Ok(());
        }
        if !request.cluster.is_empty() && codec::cluster_id(&request.cluster)? != self.meta.cluster {
            // The sender wants to join a cluster that this node has left. Reply with a greeting, which identifies this
            // node's current cluster.
            let (reply_to, greeting) = (
                codec::decode_endpoint(request.reply_to.as_ref())?,
                self.greeting(false),
            );
            self.send_greeting(BusAddress::from(&reply_to), greeting, false);
            return Ok(());
        }
        if !self.established() {
            if self.contact.leader != 0 && self.leadership.is_none() && !request.forwarded {
                request.forwarded = true;
                self.send(self.contact.leader, Payload::Join(request));
            }
            return Ok(());
        }
        let known = self.state.nodes.get(&newcomer.id);
        let is_known = known.is_some_and(|node| node.raft_id == newcomer.raft_id);
        if !is_known && request.feature_level < self.state.feature_level {
            let (own, cluster) = (request.feature_level, self.state.feature_level);
            self.answer_join(&request, Err(Rejected::FeatureLevel { own, cluster }));
            return Ok(());
        }
        // Admit the new node only if it is reachable. To prove this, the node must echo a number that is sent to its
        // address.
        let challenge = mix(mix(self.config.random, self.meta.boot), newcomer.raft_id).max(1);
        if !is_known && request.challenge != challenge {
            let reply = proto::JoinReply {
                raft_id: newcomer.raft_id,
                challenge,
                peers: self.peers_to_ask(),
                ..proto::JoinReply::default()
            };
            let reply_to = codec::decode_endpoint(request.reply_to.as_ref())?;
            self.send_to(newcomer.raft_id, &reply_to, Payload::Joined(reply));
            return Ok(());
        }
        if is_known {
            let applied = Applied {
                index: self.state.index,
                changes: Vec::new(),
            };
            self.answer_join(&request, Ok(applied));
        } else if !self.proposals.joins(newcomer.raft_id) {
            self.proposals.add_for(
                ProposalOrigin::Join(Box::new(request)),
                ClusterEntry::NodeJoin(newcomer),
                self.ticks,
            );
            self.flush_proposals();
        }
        Ok(())
    }

    pub(super) fn answer_join(&mut self, request: &proto::JoinRequest, result: Result<Applied, Rejected>) {
        let raft_id = request.newcomer.as_ref().map_or(0, |newcomer| newcomer.raft_id);
        let Ok(reply_to) = codec::decode_endpoint(request.reply_to.as_ref()) else {
            return;
        };
        let (rejected, index) = match result {
            Ok(applied) => (String::new(), applied.index),
            Err(rejected) => (rejected.to_string(), 0),
        };
        let final_ = !rejected.is_empty();
        let reply = proto::JoinReply {
            raft_id,
            rejected,
            r#final: final_,
            index,
            peers: self.peers_to_ask(),
            challenge: 0,
        };
        self.send_to(raft_id, &reply_to, Payload::Joined(reply));
    }

    /// Returns the members that a joining node can contact.
    fn peers_to_ask(&self) -> Vec<proto::Peer> {
        let peer = |raft_id: RaftId, endpoint: &Endpoint| proto::Peer {
            raft_id,
            endpoint: Some(codec::encode_endpoint(endpoint)),
        };
        let voters = self.state.voters();
        let mut peers: Vec<_> = voters.map(|node| peer(node.raft_id, &node.endpoint)).collect();
        peers.push(peer(self.meta.raft_id, &self.config.endpoint));
        peers
    }

    /// Handles the reply to this node's join request, sent by the node at `from`.
    pub(super) fn handle_join_reply(
        &mut self,
        cluster: ClusterId,
        from: &Endpoint,
        reply: &proto::JoinReply,
    ) -> Result<(), Malformed> {
        let wanted = self.meta.joining.as_mut();
        let wanted = wanted.filter(|wanted| wanted.raft_id == reply.raft_id && wanted.is(cluster));
        let (Some(joining), Some(wanted)) = (&mut self.joining, wanted) else {
            return Ok(());
        };
        joining.unanswered = 0;
        if reply.challenge != 0 {
            // The cluster has sent a challenge: a number that this node must echo in its join request. For the first
            // challenge, resend the request now. For later ones, wait for the next retry, to avoid a tight message
            // loop.
            joining.is_due |= joining.challenge == 0;
            joining.challenge = reply.challenge;
            let peers = reply.peers.iter().map(|peer| peer.endpoint.as_ref());
            let peers = peers.filter_map(|peer| codec::decode_endpoint(peer).ok());
            let is_news = wanted.note_all(std::iter::once(from.clone()).chain(peers));
            if is_news || !wanted.has_answered {
                // Record on disk that the cluster has answered. From now on this node must not abandon the join. Even
                // if no confirmation arrives, the cluster may have admitted the node.
                wanted.has_answered = true;
                self.persist_joining();
            }
            self.request_join_if_due();
            return Ok(());
        }
        if reply.rejected.is_empty() {
            self.join_cluster(cluster, reply.raft_id, reply.index, &reply.peers);
        } else if reply.r#final {
            self.abort_join(&reply.rejected);
        }
        Ok(())
    }

    /// Abandons the join, so this node stays in its current cluster. All pending CLUSTER MEET commands fail, including
    /// those addressed to other nodes.
    fn abort_join(&mut self, reason: &str) {
        self.joining = None;
        let Some(wanted) = self.meta.joining.take() else {
            return;
        };
        self.persist_meta(false);
        let Some(at) = wanted.join_endpoints.first().map(BusAddress::from) else {
            return;
        };
        for address in std::mem::take(&mut self.meeting)
            .into_keys()
            .filter(|address| *address != at)
        {
            self.report_join_refused(address, reason);
        }
        self.report_join_refused(at, reason);
    }

    /// Makes this node a member of another cluster. The node starts with an empty log and receives the entries from its
    /// new leader.
    pub(super) fn join_cluster(
        &mut self,
        cluster: ClusterId,
        raft_id: RaftId,
        floor: u64,
        peers: &[proto::Peer],
    ) {
        self.meta.cluster = cluster;
        self.meta.raft_id = raft_id;
        self.meta.floor = floor;
        self.meta.stays_out = false;
        self.learned.clear();
        for peer in peers {
            if let Ok(endpoint) = codec::decode_endpoint(peer.endpoint.as_ref()) {
                self.learned.insert(peer.raft_id, endpoint);
            }
        }
        self.reset_state(
            super::Log::new(Default::default(), Default::default()),
            ClusterState::empty(cluster),
        );
        // Do not publish a new view until the new cluster's state arrives. The old view stays visible meanwhile. This
        // node has no lease, so it serves none of the slots in that view.
        self.view_stale = false;
    }

    /// Reverts to a single-node cluster after this node has been removed from its cluster.
    pub(super) fn removed(&mut self, index: u64, was_replaced: bool) {
        // If no leader has confirmed this process, the node was removed while it was down, and this is its next start.
        let rejoins = self.config.seeds.rejoins_on_restart && !self.identity.is_confirmed;
        self.meta.stays_out = !was_replaced && !rejoins;
        self.meta.was_removed = true;
        self.forgotten(index);
    }

    /// Replaces the seeds, but keeps `rejoins_on_restart`. If the first one changes, another node may create the cluster.
    pub(super) fn set_seeds(&mut self, seeds: Seeds) {
        self.founder &= seeds.at.first() == self.config.seeds.at.first();
        (self.config.seeds.at, self.config.seeds.known) = (seeds.at, seeds.known);
    }

    fn forgotten(&mut self, index: u64) {
        let node_group = NodeGroupId::from_bytes(random_bytes(self.config.random, 1000 + index));
        self.reset_to_single_node(None, node_group);
    }

    pub(super) fn reset_to_single_node(&mut self, node: Option<NodeId>, node_group: NodeGroupId) {
        let draw = mix(self.config.random, mix(self.meta.boot, self.persist_number + 1));
        let mut meta = self.meta.clone();
        meta.node = node.unwrap_or(meta.node);
        meta.cluster = ClusterId::from_bytes(random_bytes(draw, 3));
        meta.raft_id = random_id(draw, 4);
        meta.node_group = node_group;
        meta.floor = 0;
        // This cannot fail, because an invalid address would have been rejected when it was set.
        let Ok((log, state)) = founded(&meta, &self.config) else {
            return;
        };
        self.meta = meta;
        self.learned.clear();
        self.proposals.abandon(&mut self.out);
        self.reset_state(log, state);
        self.out.events.push(ConsensusEvent::Replaced);
    }

    fn reset_state(&mut self, log: super::Log, state: ClusterState) {
        self.joining = None;
        self.meta.joining = None;
        for address in self.meeting.keys().cloned().collect::<Vec<_>>() {
            self.met(&address, self.meta.node);
        }
        (self.applied_by_all, self.newest_era, self.census) = (0, 0, None);
        self.awaiting.clear();
        self.installed = None;
        self.waiting.clear();
        self.leadership = None;
        self.fences.clear();
        self.pace = Pace::default();
        self.health = 0;
        self.down.clear();
        self.readable = None;
        self.raft = raft_node(&self.meta, log, state.index);
        self.members = members_of(&state);
        self.serving = Serving::new(&state, Vec::new(), 0);
        self.role.reset();
        self.state = Arc::new(state);
        self.contact = Contact::default();
        self.persist_meta(true);
        self.begin_raft();
        self.view_stale = true;
        self.status_due = true;
    }
}
