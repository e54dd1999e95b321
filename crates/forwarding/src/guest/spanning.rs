//! A guest's request that runs as a transaction over nodes. The transaction is a task, and the guest waits for it.
//!
//! Must not know: how a transaction runs.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use holdfast_base_threads::event_loop;
use holdfast_commands::spec::Flags;
use holdfast_engine::blocking::{self, Waiter};
use holdfast_engine::client::{Message, flag};
use holdfast_engine::observe::runs_script;
use holdfast_engine::registry::{CommandEntry, Run};
use holdfast_engine::session::{Flow, Interruption, Plan, Session};
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_engine::{Engine, acl};
use holdfast_resp::{Frame, ModuleStyle, OwnedFrame, Proto};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{BLOCKED_REPORT_INTERVAL, Guest, fail};
use crate::transactions::messages::Caller;
use crate::transactions::request::{self, Done, Job, Stop};
use crate::wire::{self, Blocked, Refused, UNKNOWN_OUTCOME};
use crate::{placement, scripts};

/// A guest gives up after this many times `cluster-transaction-timeout` without news. That timeout ends a request
/// only until it commits. Its replicas may take longer.
const MAX_TIMEOUTS: u32 = 4;

/// The state of a request that runs as a transaction.
#[derive(Debug)]
pub(super) struct Spanning {
    progress: mpsc::UnboundedReceiver<Progress>,
    /// `Some` once the request has ended.
    pub result: Option<Result<Done, Stop>>,
    /// Ends if the task has been silent for too long, as when the replicas of a participant do not confirm a commit.
    silence: Pin<Box<Sleep>>,
    /// Dropping this ends a blocking command, unless it has taken an element.
    cancel: Option<DropGuard>,
    /// The reply for a command that was cancelled because its user may no longer run it.
    denial: Option<String>,
    pub blocked: Option<BlockedState>,
    entry: &'static CommandEntry,
}

#[derive(Debug)]
pub(super) struct BlockedState {
    engine: Arc<Engine>,
    /// Makes the client count as blocked.
    waiter: Arc<Waiter>,
    command: OwnedFrame,
    reported_at: Instant,
}

#[derive(Debug)]
enum Progress {
    /// The command has had no effect so far. If it is repeated, it must have these arguments.
    Blocked(OwnedFrame),
    Ended(Result<Done, Stop>),
}

