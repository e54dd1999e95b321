//! Requests whose keys are on several nodes (ADR 0076). A guest that cannot run a request alone starts a transaction,
//! which its node coordinates.
//!
//! ```text
//! coordinator                                          every primary
//! request   merges, retries and answers requests       service      drives the protocol
//! attempt   one try: its rounds and its effects        peers        sends its messages
//! commands  splits a command, combines the replies     participant  reads and commits this node's parts
//! script    runs a script on a thread of its own       probes       reports keys that a blocked request can use
//! blocked   waits until a key is ready                 messages     what the nodes send to each other
//!                                                      publishing   sends Pub/Sub messages to the owner of slot 0
//! ```
//!
//! Must not know: the entry node, the framing of a guest's channel.

mod attempt;
mod blocked;
mod commands;
mod effects;
pub(crate) mod messages;
mod participant;
mod peers;
mod probes;
mod publishing;
pub(crate) mod request;
mod script;
mod service;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use holdfast_base_memory::reserve;
use holdfast_cluster_transactions::{GroupId, Target};
use holdfast_engine::worker::Worker;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};

pub use service::STEPS as TRANSACTION_STEPS;
pub(crate) use service::run as run_service;

use crate::Forwarding;
use crate::mux::Channel;

/// Maximum size of the holds and commands on one node, of one message, and of a transaction's effects, in bytes.
const MAX_BYTES: usize = 256 << 20;
/// A request may always have this many bytes. The number is low because thousands can run at once.
const MIN_REQUEST_BYTES: usize = 64 << 10;

/// Returns the size that the commands, effects or replies of one request may have now, in bytes. They exist about four
/// times on their way, and a request may take half of what is left of the reserve.
fn max_request_bytes() -> usize {
    let room = reserve::room();
    let usable = room.min(room.saturating_sub(reserve::cushion()).saturating_mul(2));
    ((usable / 8) as usize).clamp(MIN_REQUEST_BYTES, MAX_BYTES)
}

/// Returns `true` if a request that already holds `bytes` may go on. Others may have taken the room that it began with.
fn still_fits(bytes: usize) -> bool {
    bytes <= MIN_REQUEST_BYTES || bytes <= 2 * max_request_bytes()
}

/// Maximum number of scripts that this node runs as transactions at the same time. Each occupies a thread.
const MAX_SCRIPTS: usize = 64;
/// Maximum number of keys whose waiting times are kept.
const MAX_AWAITED_KEYS: usize = 128;

/// The state that this node's requests share with its service.
pub(crate) struct Transactions {
    inbox: mpsc::UnboundedSender<Input>,
    /// The requests that wait to be merged, by their first key. A key is present while a request for it is running.
    merging: Mutex<HashMap<Bytes, request::Backlog>>,
    /// The blocked requests, by the id of their wait.
    blocked: Mutex<HashMap<u64, Arc<blocked::BlockedRequest>>>,
    scripts: Arc<Semaphore>,
    counters: Counters,
    /// The total time that requests have waited for each key, in ms.
    awaited: Mutex<HashMap<Target, u64>>,
}

/// Work for the service.
pub(crate) enum Input {
    /// Another primary has opened a channel.
    Accept(Channel),
    Send(GroupId, messages::Body),
    Publish(publishing::Publication),
}

#[derive(Default)]
struct Counters {
    committed: AtomicU64,
    read_only: AtomicU64,
    merged: AtomicU64,
    retried: AtomicU64,
    failed: AtomicU64,
    waited_ms: AtomicU64,
}

/// This node's part in transactions since the statistics were reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionStats {
    /// Requests that this node has coordinated and committed.
    pub committed: u64,
    /// Requests that this node has coordinated, and that changed nothing.
    pub read_only: u64,
    /// Requests that have joined the transaction of another request.
    pub merged: u64,
    /// Attempts that started again, after a conflict, a failover or a slot migration.
    pub retried: u64,
    /// Requests that ended with an error and without effect.
    pub failed: u64,
    /// Time that requests have waited for held keys on this node, in ms. It is sampled.
    pub waited_ms: u64,
}

impl Transactions {
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<Input>) {
        let (inbox, inputs) = mpsc::unbounded_channel();
        let transactions = Self {
            inbox,
            merging: Mutex::default(),
            blocked: Mutex::default(),
            scripts: Arc::new(Semaphore::new(MAX_SCRIPTS)),
            counters: Counters::default(),
            awaited: Mutex::default(),
        };
        (transactions, inputs)
    }

    pub(crate) fn give(&self, input: Input) {
        let _fails_only_at_shutdown = self.inbox.send(input);
    }

    pub(crate) fn reset_stats(&self) {
        let Counters {
            committed,
            read_only,
            merged,
            retried,
            failed,
            waited_ms,
        } = &self.counters;
        for counter in [committed, read_only, merged, retried, failed, waited_ms] {
            counter.store(0, Ordering::Relaxed);
        }
        self.awaited.lock().clear();
    }

    /// Adds `ms` for each of `targets`. A new key replaces the one with the least time.
    fn note_waits(&self, targets: Vec<Target>, ms: u64) {
        count(&self.counters.waited_ms, targets.len() as u64 * ms);
        let mut awaited = self.awaited.lock();
        for target in targets {
            if awaited.len() >= MAX_AWAITED_KEYS && !awaited.contains_key(&target) {
                let least = awaited
                    .iter()
                    .min_by_key(|(_, ms)| **ms)
                    .map(|(key, _)| key.clone());
                least.and_then(|key| awaited.remove(&key));
            }
            *awaited.entry(target).or_default() += ms;
        }
    }
}

impl Forwarding {
    /// Returns the statistics of transactions over nodes.
    pub fn transaction_stats(&self) -> TransactionStats {
        let (counters, read) = (&self.transactions.counters, |counter: &AtomicU64| {
            counter.load(Ordering::Relaxed)
        });
        TransactionStats {
            committed: read(&counters.committed),
            read_only: read(&counters.read_only),
            merged: read(&counters.merged),
            retried: read(&counters.retried),
            failed: read(&counters.failed),
            waited_ms: read(&counters.waited_ms),
        }
    }

    /// Ends the wait of the client with this id, if this node runs its command that is blocked on several nodes. The client
    /// gets `error`, or else the reply of a timeout. Returns `false` if there is no such command.
    pub fn unblock(&self, client: u64, error: Option<&'static str>) -> bool {
        let blocked = self.transactions.blocked.lock();
        let request = blocked.values().find(|request| request.client == client);
        request.is_some_and(|request| request.unblock(error))
    }

    /// Returns the keys for which requests have waited on this node, each with the total time in ms, longest first.
    pub fn awaited_keys(&self) -> Vec<(Target, u64)> {
        let mut keys: Vec<_> = self.transactions.awaited.lock().clone().into_iter().collect();
        keys.sort_by_key(|(_, ms)| std::cmp::Reverse(*ms));
        keys
    }
}

fn count(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}

/// Calls `work` as a batch of this event loop's worker.
fn with_worker<R>(work: impl FnOnce(&mut Worker) -> R) -> R {
    Worker::with(|w, _| {
        w.begin_batch();
        let result = work(w);
        // The protocol waits for the reply gate itself.
        w.take_read_dependency();
        w.end_batch();
        result
    })
}
