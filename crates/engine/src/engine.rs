//! The state that all threads share to run commands.
//!
//! ```text
//! engine.rs        shared state and its construction    settings.rs   settings derived from the configuration
//! refusals.rs      why commands are refused             notify.rs     keyspace events
//! pause.rs         pausing and throttling commands      output.rs     client output limits
//! eviction.rs      enforcing maxmemory
//! ```
//!
//! Must not know: sockets; the bytes of a command.

pub(crate) mod eviction;
mod notify;
mod output;
mod pause;
mod refusals;
mod reserve;
mod settings;

pub use pause::PauseMode;
pub use refusals::{DATA_LOST, READONLY, RESTORE_MARKER, STALE, WaitingWrites};

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use holdfast_base_net::tls::Tls;
use holdfast_config::Config;
use holdfast_replication_log::ReplicationLog;
use holdfast_storage::effects::Garbage;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::snapshot::SnapshotCut;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::eviction::EvictionLow;
use self::pause::Pauses;
use self::refusals::Refusals;
use crate::acks::Acks;
use crate::acl::Acl;
use crate::activity::Activity;
use crate::blocking::Blocking;
use crate::changes::Listeners;
use crate::client::{Client, Clients};
use crate::client_memory::ClientMemory;
use crate::clock::Clock;
use crate::cold::ColdValues;
use crate::definitions::SavedDefinitions;
use crate::gate::Gate;
use crate::log_growth::LogGrowth;
use crate::observe::Observe;
use crate::pubsub::PubSub;
use crate::receipts::Receipts;
use crate::reclaim::Reclaim;
use crate::role::Role;
use crate::routing::SlotRouting;
use crate::rows::ThreadRows;
use crate::scripting::Scripts;
use crate::stats::{Counters, Stats};
use crate::throttle::Throttle;
use crate::tracking::Tracking;
use crate::transactions::Transactions;
use crate::wait::{WaitReason, Waits};
use crate::write_stop::WriteStops;

/// The version of Holdfast.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Size of the replication log while it has no reader, in bytes. This size fits in the CPU cache. The log grows to
/// `repl-backlog-size` when the first reader attaches, just as Redis creates its backlog for the first replica.
pub const UNREAD_LOG_BYTES: usize = 64 << 10;

/// The shared state that any command may access. It knows nothing about files, replicas or other nodes.
pub struct Engine {
    /// The data.
    pub keyspace: Keyspace,
    /// The values that are compressed or on disk.
    pub cold: ColdValues,
    /// The configuration.
    pub config: Config,
    /// The replication log.
    pub log: Arc<ReplicationLog>,
    /// Asks for checks of the log's readers as the log grows.
    pub log_growth: Arc<LogGrowth>,
    /// The connections.
    pub clients: Clients,
    /// Memory used by the connections.
    pub client_memory: ClientMemory,
    /// The channels.
    pub pubsub: PubSub,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// Client-side caching.
    pub tracking: Arc<Tracking>,
    /// The clients that wait for keys.
    pub blocking: Blocking,
    /// The commands that cannot run yet.
    pub waits: Waits,
    /// Log offsets acknowledged by replicas and the append-only file.
    pub acks: Arc<Acks>,
    /// The users.
    pub acl: Acl,
    /// The counters.
    pub stats: Stats,
    /// The state of MONITOR and of the command logs, such as SLOWLOG.
    pub observe: Observe,
    /// The current activity of each thread.
    pub activity: Activity,
    /// The replication role.
    pub role: Role,
    /// The slot ownership state, used to route commands. Set once, in cluster mode only.
    pub routing: OnceLock<Arc<SlotRouting>>,
    /// The replies to recent forwarded writes.
    pub receipts: Receipts,
    /// The holds and records of transactions over nodes.
    pub transactions: Transactions,
    /// The listeners that are notified of data changes.
    pub listeners: Listeners,
    /// The definitions of search indexes, which snapshots include.
    pub definitions: SavedDefinitions,
    /// The queue of values to free in the background.
    pub reclaim: Reclaim,
    /// The running snapshot. The old values that it keeps do not count toward `maxmemory`.
    pub snapshot: Arc<Mutex<Option<Arc<SnapshotCut>>>>,
    /// The write throttle.
    pub throttle: Arc<Throttle>,
    /// Delays each reply until the relevant writes have reached the AOF and the in-sync replicas.
    pub gate: Gate,
    /// The wall clock and the monotonic clock.
    pub clock: Clock,
    /// The number of threads, and each thread's index in per-thread arrays such as the statistics.
    pub rows: ThreadRows,
    /// A token whose cancellation shuts the server down.
    pub shutdown: CancellationToken,
    /// Start time of the shutdown that is in progress.
    shutdown_since: Mutex<Option<Instant>>,
    /// The switches of the DEBUG command.
    pub debug: DebugSwitches,
    /// The TLS configuration.
    pub tls: Tls,
    refusals: Refusals,
    pauses: Pauses,
    /// The failovers, migrations, backups and shutdowns that have stopped writes.
    pub write_stops: WriteStops,
    eviction_low: Mutex<Option<EvictionLow>>,
}

