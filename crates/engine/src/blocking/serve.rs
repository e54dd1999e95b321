//! Serving the clients that wait for a key.
//!
//! When a command creates an awaited key, the thread that ran it serves the key's waiters before its next command, the
//! longest-waiting first: it runs the waiter's command and puts the reply into the waiter's mailbox. So a pushed element goes
//! to a client that has waited, and never back to the next command of the client that pushed it.
//!
//! ```text
//! queue of the key     class 4: tickets 3 5 9     class 9: tickets 4 8
//! turns                3 (class 4), 4 (class 9)   the first client of each class, by ticket
//! ```
//!
//! The client with the lowest ticket is tried. If the key does not serve it, its whole class is left alone, because the key
//! serves none of the class. So the work depends on the number of clients that are served, not on the number that wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::spec::{Flags, Group};
use holdfast_resp::{OwnedFrame, Reply};
use holdfast_storage::keyspace::{Locked, Place, Queue};
use holdfast_storage::slot::key_slot;
use holdfast_storage::value::Kind;

use super::{Fate, Key, Waiter, awaited_kind, needs_key};
use crate::admission::{self, Moment, Requester, admit};
use crate::client::flag;
use crate::execute::{self, Caller};
use crate::observe;
use crate::registry::Run;
use crate::worker::Worker;

/// The next client of each class, by ticket.
type Turns = BTreeMap<u64, (Place, Arc<Waiter>)>;

/// What became of a client's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The client has got its reply, or had it already.
    Over,
    /// The key does not serve the client, and no other client of its class. Some: it may do so after so many ms.
    InVain(Option<u64>),
}

/// Serves the clients that wait for the keys in `effects.ready`, until nothing more can be served. No lock may be held.
pub fn serve_ready(w: &mut Worker) {
    let mut ready: VecDeque<Key> = w.effects.ready.drain(..).collect();
    while let Some(key) = ready.pop_front() {
        serve_key(w, &key, &mut ready);
    }
    execute::after_unlock(w);
}

/// Serves the clients that wait for one key. Keys that their commands create are added to `ready`. Returns after how many ms
/// another try may succeed although the key does not change.
pub(super) fn serve_key(w: &mut Worker, key: &Key, ready: &mut VecDeque<Key>) -> Option<u64> {
    let mut retry_ms = None;
    let engine = Arc::clone(&w.engine);
    let shard = engine.keyspace.shard_of(key_slot(&key.1));
    let mut turns = first_turns(&engine.keyspace.lock_one(shard), key);
    while let Some((_, (place, waiter))) = turns.pop_first() {
        let mut locked = engine.keyspace.lock(&waiter.shards);
        match serve(w, key, &waiter, &mut locked) {
            Turn::Over => {
                let behind = Place {
                    ticket: place.ticket + 1,
                    ..place
                };
                turns.extend(turn(&locked, key, behind));
            }
            Turn::InVain(ms) => retry_ms = retry_ms.into_iter().chain(ms).min(),
        }
        drop(locked);
        ready.extend(w.effects.ready.drain(..));
    }
    retry_ms
}

/// The first client of each class that waits for a key, whose shard is locked.
fn first_turns(locked: &Locked<'_>, key: &Key) -> Turns {
    let shard = locked.keyspace().shard_of(key_slot(&key.1));
    let queue = locked.look(shard).queue(key.0, &key.1).into_iter();
    queue
        .flat_map(Queue::fronts)
        .filter_map(|front| turn(locked, key, front))
        .collect()
}

/// The next client of a class that waits for a key, whose shard is locked.
fn turn(locked: &Locked<'_>, (db, key): &Key, from: Place) -> Option<(u64, (Place, Arc<Waiter>))> {
    let shard = locked.keyspace().shard_of(key_slot(key));
    let (place, waiting) = locked.look(shard).queue(*db, key)?.next(from)?;
    let waiter = Arc::clone(waiting).downcast().ok()?;
    Some((place.ticket, (place, waiter)))
}

