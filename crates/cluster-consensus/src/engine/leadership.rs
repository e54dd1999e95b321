//! Decides, on the leader, which nodes are alive, which may serve, and which replica replaces a dead primary. The
//! decisions use information that the leader has gathered during the current term. This information is not replicated.
//!
//! A primary may restart and lose its data without any leader noticing the outage. The leader therefore tracks each
//! node's restart counter (`incarnation`), which increases on each start. A primary's data is authoritative in two cases
//! only:
//!
//! - The cluster state shows that the primary has not restarted since it was promoted.
//! - The primary's status shows that it has held a lease since it last started.
//!
//! Otherwise [`holdfast_cluster_state::election`] decides whether the restarted primary or a replica serves.
//!
//! Must not know: messages, Raft's log.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_cluster_state::election::{self, DataPlaneReport, DataSource, Presence, Verdict};
use holdfast_cluster_state::state::{ClusterEntry, ClusterState, FailoverKind, Node, NodeGroup};
use holdfast_cluster_state::{NodeGroupId, NodeId, RaftId};

use super::ConsensusEvent;
use super::identity::{AcceptedProcess, is_on_record};
use super::recovery::ERA_INDEX_BITS;
use super::serving::Loss;
use super::timing::Timing;
use crate::{codec, proto};

/// How long a node has to find a new leader before that leader believes a report of its absence, in Raft ticks.
const NEW_LEADER_GRACE_TICKS: u64 = 6;

/// The leader's information about a node, taken from the node's latest status.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// Time at which the node's latest status message arrived. This time uses the clock `ConsensusClock::patient`,
    /// which never overestimates elapsed time.
    last_contact: u64,
    /// The last time that a message from this leader reached the node, according to the node's status messages. This
    /// time uses the clock `ConsensusClock::patient`.
    reached: u64,
    sent: u64,
    boot: u64,
    pub applied: u64,
    /// The node group's epoch, as the node sees it.
    epoch: u64,
    report: DataPlaneReport,
    /// True if the node cannot answer clients, or cannot write its Raft log.
    is_stalled: bool,
    /// True if the node's disk delays its Raft log. The node reports this long before it counts as stalled.
    is_disk_stuck: bool,
    /// The config epoch in which the node was last granted a lease as a primary, or 0 if the node has had no lease
    /// since it started.
    admitted: u64,
    /// True if the node is a replica that has stopped waiting for its primary.
    misses_primary: bool,
    /// True if the node was recently replaced as a primary although it was alive.
    backs_off: bool,
    /// Time by which the node's role leases from this leader have expired, and the value of its restart counter at the
    /// last grant.
    granted: Option<(u64, u64)>,
}

impl Evidence {
    /// Returns `true` if the link to the node works in only one direction. The node's status messages still arrive, but
    /// they show that it has received nothing from this leader for a full lease period.
    fn cannot_receive(&self, timing: &Timing) -> bool {
        self.last_contact.saturating_sub(self.reached) >= timing.lease_ms
    }

    /// Returns `true` if this primary's data is authoritative for the node group. Either the primary has not restarted
    /// since its promotion, or it has been granted a lease since its restart.
    fn has_data_of(&self, node_group: &NodeGroup) -> bool {
        self.admitted == node_group.epoch
            || (node_group.incarnation != 0 && node_group.incarnation == self.boot)
    }
}

/// The election for a node group whose primary is dead or has restarted.
#[derive(Clone, Copy, Debug)]
struct Election {
    /// The node group's epoch.
    epoch: u64,
    /// Time at which the election began, on the clock `ConsensusClock::patient`.
    since: u64,
    /// The last verdict that was reported to the operator.
    reported: Option<Verdict>,
}

