//! The coordinator: runs the rounds of a request, decides, and keeps each commit until all participants confirm it.
//!
//! An abort is never logged or remembered. An id that is neither running nor decided is aborted.
//!
//! Must not know: holds, the state of a participant.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::outbox::Outbox;
use crate::{
    Action, Failure, Grant, GroupId, Limits, Message, Record, Refusal, Replies, Step, Term, TransactionId,
    Work,
};

#[derive(Debug)]
pub(crate) struct Coordinator {
    group: GroupId,
    term: Term,
    pub limits: Limits,
    now_ticks: u64,
    last_request: u64,
    /// The undecided requests, by number.
    requests: BTreeMap<u64, Request>,
    decisions: BTreeMap<TransactionId, Decision>,
}

/// Tells the primary to commit its own part of a transaction, together with the record of the decision.
pub(crate) struct OwnCommit(pub Option<Record>);

#[derive(Debug)]
struct Request {
    id: TransactionId,
    begun_ticks: u64,
    deadline_ticks: u64,
    phase: Phase,
    round: u32,
    /// The tick at which the round began.
    round_ticks: u64,
    /// The last grant of each participant that has replied in this attempt.
    grants: BTreeMap<GroupId, Grant>,
    /// The work of the participants that have not replied in this round.
    pending: BTreeMap<GroupId, Work>,
    replies: Replies,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The server must start the next round.
    Idle,
    Running(Step),
    /// The next attempt starts at the next tick.
    Backoff,
}

#[derive(Debug)]
struct Decision {
    unconfirmed: BTreeMap<GroupId, Grant>,
    /// False for a transaction without other participants, which needs no record.
    has_record: bool,
    /// False while the server commits the coordinator's own part.
    is_logged: bool,
    /// The tick from which COMMIT is repeated.
    repeat_ticks: u64,
    /// The request's deadline and replies. `None` after the answer, and for a decision of an earlier term.
    answer: Option<(u64, Replies)>,
    /// The tick from which a confirmation without a reply counts. The first such confirmation sets it.
    give_up_ticks: Option<u64>,
}

/// A message is first repeated after this many ticks, so that at least one whole tick has passed.
const REPEAT_AFTER_TICKS: u64 = 2;
/// The longest interval between the repetitions of a request, in ticks.
const MAX_REPEAT_TICKS: u64 = 16;

impl Coordinator {
    pub fn new(group: GroupId, term: Term, limits: Limits) -> Self {
        Self {
            group,
            term,
            limits,
            now_ticks: 0,
            last_request: 0,
            requests: BTreeMap::new(),
            decisions: BTreeMap::new(),
        }
    }

    /// Takes over a decision of an earlier term.
    pub fn restore(&mut self, id: TransactionId, participants: BTreeMap<GroupId, Grant>, out: &mut Outbox) {
        let decision = Decision {
            unconfirmed: participants,
            has_record: true,
            is_logged: true,
            repeat_ticks: REPEAT_AFTER_TICKS,
            answer: None,
            give_up_ticks: None,
        };
        decision.announce(id, out);
        self.decisions.insert(id, decision);
    }

    pub fn count(&self) -> usize {
        self.requests.len() + self.decisions.len()
    }

    pub fn begin(&mut self, age: u64, begun_ms: i64, out: &Outbox) -> Result<TransactionId, Failure> {
        if out.is_full() || (self.count() >= self.limits.coordinated && !seeded_bug!(NoLimitOnRequests)) {
            return Err(Failure::Full);
        }
        self.last_request += 1;
        let id = TransactionId {
            age,
            begun_ms,
            coordinator: self.group,
            term: self.term,
            request: self.last_request,
            attempt: 0,
        };
        let request = Request {
            id,
            begun_ticks: self.now_ticks,
            deadline_ticks: self.now_ticks.saturating_add(self.limits.request_ticks),
            phase: Phase::Idle,
            round: 0,
            round_ticks: 0,
            grants: BTreeMap::new(),
            pending: BTreeMap::new(),
            replies: Replies::new(),
        };
        self.requests.insert(id.request, request);
        Ok(id)
    }

