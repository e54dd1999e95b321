//! Tells a node apart from copies of its directory (ADR 0051).
//!
//! Each start creates a *process* with a random ID. The leader accepts one process per member:
//!
//! ```text
//! the restart counter was used before          the files are old: the process must raise its counter
//! same address, log file and mount             a restart: accepted at once
//! otherwise, the known process is silent       a move or a restore: accepted after a wait
//! otherwise, the known process keeps running   a copy: refused
//! ```
//!
//! On the same mount, the file's lock shows that the known process has ended. A clone of the volume has the same file on
//! another mount, and so does a node after a reboot. The wait is short for the same file. For a copy of the file, it
//! lasts until the slot lease of the known process has expired.
//!
//! A new leader knows no process yet, and neither do the voters that elect it. They ignore a process that may be a copy
//! until its original has had time to make itself heard.
//!
//! Copies of a majority elect a leader of their own, because that is also how a restore looks. A node that has a leader
//! therefore ignores a *rival leader*: one at an address that the cluster state does not have. If the original of that
//! node keeps running meanwhile, the rival is ignored for good. Neither side stops the other, because neither can tell
//! which is the copy.
//!
//! An old copy of the log lacks entries and votes that other nodes rely on. A node whose log file is a copy therefore
//! *abstains* from elections until it has caught up with a leader, or knows the logs of all other voters. The node
//! recognizes a copy by the file's ID, or learns from another node that its log was once longer. If there is no other
//! voter, see `sole_voter`.
//!
//! Must not know: leases, data.

use std::collections::{BTreeMap, VecDeque};

use holdfast_cluster_state::state::{ClusterEntry, ClusterState, Endpoint, Node};
use holdfast_cluster_state::{BusAddress, RaftId};

use super::proposals::incarnation_of;
use super::{ConsensusEngine, ConsensusEvent, HaltReason};
use crate::codec::{self, Malformed};
use crate::proto::{self, envelope::Payload};

/// Interval at which a node reports that it abstains, in ticks.
const ABSTENTION_REPORT_TICKS: u64 = 80;
/// Maximum number of rival leaders that a node remembers.
const MAX_PROVEN_RIVALS: usize = 64;

/// The identity of this process.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) process: u64,
    /// True once a leader has accepted this process.
    pub(super) is_confirmed: bool,
    /// The index that a node with a copied log must apply before it votes again.
    catch_up_index: Option<u64>,
    /// Identifies the log file in use. It differs from `NodeMetadata::file_id` if the file is a copy that may still lack
    /// entries.
    file_id: u64,
    /// While the file is such a copy: the term and index of the last log entry of each voter that has reported them.
    logs: BTreeMap<RaftId, (u64, u64)>,
    /// Identifies the mount of the log file. `NodeMetadata::mount_id` gets it when a leader accepts this process.
    mount_id: u64,
    /// The ID of each member's original process, and the time of its last message on the `patient` clock.
    originals: BTreeMap<RaftId, (u64, u64)>,
    /// The ID of the last process that was accepted as a leader.
    leader_process: u64,
    /// Time of the last answer from a leader with a valid lease, on the `patient` clock.
    confirmed_at: u64,
    rival_leader: Option<RivalLeader>,
    /// The IDs of the processes that have led beside this node's own leader. The newest is last.
    proven_rivals: VecDeque<u64>,
    /// The highest committed index that each voter is known to have had on disk.
    stored: BTreeMap<RaftId, u64>,
}

/// A process that claims to lead while this node has another leader.
#[derive(Debug)]
struct RivalLeader {
    member: RaftId,
    process: u64,
    at: BusAddress,
    /// The term of this node's own leader at the rival's first message.
    term: u64,
    /// Times of the rival's first and last message, on the `patient` clock.
    heard: (u64, u64),
}

/// The leader's record of the process that it accepts as a member.
#[derive(Debug)]
pub(super) struct AcceptedProcess {
    process: proto::Process,
    pub(super) feature_level: u32,
    /// Index of the last log entry when the process was accepted. Earlier processes have proposed nothing after it.
    pub(super) accepted_index: u64,
    /// Time of the last message, on the `patient` clock.
    last_contact: u64,
    /// Another process that claims to be the member: its ID, its address, and the time of its first message on the
    /// `eager` clock.
    rival: Option<(u64, BusAddress, u64)>,
}

