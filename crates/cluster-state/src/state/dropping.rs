//! The one decision whether a node may drop data (docs/internals/dropping-data.md).
//!
//! Data is dropped only while the place that takes over has as many in-sync copies, and the memory for them. Call
//! [`ClusterState::check_drop`] where the step commits, because a plan may be outdated by then.
//!
//! Must not know: keys, node liveness, memory in use. The caller passes in what it has observed.

use super::{ClusterState, NodeGroup};
use crate::ids::{NodeGroupId, NodeId};

/// The data that a step would drop.
#[derive(Clone, Copy, Debug)]
pub enum Dropped {
    /// The slots that an atomic migration has copied, with all their databases.
    Slots {
        /// The source.
        from: NodeGroupId,
        /// The target.
        to: NodeGroupId,
    },
    /// The keys that MIGRATE has copied. An operator has chosen the target, so it needs no more replicas than it has.
    Keys {
        /// The source.
        from: NodeGroupId,
        /// The target.
        to: NodeGroupId,
    },
    /// A member's copy of the data of its node group.
    Copy(NodeId),
    /// The keys that are left in a slot which the node group does not own.
    Strays {
        /// The node group that has the keys.
        group: NodeGroupId,
        /// The slot.
        slot: u16,
    },
}

/// What the caller knows beyond the cluster state.
#[derive(Clone, Copy)]
pub struct Observed<'a> {
    /// Returns `false` for a node that is down or lacks some of the data.
    pub has_data: &'a dyn Fn(NodeId) -> bool,
    /// The memory that each remaining copy needs, in bytes.
    pub needed_bytes: u64,
}

impl Observed<'_> {
    /// Leaves the decision to the cluster state alone.
    pub const NOTHING: Self = Self {
        has_data: &|_| true,
        needed_bytes: 0,
    };
}

impl std::fmt::Debug for Observed<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observed").finish_non_exhaustive()
    }
}

/// The reason why data must be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DropRefusal {
    /// The node group that takes over lacks this many copies.
    #[error("the shard that takes over needs {0} more of its replicas in sync")]
    Copies(usize),
    /// This node cannot hold its copy.
    #[error("node {0} has too little memory for the data")]
    Memory(NodeId),
    /// Nothing shows that another node has the data.
    #[error("no other node is known to have the data")]
    NotCopied,
}

impl ClusterState {
    /// Decides whether data may be dropped now. Returns the number of other copies that must exist.
    ///
    /// That is as many as the data has, but no more than it is meant to have.
    ///
    /// # Errors
    /// Returns the reason why the data must be kept.
    pub fn check_drop(&self, dropped: Dropped, observed: Observed<'_>) -> Result<usize, DropRefusal> {
        let group = |id| self.node_groups.get(&id).ok_or(DropRefusal::NotCopied);
        let copies = |group| self.copies(group, observed.has_data);
        let stated = self.intent.shape.map(|shape| shape.replicas + 1);
        let fits = |node: &NodeId, bytes| self.nodes[node].profile.memory_limit_bytes >= bytes;
        let (heirs, needed, bytes) = match dropped {
            Dropped::Slots { from, to } | Dropped::Keys { from, to } => {
                let (from, to) = (group(from)?, group(to)?);
                if !fits(&to.primary, observed.needed_bytes) {
                    return Err(DropRefusal::Memory(to.primary));
                }
                let assigned = to.members().count();
                let intended = match matches!(dropped, Dropped::Keys { .. }) {
                    true => assigned.min(stated.unwrap_or(assigned)),
                    false => stated.unwrap_or(assigned.max(self.intended_copies(from))),
                };
                (
                    copies(to),
                    copies(from).len().min(intended),
                    observed.needed_bytes,
                )
            }
            Dropped::Copy(node) => {
                let Some(own) = self.node_group_of(node).filter(|own| self.may_have_keys(own.id)) else {
                    return Ok(0);
                };
                // A primary that is over its limit is about to evict or to refuse writes.
                let bytes = (observed.needed_bytes).min(self.nodes[&own.primary].profile.memory_limit_bytes);
                let mut heirs = copies(own);
                let present = heirs.iter().filter(|node| fits(node, bytes)).count();
                heirs.retain(|heir| *heir != node);
                (heirs, present.min(self.intended_copies(own)), bytes)
            }
            Dropped::Strays { group, slot } => return self.check_migrated(group, slot),
        };
        let needed = needed.max(1);
        if heirs.iter().filter(|node| fits(node, bytes)).count() >= needed {
            return Ok(needed);
        }
        Err(match heirs.iter().find(|node| !fits(node, bytes)) {
            Some(node) => DropRefusal::Memory(*node),
            None => DropRefusal::Copies(needed - heirs.len()),
        })
    }

    /// Returns the number of copies that a node group must keep: that of the shape, or else what a drain has promised.
    pub fn intended_copies(&self, group: &NodeGroup) -> usize {
        let promised = group
            .members()
            .filter_map(|node| Some(self.intent.departures.get(&node)?.copies));
        let stated = self.intent.shape.map(|shape| shape.replicas + 1);
        stated.or(promised.max()).unwrap_or(1)
    }

    /// Returns the members that have the group's data. A replica that declines promotion counts unless it has stopped,
    /// because it stays outside the in-sync set even if it keeps up.
    fn copies(&self, group: &NodeGroup, has_data: &dyn Fn(NodeId) -> bool) -> Vec<NodeId> {
        let is_copy = |id: &NodeId| {
            let node = &self.nodes[id];
            let follows = node.profile.declines_promotion && !node.endpoint.placement.is_stopping;
            (*id == group.primary || group.in_sync.contains(id) || follows) && has_data(*id)
        };
        group.members().filter(is_copy).collect()
    }

