//! The replica's side of replication: the current primary and the state of the link to it.
//!
//! ```text
//! REPLICAOF (every stripe locked) -> stops the old Link and creates a new one
//! thread `replica` -> the current Link: connect, handshake, full or partial sync, stream; retry on failure
//! ```
//!
//! Stopping a link requires all stripe locks, and applying a replicated command requires at least one, so the two
//! cannot overlap. Once REPLICAOF takes effect, nothing more from the old primary is applied. In a cluster, the log can
//! be ahead of the data, so the locks must come from [`holdfast_engine::Engine::lock_all_applied`].

pub(crate) mod divergence;
mod format;
mod intake;
mod mirror;
mod primary_link;
mod scan;
mod socket;
mod spool;
mod sync;
mod transfer;

use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base_notify::Notifier;
use holdfast_cluster_state::NodeId;
use holdfast_config::Param;
use holdfast_engine::blocking;
use holdfast_engine::scripting::libraries::Change;
use holdfast_replication_log::UnappliedPause;
use holdfast_resp::Reply;
use holdfast_storage::keyspace::Locked;
use parking_lot::{Condvar, Mutex};

use super::ConfiguredRole;
use crate::Replication;

/// The state of a link, as reported by ROLE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum LinkState {
    /// Waiting for the next connection attempt.
    Connect,
    /// The connection is being made.
    Connecting,
    /// The handshake is in progress.
    Handshake,
    /// Receiving the primary's snapshot.
    Transfer,
    /// Receiving the replication stream.
    Connected,
}

impl LinkState {
    /// Returns the name shown by ROLE.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Connecting => "connecting",
            Self::Handshake => "handshake",
            Self::Transfer => "sync",
            Self::Connected => "connected",
        }
    }

    fn of(code: u8) -> Self {
        [Self::Connecting, Self::Handshake, Self::Transfer, Self::Connected]
            .into_iter()
            .find(|state| *state as u8 == code)
            .unwrap_or(Self::Connect)
    }
}

/// This replica's link to one primary. REPLICAOF creates the link, and a later REPLICAOF ends it.
#[derive(Debug)]
pub struct PrimaryLink {
    /// The primary's host name or address, as given.
    pub host: String,
    /// The primary's port.
    pub port: u16,
    /// The primary's node id in cluster mode. A server with a different id is rejected.
    node: Option<NodeId>,
    /// True once the link must stop. The flag is set while all stripes are locked.
    stop: Arc<AtomicBool>,
    state: AtomicU8,
    /// Interrupts the connect and the handshake when the link stops.
    stopping: Notifier,
    /// The connection after the handshake. It is shut down when the link stops.
    socket: Mutex<Option<Arc<TcpStream>>>,
    /// When data was last received, in monotonic ms, or 0 if never.
    last_io_ms: AtomicI64,
    /// The time when the replication stream was interrupted, in ms on the monotonic clock. A link to a new primary
    /// inherits this value from the previous link. It is 0 while the stream is up, or if it has never been up.
    down_since_ms: AtomicI64,
    /// Total size of the incoming snapshot (0 if unknown), and the amount received so far, in bytes.
    sync_total: AtomicU64,
    sync_read: AtomicU64,
    /// The offset up to which the stream has been received.
    received_to: AtomicU64,
    /// True from the moment that the primary refuses a partial resync until the full sync finishes.
    needs_full_sync: AtomicBool,
    /// True if the last full sync failed because the new data did not fit beside the old data.
    lacks_room: AtomicBool,
    /// True if a sentinel has contacted this server while the link was up.
    has_sentinel: AtomicBool,
    /// See [`Self::failures`].
    failures: Mutex<(u32, String)>,
}

impl PrimaryLink {
    /// Creates a link. `down_since_ms` is carried over from the previous link.
    fn new(host: String, port: u16, node: Option<NodeId>, down_since_ms: i64) -> Self {
        Self {
            host,
            port,
            node,
            stop: Arc::default(),
            state: AtomicU8::new(LinkState::Connect as u8),
            socket: Mutex::new(None),
            stopping: Notifier::default(),
            last_io_ms: AtomicI64::new(0),
            down_since_ms: AtomicI64::new(down_since_ms),
            sync_total: AtomicU64::new(0),
            sync_read: AtomicU64::new(0),
            received_to: AtomicU64::new(0),
            needs_full_sync: AtomicBool::new(false),
            lacks_room: AtomicBool::new(false),
            has_sentinel: AtomicBool::new(false),
            failures: Mutex::default(),
        }
    }

