//! Decides which replicas belong to the in-sync set. The decision depends on how quickly each replica acknowledges the
//! log.
//!
//! ```text
//! outside --(nearly caught up)--> candidate --(has all earlier answered writes)--> entry "add"    --> member
//! member  --(is late, always slow, or declines promotion)-----------------------> entry "remove" --> outside
//! ```
//!
//! The primary answers a client's write only after all members and all candidates have acknowledged it. So from the
//! moment that a replica becomes a candidate, no write is answered without it. Once the candidate also has the writes
//! that were answered earlier, the primary proposes to make it a member. The primary keeps waiting for a member until
//! the entry that removes the member is committed.
//!
//! The set never shrinks below `min-in-sync-replicas`. A late member is then *overdue*: the primary refuses writes, so
//! the member still has every acknowledged write and can be promoted.
//!
//! The logic is deterministic, because the caller passes in all times and offsets. Must not know: connections, how
//! nodes agree.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use holdfast_cluster_state::NodeId;

/// Maximum time step, in ms. A longer gap between two calls to `step` is reduced to this value. Otherwise, suspending
/// the primary's process would make the replicas appear to lag.
const MAX_STEP_MS: u64 = 100;
/// A replica counts as nearly caught up while its lag is at most `replica-lag-max` / `CLOSE_LAG_DIVISOR`.
const CLOSE_LAG_DIVISOR: u64 = 5;
/// The tolerated lag of a new candidate is this many times larger while the set has too few members. The primary then
/// prefers a distant copy to none.
const NEEDED_LAG_FACTOR: u64 = 3;
/// A replica that falls behind again within this multiple of `replica-lag-max` waits longer before it rejoins.
const RELAPSE_FACTOR: u64 = 20;
/// Longest wait before a replica may rejoin, as a multiple of `replica-lag-max`.
const MAX_COOLDOWN_FACTOR: u64 = 64;
/// Longest wait before a replica may rejoin a set that has too few members, as a multiple of `replica-lag-max`.
const NEEDED_COOLDOWN_FACTOR: u64 = 2;
/// A replica counts as always slow when `Record::slow_ms` reaches this multiple of `replica-lag-max`.
const SLOW_FACTOR: u64 = 2;
/// `Record::slow_ms` shrinks this many times slower than it grows.
const RECOVERY_DIVISOR: u64 = 4;

/// A replica as seen by its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The replica's node id.
    pub node: NodeId,
    /// The acknowledged log offset, or 0 if there is none.
    pub acked: u64,
    /// True if the replica is connected and streaming the log.
    pub is_connected: bool,
    /// True if the replica is in the committed in-sync set.
    pub is_member: bool,
    /// True if the replica does not want to be promoted. It is then waited for only to reach `min-in-sync-replicas`.
    pub declines_promotion: bool,
}

/// The directives that decide membership.
#[derive(Clone, Copy, Debug)]
pub struct InSyncLimits {
    /// The value of `replica-lag-max`, in ms.
    pub max_lag_ms: u64,
    /// The value of `min-in-sync-replicas`.
    pub least: usize,
}

/// A change to the in-sync set that should be proposed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// Replicas to add to the in-sync set. They have every write that was acknowledged to clients.
    pub add: Vec<NodeId>,
    /// Replicas to remove from the in-sync set.
    pub remove: Vec<NodeId>,
}

impl Due {
    /// Returns `true` if there are no replicas to add or remove.
    pub fn is_empty(&self) -> bool {
        self.add.is_empty() && self.remove.is_empty()
    }
}

#[derive(Debug)]
struct Candidate {
    since_ms: u64,
    /// The log offset that the replica must reach to join the in-sync set, or `None` if not known yet. Writes up to
    /// this offset may have been acknowledged to clients without waiting for the replica.
    answered_to: Option<u64>,
    /// True once the primary has proposed to add this replica to the in-sync set. The proposal may already be
    /// committed.
    is_proposed: bool,
}

/// How well a replica has kept up.
#[derive(Debug, Default)]
struct Record {
    /// True from the moment that the replica falls behind until it keeps up again as a member or a candidate.
    is_late: bool,
    /// The last time at which the replica was late while the primary waited for it.
    late_at_ms: u64,
    /// The last time at which the replica became a candidate, or caught up as a member.
    returned_at_ms: Option<u64>,
    /// How long the replica must wait after `late_at_ms` before it may rejoin.
    cooldown_ms: u64,
    /// Grows while the replica is not nearly caught up, and shrinks while it is.
    slow_ms: u64,
    /// True from the moment that a member's `slow_ms` reaches its limit until it is 0 again.
    is_slow: bool,
    /// True if the replica has been connected to this primary.
    has_connected: bool,
}

