//! Clients that wait in BLPOP and similar commands: how a wait begins and ends.
//!
//! A waiter stands in the queue of each of its keys. The key's shard holds the queue, so the shard's lock protects it, and
//! clients that wait for different keys do not meet. The module `serve` answers waiters when their keys have changed.
//!
//! Order of locks: shards, then a waiter's fate, then the tables of acknowledgements and alarms. The thread that holds a waiter's
//! fate alone may run its command or answer it.

mod alarms;
mod serve;
mod wake;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{TimeoutReply, Wait};
use holdfast_commands::spec::{Flags, Group};
use holdfast_resp::{OwnedFrame, Proto, Reply};
use holdfast_storage::keyspace::{Keyspace, Locked, Place, ShardSet, Waiting};
use holdfast_storage::slot::key_slot;
use holdfast_storage::value::Kind;
use parking_lot::{Mutex, MutexGuard};

use crate::acks::{self, Acks, Need};
use crate::client::{Client, Clients, flag};
use crate::registry::Entry;
use alarms::Alarms;

pub use serve::{cron, serve_ready};
pub use wake::{cancel, unblock};

type Key = (u32, Box<[u8]>);

/// One client that waits.
#[derive(Debug)]
pub struct Waiter {
    /// Who.
    pub client: Arc<Client>,
    /// With which command.
    pub entry: &'static Entry,
    /// With which arguments.
    pub frame: OwnedFrame,
    /// On which database.
    pub db: u32,
    /// In which protocol it wants the answer.
    pub proto: Proto,
    /// What it gets when nothing comes.
    pub on_timeout: TimeoutReply,
    /// It wants no reply (CLIENT REPLY).
    pub muted: bool,
    /// For which acknowledgements, where it waits for no keys.
    pub need: Option<Need>,
    acks: Option<Arc<Acks>>,
    /// Indices of the arguments that are the awaited keys.
    key_arguments: Range<usize>,
    /// Its place in the queues of these keys.
    place: Place,
    /// Shards of all keys of the command.
    shards: ShardSet,
    /// When its command is to run again although no key has changed, by the steady clock in ms; 0: never.
    alarm_ms: AtomicI64,
    /// Locked while the command runs for the waiter, and by the thread that ends the wait.
    fate: Mutex<Fate>,
    done: AtomicBool,
}

/// Whether a wait can still get a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Open,
    Sealed,
}

impl Waiter {
    /// A client that waits for nothing yet.
    fn new(
        client: &Arc<Client>,
        entry: &'static Entry,
        frame: OwnedFrame,
        proto: Proto,
        muted: bool,
    ) -> Self {
        Self {
            client: Arc::clone(client),
            entry,
            frame,
            db: 0,
            proto,
            on_timeout: TimeoutReply::Null,
            muted,
            need: None,
            acks: None,
            key_arguments: 0..0,
            place: Place::default(),
            shards: ShardSet::none(),
            alarm_ms: AtomicI64::new(0),
            fate: Mutex::new(Fate::Open),
            done: AtomicBool::new(false),
        }
    }

    /// The awaited keys with their database, as [`Self::keys`].
    fn own_keys(&self) -> impl Iterator<Item = Key> {
        self.keys().map(|key| (self.db, key.into()))
    }

    /// The awaited keys. A key that the command names twice occurs twice.
    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let frame = self.frame.frame();
        let indices = self.key_arguments.clone();
        indices.filter_map(move |index| frame?.get(index))
    }

    /// The first of the keys that it waits for.
    pub fn first_key(&self) -> Option<&[u8]> {
        self.keys().next()
    }

    /// True once it has been served or cancelled.
    pub fn is_done(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }
}

/// A command that has to wait.
#[derive(Clone, Copy, Debug)]
pub struct Blocked<'a> {
    /// The command.
    pub entry: &'static Entry,
    /// Its arguments.
    pub args: Args<'a>,
    /// The database that it works on.
    pub db: u32,
    /// The protocol of its reply.
    pub proto: Proto,
    /// It wants no reply (CLIENT REPLY).
    pub muted: bool,
    /// What it waits for.
    pub wait: &'a Wait,
    /// Steady clock in ms.
    pub steady_ms: i64,
}

/// A command that has to wait for acknowledgements.
#[derive(Clone, Copy, Debug)]
pub struct ForAcks<'a> {
    /// The command.
    pub entry: &'static Entry,
    /// Its arguments.
    pub args: Args<'a>,
    /// What it waits for.
    pub need: Need,
    /// The protocol of its reply.
    pub proto: Proto,
    /// It wants no reply (CLIENT REPLY).
    pub muted: bool,
}

/// Counts blocked clients, numbers their waits, and knows which have to be tried again.
#[derive(Debug, Default)]
pub struct Blocking {
    clients: AtomicUsize,
    tickets: AtomicU64,
    alarms: Alarms,
}

impl Blocking {
    /// Number of blocked clients.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// Puts a client into the queues of its keys. The keys' shards are locked by the caller, which has just found
    /// nothing there.
    pub fn enter(&self, locked: &mut Locked<'_>, client: &Arc<Client>, blocked: &Blocked<'_>) -> Arc<Waiter> {
        let keyspace = locked.keyspace();
        let Blocked {
            entry,
            args,
            db,
            proto,
            muted,
            wait,
            steady_ms: _,
        } = *blocked;
        let place = Place {
            class: class(entry, wait.needs),
            // The keys are locked: clients that wait for one key get their tickets in the order in which they came.
            ticket: self.tickets.fetch_add(1, Ordering::Relaxed),
        };
        let waiter = Arc::new(Waiter {
            db,
            on_timeout: wait.on_timeout,
            key_arguments: wait.keys.clone(),
            place,
            shards: locked.held(),
            ..Waiter::new(client, entry, resolved(args, &wait.resolved), proto, muted)
        });
        let waiting: Waiting = Arc::clone(&waiter) as Waiting;
        for key in waiter.keys() {
            locked
                .shard(keyspace.shard_of(key_slot(key)))
                .wait_for(db, key, place, &waiting);
        }
        self.clients.fetch_add(1, Ordering::Relaxed);
        client.set_flag(flag::BLOCKED, true);
        *client.waits.lock() = Arc::downgrade(&waiter);
        if let Some(retry_ms) = wait.retry_ms {
            self.alarms.set(&waiter, blocked.steady_ms, retry_ms);
        }
        waiter
    }

