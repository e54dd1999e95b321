//! Records acknowledgements, and answers the clients in WAIT and WAITAOF that they satisfy.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_resp::Reply;

use super::{Acked, Acks, InSync, Kind, NO_AOF, Need};
use crate::Engine;
use crate::blocking::{self, Waiter};

impl Acks {
    /// Has the waiter answered as soon as its need is met. The wait must not end before this returns, unless it ends here.
    pub fn enter(&self, engine: &Engine, need: &Need, waiter: &Arc<Waiter>) {
        let place = (need.offset, waiter.client.id);
        self.waiters
            .lock()
            .entry(need.kind())
            .or_default()
            .insert(place, Arc::clone(waiter));
        // An acknowledgement between the client's look and this is not announced again.
        self.serve_if_met(engine, need, waiter);
    }

    /// A replica has acknowledged. `id`: its client's.
    pub fn acknowledged(&self, engine: &Engine, id: u64, acked: Acked) {
        self.replicas.lock().insert(id, acked);
        self.serve(engine);
    }

    /// The in-sync replicas, or what they have, may have changed. `server` is a node of a cluster.
    pub fn set_in_sync(&self, engine: &Engine, in_sync: InSync) {
        if self.in_sync.lock().replace(in_sync) != Some(in_sync) {
            self.serve(engine);
        }
    }

    /// The append-only file has been synced up to an offset.
    pub fn synced(&self, engine: &Engine, offset: u64) {
        self.local.fetch_max(offset, Ordering::Release);
        self.serve(engine);
    }

    /// There is no append-only file any more: who waits for it waits in vain.
    pub fn no_local(&self, engine: &Engine) {
        self.local.store(0, Ordering::Release);
        let waiters = self.waiters.lock();
        let of_kinds = waiters
            .iter()
            .filter(|((_, local), _)| local.is_some_and(|n| n > 0));
        let in_vain: Vec<Arc<Waiter>> = of_kinds
            .flat_map(|(_, waiters)| waiters.values().cloned())
            .collect();
        drop(waiters);
        for waiter in in_vain {
            let mut reply = Reply::new(Vec::new(), waiter.proto);
            reply.error(NO_AOF);
            blocking::unblock(engine, None, &waiter, reply.as_bytes());
        }
    }

    fn serve(&self, engine: &Engine) {
        let kinds: Vec<Kind> = self.waiters.lock().keys().copied().collect();
        for kind in kinds {
            // An answered waiter has left the table.
            while let Some(waiter) = self.first(kind)
                && let Some(need) = &waiter.need
                && self.serve_if_met(engine, need, &waiter)
            {}
        }
    }

    /// The waiter with the lowest offset of its kind.
    fn first(&self, kind: Kind) -> Option<Arc<Waiter>> {
        let waiters = self.waiters.lock();
        let (_, waiter) = waiters.get(&kind)?.first_key_value()?;
        Some(Arc::clone(waiter))
    }

    /// Answers a waiter if its need is met. Returns `false` if it is not.
    fn serve_if_met(&self, engine: &Engine, need: &Need, waiter: &Arc<Waiter>) -> bool {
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
