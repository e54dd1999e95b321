//! How fast writers may go on while replicas are given a snapshot: what such a replica has yet to be sent is kept, and that
//! is not to become more than a bound.
//!
//! ```text
//!   held   0 ............ half ........................ bound ............... twice the bound
//!   rate   as they like    |  (bound - held) / 5 s, per second   |  256 KB/s   |  0
//! ```
//!
//! So writers are slowed the more, the less room is left, and a full synchronization comes to its end with the log that it
//! needs, however slow the replica is: it does not end in the next one. A replica that loads its snapshot takes nothing of the
//! log for as long as that lasts, and writers do not stand still meanwhile: the rate is never less than 256 KB/s. Who needs so
//! long that even this fills the bound a second time is dropped ([`Look::is_full`]).
//!
//! Must not know: clocks, what is written, whose writes they are.

/// Time in which what is left would be used up, if the rate stayed.
const TIME_LEFT_MS: u64 = 5_000;
/// What the writers have not used of their rate is theirs for this time.
const SAVED_MS: u64 = 20;
/// Writers may always write so much in a second. With a bound of 5 % of the data, only a replica that takes and loads them slower
/// than 5 MB/s is not there when this has filled the bound once more.
const LEAST: u64 = 256 << 10;

/// See the module's documentation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Door {
    looked_ms: u64,
    end: u64,
    /// Bytes that may be written; below 0: what was written in excess of the rate.
    room: i64,
    slow: bool,
}

/// What is looked at, every few ms.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// A clock that does not go back, in ms.
    pub now_ms: u64,
    /// Bytes that are held because of replicas on their way.
    pub held: u64,
    /// Bytes that may be held.
    pub bound: u64,
    /// Offset of the log's end.
    pub end: u64,
}

impl Look {
    /// So much is held that writers stand still until it is less: who needs it longest is to be dropped.
    pub fn is_full(&self) -> bool {
        self.held >= self.bound.saturating_mul(2)
    }
}

impl Door {
    /// Whether writers may go on until the next look.
    pub fn is_open(&mut self, look: Look) -> bool {
        let passed_ms = look.now_ms.saturating_sub(self.looked_ms);
        let grown = i64::try_from(look.end.saturating_sub(self.end)).unwrap_or(i64::MAX);
        (self.looked_ms, self.end) = (look.now_ms, look.end);
        if look.held < look.bound / 2 {
            (self.room, self.slow) = (0, false);
            return true;
        }
        if !std::mem::replace(&mut self.slow, true) {
            // What was written before was nobody's excess.
            self.room = 0;
            return false;
        }
        let left = look.bound.saturating_sub(look.held);
        let rate = |ms: u64| {
            let bytes = (left.saturating_mul(ms) / TIME_LEFT_MS).max(LEAST.saturating_mul(ms) / 1000);
            i64::try_from(bytes).unwrap_or(i64::MAX)
        };
        let room = self.room.saturating_sub(grown).saturating_add(rate(passed_ms));
        // However much one command has written, nobody waits for it longer than this.
        self.room = room.clamp(-rate(TIME_LEFT_MS), rate(SAVED_MS));
        self.room > 0 && !look.is_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: u64 = 64 << 20;
    const LOOK_EVERY_MS: u64 = 2;

    /// Writers that would write `rate` bytes in a ms, a replica that takes `drain` in a ms. What was held at most, and what
    /// was written.
    fn run(ms: u64, rate: u64, drain: u64) -> (u64, u64) {
        let (most, written, _) = run_and_wait(ms, rate, drain);
        (most, written)
    }

    /// The same, and for how many ms writers stood still at most.
    fn run_and_wait(ms: u64, rate: u64, drain: u64) -> (u64, u64, u64) {
        let mut door = Door::default();
        let (mut end, mut place, mut most, mut open) = (0, 0, 0, true);
        let (mut waited, mut longest) = (0, 0);
        for now_ms in 0..ms {
            place = (place + drain).min(end);
            if now_ms.is_multiple_of(LOOK_EVERY_MS) {
                let held = end - place;
                let bound = BOUND;
                open = door.is_open(Look {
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
    fn who_holds_little_slows_nobody() {
        let (most, written) = run(2_000, 50_000, 50_000);
        assert_eq!(written, 2_000 * 50_000);
        assert!(most <= 100_000, "{most}");
    }

    #[test]
    fn a_replica_that_takes_nothing_does_not_fill_the_memory() {
        let (most, written) = run(60_000, 100_000, 0);
        assert!(most <= BOUND + 60 * LEAST, "{most}");
        assert!(written > BOUND / 10 * 9, "writers go on, slower: {written}");
        let (most, _) = run(600_000, 100_000, 0);
        assert!(most <= 2 * BOUND + 200_000, "{most}");
    }

    #[test]
    fn writers_do_not_stand_still_while_a_replica_loads() {
        for rate in [100, 10_000, 100_000] {
            let (_, before, _) = run_and_wait(120_000, rate, 0);
            let (_, written, longest) = run_and_wait(180_000, rate, 0);
            assert!(longest < 1_000, "{longest} ms at {rate}");
            let least = 60 * LEAST.min(rate * 1000) / 10 * 9;
            assert!(written - before > least, "{} at {rate}", written - before);
        }
        // Whatever is written at once.
        let (_, _, longest) = run_and_wait(20_000, 10_000_000, 0);
        assert!(longest < TIME_LEFT_MS + SAVED_MS, "{longest} ms");
    }

    #[test]
    fn writers_come_to_go_as_fast_as_the_replica() {
        let (most, written) = run(60_000, 100_000, 10_000);
        assert!(most <= BOUND, "{most}");
        let taken = 60_000 * 10_000;
        let most = taken + BOUND + (1 << 20);
        assert!((taken..most).contains(&written), "{written} of {taken}");
    }

    /// Whatever the rates are, no more is written beyond the bound than between two looks, and what writers may always write.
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
                most <= BOUND + 3 * LEAST + rate * LOOK_EVERY_MS,
                "seed {seed}: {most}"
            );
        }
    }
}
