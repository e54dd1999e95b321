//! Throttles writers during a full synchronization. This limits how much data the primary must retain for the
//! synchronizing replicas.
//!
//! ```text
//!   held   0 ............ half ........................ bound ............... twice the bound
//!   rate   unlimited       |  (bound - held) / 5 s, per second   |  256 KB/s   |  0
//! ```
//!
//! Writers slow down as the retained data (`held`) approaches its limit (`bound`). The primary therefore does not have
//! to discard log data that a slow replica still needs. Discarding that data would force another full synchronization.
//!
//! A replica does not read the log while it loads its snapshot. A minimum rate of 256 KB/s keeps writers from stalling
//! during that time. If the retained data reaches twice the limit despite throttling, the replica is dropped
//! ([`ThrottleSample::is_full`]).
//!
//! Must not know: clocks, the written data, the clients.

/// The throttle divides the free buffer space by this time, in ms, to get the permitted write rate.
const TIME_LEFT_MS: u64 = 5_000;
/// Limits bursts of writes. While writers are idle, they save up their allowance for at most this many ms.
const MAX_BURST_MS: u64 = 20;
/// Minimum write rate, in bytes per second. Writers keep this rate even when the data retained for replicas has reached
/// its limit.
///
/// A replica is dropped when that data reaches twice the limit, but at this rate that takes a long time. For example,
/// suppose that the limit is 5% of the data set. A replica is then dropped only if it receives and loads the snapshot
/// at less than 5 MB/s.
const MIN_BYTES_PER_SEC: u64 = 256 << 10;

/// The write rate limiter for full synchronizations.
#[derive(Clone, Copy, Debug, Default)]
pub struct FullSyncThrottle {
    sampled_ms: u64,
    end: u64,
    /// Remaining write allowance, in bytes. Negative if writers have exceeded the rate.
    room: i64,
    slow: bool,
}

/// Input to the rate limiter, sampled every few milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct ThrottleSample {
    /// Monotonic time, in milliseconds.
    pub now_ms: u64,
    /// Number of bytes retained for the replicas that are in a full synchronization.
    pub held: u64,
    /// The limit for `held`, in bytes.
    pub bound: u64,
    /// Offset of the log's end.
    pub end: u64,
}

impl ThrottleSample {
    /// Returns `true` if `held` is at least twice `bound`. In that state, the throttle blocks all writers, and the
    /// caller should disconnect the replica that lags the most.
    pub fn is_full(&self) -> bool {
        self.held >= self.bound.saturating_mul(2)
    }
}

