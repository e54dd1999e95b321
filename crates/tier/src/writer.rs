//! Appends records to the newest segment, keeps the segments within their limit, and removes those that are unused.
//!
//! Must not know: the keyspace, how a body is made.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use holdfast_storage::cold::{ColdForm, ColdGroup, ColdStore, ColdSweep, ColdValue};
use parking_lot::Mutex;

use crate::compress::{Dictionary, plain_len};
use crate::files::{AofNeed, SegmentFiles, StoredSegment};
use crate::reads::{ReadPool, SegmentSource};
use crate::scan::{SegmentScan, Sweep};
use crate::segment::{MAX_OVERHEAD_BYTES, Secrets, Segment};
use crate::stats::{DiskStatus, TierCounters, TierUsage, add};

/// Records are written once this many bytes of them are waiting.
const FLUSH_BYTES: u64 = 512 << 10;
/// A new segment gets this fraction of the size of all segments, so that their number grows slowly. Within these bounds,
/// in bytes, unless the limit of all segments is small.
const SEGMENT_DIVISOR: u64 = 64;
const MIN_SEGMENT_BYTES: u64 = 4 << 20;
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// A segment below this fraction of all segments, and below this many bytes, is merged into the newest. Each AOF rewrite
/// may close a segment early, and each segment takes a file descriptor.
const SMALL_SEGMENT_DIVISOR: u64 = 512;
const SMALL_SEGMENT_BYTES: u64 = 16 << 20;
/// Only cleaning may use this fraction of the limit, because it must write before it can free a segment.
const RESERVE_DIVISOR: u64 = 16;

/// A full disk is cleaned once this fraction of it is garbage. Keys are evicted until then. With less garbage, cleaning
/// would copy too much for each byte that it frees.
const MIN_GARBAGE_DIVISOR: u64 = 16;
/// The most bytes that are left free in the file system for cleaning and for other files, besides one segment.
const MAX_FREE_RESERVE_BYTES: u64 = 256 << 20;
/// The time after which a refused write is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The shortest time between two log lines about a disk that keeps filling up.
const STATUS_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// The time after which a segment that cleaning could not free is cleaned again. It doubles with each attempt.
const RECLEAN_DELAY: Duration = Duration::from_secs(2);
const MAX_RECLEAN_DOUBLINGS: u32 = 10;

/// Why a record is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Cooling,
    Cleaning,
}

/// The segments. Locks in this struct are never held during I/O.
#[derive(Debug)]
pub(crate) struct Disk {
    pub(crate) files: Box<dyn SegmentFiles>,
    /// The segments of an earlier run that are neither adopted nor removed yet.
    pub(crate) leftovers: Mutex<Vec<StoredSegment>>,
    /// Starts at random, so that a base never takes another server's segment for its own.
    next_id: AtomicU64,
    pub(crate) pool: Arc<ReadPool>,
    /// Oldest first.
    segments: Mutex<Vec<ListedSegment>>,
    /// The sum of the segments' sizes, in bytes.
    file_bytes: AtomicU64,
    pub(crate) max_bytes: AtomicU64,
    /// The limit if none is configured, in bytes.
    pub(crate) default_max_bytes: u64,
    pub(crate) encrypts: AtomicBool,
    pub(crate) status: Mutex<DiskStatus>,
    /// The number of logged changes of `status`, and the time of the last.
    logged_changes: Mutex<(u8, Instant)>,
    counters: Arc<TierCounters>,
}

#[derive(Debug)]
struct ListedSegment {
    segment: Arc<Segment>,
    group: Arc<ColdGroup>,
    /// True if the base of the AOF may refer to the segment.
    is_retained: bool,
    /// The number of attempts to clean the segment, and the earliest time for the next.
    cleanings: u32,
    clean_after: Instant,
}

/// The right to append records.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    open: Option<OpenSegment>,
    /// The size in bytes of the last record that was refused, and the time for the next attempt.
    refused: Option<(u64, Instant)>,
}

#[derive(Debug)]
struct OpenSegment {
    segment: Arc<Segment>,
    group: Arc<ColdGroup>,
    full_bytes: u64,
}

