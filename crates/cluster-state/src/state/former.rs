//! The roles and slots that nodes had in a Redis Cluster. They become the initial state of the converted cluster.
//!
//! Must not know: files.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::slots::SlotSet;

/// A node's role and slots in the former Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Former {
    /// The config epoch of the slots. If two nodes claim a slot, the node with the higher epoch owned it more recently.
    pub epoch: u64,
    /// The slots that the node served. For a replica, these are the last known slots of its primary.
    pub slots: SlotSet,
    /// The primary that the node replicated from.
    pub primary: Option<NodeId>,
    /// Number of keys that the node has now.
    pub keys: u64,
    /// Slots that the node was migrating, with their targets.
    pub leaving: BTreeMap<u16, NodeId>,
    /// Slots that the node was importing in the former Redis Cluster.
    pub arriving: BTreeSet<u16>,
}

/// The nodes' reports about the former Redis Cluster. They are discarded once the roles and slots have been restored.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct FormerCluster {
    /// The reports received so far, by node.
    pub reports: BTreeMap<NodeId, Former>,
    /// Members of the former Redis Cluster that have not reported their role yet.
    pub awaited: BTreeSet<NodeId>,
    /// Former members that were removed with CLUSTER FORGET. The cluster no longer waits for their reports.
    pub given_up: BTreeSet<NodeId>,
}

impl FormerCluster {
    /// Returns `true` if no conversion from Redis Cluster is in progress: either no node has reported its former role
    /// yet, or the conversion has finished.
    pub fn is_empty(&self) -> bool {
        self.reports.is_empty() && self.awaited.is_empty()
    }
}
