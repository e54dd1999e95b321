//! A guest: the session that runs the requests of another node's client. It is served like any other connection, so
//! blocking, WATCH, tracking, output limits and the reply gate apply to it unchanged.
//!
//! Must not know: where the entry node sends a refused request.

mod spanning;

use std::collections::hash_map::Entry;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use std::time::Duration;

use holdfast_base_net::stream::ClientStream;
use holdfast_base_threads::event_loop;
use holdfast_cluster_state::NodeGroupId;
use holdfast_commands::spec::Flags;
use holdfast_engine::blocking::{self, Waiter};
use holdfast_engine::client::{Client, Message, flag};
use holdfast_engine::receipts::{NumberedReplies, Outcome, PendingReceipt};
use holdfast_engine::registry::{CommandEntry, Registry};
use holdfast_engine::scripting::cache::{Sha, parse_sha};
use holdfast_engine::session::relay::{Refusal, Relay, RelayProgress, RelayStatus};
use holdfast_engine::session::{BlockedCommand, ChannelKind, Flow, Interruption, Plan, Session};
use holdfast_engine::transactions::ReadPoint;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_engine::{acl, tracking};
use holdfast_resp::{Frame, Reply, ReplyMark};
use holdfast_storage::effects::Class;
use tokio::time::Sleep;

use crate::mux::{Channel, ChannelStream};
use crate::profile::Login;
use crate::transactions::messages::Key;
use crate::wire::{self, Blocked, Control, DISCONNECT, Opening, Refused, RequestHeader, UNKNOWN_OUTCOME};
use crate::{Forwarding, local, scripts};

/// Interval between reports that a request is still blocked. It is far below the time for which receipts are kept.
const BLOCKED_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum size of the replies that are kept for the next receipt, in bytes.
const MAX_KEPT_REPLY_BYTES: usize = 64 << 10;

const STALLED: &str =
    "ERR The command, or one before it, ran for so long that its node was replaced. It has had no effect";

#[derive(Debug)]
struct Guest {
    seat: Arc<Seat>,
    channel: Arc<Channel>,
    /// The node group whose member the entry node takes this node to be.
    group: NodeGroupId,
    /// The number of this node's role changes when the link was accepted.
    era: u64,
    /// The header of the next or running request.
    header: RequestHeader,
    /// Number of commands that have been queued for that request.
    queued: usize,
    /// True from a refusal until the entry node has handled it.
    is_skipping: bool,
    /// The error reply for all requests, while the guest lacks a usable profile.
    error: Option<String>,
    /// Like `error`, for the login.
    login_error: Option<String>,
    login_version: u64,
    /// The permissions against which the waiting request was last checked.
    checked_user: Option<Arc<acl::User>>,
    /// The replies that must become part of the next receipt.
    kept: NumberedReplies,
    /// The blocked request, and the time of its next report.
    blocked: Option<(Arc<Waiter>, Pin<Box<Sleep>>)>,
    /// True once the entry node has been told that the client gets the invalidations of others.
    has_reported_redirect: bool,
    /// For EXEC: the keys that the client watches, on any node.
    watched: Vec<Key>,
    /// The running request, if it is a transaction over nodes.
    spanning: Option<Box<spanning::Spanning>>,
    /// `Some` once the running request has asked the other primaries for its scripts. Set when they have answered.
    script_search: Option<Arc<AtomicBool>>,
}

/// The right to be a client's only guest on this node. A new guest waits for it, because it must see the receipts of
/// the previous one.
#[derive(Debug)]
struct Seat {
    forwarding: Arc<Forwarding>,
    /// The client's id on its entry node.
    client: u64,
}