impl Disk {
    pub(crate) fn new(
        files: Box<dyn SegmentFiles>,
        read_threads: usize,
        counters: &Arc<TierCounters>,
    ) -> io::Result<Self> {
        Ok(Self {
            default_max_bytes: files.default_max_bytes()?,
            leftovers: Mutex::new(files.list()?),
            next_id: AtomicU64::new(rand::random::<u64>() >> 1),
            files,
            pool: ReadPool::start(read_threads, counters)?,
            segments: Mutex::default(),
            file_bytes: AtomicU64::new(0),
            max_bytes: AtomicU64::new(0),
            encrypts: AtomicBool::new(false),
            status: Mutex::new(DiskStatus::Ok),
            logged_changes: Mutex::new((0, Instant::now())),
            counters: Arc::clone(counters),
        })
    }

    /// Adds the figures of the segments to `usage`.
    pub(crate) fn add_usage(&self, usage: &mut TierUsage) {
        for listed in self.segments.lock().iter() {
            usage.segments += 1;
            usage.disk_values += listed.group.values();
            usage.live_bytes += listed.group.bytes();
        }
        usage.retained_bytes = self.retained_bytes();
        usage.file_bytes = self.file_bytes.load(Relaxed);
        usage.max_bytes = self.max_bytes.load(Relaxed);
    }

    /// Returns the bytes of the segments that only the base of the AOF needs.
    fn retained_bytes(&self) -> u64 {
        let segments = self.segments.lock();
        let dead = (segments.iter()).filter(|listed| listed.is_retained && listed.group.values() == 0);
        dead.map(|listed| listed.segment.len()).sum()
    }

    /// Returns the bytes of the segments whose garbage cleaning can remove.
    fn cleanable_bytes(&self) -> u64 {
        self.file_bytes
            .load(Relaxed)
            .saturating_sub(self.retained_bytes())
    }

    /// See [`crate::Tier::waits_for_new_base`]. Cleaning can free this much with half of its reserve.
    pub(crate) fn waits_for_new_base(&self) -> bool {
        let is_full = *self.status.lock() == DiskStatus::Full;
        is_full && self.retained_bytes() > self.file_bytes.load(Relaxed) / (2 * RESERVE_DIVISOR)
    }

    /// Returns the segments that are in use, wholly written, and encrypted if they should be.
    pub(crate) fn complete_segments(&self) -> Vec<(Arc<Segment>, Arc<ColdGroup>)> {
        let encrypts = self.encrypts.load(Relaxed);
        let is_complete = |ListedSegment { segment, group, .. }: &&ListedSegment| {
            group.values() > 0 && segment.unwritten_bytes() == 0 && (segment.is_encrypted() || !encrypts)
        };
        let handles = |listed: &ListedSegment| (Arc::clone(&listed.segment), Arc::clone(&listed.group));
        self.segments
            .lock()
            .iter()
            .filter(is_complete)
            .map(handles)
            .collect()
    }

    /// Decides for each segment, by its id and the last decision, whether it is kept for the base of the AOF.
    pub(crate) fn retain(&self, decide: impl Fn(u64, bool) -> bool) {
        for listed in self.segments.lock().iter_mut() {
            listed.is_retained = decide(listed.segment.id, listed.is_retained);
        }
    }

    /// Returns `true` if any segment is kept for the base of the AOF.
    pub(crate) fn has_retained(&self) -> bool {
        self.segments.lock().iter().any(|listed| listed.is_retained)
    }

    /// Returns the ids of the segments that are kept for the base of the AOF.
    pub(crate) fn retained_ids(&self) -> Vec<u64> {
        let segments = self.segments.lock();
        let retained = segments.iter().filter(|listed| listed.is_retained);
        retained.map(|listed| listed.segment.id).collect()
    }

    /// Removes the leftovers with this `need` from the list, and returns their ids.
    pub(crate) fn take_leftovers(&self, need: AofNeed) -> Vec<u64> {
        let mut leftovers = self.leftovers.lock();
        let taken = leftovers.extract_if(.., |file| file.need == need);
        taken.map(|file| file.id).collect()
    }

    /// Records `need` for these segments. A failure is only logged, because a base finds its segments under any mark.
    pub(crate) fn mark(&self, ids: &[u64], need: AofNeed) {
        if let Err(error) = self.files.mark(ids, need) {
            tracing::warn!("Cannot record in tier-dir which segments the append only file needs: {error}");
        }
    }

    /// Records `need`. A failure is only logged, because the next start then refuses rather than deletes.
    pub(crate) fn record_need(&self, need: AofNeed) {
        if let Err(error) = self.files.set_need(need) {
            tracing::warn!("Cannot record in tier-dir whether the append only file needs it: {error}");
        }
    }

