//! What all threads of a server share.
//!
//! ```text
//! server.rs        what is shared, and how it begins     settings.rs   what the configuration means to threads
//! refusals.rs      why commands are refused              notify.rs     keyspace events
//! pause.rs         who has to wait at the door           output.rs     how much output a client may have
//! eviction.rs      room under maxmemory
//! ```
//!
//! Must not know: sockets; the bytes of a command.

mod eviction;
mod notify;
mod output;
mod pause;
mod refusals;
mod settings;

pub use output::CROWDED;
pub use pause::{Hold, PauseMode};
pub use refusals::{READONLY, STALE};

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use holdfast_config::{Config, Param};
use holdfast_log::ReplicationLog;
use holdfast_storage::effects::Garbage;
use holdfast_storage::keyspace::Keyspace;
use holdfast_wire::tls::Tls;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::acks::Acks;
use crate::acl::Acl;
use crate::activity::Activity;
use crate::blocking::Blocking;
use crate::changes::Listeners;
use crate::client::{Client, Clients};
use crate::client_memory::ClientMemory;
use crate::clock::Clock;
use crate::gate::Gate;
use crate::memory;
use crate::observe::Observe;
use crate::pubsub::PubSub;
use crate::reclaim::Reclaim;
use crate::role::{Role, new_id};
use crate::routing::SlotRouting;
use crate::scripting::Scripts;
use crate::stats::{Counters, Stats};
use crate::throttle::Throttle;
use crate::tracking::Tracking;

/// The version that clients are told: the Redis whose commands and formats are here.
pub const REDIS_VERSION: &str = "7.2.4";
/// Our own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Bytes of the replication log that are kept while it has no reader: small enough to stay in the processor's cache.
/// With the first reader it grows to `repl-backlog-size`, as Redis makes its backlog for the first replica.
pub const UNREAD_LOG: usize = 64 << 10;

/// Rows of counters beside the workers'. The first one counts what happens when connections end; rows 1 and 2 belong to the
/// threads `cron` and `reclaim`.
pub const EXTRA_ROWS: usize = 6;
/// Row of the thread that loads, counted from the number of workers.
pub const LOADER_ROW: usize = 3;
/// Row of the spare worker.
pub const SPARE_ROW: usize = 4;
/// Row of the thread that applies a primary's stream.
pub const APPLIER_ROW: usize = 5;

/// The state that every command may touch. Knows no file, no replica and no other node.
#[derive(Debug)]
pub struct Engine {
    /// The data.
    pub keyspace: Keyspace,
    /// The configuration.
    pub config: Config,
    /// The replication log.
    pub log: Arc<ReplicationLog>,
    /// The connections.
    pub clients: Clients,
    /// What the connections take.
    pub client_memory: ClientMemory,
    /// The channels.
    pub pubsub: PubSub,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// Client-side caching.
    pub tracking: Arc<Tracking>,
    /// The clients that wait for keys.
    pub blocking: Blocking,
    /// How far others have followed the log.
    pub acks: Arc<Acks>,
    /// The users.
    pub acl: Acl,
    /// The counters.
    pub stats: Stats,
    /// Logs and watchers of commands.
    pub observe: Observe,
    /// What the threads are doing.
    pub activity: Activity,
    /// The replication role.
    pub role: Role,
    /// The slot ownership that commands are routed by. Set once, in cluster mode only.
    pub routing: OnceLock<Arc<SlotRouting>>,
    /// The listeners to changes of the data.
    pub listeners: Listeners,
    /// Start time of the shutdown that is in progress.
    pub shutdown_since: Mutex<Option<Instant>>,
    /// The last error of the append-only file, while writes are refused because of it.
    aof_error: Mutex<Option<String>>,
    /// Freeing in the background.
    pub reclaim: Reclaim,
    /// Whether writers wait.
    pub throttle: Arc<Throttle>,
    /// Whether replies wait.
    pub gate: Gate,
    refusals: AtomicU8,
    /// 40 hex digits, new at every start.
    pub run_id: String,
    /// The time.
    pub clock: Clock,
    /// When it started.
    pub started: Instant,
    /// Unix ms of the start.
    pub started_ms: i64,
    /// Bytes in use when it had just been made.
    pub startup_memory: u64,
    /// Number of workers.
    pub threads: usize,
    /// Ends everything when cancelled.
    pub shutdown: CancellationToken,
    /// DEBUG SET-ACTIVE-EXPIRE.
    pub active_expire: AtomicBool,
    /// DEBUG PAUSE-CRON.
    pub cron_paused: AtomicBool,
    /// DEBUG SET-SKIP-CHECKSUM-VALIDATION.
    pub skip_checksum: AtomicBool,
    /// Ports that the server really listens on (a configured 0 means none).
    pub tcp_port: AtomicU64,
    /// What TLS connections are made with.
    pub tls: Tls,
    pause_until_ms: AtomicI64,
    pause_all: AtomicBool,
    /// Why writes are held back: bits of [`Hold`].
    holds: AtomicU8,
    attack_logged_ms: AtomicI64,
    evicting: AtomicBool,
    /// Set by the cron job that sums up the output of all clients.
    pub output_crowded: AtomicBool,
}

