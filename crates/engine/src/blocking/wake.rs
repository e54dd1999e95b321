//! Blocks clients in WAIT and WAITAOF. Also ends the wait of any blocked client when the wait times out, the client
//! disconnects, or its background job finishes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_storage::keyspace::Locked;

use super::{Blocking, ForAcks, WaitState, Waiter};
use crate::Engine;
use crate::client::{Client, flag};

impl Blocking {
    /// Blocks a client until acknowledgements arrive (WAIT, WAITAOF).
    pub fn block_on_acks(&self, engine: &Engine, client: &Arc<Client>, blocked: &ForAcks<'_>) -> Arc<Waiter> {
        let ForAcks {
            entry,
            args,
            need,
            proto,
            muted,
            has_timeout,
        } = *blocked;
        let waiter = Arc::new(Waiter {
            need: Some(need),
            has_timeout,
            acks: Some(Arc::clone(&engine.acks)),
            ..Waiter::new(client, entry, args.frame().to_owned(), proto, muted)
        });
        self.clients.fetch_add(1, Ordering::Relaxed);
        client.set_flag(flag::BLOCKED, true);
        engine.acks.enter(engine, &need, &waiter);
        // This assignment must come last. It makes the waiter visible to other threads, which may then unblock the
        // client at once.
        *client.waits.lock() = Arc::downgrade(&waiter);
        waiter
    }
}

/// Ends a wait that has reached its timeout. The caller sends the reply, and must hold no locks. Returns `false` if the
/// wait has already ended.
pub fn time_out(engine: &Engine, waiter: &Arc<Waiter>) -> bool {
    let was_waiting = cancel(engine, waiter);
    if was_waiting {
        engine.stats.note_unblocked(waiter.entry, None);
    }
    was_waiting
}

/// Cancels a wait without a reply, as for a client that has disconnected. Returns `false` if it has already ended. The caller must hold
/// no locks.
pub fn cancel(engine: &Engine, waiter: &Arc<Waiter>) -> bool {
    unblock(engine, None, waiter, &[])
}

/// Ends a wait with the given reply (CLIENT UNBLOCK, CLIENT KILL). Returns `false` and drops the reply if the wait has
/// already ended. The caller must either pass all stripes in `locked`, or hold no stripe locks at all.
pub fn unblock(engine: &Engine, locked: Option<&mut Locked<'_>>, waiter: &Arc<Waiter>, reply: &[u8]) -> bool {
    let wait_state = waiter.wait_state.lock();
    let is_open = *wait_state == WaitState::Open;
    if is_open {
        if !reply.is_empty() {
            engine
                .stats
                .note_unblocked(waiter.entry, reply.strip_prefix(b"-"));
        }
        engine
            .blocking
            .finish(waiter, wait_state, &engine.keyspace, locked, reply);
    }
    is_open
}

/// Ends the wait of a client of the standalone port without a reply, so that its command can run on another node. Does
/// nothing and returns `false` for any other client. For `locked`, see [`unblock`].
pub fn refuse(engine: &Engine, locked: Option<&mut Locked<'_>>, waiter: &Arc<Waiter>) -> bool {
    if !waiter.client.has_flag(flag::STANDALONE) {
        return false;
    }
    let wait_state = waiter.wait_state.lock();
    if *wait_state == WaitState::Open {
        waiter.refused.store(true, Ordering::Release);
        engine
            .blocking
            .finish(waiter, wait_state, &engine.keyspace, locked, &[]);
    }
    true
}
