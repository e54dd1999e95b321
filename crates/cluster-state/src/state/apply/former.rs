//! Conversion from a Redis Cluster. Each node reports its former role and slots. The roles and slots are restored once
//! all nodes have reported, and no node serves before then.
//!
//! All reports are needed because a single report can be outdated. A node that was down for a long time may claim slots
//! that now belong to another node.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{ClusterChange, ClusterState, NodeId, Outcome, Rejected};
use crate::slots::SlotSet;
use crate::state::{Former, FormerCluster, MAX_NODES};

impl ClusterState {
    /// Records the role and the slots that `node` had in the Redis Cluster that is being converted. `others` lists the
    /// members of that cluster that were known to `node`.
    pub(super) fn report_former_role(&mut self, node: NodeId, former: &Former, others: &[NodeId]) -> Outcome {
        if self.assigned() > 0 {
            return Err(Rejected::LaidOut);
        }
        self.node(node)?;
        let known = &self.former;
        let is_new =
            |id: &&NodeId| **id != node && !known.reports.contains_key(id) && !known.given_up.contains(id);
        let mut awaited = known.awaited.clone();
        awaited.extend(others.iter().filter(is_new));
        awaited.remove(&node);
        if awaited.len() > MAX_NODES {
            return Err(Rejected::Limit("nodes of a cluster"));
        }
        self.former.awaited = awaited;
        self.former.given_up.remove(&node);
        self.former.reports.insert(node, former.clone());
        self.restore_if_all_reported()
    }

    /// Lets the conversion from Redis Cluster proceed without waiting for `node`.
    pub(super) fn give_up(&mut self, node: NodeId) -> Outcome {
        if !self.former.awaited.remove(&node) {
            return Err(Rejected::UnknownNode(node));
        }
        self.former.given_up.insert(node);
        self.restore_if_all_reported()
    }

    fn restore_if_all_reported(&mut self) -> Outcome {
        let mut changes = vec![ClusterChange::Former];
        if !self.former.awaited.is_empty() {
            return Ok(changes);
        }
        let owners = self.former_owners();
        if owners.is_empty() {
            // None of the nodes that owned slots in the Redis Cluster was found, so an operator must assign the slots.
            return Ok(changes);
        }
        let FormerCluster { reports, .. } = std::mem::take(&mut self.former);
        for (id, slots) in &owners {
            changes.extend(self.assign_slots(*id, slots)?);
        }
        for (id, former) in reports.iter().filter(|(id, _)| !owners.contains_key(id)) {
            // If a former primary has lost all its slots, it becomes a replica of the node that now owns them. Its
            // former replicas also become replicas of that node.
            let before = former.primary.unwrap_or(*id);
            let primary = match owners.contains_key(&before) {
                true => Some(before),
                false => [Some(former), reports.get(&before)]
                    .into_iter()
                    .flatten()
                    .find_map(|former| self.main_owner(&former.slots))
                    .or_else(|| {
                        // This node's former primary had no slots. This node normally remains its replica. However, if
                        // this node has keys and the primary has none, it must not be a replica: a sync would delete
                        // the only copy of those keys.
                        let known = reports.get(&before)?;
                        let is_whole = known.keys > 0 || former.keys == 0;
                        (before != *id && is_whole && self.is_primary(before)).then_some(before)
                    }),
            };
            // A primary that has begun to import meanwhile must keep its keys.
            let has_keys = self
                .primary_node_group(*id)
                .is_ok_and(|own| self.ensure_serves_no_keys(own).is_err());
            if let Some(primary) = primary.filter(|_| !has_keys) {
                changes.extend(self.set_replica(*id, primary)?);
            }
        }
        for (id, former) in &reports {
            // Find the successor of the former primary `id`. The successor is `id` itself or one of its former
            // replicas.
            let is_successor = |now: &NodeId| {
                now == id
                    || reports
                        .get(now)
                        .is_some_and(|successor| successor.primary == Some(*id))
            };
            let Some(now) = self
                .node_group_of(*id)
                .map(|node_group| node_group.primary)
                .filter(is_successor)
            else {
                continue;
            };
            let is_owner = |slot: u16| {
                self.owner(slot)
                    .is_some_and(|node_group| node_group.primary == now)
            };
            let leaving: Vec<_> = former
                .leaving
                .iter()
                .filter(|(slot, _)| is_owner(**slot))
                .collect();
            // Restore the MIGRATING and IMPORTING states. This fails for a slot if the other node of the migration is
            // gone or already owns the slot. Such a migration is obsolete, so the error is ignored.
            for (slot, to) in leaving {
                changes.extend(self.mark_migrating(*slot, Some(*to)).unwrap_or_default());
            }
            for slot in &former.arriving {
                changes.extend(self.mark_importing(*slot, now).unwrap_or_default());
            }
        }
        Ok(changes)
    }

