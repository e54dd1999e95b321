//! A deterministic simulation of one node group under the rules of ADR 0026.
//!
//! The simulation uses the real [`Rule`] and [`ClusterState`]. It models logs, disks and links, and it delays replies
//! as `watch.rs` and the reply gate do. Proposals can be delayed or reordered, and can time out. Nodes learn of
//! committed entries late, and a failover can happen at any moment. There are no leases, so a primary that has been
//! replaced keeps accepting writes.
//!
//! The invariant is that every value seen by a client is on the disks of the primary and of all in-sync replicas. The
//! committed state determines which nodes have these roles. Odd seeds use `min-in-sync-replicas 1`, with which a
//! primary must never remove its last member. A replica that declines promotion must leave the set otherwise. A
//! replica that has caught up must be back at once, unless it keeps falling behind.
//!
//! Set `SIMULATION_SEEDS=10000` for a long run.

use std::collections::BTreeSet;

use holdfast_cluster_state::state::{
    ClusterEntry, ClusterState, Endpoint, FailoverKind, Fence, Newcomer, NodeGroup,
};
use holdfast_cluster_state::{ClusterId, NodeGroupId, NodeId, SlotSet};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::rule::{Due, InSyncLimits, Replica, Rule};
use SeededBug::*;

const NODES: usize = 3;
const KEYS: usize = 3;
const TICKS: u64 = 1000;
const TICK_MS: u64 = 20;
const MAX_LAG_MS: u64 = 300;
const PROPOSAL_TIMEOUT_TICKS: u64 = 8;

/// A bug that is injected on purpose, to check that the simulation detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeededBug {
    WaitsForQuickestReplica,
    RemovesBeforeAgreement,
    IgnoresCandidates,
    AddsBeforeCatchUp,
    ForgetsProposedCandidate,
    AppliesOvertakenProposal,
    ReadsDoNotWait,
    TellsInheritedWrites,
    AnswersAfterDeposition,
    PromotesOutsider,
    AcknowledgesBeforeDisk,
    RemovesLastMember,
    KeepsDecliningReplica,
    PromotesBeforeApplying,
    DelaysEveryReturn,
    ForgetsRelapses,
}

#[derive(Default)]
struct ModelNode {
    /// The replication log, with a unique value per write. If two logs have the same value at an offset, they are
    /// identical up to that offset.
    log: Vec<u64>,
    /// How much of the log has been stored on disk.
    stored: usize,
    /// Number of entries at the end of the log that a replica has received but not applied (ADR 0055).
    unapplied: usize,
    /// Index of the last entry that this node has applied.
    applied: usize,
    is_link_down: bool,
    is_view_frozen: bool,
    declines_promotion: bool,
    primary: Option<ModelPrimary>,
}

#[derive(Default)]
struct ModelPrimary {
    epoch: u64,
    rule: Rule,
    acked: [usize; NODES],
    /// The offset of the last write to each key.
    last_write: [usize; KEYS],
    /// The length that the log had at the moment of this node's promotion.
    inherited: usize,
    /// One log offset per delayed reply. A reply is sent when the replicas reach its offset.
    replies: Vec<usize>,
    /// The number and content of the pending proposal. The number is the tick at which the proposal was created.
    proposal: Option<(u64, Due)>,
    conduct: [Conduct; NODES],
}

/// What the simulation has seen of a replica under one primary, independently of the rule's own records.
#[derive(Default)]
struct Conduct {
    /// True if the primary waited for the replica after the last step.
    is_awaited: bool,
    /// True if the replica was awaited and on time after the last step.
    is_kept: bool,
    /// True if the replica was also a member.
    is_kept_member: bool,
    /// The ticks at which the replica stopped being kept, each with `true` if it was a member that fell behind.
    falls: Vec<(u64, bool)>,
    /// True if the replica has ever been slow or declined promotion, which are other reasons to leave the set.
    is_exempt: bool,
}

