//! Tells a node apart from copies of its directory (ADR 0051).
//!
//! Each start creates a *process* with a random ID. The leader accepts one process per member:
//!
//! ```text
//! the restart counter was used before          the files are old: the process must raise its counter
//! same address and same log file               a restart: accepted at once
//! otherwise, the known process is silent       a move or a restore: accepted after one lease
//! otherwise, the known process keeps running   a copy: refused
//! ```
//!
//! An old copy of the log lacks entries and votes that other nodes rely on. A node whose log file is a copy therefore
//! *abstains* from elections until it has caught up with a leader, or knows the logs of all other voters.
//!
//! Must not know: leases, data.

use std::collections::BTreeMap;

use holdfast_topology::state::Endpoint;
use holdfast_topology::{BusAddress, RaftId};

use super::proposals::incarnation_of;
use super::{ConsensusEngine, ConsensusEvent, HaltReason};
use crate::codec::{self, Malformed};
use crate::proto::{self, envelope::Payload};

/// The identity of this process.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) process: u64,
    /// True once a leader has accepted this process.
    pub(super) is_confirmed: bool,
    /// Identifies the log file in use. It differs from `NodeMetadata::file_id` if the file is a copy that may still lack
    /// entries.
    file_id: u64,
    /// While the file is such a copy: the term and index of the last log entry of each voter that has reported them.
    logs: BTreeMap<RaftId, (u64, u64)>,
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
    pub(super) fn new(process: u64, file_id: u64) -> Self {
        Self {
            process,
            is_confirmed: false,
            file_id,
            logs: BTreeMap::new(),
        }
    }
}

impl ConsensusEngine {
    /// Describes this process for an outgoing message.
    pub(super) fn own_process(&self) -> proto::Process {
        proto::Process {
            id: self.identity.process,
            boot: self.meta.boot,
            is_unconfirmed: !self.identity.is_confirmed,
            has_copied_log: self.has_copied_log(),
        }
    }

    /// Returns `true` if the sender's address must not be remembered, because the sender may be a copy of a running node.
    /// Without a leader every address is remembered, because the nodes may have to find each other after a move.
    pub(super) fn may_be_copy(&self, envelope: &proto::Envelope) -> bool {
        envelope.process.is_some_and(|process| process.is_unconfirmed) && self.leader().is_some()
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
    pub(super) fn accepts_process(&mut self, envelope: &proto::Envelope, at: &Endpoint) -> bool {
        let (from, process) = (envelope.from, envelope.process.unwrap_or_default());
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
            leadership.processes.insert(from, newest);
            return true;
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
        let is_restart = is_same_address && !process.has_copied_log;
        let is_silent = now.saturating_sub(known.last_contact) >= self.timing.lease_over_ms;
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
        let node = self.state.node_of_raft(from)?;
        let led = self
            .state
            .node_group_of(node.id)
            .filter(|group| group.primary == node.id);
        let proposed = self
            .state
            .windows
            .get(&from)
            .map(|window| incarnation_of(window.last));
        let used = proposed.max(led.map(|group| group.incarnation)).unwrap_or(0);
        if process.boot > used || (process.boot == used && !process.is_unconfirmed) {
            return Some(process.id);
        }
        let refusal = proto::Refusal {
            process: process.id,
            min_boot: used.saturating_add(1),
            // The status may have been delayed, and the process may have used its own counter in the meantime.
            only_if_unconfirmed: process.boot == used,
            original: None,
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
        } else if refusal.min_boot > u32::MAX.into() {
            return Err(Malformed("restart counter"));
        } else if refusal.min_boot > self.meta.boot
            && !(refusal.only_if_unconfirmed && self.identity.is_confirmed)
        {
            self.raise_restart_counter(refusal.min_boot);
        }
        Ok(())
    }

    /// Continues as if the node had just restarted for the `boot`-th time.
    fn raise_restart_counter(&mut self, boot: u64) {
        if std::mem::take(&mut self.identity.is_confirmed) {
            self.proposals.abandon(&mut self.out);
        }
        self.proposals.renumber(boot);
        self.serving.drop_lease();
        self.meta.boot = boot;
        self.persist_meta(false);
        self.status_due = true;
        self.out.events.push(ConsensusEvent::Restored);
    }

    /// Records that a leader with a valid lease has answered a status of this process. `applied` is the leader's index.
    pub(super) fn confirm(&mut self, applied: u64) {
        if !std::mem::replace(&mut self.identity.is_confirmed, true) {
            self.out.events.push(ConsensusEvent::Confirmed);
        }
        if self.has_copied_log() && self.state.index >= applied {
            self.meta.file_id = self.identity.file_id;
            self.identity.logs.clear();
            self.persist_meta(false);
        }
    }

    fn has_copied_log(&self) -> bool {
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

    /// Returns `true` if this node must not help to elect a candidate whose log ends with the given term and index.
    ///
    /// Every entry that a copy has lost is in the log of another voter, so the newest of their logs is complete. The
    /// node waits for missing voters only for the longest failover time, because they may never return.
    pub(super) fn abstains(&self, log: (u64, u64)) -> bool {
        if !self.has_copied_log() {
            return false;
        }
        let may_wait = self.clock.patient < self.limits.max_failover_ms.max(self.timing.failover_ms);
        let mut others = self.state.voters().filter(|node| node.id != self.meta.node);
        may_wait
            && others.any(|node| {
                self.identity
                    .logs
                    .get(&node.raft_id)
                    .is_none_or(|other| *other > log)
            })
    }
}