    /// Checks that the group's latest migration of `slot` has left its keys with the other group, and that the group can have
    /// no other keys in it. The copies were counted when that migration ended.
    fn check_migrated(&self, group: NodeGroupId, slot: u16) -> Result<usize, DropRefusal> {
        let mut newest_first = self.finished_migrations.iter().rev();
        newest_first
            .find(|migration| {
                migration.slots.contains(slot) && [migration.from, migration.to].contains(&group)
            })
            .filter(|migration| migration.group_with_strays() == group && !migration.unproven.contains(slot))
            .map(|_| 0)
            .ok_or(DropRefusal::NotCopied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::{lay_out, node, node_group, placed};
    use crate::state::{ClusterEntry, Rejected, Shape};
    use crate::{MigrationId, SlotSet};

    /// Returns a cluster with a shape of one replica. Nodes 1 to 3 are in sync, and node 4 is a primary without replicas.
    fn cluster() -> ClusterState {
        let mut state = placed("a b c d");
        lay_out(&mut state, &[&[1, 2, 3], &[4]]);
        set_in_sync(&mut state, &[2, 3]);
        state.intent.shape = Some(Shape {
            replicas: 1,
            min_shards: 1,
            max_shards: None,
        });
        state
    }

    fn set_in_sync(state: &mut ClusterState, nodes: &[u8]) {
        let group = state.node_groups.get_mut(&node_group(1)).unwrap();
        group.in_sync = nodes.iter().copied().map(node).collect();
    }

    #[test]
    fn only_an_operator_moves_keys_to_a_primary_without_replicas() {
        let (state, from, to) = (cluster(), node_group(1), node_group(4));
        let check = |dropped| state.check_drop(dropped, Observed::NOTHING);
        assert_eq!(check(Dropped::Slots { from, to }), Err(DropRefusal::Copies(1)));
        assert_eq!(check(Dropped::Keys { from, to }), Ok(1));
    }

    #[test]
    fn a_copy_stays_while_the_one_that_takes_over_is_down_or_too_small() {
        let mut state = cluster();
        state.nodes.get_mut(&node(3)).unwrap().profile.memory_limit_bytes = 100;
        let check = |down: &[u8], needed_bytes| {
            let has_data = &|id: NodeId| down.iter().all(|n| node(*n) != id);
            state.check_drop(
                Dropped::Copy(node(2)),
                Observed {
                    has_data,
                    needed_bytes,
                },
            )
        };
        assert_eq!(check(&[], 100), Ok(2));
        assert_eq!(check(&[], 101), Err(DropRefusal::Memory(node(3))));
        assert_eq!(check(&[3], 0), Err(DropRefusal::Copies(1)));
        assert_eq!(check(&[1, 2, 3], 0), Err(DropRefusal::Copies(1)));
    }

    #[test]
    fn a_planned_release_is_checked_when_it_is_applied() {
        let mut state = cluster();
        set_in_sync(&mut state, &[2]);
        let detach = ClusterEntry::Detach {
            node: node(2),
            node_group: node_group(9),
        };
        let planned = ClusterEntry::Guarded {
            revision: state.revision,
            entry: Box::new(detach.clone()),
        };
        assert_eq!(
            state.apply(5, &planned),
            Err(Rejected::Drop(DropRefusal::Copies(1)))
        );
        assert!(state.apply(6, &detach).is_ok(), "an operator may do it");
    }

    #[test]
    fn a_cancelled_import_makes_keys_strays_only_if_its_target_had_none() {
        for is_accepted in [false, true] {
            let (mut state, id, slots) = (
                cluster(),
                MigrationId::from_bytes([1; 20]),
                SlotSet::from_iter([7]),
            );
            let [from, to] = [1, 4].map(|n| state.node_groups[&node_group(n)].fence());
            let reason = String::new();
            let entries = [
                Some(ClusterEntry::MigrationBegin { id, from, to, slots }),
                is_accepted.then_some(ClusterEntry::MigrationAccept { id }),
                Some(ClusterEntry::MigrationCancel { id, reason }),
            ];
            for entry in entries.iter().flatten() {
                state.apply(5, entry).unwrap();
            }
            let strays = Dropped::Strays {
                group: node_group(4),
                slot: 7,
            };
            assert_eq!(state.check_drop(strays, Observed::NOTHING).is_ok(), is_accepted);
        }
    }

    #[test]
    fn only_the_latest_migration_makes_keys_strays() {
        let mut state = cluster();
        state.intent.shape = None;
        let is_stray = |state: &ClusterState, n| {
            let (group, slot) = (node_group(n), 7);
            state
                .check_drop(Dropped::Strays { group, slot }, Observed::NOTHING)
                .is_ok()
        };
        assert!(!is_stray(&state, 1));
        for (n, source, target) in [(1, 1, 4), (2, 4, 1)] {
            let (id, slots) = (MigrationId::from_bytes([n; 20]), SlotSet::from_iter([7]));
            let [from, to] = [source, target].map(|n| state.node_groups[&node_group(n)].fence());
            state
                .apply(5, &ClusterEntry::MigrationBegin { id, from, to, slots })
                .unwrap();
            state.apply(5, &ClusterEntry::MigrationCommit { id }).unwrap();
            assert!(is_stray(&state, source) && !is_stray(&state, target));
        }
        for n in [4, 1] {
            let (node, slots) = (node(n), SlotSet::from_iter([7]));
            state.apply(5, &ClusterEntry::TakeSlots { node, slots }).unwrap();
        }
        assert!(!is_stray(&state, 4), "the group may have new keys");
    }
}