impl Engine {
    /// A server with this configuration, and what its reclaiming thread must be given.
    pub fn new(config: Config, threads: usize) -> (Arc<Self>, Receiver<Vec<Garbage>>) {
        let (reclaim, garbage) = Reclaim::new();
        let databases = config.int(if config.flag(Param::ClusterEnabled) {
            Param::ClusterDatabases
        } else {
            Param::Databases
        }) as u32;
        let log = Arc::new(ReplicationLog::new(UNREAD_LOG));
        let clock = Clock::default();
        let listeners = Listeners::default();
        let tracking = Arc::new(Tracking::new(listeners.key_interest()));
        listeners.add(&tracking);
        let mut engine = Self {
            keyspace: Keyspace::new(databases, Keyspace::SHARDS),
            log,
            clients: Clients::default(),
            client_memory: ClientMemory::default(),
            pubsub: PubSub::default(),
            scripts: Scripts::new(threads + EXTRA_ROWS),
            tracking,
            blocking: Blocking::default(),
            acks: Arc::default(),
            acl: Acl::new(&config),
            stats: Stats::new(threads + EXTRA_ROWS),
            observe: Observe::new(threads + EXTRA_ROWS),
            activity: Activity::new(threads + EXTRA_ROWS),
            role: Role::default(),
            routing: OnceLock::new(),
            listeners,
            shutdown_since: Mutex::default(),
            aof_error: Mutex::default(),
            reclaim,
            throttle: Arc::default(),
            gate: Gate::new(threads + EXTRA_ROWS),
            refusals: AtomicU8::new(0),
            run_id: new_id().to_string(),
            started: Instant::now(),
            started_ms: clock.unix_ms(),
            clock,
            startup_memory: 0,
            threads,
            shutdown: CancellationToken::new(),
            active_expire: AtomicBool::new(true),
            cron_paused: AtomicBool::new(false),
            skip_checksum: AtomicBool::new(false),
            tcp_port: AtomicU64::new(0),
            tls: Tls::default(),
            pause_until_ms: AtomicI64::new(0),
            pause_all: AtomicBool::new(false),
            holds: AtomicU8::new(0),
            attack_logged_ms: AtomicI64::new(0),
            evicting: AtomicBool::new(false),
            output_crowded: AtomicBool::new(false),
            config,
        };
        // What this thread has made so far is in use as long as the server is.
        memory::publish();
        engine.startup_memory = memory::used();

        (Arc::new(engine), garbage)
    }

    /// Unix time in milliseconds. Durations are measured with [`Self::steady_ms`].
    pub fn now_ms(&self) -> i64 {
        self.clock.unix_ms()
    }

    /// Milliseconds of a clock that only counts on, see [`crate::clock`].
    pub fn steady_ms(&self) -> i64 {
        self.clock.steady_ms()
    }

    /// Tells the operator, once a minute at most, that a client speaks HTTP.
    pub fn warn_of_attack(&self, client: &Client) {
        const EVERY_MS: i64 = 60_000;
        let (now, last) = (self.steady_ms(), &self.attack_logged_ms);
        if now - last.load(Ordering::Relaxed) > EVERY_MS {
            last.store(now, Ordering::Relaxed);
            tracing::warn!(
                addr = client.addr,
                "Possible SECURITY ATTACK: a client sends POST or Host:, as a browser does that is made to talk to this port (cross protocol scripting). Connection closed."
            );
        }
    }

    /// The counters of all threads.
    pub fn totals(&self) -> Counters {
        self.stats.total()
    }

    /// Returns how long the shutdown has been in progress, or `None` if there is none.
    pub fn shutdown_elapsed(&self) -> Option<std::time::Duration> {
        self.shutdown_since.lock().map(|since| since.elapsed())
    }
}
