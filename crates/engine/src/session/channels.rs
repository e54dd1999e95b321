//! The channels and patterns that a connection is subscribed to. Also builds the notification that a client receives
//! when the server cancels one of its subscriptions.
//!
//! Must not know: publishers, command replies.

use std::sync::atomic::Ordering;

use holdfast_resp::Reply;

use super::Session;
use crate::client::flag;
use crate::routing::waiters;

impl Session {
    /// Returns the total number of subscribed channels, patterns and shard channels.
    pub fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.shard_channels.len()
    }

    /// Makes the subscription counts visible to other threads.
    pub fn note_subscriptions(&self) {
        self.client.channels.store(self.channels.len(), Ordering::Relaxed);
        self.client.patterns.store(self.patterns.len(), Ordering::Relaxed);
        self.client
            .shard_channels
            .store(self.shard_channels.len(), Ordering::Relaxed);
        self.client.set_flag(flag::PUBSUB, self.subscriptions() > 0);
        self.engine.apply_output_limit(&self.client);
    }

    /// Unsubscribes from all channels and patterns without notifying the client.
    pub fn unsubscribe_all(&mut self) {
        for channel in std::mem::take(&mut self.channels) {
            self.client.note_interest(&channel, false);
            self.engine.pubsub.unsubscribe(&channel, self.client.id);
        }
        for pattern in std::mem::take(&mut self.patterns) {
            self.client.note_interest(&pattern, false);
            self.engine.pubsub.punsubscribe(&pattern, self.client.id);
        }
        for channel in std::mem::take(&mut self.shard_channels) {
            self.client.note_interest(&channel, false);
            self.engine.pubsub.sunsubscribe(&channel, self.client.id);
        }
        self.note_subscriptions();
    }

    /// Unsubscribes from shard channels that have moved to another node. Returns the notifications for the client.
    pub fn leave_foreign_channels(&mut self) -> Vec<u8> {
        let Some(view) = self.engine.routing.get().map(|routing| routing.view()) else {
            return Vec::new();
        };
        let mut reply = Reply::new(Vec::new(), self.proto);
        for channel in waiters::foreign_channels(&view, self.shard_channels.iter()) {
            self.shard_channels.remove(&channel);
            self.client.note_interest(&channel, false);
            self.engine.pubsub.sunsubscribe(&channel, self.client.id);
            reply.push(3);
            reply.bulk(b"sunsubscribe");
            reply.bulk(&channel);
            reply.int(self.shard_channels.len() as i64);
        }
        self.note_subscriptions();
        reply.into_inner()
    }
}
