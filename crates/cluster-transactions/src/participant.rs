//! The participant: takes the holds of each transaction on this node, votes, and commits or aborts its *part*.
//!
//! ```text
//!    +--------- next round ---------+
//!    v                              |
//! Waiting --> Running(Read) ----> Idle            these states end on a wound, a timeout or a failover
//!    +------> Running(Prepare)
//!                  v
//!               Prepared --> Committing           these states end only on a decision
//! ```
//!
//! Must not know: other participants, how the coordinator decides.

mod waiting;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::outbox::Outbox;
use crate::{
    Action, Grant, GroupId, Holds, Job, Limits, Message, Record, Refusal, Step, Stripes, Target, Term,
    TransactionId, Verdict, Work,
};
use waiting::Handoff;

/// Estimated memory of one hold without the key's name, in bytes. Most of it is one node of a `BTreeMap` of claims.
const HOLD_OVERHEAD_BYTES: usize = 800;

#[derive(Debug)]
pub(crate) struct Participant<S> {
    group: GroupId,
    pub limits: Limits,
    stripes: S,
    now_ticks: u64,
    last_grant: Grant,
    /// The parts, oldest first.
    parts: BTreeMap<TransactionId, Part>,
    /// The sum of the sizes of the parts.
    bytes: usize,
    handoffs: BTreeMap<u64, Handoff>,
    /// True if a waiting part or a handoff may be able to continue.
    has_changed: bool,
}

#[derive(Debug)]
struct Part {
    grant: Grant,
    round: u32,
    state: State,
    /// All holds of the part, including those that it waits for.
    holds: Holds,
    hold_bytes: usize,
    commands: Bytes,
    /// The tick at which the coordinator counts as silent.
    silent_ticks: u64,
    /// True if RESOLVE has been sent. It is then repeated at every tick.
    is_resolving: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Waiting {
        step: Step,
        wanted: Holds,
        deadline_ticks: u64,
    },
    Running(Step),
    Idle,
    Prepared,
    Committing,
}

impl<S: Stripes> Participant<S> {
    pub fn new(group: GroupId, term: Term, limits: Limits, stripes: S) -> Self {
        let term = if seeded_bug!(GrantOmitsTerm) {
            Term::default()
        } else {
            term
        };
        Self {
            group,
            limits,
            stripes,
            now_ticks: 0,
            last_grant: Grant { term, number: 0 },
            parts: BTreeMap::new(),
            bytes: 0,
            handoffs: BTreeMap::new(),
            has_changed: false,
        }
    }

    /// Takes over a part that was prepared in an earlier term, and asks for its decision.
    pub fn restore(&mut self, id: TransactionId, grant: Grant, work: Work, out: &mut Outbox) {
        for (target, &mode) in work.holds.iter().filter(|_| !seeded_bug!(RecoveryOmitsHolds)) {
            self.stripes.visit(target, |table| {
                table.enqueue(id, target, mode);
                table.grant(id, target);
            });
        }
        let part = Part {
            state: State::Prepared,
            hold_bytes: work.holds.keys().map(hold_bytes).sum(),
            holds: work.holds,
            commands: work.commands,
            ..Part::new(grant)
        };
        self.bytes += part.bytes();
        self.parts.insert(id, part);
        self.resolve(id, out);
    }

    /// Returns the number of parts and their size in bytes.
    pub fn usage(&self) -> (usize, usize) {
        (self.parts.len(), self.bytes)
    }

