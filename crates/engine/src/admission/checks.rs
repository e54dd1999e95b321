//! The individual admission checks, in the order in which [`super::admit`] lists them.
//!
//! Every command passes most of them, so each check is inlined. A check calls a separate function for any further work.

use std::time::Duration;

use holdfast_base_memory::budget::MIN_SHARE_BYTES;
use holdfast_base_memory::request;
use holdfast_cluster_transactions::{Holds, Mode};
use holdfast_commands::ctx::Outcome;
use holdfast_commands::ctx::Port;
use holdfast_commands::spec::{CommandGroup, Flags, Scope, ValueNeed};
use holdfast_resp::{Frame, OwnedFrame, Proto};
use holdfast_scripting::ScriptFlags;
use holdfast_storage::keyspace::{HashedKey, Locked};

use super::{Denial, ScriptState, ensure_current_aof, slots};
use crate::acl::{self, Origin};
use crate::blocking::Waiter;
use crate::client::flag;
use crate::cold::command::{queued, read_values};
use crate::engine::eviction::EvictionOutcome;
use crate::locking::keys_of;
use crate::registry::{CommandEntry, KeyPlan};
use crate::routing::import::RESERVE_DIVISOR;
use crate::routing::route::Redirect;
use crate::routing::waiters;
use crate::session::Session;
use crate::transactions::holds::{Turn, add_hold, add_holds_of};
use crate::transactions::tentative::{self, DataCommand};
use crate::wait::WaitReason;
use crate::worker::{Source, Worker};
use crate::{READONLY, STALE, observe};

type Checked = Result<(), Denial>;

const NOAUTH: &str = "NOAUTH Authentication required.";
const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

const IMPORT_OOM: &str = "OOM the imported keys would fill more than 95 % of 'maxmemory'.";

/// How long a client is exempt from throttling after it has been delayed, in ms. This lets the rest of its pipeline run
/// without another delay.
const THROTTLE_GRACE_MS: i64 = 1;

/// Checks the number of arguments.
#[inline(always)]
pub(super) fn arity(entry: &CommandEntry, frame: &Frame<'_>) -> Checked {
    if entry.spec.arity_ok(frame.len()) {
        return Ok(());
    }
    Err(entry.spec.arity_error().into())
}

/// The memory of a key or channel that is kept in the tables of the server, without its name, in bytes.
const KEPT_NAME_BYTES: usize = 512;

/// Refuses a command that would keep more names than the reserve has room for, such as WATCH, BLPOP or SUBSCRIBE.
#[inline(always)]
pub(super) fn kept_names(entry: &CommandEntry, frame: &Frame<'_>) -> Checked {
    let keeps_names = || {
        entry.is_any(Flags::BLOCKING | Flags::SETS_CONNECTION)
            || entry.spec.group == CommandGroup::Transactions
    };
    if frame.len() > MIN_SHARE_BYTES as usize / KEPT_NAME_BYTES && keeps_names() {
        room_for_names(frame.len())?;
    }
    Ok(())
}

/// Refuses a command with very many keys if the reserve has no room for their lists. Those are built before a handler
/// can be refused.
#[inline(always)]
pub(super) fn room_for_key_lists(session: &Session, entry: &CommandEntry, frame: &Frame<'_>) -> Checked {
    /// The memory that routing, splitting and locking take for each key of a command, in bytes.
    const LISTED_KEY_BYTES: usize = 128;
    if frame.len() > MIN_SHARE_BYTES as usize / LISTED_KEY_BYTES
        && entry.keys == KeyPlan::Specs
        && session.importing.is_none()
    {
        request::check(frame.len() * LISTED_KEY_BYTES).map_err(|refused| refused.to_string())?;
    }
    Ok(())
}

#[cold]
fn room_for_names(count: usize) -> Checked {
    request::check(count * KEPT_NAME_BYTES).map_err(|refused| refused.to_string().into())
}

/// Checks that the command has a valid number of arguments and may be called from a script.
#[inline(always)]
pub(super) fn callable_from_script(entry: &CommandEntry, frame: &Frame<'_>) -> Checked {
    deny_if(
        !entry.spec.arity_ok(frame.len()),
        "ERR Wrong number of args calling Redis command from script",
    )?;
    deny_if(
        entry.is(Flags::NOSCRIPT),
        "ERR This Redis command is not allowed from script",
    )
}

