//! Reads segments in file order, for snapshots and for cleaning.
//!
//! Must not know: the keyspace.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use holdfast_storage::cold::{ColdError, ColdForm, ColdGroup, ColdRecord, ColdRef, ColdSweep, NodeRecord};
use holdfast_storage::value::Value;

use crate::segment::{HEADER_BYTES, Place, RECORD_UNIT_BYTES, Record, Segment};
use crate::stats::{TierCounters, add};

/// The size of one read in bytes. A client's read may have to wait for it.
const READ_BYTES: usize = 256 << 10;

/// A position in one segment. It does not keep the segment's file from being removed.
#[derive(Debug)]
pub(crate) struct SegmentScan {
    segment: Arc<Segment>,
    group: Weak<ColdGroup>,
    offset: u64,
    end: u64,
    buffer: Vec<u8>,
    buffer_offset: u64,
}

/// A record with its place.
#[derive(Debug)]
pub(crate) struct ScannedRecord {
    pub(crate) segment: Arc<Segment>,
    group: Weak<ColdGroup>,
    pub(crate) place: Place,
    pub(crate) record: Record,
}

impl SegmentScan {
    /// Starts a scan of the records that the segment has now.
    pub(crate) fn new(segment: &Arc<Segment>, group: &Arc<ColdGroup>) -> Self {
        Self {
            segment: Arc::clone(segment),
            group: Arc::downgrade(group),
            offset: 0,
            end: segment.len(),
            buffer: Vec::new(),
            buffer_offset: 0,
        }
    }

    /// Returns the records of the nodes in the segment, by their offsets.
    pub(crate) fn nodes(&self) -> HashMap<u64, Weak<NodeRecord>> {
        let by_offset = |node: Arc<NodeRecord>| {
            let cold = node.get(b"")?;
            let is_here = Arc::as_ptr(cold.as_ref().group()) == self.group.as_ptr();
            is_here.then(|| (Place::decode(cold.as_ref().data()).offset, Arc::downgrade(&node)))
        };
        let nodes = self.group.upgrade().map(|group| group.nodes());
        nodes.into_iter().flatten().filter_map(by_offset).collect()
    }

    /// Returns the next record that can be read. Ends early when no key uses the segment any more.
    pub(crate) fn next(&mut self, counters: &TierCounters) -> Option<ScannedRecord> {
        self.group.upgrade().filter(|group| group.values() > 0)?;
        while self.offset < self.end {
            let offset = self.offset;
            if !self.fill(HEADER_BYTES, counters) {
                self.offset += READ_BYTES as u64;
                continue;
            }
            let Some(place) = self.segment.place_at(offset, self.buffered()) else {
                self.offset += RECORD_UNIT_BYTES as u64; // padding or damage
                continue;
            };
            let is_read = offset + place.len as u64 <= self.end && self.fill(place.len, counters);
            let record = is_read
                .then(|| self.segment.open(offset, self.buffered()))
                .flatten();
            self.offset += place.len as u64;
            if let Some(record) = record {
                let (segment, group) = (Arc::clone(&self.segment), Weak::clone(&self.group));
                return Some(ScannedRecord {
                    segment,
                    group,
                    place,
                    record,
                });
            }
        }
        None
    }

    fn buffered(&self) -> &[u8] {
        let start = (self.offset - self.buffer_offset) as usize;
        self.buffer.get(start..).unwrap_or_default()
    }

    /// Returns `true` if `len` bytes are in the buffer, after a read if necessary.
    fn fill(&mut self, len: usize, counters: &TierCounters) -> bool {
        if self.buffered().len() < len {
            self.buffer_offset = self.offset;
            self.buffer = self
                .segment
                .read(self.offset, len.max(READ_BYTES))
                .unwrap_or_default();
            add(&counters.swept_bytes, self.buffer.len());
        }
        self.buffered().len() >= len
    }
}

impl ColdRecord for ScannedRecord {
    fn key(&self) -> &[u8] {
        self.record.parts().0
    }

    fn is_for(&self, cold: ColdRef<'_>) -> bool {
        Arc::as_ptr(cold.group()) == self.group.as_ptr() && Place::decode(cold.data()) == self.place
    }

    fn decode(&self, form: ColdForm) -> Result<Value, ColdError> {
        self.segment.dictionary.decode(self.record.parts().1, form)
    }
}

/// A scan of several segments, oldest first.
#[derive(Debug)]
pub(crate) struct Sweep {
    /// The segments that have not been opened, newest first.
    pub(crate) segments: Vec<(Weak<Segment>, Weak<ColdGroup>)>,
    pub(crate) scan: Option<SegmentScan>,
    pub(crate) record: Option<ScannedRecord>,
    pub(crate) counters: Arc<TierCounters>,
}

impl ColdSweep for Sweep {
    fn next_record(&mut self) -> Option<&dyn ColdRecord> {
        loop {
            if let Some(record) = self.scan.as_mut().and_then(|scan| scan.next(&self.counters)) {
                return Some(self.record.insert(record));
            }
            let (segment, group) = self.segments.pop()?;
            let alive = segment
                .upgrade()
                .zip(group.upgrade().filter(|group| group.has_whole_values()));
            self.scan = alive.map(|(segment, group)| SegmentScan::new(&segment, &group));
        }
    }
}
