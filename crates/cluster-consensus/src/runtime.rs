//! Runs the engine and carries out its decisions. One thread drives the engine, another writes the log, and a third
//! accepts the connections of the gRPC bus, which carries the messages. The server holds a [`ClusterHandle`].
//!
//! ```text
//! runtime.rs  options, startup               driver.rs  the engine thread
//! handle.rs   the server's handle            writer.rs  the log thread
//! bus.rs      connections, in and out        auth.rs    bus authentication
//! accept.rs   the accepting thread           notices.rs rate limiting of log messages
//! preauth.rs  limits before authentication   publish.rs pub/sub between nodes
//! calls.rs    requests to other nodes        answer.rs  requests from other nodes
//! send_queue.rs the messages that wait for one peer
//! anonymous.rs  TLS without certificates     links.rs   connections for forwarded requests
//! chunks.rs   the parts of a large request or response
//! ```
//!
//! The server must:
//!
//! - Call [`ClusterHandle::report`] every `failover_ms / 20` while the data set changes, and a few times per `failover_ms`
//!   otherwise. A node that does not report `ready` gets no lease and is not promoted.
//! - Run a command as a slot's primary only if both [`holdfast_cluster_state::state::View::may_serve`] and
//!   [`ClusterHandle::is_lease_valid`] return `true`. Check both under the slot's lock, before producing the reply.
//! - On a primary, maintain the in-sync set with [`holdfast_cluster_state::state::ClusterEntry::InSync`]. Replies must
//!   keep waiting for a lagging replica until it has been removed from the set. Only in-sync replicas are promoted
//!   automatically.
//! - On the source of a migration, pause writing to the slots before proposing
//!   [`holdfast_cluster_state::state::ClusterEntry::MigrationCommit`]. Resume writing if the entry is rejected. Stay
//!   paused while the outcome is `Unknown`.
//! - Provide an observer that re-examines the whole view on [`ConsensusEvent::Replaced`] and
//!   [`ConsensusEvent::Changed`].
//!
//! Must not know: what the engine decides, or why.

mod accept;
mod anonymous;
mod answer;
mod auth;
mod bus;
mod calls;
mod chunks;
mod connect;
mod driver;
mod handle;
mod links;
mod notices;
mod peers;
mod preauth;
mod publish;
mod send_queue;
mod writer;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_notify::Notifier;
use holdfast_cluster_state::monotonic_ms;
use holdfast_cluster_state::state::ViewCell;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

pub use anonymous::{AnonymousTls, UnverifiedServer};
pub use answer::Answerer;
pub use auth::{Admitted, BusAccess, BusTls, Security};
pub use calls::{BusCallError, BusCalls};
pub use chunks::MAX_CALL_BYTES;
pub use handle::{ClusterHandle, MeetError, Peer};
pub use links::{BusLinks, LinkAcceptor};
pub use publish::Published;

use crate::engine::{ConsensusConfig, ConsensusEngine, ConsensusEvent, Founding};
use crate::storage::{DiskStore, RecordCipher, Store, StoreError};

/// Options for starting a node's control plane.
pub struct RuntimeOptions {
    /// The engine's configuration.
    pub engine: ConsensusConfig,
    /// IDs to use if this is the node's first start.
    pub founding: Founding,
    /// Path of the log file.
    pub path: PathBuf,
    /// Encrypts the records of that file.
    pub cipher: Option<Arc<dyn RecordCipher>>,
    /// The sockets on which the bus accepts connections.
    pub listen: Vec<TcpListener>,
    /// The encryption and the access rules of the bus.
    pub security: Security,
    /// Callback for each event. The callback must not block, because it runs on the engine's thread.
    pub observer: Box<dyn FnMut(&ConsensusEvent) + Send>,
    /// Callback for each message that was published on another node. It runs on a dedicated thread.
    pub published: Published,
    /// Notified after each event and view, when the view has caught up with the leader, and after each change of the
    /// leases except a timely renewal of the role lease.
    pub changed: Arc<Notifier>,
    /// Notified after each published message that leaves [`ClusterHandle::is_congested`] false.
    pub publishers: Arc<Notifier>,
}

