//! Starts a wait for acknowledgements, and ends any wait from outside: on a timeout, a disconnect or a finished job.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_storage::keyspace::Locked;

use super::{Blocking, Fate, ForAcks, Waiter};
use crate::Engine;
use crate::client::{Client, flag};

impl Blocking {
    /// Has a client wait for acknowledgements (WAIT, WAITAOF).
    pub fn enter_for_acks(
        &self,
        engine: &Engine,
        client: &Arc<Client>,
        blocked: &ForAcks<'_>,
    ) -> Arc<Waiter> {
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
        // Last: from now on others may end the wait.
        *client.waits.lock() = Arc::downgrade(&waiter);
        waiter
    }
}

/// Ends a wait from outside (timeout, CLIENT UNBLOCK, the connection's end). Returns `false` if it is over already. No lock may
/// be held.
pub fn cancel(engine: &Engine, waiter: &Arc<Waiter>) -> bool {
    unblock(engine, None, waiter, &[])
}

/// Ends a wait with a reply from outside (CLIENT UNBLOCK, CLIENT KILL). Returns `false` if it is over already; the reply is
/// dropped then. `locked`: all shards, if the caller holds them; none may be locked otherwise.
pub fn unblock(engine: &Engine, locked: Option<&mut Locked<'_>>, waiter: &Arc<Waiter>, reply: &[u8]) -> bool {
    let fate = waiter.fate.lock();
    let is_open = *fate == Fate::Open;
    if is_open {
        engine
            .blocking
            .finish(waiter, fate, &engine.keyspace, locked, reply);
    }
    is_open
}
