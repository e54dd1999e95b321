//! Records acknowledgements, and replies to clients in WAIT or WAITAOF once their condition is met.

use std::sync::Arc;

use holdfast_resp::Reply;

use crate::Engine;
use crate::acks::{AckCondition, Acked, Acks, InSync, Kind, NO_AOF};
use crate::blocking::{self, Waiter};

impl Acks {
    /// Registers a blocked client, which gets its reply as soon as the condition `need` is met. No other code may
    /// unblock the client during this call.
    pub fn enter(&self, engine: &Engine, need: &AckCondition, waiter: &Arc<Waiter>) {
        let place = (need.offset, waiter.client.id);
        self.waiters
            .lock()
            .entry(need.kind())
            .or_default()
            .insert(place, Arc::clone(waiter));
        // An acknowledgement may have arrived after the client's own check, but before the client was registered here.
        // Check the condition again.
        self.serve_if_met(engine, need, waiter);
    }

    /// Records a replica's acknowledgement. `id` is the replica's client id.
    pub fn acknowledged(&self, engine: &Engine, id: u64, acked: Acked) {
        self.replicas.lock().insert(id, acked);
        self.serve(engine);
    }

    /// Records how many replicas are in sync, and which offsets they have reached. Call this only in cluster mode.
    pub fn set_in_sync(&self, engine: &Engine, in_sync: InSync) {
        if self.in_sync.lock().replace(in_sync) != Some(in_sync) {
            self.serve(engine);
        }
    }

    /// Records that the append-only file is synced up to `offset`.
    pub fn synced(&self, engine: &Engine, offset: u64) {
        let mut local = self.local.lock();
        *local = Some(offset).max(*local);
        drop(local);
        self.serve(engine);
    }

    /// Records that the append-only file was disabled. Clients that are waiting for a local sync get an error.
    pub fn on_aof_disabled(&self, engine: &Engine) {
        *self.local.lock() = None;
        let waiters = self.waiters.lock();
        let of_kinds = waiters
            .iter()
            .filter(|((_, local), _)| local.is_some_and(|n| n > 0));
        let unsatisfiable: Vec<Arc<Waiter>> = of_kinds
            .flat_map(|(_, waiters)| waiters.values().cloned())
            .collect();
        drop(waiters);
        for waiter in unsatisfiable {
            let mut reply = Reply::new(Vec::new(), waiter.proto);
            reply.error(NO_AOF);
            blocking::unblock(engine, None, &waiter, reply.as_bytes());
        }
    }

    fn serve(&self, engine: &Engine) {
        let kinds: Vec<Kind> = self.waiters.lock().keys().copied().collect();
        for kind in kinds {
            // `serve_if_met` removes the waiter that it answers, so each call to `first` returns the next waiter.
            while let Some(waiter) = self.first(kind)
                && let Some(need) = &waiter.need
                && self.serve_if_met(engine, need, &waiter)
            {}
        }
    }

    /// Returns the client of this `kind` that waits for the lowest offset. Clients are of the same kind if they asked
    /// for the same `numreplicas` and `numlocal`.
    fn first(&self, kind: Kind) -> Option<Arc<Waiter>> {
        let waiters = self.waiters.lock();
        let (_, waiter) = waiters.get(&kind)?.first_key_value()?;
        Some(Arc::clone(waiter))
    }

    /// Replies to the waiter if its condition is met. Returns `true` if a reply was sent.
    fn serve_if_met(&self, engine: &Engine, need: &AckCondition, waiter: &Arc<Waiter>) -> bool {
        let count = self.count(need);
        let is_met = need.is_met(count);
        if is_met {
            let mut reply = Reply::new(Vec::new(), waiter.proto);
            need.reply(&mut reply, count);
            blocking::unblock(engine, None, waiter, reply.as_bytes());
        }
        is_met
    }
}