    pub fn on_request(
        &mut self,
        id: TransactionId,
        round: u32,
        step: Step,
        grant: Option<Grant>,
        work: Work,
        out: &mut Outbox,
    ) {
        let mut reply = |result| out.send(id.coordinator, id, Message::Reply { round, result });
        let is_checked = match step {
            Step::Read => true,
            Step::Prepare => !seeded_bug!(PrepareIgnoresLostHolds),
            Step::Release => !seeded_bug!(ReleaseIgnoresLostHolds),
        };
        if is_checked && grant.is_some() && grant != self.parts.get(&id).map(|part| part.grant) {
            return reply(Err(Refusal::HoldsLost));
        }
        if !self.parts.contains_key(&id)
            && self.parts.len() >= self.limits.parts
            && !seeded_bug!(NoLimitOnParts)
        {
            return reply(Err(Refusal::Full));
        }
        let part = self.parts.entry(id).or_insert_with(|| {
            self.last_grant.number += 1;
            Part::new(self.last_grant)
        });
        part.silent_ticks = self.now_ticks + self.limits.silence_ticks;
        let is_due = match part.state {
            // A repeated read runs again, so that its reply need not be kept.
            State::Idle => round >= part.round,
            State::Waiting { .. } | State::Running(_) => round > part.round,
            State::Prepared if step == Step::Prepare => return reply(Ok((part.grant, Bytes::new()))),
            State::Prepared | State::Committing => false,
        };
        if !is_due {
            return;
        }
        part.round = round;
        if step == Step::Release {
            reply(Ok((part.grant, Bytes::new())));
            self.release(id);
        } else if let Err(refusal) = self.enqueue(id, step, work, out) {
            self.refuse(id, refusal, out);
        }
    }

    pub fn on_keep_alive(&mut self, id: TransactionId) {
        if let Some(part) = self.parts.get_mut(&id) {
            part.silent_ticks = self.now_ticks + self.limits.silence_ticks;
        }
    }

    pub fn on_commit(&mut self, id: TransactionId, grant: Grant, out: &mut Outbox) {
        let part = self.parts.get(&id);
        if part.is_some_and(|part| part.grant == grant || seeded_bug!(CommitIgnoresGrant)) {
            self.commit(id, Some(Record::Closed(id)), out);
        } else {
            // The part has committed before. A part under another grant comes from a duplicate request.
            self.abort(id, out);
            out.send(id.coordinator, id, Message::Confirm(None));
        }
    }

    /// Starts to commit a prepared part. The holds stay until the server has finished.
    pub fn commit(&mut self, id: TransactionId, record: Option<Record>, out: &mut Outbox) {
        if let Some(part) = self
            .parts
            .get_mut(&id)
            .filter(|part| part.state == State::Prepared)
        {
            part.state = State::Committing;
            out.push(Action::Commit(part.job(id), part.commands.clone(), record));
            for target in part.holds.keys().filter(|_| seeded_bug!(ReleasesBeforeCommit)) {
                self.stripes.visit(target, |table| table.remove(id, target));
            }
        }
    }

    pub fn abort(&mut self, id: TransactionId, out: &mut Outbox) {
        let Some(part) = self.parts.get(&id).filter(|part| part.state != State::Committing) else {
            return;
        };
        if part.state == State::Prepared && id.coordinator != self.group && !seeded_bug!(AbortIsNotLogged) {
            out.push(Action::Log(Record::Closed(id)));
        }
        self.release(id);
    }

    pub fn decide(&mut self, id: TransactionId, verdict: Verdict, out: &mut Outbox) -> bool {
        let is_prepared = self
            .parts
            .get(&id)
            .is_some_and(|part| part.state == State::Prepared);
        if !is_prepared || id.coordinator == self.group {
            return false;
        }
        match verdict {
            Verdict::Commit if seeded_bug!(VerdictIsNotLogged) => self.commit(id, None, out),
            Verdict::Commit => self.commit(id, Some(Record::Closed(id)), out),
            Verdict::Abort => self.abort(id, out),
        }
        true
    }

