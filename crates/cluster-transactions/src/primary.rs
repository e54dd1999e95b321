//! The state machine of one node group's primary, which is both a coordinator and a participant.
//!
//! Must not know: replicas, the log, how keys are routed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::coordinator::{Coordinator, OwnCommit};
use crate::outbox::Outbox;
use crate::participant::Participant;
use crate::{
    Action, Barrier, Failure, GroupId, Job, Limits, Message, OpenRecords, Record, Step, Stripes, Target,
    Term, TransactionId, Usage, Work,
};

/// The transactions of one primary during one [`Term`].
///
/// The server creates it before the node serves as primary. When the role ends, the server drops it, clears the hold
/// tables, and closes the connections whose requests have no answer. After any inputs, the server calls [`Self::poll`].
///
/// A request is [`Self::begin`], any number of [`Self::read`]s, and then [`Self::commit`] or [`Self::release`].
/// [`Action::Retry`] and [`Action::Answer`] may interrupt it at any time. Calls with an outdated id are ignored.
#[derive(Debug)]
pub struct Primary<S> {
    group: GroupId,
    coordinator: Coordinator,
    participant: Participant<S>,
    out: Outbox,
}

/// An operator's decision of a transaction in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Run the prepared commands.
    Commit,
    /// Discard the prepared commands.
    Abort,
}

impl<S: Stripes> Primary<S> {
    /// Creates the state machine after a promotion or a restart. The hold tables must be empty. On return, they contain
    /// the holds of the prepared transactions in `records`.
    pub fn new(group: GroupId, term: Term, limits: Limits, stripes: S, records: &OpenRecords) -> Self {
        let mut coordinator = Coordinator::new(group, term, limits);
        let mut participant = Participant::new(group, term, limits, stripes);
        let mut out = Outbox::new(group, limits.gated);
        for record in records.iter().cloned() {
            match record {
                Record::Prepared { id, grant, work } => participant.restore(id, grant, work, &mut out),
                Record::Decided { .. } if seeded_bug!(RecoveryOmitsDecisions) => {}
                Record::Decided { id, participants } => coordinator.restore(id, participants, &mut out),
                Record::Closed(_) => {}
            }
        }
        Self {
            group,
            coordinator,
            participant,
            out,
        }
    }

    /// Begins a request that this node group coordinates. The arguments become fields of its [`TransactionId`]. The request ends
    /// with exactly one [`Action::Answer`].
    ///
    /// # Errors
    ///
    /// [`Failure::Full`] if a limit is reached.
    pub fn begin(&mut self, age: u64, begun_ms: i64) -> Result<TransactionId, Failure> {
        self.coordinator.begin(age, begun_ms, &self.out)
    }

    /// Lets a request time out `ticks` from now, instead of after [`Limits::request_ticks`].
    pub fn set_timeout(&mut self, id: TransactionId, ticks: u64) {
        self.coordinator.set_timeout(id, ticks);
    }

    /// Takes holds and reads on the given node groups. The next call must wait for [`Action::Continue`].
    pub fn read(&mut self, id: TransactionId, work: BTreeMap<GroupId, Work>) {
        self.coordinator.start(id, Step::Read, work, &mut self.out);
    }

    /// Ends a request by running `work` on all the given node groups or on none.
    pub fn commit(&mut self, id: TransactionId, work: BTreeMap<GroupId, Work>) {
        self.coordinator.start(id, Step::Prepare, work, &mut self.out);
    }

    /// Ends a read-only request without logging. It succeeds if all its holds still exist, and is retried otherwise.
    pub fn release(&mut self, id: TransactionId) {
        self.coordinator
            .start(id, Step::Release, BTreeMap::new(), &mut self.out);
    }

    /// Aborts a request unless it has committed. The id of any of its attempts will do.
    pub fn cancel(&mut self, id: TransactionId) {
        self.coordinator.cancel(id, &mut self.out);
    }

    /// Handles a message from the primary of another node group.
    pub fn receive(&mut self, from: GroupId, id: TransactionId, message: Message) {
        self.deliver_local();
        self.deliver(from, id, message);
    }

    /// Reports the reply of a job, or the error that rejects it. For [`Action::Commit`], an error is only a reply.
    pub fn finish(&mut self, job: Job, result: Result<Bytes, Bytes>) {
        self.participant.finish(job, result, &mut self.out);
    }

