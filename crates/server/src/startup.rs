//! Server startup and clean shutdown: limits, pid file, sockets, threads, signals.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SendError;

use anyhow::{Context, bail};
use holdfast_base_net::bind::{self, Listening};
use holdfast_base_os::logging;
use holdfast_base_os::supervisor::Supervisor;
use holdfast_cluster::shape::{StopNotice, drain_before_exit};
use holdfast_config::{
    Config, LogLevel, Param, SHUTDOWN_FAILOVER, SHUTDOWN_FORCE, SHUTDOWN_NOSAVE, SHUTDOWN_NOW, SHUTDOWN_SAFE,
    SHUTDOWN_SAVE,
};
use holdfast_engine::registry::Registry;
use holdfast_engine::{REDIS_VERSION, VERSION, acl};
use holdfast_forwarding::transport::LinkTransport;
use holdfast_persistence::{DiskOptions, encryption, leftovers};
use holdfast_replication::{files, replica};
use holdfast_storage::keyspace::StripeSet;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::net::listener;
use crate::server::{Rebind, Server};
use crate::shutdown::{self, ShutdownOptions};
use crate::threads::Threads;
use crate::{backup_calls, panic_report, warnings, watchdog};

/// Number of file descriptors reserved for listeners, files and runtimes.
const RESERVED_FILES: u64 = 32;

/// Why the server exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// A shutdown was requested.
    Asked,
    /// An error occurred and has already been logged to standard output.
    Failed,
}

/// Runs a server until shutdown.
///
/// # Errors
/// Returns an error if startup fails because a directory, file or address is unavailable. The caller should print the
/// message, because the operator may not check the log file.
pub fn run(config: Config) -> anyhow::Result<ExitReason> {
    let dir = config.dir();
    std::env::set_current_dir(&dir).with_context(|| format!("Can't chdir to '{}'", dir.display()))?;
    // Do not daemonize under a service manager, because the manager would lose track of the forked process.
    if config.daemonize() && Supervisor::detect(&config) == Supervisor::None {
        // Only the detached process returns. It keeps the working directory and closes the standard streams.
        fork::daemon(true, false).context("can't run in the background")?;
    }
    let logfile = config.logfile().unwrap_or_default();
    let level = config.loglevel();
    logging::start(&config).with_context(|| format!("Can't open the log file {}", logfile.display()))?;
    holdfast_base_os::command_line::hide_secrets();
    panic_report::install();
    banner(&config);
    match serve(config) {
        Ok(()) => Ok(ExitReason::Asked),
        Err(error) => {
            tracing::error!("{}. Exiting.", format!("{error:#}").trim_end_matches(['.', '!']));
            if logfile.as_os_str().is_empty() && level != LogLevel::Nothing {
                Ok(ExitReason::Failed)
            } else {
                Err(error)
            }
        }
    }
}

