//! The control plane engine: Raft, leases, failover and membership. It takes a [`ConsensusInput`] and the current time, and
//! returns the actions to perform as a [`ConsensusOutput`]. It does no I/O and never blocks, so tests can run whole clusters in
//! one thread with a simulated clock and network.
//!
//! ```text
//! io.rs          inputs and outputs                       timing.rs      timeouts and clocks
//! engine.rs      the engine and input dispatch            log.rs wire.rs Raft's log and messages
//! ready.rs       persists, sends, applies Raft's output   serving.rs     may this node serve its slots?
//! bus.rs         messages to and from other nodes         leadership.rs  liveness and failover decisions
//! leading.rs     the leader's duties                      voters.rs      voter selection
//! proposals.rs   pending proposals                        joining.rs     meeting and joining
//! start.rs       node startup                             recovery.rs    recovery from a lost majority
//! meta.rs        persistent node metadata                 fence.rs       expiry of earlier leaders' leases
//! relay.rs       relaying through a third member          pace.rs        adapts timeouts to the network
//! identity.rs    restored nodes and copies                levels.rs      the feature level
//! role_lease.rs  heartbeats within a node group           status.rs      reports to the leader
//! fork.rs        a cluster made from copies               sole_voter.rs  an only voter with an old log
//! ```
//!
//! Must not know: sockets, files, threads, wall clocks.

mod bus;
mod fence;
mod fork;
mod identity;
mod io;
mod joining;
mod leadership;
mod leading;
mod levels;
mod log;
mod meta;
mod pace;
mod proposals;
mod ready;
mod recency;
mod recovery;
mod relay;
mod role_lease;
mod serving;
mod sole_voter;
mod start;
mod status;
mod timing;
mod voters;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast_cluster_state::state::{
    ClusterEntry, ClusterState, Endpoint, FailoverProfile, MAX_STATE_BYTES, View,
};
use holdfast_cluster_state::{BusAddress, ClusterId, NodeId, RaftId};
use raft::eraftpb::Message;
use raft::{RawNode, StateRole};

pub use fork::fork;
pub use holdfast_cluster_state::election::DataPlaneReport;
pub use io::{
    ConsensusConfig, ConsensusEvent, ConsensusInput, ConsensusLimits, ConsensusOutput, ConsensusStatus,
    Founding, HaltReason, Leases, Outgoing, Persist, ProposeError, Restored, Token,
};
pub use joining::NO_ANSWER;
pub use recovery::{StoredStateSummary, describe, recover_alone};
pub use timing::Timing;
pub use voters::can_hand_over_seat;

use crate::codec::{self, Malformed};
use crate::proto;

use fence::LeaseFence;
use identity::Identity;
use joining::Joining;
use leadership::Leadership;
use log::Log;
use meta::{NodeMetadata, decode_meta};
use pace::Pace;
use proposals::Proposals;
use relay::Relays;
use role_lease::RoleLease;
use serving::Serving;
use start::{decode_snapshot_state, founded, losses_in, members_of, raft_node, restore};
use timing::ConsensusClock;

/// This node's most recent contact with a leader.
#[derive(Clone, Copy, Debug, Default)]
struct Contact {
    term: u64,
    leader: RaftId,
    stamp: u64,
    /// The part of the fence time that came with `stamp` that is on disk, in ms.
    fence_ms: u64,
    /// Time of the last contact, measured by `ConsensusClock::patient`.
    last_contact: u64,
}

/// Messages that must not be sent until a disk write completes.
struct Awaiting {
    number: u64,
    ready: u64,
    messages: Vec<Message>,
    /// The votes for this node that have arrived meanwhile, by voter.
    votes: BTreeMap<RaftId, Message>,
}

