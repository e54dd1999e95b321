//! Asks for a check of the log's readers whenever the log has grown by a part of its share of the reserve.
//!
//! The log keeps what a reader has not read, and the owner of the reader limits that. A timer is not enough for this,
//! because clients can write any amount between two ticks. Writers wait for a check if it is late, or if the readers
//! exceed the share.
//!
//! Must not know: the readers, or what a check does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use holdfast_replication_log::{GrowthWatcher, ReplicationLog};
use parking_lot::Mutex;

use crate::throttle::{Cause, Throttle};

/// A check is due when the log has grown by an eighth of its share, or by this many bytes if that is less.
const MAX_CHECK_INTERVAL_BYTES: u64 = 8 << 20;
/// While the readers exceed the share, writers wait this long after each check. That ends their batches, so a replica's
/// link on the same event loop can send its data or close.
const PAUSE: Duration = Duration::from_millis(1);

/// Tracks how much the log has grown since its readers were last checked.
#[derive(Debug)]
pub struct LogGrowth {
    throttle: Arc<Throttle>,
    /// The log's share of the reserve.
    share_bytes: AtomicU64,
    /// The end of the log at the start of the last check that has finished.
    checked_offset: AtomicU64,
    /// `None` while no thread serves the requests. Writers then never wait.
    requests: Mutex<Option<SyncSender<()>>>,
}

/// The requests for a check. Pass them to [`LogGrowth::serve`].
#[derive(Debug)]
pub struct CheckRequests(Receiver<()>);

impl LogGrowth {
    pub(crate) fn watch(log: &ReplicationLog, throttle: &Arc<Throttle>) -> Arc<Self> {
        let growth = Arc::new(Self {
            throttle: Arc::clone(throttle),
            share_bytes: AtomicU64::new(u64::MAX),
            checked_offset: AtomicU64::new(0),
            requests: Mutex::default(),
        });
        log.set_watcher(Arc::<Self>::clone(&growth));
        growth
    }

    pub(crate) fn set_share(&self, bytes: u64) {
        self.share_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Starts to ask for checks. The caller must serve them, because writers may wait for one.
    pub fn start(&self) -> CheckRequests {
        let (sender, receiver) = mpsc::sync_channel(1);
        *self.requests.lock() = Some(sender);
        CheckRequests(receiver)
    }

    /// Calls `check` whenever one is due. Blocks until [`Self::stop`] is called.
    pub fn serve(&self, log: &ReplicationLog, requests: &CheckRequests, mut check: impl FnMut()) {
        for () in &requests.0 {
            let end = log.end_offset();
            if self.is_due(end) {
                check();
                self.checked_offset.store(end, Ordering::Relaxed);
                if log.held_bytes() > self.share_bytes() {
                    std::thread::sleep(PAUSE);
                }
            }
            self.throttle.set(Cause::LogGrowth, false);
        }
    }

    /// Asks for no more checks.
    pub fn stop(&self) {
        *self.requests.lock() = None;
    }

    fn share_bytes(&self) -> u64 {
        self.share_bytes.load(Ordering::Relaxed)
    }

    fn is_due(&self, end: u64) -> bool {
        self.unchecked_bytes(end) >= (self.share_bytes() / 8).min(MAX_CHECK_INTERVAL_BYTES)
    }

    fn unchecked_bytes(&self, end: u64) -> u64 {
        // A full sync may restart the log at a lower offset.
        end.abs_diff(self.checked_offset.load(Ordering::Relaxed))
    }
}

impl GrowthWatcher for LogGrowth {
    fn note_size(&self, end: u64, held_bytes: u64) {
        if !self.is_due(end) {
            return;
        }
        let Some(requests) = &*self.requests.lock() else {
            return;
        };
        let is_late = self.unchecked_bytes(end).min(held_bytes) >= self.share_bytes() / 4;
        if is_late || held_bytes > self.share_bytes() {
            self.throttle.set(Cause::LogGrowth, true);
        }
        // Send last, so that a request is served after the throttle was set. That ends the throttle.
        let _already_requested = requests.try_send(());
    }
}

#[cfg(test)]
mod tests {
    use holdfast_replication_log::LogRecord;

    use super::*;

    const SHARE_BYTES: usize = 1 << 20;

    fn watched_log() -> (Arc<ReplicationLog>, Arc<LogGrowth>) {
        let log = Arc::new(ReplicationLog::new(0));
        let growth = LogGrowth::watch(&log, &Arc::new(Throttle::new(&Arc::default())));
        growth.set_share(SHARE_BYTES as u64);
        (log, growth)
    }

    fn append(log: &ReplicationLog, bytes: usize) {
        let commands = &vec![0; bytes];
        log.append(LogRecord { db: 0, commands });
    }

    /// Serves the pending requests, and returns the number of checks.
    fn count_checks(log: &ReplicationLog, growth: &LogGrowth, requests: &CheckRequests) -> usize {
        let mut checks = 0;
        growth.stop();
        growth.serve(log, requests, || checks += 1);
        checks
    }

    #[test]
    fn a_check_is_due_after_an_eighth_of_the_share() {
        let (log, growth) = watched_log();
        for expected in [0, 1, 0, 1] {
            let requests = growth.start();
            append(&log, SHARE_BYTES / 16);
            assert_eq!(count_checks(&log, &growth, &requests), expected);
        }
    }

    #[test]
    fn writers_wait_for_a_late_check_only_if_a_reader_keeps_the_bytes() {
        let (log, growth) = watched_log();
        let requests = growth.start();
        append(&log, SHARE_BYTES / 2);
        assert!(!growth.throttle.is_on());
        let _reader = log.reader(log.end_offset());
        append(&log, SHARE_BYTES / 2);
        assert!(growth.throttle.stops());
        assert_eq!(count_checks(&log, &growth, &requests), 1);
        assert!(!growth.throttle.is_on());
        append(&log, SHARE_BYTES);
        assert!(!growth.throttle.is_on(), "no thread would end the wait");
    }

    #[test]
    fn writers_wait_for_each_check_while_the_readers_exceed_the_share() {
        let (log, growth) = watched_log();
        let _reader = log.reader(0);
        for must_wait in [false, false, false, false, false, true, true] {
            let requests = growth.start();
            append(&log, SHARE_BYTES / 5);
            assert_eq!(growth.throttle.stops(), must_wait);
            assert_eq!(count_checks(&log, &growth, &requests), 1);
        }
    }
}
