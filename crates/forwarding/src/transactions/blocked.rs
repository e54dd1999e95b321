//! Runs a blocking command over several nodes. It never takes an element ahead of time: the owners only report that a key
//! is ready, and the command then runs again as a transaction.
//!
//! Must not know: guests, how the owners queue the wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::OnceLock;
use std::time::Duration;

use holdfast_base_notify::Subscription;
use holdfast_cluster_transactions::GroupId;
use holdfast_commands::args::Args;
use holdfast_commands::ctx::Outcome;
use holdfast_commands::key_positions::key_positions;
use holdfast_commands::spec::Split;
use holdfast_engine::blocking;
use holdfast_engine::transactions::tentative::{self, DataCommand};
use holdfast_resp::{Frame, Proto, Reply};
use holdfast_storage::slot::key_slot;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::attempt::{Stop, owner};
use super::messages::Wait;
use super::messages::{Body, Commands};
use super::request::{self, Done, Job};
use super::{Input, with_worker};
use crate::Forwarding;

/// Interval at which a wait is sent to the owners again. That makes up for lost messages and for failovers.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// What other tasks can tell a blocked request.
#[derive(Default)]
pub(super) struct BlockedRequest {
    pub client: u64,
    /// Notified when the request should look at its keys and at `unblocked` again.
    pub ready: Notify,
    /// Set by CLIENT UNBLOCK, with its error.
    unblocked: OnceLock<Option<&'static str>>,
}

/// A request's places in the owners' queues. Dropping it gives them up.
struct Registration<'a> {
    forwarding: &'a Forwarding,
    id: u64,
    request: Arc<BlockedRequest>,
    groups: Vec<GroupId>,
}