/// Starts a guest for a channel that an entry node has opened, in `lane`.
pub(crate) fn accept(forwarding: &Arc<Forwarding>, channel: Channel, opening: &[u8], era: u64, lane: usize) {
    let (Ok(opening), Some(host)) = (
        postcard::from_bytes::<Opening<'_>>(opening),
        forwarding.host.upgrade(),
    ) else {
        return channel.close(DISCONNECT);
    };
    let Some(group) = NodeGroupId::parse(opening.group) else {
        return channel.close(DISCONNECT);
    };
    let (id, has_events) = (opening.client, opening.has_events);
    let (addr, laddr) = (opening.addr.to_owned(), opening.laddr.to_owned());
    let (forwarding, own_host) = (Arc::clone(forwarding), Arc::clone(&host));
    let serve = async move {
        let Some(seat) = Seat::take(&forwarding, id, &channel).await else {
            return;
        };
        let (engine, clients) = (&forwarding.engine, &forwarding.engine.clients);
        // The id is in use if the entry node is this node.
        let own_id = match clients.get(id) {
            Some(_) => clients.next_id(),
            // A replica or spare gets only the commands for all nodes, which must not fail here.
            // The entry nodes limit their clients.
            None if clients.count() < engine.config.maxclients() || engine.is_replica_or_spare() => id,
            None => return channel.close(&[DISCONNECT, b"-ERR max number of clients reached\r\n"].concat()),
        };
        let mut client = Client::new(own_id, addr, laddr, -1, engine.steady_ms(), false);
        client.listed_id = id;
        client.set_flag(flag::GUEST, true);
        client.set_flag(flag::NO_LOCAL_EVENTS, !has_events);
        let channel = Arc::new(channel);
        let running = Some((own_id, Arc::downgrade(&channel)));
        forwarding.guests.lock().insert(id, running);
        let stream = ClientStream::Forwarded(Box::new(ChannelStream(Arc::clone(&channel))));
        let guest = Guest {
            seat: Arc::new(seat),
            channel,
            group,
            era,
            header: RequestHeader::default(),
            queued: 0,
            is_skipping: false,
            error: None,
            login_error: Some("NOAUTH Authentication required.".to_owned()),
            login_version: 0,
            checked_user: None,
            kept: NumberedReplies::default(),
            blocked: None,
            has_reported_redirect: false,
            watched: Vec::new(),
            spanning: None,
            script_search: None,
        };
        own_host.serve(stream, client, Box::new(guest)).await;
    };
    host.spawn(lane, Box::pin(serve));
}

impl Seat {
    /// Waits until the client's previous guest has ended, which it does because its channel is closed. Returns `None` if
    /// `channel` has been closed too.
    async fn take(forwarding: &Arc<Forwarding>, client: u64, channel: &Channel) -> Option<Self> {
        let take = || match channel.is_open() {
            true => match forwarding.guests.lock().entry(client) {
                Entry::Occupied(_) => None,
                Entry::Vacant(seat) => Some(seat.insert(None).is_none()),
            },
            false => Some(false),
        };
        let is_taken = forwarding.guest_ended.until(take).await;
        is_taken.then(|| Self {
            forwarding: Arc::clone(forwarding),
            client,
        })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.forwarding.guests.lock().remove(&self.client);
        self.forwarding.guest_ended.notify();
    }
}

impl Relay for Guest {
    fn execute(&mut self, session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        let control = plan.found.map_or_else(|| Control::parse(plan.frame), |_| None);
        let is_sync = matches!(control, Some(Control::Sync(_)));
        if let Some(control) = control {
            self.apply(control, session, w);
            if !is_sync {
                return None;
            }
        }
        if self.is_skipping {
            return None;
        }
        if w.era != self.era {
            self.channel.close(wire::ROLE_CHANGED);
            return Flow::Close.into_interruption();
        }
        if self.queued < self.header.queued {
            self.queue(session, plan, w);
            return None;
        }
        let start = w.reply.mark();
        w.reply.raw(&Message::Reply.header(0));
        let flow = match is_sync {
            true => Ok(None),
            false => self.answer(session, plan, w),
        };
        self.finish(session, plan, flow, start, w)
    }

    fn reroute(&mut self, _: &mut Session, _: &Waiter, w: &mut Worker) {
        self.refuse(&Refused::NotOwner, w);
    }