    /// Returns the slots to assign to each node. If several nodes claim a slot, the highest config epoch wins. However,
    /// a node with keys always wins over a node without keys.
    fn former_owners(&self) -> BTreeMap<NodeId, SlotSet> {
        let reports = &self.former.reports;
        let mut claims = Vec::new();
        for (id, former) in reports.iter().filter(|(id, _)| self.is_primary(**id)) {
            let primary = former.primary.unwrap_or(*id);
            if self.successor(primary) == Some(*id) {
                // Prefer the primary's own report of its slots.
                let known = reports.get(&primary).filter(|known| known.primary.is_none());
                claims.push((id, known.unwrap_or(former)));
            }
        }
        claims.sort_by_key(|(id, former)| (reports[*id].keys == 0, Reverse(former.epoch), **id));
        let mut taken = SlotSet::new();
        let mut owners = BTreeMap::new();
        for (id, former) in claims {
            let slots: SlotSet = former
                .slots
                .iter()
                .filter(|slot| !taken.contains(*slot))
                .collect();
            if !slots.is_empty() {
                taken.extend_from(&slots);
                owners.insert(*id, slots);
            }
        }
        owners
    }

    /// Returns the node that has the data of the former primary `primary`. This is normally `primary` itself. If that
    /// node is gone or has restarted without keys, returns the replica with the most keys.
    fn successor(&self, primary: NodeId) -> Option<NodeId> {
        let reports = &self.former.reports;
        let itself = reports.get(&primary);
        if itself.is_some_and(|itself| itself.keys > 0) {
            return Some(primary);
        }
        let replicas = reports
            .iter()
            .filter(|(_, former)| former.primary == Some(primary) && (former.keys > 0 || itself.is_none()));
        let best = replicas.max_by_key(|(id, former)| (former.keys, Reverse(**id)));
        best.map(|(id, _)| *id).or(itself.map(|_| primary))
    }

