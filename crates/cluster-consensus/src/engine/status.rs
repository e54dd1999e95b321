//! The status that each node sends to the leader. A node in a healthy group sends one per failover time, so that the
//! leader can serve a thousand nodes. While anything changes or is wrong, it sends one per heartbeat interval.
//!
//! Must not know: what the leader does with a status.

use holdfast_cluster_state::RaftId;

use super::{ConsensusEngine, timing};
use crate::proto::{self, envelope::Payload};

/// Maximum number of revoked role leases in one status.
const MAX_REVOKED: usize = 64;

impl ConsensusEngine {
    /// Returns `true` if this node cannot answer clients, or has been unable to write its log for a long time.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_server_stalled || self.stuck(self.timing.replace_voter_ms)
    }

    fn own_status(&self) -> proto::Status {
        let node_group = self.state.node_group_of(self.meta.node);
        let node_group_epoch = node_group.map_or(0, |node_group| node_group.epoch);
        // Report no data until the restart counter (`boot`) is on disk. If the node restarted before that, it would
        // reuse the counter value, and the leader would not notice the restart.
        let is_boot_saved = self.persisted_number > 0;
        // A replica may have acknowledged writes just before a pause. An election must not take its report from before
        // those writes for its whole history, so it counts as loading until the next report.
        let is_outdated = !self.state.is_primary(self.meta.node)
            && self.clock.eager.saturating_sub(self.reported_at) > self.timing.lease_ms;
        proto::Status {
            sent: self.clock.eager,
            boot: self.meta.boot,
            applied: self.state.index,
            node_group_epoch,
            offset: self.report.position.offset,
            history: self.report.position.history,
            ready: self.report.ready && is_boot_saved,
            source: if is_boot_saved && !is_outdated {
                self.report.source as u32
            } else {
                0
            },
            stalled: self.is_stalled(),
            is_disk_stuck: self.stuck(self.timing.stuck_ms),
            priority: self.report.priority,
            health: self.health,
            admitted: self.serving.had_lease(node_group_epoch),
            pass_on: false,
            last_term: self.raft.raft.raft_log.last_term(),
            last_index: self.raft.raft.raft_log.last_index(),
            missed: self.missed_members(),
            revoked: self
                .serving
                .revoked(self.clock.patient)
                .take(MAX_REVOKED)
                .collect(),
            backs_off: self.role.backs_off(),
            safe_index: self.serving.safe_index,
        }
    }

    /// Decides whether a status is due.
    pub(super) fn tick_status(&mut self) {
        // A failover waits for these two, so they do not wait for the next heartbeat interval.
        let is_urgent = self.missed_members() != self.last_status.missed
            || self.serving.revoked(self.clock.patient).take(MAX_REVOKED).count()
                > self.last_status.revoked.len();
        let is_interval = self.ticks.is_multiple_of(timing::HEARTBEAT_TICKS as u64);
        self.status_due |= is_urgent || (is_interval && (self.is_unsettled() || self.has_news()));
    }

    /// Returns `true` if this node waits for something from the leader, or the leader may be about to decide on it.
    fn is_unsettled(&self) -> bool {
        let next_renewal = self.clock.eager + self.timing.status_ms + self.timing.lease_ms;
        let needs_lease = self.state.is_primary(self.meta.node) && self.slot_lease_until() < next_renewal;
        needs_lease
            || !self.identity.is_confirmed
            || !self.in_contact()
            || self.relays.awaits_answer()
            || self.is_group_troubled()
            || self.serving.awaits_leader()
            || self.is_stalled()
            || !self.report.ready
            || self.state.index < self.raft.raft.raft_log.last_index()
    }

    /// Returns `true` if the last status is outdated.
    fn has_news(&self) -> bool {
        let (last, mut status) = (&self.last_status, self.own_status());
        let next_chance = status.sent + timing::HEARTBEAT_TICKS as u64 * self.timing.tick_ms;
        if next_chance > last.sent + self.timing.status_ms {
            return true;
        }
        (status.sent, status.health, status.safe_index) = (last.sent, last.health, last.safe_index);
        // An election compares offsets only if no in-sync replica can be promoted.
        let group = self.state.node_group_of(self.meta.node);
        let is_in_sync = group.is_some_and(|group| group.in_sync.contains(&self.meta.node));
        let is_successor = is_in_sync && self.report.priority > 0;
        if is_successor || self.state.is_primary(self.meta.node) {
            status.offset = last.offset;
        }
        status != *last
    }

    /// Sends this node's status to the leader, or to nodes that may know the leader.
    pub(super) fn send_status(&mut self) {
        let status = self.own_status();
        self.last_status = status.clone();
        if self.leadership.is_some() {
            self.relays.note_answer();
            self.handle_status(self.meta.raft_id, &status);
            return;
        }
        self.send_status_via_relay(&status);
        if self.contact.leader != 0 && self.in_contact() {
            self.send(self.contact.leader, Payload::Status(status.clone()));
        } else {
            self.search_for_leader(&status);
        }
        for to in std::mem::take(&mut self.mistaken) {
            self.send(to, Payload::Status(status.clone()));
        }
    }

    fn search_for_leader(&mut self, status: &proto::Status) {
        let turn = self.turn(self.state.nodes.len());
        let voters = self.state.voters().map(|node| node.raft_id);
        let mut others: Vec<RaftId> = voters.chain(self.hint.take()).collect();
        // All known voters may have left the cluster, so also try one other member, chosen round-robin.
        let next = self.state.nodes.values().nth(turn);
        others.extend(next.map(|node| node.raft_id));
        // After a restart, members may have each other's addresses. So also send to addresses recorded in the cluster
        // state, even to this node's own old address. If some member listens there now, it will reply.
        let mine = self.state.nodes.get(&self.meta.node);
        let former = next.into_iter().chain(mine);
        let mut former: Vec<_> = former.map(|node| (node.raft_id, node.endpoint.clone())).collect();
        former.extend(std::mem::take(&mut self.named));
        if self.state.nodes.is_empty() {
            // A node that has just joined has no member list yet, so also contact the peers that have sent it messages.
            // Otherwise a node that is removed right after joining would never learn of its removal.
            others.extend(self.learned.keys());
        }
        others.retain(|raft_id| *raft_id != self.meta.raft_id);
        for to in others {
            self.send(to, Payload::Status(status.clone()));
        }
        for (to, endpoint) in former {
            if self.endpoint_of(to).as_ref() != Some(&endpoint) || to == self.meta.raft_id {
                self.send_to(to, &endpoint, Payload::Status(status.clone()));
            }
        }
    }
}