/// Runs the server once logging is set up. The caller logs any error.
fn serve(config: Config) -> anyhow::Result<()> {
    holdfast_persistence::writable::check(&config).map_err(anyhow::Error::msg)?;
    if config.has_standalone_port() && !config.cluster_enabled() {
        bail!("standalone-port needs cluster-enabled yes. Without a cluster, port serves the same clients");
    }
    if config.has_sentinel_port() && !config.has_standalone_port() {
        bail!("sentinel-port needs a standalone-port, to which it sends its clients");
    }
    raise_file_limit(&config);
    holdfast_base_threads::control::start().context("Cannot start the control runtime")?;
    Registry::get().rename(config.rename_command_lines())?;
    let pidfile = pidfile(&config);
    let threads = config.io_threads();
    let (server, garbage) = Server::new(config, threads, DiskOptions::default());
    panic_report::watch(&server)?;
    server.supervisor.starting(&server.engine.config);
    // Set the loading flag before any thread starts. Otherwise an AOF rewrite could run on the still empty keyspace and
    // replace the AOF with an empty file.
    server.engine.set_loading(true);
    server.persistence.saving.neighbours.enter(&server.engine.config);
    leftovers::remove(&server.persistence);
    let keys = encryption::read_keys(&server.persistence, &server.engine.config);
    encryption::use_keys(&server.persistence, keys.context("FATAL: encryption-key-file")?);
    holdfast_engine::cold::start(&server.engine).map_err(anyhow::Error::msg)?;
    acl::load_at_start(&server.engine).map_err(anyhow::Error::msg)?;

    server
        .engine
        .tls
        .configure(&server.engine.config)
        .map_err(|error| anyhow::anyhow!("Failed to configure TLS: {error}"))?;
    let no_port = || format!("Failed listening on port {} (tcp)", server.engine.config.port());
    let tcp = bind::bind_tcp(&server.engine.config).with_context(no_port)?;
    let unix = bind::bind_unix(&server.engine.config).context("Failed listening on the unix socket")?;
    if tcp.is_empty() && unix.is_none() {
        bail!("Configured to not listen anywhere");
    }
    let admin = bind::bind_admin(&server.engine.config).context("Failed listening on the admin port")?;
    note_port(&server, &server.engine.config);
    // Start the cluster last, because it may convert Redis's files to Holdfast's format. A configuration error should
    // leave those files untouched.
    let mut transport: Option<Box<dyn LinkTransport>> = None;
    if server.engine.config.cluster_enabled() {
        let (cluster, links) =
            holdfast_cluster::start(&server.replication, &server.search).map_err(anyhow::Error::msg)?;
        backup_calls::connect(&server.backups, &cluster.calls);
        server.cluster.get_or_init(|| cluster);
        transport = Some(Box::new(links));
    }
    holdfast_persistence::existing_files::sync_at_startup(&server.persistence);
    if let Some(path) = &pidfile
        && let Err(error) = std::fs::write(path, format!("{}\n", std::process::id()))
    {
        tracing::warn!(path, %error, "Failed to write PID file");
    }
    set_title(&server);
    holdfast_base_os::health_file::write(&server.engine.config, false);
    tracing::info!("Server initialized");

    let threads = Threads::start(&server, garbage, transport)?;
    crate::admin::start(&server, admin)?;
    let watched = Arc::clone(&server);
    let _ends_with_the_process = holdfast_base_threads::spawn("watchdog", move || watchdog::run(&watched))?;
    let runtime = holdfast_base_threads::runtime().enable_all().build()?;
    let (rebind, mut rebinds) = tokio::sync::mpsc::unbounded_channel::<Rebind>();
    let _first = server.rebinds.set(rebind);
    runtime.block_on(async {
        let mut accepting = spawn_acceptors(&server, tcp, None)?;
        if let Some(l) = unix {
            let l = tokio::net::UnixListener::from_std(l)?;
            tokio::spawn(listener::accept_unix(Arc::clone(&server), l));
            tracing::info!(
                "The server is now ready to accept connections at {}",
                server.engine.config.unixsocket()
            );
        }
        let mut loading = Some(load(&server)?);
server.update_oom_score(&server.engine.config);
        let mut ends = Signals::new()?;
        loop {
            tokio::select! {
                why = ends.next(&server) => {
                    if prepare_shutdown(&server, why).await {
                        return Ok(());
                    }
                }
                loaded = async { loading.as_mut().expect("checked by the condition").await }, if loading.is_some() => {
                    loading = None;
                    if let Ok(Err(error)) | Err(error) = loaded.map_err(|_| "the loading thread has exited".to_owned()) {
                        let back = server.cluster.get().and_then(|cluster| cluster.rollback_hint()).unwrap_or_default();
                        return Err(io::Error::other(format!("Fatal error loading the DB: {error}{back}")));
                    }
                    if let Some(cluster) = server.cluster.get() {
                        holdfast_cluster::claim::loaded(cluster).await;
                    }
                    server.replication.sentinel.check_empty_start(&server.engine);
                    server.replication.finish_loading();
                    holdfast_base_os::health_file::write(&server.engine.config, true);
                    log_ready(&server.engine.config);
                    server.supervisor.ready();
                }
                Some((next, ended, reply)) = rebinds.recv() => {
                    let result = rebind_now(&server, &next, &ended, &mut accepting, loading.is_none()).await;
                    if let Err(SendError(Ok(()))) = reply.send(result.map_err(|e| e.to_string())) {
                        // CONFIG SET has timed out, so the old addresses are still the configured ones.
                        let config = &server.engine.config;
                        if let Err(error) = rebind_now(&server, config, &ended, &mut accepting, loading.is_none()).await {
                            tracing::warn!("{error}");
                        }
                    }
                }
            }
        }
    })?;
    server.supervisor.stopping();
    threads.stop(&server);
    if let Some(path) = &pidfile {
        tracing::info!("Removing the pid file.");
        let _best_effort = std::fs::remove_file(path);
    }
    let socket = server.engine.config.unixsocket();
    if !socket.is_empty() {
        tracing::info!("Removing the unix socket file.");
        let _best_effort = std::fs::remove_file(socket);
    }
    tracing::warn!("Holdfast is now ready to exit, bye bye...");
    Ok(())
}

