//! Serves clients that are blocked on a key.
//!
//! When a command creates a key that clients are blocked on, the same thread serves those clients before it runs
//! another command. The longest-waiting client goes first. The thread runs each waiter's command and puts the reply in
//! the waiter's mailbox. So a pushed element goes to a blocked client, never to the pushing client's next command.
//!
//! Each waiter has a ticket, which gives its order of arrival. Waiters that need the same thing from the key form a
//! class.
//!
//! ```text
//! queue of the key     class 4: tickets 3 5 9     class 9: tickets 4 8
//! turns                3 (class 4), 4 (class 9)   the first client of each class, by ticket
//! ```
//!
//! The client with the lowest ticket is tried first. If the key cannot serve that client, it cannot serve any client of
//! the same class, so the whole class is skipped. The work therefore depends on the number of clients served, not the
//! number waiting.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_base_memory::request;
use holdfast_commands::args::Args;
use holdfast_commands::ctx::Outcome;
use holdfast_commands::spec::Flags;
use holdfast_resp::Reply;
use holdfast_storage::keyspace::{Locked, WaitQueue, WaitTicket};
use holdfast_storage::slot::key_slot;
use holdfast_storage::value::Kind;

use super::{Key, WaitState, Waiter, awaited_kind};
use crate::admission::{self, Denial, Moment, Requester, admit};
use crate::client::flag;
use crate::execute::{self, Caller, Change, ChangeKind, Suspension, record};
use crate::receipts::PendingReceipt;
use crate::registry::Run;
use crate::routing::waiters;
use crate::transactions::tentative::{self, DataCommand};
use crate::wait::WaitReason;
use crate::worker::{Issuer, Worker};

/// The blocked clients to try next, in order of arrival. If several clients wait for the same condition, only the first
/// is included.
type Turns = BTreeMap<u64, (WaitTicket, Arc<Waiter>)>;

/// The outcome of trying to serve a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServeOutcome {
    /// The turn passes to the next client, usually because this one has been answered.
    Over,
    /// The client stays blocked, because its command still cannot complete with this key. The server can skip other
    /// clients that wait for the same condition. `Some(ms)` asks for a retry after that delay.
    StillBlocked(Option<u64>),
}

/// Serves the clients that wait for the keys in `effects.ready`, until nothing more can be served. The caller must hold
/// no locks.
pub fn serve_ready(w: &mut Worker) {
    let mut ready: VecDeque<Key> = w.command.effects.ready.drain(..).collect();
    while let Some(key) = ready.pop_front() {
        serve_key(w, &key, &mut ready);
    }
    execute::after_unlock(w);
}

/// Runs the command of a client whose timeout has expired for the last time. See `TimeoutReply::Rerun`. The caller must
/// hold no locks, and must end the wait itself if the command could not run.
pub fn serve_at_timeout(w: &mut Worker, waiter: &Arc<Waiter>) {
    let engine = Arc::clone(&w.engine);
    let Some(mut locked) = (engine.keyspace).lock_unless(&waiter.stripes, &engine.scripts.busy.flag) else {
        return;
    };
    let change = Change::begin(w, ChangeKind::Group);
    for key in waiter.own_keys() {
        serve(w, &key, waiter, &mut locked, false);
    }
    change.finish(w, locked);
}

/// Serves the clients blocked on one key. If their commands create keys, those keys are added to `ready`.
///
/// Returns a retry delay in ms if a command may succeed later without any change to the key. An example is XREADGROUP
/// with CLAIM.
pub(super) fn serve_key(w: &mut Worker, key: &Key, ready: &mut VecDeque<Key>) -> Option<u64> {
    let mut retry_ms = None;
    let engine = Arc::clone(&w.engine);
    let stripe = engine.keyspace.stripe_of(key_slot(&key.1));
    let promise = engine.blocking.promises.number(key);
    let mut turns = first_waiters(&engine.keyspace.lock_one(stripe), key);
    while let Some((_, (place, waiter))) = turns.pop_first() {
        let mut locked = engine.keyspace.lock(&waiter.stripes);
        // Report changed keys only after the blocked client has been answered. The client must receive its reply before
        // any tracking invalidation that its own command causes.
        let change = Change::begin(w, ChangeKind::Group);
        match serve(w, key, &waiter, &mut locked, true) {
            ServeOutcome::Over => {
                let behind = WaitTicket {
                    ticket: place.ticket + 1,
                    ..place
                };
                turns.extend(next_waiter(&locked, key, behind));
            }
            ServeOutcome::StillBlocked(ms) => retry_ms = retry_ms.into_iter().chain(ms).min(),
        }
        change.commit(w, &mut locked);
        drop(locked);
        ready.extend(w.command.effects.ready.drain(..));
    }
    if promise.is_some_and(|number| engine.blocking.promises.end(key, number)) {
        engine.waits.wake(WaitReason::Release);
    }
    retry_ms
}

