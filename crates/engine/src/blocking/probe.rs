//! Waits on behalf of a command that is blocked on the keys of several nodes (ADR 0076).
//!
//! A *probe* has a place in a key's queue like any waiter, but it takes nothing. At its turn, it reports that its command
//! could run. The key is then [promised](super::promises) to it, and the clients behind it are served when it is removed.
//!
//! Must not know: who gets the report.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_commands::args::Args;
use holdfast_commands::ctx::Outcome;
use holdfast_commands::spec::Flags;
use holdfast_resp::Proto;

use super::{Blocked, Waiter};
use crate::client::Client;
use crate::transactions::tentative::{self, DataCommand};
use crate::worker::Worker;
use crate::{execute, locking};

/// Reports that a command could run. It is called with stripes locked.
pub type ReportReady = Arc<dyn Fn() + Send + Sync>;

/// The state that makes a waiter a probe.
pub(crate) struct ProbeState {
    pub(super) report: ReportReady,
    pub(super) has_reported: AtomicBool,
}

/// A queued probe. The caller of its methods must hold no locks.
#[derive(Debug)]
pub struct Probe(Arc<Waiter>);

impl std::fmt::Debug for ProbeState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProbeState").finish_non_exhaustive()
    }
}

impl Probe {
    /// Queues a probe for a command. A pop always waits for its turn, because the elements may belong to earlier clients.
    /// If any other command would not block, returns `None` and reports that at once. A key of
    /// another type is not reported, because a blocked client ignores it.
    pub fn enter(
        w: &mut Worker,
        client: &Arc<Client>,
        command: DataCommand<'_>,
        report: &ReportReady,
    ) -> Option<Self> {
        let engine = w.engine_handle();
        let stripes = locking::stripes_of(&engine.keyspace, command.entry, &command.frame);
        let mut locked = engine.keyspace.lock(&stripes);
        let mut outcome = tentative::probe(w, &mut locked, command);
        let would_pop = matches!(outcome, Ok(Outcome::Done))
            && command.entry.is(Flags::WRITE)
            && !command.entry.is(Flags::NEEDS_KEY);
        if would_pop {
            drop(locked);
            outcome = tentative::probe_empty(w, command);
            locked = engine.keyspace.lock(&stripes);
        }
        let wait = match outcome {
            Ok(Outcome::Block(wait)) => wait,
            Err(_) if !command.entry.is(Flags::NEEDS_KEY) => return None,
            Ok(Outcome::Done) | Err(_) => {
                report();
                return None;
            }
        };
        let blocked = Blocked {
            entry: command.entry,
            args: Args::new(&command.frame),
            db: command.db,
            proto: Proto::Resp2,
            muted: true,
            wait: &wait,
            steady_ms: w.steady_ms,
            receipt: None,
        };
        let state = ProbeState {
            report: Arc::clone(report),
            has_reported: AtomicBool::new(false),
        };
        let waiter = engine
            .blocking
            .enqueue(&mut locked, client, &blocked, Some(state));
        drop(locked);
        if would_pop {
            w.command.effects.ready.extend(waiter.own_keys());
            execute::react(w);
        }
        Some(Self(waiter))
    }

    /// Lets a probe that has reported do so again. It keeps its place.
    pub fn renew(&self, w: &mut Worker) {
        let state = self.0.probe.as_ref();
        if state.is_some_and(|state| state.has_reported.swap(false, Ordering::AcqRel)) {
            w.command.effects.ready.extend(self.0.own_keys());
            execute::react(w);
        }
    }

    /// Removes the probe, and serves the clients behind it if it has reported.
    pub fn remove(self, w: &mut Worker) {
        super::cancel(&w.engine, &self.0);
        self.renew(w);
    }
}
