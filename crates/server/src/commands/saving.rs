//! SAVE, BGSAVE, LASTSAVE, BGREWRITEAOF: <https://redis.io/commands/bgsave>.
//!
//! These commands do not block other clients. A file is written from a snapshot of the data at the time of the command.
//! SAVE replies once the file is complete.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Merge, Scope, Spec};
use holdfast_engine::blocking;
use holdfast_engine::session::Flow;
use holdfast_persistence::aof::rewrite;
use holdfast_persistence::saving::{self, NotSaved};
use holdfast_persistence::snapshots::{Purpose, QueuePosition};
use holdfast_resp::Reply;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;
use crate::server::Server;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&BGREWRITEAOF, &BGSAVE, &LASTSAVE, &SAVE];

const BGREWRITEAOF: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "bgrewriteaof",
        arity: 1,
        scope: Scope::Primaries(Merge::AllSucceeded),
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Starts a background rewrite of the append-only file.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(bgrewriteaof),
};

const SAVE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "save",
        arity: 1,
        scope: Scope::Primaries(Merge::AllSucceeded),
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING, NO_MULTI),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Writes the data to the snapshot file and replies when the file is complete.",
        complexity: "O(N), N: number of keys of all databases",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(save),
};

const BGSAVE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "bgsave",
        arity: -1,
        scope: Scope::Primaries(Merge::AllSucceeded),
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Starts saving a snapshot in the background.",
        complexity: "O(1)",
        args: &[Arg::one_of(
            "operation",
            &[
                Arg::word("schedule", "SCHEDULE").since("3.2.2"),
                Arg::word("cancel", "CANCEL").since("8.1.0"),
            ],
        )
        .opt()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(bgsave),
};

const LASTSAVE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "lastsave",
        arity: 1,
        scope: Scope::Primaries(Merge::Min),
        flags: flags!(Flags: LOADING, STALE, FAST),
        acl: flags!(Acl: ADMIN, DANGEROUS),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Returns the Unix time of the last snapshot that was written.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(lastsave),
};

const IN_PROGRESS: &str = "ERR Background save already in progress";

fn lastsave(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let last = call.server.persistence.saving.last_save_s();
    call.w.reply.int(last);
    Ok(Flow::Continue)
}

fn save(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    count_changes(call);
    let server = Arc::clone(call.server);
    if is_saving(&server) {
        return Err(ServerError::new(IN_PROGRESS));
    }
    let (waiter, blocked) = call.wait_for_job();
    let job = Arc::clone(&waiter);
    let thread = holdfast_base_threads::jobs::spawn("save", move || {
        // Wait for any running AOF rewrite to finish.
        let claim = server
            .persistence
            .snapshots
            .claim_when_free(Purpose::Save, QueuePosition::Last);
        let saved = saving::save(&server.persistence, &claim, || {});
        drop(claim);
        let mut reply = Reply::new(Vec::new(), job.proto);
        match saved {
            Ok(()) => reply.ok(),
            Err(NotSaved::LacksData(error)) => reply.error(&format!("ERR {error}")),
            Err(NotSaved::Failed(_) | NotSaved::Aborted(_) | NotSaved::Stopped) => reply.error("ERR"),
        }
        blocking::unblock(&server.engine, None, &job, reply.as_bytes());
    });
    if let Err(error) = thread {
        tracing::warn!(%error, "Cannot start a thread for SAVE");
        blocking::cancel(&call.server.engine, &waiter);
        return Err(ServerError::new("ERR"));
    }
    Ok(blocked)
}

fn bgsave(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let schedule = match args.len() {
        1 => false,
        2 if args.is(1, "SCHEDULE") => true,
        2 if args.is(1, "CANCEL") => return cancel_bgsave(call),
        _ => return Err(CmdError::Syntax.into()),
    };
    count_changes(call);
    let server = Arc::clone(call.server);
    if is_saving(&server) {
        return Err(ServerError::new(IN_PROGRESS));
    }
    let claim = if call.locked.is_some() {
        None // a snapshot cannot start while the caller holds stripe locks
    } else {
        server.persistence.snapshots.claim(Purpose::BackgroundSave)
    };
    match claim {
        Some(claim) => {
            saving::begin_in_background(&server.persistence, claim)
                .map_err(|e| ServerError::new(format!("ERR {e}")))?;
            call.w.reply.simple("Background saving started");
        }
        None if schedule || call.locked.is_some() => {
            server.persistence.saving.scheduled.store(true, Ordering::Relaxed);
            call.w.reply.simple("Background saving scheduled");
        }
        None => return Err(ServerError::new(format!("ERR {}", saving::SNAPSHOT_BUSY_ERROR))),
    }
    Ok(Flow::Continue)
}

/// Cancels the running background save, or else the scheduled one. The previous RDB file stays in place.
fn cancel_bgsave(call: &mut Call<'_, '_>) -> ServerResult {
    let persistence = &call.server.persistence;
    let status = if persistence.snapshots.cancel_background_save() {
        "Background saving cancelled"
    } else if persistence.saving.scheduled.swap(false, Ordering::Relaxed) {
        "Scheduled background saving cancelled"
    } else {
        return Err(ServerError::new(
            "ERR Background saving is currently not in progress or scheduled",
        ));
    };
    call.w.reply.simple(status);
    Ok(Flow::Continue)
}

fn bgrewriteaof(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    if server
        .persistence
        .snapshots
        .running_for(&[Purpose::Rewrite])
        .is_some()
    {
        return Err(ServerError::new(
            "ERR Background append only file rewriting already in progress",
        ));
    }
    let claim = match call.locked {
        Some(_) => None, // a snapshot cannot start while the caller holds stripe locks
        None => server.persistence.snapshots.claim(Purpose::Rewrite),
    };
    match claim {
        Some(claim) => {
            rewrite::begin_in_background(&server.persistence, claim).map_err(|_| {
                ServerError::new("ERR Can't execute an AOF background rewriting. Please check the server logs for more information.")
            })?;
            call.w
                .reply
                .simple("Background append only file rewriting started");
        }
        None => {
            server
                .persistence
                .aof
                .rewriting
                .scheduled
                .store(true, Ordering::Relaxed);
            call.w
                .reply
                .simple("Background append only file rewriting scheduled");
        }
    }
    Ok(Flow::Continue)
}

/// Returns `true` while a snapshot is being saved or sent to replicas.
fn is_saving(server: &Server) -> bool {
    let purposes = [Purpose::Save, Purpose::BackgroundSave, Purpose::FullSync];
    server.persistence.snapshots.running_for(&purposes).is_some()
}

/// Adds this worker's local change counter to the server's total. Call this before a save. Otherwise, a write that
/// precedes SAVE in a pipeline would be counted too late, and would be reported as unsaved.
fn count_changes(call: &mut Call<'_, '_>) {
    let server = Arc::clone(call.server);
    server.engine.stats.add(call.w.id, &mut call.w.counters);
}
