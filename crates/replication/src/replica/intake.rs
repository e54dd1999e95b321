//! Receives and acknowledges the primary's stream
//! ([ADR 0055](../../../../docs/internals/adr/0055-stalled-replica-acknowledgements.md)).
//!
//! ```text
//! replica          | read | apply ........ (waits for a slow command) ........ | acknowledge | read |
//! replica-standby                 | store in the log, acknowledge, read, ...   |
//! ```
//!
//! The thread `replica` holds the lock of the [`Intake`], except while it applies a batch. If a batch takes long, the
//! standby thread takes the connection, so that the primary's clients do not wait. Only a cluster node has that thread.
//!
//! Must not know: how commands are applied.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use holdfast_engine::apply::StreamCommand;
use holdfast_resp::encode_command;
use parking_lot::{Mutex, MutexGuard};

use super::PrimaryLink;
use super::scan::StreamParser;
use super::socket::{LinkError, Socket};
use crate::Replication;

/// Most bytes that the standby thread lets pile up unapplied. They must all be applied before a promotion.
pub const MAX_UNAPPLIED_BYTES: usize = 32 << 20;
/// Longest time for which the log may stay ahead of the data. After that, the replica acknowledges nothing more until it
/// has caught up, so it leaves the in-sync set.
const MAX_UNAPPLIED_TIME: Duration = Duration::from_secs(10);
/// The standby thread takes the connection once a batch has run for this long.
const STALL_THRESHOLD: Duration = Duration::from_millis(20);
/// Longest wait of the standby thread for data. The thread `replica` cannot take the connection back during that wait.
const STANDBY_READ_TIMEOUT: Duration = Duration::from_millis(4);
/// Maximum time that the replica waits for an AOF write. After that, it continues to read the primary's stream.
const AOF_WRITE_TIMEOUT: Duration = Duration::from_millis(100);
/// A link is idle once nothing has arrived for this long.
const IDLE_AFTER: Duration = Duration::from_millis(200);

/// The connection to the primary, and what has been acknowledged on it.
pub struct Intake<'l> {
    replication: &'l Replication,
    link: &'l PrimaryLink,
    /// The connection. During a batch, its inbox holds the bytes that follow the batch.
    pub socket: Socket<'l>,
    /// The error that the standby thread got from the connection, if any.
    pub broken: Option<LinkError>,
    batch: Option<StreamBatch>,
    /// Since when the log has been ahead of the data.
    ahead_since: Option<Instant>,
    /// The last acknowledged offsets, as (applied, stored).
    acked: (u64, u64),
}

/// The part of the stream that the thread `replica` is applying.
pub struct StreamBatch {
    /// The commands. The last one may be incomplete.
    pub bytes: Arc<Vec<u8>>,
    /// The log offset of the first byte.
    pub start: u64,
    /// The database that is selected at `start`.
    pub db: u32,
    /// When the thread started to apply the batch.
    pub began: Instant,
}

/// Runs the standby thread until the sender of `ended` is dropped. On an idle link, the thread waits for the lock.
pub fn stand_by(shared: &Mutex<Intake<'_>>, link: &PrimaryLink, ended: &Receiver<()>) {
    let (mut wait, mut last_io_ms) = (STALL_THRESHOLD, None);
    while ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
        let is_idle = std::mem::replace(&mut last_io_ms, link.last_io_ms()) == last_io_ms;
        // On a busy link, a waiter for the lock would be woken by each batch, and would rarely get the lock.
        let Some(mut intake) = shared.try_lock().or_else(|| is_idle.then(|| shared.lock())) else {
            wait = STALL_THRESHOLD; // no batch is running
            continue;
        };
        let running = intake
            .batch
            .as_ref()
            .map_or(Duration::ZERO, |batch| batch.began.elapsed());
        wait = STALL_THRESHOLD.saturating_sub(running);
        if wait.is_zero() {
            take_over(&mut intake);
            wait = STALL_THRESHOLD / 4;
        }
    }
}

/// Stores and acknowledges the stream until the current batch ends or a limit is reached.
fn take_over(intake: &mut MutexGuard<'_, Intake<'_>>) {
    let Some(began) = intake.batch.as_ref().map(|batch| batch.began) else {
        return;
    };
    while intake.batch.as_ref().is_some_and(|batch| batch.began == began) && intake.may_run_ahead() {
        let may_continue = intake.store();
        intake.commit();
        let applied = intake.acked.0;
        intake.acknowledge(applied, false);
        if !may_continue {
            return;
        }
        intake.socket.set_wait(Some(STANDBY_READ_TIMEOUT));
        intake.broken = intake.socket.fill().err();
        intake.socket.set_wait(None);
        intake.publish_received();
        MutexGuard::bump(intake);
    }
}

impl<'l> Intake<'l> {
    /// Takes a connection on which the stream starts at the end of the log.
    pub fn new(replication: &'l Replication, link: &'l PrimaryLink, socket: Socket<'l>) -> Self {
        link.received_to.store(0, Ordering::Relaxed);
        Self {
            replication,
            link,
            socket,
            broken: None,
            batch: None,
            ahead_since: None,
            acked: (0, 0),
        }
    }

