//! The way to the end of the server: replicas get what they do not have yet, then the data are saved.
//!
//! ```text
//!   SHUTDOWN, SIGTERM, SIGINT -> wait for replicas (shutdown-timeout; writes held back) -> save -> end
//!              |                     SHUTDOWN ABORT -> the server goes on
//!              +-> in a cluster, a replica takes over first
//! ```
//!
//! There is one end at a time: who asks for it while it is on its way is told what became of it. Facts:
//! <https://redis.io/commands/shutdown> and what 7.0.15 does.
//!
//! Must not know: how a snapshot is written, who listens.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_cluster::handover;
use holdfast_config::Param;
use holdfast_engine::Hold;
use holdfast_engine::blocking::{self, Waiter};
use holdfast_engine::routing::failover_time;
use holdfast_persistence::aof::State as AofState;
use holdfast_persistence::saving;
use holdfast_persistence::snapshots::Purpose;
use holdfast_replication::primary;
use holdfast_resp::Reply;
use holdfast_storage::keyspace::ShardSet;
use parking_lot::{Condvar, Mutex};

use crate::server::Server;

/// The reply to who asked for an end that does not come.
pub const CANNOT_END: &str = "ERR Errors trying to SHUTDOWN. Check logs.";

/// How often it is looked whether the replicas have everything.
const LOOK: Duration = Duration::from_millis(2);

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Ending {
    state: Mutex<State>,
    /// The wait for replicas is called off.
    aborted: Condvar,
}

#[derive(Debug, Default)]
struct State {
    stage: Stage,
    /// How often replicas have been waited for.
    waits: u64,
    /// Clients that have called SHUTDOWN.
    asked: Vec<Arc<Waiter>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Nobody wants it to end.
    #[default]
    None,
    /// It waits for replicas, until then.
    Waiting(Instant),
    /// The data are being saved, or it ends now.
    Saving,
}

/// What SHUTDOWN or a signal says about the end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Manner {
    /// Whether it is to save; None: if there are save points.
    pub save: Option<bool>,
    /// Replicas are not waited for.
    pub now: bool,
    /// Errors of the save do not keep it from ending.
    pub force: bool,
}

impl Ending {
    /// Somebody wants the server to end. False: it is on its way already; `waiter` is told what comes of it.
    pub fn begin(&self, server: &Server, waiter: Option<Arc<Waiter>>) -> bool {
        let mut state = self.state.lock();
        state.asked.retain(|w| !w.is_done());
        state.asked.extend(waiter);
        let first = state.stage == Stage::None;
        if first {
            state.stage = Stage::Saving;
            *server.engine.shutdown_since.lock() = Some(Instant::now());
        }
        first
    }

    /// SHUTDOWN ABORT: the server goes on when this returns, and may be told to end again. False: nobody waits for replicas.
    pub fn abort(&self, server: &Server) -> bool {
        let mut state = self.state.lock();
        if !matches!(state.stage, Stage::Waiting(_)) {
            return false;
        }
        tracing::info!("Shutdown manually aborted.");
        server.engine.hold_writes(Hold::End, false);
        let asked = state.leave(server);
        drop(state);
        self.aborted.notify_all();
        refuse(server, &asked);
        true
    }

    /// How long replicas are waited for at most; None: they are not.
    pub fn time_left(&self) -> Option<Duration> {
        match self.state.lock().stage {
            Stage::Waiting(until) => Some(until.saturating_duration_since(Instant::now())),
            Stage::None | Stage::Saving => None,
        }
    }

    /// The server goes on: tells those who wanted it to end.
    pub fn give_up(&self, server: &Server) {
        let asked = self.state.lock().leave(server);
        refuse(server, &asked);
    }
}

impl State {
    /// Nobody wants an end any more. Who did is to be told.
    fn leave(&mut self, server: &Server) -> Vec<Arc<Waiter>> {
        self.stage = Stage::None;
        *server.engine.shutdown_since.lock() = None;
        std::mem::take(&mut self.asked)
    }
}

/// Tells clients that the end they have asked for does not come.
fn refuse(server: &Server, asked: &[Arc<Waiter>]) {
    for waiter in asked.iter().filter(|w| !w.is_done()) {
        let mut reply = Reply::new(Vec::new(), waiter.proto);
        reply.error(CANNOT_END);
        blocking::unblock(&server.engine, None, waiter, reply.as_bytes());
    }
}

/// Goes the way to the end, for who has [begun](Ending::begin) it. Blocks this thread, which must not be one that serves
/// clients. False: the server goes on, and whoever asked has been told.
pub fn go(server: &Arc<Server>, manner: Manner) -> bool {
    // To end without saving is the way out of a script that does not end, and keeps its keys locked: that waits for nobody.
    let is_way_out = manner.save == Some(false) && server.engine.scripts.busy.text().is_some();
    let gives_way = || {
        let time = timeout(server).min(failover_time(&server.engine.config));
        server
            .cluster
            .get()
            .is_some_and(|cluster| handover::before_end(cluster, Instant::now() + time))
    };
    if !manner.now && !is_way_out && !gives_way() && !wait_for_replicas(server) {
        return false;
    }
    let saved = save_before_end(server, manner.save);
    if saved.is_ok() || manner.force {
        return true;
    }
    server.engine.hold_writes(Hold::End, false);
    server.ending.give_up(server);
    false
}