impl Record {
    fn note_late(&mut self, now: u64, max_lag_ms: u64) {
        self.late_at_ms = now;
        if !std::mem::replace(&mut self.is_late, true) {
            let is_relapse = self
                .returned_at_ms
                .is_some_and(|at| now < at + RELAPSE_FACTOR * max_lag_ms);
            let longer = (2 * self.cooldown_ms).clamp(2 * max_lag_ms, MAX_COOLDOWN_FACTOR * max_lag_ms);
            self.cooldown_ms = if is_relapse { longer } else { 0 };
        }
    }

    fn note_on_time(&mut self, now: u64) {
        if std::mem::take(&mut self.is_late) {
            self.returned_at_ms = Some(now);
        }
    }

    fn note_pace(&mut self, is_close: bool, is_member: bool, passed_ms: u64, max_lag_ms: u64) {
        let limit_ms = SLOW_FACTOR * max_lag_ms;
        self.slow_ms = match is_close {
            true => self.slow_ms.saturating_sub(passed_ms / RECOVERY_DIVISOR),
            // The time that a replica needs to catch up after an outage does not make it slow.
            false if is_member || self.is_slow => (self.slow_ms + passed_ms).min(limit_ms),
            false => self.slow_ms,
        };
        self.is_slow = self.slow_ms >= limit_ms || (self.is_slow && self.slow_ms > 0);
    }
}

/// The state machine that decides membership of the in-sync set.
#[derive(Debug, Default)]
pub struct Rule {
    /// `clock_ms` is the caller's clock at the last call to `step`. `now_ms` is the time elapsed since the first call,
    /// excluding long pauses of the process and skipped time. Both are in ms.
    clock_ms: Option<u64>,
    now_ms: u64,
    /// Samples of (time, log end offset), oldest first.
    past: VecDeque<(u64, u64)>,
    candidates: BTreeMap<NodeId, Candidate>,
    records: BTreeMap<NodeId, Record>,
    /// The late members that stay in the set because of `min-in-sync-replicas`.
    overdue: Vec<NodeId>,
}

