//! Applies entries that change a node's role (primary or replica) or decide later failovers.

use super::{ClusterChange, ClusterState, Fence, NodeGroupId, NodeId, Outcome, Rejected};
use crate::state::{DataPosition, FailoverKind, FailoverProfile, Handover, HistoryId, MigrationPhase};

impl ClusterState {
    pub(super) fn set_replica(&mut self, node: NodeId, primary: NodeId) -> Outcome {
        if node == primary {
            return Err(Rejected::SameNode);
        }
        let old = self.node_group(self.node(node)?.node_group)?.clone();
        let target = self.primary_node_group(primary)?.id;
        if old.id == target {
            return if old.primary == node {
                Err(Rejected::SameNode)
            } else {
                Ok(Vec::new())
            };
        }
        let moved: Vec<NodeId> = if old.primary == node {
            self.ensure_serves_no_keys(&old)?;
            old.members().collect()
        } else {
            vec![node]
        };
        // Iterate in reverse, so that the replicas leave the old node group before its primary does. The group is
        // deleted when its primary leaves.
        for member in moved.iter().rev() {
            self.remove_from_node_group(*member);
        }
        for member in &moved {
            if let Some(node_group) = self.node_groups.get_mut(&target) {
                node_group.replicas.insert(*member);
            }
            if let Some(node) = self.nodes.get_mut(member) {
                node.node_group = target;
            }
        }
        Ok(moved.into_iter().map(ClusterChange::Role).collect())
    }

    pub(super) fn detach(&mut self, node: NodeId, node_group: NodeGroupId) -> Outcome {
        let old = self.node_group(self.node(node)?.node_group)?;
        if old.primary == node {
            return Err(Rejected::NotReplica(node));
        }
        if self.node_groups.contains_key(&node_group) {
            return Err(Rejected::Taken(node_group.to_string()));
        }
        self.remove_from_node_group(node);
        self.add_node_group(node_group, node);
        if let Some(node) = self.nodes.get_mut(&node) {
            node.node_group = node_group;
        }
        Ok(vec![ClusterChange::Role(node)])
    }

    pub(super) fn change_in_sync(&mut self, fence: Fence, add: &[NodeId], remove: &[NodeId]) -> Outcome {
        let node_group = self.fenced(fence)?;
        if let Some(foreign) = add.iter().find(|id| !node_group.replicas.contains(id)) {
            return Err(Rejected::NotReplica(*foreign));
        }
        let mut after = node_group.in_sync.clone();
        after.extend(add.iter().copied());
        for id in remove {
            after.remove(id);
        }
        if after == node_group.in_sync {
            return Ok(Vec::new());
        }
        if let Some(node_group) = self.node_groups.get_mut(&fence.node_group) {
            node_group.was_protected |= !after.is_empty();
            node_group.in_sync = after;
        }
        Ok(vec![ClusterChange::InSync(fence.node_group)])
    }

    pub(super) fn begin_history(
        &mut self,
        fence: Fence,
        history: HistoryId,
        parent: DataPosition,
    ) -> Outcome {
        if self.fenced(fence)?.lineage.is_current(history) {
            return Ok(Vec::new());
        }
        if let Some(node_group) = self.node_groups.get_mut(&fence.node_group) {
            node_group.lineage.begin(history, parent);
        }
        Ok(vec![ClusterChange::History(fence.node_group)])
    }

    pub(super) fn set_profile(&mut self, id: NodeId, profile: FailoverProfile) -> Outcome {
        let node = self.nodes.get_mut(&id).ok_or(Rejected::UnknownNode(id))?;
        let has_changed = std::mem::replace(&mut node.profile, profile) != profile;
        Ok(Vec::from_iter(has_changed.then_some(ClusterChange::Profile(id))))
    }

    /// Promotes a replica.
    ///
    /// The other in-sync replicas stay in the in-sync set. They have every acknowledged write, and the new primary
    /// waits for their acknowledgements as long as they are in the set. The old primary may have unacknowledged writes,
    /// so it stays out of the set until the new primary adds it.
    pub(super) fn failover(
        &mut self,
        fence: Fence,
        to: NodeId,
        kind: FailoverKind,
        incarnation: u64,
    ) -> Outcome {
        let node_group = self.fenced(fence)?;
        let resumes = kind == FailoverKind::Lossy && to == node_group.primary;
        if !node_group.replicas.contains(&to) && !resumes {
            return Err(Rejected::NotReplica(to));
        }
        let (needs_in_sync, handover) = match kind {
            FailoverKind::Automatic | FailoverKind::Manual => (true, Handover::Agreed),
            FailoverKind::Forced | FailoverKind::LongestHistory | FailoverKind::Lossy => {
                (false, Handover::Lossy)
            }
        };
        // `incarnation` is the replica's restart counter. The leader sets it to 0 if the replica may be missing data,
        // for example because it restarted empty.
        if (incarnation == 0 && kind != FailoverKind::Forced)
            || (needs_in_sync && !node_group.in_sync.contains(&to))
        {
            return Err(Rejected::NotInSync(to));
        }
        let had_all = incarnation != 0 && node_group.in_sync.contains(&to);
        let is_lossy = kind == FailoverKind::Lossy || (kind == FailoverKind::Forced && !had_all);
        self.lossy_failovers += u64::from(is_lossy);
        self.unplanned_failovers += u64::from(kind != FailoverKind::Manual);
        let epoch = self.next_epoch();
        let Some(node_group) = self.node_groups.get_mut(&fence.node_group) else {
            return Err(Rejected::UnknownNodeGroup(fence.node_group));
        };
        let from = std::mem::replace(&mut node_group.primary, to);
        node_group.epoch = epoch;
        node_group.incarnation = incarnation;
        node_group.lineage.handover = node_group.lineage.handover.max(handover);
        node_group.replicas.insert(from);
        node_group.replicas.remove(&to);
        node_group.in_sync.remove(&to);
        node_group.was_protected &= kind != FailoverKind::Forced;
        if !needs_in_sync {
            // The other replicas are not in sync with the new primary, because they may have writes that the new
            // primary lacks.
            node_group.in_sync.clear();
        }
        let mut changes = vec![ClusterChange::Promoted {
            node_group: fence.node_group,
            from,
            to,
        }];
        let interrupted: Vec<_> = self
            .migrations
            .values()
            .filter(|migration| migration.from == fence.node_group || migration.to == fence.node_group)
            .map(|migration| migration.id)
            .collect();
        for id in interrupted {
            self.end_migration(id, MigrationPhase::Cancelled("failover".to_owned()));
            changes.push(ClusterChange::Migration(id));
        }
        Ok(changes)
    }
}
