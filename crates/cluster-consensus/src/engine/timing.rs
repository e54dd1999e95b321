//! The control plane's timing parameters. They are all derived from the failover time: the time from a primary's
//! failure until its slots are writable again.
//!
//! Must not know: clocks.

use holdfast_cluster_state::MIN_FAILOVER_MS;

/// Interval between the heartbeats of the leader and of primaries, in ticks.
pub(crate) const HEARTBEAT_TICKS: usize = 4;
/// Election timeout, in ticks. A voter that has not heard from the leader for this long may vote for a new leader. A
/// leader that has not heard from a majority for this long steps down.
pub(crate) const ELECTION_TICKS: usize = 14;
/// Range of the random jitter added to the election timeout, in ticks.
pub(crate) const ELECTION_JITTER_TICKS: usize = 7;
/// The leader sends only one in this many heartbeats to a learner (a node that does not vote). The learner needs no
/// more, because it also gets the leader's replies to its status messages.
pub(crate) const LEARNER_HEARTBEATS: u64 = 10;
/// A node that no member of its group misses counts as dead after this many status intervals without a status.
const DEAD_STATUS_INTERVALS: u64 = 3;

/// Timing parameters, in milliseconds. The diagram shows how long a failover takes.
///
/// ```text
/// primary dies      |-- role lease expires -| proposal, commit | writable           0.5 failover_ms
/// leader dies too   |-- election --|-- remaining lease time --| commit | writable   up to 0.9 failover_ms
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval at which the engine must be ticked.
    pub tick_ms: u64,
    /// The failover time from which the fields below are derived.
    pub failover_ms: u64,
    /// Interval at which Raft is ticked. Election timeouts are multiples of it.
    pub raft_tick_ms: u64,
    /// Interval between the status messages of a node that has nothing to report.
    pub status_ms: u64,
    /// Length of a role lease. It starts when the primary sends its request.
    pub lease_ms: u64,
    /// Length of the period in which the leader may grant leases. If the leader sends a message at time T and a
    /// majority acknowledges it, the leader may grant leases until T + `leader_lease_ms`.
    pub leader_lease_ms: u64,
    /// How long a grantor waits before treating a role lease as expired.
    pub lease_over_ms: u64,
    /// How long the role leases granted by a leader can stay valid, counted from the last message of that leader that
    /// reached a majority of the voters.
    pub fence_ms: u64,
    /// A node that sends no status for this long counts as dead, even if no member of its group misses it.
    pub dead_ms: u64,
    /// A voter that sends no message for this long is replaced.
    pub replace_voter_ms: u64,
    /// Timeout after which an unacknowledged snapshot is resent.
    pub snapshot_ms: u64,
    /// If the leader's disk stalls for this long, the leader transfers leadership.
    pub stuck_ms: u64,
    /// Timeout after which a proposal's outcome is reported as unknown.
    pub proposal_ms: u64,
}

impl Timing {
    /// Derives the parameters for a failover within `failover_ms` (at least [`MIN_FAILOVER_MS`]).
    pub fn new(failover_ms: u64) -> Self {
        let whole = failover_ms.max(MIN_FAILOVER_MS);
        let lease_ms = whole * 9 / 20;
        let leader_lease_ms = whole * 3 / 10;
        let lease_over_ms = lease_ms * 11 / 10 + whole / 40;
        Self {
            tick_ms: whole / 40,
            failover_ms: whole,
            raft_tick_ms: whole / 40,
            status_ms: whole,
            lease_ms,
            leader_lease_ms,
            lease_over_ms,
            fence_ms: lease_over_ms + leader_lease_ms,
            dead_ms: whole * DEAD_STATUS_INTERVALS,
            replace_voter_ms: whole * 5,
            snapshot_ms: whole * 5,
            stuck_ms: whole,
            proposal_ms: whole * 5,
        }
    }

    /// Returns the parameters for another failover time. Ticks and status messages keep their intervals.
    pub(crate) fn stretched(&self, failover_ms: u64) -> Self {
        Self {
            tick_ms: self.tick_ms,
            status_ms: self.status_ms,
            ..Self::new(failover_ms)
        }
    }