    fn poll(
        &mut self,
        session: &mut Session,
        w: &mut Worker,
        cx: &mut Context<'_>,
        out: &mut Vec<u8>,
        _: usize,
    ) -> RelayProgress {
        if self.channel.poll_closed(cx).is_ready() {
            session.client.kill();
        }
        if let Some(notice) = self.channel.take_notice()
            && let Ok(login) = postcard::from_bytes::<Login>(&notice)
            && login.version > self.login_version
        {
            self.log_in(&login, session);
        }
        let is_checked = |user: &Arc<acl::User>| std::ptr::eq(Arc::as_ptr(user), session.login.user());
        if !self.checked_user.as_ref().is_some_and(is_checked) {
            self.checked_user = Some(session.login.account().user());
            self.check_blocked(session, w);
            self.check_spanning(session, w);
        }
        self.poll_spanning(session, cx, out);
        if !self.has_reported_redirect && session.client.has_flag(flag::TRACKING_TARGET) {
            self.has_reported_redirect = true;
            session.client.write_message(out, Message::Redirected, &[]);
        }
        while let Some((waiter, timer)) = &mut self.blocked {
            let as_of_ms = self.channel.peer_clock().peer_ms;
            if waiter.is_done() {
                self.blocked = None;
            } else if timer.as_mut().poll(cx).is_ready() {
                timer
                    .as_mut()
                    .reset(tokio::time::Instant::now() + BLOCKED_REPORT_INTERVAL);
                session.client.write_message(
                    out,
                    Message::Blocked,
                    &wire::encode(&Blocked {
                        as_of_ms,
                        command: &[],
                    }),
                );
            } else {
                break;
            }
        }
        RelayProgress::Idle
    }

    fn status(&self) -> RelayStatus {
        let spanning = self.spanning.as_ref();
        RelayStatus {
            is_stalled: spanning.is_some_and(|spanning| spanning.result.is_none())
                || self
                    .script_search
                    .as_ref()
                    .is_some_and(|has_ended| !has_ended.load(Ordering::Acquire)),
            // An invalidation must not overtake the reply.
            holds_mail: spanning.is_some_and(|spanning| spanning.blocked.is_none()),
            ..RelayStatus::default()
        }
    }

    fn close(&mut self, session: &Session) {
        let forwarding = &self.seat.forwarding;
        // In these cases, the guest has ended because of this node. Otherwise its client is the cause.
        let has_lost_role =
            forwarding.engine.gate.era() != self.era || !forwarding.cluster.plane().is_lease_valid();
        let is_lost = has_lost_role
            || forwarding.engine.shutdown.is_cancelled()
            || session.client.has_flag(flag::MAILBOX_INVALID);
        self.channel.close(if is_lost { &[] } else { DISCONNECT });
    }
}

impl Guest {
    fn apply(&mut self, control: Control<'_>, session: &mut Session, w: &mut Worker) {
        match control {
            Control::Header(header) => {
                self.is_skipping &= !header.resumes;
                self.watched.clear();
                self.kept.forget_before(header.answered);
                self.header = header;
            }
            Control::Sync(command) => {
                if let Some(entry) = Registry::get().find_full(command.as_bytes()) {
                    session.client.last_command.store(entry.id, Ordering::Relaxed);
                }
            }
            Control::Profile(profile) => {
                if profile.login.version >= self.login_version {
                    self.log_in(&profile.login, session);
                }
                self.error = profile.apply(session).err();
                w.reply.set_proto(session.proto);
                w.reply.library_style = session.library_style;
            }
            Control::Subscription { name, kinds } => {
                for (kind, on) in ChannelKind::ALL.into_iter().zip(kinds) {
                    session.set_subscribed(kind, name, on);
                }
                session.note_subscriptions();
            }
            Control::UnsubscribeAll => session.unsubscribe_all(),
            Control::Unwatch => session.unwatch(),
            Control::Watched(keys) => self.watched = keys,
            Control::Script(source) => scripts::cache(&w.engine, source),
            Control::InvalidateAll { is_target } => {
                if is_target {
                    session.client.set_flag(flag::TRACKING_TARGET, true);
                }
                let has_channel = session.channels.contains(tracking::CHANNEL);
                tracking::invalidate_all(&session.engine.clients, &session.client, has_channel);
            }
        }
    }

