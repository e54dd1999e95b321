//! The queue of messages for one peer, which counts their size.
//!
//! Must not know: connections, or what the messages mean.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use prost::Message;
use tokio::sync::mpsc;

use crate::proto::Envelope;

/// Maximum number of queued messages per peer.
pub(super) const MAX_QUEUED_MESSAGES: usize = 1024;

/// The encoded size of some queued messages, in bytes.
pub(super) type QueuedBytes = Arc<AtomicUsize>;

/// The sending end of a queue.
#[derive(Clone)]
pub(super) struct SendQueue {
    messages: mpsc::Sender<Queued>,
    /// The size of this queue.
    pub bytes: QueuedBytes,
    /// The size of all queues of this node.
    total: QueuedBytes,
}

/// A message whose size is counted until it is taken or dropped.
pub(super) struct Queued {
    envelope: Envelope,
    bytes: usize,
    counters: [QueuedBytes; 2],
}

impl SendQueue {
    /// Creates a queue that also adds its size to `total`.
    pub(super) fn new(total: &QueuedBytes) -> (Self, mpsc::Receiver<Queued>) {
        let (messages, receiver) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let queue = Self {
            messages,
            bytes: Arc::default(),
            total: Arc::clone(total),
        };
        (queue, receiver)
    }

    /// Queues a message. Returns `false` and drops it if the queue is full or closed.
    pub(super) fn push(&self, envelope: Envelope) -> bool {
        let bytes = envelope.encoded_len();
        let counters = [&self.bytes, &self.total].map(|counter| {
            counter.fetch_add(bytes, Ordering::Relaxed);
            Arc::clone(counter)
        });
        let queued = Queued {
            envelope,
            bytes,
            counters,
        };
        self.messages.try_send(queued).is_ok()
    }

    /// Returns the number of queued messages.
    pub(super) fn waiting(&self) -> usize {
        MAX_QUEUED_MESSAGES - self.messages.capacity()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.messages.is_closed()
    }
}

impl Queued {
    pub(super) fn take(mut self) -> Envelope {
        std::mem::take(&mut self.envelope)
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        for counter in &self.counters {
            counter.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}