fn log_ready(config: &Config) {
    let listening = [
        (config.port() != 0, "tcp"),
        (config.tls_port() != 0, "tls"),
        (!config.unixsocket().is_empty(), "unix"),
        (config.has_standalone_port(), "standalone"),
        (config.has_sentinel_port(), "sentinel"),
    ];
    for (_, kind) in listening.iter().filter(|(is_on, _)| *is_on) {
        tracing::info!("Ready to accept connections {kind}");
    }
}

/// The listening sockets, and the tasks that accept connections on them. The sockets are stored so that the server can
/// return to them if binding to new addresses fails.
struct Accepting {
    tasks: tokio::task::JoinSet<()>,
    sockets: Vec<Listening>,
}

/// Starts a task for each socket. If `after` is given, clients wait in the kernel's backlog until it is cancelled.
fn spawn_acceptors(
    server: &Arc<Server>,
    sockets: Vec<Listening>,
    after: Option<&CancellationToken>,
) -> io::Result<Accepting> {
    let mut tasks = tokio::task::JoinSet::new();
    for Listening { socket, kind } in &sockets {
        let listener = listener::TcpAcceptor::new(socket.try_clone()?)?;
        let (accept, after) = (
            listener::accept_tcp(Arc::clone(server), listener, *kind),
            after.cloned(),
        );
        tasks.spawn(async move {
            if let Some(after) = after {
                after.cancelled().await;
            }
            accept.await
        });
    }
    Ok(Accepting { tasks, sockets })
}

/// Replaces the listening sockets with sockets on the configured addresses. Normally the new sockets are bound before
/// the old ones are closed. This can fail with "address in use" if the port stays the same. The function then closes
/// the old sockets and tries again. If that fails too, it reopens the old sockets.
async fn rebind_now(
    server: &Arc<Server>,
    config: &Config,
    ended: &CancellationToken,
    accepting: &mut Accepting,
    is_ready: bool,
) -> io::Result<()> {
    let new = match bind::bind_tcp(config) {
        Ok(new) => new,
        Err(e) if e.kind() == io::ErrorKind::AddrInUse && same_port(config, accepting) => {
            let addresses: Vec<_> = accepting
                .sockets
                .iter()
                .filter_map(|s| Some((s.socket.local_addr().ok()?, s.kind)))
                .collect();
            accepting.tasks.shutdown().await;
            accepting.sockets.clear();
            match bind::bind_tcp(config) {
                Ok(new) => new,
                Err(e) => {
                    let old = addresses
                        .into_iter()
                        .filter_map(|(address, kind)| {
                            let socket = bind::bind_address(address, config).ok()?;
                            Some(Listening { socket, kind })
                        })
                        .collect();
                    *accepting = spawn_acceptors(server, old, None)?;
                    return Err(e);
                }
            }
        }
        Err(e) => return Err(e),
    };
    *accepting = spawn_acceptors(server, new, Some(ended))?;
    note_port(server, config);
    holdfast_base_os::health_file::write(config, is_ready);
    Ok(())
}

/// Updates INFO's `tcp_port`. Uses the TLS port if there is no plain one.
fn note_port(server: &Server, config: &Config) {
    let (plain, tls) = (config.port(), config.tls_port());
    let port = if plain == 0 { tls } else { plain };
    server.tcp_port.store(port.into(), Ordering::Relaxed);
}

fn same_port(config: &Config, accepting: &Accepting) -> bool {
    let ports: Vec<u16> = bind::client_ports(config).map(|(port, _)| port).collect();
    accepting
        .sockets
        .iter()
        .any(|s| s.socket.local_addr().is_ok_and(|a| ports.contains(&a.port())))
}

/// Starts loading the data on a separate thread. Clients get a LOADING error until the load finishes. The loading flag
/// is already set, because [`run`] sets it before starting any thread.
fn load(server: &Arc<Server>) -> io::Result<tokio::sync::oneshot::Receiver<Result<(), String>>> {
    let (done, loaded) = tokio::sync::oneshot::channel();
    if let Some((host, port)) = server.engine.config.replicaof() {
        // Replication starts once the local data has been loaded.
        let mut all = server.engine.keyspace.lock(&StripeSet::All);
        let functions = server.engine.scripts.libraries.change();
        replica::follow(&server.replication, &mut all, &functions, host, port, None);
    }
    let server = Arc::clone(server);
    holdfast_base_threads::jobs::spawn("load", move || {
        let result = files::load(&server.replication);
        let _end_came_first = done.send(result.map_err(|e| e.to_string()));
    })?;
    Ok(loaded)
}

