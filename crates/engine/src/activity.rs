//! Records the command that each thread is running, for the watchdog and for panic reports.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use holdfast_resp::Frame;
use holdfast_storage::user_data;

use crate::client::Clients;
use crate::registry::{CommandEntry, Registry};

/// Maximum number of key bytes shown in a report.
const KEY_BYTES: usize = 64;

/// One thread's current activity. Only that thread writes to it.
#[repr(align(128))]
#[derive(Debug, Default)]
struct ThreadActivity {
    /// Sequence number of the batch of commands that the thread is running, or 0 if the thread is idle.
    batch: AtomicU64,
    /// Id of the client that sent the batch.
    client: AtomicU64,
    /// The command's id in the registry, plus 1. The value 0 means that no command is recorded. `len` and `key` are
    /// then not valid either.
    command: AtomicUsize,
    /// Length of the key in bytes.
    len: AtomicUsize,
    /// The first bytes of the key.
    key: [AtomicU64; KEY_BYTES / 8],
}

/// The current activity of all threads.
#[derive(Debug)]
pub struct Activity {
    rows: Box<[ThreadActivity]>,
    /// Number of batches that took longer than the watchdog's `SLOW_BATCH_THRESHOLD`.
    stalls: AtomicU64,
}

impl Activity {
    /// Creates one activity record per thread. `rows` is the number of threads.
    pub fn new(rows: usize) -> Self {
        Self {
            rows: (0..rows).map(|_| ThreadActivity::default()).collect(),
            stalls: AtomicU64::new(0),
        }
    }

    /// Records which batch of commands thread `row` is running. Pass the batch's sequence number when it starts, and 0
    /// when it ends.
    #[inline]
    pub fn note_batch(&self, row: usize, batch: u64) {
        self.rows[row].batch.store(batch, Relaxed);
    }

    /// Records the client whose commands a thread is about to run.
    #[inline]
    pub fn note_client(&self, row: usize, client: u64) {
        self.rows[row].client.store(client, Relaxed);
    }

    /// Records the start of a potentially slow command.
    pub fn note_command(&self, row: usize, entry: &CommandEntry, frame: &Frame<'_>) {
        let row = &self.rows[row];
        row.command.store(0, Relaxed);
        let Some(key) = entry.likely_keys(frame.len()).next().and_then(|i| frame.get(i)) else {
            return;
        };
        row.len.store(key.len(), Relaxed);
        for (word, bytes) in row.key.iter().zip(key.chunks(8)) {
            let mut padded = [0; 8];
            padded[..bytes.len()].copy_from_slice(bytes);
            word.store(u64::from_ne_bytes(padded), Relaxed);
        }
        row.command.store(entry.id + 1, Relaxed);
    }

    /// Returns the number of batches that took longer than a second.
    pub fn stalls(&self) -> u64 {
        self.stalls.load(Relaxed)
    }

    /// Counts one stalled thread.
    pub fn count_stall(&self) {
        self.stalls.fetch_add(1, Relaxed);
    }

    /// Returns the sequence number of the batch that thread `row` is running, or 0 if the thread is idle.
    pub fn batch(&self, row: usize) -> u64 {
        self.rows[row].batch.load(Relaxed)
    }

    /// Returns the id of the client that the thread served last.
    pub fn client(&self, row: usize) -> u64 {
        self.rows[row].client.load(Relaxed)
    }

    /// Describes the work of every thread that is not idle.
    pub fn describe_busy(&self, clients: &Clients) -> Vec<String> {
        let busy = (0..self.rows.len()).filter(|row| self.batch(*row) != 0);
        busy.map(|row| self.describe(clients, row)).collect()
    }

    /// Describes the command that a thread is running, and its client.
    pub fn describe(&self, clients: &Clients, row: usize) -> String {
        let progress = &self.rows[row];
        let Some(client) = clients.get(progress.client.load(Relaxed)) else {
            return "a periodic job".to_owned();
        };
        let id = client.last_command.load(Relaxed);
        let name = Registry::get()
            .by_id(id)
            .map_or("an unknown command", |entry| entry.spec.name);
        let (client, addr) = (client.id, &client.addr);
        if progress.command.load(Relaxed) != id.wrapping_add(1) {
            return format!("'{name}' of client id={client} addr={addr}");
        }
        let words = progress
            .key
            .iter()
            .flat_map(|word| word.load(Relaxed).to_ne_bytes());
        let len = progress.len.load(Relaxed);
        let key: Vec<u8> = words.take(len).collect();
        let more = if len > KEY_BYTES { "..." } else { "" };
        let key = user_data::redact(key.escape_ascii());
        format!("'{name}' of client id={client} addr={addr}, first key \"{key}{more}\"")
    }
}
