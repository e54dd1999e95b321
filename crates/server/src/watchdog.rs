//! The watchdog thread, which detects workers that are stuck in a batch of commands.
//!
//! Each worker has a row in a shared table, where it records its current batch and client. For a potentially slow
//! command, it also records the key. The watchdog checks all rows. When it finds a stuck worker, it:
//!
//! - reports the worker in the log and in INFO
//! - enables BUSY replies if a script is stuck where its Lua hook cannot run
//! - exits the process if a shutdown was requested
//! - tells the cluster, which may replace this primary
//! - stops resetting systemd's watchdog timer
//!
//! Workers update the table with atomic stores only. No thread waits for the watchdog, and the watchdog never waits for
//! a lock that a worker may hold.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_commands::spec::Flags;
use holdfast_engine::observe::runs_script;
use holdfast_engine::registry::Registry;
use holdfast_engine::rows::RowOwner;
use holdfast_engine::scripting::busy::ScriptKind;
use holdfast_persistence::aof::AofState;
use holdfast_persistence::saving;

use crate::server::Server;

/// Interval between checks of the workers.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A batch that runs longer than this is reported. The report is repeated each time the batch's running time doubles.
const SLOW_BATCH_THRESHOLD: Duration = Duration::from_secs(1);
/// How long a shutdown waits for a stuck worker if exiting would lose no acknowledged write. This must be under ten
/// seconds, because `docker stop` then kills the container.
const STUCK_WORKER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a shutdown waits for a stuck worker if exiting would lose unsaved data.
const STUCK_WORKER_UNSAVED_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a forced exit waits for the append-only file to be flushed. A forced exit does not wait for the workers.
const FINAL_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// The watchdog's last observation of one thread.
#[derive(Debug)]
struct ThreadWatch {
    row: usize,
    batch: u64,
    /// When the batch was first seen.
    since: Instant,
    /// The next report is due once the batch has run for this long.
    report_at: Duration,
}

impl ThreadWatch {
    fn new(row: usize, batch: u64) -> Self {
        Self {
            row,
            batch,
            since: Instant::now(),
            report_at: SLOW_BATCH_THRESHOLD,
        }
    }

    /// Returns how long the thread's current batch of commands has been running, and whether a report should be logged
    /// now. Returns `None` if the thread is idle or the batch is not slow yet.
    fn check_thread(&mut self, server: &Server) -> Option<(Duration, bool)> {
        let batch = server.engine.activity.batch(self.row);
        let busy = &server.engine.scripts.busy;
        if batch == 0 || batch != self.batch {
            busy.end_silent(self.row);
            *self = Self::new(self.row, batch);
            return None;
        }
        let took = self.since.elapsed();
        if took < SLOW_BATCH_THRESHOLD {
            return None;
        }
        let is_due = took >= self.report_at;
        if is_due {
            // Leave the cron thread out of the stall counter. That thread serves no clients. When it stalls, it is
            // usually just waiting for a lock that a stalled worker holds.
            if self.report_at == SLOW_BATCH_THRESHOLD && self.row != server.engine.rows.of(RowOwner::Cron) {
                server.engine.activity.count_stall();
            }
            self.report_at = took * 2;
        }
        self.note_script(server, took);
        Some((took, is_due))
    }

    /// Makes the server reply BUSY to other clients if this thread's script has exceeded its time limit. Normally the
    /// script's Lua hook does this, but the hook cannot run while the script is stuck in a single command.
    fn note_script(&self, server: &Server, took: Duration) {
        let busy = &server.engine.scripts.busy;
        let threshold = server.engine.config.busy_reply_threshold();
        if let Some(running) = busy.on_thread(self.row) {
            busy.note_slow(&running, threshold);
        } else if took >= threshold
            && let Some(kind) = script_on(server, self.row)
        {
            busy.mark_unresponsive(self.row, kind);
        }
    }
}

