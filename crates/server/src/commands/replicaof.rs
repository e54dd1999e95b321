//! REPLICAOF and its old name SLAVEOF: <https://redis.io/commands/replicaof>.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Deprecated, Scope, Spec};
use holdfast_engine::client::{ClientClass, client_line};
use holdfast_engine::execute;
use holdfast_replication::{ConfiguredRole, replica};

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;
use crate::server::Server;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&REPLICAOF, &SLAVEOF];

const ARGS: &[Arg] = &[Arg::one_of(
    "args",
    &[
        Arg::block("host-port", &[Arg::string("host"), Arg::integer("port")]),
        Arg::block("no-one", &[Arg::word("no", "NO"), Arg::word("one", "ONE")]),
    ],
)];

const REPLICAOF: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "replicaof",
        arity: 3,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT, STALE, NO_ASYNC_LOADING),
        acl: flags!(Acl: ADMIN, DANGEROUS),
        group: CommandGroup::Server,
        since: "5.0.0",
        summary: "Makes the server a replica of another one, or a primary.",
        complexity: "O(1)",
        args: ARGS,
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(replicaof),
};

const SLAVEOF: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "slaveof",
        since: "1.0.0",
        arity: REPLICAOF.spec.arity,
        flags: REPLICAOF.spec.flags,
        acl: REPLICAOF.spec.acl,
        scope: REPLICAOF.spec.scope,
        group: CommandGroup::Server,
        summary: "Makes the server a replica of another one, or a primary: the old name of REPLICAOF.",
        complexity: "O(1)",
        args: ARGS,
        deprecated: Some(Deprecated {
            since: "5.0.0",
            replaced_by: "`REPLICAOF`",
        }),
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(replicaof),
};

fn replicaof(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    if server.cluster.get().is_some() {
        return Err(ServerError::new("ERR REPLICAOF not allowed in cluster mode."));
    }
    let (host, port) = (args.get(1), args.get(2));
    if call.session.client.class() == ClientClass::Replica {
        return Err(ServerError::new(
            "ERR Command is not valid when client is a replica.",
        ));
    }
    refuse_during_failover(&server)?;
    let who = client_line(&call.session.client, call.w.steady_ms);
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        log_pending_writes(call);
        let done = call.with_all(|all, _| -> Result<bool, ServerError> {
            refuse_during_failover(&server)?; // a failover may have started since the first check
            let functions = server.engine.scripts.libraries.change();
            Ok(replica::unfollow(&server.replication, all, &functions))
        })?;
        if done {
            tracing::info!("MASTER MODE enabled (user request from '{who}')");
        }
        return call.ok();
    }
    let port = holdfast_resp::parse_i64(port)
        .and_then(|port| u16::try_from(port).ok())
        .ok_or_else(|| ServerError::new("ERR Invalid master port"))?;
    let host = String::from_utf8_lossy(host).into_owned();
    if host.bytes().any(|b| b == 0) {
        return Err(ServerError::new("ERR Invalid master host"));
    }
    if let ConfiguredRole::Replica {
        host: old,
        port: old_port,
        node: None,
    } = server.replication.role()
        && old.eq_ignore_ascii_case(&host)
        && old_port == port
    {
        tracing::info!(
            "REPLICAOF would result into synchronization with the master we are already connected with. No operation performed."
        );
        call.w.reply.simple("OK Already connected to specified master");
        return Ok(holdfast_engine::session::Flow::Continue);
    }
    let transaction = call.w.command.transaction.as_ref();
    let may_write_later = transaction.is_some_and(|transaction| transaction.may_write_later);
    log_pending_writes(call);
    call.with_all(|all, _| -> Result<(), ServerError> {
        refuse_during_failover(&server)?;
        tracing::info!("REPLICAOF {host}:{port} enabled (user request from '{who}')");
        let functions = server.engine.scripts.libraries.change();
        replica::follow(&server.replication, all, &functions, host, port, None);
        if may_write_later {
            replica::require_full_sync(&server.replication, all);
        }
        Ok(())
    })?;
    call.ok()
}

fn refuse_during_failover(server: &Server) -> Result<(), ServerError> {
    match server.replication.failover.is_running() {
        true => Err(ServerError::new("ERR REPLICAOF not allowed while failing over.")),
        false => Ok(()),
    }
}

/// Logs the writes that the current transaction has made so far. This must happen before the role changes, because the
/// writes belong to the old replication history.
fn log_pending_writes(call: &mut Call<'_, '_>) {
    if call.w.command.transaction.is_some() {
        call.with_all(|all, w| execute::split_transaction(w, all));
    }
    if let Some(transaction) = &mut call.w.command.transaction {
        transaction.has_changed_role = true;
    }
}
