//! Moves one slot at a time: both primaries drain, the target logs the data, and the owner changes.
//!
//! Must not know: clients, messages.

use super::group::Change;
use super::history::KEYS;
use super::world::{GROUPS, Node, World};
use crate::Term;

#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The time at which the migration began, which is also the number of its handoff.
    number: u64,
    key: usize,
    /// The source and the target.
    ends: [(Node, Term); 2],
    drained_ends: usize,
    /// The target's log offset after it has logged the data.
    imported: Option<usize>,
}

impl World {
    pub fn begin_migration(&mut self) {
        let key = self.random.index(KEYS);
        let source = self.owners[key];
        let groups = [source, (source + 1 + self.random.index(GROUPS - 1)) % GROUPS];
        if self.migration.is_some() || groups.iter().any(|&group| self.groups[group].process().is_none()) {
            return;
        }
        let number = self.now;
        let ends = groups.map(|group| {
            let node = Node {
                group,
                member: self.groups[group].primary,
            };
            self.process(node)
                .machine
                .begin_handoff(number, [key as u16].into());
            (node, self.groups[group].term)
        });
        self.migration = Some(Migration {
            number,
            key,
            ends,
            drained_ends: 0,
            imported: None,
        });
        self.trace(format_args!("{:?}", self.migration));
    }

    pub fn is_migrating(&self, key: usize) -> bool {
        self.migration.is_some_and(|migration| migration.key == key)
    }

    pub fn on_drained(&mut self, number: u64) {
        if let Some(migration) = self
            .migration
            .as_mut()
            .filter(|migration| migration.number == number)
        {
            migration.drained_ends += 1;
        }
    }

    pub fn advance_migration(&mut self) {
        let Some(migration) = self.migration else {
            return;
        };
        let Migration { key, ends, .. } = migration;
        let [(source, _), (target, _)] = ends;
        let is_current = |&(node, term): &(Node, Term)| {
            self.groups[node.group].term == term && !self.groups[node.group].is_lost
        };
        if !ends.iter().all(is_current) || self.now > migration.number + 150 {
            self.count("migration: cancelled");
            self.end_migration(migration);
        } else if let Some(offset) = migration.imported {
            if self.groups[target.group].is_gate_open(target.member, offset) {
                self.count("migration: finished");
                self.trace(format_args!("key {key} moves to {target:?}"));
                self.owners[key] = target.group;
                self.process(source).keyspace.served.borrow_mut()[key] = false;
                self.process(target).keyspace.served.borrow_mut()[key] = true;
                self.process(target).durable = self.process(target).durable.max(offset);
                self.end_migration(migration);
                self.maybe_fail_at_record(source);
            }
        } else if migration.drained_ends == ends.len() {
            let versions = self.member(source).store.data[key].clone();
            self.log(target, vec![Change::Import(key, versions)], None);
            let imported = Some(self.member(target).log.len());
            self.migration = Some(Migration {
                imported,
                ..migration
            });
        }
    }

    fn end_migration(&mut self, migration: Migration) {
        self.migration = None;
        for (node, _) in migration.ends {
            if let Some(process) = &mut self.member(node).process {
                process.machine.end_handoff(migration.number);
            }
        }
    }
}