    /// Returns how long a grantor waits for a lease of `lease_ms` to expire. There are two margins:
    ///
    /// - 10%, because the lease holder's clock may run slower.
    /// - One tick, because a forward jump of the grantor's clock can shorten the wait by one tick.
    pub(crate) fn with_margin(&self, lease_ms: u64) -> u64 {
        lease_ms.saturating_add(lease_ms / 10 + self.tick_ms)
    }
}

/// Two millisecond clocks that guard against jumps of the system's monotonic clock.
///
/// `eager` is used for lease expiry. It never runs slow, so a lease never expires late.
///
/// `patient` is used for waiting periods. It never runs fast, so a wait never ends early.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsensusClock {
    raw: u64,
    /// The clock used to expire this node's own leases. It never runs slower than real time: it advances on every tick,
    /// even if the system clock stalls or jumps back.
    pub eager: u64,
    /// The clock that measures waiting periods. It never runs faster than real time. Each tick advances it by a limited
    /// amount, so a wait is barely shortened if the caller's clock jumps forward.
    pub patient: u64,
    eager_tick: u64,
    patient_tick: u64,
}

/// Between two ticks, the `patient` clock advances by at most this many tick intervals. A limit of 1 would be too low,
/// because ticks arrive late on a busy machine.
const MAX_PATIENT_ADVANCE_TICKS: u64 = 2;

impl ConsensusClock {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            raw: now_ms,
            ..Self::default()
        }
    }

    /// Advances the clocks `eager` and `patient`. `now_ms` is the time on the caller's clock. `ticked` is true if the
    /// engine is handling a timer tick.
    pub(crate) fn advance(&mut self, now_ms: u64, ticked: bool, timing: &Timing) {
        let passed = now_ms.saturating_sub(self.raw);
        self.raw = now_ms;
        self.eager += passed;
        self.patient =
            (self.patient + passed).min(self.patient_tick + MAX_PATIENT_ADVANCE_TICKS * timing.tick_ms);
        if ticked {
            self.eager = self.eager.max(self.eager_tick + timing.tick_ms * 9 / 10);
            self.eager_tick = self.eager;
            self.patient_tick = self.patient;
        }
    }

    /// Converts `now_ms` from the caller's clock to the clock in the field `eager`.
    pub(crate) fn eager_at(&self, now_ms: u64) -> u64 {
        self.eager + now_ms.saturating_sub(self.raw)
    }

    /// Converts a time from the clock in the field `eager` to the caller's clock.
    pub(crate) fn raw_at(&self, eager: u64) -> u64 {
        (self.raw + eager).saturating_sub(self.eager)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_jumps_are_handled_conservatively() {
        let timing = Timing::new(1000);
        let mut clock = ConsensusClock::new(1_000_000);
        clock.advance(1_000_025, true, &timing);
        assert_eq!((clock.eager, clock.patient), (25, 25));
        clock.advance(1_090_025, true, &timing);
        assert_eq!(
            (clock.eager, clock.patient),
            (90_025, 75),
            "ahead: a lease ends, a wait does not"
        );
        clock.advance(5, true, &timing);
        assert!(clock.eager > 90_025, "back: a lease goes on to its end");
        assert_eq!(clock.raw_at(clock.eager + 10), 15);
        assert_eq!(clock.eager_at(15), clock.eager + 10);
    }

    #[test]
    fn timeouts_are_consistent() {
        for failover_ms in [0, 200, 1000, 5000] {
            let t = Timing::new(failover_ms);
            let heartbeat = t.tick_ms * HEARTBEAT_TICKS as u64;
            assert!(
                heartbeat * 2 < t.leader_lease_ms,
                "a leader keeps its lease when a heartbeat is lost"
            );
            assert!(
                t.leader_lease_ms < t.tick_ms * ELECTION_TICKS as u64,
                "a vote comes after the leader's lease"
            );
            assert!(t.lease_over_ms + 2 * heartbeat < failover_ms.max(MIN_FAILOVER_MS));
        }
    }
}
