//! Sends a client's requests, and keeps its guests informed.
//!
//! Requests take effect in order, because a request waits until all earlier ones are answered or sent to the same guest.
//! A guest that refuses a request also skips the following ones. Optimistic reads need not wait, because each takes
//! effect at the moment when it is sent (ADR 0087).
//!
//! Must not know: what the commands are.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::View;
use holdfast_engine::client::flag;
use holdfast_engine::session::Session;
use holdfast_engine::tracking;
use holdfast_engine::transactions::ReadPoint;
use holdfast_engine::worker::Worker;

use super::intercept::write_subscriptions;
use super::queue::{Destination, Optimism, Request, SentRequests, Stage};
use super::unconfirmed::MAY_BE_LOST;
use super::{EVENTS_RETRY_INTERVAL, Entry, MAX_RETRY_DELAY, Outage, RemoteGuest};
use crate::links::{self, NoLink};
use crate::mux::{Buffer, Stamp};
use crate::profile::{self, Login};
use crate::wire::{self, Control, Opening, RequestHeader, UNKNOWN_OUTCOME};
use crate::{local, placement};

/// Maximum number of requests before an optimistic read. One conflict makes all reads in flight run again, one by one.
const MAX_OPTIMISTIC_READS: u64 = 128;

impl Entry {
    /// Sends the requests that need not wait, and the guests' other output.
    pub(super) fn send(&mut self, session: &mut Session, w: &mut Worker, cx: &mut Context<'_>) {
        while self.queue.next_unsent < self.queue.numbers().end
            && !session.client.is_publishing()
            && self.poll_delay(cx).is_ready()
        {
            match self.send_requests(session, local::view(w)) {
                Ok(()) => break,
                // The parts of a read must leave together.
                Err(_) if self.queue.get(self.queue.next_unsent).is_part_of_read => {
                    self.queue.resend(self.queue.next_unsent);
                }
                Err(cause) => self.note_outage(session, &cause),
            }
        }
        for guest in &mut self.guests {
            // A closed channel is noticed when it is read.
            while !guest.output.unread().is_empty()
                && let Poll::Ready(bytes @ 1..) = guest.channel.poll_write(cx, guest.output.unread())
            {
                guest.output.consume(bytes);
            }
        }
    }

    fn poll_delay(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(outage) = &mut self.outage
            && let Some(delay) = &mut outage.delay
        {
            std::task::ready!(delay.as_mut().poll(cx));
            outage.delay = None;
        }
        Poll::Ready(())
    }

    /// Delays the next attempt to send. After `cluster-node-timeout`, fails the unsent requests instead. `cause` completes
    /// the sentence "The cluster is down: ...".
    pub(super) fn note_outage(&mut self, session: &Session, cause: &str) {
        self.delay_or_fail(session, &format!("CLUSTERDOWN The cluster is down: {cause}"));
    }

    /// Like [`Self::note_outage`], with the whole `error`.
    pub(super) fn delay_or_fail(&mut self, session: &Session, error: &str) {
        let outage = self.outage.get_or_insert_with(|| Outage {
            since: Instant::now(),
            delay: None,
            next_delay: Duration::from_millis(1),
        });
        if outage.since.elapsed() < session.engine.config.cluster_node_timeout() {
            outage.delay = Some(Box::pin(tokio::time::sleep(outage.next_delay)));
            outage.next_delay = MAX_RETRY_DELAY.min(2 * outage.next_delay);
            return;
        }
        for number in self.queue.numbers() {
            let request = self.queue.get(number);
            if request.stage == Stage::Unsent {
                let is_unknown = request.may_write && request.in_doubt_at().is_some();
                self.fail(number, if is_unknown { UNKNOWN_OUTCOME } else { error });
            }
        }
    }

    /// Answers a request that no guest will answer. An optional request is skipped.
    pub(super) fn fail(&mut self, number: u64, error: &str) {
        if matches!(self.queue.get(number).destination, Destination::Optional(_)) {
            return self.queue.answer(number, &[]);
        }
        self.stats.failed += 1;
        let mut reply = holdfast_resp::Reply::default();
        reply.error(error);
        self.queue.answer(number, reply.as_bytes());
    }

