//! Carries the messages of transactions over the forwarding links. A primary opens one channel to each peer, and only
//! sends on it. A message is dropped if its channel fails, because the protocol repeats it.
//!
//! ```text
//! [ length: 4 bytes, little-endian | envelope ]
//! ```
//!
//! Must not know: what the messages mean.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use holdfast_base_memory::reserve;
use holdfast_cluster_state::NodeId;

use super::messages::Envelope;
use super::{MAX_BYTES, MIN_REQUEST_BYTES};
use crate::Forwarding;
use crate::links::{self, NoLink};
use crate::mux::{Buffer, Channel};

/// Maximum size of a message, in bytes. Its commands or values are limited to [`MAX_BYTES`].
const MAX_MESSAGE_BYTES: usize = 2 * MAX_BYTES;
/// Large messages for a peer are dropped while this many bytes wait to be sent to it. Small ones have a higher limit, so that
/// ordinary requests need not wait to be repeated.
const MAX_UNSENT_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Peers {
    outbound: HashMap<NodeId, (Option<Channel>, Buffer)>,
    inbound: Vec<(Channel, Buffer)>,
}

impl Peers {
    pub(super) fn accept(&mut self, channel: Channel) {
        self.inbound.push((channel, Buffer::default()));
    }

    /// Queues a message. [`Self::flush`] sends it.
    pub(super) fn send(&mut self, node: NodeId, envelope: &Envelope) {
        let (channel, output) = self.outbound.entry(node).or_default();
        if channel.take_if(|channel| !channel.is_open()).is_some() {
            *output = Buffer::default();
        }
        let message = crate::wire::encode(envelope);
        let limit = match message.len() > MIN_REQUEST_BYTES {
            true => reserve::scaled(MAX_UNSENT_BYTES),
            false => 3 * reserve::scaled(MAX_UNSENT_BYTES),
        };
        if output.unread().len() < limit && message.len() <= MAX_MESSAGE_BYTES {
            output.bytes.extend((message.len() as u32).to_le_bytes());
            output.bytes.extend_from_slice(&message);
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
        self.outbound.retain(|node, (channel, output)| {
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
            while !output.unread().is_empty() {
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
