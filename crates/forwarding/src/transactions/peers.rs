//! Carries the messages of transactions over the forwarding links. A primary opens one channel to each peer, and only
//! sends on it. A message is dropped if its channel fails, because the protocol repeats it.
//!
//! ```text
//! [ length: 4 bytes, little-endian | envelope ]
//! ```
//!
//! Must not know: what the messages mean.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use holdfast_base_memory::reserve;
use holdfast_cluster_state::NodeId;
use postcard::ser_flavors::Size;

use super::MAX_BYTES;
use super::messages::Envelope;
use crate::Forwarding;
use crate::links::{self, NoLink};
use crate::mux::{Buffer, Channel};

/// Maximum size of a message, in bytes. Its commands or values are limited to [`MAX_BYTES`].
const MAX_MESSAGE_BYTES: usize = 2 * MAX_BYTES;
/// New messages for a peer are dropped while this many bytes wait to be sent to it, or fewer if the reserve is full.
const MAX_UNSENT_BYTES: usize = 64 << 20;
/// Messages are encoded until this many bytes are ready to be sent.
const ENCODED_BYTES: usize = 256 << 10;

/// The messages for one peer.
#[derive(Default)]
struct Outbound {
    channel: Option<Channel>,
    encoded: Buffer,
    /// Each message with its size. Until it is encoded, it shares its content with the protocol.
    waiting: VecDeque<(Envelope, usize)>,
    waiting_bytes: usize,
}

#[derive(Default)]
pub(super) struct Peers {
    outbound: HashMap<NodeId, Outbound>,
    inbound: Vec<(Channel, Buffer)>,
}

impl Peers {
    pub(super) fn accept(&mut self, channel: Channel) {
        self.inbound.push((channel, Buffer::default()));
    }

    /// Queues a message. [`Self::flush`] sends it.
    pub(super) fn send(&mut self, node: NodeId, envelope: Envelope) {
        let peer = self.outbound.entry(node).or_default();
        if peer.channel.as_ref().is_some_and(|channel| !channel.is_open()) {
            *peer = Outbound::default();
        }
        let has_room = peer.waiting_bytes < reserve::scaled(MAX_UNSENT_BYTES)
            || (peer.waiting_bytes < MAX_UNSENT_BYTES && reserve::room() > reserve::cushion() / 2);
        if has_room
            && let Ok(bytes @ ..=MAX_MESSAGE_BYTES) =
                postcard::serialize_with_flavor(&envelope, Size::default())
        {
            peer.waiting_bytes += bytes;
            peer.waiting.push_back((envelope, bytes));
        }
    }

    /// Sends what the channels accept. Keeps the messages for a link that is being opened. Returns the nodes whose
    /// messages were dropped, because they cannot be reached.
    pub(super) fn flush(
        &mut self,
        forwarding: &Arc<Forwarding>,
        lane: usize,
        cx: &mut Context<'_>,
    ) -> Vec<NodeId> {
        let mut unreachable = Vec::new();
        self.outbound.retain(|node, peer| {
            let (channel, output) = (&mut peer.channel, &mut peer.encoded);
            let channel = match channel {
                Some(channel) => channel,
                None => match links::get(forwarding, *node, lane) {
                    Ok(link) => channel.insert(link.open(&[])),
                    Err(NoLink::Connecting) => return true,
                    Err(NoLink::Failed(_)) => {
                        unreachable.push(*node);
                        return false;
                    }
                },
            };
            while !output.unread().is_empty() || !peer.waiting.is_empty() {
                while output.unread().len() < ENCODED_BYTES
                    && let Some((envelope, bytes)) = peer.waiting.pop_front()
                {
                    peer.waiting_bytes -= bytes;
                    output.bytes.extend((bytes as u32).to_le_bytes());
                    output.bytes.extend_from_slice(&crate::wire::encode(&envelope));
                }
                match channel.poll_write(cx, output.unread()) {
                    Poll::Ready(0) => return false,
                    Poll::Ready(bytes) => output.consume(bytes),
                    Poll::Pending => break,
                }
            }
            true
        });
        unreachable
    }

    /// Returns the messages that have arrived. Closes a channel that has sent an invalid one.
    pub(super) fn receive(&mut self, cx: &mut Context<'_>) -> Vec<Envelope> {
        let mut received = Vec::new();
        self.inbound.retain_mut(|(channel, input)| {
            loop {
                let append = |bytes: &[u8]| {
                    input.bytes.extend_from_slice(bytes);
                    bytes.len()
                };
                match channel.poll_read(cx, append) {
                    Poll::Ready(0) => return false,
                    Poll::Ready(_) => {}
                    Poll::Pending => return true,
                }
                while let Some((len, rest)) = input.unread().split_first_chunk() {
                    let len = u32::from_le_bytes(*len) as usize;
                    match rest.get(..len).map(postcard::from_bytes) {
                        Some(Ok(envelope)) => received.push(envelope),
                        None if len <= MAX_MESSAGE_BYTES => break,
                        Some(Err(_)) | None => return false,
                    }
                    input.consume(size_of::<u32>() + len);
                }
            }
        });
        received
    }
}
