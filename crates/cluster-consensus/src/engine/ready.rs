//! Drains Raft's output: data to persist, messages to send and entries to apply.
//!
//! Must not know: what the entries mean. This module only applies them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::election::DataPlaneReport;
use holdfast_cluster_state::state::{
    Applied, ClusterChange, ClusterEntry, ClusterState, MemberChange, Rejected,
};
use prost::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry as RaftEntry, EntryType, Message, MessageType,
    Snapshot,
};
use raft::{Ready, StateRole};

use super::leadership::Leadership;
use super::serving::Loss;
use super::sole_voter::PeerLogs;
use super::{
    Awaiting, ConsensusEngine, ConsensusEvent, Contact, HaltReason, Persist, decode_snapshot_state,
    members_of, mix, timing, wire,
};
use crate::codec::{self, Malformed};
use crate::proto;

/// Maximum number of log entries that compaction keeps even though the snapshot includes them. A member that lags slightly can
/// then catch up without receiving a snapshot.
const RETAINED_ENTRIES: u64 = 256;

impl ConsensusEngine {
    /// Starts Raft after startup or a reset. A sole voter elects itself immediately, unless it must hear the learners first.
    pub(super) fn begin_raft(&mut self) {
        self.contact = Contact {
            last_contact: self.clock.patient,
            ..Contact::default()
        };
        let voters = self.raft.raft.prs().conf().to_conf_state().voters;
        self.peer_logs = PeerLogs::default();
        if self.awaits_learners() {
            self.ask_learners();
        } else if voters == [self.meta.raft_id] {
            // This fails only if the node is not a voter.
            let _ = self.raft.campaign();
        }
        self.seed_election_timeout();
    }

    /// Derives the election timeout from the engine's own random seed, so that runs are reproducible. The `raft` crate
    /// would otherwise use the thread's RNG.
    pub(super) fn seed_election_timeout(&mut self) {
        let raft = &mut self.raft.raft;
        self.elections = mix(raft.term, raft.state as u64);
        let draw = mix(mix(self.config.random, raft.id), self.elections);
        let spread = draw as usize % timing::ELECTION_JITTER_TICKS;
        raft.set_randomized_election_timeout(timing::ELECTION_TICKS + spread);
    }

    pub(super) fn pump(&mut self) {
        loop {
            self.seed_election_timeout();
            self.note_role();
            if !self.raft.has_ready() {
                return;
            }
            let ready = self.raft.ready();
            self.perform(ready);
        }
    }

    fn perform(&mut self, mut ready: Ready) {
        let number = ready.number();
        let mut persist = Persist {
            sync: ready.must_sync(),
            ..Persist::default()
        };
        let messages = ready.take_messages();
        let after = ready.take_persisted_messages();
        if let Some(hard_state) = ready.hs() {
            self.raft.mut_store().hard_state = hard_state.clone();
            self.commit_unwritten = true;
        }
        let snapshot = (ready.snapshot().get_metadata().index > 0).then(|| ready.snapshot().clone());
        if let Some(snapshot) = &snapshot {
            persist.snapshot = Some(wire::encode_snapshot(snapshot));
            persist.clear_log = true;
            self.raft.mut_store().restore(snapshot.clone());
        }
        let entries = ready.take_entries();
        if !entries.is_empty() {
            persist.entries = entries.iter().map(wire::encode_entry).collect();
            self.raft.mut_store().append(&entries);
        }
        let writes = persist.sync || persist.snapshot.is_some() || !persist.entries.is_empty();
        if writes && std::mem::take(&mut self.commit_unwritten) {
            persist.hard_state = Some(wire::encode_hard_state(&self.raft.store().hard_state));
        }
        let committed = ready.take_committed_entries();
        self.raft.advance_append_async(ready);
        if let Some(snapshot) = snapshot {
            self.install(&snapshot);
        }
        self.apply_all(committed);
        for message in messages {
            self.send_raft(message);
        }

        if writes || !self.awaiting.is_empty() {
            // Most messages must wait for the disk write. A request for votes does not, or all voters would become
            // candidates during a slow write. The votes then wait for it instead. The log that the request describes must
            // be on disk, because a vote may arrive after a restart.
            let log = &self.raft.raft.raft_log;
            let is_log_written = log.persisted == log.last_index();
            let (now, after): (Vec<_>, Vec<_>) = after.into_iter().partition(|message| {
                let kind = message.get_msg_type();
                kind == MessageType::MsgHeartbeatResponse
                    || (kind == MessageType::MsgRequestVote && is_log_written)
            });
            now.into_iter().for_each(|message| self.send_raft(message));
            let number_on_disk = if writes {
                self.write(persist)
            } else {
                self.persist_number
            };
            self.awaiting.push_back(Awaiting {
                number: number_on_disk,
                ready: number,
                messages: after,
                votes: BTreeMap::new(),
            });
        } else {
            self.raft.on_persist_ready(number);
            after.into_iter().for_each(|message| self.send_raft(message));
        }
        self.compact();
        if let Some(index) = self.gone.take() {
            self.removed(index, self.state.replaced.contains(&self.meta.node));
        }
    }

