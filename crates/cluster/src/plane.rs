//! The server's interface to the cluster control plane. It is used to propose changes and wait for their commit, and
//! to check which peers are alive.
//!
//! Must not know: clients, commands, replies.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;

use holdfast_cluster_state::election::DataPlaneReport;
use holdfast_cluster_state::state::{
    Applied, ClusterEntry, ClusterState, Endpoint, FailoverProfile, Rejected,
};
use holdfast_cluster_state::{NodeId, Seeds};
use holdfast_engine::routing::ControlPlane;

/// The future result of a proposed change.
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, PlaneError>> + Send>>;

/// The reason why a cluster change failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlaneError {
    /// The cluster rejected the change. The text has the names of nodes in place of their IDs.
    #[error("ERR {1}")]
    Rejected(Rejected, String),
    /// The change was not committed and had no effect.
    #[error("CLUSTERDOWN {0}")]
    Unavailable(String),
    /// The change may or may not have been committed.
    #[error("ERR the change may or may not have been made: {0}")]
    Unknown(String),
    /// The change had no effect, and may succeed a moment later.
    #[error("TRYAGAIN {0}")]
    TryAgain(&'static str),
    /// Any other failure, with a message for the operator.
    #[error("ERR {0}")]
    Failed(String),
}

impl PlaneError {
    /// Creates the error for a rejected change, with the names that the nodes have in `state`.
    pub(crate) fn rejected(why: Rejected, state: &ClusterState) -> Self {
        let mut text = why.to_string();
        for id in state.nodes.keys() {
            if text.contains(id.as_str()) {
                text = text.replace(id.as_str(), &state.name_of(*id));
            }
        }
        Self::Rejected(why, text)
    }
}

/// The status of a peer as observed by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct PeerStatus {
    /// When the peer was last known to be alive, in Unix ms, or 0 if never.
    pub last_contact_ms: i64,
    /// True if the peer is considered dead.
    pub failed: bool,
    /// For how long this node has known that without interruption, in ms.
    pub failed_for_ms: u64,
    /// True if the peer is a Raft voter that may be down. It has been silent for longer than the failover time, but no
    /// leader is reachable to confirm the failure.
    pub suspected: bool,
    /// True if the peer is a replica that has not received its primary's data yet. Clients must not read from it.
    pub lacks_data: bool,
    /// True if there is a connection to the peer.
    pub linked: bool,
    /// The peer's last reported replication offset.
    pub offset: u64,
}

/// A cluster bus connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BusLink {
    /// The peer.
    pub node: NodeId,
    /// True if the peer opened the connection.
    pub inbound: bool,
    /// Creation time, in Unix ms.
    pub created_ms: i64,
    /// Size of the messages queued for sending.
    pub queued_bytes: usize,
}

/// The status of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct GroupStatus {
    /// `leader`, `follower`, `candidate` or `learner`.
    pub role: &'static str,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// Index of the last committed entry.
    pub committed: u64,
    /// Term and index of the last entry in this node's Raft log. If the cluster loses its majority, compare this pair
    /// across nodes: the node with the highest pair is the most up to date.
    pub last: (u64, u64),
    /// True if this node cannot write its Raft log because the disk is full or faulty.
    pub is_log_failing: bool,
    /// True during a change of the voters, while a majority of the former voters is needed too (joint consensus).
    pub is_joint: bool,
    /// The highest feature level that this node understands.
    pub feature_level: u32,
    /// True if a leader has checked that this process is not a copy of a running node.
    pub is_confirmed: bool,
    /// True if a cluster has ever removed this node. Its files may then have outdated keys.
    pub was_removed: bool,
    /// True while this node must not form a cluster, because it joins one or has to look for one.
    pub must_join: bool,
    /// True if this node is the first of its seeds, and has joined no other node's cluster.
    pub is_first_seed: bool,
    /// The reason why this node's view no longer follows the cluster, if a fault of this node is the cause.
    pub fault: Option<String>,
    /// The view has every change that was committed before this time, in monotonic ms. `None` until a leader has
    /// confirmed that.
    pub complete_as_of_ms: Option<u64>,
    /// Size of the messages that wait to be sent on the bus.
    pub queued_bytes: usize,
    /// Messages that the bus dropped instead of sending them.
    pub dropped: u64,
    /// Messages sent on the bus.
    pub sent: u64,
    /// Messages received on the bus.
    pub received: u64,
}

