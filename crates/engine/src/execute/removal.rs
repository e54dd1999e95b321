//! Removes keys on the server's own behalf: by expiry, by eviction, or for a job such as MIGRATE.
//!
//! Such a removal does not pass admission, which keeps commands away from the keys that a transaction over nodes holds.
//! The functions therefore take a [`Removable`] instead of a name.
//!
//! Must not know: sessions, when a removal is due.

use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_resp::OwnedFrame;
use holdfast_storage::data::Data;
use holdfast_storage::evict::{EvictionRules, NoVictim};
use holdfast_storage::keyspace::{KeyHash, Locked};

use super::{Change, ChangeKind, react};
use crate::observe::latency::LatencyEvent;
use crate::worker::{Source, Worker};
use crate::{Engine, blocking};

/// The name of a key that no transaction over nodes depends on, for as long as its stripe stays locked.
#[derive(Clone, Copy, Debug)]
pub struct Removable<'a>(&'a [u8]);

impl<'a> Removable<'a> {
    /// Returns `None` if the key is held. Its stripe must be among `locked`.
    pub fn check(engine: &Engine, locked: &Locked<'_>, key: &'a [u8]) -> Option<Self> {
        debug_assert!(locked.holds(engine.keyspace.stripe_of(engine.keyspace.hash(key).slot)));
        (!engine.transactions.is_held(key)).then_some(Self(key))
    }

    /// For a key of a slot that is being emptied. This node must not serve the slot, or have checked that it has no holds.
    pub fn in_dropped_slot(key: &'a [u8]) -> Self {
        Self(key)
    }

    /// Returns the name.
    pub fn name(self) -> &'a [u8] {
        self.0
    }

    /// Like [`Self::check`]. The source of a slot migration decides when the keys that are being imported expire.
    fn by_expiry(engine: &Engine, locked: &Locked<'_>, key: &'a [u8]) -> Option<Self> {
        Self::check(engine, locked, key).filter(|_| !engine.keyspace.hidden.has(key))
    }
}

/// Deletes keys, and logs one DEL. Their stripes must be locked. Wakes the clients that are blocked on them, because the
/// keys may have moved to another node.
pub fn delete_keys(w: &mut Worker, db: u32, keys: &[Removable<'_>], locked: &mut Locked<'_>) {
    let change = Change::begin(w, ChangeKind::Write);
    let awaited = keys
        .iter()
        .filter(|key| blocking::count_waiters(locked, db, key.0) > 0);
    w.command
        .effects
        .ready
        .extend(awaited.map(|key| (db, key.0.into())));
    let mut data = w.data(locked, db);
    let gone = keys.iter().map(|key| key.0).filter(|key| data.delete(key));
    let command = OwnedFrame::from_args([&b"DEL"[..]].into_iter().chain(gone).collect::<Vec<_>>());
    let frame = command.frame().expect("the command has a name");
    w.command.propagation.clear();
    change.commit_command(w, locked, db, Args::new(&frame));
}

/// The result of choosing a key for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// The key is gone.
    Done,
    /// The key stays, because a transaction over nodes holds it.
    Held,
}

/// Evicts the key that the policy chooses. The caller must hold no locks.
///
/// # Errors
/// Fails if no key was chosen, or on a replica that ignores `maxmemory`.
pub fn evict(w: &mut Worker) -> Result<Eviction, NoVictim> {
    let engine = w.engine_handle();
    let rules = EvictionRules {
        policy: w.settings.policy,
        samples: engine.config.maxmemory_samples(),
        lfu_decay_minutes: w.settings.access.lfu_decay_minutes,
        now_ms: w.steady_ms,
        spares_disk: engine.eviction_spares_disk(),
    };
    let (mut locked, victim) = w.evictor.choose(&engine.keyspace, rules, &mut w.rng)?;
    // Check the role under the stripe lock, where it cannot change. The server may have just become a replica, and a
    // replica would not log the eviction.
    if engine.ignores_maxmemory() {
        return Err(NoVictim::TryLater);
    }
    if Removable::check(&engine, &locked, victim.key(&locked)).is_none() {
        return Ok(Eviction::Held);
    }
    let began = engine.observe.begin_event(&engine.config);
    let change = Change::begin(w, ChangeKind::Cleanup);
    w.data(&mut locked, 0).evict(victim);
    change.commit(w, &mut locked);
    drop(locked);
    if !engine.config.lazyfree_lazy_eviction() {
        w.command.effects.garbage.clear();
    }
    react(w);
    engine
        .observe
        .end_event(LatencyEvent::EvictionDel, began, w.now_ms);
    Ok(Eviction::Done)
}