impl ModelPrimary {
    /// Checks when replicas return to the in-sync set. `due` is the result of the rule's step at `tick`.
    fn check_returns(&mut self, tick: u64, end: u64, replicas: &[Replica], due: &Due) -> Result<(), String> {
        const LAG_TICKS: u64 = MAX_LAG_MS / TICK_MS;
        let is_late = |node| due.remove.contains(&node) || self.rule.overdue().contains(&node);
        let is_needed = replicas
            .iter()
            .all(|other| !other.is_member || is_late(other.node));
        for replica in replicas {
            let Replica { node, is_member, .. } = *replica;
            let conduct = &mut self.conduct[(0..NODES).find(|number| id(*number) == node).unwrap()];
            let is_awaited = is_member || self.rule.candidates().any(|candidate| candidate == node);
            let is_kept = is_awaited && !is_late(node);
            conduct.is_exempt |= replica.declines_promotion || self.rule.slow().any(|slow| slow == node);
            if conduct.is_kept && !is_kept {
                conduct.falls.push((tick, conduct.is_kept_member && is_member));
            }
            let was_awaited = std::mem::replace(&mut conduct.is_awaited, is_awaited);
            (conduct.is_kept, conduct.is_kept_member) = (is_kept, is_kept && is_member);
            if conduct.is_exempt || was_awaited || is_member {
                continue;
            }
            match conduct.falls[..] {
                [_] if !is_awaited && is_needed && replica.acked == end && end > 0 => {
                    return Err(format!("tick {tick}: a replica has caught up, but is not back"));
                }
                [.., (first, true), (second, true)]
                    if is_awaited && second < first + 10 * LAG_TICKS && tick < second + 2 * LAG_TICKS =>
                {
                    return Err(format!(
                        "tick {tick}: a replica keeps falling behind, but is back at once"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

struct ModelProposal {
    arrives: u64,
    origin: usize,
    number: u64,
    entry: ClusterEntry,
}

struct NodeGroupSimulation {
    bug: Option<SeededBug>,
    rng: SmallRng,
    tick: u64,
    /// The value of `min-in-sync-replicas`.
    least: usize,
    nodes: [ModelNode; NODES],
    state: ClusterState,
    /// The state of the node group after each committed entry. An accepted proposal also records its node and its
    /// proposal number.
    agreed: Vec<(NodeGroup, Option<(usize, u64)>)>,
    in_flight: Vec<ModelProposal>,
    /// The longest prefix of the log that clients have observed through replies.
    observed: Vec<u64>,
}

fn id(node: usize) -> NodeId {
    NodeId::from_bytes([node as u8 + 1; 20])
}

fn newcomer(node: usize) -> Newcomer {
    Newcomer {
        id: id(node),
        raft_id: node as u64 + 1,
        endpoint: Endpoint {
            ip: format!("10.0.0.{node}"),
            port: 6379,
            bus_port: 16379,
            ..Endpoint::default()
        },
        node_group: NodeGroupId::from_bytes([node as u8 + 1; 20]),
        slots: SlotSet::new(),
    }
}

fn fence(node_group: &NodeGroup) -> Fence {
    Fence {
        node_group: node_group.id,
        epoch: node_group.epoch,
    }
}

impl NodeGroupSimulation {
    fn new(seed: u64, bug: Option<SeededBug>) -> Self {
        let mut state = ClusterState::founded(ClusterId::from_bytes([9; 20]), newcomer(0)).unwrap();
        for node in 1..NODES {
            for entry in [
                ClusterEntry::NodeJoin(newcomer(node)),
                ClusterEntry::SetReplica {
                    node: id(node),
                    primary: id(0),
                },
            ] {
                state.apply(state.index + 1, &entry).unwrap();
            }
        }
        Self {
            bug,
            rng: SmallRng::seed_from_u64(seed),
            tick: 0,
            least: seed as usize % 2,
            nodes: Default::default(),
            agreed: vec![(state.node_group_of(id(0)).unwrap().clone(), None)],
            state,
            in_flight: Vec::new(),
            observed: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        for tick in 1..=TICKS {
            self.tick = tick;
            self.commit_proposals();
            for node in 0..NODES {
                self.disturb(node);
                self.apply_entry(node)?;
                self.replicate(node);
                self.take_command(node)?;
                self.evaluate_replicas(node)?;
                self.release_replies(node)?;
                self.check()?;
            }
        }
        Ok(())
    }

    fn node_group(&self) -> &NodeGroup {
        self.state.node_group_of(id(0)).unwrap()
    }

    /// Commits the proposals that have arrived by this tick. Occasionally also commits a failover.
    fn commit_proposals(&mut self) {
        let arrived: Vec<_> = self
            .in_flight
            .extract_if(.., |proposal| proposal.arrives <= self.tick)
            .collect();
        for ModelProposal {
            origin,
            number,
            entry,
            ..
        } in arrived
        {
            let index = self.state.index + 1;
            let result = if self.bug == Some(AppliesOvertakenProposal) {
                self.state.apply(index, &entry)
            } else {
                self.state
                    .apply_proposal(index, origin as u64 + 1, number, &entry)
            };
            self.agreed.push((
                self.node_group().clone(),
                result.is_ok().then_some((origin, number)),
            ));
        }
        if self.rng.random_ratio(1, 50) {
            let kind = if self.bug == Some(PromotesOutsider) {
                FailoverKind::Forced
            } else {
                FailoverKind::Automatic
            };
            let to = id(self.rng.random_range(0..NODES));
            let entry = ClusterEntry::Failover {
                fence: fence(self.node_group()),
                to,
                kind,
                incarnation: 1,
            };
            if self.state.apply(self.state.index + 1, &entry).is_ok() {
                self.agreed.push((self.node_group().clone(), None));
            }
        }
    }

    fn disturb(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        for is_broken in [&mut node.is_link_down, &mut node.is_view_frozen] {
            *is_broken ^= self.rng.random_ratio(1, if *is_broken { 20 } else { 40 });
        }
        node.declines_promotion ^= self
            .rng
            .random_ratio(1, if node.declines_promotion { 50 } else { 400 });
        if self.rng.random_ratio(2, 3) {
            node.stored = node.log.len();
        }
        if self.rng.random_ratio(1, 2) {
            node.unapplied = 0;
        }
    }

    /// Applies the next committed entry and updates the node's role to match.
    fn apply_entry(&mut self, me: usize) -> Result<(), String> {
        let node = &mut self.nodes[me];
        if !node.is_view_frozen && node.applied + 1 < self.agreed.len() {
            node.applied += 1;
        }
        let (node_group, accepted) = &self.agreed[node.applied];
        let deposed = node.primary.take_if(|primary| primary.epoch != node_group.epoch);
        if node_group.primary == id(me) && self.bug == Some(PromotesBeforeApplying) {
            // Stopping the link drops the writes that have not been applied.
            node.log
                .truncate(node.log.len().saturating_sub(std::mem::take(&mut node.unapplied)));
            node.stored = node.stored.min(node.log.len());
        }
        if node_group.primary == id(me) && node.unapplied == 0 {
            let primary = node.primary.get_or_insert_with(|| ModelPrimary {
                epoch: node_group.epoch,
                inherited: node.log.len(),
                ..ModelPrimary::default()
            });
            if let Some((_, due)) = primary
                .proposal
                .take_if(|(number, _)| *accepted == Some((me, *number)))
            {
                primary.rule.removed(&due.remove);
            }
            primary
                .proposal
                .take_if(|(number, _)| *number + PROPOSAL_TIMEOUT_TICKS < self.tick);
        }
        let answered = deposed.filter(|_| self.bug == Some(AnswersAfterDeposition));
        answered
            .into_iter()
            .flat_map(|primary| primary.replies)
            .try_for_each(|offset| self.send_reply(me, offset))
    }

    /// Copies log entries to replica `me` and acknowledges them. The source is the node that the replica believes to be
    /// its primary.
    fn replicate(&mut self, me: usize) {
        let (node_group, _) = &self.agreed[self.nodes[me].applied];
        let source = (0..NODES).find(|node| id(*node) == node_group.primary).unwrap();
        let Ok([replica, source]) = self.nodes.get_disjoint_mut([me, source]) else {
            return;
        };
        let Some(primary) = source
            .primary
            .as_mut()
            .filter(|primary| primary.epoch == node_group.epoch)
        else {
            return;
        };
        if replica.is_link_down || self.rng.random_ratio(1, 3) {
            return;
        }
        while !source.log.starts_with(&replica.log) {
            replica.log.pop();
        }
        replica.stored = replica.stored.min(replica.log.len());
        replica.unapplied += source.log.len() - replica.log.len();
        replica.log.clone_from(&source.log);
        if self.rng.random_ratio(2, 3) {
            primary.acked[me] = if self.bug == Some(AcknowledgesBeforeDisk) {
                replica.log.len()
            } else {
                replica.stored
            };
        }
    }

    /// Runs a write or a read of one key.
    fn take_command(&mut self, me: usize) -> Result<(), String> {
        let node = &mut self.nodes[me];
        let Some(primary) = &mut node.primary else {
            return Ok(());
        };
        let last_write = &mut primary.last_write[self.rng.random_range(0..KEYS)];
        let is_write = self.rng.random_ratio(1, 3);
        if is_write {
            node.log.push(self.rng.random());
            *last_write = node.log.len();
        }
        let offset = primary.inherited.max(*last_write);
        let skipped_by = if *last_write == 0 {
            TellsInheritedWrites
        } else {
            ReadsDoNotWait
        };
        if !is_write && self.bug == Some(skipped_by) && offset <= node.stored {
            return self.send_reply(me, offset);
        }
        primary.replies.push(offset);
        Ok(())
    }

    /// Evaluates the replicas and proposes changes to the in-sync set, like `watch::reconcile`.
    fn evaluate_replicas(&mut self, me: usize) -> Result<(), String> {
        let declines = self.nodes.each_ref().map(|node| node.declines_promotion);
        let node = &mut self.nodes[me];
        let (Some(primary), (node_group, _)) = (&mut node.primary, &self.agreed[node.applied]) else {
            return Ok(());
        };
        let replica = |other| Replica {
            node: id(other),
            acked: primary.acked[other] as u64,
            is_connected: primary.acked[other] > 0,
            is_member: node_group.in_sync.contains(&id(other)),
            declines_promotion: declines[other] && self.bug != Some(KeepsDecliningReplica),
        };
        let replicas: Vec<_> = (0..NODES).filter(|other| *other != me).map(replica).collect();
        let end = node.log.len() as u64;
        let limits = InSyncLimits {
            max_lag_ms: MAX_LAG_MS,
            least: if self.bug == Some(RemovesLastMember) {
                0
            } else {
                self.least
            },
        };
        let mut shown = replicas.clone();
        for (replica, other) in shown.iter_mut().zip((0..NODES).filter(|other| *other != me)) {
            let conduct = &primary.conduct[other];
            let has_just_left = conduct.falls.last().is_some_and(|(at, _)| self.tick < at + 50);
            replica.is_connected &=
                !(self.bug == Some(DelaysEveryReturn) && has_just_left && !conduct.is_awaited);
        }
        if self.bug == Some(ForgetsRelapses) && primary.rule.candidates().next().is_none() {
            // The rule drops its records of the replicas that it is not shown.
            let members: Vec<_> = replicas
                .iter()
                .filter(|replica| replica.is_member)
                .copied()
                .collect();
            primary.rule.step(self.tick * TICK_MS, end, limits, &members);
        }
        let due = primary.rule.step(self.tick * TICK_MS, end, limits, &shown);
        primary.check_returns(self.tick, end, &replicas, &due)?;
        let stays =
            |other: &usize| node_group.in_sync.contains(&id(*other)) && !due.remove.contains(&id(*other));
        let staying: Vec<usize> = (0..NODES).filter(stays).collect();
        if staying.len() < self.least.min(node_group.in_sync.len()) {
            return Err(format!("tick {}: no replica stays promotable", self.tick));
        }
        if staying.len() > self.least && staying.iter().any(|other| declines[*other]) {
            return Err(format!(
                "tick {}: writes wait for a replica that declines promotion",
                self.tick
            ));
        }
        primary
            .rule
            .note_answered(if self.bug == Some(AddsBeforeCatchUp) {
                0
            } else {
                end
            });
        if self.bug == Some(ForgetsProposedCandidate) {
            primary
                .rule
                .removed(&Vec::from_iter(node_group.in_sync.iter().copied()));
        }
        if due.is_empty() || primary.proposal.is_some() {
            return Ok(());
        }
        let longest_delay = if self.rng.random_ratio(1, 3) { 50 } else { 3 };
        self.in_flight.push(ModelProposal {
            arrives: self.tick + self.rng.random_range(0..longest_delay),
            origin: me,
            number: self.tick,
            entry: ClusterEntry::InSync {
                fence: fence(node_group),
                add: due.add.clone(),
                remove: due.remove.clone(),
            },
        });
        primary.proposal = Some((self.tick, due));
        Ok(())
    }

    fn release_replies(&mut self, me: usize) -> Result<(), String> {
        let node = &mut self.nodes[me];
        let Some(primary) = &mut node.primary else {
            return Ok(());
        };
        let mut awaited: BTreeSet<NodeId> = self.agreed[node.applied].0.in_sync.clone();
        if self.bug != Some(IgnoresCandidates) {
            awaited.extend(primary.rule.candidates());
        }
        if let (Some(RemovesBeforeAgreement), Some((_, due))) = (self.bug, &primary.proposal) {
            awaited.retain(|node| !due.remove.contains(node));
        }
        let acked = (0..NODES)
            .filter(|other| awaited.contains(&id(*other)))
            .map(|other| primary.acked[other]);
        let replicated = if self.bug == Some(WaitsForQuickestReplica) {
            acked.max()
        } else {
            acked.min()
        };
        let open_to = replicated.unwrap_or(usize::MAX).min(node.stored);
        let released = primary.replies.extract_if(.., |offset| *offset <= open_to).max();
        released.map_or(Ok(()), |offset| self.send_reply(me, offset))
    }

    /// Simulates sending a reply. The client has then seen all writes in the node's log up to `offset`.
    fn send_reply(&mut self, node: usize, offset: usize) -> Result<(), String> {
        let log = &self.nodes[node].log[..offset];
        if let Some(new) = log.strip_prefix(self.observed.as_slice()) {
            self.observed.extend(new);
        } else if !self.observed.starts_with(log) {
            return Err(format!(
                "tick {}: node {node} contradicts an earlier reply",
                self.tick
            ));
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let node_group = self.node_group();
        for (number, node) in self.nodes.iter().enumerate() {
            let must_have = node_group.primary == id(number) || node_group.in_sync.contains(&id(number));
            if must_have && !node.log[..node.stored].starts_with(&self.observed) {
                return Err(format!(
                    "tick {}: node {number} lacks a value that a client was told",
                    self.tick
                ));
            }
        }
        Ok(())
    }
}

#[test]
fn no_acknowledged_value_is_lost() {
    // Each seeded bug is found within the first 101 seeds.
    let seeds = std::env::var("SIMULATION_SEEDS").map_or(250, |seeds| seeds.parse().unwrap());
    let (mut writes, mut failovers) = (0, 0);
    for seed in 0..seeds {
        let mut simulation = NodeGroupSimulation::new(seed as u64, None);
        assert_eq!(simulation.run(), Ok(()), "seed {seed}");
        writes += simulation.observed.len();
        failovers += simulation
            .agreed
            .windows(2)
            .filter(|pair| pair[0].0.epoch != pair[1].0.epoch)
            .count();
    }
    println!("{seeds} seeds, {writes} answered writes, {failovers} failovers");
    assert!(
        writes > 100 * seeds && failovers > seeds,
        "the shards make progress"
    );
}

#[test]
fn a_bug_in_any_rule_is_found() {
    for bug in [
        WaitsForQuickestReplica,
        RemovesBeforeAgreement,
        IgnoresCandidates,
        AddsBeforeCatchUp,
        ForgetsProposedCandidate,
        AppliesOvertakenProposal,
        ReadsDoNotWait,
        TellsInheritedWrites,
        AnswersAfterDeposition,
        PromotesOutsider,
        AcknowledgesBeforeDisk,
        RemovesLastMember,
        KeepsDecliningReplica,
        PromotesBeforeApplying,
        DelaysEveryReturn,
        ForgetsRelapses,
    ] {
        let seed = (0..10_000).find(|seed| NodeGroupSimulation::new(*seed, Some(bug)).run().is_err());
        println!("{bug:?}: found by seed {seed:?}");
        assert!(seed.is_some(), "{bug:?} was not found");
    }
}