/// Saves the data before a shutdown, if that is required. Returns `false` if the shutdown must be cancelled because the
/// save failed.
async fn prepare_shutdown(server: &Arc<Server>, why: ShutdownCause) -> bool {
    let (flags, _stop_notice) = match why {
        ShutdownCause::Asked => return true, // the SHUTDOWN command has already done the save
        ShutdownCause::Signal(flags, stop_notice) => (flags, stop_notice),
    };
    let options = ShutdownOptions {
        save: match (flags & SHUTDOWN_SAVE != 0, flags & SHUTDOWN_NOSAVE != 0) {
            (true, _) => Some(true),
            (_, true) => Some(false),
            (false, false) => None,
        },
        now: flags & SHUTDOWN_NOW != 0,
        force: flags & SHUTDOWN_FORCE != 0,
        safe: flags & SHUTDOWN_SAFE != 0,
        failover: flags & SHUTDOWN_FAILOVER != 0,
    };
    if !server.shutdown.begin(server, None) {
        return false; // the thread that started the shutdown completes it
    }
    let ends = Arc::clone(server);
    let ended = holdfast_base_threads::blocking(move || shutdown::prepare(&ends, options)).await;
    ended.unwrap_or(options.force)
}

/// The cause of a shutdown.
enum ShutdownCause {
    /// A client sent SHUTDOWN.
    Asked,
    /// The process received a signal. The number holds the flags of `shutdown-on-sigterm` or `shutdown-on-sigint`.
    /// The notice is the result of a drain.
    Signal(i64, Option<StopNotice>),
}

/// The signal listeners. They stay registered during a shutdown, because the shutdown may be aborted and another signal
/// may follow immediately.
struct Signals {
    term: Signal,
    int: Signal,
    hup: Signal,
    /// The drain that SIGTERM has started. A second signal does not wait for it.
    drain: Option<tokio::task::JoinHandle<StopNotice>>,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            term: signal(SignalKind::terminate())?,
            int: signal(SignalKind::interrupt())?,
            hup: signal(SignalKind::hangup())?,
            drain: None,
        })
    }

    /// Implements `cluster-drain-on-sigterm`. Returns `false` if the shutdown should begin at once.
    fn start_drain(&mut self, server: &Server) -> bool {
        let is_wanted = server.engine.config.cluster_drain_on_sigterm() && self.drain.is_none();
        let Some(cluster) = server.cluster.get().filter(|_| is_wanted).cloned() else {
            return false;
        };
        let drain = drain_before_exit(cluster);
        self.drain = Some(holdfast_base_threads::control::spawn(drain));
        true
    }

    /// Waits for the next shutdown request. Cancel-safe: dropping the future loses no request.
    async fn next(&mut self, server: &Server) -> ShutdownCause {
        loop {
            tokio::select! {
                _ = self.term.recv() => {
                    tracing::warn!("Received SIGTERM scheduling shutdown...");
                    if !self.start_drain(server) {
                        return ShutdownCause::Signal(server.engine.config.shutdown_on_sigterm(), None);
                    }
                }
                Some(drained) = async { Some(self.drain.as_mut()?.await) } => {
                    self.drain = None;
                    return ShutdownCause::Signal(server.engine.config.shutdown_on_sigterm(), drained.ok());
                }
                _ = self.int.recv() => {
                    tracing::warn!("Received SIGINT scheduling shutdown...");
                    return ShutdownCause::Signal(server.engine.config.shutdown_on_sigint(), None);
                }
                _ = self.hup.recv() => tracing::info!("ignoring SIGHUP: the log file is reopened for every line"),
                () = server.engine.shutdown.cancelled() => {
                    tracing::warn!("User requested shutdown...");
                    return ShutdownCause::Asked;
                }
            }
        }
    }
}