    fn log_in(&mut self, login: &Login, session: &mut Session) {
        (self.login_error, self.login_version) = (login.apply(session).err(), login.version);
        self.checked_user = None;
    }

    /// Ends the blocked request if the user may no longer run it.
    fn check_blocked(&self, session: &Session, w: &mut Worker) {
        let Some((waiter, _)) = &self.blocked else { return };
        let Some(frame) = waiter.frame.frame().filter(|_| waiter.first_key().is_some()) else {
            return;
        };
        let denial = acl::permit_waiter(w, &session.client, waiter.entry, &frame, waiter.db).err();
        if let Some(error) = self.login_error.clone().or(denial) {
            let mut reply = Reply::default();
            reply.error(&error);
            blocking::unblock(&session.engine, None, waiter, reply.as_bytes());
        }
    }

    /// Adds a command to the transaction. The entry node has already answered QUEUED.
    fn queue(&mut self, session: &mut Session, plan: &Plan<'_>, w: &mut Worker) {
        let start = w.reply.mark();
        let multi = session.multi.get_or_insert_default();
        match plan.found {
            Some(entry) => drop(session.admit_relayed(entry, plan.frame, w)),
            None => multi.aborted = true,
        }
        w.reply.truncate_to(start);
        self.queued += 1;
    }