/// A leader's state for one term.
#[derive(Debug)]
pub(crate) struct Leadership {
    pub term: u64,
    /// Index of the first entry of this term. Once the leader has applied this entry, it knows all entries from earlier
    /// terms.
    pub start_index: u64,
    since: u64,
    /// Time by which all role leases from previous leaders have expired. Measured by `ConsensusClock::patient`.
    fence_until: u64,
    evidence: BTreeMap<RaftId, Evidence>,
    /// The nodes that a member of their group misses, and that have not reported to this leader either.
    suspects: BTreeSet<RaftId>,
    /// The time at which each recent member joined. Such a member could not have sent a status earlier.
    joined: BTreeMap<RaftId, u64>,
    /// Maps each voter to the send time of the newest message that the voter has acknowledged. These times use the
    /// clock `ConsensusClock::eager`, which never underestimates elapsed time. The second value is the fence time that
    /// the voter has saved for that message.
    acked: BTreeMap<RaftId, (u64, u64)>,
    /// The process that this leader accepts as each member.
    pub(super) processes: BTreeMap<RaftId, AcceptedProcess>,
    /// The node groups whose failover has been proposed. Each value is the group's epoch at the time of the proposal.
    /// The leader no longer grants leases to the primaries of these groups.
    failing: BTreeMap<NodeGroupId, u64>,
    elections: BTreeMap<NodeGroupId, Election>,
    /// Version number, incremented whenever `down` or `readable` changes.
    pub health: u64,
    pub down: Vec<RaftId>,
    /// Replicas that have a copy of their node group's data. The copy may be stale.
    pub readable: Vec<RaftId>,
    /// Snapshots in flight, by recipient. Each value holds the snapshot's index and the time when the leader first
    /// noticed the transfer.
    snapshots: BTreeMap<RaftId, (u64, u64)>,
    /// The open losses, as (previous owner, index), for which an in-sync replica has revoked the role lease.
    revoked: BTreeSet<(RaftId, u64)>,
}

impl Leadership {
    /// Creates the leader's state for a new term. With its vote, each voter reported how long leases from earlier
    /// leaders may remain valid. `fence_ms` is the longest of these durations.
    ///
    /// All earlier leases expire within `fence_ms`. Granting a lease required replies from a majority, and so did this
    /// election. At least one voter is in both majorities, so its reported duration covers that lease.
    pub(crate) fn new(term: u64, start_index: u64, now: u64, fence_ms: u64) -> Self {
        Self {
            term,
            start_index,
            since: now,
            fence_until: now.saturating_add(fence_ms),
            evidence: BTreeMap::new(),
            suspects: BTreeSet::new(),
            joined: BTreeMap::new(),
            acked: BTreeMap::new(),
            processes: BTreeMap::new(),
            failing: BTreeMap::new(),
            elections: BTreeMap::new(),
            // `health` is the version number of the lists `down` (dead nodes) and `readable` (replicas with data). Its
            // upper bits hold the Raft term, so that two leaders never use the same version number.
            health: (term << 32) + 1,
            down: Vec::new(),
            readable: Vec::new(),
            snapshots: BTreeMap::new(),
            revoked: BTreeSet::new(),
        }
    }

    /// Records that a member has joined, so that it has time to send its first status.
    pub(crate) fn note_joined(&mut self, member: RaftId, now: u64, timing: &Timing) {
        self.joined.retain(|_, at| now < *at + timing.dead_ms);
        self.joined.insert(member, now);
    }

    /// Returns the log index that all members have applied, except those in `down`.
    pub(crate) fn applied_by_all(&self, state: &ClusterState) -> u64 {
        let live = state
            .nodes
            .values()
            .filter(|node| !self.down.contains(&node.raft_id));
        let applied = live.map(|node| {
            self.evidence
                .get(&node.raft_id)
                .map_or(0, |evidence| evidence.applied)
        });
        applied.min().unwrap_or(0)
    }

    /// Records that a voter acknowledged the message sent at `stamp`, and has saved the fence time `fence_ms`.
    pub(crate) fn acknowledged(&mut self, voter: RaftId, stamp: u64, fence_ms: u64) {
        let newest = self.acked.entry(voter).or_default();
        *newest = (stamp, fence_ms).max(*newest);
    }

    /// Returns the send time of the newest message that the voter has acknowledged, or 0 if there is none.
    pub(crate) fn echo_of(&self, voter: RaftId) -> u64 {
        self.acked.get(&voter).map_or(0, |(stamp, _)| *stamp)
    }

    /// Records that a member received a message from this leader. The time `at` is from `ConsensusClock::patient`.
    pub(crate) fn reached(&mut self, member: RaftId, at: u64) {
        if let Some(evidence) = self.evidence.get_mut(&member) {
            evidence.reached = evidence.reached.max(at);
        }
    }