/// Runs a waiter's command for a key that has changed. The shards of the waiter's keys are locked.
fn serve(w: &mut Worker, key: &Key, waiter: &Arc<Waiter>, locked: &mut Locked<'_>) -> Turn {
    let engine = Arc::clone(&w.engine);
    let fate = waiter.fate.lock();
    // A client that is being ended (CLIENT KILL, output limits) would take the element with it.
    if *fate == Fate::Sealed || waiter.client.is_killed() {
        return Turn::Over;
    }
    // Neither a key's end nor a value of another type under the name ends the wait, but for a member of a group, which is
    // told that the group has gone.
    let kind = kind_at(locked, key);
    if !needs_key(waiter.entry) && (kind.is_none() || kind != awaited_kind(waiter.entry)) {
        return Turn::InVain(None);
    }
    let only = waiter.only(&key.1);
    let Some(frame) = only.as_ref().unwrap_or(&waiter.frame).frame() else {
        return Turn::InVain(None);
    };
    let Run::Data(handler) = waiter.entry.run else {
        return Turn::InVain(None);
    };
    if let Err(denial) = admit(
        Moment::Locked(locked),
        Requester::Blocked(waiter),
        w,
        waiter.entry,
        &frame,
    ) {
        if denial.is_wait() {
            return Turn::InVain(None);
        }
        let text = denial.into_text();
        w.count_error(text.as_bytes());
        let mut refusal = Reply::new(Vec::new(), waiter.proto);
        refusal.error(&text);
        engine
            .blocking
            .finish(waiter, fate, &engine.keyspace, Some(locked), refusal.as_bytes());
        return Turn::Over;
    }

    let caller = Caller {
        db: waiter.db,
        may_block: true,
        no_touch: waiter.client.has_flag(flag::NO_TOUCH),
        known: None,
    };
    // The waiter's reply is built aside, so that the reply of the command that woke it stays in one piece.
    let outer = std::mem::replace(&mut w.reply, Reply::new(Vec::new(), waiter.proto));
    let tracker = std::mem::replace(&mut w.tracker, waiter.client.tracker());
    let pusher = w.client.replace(Arc::clone(&waiter.client));
    w.meter.resumed = true;
    observe::locked(w);
    let wait = execute::run_locked(w, &caller, waiter.entry, handler, Args::new(frame), locked);
    w.meter.resumed = false;
    if wait.is_none() && w.router.is_some() {
        let begin = Reply::new(Vec::new(), waiter.proto).mark();
        admission::confirm_reply(w, waiter.entry, &frame, begin, waiter.entry.is(Flags::WRITE));
    }
    w.client = pusher;
    let inner = std::mem::replace(&mut w.reply, outer);
    w.tracker = tracker;
    if let Some(wait) = wait {
        return Turn::InVain(wait.retry_ms);
    }
    engine
        .blocking
        .finish(waiter, fate, &engine.keyspace, Some(locked), inner.as_bytes());
    Turn::Over
}

impl Waiter {
    /// The command with this key in the place of each of its keys: a client that waits for several is served from the
    /// first one that was written to, whatever has come to the others meanwhile. None: it has but one key, or one for
    /// each of which there is another argument (XREAD).
    fn only(&self, key: &[u8]) -> Option<OwnedFrame> {
        if self.key_arguments.len() < 2 || self.entry.spec.group == Group::Stream {
            return None;
        }
        let arguments = self.frame.frame()?.iter().enumerate();
        let words = arguments.map(|(i, word)| {
            if self.key_arguments.contains(&i) {
                key
            } else {
                word
            }
        });
        Some(OwnedFrame::from_args(words))
    }
}

/// Type of the value at a key; its shard is locked.
fn kind_at(locked: &mut Locked<'_>, (db, key): &Key) -> Option<Kind> {
    let keyspace = locked.keyspace();
    let h = keyspace.hash(key);
    let table = &locked.shard(keyspace.shard_of(h.slot)).dbs[*db as usize].table;
    table.find(h.hash, key).map(|pos| table.get(pos).kind())
}

/// Pause before the next try where the command has not said when it may succeed, in ms.
const RETRY_MS: u64 = 1000;

/// Tries the waits whose time has come. No lock may be held.
pub fn cron(w: &mut Worker) {
    let engine = Arc::clone(&w.engine);
    let due = engine.blocking.alarms.take_due(w.steady_ms);
    if due.is_empty() {
        return;
    }
    // Clients that wait for one key are served together, the longest-waiting first.
    let keys: BTreeSet<Key> = due.iter().flat_map(|waiter| waiter.own_keys()).collect();
    let mut ready = VecDeque::new();
    let retries: BTreeMap<Key, Option<u64>> = keys
        .into_iter()
        .map(|key| {
            let retry_ms = serve_key(w, &key, &mut ready);
            (key, retry_ms)
        })
        .collect();
    w.effects.ready.extend(ready);
    execute::react(w);
    for waiter in due.iter().filter(|waiter| !waiter.is_done()) {
        let of_keys = waiter.own_keys().filter_map(|key| *retries.get(&key)?);
        let after_ms = of_keys.min().unwrap_or(RETRY_MS);
        engine.blocking.alarms.set(waiter, w.steady_ms, after_ms);
    }
}
