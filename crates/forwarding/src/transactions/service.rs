//! The task that drives the protocol while this node is a primary. It passes messages and ticks to the state machine,
//! and carries out its actions. Work that needs particular stripes runs in tasks of its own.
//!
//! Must not know: commands, requests.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base_notify::{Notifier, Subscription};
use holdfast_base_threads::event_loop;
use holdfast_cluster_state::{NodeGroupId, NodeId};
use holdfast_cluster_transactions::{
    Action, Barrier, GroupId, Job, Limits, Message, Record, Refusal, Step, Usage,
};
use holdfast_engine::client::Client;
use holdfast_engine::memory::Share;
use holdfast_engine::transactions::Tenure;
use holdfast_engine::transactions::tentative::{self, Commit};
use holdfast_engine::wait::WaitReason;
use holdfast_engine::{Engine, execute};
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};

use super::attempt::owner;
use super::messages::{Body, Envelope};
use super::participant::Participant;
use super::peers::Peers;
use super::probes::{self, ProbeInput};
use super::publishing::Publisher;
use super::{Input, MAX_BYTES, still_fits, with_worker};
use crate::placement::{self, HOME_SLOT};
use crate::{Forwarding, Task};

/// The steps of a transaction, in order, as DEBUG EXIT-BEFORE names them.
pub const STEPS: [&str; 9] = [
    "read", "prepare", "log-vote", "vote", "decide", "announce", "commit", "confirm", "forget",
];

const TICK_MS: u64 = 50;
/// A participant asks for the decision after this time without a message from the coordinator, in ms.
const SILENCE_MS: u64 = 1_000;
/// Maximum number of transactions that this node coordinates, and of those in which it takes part.
const MAX_TRANSACTIONS: usize = 20_000;

struct Service {
    forwarding: Arc<Forwarding>,
    lane: usize,
    inputs: mpsc::UnboundedReceiver<Input>,
    /// The notifiers for inputs to the protocol, and for roles, views, leases and new links.
    changes: [Subscription<Arc<Notifier>>; 2],
    peers: Peers,
    publisher: Publisher,
    probes: mpsc::UnboundedSender<ProbeInput>,
    /// Stands for the service at the reply gate.
    gate_client: Arc<Client>,
    term: Option<Term>,
    /// `None` while the protocol is idle.
    tick: Option<Pin<Box<Sleep>>>,
    /// The nodes that the cluster considered dead at the last tick. The link to a frozen node fails much later.
    failed_nodes: Vec<NodeId>,
}

struct Term {
    group: GroupId,
    participant: Arc<Participant>,
    /// The actions that have not started, because a record cannot be logged yet.
    actions: VecDeque<Action>,
    /// Each barrier with the end of the log, and the end of the last write of a transaction, at its time.
    barriers: VecDeque<(Barrier, u64, u64)>,
}

/// Runs the service in `lane`, until shutdown.
pub(crate) async fn run(forwarding: Arc<Forwarding>, inputs: mpsc::UnboundedReceiver<Input>, lane: usize) {
    let engine = Arc::clone(&forwarding.engine);
    let (probes, probe_inputs) = mpsc::unbounded_channel();
    let notifiers = [
        &engine.transactions.changed,
        engine.waits.notifier(WaitReason::Cluster),
    ];
    let mut service = Service {
        forwarding: Arc::clone(&forwarding),
        lane,
        inputs,
        changes: notifiers.map(|notifier| Subscription::new(Arc::clone(notifier))),
        peers: Peers::default(),
        publisher: Publisher::default(),
        probes,
        gate_client: internal_client(&engine),
        term: None,
        tick: None,
        failed_nodes: Vec::new(),
    };
    event_loop::spawn(probes::run(forwarding, probe_inputs));
    let serve = poll_fn(|cx| {
        service.poll(cx);
        Poll::<()>::Pending
    });
    engine.shutdown.run_until_cancelled(serve).await;
}

/// Returns a client that is in no list. MONITOR and SLOWLOG show its address.
pub(super) fn internal_client(engine: &Engine) -> Arc<Client> {
    let addr = "transaction:0".to_owned();
    Arc::new(Client::new(0, addr, String::new(), -1, engine.steady_ms(), false))
}

