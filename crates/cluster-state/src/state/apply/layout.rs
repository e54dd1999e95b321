//! The initial layout of a cluster: the primaries with their slots and replicas. The layout is a single log entry, so
//! it is applied atomically. It is applied only once, even if several nodes propose it. Swaps of replicas correct
//! a layout that a tool has made without regard to zones.

use std::collections::BTreeSet;

use super::{ClusterState, NodeId, Outcome, Rejected};
use crate::slots::{SLOTS, SlotSet};

impl ClusterState {
    /// Applies the initial layout. `node_groups` lists each primary with its replicas. Slots are divided among the primaries
    /// in order, as redis-cli does.
    pub(super) fn lay_out(&mut self, node_groups: &[(NodeId, Vec<NodeId>)]) -> Outcome {
        if self.assigned() > 0 {
            return Err(Rejected::LaidOut);
        }
        if !self.former.is_empty() {
            return Err(Rejected::HadSlots);
        }
        if node_groups.is_empty() || node_groups.len() > usize::from(SLOTS) {
            return Err(Rejected::Limit("primaries"));
        }
        let mut seen = BTreeSet::new();
        let members = node_groups
            .iter()
            .flat_map(|(primary, replicas)| std::iter::once(primary).chain(replicas));
        for id in members {
            let node_group = self.primary_node_group(*id)?;
            if !node_group.replicas.is_empty() {
                return Err(Rejected::HasReplicas(*id));
            }
            self.ensure_serves_no_keys(node_group)?;
            if !seen.insert(*id) {
                return Err(Rejected::SameNode);
            }
        }
        let mut changes = Vec::new();
        for ((primary, replicas), slots) in node_groups.iter().zip(shares(node_groups.len())) {
            for replica in replicas {
                changes.extend(self.set_replica(*replica, *primary)?);
            }
            changes.extend(self.assign_slots(*primary, &slots)?);
        }
        Ok(changes)
    }

    pub(super) fn swap_replicas(&mut self, one: NodeId, other: NodeId) -> Outcome {
        let primary_of = |id: NodeId| {
            let node = self.node(id)?;
            let primary = self.node_group(node.node_group)?.primary;
            match primary != id && node.endpoint.placement.is_movable {
                true => Ok(primary),
                false => Err(Rejected::NotMovable(id)),
            }
        };
        let (primary_of_one, primary_of_other) = (primary_of(one)?, primary_of(other)?);
        let mut changes = self.set_replica(one, primary_of_other)?;
        changes.extend(self.set_replica(other, primary_of_one)?);
        Ok(changes)
    }
}

/// Splits all slots into `parts` equal ranges of at least one slot each.
fn shares(parts: usize) -> impl Iterator<Item = SlotSet> {
    let all = usize::from(SLOTS);
    (0..parts).map(move |n| {
        let ends = [n * all / parts, (n + 1) * all / parts];
        // The values are at most SLOTS, so they fit in a u16.
        (ends[0] as u16..ends[1] as u16).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::ClusterEntry;
    use crate::state::testing::{founded, newcomer, node, node_group};

    fn of(nodes: u8) -> ClusterState {
        let mut state = founded();
        for n in 2..=nodes {
            state
                .apply(u64::from(n), &ClusterEntry::NodeJoin(newcomer(n, &[])))
                .unwrap();
        }
        state
    }

    fn entry(node_groups: &[(u8, &[u8])]) -> ClusterEntry {
        let ids = |ids: &[u8]| ids.iter().copied().map(node).collect();
        ClusterEntry::Layout {
            node_groups: node_groups.iter().map(|(p, r)| (node(*p), ids(r))).collect(),
        }
    }

    #[test]
    fn all_slots_have_an_owner_and_the_second_layout_is_rejected() {
        let mut state = of(6);
        state
            .apply(10, &entry(&[(1, &[4]), (2, &[5]), (3, &[6])]))
            .unwrap();
        assert_eq!(state.check(), Ok(()));
        assert_eq!(state.assigned(), usize::from(SLOTS));
        let sizes: Vec<usize> = [1, 2, 3]
            .map(|n| state.slots_of(node_group(n)).len())
            .into_iter()
            .collect();
        assert_eq!(sizes, [5461, 5461, 5462]);
        assert_eq!(state.node_group_of(node(5)).unwrap().primary, node(2));
        let before = state.clone();
        let again = state.apply(11, &entry(&[(6, &[]), (5, &[])]));
        assert_eq!(again, Err(Rejected::LaidOut));
        assert_eq!(state.slots_by_node_group(), before.slots_by_node_group());
    }

    #[test]
    fn layout_rejects_unknown_duplicate_or_replicated_nodes() {
        let mut state = of(4);
        let rejected = |state: &mut ClusterState, entry: &ClusterEntry| {
            let before = state.clone();
            let why = state.apply(state.index, entry).unwrap_err();
            assert_eq!(*state, before);
            why
        };
        let unknown = rejected(&mut state, &entry(&[(1, &[2]), (3, &[9])]));
        assert_eq!(unknown, Rejected::UnknownNode(node(9)));
        assert_eq!(
            rejected(&mut state, &entry(&[(1, &[2]), (3, &[2])])),
            Rejected::SameNode
        );
        assert_eq!(rejected(&mut state, &entry(&[])), Rejected::Limit("primaries"));
        let set = ClusterEntry::SetReplica {
            node: node(2),
            primary: node(1),
        };
        state.apply(20, &set).unwrap();
        assert_eq!(
            rejected(&mut state, &entry(&[(1, &[]), (3, &[])])),
            Rejected::HasReplicas(node(1))
        );
        assert_eq!(
            rejected(&mut state, &entry(&[(3, &[]), (2, &[])])),
            Rejected::NotPrimary(node(2))
        );
    }
}
