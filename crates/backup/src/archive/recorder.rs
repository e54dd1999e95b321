//! Cuts this node's log into segments, and keeps them until they are uploaded. It adds nothing to the log.
//!
//! A replica records too, but keeps only its recent segments. They are uploaded if it is promoted, because the old primary
//! may have failed before it had archived them.
//!
//! Must not know: the store.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::View;
use holdfast_config::Config;
use holdfast_engine::Engine;
use holdfast_engine::memory::Share;
use holdfast_replication::Replication;
use holdfast_replication_log::LogReader;
use holdfast_storage::keyspace::StripeSet;

use super::chain::LogBase;
use super::segment::{Definitions, Mark, Segment, SegmentHeader, SegmentName, shard_number};

/// A segment of this size ends before its interval has passed.
const SEGMENT_BYTES: u64 = 8 << 20;
/// The memory that is assumed for a segment's header, so that the empty segments of an idle server are limited too.
const HEADER_BYTES: u64 = 4 << 10;
/// A replica keeps its segments for one interval plus this time.
const COPY_RETENTION_MS: i64 = 60_000;
/// A replica also keeps as many segments as that time has intervals, plus this number, however old they are. A failover may
/// take any time, but adds only a few segments.
const SPARE_COPIES: usize = 6;
/// The highest automatic value of [`buffer_limit`].
const MAX_BUFFER_BYTES: u64 = 128 << 20;

/// Returns how many bytes of the log may wait for the store.
pub fn buffer_limit(engine: &Engine) -> u64 {
    engine.share_up_to(Share::Log, MAX_BUFFER_BYTES)
}

#[derive(Default)]
pub struct Recorder {
    /// True if this node is a primary with slots.
    pub is_serving: bool,
    pub queued_bytes: u64,
    /// Stays at the oldest segment, because the blocks that a reader holds do not count toward `maxmemory`.
    reader: Option<LogReader>,
    /// The offset up to which the log is in segments.
    offset: u64,
    situation: Option<Situation>,
    definitions: Definitions,
    /// The segment that still grows, and the monotonic time of its start.
    open: Option<(Segment, i64)>,
    /// The segments to upload, oldest first.
    uploads: VecDeque<Segment>,
    /// The segments to upload only after a promotion, oldest first.
    copies: VecDeque<Segment>,
    /// The history and shard that this node last led. It archives that history to its end, even if it is demoted.
    led: Option<(u64, u64)>,
    was_replica: bool,
}

/// The facts that are constant during a segment.
#[derive(PartialEq)]
struct Situation {
    /// The name without its offsets and times.
    name: SegmentName,
    slots: Vec<(u16, u16)>,
    /// The versions of the libraries and of the indexes.
    versions: (u64, u64),
}

/// Returns the position of a snapshot that starts now, at `offset`. All stripes must be locked.
pub fn base_position(replication: &Replication, offset: u64, db: Option<u32>) -> LogBase {
    let engine = &replication.engine;
    LogBase {
        shard: engine
            .routing
            .get()
            .map_or(0, |routing| shard_of(&routing.view())),
        history: replication.persistence.history.lock().id_at(offset).fingerprint(),
        offset,
        db: db.unwrap_or(0),
        databases: engine.keyspace.databases(),
        time_ms: engine.now_ms(),
    }
}

/// Returns `true` if this node's role gives it the task of archiving.
pub fn is_primary_with_slots(engine: &Engine) -> bool {
    let has_slots = |view: &View| view.is_primary() && !whole_slots(view).is_empty();
    !engine.role.is_replica()
        && engine
            .routing
            .get()
            .is_none_or(|routing| has_slots(&routing.view()))
}

impl Recorder {
    /// Adds the new part of the log and a mark. If `is_last`, the segment ends there.
    pub fn record(&mut self, replication: &Replication, is_last: bool) {
        let engine = &replication.engine;
        if !engine.is_loading() {
            self.attach(replication);
            if let Some((situation, definitions, mark)) = self.observe(replication) {
                self.add(engine, situation, definitions, mark);
            }
        }
        let is_full = |(segment, since_ms): &(Segment, i64)| {
            size(segment) >= SEGMENT_BYTES.min(buffer_limit(engine) / 4)
                || engine.steady_ms() - since_ms >= engine.config.backup_log_interval_s() * 1000
        };
        if is_last || self.open.as_ref().is_some_and(is_full) {
            self.close();
        }
        // A node that was promoted just before its shutdown has not been seen with a lease. The next history will still
        // descend from its own, and no other node may have archived that.
        if is_last && self.was_replica && !engine.role.is_replica() {
            self.uploads.append(&mut self.copies);
        }
    }

