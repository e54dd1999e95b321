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
        } = *blocked;
        let waiter = Arc::new(Waiter {
            need: Some(need),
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

/// Cancels a wait (timeout, CLIENT UNBLOCK, disconnect). Returns `false` if it has already ended. The caller must hold
/// no locks.
pub fn cancel(engine: &Engine, waiter: &Arc<Waiter>) -> bool {
    unblock(engine, None, waiter, &[])
}

/// Ends a wait with the given reply (CLIENT UNBLOCK, CLIENT KILL). Returns `false` and drops the reply if the wait has
/// already ended. The caller must either pass all shards in `locked`, or hold no shard locks at all.
pub fn unblock(engine: &Engine, locked: Option<&mut Locked<'_>>, waiter: &Arc<Waiter>, reply: &[u8]) -> bool {
    let wait_state = waiter.wait_state.lock();
    let is_open = *wait_state == WaitState::Open;
    if is_open {
        engine
            .blocking
            .finish(waiter, wait_state, &engine.keyspace, locked, reply);
    }
    is_open
}
