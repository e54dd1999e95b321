//! Handles what a client's guests send, and passes it on in order.
//!
//! A guest's messages stay in its channel until it is their turn. A client that does not read therefore stalls its own
//! guests, and an invalidation never overtakes the reply that it invalidates.
//!
//! Must not know: how requests are sent.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use holdfast_cluster_state::NodeGroupId;
use holdfast_cluster_state::state::View;
use holdfast_engine::client::{Message, flag};
use holdfast_engine::scripting::cache::sha_of;
use holdfast_engine::session::relay::RelayProgress;
use holdfast_engine::session::{Replies, Session};
use holdfast_engine::worker::Worker;

use super::queue::{Destination, Request, Stage};
use super::sending::invalidate_cache;
use super::{Entry, Pace, RemoteGuest};
use crate::placement::open_slot_error;
use crate::wire::{Blocked, DISCONNECT, MIN_STREAMED_BYTES, ROLE_CHANGED, Refused, Stall, UNKNOWN_OUTCOME};
use crate::{local, scripts};

/// A request fails when this many links were lost with it, because it may be what ends their servers. A link that
/// this node closes after a change of roles does not count.
const MAX_LOSSES: u8 = 3;
/// Maximum length of the error with which a guest ends.
const MAX_ERROR_BYTES: usize = 1 << 10;

/// The result of looking at one guest's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A message has been handled.
    Handled,
    /// The next message is incomplete.
    Incomplete,
    /// The next message has to wait for its turn, or has not arrived.
    Waiting,
    /// The guest has been removed.
    Lost,
    /// The client must be disconnected.
    Closed,
}

impl Entry {
    /// Appends replies and messages to `out` until it has `limit` bytes. Returns `None` if there may be more to send.
    pub(super) fn receive(
        &mut self,
        session: &mut Session,
        w: &mut Worker,
        cx: &mut Context<'_>,
        out: &mut Vec<u8>,
        limit: usize,
    ) -> Option<RelayProgress> {
        let first = self.queue.numbers().start;
        self.queue.pop_answered(out);
        let (mut has_changed, mut now) = (self.queue.numbers().start != first, None);
        let mut at = 0;
        while at < self.guests.len() {
            if out.len() >= limit {
                // A client that does not read must still be disconnected if its guest is killed.
                let is_killed = |guest: &RemoteGuest| {
                    guest.channel.poll_closed(cx).is_ready()
                        && guest.channel.close_reason().starts_with(DISCONNECT)
                };
                return Some(match self.guests.iter().any(is_killed) {
                    true => RelayProgress::Closed,
                    false => RelayProgress::Full,
                });
            }
            let step = match self.handle_next(at, session, w, out, &mut now) {
                Step::Incomplete => self.read(at, session, cx, out),
                step => step,
            };
            match step {
                Step::Handled | Step::Lost => has_changed = true,
                Step::Incomplete => {}
                Step::Waiting => at += 1,
                Step::Closed => return Some(RelayProgress::Closed),
            }
            self.queue.pop_answered(out);
        }
        (!has_changed).then_some(RelayProgress::Idle)
    }

    /// Reads more of a guest's input. Returns `Incomplete` if there was any.
    fn read(&mut self, at: usize, session: &Session, cx: &mut Context<'_>, out: &mut Vec<u8>) -> Step {
        let guest = &mut self.guests[at];
        let append = |bytes: &[u8]| {
            guest.input.bytes.extend_from_slice(bytes);
            bytes.len()
        };
        match guest.channel.poll_read(cx, append) {
            Poll::Pending => Step::Waiting,
            Poll::Ready(1..) => Step::Incomplete,
            Poll::Ready(0) if guest.streamed_bytes > 0 => Step::Closed,
            Poll::Ready(0) => match guest.channel.close_reason().strip_prefix(DISCONNECT) {
                Some(error) => self.close_with_error(at, error, out),
                None => {
                    self.lose_guest(at, session);
                    Step::Lost
                }
            },
        }
    }

