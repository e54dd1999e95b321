//! The replicated cluster state and the entries that change it.
//!
//! ```text
//! node.rs node_group.rs migration.rs   the data model        outcome.rs     changes and rejection reasons
//! entry.rs                        log entries           apply/         validates and applies entries, by topic
//! view.rs                         one node's view       invariants.rs  invariants after every entry
//! dropping.rs                     decides whether data may be dropped
//! former.rs                       roles and slots from a former Redis Cluster
//! intent.rs                       the stated shape, and the changes under way
//! lineage.rs                      the replication histories of a node group
//! fork.rs                         the origin of a cluster that was made from copies of another
//! patch.rs                        small edits of large definitions
//! ```
//!
//! This module is pure and deterministic: the same entries produce the same state on every node.
//!
//! Must not know: clocks, randomness, Raft, sockets, node liveness.

mod apply;
mod dropping;
mod entry;
mod fork;
mod former;
mod intent;
mod invariants;
mod lineage;
mod migration;
mod node;
mod node_group;
mod outcome;
mod patch;
mod view;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

pub use dropping::{DropRefusal, Dropped, Observed};
pub use entry::{ClusterEntry, FailoverKind, Fence, MemberChange, Newcomer, is_deleted_user};
pub use fork::{Fork, ForkName};
pub use former::{Former, FormerCluster};
pub use intent::{Departure, DepartureCause, Intent, Shape};
pub use lineage::{Branch, DataPosition, Handover, HistoryId, Lineage, MAX_BRANCHES};
pub use migration::{MAX_MIGRATIONS, Migration, MigrationPhase, OpenSlot, REMEMBERED_MIGRATIONS};
pub use node::{Endpoint, FailoverProfile, MAX_ADDRESS_BYTES, Node, Placement, Voting};
pub use node_group::NodeGroup;
pub use outcome::{Applied, ClusterChange, Rejected};
pub use patch::Piece;
pub use view::{Route, View, ViewCell, ViewReader};

use crate::ids::{ClusterId, MigrationId, NodeGroupId, NodeId, RaftId};
use crate::level::{Feature, NEWEST_FEATURE_LEVEL};
use crate::slots::{SLOTS, SlotSet};

/// Maximum number of nodes in a cluster.
pub const MAX_NODES: usize = 2000;
/// Maximum size, in bytes, of one user's rules, one library, one setting, or the search definitions that one log entry
/// sets.
pub const MAX_BLOB_BYTES: usize = 16 << 20;
/// Maximum number of libraries, of settings and of definitions. Each kind is counted separately.
pub const MAX_BLOBS: usize = 10_000;
/// Maximum number of users, including deleted ones.
pub const MAX_USER_NAMES: usize = 100_000;
/// Maximum total size of all search definitions, in bytes.
pub const MAX_DEFINITIONS_BYTES: usize = 64 << 20;
/// Maximum total size of all users, libraries, settings and search definitions, in bytes. A snapshot of the state must
/// fit into one bus message.
pub const MAX_STATE_BYTES: usize = 128 << 20;
/// The name under which the bus's member key is stored among the cluster-wide settings. It is not a directive.
pub const MEMBER_KEY: &str = "bus member key";

/// A sliding window that records which of a node's proposals have been applied. It holds the highest proposal number
/// and a bitmap of the last 64 numbers.
///
/// A node resends a proposal if the answer is lost. The window prevents such a proposal from being applied twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Window {
    /// The highest proposal number that has been applied.
    pub last: u64,
    /// Bitmap in which bit `n` is set if proposal `last - n` was applied.
    pub bits: u64,
}

