//! Checks queues for the four violations defined by Henzinger, Sezgin and Vafeiadis:
//!
//! - A value is popped but was never pushed.
//! - A value is popped twice.
//! - Values are popped out of order.
//! - A pop returns nothing although the queue was never empty during the call.
//!
//! If a pop's outcome is unknown, the pop may have removed a value. The check therefore tolerates one missing value for
//! each such pop.

use std::collections::BTreeMap;

use super::AnomalyKind::{Lost, Phantom, Reordered, Repeated, Stale};
use super::ClientOperation::{Pop, Push};
use super::{Anomaly, IndexedCall, RecordedCall, by_object};

pub(super) fn check(history: &[RecordedCall]) -> Vec<Anomaly> {
    let queues = by_object(history, |operation| matches!(operation, Push(..) | Pop(..)));
    queues.flat_map(|calls| check_queue(&calls)).collect()
}

fn check_queue(calls: &[IndexedCall<'_>]) -> Vec<Anomaly> {
    let mut found = Vec::new();
    let mut pushes = BTreeMap::new();
    for &(index, call) in calls {
        if let Push(_, value) = call.operation {
            pushes.insert(value, (index, call));
        }
    }
    let mut remaining = pushes.clone();
    let (mut pairs, mut empty_pops, mut unknown_pops) = (Vec::new(), Vec::new(), Vec::new());
    for &(index, pop) in calls {
        let Pop(_, value) = pop.operation else { continue };
        match value {
            _ if !pop.is_answered() => unknown_pops.push(pop.start_us),
            None => empty_pops.push((index, pop)),
            Some(value) => match remaining.remove(&value) {
                Some((_, push)) if !pop.precedes(push) => pairs.push((push, pop, index)),
                None if pushes.contains_key(&value) => found.push(Repeated.at(index)),
                Some(_) | None => found.push(Phantom.at(index)),
            },
        }
    }
    pairs.sort_by_key(|(push, ..)| push.deadline_us());
    for (push, pop, index) in &pairs {
        if pairs
            .iter()
            .any(|(other_push, other_pop, _)| other_push.precedes(push) && pop.precedes(other_pop))
        {
            found.push(Reordered.at(*index));
        }
    }
    for (index, empty) in &empty_pops {
        let mut filled_until_us = empty.start_us;
        for (push, pop, _) in &pairs {
            if push.deadline_us() < filled_until_us {
                filled_until_us = filled_until_us.max(pop.start_us);
            }
        }
        found.extend((filled_until_us > empty.end_us).then(|| Stale.at(*index)));
    }
    // Find lost values. A value is lost if no pop returned it and some pop skipped it. A pop skipped the value if it
    // ran after the push and either found the queue empty or returned a newer value.
    let gone = remaining.values().filter_map(|(index, push)| {
        let by_empty = empty_pops
            .iter()
            .map(|(_, pop)| *pop)
            .filter(|pop| push.precedes(pop));
        let by_later = pairs
            .iter()
            .filter(|(later, ..)| push.precedes(later))
            .map(|(_, pop, _)| *pop);
        Some((by_empty.chain(by_later).map(|pop| pop.end_us).min()?, *index))
    });
    found.extend(unexplained(gone.collect(), unknown_pops));
    found
}

/// Returns a `Lost` anomaly for each missing value that cannot be explained. A pop whose outcome is unknown explains
/// one missing value, if the pop started before the value went missing.
fn unexplained(mut gone: Vec<(u64, usize)>, mut pop_starts_us: Vec<u64>) -> Vec<Anomaly> {
    gone.sort_unstable();
    pop_starts_us.sort_unstable();
    let mut starts_us = pop_starts_us.into_iter().peekable();
    gone.retain(|(gone_us, _)| starts_us.next_if(|start_us| start_us <= gone_us).is_none());
    gone.into_iter().map(|(_, push)| Lost.at(push)).collect()
}