/// Returns `false` while expired keys and fields must be kept: on a replica, in import mode, during a load, or while
/// clients are paused.
pub fn may_expire(w: &Worker) -> bool {
    !w.settings.import_mode && !w.engine.role.is_replica() && !w.engine.is_frozen_at(w.steady_ms)
}

/// Removes a key if it has expired, unless clients are paused. The caller must hold no locks.
pub fn expire(w: &mut Worker, db: u32, key: &[u8]) {
    if !may_expire(w) {
        return;
    }
    let began = w.engine.observe.begin_event(&w.engine.config);
    remove_one(w, db, key, |data, key| {
        data.expire_if_due(key);
        true
    });
    w.engine
        .observe
        .end_event(LatencyEvent::ExpireDel, began, w.now_ms);
}

/// Removes up to [`EXPIRE_BATCH`] expired keys from one chunk of a stripe's hash table. The caller must hold no locks.
pub fn expire_chunk(w: &mut Worker, db: u32, stripe: u16, chunk: usize) -> ChunkState {
    let engine = w.engine_handle();
    let mut locked = engine.keyspace.lock_for_step(stripe);
    // Call `may_expire` while the stripe is locked. A role change needs all stripe locks, so the server cannot become a
    // replica between this check and the removal of the keys.
    if !may_expire(w) {
        return ChunkState::Missing;
    }
    let table = &mut locked.stripe(stripe).dbs[db as usize].table;
    if chunk >= table.chunk_count() {
        return ChunkState::Missing;
    }
    let mut due = Vec::new();
    let complete = table.expired_in_chunk(chunk, w.now_ms, EXPIRE_BATCH, &mut due);
    due.retain(|key| Removable::by_expiry(&engine, &locked, key).is_some());
    let removes = !due.is_empty();
    if removes {
        let began = engine.observe.begin_event(&engine.config);
        let change = Change::begin(w, ChangeKind::Cleanup);
        let mut data = w.data(&mut locked, db);
        due.iter().for_each(|key| data.expire_if_due(key));
        change.finish(w, locked);
        engine.observe.end_event(LatencyEvent::ExpireDel, began, w.now_ms);
    }
    if complete || !removes {
        ChunkState::Clean
    } else {
        ChunkState::HasMore
    }
}

/// Maximum number of keys that [`expire_chunk`] removes while holding the stripe's lock.
const EXPIRE_BATCH: usize = 64;

/// The result of [`expire_chunk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkState {
    /// The chunk was not scanned, because there is no such chunk or because the server must not expire keys right now.
    Missing,
    /// The chunk has no more expired keys that can be removed.
    Clean,
    /// There are more expired keys.
    HasMore,
}

/// Removes expired keys from the hash table bucket that a command is about to write to. This lets expiry keep up with
/// clients that create many short-lived keys. The command has already locked the stripe.
#[cold]
pub(super) fn expire_in_bucket(w: &mut Worker, db: u32, hash: KeyHash, locked: &mut Locked<'_>) {
    // Do not expire unrelated keys during a transaction, because the transaction must log only its own changes.
    if w.source != Source::Clients
        || w.command.context().imports_slots
        || w.command.transaction.is_some()
        || !w.engine.debug.active_expire.load(Ordering::Relaxed)
        || !may_expire(w)
        || w.engine.transactions.has_holds_near(hash.slot)
    {
        return;
    }
    let change = Change::begin(w, ChangeKind::Cleanup);
    w.data(locked, db).expire_in_bucket(hash);
    change.commit(w, locked);
}

/// Removes some expired elements of a hash or set, unless clients are paused. Returns `true` if more remain. The caller
/// must hold no locks.
pub fn expire_fields(w: &mut Worker, db: u32, key: &[u8]) -> bool {
    may_expire(w) && remove_one(w, db, key, |data, key| data.expire_fields_if_due(key))
}

fn remove_one(
    w: &mut Worker,
    db: u32,
    key: &[u8],
    how: impl FnOnce(&mut Data<'_, '_>, &[u8]) -> bool,
) -> bool {
    let engine = w.engine_handle();
    let stripe = engine.keyspace.stripe_of(engine.keyspace.hash(key).slot);
    let mut locked = engine.keyspace.lock_one(stripe);
    if Removable::by_expiry(&engine, &locked, key).is_none() {
        return false;
    }
    let change = Change::begin(w, ChangeKind::Cleanup);
    let done = how(&mut w.data(&mut locked, db), key);
    change.finish(w, locked);
    done
}
