//! Decides which replicas belong to the in-sync set. The decision depends on how quickly each replica acknowledges the
//! log.
//!
//! ```text
//! outside --(nearly caught up)--> candidate --(has all earlier answered writes)--> entry "add"    --> member
//! member  --(has not acknowledged for `replica-lag-max`)-------------------------> entry "remove" --> outside
//! ```
//!
//! The primary answers a client's write only after all members and all candidates have acknowledged it. So from the
//! moment that a replica becomes a candidate, no write is answered without it. Once the candidate also has the writes
//! that were answered earlier, the primary proposes to make it a member. The primary keeps waiting for a member until
//! the entry that removes the member is committed.
//!
//! The logic is deterministic, because the caller passes in all times and offsets. Must not know: connections, how
//! nodes agree.

use std::collections::{BTreeMap, VecDeque};

use holdfast_topology::NodeId;

/// Maximum time step, in ms. A longer gap between two calls to `step` is reduced to this value. Otherwise, suspending
/// the primary's process would make the replicas appear to lag.
const MAX_STEP_MS: u64 = 100;
/// A replica that fell behind may rejoin the in-sync set only after a delay of `COOLDOWN_FACTOR` * `replica-lag-max`.
const COOLDOWN_FACTOR: u64 = 4;
/// A replica may become a candidate for the in-sync set once its lag is at most `replica-lag-max` /
/// `CANDIDATE_LAG_DIVISOR`.
const CANDIDATE_LAG_DIVISOR: u64 = 5;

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
}

/// A change to the in-sync set that should be proposed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// Replicas to add to the in-sync set. They have every write that was acknowledged to clients.
    pub add: Vec<NodeId>,
    /// Replicas to remove from the in-sync set because they lag too much.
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

/// The state machine that decides membership of the in-sync set.
#[derive(Debug, Default)]
pub struct Rule {
    /// `clock_ms` is the caller's clock at the last call to `step`. `now_ms` is the time elapsed since the first call,
    /// excluding long pauses of the process. Both are in ms.
    clock_ms: Option<u64>,
    now_ms: u64,
    /// Samples of (time, log end offset), oldest first.
    past: VecDeque<(u64, u64)>,
    candidates: BTreeMap<NodeId, Candidate>,
    /// For each replica that fell behind, the earliest time at which it may start rejoining the in-sync set.
    cooldowns: BTreeMap<NodeId, u64>,
}

impl Rule {
    /// Decides which of `replicas` should join or leave the in-sync set. The interval between calls must be much
    /// shorter than `max_lag_ms`. `clock_ms` is the monotonic time. `end` is the log offset at which the last data
    /// change ends.
    pub fn step(&mut self, clock_ms: u64, end: u64, max_lag_ms: u64, replicas: &[Replica]) -> Due {
        let passed = clock_ms.saturating_sub(self.clock_ms.replace(clock_ms).unwrap_or(clock_ms));
        self.now_ms += passed.min(MAX_STEP_MS);
        let now = self.now_ms;
        self.past.push_back((now, end));
        while self.past.get(1).is_some_and(|(at, _)| at + max_lag_ms <= now) {
            self.past.pop_front();
        }
        // Compute two thresholds for a replica's offset. Below `required_offset`, the replica lags too much. At `close`
        // or above, the replica has nearly caught up.
        let required_offset = self.end_before(max_lag_ms).unwrap_or(0);
        let close = self.end_before(max_lag_ms / CANDIDATE_LAG_DIVISOR);
        // A replica that was proposed for the in-sync set stays in `candidates` even after it has joined. Suppose that
        // the replica is removed later, and a delayed duplicate of the proposal then adds it again. That is safe only
        // if the primary has kept waiting for the replica's acknowledgements, as it does for every candidate.
        self.candidates.retain(|node, candidate| {
            replicas
                .iter()
                .any(|r| r.node == *node && (candidate.is_proposed || !r.is_member))
        });
        self.cooldowns.retain(|_, until| *until > now);

        let mut due = Due::default();
        for replica in replicas {
            let Replica { node, acked, .. } = *replica;
            let cooldown_end = now + COOLDOWN_FACTOR * max_lag_ms;
            if replica.is_member {
                if acked < required_offset {
                    due.remove.push(node);
                    self.cooldowns.insert(node, cooldown_end);
                }
            } else if let Some(candidate) = self.candidates.get_mut(&node) {
                let has_all = candidate.answered_to.is_some_and(|offset| acked >= offset);
                let is_late = !has_all && now - candidate.since_ms > max_lag_ms;
                if acked < required_offset || is_late {
                    self.cooldowns.insert(node, cooldown_end);
                    if candidate.is_proposed {
                        due.remove.push(node);
                    } else {
                        self.candidates.remove(&node);
                    }
                } else if has_all && replica.is_connected {
                    candidate.is_proposed = true;
                    due.add.push(node);
                }
            } else if replica.is_connected
                && !self.cooldowns.contains_key(&node)
                && close.is_some_and(|offset| acked >= offset)
            {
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
    }

    impl Run {
        fn new(is_member: bool) -> Self {
            Self {
                rule: Rule::default(),
                clock_ms: 10_000,
                end: 1000,
                replica: Replica {
                    node: node(1),
                    acked: 1000,
                    is_connected: true,
                    is_member,
                },
            }
        }

        fn step(&mut self) -> Due {
            self.clock_ms += STEP_MS;
            self.rule.step(self.clock_ms, self.end, LAG_MS, &[self.replica])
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
        run.replica.acked = run.end;
        let begin = run.clock_ms;
        while run.rule.candidates().next().is_none() {
            run.step();
        }
        assert!(
            run.clock_ms - begin > (COOLDOWN_FACTOR - 1) * LAG_MS,
            "there is no immediate retry"
        );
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
