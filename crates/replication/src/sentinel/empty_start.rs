//! Protects the replicas of a primary that restarts without its data files. A full synchronization would erase their
//! data, so the primary waits for Sentinel to promote a replica.
//!
//! Sentinel does not notice a restart that takes less than `down-after-milliseconds`. The primary detects the loss when
//! a replica reconnects with data that it previously replicated from this address. The primary then answers PING with
//! an error, so that Sentinel starts a failover.
//!
//! Must not know: commands, how they are refused.

/// How long a primary that started empty watches for data loss, in ms. A failover starts if a replica with data
/// reconnects during this time. The time is short, because that failover discards all writes since startup.
const DETECTION_MS: i64 = 15_000;
/// Longest wait for the failover, in ms: three times Sentinel's default `down-after-milliseconds`.
const FAILOVER_WAIT_MS: i64 = 90_000;

/// Tracks whether this primary has lost its data. Times are milliseconds of the monotonic clock.
#[derive(Debug, Default)]
pub enum EmptyStart {
    #[default]
    Trusted,
    Suspect {
        until_ms: i64,
    },
    Lost {
        until_ms: i64,
    },
}

impl EmptyStart {
    /// Records that the server started with no keys even though persistence is enabled, or that it was restarted while
    /// it waited for a failover.
    pub fn suspect(&mut self, now_ms: i64) {
        *self = Self::Suspect {
            until_ms: now_ms + DETECTION_MS,
        };
    }

    /// Called when a reconnecting replica still has data that this primary lost by restarting. If the restart was
    /// recent, the primary starts waiting for a Sentinel failover, and this function returns `true`.
    pub fn confirm(&mut self, now_ms: i64) -> bool {
        let is_lost = matches!(*self, Self::Suspect { until_ms } if now_ms < until_ms);
        if is_lost {
            *self = Self::Lost {
                until_ms: now_ms + FAILOVER_WAIT_MS,
            };
            tracing::warn!(
                "This primary started without data, but a replica still has them. Commands are refused for up to {} s so that \
                 Sentinel promotes the replica. REPLICAOF NO ONE accepts the loss and empties the replicas.",
                FAILOVER_WAIT_MS / 1000
            );
        }
        is_lost
    }

    /// Returns `true` while the server watches for data loss or waits for a failover.
    pub fn is_on_guard(&self, now_ms: i64) -> bool {
        matches!(*self, Self::Suspect { until_ms } | Self::Lost { until_ms } if now_ms < until_ms)
    }

    /// Returns `true` while the server waits for a failover.
    pub fn awaits_failover(&self, now_ms: i64) -> bool {
        matches!(*self, Self::Lost { until_ms } if now_ms < until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_that_returns_soon_after_an_empty_start_counts() {
        let mut start = EmptyStart::default();
        assert!(!start.confirm(0));
        start.suspect(0);
        assert!(!start.confirm(DETECTION_MS));
        assert!(!start.awaits_failover(DETECTION_MS));
    }

    #[test]
    fn the_wait_ends_with_a_timeout() {
        let mut start = EmptyStart::default();
        start.suspect(0);
        assert!(start.confirm(0));
        assert!(!start.confirm(1), "a second replica does not extend the wait");
        assert!(start.awaits_failover(FAILOVER_WAIT_MS - 1));
        assert!(!start.awaits_failover(FAILOVER_WAIT_MS));
    }
}