    /// Returns the group of a segment that a base refers to. Calls `open` unless this process knows the segment.
    pub(crate) fn adopt(
        &self,
        id: u64,
        open: impl FnOnce() -> io::Result<Segment>,
    ) -> io::Result<Arc<ColdGroup>> {
        if let Some(listed) = (self.segments.lock().iter_mut()).find(|listed| listed.segment.id == id) {
            listed.is_retained = true;
            return Ok(Arc::clone(&listed.group));
        }
        let segment = Arc::new(open()?);
        self.leftovers.lock().retain(|file| file.id != id);
        self.file_bytes.fetch_add(segment.len(), Relaxed);
        Ok(self.add(&segment, true))
    }

    /// Lists a segment, and returns its new group.
    fn add(&self, segment: &Arc<Segment>, is_retained: bool) -> Arc<ColdGroup> {
        let group = ColdGroup::new(SegmentSource(Arc::clone(segment), Arc::clone(&self.pool)), true);
        self.segments.lock().push(ListedSegment {
            segment: Arc::clone(segment),
            group: Arc::clone(&group),
            is_retained,
            cleanings: 0,
            clean_after: Instant::now(),
        });
        group
    }

    /// Starts to scan the segment that should be cleaned next, if any. That is the emptiest, once a third of all bytes
    /// are garbage, or a sixteenth of a full disk. A segment is cleaned in any case if it is small, or lacks the configured
    /// encryption.
    pub(crate) fn start_cleaning(&self) -> Option<SegmentScan> {
        if self.waits_for_new_base() {
            return None;
        }
        let is_full = *self.status.lock() == DiskStatus::Full;
        let file_bytes = self.cleanable_bytes();
        let (now, encrypts) = (Instant::now(), self.encrypts.load(Relaxed));
        let mut segments = self.segments.lock();
        let live_bytes: u64 = segments.iter().map(|listed| listed.group.bytes()).sum();
        let wants_room =
            (is_full && has_enough_garbage(live_bytes, file_bytes)) || 3 * live_bytes < 2 * file_bytes;
        let small_bytes = (file_bytes / SMALL_SEGMENT_DIVISOR).min(SMALL_SEGMENT_BYTES);
        let is_due = |listed: &&mut ListedSegment| {
            let is_exposed = encrypts && !listed.segment.is_encrypted();
            let is_small = listed.segment.len() < small_bytes && !is_full;
            listed.group.values() > 0
                && listed.clean_after <= now
                && (is_exposed || is_small || (wants_room && listed.is_worth_cleaning(is_full)))
        };
        let (_newest, older) = segments.split_last_mut()?;
        let due = older.iter_mut().filter(is_due);
        let listed = due.min_by(|a, b| a.live_share().total_cmp(&b.live_share()))?;
        listed.clean_after = now + RECLEAN_DELAY * (1 << listed.cleanings.min(MAX_RECLEAN_DOUBLINGS));
        listed.cleanings += 1;
        Some(SegmentScan::new(&listed.segment, &listed.group))
    }

    /// Returns `true` if the disk is full, and has too little garbage to make room. More garbage does not help while the
    /// disk waits for a new base, because nothing is cleaned until then.
    pub(crate) fn needs_garbage(&self) -> bool {
        let live_bytes = || {
            self.segments
                .lock()
                .iter()
                .map(|listed| listed.group.bytes())
                .sum()
        };
        let is_full = *self.status.lock() == DiskStatus::Full;
        is_full && !self.waits_for_new_base() && !has_enough_garbage(live_bytes(), self.cleanable_bytes())
    }

    /// Returns `true` if the disk is full, and removing or cleaning a segment will make room.
    pub(crate) fn is_reclaimable(&self, is_cleaning: bool) -> bool {
        if *self.status.lock() != DiskStatus::Full {
            return false;
        }
        let may_clean = !self.needs_garbage() && !self.waits_for_new_base();
        let (now, segments) = (Instant::now(), self.segments.lock());
        let is_due = |listed: &ListedSegment| {
            listed.group.values() > 0 && listed.clean_after <= now && listed.is_worth_cleaning(true)
        };
        segments.iter().any(ListedSegment::is_unused)
            || (may_clean && (is_cleaning || segments.iter().rev().skip(1).any(is_due)))
    }