impl Service {
    fn poll(&mut self, cx: &mut Context<'_>) {
        for changes in &mut self.changes {
            while changes.poll_changed(cx).is_ready() {}
        }
        self.gate_client.waker.register(cx.waker());
        self.follow_role();
        if self.tick.is_none() {
            // An idle service has no ticks, which would apply a new configuration.
            let engine = &self.forwarding.engine;
            engine
                .transactions
                .with_primary(|primary| primary.set_limits(limits(engine)));
        }
        while let Poll::Ready(Some(input)) = self.inputs.poll_recv(cx) {
            match input {
                Input::Accept(channel) => self.peers.accept(channel),
                Input::Send(to, body) => self.send(to, body),
                Input::Publish(publication) => self.publisher.push(
                    publication,
                    &self.forwarding.engine.gate,
                    &self.gate_client,
                    current_loop(),
                ),
            }
        }
        for envelope in self.peers.receive(cx) {
            self.deliver(envelope);
        }
        if self
            .tick
            .take_if(|tick| tick.as_mut().poll(cx).is_ready())
            .is_some()
        {
            self.tick();
        }
        while self.act() {}
        if !self.publisher.is_idle()
            && let Some((number, messages)) = self.publisher.poll(&self.forwarding, &self.gate_client)
            && let Ok(home) = owner(&self.forwarding.cluster.view(), HOME_SLOT)
        {
            self.send(home, Body::Publish(number, messages));
        }
        let transactions = &self.forwarding.engine.transactions;
        if transactions.has_released() {
            self.forwarding.engine.waits.wake(WaitReason::Release);
        }
        if transactions.has_freed_waiters() {
            event_loop::spawn(probes::serve_freed_waiters(Arc::clone(&self.forwarding.engine)));
        }
        let usage = transactions.with_primary(|primary| primary.usage());
        let is_waiting = |term: &Term| !term.actions.is_empty() || !term.barriers.is_empty();
        if usage.is_some_and(|usage| usage != Usage::default())
            || self.term.as_ref().is_some_and(is_waiting)
            || !self.publisher.is_idle()
        {
            let tick = self
                .tick
                .get_or_insert_with(|| Box::pin(sleep(Duration::from_millis(TICK_MS))));
            if tick.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        let unreachable = self.peers.flush(&self.forwarding, self.lane, cx);
        for &node in unreachable.iter().chain(&self.failed_nodes) {
            let view = self.forwarding.cluster.view();
            if placement::home(&view) == Some(node) && unreachable.contains(&node) {
                self.publisher.give_up(&self.forwarding);
            }
            if let Some(group) = view
                .state
                .node_group_of(node)
                .filter(|group| group.primary == node)
                && transactions
                    .with_primary(|primary| primary.suspend_requests_for(GroupId(group.id.to_bytes())))
                    == Some(true)
            {
                cx.waker().wake_by_ref();
            }
        }
    }

    /// Starts or ends the term.
    fn follow_role(&mut self) {
        let Forwarding { engine, cluster, .. } = &*self.forwarding;
        let view = cluster.view();
        let group = view.my_node_group().filter(|_| view.is_primary());
        let wanted = engine
            .tenure()
            .zip(group.map(|group| GroupId(group.id.to_bytes())));
        if self
            .term
            .as_ref()
            .map(|term| (term.participant.tenure, term.group))
            == wanted
        {
            return;
        }
        if self.term.take().is_some() {
            engine.transactions.end_term();
        }
        self.term = wanted.map(|(tenure, group): (Tenure, GroupId)| {
            let transactions = &engine.transactions;
            transactions.begin_term(engine, &cluster.routing, tenure, group, limits(engine));
            Term {
                group,
                participant: Arc::new(Participant::new(&self.forwarding, tenure)),
                actions: VecDeque::new(),
                barriers: VecDeque::new(),
            }
        });
    }

    fn tick(&mut self) {
        self.failed_nodes = self.forwarding.cluster.plane().failed_nodes();
        self.failed_nodes
            .retain(|node| *node != self.forwarding.cluster.view().me);
        let engine = &self.forwarding.engine;
        // Nothing can be sent while an action waits, so repeated messages would only pile up.
        if self.term.as_ref().is_some_and(|term| term.actions.is_empty()) {
            let awaited = engine.transactions.with_primary(|primary| {
                primary.set_limits(limits(engine));
                primary.tick();
                primary.awaited()
            });
            self.forwarding
                .transactions
                .note_waits(awaited.unwrap_or_default(), TICK_MS);
        }
    }

    fn send(&mut self, to: GroupId, body: Body) {
        let Some(from) = self.term.as_ref().map(|term| term.group) else {
            return;
        };
        let next_age = self.forwarding.engine.transactions.next_age();
        let envelope = Envelope {
            from,
            to,
            next_age,
            body,
        };
        if to == from {
            return self.deliver(envelope);
        }
        let view = self.forwarding.cluster.view();
        match view.state.node_groups.get(&NodeGroupId::from_bytes(to.0)) {
            Some(group) => self.peers.send(group.primary, envelope),
            None => drop(
                self.forwarding
                    .engine
                    .transactions
                    .with_primary(|primary| primary.give_up_on(to)),
            ),
        }
    }

    fn deliver(
        &mut self,
        Envelope {
            from,
            to,
            next_age,
            body,
        }: Envelope,
    ) {
        if self.term.as_ref().is_none_or(|term| term.group != to) {
            return;
        }
        let transactions = &self.forwarding.engine.transactions;
        transactions.advance_age(next_age);
        let input = match body {
            Body::Protocol(id, mut message) => {
                // The participant may have more room than this node. Only the reply to a read has content.
                if let Message::Reply { result, .. } = &mut message
                    && result
                        .as_ref()
                        .is_ok_and(|(_, content)| !still_fits(content.len()))
                {
                    *result = Err(Refusal::Full);
                }
                transactions.note_use();
                transactions.with_primary(|primary| primary.receive(from, id, message));
                return;
            }
            Body::Ready(wait) => {
                let blocked = self.forwarding.transactions.blocked.lock();
                return blocked
                    .get(&wait)
                    .into_iter()
                    .for_each(|request| request.ready.notify_one());
            }
            Body::Publish(number, messages) => {
                messages
                    .into_iter()
                    .for_each(|message| self.forwarding.cluster.publish(message));
                return self.send(from, Body::Published(number));
            }
            Body::Published(number) => return self.publisher.confirm(&self.forwarding, number),
            Body::Wait(wait, commands) => ProbeInput::Wait(from, wait, commands),
            Body::EndWait(wait) => ProbeInput::End(wait),
        };
        let _fails_only_at_shutdown = self.probes.send(input);
    }

    /// Starts the actions that are due. Returns `true` if there may be more.
    fn act(&mut self) -> bool {
        let forwarding = Arc::clone(&self.forwarding);
        let (engine, transactions) = (&forwarding.engine, &forwarding.engine.transactions);
        let Some(term) = &mut self.term else { return false };
        let participant = Arc::clone(&term.participant);
        let open = engine.gate.open_for(&self.gate_client, participant.tenure.era);
        // Like a read, a message may pass a gate that is stuck, but never a write of a transaction.
        let has_passed = |(_, log_end, written): &&(Barrier, u64, u64)| {
            !open.is_over && *log_end <= open.read && *written <= open.wrote
        };
        let passed = term.barriers.iter().take_while(has_passed).count();
        for (barrier, ..) in term.barriers.drain(..passed) {
            transactions.with_primary(|primary| primary.gate_passed(barrier));
        }
        if term.actions.is_empty() {
            term.actions = transactions.poll(&forwarding.cluster.routing).into();
        }
        let has_actions = !term.actions.is_empty();
        while let Some(term) = &mut self.term
            && let Some(action) = term.actions.pop_front()
        {
            if let Some(step) = engine
                .debug
                .exit_before
                .get()
                .filter(|step| Some(step.as_str()) == step_of(&action))
            {
                tracing::warn!(
                    "Exiting before the step '{step}' of a transaction, because of DEBUG EXIT-BEFORE"
                );
                std::process::exit(1);
            }
            match action {
                Action::Send(to, id, message) => self.send(to, Body::Protocol(id, message)),
                Action::Log(record) if !log(&participant, &record) => {
                    term.actions.push_front(Action::Log(record));
                    return false;
                }
                Action::AwaitGate(barrier) => {
                    let log_end = engine.gate.depends_on(engine.log.last_change_offset());
                    let written = engine.gate.depends_on(participant.written_to());
                    term.barriers.push_back((barrier, log_end, written));
                    if log_end.max(written) > open.wrote {
                        engine
                            .gate
                            .wait(current_loop(), log_end.max(written), &self.gate_client);
                    }
                }
                Action::Read(job, part) => spawn_part(
                    &forwarding,
                    job,
                    Box::pin(Arc::clone(&participant).read(job, part)),
                ),
                // The reads have made all checks, and the holds have kept them true.
                Action::Check(job, _) => {
                    transactions.with_primary(|primary| primary.finish(job, Ok(Bytes::new())));
                }
                Action::Commit(job, part, record) => {
                    spawn_part(
                        &forwarding,
                        job,
                        Box::pin(Arc::clone(&participant).commit(job, part, record)),
                    );
                }
                Action::Log(_)
                | Action::Continue(..)
                | Action::Retry(_)
                | Action::Answer(..)
                | Action::Drained(_) => {}
            }
        }
        has_actions
    }
}

/// Runs a part of a transaction. The parts of different transactions spread over the lanes.
fn spawn_part(forwarding: &Forwarding, job: Job, part: Task) {
    if let Some(host) = forwarding.host.upgrade() {
        host.spawn(job.id.request as usize % forwarding.engine.rows.io_threads, part);
    }
}

/// Returns the index of the event loop that runs the service now. That loop writes the AOF for it.
fn current_loop() -> usize {
    holdfast_base_threads::lanes::current_loop().unwrap_or(0)
}

/// Returns the name of an action in [`STEPS`].
fn step_of(action: &Action) -> Option<&'static str> {
    let [
        read,
        prepare,
        log_vote,
        vote,
        decide,
        announce,
        commit,
        confirm,
        forget,
    ] = STEPS;
    Some(match action {
        Action::Read(..) => read,
        Action::Send(
            _,
            _,
            Message::Request {
                step: Step::Prepare, ..
            },
        ) => prepare,
        Action::Log(Record::Prepared { .. }) => log_vote,
        // Only the reply to a read has content.
        Action::Send(
            _,
            _,
            Message::Reply {
                result: Ok((_, content)),
                ..
            },
        ) if content.is_empty() => vote,
        Action::Commit(_, _, Some(Record::Decided { .. })) => decide,
        Action::Send(_, _, Message::Commit(_)) => announce,
        Action::Commit(_, _, Some(Record::Closed(_))) => commit,
        Action::Send(_, _, Message::Confirm(_)) => confirm,
        Action::Log(Record::Closed(_)) => forget,
        _ => return None,
    })
}