    /// Returns `true` if the voter has recently acknowledged a message from this leader, and would make a new leader
    /// wait for a lease that is granted now with `timing`. `now` must come from `ConsensusClock::eager`.
    pub(crate) fn has_recent_ack_from(&self, voter: RaftId, now: u64, timing: &Timing) -> bool {
        let (stamp, fence_ms) = self.acked.get(&voter).copied().unwrap_or_default();
        stamp > 0 && stamp.saturating_add(timing.leader_lease_ms) > now && fence_ms >= timing.fence_ms
    }

    /// Returns the replication offsets of the members of a few node groups, for CLUSTER SHARDS on other nodes. `random`
    /// chooses the groups. The members of a group are reported together, so that their offsets can be compared.
    pub(crate) fn some_offsets(&self, state: &ClusterState, random: u64) -> Vec<proto::NodeOffset> {
        const GROUPS_PER_GRANT: usize = 16;
        let groups = state.node_groups.values();
        let first = random as usize % groups.len().max(1);
        let chosen = groups
            .clone()
            .skip(first)
            .chain(groups.take(first))
            .take(GROUPS_PER_GRANT);
        let offset = |id: NodeId| {
            let node = state.nodes.get(&id)?.raft_id;
            let offset = self.evidence.get(&node)?.report.position.offset;
            Some(proto::NodeOffset { node, offset })
        };
        chosen.flat_map(NodeGroup::members).filter_map(offset).collect()
    }

    /// Records a node's status message. Returns `false` if a newer status from that node is already recorded.
    pub(crate) fn record_status(
        &mut self,
        from: RaftId,
        now: u64,
        status: &proto::Status,
        timing: &Timing,
    ) -> bool {
        let evidence = self.evidence.entry(from).or_default();
        if (status.boot, status.sent) < (evidence.boot, evidence.sent) {
            return false;
        }
        // After a gap between its messages, a node has had no reason to hear from this leader. Reset `reached`, because
        // the old time would make the node look unreachable.
        let is_back =
            status.boot > evidence.boot || now.saturating_sub(evidence.last_contact) >= timing.lease_ms / 2;
        *evidence = Evidence {
            last_contact: now,
            reached: if is_back { now } else { evidence.reached },
            sent: status.sent,
            boot: status.boot,
            applied: status.applied,
            epoch: status.node_group_epoch,
            report: codec::decode_report(status),
            is_stalled: status.stalled,
            is_disk_stuck: status.is_disk_stuck,
            admitted: if status.admitted {
                status.node_group_epoch
            } else {
                0
            },
            misses_primary: !status.missed.is_empty(),
            backs_off: status.backs_off,
            granted: evidence.granted,
        };
        self.suspects.remove(&from);
        true
    }

    /// Records the members of its group that `node` misses. A node with an outdated view misses members that no longer
    /// answer it, so its report does not count.
    pub(crate) fn note_missed(
        &mut self,
        node: &Node,
        now: u64,
        status: &proto::Status,
        state: &ClusterState,
        timing: &Timing,
    ) {
        let group = state.node_groups.get(&node.node_group);
        if group.is_none_or(|group| group.epoch != status.node_group_epoch) {
            return;
        }
        let missed = status
            .missed
            .iter()
            .filter_map(|raft_id| state.node_of_raft(*raft_id));
        for Node { raft_id, .. } in missed.filter(|missed| missed.node_group == node.node_group) {
            // A member that is alive would be reporting often, because it notices the same trouble.
            let limit_ms = match self.evidence.contains_key(raft_id) || self.joined.contains_key(raft_id) {
                true => timing.lease_over_ms,
                false => timing.raft_tick_ms * NEW_LEADER_GRACE_TICKS,
            };
            if self.silent(*raft_id, now) >= limit_ms {
                self.suspects.insert(*raft_id);
            }
        }
    }

    /// Restarts the time for which all nodes count as silent, because this leader does not read statuses yet.
    pub(crate) fn restart_silence(&mut self, now: u64) {
        self.since = now;
    }

