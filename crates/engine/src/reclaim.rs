//! Freeing of big values and tables away from the workers: UNLINK, FLUSHALL ASYNC, values that are replaced.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use holdfast_storage::effects::Garbage;

use crate::memory;

/// The way to the thread that frees. When its queue is full the thrower frees by itself: memory that waits to be freed
/// is bounded.
#[derive(Debug)]
pub struct Reclaim {
    queue: SyncSender<Vec<Garbage>>,
    pending: AtomicU64,
    pending_bytes: AtomicU64,
}

const QUEUE: usize = 1024;

impl Reclaim {
    /// A queue, and the end that [`run`] empties.
    pub fn new() -> (Self, Receiver<Vec<Garbage>>) {
        let (queue, rest) = sync_channel(QUEUE);
        (
            Self {
                queue,
                pending: AtomicU64::new(0),
                pending_bytes: AtomicU64::new(0),
            },
            rest,
        )
    }

    /// Hands garbage over.
    pub fn throw(&self, garbage: Vec<Garbage>) {
        let (n, bytes) = (garbage.len() as u64, bytes_of(&garbage));
        self.pending.fetch_add(n, Ordering::Relaxed);
        self.pending_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Err(e) = self.queue.try_send(garbage) {
            drop(e);
            self.freed(n, bytes);
        }
    }

    /// `lazyfree_pending_objects`.
    pub fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Estimated bytes that wait to be freed. They do not count for `maxmemory`.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// Notes that objects have been freed, after the thread has published its memory: bytes must not count again meanwhile.
    fn freed(&self, n: u64, bytes: u64) {
        memory::publish();
        self.pending.fetch_sub(n, Ordering::Relaxed);
        self.pending_bytes.fetch_sub(bytes, Ordering::Release);
    }
}

/// Frees until the server is gone. `after` is called after each batch with the number of freed objects.
pub fn run(reclaim: &Reclaim, rest: &Receiver<Vec<Garbage>>, after: impl Fn(u64)) {
    while let Ok(batch) = rest.recv() {
        let (n, bytes) = (batch.len() as u64, bytes_of(&batch));
        drop(batch);
        reclaim.freed(n, bytes);
        after(n);
    }
}

fn bytes_of(garbage: &[Garbage]) -> u64 {
    garbage.iter().map(|g| g.bytes() as u64).sum()
}