/// The state replicated on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// Index of the last applied entry.
    pub index: u64,
    /// The counter that generates node group epochs (cluster_current_epoch).
    pub epoch: u64,
    /// Number of failovers that may have lost acknowledged writes ([`FailoverKind::Lossy`]).
    pub lossy_failovers: u64,
    /// Number of failovers other than [`FailoverKind::Manual`]. They may have lost writes that did not wait for replicas.
    pub unplanned_failovers: u64,
    /// Number of nodes that have ever been removed. It tells a node that it has missed a removal.
    pub removed_nodes: u64,
    /// 0 until the first recovery from a lost majority. Each recovery raises it. A state with a higher era replaces a
    /// state with a lower one.
    pub era: u64,
    /// `Some` if this cluster was made from copies of another cluster's files.
    pub fork: Option<Fork>,
    /// The feature level, which all members understand. It never decreases.
    pub feature_level: u32,
    /// The cluster's members.
    pub nodes: BTreeMap<NodeId, Node>,
    /// All node groups, including those without slots.
    pub node_groups: BTreeMap<NodeGroupId, NodeGroup>,
    /// The slots that CLUSTER SETSLOT has put in the MIGRATING or IMPORTING state.
    pub open_slots: BTreeMap<u16, OpenSlot>,
    /// The atomic slot migrations that are in progress.
    pub migrations: BTreeMap<MigrationId, Migration>,
    /// Recently finished migrations, oldest first.
    pub finished_migrations: VecDeque<Migration>,
    /// Rules of cluster-wide users, by name. This crate does not parse them, apart from [`is_deleted_user`].
    pub acl: BTreeMap<Bytes, Bytes>,
    /// Function library code, by name.
    pub functions: BTreeMap<Bytes, Bytes>,
    /// Log index of the last change to the function libraries, or 0 before the first change. Until the first change,
    /// nodes keep the libraries from their own files.
    pub functions_index: u64,
    /// Cluster-wide configuration directives.
    pub settings: BTreeMap<String, Bytes>,
    /// The definitions of search indexes, aliases and dictionaries, by name. This crate does not parse them.
    pub definitions: BTreeMap<Bytes, Bytes>,
    /// Log index of the last change to the definitions, or 0 before the first change.
    pub definitions_index: u64,
    /// The nodes' original roles, while a Redis Cluster is being converted to Holdfast. Cleared when the conversion is
    /// complete.
    pub former: FormerCluster,
    /// Rises with each entry that changes this state, at least to its index. See [`ClusterEntry::Guarded`].
    pub revision: u64,
    /// The stated shape, and the changes under way.
    pub intent: Intent,
    /// The nodes that were removed automatically because they were down, oldest first. They may join again.
    pub replaced: Vec<NodeId>,
    /// Each node's recently applied proposal numbers, for detecting duplicates.
    pub windows: BTreeMap<RaftId, Window>,
    /// The owner of each slot, as a node group number. 0 means unassigned.
    owners: Box<[u16]>,
    /// Node group IDs by number.
    numbers: BTreeMap<u16, NodeGroupId>,
    /// Node IDs by Raft ID.
    rafts: BTreeMap<RaftId, NodeId>,
}

impl ClusterState {
    /// Creates a cluster without nodes.
    pub fn empty(cluster: ClusterId) -> Self {
        Self {
            cluster,
            index: 0,
            epoch: 0,
            lossy_failovers: 0,
            unplanned_failovers: 0,
            removed_nodes: 0,
            era: 0,
            fork: None,
            feature_level: 1,
            nodes: BTreeMap::new(),
            node_groups: BTreeMap::new(),
            open_slots: BTreeMap::new(),
            migrations: BTreeMap::new(),
            finished_migrations: VecDeque::new(),
            acl: BTreeMap::new(),
            functions: BTreeMap::new(),
            functions_index: 0,
            settings: BTreeMap::new(),
            definitions: BTreeMap::new(),
            definitions_index: 0,
            former: FormerCluster::default(),
            revision: 0,
            intent: Intent::default(),
            replaced: Vec::new(),
            windows: BTreeMap::new(),
            owners: vec![0; usize::from(SLOTS)].into_boxed_slice(),
            numbers: BTreeMap::new(),
            rafts: BTreeMap::new(),
        }
    }

    /// Creates a cluster in which `founder` is the only node and the only voter. Every node starts in its own
    /// single-node cluster.
    ///
    /// # Errors
    /// Returns an error if the founder's address or slots are invalid.
    pub fn founded(cluster: ClusterId, founder: Newcomer) -> Result<Self, Rejected> {
        let mut state = Self::empty(cluster);
        state.feature_level = NEWEST_FEATURE_LEVEL;
        let id = founder.id;
        state.apply(1, &ClusterEntry::NodeJoin(founder))?;
        state.apply(1, &ClusterEntry::SetVoters { voters: vec![id] })?;
        Ok(state)
    }

    /// Inserts a node while restoring a snapshot.
    pub fn put_node(&mut self, node: Node) {
        self.rafts.insert(node.raft_id, node.id);
        self.nodes.insert(node.id, node);
    }

    /// Inserts a node group and its slots while restoring a snapshot.
    pub fn put_node_group(&mut self, node_group: NodeGroup, slots: &SlotSet) {
        for slot in slots.iter() {
            self.owners[usize::from(slot)] = node_group.number;
        }
        self.numbers.insert(node_group.number, node_group.id);
        self.node_groups.insert(node_group.id, node_group);
    }

    /// Returns the node group that owns a slot.
    pub fn owner(&self, slot: u16) -> Option<&NodeGroup> {
        let number = *self.owners.get(usize::from(slot))?;
        self.node_group_by_number(number)
    }

    /// Looks up a node group by its number. The table of slot owners refers to node groups by these numbers.
    pub fn node_group_by_number(&self, number: u16) -> Option<&NodeGroup> {
        self.numbers.get(&number).and_then(|id| self.node_groups.get(id))
    }