    /// Handles a status message from a primary. Grants both leases and returns `true` if the primary may serve. The caller
    /// must have checked that the leader's own lease is valid.
    pub(crate) fn grant(
        &mut self,
        node: &Node,
        now: u64,
        status: &proto::Status,
        state: &ClusterState,
        required_index: u64,
        timing: &Timing,
    ) -> bool {
        let (Some(node_group), Some(evidence)) = (
            state.node_groups.get(&node.node_group),
            self.evidence.get(&node.raft_id),
        ) else {
            return false;
        };
        let fits =
            node_group.primary == node.id && node_group.epoch == status.node_group_epoch && status.ready;
        // The node must have applied all Raft entries that reassigned its slots. Otherwise a lease would let it serve
        // slots that it no longer owns.
        let knows = status.applied >= required_index;
        if !fits || !knows || self.failing.get(&node_group.id) == Some(&node_group.epoch) {
            return false;
        }
        // A stalled primary keeps its lease unless a replica can take over, because it may still answer some clients.
        let is_replaceable = || self.in_sync_successor(state, node_group, now, timing).is_some();
        if evidence.cannot_receive(timing) || (evidence.is_stalled && is_replaceable()) {
            return false; // let the lease expire so that a replica can take over
        }
        // A restarted primary must first apply all entries from before its restart. With an outdated in-sync set, it
        // could acknowledge a write that a replica lacks. With outdated slot states, it could create a key in a slot
        // that it has already migrated. Later entries do not count, because over a slow link it might never catch up.
        let process = self.processes.get(&node.raft_id);
        let restart_index = process.map_or(state.index, |process| process.accepted_index);
        if !evidence.has_data_of(node_group) && status.applied < restart_index {
            return false;
        }
        // The earlier process may still run behind a partition. Its lease must have expired, and no later leader may
        // grant it another.
        let is_only_process = now >= self.fence_until && is_on_record(state, node, status.boot);
        if !evidence.has_data_of(node_group) && !is_only_process {
            return false;
        }
        if !evidence.has_data_of(node_group) && self.elect(state, node_group, now, timing) != Verdict::Resume
        {
            return false;
        }
        if let Some(evidence) = self.evidence.get_mut(&node.raft_id) {
            // An earlier lease may outlast this one, because the failover time can shrink.
            let earlier = evidence.granted.map_or(0, |(over, _)| over);
            evidence.granted = Some((earlier.max(now + timing.lease_over_ms), status.boot));
        }
        true
    }

    /// Chooses the member that serves a node group whose primary is dead or has restarted.
    fn elect(&self, state: &ClusterState, node_group: &NodeGroup, now: u64, timing: &Timing) -> Verdict {
        let election = self.elections.get(&node_group.id);
        let since = election
            .filter(|e| e.epoch == node_group.epoch)
            .map_or(now, |e| e.since);
        let presence = |id| self.presence(state, id, now, timing);
        election::elect(state, node_group, presence, now.saturating_sub(since))
    }

    /// Returns the replica that can replace a running primary. There is none while the voters cannot commit a failover.
    fn in_sync_successor(
        &self,
        state: &ClusterState,
        node_group: &NodeGroup,
        now: u64,
        timing: &Timing,
    ) -> Option<NodeId> {
        let can_write = |node: &&Node| {
            let is_stuck = self.evidence.get(&node.raft_id).is_some_and(|e| e.is_disk_stuck);
            !is_stuck && !self.presumed_dead(node.raft_id, now, timing)
        };
        if 2 * state.voters().filter(can_write).count() <= state.voters().count() {
            return None;
        }
        election::in_sync_successor(node_group, |id| self.presence(state, id, now, timing))
    }

    fn presence(&self, state: &ClusterState, id: NodeId, now: u64, timing: &Timing) -> Presence {
        let Some(raft_id) = state.nodes.get(&id).map(|node| node.raft_id) else {
            return Presence::Absent;
        };
        // The members of a group without a serving primary report often.
        let is_current =
            |e: &Evidence| !e.cannot_receive(timing) && self.silent(raft_id, now) < timing.lease_over_ms;
        match self.evidence.get(&raft_id) {
            // Another replica is preferred to one that was just given up, until that one asks to be promoted.
            Some(evidence) if is_current(evidence) && evidence.backs_off && !evidence.misses_primary => {
                Presence::Unknown
            }
            // A replica that lacks the recovered state may describe the data of another group, so it counts as loading.
            Some(evidence)
                if is_current(evidence)
                    && (evidence.applied >> ERA_INDEX_BITS) < state.era
                    && !state.is_primary(id) =>
            {
                Presence::Present(DataPlaneReport::default())
            }
            Some(evidence) if is_current(evidence) => Presence::Present(DataPlaneReport {
                priority: if evidence.is_stalled {
                    0
                } else {
                    evidence.report.priority
                },
                ..evidence.report
            }),
            Some(_) | None if self.presumed_dead(raft_id, now, timing) => Presence::Absent,
            Some(_) | None => Presence::Unknown,
        }
    }

