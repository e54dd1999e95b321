//! Routes a session's commands. This module collects a command's keys and passes them to [`crate::routing::route`]. It looks up
//! whether the keys exist only when routing depends on that.
//!
//! A command is first routed before its keys are locked. If the decision may have become outdated while waiting for the
//! locks, the command is routed again. With the locks held, the decision stays valid until the command runs.

use holdfast_cluster_state::state::Route;
use holdfast_commands::key_positions::{KeyRefs, find_keys, needs_all_stripes};
use holdfast_commands::spec::{DatabaseArgs, Flags};
use holdfast_commands::split::used_keys;
use holdfast_resp::Frame;
use holdfast_storage::keyspace::{KeyHash, Keyspace, Locked};

use crate::Engine;
use crate::client::{Waiter, flag};
use crate::locking::keys_of;
use crate::observe::runs_script;
use crate::registry::CommandEntry;
use crate::registry::Run;
use crate::routing::endpoint::ClientNetwork;
use crate::routing::import::Importing;
use crate::routing::route::{ClientMode, Redirect, Routing};
use crate::routing::router::Router;
use crate::routing::waiters;
use crate::session::Session;
use crate::wait::{Wait, WaitReason};
use crate::worker::Worker;

/// The origin of the commands being routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoutedFor {
    Client,
    Transaction,
    Script,
}

/// The error reply used when this primary's lease expires in the middle of a write. The write may still take effect, so
/// a retry could apply it twice. The code is ERR because clients do not retry such errors automatically.
pub const LATE: &str =
    "ERR The lease of this node expired while the command ran. The command may or may not have taken effect";

/// Allows the current script to finish even if the cluster state changes while the script runs. Called as soon as a
/// script or transaction holds its locks. The permission is not given if the cluster is already down, or if any slot is
/// paused for writes.
///
/// Finishing is safe for two reasons. A change to the cluster takes effect only after the script releases its locks.
/// The lease is also checked again when the script ends (see [`late`]).
pub fn mark_admitted(w: &mut Worker) {
    if let Some(router) = &mut w.router {
        let is_ok = router.routing.is_ok(&w.engine.config, router.reader.view());
        router.is_admitted = is_ok && !w.engine.write_stops.has_handoff();
    }
}

/// Returns an error reply if this primary's slot lease expired while the command ran, because any node may then have
/// taken over the slot. The keys must still be locked.
///
/// A role lease that expires meanwhile is harmless. A read takes effect at the time of its admission, and the reply to a
/// write waits for the in-sync replicas, which are the only nodes that can have taken over. A planned failover ends the
/// slot lease too. That is harmless, because it has closed the log, so only reads still run.
pub fn late(w: &Worker, writes: bool) -> Option<&'static str> {
    let router = w.router.as_ref()?;
    if !router.reader.seen().is_primary() || router.routing.plane().has_slot_lease() {
        return None;
    }
    if w.engine.write_stops.is_closed_for_cluster_failover() {
        return None;
    }
    if writes {
        return Some(LATE);
    }
    let reads = w.engine.config.cluster_allow_reads_when_down();
    (!reads).then_some("CLUSTERDOWN The cluster is down")
}

/// Returns `true` if this node's view shows that the slot is migrating here. The view can lag, so the migration may
/// already have finished.
pub fn is_migrating_here(w: &mut Worker, slot: u16) -> bool {
    let Some(router) = &mut w.router else {
        return false;
    };
    let cluster = &router.routing;
    let view = router.reader.view();
    let is_marked = || matches!(view.route(slot), Route::Elsewhere { importing: true, .. });
    let migrates = || {
        cluster
            .incoming_slots()
            .is_some_and(|incoming_slots| incoming_slots.contains(slot))
    };
    view.is_primary() && (is_marked() || migrates())
}

/// Returns `true` if this node lags behind the committed cluster state. It may then not know a slot's current owner.
pub fn is_behind(w: &Worker) -> bool {
    let cluster = w.engine.routing.get();
    cluster.is_some_and(|cluster| cluster.plane().is_behind())
}