impl Identity {
    pub(super) fn new(process: u64, file_id: u64, mount_id: u64) -> Self {
        Self {
            process,
            is_confirmed: false,
            catch_up_index: None,
            file_id,
            mount_id,
            logs: BTreeMap::new(),
            originals: BTreeMap::new(),
            leader_process: 0,
            confirmed_at: 0,
            rival_leader: None,
            proven_rivals: VecDeque::new(),
            stored: BTreeMap::new(),
        }
    }

    /// Forgets a node that has left the cluster.
    pub(super) fn forget(&mut self, member: RaftId) {
        self.originals.remove(&member);
        self.stored.remove(&member);
    }
}

/// Returns the highest restart counter of a member that the state records, or 0 if there is none.
fn used_restart_counter(state: &ClusterState, node: &Node) -> u64 {
    let led = state
        .node_group_of(node.id)
        .filter(|group| group.primary == node.id);
    let proposed = state
        .windows
        .get(&node.raft_id)
        .map(|window| incarnation_of(window.last));
    proposed.max(led.map(|group| group.incarnation)).unwrap_or(0)
}

/// Returns `true` if the process has locked the file that its predecessor had locked, so the predecessor has ended.
fn holds_same_lock(process: proto::Process) -> bool {
    !process.has_copied_log && !process.has_new_mount
}

/// Returns `true` if every future leader can tell the process with the restart counter `boot` from earlier processes.
pub(super) fn is_on_record(state: &ClusterState, node: &Node, boot: u64) -> bool {
    boot == 1 || state.nodes.len() == 1 || used_restart_counter(state, node) >= boot
}

impl ConsensusEngine {
    /// Describes this process for an outgoing message.
    pub(super) fn own_process(&self) -> proto::Process {
        proto::Process {
            id: self.identity.process,
            boot: self.meta.boot,
            is_unconfirmed: !self.identity.is_confirmed,
            has_copied_log: self.has_copied_log(),
            has_new_mount: self.meta.mount_id != self.identity.mount_id,
            last_index: self.raft.raft.raft_log.last_index(),
            commit_index: self.raft.raft.raft_log.committed,
        }
    }

    /// Returns `true` if the sender may be a copy of a running node. Its address and its votes must then be ignored. The
    /// doubt ends if no leader and no original is heard for a while, because the nodes may have moved or been restored.
    pub(super) fn may_be_copy(&mut self, envelope: &proto::Envelope, at: &Endpoint) -> bool {
        let (process, now) = (envelope.process.unwrap_or_default(), self.clock.patient);
        // In a fork, a member has no address until its first process is accepted.
        let has_address = |node: &&Node| node.endpoint.bus_port != 0;
        let Some(node) = self.member(envelope.from).filter(has_address) else {
            return false;
        };
        let is_restart = holds_same_lock(process) && BusAddress::from(&node.endpoint) == at.into();
        let is_replaced = process.boot < used_restart_counter(&self.state, node);
        let doubt_ms = self.doubt_ms(process.has_copied_log || is_replaced);
        let original = self.identity.originals.get(&envelope.from).copied();
        // A rival leader confirms the copies that have elected it.
        let has_other_process =
            original.is_some_and(|(id, heard)| id != process.id && now < heard + doubt_ms);
        if !is_replaced && (is_restart || !(process.is_unconfirmed || has_other_process)) {
            self.identity.originals.insert(envelope.from, (process.id, now));
            return false;
        }
        let heard = original.map_or(0, |(_, heard)| heard);
        now < heard.max(self.contact.last_contact).saturating_add(doubt_ms)
    }

    /// Returns `true` if the message must be ignored, because it comes from a rival leader or announces a rival's recovery.
    /// The doubt ends if this node has no leader for a while, because the sender may have moved.
    pub(super) fn is_from_rival_leader(&mut self, envelope: &proto::Envelope, at: &Endpoint) -> bool {
        let (from, process) = (envelope.from, envelope.process.unwrap_or_default().id);
        if self.identity.proven_rivals.contains(&process) {
            return true;
        }
        let (leads, has_recovered) = (envelope.failover_ms != 0, envelope.era > self.state.era);
        if !leads && !has_recovered {
            return false;
        }
        let has_no_members = self.state.nodes.is_empty() || self.state.is_forming_fork();
        let is_at_known_address = self
            .member(from)
            .is_some_and(|node| BusAddress::from(&node.endpoint) == at.into());
        // Nodes with several addresses appear at different ones to different members.
        let is_chosen = process == self.identity.leader_process
            || (self.raft.raft.vote == from && self.raft.raft.term > self.contact.term);
        let (now, led_at) = (
            self.clock.patient,
            self.contact.last_contact.max(self.identity.confirmed_at),
        );
        let has_lost_leader = now >= led_at + self.doubt_ms(false);
        // The survivor of a recovery prevails over the voters that it has given up, wherever it runs now.
        let is_survivor = has_recovered && self.is_considered_dead(from);
        if has_no_members || is_at_known_address || is_chosen || has_lost_leader || is_survivor {
            if leads {
                self.identity.leader_process = process;
            }
            self.identity
                .rival_leader
                .take_if(|rival| rival.process == process);
            return false;
        }
        let rival = self.identity.rival_leader.get_or_insert_with(|| RivalLeader {
            member: from,
            process,
            at: at.into(),
            term: self.raft.raft.term,
            heard: (now, now),
        });
        if rival.process == process {
            rival.heard.1 = now;
        }
        true
    }