    /// Returns `true` if the primary holds the authoritative data of `node_group` and has not restarted again.
    /// `incarnation` is the expected value of the primary's restart counter.
    pub(crate) fn has_data_in(&self, node_group: &NodeGroup, primary: RaftId, incarnation: u64) -> bool {
        let evidence = self.evidence.get(&primary);
        evidence.is_some_and(|e| e.boot == incarnation && e.has_data_of(node_group))
    }

    /// Returns the replica's restart counter if the replica may be promoted, and 0 otherwise.
    ///
    /// `chosen` is the counter's value when the replica was selected. In an automatic failover, the replica must not
    /// have restarted since then. In a manual failover, its data must be complete.
    pub(crate) fn promotable_incarnation(&self, raft_id: RaftId, kind: FailoverKind, chosen: u64) -> u64 {
        let Some(evidence) = self.evidence.get(&raft_id) else {
            return 0;
        };
        let may = match kind {
            FailoverKind::Automatic | FailoverKind::LongestHistory | FailoverKind::Lossy => {
                evidence.boot == chosen
            }
            FailoverKind::Manual => evidence.report.ready,
            FailoverKind::Forced => true,
        };
        if may { evidence.boot } else { 0 }
    }

    /// Returns `true` if the member had not applied entry `index` as of its latest status.
    pub(crate) fn lags(&self, member: RaftId, index: u64) -> bool {
        let evidence = self.evidence.get(&member);
        evidence.is_some_and(|evidence| evidence.applied < index)
    }

    /// Returns `true` if the node has no role lease from any leader.
    fn role_lease_expired(&self, raft_id: RaftId, now: u64) -> bool {
        let evidence = self.evidence.get(&raft_id);
        now >= self.fence_until
            && match evidence.and_then(|e| e.granted.map(|granted| (e.boot, granted))) {
                Some((boot, (over, granted_boot))) => boot > granted_boot || now >= over,
                None => true,
            }
    }

    /// Returns `true` if the node's slot lease has expired. A slot lease is granted together with a role lease, and is
    /// over at most `slot_lease_over_ms` later.
    fn slot_lease_expired(&self, raft_id: RaftId, now: u64, slot_lease_over_ms: u64) -> bool {
        let granted = self.evidence.get(&raft_id).and_then(|evidence| evidence.granted);
        let role_over = granted.map_or(0, |(over, _)| over).max(self.fence_until);
        now >= role_over.saturating_add(slot_lease_over_ms)
    }

    /// Records the role leases that a replica has revoked for the open `losses`.
    pub(crate) fn note_revoked(&mut self, revoked: &[proto::Revoked], losses: &[Loss]) {
        for &proto::Revoked { primary, index } in revoked {
            if losses
                .iter()
                .any(|loss| loss.index == index && loss.old_owner == Some(primary))
            {
                self.revoked.insert((primary, index));
            }
        }
    }

    /// Removes and returns the losses whose previous owner has stopped serving. That node has applied the entry, or it
    /// has no slot lease, or it has a role lease from neither the leader nor its replicas.
    pub(crate) fn close_losses(
        &mut self,
        losses: &mut Vec<Loss>,
        state: &ClusterState,
        now: u64,
        timing: &Timing,
        slot_lease_over_ms: u64,
    ) -> Vec<Loss> {
        let has_stopped = |node: RaftId, loss: &Loss| {
            let (index, over_ms) = (
                loss.index,
                slot_lease_over_ms.max(timing.with_margin(loss.slot_lease_ms)),
            );
            self.evidence.get(&node).is_some_and(|e| e.applied >= index)
                || self.slot_lease_expired(node, now, over_ms)
                || (self.revoked.contains(&(node, index)) && self.role_lease_expired(node, now))
        };
        let is_closed = |loss: &mut Loss| match loss.old_owner {
            Some(node) => has_stopped(node, loss),
            None => state.nodes.values().all(|node| has_stopped(node.raft_id, loss)),
        };
        let closed = losses.extract_if(.., is_closed).collect();
        let first_open = losses.first().map_or(u64::MAX, |loss| loss.index);
        self.revoked.retain(|(_, index)| *index >= first_open);
        closed
    }