    /// Drops the segments that are too old or exceed `limit` bytes. Returns the first one that should have been uploaded.
    pub fn trim(&mut self, config: &Config, limit: u64) -> Option<SegmentName> {
        let newest_ms = self.copies.back().map_or(0, |copy| copy.header.name.start_ms);
        let min_copies =
            SPARE_COPIES + (COPY_RETENTION_MS / 1000 / config.backup_log_interval_s().max(1)) as usize;
        let oldest_ms = newest_ms - COPY_RETENTION_MS - config.backup_log_interval_s() * 1000;
        while self.copies.front().is_some_and(|copy| {
            self.queued_bytes > limit
                || (copy.header.name.end_ms < oldest_ms && self.copies.len() > min_copies)
        }) {
            self.queued_bytes -= self.copies.pop_front().as_ref().map_or(0, size);
        }
        let mut dropped = None;
        while self.queued_bytes > limit
            && self.uploads.len() > 1
            && let Some(segment) = self.uploads.pop_front()
        {
            self.queued_bytes -= size(&segment);
            // The old primary has probably archived what a copy has.
            dropped = dropped.or(Some(segment.header.name).filter(|name| !name.is_copy));
        }
        let open = self.open.as_ref().map(|(segment, _)| segment);
        let kept = [self.uploads.front(), self.copies.front(), open]
            .into_iter()
            .flatten();
        let start = kept
            .map(|segment| segment.header.name.start)
            .fold(self.offset, u64::min);
        if let Some(reader) = &mut self.reader {
            // A demoted primary's segments may wait for the store while its log keeps growing.
            reader.advance_to(
                start.max(
                    self.offset
                        .saturating_sub(self.queued_bytes + open.map_or(0, size)),
                ),
            );
        }
        dropped
    }

    pub fn next_upload(&self) -> Option<Segment> {
        self.uploads.front().cloned()
    }

    pub fn note_uploaded(&mut self, name: &SegmentName) {
        if self
            .uploads
            .front()
            .is_some_and(|segment| segment.header.name == *name)
        {
            self.queued_bytes -= self.uploads.pop_front().as_ref().map_or(0, size);
        }
    }

    fn attach(&mut self, replication: &Replication) {
        let engine = &replication.engine;
        // With a backlog, the data files record their position, so the history continues after a restart.
        replication.primary.record_no_replicas(replication);
        if !engine.role.has_backlog() {
            replication.primary.keep_backlog(replication);
        }
        if self.reader.is_none() {
            // Start in the backlog, which has the writes between the end of a load and this tick.
            let extent = engine.log.extent();
            self.offset = extent.first.max(extent.end.saturating_sub(SEGMENT_BYTES));
            self.reader = engine.log.reader(self.offset);
        }
    }

    /// Returns the current situation, the definitions if they have changed, and a mark. Returns `None` if the cluster's
    /// view changes meanwhile, because the slots at the mark are then unknown.
    fn observe(&mut self, replication: &Replication) -> Option<(Situation, Option<Definitions>, Mark)> {
        let engine = &replication.engine;
        let versions = (engine.scripts.libraries.version(), engine.definitions.version());
        let is_known = self
            .situation
            .as_ref()
            .is_some_and(|known| known.versions == versions);
        let definitions = (!is_known).then(|| definitions(engine));
        let routing = engine.routing.get();
        let view = routing.map(|routing| routing.view());
        let mut slots = view.as_deref().map_or_else(SlotSet::all, whole_slots).ranges();
        let is_replica = engine.role.is_replica();
        let locked = (slots.is_empty() && !is_replica).then(|| engine.keyspace.lock(&StripeSet::All));
        let (mut locked, history) = (locked, replication.persistence.history.lock());
        let is_empty = locked.as_mut().is_some_and(|locked| {
            locked
                .each()
                .all(|(_, stripe)| stripe.dbs.iter().all(|db| db.table.is_empty()))
        });
        let offset = if is_empty {
            engine.log.force_select()
        } else {
            engine.log.end_offset()
        };
        let ids = history.ids;
        drop((history, locked));
        let mark = Mark {
            time_ms: engine.now_ms() + 1,
            offset,
        };
        if is_replica != engine.role.is_replica()
            || routing
                .zip(view.as_ref())
                .is_some_and(|(routing, view)| !Arc::ptr_eq(&routing.view(), view))
        {
            return None;
        }
        let is_leading = !is_replica
            && view.as_deref().is_none_or(View::is_primary)
            && (slots.is_empty() || routing.is_none_or(|routing| routing.plane().is_lease_valid()));
        let (history, own_shard) = (ids.id().fingerprint(), view.as_deref().map_or(0, shard_of));
        self.led = match is_leading {
            true => Some((history, own_shard)),
            false => self.led.filter(|(led, _)| *led == history),
        };
        let shard = self.led.map_or(own_shard, |(_, shard)| shard);
        if shard != own_shard {
            slots.clear();
        }
        self.was_replica |= is_replica && self.led.is_none();
        self.is_serving = self.led.is_some() && !is_replica && !slots.is_empty();
        let name = SegmentName {
            shard,
            history,
            parent: ids.second().map_or(0, |second| second.id.fingerprint()),
            fork: ids.second().map_or(0, |second| second.end),
            is_copy: self.led.is_none(),
            is_promoted: self.was_replica,
            has_slots: !slots.is_empty(),
            is_empty,
            ..SegmentName::default()
        };
        Some((
            Situation {
                name,
                slots,
                versions,
            },
            definitions,
            mark,
        ))
    }

