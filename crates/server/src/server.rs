//! The whole server: the engine and the layers on top of it.
//!
//! Must not know: the handlers of commands.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock, Weak};

use holdfast_admin::LoadHistory;
use holdfast_backup::Backups;
use holdfast_base_os::oom_score::OomScore;
use holdfast_base_os::supervisor::Supervisor;
use holdfast_cluster::Cluster;
use holdfast_cluster_state::state::Node;
use holdfast_config::Config;
use holdfast_engine::client::Client;
use holdfast_engine::role::new_id;
use holdfast_engine::session::Session;
use holdfast_engine::{Engine, memory};
use holdfast_forwarding::Forwarding;
use holdfast_persistence::{DiskOptions, Persistence};
use holdfast_replication::Replication;
use holdfast_search::SearchService;
use holdfast_storage::effects::Garbage;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::cron::Rates;
use crate::net::workers::Workers;
use crate::shutdown::Shutdown;

/// A request to the listener thread: the configuration with the new addresses, the signal that CONFIG SET has ended, and
/// the channel for the result.
pub type Rebind = (
    Arc<Config>,
    CancellationToken,
    std::sync::mpsc::Sender<Result<(), String>>,
);

/// A running server.
pub struct Server {
    /// The data, the clients and the configuration.
    pub engine: Arc<Engine>,
    /// Snapshots and the append-only file.
    pub persistence: Arc<Persistence>,
    /// The links to the primary and to the replicas.
    pub replication: Arc<Replication>,
    /// The search indexes.
    pub search: Arc<SearchService>,
    /// The running backup and the schedule.
    pub(crate) backups: Arc<Backups>,
    /// This node's cluster state. Set once, in cluster mode only.
    pub cluster: OnceLock<Arc<Cluster>>,
    /// The links for the standalone port. Set once, in cluster mode only.
    pub(crate) forwarding: OnceLock<Arc<Forwarding>>,
    /// The primary that the sentinel port has last announced to its subscribers.
    pub(crate) announced_primary: Mutex<Option<Node>>,
    /// The shutdown that is in progress, if any.
    pub(crate) shutdown: Shutdown,
    /// The service manager that started the process.
    pub(crate) supervisor: Supervisor,
    /// The process's score for the OOM killer.
    oom_score: OomScore,
    /// The event loops and their threads, once they have started.
    pub(crate) workers: OnceLock<Workers>,
    /// The id of this server run: 40 hex digits, regenerated at every startup.
    pub(crate) run_id: String,
    /// The TCP port that the server is listening on.
    pub(crate) tcp_port: AtomicU64,
    /// Memory in use right after the engine was created, in bytes.
    pub(crate) startup_memory: u64,
    /// The samples for the console's charts.
    pub(crate) load: Arc<LoadHistory>,
    /// The rates that INFO shows.
    pub(crate) rates: Mutex<Rates>,
    /// The channel for asking the listening thread to bind its sockets again.
    pub(crate) rebinds: OnceLock<tokio::sync::mpsc::UnboundedSender<Rebind>>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}

impl Server {
    /// Creates a server for `threads` workers, without starting any thread. Also returns the channel from which the
    /// `reclaim` thread receives values to free.
    ///
    /// # Panics
    /// Panics unless [`crate::parse_command_line`] has registered the commands.
    pub fn new(config: Config, threads: usize, disk: DiskOptions) -> (Arc<Self>, Receiver<Vec<Garbage>>) {
        let (engine, garbage) = Engine::new(config, threads);
        // Add this thread's allocations to the global total first, so that `startup_memory` includes them.
        let startup_memory = memory::used();
        let server = Arc::new_cyclic(|commands: &Weak<Self>| {
            let persistence = Persistence::new(&engine, commands.clone(), disk);
            let replication = Replication::new(&persistence);
            let search = SearchService::new(&engine);
            search.answer_scans_with(crate::commands::time_series::answer_scan);
            Self {
                backups: Backups::new(&replication),
                replication,
                search,
                supervisor: Supervisor::detect(&engine.config),
                oom_score: OomScore::default(),
                engine,
                persistence,
                cluster: OnceLock::new(),
                forwarding: OnceLock::new(),
                announced_primary: Mutex::default(),
                shutdown: Shutdown::default(),
                workers: OnceLock::new(),
                load: Arc::default(),
                run_id: new_id().to_string(),
                tcp_port: AtomicU64::new(0),
                startup_memory,
                rates: Mutex::default(),
                rebinds: OnceLock::new(),
            }
        });
        (server, garbage)
    }

    /// Creates the session of a new client.
    pub fn session(self: &Arc<Self>, client: Arc<Client>) -> Session {
        Session::new(Arc::clone(&self.engine), Arc::<Self>::downgrade(self), client)
    }

    /// Applies `oom-score-adj` for the current role. Logs the error and returns `false` if the system refuses.
    pub(crate) fn update_oom_score(&self, config: &Config) -> bool {
        self.oom_score
            .update(config, self.engine.role.is_replica())
            .inspect_err(|error| tracing::warn!(%error, "Failed to set oom_score_adj"))
            .is_ok()
    }

    /// Resets the statistics (CONFIG RESETSTAT).
    pub fn reset_stats(&self) {
        let changes = holdfast_persistence::saving::changes(&self.persistence);
        self.engine.stats.reset();
        self.engine.stats.dirty_base.store(
            self.engine.totals().dirty as i64 - changes as i64,
            Ordering::Relaxed,
        );
        self.engine.observe.slot_stats.reset_all();
        self.engine.client_memory.reset_stats();
        self.engine.scripts.cache.reset_stats();
        self.search.reset_stats();
        self.replication.primary.reset_counts();
        if let Some(forwarding) = self.forwarding.get() {
            forwarding.reset_stats();
        }
        self.replication
            .follower
            .failed_commands
            .store(0, Ordering::Relaxed);
        self.engine
            .stats
            .peak_memory
            .store(memory::used(), Ordering::Relaxed);
        *self.rates.lock() = Rates::default();
    }

    /// Rebinds the listeners to the addresses and ports in `config`. On failure, the old listeners stay active. The new
    /// listeners accept no client until `ended` is cancelled.
    ///
    /// # Errors
    /// Returns an error naming the address that could not be bound.
    pub fn rebind(&self, config: Arc<Config>, ended: CancellationToken) -> Result<(), String> {
        let Some(control) = self.rebinds.get() else {
            return Ok(());
        };
        let (done, result) = std::sync::mpsc::channel();
        let gone = || "the listening thread does not answer".to_owned();
        control.send((config, ended, done)).map_err(|_| gone())?;
        result
            .recv_timeout(std::time::Duration::from_secs(10))
            .map_err(|_| gone())?
    }
}