impl Rule {
    /// Decides which of `replicas` should join or leave the in-sync set. The interval between calls must be much
    /// shorter than `replica-lag-max`. `clock_ms` is the monotonic time. `end` is the log offset at which the last data
    /// change ends.
    pub fn step(&mut self, clock_ms: u64, end: u64, limits: InSyncLimits, replicas: &[Replica]) -> Due {
        let InSyncLimits { max_lag_ms, least } = limits;
        let passed = clock_ms.saturating_sub(self.clock_ms.replace(clock_ms).unwrap_or(clock_ms));
        let passed = passed.min(MAX_STEP_MS);
        self.now_ms += passed;
        let now = self.now_ms;
        if self.past.back().is_some_and(|(at, _)| *at == now) {
            self.past.pop_back();
        }
        self.past.push_back((now, end));
        while self.past.get(1).is_some_and(|(at, _)| at + max_lag_ms <= now) {
            self.past.pop_front();
        }
        // Compute two thresholds for a replica's offset. Below `required_offset`, the replica lags too much. At `close`
        // or above, the replica has nearly caught up.
        let required_offset = self.end_before(max_lag_ms).unwrap_or(0);
        let close = self.end_before(max_lag_ms / CLOSE_LAG_DIVISOR);
        let tolerable = self.end_before(max_lag_ms * NEEDED_LAG_FACTOR / CLOSE_LAG_DIVISOR);
        let oldest = self.past.front().map_or(end, |(_, end)| *end);
        // A replica that was proposed for the in-sync set stays in `candidates` even after it has joined. Suppose that
        // the replica is removed later, and a delayed duplicate of the proposal then adds it again. That is safe only
        // if the primary has kept waiting for the replica's acknowledgements, as it does for every candidate.
        self.candidates.retain(|node, candidate| {
            replicas
                .iter()
                .any(|r| r.node == *node && (candidate.is_proposed || !r.is_member))
        });
        self.records
            .retain(|node, _| replicas.iter().any(|r| r.node == *node));

        let mut due = Due::default();
        let is_late = |replica: &Replica, record: &Record| {
            // A replica whose connection has closed is probably gone, so writers wait less for it.
            let has_left = record.has_connected && !replica.is_connected;
            replica.acked
                < if has_left {
                    close.unwrap_or(0)
                } else {
                    required_offset
                }
        };
        // The members in the order in which they are kept: late ones last, and before them the unwanted ones.
        let mut members = Vec::new();
        for replica in replicas {
            let record = self.records.entry(replica.node).or_default();
            record.has_connected |= replica.is_connected;
            let is_close = replica.acked >= close.unwrap_or(0);
            record.note_pace(is_close, replica.is_member, passed, max_lag_ms);
            if replica.is_member {
                let is_late = is_late(replica, record);
                match is_late {
                    true => record.note_late(now, max_lag_ms),
                    false => record.note_on_time(now),
                }
                members.push((
                    is_late,
                    replica.declines_promotion,
                    record.is_slow,
                    Reverse(replica.acked),
                    replica.node,
                ));
            }
        }
        members.sort_unstable();
        self.overdue.clear();
        let mut on_time = 0;
        for (kept, (is_late, declines_promotion, is_slow, _, node)) in members.into_iter().enumerate() {
            // The only member stays although it is slow, because it is the only second copy.
            if kept >= least && (is_late || declines_promotion || (is_slow && kept > 0)) {
                due.remove.push(node);
            } else if is_late {
                self.overdue.push(node);
            } else {
                on_time += 1;
            }
        }

        for replica in replicas.iter().filter(|replica| !replica.is_member) {
            let Replica { node, acked, .. } = *replica;
            let record = self.records.entry(node).or_default();
            let is_needed = on_time < least.max(1);
            let is_wanted =
                (on_time < least || !replica.declines_promotion) && (is_needed || !record.is_slow);
            if let Some(candidate) = self.candidates.get_mut(&node) {
                let has_all = candidate.answered_to.is_some_and(|offset| acked >= offset);
                let is_late = is_late(replica, record) || (!has_all && now - candidate.since_ms > max_lag_ms);
                if is_late {
                    record.note_late(now, max_lag_ms);
                }
                if is_late || !is_wanted {
                    if candidate.is_proposed {
                        due.remove.push(node);
                    } else {
                        self.candidates.remove(&node);
                    }
                } else if has_all && replica.is_connected {
                    candidate.is_proposed = true;
                    due.add.push(node);
                }
                continue;
            }
            let (offset, cooldown_ms) = match is_needed {
                true => (
                    tolerable,
                    record.cooldown_ms.min(NEEDED_COOLDOWN_FACTOR * max_lag_ms),
                ),
                false => (close, record.cooldown_ms),
            };
            let has_caught_up = replica.is_connected && acked >= offset.unwrap_or(oldest);
            if is_wanted && has_caught_up && now >= record.late_at_ms + cooldown_ms {
                record.note_on_time(now);
                let candidate = Candidate {
                    since_ms: now,
                    answered_to: None,
                    is_proposed: false,
                };
                self.candidates.insert(node, candidate);
            }
        }
        due
    }

    /// Leaves the time from the last [`Self::step`] until `clock_ms` out of every replica's lag.
    pub fn skip_to(&mut self, clock_ms: u64) {
        self.clock_ms = Some(clock_ms);
    }

    /// Returns the members that are late, but stay in the set because of `min-in-sync-replicas`. The primary must
    /// refuse writes unless enough other members remain.
    pub fn overdue(&self) -> &[NodeId] {
        &self.overdue
    }

