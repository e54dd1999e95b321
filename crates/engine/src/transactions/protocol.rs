//! The state machine of this primary, which any thread may use, and the handles of its requests and drains.
//!
//! Must not know: how the actions are carried out.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use holdfast_cluster_state::SlotSet;
use holdfast_cluster_transactions::{
    Action, Failure, GroupId, HoldTable, Limits, Message, Primary, Replies, Target, Term, TransactionId, Work,
};
use tokio::sync::{mpsc, oneshot};

use super::holds::NodeStripes;
use super::{Tenure, Transactions};
use crate::Engine;
use crate::routing::SlotRouting;
use crate::wait::WaitReason;

#[derive(Debug)]
pub(super) struct Protocol {
    primary: Primary<NodeStripes>,
    tenure: Tenure,
    /// The receivers of the events, by request number.
    requests: HashMap<u64, mpsc::UnboundedSender<(TransactionId, Event)>>,
    drains: HashMap<u64, oneshot::Sender<()>>,
}

/// What happens to a request. See [`Action`].
#[derive(Debug)]
pub enum Event {
    /// The replies to [`Request::read`] have arrived.
    Continue(Replies),
    /// The request must start again.
    Retry,
    /// The request has committed, or has ended without effect.
    Answer(Result<(), Failure>),
}

/// A request that this primary coordinates. Dropping it cancels it, unless it has committed.
#[derive(Debug)]
pub struct Request {
    engine: Arc<Engine>,
    id: TransactionId,
    events: mpsc::UnboundedReceiver<(TransactionId, Event)>,
}

/// Refuses new holds on some slots, and on the whole node, until it is dropped or this node's role changes.
#[derive(Debug)]
pub(crate) struct Drain {
    engine: Arc<Engine>,
    number: u64,
    tenure: Tenure,
    drained: oneshot::Receiver<()>,
}

impl Transactions {
    /// Starts the protocol on a new primary, and restores the holds of its prepared transactions.
    pub fn begin_term(
        &self,
        engine: &Engine,
        routing: &Arc<SlotRouting>,
        tenure: Tenure,
        group: GroupId,
        limits: Limits,
    ) {
        let (records, mut protocol) = (self.records.lock(), self.protocol.lock());
        let term = Term {
            epoch: routing.view().my_node_group().map_or(0, |group| group.epoch),
            incarnation: rand::random(),
        };
        let stripes = NodeStripes {
            tables: Arc::clone(&self.tables),
            routing: Arc::clone(routing),
        };
        *protocol = Some(Protocol {
            primary: Primary::new(group, term, limits, stripes, &records),
            tenure,
            requests: HashMap::new(),
            drains: HashMap::new(),
        });
        self.restored.store(tenure.generation, Ordering::SeqCst);
        engine.waits.wake(WaitReason::Cluster);
    }

    /// Ends the protocol and all its requests, and removes the holds.
    pub fn end_term(&self) {
        let mut protocol = self.protocol.lock();
        self.restored.store(u64::MAX, Ordering::SeqCst);
        *protocol = None;
        self.tables
            .visit(&Target::Node, |table| *table = HoldTable::default());
    }

    /// Passes an input to the state machine, and wakes the task that drives it. Returns `None` if there is no term.
    pub fn input<R>(&self, give: impl FnOnce(&mut Primary<NodeStripes>) -> R) -> Option<R> {
        let result = self.with_primary(give);
        self.changed.notify();
        result
    }

    /// Like [`Self::input`], for the driving task itself and for queries.
    pub fn with_primary<R>(&self, f: impl FnOnce(&mut Primary<NodeStripes>) -> R) -> Option<R> {
        Some(f(&mut self.protocol.lock().as_mut()?.primary))
    }

    /// Must be called before another node's message is passed to the state machine.
    pub fn note_use(&self) {
        if !self.is_used() {
            self.is_used.store(true, Ordering::SeqCst);
        }
    }