    /// Returns the primary that owns the largest share of these slots.
    fn main_owner(&self, slots: &SlotSet) -> Option<NodeId> {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for owner in slots.iter().filter_map(|slot| self.owner(slot)) {
            *counts.entry(owner.primary).or_default() += 1;
        }
        let most = counts.into_iter().max_by_key(|(_, slots)| *slots);
        most.map(|(primary, _)| primary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::{founded, newcomer, node, node_group};
    use crate::state::{ClusterEntry, OpenSlot};

    struct ConversionFixture {
        state: ClusterState,
        others: Vec<NodeId>,
    }

    impl ConversionFixture {
        /// Creates a cluster of `nodes` nodes that all knew each other in the former cluster.
        fn of(nodes: u8) -> Self {
            let mut state = founded();
            for n in 2..=nodes {
                state
                    .apply(u64::from(n), &ClusterEntry::NodeJoin(newcomer(n, &[])))
                    .unwrap();
            }
            let others = (1..=nodes).map(node).collect();
            Self { state, others }
        }

        fn apply(&mut self, entry: &ClusterEntry) -> Result<(), Rejected> {
            let applied = self.state.apply(self.state.index + 1, entry);
            assert_eq!(self.state.check(), Ok(()));
            applied.map(drop)
        }

        fn reports(
            &mut self,
            n: u8,
            epoch: u64,
            slots: &[(u16, u16)],
            primary: Option<u8>,
        ) -> Result<(), Rejected> {
            self.reports_with(1, n, epoch, slots, primary)
        }

        fn reports_with(
            &mut self,
            keys: u64,
            n: u8,
            epoch: u64,
            slots: &[(u16, u16)],
            primary: Option<u8>,
        ) -> Result<(), Rejected> {
            let former = Former {
                epoch,
                slots: SlotSet::from_ranges(slots.iter().copied()).unwrap(),
                primary: primary.map(node),
                keys,
                ..Former::default()
            };
            let others = self.others.clone();
            self.apply(&ClusterEntry::Former {
                node: node(n),
                former,
                others,
            })
        }

        fn primary_of(&self, n: u8) -> NodeId {
            self.state.node_group_of(node(n)).unwrap().primary
        }
    }

    #[test]
    fn roles_and_slots_are_restored_after_the_last_report() {
        let mut s = ConversionFixture::of(4);
        s.reports(1, 1, &[(0, 8000)], None).unwrap();
        s.reports(3, 0, &[], Some(1)).unwrap();
        s.reports(1, 1, &[(0, 8000)], None).unwrap(); // reported twice
        s.reports(4, 0, &[], Some(2)).unwrap();
        assert_eq!(s.state.assigned(), 0);
        assert_eq!(s.state.former.awaited, [node(2)].into());
        s.reports(2, 2, &[(8001, 16383)], None).unwrap();
        assert!(s.state.former.is_empty());
        assert_eq!(s.state.assigned(), 16384);
        assert_eq!(s.state.slots_of(node_group(1)).ranges(), [(0, 8000)]);
        assert_eq!([3, 4].map(|n| s.primary_of(n)), [node(1), node(2)]);
        assert_eq!(s.reports(4, 9, &[(0, 16383)], None), Err(Rejected::LaidOut));
    }

    #[test]
    fn replaced_primary_follows_the_new_slot_owner() {
        // Scenario: node 1 and its replica, node 3, were down for a while. During that time, node 2 became primary in
        // place of node 1, and slot 100 moved to node 4. Node 1 still reports its old role and slots.
        let mut s = ConversionFixture::of(4);
        s.reports(1, 3, &[(0, 100)], None).unwrap();
        s.reports(3, 0, &[], Some(1)).unwrap();
        s.reports(4, 4, &[(100, 16383)], None).unwrap();
        s.reports(2, 7, &[(0, 99)], None).unwrap();
        assert_eq!(s.state.slots_of(node_group(2)).ranges(), [(0, 99)]);
        assert_eq!(s.state.slots_of(node_group(4)).ranges(), [(100, 16383)]);
        assert_eq!([1, 3].map(|n| s.primary_of(n)), [node(2), node(2)]);
    }

    #[test]
    fn abandoned_node_is_not_awaited_and_its_replicas_get_its_slots() {
        let mut s = ConversionFixture::of(4);
        s.others.push(node(9));
        assert_eq!(
            s.apply(&ClusterEntry::GiveUp { node: node(9) }),
            Err(Rejected::UnknownNode(node(9)))
        );
        s.reports(1, 1, &[(0, 8000)], None).unwrap();
        s.apply(&ClusterEntry::GiveUp { node: node(9) }).unwrap();
        s.reports_with(0, 2, 2, &[(8001, 16383)], Some(9)).unwrap();
        s.reports_with(7, 3, 2, &[(8001, 16383)], Some(9)).unwrap();
        assert_eq!(s.state.assigned(), 0);
        // Remove node 4, which joined but never reported its former role. The conversion can then finish.
        s.apply(&ClusterEntry::NodeLeave { node: node(4) }).unwrap();
        assert_eq!(s.state.slots_of(node_group(3)).ranges(), [(8001, 16383)]);
        assert_eq!(s.primary_of(2), node(3));
    }

    #[test]
    fn a_primary_without_keys_follows_the_replica_that_has_them() {
        let mut s = ConversionFixture::of(4);
        s.reports_with(0, 1, 1, &[(0, 8000)], None).unwrap();
        s.reports_with(0, 2, 2, &[(8001, 16383)], None).unwrap();
        s.reports_with(0, 3, 1, &[(0, 8000)], Some(1)).unwrap();
        s.reports_with(5, 4, 1, &[(8000, 16383)], Some(2)).unwrap();
        assert_eq!(
            s.state.slots_of(node_group(1)).ranges(),
            [(0, 8000)],
            "nobody has more"
        );
        assert_eq!(s.state.slots_of(node_group(4)).ranges(), [(8001, 16383)]);
        assert_eq!([3, 2].map(|n| s.primary_of(n)), [node(1), node(4)]);
    }

    #[test]
    fn open_slot_migrations_are_restored_immediately() {
        let mut s = ConversionFixture::of(3);
        let others = s.others.clone();
        let reports = |n: u8, former: Former| ClusterEntry::Former {
            node: node(n),
            former,
            others: others.clone(),
        };
        let owner = Former {
            epoch: 1,
            slots: SlotSet::all(),
            keys: 1,
            leaving: [(7, node(2)), (8, node(9))].into(),
            ..Former::default()
        };
        let newcomer = Former {
            keys: 1,
            arriving: [7].into(),
            ..Former::default()
        };
        let replica = Former {
            primary: Some(node(2)),
            keys: 1,
            ..Former::default()
        };
        let mut lost = ConversionFixture::of(3);
        s.apply(&reports(1, owner.clone())).unwrap();
        s.apply(&reports(2, newcomer.clone())).unwrap();
        s.apply(&reports(3, replica)).unwrap();
        let open: Vec<_> = s.state.open_slots.iter().collect();
        let both = OpenSlot {
            migrating_to: Some(node_group(2)),
            importers: [node_group(2)].into(),
        };
        assert_eq!(open, [(&7, &both)]);
        assert_eq!(
            s.primary_of(3),
            node(2),
            "a primary without slots has its replica"
        );

        // Second scenario: the owner of the slots has lost its keys. Its replica must get the slots.
        let successor = Former {
            primary: Some(node(1)),
            leaving: BTreeMap::new(),
            ..owner.clone()
        };
        lost.apply(&reports(1, Former { keys: 0, ..owner })).unwrap();
        lost.apply(&reports(2, newcomer)).unwrap();
        lost.apply(&reports(3, successor)).unwrap();
        assert_eq!(lost.primary_of(1), node(3));
        assert_eq!(lost.state.open_slots.get(&7), Some(&both));
    }

    #[test]
    fn empty_successor_follows_a_node_with_data() {
        // Scenario: node 2 took over as primary while node 1 was down. Node 2 then restarted without keys.
        let mut s = ConversionFixture::of(2);
        s.reports_with(9, 1, 3, &[(0, 16383)], None).unwrap();
        s.reports_with(0, 2, 7, &[(0, 16383)], None).unwrap();
        assert_eq!(s.state.slots_of(node_group(1)).len(), 16384);
        assert_eq!(s.primary_of(2), node(1));
    }

    #[test]
    fn node_with_slots_cannot_interrupt_conversion() {
        let mut s = ConversionFixture::of(2);
        s.reports(1, 1, &[(0, 8000)], None).unwrap();
        let join = ClusterEntry::NodeJoin(newcomer(3, &[(9000, 9000)]));
        assert_eq!(s.apply(&join), Err(Rejected::HadSlots));
        s.reports(2, 1, &[(8001, 16383)], None).unwrap();
        assert_eq!(s.state.assigned(), 16384);
    }

    #[test]
    fn replica_of_a_demoted_node_follows_its_primary() {
        let mut s = ConversionFixture::of(3);
        s.reports(1, 5, &[(0, 16383)], None).unwrap();
        s.reports(2, 5, &[(0, 16383)], Some(1)).unwrap();
        s.reports(3, 2, &[(0, 16383)], Some(2)).unwrap(); // node 3 missed the failover to node 1
        assert_eq!(s.state.slots_of(node_group(1)).ranges(), [(0, 16383)]);
        assert_eq!([2, 3].map(|n| s.primary_of(n)), [node(1), node(1)]);
    }

    #[test]
    fn operator_decides_if_no_slots_were_served_or_reports_are_missing() {
        let mut s = ConversionFixture::of(2);
        s.reports(1, 1, &[], None).unwrap();
        s.reports(2, 0, &[], Some(1)).unwrap();
        assert_eq!(s.state.former.reports.len(), 2);
        let node_groups = vec![(node(1), vec![node(2)])];
        assert_eq!(
            s.apply(&ClusterEntry::Layout { node_groups }),
            Err(Rejected::HadSlots)
        );
        s.apply(&ClusterEntry::AssignSlots {
            node: node(2),
            slots: SlotSet::all(),
        })
        .unwrap();
        assert!(s.state.former.is_empty());
    }
}
