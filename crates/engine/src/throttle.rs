//! Write throttling. While the disk, a snapshot or a replica is lagging, commands that may write are delayed. They wait
//! in the admission checks, before taking any lock. Reads are not delayed.
//!
//! Must not know: why a component is lagging, or how much lag is too much.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use holdfast_base_notify::Notifier;
use holdfast_storage::snapshot::Pressure;

use crate::wait::{Wait, WaitReason};

/// The reason for throttling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Clients write faster than the disk can store the append-only file.
    AppendOnlyFile,
    /// The snapshot buffer, which keeps the old values of overwritten keys, has reached half of
    /// `reserve-shares snapshot`. Writers are delayed briefly.
    Snapshot,
    /// Too much of the replication log is piling up for a replica that is still in a full sync.
    FullSync,
    /// The snapshot buffer, which keeps the old values of overwritten keys, has reached `reserve-shares snapshot`.
    SnapshotFull,
    /// The reserve is used up by values that wait to be freed or saved.
    Memory,
    /// The log's readers have to be checked before it grows further. See [`crate::log_growth`].
    LogGrowth,
}

const CAUSES: usize = 6;
/// The time for which brief throttling delays a writer, in ms.
const BRIEF_DELAY_MS: u64 = 1;
/// How often a replica's stream checks whether the disk or a full sync still stops it, in ms.
const STREAM_POLL_INTERVAL_MS: u64 = 50;

/// The active causes of write throttling, and how often each has occurred.
#[derive(Debug)]
pub struct Throttle {
    on: AtomicU8,
    times: [AtomicU64; CAUSES],
    writers: Arc<Notifier>,
}

const fn bit(cause: Cause) -> u8 {
    1 << cause as u8
}

impl Throttle {
    /// Creates a throttle that is off. It notifies `writers` whenever a cause ends.
    pub fn new(writers: &Arc<Notifier>) -> Self {
        Self {
            on: AtomicU8::new(0),
            times: Default::default(),
            writers: Arc::clone(writers),
        }
    }

    /// Returns `true` if writers are throttled.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed) != 0
    }

    /// Returns `true` if writers are throttled for this cause.
    pub fn is_on_for(&self, cause: Cause) -> bool {
        self.on.load(Ordering::Relaxed) & bit(cause) != 0
    }

    /// Returns `true` if the current throttling blocks writers completely. Returns `false` if writers are only delayed
    /// briefly, or not throttled at all.
    #[inline]
    pub fn stops(&self) -> bool {
        self.on.load(Ordering::Relaxed) & !bit(Cause::Snapshot) != 0
    }

    /// Returns how a writer must wait, or `None` if it may run. A writer that `has_waited` is not delayed briefly again.
    pub(crate) fn wait(&self, has_waited: bool) -> Option<Wait> {
        match self.on.load(Ordering::Relaxed) {
            0 => None,
            on if on != bit(Cause::Snapshot) => Some(WaitReason::Throttle.until_woken()),
            _ => (!has_waited).then(|| WaitReason::Throttle.at_most(BRIEF_DELAY_MS)),
        }
    }

    /// Returns the time for which a throttled replica stops applying its primary's stream, in ms.
    pub fn tick_ms(&self) -> u64 {
        let brief = bit(Cause::Snapshot) | bit(Cause::SnapshotFull) | bit(Cause::LogGrowth);
        if self.on.load(Ordering::Relaxed) & !brief == 0 {
            BRIEF_DELAY_MS
        } else {
            STREAM_POLL_INTERVAL_MS
        }
    }

    /// Turns write throttling on or off, depending on how full the snapshot buffer is.
    pub fn set_snapshot(&self, pressure: Pressure) {
        self.set(Cause::Snapshot, pressure >= Pressure::Some);
        self.set(Cause::SnapshotFull, pressure == Pressure::Full);
    }

    /// Returns the number of times this cause has triggered throttling.
    pub fn times(&self, cause: Cause) -> u64 {
        self.times[cause as usize].load(Ordering::Relaxed)
    }

    /// Turns throttling on or off for a cause. Idempotent.
    pub fn set(&self, cause: Cause, on: bool) {
        let bit = bit(cause);
        if on {
            if self.on.fetch_or(bit, Ordering::Relaxed) & bit == 0 {
                self.times[cause as usize].fetch_add(1, Ordering::Relaxed);
            }
        } else if self.on.load(Ordering::Relaxed) & bit != 0 {
            self.on.fetch_and(!bit, Ordering::Relaxed);
            self.writers.notify();
        }
    }
}
