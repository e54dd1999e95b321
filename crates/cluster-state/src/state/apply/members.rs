//! Applies membership changes: joins, removals, new addresses and new voters.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterChange, ClusterState, NodeId, Outcome, Rejected};
use crate::state::{Endpoint, MAX_NODES, Newcomer, Node, NodeGroup};
use crate::state::{FailoverProfile, Lineage};

impl ClusterState {
    /// Adds a node. Does nothing if the node has already joined with the same Raft ID. Rejects the join if the node ID
    /// is already in use with a different Raft ID.
    pub(super) fn join(&mut self, newcomer: &Newcomer) -> Outcome {
        if let Some(known) = self.nodes.get(&newcomer.id) {
            return if known.raft_id == newcomer.raft_id {
                Ok(Vec::new())
            } else {
                Err(Rejected::StillMember(newcomer.id))
            };
        }
        if newcomer.raft_id == 0 || self.node_of_raft(newcomer.raft_id).is_some() {
            return Err(Rejected::Taken(format!("raft member {}", newcomer.raft_id)));
        }
        if self.node_groups.contains_key(&newcomer.node_group) {
            return Err(Rejected::Taken(newcomer.node_group.to_string()));
        }
        if !newcomer.endpoint.is_valid() {
            return Err(Rejected::InvalidAddress);
        }
        if self.nodes.len() >= MAX_NODES {
            return Err(Rejected::Limit("nodes of a cluster"));
        }
        if !newcomer.slots.is_empty() && !self.former.is_empty() {
            return Err(Rejected::HadSlots);
        }
        if let Some(slot) = newcomer.slots.iter().find(|slot| self.owner(*slot).is_some()) {
            return Err(Rejected::SlotBusy(slot));
        }
        self.add_node_group(newcomer.node_group, newcomer.id);
        self.put_node(Node {
            id: newcomer.id,
            raft_id: newcomer.raft_id,
            endpoint: newcomer.endpoint.clone(),
            node_group: newcomer.node_group,
            voter: false,
            profile: FailoverProfile::default(),
        });
        let mut changes = vec![ClusterChange::Joined(newcomer.id)];
        if !newcomer.slots.is_empty() {
            self.give(&newcomer.slots, Some(newcomer.node_group), &mut changes);
        }
        Ok(changes)
    }

    /// Removes a node. A primary must have no replicas, and neither own nor import slots. The only voter cannot leave.
    pub(super) fn leave(&mut self, id: NodeId) -> Outcome {
        let node = self.node(id)?;
        if self.nodes.len() == 1 {
            return Err(Rejected::LastNode);
        }
        if node.voter && self.voters().count() == 1 {
            return Err(Rejected::InvalidVoters);
        }
        let (raft_id, node_group) = (node.raft_id, self.node_group(node.node_group)?);
        if node_group.primary == id {
            self.ensure_serves_no_keys(node_group)?;
            if !node_group.replicas.is_empty() {
                return Err(Rejected::HasReplicas(id));
            }
        }
        self.remove_from_node_group(id);
        self.nodes.remove(&id);
        self.removed_nodes = self.removed_nodes.saturating_add(1);
        self.rafts.remove(&raft_id);
        self.windows.remove(&raft_id);
        let mut changes = vec![ClusterChange::Left(id, raft_id)];
        if self.former.reports.remove(&id).is_some() {
            self.former.given_up.insert(id);
        } else if self.former.awaited.contains(&id) {
            changes.extend(self.give_up(id)?);
        }
        Ok(changes)
    }

    pub(super) fn node_info(&mut self, id: NodeId, endpoint: &Endpoint) -> Outcome {
        if !endpoint.is_valid() {
            return Err(Rejected::InvalidAddress);
        }
        let node = self.nodes.get_mut(&id).ok_or(Rejected::UnknownNode(id))?;
        if node.endpoint == *endpoint {
            return Ok(Vec::new());
        }
        node.endpoint = endpoint.clone();
        Ok(vec![ClusterChange::Moved(id)])
    }

