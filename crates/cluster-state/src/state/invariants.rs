//! State invariants that must hold after every entry. Checked by tests and the simulation.

use std::collections::BTreeSet;

use super::ClusterState;

impl ClusterState {
    /// Checks the state's invariants.
    ///
    /// # Errors
    /// Returns a description of the first violated invariant.
    pub fn check(&self) -> Result<(), String> {
        let ensure = |holds: bool, what: &str| if holds { Ok(()) } else { Err(what.to_owned()) };
        let mut members = BTreeSet::new();
        let mut epochs = BTreeSet::new();
        for (id, node_group) in &self.node_groups {
            ensure(
                *id == node_group.id && node_group.number != 0,
                "a shard knows its name and number",
            )?;
            ensure(
                self.numbers.get(&node_group.number) == Some(id),
                "a number leads to its shard",
            )?;
            ensure(
                !node_group.replicas.contains(&node_group.primary),
                "a primary is not its own replica",
            )?;
            ensure(
                node_group.in_sync.is_subset(&node_group.replicas),
                "only replicas are in sync",
            )?;
            ensure(
                node_group.epoch <= self.epoch && epochs.insert(node_group.epoch),
                "epochs are unique",
            )?;
            for member in node_group.members() {
                ensure(members.insert(member), "a node is in one shard")?;
                let node = self.nodes.get(&member).ok_or("a member of a shard is a node")?;
                ensure(node.node_group == *id, "a node knows its shard")?;
            }
        }
        ensure(members.len() == self.nodes.len(), "every node is in a shard")?;
        ensure(
            self.numbers.len() == self.node_groups.len(),
            "every number belongs to a shard",
        )?;
        let owned = self
            .owners
            .iter()
            .all(|number| *number == 0 || self.numbers.contains_key(number));
        ensure(owned, "every owner of a slot is a shard")?;
        let rafts: BTreeSet<_> = self.nodes.values().map(|node| node.raft_id).collect();
        ensure(
            rafts.len() == self.nodes.len() && !rafts.contains(&0) && rafts.iter().eq(self.rafts.keys()),
            "raft ids are unique",
        )?;
        ensure(
            self.nodes.is_empty() || self.voters().next().is_some(),
            "somebody votes",
        )?;
        let mut travelling = super::SlotSet::new();
        for migration in self.migrations.values() {
            ensure(
                migration.slots.common(&travelling).is_none(),
                "a slot is in at most one migration",
            )?;
            travelling.extend_from(&migration.slots);
            let owned = migration
                .slots
                .iter()
                .all(|slot| self.owner(slot).map(|s| s.id) == Some(migration.from));
            ensure(owned, "the source owns the migrating slots")?;
            ensure(self.node_groups.contains_key(&migration.to), "the target exists")?;
        }
        let former = &self.former;
        ensure(
            former.reports.keys().all(|id| self.nodes.contains_key(id)),
            "only known nodes have reported a former role",
        )?;
        let is_known = |id| former.reports.contains_key(id) || former.given_up.contains(id);
        ensure(
            !former.awaited.iter().any(is_known),
            "a node that has reported or was forgotten is not awaited",
        )?;
        ensure(
            former.is_empty() || self.assigned() == 0,
            "former roles are kept only until slots are assigned",
        )?;
        for marks in self.open_slots.values() {
            let known = |id| self.node_groups.contains_key(&id);
            ensure(marks.targets().all(known), "a mark names a shard")?;
        }
        Ok(())
    }
}