    /// Handles the next message in a guest's input, if it is complete and need not wait.
    fn handle_next(
        &mut self,
        at: usize,
        session: &mut Session,
        w: &mut Worker,
        out: &mut Vec<u8>,
        now: &mut Option<Instant>,
    ) -> Step {
        let (id, head) = (self.guests[at].id, self.queue.head());
        let waits_for_other =
            head.is_some_and(|head| matches!(head.stage, Stage::Sent(other) if other != id));
        let may_stream = head.is_some_and(Request::passes_reply_on);
        if self.guests[at].streamed_bytes > 0 {
            return self.stream(at, out, now);
        }
        if waits_for_other
            && (self.pace == Pace::Syncing
                || self.queue.is_optimistic
                || self.awaits_tracked_read()
                || self.guests.iter().any(|guest| guest.streamed_bytes > 0))
        {
            return Step::Waiting;
        }
        let guest = &mut self.guests[at];
        let Some((header, rest)) = guest.input.unread().split_first_chunk() else {
            return Step::Incomplete;
        };
        let Some((message, len)) = Message::parse(*header) else {
            // The last reply to a guest that is evicted, or whose command cannot be decoded, has no header.
            return match self.guests[at].input.unread() {
                error @ [b'-', .., b'\n'] => self.close_with_error(at, error, out),
                [b'-', rest @ ..] if rest.len() < MAX_ERROR_BYTES => Step::Incomplete,
                _ => Step::Closed,
            };
        };
        let number = guest.sent.numbers.front().copied();
        let is_head = number == Some(self.queue.numbers().start);
        if message == Message::Reply && waits_for_other {
            return Step::Waiting;
        }
        if message == Message::Reply && len >= MIN_STREAMED_BYTES && is_head && may_stream {
            guest.input.consume(Message::HEADER_BYTES);
            guest.streamed_bytes = len;
            // A reply of this size is neither a status nor an error.
            self.note_reply(self.queue.numbers().start, b"$", session, w);
            return Step::Handled;
        }
        if rest.len() < len {
            return Step::Incomplete;
        }
        let mut input = std::mem::take(&mut guest.input);
        let content = &input.unread()[Message::HEADER_BYTES..][..len];
        let is_valid = match (message, number) {
            (Message::Push, _) => {
                self.push_message(content, out);
                true
            }
            (Message::Redirected, _) => {
                session.client.set_flag(flag::TRACKING_TARGET, true);
                true
            }
            (Message::Reply, Some(number)) => {
                self.note_reply(number, content, session, w);
                self.answer(at, content, out, now);
                true
            }
            (Message::Refusal, Some(number)) => postcard::from_bytes(content)
                .map(|refused| self.refused(at, number, refused, session, local::view(w)))
                .is_ok(),
            (Message::Blocked, Some(number)) => postcard::from_bytes(content)
                .map(|report| self.blocked(at, number, &report, session))
                .is_ok(),
            (Message::Reply | Message::Refusal | Message::Blocked, None) => false,
        };
        input.consume(Message::HEADER_BYTES + len);
        self.guests[at].input = input;
        if is_valid { Step::Handled } else { Step::Closed }
    }

    /// Ends the connection because the guest with index `at` has ended with `error`. The client would take the error for the
    /// reply to its oldest request, so it gets none if that request may have run elsewhere.
    fn close_with_error(&self, at: usize, error: &[u8], out: &mut Vec<u8>) -> Step {
        let has_no_effect = |head: &Request| {
            let is_elsewhere = matches!(head.stage, Stage::Sent(other) if other != self.guests[at].id);
            head.is_part_of_read || (!is_elsewhere && head.in_doubt_at().is_none())
        };
        if self.queue.head().is_none_or(has_no_effect) {
            out.extend_from_slice(error);
        }
        Step::Closed
    }

    /// Passes on the next piece of a large reply.
    fn stream(&mut self, at: usize, out: &mut Vec<u8>, now: &mut Option<Instant>) -> Step {
        let guest = &mut self.guests[at];
        let len = guest.streamed_bytes.min(guest.input.unread().len());
        out.extend_from_slice(&guest.input.unread()[..len]);
        guest.input.consume(len);
        guest.streamed_bytes -= len;
        if guest.streamed_bytes > 0 {
            return Step::Incomplete;
        }
        self.answer(at, &[], out, now);
        Step::Handled
    }

    /// Passes on a message that answers no request. It follows every reply that guests have sent before it.
    fn push_message(&mut self, content: &[u8], out: &mut Vec<u8>) {
        let numbers = self.queue.numbers();
        let is_early = |number: &u64| {
            let request = self.queue.get(*number);
            request.stage == Stage::Answered && request.sent_at.is_some()
        };
        match numbers.rev().find(is_early) {
            Some(number) => self
                .queue
                .update(number, |request| request.output.extend_from_slice(content)),
            None => out.extend_from_slice(content),
        }
    }

    /// Completes the oldest request of the guest with index `at`.
    fn answer(&mut self, at: usize, reply: &[u8], out: &mut Vec<u8>, now: &mut Option<Instant>) {
        let Some(number) = self.guests[at].sent.pop() else {
            return;
        };
        let (is_head, writes_end) = (number == self.queue.numbers().start, self.queue.writes_end);
        let request = self.queue.get(number);
        let now = *now.get_or_insert_with(Instant::now);
        self.stats.requests += 1;
        let taken = now.saturating_duration_since(request.sent_at.unwrap_or(now));
        self.stats.micros += taken.as_micros() as u64;
        if request.may_write {
            self.batch_timing.note_answer(request, taken, now);
        } else if request.is_wait && writes_end <= number {
            self.unconfirmed.note_confirmation(self.guests[at].group, reply);
        }
        if is_head && request.passes_reply_on() {
            out.extend_from_slice(reply);
            self.queue.answer(number, &[]);
        } else {
            self.queue.answer(number, reply);
        }
        self.outage.take_if(|outage| outage.delay.is_none());
    }

