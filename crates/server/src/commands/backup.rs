//! HF.BACKUP (docs/operations/backups.md). The work is done in [`holdfast_backup`].

use holdfast_backup::{BackupError, BackupJob};
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, Spec};
use holdfast_engine::client::flag;
use holdfast_engine::session::Flow;
use holdfast_resp::Reply;

use super::{Action, Call, ServerCommand, ServerError, ServerResult, help, wrong_subcommand};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&BACKUP, &ABORT, &ACCESS, &HELP, &LIST, &START, &STATUS, &VERIFY];

/// The defaults for all subcommands.
const SUBCOMMAND: Spec = Spec {
    scope: Scope::AnyPrimary,
    arity: 2,
    flags: flags!(Flags: ADMIN, NOSCRIPT, NO_MULTI, LOADING, STALE),
    group: CommandGroup::Server,
    since: "8.8.0",
    complexity: "O(1)",
    ..Spec::DEFAULT
};

const BACKUP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup",
        arity: -2,
        flags: Spec::DEFAULT.flags,
        summary: "Groups the subcommands for backups.",
        complexity: "Depends on the subcommand",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const ABORT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup|abort",
        summary: "Stops the running backup or verification.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        call.server.backups.abort().map_err(error)?;
        call.ok()
    }),
};

const ACCESS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup|access",
        flags: SUBCOMMAND.flags.or(flags!(Flags: SETS_CONNECTION)),
        summary: "Lets this connection use the keys while a restore is incomplete.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        call.session.client.set_flag(flag::RESTORE_ACCESS, true);
        call.ok()
    }),
};

const HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup|help",
        flags: flags!(Flags: LOADING, STALE),
        summary: "Lists the subcommands of HF.BACKUP.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        let lines = [
            ("START [WAIT]", START.spec.summary),
            ("STATUS", STATUS.spec.summary),
            ("ABORT", ABORT.spec.summary),
            ("LIST [WITHTIMES]", LIST.spec.summary),
            ("VERIFY [<name>]", VERIFY.spec.summary),
            ("ACCESS", ACCESS.spec.summary),
        ];
        help(call, "HF.BACKUP", &lines)
    }),
};

const LIST: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup|list",
        arity: -2,
        summary: "Lists the complete backups, newest first.",
        complexity: "O(N), N: number of backups, plus that of log segments with WITHTIMES",
        args: &[Arg::word("withtimes", "WITHTIMES").opt()],
        ..SUBCOMMAND
    },
    cost: Cost::Global,
    run: Action::Server(|call, args| {
        let with_times = args.len() == 3 && args.is(2, "WITHTIMES");
        if args.len() > 2 && !with_times {
            return Err(wrong_subcommand(call.entry, args));
        }
        wait_for(call, call.server.backups.list(with_times).map_err(error)?)
    }),
};

const START: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup|start",
        arity: -2,
        summary: "Backs up the server or the whole cluster, and returns the backup's name.",
        complexity: "O(N), N: size of the data",
        args: &[Arg::word("wait", "WAIT").opt()],
        ..SUBCOMMAND
    },
    cost: Cost::Global,
    run: Action::Server(start),
};

const STATUS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup|status",
        summary: "Shows the progress or result of the latest backup or verification.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        call.server.backups.report().write(&mut call.w.reply);
        Ok(Flow::Continue)
    }),
};

const VERIFY: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.backup|verify",
        arity: -2,
        summary: "Reads a backup and checks its checksums.",
        complexity: "O(N), N: size of the backup",
        args: &[Arg::string("name").opt()],
        ..SUBCOMMAND
    },
    cost: Cost::Global,
    run: Action::Server(|call, args| {
        if args.len() > 3 {
            return Err(wrong_subcommand(call.entry, args));
        }
        let name = args.opt(2).map(|name| String::from_utf8_lossy(name).into_owned());
        wait_for(call, call.server.backups.verify(name).map_err(error)?)
    }),
};

fn start(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let waits = args.len() == 3 && args.is(2, "WAIT");
    if args.len() > 2 && !waits {
        return Err(wrong_subcommand(call.entry, args));
    }
    let (name, job) = call.server.backups.start().map_err(error)?;
    if waits {
        return wait_for(call, job);
    }
    job.spawn(drop).map_err(error)?;
    call.w.reply.bulk(name.as_bytes());
    Ok(Flow::Continue)
}

/// Runs `job`, and blocks the client until its reply is ready.
fn wait_for(call: &mut Call<'_, '_>, job: BackupJob) -> ServerResult {
    let (sender, outcome) = tokio::sync::oneshot::channel();
    job.spawn(|outcome| drop(sender.send(outcome))).map_err(error)?;
    let proto = call.session.proto;
    call.reply_later(async move {
        let outcome = outcome.await.unwrap_or(Err(BackupError::Aborted));
        let mut reply = Reply::new(Vec::new(), proto);
        match outcome {
            Ok(value) => value.write(&mut reply),
            Err(failure) => reply.error(&error(failure).0),
        }
        reply.take()
    })
}

fn error(error: BackupError) -> ServerError {
    ServerError(format!("ERR {error}"))
}
