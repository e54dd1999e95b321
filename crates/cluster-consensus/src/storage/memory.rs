//! An in-memory store for tests and simulation. It can simulate the loss of unsynced writes.
//!
//! Must not know: files.

use super::{Store, StoreError};
use crate::engine::{Persist, Restored};

/// A simulated disk that models power failure.
#[derive(Debug, Default)]
pub struct MemoryStore {
    durable: Restored,
    unsynced: Vec<Persist>,
}

impl MemoryStore {
    /// Records a write without syncing it. A later sync makes it durable.
    pub fn write_behind(&mut self, persist: Persist) {
        self.unsynced.push(persist);
    }

    /// Makes all writes up to this sequence number durable.
    pub fn sync(&mut self, number: u64) {
        while self.unsynced.first().is_some_and(|first| first.number <= number) {
            let first = self.unsynced.remove(0);
            perform(&mut self.durable, first);
        }
    }

    /// Simulates a power failure. Only the first `kept` unsynced writes survive.
    pub fn lose(&mut self, kept: usize) {
        for persist in std::mem::take(&mut self.unsynced).into_iter().take(kept) {
            perform(&mut self.durable, persist);
        }
    }

    /// Replaces the entire contents of the store.
    pub fn replace(&mut self, with: Restored) {
        self.durable = with;
        self.unsynced.clear();
    }

    /// Returns the number of unsynced writes.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }
}

impl Store for MemoryStore {
    fn load(&mut self) -> Result<Restored, StoreError> {
        let number = self.unsynced.last().map_or(0, |last| last.number);
        self.sync(number);
        Ok(self.durable.clone())
    }

    fn write(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        self.unsynced.extend(batch.iter().cloned());
        if batch.iter().any(|persist| persist.sync) {
            self.sync(batch.last().map_or(0, |last| last.number));
        }
        Ok(())
    }
}

fn perform(disk: &mut Restored, persist: Persist) {
    if persist.reset {
        *disk = Restored {
            file_id: disk.file_id,
            mount_id: disk.mount_id,
            ..Restored::default()
        };
    }
    if persist.meta.is_some() {
        disk.meta = persist.meta;
    }
    if persist.hard_state.is_some() {
        disk.hard_state = persist.hard_state;
    }
    if persist.snapshot.is_some() {
        disk.snapshot = persist.snapshot;
    }
    if persist.clear_log {
        disk.entries.clear();
    }
    disk.entries.retain(|entry| entry.index >= persist.compact_to);
    if let Some(first) = persist.entries.first() {
        let index = first.index;
        disk.entries.retain(|entry| entry.index < index);
        disk.entries.extend(persist.entries);
    }
}