    pub fn finish(&mut self, job: Job, result: Result<Bytes, Bytes>, out: &mut Outbox) {
        let Job { id, grant, round } = job;
        let Some(part) = self.parts.get_mut(&id).filter(|part| part.job(id) == job) else {
            return;
        };
        match (&part.state, result) {
            (State::Running(_), Err(error)) => self.refuse(id, Refusal::Rejected(error), out),
            (State::Running(step), Ok(reply)) => {
                let is_vote = *step == Step::Prepare;
                part.state = if is_vote { State::Prepared } else { State::Idle };
                // The coordinator's own part needs no record, because a failover aborts its undecided transactions.
                if is_vote && id.coordinator != self.group && !seeded_bug!(VoteIsNotLogged) {
                    let (mut holds, commands) = (part.holds.clone(), part.commands.clone());
                    if seeded_bug!(RecordOmitsSharedHolds) {
                        holds.retain(|_, mode| *mode == crate::Mode::Exclusive);
                    }
                    let work = Work { holds, commands };
                    out.push(Action::Log(Record::Prepared { id, grant, work }));
                }
                let result = Ok((grant, reply));
                out.send(id.coordinator, id, Message::Reply { round, result });
            }
            (State::Committing, Ok(reply) | Err(reply)) => {
                self.release(id);
                out.send(id.coordinator, id, Message::Confirm(Some(reply)));
            }
            (State::Waiting { .. } | State::Idle | State::Prepared, _) => {}
        }
    }

    pub fn tick(&mut self, out: &mut Outbox) {
        self.now_ticks += 1;
        let now_ticks = self.now_ticks;
        let is_silent = |part: &Part| now_ticks >= part.silent_ticks && !seeded_bug!(SilenceIsIgnored);
        for id in self.select(|part| part.is_resolving || is_silent(part)) {
            if seeded_bug!(DecidesAloneAfterVote) && id.coordinator != self.group {
                self.abort(id, out);
            }
            self.resolve(id, out);
        }
        self.refuse_late_waiters(out);
    }

    /// Asks the coordinator to end the transaction. A part that has not voted ends at once.
    fn resolve(&mut self, id: TransactionId, out: &mut Outbox) {
        let Some(part) = self.parts.get_mut(&id) else {
            return;
        };
        match part.state {
            State::Waiting { .. } | State::Running(_) | State::Idle => self.release(id),
            State::Prepared => part.is_resolving = true,
            State::Committing => return,
        }
        out.send(id.coordinator, id, Message::Resolve);
    }

    fn refuse(&mut self, id: TransactionId, refusal: Refusal, out: &mut Outbox) {
        if let Some(&Part { round, .. }) = self.parts.get(&id) {
            let result = Err(refusal);
            out.send(id.coordinator, id, Message::Reply { round, result });
            self.release(id);
        }
    }

    fn release(&mut self, id: TransactionId) {
        if let Some(part) = self.parts.remove(&id) {
            for target in part.holds.keys() {
                self.stripes.visit(target, |table| table.remove(id, target));
            }
            self.bytes -= part.bytes();
            self.has_changed = true;
        }
    }

    fn select(&self, is_selected: impl Fn(&Part) -> bool) -> Vec<TransactionId> {
        let selected = self.parts.iter().filter(|(_, part)| is_selected(part));
        selected.map(|(&id, _)| id).collect()
    }
}

impl Part {
    fn new(grant: Grant) -> Self {
        Self {
            grant,
            round: 0,
            state: State::Idle,
            holds: Holds::new(),
            hold_bytes: 0,
            commands: Bytes::new(),
            silent_ticks: 0,
            is_resolving: false,
        }
    }

    fn job(&self, id: TransactionId) -> Job {
        let Self { grant, round, .. } = *self;
        Job { id, grant, round }
    }

    fn wanted(&self) -> Option<&Holds> {
        match &self.state {
            State::Waiting { wanted, .. } => Some(wanted),
            State::Running(_) | State::Idle | State::Prepared | State::Committing => None,
        }
    }

    fn bytes(&self) -> usize {
        self.hold_bytes + self.commands.len()
    }
}

fn hold_bytes(target: &Target) -> usize {
    match target {
        Target::Node => HOLD_OVERHEAD_BYTES,
        Target::Key { name, .. } => HOLD_OVERHEAD_BYTES + name.len(),
    }
}