    /// Removes the segments that nothing uses. Returns `true` if there were any.
    pub(crate) fn remove_unused(&self) -> bool {
        let unused: Vec<_> = self
            .segments
            .lock()
            .extract_if(.., |listed| listed.is_unused())
            .collect();
        for ListedSegment { segment, .. } in &unused {
            self.remove_file(segment.id);
            self.file_bytes.fetch_sub(segment.len(), Relaxed);
        }
        !unused.is_empty()
    }

    pub(crate) fn remove_file(&self, id: u64) {
        if let Err(error) = self.files.remove(id) {
            tracing::warn!(segment = id, "Cannot remove a segment from tier-dir: {error}");
        }
    }

    fn set_status(&self, status: DiskStatus, reason: &dyn std::fmt::Display) {
        let old = std::mem::replace(&mut *self.status.lock(), status);
        // A cache with a full disk changes between these two states all the time.
        let is_routine = [old, status]
            .iter()
            .all(|status| matches!(status, DiskStatus::Ok | DiskStatus::Full));
        let mut logged = self.logged_changes.lock();
        if old == status || (is_routine && logged.0 >= 2 && logged.1.elapsed() < STATUS_LOG_INTERVAL) {
            return;
        }
        *logged = (logged.0.saturating_add(1), Instant::now());
        match status {
            DiskStatus::Ok | DiskStatus::Off => tracing::info!("Values can move to tier-dir again"),
            DiskStatus::Full | DiskStatus::Failing => tracing::warn!(
                "No more values can move to tier-dir: {reason}. Until that changes, maxmemory-policy applies"
            ),
        }
    }
}

impl ListedSegment {
    fn is_unused(&self) -> bool {
        !self.is_retained && Arc::strong_count(&self.group) == 1
    }

    fn live_share(&self) -> f64 {
        self.group.bytes() as f64 / self.segment.len().max(1) as f64
    }

    fn is_worth_cleaning(&self, is_disk_full: bool) -> bool {
        let divisor = if is_disk_full { MIN_GARBAGE_DIVISOR } else { 8 };
        self.live_share() <= 1.0 - 1.0 / divisor as f64
    }
}

fn has_enough_garbage(live_bytes: u64, file_bytes: u64) -> bool {
    live_bytes <= file_bytes - file_bytes / MIN_GARBAGE_DIVISOR
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.pool.close();
    }
}

impl ColdStore for Disk {
    fn sweep(&self) -> Box<dyn ColdSweep> {
        let weak = |listed: &ListedSegment| (Arc::downgrade(&listed.segment), Arc::downgrade(&listed.group));
        Box::new(Sweep {
            segments: self.segments.lock().iter().rev().map(weak).collect(),
            scan: None,
            record: None,
            counters: Arc::clone(&self.counters),
        })
    }
}

impl Writer {
    /// Returns `false` if [`Self::append`] is certain to refuse.
    pub(crate) fn may_append(&self, purpose: Purpose) -> bool {
        purpose == Purpose::Cleaning
            || self
                .refused
                .is_none_or(|(_, retry_at)| retry_at <= Instant::now())
    }

    /// Appends a record, and returns the value that refers to it. Returns `None` if the disk is full or failing.
    pub(crate) fn append(
        &mut self,
        disk: &Disk,
        (key, form, body): (&[u8], ColdForm, &[u8]),
        dictionary: &Arc<Dictionary>,
        purpose: Purpose,
    ) -> Option<ColdValue> {
        let bytes = (key.len() + body.len() + MAX_OVERHEAD_BYTES) as u64;
        let open = self.prepare(disk, bytes, dictionary, purpose)?;
        let place = open.segment.append(key, body);
        disk.file_bytes.fetch_add(place.len as u64, Relaxed);
        // After a failure the record is read from memory, and the next call repeats the write and reports the error.
        let _repeated = open.flush_if_due(disk);
        Some(ColdValue::new(
            key,
            &open.group,
            form,
            &place.encode(plain_len(body)),
        ))
    }

    /// Writes the waiting records, so that the next ones go to a new segment. After a failure, they keep waiting.
    pub(crate) fn close(&mut self, disk: &Disk) {
        self.open.take_if(|open| open.flush(disk).is_ok());
    }