    /// A client waits for a job that is done elsewhere, which ends the wait with [`unblock`]; CLIENT UNBLOCK does not.
    pub fn enter_job(
        &self,
        client: &Arc<Client>,
        entry: &'static Entry,
        db: u32,
        proto: Proto,
        muted: bool,
    ) -> Arc<Waiter> {
        self.clients.fetch_add(1, Ordering::Relaxed);
        client.set_flag(flag::BLOCKED, true);
        let frame = OwnedFrame::from_args([entry.spec.name.as_bytes()]);
        Arc::new(Waiter {
            db,
            ..Waiter::new(client, entry, frame, proto, muted)
        })
    }

    /// Ends a wait with a reply, which may be empty. `fate`: the waiter's, locked by the caller. `locked`: shards of its keys,
    /// if the caller holds them; none may be locked otherwise.
    fn finish(
        &self,
        waiter: &Waiter,
        mut fate: MutexGuard<'_, Fate>,
        keyspace: &Keyspace,
        mut locked: Option<&mut Locked<'_>>,
        reply: &[u8],
    ) {
        if !waiter.muted && !reply.is_empty() {
            waiter.client.send_reply(reply, waiter.entry.is(Flags::WRITE));
        }
        if let (Some(need), Some(acks)) = (&waiter.need, &waiter.acks) {
            acks.leave(need, waiter.client.id);
        }
        *fate = Fate::Sealed;
        // From now on no thread serves the waiter, though it stands in the queues for a moment.
        drop(fate);
        self.alarms.clear(waiter);
        for key in waiter.keys() {
            let shard = keyspace.shard_of(key_slot(key));
            match &mut locked {
                Some(locked) => locked.shard(shard).stop_waiting(waiter.db, key, waiter.place),
                None => {
                    let mut locked = keyspace.lock_one(shard);
                    locked.shard(shard).stop_waiting(waiter.db, key, waiter.place);
                }
            }
        }
        self.clients.fetch_sub(1, Ordering::Relaxed);
        waiter.client.set_flag(flag::BLOCKED, false);
        // The last step: from now on its client goes on, with the reply in its mailbox before that to its next command.
        waiter.done.store(true, Ordering::Release);
        waiter.client.waker.wake();
    }
}

/// The reply to a client that has waited in vain; empty if it wants none.
pub fn timeout_reply(waiter: &Waiter) -> Vec<u8> {
    if waiter.muted {
        return Vec::new();
    }
    if let (Some(need), Some(acks)) = (&waiter.need, &waiter.acks) {
        return acks::reply_now(acks, need, waiter.proto);
    }
    let mut reply = Reply::new(Vec::new(), waiter.proto);
    match waiter.on_timeout {
        TimeoutReply::Null => reply.null(),
        TimeoutReply::NullArray => reply.null_array(),
    }
    reply.into_inner()
}

/// The clients that wait for keys, in any order.
pub fn waiting_for_keys(clients: &Clients) -> impl Iterator<Item = Arc<Waiter>> {
    let waiters = clients.all().into_iter().filter_map(|client| client.waiter());
    waiters.filter(|waiter| !waiter.key_arguments.is_empty())
}

/// The keys that clients wait for. No lock may be held.
pub fn awaited(keyspace: &Keyspace) -> Vec<Key> {
    let mut keys = Vec::new();
    for shard in 0..keyspace.shard_count() as u16 {
        let locked = keyspace.lock_one(shard);
        keys.extend(locked.look(shard).all_awaited().map(|(db, key)| (db, key.into())));
    }
    keys
}

/// The arguments, with those in their places that have been found out. `resolved` is in the order of the arguments.
fn resolved(args: Args<'_>, resolved: &[(usize, Box<[u8]>)]) -> OwnedFrame {
    if resolved.is_empty() {
        return args.frame().to_owned();
    }
    let mut resolved = resolved.iter().peekable();
    let words = args.from(0).enumerate().map(|(i, word)| {
        let found = resolved.next_if(|(at, _)| *at == i);
        found.map_or(word, |(_, word)| word)
    });
    OwnedFrame::from_args(words)
}

/// Class of a command in the queues of its keys. `needs`: see [`holdfast_commands::ctx::Wait::needs`].
fn class(entry: &Entry, needs: u64) -> u64 {
    let kind = match awaited_kind(entry) {
        Some(Kind::List) => 0,
        Some(Kind::Zset) => 1,
        Some(_) | None if needs_key(entry) => 2,
        Some(_) | None => 3,
    };
    needs << 2 | kind
}

/// A command that fails once its key is gone, and does not wait for another one.
fn needs_key(entry: &Entry) -> bool {
    entry.spec.name == "xreadgroup"
}

/// The type that a blocking command waits for.
fn awaited_kind(entry: &Entry) -> Option<Kind> {
    match entry.spec.group {
        Group::List => Some(Kind::List),
        Group::SortedSet => Some(Kind::Zset),
        Group::Stream => Some(Kind::Stream),
        _ => None,
    }
}