    /// # Errors
    /// Returns the cause if the next request has no reachable node.
    fn send_requests(&mut self, session: &mut Session, view: &View) -> Result<(), String> {
        let (mut now, mut own_point) = (None, None);
        self.form_batch(session, view);
        for number in self.queue.next_unsent..self.queue.numbers().end {
            self.queue.next_unsent = number;
            let request = self.queue.get(number);
            match request.stage {
                Stage::Unsent => {}
                Stage::Batched => return Ok(()),
                Stage::Sent(_) | Stage::Split | Stage::Answered => continue,
            }
            let has_left = |group| !view.state.node_groups.contains_key(&group);
            if request.in_doubt_at().is_some_and(has_left)
                || matches!(request.destination, Destination::Group(group) if has_left(group))
            {
                self.fail(number, UNKNOWN_OUTCOME);
                continue;
            }
            let is_optional = matches!(request.destination, Destination::Optional(_));
            let (may_write, is_wait) = (request.may_write, request.is_wait);
            let node = node_of(request, view).ok_or("a slot has no owner")?;
            if !self.may_send(number, node, view) {
                return Ok(());
            }
            match self.guest_on(node, session, view) {
                Ok(at) if is_wait && !self.may_confirm(at, session, view) => {
                    self.queue.answer(number, MAY_BE_LOST)
                }
                Ok(at) => {
                    if may_write {
                        self.unconfirmed.note_write(session, view);
                    }
                    let unchanged_since = self.queue.is_optimistic.then(|| match node == view.me {
                        true => own_point
                            .get_or_insert_with(|| ReadPoint::now(&session.engine))
                            .to_numbers(),
                        false => self.guests[at].channel.peer_stamp(),
                    });
                    let now = *now.get_or_insert_with(Instant::now);
                    self.send_request(number, at, unchanged_since, session, now);
                }
                Err(NoLink::Failed(_)) if is_optional => self.fail(number, ""),
                Err(NoLink::Failed(why)) => {
                    return Err(format!("node {} is unreachable: {why}", view.state.name_of(node)));
                }
                Err(NoLink::Connecting) => {
                    return Err(format!("node {} is unreachable", view.state.name_of(node)));
                }
            }
        }
        self.queue.next_unsent = self.queue.numbers().end;
        Ok(())
    }

    /// Returns `true` if WAIT may ask the guest with index `at`. Returns `false` once if writes may have been lost.
    #[cold]
    fn may_confirm(&mut self, at: usize, session: &Session, view: &View) -> bool {
        let (guest, unconfirmed) = (&self.guests[at], &mut self.unconfirmed);
        let started_ms = links::peer_started_ms(&self.forwarding, guest.node, self.lane);
        if unconfirmed.has_failed_over(&self.forwarding.cluster, view)
            || started_ms.is_some_and(|started_ms| unconfirmed.has_restarted(guest.group, started_ms, view))
        {
            *unconfirmed = Default::default();
            return false;
        }
        unconfirmed.begin_wait(view, session.engine.steady_ms());
        true
    }

    /// Returns `true` if a request need not wait for the requests in flight. The caller must then send it.
    fn may_send(&mut self, number: u64, node: NodeId, view: &View) -> bool {
        if self.guests.iter().all(|guest| guest.sent.numbers.is_empty()) {
            self.queue.is_optimistic = self.starts_reads_on_several_nodes(number, node, view);
        }
        let (is_optimistic, earlier) = (self.queue.is_optimistic, number - self.queue.numbers().start);
        let request = self.queue.get(number);
        let (may_write, may_overlap) = (request.may_write, request.may_overlap);
        let part = request.rare.as_ref().and_then(|rare| rare.part.as_ref());
        let is_later_part = part.is_some_and(|part| !part.is_first);
        if is_optimistic || request.is_part_of_read {
            return is_optimistic
                && request.optimism == Optimism::Possible
                && (is_later_part || earlier < MAX_OPTIMISTIC_READS);
        }
        // The other parts follow the first at once, on guests that know nothing of the earlier requests.
        if part.is_some() && !is_later_part && number != self.queue.numbers().start {
            return false;
        }
        let (mut is_busy_here, mut is_busy_elsewhere) = (false, false);
        for guest in self.guests.iter().filter(|guest| !guest.sent.numbers.is_empty()) {
            // The write's receipt would lack an earlier reply, and that request must not run again after the write.
            if guest.node == node && may_write && guest.sent.unkept > 0 {
                return false;
            }
            is_busy_here |= guest.node == node;
            is_busy_elsewhere |= guest.node != node;
        }
        // Under one view, a slot has one guest, which keeps the order of that slot's requests.
        let index = may_overlap.then_some(view.state.index);
        let overlaps = index.is_some() && index == self.queue.overlap_index;
        if is_busy_elsewhere && !overlaps && !is_later_part {
            return false;
        }
        if !overlaps {
            self.queue.overlap_index = index.filter(|_| !is_busy_here && !is_busy_elsewhere);
        }
        true
    }

