//! A client of the standalone port, on the node that it is connected to.
//!
//! ```text
//! intercept  runs a command here, or turns it into requests       queue      the unanswered requests, in order
//! sending    sends requests to guests, and keeps guests current   receiving  handles what the guests send
//! reads      finds and splits optimistic reads                batches    sends a run of writes as a transaction
//! unconfirmed  finds out whether WAIT may confirm the client's writes
//! ```
//!
//! A command runs here only while the queue is empty. A request in the queue always runs in a guest, even if this node
//! turns out to own its keys.
//!
//! Must not know: the client's socket.

mod batches;
mod intercept;
mod queue;
mod reads;
mod receiving;
mod sending;
mod unconfirmed;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Context;
use std::time::{Duration, Instant};

use holdfast_acl::User;
use holdfast_base_notify::{Notifier, Subscription};
use holdfast_cluster_state::{NodeGroupId, NodeId};
use holdfast_engine::blocking::Waiter;
use holdfast_engine::client::flag;
use holdfast_engine::session::relay::{Relay, RelayProgress, RelayStatus};
use holdfast_engine::session::{Interruption, Plan, Session};
use holdfast_engine::worker::Worker;
use holdfast_resp::ReplyMark;
use tokio::time::Sleep;

use crate::mux::{Buffer, Channel};
use crate::transactions::messages::Key;
use crate::wire::RequestHeader;
use crate::{Forwarding, ForwardingStats};
use queue::{Queue, SentRequests};
use unconfirmed::UnconfirmedWrites;

/// The delay before a request is sent again doubles up to this limit.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval between attempts to open a guest for a client that needs events.
const EVENTS_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The requests of a client that has closed its connection are dropped if they cannot be sent within this time. A late
/// BRPOP would take an element that nobody receives.
const CLOSED_CLIENT_GRACE: Duration = Duration::from_millis(250);

/// The relay of a client.
#[derive(Debug)]
pub(crate) struct Entry {
    forwarding: Arc<Forwarding>,
    /// The lane of the client's task.
    lane: usize,
    /// True for a client of the cluster port. Only its transactions, scripts and commands over several slots are relayed.
    is_cluster_client: bool,
    queue: Queue,
    batch_timing: batches::BatchTiming,
    guests: Vec<RemoteGuest>,
    /// The id of the newest guest.
    last_guest: GuestId,
    /// The client's profile as a control message, and the permissions in it. `None` until a guest needs it.
    profile: Option<(Vec<u8>, Arc<User>)>,
    /// See [`crate::profile::Login::version`].
    login_version: u64,
    /// The value of `Forwarding::home_version` when the client last looked for the owner of slot 0. It is 0 if the client
    /// has to look again.
    home_version: u64,
    /// The keys that guests watch for the client.
    watched: BTreeSet<Key>,
    /// The memory of `watched`, in bytes.
    watched_bytes: usize,
    unconfirmed: UnconfirmedWrites,
    /// Which command may run next.
    pace: Pace,
    /// `Some` while requests cannot be sent.
    outage: Option<Outage>,
    /// `Some` while the client needs events from all primaries.
    listening: Option<Listening>,
    /// Counts that have not been added to the node's statistics yet.
    stats: ForwardingStats,
}

/// Identifies one of a client's guests. An id is not used again.
type GuestId = u64;

/// The entry node's end of a guest.
#[derive(Debug)]
struct RemoteGuest {
    id: GuestId,
    node: NodeId,
    group: NodeGroupId,
    channel: Channel,
    /// True if the guest sends its node's events. That is the case on every primary but this node.
    has_events: bool,
    /// The header that the guest assumes for the next request.
    header: RequestHeader,
    /// True if the guest has refused a request, and skips requests until it is told to resume.
    is_skipping: bool,
    sent: SentRequests,
    output: Buffer,
    input: Buffer,
    /// The bytes that are still to come of a reply that is passed on in pieces.
    streamed_bytes: usize,
}

/// Which command of the client may run next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    Any,
    /// None until the queue has room again.
    Full,
    /// None until the queue is empty.
    Draining,
    /// Like `Draining`. The client also gets no messages, because the confirmation of a subscription must precede them.
    Syncing,
}

/// A period in which no node has served the client's next request.
#[derive(Debug)]
struct Outage {
    since: Instant,
    /// Ends when the request is sent again.
    delay: Option<Pin<Box<Sleep>>>,
    next_delay: Duration,
}

/// The state of a client with subscriptions, tracking or MONITOR.
#[derive(Debug)]
struct Listening {
    views: Subscription<Arc<Notifier>>,
    /// The index of the view under which the client began to listen.
    first_index: u64,
    /// Ends when the missing guests are opened again.
    retry: Option<Pin<Box<Sleep>>>,
    /// True once the client may have missed events. Each new guest then invalidates the client's cache.
    has_gap: bool,
}