    /// Syncs the commit index, unless another write has done so. Raft does not need this. But a node
    /// that restarts without a leader enforces the users of its last committed entry, and those must not be outdated.
    pub(super) fn write_commit(&mut self) {
        if std::mem::take(&mut self.commit_unwritten) {
            let hard_state = Some(wire::encode_hard_state(&self.raft.store().hard_state));
            self.write(Persist {
                hard_state,
                sync: true,
                ..Persist::default()
            });
        }
    }

    pub(super) fn persisted(&mut self, number: u64) {
        self.measure_write();
        self.persisted_number = self.persisted_number.max(number);
        self.unwritten_since = (self.persisted_number < self.persist_number).then_some(self.clock.patient);
        let (mut done, mut votes) = (None, Vec::new());
        while self.awaiting.front().is_some_and(|first| first.number <= number) {
            if let Some(first) = self.awaiting.pop_front() {
                done = Some(first.ready);
                votes.extend(first.votes.into_values());
                first
                    .messages
                    .into_iter()
                    .for_each(|message| self.send_raft(message));
            }
        }
        if let Some(ready) = done {
            self.raft.on_persist_ready(ready);
            // This node installs a snapshot as soon as it arrives. However, Raft's applied index may advance only after
            // the snapshot is on disk.
            let raft = &self.raft.raft.raft_log;
            if let Some(index) = self.installed
                && index <= raft.persisted
            {
                self.installed = None;
                if index > raft.applied {
                    self.raft.advance_apply_to(index);
                }
            }
        }
        votes.into_iter().for_each(|vote| self.count_vote(vote));
    }

    /// Passes a vote for this node on to Raft, but only when this node's own vote is on disk. After a restart, the node could
    /// otherwise vote for a second leader in the same term.
    pub(super) fn count_vote(&mut self, vote: Message) {
        match self.awaiting.back_mut() {
            Some(write) => drop(write.votes.insert(vote.from, vote)),
            // This fails for the vote of a removed member.
            None => drop(self.raft.step(vote)),
        }
    }

