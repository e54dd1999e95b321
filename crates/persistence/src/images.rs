//! Limits the memory used by a snapshot's pre-images (old values kept for the snapshot). Writers are throttled when
//! they create pre-images faster than the scan consumes them.
//!
//! - Up to half of the limit, writers are not throttled.
//! - Above half of the limit, each batch of writes waits for one timer tick. This gives the scan more CPU time.
//! - At the limit, writers wait until there is space. If that takes longer than `MAX_BLOCKING_TIME`, the snapshot
//!   fails and the writers resume.
//!
//! Throttling cannot help a scan that is blocked by a stalled disk. During such a stall, the default limit grows into
//! the free memory. A limit that the operator has set never grows.
//!
//! A snapshot also keeps flushed databases alive, and the long values that are deleted or shortened. That takes no new
//! memory until other data fills their place, so it counts toward the limit only while the reserve is short.
//!
//! Must not know: sessions, what the snapshot is for.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_base_memory::{data, reserve};
use holdfast_engine::throttle::Throttle;
use holdfast_engine::{Engine, memory};
use holdfast_storage::snapshot::{Pressure, PressureWatcher, SnapshotCut};
use parking_lot::Mutex;

use crate::Persistence;
use crate::snapshots::Purpose;

/// Fixed part of the default limit, in bytes. The default is this value plus `used_memory /
/// USED_MEMORY_DIVISOR`, measured when the snapshot starts.
const DEFAULT_BASE_BYTES: u64 = 40 << 20;
const USED_MEMORY_DIVISOR: u64 = 25;
/// The reserve is short if less than its size divided by this number is free.
const SHORT_RESERVE_DIVISOR: u64 = 4;
/// The disk counts as stalled if the scan has not come back from it for this long, in ms.
const STALL_MS: i64 = 100;
/// A snapshot that blocks writers for this long is aborted.
const MAX_BLOCKING_TIME: Duration = Duration::from_secs(2);

/// Tracks the memory used by old values that are kept for the running snapshot.
#[derive(Debug, Default)]
pub struct Images {
    /// Shared with [`Engine::snapshot`].
    current: Arc<Mutex<Option<Arc<SnapshotCut>>>>,
    full_since: Arc<Mutex<Option<Instant>>>,
    given_up: AtomicU64,
    /// The limit at the start of the running snapshot, in bytes.
    base_limit: AtomicU64,
    /// The limit now, in bytes. It is above `base_limit` during and after a stall.
    current_limit: AtomicU64,
    /// The result of [`beside_data_bytes`] at the start of the running snapshot.
    beside_data_bytes: AtomicU64,
    /// When the scan last ran, in monotonic ms.
    scanned_at_ms: AtomicI64,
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
    pub(crate) fn new(engine: &Engine) -> Self {
        Self {
            current: Arc::clone(&engine.snapshot),
            ..Self::default()
        }
    }

    /// Starts monitoring how much memory the given snapshot uses for old values.
    pub(crate) fn begin(&self, persistence: &Persistence, cut: &Arc<SnapshotCut>) {
        let brake = SnapshotThrottle {
            throttle: Arc::clone(&persistence.engine.throttle),
            full_since: Arc::clone(&self.full_since),
        };
        let limit = limit(persistence);
        self.base_limit.store(limit, Ordering::Relaxed);
        self.current_limit.store(limit, Ordering::Relaxed);
        self.beside_data_bytes
            .store(beside_data_bytes(), Ordering::Relaxed);
        self.note_scan(persistence);
        cut.watch(limit as usize, Arc::new(brake));
        *self.current.lock() = Some(Arc::clone(cut));
    }

    /// Records that the scan is running, so the disk is not stalled.
    pub(crate) fn note_scan(&self, persistence: &Persistence) {
        self.scanned_at_ms
            .store(persistence.engine.steady_ms(), Ordering::Relaxed);
    }

    /// Raises the default limit while the disk is stalled, and lowers it again as the scan writes the old values.
    fn follow_disk(&self, persistence: &Persistence) {
        let to_disk = [Purpose::Save, Purpose::BackgroundSave, Purpose::Rewrite];
        let engine = &persistence.engine;
        if persistence.snapshots.running_for(&to_disk).is_none()
            || engine.config.reserve_share(memory::Share::Snapshot).is_some()
        {
            return;
        }
        let Some(cut) = &*self.current.lock() else {
            return;
        };
        let (base, waiting) = (
            self.base_limit.load(Ordering::Relaxed),
            cut.waiting_bytes() as u64,
        );
        let limit = if engine.steady_ms() - self.scanned_at_ms.load(Ordering::Relaxed) >= STALL_MS {
            base.max((waiting + persistence.memory_for_copies()).saturating_sub(memory::used()))
        } else {
            self.current_limit.load(Ordering::Relaxed).min(base + 2 * waiting)
        };
        self.current_limit.store(limit, Ordering::Relaxed);
    }

    /// Gives the snapshot its current limit. If the reserve is short, the deleted data that it keeps alive is deducted.
    fn apply_limit(&self, engine: &Engine) {
        let Some(cut) = &*self.current.lock() else {
            return;
        };
        let mut limit = self.current_limit.load(Ordering::Relaxed);
        if reserve::room() < engine.reserve().bytes() / SHORT_RESERVE_DIVISOR {
            // Memory that a key still shares counts as data, so it is not a part of this growth.
            let explained = self.beside_data_bytes.load(Ordering::Relaxed) + cut.waiting_bytes() as u64;
            let growth = beside_data_bytes().saturating_sub(explained);
            limit = limit.saturating_sub(growth.min(cut.retained_bytes() as u64));
        }
        cut.set_limit(limit as usize);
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

/// Returns the memory limit for old values kept for a snapshot (`reserve-shares snapshot`), in bytes.
pub fn limit(persistence: &Persistence) -> u64 {
    let wanted_bytes = DEFAULT_BASE_BYTES + memory::used() / USED_MEMORY_DIVISOR;
    persistence
        .engine
        .share_up_to(memory::Share::Snapshot, wanted_bytes)
}

/// Returns the allocated bytes that do not count as data.
fn beside_data_bytes() -> u64 {
    memory::used().saturating_sub(data::total())
}

/// Adapts the limit, and abandons a snapshot that has blocked writers for too long. Runs on every tick.
pub fn cron(persistence: &Persistence) {
    let images = &persistence.snapshots.images;
    images.follow_disk(persistence);
    images.apply_limit(&persistence.engine);
    let Some(since) = *images.full_since.lock() else {
        return;
    };
    let paced = [Purpose::FullSync, Purpose::SlotMigration];
    if persistence.snapshots.running_for(&paced).is_some() {
        // Never abandon a snapshot for a replica or a migration target, because the receiver would just need another
        // snapshot. If the receiver stops reading completely, it is disconnected.
        return;
    }
    if since.elapsed() < MAX_BLOCKING_TIME {
        return;
    }
    let Some(cut) = images.current.lock().clone() else {
        return;
    };
    let (held, limit) = (
        since.elapsed().as_millis(),
        images.current_limit.load(Ordering::Relaxed),
    );
    *images.full_since.lock() = None;
    images.given_up.fetch_add(1, Ordering::Relaxed);
    cut.give_up();
    tracing::warn!(
        "Snapshot aborted: it blocked writers for {held} ms, with {limit} bytes of changed keys that it \
         could not write. The disk is too slow for the writers, or has stalled. \
         'reserve-shares snapshot' raises the limit."
    );
}
