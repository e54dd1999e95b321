//! CLIENT PAUSE, UNPAUSE and UNBLOCK: <https://redis.io/commands/client-pause>.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Merge, Scope, Spec};
use holdfast_engine::session::Flow;
use holdfast_engine::{PauseMode, blocking};
use holdfast_resp::{Reply, parse_i64};

use super::{Call, ServerCommand, ServerError, ServerResult, wrong_subcommand};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&CLIENT_PAUSE, &CLIENT_UNBLOCK, &CLIENT_UNPAUSE];

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

const CLIENT_PAUSE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|pause",
        arity: -3,
        scope: Scope::Primaries(Merge::AllSucceeded),
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, ALLOW_PAUSED, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "2.9.50",
        summary: "Pauses the commands of all clients for some time.",
        complexity: "O(1)",
        args: &[
            Arg::integer("timeout"),
            Arg::one_of("mode", &[Arg::word("write", "WRITE"), Arg::word("all", "ALL")])
                .opt()
                .since("6.2.0"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(pause),
};

const CLIENT_UNBLOCK: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|unblock",
        arity: -3,
        scope: Scope::Primaries(Merge::Max),
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "5.0.0",
        summary: "Wakes a client that is blocked in a command.",
        complexity: "O(log(N)), N: connections",
        args: &[
            Arg::integer("client-id"),
            Arg::one_of(
                "timeout_error",
                &[Arg::word("timeout", "TIMEOUT"), Arg::word("error", "ERROR")],
            )
            .opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(unblock),
};

const CLIENT_UNPAUSE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "client|unpause",
        arity: 2,
        scope: Scope::Primaries(Merge::AllSucceeded),
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, ALLOW_PAUSED, KEEPS_CACHING),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Connection,
        since: "6.2.0",
        summary: "Ends CLIENT PAUSE.",
        complexity: "O(N), N: paused clients",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(|call, _| {
        call.server.engine.unpause();
        call.ok()
    }),
};

fn pause(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let mode = match args.len() {
        3 => PauseMode::All,
        4 if args.is(3, "ALL") => PauseMode::All,
        4 if args.is(3, "WRITE") => PauseMode::Write,
        4 => return Err(ServerError::new("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(wrong_subcommand(call.entry, args)),
    };
    let ms = parse_i64(args.get(2))
        .ok_or_else(|| ServerError::new("ERR timeout is not an integer or out of range"))?;
    if ms < 0 {
        return Err(CmdError::TimeoutNegative.into());
    }
    let until = call.w.steady_ms.checked_add(ms);
    let until = until.ok_or_else(|| ServerError::new("ERR timeout is out of range"))?;
    call.server.engine.pause(until, mode);
    call.ok()
}

fn unblock(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let with_error = match args.len() {
        3 => false,
        4 if args.is(3, "TIMEOUT") => false,
        4 if args.is(3, "ERROR") => true,
        4 => {
            return Err(ServerError::new(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
        _ => return Err(wrong_subcommand(call.entry, args)),
    };
    let id = u64::try_from(args.int(2)?).unwrap_or(0);
    let server = Arc::clone(call.server);
    let forwarding = server.forwarding.get();
    let guest = forwarding.and_then(|forwarding| forwarding.guest_of(id));
    let mut waiters = server
        .engine
        .clients
        .get(id)
        .into_iter()
        .chain(guest)
        .filter_map(|client| client.waiter());
    let waiter = waiters.find(|waiter| !waiter.is_done());
    let done = waiter.is_some_and(|waiter| {
        let text = if with_error {
            let mut reply = Reply::new(Vec::new(), waiter.proto);
            reply.error(UNBLOCKED);
            reply.into_inner()
        } else {
            blocking::timeout_reply(&waiter)
        };
        blocking::unblock(&server.engine, call.locked.as_deref_mut(), &waiter, &text)
    });
    let done =
        done || forwarding.is_some_and(|forwarding| forwarding.unblock(id, with_error.then_some(UNBLOCKED)));
    call.w.reply.int(i64::from(done));
    Ok(Flow::Continue)
}
