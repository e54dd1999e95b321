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
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use holdfast_resp::Frame;

use crate::aof::State;
use crate::config::Param;
use crate::observe::runs_others;
use crate::registry::{Entry, Registry};
use crate::saving;
use crate::scripting::busy::Kind;
use crate::server::{SPARE_ROW, Server};

/// Interval between two looks at the workers.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// A batch that takes longer is reported; then again whenever its time has doubled.
const LONG_BATCH: Duration = Duration::from_secs(1);
/// Bytes of a key that are shown.
const KEY_BYTES: usize = 64;
/// The end of the server waits so long for a worker that does not come back, if nothing that was acknowledged is lost without it.
/// Containers are killed after ten seconds.
const LAST_WAIT: Duration = Duration::from_secs(8);
/// The same if data would be lost that no file has.
const LAST_WAIT_UNSAVED: Duration = Duration::from_secs(60);
/// Time for the append-only file to be written when the process ends without its workers.
const LAST_SYNC: Duration = Duration::from_secs(10);

/// What one thread is doing. Only that thread stores.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Row {
    /// Number of the batch that runs; 0: none does.
    batch: AtomicU64,
    /// Id of the client that sent it.
    client: AtomicU64,
    /// Number of the command that the key belongs to, plus 1; 0: none.
    command: AtomicUsize,
    /// Length of the key in bytes.
    len: AtomicUsize,
    /// The begin of the key.
    key: [AtomicU64; KEY_BYTES / 8],
}

/// What all threads are doing.
#[derive(Debug)]
pub struct Progress {
    rows: Box<[Row]>,
    /// Batches that took longer than [`LONG_BATCH`].
    stalls: AtomicU64,
}

impl Progress {
    /// For so many threads.
    pub fn new(rows: usize) -> Self {
        Self {
            rows: (0..rows).map(|_| Row::default()).collect(),
            stalls: AtomicU64::new(0),
        }
    }

    /// A thread begins its batch with this number, or has ended one (0).
    #[inline]
    pub fn note_batch(&self, row: usize, batch: u64) {
        self.rows[row].batch.store(batch, Relaxed);
    }

    /// The commands that follow are this client's.
    #[inline]
    pub fn note_client(&self, row: usize, client: u64) {
        self.rows[row].client.store(client, Relaxed);
    }

    /// A command begins that may take long.
    pub fn note_command(&self, row: usize, entry: &Entry, frame: &Frame<'_>) {
        let row = &self.rows[row];
        row.command.store(0, Relaxed);
        let Some(key) = entry.first_key().and_then(|i| frame.get(i)) else {
            return;
        };
        row.len.store(key.len(), Relaxed);
        for (word, bytes) in row.key.iter().zip(key.chunks(8)) {
            let mut padded = [0; 8];
            padded[..bytes.len()].copy_from_slice(bytes);
            word.store(u64::from_ne_bytes(padded), Relaxed);
        }
        row.command.store(entry.id + 1, Relaxed);
    }

