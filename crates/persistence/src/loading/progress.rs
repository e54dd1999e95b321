//! Tracks how far loading has progressed, for INFO and the server log. Also allows loading to be cancelled.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Interval between progress lines in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum sleep time. Shorter delays are added up until they reach this value, because a very short sleep always takes
/// longer than requested.
const MIN_SLEEP: Duration = Duration::from_micros(200);
/// A loader that sleeps because of `key-load-delay` wakes at this interval to see if the setting has changed.
const DELAY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Progress counters and the cancellation flag of one load.
#[derive(Debug)]
pub struct LoadProgress {
    began: Instant,
    /// Start of the load, as Unix time in ms.
    pub began_ms: i64,
    total: u64,
    bytes: AtomicU64,
    keys: AtomicU64,
    used_mem: AtomicU64,
    cancelled: AtomicBool,
    /// The current value of `key-load-delay`.
    pub(super) key_delay: Arc<AtomicI64>,
}

impl LoadProgress {
    /// Starts tracking a load. `total` is the number of bytes to read, or 0 if unknown.
    pub fn new(now_ms: i64, total: u64) -> Self {
        Self {
            began: Instant::now(),
            began_ms: now_ms,
            total,
            bytes: AtomicU64::new(0),
            keys: AtomicU64::new(0),
            used_mem: AtomicU64::new(0),
            cancelled: AtomicBool::new(false),
            key_delay: Arc::default(),
        }
    }

    /// Cancels loading. The loader returns [`super::LoadError::Cancelled`] before its next batch. This call does not
    /// interrupt a blocked socket read, so the caller must do that.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if the load was cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes read so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the total number of bytes to read, or 0 if unknown.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the number of keys loaded so far.
    pub fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    /// Returns the memory usage of the server that saved the file, in bytes.
    pub fn used_mem(&self) -> u64 {
        self.used_mem.load(Ordering::Relaxed)
    }

    /// Returns the percentage read so far.
    pub fn percent(&self) -> f64 {
        100.0 * self.bytes() as f64 / self.total.max(self.bytes()).max(1) as f64
    }

    /// Returns the estimated remaining time in seconds, based on the rate so far.
    pub fn eta_s(&self) -> u64 {
        let (bytes, seconds) = (self.bytes(), self.began.elapsed().as_secs_f64());
        if bytes == 0 {
            return 1; // as in Redis
        }
        (seconds * self.total.saturating_sub(bytes) as f64 / bytes as f64) as u64
    }

    /// Returns the seconds elapsed since the load started.
    pub fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    pub(crate) fn note_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn add_keys(&self, keys: u64) {
        self.keys.fetch_add(keys, Ordering::Relaxed);
    }

    pub(super) fn note_used_mem(&self, bytes: u64) {
        self.used_mem.store(bytes, Ordering::Relaxed);
    }
}

/// Implements `key-load-delay`, which tests use to make loading slower.
#[derive(Debug, Default)]
pub(crate) struct LoadDelay {
    pending_delay: Duration,
}

impl LoadDelay {
    /// Applies `key-load-delay` after one key or AOF command has been loaded. Returns `true` if a delay is configured.
    /// The caller should then publish its progress after every key.
    pub(crate) fn key(&mut self, progress: &LoadProgress) -> bool {
        let wait = match progress.key_delay.load(Ordering::Relaxed) {
            0 => return false,
            us @ 1.. => Duration::from_micros(us as u64),
            // As in Redis, a negative `key-load-delay` is a fraction: -10 means 1/10 microsecond per key.
            keys => Duration::from_nanos(1000 / keys.unsigned_abs()),
        };
        self.pending_delay += wait;
        while self.pending_delay >= MIN_SLEEP && !progress.is_cancelled() {
            if progress.key_delay.load(Ordering::Relaxed) == 0 {
                self.pending_delay = Duration::ZERO;
                break;
            }
            let began = Instant::now();
            std::thread::sleep(self.pending_delay.min(DELAY_POLL_INTERVAL));
            self.pending_delay = self.pending_delay.saturating_sub(began.elapsed());
        }
        true
    }
}

/// Logs a load's progress once a second.
#[derive(Debug)]
pub(crate) struct ProgressLogger {
    logged_at: Instant,
}

impl ProgressLogger {
    pub(crate) fn new() -> Self {
        Self {
            logged_at: Instant::now(),
        }
    }

    pub(crate) fn log_if_due(&mut self, progress: &LoadProgress) {
        if self.logged_at.elapsed() < PROGRESS_LOG_INTERVAL {
            return;
        }
        self.logged_at = Instant::now();
        let (bytes, keys) = (progress.bytes(), progress.keys());
        if progress.total() > 0 {
            let percent = progress.percent();
            tracing::info!("Loading DB: {percent:.1}%, {bytes} bytes, {keys} keys");
        } else {
            tracing::info!("Loading DB: {bytes} bytes, {keys} keys");
        }
    }
}
