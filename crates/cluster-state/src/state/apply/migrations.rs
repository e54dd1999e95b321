//! Atomic slot migrations. A failover in the source or target group cancels the migration (see `node_groups`). A
//! migration therefore commits only if both groups still have the primaries that they had at its start. The source
//! deletes its keys after the commit, so the commit also needs enough replicas on the target.

use super::{ClusterChange, ClusterState, Fence, Outcome, Rejected};
use crate::ids::MigrationId;
use crate::slots::SlotSet;
use crate::state::{MAX_BLOB_BYTES, MAX_MIGRATIONS, Migration, MigrationPhase, REMEMBERED_MIGRATIONS};

impl ClusterState {
    /// Returns the number of the target's replicas that must have a migration's keys before it commits.
    ///
    /// That is as many as are in sync on the source, but no more than the target is meant to have: the number in the
    /// shape or, without a shape, the replicas that it has.
    pub fn required_replicas(&self, migration: &Migration) -> usize {
        let [source, target] = [migration.from, migration.to].map(|id| self.node_groups.get(&id));
        let assigned = target.map_or(0, |group| group.replicas.len());
        let intended = self.intent.shape.map_or(assigned, |shape| shape.replicas);
        source.map_or(0, |group| group.in_sync.len()).min(intended)
    }

    /// Returns how many more of the target's replicas must get in sync before a migration can commit.
    ///
    /// A replica that declines promotion counts as in sync, because it stays outside the set even if it keeps up. Only
    /// the target's primary can check that it has the keys.
    pub fn missing_replicas(&self, migration: &Migration) -> usize {
        let copies = self.node_groups.get(&migration.to).map_or(0, |group| {
            let declines = |id| {
                self.nodes
                    .get(id)
                    .is_some_and(|node| node.profile.declines_promotion)
            };
            let replicas = group.replicas.iter();
            replicas
                .filter(|id| group.in_sync.contains(*id) || declines(*id))
                .count()
        });
        self.required_replicas(migration).saturating_sub(copies)
    }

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
        };
        self.migrations.insert(id, migration);
        Ok(vec![ClusterChange::Migration(id)])
    }

    pub(super) fn migration_commit(&mut self, id: MigrationId) -> Outcome {
        let migration = self.migrations.get(&id).ok_or(Rejected::UnknownMigration(id))?;
        if self.missing_replicas(migration) > 0 {
            return Err(Rejected::TooFewCopies);
        }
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

    pub(super) fn end_migration(&mut self, id: MigrationId, phase: MigrationPhase) {
        if let Some(mut migration) = self.migrations.remove(&id) {
            migration.phase = phase;
            self.finished_migrations.push_back(migration);
            if self.finished_migrations.len() > REMEMBERED_MIGRATIONS {
                self.finished_migrations.pop_front();
            }
        }
    }
}
