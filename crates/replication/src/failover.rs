//! The old primary's side of FAILOVER: <https://redis.io/commands/failover>.
//!
//! ```text
//!   pause writes -> target acknowledges everything -> step down -> PSYNC ... FAILOVER -> target's reply
//!   waiting-for-sync                                  failover-in-progress
//! ```
//!
//! The old primary appends a GETACK as the last entry of its log. A replica that acknowledges everything before the
//! GETACK is fully caught up. The GETACK itself also reaches the target's log: it is sent before the old primary
//! steps down, and the target processes it before taking over. Both logs therefore end at the same offset, and the new
//! primary continues from there.
//!
//! A write that started before the pause may still be appended after the GETACK. The old primary then sends another
//! GETACK. It steps down only while all stripes are locked, so the target cannot miss a write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_base_notify::Subscription;
use holdfast_base_threads::control;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_storage::keyspace::StripeSet;
use parking_lot::Mutex;

use super::primary::{AttachedReplica, GETACK, ReplicaStage};
use super::replica;
use crate::Replication;

/// The stage of a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverState {
    /// No failover is in progress.
    None,
    /// Writes are paused until a replica has caught up.
    WaitingForSync,
    /// This server has stepped down and is waiting for the replica to take over.
    InProgress,
}

const STATES: [(FailoverState, &str); 3] = [
    (FailoverState::None, "no-failover"),
    (FailoverState::WaitingForSync, "waiting-for-sync"),
    (FailoverState::InProgress, "failover-in-progress"),
];

impl FailoverState {
    /// Returns the name shown in INFO.
    pub fn name(self) -> &'static str {
        STATES[self as usize].1
    }
}

/// The options of a FAILOVER command.
#[derive(Clone, Debug, Default)]
pub struct FailoverOptions {
    /// The replica to promote, or `None` for the first one that catches up.
    pub target: Option<(String, u16)>,
    /// True to promote the target after the timeout even if it has not caught up.
    pub force: bool,
    /// How long to wait for the target to catch up.
    pub timeout: Option<Duration>,
}

/// The state of FAILOVER on the old primary.
#[derive(Debug, Default)]
pub struct Failover {
    state: AtomicU8,
    /// The number of the current failover attempt. A thread that belongs to an earlier attempt must stop.
    attempt: Mutex<u64>,
    /// True if the target may have taken over, although this attempt has not completed.
    is_in_doubt: AtomicBool,
    /// The log offset that the target has acknowledged, or 0 if FORCE did not wait for that.
    acked_offset: AtomicU64,
    /// `Some` while a failover is running.
    stop: Mutex<Option<WriteStop>>,
}

impl Failover {
    /// Returns the current stage of the failover.
    pub fn state(&self) -> FailoverState {
        STATES[usize::from(self.state.load(Ordering::Acquire)) % STATES.len()].0
    }

    fn set(&self, state: FailoverState) {
        self.state.store(state as u8, Ordering::Release);
    }

    /// Returns the log offset that the target must have, if the next PSYNC should ask it to take over.
    pub fn required_offset(&self) -> Option<u64> {
        (self.state() == FailoverState::InProgress).then(|| self.acked_offset.load(Ordering::Relaxed))
    }

    /// Records that the target may have taken over. Only its acceptance or the operator can then end the failover.
    pub fn note_doubt(&self) {
        self.is_in_doubt.store(true, Ordering::Relaxed);
        tracing::warn!(
            "The failover target may have taken over, so writes stay paused. If this lasts, find out which server has the newer \
             data. To keep this server's, make the target its replica, and send FAILOVER ABORT here. To keep the target's, send it \
             REPLICAOF NO ONE. Then send CLIENT PAUSE 600000 WRITE, FAILOVER ABORT, REPLICAOF with its address, and CLIENT UNPAUSE here."
        );
    }

    /// Returns `true` while a FAILOVER is running, during which the log should not grow.
    pub fn is_running(&self) -> bool {
        self.state() != FailoverState::None
    }
}

