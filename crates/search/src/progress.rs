//! The progress of a build. In each partition, it scans the existing keys, and then completes the saved graphs, if any.
//!
//! Must not know: how keys are indexed, which threads do the work.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use holdfast_storage::encoding::table::KeyTable;
use parking_lot::Mutex;

/// Maximum number of hash table buckets that one step of a scan visits.
const BUCKETS_PER_STEP: usize = 128;

/// Why an index is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildReason {
    /// A command has created or altered the index. A query that accepts partial results may run early.
    Created,
    /// The index existed before the data was loaded or replaced. No query runs until it is complete again.
    Loaded,
}

/// One scan of the keyspace for one index.
#[derive(Debug)]
pub(crate) struct IndexBuild {
    pub reason: BuildReason,
    pub began: Instant,
    /// One cursor per partition. To run a step, a thread must lock the cursor's current stripe first, and then the
    /// cursor.
    pub cursors: Box<[Mutex<StripeCursor>]>,
    /// Set when the index is dropped or another scan replaces this one.
    pub is_cancelled: AtomicBool,
    /// True while the scan waits because memory is full.
    pub is_paused: AtomicBool,
    /// The time of the last progress line in the log, or of the start.
    pub logged_at: Mutex<Instant>,
    /// The part of the progress that the scan stands for, from 0 to 1.
    scan_share: f64,
    partitions: Box<[Mutex<PartitionProgress>]>,
    unfinished_partitions: AtomicUsize,
}

/// What a build is doing in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BuildStage {
    /// Adds the existing keys. The unit of work is a stripe.
    Scanning,
    /// Links the vectors that the saved graphs lack. The unit of work is an insertion.
    Linking,
}

#[derive(Debug)]
struct PartitionProgress {
    stage: BuildStage,
    /// The work of the whole stage.
    total: usize,
    remaining: usize,
    /// The speed is measured from this time, when this much work remained.
    measured_from: (Instant, usize),
}

/// A cursor over every `stride`-th stripe. Like SCAN, it finds every key that exists for the whole duration of the
/// scan.
#[derive(Debug)]
pub(crate) struct StripeCursor {
    /// The current stripe, or `None` at the end.
    pub stripe: Option<u16>,
    /// The keys of the current stripe that were found but not processed yet.
    pub keys: Vec<Box<[u8]>>,
    /// The values of the next `keys` that were read from disk.
    pub reads: Vec<std::sync::Arc<dyn holdfast_storage::cold::ColdRead>>,
    /// The table's scan cursor, or `None` after the last bucket.
    bucket: Option<u64>,
    stride: usize,
    stripes: usize,
}

impl IndexBuild {
    /// Creates the progress of a scan of `stripes` stripes. With 0 stripes, the build is complete.
    pub(crate) fn new(reason: BuildReason, stripes: usize, partitions: usize, has_graphs: bool) -> Self {
        let cursor = |first| Mutex::new(StripeCursor::new(first, partitions, stripes));
        let progress = |first| {
            let own_stripes = (first..stripes).step_by(partitions).len();
            Mutex::new(PartitionProgress::new(BuildStage::Scanning, own_stripes))
        };
        let scanned = 0..partitions.min(stripes);
        Self {
            reason,
            began: Instant::now(),
            cursors: scanned.clone().map(cursor).collect(),
            is_cancelled: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            logged_at: Mutex::new(Instant::now()),
            scan_share: if has_graphs { 0.5 } else { 1.0 },
            unfinished_partitions: AtomicUsize::new(scanned.len()),
            partitions: scanned.map(progress).collect(),
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.unfinished_partitions.load(Ordering::Acquire) == 0
    }

    pub(crate) fn is_partition_complete(&self, partition: usize) -> bool {
        self.partitions[partition].lock().is_complete()
    }

    /// Returns the fraction of the build that is done, from 0 to 1.
    pub(crate) fn fraction(&self) -> f64 {
        if self.is_complete() {
            return 1.0;
        }
        let fraction = |progress: &Mutex<PartitionProgress>| {
            let progress = progress.lock();
            let done = 1.0 - progress.remaining as f64 / progress.total.max(1) as f64;
            match progress.stage {
                BuildStage::Scanning => self.scan_share * done,
                BuildStage::Linking => self.scan_share + (1.0 - self.scan_share) * done,
            }
        };
        self.partitions.iter().map(fraction).sum::<f64>() / self.partitions.len() as f64
    }

    /// Estimates the time until the slowest partition ends its current stage, in seconds. Returns `None` if the build
    /// is complete or paused, or if its speed is not known yet.
    pub(crate) fn eta_s(&self) -> Option<u64> {
        let now = Instant::now();
        let estimates = self
            .partitions
            .iter()
            .filter_map(|progress| progress.lock().eta(now));
        let longest = estimates
            .max()
            .filter(|_| !self.is_paused.load(Ordering::Relaxed))?;
        Some(longest.as_secs() + 1)
    }

    /// Describes the progress for an error reply or the log.
    pub(crate) fn describe(&self) -> String {
        let percent = (self.fraction() * 100.0).floor();
        match self.eta_s() {
            Some(seconds) => format!("{percent}% done, about {seconds} seconds left"),
            None if self.is_paused.load(Ordering::Relaxed) => {
                format!("{percent}% done, paused because used memory > 'maxmemory'")
            }
            None => format!("{percent}% done"),
        }
    }

    /// Records that a stripe has been scanned.
    pub(crate) fn finish_stripe(&self, partition: usize) {
        self.partitions[partition].lock().remaining -= 1;
    }

    /// Records the work that remains after the scan of a partition. Returns `true` if this completes the build.
    pub(crate) fn note_linking(&self, partition: usize, remaining: usize) -> bool {
        let mut progress = self.partitions[partition].lock();
        match progress.stage {
            _ if progress.is_complete() => return false,
            BuildStage::Scanning => *progress = PartitionProgress::new(BuildStage::Linking, remaining),
            BuildStage::Linking => progress.remaining = remaining.min(progress.remaining),
        }
        remaining == 0 && self.unfinished_partitions.fetch_sub(1, Ordering::AcqRel) == 1
    }

    /// Records that a partition cannot continue now, so that the estimate leaves out the time of waiting.
    pub(crate) fn note_waiting(&self, partition: usize) {
        let mut progress = self.partitions[partition].lock();
        progress.measured_from = (Instant::now(), progress.remaining);
    }
}

impl PartitionProgress {
    fn new(stage: BuildStage, total: usize) -> Self {
        Self {
            stage,
            total,
            remaining: total,
            measured_from: (Instant::now(), total),
        }
    }

