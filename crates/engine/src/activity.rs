//! Records the command that each thread is running, for the watchdog and for panic reports.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use holdfast_resp::Frame;

use crate::client::Clients;
use crate::registry::{Entry, Registry};

/// Bytes of a key that are shown.
const KEY_BYTES: usize = 64;

/// What one thread is doing. Only that thread stores.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Row {
    /// Number of the batch that runs; 0: none does.
    batch: AtomicU64,
    /// Id of the client that sent it.
    client: AtomicU64,
    /// Number of the command that the key belongs to, plus 1; 0: none.
    command: AtomicUsize,
    /// Length of the key in bytes.
    len: AtomicUsize,
    /// The begin of the key.
    key: [AtomicU64; KEY_BYTES / 8],
}

/// What all threads are doing.
#[derive(Debug)]
pub struct Activity {
    rows: Box<[Row]>,
    /// Batches that took longer than [`LONG_BATCH`].
    stalls: AtomicU64,
}

impl Activity {
    /// For so many threads.
    pub fn new(rows: usize) -> Self {
        Self {
            rows: (0..rows).map(|_| Row::default()).collect(),
            stalls: AtomicU64::new(0),
        }
    }

    /// A thread begins its batch with this number, or has ended one (0).
    #[inline]
    pub fn note_batch(&self, row: usize, batch: u64) {
        self.rows[row].batch.store(batch, Relaxed);
    }

    /// The commands that follow are this client's.
    #[inline]
    pub fn note_client(&self, row: usize, client: u64) {
        self.rows[row].client.store(client, Relaxed);
    }

    /// A command begins that may take long.
    pub fn note_command(&self, row: usize, entry: &Entry, frame: &Frame<'_>) {
        let row = &self.rows[row];
        row.command.store(0, Relaxed);
        let Some(key) = entry.first_key().and_then(|i| frame.get(i)) else {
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

    /// How many batches took longer than a second.
    pub fn stalls(&self) -> u64 {
        self.stalls.load(Relaxed)
    }

    /// Counts one stalled thread.
    pub fn count_stall(&self) {
        self.stalls.fetch_add(1, Relaxed);
    }

    /// Returns the number of the batch that the thread is running, or 0 if it is idle.
    pub fn batch(&self, row: usize) -> u64 {
        self.rows[row].batch.load(Relaxed)
    }

    /// Returns the id of the client that the thread served last.
    pub fn client(&self, row: usize) -> u64 {
        self.rows[row].client.load(Relaxed)
    }

    /// Which command a thread runs, for whom.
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
        let key = key.escape_ascii();
        format!("'{name}' of client id={client} addr={addr}, first key \"{key}{more}\"")
    }
}
