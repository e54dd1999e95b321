//! Takes a client's commands. Runs those that this node can run now, and turns the others into requests.
//!
//! Must not know: links, how requests are sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_base_notify::Subscription;
use holdfast_cluster_state::state::View;
use holdfast_commands::key_positions::needs_all_stripes;
use holdfast_commands::spec::Merge;
use holdfast_commands::spec::{CommandGroup, Flags};
use holdfast_commands::split::used_keys;
use holdfast_engine::blocking::Waiter;
use holdfast_engine::client::flag;
use holdfast_engine::observe::runs_script;
use holdfast_engine::registry::{CommandEntry, KeyPlan};
use holdfast_engine::session::relay::{Refusal, Relay};
use holdfast_engine::session::{ChannelKind, Flow, Interruption, Multi, Plan, Session};
use holdfast_engine::tracking;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_resp::{Frame, OwnedFrame, ReplyMark, encode_command};
use holdfast_storage::slot::key_slot;

use super::queue::{Combine, Destination, Optimism, Part, Request};
use super::reads::{self, OptimisticRead};
use super::unconfirmed::is_wait;
use super::{Entry, Listening, Pace};

use crate::placement::{self, HOME_SLOT, Placement};
use crate::transactions::messages::Key;
use crate::wire::{self, Control, RequestOptions};
use crate::{guest, local};

const NEEDS_ALL_NODES: &str = "EXECABORT A transaction cannot contain a command for all nodes, such as CONFIG SET, or for a particular one";

const CONCERNS_ONE_NODE: &str = "ERR This command concerns one node, and the cluster has several shards. Send it to the own port of that node";

