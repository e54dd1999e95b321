//! The shutdown sequence: waits for replicas to catch up, then saves the data.
//!
//! ```text
//!   SHUTDOWN, SIGTERM, SIGINT -> wait for replicas (shutdown-timeout; writes paused) -> save -> exit
//!              |                     SHUTDOWN ABORT -> the server keeps running
//!              +-> in a cluster, a replica takes over first; SHUTDOWN ABORT also ends that wait
//! ```
//!
//! Only one shutdown runs at a time. If a client sends SHUTDOWN during a shutdown, it gets the result of the running
//! shutdown. Sources: <https://redis.io/commands/shutdown> and the behavior of Redis 7.0.15.
//!
//! Must not know: how a snapshot is written, the listeners.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_notify::Subscription;
use holdfast_base_threads::control;
use holdfast_cluster::failover;
use holdfast_engine::blocking::{self, Waiter};
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_persistence::aof::{AofState, rewrite};
use holdfast_persistence::saving;
use holdfast_persistence::snapshots::{Purpose, QueuePosition};
use holdfast_replication::primary;
use holdfast_resp::Reply;
use parking_lot::Mutex;

use crate::server::Server;

/// Error reply for a SHUTDOWN that failed or was aborted.
const SHUTDOWN_FAILED: &str = "ERR Errors trying to SHUTDOWN. Check logs.";

/// The longest wait for running transactions over nodes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// State of the shutdown sequence.
#[derive(Debug, Default)]
pub struct Shutdown {
    state: Mutex<ShutdownState>,
}

#[derive(Debug, Default)]
struct ShutdownState {
    stage: ShutdownStage,
    /// Number of times a shutdown has waited for replicas.
    waits: u64,
    /// Clients that have called SHUTDOWN.
    asked: Vec<Arc<Waiter>>,
    /// `Some` once the shutdown has stopped writes or transactions.
    stop: Option<Arc<WriteStop>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ShutdownStage {
    /// No shutdown is in progress.
    #[default]
    None,
    /// Waiting for replicas to take over or to catch up, until this deadline.
    Waiting(Instant),
    /// Saving the data, or about to exit.
    Saving,
}

/// Shutdown options, from SHUTDOWN or a signal.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShutdownOptions {
    /// Whether to save the data. With `None`, the data is saved only if save points are configured.
    pub save: Option<bool>,
    /// Whether to skip waiting for replicas.
    pub now: bool,
    /// Whether to exit even if the save fails.
    pub force: bool,
    /// SHUTDOWN SAFE: refuse to shut down if this node is the primary for any slot. `force` overrides this option.
    pub safe: bool,
    /// SHUTDOWN FAILOVER: fail over to a replica before exiting, even if `now` or `safe` is set.
    pub failover: bool,
}

impl Shutdown {
    /// Requests a shutdown. Returns `false` if one is already in progress. `waiter` is notified of the outcome.
    pub fn begin(&self, server: &Server, waiter: Option<Arc<Waiter>>) -> bool {
        let mut state = self.state.lock();
        state.asked.retain(|w| !w.is_done());
        state.asked.extend(waiter);
        let first = state.stage == ShutdownStage::None;
        if first {
            state.stage = ShutdownStage::Saving;
            server.engine.set_shutting_down(true);
        }
        first
    }

    /// Implements SHUTDOWN ABORT. On return, the server is running normally and accepts a new shutdown request. Returns
    /// `false` if no shutdown is waiting for replicas.
    pub fn abort(&self, server: &Server) -> bool {
        let mut state = self.state.lock();
        if !matches!(state.stage, ShutdownStage::Waiting(_)) {
            return false;
        }
        tracing::info!("Shutdown manually aborted.");
        let asked = state.leave(server);
        drop(state);
        server.replication.primary.progress.notify();
        refuse(server, &asked);
        true
    }

    /// Returns the remaining time to wait for replicas, or `None` if the server is not waiting for them.
    pub fn time_left(&self) -> Option<Duration> {
        match self.state.lock().stage {
            ShutdownStage::Waiting(until) => Some(until.saturating_duration_since(Instant::now())),
            ShutdownStage::None | ShutdownStage::Saving => None,
        }
    }

    /// Abandons the shutdown and notifies the clients that requested it.
    pub fn give_up(&self, server: &Server) {
        let asked = self.state.lock().leave(server);
        refuse(server, &asked);
    }
}

impl ShutdownState {
    /// Starts a wait that SHUTDOWN ABORT can end, and returns its number.
    fn begin_wait(&mut self, until: Instant) -> u64 {
        self.stage = ShutdownStage::Waiting(until);
        self.waits += 1;
        self.waits
    }

    /// Returns `true` if the wait with this number was aborted, even if a new shutdown has started since.
    fn is_aborted(&self, wait: u64) -> bool {
        !matches!(self.stage, ShutdownStage::Waiting(_)) || self.waits != wait
    }

    fn stop(&mut self, server: &Server) -> &Arc<WriteStop> {
        self.stop
            .get_or_insert_with(|| Arc::new(WriteStop::new(&server.engine, StopCause::Shutdown)))
    }