/// Logs a record. Returns `false` if this node may not log now.
fn log(participant: &Participant, record: &Record) -> bool {
    with_worker(|w| {
        // Any stripe keeps a snapshot and a role change from starting.
        let keyspace = &participant.forwarding.engine.keyspace;
        let free = (0..keyspace.stripe_count() as u16).find_map(|stripe| keyspace.try_lock_one(stripe));
        let mut locked = free.unwrap_or_else(|| keyspace.lock_one(0));
        if !participant.is_current() || !participant.may_log() {
            return false;
        }
        let mut commit = Commit {
            record: Some(record.clone()),
            ..Commit::default()
        };
        let is_logged = tentative::commit(w, &mut locked, &mut commit).is_ok();
        participant.note_written(w);
        drop(locked);
        execute::react(w);
        is_logged
    })
}

fn ticks(time: Duration) -> u64 {
    (time.as_millis() as u64).div_ceil(TICK_MS)
}

/// Returns the ticks for a request that may take `timeout`. They let a wait for a hold end first, because its error says more.
pub(super) fn request_ticks(timeout: Duration) -> u64 {
    ticks(timeout) + 4
}

fn limits(engine: &Engine) -> Limits {
    let timeout = engine.config.cluster_transaction_timeout();
    Limits {
        request_ticks: request_ticks(timeout),
        hold_wait_ticks: ticks(timeout),
        silence_ticks: SILENCE_MS / TICK_MS,
        coordinated: MAX_TRANSACTIONS,
        parts: MAX_TRANSACTIONS,
        part_bytes: MAX_BYTES.min(engine.share(Share::Commands) as usize),
        gated: 4 * MAX_TRANSACTIONS,
    }
}