    /// Applies what a reply means for this node.
    fn note_reply(&mut self, number: u64, reply: &[u8], session: &mut Session, w: &mut Worker) {
        let Some(rare) = &mut self.queue.get(number).rare else {
            return;
        };
        // A script that has failed may not even compile. If it does, its owner has it.
        if !reply.starts_with(b"-") {
            let is_missing = |source: &&[u8]| w.engine.scripts.cache.get(&sha_of(source)).is_none();
            let missing = rare.scripts.iter().map(|source| &**source).filter(is_missing);
            missing.for_each(|source| scripts::cache(&w.engine, source));
        }
        let settings = std::mem::take(&mut rare.settings);
        // The reply is empty if the transaction has run CLIENT REPLY OFF.
        let has_run = reply.is_empty() || (reply.starts_with(b"*") && !reply.starts_with(b"*-1"));
        if !settings.is_empty() && has_run {
            self.apply_settings(session, &settings, reply, w);
            // The transaction may have run CLIENT REPLY.
            self.queue.get(number).is_muted = session.replies != Replies::On;
        }
    }

    /// Takes back all requests of a guest that has refused the one with `number`.
    fn refused(&mut self, at: usize, number: u64, refused: Refused, session: &Session, view: &View) {
        let guest = &mut self.guests[at];
        guest.is_skipping = true;
        while let Some(skipped) = guest.sent.pop() {
            self.queue.resend(skipped);
        }
        let request = self.queue.get(number);
        if refused != Refused::NotPrimary
            && let Some(rare) = &mut request.rare
        {
            rare.in_doubt_at = None;
        }
        match refused {
            Refused::Conflict => {}
            Refused::NoScript => request.options.has_scripts = true,
            Refused::Migrated(group) => request.rare().referred_to = NodeGroupId::parse(&group),
            Refused::NotPrimary => self.note_outage(session, "a primary is not serving"),
            Refused::NotOwner => {
                if let Some(rare) = &mut request.rare {
                    rare.referred_to = None;
                }
                if let Destination::Slot(slot) = request.destination
                    && view.state.open_slots.contains_key(&slot)
                {
                    self.delay_or_fail(session, &open_slot_error(slot));
                } else {
                    self.note_outage(session, "a slot is not served");
                }
            }
        }
    }

    /// Notes that the request with `number` is blocked, so that neither it nor a later one has run on this guest.
    fn blocked(&mut self, at: usize, number: u64, report: &Blocked<'_>, session: &Session) {
        self.outage.take_if(|outage| outage.delay.is_none());
        self.queue.update(number, |request| {
            request
                .blocked_since_ms
                .get_or_insert_with(|| session.engine.steady_ms());
            if let Some(rare) = &mut request.rare {
                rare.losses = 0;
            }
            if !report.command.is_empty() {
                request.command = report.command.to_vec();
            }
        });
        for later in &self.guests[at].sent.numbers {
            let request = self.queue.get(*later);
            if *later == number || request.in_doubt_at().is_none() {
                request.not_before_ms = request.not_before_ms.max(report.as_of_ms);
            }
        }
    }

    /// Removes a guest. Its unanswered requests may or may not have run.
    pub(super) fn lose_guest(&mut self, at: usize, session: &Session) {
        let mut guest = self.guests.swap_remove(at);
        let was_busy = !guest.sent.numbers.is_empty();
        if guest.channel.close_reason() == ROLE_CHANGED {
            guest.channel.link().close();
        }
        let has_lost_link = guest.channel.link().has_failed();
        let notice = guest.channel.take_notice();
        let stall = notice.and_then(|notice| postcard::from_bytes::<Stall>(&notice).ok());
        self.home_version = 0;
        while let Some(number) = guest.sent.pop() {
            self.stats.interrupted += 1;
            let request = self.queue.resend(number);
            request.options.must_not_run |= stall
                .as_ref()
                .is_some_and(|stall| request.not_before_ms < stall.as_of_ms);
            request.rare().losses += u8::from(has_lost_link);
            match request.is_repeatable && !request.options.any_role && request.rare().losses < MAX_LOSSES {
                true => request.rare().in_doubt_at = Some(guest.group),
                false => self.fail(number, UNKNOWN_OUTCOME),
            }
        }
        if was_busy {
            self.note_outage(session, "a primary was lost");
        }
        if let Some(listening) = &mut self.listening {
            listening.has_gap = true;
            listening.retry = Some(Box::pin(tokio::time::sleep(Duration::from_millis(1))));
            invalidate_cache(session);
        }
    }
}