/// Applies `enable-debug-command` and `enable-module-command`.
#[inline(always)]
pub(super) fn enabled(session: &Session, entry: &CommandEntry) -> Checked {
    if entry.is(Flags::ADMIN) && session.engine.is_protected(entry, &session.client) {
        return Err(protected_text(entry).into());
    }
    Ok(())
}

/// Refuses an administrative command from a client that needed no password on its entry node, but would need one here.
/// The command could reveal or remove that password.
#[inline(always)]
pub(super) fn guest_may_administer(session: &Session, entry: &CommandEntry) -> Checked {
    deny_if(
        entry.is(Flags::ADMIN) && session.has_bypassed_login(),
        "NOPERM This command runs on a node that requires a login for the user, but this client needed none. Log in \
         to that node, or give all nodes the same password",
    )
}

/// Checks that the client has logged in.
#[inline(always)]
pub(super) fn authenticated(session: &Session, entry: &CommandEntry) -> Checked {
    deny_if(session.needs_auth() && !entry.is(Flags::NO_AUTH), NOAUTH)
}

/// Applies `sentinel-password`.
pub(super) fn sentinel_login(session: &Session, entry: &CommandEntry) -> Checked {
    deny_if(
        session.needs_sentinel_login() && !entry.is(Flags::NO_AUTH),
        NOAUTH,
    )
}

/// Applies the user's ACL rules.
#[inline(always)]
pub(super) fn acl(
    session: &mut Session,
    w: &mut Worker,
    entry: &CommandEntry,
    frame: &Frame<'_>,
    origin: Origin,
) -> Checked {
    if !session.is_unrestricted() {
        acl::permit(session, w, entry, frame, origin)?;
    }
    Ok(())
}

/// Checks a script's command against the user's ACL rules. The check is skipped if the user had all permissions when
/// the script started.
#[inline(always)]
pub(super) fn script_acl(
    session: &mut Session,
    script: &ScriptState,
    w: &mut Worker,
    entry: &CommandEntry,
    frame: &Frame<'_>,
) -> Checked {
    if script.is_restricted {
        acl::permit(session, w, entry, frame, Origin::Script)?;
    }
    Ok(())
}

/// Refuses writes in a read-only script.
#[inline(always)]
pub(super) fn script_may_write(script: &ScriptState, entry: &CommandEntry) -> Checked {
    deny_if(
        entry.may_replicate() && !script.may_write,
        "ERR Write commands are not allowed from read-only scripts.",
    )
}