// A derived implementation would format the whole server, and each crate with a trait object would compile it again.
impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").finish_non_exhaustive()
    }
}

/// The switches that the DEBUG command sets.
#[derive(Debug)]
pub struct DebugSwitches {
    /// Whether active expiry is enabled (DEBUG SET-ACTIVE-EXPIRE).
    pub active_expire: AtomicBool,
    /// Whether the periodic jobs are paused (DEBUG PAUSE-CRON).
    pub cron_paused: AtomicBool,
    /// Whether checksum validation is skipped (DEBUG SET-SKIP-CHECKSUM-VALIDATION).
    pub skip_checksum: AtomicBool,
    /// The step of a transaction over nodes before which the process exits (DEBUG EXIT-BEFORE).
    pub exit_before: OnceLock<String>,
}

impl Engine {
    /// Creates the engine. Also returns the receiver from which the `reclaim` thread takes values to free.
    pub fn new(config: Config, threads: usize) -> (Arc<Self>, Receiver<Vec<Garbage>>) {
        let rows = ThreadRows::new(threads);
        let (reclaim, garbage) = Reclaim::new();
        let transactions = Transactions::new(config.cluster_enabled());
        let databases = match config.cluster_enabled() {
            true if config.has_standalone_port() => config.cluster_databases().max(config.databases()),
            true => config.cluster_databases(),
            false => config.databases(),
        };
        let log = Arc::new(ReplicationLog::new(UNREAD_LOG_BYTES));
        if config.cluster_enabled() {
            // Start the log even though no replica is connected yet. A cluster needs log offsets to decide on failovers
            // and to maintain the in-sync set.
            log.start_recording();
        }
        let listeners = Listeners::default();
        let tracking = Arc::new(Tracking::new(listeners.key_interest()));
        listeners.add_for_keys(&tracking);
        let keyspace = Keyspace::new(databases, Keyspace::STRIPES);
        let waits = Waits::new(&keyspace.slow_commands);
        let throttle = Arc::new(Throttle::new(waits.notifier(WaitReason::Throttle)));
        let engine = Self {
            keyspace,
            cold: ColdValues::default(),
            log_growth: LogGrowth::watch(&log, &throttle),
            log,
            clients: Clients::default(),
            client_memory: ClientMemory::default(),
            pubsub: PubSub::default(),
            scripts: Scripts::new(rows.count(), waits.clone()),
            tracking,
            blocking: Blocking::default(),
            acks: Arc::default(),
            acl: Acl::new(&config),
            stats: Stats::new(rows.count()),
            observe: Observe::new(rows.count()),
            activity: Activity::new(rows.count()),
            role: Role::default(),
            routing: OnceLock::new(),
            receipts: Receipts::default(),
            transactions,
            listeners,
            definitions: SavedDefinitions::default(),
            shutdown_since: Mutex::default(),
            reclaim,
            snapshot: Arc::default(),
            throttle,
            waits,
            gate: Gate::new(rows.event_loops),
            rows,
            clock: Clock::default(),
            shutdown: CancellationToken::new(),
            debug: DebugSwitches {
                active_expire: AtomicBool::new(true),
                cron_paused: AtomicBool::new(false),
                skip_checksum: AtomicBool::new(false),
                exit_before: OnceLock::new(),
            },
            tls: Tls::default(),
            refusals: Refusals::default(),
            pauses: Pauses::default(),
            write_stops: WriteStops::default(),
            eviction_low: Mutex::default(),
            config,
        };
        (Arc::new(engine), garbage)
    }

    /// Returns the Unix time in ms. Use [`Self::steady_ms`] for durations.
    pub fn now_ms(&self) -> i64 {
        self.clock.unix_ms()
    }

    /// Returns the monotonic clock in ms. See [`crate::clock`].
    pub fn steady_ms(&self) -> i64 {
        self.clock.steady_ms()
    }

    /// Logs a warning that a client is sending HTTP. The warning is logged at most once a minute.
    pub fn warn_of_attack(&self, client: &Client) {
        const WARNING_INTERVAL_MS: i64 = 60_000;
        static LOGGED_MS: AtomicI64 = AtomicI64::new(0);
        let (now, last) = (self.steady_ms(), &LOGGED_MS);
        if now - last.load(Ordering::Relaxed) > WARNING_INTERVAL_MS {
            last.store(now, Ordering::Relaxed);
            tracing::warn!(
                addr = client.addr,
                "Possible SECURITY ATTACK: a client sent POST or Host:, which suggests that a browser was tricked into connecting to this port (cross protocol scripting). Connection closed."
            );
        }
    }

    /// Returns the counters summed over all threads.
    pub fn totals(&self) -> Counters {
        self.stats.total()
    }

    /// Records that a shutdown has begun, or that it was cancelled.
    pub fn set_shutting_down(&self, on: bool) {
        *self.shutdown_since.lock() = on.then(Instant::now);
    }

    /// Returns how long the shutdown has been in progress, or `None` if there is none.
    pub fn shutdown_elapsed(&self) -> Option<std::time::Duration> {
        self.shutdown_since.lock().map(|since| since.elapsed())
    }
}
