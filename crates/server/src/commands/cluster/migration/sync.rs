//! CLUSTER SYNCSLOTS, the node-to-node command used during slot migration.
//!
//! Must not know: what is allowed to start a migration.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_cluster::migration::import;
use holdfast_cluster::{doubtful_keys, stray_keys};
use holdfast_cluster_state::MigrationId;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Spec};
use holdfast_engine::acl::Acl;
use holdfast_engine::session::Flow;
use holdfast_engine::wait::WaitReason;

use super::super::off;
use super::error;
use crate::commands::{Action, Call, ServerCommand, ServerError, ServerResult};
use crate::server::Server;

pub const CLUSTER_SYNCSLOTS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "cluster|syncslots",
        // The arity allows extra arguments, because a log from Valkey can contain SYNCSLOTS commands with more
        // arguments. Holdfast skips those commands during replay, because they change no keys.
        arity: -3,
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_MULTI, IMPORT_CONTROL, NO_CONSOLE),
        group: CommandGroup::Cluster,
        since: "9.0.0",
        summary: "Internal command that nodes use to migrate slots.",
        complexity: "O(N), N: keys left by an earlier attempt",
        args: &[Arg::one_of(
            "subcommand",
            &[
                Arg::string("migration-id").token("BEGIN"),
                Arg::integer("mark").token("ACK"),
                Arg::integer("timeout").token("REPLICAS"),
            ],
        )],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(sync_slots),
};

/// CLUSTER SYNCSLOTS BEGIN id | ACK mark | REPLICAS timeout
fn sync_slots(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    let cluster = server.cluster.get().ok_or_else(off)?;
    if args.len() != 4 {
        return Err(error("syntax error"));
    }
    match args.get(2).to_ascii_uppercase().as_slice() {
        b"BEGIN" => {
            let name = String::from_utf8_lossy(args.get(3)).into_owned();
            let id = MigrationId::parse(&name).ok_or_else(|| error("invalid migration name"))?;
            begin(call, &server, id)
        }
        b"ACK" => {
            let mark = args.int(3)?;
            let importing = call.session.importing.as_ref();
            let importing = importing.ok_or_else(not_importing_error)?;
            import::confirm(importing, &cluster.migrations, call.w.now_ms).map_err(ServerError)?;
            call.w.reply.int(mark);
            Ok(Flow::Continue)
        }
        b"REPLICAS" => {
            let time_limit = Duration::from_millis(u64::try_from(args.int(3)?).unwrap_or(0));
            replicas(call, &server, time_limit)
        }
        _ => Err(ServerError::new("ERR syntax error")),
    }
}

fn not_importing_error() -> ServerError {
    error("this connection is not importing slots")
}

/// Waits until all in-sync replicas, and as many as the migration requires, have the data that this connection imported,
/// or until the timeout expires. Replies with the number of replicas that are still missing. WAIT is unsuitable because
/// it also counts replicas that are not in sync.
fn replicas(call: &mut Call<'_, '_>, server: &Arc<Server>, time_limit: Duration) -> ServerResult {
    let id = call
        .session
        .importing
        .as_ref()
        .ok_or_else(not_importing_error)?
        .id;
    let offset = call.session.seen_to.min(server.engine.log.end_offset());
    server
        .replication
        .primary
        .request_acks(&server.replication, offset);
    let server = Arc::clone(server);
    call.reply_later(async move {
        let lacking = || {
            let cluster = server.cluster.get();
            cluster.map_or(Ok(0), |cluster| import::lacking_replicas(cluster, id, offset))
        };
        let acknowledgements = server.engine.waits.notifier(WaitReason::Replication);
        let replicated = acknowledgements.until(|| matches!(lacking(), Ok(0) | Err(_)).then_some(()));
        let _timed_out = tokio::time::timeout(time_limit, replicated).await;
        match lacking() {
            Ok(count) => format!(":{count}\r\n").into_bytes(),
            Err(error) => format!("-{error}\r\n").into_bytes(),
        }
    })
}

/// Prepares this connection to receive the slots of migration `id`. Before replying, removes any keys left over from
/// earlier attempts.
fn begin(call: &mut Call<'_, '_>, server: &Arc<Server>, id: MigrationId) -> ServerResult {
    let cluster = server.cluster.get().ok_or_else(off)?;
    if call.session.importing.is_some() {
        return Err(error("a connection can start only one import"));
    }
    let importing = import::begin(cluster, id).map_err(ServerError::new)?;
    doubtful_keys::check_import(cluster, importing.slots()).map_err(|slot| {
        ServerError(format!(
            "BUSYKEY slot {slot} has keys here that no other node may have."
        ))
    })?;
    // Switch to an account that may write any key. The source node has already checked the ACL rules for the writes
    // that it sends. As a consequence, permission to run CLUSTER SYNCSLOTS implies write access to all keys.
    if !call.session.log_in(Acl::internal_account(&server.engine.config)) {
        return Err(error("no account for a migration"));
    }
    let (slots, over) = (Arc::clone(importing.slots()), Arc::clone(importing.over()));
    tracing::info!("Migration {id}: importing {} slots", slots.len());
    call.session.importing = Some(Box::new(importing));
    server.engine.client_memory.forget(&call.session.client); // a key of any size must be able to move
    let cluster = Arc::clone(cluster);
    call.reply_later(async move {
        if !import::accept(&cluster, id).await {
            over.store(true, Ordering::Release);
            return b"-TRYAGAIN the cluster has not confirmed that this migration is running\r\n".to_vec();
        }
        let is_over = || over.load(Ordering::Acquire);
        stray_keys::purge(Arc::clone(&cluster.engine), slots, is_over).await;
        b"+OK\r\n".to_vec()
    })
}
