//! The owner's side of a request that is blocked on the keys of several nodes. It queues a probe for each key, and tells
//! the coordinator when one is ready. It also serves the blocked clients that had to wait for a hold.
//!
//! Must not know: how the request then runs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use holdfast_cluster_transactions::GroupId;
use holdfast_engine::Engine;
use holdfast_engine::blocking::probe::{Probe, ReportReady};
use holdfast_engine::client::Client;
use holdfast_engine::execute;
use holdfast_engine::transactions::tentative::DataCommand;
use holdfast_engine::worker::Worker;
use tokio::sync::mpsc;
use tokio::time::timeout_at;

use super::blocked::RENEWAL_INTERVAL;
use super::messages::{Body, Commands};
use super::service::internal_client;
use super::{Input, with_worker};
use crate::Forwarding;

/// A wait ends after this many missed renewals.
const MAX_MISSED_RENEWALS: u32 = 3;

pub(super) enum ProbeInput {
    /// See [`Body::Wait`].
    Wait(GroupId, u64, Vec<Commands>),
    End(u64),
}

struct RemoteWait {
    /// Each command with its probe. It has none if it did not block.
    probes: Vec<(Commands, Option<Probe>)>,
    report: ReportReady,
    renewed_at: Instant,
}

/// Handles the inputs until the service ends.
pub(super) async fn run(forwarding: Arc<Forwarding>, mut inputs: mpsc::UnboundedReceiver<ProbeInput>) {
    let client = internal_client(&forwarding.engine);
    let mut waits = HashMap::<u64, RemoteWait>::new();
    let mut due = None::<Instant>;
    loop {
        let next = match due {
            Some(due) if due <= Instant::now() => None,
            Some(due) => timeout_at(due.into(), inputs.recv()).await.ok(),
            None => Some(inputs.recv().await),
        };
        match next {
            Some(None) => return,
            Some(Some(ProbeInput::Wait(from, id, commands))) => {
                let wait = waits
                    .entry(id)
                    .or_insert_with(|| RemoteWait::new(&forwarding, from, id));
                with_worker(|w| wait.renew(commands, &client, w));
            }
            Some(Some(ProbeInput::End(id))) => {
                with_worker(|w| waits.remove(&id).into_iter().for_each(|mut wait| wait.clear(w)))
            }
            None => with_worker(|w| {
                due = None;
                let is_over =
                    |wait: &RemoteWait| wait.renewed_at.elapsed() > MAX_MISSED_RENEWALS * RENEWAL_INTERVAL;
                waits
                    .extract_if(|_, wait| is_over(wait))
                    .for_each(|(_, mut wait)| wait.clear(w));
                execute::react(w);
            }),
        }
        due = due.or_else(|| (!waits.is_empty()).then(|| Instant::now() + RENEWAL_INTERVAL));
    }
}

/// Serves the blocked clients whose keys are no longer held. Each call needs its own task: one slow stripe must not keep
/// the keys of later clients reserved.
pub(super) async fn serve_freed_waiters(engine: Arc<Engine>) {
    with_worker(|w| {
        let freed = engine.transactions.take_freed_waiters(None);
        w.command.effects.ready.extend(freed);
        execute::react(w);
    });
    engine.transactions.changed.notify();
}

impl RemoteWait {
    fn new(forwarding: &Arc<Forwarding>, coordinator: GroupId, id: u64) -> Self {
        let inbox = forwarding.transactions.inbox.clone();
        Self {
            probes: Vec::new(),
            report: Arc::new(move || drop(inbox.send(Input::Send(coordinator, Body::Ready(id))))),
            renewed_at: Instant::now(),
        }
    }

    /// Makes the probes those for `commands`, and lets them report again.
    fn renew(&mut self, commands: Vec<Commands>, client: &Arc<Client>, w: &mut Worker) {
        self.renewed_at = Instant::now();
        if !self.probes.iter().map(|(command, _)| command).eq(&commands) {
            self.clear(w);
            self.probes = commands.into_iter().map(|command| (command, None)).collect();
        }
        for (command, probe) in &mut self.probes {
            if let Some(probe) = probe {
                probe.renew(w);
            } else if let Ok([(entry, owned)]) = command.decode(w.engine.keyspace.databases()).as_deref()
                && let Some(frame) = owned
                    .frame()
                    .filter(|_| entry.is(holdfast_commands::spec::Flags::BLOCKING))
            {
                let db = command.db;
                *probe = Probe::enter(w, client, DataCommand { db, entry, frame }, &self.report);
            }
        }
    }

    fn clear(&mut self, w: &mut Worker) {
        let probes = self.probes.drain(..).filter_map(|(_, probe)| probe);
        probes.for_each(|probe| probe.remove(w));
    }
}