    /// Handles this node gaining or losing leadership.
    fn note_role(&mut self) {
        let raft = &self.raft.raft;
        let term = raft.term;
        if raft.state == StateRole::Leader {
            if self
                .leadership
                .as_ref()
                .is_none_or(|leadership| leadership.term != term)
            {
                let silence = self.clock.patient.saturating_sub(self.contact.last_contact);
                let own = self.meta.fence_ms.saturating_sub(silence);
                let fence = self
                    .fences
                    .values()
                    .filter(|(of_term, _)| *of_term == term)
                    .map(|(_, left)| *left)
                    .fold(own, u64::max);
                let start_index = raft.raft_log.last_index();
                let alone = self.state.nodes.len() == 1;
                self.leadership = Some(Leadership::new(
                    term,
                    start_index,
                    self.clock.patient,
                    if alone { 0 } else { fence },
                ));
                self.fences.clear();
                self.changed_tick = self.ticks;
                self.status_due = true;
            }
        } else {
            if self.leadership.take().is_some() {
                self.waiting.clear(); // the proposers retry with the new leader
                self.proposals.drop_failovers();
                self.contact.last_contact = self.clock.patient;
            }
            if raft.leader_id != 0 && (self.contact.term < term || self.contact.leader != raft.leader_id) {
                self.contact = Contact {
                    term,
                    leader: raft.leader_id,
                    stamp: 0,
                    fence_ms: 0,
                    last_contact: self.clock.patient,
                };
                self.status_due = true;
            }
        }
    }

    /// Installs the state from a leader's snapshot, which was validated on arrival.
    pub(super) fn install(&mut self, snapshot: &Snapshot) {
        match decode_snapshot_state(&snapshot.data) {
            Ok((mut state, losses)) => {
                state.index = snapshot.get_metadata().index;
                self.installed = Some(state.index);
                self.has_changed_settings = true;
                if state.era > self.state.era && !self.state.nodes.is_empty() && !self.state.is_forming_fork()
                {
                    self.out.events.push(ConsensusEvent::Recovered);
                }
                // A recovery may put this node back into an earlier group. Its last report describes other data.
                let group_in = |state: &ClusterState| Some(state.node_group_of(self.meta.node)?.id);
                if state.era > self.state.era
                    && group_in(&self.state).is_some_and(|own| group_in(&state) != Some(own))
                {
                    self.report = DataPlaneReport::default();
                }
                self.members = members_of(&state);
                self.serving.restored(&state, losses);
                self.state = Arc::new(state);
                self.adopt_addresses(|_| true);
                self.proposals
                    .skipped(&self.state, self.meta.raft_id, &mut self.out);
                self.view_stale = true;
                self.status_due = true;
                self.out.events.push(ConsensusEvent::Replaced);
                // The snapshot has replaced the state. Repeat the events that report which nodes are down and which
                // replicas have data.
                self.out.events.push(ConsensusEvent::Down(self.down.clone()));
                let readable = self.readable.clone().map(ConsensusEvent::Readable);
                self.out.events.extend(readable);
            }
            Err(why) => self.refuse(why),
        }
    }

    fn apply_all(&mut self, entries: Vec<RaftEntry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else {
            return;
        };
        for entry in entries {
            if self.gone.is_none() && self.halted.is_none() {
                self.apply(&entry);
            }
        }
        let end = self.raft.raft.raft_log.last_index();
        self.raft.advance_apply_to(last);
        // A leader may have appended the entry that leaves joint consensus. The `raft` crate would send it only after
        // the next heartbeat, and until then the cluster also needs a majority of the former voters.
        if self.raft.raft.raft_log.last_index() > end {
            self.raft.raft.bcast_append();
        }
    }

    fn apply(&mut self, entry: &RaftEntry) {
        let members = entry.get_entry_type() != EntryType::EntryNormal;
        let data = if members { &entry.context } else { &entry.data };
        let state = Arc::make_mut(&mut self.state);
        if data.is_empty() {
            state.index = entry.index;
            if members {
                // Raft appends this empty entry to complete a membership change (leave joint consensus).
                self.change_members(&ConfChangeV2::default());
            }
            return;
        }
        let (origin, number, change) = match decode_proposal(data) {
            Ok(proposal) => proposal,
            Err(why) => return self.halt(HaltReason::Unreadable(why)),
        };
        let was_in_sync = match &change {
            ClusterEntry::Failover { fence, .. } => state.node_groups.get(&fence.node_group),
            _ => None,
        };
        let was_in_sync = was_in_sync.map(|group| group.in_sync.clone()).unwrap_or_default();
        let conf = members.then(|| member_changes(state, &change));
        let result = state.apply_proposal(entry.index, origin, number, &change);
        if let (Some(conf), Ok(Applied { changes, .. })) = (conf, &result)
            && !changes.is_empty()
        {
            self.change_members(&conf);
        }
        if result.is_ok() {
            self.note_failover(&change);
        }
        self.applied(entry.index, &result, &was_in_sync);
        if origin == self.meta.raft_id {
            self.answer(number, result);
        }
    }