    /// Returns the restart counter in the node's latest status.
    pub(crate) fn boot_of(&self, raft_id: RaftId) -> Option<u64> {
        self.evidence.get(&raft_id).map(|evidence| evidence.boot)
    }

    /// Returns `true` if the node has a role lease from this leader that may still be valid.
    pub(crate) fn may_serve(&self, raft_id: RaftId, now: u64) -> bool {
        let granted = self.evidence.get(&raft_id).and_then(|evidence| evidence.granted);
        granted.is_some_and(|(over, _)| now < over)
    }

    fn silent(&self, raft_id: RaftId, now: u64) -> u64 {
        let last_contact = self
            .evidence
            .get(&raft_id)
            .map_or(0, |evidence| evidence.last_contact);
        let joined = self.joined.get(&raft_id).copied().unwrap_or(0);
        now.saturating_sub(last_contact.max(self.since).max(joined))
    }

    /// Returns `true` if the node has recently sent a status message. A result of `false` does not prove that the node
    /// is dead, because this leader may have just been elected. See [`Leadership::presumed_dead`].
    pub(crate) fn alive(&self, raft_id: RaftId, now: u64, timing: &Timing) -> bool {
        self.evidence.contains_key(&raft_id)
            && !self.presumed_dead(raft_id, now, timing)
            && self.silent(raft_id, now) < timing.status_ms + timing.lease_over_ms
    }

    /// Returns `true` if this leader considers the node dead. That takes one lease period if the node cannot receive, or
    /// if a member of its group misses it too. Otherwise it takes several status intervals.
    pub(crate) fn presumed_dead(&self, raft_id: RaftId, now: u64, timing: &Timing) -> bool {
        self.suspects.contains(&raft_id)
            || self.silent(raft_id, now) >= timing.dead_ms
            || self
                .evidence
                .get(&raft_id)
                .is_some_and(|e| e.cannot_receive(timing))
    }

    /// Returns `true` if a voter has been silent long enough to be replaced.
    pub(crate) fn lost(&self, raft_id: RaftId, now: u64, timing: &Timing) -> bool {
        self.silent(raft_id, now) >= timing.replace_voter_ms
    }

    /// Recomputes which nodes are dead and which replicas have data. Raises `health` if either list changed.
    pub(crate) fn update_health(&mut self, state: &ClusterState, now: u64, timing: &Timing) {
        self.suspects
            .retain(|raft_id| state.node_of_raft(*raft_id).is_some());
        let down: Vec<RaftId> = state
            .nodes
            .values()
            .map(|node| node.raft_id)
            .filter(|raft_id| self.presumed_dead(*raft_id, now, timing))
            .collect();
        let readable = self.readable(state);
        if down != self.down || readable != self.readable {
            (self.down, self.readable) = (down, readable);
            self.health += 1;
        }
    }

    /// Returns the replicas that hold their node group's data. A replica qualifies in any of these cases:
    ///
    /// - It has synchronized with its primary.
    /// - It is in the in-sync set and has reloaded the data from its files.
    /// - It is in the in-sync set and has sent no status in this term.
    fn readable(&self, state: &ClusterState) -> Vec<RaftId> {
        let node_groups = state.node_groups.values();
        let replicas =
            node_groups.flat_map(|node_group| node_group.replicas.iter().map(move |id| (node_group, id)));
        let readable = replicas.filter_map(|(node_group, id)| {
            let raft_id = state.nodes.get(id)?.raft_id;
            let in_sync = node_group.in_sync.contains(id);
            let has_data = match self.evidence.get(&raft_id) {
                Some(replica) => {
                    let is_empty = matches!(replica.report.source, DataSource::Loading | DataSource::Empty);
                    (replica.report.ready && replica.epoch == node_group.epoch) || (!is_empty && in_sync)
                }
                None => in_sync,
            };
            has_data.then_some(raft_id)
        });
        readable.collect()
    }