    /// Resets the shutdown state and returns the clients to notify.
    fn leave(&mut self, server: &Server) -> Vec<Arc<Waiter>> {
        (self.stage, self.stop) = (ShutdownStage::None, None);
        server.engine.set_shutting_down(false);
        std::mem::take(&mut self.asked)
    }
}

/// Sends an error to clients whose shutdown request will not be carried out.
fn refuse(server: &Server, asked: &[Arc<Waiter>]) {
    for waiter in asked.iter().filter(|w| !w.is_done()) {
        let mut reply = Reply::new(Vec::new(), waiter.proto);
        reply.error(SHUTDOWN_FAILED);
        blocking::unblock(&server.engine, None, waiter, reply.as_bytes());
    }
}

/// Runs the shutdown sequence. The caller must have called [`begin`](Shutdown::begin) first. This function blocks, so
/// it must not run on a thread that serves clients.
///
/// Returns `false` if the shutdown failed or was aborted. The clients that requested the shutdown have then been
/// notified.
pub fn prepare(server: &Arc<Server>, options: ShutdownOptions) -> bool {
    // Operators use SHUTDOWN NOSAVE to stop a runaway script. In that case, do not wait for replicas, because waiting
    // needs locks that the script holds.
    let stops_busy_script = options.save == Some(false) && server.engine.scripts.busy.text().is_some();
    let must_have_no_slots = options.safe && !options.force;
    let may_hand_over = options.failover || !(options.now || must_have_no_slots && serves_slots(server));
    let handed_over = match may_hand_over && !stops_busy_script {
        true => hand_over(server, options),
        false => Some(false),
    };
    let Some(is_replaced) = handed_over else {
        return false;
    };
    if must_have_no_slots && serves_slots(server) {
        tracing::warn!("This node is a primary with slots, so a safe shutdown is not possible. Can't exit.");
        server.shutdown.give_up(server);
        return false;
    }
    if !options.now && !stops_busy_script {
        drain_transactions(server);
    }
    if !options.now && !stops_busy_script && !is_replaced && !wait_for_replicas(server) {
        return false;
    }
    let saved = save_before_shutdown(server, options);
    if saved.is_ok() || options.force {
        return true;
    }
    server.shutdown.give_up(server);
    false
}

/// Hands this node's slots and Raft leadership over to other nodes. Returns whether a replica took over, or `None`
/// after SHUTDOWN ABORT.
fn hand_over(server: &Server, options: ShutdownOptions) -> Option<bool> {
    let Some(cluster) = server.cluster.get() else {
        return Some(false);
    };
    let failover_time = cluster.routing.failover_time(&server.engine.config);
    let time = if options.failover {
        timeout(server).max(failover_time)
    } else {
        timeout(server).min(failover_time)
    };
    let until = Instant::now() + timeout(server).max(time);
    let wait = server.shutdown.state.lock().begin_wait(until);
    let is_replaced = failover::before_shutdown(cluster, time, timeout(server));
    let mut state = server.shutdown.state.lock();
    if state.is_aborted(wait) {
        return None;
    }
    state.stage = ShutdownStage::Saving;
    Some(is_replaced)
}

/// Refuses new transactions over nodes, and gives the running ones time to end. One that is still open is saved, and keeps
/// its keys on other nodes held until this node is back.
fn drain_transactions(server: &Server) {
    let time = match server.engine.transactions.has_holds() {
        true => timeout(server).min(DRAIN_TIMEOUT),
        false => Duration::ZERO,
    };
    let mut stop = WriteStop::new(&server.engine, StopCause::Shutdown);
    control::block_on(stop.drain(time));
    server.shutdown.state.lock().stop = Some(Arc::new(stop));
}

/// Returns `true` if this node is the primary for at least one cluster slot.
fn serves_slots(server: &Server) -> bool {
    server.cluster.get().is_some_and(|cluster| {
        let view = cluster.view();
        view.is_primary()
            && view
                .my_node_group()
                .is_some_and(|group| view.state.has_slots(group.id))
    })
}

/// Returns `shutdown-timeout` as a duration.
fn timeout(server: &Server) -> Duration {
    // Limit the timeout so that computing the deadline cannot overflow. The limit is too large to matter in practice.
    let far = Duration::from_secs(u64::from(u32::MAX));
    server.engine.config.shutdown_timeout().min(far)
}

