//! The records of transactions in the log and in snapshots.
//!
//! ```text
//! in the log:     MULTI, any effects, PING "transaction" record, EXEC        Redis and Valkey ignore the PING
//! in a snapshot:  an aux field with the open records
//! ```
//!
//! Records are encoded with `postcard`. The MULTI block makes a record a change, which the AOF and the reply gate need.
//!
//! Must not know: what the records mean.

use std::sync::atomic::Ordering;

use holdfast_cluster_transactions::{OpenRecords, Record, TransactionId};
use holdfast_resp::encode_command;
use holdfast_storage::keyspace::Locked;

use super::Transactions;
use super::tentative::{self, Commit};
use crate::worker::Worker;

/// The name of the RDB aux field that holds the open records.
pub const RECORDS_AUX_FIELD: &str = "holdfast-transactions";

const PREFIX: &[u8] = b"transaction";

impl Transactions {
    /// Returns the open records, oldest first.
    pub fn open_records(&self) -> Vec<Record> {
        self.records.lock().iter().cloned().collect()
    }

    /// Returns the transactions that this shard has prepared, and whose decision it does not know.
    pub fn prepared_ids(&self) -> Vec<TransactionId> {
        let id_if_prepared = |record: &Record| match record {
            Record::Prepared { id, .. } => Some(*id),
            Record::Decided { .. } | Record::Closed(_) => None,
        };
        self.records.lock().iter().filter_map(id_if_prepared).collect()
    }

    /// Returns the number of open records.
    pub fn open_record_count(&self) -> usize {
        self.records.lock().iter().count()
    }

    /// Returns the content of the aux field, which is empty if no record is open. All stripes must be locked.
    pub fn save(&self) -> Vec<u8> {
        let records = self.records.lock();
        records.iter().fold(Vec::new(), |out, record| encode(record, out))
    }

    /// Like [`Self::save`], as commands for an AOF.
    pub fn save_as_commands(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for record in self.records.lock().iter() {
            encode_command(&mut out, &[b"MULTI"]);
            encode_command(&mut out, &[b"PING", &argument(record)]);
            encode_command(&mut out, &[b"EXEC"]);
        }
        out
    }

    /// Replaces the open records with the result of [`Self::save`].
    ///
    /// # Errors
    /// Returns a message if `saved` is invalid. The records are then unchanged.
    pub fn load(&self, mut saved: &[u8]) -> Result<(), String> {
        let mut loaded = OpenRecords::default();
        while !saved.is_empty() {
            let record;
            (record, saved) = postcard::take_from_bytes(saved)
                .map_err(|_| format!("the aux field {RECORDS_AUX_FIELD} is invalid"))?;
            loaded.apply(record);
        }
        if self.ignores_records {
            let is_prepared = |record: &&Record| matches!(record, Record::Prepared { .. });
            if let count @ 1.. = loaded.iter().filter(is_prepared).count() {
                tracing::warn!(
                    "The snapshot comes from a cluster, and has {count} undecided transactions over several shards. Their \
                     writes are not loaded, although other shards may have committed their parts"
                );
            }
        } else if *self.records.lock() != loaded {
            self.change_records(|records| *records = loaded);
        }
        Ok(())
    }

    /// Applies the argument of a PING in an AOF or a primary's stream. Ignores it if it is no record.
    pub(crate) fn apply(&self, argument: &[u8]) {
        if !self.ignores_records
            && let Some(record) = decode(argument)
        {
            self.change_records(|records| records.apply(record));
        }
    }

    /// Applies a record that this primary has logged. It must still have a stripe locked.
    pub(super) fn note_logged(&self, record: Record) {
        self.records.lock().apply(record);
    }

    fn change_records(&self, change: impl FnOnce(&mut OpenRecords)) {
        let mut records = self.records.lock();
        change(&mut records);
        self.note_use();
        self.generation.fetch_add(1, Ordering::SeqCst);
        drop(records);
        // The end of a load or a promotion wakes the protocol too, but DEBUG RELOAD has neither.
        if self.protocol.lock().is_some() {
            self.changed.notify();
        }
    }
}

/// Forgets all open records, and logs their end, so that the AOF does not bring them back. All stripes must be locked.
pub fn discard_all(w: &mut Worker, locked: &mut Locked<'_>) {
    let open = w.engine.transactions.open_records();
    if !open.is_empty() {
        (w.engine.transactions).change_records(|records| *records = OpenRecords::default());
    }
    for Record::Prepared { id, .. } | Record::Decided { id, .. } | Record::Closed(id) in open {
        let mut commit = Commit {
            record: Some(Record::Closed(id)),
            ..Commit::default()
        };
        let _reads_no_value = tentative::commit(w, locked, &mut commit);
    }
}

/// Returns the record in the argument of a logged PING, if it has one.
pub fn decode(argument: &[u8]) -> Option<Record> {
    postcard::from_bytes(argument.strip_prefix(PREFIX)?).ok()
}

/// Returns the argument of the PING that logs `record`.
pub(super) fn argument(record: &Record) -> Vec<u8> {
    encode(record, PREFIX.to_vec())
}

fn encode(record: &Record, mut out: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(record, &mut out).expect("a vector has room");
    out
}
