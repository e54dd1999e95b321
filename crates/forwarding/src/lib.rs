//! The standalone port, on which a cluster acts as one standalone server (ADR 0069).
//!
//! ```text
//! client --> entry node                                     owner
//!            session + Entry --- channel of a link --->     session + Guest
//!
//! entry      queues a client's requests, sends them, and puts the replies in order
//! guest      runs the requests on the owner               placement  where a command runs
//! links      connects the nodes                           merge      combines the replies of several nodes
//! mux        channels with flow control on one link       profile    the state that a guest copies from its client
//! local      runs a command on this node                  wire       the messages on a channel
//! transactions  runs the requests whose keys are on several nodes
//! visit      connects the console to another node         scripts    finds a script on the other primaries
//! transport  the byte streams under the links
//! ```
//!
//! Must not know: client sockets, command handlers.

#![forbid(unsafe_code)]

mod entry;
mod guest;
mod links;
mod local;
mod merge;
mod mux;
mod placement;
mod profile;
mod scripts;
mod transactions;
pub mod transport;
mod visit;
mod wire;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_acl::Account;
use holdfast_base_net::stream::ClientStream;
use holdfast_base_notify::Notifier;
use holdfast_cluster::Cluster;
use holdfast_cluster_state::NodeId;
use holdfast_engine::Engine;
use holdfast_engine::client::{Client, capability};
use holdfast_engine::session::Session;
use holdfast_engine::session::relay::Relay;
use parking_lot::Mutex;

use links::Links;
pub use transactions::messages::prepared_commands;
pub use transactions::{TRANSACTION_STEPS, TransactionStats};
use transport::LinkTransport;

/// A task for an event loop.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs tasks and connections. The `server` crate implements this trait. The tasks of one *lane* usually run on the same event loop.
pub trait Host: Send + Sync {
    /// Runs a task in the least busy lane. `create` receives the lane.
    fn assign(self: Arc<Self>, create: Box<dyn FnOnce(usize) -> Task + '_>);

    /// Runs a task in the given lane.
    fn spawn(&self, lane: usize, task: Task);

    /// Registers `client`, and returns a task that serves it like any other connection.
    fn serve(self: Arc<Self>, stream: ClientStream, client: Client, relay: Box<dyn Relay>) -> Task;

    /// Registers `client`, and returns a task that serves it as a console that is logged in as `account`.
    fn serve_console(self: Arc<Self>, stream: ClientStream, client: Client, account: Arc<Account>) -> Task;
}

/// This node's part in forwarding, as an entry node and as an owner.
pub struct Forwarding {
    engine: Arc<Engine>,
    cluster: Arc<Cluster>,
    host: Weak<dyn Host>,
    transport: Box<dyn LinkTransport>,
    links: Links,
    /// When this process began to accept links, in monotonic ms.
    started_ms: i64,
    /// The guests on this node, by the id of their client.
    guests: Mutex<HashMap<u64, Option<RunningGuest>>>,
    /// Rises whenever the owner of slot 0 changes, or a link to it opens. See [`Self::announce_home`].
    home_version: AtomicU64,
    /// Notified when a guest has ended.
    guest_ended: Notifier,
    transactions: transactions::Transactions,
    /// One row for each lane.
    counters: Box<[CounterRow]>,
}

/// A guest's own client id, and its channel.
type RunningGuest = (u64, Weak<mux::Channel>);

/// What this node has forwarded since the statistics were reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForwardingStats {
    /// Requests that a guest has answered.
    pub requests: u64,
    /// Time from the arrival of those requests to their replies, in µs.
    pub micros: u64,
    /// Requests that lost their guest before it answered.
    pub interrupted: u64,
    /// Requests that got an error because no node served them in time, or because their outcome is unknown.
    pub failed: u64,
}

#[repr(align(128))]
#[derive(Default)]
struct CounterRow {
    requests: AtomicU64,
    micros: AtomicU64,
    interrupted: AtomicU64,
    failed: AtomicU64,
}

impl std::fmt::Debug for Forwarding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Forwarding").finish_non_exhaustive()
    }
}

impl Forwarding {
    /// Starts accepting links from other nodes. The event loops of `host` must be running.
    pub fn start(
        cluster: &Arc<Cluster>,
        transport: Box<dyn LinkTransport>,
        host: Weak<dyn Host>,
    ) -> Arc<Self> {
        let engine = Arc::clone(&cluster.engine);
        if engine.config.has_standalone_port() {
            engine.clients.randomize_ids();
        }
        let (transactions, inputs) = transactions::Transactions::new();
        let forwarding = Arc::new(Self {
            transactions,
            counters: (0..engine.rows.event_loops)
                .map(|_| CounterRow::default())
                .collect(),
            started_ms: engine.steady_ms(),
            engine,
            cluster: Arc::clone(cluster),
            host,
            transport,
            links: Links::default(),
            guests: Mutex::default(),
            home_version: AtomicU64::new(1),
            guest_ended: Notifier::default(),
        });
        links::listen(&forwarding);
        scripts::serve(&forwarding);
        if let Some(host) = forwarding.host.upgrade() {
            host.spawn(
                0,
                Box::pin(transactions::run_service(Arc::clone(&forwarding), inputs, 0)),
            );
        }
        if forwarding.engine.config.has_standalone_port() {
            holdfast_base_threads::control::spawn(Arc::clone(&forwarding).follow_home());
        }
        forwarding
    }

