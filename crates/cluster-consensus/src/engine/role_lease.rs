//! The role lease, which keeps a primary from serving beside a promoted replica (ADR 0019). A primary and its replicas
//! renew it without the leader.
//!
//! ```text
//! primary                           each replica
//! Heartbeat, with its clock   ->    grants a lease, and remembers when it ends
//!                             <-    RoleGrant
//! ```
//!
//! The primary needs a grant from every replica that may be in the in-sync set. If one is late, the primary asks the
//! leader instead. A replica stops granting when it applies an entry that takes slots or the role from its primary. Once
//! its last grant has expired, it tells the leader, which then need not wait for the primary's slot lease.
//!
//! The same messages detect failures. Each member tells the leader which other members it misses.
//!
//! Must not know: how the leader decides.

use std::collections::BTreeMap;

use holdfast_cluster_state::state::{ClusterEntry, FailoverKind, NodeGroup};
use holdfast_cluster_state::{NodeId, RaftId};

use super::pace::Delays;
use super::{ConsensusEngine, Timing, timing};
use crate::proto::{self, envelope::Payload};

/// A heartbeat or its answer counts as late after this many ticks, which is one and a half heartbeat intervals.
const LATE_TICKS: u64 = 3 * timing::HEARTBEAT_TICKS as u64 / 2;
/// A replica's wait for its primary doubles at most this many times.
const MAX_BACKOFF_STEPS: u32 = 3;
/// Interval at which that wait is halved again, as a multiple of the configured failover time.
const BACKOFF_DECAY_FAILOVER_TIMES: u64 = 30;

/// This node's side of the role lease.
#[derive(Debug, Default)]
pub(super) struct RoleLease {
    /// The node group's epoch that `replicas` and `primary` belong to.
    epoch: u64,
    /// On a primary: what it knows of each replica.
    replicas: BTreeMap<RaftId, Replica>,
    /// On a primary: the replicas that it has proposed for the in-sync set, each with the proposal's number. Such an
    /// entry may be committed before this node learns of it.
    proposed: BTreeMap<NodeId, u64>,
    /// On a primary: the delays of its in-sync replicas' grants.
    pub(super) delays: Delays,
    /// On a replica: what it knows of its primary.
    primary: Primary,
    /// The time by which all role leases that this node has granted have expired, on the `patient` clock.
    pub(super) granted_until: u64,
    /// The number of the last write that has raised `NodeMetadata::role_lease_ms`, and the value on disk until then.
    unsaved: (u64, u64),
    /// True once this process has applied all entries that a leader had applied after its start. Until then, it may
    /// not know that its predecessor has stopped granting.
    has_caught_up: bool,
    /// Number of recent failovers that replaced this node although it was alive.
    backoff_steps: u32,
    /// Time of the last change of `backoff_steps`, on the `patient` clock.
    backoff_since: u64,
}

/// A replica as seen by its primary.
#[derive(Clone, Copy, Debug, Default)]
struct Replica {
    /// The end of the lease that the replica has granted, on the `eager` clock.
    lease_until: u64,
    /// The send time of the newest heartbeat that it has answered, on the `eager` clock. 0 if there is none.
    answered: u64,
    /// Time of its last answer, on the `patient` clock.
    heard_at: u64,
}

/// A primary as seen by its replica.
#[derive(Clone, Copy, Debug, Default)]
struct Primary {
    /// Time of the last heartbeat in which the primary was serving, on the `patient` clock.
    served_at: u64,
    /// The node group's failover time, in ms.
    failover_ms: u64,
    /// True if the primary does not get this node's answers in time.
    lacks_answer: bool,
}

impl RoleLease {
    /// Creates the state of a process whose predecessor may have granted leases until `granted_until`.
    pub(super) fn new(granted_until: u64) -> Self {
        Self {
            granted_until,
            ..Self::default()
        }
    }

