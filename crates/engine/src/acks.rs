//! Implements WAIT and WAITAOF. Tracks how much of the replication log has been acknowledged, and which clients are
//! waiting for acknowledgements.
//!
//! Replication reports the offset that each replica has acknowledged. The append-only file reports the offset that it
//! has synced. If the server has neither, a waiting client simply times out.
//!
//! Must not know: sockets, or the format of any reply except those of WAIT and WAITAOF.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_resp::{Proto, Reply};
use parking_lot::Mutex;

use crate::client::Waiter;

/// Error reply for a WAITAOF that requires a local sync while the append-only file is disabled.
pub const NO_AOF: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// The log offsets that one replica has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Acked {
    /// Offset up to which the replica has received the log.
    pub received: u64,
    /// Offset up to which the replica has synced its append-only file.
    pub synced: u64,
}

/// The log offsets reached by the in-sync replicas of a cluster primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InSync {
    /// Number of in-sync replicas.
    pub replicas: usize,
    /// Offset up to which all in-sync replicas have received the log.
    pub received: u64,
    /// Offset up to which all in-sync replicas have synced their append-only files.
    pub synced: u64,
}

/// The condition that a WAIT or WAITAOF client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckCondition {
    /// Log offset at the end of the client's last write.
    pub offset: u64,
    /// Number of replicas required.
    pub replicas: i64,
    /// The `numlocal` argument of WAITAOF (0 or 1), or `None` for WAIT. WAITAOF counts the replicas that have synced
    /// the log up to `offset`. WAIT counts those that have received it.
    pub local: Option<i64>,
}

/// The result of WAIT or WAITAOF. `replicas` counts the replicas that have reached the requested offset. `local` is 1
/// if the local append-only file has reached that offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckCount {
    local: i64,
    replicas: i64,
}

/// The acknowledged offsets and the clients waiting for them.
#[derive(Debug, Default)]
pub struct Acks {
    pub(crate) replicas: Mutex<BTreeMap<u64, Acked>>,
    /// The progress of the in-sync replicas in cluster mode. A failover may promote any in-sync replica, so a write is
    /// safe only when every in-sync replica has the write. `replicas` then holds only replicas that decline promotion.
    pub(crate) in_sync: Mutex<Option<InSync>>,
    /// Offset up to which the local append-only file is synced, or `None` if there is no such file.
    pub(crate) local: Mutex<Option<u64>>,
    pub(crate) waiters: Mutex<Waiters>,
}

/// The `numreplicas` and `numlocal` arguments of a WAIT or WAITAOF. Used to group the waiting clients.
pub(crate) type Kind = (i64, Option<i64>);

/// Waiting clients, grouped by kind of condition.
///
/// ```text
/// kind of condition -> offset, client id -> waiter
/// ```
///
/// The waiters of one kind are sorted by offset. After an acknowledgement, they are answered in that order until one is
/// not yet satisfied. The rest wait for higher offsets, so they need no check.
type Waiters = BTreeMap<Kind, BTreeMap<(u64, u64), Arc<Waiter>>>;

impl AckCondition {
    pub(crate) fn kind(&self) -> Kind {
        (self.replicas, self.local)
    }

    /// Returns `true` if `count` satisfies the condition.
    pub fn is_met(&self, count: AckCount) -> bool {
        count.replicas >= self.replicas && self.local.is_none_or(|local| count.local >= local)
    }

    /// Writes the client's reply, whether or not the condition is met.
    pub fn reply(&self, reply: &mut Reply, count: AckCount) {
        if self.local.is_some() {
            reply.array(2);
            reply.int(count.local);
        }
        reply.int(count.replicas);
    }
}

impl Acks {
    /// Returns how many replicas have reached `need.offset`, and whether the local append-only file has reached it.
    pub fn count(&self, need: &AckCondition) -> AckCount {
        let has = |received: u64, synced: u64| match need.local {
            None => received >= need.offset,
            // A replica without an append-only file has the offset 0.
            Some(_) => synced >= need.offset.max(1),
        };
        let others = || {
            let replicas = self.replicas.lock();
            replicas.values().filter(|r| has(r.received, r.synced)).count()
        };
        let replicas = match *self.in_sync.lock() {
            Some(all) if all.replicas > 0 && !has(all.received, all.synced) => 0,
            Some(all) => all.replicas + others(),
            None => others(),
        };
        let local = *self.local.lock();
        AckCount {
            local: i64::from(local >= Some(need.offset)),
            replicas: replicas as i64,
        }
    }

    /// Removes a client from the table of waiters.
    pub fn leave(&self, need: &AckCondition, client: u64) {
        let mut waiters = self.waiters.lock();
        if let Some(same_kind) = waiters.get_mut(&need.kind()) {
            same_kind.remove(&(need.offset, client));
            if same_kind.is_empty() {
                waiters.remove(&need.kind());
            }
        }
    }

    /// Removes a disconnected replica.
    pub fn forget(&self, id: u64) {
        self.replicas.lock().remove(&id);
    }
}

/// Builds the reply for a client that timed out, using the current counts.
pub fn reply_now(acks: &Acks, need: &AckCondition, proto: Proto) -> Vec<u8> {
    let mut reply = Reply::new(Vec::new(), proto);
    need.reply(&mut reply, acks.count(need));
    reply.into_inner()
}
