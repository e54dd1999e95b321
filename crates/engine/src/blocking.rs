//! Blocking and unblocking of clients in BLPOP and similar commands.
//!
//! A waiter is queued on each of its keys. The queue lives in the key's stripe and is protected by the stripe's lock,
//! so clients blocked on different keys are independent. The `serve` module answers waiters when their keys change.
//!
//! Lock order: stripes, then a waiter's `wait_state`, then the tables of WAIT clients and of scheduled retries. A
//! thread must hold a waiter's `wait_state` lock to run the waiter's command or to answer it.

mod acknowledged;
mod alarms;
pub mod probe;
mod promises;
mod serve;
mod wake;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{KeyWait, TimeoutReply};
use holdfast_commands::spec::{CommandGroup, Flags};
use holdfast_resp::{OwnedFrame, Proto, Reply};
use holdfast_storage::keyspace::{Keyspace, Locked, WaitTicket, Waiting};
use holdfast_storage::slot::key_slot;
use holdfast_storage::value::{ExtensionKind, Kind};
use parking_lot::MutexGuard;

use crate::acks::{self, AckCondition};
use crate::client::{Client, Clients, WaitState, flag};
use crate::receipts::PendingReceipt;
use crate::registry::CommandEntry;
use alarms::Alarms;

pub use crate::client::Waiter;
pub use serve::{count_waiters, cron, serve_at_timeout, serve_ready};
pub use wake::{cancel, refuse, time_out, unblock};

type Key = (u32, Box<[u8]>);

/// A command that has to wait.
#[derive(Clone, Copy, Debug)]
pub struct Blocked<'a> {
    /// The command.
    pub entry: &'static CommandEntry,
    /// The command's arguments.
    pub args: Args<'a>,
    /// The database in which the command runs.
    pub db: u32,
    /// The RESP version of the command's reply.
    pub proto: Proto,
    /// True if replies are turned off (CLIENT REPLY).
    pub muted: bool,
    /// The condition to wait for.
    pub wait: &'a KeyWait,
    /// Current time of the monotonic clock, in ms.
    pub steady_ms: i64,
    /// The receipt to log with the command's write, if the request was forwarded.
    pub receipt: Option<&'a PendingReceipt>,
}

/// A command that has to wait for acknowledgements.
#[derive(Clone, Copy, Debug)]
pub struct ForAcks<'a> {
    /// The command.
    pub entry: &'static CommandEntry,
    /// The command's arguments.
    pub args: Args<'a>,
    /// The required acknowledgements.
    pub need: AckCondition,
    /// The RESP version of the command's reply.
    pub proto: Proto,
    /// True if replies are turned off (CLIENT REPLY).
    pub muted: bool,
    /// False if the command waits forever.
    pub has_timeout: bool,
}

/// Server-wide state of blocked clients: their count, their order of arrival, and their scheduled retries.
#[derive(Debug, Default)]
pub struct Blocking {
    clients: AtomicUsize,
    tickets: AtomicU64,
    alarms: Alarms,
    pub(crate) promises: promises::Promises,
}

impl Blocking {
    /// Returns the number of blocked clients.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// Returns the number of keys whose deletion would unblock a client.
    pub fn required_keys(&self, clients: &Clients) -> usize {
        if self.clients() == 0 {
            return 0;
        }
        let waiters: Vec<_> = waiting_for_keys(clients)
            .filter(|waiter| waiter.entry.is(Flags::NEEDS_KEY) && !waiter.is_done())
            .collect();
        let keys = waiters
            .iter()
            .flat_map(|waiter| waiter.keys().map(|key| (waiter.db, key)));
        keys.collect::<HashSet<_>>().len()
    }

    /// Adds a client to the wait queue of each of its keys. Called when a blocking command finds no data. The keys'
    /// stripes must still be locked.
    pub fn enter(&self, locked: &mut Locked<'_>, client: &Arc<Client>, blocked: &Blocked<'_>) -> Arc<Waiter> {
        let waiter = self.enqueue(locked, client, blocked, None);
        self.clients.fetch_add(1, Ordering::Relaxed);
        client.set_flag(flag::BLOCKED, true);
        *client.waits.lock() = Arc::downgrade(&waiter);
        waiter
    }