    /// Checks whether a disk that was full or failing can be used again, and lets go of an unused or exposed segment.
    /// `has_freed` is true if segments have just been removed.
    pub(crate) fn maintain(&mut self, disk: &Disk, dictionary: &Arc<Dictionary>, has_freed: bool) {
        let (bytes, is_due) = self.refused.map_or((0, false), |(bytes, at)| {
            (bytes, has_freed || at <= Instant::now())
        });
        let is_exposed = |open: &OpenSegment| disk.encrypts.load(Relaxed) && !open.segment.is_encrypted();
        let newest_is_exposed = || {
            disk.segments
                .lock()
                .last()
                .is_some_and(|last| !last.segment.is_encrypted())
        };
        let must_replace = self
            .open
            .as_ref()
            .map_or(disk.encrypts.load(Relaxed) && newest_is_exposed(), is_exposed);
        self.open
            .take_if(|open| open.group.values() == 0 && open.segment.len() > 0);
        if is_due || (must_replace && self.refused.is_none()) {
            self.prepare(disk, bytes, dictionary, Purpose::Cooling);
        }
    }

    /// Returns a segment that has room for `bytes`, and updates the status of the disk.
    fn prepare(
        &mut self,
        disk: &Disk,
        bytes: u64,
        dictionary: &Arc<Dictionary>,
        purpose: Purpose,
    ) -> Option<&OpenSegment> {
        if let Err(error) = self.make_room(disk, bytes, dictionary, purpose) {
            let status = match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DiskStatus::Full,
                _ => DiskStatus::Failing,
            };
            add(
                &disk.counters.write_errors,
                usize::from(error.raw_os_error().is_some()),
            );
            disk.set_status(status, &error);
            self.refused = Some((bytes, Instant::now() + RETRY_DELAY));
            return None;
        }
        if purpose == Purpose::Cooling && self.refused.take().is_some() {
            disk.set_status(DiskStatus::Ok, &"");
        }
        self.open.as_ref()
    }

    fn make_room(
        &mut self,
        disk: &Disk,
        bytes: u64,
        dictionary: &Arc<Dictionary>,
        purpose: Purpose,
    ) -> io::Result<()> {
        let full = |reason| Err(io::Error::new(ErrorKind::StorageFull, reason));
        let (file_bytes, max_bytes) = (disk.file_bytes.load(Relaxed), disk.max_bytes.load(Relaxed));
        // Cleaning frees more than it writes. It may also exceed the limit, which may have been lowered.
        if purpose == Purpose::Cooling && file_bytes + bytes > max_bytes - max_bytes / RESERVE_DIVISOR {
            return full("it has reached tier-max-size");
        }
        let encrypts = disk.encrypts.load(Relaxed);
        if let Some(open) = &self.open {
            let segment = &open.segment;
            let fits = Arc::ptr_eq(&segment.dictionary, dictionary) && segment.is_encrypted() == encrypts;
            if fits && segment.len() < open.full_bytes {
                return open.flush_if_due(disk);
            }
            open.flush(disk)?;
            self.open = None;
        }
        let min_bytes = MIN_SEGMENT_BYTES.min(max_bytes / SEGMENT_DIVISOR).max(1);
        let full_bytes = (file_bytes / SEGMENT_DIVISOR).clamp(min_bytes, MAX_SEGMENT_BYTES);
        let reserve = (max_bytes / RESERVE_DIVISOR).min(MAX_FREE_RESERVE_BYTES) + 2 * full_bytes;
        if purpose == Purpose::Cooling && disk.files.free_bytes()? < reserve + bytes {
            return full("its file system is nearly full");
        }
        let id = disk.next_id.fetch_add(1, Relaxed);
        let (file, secrets) = (disk.files.create(id)?, Secrets::random(encrypts));
        let segment = Arc::new(Segment::new(id, file, Arc::clone(dictionary), secrets));
        let group = disk.add(&segment, false);
        self.open = Some(OpenSegment {
            segment,
            group,
            full_bytes,
        });
        Ok(())
    }
}

impl OpenSegment {
    fn flush_if_due(&self, disk: &Disk) -> io::Result<()> {
        match self.segment.unwritten_bytes() as u64 >= FLUSH_BYTES {
            true => self.flush(disk),
            false => Ok(()),
        }
    }

    fn flush(&self, disk: &Disk) -> io::Result<()> {
        let unpadded = self.segment.unwritten_bytes();
        let written = self.segment.flush()?;
        add(&disk.file_bytes, written - unpadded);
        add(&disk.counters.written_bytes, written);
        Ok(())
    }
}