impl Guest {
    /// Starts the request as a transaction. The session runs it again when that has ended.
    pub(super) fn begin_spanning(
        &mut self,
        session: &mut Session,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Result<Interruption, Refused> {
        let entry = plan.found.ok_or(Refused::NotOwner)?;
        let is_exec = entry.is(Flags::RUNS_QUEUE);
        // A request that met the pause later would hold its keys, and so stop their readers too.
        if let Some(wait) = w.engine.pauses(entry, session.multi.as_ref(), true) {
            return Ok(Flow::Wait(wait).into_interruption());
        }
        let commands = match &session.multi {
            Some(multi) if is_exec => multi.queue.clone(),
            Some(_) | None => vec![(entry, Frame::to_owned(plan.frame))],
        };
        let cannot_span = |entry: &CommandEntry| {
            let uses_keys = !entry.spec.keys.is_empty() && !entry.is(Flags::SHARDED_PUBSUB);
            let changes_data = entry.is(Flags::WRITE) || uses_keys;
            matches!(entry.run, Run::Server(_)) && !runs_script(entry) && (changes_data || !is_exec)
        };
        if let Some((entry, _)) = commands.iter().find(|(entry, _)| cannot_span(entry)) {
            let name = entry.spec.name;
            return fail_request(
                &format!("CROSSSLOT '{name}' cannot be part of a request over several shards"),
                is_exec,
                w,
            );
        }
        let denials = if is_exec { denials(session, w) } else { Vec::new() };
        // SCRIPT LOAD runs after the commit, too late for an EVALSHA behind it.
        for ((entry, owned), _) in commands
            .iter()
            .zip(&denials)
            .filter(|((entry, _), denial)| denial.is_none() && !runs_script(entry))
        {
            let source = owned
                .frame()
                .and_then(|frame| placement::script_source(entry, &frame));
            source
                .into_iter()
                .for_each(|source| scripts::cache(&w.engine, source));
        }
        let (client, cancelled) = (&session.client, CancellationToken::new());
        let job = Arc::new(Job {
            is_exec,
            db: session.db,
            caller: Caller {
                client: self.seat.client,
                is_resp3: session.proto == Proto::Resp3,
                is_valkey_library: session.library_style == ModuleStyle::Valkey,
                no_touch: client.has_flag(flag::NO_TOUCH),
                is_tracked: session.tracks && client.tracks_reads(),
                may_block: entry.is(Flags::BLOCKING),
                ..Caller::default()
            },
            watched: self.watched.clone(),
            stand_in: commands
                .iter()
                .any(|(entry, _)| runs_script(entry))
                .then(|| Arc::new(Mutex::new(session.stand_in()))),
            receipt: self.pending_receipt(self.kept.clone(), 0),
            era: self.era,
            cancelled: cancelled.clone(),
            is_resumed: false,
            began: Instant::now().into_std(),
            denials,
            commands,
        });
        // The task keeps the seat, because a repeated request must find its receipt.
        let (seat, blocked_ms, (sender, progress)) = (
            Arc::clone(&self.seat),
            self.header.blocked_ms,
            mpsc::unbounded_channel(),
        );
        event_loop::spawn(async move {
            let report = |frame: Frame<'_>| drop(sender.send(Progress::Blocked(Frame::to_owned(&frame))));
            let result = match job.caller.may_block {
                true => request::run_blocking(&seat.forwarding, job, blocked_ms, report).await,
                false => request::run(&seat.forwarding, job).await,
            };
            let _the_guest_may_be_gone = sender.send(Progress::Ended(result));
        });
        self.spanning = Some(Box::new(Spanning {
            progress,
            result: None,
            silence: Box::pin(sleep(max_silence(session))),
            cancel: Some(cancelled.drop_guard()),
            denial: None,
            blocked: None,
            entry,
        }));
        // Poll the relay once, so that the task's messages wake the connection.
        session.client.waker.wake();
        Ok(Flow::Wait(WaitReason::Relay.until_woken()).into_interruption())
    }

    /// Writes the reply of a transaction that has ended.
    pub(super) fn end_spanning(
        &mut self,
        spanning: Spanning,
        session: &mut Session,
        w: &mut Worker,
    ) -> Result<Interruption, Refused> {
        let (start, is_exec) = (w.reply.len(), spanning.entry.is(Flags::RUNS_QUEUE));
        session.client.count_command();
        let done = match spanning.result {
            Some(Ok(done)) => done,
            Some(Err(Stop::WatchedKeyChanged)) => {
                w.reply.null_array();
                self.keep_reply(start, w);
                return Ok(None);
            }
            Some(Err(Stop::Drained)) => return Err(Refused::NotOwner),
            Some(Err(Stop::Unknown)) => return fail(UNKNOWN_OUTCOME, w),
            Some(Err(Stop::Lost | Stop::Retry | Stop::Promised)) | None => {
                // The entry node repeats the request at the next primary, which knows the outcome.
                self.channel.close(&[]);
                return Ok(Flow::Close.into_interruption());
            }
            Some(Err(Stop::Error(error))) => {
                return self.fail_spanning(&spanning.denial.unwrap_or(error), is_exec, w);
            }
            Some(Err(Stop::TimedOut(error))) => return self.fail_spanning(&error, is_exec, w),
        };
        let queue = session.multi.take().filter(|_| is_exec).map(|multi| multi.queue);
        if is_exec {
            w.reply.array(done.replies.len());
            w.engine.stats.command(w.id, spanning.entry.id).call(false, 0);
        }
        for (at, reply) in done.replies.iter().enumerate() {
            match (reply, queue.as_ref().and_then(|queue| queue.get(at))) {
                (Some(reply), _) => w.reply.raw(reply),
                (None, queued) => {
                    if let Some((entry, frame)) =
                        queued.and_then(|(entry, owned)| Some((*entry, owned.frame()?)))
                    {
                        session.run_after_commit(entry, frame, w);
                    }
                }
            }
        }
        if is_exec {
            session.discard();
        }
        match done.has_receipt {
            true => self.kept = Default::default(),
            false => self.keep_reply(start, w),
        }
        Ok(None)
    }

    fn fail_spanning(&mut self, error: &str, is_exec: bool, w: &mut Worker) -> Result<Interruption, Refused> {
        let start = w.reply.len();
        let failed = fail_request(error, is_exec, w);
        self.keep_reply(start, w);
        failed
    }

    /// Takes the news from the transaction's task, and tells the entry node while the request is blocked.
    pub(super) fn poll_spanning(&mut self, session: &Session, cx: &mut Context<'_>, out: &mut Vec<u8>) {
        let Some(spanning) = self
            .spanning
            .as_mut()
            .filter(|spanning| spanning.result.is_none())
        else {
            return;
        };
        while let Poll::Ready(progress) = spanning.progress.poll_recv(cx) {
            let command = match progress.unwrap_or(Progress::Ended(Err(Stop::Lost))) {
                Progress::Blocked(command) => command,
                Progress::Ended(result) => return spanning.result = Some(result),
            };
            spanning
                .silence
                .as_mut()
                .reset(Instant::now() + max_silence(session));
            if spanning
                .blocked
                .as_ref()
                .is_some_and(|blocked| blocked.reported_at.elapsed() < BLOCKED_REPORT_INTERVAL)
            {
                continue;
            }
            let mut encoded = Vec::new();
            command
                .frame()
                .iter()
                .for_each(|frame| wire::write_command(&mut encoded, frame));
            let report = Blocked {
                // The task may have gone on since its report.
                as_of_ms: self
                    .channel
                    .peer_clock()
                    .peer_ms
                    .saturating_sub(BLOCKED_REPORT_INTERVAL.as_millis() as i64),
                command: &encoded,
            };
            session
                .client
                .write_message(out, Message::Blocked, &wire::encode(&report));
            let (engine, client) = (&session.engine, &session.client);
            let blocked = spanning.blocked.get_or_insert_with(|| BlockedState {
                engine: Arc::clone(engine),
                waiter: engine
                    .blocking
                    .block_on_job(client, spanning.entry, session.db, session.proto, true),
                command,
                reported_at: Instant::now(),
            });
            blocked.reported_at = Instant::now();
        }
        if spanning.silence.as_mut().poll(cx).is_ready() {
            spanning.result = Some(Err(Stop::Unknown));
        }
    }

    /// Cancels a blocked request that the user may no longer run.
    pub(super) fn check_spanning(&mut self, session: &Session, w: &mut Worker) {
        if let Some(spanning) = &mut self.spanning
            && let Some(frame) = spanning
                .blocked
                .as_ref()
                .and_then(|blocked| blocked.command.frame())
            && let Some(denial) = self.login_error.clone().or(acl::permit_waiter(
                w,
                &session.client,
                spanning.entry,
                &frame,
                session.db,
            )
            .err())
        {
            (spanning.denial, spanning.cancel) = (Some(denial), None);
        }
    }
}

impl Drop for BlockedState {
    fn drop(&mut self) {
        blocking::cancel(&self.engine, &self.waiter);
    }
}

/// Makes the permission checks of EXEC, which are stricter than those of queueing. Returns each command's error reply.
fn denials(session: &mut Session, w: &mut Worker) -> Vec<Option<String>> {
    let (multi, first_db) = (session.multi.take(), session.db);
    let check = |(entry, frame): &(&CommandEntry, OwnedFrame)| {
        let denial = acl::permit(session, w, entry, &frame.frame()?, acl::Origin::Exec).err();
        let selected = request::selected_db(entry, frame, w.engine.keyspace.databases());
        session.db = selected.filter(|_| denial.is_none()).unwrap_or(session.db);
        denial
    };
    let denials = multi.iter().flat_map(|multi| &multi.queue).map(check).collect();
    (session.multi, session.db) = (multi, first_db);
    denials
}

fn max_silence(session: &Session) -> Duration {
    MAX_TIMEOUTS * session.engine.config.cluster_transaction_timeout() + BLOCKED_REPORT_INTERVAL
}

fn fail_request(error: &str, is_exec: bool, w: &mut Worker) -> Result<Interruption, Refused> {
    match is_exec {
        true => fail(
            &format!(
                "EXECABORT Transaction discarded because of: {}",
                error.trim_prefix("ERR ")
            ),
            w,
        ),
        false => fail(error, w),
    }
}
