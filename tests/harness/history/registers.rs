//! Checks registers for linearizability, using the zone algorithm of Gibbons and Korach.
//!
//! A zone consists of one write and all reads that returned its value. In any valid order, the calls of a zone are
//! adjacent. Zone A must therefore precede zone B if some call in A ends before some call in B starts. The history is
//! linearizable unless this rule requires both A before B and B before A.

use std::collections::BTreeMap;

use super::AnomalyKind::{Phantom, Stale};
use super::ClientOperation::{Read, Write};
use super::{Anomaly, IndexedCall, RecordedCall, by_object};

/// The timestamps of a zone, which consists of one write and all reads that returned its value.
#[derive(Default)]
struct ValueZone {
    written_us: u64,
    first_end_us: u64,
    /// The call that started last, as a pair of its start time in µs and its index in the history.
    last_start: (u64, usize),
}

pub(super) fn check(history: &[RecordedCall]) -> Vec<Anomaly> {
    let registers = by_object(history, |operation| matches!(operation, Write(..) | Read(..)));
    registers.flat_map(|calls| check_register(&calls)).collect()
}

fn check_register(calls: &[IndexedCall<'_>]) -> Vec<Anomaly> {
    let mut found = Vec::new();
    let mut zones = BTreeMap::from([(0, ValueZone::default())]);
    for &(index, call) in calls {
        if let Write(_, value) = call.operation {
            let zone = ValueZone {
                written_us: call.start_us,
                first_end_us: call.deadline_us(),
                last_start: (call.start_us, index),
            };
            zones.insert(value, zone);
        }
    }
    for &(index, call) in calls.iter().filter(|(_, call)| call.is_answered()) {
        let Read(_, value) = call.operation else { continue };
        match zones
            .get_mut(&value)
            .filter(|zone| zone.written_us <= call.end_us)
        {
            Some(zone) => {
                zone.first_end_us = zone.first_end_us.min(call.end_us);
                zone.last_start = zone.last_start.max((call.start_us, index));
            }
            None => found.push(Phantom.at(index)),
        }
    }
    for (value, one) in &zones {
        for (_, other) in zones.range(..value) {
            if one.first_end_us < other.last_start.0 && other.first_end_us < one.last_start.0 {
                found.push(Stale.at(one.last_start.max(other.last_start).1));
            }
        }
    }
    found
}
