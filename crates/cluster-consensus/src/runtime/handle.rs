//! The server's handle to the control plane.
//!
//! Must not know: how the control plane works.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use holdfast_cluster_state::state::{Applied, ClusterEntry, Endpoint, FailoverProfile, ViewCell};
use holdfast_cluster_state::{BusAddress, NodeGroupId, NodeId, Seeds, monotonic_ms};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::calls::BusCalls;
use super::driver::DriverCommand;
use super::links::BusLinks;
use super::peers::Peers;
use super::publish::Publisher;
use crate::engine::{ConsensusLimits, ConsensusStatus, DataPlaneReport, ProposeError};

/// State that the driver shares with other threads.
pub(super) struct DriverShared {
    pub view: Arc<ViewCell>,
    /// The time until which this node has both leases, from `monotonic_ms`.
    pub lease_until: AtomicU64,
    /// The end of the slot lease, from `monotonic_ms`.
    pub slot_lease_until: AtomicU64,
    /// The server's latest reports, until the driver takes them.
    pub reports: Mutex<Reports>,
    /// Time of the last contact with a leader, from `monotonic_ms`. 0 if there was none, or if the view can no longer
    /// follow the leader.
    pub contact_at: AtomicU64,
    /// True if the view may be missing committed changes.
    pub is_behind: AtomicBool,
    /// True while the users or settings in the view may not survive a restart.
    pub has_unsaved_settings: AtomicBool,
    pub status: Mutex<ConsensusStatus>,
    /// True if the last attempt to write the log failed.
    pub is_log_failing: AtomicBool,
    pub node: Mutex<NodeId>,
    pub peers: Arc<Peers>,
    pub notices: super::notices::Notices,
}

/// What the server reports many times a second. The driver reads it at its next tick, which saves a wakeup.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The report, and its time on the monotonic clock.
    pub data: Option<(DataPlaneReport, u64)>,
    pub profile: Option<FailoverProfile>,
    pub is_stalled: Option<bool>,
}

/// The reason a meet request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeetError {
    /// The other side refused, or did not answer.
    #[error("{0}")]
    Refused(String),
    /// The control plane has stopped, or too many requests are pending.
    #[error("the cluster's control plane did not accept the request")]
    Stopped,
}

/// Information about another node, gathered from the bus connections and from the leader's reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Time of the peer's last message, in Unix milliseconds, or 0 if there was none.
    pub last_contact_ms: u64,
    /// True if the leader considers the peer dead.
    pub down: bool,
    /// True if the peer is a replica that holds its node group's data. `None` until a leader has reported this.
    pub readable: Option<bool>,
    /// The replication offset that the peer last reported to the leader.
    pub offset: u64,
    /// Time at which the outbound connection was established, in Unix milliseconds.
    pub outbound_ms: Option<u64>,
    /// Time at which the inbound connection was first used, in Unix milliseconds.
    pub inbound_ms: Option<u64>,
    /// Size of the messages queued for the peer.
    pub queued_bytes: usize,
}

