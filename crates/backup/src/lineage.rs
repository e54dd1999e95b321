//! Tells apart the servers that have written to one store (ADR 0042).
//!
//! Outside a cluster, every server that believes it is a primary writes to the store. Each promotion and restart begins a
//! new *history*. Histories that had a primary at the same time are *rivals*, and the store cannot tell which is right:
//!
//! ```text
//!   A   ------x     +--x      the old primary restarts as A2, until it is demoted
//!   B         +------------   the promoted replica descends from A, and is a rival of A2
//! ```
//!
//! Must not know: the store, the content of backups and segments.

use std::collections::BTreeMap;

use crate::archive::segment::StoredSegment;
use crate::catalog::format_time;
use crate::error::{Result, failed};

/// A primary that goes on for this long after its replica's promotion may not have been replaced.
const MAX_HANDOVER_MS: i64 = 2000;

/// What is known about one history.
#[derive(Clone, Copy, Debug)]
pub struct History {
    /// The first 64 bits of the replication ID.
    pub id: u64,
    /// The previous history, or 0 if it is unknown. It has the same data up to the offset `fork`.
    pub parent: u64,
    pub fork: u64,
    /// The first and the last Unix time at which the history is known to have had a primary.
    pub start_ms: i64,
    pub end_ms: i64,
    /// The end of the last segment with writes, or 0.
    written_ms: i64,
}

/// The histories that a store shows.
#[derive(Default)]
pub struct Lineage {
    histories: BTreeMap<u64, History>,
    /// The parent and the fork of each history, even if only a replica has archived it.
    links: BTreeMap<u64, (u64, u64)>,
}

impl History {
    fn is_rival_of(&self, other: &Self) -> bool {
        let is_handover =
            |old: &Self, new: &Self| new.parent == old.id && old.end_ms <= new.start_ms + MAX_HANDOVER_MS;
        self.id != other.id
            && self.start_ms.max(other.start_ms) <= self.end_ms.min(other.end_ms)
            && !is_handover(self, other)
            && !is_handover(other, self)
    }

    pub fn describe(&self) -> String {
        let (start, end) = (format_time(self.start_ms), format_time(self.end_ms));
        format!("{:016x} (seen as a primary from {start} to {end})", self.id)
    }
}

impl Lineage {
    /// Adds the segments of servers outside a cluster. Leases prevent rivals in a cluster.
    pub fn add_segments(&mut self, segments: &[StoredSegment]) {
        for name in segments
            .iter()
            .map(|segment| segment.name)
            .filter(|name| name.shard == 0)
        {
            self.link(name.history, name.parent, name.fork);
            if !name.is_copy {
                self.add(History {
                    id: name.history,
                    parent: name.parent,
                    fork: name.fork,
                    start_ms: name.start_ms,
                    end_ms: name.end_ms,
                    written_ms: if name.end > name.start { name.end_ms } else { 0 },
                });
            }
        }
    }

    pub fn add(&mut self, seen: History) {
        self.link(seen.id, seen.parent, seen.fork);
        let known = self.histories.entry(seen.id).or_insert(seen);
        known.start_ms = known.start_ms.min(seen.start_ms);
        known.end_ms = known.end_ms.max(seen.end_ms);
        known.written_ms = known.written_ms.max(seen.written_ms);
        known.parent = known.parent.max(seen.parent);
    }

    fn link(&mut self, id: u64, parent: u64, fork: u64) {
        if parent != 0 {
            self.links.insert(id, (parent, fork));
        }
    }

    /// Returns `id` and its ancestors, newest first. Each comes with the offset up to which `id` has its data.
    pub fn ancestry(&self, id: u64) -> impl Iterator<Item = (u64, u64)> {
        let parent =
            |(id, end): &(u64, u64)| self.links.get(id).map(|(parent, fork)| (*parent, *end.min(fork)));
        // The limit ends a cycle, which only damaged names can form.
        std::iter::successors(Some((id, u64::MAX)), parent).take(self.links.len() + 1)
    }

    /// Returns the history that held the data of `id` at `time_ms`. That is an ancestor if `id` began later.
    pub fn ancestor_at(&self, id: u64, time_ms: i64) -> Option<u64> {
        let mut ancestors = self.ancestry(id).map(|(id, _)| id);
        ancestors.find(|id| {
            self.histories
                .get(id)
                .is_some_and(|history| history.start_ms <= time_ms)
        })
    }

    /// Returns the history whose replication ID starts like `choice`, if it leads back to `time_ms`.
    pub fn find(&self, choice: &str, time_ms: i64) -> Result<u64> {
        let id = choice
            .get(..16)
            .and_then(|digits| u64::from_str_radix(digits, 16).ok());
        id.filter(|id| self.ancestor_at(*id, time_ms).is_some()).ok_or_else(|| {
            failed(format!(
                "the archive has no log of history {choice} for that time. Leave out --history, or choose another time"
            ))
        })
    }

    /// Fails if several servers were primaries at `time_ms`.
    pub fn check_one_primary(&self, time_ms: i64) -> Result<()> {
        let is_primary = |history: &&History| (history.start_ms..=history.end_ms).contains(&time_ms);
        let primaries: Vec<_> = self.histories.values().filter(is_primary).collect();
        // Even a short handover matters here if the old primary may have written during it.
        let conflicts = |old: &History, new: &History| {
            old.is_rival_of(new) || (new.parent == old.id && old.written_ms > new.start_ms)
        };
        if !primaries
            .iter()
            .any(|old| primaries.iter().any(|new| conflicts(old, new)))
        {
            return Ok(());
        }
        let choices = primaries
            .iter()
            .map(|history| format!("\n  --history {}", history.describe()));
        Err(failed(format!(
            "several servers were primaries at that time. Choose one by the start of its master_replid:{}",
            choices.collect::<String>()
        )))
    }
}