impl FullSyncThrottle {
    /// Updates the throttle with a new sample. Returns `true` if clients may write. The result is valid until the next
    /// call.
    pub fn is_open(&mut self, sample: ThrottleSample) -> bool {
        let passed_ms = sample.now_ms.saturating_sub(self.sampled_ms);
        let grown = i64::try_from(sample.end.saturating_sub(self.end)).unwrap_or(i64::MAX);
        (self.sampled_ms, self.end) = (sample.now_ms, sample.end);
        if sample.held < sample.bound / 2 {
            (self.room, self.slow) = (0, false);
            return true;
        }
        if !std::mem::replace(&mut self.slow, true) {
            // Throttling starts now, so earlier writes do not count against the rate limit.
            self.room = 0;
            return false;
        }
        let left = sample.bound.saturating_sub(sample.held);
        let rate = |ms: u64| {
            let bytes =
                (left.saturating_mul(ms) / TIME_LEFT_MS).max(MIN_BYTES_PER_SEC.saturating_mul(ms) / 1000);
            i64::try_from(bytes).unwrap_or(i64::MAX)
        };
        let room = self.room.saturating_sub(grown).saturating_add(rate(passed_ms));
        // `room` is the number of bytes that may still be written. Writers wait until it is positive. Limit how
        // negative it can get, so that one huge command cannot block writers for very long.
        self.room = room.clamp(-rate(TIME_LEFT_MS), rate(MAX_BURST_MS));
        self.room > 0 && !sample.is_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: u64 = 64 << 20;
    const SAMPLE_INTERVAL_MS: u64 = 2;

    /// Simulates writers that try to write `rate` bytes per ms and a replica that reads `drain` bytes per ms. Returns
    /// the peak size of the retained data and the total size of the written data, in bytes.
    fn run(ms: u64, rate: u64, drain: u64) -> (u64, u64) {
        let (most, written, _) = run_and_wait(ms, rate, drain);
        (most, written)
    }

    /// Runs the simulation. Returns the peak number of retained bytes, the total number of written bytes, and the
    /// longest time that writers were blocked, in ms.
    fn run_and_wait(ms: u64, rate: u64, drain: u64) -> (u64, u64, u64) {
        let mut throttle = FullSyncThrottle::default();
        let (mut end, mut place, mut most, mut open) = (0, 0, 0, true);
        let (mut waited, mut longest) = (0, 0);
        for now_ms in 0..ms {
            place = (place + drain).min(end);
            if now_ms.is_multiple_of(SAMPLE_INTERVAL_MS) {
                let held = end - place;
                let bound = BOUND;
                open = throttle.is_open(ThrottleSample {
                    now_ms,
                    held,
                    bound,
                    end,
                });
            }
            end += if open { rate } else { 0 };
            most = most.max(end - place);
            waited = if open { 0 } else { waited + 1 };
            longest = longest.max(waited);
        }
        (most, end, longest)
    }

    #[test]
    fn small_backlog_does_not_throttle() {
        let (most, written) = run(2_000, 50_000, 50_000);
        assert_eq!(written, 2_000 * 50_000);
        assert!(most <= 100_000, "{most}");
    }

    #[test]
    fn stalled_replica_does_not_exhaust_memory() {
        let (most, written) = run(60_000, 100_000, 0);
        assert!(most <= BOUND + 60 * MIN_BYTES_PER_SEC, "{most}");
        assert!(written > BOUND / 10 * 9, "writers continue, slower: {written}");
        let (most, _) = run(600_000, 100_000, 0);
        assert!(most <= 2 * BOUND + 200_000, "{most}");
    }

    #[test]
    fn writers_do_not_stall_while_a_replica_loads() {
        for rate in [100, 10_000, 100_000] {
            let (_, before, _) = run_and_wait(120_000, rate, 0);
            let (_, written, longest) = run_and_wait(180_000, rate, 0);
            assert!(longest < 1_000, "{longest} ms at {rate}");
            let least = 60 * MIN_BYTES_PER_SEC.min(rate * 1000) / 10 * 9;
            assert!(written - before > least, "{} at {rate}", written - before);
        }
        // Check that writers are blocked for only a limited time, even after a huge burst.
        let (_, _, longest) = run_and_wait(20_000, 10_000_000, 0);
        assert!(longest < TIME_LEFT_MS + MAX_BURST_MS, "{longest} ms");
    }

    #[test]
    fn write_rate_converges_to_replica_rate() {
        let (most, written) = run(60_000, 100_000, 10_000);
        assert!(most <= BOUND, "{most}");
        let taken = 60_000 * 10_000;
        let most = taken + BOUND + (1 << 20);
        assert!((taken..most).contains(&written), "{written} of {taken}");
    }

    /// Checks the limit on retained log data, for many speeds of writer and replica. The data may exceed the limit for
    /// two reasons: the throttle reacts only at the next sample, and it always permits a minimum write rate.
    #[test]
    fn many_seeds_stay_below_the_bound() {
        for seed in 0..200u64 {
            let mix = |n: u64| {
                (seed + 1)
                    .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                    .rotate_left(n as u32)
                    % 100_000
            };
            let rate = 100 + mix(7);
            let (most, _) = run(3_000, rate, mix(23));
            assert!(
                most <= BOUND + 3 * MIN_BYTES_PER_SEC + rate * SAMPLE_INTERVAL_MS,
                "seed {seed}: {most}"
            );
        }
    }
}
