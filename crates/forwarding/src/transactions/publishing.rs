//! Gives the messages of the standalone port one order. The owner of slot 0 publishes them all. A transaction or script on
//! another primary sends its messages there, in the order of its log, and is answered when they are confirmed.
//!
//! A message that is not confirmed in time is published from here. It may then arrive twice, or out of order.
//!
//! Must not know: commands, how a message travels.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_base_memory::reserve;
use holdfast_cluster::in_sync::messages::OutgoingMessage;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::gate::Gate;

use super::Input;
use crate::{Forwarding, placement};

/// The time for the owner of slot 0 to confirm a message.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Further messages wait while this many bytes are unconfirmed.
const MAX_UNCONFIRMED_BYTES: usize = 16 << 20;
/// New messages are dropped while this many bytes wait. Only clients that want no replies get there.
const MAX_WAITING_BYTES: usize = 256 << 20;

/// A message on its way.
pub(crate) struct Publication {
    message: OutgoingMessage,
    /// The message may tell of the writes up to this log offset, which were made in this era of the reply gate.
    offset: u64,
    era: u64,
    /// Dropped when the message has been published.
    _author: Box<dyn Send>,
}

/// The messages of this node, oldest first.
#[derive(Default)]
pub(super) struct Publisher {
    /// Those that wait for the reply gate, or for the confirmation of earlier ones.
    waiting: VecDeque<Publication>,
    waiting_bytes: usize,
    /// The unconfirmed ones, each with its number and its deadline.
    sent: VecDeque<(u64, Instant, Publication)>,
    sent_bytes: usize,
    last_number: u64,
}

/// Makes a client's replies wait until it is dropped.
struct PublishingClient(Arc<Client>);

impl Forwarding {
    /// Returns `true` if the messages of the standalone port must go through [`Self::publish_for`].
    pub fn publishes_elsewhere(&self) -> bool {
        let view = self.cluster.view();
        view.is_primary() && placement::home(&view).is_some_and(|home| home != view.me)
    }

    /// Has a message published after the writes that are logged so far. `client` gets no replies until then.
    pub fn publish_for(&self, client: Arc<Client>, message: OutgoingMessage) {
        client.unconfirmed_messages.fetch_add(1, Ordering::AcqRel);
        let awaits_replicas = !client.has_flag(flag::NO_REPLICATION_ACKS);
        self.publish_in_order(message, awaits_replicas, Box::new(PublishingClient(client)));
    }

    /// Like [`Self::publish_for`]. `author` is dropped afterwards.
    pub(super) fn publish_in_order(
        &self,
        message: OutgoingMessage,
        awaits_replicas: bool,
        author: Box<dyn Send>,
    ) {
        let Self { engine, .. } = self;
        self.transactions.give(Input::Publish(Publication {
            message,
            offset: match awaits_replicas {
                true => engine.gate.depends_on(engine.log.last_change_offset()),
                false => 0,
            },
            era: engine.gate.era(),
            _author: author,
        }));
    }
}

impl Publisher {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.sent.is_empty()
    }

    /// Adds a message. `gate_client`, on event loop number `lane`, is woken when the reply gate lets it pass.
    pub(super) fn push(
        &mut self,
        publication: Publication,
        gate: &Gate,
        gate_client: &Arc<Client>,
        lane: usize,
    ) {
        if self.waiting_bytes >= reserve::scaled(MAX_WAITING_BYTES) {
            return;
        }
        self.waiting_bytes += publication.message.bytes();
        if publication.offset > gate.open_for(gate_client, publication.era).read {
            gate.wait(lane, publication.offset, gate_client);
        }
        self.waiting.push_back(publication);
    }

    /// Returns the messages that must be sent to the owner of slot 0 now, with their number.
    pub(super) fn poll(
        &mut self,
        forwarding: &Forwarding,
        gate_client: &Client,
    ) -> Option<(u64, Vec<OutgoingMessage>)> {
        let (gate, view, now) = (&forwarding.engine.gate, forwarding.cluster.view(), Instant::now());
        if self.sent.front().is_some_and(|(_, deadline, _)| *deadline <= now) {
            self.give_up(forwarding);
        }
        let is_alive = |home| !forwarding.cluster.plane().peer(home).failed;
        let may_send = forwarding.publishes_elsewhere() && placement::home(&view).is_some_and(is_alive);
        let (number, mut messages) = (self.last_number + 1, Vec::new());
        while let Some(next) = self.waiting.front() {
            let open = gate.open_for(gate_client, next.era);
            let has_passed = next.offset <= open.read;
            if !has_passed && !open.is_over
                || may_send && self.sent_bytes >= reserve::scaled(MAX_UNCONFIRMED_BYTES)
            {
                break;
            }
            self.waiting_bytes -= next.message.bytes();
            // The message is dropped if the role has changed first, because its writes may be lost.
            let Some(next) = self.waiting.pop_front().filter(|_| has_passed) else {
                continue;
            };
            if may_send {
                self.sent_bytes += next.message.bytes();
                messages.push(next.message.clone());
                self.sent.push_back((number, now + CONFIRMATION_TIMEOUT, next));
            } else {
                forwarding.cluster.publish(next.message);
            }
        }
        self.last_number += u64::from(!messages.is_empty());
        (!messages.is_empty()).then_some((number, messages))
    }

    /// Notes that the messages with this number have been published. Earlier ones that are unconfirmed have been lost.
    pub(super) fn confirm(&mut self, forwarding: &Forwarding, confirmed: u64) {
        while self.sent.front().is_some_and(|(number, ..)| *number <= confirmed)
            && let Some((number, _, publication)) = self.sent.pop_front()
        {
            self.sent_bytes -= publication.message.bytes();
            if number < confirmed {
                forwarding.cluster.publish(publication.message);
            }
        }
    }

    /// Publishes the unconfirmed messages from here.
    pub(super) fn give_up(&mut self, forwarding: &Forwarding) {
        self.confirm(forwarding, u64::MAX);
    }
}

impl Drop for PublishingClient {
    fn drop(&mut self) {
        if self.0.unconfirmed_messages.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.waker.wake();
        }
    }
}