/// Returns how a command waits after [`Redirect::Wait`]. The wait has a timeout, because a lease expires without an event.
#[cold]
pub fn wait_for_cluster(engine: &Engine) -> Wait {
    let cluster = engine.routing.get();
    Wait {
        reason: WaitReason::Cluster,
        timeout_ms: cluster.map(|cluster| cluster.time_until_down_ms(&engine.config)),
    }
}

/// Keyspace access for routing decisions that depend on whether a key exists.
struct KeyLookup<'l, 'k> {
    keyspace: &'l Keyspace,
    locked: Option<&'l Locked<'k>>,
    db: u32,
    now_ms: i64,
}

impl KeyLookup<'_, '_> {
    /// Returns `true` if the key exists or is being sent by MIGRATE.
    ///
    /// During MIGRATE, this node stays responsible for the key even if the key is deleted here, because the target may
    /// still have a copy.
    ///
    /// If a script holds the stripe's lock, this function assumes that the key exists. The caller checks again after
    /// acquiring the lock.
    fn exists(&self, key: &[u8], hash: KeyHash) -> bool {
        let stripe = self.keyspace.stripe_of(hash.slot);
        let live = |locked: &Locked<'_>| {
            let stripe = locked.stripe_ref(stripe);
            let table = &stripe.dbs[self.db as usize].table;
            let is_live = |at| table.get(at).expire_at_ms().is_none_or(|at| at > self.now_ms);
            table.find(hash.hash, key).is_some_and(is_live) || stripe.in_transit(self.db, key)
        };
        match self.locked {
            Some(locked) if locked.holds(stripe) => live(locked),
            // The caller has not locked the key's stripe, so assume that the key exists. If the command accesses the
            // key, the command is routed again with that stripe locked.
            Some(_) => true,
            None => self
                .keyspace
                .try_lock_one(stripe)
                .is_none_or(|locked| live(&locked)),
        }
    }
}

impl Session {
    /// Returns `true` if this client sees the keys of other nodes too.
    #[inline]
    pub(crate) fn sees_other_nodes(&self, w: &mut Worker) -> bool {
        self.is_standalone
            && w.router.as_mut().is_some_and(|router| {
                // A request can still reach a node that has given all its slots to the only owner.
                let view = router.view();
                !view.has_one_owner() || !view.group_owns(0)
            })
    }

    fn client_mode(&self) -> ClientMode {
        ClientMode {
            asking: self.asking,
            readonly: self.readonly,
            network: ClientNetwork::of(&self.client),
        }
    }
}

/// Verifies that the command may run on this node. `hash` is the key's hash for a single-key command, and
/// `None` otherwise. Called only in cluster mode.
///
/// # Errors
/// Returns the redirect for the client, or the reason no node can serve the command.
pub fn command(
    session: &Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    hash: Option<KeyHash>,
) -> Result<(), Redirect> {
    if entry.spec.keys.is_empty() {
        show_imported_keys(&w.engine, entry);
        if entry.is(Flags::RUNS_QUEUE) {
            return transaction(session, w, None);
        }
        return keyless_command(session, w, entry);
    }
    let commands = std::iter::once((entry, *frame));
    decide(session, w, None, commands, hash, RoutedFor::Client).map(drop)
}

/// Lets a command such as KEYS or SCAN see the slots of a migration that has just finished. This node serves those
/// slots as soon as its view changes, which can be before the `cluster` crate has reacted to the change.
fn show_imported_keys(engine: &Engine, entry: &CommandEntry) {
    let hidden = &engine.keyspace.hidden;
    if !hidden.is_empty()
        && (entry.is(Flags::READONLY) || entry.is(Flags::RUNS_QUEUE))
        && let Some(routing) = engine.routing.get()
    {
        routing.update_hidden(hidden);
    }
}

/// Routes a command that has no keys. Some such commands, like FLUSHALL, modify all slots. They must wait while any
/// slot is being handed over to another node.
fn keyless_command(session: &Session, w: &mut Worker, entry: &CommandEntry) -> Result<(), Redirect> {
    if entry.is(Flags::WRITE)
        && entry.uses_all_keys()
        && session.multi.is_none()
        && session.sees_other_nodes(w)
    {
        return Err(Redirect::CrossSlot);
    }
    match w.engine.write_stops.blocks_keyless(entry) {
        true => Err(Redirect::Wait),
        false => keyless_write(w, entry),
    }
}

