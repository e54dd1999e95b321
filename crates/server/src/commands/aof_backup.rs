//! BACKUP: <https://redis.io/commands/backup-start>. The work is done in [`holdfast_persistence::aof_backup`].

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Scope, Spec};
use holdfast_engine::session::Flow;
use holdfast_persistence::{Persistence, aof_backup};
use holdfast_resp::Reply;

use super::{Action, Call, ServerCommand, ServerResult, help};

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&BACKUP, &ABORT, &CLEANUP, &HELP, &LIST, &SEAL, &START, &STATUS];

const SUBCOMMAND: Spec = Spec {
    scope: Scope::OneNode,
    arity: 2,
    flags: flags!(Flags: ADMIN, NOSCRIPT, NO_MULTI),
    group: CommandGroup::Server,
    since: "8.10.0",
    complexity: "O(1)",
    ..Spec::DEFAULT
};

const BACKUP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup",
        arity: -2,
        flags: Spec::DEFAULT.flags,
        summary: "Groups the subcommands that prepare files for a backup tool.",
        complexity: "Depends on the subcommand",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const START: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup|start",
        summary: "Starts to write a snapshot and all later changes to backupdirname.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| run_blocking(call, aof_backup::start)),
};

const SEAL: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup|seal",
        summary: "Completes the files with all changes so far.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| run_blocking(call, aof_backup::seal)),
};

const ABORT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup|abort",
        summary: "Stops a backup that is not sealed, and deletes its files.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| run_blocking(call, aof_backup::abort)),
};

const CLEANUP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup|cleanup",
        summary: "Deletes the files of a finished backup.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| run_blocking(call, aof_backup::clean_up)),
};

const STATUS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup|status",
        flags: flags!(Flags: ADMIN, STALE),
        summary: "Shows the state, the error and the times of the backup.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(status),
};

const LIST: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup|list",
        flags: flags!(Flags: ADMIN, STALE),
        summary: "Returns the paths of the files that are ready to be copied.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(list),
};

const HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "backup|help",
        flags: flags!(Flags: LOADING, STALE),
        summary: "Lists the subcommands of BACKUP.",
        ..SUBCOMMAND
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        let lines = [
            ("START", START.spec.summary),
            ("STATUS", STATUS.spec.summary),
            ("LIST", LIST.spec.summary),
            ("SEAL", SEAL.spec.summary),
            ("ABORT", ABORT.spec.summary),
            ("CLEANUP", CLEANUP.spec.summary),
        ];
        help(call, "BACKUP", &lines)
    }),
};

fn status(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let (status, reply) = (call.server.persistence.aof_backup.status(), &mut call.w.reply);
    reply.map(4);
    for text in ["state", status.phase.name(), "error", &status.error] {
        reply.bulk(text.as_bytes());
    }
    for (name, time) in [("start_time", status.started_s), ("end_time", status.sealed_s)] {
        reply.bulk(name.as_bytes());
        reply.int(time);
    }
    Ok(Flow::Continue)
}

fn list(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let files = call.server.persistence.aof_backup.status().files;
    call.w.reply.array(files.len());
    for path in files {
        call.w.reply.bulk(path.as_os_str().as_encoded_bytes());
    }
    Ok(Flow::Continue)
}

/// Blocks the client until `operation` has run on a thread that may wait for the disk.
fn run_blocking(
    call: &mut Call<'_, '_>,
    operation: fn(&Arc<Persistence>) -> Result<(), String>,
) -> ServerResult {
    let persistence = Arc::clone(&call.server.persistence);
    call.reply_later(async move {
        let result = holdfast_base_threads::blocking(move || operation(&persistence)).await;
        let mut reply = Reply::default();
        match result {
            Ok(Ok(())) => reply.ok(),
            Ok(Err(error)) => reply.error(&format!("ERR {error}")),
            Err(_) => reply.error("ERR internal error in BACKUP; see the server log"),
        }
        reply.into_inner()
    })
}