/// `shutdown-timeout`
fn timeout(server: &Server) -> Duration {
    // A time that cannot be told is one that nobody lives to see.
    let far = Duration::from_secs(u64::from(u32::MAX));
    Duration::from_secs(server.engine.config.int(Param::ShutdownTimeout).unsigned_abs()).min(far)
}

/// Holds writes back and waits until all replicas have everything, for `shutdown-timeout` at most. False: it was aborted,
/// and whoever did it has seen to the rest.
fn wait_for_replicas(server: &Server) -> bool {
    if !primary::has_replicas_behind(&server.replication) {
        return true;
    }
    let until = Instant::now() + timeout(server);
    let ending = &server.ending;
    tracing::info!("Waiting for replicas before shutting down.");
    let wait = {
        let mut state = ending.state.lock();
        state.stage = Stage::Waiting(until);
        state.waits += 1;
        server.engine.hold_writes(Hold::End, true);
        state.waits
    };
    // Writers that were let in before hold their shards.
    drop(server.engine.keyspace.lock(&ShardSet::All));
    let end = server.engine.log.end_offset();
    server.replication.primary.ask_for_acks(&server.replication, end);
    let mut state = ending.state.lock();
    loop {
        // Another end may have begun since this one was called off.
        if state.stage != Stage::Waiting(until) || state.waits != wait {
            return false;
        }
        let behind = primary::behind(&server.replication, end);
        if behind == 0 || Instant::now() >= until {
            state.stage = Stage::Saving;
            drop(state);
            primary::name_those_behind(&server.replication, end);
            let all = server.replication.primary.count();
            tracing::info!(
                "{} of {all} replicas are in sync when shutting down.",
                all - behind.min(all)
            );
            return true;
        }
        ending.aborted.wait_for(&mut state, LOOK);
    }
}

/// Before the end: saves if somebody asked for it, or if there are save points. Others are held back meanwhile.
///
/// # Errors
/// The save failed; the server goes on.
pub fn save_before_end(server: &Server, save_asked: Option<bool>) -> Result<(), String> {
    // Its base is not there yet: what a restart would find is the file of before, or nothing.
    let until = Instant::now() + server.persistence.disk.first_base_timeout;
    while server.persistence.aof.state() == AofState::Beginning && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(10));
    }
    if server.persistence.aof.state() == AofState::Beginning {
        tracing::warn!("Writing initial AOF, can't exit.");
        return Err("the append only file has no base yet".into());
    }
    if save_asked != Some(false)
        && !server.engine.is_loading()
        && let Some(error) = server.engine.aof_error()
    {
        // What it lacks is in memory only.
        tracing::warn!(
            error,
            "The append only file lacks acknowledged writes, can't exit. SHUTDOWN NOSAVE ends without them."
        );
        return Err("the append only file cannot be written".into());
    }
    let wanted = save_asked.unwrap_or_else(|| !server.engine.config.save_points().is_empty());
    let is_unwritten =
        server.engine.config.flag(Param::Appendonly) && server.persistence.aof.state() == AofState::Off;
    if is_unwritten
        && !wanted
        && save_asked.is_none()
        && !server.engine.is_loading()
        && !server.engine.role.is_replica()
    {
        tracing::warn!(
            "The append only file could not be created, and there are no save points: can't exit. SHUTDOWN NOSAVE ends \
             without the data, SHUTDOWN SAVE writes a snapshot."
        );
        return Err("the append only file could not be created".into());
    }
    server.persistence.snapshots.cancel();
    if server.engine.is_loading() {
        return Ok(());
    }
    if wanted || server.persistence.aof.state() == AofState::On {
        // Where the log ends now is where the files say that it does: replicas can go on from there.
        server.engine.pause(i64::MAX / 2, holdfast_engine::PauseMode::All);
        server.replication.set_at_end(true);
    }
    if !wanted {
        return Ok(());
    }
    tracing::warn!("Saving the final RDB snapshot before exiting.");
    // A primary's stream is not held by the pause: what came during the save would have to be saved again.
    let follower = &server.replication.follower;
    follower.halt(&mut server.engine.keyspace.lock(&ShardSet::All));
    let claim = server.persistence.snapshots.claim_in_turn(Purpose::Save, true);
    let saved = saving::save(&server.persistence, &claim, || {}).map_err(|e| e.to_string());
    if saved.is_err() {
        tracing::warn!("Error trying to save the DB, can't exit.");
        server.replication.set_at_end(false);
        server.engine.unpause();
        follower.resume();
    }
    server.persistence.saving.set_saved_for_shutdown(saved.is_ok());
    saved
}
