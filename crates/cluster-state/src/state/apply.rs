//! Validates and applies entries. There is one function per entry kind, and the functions are grouped by topic. An
//! entry is fully validated first, so a rejected entry leaves the state unchanged.
//!
//! Must not know: which node proposed an entry, or why.

mod cluster_wide;
mod former;
mod layout;
mod members;
mod migrations;
mod node_groups;
mod slots;

use super::{
    Applied, ClusterChange, ClusterEntry, ClusterState, Dropped, Fence, Node, NodeGroup, Observed, Rejected,
};
use crate::ids::{NodeGroupId, NodeId, RaftId};

type Outcome = Result<Vec<ClusterChange>, Rejected>;

impl ClusterState {
    /// Applies the entry at log index `index`.
    ///
    /// # Errors
    /// Returns the reason if the entry is rejected. The state's index still advances in that case, but nothing else
    /// changes.
    pub fn apply(&mut self, index: u64, entry: &ClusterEntry) -> Result<Applied, Rejected> {
        self.index = self.index.max(index);
        if self.blob_bytes_after_growth(entry) > Some(super::MAX_STATE_BYTES) {
            return Err(Rejected::Limit(
                "the cluster's users, functions, settings and search definitions can have at most 128 MiB",
            ));
        }
        let changes = match entry {
            ClusterEntry::Barrier => Ok(Vec::new()),
            ClusterEntry::NodeJoin(newcomer) => self.join(newcomer),
            ClusterEntry::NodeLeave { node } => self.leave(*node),
            ClusterEntry::NodeInfo { node, endpoint } => self.node_info(*node, endpoint),
            ClusterEntry::SetVoters { voters } => self.set_voters(voters),
            ClusterEntry::AssignSlots { node, slots } => self.assign_slots(*node, slots),
            ClusterEntry::TakeSlots { node, slots } => self.take_slots(*node, slots),
            ClusterEntry::RemoveSlots { slots, node } => self.remove_slots(slots, *node),
            ClusterEntry::MoveSlots { to, slots, fences } => self.move_slots(*to, slots, fences),
            ClusterEntry::MarkMigrating { slot, to } => self.mark_migrating(*slot, *to),
            ClusterEntry::MarkImporting { slot, importer } => self.mark_importing(*slot, *importer),
            ClusterEntry::EndImports { importer, slots } => self.end_imports(*importer, slots),
            ClusterEntry::Layout { node_groups } => self.lay_out(node_groups),
            ClusterEntry::Former { node, former, others } => self.report_former_role(*node, former, others),
            ClusterEntry::GiveUp { node } => self.give_up(*node),
            ClusterEntry::SetReplica { node, primary } => self.set_replica(*node, *primary),
            ClusterEntry::SwapReplicas { one, other } => self.swap_replicas(*one, *other),
            ClusterEntry::Detach { node, node_group } => self.detach(*node, *node_group),
            ClusterEntry::InSync { fence, add, remove } => self.change_in_sync(*fence, add, remove),
            ClusterEntry::History {
                fence,
                history,
                parent,
            } => self.begin_history(*fence, *history, *parent),
            ClusterEntry::Profile { node, profile } => self.set_profile(*node, *profile),
            ClusterEntry::Failover {
                fence,
                to,
                kind,
                incarnation,
            } => self.failover(*fence, *to, *kind, *incarnation),
            ClusterEntry::MigrationBegin { id, from, to, slots } => {
                self.migration_begin(*id, *from, *to, slots)
            }
            ClusterEntry::MigrationAccept { id } => self.migration_accept(*id),
            ClusterEntry::MigrationCommit { id } => self.migration_commit(*id),
            ClusterEntry::MigrationCancel { id, reason } => self.migration_cancel(*id, reason),
            ClusterEntry::Acl { user, rules } => self.set_acl(user, rules.as_ref()),
            ClusterEntry::Function { library, code } => self.set_function(index, library, code.as_ref()),
            ClusterEntry::ReplaceFunctions { libraries } => self.replace_functions(index, libraries),
            ClusterEntry::Settings { values, default_user } => {
                self.set_settings(values, default_user.as_ref())
            }
            ClusterEntry::Definitions { based_on, changes } => {
                self.change_definitions(index, *based_on, changes)
            }
            ClusterEntry::PatchDefinition {
                based_on,
                name,
                pieces,
            } => self.patch_definition(index, *based_on, name, pieces),
            ClusterEntry::RaiseLevel { level } => Ok(self.raise_level(*level)),
            ClusterEntry::SetIntent(intent) => Ok(self.set_intent(intent)),
            ClusterEntry::Guarded { revision, entry } if *revision == self.revision_for(entry) => {
                // Only the planner guards this entry. An operator may take any replica out of its shard.
                if let ClusterEntry::Detach { node, .. } = **entry {
                    self.check_drop(Dropped::Copy(node), Observed::NOTHING)?;
                }
                return self.apply(index, entry);
            }
            ClusterEntry::Guarded { .. } => Err(Rejected::StateChanged),
        }?;
        if !changes.is_empty() {
            self.revision = index.max(self.revision.saturating_add(1));
            self.prune_intent();
        }
        Ok(Applied { index, changes })
    }

