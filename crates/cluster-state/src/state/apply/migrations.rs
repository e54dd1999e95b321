//! Atomic slot migrations. A failover in the source or target group cancels the migration (see `node_groups`). A
//! migration therefore commits only if both groups still have the primaries that they had at its start. The source
//! deletes its keys after the commit, so the commit also needs enough replicas on the target.

use super::{ClusterChange, ClusterState, Fence, Outcome, Rejected};
use crate::ids::{MigrationId, NodeGroupId};
use crate::slots::SlotSet;
use crate::state::{
    MAX_BLOB_BYTES, MAX_MIGRATIONS, Migration, MigrationPhase, Observed, REMEMBERED_MIGRATIONS,
};

impl ClusterState {
    pub(super) fn migration_begin(
        &mut self,
        id: MigrationId,
        from: Fence,
        to: Fence,
        slots: &SlotSet,
    ) -> Outcome {
        let known = self.migrations.contains_key(&id);
        if known
            || self
                .finished_migrations
                .iter()
                .any(|migration| migration.id == id)
        {
            return Err(Rejected::Taken(id.to_string()));
        }
        self.fenced(from)?;
        self.fenced(to)?;
        if from.node_group == to.node_group {
            return Err(Rejected::SameNode);
        }
        if slots.is_empty() {
            return Err(Rejected::NoSlots);
        }
        if self.migrations.len() >= MAX_MIGRATIONS {
            return Err(Rejected::Limit("running migrations"));
        }
        if let Some(slot) = slots
            .iter()
            .find(|s| self.owner(*s).map(|node_group| node_group.id) != Some(from.node_group))
        {
            return Err(Rejected::NotOwner(slot));
        }
        self.ensure_not_migrating(slots)?;
        if let Some(slot) = self.open_slots.keys().find(|slot| slots.contains(**slot)) {
            return Err(Rejected::SlotMigrating(*slot));
        }
        let migration = Migration {
            id,
            from: from.node_group,
            to: to.node_group,
            slots: slots.clone(),
            phase: MigrationPhase::Running,
            begun: self.index,
            unproven: slots.clone(),
        };
        self.migrations.insert(id, migration);
        Ok(vec![ClusterChange::Migration(id)])
    }

    pub(super) fn migration_accept(&mut self, id: MigrationId) -> Outcome {
        let migration = self
            .migrations
            .get_mut(&id)
            .ok_or(Rejected::UnknownMigration(id))?;
        migration.unproven = SlotSet::new();
        Ok(vec![ClusterChange::Migration(id)])
    }

    pub(super) fn migration_commit(&mut self, id: MigrationId) -> Outcome {
        let migration = self.migrations.get(&id).ok_or(Rejected::UnknownMigration(id))?;
        self.check_drop(migration.dropped(), Observed::NOTHING)?;
        let (slots, to) = (migration.slots.clone(), migration.to);
        self.end_migration(id, MigrationPhase::Committed);
        let mut changes = vec![ClusterChange::Migration(id)];
        self.give(&slots, Some(to), &mut changes);
        Ok(changes)
    }

    pub(super) fn migration_cancel(&mut self, id: MigrationId, reason: &str) -> Outcome {
        if !self.migrations.contains_key(&id) {
            return Err(Rejected::UnknownMigration(id));
        }
        if reason.len() > MAX_BLOB_BYTES {
            return Err(Rejected::Limit("bytes of a reason"));
        }
        self.end_migration(id, MigrationPhase::Cancelled(reason.to_owned()));
        Ok(vec![ClusterChange::Migration(id)])
    }

    /// Records that `group` may get new keys in `slots`, so that earlier migrations no longer prove them to be strays.
    pub(super) fn note_reuse(&mut self, group: NodeGroupId, slots: &SlotSet) {
        let finished = self.finished_migrations.iter_mut();
        for migration in finished.filter(|migration| migration.group_with_strays() == group) {
            for slot in slots.iter().filter(|slot| migration.slots.contains(*slot)) {
                migration.unproven.insert(slot);
            }
        }
    }

    /// Cancels the running migrations, and lets no migration prove that keys are strays. Call this when changes to the state
    /// may have been lost, because those may have moved any slot again.
    pub fn distrust_migrations(&mut self) {
        while let Some(id) = self.migrations.keys().next().copied() {
            let reason = "the cluster was recovered from a lost majority".to_owned();
            self.end_migration(id, MigrationPhase::Cancelled(reason));
        }
        for migration in &mut self.finished_migrations {
            migration.unproven = migration.slots.clone();
        }
    }

    pub(super) fn end_migration(&mut self, id: MigrationId, phase: MigrationPhase) {
        if let Some(mut migration) = self.migrations.remove(&id) {
            if phase == MigrationPhase::Committed {
                migration.unproven = SlotSet::new();
            }
            migration.phase = phase;
            self.finished_migrations.push_back(migration);
            if self.finished_migrations.len() > REMEMBERED_MIGRATIONS {
                self.finished_migrations.pop_front();
            }
        }
    }
}
