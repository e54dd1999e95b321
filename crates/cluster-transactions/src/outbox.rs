//! Collects a primary's outputs, and delays those that state a fact.
//!
//! A vote, a decision, an answer or a confirmation leaves only after two checks. The reply gate shows that every
//! member that may be promoted has the same log. The lease then shows that no other member has been promoted yet.
//! "Aborted" needs both too: a replica may still have a decision that this primary never received.
//!
//! Must not know: the state of a transaction, log offsets.

use std::collections::VecDeque;

use crate::{Action, Barrier, GroupId, Message, TransactionId};

#[derive(Debug)]
pub(crate) struct Outbox {
    group: GroupId,
    limit: usize,
    /// Messages between this primary's coordinator and its participant. They skip the gate, because both share a log.
    local: VecDeque<(TransactionId, Message)>,
    ready: Vec<Action>,
    gated: VecDeque<(Barrier, Action)>,
    /// The last barrier that the server was asked to await.
    requested: Barrier,
    passed: Barrier,
}

impl Outbox {
    pub fn new(group: GroupId, limit: usize) -> Self {
        Self {
            group,
            limit,
            local: VecDeque::new(),
            ready: Vec::new(),
            gated: VecDeque::new(),
            requested: Barrier::default(),
            passed: Barrier::default(),
        }
    }

    /// Queues a message. Drops it if too many wait, which is safe because the network may drop it too.
    pub fn send(&mut self, to: GroupId, id: TransactionId, message: Message) {
        if to == self.group {
            self.local.push_back((id, message));
        } else if !message.is_gated() {
            self.push(Action::Send(to, id, message));
        } else if !self.is_full() {
            self.push_gated(Action::Send(to, id, message));
        }
    }

    pub fn push(&mut self, action: Action) {
        self.ready.push(action);
    }

    pub fn push_gated(&mut self, action: Action) {
        self.gated.push_back((Barrier(self.requested.0 + 1), action));
    }

    pub fn pop_local(&mut self) -> Option<(TransactionId, Message)> {
        self.local.pop_front()
    }

    pub fn gate_passed(&mut self, barrier: Barrier) {
        self.passed = self.passed.max(barrier);
    }

    /// Returns the actions that may start now. All actions that were gated since the last call share one barrier.
    pub fn take(&mut self, has_lease: bool) -> Vec<Action> {
        if let Some(&(barrier, _)) = self.gated.back()
            && barrier > self.requested
        {
            self.requested = barrier;
            self.ready.push(Action::AwaitGate(barrier));
        }
        if has_lease {
            let count = self.gated.partition_point(|(barrier, _)| *barrier <= self.passed);
            self.ready
                .extend(self.gated.drain(..count).map(|(_, action)| action));
        }
        #[cfg(test)]
        crate::simulation::bugs::leak(&mut self.gated, self.passed, has_lease, &mut self.ready);
        std::mem::take(&mut self.ready)
    }

    pub fn gated_count(&self) -> usize {
        self.gated.len()
    }

    pub fn is_full(&self) -> bool {
        self.gated.len() >= self.limit && !seeded_bug!(NoLimitOnGated)
    }
}