/// One node's control plane.
pub struct ConsensusEngine {
    config: ConsensusConfig,
    limits: ConsensusLimits,
    /// The timing in use, which follows the network.
    timing: Timing,
    pace: Pace,
    identity: Identity,
    peer_logs: sole_voter::PeerLogs,
    clock: ConsensusClock,
    meta: NodeMetadata,
    state: Arc<ClusterState>,
    /// Node IDs by Raft member ID.
    members: BTreeMap<RaftId, NodeId>,
    raft: RawNode<Log>,
    elections: u64,
    ticks: u64,
    contact: Contact,
    fence: LeaseFence,
    /// What each voter reported with its vote, as (Raft term, time in ms until the previous leader's leases expire).
    fences: BTreeMap<RaftId, (u64, u64)>,
    /// The member that another node has reported to be the leader.
    hint: Option<RaftId>,
    relays: Relays,
    /// The leader's applied log index, as last reported to this node.
    agreed: u64,
    /// The log index that all live members have applied, according to the leader.
    applied_by_all: u64,
    recency: recency::Recency,
    /// The tick of the last change of the state or of this node's leadership.
    changed_tick: u64,
    /// The highest era that another member has reported. See the `recovery` module.
    newest_era: u64,
    /// The search for surviving nodes, while an operator asks for a recovery.
    census: Option<recovery::Census>,
    leadership: Option<Leadership>,
    serving: Serving,
    /// The safe index in the last write of the metadata.
    saved_safe_index: u64,
    /// The length of this node's slot leases, in ms. It is never above the one in its committed profile.
    slot_lease_ms: u64,
    /// Number of ticks for which this node has had a lease, but has not been allowed to serve some of its slots.
    held_ticks: u64,
    role: RoleLease,
    /// The status that this node has sent last.
    last_status: proto::Status,
    report: DataPlaneReport,
    /// The time at which the server has made `report`, on the `eager` clock.
    reported_at: u64,
    /// The server's settings that decide failovers. `None` until the server has reported them.
    profile: Option<FailoverProfile>,
    /// True while the server is unable to answer clients.
    is_server_stalled: bool,
    proposals: Proposals,
    joining: Option<Joining>,
    meeting: BTreeMap<BusAddress, joining::MeetTarget>,
    /// The CLUSTER MEET requests whose nodes are in one cluster, but not yet known to all members.
    introductions: Vec<joining::UnconfirmedMeet>,
    founder: bool,
    /// Number of rounds of greetings since this node has found that it is the first seed.
    founder_greetings: u64,
    /// The address from which each member's latest message came.
    learned: BTreeMap<RaftId, Endpoint>,
    /// The members that have sent this node a message that was meant for another node. They wrongly believe that the
    /// other node is at this node's address.
    mistaken: BTreeSet<RaftId>,
    /// Voter addresses reported by other nodes. Each is tried once.
    named: BTreeMap<RaftId, Endpoint>,
    awaiting: VecDeque<Awaiting>,
    /// Queued membership changes. Only one change can be in progress at a time.
    waiting: VecDeque<(proto::Proposal, ClusterEntry)>,
    /// The proposals that this node has appended as leader, by origin and number. Each value is the term and the index.
    appended: BTreeMap<(RaftId, u64), (u64, u64)>,
    persist_number: u64,
    persisted_number: u64,
    /// True if the commit index on disk is out of date.
    commit_unwritten: bool,
    /// True if the current step may have changed users or settings.
    has_changed_settings: bool,
    /// The number of the write after which the applied users and settings survive a restart.
    settings_write: u64,
    /// The time since which writing to disk has made no progress, on the clock `ConsensusClock::patient`. It is set
    /// when writing begins and updated whenever writing progresses. `None` if there is nothing to write.
    unwritten_since: Option<u64>,
    /// `Some` while a snapshot from the leader is being written to disk. The value is the snapshot's log index.
    installed: Option<u64>,
    halted: Option<HaltReason>,
    /// The log index at which this node was removed from the cluster.
    gone: Option<u64>,
    health: u64,
    down: Vec<NodeId>,
    /// The replicas that have data, as reported by the leader. `None` until a leader has sent the list.
    readable: Option<Vec<NodeId>>,
    refused: u64,
    view_stale: bool,
    status_due: bool,
    reported_leases: Leases,
    reported_leader: Option<NodeId>,
    out: ConsensusOutput,
}

