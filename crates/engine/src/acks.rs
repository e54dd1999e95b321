//! How far others have followed the replication log, and the clients that wait for it (WAIT, WAITAOF).
//!
//! Replication notes what each replica acknowledges, the append-only file what it has synced; while there is neither, a
//! wait ends with its time. Must not know: replies' forms beyond numbers, sockets.

mod serve;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_resp::{Proto, Reply};
use parking_lot::Mutex;

use crate::blocking::Waiter;

/// The reply to who waits for an append-only file that there is not.
pub const NO_AOF: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// What one replica has acknowledged, as offsets of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Acked {
    /// It has received everything before this.
    pub received: u64,
    /// It has synced everything before this to its append-only file.
    pub synced: u64,
}

/// What the in-sync replicas of a primary in a cluster have, as offsets of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InSync {
    /// Number of these replicas.
    pub replicas: usize,
    /// All of them have received everything before this.
    pub received: u64,
    /// All of them have synced everything before this to their append-only files.
    pub synced: u64,
}

/// What a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// The end of what it has written.
    pub offset: u64,
    /// So many replicas.
    pub replicas: i64,
    /// WAITAOF: synced to append-only files, and so many of this server's (0 or 1). None: received by replicas.
    pub local: Option<i64>,
}

/// Those who have what is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    local: i64,
    replicas: i64,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Acks {
    replicas: Mutex<BTreeMap<u64, Acked>>,
    /// In a cluster, in place of `replicas`. Any of the in-sync replicas may be promoted, so a write survives a failover only once
    /// all of them have it.
    in_sync: Mutex<Option<InSync>>,
    /// This server's append-only file has everything before this offset; 0: there is none.
    local: AtomicU64,
    waiters: Mutex<Waiters>,
}

/// What clients wait for, but for the offset: replicas, and append-only files of this server.
type Kind = (i64, Option<i64>);

/// ```text
/// kind of need -> offset, id of the client -> waiter
/// ```
///
/// If the need with the lowest offset of its kind is not met, no other need of its kind is met. So the number of waiters
/// that an acknowledgement looks at is the number that it answers, plus one for each kind.
type Waiters = BTreeMap<Kind, BTreeMap<(u64, u64), Arc<Waiter>>>;

impl Need {
    fn kind(&self) -> Kind {
        (self.replicas, self.local)
    }

    /// True if it is there.
    pub fn is_met(&self, count: Count) -> bool {
        count.replicas >= self.replicas && self.local.is_none_or(|local| count.local >= local)
    }

    /// The reply to the client, whether it is met or not.
    pub fn reply(&self, reply: &mut Reply, count: Count) {
        if self.local.is_some() {
            reply.array(2);
            reply.int(count.local);
        }
        reply.int(count.replicas);
    }
}

impl Acks {
    /// Who has what is needed.
    pub fn count(&self, need: &Need) -> Count {
        let has = |received: u64, synced: u64| match need.local {
            None => received >= need.offset,
            Some(_) => synced >= need.offset,
        };
        let replicas = match *self.in_sync.lock() {
            Some(all) if has(all.received, all.synced) => all.replicas,
            Some(_) => 0,
            None => {
                let replicas = self.replicas.lock();
                replicas.values().filter(|r| has(r.received, r.synced)).count()
            }
        };
        let local = self.local.load(Ordering::Acquire);
        Count {
            local: i64::from(local > 0 && local >= need.offset),
            replicas: replicas as i64,
        }
    }

    /// Forgets a waiter whose wait ends.
    pub fn leave(&self, need: &Need, client: u64) {
        let mut waiters = self.waiters.lock();
        if let Some(same_kind) = waiters.get_mut(&need.kind()) {
            same_kind.remove(&(need.offset, client));
            if same_kind.is_empty() {
                waiters.remove(&need.kind());
            }
        }
    }

    /// A replica is gone.
    pub fn forget(&self, id: u64) {
        self.replicas.lock().remove(&id);
    }

    /// Up to which offset this server's append-only file is synced; 0: there is none.
    pub fn local_synced(&self) -> u64 {
        self.local.load(Ordering::Acquire)
    }
}

/// The reply to a client whose time is over: what there is.
pub fn reply_now(acks: &Acks, need: &Need, proto: Proto) -> Vec<u8> {
    let mut reply = Reply::new(Vec::new(), proto);
    need.reply(&mut reply, acks.count(need));
    reply.into_inner()
}
