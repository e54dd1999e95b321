//! Applies changes to slot ownership and to the MIGRATING and IMPORTING states of slots.

use std::collections::BTreeMap;

use super::{ClusterChange, ClusterState, Fence, NodeGroupId, NodeId, Outcome, Rejected};
use crate::slots::{SLOTS, SlotSet};
use crate::state::{FormerCluster, OpenSlot};

impl ClusterState {
    pub(super) fn assign_slots(&mut self, node: NodeId, slots: &SlotSet) -> Outcome {
        let node_group = self.primary_node_group(node)?.id;
        some(slots)?;
        if let Some(slot) = slots.iter().find(|slot| self.owner(*slot).is_some()) {
            return Err(Rejected::SlotBusy(slot));
        }
        Ok(self.reassign_without_keys(slots, Some(node_group)))
    }

    pub(super) fn take_slots(&mut self, node: NodeId, slots: &SlotSet) -> Outcome {
        let node_group = self.primary_node_group(node)?.id;
        some(slots)?;
        self.ensure_not_migrating(slots)?;
        Ok(self.reassign_without_keys(slots, Some(node_group)))
    }

    /// Changes the owner of slots, but leaves their keys where they are.
    ///
    /// An open slot may have keys in several node groups, so its former owner becomes an importer. `redis-cli --cluster fix`
    /// relies on this: it assigns the slot to one group, and then moves the remaining keys to that group.
    fn reassign_without_keys(&mut self, slots: &SlotSet, to: Option<NodeGroupId>) -> Vec<ClusterChange> {
        let open = self.open_slots.keys().filter(|slot| slots.contains(**slot));
        let former_owners: Vec<_> = open
            .filter_map(|slot| Some((*slot, self.owner(*slot)?.id)))
            .filter(|(_, owner)| Some(*owner) != to)
            .collect();
        let mut changes = Vec::new();
        self.give(slots, to, &mut changes);
        for (slot, owner) in former_owners {
            self.open_slots.entry(slot).or_default().importers.insert(owner);
        }
        if changes.is_empty() {
            changes.push(ClusterChange::Marks);
        }
        changes
    }

    pub(super) fn remove_slots(&mut self, slots: &SlotSet, node: Option<NodeId>) -> Outcome {
        some(slots)?;
        let only = node
            .map(|node| self.node(node).map(|node| node.node_group))
            .transpose()?;
        for slot in slots.iter() {
            match (self.owner(slot), only) {
                (None, _) => return Err(Rejected::SlotUnassigned(slot)),
                (Some(owner), Some(node_group)) if owner.id != node_group => {
                    return Err(Rejected::NotOwner(slot));
                }
                (Some(_), _) => {}
            }
        }
        self.ensure_not_migrating(slots)?;
        if node.is_none() {
            return Ok(self.reassign_without_keys(slots, None));
        }
        let mut changes = Vec::new();
        self.give(slots, None, &mut changes);
        Ok(changes)
    }

    pub(super) fn move_slots(&mut self, to: NodeId, slots: &SlotSet, fences: &[Fence]) -> Outcome {
        some(slots)?;
        for fence in fences {
            self.fenced(*fence)?;
        }
        let node_group = self.primary_node_group(to)?.id;
        self.ensure_not_migrating(slots)?;
        let was_open = slots.iter().any(|slot| self.open_slots.contains_key(&slot));
        let mut changes = Vec::new();
        self.give(slots, Some(node_group), &mut changes);
        if was_open && changes.is_empty() {
            changes.push(ClusterChange::Marks);
        }
        Ok(changes)
    }

    pub(super) fn mark_migrating(&mut self, slot: u16, to: Option<NodeId>) -> Outcome {
        let owner = self.owner(slot).ok_or(Rejected::SlotUnassigned(slot))?.id;
        let to = to
            .map(|node| self.primary_node_group(node).map(|node_group| node_group.id))
            .transpose()?;
        if to == Some(owner) {
            return Err(Rejected::SameNode);
        }
        self.ensure_not_migrating(&SlotSet::from_iter([slot]))?;
        Ok(self.mark(slot, |mark| mark.migrating_to = to))
    }

    pub(super) fn mark_importing(&mut self, slot: u16, importer: NodeId) -> Outcome {
        if slot >= SLOTS {
            return Err(Rejected::SlotUnassigned(slot));
        }
        let group = self.primary_node_group(importer)?.id;
        if self.owner(slot).is_some_and(|owner| owner.id == group) {
            return Err(Rejected::SameNode);
        }
        let slots = SlotSet::from_iter([slot]);
        self.ensure_not_migrating(&slots)?;
        self.note_reuse(group, &slots);
        Ok(self.mark(slot, |mark| {
            mark.importers.insert(group);
        }))
    }

    pub(super) fn end_imports(&mut self, importer: NodeId, slots: &SlotSet) -> Outcome {
        let group = self.primary_node_group(importer)?.id;
        let ended = Vec::from_iter(self.imported_slots(group).filter(|slot| slots.contains(*slot)));
        for slot in &ended {
            self.mark(*slot, |mark| mark.importers.retain(|id| *id != group));
        }
        Ok(Vec::from_iter(ended.first().map(|_| ClusterChange::Marks)))
    }

    fn mark(&mut self, slot: u16, change: impl FnOnce(&mut OpenSlot)) -> Vec<ClusterChange> {
        let before = self.open_slots.get(&slot).cloned().unwrap_or_default();
        let mut after = before.clone();
        change(&mut after);
        if before == after {
            return Vec::new();
        }
        if after == OpenSlot::default() {
            self.open_slots.remove(&slot);
        } else {
            self.open_slots.insert(slot, after);
        }
        vec![ClusterChange::Marks]
    }

    /// Makes `to` the owner of `slots`, and clears their MIGRATING marks. Only `to` stops importing them. A slot is added
    /// to `changes` only if it had a different owner before.
    pub(super) fn give(
        &mut self,
        slots: &SlotSet,
        to: Option<NodeGroupId>,
        changes: &mut Vec<ClusterChange>,
    ) {
        let number = to
            .and_then(|id| self.node_groups.get(&id))
            .map_or(0, |node_group| node_group.number);
        if let Some(group) = to {
            // Slots are now assigned, so abandon any pending conversion from Redis Cluster.
            self.former = FormerCluster::default();
            self.note_reuse(group, slots);
        }
        let mut lost: BTreeMap<Option<NodeGroupId>, SlotSet> = BTreeMap::new();
        for slot in slots.iter() {
            let from = self.owner(slot).map(|node_group| node_group.id);
            self.mark(slot, |mark| {
                mark.migrating_to = None;
                mark.importers.retain(|id| Some(*id) != to);
            });
            if from != to {
                lost.entry(from).or_default().insert(slot);
                self.owners[usize::from(slot)] = number;
            }
        }
        changes.extend(
            lost.into_iter()
                .map(|(from, slots)| ClusterChange::Slots { slots, from, to }),
        );
    }

    /// Returns an error if any of these slots is being migrated. Reassigning such a slot is unsafe, because the
    /// migration target holds a partial copy of its keys.
    pub(super) fn ensure_not_migrating(&self, slots: &SlotSet) -> Result<(), Rejected> {
        let busy = self
            .migrations
            .values()
            .find_map(|migration| migration.slots.common(slots));
        busy.map_or(Ok(()), |slot| Err(Rejected::SlotMigrating(slot)))
    }
}

fn some(slots: &SlotSet) -> Result<(), Rejected> {
    if slots.is_empty() {
        Err(Rejected::NoSlots)
    } else {
        Ok(())
    }
}