/// Starts a failover. The caller must hold no locks.
///
/// # Errors
/// Returns the same error replies as Redis 7.0.15.
pub fn begin(replication: &Arc<Replication>, options: FailoverOptions) -> Result<(), &'static str> {
    let failover = &replication.failover;
    let mut attempt = failover.attempt.lock();
    if failover.is_running() {
        return Err("ERR FAILOVER already in progress.");
    }
    if replication.engine.role.is_replica() {
        return Err("ERR FAILOVER is not valid when server is a replica.");
    }
    let replicas = replication.primary.replicas();
    if replicas.is_empty() {
        return Err("ERR FAILOVER requires connected replicas.");
    }
    if options.force && (options.timeout.is_none() || options.target.is_none()) {
        return Err("ERR FAILOVER with force option requires both a timeout and target HOST and IP.");
    }
    if options.target.is_some() {
        let found = replicas.iter().find(|replica| is_wanted(replica, &options));
        match found.map(|replica| replica.stage()) {
            None => return Err("ERR FAILOVER target HOST and PORT is not a replica."),
            Some(ReplicaStage::Online) => {}
            Some(ReplicaStage::Waiting | ReplicaStage::Sending | ReplicaStage::Sent) => {
                return Err("ERR FAILOVER target replica is not online.");
            }
        }
    }
    match &options.target {
        Some((host, port)) => tracing::info!("FAILOVER requested to {host}:{port}."),
        None => tracing::info!("FAILOVER requested."),
    }
    *attempt += 1;
    let number = *attempt;
    failover.is_in_doubt.store(false, Ordering::Relaxed);
    failover.set(FailoverState::WaitingForSync);
    *failover.stop.lock() = Some(WriteStop::paused(&replication.engine, StopCause::Failover));
    drop(attempt);
    let thread = {
        let replication = Arc::clone(replication);
        holdfast_base_threads::jobs::spawn("failover", move || {
            wait_for_target(&replication, &options, number)
        })
    };
    if let Err(error) = thread {
        tracing::warn!(%error, "Cannot start a thread for FAILOVER");
        end(replication, "no thread");
        return Err("ERR FAILOVER cannot start a thread");
    }
    Ok(())
}

/// Handles FAILOVER ABORT. The caller must hold no locks.
///
/// # Errors
/// Returns the Redis 7.0.15 error reply if no failover is in progress.
pub fn abort(replication: &Arc<Replication>) -> Result<(), &'static str> {
    if !replication.failover.is_running() {
        return Err("ERR No failover in progress.");
    }
    end(replication, "Failover manually aborted");
    Ok(())
}

/// Handles the target's acceptance or rejection of `PSYNC ... FAILOVER`. The caller must hold no locks.
pub fn answered(replication: &Arc<Replication>, answer: Result<(), &str>) {
    let failover = &replication.failover;
    if failover.state() != FailoverState::InProgress {
        return;
    }
    if let Err(refusal) = answer {
        // No refusal removes a doubt. A target that is a primary may have restarted without the data, and one that is a
        // replica may have restarted with newer writes. A Holdfast that has taken over accepts the request again.
        if failover.is_in_doubt.load(Ordering::Relaxed) {
            failover.note_doubt();
        } else {
            tracing::warn!("The failover target replied: {refusal}");
            end(replication, "Failover target rejected psync request");
        }
        return;
    }
    *failover.attempt.lock() += 1;
    failover.set(FailoverState::None);
    *failover.stop.lock() = None;
    tracing::info!("Failover completed: the target is the primary now.");
}

/// Aborts a failover. Afterwards this server is a primary and accepts writes again.
fn end(replication: &Arc<Replication>, why: &str) {
    let failover = &replication.failover;
    let mut attempt = failover.attempt.lock();
    *attempt += 1;
    if failover.state() == FailoverState::InProgress {
        let mut all = replication.engine.keyspace.lock(&StripeSet::All);
        let functions = replication.engine.scripts.libraries.change();
        replica::unfollow(replication, &mut all, &functions);
    }
    failover.set(FailoverState::None);
    *failover.stop.lock() = None;
    drop(attempt);
    replication.primary.progress.notify();
    tracing::warn!("Aborting failover: {why}");
}

