//! The engine's thread. It feeds inputs to the engine one at a time and performs the resulting actions.
//!
//! Must not know: what the inputs and actions mean.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base_notify::Notifier;

use holdfast_cluster_state::election::Verdict;
use holdfast_cluster_state::state::{Applied, ClusterChange, ClusterEntry, Endpoint, FailoverKind, View};
use holdfast_cluster_state::{BusAddress, NodeGroupId, NodeId, Seeds, monotonic_ms};
use tokio::sync::{mpsc, oneshot};
use tokio::time::MissedTickBehavior;

use super::bus;
use super::handle::{DriverShared, MeetError};
use crate::engine::{
    ConsensusEngine, ConsensusEvent, ConsensusInput, ConsensusLimits, ConsensusOutput, NO_ANSWER, Persist,
    ProposeError, Token,
};
use crate::proto;

/// A request to the driver.
pub(super) enum DriverCommand {
    Message(Box<proto::Envelope>),
    Propose(ClusterEntry, oneshot::Sender<Result<Applied, ProposeError>>),
    Recover(oneshot::Sender<Result<Applied, ProposeError>>),
    Meet(BusAddress, oneshot::Sender<Result<(), MeetError>>),
    Reset(Option<NodeId>, NodeGroupId, oneshot::Sender<()>),
    Endpoint(Endpoint),
    Limits(ConsensusLimits),
    ManualFailover(u64, u64, bool),
    Offer(NodeId),
    Seeds(Seeds),
    StepDown,
}

/// A pending CLUSTER MEET.
pub(super) struct PendingMeet {
    address: BusAddress,
    answer: oneshot::Sender<Result<(), MeetError>>,
}

pub(super) struct Driver {
    pub engine: ConsensusEngine,
    pub observer: Box<dyn FnMut(&ConsensusEvent) + Send>,
    pub changed: Arc<Notifier>,
    pub shared: Arc<DriverShared>,
    pub writer: std::sync::mpsc::Sender<Persist>,
    pub queue: mpsc::Receiver<DriverCommand>,
    pub written: mpsc::UnboundedReceiver<u64>,
    pub waiting: HashMap<Token, oneshot::Sender<Result<Applied, ProposeError>>>,
    pub next_token: Token,
    pub meetings: Vec<PendingMeet>,
    /// Each pending CLUSTER RESET, with the number of the write that makes it durable.
    pub resets: Vec<(u64, oneshot::Sender<()>)>,
}

/// Maximum number of pending meet requests.
const MAX_MEETINGS: usize = 1000;

/// Runs the driver until `stop` fires or its sender is dropped.
pub(super) fn run(
    mut driver: Driver,
    bus: bus::RaftBus,
    first: ConsensusOutput,
    stop: oneshot::Receiver<()>,
    ready: oneshot::Sender<std::io::Result<()>>,
) {
    let runtime = match holdfast_base_threads::runtime().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = ready.send(Err(error));
            return;
        }
    };
    runtime.block_on(async move {
        let mut bus = bus.start();
        driver.perform(&mut bus, first);
        let _ = ready.send(Ok(()));
        driver.work(&mut bus, stop).await;
    });
}

