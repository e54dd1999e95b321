//! Write throttling. While the disk, a snapshot or a replica is lagging, commands that may write are delayed. They wait
//! in the admission checks, before taking any lock. Reads are not delayed.
//!
//! Must not know: why a component is lagging, or how much lag is too much.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use holdfast_storage::snapshot::Pressure;

use crate::client::Clients;

/// The reason for throttling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Clients write faster than the disk can store the append-only file.
    AppendOnlyFile,
    /// The snapshot buffer, which keeps the old values of overwritten keys, has reached half of
    /// `snapshot-buffer-limit`. Writers are delayed briefly.
    Snapshot,
    /// Too much of the replication log is piling up for a replica that is still in a full sync.
    FullSync,
    /// The snapshot buffer, which keeps the old values of overwritten keys, has reached `snapshot-buffer-limit`.
    SnapshotFull,
}

const CAUSES: usize = 4;
/// How often a throttled connection checks whether it may continue, in ms. The fast interval is used when the cause is
/// a snapshot, because that throttling is brief and ends without waking the connection.
const FAST_POLL_INTERVAL_MS: u64 = 1;
const SLOW_POLL_INTERVAL_MS: u64 = 50;

/// The active causes of write throttling, and how often each has occurred.
#[derive(Debug, Default)]
pub struct Throttle {
    on: AtomicU8,
    times: [AtomicU64; CAUSES],
}

const fn bit(cause: Cause) -> u8 {
    1 << cause as u8
}

impl Throttle {
    /// Returns `true` if writers are throttled.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed) != 0
    }

    /// Returns `true` if the current throttling blocks writers completely. Returns `false` if writers are only delayed
    /// briefly, or not throttled at all.
    #[inline]
    pub fn stops(&self) -> bool {
        self.on.load(Ordering::Relaxed) & !bit(Cause::Snapshot) != 0
    }

    /// Returns the polling interval of a throttled connection, in ms.
    pub fn tick_ms(&self) -> u64 {
        let snapshot = bit(Cause::Snapshot) | bit(Cause::SnapshotFull);
        if self.on.load(Ordering::Relaxed) & !snapshot == 0 {
            FAST_POLL_INTERVAL_MS
        } else {
            SLOW_POLL_INTERVAL_MS
        }
    }

    /// Turns write throttling on or off, depending on how full the snapshot buffer is. This does not wake the throttled
    /// clients, because they poll for the change.
    pub fn set_snapshot(&self, pressure: Pressure) {
        for (cause, on) in [
            (Cause::Snapshot, pressure >= Pressure::Some),
            (Cause::SnapshotFull, pressure == Pressure::Full),
        ] {
            if !on {
                self.on.fetch_and(!bit(cause), Ordering::Relaxed);
            } else if self.on.fetch_or(bit(cause), Ordering::Relaxed) & bit(cause) == 0 {
                self.times[cause as usize].fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Returns the number of times this cause has triggered throttling.
    pub fn times(&self, cause: Cause) -> u64 {
        self.times[cause as usize].load(Ordering::Relaxed)
    }

    /// Turns throttling on or off for a cause. Idempotent.
    pub fn set(&self, clients: &Clients, cause: Cause, on: bool) {
        let bit = bit(cause);
        if on {
            if self.on.fetch_or(bit, Ordering::Relaxed) & bit == 0 {
                self.times[cause as usize].fetch_add(1, Ordering::Relaxed);
            }
        } else if self.on.load(Ordering::Relaxed) & bit != 0
            && self.on.fetch_and(!bit, Ordering::Relaxed) == bit
        {
            for client in clients.all() {
                client.waker.wake();
            }
        }
    }
}