/// The whole interface to the control plane. It is a trait because tests replace Raft with a copy in memory.
pub trait ClusterControl: ControlPlane {
    /// Proposes a change. Completes when it has been committed and applied on this node.
    fn propose(&self, entry: ClusterEntry) -> Pending<Applied>;

    /// Commits a barrier. If a majority of the voters is lost, the nodes that this node can reach first continue
    /// without them, which discards the changes that only those voters had.
    fn recover(&self) -> Pending<Applied>;

    /// Contacts the node at the given address. Either that node joins this cluster, or this node joins the other
    /// cluster. A `bus_port` of 0 selects the default.
    fn meet(&self, ip: IpAddr, port: u16, bus_port: u16) -> Pending<()>;

    /// Sets the seed addresses through which a new node joins a cluster. This is best effort: the control plane may
    /// drop the request.
    fn seek(&self, seeds: Seeds);

    /// Leaves the cluster and starts a new single-node cluster, with a new node id if `hard` is set.
    fn reset(&self, hard: bool) -> Pending<()>;

    /// Returns the status of another node.
    fn peer(&self, node: NodeId) -> PeerStatus;

    /// Returns the nodes that are considered dead. Unlike [`Self::peer`] for each node, this costs nothing per live node.
    fn failed_nodes(&self) -> Vec<NodeId>;

    /// Returns the cluster bus connections.
    fn links(&self) -> Vec<BusLink>;

    /// Returns the status of the Raft group.
    fn group(&self) -> GroupStatus;

    /// Returns `true` while the users or settings in the view may not survive a restart. `WaitReason::Cluster` is woken
    /// when that ends.
    fn has_unsaved_settings(&self) -> bool;

    /// Reports the state of this node's data, and its settings that decide failovers. Call this several times per
    /// failover time.
    fn report(&self, report: DataPlaneReport, profile: FailoverProfile);

    /// Reports whether this node is unable to answer clients. A stalled primary is replaced if a replica can take over.
    /// Call this repeatedly.
    fn set_stalled(&self, is_stalled: bool);

    /// Records whether this node is about to flush the data of a node group that it has left. If it gets slots meanwhile, its
    /// lease does not count as valid, because its keys are outdated and the flush would delete new writes.
    fn set_flush_pending(&self, is_pending: bool);

    /// Returns the value of [`Self::set_flush_pending`].
    fn is_flush_pending(&self) -> bool;

    /// Asks this node's primary for a manual failover. `offset` is this node's log offset. One call is not enough: the
    /// caller must repeat the request for as long as it wants the failover. `is_indexing` is true while this node is
    /// rebuilding search indexes.
    fn manual_failover(&self, epoch: u64, offset: u64, is_indexing: bool);

    /// Sets the server's memory limit, in bytes, and the longest failover time, in ms.
    fn set_limits(&self, memory_bytes: u64, max_failover_ms: u64);

    /// Sends a message to subscribers on all other nodes. If `sharded` is set, it goes only to the nodes that serve the
    /// same slots as this node. Delivery is not guaranteed.
    fn publish(&self, channel: &[u8], message: &[u8], sharded: bool);

    /// Returns `true` if publishers should wait because other nodes have not yet consumed earlier messages.
    fn is_congested(&self) -> bool;

    /// Asks a replica to take over because this primary is shutting down. Must be called repeatedly.
    fn offer(&self, to: NodeId);

    /// Transfers Raft leadership before shutdown, if this node is the leader. Call this repeatedly until
    /// [`Self::group`] shows that this node no longer leads.
    fn step_down(&self);

    /// Changes this node's address and announces it to all nodes.
    fn set_endpoint(&self, endpoint: Endpoint);

    /// Stops the control plane at shutdown.
    fn stop(&self);
}