impl Entry {
    #[inline]
    pub(super) fn intercept(
        &mut self,
        session: &mut Session,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Interruption {
        // This is the common case on a primary.
        if let (Some(entry), [key]) = (plan.found, plan.keys)
            && matches!(entry.keys, KeyPlan::One(_))
            && !self.is_cluster_client
            && self.queue.is_empty()
            && session.multi.is_none()
            && local::view(w).may_serve(key.hash.slot)
            && let Ok(flow) = self.run_locally(session, entry.may_replicate(), plan, w)
        {
            return flow;
        }
        self.intercept_any(session, plan, w)
    }

    /// Runs a command on this node, which owns its keys.
    #[inline]
    fn run_locally(
        &mut self,
        session: &mut Session,
        may_write: bool,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Result<Interruption, Refusal> {
        if may_write {
            self.unconfirmed.note_write(session, local::view(w));
        }
        local::run(session, plan, w)
    }

    #[inline(never)]
    fn intercept_any(&mut self, session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        if self.pace != Pace::Any {
            return self.stall(self.pace);
        }
        if self.queue.is_full() {
            return self.stall(Pace::Full);
        }
        let start = w.reply.mark();
        let Some(entry) = plan.found else {
            return self.run_at_once(session, plan, w);
        };
        let is_exec = entry.is(Flags::RUNS_QUEUE);
        let is_queued = session.multi.is_some() && !entry.is(Flags::NOT_QUEUED);
        let is_misplaced = match &mut session.multi {
            Some(multi) if multi.aborted => {
                multi.queue.clear(); // the state of this node must not change EXEC's error
                true
            }
            Some(_) => !is_exec,
            None => is_exec,
        };
        let is_local_ping = entry.is(Flags::ALLOW_SUBSCRIBED) && session.subscriptions() > 0;
        if is_queued {
            // A primary reports errors such as OOM at once, like a standalone server.
            let may_check_all = !self.is_cluster_client
                && self.queue.is_empty()
                && local::view(w).has_one_owner()
                && local::is_serving(w);
            if may_check_all && let Ok(flow) = local::run(session, plan, w) {
                return flow;
            }
        } else if entry.is(Flags::PREFIX) {
            return self.run_at_once(session, plan, w);
        } else if is_misplaced
            || is_local_ping
            || Placement::of(entry, plan.frame) == Placement::Entry
            || (self.is_cluster_client && !may_cross_slots(entry, plan.frame))
        {
            return self.run_in_turn(session, entry, plan, w);
        } else if !self.queue.is_empty()
            && matches!(
                Placement::of(entry, plan.frame),
                Placement::Primaries(_) | Placement::Nodes
            )
        {
            // Choose the nodes only when it is this command's turn. Shards may come and go while an earlier one is blocked.
            return self.stall(Pace::Draining);
        }
        let slot = if is_queued {
            Ok(None)
        } else {
            slot_of(session, entry, plan, local::view(w))
        };
        if let Ok(slot) = slot
            && !is_queued
            && !self.is_cluster_client
            && self.is_local(session, entry, plan.frame, slot, w)
            && !needs_guest(session, plan, w)
        {
            if !self.queue.is_empty() {
                return self.stall(Pace::Draining);
            }
            let queued = || session.multi.iter().flat_map(|multi| &multi.queue);
            let has_settings = queued().any(|(entry, _)| entry.is(Flags::SETS_CONNECTION));
            let may_write = entry.may_replicate() || queued().any(|(entry, _)| entry.may_replicate());
            if let Ok(flow) = self.run_locally(session, may_write, plan, w) {
                if has_settings && session.multi.is_none() {
                    self.share_settings(session, entry, None, true, start, w);
                }
                if !session.watching.keys.is_empty() {
                    session.watching.slot = session.watching.slot.or(slot);
                }
                return flow;
            }
        }
        if let Some(wait) = session.wait_for_rights(entry, w) {
            return match self.queue.is_empty() {
                true => Flow::Wait(wait).into_interruption(),
                false => self.stall(Pace::Draining),
            };
        }
        let slot = match is_exec && has_command_after_login(session) {
            true => Err(
                "EXECABORT Transaction discarded because of: No other command may follow AUTH or HELLO in a transaction \
                 that needs other nodes",
            ),
            false => slot,
        };
        let is_admitted = session.admit_relayed(entry, plan.frame, w);
        // A node that is cut off refuses a request before it looks for the owner.
        if !is_admitted && !session.engine.acl.lease.is_valid(w.steady_ms) {
            self.stats.failed += 1;
            self.forwarding.count(self.lane, &mut self.stats);
        }
        if is_admitted && let Err(error) = &slot {
            if is_exec {
                session.discard();
            }
            session.reject(w, error);
        }
        let caching = session.tracks && session.client.has_flag(flag::TRACKING_CACHING);
        let is_watch = entry.spec.group == CommandGroup::Transactions && !is_exec;
        let queries = match &mut session.multi {
            Some(multi) if is_admitted && is_exec && !local::view(w).has_one_owner() => {
                take_final_queries(multi)
            }
            Some(_) | None => Vec::new(),
        };
        // An optimistic read would wait for the other requests of an unordered pipeline.
        let is_unordered = !self.queue.is_empty() && may_overlap(session, entry);
        let read = match is_admitted && slot.is_ok() && queries.is_empty() && !is_unordered {
            true => reads::plan(session, entry, plan.frame, local::view(w)),
            false => None,
        };
        let request = slot
            .ok()
            .filter(|_| is_admitted)
            .map(|slot| self.request(session, entry, plan, slot, w));
        let is_muted = session.finish_relayed(entry, start, w);
        self.keep_order(w, start);
        if let Some(mut request) = request {
            (request.is_muted, request.options.caching) = (is_muted, caching);
            request.is_tracked = session.tracks;
            request.may_join_batch = request.may_write
                && !request.may_overlap
                && self.may_join_batch(session, entry, plan.frame, local::view(w));
            match read {
                Some(OptimisticRead::Split(parts, combine)) => self.queue.push_split(request, parts, combine),
                Some(OptimisticRead::Whole) => {
                    request.optimism = Optimism::Possible;
                    self.queue.push(request);
                }
                None if is_watch => self.push_watch(session, plan.frame, request),
                None if !queries.is_empty() => self.push_with_queries(request, queries),
                None => self.push(Placement::of(entry, plan.frame), request, local::view(w)),
            }
        }
        self.follow_unwatch(session);
        None
    }

    /// Makes the connection run the command again when `pace` allows it.
    fn stall(&mut self, pace: Pace) -> Interruption {
        self.pace = pace;
        Flow::Wait(WaitReason::Relay.until_woken()).into_interruption()
    }

    /// Returns `true` if the command is to run on this node, without a guest.
    fn is_local(
        &self,
        session: &Session,
        entry: &CommandEntry,
        frame: &Frame<'_>,
        slot: Option<u16>,
        w: &mut Worker,
    ) -> bool {
        let view = local::view(w);
        let is_only_node = match Placement::of(entry, frame) {
            Placement::Entry | Placement::Owner | Placement::OnlyPrimary | Placement::Scan => true,
            Placement::Primaries(_) => view.groups_with_keys().len() == 1,
            Placement::Nodes => view.state.nodes.len() == 1,
        };
        let is_mine = is_only_node && view.may_serve(slot.unwrap_or(HOME_SLOT));
        // A transaction over nodes finds the watched keys in the guests.
        let is_watch = !entry.is(Flags::RUNS_QUEUE) && !view.has_one_owner();
        let needs_watcher =
            entry.spec.group == CommandGroup::Transactions && (is_watch || !self.watched.is_empty());
        let would_overlap = || {
            (!self.queue.is_empty() && may_overlap(session, entry))
                || (self.queue.ends_with_optimistic_read()
                    && reads::is_candidate(session, entry, frame, view))
                || (self.queue.ends_with_possible_batch() && self.may_join_batch(session, entry, frame, view))
        };
        let reports_loss = is_wait(entry) && self.unconfirmed.has_failed_over(&self.forwarding.cluster, view);
        // Admission checks the lease only for commands with keys.
        is_mine
            && !needs_watcher
            && !reports_loss
            && !would_overlap()
            && (!entry.spec.keys.is_empty() || local::is_serving(w))
    }

    /// Runs a command that does not depend on the requests in the queue.
    fn run_at_once(&mut self, session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        let start = w.reply.mark();
        let flow = run_anywhere(session, plan, w);
        self.keep_order(w, start);
        flow
    }

    /// Runs a command on this node after all earlier ones. If it changes the connection, its reply waits until the
    /// guests know that.
    fn run_in_turn(
        &mut self,
        session: &mut Session,
        entry: &CommandEntry,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Interruption {
        if !self.queue.is_empty() {
            return self.stall(Pace::Draining);
        }
        let (start, subscriptions) = (w.reply.mark(), session.subscriptions());
        let flow = run_anywhere(session, plan, w);
        self.follow_unwatch(session);
        if entry.is(Flags::SETS_CONNECTION) && flow.is_none() {
            let has_new_subscriptions = session.subscriptions() != subscriptions && !self.is_cluster_client;
            let command = entry.is(Flags::PUBSUB).then_some(plan.frame);
            self.share_settings(session, entry, command, has_new_subscriptions, start, w);
        }
        flow
    }

    /// Tells the guests what `cause` has changed in the connection. The replies from `start` on wait until they know.
    /// For `command`, see [`Self::copy_subscriptions`].
    fn share_settings(
        &mut self,
        session: &mut Session,
        cause: &CommandEntry,
        command: Option<&Frame<'_>>,
        has_new_subscriptions: bool,
        start: ReplyMark,
        w: &mut Worker,
    ) {
        if has_new_subscriptions {
            self.copy_subscriptions(session, command);
        }
        if self.copy_profile(session) || has_new_subscriptions {
            self.sync(session, cause, local::view(w));
            self.keep_order(w, start);
        }
    }

    /// Runs the commands of a forwarded transaction that change the connection.
    pub(super) fn apply_settings(
        &mut self,
        session: &mut Session,
        settings: &[OwnedFrame],
        exec_reply: &[u8],
        w: &mut Worker,
    ) {
        w.begin_batch();
        session.repeat_settings(settings, exec_reply, w);
        w.end_batch();
        // The guest has run them too, but not always with the same result.
        self.profile = None;
        self.copy_profile(session);
        self.copy_subscriptions(session, None);
        self.follow_listening(session, local::view(w));
    }

    /// Tells the guests whether the client is subscribed to the arguments of `command`, or else all its subscriptions.
    fn copy_subscriptions(&mut self, session: &Session, command: Option<&Frame<'_>>) {
        let mut messages = Vec::new();
        match command.filter(|command| command.len() > 1) {
            Some(command) => command
                .iter_from(1)
                .for_each(|name| write_subscription(session, name, &mut messages)),
            None => {
                Control::UnsubscribeAll.write(&mut messages);
                write_subscriptions(session, &mut messages);
            }
        }
        for guest in self.guests.iter_mut().filter(|guest| guest.has_events) {
            guest.output.bytes.extend_from_slice(&messages);
        }
    }

    /// Adds requests that wait until the client's settings are in effect on every node that needs them.
    fn sync(&mut self, session: &Session, cause: &CommandEntry, view: &View) {
        self.follow_listening(session, view);
        if session.needs_auth() {
            return;
        }
        let groups = view.groups_with_keys();
        let groups = &groups[..if self.listening.is_some() {
            groups.len()
        } else {
            groups.len().min(1)
        }];
        let primaries = groups
            .iter()
            .filter_map(|id| view.state.node_groups.get(id))
            .map(|group| group.primary);
        let mut command = Vec::new();
        Control::Sync(cause.spec.name).write(&mut command);
        for node in primaries.filter(|node| *node != view.me) {
            self.pace = Pace::Syncing;
            self.queue.push(Request {
                command: command.clone(),
                destination: Destination::Optional(node),
                may_overlap: true,
                ..Request::default()
            });
        }
    }

    /// Starts or stops following the primaries, depending on whether the client needs their events.
    pub(super) fn follow_listening(&mut self, session: &Session, view: &View) {
        let is_target = session.client.has_flag(flag::TRACKING_TARGET);
        if session.tracks {
            tracking::note_target(&session.engine.clients, &session.client);
        }
        let needs_events = !self.is_cluster_client && (session.subscriptions() > 0 || session.is_monitor);
        if !needs_events && !session.tracks && !is_target {
            self.listening = None;
        } else if self.listening.is_none() {
            session.client.set_flag(flag::NO_LOCAL_EVENTS, !view.is_primary());
            self.listening = Some(Listening {
                views: Subscription::new(Arc::clone(&self.forwarding.cluster.view_changed)),
                first_index: view.state.index,
                retry: None,
                has_gap: is_target,
            });
        }
    }

    /// Tells the guests when the watch has ended. After EXEC, that has to wait for its reply.
    pub(super) fn follow_unwatch(&mut self, session: &Session) {
        if self.watched.is_empty() || session.watching.slot.is_some() {
            return;
        }
        if !self.queue.is_empty() {
            self.pace = Pace::Draining;
        } else {
            (self.watched, self.watched_bytes) = (BTreeSet::new(), 0);
            for guest in &mut self.guests {
                Control::Unwatch.write(&mut guest.output.bytes);
            }
        }
    }

    /// Adds WATCH to the queue, as one part for each slot. A key that is watched already is left out. Otherwise a new
    /// guest would watch it, and the changes that a lost one has seen would be missed.
    fn push_watch(&mut self, session: &mut Session, frame: &Frame<'_>, request: Request) {
        let mut by_slot = BTreeMap::<u16, Vec<&[u8]>>::new();
        for name in frame.iter_from(1) {
            if !session.watching.keys.contains_key(&(session.db, name.into()))
                && self.watched.insert(Key::new(session.db, name))
            {
                self.watched_bytes += size_of::<Key>() + name.len();
                by_slot
                    .entry(key_slot(name))
                    .or_insert_with(|| vec![frame.name()])
                    .push(name);
            }
        }
        let Some(first) = by_slot.keys().next() else {
            return self.queue.push_reply(if request.is_muted {
                Vec::new()
            } else {
                b"+OK\r\n".to_vec()
            });
        };
        session.watching.slot = session.watching.slot.or(Some(*first));
        let parts = by_slot.into_iter().map(|(slot, words)| {
            let mut command = Vec::new();
            encode_command(&mut command, &words);
            (Destination::Slot(slot), command)
        });
        self.push_parts(&request, parts.collect(), Merge::AllSucceeded);
    }

    /// Creates the request for an admitted command. For EXEC, it takes over the session's transaction.
    fn request(
        &mut self,
        session: &mut Session,
        entry: &CommandEntry,
        plan: &Plan<'_>,
        slot: Option<u16>,
        w: &Worker,
    ) -> Request {
        let mut request = Request {
            destination: Destination::Slot(slot.unwrap_or(HOME_SLOT)),
            is_repeatable: true,
            is_wait: is_wait(entry),
            may_overlap: may_overlap(session, entry),
            not_before_ms: w.steady_ms - 1,
            ..Request::default()
        };
        for sha in guest::digests(session, plan) {
            request.rare().digests.push(sha);
        }
        if let Some(multi) = session.multi.take() {
            if session.watching.slot.is_some() {
                // No guest watches the keys that this session does, so EXEC then fails as if they had changed.
                let own = session.watching.keys.keys().map(|(db, name)| Key::new(*db, name));
                Control::Watched(self.watched.iter().cloned().chain(own).collect())
                    .write(&mut request.command);
                self.pace = Pace::Draining;
            }
            for (entry, owned) in multi.queue {
                let Some(frame) = owned.frame() else { continue };
                add_command(&mut request, entry, &frame);
                request.queued += 1;
                // MONITOR and SSUBSCRIBE fail in a transaction.
                let fails = (entry.is(Flags::ADMIN) && entry.is(Flags::NO_CONSOLE))
                    || (entry.is(Flags::SHARDED_PUBSUB) && !entry.is(Flags::CHANGES_DELIVERY));
                if entry.is(Flags::SETS_CONNECTION) && !fails {
                    request.rare().settings.push(owned);
                    self.pace = Pace::Draining;
                }
            }
            session.discard();
        }
        add_command(&mut request, entry, plan.frame);
        request
    }

    /// Adds a request to the queue, as one part for each node that runs it.
    fn push(&mut self, placement: Placement, request: Request, view: &View) {
        let groups = || {
            view.groups_with_keys()
                .iter()
                .map(|group| Destination::Group(*group))
        };
        let (mut destinations, merge): (Vec<_>, _) = match placement {
            // A client must be able to connect and to monitor the cluster while one shard is down.
            Placement::Primaries(merge @ (Merge::Info | Merge::Clients)) if groups().len() > 1 => {
                let others = placement::primaries(view).skip(1).map(Destination::Optional);
                (groups().take(1).chain(others).collect(), merge)
            }
            Placement::Primaries(merge) if groups().len() > 1 => (groups().collect(), merge),
            Placement::Nodes if groups().len() > 0 => {
                let serves = |node| {
                    view.state.node_group_of(node).is_some_and(|group| {
                        group.primary == node && view.groups_with_keys().contains(&group.id)
                    })
                };
                let plane = self.forwarding.cluster.plane();
                let others = view.state.nodes.keys().copied();
                let others =
                    others.filter(|node| !serves(*node) && (*node == view.me || !plane.peer(*node).failed));
                (
                    groups().chain(others.map(Destination::Optional)).collect(),
                    Merge::AllSucceeded,
                )
            }
            Placement::Entry
            | Placement::Owner
            | Placement::OnlyPrimary
            | Placement::Scan
            | Placement::Primaries(_)
            | Placement::Nodes => {
                return self.queue.push(request);
            }
        };
        if merge == Merge::AllSucceeded {
            // A part that cannot be sent stops those behind it.
            let failed = self.forwarding.cluster.plane().failed_nodes();
            destinations.sort_by_key(|destination| match destination {
                Destination::Group(id) => {
                    (view.state.node_groups.get(id)).is_some_and(|group| failed.contains(&group.primary))
                }
                Destination::Slot(_) | Destination::Optional(_) => false,
            });
        }
        let parts = destinations
            .into_iter()
            .map(|destination| (destination, request.command.clone()));
        self.push_parts(&request, parts.collect(), merge);
    }

    /// Adds one request like `request` for each destination and command. Their replies become one.
    fn push_parts(&mut self, request: &Request, parts: Vec<(Destination, Vec<u8>)>, merge: Merge) {
        let count = parts.len();
        for (at, (destination, command)) in parts.into_iter().enumerate() {
            let mut part = Request {
                command,
                destination,
                options: RequestOptions {
                    any_role: matches!(destination, Destination::Optional(_)),
                    ..request.options
                },
                output: Vec::new(),
                rare: None,
                ..*request
            };
            let combine = (at + 1 == count).then_some(Combine::Merge(merge));
            part.rare().part = Some(Part {
                is_first: at == 0,
                combine,
                reply: Vec::new(),
            });
            self.queue.push(part);
        }
    }

    /// Adds an EXEC, and then the queries that were taken out of it.
    fn push_with_queries(&mut self, mut exec: Request, queries: Vec<(usize, OwnedFrame)>) {
        let part = |combine| Part {
            is_first: true,
            combine,
            reply: Vec::new(),
        };
        let (is_muted, not_before_ms) = (exec.is_muted, exec.not_before_ms);
        exec.rare().part = Some(part(None));
        self.queue.push(exec);
        let positions: Vec<usize> = queries.iter().map(|(position, _)| *position).collect();
        for (position, query) in queries {
            let mut request = Request {
                is_repeatable: true,
                is_muted,
                not_before_ms,
                ..Request::default()
            };
            query
                .frame()
                .iter()
                .for_each(|frame| wire::write_command(&mut request.command, frame));
            let is_last = positions.last() == Some(&position);
            request.rare().part = Some(part(is_last.then(|| Combine::Insert(positions.clone()))));
            self.queue.push(request);
        }
    }

    /// Adds a command that was blocked on this node, which no longer serves its keys.
    pub(super) fn forward_blocked(&mut self, session: &Session, waiter: &Waiter) {
        let Some(frame) = waiter.frame.frame() else { return };
        let mut command = Vec::new();
        wire::write_command(&mut command, &frame);
        self.queue.push(Request {
            command,
            destination: Destination::Slot(placement::first_slot(waiter.entry, &frame).unwrap_or(HOME_SLOT)),
            may_write: waiter.entry.may_replicate(),
            is_repeatable: true,
            is_muted: waiter.muted,
            not_before_ms: session.engine.steady_ms() - 1,
            blocked_since_ms: Some(session.client.last_active_ms.load(Ordering::Relaxed)),
            ..Request::default()
        });
    }
}

/// Returns `true` if a queued command would run as a user that this node has not checked. Logins differ between nodes, and this
/// node runs a forwarded one only after the commit.
fn has_command_after_login(session: &Session) -> bool {
    let queued = session.multi.iter().flat_map(|multi| &multi.queue);
    queued
        .map(|(entry, _)| entry.is(Flags::NO_AUTH))
        .skip_while(|is_login| !is_login)
        .any(|is_login| !is_login)
}

/// Returns `true` if a request must wait for other primaries, although its keys are on this node. Only a guest can do that.
fn needs_guest(session: &Session, plan: &Plan<'_>, w: &mut Worker) -> bool {
    !local::view(w).has_one_owner()
        && (session
            .multi
            .as_ref()
            .is_some_and(|multi| !final_queries(multi).is_empty())
            || guest::digests(session, plan).any(|sha| w.engine.scripts.cache.get(&sha).is_none()))
}

/// Returns the indexes of the queries over all shards that no write follows in a transaction. Such a query cannot run while
/// keys are locked, so it runs after the transaction.
fn final_queries(multi: &Multi) -> Vec<usize> {
    let entries = || multi.queue.iter().map(|(entry, _)| *entry);
    let is_query = |entry: &CommandEntry| {
        matches!(entry.spec.group, CommandGroup::Search | CommandGroup::TimeSeries)
            && entry.spec.keys.is_empty()
            && entry.is(Flags::READONLY)
            // A query also runs if EXEC fails, so it must not be one that advances a cursor.
            && !entry.spec.name.contains('|')
    };
    if !entries().any(is_query) || entries().any(|entry| entry.is(Flags::SETS_CONNECTION)) {
        return Vec::new();
    }
    let first = entries()
        .rposition(CommandEntry::may_replicate)
        .map_or(0, |write| write + 1);
    (first..multi.queue.len())
        .filter(|at| is_query(multi.queue[*at].0))
        .collect()
}

/// Removes the [`final_queries`] from a transaction, and returns them with their indexes.
fn take_final_queries(multi: &mut Multi) -> Vec<(usize, OwnedFrame)> {
    let mut positions = final_queries(multi).into_iter().peekable();
    let mut queries = Vec::new();
    for (at, (entry, frame)) in std::mem::take(&mut multi.queue).into_iter().enumerate() {
        match positions.next_if_eq(&at) {
            Some(_) => queries.push((at, frame)),
            None => multi.queue.push((entry, frame)),
        }
    }
    queries
}

/// Runs a command that needs no particular node. The exception is a command of the cluster port that has keys.
fn run_anywhere(session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
    let ran = match session.is_standalone {
        true => local::run(session, plan, w),
        false => session.run_here(plan, w),
    };
    ran.unwrap_or_else(|_| {
        session
            .reject(w, "ERR This instance has cluster support disabled")
            .into_interruption()
    })
}

/// Returns `true` if a command could fail with CROSSSLOT on the cluster port.
fn may_cross_slots(entry: &CommandEntry, frame: &Frame<'_>) -> bool {
    if !entry.spec.arity_ok(frame.len()) {
        return false;
    }
    let keys = used_keys(entry.spec, frame, 0, 0);
    entry.spec.group == CommandGroup::Transactions
        || runs_script(entry)
        || (!keys.is_empty() && needs_all_stripes(entry.spec, frame))
        || keys
            .iter()
            .any(|key| key_slot(key.name) != key_slot(keys[0].name))
}

/// Returns the slot that decides where a command runs. For EXEC, that is the slot of the transaction.
///
/// # Errors
/// Returns the error reply for a request that would reach only a part of what it concerns.
fn slot_of(
    session: &Session,
    entry: &CommandEntry,
    plan: &Plan<'_>,
    view: &View,
) -> Result<Option<u16>, &'static str> {
    let has_shards = session.is_standalone && view.groups_with_keys().len() > 1;
    Ok(match (&session.multi, plan.keys) {
        (None, [key]) if matches!(entry.keys, KeyPlan::One(_)) => Some(key.hash.slot),
        (None, _) if has_shards && Placement::of(entry, plan.frame) == Placement::OnlyPrimary => {
            return Err(CONCERNS_ONE_NODE);
        }
        (None, _) => placement::first_slot(entry, plan.frame),
        (Some(multi), _) => {
            let queue = || {
                multi
                    .queue
                    .iter()
                    .filter_map(|(entry, owned)| Some((*entry, owned.frame()?)))
            };
            let needs_other_nodes =
                |(entry, frame): (&CommandEntry, Frame<'_>)| match Placement::of(entry, &frame) {
                    // A script that one shard has loaded is known to all.
                    Placement::Nodes => {
                        entry.is(Flags::ADMIN)
                            || (has_shards && placement::script_source(entry, &frame).is_none())
                    }
                    Placement::Primaries(merge) => {
                        has_shards && entry.is(Flags::ADMIN) && merge != Merge::Clients
                    }
                    Placement::OnlyPrimary => has_shards,
                    // The transaction may run on a node that does not know all clients.
                    Placement::Owner => {
                        has_shards && entry.spec.group == CommandGroup::Connection && entry.is(Flags::ADMIN)
                    }
                    Placement::Entry | Placement::Scan => false,
                };
            if queue().any(needs_other_nodes) {
                return Err(NEEDS_ALL_NODES);
            }
            queue()
                .find_map(|(entry, frame)| placement::first_slot(entry, &frame))
                .or(session.watching.slot)
        }
    })
}

/// Returns `true` if the command may run before earlier commands for other nodes have ended.
fn may_overlap(session: &Session, entry: &CommandEntry) -> bool {
    !session.engine.config.standalone_ordered_pipelines()
        && !entry.spec.keys.is_empty()
        && !entry.is(Flags::BLOCKING)
        && entry.spec.group != CommandGroup::Transactions
}

/// Appends a command to a request.
fn add_command(request: &mut Request, entry: &CommandEntry, frame: &Frame<'_>) {
    wire::write_command(&mut request.command, frame);
    request.may_write |= entry.may_replicate();
    request.is_repeatable &= placement::is_repeatable(entry);
    // Cache a script that is sent as text, because the client may call it by its digest on another owner.
    if let Some(source) = placement::script_source(entry, frame) {
        request.rare().scripts.push(source.into());
    }
}

/// Appends the control messages for all subscriptions of `session`.
pub(super) fn write_subscriptions(session: &Session, out: &mut Vec<u8>) {
    // A client of the cluster port gets only the events of its own node.
    let names = ChannelKind::ALL
        .into_iter()
        .filter(|_| session.is_standalone)
        .flat_map(|kind| session.subscribed(kind));
    names.for_each(|name| write_subscription(session, name, out));
}

fn write_subscription(session: &Session, name: &[u8], out: &mut Vec<u8>) {
    let kinds = ChannelKind::ALL.map(|kind| session.subscribed(kind).contains(name));
    Control::Subscription { name, kinds }.write(out);
}