    fn add(&mut self, engine: &Engine, situation: Situation, definitions: Option<Definitions>, mark: Mark) {
        let bytes = mark.offset.saturating_sub(self.offset) as usize;
        let Some(Ok(chunk)) = self
            .reader
            .as_ref()
            .map(|reader| reader.read_from(self.offset, bytes))
        else {
            // A full synchronization has replaced the log.
            self.close();
            self.queued_bytes -= self.copies.drain(..).map(|copy| size(&copy)).sum::<u64>();
            self.reader = None;
            return;
        };
        if self
            .open
            .as_ref()
            .is_some_and(|(segment, _)| mark.time_ms < segment.header.name.end_ms)
        {
            // The names must show that the clock has gone back.
            self.close();
        }
        let has_changed = self.situation.as_ref() != Some(&situation);
        if has_changed {
            self.close();
            // A replica learns of a migration and receives its writes at different times, so these marks may be wrong.
            for copy in self
                .copies
                .iter_mut()
                .filter(|copy| copy.header.slots != situation.slots)
            {
                copy.header.marks.clear();
            }
        } else if situation.name.is_copy && bytes == 0 {
            return;
        }
        if !situation.name.is_copy {
            self.uploads.append(&mut self.copies);
        }
        if let Some(definitions) = definitions {
            self.definitions = definitions;
        }
        let (segment, _) = self.open.get_or_insert_with(|| {
            let header = SegmentHeader {
                name: SegmentName {
                    start: self.offset,
                    start_ms: mark.time_ms,
                    ..situation.name
                },
                marks: Vec::new(),
                slots: situation.slots.clone(),
                definitions: self.definitions.clone(),
                databases: engine.keyspace.databases(),
            };
            (
                Segment {
                    header,
                    blocks: Vec::new(),
                },
                engine.steady_ms(),
            )
        });
        segment.blocks.extend(chunk.pieces);
        segment.header.marks.push(mark);
        (segment.header.name.end, segment.header.name.end_ms) = (mark.offset, mark.time_ms);
        (self.offset, self.situation) = (mark.offset, Some(situation));
        if has_changed {
            // Archive a change at once, because a node that has given its slots away may be stopped next.
            self.close();
        }
    }

    fn close(&mut self) {
        if let Some((segment, _)) = self.open.take() {
            self.queued_bytes += size(&segment);
            match segment.header.name.is_copy {
                true => self.copies.push_back(segment),
                false => self.uploads.push_back(segment),
            }
        }
    }
}

fn size(segment: &Segment) -> u64 {
    let SegmentHeader {
        name, definitions, ..
    } = &segment.header;
    // Only the first segment after a change has its own definitions. It has a single mark.
    let own = definitions
        .libraries
        .iter()
        .chain([&definitions.indexes])
        .filter(|_| name.start_ms == name.end_ms);
    name.end - name.start + HEADER_BYTES + own.map(|bytes| bytes.len() as u64).sum::<u64>()
}

fn definitions(engine: &Engine) -> Definitions {
    let libraries = engine.scripts.libraries.get();
    Definitions {
        libraries: libraries
            .iter()
            .map(|library| library.code.clone().into())
            .collect(),
        indexes: engine.definitions.save().into(),
    }
}

fn shard_of(view: &View) -> u64 {
    view.my_node_group()
        .map_or(0, |group| shard_number(group.id.to_bytes()))
}

/// Returns the slots of this node's group, except those that move key by key.
fn whole_slots(view: &View) -> SlotSet {
    let mut slots: SlotSet = (0..holdfast_cluster_state::SLOTS)
        .filter(|slot| view.group_owns(*slot))
        .collect();
    view.state.open_slots.keys().for_each(|slot| slots.remove(*slot));
    slots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_failover_does_not_expire_the_last_copies() {
        let mut recorder = Recorder::default();
        for time_ms in (0..200).chain([3600]).map(|second| second * 1000) {
            let name = SegmentName {
                start_ms: time_ms,
                end_ms: time_ms,
                is_copy: true,
                ..SegmentName::default()
            };
            let header = SegmentHeader {
                name,
                marks: Vec::new(),
                slots: Vec::new(),
                definitions: Definitions::default(),
                databases: 1,
            };
            recorder.open = Some((
                Segment {
                    header,
                    blocks: Vec::new(),
                },
                0,
            ));
            recorder.close();
            recorder.trim(&Config::default(), u64::MAX);
        }
        assert!((60..70).contains(&recorder.copies.len()));
    }
}