/// Groups the clients blocked on `key` by the condition that they wait for, and returns the first client of each group.
/// The key must be locked.
fn first_waiters(locked: &Locked<'_>, key: &Key) -> Turns {
    let stripe = locked.keyspace().stripe_of(key_slot(&key.1));
    let queue = locked.stripe_ref(stripe).queue(key.0, &key.1).into_iter();
    queue
        .flat_map(WaitQueue::fronts)
        .filter_map(|front| next_waiter(locked, key, front))
        .collect()
}

/// Counts the clients that are blocked on a key, including probes. The key's stripe must be locked.
pub fn count_waiters(locked: &Locked<'_>, db: u32, key: &[u8]) -> usize {
    let stripe = locked.keyspace().stripe_of(key_slot(key));
    let Some(queue) = locked.stripe_ref(stripe).queue(db, key) else {
        return 0;
    };
    let behind = |place: &WaitTicket| {
        let ticket = place.ticket + 1;
        queue
            .next(WaitTicket { ticket, ..*place })
            .map(|(place, _)| place)
    };
    queue
        .fronts()
        .flat_map(|front| std::iter::successors(Some(front), behind))
        .count()
}

/// Returns the next client blocked on the key, starting at queue position `from`. The key's stripe must be locked.
fn next_waiter(
    locked: &Locked<'_>,
    (db, key): &Key,
    from: WaitTicket,
) -> Option<(u64, (WaitTicket, Arc<Waiter>))> {
    let stripe = locked.keyspace().stripe_of(key_slot(key));
    let (place, waiting) = locked.stripe_ref(stripe).queue(*db, key)?.next(from)?;
    let waiter = Arc::clone(waiting).downcast().ok()?;
    Some((place.ticket, (place, waiter)))
}

/// Runs a waiter's command for a key that has changed. The stripes of the waiter's keys are locked.
fn serve(
    w: &mut Worker,
    key: &Key,
    waiter: &Arc<Waiter>,
    locked: &mut Locked<'_>,
    may_block: bool,
) -> ServeOutcome {
    let engine = Arc::clone(&w.engine);
    let wait_state = waiter.wait_state.lock();
    // Skip a client that is being disconnected, for example by CLIENT KILL or an output limit. Its command could pop an
    // element that the client would never receive.
    if *wait_state == WaitState::Sealed || waiter.client.is_killed() {
        return ServeOutcome::Over;
    }
    // The client keeps waiting if the key was deleted or has another type. The exception is XREADGROUP, which fails
    // because its consumer group is gone.
    let kind = kind_at(locked, key);
    if !waiter.entry.is(Flags::NEEDS_KEY) && (kind.is_none() || kind != awaited_kind(waiter.entry)) {
        let routing = engine.routing.get();
        if !routing.is_some_and(|routing| waiters::is_migrating(&routing.view(), waiter)) {
            return ServeOutcome::StillBlocked(None);
        }
        // The key may be on the target now. A client of the standalone port follows it, even from behind other clients.
        drop(wait_state);
        if waiter.probe.is_none() {
            super::refuse(&engine, Some(locked), waiter);
        }
        return ServeOutcome::Over;
    }
    let Some(frame) = waiter.frame.frame() else {
        return ServeOutcome::StillBlocked(None);
    };
    let Run::Data(handler) = waiter.entry.run else {
        return ServeOutcome::StillBlocked(None);
    };
    if let Some(probe) = &waiter.probe {
        let command = DataCommand {
            db: waiter.db,
            entry: waiter.entry,
            frame,
        };
        if !probe.has_reported.load(Ordering::Acquire) {
            if let Ok(Outcome::Block(wait)) = tentative::probe(w, locked, command) {
                return ServeOutcome::StillBlocked(wait.retry_ms);
            }
            probe.has_reported.store(true, Ordering::Release);
            if waiter.entry.is(Flags::WRITE) {
                engine.blocking.promises.make(key, w);
            }
            (probe.report)();
        } else if waiter.entry.is(Flags::WRITE) {
            engine.blocking.promises.confirm(key, w);
        }
        // Leave the elements for this probe's command, unless it only reads them.
        return match waiter.entry.is(Flags::WRITE) {
            true => ServeOutcome::StillBlocked(None),
            false => ServeOutcome::Over,
        };
    }
    let admitted = admit(
        Moment::Locked(locked),
        Requester::Blocked(waiter),
        w,
        waiter.entry,
        &frame,
    );
    if let Err(denial) = admitted.and_then(|()| check_room(kind)) {
        if let Some(wait) = denial.wait(&w.engine) {
            // The key is served again when the hold ends. A command that waits for the same hold could be faster.
            if wait.reason == WaitReason::Hold && waiter.entry.is(Flags::WRITE) {
                engine.blocking.promises.make(key, w);
            }
            return ServeOutcome::StillBlocked(None);
        }
        if matches!(denial, Denial::Redirect(_)) && waiter.client.has_flag(flag::STANDALONE) {
            drop(wait_state);
            super::refuse(&engine, Some(locked), waiter);
            return ServeOutcome::Over;
        }
        let text = denial.into_text();
        w.count_error(text.as_bytes());
        engine.stats.command(w.id, waiter.entry.id).reject();
        let mut refusal = Reply::new(Vec::new(), waiter.proto);
        refusal.error(&text);
        engine.blocking.finish(
            waiter,
            wait_state,
            &engine.keyspace,
            Some(locked),
            refusal.as_bytes(),
        );
        return ServeOutcome::Over;
    }

    let caller = Caller {
        db: waiter.db,
        may_block,
        may_wait_for_disk: false,
        no_touch: waiter.client.has_flag(flag::NO_TOUCH),
        known: &[],
    };
    // Build the waiter's reply in a separate buffer, because `w.reply` holds the reply to the command that changed the
    // key.
    let mut reply = Reply::new(Vec::new(), waiter.proto);
    if let Some(max_bytes) = w.reply.max_measured_bytes()
        && !waiter.entry.is(Flags::WRITE)
    {
        reply.measure(max_bytes);
    }
    let issuer = Issuer {
        client: Some(Arc::clone(&waiter.client)),
        client_id: waiter.client.id,
        tracker: waiter.client.tracker(),
        import_source: w.settings.import_mode && waiter.client.has_flag(flag::IMPORT_SOURCE),
        resumed: true,
        receipt: waiter.receipt.as_deref().map(PendingReceipt::for_own_buffer),
    };
    let pusher = std::mem::replace(&mut w.command.issuer, issuer);
    record::locked(w);
    let (wait, inner) = w.with_reply(reply, |w| {
        let begin = w.reply.mark();
        let wait = execute::run_locked(w, &caller, waiter.entry, handler, Args::new(&frame), locked);
        if wait.is_none() && w.router.is_some() {
            admission::confirm_reply(w, waiter.entry, &frame, begin, waiter.entry.is(Flags::WRITE));
        }
        wait
    });
    w.command.issuer = pusher;
    if let Some(Suspension::Keys(wait)) = wait.as_deref() {
        return ServeOutcome::StillBlocked(wait.retry_ms);
    }
    engine.blocking.finish(
        waiter,
        wait_state,
        &engine.keyspace,
        Some(locked),
        inner.as_bytes(),
    );
    ServeOutcome::Over
}

