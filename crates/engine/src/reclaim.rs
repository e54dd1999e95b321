//! Frees large values and tables on a background thread: after UNLINK or FLUSHALL ASYNC, or when a value is
//! overwritten.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use holdfast_storage::effects::Garbage;

/// The queue of values for the `reclaim` thread to free. If the queue is full, the sending thread frees the values
/// instead. This limits the amount of memory that is waiting to be freed.
#[derive(Debug)]
pub struct Reclaim {
    queue: SyncSender<Vec<Garbage>>,
    pending: AtomicU64,
    pending_bytes: AtomicU64,
}

const MAX_QUEUED_BATCHES: usize = 1024;

impl Reclaim {
    /// Creates the queue and the receiver that [`run`] drains.
    pub fn new() -> (Self, Receiver<Vec<Garbage>>) {
        let (queue, rest) = sync_channel(MAX_QUEUED_BATCHES);
        (
            Self {
                queue,
                pending: AtomicU64::new(0),
                pending_bytes: AtomicU64::new(0),
            },
            rest,
        )
    }

    /// Hands garbage to the reclaim thread.
    pub fn free_in_background(&self, garbage: Vec<Garbage>) {
        let (n, bytes) = (garbage.len() as u64, bytes_of(&garbage));
        self.pending.fetch_add(n, Ordering::Relaxed);
        self.pending_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Err(e) = self.queue.try_send(garbage) {
            drop(e);
            self.freed(n, bytes);
        }
    }

    /// Returns the value of `lazyfree_pending_objects`.
    pub fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Returns the estimated bytes waiting to be freed.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// Records that `n` objects have been freed.
    fn freed(&self, n: u64, bytes: u64) {
        self.pending.fetch_sub(n, Ordering::Relaxed);
        self.pending_bytes.fetch_sub(bytes, Ordering::Release);
    }
}

/// Frees the batches that arrive on the channel, until the server is dropped. Calls the callback `after` once per
/// batch, passing the number of freed objects.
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