    /// Returns the state of the link.
    pub fn state(&self) -> LinkState {
        LinkState::of(self.state.load(Ordering::Acquire))
    }

    /// Returns `true` while the link is streaming.
    pub fn is_up(&self) -> bool {
        self.state() == LinkState::Connected
    }

    /// Returns the time at which data last arrived from the primary, in ms on the monotonic clock. Returns `None` if no
    /// data has arrived yet.
    pub fn last_io_ms(&self) -> Option<i64> {
        let at = self.last_io_ms.load(Ordering::Relaxed);
        (at > 0).then_some(at)
    }

    /// Returns the time when the replication stream went down, in monotonic ms. Returns `None` if the stream is up or
    /// has never been up.
    ///
    /// The value carries over when the primary changes. Sentinel uses it to avoid promoting a replica that has been
    /// disconnected for too long.
    pub fn down_since_ms(&self) -> Option<i64> {
        let at = self.down_since_ms.load(Ordering::Relaxed);
        (at > 0).then_some(at)
    }

    /// Returns the total size of the incoming snapshot (0 if unknown) and the amount received so far, in bytes.
    pub fn transfer(&self) -> (u64, u64) {
        (
            self.sync_total.load(Ordering::Relaxed),
            self.sync_read.load(Ordering::Relaxed),
        )
    }

    /// Returns the offset up to which the stream has been received.
    pub fn received_offset(&self) -> u64 {
        self.received_to.load(Ordering::Relaxed)
    }

    /// Returns `true` if the primary has refused a partial resync and the full sync has not finished yet.
    pub fn needs_full_sync(&self) -> bool {
        self.needs_full_sync.load(Ordering::Acquire)
    }

    /// Returns the number of connections that have failed since the link was last up, and the last error.
    pub fn failures(&self) -> (u32, String) {
        self.failures.lock().clone()
    }

    fn note_failure(&self, error: String) {
        let mut failures = self.failures.lock();
        *failures = (failures.0.saturating_add(1), error);
    }

