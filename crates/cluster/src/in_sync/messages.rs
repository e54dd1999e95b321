//! Published messages that wait before they go to other nodes. A message may announce a write, so it leaves only when a reply
//! to a read of that write could leave. Must not know: which replicas are in sync.

use std::collections::VecDeque;

use holdfast_engine::routing::OutgoingMessage;

/// Memory of waiting messages from which on publishers are throttled, in bytes.
const THROTTLE_BYTES: usize = 1 << 20;
/// Memory of waiting messages from which on new ones are dropped, in bytes. A script cannot be throttled.
const MAX_BYTES: usize = 256 << 20;

/// Messages in the order of their publication, each with the log offset that it waits for.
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

    /// Takes the oldest message if it waits for no more than `open_to`.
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