impl ConsensusEngine {
    /// Creates an engine from the state on disk. `founding` supplies the IDs on a node's first start. The caller must
    /// handle the returned output in the same way as the output of `step`.
    ///
    /// # Errors
    /// Returns an error if the stored state cannot be decoded.
    pub fn start(
        config: ConsensusConfig,
        restored: Restored,
        founding: Founding,
        now_ms: u64,
    ) -> Result<(Self, ConsensusOutput), Malformed> {
        let timing = Timing::new(config.failover_ms);
        let clock = ConsensusClock::new(now_ms);
        let fresh = restored.meta.is_none();
        let meta = match &restored.meta {
            Some(meta) => NodeMetadata {
                boot: meta.boot + 1,
                stays_out: meta.stays_out && !config.seeds.rejoins_on_restart,
                ..decode_meta(meta)?
            },
            None => NodeMetadata {
                node: founding.node,
                cluster: ClusterId::from_bytes(random_bytes(config.random, 1)),
                raft_id: random_id(config.random, 2),
                boot: 1,
                created_ms: founding.created_ms,
                node_group: founding.node_group,
                joining: None,
                floor: 0,
                fence_ms: 0,
                role_lease_ms: 0,
                file_id: restored.file_id,
                mount_id: restored.mount_id,
                stays_out: false,
                was_removed: false,
            },
        };
        let (log, state) = if fresh {
            founded(&meta, &config)?
        } else {
            restore(&restored, &meta)?
        };
        let state = Arc::new(state);
        let safe_index = restored.meta.as_ref().map_or(0, |meta| meta.safe_index);
        let serving = Serving::new(&state, losses_in(&log)?, safe_index);
        let joining = meta.joining.is_some().then(Joining::default);
        let peers = restored.meta.iter().flat_map(|meta| &meta.peers);
        let mut learned = BTreeMap::new();
        for peer in peers {
            learned.insert(peer.raft_id, codec::decode_endpoint(peer.endpoint.as_ref())?);
        }
        let mut engine = Self {
            limits: ConsensusLimits {
                memory_bytes: u64::MAX,
                max_failover_ms: 0,
            },
            timing,
            pace: Pace::default(),
            identity: Identity::new(
                random_id(mix(config.random, meta.boot), 5),
                restored.file_id,
                restored.mount_id,
            ),
            peer_logs: sole_voter::PeerLogs::default(),
            clock,
            raft: raft_node(&meta, log, state.index),
            members: members_of(&state),
            serving,
            saved_safe_index: safe_index,
            slot_lease_ms: 0,
            held_ticks: 0,
            role: RoleLease::new(timing.with_margin(meta.role_lease_ms)),
            last_status: proto::Status::default(),
            proposals: Proposals::new(meta.boot),
            state,
            meta,
            elections: 0,
            ticks: 0,
            contact: Contact::default(),
            fence: LeaseFence::default(),
            fences: BTreeMap::new(),
            hint: None,
            relays: Relays::default(),
            agreed: 0,
            applied_by_all: 0,
            recency: recency::Recency::default(),
            changed_tick: 0,
            newest_era: 0,
            census: None,
            leadership: None,
            report: DataPlaneReport::default(),
            reported_at: 0,
            profile: None,
            is_server_stalled: false,
            joining,
            meeting: BTreeMap::new(),
            introductions: Vec::new(),
            founder: false,
            founder_greetings: 0,
            learned,
            mistaken: BTreeSet::new(),
            named: BTreeMap::new(),
            awaiting: VecDeque::new(),
            waiting: VecDeque::new(),
            appended: BTreeMap::new(),
            persist_number: 0,
            persisted_number: 0,
            commit_unwritten: false,
            has_changed_settings: false,
            settings_write: 0,
            unwritten_since: None,
            installed: None,
            halted: None,
            gone: None,
            health: 0,
            down: Vec::new(),
            readable: None,
            refused: 0,
            view_stale: true,
            status_due: true,
            reported_leases: Leases::default(),
            reported_leader: None,
            out: ConsensusOutput::default(),
            config,
        };
        engine.begin_fence();
        engine.persist_meta(fresh);
        engine.begin_raft();
        engine.pump();
        engine.forget_old_addresses();
        engine.require_level(engine.state.feature_level);
        let out = engine.finish();
        Ok((engine, out))
    }