/// Pauses writes, then waits for all replicas to catch up, for at most `shutdown-timeout`. Returns `false` if SHUTDOWN
/// ABORT interrupted the wait. The caller then has nothing to clean up.
fn wait_for_replicas(server: &Server) -> bool {
    // Even a replica that is up to date now would miss the writes that are accepted until the pause.
    if timeout(server).is_zero() || server.replication.primary.count() == 0 {
        return true;
    }
    let until = Instant::now() + timeout(server);
    let shutdown = &server.shutdown;
    let (wait, stop) = {
        let mut state = shutdown.state.lock();
        state.stop(server).pause();
        (state.begin_wait(until), Arc::clone(state.stop(server)))
    };
    // A script may never end.
    let is_over = || shutdown.time_left().is_none_or(|left| left.is_zero());
    stop.wait_for_writes(&is_over);
    drop(stop);
    let end = server.engine.log.end_offset();
    if primary::behind(&server.replication, end) > 0 {
        tracing::info!("Waiting for replicas before shutting down.");
        server.replication.primary.request_acks(&server.replication, end);
    }
    let mut progress = Subscription::new(&server.replication.primary.progress);
    loop {
        let mut state = shutdown.state.lock();
        if state.is_aborted(wait) {
            return false;
        }
        let behind = primary::behind(&server.replication, end);
        if behind == 0 || Instant::now() >= until {
            state.stage = ShutdownStage::Saving;
            drop(state);
            primary::log_lagging_replicas(&server.replication, end);
            let all = server.replication.primary.count();
            tracing::info!(
                "{} of {all} replicas are in sync when shutting down.",
                all - behind.min(all)
            );
            return true;
        }
        drop(state);
        control::block_on_until(Some(until), progress.changed());
    }
}

/// Waits until the AOF has all data, if there is one.
///
/// # Errors
/// Returns an error if an exit would leave the AOF incomplete.
fn complete_aof(server: &Server, save_asked: Option<bool>) -> Result<(), String> {
    // The AOF of a promoted replica may lack its local writes or its last full sync. NOSAVE must not wait for the stripes,
    // because a runaway script may hold them.
    if save_asked != Some(false) {
        rewrite::begin_if_outdated(&server.persistence);
    }
    // If the AOF has just been enabled, wait until its first base file is written. Without that file, the next startup
    // would load outdated data or no data at all.
    if !server
        .persistence
        .aof
        .wait_for_first_base(server.persistence.disk.first_base_timeout)
    {
        tracing::warn!("Writing initial AOF, can't exit.");
        return Err("the append only file has no base yet".into());
    }
    if save_asked != Some(false)
        && !server.engine.is_loading()
        && let Some(error) = server.engine.aof_error()
    {
        // Refuse to exit, because the writes that are missing from the AOF exist only in memory.
        tracing::warn!(
            error,
            "The append only file lacks acknowledged writes, can't exit. SHUTDOWN NOSAVE exits without them."
        );
        return Err("the append only file cannot be written".into());
    }
    Ok(())
}

/// Saves before shutdown if requested or if save points are configured. Clients are paused meanwhile.
///
/// # Errors
/// Returns an error if the save fails. The server then keeps running.
fn save_before_shutdown(server: &Server, options: ShutdownOptions) -> Result<(), String> {
    let save_asked = options.save;
    // With FORCE, the server exits anyway, and the snapshot is then the only complete file.
    complete_aof(server, save_asked).or_else(|error| if options.force { Ok(()) } else { Err(error) })?;
    let wanted = save_asked.unwrap_or_else(|| !server.engine.config.save_points().is_empty());
    let is_unwritten = server.engine.config.appendonly() && server.persistence.aof.state() == AofState::Off;
    if is_unwritten
        && !wanted
        && save_asked.is_none()
        && !server.engine.is_loading()
        && !server.engine.role.is_replica()
    {
        tracing::warn!(
            "The append only file could not be created, and there are no save points: can't exit. SHUTDOWN \
             NOSAVE exits without the data, SHUTDOWN SAVE writes a snapshot."
        );
        return Err("the append only file could not be created".into());
    }
    server.persistence.snapshots.cancel();
    if server.persistence.lacks_data() {
        return Ok(());
    }
    if wanted || server.persistence.aof.state() == AofState::On {
        // Stop the log from growing, so that its final offset matches the offset saved in the files. Replicas can then
        // resume from that offset after a restart.
        server.shutdown.state.lock().stop(server).close_log();
        server.replication.set_shutting_down(true);
        server.backups.set_shutting_down(true);
    }
    if !wanted {
        return Ok(());
    }
    tracing::warn!("Saving the final RDB snapshot before exiting.");
    // Stop applying the primary's stream, which the client pause does not affect. Otherwise the data could change
    // during the save, and the file would lack those changes.
    let follower = &server.replication.follower;
    follower.halt(&mut server.engine.lock_all_applied().0);
    let claim = server
        .persistence
        .snapshots
        .claim_when_free(Purpose::Save, QueuePosition::First);
    let saved = match saving::save(&server.persistence, &claim, || {}) {
        // A full sync has dropped the data since the check above.
        Err(saving::NotSaved::LacksData(_)) => return Ok(()),
        saved => saved.map_err(|e| e.to_string()),
    };
    if saved.is_err() {
        tracing::warn!("Error trying to save the DB, can't exit.");
        server.replication.set_shutting_down(false);
        server.backups.set_shutting_down(false);
        server.shutdown.state.lock().stop = None;
        follower.resume();
    }
    server.persistence.saving.set_saved_for_shutdown(saved.is_ok());
    saved
}
