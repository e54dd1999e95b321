//! Finds the segments that lead from a backup to a time. It uses only their names.
//!
//! The histories of a shard form a tree, because each promotion and restart begins a new one:
//!
//! ```text
//!   A   backup ---------+---- x        the tail that only the failed primary had is not used
//!   B                   +--------+
//!   C                            +------- the time
//! ```
//!
//! Must not know: the store, the content of segments.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::segment::{SegmentName, StoredSegment};
use crate::catalog::{BackupManifest, format_time};
use crate::lineage::Lineage;

/// If a failover has lost the writes of a longer period, they can be restored, because clients have relied on them.
const MAX_IGNORED_TAIL_MS: i64 = 60_000;

/// The position in a shard's log at which a replay starts.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct LogBase {
    pub shard: u64,
    pub history: u64,
    pub offset: u64,
    /// The database that is selected at `offset`.
    pub db: u32,
    pub databases: u32,
    pub time_ms: i64,
}

/// The part of a segment between two offsets.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    pub segment: StoredSegment,
    pub start: u64,
    pub end: u64,
    /// The time at which a replica was promoted at `end`, if the segment lasts longer. A primary may learn of its
    /// replacement late, and until then it records that nothing is written.
    pub replaced_ms: Option<i64>,
}

/// The log of one shard from its base on, without a gap.
#[derive(Debug)]
pub struct Chain {
    pub base: LogBase,
    pub pieces: Vec<Piece>,
    /// True if the pieces reach the requested time.
    is_complete: bool,
    /// The time of the shard's first segment after the pieces.
    resumes_ms: Option<i64>,
}

/// The segments of one shard by history, in the order of the log.
struct Histories(BTreeMap<u64, Vec<StoredSegment>>);

/// Returns the chain of each shard that is in the backup, or that got its first slots afterwards.
pub fn of_all_shards(manifest: &BackupManifest, segments: &[StoredSegment], until_ms: i64) -> Vec<Chain> {
    let backed_up = manifest.files.iter().filter_map(|file| Some(file.log?.shard));
    let shards: BTreeSet<u64> = backed_up
        .chain(segments.iter().map(|segment| segment.name.shard))
        .collect();
    shards
        .into_iter()
        .filter_map(|shard| of_shard(manifest, segments, shard, until_ms))
        .collect()
}

/// Returns the chain that comes closest to `until_ms`, or `None` if the shard has no base.
pub fn of_shard(
    manifest: &BackupManifest,
    segments: &[StoredSegment],
    shard: u64,
    until_ms: i64,
) -> Option<Chain> {
    let own: Vec<_> = segments
        .iter()
        .copied()
        .filter(|segment| segment.name.shard == shard)
        .collect();
    let base = manifest.file_of(shard).and_then(|file| file.log);
    let base = base.or_else(|| empty_base(&own, manifest.log_time_ms()?))?;
    Some(follow(base, own, until_ms))
}

/// Returns the chain to the data of history `id` at `until_ms`, or `None` if that data does not descend from the backup.
/// `lineage` must know `segments`.
pub fn of_history(
    manifest: &BackupManifest,
    mut segments: Vec<StoredSegment>,
    lineage: &Lineage,
    id: u64,
    until_ms: i64,
) -> Option<Chain> {
    let (base, head) = (manifest.file_of(0)?.log?, lineage.ancestor_at(id, until_ms)?);
    let ancestry: BTreeMap<_, _> = lineage.ancestry(id).collect();
    segments.retain(|segment| segment.name.shard == 0 && ancestry.contains_key(&segment.name.history));
    let histories = Histories::new(&mut segments);
    let path = histories.lineage(histories.successor(head, until_ms), &base);
    let path = path.or_else(|| histories.lineage(head, &base))?;
    let mut chain = histories.join(base, &path, until_ms);
    // The later segments of an ancestor belong to another server.
    segments.retain(|segment| segment.name.start <= ancestry[&segment.name.history]);
    chain.note_resumption(&segments);
    Some(chain)
}

/// Returns the last position at which a shard was empty before it got slots.
fn empty_base(segments: &[StoredSegment], backup_ms: i64) -> Option<LogBase> {
    let names = segments
        .iter()
        .map(|segment| segment.name)
        .filter(|name| !name.is_copy);
    let serving = names
        .clone()
        .filter(|name| name.has_slots && name.end_ms > backup_ms);
    let first_ms = serving.map(|name| name.start_ms).min()?;
    let empty = names
        .filter(|name| name.is_empty && name.end_ms <= first_ms)
        .max_by_key(|name| name.end_ms)?;
    Some(LogBase {
        shard: empty.shard,
        history: empty.history,
        offset: empty.end,
        time_ms: empty.end_ms,
        ..LogBase::default()
    })
}

