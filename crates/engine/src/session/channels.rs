//! The channels and patterns that a connection is subscribed to. Also builds the notification that a client receives
//! when the server cancels one of its subscriptions.
//!
//! Must not know: publishers, command replies.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use holdfast_resp::Reply;

use super::Session;
use crate::client::flag;
use crate::routing::waiters;

/// The namespace of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    /// SUBSCRIBE
    Channel,
    /// PSUBSCRIBE
    Pattern,
    /// SSUBSCRIBE
    Shard,
}

impl ChannelKind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

impl Session {
    /// Returns the subscribed names of one kind.
    pub fn subscribed(&self, kind: ChannelKind) -> &BTreeSet<Box<[u8]>> {
        match kind {
            ChannelKind::Channel => &self.channels,
            ChannelKind::Pattern => &self.patterns,
            ChannelKind::Shard => &self.shard_channels,
        }
    }

    /// Subscribes or unsubscribes, unless that is the state already. Call [`Self::note_subscriptions`] afterwards.
    pub fn set_subscribed(&mut self, kind: ChannelKind, name: &[u8], on: bool) {
        let names = match kind {
            ChannelKind::Channel => &mut self.channels,
            ChannelKind::Pattern => &mut self.patterns,
            ChannelKind::Shard => &mut self.shard_channels,
        };
        let has_changed = if on {
            names.insert(name.into())
        } else {
            names.remove(name)
        };
        if !has_changed {
            return;
        }
        let (pubsub, client) = (&self.engine.pubsub, &self.client);
        client.note_interest(name, on);
        if self.is_sentinel {
            return; // the client may be anonymous, so it must not get the messages of applications
        }
        match (kind, on) {
            (ChannelKind::Channel, true) => pubsub.subscribe(name, client),
            (ChannelKind::Channel, false) => pubsub.unsubscribe(name, client.id),
            (ChannelKind::Pattern, true) => pubsub.psubscribe(name, client),
            (ChannelKind::Pattern, false) => pubsub.punsubscribe(name, client.id),
            (ChannelKind::Shard, true) => pubsub.ssubscribe(name, client),
            (ChannelKind::Shard, false) => pubsub.sunsubscribe(name, client.id),
        }
    }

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
        for kind in ChannelKind::ALL {
            while let Some(name) = self.subscribed(kind).first().cloned() {
                self.set_subscribed(kind, &name, false);
            }
        }
        self.note_subscriptions();
    }

    /// Unsubscribes from shard channels that have moved to another node. Returns the notifications for the client.
    pub fn leave_foreign_channels(&mut self) -> Vec<u8> {
        let routing = self.engine.routing.get().filter(|_| !self.is_standalone);
        let Some(view) = routing.map(|routing| routing.view()) else {
            return Vec::new();
        };
        let mut reply = Reply::new(Vec::new(), self.proto);
        for channel in waiters::foreign_channels(&view, self.shard_channels.iter()) {
            self.set_subscribed(ChannelKind::Shard, &channel, false);
            reply.push(3);
            reply.bulk(b"sunsubscribe");
            reply.bulk(&channel);
            reply.int(self.shard_channels.len() as i64);
        }
        self.note_subscriptions();
        reply.into_inner()
    }
}