    /// Returns the next actions, except those for requests and drains, which it passes to their handles.
    pub fn poll(&self, routing: &SlotRouting) -> Vec<Action> {
        let mut protocol = self.protocol.lock();
        let Some(Protocol {
            primary,
            requests,
            drains,
            ..
        }) = &mut *protocol
        else {
            return Vec::new();
        };
        let actions = primary.poll(routing.plane().is_lease_valid());
        let pass_on = |action| {
            let (id, event) = match action {
                Action::Continue(id, replies) => (id, Event::Continue(replies)),
                Action::Retry(id) => (id, Event::Retry),
                Action::Answer(id, result) => (id, Event::Answer(result.map(drop))),
                Action::Drained(number) => {
                    let _may_have_ended = drains.remove(&number).map(|drain| drain.send(()));
                    return None;
                }
                Action::Send(..)
                | Action::Log(_)
                | Action::AwaitGate(_)
                | Action::Read(..)
                | Action::Check(..)
                | Action::Commit(..) => return Some(action),
            };
            let is_last = matches!(event, Event::Answer(_));
            let _may_have_ended = requests.get(&id.request).map(|request| request.send((id, event)));
            if is_last {
                requests.remove(&id.request);
            }
            None
        };
        actions.into_iter().filter_map(pass_on).collect()
    }
}

impl Request {
    /// Begins a request. Returns `None` if this node is not a primary, or has only just become one.
    ///
    /// # Errors
    /// Fails if too many requests are running.
    pub fn begin(engine: &Arc<Engine>) -> Option<Result<Self, Failure>> {
        let now_ms = engine.now_ms();
        let mut protocol = engine.transactions.protocol.lock();
        let protocol = protocol.as_mut().filter(|p| Some(p.tenure) == engine.tenure())?;
        engine.transactions.note_use();
        let age = engine.transactions.next_age.fetch_add(1, Ordering::SeqCst);
        let begun = protocol.primary.begin(age, now_ms);
        Some(begun.map(|id| {
            let (sender, events) = mpsc::unbounded_channel();
            protocol.requests.insert(id.request, sender);
            Self {
                engine: Arc::clone(engine),
                id,
                events,
            }
        }))
    }

    /// Returns the id of the current attempt.
    pub fn id(&self) -> TransactionId {
        self.id
    }

    /// See [`Primary::set_timeout`].
    pub fn set_timeout(&self, ticks: u64) {
        self.engine
            .transactions
            .with_primary(|primary| primary.set_timeout(self.id, ticks));
    }

    /// See [`Primary::read`].
    pub fn read(&self, work: BTreeMap<GroupId, Work>) {
        self.engine
            .transactions
            .input(|primary| primary.read(self.id, work));
    }

    /// Commits `work`, or only releases the holds if it is empty.
    pub fn end(&self, work: BTreeMap<GroupId, Work>) {
        self.engine.transactions.input(|primary| match work.is_empty() {
            true => primary.release(self.id),
            false => primary.commit(self.id, work),
        });
    }

    /// Aborts the current attempt, as an older transaction would. The next event is [`Event::Retry`], or a failure.
    pub fn restart(&self) {
        let Self { engine, id, .. } = self;
        engine
            .transactions
            .input(|primary| primary.receive(id.coordinator, *id, Message::Resolve));
    }

    /// See [`Primary::cancel`].
    pub fn cancel(&self) {
        self.engine.transactions.input(|primary| primary.cancel(self.id));
    }

    /// Returns the next event, or `None` after the answer or the end of the term.
    pub fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.events.poll_recv(cx).map(|received| {
            let event;
            (self.id, event) = received?;
            Some(event)
        })
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if !self.events.is_closed() {
            self.cancel();
        }
    }
}

impl Drain {
    /// Begins to refuse new holds. Returns `None` if this node is not a primary, or has only just become one.
    pub(crate) fn begin(engine: &Arc<Engine>, slots: &SlotSet) -> Option<Self> {
        let (number, (sender, drained)) = (rand::random(), oneshot::channel());
        let mut guard = engine.transactions.protocol.lock();
        let protocol = guard.as_mut().filter(|p| Some(p.tenure) == engine.tenure())?;
        protocol.primary.begin_handoff(number, slots.iter().collect());
        protocol.drains.insert(number, sender);
        let tenure = protocol.tenure;
        drop(guard);
        engine.transactions.changed.notify();
        Some(Self {
            engine: Arc::clone(engine),
            number,
            tenure,
            drained,
        })
    }

    /// Returns `false` if this node's role has changed since the drain began.
    pub(crate) fn is_in_force(&self) -> bool {
        self.engine.tenure() == Some(self.tenure)
    }

    /// Waits until the slots have no holds, and no failover can restore one. Returns `false` if the term ends first.
    /// Call this only once.
    pub(crate) async fn wait(&mut self) -> bool {
        (&mut self.drained).await.is_ok()
    }
}

impl Drop for Drain {
    fn drop(&mut self) {
        if let Some(protocol) = &mut *self.engine.transactions.protocol.lock() {
            protocol.primary.end_handoff(self.number);
            protocol.drains.remove(&self.number);
        }
    }
}