/// Checks that the replies so far have left room for one more. Each reader of a stream or a time series gets its
/// own copy, whereas a pop frees what it returns.
fn check_room(kind: Option<Kind>) -> Result<(), Denial> {
    if matches!(kind, Some(Kind::Stream | Kind::Extension(_))) {
        request::check(0).map_err(|refused| refused.to_string())?;
    }
    Ok(())
}

/// Returns the type of a key's value. The key's stripe must be locked.
fn kind_at(locked: &mut Locked<'_>, (db, key): &Key) -> Option<Kind> {
    let keyspace = locked.keyspace();
    let h = keyspace.hash(key);
    let table = &locked.stripe(keyspace.stripe_of(h.slot)).dbs[*db as usize].table;
    table.find(h.hash, key).map(|pos| table.get(pos).kind())
}

/// Default retry delay, in ms. Used if the blocked command does not specify a delay.
const RETRY_MS: u64 = 1000;

/// Retries the waiters that are due. The caller must hold no locks.
pub fn cron(w: &mut Worker) {
    let engine = Arc::clone(&w.engine);
    let due = engine.blocking.alarms.take_due(w.steady_ms);
    if due.is_empty() {
        return;
    }
    // Retry key by key. Among the clients blocked on the same key, the client that has waited longest goes first.
    let keys: BTreeSet<Key> = due.iter().flat_map(|waiter| waiter.own_keys()).collect();
    let mut ready = VecDeque::new();
    let retries: BTreeMap<Key, Option<u64>> = keys
        .into_iter()
        .map(|key| {
            let retry_ms = serve_key(w, &key, &mut ready);
            (key, retry_ms)
        })
        .collect();
    w.command.effects.ready.extend(ready);
    execute::react(w);
    for waiter in due.iter().filter(|waiter| !waiter.is_done()) {
        let of_keys = waiter.own_keys().filter_map(|key| *retries.get(&key)?);
        let after_ms = of_keys.min().unwrap_or(RETRY_MS);
        engine.blocking.alarms.set(waiter, w.steady_ms, after_ms);
    }
}