    /// Records that the leader of `term` has answered with a valid lease. A rival is proven to be another process of its node
    /// if that leader has kept hearing from the node for twice the time in which it notices a dead one.
    pub(super) fn judge_rival_leader(&mut self, term: u64) {
        let (now, proof_ms) = (self.clock.patient, 2 * self.timing.dead_ms);
        self.identity.confirmed_at = now;
        let Some(rival) = self.identity.rival_leader.take() else {
            return;
        };
        let (first, last) = rival.heard;
        if rival.term != term || self.is_considered_dead(rival.member) || now > last + proof_ms {
            return;
        }
        if last < first + proof_ms {
            self.identity.rival_leader = Some(rival);
            return;
        }
        let proven = &mut self.identity.proven_rivals;
        proven.push_back(rival.process);
        if proven.len() > MAX_PROVEN_RIVALS {
            proven.pop_front();
        }
        self.out.events.push(ConsensusEvent::RivalLeader(rival.at));
    }

    fn is_considered_dead(&self, member: RaftId) -> bool {
        self.members.get(&member).is_some_and(|id| self.down.contains(id))
    }

    /// Returns how long a node must have been silent before another process may take its place, in ms. Within the shorter
    /// of the two times, a running node sends a status, and turns to all voters if it has lost its leader.
    fn doubt_ms(&self, has_other_files: bool) -> u64 {
        match has_other_files {
            true => self.timing.fence_ms.saturating_add(self.slot_lease_over_ms()),
            false => self.timing.fence_ms + self.timing.status_ms,
        }
    }

    fn member(&self, raft_id: RaftId) -> Option<&Node> {
        self.state.nodes.get(self.members.get(&raft_id)?)
    }

    /// Returns `false` if the message must be ignored, because its sender has an old log and does not know it yet.
    pub(super) fn accepts_log(&mut self, envelope: &proto::Envelope, at: &Endpoint) -> bool {
        let (from, process) = (envelope.from, envelope.process.unwrap_or_default());
        let is_old = |node| {
            process.boot <= used_restart_counter(&self.state, node)
                || (self.is_sole_voter(from) && process.last_index < self.state.index)
                || self
                    .identity
                    .stored
                    .get(&from)
                    .is_some_and(|index| process.last_index < *index)
        };
        if !process.is_unconfirmed || process.has_copied_log || !self.member(from).is_some_and(is_old) {
            return true;
        }
        let refusal = proto::Refusal {
            process: process.id,
            has_old_log: true,
            ..proto::Refusal::default()
        };
        self.reply_at(from, at, Payload::Refusal(refusal));
        false
    }

    /// Returns how much of the committed log each voter has acknowledged to this leader.
    pub(super) fn stored_indexes(&self) -> Vec<proto::StoredIndex> {
        let raft = &self.raft.raft;
        let stored = self.state.voters().filter_map(|node| {
            let index = raft.prs().get(node.raft_id)?.matched.min(raft.raft_log.committed);
            Some(proto::StoredIndex {
                voter: node.raft_id,
                index,
            })
        });
        stored.collect()
    }

    /// Remembers the result of a leader's [`ConsensusEngine::stored_indexes`].
    pub(super) fn note_stored(&mut self, stored: &[proto::StoredIndex]) {
        for stored in stored
            .iter()
            .filter(|stored| self.members.contains_key(&stored.voter))
        {
            let known = self.identity.stored.entry(stored.voter).or_default();
            *known = stored.index.max(*known);
        }
    }