/// Delays or refuses a write without keys on an unconfirmed primary. Once logged, it would make an empty AOF look like the
/// newest data.
fn keyless_write(w: &Worker, entry: &CommandEntry) -> Result<(), Redirect> {
    let is_keyless_write = entry.is(Flags::WRITE) && entry.spec.keys.is_empty();
    let Some(router) = w.router.as_ref().filter(|_| is_keyless_write) else {
        return Ok(());
    };
    let view = router.routing.view();
    if !router.routing.is_unconfirmed(&view) {
        return Ok(());
    }
    match router.routing.rules(&w.engine.config, &view).wait {
        true => Err(Redirect::Wait),
        false => Err(Redirect::Down),
    }
}

/// Repeats the routing check with the command's keys locked.
///
/// # Errors
/// Returns the same errors as [`command`].
pub fn locked_command(
    session: &Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
) -> Result<(), Redirect> {
    keyless_command(session, w, entry)?;
    let commands = std::iter::once((entry, *frame));
    decide(session, w, Some(locked), commands, None, RoutedFor::Client).map(drop)
}

/// Verifies that this node may run all commands that the session has queued since MULTI.
///
/// # Errors
/// Returns the same errors as [`command`].
pub fn transaction(session: &Session, w: &mut Worker, locked: Option<&Locked<'_>>) -> Result<(), Redirect> {
    let Some(multi) = &session.multi else {
        return Ok(());
    };
    if multi.aborted {
        return Ok(());
    }
    queue(session, w, &multi.queue, locked)
}