impl Entry {
    pub(crate) fn new(forwarding: Arc<Forwarding>, lane: usize, is_cluster_client: bool) -> Self {
        Self {
            forwarding,
            lane,
            is_cluster_client,
            queue: Queue::default(),
            batch_timing: batches::BatchTiming::default(),
            guests: Vec::new(),
            last_guest: 0,
            profile: None,
            login_version: 0,
            home_version: 0,
            watched: BTreeSet::new(),
            watched_bytes: 0,
            unconfirmed: UnconfirmedWrites::default(),
            pace: Pace::Any,
            outage: None,
            listening: None,
            stats: ForwardingStats::default(),
        }
    }

    /// Returns `true` if the client may cache the next reply. A transaction over nodes tracks its keys on other nodes than
    /// the one that replies, so their invalidations must wait for that reply.
    fn awaits_tracked_read(&self) -> bool {
        let head = self.queue.head();
        head.is_some_and(|head| {
            head.is_tracked && matches!(head.stage, queue::Stage::Sent(_)) && head.blocked_since_ms.is_none()
        })
    }

    /// Updates what other threads know about the client.
    fn publish(&mut self, session: &Session, progress: RelayProgress) {
        let client = &session.client;
        if client.has_flag(flag::FORWARDING) == self.queue.is_empty() {
            client.set_flag(flag::FORWARDING, !self.queue.is_empty());
        }
        let buffers = self.guests.iter().map(|guest| {
            // Input piles up in the channels only while the client does not read.
            let unread = if progress == RelayProgress::Full {
                guest.channel.unread_bytes()
            } else {
                0
            };
            guest.output.bytes.capacity() + guest.input.bytes.capacity() + unread
        });
        client.relay_mem.store(
            self.queue.bytes() + self.watched_bytes + buffers.sum::<usize>(),
            Ordering::Relaxed,
        );
        self.forwarding.count(self.lane, &mut self.stats);
    }
}

impl Relay for Entry {
    fn execute(&mut self, session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        self.intercept(session, plan, w)
    }

    fn reroute(&mut self, session: &mut Session, waiter: &Waiter, _: &mut Worker) {
        self.forward_blocked(session, waiter);
    }

    fn keep_order(&mut self, w: &mut Worker, start: ReplyMark) {
        if !self.queue.is_empty() && w.reply.len() > start.position() {
            let reply = w
                .reply
                .slices(start.position()..w.reply.len())
                .collect::<Vec<_>>()
                .concat();
            w.reply.truncate_to(start);
            self.queue.push_reply(reply);
        }
    }

    fn poll(
        &mut self,
        session: &mut Session,
        w: &mut Worker,
        cx: &mut Context<'_>,
        out: &mut Vec<u8>,
        room: usize,
    ) -> RelayProgress {
        let is_new_target = |entry: &Self, session: &Session| {
            entry.listening.is_none() && session.client.has_flag(flag::TRACKING_TARGET)
        };
        if self.queue.is_empty()
            && self.guests.is_empty()
            && self.home_version == self.forwarding.home_version.load(Ordering::Relaxed)
            && self.listening.is_none()
            && !is_new_target(self, session)
        {
            return RelayProgress::Idle;
        }
        let limit = out.len() + room;
        let progress = loop {
            if is_new_target(self, session) {
                self.follow_listening(session, crate::local::view(w));
            }
            self.follow_unwatch(session);
            self.follow_rules(session);
            self.follow_home(session, w);
            self.follow_primaries(session, w, cx);
            self.send(session, w, cx);
            match self.receive(session, w, cx, out, limit) {
                Some(progress) => break progress,
                None => continue,
            }
        };
        if progress == RelayProgress::Closed {
            // The replies that are left would follow a gap.
            (self.queue, self.guests, self.listening) = (Queue::default(), Vec::new(), None);
        }
        if self.queue.is_empty() {
            // The next command must not find the keys of a watch that has ended, even if the output is full.
            self.follow_unwatch(session);
            (self.pace, self.outage) = (Pace::Any, None);
        } else if self.pace == Pace::Full && self.queue.is_half_empty() {
            self.pace = Pace::Any;
        }
        self.publish(session, progress);
        progress
    }

    fn status(&self) -> RelayStatus {
        let is_stuck = |head: &queue::Request| {
            let outage = self
                .outage
                .as_ref()
                .filter(|_| head.stage == queue::Stage::Unsent);
            outage.is_some_and(|outage| head.sent_at.unwrap_or(outage.since).elapsed() > CLOSED_CLIENT_GRACE)
        };
        RelayStatus {
            owes_replies: self
                .queue
                .head()
                .is_some_and(|head| head.blocked_since_ms.is_none() && !is_stuck(head)),
            holds_mail: self.pace == Pace::Syncing
                || self.awaits_tracked_read()
                || self.guests.iter().any(|guest| guest.streamed_bytes > 0),
            is_stalled: self.pace != Pace::Any,
            is_blocked: self
                .queue
                .head()
                .is_some_and(|head| head.blocked_since_ms.is_some()),
        }
    }
}
