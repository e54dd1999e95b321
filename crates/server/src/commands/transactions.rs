//! MULTI, EXEC, DISCARD, WATCH, UNWATCH.
//!
//! EXEC locks the stripes of all queued commands together, so no client sees a partial transaction. Its effects become
//! one MULTI block in the replication log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Flags, KeySpec, LogRole, Scope, Spec, ValueNeed};
use holdfast_engine::admission::{self, Moment, Requester, admit, slots};
use holdfast_engine::client::flag;
use holdfast_engine::execute::undo;
use holdfast_engine::execute::{self, Caller, Change, ChangeKind, record};
use holdfast_engine::locking;
use holdfast_engine::registry::{CommandEntry, Run};
use holdfast_engine::routing::route::Redirect;
use holdfast_engine::session::{Flow, Multi};
use holdfast_engine::transactions::tentative;
use holdfast_engine::worker::Worker;
use holdfast_resp::{Frame, ReplyMark};
use holdfast_storage::keyspace::{Locked, StripeSet};

use super::{Call, ServerCommand, ServerError, ServerResult, cluster};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&MULTI, &EXEC, &DISCARD, &WATCH, &UNWATCH];

const MULTI: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "multi",
        arity: 1,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY, LOGGED, NOT_QUEUED, PREFIX),
        acl: flags!(Acl: TRANSACTION),
        log_role: LogRole::Multi,
        group: CommandGroup::Transactions,
        since: "1.2.0",
        summary: "Begins a transaction.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(multi),
};

const EXEC: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "exec",
        arity: 1,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, SKIP_SLOWLOG, LOGGED, NOT_QUEUED, RUNS_QUEUE),
        acl: flags!(Acl: TRANSACTION),
        log_role: LogRole::Exec,
        group: CommandGroup::Transactions,
        since: "1.2.0",
        summary: "Runs the queued commands of the transaction.",
        complexity: "Depends on the queued commands",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(exec),
};

const DISCARD: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "discard",
        arity: 1,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY, LOGGED, NOT_QUEUED, NOT_FORWARDED),
        acl: flags!(Acl: TRANSACTION),
        log_role: LogRole::Discard,
        group: CommandGroup::Transactions,
        since: "2.0.0",
        summary: "Drops the queued commands of the transaction.",
        complexity: "O(N), N: queued commands",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(discard),
};

const WATCH: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "watch",
        arity: -2,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY, NOT_QUEUED),
        acl: flags!(Acl: TRANSACTION),
        keys: &[KeySpec::range(1, -1, 1, flags!(KeyFlags: RO))],
        values: ValueNeed::Never,
        group: CommandGroup::Transactions,
        since: "2.2.0",
        summary: "Makes the next transaction depend on keys staying unchanged.",
        complexity: "O(1) per key",
        args: &[Arg::key("key", 0).multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(watch),
};

const UNWATCH: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "unwatch",
        arity: 1,
        flags: flags!(Flags: NOSCRIPT, LOADING, STALE, FAST, ALLOW_BUSY, NO_STRIPES, NOT_FORWARDED),
        acl: flags!(Acl: TRANSACTION),
        group: CommandGroup::Transactions,
        since: "2.2.0",
        summary: "Forgets the watched keys of this connection.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(unwatch),
};

fn multi(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    if call.session.multi.is_some() {
        return Err(ServerError::new("ERR MULTI calls can not be nested"));
    }
    call.session.multi = Some(Multi::default());
    call.session.client.multi.store(0, Ordering::Relaxed);
    call.session.client.set_flag(flag::MULTI, true);
    call.ok()
}

fn discard(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    if call.session.multi.is_none() {
        return Err(ServerError::new("ERR DISCARD without MULTI"));
    }
    call.session.discard();
    call.ok()
}

fn watch(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if call.session.multi.is_some() {
        return Err(ServerError::new("ERR WATCH inside MULTI is not allowed"));
    }
    let keys: Vec<&[u8]> = args.from(1).collect();
    call.session.watch(call.w, &keys).map_err(ServerError::new)?;
    call.ok()
}

fn unwatch(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    // Do nothing inside EXEC. Unwatching needs locks that EXEC already holds, and EXEC unwatches the keys anyway.
    if call.locked.is_none() {
        call.session.unwatch();
    }
    call.ok()
}