    /// Writes the reply to a request, which is either known already or comes from running it.
    fn answer(
        &mut self,
        session: &mut Session,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Result<Interruption, Refused> {
        if let Some(spanning) = self.spanning.take() {
            return self.end_spanning(*spanning, session, w);
        }
        let RequestHeader { number, options, .. } = self.header;
        if !options.any_role && !local::is_serving(w) {
            return Err(Refused::NotPrimary);
        }
        if let Some(since_ms) = self.header.repeated_since_ms.filter(|_| !options.any_role) {
            if local::view(w)
                .my_node_group()
                .is_none_or(|group| group.id != self.group)
            {
                return Err(Refused::NotPrimary);
            }
            let outcome = w.engine.receipts.outcome(self.seat.client, number, since_ms);
            // Any outcome, even "no effect", could otherwise be reversed by another failover.
            w.record_read_dependency(w.engine.log.last_change_offset());
            // The reply may confirm a write, so it must not pass a gate that is open only for reads.
            w.logged |= options.is_kept;
            match outcome {
                Outcome::Answered(reply) => {
                    w.reply.raw(&reply);
                    // This guest does not track the keys in that reply.
                    tracking::invalidate_all(&w.engine.clients, &session.client, false);
                    return Ok(None);
                }
                Outcome::Unknown if options.is_kept => return fail(UNKNOWN_OUTCOME, w),
                Outcome::Unknown | Outcome::NoEffect if options.must_not_run => return fail(STALLED, w),
                Outcome::Unknown | Outcome::NoEffect => {}
            }
        }
        if let Some(error) = self.login_error.as_ref().or(self.error.as_ref()) {
            return fail(error, w);
        }
        if plan.found.is_some_and(|entry| entry.is(Flags::RUNS_QUEUE)) {
            session.multi.get_or_insert_default();
        }
        let missing: Vec<Sha> = digests(session, plan)
            .filter(|sha| w.engine.scripts.cache.get(sha).is_none())
            .collect();
        if !missing.is_empty() && !options.has_scripts {
            return Err(Refused::NoScript);
        }
        if !missing.is_empty() && self.script_search.is_none() && !local::view(w).has_one_owner() {
            return Ok(self.search_scripts(session, missing));
        }
        match self.header.unchanged_since {
            Some(stamp) => read_optimistically(session, plan, ReadPoint::from_numbers(stamp), w),
            None => self.run(session, plan, w),
        }
    }

    /// Makes the request wait until the other primaries have sent the scripts that they have.
    fn search_scripts(&mut self, session: &Session, digests: Vec<Sha>) -> Interruption {
        let has_ended = Arc::clone(self.script_search.insert(Arc::default()));
        let (forwarding, client) = (Arc::clone(&self.seat.forwarding), Arc::clone(&session.client));
        event_loop::spawn(async move {
            scripts::fetch(&forwarding, digests).await;
            has_ended.store(true, Ordering::Release);
            client.waker.wake();
        });
        Flow::Wait(WaitReason::Relay.until_woken()).into_interruption()
    }

    fn run(
        &mut self,
        session: &mut Session,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Result<Interruption, Refused> {
        let options = self.header.options;
        session.asking = options.asking;
        session.forget_last_write();
        if session.tracks {
            session.client.set_flag(flag::TRACKING_CACHING, options.caching);
        }
        let watches_all = || {
            let own = &session.watching.keys;
            own.len() == self.watched.len()
                && self
                    .watched
                    .iter()
                    .all(|key| own.contains_key(&(key.db, key.name[..].into())))
        };
        if session.multi.as_ref().is_some_and(|multi| !multi.aborted) && !watches_all() {
            return self.begin_spanning(session, plan, w);
        }
        let (reply_start, errors) = (w.reply.len(), w.counters.errors);
        let earlier = if options.is_kept {
            std::mem::take(&mut self.kept)
        } else {
            NumberedReplies::default()
        };
        let receipt = self.pending_receipt(earlier, reply_start);
        w.command.replace_receipt(receipt);
        let ran = local::run(session, plan, w);
        if let Some(unissued) = w.command.replace_receipt(None) {
            self.kept = unissued.earlier;
            self.keep_reply(reply_start, w);
        }
        if w.counters.errors != errors && !options.any_role && !local::is_serving(w) {
            // The error may say that the lease has expired. The next primary knows the outcome.
            self.channel.close(&[]);
            return Ok(Flow::Close.into_interruption());
        }
        match ran {
            Ok(flow) => Ok(flow),
            Err(Refusal::Spans) => self.begin_spanning(session, plan, w),
            Err(Refusal::NotOwner) => Err(Refused::NotOwner),
            Err(Refusal::Migrated(slot)) => {
                let target = local::view(w)
                    .state
                    .open_slots
                    .get(&slot)
                    .and_then(|marks| marks.migrating_to);
                Err(target.map_or(Refused::NotOwner, |group| Refused::Migrated(group.to_string())))
            }
        }
    }

    /// Returns the receipt for the running request, unless no request of its pipeline may write.
    fn pending_receipt(&self, earlier: NumberedReplies, reply_start: usize) -> Option<PendingReceipt> {
        self.header.options.is_kept.then_some(PendingReceipt {
            client: self.seat.client,
            answered: self.header.answered,
            number: self.header.number,
            earlier,
            reply_start,
        })
    }

    /// Keeps the reply to a request that has not written, for the next receipt.
    fn keep_reply(&mut self, start: usize, w: &Worker) {
        let len = w.reply.len() - start;
        if len > 0 && self.kept.bytes() + len <= MAX_KEPT_REPLY_BYTES {
            self.kept.push(self.header.number, &w.reply, start);
        }
    }

    /// Completes the message that starts at `start`, and moves on to the next request unless this one has to wait.
    fn finish(
        &mut self,
        session: &mut Session,
        plan: &Plan<'_>,
        mut flow: Result<Interruption, Refused>,
        start: ReplyMark,
        w: &mut Worker,
    ) -> Interruption {
        match flow.as_mut().map(Option::as_deref_mut) {
            Ok(Some(Flow::Wait(_))) => {
                w.reply.truncate_to(start);
                return flow.ok()?;
            }
            Ok(Some(Flow::Blocked(blocked))) => {
                w.reply.truncate_to(start);
                self.report_blocked(session, plan.frame, blocked, w);
            }
            Ok(None | Some(Flow::Continue | Flow::Close | Flow::Replica { .. })) => {
                let len = w
                    .reply
                    .len()
                    .saturating_sub(start.position() + Message::HEADER_BYTES);
                if w.reply.len() > start.position() {
                    w.reply.overwrite(start.position(), &Message::Reply.header(len));
                }
            }
            Err(refused) => {
                w.reply.truncate_to(start);
                self.refuse(refused, w);
            }
        }
        if session.multi.is_some() {
            // A transaction that has not run keeps its watched keys only if it will come back.
            match flow {
                Ok(_) => session.discard(),
                Err(_) => session.clear_queue(),
            }
        }
        (self.header, self.queued, self.script_search) = (self.header.next(), 0, None);
        self.watched.clear();
        flow.ok()?
    }

    fn report_blocked(
        &mut self,
        session: &Session,
        frame: &Frame<'_>,
        blocked: &mut BlockedCommand,
        w: &mut Worker,
    ) {
        blocked.timeout_ms = blocked
            .timeout_ms
            .map(|ms| ms.saturating_sub(self.header.blocked_ms).max(1));
        let mut command = Vec::new();
        if let Some(resolved) = blocked
            .waiter
            .frame
            .frame()
            .filter(|_| blocked.waiter.first_key().is_some())
            && !resolved.iter().eq(frame.iter())
        {
            wire::write_command(&mut command, &resolved);
        }
        let mut message = Vec::new();
        let report = Blocked {
            as_of_ms: i64::MIN,
            command: &command,
        };
        session
            .client
            .write_message(&mut message, Message::Blocked, &wire::encode(&report));
        w.reply.raw(&message);
        let timer = Box::pin(tokio::time::sleep(BLOCKED_REPORT_INTERVAL));
        self.blocked = Some((Arc::clone(&blocked.waiter), timer));
    }

    fn refuse(&mut self, refused: &Refused, w: &mut Worker) {
        let content = wire::encode(refused);
        w.reply.raw(&Message::Refusal.header(content.len()));
        w.reply.raw(&content);
        self.is_skipping = true;
    }
}

/// Runs a read if its keys have not changed since `point`. After any refusal, the entry node sends it in the usual way.
fn read_optimistically(
    session: &mut Session,
    plan: &Plan<'_>,
    point: ReadPoint,
    w: &mut Worker,
) -> Result<Interruption, Refused> {
    // The entry node may discard the reply and repeat the read, which no client should see.
    if w.engine.observe.monitors.any() || w.command.effects.event_mask & Class::KeyMiss as u16 != 0 {
        return Err(Refused::Conflict);
    }
    session.asking = false;
    let (start, errors) = (w.reply.len(), w.counters.errors);
    let ran = w.with_context(
        |context| context.read_point = Some(point),
        |w| local::run(session, plan, w),
    );
    // The entry node may have to keep the whole reply.
    let is_too_large = w.reply.len() >= start + wire::MIN_STREAMED_BYTES;
    let may_report_lost_lease = w.counters.errors != errors && !local::is_serving(w);
    if is_too_large || may_report_lost_lease {
        return Err(Refused::Conflict);
    }
    ran.map_err(|_| Refused::Conflict)
}

fn fail(error: &str, w: &mut Worker) -> Result<Interruption, Refused> {
    w.reply.error(error);
    w.count_error(error.as_bytes());
    Ok(None)
}

/// Returns the digests of the scripts that a request calls: its command's, or those of the session's transaction.
pub(crate) fn digests<'a>(session: &'a Session, plan: &'a Plan<'a>) -> impl Iterator<Item = Sha> + 'a {
    let queue = session.multi.iter().flat_map(|multi| &multi.queue);
    let queue = queue.filter_map(|(entry, frame)| Some((*entry, frame.frame()?)));
    let commands = queue.chain(plan.found.map(|entry| (entry, *plan.frame)));
    let calls_digest = |(entry, _): &(&CommandEntry, Frame<'_>)| entry.is(Flags::CALLS_DIGEST);
    commands
        .filter(calls_digest)
        .filter_map(|(_, frame)| parse_sha(frame.get(1)?))
}