/// Runs a job of one command until that has a reply, times out or is cancelled. The command has already been blocked for
/// `blocked_ms` elsewhere. `report` is called regularly while it waits, with the command to use if it is repeated.
pub(crate) async fn run_blocking(
    forwarding: &Arc<Forwarding>,
    mut job: Arc<Job>,
    blocked_ms: u64,
    report: impl Fn(Frame<'_>),
) -> Result<Done, Stop> {
    let (mut registration, began) = (None, Instant::now());
    let mut views = Subscription::new(Arc::clone(&forwarding.cluster.view_changed));
    loop {
        Arc::make_mut(&mut job).began = Instant::now().into_std();
        let done = match request::run(forwarding, Arc::clone(&job)).await {
            // A command that may block waits for a held key or a lost shard as it would for an element.
            Err(stop @ Stop::TimedOut(_)) => {
                // An ID such as `$` could be resolved only later, and the entries until then would be skipped.
                let wait = wait_without_keys(&job).filter(|wait| wait.resolved.is_empty());
                let Some(wait) = wait else { return Err(stop) };
                let registration =
                    registration.get_or_insert_with(|| Registration::new(forwarding, job.caller.client));
                if let Some(result) = registration.request.outcome(&job, &wait) {
                    return result;
                }
                let waited_ms = blocked_ms + began.elapsed().as_millis() as u64;
                if job.cancelled.is_cancelled() {
                    return Err(Stop::Error("UNBLOCKED The client is gone".to_owned()));
                }
                if wait.timeout_ms.is_some_and(|ms| ms <= waited_ms) {
                    // Nil would say that the keys were empty, which only an earlier run can have seen.
                    return job.is_resumed.then(|| timed_out(&job, &wait)).ok_or(stop);
                }
                job.commands[0].1.frame().into_iter().for_each(&report);
                continue;
            }
            done => done?,
        };
        let Some(wait) = done.wait else { return Ok(done) };
        let registration =
            registration.get_or_insert_with(|| Registration::new(forwarding, job.caller.client));
        let left = wait
            .timeout_ms
            .map(|ms| Duration::from_millis(ms.saturating_sub(blocked_ms)));
        let deadline = left.and_then(|left| began.checked_add(left));
        let own = Arc::make_mut(&mut job);
        (own.is_resumed, own.caller.ignores_promises) = (true, true);
        let owned = &mut own.commands[0].1;
        *owned = blocking::resolved(Args::new(&owned.frame().ok_or(Stop::Lost)?), &wait.resolved);
        loop {
            if !is_serving_keys(forwarding) {
                return Err(Stop::Drained);
            }
            registration.renew(&job)?;
            job.commands[0].1.frame().into_iter().for_each(&report);
            tokio::select! {
                biased;
                () = job.cancelled.cancelled() => return Err(Stop::Error("UNBLOCKED The client is gone".to_owned())),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => return Ok(timed_out(&job, &wait)),
                () = registration.request.ready.notified() => break,
                () = views.changed() => {}
                () = sleep(RENEWAL_INTERVAL) => {}
            }
        }
        if let Some(result) = registration.request.outcome(&job, &wait) {
            return result;
        }
    }
}

/// Returns `true` if this node's group has keys. Otherwise it may soon leave the cluster, and take its receipts with it.
fn is_serving_keys(forwarding: &Forwarding) -> bool {
    let view = forwarding.cluster.view();
    let group = view.state.node_group_of(view.me);
    group.is_some_and(|group| view.groups_with_keys().contains(&group.id))
}

/// Returns how the job's command would block if its keys were missing.
fn wait_without_keys(job: &Job) -> Option<Wait> {
    let (entry, owned) = &job.commands[0];
    let command = DataCommand {
        db: job.db,
        entry,
        frame: owned.frame()?,
    };
    match with_worker(|w| tentative::probe_empty(w, command)) {
        Ok(Outcome::Block(wait)) => Some(wait.into()),
        Ok(Outcome::Done) | Err(_) => None,
    }
}

fn timed_out(job: &Job, wait: &Wait) -> Done {
    let mut reply = Reply::new(
        Vec::new(),
        if job.caller.is_resp3 {
            Proto::Resp3
        } else {
            Proto::Resp2
        },
    );
    if wait.times_out_as_array {
        reply.null_array()
    } else {
        reply.null()
    }
    Done {
        replies: vec![Some(reply.into_inner().into())],
        ..Done::default()
    }
}

impl BlockedRequest {
    /// Returns the result of a request that CLIENT UNBLOCK has ended.
    fn outcome(&self, job: &Job, wait: &Wait) -> Option<Result<Done, Stop>> {
        self.unblocked.get().map(|error| match error {
            Some(error) => Err(Stop::Error((*error).to_owned())),
            None => Ok(timed_out(job, wait)),
        })
    }

    /// Returns `false` if the request has been unblocked before.
    pub(super) fn unblock(&self, error: Option<&'static str>) -> bool {
        let is_first = self.unblocked.set(error).is_ok();
        self.ready.notify_one();
        is_first
    }
}

impl<'a> Registration<'a> {
    fn new(forwarding: &'a Forwarding, client: u64) -> Self {
        let (id, request) = (
            rand::random(),
            Arc::new(BlockedRequest {
                client,
                ..BlockedRequest::default()
            }),
        );
        forwarding
            .transactions
            .blocked
            .lock()
            .insert(id, Arc::clone(&request));
        Self {
            forwarding,
            id,
            request,
            groups: Vec::new(),
        }
    }

    /// Sends each owner the commands that show whether its keys are ready.
    fn renew(&mut self, job: &Job) -> Result<(), Stop> {
        let (entry, owned) = &job.commands[0];
        let (command, view) = (job.command(job.db, entry, owned), self.forwarding.cluster.view());
        let frame = command.frame();
        let keys = key_positions(entry.spec, &frame).unwrap_or_default();
        let mut probes = BTreeMap::<GroupId, Vec<Commands>>::new();
        let is_split = matches!(entry.spec.split, Split::FirstReady | Split::Streams);
        // A move waits only for its source.
        for (at, key) in keys
            .iter()
            .enumerate()
            .take(if is_split { keys.len() } else { 1 })
        {
            let probe = if is_split {
                command.with_keys(&keys, &[at])
            } else {
                command.encoded()
            };
            let group = owner(&view, key_slot(frame.arg(key.index as usize)))?;
            probes.entry(group).or_default().push(probe);
        }
        // A former owner drops the wait when it is no longer renewed.
        self.groups = probes.keys().copied().collect();
        for (group, commands) in probes {
            self.forwarding
                .transactions
                .give(Input::Send(group, Body::Wait(self.id, commands)));
        }
        Ok(())
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let transactions = &self.forwarding.transactions;
        transactions.blocked.lock().remove(&self.id);
        for group in &self.groups {
            transactions.give(Input::Send(*group, Body::EndWait(self.id)));
        }
    }
}