/// Verifies that this node may run all commands in `queue` as one transaction.
///
/// # Errors
/// Returns the same errors as [`command`].
pub fn queue(
    session: &Session,
    w: &mut Worker,
    queue: &[(&'static CommandEntry, holdfast_resp::OwnedFrame)],
    locked: Option<&Locked<'_>>,
) -> Result<(), Redirect> {
    if w.router.is_none() {
        return Ok(());
    }
    let is_undoable = can_undo(queue);
    for (entry, _) in queue {
        if (entry.uses_all_keys() || (runs_script(entry) && !is_undoable)) && session.sees_other_nodes(w) {
            return Err(Redirect::CrossSlot);
        }
        keyless_command(session, w, entry)?;
    }
    let commands = queue
        .iter()
        .filter(|(entry, _)| !entry.spec.keys.is_empty())
        .filter_map(|(entry, owned)| Some((*entry, owned.frame()?)));
    let decided = decide(session, w, locked, commands, None, RoutedFor::Transaction);
    // `decide` looks for the keys of an open slot only in the selected database.
    let selects = |(entry, _): &(&CommandEntry, _)| matches!(entry.spec.databases, DatabaseArgs::Named);
    let is_open = w.router.as_ref().is_some_and(|router| router.open);
    if is_open && session.is_standalone && queue.iter().any(selects) {
        return Err(Redirect::CrossSlot);
    }
    decided?;
    for (entry, _) in queue.iter().filter(|(entry, _)| runs_script(entry)) {
        queued_script(w, entry.may_replicate())?;
    }
    Ok(())
}

/// Delays a transaction while a command of its script might have to wait for the lease, a promotion or a write stop. A
/// script may use any slot, and cannot wait in the middle of a transaction.
fn queued_script(w: &mut Worker, writes: bool) -> Result<(), Redirect> {
    let Some(router) = &mut w.router else {
        return Ok(());
    };
    let (engine, view) = (&w.engine, router.reader.seen());
    let rules = router.routing.rules(&engine.config, view);
    let is_stopped = engine.write_stops.may_lose_writes();
    let awaits_lease = rules.wait && (writes || !rules.reads_when_down);
    let awaits_promotion = engine.role.is_replica() && view.is_primary();
    if awaits_lease || awaits_promotion || (writes && is_stopped) {
        return Err(Redirect::Wait);
    }
    // The lease may have arrived, or a handoff ended, since `mark_admitted`.
    router.is_admitted |= !rules.down && !is_stopped;
    Ok(())
}

/// Returns `true` if a transaction has a script that may use keys of other nodes. It first runs here, and is undone if that
/// script meets such a key or a held one.
pub fn is_tentative(
    session: &Session,
    w: &mut Worker,
    queue: &[(&'static CommandEntry, holdfast_resp::OwnedFrame)],
) -> bool {
    if !session.is_standalone || !queue.iter().any(|(entry, _)| runs_script(entry)) || !can_undo(queue) {
        return false;
    }
    // The answer must not turn from `true` to `false` with the view.
    if session.sees_other_nodes(w) {
        w.engine.transactions.note_use();
    }
    w.engine.transactions.is_used()
}

fn can_undo(queue: &[(&'static CommandEntry, holdfast_resp::OwnedFrame)]) -> bool {
    queue.iter().all(|(entry, _)| {
        (matches!(entry.run, Run::Data(_)) && !entry.uses_all_keys())
            || runs_script(entry)
            || entry.is(Flags::PUBLISHES)
    })
}

/// Verifies that a script may run this command on this node. Returns the slot of its keys, if it has any.
///
/// # Errors
/// Returns the same errors as [`command`].
pub fn from_script(
    session: &Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
) -> Result<Option<u16>, Redirect> {
    if entry.spec.keys.is_empty() {
        show_imported_keys(&w.engine, entry);
        let is_admitted = w.router.as_ref().is_some_and(|router| router.is_admitted);
        if !is_admitted && w.engine.write_stops.blocks_keyless(entry) {
            return Err(Redirect::Wait);
        }
        return keyless_write(w, entry).map(|()| None);
    }
    let commands = std::iter::once((entry, *frame));
    decide(session, w, Some(locked), commands, None, RoutedFor::Script)
}

/// Returns `true` if a script of the standalone port may run this command on this node.
pub fn serves_script_call(
    session: &Session,
    w: &mut Worker,
    entry: &'static CommandEntry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
) -> bool {
    let needs_other_nodes = entry.uses_all_keys() && session.sees_other_nodes(w);
    !needs_other_nodes && from_script(session, w, entry, frame, locked).is_ok()
}

/// Routes the command of a blocked client again if its slot is migrating, because some of its keys may have left since.
///
/// # Errors
/// Returns the redirect that a new command would get.
pub fn waiter(w: &Worker, waiter: &Waiter, frame: &Frame<'_>, locked: &Locked<'_>) -> Result<(), Redirect> {
    let engine = &w.engine;
    let Some(cluster) = engine.routing.get() else {
        return Ok(());
    };
    let view = cluster.view();
    if !waiters::is_migrating(&view, waiter) {
        return Ok(());
    }
    let key_lookup = KeyLookup {
        keyspace: &engine.keyspace,
        locked: Some(locked),
        db: waiter.db,
        now_ms: w.now_ms,
    };
    let mut routing = Routing::new(&view);
    routing.command(waiter.entry, false);
    for key in keys_of(waiter.entry, frame) {
        let hash = engine.keyspace.hash(key);
        routing.add(key, hash.slot, || key_lookup.exists(key, hash))?;
    }
    let client_mode = ClientMode {
        asking: false,
        readonly: waiter.client.has_flag(flag::READONLY),
        network: ClientNetwork::of(&waiter.client),
    };
    let mut rules = cluster.rules(&engine.config, &view);
    rules.down = false; // an earlier check covers that
    routing.decide(client_mode, &rules)
}

fn decide<'f>(
    session: &Session,
    w: &mut Worker,
    locked: Option<&Locked<'_>>,
    commands: impl Iterator<Item = (&'static CommandEntry, Frame<'f>)>,
    known: Option<KeyHash>,
    by: RoutedFor,
) -> Result<Option<u16>, Redirect> {
    let engine = &session.engine;
    let Some(router) = &mut w.router else {
        return Ok(None);
    };
    let key_lookup = KeyLookup {
        keyspace: &engine.keyspace,
        locked,
        db: session.db,
        now_ms: w.now_ms,
    };
    let Router {
        reader,
        routing: cluster,
        open,
        is_admitted,
    } = router;
    if let Some(importing) = &session.importing {
        // The import could end while the command waits for its locks. Setting `open` makes the caller repeat this check
        // once the keys are locked.
        *open = true;
        return import(engine, importing, commands).map(|()| None);
    }
    *open = false;
    let ignores_changes = by == RoutedFor::Script && *is_admitted;
    if !ignores_changes {
        reader.view();
    }
    // Borrow the cluster view. Cloning its `Arc` would make all threads contend for the reference count.
    let view = reader.seen();
    let mut routing = Routing::new(view);
    routing.may_cross_slots = session.is_standalone;
    let (stops, mut writes, mut is_handed_off) = (&engine.write_stops, false, false);
    for (entry, frame) in commands {
        writes |= entry.may_replicate();
        routing.command(entry, by == RoutedFor::Transaction);
        if session.is_standalone && needs_all_stripes(entry.spec, &frame) && !view.has_one_owner() {
            return Err(Redirect::CrossSlot);
        }
        let mut keys = KeyRefs::new();
        // Ignore malformed arguments here, because the command's handler reports them.
        let _malformed = find_keys(entry.spec, &frame, &mut keys);
        for key in keys {
            let key: &'f [u8] = frame.arg(key.index as usize);
            let hash = known.unwrap_or_else(|| engine.keyspace.hash(key));
            is_handed_off |= stops.has_handoff() && stops.would_lose(hash.slot);
            routing.add(key, hash.slot, || key_lookup.exists(key, hash))?;
        }
        // The lookup covers only the selected database. A request for another one waits until the slot is closed.
        if session.is_standalone && routing.depends_on_keys() {
            let keys = used_keys(entry.spec, &frame, session.db, engine.keyspace.databases());
            if keys.iter().any(|key| key.db != session.db) {
                return Err(Redirect::CrossSlot);
            }
        }
    }
    if session.is_standalone && by == RoutedFor::Transaction {
        for (db, key) in session.watching.keys.keys() {
            let (hash, key_lookup) = (
                engine.keyspace.hash(key),
                KeyLookup {
                    db: *db,
                    ..key_lookup
                },
            );
            routing.add(key, hash.slot, || key_lookup.exists(key, hash))?;
        }
    }
    *open = routing.depends_on_keys();
    let mut rules = cluster.rules(&engine.config, view);
    rules.down &= !ignores_changes;
    if let Err(redirect) = routing.decide(session.client_mode(), &rules) {
        if matches!(redirect, Redirect::Ask(..)) {
            // Delay the ASK reply until the replicas have all writes so far, including the deletion of the migrated
            // key. Otherwise a failover could bring the key back after the client was redirected.
            w.record_read_dependency(engine.log.last_change_offset());
        }
        return Err(redirect);
    }
    // A write may have passed the check for a pause before it waited for its locks.
    if writes && locked.is_some() && stops.is_log_closed() {
        return Err(Redirect::Wait);
    }
    // Delay commands on the new primary from the time its promotion is committed until it stops running as a replica.
    // Reads wait too, because it may still be applying acknowledged writes.
    if engine.role.is_replica()
        && view.is_primary()
        && (writes || (routing.slot().is_some() && !ignores_changes))
    {
        return Err(Redirect::Wait);
    }
    if writes && is_handed_off && !ignores_changes {
        return Err(Redirect::Wait);
    }
    Ok(routing.slot())
}

/// Checks commands that arrive as part of a slot migration. The import must still be active, and every key must be in a
/// slot that is being imported.
fn import<'f>(
    engine: &Engine,
    importing: &Importing,
    commands: impl Iterator<Item = (&'static CommandEntry, Frame<'f>)>,
) -> Result<(), Redirect> {
    for (entry, frame) in commands {
        let mut keys = KeyRefs::new();
        let _malformed = find_keys(entry.spec, &frame, &mut keys);
        for key in keys {
            let slot = engine.keyspace.hash(frame.arg(key.index as usize)).slot;
            if !importing.may_change(slot) {
                return Err(Redirect::NotImported(slot));
            }
        }
    }
    Ok(())
}