/// Watches the workers until the process ends.
pub fn run(server: &Arc<Server>) {
    let rows = server
        .engine
        .rows
        .workers()
        .chain([server.engine.rows.of(RowOwner::Cron)]);
    let mut seen: Vec<ThreadWatch> = rows.map(|row| ThreadWatch::new(row, 0)).collect();
    let keep_alive_interval = server.supervisor.keep_alive_interval();
    let mut kept_alive_at = Instant::now();
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        let long: Vec<_> = seen
            .iter_mut()
            .filter_map(|seen| Some((seen.check_thread(server)?, seen.row)))
            .collect();
        // Prefer to report a stalled worker. If the cron thread is stalled too, it is usually just waiting for that
        // worker's locks.
        let is_job = |row: usize| row == server.engine.rows.of(RowOwner::Cron);
        let first = long.iter().max_by_key(|((took, _), row)| (!is_job(*row), *took));
        let workers_respond = long.iter().all(|(_, row)| is_job(*row));
        if workers_respond && keep_alive_interval.is_some_and(|interval| kept_alive_at.elapsed() >= interval)
        {
            server.supervisor.keep_alive();
            kept_alive_at = Instant::now();
        }
        if let Some(cluster) = server.cluster.get() {
            let slowest = first.filter(|(_, row)| !is_job(*row));
            holdfast_cluster::stall::check(cluster, slowest.map_or(Duration::ZERO, |((took, _), _)| *took));
            if let Some((_, row)) = slowest
                && let Some(forwarding) = server.forwarding.get()
                && holdfast_cluster::stall::reason(cluster).is_some()
            {
                forwarding.report_stall(server.engine.activity.client(*row));
            }
        }
        let Some(((took, _), row)) = first else {
            continue;
        };
        // Report every stalled worker, because the watchdog does not know which worker holds the lock and which are
        // only waiting for it.
        let reported = long
            .iter()
            .filter(|((_, is_due), other)| *is_due && (other == row || !is_job(*other)));
        for ((took, _), row) in reported {
            let (ms, command, others) = (
                took.as_millis(),
                server.engine.activity.describe(&server.engine.clients, *row),
                long.len() - 1,
            );
            tracing::warn!(
                "A thread has been stuck for {ms} ms. It runs {command}. {others} other threads are also waiting."
            );
        }
        if must_force_exit(server, *took) {
            force_exit(server, *row);
        }
    }
}

/// Returns `true` if the shutdown should stop waiting for a stuck thread. `took` is how long the thread has been stuck.
fn must_force_exit(server: &Server, took: Duration) -> bool {
    let is_kept = server.engine.shutdown.is_cancelled() || server.persistence.aof.state() == AofState::On;
    let most = if is_kept {
        STUCK_WORKER_TIMEOUT
    } else {
        STUCK_WORKER_UNSAVED_TIMEOUT
    };
    took > most && server.engine.shutdown_elapsed().is_some_and(|time| time > most)
}

/// Flushes the append-only file and exits the process without waiting for the stuck thread.
fn force_exit(server: &Arc<Server>, row: usize) -> ! {
    let changes = saving::changes(&server.persistence);
    let lost = if server.persistence.aof.state() == AofState::On {
        "Nothing that was acknowledged is lost".to_owned()
    } else if server.engine.shutdown.is_cancelled() {
        "The final save has completed, or none was due".to_owned()
    } else {
        format!("{changes} changes since the last save are lost: the data is locked and cannot be saved")
    };
    tracing::error!(
        "Exiting without waiting any longer for {}. {lost}; that command's writes are discarded.",
        server.engine.activity.describe(&server.engine.clients, row)
    );
    sync_log(server);
    std::process::exit(1)
}

/// Writes and syncs the append-only file. Waits at most [`FINAL_SYNC_TIMEOUT`], because the writer thread may be blocked by
/// another thread.
pub fn sync_log(server: &Arc<Server>) {
    let (done, synced) = std::sync::mpsc::channel();
    let ends = Arc::clone(server);
    let thread = holdfast_base_threads::jobs::spawn("last-sync", move || {
        let _receiver_gone = done.send(ends.persistence.aof.close_before_exit());
    });
    match thread.map(|()| synced.recv_timeout(FINAL_SYNC_TIMEOUT)) {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => tracing::error!("Failed to sync the append only file: {error}"),
        Ok(Err(_)) => tracing::error!("Timed out while syncing the append only file"),
        Err(error) => tracing::error!("Can't start the thread that syncs the append only file: {error}"),
    }
}

/// Returns the kind of script that a thread is running, if any.
fn script_on(server: &Server, row: usize) -> Option<ScriptKind> {
    let client = server.engine.clients.get(server.engine.activity.client(row))?;
    let entry = Registry::get().by_id(client.last_command.load(Relaxed))?;
    let kind = match entry.is(Flags::CALLS_FUNCTION) {
        true => ScriptKind::Function,
        false => ScriptKind::Script,
    };
    runs_script(entry).then_some(kind)
}