    /// Forgets the addresses of other members that this node learned before its restart. The addresses in the cluster
    /// state are newer. If the cluster state has no address for a member, the old address is kept.
    fn forget_old_addresses(&mut self) {
        let (members, nodes) = (&self.members, &self.state.nodes);
        self.learned.retain(|raft_id, _| {
            let node = members.get(raft_id).and_then(|id| nodes.get(id));
            node.is_none_or(|node| node.endpoint.ip.is_empty())
        });
    }

    /// Processes one input. `now_ms` is the monotonic time in milliseconds.
    pub fn step(&mut self, now_ms: u64, input: ConsensusInput) -> ConsensusOutput {
        if self.halted.is_some() {
            if let ConsensusInput::Propose { token, .. } = input {
                let result = Err(ProposeError::Unknown);
                self.out.events.push(ConsensusEvent::Answer { token, result });
            }
            return std::mem::take(&mut self.out);
        }
        self.clock
            .advance(now_ms, matches!(input, ConsensusInput::Tick), &self.timing);
        match input {
            ConsensusInput::Tick => self.tick(),
            ConsensusInput::Message(envelope) => self.receive(*envelope),
            ConsensusInput::Propose { token, entry } => self.propose(token, entry),
            ConsensusInput::Recover { token } => self.begin_census(token),
            ConsensusInput::Persisted(number) => {
                self.persisted(number);
                self.request_join_if_due();
            }
            ConsensusInput::Report { report, age_ms } => {
                self.status_due |= (report.ready, report.source) != (self.report.ready, self.report.source);
                self.report = report;
                self.reported_at = self.clock.eager.saturating_sub(age_ms);
            }
            ConsensusInput::Profile(profile) => self.set_profile(profile),
            ConsensusInput::Stalled(is_stalled) => self.is_server_stalled = is_stalled,
            ConsensusInput::Limits(limits) => {
                self.limits = limits;
                self.set_failover_time(self.timing.failover_ms);
            }
            ConsensusInput::Meet(address) => self.meet(address),
            ConsensusInput::Seeds(seeds) => self.set_seeds(seeds),
            ConsensusInput::Reset { node, node_group } => {
                // `redis-cli --cluster del-node` may reset a node before the node has learned of its removal.
                self.meta.stays_out = node.is_none() && (self.meta.stays_out || self.state.nodes.len() > 1);
                self.meta.was_removed &= node.is_none();
                self.reset_to_single_node(node, node_group);
            }
            ConsensusInput::Endpoint(endpoint) => {
                if endpoint != self.config.endpoint {
                    self.config.endpoint = endpoint;
                    self.announce_endpoint();
                }
            }
            ConsensusInput::ManualFailover {
                epoch,
                offset,
                is_indexing,
            } => self.request_failover(epoch, offset, is_indexing),
            ConsensusInput::Offer { to } => self.offer(to),
            ConsensusInput::StepDown => self.step_down(),
        }
        self.pump();
        if self.proposals.can_send_more() {
            self.flush_proposals();
            self.pump();
        }
        self.finish()
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.relays.tick(self.clock.patient, self.timing.tick_ms);
        // Do not tick Raft while a received snapshot is still being written to disk. A tick could start an election,
        // and Raft would then search its log for entries that only the snapshot contains.
        if self.installed.is_none() && !self.is_superseded() {
            self.tick_raft();
        }
        self.tick_pace();
        self.seed_election_timeout();
        self.pump();
        self.tick_role();
        self.tick_status();
        self.step_down_if_stuck();
        self.lead();
        self.announce_profile();
        self.tick_identity();
        self.tick_proposals();
        self.tick_joining();
        self.tick_census();
        if self.ticks.is_multiple_of(20) {
            self.announce_endpoint();
        }
        if self.persisted_number == self.persist_number {
            self.write_commit();
        }
        self.save_safe_index();
        self.report_held_slots();
    }

