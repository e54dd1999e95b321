//! The engine's inputs and outputs.
//!
//! Must not know: which component performs the I/O.

use holdfast_cluster_state::election::{DataPlaneReport, Verdict};
use holdfast_cluster_state::state::{
    Applied, ClusterChange, ClusterEntry, Endpoint, FailoverProfile, Rejected, View,
};
use holdfast_cluster_state::{BusAddress, NodeGroupId, NodeId, RaftId, Seeds};

use crate::codec::Malformed;
use crate::proto;

/// The part of a node's configuration that the control plane needs.
#[derive(Clone, Debug)]
pub struct ConsensusConfig {
    /// This node's addresses.
    pub endpoint: Endpoint,
    /// The time from the death of a primary until its slots are writable (see [`super::Timing`]).
    pub failover_ms: u64,
    /// Addresses for discovering other nodes.
    pub seeds: Seeds,
    /// Seed of this node's random choices.
    pub random: u64,
    /// Interval between snapshots, in log entries. The log is compacted after each snapshot.
    pub snapshot_every: u64,
    /// The highest feature level that this node understands.
    pub feature_level: u32,
}

/// The limits that can change while the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsensusLimits {
    /// The memory that the whole server may use, in bytes. The state and the log get fractions of it.
    pub memory_bytes: u64,
    /// The longest failover time to which a slow network may lead, in milliseconds.
    pub max_failover_ms: u64,
}

/// The reason why this node has stopped taking part in its cluster until it is restarted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HaltReason {
    /// Another process runs as the same node. The value is its address.
    #[error(
        "this node was started from a copy of the directory of the node at {0}, which is still running. Stop one of \
         them. To add a node, start it without a cluster-config-file"
    )]
    Copy(String),
    /// The cluster uses features that this node does not understand.
    #[error(
        "the cluster uses feature level {cluster}, but this node supports only level {own}. Upgrade this node, or raise \
         its cluster-feature-level"
    )]
    FeatureLevel {
        /// The cluster's level.
        cluster: u32,
        /// This node's level.
        own: u32,
    },
    /// A committed entry cannot be decoded.
    #[error("the cluster's log contains an entry that this node cannot read ({0})")]
    Unreadable(Malformed),
}

/// Identifier that matches a local proposal to its answer.
pub type Token = u64;

/// An event for the engine to process.
#[derive(Debug)]
pub enum ConsensusInput {
    /// A tick has passed ([`super::Timing::tick_ms`]).
    Tick,
    /// A message arrived on the bus. The sender has already been authorized.
    Message(Box<proto::Envelope>),
    /// The local node wants to change the state.
    Propose {
        /// Identifies the proposal. The answer carries the same token.
        token: Token,
        /// The change.
        entry: ClusterEntry,
    },
    /// Proposes a barrier. If no majority is left to commit it, the nodes that this node can reach continue without
    /// the others (CLUSTER FAILOVER TAKEOVER).
    Recover {
        /// Identifies the barrier. The answer carries the same token.
        token: Token,
    },
    /// Every [`Persist`] up to and including this sequence number is on disk.
    Persisted(u64),
    /// The server reports the state of its data set.
    Report {
        /// The state.
        report: DataPlaneReport,
        /// The time since the server has read it.
        age_ms: u64,
    },
    /// The server reports its settings that decide failovers.
    Profile(FailoverProfile),
    /// The server reports whether it is unable to answer clients.
    Stalled(bool),
    /// Replaces the limits. Until the first such input, memory is unlimited and the failover time does not adapt.
    Limits(ConsensusLimits),
    /// CLUSTER MEET.
    Meet(BusAddress),
    /// Replaces the configured seeds.
    Seeds(Seeds),
    /// CLUSTER RESET: leave the current cluster and form a single-node cluster.
    Reset {
        /// The new node ID, or `None` to keep the current ID (CLUSTER RESET SOFT).
        node: Option<NodeId>,
        /// The new node group ID.
        node_group: NodeGroupId,
    },
    /// This node's addresses changed.
    Endpoint(Endpoint),
    /// This replica asks its primary for a manual failover.
    ManualFailover {
        /// The node group's epoch.
        epoch: u64,
        /// This node's replication offset.
        offset: u64,
        /// True while this node is rebuilding search indexes.
        is_indexing: bool,
    },
    /// This primary is shutting down and asks a replica to take over.
    Offer {
        /// The replica.
        to: NodeId,
    },
    /// This node is shutting down and should transfer leadership if it is the leader. The caller repeats this input
    /// until the transfer is complete.
    StepDown,
}