/// The server's handle to the control plane.
pub struct ClusterHandle {
    inputs: mpsc::Sender<DriverCommand>,
    shared: Arc<DriverShared>,
    publisher: Publisher,
    calls: BusCalls,
    links: BusLinks,
    /// Stop signal. Dropping it stops the driver, which in turn stops the log thread.
    stop: Mutex<Option<oneshot::Sender<()>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl std::fmt::Debug for ClusterHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterHandle")
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl ClusterHandle {
    pub(super) fn new(
        inputs: mpsc::Sender<DriverCommand>,
        shared: Arc<DriverShared>,
        publisher: Publisher,
        calls: BusCalls,
        links: BusLinks,
        stop: oneshot::Sender<()>,
        threads: Vec<JoinHandle<()>>,
    ) -> Self {
        Self {
            inputs,
            shared,
            publisher,
            calls,
            links,
            stop: Mutex::new(Some(stop)),
            threads: Mutex::new(threads),
        }
    }

    /// Returns the cell that holds the current view.
    pub fn view(&self) -> &Arc<ViewCell> {
        &self.shared.view
    }

    /// Returns `true` if this node holds both leases of a primary. Use
    /// [`holdfast_cluster_state::state::View::may_serve`] to check which slots the lease covers.
    #[inline]
    pub fn is_lease_valid(&self) -> bool {
        self.shared.lease_until.load(Ordering::SeqCst) > monotonic_ms()
    }

    /// Returns `true` if this node holds the slot lease of a primary. Only an in-sync replica can then have replaced it.
    #[inline]
    pub fn has_slot_lease(&self) -> bool {
        self.shared.slot_lease_until.load(Ordering::SeqCst) > monotonic_ms()
    }

    /// Returns the time since the last contact with a leader, in milliseconds. Returns `u64::MAX` if there was none, or
    /// if this node cannot apply what the leader sends.
    pub fn silent_ms(&self) -> u64 {
        match self.shared.contact_at.load(Ordering::Relaxed) {
            0 => u64::MAX,
            at => monotonic_ms().saturating_sub(at),
        }
    }

    /// Returns `true` if there may be committed changes that the view does not show yet.
    pub fn is_behind(&self) -> bool {
        self.shared.is_behind.load(Ordering::Relaxed)
    }

    /// Returns `true` while the users or settings in the view may not survive a restart. The notifier
    /// [`RuntimeOptions::changed`](super::RuntimeOptions::changed) reports the end of that.
    pub fn has_unsaved_settings(&self) -> bool {
        self.shared.has_unsaved_settings.load(Ordering::SeqCst)
    }

    /// Proposes a change and waits until it is applied on this node.
    ///
    /// # Errors
    /// See [`ProposeError`]. Also returns `Unknown` if the control plane stops in the meantime.
    pub async fn propose(&self, entry: ClusterEntry) -> Result<Applied, ProposeError> {
        self.commit(|answer| DriverCommand::Propose(entry, answer)).await
    }

    /// Commits a barrier. If the majority is lost, the surviving nodes first continue without it.
    ///
    /// # Errors
    /// See [`ClusterHandle::propose`].
    pub async fn recover(&self) -> Result<Applied, ProposeError> {
        self.commit(DriverCommand::Recover).await
    }

    async fn commit(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<Applied, ProposeError>>) -> DriverCommand,
    ) -> Result<Applied, ProposeError> {
        let (answer, answered) = oneshot::channel();
        if self.inputs.send(command(answer)).await.is_err() {
            return Err(ProposeError::Busy);
        }
        answered.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Contacts the node at a bus address, as for CLUSTER MEET. Completes when the live members know both nodes, or
    /// either node refuses.
    ///
    /// # Errors
    /// Returns an error if the attempt is refused or gets no reply, or if the control plane cannot accept the request.
    pub async fn meet(&self, address: BusAddress) -> Result<(), MeetError> {
        let (answer, answered) = oneshot::channel();
        self.inputs
            .send(DriverCommand::Meet(address, answer))
            .await
            .map_err(|_| MeetError::Stopped)?;
        answered.await.unwrap_or(Err(MeetError::Stopped))
    }

    /// Leaves the cluster and forms a single-node cluster, with a new node ID if one is given. The other nodes are not
    /// notified, so remove this node with [`ClusterEntry::NodeLeave`] first. Completes when the change is on disk, which
    /// never happens if the disk has failed or the node has halted.
    pub async fn reset(&self, node: Option<NodeId>, node_group: NodeGroupId) {
        let (answer, answered) = oneshot::channel();
        if self
            .inputs
            .send(DriverCommand::Reset(node, node_group, answer))
            .await
            .is_ok()
        {
            let _ = answered.await;
        }
    }

    /// Reports this node's replication offset and readiness. Call this several times per `failover_ms`. Also call it as
    /// soon as the node starts or stops having a complete data set.
    pub fn report(&self, report: DataPlaneReport) {
        self.shared.reports.lock().data = Some((report, monotonic_ms()));
    }

    /// Reports this node's settings that decide failovers.
    pub fn set_profile(&self, profile: FailoverProfile) {
        self.shared.reports.lock().profile = Some(profile);
    }

    /// Reports whether this node is unable to answer clients.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.shared.reports.lock().is_stalled = Some(is_stalled);
    }

    /// Updates this node's addresses.
    pub fn set_endpoint(&self, endpoint: Endpoint) {
        let _ = self.inputs.try_send(DriverCommand::Endpoint(endpoint));
    }

