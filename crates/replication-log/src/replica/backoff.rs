//! Reconnect backoff for a broken replication link.

use std::time::Duration;

/// The stage at which the last attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptFailure {
    /// The connection failed, or the primary rejected it.
    Link,
    /// The attempt failed during a full synchronization. Such attempts are expensive for the primary.
    Sync,
    /// The replica could not apply a command, or had no room for the data. The next full synchronization will probably
    /// end in the same way.
    Data,
}

/// Exponential backoff for reconnecting. The first delay is short, so a replica recovers quickly from a brief outage.
/// The delay then grows to at most one second, which is the retry interval of Redis. After a failed full
/// synchronization, the first delay is longer. After [`AttemptFailure::Data`], it grows to a minute.
#[derive(Debug, Default)]
pub struct ReconnectBackoff {
    failures: u32,
    syncs: u32,
    data: u32,
}

const INITIAL_DELAY_MS: u64 = 20;
const INITIAL_SYNC_DELAY_MS: u64 = 100;
const MAX_DELAY_MS: u64 = 1_000;
const MAX_DATA_DELAY_MS: u64 = 60_000;
/// A link that has been streaming for this long resets the delay for [`AttemptFailure::Data`].
const STABLE_LINK_TIME: Duration = Duration::from_secs(300);

impl ReconnectBackoff {
    /// Resets the backoff after the link has been streaming for the time `up`.
    pub fn succeeded(&mut self, up: Duration) {
        *self = Self {
            data: if up < STABLE_LINK_TIME { self.data } else { 0 },
            ..Self::default()
        };
    }

    /// Records a failure and returns the delay before the next attempt. `chance` is a random number for jitter, so that
    /// replicas do not all reconnect together.
    pub fn failed(&mut self, failure: AttemptFailure, chance: u32) -> Duration {
        let (count, first, most) = match failure {
            AttemptFailure::Link => (&mut self.failures, INITIAL_DELAY_MS, MAX_DELAY_MS),
            AttemptFailure::Sync => (&mut self.syncs, INITIAL_SYNC_DELAY_MS, MAX_DELAY_MS),
            AttemptFailure::Data => (&mut self.data, INITIAL_SYNC_DELAY_MS, MAX_DATA_DELAY_MS),
        };
        *count = count.saturating_add(1);
        let ms = first.saturating_mul(1 << (*count - 1).min(16)).min(most);
        // Subtract up to one eighth as jitter.
        Duration::from_millis(ms - ms / 8 * u64::from(chance % 8) / 8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_is_capped_and_resets() {
        let mut pace = ReconnectBackoff::default();
        let waits: Vec<u128> = (0..40)
            .map(|_| pace.failed(AttemptFailure::Link, 0).as_millis())
            .collect();
        assert_eq!(waits[..7], [20, 40, 80, 160, 320, 640, 1000]);
        assert!(waits[6..].iter().all(|ms| *ms == 1000));
        let syncs: Vec<u128> = (0..40)
            .map(|_| pace.failed(AttemptFailure::Sync, 7).as_millis())
            .collect();
        assert!(syncs.is_sorted() && syncs[0] > 80 && syncs[39] > 800 && syncs[39] <= 1_000);
        pace.succeeded(Duration::ZERO);
        assert_eq!(pace.failed(AttemptFailure::Link, 0).as_millis(), 20);
    }

    #[test]
    fn a_short_success_does_not_reset_the_delay_after_a_failed_command() {
        let mut pace = ReconnectBackoff::default();
        let mut next = |up| {
            pace.succeeded(up);
            pace.failed(AttemptFailure::Data, 0).as_millis()
        };
        let waits: Vec<u128> = (0..12).map(|_| next(STABLE_LINK_TIME / 2)).collect();
        assert_eq!((waits[0], waits[1], waits[11]), (100, 200, 60_000));
        assert_eq!(next(STABLE_LINK_TIME), 100);
    }
}
