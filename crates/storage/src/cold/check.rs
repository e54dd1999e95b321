//! Finds the keys whose values cannot be read from disk.
//!
//! Must not know: who asks, or how a value is read.

use std::collections::BTreeMap;

use super::{ColdError, ColdValue, LONG_VALUE_BYTES};
use crate::encoding::entry::Entry;
use crate::keyspace::Keyspace;

/// The number of values and nodes after which the stripe is unlocked and they are read.
const BATCH_RECORDS: usize = 64;

/// Keys with their database and the error of reading them.
pub type UnreadableKeys = BTreeMap<(u32, Box<[u8]>), ColdError>;

impl Keyspace {
    /// Reads every value on disk, without making it hot. Waits for the disk, but not with a stripe locked. Ends early
    /// when `must_stop` returns `true` for the keys found so far.
    pub fn unreadable_keys(&self, must_stop: impl Fn(&UnreadableKeys) -> bool) -> UnreadableKeys {
        let mut found = UnreadableKeys::new();
        for stripe in 0..self.stripe_count() as u16 {
            for db in 0..self.databases() {
                let mut next = Some(0);
                while let Some(mut cursor) = next.filter(|_| !must_stop(&found)) {
                    let (locked, mut records) = (self.lock_for_step(stripe), Vec::new());
                    let table = &locked.stripe_ref(stripe).dbs[db as usize].table;
                    for _ in 0..BATCH_RECORDS {
                        cursor = table.scan(cursor, |entry| add_records(entry, &mut records));
                        if cursor == 0 || records.len() >= BATCH_RECORDS {
                            break;
                        }
                    }
                    drop(locked);
                    read(&records, |key, error| _ = found.insert((db, key.into()), error));
                    next = (cursor != 0).then_some(cursor);
                }
            }
        }
        found
    }
}

fn add_records(entry: &Entry, records: &mut Vec<ColdValue>) {
    records.extend(
        entry
            .cold()
            .filter(|cold| cold.is_on_disk())
            .map(|cold| cold.to_owned()),
    );
    if let Some(nodes) = entry.value().nodes().filter(|nodes| nodes.may_have_records()) {
        records.extend(nodes.nodes_from(0).filter_map(|node| node.cold(entry.key())));
    }
}

/// Reads the records, the small ones in parallel.
fn read(records: &[ColdValue], mut report: impl FnMut(&[u8], ColdError)) {
    for batch in records.chunks(BATCH_RECORDS) {
        let values = || batch.iter().map(ColdValue::as_ref);
        let small = values().filter(|cold| cold.loaded_size() <= LONG_VALUE_BYTES);
        let _shared_with_the_loads: Vec<_> = small.filter_map(|cold| cold.start_read()).collect();
        for cold in values() {
            if let Err(error) = cold.load() {
                report(cold.key(), error);
            }
        }
    }
}