fn exec(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let Some(multi) = call.session.multi.take() else {
        return Err(ServerError::new("ERR EXEC without MULTI"));
    };
    if multi.aborted {
        call.session.discard();
        return Err(ServerError::new(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    let server = Arc::clone(call.server);
    if !call.session.is_standalone && cluster::takes(&server, &multi.queue) {
        return cluster::run_queue(call, multi.queue);
    }
    let mut result = Ok(Flow::Continue);
    let changes_delivery = multi
        .queue
        .iter()
        .any(|(entry, _)| entry.is(Flags::CHANGES_DELIVERY));
    let begin = call.w.reply.len();
    {
        let stripes = transaction_stripes(call, &multi);
        let Some(mut locked) = server
            .engine
            .keyspace
            .lock_unless(&stripes, &server.engine.scripts.busy.flag)
        else {
            call.session.discard();
            return Err(ServerError(format!(
                "EXECABORT Transaction discarded because of: {}",
                server.engine.scripts.busy.text_now()
            )));
        };
        record::locked(call.w); // admission and the commands must see the same time
        slots::mark_admitted(call.w);
        let requester = Requester::Exec(call.session, &multi.queue);
        if let Err(denial) = admit(
            Moment::Locked(&locked),
            requester,
            call.w,
            call.entry,
            &args.frame(),
        ) {
            drop(locked);
            if let Some(wait) = call.session.wait_after(&denial) {
                call.session.multi = Some(multi);
                return Ok(Flow::Wait(wait));
            }
            call.session.discard();
            return Err(ServerError(denial.into_text()));
        }
        record::restart_timer(call.w); // start timing the first queued command
        if call.session.watched_changed(&mut locked, call.w.now_ms) {
            call.w.reply.null_array();
        } else {
            let change = Change::begin(call.w, ChangeKind::Transaction);
            let mark = call.w.reply.mark();
            let end = run_queue(call, &multi, &mut locked);
            change.commit(call.w, &mut locked);
            let is_committed = matches!(end, QueueEnd::Answered(_));
            result = match end {
                QueueEnd::Answered(flow) => Ok(flow),
                QueueEnd::Failed { error, must_close } if must_close => {
                    call.session.reject(call.w, error);
                    Ok(Flow::Close)
                }
                QueueEnd::Failed { error, .. } => Err(ServerError(error)),
                QueueEnd::Conflict => {
                    call.session.restore_watches(&mut locked);
                    call.session.multi = Some(multi);
                    let spans = call.session.wait_after(&Redirect::CrossSlot.into());
                    return Ok(Flow::Wait(
                        spans.expect("only the standalone port runs a tentative EXEC"),
                    ));
                }
            };
            if is_committed
                && call.w.router.is_some()
                && multi.queue.iter().any(|(entry, _)| !entry.spec.keys.is_empty())
            {
                // Treat every command without the READONLY flag as a write. This includes scripts, which may have
                // modified data.
                let writes = multi.queue.iter().any(|(entry, _)| !entry.is(Flags::READONLY));
                admission::confirm_reply(call.w, call.entry, &args.frame(), mark, writes);
            }
        }
    }
    if changes_delivery && result.is_ok() {
        // Deliver pending push messages before the EXEC reply. Skip this with CLIENT TRACKING, because a message may
        // invalidate a key that EXEC has read. If that message arrived first, the client would cache the stale value
        // from the reply.
        if !call.session.tracks {
            call.deliver_mail(begin);
        }
    }
    call.session.discard();
    result
}

/// How the queued commands have ended.
enum QueueEnd {
    /// Each has a reply.
    Answered(Flow),
    /// They were undone, because a script has met a key that is held or on another node.
    Conflict,
    /// They were undone because of this error, which Redis cannot give (ADR 0086).
    Failed { error: String, must_close: bool },
}

/// Runs the queued commands, and writes their replies.
fn run_queue(call: &mut Call<'_, '_>, multi: &Multi, locked: &mut Locked<'_>) -> QueueEnd {
    let queue = &multi.queue;
    let last_write = queue.iter().rposition(|(entry, _)| entry.may_replicate());
    let changes_subscriptions =
        |entry: &CommandEntry| entry.is(Flags::PUBSUB) && entry.is(Flags::SETS_CONNECTION);
    let first_delivery_change = queue
        .iter()
        .position(|(entry, _)| entry.is(Flags::CHANGES_DELIVERY) || changes_subscriptions(entry));
    // A delayed message could reach this client although it has subscribed later, or miss it.
    let publishes_at_once = first_delivery_change.is_some()
        && (call.session.subscriptions() > 0 || queue.iter().any(|(entry, _)| changes_subscriptions(entry)));
    let sets_connection = |(entry, _): &(&CommandEntry, _)| entry.is(Flags::SETS_CONNECTION);
    let begin_journal = |w: &mut Worker| {
        if last_write.is_some() || queue.iter().any(sets_connection) {
            undo::begin(w);
        }
        if publishes_at_once && let Some(transaction) = &mut w.command.transaction {
            transaction.delays_messages = false;
        }
    };
    match slots::is_tentative(call.session, call.w, queue) {
        true => tentative::begin(call.w),
        false => begin_journal(call.w),
    }
    let (mut flow, mut parts) = (Flow::Continue, 0);
    let mut savepoint = Savepoint::before(0, call);
    call.w.reply.array(queue.len());
    for (index, (entry, owned)) in queue.iter().enumerate() {
        let Some(frame) = owned.frame() else { continue };
        match run_queued(call, entry, &frame, last_write > Some(index), locked) {
            Flow::Continue => {}
            other => flow = other,
        }
        let transaction = call.w.command.transaction.as_ref().expect("EXEC has begun one");
        if transaction.has_conflict {
            tentative::undo(call.w, locked);
            call.w.reply.truncate_to(savepoint.reply);
            return QueueEnd::Conflict;
        }
        if transaction.committed.parts != parts {
            (parts, savepoint) = (transaction.committed.parts, Savepoint::before(index + 1, call));
            begin_journal(call.w);
        } else if let Some(error) = undo::failure(call.w).map(str::to_owned) {
            // An entry node takes over the settings of a committed transaction only. The undo takes back only SELECT.
            let stays = |entry: &CommandEntry| {
                entry.is(Flags::SETS_CONNECTION) && entry.spec.log_role != LogRole::Select
            };
            // If a part has committed, the entry node repeats the settings of the rest too.
            let repeats_discarded = savepoint.next > 0 && queue[savepoint.next..].iter().any(sets_connection);
            let has_diverged = call.session.client.has_flag(flag::GUEST)
                && (repeats_discarded || queue[..=index].iter().any(|(entry, _)| stays(entry)));
            // The client could not know which protocol and subscriptions it has now.
            let must_close = has_diverged
                || first_delivery_change.is_some_and(|first| first <= index)
                || matches!(flow, Flow::Close);
            undo::undo(call.w, locked);
            return savepoint.restore(call, queue.len(), &error, must_close);
        }
    }
    QueueEnd::Answered(flow)
}

#[inline]
fn run_queued(
    call: &mut Call<'_, '_>,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    may_write_later: bool,
    locked: &mut Locked<'_>,
) -> Flow {
    let requester = Requester::Queued(call.session);
    if let Err(denial) = admit(Moment::Locked(locked), requester, call.w, entry, frame) {
        denial.reply(call.w);
        return Flow::Continue;
    }
    let args = Args::new(frame);
    match entry.run {
        Run::Data(handler) => {
            let caller = Caller {
                db: call.session.db,
                may_block: false,
                may_wait_for_disk: false,
                no_touch: call.session.client.has_flag(flag::NO_TOUCH),
                known: &[],
            };
            execute::run_locked(call.w, &caller, entry, handler, args, locked);
        }
        Run::Server(handler) => {
            if let Some(transaction) = &mut call.w.command.transaction {
                transaction.may_write_later = may_write_later;
            }
            return call
                .session
                .run_server(entry, handler, args, call.w, Some(locked));
        }
        Run::Container => call.w.reply.error("ERR a command without its subcommand"),
    }
    Flow::Continue
}

/// The state of the connection at the start of the transaction, or after a command that has split it, such as REPLICAOF.
struct Savepoint {
    /// The index of the next queued command.
    next: usize,
    reply: ReplyMark,
    is_reply_truncated: bool,
    db: u32,
}

impl Savepoint {
    fn before(next: usize, call: &Call<'_, '_>) -> Self {
        Self {
            next,
            reply: call.w.reply.mark(),
            is_reply_truncated: call.w.reply.is_truncated(),
            db: call.session.db,
        }
    }

    /// Takes back the replies since this point, because their commands were undone. `queued` is the number of all commands.
    #[cold]
    fn restore(self, call: &mut Call<'_, '_>, queued: usize, error: &str, must_close: bool) -> QueueEnd {
        call.session.select(self.db);
        if self.is_reply_truncated {
            return QueueEnd::Answered(Flow::Close);
        }
        call.w.reply.abandon(self.reply);
        if self.next == 0 {
            let error = format!("EXECABORT Transaction discarded because of: {error}");
            return QueueEnd::Failed { error, must_close };
        }
        let error = format!("EXECABORT The rest of the transaction was discarded because of: {error}");
        for _ in self.next..queued {
            call.session.reject(call.w, &error);
        }
        QueueEnd::Answered(if must_close { Flow::Close } else { Flow::Continue })
    }
}

/// Returns the stripes needed by the queued commands and the watched keys.
fn transaction_stripes(call: &Call<'_, '_>, multi: &Multi) -> StripeSet {
    let keyspace = &call.server.engine.keyspace;
    // The links are not known yet, because the transaction itself can create them.
    let uses_links = multi.queue.iter().any(|(entry, owned)| {
        entry.may_use_links && (owned.frame()).is_some_and(|frame| entry.spec.links.applies(frame.iter()))
    });
    if uses_links {
        return StripeSet::All;
    }
    let mut all = StripeSet::none();
    for (_, key) in call.session.watching.keys.keys() {
        all.add(keyspace.stripe_of(keyspace.hash(key).slot));
    }
    locking::add_stripes_of_queue(keyspace, &multi.queue, all)
}