    pub(super) fn tick_identity(&mut self) {
        if self.ticks.is_multiple_of(ABSTENTION_REPORT_TICKS) && self.leader().is_none() && self.lacks_logs()
        {
            self.out.events.push(ConsensusEvent::Abstaining);
        }
        // Any proposal records the restart counter, which a restarted primary needs for its first lease.
        let primary = self
            .member(self.meta.raft_id)
            .filter(|node| self.state.is_primary(node.id));
        if primary.is_some_and(|node| !is_on_record(&self.state, node, self.meta.boot))
            && self.proposals.len() == 0
        {
            self.proposals.add(None, ClusterEntry::Barrier, self.ticks);
        }
    }

    /// Handles a message whose sender has this node's own Raft ID. If the sender is this process, the message went to an
    /// address that this node has taken over from the intended recipient.
    pub(super) fn handle_own_id(&mut self, process: proto::Process, at: &Endpoint) {
        if process.id != self.identity.process && process.is_unconfirmed && self.identity.is_confirmed {
            let known = self.state.nodes.get(&self.meta.node).map(|node| &node.endpoint);
            let original = known.unwrap_or(&self.config.endpoint).clone();
            self.refuse_copy(self.meta.raft_id, process.id, at.into(), &original);
        }
    }

    /// Returns `false` if this node leads and must ignore the message, because it accepts another process as the sender.
    pub(super) fn accepts_process(
        &mut self,
        envelope: &proto::Envelope,
        at: &Endpoint,
        may_be_copy: bool,
    ) -> bool {
        let (from, process) = (envelope.from, envelope.process.unwrap_or_default());
        let doubt_ms = self.doubt_ms(process.has_copied_log);
        let Some(leadership) = self
            .leadership
            .as_mut()
            .filter(|_| self.members.contains_key(&from))
        else {
            return true;
        };
        let now = self.clock.patient;
        let may_serve = leadership.may_serve(from, now);
        let newest = AcceptedProcess {
            process,
            feature_level: envelope.feature_level,
            accepted_index: self.raft.raft.raft_log.last_index(),
            last_contact: now,
            rival: None,
        };
        let Some(known) = leadership.processes.get_mut(&from) else {
            if !may_be_copy {
                leadership.processes.insert(from, newest);
            }
            return !may_be_copy;
        };
        if known.process.id == process.id {
            if process.boot < known.process.boot {
                return false;
            }
            (known.process, known.last_contact) = (process, now);
            // An echo of a later stamp proves that this process was running after its rival had started. The arrival of
            // a message proves nothing, because the message may have been delayed.
            let is_echo = envelope.echo_term == leadership.term;
            if let Some((rival, to, _)) = known
                .rival
                .take_if(|(_, _, since)| is_echo && envelope.echo > *since)
            {
                self.refuse_copy(from, rival, to, at);
            }
            return true;
        }
        if process.boot <= known.process.boot {
            let refusal = proto::Refusal {
                process: process.id,
                min_boot: known.process.boot.saturating_add(1),
                ..proto::Refusal::default()
            };
            self.reply_at(from, at, Payload::Refusal(refusal));
            return false;
        }
        let is_same_address = self.learned.get(&from).map(BusAddress::from) == Some(at.into());
        let is_restart = is_same_address && holds_same_lock(process);
        let is_silent = now.saturating_sub(known.last_contact) >= doubt_ms;
        if !is_restart && (!is_silent || may_serve) {
            known
                .rival
                .get_or_insert((process.id, at.into(), self.clock.eager));
            return false;
        }
        leadership.processes.insert(from, newest);
        // The new process may lack entries that the previous one has acknowledged. Raft never expects that.
        let next_index = self.raft.raft.raft_log.last_index() + 1;
        if let Some(progress) = self.raft.raft.mut_prs().get_mut(from) {
            progress.become_probe();
            (progress.matched, progress.next_idx) = (0, next_index);
        }
        true
    }

    /// Returns the ID of the process that sent a status, or `None` if the cluster state shows that the node has used the
    /// same restart counter before. The leader would then mistake the process for an earlier one that had more data.
    pub(super) fn check_restart_counter(&mut self, from: RaftId) -> Option<u64> {
        let process = match from == self.meta.raft_id {
            true => self.own_process(),
            false => self.leadership.as_ref()?.processes.get(&from)?.process,
        };
        let used = used_restart_counter(&self.state, self.member(from)?);
        if process.boot > used || (process.boot == used && !process.is_unconfirmed) {
            return Some(process.id);
        }
        let refusal = proto::Refusal {
            process: process.id,
            min_boot: used.saturating_add(1),
            // The status may have been delayed, and the process may have used its own counter in the meantime.
            only_if_unconfirmed: process.boot == used,
            ..proto::Refusal::default()
        };
        match from == self.meta.raft_id {
            true => self.raise_restart_counter(refusal.min_boot),
            false => self.send(from, Payload::Refusal(refusal)),
        }
        None
    }