    fn enqueue(
        &self,
        locked: &mut Locked<'_>,
        client: &Arc<Client>,
        blocked: &Blocked<'_>,
        probe: Option<probe::ProbeState>,
    ) -> Arc<Waiter> {
        let keyspace = locked.keyspace();
        let Blocked {
            entry,
            args,
            db,
            proto,
            muted,
            wait,
            steady_ms: _,
            receipt,
        } = *blocked;
        let place = WaitTicket {
            class: class(entry, wait.needs),
            // The ticket number gives the order of arrival. Clients that block on the same key cannot race here,
            // because the key is locked.
            ticket: self.tickets.fetch_add(1, Ordering::Relaxed),
        };
        let waiter = Arc::new(Waiter {
            db,
            on_timeout: wait.on_timeout,
            has_timeout: wait.timeout_ms.is_some(),
            key_arguments: wait.keys.clone(),
            place,
            stripes: locked.held(),
            receipt: receipt.cloned().map(Box::new),
            probe,
            ..Waiter::new(client, entry, resolved(args, &wait.resolved), proto, muted)
        });
        let waiting: Waiting = Arc::clone(&waiter) as Waiting;
        for key in waiter.keys() {
            locked
                .stripe(keyspace.stripe_of(key_slot(key)))
                .wait_for(db, key, place, &waiting);
        }
        if let Some(retry_ms) = wait.retry_ms {
            self.alarms.set(&waiter, blocked.steady_ms, retry_ms);
        }
        waiter
    }

    /// Blocks a client until a background job calls [`unblock`]. CLIENT UNBLOCK cannot end this wait.
    pub fn block_on_job(
        &self,
        client: &Arc<Client>,
        entry: &'static CommandEntry,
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

    /// Unblocks a client and sends it `reply`, which may be empty. `wait_state` is the guard of `waiter.wait_state`.
    ///
    /// If `locked` is `Some`, it must cover the stripes of the waiter's keys. If it is `None`, the caller must not hold
    /// any stripe lock.
    fn finish(
        &self,
        waiter: &Waiter,
        mut wait_state: MutexGuard<'_, WaitState>,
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
        *wait_state = WaitState::Sealed;
        // The waiter is still in the key queues, but other threads will now see that it is finished and skip it.
        drop(wait_state);
        self.alarms.clear(waiter);
        for key in waiter.keys() {
            let stripe = keyspace.stripe_of(key_slot(key));
            match &mut locked {
                Some(locked) => locked.stripe(stripe).stop_waiting(waiter.db, key, waiter.place),
                None => {
                    let mut locked = keyspace.lock_one(stripe);
                    locked.stripe(stripe).stop_waiting(waiter.db, key, waiter.place);
                }
            }
        }
        if waiter.probe.is_none() {
            self.clients.fetch_sub(1, Ordering::Relaxed);
        }
        waiter.client.set_flag(flag::BLOCKED, false);
        // Set `done` last, because it lets the client run its next command. The reply must be in the mailbox by then,
        // so that replies stay in order.
        waiter.done.store(true, Ordering::Release);
        waiter.client.waker.wake();
    }
}

/// Returns the reply for a client that timed out. It is empty if replies are turned off.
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
        TimeoutReply::Rerun => reply.array(0),
    }
    reply.into_inner()
}

/// Returns the clients blocked on keys, in no particular order.
pub fn waiting_for_keys(clients: &Clients) -> impl Iterator<Item = Arc<Waiter>> {
    let waiters = clients.all().into_iter().filter_map(|client| client.waiter());
    waiters.filter(|waiter| !waiter.key_arguments.is_empty())
}

/// Returns the keys that clients are blocked on. The caller must hold no locks.
pub fn awaited(keyspace: &Keyspace) -> Vec<Key> {
    let mut keys = Vec::new();
    for stripe in 0..keyspace.stripe_count() as u16 {
        let locked = keyspace.lock_one(stripe);
        keys.extend(
            locked
                .stripe_ref(stripe)
                .all_awaited()
                .map(|(db, key)| (db, key.into())),
        );
    }
    keys
}

/// Returns a copy of `args` with some arguments replaced. `resolved` holds (index, new value) pairs, sorted by index.
pub fn resolved(args: Args<'_>, resolved: &[(usize, Box<[u8]>)]) -> OwnedFrame {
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

/// Returns the *class* of a blocked command. Commands have the same class if they need the same thing from a key, such
/// as a list element.
///
/// If a key cannot serve one waiter, it cannot serve any waiter of the same class, so all of them are skipped. For
/// `needs`, see [`holdfast_commands::ctx::KeyWait::needs`].
fn class(entry: &CommandEntry, needs: u64) -> u64 {
    let kind = match awaited_kind(entry) {
        Some(Kind::List) => 0,
        Some(Kind::Zset) => 1,
        Some(_) | None if entry.is(Flags::NEEDS_KEY) => 2,
        Some(_) | None => 3,
    };
    needs << 2 | kind
}

/// Returns the type that a blocking command waits for.
fn awaited_kind(entry: &CommandEntry) -> Option<Kind> {
    match entry.spec.group {
        CommandGroup::List => Some(Kind::List),
        CommandGroup::SortedSet => Some(Kind::Zset),
        CommandGroup::Stream => Some(Kind::Stream),
        CommandGroup::TimeSeries => Some(Kind::Extension(ExtensionKind::TimeSeries)),
        _ => None,
    }
}
