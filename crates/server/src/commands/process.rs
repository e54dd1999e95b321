//! SHUTDOWN and TIME, the commands that concern the whole process.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, Spec};
use holdfast_engine::session::Flow;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;
use crate::shutdown::{self, ShutdownOptions};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&SHUTDOWN, &TIME];

const SHUTDOWN: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "shutdown",
        arity: -1,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, NO_MULTI, ALLOW_BUSY, NOT_FORWARDED),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Shuts the server down, saving the data set if asked to.",
        complexity: "O(N) when saving N keys, else O(1)",
        args: &[
            Arg::one_of(
                "nosave_save",
                &[Arg::word("nosave", "NOSAVE"), Arg::word("save", "SAVE")],
            )
            .opt(),
            Arg::word("now", "NOW").opt().since("7.0.0"),
            Arg::word("force", "FORCE").opt().since("7.0.0"),
            Arg::word("safe", "SAFE").opt().since("9.0.0"),
            Arg::word("failover", "FAILOVER").opt().since("9.0.0"),
            Arg::word("abort", "ABORT").opt().since("7.0.0"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(shutdown),
};

const TIME: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "time",
        arity: 1,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: LOADING, STALE, FAST, REPEATABLE, NO_STRIPES),
        group: CommandGroup::Server,
        since: "2.6.0",
        summary: "Returns the server's clock.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(time),
};

/// Handles SHUTDOWN. Saves first if SAVE is given, or if save points are configured and NOSAVE is not given.
fn shutdown(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let (mut save, mut nosave, mut now, mut force, mut abort) = (false, false, false, false, false);
    let (mut safe, mut failover) = (false, false);
    for word in args.from(1) {
        let flag = match word.to_ascii_uppercase().as_slice() {
            b"SAVE" => &mut save,
            b"NOSAVE" => &mut nosave,
            b"NOW" => &mut now,
            b"FORCE" => &mut force,
            b"SAFE" => &mut safe,
            b"FAILOVER" => &mut failover,
            b"ABORT" => &mut abort,
            _ => return Err(CmdError::Syntax.into()),
        };
        *flag = true;
    }
    if (abort && args.len() > 2) || (save && nosave) {
        return Err(CmdError::Syntax.into());
    }
    let server = Arc::clone(call.server);
    if failover && server.cluster.get().is_none() {
        return Err(ServerError::new(
            "ERR SHUTDOWN FAILOVER is only supported in cluster mode.",
        ));
    }
    if abort {
        return match server.shutdown.abort(&server) {
            true => call.ok(),
            false => Err(ServerError::new("ERR No shutdown in progress.")),
        };
    }
    if let Some(text) = server.engine.scripts.busy.text()
        && !nosave
    {
        return Err(ServerError::new(text));
    }
    let options = ShutdownOptions {
        save: match (save, nosave) {
            (true, _) => Some(true),
            (_, true) => Some(false),
            (false, false) => None,
        },
        now,
        force,
        safe,
        failover,
    };
    server.engine.stats.add(call.w.id, &mut call.w.counters);
    let (waiter, blocked) = call.wait_for_job();
    if server.shutdown.begin(&server, Some(waiter)) {
        let shutdown = Arc::clone(&server);
        let thread = holdfast_base_threads::jobs::spawn("shutdown", move || {
            if shutdown::prepare(&shutdown, options) {
                shutdown.engine.shutdown.cancel();
            }
        });
        if let Err(error) = thread {
            tracing::warn!(%error, "Cannot start a thread for SHUTDOWN");
            server.shutdown.give_up(&server);
        }
    }
    Ok(blocked)
}

fn time(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let read_clock = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = match &mut call.w.command.transaction {
        Some(transaction) => *transaction.frozen_time.get_or_insert_with(read_clock),
        None => read_clock(),
    };
    call.w.reply.array(2);
    call.w.reply.bulk_int(now.as_secs() as i64);
    call.w.reply.bulk_int(i64::from(now.subsec_micros()));
    Ok(Flow::Continue)
}