    fn refuse_copy(&mut self, member: RaftId, process: u64, to: BusAddress, original: &Endpoint) {
        self.out.events.push(ConsensusEvent::Excluded(format!(
            "The process with the bus address {}:{} was started from a copy of the directory of the running node at {}:{}",
            to.host, to.port, original.ip, original.port
        )));
        let refusal = proto::Refusal {
            process,
            original: Some(codec::encode_endpoint(original)),
            ..proto::Refusal::default()
        };
        self.send_address(member, to, Payload::Refusal(refusal));
    }

    pub(super) fn handle_refusal(&mut self, refusal: &proto::Refusal) -> Result<(), Malformed> {
        if refusal.process != self.identity.process {
            return Ok(());
        }
        if refusal.original.is_some() {
            let original = codec::decode_endpoint(refusal.original.as_ref())?;
            self.halt(HaltReason::Copy(format!("{}:{}", original.ip, original.port)));
        } else if refusal.has_old_log {
            // A confirmed process has received the answer to a delayed message.
            if !self.identity.is_confirmed && !self.has_copied_log() {
                self.meta.file_id = !self.identity.file_id;
                self.persist_meta(false);
                self.out.events.push(ConsensusEvent::Restored);
            }
        } else if refusal.min_boot > u32::MAX.into() {
            return Err(Malformed("restart counter"));
        } else if refusal.min_boot > self.meta.boot
            && !(refusal.only_if_unconfirmed && self.identity.is_confirmed)
        {
            self.raise_restart_counter(refusal.min_boot);
        }
        Ok(())
    }

    /// Continues as if the node had just restarted for the `boot`-th time. Another process has used the old counter, so
    /// that process has newer files, and may still be running.
    fn raise_restart_counter(&mut self, boot: u64) {
        if std::mem::take(&mut self.identity.is_confirmed) {
            self.proposals.abandon(&mut self.out);
        }
        self.proposals.renumber(boot);
        self.serving.drop_lease();
        self.meta.boot = boot;
        (self.meta.file_id, self.identity.catch_up_index) = (!self.identity.file_id, None);
        self.persist_meta(false);
        self.status_due = true;
        self.out.events.push(ConsensusEvent::Restored);
    }

    /// Records that a leader with a valid lease has answered a status of this process. `applied` is the leader's index.
    pub(super) fn confirm(&mut self, applied: u64) {
        if !std::mem::replace(&mut self.identity.is_confirmed, true) {
            self.out.events.push(ConsensusEvent::Confirmed);
        }
        if self.meta.mount_id != self.identity.mount_id {
            self.meta.mount_id = self.identity.mount_id;
            self.persist_meta(false);
        }
        // Keep the first index as the goal, because a follower may never reach the newest one of a busy leader.
        if self.has_copied_log() && self.state.index >= *self.identity.catch_up_index.get_or_insert(applied) {
            self.meta.file_id = self.identity.file_id;
            self.identity.logs.clear();
            self.persist_meta(false);
            self.out.events.push(ConsensusEvent::Confirmed);
        }
    }

    pub(super) fn has_copied_log(&self) -> bool {
        self.meta.file_id != self.identity.file_id
    }

    /// Remembers the log of a voter that has no leader.
    pub(super) fn note_log(&mut self, from: RaftId, status: &proto::Status) {
        if self.has_copied_log() && self.state.node_of_raft(from).is_some() {
            self.identity
                .logs
                .insert(from, (status.last_term, status.last_index));
        }
    }

    /// Returns `true` if this node abstains from all elections, because it does not know the log of some member.
    pub(super) fn lacks_logs(&self) -> bool {
        self.abstains((u64::MAX, u64::MAX)) || self.needs_learners()
    }

    /// Returns `true` if this node must not help to elect a candidate whose log ends with the given term and index.
    ///
    /// Every entry that a copy has lost is in the log of another voter, so the newest of their logs is complete. If a
    /// voter never returns, an operator must end the wait (see `recovery`).
    pub(super) fn abstains(&self, log: (u64, u64)) -> bool {
        let mut others = self.state.voters().filter(|node| node.id != self.meta.node);
        self.has_copied_log()
            && (self.is_behind_learner()
                || others.any(|node| {
                    self.identity
                        .logs
                        .get(&node.raft_id)
                        .is_none_or(|other| *other > log)
                }))
    }
}