/// A message to send. It may be lost.
#[derive(Debug, Clone)]
pub struct Outgoing {
    /// The destination address.
    pub to: BusAddress,
    /// The receiver, if it is known.
    pub node: Option<NodeId>,
    /// The message.
    pub envelope: proto::Envelope,
}

/// A write request. Requests must be written in sequence order, and [`ConsensusInput::Persisted`] reports their completion.
#[derive(Debug, Clone, Default)]
pub struct Persist {
    /// The sequence number.
    pub number: u64,
    /// True if the write must be durable against power failure before it is reported as complete.
    pub sync: bool,
    /// True to discard everything written so far and start a new log.
    pub reset: bool,
    /// Node metadata stored alongside the log.
    pub meta: Option<proto::NodeMeta>,
    /// Term, vote, commit index.
    pub hard_state: Option<proto::HardState>,
    /// A snapshot that replaces the stored one. If it was received from the leader, the stored log entries are obsolete
    /// too.
    pub snapshot: Option<proto::Snapshot>,
    /// True to discard all stored log entries. The log then starts right after the snapshot.
    pub clear_log: bool,
    /// Entries before this index may be dropped.
    pub compact_to: u64,
    /// Consecutive log entries to write. Existing entries at or after the first new index are replaced.
    pub entries: Vec<proto::LogEntry>,
}

/// The reason a proposal failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The proposal is invalid. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The proposal was not sent, because too many proposals are pending.
    #[error("too many proposals are waiting")]
    Busy,
    /// No majority answered in time. The proposal may still take effect.
    #[error("the cluster's majority did not answer")]
    Unknown,
    /// A recovery was refused, because it could displace the cluster that the nodes were copied from.
    #[error(
        "All reachable nodes were started from copies of their files, and the original cluster may still run. Stop them, \
         run 'holdfast fork-cluster --name NAME' on their cluster-config-files, and start them again. See \"A copy of a \
         whole cluster\" in docs/guide/cluster.md"
    )]
    OnlyCopies,
}

/// A notification for the local node.
#[derive(Clone, Debug, PartialEq)]
pub enum ConsensusEvent {
    /// Entries were applied.
    Changed {
        /// The log index.
        index: u64,
        /// The resulting changes.
        changes: Vec<ClusterChange>,
    },
    /// The whole state was replaced, because a snapshot arrived or the node joined or left a cluster.
    Replaced,
    /// The state was replaced by that of a recovery from a lost majority.
    Recovered,
    /// The answer to a proposal.
    Answer {
        /// The token that was submitted with the proposal.
        token: Token,
        /// The outcome.
        result: Result<Applied, ProposeError>,
    },
    /// The leader changed. `None` means that no leader is known.
    Leader(Option<NodeId>),
    /// CLUSTER MEET has succeeded: the node at the address is in this node's cluster, and the live members know both.
    Met {
        /// The requested address.
        with: BusAddress,
    },
    /// A request to join or merge clusters was refused. The refusal is permanent.
    JoinRefused {
        /// The peer's address.
        with: BusAddress,
        /// The reason for the refusal.
        reason: String,
    },
    /// This node is joining a cluster that replied once and then went silent. The cluster may already have admitted
    /// this node, so the node keeps retrying unless it is reset.
    JoinUnanswered {
        /// The address tried last.
        with: BusAddress,
    },
    /// A message was rejected because it is malformed or comes from another cluster.
    Refused(Malformed),
    /// The engine has stopped, and ignores all further input.
    Halted(HaltReason),
    /// This node has told another process to halt. The text names the process and the reason.
    Excluded(String),
    /// A leader has accepted this process as the node that it claims to be, or its copied log has caught up.
    Confirmed,
    /// This node has learned that its files are older than what the cluster has seen of it.
    Restored,
    /// There is no leader, and this node does not vote because its log is a copy and some nodes are missing.
    Abstaining,
    /// The process at this address belongs to a copy of the cluster that has a leader of its own. It is ignored.
    RivalLeader(BusAddress),
    /// This primary has had held slots for a while, because their previous owner is silent and may still serve them.
    AwaitingSlotLease,
    /// The failover time has adapted to this value, in milliseconds.
    FailoverTime(u64),
    /// The nodes that the leader considers dead.
    Down(Vec<NodeId>),
    /// This node has missed a list of dead nodes, so each of them may have been alive until now.
    MissedDownList,
    /// The replicas that hold their node group's data, according to the leader. Other replicas have no data yet.
    Readable(Vec<NodeId>),
    /// This leader has a new verdict for a node group whose primary does not serve.
    Election {
        /// The primary that does not serve.
        primary: NodeId,
        /// The verdict.
        verdict: Verdict,
    },
    /// The primary is shutting down and asks this replica to take over.
    Offer {
        /// The node group's current epoch.
        epoch: u64,
    },
    /// One of this primary's replicas requests a manual failover.
    ManualFailover {
        /// The replica.
        to: NodeId,
        /// The node group's current epoch.
        epoch: u64,
        /// The replica's replication offset.
        offset: u64,
        /// True while the replica is rebuilding search indexes.
        is_indexing: bool,
    },
}

