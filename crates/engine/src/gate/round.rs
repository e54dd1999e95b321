//! Decides whether to delay the next sync so that it covers more writes.
//!
//! Most clients write again as soon as they get a reply, and syncing many writes costs no more than syncing a few. So
//! it pays to wait briefly for the clients that were just answered. This is a group commit delay (PostgreSQL's
//! `commit_delay`, <https://www.postgresql.org/docs/current/wal-configuration.html>) that backs off when it does not
//! help.
//!
//! Must not know: threads, files.

use std::time::{Duration, Instant};

/// Minimum number of clients for a group commit. If fewer clients were waiting for the previous fsync, the next fsync
/// starts without a delay.
const MIN_CLIENTS: u32 = 4;
/// Limits how many clients a group commit waits for. With a value of 8, the slowest 1/8 are ignored: the fsync starts
/// once the other 7/8 have sent their next write.
const STRAGGLER_DIVISOR: u32 = 8;
/// Group commit is suspended after this many failed attempts in a row. An attempt fails if fewer than half of the
/// expected clients send a write while the fsync is delayed.
const MAX_UNPRODUCTIVE_WAITS: u32 = 3;
/// Duration of a group commit suspension, counted in fsyncs. See [`MAX_UNPRODUCTIVE_WAITS`].
const BACKOFF_ROUNDS: u32 = 200;

/// A group of clients whose replies were sent after the same fsync.
#[derive(Debug, Default)]
pub(super) struct Round {
    number: u32,
    answered: u32,
    back: u32,
    since: Option<Instant>,
    waited: bool,
    wasted_waits: u32,
    rest: u32,
}

impl Round {
    /// Records that a client has sent another write. `released_in` is the round in which the client got its previous
    /// reply. The write is counted only if that is the current round.
    pub(super) fn record_write(&mut self, released_in: u32) {
        self.back += u32::from(released_in == self.number);
    }

    /// Starts a new round for the clients whose replies are being sent now. `answered` is the number of those clients.
    /// Returns the round's sequence number, which is never 0.
    pub(super) fn begin(&mut self, answered: usize, now: Instant) -> u32 {
        if self.waited {
            let pays = self.back >= self.answered / 2;
            self.wasted_waits = if pays { 0 } else { self.wasted_waits + 1 };
        }
        self.rest = self.rest.saturating_sub(1);
        if self.wasted_waits == MAX_UNPRODUCTIVE_WAITS {
            (self.wasted_waits, self.rest) = (0, BACKOFF_ROUNDS);
        }
        self.number = self.number.wrapping_add(1).max(1);
        self.answered = u32::try_from(answered).unwrap_or(u32::MAX);
        (self.back, self.since, self.waited) = (0, Some(now), false);
        self.number
    }

    /// Returns `true` if the next fsync should wait for more writes from this group of clients. `longest` is the
    /// maximum delay, measured from when the group's replies were released.
    pub(super) fn waits(&mut self, now: Instant, longest: Duration) -> bool {
        let missing = self.answered.saturating_sub(self.back);
        let waits = self.rest == 0
            && self.answered >= MIN_CLIENTS
            && missing > self.answered / STRAGGLER_DIVISOR
            && self
                .since
                .is_some_and(|since| now.saturating_duration_since(since) < longest);
        self.waited |= waits;
        waits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: Duration = Duration::from_micros(100);

    /// Simulates one group commit. `answered` is the number of clients that get a reply, and `back` is the number that
    /// then write again.
    fn round(round: &mut Round, answered: usize, back: u32, now: Instant) -> bool {
        let number = round.begin(answered, now);
        let waits = round.waits(now, LONGEST);
        (0..back).for_each(|_| round.record_write(number));
        waits
    }

    #[test]
    fn wait_for_released_clients_is_bounded() {
        let (mut r, now) = (Round::default(), Instant::now());
        assert!(!r.waits(now, LONGEST), "nobody was answered");
        let number = r.begin(16, now);
        assert!(r.waits(now, LONGEST));
        (0..13).for_each(|_| r.record_write(number));
        r.record_write(number - 1);
        assert!(r.waits(now, LONGEST), "three are missing");
        r.record_write(number);
        assert!(!r.waits(now, LONGEST), "two do not count");
        r.begin(16, now);
        assert!(!r.waits(now + LONGEST, LONGEST), "they take too long");
        r.begin(MIN_CLIENTS as usize - 1, now);
        assert!(!r.waits(now, LONGEST), "few are not waited for");
    }

    #[test]
    fn unproductive_waits_trigger_backoff() {
        let (mut r, now) = (Round::default(), Instant::now());
        for _ in 0..MAX_UNPRODUCTIVE_WAITS {
            assert!(round(&mut r, 10, 4, now));
        }
        let without = (0..1000).take_while(|_| !round(&mut r, 10, 4, now)).count();
        assert_eq!(without, BACKOFF_ROUNDS as usize);
        // Group commit must stay enabled if, in every other round, half of the clients send another write.
        for _ in 0..10 {
            assert!(round(&mut r, 10, 5, now));
            assert!(round(&mut r, 10, 4, now));
        }
    }
}
