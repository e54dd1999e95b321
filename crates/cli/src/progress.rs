//! Prints progress to standard error once a second, for operations that take longer than a second.

use std::time::{Duration, Instant};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Number of calls between clock checks.
const CALLS_PER_CLOCK_CHECK: u32 = 256;

/// A rate-limited progress reporter.
#[derive(Debug)]
pub struct ProgressReporter {
    total: u64,
    shown: Instant,
    calls: u32,
}

impl ProgressReporter {
    /// Creates a reporter for `total` bytes of work.
    pub fn new(total: u64) -> Self {
        Self {
            total,
            shown: Instant::now(),
            calls: 0,
        }
    }

    /// Records that `bytes` bytes and `count` items have been processed. `what` is the label for the items, such as
    /// "commands".
    pub fn at(&mut self, bytes: u64, count: u64, what: &str) {
        self.calls = self.calls.wrapping_add(1);
        if self.calls.is_multiple_of(CALLS_PER_CLOCK_CHECK) && self.shown.elapsed() >= REPORT_INTERVAL {
            self.shown = Instant::now();
            let percent = 100.0 * bytes as f64 / self.total.max(1) as f64;
            eprintln!(
                "{:5.1} %  {count} {what}, {} of {} MB",
                percent.min(100.0),
                bytes >> 20,
                self.total >> 20
            );
        }
    }
}