    /// Returns the replicas that are always slow. They are members only while no other replica can be.
    pub fn slow(&self) -> impl Iterator<Item = NodeId> + '_ {
        let slow = self
            .records
            .iter()
            .filter(|(_, record)| record.is_slow && !record.is_late);
        slow.map(|(node, _)| *node)
    }

    /// Returns the replicas that are about to join the in-sync set. The primary already waits for their
    /// acknowledgements before it replies to clients.
    pub fn candidates(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.candidates.keys().copied()
    }

    /// Sets the log offset that new candidates must reach to join the in-sync set. Before these replicas became
    /// candidates, the primary answered writes without waiting for them. `answered_to` must be at or after the end of
    /// all those writes.
    pub fn note_answered(&mut self, answered_to: u64) {
        for candidate in self.candidates.values_mut() {
            candidate.answered_to.get_or_insert(answered_to);
        }
    }

    /// Records that the removal of these replicas from the set has been committed.
    pub fn removed(&mut self, nodes: &[NodeId]) {
        self.candidates.retain(|node, _| !nodes.contains(node));
    }

    /// Returns the offset at which the log ended `ago_ms` milliseconds ago, or `None` if no sample is that old.
    fn end_before(&self, ago_ms: u64) -> Option<u64> {
        let mut newest_first = self.past.iter().rev();
        let found = newest_first.find(|(at, _)| at + ago_ms <= self.now_ms);
        found.map(|(_, end)| *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG_MS: u64 = 500;
    const STEP_MS: u64 = 50;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 20])
    }

    /// A node group with one replica, driven by a manual clock.
    struct Run {
        rule: Rule,
        clock_ms: u64,
        end: u64,
        replica: Replica,
        least: usize,
        /// True if the group has a second member, which is always caught up.
        has_fast_member: bool,
    }

    impl Run {
        fn new(is_member: bool) -> Self {
            Self {
                rule: Rule::default(),
                clock_ms: 10_000,
                end: 1000,
                least: 0,
                has_fast_member: false,
                replica: Replica {
                    node: node(1),
                    acked: 1000,
                    is_connected: true,
                    is_member,
                    declines_promotion: false,
                },
            }
        }

        fn step(&mut self) -> Due {
            self.clock_ms += STEP_MS;
            let fast = Replica {
                node: node(2),
                acked: self.end,
                is_connected: true,
                is_member: true,
                declines_promotion: false,
            };
            let replicas = [self.replica, fast];
            let limits = InSyncLimits {
                max_lag_ms: LAG_MS,
                least: self.least,
            };
            self.rule.step(
                self.clock_ms,
                self.end,
                limits,
                &replicas[..=usize::from(self.has_fast_member)],
            )
        }

        /// Makes the replica miss a write until it is removed. Returns how long it then needs to rejoin, in ms.
        fn fall_behind_and_rejoin(&mut self) -> u64 {
            self.end += 1;
            assert_eq!(self.until_due().1.remove, [node(1)]);
            self.rule.removed(&[node(1)]);
            (self.replica.is_member, self.replica.acked) = (false, self.end);
            let (after, due) = self.until_due();
            assert_eq!(due.add, [node(1)]);
            self.replica.is_member = true;
            after
        }

        /// Runs one period of 500 ms under load, in which the replica acknowledges only during 100 ms.
        fn run_throttled(&mut self) -> Due {
            let mut last = Due::default();
            for step in 0..10 {
                self.end += 1;
                if step < 2 {
                    self.replica.acked = self.end;
                }
                last = self.step();
            }
            last
        }

        /// Calls `step` until the rule asks for a change to the in-sync set. Returns the elapsed time in ms, and that
        /// change.
        fn until_due(&mut self) -> (u64, Due) {
            let begin = self.clock_ms;
            for _ in 0..1000 {
                let due = self.step();
                self.rule.note_answered(self.end);
                if !due.is_empty() {
                    return (self.clock_ms - begin, due);
                }
            }
            (u64::MAX, Due::default())
        }
    }

    #[test]
    fn a_member_is_removed_when_it_does_not_acknowledge_in_time() {
        let mut run = Run::new(true);
        assert_eq!(run.until_due().0, u64::MAX, "it has everything");
        run.end += 1;
        let (after, due) = run.until_due();
        assert_eq!(due.remove, [node(1)]);
        assert!((LAG_MS..=LAG_MS + 2 * STEP_MS).contains(&after), "{after}");
        assert_eq!(run.step().remove, [node(1)], "until it is agreed on");
    }

    #[test]
    fn skipped_time_is_no_lag_and_takes_no_memory() {
        let mut run = Run::new(true);
        run.step();
        for _ in 0..1000 {
            run.end += 1;
            run.rule.skip_to(run.clock_ms + STEP_MS);
            assert!(run.step().is_empty());
        }
        assert_eq!(run.rule.past.len(), 1);
        assert_eq!(run.until_due().0, LAG_MS);
    }

    #[test]
    fn a_member_under_load_stays_while_each_write_is_acknowledged_in_time() {
        let mut run = Run::new(true);
        for _ in 0..200 {
            run.replica.acked = run.end;
            run.end += 100;
            assert!(run.step().is_empty());
        }
    }

    #[test]
    fn caught_up_member_stays_while_disconnected() {
        let mut run = Run::new(true);
        run.replica.is_connected = false;
        assert_eq!(run.until_due().0, u64::MAX);
    }

    #[test]
    fn process_pause_removes_no_replica() {
        let mut run = Run::new(true);
        run.step();
        run.end += 1;
        run.step();
        run.clock_ms += 60_000;
        assert!(run.step().is_empty());
        run.replica.acked = run.end;
        assert_eq!(run.until_due().0, u64::MAX);
    }

    #[test]
    fn a_replica_is_waited_for_before_it_becomes_a_member() {
        let mut run = Run::new(false);
        while run.rule.candidates().next().is_none() {
            assert!(run.step().is_empty());
        }
        assert!(run.step().is_empty(), "the replica may lack acknowledged writes");
        run.end += 10;
        run.rule.note_answered(run.end);
        run.end += 10;
        assert!(run.step().is_empty(), "it lacks writes that were answered");
        run.replica.acked = run.end - 10;
        assert_eq!(run.step().add, [node(1)]);
        run.replica.is_member = true;
        assert!(run.step().is_empty());
        assert_eq!(run.rule.candidates().count(), 1, "until its removal is agreed on");
    }

    #[test]
    fn a_candidate_that_stops_is_waited_for_no_longer_than_a_member() {
        let mut run = Run::new(false);
        while run.rule.candidates().next().is_none() {
            run.step();
        }
        run.end += 10;
        run.rule.note_answered(run.end);
        let begin = run.clock_ms;
        while run.rule.candidates().next().is_some() {
            assert!(
                run.step().is_empty(),
                "nothing was proposed, so nothing is to be undone"
            );
        }
        assert!(run.clock_ms - begin <= LAG_MS + 2 * STEP_MS);
    }

    #[test]
    fn only_a_replica_that_keeps_falling_behind_waits_before_it_rejoins() {
        let mut run = Run::new(true);
        run.has_fast_member = true;
        assert!(run.fall_behind_and_rejoin() <= 2 * STEP_MS);
        let waits = [0; 3].map(|_| run.fall_behind_and_rejoin());
        assert!(
            waits[0] >= 2 * LAG_MS && waits[1] >= 4 * LAG_MS && waits[2] >= 8 * LAG_MS,
            "{waits:?}"
        );
        assert_eq!(run.until_due().0, u64::MAX, "a long quiet period");
        assert!(run.fall_behind_and_rejoin() <= 2 * STEP_MS);
    }

    #[test]
    fn the_only_replica_never_waits_long() {
        let mut run = Run::new(true);
        assert!(
            (0..9).all(|_| run.fall_behind_and_rejoin() <= NEEDED_COOLDOWN_FACTOR * LAG_MS + 2 * STEP_MS)
        );
    }

    #[test]
    fn an_always_slow_replica_leaves_unless_it_is_the_only_member() {
        let mut run = Run::new(true);
        assert!((0..50).all(|_| run.run_throttled().is_empty()));
        assert_eq!(Vec::from_iter(run.rule.slow()), [node(1)]);
        run.has_fast_member = true;
        assert_eq!(run.run_throttled().remove, [node(1)]);
        run.replica.is_member = false;
        for _ in 0..200 {
            run.run_throttled();
            assert_eq!(run.rule.candidates().count(), 0);
        }
        run.replica.acked = run.end;
        assert_eq!(run.until_due().1.add, [node(1)]);
        assert_eq!(run.rule.slow().count(), 0);
    }

    #[test]
    fn the_last_required_member_stays_promotable() {
        let mut run = Run::new(true);
        run.least = 1;
        run.end += 1;
        assert_eq!(run.until_due().0, u64::MAX);
        assert_eq!(run.rule.overdue(), [node(1)]);
        run.has_fast_member = true;
        assert_eq!(run.step().remove, [node(1)]);
        assert_eq!(run.rule.overdue(), []);
    }

    #[test]
    fn a_replica_that_declines_promotion_is_a_member_only_if_it_is_required() {
        let mut run = Run::new(true);
        run.replica.declines_promotion = true;
        assert_eq!(run.step().remove, [node(1)]);
        run.replica.is_member = false;
        assert_eq!(run.until_due().0, u64::MAX);
        run.least = 1;
        assert_eq!(run.until_due().1.add, [node(1)]);
        run.replica.is_member = true;
        assert_eq!(run.until_due().0, u64::MAX);
    }

    #[test]
    fn writers_wait_only_briefly_for_a_closed_connection() {
        let mut run = Run::new(true);
        run.step();
        run.replica.is_connected = false;
        run.end += 1;
        assert!(run.until_due().0 <= LAG_MS / CLOSE_LAG_DIVISOR + STEP_MS);
    }

    #[test]
    fn possible_member_is_awaited_until_its_removal_commits() {
        let mut run = Run::new(false);
        assert_eq!(run.until_due().1.add, [node(1)]);
        run.end += 10;
        while run.step().remove.is_empty() {}
        assert_eq!(run.rule.candidates().count(), 1);
        run.rule.removed(&[node(1)]);
        assert_eq!(run.rule.candidates().count(), 0);
    }

    #[test]
    fn lagging_replica_is_not_a_candidate() {
        let mut run = Run::new(false);
        for _ in 0..100 {
            run.end += 100;
            run.replica.acked = run.end - 1000;
            assert!(run.step().is_empty());
            assert_eq!(run.rule.candidates().count(), 0);
        }
    }
}
