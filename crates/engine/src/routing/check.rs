//! The routing of a session's commands: collects their keys, looks at the data where that matters, and asks
//! [`super::route`]. First without locks, before anything else is known of the command; then, where the answer may have
//! changed meanwhile, once more with its keys locked, so that the decision and the command are one.

use std::sync::Arc;

use holdfast_commands::key_positions::{KeyRefs, find_keys};
use holdfast_commands::spec::Flags;
use holdfast_config::Param;
use holdfast_consensus::state::Route;
use holdfast_resp::Frame;
use holdfast_storage::keyspace::{KeyHash, Keyspace, Locked};

use super::import::Importing;
use super::route::{Asker, Redirect, Routing};
use super::router::Router;
use crate::Engine;
use crate::client::flag;
use crate::registry::{Entry, KeyPlan};
use crate::session::Session;
use crate::worker::Worker;

/// Who runs the commands that are decided about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Client,
    Transaction,
    Script,
}

/// The reply to a write that had begun under the lease and ended after it. Not one that clients send again by themselves:
/// if no other node takes over, the write counts.
pub const LATE: &str =
    "ERR The lease of this node ended while the command ran. Whether it counts is not known";

/// Notes, as soon as a script or a transaction has its locks, whether its scripts may come to their end whatever begins
/// meanwhile: half of one would be worse. Slots are handed over, and a new view is in force, only after these locks are
/// released; whether the lease has lasted is looked at then ([`late`]).
pub fn let_in(w: &mut Worker) {
    let engine = &w.engine;
    if let (Some(router), Some(cluster)) = (&mut w.router, engine.routing.get()) {
        let is_ok = cluster.is_ok(&engine.config, router.reader.view());
        router.is_let_in = is_ok && !router.handoff.is_on();
    }
}

/// What a command may be answered that ran with its keys locked, which they still are: None if its reply stands. A thread
/// that was stopped in the middle may wake up when another node serves the slot already.
pub fn late(w: &Worker, writes: bool) -> Option<&'static str> {
    let router = w.router.as_ref()?;
    if router.holds_lease(&w.engine) {
        return None;
    }
    if writes {
        return Some(LATE);
    }
    let reads = w.engine.config.flag(Param::ClusterAllowReadsWhenDown);
    (!reads).then_some("CLUSTERDOWN The cluster is down")
}

/// Whether the slot is another node's, as far as this one knows, and travels here. Its former owner may have heard before
/// this one that it has arrived.
pub fn is_coming(w: &mut Worker, slot: u16) -> bool {
    let engine = &w.engine;
    let (Some(router), Some(cluster)) = (&mut w.router, engine.routing.get()) else {
        return false;
    };
    let view = router.reader.view();
    let is_marked = || matches!(view.route(slot), Route::Elsewhere { importing: true, .. });
    let migrates = || cluster.coming().is_some_and(|coming| coming.contains(slot));
    view.is_primary() && (is_marked() || migrates())
}

/// Returns `true` if this node may not know the owner of a slot yet, because its state is older than what others have agreed on.
pub fn is_behind(w: &Worker) -> bool {
    let cluster = w.engine.routing.get();
    cluster.is_some_and(|cluster| cluster.plane().is_behind())
}

/// What is known of keys beside the view.
struct Look<'l, 'k> {
    keyspace: &'l Keyspace,
    locked: Option<&'l Locked<'k>>,
    db: u32,
    now_ms: i64,
}

impl Look<'_, '_> {
    /// Whether the key is there, or MIGRATE is sending it: as long as it does, this node answers for the key, even if it has been
    /// deleted here, as the target may have it still. A shard that a script keeps locked is taken to have it: who asks will
    /// look again when he has the lock himself.
    fn exists(&self, key: &[u8], hash: KeyHash) -> bool {
        let shard = self.keyspace.shard_of(hash.slot);
        let live = |locked: &Locked<'_>| {
            let shard = locked.look(shard);
            let table = &shard.dbs[self.db as usize].table;
            let is_live = |at| table.get(at).expire_at_ms().is_none_or(|at| at > self.now_ms);
            table.find(hash.hash, key).is_some_and(is_live) || shard.travels(self.db, key)
        };
        match self.locked {
            Some(locked) if locked.holds(shard) => live(locked),
            // A channel's name, which is no key; or who asks gets the lock later, and looks again.
            Some(_) => true,
            None => self
                .keyspace
                .try_lock_one(shard)
                .is_none_or(|locked| live(&locked)),
        }
    }
}

impl Session {
    fn asker(&self) -> Asker {
        Asker {
            asking: self.asking,
            readonly: self.readonly,
            tls: self.client.has_flag(flag::TLS),
        }
    }
}

/// May the command run here? `hash`: of its only key, if it has been computed; it is filled in if not. Asked in cluster
/// mode only.
///
/// # Errors
/// Where the client has to go, or why nobody serves it.
pub fn command(
    session: &Session,
    w: &mut Worker,
    entry: &'static Entry,
    frame: &Frame<'_>,
    hash: &mut Option<KeyHash>,
) -> Result<(), Redirect> {
    if entry.spec.keys.is_empty() {
        if entry.spec.name == "exec" {
            return transaction(session, w, None);
        }
        return unkeyed(w, entry);
    }
    if let KeyPlan::One(at) = entry.keys
        && hash.is_none()
    {
        *hash = frame
            .get(usize::from(at))
            .map(|key| session.engine.keyspace.hash(key));
    }
    let commands = std::iter::once((entry, *frame));
    decide(session, w, None, commands, *hash, By::Client).map(drop)
}