/// Why the control plane cannot start.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeStartError {
    /// The log cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log's format is not valid for this version.
    #[error(transparent)]
    Malformed(#[from] crate::codec::Malformed),
    /// The bus cannot listen, or a thread cannot be spawned.
    #[error("the cluster bus: {0}")]
    Io(#[from] std::io::Error),
}

/// How long to wait for another process to release the log file. A previous server process may still be exiting, even
/// though its clients have already seen the shutdown.
const FILE_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const FILE_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

fn open_store(path: &Path) -> Result<DiskStore, StoreError> {
    let until = Instant::now() + FILE_LOCK_TIMEOUT;
    loop {
        match DiskStore::open(path) {
            Err(StoreError::InUse) if Instant::now() < until => std::thread::sleep(FILE_LOCK_POLL_INTERVAL),
            opened => return opened,
        }
    }
}

/// Capacity of the engine's input queue.
const MAX_INPUTS: usize = 8192;

/// Starts a node's control plane. It runs until the handle is stopped or dropped.
///
/// # Errors
/// See [`RuntimeStartError`].
pub fn start(options: RuntimeOptions) -> Result<ClusterHandle, RuntimeStartError> {
    let mut store = open_store(&options.path)?.with_cipher(options.cipher);
    let restored = store.load()?;
    store.follow_key()?;
    let (engine, output) =
        ConsensusEngine::start(options.engine, restored, options.founding, monotonic_ms())?;
    let (inputs, queue) = mpsc::channel(MAX_INPUTS);
    let (written, written_queue) = mpsc::unbounded_channel();
    let view = output
        .view
        .clone()
        .expect("an engine publishes a view at startup");
    let shared = Arc::new(handle::DriverShared {
        view: ViewCell::new(view),
        lease_until: std::sync::atomic::AtomicU64::new(0),
        slot_lease_until: std::sync::atomic::AtomicU64::new(0),
        reports: Mutex::default(),
        contact_at: std::sync::atomic::AtomicU64::new(0),
        is_behind: std::sync::atomic::AtomicBool::new(false),
        has_unsaved_settings: std::sync::atomic::AtomicBool::new(false),
        status: Mutex::new(engine.status()),
        is_log_failing: std::sync::atomic::AtomicBool::new(false),
        node: Mutex::new(engine.node_id()),
        peers: Arc::default(),
        notices: notices::Notices::default(),
    });
    let (writer, log_thread) = writer::start(Box::new(store), written, Arc::clone(&shared))?;
    let publisher = publish::start(options.security.clone(), Arc::clone(&shared), options.publishers);
    let calls = BusCalls::new(options.security.clone(), Arc::clone(&shared));
    let links = BusLinks::new(options.security.clone());
    let (ready, ready_receiver) = oneshot::channel();
    let (stop, stopped) = oneshot::channel();
    let driver = driver::Driver {
        engine,
        observer: options.observer,
        changed: options.changed,
        shared: Arc::clone(&shared),
        writer,
        queue,
        written: written_queue,
        waiting: Default::default(),
        next_token: 0,
        meetings: Vec::new(),
        resets: Vec::new(),
    };
    let parts = bus::Parts {
        listeners: options.listen,
        security: options.security,
        inputs: inputs.clone(),
        published: publish::receive(options.published)?,
        calls: calls.answering(),
        links: links.clone(),
    };
    let (bus, accept_thread) = bus::listen(parts, Arc::clone(&shared))?;
    let thread = holdfast_base_threads::spawn("cluster", move || {
        driver::run(driver, bus, output, stopped, ready)
    })?;
    match ready_receiver.blocking_recv() {
        Ok(Ok(())) => Ok(ClusterHandle::new(
            inputs,
            shared,
            publisher,
            calls,
            links,
            stop,
            vec![thread, accept_thread, log_thread],
        )),
        Ok(Err(error)) => Err(RuntimeStartError::Io(error)),
        Err(_) => Err(RuntimeStartError::Io(std::io::Error::other(
            "the cluster thread exited",
        ))),
    }
}