    /// Handles the result of an entry. For a failover, `was_in_sync` is the group's in-sync set before the entry.
    fn applied(&mut self, index: u64, result: &Result<Applied, Rejected>, was_in_sync: &BTreeSet<NodeId>) {
        let Ok(applied) = result else { return };
        if applied.changes.is_empty() {
            return;
        }
        let state = Arc::clone(&self.state);
        self.serving
            .note(self.meta.node, index, &applied.changes, &state, was_in_sync);
        self.view_stale = true;
        self.changed_tick = self.ticks;
        let own_group = state.node_group_of(self.meta.node).map(|group| group.id);
        for change in &applied.changes {
            match change {
                ClusterChange::Joined(id) => {
                    let raft_id = state.nodes.get(id).map(|node| node.raft_id);
                    self.members.extend(raft_id.map(|raft_id| (raft_id, *id)));
                    if let (Some(leadership), Some(raft_id)) = (&mut self.leadership, raft_id) {
                        leadership.note_joined(raft_id, self.clock.patient, &self.timing);
                    }
                    // CLUSTER MEET waits until every member has reported that it knows the new node.
                    self.status_due = true;
                }
                ClusterChange::Left(_, raft_id) => {
                    self.members.remove(raft_id);
                    self.identity.forget(*raft_id);
                }
                ClusterChange::Role(id) => {
                    // If this node has changed groups, mark its data as not ready, because the data still belongs to
                    // the previous group.
                    self.report.ready &= *id != self.meta.node;
                    self.status_due |= *id == self.meta.node;
                }
                // The leader waits to hear from the previous owner, and the new owner waits for the leader.
                ClusterChange::Slots { from, to, .. } => {
                    self.status_due |= own_group.is_some() && [*from, *to].contains(&own_group);
                }
                ClusterChange::Promoted { node_group, .. } => {
                    self.status_due |= own_group == Some(*node_group)
                }
                ClusterChange::FeatureLevel(level) => self.require_level(*level),
                ClusterChange::Moved(id) => self.adopt_addresses(|node| node == id),
                ClusterChange::Acl(_) | ClusterChange::Setting(_) => self.has_changed_settings = true,
                ClusterChange::Voters
                | ClusterChange::Marks
                | ClusterChange::InSync(_)
                | ClusterChange::History(_)
                | ClusterChange::Profile(_)
                | ClusterChange::Migration(_)
                | ClusterChange::Functions
                | ClusterChange::Definitions
                | ClusterChange::Intent
                | ClusterChange::Former => {}
            }
        }
        self.out.events.push(ConsensusEvent::Changed {
            index,
            changes: applied.changes.clone(),
        });
        if !state.nodes.contains_key(&self.meta.node) {
            self.gone = Some(index);
        }
    }

    /// Replaces the learned addresses of some members with those in the cluster state. Two followers rarely exchange
    /// messages, so they would keep an old address. The leader's links always have the newest ones.
    fn adopt_addresses(&mut self, is_wanted: impl Fn(&NodeId) -> bool) {
        for node in self.state.nodes.values().filter(|node| is_wanted(&node.id)) {
            if self.leadership.is_none()
                && node.raft_id != self.contact.leader
                && !node.endpoint.ip.is_empty()
                && let Some(learned) = self.learned.get_mut(&node.raft_id)
            {
                learned.clone_from(&node.endpoint);
            }
        }
    }