    /// Returns a node group's slots.
    pub fn slots_of(&self, node_group: NodeGroupId) -> SlotSet {
        let Some(number) = self
            .node_groups
            .get(&node_group)
            .map(|node_group| node_group.number)
        else {
            return SlotSet::new();
        };
        (0..SLOTS)
            .filter(|slot| self.owners[usize::from(*slot)] == number)
            .collect()
    }

    /// Returns the slots of every node group, in one pass over the table.
    pub fn slots_by_node_group(&self) -> BTreeMap<NodeGroupId, SlotSet> {
        let mut all: BTreeMap<NodeGroupId, SlotSet> = BTreeMap::new();
        let mut slots = 0..SLOTS;
        for run in self.owners.chunk_by(|one, other| one == other) {
            let run_slots = slots.by_ref().take(run.len());
            match self.numbers.get(&run[0]) {
                Some(id) => run_slots.for_each({
                    let set = all.entry(*id).or_default();
                    |slot| set.insert(slot)
                }),
                None => run_slots.for_each(drop),
            }
        }
        all
    }

    /// Returns each node group that owns slots, with its first slot.
    pub fn first_slots(&self) -> BTreeMap<NodeGroupId, u16> {
        let (mut first_slots, mut slot) = (BTreeMap::new(), 0);
        for run in self.owners.chunk_by(|one, other| one == other) {
            if let Some(id) = self.numbers.get(&run[0]) {
                first_slots.entry(*id).or_insert(slot);
            }
            // A run has at most SLOTS entries, so its length fits in a u16.
            slot += run.len() as u16;
        }
        first_slots
    }

    /// Returns the number of assigned slots (cluster_slots_assigned).
    pub fn assigned(&self) -> usize {
        self.owners.iter().filter(|number| **number != 0).count()
    }

    /// Returns `true` if the node group owns any slots.
    pub fn has_slots(&self, node_group: NodeGroupId) -> bool {
        self.node_groups
            .get(&node_group)
            .is_some_and(|node_group| self.owners.contains(&node_group.number))
    }

    /// Iterates over the slots that a node group imports key by key, in ascending order.
    pub fn imported_slots(&self, node_group: NodeGroupId) -> impl Iterator<Item = u16> {
        let marks = self.open_slots.iter();
        marks.filter_map(move |(slot, marks)| marks.importers.contains(&node_group).then_some(*slot))
    }

    /// Returns `true` if a node group owns slots or imports any key by key, so that it may have keys that no other has.
    pub fn may_have_keys(&self, node_group: NodeGroupId) -> bool {
        self.has_slots(node_group) || self.imported_slots(node_group).next().is_some()
    }

    /// Returns the node group that a node belongs to.
    pub fn node_group_of(&self, node: NodeId) -> Option<&NodeGroup> {
        self.node_groups.get(&self.nodes.get(&node)?.node_group)
    }

    /// Returns a member's name, or the ID of any other node. If members share the name, adds the start of the ID.
    pub fn name_of(&self, id: NodeId) -> String {
        let Some(name) = self.nodes.get(&id).map(Node::name) else {
            return id.to_string();
        };
        if self.nodes_named(&name).len() > 1 {
            return format!("{name} ({:.8})", id.as_str());
        }
        name
    }

    /// Returns the members with this ID or name. A node that has lost its files shares its name with its former ID.
    pub fn nodes_named(&self, name: &str) -> Vec<&Node> {
        match NodeId::parse(name) {
            Some(id) => Vec::from_iter(self.nodes.get(&id)),
            None => self.nodes.values().filter(|node| node.name() == name).collect(),
        }
    }

    /// Returns `true` if the node is the primary of its node group.
    pub fn is_primary(&self, node: NodeId) -> bool {
        self.node_group_of(node)
            .is_some_and(|node_group| node_group.primary == node)
    }

    /// Returns the node with this Raft ID.
    pub fn node_of_raft(&self, raft_id: RaftId) -> Option<&Node> {
        self.nodes.get(self.rafts.get(&raft_id)?)
    }

    /// Returns `true` if this cluster is a fork whose nodes have not yet agreed on one of their states.
    pub fn is_forming_fork(&self) -> bool {
        self.fork.as_ref().is_some_and(|fork| fork.is_forming)
    }

    /// Returns `true` if all members understand the feature.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }

    /// Returns `true` if any member has a standalone port.
    pub fn has_standalone_port(&self) -> bool {
        let mut endpoints = self.nodes.values().map(|node| &node.endpoint);
        endpoints.any(|endpoint| endpoint.standalone_port != 0 || endpoint.standalone_tls_port != 0)
    }

    /// Iterates over the voters.
    pub fn voters(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.voter)
    }

    /// Returns the slot owner table: a node group number for each slot, or 0 if unassigned.
    #[inline]
    pub fn owners(&self) -> &[u16] {
        &self.owners
    }
}