    /// Returns the failovers that are due, and records them so that the affected primaries get no further leases.
    ///
    /// A failover is due when a primary is dead, has restarted, or reports that it cannot serve. A primary that
    /// may still have its slot lease is replaced only by an in-sync replica that asks for it. New verdicts are added to
    /// `events`.
    pub(crate) fn failovers(
        &mut self,
        state: &ClusterState,
        now: u64,
        timing: &Timing,
        slot_lease_over_ms: u64,
        events: &mut Vec<ConsensusEvent>,
    ) -> Vec<ClusterEntry> {
        let mut entries = Vec::new();
        let mut elections = BTreeMap::new();
        for node_group in state.node_groups.values() {
            let Some(primary) = state.nodes.get(&node_group.primary) else {
                continue;
            };
            if node_group.replicas.is_empty() || !self.role_lease_expired(primary.raft_id, now) {
                continue;
            }
            let evidence = self.evidence.get(&primary.raft_id);
            let has_restarted = evidence.is_some_and(|e| !e.has_data_of(node_group));
            let is_unleased =
                has_restarted || self.slot_lease_expired(primary.raft_id, now, slot_lease_over_ms);
            let evidence_of = |id: &NodeId| self.evidence.get(&state.nodes.get(id)?.raft_id);
            let asks = |id: &NodeId| {
                evidence_of(id).is_some_and(|e| e.misses_primary && e.epoch == node_group.epoch)
            };
            if !is_unleased && !node_group.replicas.iter().any(asks) {
                continue;
            }
            let may_promote = |id: &NodeId| is_unleased || (node_group.in_sync.contains(id) && asks(id));
            let verdict = if has_restarted || self.presumed_dead(primary.raft_id, now, timing) {
                let verdict = match self.elect(state, node_group, now, timing) {
                    Verdict::Promote(to, _) if !may_promote(&to) => Verdict::WaitFor(primary.id),
                    verdict => verdict,
                };
                let running = self
                    .elections
                    .get(&node_group.id)
                    .filter(|e| e.epoch == node_group.epoch);
                // Most waits end within a lease period, and are not worth reporting.
                let since = running.map_or(now, |e| e.since);
                let mut reported = running.and_then(|e| e.reported);
                let is_notable = matches!(verdict, Verdict::Promote(..)) || now >= since + timing.lease_ms;
                if is_notable && reported.replace(verdict) != Some(verdict) {
                    let primary = primary.id;
                    events.push(ConsensusEvent::Election { primary, verdict });
                }
                let epoch = node_group.epoch;
                elections.insert(
                    node_group.id,
                    Election {
                        epoch,
                        since,
                        reported,
                    },
                );
                verdict
            } else if evidence.is_some_and(|e| e.is_stalled || !e.report.ready)
                && let Some(to) = self.in_sync_successor(state, node_group, now, timing)
                && may_promote(&to)
            {
                Verdict::Promote(to, FailoverKind::Automatic)
            } else {
                continue;
            };
            if let Verdict::Promote(to, kind) = verdict
                && let Some(chosen) = evidence_of(&to)
                && self.failing.insert(node_group.id, node_group.epoch) != Some(node_group.epoch)
            {
                entries.push(ClusterEntry::Failover {
                    fence: node_group.fence(),
                    to,
                    kind,
                    incarnation: chosen.boot,
                });
            }
        }
        self.elections = elections;
        entries
    }

    /// Returns the members for which a Raft snapshot transfer has timed out. `sent` lists the transfers in progress, as
    /// (recipient, snapshot index) pairs.
    pub(crate) fn lost_snapshots(
        &mut self,
        sent: impl Iterator<Item = (RaftId, u64)>,
        now: u64,
        timing: &Timing,
    ) -> Vec<RaftId> {
        let before = std::mem::take(&mut self.snapshots);
        let mut lost = Vec::new();
        for (member, index) in sent {
            let since = match before.get(&member) {
                Some((same, since)) if *same == index => *since,
                Some(_) | None => now,
            };
            if now.saturating_sub(since) >= timing.snapshot_ms {
                lost.push(member);
            } else {
                self.snapshots.insert(member, (index, since));
            }
        }
        lost
    }

    /// Records that a proposed failover did not make it into the log.
    pub(crate) fn failover_failed(&mut self, node_group: NodeGroupId) {
        self.failing.remove(&node_group);
    }
}