    /// Forgets the node group, because this node has left its cluster.
    pub(super) fn reset(&mut self) {
        *self = Self {
            unsaved: self.unsaved,
            ..Self::new(self.granted_until)
        };
    }

    /// Returns `true` if this node waits longer than usual before it asks to be promoted.
    pub(super) fn backs_off(&self) -> bool {
        self.backoff_steps > 0
    }

    /// Records a proposal that this node is about to send.
    pub(super) fn note_proposal(&mut self, number: u64, entry: &ClusterEntry) {
        if let ClusterEntry::InSync { add, .. } = entry {
            for node in add {
                let newest = self.proposed.entry(*node).or_default();
                *newest = number.max(*newest);
            }
        }
    }
}

impl ConsensusEngine {
    /// Returns this node's group if this node is its primary.
    fn led_group(&self) -> Option<&NodeGroup> {
        let group = self.state.node_group_of(self.meta.node)?;
        (group.primary == self.meta.node).then_some(group)
    }

    /// Returns the primary that this node follows, or `None` if this node is not a replica.
    fn followed_primary(&self) -> Option<RaftId> {
        let group = self.state.node_group_of(self.meta.node)?;
        let primary = self.state.nodes.get(&group.primary)?;
        (primary.id != self.meta.node).then_some(primary.raft_id)
    }

    /// Returns the time until which all replicas that may be in sync have granted this primary its role, on the `eager`
    /// clock.
    pub(super) fn role_lease_from_replicas(&self) -> u64 {
        let Some(group) = self.led_group() else {
            return 0;
        };
        let role = &self.role;
        // A proposal has no effect once a later one of this node has been applied.
        let applied = self.state.windows.get(&self.meta.raft_id).map_or(0, |w| w.last);
        let may_be_in_sync = |id: &&NodeId| {
            group.in_sync.contains(id) || role.proposed.get(id).is_some_and(|number| *number > applied)
        };
        let lease_until = |id: &NodeId| {
            let replica = role.replicas.get(&self.state.nodes.get(id)?.raft_id)?;
            (role.epoch == group.epoch).then_some(replica.lease_until)
        };
        let grantors = group.replicas.iter().filter(may_be_in_sync);
        let ends = grantors.map(|id| lease_until(id).unwrap_or(0));
        ends.min().unwrap_or(u64::MAX)
    }

    /// Follows changes of this node's group, and sends the heartbeats that are due.
    pub(super) fn tick_role(&mut self) {
        let has_changed = self.follow_group();
        if has_changed || self.ticks.is_multiple_of(timing::HEARTBEAT_TICKS as u64) {
            self.send_heartbeats();
        }
        let decay_ms = BACKOFF_DECAY_FAILOVER_TIMES * self.timing.status_ms;
        let role = &mut self.role;
        if role.backs_off() && self.clock.patient >= role.backoff_since + decay_ms {
            (role.backoff_steps, role.backoff_since) = (role.backoff_steps - 1, self.clock.patient);
        }
    }

    /// Updates the list of replicas from the state. Returns `true` if the epoch has changed or a replica is new.
    fn follow_group(&mut self) -> bool {
        let now = self.clock.patient;
        let group = self.state.node_group_of(self.meta.node);
        let epoch = group.map_or(0, |group| group.epoch);
        let ids = self.led_group().into_iter().flat_map(|group| &group.replicas);
        let nodes = ids.filter_map(|id| self.state.nodes.get(id));
        let members: Vec<RaftId> = nodes.map(|node| node.raft_id).collect();
        let role = &mut self.role;
        let mut has_changed = std::mem::replace(&mut role.epoch, epoch) != epoch;
        if has_changed {
            role.replicas.clear();
            role.primary = Primary {
                served_at: now,
                ..Primary::default()
            };
        }
        role.replicas.retain(|member, _| members.contains(member));
        role.proposed.retain(|id, _| self.state.nodes.contains_key(id));
        for member in members {
            role.replicas.entry(member).or_insert_with(|| {
                has_changed = true;
                Replica {
                    heard_at: now,
                    ..Replica::default()
                }
            });
        }
        has_changed
    }