/// Routes the command in cluster mode.
#[inline(always)]
pub(super) fn slot(
    session: &Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    keys: &[HashedKey<'_>],
) -> Checked {
    if w.router.is_none() {
        Ok(())
    } else {
        route(session, w, entry, frame, keys)
    }
}

#[inline(never)]
fn route(
    session: &Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    keys: &[HashedKey<'_>],
) -> Checked {
    // Any node may subscribe to a shard channel for the standalone port, or refuse WATCH inside MULTI.
    let is_misplaced =
        || session.multi.is_some() && entry.is(Flags::NOT_QUEUED) && !entry.is(Flags::RUNS_QUEUE);
    if session.is_standalone && (entry.is(Flags::SETS_CONNECTION) || is_misplaced()) {
        return Ok(());
    }
    let hash = keys
        .first()
        .filter(|_| matches!(entry.keys, KeyPlan::One(_)))
        .map(|key| key.hash);
    match slots::command(session, w, entry, frame, hash) {
        // Inside MULTI, queue the command instead of replying ASK. EXEC then routes the whole transaction, and replies
        // ASK only if all of its keys have migrated.
        //
        // An ASK now could send the whole transaction to the target while some of its keys are still here. MIGRATE
        // would later overwrite the client's changes to those keys.
        Err(Redirect::Ask(..)) if session.multi.is_some() && !entry.is(Flags::NOT_QUEUED) => Ok(()),
        routed => Ok(routed?),
    }
}

/// Delays PUBLISH while the queues of the cluster bus are full.
#[inline(always)]
pub(super) fn bus_capacity(session: &Session, w: &Worker, entry: &CommandEntry) -> Checked {
    if let Some(router) = &w.router
        && session.multi.is_none()
        && entry.is(Flags::PUBLISHES)
        && router.routing.is_bus_full()
    {
        return Err(Denial::Wait(WaitReason::Bus.until_woken()));
    }
    Ok(())
}

/// Evicts keys if memory usage exceeds `maxmemory`. A command that needs memory is refused if eviction fails. It is
/// postponed if eviction is working but cannot keep up (see `Engine::eviction_keeps_up`).
#[inline(always)]
pub(super) fn memory(session: &Session, w: &mut Worker, entry: &CommandEntry) -> Checked {
    if w.settings.maxmemory == 0 {
        Ok(())
    } else {
        evict(session, w, entry)
    }
}

#[inline(never)]
fn evict(session: &Session, w: &mut Worker, entry: &CommandEntry) -> Checked {
    let needs_memory = || match &session.multi {
        Some(multi) if entry.is(Flags::RUNS_QUEUE) => multi.queue.iter().any(|(e, _)| e.is(Flags::DENYOOM)),
        Some(_) | None => entry.is(Flags::DENYOOM),
    };
    if w.command.context().imports_slots && needs_memory() {
        let limit = w.settings.maxmemory - w.settings.maxmemory / RESERVE_DIVISOR;
        deny_if(session.engine.lacks_room(limit), IMPORT_OOM)?;
    }
    // While nothing can be evicted, commands that need no memory check at most once per millisecond.
    if w.headroom.exhausted_ms == Some(w.steady_ms) && !needs_memory() {
        return Ok(());
    }
    match session.engine.run_eviction(w) {
        EvictionOutcome::Proceed => Ok(()),
        EvictionOutcome::OutOfMemory => deny_if(needs_memory(), OOM),
        EvictionOutcome::Cooling => {
            // A write that needs no memory of its own still makes a value hot.
            let grows = |entry: &CommandEntry| {
                let warms = !entry.spec.keys.is_empty() && matches!(entry.spec.values, ValueNeed::Always);
                entry.is(Flags::DENYOOM) || (entry.may_replicate() && warms)
            };
            let must_wait = match &session.multi {
                Some(multi) => {
                    entry.is(Flags::RUNS_QUEUE) && multi.queue.iter().any(|(entry, _)| grows(entry))
                }
                None => grows(entry),
            };
            match must_wait && w.source == Source::Clients && !session.is_replica {
                true => Err(Denial::Wait(WaitReason::Cooling.until_woken())),
                false => Ok(()),
            }
        }
        EvictionOutcome::Unfinished => {
            let can_wait = w.source == Source::Clients && !session.is_replica;
            if session.engine.eviction_keeps_up(w.settings.maxmemory) || !can_wait || !needs_memory() {
                return Ok(());
            }
            Err(Denial::Wait(WaitReason::Eviction.until_woken()))
        }
    }
}

/// Refuses a command that the server's state does not allow. Possible reasons are a disk error, too few replicas, the
/// server's role, and data that is still loading. A replica sends a client that can follow redirects to its primary.
#[inline(always)]
pub(super) fn server_state(session: &Session, entry: &CommandEntry) -> Checked {
    if session.engine.may_refuse() {
        redirect_or_refuse(session, entry)?;
    }
    Ok(())
}

/// Returns `true` if a replica or a spare runs the command for the standalone port, and it concerns only the connection or
/// the script cache. The client is served by other nodes, and must not notice that this one is loading, busy or paused.
#[cold]
fn ignores_node_state(session: &Session, entry: &CommandEntry) -> bool {
    let runs_on_any_node = entry.is_any(Flags::SETS_CONNECTION | Flags::NOT_FORWARDED | Flags::PREFIX)
        || matches!(entry.spec.scope, Scope::Nodes)
        || (entry.is(Flags::HEALTH_CHECK) && session.subscriptions() > 0);
    session.is_standalone
        && runs_on_any_node
        && !entry.is(Flags::ADMIN)
        && session.engine.is_replica_or_spare()
}

#[inline(never)]
fn redirect_or_refuse(session: &Session, entry: &CommandEntry) -> Checked {
    let engine = &session.engine;
    if ignores_node_state(session, entry) {
        return Ok(());
    }
    let needs_primary = |e: &CommandEntry| e.is(Flags::WRITE) || (e.is(Flags::READONLY) && !session.readonly);
    let runs_any = |matches: &dyn Fn(&CommandEntry) -> bool| match &session.multi {
        Some(multi) if entry.is(Flags::RUNS_QUEUE) => multi.queue.iter().any(|(e, _)| matches(e)),
        Some(_) | None => matches(entry),
    };
    // A new primary lacks its replica until the old one has followed it. On the standalone port, that is part of the pause.
    let writes = |e: &CommandEntry| e.is(Flags::WRITE) || (observe::runs_script(e) && e.may_replicate());
    if engine.awaits_in_sync_replicas(session.is_standalone) && runs_any(&writes) {
        return Err(Denial::Wait(WaitReason::Replication.until_woken()));
    }
    if session.client.follows_redirects()
        && runs_any(&needs_primary)
        && let Some(redirect) = engine.redirect_to_primary()
    {
        // During a failover, the new primary may still be a replica and send the client back.
        return Err(match engine.write_stops.pauses_all_slots() {
            true => Denial::Wait(WaitReason::Pause.until_woken()),
            false => redirect.into(),
        });
    }
    engine
        .refusal(entry, Some(session))
        .map_or(Ok(()), |text| Err(Denial::Error(text)))
}

/// Delays or refuses a command if this cluster node's users may be outdated.
#[inline(always)]
pub(super) fn rights_lease(session: &Session, w: &Worker, entry: &CommandEntry) -> Checked {
    if w.router.is_some() && !session.engine.acl.lease.is_valid(w.steady_ms) {
        acl::lease::check(session, w, entry, true)?;
    }
    Ok(())
}

/// Refuses to forward a command if this cluster node's users may be outdated.
#[inline(always)]
pub(super) fn rights_lease_to_forward(session: &Session, w: &Worker, entry: &CommandEntry) -> Checked {
    if !session.engine.acl.lease.is_valid(w.steady_ms) {
        acl::lease::check_forwarded(session, w, entry)?;
    }
    Ok(())
}

/// Applies the checks of memory, of the server's state and of pauses to a command of a transaction over nodes.
pub(super) fn participant(w: &mut Worker, entry: &CommandEntry, ignores_maxmemory: bool) -> Checked {
    let engine = w.engine_handle();
    if w.settings.maxmemory > 0 && entry.is(Flags::DENYOOM) && !ignores_maxmemory {
        match engine.run_eviction(w) {
            EvictionOutcome::OutOfMemory => return Err(OOM.into()),
            EvictionOutcome::Cooling => return Err(Denial::Wait(WaitReason::Cooling.until_woken())),
            EvictionOutcome::Unfinished if !engine.eviction_keeps_up(w.settings.maxmemory) => {
                return Err(Denial::Wait(WaitReason::Eviction.at_most(0)));
            }
            EvictionOutcome::Proceed | EvictionOutcome::Unfinished => {}
        }
    }
    if entry.is(Flags::WRITE) && engine.awaits_in_sync_replicas(true) {
        return Err(Denial::Wait(WaitReason::Replication.until_woken()));
    }
    // A primary that is stepping down does not refuse, because the next one runs the command.
    if engine.role.is_replica() {
        return Err(Denial::Wait(WaitReason::Cluster.until_woken()));
    }
    if let Some(text) = engine.refusal(entry, None) {
        return Err(Denial::Error(text));
    }
    let wait = engine.may_pause().then(|| engine.pauses(entry, None, true));
    wait.flatten().map_or(Ok(()), |wait| Err(Denial::Wait(wait)))
}

/// Refuses a client that blocked before a restore began. It would otherwise consume the restored data.
#[inline(always)]
pub(super) fn waiter_restore(w: &Worker, waiter: &Waiter) -> Checked {
    w.engine
        .restore_refusal(&waiter.client)
        .map_or(Ok(()), |text| Err(text.into()))
}

/// Refuses to run a script in a cluster or on a stale or read-only replica, unless the script's flags allow it.
#[inline(always)]
pub(super) fn script_role(script: &ScriptState, w: &Worker) -> Checked {
    deny_if(
        script.flags.has(ScriptFlags::NO_CLUSTER)
            && w.settings.limits.cluster
            && w.command.context().port == Port::Own,
        "ERR Can not run script on cluster, 'no-cluster' flag is set.",
    )?;
    deny_if(
        w.engine.is_stale() && !script.flags.has(ScriptFlags::ALLOW_STALE),
        STALE,
    )?;
    deny_if(declares_writes(script) && is_read_only(w), READONLY)
}

/// Refuses a function that was admitted with `no-writes` and has since been replaced by one that may write. It would
/// otherwise write during a pause.
#[inline(always)]
pub(super) fn script_admitted_as_write(script: &ScriptState, w: &Worker, entry: &CommandEntry) -> Checked {
    deny_if(
        script.may_write && !entry.may_replicate() && (w.router.is_some() || w.engine.is_paused()),
        "TRYAGAIN The function was replaced by one that may write",
    )
}

/// Checks memory and disk before a script starts. Evicts keys if needed, and sets `script.out_of_memory`.
///
/// Refuses the script if memory is still full or the server is rejecting writes. This applies only to scripts for which
/// `declares_writes` returns `true`.
#[inline(always)]
pub(super) fn script_memory_and_disk(session: &Session, script: &mut ScriptState, w: &mut Worker) -> Checked {
    // Over several nodes, the owners of the keys check their own memory.
    let is_over = w.settings.maxmemory > 0
        && session.remote.is_none()
        && match script.in_exec {
            // Inside EXEC, check `maxmemory` but do not evict. Eviction needs to lock stripes, which is not allowed
            // while EXEC holds its locks.
            true => !w.headroom.remains(w.settings.maxmemory) && w.engine.lacks_room(w.settings.maxmemory),
            false => !w.engine_handle().make_room(w),
        };
    script.out_of_memory = is_over && !script.flags.has(ScriptFlags::ALLOW_OOM);
    if declares_writes(script) {
        accepts_writes(w)?;
        deny_if(
            !script.may_write,
            "ERR Can not execute a script with write flag using *_ro command.",
        )?;
        if session.remote.is_none() {
            has_enough_replicas(w)?;
        }
        deny_if(script.out_of_memory, OOM)?;
    }
    Ok(())
}

/// Refuses a script's command if there are too few replicas, the disk has failed or memory is full. These checks are
/// skipped after the script's first write, because the script must then run to completion.
#[inline(always)]
pub(super) fn server_state_until_first_write(
    session: &Session,
    script: &ScriptState,
    w: &Worker,
    entry: &CommandEntry,
) -> Checked {
    // Over several nodes, the owner of each key makes these checks, and can wait for the end of a failover.
    if script.wrote || session.remote.is_some() {
        return Ok(());
    }
    deny_if(
        !entry.is(Flags::STALE) && w.engine.is_stale(),
        "ERR Can not execute the command on a stale replica",
    )?;
    if entry.is(Flags::WRITE) {
        deny_if(is_read_only(w), READONLY)?;
        accepts_writes(w)?;
        ensure_current_aof(w)?;
        has_enough_replicas(w)?;
    }
    deny_if(script.out_of_memory && entry.is(Flags::DENYOOM), OOM)
}

/// Limits a subscribed RESP2 client to the subscription commands.
#[inline(always)]
pub(super) fn subscriber_mode(session: &Session, entry: &CommandEntry, frame: &Frame<'_>) -> Checked {
    if session.subscriptions() > 0 && session.proto == Proto::Resp2 && !entry.is(Flags::ALLOW_SUBSCRIBED) {
        return Err(subscriber_text(frame).into());
    }
    Ok(())
}

/// Refuses data commands on the connection of a replica or a monitor.
#[inline(always)]
pub(super) fn replica_mode(session: &Session, entry: &CommandEntry) -> Checked {
    deny_if(
        (session.is_monitor || session.is_replica) && uses_keyspace(entry),
        "ERR Replica can't interact with the keyspace",
    )
}

/// Refuses commands with BUSY while a script has been running for longer than `busy-reply-threshold`.
#[inline(always)]
pub(super) fn no_busy_script(session: &Session, entry: &CommandEntry) -> Checked {
    match session.engine.scripts.busy.text() {
        Some(text) => deny_if(
            !entry.is(Flags::ALLOW_BUSY) && !ignores_node_state(session, entry),
            text,
        ),
        None => Ok(()),
    }
}

/// Delays the command during CLIENT PAUSE, a failover, a shutdown, or while writers are throttled.
#[inline(always)]
pub(super) fn not_paused(session: &Session, w: &Worker, entry: &CommandEntry) -> Checked {
    let has_waited = || w.steady_ms <= session.released_at_ms + THROTTLE_GRACE_MS;
    if session.engine.may_pause()
        && !session.is_replica
        && let Some(wait) = session.engine.pauses(entry, session.multi.as_ref(), has_waited())
        && !ignores_node_state(session, entry)
    {
        return Err(Denial::Wait(wait));
    }
    Ok(())
}

/// Refuses commands that MULTI cannot queue.
#[inline(always)]
pub(super) fn allowed_in_multi(session: &Session, entry: &CommandEntry) -> Checked {
    deny_if(
        session.multi.is_some() && entry.is(Flags::NO_MULTI) && !entry.is(Flags::NOT_QUEUED),
        "ERR Command not allowed inside a transaction",
    )
}

/// Checks again that this node serves the command's slot. The slot may have moved while the command waited for its
/// locks.
#[inline(always)]
pub(super) fn recheck_slot(
    session: &Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
) -> Checked {
    if w.router
        .as_ref()
        .is_some_and(|router| router.needs_recheck(&w.engine.write_stops))
    {
        slots::locked_command(session, w, entry, frame, locked)?;
    }
    Ok(())
}

/// Delays writes while the AOF is from before a full sync.
#[inline(always)]
pub(super) fn aof_is_current(
    w: &Worker,
    entries: impl IntoIterator<Item = &'static CommandEntry>,
) -> Checked {
    if w.engine.write_stops.awaits_aof()
        && w.source == Source::Clients
        && entries.into_iter().any(|entry| w.engine.needs_aof(entry))
    {
        return Err(Denial::Wait(WaitReason::Pause.until_woken()));
    }
    Ok(())
}

/// Refuses the writes that follow REPLICAOF NO ONE in a transaction, if the AOF is from before a full sync. They cannot
/// wait, because the rewrite needs the transaction's locks.
#[inline(always)]
pub(super) fn aof_after_own_promotion(w: &Worker, entry: &CommandEntry) -> Checked {
    if has_changed_role(w) && entry.is(Flags::WRITE) {
        ensure_current_aof(w)?;
    }
    Ok(())
}

/// Leaves an optimistic read to the relay, like a request over several nodes, unless its keys are unchanged.
#[inline(always)]
pub(super) fn unchanged<'f>(
    session: &Session,
    w: &mut Worker,
    commands: impl IntoIterator<Item = (&'static CommandEntry, Frame<'f>)>,
    locked: &Locked<'_>,
) -> Checked {
    if let Some(point) = w.command.context().read_point
        && !point.is_current_for(w, session.db, commands, locked)
    {
        return Err(Denial::Redirect(Redirect::CrossSlot));
    }
    Ok(())
}

/// Delays a command or a script while its keys are held.
#[inline(always)]
pub(super) fn not_held(
    session: &mut Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
) -> Checked {
    if w.engine.transactions.has_holds() {
        wait_if_held(session, w, entry, frame)?;
    }
    Ok(())
}

#[inline(never)]
fn wait_if_held(
    session: &mut Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
) -> Checked {
    // A transaction ends only on a primary, and an import uses slots that cannot be held.
    let is_exempt = w.engine.role.is_replica() || session.importing.is_some();
    if is_exempt || w.engine.transactions.allows_command(turn(w), entry, frame) {
        return Ok(());
    }
    room_for_names(keys_of(entry, frame).len())?;
    let command = DataCommand {
        db: session.db,
        entry,
        frame: *frame,
    };
    Err(session.block_for_holds(
        || blocking_time(w, command),
        |holds| add_holds_of(holds, entry, frame),
    ))
}

/// Returns the time for which a client's command would block if its keys were missing.
fn blocking_time(w: &mut Worker, command: DataCommand<'_>) -> Duration {
    let may_block = command.entry.is(Flags::BLOCKING) && w.command.transaction.is_none();
    match may_block.then(|| tentative::probe_empty(w, command)) {
        Some(Ok(Outcome::Block(wait))) => wait.timeout_ms.map_or(Duration::MAX, Duration::from_millis),
        Some(Ok(Outcome::Done) | Err(_)) | None => Duration::ZERO,
    }
}

/// Delays EXEC while the keys of its commands or its watched keys are held. A script may use any key,
/// unless it can be undone.
#[inline(always)]
pub(super) fn queue_not_held(
    session: &mut Session,
    w: &mut Worker,
    queue: &[(&'static CommandEntry, OwnedFrame)],
) -> Checked {
    if !w.engine.transactions.has_holds() || w.engine.role.is_replica() || session.importing.is_some() {
        return Ok(());
    }
    let is_tentative = slots::is_tentative(session, w, queue);
    let transactions = &w.engine.transactions;
    room_for_names(
        queued(queue)
            .map(|(entry, frame)| keys_of(entry, &frame).len())
            .sum(),
    )?;
    let mut needed = Holds::new();
    for (entry, frame) in queued(queue) {
        match observe::runs_script(entry) && !is_tentative {
            true => add_hold(&mut needed, None, Mode::Exclusive),
            false => add_holds_of(&mut needed, entry, &frame),
        }
    }
    for (_, key) in session.watching.keys.keys() {
        add_hold(&mut needed, Some(key), Mode::Shared);
    }
    if needed
        .iter()
        .all(|(target, mode)| transactions.allows(turn(w), target, *mode))
    {
        return Ok(());
    }
    Err(session.wait_for_holds(|holds| holds.extend(needed)))
}

/// Stops a script whose command needs a held key.
#[inline(always)]
pub(super) fn call_not_held(
    session: &mut Session,
    script: &ScriptState,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
) -> Checked {
    if w.engine.transactions.has_holds()
        && (!script.in_exec || w.command.is_tentative())
        && !script.is_key_cleared
    {
        wait_if_held(session, w, entry, frame)?;
    }
    Ok(())
}

/// Delays commands that may remove elements from a key that is promised to a blocked client.
#[inline(always)]
pub(super) fn not_promised<'f>(
    session: &Session,
    w: &Worker,
    commands: impl IntoIterator<Item = (&'static CommandEntry, Frame<'f>)>,
) -> Checked {
    let promises = &w.engine.blocking.promises;
    if w.router.is_none() || !promises.exist() {
        return Ok(());
    }
    let delays = commands
        .into_iter()
        .filter_map(|(entry, frame)| promises.delay_ms(session.db, entry, &frame, w.steady_ms));
    delays
        .max()
        .map_or(Ok(()), |ms| Err(Denial::Wait(WaitReason::Release.at_most(ms))))
}

/// Like [`not_promised`], for a command of a script that can still start again.
#[inline(always)]
pub(super) fn call_not_promised(
    session: &Session,
    script: &ScriptState,
    w: &Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
) -> Checked {
    if w.router.is_some() && script.can_restart(w) {
        not_promised(session, w, [(entry, *frame)])?;
    }
    Ok(())
}

/// Keeps a client blocked while a key of its command is held.
#[inline(always)]
pub(super) fn waiter_not_held(w: &Worker, waiter: &Waiter, frame: &Frame<'_>) -> Checked {
    let transactions = &w.engine.transactions;
    if !transactions.has_holds()
        || w.engine.role.is_replica()
        || transactions.allows_command(Turn::Now(w.command.context().holder), waiter.entry, frame)
    {
        return Ok(());
    }
    let mut needed = Default::default();
    crate::transactions::holds::add_holds_of(&mut needed, waiter.entry, frame);
    transactions.defer_waiters(needed, waiter.own_keys());
    Err(Denial::Wait(WaitReason::Hold.until_woken()))
}

fn turn(w: &Worker) -> Turn {
    w.command
        .context()
        .holder
        .map_or(Turn::Last, |own| Turn::Now(Some(own)))
}

/// Delays a script until the values of its declared keys have been read from disk.
#[inline(always)]
pub(super) fn script_values(
    session: &mut Session,
    w: &Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
) -> Checked {
    if w.engine.cold.tier.has_disk() {
        read_values(session, w, [(entry, *frame)].into_iter(), locked)?;
    }
    Ok(())
}

/// Delays EXEC until its values have been read from disk. If one cannot be read, no command runs.
#[inline(always)]
pub(super) fn queue_values(
    session: &mut Session,
    w: &Worker,
    queue: &[(&'static CommandEntry, OwnedFrame)],
    locked: &Locked<'_>,
) -> Checked {
    read_values(session, w, queued(queue), locked).map_err(|denial| match denial {
        Denial::Error(text) => format!("EXECABORT Transaction discarded because of: {text}").into(),
        Denial::Redirect(_) | Denial::StillHeld | Denial::Wait(_) => denial,
    })
}

/// Checks that this node serves the keys of a script's command, and that they share one slot if required. If the
/// command must wait, the script is undone and waits as a whole.
#[inline(always)]
pub(super) fn script_slot(
    session: &Session,
    script: &mut ScriptState,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
) -> Checked {
    if w.router.is_some() {
        if session.is_standalone {
            let is_served = slots::serves_script_call(session, w, entry, frame, locked);
            return if is_served {
                Ok(())
            } else {
                Err(Redirect::CrossSlot.into())
            };
        }
        let one_slot =
            !script.flags.has(ScriptFlags::COMPAT) && !script.flags.has(ScriptFlags::ALLOW_CROSS_SLOT_KEYS);
        let found = match slots::from_script(session, w, entry, frame, locked) {
            Ok(found) => found,
            Err(Redirect::Wait) if script.can_restart(w) => return Err(Redirect::Wait.into()),
            Err(redirect) => return Err(redirect.script_text(entry.spec.name).into()),
        };
        if one_slot && found.is_some_and(|found| *script.slot.get_or_insert(found) != found) {
            return Err("ERR Script attempted to access keys that do not hash to the same slot".into());
        }
    }
    Ok(())
}

/// Redirects a blocked client whose slot has moved. While the move is still in progress, the client stays blocked.
#[inline(always)]
pub(super) fn waiter_slot(w: &Worker, waiter: &Waiter) -> Checked {
    let Some(routing) = w.engine.routing.get() else {
        return Ok(());
    };
    match waiters::elsewhere(routing, &w.engine.config, waiter) {
        Some(_) if waiter.client.has_flag(flag::STANDALONE) => Err(Redirect::Down.into()),
        Some(text) => Err(text.into()),
        None if waiters::must_wait(routing, &w.engine.write_stops, waiter) => Err(Redirect::Wait.into()),
        None => Ok(()),
    }
}

/// Refuses a client's write if the server has become a read-only replica since the command arrived.
#[inline(always)]
pub(super) fn role(w: &Worker, entry: &CommandEntry) -> Checked {
    deny_if(entry.is(Flags::WRITE) && is_read_only(w), READONLY)
}

/// Checks that this primary still has its lease, the time-limited right to serve its slots.
#[inline(always)]
pub(super) fn lease(w: &Worker, wrote: bool) -> Checked {
    slots::late(w, wrote).map_or(Ok(()), |text| Err(text.into()))
}

#[inline(always)]
fn deny_if(is_denied: bool, text: &'static str) -> Checked {
    if is_denied { Err(text.into()) } else { Ok(()) }
}

/// Returns `true` if the script declares that it may write: it starts with `#!lua` and lacks the `no-writes` flag.
fn declares_writes(script: &ScriptState) -> bool {
    !script.flags.has(ScriptFlags::COMPAT) && !script.flags.has(ScriptFlags::NO_WRITES)
}

/// Returns `true` if the server's role forbids the running command to write. A transaction that has itself made the
/// server a replica may finish, because it was admitted as a whole.
#[inline(always)]
fn is_read_only(w: &Worker) -> bool {
    w.source == Source::Clients && w.engine.is_read_only() && !has_changed_role(w)
}

fn has_changed_role(w: &Worker) -> bool {
    w.command.transaction.as_ref().is_some_and(|t| t.has_changed_role)
}

fn has_enough_replicas(w: &Worker) -> Checked {
    w.engine
        .too_few_replicas()
        .map_or(Ok(()), |text| Err(text.into()))
}

/// Refuses writes from clients after a disk error or a Sentinel failover. Never refuses a write that comes from the AOF
/// or from the primary.
fn accepts_writes(w: &Worker) -> Checked {
    match w.engine.write_refusal() {
        Some(text) if w.source == Source::Clients => Err(Denial::Error(text)),
        Some(_) | None => Ok(()),
    }
}

/// Returns `true` for commands that Redis refuses on a replica's connection. Redis treats monitors as replicas too.
fn uses_keyspace(entry: &CommandEntry) -> bool {
    entry.is(Flags::READONLY)
        || entry.may_replicate()
        || entry.is(Flags::PUBLISHES)
        || observe::runs_script(entry)
}

#[cold]
fn subscriber_text(frame: &Frame<'_>) -> String {
    let name = String::from_utf8_lossy(frame.name()).to_lowercase();
    let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
    format!("ERR Can't execute '{name}': only {allowed} are allowed in this context")
}

#[cold]
fn protected_text(entry: &CommandEntry) -> String {
    let container = entry.spec.name.split('|').next().unwrap_or(entry.spec.name);
    format!(
        "ERR {} command not allowed. If the enable-{container}-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
        container.to_uppercase()
    )
}