fn follow(base: LogBase, mut segments: Vec<StoredSegment>, until_ms: i64) -> Chain {
    let mut histories = Histories::new(&mut segments);
    let detached: Vec<_> = histories
        .starts()
        .filter(|start| histories.is_detached(start, &base, until_ms))
        .collect();
    histories
        .0
        .retain(|history, _| detached.iter().all(|start| start.history != *history));
    let mut heads: Vec<_> = histories
        .starts()
        .filter(|start| start.start_ms <= until_ms)
        .collect();
    heads.sort_by_key(|start| Reverse(start.start_ms));
    let mut best = Chain::new(base);
    for head in heads.iter().map(|start| start.history).chain([base.history]) {
        let Some(lineage) = histories.lineage(histories.successor(head, until_ms), &base) else {
            continue;
        };
        let chain = histories.join(base, &lineage, until_ms);
        if chain.is_complete {
            return chain;
        } else if chain.end_ms() > best.end_ms() {
            best = chain;
        }
    }
    best.note_resumption(&segments);
    best
}

impl Histories {
    fn new(segments: &mut [StoredSegment]) -> Self {
        segments.sort_by_key(|segment| (segment.name.start, segment.name.end, segment.name.end_ms));
        let mut histories = BTreeMap::<_, Vec<_>>::new();
        for segment in segments {
            histories.entry(segment.name.history).or_default().push(*segment);
        }
        Self(histories)
    }

    fn all(&self, history: u64) -> &[StoredSegment] {
        self.0.get(&history).map_or(&[], Vec::as_slice)
    }

    /// Returns the segments that the history's primary has recorded.
    fn originals(&self, history: u64) -> impl Iterator<Item = &StoredSegment> {
        self.all(history).iter().filter(|segment| !segment.name.is_copy)
    }

    /// Returns the first segment of each history, if possible that of its primary.
    fn starts(&self) -> impl Iterator<Item = SegmentName> {
        self.0
            .iter()
            .map(|(history, all)| self.originals(*history).next().unwrap_or(&all[0]).name)
    }

    /// Returns `true` if a promoted history has not replaced its parent, as after REPLICAOF NO ONE for a test.
    fn is_detached(&self, start: &SegmentName, base: &LogBase, until_ms: i64) -> bool {
        let end_ms = self
            .all(start.history)
            .iter()
            .map(|segment| segment.name.end_ms)
            .fold(0, i64::max);
        let is_later_write = |name: SegmentName| name.start_ms > end_ms && name.end > name.start;
        let is_outlived = start.shard == 0
            && start.is_promoted
            && end_ms < until_ms
            && self.starts().all(|other| other.parent != start.history)
            && self
                .originals(start.parent)
                .any(|segment| is_later_write(segment.name));
        is_outlived || (start.parent == base.history && start.fork < base.offset)
    }

    /// Follows the promotions and restarts after `history` that decide what the data was at `until_ms`.
    fn successor(&self, mut history: u64, until_ms: i64) -> u64 {
        for _ in 0..self.0.len() {
            let replaces = |child: &SegmentName| {
                let mut tail = self
                    .originals(history)
                    .filter(|segment| segment.name.end > child.fork);
                match child.is_promoted {
                    true => {
                        child.start_ms <= until_ms
                            || tail.all(|lost| lost.name.end_ms > until_ms - MAX_IGNORED_TAIL_MS)
                    }
                    false => tail.next().is_none(),
                }
            };
            let children = self
                .starts()
                .filter(|start| start.parent == history)
                .filter(replaces);
            // A child that served before the time has writes that its later siblings lack.
            let has_served =
                |child: &SegmentName| child.start_ms <= until_ms && child.has_slots && !child.is_copy;
            let Some(child) =
                children.max_by_key(|child| (has_served(child), child.is_promoted, child.start_ms))
            else {
                break;
            };
            history = child.history;
            if child.start_ms > until_ms && !child.is_copy {
                break;
            }
        }
        history
    }

    /// Returns the histories from that of `base` to `history`, each with the offset up to which it is valid.
    fn lineage(&self, mut history: u64, base: &LogBase) -> Option<Vec<(u64, u64)>> {
        let (mut lineage, mut end) = (Vec::new(), u64::MAX);
        // The limit ends a cycle, which only damaged names can form.
        while lineage.len() <= self.0.len() && end >= base.offset {
            lineage.insert(0, (history, end));
            if history == base.history {
                return Some(lineage);
            }
            let link = self
                .all(history)
                .iter()
                .find(|segment| segment.name.parent != 0)?
                .name;
            (history, end) = (link.parent, end.min(link.fork));
        }
        None
    }

