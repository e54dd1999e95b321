//! The two clocks of the server.
//!
//! The time of day can be set, also backwards. It is right for times that users see or give, such as a key's expiry. Durations
//! are measured with the steady clock, which only counts on. Both count milliseconds since 1970 and agree when the server
//! starts.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// See the module's documentation.
#[derive(Debug)]
pub struct Clock {
    started: Instant,
    started_ms: i64,
    /// What a test has done to the clocks.
    pub turned: Turned,
}

/// Milliseconds by which a test has turned the clocks forward.
#[derive(Debug, Default)]
pub struct Turned {
    /// Both.
    pub both_ms: AtomicI64,
    /// The time of day alone.
    pub day_ms: AtomicI64,
}

impl Default for Clock {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            started_ms: unix_ms(),
            turned: Turned::default(),
        }
    }
}

impl Clock {
    /// Time of day as Unix time in ms.
    pub fn unix_ms(&self) -> i64 {
        let now_ms = unix_ms();
        now_ms + self.turned.both_ms.load(Ordering::Relaxed) + self.turned.day_ms.load(Ordering::Relaxed)
    }

    /// Steady clock in ms, for durations.
    pub fn steady_ms(&self) -> i64 {
        let now_ms = self.started_ms + self.started.elapsed().as_millis() as i64;
        now_ms + self.turned.both_ms.load(Ordering::Relaxed)
    }
}

fn unix_ms() -> i64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    since_1970.map_or(0, |time| time.as_millis() as i64)
}

/// A thread's steady clock. It is computed from the time of day, which the thread reads anyway, and compared with the real
/// steady clock once a second and whenever the time of day jumps.
#[derive(Debug, Default)]
pub struct Follower {
    unix_ms: i64,
    steady_ms: i64,
}

/// Time after which a [`Follower`] is compared with the real clock, in ms. A shorter jump of the time of day is an error of the
/// follower until then.
const COMPARE_MS: i64 = 1000;

impl Follower {
    /// The steady clock in ms when the time of day is `unix_ms`.
    #[inline]
    pub fn at(&mut self, unix_ms: i64, clock: &Clock) -> i64 {
        if !(0..COMPARE_MS).contains(&(unix_ms - self.unix_ms)) {
            (self.unix_ms, self.steady_ms) = (unix_ms, clock.steady_ms());
        }
        self.steady_ms + (unix_ms - self.unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_counts_on_when_the_time_of_day_is_set() {
        let (clock, mut follower) = (Clock::default(), Follower::default());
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
