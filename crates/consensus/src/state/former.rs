//! What nodes were in a Redis Cluster before: what a cluster begins with whose nodes have taken the place of that one's.
//! Must not know: files.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::slots::SlotSet;

/// What a node was.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Former {
    /// The config epoch of the slots: of two nodes that claim a slot, the one with the higher epoch had it last.
    pub epoch: u64,
    /// The slots that it served, or its primary did as far as it knows.
    pub slots: SlotSet,
    /// The primary that it followed.
    pub primary: Option<NodeId>,
    /// Keys that it has now.
    pub keys: u64,
    /// Slots that were on their way from it to others.
    pub leaving: BTreeMap<u16, NodeId>,
    /// Slots that were on their way to it.
    pub arriving: BTreeSet<u16>,
}

/// What is known of the former cluster, until roles and slots are as they were there. Empty afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct FormerCluster {
    /// Nodes that have told what they were.
    pub told: BTreeMap<NodeId, Former>,
    /// Nodes that those have known, and that have not told yet.
    pub awaited: BTreeSet<NodeId>,
    /// Nodes that nobody waits for (CLUSTER FORGET).
    pub given_up: BTreeSet<NodeId>,
}

impl FormerCluster {
    /// Nobody has told anything, or all is as it was.
    pub fn is_empty(&self) -> bool {
        self.told.is_empty() && self.awaited.is_empty()
    }
}