    pub(super) fn set_voters(&mut self, voters: &[NodeId]) -> Outcome {
        let set: BTreeSet<NodeId> = voters.iter().copied().collect();
        if set.is_empty() || set.len() != voters.len() {
            return Err(Rejected::InvalidVoters);
        }
        if let Some(unknown) = set.iter().find(|id| !self.nodes.contains_key(id)) {
            return Err(Rejected::UnknownNode(*unknown));
        }
        let mut changes = Vec::new();
        for node in self.nodes.values_mut() {
            let voter = set.contains(&node.id);
            if node.voter != voter {
                node.voter = voter;
                changes = vec![ClusterChange::Voters];
            }
        }
        Ok(changes)
    }

    pub(super) fn raise_level(&mut self, level: u32) -> Vec<ClusterChange> {
        if level <= self.feature_level {
            return Vec::new();
        }
        self.feature_level = level;
        vec![ClusterChange::FeatureLevel(level)]
    }

    /// Adds a node group with the smallest free number. The caller must have checked that the ID is unused.
    pub(super) fn add_node_group(&mut self, id: crate::ids::NodeGroupId, primary: NodeId) {
        // Fast path: if the numbers in use are exactly 1 to n, the first free number is n + 1.
        let dense = self.numbers.len() as u16;
        let is_dense = self
            .numbers
            .last_key_value()
            .is_none_or(|(last, _)| *last == dense);
        let from = if is_dense { dense + 1 } else { 1 };
        let number = (from..=u16::MAX)
            .find(|number| !self.numbers.contains_key(number))
            .expect("there are at most MAX_NODES shards");
        let epoch = self.next_epoch();
        self.numbers.insert(number, id);
        self.node_groups.insert(
            id,
            NodeGroup {
                id,
                number,
                primary,
                replicas: BTreeSet::new(),
                in_sync: BTreeSet::new(),
                was_protected: false,
                epoch,
                incarnation: 0,
                lineage: Lineage::default(),
            },
        );
    }

    /// Checks that a node group can be removed without a loss of keys: it neither owns nor imports a slot.
    pub(super) fn ensure_serves_no_keys(&self, node_group: &NodeGroup) -> Result<(), Rejected> {
        if self.has_slots(node_group.id) {
            return Err(Rejected::HasSlots(node_group.primary));
        }
        match self.imported_slots(node_group.id).next() {
            Some(slot) => Err(Rejected::ImportsSlot(node_group.primary, slot)),
            None => Ok(()),
        }
    }

    /// Removes a node from its node group. If the node was the primary, also removes the group; the caller must have
    /// checked that the group has no other members, and passes [`Self::ensure_serves_no_keys`].
    pub(super) fn remove_from_node_group(&mut self, id: NodeId) {
        let Some(node_group_id) = self.nodes.get(&id).map(|node| node.node_group) else {
            return;
        };
        let Some(node_group) = self.node_groups.get_mut(&node_group_id) else {
            return;
        };
        node_group.replicas.remove(&id);
        node_group.in_sync.remove(&id);
        if node_group.primary == id {
            let number = node_group.number;
            self.node_groups.remove(&node_group_id);
            self.numbers.remove(&number);
            self.forget_marks(node_group_id);
        }
    }

    /// Cancels a removed node group's migrations, and clears the MIGRATING states that refer to it.
    fn forget_marks(&mut self, gone: crate::ids::NodeGroupId) {
        let running: Vec<_> = self
            .migrations
            .values()
            .filter(|migration| migration.to == gone || migration.from == gone)
            .map(|migration| migration.id)
            .collect();
        for id in running {
            self.end_migration(
                id,
                crate::state::MigrationPhase::Cancelled("the shard is gone".to_owned()),
            );
        }
        let marks = std::mem::take(&mut self.open_slots);
        self.open_slots = marks
            .into_iter()
            .filter_map(|(slot, mut mark)| {
                mark.migrating_to = mark.migrating_to.filter(|node_group| *node_group != gone);
                (mark != Default::default()).then_some((slot, mark))
            })
            .collect::<BTreeMap<_, _>>();
    }
}