    pub fn set_timeout(&mut self, id: TransactionId, ticks: u64) {
        let deadline_ticks = self.now_ticks.saturating_add(ticks);
        if let Some(request) = self.running(id) {
            request.deadline_ticks = deadline_ticks;
        }
    }

    /// Starts a round, unless the attempt has ended.
    pub fn start(
        &mut self,
        id: TransactionId,
        step: Step,
        mut work: BTreeMap<GroupId, Work>,
        out: &mut Outbox,
    ) {
        let now_ticks = self.now_ticks;
        let Some(request) = self.running(id).filter(|request| request.phase == Phase::Idle) else {
            return;
        };
        // The last round includes every group with holds, because what was read there must still be true.
        if step != Step::Read && !seeded_bug!(LastRoundSkipsReaders) {
            for &group in request.grants.keys() {
                work.entry(group).or_default();
            }
        }
        // The coordinator's own part logs the decision, so it must exist. It also ends a round without other work.
        if step == Step::Prepare || work.is_empty() {
            work.entry(id.coordinator).or_default();
        }
        request.phase = Phase::Running(step);
        request.round += 1;
        request.round_ticks = now_ticks;
        request.pending = work;
        request.send_pending(out);
    }

    pub fn cancel(&mut self, id: TransactionId, out: &mut Outbox) {
        if (id.coordinator, id.term) == (self.group, self.term) {
            self.fail(id.request, Failure::Cancelled, out);
        }
    }

    pub fn on_reply(
        &mut self,
        from: GroupId,
        id: TransactionId,
        round: u32,
        result: Result<(Grant, Bytes), Refusal>,
        out: &mut Outbox,
    ) -> Option<OwnCommit> {
        let request = self.running(id).filter(|request| request.round == round)?;
        let Phase::Running(step) = request.phase else {
            return None;
        };
        request.pending.get(&from)?;
        match result {
            Ok((grant, reply)) => {
                request.pending.remove(&from);
                request.grants.insert(from, grant);
                request.replies.insert(from, reply);
                if request.pending.is_empty() {
                    return self.end_round(id, step, out);
                }
            }
            Err(Refusal::HoldsLost) => request.retry(out),
            Err(Refusal::Moved) => request.abort(out),
            Err(Refusal::Held(target)) => self.fail(id.request, Failure::Held(target), out),
            Err(Refusal::Full) => self.fail(id.request, Failure::Full, out),
            Err(Refusal::Rejected(error)) => self.fail(id.request, Failure::Rejected(error), out),
        }
        None
    }

    pub fn on_resolve(&mut self, from: GroupId, id: TransactionId, out: &mut Outbox) {
        if let Some(decision) = self.decisions.get(&id) {
            // A participant that has confirmed can only be asking about a duplicate of its part.
            let message = decision
                .unconfirmed
                .get(&from)
                .map_or(Message::Abort, |&g| Message::Commit(g));
            if decision.is_logged && from != self.group {
                out.send(from, id, message);
            }
        } else if let Some(request) = self.running(id).filter(|_| !seeded_bug!(ResolveDoesNotAbort)) {
            request.retry(out);
        } else {
            out.send(from, id, Message::Abort);
        }
    }

    pub fn on_confirm(&mut self, from: GroupId, id: TransactionId, reply: Option<Bytes>, out: &mut Outbox) {
        let Some(decision) = self.decisions.get_mut(&id) else {
            return;
        };
        // The confirmation of a repeated COMMIT has no reply, and may overtake the one that has it.
        if reply.is_none() && decision.answer.is_some() {
            let give_up_ticks = decision
                .give_up_ticks
                .get_or_insert(self.now_ticks + REPEAT_AFTER_TICKS);
            if self.now_ticks < *give_up_ticks {
                return;
            }
        }
        if let (Some((_, replies)), Some(reply)) = (&mut decision.answer, reply) {
            replies.insert(from, reply);
        }
        decision.unconfirmed.remove(&from);
        if from == self.group {
            decision.is_logged = true;
            decision.announce(id, out);
        } else if seeded_bug!(ForgetsAfterOneConfirmation) {
            decision.unconfirmed.clear();
        }
        if decision.close_if_confirmed(id, out) {
            self.decisions.remove(&id);
        }
    }

