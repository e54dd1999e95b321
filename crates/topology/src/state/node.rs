//! Replicated information about a node.
//!
//! Must not know: whether the node is alive. The leader tracks liveness and does not replicate it.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::ids::{NodeGroupId, NodeId, RaftId};

/// A node's addresses. They are updated when the node's `cluster-announce-*` settings change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Endpoint {
    /// IPv4 or IPv6 address as text. Empty while the node does not know its own address.
    pub ip: String,
    /// Plaintext client port, or 0 if there is none.
    pub port: u16,
    /// TLS client port, or 0 if there is none.
    pub tls_port: u16,
    /// Cluster bus port.
    pub bus_port: u16,
    /// The value of `cluster-announce-hostname`, or an empty string if it is not set.
    pub hostname: String,
    /// The address that IPv4 clients see instead of `ip`.
    pub client_ipv4: Option<Ipv4Addr>,
    /// The address that IPv6 clients see instead of `ip`.
    pub client_ipv6: Option<Ipv6Addr>,
    /// The port that clients see instead of `port`, or 0 if not set.
    pub client_port: u16,
    /// The TLS port that is announced to clients. If it is 0, `tls_port` is announced.
    pub client_tls_port: u16,
}

/// Maximum length of an address, in bytes. A DNS host name has at most 253 octets.
pub const MAX_ADDRESS_BYTES: usize = 255;

impl Endpoint {
    /// Returns `true` if the IP and host name are safe to include in the space-separated lines of CLUSTER NODES.
    pub fn is_valid(&self) -> bool {
        [&self.ip, &self.hostname].iter().all(|text| {
            text.len() <= MAX_ADDRESS_BYTES
                && text
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b".-_:%".contains(&b))
        })
    }
}

/// The settings of a node that decide failovers. They are replicated, because the leader needs them while the node is
/// down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailoverProfile {
    /// True if the node has an append-only file.
    pub has_aof: bool,
    /// True with `replication-acks none`.
    pub is_asynchronous: bool,
    /// True if `min-in-sync-replicas` is at least 1.
    pub needs_replica: bool,
    /// True if the node does not want to be promoted, by its configuration or because it is shutting down.
    pub declines_promotion: bool,
    /// The value of `cluster-primary-wait-time`, in ms. `u64::MAX` means forever.
    pub wait_ms: u64,
}

impl Default for FailoverProfile {
    /// Returns the profile of a node with the default configuration.
    fn default() -> Self {
        Self {
            has_aof: false,
            is_asynchronous: false,
            needs_replica: false,
            declines_promotion: false,
            wait_ms: 15_000,
        }
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node's ID.
    pub id: NodeId,
    /// The node's Raft member ID.
    pub raft_id: RaftId,
    /// The node's addresses.
    pub endpoint: Endpoint,
    /// The node group that the node belongs to, as primary or replica.
    pub node_group: NodeGroupId,
    /// True if the node is a Raft voter, false if it is a learner.
    pub voter: bool,
    /// The settings that decide failovers.
    pub profile: FailoverProfile,
}
