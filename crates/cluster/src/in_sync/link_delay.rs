//! Notices when a primary does not serve its links to replicas. A link is a task of an event loop, so it waits while slow
//! commands occupy all threads (ADR 0038). The replica then only seems late.
//!
//! The probes also make a link send what a slow pipeline has written so far. A worker wakes the links only after its batch.
//!
//! Must not know: which replicas are in the in-sync set, what follows from a delay.

use holdfast_replication::primary::AttachedReplica;

/// A delay is logged from `replica-lag-max` divided by this. A write and its acknowledgement each wait for the link, so two
/// such delays take most of a replica's time.
const LOGGED_LAG_DIVISOR: u64 = 3;

/// The current delay of the links.
#[derive(Debug, Default)]
pub(super) struct LinkDelay {
    /// The time of the last call that found no delay, in ms.
    served_at_ms: Option<u64>,
    is_logged: bool,
}

impl LinkDelay {
    /// Returns `true` if the link to one of `replicas` has not run since the previous call. Logs each long delay once.
    pub(super) fn is_any_delayed<'a>(
        &mut self,
        replicas: impl Iterator<Item = &'a AttachedReplica>,
        clock_ms: u64,
        max_lag_ms: u64,
    ) -> bool {
        let delayed = Vec::from_iter(replicas.filter(|replica| !replica.probe_link()));
        let Some(replica) = delayed.first() else {
            (self.served_at_ms, self.is_logged) = (Some(clock_ms), false);
            return false;
        };
        let delay_ms = clock_ms - *self.served_at_ms.get_or_insert(clock_ms);
        if delay_ms >= max_lag_ms / LOGGED_LAG_DIVISOR && !std::mem::replace(&mut self.is_logged, true) {
            tracing::warn!(
                "No thread has been free to serve replica {} for {delay_ms} ms. Look for slow commands with SLOWLOG GET, \
                 and check that this node gets enough CPU time",
                replica.name()
            );
        }
        true
    }
}