fn banner(config: &Config) {
    tracing::warn!("oO0OoO0OoO0Oo Holdfast is starting oO0OoO0OoO0Oo");
    tracing::warn!(
        "Holdfast version={VERSION}, compatible with Redis {REDIS_VERSION}, bits={}, pid={}, just started",
        usize::BITS,
        std::process::id()
    );
    match config.file() {
        Some(path) => tracing::warn!("Configuration loaded from {}", path.display()),
        None => tracing::warn!(
            "Warning: no config file specified, using the default config. To use one: holdfast /path/to/holdfast.conf"
        ),
    }
    let dir = std::env::current_dir().unwrap_or_default();
    tracing::info!(
        "Running mode={}, port={}, threads={}, dir={}",
        mode(config),
        config.port(),
        config.io_threads(),
        dir.display()
    );
    tracing::info!(" PID: {}", std::process::id());
    logging::log_time_zone();
    warnings::log(config);
}

/// Returns INFO's `redis_mode`.
fn mode(config: &Config) -> &'static str {
    if config.cluster_enabled() {
        "cluster"
    } else {
        "standalone"
    }
}

/// Returns the path of the pid file, if any. If `daemonize` is on and `pidfile` is not set, returns Redis's default
/// path.
fn pidfile(config: &Config) -> Option<String> {
    let path = config.pidfile();
    match (path.is_empty(), config.daemonize()) {
        (false, _) => Some(path),
        (true, true) => Some("/var/run/redis.pid".into()),
        (true, false) => None,
    }
}

/// Raises the file descriptor limit to fit `maxclients`.
///
/// # Errors
/// Returns the CONFIG SET error message if the system does not allow that limit.
pub fn allow_clients(config: &Config) -> Result<(), String> {
    let wanted = config.maxclients() as u64 + reserved_files(config);
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|e| e.to_string())?;
    if soft >= wanted {
        return Ok(());
    }
    setrlimit(Resource::RLIMIT_NOFILE, wanted, hard.max(wanted)).map_err(|_| {
        format!(
            "The operating system is not able to handle the specified number of clients, try with {}",
            hard.saturating_sub(reserved_files(config))
        )
    })
}

/// Returns the number of file descriptors that are not available to clients.
fn reserved_files(config: &Config) -> u64 {
    /// Enough for the segments of about a terabyte. More segments share the descriptors of `maxclients`.
    const TIER_FILES: u64 = 1024;
    let admin = if config.admin_port() == 0 {
        0
    } else {
        holdfast_admin::MAX_OPEN_FILES as u64
    };
    let nodes = if config.cluster_enabled() {
        listener::NODE_CONNECTIONS as u64
    } else {
        0
    };
    RESERVED_FILES + admin + nodes + config.tier_dir().map_or(0, |_| TIER_FILES)
}

/// Raises the file descriptor limit at startup. If the system refuses, lowers `maxclients` and logs a warning.
fn raise_file_limit(config: &Config) {
    if allow_clients(config).is_ok() {
        return;
    }
    let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return;
    };
    let clients = hard.saturating_sub(reserved_files(config)).max(1);
    if let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        tracing::warn!("Failed to raise the open file limit to {hard}: {error}");
    }
    tracing::warn!(
        "You requested maxclients of {}, which the limit of {hard} open files does not allow: maxclients has been reduced to {clients}. Raise the limit with 'ulimit -n'.",
        config.maxclients()
    );
    let _stored = config.store(Param::Maxclients, &[clients.to_string().as_bytes()]);
}

/// Sets the process title from `proc-title-template`.
fn set_title(server: &Server) {
    if !server.engine.config.set_proc_title() {
        return;
    }
    let template = server.engine.config.proc_title_template();
    let bind = String::from_utf8_lossy(&server.engine.config.print(Param::Bind)).into_owned();
    let first = bind.split_whitespace().next().unwrap_or("*");
    let host = if first.trim_start_matches('-').contains('*') {
        "*"
    } else {
        first
    };
    let socket = server.engine.config.unixsocket();
    let title = template
        .replace("{title}", "holdfast")
        .replace(
            "{listen-addr}",
            &format!("{host}:{}", server.engine.config.port()),
        )
        .replace(
            "{server-mode}",
            if server.engine.config.cluster_enabled() {
                "[cluster]"
            } else {
                ""
            },
        )
        .replace("{port}", &server.engine.config.port().to_string())
        .replace("{tls-port}", &server.engine.config.tls_port().to_string())
        .replace("{unixsocket}", &socket)
        .replace(
            "{config-file}",
            &server
                .engine
                .config
                .file()
                .map(|p| p.display().to_string())
                .unwrap_or_default(),
        );
    proctitle::set_title(title.trim());
}