    /// Records that a sentinel is monitoring this replica. Does nothing while the link to the primary is down, because
    /// the replica's data may then still come from an earlier primary.
    pub fn note_sentinel(&self) {
        self.has_sentinel.fetch_or(self.is_up(), Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    fn set_state(&self, state: LinkState, steady_ms: i64) {
        let before = self.state.swap(state as u8, Ordering::AcqRel);
        match (
            before == LinkState::Connected as u8,
            state == LinkState::Connected,
        ) {
            (true, false) => self.down_since_ms.store(steady_ms, Ordering::Relaxed),
            (false, true) => {
                self.down_since_ms.store(0, Ordering::Relaxed);
                *self.failures.lock() = Default::default();
                self.needs_full_sync.store(false, Ordering::Release);
            }
            (true, true) | (false, false) => {}
        }
    }

    /// Stops the link, so that no more commands from this primary are applied. Every stripe must be locked.
    fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.stopping.notify();
        if let Some(socket) = &*self.socket.lock() {
            // Wake the reading thread. The socket may already be closed.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

/// The replica-side replication state.
#[derive(Debug, Default)]
pub struct Follower {
    link: Mutex<Option<Arc<PrimaryLink>>>,
    changed: Condvar,
    has_thread: AtomicBool,
    /// Held while a batch of the stream is applied and its failures are recorded.
    applying: Mutex<()>,
    /// True if the data is a complete copy of a primary's data at some log offset.
    is_whole: AtomicBool,
    /// The database that is selected at the current end of the replication stream.
    stream_db: AtomicU32,
    /// True if this server has ever synced with a primary or had a replica. Such a server can request a partial resync
    /// even if its replication offset is 0.
    pub has_synced: AtomicBool,
    /// Number of replicated commands that failed on this server.
    pub failed_commands: AtomicU64,
    /// Number of full syncs that started but did not complete.
    pub broken_syncs: AtomicU64,
    /// Bytes received from primaries.
    pub received: AtomicU64,
}

impl Follower {
    /// Returns the link to the primary, or `None` if this server is a primary.
    pub fn link(&self) -> Option<Arc<PrimaryLink>> {
        self.link.lock().clone()
    }

    /// Restores the replication stream's selected database from the value saved in a data file.
    pub fn set_stream_db(&self, db: u32) {
        self.stream_db.store(db, Ordering::Relaxed);
    }

    /// Returns `true` if this server has synced since startup. Its data is then a complete, though possibly outdated,
    /// copy of a primary's data.
    ///
    /// The result stays `true` if the link goes down. It becomes `false` if the replica fails to apply the stream, or
    /// drops its data for a full sync.
    pub fn is_whole(&self) -> bool {
        self.is_whole.load(Ordering::Acquire)
    }

    pub(crate) fn set_whole(&self, is_whole: bool) {
        self.is_whole.store(is_whole, Ordering::Release);
    }

    /// Marks the data as incomplete, because this server is about to replicate a different dataset. The caller must
    /// lock all stripes and pass the guard as `_all`.
    pub fn mark_data_incomplete(&self, _all: &mut Locked<'_>) {
        self.set_whole(false);
    }

    /// Returns `true` if the link to the primary is streaming.
    pub fn is_up(&self) -> bool {
        self.link.lock().as_ref().is_some_and(|link| link.is_up())
    }

    /// Returns the active link, blocking for up to `wait` if there is none.
    fn next_link(&self, wait: Duration) -> Option<Arc<PrimaryLink>> {
        let mut link = self.link.lock();
        if link.as_ref().is_none_or(|link| link.is_stopped()) {
            self.changed.wait_for(&mut link, wait);
        }
        link.clone().filter(|link| !link.is_stopped())
    }

    /// Stops replication at shutdown, so that no command is applied after the final save begins. Does nothing on a
    /// primary. The caller must lock all stripes and pass the guard as `_all`.
    pub fn halt(&self, _all: &mut Locked<'_>) {
        if let Some(link) = &*self.link.lock() {
            link.stop();
        }
    }

    /// Resumes replication from the same primary if the shutdown is aborted after [`Follower::halt`].
    pub fn resume(&self) {
        let mut link = self.link.lock();
        if let Some(halted) = link.take_if(|link| link.is_stopped()) {
            let down_since_ms = halted.down_since_ms.load(Ordering::Relaxed);
            *link = Some(Arc::new(PrimaryLink::new(
                halted.host.clone(),
                halted.port,
                halted.node,
                down_since_ms,
            )));
            self.changed.notify_all();
        }
    }

    /// Wakes the replica thread after the server has loaded its data, or when the cluster allows it to connect.
    pub fn note_may_connect(&self) {
        let _not_between_look_and_wait = self.link.lock();
        self.changed.notify_all();
    }

    /// Blocks until the server has loaded its data and may connect, the link is replaced, or the timeout `wait` expires.
    fn wait_for_load(&self, replication: &Replication, link: &Arc<PrimaryLink>, wait: Duration) {
        let mut current = self.link.lock();
        if primary_link::must_wait(replication) && current.as_ref().is_some_and(|c| Arc::ptr_eq(c, link)) {
            self.changed.wait_for(&mut current, wait);
        }
    }

    /// Waits before the next attempt, returning early if the link is replaced.
    fn pause(&self, link: &Arc<PrimaryLink>, wait: Duration) {
        let mut current = self.link.lock();
        if current.as_ref().is_some_and(|c| Arc::ptr_eq(c, link)) {
            self.changed.wait_for(&mut current, wait);
        }
    }

    fn replace(&self, new: Option<Arc<PrimaryLink>>) {
        let mut link = self.link.lock();
        if let Some(old) = link.take() {
            old.stop();
        }
        *link = new;
        self.changed.notify_all();
    }
}

/// Starts replicating from another server. In cluster mode, `node` is that server's node id.
///
/// The caller must block all writes. `all` must lock every stripe. `_functions` locks the function libraries, because
/// commands such as FUNCTION LOAD write to the log without locking a stripe.
pub fn follow(
    replication: &Arc<Replication>,
    all: &mut Locked<'_>,
    _functions: &Change<'_>,
    host: String,
    port: u16,
    node: Option<NodeId>,
) {
    let was_primary = replication.role() == ConfiguredRole::Primary;
    let steady_ms = replication.engine.steady_ms();
    let down_since_ms = replication.follower.link().map_or(0, |old| match old.is_up() {
        true => steady_ms,
        false => old.down_since_ms().unwrap_or(0),
    });
    replication.follower.replace(None);
    replication.become_replica(all, host.clone(), port, node);
    store_in_config(replication, &[host.as_bytes(), port.to_string().as_bytes()]);
    if was_primary {
        unblock_all(replication, all);
    }
    replication
        .follower
        .replace(Some(Arc::new(PrimaryLink::new(host, port, node, down_since_ms))));
    if !replication.follower.has_thread.swap(true, Ordering::AcqRel) {
        let for_thread = Arc::clone(replication);
        if let Err(error) = holdfast_base_threads::spawn("replica", move || primary_link::run(&for_thread)) {
            replication.follower.has_thread.store(false, Ordering::Release);
            tracing::error!(%error, "Cannot start the replication thread");
        }
    }
}

/// Makes a new replica ask for a full sync, because it is about to get writes that its primary does not have. `all` must
/// lock every stripe.
pub fn require_full_sync(replication: &Replication, all: &mut Locked<'_>) {
    replication.follower.halt(all);
    replication.note_diverged();
    replication.follower.resume();
}

/// Waits until this replica has applied every write that it has acknowledged. [`Replication::lacks_valid_data`] then
/// tells whether one of them failed. That holds for as long as the result is kept. The caller must hold no stripe
/// locks.
pub fn finish_applying(replication: &Replication) -> UnappliedPause<'_> {
    let pause = replication.engine.log.pause_unapplied();
    pause.wait_until_applied();
    drop(replication.follower.applying.lock());
    pause
}

/// Makes this server a primary. Returns `false` if it already was one. Requires the same locks (`all`, `_functions`) as
/// [`follow`].
pub fn unfollow(replication: &Replication, all: &mut Locked<'_>, _functions: &Change<'_>) -> bool {
    replication.follower.replace(None);
    replication.sentinel.reset(&replication.engine);
    if !replication.become_primary(all) {
        return false;
    }
    // This server may have writes from the old primary that the other replicas do not have yet. Treat every stripe as
    // if it had been changed at the offset of the last such write. A reply that involves any key then waits until the
    // replicas have those writes.
    all.note_logged(replication.engine.log.last_change_offset());
    let history = replication.history();
    if let Some(second) = history.second() {
        tracing::warn!(
            "Setting secondary replication ID to {}, valid up to offset: {}. New replication ID is {}",
            second.id,
            holdfast_replication_log::to_psync_offset(second.end),
            history.id()
        );
    }
    store_in_config(replication, &[b"no", b"one"]);
    true
}

/// Stores the current primary in the configuration, for CONFIG GET and CONFIG REWRITE.
fn store_in_config(replication: &Replication, words: &[&[u8]]) {
    if replication.engine.routing.get().is_some() {
        return; // the cluster assigns roles, so the config file must not record one
    }
    if let Err(error) = replication.engine.config.store(Param::Replicaof, words) {
        tracing::warn!(
            ?error,
            "Failed to record the current primary in the replicaof directive"
        );
    }
}

/// Unblocks and disconnects the clients that are blocked in commands such as BLPOP or WAIT. This server is becoming a
/// replica, and those commands can complete only on a primary. A client that follows redirects stays connected.
fn unblock_all(replication: &Replication, all: &mut Locked<'_>) {
    const TEXT: &str =
        "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
    for client in replication.engine.clients.all() {
        if let Some(waiter) = client.waiter()
            && !blocking::refuse(&replication.engine, Some(all), &waiter)
        {
            let mut reply = Reply::new(Vec::new(), waiter.proto);
            let redirect = client
                .follows_redirects()
                .then(|| replication.engine.redirect_to_primary())
                .flatten();
            match &redirect {
                Some(redirect) => reply.error(&redirect.text()),
                None => reply.error(TEXT),
            }
            if blocking::unblock(&replication.engine, Some(all), &waiter, reply.as_bytes())
                && redirect.is_none()
            {
                client.kill();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn the_end_of_the_load_wakes_the_thread_that_follows_the_primary() {
        const LONG: Duration = Duration::from_secs(3600);
        let fs = Arc::new(holdfast_persistence_files::fs::MemoryFs::new());
        let replication = Replication::new(&holdfast_persistence::testing::persistence(fs, &[]));
        replication.engine.set_loading(true);
        let link = Arc::new(PrimaryLink::new("127.0.0.1".into(), 1, None, 0));
        replication.follower.replace(Some(Arc::clone(&link)));
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn({
            let replication = Arc::clone(&replication);
            move || {
                while replication.engine.is_loading() {
                    sender.send("it waits").unwrap();
                    replication.follower.wait_for_load(&replication, &link, LONG);
                }
                sender.send("it continues").unwrap();
            }
        });
        assert_eq!(receiver.recv(), Ok("it waits"));
        replication.finish_loading();
        assert_eq!(receiver.recv_timeout(LONG / 60), Ok("it continues"));
    }
}
