//! The server's two clocks.
//!
//! The wall clock can be adjusted, even backwards. It is used for times that users see or supply, such as a key's
//! expiry. Durations use the steady clock, which is monotonic. Both count milliseconds since 1970 and agree at startup.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The wall clock and the steady (monotonic) clock.
#[derive(Debug)]
pub struct Clock {
    started: Instant,
    started_ms: i64,
    /// Clock offsets applied by a test.
    pub turned: ClockOffset,
}

/// Offsets that tests add to the clocks, in ms.
#[derive(Debug, Default)]
pub struct ClockOffset {
    /// Milliseconds added to both the wall clock and the monotonic clock.
    pub both_ms: AtomicI64,
    /// Milliseconds added to the wall clock. Does not affect the monotonic clock.
    pub day_ms: AtomicI64,
}

impl Default for Clock {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            started_ms: unix_ms(),
            turned: ClockOffset::default(),
        }
    }
}

impl Clock {
    /// Returns the time when the server started, as Unix time in ms.
    pub fn started_ms(&self) -> i64 {
        self.started_ms
    }

    /// Returns the time since the server started.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the wall clock as Unix time in ms.
    pub fn unix_ms(&self) -> i64 {
        let now_ms = unix_ms();
        now_ms + self.turned.both_ms.load(Ordering::Relaxed) + self.turned.day_ms.load(Ordering::Relaxed)
    }

    /// Returns the steady clock in ms, for measuring durations.
    pub fn steady_ms(&self) -> i64 {
        let now_ms = self.started_ms + self.started.elapsed().as_millis() as i64;
        now_ms + self.turned.both_ms.load(Ordering::Relaxed)
    }
}

fn unix_ms() -> i64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    since_1970.map_or(0, |time| time.as_millis() as i64)
}

/// A thread's estimate of the monotonic time. The estimate is derived from the wall clock, so that the thread reads one
/// clock instead of two. It is corrected once a second and whenever the wall clock jumps.
#[derive(Debug, Default)]
pub struct SteadyClock {
    unix_ms: i64,
    steady_ms: i64,
}

/// Interval at which a [`SteadyClock`] rereads the real monotonic clock, in ms.
const RESYNC_INTERVAL_MS: i64 = 1000;

impl SteadyClock {
    /// Returns the steady clock time in ms that corresponds to the wall clock time `unix_ms`.
    #[inline]
    pub fn at(&mut self, unix_ms: i64, clock: &Clock) -> i64 {
        if !(0..RESYNC_INTERVAL_MS).contains(&(unix_ms - self.unix_ms)) {
            (self.unix_ms, self.steady_ms) = (unix_ms, clock.steady_ms());
        }
        self.steady_ms + (unix_ms - self.unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_clock_ignores_wall_clock_changes() {
        let (clock, mut follower) = (Clock::default(), SteadyClock::default());
        let began_ms = clock.unix_ms();
        let first = follower.at(began_ms, &clock);
        for jump_ms in [-3_600_000, 3_600_000, -500, 0] {
            let steady_ms = follower.at(clock.unix_ms() + jump_ms, &clock);
            let truth_ms = clock.steady_ms();
            assert!(
                (truth_ms - steady_ms).abs() <= 1000 && steady_ms >= first - 1000,
                "{jump_ms}"
            );
        }
    }
}