fn is_wanted(replica: &AttachedReplica, options: &FailoverOptions) -> bool {
    match &options.target {
        Some((host, port)) => replica.is_at(host, *port),
        None => true,
    }
}

/// Waits until a replica has caught up, then fails over to it.
fn wait_for_target(replication: &Arc<Replication>, options: &FailoverOptions, number: u64) {
    let failover = &replication.failover;
    // A REPLICAOF may have started before this failover. Wait until it has finished. Locking any one stripe is enough,
    // because REPLICAOF has all stripes locked when it checks whether a failover is running.
    drop(replication.engine.keyspace.lock_one(0));
    let deadline = options.timeout.map(|timeout| Instant::now() + timeout);
    let mut asked = AckRequest { begin: 0, end: 0 };
    let shutdown = &replication.engine.shutdown;
    let mut progress = Subscription::new(&replication.primary.progress);
    loop {
        if *failover.attempt.lock() != number || shutdown.is_cancelled() {
            return;
        }
        if asked.end == 0 || replication.engine.log.end_offset() != asked.end {
            match ask(replication) {
                Some(now) => asked = now,
                None => return end(replication, "this server is no longer a primary"),
            }
        }
        let replicas = replication.primary.replicas();
        let target = replicas.iter().find(|replica| {
            is_wanted(replica, options)
                && replica.stage() == ReplicaStage::Online
                && replica.acked() >= asked.begin
                && replica.place() >= asked.end
        });
        if let Some(target) = target {
            let port = u16::try_from(target.who.port).unwrap_or(0);
            if step_down_for(replication, number, (target.ip(), port), Some(asked.end)) {
                return;
            }
            continue;
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            match &options.target {
                Some((host, port)) if options.force => {
                    tracing::info!("Failover to {host}:{port} time out exceeded, failing over.");
                    step_down_for(replication, number, (host, *port), None);
                }
                Some(_) | None => end(replication, "Replica never caught up before timeout"),
            }
            return;
        }
        control::block_on_until(deadline, shutdown.run_until_cancelled(progress.changed()));
    }
}

/// The start and end offsets of a GETACK in the log.
struct AckRequest {
    begin: u64,
    end: u64,
}

fn ask(replication: &Replication) -> Option<AckRequest> {
    let end = replication.append_message(GETACK)?;
    replication.engine.log.notify();
    Some(AckRequest {
        begin: end - GETACK.len() as u64,
        end,
    })
}

/// Makes this server a replica of the failover's target. If `end` is given, the log must still end at that offset. If
/// the log has grown, this server stays the primary and the function returns `false`.
fn step_down_for(
    replication: &Arc<Replication>,
    number: u64,
    (host, port): (&str, u16),
    end: Option<u64>,
) -> bool {
    let failover = &replication.failover;
    let attempt = failover.attempt.lock();
    if *attempt != number {
        return true;
    }
    let mut all = replication.engine.keyspace.lock(&StripeSet::All);
    let functions = replication.engine.scripts.libraries.change();
    if end.is_some_and(|end| replication.engine.log.end_offset() != end) {
        return false;
    }
    if end.is_some() {
        tracing::info!("Failover target {host}:{port} is synced, failing over.");
    }
    let acked = end.map_or(0, |end| end - GETACK.len() as u64);
    failover.acked_offset.store(acked, Ordering::Relaxed);
    failover.set(FailoverState::InProgress);
    replica::follow(replication, &mut all, &functions, host.to_owned(), port, None);
    // While its link is up, the target waits for the rest of the log, which FORCE must prevent. Otherwise the link stays
    // open, because a target without it may refuse commands (`replica-serve-stale-data no`).
    for replica in replication.primary.replicas() {
        if end.is_none() && replica.is_at(host, port) {
            replica.client.kill();
        }
    }
    true
}