    pub fn suspend_requests_for(&mut self, group: GroupId, out: &mut Outbox) -> bool {
        let mut has_suspended = false;
        for request in self
            .requests
            .values_mut()
            .filter(|request| request.pending.contains_key(&group))
        {
            request.abort(out);
            has_suspended = true;
        }
        has_suspended
    }

    pub fn give_up_on(&mut self, group: GroupId, out: &mut Outbox) {
        self.suspend_requests_for(group, out);
        self.decisions.retain(|&id, decision| {
            decision.unconfirmed.remove(&group);
            !decision.close_if_confirmed(id, out)
        });
    }

    pub fn tick(&mut self, out: &mut Outbox) {
        self.now_ticks += 1;
        let now_ticks = self.now_ticks;
        let is_due = |deadline_ticks| now_ticks >= deadline_ticks && !seeded_bug!(NoDeadline);
        let late = self
            .requests
            .values()
            .filter(|request| is_due(request.deadline_ticks));
        for number in late.map(|request| request.id.request).collect::<Vec<_>>() {
            self.fail(number, Failure::TimedOut, out);
        }
        for request in self.requests.values_mut() {
            if request.phase == Phase::Backoff {
                request.resume(out);
            } else if now_ticks >= request.begun_ticks + REPEAT_AFTER_TICKS {
                // Back off, because a request or its reply may be large.
                let ticks = now_ticks - request.round_ticks;
                let is_turn = ticks.is_power_of_two() || ticks.is_multiple_of(MAX_REPEAT_TICKS);
                if ticks >= REPEAT_AFTER_TICKS && is_turn {
                    request.send_pending(out);
                }
                // A participant of an early round would otherwise hear nothing during many quick rounds with others.
                for group in request.groups() {
                    out.send(group, request.id, Message::KeepAlive);
                }
            }
        }
        for (&id, decision) in self
            .decisions
            .iter_mut()
            .filter(|(_, decision)| decision.is_logged)
        {
            if now_ticks >= decision.repeat_ticks && !seeded_bug!(CommitIsNotRepeated) {
                decision.announce(id, out);
            }
            if let Some((_, replies)) = decision
                .answer
                .take_if(|(deadline_ticks, _)| is_due(*deadline_ticks))
            {
                out.push_gated(Action::Answer(id, Ok(replies)));
            }
        }
    }

    fn running(&mut self, id: TransactionId) -> Option<&mut Request> {
        self.requests
            .get_mut(&id.request)
            .filter(|request| request.id == id)
    }

    fn end_round(&mut self, id: TransactionId, step: Step, out: &mut Outbox) -> Option<OwnCommit> {
        match step {
            Step::Read => {
                let request = self.running(id)?;
                request.phase = Phase::Idle;
                out.push(Action::Continue(id, std::mem::take(&mut request.replies)));
                None
            }
            Step::Release => {
                self.requests.remove(&id.request);
                out.push_gated(Action::Answer(id, Ok(Replies::new())));
                None
            }
            Step::Prepare => {
                let request = self.requests.remove(&id.request)?;
                let mut participants = request.grants;
                participants.remove(&self.group);
                let has_record = !participants.is_empty() && !seeded_bug!(DecisionIsNotLogged);
                let decision = Decision {
                    unconfirmed: participants.clone(),
                    has_record,
                    is_logged: false,
                    repeat_ticks: self.now_ticks + REPEAT_AFTER_TICKS,
                    answer: Some((request.deadline_ticks, Replies::new())),
                    give_up_ticks: None,
                };
                if seeded_bug!(CommitPrecedesOwnPart) {
                    decision.announce(id, out);
                }
                self.decisions.insert(id, decision);
                Some(OwnCommit(
                    has_record.then_some(Record::Decided { id, participants }),
                ))
            }
        }
    }

    fn fail(&mut self, number: u64, failure: Failure, out: &mut Outbox) {
        if let Some(mut request) = self.requests.remove(&number) {
            let id = request.id;
            request.abort(out);
            out.push_gated(Action::Answer(id, Err(failure)));
        }
    }
}