/// Actions that the engine asks its caller to perform.
#[derive(Debug, Default)]
pub struct ConsensusOutput {
    /// Messages to send.
    pub messages: Vec<Outgoing>,
    /// Disk writes to perform.
    pub persist: Vec<Persist>,
    /// Events to deliver.
    pub events: Vec<ConsensusEvent>,
    /// A new view.
    pub view: Option<View>,
    /// This primary's leases, or `None` if they are unchanged.
    pub leases: Option<Leases>,
}

/// The ends of a primary's leases, in milliseconds on the caller's clock. 0 means that there is no lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leases {
    /// The end of the slot lease.
    pub slots_until_ms: u64,
    /// The time until which the primary has both leases, and may serve.
    pub both_until_ms: u64,
}

/// State loaded from disk.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// Node metadata stored alongside the log, or `None` on the first start.
    pub meta: Option<proto::NodeMeta>,
    /// Term, vote, commit index.
    pub hard_state: Option<proto::HardState>,
    /// The newest snapshot.
    pub snapshot: Option<proto::Snapshot>,
    /// The log entries in index order, without gaps.
    pub entries: Vec<proto::LogEntry>,
    /// Identifies the file that the state was read from. A copy of the file has another value.
    pub file_id: u64,
    /// Identifies the running kernel and the file's device. The file's lock excludes only processes with the same value.
    pub mount_id: u64,
}

/// Randomly generated IDs for a node's first start.
#[derive(Clone, Copy, Debug)]
pub struct Founding {
    /// The node ID.
    pub node: NodeId,
    /// The node group ID.
    pub node_group: NodeGroupId,
    /// Wall-clock creation time, in milliseconds. When two nodes meet, the younger joins the older.
    pub created_ms: u64,
}

/// Control plane status, for INFO and CLUSTER INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsensusStatus {
    /// The Raft role: `leader`, `follower`, `candidate` or `learner`.
    pub role: &'static str,
    /// The current term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Index of the last log entry.
    pub last_index: u64,
    /// Term of the last log entry.
    pub last_term: u64,
    /// Index of the last committed entry.
    pub commit_index: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Number of voters.
    pub voters: usize,
    /// This node's Raft member ID.
    pub raft_id: RaftId,
    /// True if this node has heard from a leader within the election timeout.
    pub in_contact: bool,
    /// Number of rejected bus messages.
    pub refused: u64,
    /// Number of proposals awaiting an answer.
    pub pending: usize,
    /// The failover time in use, in milliseconds. It is above the configured one if the network is slow.
    pub failover_ms: u64,
    /// True if a leader has accepted this process as the node that it claims to be, and a copied log has caught up.
    pub is_confirmed: bool,
    /// True if a cluster has ever removed this node. Its files may then have outdated keys.
    pub was_removed: bool,
    /// True while this node must not form a cluster, because it joins one or has to look for one.
    pub must_join: bool,
    /// True if this node is the first of its seeds, and has joined no other node's cluster.
    pub is_first_seed: bool,
    /// True if this node cannot apply committed entries, because it cannot write them to its log.
    pub is_stale: bool,
    /// True during a change of the voters, while a majority of the former voters is needed too (joint consensus).
    pub is_joint: bool,
    /// The reason why the engine has stopped, if it has.
    pub halted: Option<HaltReason>,
    /// The state has every change that was committed before this time, in ms on the caller's clock. `None` until a
    /// leader has confirmed that.
    pub complete_as_of_ms: Option<u64>,
}