    /// Announces each new owner of slot 0.
    async fn follow_home(self: Arc<Self>) {
        let home = || placement::home(&self.cluster.view());
        let mut known = home();
        let follow = async {
            loop {
                let changed = || Some(home()).filter(|home| *home != known);
                known = self.cluster.view_changed.until(changed).await;
                self.announce_home();
            }
        };
        self.engine.shutdown.run_until_cancelled(follow).await;
    }

    /// Wakes all clients, so that idle ones open a guest on the owner of slot 0 too. CLIENT LIST and CLIENT KILL would
    /// otherwise miss them.
    fn announce_home(&self) {
        self.home_version.fetch_add(1, Ordering::SeqCst);
        self.engine.clients.open().for_each(|client| client.waker.wake());
    }

    /// Reports that this node is stalled while it runs the commands of the client with this id. If that is a guest, its
    /// entry node does not repeat them after a failover, because they would stall the next primary too.
    pub fn report_stall(&self, client: u64) {
        let guests = self.guests.lock();
        let guest = guests.values().flatten().find(|(id, _)| *id == client);
        if let Some(channel) = guest.and_then(|(_, channel)| channel.upgrade()) {
            let as_of_ms = channel.peer_clock().peer_ms;
            channel.notify(&wire::encode(&wire::Stall { as_of_ms }));
        }
    }

    /// Returns the guest that runs the requests of the client with this id.
    pub fn guest_of(&self, client: u64) -> Option<Arc<Client>> {
        let (own_id, _) = self.guests.lock().get(&client).cloned().flatten()?;
        self.engine.clients.get(own_id)
    }

    /// Makes `session` a client of the standalone port. Its task is in `lane`.
    pub fn enter(self: &Arc<Self>, session: &mut Session, lane: usize) {
        session.set_relay(Box::new(entry::Entry::new(Arc::clone(self), lane, false)));
    }

    /// Lets a client of the cluster port send requests over several slots. They are forwarded as on the standalone port.
    pub fn allow_cross_slot(self: &Arc<Self>, session: &mut Session) {
        let before = session
            .client
            .capabilities
            .fetch_or(capability::CROSS_SLOT, Ordering::Relaxed);
        if !session.is_standalone && before & capability::CROSS_SLOT == 0 {
            // A handler does not know its lane. The links of another one work too.
            session.relay = Some(Box::new(entry::Entry::new(Arc::clone(self), 0, true)));
        }
    }

    /// Returns a primary that this node has been unable to reach for `time`, although the cluster considers it alive.
    pub fn unreachable_primary(self: &Arc<Self>, time: Duration) -> Option<NodeId> {
        let view = self.cluster.view();
        let is_unreachable = |node: &NodeId| {
            *node != view.me
                && links::failing_for(self, *node) > time
                && !self.cluster.plane().peer(*node).failed
        };
        placement::primaries(&view).find(is_unreachable)
    }

    /// Returns the statistics.
    pub fn stats(&self) -> ForwardingStats {
        let sum = |cell: fn(&CounterRow) -> &AtomicU64| {
            self.counters
                .iter()
                .map(|row| cell(row).load(Ordering::Relaxed))
                .sum()
        };
        ForwardingStats {
            requests: sum(|row| &row.requests),
            micros: sum(|row| &row.micros),
            interrupted: sum(|row| &row.interrupted),
            failed: sum(|row| &row.failed),
        }
    }

    /// Resets the statistics (CONFIG RESETSTAT).
    pub fn reset_stats(&self) {
        self.transactions.reset_stats();
        for row in &self.counters {
            for cell in [&row.requests, &row.micros, &row.interrupted, &row.failed] {
                cell.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Adds `stats` to the row of event loop number `lane`, and resets them.
    fn count(&self, lane: usize, stats: &mut ForwardingStats) {
        let (row, stats) = (&self.counters[lane], std::mem::take(stats));
        let cells = [
            (&row.requests, stats.requests),
            (&row.micros, stats.micros),
            (&row.interrupted, stats.interrupted),
            (&row.failed, stats.failed),
        ];
        for (cell, more) in cells.into_iter().filter(|(_, more)| *more > 0) {
            cell.fetch_add(more, Ordering::Relaxed);
        }
    }
}