    /// Tells the operator once why this node does not serve slots that it owns.
    fn report_held_slots(&mut self) {
        let is_held = self.serving.has_gains() && self.lease_until() > self.clock.eager;
        self.held_ticks = if is_held { self.held_ticks + 1 } else { 0 };
        if self.held_ticks == self.timing.status_ms / self.timing.tick_ms {
            self.out.events.push(ConsensusEvent::AwaitingSlotLease);
        }
    }

    /// Takes the server's settings. The leader relies on the slot lease in the committed profile. A shorter lease
    /// therefore applies before it is proposed, and a longer one only after it is committed.
    fn set_profile(&mut self, profile: FailoverProfile) {
        self.profile = Some(profile);
        let known = self.state.nodes.get(&self.meta.node);
        let committed_ms = known.map_or(0, |node| node.profile.slot_lease_ms);
        let wanted_ms = profile.slot_lease_ms.min(committed_ms);
        if wanted_ms < self.slot_lease_ms {
            self.serving.shorten(self.slot_lease_ms - wanted_ms);
        } else if self.proposals.holds_profile() || self.is_behind() {
            return;
        }
        self.slot_lease_ms = wanted_ms;
    }

    /// Returns how long a grantor waits for the longest slot lease in the cluster, in ms.
    fn slot_lease_over_ms(&self) -> u64 {
        let leases = self.state.nodes.values().map(|node| node.profile.slot_lease_ms);
        self.timing.with_margin(leases.max().unwrap_or(0))
    }

    /// Returns the end of this primary's slot lease, on the `eager` clock.
    fn slot_lease_until(&self) -> u64 {
        self.serving.leases(self.meta.node, &self.state).slots_until
    }

    /// Returns the time until which this primary has both leases, on the `eager` clock.
    fn lease_until(&self) -> u64 {
        let leases = self.serving.leases(self.meta.node, &self.state);
        let role_until = leases.role_until.max(self.role_lease_from_replicas());
        leases.slots_until.min(role_until)
    }

    /// Proposes an update if this node's endpoint differs from the one in the cluster state.
    fn announce_endpoint(&mut self) {
        let Some(known) = self
            .state
            .nodes
            .get(&self.meta.node)
            .map(|node| node.endpoint.clone())
        else {
            return;
        };
        let mut endpoint = self.config.endpoint.clone();
        if endpoint.ip.is_empty() {
            // No IP address is configured, so keep the address that the cluster state already has for this node.
            endpoint.ip.clone_from(&known.ip);
        }
        if known != endpoint && self.joining.is_none() {
            let node = self.meta.node;
            self.proposals
                .add(None, ClusterEntry::NodeInfo { node, endpoint }, self.ticks);
        }
    }

    /// Proposes an update if this node's profile differs from the one in the cluster state. A single node needs none.
    fn announce_profile(&mut self) {
        if let Some(profile) = self.profile {
            self.set_profile(profile);
        }
        let (node, nodes) = (self.meta.node, &self.state.nodes);
        let (Some(profile), Some(known)) = (self.profile, nodes.get(&node)) else {
            return;
        };
        let entry = ClusterEntry::Profile { node, profile };
        if profile != known.profile
            && nodes.len() > 1
            && self.joining.is_none()
            && !self.proposals.holds(&entry)
        {
            self.proposals.add(None, entry, self.ticks);
        }
    }