    /// How many batches took longer than a second.
    pub fn stalls(&self) -> u64 {
        self.stalls.load(Relaxed)
    }
}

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
        let batch = server.progress.rows[self.row].batch.load(Relaxed);
        let busy = &server.scripts.busy;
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
            // The periodic jobs are no event loop, and usually only wait for a stalled worker's locks.
            if self.report_at == LONG_BATCH && self.row != server.threads + CRON_ROW {
                server.progress.stalls.fetch_add(1, Relaxed);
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
        let busy = &server.scripts.busy;
        let threshold = server.config.int(Param::BusyReplyThreshold).max(0) as u64;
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
    let rows = (0..server.threads).chain([server.threads + CRON_ROW, server.threads + SPARE_ROW]);
    let mut seen: Vec<Seen> = rows.map(|row| Seen::new(row, 0)).collect();
    loop {
        std::thread::sleep(LOOK_INTERVAL);
        let long: Vec<_> = seen
            .iter_mut()
            .filter_map(|seen| Some((seen.look(server)?, seen.row)))
            .collect();
        // Clients' commands first: the periodic jobs wait for what these have locked, as a rule.
        let is_job = |row: usize| row == server.threads + CRON_ROW;
        let first = long.iter().max_by_key(|((took, _), row)| (!is_job(*row), *took));
        let Some(((took, _), row)) = first else {
            continue;
        };
        // Each worker is reported, because the one that holds a lock looks the same as those that wait for it.
        let reported = long
            .iter()
            .filter(|((_, is_due), other)| *is_due && (other == row || !is_job(*other)));
        for ((took, _), row) in reported {
            let (ms, command, others) = (took.as_millis(), describe(server, *row), long.len() - 1);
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
    let is_kept = server.shutdown.is_cancelled() || server.aof.state() == State::On;
    let most = if is_kept { LAST_WAIT } else { LAST_WAIT_UNSAVED };
    took > most && server.ending.lasts().is_some_and(|time| time > most)
}

/// Ends the process although a thread has not come back. The append-only file is written to its end before.
fn end_without(server: &Arc<Server>, row: usize) -> ! {
    let changes = saving::changes(server);
    let lost = if server.aof.state() == State::On {
        "Nothing that was acknowledged is lost".to_owned()
    } else if server.shutdown.is_cancelled() {
        "What was to be saved has been saved".to_owned()
    } else {
        format!("{changes} changes since the last save are lost: the data are locked and cannot be saved")
    };
    tracing::error!(
        "The server ends without waiting any longer for {}. {lost}; what that command has written is not kept.",
        describe(server, row)
    );
    sync_log(server);
    std::process::exit(1)
}

/// Has the append-only file written and synced, for [`LAST_SYNC`] at most: the thread that writes it may wait for another one.
pub fn sync_log(server: &Arc<Server>) {
    let (done, synced) = std::sync::mpsc::channel();
    let ends = Arc::clone(server);
    let thread = holdfast_threads::spawn("last-sync", move || {
        let _nobody_waits = done.send(ends.aof.stop(&ends));
    });
    match thread.map(|_| synced.recv_timeout(LAST_SYNC)) {
        Ok(Ok(Ok(()))) => {}
        failed => tracing::error!(?failed, "the append only file could not be synced"),
    }
}

/// Which command a thread runs, for whom.
pub fn describe(server: &Server, row: usize) -> String {
    let progress = &server.progress.rows[row];
    let Some(client) = server.clients.get(progress.client.load(Relaxed)) else {
        return "a periodic job".to_owned();
    };
    let id = client.last_command.load(Relaxed);
    let name = Registry::get()
        .by_id(id)
        .map_or("an unknown command", |entry| entry.spec.name);
    let (client, addr) = (client.id, &client.addr);
    if progress.command.load(Relaxed) != id.wrapping_add(1) {
        return format!("'{name}' of client id={client} addr={addr}");
    }
    let words = progress
        .key
        .iter()
        .flat_map(|word| word.load(Relaxed).to_ne_bytes());
    let len = progress.len.load(Relaxed);
    let key: Vec<u8> = words.take(len).collect();
    let more = if len > KEY_BYTES { "..." } else { "" };
    let key = key.escape_ascii();
    format!("'{name}' of client id={client} addr={addr}, first key \"{key}{more}\"")
}

/// What kind of script a thread runs, if it runs one.
fn script_on(server: &Server, row: usize) -> Option<Kind> {
    let client = server
        .clients
        .get(server.progress.rows[row].client.load(Relaxed))?;
    let entry = Registry::get().by_id(client.last_command.load(Relaxed))?;
    let kind = match entry.spec.name.starts_with("fcall") {
        true => Kind::Function,
        false => Kind::Script,
    };
    runs_others(entry).then_some(kind)
}