    /// Sends a pub/sub message to all other nodes. If `sharded` is true, sends it only within this node's group. As in
    /// Redis, the message may be lost if a node is unreachable or too slow.
    pub fn publish(&self, channel: &[u8], message: &[u8], sharded: bool) {
        self.publisher.publish(channel, message, sharded);
    }

    /// Returns the handle for requests to and from other nodes.
    pub fn calls(&self) -> &BusCalls {
        &self.calls
    }

    /// Returns the handle for links to and from other nodes.
    pub fn links(&self) -> &BusLinks {
        &self.links
    }

    /// Returns `true` if publishers should be throttled because other nodes have not yet accepted earlier messages.
    pub fn is_congested(&self) -> bool {
        self.publisher.is_congested()
    }

    /// Asks this node's primary for a manual failover. `offset` is this node's replication offset. The request may be
    /// lost, so repeat it until the view shows the failover.
    pub fn manual_failover(&self, epoch: u64, offset: u64, is_indexing: bool) {
        let _ = self
            .inputs
            .try_send(DriverCommand::ManualFailover(epoch, offset, is_indexing));
    }

    /// Updates the limits. The request may be dropped, so repeat it periodically.
    pub fn set_limits(&self, limits: ConsensusLimits) {
        let _ = self.inputs.try_send(DriverCommand::Limits(limits));
    }

    /// Sets the seed addresses that this node contacts while it is looking for a cluster. The request may be dropped.
    pub fn seek(&self, seeds: Seeds) {
        let _ = self.inputs.try_send(DriverCommand::Seeds(seeds));
    }

    /// Asks one of this primary's replicas to take over. The request may be lost.
    pub fn offer(&self, to: NodeId) {
        let _ = self.inputs.try_send(DriverCommand::Offer(to));
    }

    /// Hands the Raft leadership to another node before shutdown. Does nothing if this node is not the leader. Repeat
    /// the call until [`ClusterHandle::status`] shows that the leader has changed.
    pub fn step_down(&self) {
        let _ = self.inputs.try_send(DriverCommand::StepDown);
    }

    /// Returns the status of the Raft group.
    pub fn status(&self) -> ConsensusStatus {
        self.shared.status.lock().clone()
    }

    /// Returns information about another node.
    pub fn peer(&self, node: NodeId) -> Peer {
        let seen = self
            .shared
            .peers
            .seen
            .lock()
            .get(&node)
            .cloned()
            .unwrap_or_default();
        let raft_id = self
            .shared
            .view
            .get()
            .state
            .nodes
            .get(&node)
            .map(|node| node.raft_id);
        let offset = raft_id.and_then(|id| self.shared.peers.offsets.lock().get(&id).copied());
        let readable = self.shared.peers.readable.lock();
        Peer {
            last_contact_ms: seen.last_contact_ms,
            down: self.shared.peers.down.lock().contains(&node),
            readable: readable.as_ref().map(|readable| readable.contains(&node)),
            offset: offset.unwrap_or(0),
            outbound_ms: seen.address.and_then(|at| self.shared.peers.open_since(&at)),
            inbound_ms: seen.inbound,
            queued_bytes: seen.queued_bytes.load(Ordering::Relaxed),
        }
    }

    /// Returns the nodes that the leader considers dead.
    pub fn down_nodes(&self) -> Vec<NodeId> {
        self.shared.peers.down.lock().clone()
    }

    /// Returns `true` while the log cannot be written. This node takes no part in consensus during that time.
    pub fn is_log_failing(&self) -> bool {
        self.shared.is_log_failing.load(Ordering::Relaxed)
    }

    /// Returns the bus counters since startup, in this order: sent messages, received messages, dropped messages,
    /// refused connections.
    pub fn traffic(&self) -> [u64; 4] {
        let peers = &self.shared.peers;
        [&peers.sent, &peers.received, &peers.dropped, &peers.refused].map(|c| c.load(Ordering::Relaxed))
    }

    /// Returns the size of the messages that wait to be sent. A message for several peers counts once for each.
    pub fn queued_bytes(&self) -> usize {
        self.shared.peers.queued_bytes.load(Ordering::Relaxed) + self.publisher.waiting_bytes()
    }

    /// Stops the control plane, and waits until the log is written and its file is closed.
    pub fn stop(&self) {
        drop(self.stop.lock().take());
        for thread in std::mem::take(&mut *self.threads.lock()) {
            // A panic in the thread has already been reported.
            let _ = thread.join();
        }
    }
}
