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
//! Segment names and manifests show the histories. A whole cluster counts as one.
//!
//! Must not know: the store, the content of backups and segments.

use std::collections::BTreeMap;

use holdfast_replication::Replication;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::archive::segment::{StoredSegment, shard_number};
use crate::catalog::{BackupManifest, format_time};
use crate::error::{Result, failed};

/// The longest overlap of a primary and its promoted replica that counts as a handover. A longer one makes them rivals.
const MAX_HANDOVER_MS: i64 = 2000;

/// What is known about one history.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct History {
    /// The first 64 bits of the replication ID, or of the cluster's ID.
    pub id: u64,
    /// The previous history, or 0 if it is unknown. It has the same data up to the offset `fork`.
    pub parent: u64,
    pub fork: u64,
    /// The first and the last Unix time at which the history is known to have had a primary.
    pub start_ms: i64,
    pub end_ms: i64,
    /// The end of the last segment with writes, or 0.
    #[serde(skip)]
    written_ms: i64,
}

/// The place of a backup in the lineage. The history's `end_ms` is the start of the backup.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Origin {
    pub history: History,
    pub offset: u64,
}

/// Remembers this server's history, and the Unix time at which it was first seen.
#[derive(Debug, Default)]
pub struct OwnHistory(Mutex<(u64, i64)>);

/// The histories that a store shows.
#[derive(Default)]
pub struct Lineage {
    histories: BTreeMap<u64, History>,
    /// The parent and the fork of each history, even if only a replica has archived it.
    links: BTreeMap<u64, (u64, u64)>,
}

impl OwnHistory {
    /// Returns the origin of a backup that starts now.
    pub fn observe(&self, replication: &Replication) -> Origin {
        let (engine, ids) = (&replication.engine, replication.persistence.history.lock().ids);
        let (id, previous) = match engine.routing.get() {
            Some(routing) => (shard_number(routing.view().state.cluster.to_bytes()), None),
            None => (ids.id().fingerprint(), ids.second()),
        };
        let (now_ms, mut seen) = (engine.now_ms(), self.0.lock());
        if seen.0 != id {
            *seen = (id, now_ms);
        }
        Origin {
            history: History {
                id,
                parent: previous.map_or(0, |previous| previous.id.fingerprint()),
                fork: previous.map_or(0, |previous| previous.end),
                start_ms: seen.1.min(now_ms),
                end_ms: now_ms,
                written_ms: 0,
            },
            offset: engine.log.end_offset(),
        }
    }
}

impl History {
    fn is_rival_of(&self, other: &Self) -> bool {
        let is_handover = |old: &Self, new: &Self| {
            new.parent == old.id && old.end_ms <= new.start_ms.saturating_add(MAX_HANDOVER_MS)
        };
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
    pub fn of<'a>(manifests: impl IntoIterator<Item = &'a BackupManifest>) -> Self {
        let mut lineage = Self::default();
        for origin in manifests.into_iter().filter_map(|manifest| manifest.origin) {
            lineage.add(origin.history);
        }
        lineage
    }

    /// Adds the segments of servers outside a cluster. Leases prevent rivals in a cluster.
    pub fn add_segments(&mut self, segments: &[StoredSegment]) {
        for name in segments
            .iter()
            .map(|segment| segment.name)
            .filter(|name| name.shard == 0 && name.has_slots)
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

    /// Returns `true` if the data of history `id` is known to continue the backup.
    pub fn descends(&self, id: u64, backup: &BackupManifest) -> bool {
        backup.origin.is_some_and(|origin| {
            self.ancestry(id)
                .any(|(id, end)| id == origin.history.id && origin.offset <= end)
        })
    }

    /// Returns the other histories that were rivals of `id` or of one of its ancestors at `since_ms` or later.
    pub fn rivals(&self, id: u64, since_ms: i64) -> Vec<History> {
        let is_recent = |history: &&History| history.end_ms >= since_ms;
        let ancestors = self.ancestry(id).filter_map(|(id, _)| self.histories.get(&id));
        let own: Vec<_> = ancestors.filter(is_recent).collect();
        let others = self
            .histories
            .values()
            .filter(|other| other.id != id)
            .filter(is_recent);
        others
            .filter(|other| own.iter().any(|own| own.is_rival_of(other)))
            .copied()
            .collect()
    }

    /// Returns the histories that had a rival at `since_ms` or later.
    pub fn contested(&self, since_ms: i64) -> impl Iterator<Item = u64> {
        let ids = self.histories.keys().copied();
        ids.flat_map(move |id| self.rivals(id, since_ms))
            .map(|rival| rival.id)
    }

    /// Returns the rivals that had begun before `backup`, and lasted until `since_ms` or longer.
    pub fn rivals_of_backup(&self, backup: &BackupManifest, since_ms: i64) -> Vec<History> {
        let Some(Origin { history, .. }) = backup.origin else {
            return Vec::new();
        };
        let mut rivals = self.rivals(history.id, since_ms);
        rivals.retain(|rival| rival.start_ms <= history.end_ms);
        rivals
    }

    /// Returns `true` if `backup` is one of the server that has history `own`.
    ///
    /// A restart often leaves no link to the parent. The backup of an earlier history therefore counts too, unless
    /// the store shows that there are several servers.
    pub fn is_own(&self, own: &History, backup: &BackupManifest) -> bool {
        let is_predecessor = |id| {
            self.histories
                .get(&id)
                .is_some_and(|history| history.end_ms < own.start_ms)
                && self.rivals(id, i64::MIN).is_empty()
        };
        self.descends(own.id, backup) || backup.history().is_some_and(is_predecessor)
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
