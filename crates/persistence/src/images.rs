//! Limits the memory used by a snapshot's pre-images (old values kept for the snapshot). Writers are throttled when
//! they create pre-images faster than the scan consumes them.
//!
//! - Up to half of the limit, writers are not throttled.
//! - Above half of the limit, each batch of writes waits for one timer tick. This gives the scan more CPU time.
//! - At the limit, writers wait until there is space. If that takes longer than `snapshot-hold-timeout`, the snapshot
//!   fails and the writers resume.
//!
//! Must not know: sessions, what the snapshot is for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_config::Param;
use holdfast_engine::memory;
use holdfast_engine::throttle::Throttle;
use holdfast_storage::snapshot::{Pressure, PressureWatcher, SnapshotCut};
use parking_lot::Mutex;

use crate::Persistence;
use crate::snapshots::Purpose;

/// Fixed part of the default `snapshot-buffer-limit`, in bytes. The default is this value plus `used_memory /
/// USED_MEMORY_DIVISOR`, measured when the snapshot starts.
const DEFAULT_BASE_BYTES: u64 = 40 << 20;
const USED_MEMORY_DIVISOR: u64 = 25;

/// Tracks the memory used by old values that are kept for the running snapshot.
#[derive(Debug, Default)]
pub struct Images {
    current: Mutex<Option<Arc<SnapshotCut>>>,
    full_since: Arc<Mutex<Option<Instant>>>,
    given_up: AtomicU64,
}

/// Throttles writers as the snapshot buffer fills up.
#[derive(Debug)]
struct SnapshotThrottle {
    throttle: Arc<Throttle>,
    full_since: Arc<Mutex<Option<Instant>>>,
}

impl PressureWatcher for SnapshotThrottle {
    fn set(&self, pressure: Pressure) {
        self.throttle.set_snapshot(pressure);
        *self.full_since.lock() = (pressure == Pressure::Full).then(Instant::now);
    }
}

impl Images {
    /// Starts monitoring how much memory the given snapshot uses for old values.
    pub fn begin(&self, persistence: &Persistence, cut: &Arc<SnapshotCut>) {
        let brake = SnapshotThrottle {
            throttle: Arc::clone(&persistence.engine.throttle),
            full_since: Arc::clone(&self.full_since),
        };
        cut.watch(limit(persistence) as usize, Arc::new(brake));
        *self.current.lock() = Some(Arc::clone(cut));
    }

    /// Stops monitoring when the snapshot ends. Returns the peak size of the old values kept for it, in bytes.
    pub fn end(&self) -> u64 {
        let cut = self.current.lock().take();
        cut.map_or(0, |cut| cut.peak_bytes() as u64)
    }

    /// Returns the current and peak size of the old values kept for the running snapshot, in bytes.
    pub fn bytes(&self) -> (u64, u64) {
        let current = self.current.lock();
        current.as_ref().map_or((0, 0), |cut| {
            (cut.waiting_bytes() as u64, cut.peak_bytes() as u64)
        })
    }

    /// Returns the number of abandoned snapshots.
    pub fn given_up(&self) -> u64 {
        self.given_up.load(Ordering::Relaxed)
    }
}

/// Returns the memory limit for old values kept for a snapshot (`snapshot-buffer-limit`), in bytes.
pub fn limit(persistence: &Persistence) -> u64 {
    match persistence.engine.config.int(Param::SnapshotBufferLimit) as u64 {
        0 => DEFAULT_BASE_BYTES + memory::used() / USED_MEMORY_DIVISOR,
        bytes => bytes,
    }
}

/// Abandons a snapshot that has blocked writers for too long. Runs on every tick.
pub fn cron(persistence: &Persistence) {
    let images = &persistence.snapshots.images;
    let timeout_ms = persistence.engine.config.int(Param::SnapshotHoldTimeout) as u64;
    let since = *images.full_since.lock();
    let (Some(since), true) = (since, timeout_ms > 0) else {
        return;
    };
    let paced = [Purpose::FullSync, Purpose::SlotMigration];
    if persistence.snapshots.running_for(&paced).is_some() {
        // Never abandon a snapshot for a replica or a migration target, because the receiver would just need another
        // snapshot. If the receiver stops reading completely, it is disconnected.
        return;
    }
    if since.elapsed() < Duration::from_millis(timeout_ms) {
        return;
    }
    let Some(cut) = images.current.lock().clone() else {
        return;
    };
    let (held, limit) = (since.elapsed().as_millis(), limit(persistence));
    *images.full_since.lock() = None;
    images.given_up.fetch_add(1, Ordering::Relaxed);
    cut.give_up();
    tracing::warn!(
        "Snapshot aborted: it blocked writers for {held} ms, with {limit} bytes of changed keys that it \
         could not write. The disk is too slow for the writers, or has stalled. See snapshot-buffer-limit \
         and snapshot-hold-timeout."
    );
}
