//! PSYNC, SYNC, REPLCONF: the commands that a replica sends to its primary. Based on
//! <https://redis.io/docs/latest/operate/oss_and_stack/management/replication/> and the replies of 7.0.15.
//!
//! The rules are in [`holdfast_replication_log`] and the implementation is in [`holdfast_replication::primary`].

use std::sync::Arc;

use holdfast_cluster::Cluster;
use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, LogRole, Scope, Spec};
use holdfast_engine::client::client_line;
use holdfast_engine::session::Flow;
use holdfast_engine::wait::WaitReason;
use holdfast_replication::replica;
use holdfast_replication_log::{
    Introduction, PsyncRequest, ReplId, ReplconfOutcome, SnapshotContent, to_psync_offset,
};
use holdfast_resp::parse_i64;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;
use crate::server::Server;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&PSYNC, &SYNC, &REPLCONF];

const PSYNC: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "psync",
        arity: -3,
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING, NO_MULTI, NO_CONSOLE, NOT_FORWARDED, PRECEDES_PROMOTION),
        group: CommandGroup::Server,
        since: "2.8.0",
        summary: "Starts replication from an offset or with a snapshot.",
        complexity: "O(1), and O(N) in the background for a snapshot of N keys",
        args: &[Arg::string("replicationid"), Arg::integer("offset")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(psync),
};

const SYNC: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "sync",
        arity: 1,
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_ASYNC_LOADING, NO_MULTI, NO_CONSOLE, NOT_FORWARDED),
        group: CommandGroup::Server,
        since: "1.0.0",
        summary: "Begins replication with a snapshot, for replicas that do not support PSYNC.",
        complexity: "O(N) in the background for a snapshot of N keys",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(sync),
};

const REPLCONF: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "replconf",
        arity: -1,
        scope: Scope::OneNode,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, ALLOW_BUSY, SYSCMD, NO_CONSOLE),
        log_role: LogRole::Link,
        group: CommandGroup::Server,
        since: "3.0.0",
        summary: "Reports a replica's capabilities and offset to its primary.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(replconf),
};

fn psync(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if call.session.is_replica {
        return Ok(Flow::Continue); // a repeated request gets no reply, as in Redis
    }
    let offset = parse_i64(args.get(2)).ok_or(CmdError::NotInteger)?;
    let ask = match args.get(1) {
        b"?" => PsyncRequest::Everything,
        id => PsyncRequest::Rest {
            id: ReplId::parse(id),
            offset,
        },
    };
    if args.len() > 3 && args.is(3, "FAILOVER") {
        let server = call.server;
        let has = server.engine.log.end_offset();
        if server.replication.follower.is_up()
            && u64::try_from(offset).is_ok_and(|first| first > to_psync_offset(has))
        {
            // This node is a replica and must catch up with its primary before it is promoted.
            return Ok(Flow::Wait(WaitReason::Replication.until_woken()));
        }
        // A Holdfast primary adds the offset that this replica has acknowledged.
        let acked = (args.len() > 4).then(|| parse_i64(args.get(4))).flatten();
        let has_lost_writes = acked.and_then(|acked| u64::try_from(acked).ok()) > Some(has);
        if has_lost_writes && server.engine.role.is_replica() {
            return Err(ServerError::new(
                "ERR PSYNC FAILOVER needs writes that I have lost.",
            ));
        }
        take_over(call, args.get(1), offset)?;
    }
    attach(call, ask, false)
}

/// Handles PSYNC FAILOVER: promotes this fully caught-up replica at its primary's request.
///
/// The old primary repeats the request if the reply was lost. That succeeds if this server has all of its writes.
fn take_over(call: &mut Call<'_, '_>, id: &[u8], offset: i64) -> Result<(), ServerError> {
    let server = Arc::clone(call.server);
    if !server.engine.role.is_replica() {
        if let Some(previous) = server.replication.history().second()
            && ReplId::parse(id) == Some(previous.id)
            && u64::try_from(offset) == Ok(to_psync_offset(previous.end))
        {
            return Ok(());
        }
        return Err(ServerError::new("ERR PSYNC FAILOVER can't be sent to a master."));
    }
    let ours = server.replication.history().id();
    if ReplId::parse(id) != Some(ours) {
        return Err(ServerError::new(
            "ERR PSYNC FAILOVER replid must match my replid.",
        ));
    }
    tracing::info!("Failover request received for replid {ours}.");
    let who = client_line(&call.session.client, call.w.steady_ms);
    let done = call.with_all(|all, _| {
        let functions = server.engine.scripts.libraries.change();
        replica::unfollow(&server.replication, all, &functions)
    });
    if done {
        tracing::info!("MASTER MODE enabled (failover request from '{who}')");
    }
    Ok(())
}

fn sync(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    if call.session.is_replica {
        return Ok(Flow::Continue);
    }
    attach(call, PsyncRequest::Everything, true)
}