impl Driver {
    async fn work(&mut self, bus: &mut bus::BusSender, mut stop: oneshot::Receiver<()>) {
        let mut ticks = tokio::time::interval(Duration::from_millis(self.engine.timing().tick_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let input = tokio::select! {
                // The `stop` future also completes when the cluster handle is dropped.
                _ = &mut stop => return,
                _ = ticks.tick() => {
                    self.publish_status();
                    self.take_reports(bus);
                    ConsensusInput::Tick
                }
                number = self.written.recv() => match number {
                    Some(number) => {
                        for (_, answer) in self.resets.extract_if(.., |(write, _)| *write <= number) {
                            let _ = answer.send(());
                        }
                        ConsensusInput::Persisted(number)
                    }
                    None => return,
                },
                command = self.queue.recv() => match command {
                    Some(command) => self.input_of(command),
                    None => return,
                },
            };
            self.step(bus, input);
        }
    }

    fn step(&mut self, bus: &mut bus::BusSender, input: ConsensusInput) {
        let output = self.engine.step(monotonic_ms(), input);
        let until_ms = self.shared.lease_until.load(Ordering::SeqCst);
        let slots_until_ms = self.shared.slot_lease_until.load(Ordering::SeqCst);
        let (leases, has_news) = (output.leases, output.view.is_some() || !output.events.is_empty());
        self.perform(bus, output);
        // No task waits for the renewal of a role lease that has not expired.
        let has_news = has_news
            || leases.is_some_and(|leases| {
                leases.slots_until_ms != slots_until_ms
                    || leases.both_until_ms < until_ms
                    || until_ms <= monotonic_ms()
            });
        let is_behind = self.engine.is_behind();
        if self.shared.is_behind.swap(is_behind, Ordering::Relaxed) != is_behind || has_news {
            self.changed.notify();
        }
    }

    fn take_reports(&mut self, bus: &mut bus::BusSender) {
        let reports = std::mem::take(&mut *self.shared.reports.lock());
        let inputs = [
            reports.profile.map(ConsensusInput::Profile),
            reports.is_stalled.map(ConsensusInput::Stalled),
            reports.data.map(|(report, at_ms)| ConsensusInput::Report {
                report,
                age_ms: monotonic_ms().saturating_sub(at_ms),
            }),
        ];
        inputs
            .into_iter()
            .flatten()
            .for_each(|input| self.step(bus, input));
    }

    fn publish_status(&self) {
        let status = self.engine.status();
        if status.is_stale || status.halted.is_some() {
            self.shared.contact_at.store(0, Ordering::Relaxed);
        } else if status.in_contact && status.leader.is_some() {
            self.shared.contact_at.store(monotonic_ms(), Ordering::Relaxed);
        }
        let founding = (status.must_join, status.is_first_seed);
        let before = std::mem::replace(&mut *self.shared.status.lock(), status);
        // These two can change without a new view or an event.
        if founding != (before.must_join, before.is_first_seed) {
            self.changed.notify();
        }
    }

    /// Converts a command to an engine input.
    fn input_of(&mut self, command: DriverCommand) -> ConsensusInput {
        match command {
            DriverCommand::Message(envelope) => ConsensusInput::Message(envelope),
            DriverCommand::Propose(entry, answer) => ConsensusInput::Propose {
                token: self.token_for(answer),
                entry,
            },
            DriverCommand::Recover(answer) => ConsensusInput::Recover {
                token: self.token_for(answer),
            },
            DriverCommand::Meet(address, answer) => {
                if self.meetings.len() < MAX_MEETINGS {
                    self.meetings.push(PendingMeet {
                        address: address.clone(),
                        answer,
                    });
                }
                ConsensusInput::Meet(address)
            }
            DriverCommand::Reset(node, node_group, answer) => {
                self.resets.retain(|(_, answer)| !answer.is_closed());
                self.resets.push((self.engine.next_write_number(), answer));
                ConsensusInput::Reset { node, node_group }
            }
            DriverCommand::Endpoint(endpoint) => ConsensusInput::Endpoint(endpoint),
            DriverCommand::ManualFailover(epoch, offset, is_indexing) => ConsensusInput::ManualFailover {
                epoch,
                offset,
                is_indexing,
            },
            DriverCommand::Limits(limits) => ConsensusInput::Limits(limits),
            DriverCommand::Offer(to) => ConsensusInput::Offer { to },
            DriverCommand::Seeds(seeds) => ConsensusInput::Seeds(seeds),
            DriverCommand::StepDown => ConsensusInput::StepDown,
        }
    }

    fn token_for(&mut self, answer: oneshot::Sender<Result<Applied, ProposeError>>) -> Token {
        self.next_token += 1;
        self.waiting.insert(self.next_token, answer);
        self.next_token
    }

    fn perform(&mut self, bus: &mut bus::BusSender, output: ConsensusOutput) {
        for persist in output.persist {
            // Ignore the error. Sending fails only if the log thread has exited, and in that case the driver stops too.
            let _ = self.writer.send(persist);
        }
        // This precedes the view, so that a reader of the new view does not take it for saved.
        let is_unsaved = self.engine.has_unsaved_settings();
        if self
            .shared
            .has_unsaved_settings
            .swap(is_unsaved, Ordering::SeqCst)
            && !is_unsaved
        {
            self.changed.notify();
        }
        let ends = output.leases.into_iter().flat_map(|leases| {
            [
                (&self.shared.lease_until, leases.both_until_ms),
                (&self.shared.slot_lease_until, leases.slots_until_ms),
            ]
        });
        for (end, until) in ends.clone() {
            // The lease and the view are published separately, so a thread may see one of them updated but not the
            // other. The shorter lease must apply in between. Therefore store a shortened lease before the view, and an
            // extended lease after it.
            end.fetch_min(until, Ordering::SeqCst);
        }
        if let Some(view) = output.view {
            *self.shared.node.lock() = view.me;
            // A reader of the new view must know whether a removal has caused it, and whether its voters decide alone.
            let (now, mut published) = (self.engine.status(), self.shared.status.lock());
            (published.was_removed, published.is_joint) = (now.was_removed, now.is_joint);
            drop(published);
            // A report that is waiting may describe the data of this node's previous group.
            self.shared
                .reports
                .lock()
                .data
                .take_if(|_| has_new_group(&self.shared.view.get(), &view));
            self.shared.view.set(view);
        }
        for (end, until) in ends {
            end.store(until, Ordering::SeqCst);
        }
        for message in output.messages {
            bus.send(message);
        }
        for event in output.events {
            self.note(&event);
            (self.observer)(&event);
        }
    }

    fn note(&mut self, event: &ConsensusEvent) {
        match event {
            ConsensusEvent::Answer { token, result } => {
                if let Some(answer) = self.waiting.remove(token) {
                    let _ = answer.send(result.clone());
                }
            }
            ConsensusEvent::Down(nodes) => self.note_down(nodes),
            ConsensusEvent::Readable(nodes) => *self.shared.peers.readable.lock() = Some(nodes.clone()),
            ConsensusEvent::Met { with } => self.met(with, Ok(())),
            ConsensusEvent::JoinRefused { with, reason } => {
                let mut reason = reason.clone();
                if reason.starts_with(NO_ANSWER)
                    && let Some(why) = self.shared.peers.no_reply_reason(with)
                {
                    reason = format!("{reason}: {why}");
                }
                let nobody_asked = !self.meetings.iter().any(|meeting| meeting.address == *with);
                if nobody_asked && self.shared.notices.due(&format!("join {reason}")) {
                    let BusAddress { host, port } = with;
                    tracing::warn!("This node was not admitted to the cluster of {host}:{port}: {reason}");
                }
                self.met(with, Err(MeetError::Refused(reason)));
            }
            ConsensusEvent::JoinUnanswered { with } => {
                if self.shared.notices.due("join unanswered") {
                    let BusAddress { host, port } = with;
                    tracing::warn!(
                        "This node is joining the cluster of {host}:{port}, but none of its nodes answers. \
                         Retrying until CLUSTER RESET"
                    );
                }
            }
            ConsensusEvent::Recovered => tracing::warn!(
                "An operator has recovered the cluster from a lost majority, and this node now has the recovered \
                 state. Changes that only the lost voters had committed are discarded, and so are the writes that a \
                 replaced primary has accepted since"
            ),
            ConsensusEvent::Replaced => {
                self.shared.peers.down.lock().clear();
                *self.shared.peers.readable.lock() = None;
            }
            ConsensusEvent::Leader(leader) => tracing::debug!("Cluster leader: {leader:?}"),
            ConsensusEvent::Refused(why) => {
                if self.shared.notices.due(&why.to_string()) {
                    tracing::warn!("a message on the cluster bus was refused: {why}");
                }
            }
            ConsensusEvent::Halted(why) => {
                self.publish_status();
                tracing::error!("This node takes no part in the cluster: {why}");
            }
            ConsensusEvent::Excluded(why) => {
                if self.shared.notices.due(why) {
                    tracing::warn!("{why}, and was refused");
                }
            }
            ConsensusEvent::RivalLeader(BusAddress { host, port }) => tracing::error!(
                "The node with the bus address {host}:{port} belongs to another running cluster with the same files, and is \
                 ignored. Stop the cluster that is the copy, and run 'holdfast fork-cluster' on it: see \"A copy of a whole \
                 cluster\" in docs/guide/cluster.md"
            ),
            ConsensusEvent::Confirmed => self.publish_status(),
            ConsensusEvent::Restored => tracing::warn!(
                "This node's cluster-config-file is older than what the cluster has seen of this node. Catching up"
            ),
            ConsensusEvent::Abstaining => {
                if self.shared.notices.due("abstaining") {
                    tracing::warn!(
                        "This node does not vote, because its cluster-config-file is a copy and may lack changes that \
                         only the unreachable nodes have. If all nodes are copies, such as for staging, stop them and \
                         run 'holdfast fork-cluster' first: see \"A copy of a whole cluster\" in docs/guide/cluster.md. \
                         Otherwise start all nodes or, if some are lost, send CLUSTER FAILOVER TAKEOVER to one node"
                    );
                }
            }
            ConsensusEvent::AwaitingSlotLease => tracing::warn!(
                "Some slots are not served yet, because their previous owner does not answer and may still serve \
                 them. Waiting until its slot lease has expired, which takes about cluster-node-timeout"
            ),
            ConsensusEvent::Election { primary, verdict } => {
                log_verdict(&self.shared.view.get(), *primary, *verdict)
            }
            ConsensusEvent::FailoverTime(ms) => {
                if self
                    .engine
                    .leader()
                    .is_none_or(|leader| leader == self.engine.node_id())
                {
                    tracing::info!(
                        "The failover time is now {ms} ms, to suit the recent round trips and stalls"
                    );
                }
            }
            ConsensusEvent::Changed { changes, .. } => {
                if let [ClusterChange::FeatureLevel(level)] = changes[..] {
                    tracing::info!("The cluster's feature level is now {level}");
                }
            }
            ConsensusEvent::ManualFailover { .. }
            | ConsensusEvent::MissedDownList
            | ConsensusEvent::Offer { .. } => {}
        }
    }

    /// Logs the nodes that have gone down or come back.
    fn note_down(&self, nodes: &[NodeId]) {
        let view = self.shared.view.get();
        let before = std::mem::replace(&mut *self.shared.peers.down.lock(), nodes.to_vec());
        for node in nodes.iter().filter(|node| !before.contains(node)) {
            if *node == self.engine.node_id() {
                tracing::warn!(
                    "The other nodes have not heard from this one for longer than cluster-failover-time \
                     allows: this process, its machine or the network stalled"
                );
            } else {
                let node = view.state.name_of(*node);
                tracing::warn!(
                    "Marking node {node} as failing: no message from it for longer than cluster-failover-time allows"
                );
            }
        }
        for node in before.iter().filter(|node| !nodes.contains(node)) {
            let node = view.state.name_of(*node);
            tracing::info!("Clear FAIL state for node {node}: it is reachable again or has left the cluster");
        }
    }

    fn met(&mut self, with: &BusAddress, result: Result<(), MeetError>) {
        let (these, others) = std::mem::take(&mut self.meetings)
            .into_iter()
            .partition(|meeting| meeting.address == *with);
        self.meetings = others;
        let these: Vec<PendingMeet> = these;
        for meeting in these {
            let _ = meeting.answer.send(result.clone());
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.lease_until.store(0, Ordering::SeqCst);
        self.shared.slot_lease_until.store(0, Ordering::SeqCst);
        for (_, answer) in self.waiting.drain() {
            let _ = answer.send(Err(ProposeError::Unknown));
        }
    }
}

fn has_new_group(before: &View, now: &View) -> bool {
    before.my_node_group().map(|group| group.id) != now.my_node_group().map(|group| group.id)
}

/// Logs the leader's verdict for a node group whose primary does not serve.
fn log_verdict(view: &View, primary: NodeId, verdict: Verdict) {
    let name = |node| view.state.name_of(node);
    let text = match verdict {
        Verdict::Resume => return,
        Verdict::Promote(node, FailoverKind::Lossy) => {
            format!(
                "node {} takes over. It has the longest history, but it may lack acknowledged writes",
                name(node)
            )
        }
        Verdict::Promote(node, _) => format!("node {} takes over", name(node)),
        Verdict::WaitFor(node) => format!(
            "waiting for node {}, which may have newer data (cluster-primary-wait-time, min-in-sync-replicas). \
             To stop waiting, send CLUSTER FAILOVER FORCE to a replica, or CLUSTER FORGET a lost replica. That gives up \
             the writes that only this node has",
            name(node)
        ),
        Verdict::Blocked(node) => format!(
            "node {} has the longest history, but it cannot be promoted automatically \
             (cluster-replica-no-failover, replica-priority). Send it CLUSTER FAILOVER FORCE, or CLUSTER FORGET it",
            name(node)
        ),
        Verdict::NoCandidate => "no replica with data can be promoted automatically".to_owned(),
    };
    tracing::warn!("Primary {} is down or has restarted: {text}", name(primary));
}