    fn join(&self, base: LogBase, lineage: &[(u64, u64)], until_ms: i64) -> Chain {
        let valid_parts = lineage.iter().flat_map(|(history, end)| {
            let valid = self
                .all(*history)
                .iter()
                .filter(move |segment| segment.name.start <= *end);
            valid.map(move |segment| (*segment, segment.name.end.min(*end)))
        });
        let (copies, originals): (Vec<_>, Vec<_>) =
            valid_parts.partition(|(segment, _)| segment.name.is_copy);
        let promotions: BTreeMap<_, _> = self
            .starts()
            .filter(|start| start.is_promoted && lineage.iter().any(|(history, _)| *history == start.history))
            .map(|start| ((start.parent, start.fork), start.start_ms))
            .collect();
        let mut chain = Chain::new(base);
        for (segment, end) in originals {
            let name = segment.name;
            for (copy, copy_end) in &copies {
                let needed_end = name.start.min(*copy_end);
                if (copy.name.start..needed_end).contains(&chain.end()) {
                    chain.push(*copy, needed_end, None, until_ms);
                }
            }
            let precedes_base = end == base.offset && name.end_ms < base.time_ms;
            if (name.start..=end).contains(&chain.end()) && !precedes_base {
                let promoted_ms = promotions.get(&(name.history, end)).copied();
                chain.push(
                    segment,
                    end,
                    promoted_ms.filter(|ms| *ms <= name.end_ms),
                    until_ms,
                );
            }
        }
        chain
    }
}

impl Chain {
    fn new(base: LogBase) -> Self {
        Self {
            base,
            pieces: Vec::new(),
            is_complete: false,
            resumes_ms: None,
        }
    }

    fn push(&mut self, segment: StoredSegment, end: u64, replaced_ms: Option<i64>, until_ms: i64) {
        if !self.is_complete {
            self.pieces.push(Piece {
                segment,
                start: self.end(),
                end,
                replaced_ms,
            });
            self.is_complete = end == segment.name.end
                && segment.name.end_ms >= until_ms
                && replaced_ms.is_none_or(|ms| ms > until_ms);
        }
    }

    fn note_resumption(&mut self, segments: &[StoredSegment]) {
        let originals = segments.iter().filter(|segment| !segment.name.is_copy);
        let starts = originals.map(|segment| segment.name.start_ms);
        self.resumes_ms = starts.filter(|start_ms| *start_ms > self.end_ms()).min();
    }

    pub fn end(&self) -> u64 {
        self.pieces.last().map_or(self.base.offset, |piece| piece.end)
    }

    pub fn end_ms(&self) -> i64 {
        self.pieces
            .last()
            .map_or(self.base.time_ms, |piece| piece.segment.name.end_ms)
    }

    pub fn reaches(&self, name: &SegmentName) -> bool {
        self.pieces.iter().any(|piece| piece.segment.name == *name)
    }

    /// Returns `true` if the chain ends too early, although the shard still had slots.
    pub fn has_gap(&self) -> bool {
        !self.is_complete
            && self
                .pieces
                .last()
                .is_none_or(|piece| piece.segment.name.has_slots)
    }

    /// Returns `true` if the archive has later segments that the chain does not reach.
    pub fn is_interrupted(&self) -> bool {
        self.resumes_ms.is_some()
    }

    /// Returns the periods between a crash and a restart from an older snapshot. The chain lacks the writes between that
    /// snapshot and the crash, but the chain to the start of the period has them.
    pub fn crashes(&self, segments: &[StoredSegment]) -> Vec<(i64, i64)> {
        let mut lineage = Lineage::default();
        lineage.add_segments(segments);
        // The segments of a rival alternate with those of the chain, although nothing has crashed.
        let own: BTreeSet<_> = self
            .pieces
            .iter()
            .map(|piece| piece.segment.name.history)
            .collect();
        let rivals = own.iter().flat_map(|id| lineage.rivals(*id, i64::MIN));
        let rivals: BTreeSet<_> = rivals
            .map(|rival| rival.id)
            .filter(|id| !own.contains(id))
            .collect();
        let names = segments
            .iter()
            .map(|segment| segment.name)
            .filter(|name| !rivals.contains(&name.history));
        let served = names.filter(|name| name.shard == self.base.shard && name.has_slots && !name.is_copy);
        let mut served: Vec<_> = served
            .filter(|name| (self.base.time_ms..=self.end_ms()).contains(&name.end_ms))
            .collect();
        served.sort_by_key(|name| name.end_ms);
        let pairs = served.iter().zip(served.iter().skip(1));
        let restarts = pairs
            .filter(|(old, new)| old.history != new.history && !new.is_promoted && old.parent != new.history);
        restarts
            .filter(|(old, new)| old.end > new.fork && old.end_ms <= new.start_ms)
            .map(|(old, new)| (old.end_ms, new.start_ms))
            .collect()
    }

