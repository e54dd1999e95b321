//! Checks that the commands of a pipeline take effect once and in order, also across shards.
//!
//! Each client has a counter in every test slot. A *round* is a pipeline that increments and reads them in the order of
//! the slots, so each reply must be the round's number. Other clients read the counters in the opposite order, and must
//! never find one behind the one that they read before. After an interrupted round, the client takes new counters.
//!
//! Must not know: faults.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::calls::{GROUP_SLOTS, key, words};
use crate::history::ObjectId;
use crate::reply::Reply;

/// A function that sends commands at once. It returns `None` if a reply is missing.
pub(crate) trait SendPipeline: FnOnce(&[Vec<String>]) -> Option<Vec<Reply>> {}

impl<F: FnOnce(&[Vec<String>]) -> Option<Vec<Reply>>> SendPipeline for F {}

/// The rounds of all clients.
pub(crate) struct Pipelines {
    state: Mutex<PipelineState>,
    /// Others may see the writes of a round that takes this long, and lose sight of them again.
    dirty_after: Option<Duration>,
}

#[derive(Default)]
struct PipelineState {
    /// Each client's last complete round.
    rounds: Vec<Round>,
    /// The rounds whose order is not promised.
    interrupted: HashSet<Round>,
    /// The rounds that a reader saw out of order, with what it read.
    overtaken: Vec<(Round, Vec<u64>)>,
    wrong_replies: Vec<String>,
    completed: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Round {
    /// The number in the names of the counters.
    counters: u64,
    number: u64,
}

impl Pipelines {
    pub fn new(clients: usize, dirty_after: Option<Duration>) -> Self {
        let rounds = (0..clients as u64).map(|counters| Round { counters, number: 0 });
        Self {
            state: Mutex::new(PipelineState {
                rounds: rounds.collect(),
                ..PipelineState::default()
            }),
            dirty_after,
        }
    }

    /// Numbers the counters from `first` on, so that they differ from those of earlier rounds.
    #[must_use]
    pub fn starting_at(self, first: u64) -> Self {
        self.lock()
            .rounds
            .iter_mut()
            .for_each(|round| round.counters += first);
        self
    }

    /// Runs the next round of client number `writer`.
    pub fn write(&self, writer: usize, send: impl SendPipeline) {
        let last = self.lock().rounds[writer];
        let mut commands = Vec::from_iter(
            keys(last).flat_map(|key| [words(&format!("INCR {key}")), words(&format!("GET {key}"))]),
        );
        if last.number % 2 == 1 {
            // A long run of writes travels as a batch.
            let passes = [1, 0, 0, 0, 0].into_iter();
            commands = passes
                .flat_map(|by| keys(last).map(move |key| words(&format!("INCRBY {key} {by}"))))
                .collect();
        }
        let started = Instant::now();
        let values = numbers(send, &commands);
        let is_dirty = self.dirty_after.is_some_and(|limit| started.elapsed() >= limit);
        self.lock().end_round(writer, values, is_dirty);
    }

    /// Reads the counters of client number `writer`.
    pub fn read(&self, writer: usize, send: impl SendPipeline) {
        let last = self.lock().rounds[writer];
        let commands = keys(last).rev().map(|key| words(&format!("GET {key}")));
        if let Some(values) = numbers(send, &Vec::from_iter(commands)) {
            self.lock().note_read(last.counters, values);
        }
    }

    /// Returns the number of complete rounds, and a line for each violation.
    pub fn finish(&self) -> (usize, Vec<String>) {
        let state = self.lock();
        (state.completed, state.violations())
    }

    fn lock(&self) -> MutexGuard<'_, PipelineState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PipelineState {
    fn end_round(&mut self, writer: usize, values: Option<Vec<u64>>, is_dirty: bool) {
        self.rounds[writer].number += 1;
        let round = self.rounds[writer];
        if values.is_none() || is_dirty {
            self.interrupted.insert(round);
        }
        match values {
            Some(values) if values.iter().all(|value| *value == round.number) => return self.completed += 1,
            Some(values) => self.wrong_replies.push(format!("{round:?} got {values:?}")),
            None => {}
        }
        self.rounds[writer] = Round {
            counters: round.counters + self.rounds.len() as u64,
            number: 0,
        };
    }

    fn note_read(&mut self, counters: u64, values: Vec<u64>) {
        if let Some(&[number, _]) = values.windows(2).find(|pair| pair[1] < pair[0]) {
            self.overtaken.push((Round { counters, number }, values));
        }
    }

    fn violations(&self) -> Vec<String> {
        let promised = self
            .overtaken
            .iter()
            .filter(|(round, _)| !self.interrupted.contains(round));
        promised
            .map(|(round, values)| format!("{round:?} was read backwards as {values:?}"))
            .chain(self.wrong_replies.iter().cloned())
            .collect()
    }
}

fn keys(round: Round) -> impl DoubleEndedIterator<Item = String> {
    let number = round.counters;
    (0..GROUP_SLOTS.len()).map(move |group| key("ordered", ObjectId { group, number }))
}

/// Sends a pipeline. Returns its replies as numbers, or `None` if it was interrupted.
fn numbers(send: impl SendPipeline, commands: &[Vec<String>]) -> Option<Vec<u64>> {
    let number = |reply: &Reply| {
        let value = reply.integer().or_else(|| reply.text()?.parse().ok());
        (!reply.is_error()).then(|| value.unwrap_or(0) as u64)
    };
    send(commands)?.iter().map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_overtaken_commands_are_found() {
        let pipelines = Pipelines::new(2, None);
        let mut state = pipelines.lock();
        state.end_round(0, Some(vec![1, 1]), false);
        state.note_read(0, vec![0, 1]);
        state.note_read(0, vec![2, 1]);
        state.end_round(0, None, false);
        assert_eq!(state.violations().len(), 0);
        state.note_read(0, vec![1, 0]);
        assert_eq!(state.violations().len(), 1);
        state.end_round(1, Some(vec![1, 2]), false);
        assert_eq!(state.violations().len(), 2);
    }
}
