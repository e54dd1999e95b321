//! Runs a guest's request as a transaction, until it has an answer.
//!
//! A transaction keeps its keys for several round trips, so those on a hot key would be slow one after the other. While
//! one runs, the requests with the same first key and shards therefore wait, and then share the next transaction.
//!
//! Must not know: guests, how a command is split.

use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_base_threads::event_loop;
use holdfast_cluster_state::state::View;
use holdfast_cluster_transactions::{Failure, Mode};
use holdfast_commands::spec::{Flags, LogRole};
use holdfast_commands::split::used_keys;
use holdfast_engine::observe::runs_script;
use holdfast_engine::receipts::PendingReceipt;
use holdfast_engine::registry::{CommandEntry, Run};
use holdfast_engine::session::Session;
use holdfast_engine::transactions::protocol::Request;
use holdfast_engine::wait::WaitReason;
use holdfast_resp::{OwnedFrame, Reply, parse_i64};
use holdfast_storage::slot::key_slot;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::attempt::EarlierAttempts;
pub(crate) use super::attempt::Stop;
use super::attempt::{Attempt, Planned};
pub(crate) use super::blocked::run_blocking;
use super::commands::Command;
use super::count;
use super::messages::{Caller, Key, Step, Wait};
use super::service::request_ticks;
use crate::Forwarding;

/// Maximum number of requests in one transaction.
const MAX_MERGED_REQUESTS: usize = 256;
/// A larger request is not merged, in bytes.
const MAX_MERGED_REQUEST_BYTES: usize = 16 << 10;
/// How long a request waits for the protocol to start on a node that has just become a primary.
const TERM_TIMEOUT: Duration = Duration::from_millis(500);

/// A script that reads the time before it has all its keys runs again with them, at most this many times. It may name its
/// keys after the time, and then never has them in advance.
const MAX_RERUNS_FOR_TIME: usize = 2;
/// Interval between attempts of a request that must not overtake a blocked client.
const PROMISE_RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// A receipt has this in place of the reply to a command that runs after the commit.
const LOST_REPLY: &str =
    "ERR The transaction has committed, but a failover has lost the reply to this command";