    /// Collects the output at the end of a step.
    fn finish(&mut self) -> ConsensusOutput {
        self.complete_introductions();
        self.serving.revoke(self.meta.raft_id, self.role.granted_until);
        if self.halted.is_some() {
            self.out.messages.clear();
            self.status_due = false;
        }
        if self.status_due {
            self.status_due = false;
            self.send_status();
            self.pump();
        }
        if std::mem::take(&mut self.has_changed_settings) {
            self.write_commit();
            self.settings_write = self.persist_number;
        }
        if self.view_stale {
            self.view_stale = false;
            self.out.view = Some(View::new(
                self.meta.node,
                Arc::clone(&self.state),
                self.serving.held(),
            ));
        }
        let raw = |until| match until > self.clock.eager {
            true => self.clock.raw_at(until),
            false => 0,
        };
        let leases = Leases {
            slots_until_ms: raw(self.slot_lease_until()),
            both_until_ms: raw(self.lease_until()),
        };
        if leases != self.reported_leases {
            self.reported_leases = leases;
            self.out.leases = Some(leases);
        }
        let leader = self.leader();
        if leader != self.reported_leader {
            self.reported_leader = leader;
            self.out.events.push(ConsensusEvent::Leader(leader));
        }
        std::mem::take(&mut self.out)
    }

    /// Stops taking part in the cluster for the rest of this process's life.
    fn halt(&mut self, reason: HaltReason) {
        if self.halted.is_none() {
            self.serving.drop_lease();
            self.proposals.abandon(&mut self.out);
            self.out.events.push(ConsensusEvent::Halted(reason.clone()));
            self.halted = Some(reason);
        }
    }