    /// Returns the timing of this primary's node group. Slow members lengthen it without affecting other groups.
    fn group_timing(&self) -> Timing {
        let needed_ms = self.limit_failover_time(self.role.delays.needed_ms);
        self.timing.stretched(needed_ms.max(self.timing.failover_ms))
    }

    fn is_late(&self, heard_at: u64) -> bool {
        self.clock.patient.saturating_sub(heard_at) >= LATE_TICKS * self.timing.tick_ms
    }

    fn send_heartbeats(&mut self) {
        // A process that may be a copy must not draw the replicas to itself.
        if !self.identity.is_confirmed || self.role.replicas.is_empty() {
            return;
        }
        let heartbeat = proto::Heartbeat {
            sent: self.clock.eager,
            node_group_epoch: self.role.epoch,
            applied: self.state.index,
            failover_ms: self.group_timing().failover_ms,
            is_serving: self.lease_until() > self.clock.eager && self.report.ready && !self.is_stalled(),
            lacks_answer: false,
            process: self.identity.process,
        };
        for (to, replica) in self.role.replicas.clone() {
            let heartbeat = proto::Heartbeat {
                lacks_answer: self.is_late(replica.heard_at),
                ..heartbeat
            };
            self.send_directly(to, Payload::Heartbeat(heartbeat));
        }
    }

    pub(super) fn handle_heartbeat(&mut self, from: RaftId, heartbeat: &proto::Heartbeat) {
        self.follow_group();
        if self.followed_primary() != Some(from) || heartbeat.node_group_epoch != self.role.epoch {
            return;
        }
        let failover_ms = self.limit_failover_time(heartbeat.failover_ms);
        let primary = &mut self.role.primary;
        (primary.failover_ms, primary.lacks_answer) = (failover_ms, heartbeat.lacks_answer);
        if heartbeat.is_serving {
            primary.served_at = self.clock.patient;
        }
        let lease_ms = match self.may_grant(from, heartbeat.applied) {
            true => self.grant_role(self.timing.stretched(failover_ms).lease_ms),
            false => 0,
        };
        let grant = proto::RoleGrant {
            sent: heartbeat.sent,
            node_group_epoch: heartbeat.node_group_epoch,
            process: heartbeat.process,
            lease_ms,
        };
        self.send_directly(from, Payload::RoleGrant(grant));
    }

    /// Returns `true` if this replica may grant a lease to its primary, which has applied the log up to `applied`.
    fn may_grant(&self, primary: RaftId, applied: u64) -> bool {
        let knows_its_losses = self
            .members
            .get(&primary)
            .is_some_and(|id| applied >= self.serving.required_index(*id));
        // A process that no leader has answered for that long may have been replaced by a copy.
        let is_accepted = self.serving.accepted_until() > self.clock.eager;
        knows_its_losses && is_accepted && self.role.has_caught_up
    }

    /// Grants a lease of up to `wanted_ms`, and returns its length in ms. That length must be on disk first, because
    /// this node's next process waits for it.
    fn grant_role(&mut self, wanted_ms: u64) -> u64 {
        let over = |engine: &Self, lease_ms| engine.clock.patient + engine.timing.with_margin(lease_ms);
        if wanted_ms > self.meta.role_lease_ms {
            let saved_ms = self.saved_role_lease_ms();
            self.meta.role_lease_ms = wanted_ms;
            self.persist_meta(false);
            self.role.unsaved = (self.persist_number, saved_ms);
        } else if wanted_ms < self.meta.role_lease_ms && self.role.granted_until <= over(self, wanted_ms) {
            self.meta.role_lease_ms = wanted_ms;
            self.persist_meta(false);
        }
        let lease_ms = wanted_ms.min(self.saved_role_lease_ms());
        self.role.granted_until = self.role.granted_until.max(over(self, lease_ms));
        lease_ms
    }

