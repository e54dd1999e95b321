//! Checks each counter result against a lower and an upper bound:
//!
//! - The result must be at least as high as every result returned before the call started.
//! - The result must not exceed the number of increments started before the call ended.
//!
//! In addition, no two increments may return the same number.

use std::collections::HashMap;

use super::AnomalyKind::{Lost, Reordered, Repeated, Stale};
use super::ClientOperation::{Count, Increment};
use super::{Anomaly, IndexedCall, RecordedCall, by_object};

pub(super) fn check(history: &[RecordedCall]) -> Vec<Anomaly> {
    let counters = by_object(history, |operation| {
        matches!(operation, Increment(..) | Count(..))
    });
    counters.flat_map(|calls| check_counter(&calls)).collect()
}

fn check_counter(calls: &[IndexedCall<'_>]) -> Vec<Anomaly> {
    let mut found = Vec::new();
    let mut sums = HashMap::new();
    let all = || calls.iter().map(|(_, call)| *call);
    for &(index, call) in calls {
        let Some(value) = result(call) else { continue };
        let earlier = all().filter(|other| other.precedes(call));
        let lower = earlier.filter_map(result).max().unwrap_or(0);
        let upper = all().filter(|other| other.operation.is_write() && !call.precedes(other));
        if value > upper.count() as u64 {
            found.push(Repeated.at(index));
        }
        if !call.operation.is_write() {
            found.extend((value < lower).then(|| Stale.at(index)));
        } else if let Some(first) = sums.insert(value, index) {
            found.push(Lost.at(first));
        } else if value <= lower {
            found.push(Reordered.at(index));
        }
    }
    found
}

fn result(call: &RecordedCall) -> Option<u64> {
    let (Increment(_, value) | Count(_, value)) = call.operation else {
        return None;
    };
    call.is_answered().then_some(value)
}
