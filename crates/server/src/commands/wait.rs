//! WAIT and WAITAOF: <https://redis.io/commands/wait>. Acknowledgements are tracked in [`holdfast_engine::acks`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Merge, Scope, Spec};
use holdfast_engine::acks::{AckCondition, NO_AOF};
use holdfast_engine::blocking::{self, ForAcks};
use holdfast_engine::session::{BlockedCommand, Flow, Replies};
use holdfast_resp::{Reply, parse_i64};

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::Action;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&WAIT, &WAITAOF];

const WAIT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "wait",
        arity: 3,
        scope: Scope::Primaries(Merge::Min),
        flags: flags!(Flags: BLOCKING, NO_STRIPES),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Generic,
        since: "3.0.0",
        summary: "Waits until replicas have received what this connection has written.",
        complexity: "O(N), N: replicas",
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        args: &[Arg::integer("numreplicas"), Arg::integer("timeout")],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(wait),
};

const WAITAOF: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "waitaof",
        arity: 4,
        scope: Scope::Primaries(Merge::Min),
        flags: flags!(Flags: BLOCKING, NO_STRIPES),
        acl: flags!(Acl: CONNECTION),
        group: CommandGroup::Generic,
        since: "7.2.0",
        summary: "Waits until what this connection has written is in append-only files, here and on replicas.",
        complexity: "O(N), N: replicas",
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        args: &[
            Arg::integer("numlocal"),
            Arg::integer("numreplicas"),
            Arg::integer("timeout"),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(waitaof),
};

const WAIT_ON_REPLICA_ERROR: &str = "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is \
                            configured to be writable (which is not the default) writes to replicas are just local and are not \
                            propagated.";
const WAITAOF_ON_REPLICA_ERROR: &str = "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are \
                                just local and are not propagated.";

fn wait(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if call.server.engine.role.is_replica() {
        return Err(ServerError::new(WAIT_ON_REPLICA_ERROR));
    }
    let replicas = args.int(1)?;
    let timeout_ms = timeout(call, args.get(2))?;
    wait_for(call, args, replicas, None, timeout_ms)
}

fn waitaof(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let local = args.int(1)?;
    if !(0..=1).contains(&local) {
        return Err(ServerError::new(
            "ERR value is out of range, value must between 0 and 1",
        ));
    }
    let replicas = args.int(2)?;
    if replicas < 0 {
        return Err(ServerError::new("ERR value is out of range, must be positive"));
    }
    let timeout_ms = timeout(call, args.get(3))?;
    if call.server.engine.role.is_replica() {
        return Err(ServerError::new(WAITAOF_ON_REPLICA_ERROR));
    }
    if local > 0 && !call.server.engine.config.appendonly() {
        return Err(ServerError::new(NO_AOF));
    }
    wait_for(call, args, replicas, Some(local), timeout_ms)
}

/// Parses a timeout in ms. `None` means wait forever.
fn timeout(call: &Call<'_, '_>, word: &[u8]) -> Result<Option<u64>, ServerError> {
    let ms =
        parse_i64(word).ok_or_else(|| ServerError::new("ERR timeout is not an integer or out of range"))?;
    let ms = u64::try_from(ms).map_err(|_| CmdError::TimeoutNegative)?;
    if call.w.now_ms.checked_add_unsigned(ms).is_none() {
        return Err(ServerError::new("ERR timeout is out of range"));
    }
    Ok((ms > 0).then_some(ms))
}

fn wait_for(
    call: &mut Call<'_, '_>,
    args: Args<'_>,
    replicas: i64,
    local: Option<i64>,
    timeout_ms: Option<u64>,
) -> ServerResult {
    let replacements = call.server.engine.role.replacements.load(Ordering::Relaxed);
    if call
        .session
        .wrote_in
        .take_if(|wrote_in| *wrote_in != replacements)
        .is_some()
    {
        return Err(ServerError::new(
            "ERR a full sync has replaced the data since this connection's last write, which may be lost",
        ));
    }
    let session = &*call.session;
    let engine = Arc::clone(&session.engine);
    // The writes of a running transaction or script reach the log only at its end.
    let transaction = call.w.command.transaction.as_ref();
    let has_unlogged_writes = transaction.is_some_and(|transaction| transaction.count > 0);
    // On the standalone port, earlier writes may be on another shard, or lost with a former primary. The entry node checks
    // that only for a command of its own.
    let is_unchecked = session.is_standalone && call.locked.is_some();
    let offset = match has_unlogged_writes || is_unchecked {
        true => u64::MAX,
        // The client's offset can be beyond the end of the log if, for example, a role change has reset the log.
        false => session.seen_to.min(engine.log.end_offset()),
    };
    let need = AckCondition {
        offset,
        replicas,
        local,
    };
    let count = engine.acks.count(&need);
    // Never block inside a transaction or script.
    if need.is_met(count) || call.locked.is_some() {
        need.reply(&mut call.w.reply, count);
        return Ok(Flow::Continue);
    }
    let replication = &call.server.replication;
    replication.primary.request_acks(replication, need.offset);
    let blocked = ForAcks {
        entry: call.entry,
        args,
        need,
        proto: session.proto,
        muted: session.replies != Replies::On,
        has_timeout: timeout_ms.is_some(),
    };
    let waiter = engine.blocking.block_on_acks(&engine, &session.client, &blocked);
    // Changing the role or `appendonly` wakes the clients that are blocked in WAIT or WAITAOF. This client would miss a
    // change that happened just before it blocked, so check both again.
    let gone = if engine.role.is_replica() {
        Some(WAIT_ON_REPLICA_ERROR)
    } else if local.is_some_and(|n| n > 0) && !engine.config.appendonly() {
        Some(NO_AOF)
    } else {
        None
    };
    if let Some(text) = gone {
        let mut reply = Reply::new(Vec::new(), waiter.proto);
        reply.error(text);
        blocking::unblock(&engine, None, &waiter, reply.as_bytes());
    }
    Ok(Flow::Blocked(BlockedCommand { waiter, timeout_ms }))
}
