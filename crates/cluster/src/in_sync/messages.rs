//! Delays Pub/Sub messages to other nodes. A message may announce a write, so it must wait for that write to be
//! replicated, just like a reply that reveals the write. Must not know: which replicas are in sync.

use std::collections::VecDeque;

use holdfast_engine::routing::OutgoingMessage;

/// Total size of the queued messages at which publishers are throttled, in bytes.
const THROTTLE_BYTES: usize = 1 << 20;
/// Total size of the queued messages at which new messages are dropped, in bytes. This limit is needed because scripts
/// cannot be throttled.
const MAX_BYTES: usize = 256 << 20;

/// A queue of messages in publication order. Each is stored with the log offset that must be replicated before it is
/// sent.
#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    queue: VecDeque<(u64, OutgoingMessage)>,
    bytes: usize,
}

impl HeldMessages {
    pub fn push(&mut self, offset: u64, message: OutgoingMessage) {
        if self.bytes < MAX_BYTES {
            self.bytes += message.bytes();
            self.queue.push_back((offset, message));
        }
    }

    /// Removes and returns the oldest message if its log offset is at most `open_to`.
    pub fn pop(&mut self, open_to: u64) -> Option<OutgoingMessage> {
        self.queue.front().filter(|(offset, _)| *offset <= open_to)?;
        let (_, message) = self.queue.pop_front()?;
        self.bytes -= message.bytes();
        Some(message)
    }

    pub fn is_crowded(&self) -> bool {
        self.bytes >= THROTTLE_BYTES
    }
}