    /// Returns `true` if a request for `node` begins a run of reads that also needs other nodes.
    fn starts_reads_on_several_nodes(&self, number: u64, node: NodeId, view: &View) -> bool {
        self.queue
            .iter_from(number)
            .take_while(|request| request.optimism == Optimism::Possible)
            .any(|read| read.is_part_of_read || node_of(read, view) != Some(node))
    }

    /// Sends a request to the guest with index `at`. See [`RequestHeader::unchanged_since`].
    fn send_request(
        &mut self,
        number: u64,
        at: usize,
        unchanged_since: Option<Stamp>,
        session: &Session,
        now: Instant,
    ) {
        let answered = self.queue.numbers().start;
        let is_kept = number < self.queue.writes_end && unchanged_since.is_none();
        let (request, guest) = (self.queue.get(number), &mut self.guests[at]);
        let mut header = RequestHeader {
            number,
            answered,
            queued: request.queued,
            repeated_since_ms: request
                .in_doubt_at()
                .map(|_| guest.channel.peer_clock().lower_bound(request.not_before_ms)),
            blocked_ms: request
                .blocked_since_ms
                .map_or(0, |since_ms| session.engine.steady_ms().abs_diff(since_ms)),
            resumes: std::mem::take(&mut guest.is_skipping),
            unchanged_since,
            options: request.options,
        };
        header.options.is_kept = is_kept;
        if let Some(rare) = &request.rare {
            header.options.asking = rare.referred_to.is_some();
            let digests = rare.digests.iter().filter(|_| request.options.has_scripts);
            for script in digests.filter_map(|sha| session.engine.scripts.cache.get(sha)) {
                Control::Script(&script.source).write(&mut guest.output.bytes);
            }
        }
        if header != guest.header {
            Control::Header(header).write(&mut guest.output.bytes);
        }
        guest.header = header.next();
        guest.output.bytes.extend_from_slice(&request.command);
        guest.sent.push(number, is_kept);
        request.stage = Stage::Sent(guest.id);
        request.optimism = unchanged_since.map_or(Optimism::Off, |_| Optimism::Sent);
        request.sent_at.get_or_insert(now);
    }

    /// Returns the index of the client's guest on `node`, which is opened if there is none.
    fn guest_on(&mut self, node: NodeId, session: &mut Session, view: &View) -> Result<usize, NoLink> {
        if let Some(at) = self.guests.iter().position(|guest| guest.node == node) {
            return Ok(at);
        }
        let group = view
            .state
            .node_group_of(node)
            .ok_or_else(|| NoLink::Failed("it has left the cluster".into()))?;
        let link = links::get(&self.forwarding, node, self.lane)?;
        self.copy_profile(session);
        let has_events = group.primary == node && node != view.me;
        let opening = Opening {
            client: session.client.id,
            addr: &session.client.addr,
            laddr: &session.client.laddr,
            group: group.id.as_str(),
            has_events,
        };
        let mut bytes = self
            .profile
            .as_ref()
            .map(|(message, _)| message.clone())
            .unwrap_or_default();
        if has_events {
            write_subscriptions(session, &mut bytes);
            if self.listening.as_ref().is_some_and(|listening| listening.has_gap) {
                Control::InvalidateAll {
                    is_target: session.client.has_flag(flag::TRACKING_TARGET),
                }
                .write(&mut bytes);
            }
        }
        self.last_guest += 1;
        self.guests.push(RemoteGuest {
            id: self.last_guest,
            node,
            group: group.id,
            channel: link.open(&wire::encode(&opening)),
            has_events,
            header: RequestHeader::default(),
            is_skipping: false,
            sent: SentRequests::default(),
            output: Buffer::from(bytes),
            input: Buffer::default(),
            streamed_bytes: 0,
        });
        Ok(self.guests.len() - 1)
    }

