//! Tracks the memory that a snapshot uses for old values. Notifies a watcher when the usage crosses a threshold.
//!
//! ```text
//!   0 ........ limit/2 ........ limit ....
//!     none       some             full
//! ```
//!
//! The level drops only once usage is 256 KiB below the threshold, or a quarter below a small one.
//!
//! Must not know: how the pressure is handled.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

/// How much of a snapshot's memory budget is in use. The budget limits the old values that are kept for the snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// Less than half of the budget is used.
    #[default]
    None,
    /// More than half of the budget is used.
    Some,
    /// The whole budget is used.
    Full,
}

/// A listener for changes in the snapshot's memory pressure. It is called while stripes are locked, so it must neither
/// block nor lock any stripe.
pub trait PressureWatcher: Send + Sync + Debug {
    /// Reports the new pressure level.
    fn set(&self, pressure: Pressure);
}

/// Hysteresis in bytes. The pressure level drops only when usage falls this far below the threshold. The margin is
/// small, so that throttled writers do not wait long.
const HYSTERESIS_BYTES: usize = if cfg!(test) { 64 } else { 256 << 10 };

#[derive(Debug, Default)]
pub(super) struct Gauge {
    bytes: AtomicUsize,
    peak: AtomicUsize,
    watched: OnceLock<PressureWatch>,
    /// The last level reported, or `None` once reporting has stopped.
    last_reported: Mutex<Option<Pressure>>,
    /// True if the watcher was last told that there is pressure, meaning any level other than [`Pressure::None`].
    under_pressure: AtomicBool,
}

#[derive(Debug)]
struct PressureWatch {
    limit: AtomicUsize,
    watcher: Arc<dyn PressureWatcher>,
}

impl Gauge {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn peak(&self) -> usize {
        self.peak.load(Ordering::Relaxed)
    }

    pub(super) fn watch(&self, limit: usize, watcher: Arc<dyn PressureWatcher>) {
        let limit = AtomicUsize::new(limit);
        let first = self.watched.set(PressureWatch { limit, watcher });
        debug_assert!(first.is_ok(), "a cut has one watcher");
        *self.last_reported.lock() = Some(Pressure::None);
    }

    pub(super) fn set_limit(&self, limit: usize) {
        if let Some(watched) = self.watched.get() {
            watched.limit.store(limit, Ordering::Relaxed);
            self.tell();
        }
    }

    pub(super) fn add(&self, bytes: usize) {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let now = before + bytes;
        if now > self.peak.load(Ordering::Relaxed) {
            self.peak.fetch_max(now, Ordering::Relaxed);
        }
        if let Some(limit) = self
            .watched
            .get()
            .map(|watched| watched.limit.load(Ordering::Relaxed))
            && [limit / 2, limit]
                .iter()
                .any(|&mark| before < mark && now >= mark)
        {
            self.tell();
        }
    }

    pub(super) fn sub(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Notifies the watcher if the memory pressure has dropped. Called on every step of the snapshot scan.
    pub(super) fn check_for_drop(&self) {
        if self.under_pressure.load(Ordering::Relaxed) {
            self.tell();
        }
    }

    #[cold]
    fn tell(&self) {
        let Some(PressureWatch { limit, watcher }) = self.watched.get() else {
            return;
        };
        // Hold this lock until the pressure level has been reported. Otherwise one thread could report an outdated
        // level after another thread has reported the current one.
        let mut last_reported = self.last_reported.lock();
        let Some(before) = *last_reported else { return };
        let (bytes, limit) = (self.bytes(), limit.load(Ordering::Relaxed));
        let over = |mark: usize, was: bool| {
            bytes
                >= if was {
                    mark - HYSTERESIS_BYTES.min(mark / 4)
                } else {
                    mark
                }
        };
        let now = if over(limit, before == Pressure::Full) {
            Pressure::Full
        } else if over(limit / 2, before >= Pressure::Some) {
            Pressure::Some
        } else {
            Pressure::None
        };
        if now != before {
            *last_reported = Some(now);
            self.under_pressure
                .store(now != Pressure::None, Ordering::Relaxed);
            watcher.set(now);
        }
    }

    /// Resets the pressure level and stops notifying the watcher. Called when the snapshot ends.
    pub(super) fn close(&self) {
        let before = self.last_reported.lock().take();
        if let (Some(before), Some(watched)) = (before, self.watched.get())
            && before != Pressure::None
        {
            watched.watcher.set(Pressure::None);
        }
        self.under_pressure.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    struct PressureRecorder(Mutex<Vec<Pressure>>);

    impl PressureWatcher for PressureRecorder {
        fn set(&self, pressure: Pressure) {
            self.0.lock().push(pressure);
        }
    }

    #[test]
    fn the_pressure_drops_with_a_small_limit() {
        let (gauge, recorder) = (Gauge::default(), Arc::new(PressureRecorder::default()));
        gauge.watch(
            HYSTERESIS_BYTES,
            Arc::clone(&recorder) as Arc<dyn PressureWatcher>,
        );
        gauge.add(HYSTERESIS_BYTES);
        gauge.sub(HYSTERESIS_BYTES);
        gauge.check_for_drop();
        assert_eq!(*recorder.0.lock(), [Pressure::Full, Pressure::None]);
    }

    #[test]
    fn thresholds_notify_once_with_hysteresis() {
        let (gauge, recorder) = (Gauge::default(), Arc::new(PressureRecorder::default()));
        gauge.watch(1_000, Arc::clone(&recorder) as Arc<dyn PressureWatcher>);
        gauge.add(499);
        gauge.check_for_drop();
        assert!(recorder.0.lock().is_empty());
        gauge.add(1);
        gauge.add(400);
        gauge.add(600);
        for _ in 0..15 {
            gauge.sub(100);
            gauge.check_for_drop();
        }
        use Pressure::{Full, None, Some};
        assert_eq!(*recorder.0.lock(), [Some, Full, Some, None]);
        assert_eq!((gauge.bytes(), gauge.peak()), (0, 1_500));
        gauge.add(5_000);
        gauge.close();
        gauge.add(5_000);
        gauge.check_for_drop();
        assert_eq!(*recorder.0.lock(), [Some, Full, Some, None, Full, None]);
    }
}