    /// Returns the length of role leases that this node would wait for after a crash, in ms.
    fn saved_role_lease_ms(&self) -> u64 {
        let (write, saved_ms) = self.role.unsaved;
        match self.persisted_number >= write {
            true => self.meta.role_lease_ms,
            false => self.meta.role_lease_ms.min(saved_ms),
        }
    }

    pub(super) fn handle_role_grant(&mut self, from: RaftId, grant: &proto::RoleGrant) {
        let is_in_sync = self
            .led_group()
            .zip(self.members.get(&from))
            .is_some_and(|(group, id)| group.in_sync.contains(id));
        let role = &mut self.role;
        if grant.process != self.identity.process || grant.node_group_epoch != role.epoch {
            return;
        }
        let Some(replica) = role.replicas.get_mut(&from) else {
            return;
        };
        if grant.lease_ms == 0 || grant.sent <= replica.answered || grant.sent > self.clock.eager {
            return;
        }
        if is_in_sync {
            let previous = match replica.answered {
                0 => grant.sent,
                answered => answered,
            };
            let gap_ms = self.clock.eager.saturating_sub(previous);
            role.delays
                .note((2 * gap_ms).saturating_mul(self.timing.failover_ms) / self.timing.lease_ms);
        }
        *replica = Replica {
            lease_until: replica
                .lease_until
                .max(grant.sent + grant.lease_ms.min(u32::MAX.into())),
            answered: grant.sent,
            heard_at: self.clock.patient,
        };
    }

    /// Records that a leader has applied the log up to `index`.
    pub(super) fn note_leader_index(&mut self, index: u64) {
        self.role.has_caught_up |= self.state.index >= index;
    }

    /// Backs off if `entry`, which was just applied, has replaced this process on a suspicion. Otherwise two slow nodes
    /// would keep replacing each other.
    pub(super) fn note_failover(&mut self, entry: &ClusterEntry) {
        if let ClusterEntry::Failover {
            fence,
            kind: FailoverKind::Automatic,
            ..
        } = entry
            && self.serving.had_lease(fence.epoch)
        {
            self.role.backoff_steps = (self.role.backoff_steps + 1).min(MAX_BACKOFF_STEPS);
            self.role.backoff_since = self.clock.patient;
        }
    }

    /// Returns the members of this node's group that it has stopped waiting for. A replica that names its primary asks
    /// to be promoted.
    pub(super) fn missed_members(&self) -> Vec<RaftId> {
        let is_missed = |heard_at: u64, timing: Timing| self.clock.patient >= heard_at + timing.lease_over_ms;
        if self.state.node_group_of(self.meta.node).map(|group| group.epoch) != Some(self.role.epoch) {
            return Vec::new();
        }
        if let Some(primary) = self.followed_primary() {
            let Primary {
                served_at,
                failover_ms,
                ..
            } = self.role.primary;
            let wanted_ms = failover_ms.max(self.timing.failover_ms) << self.role.backoff_steps;
            let timing = self.timing.stretched(self.limit_failover_time(wanted_ms));
            return Vec::from_iter(is_missed(served_at, timing).then_some(primary));
        }
        let timing = self.group_timing();
        let replicas = self.role.replicas.iter();
        let missed = replicas.filter(|(_, replica)| is_missed(replica.heard_at, timing));
        missed.map(|(member, _)| *member).collect()
    }

    /// Returns `true` if messages between this node and a member of its group are late. The leader must then hear from
    /// this node often, or it would believe the other member's report.
    pub(super) fn is_group_troubled(&self) -> bool {
        match self.followed_primary() {
            Some(_) => self.role.primary.lacks_answer || self.is_late(self.role.primary.served_at),
            None => {
                let mut replicas = self.role.replicas.values();
                replicas.any(|replica| self.is_late(replica.heard_at))
            }
        }
    }
}
