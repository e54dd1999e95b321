//! Checks transactions on append-only lists for strict serializability, like Jepsen's Elle checker.
//!
//! The final read of a list reveals the order in which values were appended. Every other read must return a prefix of
//! that final list. The checker derives the dependencies between transactions from the append order. It then builds a
//! graph from these dependencies and the real-time order of the calls. A cycle in that graph is an anomaly.

use std::collections::{HashMap, HashSet};

use super::AnomalyKind::{Lost, Phantom, Reordered, Repeated, Stale, Torn, Vanished};
use super::{Anomaly, CallOutcome, ClientOperation, ListStep, ObjectId, RecordedCall, graph};

pub(super) fn check(history: &[RecordedCall]) -> Vec<Anomaly> {
    let mut checker = ListChecker::new(history);
    checker.check_final_reads();
    for index in 0..history.len() {
        checker.check_appends(index);
        checker.check_reads(index);
    }
    checker.check_cycles();
    checker.found
}

#[derive(Default)]
struct ListChecker<'h> {
    history: &'h [RecordedCall],
    /// Index of the call that appended each value. Failed calls are excluded.
    writers: HashMap<(ObjectId, u64), usize>,
    /// The final read of each list, as a call index and the values returned. The final read is the one that started
    /// last.
    final_reads: HashMap<ObjectId, (usize, &'h [u64])>,
    /// The index of each value in its list, according to the final read of that list.
    positions: HashMap<(ObjectId, u64), usize>,
    /// Pairs of (earlier call, later call). An append of `x` must precede two kinds of call: the next append to the
    /// same list, and every read that returns `x` as the last element.
    dependencies: Vec<(usize, usize)>,
    /// Edges from a read to the first append that it did not see.
    anti_dependencies: Vec<(usize, usize)>,
    found: Vec<Anomaly>,
}

impl<'h> ListChecker<'h> {
    fn new(history: &'h [RecordedCall]) -> Self {
        let mut checker = Self {
            history,
            ..Self::default()
        };
        for (index, call) in history.iter().enumerate() {
            for step in steps(call) {
                match step {
                    ListStep::Append(list, value) => {
                        checker.writers.insert((*list, *value), index);
                    }
                    ListStep::Read(list, values) if call.is_answered() => {
                        let last = checker.final_reads.entry(*list).or_insert((index, values));
                        if history[last.0].start_us <= call.start_us {
                            *last = (index, values);
                        }
                    }
                    ListStep::Read(..) => {}
                }
            }
        }
        checker
    }

    fn check_final_reads(&mut self) {
        for (&list, &(reader, values)) in &self.final_reads {
            let mut previous = None;
            for (position, &value) in values.iter().enumerate() {
                let is_repeated = self.positions.insert((list, value), position).is_some();
                match self.writers.get(&(list, value)) {
                    None => self.found.push(Phantom.at(reader)),
                    Some(&writer) if is_repeated => self.found.push(Repeated.at(writer)),
                    Some(&writer) => {
                        self.dependencies
                            .extend(previous.replace(writer).map(|before| (before, writer)));
                    }
                }
            }
        }
    }

    /// Checks that the final lists contain all values that a call appended, in the same order. A call with an unknown
    /// outcome may never have run, so the lists may instead contain none of its values.
    fn check_appends(&mut self, index: usize) {
        let call = &self.history[index];
        let mut kept = HashMap::new();
        let mut missed_by = Vec::new();
        for step in steps(call) {
            let ListStep::Append(list, value) = *step else {
                continue;
            };
            match self.positions.get(&(list, value)) {
                Some(position) if kept.insert(list, position) > Some(position) => {
                    self.found.push(Reordered.at(index));
                }
                Some(_) => {}
                None => missed_by.extend(self.final_reads.get(&list).map(|(reader, _)| *reader)),
            }
        }
        for reader in missed_by {
            if call.precedes(&self.history[reader]) {
                self.found
                    .push(if kept.is_empty() { Lost } else { Torn }.at(index));
            } else {
                self.anti_dependencies.push((reader, index));
            }
        }
    }

