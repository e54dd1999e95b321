//! Delays Pub/Sub messages that are sent to other nodes. A message may tell subscribers about a write. Like a reply, it
//! must therefore wait until that write is replicated.
//!
//! Must not know: which replicas are in sync.

use std::collections::VecDeque;

use holdfast_base_memory::reserve;
use serde::{Deserialize, Serialize};

/// Publishers are throttled once the queued messages total this many bytes.
const THROTTLE_BYTES: usize = 1 << 20;
/// New messages are dropped once the queued messages total this many bytes. This limit is needed because scripts cannot
/// be throttled.
const MAX_BYTES: usize = 256 << 20;

/// A message for the subscribers on other nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OutgoingMessage {
    /// The name of the channel.
    pub channel: Vec<u8>,
    /// The body of the message.
    pub payload: Vec<u8>,
    /// True if the message was published with SPUBLISH.
    pub is_sharded: bool,
}

impl OutgoingMessage {
    /// Copies a message.
    pub fn new(channel: &[u8], payload: &[u8], is_sharded: bool) -> Self {
        Self {
            channel: channel.to_vec(),
            payload: payload.to_vec(),
            is_sharded,
        }
    }

    /// Returns the memory that the message uses, in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.payload.len()
    }
}

/// A queue of messages in the order they were published. Each message has a log offset, and is sent only after the log
/// is replicated up to that offset.
#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    queue: VecDeque<(u64, OutgoingMessage)>,
    bytes: usize,
}

impl HeldMessages {
    pub fn push(&mut self, offset: u64, message: OutgoingMessage) {
        if self.bytes < reserve::scaled(MAX_BYTES) {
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

    pub fn is_congested(&self) -> bool {
        self.bytes >= THROTTLE_BYTES
    }
}
