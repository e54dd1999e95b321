//! The in-memory log that Raft reads. It holds all entries since the last compaction. The consensus engine writes
//! entries to disk separately, so the log on disk may lag behind.
//!
//! Must not know: what the entries mean.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

/// The log in memory.
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) hard_state: HardState,
    /// The newest snapshot.
    pub(crate) snapshot: Snapshot,
    /// The entries, starting at log index `first`.
    entries: VecDeque<Entry>,
    first: u64,
    /// Term of the entry before `first`.
    term_before: u64,
    bytes: usize,
}

impl Log {
    /// Creates a log with no entries, starting after the snapshot if there is one.
    pub(crate) fn new(snapshot: Snapshot, hard_state: HardState) -> Self {
        let metadata = snapshot.get_metadata();
        let (first, term_before) = (metadata.index + 1, metadata.term);
        Self {
            hard_state,
            snapshot,
            entries: VecDeque::new(),
            first,
            term_before,
            bytes: 0,
        }
    }

    pub(crate) fn conf_state(&self) -> &ConfState {
        self.snapshot.get_metadata().get_conf_state()
    }

    pub(crate) fn last(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }

    /// Returns the term of the last entry, or of the snapshot if no entry follows it.
    pub(super) fn last_term(&self) -> u64 {
        let term = self.entry(self.last()).map(|entry| entry.term);
        term.unwrap_or_else(|| self.snapshot.get_metadata().term)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the entries after `index`, in bytes.
    pub(crate) fn bytes_after(&self, index: u64) -> usize {
        let newest = self.entries.iter().rev().take_while(|entry| entry.index > index);
        newest.map(size).sum()
    }

    /// Returns the lowest index from which the entries up to `last` are at most `max_entries` and `max_bytes`.
    pub(crate) fn start_of_tail(&self, last: u64, max_entries: usize, max_bytes: usize) -> u64 {
        let mut bytes = 0;
        let newest = self.entries.iter().rev().skip_while(|entry| entry.index > last);
        let tail = newest.take(max_entries).take_while(|entry| {
            bytes += size(entry);
            bytes <= max_bytes
        });
        tail.last().map_or(last + 1, |entry| entry.index)
    }

    /// Appends entries. Existing entries at or after the first new index are replaced. New entries that precede the
    /// start of the log are ignored.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        for entry in entries {
            if entry.index < self.first {
                continue;
            }
            while self.last() >= entry.index {
                if let Some(old) = self.entries.pop_back() {
                    self.bytes -= size(&old);
                }
            }
            self.bytes += size(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Replaces the whole log with a snapshot from the leader.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        let hard_state = std::mem::take(&mut self.hard_state);
        *self = Self::new(snapshot, hard_state);
        self.hard_state.commit = self.hard_state.commit.max(self.first - 1);
    }

    /// Stores a local snapshot and drops the entries before index `keep_from`. The snapshot must cover all dropped
    /// entries.
    pub(crate) fn compact(&mut self, snapshot: Snapshot, keep_from: u64) {
        self.snapshot = snapshot;
        while self.first < keep_from {
            let Some(entry) = self.entries.pop_front() else {
                break;
            };
            self.bytes -= size(&entry);
            self.first = entry.index + 1;
            self.term_before = entry.term;
        }
    }

    /// Returns a copy of an entry.
    pub(crate) fn entry(&self, index: u64) -> Option<Entry> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.entries.get(at).cloned()
    }

    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        if index + 1 == self.first {
            return Some(self.term_before);
        }
        if index == self.snapshot.get_metadata().index {
            return Some(self.snapshot.get_metadata().term);
        }
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.entries.get(at).map(|entry| entry.term)
    }
}

fn size(entry: &Entry) -> usize {
    entry.context.len() + entry.data.len() + 32
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state().clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let limit = max_size.into().unwrap_or(u64::MAX);
        let mut sum = 0;
        let mut found = Vec::new();
        for entry in self
            .entries
            .range((low - self.first) as usize..(high - self.first) as usize)
        {
            sum += size(entry) as u64;
            if !found.is_empty() && sum > limit {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index > self.last() {
            return Err(StorageError::Unavailable.into());
        }
        self.term_of(index).ok_or_else(|| StorageError::Compacted.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        if self.snapshot.get_metadata().index < request_index {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(self.snapshot.clone())
    }
}