    /// Records that the thread `replica` is about to apply `batch`.
    pub fn begin_batch(&mut self, batch: StreamBatch) {
        self.batch = Some(batch);
        self.publish_received();
    }

    /// Records that the batch has been applied.
    pub fn end_batch(&mut self) {
        self.batch = None;
        if self.ahead_since.is_some() && !self.replication.engine.log.has_unapplied() {
            self.ahead_since = None;
        }
    }

    /// Writes the log to the AOF, if acknowledgements depend on that and no more data is waiting in the socket.
    pub fn commit(&self) {
        if self.replication.acks_after_aof_write() && !self.socket.has_backlog() {
            let persistence = &self.replication.persistence;
            persistence.aof.commit_and_wait(persistence, AOF_WRITE_TIMEOUT);
        }
    }

    /// Sends an acknowledgement if it `is_wanted` or has news. `applied` is the offset that reads on this replica see.
    pub fn acknowledge(&mut self, applied: u64, is_wanted: bool) {
        let replication = self.replication;
        let stored = replication.offset_to_acknowledge();
        // A shutdown closes the AOF while this thread runs, and `stored` then includes what the file lacks.
        if replication.engine.shutdown.is_cancelled() {
            return;
        }
        let applied = applied.min(stored);
        if replication.lacks_valid_data() || (!is_wanted && (applied, stored) == self.acked) {
            return;
        }
        self.acked = (applied, stored);
        let synced = replication.persistence.aof.synced_offset().min(applied);
        let offsets = [applied, stored, synced].map(|offset| offset.to_string());
        let mut argv: Vec<&[u8]> = vec![b"REPLCONF", b"ACK", offsets[0].as_bytes()];
        if stored > applied {
            argv.extend([&b"STORED"[..], offsets[1].as_bytes()]);
        }
        if replication.engine.config.appendonly() {
            argv.extend([&b"FACK"[..], offsets[2].as_bytes()]);
        }
        let mut out = Vec::new();
        encode_command(&mut out, &argv);
        self.socket.send(&out);
    }

    /// Returns `true` if nothing has arrived for a while, and no acknowledgement waits for the AOF.
    pub fn is_idle(&self) -> bool {
        self.socket.silence() >= IDLE_AFTER && self.acked.0 >= self.replication.engine.log.end_offset()
    }

    /// Returns the number of bytes received since the start of the batch.
    fn received_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, |batch| batch.bytes.len()) + self.socket.inbox.len()
    }

    fn publish_received(&self) {
        if let Some(batch) = &self.batch {
            self.link
                .received_to
                .store(batch.start + self.received_bytes() as u64, Ordering::Relaxed);
        }
    }

    fn may_run_ahead(&self) -> bool {
        self.broken.is_none()
            && self.received_bytes() <= MAX_UNAPPLIED_BYTES
            && self
                .ahead_since
                .is_none_or(|since| since.elapsed() < MAX_UNAPPLIED_TIME)
            && !self.replication.engine.throttle.stops()
    }

    /// Appends the complete commands and transactions that the log lacks. Returns `false` if the log cannot run further
    /// ahead, for example because of a command that only the applier can judge.
    fn store(&mut self) -> bool {
        let (replication, engine) = (self.replication, &self.replication.engine);
        let (Some(batch), Some(mut writer)) = (&self.batch, engine.log.unapplied_writer()) else {
            return false;
        };
        // Check these while holding the writer, so that nothing is appended after the link has stopped.
        if self.socket.check().is_err() || replication.lacks_valid_data() {
            return false;
        }
        let (end, selected) = engine.log.cut();
        let Some(stored) = end
            .checked_sub(batch.start)
            .and_then(|stored| usize::try_from(stored).ok())
        else {
            return false; // the batch starts inside a large transaction
        };
        let input = [
            batch.bytes.get(stored..).unwrap_or_default(),
            self.socket
                .inbox
                .get(stored.saturating_sub(batch.bytes.len())..)
                .unwrap_or_default(),
        ]
        .concat();
        let (mut db, mut is_open, mut from, mut to) = (selected.unwrap_or(batch.db), false, 0, 0);
        let parsed = StreamParser::default().parse(&input, |frame, raw| {
            let command = frame.map_or(Some(StreamCommand::Control), |frame| {
                StreamCommand::of(engine, &frame)
            });
            match (command, is_open) {
                (Some(StreamCommand::Multi), false) | (Some(StreamCommand::Exec), true) => is_open = !is_open,
                (Some(StreamCommand::Select(new)), _) => db = new,
                (Some(StreamCommand::Change | StreamCommand::Control), _) => {}
                (Some(StreamCommand::Multi | StreamCommand::Exec) | None, _) => {
                    return Err(LinkError::Failed);
                }
            }
            to += raw.len();
            if !is_open {
                writer.append(
                    (command != Some(StreamCommand::Control)).then_some(db),
                    &input[from..to],
                );
                from = to;
            }
            Ok(ControlFlow::Continue(()))
        });
        drop(writer);
        if from > 0 {
            self.ahead_since.get_or_insert_with(Instant::now);
            engine.log.notify();
        }
        parsed.is_ok()
    }
}