    /// Reports the end of an [`Action::AwaitGate`].
    pub fn gate_passed(&mut self, barrier: Barrier) {
        self.out.gate_passed(barrier);
    }

    /// Advances the timeouts, and repeats unanswered messages. The period should exceed a round trip and a wait for
    /// the reply gate, for example 100 ms. Safety does not depend on it.
    pub fn tick(&mut self) {
        self.deliver_local();
        self.coordinator.tick(&mut self.out);
        self.deliver_local();
        self.participant.tick(&mut self.out);
    }

    /// Returns the next actions. The server must read `has_lease` after the last input, and poll again when a lost
    /// lease returns.
    #[must_use]
    pub fn poll(&mut self, has_lease: bool) -> Vec<Action> {
        self.deliver_local();
        self.participant.advance(&mut self.out);
        self.out.take(has_lease)
    }

    /// Refuses new holds on `slots` and on the whole node, and emits [`Action::Drained`] when the old ones are gone.
    /// The server chooses `number`, and never uses it again.
    ///
    /// The target of a migration calls this too, because a hold on the whole node must not see keys arrive. The server
    /// must cancel the handoff if the term of either primary ends.
    pub fn begin_handoff(&mut self, number: u64, slots: BTreeSet<u16>) {
        self.participant.begin_handoff(number, slots, &mut self.out);
    }

    /// Ends a handoff, after it was cancelled or [`Stripes::serves`] reflects the new owner.
    pub fn end_handoff(&mut self, number: u64) {
        self.participant.end_handoff(number);
    }

    /// Decides this node group's part of a transaction whose coordinator is lost for good. A verdict that differs from
    /// the coordinator's breaks atomicity. Returns `false` if the transaction is not in doubt here.
    pub fn decide(&mut self, id: TransactionId, verdict: Verdict) -> bool {
        self.participant.decide(id, verdict, &mut self.out)
    }

    /// Stops waiting for a node group that has left the cluster or is lost for good. Undecided requests start again.
    /// The call is not logged, so the server repeats it while an open record names that group.
    pub fn give_up_on(&mut self, group: GroupId) {
        self.coordinator.give_up_on(group, &mut self.out);
    }

    /// Aborts the attempts that wait for a node group which cannot be reached, so that they keep no holds elsewhere. Their
    /// requests start again at the next tick. Returns `false` if there were none.
    pub fn suspend_requests_for(&mut self, group: GroupId) -> bool {
        self.coordinator.suspend_requests_for(group, &mut self.out)
    }

    /// Changes the limits. Running requests keep their deadlines.
    pub fn set_limits(&mut self, limits: Limits) {
        (self.coordinator.limits, self.participant.limits) = (limits, limits);
    }

    /// Returns one target for each transaction that waits for holds here.
    pub fn awaited(&mut self) -> Vec<Target> {
        self.participant.awaited()
    }

    /// Returns what this primary keeps in memory.
    pub fn usage(&self) -> Usage {
        let (parts, part_bytes) = self.participant.usage();
        Usage {
            coordinated: self.coordinator.count(),
            parts,
            part_bytes,
            gated: self.out.gated_count(),
        }
    }

    fn deliver_local(&mut self) {
        while let Some((id, message)) = self.out.pop_local() {
            self.deliver(self.group, id, message);
        }
    }

    fn deliver(&mut self, from: GroupId, id: TransactionId, message: Message) {
        let Self {
            coordinator,
            participant,
            out,
            ..
        } = self;
        match message {
            Message::Request {
                round,
                step,
                grant,
                work,
            } => participant.on_request(id, round, step, grant, work, out),
            Message::KeepAlive => participant.on_keep_alive(id),
            Message::Commit(grant) => participant.on_commit(id, grant, out),
            Message::Abort => participant.abort(id, out),
            Message::Reply { round, result } => {
                if let Some(OwnCommit(record)) = coordinator.on_reply(from, id, round, result, out) {
                    participant.commit(id, record, out);
                }
            }
            // Only the coordinator's own node group may presume an abort.
            Message::Resolve if id.coordinator != self.group => {}
            Message::Resolve => coordinator.on_resolve(from, id, out),
            Message::Confirm(reply) => coordinator.on_confirm(from, id, reply, out),
        }
    }
}