impl Request {
    /// Returns the node groups that may have holds for this attempt.
    fn groups(&self) -> impl Iterator<Item = GroupId> {
        let new = self
            .pending
            .keys()
            .filter(|group| !self.grants.contains_key(group));
        self.grants.keys().chain(new).copied()
    }

    fn send_pending(&self, out: &mut Outbox) {
        let Phase::Running(step) = self.phase else {
            return;
        };
        for (&group, work) in &self.pending {
            let request = Message::Request {
                round: self.round,
                step,
                grant: self.grants.get(&group).copied(),
                work: work.clone(),
            };
            out.send(group, self.id, request);
        }
    }

    fn retry(&mut self, out: &mut Outbox) {
        self.abort(out);
        self.resume(out);
    }

    /// Ends the attempt. The id changes, so that no late message can affect the next attempt.
    fn abort(&mut self, out: &mut Outbox) {
        for group in self.groups() {
            out.send(group, self.id, Message::Abort);
        }
        self.grants.clear();
        self.pending.clear();
        self.replies.clear();
        self.phase = Phase::Backoff;
        self.id.attempt += u32::from(!seeded_bug!(RetryKeepsId));
        if seeded_bug!(RetryLosesAge) {
            self.id.age += 100;
        }
    }

    fn resume(&mut self, out: &mut Outbox) {
        self.phase = Phase::Idle;
        out.push(Action::Retry(self.id));
    }
}

impl Decision {
    fn announce(&self, id: TransactionId, out: &mut Outbox) {
        for (&group, &grant) in &self.unconfirmed {
            out.send(group, id, Message::Commit(grant));
        }
    }

    /// Answers the request and logs the end of the decision. Returns `false` if a confirmation is still missing.
    fn close_if_confirmed(&mut self, id: TransactionId, out: &mut Outbox) -> bool {
        if !self.is_logged || !self.unconfirmed.is_empty() {
            return false;
        }
        if let Some((_, replies)) = self.answer.take() {
            out.push_gated(Action::Answer(id, Ok(replies)));
        }
        if self.has_record && !seeded_bug!(ForgettingIsNotLogged) {
            // Logging this at once would make the answer wait for one more write.
            out.push_gated(Action::Log(Record::Closed(id)));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn coordinator_of(own: GroupId) -> (Coordinator, Term) {
        let limits = Limits {
            request_ticks: 100,
            hold_wait_ticks: 100,
            silence_ticks: 3,
            coordinated: 1,
            parts: 1,
            part_bytes: 1,
            gated: 100,
        };
        let term = Term {
            epoch: 1,
            incarnation: 1,
        };
        (Coordinator::new(own, term, limits), term)
    }

    #[test]
    fn a_request_starts_again_if_it_waits_for_a_group_that_has_left() {
        let [own, gone] = [0, 1].map(|byte| GroupId([byte; 20]));
        let ((mut coordinator, _), out) = (coordinator_of(own), &mut Outbox::new(own, 100));
        let id = coordinator.begin(0, 0, out).unwrap();
        coordinator.start(id, Step::Read, BTreeMap::from([(gone, Work::default())]), out);
        coordinator.give_up_on(gone, out);
        coordinator.tick(out);
        assert!(
            out.take(true)
                .iter()
                .any(|action| matches!(action, Action::Retry(_)))
        );
    }

    #[test]
    fn an_early_participant_is_kept_alive_during_quick_rounds_with_another() {
        let [own, early, busy] = [0, 1, 2].map(|byte| GroupId([byte; 20]));
        let ((mut coordinator, term), out) = (coordinator_of(own), &mut Outbox::new(own, 100));
        let id = coordinator.begin(0, 0, out).unwrap();
        for (round, group) in (1..).zip([early, busy, busy, busy, busy]) {
            coordinator.start(id, Step::Read, BTreeMap::from([(group, Work::default())]), out);
            coordinator.tick(out);
            let grant = Grant { term, number: 1 };
            coordinator.on_reply(group, id, round, Ok((grant, Bytes::new())), out);
            let reaches_early = |action: &Action| matches!(action, Action::Send(to, ..) if *to == early);
            assert!(out.take(true).iter().any(reaches_early), "round {round}");
        }
    }
}
