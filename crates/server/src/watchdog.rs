//! The watchdog: a thread that notices workers which have not come back from a batch of commands for long.
//!
//! ```text
//! worker    begin_batch, its client, the key of a command that may take long -> one Row of Progress
//! watchdog  looks at all rows -> log, INFO, no new connections for this worker, BUSY while a script reaches no hook,
//!           the end of the process if that has been asked for
//! ```
//!
//! Workers only store: nothing waits for the watchdog, and it waits for nothing that a worker may hold.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_config::Param;
use holdfast_engine::SPARE_ROW;
use holdfast_engine::observe::runs_others;
use holdfast_engine::registry::Registry;
use holdfast_engine::scripting::busy::Kind;
use holdfast_persistence::aof::State;
use holdfast_persistence::saving;

use crate::server::Server;

/// Interval between two looks at the workers.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// A batch that takes longer is reported; then again whenever its time has doubled.
const LONG_BATCH: Duration = Duration::from_secs(1);
/// The end of the server waits so long for a worker that does not come back, if nothing that was acknowledged is lost without it.
/// Containers are killed after ten seconds.
const LAST_WAIT: Duration = Duration::from_secs(8);
/// The same if data would be lost that no file has.
const LAST_WAIT_UNSAVED: Duration = Duration::from_secs(60);
/// Time for the append-only file to be written when the process ends without its workers.
const LAST_SYNC: Duration = Duration::from_secs(10);

/// Row of the periodic jobs, behind those of the workers.
const CRON_ROW: usize = 1;

/// What the watchdog remembers of one thread.
#[derive(Debug)]
struct Seen {
    row: usize,
    batch: u64,
    /// When the batch was seen first.
    since: Instant,
    /// The time of the batch at which it is reported next.
    report_at: Duration,
}

impl Seen {
    fn new(row: usize, batch: u64) -> Self {
        Self {
            row,
            batch,
            since: Instant::now(),
            report_at: LONG_BATCH,
        }
    }

    /// Looks at the thread once more. The time of its batch if that is long, and whether it is to be reported.
    fn look(&mut self, server: &Server) -> Option<(Duration, bool)> {
        let batch = server.engine.activity.batch(self.row);
        let busy = &server.engine.scripts.busy;
        if batch == 0 || batch != self.batch {
            if self.report_at > LONG_BATCH {
                busy.note_stalled(self.row, false);
            }
            busy.end_silent(self.row);
            *self = Self::new(self.row, batch);
            return None;
        }
        let took = self.since.elapsed();
        if took < LONG_BATCH {
            return None;
        }
        let is_due = took >= self.report_at;
        if is_due {
            if self.report_at == LONG_BATCH {
                server.engine.activity.count_stall();
            }
            self.report_at = took * 2;
            busy.note_stalled(self.row, true);
        }
        self.note_script(server, took);
        Some((took, is_due))
    }

    /// Has others answered BUSY if the thread runs a script that is over its time. The script's own hook does that, unless one call
    /// of a command keeps it.
    fn note_script(&self, server: &Server, took: Duration) {
        let busy = &server.engine.scripts.busy;
        let threshold = server.engine.config.int(Param::BusyReplyThreshold).max(0) as u64;
        if let Some(running) = busy.on_thread(self.row) {
            busy.note_slow(&running, threshold);
        } else if took >= Duration::from_millis(threshold)
            && let Some(kind) = script_on(server, self.row)
        {
            busy.note_silent(self.row, kind);
        }
    }
}

/// Watches the workers until the process ends.
pub fn run(server: &Arc<Server>) {
    let rows = (0..server.engine.threads).chain([
        server.engine.threads + CRON_ROW,
        server.engine.threads + SPARE_ROW,
    ]);
    let mut seen: Vec<Seen> = rows.map(|row| Seen::new(row, 0)).collect();
    loop {
        std::thread::sleep(LOOK_INTERVAL);
        let long: Vec<_> = seen
            .iter_mut()
            .filter_map(|seen| Some((seen.look(server)?, seen.row)))
            .collect();
        // Clients' commands first: the periodic jobs wait for what these have locked, as a rule.
        let is_job = |row: usize| row == server.engine.threads + CRON_ROW;
        let first = long.iter().max_by_key(|((took, _), row)| (!is_job(*row), *took));
        let Some(((took, is_due), row)) = first else {
            continue;
        };
        if *is_due {
            let (ms, command, others) = (
                took.as_millis(),
                server.engine.activity.describe(&server.engine.clients, *row),
                long.len() - 1,
            );
            tracing::warn!(
                "A thread has not come back for {ms} ms. It runs {command}. {others} other threads wait, too."
            );
        }
        if must_end_without(server, *took) {
            end_without(server, *row);
        }
    }
}

/// Whether the end of the server has waited long enough for a thread that has not come back for this time.
fn must_end_without(server: &Server, took: Duration) -> bool {
    let is_kept = server.engine.shutdown.is_cancelled() || server.persistence.aof.state() == State::On;
    let most = if is_kept { LAST_WAIT } else { LAST_WAIT_UNSAVED };
    took > most && server.engine.shutdown_elapsed().is_some_and(|time| time > most)
}

/// Ends the process although a thread has not come back. The append-only file is written to its end before.
fn end_without(server: &Arc<Server>, row: usize) -> ! {
    let changes = saving::changes(&server.persistence);
    let lost = if server.persistence.aof.state() == State::On {
        "Nothing that was acknowledged is lost".to_owned()
    } else if server.engine.shutdown.is_cancelled() {
        "What was to be saved has been saved".to_owned()
    } else {
        format!("{changes} changes since the last save are lost: the data are locked and cannot be saved")
    };
    tracing::error!(
        "The server ends without waiting any longer for {}. {lost}; what that command has written is not kept.",
        server.engine.activity.describe(&server.engine.clients, row)
    );
    sync_log(server);
    std::process::exit(1)
}

/// Has the append-only file written and synced, for [`LAST_SYNC`] at most: the thread that writes it may wait for another one.
pub fn sync_log(server: &Arc<Server>) {
    let (done, synced) = std::sync::mpsc::channel();
    let ends = Arc::clone(server);
    let thread = holdfast_threads::spawn("last-sync", move || {
        let _nobody_waits = done.send(ends.persistence.aof.stop(&ends.persistence));
    });
    match thread.map(|_| synced.recv_timeout(LAST_SYNC)) {
        Ok(Ok(Ok(()))) => {}
        failed => tracing::error!(?failed, "the append only file could not be synced"),
    }
}

/// What kind of script a thread runs, if it runs one.
fn script_on(server: &Server, row: usize) -> Option<Kind> {
    let client = server.engine.clients.get(server.engine.activity.client(row))?;
    let entry = Registry::get().by_id(client.last_command.load(Relaxed))?;
    let kind = match entry.spec.name.starts_with("fcall") {
        true => Kind::Function,
        false => Kind::Script,
    };
    runs_others(entry).then_some(kind)
}
