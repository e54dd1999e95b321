//! Adapts the failover time, and with it role leases and election timeouts, to round trips, stalls and slow disks (ADR
//! 0051).
//!
//! The leader measures how long its own lease had to last until a majority renewed it. It chooses the cluster's failover
//! time from that, and announces it in every message. Each primary does the same for its node group alone. A node
//! waits longer for a leader while its disk is slow, and when elections keep failing.
//!
//! Must not know: why a longer lease is safe (see `fence`).

use std::cmp::Reverse;
use std::collections::VecDeque;

use raft::INVALID_ID;

use super::{ConsensusEngine, ConsensusEvent, mix, timing};

/// Length of a measuring period, in ticks. Only the worst delay of each period counts, because one stall delays many
/// messages.
const PERIOD_TICKS: u64 = 10;
/// Number of periods that are remembered.
const REMEMBERED_PERIODS: usize = 120;
/// A delay counts only if it occurred in `MIN_PERIODS` of `WINDOW_PERIODS` consecutive periods. An outage affects one or
/// two periods however long it lasts, so outages that are seconds apart do not slow later failovers.
const MIN_PERIODS: usize = 4;
const WINDOW_PERIODS: usize = 16;
/// Interval at which the leader may halve the failover time, in ticks.
const SHRINK_TICKS: u64 = 200;
/// Number of terms that may pass without a working leader before each further term doubles the failover time.
const FREE_TERMS: u64 = 2;
/// An election takes about this many writes, one after the other: the votes, and the leader's first two.
const WRITES_PER_ELECTION: u64 = 3;
/// Interval at which a node with a slow disk writes to it in order to notice that it has recovered, in ticks.
const DISK_PROBE_TICKS: u64 = 1200;

/// The delays with which a lease was renewed.
#[derive(Debug, Default)]
pub(super) struct Delays {
    /// The failover time that the worst delay of each period in the window called for, newest first, in ms.
    window: VecDeque<u64>,
    /// The failover time that the window called for at the end of each remembered period, newest first, in ms.
    periods: VecDeque<u64>,
    /// The failover time that the worst delay of the current period calls for, in ms.
    worst_ms: u64,
    /// The failover time that repeated delays call for, in ms.
    pub(super) needed_ms: u64,
}

/// A node's measurements of the Raft group.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// On the leader: the delays of the majority's echoes.
    delays: Delays,
    /// On the leader: the longest failover time that was needed since the last chance to shrink it, in ms.
    peak_ms: u64,
    /// The term of the last leader that has answered a status.
    answered_term: u64,
    /// On the leader: the term, and the newest stamp that a majority has echoed in it.
    last_echo: (u64, u64),
    /// The last term that had a working leader, or that has already doubled the failover time.
    counted_term: Option<u64>,
    /// Time since Raft's last tick, in ms.
    raft_elapsed_ms: u64,
    /// The time until which this node waits for other voters to store their votes, on the `patient` clock.
    votes_due: u64,
    /// The durations of this node's last two writes, in ms.
    writes_ms: [u64; 2],
}

/// Records a lease that began at `start`. Returns the time from the start of the previous lease until `now`, or 0 if the
/// lease is not newer. The gap between two terms is not measured, because it is a failure and not a delay.
fn renewal_gap(last: &mut (u64, u64), term: u64, start: u64, now: u64) -> u64 {
    if (term, start) <= *last {
        return 0;
    }
    let (last_term, last_start) = std::mem::replace(last, (term, start));
    now.saturating_sub(if last_term == term { last_start } else { start })
}

impl ConsensusEngine {
    /// Ticks Raft, less often if the failover time has grown. Heartbeats keep their interval, so that more of them can be
    /// lost without effect.
    pub(super) fn tick_raft(&mut self) {
        if self.awaits_learners() {
            return self.ask_learners();
        }
        if self.is_in_election()
            && (self.unwritten_since.is_some() || self.clock.patient < self.pace.votes_due)
        {
            return;
        }
        // A stalled leader is replaced only after about the time that its replacement takes.
        let raft_tick_ms = match self.leadership {
            Some(_) => self.timing.raft_tick_ms,
            None => self
                .timing
                .raft_tick_ms
                .max(self.election_ms() / timing::ELECTION_TICKS as u64),
        };
        self.pace.raft_elapsed_ms += self.timing.tick_ms;
        if self.pace.raft_elapsed_ms >= raft_tick_ms {
            self.pace.raft_elapsed_ms %= raft_tick_ms;
            self.raft.tick();
        }
        let is_stretched = self.timing.raft_tick_ms > self.timing.tick_ms;
        if is_stretched && self.ticks.is_multiple_of(timing::HEARTBEAT_TICKS as u64) {
            self.raft.ping();
        }
    }

    /// Returns how long an election would wait for disks like this node's, in ms. A single slow write does not count. The
    /// result is at most a quarter of `cluster-node-timeout`, which leaves the slot leases time for the election itself.
    fn election_ms(&self) -> u64 {
        let [last, previous] = self.pace.writes_ms;
        (WRITES_PER_ELECTION * last.min(previous)).min(self.limits.max_failover_ms / 4)
    }

    /// Returns `true` if this node has begun a term, or has learned of one, that has no leader yet.
    fn is_in_election(&self) -> bool {
        self.raft.raft.leader_id == INVALID_ID && self.raft.raft.term > self.contact.term
    }