    /// Applies a proposal unless it was already applied. `origin` is the proposing node, and `number` is the proposal's
    /// sequence number on that node.
    ///
    /// # Errors
    /// Returns [`Rejected::Duplicate`], [`Rejected::Overtaken`], or any error from [`ClusterState::apply`].
    pub fn apply_proposal(
        &mut self,
        index: u64,
        origin: RaftId,
        number: u64,
        entry: &ClusterEntry,
    ) -> Result<Applied, Rejected> {
        self.index = self.index.max(index);
        let window = self.windows.entry(origin).or_default();
        if !window.note(number) {
            return Err(Rejected::Duplicate);
        }
        // Reject these entries if a newer proposal from the same node was applied first. An outdated `InSync` entry
        // could mark a replica as in sync although the primary has stopped waiting for it. An outdated `History` entry
        // could replace a newer history.
        let is_ordered = matches!(entry, ClusterEntry::InSync { .. } | ClusterEntry::History { .. });
        if number < window.last && is_ordered {
            return Err(Rejected::Overtaken);
        }
        let result = self.apply(index, entry);
        if let Ok(applied) = &result {
            for change in &applied.changes {
                if let ClusterChange::Left(_, raft_id) = change {
                    self.windows.remove(raft_id);
                }
            }
        }
        if self.node_of_raft(origin).is_none() {
            self.windows.remove(&origin);
        }
        result
    }

    pub(super) fn node(&self, id: NodeId) -> Result<&Node, Rejected> {
        self.nodes.get(&id).ok_or(Rejected::UnknownNode(id))
    }

    pub(super) fn node_group(&self, id: NodeGroupId) -> Result<&NodeGroup, Rejected> {
        self.node_groups.get(&id).ok_or(Rejected::UnknownNodeGroup(id))
    }

    /// Returns the node group whose primary is `id`, or an error if that node is not a primary.
    pub(super) fn primary_node_group(&self, id: NodeId) -> Result<&NodeGroup, Rejected> {
        let node_group = self.node_group(self.node(id)?.node_group)?;
        if node_group.primary == id {
            Ok(node_group)
        } else {
            Err(Rejected::NotPrimary(id))
        }
    }

    pub(super) fn fenced(&self, fence: Fence) -> Result<&NodeGroup, Rejected> {
        let node_group = self.node_group(fence.node_group)?;
        if node_group.epoch == fence.epoch {
            return Ok(node_group);
        }
        Err(Rejected::StaleEpoch {
            node_group: fence.node_group,
            given: fence.epoch,
            current: node_group.epoch,
        })
    }

    pub(super) fn next_epoch(&mut self) -> u64 {
        self.epoch += 1;
        self.epoch
    }
}

impl super::Window {
    /// Records a proposal number. Returns `false` if the number was already recorded, or is too old to tell. Only the
    /// latest 64 numbers are tracked.
    fn note(&mut self, number: u64) -> bool {
        if number > self.last {
            let ahead = number - self.last;
            self.bits = if ahead < 64 { self.bits << ahead | 1 } else { 1 };
            self.last = number;
            return true;
        }
        if self.has(number) {
            return false;
        }
        self.bits |= 1 << (self.last - number);
        true
    }

    /// Returns `true` if this proposal number counts as already applied. Only the latest 64 numbers are tracked, and
    /// all older numbers count as applied.
    pub fn has(&self, number: u64) -> bool {
        match self.last.checked_sub(number) {
            Some(behind) => behind >= 64 || self.bits >> behind & 1 == 1,
            None => false,
        }
    }
}