/// A command, a script or the commands of an EXEC.
#[derive(Clone)]
pub(crate) struct Job {
    pub commands: Vec<(&'static CommandEntry, OwnedFrame)>,
    pub is_exec: bool,
    /// For an EXEC: the error reply to each command that the user may not run.
    pub denials: Vec<Option<String>>,
    pub db: u32,
    pub caller: Caller,
    pub watched: Vec<Key>,
    /// The session for its scripts, if it has any.
    pub stand_in: Option<Arc<Mutex<Session>>>,
    pub receipt: Option<PendingReceipt>,
    /// The number of this node's role changes when it accepted the request.
    pub era: u64,
    /// Cancelled when a blocking command must no longer take an element.
    pub cancelled: CancellationToken,
    /// See [`Command::is_resumed`].
    pub is_resumed: bool,
    /// The time from which `cluster-transaction-timeout` counts.
    pub began: Instant,
}

/// The result of a job.
#[derive(Debug, Default)]
pub(crate) struct Done {
    /// The reply to each command, or `None` for one without keys that the guest must still run.
    pub replies: Vec<Option<Bytes>>,
    /// True if the job's receipt has been logged.
    pub has_receipt: bool,
    /// `Some` if the only command has blocked.
    pub(super) wait: Option<Wait>,
}

/// The jobs that wait for the transaction of an earlier one.
pub(super) type Backlog = VecDeque<Waiting>;
pub(super) type Waiting = (Arc<Job>, oneshot::Sender<Result<Done, Stop>>);

/// Runs a job once. The caller must not drop the future, because the job may still commit.
pub(crate) async fn run(forwarding: &Arc<Forwarding>, mut job: Arc<Job>) -> Result<Done, Stop> {
    loop {
        match run_or_merge(forwarding, Arc::clone(&job)).await {
            // It must not keep its keys meanwhile, because the blocked client needs them. No event tells this node when that
            // client has been served.
            Err(Stop::Promised) => tokio::time::sleep(PROMISE_RETRY_INTERVAL).await,
            result => return result,
        }
        if job.began.elapsed() > Duration::from_millis(forwarding.engine.config.cluster_waiter_promise_ms()) {
            Arc::make_mut(&mut job).caller.ignores_promises = true;
        }
    }
}

async fn run_or_merge(forwarding: &Arc<Forwarding>, job: Arc<Job>) -> Result<Done, Stop> {
    let Some(key) = job.merge_key(&forwarding.cluster.view()) else {
        return run_alone(forwarding, job).await;
    };
    let (sender, result) = oneshot::channel();
    match forwarding.transactions.merging.lock().entry(key.clone()) {
        Entry::Occupied(mut backlog) => backlog.get_mut().push_back((job, sender)),
        Entry::Vacant(place) => {
            place.insert(Backlog::from([(job, sender)]));
            event_loop::spawn(run_backlog(Arc::clone(forwarding), key));
        }
    }
    result.await.unwrap_or(Err(Stop::Lost))
}

async fn run_alone(forwarding: &Arc<Forwarding>, job: Arc<Job>) -> Result<Done, Stop> {
    let result = transact(forwarding, &[job]).await;
    count(
        &forwarding.transactions.counters.failed,
        matches!(result, Err(Stop::Error(_) | Stop::TimedOut(_))).into(),
    );
    result?.pop().ok_or(Stop::Lost)
}

/// Runs the jobs that wait for `key`, until there are none.
async fn run_backlog(forwarding: Arc<Forwarding>, key: Bytes) {
    loop {
        let (jobs, senders): (Vec<_>, Vec<_>) = {
            let mut merging = forwarding.transactions.merging.lock();
            let Some(backlog) = merging.get_mut(&key).filter(|backlog| !backlog.is_empty()) else {
                merging.remove(&key);
                return;
            };
            backlog.drain(..backlog.len().min(MAX_MERGED_REQUESTS)).unzip()
        };
        let counters = &forwarding.transactions.counters;
        match transact(&forwarding, &jobs).await {
            Ok(results) => {
                count(&counters.merged, jobs.len() as u64 - 1);
                senders
                    .into_iter()
                    .zip(results)
                    .for_each(|(sender, done)| drop(sender.send(Ok(done))));
            }
            // The error may concern only one of the jobs.
            Err(Stop::Error(_) | Stop::TimedOut(_) | Stop::Promised) if jobs.len() > 1 => {
                for (job, sender) in jobs.into_iter().zip(senders) {
                    let forwarding = Arc::clone(&forwarding);
                    event_loop::spawn(async move { drop(sender.send(run_alone(&forwarding, job).await)) });
                }
            }
            Err(stop) => {
                count(
                    &counters.failed,
                    matches!(stop, Stop::Error(_) | Stop::TimedOut(_)).into(),
                );
                senders
                    .into_iter()
                    .for_each(|sender| drop(sender.send(Err(stop.clone()))));
            }
        }
    }
}

/// Runs jobs in one transaction, which times out with the oldest of them. Never returns [`Stop::Retry`].
async fn transact(forwarding: &Arc<Forwarding>, jobs: &[Arc<Job>]) -> Result<Vec<Done>, Stop> {
    let Forwarding {
        engine, transactions, ..
    } = &**forwarding;
    let time_left = || {
        let waited = jobs.iter().map(|job| job.began.elapsed()).max();
        let timeout = engine.config.cluster_transaction_timeout();
        timeout.saturating_sub(waited.unwrap_or_default())
    };
    let _thread = match jobs.iter().any(|job| job.stand_in.is_some()) {
        true => tokio::time::timeout(time_left(), transactions.scripts.acquire())
            .await
            .map_err(|_| Failure::TimedOut)?
            .ok(),
        false => None,
    };
    let begin = || Request::begin(engine).ok_or(WaitReason::Cluster.until_woken());
    let begun = engine
        .retry_until(Some(Instant::now() + TERM_TIMEOUT), begin)
        .await;
    let mut request = begun.ok_or(Stop::Lost)??;
    request.set_timeout(request_ticks(time_left()));
    // While a job waited, another primary may have run its repetition, and this node may have been promoted again.
    if jobs.iter().any(|job| job.era != engine.gate.era()) {
        return Err(Stop::Lost);
    }
    let mut earlier = EarlierAttempts::default();
    loop {
        let attempt = Attempt::new(
            &mut request,
            &mut earlier,
            forwarding.cluster.view(),
            engine.keyspace.databases(),
        );
        match try_jobs(forwarding, attempt, jobs).await {
            Err(Stop::Retry) => count(&transactions.counters.retried, 1),
            result => return result,
        }
    }
}

/// Runs the commands of the jobs, without committing them.
async fn run_jobs(attempt: &mut Attempt<'_>, jobs: &[Arc<Job>]) -> Result<Vec<Done>, Stop> {
    let mut results: Vec<Done> = jobs.iter().map(|_| Done::default()).collect();
    // The data commands that have not run yet, and the places of their replies.
    let (mut commands, mut places) = (Vec::new(), Vec::new());
    for (number, job) in jobs.iter().enumerate() {
        for key in &job.watched {
            let step = Step::Watch {
                client: job.caller.client,
                key: key.clone(),
            };
            let group = attempt.place(&key.name)?.group;
            attempt
                .checks
                .push(Planned::new(group, step, vec![(key.clone(), Mode::Shared)]));
        }
        results[number].replies = vec![None; job.commands.len()];
        let mut db = job.db;
        for (at, (entry, frame)) in job.commands.iter().enumerate() {
            if let Some(Some(denial)) = job.denials.get(at) {
                let mut reply = Reply::default();
                reply.error(denial);
                results[number].replies[at] = Some(reply.into_inner().into());
            } else if let Run::Data(_) = entry.run {
                commands.push(job.command(db, entry, frame));
                places.push((number, at));
            } else if let Some(session) = job.stand_in.as_ref().filter(|_| runs_script(entry)) {
                run_commands(attempt, &mut commands, &mut places, &mut results).await?;
                let reply = attempt
                    .run_script(session, (db, entry, frame), job.caller)
                    .await?;
                attempt.count_reply(&reply)?;
                results[number].replies[at] = Some(reply.into());
            } else if let Some(frame) = frame.frame().filter(|_| entry.is(Flags::PUBLISHES)) {
                results[number].replies[at] = Some(attempt.publish(db, entry, &frame)?);
            } else {
                db = selected_db(entry, frame, attempt.databases).unwrap_or(db);
            }
        }
    }
    run_commands(attempt, &mut commands, &mut places, &mut results).await?;
    Ok(results)
}

async fn try_jobs(
    forwarding: &Forwarding,
    mut attempt: Attempt<'_>,
    jobs: &[Arc<Job>],
) -> Result<Vec<Done>, Stop> {
    let mut results = run_jobs(&mut attempt, jobs).await?;
    for _ in 0..MAX_RERUNS_FOR_TIME {
        if attempt.has_outdated_time() {
            attempt.start_over();
            results = run_jobs(&mut attempt, jobs).await?;
        }
    }
    if jobs
        .iter()
        .any(|job| job.caller.may_block && job.cancelled.is_cancelled())
    {
        return Err(Stop::Error("UNBLOCKED The client is gone".to_owned()));
    }
    let receipts: Vec<_> = jobs
        .iter()
        .zip(&results)
        .map(|(job, done)| job.encode_receipt(done))
        .collect();
    let client = if let [job] = jobs {
        Some(job.caller.client)
    } else {
        None
    };
    let has_effects = attempt
        .commit(receipts.iter().flatten().cloned().collect(), client)
        .await?;
    let counters = &forwarding.transactions.counters;
    count(
        if has_effects {
            &counters.committed
        } else {
            &counters.read_only
        },
        jobs.len() as u64,
    );
    for (done, receipt) in results.iter_mut().zip(receipts) {
        done.has_receipt = has_effects && receipt.is_some();
    }
    Ok(results)
}

/// Returns the database that a command selects, if it is a valid SELECT.
pub(crate) fn selected_db(entry: &CommandEntry, frame: &OwnedFrame, databases: u32) -> Option<u32> {
    let frame = frame.frame().filter(|_| entry.spec.log_role == LogRole::Select)?;
    u32::try_from(parse_i64(frame.get(1)?)?)
        .ok()
        .filter(|db| *db < databases)
}

/// Runs and removes `commands`. Each of `places` names a job and one of its commands.
async fn run_commands(
    attempt: &mut Attempt<'_>,
    commands: &mut Vec<Command<'_>>,
    places: &mut Vec<(usize, usize)>,
    results: &mut [Done],
) -> Result<(), Stop> {
    let answers = attempt.run(&std::mem::take(commands)).await?;
    for ((job, at), answer) in places.drain(..).zip(answers) {
        (results[job].replies[at], results[job].wait) = (Some(answer.reply), answer.wait);
    }
    Ok(())
}

impl Job {
    pub(super) fn command<'a>(
        &self,
        db: u32,
        entry: &'static CommandEntry,
        frame: &'a OwnedFrame,
    ) -> Command<'a> {
        Command {
            db,
            entry,
            frame,
            caller: self.caller,
            is_exclusive: false,
            is_resumed: self.is_resumed,
        }
    }

    /// Returns what the jobs with which this one may be merged have in common: the first key, and the node groups, because one
    /// that is down must not delay jobs that do not need it. A job that only reads has no need. One that watches keys, runs a
    /// script or uses all keys could make the others fail or wait, and they may be waiting for one that was blocked.
    fn merge_key(&self, view: &View) -> Option<Bytes> {
        let entries = || self.commands.iter().map(|(entry, _)| entry);
        let bytes: usize = self.commands.iter().map(|(_, frame)| frame.memory()).sum();
        let is_simple = self.watched.is_empty()
            && self.stand_in.is_none()
            && !self.is_resumed
            && !entries().any(|entry| entry.uses_all_keys());
        if !is_simple || bytes > MAX_MERGED_REQUEST_BYTES || !entries().any(|entry| entry.may_replicate()) {
            return None;
        }
        let frames = self
            .commands
            .iter()
            .filter_map(|(entry, owned)| Some((entry.spec, owned.frame()?)));
        let keys = Vec::from_iter(frames.flat_map(|(spec, frame)| used_keys(spec, &frame, self.db, 0)));
        let owners = keys.iter().filter_map(|key| view.state.owner(key_slot(key.name)));
        let groups = BTreeSet::from_iter(owners.map(|group| group.id.to_bytes()));
        Some(
            keys.first()?
                .name
                .iter()
                .chain(groups.iter().flatten())
                .copied()
                .collect(),
        )
    }

    fn encode_receipt(&self, done: &Done) -> Option<Bytes> {
        let receipt = self.receipt.as_ref().filter(|_| done.wait.is_none())?;
        let mut reply = Reply::default();
        if self.is_exec {
            reply.array(done.replies.len());
        }
        for own in &done.replies {
            match own {
                Some(own) => reply.raw(own),
                None => reply.error(LOST_REPLY),
            }
        }
        Some(receipt.encode(reply.as_bytes()).into())
    }
}