    /// Records the time of the write that has just completed. Extends an election by a multiple of it, because the other
    /// voters' disks are probably as slow. The multiple is random, so that the next attempts are far enough apart.
    pub(super) fn measure_write(&mut self) {
        let (now, Some(since)) = (self.clock.patient, self.unwritten_since) else {
            return;
        };
        let write_ms = now.saturating_sub(since).min(self.limits.max_failover_ms);
        self.pace.writes_ms = [write_ms, self.pace.writes_ms[0]];
        if self.is_in_election() {
            let jitter_ms = mix(self.identity.process, now) % (3 * write_ms + 1);
            self.pace.votes_due = now + 2 * write_ms + jitter_ms;
        }
    }

    pub(super) fn tick_pace(&mut self) {
        self.measure_majority();
        if self.ticks.is_multiple_of(PERIOD_TICKS) {
            self.pace.delays.end_period();
            self.role.delays.end_period();
        }
        let is_disk_slow = self.election_ms() > self.timing.raft_tick_ms * timing::ELECTION_TICKS as u64;
        if is_disk_slow && self.ticks.is_multiple_of(DISK_PROBE_TICKS) && self.unwritten_since.is_none() {
            self.persist_meta(false);
        }
        let term = self.raft.raft.term;
        let counted_term = self.pace.counted_term.get_or_insert(term);
        if term > *counted_term + FREE_TERMS && !self.has_working_leader(term) {
            self.pace.counted_term = Some(term - FREE_TERMS);
            self.set_failover_time(self.timing.failover_ms * 2);
        }
        if self.leadership.is_none() {
            return;
        }
        let needed_ms = self.pace.delays.needed_ms;
        self.pace.peak_ms = self.pace.peak_ms.max(needed_ms);
        self.set_failover_time(self.timing.failover_ms.max(needed_ms));
        if self.ticks.is_multiple_of(SHRINK_TICKS) {
            let peak_ms = std::mem::take(&mut self.pace.peak_ms);
            self.set_failover_time(peak_ms.max(self.timing.failover_ms / 2));
        }
        self.note_fence(self.timing.fence_ms);
    }

    /// Returns `true` if the leader of `term` works: it has answered a status of this node, or a majority echoes it.
    fn has_working_leader(&self, term: u64) -> bool {
        self.pace.answered_term == term || self.pace.last_echo.0 == term
    }

    /// Records that the leader of `term` has answered a status of this node.
    pub(super) fn note_working_leader(&mut self, term: u64) {
        (self.pace.answered_term, self.pace.counted_term) = (term, Some(term));
    }

    /// Measures how long the leader's own lease had to last until a majority renewed it.
    fn measure_majority(&mut self) {
        let Some(leadership) = &self.leadership else {
            return;
        };
        let now = self.clock.eager;
        let echo = |voter| match voter == self.meta.raft_id {
            true => now,
            false => leadership.echo_of(voter),
        };
        let mut echoes: Vec<u64> = self.state.voters().map(|node| echo(node.raft_id)).collect();
        echoes.sort_unstable_by_key(|stamp| Reverse(*stamp));
        if let Some(stamp) = echoes.get(echoes.len() / 2).filter(|stamp| **stamp > 0) {
            let gap_ms = renewal_gap(&mut self.pace.last_echo, leadership.term, *stamp, now);
            let needed_ms =
                (3 * gap_ms / 2).saturating_mul(self.timing.failover_ms) / self.timing.leader_lease_ms;
            self.pace.delays.note(needed_ms);
        }
    }

    /// Returns the failover time `wanted_ms`, rounded up to the next step and kept within its limits.
    pub(super) fn limit_failover_time(&self, wanted_ms: u64) -> u64 {
        let (configured_ms, step_ms) = self.failover_steps();
        let max_ms = self.limits.max_failover_ms.clamp(configured_ms, u32::MAX.into());
        let above_ms = wanted_ms.min(max_ms).saturating_sub(configured_ms);
        max_ms.min(configured_ms + above_ms.next_multiple_of(step_ms))
    }

    /// Changes the cluster's failover time, as far as its limits allow.
    pub(super) fn set_failover_time(&mut self, wanted_ms: u64) {
        let failover_ms = self.limit_failover_time(wanted_ms);
        if failover_ms != self.timing.failover_ms {
            self.timing = self.timing.stretched(failover_ms);
            self.out.events.push(ConsensusEvent::FailoverTime(failover_ms));
        }
    }

    /// Returns the shortest failover time and the step by which it grows, in ms. There are few steps, because voters
    /// write each change to disk.
    pub(super) fn failover_steps(&self) -> (u64, u64) {
        let configured_ms = self
            .config
            .failover_ms
            .max(holdfast_cluster_state::MIN_FAILOVER_MS);
        (configured_ms, configured_ms / 2)
    }
}

impl Delays {
    /// Records a delay that calls for the failover time `needed_ms`.
    pub(super) fn note(&mut self, needed_ms: u64) {
        self.worst_ms = self.worst_ms.max(needed_ms);
    }

    fn end_period(&mut self) {
        self.window.push_front(std::mem::take(&mut self.worst_ms));
        self.window.truncate(WINDOW_PERIODS);
        let mut worst = Vec::from(self.window.clone());
        worst.sort_unstable_by_key(|ms| Reverse(*ms));
        self.periods
            .push_front(worst.get(MIN_PERIODS - 1).copied().unwrap_or(0));
        self.periods.truncate(REMEMBERED_PERIODS);
        self.needed_ms = self.periods.iter().copied().max().unwrap_or(0);
    }
}
