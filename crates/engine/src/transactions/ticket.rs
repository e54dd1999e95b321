//! Lets a command of this node wait for held keys.
//!
//! The command takes the holds itself, with a transaction that reads nothing: its *ticket*. It so queues by age, and a
//! series of transactions on a hot key cannot starve it. When it has the holds, it runs like any other command.
//!
//! Must not know: the command.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use holdfast_cluster_transactions::{Holds, TransactionId, Work};

use super::protocol::{Event, Request};
use crate::Engine;
use crate::admission::Denial;
use crate::wait::WaitReason;

/// The error for a command that has waited for `cluster-transaction-timeout`.
pub const STILL_HELD: &str = "TRYAGAIN A key is held by a transaction over several shards that has not ended. The request \
    has had no effect. See CLUSTER TRANSACTIONS";

/// The time after which a command asks again for a ticket that it could not get, in ms.
const RETRY_MS: u64 = 20;

#[derive(Debug)]
pub(crate) struct Ticket {
    since: Instant,
    /// The holds that the command has needed so far. A script may find more with each run.
    holds: Holds,
    request: Option<Request>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Waiting,
    Granted,
}

impl Default for Ticket {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            holds: Holds::new(),
            request: None,
            state: State::Idle,
        }
    }
}

impl Ticket {
    /// Asks for the holds that `add` adds. Returns how the command waits, or its error. `own_timeout` returns the time for
    /// which the command would block anyway.
    pub(crate) fn wait(
        &mut self,
        engine: &Arc<Engine>,
        own_timeout: impl FnOnce() -> Duration,
        add: impl FnOnce(&mut Holds),
    ) -> Denial {
        let (timeout, waited) = (engine.config.cluster_transaction_timeout(), self.since.elapsed());
        let left = timeout
            .checked_sub(waited)
            .or_else(|| own_timeout().checked_sub(waited));
        let Some(left) = left.map(|left| left.min(timeout)) else {
            return Denial::StillHeld;
        };
        add(&mut self.holds);
        if self.request.is_none() {
            (self.request, self.state) = (Request::begin(engine).and_then(Result::ok), State::Idle);
        }
        let Some(request) = &self.request else {
            return Denial::Wait(WaitReason::Cluster.at_most(RETRY_MS));
        };
        if std::mem::replace(&mut self.state, State::Waiting) != State::Waiting {
            let work = Work {
                holds: self.holds.clone(),
                ..Work::default()
            };
            request.read(BTreeMap::from([(request.id().coordinator, work)]));
        }
        Denial::Wait(WaitReason::Hold.at_most(left.as_millis() as u64 + 1))
    }

    /// Returns `true` if the command should run again now. Otherwise the task is woken when it should.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        while let Some(Poll::Ready(event)) = self.request.as_mut().map(|request| request.poll_event(cx)) {
            match event {
                Some(Event::Continue(_)) => self.state = State::Granted,
                Some(Event::Retry) => self.state = State::Idle,
                Some(Event::Answer(_)) | None => self.release(),
            }
        }
        self.state != State::Waiting
    }

    /// Gives up the holds, but keeps the deadline.
    pub(crate) fn release(&mut self) {
        (self.request, self.state) = (None, State::Idle);
    }

    /// Returns the ticket's transaction if it has got its holds. An older transaction may have taken them since.
    pub(crate) fn holder(&self) -> Option<TransactionId> {
        let request = self.request.as_ref().filter(|_| self.state == State::Granted);
        request.map(Request::id)
    }
}