/// A command without keys that changes all slots waits while some are handed over.
fn unkeyed(w: &Worker, entry: &Entry) -> Result<(), Redirect> {
    match &w.router {
        Some(router) if router.handoff.holds_unkeyed(entry) => Err(Redirect::Wait),
        Some(_) | None => Ok(()),
    }
}

/// The same once more with the command's keys locked.
///
/// # Errors
/// As [`command`].
pub fn locked_command(
    session: &Session,
    w: &mut Worker,
    entry: &'static Entry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
) -> Result<(), Redirect> {
    unkeyed(w, entry)?;
    let commands = std::iter::once((entry, *frame));
    decide(session, w, Some(locked), commands, None, By::Client).map(drop)
}

/// May all queued commands of the session run here?
///
/// # Errors
/// As [`command`].
pub fn transaction(session: &Session, w: &mut Worker, locked: Option<&Locked<'_>>) -> Result<(), Redirect> {
    let Some(multi) = &session.multi else {
        return Ok(());
    };
    if multi.aborted {
        return Ok(());
    }
    queue(session, w, &multi.queue, locked)
}

/// May these commands of a transaction run here?
///
/// # Errors
/// As [`command`].
pub fn queue(
    session: &Session,
    w: &mut Worker,
    queue: &[(&'static Entry, holdfast_resp::OwnedFrame)],
    locked: Option<&Locked<'_>>,
) -> Result<(), Redirect> {
    if w.router.is_none() {
        return Ok(());
    }
    for (entry, _) in queue {
        unkeyed(w, entry)?;
    }
    let commands = queue
        .iter()
        .filter(|(entry, _)| !entry.spec.keys.is_empty())
        .filter_map(|(entry, owned)| Some((*entry, owned.frame()?)));
    decide(session, w, locked, commands, None, By::Transaction).map(drop)
}

/// May a script run this command? `slot`: of the keys that it has used so far, if all must be in one.
///
/// # Errors
/// The text of the script's error.
pub fn from_script(
    session: &Session,
    w: &mut Worker,
    entry: &'static Entry,
    frame: &Frame<'_>,
    locked: &Locked<'_>,
    slot: Option<&mut Option<u16>>,
) -> Result<(), &'static str> {
    if entry.spec.keys.is_empty() {
        return Ok(());
    }
    let commands = std::iter::once((entry, *frame));
    let found = decide(session, w, Some(locked), commands, None, By::Script)
        .map_err(|redirect| redirect.script_text())?;
    if let (Some(slot), Some(found)) = (slot, found)
        && *slot.get_or_insert(found) != found
    {
        return Err("ERR Script attempted to access keys that do not hash to the same slot");
    }
    Ok(())
}

fn decide<'f>(
    session: &Session,
    w: &mut Worker,
    locked: Option<&Locked<'_>>,
    commands: impl Iterator<Item = (&'static Entry, Frame<'f>)>,
    known: Option<KeyHash>,
    by: By,
) -> Result<Option<u16>, Redirect> {
    let engine = &session.engine;
    let (Some(router), Some(cluster)) = (&mut w.router, engine.routing.get()) else {
        return Ok(None);
    };
    let look = Look {
        keyspace: &engine.keyspace,
        locked,
        db: session.db,
        now_ms: w.now_ms,
    };
    let Router {
        reader,
        handoff,
        open,
        is_let_in,
    } = router;
    if let Some(importing) = &session.importing {
        // Whether it may go on is certain under the locks only.
        *open = true;
        return import(engine, importing, commands).map(|()| None);
    }
    *open = false;
    let goes_on = by == By::Script && *is_let_in;
    let view = Arc::clone(if goes_on { reader.seen() } else { reader.view() });
    let mut routing = Routing::new(&view);
    let mut writes = false;
    for (entry, frame) in commands {
        writes |= entry.spec.flags.any(Flags::WRITE.or(Flags::MAY_REPLICATE));
        routing.command(entry, by == By::Transaction);
        let mut keys = KeyRefs::new();
        // Arguments that do not fit are answered by the handler.
        let _misfit = find_keys(entry.spec, &frame, &mut keys);
        for key in keys {
            let key: &'f [u8] = frame.arg(key.index as usize);
            let hash = known.unwrap_or_else(|| engine.keyspace.hash(key));
            routing.add(key, hash.slot, || look.exists(key, hash))?;
        }
    }
    *open = routing.depends_on_keys();
    let mut rules = cluster.rules(&engine.config, &view);
    rules.down &= !goes_on;
    routing.decide(session.asker(), &rules)?;
    // Past the door when writes were held back there; or promoted, and about to take up its role.
    let is_changing =
        || (locked.is_some() && cluster.is_sealed()) || (view.is_primary() && engine.role.is_replica());
    if writes && is_changing() {
        return Err(Redirect::Wait);
    }
    match routing.slot() {
        Some(slot) if writes && !goes_on && handoff.holds(slot) => Err(Redirect::Wait),
        slot => Ok(slot),
    }
}

/// May the session of a migration run these commands? Only for its slots, and while it has not come to its end.
fn import<'f>(
    engine: &Engine,
    importing: &Importing,
    commands: impl Iterator<Item = (&'static Entry, Frame<'f>)>,
) -> Result<(), Redirect> {
    for (entry, frame) in commands {
        let mut keys = KeyRefs::new();
        let _misfit = find_keys(entry.spec, &frame, &mut keys);
        for key in keys {
            let slot = engine.keyspace.hash(frame.arg(key.index as usize)).slot;
            if !importing.may_change(slot) {
                return Err(Redirect::NotImported(slot));
            }
        }
    }
    Ok(())
}
