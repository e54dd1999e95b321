//! Applies the batched CLUSTER SETSLOT changes of a reshard.

use super::{ClusterChange, ClusterState, NodeGroupId, Outcome};
use crate::slots::SlotSet;
use crate::state::{OpenSlot, ReshardBatch, ReshardPair};

impl ClusterState {
    /// Returns the MIGRATING and IMPORTING state of a slot.
    pub fn marks(&self, slot: u16) -> OpenSlot {
        self.open_slots.get(&slot).copied().unwrap_or_default()
    }

    /// Returns `true` if the node group owns the slot.
    pub fn is_owner(&self, node_group: NodeGroupId, slot: u16) -> bool {
        self.owner(slot).is_some_and(|owner| owner.id == node_group)
    }

    /// Returns `true` if the slot is MIGRATING to `target`, and `target` is IMPORTING it.
    pub fn is_moving_to(&self, target: NodeGroupId, slot: u16) -> bool {
        let marks = self.marks(slot);
        marks.migrating_to == Some(target) && marks.importing == Some(target)
    }

    pub(super) fn reshard(&mut self, batch: &ReshardBatch) -> Outcome {
        let pair = batch.pair;
        self.fenced(pair.own)?;
        let mut changes = Vec::new();
        for slot in batch.release.iter() {
            changes.extend(self.release_mark(pair.own.node_group, slot));
        }
        if self.fenced(pair.partner).is_ok() && pair.source() != pair.target() {
            for slot in batch.reserve.iter() {
                changes.extend(self.reserve_mark(pair, slot));
            }
            let is_moving =
                |slot: &u16| self.is_owner(pair.source(), *slot) && self.is_moving_to(pair.target(), *slot);
            let finished: SlotSet = batch.finish.iter().filter(is_moving).collect();
            if !finished.is_empty() {
                self.give(&finished, Some(pair.target()), &mut changes);
            }
        }
        changes.dedup();
        Ok(changes)
    }

    fn reserve_mark(&mut self, pair: ReshardPair, slot: u16) -> Vec<ClusterChange> {
        let is_busy = self
            .migrations
            .values()
            .any(|migration| migration.slots.contains(slot));
        if is_busy || !self.is_owner(pair.source(), slot) {
            return Vec::new();
        }
        let target = Some(pair.target());
        self.mark(slot, |marks| {
            if pair.is_source && marks.importing == target {
                marks.migrating_to = target;
            } else if !pair.is_source && *marks == OpenSlot::default() {
                marks.importing = target;
            }
        })
    }

    fn release_mark(&mut self, own: NodeGroupId, slot: u16) -> Vec<ClusterChange> {
        let is_owner = self.is_owner(own, slot);
        self.mark(slot, |marks| {
            if is_owner {
                marks.migrating_to = None;
            } else if marks.importing == Some(own) && marks.migrating_to != Some(own) {
                marks.importing = None;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::{founded, newcomer, node, node_group};
    use crate::state::{ClusterEntry, Fence, Rejected};

    /// Creates a cluster in which slots can move from group 2 to group 1. Returns the cluster state, the `ReshardPair`
    /// as the source sees it, and the `ReshardPair` as the target sees it.
    fn cluster() -> (ClusterState, ReshardPair, ReshardPair) {
        let mut state = founded();
        state
            .apply(2, &ClusterEntry::NodeJoin(newcomer(2, &[(0, 9)])))
            .unwrap();
        let fence = |n| Fence {
            node_group: node_group(n),
            epoch: state.node_groups[&node_group(n)].epoch,
        };
        let pair = |own, partner| ReshardPair {
            own: fence(own),
            partner: fence(partner),
            is_source: own == 2,
        };
        let (source, target) = (pair(2, 1), pair(1, 2));
        (state, source, target)
    }

    fn batch(pair: ReshardPair, reserve: &[u16], release: &[u16], finish: &[u16]) -> ClusterEntry {
        let [reserve, release, finish] =
            [reserve, release, finish].map(|slots| slots.iter().copied().collect());
        ClusterEntry::Reshard(ReshardBatch {
            pair,
            reserve,
            release,
            finish,
        })
    }

    #[test]
    fn a_reserved_migrating_mark_always_has_its_importing_mark() {
        let (mut state, source, target) = cluster();
        state.apply(3, &batch(target, &[0, 1, 10], &[], &[])).unwrap();
        state.apply(4, &batch(source, &[1, 2], &[], &[])).unwrap();
        state.apply(5, &batch(target, &[], &[0, 1], &[])).unwrap();
        assert!(state.open_slots.keys().eq(&[1]));
        assert!(state.is_moving_to(node_group(1), 1));
    }

    #[test]
    fn a_slot_moves_only_with_both_marks_and_current_epochs() {
        let (mut state, source, target) = cluster();
        state.apply(3, &batch(target, &[0, 1], &[], &[])).unwrap();
        state.apply(4, &batch(source, &[1], &[], &[])).unwrap();
        let mut stale = target;
        stale.partner.epoch += 1;
        assert!(
            state
                .apply(5, &batch(stale, &[], &[], &[1]))
                .unwrap()
                .changes
                .is_empty()
        );
        state.apply(6, &batch(target, &[], &[], &[0, 1, 2])).unwrap();
        assert_eq!(state.slots_of(node_group(1)).ranges(), [(1, 1)]);
    }

    #[test]
    fn a_release_keeps_the_mark_of_another_target() {
        let (mut state, _, target) = cluster();
        state.apply(3, &ClusterEntry::NodeJoin(newcomer(3, &[]))).unwrap();
        state.apply(4, &batch(target, &[1], &[], &[])).unwrap();
        let importer = Some(node(3));
        state
            .apply(5, &ClusterEntry::MarkImporting { slot: 1, importer })
            .unwrap();
        state.apply(6, &batch(target, &[], &[1], &[])).unwrap();
        assert_eq!(state.marks(1).importing, Some(node_group(3)));
    }

    #[test]
    fn a_delayed_release_is_rejected() {
        let (mut state, mut source, _) = cluster();
        let origin = state.nodes[&node(2)].raft_id;
        let mark = ClusterEntry::MarkMigrating {
            slot: 1,
            to: Some(node(1)),
        };
        state.apply_proposal(3, origin, 8, &mark).unwrap();
        let late = state.apply_proposal(4, origin, 7, &batch(source, &[], &[1], &[]));
        assert_eq!(late, Err(Rejected::Overtaken));
        source.own.epoch += 1;
        let deposed = state.apply(5, &batch(source, &[], &[1], &[]));
        assert!(matches!(deposed, Err(Rejected::StaleEpoch { .. })));
    }
}