    fn check_reads(&mut self, index: usize) {
        let call = &self.history[index];
        if !call.is_answered() {
            return;
        }
        for (at, step) in steps(call).iter().enumerate() {
            let ListStep::Read(list, values) = step else {
                continue;
            };
            // A read inside a transaction must see that transaction's earlier appends, but not its later appends.
            let contradicts = |(other_at, other): (usize, &ListStep)| matches!(other, ListStep::Append(to, value) if to == list && values.contains(value) != (other_at < at));
            if steps(call).iter().enumerate().any(contradicts) {
                self.found.push(Torn.at(index));
            }
            self.check_read(index, *list, values);
        }
    }

    fn check_read(&mut self, reader: usize, list: ObjectId, values: &[u64]) {
        let (_, order) = self.final_reads[&list];
        let writer = |value: &u64| self.writers.get(&(list, *value)).copied();
        if order.starts_with(values) {
            let (seen, missed) = (
                values.last().and_then(writer),
                order.get(values.len()).and_then(writer),
            );
            self.dependencies.extend(seen.map(|seen| (seen, reader)));
            self.anti_dependencies
                .extend(missed.map(|missed| (reader, missed)));
            return;
        }
        let kind = if values.iter().any(|value| writer(value).is_none()) {
            Phantom
        } else if values.iter().collect::<HashSet<_>>().len() < values.len() {
            Repeated
        } else if values
            .iter()
            .all(|value| self.positions.contains_key(&(list, *value)))
        {
            Reordered
        } else {
            Vanished
        };
        self.found.push(kind.at(reader));
    }

    /// Reports each dependency cycle as an anomaly. The anomaly is classified by the types of edge in the cycle.
    fn check_cycles(&mut self) {
        let real_time = real_time_edges(self.history);
        let mut reported = HashSet::new();
        for (kind, edges) in [
            (Torn, vec![&self.dependencies, &self.anti_dependencies]),
            (Reordered, vec![&self.dependencies, &real_time]),
            (
                Stale,
                vec![&self.dependencies, &self.anti_dependencies, &real_time],
            ),
        ] {
            let calls = graph::cycles(2 * self.history.len(), edges.into_iter().flatten().copied());
            let new = calls.into_iter().filter(|call| reported.insert(*call));
            self.found.extend(new.map(|call| kind.at(call)));
        }
    }
}

/// Returns edges that encode real-time order: there is a path from call A to call B if A ended before B started.
///
/// To avoid an edge for every pair of calls, the paths go through helper nodes. Node `history.len() + n` represents the
/// time of the nth reply.
fn real_time_edges(history: &[RecordedCall]) -> Vec<(usize, usize)> {
    let calls = || (0..history.len()).filter(|index| !steps(&history[*index]).is_empty());
    let mut answers: Vec<usize> = calls().filter(|index| history[*index].is_answered()).collect();
    answers.sort_by_key(|index| history[*index].end_us);
    let time = |nth: usize| history.len() + nth;
    let mut edges: Vec<_> = (1..answers.len()).map(|nth| (time(nth - 1), time(nth))).collect();
    edges.extend(answers.iter().enumerate().map(|(nth, call)| (*call, time(nth))));
    for call in calls() {
        let earlier = answers.partition_point(|other| history[*other].precedes(&history[call]));
        edges.extend(earlier.checked_sub(1).map(|nth| (time(nth), call)));
    }
    edges
}

/// Returns the list operations in a call. Returns an empty slice if the call definitely failed.
fn steps(call: &RecordedCall) -> &[ListStep] {
    if let ClientOperation::Lists(steps) = &call.operation
        && call.outcome != CallOutcome::Failed
    {
        return steps;
    }
    &[]
}