    fn change_members(&mut self, change: &ConfChangeV2) {
        // Ignore the error. The call fails only if the change is invalid for the Raft configuration, and such entries
        // are rejected earlier.
        let _ = self.raft.apply_conf_change(change);
    }

    /// Returns a snapshot of the applied state, or `None` if the log lacks the term of its last entry.
    pub(super) fn snapshot_of_state(&self) -> Option<Snapshot> {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.state.index;
        metadata.term = self.raft.store().term_of(self.state.index)?;
        metadata.set_conf_state(self.raft.raft.prs().conf().to_conf_state());
        let mut state = codec::encode_state(&self.state);
        state.losses = self.serving.losses.iter().map(Loss::encode).collect();
        snapshot.set_data(state.encode_to_vec().into());
        Some(snapshot)
    }

    /// Takes a local snapshot once the log has grown large enough.
    fn compact(&mut self) {
        let log = self.raft.store();
        let applied = self.state.index;
        let begun = log.snapshot.get_metadata().index;
        let due = applied.saturating_sub(begun) >= self.config.snapshot_every.max(RETAINED_ENTRIES)
            || (log.bytes() > self.log_budget() && applied > begun);
        // The leader also takes a snapshot after a membership change. A new member would reject the older snapshot,
        // whose member list does not include that node.
        let may_lack_members = self.leadership.is_some() && applied > begun;
        if !(due || may_lack_members) || log.len() == 0 {
            return;
        }
        let conf = self.raft.raft.prs().conf().to_conf_state();
        if !due && *log.conf_state() == conf {
            return;
        }
        let Some(snapshot) = self.snapshot_of_state() else {
            return;
        };
        let keep_from = log.start_of_tail(applied, RETAINED_ENTRIES as usize, self.log_budget() / 2);
        let persist = Persist {
            snapshot: Some(wire::encode_snapshot(&snapshot)),
            compact_to: keep_from,
            ..Persist::default()
        };
        self.raft.mut_store().compact(snapshot, keep_from);
        self.write(persist);
    }
}

pub(super) fn decode_proposal(data: &[u8]) -> Result<(u64, u64, ClusterEntry), Malformed> {
    let proposal = proto::Proposal::decode(data).map_err(|_| Malformed("proposal"))?;
    let entry = proposal
        .entry
        .as_ref()
        .ok_or(Malformed("proposal without an entry"))?;
    Ok((proposal.origin, proposal.number, codec::decode_entry(entry)?))
}

/// Returns the Raft membership change for an entry. The result depends only on the state and the entry, so it is
/// identical on the proposer and on every node that applies the entry.
pub(super) fn member_changes(state: &ClusterState, entry: &ClusterEntry) -> ConfChangeV2 {
    let mut wanted: BTreeMap<u64, ConfChangeType> = BTreeMap::new();
    match entry.member_change() {
        Some(MemberChange::Join(newcomer)) if !state.nodes.contains_key(&newcomer.id) => {
            wanted.insert(newcomer.raft_id, ConfChangeType::AddLearnerNode);
        }
        Some(MemberChange::Leave(node)) => {
            if let Some(node) = state.nodes.get(&node) {
                wanted.insert(node.raft_id, ConfChangeType::RemoveNode);
            }
        }
        Some(MemberChange::Voters(voters)) => {
            for node in state.nodes.values() {
                match (node.voter, voters.contains(&node.id)) {
                    (false, true) => wanted.insert(node.raft_id, ConfChangeType::AddNode),
                    (true, false) => wanted.insert(node.raft_id, ConfChangeType::AddLearnerNode),
                    (true, true) | (false, false) => None,
                };
            }
        }
        Some(MemberChange::Join(_)) | None => {}
    }
    let mut change = ConfChangeV2::default();
    for (node_id, kind) in wanted {
        let mut single = ConfChangeSingle {
            node_id,
            ..ConfChangeSingle::default()
        };
        single.set_change_type(kind);
        change.changes.push(single);
    }
    change
}