    /// Returns the memory that the log, its snapshot and the variable part of the state use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let log = self.raft.store();
        log.bytes() + log.snapshot.data.len() + self.state.blob_bytes()
    }

    /// Returns the size up to which this node lets libraries and search definitions grow the state, in bytes. The minimum
    /// has room for the largest dictionary.
    fn state_budget(&self) -> usize {
        (self.limits.memory_bytes / 8).clamp(4 << 20, MAX_STATE_BYTES as u64) as usize
    }

    /// Returns the size at which the log is compacted, in bytes.
    fn log_budget(&self) -> usize {
        self.state_budget() / 4
    }

    /// Returns this node's ID.
    pub fn node_id(&self) -> NodeId {
        self.meta.node
    }

    /// Returns the cluster's ID.
    pub fn cluster_id(&self) -> ClusterId {
        self.meta.cluster
    }

    /// Returns `true` if this node has asked to join another cluster. The node's state is frozen until the request is
    /// accepted or refused.
    pub fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    /// Returns the cluster state as applied on this node.
    pub fn state(&self) -> &Arc<ClusterState> {
        &self.state
    }

    /// Returns the number that the next [`Persist`] will have.
    pub fn next_write_number(&self) -> u64 {
        self.persist_number + 1
    }

    /// Returns `true` while a restart would undo an applied change of users or settings, until a leader repeats it.
    pub fn has_unsaved_settings(&self) -> bool {
        self.persisted_number < self.settings_write
    }

    /// Returns the engine's timing parameters.
    pub fn timing(&self) -> &Timing {
        &self.timing
    }

    /// Returns `true` if this node serves the slot as its primary at `now_ms`.
    pub fn serves(&self, now_ms: u64, slot: u16) -> bool {
        let mine = self
            .state
            .owner(slot)
            .is_some_and(|node_group| node_group.primary == self.meta.node);
        mine && self.is_lease_valid(now_ms) && !self.serving.holds(slot)
    }

    /// Explains why this node is or is not serving, for test reports.
    pub fn explain(&self, now_ms: u64) -> String {
        format!(
            "now {} {:?} {:?} joining {:?} {:?} leading {:?}",
            self.clock.eager_at(now_ms),
            self.serving,
            self.role,
            self.joining,
            self.contact,
            self.leadership
        )
    }

    fn is_lease_valid(&self, now_ms: u64) -> bool {
        self.lease_until() > self.clock.eager_at(now_ms)
    }

    /// Returns the leader, if one is known and has been in contact within the election timeout.
    pub fn leader(&self) -> Option<NodeId> {
        if self.halted.is_some() {
            return None;
        }
        if self.leadership.is_some() {
            return Some(self.meta.node);
        }
        let known = self.contact.leader != 0 && self.in_contact();
        if known {
            self.members.get(&self.contact.leader).copied()
        } else {
            None
        }
    }

    /// Returns `true` if pending log writes have made no progress for `millis` milliseconds, which indicates a full or
    /// failing disk.
    fn stuck(&self, millis: u64) -> bool {
        self.unwritten_since
            .is_some_and(|since| self.clock.patient.saturating_sub(since) >= millis)
    }

    /// Returns `true` if there may be committed entries that this node has not applied. This is the case if the leader
    /// has reported a higher index, or if this node has no contact with a leader.
    pub fn is_behind(&self) -> bool {
        self.committed_index() > self.state.index || !self.in_contact()
    }

    /// Returns the highest index that this node knows to be committed.
    fn committed_index(&self) -> u64 {
        match self.leadership {
            Some(_) => self.state.index,
            None => self.agreed.max(self.raft.raft.raft_log.committed),
        }
    }

    fn in_contact(&self) -> bool {
        let mut limit =
            self.timing.raft_tick_ms * (timing::ELECTION_TICKS + timing::ELECTION_JITTER_TICKS) as u64;
        if !self.raft.raft.promotable() {
            limit += self.timing.status_ms; // a learner hears from the leader only that often
        }
        self.leadership.is_some()
            || (self.contact.term > 0 && self.clock.patient.saturating_sub(self.contact.last_contact) < limit)
    }

    /// Returns the control plane's status.
    pub fn status(&self) -> ConsensusStatus {
        let raft = &self.raft.raft;
        ConsensusStatus {
            role: match raft.state {
                StateRole::Leader => "leader",
                StateRole::Follower if raft.promotable() => "follower",
                StateRole::Follower => "learner",
                StateRole::Candidate | StateRole::PreCandidate => "candidate",
            },
            term: raft.term,
            leader: self.leader(),
            last_index: raft.raft_log.last_index(),
            last_term: raft.raft_log.last_term(),
            commit_index: raft.raft_log.committed,
            applied_index: self.state.index,
            voters: self.state.voters().count(),
            raft_id: self.meta.raft_id,
            in_contact: self.in_contact(),
            refused: self.refused,
            pending: self.proposals.len(),
            failover_ms: self.timing.failover_ms,
            was_removed: self.meta.was_removed,
            must_join: self.must_join(),
            is_first_seed: self.founder,
            is_confirmed: self.identity.is_confirmed && !self.has_copied_log() && self.halted.is_none(),
            is_stale: self.committed_index() > self.state.index && self.stuck(self.timing.stuck_ms),
            is_joint: self.is_joint(),
            halted: self.halted.clone(),
            complete_as_of_ms: self
                .recency
                .complete_as_of(self.state.index)
                .map(|at| self.clock.raw_at(at)),
        }
    }

    fn refuse(&mut self, why: Malformed) {
        self.refused += 1;
        self.out.events.push(ConsensusEvent::Refused(why));
    }

    fn write(&mut self, mut persist: Persist) -> u64 {
        self.persist_number += 1;
        persist.number = self.persist_number;
        self.unwritten_since.get_or_insert(self.clock.patient);
        self.out.persist.push(persist);
        self.persist_number
    }
}

/// Mixes two numbers into a pseudo-random one, using the SplitMix64 finalizer.
fn mix(a: u64, b: u64) -> u64 {
    let mut z = a ^ b.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}

fn random_id(seed: u64, purpose: u64) -> RaftId {
    mix(seed, purpose).max(1)
}

fn random_bytes(seed: u64, purpose: u64) -> [u8; 20] {
    let mut bytes = [0; 20];
    for (chunk, n) in bytes.chunks_mut(8).zip(0u64..) {
        let word = mix(mix(seed, purpose), n).to_le_bytes();
        chunk.copy_from_slice(&word[..chunk.len()]);
    }
    bytes
}