    /// Says where the chain ends.
    pub fn describe_end(&self) -> String {
        let subject = match self.base.shard {
            0 => "the archived log".to_owned(),
            shard => format!("the archived log of shard {shard:016x}"),
        };
        let end = format_time(self.end_ms());
        match self.resumes_ms {
            Some(resumes_ms) => format!("{subject} has a gap from {end} to {}", format_time(resumes_ms)),
            None => format!("{subject} ends at {end}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn segment(history: u64, offsets: Range<u64>, times_ms: Range<i64>) -> SegmentName {
        SegmentName {
            history,
            start: offsets.start,
            end: offsets.end,
            start_ms: times_ms.start,
            end_ms: times_ms.end,
            has_slots: true,
            ..SegmentName::default()
        }
    }

    /// Returns a segment of history 2, which has left history 1 at offset 15.
    fn child(is_promoted: bool, times_ms: Range<i64>) -> SegmentName {
        SegmentName {
            parent: 1,
            fork: 15,
            is_promoted,
            ..segment(2, 15..40, times_ms)
        }
    }

    /// Returns the history and the end of each piece, or `None` at a gap.
    fn pieces(names: &[SegmentName], until_ms: i64) -> Option<Vec<(u64, u64)>> {
        let segments = names.iter().map(|&name| StoredSegment { name, bytes: 0 });
        let chain = follow(
            LogBase {
                history: 1,
                offset: 5,
                ..LogBase::default()
            },
            segments.collect(),
            until_ms,
        );
        let pieces = chain
            .pieces
            .iter()
            .map(|piece| (piece.segment.name.history, piece.end));
        (!chain.has_gap()).then(|| pieces.collect())
    }

    #[test]
    fn a_diverged_tail_is_not_used() {
        let names = [
            segment(1, 0..20, 0..20),
            segment(1, 20..50, 20..90),
            child(true, 30..40),
        ];
        for until_ms in [18, 25, 35] {
            assert_eq!(pieces(&names, until_ms), Some(vec![(1, 15), (2, 40)]));
        }
        assert_eq!(pieces(&names, 80), None);
    }

    #[test]
    fn a_replaced_primary_that_is_idle_does_not_end_the_chain() {
        let names = [segment(1, 0..15, 0..90), child(true, 30..40)];
        assert_eq!(pieces(&names, 25), Some(vec![(1, 15)]));
        assert_eq!(pieces(&names, 35), Some(vec![(1, 15), (2, 40)]));
        assert_eq!(pieces(&names, 80), None);
    }

    #[test]
    fn a_successor_that_has_archived_nothing_still_replaces_its_primary() {
        let copy = SegmentName {
            is_copy: true,
            ..child(true, 30..40)
        };
        let third = SegmentName {
            parent: 2,
            fork: 40,
            is_promoted: true,
            ..segment(3, 40..60, 50..70)
        };
        let names = [segment(1, 0..15, 0..90), copy, third];
        assert_eq!(pieces(&names, 60), Some(vec![(1, 15), (2, 40), (3, 60)]));
    }

    #[test]
    fn writes_that_a_restart_has_lost_can_be_restored() {
        let names = [segment(1, 0..20, 0..20), child(false, 30..40)];
        assert_eq!(pieces(&names, 18), Some(vec![(1, 20)]));
        assert_eq!(pieces(&names, 25), None);
        assert_eq!(pieces(&names, 35), Some(vec![(1, 15), (2, 40)]));
    }

    #[test]
    fn a_copy_fills_the_gap_before_a_promotion() {
        let copy = SegmentName {
            is_copy: true,
            ..segment(1, 2..15, 2..15)
        };
        let names = [segment(1, 0..10, 0..10), child(true, 30..40), copy];
        assert_eq!(pieces(&names[..2], 35), None);
        assert_eq!(pieces(&names, 35), Some(vec![(1, 10), (1, 15), (2, 40)]));
    }
}