/// Returns `true` if this cluster node acts as a primary but cannot be sure that it is one. This is the case if the
/// node has no lease from the Raft leader, or has not learned its role yet.
///
/// A replica must not sync from such a node. The node may have restarted without its data, and the replica may be about
/// to be promoted in its place.
fn is_unconfirmed_primary(server: &Server) -> bool {
    if !server.engine.config.cluster_enabled() || server.engine.role.is_replica() {
        return false;
    }
    let serves = |cluster: &Arc<Cluster>| cluster.view().is_primary() && cluster.plane().is_lease_valid();
    !server.cluster.get().is_some_and(serves)
}

/// Returns an error if the replica expects a node id other than this node's. That can happen when this node's address
/// previously belonged to a different node, or to the same node of a cluster's original or fork.
fn check_node(server: &Server, who: Option<&Introduction>) -> Result<(), ServerError> {
    let Some(wanted) = who.and_then(|who| who.primary.as_deref()) else {
        return Ok(());
    };
    let view = server.cluster.get().map(|cluster| cluster.view());
    let ids = who.and_then(|who| who.cluster.as_deref()).zip(view.as_ref());
    let is_foreign = ids.is_some_and(|(cluster, view)| cluster != view.state.cluster.as_str());
    match view.map(|view| view.me) {
        Some(me) if me.as_str() == wanted && is_foreign => {
            Err(ServerError(format!("ERR This is node {me} of another cluster")))
        }
        Some(me) if me.as_str() == wanted => Ok(()),
        Some(me) => Err(ServerError(format!("ERR This is node {me}, not node {wanted}"))),
        None => Err(ServerError(format!(
            "ERR This server is not in a cluster, so it is not node {wanted}"
        ))),
    }
}

fn attach(call: &mut Call<'_, '_>, ask: PsyncRequest, is_old: bool) -> ServerResult {
    let session = &*call.session;
    if session.is_standalone {
        return Err(ServerError::new(
            "ERR The standalone port does not serve replicas. Connect to the primary's own port",
        ));
    }
    let server = Arc::clone(call.server);
    check_node(&server, session.introduction.as_deref())?;
    // Replicas must wait until this node is confirmed as the primary. Clients that only download an RDB file do not
    // have to wait.
    let is_rdb_only = session.introduction.as_ref().is_some_and(|who| who.rdb_only);
    if !is_rdb_only && is_unconfirmed_primary(&server) {
        return Ok(Flow::Wait(WaitReason::Cluster.until_woken()));
    }
    let replication = &server.replication;
    if replication.engine.role.is_replica() && !replication.follower.is_up() {
        return Err(ServerError::new(
            "NOMASTERLINK Can't SYNC while not connected with my master",
        ));
    }
    if let Some(who) = &session.introduction
        && who.content != SnapshotContent::All
        && !who.eof
    {
        return Err(ServerError::new("ERR Filtered replica requires EOF capability"));
    }
    if session.introduction.as_ref().is_some_and(|who| who.promotable)
        && replication.would_replace_other_history(ask)
        && let Some(refusal) = replication
            .sentinel
            .note_replica_with_older_history(&server.engine)
    {
        return Err(ServerError::new(refusal));
    }
    Ok(Flow::Replica { request: ask, is_old })
}

/// Handles REPLCONF. Sends no reply once the replica is attached.
fn replconf(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if args.len().is_multiple_of(2) {
        return Err(CmdError::Syntax.into());
    }
    let server = Arc::clone(call.server);
    for (option, value) in args.pairs(1) {
        let who = call.session.introduction.get_or_insert_default();
        match who.handle_replconf(option, value, parse_i64) {
            Ok(ReplconfOutcome::Noted) => {}
            Ok(
                replconf_outcome @ (ReplconfOutcome::Received(_)
                | ReplconfOutcome::Stored(_)
                | ReplconfOutcome::Synced(_)),
            ) => {
                let Some(replica) = &server
                    .replication
                    .primary
                    .replica_by_client(call.session.client.id)
                else {
                    return Ok(Flow::Continue);
                };
                server
                    .replication
                    .primary
                    .handle_replconf(&server.replication, replica, replconf_outcome);
                // One message can hold several option pairs: `ack <offset> [stored <offset>] [fack <offset>]`.
                if args.from(3).len() == 0 || matches!(replconf_outcome, ReplconfOutcome::Synced(_)) {
                    return Ok(Flow::Continue);
                }
            }
            Ok(ReplconfOutcome::AckWanted) => return Ok(Flow::Continue),
            Err(options_error) => return Err(ServerError::new(options_error)),
        }
    }
    if !call.session.is_replica {
        check_node(&server, call.session.introduction.as_deref())?;
        call.w.reply.ok();
    }
    Ok(Flow::Continue)
}