    /// Sends the client's profile to its guests if it has changed. Returns `true` if it has.
    pub(super) fn copy_profile(&mut self, session: &mut Session) -> bool {
        let user = session.login.account().user();
        let message = profile::encode(session, Login::new(session, &user, self.login_version));
        let has_changed = self.profile.as_ref().is_none_or(|(old, _)| *old != message);
        for guest in self.guests.iter_mut().filter(|_| has_changed) {
            guest.output.bytes.extend_from_slice(&message);
        }
        self.profile = Some((message, user));
        has_changed
    }

    /// Passes on a change of the user's permissions. It also applies to the requests that are in flight.
    pub(super) fn follow_rules(&mut self, session: &mut Session) {
        let is_outdated = self
            .profile
            .as_ref()
            .is_some_and(|(_, user)| !std::ptr::eq(Arc::as_ptr(user), session.login.user()));
        if is_outdated {
            self.login_version += 1;
            self.copy_profile(session);
            let login = Login::new(session, &session.login.account().user(), self.login_version);
            let notice = wire::encode(&login);
            self.guests.iter().for_each(|guest| guest.channel.notify(&notice));
        }
    }

    /// Ensures that the owner of slot 0 knows the client, even if the client is idle.
    pub(super) fn follow_home(&mut self, session: &mut Session, w: &mut Worker) {
        let version = self.forwarding.home_version.load(Ordering::SeqCst);
        if std::mem::replace(&mut self.home_version, version) == version
            || session.needs_auth()
            || self.is_cluster_client
        {
            return;
        }
        let view = local::view(w);
        if let Some(home) = placement::home(view).filter(|home| *home != view.me) {
            // Without a link, the version rises once there is one.
            let _has_link = self.guest_on(home, session, view);
        }
    }

    /// Ensures that a client that needs events has a guest on every other primary.
    pub(super) fn follow_primaries(&mut self, session: &mut Session, w: &mut Worker, cx: &mut Context<'_>) {
        while let Some(listening) = &mut self.listening
            && (listening.views.poll_changed(cx).is_ready()
                || listening
                    .retry
                    .as_mut()
                    .is_some_and(|retry| retry.as_mut().poll(cx).is_ready()))
        {
            let view = local::view(w);
            if session.client.has_flag(flag::NO_LOCAL_EVENTS) == view.is_primary() {
                session.client.set_flag(flag::NO_LOCAL_EVENTS, !view.is_primary());
                invalidate_cache(session);
            }
            listening.has_gap |= view.state.index != listening.first_index;
            let mut delay = None;
            for group in view
                .groups_with_keys()
                .iter()
                .filter_map(|id| view.state.node_groups.get(id))
            {
                match (group.primary != view.me).then(|| self.guest_on(group.primary, session, view)) {
                    None | Some(Ok(_)) => {}
                    Some(Err(NoLink::Connecting)) => delay = Some(EVENTS_RETRY_INTERVAL / 20),
                    Some(Err(NoLink::Failed(_))) => delay = delay.or(Some(EVENTS_RETRY_INTERVAL)),
                }
            }
            if let Some(listening) = &mut self.listening {
                listening.has_gap |= delay == Some(EVENTS_RETRY_INTERVAL);
                listening.retry = delay.map(|delay| Box::pin(tokio::time::sleep(delay)));
            }
        }
    }
}

/// Tells a client with a cache that it may have missed invalidations.
pub(super) fn invalidate_cache(session: &Session) {
    let has_channel = session.channels.contains(tracking::CHANNEL);
    tracking::invalidate_all(&session.engine.clients, &session.client, has_channel);
}

/// Returns the node that is to get a request next.
pub(super) fn node_of(request: &Request, view: &View) -> Option<NodeId> {
    let state = &view.state;
    let fixed = request
        .rare
        .as_ref()
        .and_then(|rare| rare.in_doubt_at.or(rare.referred_to));
    let group = match (
        fixed.and_then(|group| state.node_groups.get(&group)),
        request.destination,
    ) {
        (Some(group), _) => Some(group),
        (None, Destination::Slot(slot)) => state.owner(slot),
        (None, Destination::Group(group)) => state.node_groups.get(&group),
        (None, Destination::Optional(node)) => return Some(node),
    };
    group.map(|group| group.primary)
}