    fn is_complete(&self) -> bool {
        self.stage == BuildStage::Linking && self.remaining == 0
    }

    fn eta(&self, now: Instant) -> Option<Duration> {
        let (since, remained) = self.measured_from;
        let done = remained - self.remaining;
        (done > 0 && !self.is_complete()).then(|| (now - since).mul_f64(self.remaining as f64 / done as f64))
    }
}

impl StripeCursor {
    pub(crate) fn new(first: usize, stride: usize, stripes: usize) -> Self {
        Self {
            stripe: Some(first as u16),
            keys: Vec::new(),
            reads: Vec::new(),
            bucket: Some(0),
            stride,
            stripes,
        }
    }

    /// Fills `keys` with the wanted keys from the next buckets of `table`, which must be the current stripe's table.
    /// Does nothing unless `keys` is empty.
    pub(crate) fn refill(&mut self, table: &KeyTable, is_wanted: impl Fn(&[u8]) -> bool) {
        if !self.keys.is_empty() {
            return;
        }
        for _ in 0..BUCKETS_PER_STEP {
            let Some(bucket) = self.bucket else { return };
            let next = table.scan(bucket, |entry| {
                if is_wanted(entry.key()) {
                    self.keys.push(entry.key().into());
                }
            });
            self.bucket = (next != 0).then_some(next);
        }
    }

    /// Moves to the next stripe if the current one is complete. Returns `true` if it has moved.
    pub(crate) fn advance(&mut self) -> bool {
        let Some(stripe) = self
            .stripe
            .filter(|_| self.bucket.is_none() && self.keys.is_empty())
        else {
            return false;
        };
        let next = usize::from(stripe) + self.stride;
        self.stripe = (next < self.stripes).then_some(next as u16);
        self.bucket = Some(0);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_speed_of_the_current_stage() {
        let build = IndexBuild::new(BuildReason::Loaded, 8, 2, true);
        let eta_after_a_minute = || {
            let progress = build.partitions[0].lock();
            progress
                .eta(progress.measured_from.0 + Duration::from_secs(60))
                .map(|eta| eta.as_secs())
        };
        assert_eq!(build.describe(), "0% done");
        build.finish_stripe(0);
        assert_eq!(eta_after_a_minute(), Some(180));
        assert!(build.describe().starts_with("6% done, about "));
        build.note_waiting(0);
        assert_eq!(eta_after_a_minute(), None);
        build.finish_stripe(0);
        assert_eq!(eta_after_a_minute(), Some(120));

        [0, 0, 1, 1, 1, 1]
            .into_iter()
            .for_each(|partition| build.finish_stripe(partition));
        assert!(!build.note_linking(1, 0) && !build.note_linking(1, 0));
        assert!(!build.note_linking(0, 1000) && !build.note_linking(0, 200));
        assert_eq!((build.fraction(), eta_after_a_minute()), (0.95, Some(15)));
        assert!(build.note_linking(0, 0) && build.is_complete());
        assert_eq!((build.fraction(), build.eta_s()), (1.0, None));
    }
}
